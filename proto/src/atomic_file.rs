//! Atomically replaces private files, such as keys and certificates.
//!
//! The new content is synced to `PATH.next` and then renamed to `PATH`.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use proto_types::Code;

use crate::error::ApiError;

/// Atomically and durably writes a file with mode 0600, preserving the previous file's owner. On
/// failure, the previous file is intact.
pub fn write_atomically(path: &Path, content: &[u8]) -> Result<(), ApiError> {
    let next = write_staged(path, content)?;
    rename(&next, path)
}

/// Returns the path at which the replacement for `path` is written.
pub(crate) fn staged_path(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".next");
    path.with_file_name(name)
}

/// Writes the replacement for `path` next to it, with mode 0600.
pub(crate) fn write_staged(path: &Path, content: &[u8]) -> Result<PathBuf, ApiError> {
    let next = staged_path(path);
    let write = || {
        // Always create a new file, so that root does not write through a symlink planted by the
        // directory's owner.
        match std::fs::remove_file(&next) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let mut options = std::fs::OpenOptions::new();
        let mut file = options.write(true).create_new(true).mode(0o600).open(&next)?;
        copy_owner(path, &file)?;
        file.write_all(content)?;
        file.sync_all()
    };
    write().map_err(|error| renewal_io_error(&next, &error))?;
    Ok(next)
}

/// Copies the previous file's owner, because root may renew files for a service that runs as
/// another user.
fn copy_owner(before: &Path, file: &File) -> std::io::Result<()> {
    let owner = match std::fs::metadata(before) {
        Ok(found) => (found.uid(), found.gid()),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    let new = file.metadata()?;
    if owner == (new.uid(), new.gid()) {
        return Ok(());
    }
    match fchown(file, Some(owner.0), Some(owner.1)) {
        // Only root can change a file's owner. Any other user who renews the files is also their
        // reader.
        Err(error) if error.kind() == ErrorKind::PermissionDenied && new.uid() != 0 => Ok(()),
        done => done,
    }
}

pub(crate) fn rename(from: &Path, to: &Path) -> Result<(), ApiError> {
    std::fs::rename(from, to).map_err(|error| renewal_io_error(to, &error))?;
    sync_parent(to)
}

pub(crate) fn sync_parent(path: &Path) -> Result<(), ApiError> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    std::fs::File::open(parent.unwrap_or(Path::new(".")))
        .and_then(|directory| directory.sync_all())
        .map_err(|error| renewal_io_error(path, &error))
}

pub(crate) fn renewal_io_error(path: &Path, error: &std::io::Error) -> ApiError {
    ApiError::new(
        Code::LocalIo,
        format!("cannot renew the certificate: {}: {error}", path.display()),
    )
}
