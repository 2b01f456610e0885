//! Saves the files that a directory restore is about to overwrite in a safety file (invariant P1).

use std::collections::HashMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use backup::items::secret_objects::is_secret_object;
use backup::opened::OpenedBackup;
use backup::patterns::Patterns;
use backup::progress::Progress;
use backup::restore::{RestoreAction, RestoreError, SafetyFile};
use backup::source::{Entry, SourceIssue, StorageClass};
use bundle::{BlobLocation, ItemKind, Piece};

use super::DirectoryError;
use super::plan::{TreePlan, TreePlanItem};
use super::tree::full_path;
use super::write_records::FileFingerprint;
use crate::{DirectoryConfig, DirectorySource};

/// A completed safety file.
pub(super) struct DirectorySafetyFile {
    pub(super) path: PathBuf,
    /// The metadata of each saved file when it was read. No other file may be overwritten.
    /// Directories are omitted, because only their attributes are saved and restoring into them
    /// changes those.
    pub(super) kept: HashMap<Vec<u8>, FileFingerprint>,
}

/// Creates a safety file in `directory`, or next to the target by default.
pub(super) async fn create(
    backup: &OpenedBackup,
    plan: &TreePlan,
    to: &Path,
    directory: Option<&Path>,
    progress: &Arc<dyn Progress>,
) -> Result<DirectorySafetyFile, RestoreError> {
    // Canonicalize to find the real parent of a path such as `.`. The target exists if anything is
    // overwritten.
    let whole = std::fs::canonicalize(to).unwrap_or_else(|_| to.to_owned());
    let beside = whole.parent().filter(|parent| !parent.as_os_str().is_empty());
    let directory = directory.or(beside).unwrap_or(Path::new("."));
    let name = whole.file_name().unwrap_or_default();
    save(backup, overwritten(backup, plan), to, directory, name, progress).await
}

/// Saves these entries of the target in a safety file in `directory`.
pub(super) async fn save(
    backup: &OpenedBackup,
    overwritten: Vec<(Vec<u8>, StorageClass)>,
    to: &Path,
    directory: &Path,
    name: &OsStr,
    progress: &Arc<dyn Progress>,
) -> Result<DirectorySafetyFile, RestoreError> {
    let file = SafetyFile::begin(backup, directory, name, progress).await?;
    let to = to.to_owned();
    backup
        .env()
        .blocking("create a safety file", move || save_files(file, &to, &overwritten))
        .await?
}

/// Returns the items to overwrite, each with a storage class that reflects whether the backup
/// treats it as a secret.
fn overwritten(backup: &OpenedBackup, plan: &TreePlan) -> Vec<(Vec<u8>, StorageClass)> {
    let items = &backup.manifest().items;
    let place = |planned: &TreePlanItem| {
        let is_secret =
            |piece: &Piece| matches!(piece, Piece::Blob { location: BlobLocation::Key, .. });
        let item = &items[planned.index];
        match item.content.iter().any(is_secret) {
            true => StorageClass::KeyBundle,
            false if is_secret_object(&item.key.path) => StorageClass::Secret,
            false => StorageClass::Config,
        }
    };
    plan.items
        .iter()
        .filter(|planned| planned.action == RestoreAction::Overwrite)
        .map(|planned| (planned.path.clone(), place(planned)))
        .collect()
}

fn save_files(
    file: SafetyFile,
    to: &Path,
    overwritten: &[(Vec<u8>, StorageClass)],
) -> Result<DirectorySafetyFile, RestoreError> {
    let config = DirectoryConfig {
        path: to.to_owned(),
        keys: Patterns::default(),
        include: Patterns::default(),
        exclude: Patterns::default(),
    };
    let source = DirectorySource::open(SafetyFile::SOURCE, &config)
        .map_err(|error| RestoreError::SafetyEncrypt(error.into()))?;
    let source = Arc::new(source.with_stat_recording());
    let entry = |(path, place): &(Vec<u8>, StorageClass)| match source.entry(path) {
        Ok(entry) => Ok(Entry { place: *place, ..entry }),
        Err(error) => Err(unreadable(to, path, error)),
    };
    let entries = overwritten.iter().map(entry).collect::<Result<Vec<_>, _>>()?;
    let output = file.encrypt(source.clone(), entries)?;
    // A file that cannot be saved must not be overwritten.
    let lost =
        output.source_issues.iter().flatten().find(|(t, _)| *t != SourceIssue::CHANGED_WHILE_READ);
    if let Some((_, path)) = lost {
        let reason = std::io::Error::other("cannot create a safety copy of an unreadable file");
        return Err(unreadable(to, path, reason).into());
    }
    let items = || output.collectors.iter().flat_map(|collector| &collector.items);
    // A file that vanished during the read may reappear before it is overwritten.
    let has = |path: &[u8]| items().any(|item| item.key.path == path);
    if items().count() != overwritten.len() {
        let gone = overwritten.iter().find(|(path, _)| !has(path));
        let path = gone.map_or(&b""[..], |(path, _)| path);
        return Err(DirectoryError::TargetChanged { path: full_path(to, path) }.into());
    }
    let mut seen = source.recorded_stats();
    let kept = items().filter(|item| item.kind != ItemKind::Directory).filter_map(|item| {
        let (path, stat) = seen.remove_entry(&item.key.path)?;
        Some((path, FileFingerprint::of(&stat)))
    });
    let kept = kept.collect();
    Ok(DirectorySafetyFile { path: file.finish(output)?, kept })
}

fn unreadable(to: &Path, path: &[u8], source: std::io::Error) -> DirectoryError {
    DirectoryError::Observe { path: full_path(to, path), source }
}
