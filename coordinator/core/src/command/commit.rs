//! The command that commits a backup.

use proto_types::{BundleId, ClusterId, Epoch, LeaseId, LogIndex, LogTime, NodeId, Sequence};

use crate::model::{BundlePrefix, Completeness, DroppedBundles, SourceStatus};

/// See [`crate::Command::CommitBackup`]. Repeating the head's commit returns the same outcome. The repeat
/// may omit the added bundles.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitBackup {
    /// The agent's cluster.
    pub cluster: ClusterId,
    /// The agent's epoch.
    pub epoch: Epoch,
    /// The upload lease. Required if the content changed, unless the commit carries its bundles
    /// inline.
    pub lease: Option<LeaseId>,
    /// The new backup's sequence number, which must be the cluster's next one. The first is 1.
    pub sequence: Sequence,
    /// The head's manifest, or zero for the first backup.
    pub parent_manifest: BundleId,
    /// Time at which the agent read the sources, by the agent's clock.
    pub taken: LogTime,
    pub content: CommitContent,
    /// The backup status, with one entry per source.
    pub source_statuses: Vec<SourceStatus>,
    /// Number of restorable items in the whole backup.
    pub items: u64,
    /// Total plaintext size of the items.
    pub logical_bytes: u64,
    /// `None` below `MANAGEMENT_LEVEL`, and if it would be the default.
    pub origin: Option<CommitOrigin>,
}

/// Why a backup was taken, and which sources it did not read.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CommitOrigin {
    /// Whether a task or a policy's schedule asked for the backup.
    pub is_requested: bool,
    /// The running tasks that succeed if the backup is complete.
    pub tasks: Vec<LogIndex>,
    /// Sources that are as in the previous backup, because they were not read.
    pub skipped_sources: Vec<String>,
}

impl CommitBackup {
    /// Returns whether all added bundles are inline, so that no prior upload is needed.
    pub fn has_inline_bundles(&self) -> bool {
        match &self.content {
            CommitContent::Changed(content) => {
                let mut added = content.added.iter();
                !content.added.is_empty() && added.all(|bundle| !bundle.carried.is_empty())
            }
            CommitContent::Unchanged { .. } => false,
        }
    }

    /// Returns the total size of the inline bundles.
    pub fn inline_bytes(&self) -> u64 {
        match &self.content {
            CommitContent::Changed(content) => {
                content.added.iter().map(|bundle| bundle.carried.len() as u64).sum()
            }
            CommitContent::Unchanged { .. } => 0,
        }
    }

    /// Consumes the commit and returns its inline bundles.
    pub fn into_inline_bundles(self) -> Vec<(BundleId, Vec<u8>)> {
        match self.content {
            CommitContent::Changed(content) => content
                .added
                .into_iter()
                .filter(|bundle| !bundle.carried.is_empty())
                .map(|bundle| (bundle.id, bundle.carried))
                .collect(),
            CommitContent::Unchanged { .. } => Vec::new(),
        }
    }

    /// Returns an upper bound on the log entry's size in bytes, excluding inline bundles and
    /// the origin.
    ///
    /// `apply` rejects commits above [`crate::limits::COMMIT_BYTES_MAX`]. An agent checks this
    /// before it encrypts a repack that would drop too many bundles at once.
    pub fn entry_bytes(&self) -> u64 {
        // IDs, numbers, timestamps and field tags outside the lists take at most 224 bytes.
        let mut bytes: usize = 256;
        if let CommitContent::Changed(content) = &self.content {
            for bundle in &content.added {
                // Count the ID, length, signature and tags. A node ID is a varint of at most ten
                // bytes.
                bytes += 32 + 10 + 64 + 18 + bundle.header.len() + 10 * bundle.holders.len();
            }
            bytes += BundlePrefix::LEN * content.dropped.prefixes().len();
        }
        for status in &self.source_statuses {
            let reason = match &status.state {
                Completeness::Complete => 0,
                Completeness::Incomplete { reason } | Completeness::Failed { reason } => {
                    reason.len()
                }
            };
            bytes += 12 + status.source.len() + reason;
        }
        bytes as u64
    }
}

/// The content of a backup, relative to its parent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommitContent {
    /// The backup has a new manifest.
    Changed(ChangedContent),
    /// The backup is identical to its parent. The signature covers the
    /// [`proto_types::BackupStatement`] of this commit, with the head's manifest and key bundle.
    Unchanged {
        /// Ed25519 signature by the cluster's signing key.
        signature: [u8; 64],
    },
}

/// The bundles of a backup that differs from its parent.
///
/// The backup requires its parent's bundles, minus `dropped`, plus `added`. That set must contain
/// exactly one key bundle and its wrapped keys, the manifest, and the base of an incremental
/// manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangedContent {
    /// Bundles created for this backup.
    pub added: Vec<AddedBundle>,
    /// Bundles that the parent requires and this backup does not. Build it by collecting their IDs.
    pub dropped: DroppedBundles,
    /// The new manifest, which is among `added`.
    pub manifest: BundleId,
    /// The key bundle that decrypts the backup.
    pub key_bundle: BundleId,
    /// The wrapped keys for that key bundle.
    pub wraps: BundleId,
}

/// A bundle that a commit adds.
///
/// The receiving coordinator must fill this in from the file that it verified, never from the
/// agent's request, because `apply` cannot check that the ID and the header belong to the same
/// file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddedBundle {
    /// SHA-256 of the file.
    pub id: BundleId,
    /// Length of the file.
    pub bytes: u64,
    /// The plaintext header, exactly as signed.
    pub header: Vec<u8>,
    /// The signature of the header.
    pub signature: [u8; 64],
    /// The nodes that have the bundle on stable storage.
    pub holders: Vec<NodeId>,
    /// Whether the bundle is in the bucket under the name announced for this upload, and was read
    /// back intact.
    pub in_bucket: bool,
    /// The whole file if it is stored inline in this entry (decision 0018). Empty if the nodes or
    /// the bucket already have it.
    pub carried: Vec<u8>,
}
