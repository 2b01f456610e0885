//! Detects slow disks from each coordinator's log sync latency, and decides whether leadership
//! should move to a node with a faster one.

use std::collections::BTreeMap;

use proto_types::NodeId;
use storage::log::SyncLatencyStats;

/// Minimum median sync latency for a disk to count as slow.
const SLOW_MICROS: u64 = 100_000;
/// A slow disk must also be this many times slower than the fastest other voter's.
const SLOW_RATIO: u64 = 4;
/// Minimum number of recent syncs needed to evaluate a disk.
const SYNCS_MIN: u32 = 5;
/// Latency at which fewer syncs are enough, because a hanging disk completes none.
const HANG_MICROS: u64 = 1_000_000;
/// How long a disk must be slow before it is reported, and fast again before the report clears.
pub(super) const DEBOUNCE_MS: u64 = 10_000;
/// Minimum interval between leadership transfers by this node, to prevent flapping.
pub(super) const TRANSFER_INTERVAL_MIN_MS: u64 = 3 * 60 * 1000;

/// The disk statistics and readiness of a voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct VoterDiskStats {
    /// Its most recently reported log sync statistics.
    pub(super) syncs: SyncLatencyStats,
    /// Whether it is responsive and nearly caught up.
    pub(super) is_ready: bool,
}

fn reliable_median(voter: &VoterDiskStats) -> Option<u64> {
    let SyncLatencyStats { recent, median_micros, .. } = voter.syncs;
    (recent >= SYNCS_MIN || median_micros >= HANG_MICROS).then_some(median_micros)
}

/// Returns whether the disk of `node` is slow compared with the fastest other voter's, or `None` if
/// there is too little data.
pub(super) fn is_slow(node: NodeId, voters: &BTreeMap<NodeId, VoterDiskStats>) -> Option<bool> {
    let own = reliable_median(voters.get(&node)?)?;
    let others = voters.iter().filter(|(other, _)| **other != node);
    let fastest = others.filter_map(|(_, voter)| reliable_median(voter)).min()?;
    Some(own >= SLOW_MICROS && own >= fastest.saturating_mul(SLOW_RATIO))
}

/// Returns the ready voter with the fastest disk, to replace a leader whose disk is slow.
///
/// Returns `None` unless the ready, fast voters form a quorum. Otherwise every write waits for a
/// slow disk under any leader.
pub(super) fn faster_leader(
    leader: NodeId,
    voters: &BTreeMap<NodeId, VoterDiskStats>,
) -> Option<NodeId> {
    let fit = voters.iter().filter(|(node, voter)| {
        **node != leader && voter.is_ready && is_slow(**node, voters) == Some(false)
    });
    let mut fit: Vec<_> = fit.map(|(node, voter)| (voter.syncs.median_micros, *node)).collect();
    fit.sort_unstable();
    (fit.len() > voters.len() / 2).then(|| fit.first().map(|(_, node)| *node)).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(median_millis: u64) -> VoterDiskStats {
        let median_micros = median_millis * 1000;
        let syncs = SyncLatencyStats { recent: 5, median_micros, p99_micros: median_micros };
        VoterDiskStats { syncs, is_ready: true }
    }

    fn unknown() -> VoterDiskStats {
        VoterDiskStats { syncs: SyncLatencyStats { recent: 4, ..voter(1).syncs }, is_ready: true }
    }

    fn hangs() -> VoterDiskStats {
        VoterDiskStats {
            syncs: SyncLatencyStats { recent: 1, ..voter(1000).syncs },
            is_ready: true,
        }
    }

    fn away(median_millis: u64) -> VoterDiskStats {
        VoterDiskStats { is_ready: false, ..voter(median_millis) }
    }

    #[test]
    fn disk_slow_needs_absolute_and_relative_threshold() {
        for (voters, expected) in [
            (vec![voter(100), voter(25), voter(90)], Some(true)),
            (vec![voter(99), voter(1), voter(1)], Some(false)),
            (vec![voter(100), voter(26), voter(26)], Some(false)),
            (vec![voter(5000), voter(5000), voter(4000)], Some(false)),
            (vec![voter(500), unknown(), unknown()], None),
            (vec![unknown(), voter(1), voter(1)], None),
            (vec![voter(500)], None),
            (vec![hangs(), voter(1), voter(1)], Some(true)),
        ] {
            let all = (1..).map(NodeId::new).zip(voters).collect();
            assert_eq!(is_slow(NodeId::new(1), &all), expected, "{all:?}");
        }
    }

    #[test]
    fn leadership_moves_to_fastest_if_quorum_is_fast() {
        for (voters, expected) in [
            (vec![voter(500), voter(3), voter(2)], Some(3)),
            (vec![voter(500), voter(2), voter(2)], Some(2)),
            // One fast voter is not a quorum, so it would still wait for a slow disk.
            (vec![voter(500), voter(2), voter(400)], None),
            (vec![voter(500), voter(2), away(2)], None),
            (vec![voter(500), voter(2), unknown()], None),
            (vec![voter(500), voter(2)], None),
            (vec![voter(500)], None),
            (vec![voter(500), voter(2), voter(400), voter(3), voter(1)], Some(5)),
        ] {
            let all = (1..).map(NodeId::new).zip(voters).collect();
            assert_eq!(faster_leader(NodeId::new(1), &all), expected.map(NodeId::new), "{all:?}");
        }
    }
}
