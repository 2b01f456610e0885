//! Opens paths beneath a directory without following symbolic links, so that a planted link cannot
//! redirect a backup or restore outside the tree. Paths are relative byte strings without `.` or
//! `..`.

use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;

use crate::platform::{self, traversal_flags};

const OPEN_DIRECTORY: OFlags =
    OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
// Non-blocking, because the file may have been replaced by a FIFO, whose open would wait for a
// writer.
const OPEN_FILE: OFlags =
    OFlags::RDONLY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC).union(OFlags::NONBLOCK);

/// A directory to which all operations are confined.
pub(crate) struct ConfinedRoot {
    fd: OwnedFd,
}

impl ConfinedRoot {
    /// Opens the root directory. Symbolic links in its own path are followed, because the caller
    /// chose that path.
    pub(crate) fn open(path: &Path) -> rustix::io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        rustix::fs::open(path, flags, Mode::empty()).map(|fd| Self { fd })
    }

    /// Returns the root's file descriptor.
    pub(crate) fn fd(&self) -> &OwnedFd {
        &self.fd
    }

    /// Opens a directory beneath the root. The empty path is the root itself.
    pub(crate) fn directory(&self, path: &[u8]) -> rustix::io::Result<OwnedFd> {
        if path.is_empty() {
            return self.fd.try_clone().map_err(|_| Errno::MFILE);
        }
        beneath(&self.fd, path, OPEN_DIRECTORY)
    }

    /// Opens a directory for access to its entries by name. On Linux, this needs no permission to
    /// list it.
    pub(crate) fn open_for_traversal(&self, path: &[u8]) -> rustix::io::Result<OwnedFd> {
        if path.is_empty() {
            return self.directory(path);
        }
        beneath(&self.fd, path, traversal_flags())
    }

    /// Opens a file beneath the root for reading.
    pub(crate) fn file(&self, path: &[u8]) -> rustix::io::Result<File> {
        beneath(&self.fd, path, OPEN_FILE).map(File::from)
    }
}

/// Opens a file in a directory for reading. Fails if it is a symbolic link.
pub(crate) fn file_in(directory: impl AsFd, name: &[u8]) -> rustix::io::Result<File> {
    openat(directory, name, OPEN_FILE, Mode::empty()).map(File::from)
}

fn beneath(root: &OwnedFd, path: &[u8], flags: OFlags) -> rustix::io::Result<OwnedFd> {
    platform::open_beneath(root, path, flags)
        .unwrap_or_else(|| open_by_components(root, path, flags))
}

fn open_by_components(root: &OwnedFd, path: &[u8], flags: OFlags) -> rustix::io::Result<OwnedFd> {
    let (parents, name) = split(path);
    let mut directory = None;
    for part in parents.split(|byte| *byte == b'/').filter(|part| !part.is_empty()) {
        check_part(part)?;
        let from = directory.as_ref().unwrap_or(root);
        directory = Some(openat(from, part, traversal_flags(), Mode::empty())?);
    }
    check_part(name)?;
    openat(directory.as_ref().unwrap_or(root), name, flags, Mode::empty())
}

fn check_part(part: &[u8]) -> rustix::io::Result<()> {
    if part.is_empty() || part == b"." || part == b".." { Err(Errno::XDEV) } else { Ok(()) }
}

/// Splits a path into its parent, which is empty for the root, and its last component.
pub(crate) fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (&[], path),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn beneath_never_follows_a_link_out() {
        let temp = tempfile::tempdir().unwrap();
        let (inside, outside) = (temp.path().join("in"), temp.path().join("out"));
        std::fs::create_dir_all(inside.join("a/b")).unwrap();
        std::fs::create_dir(&outside).unwrap();
        std::fs::write(outside.join("secret"), "x").unwrap();
        std::fs::write(inside.join("a/b/file"), "good").unwrap();
        symlink(&outside, inside.join("link")).unwrap();
        symlink("b", inside.join("a/near")).unwrap();
        let root = ConfinedRoot::open(&inside).unwrap();

        let mut text = String::new();
        root.file(b"a/b/file").unwrap().read_to_string(&mut text).unwrap();
        assert_eq!(text, "good");
        assert!(root.directory(b"a/b").is_ok());
        let fd = root.fd();
        for path in [&b"link/secret"[..], b"link", b"a/near/file", b"../out/secret"] {
            assert!(root.file(path).is_err(), "{path:?}");
            assert!(open_by_components(fd, path, OPEN_FILE).is_err(), "{path:?}");
        }
        assert!(open_by_components(fd, b"a/b/file", OPEN_FILE).is_ok());
        assert!(root.open_for_traversal(b"a/b").is_ok());
        for path in [&b"link"[..], b"a/near", b"a/b/file"] {
            assert!(root.open_for_traversal(path).is_err(), "{path:?}");
            assert!(open_by_components(fd, path, traversal_flags()).is_err(), "{path:?}");
        }
        assert!(root.directory(b"link").is_err());
        assert!(file_in(fd, b"link").is_err());
    }
}
