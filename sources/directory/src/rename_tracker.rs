//! Detects files that a backup missed because they were renamed between listing and reading.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};

use backup::source::Entry;
use bundle::ItemKind;

use super::{FileStat, inode_of};

/// Tracks files that move while a tree is being read.
#[derive(Default)]
pub(super) struct RenameTracker {
    state: Mutex<RenameTrackerState>,
}

#[derive(Default)]
struct RenameTrackerState {
    hasher: RandomState,
    /// Hashes of the listed `(path, inode)` pairs. There can be very many, and few are ever looked
    /// up.
    listed: HashSet<u64>,
    /// Inodes that were not found at their listed paths.
    lost: HashSet<u64>,
    /// The paths at which those inodes were listed.
    left: HashSet<Vec<u8>>,
    /// Inodes that were read at the paths of other files.
    found: HashSet<u64>,
}

impl RenameTracker {
    fn state(&self) -> MutexGuard<'_, RenameTrackerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Resets the tracker.
    pub(super) fn reset(&self) {
        *self.state() = RenameTrackerState::default();
    }

    /// Records a listed entry.
    pub(super) fn add(&self, entry: &Entry) {
        if let Some(file) = file(entry) {
            let mut state = self.state();
            let hash = state.hasher.hash_one(file);
            state.listed.insert(hash);
        }
    }

    /// Records the file found at a listed path, or `None` if it was missing.
    pub(super) fn record_read(&self, listed: &Entry, found: Option<&FileStat>) {
        let Some(inode) = listed.version.map(inode_of) else { return };
        let found = found.map(|found| found.inode);
        if listed.kind == ItemKind::Directory || found == Some(inode) {
            return;
        }
        let mut state = self.state();
        state.lost.insert(inode);
        state.left.insert(listed.path.clone());
        state.found.extend(found);
    }

    /// Returns whether every file was found at its listed path.
    pub(super) fn is_empty(&self) -> bool {
        self.state().lost.is_empty()
    }

    /// Returns the paths, in a new listing, of files that were previously listed under another name
    /// and were never read.
    pub(super) fn missed(&self, now: &[Entry]) -> Vec<Vec<u8>> {
        let state = self.state();
        let lost = || now.iter().filter_map(file).filter(|(_, inode)| state.lost.contains(inode));
        // A file that is still at a listed path was either read or is unchanged since the previous
        // backup.
        let is_known = |(path, inode): &(&[u8], u64)| {
            state.listed.contains(&state.hasher.hash_one((path, inode)))
                && !state.left.contains(*path)
        };
        let mut known: HashSet<u64> = lost().filter(is_known).map(|(_, inode)| inode).collect();
        known.extend(&state.found);
        let missed = lost().filter(|(_, inode)| !known.contains(inode));
        missed.map(|(path, _)| path.to_vec()).collect()
    }
}

/// Returns the path and inode of an entry, unless it is a directory.
fn file(entry: &Entry) -> Option<(&[u8], u64)> {
    let version = entry.version.filter(|_| entry.kind != ItemKind::Directory)?;
    Some((&entry.path[..], inode_of(version)))
}

#[cfg(test)]
mod tests {
    use backup::source::{EntryAttributes, EntryVersion, StorageClass};

    use super::*;

    fn entry(path: &str, inode: u64) -> Entry {
        let mut version = [0; EntryVersion::BYTES];
        version[..8].copy_from_slice(&inode.to_le_bytes());
        Entry {
            path: path.into(),
            kind: ItemKind::File,
            size: 1,
            attributes: EntryAttributes::PRIVATE,
            version: Some(EntryVersion::new(version)),
            place: StorageClass::Config,
            atomic_group: None,
        }
    }

    #[test]
    fn directory_detects_files_renamed_before_read() {
        use super::super::StatTimestamp;
        let time = StatTimestamp::default();
        let (mode, uid, gid) = (0, 0, 0);
        let stat = |inode| FileStat {
            size: 1,
            mode,
            uid,
            gid,
            modified: time,
            changed: time,
            device: 0,
            inode,
            links: 1,
        };
        let listed = [entry("a", 1), entry("b", 2), entry("c", 1)];
        for (read, now, missed) in [
            // Every file is in place or was deleted.
            ([Some(1), Some(2), Some(1)], vec![("a", 1), ("b", 2), ("c", 1)], vec![]),
            ([Some(1), None, Some(1)], vec![("a", 1), ("c", 1)], vec![]),
            // A file was renamed and never read.
            ([Some(1), None, Some(1)], vec![("a", 1), ("c", 1), ("new", 2)], vec!["new"]),
            // Another file replaced it.
            ([Some(1), Some(9), Some(1)], vec![("b", 9), ("b.1", 2)], vec!["b.1"]),
            // Two files were swapped, and both were read.
            ([Some(2), Some(1), Some(1)], vec![("a", 2), ("b", 1), ("c", 1)], vec![]),
            // The file was read through another hard link.
            ([None, Some(2), Some(1)], vec![("b", 2), ("c", 1), ("new", 1)], vec![]),
            ([None, Some(2), None], vec![("b", 2), ("new", 1)], vec!["new"]),
        ] {
            let moves = RenameTracker::default();
            moves.reset();
            listed.iter().for_each(|entry| moves.add(entry));
            for (entry, read) in listed.iter().zip(read) {
                moves.record_read(entry, read.map(stat).as_ref());
            }
            let now: Vec<Entry> = now.iter().map(|(path, inode)| entry(path, *inode)).collect();
            let found: Vec<String> =
                moves.missed(&now).into_iter().map(|p| String::from_utf8(p).unwrap()).collect();
            assert_eq!(found, missed, "{read:?}");
        }
    }
}
