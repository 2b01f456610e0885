//! The single writer of the write-ahead log. Encodes record batches as frames with one fdatasync
//! each, rotates segments, updates the marker and deletes purged segments.
//!
//! The writer is single-threaded. The `queue` module decides which thread runs it.
//!
//! Lock poisoning is harmless: every update is a single store, so a panic cannot leave partial
//! state.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use proto_types::lock;

use super::frame::{self, FRAME_HEADER_BYTES, WalFrameKind, WalRecord, WalRecordKind};
use super::marker::{WalMarker, WalMarkerSlot};
use super::segment::{self, HEADER_BYTES, RecordLocation};
use super::{LogError, LogOptions, SyncTimes, WalPosition};
use crate::disk::{Disk, DiskFile};
use crate::identity::DataDirIdentity;
use crate::spawn::Driver;

/// The segment that is currently being written.
#[derive(Debug)]
pub(super) struct ActiveSegment {
    pub(super) number: u64,
    pub(super) file: Arc<dyn DiskFile>,
    /// Offset of the next frame. Everything before it is durable.
    pub(super) offset: u64,
    /// Highest index of any entry ever written to this segment.
    pub(super) max_index: Option<u64>,
    /// Set if a crash occurred after this segment was closed but before its successor was created.
    pub(super) is_closed: bool,
}

/// A segment that has a successor.
#[derive(Debug)]
pub(super) struct ClosedSegment {
    pub(super) number: u64,
    /// Highest index of any entry ever written to this segment. The segment can be deleted once
    /// this index is purged.
    pub(super) max_index: Option<u64>,
    pub(super) file: Arc<dyn DiskFile>,
}

/// State that must survive segment deletion. It is repeated in the first frame of every segment.
#[derive(Debug, Default)]
pub(super) struct Checkpoint {
    pub(super) vote: Option<Vec<u8>>,
    pub(super) purged: Option<(u64, Vec<u8>)>,
    pub(super) committed: Option<Vec<u8>>,
}

/// Open segment files by number, shared with the readers.
pub(super) type SegmentFiles = Arc<Mutex<BTreeMap<u64, Arc<dyn DiskFile>>>>;

#[derive(Debug)]
pub(super) struct Writer {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    owner: DataDirIdentity,
    options: LogOptions,
    marker: WalMarker,
    active: ActiveSegment,
    closed: VecDeque<ClosedSegment>,
    checkpoint: Checkpoint,
    files: SegmentFiles,
    preparation: Arc<Mutex<PreallocationState>>,
    sync_times: SyncTimes,
}

/// Progress of preallocating (zero-filling) the next segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PreallocationState {
    /// Not started.
    None,
    Running,
    Ready,
    /// Not retried until the next rotation, to avoid repeatedly filling a nearly full disk.
    Failed,
}

impl Writer {
    #[expect(clippy::too_many_arguments, reason = "the parts that recovery found, named once")]
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        dir: &Path,
        owner: DataDirIdentity,
        options: LogOptions,
        marker: WalMarker,
        active: ActiveSegment,
        closed: VecDeque<ClosedSegment>,
        checkpoint: Checkpoint,
    ) -> Self {
        let files = closed.iter().map(|s| (s.number, Arc::clone(&s.file)));
        let files = files.chain([(active.number, Arc::clone(&active.file))]).collect();
        Self {
            disk,
            dir: dir.to_owned(),
            owner,
            options,
            marker,
            active,
            closed,
            checkpoint,
            files: Arc::new(Mutex::new(files)),
            preparation: Arc::new(Mutex::new(PreallocationState::None)),
            sync_times: SyncTimes::default(),
        }
    }

    /// Records that an earlier process already preallocated the next segment file.
    pub(super) fn mark_next_prepared(&mut self) {
        *lock(&self.preparation) = PreallocationState::Ready;
    }

    /// Returns the sync latency statistics.
    pub(super) fn sync_times(&self) -> SyncTimes {
        self.sync_times.clone()
    }

    /// Returns the open segment files for use by readers.
    pub(super) fn files(&self) -> SegmentFiles {
        Arc::clone(&self.files)
    }

    /// Returns whether the marker is behind the durable end of the log.
    pub(super) fn is_marker_behind(&self) -> bool {
        self.marker.mark().durable != self.end()
    }

    /// Writes `records` as one frame and syncs it. Returns the location of each record, in order.
    ///
    /// The records are durable on return. After an error, the caller must not write again.
    pub(super) fn commit(
        &mut self,
        records: &[WalRecord],
        driver: &Driver,
    ) -> Result<Vec<RecordLocation>, LogError> {
        let bytes = FRAME_HEADER_BYTES as u64
            + records.iter().map(|r| r.encoded_bytes() as u64).sum::<u64>()
            + FRAME_HEADER_BYTES as u64 // room for the end frame
            + frame::ALIGNMENT;
        let is_first = self.active.offset == HEADER_BYTES;
        if self.active.is_closed
            || (!is_first && self.active.offset + bytes > self.options.segment_bytes)
        {
            self.rotate_segment()?;
        }
        // Checking the offset also covers a crash between segment rotation and the first frame.
        let checkpoint = if self.active.offset == HEADER_BYTES {
            self.checkpoint.to_records()
        } else {
            Vec::new()
        };
        let all: Vec<&WalRecord> = checkpoint.iter().chain(records).collect();
        let start = self.end();
        let (frame, offsets) = frame::encode(WalFrameKind::Batch, start, start, &all);
        self.append(&frame)?;

        let mut locations = Vec::with_capacity(records.len());
        for (record, offset) in all.iter().zip(offsets).skip(checkpoint.len()) {
            locations.push(RecordLocation {
                segment: start.segment,
                offset: start.offset + offset as u64,
                payload_bytes: u32::try_from(record.payload.len()).expect("checked by the queue"),
            });
            self.track_record(record);
        }
        if records.iter().any(|r| r.kind == WalRecordKind::Purge) {
            self.delete_purged()?;
        }
        if records.iter().any(|r| r.kind == WalRecordKind::Vote) {
            // An entry lost to a media fault exists on other replicas, but a vote exists only here.
            // Elections are rare, so the marker is updated immediately after a vote.
            self.update_marker()?;
        }
        self.prepare_next(driver);
        Ok(locations)
    }

    /// Starts a new segment unless the active one is empty.
    pub(super) fn begin_segment(&mut self) -> Result<(), LogError> {
        if self.active.offset == HEADER_BYTES { Ok(()) } else { self.rotate_segment() }
    }

    /// Updates the marker to the durable end of the log. Called when the writer is idle.
    pub(super) fn update_marker(&mut self) -> Result<(), LogError> {
        if self.is_marker_behind() {
            let first_segment = self.marker.mark().first_segment;
            self.marker.write(WalMarkerSlot { first_segment, durable: self.end() })?;
        }
        Ok(())
    }

    fn end(&self) -> WalPosition {
        WalPosition { segment: self.active.number, offset: self.active.offset }
    }

    fn append(&mut self, frame: &[u8]) -> Result<(), LogError> {
        let path = segment::path(&self.dir, self.active.number);
        let file = &self.active.file;
        file.write_at(self.active.offset, frame).map_err(LogError::io("write", &path))?;
        self.sync_times.measure(|| file.sync_data()).map_err(LogError::io("sync", &path))?;
        self.active.offset += frame.len() as u64;
        Ok(())
    }

    fn track_record(&mut self, record: &WalRecord) {
        let payload = || record.payload.clone();
        match record.kind {
            WalRecordKind::Entry => {
                self.active.max_index = self.active.max_index.max(Some(record.index));
            }
            WalRecordKind::Vote => self.checkpoint.vote = Some(payload()),
            WalRecordKind::TruncateFrom => {}
            WalRecordKind::Purge => self.checkpoint.purged = Some((record.index, payload())),
            WalRecordKind::Committed => {
                self.checkpoint.committed = (!record.payload.is_empty()).then(payload);
            }
        }
    }

    /// Closes the active segment and switches to the next one.
    ///
    /// The end frame is durable before the next segment gets its name, and the marker points into
    /// the next segment before any frame is written to it. A missing or truncated segment is
    /// therefore always detected.
    fn rotate_segment(&mut self) -> Result<(), LogError> {
        if !self.active.is_closed {
            let start = self.end();
            let (end, _) = frame::encode(WalFrameKind::End, start, start, &[]);
            self.append(&end)?;
        }
        let number = self.active.number + 1;
        let mut preparation = lock(&self.preparation);
        let is_ready = *preparation == PreallocationState::Ready;
        if *preparation != PreallocationState::Running {
            *preparation = PreallocationState::None;
        }
        let file = if is_ready {
            segment::adopt(&*self.disk, &self.dir, number, self.owner)?
        } else {
            // Preallocation has not finished. Continue without it instead of waiting.
            segment::create(&*self.disk, &self.dir, number, self.owner)?
        };
        drop(preparation);
        self.disk.sync_dir(&self.dir).map_err(LogError::io("sync", &self.dir))?;
        lock(&self.files).insert(number, Arc::clone(&file));
        let next =
            ActiveSegment { number, file, offset: HEADER_BYTES, max_index: None, is_closed: false };
        let old = std::mem::replace(&mut self.active, next);
        self.closed.push_back(ClosedSegment {
            number: old.number,
            max_index: old.max_index,
            file: old.file,
        });
        self.update_marker()
    }

    /// Deletes leading segments that contain only purged entries. The marker is updated first, so
    /// files left behind by a crash are removed on the next open.
    fn delete_purged(&mut self) -> Result<(), LogError> {
        let Some((purged, _)) = &self.checkpoint.purged else { return Ok(()) };
        let gone = self
            .closed
            .iter()
            .take_while(|s| s.max_index.is_none_or(|index| index <= *purged))
            .count();
        if gone == 0 {
            return Ok(());
        }
        let first_segment = self.closed.get(gone).map_or(self.active.number, |s| s.number);
        self.marker.write(WalMarkerSlot { first_segment, durable: self.end() })?;
        for old in self.closed.drain(..gone).collect::<Vec<_>>() {
            lock(&self.files).remove(&old.number);
            let path = segment::path(&self.dir, old.number);
            self.disk.remove(&path).map_err(LogError::io("remove", &path))?;
        }
        Ok(())
    }

    /// Preallocates the next segment in the background. Zero-filling it in the writer would block
    /// appends for more than 100 ms.
    fn prepare_next(&self, driver: &Driver) {
        let mut preparation = lock(&self.preparation);
        if *preparation != PreallocationState::None {
            return;
        }
        *preparation = PreallocationState::Running;
        drop(preparation);
        let (disk, dir) = (Arc::clone(&self.disk), self.dir.clone());
        let (bytes, outcome) = (self.options.segment_bytes, Arc::clone(&self.preparation));
        let task = move || {
            // A failure only loses the preallocation. A full disk is reported by the next append.
            *lock(&outcome) = match segment::prepare_next(&*disk, &dir, bytes) {
                Ok(()) => PreallocationState::Ready,
                Err(error) => {
                    tracing::warn!(%error, "could not prepare the next segment of the log");
                    PreallocationState::Failed
                }
            };
        };
        match driver {
            Driver::Inline => task(),
            Driver::Thread(spawn) => {
                if let Err(error) = spawn.spawn("log-prepare", Box::new(task)) {
                    tracing::warn!(%error, "could not start a thread to prepare the next log segment");
                    *lock(&self.preparation) = PreallocationState::Failed;
                }
            }
        }
    }
}

impl Checkpoint {
    fn to_records(&self) -> Vec<WalRecord> {
        let record =
            |kind, index, payload: &Vec<u8>| WalRecord { kind, index, payload: payload.clone() };
        let vote = self.vote.iter().map(|p| record(WalRecordKind::Vote, 0, p));
        let purged = self.purged.iter().map(|(i, p)| record(WalRecordKind::Purge, *i, p));
        let committed = self.committed.iter().map(|p| record(WalRecordKind::Committed, 0, p));
        vote.chain(purged).chain(committed).collect()
    }
}
