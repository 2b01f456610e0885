//! Shared test fixtures: identities, log options, and a model of a log's content.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::RaftLogReader;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use proto_types::{FleetId, NodeId};
use storage::data_dir::{DataDir, DataDirError, DataDirIdentity};
use storage::disk::Disk;
use storage::log::{LogError, LogOptions};
use storage::raft::log_store::RaftLogStore;
use storage::raft::types::{Command, Entry, EntryPayload, LogId, Vote, log_id};
use storage::spawn::Driver;
use storage_testing::disk::{DiskOperation, SimDisk};

/// The data directory path used by the tests.
pub(crate) const DATA_DIR: &str = "/home";

/// Tiny segments, so that a short scenario spans several, and no cache, so that reads come from
/// disk.
pub(crate) const SMALL_LOG_OPTIONS: LogOptions = LogOptions {
    segment_bytes: 600,
    cache_bytes: 0,
    unflushed_bytes_max: 1 << 20,
    batch_bytes_max: 1 << 20,
    idle_millis: 1,
};

pub(crate) fn identity() -> DataDirIdentity {
    DataDirIdentity { fleet: FleetId::from_bytes([7; 16]), node: NodeId::new(1) }
}

pub(crate) fn data_dir_path() -> &'static Path {
    Path::new(DATA_DIR)
}

pub(crate) fn data_dir(disk: &SimDisk) -> Result<DataDir, DataDirError> {
    DataDir::open_or_create(Arc::new(disk.clone()), data_dir_path(), identity())
}

/// Opens the log with the inline driver, so that disk operations are deterministic.
pub(crate) fn open_log(data_dir: &DataDir) -> Result<RaftLogStore, LogError> {
    RaftLogStore::open(data_dir, SMALL_LOG_OPTIONS, Driver::Inline)
}

/// Runs a future to completion.
pub(crate) fn wait<F: Future>(future: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

/// The content of a log as a comparable value.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct LogModel {
    pub(crate) vote: Option<Vote>,
    pub(crate) purged: Option<LogId>,
    pub(crate) entries: Vec<(LogId, Vec<u8>)>,
}

/// Reads an entire log.
pub(crate) fn content_of(log: &RaftLogStore) -> std::io::Result<LogModel> {
    let mut log = log.clone();
    wait(async move {
        let entries = log.try_get_log_entries(..).await?;
        let entries = entries
            .into_iter()
            .map(|entry| match entry.payload {
                EntryPayload::Normal(command) => (entry.log_id, command.bytes().to_vec()),
                EntryPayload::Blank | EntryPayload::Membership(_) => (entry.log_id, Vec::new()),
            })
            .collect();
        Ok(LogModel { vote: log.read_vote().await?, purged: log.bounds().purged, entries })
    })
}

/// Opens a data directory and reads its entire log.
pub(crate) fn reopen(disk: &SimDisk) -> Result<LogModel, String> {
    let data_dir = data_dir(disk).map_err(|e| format!("home: {e}"))?;
    let log = open_log(&data_dir).map_err(|e| format!("log: {e}"))?;
    content_of(&log).map_err(|e| format!("read: {e}"))
}

/// Returns the segment files, oldest first.
pub(crate) fn segments(disk: &SimDisk) -> Vec<PathBuf> {
    let mut files = disk.files();
    files.retain(|path| path.extension().is_some_and(|e| e == "wal"));
    files
}

/// One operation on a log.
#[derive(Debug, Clone, Copy)]
pub(crate) enum LogStep {
    Vote(u64),
    /// Appends entries: term, count, and bytes per entry.
    Append(u64, u64, usize),
    /// Atomically writes a vote for this node and entries: term and count.
    Whole(u64, u64),
    /// Truncates the entries from this index on.
    TruncateFrom(u64),
    /// Purges the entries up to this index, if it exists.
    PurgeTo(u64),
    /// Updates the marker.
    Settle,
    /// Closes and reopens the log.
    Reopen,
    /// Writes an append, and kills the process before the sync.
    KillBeforeSync(u64),
    /// Like `KillBeforeSync`, but before the directory sync of a segment rotation.
    KillBeforeDirSync(u64),
    /// Fails a sync, so that the kernel drops the pending writes, and then stops the process.
    FailSync(SyncFailure),
}

/// The sync that fails, and the operation during which it fails.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SyncFailure {
    /// The segment sync of an append.
    Append(u64),
    /// The directory sync of an append that rotates the segment.
    Directory(u64),
    /// The segment sync of a vote.
    Vote(u64),
    /// The marker sync of a vote.
    VoteMarker(u64),
    /// The marker sync of a purge up to this index that frees segments.
    PurgeMarker(u64),
}

impl SyncFailure {
    /// Returns the step during which the sync fails.
    const fn step(self) -> LogStep {
        match self {
            Self::Append(term) | Self::Directory(term) => LogStep::Append(term, 1, 20),
            Self::Vote(term) | Self::VoteMarker(term) => LogStep::Vote(term),
            Self::PurgeMarker(index) => LogStep::PurgeTo(index),
        }
    }

    /// Returns the disk operation and path to fail.
    pub(crate) const fn fault(self) -> (DiskOperation, &'static str) {
        match self {
            Self::Append(_) | Self::Vote(_) => (DiskOperation::SyncFile, ".wal"),
            Self::Directory(_) => (DiskOperation::SyncDir, "/home/log"),
            Self::VoteMarker(_) | Self::PurgeMarker(_) => (DiskOperation::SyncFile, "MARKER"),
        }
    }
}

impl LogStep {
    /// Returns the expected content after the step.
    pub(crate) fn after(self, before: &LogModel) -> LogModel {
        let mut after = before.clone();
        match self {
            Self::Vote(term) => after.vote = Some(Vote::new(term, 1)),
            Self::Append(term, count, bytes) => {
                let next = next_index(before);
                for index in next..next + count {
                    after.entries.push((log_id(term, 1, index), vec![index as u8; bytes]));
                }
            }
            Self::Whole(term, count) => {
                after = Self::Append(term, count, 30).after(before);
                after.vote = Some(own_vote(term));
            }
            Self::TruncateFrom(index) => after.entries.retain(|(id, _)| id.index < index),
            Self::PurgeTo(index) => {
                if let Some((last, _)) = before.entries.iter().find(|(id, _)| id.index == index) {
                    after.purged = Some(*last);
                    after.entries.retain(|(id, _)| id.index > index);
                }
            }
            Self::KillBeforeSync(term) | Self::KillBeforeDirSync(term) => {
                return Self::Append(term, 1, 20).after(before);
            }
            Self::FailSync(failing) => return failing.step().after(before),
            Self::Settle | Self::Reopen => {}
        }
        after
    }

    /// Performs the step on a log whose current content is `before`.
    pub(crate) fn perform(self, log: &mut RaftLogStore, before: &LogModel) -> Result<(), String> {
        let done = if let Self::FailSync(failing) = self { failing.step() } else { self };
        wait(async {
            match done {
                Self::Vote(term) => log.save_vote(&Vote::new(term, 1)).await,
                Self::Append(..) | Self::KillBeforeSync(_) | Self::KillBeforeDirSync(_) => {
                    let after = self.after(before);
                    append(log, &after.entries[before.entries.len()..]).await
                }
                Self::Whole(term, _) => {
                    let after = self.after(before);
                    let entries = after.entries[before.entries.len()..].iter().map(entry);
                    log.append_atomically(own_vote(term), entries.collect()).await
                }
                Self::TruncateFrom(index) => {
                    let last = before.entries.iter().rfind(|(id, _)| id.index < index);
                    log.truncate_after(last.map(|(id, _)| *id).or(before.purged)).await
                }
                Self::PurgeTo(_) => match self.after(before).purged {
                    Some(last) => log.purge(last).await,
                    None => Ok(()),
                },
                Self::Settle => log.settle().await.map_err(std::io::Error::other),
                Self::Reopen => log.close().await.map_err(std::io::Error::other),
                Self::FailSync(_) => Err(std::io::Error::other("fails only another step")),
            }
        })
        .map_err(|e| e.to_string())
    }
}

fn next_index(content: &LogModel) -> u64 {
    let last = content.entries.last().map(|(id, _)| *id).or(content.purged);
    last.map_or(0, |last| last.index + 1)
}

fn entry((id, bytes): &(LogId, Vec<u8>)) -> Entry {
    Entry { log_id: *id, payload: EntryPayload::Normal(Command::new(bytes.clone())) }
}

fn own_vote(term: u64) -> Vote {
    Vote { committed: true, ..Vote::new(term, 1) }
}

/// Appends entries and waits until they are durable.
pub(crate) async fn append(
    log: &mut RaftLogStore,
    entries: &[(LogId, Vec<u8>)],
) -> std::io::Result<()> {
    let entries: Vec<Entry> = entries.iter().map(entry).collect();
    log.blocking_append(entries).await.map_err(std::io::Error::other)
}

/// Returns the simulated disk as a trait object.
pub(crate) fn as_dyn_disk(disk: &SimDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}
