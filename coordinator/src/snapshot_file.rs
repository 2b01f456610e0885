//! A snapshot of the coordinators in one file (invariant S1): what `strongroom snapshot` writes and
//! reads. A tar under zstd of `meta.json`, `state.bin`, `audit/<number>`, `bundles/<sha256>`, `SHA256SUMS` and, last,
//! `seal.json`, without which it is no snapshot. The bytes are in `docs/formats-snapshot.md`.

mod anew;
mod audit;
mod broken;
mod catalog;
mod frames;
mod guard;
mod partial;
mod pipe;
mod proving;
mod reader;
mod unpack;
mod writer;

use std::collections::BTreeSet;

use coordinator_core::{RETENTION_LEVEL, State, limits};
use proto_types::{ByteCount, Code, FleetId, Level, Sha256};
use serde::{Deserialize, Serialize};

pub(crate) use audit::entry_name as audit_entry_name;
pub use audit::{AuditFound, audit_entries};
pub use catalog::SnapshotCatalog;
pub use coordinator_core::RecoveredCluster;
pub use partial::{Damage, Usable, salvage, whole_entries};
pub use proving::{Proof, ProvingWriter, Written};
pub(crate) use reader::Hashing;
pub use reader::{Counts, Entry, Inspection, Summary, entries, inspect};
pub use storage::disk::reopen_from_disk;
use writer::Writer;

pub(crate) const META: &str = "meta.json";
pub(crate) const STATE: &str = "state.bin";
pub(crate) const SUMS: &str = "SHA256SUMS";
pub(crate) const SEAL: &str = "seal.json";
pub(crate) const BUNDLES: &str = "bundles/";
pub(crate) const AUDIT: &str = "audit/";
const FORMAT: &str = "strongroom snapshot";
/// Version 2 has no segments of the audit log, and up to 3 a file with bundles has every one. The oldest is
/// written that can say it: older programs read that too. Version 5 adds the feature level of the state.
const VERSION: u32 = 5;
const VERSION_WITHOUT_LEVEL: u32 = 4;
const VERSION_WITH_ALL_BUNDLES: u32 = 3;
const VERSION_WITHOUT_AUDIT: u32 = 2;

/// `meta.json`: what the snapshot is of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Meta {
    format: String,
    version: u32,
    /// The feature level that a reader must support; absent before version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    level: Option<u16>,
    /// The fleet.
    pub fleet: FleetId,
    /// Its name.
    pub fleet_name: String,
    /// The leader it was read from.
    pub leader: u64,
    /// The leader's term.
    pub term: u64,
    /// The log index that a quorum confirmed before the state was taken.
    pub confirmed_index: u64,
    /// The log index the state is of; never before the confirmed one.
    pub index: u64,
    /// The state's log time, in milliseconds since 1970.
    pub log_time_ms: u64,
    /// Whether the bundles are in it.
    pub includes_bundles: bool,
    /// Version of the program that read it.
    pub program: String,
    /// The coordinators of then, voters or not.
    pub nodes: BTreeSet<u64>,
}

impl Meta {
    /// The meta of a snapshot of this state; none before there is a fleet.
    pub(crate) fn new(
        state: &State,
        (leader, term): (u64, u64),
        (confirmed_index, index): (u64, u64),
        includes_bundles: bool,
        nodes: BTreeSet<u64>,
    ) -> Option<Self> {
        let fleet = state.fleet()?;
        let version = if includes_bundles && state.bundles().any(|(_, row)| row.is_nowhere()) {
            VERSION_WITHOUT_LEVEL
        } else if state.audit().base().number > 0 {
            VERSION_WITH_ALL_BUNDLES
        } else {
            VERSION_WITHOUT_AUDIT
        };
        let meta = Self {
            format: FORMAT.to_owned(),
            version,
            level: None,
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
        };
        // Release 06320ed reads states up to this level, but not version 5.
        Some(if state.level() > RETENTION_LEVEL { meta.with_level(state.level()) } else { meta })
    }

    /// Records the state's feature level, so that older readers report a version error instead of damage.
    pub(crate) fn with_level(self, level: Level) -> Self {
        Self { version: VERSION, level: Some(level.get()), ..self }
    }
}

/// `seal.json`: that the leader led until the last byte was read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Seal {
    /// The leader.
    pub leader: u64,
    /// Its term.
    pub term: u64,
    /// The entry that only it could have appended, after the last byte.
    pub sealed_index: u64,
    /// The nonce in that entry, hexadecimal.
    pub nonce: String,
    /// SHA-256 of `SHA256SUMS` as the leader computed it, hexadecimal.
    pub sums_sha256: String,
}

impl From<proto::v1::SnapshotSeal> for Seal {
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

/// Why a file is no good snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotFileError {
    /// Reading or writing failed.
    #[error("cannot {what} the snapshot: {source}")]
    Io {
        /// What was tried.
        what: &'static str,
        /// What the system said.
        source: std::io::Error,
    },
    /// Some other file.
    #[error("not a strongroom snapshot: {what}")]
    NotASnapshot {
        /// How one can tell.
        what: String,
    },
    /// Of a newer program, or of one from before the first release.
    #[error("the snapshot has version {found}: {}", if *found < VERSION_WITHOUT_AUDIT {
        "no strongroom release writes or reads this version"
    } else {
        "use a newer strongroom"
    })]
    Version {
        /// Its version.
        found: u32,
    },
    /// The state has a feature level that this version does not support.
    #[error(
        "the snapshot was saved by a newer version of strongroom (it needs feature level {found}, \
         and this version supports up to level {}): use a newer strongroom",
        Level::NEWEST
    )]
    Level {
        /// The level of the state.
        found: u16,
    },
    /// It is as it was saved, and its state has what only a newer program knows.
    #[error("the snapshot is intact, but requires a newer strongroom: {0}")]
    Newer(#[source] coordinator_core::codec::DecodeError),
    /// Not to its end.
    #[error("the snapshot is truncated; save it again, or use another copy")]
    CutShort,
    /// No seal: nobody proved that its leader led to the end.
    #[error(
        "the snapshot has no final leader confirmation, so the leader may have changed while it \
         was saved; save it again"
    )]
    Unsealed,
    /// More than any fleet takes back.
    #[error(
        "the coordinators' state is {}, but a snapshot can only be restored up to {}; split the \
         clusters across several fleets, or delete clusters that you no longer need",
        ByteCount::new(*bytes),
        ByteCount::new(limits::RESTORE_BYTES_MAX)
    )]
    TooLarge {
        /// Bytes of the encoded state.
        bytes: u64,
    },
    /// Something in it is not as it was.
    #[error("the snapshot is damaged: {entry} {what}; use another copy")]
    Damaged {
        /// The entry.
        entry: String,
        /// What is wrong.
        what: String,
    },
}

/// What a disk answers that cannot read a sector.
const EIO: i32 = 5;

impl SnapshotFileError {
    /// Whether something of the file may be whole all the same: see [`salvage`].
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Io { source, .. } => source.raw_os_error() == Some(EIO),
            _ => self.code() == Code::Damaged,
        }
    }

    /// The stable code.
    #[must_use]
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

/// Saving, inspecting and restoring have one limit: what is saved comes back.
///
/// # Errors
/// [`SnapshotFileError::TooLarge`].
pub(crate) fn require_restorable(state_bytes: u64) -> Result<(), SnapshotFileError> {
    match state_bytes {
        bytes if bytes > limits::RESTORE_BYTES_MAX => Err(SnapshotFileError::TooLarge { bytes }),
        _ => Ok(()),
    }
}

/// Lines of `SHA256SUMS`, in the order of the entries.
#[derive(Debug, Default)]
pub(crate) struct Sums {
    text: String,
}

impl Sums {
    pub(crate) fn add(&mut self, name: &str, sha256: &[u8]) {
        self.text.push_str(&format!("{}  {name}\n", hex::encode(sha256)));
    }

    /// A line as [`Self::add`] writes it.
    fn push(&mut self, line: &str) {
        self.text.push_str(line);
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn sha256(&self) -> String {
        hex::encode(Sha256::digest(&self.text))
    }
}

#[cfg(test)]
mod audit_tests;
#[cfg(test)]
mod tests;
