//! Enforces a user's cluster limit, the label selector that restricts the user to some clusters.
//!
//! A method refuses limited users unless its `grpc_service!` entry says [`LimitedUsers::Filtered`].
//! In such a method, [`ServiceContext::view`] returns a state without the other clusters, so they
//! look the same as clusters that do not exist. `crate::auth::revocation` ends a user's open
//! streams when the limit changes.

use std::sync::Arc;

use coordinator_core::{ClusterLimit, State};
use futures::FutureExt;
use futures::future::BoxFuture;
use proto::identity::Principal;
use proto::{ApiError, EncodedRequest};
use proto_types::{ClusterId, Code};
use tonic::{Request, Response, Status};

use super::user_call::{CALL, UserCall};
use crate::audit::{AuditContext, audit_event_name};
use crate::auth::{Caller, revoked_error};
use crate::errors::refusal_error;
use crate::service::ServiceContext;
use crate::state::applied::AppliedStateView;

/// How a gRPC method treats a user who has a cluster limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LimitedUsers {
    /// The call fails before the handler runs. This is the default. On a follower, the check needs
    /// a quorum, so a method with a `stale` field must be `Filtered` and refuse them itself.
    Refused,
    /// The handler runs. It must find clusters through [`ServiceContext::view`], and call
    /// [`require_unlimited`] before anything that affects other clusters or the fleet.
    Filtered,
}

/// Returns the cluster limit of the current request's user.
pub(crate) fn current(state: &State) -> Option<&ClusterLimit> {
    CALL.try_with(|call| state.cluster_limit(&call.user)).ok().flatten().map(AsRef::as_ref)
}

/// Returns the name of the current request's user, or `None` if the caller is not a user.
pub(crate) fn current_user() -> Option<String> {
    CALL.try_with(|call| call.user.clone()).ok()
}

/// Returns a user's cluster limit as a label selector, which is empty if there is none.
pub(crate) fn text(state: &State, user: &str) -> String {
    state.cluster_limit(user).map(ToString::to_string).unwrap_or_default()
}

/// Removes the clusters that the current request's user may not see.
pub(crate) fn filter(view: AppliedStateView) -> AppliedStateView {
    let Some(limit) = current(&view.state) else { return view };
    let state = view.state.with_visible_clusters(|cluster| limit.matches(&cluster.labels));
    AppliedStateView { state: Arc::new(state), ..view }
}

/// Returns whether `user` is limited, and `cluster` does not exist or does not match the limit.
pub(crate) fn hides(state: &State, user: Option<&str>, cluster: &ClusterId) -> bool {
    let limit = user.and_then(|user| state.cluster_limit(user));
    limit.is_some_and(|limit| !state.cluster(cluster).is_some_and(|row| limit.matches(&row.labels)))
}

/// Fails if the current request's user has a cluster limit. `action` completes "may not".
pub(crate) fn require_unlimited(state: &State, action: &str) -> Result<(), ApiError> {
    let (Some(limit), Some(user)) = (current(state), current_user()) else { return Ok(()) };
    Err(ApiError::new(
        Code::PermissionDenied,
        format!(
            "user {user} may not {action}: this user is limited to the clusters that match \
             {limit}; ask an admin who has no cluster limit"
        ),
    ))
}

impl ServiceContext {
    /// Returns the caller and its message if it is a user. The handler reports any authentication error.
    pub(crate) fn user_of<T>(&self, request: &Request<T>) -> Option<(Caller, EncodedRequest)> {
        let caller = Caller::of(request, self.config.fleet.id).ok();
        let user = caller.filter(|caller| matches!(caller.party(), Principal::User { .. }))?;
        Some((user, request.extensions().get().cloned().unwrap_or_default()))
    }

    /// Runs a gRPC method like [`Self::handle_rpc`], under the cluster limit of `user`.
    pub(crate) fn handle_limited_rpc<'a, T: Send + 'a>(
        &'a self,
        (method, limited_users): (&'static str, LimitedUsers),
        user: Option<(Caller, EncodedRequest)>,
        work: BoxFuture<'a, Result<T, ApiError>>,
    ) -> BoxFuture<'a, Result<Response<T>, Status>> {
        self.handle_rpc_boxed(method, user.map(|user| (limited_users, user)), work).boxed()
    }

    /// Returns a future that runs `work` under the user's cluster limit, if the user is admitted.
    pub(crate) fn under_limit<'a>(
        &'a self,
        method: &'static str,
        user: Option<(LimitedUsers, (Caller, EncodedRequest))>,
        work: BoxFuture<'a, Result<(), ApiError>>,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        let Some((limited_users, (user, message))) = user else { return work };
        let Principal::User { name, .. } = user.party().clone() else { return work };
        let admitted = self.admit_user((method, limited_users), name.clone(), user);
        Box::pin(CALL.scope(UserCall { user: name, method, message }, async move {
            admitted.await?;
            work.await
        }))
    }

    /// Decides whether the handler may run for this user.
    fn admit_user(
        &self,
        (method, limited_users): (&'static str, LimitedUsers),
        name: String,
        user: Caller,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            let mut state = self.raft.local().state;
            AuditContext::set_sender(user.sender(self.config.node_id));
            user.require_valid(&state, self.env.clock.now())?;
            user.require_method(method)?;
            // A follower may not have applied the user's enrollment or latest limit yet. A filtered
            // method gets the latest limit with its own read.
            let is_refused = limited_users == LimitedUsers::Refused && !user.is_automation();
            if (is_refused && !self.raft.status().is_leader)
                || state.caller_limit(&name, user.generation()).is_err()
            {
                state = self.raft.read().await?.state;
            }
            let limit =
                state.caller_limit(&name, user.generation()).map_err(|refusal| {
                    match user.party().is_sso() {
                        true => revoked_error(user.party()),
                        false => refusal_error(&refusal),
                    }
                })?;
            if is_refused && limit.is_some() {
                let action = format!("run a fleet-wide operation ({})", audit_event_name(method));
                require_unlimited(&state, &action)?;
            }
            Ok(())
        })
    }
}
