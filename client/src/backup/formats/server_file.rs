//! Recognizes the snapshots and exports that Vault, Consul and NeuVector write themselves, and opens
//! them as backups for a restore.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use backup::DecryptionKey;
use backup::export::ExportBackupStore;
use backup::restore::{RestoreTarget, convert_server_file};
use backup::source::Source;
use backup::store::SharedStore;
use backup::text::escape;
use bundle::Kek;
use proto::input_file;
use proto_types::LogTime;
use source_http::blocking;
use source_neuvector::SavedExport;
use vault_format::{Product, Snapshot};

use super::archive::{self, flaw_to_error};
use crate::backup::BackupKey;
use crate::files::private;
use crate::{Error, Result, Session};

/// Name of the key that encrypts the safety files of such restores by default.
const KEY_FILE: &str = "safety-files.key";

const VAULT: &str = "vault-snapshot";
const CONSUL: &str = "consul-snapshot";
const NEUVECTOR: &str = "neuvector-export";

/// A kind of file that a server writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ServerFile {
    /// A Vault or Consul snapshot.
    Snapshot,
    NeuVectorExport,
}

impl ServerFile {
    /// Recognizes a file by its first bytes.
    pub fn detect(path: &Path) -> Option<Self> {
        match input_file::open_regular(path).is_ok_and(Snapshot::is_detected_in) {
            true => Some(Self::Snapshot),
            false => SavedExport::is_at(path).then_some(Self::NeuVectorExport),
        }
    }

    /// Returns why a file is not of this kind, unless it is an export of strongroom.
    pub fn diagnose(self, path: &Path) -> Option<Error> {
        match self {
            _ if ExportBackupStore::peek(path).is_some() => None,
            Self::Snapshot => archive::open(path).err(),
            Self::NeuVectorExport => SavedExport::read(path).err().map(Error::from),
        }
    }

    /// Returns whether a file is a safety file from the restore of a server's file.
    pub fn is_safety_file(path: &Path) -> bool {
        ExportBackupStore::peek(path).is_some_and(|info| info.is_server_file())
    }

    /// Returns whether a restore of a server's file has this backup ID.
    pub fn has_backup_id(id: &str) -> bool {
        id.strip_suffix("@1").is_some_and(|name| [VAULT, CONSUL, NEUVECTOR].contains(&name))
    }

    /// Returns the path of this machine's key for the safety files of such restores, if it exists.
    pub fn existing_key_file(session: &Session) -> Option<PathBuf> {
        Some(session.undo_directory()?.with_file_name(KEY_FILE)).filter(|path| path.exists())
    }

    /// Validates the file, and converts it into a backup for `targets` that `key` decrypts.
    pub(crate) async fn open(
        self,
        path: &Path,
        (targets, key): (&[Box<dyn RestoreTarget>], &BackupKey),
        session: &Session,
    ) -> Result<SharedStore> {
        let DecryptionKey::Kek(kek) = key.opener() else {
            let message = format!(
                "the recovery key does not apply: strongroom did not encrypt {}",
                escape::path(path)
            );
            return Err(Error::usage(message)
                .with_remedy("omit it, or pass a cluster key for the safety file"));
        };
        let is_to = |kind: &str| matches!(targets, [only] if only.kind() == kind);
        let wrong_target = |what: &str, kind: &str| {
            Error::usage(format!("{} is {what}", escape::path(path))).with_remedy(format!(
                "restore it with only --to-{kind}, or read it with `strongroom {kind}`"
            ))
        };
        let file = path.to_owned();
        let (name, seconds, source): (_, _, Arc<dyn Source>) = match self {
            Self::NeuVectorExport if !is_to("neuvector") => {
                return Err(wrong_target("a NeuVector export", "neuvector"));
            }
            Self::NeuVectorExport => {
                let saved = blocking(move || SavedExport::read(&file)).await?;
                let taken = saved.export.header.created_at.parse::<jiff::Timestamp>();
                let taken = taken.ok().and_then(|time| u64::try_from(time.as_second()).ok());
                (NEUVECTOR, taken.unwrap_or(0), Arc::new(saved.into_source()))
            }
            Self::Snapshot => {
                let snapshot = blocking(move || archive::open(&file)).await?;
                let (name, product) = match snapshot.product {
                    _ if is_to("vault") && snapshot.vault(None).is_ok() => (VAULT, Product::Vault),
                    Product::Consul if is_to("consul") => (CONSUL, Product::Consul),
                    Product::Consul => return Err(wrong_target("a Consul snapshot", "consul")),
                    Product::Vault => return Err(wrong_target("a Vault snapshot", "vault")),
                };
                let taken = snapshot.archive.taken;
                let source = source_vault::source_of_snapshot(snapshot, product).await;
                (name, taken, Arc::new(source.map_err(flaw_to_error(path))?))
            }
        };
        let taken = LogTime::from_millis(seconds.saturating_mul(1000));
        Ok(Arc::new(convert_server_file((name, taken), source, kek, session.env()).await?))
    }

    /// Returns the path of that key, and creates it if needed. It is stored beside the undo journals,
    /// or in `fallback` if that is not possible.
    pub fn key_file(session: &Session, fallback: &Path) -> Result<PathBuf> {
        let key_in = |directory: &Path| {
            let path = directory.join(KEY_FILE);
            if !path.exists() {
                private::make_directory(directory)?;
                private::create(&path, Kek::generate(&*session.env().random).to_text().as_bytes())?;
            }
            Ok(path)
        };
        let state = session.undo_directory().and_then(Path::parent);
        state.and_then(|directory| key_in(directory).ok()).map_or_else(|| key_in(fallback), Ok)
    }
}
