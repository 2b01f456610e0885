//! Key management metadata. The state holds no usable secret keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::{OrdMap, Vector};
use proto_types::{BundleId, ClusterId, LogIndex, LogTime, NodeId, SigningPublicKey};

use crate::model::fleet::identity::RecoveryPublicKey;

/// Maximum number of shares in a set.
pub(crate) const SHARES_MAX: u8 = 64;

/// A recovery key that was replaced by a rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormerRecoveryKeyRow {
    /// The public parts of the key.
    pub key: RecoveryPublicKey,
    /// This key's signature over its successor, which is the next former key or the current key.
    pub signature: [u8; 64],
    /// Log time at which the rotation started.
    pub since: LogTime,
    /// Whether the rotation is complete, so that nothing is encrypted with this key.
    pub finished: bool,
    /// Log index at which the rotation was completed, until a scheduled snapshot is newer. Earlier
    /// snapshots may need this key.
    pub awaits_snapshot: Option<LogIndex>,
}

/// Wrapped keys that were replaced, and that are kept because the newest snapshot may list them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplacedWraps {
    /// The log entry that replaced them.
    pub(crate) index: LogIndex,
    pub(crate) cluster: ClusterId,
    /// The key bundle that they decrypt.
    pub(crate) key_bundle: BundleId,
}

/// The latest attestation of a share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareAttestation {
    /// Log time of the attestation.
    pub at: LogTime,
    /// Number of shares needed to reconstruct the key.
    pub threshold: u8,
    /// Number of shares in the set.
    pub total: u8,
}

/// Counters of the requested and completed key rotations of a cluster. Each starts at 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeyOrders {
    /// Number of requested cluster key rotations.
    pub kek: u64,
    /// Number of completed cluster key rotations.
    pub kek_done: u64,
    /// Number of requested data key rotations.
    pub dek: u64,
    /// Number of completed data key rotations.
    pub dek_done: u64,
}

/// The signing key history of a cluster that has started a new lineage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lineage {
    /// Former signing keys, oldest first.
    pub former: Vec<SigningPublicKey>,
    /// Time since which the current signing key has been waiting for approval.
    pub unapproved: Option<LogTime>,
}

/// All key management state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct KeyManagementState {
    /// Former recovery keys, oldest first.
    pub(crate) former: Vector<Arc<FormerRecoveryKeyRow>>,
    /// Share attestations for the current recovery key, by set and index.
    pub(crate) attests: OrdMap<([u8; 5], u8), ShareAttestation>,
    pub(crate) orders: OrdMap<ClusterId, KeyOrders>,
    pub(crate) lineages: OrdMap<ClusterId, Arc<Lineage>>,
    pub(crate) replaced: OrdMap<BundleId, ReplacedWraps>,
}

impl KeyManagementState {
    /// Releases the replaced wrapped keys that `is_released` selects.
    pub(crate) fn release_wraps(&mut self, is_released: impl Fn(&ReplacedWraps) -> bool) {
        let kept = self.replaced.iter().filter(|(_, row)| !is_released(row));
        self.replaced = kept.map(|(id, row)| (*id, *row)).collect();
    }

    /// Forgets what only the snapshots before log index `index` need.
    pub(crate) fn release_snapshots_before(&mut self, index: LogIndex) {
        self.release_wraps(|row| row.index <= index);
        for former in self.former.iter_mut() {
            if former.awaits_snapshot.is_some_and(|finished| finished <= index) {
                Arc::make_mut(former).awaits_snapshot = None;
            }
        }
    }

    /// Forgets what any earlier snapshot needs.
    pub(crate) fn release_all_snapshots(&mut self) {
        self.release_snapshots_before(LogIndex::new(u64::MAX));
    }
}

/// The erasure record for a deleted cluster's keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Erasure {
    pub cluster: ClusterId,
    /// The cluster's name.
    pub name: String,
    /// The cluster's registration time. No older data can contain its keys.
    pub registered: LogTime,
    /// The admin who requested the deletion.
    pub requested_by: String,
    /// The admin who approved the deletion.
    pub approved_by: String,
    /// Time at which the cluster was deleted.
    pub erased: LogTime,
    /// Log index of the deletion. No later entry contains any of the cluster's keys.
    pub index: LogIndex,
    /// The coordinators at the time of the deletion, with the time at which each confirmed the
    /// erasure.
    pub nodes: BTreeMap<NodeId, Option<LogTime>>,
    /// The bucket objects that contained the cluster's key bundles and wrapped keys, with their
    /// generations.
    pub objects: Vec<(LogIndex, BundleId)>,
}
