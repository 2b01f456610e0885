//! In-memory buffer of recent changes to clusters, backups, findings and holds, from which watching
//! clients resume.
//!
//! It starts at the snapshot that the node started from. All coordinators produce the same updates
//! for an entry.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use coordinator_core::{BackupRow, Cluster, StateUpdate, StateUpdateKind};
use proto_types::{ClusterId, LogIndex, LogTime, lock};

/// Number of updates retained: one hour for a thousand clusters with one backup per minute each.
const RETAINED_UPDATES_MAX: usize = 60_000;
/// Number of pruned backups that count as one update.
const REMOVED_PER_UPDATE: usize = 16;

/// The updates caused by one log entry.
#[derive(Debug, Clone)]
pub(crate) struct FeedEntry {
    pub(crate) index: LogIndex,
    pub(crate) time: LogTime,
    pub(crate) updates: Vec<StateUpdate>,
}

impl FeedEntry {
    fn weight(&self) -> usize {
        let of = |update: &StateUpdate| match &update.what {
            StateUpdateKind::BackupsRemoved(sequences) => {
                sequences.len().div_ceil(REMOVED_PER_UPDATE)
            }
            _ => 1,
        };
        self.updates.iter().map(of).sum()
    }
}

/// The requested updates are no longer retained. All updates after this index are.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct UpdatesExpired(pub(crate) LogIndex);

#[derive(Default)]
struct FeedBuffer {
    /// All updates after this index are retained.
    floor: LogIndex,
    entries: VecDeque<Arc<FeedEntry>>,
    weight: usize,
    /// One shared row per cluster for updates that need only its name and labels. Otherwise each
    /// backup would retain another copy.
    rows: BTreeMap<ClusterId, Arc<Cluster>>,
}

/// A shared handle to the buffer of recent updates.
#[derive(Clone, Default)]
pub(crate) struct UpdateFeed(Arc<Mutex<FeedBuffer>>);

impl UpdateFeed {
    /// Clears the buffer, so that it covers only entries after `index`.
    pub(crate) fn begin_after(&self, index: LogIndex) {
        *lock(&self.0) = FeedBuffer { floor: index, ..FeedBuffer::default() };
    }

    /// Records an entry's updates. Call this before the resulting state is published.
    pub(crate) fn push(&self, mut entry: FeedEntry) {
        if entry.updates.is_empty() {
            return;
        }
        // Most entries have one update, but a vector that has grown has room for at least four.
        entry.updates.shrink_to_fit();
        let mut kept = lock(&self.0);
        for StateUpdate { cluster, what } in &mut entry.updates {
            let Some(row) = cluster else { continue };
            match what {
                StateUpdateKind::Cluster { .. } => drop(kept.rows.insert(row.id, row.clone())),
                StateUpdateKind::ClusterDeleted => drop(kept.rows.remove(&row.id)),
                _ => *row = kept.rows.entry(row.id).or_insert_with(|| row.clone()).clone(),
            }
        }
        kept.weight += entry.weight();
        kept.entries.push_back(Arc::new(entry));
        while kept.weight > RETAINED_UPDATES_MAX {
            let Some(oldest) = kept.entries.pop_front() else { break };
            kept.weight -= oldest.weight();
            kept.floor = oldest.index;
        }
    }

    /// Frees the bundle lists of a pruned backup in the update that reports its commit.
    ///
    /// The update shares the backup's row with the state, and would keep all of it in memory. The
    /// lists are most of the row. Watchers receive only the counts of bundles, which the update has.
    pub(crate) fn release_bundle_lists(&self, pruned: &BackupRow) {
        let mut kept = lock(&self.0);
        let Ok(at) = kept.entries.binary_search_by_key(&pruned.index, |entry| entry.index) else {
            return;
        };
        for update in &mut Arc::make_mut(&mut kept.entries[at]).updates {
            // The index of a restored backup refers to another log, so compare the backup too.
            if let StateUpdateKind::Backup(row, _) = &mut update.what
                && (row.cluster, row.sequence) == (pruned.cluster, pruned.sequence)
            {
                let row = Arc::make_mut(row);
                row.needs.clear();
                (row.added, row.dropped) = (Vec::new(), Vec::new());
            }
        }
    }

    /// Returns up to `most` entries with updates, after `after` and up to and including `last`.
    pub(crate) fn between(
        &self,
        after: LogIndex,
        last: LogIndex,
        most: usize,
    ) -> Result<Vec<Arc<FeedEntry>>, UpdatesExpired> {
        let kept = lock(&self.0);
        if after < kept.floor {
            return Err(UpdatesExpired(kept.floor));
        }
        let first = kept.entries.partition_point(|entry| entry.index <= after);
        let entries = kept.entries.range(first..).take_while(|entry| entry.index <= last);
        Ok(entries.take(most).cloned().collect())
    }

    /// Returns the earliest index from which a watch can resume.
    pub(crate) fn floor(&self) -> LogIndex {
        lock(&self.0).floor
    }
}

#[cfg(test)]
mod tests {
    use coordinator_core::BundleCounts;
    use proto_types::{BundleId, Epoch, Sequence};

    use super::*;

    fn removal(index: u64, backups: usize) -> FeedEntry {
        let what = StateUpdateKind::BackupsRemoved(vec![Sequence::new(1); backups]);
        let updates = vec![StateUpdate { cluster: None, what }];
        FeedEntry { index: LogIndex::new(index), time: LogTime::ZERO, updates }
    }

    /// Returns a backup that needs these bundles, and was committed at the index `sequence`.
    fn backup(sequence: u64, bundles: &[BundleId]) -> BackupRow {
        BackupRow {
            cluster: ClusterId::from_bytes([1; 16]),
            sequence: Sequence::new(sequence),
            parent: Sequence::new(sequence - 1),
            manifest: BundleId::of(b"manifest"),
            base: None,
            key_bundle: BundleId::of(b"key bundle"),
            wraps: BundleId::of(b"wraps"),
            added: bundles.to_vec(),
            dropped: bundles.to_vec(),
            needs: bundles.iter().copied().collect(),
            committed: LogTime::ZERO,
            index: LogIndex::new(sequence),
            generation: 0,
            taken: LogTime::ZERO,
            epoch: Epoch::new(1),
            lineage: 0,
            lease: None,
            source_statuses: Vec::new(),
            items: 3,
            logical_bytes: 4,
            stored_bytes_added: 5,
            statement: None,
            is_requested: false,
            original_sequence: None,
        }
    }

    #[test]
    fn feed_frees_bundle_lists_of_pruned_backups_only() {
        let (feed, bundles) = (UpdateFeed::default(), [BundleId::of(b"config")]);
        let counts = BundleCounts { in_bucket: 1, ..BundleCounts::default() };
        let commit = |row| StateUpdateKind::Backup(Arc::new(row), counts);
        for sequence in 1..=3 {
            let mut updates = Vec::with_capacity(4);
            updates.push(StateUpdate { cluster: None, what: commit(backup(sequence, &bundles)) });
            feed.push(FeedEntry { index: LogIndex::new(sequence), time: LogTime::ZERO, updates });
        }
        feed.release_bundle_lists(&backup(2, &bundles));
        // A backup that is not in the feed, and a restored one with the index of another.
        feed.release_bundle_lists(&backup(9, &bundles));
        feed.release_bundle_lists(&BackupRow { index: LogIndex::new(3), ..backup(8, &bundles) });

        let entries = feed.between(LogIndex::new(0), LogIndex::new(9), 9).unwrap();
        let found: Vec<_> = entries.iter().map(|entry| entry.updates[0].what.clone()).collect();
        assert_eq!(found, [backup(1, &bundles), backup(2, &[]), backup(3, &bundles)].map(commit));
        assert!(entries.iter().all(|entry| entry.updates.capacity() == 1));
    }

    #[test]
    fn feed_returns_later_entries_or_reports_expiry() {
        let feed = UpdateFeed::default();
        let between = |after, last, most| {
            let found = feed.between(LogIndex::new(after), LogIndex::new(last), most);
            found.map(|found| found.iter().map(|entry| entry.index.get()).collect::<Vec<_>>())
        };
        feed.begin_after(LogIndex::new(5));
        for index in [7, 8, 12] {
            feed.push(removal(index, 1));
        }
        assert_eq!(between(5, 20, 9), Ok(vec![7, 8, 12]));
        assert_eq!(between(7, 11, 9), Ok(vec![8]));
        assert_eq!(between(6, 20, 1), Ok(vec![7]));
        assert_eq!(between(12, 20, 9), Ok(vec![]));
        assert_eq!(between(4, 20, 9), Err(UpdatesExpired(LogIndex::new(5))));

        feed.push(removal(13, (RETAINED_UPDATES_MAX - 1) * REMOVED_PER_UPDATE));
        assert_eq!(between(7, 20, 9), Err(UpdatesExpired(LogIndex::new(8))));
        assert_eq!(between(8, 20, 9), Ok(vec![12, 13]));
    }
}
