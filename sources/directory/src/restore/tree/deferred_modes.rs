//! Handles directories whose mode denies their owner read or search access. Unless the restore runs
//! as root, their final mode is set after the comparison.

use std::os::fd::OwnedFd;
use std::sync::PoisonError;

use bundle::Item;
use rustix::io::Errno;

use super::TargetTree;
use crate::platform;
use crate::restore::DirectoryError;
use crate::safe_open::split;

/// The owner's read and search permission bits.
const OWNER_READ_SEARCH: u32 = 0o500;

impl TargetTree {
    /// Temporarily grants the owner full access to a directory. Its mode is set again at the end.
    pub(crate) fn make_accessible(&self, path: &[u8]) -> Result<(), DirectoryError> {
        let failed = self.failed("temporarily change the permissions of", path);
        let (parent, name) = split(path);
        match self.root.directory(path) {
            Ok(fd) => match crate::stat(&rustix::fs::fstat(&fd).map_err(&failed)?).mode {
                mode if mode & 0o700 == 0o700 => Ok(()),
                mode => rustix::fs::fchmod(fd, platform::mode(mode | 0o700)),
            },
            Err(Errno::ACCESS) => self
                .root
                .open_for_traversal(parent)
                .and_then(|parent| platform::unlock_directory(&parent, name)),
            Err(error) => Err(error),
        }
        .map_err(failed)
    }

    /// Returns whether the directory's final mode would deny this user access.
    pub(super) fn denies_access(&self, item: &Item) -> bool {
        !self.privileges.owners && item.mode & OWNER_READ_SEARCH != OWNER_READ_SEARCH
    }

    /// Sets the directory's attributes, but defers its final mode.
    pub(super) fn defer_mode(
        &self,
        fd: &OwnedFd,
        path: &[u8],
        item: &Item,
    ) -> Result<(), DirectoryError> {
        self.set_attributes(fd, path, &Item { mode: item.mode | 0o700, ..item.clone() })?;
        self.record_unapplied(path, |unapplied| unapplied.is_mode_deferred = true);
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.push((path.to_vec(), item.mode));
        Ok(())
    }

    /// Sets the deferred modes after the comparison, deepest first.
    pub(crate) fn apply_deferred_modes(&self) -> Result<(), DirectoryError> {
        let open = std::mem::take(&mut *self.open.lock().unwrap_or_else(PoisonError::into_inner));
        for (path, mode) in &open {
            let failed = self.failed("set the attributes of", path);
            let fd = self.root.directory(path).map_err(&failed)?;
            rustix::fs::fchmod(fd, platform::mode(*mode)).map_err(failed)?;
        }
        if open.is_empty() { Ok(()) } else { self.sync() }
    }
}
