//! Aborts a principal's open calls and streams when its certificate is revoked, regardless of the
//! handler. Also ends a user's response streams when the user's cluster limit changes, and an SSO
//! user's calls when the certificate expires.
//!
//! New calls are rejected during authentication instead, so that the refusal is recorded in the
//! audit log.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use coordinator_core::PrincipalId;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use http_body::Frame;
use proto::ApiError;
use proto::authority::CertificateMetadata;
use proto_types::env::Clock;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};
use tonic::{Code, Status};

use crate::auth::{ClientCertificateCache, ParsedClientCertificate, revoked_error};
use crate::raft::RaftNode;

/// A service that aborts calls when their caller is revoked.
#[derive(Clone)]
pub(crate) struct RevocationService<S> {
    inner: S,
    raft: RaftNode,
    certificates: Arc<ClientCertificateCache>,
    clock: Arc<dyn Clock>,
}

impl<S> RevocationService<S> {
    pub(crate) const fn new(
        inner: S,
        raft: RaftNode,
        certificates: Arc<ClientCertificateCache>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { inner, raft, certificates, clock }
    }
}

impl<S: NamedService> NamedService for RevocationService<S> {
    const NAME: &'static str = S::NAME;
}

/// Returns the parsed client certificate of the connection.
fn client_certificate(
    request: &http::Request<Body>,
    certificates: &ClientCertificateCache,
) -> Option<ParsedClientCertificate> {
    let connection = request.extensions().get::<TlsConnectInfo<TcpConnectInfo>>()?;
    certificates.read(connection.peer_certs()?.first()?).ok()
}

/// Resolves to the error with which a call is aborted.
type RevocationSignal = Shared<BoxFuture<'static, Status>>;

/// Returns a signal that resolves when the user's cluster limit differs from the current one.
fn limit_change_signal(user: String, is_watch: bool, raft: &RaftNode) -> RevocationSignal {
    let mut published = raft.watch();
    let limit = published.borrow().state.cluster_limit(&user).cloned();
    let changed = async move {
        let differs = published.wait_for(|view| view.state.cluster_limit(&user) != limit.as_ref());
        if differs.await.is_err() {
            // The coordinator is shutting down and aborts its calls itself.
            std::future::pending::<()>().await;
        }
        let (code, remedy) = match is_watch {
            true => (proto_types::Code::UpdatesGone, "list again, then watch from that list"),
            false => (proto_types::Code::Unavailable, "try again"),
        };
        ApiError::new(code, format!("the cluster limit of user {user} has changed; {remedy}"))
            .into()
    };
    changed.boxed().shared()
}

fn revocation_signal(
    shown: &ParsedClientCertificate,
    raft: &RaftNode,
    clock: &dyn Clock,
) -> Option<RevocationSignal> {
    let (party, CertificateMetadata { generation, authority, ends, .. }) = shown.party();
    // A removed coordinator learns of its removal from its peers and shuts down.
    if matches!(party, PrincipalId::Coordinator(_)) {
        return None;
    }
    let mut revocations = raft.revocations();
    // An already revoked caller is rejected during authentication, which records the refusal.
    if revocations.borrow().is_certificate_revoked(&party, generation, authority) {
        return None;
    }
    let principal = shown.identity.party.clone();
    let remaining = Duration::from_millis(ends.millis_since(clock.now()));
    // Other certificates are renewed, so their holders keep access. Authentication rejects an expired one.
    let expiry = (principal.is_sso() && !remaining.is_zero())
        .then(|| tokio::time::Instant::now() + remaining);
    let gone = async move {
        let revoked = async {
            let void = revocations
                .wait_for(|known| known.is_certificate_revoked(&party, generation, authority))
                .await
                .is_ok();
            if !void {
                // The coordinator is shutting down and aborts its calls itself.
                std::future::pending::<()>().await;
            }
        };
        match expiry {
            Some(expiry) => tokio::time::timeout_at(expiry, revoked).await.unwrap_or(()),
            None => revoked.await,
        }
        tracing::info!(event = "revoked_cut", party = ?party, "aborted a request from a revoked client");
        Status::from(revoked_error(&principal))
    };
    Some(gone.boxed().shared())
}

impl<S> Service<http::Request<Body>> for RevocationService<S>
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

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let shown = client_certificate(&request, &self.certificates);
        if let Some(shown) = &shown {
            request.extensions_mut().insert(shown.clone());
        }
        let user = shown.as_ref().and_then(|shown| match shown.party().0 {
            PrincipalId::User(name) => Some((name, self.raft.clone())),
            PrincipalId::Agent(_) | PrincipalId::Coordinator(_) => None,
        });
        let is_watch = request.uri().path() == "/strongroom.v1.Updates/Watch";
        let Some(gone) =
            shown.and_then(|shown| revocation_signal(&shown, &self.raft, &*self.clock))
        else {
            return self.inner.call(request).boxed();
        };
        let request = request.map(|body| Body::new(RevocableBody::incoming(body, gone.clone())));
        let answering = self.inner.call(request);
        async move {
            let Ok(answer) = tokio::select! {
                biased;
                answer = answering => answer,
                status = gone.clone() => return Ok(status.into_http()),
            };
            // The handler has just evaluated the limit, so only later changes count.
            let changed = user.map(|(user, raft)| limit_change_signal(user, is_watch, &raft));
            let abort_on = |body, signal| Body::new(RevocableBody::outgoing(body, signal));
            Ok(answer.map(|body| changed.into_iter().chain([gone]).fold(body, abort_on)))
        }
        .boxed()
    }
}

/// A body that ends when its signal resolves.
struct RevocableBody {
    body: Body,
    gone: RevocationSignal,
    is_outgoing: bool,
    is_over: bool,
}

impl RevocableBody {
    const fn incoming(body: Body, gone: RevocationSignal) -> Self {
        Self { body, gone, is_outgoing: false, is_over: false }
    }

    const fn outgoing(body: Body, gone: RevocationSignal) -> Self {
        Self { body, gone, is_outgoing: true, is_over: false }
    }
}

impl http_body::Body for RevocableBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        let Poll::Ready(status) = self.gone.poll_unpin(cx) else {
            return Pin::new(&mut self.body).poll_frame(cx);
        };
        self.is_over = true;
        if !self.is_outgoing {
            return Poll::Ready(Some(Err(status)));
        }
        // A response stream carries its status in the trailers.
        let mut trailers = http::HeaderMap::new();
        let written = status.add_header(&mut trailers);
        Poll::Ready(Some(match written {
            Ok(()) => Ok(Frame::trailers(trailers)),
            Err(error) => Err(Status::new(Code::Unauthenticated, error.to_string())),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.is_over || self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}
