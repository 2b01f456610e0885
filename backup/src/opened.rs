//! Opens a backup and reads its blobs. Decrypts and verifies the wrapped keys, the keyring, the
//! manifest and its base, in that order.
//!
//! A backup store supplies the bytes, and the restore code consumes the results.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use bundle::{
    BlobId, BlobLocation, BlobRef, BundleExpectation, BundleOrigin, Freshness, Item, Kek,
    KeyBundle, KeyBundleSecrets, Keyring, Manifest, ManifestError, OpenError, OpenedManifest,
    OpenedWraps, Piece, RecoverySecret,
};
use futures::{Stream, TryStreamExt, stream};
use proto::env::{BlockingPanicked, Env};
use proto_types::{
    BundleId, BundleKind, Code, HeaderError, KeyFingerprint, LogTime, Sequence, SignedHeader,
    SigningPublicKey,
};
use zeroize::Zeroizing;

use crate::export::safety_marker::is_safety_manifest;
use crate::files::{HomeError, load_kek, load_recovery_secret};
use crate::keys::external_keys::ExternalKeys;
use crate::keys::personal_access::PersonalAccess;
use crate::keys::pin_store::{HeadsError, KnownCluster, KnownHeads, SeenHead};
use crate::store::{
    BackupInfo, COPIES_TRIED_MAX, EncryptedRange, RangeRead, ReadAhead, RecencyClaim, SharedStore,
    StoreError, read_all, read_first_copy, replace_if_damaged,
};

/// Number of ranges decrypted concurrently.
const RANGES_AT_ONCE: usize = 2;

/// A key that decrypts a backup.
pub enum DecryptionKey {
    /// The cluster key.
    Kek(Kek),
    /// The fleet's recovery key, for when the cluster is lost.
    Recovery(RecoverySecret),
    /// A newer backup's keyring, which also has the former KEKs.
    Keyring(Arc<Keyring>),
    /// A user's personal key, which decrypts the items but not the cluster's own keys.
    Personal(Arc<PersonalAccess>),
}

impl DecryptionKey {
    /// Reads a KEK file.
    pub fn from_kek_file(path: &Path) -> Result<Self, HomeError> {
        load_kek(path).map(Self::Kek)
    }

    /// Reads a `recovery.key` file.
    pub fn from_recovery_file(path: &Path) -> Result<Self, HomeError> {
        load_recovery_secret(path).map(Self::Recovery)
    }

    fn open(&self, wraps: &[u8], expect: &BundleExpectation) -> Result<OpenedWraps, OpenError> {
        match self {
            Self::Kek(kek) => bundle::open_wraps_with_kek(wraps, kek, expect),
            Self::Recovery(secret) => bundle::open_wraps_with_recovery(wraps, secret, expect),
            Self::Personal(_) => Err(OpenError::NoReadKey),
            Self::Keyring(keyring) => {
                let keks: Vec<&Kek> = keyring.keks().map(|(_, kek)| kek).collect();
                let mut last = OpenError::WrongKek(keyring.kek_generation());
                for kek in keks.into_iter().rev() {
                    match bundle::open_wraps_with_kek(wraps, kek, expect) {
                        Err(error @ OpenError::WrongKek(_)) => last = error,
                        result => return result,
                    }
                }
                Err(last)
            }
        }
    }
}

/// An error from opening or reading a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupReadError {
    /// The store could not supply the data.
    #[error(transparent)]
    Store(Box<StoreError>),
    /// The data is invalid, or the key is wrong.
    #[error("{what}: {source}")]
    Open {
        /// The affected part of the backup.
        what: &'static str,
        #[source]
        source: Box<OpenError>,
    },
    #[error("this incremental backup does not match the full backup that it builds on: {0}")]
    Merge(#[from] ManifestError),
    #[error(
        "cannot trust the backup: its metadata does not match the contents that the cluster \
         signed: {what}"
    )]
    Contradiction { what: &'static str },
    /// Items are [lost](OpenedBackup::lost).
    #[error(
        "the backup is damaged: the data of {} is missing, including {}",
        proto_types::count(*items, "item"),
        crate::text::escape::plain(first)
    )]
    Lost {
        items: u64,
        /// Path of the first lost item.
        first: String,
    },
    /// The backup was not signed with the signing key in its keyring.
    #[error(
        "cannot trust the backup: it should be signed by key {keyring}, which is stored with it, \
         but it is signed by key {signer}"
    )]
    StrangeSigner {
        /// Fingerprint of the signer.
        signer: KeyFingerprint,
        /// Fingerprint of the key in the keyring.
        keyring: KeyFingerprint,
    },
    /// The backup contradicts the pin store.
    #[error(transparent)]
    Heads(#[from] HeadsError),
    /// A blocking task panicked. This is a bug.
    #[error(transparent)]
    Panicked(#[from] BlockingPanicked),
}

impl BackupReadError {
    /// Returns whether the backup is signed by another key than the pinned or granted one.
    pub fn is_other_signer(&self) -> bool {
        matches!(self, Self::Open { source, .. }
            if matches!(**source, OpenError::Header(HeaderError::WrongSigner { .. })))
    }

    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Store(error) => error.code(),
            Self::Open { source, .. } => source.code(),
            Self::Merge(_) | Self::Contradiction { .. } | Self::Lost { .. } => Code::Damaged,
            Self::StrangeSigner { .. } => Code::BadSignature,
            Self::Heads(error) => error.code(),
            Self::Panicked(_) => Code::Internal,
        }
    }
}

impl From<StoreError> for BackupReadError {
    fn from(error: StoreError) -> Self {
        Self::Store(Box::new(error))
    }
}

pub(crate) fn opening(what: &'static str) -> impl FnOnce(OpenError) -> BackupReadError {
    move |source| BackupReadError::Open { what, source: Box::new(source) }
}

/// A backup whose keyring and manifest have been decrypted and verified.
#[derive(Clone)]
pub struct OpenedBackup {
    store: SharedStore,
    env: Env,
    info: BackupInfo,
    keyring: Arc<Keyring>,
    /// The keys of the backups from which [`Self::take_versions`] has added items.
    other_keyrings: Vec<Arc<Keyring>>,
    secrets: Arc<KeyBundleSecrets>,
    manifest: Arc<Manifest>,
    manifest_sequence: Sequence,
    signer: SigningPublicKey,
    origin: BundleOrigin,
    is_signer_replaced: bool,
    freshness: Option<Freshness>,
    newer_seen: Option<Sequence>,
    safety_file: bool,
    lost: Vec<String>,
    lost_items: Vec<Item>,
    withheld: Vec<String>,
    personal: Option<Arc<PersonalAccess>>,
    external_keys: ExternalKeys,
}

impl OpenedBackup {
    /// Opens a backup. Records it in `heads` if it is newer than the known one. The caller must
    /// save `heads`.
    ///
    /// Fails with `WRONG_KEY` before anything is decrypted, with `BAD_SIGNATURE`, `WRONG_CLUSTER`,
    /// `ROLLBACK` or `DAMAGED`, or with a store error.
    #[proto::boxed]
    pub async fn open(
        store: SharedStore,
        opener: &DecryptionKey,
        heads: &mut KnownHeads,
        env: &Env,
    ) -> Result<Self, BackupReadError> {
        let info = store.backup().clone();
        heads.check_name(info.fleet, &info.cluster_name, info.cluster)?;
        let mut known = heads.cluster(info.cluster);
        let (safety_kek, mut opener, mut personal) = (std::sync::OnceLock::new(), opener, None);
        match opener {
            // The user signed this file, not the cluster. Only they can derive its KEK.
            DecryptionKey::Personal(access) if store.is_safety_file() => {
                let kek = || DecryptionKey::Kek(access.key.safety_file_kek(info.cluster));
                (opener, known) = (safety_kek.get_or_init(kek), None);
            }
            DecryptionKey::Personal(access) => personal = Some(access.clone()),
            _ => {}
        }
        let seen = known.and_then(|known| known.head);
        // Fetch the bundles together. Each is checked, and its error reported, when it is needed.
        let (wraps, keys, manifest, base_manifest) = Box::pin(futures::future::join4(
            read_first_copy(&*store, info.wraps, BundleKind::Wraps),
            read_first_copy(&*store, info.key_bundle, BundleKind::Key),
            read_first_copy(&*store, info.manifest, BundleKind::Manifest),
            async {
                match info.base {
                    Some(base) => read_first_copy(&*store, base, BundleKind::Manifest).await,
                    None => Ok(Vec::new()),
                }
            },
        ))
        .await;
        let wraps = replace_if_damaged(&*store, info.wraps, wraps?).await?;
        let keys = replace_if_damaged(&*store, info.key_bundle, keys?).await?;
        let UnlockedKeyBundle { keys, signer, pinned } =
            unlock(&info, opener, known, &wraps, &keys)?;
        let is_signer_replaced = known.is_some_and(|known| known.has_replaced(&signer));
        let expect =
            BundleExpectation { signer: pinned, ..BundleExpectation::of(info.fleet, info.cluster) };
        // All remaining bundles must be signed with the keyring's signing key.
        let expect = expect.signed_by(signer);

        let opened =
            open_manifest(&store, info.manifest, manifest?, &keys.keyring, &expect).await?;
        SignedManifestClaims::of(&opened).check(&info, &signer)?;
        // The signed manifest is authoritative, and the file's unsigned description must agree with
        // it.
        let safety_file = is_safety_manifest(&opened.manifest);
        if safety_file != store.is_safety_file() {
            let what = "one describes a safety file and the other a backup";
            return Err(BackupReadError::Contradiction { what });
        }
        let manifest_sequence = opened.manifest.sequence;
        let offered = SeenHead {
            sequence: info.sequence,
            manifest: info.manifest,
            manifest_sequence,
            committed_ms: Some(info.committed_ms),
        };
        // A safety file carries the sequence number of the restored backup, and was never the
        // newest backup.
        let freshness = match (info.original_sequence, store.offered_as()) {
            _ if safety_file => None,
            // The new number is not signed, and the signed one may be of another history than the
            // known backup. So the backup is newer only if its signed time is.
            (Some(sequence), claim @ (RecencyClaim::Newest | RecencyClaim::At(_))) => {
                let is_not_older = |seen: &SeenHead| {
                    seen.committed_ms.is_none_or(|committed| committed >= info.taken_ms)
                };
                check_head(seen.filter(is_not_older), SeenHead { sequence, ..offered }, claim)?
            }
            (_, claim) => check_head(seen, offered, claim)?,
        };
        let base = opened.manifest.form.base();
        let manifest = if base.is_zero() {
            opened.manifest
        } else {
            // The check of the signed claims has shown that `info.base` is this base.
            let base_opened =
                open_manifest(&store, base, base_manifest?, &keys.keyring, &expect).await?;
            env.blocking("merge manifests", move || {
                bundle::merge(base, base_opened.manifest, opened.manifest)
            })
            .await??
        };
        let origin = match (pinned, opener) {
            // The replaced key was lost together with the KEK, and anyone who finds both can forge
            // backups.
            _ if is_signer_replaced => BundleOrigin::Unproven(signer.fingerprint()),
            // Only a holder of the KEK can create wrapped keys that it decrypts.
            (Some(_), _) | (None, DecryptionKey::Kek(_) | DecryptionKey::Keyring(_)) => {
                BundleOrigin::Proven
            }
            (None, DecryptionKey::Recovery(_) | DecryptionKey::Personal(_)) => {
                BundleOrigin::Unproven(signer.fingerprint())
            }
        };

        let newer_seen = seen.map(|seen| seen.sequence).filter(|seen| *seen > info.sequence);
        let mut opened = Self {
            env: env.clone(),
            keyring: Arc::new(keys.keyring),
            other_keyrings: Vec::new(),
            secrets: Arc::new(keys.secrets),
            manifest: Arc::new(manifest),
            store,
            info,
            manifest_sequence,
            signer,
            origin,
            is_signer_replaced,
            freshness,
            newer_seen,
            safety_file,
            lost: Vec::new(),
            lost_items: Vec::new(),
            withheld: Vec::new(),
            personal,
            external_keys: ExternalKeys::default(),
        };
        opened.record_in(heads, &opened.info.cluster_name);
        opened.drop_withheld_items();
        opened.drop_lost_items().await?;
        Ok(opened)
    }

    /// Makes this backup the baseline for rollback detection, if it qualifies. Call it again after
    /// [`Self::confirm_signer`]. Unless `name` is empty, it can never refer to another cluster.
    pub fn record_in(&self, heads: &mut KnownHeads, name: &str) {
        let BackupInfo { fleet, cluster, sequence, manifest, committed_ms, .. } = self.info;
        // Anyone can encrypt to a public key, so an unverified backup must not become the baseline.
        // Neither must a number that the cluster did not sign.
        if self.origin == BundleOrigin::Proven
            && self.store.offered_as() != RecencyClaim::Exactly
            && self.info.original_sequence.is_none()
        {
            let (manifest_sequence, committed_ms) = (self.manifest_sequence, Some(committed_ms));
            let seen = SeenHead { sequence, manifest, manifest_sequence, committed_ms };
            heads.observe(fleet, cluster, name, seen);
        }
    }

    /// Drops the items that contain a strongroom key file, which a personal key cannot decrypt.
    fn drop_withheld_items(&mut self) {
        let is_withheld = |item: &Item| {
            item.content.iter().any(|piece| {
                matches!(piece, Piece::Blob { id, location: BlobLocation::Key, .. }
                    if self.secrets.get(id).is_none())
            })
        };
        if self.keyring.is_read_only() && self.manifest.items.iter().any(is_withheld) {
            let mut manifest = (*self.manifest).clone();
            let withheld = manifest.items.extract_if(.., |item| is_withheld(item));
            let paths = withheld.map(|item| String::from_utf8_lossy(&item.key.path).into_owned());
            self.withheld = paths.collect();
            self.manifest = Arc::new(manifest);
        }
    }

    /// Drops the items whose content cannot be decrypted because it is in a damaged or unlisted
    /// bundle.
    async fn drop_lost_items(&mut self) -> Result<(), BackupReadError> {
        let info = self.store.backup();
        let listed: HashSet<BundleId> = info.bundles.iter().map(|entry| entry.id).collect();
        let needed = self.manifest.config_bundles().into_iter();
        let damaged = self.store.damaged().iter().copied();
        let suspects: HashSet<BundleId> =
            needed.filter(|id| !listed.contains(id)).chain(damaged).collect();
        if suspects.is_empty() {
            return Ok(());
        }
        // Several items may share a blob.
        let mut known: HashMap<(BundleId, u64), bool> = HashMap::new();
        let (manifest, mut items) = (self.manifest.clone(), Vec::new());
        for item in &manifest.items {
            let mut is_whole = true;
            for (bundle, blob) in item.content.iter().filter_map(Piece::config_blob) {
                if !suspects.contains(&bundle) {
                    continue;
                }
                let opens = match known.entry((bundle, blob.offset)) {
                    Entry::Occupied(known) => *known.get(),
                    Entry::Vacant(place) => {
                        *place.insert(self.is_blob_readable(bundle, blob).await?)
                    }
                };
                is_whole &= opens;
            }
            if is_whole {
                items.push(item.clone());
            } else {
                self.lost.push(String::from_utf8_lossy(&item.key.path).into_owned());
                self.lost_items.push(item.clone());
            }
        }
        self.manifest = Arc::new(Manifest { items, ..(*manifest).clone() });
        Ok(())
    }

    async fn is_blob_readable(
        &self,
        bundle: BundleId,
        blob: BlobRef,
    ) -> Result<bool, BackupReadError> {
        let record = blob.record_range();
        let (offset, length) = (record.start, record.end - record.start);
        let opened = match read_all(&*self.store, bundle, offset, length).await {
            Ok(bytes) => {
                let range = RangeRead { bundle, offset, length, blobs: vec![(blob, ())] };
                self.open_range(range, bytes).await.map(drop)
            }
            Err(error) => Err(error.into()),
        };
        match opened {
            Ok(()) => Ok(true),
            Err(error)
                if [Code::Damaged, Code::LocalIo, Code::BundleNotFound].contains(&error.code()) =>
            {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the store's metadata for the backup. Only the signed fields are verified.
    pub const fn info(&self) -> &BackupInfo {
        &self.info
    }
    /// Returns a view of this backup with one source, which has the given items and contents. Use it
    /// to restore converted items. The contents stay in memory, and are treated as secret.
    pub fn with_items(&self, converted: Vec<(Item, Zeroizing<Vec<u8>>)>) -> Self {
        let mut secrets = KeyBundleSecrets::new();
        let mut items = Vec::with_capacity(converted.len());
        for (item, bytes) in converted {
            let content = bytes.chunks(1 << 20).map(|chunk| Piece::Blob {
                id: secrets.insert(&self.keyring, chunk),
                plain_len: u32::try_from(chunk.len()).unwrap_or(u32::MAX),
                location: BlobLocation::Key,
            });
            items.push(Item { size: bytes.len() as u64, content: content.collect(), ..item });
        }
        items.sort_by(|a, b| a.key.cmp(&b.key));
        let (source_statuses, readings) = (Vec::new(), Vec::new());
        let manifest = Manifest { items, source_statuses, readings, ..(*self.manifest).clone() };
        Self { manifest: Arc::new(manifest), secrets: Arc::new(secrets), ..self.clone() }
    }

    /// Adds items from another backup of the same key lineage, in place of this one's versions.
    /// `is_taken` gets each of its items, and this backup's version if there is one.
    pub fn take_versions(&mut self, other: &Self, is_taken: &dyn Fn(&Item, Option<&Item>) -> bool) {
        let manifest = Arc::make_mut(&mut self.manifest);
        let own = |item: &Item| manifest.items.binary_search_by(|it| it.key.cmp(&item.key)).ok();
        let taken = other
            .manifest
            .items
            .iter()
            .filter(|it| is_taken(it, own(it).map(|index| &manifest.items[index])));
        // The numbers of hard link groups are unique only within a backup.
        let group = |number: u64| number ^ other.info.sequence.get().reverse_bits();
        let mut items: Vec<Item> =
            taken.map(|it| Item { hard_link: it.hard_link.map(group), ..it.clone() }).collect();
        items.append(&mut manifest.items);
        items.sort_by(|a, b| a.key.cmp(&b.key));
        items.dedup_by(|later, first| later.key == first.key);
        manifest.items = items;
        for status in &other.manifest.source_statuses {
            if manifest.source_statuses.iter().all(|own| own.source != status.source) {
                manifest.source_statuses.push(status.clone());
            }
        }
        if other.info.key_bundle != self.info.key_bundle {
            let mut secrets = KeyBundleSecrets::new();
            for known in [&self.secrets, &other.secrets] {
                known
                    .ids()
                    .filter_map(|id| known.get(&id))
                    .for_each(|it| _ = secrets.insert(&self.keyring, it));
            }
            self.secrets = Arc::new(secrets);
            self.other_keyrings.push(other.keyring.clone());
        }
    }

    /// Returns a view of this backup that has only the `wanted` items.
    pub fn with_only(mut self, wanted: &dyn Fn(&Item) -> bool) -> Self {
        let items = &mut Arc::make_mut(&mut self.manifest).items;
        items.retain(wanted);
        items.shrink_to_fit();
        self
    }

    /// Returns the manifest with all items of the backup.
    pub fn manifest(&self) -> &Arc<Manifest> {
        &self.manifest
    }
    /// Returns the sequence number of the backup for which the manifest was written.
    pub const fn manifest_sequence(&self) -> Sequence {
        self.manifest_sequence
    }
    /// Returns the backup's keys.
    pub const fn keyring(&self) -> &Arc<Keyring> {
        &self.keyring
    }
    /// Returns the key that signed the backup.
    pub const fn signer(&self) -> &SigningPublicKey {
        &self.signer
    }
    /// Returns whether the backup's origin is verified.
    pub const fn origin(&self) -> BundleOrigin {
        self.origin
    }
    /// Returns whether the signer has this fingerprint, which the user must have from a trusted
    /// source. If so, the origin is verified as with a pin.
    pub fn confirm_signer(&mut self, fingerprint: KeyFingerprint) -> bool {
        let is_signer = self.signer.fingerprint() == fingerprint;
        if is_signer && !self.is_signer_replaced {
            self.origin = BundleOrigin::Proven;
        }
        is_signer
    }
    /// Returns whether a user has replaced the backup's signer in the local pin store.
    pub const fn is_signer_replaced(&self) -> bool {
        self.is_signer_replaced
    }
    /// Returns whether the backup is verified to be no older than the newest one seen, or `None` if
    /// the request was not for the newest backup.
    pub const fn freshness(&self) -> Option<Freshness> {
        self.freshness
    }
    /// Returns the newest backup that this machine has seen, if it is newer than this one.
    pub const fn newer_seen(&self) -> Option<Sequence> {
        self.newer_seen
    }
    /// Returns whether this is a safety file rather than a backup.
    pub const fn is_safety_file(&self) -> bool {
        self.safety_file
    }
    /// Returns the paths of the items that were lost to damage and are omitted from the manifest.
    pub fn lost(&self) -> &[String] {
        &self.lost
    }
    /// Returns the items that [`Self::lost`] names.
    pub fn lost_items(&self) -> &[Item] {
        &self.lost_items
    }
    /// Returns the paths of the items that a personal key cannot decrypt, and that are omitted from
    /// the manifest.
    pub fn withheld(&self) -> &[String] {
        &self.withheld
    }
    /// Returns the personal key that decrypted the backup, if its keyring is read-only.
    pub(crate) fn personal_access(&self) -> Option<&PersonalAccess> {
        self.personal.as_deref()
    }
    /// Returns the store from which the backup is read.
    pub fn store(&self) -> &SharedStore {
        &self.store
    }
    /// Returns the keys that the user supplied for the data of the backup's sources.
    pub const fn external_keys(&self) -> &ExternalKeys {
        &self.external_keys
    }
    /// Supplies keys for the data of the backup's sources.
    #[must_use]
    pub fn with_external_keys(mut self, keys: ExternalKeys) -> Self {
        self.external_keys = keys;
        self
    }
    pub const fn env(&self) -> &Env {
        &self.env
    }
    pub const fn secrets(&self) -> &Arc<KeyBundleSecrets> {
        &self.secrets
    }

    /// Returns a secret from the key bundle.
    pub fn secret(&self, id: &BlobId) -> Result<&[u8], BackupReadError> {
        self.secrets
            .get(id)
            .ok_or(OpenError::MissingSecret(*id))
            .map_err(opening("cannot read the key bundle"))
    }

    /// Fetches and decrypts blobs, and calls `work` once for each, on a blocking thread and in no
    /// particular order.
    pub async fn for_each_blob<T, E>(
        &self,
        ranges: Vec<RangeRead<T>>,
        work: impl Fn(T, Zeroizing<Vec<u8>>) -> Result<(), E> + Send + Sync + 'static,
    ) -> Result<(), E>
    where
        T: Send + Sync + 'static,
        E: From<BackupReadError> + Send + 'static,
    {
        let byte_ranges: Vec<_> = ranges.iter().map(RangeRead::byte_range).collect();
        self.store.prefetch(&byte_ranges);
        let reads = ReadAhead::new(&self.store, &self.env, Box::new(byte_ranges.into_iter()));
        let downloads =
            stream::try_unfold((ranges.into_iter(), reads), |(mut ranges, mut reads)| async move {
                let bytes = reads.next().await.map_err(BackupReadError::from)?;
                Ok::<_, E>(ranges.next().zip(bytes).map(|download| (download, (ranges, reads))))
            });
        self.decrypt_downloads(downloads, work).await
    }

    /// Like [`Self::for_each_blob`], for ranges that come with their bytes.
    pub(crate) async fn decrypt_downloads<T, E>(
        &self,
        downloads: impl Stream<Item = Result<(RangeRead<T>, Vec<u8>), E>> + Send,
        work: impl Fn(T, Zeroizing<Vec<u8>>) -> Result<(), E> + Send + Sync + 'static,
    ) -> Result<(), E>
    where
        T: Send + Sync + 'static,
        E: From<BackupReadError> + Send + 'static,
    {
        let work = Arc::new(work);
        downloads
            .try_for_each_concurrent(RANGES_AT_ONCE, |(range, bytes)| {
                let work = work.clone();
                async move {
                    let opened = self.open_range(range, bytes).await?;
                    self.env
                        .blocking("use blobs", move || {
                            opened.into_iter().try_for_each(|(tag, plain)| work(tag, plain))
                        })
                        .await
                        .map_err(BackupReadError::from)?
                }
            })
            .await
    }

    async fn open_range<T: Send + Sync + 'static>(
        &self,
        range: RangeRead<T>,
        bytes: Vec<u8>,
    ) -> Result<Vec<(T, Zeroizing<Vec<u8>>)>, BackupReadError> {
        let has_keys =
            |keyring: &&Arc<Keyring>| range.blobs.iter().all(|it| keyring.has_dek(&it.0.dek));
        let keyring = self.other_keyrings.iter().find(has_keys).unwrap_or(&self.keyring);
        let plains = self.decrypt_range(&range, bytes, |_| keyring.clone()).await?;
        Ok(range.blobs.into_iter().map(|(_, tag)| tag).zip(plains).collect())
    }

    /// Decrypts the blobs in the `bytes` of a range. If they are damaged, reads another copy.
    pub(crate) async fn decrypt_range<T>(
        &self,
        range: &RangeRead<T>,
        mut bytes: Vec<u8>,
        keyring_of: impl Fn(&T) -> Arc<Keyring>,
    ) -> Result<Vec<Zeroizing<Vec<u8>>>, BackupReadError> {
        let RangeRead { bundle, offset, length, .. } = *range;
        let BackupInfo { fleet, cluster, .. } = self.info;
        let fetch = |offset, length| async move {
            read_all(&*self.store, bundle, offset, length).await.map_err(BackupReadError::from)
        };
        let mut tries = 0;
        loop {
            let blobs = range.blobs.iter().map(|(blob, tag)| (*blob, keyring_of(tag))).collect();
            let encrypted = EncryptedRange { fleet, cluster, offset, bytes, blobs };
            match encrypted.decrypt(&self.env, fetch).await? {
                Err(error) if error.code() == Code::Damaged && tries < COPIES_TRIED_MAX => {
                    // The first read may have been unverified, so its repetition can repair the same copy.
                    if tries > 0 {
                        tracing::warn!(%bundle, "a copy of the bundle is damaged; reading another copy");
                        self.store.report_damaged(bundle).await;
                    }
                    tries += 1;
                    bytes = fetch(offset, length).await?;
                }
                plaintexts => return plaintexts.map_err(opening("cannot read a data bundle")),
            }
        }
    }
}

async fn open_manifest(
    store: &SharedStore,
    id: BundleId,
    first_copy: Vec<u8>,
    keyring: &Keyring,
    expect: &BundleExpectation,
) -> Result<OpenedManifest, BackupReadError> {
    let bytes = replace_if_damaged(&**store, id, first_copy).await?;
    bundle::open_manifest(&bytes, keyring, &expect.with_id(id))
        .map_err(opening("cannot read the manifest"))
}

/// A backup's decrypted key bundle and its signer.
pub(crate) struct UnlockedKeyBundle {
    pub(crate) keys: KeyBundle,
    signer: SigningPublicKey,
    /// The pinned key that had to sign the bundle, if one is known.
    pinned: Option<SigningPublicKey>,
}

/// Decrypts a backup's key bundle by using its wrapped keys.
pub(crate) fn unlock(
    info: &BackupInfo,
    opener: &DecryptionKey,
    known: Option<&KnownCluster>,
    wraps: &[u8],
    keys: &[u8],
) -> Result<UnlockedKeyBundle, BackupReadError> {
    let mut pinned = known.and_then(|known| known.signing_key);
    // Older backups may be signed with a key that has since been replaced. The key bundle names its
    // signer, and must be signed with that key.
    let signer = SignedHeader::from_tail(keys, keys.len() as u64).ok();
    let signer = signer.map(|signed| signed.header().signer);
    let former = known.map_or(&[][..], |known| &known.former_signing_keys);
    if let Some(signer) = signer.filter(|signer| former.contains(signer)) {
        pinned = Some(signer);
    }
    let expect =
        BundleExpectation { signer: pinned, ..BundleExpectation::of(info.fleet, info.cluster) };
    if let DecryptionKey::Personal(access) = opener {
        let keys = access.open_key_bundle(info, (wraps, keys), &expect);
        let keys = keys.map_err(opening("cannot decrypt the backup"))?;
        return Ok(UnlockedKeyBundle { signer: keys.keyring.signer(), keys, pinned });
    }
    let wraps = opener
        .open(wraps, &expect.with_id(info.wraps))
        .map_err(opening("cannot decrypt the backup"))?;
    if wraps.names.key_bundle != info.key_bundle {
        return Err(BackupReadError::Contradiction {
            what: "the wrapped keys belong to another key bundle",
        });
    }
    let keys = bundle::open_key_bundle(keys, &wraps.content_key, &expect.with_id(info.key_bundle))
        .map_err(opening("cannot read the key bundle"))?;
    let signer = keys.file.header.header().signer;
    let keyring_signer = keys.keyring.signer();
    if signer != keyring_signer {
        let (signer, keyring) = (signer.fingerprint(), keyring_signer.fingerprint());
        return Err(BackupReadError::StrangeSigner { signer, keyring });
    }
    Ok(UnlockedKeyBundle { keys, signer, pinned })
}

/// The signed fields of a backup that a store also reports.
pub(crate) struct SignedManifestClaims {
    sequence: Sequence,
    key_bundle: BundleId,
    lineage: u32,
    created: LogTime,
    /// The base manifest, or zero for a full manifest.
    pub(crate) base: BundleId,
}

impl SignedManifestClaims {
    pub(crate) fn of(opened: &OpenedManifest) -> Self {
        let header = opened.file.header.header();
        Self {
            sequence: opened.manifest.sequence,
            key_bundle: opened.manifest.key_bundle,
            lineage: header.lineage,
            created: header.created,
            base: opened.manifest.form.base(),
        }
    }

    /// Returns the claims of a manifest that was written for this backup.
    #[cfg(test)]
    pub(crate) fn expected(info: &BackupInfo) -> Self {
        Self {
            sequence: info.sequence,
            key_bundle: info.key_bundle,
            lineage: info.lineage,
            created: info.taken_ms,
            base: info.base.unwrap_or(BundleId::ZERO),
        }
    }

    /// Checks a store's metadata against the signed fields.
    pub(crate) fn check(
        &self,
        info: &BackupInfo,
        signer: &SigningPublicKey,
    ) -> Result<(), BackupReadError> {
        let contradiction = |what| Err(BackupReadError::Contradiction { what });
        info.check_manifest(self.sequence, signer).map_err(opening("cannot read the manifest"))?;
        if self.key_bundle != info.key_bundle {
            return contradiction("the manifest refers to another key bundle");
        }
        if self.lineage != info.lineage {
            return contradiction("the manifest belongs to another key lineage");
        }
        if (!self.base.is_zero()).then_some(self.base) != info.base {
            return contradiction("the manifest refers to another base manifest");
        }
        if !info.is_unchanged() && self.created != info.taken_ms {
            return contradiction("the timestamps differ");
        }
        Ok(())
    }
}

/// Checks a store's claim that a backup is the newest, or the newest at a point in time (invariant
/// K3).
pub fn check_head(
    seen: Option<SeenHead>,
    offered: SeenHead,
    offered_as: RecencyClaim,
) -> Result<Option<Freshness>, BackupReadError> {
    let rollback = opening("cannot verify the newest backup");
    let Some(seen) = seen else {
        return Ok((offered_as != RecencyClaim::Exactly).then_some(Freshness::Unproven));
    };
    let older = |known, offered| Err(rollback_of(known, offered));
    let head = (offered.sequence, offered.manifest);
    // A different manifest with a known sequence number is a fork, regardless of the request.
    if offered.sequence == seen.sequence || offered_as == RecencyClaim::Newest {
        // An unchanged backup must not refer to a manifest older than one already seen.
        if offered_as == RecencyClaim::Newest && offered.manifest_sequence < seen.manifest_sequence
        {
            return older(seen.manifest_sequence, offered.manifest_sequence);
        }
        let freshness = bundle::check_freshness(Some((seen.sequence, seen.manifest)), head)
            .map_err(rollback)?;
        return Ok((offered_as != RecencyClaim::Exactly).then_some(freshness));
    }
    match offered_as {
        RecencyClaim::At(time) if offered.sequence < seen.sequence => {
            match seen.committed_ms {
                // The known backup is newer and was also committed by that time.
                Some(committed) if committed <= time => older(seen.sequence, offered.sequence),
                Some(_) | None => Ok(Some(Freshness::Unproven)),
            }
        }
        RecencyClaim::At(_) => Ok(Some(Freshness::Proven)),
        RecencyClaim::Newest | RecencyClaim::Exactly => Ok(None),
    }
}

fn rollback_of(known: Sequence, offered: Sequence) -> BackupReadError {
    opening("cannot verify the newest backup")(OpenError::Rollback { known, offered })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(sequence: u64, manifest: u8, manifest_sequence: u64) -> SeenHead {
        SeenHead {
            sequence: Sequence::new(sequence),
            manifest: BundleId::from_bytes([manifest; 32]),
            manifest_sequence: Sequence::new(manifest_sequence),
            committed_ms: Some(LogTime::from_millis(sequence * 1000)),
        }
    }

    #[test]
    fn invariant_k3_older_state_offered_as_newest_is_detected() {
        let at = |millis| RecencyClaim::At(LogTime::from_millis(millis));
        let rollback = Err(Code::Rollback);
        let proven = Ok(Some(Freshness::Proven));
        for (seen, offered, offered_as, expected) in [
            (None, head(3, 3, 3), RecencyClaim::Newest, Ok(Some(Freshness::Unproven))),
            (None, head(3, 3, 3), RecencyClaim::Exactly, Ok(None)),
            (Some(head(3, 3, 3)), head(3, 3, 3), RecencyClaim::Newest, proven),
            (Some(head(3, 3, 3)), head(5, 5, 5), RecencyClaim::Newest, proven),
            (Some(head(3, 3, 3)), head(5, 3, 3), RecencyClaim::Newest, proven),
            (Some(head(3, 3, 3)), head(2, 2, 2), RecencyClaim::Newest, rollback),
            // An unchanged backup that refers to an older manifest.
            (Some(head(3, 3, 3)), head(9, 2, 2), RecencyClaim::Newest, rollback),
            // A different manifest with a known sequence number.
            (Some(head(3, 3, 3)), head(3, 4, 3), RecencyClaim::Newest, rollback),
            (Some(head(3, 3, 3)), head(3, 4, 3), RecencyClaim::Exactly, rollback),
            // The newest at a point in time. The known backup was committed at 3000.
            (None, head(2, 2, 2), at(2500), Ok(Some(Freshness::Unproven))),
            (Some(head(3, 3, 3)), head(2, 2, 2), at(2500), Ok(Some(Freshness::Unproven))),
            (Some(head(3, 3, 3)), head(2, 2, 2), at(3000), rollback),
            (Some(head(3, 3, 3)), head(3, 3, 3), at(3000), proven),
            (Some(head(3, 3, 3)), head(4, 4, 4), at(9000), proven),
            (Some(head(3, 3, 3)), head(3, 4, 3), at(9000), rollback),
            // Explicitly requesting an older backup is not a rollback.
            (Some(head(3, 3, 3)), head(2, 2, 2), RecencyClaim::Exactly, Ok(None)),
        ] {
            let found = check_head(seen, offered, offered_as).map_err(|error| error.code());
            assert_eq!(found, expected, "{seen:?} {offered:?}");
        }
    }
}
