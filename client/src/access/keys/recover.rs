//! Extracts the keys of clusters from exported backups, using the recovery key or a cluster key.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use backup::text::escape;
use backup::{DecryptionKey, OpenedBackup};
use proto::input_file::InputLimit;
use proto_types::{Code, check_cluster_name};
use serde::Serialize;
use zeroize::Zeroizing;

use crate::backup::{BackupKey, TrustView, open_export_file};
use crate::files::private;
use crate::{Error, Result, Session};

/// The file names match those in an agent's directory.
const KEK: &str = "kek.key";

const SIGNING_KEY: &str = "signing.key";

/// The recovered keys.
#[derive(Debug, Serialize)]
pub struct KeyRecoveryView {
    /// The fingerprint of the recovery key, if that was used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    pub recovered: Vec<RecoveredBackupView>,
}

/// The key files of one backup.
#[derive(Debug, Serialize)]
pub struct RecoveredBackupView {
    pub point: String,
    pub cluster_id: String,
    pub directory: PathBuf,
    /// The KEK that wraps the backup's keys, for `restore --kek`.
    pub kek: PathBuf,
    /// Earlier KEK generations.
    pub older_keks: Vec<PathBuf>,
    pub signing_key: PathBuf,
    pub trust: TrustView,
}

/// The key files of one backup, before they are written.
struct RecoveredKeyFiles {
    view: RecoveredBackupView,
    files: Vec<(PathBuf, Zeroizing<String>)>,
}

/// Writes the keys of each export in `from` to a subdirectory of `out`. Unless `clusters` is
/// empty, uses only the backups of those clusters.
#[proto::boxed]
pub async fn recover_keys(
    from: &[PathBuf],
    clusters: &[String],
    out: &Path,
    key: &BackupKey,
    session: &Session,
) -> Result<KeyRecoveryView> {
    let fingerprint = match key.opener() {
        DecryptionKey::Recovery(secret) => Some(secret.public().fingerprint().to_string()),
        DecryptionKey::Kek(_) | DecryptionKey::Keyring(_) | DecryptionKey::Personal(_) => None,
    };
    let mut missing: BTreeSet<&str> = clusters.iter().map(String::as_str).collect();
    let mut recovered: Vec<RecoveredKeyFiles> = Vec::new();
    for file in from {
        // Accept a damaged export, because the keys are verified independently of the other data.
        let found = open_export_file(session, file, true).await?;
        let name = found.store.backup().cluster_name.clone();
        if !clusters.is_empty() && !clusters.contains(&name) {
            continue;
        }
        missing.remove(name.as_str());
        let opened = found
            .open_without_pinning(key, session)
            .await
            .map_err(|e| e.during(&escape::path(file)))?;
        let keys = keys_of(&opened, out)?;
        keys.view.trust.warn(session.observer());
        if recovered.iter().all(|other| other.view.directory != keys.view.directory) {
            recovered.push(keys);
        }
    }
    if let Some(name) = missing.first() {
        return Err(Error::new(
            Code::ClusterNotFound,
            format!("none of the --from files is a backup of cluster {name}"),
        )
        .with_flags_in("--from")
        .with_remedy("pass an export of that cluster, or omit --cluster"));
    }
    write(&recovered, out)?;
    let recovered = recovered.into_iter().map(|keys| keys.view).collect();
    Ok(KeyRecoveryView { fingerprint, recovered })
}

fn keys_of(opened: &OpenedBackup, out: &Path) -> Result<RecoveredKeyFiles> {
    let info = opened.info();
    // The name is unsigned and becomes a directory name, so validate it.
    check_cluster_name(&info.cluster_name).map_err(|error| {
        Error::new(Code::Damaged, format!("the backup has an invalid cluster name: {error}"))
    })?;
    let backup = info.id();
    let directory = out.join(backup.to_string());
    let keyring = opened.keyring();
    let current = keyring.kek_generation();
    let mut files = Vec::new();
    let mut older_keks = Vec::new();
    for (generation, kek) in keyring.keks() {
        let path = if generation == current {
            directory.join(KEK)
        } else {
            let path = directory.join(format!("kek-generation-{generation}.key"));
            older_keks.push(path.clone());
            path
        };
        files.push((path, kek.to_text()));
    }
    let signing_key = directory.join(SIGNING_KEY);
    let signing = keyring.signing_key().map_err(|it| Error::new(it.code(), it.to_string()))?;
    files.push((signing_key.clone(), signing.to_text()));
    let view = RecoveredBackupView {
        point: backup.to_string(),
        cluster_id: info.cluster.to_string(),
        kek: directory.join(KEK),
        directory,
        older_keks,
        signing_key,
        trust: TrustView::of(opened),
    };
    Ok(RecoveredKeyFiles { view, files })
}

fn write(recovered: &[RecoveredKeyFiles], out: &Path) -> Result<()> {
    backup::files::git_ignore::create_directory(out)?;
    private::make_directory(out)?;
    let mut made = Vec::new();
    // Skip keys that an earlier run has already written.
    let exists = |keys: &&RecoveredKeyFiles| {
        keys.files.iter().all(|(path, text)| {
            InputLimit::CREDENTIAL.read(path).is_ok_and(|existing| *existing == text.as_bytes())
        })
    };
    for keys in recovered.iter().filter(|keys| !exists(keys)) {
        backup::files::git_ignore::ignore(&keys.view.directory)?;
        private::make_directory(&keys.view.directory)?;
        made.push(private::create_all(&keys.files)?);
    }
    made.into_iter().for_each(private::CreatedFilesGuard::keep);
    Ok(())
}
