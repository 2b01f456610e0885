//! The `PENDING` journal of bundle directory entries that are being created or removed and are not
//! yet known to be durable.
//!
//! A failed directory sync drops all such entries, including those that other writers have just
//! created. No later sync writes them; only recreating the entry does. The node exits after such a
//! failure, so the next process needs this journal to know which entries to recreate.
//!
//! The journal itself is never synced. It survives a killed process, and after a power loss it is
//! not needed, because everything visible then came from the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use proto_types::{BundleId, lock};

use super::file::{PARTIAL, bundle_id, is_bundle_dir, rewrite_and_digest};
use crate::disk::{self, Disk, DiskFile, EntryKind};

const FILE: &str = "PENDING";
const HEADER: &str = "strongroom pending names 1\n";
/// Suffix of files that are moved to `partial/` while their directory is recreated.
const ASIDE_SUFFIX: &str = ".aside";
/// When the journal exceeds this size, records of entries that are already durable are dropped.
const BYTES_MAX: u64 = 16 << 10;

/// The part of a file or directory that may not be durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PendingKind {
    /// The directory entry.
    Name,
    /// The directory entry and the contents, because the file was renamed without being synced.
    Content,
}

/// Tracks entries that may not be durable, both in memory and in a file for the next process.
#[derive(Debug)]
pub(super) struct PendingJournal {
    root: PathBuf,
    state: Mutex<PendingJournalState>,
}

#[derive(Debug, Default)]
struct PendingJournalState {
    file: Option<Box<dyn DiskFile>>,
    /// Size of the journal file.
    bytes: u64,
    /// Size of the records that are still needed.
    live_bytes: u64,
    changes: BTreeMap<u64, PendingEntryChange>,
    counter: u64,
}

#[derive(Debug)]
struct PendingEntryChange {
    row: String,
    /// The counter value at which the change completed, or 0 while it may be incomplete.
    done: u64,
}

impl PendingJournal {
    /// Creates a journal without a file, for a read-only directory.
    pub(super) fn none(root: &Path) -> Self {
        Self { root: root.to_owned(), state: Mutex::default() }
    }

    /// Recreates the entries that the previous process left pending, syncs the file system and
    /// starts an empty journal.
    pub(super) fn open(disk: &dyn Disk, root: &Path) -> io::Result<Self> {
        let path = root.join(FILE);
        let file = match disk.open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(&path)?,
            opened => opened?,
        };
        let mut content = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
        disk::read_exact_at(&*file, 0, &mut content)?;
        recreate_entries(disk, root, &parse(&content))?;
        disk.sync_all(root)?;
        let mut state = PendingJournalState { file: Some(file), ..PendingJournalState::default() };
        state.rewrite()?;
        Ok(Self { root: root.to_owned(), state: Mutex::new(state) })
    }

    /// Records that an entry is about to change. Returns the change's number.
    pub(super) fn add(&self, kind: PendingKind, path: &Path) -> io::Result<u64> {
        let name = path.strip_prefix(&self.root).map_err(io::Error::other)?;
        let row = row(kind, name);
        let mut state = lock(&self.state);
        state.counter += 1;
        let (number, length) = (state.counter, row.len() as u64);
        let live_bytes = state.live_bytes + length;
        if state.bytes + length > BYTES_MAX.max(2 * live_bytes) {
            state.changes.insert(number, PendingEntryChange { row, done: 0 });
            if let Err(error) = state.rewrite() {
                state.changes.remove(&number);
                return Err(error);
            }
        } else {
            if let Some(file) = &state.file {
                file.write_at(state.bytes, row.as_bytes())?;
            }
            state.bytes += length;
            state.changes.insert(number, PendingEntryChange { row, done: 0 });
        }
        state.live_bytes = live_bytes;
        Ok(number)
    }

    /// Marks a change as complete but not yet synced. See [`Self::mark_all_synced`].
    pub(super) fn done(&self, number: u64) {
        let mut state = lock(&self.state);
        state.counter += 1;
        let counter = state.counter;
        if let Some(change) = state.changes.get_mut(&number) {
            change.done = counter;
        }
    }

    /// Marks a change as durable. Its record may stay in the file for a while, because recreating a
    /// durable entry is harmless.
    pub(super) fn mark_synced(&self, number: u64) {
        let mut state = lock(&self.state);
        if let Some(change) = state.changes.remove(&number) {
            state.live_bytes -= change.row.len() as u64;
        }
    }

    /// Returns a checkpoint with which [`Self::mark_all_synced`] identifies the changes completed
    /// so far.
    pub(super) fn checkpoint(&self) -> u64 {
        lock(&self.state).counter
    }

    /// Marks all changes completed up to the checkpoint `before` as durable, after a sync of the
    /// whole file system.
    pub(super) fn mark_all_synced(&self, before: u64) {
        let mut state = lock(&self.state);
        state.changes.retain(|_, change| change.done == 0 || change.done > before);
        state.live_bytes = state.changes.values().map(|change| change.row.len() as u64).sum();
    }
}

impl PendingJournalState {
    fn rewrite(&mut self) -> io::Result<()> {
        let rows = self.changes.values().map(|change| change.row.as_str());
        let text: String = std::iter::once(HEADER).chain(rows).collect();
        if let Some(file) = &self.file {
            file.write_at(0, text.as_bytes())?;
            file.truncate(text.len() as u64)?;
        }
        self.bytes = text.len() as u64;
        Ok(())
    }
}

fn row(kind: PendingKind, name: &Path) -> String {
    let word = match kind {
        PendingKind::Name => "name",
        PendingKind::Content => "content",
    };
    format!("{word} {}\n", name.display())
}

/// Parses the well-formed records. Malformed ones were cut off when the process ended, and refer to
/// entries that are either recorded earlier in the file or already durable.
fn parse(content: &[u8]) -> BTreeSet<(PendingKind, PathBuf)> {
    let rows = content.split(|byte| *byte == b'\n').filter_map(|row| {
        let (word, name) = std::str::from_utf8(row).ok()?.split_once(' ')?;
        let kind = match word {
            "name" => PendingKind::Name,
            "content" => PendingKind::Content,
            _ => return None,
        };
        let parts: Vec<&str> = name.split('/').collect();
        let (dirs, file) = match parts.split_last()? {
            (last, dirs) if last.parse::<BundleId>().is_ok() => (dirs, Some(*last)),
            _ => (&parts[..], None),
        };
        let is_whole = dirs.iter().all(|dir| is_bundle_dir(dir.as_ref()))
            && (1..=2).contains(&dirs.len())
            && file.is_none_or(|id| dirs.len() == 2 && id.starts_with(&dirs.concat()));
        is_whole.then(|| (kind, PathBuf::from(name)))
    });
    rows.collect()
}

/// Recreates the pending entries, including directories with all their contents. The directories
/// are not synced until every file has its name again. Files that a crash leaves in `partial/` are
/// moved back by the next process.
fn recreate_entries(
    disk: &dyn Disk,
    root: &Path,
    left: &BTreeSet<(PendingKind, PathBuf)>,
) -> io::Result<()> {
    let partial = root.join(PARTIAL);
    let aside = |id: &BundleId| partial.join(format!("{id}{ASIDE_SUFFIX}"));
    let mut dirs = BTreeSet::new();
    let mut files = BTreeSet::new();
    let (mut gone, mut gone_dirs) = (BTreeSet::new(), BTreeSet::new());
    for (kind, name) in left {
        let path = root.join(name);
        match (disk.exists(&path)?, path.file_name().and_then(bundle_id)) {
            (false, Some(_)) => drop(gone.insert(path)),
            (false, None) => drop(gone_dirs.insert(path)),
            // An empty placeholder, left by a process that died in the last loop below.
            (true, Some(_)) if disk.open(&path)?.is_empty()? => {
                disk.remove(&path)?;
                gone.insert(path);
            }
            (true, Some(id)) => {
                if *kind == PendingKind::Content {
                    let file = disk.open(&path)?;
                    rewrite_and_digest(&*file, file.len()?)?;
                    file.sync_all()?;
                }
                files.insert((id, path));
            }
            (true, None) => {
                dirs.extend(sub_dirs(disk, &path)?);
                dirs.insert(path);
            }
        }
    }
    for dir in &dirs {
        let found = disk.list(dir)?.into_iter().filter(|entry| entry.kind == EntryKind::File);
        files.extend(found.filter_map(|f| bundle_id(&f.name).map(|id| (id, dir.join(f.name)))));
    }
    for (id, path) in &files {
        disk.rename(path, &aside(id))?;
    }
    // Remove inner directories first.
    for dir in dirs.iter().rev() {
        match disk.remove_dir(dir) {
            // A directory with foreign files is kept, along with its entry.
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
            removed => removed?,
        }
    }
    for entry in disk.list(&partial)? {
        let name = entry.name.to_str().and_then(|name| name.strip_suffix(ASIDE_SUFFIX));
        let Some(id) = name.and_then(|name| name.parse::<BundleId>().ok()) else { continue };
        let path = super::file::path_in(root, &id);
        disk.create_dir_all(disk::parent(&path))?;
        disk.rename(&partial.join(&entry.name), &path)?;
        // The file was only moved temporarily, not deleted.
        gone.remove(&path);
    }
    for dir in gone_dirs {
        // The directory's removal may have been dropped too. An empty directory is harmless.
        disk.create_dir_all(&dir)?;
    }
    for path in gone {
        // A removed entry could reappear, so create and remove it again.
        disk.create_dir_all(disk::parent(&path))?;
        drop(disk.create(&path)?);
        disk.remove(&path)?;
    }
    Ok(())
}

fn sub_dirs(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = disk
        .list(dir)?
        .into_iter()
        .filter(|entry| entry.kind == EntryKind::Directory && is_bundle_dir(&entry.name));
    Ok(entries.map(|entry| dir.join(entry.name)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bundles_pending_journal_skips_malformed_records() {
        let id = format!("ab12{}", "0".repeat(60));
        let text = format!(
            "{HEADER}name ab\nname ab/12\ncontent ab/12/{id}\nname ab/13/{id}\nname ../x\nname ab/1"
        );
        let found: Vec<_> = parse(text.as_bytes()).into_iter().collect();
        let expected = [
            (PendingKind::Name, PathBuf::from("ab")),
            (PendingKind::Name, PathBuf::from("ab/12")),
            (PendingKind::Content, PathBuf::from(format!("ab/12/{id}"))),
        ];
        assert_eq!(found, expected);
    }
}
