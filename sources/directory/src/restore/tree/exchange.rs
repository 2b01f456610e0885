//! Renames restored files into place without losing changes made between the last check and the
//! rename (invariant P1).

use std::os::fd::OwnedFd;

use rustix::fs::{AtFlags, FileType, RenameFlags};
use rustix::io::Errno;

use super::{FileFingerprint, TargetTree, full_path, sibling};
use crate::restore::DirectoryError;

impl TargetTree {
    /// Renames a temporary file to its final name. Unless `replace` is set, an entry that has
    /// appeared there is left in place.
    pub(super) fn rename(
        &self,
        path: &[u8],
        temporary: &[u8],
        replace: bool,
    ) -> Result<(), DirectoryError> {
        let (parent, name) = self.parent(path)?;
        if replace {
            self.check_saved(&parent, name, path)?;
            return self.exchange(&parent, name, temporary, path);
        }
        self.rename_to_free_name(&parent, name, temporary, path)
    }

    /// Replaces an entry that was just checked with a temporary file. Another process may have
    /// written to the entry since the check, so the two are swapped, the old entry is checked again
    /// under the private name, and it is swapped back if it no longer matches the safety file.
    pub(super) fn exchange(
        &self,
        parent: &OwnedFd,
        name: &[u8],
        temporary: &[u8],
        path: &[u8],
    ) -> Result<(), DirectoryError> {
        let failed = self.failed("rename", path);
        let change_places =
            || rustix::fs::renameat_with(parent, temporary, parent, name, RenameFlags::EXCHANGE);
        match change_places() {
            Ok(()) => {}
            // The entry has been removed, so nothing can be lost.
            Err(Errno::NOENT) => return self.rename_to_free_name(parent, name, temporary, path),
            // The file system does not support `RENAME_EXCHANGE`, so use two steps.
            Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP | Errno::XDEV) => {
                self.remove_existing(parent, name, path)?;
                return self.rename_to_free_name(parent, name, temporary, path);
            }
            Err(error) => return Err(failed(error)),
        }
        // The temporary name now refers to the old entry, so error cleanup must not remove it.
        self.untrack_temporary(path, temporary);
        match self.remove_if_saved(parent, temporary, path) {
            Ok(()) => Ok(()),
            Err(refused) => {
                change_places().map_err(|source| DirectoryError::Displaced {
                    path: full_path(&self.to, path),
                    now: full_path(&self.to, &sibling(path, temporary)),
                    source: source.into(),
                })?;
                self.track_temporary(path, temporary);
                Err(refused)
            }
        }
    }

    /// Removes the entry at a path if it is in the safety file or is an empty directory. It is
    /// first renamed to a private name, so that only a checked entry is removed.
    pub(super) fn remove_existing(
        &self,
        parent: &OwnedFd,
        name: &[u8],
        path: &[u8],
    ) -> Result<(), DirectoryError> {
        let aside = [&self.temporary_name(path)[..], b"-aside"].concat();
        let flags = RenameFlags::NOREPLACE;
        let back = match rustix::fs::renameat_with(parent, name, parent, &aside[..], flags) {
            Ok(()) => flags,
            Err(Errno::NOENT) => return Ok(()),
            // An overlay file system cannot rename a directory from a lower layer, but can remove
            // it if it is empty.
            Err(Errno::XDEV) => {
                return rustix::fs::unlinkat(parent, name, AtFlags::REMOVEDIR)
                    .map_err(|_| self.changed(path));
            }
            // A plain rename is safe, because the name is unique to this run.
            Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => {
                rustix::fs::renameat(parent, name, parent, &aside[..])
                    .map_err(self.failed("rename", path))?;
                RenameFlags::empty()
            }
            Err(error) => return Err(self.failed("rename", path)(error)),
        };
        self.remove_if_saved(parent, &aside, path).or_else(|refused| {
            rustix::fs::renameat_with(parent, &aside[..], parent, name, back).map_err(
                |source| DirectoryError::Displaced {
                    path: full_path(&self.to, path),
                    now: full_path(&self.to, &sibling(path, &aside)),
                    source: source.into(),
                },
            )?;
            Err(refused)
        })
    }

    /// Removes the entry that was renamed from `path` to `now`, unless it has changed since it was
    /// checked.
    pub(super) fn remove_if_saved(
        &self,
        parent: &OwnedFd,
        now: &[u8],
        path: &[u8],
    ) -> Result<(), DirectoryError> {
        let failed = self.failed("remove", path);
        let raw = rustix::fs::statat(parent, now, AtFlags::SYMLINK_NOFOLLOW).map_err(&failed)?;
        if !self.is_saved(path, &raw, FileFingerprint::matches_after_rename) {
            return Err(self.changed(path));
        }
        let flags = match FileType::from_raw_mode(raw.st_mode) {
            FileType::Directory => AtFlags::REMOVEDIR,
            _ => AtFlags::empty(),
        };
        match rustix::fs::unlinkat(parent, now, flags) {
            Ok(()) => Ok(()),
            // The directory is no longer empty.
            Err(Errno::NOTEMPTY | Errno::EXIST) => Err(self.changed(path)),
            Err(error) => Err(failed(error)),
        }
    }

    /// Renames a temporary file to a name that must not exist.
    pub(super) fn rename_to_free_name(
        &self,
        parent: &OwnedFd,
        name: &[u8],
        temporary: &[u8],
        path: &[u8],
    ) -> Result<(), DirectoryError> {
        let failed = self.failed("rename", path);
        let flags = RenameFlags::NOREPLACE;
        match rustix::fs::renameat_with(parent, temporary, parent, name, flags) {
            Ok(()) => {
                self.untrack_temporary(path, temporary);
                Ok(())
            }
            Err(Errno::EXIST) => Err(self.changed(path)),
            // The file system does not support `RENAME_NOREPLACE`, so check first.
            Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => {
                if rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW).is_ok() {
                    return Err(self.changed(path));
                }
                rustix::fs::renameat(parent, temporary, parent, name).map_err(failed)?;
                self.untrack_temporary(path, temporary);
                Ok(())
            }
            Err(error) => Err(failed(error)),
        }
    }
}
