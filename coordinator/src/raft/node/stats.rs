//! Raft statistics for metrics: replication lag, quorum acknowledgments and elections.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::Instant;
use openraft::async_runtime::watch::WatchReceiver;
use proto_types::NodeId;

use super::RaftNode;
use crate::state::node_status::LeaderStats;
use crate::telemetry;

impl RaftNode {
    /// Returns this node's statistics, which are meaningful only on the leader.
    pub(crate) fn leader_stats(&self) -> LeaderStats {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let last = metrics.last_log_index.unwrap_or(0);
        let replication = metrics.replication.unwrap_or_default().into_iter();
        let lag =
            replication.filter(|(node, _)| *node != self.this.get()).map(|(node, matched)| {
                (NodeId::new(node), last.saturating_sub(matched.map_or(0, |id| id.index())))
            });
        // A node that is a quorum on its own needs no acknowledgment.
        let is_alone = self.membership().voters.have_majority(&[self.this].into());
        let acked = metrics.last_quorum_acked.map(|at| at.elapsed());
        LeaderStats {
            quorum_ack_age: if is_alone { Some(Duration::ZERO) } else { acked },
            lag: lag.collect(),
        }
    }
}

/// Counts each election once, although votes are requested from each peer separately.
#[derive(Debug, Clone, Default)]
pub(crate) struct ElectionCounter {
    last_term: Arc<AtomicU64>,
}

impl ElectionCounter {
    /// Records a vote request in this term.
    pub(crate) fn record_vote_request(&self, term: u64) {
        if self.last_term.fetch_max(term, Ordering::Relaxed) < term {
            telemetry::election_started(term);
        }
    }
}
