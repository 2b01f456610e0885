//! Orders the backups of one cluster, as the coordinators' state and the catalog's records list
//! them.
//!
//! Coordinators that were rolled back start a second history, which reuses the sequence numbers of
//! the first. The two are merged into one list by time. Backups whose numbers conflict get numbers
//! that neither history used, so that an ID never names another backup than it did before.

use std::collections::BTreeMap;

use proto_types::{BundleId, ClusterId, LogIndex, LogTime, Sequence};

use crate::model::BackupRow;
use crate::state::State;

/// Identifies a backup by fields that its cluster signed, regardless of its current number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BackupIdentity {
    manifest: BundleId,
    /// Set for an unchanged backup, which shares its manifest.
    statement: Option<(Sequence, LogTime)>,
}

impl BackupIdentity {
    pub(super) fn of(backup: &BackupRow) -> Self {
        let statement = backup.statement.map(|_| (backup.signed_sequence(), backup.taken));
        Self { manifest: backup.manifest, statement }
    }
}

/// The time by which backups of different histories are compared. The agent's clock is a lower
/// bound, because coordinators that start from old disks may stamp commits with their old log time.
pub(super) fn order_time(backup: &BackupRow) -> LogTime {
    backup.committed.max(backup.taken)
}

/// Whether the backups cannot all belong to one history. Pruned backups leave no conflict.
pub(super) fn is_forked<'a>(backups: impl Iterator<Item = &'a BackupRow>) -> bool {
    let (mut by_number, mut numbers) = (BTreeMap::new(), BTreeMap::new());
    for backup in backups {
        let (identity, number) = (BackupIdentity::of(backup), backup.sequence);
        let other = by_number.insert(number, backup);
        if other.is_some_and(|other| BackupIdentity::of(other) != identity)
            || numbers.insert(identity, number).is_some_and(|other| other != number)
        {
            return true;
        }
    }
    let mut pairs = by_number.values().zip(by_number.values().skip(1));
    pairs.any(|(earlier, later)| later.parent < earlier.sequence)
}

/// Whether `state`, which lists all backups of the cluster, has pruned one with this number.
pub(super) fn has_pruned(state: &State, backup: &BackupRow) -> bool {
    let next = state.backups(&backup.cluster).find(|next| next.sequence >= backup.sequence);
    next.is_some_and(|next| next.parent >= backup.sequence)
}

/// Merges the backups of several histories into one, oldest first. `sources` are the states that
/// list them, the most trusted first.
pub(super) fn interleave<'a>(
    mut backups: Vec<BackupRow>,
    cluster: &ClusterId,
    sources: impl Iterator<Item = &'a State>,
) -> Vec<BackupRow> {
    let mut times = BTreeMap::new();
    for source in sources {
        // A clock that was ahead for a while must not reorder the backups within a history.
        let mut time = LogTime::from_millis(u64::MAX);
        for backup in source.backups(cluster).rev() {
            time = time.min(order_time(backup));
            times.entry(BackupIdentity::of(backup)).or_insert(time);
        }
    }
    backups
        .sort_by_key(|backup| (times.get(&BackupIdentity::of(backup)).copied(), backup.sequence));
    let numbers = increasing_numbers(backups.iter().map(|backup| backup.sequence.get()).collect());
    let mut merged: Vec<BackupRow> = Vec::with_capacity(backups.len());
    for (mut backup, number) in backups.into_iter().zip(numbers) {
        if number != backup.sequence.get() {
            backup.original_sequence = Some(backup.signed_sequence());
            backup.sequence = Sequence::new(number);
        }
        // Retention, `--at` and listings rely on these fields to follow the sequence numbers.
        if let Some(before) = merged.last() {
            backup.parent = backup.parent.max(before.sequence);
            if backup.committed < before.committed {
                backup.committed = backup.taken.max(before.committed);
            }
            if backup.commit_position() <= before.commit_position() {
                let index = LogIndex::new(before.index.get().saturating_add(1));
                (backup.generation, backup.index) = (before.generation, index);
            }
        }
        merged.push(backup);
    }
    merged
}

/// Replaces each run of numbers that are out of order with consecutive ones above all of them.
fn increasing_numbers(mut numbers: Vec<u64>) -> Vec<u64> {
    let mut lowest_from = numbers.clone();
    for at in (1..numbers.len()).rev() {
        lowest_from[at - 1] = lowest_from[at - 1].min(lowest_from[at]);
    }
    let mut start = 0;
    while start < numbers.len() {
        let (mut end, mut highest) = (start + 1, numbers[start]);
        let conflicts =
            |at: usize, with: u64| lowest_from.get(at).is_some_and(|lowest| *lowest <= with);
        if conflicts(end, highest) {
            while conflicts(end, highest.saturating_add((end - start) as u64)) {
                (end, highest) = (end + 1, highest.max(numbers[end]));
            }
            for number in &mut numbers[start..end] {
                highest = highest.saturating_add(1);
                *number = highest;
            }
        }
        start = end;
    }
    numbers
}

#[cfg(test)]
mod tests {
    use super::increasing_numbers;

    #[test]
    fn conflicting_numbers_are_replaced_with_unused_ones() {
        let cases: [(&[u64], &[u64]); 5] = [
            (&[1, 2, 6, 1_000_001], &[1, 2, 6, 1_000_001]),
            (&[1, 2, 2], &[1, 3, 4]),
            (&[1, 2, 3, 4, 2, 3], &[1, 5, 6, 7, 8, 9]),
            (&[1, 2, 2, 3, 4], &[1, 5, 6, 7, 8]),
            (&[1, 2, 3, 2, 1_000_001], &[1, 4, 5, 6, 1_000_001]),
        ];
        for (numbers, expected) in cases {
            assert_eq!(increasing_numbers(numbers.to_vec()), expected, "{numbers:?}");
        }
    }
}
