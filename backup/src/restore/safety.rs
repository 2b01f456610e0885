//! Writes the safety file, an encrypted export of the data that a restore is about to overwrite
//! (invariant P1).
//!
//! The file uses the keys of the backup being restored, so the same cluster key or recovery key
//! decrypts it. A personal key cannot sign with those keys, so its safety files have their own. The
//! manifest marks the file as not being a regular backup, and names the restored backup as its
//! predecessor.

use std::ffi::{OsStr, OsString};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bundle::{
    BundleIdentity, Completeness, Item, Kek, KeyBundleSecrets, Keyring, Manifest, ManifestForm,
    ManifestTotals, RecoveryPublic, SealError, SigningKey, SourceStatus,
};
use proto::env::Env;
use proto_types::env::Random;
use proto_types::{BundleId, BundleKind, Code, LogTime};

use super::{JournalRecord, RestoreError};
use crate::encrypt::{self, EncryptError, EncryptInput, EncryptOutput};
use crate::export::safety_marker::{self, REASON};
use crate::export::{ExportKind, ExportWriter};
use crate::opened::{BackupReadError, OpenedBackup};
use crate::progress::{NoProgress, Progress};
use crate::source::{Entry, Source, list_all};
use crate::store::{BackupInfo, BundleEntry, SourceStatusInfo, read_small};

/// Duration of the hold. Users who need overwritten data notice within days.
const HOLD_MILLIS: u64 = 7 * 24 * 60 * 60 * 1000;

/// Places a hold on a backup that contains the data about to be overwritten. Returns `false` on
/// failure, in which case the caller writes a safety file.
#[proto::boxed]
pub async fn hold(backup: &OpenedBackup) -> bool {
    let until = backup.env().clock.now().as_millis() + HOLD_MILLIS;
    match backup.store().hold(LogTime::from_millis(until)).await {
        Ok(()) => true,
        Err(error) => {
            tracing::warn!(%error, "cannot place a hold on the backup of the current state; writing a safety file instead");
            false
        }
    }
}

/// A safety file under construction.
pub struct SafetyFile {
    input: EncryptInput,
    info: BackupInfo,
    keys: Vec<u8>,
    wraps: Vec<u8>,
    out: PathBuf,
    kind: ExportKind,
    source_status: SourceStatus,
}

impl SafetyFile {
    /// The source name used in safety files.
    pub const SOURCE: &str = safety_marker::SOURCE;

    /// Starts a safety file named after the target and the backup. Creates `directory` if it is
    /// missing.
    #[proto::boxed]
    pub async fn begin(
        backup: &OpenedBackup,
        directory: &Path,
        target: &OsStr,
        progress: &Arc<dyn Progress>,
    ) -> Result<Self, RestoreError> {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(
            |source| {
                let (what, path) = ("create the directory", directory.to_owned());
                RestoreError::SafetyWrite(crate::export::ExportError::Io { what, path, source })
            },
        )?;
        let store = backup.store();
        let info = backup.info().clone();
        let now = backup.env().clock.now();
        let mut name = target.to_owned();
        // Use milliseconds, because two restores can run within one second.
        let millis = now.as_millis();
        name.push(format!(".before-{}-{millis}.strongroom", info.id()));
        let out = directory.join(name);
        let small = |id, kind| async move {
            read_small(&**store, id, kind).await.map_err(BackupReadError::from)
        };
        let identity = BundleIdentity {
            fleet: info.fleet,
            cluster: info.cluster,
            lineage: backup.keyring().lineage(),
            sequence: info.sequence,
            epoch: info.epoch,
            created: now,
        };
        let (keyring, keys, wraps) = match backup.personal_access() {
            // A personal key cannot sign with the backup's keys.
            Some(access) => {
                let kek = access.key.safety_file_kek(identity.cluster);
                new_key_files(&kek, &access.recovery, &identity, &*backup.env().random)
                    .map_err(|error| RestoreError::SafetyEncrypt(error.into()))?
            }
            None => (
                backup.keyring().clone(),
                small(info.key_bundle, BundleKind::Key).await?,
                small(info.wraps, BundleKind::Wraps).await?,
            ),
        };
        let status = SourceStatus {
            source: Self::SOURCE.to_owned(),
            state: Completeness::Incomplete(REASON.to_owned()),
        };
        let (keys, content) = ((keyring, keys, wraps), (ExportKind::Safety, status));
        Ok(Self::new(backup.env(), (info, identity), keys, content, out, progress))
    }

    pub(super) fn new(
        env: &Env,
        (mut info, identity): (BackupInfo, BundleIdentity),
        (keyring, keys, wraps): KeyFiles,
        (kind, status): (ExportKind, SourceStatus),
        out: PathBuf,
        progress: &Arc<dyn Progress>,
    ) -> Self {
        (info.key_bundle, info.wraps) = (BundleId::of(&keys), BundleId::of(&wraps));
        let mut spool = OsString::from(&out);
        spool.push(".spool");
        let input = EncryptInput {
            env: env.clone(),
            keyring,
            identity,
            known: Arc::default(),
            spool: spool.into(),
            split: None,
            progress: progress.clone(),
            bytes_total: 0,
            secret_bytes_left: None,
        };
        Self { input, info, keys, wraps, out, kind, source_status: status }
    }

    /// Writes a safety file with the items of `record`, and returns its path.
    #[proto::boxed]
    pub async fn of_record(
        backup: &OpenedBackup,
        directory: &Path,
        target: &str,
        record: JournalRecord,
    ) -> Result<PathBuf, RestoreError> {
        Self::of_source(backup, directory, target, record.into_source()).await
    }

    /// Writes a safety file with the items of a source that is in memory, and returns its path.
    #[proto::boxed]
    pub async fn of_source(
        backup: &OpenedBackup,
        directory: &Path,
        target: &str,
        source: Arc<dyn Source>,
    ) -> Result<PathBuf, RestoreError> {
        let progress: Arc<dyn Progress> = Arc::new(NoProgress);
        let file = Self::begin(backup, directory, OsStr::new(target), &progress).await?;
        backup.env().blocking("create a safety file", move || file.write_source(source)).await?
    }

    /// Writes all items of a source, and returns the file's path. Blocking.
    pub fn write_source(self, source: Arc<dyn Source>) -> Result<PathBuf, RestoreError> {
        let (entries, _) = list_all(&*source).map_err(|e| RestoreError::SafetyEncrypt(e.into()))?;
        let output = self.encrypt(source, entries)?;
        if output.lost.contains(&true) {
            let source = "cannot read the data that has to be saved; nothing was changed".into();
            let remedy = Some("check the disk that holds TMPDIR for errors");
            return Err(RestoreError::Target { code: Code::LocalIo, remedy, source }.unchanged());
        }
        self.finish(output)
    }

    /// Reads and encrypts the entries to save. Blocking.
    pub fn encrypt(
        &self,
        source: Arc<dyn Source>,
        entries: Vec<Entry>,
    ) -> Result<EncryptOutput, RestoreError> {
        encrypt::encrypt(&self.input, vec![(source, entries)]).map_err(RestoreError::SafetyEncrypt)
    }

    /// Writes the encrypted data and its manifest, and returns the file's path. Blocking.
    pub fn finish(self, output: EncryptOutput) -> Result<PathBuf, RestoreError> {
        let encrypt_failed = |error: EncryptError| RestoreError::SafetyEncrypt(error);
        let items: Vec<Item> =
            output.collectors.into_iter().flat_map(|collector| collector.items).collect();
        let identity = self.input.identity;
        let manifest = Manifest {
            sequence: identity.sequence,
            key_bundle: self.info.key_bundle,
            form: ManifestForm::Full,
            totals: ManifestTotals::of(&items),
            items,
            source_statuses: vec![self.source_status.clone()],
            metadata: Default::default(),
            readings: Vec::new(),
        };
        let (encrypted, bytes) = bundle::encrypt_manifest(
            Vec::new(),
            &self.input.keyring,
            &identity,
            self.info.manifest,
            &manifest,
            &*self.input.env.random,
        )
        .map_err(|error| encrypt_failed(error.into()))?;

        let mut info = self.describe(&manifest);
        info.manifest = encrypted.id;
        let config = output.bundles.first();
        let entry = |id, kind: &str, bytes| BundleEntry { id, kind: kind.to_owned(), bytes };
        info.bundles = config.map(|(c, _)| entry(c.id, "config", c.bytes)).into_iter().collect();
        info.bundles.push(entry(info.manifest, "manifest", encrypted.bytes));
        info.bundles.push(entry(info.key_bundle, "key", self.keys.len() as u64));
        info.bundles.push(entry(info.wraps, "wraps", self.wraps.len() as u64));
        self.write(&info, config.map(|(_, path)| path.as_path()), &bytes)
            .map_err(RestoreError::SafetyWrite)?;
        Ok(self.out.clone())
    }

    fn describe(&self, manifest: &Manifest) -> BackupInfo {
        let (state, reason) = match self.kind {
            ExportKind::Safety => ("unproved", REASON),
            ExportKind::Backup => ("proved", ""),
        };
        BackupInfo {
            original_sequence: None,
            base: None,
            taken_ms: self.input.identity.created,
            lineage: self.input.identity.lineage,
            items: manifest.totals.items,
            logical_bytes: manifest.totals.bytes,
            added_bytes: 0,
            statement: None,
            proofs: vec![SourceStatusInfo {
                source: self.source_status.source.clone(),
                state: state.to_owned(),
                reason: reason.to_owned(),
            }],
            ..self.info.clone()
        }
    }

    fn write(
        &self,
        info: &BackupInfo,
        config: Option<&Path>,
        manifest: &[u8],
    ) -> Result<(), crate::export::ExportError> {
        let mut writer = ExportWriter::create(&self.out, self.kind, info)?;
        for entry in &info.bundles {
            match (entry.kind.as_str(), config) {
                ("config", Some(path)) => {
                    let mut file = std::fs::File::open(path).map_err(|source| {
                        let path = path.to_owned();
                        crate::export::ExportError::Io { what: "read", path, source }
                    })?;
                    writer.add(entry.id, entry.bytes, &mut file)?;
                }
                ("manifest", _) => writer.add(entry.id, entry.bytes, &mut &manifest[..])?,
                ("key", _) => writer.add(entry.id, entry.bytes, &mut &self.keys[..])?,
                _ => writer.add(entry.id, entry.bytes, &mut &self.wraps[..])?,
            }
        }
        writer.finish().map(|_| ())
    }
}

/// A keyring, and the files of its key bundle and wrapped keys.
type KeyFiles = (Arc<Keyring>, Vec<u8>, Vec<u8>);

/// Creates a keyring for one file, with its key bundle and wrapped keys, which `kek` and the recovery
/// key decrypt.
pub(super) fn new_key_files(
    kek: &Kek,
    recovery: &RecoveryPublic,
    identity: &BundleIdentity,
    random: &dyn Random,
) -> Result<KeyFiles, SealError> {
    let (signing, secrets) = (SigningKey::generate(random), KeyBundleSecrets::new());
    let keyring = Keyring::create(identity.lineage, kek, &signing, identity.created, random);
    let (encrypted, key, keys) = bundle::encrypt_key_bundle(
        Vec::new(),
        &keyring,
        &secrets,
        identity,
        BundleId::ZERO,
        recovery,
        random,
    )?;
    let (_, wraps) = bundle::encrypt_wraps(
        Vec::new(),
        &keyring,
        &key,
        encrypted.id,
        identity,
        recovery,
        random,
    )?;
    Ok((Arc::new(keyring), keys, wraps))
}

impl Drop for SafetyFile {
    /// Removes the spool file, which exists if anything was encrypted and contains only ciphertext.
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.input.spool);
    }
}
