//! An HTTPS server for programs that the user starts on this machine. Other local users can connect
//! to loopback too, so it has its own certificate and requires a random bearer token.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{AbortHandle, abortable};
use futures::{FutureExt, StreamExt};
use hyper::body::{Body, Frame, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use subtle::ConstantTimeEq;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Sleep;
use tokio_rustls::server::TlsStream;

use crate::env::{BoxFuture, Connection, Env, incoming};
use crate::serving::{ConnectionLimits, ConnectionTracker, accept_tls};

const HOST: &str = "127.0.0.1";
const CONNECTION_LIMITS: ConnectionLimits = ConnectionLimits { all: 512, of_one_address: 512 };
/// Longer than the 90 seconds after which Go clients close an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The rest of a longer request body is discarded. An API server has the same limit.
const BODY_BYTES_MAX: usize = 3 << 20;

/// An authenticated request.
#[derive(Debug, Default)]
pub struct HttpRequest {
    pub method: String,
    /// The path and the query, percent-encoded.
    pub target: String,
    /// The `Accept` header.
    pub accept: String,
    pub content_type: String,
    /// Whether an `Impersonate-` header asks for another user's view.
    pub is_impersonated: bool,
    pub body: Vec<u8>,
}

/// A response. Its headers forbid caching.
#[derive(Debug)]
pub struct HttpResponse {
    pub status: u16,
    pub content_type: &'static str,
    /// The text of each `Warning` header.
    pub warnings: Vec<String>,
    pub body: Vec<u8>,
    /// How long the response stays open after the body, for clients that expect a stream.
    pub keep_open: Option<Duration>,
}

impl HttpResponse {
    /// Creates a response that ends after its body.
    pub const fn new(status: u16, content_type: &'static str, body: Vec<u8>) -> Self {
        Self { status, content_type, warnings: Vec::new(), body, keep_open: None }
    }
}

/// A request, and the channel for its response.
pub type HttpExchange = (HttpRequest, oneshot::Sender<HttpResponse>);

/// A running server. Dropping it closes all connections.
pub struct LoopbackServer {
    pub url: String,
    /// The self-signed certificate in PEM form. Its key exists only in this process's memory.
    pub certificate: String,
    pub token: String,
    task: AbortHandle,
}

impl LoopbackServer {
    /// Listens on a random port. Returns the server and the requests that it receives.
    #[proto::boxed]
    pub async fn start(env: &Env) -> io::Result<(Self, mpsc::Receiver<HttpExchange>)> {
        let signed =
            rcgen::generate_simple_self_signed([HOST.to_owned()]).map_err(io::Error::other)?;
        let key = PrivatePkcs8KeyDer::from(signed.signing_key.serialize_der());
        let tls = ServerConfig::builder()
            .with_no_client_auth()
            .with_single_cert(vec![signed.cert.der().clone()], key.into())
            .map_err(io::Error::other)?;
        let listener = env.net.listen(&format!("{HOST}:0")).await?;
        let url = format!("https://{}", listener.local_address()?);
        let token = [(); 4].map(|()| format!("{:016x}", env.random.next_u64())).concat();

        let (sender, requests) = mpsc::channel(1);
        let handler = Arc::new(RequestHandler { authorization: format!("Bearer {token}"), sender });
        let tracker = ConnectionTracker::default();
        let connections =
            CONNECTION_LIMITS.limit_connections(incoming(listener), tracker, |_| {}).boxed();
        let connections = accept_tls(connections, Arc::new(tls)).boxed();
        let serving: BoxFuture<'static, ()> = Box::pin(
            connections.for_each_concurrent(None, move |stream| handler.clone().serve(stream)),
        );
        let (running, task) = abortable(serving);
        env.spawn.task("loopback-server", Box::pin(running.map(drop)));
        Ok((Self { url, certificate: signed.cert.pem(), token, task }, requests))
    }
}

impl Drop for LoopbackServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct RequestHandler {
    authorization: String,
    sender: mpsc::Sender<HttpExchange>,
}

impl RequestHandler {
    fn serve(self: Arc<Self>, stream: io::Result<TlsStream<Connection>>) -> BoxFuture<'static, ()> {
        let Ok(stream) = stream else { return Box::pin(std::future::ready(())) };
        let service = service_fn(move |request: Request<Incoming>| -> BoxFuture<'static, _> {
            let handler = self.clone();
            Box::pin(async move { Ok::<_, Infallible>(encode(handler.respond(request).await)) })
        });
        let serving = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_TIMEOUT)
            .serve_connection(TokioIo::new(stream), service);
        // A failed connection concerns only its client.
        Box::pin(serving.map(drop))
    }

    async fn respond(&self, request: Request<Incoming>) -> HttpResponse {
        let failure = |status, text: &str| HttpResponse::new(status, "text/plain", text.into());
        let (head, mut incoming) = request.into_parts();
        let given = head.headers.get(header::AUTHORIZATION).map_or(&[][..], HeaderValue::as_bytes);
        if !bool::from(given.ct_eq(self.authorization.as_bytes())) {
            return failure(401, "the bearer token is missing or wrong\n");
        }
        let mut body = Vec::new();
        while let Some(Ok(frame)) =
            std::future::poll_fn(|context| Pin::new(&mut incoming).poll_frame(context)).await
        {
            let data = frame.into_data().unwrap_or_default();
            body.extend_from_slice(&data[..data.len().min(BODY_BYTES_MAX - body.len())]);
        }
        let text = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
        let request = HttpRequest {
            method: head.method.to_string(),
            target: head.uri.path_and_query().map(ToString::to_string).unwrap_or_default(),
            accept: text(header::ACCEPT).unwrap_or_default().to_owned(),
            content_type: text(header::CONTENT_TYPE).unwrap_or_default().to_owned(),
            is_impersonated: head.headers.keys().any(|it| it.as_str().starts_with("impersonate-")),
            body,
        };
        let (reply, response) = oneshot::channel();
        // If no task receives the request, `reply` is dropped, which ends the wait.
        drop(self.sender.send((request, reply)).await);
        response.await.unwrap_or_else(|_| failure(503, "the server is shutting down\n"))
    }
}

fn encode(response: HttpResponse) -> Response<ResponseBody> {
    let HttpResponse { status, content_type, warnings, body, keep_open } = response;
    let mut response = Response::new(ResponseBody {
        data: (!body.is_empty()).then(|| body.into()),
        end: keep_open.map(|duration| Box::pin(tokio::time::sleep(duration))),
    });
    *response.status_mut() =
        StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    for text in warnings {
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - {text:?}").as_bytes()) {
            headers.append(header::WARNING, value);
        }
    }
    response
}

struct ResponseBody {
    data: Option<Bytes>,
    end: Option<Pin<Box<Sleep>>>,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let body = self.get_mut();
        match (body.data.take(), &mut body.end) {
            (Some(data), _) => Poll::Ready(Some(Ok(Frame::data(data)))),
            (None, Some(end)) => end.as_mut().poll(context).map(|()| None),
            (None, None) => Poll::Ready(None),
        }
    }
}
