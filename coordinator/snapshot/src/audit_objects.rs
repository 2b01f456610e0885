//! Names and verifies the objects that hold the audit log in the bucket (`docs/formats-audit.md`).

use std::fmt;

use coordinator_core::{AuditHead, AuditLog, AuditSegment, State};
use proto::ApiError;
use proto::messages::record_signature::SignedRecord;
use proto_types::{Code, FleetId, LogTime};

use super::RestorableSnapshot;

/// The part of the log that an object holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuditObjectKind {
    /// A closed segment, which the hash chain authenticates.
    Segment,
    /// The entries after the last closed segment, signed by a coordinator.
    Tail,
}

/// The name of an audit object, which displays as its path below the bucket's prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuditObjectName {
    installation: u64,
    /// The writer's generation.
    pub generation: u32,
    /// The time on the writer's clock, so that no name is used twice.
    pub written: LogTime,
    /// The last entry.
    pub end: AuditHead,
    pub kind: AuditObjectKind,
}

/// Coordinators that keep their configs and lose their disks start another log with the same fleet
/// ID. The fleet's creation time, which a recovery preserves, keeps the logs apart.
fn installation(state: &State) -> u64 {
    state.fleet().map_or(0, |fleet| fleet.created.as_millis())
}

impl AuditObjectName {
    /// The directory of the objects, relative to the bucket's prefix.
    pub const DIRECTORY: &str = "audit";
    /// No intact object is larger.
    pub const OBJECT_BYTES_MAX: usize = 2 << 20;

    /// Returns the name for a new object of the fleet in `state`.
    pub fn new(state: &State, kind: AuditObjectKind, end: AuditHead, written: LogTime) -> Self {
        let generation = state.fleet().map_or(0, |fleet| fleet.generation);
        Self { installation: installation(state), generation, written, end, kind }
    }

    /// Returns the objects of the fleet in `state` from a listing, newest first.
    pub fn select(state: &State, paths: impl IntoIterator<Item = String>) -> Vec<Self> {
        let mut names: Vec<Self> = paths.into_iter().filter_map(|it| Self::parse(&it)).collect();
        names.retain(|name| name.installation == installation(state));
        names.sort_by_key(|name| std::cmp::Reverse((name.generation, name.written)));
        names
    }

    fn parse(path: &str) -> Option<Self> {
        let mut parts = path.split(['/', '-', '.']).skip(1);
        let (installation, generation) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let written = LogTime::from_millis(parts.next()?.parse().ok()?);
        let mut end = AuditHead { number: parts.next()?.parse().ok()?, hash: [0; 32] };
        hex::decode_to_slice(parts.next()?, &mut end.hash).ok()?;
        let kinds = [AuditObjectKind::Segment, AuditObjectKind::Tail].into_iter();
        let mut names = kinds.map(|kind| Self { installation, generation, written, end, kind });
        names.find(|name| name.to_string() == path)
    }

    /// Returns whether `bytes` are the segment that this name describes.
    pub fn is_intact_segment(&self, bytes: &[u8], state: &State) -> bool {
        state.fleet().is_some_and(|fleet| AuditSegment::decode(bytes, fleet.id, self.end).is_ok())
    }

    /// Decodes a tail. Fails unless a coordinator has signed it under a CA that `state` trusts.
    pub fn open_tail(&self, bytes: &[u8], state: &State) -> Result<AuditLog, ApiError> {
        let signed = SignedRecord::decode(&self.to_string(), bytes)?;
        let former =
            state.former_authorities().filter(|it| !it.ended).map(|it| &it.root_certificate);
        let roots = former.chain(state.authority().map(|it| &it.root_certificate)).cloned();
        let fleet = state.fleet().map_or(FleetId::ZERO, |fleet| fleet.id);
        signed.verify(roots.collect(), fleet, state.least_authority(), self.written).map_err(
            |error| {
                ApiError::new(
                    error.code(),
                    format!("{self} is not signed by a trusted coordinator"),
                )
            },
        )?;
        AuditLog::decode_tail(signed.body(), self.end)
            .map_err(|error| ApiError::new(Code::Damaged, format!("{self} is damaged: {error}")))
    }
}

impl fmt::Display for AuditObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { installation, generation, written, end, kind } = self;
        let suffix = if *kind == AuditObjectKind::Tail { "tail" } else { "segment" };
        write!(f, "{}/{installation}/{generation}-{}", Self::DIRECTORY, written.as_millis())?;
        write!(f, "-{}-{}.{suffix}", end.number, hex::encode(end.hash))
    }
}

impl RestorableSnapshot {
    /// Sets the audit log that a recovery continues. Returns the new encoded state.
    pub fn set_audit_log(&mut self, log: AuditLog) -> Vec<u8> {
        self.state = self.state.with_audit_log(log);
        self.encode_replacement(&self.state.clone())
    }
}
