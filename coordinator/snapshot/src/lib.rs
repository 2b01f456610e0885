//! The file format of a coordinator snapshot, a backup of the coordinators' own state that
//! `strongroom snapshot` writes and reads (invariant S1).
//!
//! The file is a zstd-compressed tar archive of `meta.json`, `state.bin`, `audit/<number>`,
//! `bundles/<sha256>`, `SHA256SUMS` and finally `seal.json`, without which it is invalid.
//! `docs/formats-snapshot.md` specifies the format.

mod audit;
mod audit_objects;
mod catalog;
mod damage_scan;
mod fleet_record;
mod header;
mod new_fleet;
mod partial_recovery;
mod platform;
mod reader;
mod verifying_writer;
mod writer;

use coordinator_core::{State, limits};
use proto_types::{ByteCount, Code, FleetId, Level, Sha256};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub use audit::{SnapshotAuditSummary, audit_entries, entry_name as audit_entry_name};
pub use audit_objects::{AuditObjectKind, AuditObjectName};
pub use catalog::SnapshotCatalog;
pub use coordinator_core::RecoveredCluster;
pub use header::{HEADER_FILE_BYTES, SnapshotHeader, peek_state};
pub use partial_recovery::{RestorableSnapshot, SnapshotDamage, intact_entries, salvage};
pub use platform::reopen_from_disk;
pub use reader::{
    Sha256Reader, SnapshotFileEntry, SnapshotFileSummary, SnapshotInspection, SnapshotRowCounts,
    entries, inspect,
};
pub use verifying_writer::{VerifiedSnapshot, VerifyingSnapshotWriter, WrittenSnapshot};
use writer::SnapshotArchiveWriter;

pub const META: &str = "meta.json";
pub const STATE: &str = "state.bin";
const SUMS: &str = "SHA256SUMS";
const SEAL: &str = "seal.json";
pub const BUNDLES: &str = "bundles/";
const AUDIT: &str = "audit/";
const FORMAT: &str = "strongroom snapshot";
/// Newest format version. Version 2 has no audit log segments. Up to version 3, a file that
/// includes bundles has all of them. Version 5 adds the state's feature level.
const VERSION: u32 = 5;
const VERSION_WITH_ALL_BUNDLES: u32 = 3;
const VERSION_WITHOUT_AUDIT: u32 = 2;

/// The snapshot's metadata, stored in `meta.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SnapshotFileMeta {
    format: String,
    version: u32,
    /// The feature level that a reader must support; absent before version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    level: Option<u16>,
    /// The fleet's ID.
    pub fleet: FleetId,
    /// The fleet's name.
    pub fleet_name: String,
    /// Node ID of the leader that the snapshot was read from.
    pub leader: u64,
    /// The leader's term.
    pub term: u64,
    /// The log index that a quorum confirmed before the state was captured.
    pub confirmed_index: u64,
    /// The log index of the state. It is never less than `confirmed_index`.
    pub index: u64,
    /// The state's log time, in milliseconds since the Unix epoch.
    pub log_time_ms: u64,
    /// Whether the file includes the bundles.
    pub includes_bundles: bool,
    /// The strongroom version that produced the snapshot.
    pub program: String,
    /// Node IDs of all coordinators at the time, including non-voters.
    pub nodes: BTreeSet<u64>,
}

impl SnapshotFileMeta {
    /// Builds the metadata for a snapshot of `state`. Returns `None` if the fleet is not
    /// initialized.
    pub fn new(
        state: &State,
        (leader, term): (u64, u64),
        (confirmed_index, index): (u64, u64),
        includes_bundles: bool,
        nodes: BTreeSet<u64>,
    ) -> Option<Self> {
        let fleet = state.fleet()?;
        Some(Self {
            format: FORMAT.to_owned(),
            version: VERSION,
            level: Some(state.level().get()),
            fleet: fleet.id,
            fleet_name: fleet.name.clone(),
            leader,
            term,
            confirmed_index,
            index,
            log_time_ms: state.log_time().as_millis(),
            includes_bundles,
            program: env!("CARGO_PKG_VERSION").to_owned(),
            nodes,
        })
    }
}

/// Proof that the leader kept its leadership until the last byte was read, stored in `seal.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SnapshotFileSeal {
    /// The leader's node ID.
    pub leader: u64,
    /// The leader's term.
    pub term: u64,
    /// Log index of an entry that only this leader could have appended, committed after the last
    /// byte.
    pub sealed_index: u64,
    /// The nonce in that entry, in hexadecimal.
    pub nonce: String,
    /// SHA-256 of `SHA256SUMS` as computed by the leader, in hexadecimal.
    pub sums_sha256: String,
}

impl From<proto::v1::SnapshotSeal> for SnapshotFileSeal {
    fn from(seal: proto::v1::SnapshotSeal) -> Self {
        Self {
            leader: seal.leader_id,
            term: seal.term,
            sealed_index: seal.sealed_index,
            nonce: seal.nonce,
            sums_sha256: seal.sums_sha256,
        }
    }
}

/// An error in reading, writing or validating a snapshot file.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotFileError {
    #[error("cannot {what} the snapshot: {source}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        source: std::io::Error,
    },
    #[error("not a strongroom snapshot: {what}")]
    NotASnapshot {
        /// The reason why the file was not recognized.
        what: String,
    },
    /// The format version is from a newer release or predates the first release.
    #[error("cannot read the snapshot, because it has format version {found}: {}", if *found < VERSION_WITHOUT_AUDIT {
        "no strongroom release writes or reads this version"
    } else {
        "use a newer strongroom"
    })]
    Version {
        /// The file's format version.
        found: u32,
    },
    /// The state has a feature level that this version does not support.
    #[error(
        "the snapshot was saved by a newer version of strongroom (it needs feature level {found}, \
         and this version supports up to feature level {}): use a newer strongroom",
        Level::NEWEST
    )]
    Level {
        /// The level of the state.
        found: u16,
    },
    /// The file is intact, but its state contains data that only a newer release can decode.
    #[error("the snapshot is intact, but requires a newer strongroom: {0}")]
    Newer(#[source] coordinator_core::codec::DecodeError),
    #[error("the snapshot is truncated; save it again, or use another copy")]
    CutShort,
    /// `seal.json` is missing.
    #[error(
        "the snapshot may be out of date: the coordinator did not confirm that it was still the \
         leader when it finished saving; save it again"
    )]
    Unsealed,
    /// The state exceeds the size that can be restored.
    #[error(
        "the coordinators' state is too large to restore from a snapshot: its size is {}, and the \
         limit is {}. Split the clusters across several fleets, or delete clusters that you no \
         longer need",
        ByteCount::new(*bytes),
        ByteCount::new(limits::RESTORE_BYTES_MAX)
    )]
    TooLarge {
        /// Size of the encoded state in bytes.
        bytes: u64,
    },
    /// An entry failed an integrity check.
    #[error("the snapshot is damaged: {entry} {what}; use another copy")]
    Damaged {
        /// Name of the damaged entry.
        entry: String,
        /// Description of the damage.
        what: String,
    },
}

/// The OS error code for an unreadable sector.
const EIO: i32 = 5;

impl SnapshotFileError {
    /// Returns `true` if the file is damaged, so that parts of it may still be intact. See
    /// [`salvage`].
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Io { source, .. } => source.raw_os_error() == Some(EIO),
            _ => self.code() == Code::Damaged,
        }
    }

    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Io { source, .. } if source.kind() == std::io::ErrorKind::StorageFull => {
                Code::NoSpace
            }
            Self::Io { .. } => Code::LocalIo,
            Self::Version { .. } | Self::Level { .. } | Self::Newer(_) => Code::UnsupportedVersion,
            Self::TooLarge { .. } => Code::TooLarge,
            Self::NotASnapshot { .. } | Self::CutShort | Self::Unsealed | Self::Damaged { .. } => {
                Code::Damaged
            }
        }
    }
}

/// Fails with [`SnapshotFileError::TooLarge`] if the state is too large to restore. Saving,
/// inspecting and restoring share this limit, so that every saved snapshot can be restored.
pub fn require_restorable(state_bytes: u64) -> Result<(), SnapshotFileError> {
    match state_bytes {
        bytes if bytes > limits::RESTORE_BYTES_MAX => Err(SnapshotFileError::TooLarge { bytes }),
        _ => Ok(()),
    }
}

/// The lines of `SHA256SUMS`, in entry order.
#[derive(Debug, Default)]
pub struct ChecksumList {
    text: String,
}

impl ChecksumList {
    pub fn add(&mut self, name: &str, sha256: &[u8]) {
        self.text.push_str(&format!("{}  {name}\n", hex::encode(sha256)));
    }

    /// Appends a line that is already in the format of [`Self::add`].
    fn push(&mut self, line: &str) {
        self.text.push_str(line);
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn sha256(&self) -> String {
        hex::encode(Sha256::digest(&self.text))
    }
}

#[cfg(test)]
mod audit_tests;
mod container;
#[cfg(test)]
mod tests;
