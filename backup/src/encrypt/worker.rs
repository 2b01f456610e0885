//! Identifies, deduplicates and encrypts one batch of blobs.

use std::collections::BTreeMap;
use std::collections::hash_map::Entry::{Occupied, Vacant};
use std::sync::Arc;

use bundle::{BlobEncryptor, BlobId, BundleIdentity, Encoding, EncryptedGroup, Keyring, SealError};
use proto::env::Env;
use proto_types::{BundleFormat, lock};
use zeroize::Zeroizing;

use super::item_collector::PieceSlot;
use super::known_blobs::KnownBlobs;
use super::{BlobClaims, half};
use crate::source::Entry;

/// Identifies the items that may share a dictionary: Kubernetes objects of one kind and namespace.
///
/// A dictionary lets one item affect the stored size of another, so a group must not span a
/// permission boundary.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DictionaryGroup {
    source: usize,
    parent: Vec<u8>,
}

impl DictionaryGroup {
    pub(super) fn of(source: usize, entry: &Entry) -> Option<Self> {
        let end = entry.path.iter().rposition(|byte| *byte == b'/')?;
        entry.kind.shares_dictionary().then(|| Self { source, parent: entry.path[..end].to_vec() })
    }
}

/// One piece to encrypt.
pub(super) struct EncryptJob {
    pub(super) slot: PieceSlot,
    pub(super) bytes: Zeroizing<Vec<u8>>,
    pub(super) encoding: Encoding,
    pub(super) group: Option<DictionaryGroup>,
}

impl Drop for EncryptJob {
    /// Wipes the plaintext in bulk, which is many times faster than `Zeroizing`'s byte-wise writes.
    fn drop(&mut self) {
        let mut bytes = std::mem::take(&mut *self.bytes);
        bytes.clear();
        bytes.resize(bytes.capacity(), 0);
        zeroize::optimization_barrier(bytes.as_slice());
    }
}

/// The result of a batch.
pub(super) struct EncryptedBatch {
    pub(super) ids: Vec<(PieceSlot, BlobId)>,
    /// The blobs that were neither stored already nor encrypted by another batch.
    pub(super) groups: Vec<EncryptedGroup>,
}

pub(super) struct EncryptWorker {
    pub(super) keyring: Arc<Keyring>,
    pub(super) identity: BundleIdentity,
    pub(super) known: Arc<KnownBlobs>,
    pub(super) claims: Arc<BlobClaims>,
    pub(super) env: Env,
}

impl EncryptWorker {
    /// Encrypts a batch. Consumes the worker, so that it holds no references once the result is
    /// delivered.
    pub(super) fn encrypt(self, jobs: Vec<EncryptJob>) -> Result<EncryptedBatch, SealError> {
        let BundleIdentity { fleet, cluster, .. } = self.identity;
        let mut encryptor = BlobEncryptor::new(BundleFormat::NEWEST, &self.keyring, fleet, cluster);
        let random = &*self.env.random;
        let (mut ids, mut separate) = (Vec::new(), Vec::new());
        let mut similar: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for job in &jobs {
            let blob = self.keyring.identify(&job.bytes);
            ids.push((job.slot, blob.id()));
            if self.known.get(blob.id()).is_some() || !self.claim(blob.id()) {
                continue;
            }
            match &job.group {
                Some(group) => similar.entry(group).or_default().push(blob),
                None => separate.push(encryptor.encrypt(&blob, job.encoding, random)?),
            }
        }
        let groups = similar.values().map(|blobs| encryptor.encrypt_similar(blobs, random));
        let mut groups = groups.collect::<Result<Vec<_>, _>>()?;
        groups.extend((!separate.is_empty()).then(|| separate.into()));
        Ok(EncryptedBatch { ids, groups })
    }

    /// Claims a blob for encryption. Returns `false` if another job already has.
    fn claim(&self, id: BlobId) -> bool {
        match lock(&self.claims).entry(half(id)) {
            Occupied(_) => false,
            Vacant(claim) => {
                claim.insert(None);
                true
            }
        }
    }
}
