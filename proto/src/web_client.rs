//! The HTTP client for services outside the fleet: OIDC providers and notification receivers.
//!
//! Each request has its own connection, a timeout and a response size limit. Redirects are not
//! followed. A URL can be a secret, so no error contains any part of it.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use hyper::{Request, Response, Uri};
use hyper_util::client::proxy::matcher::Intercept;
use reqwest::{Certificate, Proxy, Url};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{CertificateError, RootCertStore};

use crate::certificate_time::find_tls_error;
use crate::env::{Env, Net, TcpNet, proxy};

/// The time limit of a request, from connecting to the end of the response.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The reason why a request has no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WebError {
    /// The given CA is unusable.
    #[error("the CA file contains no valid PEM certificate")]
    InvalidCa,
    /// The URL is unusable.
    #[error("the URL must start with https:// or http://, followed by a host and an optional port")]
    InvalidUrl,
    /// No CA was given, and the system has none.
    #[error("this system has no CA certificates; install them, or configure a CA file")]
    NoSystemRoots,
    /// The server or the proxy is unreachable, or the TLS handshake failed.
    #[error("cannot connect: {0}")]
    Connect(String),
    /// The connection broke, or the response is not HTTP.
    #[error("the request failed: {0}")]
    Exchange(String),
    /// The request took longer than [`REQUEST_TIMEOUT`].
    #[error("no response within {} seconds", REQUEST_TIMEOUT.as_secs())]
    Timeout,
    /// The response body exceeds the limit.
    #[error("the response is larger than 1 MiB")]
    TooLarge,
}

/// Sends HTTP/1.1 requests.
#[derive(Clone)]
pub struct WebClient {
    net: Arc<dyn Net>,
    /// The only trusted CAs. `None` selects those of the system.
    roots: Option<Vec<Certificate>>,
    uses_proxy: bool,
}

impl WebClient {
    /// Creates a client that trusts the CAs in `ca_pem`, or else those of the system.
    pub fn new(ca_pem: Option<&[u8]>) -> Result<Self, WebError> {
        crate::tls::install_crypto_provider();
        let roots = ca_pem.map(|pem| parse_roots(pem).ok_or(WebError::InvalidCa)).transpose()?;
        Ok(Self { net: Arc::new(TcpNet), roots, uses_proxy: true })
    }

    /// Returns this client with the network of `env`, which may be simulated.
    #[must_use]
    pub fn with_env(self, env: &Env) -> Self {
        Self { net: env.net.clone(), ..self }
    }

    /// Returns a client that ignores the proxy variables.
    #[must_use]
    pub fn without_proxy(self) -> Self {
        Self { uses_proxy: false, ..self }
    }

    /// Sends a request with an absolute URL, and returns the response, whatever its status.
    /// Credentials in the URL are sent with basic authentication.
    #[proto::boxed]
    pub async fn send(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, WebError> {
        let attempt = Box::pin(self.attempt(request));
        tokio::time::timeout(REQUEST_TIMEOUT, attempt).await.unwrap_or(Err(WebError::Timeout))
    }

    async fn attempt(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, WebError> {
        let (head, body) = request.into_parts();
        let url = head.uri.to_string();
        let variable = |name: &str| std::env::var(name).ok().filter(|_| self.uses_proxy);
        let proxy = proxy::select(&parse_url(&url)?, None, variable).map_err(WebError::Connect)?;
        let failed = |error: reqwest::Error| describe(&error, proxy.is_some());
        let mut client = reqwest::Client::builder()
            .user_agent(concat!("strongroom/", env!("CARGO_PKG_VERSION")))
            .redirect(reqwest::redirect::Policy::none())
            .http1_only()
            .no_proxy();
        if let Some(proxy) = &proxy {
            client = client.proxy(to_reqwest_proxy(proxy).map_err(failed)?);
        }
        // Plain HTTP must work on a system without CAs.
        let is_tls = |url: &Uri| url.scheme_str() == Some("https");
        let needs_roots = is_tls(&head.uri) || proxy.as_ref().is_some_and(|it| is_tls(it.uri()));
        if self.roots.is_some() || !needs_roots {
            client = client.tls_certs_only(self.roots.clone().unwrap_or_default());
        }
        let client = client.build().map_err(|_| WebError::NoSystemRoots)?;
        let request = client.request(head.method, url).headers(head.headers).body(body);
        let received = self.net.send_http(request).await;
        let mut received = received.map_err(|error| describe(&*error, proxy.is_some()))?;
        let mut response = Response::new(Vec::new());
        *response.status_mut() = received.status();
        *response.headers_mut() = received.headers().clone();
        while let Some(chunk) = received.chunk().await.map_err(failed)? {
            if response.body().len() + chunk.len() > RESPONSE_BYTES_MAX {
                return Err(WebError::TooLarge);
            }
            response.body_mut().extend_from_slice(&chunk);
        }
        Ok(response)
    }
}

/// Parses a URL that [`WebClient::send`] accepts.
pub fn parse_url(text: &str) -> Result<Uri, WebError> {
    let is_valid =
        |url: &Uri| matches!(url.scheme_str(), Some("http" | "https")) && Url::parse(text).is_ok();
    text.parse().ok().filter(is_valid).ok_or(WebError::InvalidUrl)
}

/// Returns whether a URL uses HTTPS, or HTTP on loopback.
pub fn is_secure_url(text: &str) -> bool {
    let Ok(url) = parse_url(text) else { return false };
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback =
        host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback());
    url.scheme_str() == Some("https") || is_loopback
}

fn parse_roots(pem: &[u8]) -> Option<Vec<Certificate>> {
    let roots = CertificateDer::pem_slice_iter(pem).map(|der| {
        let der = der.ok()?;
        RootCertStore::empty().add(der.clone()).ok()?;
        Certificate::from_der(&der).ok()
    });
    roots.collect::<Option<Vec<_>>>().filter(|roots| !roots.is_empty())
}

fn to_reqwest_proxy(selected: &Intercept) -> reqwest::Result<Proxy> {
    // With `socks5h`, the proxy resolves the name.
    let proxy = Proxy::all(selected.uri().to_string().replace("socks5://", "socks5h://"))?;
    Ok(match (selected.raw_auth(), selected.basic_auth()) {
        (Some((user, password)), _) => proxy.basic_auth(user, password),
        (None, Some(header)) => proxy.custom_http_auth(header.clone()),
        (None, None) => proxy,
    })
}

/// Describes an error by its root cause, without naming the server.
fn describe(error: &(dyn Error + 'static), is_proxied: bool) -> WebError {
    let cause = match find_tls_error(error) {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "the server's certificate is not signed by a trusted CA".to_owned()
        }
        Some(rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        )) => "the server's certificate is not valid for the host in the URL".to_owned(),
        // reqwest's own message quotes the URL.
        _ => std::iter::successors(Some(error), |&cause| cause.source())
            .filter(|cause| !cause.is::<reqwest::Error>())
            .last()
            .map_or_else(|| "unknown error".to_owned(), ToString::to_string),
    };
    match (error.downcast_ref().is_some_and(reqwest::Error::is_connect), is_proxied) {
        (true, true) => WebError::Connect(format!("{cause} (through the proxy)")),
        (true, false) => WebError::Connect(cause),
        (false, _) => WebError::Exchange(cause),
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::PrivateKeyDer;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::task::JoinHandle;

    use super::*;
    use crate::env::Connection;

    /// Answers one request on loopback. Returns the port, and a task that returns the request head.
    async fn serve(tls: Option<rustls::ServerConfig>, reply: String) -> (u16, JoinHandle<String>) {
        let mut listener = TcpNet.listen("127.0.0.1:0").await.unwrap();
        let port = listener.local_address().unwrap().port();
        let task = tokio::spawn(async move {
            let mut connection = listener.accept().await.unwrap();
            if let Some(tls) = tls {
                let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(tls));
                let Ok(stream) = acceptor.accept(connection).await else { return String::new() };
                connection = Connection::new(stream, None, None);
            }
            let (mut connection, mut head) = (BufReader::new(connection), String::new());
            while !head.ends_with("\r\n\r\n") {
                assert_ne!(connection.read_line(&mut head).await.unwrap(), 0);
            }
            // The client hangs up on an oversized response.
            let _ = connection.write_all(reply.as_bytes()).await;
            let _ = connection.shutdown().await;
            head
        });
        (port, task)
    }

    async fn get(ca: Option<&str>, url: String) -> Result<Response<Vec<u8>>, WebError> {
        let request = Request::get(url).body(Vec::new()).unwrap();
        WebClient::new(ca.map(str::as_bytes))?.send(request).await
    }

    #[tokio::test]
    async fn redirects_are_returned_and_large_bodies_refused() {
        let redirect = "HTTP/1.1 302 Found\r\nlocation: /b\r\ncontent-length: 2\r\n\r\nhi";
        let (port, head) = serve(None, redirect.to_owned()).await;
        let response = get(None, format!("http://me:p%40ss@127.0.0.1:{port}?a=1")).await.unwrap();
        assert_eq!((response.status().as_u16(), &response.body()[..]), (302, &b"hi"[..]));
        let head = head.await.unwrap();
        assert!(head.starts_with("GET /?a=1 HTTP/1.1\r\n"), "{head}");
        assert!(head.contains(&format!("host: 127.0.0.1:{port}\r\n")), "{head}");
        assert!(head.contains("authorization: Basic bWU6cEBzcw==\r\n"), "{head}");

        let large = format!("HTTP/1.1 200 OK\r\n\r\n{}", "x".repeat(RESPONSE_BYTES_MAX + 1));
        let (port, _) = serve(None, large).await;
        let error = get(None, format!("http://127.0.0.1:{port}")).await.unwrap_err();
        assert_eq!(error, WebError::TooLarge);
    }

    #[tokio::test]
    async fn given_ca_is_trusted_and_errors_omit_the_url() {
        crate::tls::install_crypto_provider();
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
        let tls = rustls::ServerConfig::builder().with_no_client_auth();
        let tls = tls.with_single_cert(vec![made.cert.der().clone()], key).unwrap();
        let (ca, reply) = (made.cert.pem(), "HTTP/1.1 204 No Content\r\n\r\n");

        let (port, _) = serve(Some(tls.clone()), reply.to_owned()).await;
        let response = get(Some(&ca), format!("https://localhost:{port}/")).await.unwrap();
        assert_eq!(response.status(), 204);

        let (port, _) = serve(Some(tls), reply.to_owned()).await;
        let error = get(Some(&ca), format!("https://127.0.0.1:{port}/secret")).await.unwrap_err();
        assert!(error.to_string().ends_with("is not valid for the host in the URL"), "{error}");

        let error = get(None, "http://127.0.0.1:0/secret".to_owned()).await.unwrap_err();
        assert!(matches!(&error, WebError::Connect(cause) if !cause.contains("127.")), "{error}");

        assert_eq!(WebClient::new(Some(b"text")).err(), Some(WebError::InvalidCa));
        for url in ["ftp://host/", "/path", "https://host:99999/", "https://", "host:80"] {
            assert_eq!(parse_url(url), Err(WebError::InvalidUrl), "{url}");
        }
    }
}
