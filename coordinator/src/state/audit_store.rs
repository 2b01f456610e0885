//! Reads and verifies this node's audit log. Closed segments are files; newer entries are in the
//! replicated state.
//!
//! Verification runs backward from the hash in the state. Each segment records the final hash of
//! its predecessor, so no entry is returned from a modified file. The I/O in this module is
//! blocking.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use coordinator_core::limits::AUDIT_SEGMENT_ENTRIES;
use coordinator_core::{AuditEntry, AuditHead, AuditLog, AuditSegment, ChainError};
use proto_types::{FleetId, Sha256, lock};
use storage::audit::AuditFiles;
use storage::data_dir::DataDir;
use tokio::sync::Notify;

/// Number of entries in a closed segment.
pub(crate) const ENTRIES_PER_SEGMENT: u64 = AUDIT_SEGMENT_ENTRIES as u64;

/// The reason why a segment cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AuditSegmentFault {
    #[error("the file is missing")]
    Missing,
    #[error("the file is damaged or was modified: {0}")]
    Damaged(ChainError),
    #[error("cannot read the file: {0}")]
    Io(io::Error),
}

/// An error that identifies an unreadable segment.
#[derive(Debug, thiserror::Error)]
#[error("cannot use audit log segment {segment} (entries {} to {}): {lack}", first_entry_number(*segment), last_entry_number(*segment))]
pub(crate) struct AuditSegmentError {
    pub(crate) segment: u64,
    /// The position and hash at which the segment must end.
    pub(crate) end: AuditHead,
    pub(crate) lack: AuditSegmentFault,
}

/// Returns the number of a segment's first entry.
pub(crate) const fn first_entry_number(segment: u64) -> u64 {
    segment * ENTRIES_PER_SEGMENT + 1
}

/// Returns the number of a segment's last entry.
pub(crate) const fn last_entry_number(segment: u64) -> u64 {
    (segment + 1) * ENTRIES_PER_SEGMENT
}

/// The result of verifying the whole log.
#[derive(Debug)]
pub(crate) struct AuditVerification {
    /// The hash at the requested entry, or `None` if it cannot be verified.
    pub(crate) compared: Option<AuditHead>,
    /// Number of segments that were read and found intact.
    pub(crate) segments: u64,
    /// The newest unreadable segment, if any. Earlier entries cannot be verified.
    pub(crate) problem: Option<AuditSegmentError>,
}

/// A damaged segment file that was quarantined and must be reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct QuarantinedSegment {
    pub(crate) segment: u64,
    pub(crate) what: String,
    pub(crate) aside: PathBuf,
}

/// An entry and the chain hash over it and all earlier entries.
pub(crate) type HashedAuditEntry = (AuditEntry, [u8; 32]);

/// This node's audit log. Clones share the same state.
#[derive(Debug, Clone)]
pub(crate) struct AuditStore {
    inner: Arc<AuditStoreInner>,
}

#[derive(Debug)]
struct AuditStoreInner {
    fleet: FleetId,
    files: AuditFiles,
    /// The verified end of each segment. These values never change once known.
    ends: Mutex<BTreeMap<u64, AuditHead>>,
    /// SHA-256 of each verified file, so that identical bytes need no further chain verification.
    vouched: Mutex<BTreeMap<u64, [u8; 32]>>,
    damages: Mutex<Vec<QuarantinedSegment>>,
    suspected: Notify,
}

impl AuditStore {
    pub(crate) fn new(data_dir: DataDir) -> Self {
        let inner = AuditStoreInner {
            fleet: data_dir.identity().fleet,
            files: AuditFiles::new(data_dir),
            ends: Mutex::default(),
            vouched: Mutex::default(),
            damages: Mutex::default(),
            suspected: Notify::new(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Durably writes a segment that was closed and removed from the state.
    ///
    /// During log replay the file usually exists already. If its content differs, it is quarantined
    /// first.
    pub(crate) fn write_segment(&self, segment: &AuditSegment) -> io::Result<()> {
        let number = segment.number();
        let bytes = segment.encode();
        match self.inner.files.read(number) {
            Ok(Some(found)) if found == bytes => return Ok(()),
            Ok(Some(_)) => self.quarantine(number, "its content does not match the Raft log")?,
            // Rewrite a missing or unreadable file.
            Ok(None) | Err(_) => {}
        }
        self.inner.files.put(number, &bytes)
    }

    /// Quarantines a segment's file by renaming it, and queues a report.
    pub(crate) fn quarantine(&self, segment: u64, what: &str) -> io::Result<()> {
        let aside = self.inner.files.quarantine(segment)?;
        let damage = QuarantinedSegment { segment, what: what.to_owned(), aside };
        tracing::error!(
            event = "audit_segment_damaged",
            segment,
            what,
            "quarantined a damaged audit log segment"
        );
        lock(&self.inner.damages).push(damage);
        Ok(())
    }

    /// Returns the files that were quarantined since this node started and have not been reported
    /// yet.
    pub(crate) fn unreported_quarantines(&self) -> Vec<QuarantinedSegment> {
        lock(&self.inner.damages).clone()
    }

    /// Marks a quarantined file as reported.
    pub(crate) fn mark_reported(&self, damage: &QuarantinedSegment) {
        lock(&self.inner.damages).retain(|other| other != damage);
    }

    /// Requests that all files be verified again soon, because one was found damaged.
    pub(crate) fn request_recheck(&self) {
        self.inner.suspected.notify_one();
    }

    /// Waits until a recheck is requested.
    pub(crate) async fn recheck_requested(&self) {
        self.inner.suspected.notified().await;
    }

    /// Returns a segment file's bytes without verifying them.
    pub(crate) fn raw(&self, segment: u64) -> io::Result<Option<Vec<u8>>> {
        self.inner.files.read(segment)
    }

    /// Stores a segment from another source after verifying that it ends at `end`.
    pub(crate) fn import_segment(
        &self,
        bytes: &[u8],
        end: AuditHead,
    ) -> Result<(), AuditSegmentFault> {
        let segment = AuditSegment::decode(bytes, self.inner.fleet, end)
            .map_err(AuditSegmentFault::Damaged)?;
        self.inner.files.put(segment.number(), bytes).map_err(AuditSegmentFault::Io)
    }

    fn segment(&self, segment: u64, end: AuditHead) -> Result<AuditSegment, AuditSegmentError> {
        let problem = |lack| AuditSegmentError { segment, end, lack };
        let bytes = self
            .inner
            .files
            .read(segment)
            .map_err(|error| problem(AuditSegmentFault::Io(error)))?;
        let bytes = bytes.ok_or_else(|| problem(AuditSegmentFault::Missing))?;
        let found = AuditSegment::decode(&bytes, self.inner.fleet, end)
            .map_err(|error| problem(AuditSegmentFault::Damaged(error)))?;
        if let Some(before) = segment.checked_sub(1) {
            lock(&self.inner.ends).insert(before, found.previous);
        } else if found.previous != AuditHead::first(self.inner.fleet) {
            return Err(problem(AuditSegmentFault::Damaged(ChainError::Hash { number: 0 })));
        }
        Ok(found)
    }

    /// Returns the end of a closed segment by following the chain back from the nearest known later
    /// segment.
    pub(crate) fn end_of(
        &self,
        base: AuditHead,
        segment: u64,
    ) -> Result<AuditHead, AuditSegmentError> {
        let newest = base.number / ENTRIES_PER_SEGMENT - 1;
        let known = lock(&self.inner.ends).range(segment..newest).next().map(|(n, end)| (*n, *end));
        let (mut at, mut end) = known.unwrap_or((newest, base));
        while at > segment {
            end = self.segment(at, end)?.previous;
            at -= 1;
        }
        Ok(end)
    }

    /// Verifies the closed segments for which `is_known` is false, newest first. Returns the
    /// verified segments and the first error, at which it stops.
    pub(crate) fn check_files(
        &self,
        base: AuditHead,
        is_known: impl Fn(u64) -> bool,
    ) -> (Vec<u64>, Option<AuditSegmentError>) {
        let mut read = Vec::new();
        for segment in (0..base.number / ENTRIES_PER_SEGMENT).rev() {
            if is_known(segment) {
                continue;
            }
            let end = self.end_of(base, segment);
            if let Err(problem) = end.and_then(|end| self.segment(segment, end)) {
                return (read, Some(problem));
            }
            read.push(segment);
        }
        (read, None)
    }

    /// Verifies the whole log and reports the hash at entry `compare`.
    pub(crate) fn check(&self, log: &AuditLog, compare: u64) -> AuditVerification {
        let (read, problem) = self.check_files(log.base(), |_| false);
        let compared = match &problem {
            Some(problem)
                if compare <= last_entry_number(problem.segment) && compare < log.base().number =>
            {
                None
            }
            _ => self.head_at(log, compare),
        };
        AuditVerification { compared, segments: read.len() as u64, problem }
    }

    /// Returns the position of entry `number`, if this node can verify it.
    pub(crate) fn head_at(&self, log: &AuditLog, number: u64) -> Option<AuditHead> {
        let base = log.base();
        if number > log.head().number {
            return None;
        }
        let (start, entries): (AuditHead, Vec<Arc<[u8]>>) = if number >= base.number {
            (base, log.tail().cloned().collect())
        } else {
            let segment = number / ENTRIES_PER_SEGMENT;
            let end = self.end_of(base, segment).ok()?;
            let segment = self.segment(segment, end).ok()?;
            (segment.previous, segment.entries)
        };
        let steps = usize::try_from(number.checked_sub(start.number)?).ok()?;
        Some(entries.iter().take(steps).fold(start, |at, entry| at.link(entry)))
    }

    /// Passes the entries numbered below `before` to `each`, newest first, until it returns
    /// `false`. Reads the state and at most `segments_max` files.
    ///
    /// Returns the `before` value for the next call, or 0 at the beginning of the log. Fails at the
    /// first damaged or missing segment; the entries passed until then are verified.
    pub(crate) fn visit_backward(
        &self,
        log: &AuditLog,
        before: u64,
        segments_max: usize,
        mut each: impl FnMut(HashedAuditEntry) -> bool,
    ) -> Result<u64, AuditSegmentError> {
        let base = log.base();
        let mut next = before.min(log.head().number.saturating_add(1));
        if next > base.number + 1 {
            let entries: Vec<Arc<[u8]>> = log.tail().cloned().collect();
            for hashed in with_chain_hashes(base, &entries).into_iter().rev() {
                if hashed.0.number < next {
                    next = hashed.0.number;
                    if !each(hashed) {
                        return Ok(next);
                    }
                }
            }
        }
        for _ in 0..segments_max {
            // `next` is the last entry returned, so find the segment of the entry before it.
            let Some(segment) = next.checked_sub(2).map(|index| index / ENTRIES_PER_SEGMENT) else {
                return Ok(0);
            };
            let end = self.end_of(base, segment)?;
            let found = self.segment(segment, end)?;
            for hashed in with_chain_hashes(found.previous, &found.entries).into_iter().rev() {
                if hashed.0.number < next {
                    next = hashed.0.number;
                    if !each(hashed) {
                        return Ok(next);
                    }
                }
            }
        }
        Ok(if next <= 1 { 0 } else { next })
    }

    /// Returns the verified entries of a closed segment, oldest first.
    pub(crate) fn entries_of(
        &self,
        base: AuditHead,
        segment: u64,
    ) -> Result<Vec<HashedAuditEntry>, AuditSegmentError> {
        let end = self.end_of(base, segment)?;
        let found = self.segment(segment, end)?;
        Ok(with_chain_hashes(found.previous, &found.entries))
    }

    /// Returns the verified bytes of a closed segment and their SHA-256.
    pub(crate) fn bytes_of(
        &self,
        base: AuditHead,
        segment: u64,
    ) -> Result<(Vec<u8>, [u8; 32]), AuditSegmentError> {
        if let Some(&sha256) = lock(&self.inner.vouched).get(&segment)
            && let Ok(Some(bytes)) = self.inner.files.read(segment)
            && Sha256::digest(&bytes) == sha256
        {
            return Ok((bytes, sha256));
        }
        let end = self.end_of(base, segment)?;
        let bytes = self.segment(segment, end)?.encode();
        let sha256 = Sha256::digest(&bytes);
        lock(&self.inner.vouched).insert(segment, sha256);
        Ok((bytes, sha256))
    }
}

/// Decodes already verified entries and pairs each with its chain hash.
pub(crate) fn with_chain_hashes(mut at: AuditHead, entries: &[Arc<[u8]>]) -> Vec<HashedAuditEntry> {
    entries
        .iter()
        .map_while(|entry| {
            let read = at.read_entry(entry).ok()?;
            Some((read, at.hash))
        })
        .collect()
}

#[cfg(test)]
#[path = "audit_store_tests.rs"]
mod tests;
