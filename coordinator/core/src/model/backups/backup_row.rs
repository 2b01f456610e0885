//! State rows for committed backups ("points" in the API) and the status of each of their sources.

use imbl::OrdSet;
use proto_types::{BundleId, ClusterId, Epoch, LeaseId, LogIndex, LogTime, Sequence};

use crate::limits::CLOCK_TOLERANCE_MS;

/// The backup status of one source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceStatus {
    pub source: String,
    /// The status that the agent reported.
    pub state: Completeness,
}

/// The status in a [`SourceStatus`]. Reasons never contain item names (K1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Completeness {
    /// The source is complete, as confirmed by decrypting it again.
    Complete,
    /// The source was stored, but could not be confirmed as complete.
    Incomplete { reason: String },
    /// The source was found to be wrong or incomplete.
    Failed { reason: String },
}

/// A committed backup. It is immutable except for its wrapped keys and a wrong commit time (B3).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupRow {
    pub cluster: ClusterId,
    /// Sequence number within the cluster, starting at 1.
    pub sequence: Sequence,
    /// The preceding backup at commit time, which may have been pruned since. 0 for the first
    /// backup.
    pub parent: Sequence,
    /// The manifest. An unchanged backup uses its parent's manifest.
    pub manifest: BundleId,
    /// The full manifest on which an incremental manifest is based.
    pub base: Option<BundleId>,
    /// The key bundle that decrypts the backup.
    pub key_bundle: BundleId,
    /// The key bundle's wrapped keys. This is the only file that may be replaced, and only for the
    /// same key bundle.
    pub wraps: BundleId,
    /// Bundles that the parent did not need, sorted. Like `dropped`, it may list bundles that no
    /// longer exist.
    pub added: Vec<BundleId>,
    /// Bundles that the parent needed and this backup does not, sorted.
    pub dropped: Vec<BundleId>,
    /// All bundles required for a restore: config bundles, manifest, base manifest, key bundle and
    /// wrapped keys.
    pub needs: OrdSet<BundleId>,
    /// Time of the commit: log time, or the clocks' time while they are ahead of frozen log time.
    /// Never earlier than the parent's.
    pub committed: LogTime,
    /// Log index of the commit.
    pub index: LogIndex,
    /// The fleet's generation at the commit, which identifies the log that `index` refers to.
    pub generation: u32,
    /// Time at which the agent read the sources, by the agent's clock. It is not validated.
    pub taken: LogTime,
    /// The epoch of the agent.
    pub epoch: Epoch,
    /// The cluster's key lineage at the commit.
    pub lineage: u32,
    /// The upload lease, used to recognize an exact repeat of the commit.
    pub lease: Option<LeaseId>,
    /// The status of each source, sorted by source.
    pub source_statuses: Vec<SourceStatus>,
    /// Number of restorable items.
    pub items: u64,
    /// Total plaintext size of the items.
    pub logical_bytes: u64,
    /// Size of one replica of the added bundles.
    pub stored_bytes_added: u64,
    /// For an unchanged backup, the cluster's signature over the [`proto_types::BackupStatement`].
    /// Such a backup has no files of its own. Readers verify the signature.
    pub statement: Option<[u8; 64]>,
    /// Whether a task or a policy's schedule asked for the backup.
    pub is_requested: bool,
    /// The number at the commit, if a recovery has renumbered the backup to merge two histories.
    pub original_sequence: Option<Sequence>,
}

impl BackupRow {
    /// Returns the sequence number that the cluster signed (K3).
    pub fn signed_sequence(&self) -> Sequence {
        self.original_sequence.unwrap_or(self.sequence)
    }

    /// Returns the backup's unique position among all commits of the fleet.
    pub const fn commit_position(&self) -> (u32, LogIndex) {
        (self.generation, self.index)
    }

    /// Whether the backup was committed clearly before its agent says that it was taken. Either log
    /// time was behind, or the agent's clock was ahead.
    pub(crate) const fn is_backdated(&self) -> bool {
        self.taken.millis_since(self.committed) > CLOCK_TOLERANCE_MS
    }

    /// Whether the backup has no content: no items, or only directories and empty files.
    pub const fn is_empty(&self) -> bool {
        self.items == 0 || self.logical_bytes == 0
    }

    /// Returns whether the backup has at least one source and every source is complete. Only such
    /// backups count as good.
    pub fn is_complete(&self) -> bool {
        !self.source_statuses.is_empty()
            && self.source_statuses.iter().all(|status| status.state == Completeness::Complete)
    }
}
