//! Implements openraft's log storage (entries, vote, truncation, purge) on the write-ahead log in
//! [`crate::log`].
//!
//! This module adds an in-memory index and cache. Entries are readable when `append` returns,
//! durable when the callback runs, and then cached up to a size limit.
//!
//! Lock poisoning is ignored. Callbacks run outside the lock, so a panic leaves no partial state.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex};

use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use proto_types::lock;
use tokio::sync::oneshot;

use super::log_cache::{EntryLookup, LogCache};
use crate::data_dir::DataDir;
use crate::disk::DiskFile;
use crate::log::{
    LogError, LogHandle, LogOptions, RecordLocation, RecoveredLog, SyncTimes, WalRecord,
    WalRecordKind, WalSubmission, to_io_error,
};
use crate::raft::codec;
use crate::raft::types::{Entry, LogId, TypeConfig, Vote};
use crate::spawn::Driver;

/// Approximate size limit of a read for replication, which fills one AppendEntries request.
const LIMITED_READ_BYTES: usize = 1 << 20;

/// A coordinator's Raft log and vote. Clones share the same log. Dropping the last clone stops the
/// writer; [`RaftLogStore::close`] also waits for it to finish.
#[derive(Clone)]
pub struct RaftLogStore {
    log: LogHandle,
    memory: Arc<Mutex<LogCache>>,
}

/// The range of entries in a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogBounds {
    /// The last entry that was deleted because a snapshot covers it.
    pub purged: Option<LogId>,
    /// The last entry, or the last purged entry if the log is empty.
    pub last: Option<LogId>,
}

impl RaftLogStore {
    /// Opens the log in a data directory, truncates a torn tail and starts the writer.
    ///
    /// # Errors
    /// Fails if durable data is missing or damaged, if the log belongs to another fleet or node, or
    /// if a newer version wrote it. It never falls back to an empty log.
    pub fn open(data_dir: &DataDir, options: LogOptions, driver: Driver) -> Result<Self, LogError> {
        let (log, recovered) = LogHandle::open(data_dir.locked_log_dir(), options, driver)?;
        let memory = load(recovered, options.cache_bytes)
            .map_err(|source| undecodable_record_error(data_dir, source))?;
        Ok(Self { log, memory: Arc::new(Mutex::new(memory)) })
    }

    /// Returns the range of entries, which is needed to open the snapshot store.
    pub fn bounds(&self) -> LogBounds {
        lock(&self.memory).bounds()
    }

    /// Returns the vote and the last entry that is known to be committed, read at the same time.
    pub fn vote_and_committed(&self) -> (Option<Vote>, Option<LogId>) {
        let memory = lock(&self.memory);
        (memory.vote, memory.committed.max(memory.bounds().purged))
    }

    /// Returns the fdatasync latency statistics.
    pub fn sync_times(&self) -> SyncTimes {
        self.log.sync_times()
    }

    /// Returns the write failure that stopped the log, if any. Health checks report it.
    pub fn poisoned(&self) -> Option<String> {
        self.log.poisoned()
    }

    /// Waits until all submitted records are durable and the marker reflects that.
    ///
    /// The writer thread does this automatically. Simulations have no writer thread and call this
    /// when idle. Fails if the log is poisoned or closed.
    pub async fn settle(&self) -> Result<(), LogError> {
        self.log.settle().await
    }

    /// Stops the writer once all submitted records are durable and the marker reflects that. The
    /// data directory lock is released when all handles have been dropped as well. Fails if the log
    /// is poisoned.
    pub async fn close(&self) -> Result<(), LogError> {
        self.log.close().await
    }

    /// Applies a change and enqueues it under the same lock, so that the order on disk matches the
    /// order in memory.
    fn submit(
        &self,
        change: impl FnOnce(&mut LogCache) -> io::Result<WalSubmission>,
    ) -> io::Result<()> {
        {
            let mut memory = lock(&self.memory);
            if let Some(reason) = self.log.poisoned() {
                return Err(to_io_error(Arc::new(LogError::Poisoned { reason })));
            }
            let submission = change(&mut memory)?;
            self.log.enqueue(submission).map_err(|e| to_io_error(Arc::new(e)))?;
        }
        self.log.kick();
        Ok(())
    }

    /// Submits one record and waits until it is durable.
    async fn submit_one(
        &self,
        record: WalRecord,
        change: impl FnOnce(&mut LogCache),
    ) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        self.submit(|memory| {
            change(memory);
            Ok(WalSubmission {
                records: vec![record],
                // The caller may have dropped the receiver.
                done: Box::new(move |result| drop(sender.send(result.map(drop)))),
                begins_segment: false,
            })
        })?;
        match receiver.await {
            Ok(result) => result.map_err(to_io_error),
            Err(_) => Err(to_io_error(Arc::new(LogError::Closed))),
        }
    }

    /// Starts a new segment file, so that earlier files can be deleted as soon as their entries are
    /// purged. Use this to remove data that must not remain on disk.
    ///
    /// Returns the new file's number. [`RaftLogStore::oldest_file`] reaches that number once the
    /// earlier files are deleted.
    pub async fn begin_file(&self) -> Result<u64, io::Error> {
        let (sender, receiver) = oneshot::channel();
        self.submit(|memory| {
            // Any record would work. The commit index is written periodically anyway.
            let committed = memory.committed.as_ref();
            let payload = committed.map_or_else(Vec::new, codec::encode_log_id);
            let done = move |result: Result<Vec<RecordLocation>, _>| {
                let number = result.map(|at| at.first().map_or(0, |location| location.segment));
                // The caller may have dropped the receiver.
                drop(sender.send(number));
            };
            Ok(WalSubmission {
                records: vec![WalRecord { kind: WalRecordKind::Committed, index: 0, payload }],
                done: Box::new(done),
                begins_segment: true,
            })
        })?;
        match receiver.await {
            Ok(result) => result.map_err(to_io_error),
            Err(_) => Err(to_io_error(Arc::new(LogError::Closed))),
        }
    }

    /// Returns the number of the oldest segment file on disk.
    pub fn oldest_file(&self) -> u64 {
        self.log.oldest_segment()
    }

    /// Atomically writes a vote, appends `entries` and marks them as committed. After a crash,
    /// either the whole batch is present or none of it. The node must be stopped, and the log must
    /// have no other writer.
    ///
    /// # Errors
    /// Fails if the entries do not follow the last entry, or on an I/O error. The node must then
    /// not be started until this call has been retried.
    pub async fn append_atomically(
        &self,
        vote: Vote,
        entries: Vec<Entry>,
    ) -> Result<(), io::Error> {
        let (sender, receiver) = oneshot::channel();
        self.submit(move |memory| {
            let Some(last) = entries.last().map(|entry| entry.log_id) else {
                return Err(io::Error::new(io::ErrorKind::InvalidInput, "no entries to append"));
            };
            let record = |kind, index, payload| WalRecord { kind, index, payload };
            let mut records = vec![record(WalRecordKind::Vote, 0, codec::encode_vote(&vote))];
            records.extend(entries.iter().map(|entry| {
                let payload = codec::encode_entry(entry);
                record(WalRecordKind::Entry, entry.log_id.index, payload)
            }));
            let sizes: Vec<usize> = records.iter().skip(1).map(|r| r.payload.len()).collect();
            records.push(record(WalRecordKind::Committed, 0, codec::encode_log_id(&last)));
            memory.append(entries, sizes.into_iter())?;
            memory.vote = Some(vote);
            memory.committed = Some(last);
            // The caller may have dropped the receiver.
            let done =
                move |result: Result<Vec<RecordLocation>, _>| drop(sender.send(result.map(drop)));
            Ok(WalSubmission { records, done: Box::new(done), begins_segment: false })
        })?;
        match receiver.await {
            Ok(result) => result.map_err(to_io_error),
            Err(_) => Err(to_io_error(Arc::new(LogError::Closed))),
        }
    }

    /// Returns the unpurged entries in `[start, end)`, even if the start of the range was purged.
    /// Large ranges are returned only in part.
    pub fn unpurged_entries(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, LIMITED_READ_BYTES)
    }

    fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        enum Source {
            Cached(Entry),
            Disk(Arc<dyn DiskFile>, RecordLocation),
        }
        // Look up the files under the lock: a segment stays open as long as memory holds one of its
        // entries.
        let sources: Vec<Source> = {
            let memory = lock(&self.memory);
            let mut bytes = 0;
            let mut sources = Vec::new();
            for (found, entry_bytes) in memory.range(start, end) {
                bytes += entry_bytes;
                if !sources.is_empty() && bytes > bytes_max {
                    break;
                }
                sources.push(match found {
                    EntryLookup::Cached(entry) => Source::Cached(entry.clone()),
                    EntryLookup::OnDisk(location) => {
                        let file = self.log.file(location.segment).ok_or_else(|| {
                            io::Error::other(
                                "cannot read a Raft log entry: the log file that contains it is \
                                 not open",
                            )
                        })?;
                        Source::Disk(file, location)
                    }
                });
            }
            sources
        };
        sources
            .into_iter()
            .map(|source| match source {
                Source::Cached(entry) => Ok(entry),
                Source::Disk(file, location) => {
                    let bytes =
                        self.log.read(&*file, location).map_err(|e| to_io_error(Arc::new(e)))?;
                    codec::decode_entry(&bytes)
                        .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))
                }
            })
            .collect()
    }
}

impl RaftLogReader<TypeConfig> for RaftLogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.read(start, end, usize::MAX)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(lock(&self.memory).vote)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let entries = self.unpurged_entries(start, end)?;
        // A gap would stop the follower. If no entries are returned, it is sent a snapshot instead.
        let is_whole = entries.first().is_none_or(|first| first.log_id.index == start);
        Ok(if is_whole { entries } else { Vec::new() })
    }
}

impl RaftLogStorage<TypeConfig> for RaftLogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let bounds = self.bounds();
        Ok(LogState { last_purged_log_id: bounds.purged, last_log_id: bounds.last })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let payload = codec::encode_vote(vote);
        self.submit_one(WalRecord { kind: WalRecordKind::Vote, index: 0, payload }, |memory| {
            memory.vote = Some(*vote);
        })
        .await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        // No need to wait for durability: after a crash, the state is just replayed from slightly
        // earlier.
        lock(&self.memory).committed = committed;
        self.log.note_committed(committed.as_ref().map_or_else(Vec::new, codec::encode_log_id));
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(lock(&self.memory).committed)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        self.log.wait_for_capacity().await;
        let mut records = Vec::with_capacity(entries.len());
        for entry in &entries {
            let payload = codec::encode_entry(entry);
            if payload.len() > crate::log::RECORD_BYTES_MAX {
                let error = LogError::TooLarge { bytes: payload.len() };
                return Err(to_io_error(Arc::new(error)));
            }
            records.push(WalRecord {
                kind: WalRecordKind::Entry,
                index: entry.log_id.index,
                payload,
            });
        }
        let shared = Arc::clone(&self.memory);
        let cache_bytes = self.log.options().cache_bytes;
        let first_index = entries.first().map_or(0, |entry| entry.log_id.index);
        self.submit(move |memory| {
            let sizes = records.iter().map(|r| r.payload.len());
            let ticket = memory.append(entries, sizes)?;
            let done =
                Box::new(move |result: Result<Vec<RecordLocation>, Arc<LogError>>| match result {
                    Ok(locations) => {
                        lock(&shared).mark_written(ticket, first_index, &locations, cache_bytes);
                        callback.io_completed(Ok(()));
                    }
                    Err(error) => callback.io_completed(Err(to_io_error(error))),
                });
            Ok(WalSubmission { records, done, begins_segment: false })
        })
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let from = last_log_id.map_or(0, |id| id.index + 1);
        // The coordinator checks leaders before it follows them. This is the last line of defense.
        if let Some(committed) = lock(&self.memory).committed.filter(|id| from <= id.index) {
            return Err(io::Error::other(format!(
                "refusing to truncate the Raft log from entry {from}, because entries up to {} are \
                 committed; see docs/lost-coordinators.md#diverged-histories",
                committed.index
            )));
        }
        let record =
            WalRecord { kind: WalRecordKind::TruncateFrom, index: from, payload: Vec::new() };
        self.submit_one(record, |memory| memory.truncate_from(from)).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let payload = codec::encode_log_id(&log_id);
        let record = WalRecord { kind: WalRecordKind::Purge, index: log_id.index, payload };
        self.submit_one(record, |memory| memory.purge(log_id)).await
    }
}

/// A read-only copy of a stopped coordinator's log.
#[derive(Debug, Default)]
pub struct LogContents {
    /// The unpurged entries, in order.
    pub entries: Vec<Entry>,
    /// The last vote.
    pub vote: Option<Vote>,
    /// The last entry recorded as committed. Later entries may also be committed, because this is
    /// only written periodically.
    pub committed: Option<LogId>,
    pub bounds: LogBounds,
}

impl LogContents {
    /// Reads the log in a data directory, which may be on a [`crate::disk::ReadOnlyDisk`]. Fails
    /// for the same reasons as [`RaftLogStore::open`].
    pub fn read(data_dir: &DataDir) -> Result<Self, LogError> {
        let dir = data_dir.log_dir();
        let recovered =
            crate::log::read_only_replay(&**data_dir.disk(), &dir, data_dir.identity())?;
        Self::decode(recovered).map_err(|source| undecodable_record_error(data_dir, source))
    }

    fn decode(recovered: RecoveredLog) -> Result<Self, codec::CodecError> {
        let entries = recovered
            .entries
            .iter()
            .map(|entry| codec::decode_entry(&entry.payload))
            .collect::<Result<Vec<_>, _>>()?;
        let purged = recovered.purged.as_ref();
        let purged = purged.map(|(_, id)| codec::decode_log_id(id)).transpose()?;
        let last = entries.last().map(|entry| entry.log_id).or(purged);
        Ok(Self {
            vote: recovered.vote.as_deref().map(codec::decode_vote).transpose()?,
            committed: recovered.committed.as_deref().map(codec::decode_log_id).transpose()?,
            entries,
            bounds: LogBounds { purged, last },
        })
    }
}

/// Builds the error for a record that has a valid checksum but cannot be decoded, which means that
/// a different build wrote it.
fn undecodable_record_error(data_dir: &DataDir, source: codec::CodecError) -> LogError {
    LogError::Io {
        action: "decode a record in",
        path: data_dir.log_dir(),
        source: io::Error::new(io::ErrorKind::InvalidData, source),
    }
}

fn load(recovered: RecoveredLog, cache_bytes: usize) -> Result<LogCache, codec::CodecError> {
    let mut memory = LogCache::default();
    memory.vote = recovered.vote.as_deref().map(codec::decode_vote).transpose()?;
    let committed = recovered.committed.as_deref().map(codec::decode_log_id).transpose()?;
    if let Some((_, payload)) = &recovered.purged {
        memory.purge(codec::decode_log_id(payload)?);
    }
    for entry in recovered.entries {
        let decoded = codec::decode_entry(&entry.payload)?;
        memory.load(decoded, entry.payload.len(), entry.location, cache_bytes);
    }
    // A quorum may have committed entries that this node lost in a crash before syncing them.
    // openraft would look for them and fail to start, so clamp the commit index. The leader resends
    // them.
    let last = memory.bounds().last;
    let exists = committed.map(|id| id.index) <= last.map(|id| id.index);
    memory.committed = if exists { committed } else { last };
    Ok(memory)
}
