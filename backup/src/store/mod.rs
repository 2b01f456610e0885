//! Abstraction over where a backup's encrypted bundles are stored: the coordinators, or an export
//! file that needs no coordinator (invariant A1).
//!
//! A store's data and metadata are untrusted. Readers rely only on what signatures, hashes and keys
//! verify.

mod decrypt;
pub(crate) mod error;
mod fleet;
mod lease;
mod prefetch;
mod range_extractor;
mod read;
mod read_ahead;
mod salvage;

use std::collections::BTreeSet;
use std::sync::Arc;

use bundle::OpenError;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use proto::ApiError;
use proto::env::BoxFuture;
use proto_types::{
    BackupId, BackupStatement, BundleId, BundleKind, ClusterId, Code, Epoch, FleetId, LogTime,
    ParseIdError, Sequence, SigningPublicKey, check_cluster_name,
};
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;

pub use decrypt::EncryptedRange;
pub use fleet::{FleetBackupStore, hold};
pub use lease::LeaseHandle;
pub(crate) use range_extractor::RangeExtractor;
pub use read::{ByteRange, coalesce};
pub(crate) use read::{ChannelReader, RangeRead, read_all};
pub(crate) use read_ahead::{ReadAhead, bundle_ranges};
pub use salvage::salvage;

pub use crate::store::error::StoreError;

/// Selects one of a cluster's backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupSelector {
    /// The newest backup.
    Newest,
    /// The newest backup committed at or before this time.
    At(LogTime),
    /// The backup with this sequence number.
    Sequence(Sequence),
}

/// A store's claim about a backup's position among the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecencyClaim {
    /// No newer backup exists.
    Newest,
    /// No newer backup was committed at or before this time.
    At(LogTime),
    /// No claim: it is the backup that was requested.
    Exactly,
}

impl BackupSelector {
    /// Returns the claim that a response to this selector implies.
    pub const fn offered_as(self) -> RecencyClaim {
        match self {
            Self::Newest => RecencyClaim::Newest,
            Self::At(time) => RecencyClaim::At(time),
            Self::Sequence(_) => RecencyClaim::Exactly,
        }
    }

    /// Returns whether a backup satisfies the selector.
    fn is_met_by(self, info: &BackupInfo) -> bool {
        match self {
            Self::Newest => true,
            Self::At(time) => info.committed_ms <= time,
            Self::Sequence(sequence) => info.sequence == sequence,
        }
    }
}

/// The status of one source in a backup, as reported by the coordinators or an export file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceStatusInfo {
    /// Name of the source.
    pub source: String,
    /// "proved", "unproved" or "failed".
    pub state: String,
    /// The reason, if the source is not complete.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

/// A bundle that a backup needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BundleEntry {
    pub id: BundleId,
    /// `config`, `key`, `manifest` or `wraps`.
    pub kind: String,
    /// Length of the file in bytes.
    pub bytes: u64,
}

/// A backup's metadata as reported by its store. None of it is encrypted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupInfo {
    pub fleet: FleetId,
    pub cluster: ClusterId,
    pub cluster_name: String,
    pub sequence: Sequence,
    /// The number that the cluster signed, if a recovery of the coordinators has renumbered the
    /// backup to merge two histories.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original_sequence: Option<Sequence>,
    pub manifest: BundleId,
    /// The base manifest, if the manifest is a delta.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base: Option<BundleId>,
    /// The key bundle that decrypts the backup.
    pub key_bundle: BundleId,
    /// The wrapped keys of that key bundle.
    pub wraps: BundleId,
    /// Commit time in log time milliseconds.
    pub committed_ms: LogTime,
    /// Time at which the agent read the sources, in milliseconds by the agent's clock.
    pub taken_ms: LogTime,
    /// The agent's epoch.
    pub epoch: Epoch,
    /// The key lineage.
    pub lineage: u32,
    /// Number of items.
    pub items: u64,
    /// Total size of the items.
    pub logical_bytes: u64,
    /// Encrypted bytes that this backup added.
    pub added_bytes: u64,
    /// The cluster's signature over the [`BackupStatement`] that this backup equals its predecessor,
    /// as 64 hex-encoded bytes. Such a backup has no manifest of its own.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "hex_signature")]
    pub statement: Option<[u8; 64]>,
    /// The status of each source.
    pub proofs: Vec<SourceStatusInfo>,
    /// All bundles that the backup needs.
    pub bundles: Vec<BundleEntry>,
}

/// Serializes an optional signature as hex.
mod hex_signature {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(
        signature: &Option<[u8; 64]>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        match signature {
            Some(signature) => serializer.serialize_str(&hex::encode(signature)),
            None => serializer.serialize_none(),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<[u8; 64]>, D::Error> {
        let text = String::deserialize(deserializer)?;
        let mut signature = [0; 64];
        hex::decode_to_slice(text, &mut signature).map_err(serde::de::Error::custom)?;
        Ok(Some(signature))
    }
}

impl BackupInfo {
    /// Returns the backup's ID, such as `harbour@12`.
    pub fn id(&self) -> BackupId {
        BackupId::new(&self.cluster_name, self.sequence)
    }

    /// Returns whether any source is complete. None is while the signing key is waiting for approval.
    pub fn has_complete_source(&self) -> bool {
        self.proofs.iter().any(|status| status.state == "proved")
    }

    /// Returns whether this was converted from a server's own snapshot or export, or is a safety file
    /// from the restore of one. It then belongs to no fleet.
    pub fn is_server_file(&self) -> bool {
        self.fleet == FleetId::ZERO
    }

    /// Returns whether the backup equals its predecessor and has no manifest of its own.
    pub const fn is_unchanged(&self) -> bool {
        self.statement.is_some()
    }

    /// Checks that a manifest written for backup `encrypted_for` belongs to this backup. Either it
    /// is the backup's own, or `signer` has stated that the backup is unchanged from it (invariant
    /// K3).
    pub fn check_manifest(
        &self,
        encrypted_for: Sequence,
        signer: &SigningPublicKey,
    ) -> Result<(), OpenError> {
        let sequence = self.original_sequence.unwrap_or(self.sequence);
        let Some(signature) = &self.statement else {
            let (expected, found) = (sequence, encrypted_for);
            return if found == expected {
                Ok(())
            } else {
                Err(OpenError::WrongSequence { expected, found })
            };
        };
        let statement = BackupStatement {
            fleet: self.fleet,
            cluster: self.cluster,
            lineage: self.lineage,
            sequence,
            epoch: self.epoch,
            taken: self.taken_ms,
            manifest: self.manifest,
            key_bundle: self.key_bundle,
        };
        if encrypted_for < sequence && statement.is_signed_by(signer, signature) {
            Ok(())
        } else {
            Err(OpenError::BadStatement { since: encrypted_for })
        }
    }

    /// Returns a bundle's entry, or [`StoreError::NotListed`] if the backup does not list it.
    pub fn bundle(&self, id: BundleId) -> Result<&BundleEntry, StoreError> {
        self.bundles.iter().find(|entry| entry.id == id).ok_or(StoreError::NotListed(id))
    }

    /// Converts a coordinator's response.
    ///
    /// Fails on an invalid ID or cluster name. The name is validated because it becomes part of
    /// file names.
    pub fn from_wire(fleet: FleetId, backup: proto::v1::Point) -> Result<Self, StoreError> {
        check_cluster_name(&backup.cluster_name)?;
        let source_statuses = backup.proofs.iter().map(SourceStatusInfo::from_wire).collect();
        let bundles = backup
            .bundles
            .into_iter()
            .map(|info| {
                let id = BundleId::from_slice(&info.bundle_id)?;
                Ok(BundleEntry { id, kind: info.kind, bytes: info.bytes })
            })
            .collect::<Result<_, ParseIdError>>()?;
        let statement = match &backup.statement_signature[..] {
            [] => None,
            signature => Some(signature.try_into().map_err(|_| StoreError::Statement)?),
        };
        let base = if backup.base_manifest_id.is_empty() {
            None
        } else {
            Some(BundleId::from_slice(&backup.base_manifest_id)?)
        };
        Ok(Self {
            fleet,
            cluster: ClusterId::from_slice(&backup.cluster_id)?,
            cluster_name: backup.cluster_name,
            sequence: Sequence::new(backup.sequence),
            // Renumbering only raises a number.
            original_sequence: Some(backup.original_sequence)
                .filter(|original| (1..backup.sequence).contains(original))
                .map(Sequence::new),
            manifest: BundleId::from_slice(&backup.manifest_id)?,
            base: base.filter(|id| !id.is_zero()),
            key_bundle: BundleId::from_slice(&backup.key_bundle_id)?,
            wraps: BundleId::from_slice(&backup.wraps_id)?,
            committed_ms: LogTime::from_millis(backup.committed_ms),
            taken_ms: LogTime::from_millis(backup.taken_ms),
            epoch: Epoch::new(backup.epoch),
            lineage: backup.lineage,
            items: backup.items,
            logical_bytes: backup.logical_bytes,
            added_bytes: backup.added_bytes,
            statement,
            proofs: source_statuses,
            bundles,
        })
    }
}

impl SourceStatusInfo {
    fn from_wire(status: &proto::v1::SourceProof) -> Self {
        use proto::v1::ProofState;
        let state = match status.state() {
            ProofState::Proved => "proved",
            ProofState::Unproved | ProofState::Unspecified => "unproved",
            ProofState::Failed => "failed",
        };
        Self {
            source: status.source.clone(),
            state: state.to_owned(),
            reason: status.reason.clone(),
        }
    }
}

/// Read access to one backup, wherever it is stored.
pub trait BackupStore: Send + Sync + 'static {
    /// Returns the backup's metadata.
    fn backup(&self) -> &BackupInfo;

    /// Returns the store's claim about newer backups.
    fn offered_as(&self) -> RecencyClaim;

    /// Returns whether the store claims to hold a safety file.
    fn is_safety_file(&self) -> bool {
        false
    }

    /// Returns the bundles that are known to be damaged. Their intact parts can still be read.
    fn damaged(&self) -> &BTreeSet<BundleId> {
        static NONE: BTreeSet<BundleId> = BTreeSet::new();
        &NONE
    }

    /// Streams `length` bytes of a bundle, starting at `offset`. A length of 0 reads to the end.
    fn read(
        &self,
        bundle: BundleId,
        offset: u64,
        length: u64,
    ) -> BoxStream<'_, Result<Bytes, StoreError>>;

    /// Like [`Self::read`], for a caller that authenticates the data, so the store need not verify it. If
    /// it is damaged, the caller repeats the read with [`Self::read`].
    fn read_unverified(
        &self,
        bundle: BundleId,
        offset: u64,
        length: u64,
    ) -> BoxStream<'_, Result<Bytes, StoreError>> {
        self.read(bundle, offset, length)
    }

    /// Announces the next reads, so that the store can request the small ones together.
    fn prefetch(&self, _ranges: &[ByteRange]) {}

    /// Reserves the memory for a large read-ahead window, if the store is remote and its reader can
    /// afford one.
    fn reserve_large_window(&self) -> Option<OwnedSemaphorePermit> {
        None
    }

    /// Reports that a bundle was damaged, so that the next read uses another copy and the damaged
    /// one is repaired if possible.
    fn report_damaged(&self, bundle: BundleId) -> BoxFuture<'_, ()>;

    /// Protects the backup from deletion until the given log time. Only coordinators support this.
    fn hold(&self, _until: LogTime) -> BoxFuture<'_, Result<(), StoreError>> {
        let refused = ApiError::new(
            Code::InvalidArgument,
            "cannot place a hold on this backup: only backups stored by coordinators support \
             holds",
        );
        Box::pin(async move { Err(refused.into()) })
    }

    /// Returns the store's read lease, if it has one. Dropping the store releases the lease.
    fn lease(&self) -> Option<&LeaseHandle> {
        None
    }
}

/// A shared handle to a store.
pub type SharedStore = Arc<dyn BackupStore>;

/// Maximum number of copies to try. A copy may have been corrupted since its coordinator last
/// verified it.
pub(crate) const COPIES_TRIED_MAX: u32 = 3;
/// Maximum size of a manifest, key bundle or wrapped keys file held in memory, enough for a few
/// million items.
const MEMORY_BYTES_MAX: u64 = 512 << 20;

/// Reads a small bundle of the same cluster that the store's backup does not need, and so does not
/// list.
pub(crate) async fn read_unlisted(
    store: &dyn BackupStore,
    id: BundleId,
) -> Result<Vec<u8>, StoreError> {
    let mut tries = 1;
    loop {
        let mut found = Vec::new();
        let mut stream = store.read(id, 0, 0);
        while let Some(chunk) = stream.next().await {
            found.extend_from_slice(&chunk?);
            let (bytes, limit) = (found.len() as u64, MEMORY_BYTES_MAX);
            if bytes > limit {
                return Err(StoreError::TooLarge { id, kind: "unlisted", bytes, limit });
            }
        }
        // If no copy is intact, decryption reports the error.
        if BundleId::of(&found) == id || tries == COPIES_TRIED_MAX {
            return Ok(found);
        }
        tracing::warn!(bundle = %id, "a copy of the bundle is damaged; reading another copy");
        tries += 1;
        drop(stream);
        store.report_damaged(id).await;
    }
}

/// Reads a small bundle into memory.
#[proto::boxed]
pub async fn read_small(
    store: &dyn BackupStore,
    id: BundleId,
    kind: BundleKind,
) -> Result<Vec<u8>, StoreError> {
    replace_if_damaged(store, id, read_first_copy(store, id, kind).await?).await
}

/// Reads a small bundle without checking it. Pass the result to [`replace_if_damaged`].
pub(crate) async fn read_first_copy(
    store: &dyn BackupStore,
    id: BundleId,
    kind: BundleKind,
) -> Result<Vec<u8>, StoreError> {
    let bytes = store.backup().bundle(id)?.bytes;
    if bytes > MEMORY_BYTES_MAX {
        let limit = MEMORY_BYTES_MAX;
        return Err(StoreError::TooLarge { id, kind: kind.as_str(), bytes, limit });
    }
    read_all(store, id, 0, bytes).await
}

/// Returns `found` if it is intact, or else another copy of the bundle. Each attempt moves on to
/// the next coordinator, so concurrent calls could skip the one that has an intact copy.
pub(crate) async fn replace_if_damaged(
    store: &dyn BackupStore,
    id: BundleId,
    mut found: Vec<u8>,
) -> Result<Vec<u8>, StoreError> {
    let bytes = found.len() as u64;
    for _ in 1..COPIES_TRIED_MAX {
        if BundleId::of(&found) == id {
            break;
        }
        tracing::warn!(bundle = %id, "a copy of the bundle is damaged; reading another copy");
        store.report_damaged(id).await;
        found = read_all(store, id, 0, bytes).await?;
    }
    // If no copy is intact, decryption reports the error.
    Ok(found)
}
