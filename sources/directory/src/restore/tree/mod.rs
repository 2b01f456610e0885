//! Writes files under the target directory.
//!
//! Every operation opens the parent directory without following symbolic links and then acts on one
//! name in it, so nothing planted in the target can redirect a write outside. Files are written
//! under a temporary name and renamed, so a partial file never appears under its final name.
//! Temporary names are unique to a run, and a run removes only its own.

mod deferred_modes;
mod exchange;

use std::collections::{BTreeSet, HashMap};
use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use bundle::{Item, ItemKind, Keyring};
use proto_types::env::Random;
use rustix::fs::{
    AtFlags, FileType, FlockOperation, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags,
};
use rustix::io::Errno;
use sha2::{Digest, Sha256};

use super::compare::{content_equals, is_rounded};
use super::privileges::ProcessPrivileges;
use super::write_records::{FileFingerprint, UnappliedAttributes, UnappliedByPath, VerifiedFiles};
use super::{DirectoryError, xattrs};
use crate::safe_open::{ConfinedRoot, split};
use crate::{FileStat, StatTimestamp, platform};

/// The start of every temporary name.
pub(crate) const TEMPORARY_PREFIX: &str = ".strongroom-";

/// Returns the end of an entry's temporary name, which is the same in every run.
pub(crate) fn temporary_suffix(path: &[u8]) -> String {
    format!("{}.partial", hex::encode(&Sha256::digest(path)[..8]))
}

/// Returns the full path of an entry in the target, for messages.
pub(crate) fn full_path(to: &Path, path: &[u8]) -> PathBuf {
    if path.is_empty() { to.to_owned() } else { to.join(OsStr::from_bytes(path)) }
}

/// The open, locked target directory of a restore.
pub(crate) struct TargetTree {
    pub(crate) to: PathBuf,
    root: ConfinedRoot,
    privileges: ProcessPrivileges,
    /// Prefix of this run's temporary names.
    run: String,
    /// Directories and names of the temporary files that have not been renamed yet.
    begun: Mutex<BTreeSet<(Vec<u8>, Vec<u8>)>>,
    /// Attributes that the file system or user could not apply.
    unapplied_by_path: Mutex<UnappliedByPath>,
    read_back: Mutex<VerifiedFiles>,
    /// Device and inode of the hard-linked files that only had their attributes set.
    adjusted: Mutex<BTreeSet<(u64, u64)>>,
    /// Directories whose final modes are set after the comparison, deepest first.
    open: Mutex<Vec<(Vec<u8>, u32)>>,
    /// Fingerprints of the files to overwrite, as saved in the safety file.
    kept: HashMap<Vec<u8>, FileFingerprint>,
}

impl TargetTree {
    /// Opens the target, creating it and its ancestors if necessary, and locks it against
    /// concurrent restores.
    pub(crate) fn open(
        to: &Path,
        privileges: ProcessPrivileges,
        random: &dyn Random,
    ) -> Result<Self, DirectoryError> {
        let write = |what, source| DirectoryError::Write { what, path: to.to_owned(), source };
        std::fs::create_dir_all(to).map_err(|error| write("create the directory", error))?;
        let root = ConfinedRoot::open(to).map_err(|error| write("open", error.into()))?;
        // Other errors mean that the file system does not support locks. The restore then continues
        // without one.
        let locked = rustix::fs::flock(root.fd(), FlockOperation::NonBlockingLockExclusive);
        if locked == Err(Errno::WOULDBLOCK) {
            return Err(DirectoryError::Busy { path: to.to_owned() });
        }
        let run = format!("{TEMPORARY_PREFIX}{:016x}", random.next_u64());
        Ok(Self {
            to: to.to_owned(),
            root,
            privileges,
            run,
            begun: Mutex::default(),
            unapplied_by_path: Mutex::default(),
            read_back: Mutex::default(),
            adjusted: Mutex::default(),
            open: Mutex::default(),
            kept: HashMap::new(),
        })
    }

    /// Records the files in the safety file. No other files will be overwritten.
    pub(crate) fn set_saved_files(&mut self, kept: HashMap<Vec<u8>, FileFingerprint>) {
        self.kept = kept;
    }

    /// Returns the attributes that could not be applied.
    pub(crate) fn unapplied(&self) -> UnappliedByPath {
        self.unapplied_by_path.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the unapplied attributes of one item.
    fn unapplied_for(&self, path: &[u8]) -> Option<UnappliedAttributes> {
        self.unapplied_by_path.lock().unwrap_or_else(PoisonError::into_inner).get(path).cloned()
    }

    /// Returns the files that were verified while they were still readable.
    pub(crate) fn read_back(&self) -> VerifiedFiles {
        self.read_back.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn record_unapplied(&self, path: &[u8], note: impl FnOnce(&mut UnappliedAttributes)) {
        let mut unapplied_by_path =
            self.unapplied_by_path.lock().unwrap_or_else(PoisonError::into_inner);
        note(unapplied_by_path.entry(path.to_vec()).or_default());
    }

    /// Fails if the entry no longer matches the safety file. A missing entry passes, because
    /// nothing can be lost.
    fn check_saved(
        &self,
        parent: &OwnedFd,
        name: &[u8],
        path: &[u8],
    ) -> Result<(), DirectoryError> {
        match rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(raw) if self.is_saved(path, &raw, FileFingerprint::matches) => Ok(()),
            Ok(_) => Err(self.changed(path)),
            Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(self.failed("stat", path)(error)),
        }
    }

    /// Returns whether the entry at a path is saved in the safety file. Directories always pass:
    /// only their attributes are saved, filling them changes those, and a replaced directory is
    /// removed only if it is empty.
    fn is_saved(
        &self,
        path: &[u8],
        raw: &rustix::fs::Stat,
        same: impl FnOnce(&FileFingerprint, &FileStat) -> bool,
    ) -> bool {
        let found = crate::stat(raw);
        let adjusted = self.adjusted.lock().unwrap_or_else(PoisonError::into_inner);
        match self.kept.get(path) {
            // This run has already set the file's time through another hard link.
            Some(kept) if adjusted.contains(&(found.device, found.inode)) => {
                same(&FileFingerprint { modified: found.modified, ..*kept }, &found)
            }
            Some(kept) => same(kept, &found),
            None => FileType::from_raw_mode(raw.st_mode) == FileType::Directory,
        }
    }

    /// Removes a partial file that a killed run left.
    pub(crate) fn remove_partial_file(&self, path: &[u8]) -> Result<(), DirectoryError> {
        let (parent, name) = self.parent(path)?;
        rustix::fs::unlinkat(&parent, name, AtFlags::empty()).map_err(self.failed("remove", path))
    }

    fn changed(&self, path: &[u8]) -> DirectoryError {
        DirectoryError::TargetChanged { path: full_path(&self.to, path) }
    }

    /// Creates a directory with its attributes, but leaves it writable by its owner until the end.
    /// A restarted restore recognizes that state.
    ///
    /// An existing directory is kept. With `replace`, any other entry of that name is removed.
    /// `item` is `None` for a directory that the backup does not list.
    pub(crate) fn make_directory(
        &self,
        path: &[u8],
        item: Option<&Item>,
        replace: bool,
    ) -> Result<(), DirectoryError> {
        let failed = self.failed("create the directory", path);
        if path.is_empty() {
            // The root was created when the target was opened.
            return match item {
                Some(item) => self.begin_directory(self.root.fd(), path, item),
                None => Ok(()),
            };
        }
        let (parent, name) = self.parent(path)?;
        if replace {
            self.check_saved(&parent, name, path)?;
            self.remove_existing(&parent, name, path)?;
        }
        let made = match rustix::fs::mkdirat(&parent, name, Mode::RWXU) {
            Ok(()) => true,
            Err(Errno::EXIST) => false,
            Err(error) => return Err(failed(error)),
        };
        // Verify that an existing entry is a directory and not a link to one.
        let fd = self.root.directory(path).map_err(&failed)?;
        match item.filter(|_| made) {
            Some(item) => self.begin_directory(&fd, path, item),
            None => Ok(()),
        }
    }

    /// Sets a new directory's attributes, but keeps it writable by its owner.
    fn begin_directory(
        &self,
        fd: &OwnedFd,
        path: &[u8],
        item: &Item,
    ) -> Result<(), DirectoryError> {
        self.set_owner_and_attributes(fd, path, item)?;
        rustix::fs::fchmod(fd, platform::mode(item.mode | 0o700))
            .map_err(self.failed("set the attributes of", path))
    }

    /// Creates a file under its temporary name.
    pub(crate) fn begin_file(&self, path: &[u8], size: u64) -> Result<File, DirectoryError> {
        let failed = self.failed("write", path);
        let (parent, _) = self.parent(path)?;
        let temporary = self.temporary_name(path);
        // Also open for reading, because a file with an unreadable mode is verified before the mode
        // is set.
        let flags =
            OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mode = Mode::RUSR | Mode::WUSR;
        let file = rustix::fs::openat(&parent, &temporary[..], flags, mode).map_err(&failed)?;
        self.track_temporary(path, &temporary);
        let file = File::from(file);
        if size > 0 {
            // Holes are never written, so the file stays sparse.
            rustix::fs::ftruncate(&file, size).map_err(failed)?;
        }
        Ok(file)
    }

    /// Reopens a temporary file to write its next piece.
    pub(crate) fn reopen_file(&self, path: &[u8]) -> Result<File, DirectoryError> {
        let (parent, _) = self.parent(path)?;
        let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        rustix::fs::openat(&parent, &self.temporary_name(path)[..], flags, Mode::empty())
            .map(File::from)
            .map_err(self.failed("write", path))
    }

    /// Writes bytes at an offset.
    pub(crate) fn write(
        &self,
        file: &File,
        path: &[u8],
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), DirectoryError> {
        file.write_all_at(bytes, offset).map_err(|source| DirectoryError::Write {
            what: "write",
            path: full_path(&self.to, path),
            source,
        })
    }

    /// Sets a completed file's attributes and renames it into place.
    pub(crate) fn finish_file(
        &self,
        file: &File,
        path: &[u8],
        item: &Item,
        keyring: &Keyring,
        replace: bool,
    ) -> Result<(), DirectoryError> {
        let equal = self.set_file_attributes(file, path, item, keyring)?;
        self.rename(path, &self.temporary_name(path), replace)?;
        // Record the fingerprint after the rename, which updates the `ctime`.
        if equal { self.record_verified(file, path, item) } else { Ok(()) }
    }

    /// Sets all attributes of a file. If its mode denies the owner read access, the file is
    /// verified first. Returns whether it was verified and matched the item.
    fn set_file_attributes(
        &self,
        file: &File,
        path: &[u8],
        item: &Item,
        keyring: &Keyring,
    ) -> Result<bool, DirectoryError> {
        self.set_owner_and_attributes(file, path, item)?;
        let mut equal = false;
        if !platform::mode(item.mode).contains(Mode::RUSR) {
            let failed =
                |source| DirectoryError::Observe { path: full_path(&self.to, path), source };
            let unapplied = self.unapplied_for(path).unwrap_or_default();
            equal = content_equals(file, item, keyring, &[]).map_err(|e| failed(e.source))?
                && xattrs::are_equal(item, file, &unapplied, self.privileges)
                    .map_err(|e| failed(e.source))?;
        }
        self.set_mode_and_times(file, path, item)?;
        Ok(equal)
    }

    fn record_verified(&self, file: &File, path: &[u8], item: &Item) -> Result<(), DirectoryError> {
        let raw = rustix::fs::fstat(file).map_err(self.failed("stat", path))?;
        let found = crate::stat(&raw);
        let mut kept = FileFingerprint::of(&found);
        if item.hard_link.is_some() {
            // Creating the other hard links later will update the `ctime`.
            kept.changed = None;
        }
        let mut read_back = self.read_back.lock().unwrap_or_else(PoisonError::into_inner);
        read_back.insert((found.device, found.inode), kept);
        Ok(())
    }

    /// Creates a hard link to a restored file.
    pub(crate) fn hard_link(
        &self,
        leader: &[u8],
        path: &[u8],
        item: &Item,
        keyring: &Keyring,
        replace: bool,
    ) -> Result<(), DirectoryError> {
        let failed = self.failed("link", path);
        let (from, from_name) = self.parent(leader)?;
        let (parent, _) = self.parent(path)?;
        let temporary = self.temporary_name(path);
        match rustix::fs::linkat(&from, from_name, &parent, &temporary[..], AtFlags::empty()) {
            Ok(()) => {
                self.track_temporary(path, &temporary);
                // The link shares the file's unapplied attributes.
                if let Some(unapplied) = self.unapplied_for(leader) {
                    self.record_unapplied(path, |own| *own = unapplied);
                }
            }
            // Fall back to a copy if hard links are unsupported or the link limit is reached.
            Err(Errno::PERM | Errno::MLINK | Errno::NOTSUP) => {
                self.record_unapplied(path, |unapplied| unapplied.link = true);
                let mut from = self.root.file(leader).map_err(&failed)?;
                let mut copy = self.begin_file(path, 0)?;
                std::io::copy(&mut from, &mut copy).map_err(|source| DirectoryError::Write {
                    what: "write",
                    path: full_path(&self.to, path),
                    source,
                })?;
                return self.finish_file(&copy, path, item, keyring, replace);
            }
            Err(error) => return Err(failed(error)),
        }
        self.rename(path, &temporary, replace)?;
        // Renaming a hard link over another link to the same file does nothing, so the temporary
        // name may remain.
        match rustix::fs::unlinkat(&parent, &temporary[..], AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(self.failed("link", path)(error)),
        }
    }

    /// Creates a symbolic link. Its target is never followed.
    pub(crate) fn symlink(
        &self,
        path: &[u8],
        item: &Item,
        replace: bool,
    ) -> Result<(), DirectoryError> {
        let failed = self.failed("create the link", path);
        let (parent, _) = self.parent(path)?;
        let temporary = self.temporary_name(path);
        rustix::fs::symlinkat(&item.link_target[..], &parent, &temporary[..]).map_err(failed)?;
        self.track_temporary(path, &temporary);
        self.link_attributes(&parent, &temporary, path, item)?;
        self.rename(path, &temporary, replace)
    }

    /// Sets the attributes of an entry whose content already matches.
    pub(crate) fn adjust(
        &self,
        path: &[u8],
        item: &Item,
        keyring: &Keyring,
    ) -> Result<(), DirectoryError> {
        let failed = self.failed("open", path);
        match item.kind {
            ItemKind::Directory => {
                let fd = self.root.directory(path).map_err(failed)?;
                match self.denies_access(item) {
                    true => self.defer_mode(&fd, path, item),
                    false => self.set_attributes(fd, path, item),
                }
            }
            ItemKind::Symlink => {
                let (parent, name) = self.parent(path)?;
                self.check_saved(&parent, name, path)?;
                self.link_attributes(&parent, name, path, item)
            }
            ItemKind::File | ItemKind::Object | ItemKind::Record | ItemKind::Other(_) => {
                let file = self.root.file(path).map_err(&failed)?;
                // Check the open descriptor, so that the checked file is the one changed even if
                // its name is reassigned.
                let raw = rustix::fs::fstat(&file).map_err(failed)?;
                if !self.is_saved(path, &raw, FileFingerprint::matches) {
                    return Err(self.changed(path));
                }
                if raw.st_nlink > 1 {
                    let mut adjusted = self.adjusted.lock().unwrap_or_else(PoisonError::into_inner);
                    adjusted.insert(crate::identity(&raw));
                }
                let equal = self.set_file_attributes(&file, path, item, keyring)?;
                if equal { self.record_verified(&file, path, item) } else { Ok(()) }
            }
        }
    }

    /// Sets the modification time of an entry that matches except for possible timestamp rounding.
    pub(crate) fn set_times(&self, path: &[u8], item: &Item) -> Result<(), DirectoryError> {
        let (parent, name) = self.parent(path)?;
        self.set_times_of(&parent, name, path, item)
    }

    fn set_times_of(
        &self,
        parent: &OwnedFd,
        name: &[u8],
        path: &[u8],
        item: &Item,
    ) -> Result<(), DirectoryError> {
        let failed = self.failed("set the timestamps of", path);
        let flags = AtFlags::SYMLINK_NOFOLLOW;
        rustix::fs::utimensat(parent, name, &times(item), flags).map_err(&failed)?;
        let raw = rustix::fs::statat(parent, name, flags).map_err(failed)?;
        self.record_rounded_time(path, item, crate::stat(&raw).modified);
        Ok(())
    }

    /// Records a rounded timestamp, because reading it back has shown that this file system rounds.
    fn record_rounded_time(&self, path: &[u8], item: &Item, read_back: StatTimestamp) {
        if is_rounded(item, read_back) {
            self.record_unapplied(path, |unapplied| unapplied.modified = Some(read_back));
        }
    }

    /// Waits until all writes are on stable storage.
    pub(crate) fn sync(&self) -> Result<(), DirectoryError> {
        platform::sync_tree(self.root.fd()).map_err(self.failed("sync", b""))
    }

    fn set_attributes(
        &self,
        fd: impl AsFd,
        path: &[u8],
        item: &Item,
    ) -> Result<(), DirectoryError> {
        // Set the owner before the mode, because `chown` clears the setuid bits.
        self.set_owner_and_attributes(&fd, path, item)?;
        self.set_mode_and_times(fd, path, item)
    }

    fn set_mode_and_times(
        &self,
        fd: impl AsFd,
        path: &[u8],
        item: &Item,
    ) -> Result<(), DirectoryError> {
        let failed = self.failed("set the attributes of", path);
        rustix::fs::fchmod(&fd, platform::mode(item.mode)).map_err(&failed)?;
        rustix::fs::futimens(&fd, &times(item)).map_err(&failed)?;
        platform::flush(&fd).map_err(self.failed("sync", path))?;
        let raw = rustix::fs::fstat(&fd).map_err(failed)?;
        self.record_rounded_time(path, item, crate::stat(&raw).modified);
        Ok(())
    }

    fn set_owner_and_attributes(
        &self,
        fd: impl AsFd,
        path: &[u8],
        item: &Item,
    ) -> Result<(), DirectoryError> {
        let failed = self.failed("set the attributes of", path);
        if self.privileges.owners {
            let (uid, gid) = (Uid::from_raw(item.uid), Gid::from_raw(item.gid));
            match rustix::fs::fchown(&fd, Some(uid), Some(gid)) {
                Ok(()) => {}
                // This is root in a user namespace, or the file system does not support ownership.
                Err(Errno::PERM | Errno::INVAL) => {
                    self.record_unapplied(path, |unapplied| unapplied.owner = true)
                }
                Err(error) => return Err(failed(error)),
            }
        }
        for attribute in &item.xattrs {
            let (name, value) = (&attribute.name[..], &attribute.value[..]);
            let set = match platform::supports_attribute(name) {
                true => rustix::fs::fsetxattr(&fd, name, value, XattrFlags::empty()),
                false => Err(Errno::NOTSUP),
            };
            match set {
                Ok(()) => {}
                Err(
                    Errno::NOTSUP
                    | Errno::PERM
                    | Errno::ACCESS
                    | Errno::NOSPC
                    | Errno::TOOBIG
                    | Errno::NAMETOOLONG
                    | Errno::RANGE,
                ) => self.record_unapplied(path, |unapplied| {
                    unapplied.attributes.insert(attribute.name.to_vec());
                }),
                Err(error) => return Err(failed(error)),
            }
        }
        xattrs::remove_extra(&fd, item, self.privileges).map_err(failed)
    }

    fn link_attributes(
        &self,
        parent: &OwnedFd,
        name: &[u8],
        path: &[u8],
        item: &Item,
    ) -> Result<(), DirectoryError> {
        let failed = self.failed("set the attributes of", path);
        let flags = AtFlags::SYMLINK_NOFOLLOW;
        if self.privileges.owners {
            let (uid, gid) = (Uid::from_raw(item.uid), Gid::from_raw(item.gid));
            match rustix::fs::chownat(parent, name, Some(uid), Some(gid), flags) {
                Ok(()) => {}
                Err(Errno::PERM | Errno::INVAL) => {
                    self.record_unapplied(path, |unapplied| unapplied.owner = true)
                }
                Err(error) => return Err(failed(error)),
            }
        }
        self.set_times_of(parent, name, path, item)
    }

    /// Returns the temporary name for a file. It cannot collide with another run's files or a
    /// user's.
    fn temporary_name(&self, path: &[u8]) -> Vec<u8> {
        format!("{}-{}", self.run, temporary_suffix(path)).into_bytes()
    }

    /// Tracks a temporary name, so that it is removed after an error.
    fn track_temporary(&self, path: &[u8], temporary: &[u8]) {
        let name = (split(path).0.to_vec(), temporary.to_vec());
        self.begun.lock().unwrap_or_else(PoisonError::into_inner).insert(name);
    }

    /// Stops tracking a temporary name.
    fn untrack_temporary(&self, path: &[u8], temporary: &[u8]) {
        let name = (split(path).0.to_vec(), temporary.to_vec());
        self.begun.lock().unwrap_or_else(PoisonError::into_inner).remove(&name);
    }

    /// Opens the parent directory of a path, creating it if the backup does not list it.
    fn parent<'p>(&self, path: &'p [u8]) -> Result<(OwnedFd, &'p [u8]), DirectoryError> {
        let (parent, name) = split(path);
        let directory = match self.root.open_for_traversal(parent) {
            Err(Errno::NOENT) if !parent.is_empty() => {
                self.make_directory(parent, None, false)?;
                self.root.open_for_traversal(parent)
            }
            other => other,
        };
        directory.map(|fd| (fd, name)).map_err(self.failed("open the directory of", path))
    }

    fn failed(&self, what: &'static str, path: &[u8]) -> impl Fn(Errno) -> DirectoryError + use<> {
        let path = full_path(&self.to, path);
        move |error| DirectoryError::Write { what, path: path.clone(), source: error.into() }
    }
}

impl Drop for TargetTree {
    /// Removes unfinished temporary files, which would leave plaintext in unexpected places.
    fn drop(&mut self) {
        let begun = std::mem::take(self.begun.get_mut().unwrap_or_else(PoisonError::into_inner));
        for (parent, name) in begun {
            if let Ok(parent) = self.root.open_for_traversal(&parent) {
                // If this fails, the file or the file system is gone and nothing more can be done.
                let _ = rustix::fs::unlinkat(&parent, &name[..], AtFlags::empty());
            }
        }
        // Unlock explicitly. A child process being spawned holds a copy of the descriptor and would
        // keep the lock.
        let _ = rustix::fs::flock(self.root.fd(), FlockOperation::Unlock);
    }
}

/// Returns the path of `name` in the same directory as `path`.
fn sibling(path: &[u8], name: &[u8]) -> Vec<u8> {
    match split(path).0 {
        b"" => name.to_vec(),
        parent => [parent, b"/", name].concat(),
    }
}

fn times(item: &Item) -> Timestamps {
    let modified = Timespec { tv_sec: item.modified.seconds, tv_nsec: item.modified.nanos.into() };
    // The access time is not backed up, so use the modification time.
    Timestamps { last_access: modified, last_modification: modified }
}

#[cfg(test)]
mod tests;
