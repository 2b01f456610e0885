//! The audit log in a snapshot: its closed segments as entries of the file, the rest in the state. Read
//! forward: from the fleet's beginning every segment says where the one before it ended, and the last
//! one must end where the state says.

use std::io::Read;

use coordinator_core::{AuditEntry, AuditHead, ChainError, Segment, State};
use proto_types::FleetId;

use super::reader::{damaged, unreadable};
use super::{AUDIT, SnapshotFileError};

/// Longest segment: what its form allows.
pub(super) const SEGMENT_BYTES_MAX: u64 = 2 << 20;

/// Name of a segment's entry.
pub(crate) fn entry_name(segment: u64) -> String {
    format!("{AUDIT}{segment:016x}")
}

/// What a snapshot holds of the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditFound {
    /// The last entry.
    pub head: AuditHead,
    /// Entries that are not in the file, because the coordinator that saved it lacked them.
    pub missing: u64,
}

/// Follows the log through a file.
#[derive(Debug)]
pub(super) struct Follow {
    fleet: FleetId,
    at: AuditHead,
    missing: u64,
}

impl Follow {
    pub(super) fn new(fleet: FleetId) -> Self {
        Self { fleet, at: AuditHead::first(fleet), missing: 0 }
    }

    /// The next segment of the file, each of its entries through `each`.
    pub(super) fn segment(
        &mut self,
        name: &str,
        bytes: &[u8],
        mut each: impl FnMut(&mut AuditHead, &[u8]) -> Result<(), ChainError>,
    ) -> Result<(), SnapshotFileError> {
        let bad = |what: String| damaged(name, what);
        let segment = Segment::parse(bytes).map_err(|error| bad(error.to_string()))?;
        if segment.fleet != self.fleet || name != entry_name(segment.number()) {
            return Err(bad("does not match its name".to_owned()));
        }
        match segment.previous.number.checked_sub(self.at.number) {
            Some(0) if segment.previous == self.at => {}
            Some(0) | None => return Err(bad("does not continue the previous segment".to_owned())),
            // Whether it is the true one is for what follows to say.
            Some(gap) => self.missing += gap,
        }
        self.at = segment.previous;
        for encoded in &segment.entries {
            each(&mut self.at, encoded).map_err(|error| bad(error.to_string()))?;
        }
        Ok(())
    }

    /// No more segments follow.
    pub(super) fn finish(mut self, state: &State) -> Result<AuditFound, SnapshotFileError> {
        let log = state.audit();
        // Of a fleet that has no entry yet the state knows no hash.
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
        Ok(AuditFound { head, missing: self.missing })
    }
}

/// Hands the audit log of a snapshot that [`super::inspect`] has found good to `each`, oldest first,
/// with their hashes.
///
/// # Errors
/// When the file cannot be read, or is not the one that was found good.
pub fn audit_entries(
    file: impl Read,
    state: &State,
    mut each: impl FnMut(&AuditEntry, [u8; 32]),
) -> Result<(), SnapshotFileError> {
    let Some(fleet) = state.fleet() else { return Ok(()) };
    let mut follow = Follow::new(fleet.id);
    let unpacked = zstd::Decoder::new(file).map_err(unreadable)?;
    let mut archive = tar::Archive::new(unpacked);
    for entry in archive.entries().map_err(unreadable)?.raw(true) {
        let mut entry = entry.map_err(unreadable)?;
        let name = entry.path().ok().and_then(|path| path.to_str().map(str::to_owned));
        let Some(name) = name.filter(|name| name.starts_with(AUDIT)) else { continue };
        let mut bytes = Vec::new();
        entry.by_ref().take(SEGMENT_BYTES_MAX).read_to_end(&mut bytes).map_err(unreadable)?;
        follow.segment(&name, &bytes, |at, encoded| {
            let entry = at.follow(encoded)?;
            each(&entry, at.hash);
            Ok(())
        })?;
    }
    let mut at = state.audit().base();
    for encoded in state.audit().tail() {
        let entry = at.follow(encoded).map_err(|error| damaged("state.bin", error.to_string()))?;
        each(&entry, at.hash);
    }
    Ok(())
}
