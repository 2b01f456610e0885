//! The HTTP client for services outside the fleet: OIDC providers and notification receivers.
//!
//! Each request has its own connection, a timeout and a response size limit. Redirects are not
//! followed. A URL can be a secret, so no error contains any part of it.

use std::error::Error;
use std::io;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, select};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::header::{AUTHORIZATION, HOST, HeaderValue, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::{Request, Response, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CertificateError, ClientConfig, RootCertStore};
use rustls_platform_verifier::ConfigVerifierExt;
use tokio_rustls::TlsConnector;

use crate::certificate_time::find_tls_error;
use crate::env::{Connection, Env, Net, TcpNet};
use crate::fleet_client::proxy_tunnel::{connect_to_proxy, open_tunnel};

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

/// Sends HTTP/1.1 requests. Cloning is cheap.
#[derive(Clone)]
pub struct WebClient {
    net: Arc<dyn Net>,
    /// The system's CAs are loaded on first use, so plain HTTP works on a system without any.
    tls: Arc<OnceLock<Arc<ClientConfig>>>,
}

impl std::fmt::Debug for WebClient {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("WebClient")
    }
}

impl WebClient {
    /// Creates a client that trusts the CAs in `ca_pem`, or else those of the system.
    pub fn new(ca_pem: Option<&[u8]>) -> Result<Self, WebError> {
        crate::tls::install_crypto_provider();
        let tls = match ca_pem {
            Some(pem) => OnceLock::from(Arc::new(trusting(pem).ok_or(WebError::InvalidCa)?)),
            None => OnceLock::new(),
        };
        Ok(Self { net: Arc::new(TcpNet), tls: Arc::new(tls) })
    }

    /// Returns this client with the network of `env`, which may be simulated.
    #[must_use]
    pub fn with_env(self, env: &Env) -> Self {
        Self { net: env.net.clone(), ..self }
    }

    /// Sends a request with an absolute URL, and returns the response, whatever its status.
    /// Credentials in the URL are sent with basic authentication.
    #[proto::boxed]
    pub async fn send(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, WebError> {
        let attempt = Box::pin(self.attempt(request));
        tokio::time::timeout(REQUEST_TIMEOUT, attempt).await.unwrap_or(Err(WebError::Timeout))
    }

    async fn attempt(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, WebError> {
        let (mut head, body) = request.into_parts();
        let server = WebServer::of(&head.uri)?;
        let agent = HeaderValue::from_static(concat!("strongroom/", env!("CARGO_PKG_VERSION")));
        let host = HeaderValue::from_str(&server.authority).map_err(|_| WebError::InvalidUrl)?;
        head.headers.entry(USER_AGENT).or_insert(agent);
        head.headers.insert(HOST, host);
        if let Some(credentials) = basic_credentials(&head.uri) {
            head.headers.entry(AUTHORIZATION).or_insert(credentials);
        }
        let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let mut target = format!("{}{query}", head.uri.path());

        let net = self.net.as_ref();
        let proxy = net.web_proxy_for(&head.uri).transpose().map_err(WebError::Connect)?;
        let connection = match &proxy {
            None => net.connect(&server.address).await,
            // Proxies usually allow CONNECT only for port 443, and forward plain HTTP themselves.
            Some(proxy)
                if !server.is_tls && matches!(proxy.uri().scheme_str(), Some("http" | "https")) =>
            {
                target = format!("http://{}{target}", server.authority);
                if let Some(credentials) = proxy.basic_auth() {
                    head.headers.insert(PROXY_AUTHORIZATION, credentials.clone());
                }
                connect_to_proxy(net, proxy).await
            }
            Some(proxy) => open_tunnel(net, proxy, &server.address).await,
        };
        let through = if proxy.is_some() { " (through the proxy)" } else { "" };
        let unreachable =
            |error: io::Error| WebError::Connect(format!("{}{through}", server.describe(&error)));
        let mut connection = connection.map_err(unreachable)?;
        if server.is_tls {
            let name = ServerName::try_from(server.host.clone());
            let name = name.map_err(|_| WebError::InvalidUrl)?;
            let stream = TlsConnector::from(self.tls()?).connect(name, connection).await;
            connection = Connection::new(stream.map_err(unreachable)?, None, None);
        }
        head.uri = target.parse().map_err(|_| WebError::InvalidUrl)?;
        exchange(connection, Request::from_parts(head, Full::new(Bytes::from(body)))).await
    }

    fn tls(&self) -> Result<Arc<ClientConfig>, WebError> {
        if let Some(config) = self.tls.get() {
            return Ok(config.clone());
        }
        let config = ClientConfig::with_platform_verifier().map_err(|_| WebError::NoSystemRoots)?;
        Ok(self.tls.get_or_init(|| Arc::new(config)).clone())
    }
}

/// Parses a URL that [`WebClient::send`] accepts.
pub fn parse_url(text: &str) -> Result<Uri, WebError> {
    let url = text.parse().map_err(|_| WebError::InvalidUrl)?;
    WebServer::of(&url).map(|_| url)
}

/// Returns whether a URL uses HTTPS, or HTTP on loopback.
pub fn is_secure_url(text: &str) -> bool {
    let Ok(url) = parse_url(text) else { return false };
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback =
        host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback());
    url.scheme_str() == Some("https") || is_loopback
}

/// The server of a URL.
struct WebServer {
    is_tls: bool,
    /// The name or IP address, without brackets.
    host: String,
    /// The host and the optional port, without credentials.
    authority: String,
    /// `host:port`.
    address: String,
}

impl WebServer {
    fn of(url: &Uri) -> Result<Self, WebError> {
        let is_tls = match url.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(WebError::InvalidUrl),
        };
        let host = url.host().filter(|host| !host.is_empty()).ok_or(WebError::InvalidUrl)?;
        let authority = url.authority().and_then(|all| all.as_str().rsplit('@').next());
        let authority = authority.unwrap_or(host);
        let port = match url.port_u16() {
            Some(port) => port,
            None if authority != host => return Err(WebError::InvalidUrl),
            None if is_tls => 443,
            None => 80,
        };
        Ok(Self {
            is_tls,
            host: host.trim_matches(['[', ']']).to_owned(),
            authority: authority.to_owned(),
            address: format!("{host}:{port}"),
        })
    }

    /// Describes a connection error without naming the server.
    fn describe(&self, error: &io::Error) -> String {
        match find_tls_error(error) {
            Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                "the server's certificate is not signed by a trusted CA".to_owned()
            }
            Some(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => "the server's certificate is not valid for the host in the URL".to_owned(),
            _ => error.to_string().replace(&self.address, "the server"),
        }
    }
}

fn trusting(pem: &[u8]) -> Option<ClientConfig> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(pem) {
        roots.add(certificate.ok()?).ok()?;
    }
    (!roots.is_empty())
        .then(|| ClientConfig::builder().with_root_certificates(roots).with_no_client_auth())
}

/// Returns the `Authorization` header for a URL with credentials. The proxy matcher decodes them.
fn basic_credentials(url: &Uri) -> Option<HeaderValue> {
    let authority = url.authority().filter(|authority| authority.as_str().contains('@'))?;
    let parsed =
        Matcher::builder().all(format!("http://{authority}")).build_lossy().intercept(url)?;
    parsed.basic_auth().cloned()
}

async fn exchange(
    connection: Connection,
    request: Request<Full<Bytes>>,
) -> Result<Response<Vec<u8>>, WebError> {
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(connection)).await;
    let (mut sender, driver) = handshake.map_err(|error| exchange_error(&error))?;
    let response = pin!(async move {
        let response = sender.send_request(request).await;
        let (head, body) = response.map_err(|error| exchange_error(&error))?.into_parts();
        match Limited::new(body, RESPONSE_BYTES_MAX).collect().await {
            Ok(body) => Ok(Response::from_parts(head, body.to_bytes().to_vec())),
            Err(error) => Err(exchange_error(&*error)),
        }
    });
    // The driver is dropped when it ends, so that a request that it has not sent fails.
    let (result, response) = match select(response, Box::pin(driver)).await {
        Either::Left((response, _)) => return response,
        Either::Right(ended) => ended,
    };
    response.await.map_err(|error| result.err().map_or(error, |cause| exchange_error(&cause)))
}

fn exchange_error(error: &(dyn Error + 'static)) -> WebError {
    if error.is::<LengthLimitError>() {
        return WebError::TooLarge;
    }
    let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
    WebError::Exchange(format!("{error}{cause}"))
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::PrivateKeyDer;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::task::JoinHandle;

    use super::*;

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

        assert_eq!(WebClient::new(Some(b"text")).unwrap_err(), WebError::InvalidCa);
        for url in ["ftp://host/", "/path", "https://host:99999/", "https://", "host:80"] {
            assert_eq!(parse_url(url), Err(WebError::InvalidUrl), "{url}");
        }
    }
}
