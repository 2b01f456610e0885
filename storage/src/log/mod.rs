//! A segmented write-ahead log for the Raft log and vote, with a single writer, group commit and
//! one fdatasync per batch.
//!
//! It stores opaque records, and `raft::log_store` adapts it to openraft. Decision 0001 explains
//! why it is a custom implementation, and `docs/formats-storage.md` specifies the format.
//!
//! After any crash, either all acknowledged data is present or opening the log fails. A torn tail
//! is truncated. Damage at or before the last known durable position is an error that states the
//! file, the offset and the remedy.

mod frame;
mod marker;
mod queue;
mod recover;
mod segment;
mod sync_times;
mod writer;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proto_types::{Code, FleetId, NodeId};

use crate::disk::{self, Disk, DiskLock};
use crate::identity::{DataDirIdentity, REJOIN};

pub(crate) use frame::{WalRecord, WalRecordKind};
pub(crate) use queue::{LogHandle, WalSubmission, to_io_error};
pub(crate) use recover::{RecoveredLog, read_only_replay};
pub(crate) use segment::RecordLocation;
pub use sync_times::{SyncLatencyStats, SyncTimes};

/// The format version of segments, frames and the marker.
pub const LOG_VERSION: u8 = 1;

/// Maximum size of a record. It is far above that of any real Raft entry.
pub const RECORD_BYTES_MAX: usize = 16 << 20;

/// Tuning options for the log. Coordinators use the defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogOptions {
    /// Size of a segment file. It is zero-filled in advance, so that an append changes no metadata.
    pub segment_bytes: u64,
    /// Size of the in-memory entry cache for readers, in addition to entries that are not yet
    /// durable.
    pub cache_bytes: usize,
    /// Appends wait while more than this many bytes are not yet durable.
    pub unflushed_bytes_max: usize,
    /// Maximum number of bytes of queued records to combine into one batch.
    pub batch_bytes_max: usize,
    /// Time without new records, in milliseconds, after which the log is idle and the marker is
    /// updated. It is long enough that the extra sync does not delay a steady trickle of appends.
    pub idle_millis: u64,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 16 << 20,
            cache_bytes: 8 << 20,
            unflushed_bytes_max: 16 << 20,
            batch_bytes_max: 1 << 20,
            idle_millis: 10,
        }
    }
}

/// The directory of a log, locked against other processes.
pub(crate) struct LogDir {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) path: PathBuf,
    pub(crate) owner: DataDirIdentity,
    pub(crate) _lock: Arc<dyn DiskLock>,
}

/// A position in the log files. Positions sort in write order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct WalPosition {
    /// The segment number, starting at 1.
    pub segment: u64,
    /// Byte offset within the segment file.
    pub offset: u64,
}

/// An error in reading or writing the log.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// A file system operation failed.
    #[error("cannot {action} the log file {}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The affected path.
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// Data that was durable is corrupt.
    #[error("the log file {} is damaged at byte {offset} ({what}); {REJOIN}", path.display())]
    Damaged {
        path: PathBuf,
        /// Offset of the first invalid byte.
        offset: u64,
        /// Description of the damage.
        what: &'static str,
    },
    /// A required file or directory is missing.
    #[error("part of the Raft log is missing: {}; {REJOIN}", path.display())]
    Missing { path: PathBuf },
    /// A segment belongs to another fleet or node.
    #[error(
        "the Raft log file {} was written by coordinator {found_node} of fleet {found_fleet}: it \
         does not belong in this data directory", path.display()
    )]
    WrongIdentity {
        path: PathBuf,
        /// The fleet ID in the segment's header.
        found_fleet: FleetId,
        /// The node ID in the segment's header.
        found_node: NodeId,
    },
    /// The file was written by a newer release.
    #[error(
        "the log file {} has format version {found}, but this build supports version \
         {LOG_VERSION}: run the newer strongroom that wrote it", path.display()
    )]
    UnsupportedVersion {
        path: PathBuf,
        /// The file's format version.
        found: u8,
    },
    #[error("a record of {bytes} bytes exceeds the log's limit of {RECORD_BYTES_MAX}")]
    TooLarge { bytes: usize },
    /// An earlier write or sync failed. The state of the disk is unknown, so all further writes are
    /// rejected.
    #[error(
        "the Raft log is read-only after a failed write ({reason}): repair the disk, then restart \
         the coordinator"
    )]
    Poisoned {
        /// The first failure.
        reason: String,
    },
    #[error("the log is closed")]
    Closed,
}

impl LogError {
    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Io { source, .. } if disk::is_no_space(source) => Code::NoSpace,
            Self::Io { .. } | Self::Poisoned { .. } => Code::LocalIo,
            Self::Damaged { .. } | Self::Missing { .. } => Code::Damaged,
            Self::WrongIdentity { .. } => Code::WrongFleet,
            Self::UnsupportedVersion { .. } => Code::UnsupportedVersion,
            Self::TooLarge { .. } => Code::TooLarge,
            Self::Closed => Code::Unavailable,
        }
    }

    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }
}

/// Creates an empty log, removing any files from an earlier attempt. It must be called only while
/// initializing a data directory, from which nothing can have been acknowledged.
pub(crate) fn create(disk: &dyn Disk, dir: &Path, owner: DataDirIdentity) -> Result<(), LogError> {
    for entry in disk.list(dir).map_err(LogError::io("list", dir))? {
        let path = dir.join(&entry.name);
        disk.remove(&path).map_err(LogError::io("remove", &path))?;
    }
    segment::create(disk, dir, 1, owner)?;
    marker::create(disk, dir)?;
    disk.sync_dir(dir).map_err(LogError::io("sync", dir))
}

/// Returns `true` if any record was ever written to the log. An interrupted creation never gets
/// that far.
pub(crate) fn was_used(disk: &dyn Disk, dir: &Path) -> Result<bool, LogError> {
    if !disk.exists(dir).map_err(LogError::io("check for", dir))? {
        return Ok(false);
    }
    for entry in disk.list(dir).map_err(LogError::io("list", dir))? {
        let path = dir.join(&entry.name);
        let has_frames = match segment::number(&entry.name) {
            None => false,
            Some(1) => {
                let bytes = disk::read_file(disk, &path).map_err(LogError::io("read", &path))?;
                bytes.iter().skip(segment::HEADER_BYTES as usize).any(|byte| *byte != 0)
            }
            Some(_) => true,
        };
        if has_frames {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Checks that a log exists, without reading it.
pub(crate) fn require(disk: &dyn Disk, dir: &Path) -> Result<(), LogError> {
    let marker = marker::path(dir);
    for path in [dir, &marker] {
        if !disk.exists(path).map_err(LogError::io("check for", path))? {
            return Err(LogError::Missing { path: path.to_owned() });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
