//! Checks that a coordinator snapshot contains every test write that was acknowledged before the
//! save began, and none that began after it ended.

use std::collections::BTreeMap;
use std::time::Instant;

use proto_types::ClusterId;

/// A single write: the next backup of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Canary {
    pub cluster: ClusterId,
    /// Sequence number of the backup. A cluster writes its backups one at a time.
    pub sequence: u64,
    /// Time just before the request was first sent.
    pub begun: Instant,
    /// Time of the acknowledgement, and the write's log index.
    pub acknowledged: Option<(Instant, u64)>,
}

/// The time span in which a snapshot was saved.
#[derive(Debug, Clone, Copy)]
pub struct SaveInterval {
    /// Time just before the command started.
    pub began: Instant,
    /// Time just after the command exited.
    pub ended: Instant,
}

/// The writers' backups found in a valid snapshot file.
#[derive(Debug, Clone, Default)]
pub struct SnapshotCanaries {
    /// Last log index that the snapshot claims to cover.
    pub index: u64,
    /// Sequence number of each cluster's last backup. All earlier backups are present.
    pub heads: BTreeMap<ClusterId, u64>,
    /// Internal inconsistencies of the file.
    pub wrong: Vec<String>,
}

/// Returns all consistency violations in a valid snapshot file.
pub fn check(file: &SnapshotCanaries, save: &SaveInterval, canaries: &[Canary]) -> Vec<String> {
    let mut wrong = file.wrong.clone();
    let mut tried: BTreeMap<ClusterId, u64> = BTreeMap::new();
    for canary in canaries {
        let Canary { cluster, sequence, .. } = canary;
        let highest = tried.entry(*cluster).or_default();
        *highest = (*highest).max(*sequence);
        let exists = file.heads.get(cluster).is_some_and(|head| head >= sequence);
        let mut report = |what: &str| {
            wrong.push(format!("point {sequence} of {cluster} {what}"));
        };
        if canary.begun > save.ended && exists {
            report("was begun after the save had ended, and is in the file");
        }
        let Some((at, index)) = canary.acknowledged else { continue };
        if at < save.began && !exists {
            report("was acknowledged before the save began, and is not in the file");
        }
        match (index <= file.index, exists) {
            (true, false) => report(&format!(
                "stands at {index}, and is not in the file, which goes up to {}",
                file.index
            )),
            (false, true) => report(&format!(
                "stands at {index}, and is in the file, which goes up to {}",
                file.index
            )),
            (true, true) | (false, false) => {}
        }
    }
    for (cluster, head) in &file.heads {
        let known = tried.get(cluster).copied().unwrap_or_default();
        if *head > known {
            wrong.push(format!("point {head} of {cluster} is in the file, and nobody wrote it"));
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const HARBOUR: ClusterId = ClusterId::from_bytes([7; 16]);

    /// Checks a snapshot against backups 1 to 4, which have fixed start times, acknowledgement
    /// times (in seconds) and log indexes. The save runs from second 3 to second 6.
    fn violations_for(index: u64, head: u64, fourth: Option<u64>) -> Vec<String> {
        let zero = Instant::now();
        let at = |seconds| zero + Duration::from_secs(seconds);
        let canary = |sequence, begun, acknowledged: Option<(u64, u64)>| Canary {
            cluster: HARBOUR,
            sequence,
            begun: at(begun),
            acknowledged: acknowledged.map(|(second, index)| (at(second), index)),
        };
        let canaries = [
            canary(1, 0, Some((1, 10))),
            canary(2, 1, Some((2, 20))),
            canary(3, 4, Some((5, 30))),
            canary(4, 7, fourth.map(|index| (8, index))),
        ];
        let file =
            SnapshotCanaries { index, heads: BTreeMap::from([(HARBOUR, head)]), wrong: Vec::new() };
        check(&file, &SaveInterval { began: at(3), ended: at(6) }, &canaries)
    }

    #[test]
    fn canary_written_during_save_is_optional() {
        assert_eq!(violations_for(25, 2, Some(40)), [""; 0]);
        assert_eq!(violations_for(30, 3, Some(40)), [""; 0]);
        assert_eq!(violations_for(30, 3, None), [""; 0]);
    }

    #[test]
    fn canary_missing_from_snapshot_is_detected() {
        // A snapshot from a deposed leader.
        let found = violations_for(15, 1, Some(40));
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].contains("acknowledged before the save began"), "{found:?}");
        // A gap before the snapshot's index.
        let found = violations_for(30, 2, Some(40));
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].contains("stands at 30, and is not in the file"), "{found:?}");
    }

    #[test]
    fn canary_unexpected_in_snapshot_is_detected() {
        let found = violations_for(40, 4, Some(40));
        assert!(found.len() == 1 && found[0].contains("after the save had ended"), "{found:?}");
        let found = violations_for(25, 3, Some(40));
        assert!(found.len() == 1 && found[0].contains("goes up to 25"), "{found:?}");
        let found = violations_for(50, 9, None);
        assert!(found.len() == 2 && found[1].contains("nobody wrote it"), "{found:?}");
    }
}
