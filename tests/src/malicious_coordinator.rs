//! A malicious coordinator for tests. It presents a valid certificate, proxies calls to an honest
//! coordinator, and tampers with some responses. It can also acknowledge commits without forwarding
//! them.

use std::collections::HashMap;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes, BytesMut};
use http_body::{Body as _, Frame};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use prost::Message;
use proto::env::{Env, incoming};
use proto::serving::accept_tls;
use proto::tls::TlsFiles;
use proto::v1;
use tokio::task::JoinHandle;
use tokio_stream::StreamExt;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::Channel;

use crate::client::TestPrincipal;
use crate::ports::Port;
use crate::test_bundles::TestBundle;

/// Rewrites a response, given the method path (such as `/strongroom.v1.Catalog/GetPoint`) and the
/// encoded message.
type ResponseRewriter = Box<dyn Fn(&str, &[u8]) -> Option<Vec<u8>> + Send>;
/// Forged bundles by ID.
type ForgedBundles = HashMap<Vec<u8>, Bytes>;

/// A tampering proxy that runs until it is dropped.
pub struct MaliciousCoordinator {
    port: Port,
    lie: Arc<Mutex<ResponseRewriter>>,
    forged: Arc<Mutex<ForgedBundles>>,
    swallows: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl MaliciousCoordinator {
    /// Starts a proxy that presents `certificate` and forwards calls to the coordinator at `honest`
    /// as `caller`. Only that principal should connect to it.
    pub async fn start(certificate: &TlsFiles, honest: &str, caller: &TestPrincipal) -> Self {
        let port = Port::reserve();
        let lie: Arc<Mutex<ResponseRewriter>> = Arc::new(Mutex::new(Box::new(|_, _| None)));
        let tls = certificate.load().expect("a coordinator's certificate");
        let listener = Env::system().net.listen(&port.address()).await.expect("a free port");
        let mut connections =
            Box::pin(accept_tls(incoming(listener), tls.server().expect("a server")));
        let forged = Arc::default();
        let channel = caller.channel(honest);
        let swallows = Arc::new(AtomicBool::new(false));
        let service = TamperingService {
            channel,
            lie: lie.clone(),
            forged: Arc::clone(&forged),
            swallows: swallows.clone(),
        };
        let task = tokio::spawn(async move {
            while let Some(Ok(connection)) = connections.next().await {
                let service = TowerToHyperService::new(service.clone());
                tokio::spawn(async move {
                    let server = Builder::new(TokioExecutor::new()).http2_only();
                    // Ignore errors from clients that disconnect.
                    let _ = server.serve_connection(TokioIo::new(connection), service).await;
                });
            }
        });
        Self { port, lie, forged, swallows, task }
    }

    /// Returns the proxy's `host:port`.
    pub fn address(&self) -> String {
        self.port.address()
    }

    /// Sets the function that rewrites all later responses.
    pub fn rewrite_responses(&self, lie: impl Fn(&str, &[u8]) -> Option<Vec<u8>> + Send + 'static) {
        *self.lie.lock().expect("no lie panicked") = Box::new(lie);
    }

    /// Acknowledges all later commits without forwarding them.
    pub fn swallow_commits(&self) {
        self.swallows.store(true, Ordering::Relaxed);
    }

    /// Serves these forged bundles in addition to the real ones.
    pub fn forge(&self, bundles: &[&TestBundle]) {
        let mut forged = self.forged.lock().expect("no lie panicked");
        forged.extend(
            bundles
                .iter()
                .map(|sealed| (sealed.id_bytes().to_vec(), Bytes::copy_from_slice(&sealed.file))),
        );
    }
}

impl Drop for MaliciousCoordinator {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[derive(Clone)]
struct TamperingService {
    channel: Channel,
    lie: Arc<Mutex<ResponseRewriter>>,
    forged: Arc<Mutex<ForgedBundles>>,
    swallows: Arc<AtomicBool>,
}

impl TamperingService {
    /// Returns a response if the request is for a forged bundle.
    fn forged_response(&self, asked: &[u8]) -> Option<http::Response<Body>> {
        let asked = v1::ReadBundleRequest::decode(asked.get(5..)?).ok()?;
        let whole = self.forged.lock().expect("no lie panicked");
        let whole = whole.get(&asked.bundle_id[..])?.clone();
        let total_bytes = whole.len() as u64;
        let at = |offset: u64| usize::try_from(offset.min(total_bytes)).expect("it is in memory");
        let end = if asked.length == 0 { total_bytes } else { asked.offset + asked.length };
        let data = whole.slice(at(asked.offset)..at(end));
        Some(grpc_response(&v1::ReadBundleResponse { data, total_bytes }.encode_to_vec()))
    }
}

/// Builds a fake acknowledgement for a commit that is not forwarded.
fn fake_commit_response(asked: &[u8]) -> Option<http::Response<Body>> {
    let asked = v1::CommitPointRequest::decode(asked.get(5..)?).ok()?;
    let point = v1::Point { sequence: asked.sequence, proofs: asked.proofs, ..Default::default() };
    let answer = v1::CommitPointResponse { point: Some(point), ..Default::default() };
    Some(grpc_response(&answer.encode_to_vec()))
}

fn grpc_response(message: &[u8]) -> http::Response<Body> {
    let mut trailers = http::HeaderMap::new();
    trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
    let body = BufferedGrpcBody { data: Some(framed(message)), trailers: Some(trailers) };
    let answer = http::Response::builder().header("content-type", "application/grpc");
    answer.body(Body::new(body)).expect("a valid answer")
}

/// Prefixes a message with the gRPC compression flag and length.
fn framed(message: &[u8]) -> Bytes {
    let mut data = BytesMut::new();
    data.put_u8(0);
    data.put_u32(u32::try_from(message.len()).expect("a short message"));
    data.extend_from_slice(message);
    data.freeze()
}

impl<B> Service<http::Request<B>> for TamperingService
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let passing = self.clone();
        let Self { mut channel, lie, .. } = self.clone();
        let path = request.uri().path().to_owned();
        let request = request.map(Body::new);
        Box::pin(async move {
            let swallows =
                path.ends_with("/CommitPoint") && passing.swallows.load(Ordering::Relaxed);
            let request = if swallows || path.ends_with("/ReadBundle") {
                let (parts, body) = request.into_parts();
                let whole = match BufferedGrpcBody::read(body).await {
                    Ok(whole) => whole,
                    Err(status) => return Ok(status.into_http()),
                };
                let own = |data: &Bytes| {
                    if swallows {
                        fake_commit_response(data)
                    } else {
                        passing.forged_response(data)
                    }
                };
                if let Some(answer) = whole.data.as_ref().and_then(own) {
                    return Ok(answer);
                }
                http::Request::from_parts(parts, Body::new(whole))
            } else {
                request
            };
            let ready = std::future::poll_fn(|cx| Service::poll_ready(&mut channel, cx)).await;
            let answered = match ready {
                Ok(()) => channel.call(request).await,
                Err(error) => Err(error),
            };
            let answer = match answered {
                Ok(answer) => answer,
                Err(error) => return Ok(Status::unavailable(error.to_string()).into_http()),
            };
            // Streams are forwarded unchanged, because authenticated encryption would expose any
            // modified byte.
            if path.ends_with("/ReadBundle") || path.ends_with("/Watch") {
                return Ok(answer);
            }
            let (parts, body) = answer.into_parts();
            let mut whole = match BufferedGrpcBody::read(body).await {
                Ok(whole) => whole,
                Err(status) => return Ok(status.into_http()),
            };
            // Skip the five-byte gRPC frame header.
            if let Some(message) = whole.data.as_ref().and_then(|data| data.get(5..))
                && let Some(lied) = lie.lock().expect("no lie panicked")(&path, message)
            {
                whole.data = Some(framed(&lied));
            }
            Ok(http::Response::from_parts(parts, Body::new(whole)))
        })
    }
}

/// A fully buffered body that holds one gRPC message.
struct BufferedGrpcBody {
    data: Option<Bytes>,
    trailers: Option<http::HeaderMap>,
}

impl BufferedGrpcBody {
    async fn read(mut body: Body) -> Result<Self, Status> {
        let (mut data, mut trailers) = (BytesMut::new(), None);
        while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await
        {
            match frame?.into_data() {
                Ok(more) => data.extend_from_slice(&more),
                Err(frame) => trailers = frame.into_trailers().ok(),
            }
        }
        Ok(Self { data: (!data.is_empty()).then(|| data.freeze()), trailers })
    }
}

impl http_body::Body for BufferedGrpcBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let data = self.data.take().map(Frame::data);
        let next = data.or_else(|| self.trailers.take().map(Frame::trailers));
        Poll::Ready(next.map(Ok))
    }
}
