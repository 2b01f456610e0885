//! The view of the replicated state that Raft publishes after applying log entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use coordinator_core::{State, Voters};
use proto_types::{LogIndex, NodeId};

use coordinator_config::Member;

/// An immutable, consistent view of the replicated state. Cheap to clone.
#[derive(Clone)]
pub(crate) struct AppliedStateView {
    /// The state after `applied`. It is shared, like the other fields, because views are cloned
    /// frequently.
    pub(crate) state: Arc<State>,
    /// Index of the last applied entry.
    pub(crate) applied: LogIndex,
    /// The voters at that index.
    pub(crate) voters: Arc<Voters>,
    /// All nodes that Raft replicates to, including learners.
    pub(crate) members: Arc<BTreeMap<NodeId, Member>>,
    /// Index of the last entry that may have reset log time. Earlier estimates based on elapsed
    /// time are invalid.
    pub(crate) time_set_at: LogIndex,
}

impl AppliedStateView {
    /// Returns the voters on which a bundle needs a quorum to count as durable (invariant B1).
    pub(crate) fn durable_on(&self) -> Voters {
        self.state.durable_on(&self.voters)
    }
}

/// Callback that sees each applied state before it is published. Simulations use it to check
/// invariants.
pub type AppliedStateObserver = Arc<dyn Fn(&State, LogIndex, &Voters) + Send + Sync>;
