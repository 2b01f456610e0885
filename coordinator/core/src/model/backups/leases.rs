//! State rows for leases, which protect bundles from deletion while a backup is uploaded or read
//! (B2).

use imbl::OrdSet;
use proto_types::{BundleId, ClusterId, Epoch, LogIndex, LogTime, Sequence};

/// An upload in progress. It is active from the log entry that opens it until the entry that ends
/// it, regardless of any clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UploadLease {
    pub cluster: ClusterId,
    /// The agent's epoch.
    pub epoch: Epoch,
    /// The preceding backup, or 0 for the first backup.
    pub parent: Sequence,
    /// Log index at which the lease was opened.
    pub index: LogIndex,
    /// Duration that each renewal grants.
    pub ttl_ms: u64,
    /// Time from which the leader may propose to end the lease.
    pub expires: LogTime,
    /// The parent's bundles, which are not deleted while the lease is active.
    pub pinned: OrdSet<BundleId>,
}

/// The purpose of a read lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadPurpose {
    /// A restore.
    Restore,
    /// An export to a file.
    Export,
    /// A drill. Below `MANAGEMENT_LEVEL`, also any other read.
    Drill,
    /// A coordinator snapshot that includes bundles.
    Snapshot,
    /// Any other read, such as a diff.
    Read,
}

impl ReadPurpose {
    /// Returns the name used in messages, metrics and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Restore => "restore",
            Self::Export => "export",
            Self::Drill => "drill",
            Self::Snapshot => "snapshot",
            Self::Read => "read",
        }
    }
}

/// A read in progress, with the same lifetime rules as an [`UploadLease`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadLease {
    pub cluster: ClusterId,
    /// The backup being read.
    pub sequence: Sequence,
    pub purpose: ReadPurpose,
    /// Log index at which the lease was opened.
    pub index: LogIndex,
    /// Duration that each renewal grants.
    pub ttl_ms: u64,
    /// Time from which the leader may propose to end the lease.
    pub expires: LogTime,
    /// The backup's bundles, which are not deleted while the lease is active.
    pub pinned: OrdSet<BundleId>,
}
