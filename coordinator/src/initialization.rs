//! The condition under which a fleet starts to serve requests.
//!
//! First, the leader raises the feature level to [`Level::RUNNING`]. A new log starts below it, and
//! so does the data of an older release. Until then, a coordinator only replicates the log and the
//! bundles, so it can be rolled back, and it keeps the quorum of older coordinators intact.
//!
//! The leader then initializes a new fleet in several log entries: its identity, its CA and its first
//! admin. In between, the fleet would look like one with an external CA, and a snapshot would lack
//! the CA.

use std::sync::Mutex;
use std::time::Duration;

use coordinator_core::State;
use proto::ApiError;
use proto_types::{Code, Level, NodeId, lock};

use crate::auth::authority::Authority;
use crate::peers::Peers;
use crate::raft::RaftNode;
use crate::state::applied::AppliedStateView;

/// Interval at which a node that waits for the feature level asks its peers for the reason.
const REASON_INTERVAL: Duration = Duration::from_secs(5);

/// The ID of a new fleet's first coordinator. A fleet that is recreated from a snapshot continues
/// after the last ID.
pub(crate) const FIRST_NODE: NodeId = NodeId::new(1);

/// The reason why this node cannot serve yet, if that may need an admin.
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

    /// Returns the reason, unless the fleet exists and has reached its feature level by now.
    pub(crate) fn get(&self, state: &State) -> Option<ApiError> {
        let known = lock(&self.0);
        known.clone().filter(|_| state.fleet().is_none() || !has_running_level(state))
    }
}

/// Returns whether `state` is at a feature level at which coordinators serve.
pub(crate) fn has_running_level(state: &State) -> bool {
    state.level() >= Level::RUNNING
}

/// Waits until this node has applied the feature level at which it serves. Meanwhile, it keeps the
/// reason in `blocker` up to date.
pub(crate) async fn wait_for_running_level(
    raft: &RaftNode,
    peers: &Peers,
    blocker: &InitializationBlocker,
) {
    let mut views = raft.watch();
    let raised = async {
        while !has_running_level(&raft.local().state) {
            if views.changed().await.is_err() {
                // The state machine has stopped, which ends the coordinator.
                std::future::pending::<()>().await;
            }
        }
    };
    tokio::select! {
        biased;
        () = raised => {}
        () = report_low_level(raft, peers, blocker) => {}
    }
    *lock(&blocker.0) = None;
}

/// Records why the feature level is too low, until the future is dropped.
async fn report_low_level(raft: &RaftNode, peers: &Peers, blocker: &InitializationBlocker) {
    loop {
        tokio::time::sleep(REASON_INTERVAL).await;
        let answers = peers.query_statuses().await;
        let older =
            answers.iter().find(|(_, answer)| answer.level_max < u32::from(Level::RUNNING.get()));
        let state = raft.local().state;
        let cause = match older {
            Some((node, answer)) => format!(
                "Coordinator {node} runs strongroom {} and supports only level {}; upgrade it and \
                 remove its upgrade.level_max, or roll this coordinator back",
                answer.version, answer.level_max
            ),
            // This node is new, and waits for its first leader.
            None if state.fleet().is_none() => continue,
            None => "The level rises once a quorum of upgraded coordinators is running, and has \
                     waited 30 seconds for the others"
                .to_owned(),
        };
        let message = format!(
            "coordinator {} serves only from feature level {}, but the fleet is at level {}. \
             {cause}. See docs/operations/upgrade.md",
            raft.this(),
            Level::RUNNING,
            state.level()
        );
        blocker.set(ApiError::new(Code::Unavailable, message));
    }
}

/// Returns whether this fleet was created from a snapshot that is not restored yet.
pub(crate) fn waits_for_restore(state: &State, has_first_node: bool) -> bool {
    let is_new = state.fleet().is_some_and(|fleet| fleet.generation == 0);
    let had_first_node = has_first_node || state.nodes().any(|node| node.id == FIRST_NODE);
    let is_empty = state.clusters().next().is_none();
    state.restore().is_some() || (is_new && is_empty && !had_first_node)
}

/// Returns whether `state` has the feature level, the fleet's identity and, if this node has to
/// record them, its CA and first admin.
///
/// Only the leader records those, so a follower does not wait for them. It does not need to, because
/// no coordinator can join a fleet that is not initialized.
pub(crate) fn is_initialized(
    raft: &RaftNode,
    authority: Option<&Authority>,
    state: &State,
) -> bool {
    let is_follower = || raft.status().leader.is_some_and(|leader| leader != raft.this());
    has_running_level(state)
        && state.fleet().is_some()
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
                "the fleet is still being initialized or upgraded; try again, or read the leader's log",
            ));
        }
    }
}
