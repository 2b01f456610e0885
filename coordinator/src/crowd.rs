//! Limits concurrent requests per client, so that unfinished requests and unread responses cannot
//! exhaust memory.
//!
//! Clients are counted by certificate, and all clients without one share a limit. Coordinators are
//! exempt, because they already wait for each other.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use coordinator_core::PartyId;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body::Frame;
use proto::ApiError;
use proto_types::Code;
use tokio::time::Sleep;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};

use crate::auth::Certificates;

/// Maximum number of concurrent requests per certificate. An agent needs a handful, and a dashboard
/// somewhat more.
const REQUESTS_MAX: usize = 128;
/// Maximum number of concurrent streaming uploads per certificate. An agent sends the four bundles
/// of a backup.
const STREAMS_MAX: usize = 16;
/// Maximum number of concurrent requests from all clients without a certificate. They only join,
/// which is rare.
const STRANGERS_MAX: usize = 64;
/// Maximum size of a single-message request. Requests that become log entries are much smaller.
const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// Timeout for receiving the body of a single-message request.
const ARRIVES_IN: Duration = Duration::from_secs(30);

/// Methods whose request streams chunks of a bundle or state, excluding the peer service.
const STREAMS: [&str; 3] = [
    "/strongroom.v1.Backup/UploadBundle",
    "/strongroom.v1.Restore/SendState",
    "/strongroom.v1.Restore/SendBundle",
];
const PEER: &str = "/strongroom.v1.Peer/";

/// Identifies a client by the hash of its certificate, keyed with a per-process secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Who {
    Certificate(u64),
    Stranger,
}

#[derive(Default)]
struct Counted {
    under_way: HashMap<(Who, bool), usize>,
    coordinators: HashSet<u64>,
}

/// Tower layer that counts and limits each client's in-flight requests.
#[derive(Clone, Default)]
pub(crate) struct Crowd {
    counted: Arc<Mutex<Counted>>,
    hasher: RandomState,
}

/// Counts one in-flight request until it is dropped.
struct Place {
    crowd: Crowd,
    key: (Who, bool),
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut counted = self.crowd.lock();
        if let Some(count) = counted.under_way.get_mut(&self.key) {
            *count -= 1;
            if *count == 0 {
                counted.under_way.remove(&self.key);
            }
        }
    }
}

impl Crowd {
    fn lock(&self) -> MutexGuard<'_, Counted> {
        self.counted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a permit for one more request, or `None` if the client has reached its limit.
    fn enter(&self, who: Who, is_stream: bool) -> Option<Place> {
        let max = match (who, is_stream) {
            (Who::Stranger, _) => STRANGERS_MAX,
            (Who::Certificate(_), true) => STREAMS_MAX,
            (Who::Certificate(_), false) => REQUESTS_MAX,
        };
        let key = (who, is_stream);
        let mut counted = self.lock();
        let count = counted.under_way.entry(key).or_default();
        if *count >= max {
            return None;
        }
        *count += 1;
        drop(counted);
        Some(Place { crowd: self.clone(), key })
    }

    /// Returns whether a coordinator is calling the peer service. A coordinator's certificate is
    /// parsed only once.
    fn is_peer(&self, who: Who, path: &str, leaf: Option<&[u8]>) -> bool {
        let (Who::Certificate(hash), Some(leaf)) = (who, leaf) else { return false };
        if !path.starts_with(PEER) {
            return false;
        }
        if self.lock().coordinators.contains(&hash) {
            return true;
        }
        let is_peer = Certificates::default()
            .read(leaf)
            .is_ok_and(|shown| matches!(shown.party().0, PartyId::Coordinator(_)));
        if is_peer {
            self.lock().coordinators.insert(hash);
        }
        is_peer
    }
}

fn too_many(who: Who) -> ApiError {
    let whose = match who {
        Who::Certificate(_) => "from this certificate",
        Who::Stranger => "from clients without a certificate",
    };
    ApiError::new(
        Code::Busy,
        format!("too many concurrent requests {whose}; wait for some to finish, then retry"),
    )
}

impl<S> tower::Layer<S> for Crowd {
    type Service = Bounded<S>;
    fn layer(&self, inner: S) -> Bounded<S> {
        Bounded { inner, crowd: self.clone() }
    }
}

/// A service that rejects requests beyond the concurrency limit.
#[derive(Clone)]
pub(crate) struct Bounded<S> {
    inner: S,
    crowd: Crowd,
}

impl<S> Service<http::Request<Body>> for Bounded<S>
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
        let who = leaf.map_or(Who::Stranger, |leaf: &[u8]| {
            Who::Certificate(self.crowd.hasher.hash_one(leaf))
        });
        let path = request.uri().path();
        if self.crowd.is_peer(who, path, leaf) {
            return self.inner.call(request).boxed();
        }
        let is_stream = who != Who::Stranger && STREAMS.contains(&path);
        let Some(place) = self.crowd.enter(who, is_stream) else {
            return std::future::ready(Ok(Status::from(too_many(who)).into_http())).boxed();
        };
        let request = if is_stream {
            request
        } else {
            request.map(|body| Body::new(Arriving { body, left: MESSAGE_BYTES_MAX, until: None }))
        };
        let answering = self.inner.call(request);
        async move {
            let answer = answering.await?;
            Ok(answer.map(|body| Body::new(Answering { body, _place: place })))
        }
        .boxed()
    }
}

/// The body of a single-message request, with a size limit and a timeout.
struct Arriving {
    body: Body,
    left: usize,
    until: Option<Pin<Box<Sleep>>>,
}

impl http_body::Body for Arriving {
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
                    let what =
                        format!("the request exceeds the limit of {MESSAGE_BYTES_MAX} bytes");
                    return Poll::Ready(Some(Err(ApiError::new(Code::TooLarge, what).into())));
                };
                self.left = left;
                Poll::Ready(Some(Ok(frame)))
            }
            Poll::Pending => {
                // Most bodies arrive immediately and need no timer.
                let until =
                    self.until.get_or_insert_with(|| Box::pin(tokio::time::sleep(ARRIVES_IN)));
                until.as_mut().poll(cx).map(|()| {
                    let what =
                        format!("timed out after {ARRIVES_IN:?} waiting for the request body");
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
struct Answering {
    body: Body,
    _place: Place,
}

impl http_body::Body for Answering {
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
#[path = "crowd_tests.rs"]
mod tests;
