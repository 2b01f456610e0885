//! Corruption sweep of a real coordinator's data directory. The files are copied to an in-memory
//! disk, damaged one at a time, and read with the storage code that runs at startup.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use coordinator_core::{AuditHead, AuditSegment};
use proto_types::BundleId;
use storage::bundles::{BundleStore, FileBundleStore};
use storage::data_dir::{DataDir, DataDirIdentity};
use storage::disk::{Disk, ReadOnlyDisk};
use storage::ledger::{Ledger, SledLedger};
use storage::log::LogOptions;
use storage::raft::log_store::{LogContents, RaftLogStore};
use storage::snapshots::{SnapshotStore, StoredSnapshot};
use storage::spawn::Driver;
use storage_testing::disk::{DiskOperation, SimDisk};
use storage_testing::steps;

use super::{CorruptionOutcome, SweepFileChange, SweepRow, SweepTarget, files_below};

/// The Raft state that a coordinator loads from its directory at startup.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LoadedRaftState {
    vote: String,
    entries: BTreeMap<u64, String>,
    /// Last index and digest of the newest valid snapshot.
    snapshot: Option<(u64, String)>,
    last: Option<u64>,
}

impl LoadedRaftState {
    /// Describes any state in `before` that is now missing or different. Entries may be missing
    /// from the log only if one of the original snapshots covers them.
    fn find_loss(&self, before: &Self, snapshots: &BTreeMap<u64, String>) -> Option<String> {
        if self.vote != before.vote {
            return Some(format!("the vote was {} and is {}", before.vote, self.vote));
        }
        if self.last != before.last {
            return Some(format!("the log ended at {:?} and ends at {:?}", before.last, self.last));
        }
        if let Some((index, digest)) = &self.snapshot
            && snapshots.get(index) != Some(digest)
        {
            return Some(format!("a snapshot of {index} that never was"));
        }
        let covered = self.snapshot.as_ref().map_or(0, |(index, _)| *index);
        let lost = before.entries.iter().find(|(index, entry)| {
            self.entries.get(*index).map_or(**index > covered, |found| found != *entry)
        });
        if let Some((index, _)) = lost {
            return Some(format!("entry {index} is gone or another"));
        }
        let first = self.entries.keys().next();
        first.filter(|first| **first > covered + 1).map(|first| {
            format!("nothing is known between the snapshot of {covered} and entry {first}")
        })
    }
}

fn error_text(error: &dyn std::error::Error) -> String {
    error.to_string()
}

fn read(
    disk: &SimDisk,
    root: &Path,
    identity: DataDirIdentity,
) -> Result<(LoadedRaftState, usize), String> {
    let handed: Arc<dyn Disk> = Arc::new(disk.clone());
    // As at startup, a directory that is marked as unfinished is recreated.
    let data_dir = DataDir::open_or_create(handed, root, identity).map_err(|e| error_text(&e))?;
    let log = RaftLogStore::open(&data_dir, LogOptions::default(), Driver::Inline)
        .map_err(|e| error_text(&e))?;
    let (snapshots, damaged) =
        SnapshotStore::open(&data_dir, log.bounds()).map_err(|e| error_text(&e))?;
    drop(log);
    let contents = LogContents::read(&data_dir).map_err(|e| error_text(&e))?;
    let entries = contents.entries.iter().map(|e| (e.log_id.index, format!("{e:?}"))).collect();
    let newest = snapshots.newest();
    let snapshot = newest
        .as_ref()
        .and_then(|s: &StoredSnapshot| Some((s.last_index()?, s.digest().to_string())));
    let last = contents.bounds.last.map(|id| id.index);
    Ok((
        LoadedRaftState { vote: format!("{:?}", contents.vote), entries, snapshot, last },
        damaged.len(),
    ))
}

/// An in-memory copy of a stopped coordinator's data directory.
pub struct DataDirectory {
    root: PathBuf,
    identity: DataDirIdentity,
    disk: SimDisk,
    files: Vec<(PathBuf, Vec<u8>)>,
    before: LoadedRaftState,
    snapshots: BTreeMap<u64, String>,
}

impl DataDirectory {
    /// Loads the directory of a stopped coordinator. Panics if it is damaged.
    pub fn load(root: &Path) -> Self {
        let data_dir = DataDir::open_any(Arc::new(ReadOnlyDisk), root).expect("a data directory");
        let identity = data_dir.identity();
        drop(data_dir);
        let mut files = files_below(root);
        // sled's files are swept separately, and the preallocated next segment contains only zeros.
        files.retain(|(path, _)| {
            !path.starts_with(root.join("ledger")) && !path.ends_with("NEXT.tmp")
        });
        for (path, bytes) in &mut files {
            if steps::kind(path) == "segment" {
                let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1);
                bytes.truncate(used.next_multiple_of(8) + 64);
            }
        }
        let disk = SimDisk::new();
        for directory in ["log", "snapshots", "bundles", "audit"] {
            disk.create_dir_all(&root.join(directory)).expect("a directory in memory");
        }
        let is_state = |path: &Path| !path.starts_with(root.join("bundles"));
        for (path, bytes) in files.iter().filter(|(path, _)| is_state(path)) {
            let file = disk.create(path).expect("a file in memory");
            file.write_at(0, bytes).expect("written");
        }
        let disk = disk.fork();
        let (before, damaged) = read(&disk.fork(), root, identity).expect("it is whole");
        assert_eq!(damaged, 0, "it is whole");
        let mut snapshots = BTreeMap::from_iter(before.snapshot.clone());
        // Also load the second-newest snapshot, as it would be read if the newest were missing.
        let stored: Vec<_> = files.iter().filter(|(p, _)| steps::kind(p) == "snapshot").collect();
        if let [.., older, newest] = &stored[..] {
            let only = SimDisk::new();
            let data_dir = DataDir::open_or_create(Arc::new(only.clone()), root, identity);
            let data_dir = data_dir.expect("a directory in memory");
            let file = only.create(&older.0).expect("a file in memory");
            file.write_at(0, &older.1).expect("written");
            let (found, _) = SnapshotStore::inspect(&data_dir).expect("it is whole");
            let found = found.expect("a snapshot");
            snapshots.insert(found.last_index().unwrap_or(0), found.digest().to_string());
            assert_ne!(older.0, newest.0);
        }
        Self { root: root.to_owned(), identity, disk, files, before, snapshots }
    }

    fn classify(&self, changes: &[SweepFileChange]) -> CorruptionOutcome {
        let disk = self.disk.fork();
        for (path, content) in changes {
            let done = match content {
                None => disk.remove(path),
                Some(bytes) if disk.exists(path).unwrap_or(false) => disk.overwrite(path, bytes),
                Some(bytes) => disk.create(path).and_then(|file| file.write_at(0, bytes)),
            };
            done.expect("a file in memory");
        }
        match read(&disk, &self.root, self.identity) {
            Err(_) => CorruptionOutcome::Refused,
            Ok((found, damaged)) => match found.find_loss(&self.before, &self.snapshots) {
                Some(what) => CorruptionOutcome::Unnoticed(what),
                None if damaged > 0 => CorruptionOutcome::Repaired,
                None => CorruptionOutcome::Harmless,
            },
        }
    }

    /// Returns the files of one kind, each paired with another file to swap it with.
    fn targets(&self, kind: &str) -> Vec<SweepTarget> {
        let files: Vec<_> = self.files.iter().filter(|(p, _)| steps::kind(p) == kind).collect();
        let count = files.len();
        (0..count)
            .map(|at| {
                let (path, bytes) = files[at];
                let other = (count > 1).then(|| files[(at + 1) % count].clone());
                SweepTarget { other, ..SweepTarget::new(path, bytes.clone()) }
            })
            .collect()
    }

    /// Sweeps `HOME`, the marker, log segments and snapshots. `earlier` is an older copy of the
    /// same directory.
    pub fn sweep_state(&self, earlier: &Self, step: usize) -> Vec<SweepRow> {
        let mut rows = Vec::new();
        for kind in ["HOME", "marker", "segment", "snapshot"] {
            let mut row = SweepRow::new(kind);
            for mut subject in self.targets(kind) {
                let inside = subject.path.strip_prefix(&self.root).expect("below it");
                subject.older = earlier.older_versions(inside);
                subject.free_name = self.free_name(kind, &subject.path);
                subject.fields = fields_of(kind, &subject.bytes);
                row.sweep(&subject, step, |changes| self.classify(changes));
            }
            rows.push(row);
        }
        rows
    }

    /// Returns a file's contents in this copy of the directory, for use as older versions.
    fn older_versions(&self, inside: &Path) -> Vec<Vec<u8>> {
        let found = self.files.iter().find(|(path, _)| path.strip_prefix(&self.root) == Ok(inside));
        let mut older: Vec<Vec<u8>> = found.map(|(_, bytes)| bytes.clone()).into_iter().collect();
        if inside == Path::new("HOME") {
            older.push(unfinished_home(self.identity));
        }
        older
    }

    fn free_name(&self, kind: &str, path: &Path) -> Option<PathBuf> {
        let number = path.file_name()?.to_str()?.get(..16)?;
        let number = u64::from_str_radix(number, 16).ok()?;
        match kind {
            "segment" => Some(path.with_file_name(format!("{:016x}.wal", number + 1)))
                .filter(|name| !self.files.iter().any(|(path, _)| path == name)),
            "snapshot" => {
                let last = path.file_name()?.to_str()?.get(16..)?;
                Some(path.with_file_name(format!("{:016x}{last}", number + 9)))
            }
            _ => None,
        }
    }

    /// Sweeps the stored bundles. A damaged copy must never be read as valid.
    pub fn sweep_bundles(&self, step: usize) -> SweepRow {
        let mut row = SweepRow::new("bundle");
        let disk = SimDisk::new();
        let data_dir = DataDir::open_or_create(Arc::new(disk.clone()), &self.root, self.identity);
        let store = FileBundleStore::open_read_only(&data_dir.expect("a directory in memory"));
        for subject in self.targets("bundle") {
            let name = subject.path.file_name().and_then(|name| name.to_str()).expect("a name");
            let id: BundleId = name.parse().expect("a bundle's name");
            disk.create_dir_all(subject.path.parent().expect("ab/cd")).expect("in memory");
            disk.create(&subject.path).expect("a file in memory");
            row.sweep(&subject, step, |changes| {
                let change = changes.iter().find(|(path, _)| *path == subject.path);
                let content = match change {
                    None => Some(&subject.bytes),
                    Some((_, content)) => content.as_ref(),
                };
                let Some(content) = content else {
                    disk.remove(&subject.path).expect("it is there");
                    let gone = store.read(&id).is_err() && store.verify(&id).is_err();
                    disk.create(&subject.path).expect("a file in memory");
                    return if gone {
                        CorruptionOutcome::Refused
                    } else {
                        CorruptionOutcome::Unnoticed("a bundle without a file".to_owned())
                    };
                };
                disk.overwrite(&subject.path, content).expect("it is there");
                match (store.verify(&id).is_ok(), store.read(&id).is_ok()) {
                    (false, false) => CorruptionOutcome::Refused,
                    (true, true) if *content == subject.bytes => CorruptionOutcome::Harmless,
                    other => CorruptionOutcome::Unnoticed(format!("verified and read: {other:?}")),
                }
            });
        }
        row
    }

    /// Sweeps the closed audit log segments. Each is verified against its expected final hash.
    pub fn sweep_audit(&self, step: usize) -> SweepRow {
        let mut row = SweepRow::new("audit segment");
        for subject in self.targets("audit segment") {
            let whole = AuditSegment::parse(&subject.bytes).expect("it is whole");
            let end: AuditHead = whole.read().expect("it is whole").1;
            row.sweep(&subject, step, |changes| {
                let change = changes.iter().find(|(path, _)| *path == subject.path);
                let content = change.map_or(Some(&subject.bytes), |(_, content)| content.as_ref());
                match content.map(|bytes| AuditSegment::decode(bytes, self.identity.fleet, end)) {
                    None | Some(Err(_)) => CorruptionOutcome::Refused,
                    Some(Ok(found)) if found == whole => CorruptionOutcome::Harmless,
                    Some(Ok(_)) => CorruptionOutcome::Unnoticed("another history".to_owned()),
                }
            });
        }
        row
    }
}

/// Returns the contents of `HOME` while the directory is still being created.
fn unfinished_home(identity: DataDirIdentity) -> Vec<u8> {
    let disk = SimDisk::new();
    let root = Path::new("/unfinished");
    disk.kill_at(DiskOperation::Create, "/unfinished/log");
    DataDir::create(Arc::new(disk.clone()), root, identity).expect_err("it is killed");
    disk.content(&root.join("HOME")).expect("HOME is written first")
}

/// Returns the header and trailer ranges of a long file.
fn fields_of(kind: &str, bytes: &[u8]) -> Vec<std::ops::Range<usize>> {
    let mut fields = vec![0..512, bytes.len().saturating_sub(512)..bytes.len()];
    if kind == "segment" {
        // Include every frame header and the header of its first record.
        let frames = memchr::memmem::find_iter(bytes, b"SRWF");
        fields.extend(frames.map(|at| at..at + 80));
    }
    fields
}

/// Sweeps the ledger on a real disk, because sled does its own I/O. After any damage, the ledger
/// must match the bundle files once it has been rebuilt at startup.
pub fn sweep_ledger(data: &Path, scratch: &Path, step: usize) -> SweepRow {
    let mut row = SweepRow::new("ledger");
    let root = scratch.join("ledger-home");
    let data_dir = DataDir::open_any(Arc::new(ReadOnlyDisk), data).expect("a data directory");
    let held = FileBundleStore::open_read_only(&data_dir).list().expect("bundles");
    let identity = data_dir.identity();
    drop(data_dir);
    let data_dir = DataDir::open_or_create(Arc::new(storage::disk::RealDisk), &root, identity);
    let data_dir = data_dir.expect("a data directory");
    let whole = files_below(&data.join("ledger"));
    for (path, bytes) in &whole {
        let inside = path.strip_prefix(data).expect("below it").to_owned();
        let mut subject = SweepTarget::new(&inside, bytes.clone());
        // Sample the bytes, because every check has to start sled.
        subject.fields.push(0..64);
        let step = step * bytes.len().min(super::WHOLE_BYTES_MAX).div_ceil(200).max(1);
        row.sweep(&subject, step, |changes| {
            let _ = std::fs::remove_dir_all(data_dir.ledger_dir());
            for (path, bytes) in &whole {
                let inside = path.strip_prefix(data).expect("below it");
                let change = changes.iter().find(|(path, _)| path == inside);
                let Some(bytes) = change.map_or(Some(bytes), |(_, content)| content.as_ref())
                else {
                    continue;
                };
                let to = root.join(inside);
                std::fs::create_dir_all(to.parent().expect("a directory")).expect("made");
                std::fs::write(to, bytes).expect("written");
            }
            let opened = SledLedger::open(&data_dir);
            let Ok((ledger, _)) = opened else { return CorruptionOutcome::Refused };
            let Ok(report) = ledger.rebuild_from(&held) else { return CorruptionOutcome::Refused };
            let rows = ledger
                .bundles()
                .map(|rows| rows.into_iter().map(|(id, row)| (id, row.bytes)).collect::<Vec<_>>());
            let expected: Vec<_> = held.iter().map(|bundle| (bundle.id, bundle.bytes)).collect();
            match rows {
                Err(_) => CorruptionOutcome::Refused,
                Ok(rows) if rows != expected => {
                    CorruptionOutcome::Unnoticed("other bundles".to_owned())
                }
                // The ledger may lack its latest writes even after a clean shutdown.
                Ok(_) if changes.is_empty() => CorruptionOutcome::Harmless,
                Ok(_) if report.added + report.removed > 0 => CorruptionOutcome::Repaired,
                Ok(_) => CorruptionOutcome::Harmless,
            }
        });
    }
    row
}
