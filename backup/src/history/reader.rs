//! Reads the manifests and contents of any of a cluster's backups through one opened backup.
//!
//! It uses that backup's keys as far back as they reach, and then each backup's own key bundle.
//! Only the opened backup is protected from pruning, so the others may disappear during the read.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use bundle::{
    BlobId, BundleExpectation, Item, KeyBundleSecrets, Keyring, ManifestForm, OpenError, Piece,
    SourceMetadata, SourceReading, SourceStatus,
};
use futures::{StreamExt, stream};
use proto_types::{BundleId, Code, HeaderError, SigningPublicKey, lock};
use tokio::sync::Semaphore;

use super::{HistoryItemFilter, LayeredItems};
use crate::diff::ItemPlaintext;
use crate::keys::pin_store::KnownHeads;
use crate::opened::{
    BackupReadError, DecryptionKey, OpenedBackup, SignedManifestClaims, opening, unlock,
};
use crate::store::{BackupInfo, RangeRead, coalesce, read_all, read_unlisted};

/// Number of concurrent reads by default, and whenever the data is large.
const READS_AT_ONCE: usize = 8;
/// Number of threads that decrypt. Each keeps a heap of several MiB.
const DECRYPTIONS_AT_ONCE: usize = 4;
/// Maximum total size of the ranges in flight, if there are more than [`READS_AT_ONCE`].
const RANGE_BYTES_AT_ONCE: u64 = 32 << 20;

/// A decrypted manifest.
pub(super) struct ManifestView {
    pub(super) claims: SignedManifestClaims,
    pub(super) signer: SigningPublicKey,
    pub(super) predecessor: BundleId,
    pub(super) source_statuses: Vec<SourceStatus>,
    pub(super) readings: Vec<SourceReading>,
    pub(super) items: LayeredItems,
    pub(super) metadata: Arc<SourceMetadata>,
}

/// The contents of a key bundle.
#[derive(Clone)]
struct HistoryKeys {
    keyring: Arc<Keyring>,
    secrets: Arc<KeyBundleSecrets>,
    signer: SigningPublicKey,
}

/// Reads the backups of one cluster.
pub struct HistoryReader<'a> {
    pub through: &'a OpenedBackup,
    others: Option<(Vec<&'a DecryptionKey>, &'a KnownHeads)>,
    /// The keys decrypted so far, by key bundle ID.
    keys: Mutex<Vec<(BundleId, HistoryKeys)>>,
    /// Limits the concurrent reads of key bundles, whose size is not known in advance.
    key_reads: Semaphore,
    decryptions: Semaphore,
    reads_max: usize,
    /// Whether a walk reads all of its backups.
    pub(super) is_exhaustive: bool,
}

impl<'a> HistoryReader<'a> {
    /// Creates a reader for this backup only.
    pub fn of(through: &'a OpenedBackup) -> Self {
        let (keyring, secrets) = (through.keyring().clone(), through.secrets().clone());
        let keys = HistoryKeys { keyring, secrets, signer: *through.signer() };
        Self {
            through,
            others: None,
            keys: Mutex::new(vec![(through.info().key_bundle, keys)]),
            key_reads: Semaphore::new(READS_AT_ONCE),
            decryptions: Semaphore::new(DECRYPTIONS_AT_ONCE),
            reads_max: READS_AT_ONCE,
            is_exhaustive: false,
        }
    }

    /// Creates a reader for all of the cluster's backups that this backup's keys or one of
    /// `openers` can decrypt.
    pub fn with(
        through: &'a OpenedBackup,
        openers: Vec<&'a DecryptionKey>,
        heads: &'a KnownHeads,
    ) -> Self {
        Self { others: Some((openers, heads)), ..Self::of(through) }
    }

    /// Prefetches all manifests of a walk, and allows up to `reads_max` concurrent reads of small
    /// data. A search that may stop early should keep the default, because it discards them.
    #[must_use]
    pub fn with_concurrency(self, reads_max: usize) -> Self {
        Self { reads_max, is_exhaustive: true, ..self }
    }

    /// Returns how many reads to keep in flight, so that any of `sizes` together fit in `budget`.
    pub(super) fn window(&self, sizes: impl Iterator<Item = u64>, budget: u64) -> usize {
        let fitting = budget / sizes.max().unwrap_or(0).max(1);
        usize::try_from(fitting).unwrap_or(usize::MAX).min(self.reads_max).max(READS_AT_ONCE)
    }

    /// Returns whether any backup read so far is signed with a key that a user has replaced in the
    /// local pin store.
    pub fn has_seen_replaced_signer(&self) -> bool {
        let cluster = self.through.info().cluster;
        let known = self.others.as_ref().and_then(|(_, heads)| heads.cluster(cluster));
        let is_replaced = |(_, keys): &(BundleId, HistoryKeys)| {
            known.is_some_and(|it| it.has_replaced(&keys.signer))
        };
        self.with_loaded_keys(|all| all.iter().any(is_replaced))
    }

    fn with_loaded_keys<T>(&self, look: impl FnOnce(&mut Vec<(BundleId, HistoryKeys)>) -> T) -> T {
        look(&mut lock(&self.keys))
    }

    /// Loads a backup's keys from its own key bundle.
    async fn keys_of(&self, info: &BackupInfo) -> Result<HistoryKeys, BackupReadError> {
        let _permit = self.key_reads.acquire().await;
        let is_its = |(id, _): &&(BundleId, HistoryKeys)| *id == info.key_bundle;
        if let Some((_, keys)) = self.with_loaded_keys(|all| all.iter().find(is_its).cloned()) {
            return Ok(keys);
        }
        let store = &**self.through.store();
        let wraps = read_unlisted(store, info.wraps).await?;
        let encrypted = read_unlisted(store, info.key_bundle).await?;
        let known = self.others.as_ref().and_then(|(_, heads)| heads.cluster(info.cluster));
        // The newest keyring also has the former KEKs.
        let former = DecryptionKey::Keyring(self.through.keyring().clone());
        let mut unlocked = unlock(info, &former, known, &wraps, &encrypted);
        for opener in self.others.iter().flat_map(|(openers, _)| openers) {
            if unlocked.as_ref().is_err_and(|error| error.code() == Code::WrongKey) {
                unlocked = unlock(info, opener, known, &wraps, &encrypted);
            }
        }
        let bundle = unlocked?.keys;
        let signer = bundle.keyring.signer();
        let (keyring, secrets) = (Arc::new(bundle.keyring), Arc::new(bundle.secrets));
        let keys = HistoryKeys { keyring, secrets, signer };
        self.with_loaded_keys(|all| all.push((info.key_bundle, keys.clone())));
        Ok(keys)
    }

    /// Reads a manifest that a backup needs, keeping only the items selected by `wanted`, if given.
    pub(super) async fn manifest(
        &self,
        id: BundleId,
        info: &BackupInfo,
        wanted: Option<&HistoryItemFilter>,
    ) -> Result<ManifestView, BackupReadError> {
        let bytes = Arc::new(read_unlisted(&**self.through.store(), id).await?);
        let open = async |keys: HistoryKeys| {
            let (bytes, wanted) = (bytes.clone(), wanted.cloned());
            let expect =
                BundleExpectation::of(info.fleet, info.cluster).signed_by(keys.signer).with_id(id);
            let work = move || open_manifest_view(&bytes, &keys, &expect, wanted);
            let _permit = self.decryptions.acquire().await;
            self.through.env().blocking("inspect a manifest", work).await
        };
        for (_, keys) in self.with_loaded_keys(|all| all.clone()).into_iter().rev() {
            match open(keys).await? {
                // The manifest is older than these keys reach back, or predates a key loss.
                Err(
                    OpenError::UnknownDek(_) | OpenError::Header(HeaderError::WrongSigner { .. }),
                ) => {}
                opened => return opened.map_err(opening("cannot read the manifest")),
            }
        }
        open(self.keys_of(info).await?).await?.map_err(opening("cannot read the manifest"))
    }

    /// Returns already loaded keys that satisfy `has`, or else the backup's own keys.
    async fn keys_with(
        &self,
        info: &BackupInfo,
        has: impl Fn(&HistoryKeys) -> bool,
    ) -> Result<HistoryKeys, BackupReadError> {
        match self.with_loaded_keys(|all| all.iter().rev().find(|(_, keys)| has(keys)).cloned()) {
            Some((_, keys)) => Ok(keys),
            None => self.keys_of(info).await,
        }
    }

    /// Reads the content of each item from its backup, or returns the reason why it is unreadable.
    /// Each blob is fetched once.
    ///
    /// Fails if the coordinators are unreachable.
    #[proto::boxed]
    pub async fn contents(
        &self,
        items: &[(&BackupInfo, &Item)],
    ) -> Result<Vec<Result<ItemPlaintext, String>>, BackupReadError> {
        let mut blobs: HashMap<BlobId, Result<ItemPlaintext, String>> = HashMap::new();
        let mut wanted = Vec::new();
        for (info, item) in items {
            for piece in &item.content {
                let Piece::Blob { id, .. } = piece else { continue };
                if blobs.contains_key(id) {
                    continue;
                }
                let found = match piece.config_blob() {
                    Some((bundle, blob)) => {
                        let keys = self.keys_with(info, |keys| keys.keyring.has_dek(&blob.dek));
                        keys.await.map(|keys| {
                            wanted.push((bundle, blob, keys.keyring));
                            ItemPlaintext::default()
                        })
                    }
                    None => self.secret(info, id).await,
                };
                blobs.insert(*id, split_transient_error(found)?);
            }
        }
        let ranges = coalesce(wanted);
        self.through
            .store()
            .prefetch(&ranges.iter().map(RangeRead::byte_range).collect::<Vec<_>>());
        let window = self.window(ranges.iter().map(|range| range.length), RANGE_BYTES_AT_ONCE);
        let mut ranges = stream::iter(ranges)
            .map(|range| async move { (self.open_range(&range).await, range) })
            .buffer_unordered(window);
        while let Some((plains, range)) = ranges.next().await {
            let ids = range.blobs.iter().map(|(blob, _)| blob.id);
            match split_transient_error(plains)? {
                Ok(plains) => blobs.extend(ids.zip(plains.into_iter().map(Ok))),
                Err(error) => blobs.extend(ids.map(|id| (id, Err(error.clone())))),
            }
        }
        let content = |(_, item): &(&BackupInfo, &Item)| {
            let mut bytes = ItemPlaintext::new(Vec::with_capacity(item.size as usize));
            for piece in &item.content {
                match piece {
                    Piece::Blob { id, .. } => bytes.extend_from_slice(blobs[id].as_ref()?),
                    Piece::Hole { len } => bytes.extend(std::iter::repeat_n(0, *len as usize)),
                }
            }
            Ok::<_, String>(bytes)
        };
        Ok(items.iter().map(content).collect())
    }

    /// Like [`Self::contents`], but keeps only the results of `map`, so that it needs little memory.
    pub async fn map_contents<T>(
        &self,
        mut items: &[(&BackupInfo, &Item)],
        map: impl Fn(&[u8]) -> T,
    ) -> Result<Vec<Result<T, String>>, BackupReadError> {
        let mut results = Vec::new();
        while !items.is_empty() {
            let mut bytes = 0;
            let is_over = |(_, item): &(&BackupInfo, &Item)| {
                bytes += item.size;
                bytes > RANGE_BYTES_AT_ONCE
            };
            let (batch, rest) =
                items.split_at(items.iter().position(is_over).map_or(items.len(), |it| it + 1));
            results.extend(
                self.contents(batch).await?.into_iter().map(|it| it.map(|bytes| map(&bytes))),
            );
            items = rest;
        }
        Ok(results)
    }

    async fn secret(
        &self,
        info: &BackupInfo,
        id: &BlobId,
    ) -> Result<ItemPlaintext, BackupReadError> {
        let keys = self.keys_with(info, |keys| keys.secrets.get(id).is_some()).await?;
        let secret = keys.secrets.get(id).ok_or(OpenError::MissingSecret(*id));
        Ok(secret.map_err(opening("cannot read the key bundle"))?.to_vec().into())
    }

    async fn open_range(
        &self,
        range: &RangeRead<Arc<Keyring>>,
    ) -> Result<Vec<ItemPlaintext>, BackupReadError> {
        let bytes =
            read_all(&**self.through.store(), range.bundle, range.offset, range.length).await?;
        let _permit = self.decryptions.acquire().await;
        self.through.decrypt_range(range, bytes, Arc::clone).await
    }
}

/// Separates transient errors, which abort all reading (outer), from permanent errors of one backup
/// (inner).
///
/// A missing bundle is permanent: every coordinator has been asked by then, so its backup was
/// pruned or it is lost.
pub(super) fn split_transient_error<T>(
    found: Result<T, BackupReadError>,
) -> Result<Result<T, String>, BackupReadError> {
    match found {
        Err(error) if error.code().is_retryable() && error.code() != Code::BundleNotFound => {
            Err(error)
        }
        found => Ok(found.map_err(|error| error.to_string())),
    }
}

fn open_manifest_view(
    bytes: &[u8],
    keys: &HistoryKeys,
    expect: &BundleExpectation,
    wanted: Option<HistoryItemFilter>,
) -> Result<ManifestView, OpenError> {
    let opened = bundle::open_manifest(bytes, &keys.keyring, expect)?;
    let (claims, predecessor) =
        (SignedManifestClaims::of(&opened), opened.file.header.header().predecessor);
    let mut items = opened.manifest.items;
    if let Some(wanted) = wanted {
        items.retain(|item| wanted(item));
        items.shrink_to_fit();
    }
    let items = match opened.manifest.form {
        ManifestForm::Full => LayeredItems::full(items),
        ManifestForm::Delta { removed, .. } => LayeredItems::delta(items, removed),
    };
    let (source_statuses, metadata) =
        (opened.manifest.source_statuses, Arc::new(opened.manifest.metadata));
    let (signer, readings) = (keys.signer, opened.manifest.readings);
    Ok(ManifestView { claims, signer, predecessor, source_statuses, readings, items, metadata })
}
