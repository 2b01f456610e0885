//! Builds the small files of a new backup: the manifest and, if the keys changed, the key bundle
//! and wrapped keys. Verifies that the keys can be decrypted before anything is committed
//! (invariant B4).

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::Arc;

use backup::files::create_private;
use bundle::{
    BundleIdentity, Completeness, KeyBundleSecrets, KeyRequirements, Keyring, Manifest,
    ManifestForm, ManifestTotals, ReaderRecord, RecoveryPublic, SourceMetadata, SourceReading,
    SourceStatus,
};
use proto::env::Env;
use proto::v1;
use proto_types::{BundleId, BundleKind};

use super::assemble::{SourceSurvey, items_of};
use super::base_manifest::BaseManifest;
use super::changes::ItemListChanges;
use super::findings::{self, SourceIssueCounts};
use super::previous::{BackupHead, BundleLoader, PreviousBackup, needs_of};
use super::{BackupError, open_error};
use crate::upload::UploadFile;

/// Returns each source's status, with the reason if it is not complete.
pub(super) fn source_statuses(
    surveys: &[SourceSurvey],
    source_issues: &SourceIssueCounts,
) -> Vec<SourceStatus> {
    surveys
        .iter()
        .map(|survey| SourceStatus {
            source: survey.source.clone(),
            state: match findings::incomplete_reason(source_issues, &survey.source) {
                Some(reason)
                    if survey.is_failed || findings::has_failed(source_issues, &survey.source) =>
                {
                    Completeness::Failed(reason)
                }
                Some(reason) => Completeness::Incomplete(reason),
                None => Completeness::Complete,
            },
        })
        .collect()
}

/// Returns the metadata of the sources that have any. It is stored with a new manifest, but never
/// causes one.
pub(super) fn metadata(surveys: &[SourceSurvey]) -> SourceMetadata {
    let described = surveys.iter().filter(|survey| !survey.metadata.is_empty());
    described.map(|survey| (survey.source.clone(), survey.metadata.clone())).collect()
}

/// Converts source statuses to the wire format.
pub(super) fn wire_source_statuses(source_statuses: &[SourceStatus]) -> Vec<v1::SourceProof> {
    source_statuses
        .iter()
        .map(|status| {
            let (state, reason) = match &status.state {
                Completeness::Complete => (v1::ProofState::Proved, ""),
                Completeness::Incomplete(reason) => (v1::ProofState::Unproved, reason.as_str()),
                Completeness::Failed(reason) => (v1::ProofState::Failed, reason.as_str()),
            };
            v1::SourceProof {
                source: status.source.clone(),
                state: state.into(),
                reason: reason.to_owned(),
            }
        })
        .collect()
}

/// A new backup that is encrypted, verified and ready to upload.
pub(super) struct PreparedBackup {
    pub(super) identity: BundleIdentity,
    pub(super) head: BackupHead,
    pub(super) base: BaseManifest,
    /// The manifest without its items, which are in the previous backup and `changes`.
    pub(super) backup: Manifest,
    pub(super) changes: Arc<ItemListChanges>,
    pub(super) needs: BTreeSet<BundleId>,
    pub(super) uploads: Vec<UploadFile>,
}

/// Builds the manifest and key files of a backup.
pub(super) struct BackupFileBuilder<'a> {
    pub(super) env: &'a Env,
    pub(super) bundle_loader: BundleLoader<'a>,
    pub(super) recovery: &'a RecoveryPublic,
    pub(super) keyring: &'a Arc<Keyring>,
    pub(super) identity: BundleIdentity,
    /// The previous backup, which need not be decryptable.
    pub(super) parent: Option<&'a BackupHead>,
    pub(super) spool: &'a Path,
}

struct KeyBundleFiles {
    bundle: BundleId,
    wraps: BundleId,
    bundle_bytes: Vec<u8>,
    wraps_bytes: Vec<u8>,
    uploads: Vec<UploadFile>,
}

impl BackupFileBuilder<'_> {
    /// Encrypts and verifies all files.
    #[allow(clippy::too_many_arguments)] // each is another part of the point
    pub(super) async fn make(
        &self,
        config: Vec<UploadFile>,
        secrets: KeyBundleSecrets,
        changes: ItemListChanges,
        source_statuses: Vec<SourceStatus>,
        metadata: SourceMetadata,
        readings: Vec<SourceReading>,
        previous: Option<&PreviousBackup>,
        full: bool,
        keys_changed: bool,
    ) -> Result<PreparedBackup, BackupError> {
        let mut uploads = config;
        let last = items_of(previous);
        let mut backup = Manifest {
            sequence: self.identity.sequence,
            key_bundle: BundleId::ZERO,
            form: ManifestForm::Full,
            totals: ManifestTotals::of(changes.list(last)),
            items: Vec::new(),
            source_statuses,
            metadata,
            readings,
        };
        let mut needs = KeyRequirements::of(changes.list(last));
        // The data keys of the manifest itself and of its base are needed too.
        needs.deks.insert(self.keyring.current_dek());
        let base = previous.filter(|_| !full).map(|known| known.base.after(last, &changes));
        needs.deks.extend(base.iter().flat_map(|base| &base.deks));
        let same_secrets = previous.is_some_and(|p| p.current.key_needs().secrets == needs.secrets);
        let keys = match previous {
            Some(previous) if same_secrets && !keys_changed => self.old_keys(previous).await?,
            _ => self.new_keys(secrets, &needs.secrets, previous).await?,
        };
        backup.key_bundle = keys.bundle;
        bundle::check_key_bundle(
            &keys.bundle_bytes,
            &keys.wraps_bytes,
            &self.bundle_loader.state_dir.store_secret().wrapping_kek(),
            self.recovery,
            &needs,
            &self.bundle_loader.expect(),
        )
        .map_err(open_error("the key bundle of the new backup"))?;
        uploads.extend(keys.uploads);

        let predecessor = self.parent.map_or(BundleId::ZERO, |parent| parent.manifest);
        let delta = base.as_ref().map(|base| base.delta(&backup, last, &changes)).transpose()?;
        let named = delta.as_ref().map(Manifest::config_bundles).unwrap_or_default();
        let changes = Arc::new(changes);
        let encrypted = match delta {
            Some(delta) => self.manifest(predecessor, delta, None, Arc::default()).await?,
            None => {
                let last = previous.map(|previous| previous.current.clone());
                self.manifest(predecessor, backup.clone(), last, changes.clone()).await?
            }
        };
        let head = BackupHead {
            sequence: self.identity.sequence,
            manifest: encrypted.id(),
            key_bundle: keys.bundle,
            wraps: keys.wraps,
        };
        let base = base.unwrap_or_else(|| {
            let dek = Some(self.keyring.current_dek());
            let base = BaseManifest::of(encrypted.id(), backup.sequence, dek, changes.list(last));
            BaseManifest { metadata: backup.metadata.clone(), ..base }
        });
        let needs = needs_of(&head, &base, &named);
        uploads.push(encrypted);
        Ok(PreparedBackup { identity: self.identity, head, base, backup, changes, needs, uploads })
    }

    /// Reuses the previous backup's key bundle.
    async fn old_keys(&self, previous: &PreviousBackup) -> Result<KeyBundleFiles, BackupError> {
        let head = &previous.head;
        Ok(KeyBundleFiles {
            bundle: head.key_bundle,
            wraps: head.wraps,
            bundle_bytes: self
                .bundle_loader
                .load_encrypted(head, head.key_bundle, BundleKind::Key)
                .await?,
            wraps_bytes: self
                .bundle_loader
                .load_encrypted(head, head.wraps, BundleKind::Wraps)
                .await?,
            uploads: Vec::new(),
        })
    }

    /// Builds a key bundle from the secrets just read and the previous secrets that are still
    /// needed.
    async fn new_keys(
        &self,
        mut secrets: KeyBundleSecrets,
        needed: &BTreeSet<bundle::BlobId>,
        previous: Option<&PreviousBackup>,
    ) -> Result<KeyBundleFiles, BackupError> {
        let missing = needed.iter().any(|id| secrets.get(id).is_none());
        if let Some(previous) = previous.filter(|_| missing) {
            let old = self.old_keys(previous).await?;
            let store_secret = self.bundle_loader.state_dir.store_secret();
            let wraps = store_secret
                .open_wraps(&old.wraps_bytes, &self.bundle_loader.expect())
                .map_err(open_error("the wrapped keys of the previous backup"))?;
            let old = bundle::open_key_bundle(
                &old.bundle_bytes,
                &wraps.content_key,
                &self.bundle_loader.expect(),
            )
            .map_err(open_error("the key bundle of the previous backup"))?;
            for id in needed {
                if let Some(secret) = old.secrets.get(id) {
                    secrets.insert(self.keyring, secret);
                }
            }
        }
        secrets.retain(needed);
        let random = &*self.env.random;
        let predecessor = self.parent.map_or(BundleId::ZERO, |parent| parent.key_bundle);
        let (encrypted, content_key, bundle_bytes) = bundle::encrypt_key_bundle(
            Vec::new(),
            self.keyring,
            &secrets,
            &self.identity,
            predecessor,
            self.recovery,
            random,
        )?;
        let wraps = bundle::encrypt_wraps(
            Vec::new(),
            self.keyring,
            &content_key,
            encrypted.id,
            &self.identity,
            self.recovery,
            random,
        )?;
        let record = self.keyring.read_keys().last().map(|read_key| {
            ReaderRecord::encrypt(
                read_key,
                (encrypted.id, &content_key),
                self.keyring,
                &secrets,
                random,
            )
        });
        let record = record.transpose()?;
        if matches!(record, Some(None)) {
            tracing::warn!(
                limit = bundle::READER_SECRETS_MAX,
                "personal keys cannot decrypt this backup, because too many items match `keys`"
            );
        }
        let record = record.flatten();
        let (encrypted_wraps, wraps_bytes) =
            bundle::add_reader_record(wraps, record.as_ref(), self.keyring)?;
        let (bundle, wraps) = (encrypted.id, encrypted_wraps.id);
        let mut uploads = Vec::new();
        for (encrypted, bytes, name) in
            [(encrypted, &bundle_bytes, "key"), (encrypted_wraps, &wraps_bytes, "wraps")]
        {
            let path = self.spool.join(name);
            let mut file = create_private(&path)?;
            file.write_all(bytes).map_err(bundle::SealError::Write)?;
            uploads.push(UploadFile { path, encrypted });
        }
        Ok(KeyBundleFiles { bundle, wraps, bundle_bytes, wraps_bytes, uploads })
    }

    /// Encrypts a manifest, with either its own items or the result of applying `changes` to the
    /// previous items.
    async fn manifest(
        &self,
        predecessor: BundleId,
        manifest: Manifest,
        last: Option<Arc<Manifest>>,
        changes: Arc<ItemListChanges>,
    ) -> Result<UploadFile, BackupError> {
        let path = self.spool.join("manifest");
        let (keyring, identity) = (self.keyring.clone(), self.identity);
        let random = self.env.random.clone();
        let encrypt = move || -> Result<UploadFile, BackupError> {
            let writer = BufWriter::new(create_private(&path)?);
            let last = last.as_ref().map(|last| &last.items[..]).unwrap_or_default();
            let items = manifest.items.iter().chain(changes.list(last));
            let (encrypted, _): (_, BufWriter<File>) = bundle::encrypt_list(
                writer,
                &keyring,
                &identity,
                predecessor,
                &manifest,
                items,
                &*random,
            )?;
            Ok(UploadFile { path, encrypted })
        };
        self.env.blocking("encrypt the manifest", encrypt).await?
    }
}
