//! Point-in-time readings of this node's Raft status, for decisions and metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto_types::NodeId;

/// This node's Raft status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RaftStatus {
    pub(crate) leader: Option<NodeId>,
    pub(crate) is_leader: bool,
    pub(crate) term: u64,
    pub(crate) last_log_index: u64,
    pub(crate) applied_index: u64,
    pub(crate) voters: BTreeSet<NodeId>,
    /// Age of the state in this node's newest snapshot, or `None` if it has no snapshot.
    pub(crate) snapshot_age: Option<Duration>,
    /// The reason why Raft has stopped on this node, if it has.
    pub(crate) stopped: Option<String>,
}

/// A leader's view of its followers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct LeaderStats {
    /// Time since a quorum last acknowledged this leader, or `None` if none has yet.
    pub(crate) quorum_ack_age: Option<Duration>,
    /// Replication lag of each other member, in entries.
    pub(crate) lag: BTreeMap<NodeId, u64>,
}

impl LeaderStats {
    /// Returns whether a quorum has responded within the timeout, or `None` if it never has.
    pub(crate) fn has_majority(&self, max_wait: Duration) -> Option<bool> {
        self.quorum_ack_age.map(|age| age <= max_wait)
    }
}
