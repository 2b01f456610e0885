//! Tracks the coordinators that do not respond to the leader, and decides when to log it: when one
//! becomes unreachable, periodically while it stays so, and when it returns.

use std::collections::{BTreeMap, BTreeSet};

use proto_types::NodeId;

/// Time without a response after which a node counts as unreachable instead of busy.
const UNREACHABLE_AFTER_MS: u64 = 5000;
/// Interval between log messages about an unreachable node.
const LOG_INTERVAL_MS: u64 = 10 * 60 * 1000;

/// A reachability event to log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReachabilityEvent {
    Gone,
    StillGone { away_ms: u64 },
    Back { away_ms: u64 },
}

#[derive(Debug, Clone, Copy)]
struct PeerOutage {
    since_ms: u64,
    logged_ms: Option<u64>,
}

/// The unresponsive nodes. Times are elapsed milliseconds.
#[derive(Debug, Default)]
pub(super) struct UnreachablePeers {
    silent: BTreeMap<NodeId, PeerOutage>,
}

impl UnreachablePeers {
    /// Records whether a node responded in this round, and returns the event to log, if any.
    pub(super) fn record(
        &mut self,
        node: NodeId,
        answers: bool,
        now_ms: u64,
    ) -> Option<ReachabilityEvent> {
        if answers {
            let silence = self.silent.remove(&node)?;
            let away_ms = now_ms.saturating_sub(silence.since_ms);
            return silence.logged_ms.map(|_| ReachabilityEvent::Back { away_ms });
        }
        let silence =
            self.silent.entry(node).or_insert(PeerOutage { since_ms: now_ms, logged_ms: None });
        let away_ms = now_ms.saturating_sub(silence.since_ms);
        let event = match silence.logged_ms {
            None if away_ms >= UNREACHABLE_AFTER_MS => ReachabilityEvent::Gone,
            Some(logged_at) if now_ms >= logged_at.saturating_add(LOG_INTERVAL_MS) => {
                ReachabilityEvent::StillGone { away_ms }
            }
            _ => return None,
        };
        silence.logged_ms = Some(now_ms);
        Some(event)
    }

    /// Returns how long a node has been unresponsive, or `None` if it responded in the last round.
    pub(super) fn away_ms(&self, node: NodeId, now_ms: u64) -> Option<u64> {
        self.silent.get(&node).map(|silence| now_ms.saturating_sub(silence.since_ms))
    }

    /// Forgets the nodes that are no longer members.
    pub(super) fn retain_members(&mut self, members: &BTreeSet<NodeId>) {
        self.silent.retain(|node, _| members.contains(node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_outage_logs_start_reminders_and_end() {
        let (mut away, node) = (UnreachablePeers::default(), NodeId::new(2));
        let mut logged = Vec::new();
        // The node is briefly busy, then unreachable for 25 minutes.
        for second in 0..1600 {
            let answers = !(10..13).contains(&second) && !(20..1520).contains(&second);
            if let Some(event) = away.record(node, answers, second * 1000) {
                logged.push((second, event));
            }
        }
        let still = |seconds: u64| ReachabilityEvent::StillGone { away_ms: seconds * 1000 };
        let back = ReachabilityEvent::Back { away_ms: 1_500_000 };
        assert_eq!(
            logged,
            [(25, ReachabilityEvent::Gone), (625, still(605)), (1225, still(1205)), (1520, back)]
        );
    }

    #[test]
    fn who_was_removed_is_not_unreachable() {
        let (mut away, node) = (UnreachablePeers::default(), NodeId::new(2));
        away.record(node, false, 0);
        assert_eq!(away.away_ms(node, 7000), Some(7000));
        away.retain_members(&[NodeId::new(1)].into());
        assert_eq!(away.away_ms(node, 7000), None);
    }
}
