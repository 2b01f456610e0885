//! The condition under which a new fleet starts to serve requests.
//!
//! The leader initializes a fleet in several log entries: its identity, its CA and its first admin.
//! In between, the fleet would look like one with an external CA, and a snapshot would lack the CA.

use std::sync::Mutex;

use coordinator_core::State;
use proto::ApiError;
use proto_types::{Code, NodeId, lock};

use crate::auth::authority::Authority;
use crate::raft::RaftNode;
use crate::state::applied::AppliedStateView;

/// The ID of a new fleet's first coordinator. A fleet that is recreated from a snapshot continues
/// after the last ID.
pub(crate) const FIRST_NODE: NodeId = NodeId::new(1);

/// The reason why this node, as the leader, cannot initialize the fleet.
#[derive(Debug, Default)]
pub(crate) struct InitializationBlocker(Mutex<Option<ApiError>>);

impl InitializationBlocker {
    /// Records the reason, and logs it if it is new.
    pub(crate) fn set(&self, reason: ApiError) {
        let mut known = lock(&self.0);
        if known.as_ref() != Some(&reason) {
            tracing::warn!(event = "waiting", "{}", reason.message());
        }
        *known = Some(reason);
    }

    /// Returns the reason, unless the fleet exists by now.
    pub(crate) fn get(&self, state: &State) -> Option<ApiError> {
        let known = lock(&self.0);
        known.clone().filter(|_| state.fleet().is_none())
    }
}

/// Returns whether this fleet was created from a snapshot that is not restored yet.
pub(crate) fn waits_for_restore(state: &State, has_first_node: bool) -> bool {
    let is_new = state.fleet().is_some_and(|fleet| fleet.generation == 0);
    let had_first_node = has_first_node || state.nodes().any(|node| node.id == FIRST_NODE);
    let is_empty = state.clusters().next().is_none();
    state.restore().is_some() || (is_new && is_empty && !had_first_node)
}

/// Returns whether `state` has the fleet's identity and, if this node has to record them, its CA
/// and first admin.
///
/// Only the leader records those, so a follower does not wait for them. It does not need to, because
/// no coordinator can join a fleet that is not initialized.
pub(crate) fn is_initialized(
    raft: &RaftNode,
    authority: Option<&Authority>,
    state: &State,
) -> bool {
    let is_follower = || raft.status().leader.is_some_and(|leader| leader != raft.this());
    state.fleet().is_some()
        && (!authority.is_some_and(|authority| authority.is_initializing(state)) || is_follower())
}

/// Waits until the fleet is initialized, and returns this node's latest state. Fails with a
/// retryable error if that takes too long, and at once if the initialization is blocked.
pub(crate) async fn wait_until_initialized(
    raft: &RaftNode,
    authority: Option<&Authority>,
    blocker: &InitializationBlocker,
) -> Result<AppliedStateView, ApiError> {
    let mut views = raft.watch();
    let deadline = tokio::time::Instant::now() + raft.leader_timeout() / 2;
    loop {
        let view = views.borrow_and_update().clone();
        if is_initialized(raft, authority, &view.state) {
            return Ok(view);
        }
        if let Some(reason) = blocker.get(&view.state) {
            return Err(reason);
        }
        if !matches!(tokio::time::timeout_at(deadline, views.changed()).await, Ok(Ok(()))) {
            return Err(ApiError::new(
                Code::Unavailable,
                "the fleet is still being initialized; try again, or read the leader's log",
            ));
        }
    }
}
