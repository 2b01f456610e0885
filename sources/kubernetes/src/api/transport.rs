//! Builds a `kube` client on a custom transport.
//!
//! kube's own transport does not set `TCP_NODELAY`, so its first request waits 40 ms for an
//! acknowledgment (see docs/benchmarks.md). It also sends no keepalives.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ::kube::client::{AuthError, Body, Client, ConfigExt};
use ::kube::config::AuthInfo;
use ::kube::core::Status;
use ::kube::core::response::StatusDetails;
use http::HeaderValue;
use http_body_util::BodyExt;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::client::legacy::connect::{self, HttpConnector};
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::{TokioExecutor, TokioIo};
use proto::env::Connection;
use proto::input_file::InputLimit;
use secrecy::ExposeSecret;
use tokio::net::TcpStream;
use tower::{BoxError, Service, ServiceBuilder};

use super::protobuf;

const KEEPALIVE: Duration = Duration::from_secs(4);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Creates a client that connects on first use, through the proxy if there is one. `timeout` limits
/// connection setup, including TLS.
///
/// Fails if the configured certificates, credentials or headers are unusable.
pub(crate) fn client(
    mut config: ::kube::Config,
    proxy: Option<&Intercept>,
    timeout: Duration,
) -> Result<Client, ::kube::Error> {
    if let Some(token) = &config.auth_info.token {
        // Validate the token here, because `kube` panics on one that is not a valid header value.
        let token = token.expose_secret().trim().to_owned();
        bearer(&token).map_err(::kube::Error::Auth)?;
        config.auth_info.token = Some(token.into());
    }
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    // A server that loses power does not close its connections. Without keepalives, a dead watch
    // would look like an idle one.
    tcp.set_keepalive(Some(KEEPALIVE));
    tcp.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
    tcp.set_keepalive_retries(Some(2));
    let tcp = ServiceBuilder::new()
        // The proxy connectors require an error type that implements `Error`.
        .map_err(io::Error::other::<BoxError>)
        .map_result(|connected: Result<TokioIo<TcpStream>, _>| {
            let stream = connected.map_err(BoxError::from)?.into_inner();
            Ok::<_, BoxError>(TokioIo::new(Connection::of_tcp(stream)?))
        })
        .service(tcp);
    let Some(proxy) = proxy else { return client_with_connector(tcp, config, timeout) };
    match proxy.uri().scheme_str() {
        Some("http") => client_with_connector(tunnel(proxy, tcp), config, timeout),
        Some("https") => {
            let tls = config.rustls_https_connector_with_connector(tcp)?;
            client_with_connector(tunnel(proxy, tls), config, timeout)
        }
        _ => {
            let socks = SocksV5::new(proxy.uri().clone(), tcp);
            let socks = match proxy.raw_auth() {
                Some((user, password)) => socks.with_auth(user.to_owned(), password.to_owned()),
                None => socks,
            };
            client_with_connector(socks, config, timeout)
        }
    }
}

/// Builds the `Authorization` header. The token is trimmed, because files often end with a newline.
fn bearer(token: &str) -> Result<HeaderValue, AuthError> {
    let sent = HeaderValue::from_str(&format!("Bearer {}", token.trim()));
    let mut sent = sent.map_err(AuthError::InvalidBearerToken)?;
    sent.set_sensitive(true);
    Ok(sent)
}

/// A bearer token that is rotated in a file.
struct TokenFile {
    path: PathBuf,
    last: Mutex<HeaderValue>,
}

impl TokenFile {
    /// Removes the token file from the user's settings, so that `kube` does not read it. Returns it
    /// unless another credential takes precedence.
    fn take(user: &mut AuthInfo) -> Result<Option<Self>, AuthError> {
        let has_other = user.auth_provider.is_some()
            || user.token.is_some()
            || user.username.is_some() && user.password.is_some();
        let Some(path) = user.token_file.take().filter(|_| !has_other) else { return Ok(None) };
        user.exec = None;
        let path = PathBuf::from(path);
        let last = Mutex::new(Self::read(&path)?);
        Ok(Some(Self { path, last }))
    }

    fn read(path: &Path) -> Result<HeaderValue, AuthError> {
        let failed = |error| AuthError::ReadTokenFile(error, path.to_owned());
        let token = InputLimit::CREDENTIAL.read_text(path).map_err(failed)?;
        if token.trim().is_empty() {
            return Err(failed(io::Error::other("the file is empty")));
        }
        bearer(&token)
    }

    /// Returns the current token, or the last one if the file cannot be read.
    fn token(&self) -> HeaderValue {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Ok(token) = Self::read(&self.path) {
            *last = token;
        }
        last.clone()
    }
}

fn tunnel<C>(proxy: &Intercept, connector: C) -> Tunnel<C> {
    let tunnel = Tunnel::new(proxy.uri().clone(), connector);
    match proxy.basic_auth() {
        Some(auth) => tunnel.with_auth(auth.clone()),
        None => tunnel,
    }
}

/// Builds a client on the given connector.
fn client_with_connector<C>(
    connector: C,
    mut config: ::kube::Config,
    timeout: Duration,
) -> Result<Client, ::kube::Error>
where
    C: Service<http::Uri> + Clone + Send + Sync + 'static,
    C::Response: hyper::rt::Read + hyper::rt::Write + connect::Connection + Unpin + Send + 'static,
    C::Future: Send + 'static,
    C::Error: Into<BoxError>,
{
    let file = TokenFile::take(&mut config.auth_info).map_err(::kube::Error::Auth)?.map(Arc::new);
    let auth = config.auth_layer()?;
    if auth.is_some() {
        // `kube` would run the credential plugin again, to look for a client certificate.
        config.auth_info.exec = None;
    }
    let tls = config.rustls_https_connector_with_connector(connector)?;
    let connector = ServiceBuilder::new().map_future(Box::pin).timeout(timeout).service(tls);
    let http = hyper_util::client::legacy::Client::builder(TokioExecutor::new()).build(connector);
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(auth)
        .map_request(move |mut request: http::Request<Body>| {
            if let Some(file) = &file {
                request.headers_mut().insert(http::header::AUTHORIZATION, file.token());
            }
            request
        })
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(http);
    Ok(Client::new(service, config.default_namespace))
}

/// Sends a request and returns the response body. An error status is returned as an API error.
pub(crate) async fn request_bytes(
    client: &Client,
    request: http::Request<Vec<u8>>,
) -> Result<Vec<u8>, ::kube::Error> {
    let response = client.send(request.map(Body::from)).await?;
    let code = response.status();
    let after = retry_after_seconds(response.headers());
    let mut body = response.into_body();
    let mut bytes = Vec::new();
    // Copy each frame as it arrives, so that the connection can reuse its read buffer.
    while let Some(frame) = body.frame().await.transpose().map_err(|_| truncated_response())? {
        bytes.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
    }
    if !code.is_client_error() && !code.is_server_error() {
        return Ok(bytes);
    }
    let (mut status, body_delay) = refusal(&bytes, code.as_u16());
    if let Some(after) = after.or(body_delay) {
        // A throttled response may carry the delay only in the header.
        let details = status.details.get_or_insert_with(|| StatusDetails {
            name: String::new(),
            group: String::new(),
            kind: String::new(),
            uid: String::new(),
            causes: Vec::new(),
            retry_after_seconds: 0,
        });
        details.retry_after_seconds = details.retry_after_seconds.max(after);
    }
    Err(::kube::Error::Api(Box::new(status)))
}

/// Returns the error for a truncated response. It is a server error, because it may affect only one
/// aggregated API.
fn truncated_response() -> ::kube::Error {
    let status = Status::failure("the response was truncated", "").with_code(502);
    ::kube::Error::Api(Box::new(status))
}

/// Parses an error response in protobuf, JSON or plain text. For protobuf, also returns the retry
/// delay in seconds.
fn refusal(answer: &[u8], code: u16) -> (Status, Option<u32>) {
    if let Ok((message, reason, after)) = protobuf::refusal(answer) {
        return (Status::failure(&message, &reason).with_code(code), Some(after));
    }
    let status = serde_json::from_slice(answer).unwrap_or_else(|_| {
        // A proxy in front of the server may respond in its own format.
        let text = String::from_utf8_lossy(answer);
        Status::failure(text.trim(), "not in the server's form").with_code(code)
    });
    (status, None)
}

/// Parses `Retry-After` as seconds. The API server never sends the date form (RFC 9110, 10.2.3).
fn retry_after_seconds(headers: &http::HeaderMap) -> Option<u32> {
    headers.get(http::header::RETRY_AFTER)?.to_str().ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Runs a proxy for one client and returns everything that the client sent.
    async fn proxy(answers: TcpListener) -> String {
        let (mut client, _) = answers.accept().await.unwrap();
        let mut asked = Vec::new();
        while !asked.ends_with(b"\r\n\r\n") {
            asked.push(client.read_u8().await.unwrap());
        }
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        // From here on, act as the API server.
        let connect_len = asked.len();
        while asked.len() == connect_len || !asked.ends_with(b"\r\n\r\n") {
            asked.push(client.read_u8().await.unwrap());
        }
        let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
        client.write_all(answer).await.unwrap();
        String::from_utf8(asked).unwrap()
    }

    #[tokio::test]
    async fn kubernetes_a_request_is_tunneled_through_proxy() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://u:p@{}", listener.local_addr().unwrap());
        let proxying = tokio::spawn(proxy(listener));
        let server: http::Uri = "http://api.example:6443".parse().unwrap();
        let found = proto::env::proxy::select(&server, Some(&address), |_| None).unwrap();
        let token = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(token.path(), "old\n").unwrap();
        let mut config = ::kube::Config::new(server);
        config.auth_info.token_file = token.path().to_str().map(str::to_owned);
        let client = client(config, found.as_ref(), Duration::from_secs(60)).unwrap();
        // Rotate the token in the file.
        std::fs::write(token.path(), "new\r\n").unwrap();
        let request = http::Request::get("/version").body(Vec::new()).unwrap();
        assert_eq!(request_bytes(&client, request).await.unwrap(), b"ok");
        let asked = proxying.await.unwrap().to_lowercase();
        assert!(asked.starts_with("connect api.example:6443 http/1.1\r\n"), "{asked}");
        assert!(asked.contains("proxy-authorization: basic dtpw"), "{asked}");
        assert!(asked.contains("\r\nget /version http/1.1\r\n"), "{asked}");
        assert!(asked.contains("\r\nauthorization: bearer new\r\n"), "{asked}");
    }

    #[tokio::test]
    async fn kubernetes_who_is_throttled_gets_retry_after_delay() {
        for (header, expected) in [(Some("7"), 7), (Some("soon"), 0), (None, 0)] {
            let answer = tower::service_fn(move |_: http::Request<Body>| {
                let mut answer = http::Response::builder().status(429);
                if let Some(value) = header {
                    answer = answer.header("retry-after", value);
                }
                let message = b"Too many requests, please try again later.\n".to_vec();
                std::future::ready(answer.body(Body::from(message)))
            });
            let client = Client::new(answer, "default");
            let request = http::Request::new(Vec::new());
            let error = request_bytes(&client, request).await.unwrap_err();
            let ::kube::Error::Api(status) = error else { panic!("{error}") };
            assert_eq!(status.code, 429);
            assert_eq!(status.details.map_or(0, |d| d.retry_after_seconds), expected, "{header:?}");
        }
    }
}
