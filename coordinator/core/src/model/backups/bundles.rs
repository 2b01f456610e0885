//! State rows for bundles (the encrypted files of a backup), their storage location (disks or
//! bucket) and their objects in the bucket.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto_types::{BundleId, BundleKind, ClusterId, DekId, LeaseId, LogIndex, LogTime, NodeId};

/// Immutable bundle metadata, recorded at commit time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BundleFacts {
    pub cluster: ClusterId,
    pub kind: BundleKind,
    /// Length of the file.
    pub bytes: u64,
    /// Sorted data key IDs: the keys that encrypt the blobs of a config bundle or manifest, or the
    /// keys that a key bundle contains.
    pub dek_ids: Vec<DekId>,
    /// For a manifest or key bundle, the previous one. For wrapped keys, the key bundle that they
    /// decrypt.
    pub predecessor: Option<BundleId>,
    /// For an incremental manifest, the full manifest on which it is based.
    pub base: Option<BundleId>,
    /// For wrapped keys, the number of recovery keys that precede the one that encrypts them.
    pub recovery: u32,
}

/// A bundle that committed backups require.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BundleRow {
    /// The immutable metadata.
    pub facts: Arc<BundleFacts>,
    /// Nodes that have the bundle on stable storage, according to their latest reports.
    pub holders: BTreeSet<NodeId>,
    /// Number of backups that require the bundle.
    pub backups: u64,
    /// The generation of the bundle's object, if it is in the bucket.
    pub object: Option<LogIndex>,
    /// Whether the bundle was inline in its commit's log entry, so that Raft guarantees a quorum
    /// has it. Cleared once `holders` lists a quorum (decision 0018).
    pub in_log: bool,
    /// Whether the last report was that the object cannot be read, for example because it is archived.
    /// Use [`Self::has_unreadable_object`].
    pub read_fails: bool,
}

impl BundleRow {
    /// Returns whether the bundle has no known copy on any node or in the bucket.
    pub fn has_no_copy(&self) -> bool {
        self.holders.is_empty() && self.object.is_none() && !self.in_log
    }

    /// Returns whether the bucket has the bundle's object, but does not return its content. Unlike a
    /// lost object, it stays recorded, and is neither replaced nor deleted.
    pub const fn has_unreadable_object(&self) -> bool {
        self.read_fails && self.object.is_some()
    }

    /// Returns whether no copy can be read: the bundle is lost, or its only copy is an unreadable object.
    pub fn is_unreadable(&self) -> bool {
        self.holders.is_empty() && !self.in_log && (self.object.is_none() || self.read_fails)
    }

    /// Returns whether the bundle can be read only from disks, although it has an object.
    pub fn depends_on_disks(&self) -> bool {
        self.has_unreadable_object() && !self.is_unreadable()
    }
}

/// The storage location of bundles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum BundleLocation {
    /// On the disks of the coordinators.
    #[default]
    Disks,
    /// In the bucket that every coordinator is configured to use.
    Bucket,
}

impl BundleLocation {
    /// Returns the name used in messages, metrics and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Disks => "disks",
            Self::Bucket => "bucket",
        }
    }
}

/// The bundle storage location, and the state of any migration to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BundleLocationState {
    /// The location for the bundles of new backups.
    pub to: BundleLocation,
    /// Log index at which the location was set, or 0 if it never was.
    pub began: LogIndex,
    /// The object generation of the current or last migration to the bucket.
    pub copies: LogIndex,
    /// Whether every bundle has reached the location, so that other copies may be deleted.
    pub settled: bool,
    /// Log index of the last change to this row.
    pub changed: LogIndex,
    /// Added to the log index in the names of new objects. It is 0 unless a restore claimed the bucket.
    pub name_base: u64,
    /// Object Lock protects every object that a backup needs until this time. It is 0 if unknown.
    pub locked_until: LogTime,
}

impl BundleLocationState {
    /// Returns the name base of a fleet generation. No log reaches the next generation's base.
    pub(crate) fn name_base_of(generation: u32) -> u64 {
        u64::from(generation).saturating_mul(1_000_000_000_000)
    }
}

impl Default for BundleLocationState {
    fn default() -> Self {
        let never = LogIndex::new(0);
        Self {
            to: BundleLocation::Disks,
            began: never,
            copies: never,
            settled: true,
            changed: never,
            name_base: 0,
            locked_until: LogTime::ZERO,
        }
    }
}

/// A bucket object that no committed backup needs, because it is being uploaded or awaits deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectRow {
    /// Length of the bundle.
    pub bytes: u64,
    /// The upload lease, or `None` if the object is to be deleted.
    pub lease: Option<LeaseId>,
    /// Set if retention released it. Its deletion then waits while a snapshot needs it.
    pub pruned: Option<PrunedObject>,
}

impl ObjectRow {
    /// An object that is to be deleted regardless of snapshots.
    pub(crate) const fn unneeded(bytes: u64) -> Self {
        Self { bytes, lease: None, pruned: None }
    }
}

/// The origin of an object whose last backup was pruned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PrunedObject {
    /// The log entry that pruned it.
    pub index: LogIndex,
    /// The cluster that it belonged to.
    pub cluster: ClusterId,
    /// The kind of bundle.
    pub kind: BundleKind,
}
