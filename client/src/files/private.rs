//! Creates files that only their owner can read, without overwriting existing ones.

use std::fs::{DirBuilder, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use backup::files::git_ignore;
use backup::text::escape;
use proto::atomic_file;
use proto_types::Code;
use zeroize::Zeroizing;

use crate::error::{Error, Result};

/// Creates a directory and its parents with mode 0700. An existing directory is left unchanged.
pub fn make_directory(path: &Path) -> Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(|error| Error::io("create the directory", path, &error))
}

/// Returns `ALREADY_EXISTS` if `path` exists.
pub fn refuse_existing(path: &Path) -> Result<()> {
    if path.symlink_metadata().is_ok() { Err(exists(path)) } else { Ok(()) }
}

/// Creates and syncs a file with mode 0600. Returns `ALREADY_EXISTS` if the file exists.
pub fn create(path: &Path, content: &[u8]) -> Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map_err(
        |error| match error.kind() {
            ErrorKind::AlreadyExists => exists(path),
            _ => Error::io("create", path, &error),
        },
    )?;
    let written = file.write_all(content).and_then(|()| atomic_file::sync(&file));
    written.map_err(|error| {
        // A partial key is useless and would block a retry.
        let _ = std::fs::remove_file(path);
        Error::io("write", path, &error)
    })?;
    atomic_file::sync_parent(path).map_err(|error| Error::io("write", path, &error))
}

/// Creates several files with mode 0600. They are removed again if one cannot be written, or if the
/// returned guard is dropped without being kept.
///
/// # Errors
/// Returns `ALREADY_EXISTS`, before creating any file, if one of them exists.
pub fn create_all(files: &[(PathBuf, Zeroizing<String>)]) -> Result<CreatedFilesGuard> {
    for (path, _) in files {
        refuse_existing(path)?;
    }
    let mut made = CreatedFilesGuard { paths: Vec::new() };
    for (path, text) in files {
        create(path, text.as_bytes())?;
        made.paths.push(path.clone());
    }
    Ok(made)
}

/// Like [`create_all`], for `secrets` that Git must ignore and one `public` file. Creates
/// `directory` first.
pub(crate) fn create_keys(
    directory: Option<&Path>,
    mut secrets: Vec<(PathBuf, Zeroizing<String>)>,
    public: (PathBuf, Zeroizing<String>),
) -> Result<CreatedFilesGuard> {
    let mut made = CreatedFilesGuard { paths: Vec::new() };
    if let Some(directory) = directory {
        made.paths.extend(git_ignore::create_directory(directory)?);
        make_directory(directory)?;
    }
    secrets.iter().chain([&public]).try_for_each(|(path, _)| refuse_existing(path))?;
    for (path, _) in &secrets {
        made.paths.extend(git_ignore::ignore(path)?);
    }
    secrets.push(public);
    made.paths.append(&mut create_all(&secrets)?.paths);
    Ok(made)
}

/// A guard that removes the files from [`create_all`] on drop.
#[must_use = "dropping this removes the files unless they are kept"]
pub struct CreatedFilesGuard {
    paths: Vec<PathBuf>,
}

impl CreatedFilesGuard {
    /// Keeps the files.
    pub fn keep(mut self) {
        self.paths.clear();
    }
}

impl Drop for CreatedFilesGuard {
    fn drop(&mut self) {
        for path in &self.paths {
            // This run created the files. Ignore removal errors, because the original error is
            // reported.
            let _ = std::fs::remove_file(path);
        }
    }
}

fn exists(path: &Path) -> Error {
    Error::new(
        Code::AlreadyExists,
        format!("{} already exists and was not overwritten", escape::path(path)),
    )
    .with_remedy("choose another directory, or move the existing file if you no longer need it")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn several_private_files_are_created_all_or_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| (directory.path().join(name), Zeroizing::new(name.to_owned()));
        let there = || std::fs::read_dir(directory.path()).unwrap().count();
        // The last file cannot be written because its directory is missing.
        let error = create_all(&[at("a"), at("b"), at("no/c")]).err().unwrap();
        assert_eq!((error.code(), there()), (Code::LocalIo, 0));
        let files = [at("a"), at("b")];
        drop(create_all(&files).unwrap());
        assert_eq!(there(), 0);
        create_all(&files).unwrap().keep();
        assert_eq!(there(), 2);
        let error = create_all(&[at("d"), at("b")]).err().unwrap();
        assert_eq!((error.code(), there()), (Code::AlreadyExists, 2));
        assert_eq!(std::fs::read(directory.path().join("b")).unwrap(), b"b");
    }

    #[test]
    fn private_files_are_never_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a/key");
        make_directory(path.parent().unwrap()).unwrap();
        create(&path, b"one").unwrap();
        assert_eq!(create(&path, b"two").unwrap_err().code(), Code::AlreadyExists);
        assert_eq!(refuse_existing(&path).unwrap_err().code(), Code::AlreadyExists);
        assert_eq!(std::fs::read(&path).unwrap(), b"one");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(path.parent().unwrap().metadata().unwrap().permissions().mode() & 0o777, 0o700);
    }
}
