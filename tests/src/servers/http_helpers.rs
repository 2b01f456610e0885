//! HTTP helpers for tests: a client for Vault and Consul, and a server whose responses the test
//! controls.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;

use crate::host::ports::Port;

/// Returns a client that trusts only `ca`, follows no redirects and pools no connections.
pub fn client(ca: Option<&str>) -> reqwest::Client {
    proto::tls::install_crypto_provider();
    let ca = ca.map(|pem| reqwest::Certificate::from_pem(pem.as_bytes()).expect("a CA"));
    let client = reqwest::Client::builder().no_proxy().http1_only().pool_max_idle_per_host(0);
    client.redirect(reqwest::redirect::Policy::none()).tls_certs_only(ca).build().expect("a client")
}

/// Sends a request and returns the status and JSON body, or `None` if there is no response within
/// `seconds`.
pub async fn request_json(request: reqwest::RequestBuilder, seconds: u64) -> Option<(u16, Value)> {
    let response = request.timeout(Duration::from_secs(seconds)).send().await.ok()?;
    let status = response.status().as_u16();
    Some((status, serde_json::from_slice(&response.bytes().await.ok()?).unwrap_or_default()))
}

/// Sends a response body in chunks. Sending an error breaks the connection, and dropping the sender
/// ends the body normally.
pub type ResponseBodySender = mpsc::Sender<std::io::Result<Bytes>>;
/// A response with a streamed body.
pub type StreamedHttpResponse = http::Response<mpsc::Receiver<std::io::Result<Bytes>>>;

/// Returns a streaming response and the sender for its body.
pub fn streaming_response(status: u16) -> (StreamedHttpResponse, ResponseBodySender) {
    let (parts, body) = mpsc::channel(2);
    let mut answer = StreamedHttpResponse::new(body);
    *answer.status_mut() = status.try_into().unwrap_or_default();
    (answer, parts)
}

/// Returns a response with a complete body.
pub fn complete_response(status: u16, body: impl Into<Bytes>) -> StreamedHttpResponse {
    let (answer, parts) = streaming_response(status);
    parts.try_send(Ok(body.into())).expect("there is room for one");
    answer
}

/// Serves on a port until the handle is dropped. If `answer` returns `None`, the connection is
/// aborted.
pub async fn serve<F>(
    port: &Port,
    answer: impl Fn(http::Request<Bytes>) -> F + Send + Sync + 'static,
) -> AbortOnDropHandle<()>
where
    F: Future<Output = Option<StreamedHttpResponse>> + Send + 'static,
{
    let listener = TcpListener::bind(port.address()).await.expect("the port is free");
    let answer = Arc::new(answer);
    AbortOnDropHandle::new(tokio::spawn(async move {
        let mut connections = tokio::task::JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            let answer = answer.clone();
            let service =
                hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
                    let answer = answer.clone();
                    async move {
                        let (head, body) = request.into_parts();
                        let body = body.collect().await.map_err(std::io::Error::other)?.to_bytes();
                        let answered = answer(http::Request::from_parts(head, body)).await;
                        let answered = answered.ok_or(std::io::ErrorKind::ConnectionAborted)?;
                        let frames = |body| {
                            ReceiverStream::new(body)
                                .map(|part: Result<Bytes, std::io::Error>| part.map(Frame::data))
                        };
                        Ok::<_, std::io::Error>(answered.map(|body| StreamBody::new(frames(body))))
                    }
                });
            while connections.try_join_next().is_some() {}
            connections.spawn(
                hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service),
            );
        }
    }))
}
