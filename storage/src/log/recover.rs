//! Crash recovery for the write-ahead log: reads every segment, distinguishes a torn tail from
//! damage, and replays the records.
//!
//! The first invalid frame is a torn tail only if nothing shows that it was durable: it is in the
//! last segment, at or after the marker's position, and no later valid frame records that position
//! as durable. Anything else is damage, and opening fails.
//!
//! Data after the marker's position is rewritten before it is trusted. It was read through the page
//! cache, and after a failed fdatasync Linux keeps pages that are neither dirty nor on disk, so
//! another sync would succeed without writing them.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::frame::{self, WalFrameKind, WalRecordKind, WalRecordRef};
use super::marker::{WalMarker, WalMarkerSlot};
use super::segment::{self, HEADER_BYTES, RecordLocation};
use super::writer::{ActiveSegment, Checkpoint, ClosedSegment, Writer};
use super::{LogError, LogOptions, WalPosition};
use crate::disk::{self, Disk, DiskFile, EntryKind};
use crate::identity::DataDirIdentity;

/// The state that results from replaying a log's records.
#[derive(Debug, Default)]
pub(crate) struct RecoveredLog {
    /// The live entries, with consecutive indexes.
    pub(crate) entries: VecDeque<RecoveredEntry>,
    /// The last vote.
    pub(crate) vote: Option<Vec<u8>>,
    /// Index and log ID of the last purged entry.
    pub(crate) purged: Option<(u64, Vec<u8>)>,
    /// The last committed log ID that was saved.
    pub(crate) committed: Option<Vec<u8>>,
}

/// A live entry found during recovery.
#[derive(Debug)]
pub(crate) struct RecoveredEntry {
    /// The entry's index in the Raft log.
    pub(crate) index: u64,
    /// The payload, encoded by `raft::codec`.
    pub(crate) payload: Vec<u8>,
    /// The entry's location on disk.
    pub(crate) location: RecordLocation,
}

/// Opens a log, truncates a torn tail, and makes the rest durable. A crashed process may have left
/// data that was never synced, or whose sync failed, and that data is about to be trusted.
pub(super) fn open(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    owner: DataDirIdentity,
    options: LogOptions,
) -> Result<(Writer, RecoveredLog), LogError> {
    let ScannedLog { mut marker, leftovers, last, mut segments, recovered } =
        scan(&**disk, dir, owner)?;
    let mark = marker.mark();

    // The sync for an empty last segment's directory entry may have failed. Remove the segment so
    // that the first batch recreates it. Nothing is lost, because the marker reaches a segment
    // before any frames are written to it.
    if segments.len() > 1
        && let Some(successor) = segments.pop_back_if(|found| found.is_empty_beyond(mark))
    {
        let path = segment::path(dir, successor.number);
        disk.remove(&path).map_err(LogError::io("remove", &path))?;
    }
    for found in &segments {
        found.make_durable(dir)?;
    }
    let Some(active) = segments.pop_back() else {
        return Err(LogError::Missing { path: segment::path(dir, last) });
    };
    let end = WalPosition { segment: active.number, offset: active.end };
    marker.renew(WalMarkerSlot { first_segment: mark.first_segment, durable: end })?;
    if !active.is_closed {
        // Extend only after the truncation is durable, because the added zeros would hide it from
        // the next process.
        segment::extend(&*active.file, &segment::path(dir, active.number), options.segment_bytes)?;
    }
    // Keep a preallocated segment, because its space might be taken by the time that it is needed.
    let is_prepared = segment::is_prepared(&**disk, dir, options.segment_bytes)?;
    let prepared = is_prepared.then(|| segment::next_path(dir));
    // Remove leftovers only now. They are identified by `first_segment`, which may have existed
    // only in the page cache until the marker was rewritten.
    for path in leftovers.into_iter().filter(|path| prepared.as_ref() != Some(path)) {
        disk.remove(&path).map_err(LogError::io("remove", &path))?;
    }

    let checkpoint = Checkpoint {
        vote: recovered.vote.clone(),
        purged: recovered.purged.clone(),
        committed: recovered.committed.clone(),
    };
    let closed = segments
        .into_iter()
        .map(|found| ClosedSegment {
            number: found.number,
            max_index: found.max_index,
            file: found.file,
        })
        .collect();
    let active = ActiveSegment {
        number: active.number,
        offset: active.end,
        max_index: active.max_index,
        is_closed: active.is_closed,
        file: active.file,
    };
    let mut writer =
        Writer::new(Arc::clone(disk), dir, owner, options, marker, active, closed, checkpoint);
    if is_prepared {
        writer.mark_next_prepared();
    }
    Ok((writer, recovered))
}

/// Replays a log's records without truncating, writing or removing anything. Fails on the same
/// damage as opening the log.
pub(crate) fn read_only_replay(
    disk: &dyn Disk,
    dir: &Path,
    owner: DataDirIdentity,
) -> Result<RecoveredLog, LogError> {
    scan(disk, dir, owner).map(|scanned| scanned.recovered)
}

/// The result of scanning a whole log.
struct ScannedLog {
    marker: WalMarker,
    leftovers: Vec<PathBuf>,
    /// Number of the last segment.
    last: u64,
    segments: VecDeque<ScannedSegment>,
    recovered: RecoveredLog,
}

fn scan(disk: &dyn Disk, dir: &Path, owner: DataDirIdentity) -> Result<ScannedLog, LogError> {
    super::require(disk, dir)?;
    let marker = WalMarker::open(disk, dir)?;
    let mark = marker.mark();
    let LogDirListing { segments: numbers, leftovers } = list_log_dir(disk, dir, mark)?;
    let last = numbers.last().copied().unwrap_or(mark.durable.segment);

    let mut recovered = RecoveredLog::default();
    let mut segments = VecDeque::new();
    for number in numbers {
        let scan = SegmentScanner { disk, dir, owner, number, is_last: number == last };
        segments.push_back(scan.run(mark, &mut recovered)?);
    }
    check_continuity(dir, last, &recovered)?;
    Ok(ScannedLog { marker, leftovers, last, segments, recovered })
}

/// The files in the log directory.
struct LogDirListing {
    segments: Vec<u64>,
    /// Temporary files and purged segments.
    leftovers: Vec<PathBuf>,
}

/// Lists the segments and the leftover files. The segments must be consecutive from the marker's
/// first segment through at least the one with its durable position.
fn list_log_dir(
    disk: &dyn Disk,
    dir: &Path,
    mark: WalMarkerSlot,
) -> Result<LogDirListing, LogError> {
    let mut found = LogDirListing { segments: Vec::new(), leftovers: Vec::new() };
    for entry in disk.list(dir).map_err(LogError::io("list", dir))? {
        let number = segment::number(&entry.name);
        let is_leftover = number.is_some_and(|n| n < mark.first_segment)
            || entry.name.as_encoded_bytes().ends_with(disk::TEMPORARY_SUFFIX.as_bytes());
        if entry.kind != EntryKind::File {
            continue;
        }
        if is_leftover {
            found.leftovers.push(dir.join(&entry.name));
        } else if let Some(number) = number {
            found.segments.push(number);
        }
    }
    let last = found.segments.last().copied().unwrap_or(0).max(mark.durable.segment);
    for expected in mark.first_segment..=last {
        if found.segments.binary_search(&expected).is_err() {
            return Err(LogError::Missing { path: segment::path(dir, expected) });
        }
    }
    Ok(found)
}

/// Scans one segment.
struct SegmentScanner<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    owner: DataDirIdentity,
    number: u64,
    is_last: bool,
}

/// The result of scanning one segment.
struct ScannedSegment {
    number: u64,
    file: Arc<dyn DiskFile>,
    /// Offset at which the next frame is written.
    end: u64,
    /// Length of the invalid data after `end`, excluding trailing zeros.
    cut_bytes: u64,
    /// Whether the file ends exactly at `end`, without trailing zeros.
    is_at_end_of_file: bool,
    /// The valid bytes between the marker's position and `end`, which are not known to be durable.
    tail: Vec<u8>,
    is_closed: bool,
    max_index: Option<u64>,
}

impl ScannedSegment {
    /// Returns `true` if the segment is empty and the marker has not reached it.
    fn is_empty_beyond(&self, mark: WalMarkerSlot) -> bool {
        self.number > mark.durable.segment && self.end == HEADER_BYTES && self.cut_bytes == 0
    }

    /// Truncates a torn tail and syncs the data that the marker does not cover.
    fn make_durable(&self, dir: &Path) -> Result<(), LogError> {
        let path = segment::path(dir, self.number);
        if self.cut_bytes > 0 {
            tracing::warn!(
                file = %path.display(), offset = self.end, bytes = self.cut_bytes,
                "truncated an incomplete, unacknowledged write at the end of the log"
            );
        }
        // If the file ends here, it may have been truncated by a process whose sync then failed.
        let is_cut = self.cut_bytes > 0 || self.is_at_end_of_file;
        if is_cut && !self.is_closed {
            self.file.truncate(self.end).map_err(LogError::io("truncate", &path))?;
        }
        if !self.tail.is_empty() {
            // Rewrite the same bytes in place, so that a torn write loses nothing.
            let at = self.end - self.tail.len() as u64;
            self.file.write_at(at, &self.tail).map_err(LogError::io("write", &path))?;
        }
        if !self.tail.is_empty() || !self.is_closed {
            self.file.sync_data().map_err(LogError::io("sync", &path))?;
        }
        Ok(())
    }
}

impl SegmentScanner<'_> {
    fn run(
        &self,
        mark: WalMarkerSlot,
        recovered: &mut RecoveredLog,
    ) -> Result<ScannedSegment, LogError> {
        let path = segment::path(self.dir, self.number);
        let file: Arc<dyn DiskFile> =
            Arc::from(self.disk.open(&path).map_err(LogError::io("open", &path))?);
        let length = file.len().map_err(LogError::io("measure", &path))?;
        let mut bytes = vec![0; usize::try_from(length).expect("a segment fits into memory")];
        disk::read_exact_at(&*file, 0, &mut bytes).map_err(LogError::io("read", &path))?;
        segment::check_header(&path, &bytes, self.number, self.owner)?;

        let mut at = HEADER_BYTES;
        let mut is_closed = false;
        let mut max_index = None;
        while !is_closed {
            let position = WalPosition { segment: self.number, offset: at };
            let Some(frame) = frame::parse(rest_of(&bytes, at), position) else { break };
            for (record, offset) in &frame.records {
                if record.kind == WalRecordKind::Entry {
                    max_index = max_index.max(Some(record.index));
                }
                let location = RecordLocation {
                    segment: self.number,
                    offset: at + *offset as u64,
                    payload_bytes: u32::try_from(record.payload.len()).expect("was a u32"),
                };
                replay(recovered, *record, location).map_err(|what| LogError::Damaged {
                    path: path.clone(),
                    offset: location.offset,
                    what,
                })?;
            }
            is_closed = frame.kind == WalFrameKind::End;
            at += frame.bytes as u64;
        }

        // The valid frames end here. Check for evidence that more data was durable.
        let damaged = |what| LogError::Damaged { path: path.clone(), offset: at, what };
        let end = WalPosition { segment: self.number, offset: at };
        if !self.is_last && !is_closed {
            return Err(damaged("the segment has no end marker, but another segment follows it"));
        }
        if end < mark.durable && mark.durable.segment == self.number {
            return Err(damaged("the marker file shows that data beyond this offset was durable"));
        }
        let garbage = length_without_trailing_zeros(rest_of(&bytes, at));
        let later = frame::durable_according_to_later_frames(&bytes, self.number, at..at + garbage);
        if later.is_some_and(|durable| durable > end) {
            return Err(damaged("a later frame shows that data beyond this offset was durable"));
        }
        if is_closed && garbage > 0 {
            return Err(damaged("data follows the segment's end marker"));
        }
        let is_at_end_of_file = at == length;
        let trusted = match self.number.cmp(&mark.durable.segment) {
            Ordering::Less => at,
            Ordering::Equal => mark.durable.offset,
            Ordering::Greater => 0,
        };
        // The marker's position is not past the end, because that was rejected above.
        let tail = rest_of(&bytes, trusted);
        let tail = tail[..usize::try_from(at - trusted).unwrap_or(tail.len())].to_vec();
        Ok(ScannedSegment {
            number: self.number,
            file,
            end: at,
            cut_bytes: garbage,
            is_at_end_of_file,
            tail,
            is_closed,
            max_index,
        })
    }
}

fn rest_of(bytes: &[u8], at: u64) -> &[u8] {
    usize::try_from(at).ok().and_then(|at| bytes.get(at..)).unwrap_or_default()
}

/// Compares whole blocks first, because most of a preallocated segment is zeros.
fn length_without_trailing_zeros(mut bytes: &[u8]) -> u64 {
    while let Some(shorter) = bytes.strip_suffix(&[0; 4096]) {
        bytes = shorter;
    }
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1)
}

fn replay(
    recovered: &mut RecoveredLog,
    record: WalRecordRef<'_>,
    location: RecordLocation,
) -> Result<(), &'static str> {
    let index = record.index;
    let payload = || record.payload.to_vec();
    match record.kind {
        WalRecordKind::Entry => {
            if let Some(last) = recovered.entries.back()
                && index != last.index + 1
            {
                return Err("an entry is out of sequence");
            }
            recovered.entries.push_back(RecoveredEntry { index, payload: payload(), location });
        }
        WalRecordKind::Vote => recovered.vote = Some(payload()),
        WalRecordKind::TruncateFrom => {
            while recovered.entries.back().is_some_and(|last| last.index >= index) {
                recovered.entries.pop_back();
            }
        }
        WalRecordKind::Purge => {
            while recovered.entries.front().is_some_and(|first| first.index <= index) {
                recovered.entries.pop_front();
            }
            recovered.purged = Some((index, payload()));
        }
        WalRecordKind::Committed => {
            recovered.committed = (!record.payload.is_empty()).then(payload);
        }
    }
    Ok(())
}

/// Checks that the live entries start right after the last purged one. Earlier segments were
/// deleted on that assumption.
fn check_continuity(dir: &Path, last: u64, recovered: &RecoveredLog) -> Result<(), LogError> {
    match (&recovered.purged, recovered.entries.front()) {
        (Some((purged, _)), Some(first)) if first.index != purged + 1 => Err(LogError::Damaged {
            path: segment::path(dir, last),
            offset: 0,
            what: "entries between the last purged and the first kept one are missing",
        }),
        _ => Ok(()),
    }
}
