//! Receives the browser's redirect from the provider on a loopback port (RFC 8252).
//!
//! Any local program or web page can reach the port, so a request counts only if it has the `state`
//! of this login.

use std::convert::Infallible;
use std::future::ready;
use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use futures::StreamExt;
use hyper::body::Incoming;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use oauth2::url::form_urlencoded;
use proto::env::{Connection, Env, Listener, incoming};
use proto_types::Code;

use crate::{Error, Result};

const PATH: &str = "/callback";
const CONNECTIONS_MAX: usize = 32;
/// Browsers open connections that they never use.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The authorization code, or the provider's reason for refusing the sign-in.
pub(super) type Authorization = std::result::Result<String, String>;

/// A loopback port that waits for one redirect.
pub(super) struct RedirectListener {
    listener: Box<dyn Listener>,
    /// The redirect URI for the provider.
    pub(super) url: String,
}

impl RedirectListener {
    /// Listens on `port`, or on a free port if it is 0.
    pub(super) async fn bind(env: &Env, port: u32) -> Result<Self> {
        let address = format!("127.0.0.1:{port}");
        let failed = |error: std::io::Error| {
            let is_taken = error.kind() == std::io::ErrorKind::AddrInUse;
            let code = if is_taken { Code::AddressInUse } else { Code::LocalIo };
            Error::new(code, format!("cannot listen for the browser on {address}: {error}"))
                .with_remedy("stop any other login that is in progress, or pass --device")
        };
        let listener = env.net.listen(&address).await.map_err(failed)?;
        let url = format!("http://{}{PATH}", listener.local_address().map_err(failed)?);
        Ok(Self { listener, url })
    }

    /// Waits for the redirect that has `state`. Returns `None` after `timeout`.
    pub(super) async fn wait(self, state: &str, timeout: Duration) -> Option<Authorization> {
        let mut redirects = pin!(
            incoming(self.listener)
                .map(|connection| serve(connection, state))
                .buffer_unordered(CONNECTIONS_MAX)
                .filter_map(ready)
        );
        tokio::time::timeout(timeout, redirects.next()).await.ok().flatten()
    }
}

/// Answers one request, and returns its content if it is the expected redirect.
async fn serve(connection: std::io::Result<Connection>, state: &str) -> Option<Authorization> {
    let connection = TokioIo::new(connection.ok()?);
    let received = OnceLock::new();
    let service = service_fn(|request: Request<Incoming>| {
        let authorization = parse(request.uri(), state);
        let response = page(authorization.as_ref());
        received.get_or_init(|| authorization);
        ready(Ok::<_, Infallible>(response))
    });
    let serving = http1::Builder::new().keep_alive(false).serve_connection(connection, service);
    // The code is valid even if the browser does not read the page.
    let _ = tokio::time::timeout(CONNECTION_TIMEOUT, serving).await;
    received.get().cloned().flatten()
}

fn parse(target: &Uri, state: &str) -> Option<Authorization> {
    let query = target.query().filter(|_| target.path() == PATH)?;
    let value = |name: &str| {
        let mut pairs = form_urlencoded::parse(query.as_bytes());
        pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
    };
    if value("state")? != state {
        return None;
    }
    match (value("error"), value("error_description")) {
        (Some(error), Some(description)) => Some(Err(format!("{error}: {description}"))),
        (Some(error), None) => Some(Err(error)),
        (None, _) => value("code").map(Ok),
    }
}

/// Renders plain text, because the page may quote the provider.
fn page(authorization: Option<&Authorization>) -> Response<String> {
    let (status, text) = match authorization {
        Some(Ok(_)) => {
            (StatusCode::OK, "Close this tab, and return to strongroom in your terminal.".into())
        }
        Some(Err(reason)) => (StatusCode::FORBIDDEN, format!("The sign-in failed: {reason}")),
        None => (StatusCode::NOT_FOUND, "This request is not part of the current login.".into()),
    };
    let mut response = Response::new(format!("{text}\n"));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn listener_ignores_stray_requests_and_times_out() {
        let env = Env::system();
        let listener = RedirectListener::bind(&env, 0).await.unwrap();
        let address = listener.listener.local_address().unwrap().to_string();
        let browser = async {
            let _idle = env.net.connect(&address).await.unwrap();
            for (target, status) in [
                ("/favicon.ico", 404),
                ("/callback?code=stray", 404),
                ("/callback?state=other&error=stray", 404),
                ("/callback?state=ours", 404),
                ("/callback?state=ours&code=a%2Fb", 200),
            ] {
                let mut connection = env.net.connect(&address).await.unwrap();
                let request = format!("GET {target} HTTP/1.1\r\nhost: {address}\r\n\r\n");
                connection.write_all(request.as_bytes()).await.unwrap();
                let mut response = String::new();
                connection.read_to_string(&mut response).await.unwrap();
                assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
            }
        };
        let (received, ()) = tokio::join!(listener.wait("ours", Duration::from_secs(60)), browser);
        assert_eq!(received, Some(Ok("a/b".to_owned())));

        let unused = RedirectListener::bind(&env, 0).await.unwrap();
        assert_eq!(unused.wait("ours", Duration::from_millis(1)).await, None);
    }
}
