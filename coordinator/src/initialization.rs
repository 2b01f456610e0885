//! The condition under which a new fleet starts to serve requests.
//!
//! The leader initializes a fleet in several log entries: its identity, its CA and its first admin.
//! In between, the fleet would look like one with an external CA, and a snapshot would lack the CA.

use coordinator_core::State;
use proto::ApiError;
use proto_types::Code;

use crate::applied_state::AppliedStateView;
use crate::authority::Authority;
use crate::raft::RaftNode;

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
/// retryable error if that takes too long.
pub(crate) async fn wait_until_initialized(
    raft: &RaftNode,
    authority: Option<&Authority>,
) -> Result<AppliedStateView, ApiError> {
    let mut views = raft.watch();
    let deadline = tokio::time::Instant::now() + raft.leader_timeout() / 2;
    loop {
        let view = views.borrow_and_update().clone();
        if is_initialized(raft, authority, &view.state) {
            return Ok(view);
        }
        if !matches!(tokio::time::timeout_at(deadline, views.changed()).await, Ok(Ok(()))) {
            return Err(ApiError::new(
                Code::Unavailable,
                "the fleet is still being initialized; try again",
            ));
        }
    }
}
