//! File system differences between Linux and macOS.
//!
//! macOS uses the portable code, which is also compiled on Linux. Tests select it there with
//! `STRONGROOM_TEST_PLATFORM=portable`. The value `macos` also applies the file name rules of APFS.

use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::LazyLock;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, RawMode, Stat};
use rustix::io::{Errno, Result};

pub(crate) use native::NO_ATTRIBUTE;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Platform {
    Linux,
    Portable,
    MacOs,
}

static PLATFORM: LazyLock<Platform> =
    LazyLock::new(|| match std::env::var("STRONGROOM_TEST_PLATFORM").as_deref() {
        _ if !cfg!(target_os = "linux") => Platform::MacOs,
        Ok("macos") => Platform::MacOs,
        Ok("portable") => Platform::Portable,
        _ => Platform::Linux,
    });

fn is_linux() -> bool {
    *PLATFORM == Platform::Linux
}

/// Returns whether file names must be UTF-8 and are compared after Unicode normalization, as on
/// APFS and HFS+. Such file systems also ignore case by default.
pub(crate) fn has_unicode_names() -> bool {
    *PLATFORM == Platform::MacOs
}

/// Returns whether `SEEK_DATA` is reliable. On macOS, it has reported data as holes.
pub(crate) fn reports_holes() -> bool {
    is_linux()
}

/// Returns whether an extended attribute has its meaning here. macOS would store the ACLs and
/// capabilities of Linux without enforcing them.
pub(crate) fn supports_attribute(name: &[u8]) -> bool {
    is_linux()
        || ![&b"system."[..], b"security.", b"trusted."].iter().any(|it| name.starts_with(it))
}

/// Converts permission bits, which have 16 bits on macOS.
pub(crate) const fn mode(bits: u32) -> Mode {
    Mode::from_raw_mode((bits & 0o7777) as RawMode)
}

/// Returns the permission bits, the device and the link count, whose types differ between systems.
#[allow(clippy::unnecessary_cast)]
pub(crate) const fn mode_device_links(raw: &Stat) -> (u32, u64, u64) {
    (raw.st_mode as u32 & 0o7777, raw.st_dev as u64, raw.st_nlink as u64)
}

/// Returns the flags that open a directory for access to its entries. Only Linux can do that
/// without permission to list it.
pub(crate) fn traversal_flags() -> OFlags {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    #[cfg(target_os = "linux")]
    if is_linux() {
        return flags | OFlags::PATH;
    }
    flags
}

/// Opens a path beneath `root` in one call that follows no symbolic link. Returns `None` if the
/// system has no such call.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
pub(crate) fn open_beneath(root: &OwnedFd, path: &[u8], flags: OFlags) -> Option<Result<OwnedFd>> {
    #[cfg(target_os = "linux")]
    if is_linux() {
        use rustix::fs::ResolveFlags;
        let how = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_MAGICLINKS;
        return match rustix::fs::openat2(root, path, flags, Mode::empty(), how) {
            // The kernel is too old for `openat2`, or a seccomp filter blocks it.
            Err(Errno::NOSYS | Errno::PERM) => None,
            other => Some(other),
        };
    }
    None
}

/// Grants the owner full access to a directory that cannot be opened for reading, which `fchmod`
/// would require.
pub(crate) fn unlock_directory(parent: &OwnedFd, name: &[u8]) -> Result<()> {
    let unlocked = |raw: &Stat| Mode::from_raw_mode(raw.st_mode) | Mode::RWXU;
    #[cfg(target_os = "linux")]
    if is_linux() {
        use std::os::fd::AsRawFd;
        let fd = rustix::fs::openat(parent, name, traversal_flags(), Mode::empty())?;
        // This path refers to the same directory even if it has been renamed.
        let path = format!("/proc/self/fd/{}", fd.as_raw_fd());
        return rustix::fs::chmod(path, unlocked(&rustix::fs::fstat(&fd)?));
    }
    let raw = rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
    if FileType::from_raw_mode(raw.st_mode) != FileType::Directory {
        return Err(Errno::NOTDIR);
    }
    rustix::fs::chmodat(parent, name, unlocked(&raw), native::CHMOD_NO_FOLLOW)
}

/// Prepares a finished file or directory for [`sync_tree`]. Without `syncfs`, each one must be sent
/// to the drive separately.
pub(crate) fn flush(fd: impl AsFd) -> Result<()> {
    if is_linux() { Ok(()) } else { rustix::fs::fsync(fd) }
}

/// Waits until everything that was passed to [`flush`] is on stable storage.
pub(crate) fn sync_tree(root: &OwnedFd) -> Result<()> {
    #[cfg(target_os = "linux")]
    if is_linux() {
        return rustix::fs::syncfs(root);
    }
    // On macOS, this commits the metadata and empties the drive's cache.
    let synced = root.try_clone().and_then(|root| proto::atomic_file::sync(&File::from(root)));
    synced.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))
}

#[cfg(target_os = "linux")]
mod native {
    use super::{AtFlags, Errno};

    /// The error for a missing extended attribute.
    pub(crate) const NO_ATTRIBUTE: Errno = Errno::NODATA;
    /// Linux lacks this flag, and only tests use the code that needs it.
    pub(super) const CHMOD_NO_FOLLOW: AtFlags = AtFlags::empty();
}

#[cfg(not(target_os = "linux"))]
mod native {
    use super::{AtFlags, Errno};

    /// The error for a missing extended attribute.
    pub(crate) const NO_ATTRIBUTE: Errno = Errno::NOATTR;
    pub(super) const CHMOD_NO_FOLLOW: AtFlags = AtFlags::SYMLINK_NOFOLLOW;
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn unlocking_a_directory_follows_no_link() {
        let temp = tempfile::tempdir().unwrap();
        let locked = temp.path().join("locked");
        std::fs::create_dir(&locked).unwrap();
        std::fs::set_permissions(&locked, PermissionsExt::from_mode(0o050)).unwrap();
        symlink("locked", temp.path().join("link")).unwrap();
        let parent = OwnedFd::from(File::open(temp.path()).unwrap());
        let bits = || locked.metadata().unwrap().permissions().mode() & 0o777;
        assert!(unlock_directory(&parent, b"link").is_err());
        assert_eq!(bits(), 0o050);
        unlock_directory(&parent, b"locked").unwrap();
        assert_eq!(bits(), 0o750);
    }
}
