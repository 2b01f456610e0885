//! Writes private files atomically and durably, on any file system that users write to, including
//! SMB and exFAT.
//!
//! The content goes to a new file with mode 0600. Neither creating nor renaming that file follows a
//! symlink. It is removed on failure, but a crash can leave it.

use std::fs::File;
use std::io::{ErrorKind, Result, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use proto_types::Code;
use rustix::fs::{CWD, RenameFlags};
use rustix::io::Errno;
use tempfile::Builder;
pub use tempfile::{NamedTempFile, TempPath};

use crate::error::ApiError;

/// The suffix of the files that [`begin`] creates.
pub const TEMPORARY_SUFFIX: &str = ".strongroom-tmp";

/// Creates or replaces a file, and preserves its owner. On failure, the previous file is intact.
pub fn write(path: &Path, content: &[u8]) -> Result<()> {
    let file = begin(path)?;
    copy_owner(path, file.as_file())?;
    finish(file, path, content)
}

/// Like [`write()`], with an error that names the file.
pub fn write_atomically(path: &Path, content: &[u8]) -> std::result::Result<(), ApiError> {
    write(path, content).map_err(|error| {
        ApiError::new(Code::LocalIo, format!("cannot write {}: {error}", path.display()))
    })
}

/// Creates a temporary file next to `path`. Its name is random, so writers need no lock.
pub fn begin(path: &Path) -> Result<NamedTempFile> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".");
    Builder::new().prefix(&name).suffix(TEMPORARY_SUFFIX).tempfile_in(directory_of(path))
}

/// Writes and syncs the file from [`begin`], renames it to `path`, and syncs the directory.
pub fn finish(file: NamedTempFile, path: &Path, content: &[u8]) -> Result<()> {
    file.as_file().write_all(content)?;
    sync(file.as_file())?;
    file.persist(path)?;
    sync_parent(path)
}

/// Creates `OUT.partial`, to be passed to [`publish`]. The name is fixed, so that the large file of
/// a killed run is replaced by the next one.
pub fn begin_large(out: &Path) -> Result<(File, TempPath)> {
    let mut name = out.file_name().unwrap_or_default().to_owned();
    name.push(".partial");
    let _ = std::fs::remove_file(directory_of(out).join(&name));
    Ok(Builder::new().prefix(&name).rand_bytes(0).tempfile_in(directory_of(out))?.into_parts())
}

/// Returns the directory that contains `path`.
pub fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Copies the previous file's owner, because root may write files for a service that runs as
/// another user.
pub(crate) fn copy_owner(before: &Path, file: &File) -> Result<()> {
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
        // Only root can change a file's owner. Any other user who writes the files is also their
        // reader.
        Err(error) if error.kind() == ErrorKind::PermissionDenied && new.uid() != 0 => Ok(()),
        done => done,
    }
}

fn is_unsupported(errno: Option<Errno>) -> bool {
    errno.is_some_and(|it| {
        [Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOTTY, Errno::INVAL].contains(&it)
    })
}

/// Waits until a file or directory is on stable storage.
pub fn sync(file: &File) -> Result<()> {
    // On macOS, this is `F_FULLFSYNC`, which network file systems may lack.
    match file.sync_all() {
        Err(error) if is_unsupported(Errno::from_io_error(&error)) => {}
        done => return done,
    }
    match rustix::fs::fsync(file) {
        // Such a file system has no way to sync a directory.
        Err(errno) if is_unsupported(Some(errno)) && file.metadata()?.is_dir() => Ok(()),
        done => Ok(done?),
    }
}

/// Syncs the directory that contains `path`.
pub fn sync_parent(path: &Path) -> Result<()> {
    sync(&File::open(directory_of(path))?)
}

/// Gives a finished file its name, and fails if that exists. `tempfile` would need hard links,
/// which exFAT lacks.
pub fn publish(partial: &Path, out: &Path) -> Result<()> {
    if rustix::fs::renameat_with(CWD, partial, CWD, out, RenameFlags::NOREPLACE).is_err() {
        // Without `RENAME_NOREPLACE`, an empty file reserves the name.
        File::create_new(out)?;
        std::fs::rename(partial, out).inspect_err(|_| _ = std::fs::remove_file(out))?;
    }
    sync_parent(out)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn writing_follows_no_symlink_and_leaves_no_partial_file() {
        let directory = tempfile::tempdir().unwrap();
        let [other, path, out] = ["other", "path", "out"].map(|name| directory.path().join(name));
        std::fs::write(&other, "not ours").unwrap();
        symlink(&other, &path).unwrap();
        write(&path, b"new").unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"new");
        assert_eq!(path.symlink_metadata().unwrap().mode() & 0o777, 0o600);

        symlink(&other, directory.path().join("out.partial")).unwrap();
        begin_large(&out).unwrap().0.write_all(b"abandoned").unwrap();
        assert_eq!(std::fs::read(&other).unwrap(), b"not ours");

        std::fs::create_dir(&out).unwrap();
        assert!(write(&out, b"new").is_err());
        assert_eq!(directory.path().read_dir().unwrap().count(), 3);
    }

    #[test]
    fn publishing_never_replaces_a_file() {
        let directory = tempfile::tempdir().unwrap();
        let [partial, out] = ["partial", "out"].map(|name| directory.path().join(name));
        for (content, is_published) in [("first", true), ("second", false)] {
            std::fs::write(&partial, content).unwrap();
            assert_eq!(publish(&partial, &out).is_ok(), is_published);
            assert_eq!(std::fs::read_to_string(&out).unwrap(), "first");
        }
    }

    /// `/proc` refuses to sync a directory, as some SMB clients do.
    #[cfg(target_os = "linux")]
    #[test]
    fn only_a_directory_may_lack_a_way_to_sync() {
        assert!(File::open("/proc").unwrap().sync_all().is_err());
        assert!(sync_parent(Path::new("/proc/version")).is_ok());
        assert!(sync(&File::open("/proc/version").unwrap()).is_err());
    }
}
