//! Chooses the next leader for a planned shutdown. It uses only plain values, so it can be tested
//! without a fleet.

use std::time::Duration;

use proto_types::NodeId;

/// The leader's view of another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FollowerProgress {
    pub(crate) node: NodeId,
    pub(crate) is_voter: bool,
    /// Last index known to match the leader's log, or `None` if unknown.
    pub(crate) matched: Option<u64>,
    /// Time since its last response, or `None` if it never responded.
    pub(crate) silent: Option<Duration>,
}

/// Returns the voter with the longest log among those that responded within `max_wait`. Ties go to
/// the most recent response.
///
/// A lagging voter would have to catch up first. An unresponsive one would force an election, which
/// the transfer is meant to avoid.
pub(crate) fn successor(
    followers: impl IntoIterator<Item = FollowerProgress>,
    max_wait: Duration,
) -> Option<NodeId> {
    followers
        .into_iter()
        .filter(|follower| follower.is_voter)
        .filter_map(|f| Some((f.matched?, f.silent.filter(|silent| *silent <= max_wait)?, f.node)))
        .min_by_key(|(matched, silent, node)| (std::cmp::Reverse(*matched), *silent, *node))
        .map(|(_, _, node)| node)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn follower(node: u64, matched: u64, silent_ms: u64) -> FollowerProgress {
        FollowerProgress {
            node: NodeId::new(node),
            is_voter: true,
            matched: Some(matched),
            silent: Some(Duration::from_millis(silent_ms)),
        }
    }

    fn choose(followers: &[FollowerProgress]) -> Option<u64> {
        successor(followers.iter().copied(), Duration::from_millis(600)).map(NodeId::get)
    }

    #[test]
    fn the_longest_log_among_reachable_voters_takes_over() {
        let learner = FollowerProgress { is_voter: false, ..follower(9, 999, 0) };
        let unknown = FollowerProgress { matched: None, ..follower(8, 0, 0) };
        let silent = FollowerProgress { silent: None, ..follower(7, 999, 0) };
        for (followers, expected) in [
            (vec![follower(2, 10, 50), follower(3, 12, 100)], Some(3)),
            (vec![follower(2, 12, 50), follower(3, 10, 0)], Some(2)),
            // A node that is silent for too long is excluded, regardless of its log.
            (vec![follower(2, 10, 50), follower(3, 12, 601)], Some(2)),
            (vec![follower(2, 10, 600)], Some(2)),
            // A tie goes to the most recent response.
            (vec![follower(2, 12, 90), follower(3, 12, 10)], Some(3)),
            (vec![learner, unknown, silent, follower(2, 1, 0)], Some(2)),
            (vec![learner, unknown, silent], None),
            (vec![], None),
        ] {
            assert_eq!(choose(&followers), expected, "{followers:?}");
        }
    }
}
