//! Restores ownership of a server's files after it was run manually as root, so that the service
//! user is not locked out.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use backup::text::escape;
use client::Error;
use rustix::fs::{CWD, Dir, FileType, Gid, Mode, OFlags, Uid, fchown, fstat, openat};

/// The files under a server's directory.
#[derive(Debug)]
pub struct OwnedDirectory {
    directory: PathBuf,
    /// The UID and GID to restore. Set only when running as root in another user's directory.
    owner: Option<(u32, u32)>,
}

impl OwnedDirectory {
    /// Records the owner of `directory`, or of its parent if it does not exist yet.
    pub fn new(directory: &Path) -> Self {
        let found = std::fs::metadata(directory);
        let found = found.or_else(|_| std::fs::metadata(directory.parent().unwrap_or(directory)));
        let is_root = rustix::process::geteuid().is_root();
        let owner = found.ok().map(|found| (found.uid(), found.gid()));
        let owner = owner.filter(|(uid, _)| is_root && *uid != 0);
        Self { directory: directory.to_owned(), owner }
    }

    /// When running as root, recursively changes ownership to the directory's owner. Otherwise does
    /// nothing.
    pub fn restore_ownership(&self) {
        let Some(owner) = self.owner else { return };
        match open(CWD, &self.directory).and_then(|directory| chown_recursive(&directory, owner)) {
            Ok(0) => {}
            Ok(files) => tracing::warn!(
                event = "files_given_back",
                files,
                user = owner.0,
                directory = %self.directory.display(),
                "ran as root in another user's directory; restored that user's ownership of the files"
            ),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(%error, "cannot restore file ownership; root-owned files remain in the directory of the service user")
            }
        }
    }

    /// Adds a remedy to a permission error if a file in the directory belongs to another user.
    pub fn add_ownership_hint(&self, error: Error) -> Error {
        if proto::os_error_number(error.cli_message())
            != Some(rustix::io::Errno::ACCESS.raw_os_error())
        {
            return error;
        }
        let user = rustix::process::geteuid().as_raw();
        let entries = walkdir::WalkDir::new(&self.directory).into_iter().filter_map(Result::ok);
        let foreign = entries.filter_map(|entry| Some((entry.metadata().ok()?.uid(), entry)));
        match foreign.into_iter().find(|(uid, _)| *uid != user) {
            Some((uid, entry)) => error.with_remedy(format!(
                "{} belongs to user {uid}, but this process runs as user {user}; run `chown -R {user} {}` as root",
                escape::path(entry.path()),
                escape::path(&self.directory)
            )),
            None => error,
        }
    }
}

fn open(below: impl AsFd, name: impl rustix::path::Arg) -> io::Result<OwnedFd> {
    // As root, never follow a symlink that the directory's owner may have planted, and never block
    // on a FIFO.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(openat(below, name, flags, Mode::empty())?)
}

/// Recursively changes a directory's ownership and returns the number of changed entries.
fn chown_recursive(directory: &OwnedFd, (uid, gid): (u32, u32)) -> io::Result<u64> {
    let mut given = chown_entry(directory, (uid, gid))?;
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name: &CStr = entry.file_name();
        if [c".", c".."].contains(&name) {
            continue;
        }
        // Skip symlinks, sockets and entries that were just removed.
        let Ok(found) = open(directory, name) else { continue };
        let is_directory = FileType::from_raw_mode(fstat(&found)?.st_mode) == FileType::Directory;
        given += if is_directory {
            chown_recursive(&found, (uid, gid))?
        } else {
            chown_entry(&found, (uid, gid))?
        };
    }
    Ok(given)
}

fn chown_entry(file: &OwnedFd, (uid, gid): (u32, u32)) -> io::Result<u64> {
    let found = fstat(file)?;
    let is_directory = FileType::from_raw_mode(found.st_mode) == FileType::Directory;
    // A file with other hard links may belong to another user.
    if found.st_uid == uid || !is_directory && found.st_nlink != 1 {
        return Ok(0);
    }
    fchown(file, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))?;
    Ok(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorExt;

    #[test]
    fn what_root_created_is_chowned_without_following_links() {
        if !rustix::process::geteuid().is_root() {
            return;
        }
        const NOBODY: u32 = 65534;
        let place = tempfile::tempdir().unwrap();
        let (data, other) = (place.path().join("data"), place.path().join("other"));
        std::fs::create_dir_all(data.join("log")).unwrap();
        std::os::unix::fs::chown(&data, Some(NOBODY), Some(NOBODY)).unwrap();
        for path in [data.join("HOME"), data.join("log/1.wal"), other.clone()] {
            std::fs::write(path, "x").unwrap();
        }
        std::os::unix::fs::symlink(&other, data.join("link")).unwrap();
        std::fs::hard_link(&other, data.join("name")).unwrap();
        OwnedDirectory::new(&data).restore_ownership();
        let owner = |path: &Path| std::fs::metadata(path).unwrap().uid();
        assert_eq!(owner(&data.join("log")), NOBODY);
        assert_eq!(owner(&data.join("log/1.wal")), NOBODY);
        assert_eq!(owner(&other), 0);

        // A permission error names the file with the wrong owner.
        let files = OwnedDirectory { directory: data.clone(), owner: None };
        let denied = io::Error::from_raw_os_error(13);
        let error = files.add_ownership_hint(Error::io("open", &data, &denied));
        let text = error.render(crate::global_args::Format::Table).unwrap();
        assert!(text.contains("user 65534") && text.contains("chown -R 0 "), "{text}");
    }
}
