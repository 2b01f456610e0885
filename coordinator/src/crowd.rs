//! How much of one party may be under way at one time, so that nobody fills this node's memory: not
//! with requests that never end, nor with answers that nobody reads. Who has a certificate is counted
//! by it, all others together. Coordinators are not counted: they wait for each other anyway.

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

/// Requests of one certificate. An agent has a handful, a dashboard some more.
const REQUESTS_MAX: usize = 128;
/// Those of them that send a stream of large messages. An agent sends the four files of a point.
const STREAMS_MAX: usize = 16;
/// Requests of all who have no certificate: they join, which is rare.
const STRANGERS_MAX: usize = 64;
/// The whole request where it is one message. What becomes a log entry is far smaller.
const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// In which such a request must have arrived.
const ARRIVES_IN: Duration = Duration::from_secs(30);

/// Methods whose request is a stream of pieces of bundles or states, but for the peers'.
const STREAMS: [&str; 3] = [
    "/strongroom.v1.Backup/UploadBundle",
    "/strongroom.v1.Restore/SendState",
    "/strongroom.v1.Restore/SendBundle",
];
const PEER: &str = "/strongroom.v1.Peer/";

/// Who asks, as far as counting goes: a certificate's hash under a secret of this process.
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

/// Who has how much under way.
#[derive(Clone, Default)]
pub(crate) struct Crowd {
    counted: Arc<Mutex<Counted>>,
    hasher: RandomState,
}

/// One request under way, counted until this is dropped.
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

    /// A place for one more request, `None` where there are too many of the same.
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

    /// Whether a peer asks what only peers may ask. A certificate is looked into once.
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

/// A service that refuses what is too much at once.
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

/// The body of a request of one message: no longer than that, and not for ever on its way.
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
                // Most requests are there at once and need no timer.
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

/// The body of an answer, which keeps the request's place until it was read or given up.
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
