//! Commands that track where bundles are stored.

use proto_types::{BundleId, LeaseId, LogIndex, LogTime, NodeId};

use crate::model::BundleLocation;

/// See [`crate::Command::RecordHolders`]. `absent` is applied even if that leaves a bundle on less than a
/// quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordHolders {
    /// The node that checked its own files.
    pub node: NodeId,
    /// Bundles that the node has on stable storage. Unknown IDs are ignored.
    pub present: Vec<BundleId>,
    /// Bundles that are missing or damaged on the node.
    pub absent: Vec<BundleId>,
    /// The value of [`crate::BundleLocationState::changed`] that the node had applied when it
    /// checked. A copy reported before the latest change may have been deleted since.
    pub location: LogIndex,
}

/// See [`crate::Command::SetBundleLocation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetBundleLocation {
    /// Starts a migration. New bundles go to the destination immediately, and existing bundles are
    /// copied there.
    Begin {
        /// The destination.
        to: BundleLocation,
    },
    /// Completes the migration once every bundle is at the destination. The leader retries it until
    /// it is accepted.
    Settle {
        /// Log index at which the migration started.
        began: LogIndex,
    },
}

/// See [`crate::Command::AnnounceObject`]. Idempotent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AnnounceObject {
    /// The upload lease.
    pub lease: LeaseId,
    pub bundle: BundleId,
    /// The bundle's size.
    pub bytes: u64,
}

/// See [`crate::Command::RecordObjects`]. `absent` is applied even if that leaves a bundle without any
/// copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordObjects {
    /// Log index at which the migration started. `present` is ignored unless that migration is the
    /// current one.
    pub began: LogIndex,
    /// Bundles that are now in the bucket and were read back intact. Unknown IDs are ignored.
    pub present: Vec<BundleId>,
    /// Bundles whose object is missing or damaged.
    pub absent: Vec<BundleId>,
    /// Deleted objects, from [`crate::State::objects_to_delete`].
    pub gone: Vec<(LogIndex, BundleId)>,
}

/// See [`crate::Command::RecordReadability`]. Bundles without an object are ignored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordReadability {
    /// Bundles whose object is archived, or persistently fails to be read.
    pub unreadable: Vec<BundleId>,
    /// Bundles whose object was read intact again.
    pub readable: Vec<BundleId>,
}

/// See [`crate::Command::RecordLocks`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordLocks {
    /// The log index at which the move to this bucket began.
    pub began: LogIndex,
    /// The earliest end of a lock, or 0 if it is unknown.
    pub until: LogTime,
}
