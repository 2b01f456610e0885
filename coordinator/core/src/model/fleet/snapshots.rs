//! State rows for saved coordinator snapshots (backups of the coordinators' own state), and for a
//! restore of one that is in progress.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use proto_types::{LeaseId, LogIndex, LogTime, NodeId};

/// A snapshot restore in progress.
#[derive(Clone, PartialEq, Eq)]
pub struct SnapshotRestoreRow {
    /// The restore ID. It acts as the upload lease for the restore's bundles.
    pub id: LeaseId,
    /// Log index at which the restore started.
    pub index: LogIndex,
    /// Log time at which the restore started.
    pub begun: LogTime,
    /// SHA-256 of the whole encoded state.
    pub state_sha256: [u8; 32],
    /// Length of the whole encoded state.
    pub state_bytes: u64,
    /// The coordinators of the snapshot's fleet.
    pub nodes: BTreeSet<NodeId>,
    /// The chunks received so far, in order.
    pub pieces: imbl::Vector<Arc<[u8]>>,
    /// Total size of `pieces`.
    pub received: u64,
}

impl fmt::Debug for SnapshotRestoreRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Restore({}, {} of {} bytes)", self.id, self.received, self.state_bytes)
    }
}

/// A snapshot that a user saved with `snapshot save`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ManualSnapshot {
    /// The log index of its state.
    pub index: LogIndex,
    /// Log time when it was saved.
    pub saved: LogTime,
}

/// The result of a scheduled snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SnapshotRow {
    /// The scheduled time.
    pub due: LogTime,
    /// Log time at which the result was recorded.
    pub ended: LogTime,
    /// The target's URL, without credentials.
    pub target: String,
    /// The snapshot's name at the target, or empty if it failed before it had one.
    pub name: String,
    /// Log index of the snapshot's state.
    pub index: LogIndex,
    /// The leader's term.
    pub term: u64,
    pub bytes: u64,
    /// Milliseconds from the start until the snapshot was read back.
    pub took_ms: u64,
    /// SHA-256 hash of the file as read back from the target, or `None` if the snapshot failed.
    pub sha256: Option<[u8; 32]>,
    /// The error message, or empty on success. Never contains an item name (K1).
    pub problem: String,
}

impl SnapshotRow {
    /// Returns whether the snapshot was read back from its target and verified.
    pub const fn is_good(&self) -> bool {
        self.sha256.is_some()
    }
}
