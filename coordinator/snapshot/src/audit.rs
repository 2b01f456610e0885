//! Verifies the audit log in a snapshot file.
//!
//! Closed segments are entries of the file, and the remaining audit entries are in the state. The
//! hash chain is checked from the start: each segment records where the previous one ended, and the
//! last must end at the position in the state.

use std::io::Read;

use coordinator_core::{AuditEntry, AuditHead, AuditSegment, ChainError, State};
use proto_types::FleetId;

use super::reader::{damaged, unreadable};
use super::{AUDIT, SnapshotFileError};

/// Maximum size of a segment that the format allows.
pub(super) const SEGMENT_BYTES_MAX: u64 = 2 << 20;

/// Returns the archive entry name for a segment.
pub fn entry_name(segment: u64) -> String {
    format!("{AUDIT}{segment:016x}")
}

/// Summary of the audit log in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotAuditSummary {
    /// Position of the last entry.
    pub head: AuditHead,
    /// Number of entries that are missing because the coordinator that saved the snapshot lacked
    /// them.
    pub missing: u64,
}

/// Verifies the audit log's hash chain across the segments of a file.
#[derive(Debug)]
pub(super) struct SnapshotAuditVerifier {
    fleet: FleetId,
    at: AuditHead,
    missing: u64,
}

impl SnapshotAuditVerifier {
    pub(super) fn new(fleet: FleetId) -> Self {
        Self { fleet, at: AuditHead::first(fleet), missing: 0 }
    }

    /// Verifies the file's next segment, calling `each` for every entry.
    pub(super) fn segment(
        &mut self,
        name: &str,
        bytes: &[u8],
        mut each: impl FnMut(&mut AuditHead, &[u8]) -> Result<(), ChainError>,
    ) -> Result<(), SnapshotFileError> {
        let bad = |what: String| damaged(name, what);
        let segment = AuditSegment::parse(bytes).map_err(|error| bad(error.to_string()))?;
        if segment.fleet != self.fleet || name != entry_name(segment.number()) {
            return Err(bad("does not match its name".to_owned()));
        }
        match segment.previous.number.checked_sub(self.at.number) {
            Some(0) if segment.previous == self.at => {}
            Some(0) | None => return Err(bad("does not continue the previous segment".to_owned())),
            // After a gap, only the rest of the chain can confirm that this segment is authentic.
            Some(gap) => self.missing += gap,
        }
        self.at = segment.previous;
        for encoded in &segment.entries {
            each(&mut self.at, encoded).map_err(|error| bad(error.to_string()))?;
        }
        Ok(())
    }

    /// Checks that the chain ends at the position recorded in the state.
    pub(super) fn finish(
        mut self,
        state: &State,
    ) -> Result<SnapshotAuditSummary, SnapshotFileError> {
        let log = state.audit();
        // The state has no hash while the audit log is empty.
        let is_empty = log.head().number == 0;
        let base = if is_empty { AuditHead::first(self.fleet) } else { log.base() };
        match base.number.checked_sub(self.at.number) {
            Some(0) if self.at == base => {}
            Some(0) | None => {
                return Err(damaged("audit", "does not end at the position recorded in the state"));
            }
            Some(gap) => self.missing += gap,
        }
        let head = state.audit().head();
        Ok(SnapshotAuditSummary { head, missing: self.missing })
    }
}

/// Calls `each` with every audit entry and its hash, oldest first. The snapshot must have passed
/// [`super::inspect`].
///
/// # Errors
/// Fails if the file cannot be read or differs from the one that was inspected.
pub fn audit_entries(
    file: impl Read,
    state: &State,
    mut each: impl FnMut(&AuditEntry, [u8; 32]),
) -> Result<(), SnapshotFileError> {
    let Some(fleet) = state.fleet() else { return Ok(()) };
    let mut follow = SnapshotAuditVerifier::new(fleet.id);
    let unpacked = zstd::Decoder::new(file).map_err(unreadable)?;
    let mut archive = tar::Archive::new(unpacked);
    for entry in archive.entries().map_err(unreadable)?.raw(true) {
        let mut entry = entry.map_err(unreadable)?;
        let name = entry.path().ok().and_then(|path| path.to_str().map(str::to_owned));
        let Some(name) = name.filter(|name| name.starts_with(AUDIT)) else { continue };
        let mut bytes = Vec::new();
        entry.by_ref().take(SEGMENT_BYTES_MAX).read_to_end(&mut bytes).map_err(unreadable)?;
        follow.segment(&name, &bytes, |at, encoded| {
            let entry = at.read_entry(encoded)?;
            each(&entry, at.hash);
            Ok(())
        })?;
    }
    let mut at = state.audit().base();
    for encoded in state.audit().tail() {
        let entry =
            at.read_entry(encoded).map_err(|error| damaged("state.bin", error.to_string()))?;
        each(&entry, at.hash);
    }
    Ok(())
}
