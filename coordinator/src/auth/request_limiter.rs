//! Limits concurrent requests per client, so that unfinished requests and unread responses cannot
//! exhaust memory.
//!
//! Clients are counted by certificate, and all clients without one share a limit. Coordinators are
//! exempt, because they already wait for each other.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use coordinator_core::PrincipalId;
use coordinator_core::limits::ACCESS_COMMAND_BYTES_MAX;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body::Frame;
use proto::ApiError;
use proto_types::{Code, lock};
use tokio::time::Sleep;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};

use crate::auth::ClientCertificateCache;

/// Maximum number of concurrent requests per certificate. An agent needs a handful, and a dashboard
/// somewhat more.
const REQUESTS_MAX: usize = 128;
/// Maximum number of concurrent streaming uploads per certificate. An agent sends the four bundles
/// of a backup.
const STREAMS_MAX: usize = 16;
/// Maximum number of concurrent requests from all clients without a certificate. They only join,
/// which is rare.
const ANONYMOUS_REQUESTS_MAX: usize = 64;
/// Maximum size of a single-message request. Most requests that become log entries are much smaller.
const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// Maximum size of a request with a wrapped keys file.
pub(crate) const WRAPPED_KEYS_REQUEST_BYTES_MAX: usize = (4 << 20) + (4 << 10);
/// Maximum size of a request with a key package.
const KEY_PACKAGE_REQUEST_BYTES_MAX: usize = 512 << 10;
/// Timeout for receiving the body of a single-message request.
const REQUEST_BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Methods whose request streams chunks of a bundle or state, excluding the peer service.
const STREAMING_METHODS: [&str; 3] = [
    "/strongroom.v1.Backup/UploadBundle",
    "/strongroom.v1.Restore/SendState",
    "/strongroom.v1.Restore/SendBundle",
];
const PEER_SERVICE_PREFIX: &str = "/strongroom.v1.Peer/";

/// Returns the maximum size of a method's single request message.
fn request_bytes_max(path: &str) -> usize {
    match path {
        "/strongroom.v1.Keys/ReplaceWraps" => WRAPPED_KEYS_REQUEST_BYTES_MAX,
        "/strongroom.v1.Access/AppendAccessEntry" => ACCESS_COMMAND_BYTES_MAX,
        "/strongroom.v1.Access/PublishReadKeys" | "/strongroom.v1.Access/ShareReadKeys" => {
            KEY_PACKAGE_REQUEST_BYTES_MAX
        }
        _ => MESSAGE_BYTES_MAX,
    }
}

/// Identifies a client by the hash of its certificate, keyed with a per-process secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum RequestClientKey {
    Certificate(u64),
    Anonymous,
}

#[derive(Default)]
struct InFlightCounts {
    in_flight: HashMap<(RequestClientKey, bool), usize>,
    coordinators: HashSet<u64>,
}

/// Tower layer that counts and limits each client's in-flight requests.
#[derive(Clone, Default)]
pub(crate) struct RequestLimiter {
    counted: Arc<Mutex<InFlightCounts>>,
    hasher: RandomState,
}

/// Counts one in-flight request until it is dropped.
struct InFlightPermit {
    request_limiter: RequestLimiter,
    key: (RequestClientKey, bool),
}

impl Drop for InFlightPermit {
    fn drop(&mut self) {
        let mut counted = self.request_limiter.lock();
        if let Some(count) = counted.in_flight.get_mut(&self.key) {
            *count -= 1;
            if *count == 0 {
                counted.in_flight.remove(&self.key);
            }
        }
    }
}

impl RequestLimiter {
    fn lock(&self) -> MutexGuard<'_, InFlightCounts> {
        lock(&self.counted)
    }

    /// Returns a permit for one more request, or `None` if the client has reached its limit.
    fn try_acquire(&self, client: RequestClientKey, is_stream: bool) -> Option<InFlightPermit> {
        let max = match (client, is_stream) {
            (RequestClientKey::Anonymous, _) => ANONYMOUS_REQUESTS_MAX,
            (RequestClientKey::Certificate(_), true) => STREAMS_MAX,
            (RequestClientKey::Certificate(_), false) => REQUESTS_MAX,
        };
        let key = (client, is_stream);
        let mut counted = self.lock();
        let count = counted.in_flight.entry(key).or_default();
        if *count >= max {
            return None;
        }
        *count += 1;
        drop(counted);
        Some(InFlightPermit { request_limiter: self.clone(), key })
    }

    /// Returns whether a coordinator is calling the peer service. A coordinator's certificate is
    /// parsed only once.
    fn is_peer(&self, client: RequestClientKey, path: &str, leaf: Option<&[u8]>) -> bool {
        let (RequestClientKey::Certificate(hash), Some(leaf)) = (client, leaf) else {
            return false;
        };
        if !path.starts_with(PEER_SERVICE_PREFIX) {
            return false;
        }
        if self.lock().coordinators.contains(&hash) {
            return true;
        }
        let is_peer = ClientCertificateCache::default()
            .read(leaf)
            .is_ok_and(|shown| matches!(shown.party().0, PrincipalId::Coordinator(_)));
        if is_peer {
            self.lock().coordinators.insert(hash);
        }
        is_peer
    }
}

fn too_many(client: RequestClientKey) -> ApiError {
    let whose = match client {
        RequestClientKey::Certificate(_) => "from this certificate",
        RequestClientKey::Anonymous => "from clients without a certificate",
    };
    ApiError::new(
        Code::Busy,
        format!("too many concurrent requests {whose}; wait for some to finish, then retry"),
    )
}

impl<S> tower::Layer<S> for RequestLimiter {
    type Service = RequestLimitService<S>;
    fn layer(&self, inner: S) -> RequestLimitService<S> {
        RequestLimitService { inner, request_limiter: self.clone() }
    }
}

/// A service that rejects requests beyond the concurrency limit.
#[derive(Clone)]
pub(crate) struct RequestLimitService<S> {
    inner: S,
    request_limiter: RequestLimiter,
}

impl<S> Service<http::Request<Body>> for RequestLimitService<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let connection = request.extensions().get::<TlsConnectInfo<TcpConnectInfo>>();
        let certificates = connection.and_then(TlsConnectInfo::peer_certs);
        let leaf = certificates.as_ref().and_then(|all| all.first()).map(AsRef::as_ref);
        let client = leaf.map_or(RequestClientKey::Anonymous, |leaf: &[u8]| {
            RequestClientKey::Certificate(self.request_limiter.hasher.hash_one(leaf))
        });
        let path = request.uri().path();
        if self.request_limiter.is_peer(client, path, leaf) {
            return self.inner.call(request).boxed();
        }
        let is_stream = client != RequestClientKey::Anonymous && STREAMING_METHODS.contains(&path);
        let max = match client {
            RequestClientKey::Certificate(_) => request_bytes_max(path),
            RequestClientKey::Anonymous => MESSAGE_BYTES_MAX,
        };
        // The largest requests need as much memory as uploads, so they share their limit.
        let is_upload = is_stream || max > KEY_PACKAGE_REQUEST_BYTES_MAX;
        let Some(place) = self.request_limiter.try_acquire(client, is_upload) else {
            return std::future::ready(Ok(Status::from(too_many(client)).into_http())).boxed();
        };
        let request = if is_stream {
            request
        } else {
            request.map(|body| Body::new(LimitedRequestBody { body, max, left: max, until: None }))
        };
        let answering = self.inner.call(request);
        async move {
            let answer = answering.await?;
            Ok(answer.map(|body| Body::new(PermitResponseBody { body, _place: place })))
        }
        .boxed()
    }
}

/// The body of a single-message request, with a size limit and a timeout.
struct LimitedRequestBody {
    body: Body,
    max: usize,
    left: usize,
    until: Option<Pin<Box<Sleep>>>,
}

impl http_body::Body for LimitedRequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Ready(Some(Ok(frame))) => {
                let bytes = frame.data_ref().map_or(0, Bytes::len);
                let Some(left) = self.left.checked_sub(bytes) else {
                    let what = format!("the request exceeds the limit of {} bytes", self.max);
                    return Poll::Ready(Some(Err(ApiError::new(Code::TooLarge, what).into())));
                };
                self.left = left;
                Poll::Ready(Some(Ok(frame)))
            }
            Poll::Pending => {
                // Most bodies arrive immediately and need no timer.
                let until = self
                    .until
                    .get_or_insert_with(|| Box::pin(tokio::time::sleep(REQUEST_BODY_TIMEOUT)));
                until.as_mut().poll(cx).map(|()| {
                    let what = format!(
                        "timed out after {REQUEST_BODY_TIMEOUT:?} waiting for the request body"
                    );
                    Some(Err(ApiError::new(Code::DeadlineExceeded, what).into()))
                })
            }
            ended => ended,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}

/// A response body that holds the request's permit until it is read or dropped.
struct PermitResponseBody {
    body: Body,
    _place: InFlightPermit,
}

impl http_body::Body for PermitResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
#[path = "request_limiter_tests.rs"]
mod tests;
