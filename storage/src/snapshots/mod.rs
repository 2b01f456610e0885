//! Raft snapshot files. Each is written to a temporary file, synced, verified and renamed. The two
//! newest are kept.
//!
//! The content is opaque; the header holds the [`crate::raft::types::SnapshotMeta`]. A damaged
//! newest file is always reported, and opening fails if the log no longer reaches back to the
//! previous snapshot. See `docs/formats-storage.md` for the format.

mod file_format;
mod store;
mod stored;
mod writer;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proto_types::{Code, FleetId};

use crate::disk;
use crate::identity::REJOIN;
use crate::raft::codec::CodecError;

pub use store::SnapshotStore;
pub use stored::{SnapshotReader, StoredSnapshot};
pub use writer::SnapshotWriter;

/// The snapshot format version that this build writes.
pub const SNAPSHOT_VERSION: u16 = 1;

/// SHA-256 of a snapshot's content.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SnapshotDigest(pub [u8; 32]);

impl std::fmt::Debug for SnapshotDigest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl std::fmt::Display for SnapshotDigest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// A damaged snapshot file that was quarantined (renamed) when the store was opened. It must be
/// reported as a finding even if everything else works.
#[derive(Debug, Clone)]
pub struct DamagedSnapshot {
    /// The path after renaming.
    pub path: PathBuf,
    pub error: Arc<SnapshotError>,
}

/// An error from reading or writing a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("cannot {action} the snapshot file {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("the Raft snapshot file {} is damaged ({what})", path.display())]
    Damaged {
        path: PathBuf,
        /// A description of the damage.
        what: &'static str,
    },
    #[error("the Raft snapshot file {} is damaged (cannot decode its metadata)", path.display())]
    Meta {
        path: PathBuf,
        #[source]
        source: CodecError,
    },
    /// The file was written by a newer version of strongroom.
    #[error(
        "the Raft snapshot file {} has format version {found}, but this build supports version \
         {SNAPSHOT_VERSION}: run the newer strongroom that wrote it", path.display()
    )]
    UnsupportedVersion { path: PathBuf, found: u16 },
    #[error("the Raft snapshot file {} belongs to another fleet ({found})", path.display())]
    WrongFleet { path: PathBuf, found: FleetId },
    /// The state cannot be rebuilt without this file, because the log starts after the previous
    /// snapshot.
    #[error(
        "cannot rebuild this coordinator's state: {} is missing or damaged, and the log does not \
         reach back to the previous snapshot; {REJOIN}", path.display()
    )]
    Unrecoverable {
        /// The file, or the snapshot directory if there is no file.
        path: PathBuf,
        #[source]
        source: Option<Box<SnapshotError>>,
    },
    #[error(
        "the Raft snapshot was damaged in transfer: it has digest {found}, but the sender's has \
         {expected}"
    )]
    WrongDigest { found: SnapshotDigest, expected: SnapshotDigest },
}

impl SnapshotError {
    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Io { source, .. } if disk::is_no_space(source) => Code::NoSpace,
            // Nothing was written, and no data was lost.
            Self::Io { source, .. } if disk::is_too_many_files(source) => Code::Unavailable,
            Self::Io { .. } => Code::LocalIo,
            Self::Damaged { .. } | Self::Meta { .. } | Self::Unrecoverable { .. } => Code::Damaged,
            Self::UnsupportedVersion { .. } => Code::UnsupportedVersion,
            Self::WrongFleet { .. } => Code::WrongFleet,
            Self::WrongDigest { .. } => Code::DigestMismatch,
        }
    }

    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }
}
