//! Compares the files at the target with backup items, for both planning and post-restore
//! verification. It never writes and never follows symbolic links.

use std::collections::HashMap;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use bundle::{Item, ItemKind, Keyring, Piece};
use rustix::fs::{AtFlags, Dir, FileType, statat};
use rustix::io::Errno;

use super::error::ObserveError;
pub(crate) use super::plan::ObservedState;
use super::privileges::ProcessPrivileges;
use super::write_records::{UnappliedAttributes, UnappliedByPath, VerifiedFiles};
use super::written_digests::PieceDigest;
use super::xattrs;
use crate::safe_open::{ConfinedRoot, file_in, split};
use crate::{FileStat, StatTimestamp, attributes_of, stat};

/// Compares a target tree with backup items, one at a time in path order.
pub(crate) struct TargetObserver<'k> {
    root: Option<ConfinedRoot>,
    keyring: &'k Keyring,
    privileges: ProcessPrivileges,
    /// The most recently opened directory, or the result that applies to all of its entries. It is
    /// cached because siblings are visited consecutively.
    near: Option<(Vec<u8>, Result<OwnedFd, ObservedState>)>,
    /// Device and inode of the first name of each hard-linked file.
    linked: HashMap<(String, u64), (u64, u64)>,
    /// Attributes that could not be set and are therefore not compared.
    unapplied_by_path: UnappliedByPath,
    /// Files that were verified while they were still readable.
    read_back: VerifiedFiles,
    /// The digests with which the next item was written, if it was.
    pub(crate) written: &'k [PieceDigest],
}

impl<'k> TargetObserver<'k> {
    /// Opens the target. A missing target is treated as empty.
    pub(crate) fn new(
        target: &Path,
        keyring: &'k Keyring,
        privileges: ProcessPrivileges,
    ) -> Result<Self, ObserveError> {
        let root = match ConfinedRoot::open(target) {
            Ok(root) => Some(root),
            Err(Errno::NOENT) => None,
            Err(error) => return Err(error.into()),
        };
        Ok(Self {
            root,
            keyring,
            privileges,
            near: None,
            linked: HashMap::new(),
            unapplied_by_path: UnappliedByPath::new(),
            read_back: VerifiedFiles::new(),
            written: &[],
        })
    }

    /// Excludes attributes that could not be set from the comparison.
    pub(crate) fn ignoring_unapplied(self, unapplied_by_path: UnappliedByPath) -> Self {
        Self { unapplied_by_path, ..self }
    }

    /// Trusts the earlier verification of files that this process cannot read.
    pub(crate) fn trusting_read_back(self, read_back: VerifiedFiles) -> Self {
        Self { read_back, ..self }
    }

    /// Compares the entry at `path` with `item`.
    pub(crate) fn observe(
        &mut self,
        path: &[u8],
        item: &Item,
    ) -> Result<ObservedState, ObserveError> {
        let Some(root) = &self.root else { return Ok(ObservedState::Absent) };
        if path.is_empty() {
            let raw = rustix::fs::fstat(root.fd())?;
            let fd = root.directory(path)?;
            let unapplied = self.unapplied_by_path.get(path).cloned().unwrap_or_default();
            let found = stat(&raw);
            let observed = self.directory(item, &found, Some(&fd), &unapplied)?;
            let ours = self.privileges.owners || found.uid == rustix::process::geteuid().as_raw();
            return Ok(match observed {
                ObservedState::Attributes if ours && is_empty(&fd)? => ObservedState::EmptyTarget,
                other => other,
            });
        }
        let (parent, name) = split(path);
        if self.near.as_ref().is_none_or(|(near, _)| near != parent) {
            let fd = match root.open_for_traversal(parent) {
                Ok(fd) => Ok(fd),
                // The parent is missing, or one of its components is a link or a file.
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Err(ObservedState::Absent),
                // The parent or one of its ancestors denies search permission.
                Err(Errno::ACCESS) => Err(ObservedState::Unreadable),
                Err(error) => return Err(error.into()),
            };
            self.near = Some((parent.to_vec(), fd));
        }
        let directory = match &self.near {
            Some((_, Ok(directory))) => directory.try_clone()?,
            Some((_, Err(all))) => return Ok(*all),
            None => return Ok(ObservedState::Absent),
        };
        let raw = match statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(raw) => raw,
            Err(Errno::NOENT) => return Ok(ObservedState::Absent),
            Err(Errno::ACCESS) => return Ok(ObservedState::Unreadable),
            Err(error) => return Err(error.into()),
        };
        let found = stat(&raw);
        let unapplied = self.unapplied_by_path.get(path).cloned().unwrap_or_default();
        match (FileType::from_raw_mode(raw.st_mode), item.kind) {
            (FileType::RegularFile, ItemKind::File | ItemKind::Object) => {
                self.file(item, &found, &directory, name, &unapplied)
            }
            (FileType::Symlink, ItemKind::Symlink) => {
                self.link(item, &found, &directory, name, &unapplied)
            }
            (FileType::Directory, ItemKind::Directory) => {
                self.directory(item, &found, open_for_listing(root, path)?.as_ref(), &unapplied)
            }
            (FileType::Directory, _) => match open_for_listing(root, path)? {
                Some(fd) if is_empty(&fd)? => Ok(ObservedState::Other),
                Some(_) => Ok(ObservedState::FullDirectory),
                None => Ok(ObservedState::Unreadable),
            },
            (FileType::RegularFile | FileType::Symlink, _) => Ok(ObservedState::Other),
            _ => Ok(ObservedState::Special),
        }
    }

    /// Describes the attribute changes from the existing entry to the item.
    pub(crate) fn changes(
        &mut self,
        path: &[u8],
        item: &Item,
    ) -> Result<Vec<String>, ObserveError> {
        let Some(root) = &self.root else { return Ok(Vec::new()) };
        let (found, mut changes) = attribute_changes(root, path, item, self.privileges)?;
        if !self.links_equal(item, &found) {
            changes.push("recreate the hard link".to_owned());
        }
        Ok(changes)
    }

    fn file(
        &mut self,
        item: &Item,
        found: &FileStat,
        directory: &OwnedFd,
        name: &[u8],
        unapplied: &UnappliedAttributes,
    ) -> Result<ObservedState, ObserveError> {
        if found.size != item.size {
            return Ok(ObservedState::Content);
        }
        let linked = unapplied.link || self.links_equal(item, found);
        let file = match file_in(directory, name) {
            Ok(file) => Some(file),
            // The mode denies read access. The verification through the writing descriptor remains
            // valid if the metadata is unchanged.
            Err(Errno::ACCESS) => match self.read_back.get(&(found.device, found.inode)) {
                Some(kept) if kept.matches(found) => None,
                Some(_) | None => return Ok(ObservedState::Unreadable),
            },
            Err(error) => return Err(error.into()),
        };
        let mode = found.mode == item.mode;
        let attributes = match &file {
            Some(file) if !content_equals(file, item, self.keyring, self.written)? => {
                return Ok(ObservedState::Content);
            }
            Some(file) => self.attributes_equal(item, mode, found, file, unapplied)?,
            None => mode && self.owner_equals(item, found, unapplied),
        };
        let state = match linked && attributes {
            true => compare_times(item, found, unapplied),
            false => ObservedState::Attributes,
        };
        let is_shared = item.hard_link.is_none() && found.links > 1;
        Ok(if is_shared && state != ObservedState::Same {
            ObservedState::HardLinked
        } else {
            state
        })
    }

    /// Returns whether all names of a hard-linked file refer to the same inode.
    fn links_equal(&mut self, item: &Item, found: &FileStat) -> bool {
        let Some(group) = item.hard_link else { return true };
        let inode = (found.device, found.inode);
        *self.linked.entry((item.key.source.clone(), group)).or_insert(inode) == inode
    }

    fn link(
        &self,
        item: &Item,
        found: &FileStat,
        directory: &OwnedFd,
        name: &[u8],
        unapplied: &UnappliedAttributes,
    ) -> Result<ObservedState, ObserveError> {
        let target = rustix::fs::readlinkat(directory, name, Vec::new())?;
        if target.as_bytes() != item.link_target {
            return Ok(ObservedState::Content);
        }
        let owner = self.owner_equals(item, found, unapplied);
        Ok(if owner { compare_times(item, found, unapplied) } else { ObservedState::Attributes })
    }

    fn directory(
        &self,
        item: &Item,
        found: &FileStat,
        fd: Option<&OwnedFd>,
        unapplied: &UnappliedAttributes,
    ) -> Result<ObservedState, ObserveError> {
        if item.kind != ItemKind::Directory {
            return Ok(ObservedState::Other);
        }
        // An interrupted restore leaves directories writable by their owner.
        let mode = found.mode == item.mode || found.mode == item.mode | 0o700;
        let equal = match fd {
            Some(fd) => self.attributes_equal(item, mode, found, fd, unapplied)?,
            // Only root can read the extended attributes of an unreadable directory.
            None => mode && self.owner_equals(item, found, unapplied),
        };
        if !equal {
            return Ok(ObservedState::Attributes);
        }
        let is_final = found.mode == item.mode || unapplied.is_mode_deferred;
        let same = is_final && compare_times(item, found, unapplied) == ObservedState::Same;
        Ok(if same { ObservedState::Same } else { ObservedState::Times })
    }

    fn owner_equals(&self, item: &Item, found: &FileStat, unapplied: &UnappliedAttributes) -> bool {
        unapplied.owner
            || !self.privileges.owners
            || (found.uid == item.uid && found.gid == item.gid)
    }

    fn attributes_equal(
        &self,
        item: &Item,
        mode_equals: bool,
        found: &FileStat,
        fd: impl AsFd,
        unapplied: &UnappliedAttributes,
    ) -> Result<bool, ObserveError> {
        if !mode_equals || !self.owner_equals(item, found, unapplied) {
            return Ok(false);
        }
        xattrs::are_equal(item, fd, unapplied, self.privileges)
    }
}

/// Returns the existing entry's metadata and descriptions of the attributes that differ from the
/// item's.
pub(crate) fn attribute_changes(
    root: &ConfinedRoot,
    path: &[u8],
    item: &Item,
    privileges: ProcessPrivileges,
) -> Result<(FileStat, Vec<String>), ObserveError> {
    let raw = if path.is_empty() {
        rustix::fs::fstat(root.fd())?
    } else {
        let (parent, name) = split(path);
        statat(root.open_for_traversal(parent)?, name, AtFlags::SYMLINK_NOFOLLOW)?
    };
    let found = stat(&raw);
    let mut changes = Vec::new();
    if found.mode != item.mode && item.kind != ItemKind::Symlink {
        changes.push(format!("mode {:04o} -> {:04o}", found.mode, item.mode));
    }
    if privileges.owners && (found.uid, found.gid) != (item.uid, item.gid) {
        changes.push(format!("owner {}:{} -> {}:{}", found.uid, found.gid, item.uid, item.gid));
    }
    let (now, then) = (found.modified, item.modified);
    if (now.seconds, now.nanoseconds) != (then.seconds, then.nanos) {
        let shown = |seconds: i64, nanos: u32| {
            jiff::Timestamp::new(seconds, i32::try_from(nanos).unwrap_or(0))
                .map_or_else(|_| seconds.to_string(), |time| time.to_string())
        };
        let (from, to) = (shown(now.seconds, now.nanoseconds), shown(then.seconds, then.nanos));
        changes.push(format!("modified {from} -> {to}"));
    }
    let existing = match item.kind {
        ItemKind::File | ItemKind::Object => {
            root.file(path).ok().and_then(|file| attributes_of(file).ok())
        }
        ItemKind::Directory => root.directory(path).ok().and_then(|fd| attributes_of(fd).ok()),
        ItemKind::Symlink | ItemKind::Record | ItemKind::Other(_) => None,
    };
    changes
        .extend(existing.iter().flat_map(|existing| xattrs::changes(existing, item, privileges)));
    Ok((found, changes))
}

/// Compares the modification time of an entry that otherwise matches.
fn compare_times(item: &Item, found: &FileStat, unapplied: &UnappliedAttributes) -> ObservedState {
    let (existing, wanted) = (found.modified, item.modified);
    if (existing.seconds, existing.nanoseconds) == (wanted.seconds, wanted.nanos)
        || unapplied.modified == Some(existing)
    {
        ObservedState::Same
    } else if is_rounded(item, existing) {
        ObservedState::RoundedTime
    } else {
        ObservedState::Attributes
    }
}

/// Common timestamp resolutions: 100 ns to 1 ms for network file systems and archives, one second
/// for older Unix file systems, and two seconds for FAT.
const TIME_STEPS_NANOS: [i128; 5] = [100, 1_000, 1_000_000, 1_000_000_000, 2_000_000_000];

/// Returns whether `found` is the item's modification time rounded up or down to a known
/// resolution.
pub(crate) fn is_rounded(item: &Item, found: StatTimestamp) -> bool {
    let nanos = |seconds: i64, nanos: u32| i128::from(seconds) * 1_000_000_000 + i128::from(nanos);
    let wanted = nanos(item.modified.seconds, item.modified.nanos);
    let found = nanos(found.seconds, found.nanoseconds);
    found != wanted
        && TIME_STEPS_NANOS
            .iter()
            .any(|step| found.rem_euclid(*step) == 0 && (found - wanted).abs() < *step)
}

/// Opens a directory for listing. Returns `None` if permission is denied.
fn open_for_listing(root: &ConfinedRoot, path: &[u8]) -> Result<Option<OwnedFd>, ObserveError> {
    match root.directory(path) {
        Ok(fd) => Ok(Some(fd)),
        Err(Errno::ACCESS) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn is_empty(fd: &OwnedFd) -> Result<bool, ObserveError> {
    for entry in Dir::read_from(fd)? {
        let entry = entry?;
        if entry.file_name() != c"." && entry.file_name() != c".." {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Compares a file's content with the item, by the `written` digests or else by blob ID. The lengths
/// must already be equal.
pub(crate) fn content_equals(
    file: &std::fs::File,
    item: &Item,
    keyring: &Keyring,
    written: &[PieceDigest],
) -> Result<bool, ObserveError> {
    use std::os::unix::fs::FileExt;
    let mut offset = 0;
    let mut buffer = zeroize::Zeroizing::new(Vec::new());
    for (number, piece) in item.content.iter().enumerate() {
        let mut left = piece.plain_len();
        let end = offset + left;
        while left > 0 {
            // A blob must be hashed whole, but a hole can be checked in chunks.
            let step = match piece {
                Piece::Blob { .. } => left,
                Piece::Hole { .. } => left.min(1 << 20),
            };
            buffer.resize(usize::try_from(step).unwrap_or(0), 0);
            match file.read_exact_at(&mut buffer, end - left) {
                Ok(()) => {}
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                    return Ok(false);
                }
                Err(error) => return Err(error.into()),
            }
            let equal = match piece {
                Piece::Blob { id, .. } => match written.get(number).and_then(PieceDigest::get) {
                    Some(digest) => blake3::hash(&buffer) == *digest,
                    None => keyring.blob_id(&buffer) == *id,
                },
                Piece::Hole { .. } => buffer.iter().all(|byte| *byte == 0),
            };
            if !equal {
                return Ok(false);
            }
            left -= step;
        }
        offset = end;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use bundle::{FileTime, ItemKey};

    use super::*;

    #[test]
    fn a_rounded_time_matches_only_if_read_back() {
        let temp = tempfile::tempdir().unwrap();
        let random = &proto_types::env::SystemRandom;
        let (kek, signing) = (bundle::Kek::generate(random), bundle::SigningKey::generate(random));
        let keyring = Keyring::create(1, &kek, &signing, proto_types::LogTime::ZERO, random);
        let file = std::fs::File::create(temp.path().join("file")).unwrap();
        rustix::fs::fchmod(&file, rustix::fs::Mode::from_raw_mode(0o600)).unwrap();
        let item = Item {
            key: ItemKey { source: "directory".to_owned(), path: b"file".to_vec() },
            kind: ItemKind::File,
            mode: 0o600,
            uid: 0,
            gid: 0,
            modified: FileTime { seconds: 1_000_000_001, nanos: 5 },
            link_target: Vec::new(),
            hard_link: None,
            xattrs: Vec::new(),
            field_managers: Box::default(),
            size: 0,
            content: Vec::new(),
        };
        let at = |seconds| {
            let file = std::fs::File::open(temp.path().join("file")).unwrap();
            let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds);
            file.set_modified(time).unwrap();
        };
        let observe = |unapplied: Option<i64>| {
            let mut unapplied_by_path = UnappliedByPath::new();
            if let Some(seconds) = unapplied {
                let modified = Some(StatTimestamp { seconds, nanoseconds: 0 });
                unapplied_by_path.insert(
                    b"file".to_vec(),
                    UnappliedAttributes { modified, ..UnappliedAttributes::default() },
                );
            }
            let observer =
                TargetObserver::new(temp.path(), &keyring, ProcessPrivileges { owners: false })
                    .unwrap();
            observer.ignoring_unapplied(unapplied_by_path).observe(b"file", &item).unwrap()
        };
        at(1_000_000_000);
        assert_eq!(observe(None), ObservedState::RoundedTime);
        assert_eq!(observe(Some(1_000_000_000)), ObservedState::Same);
        // Only the exact timestamp that was read back is tolerated.
        assert_eq!(observe(Some(1_000_000_002)), ObservedState::RoundedTime);
        at(999_999_998);
        assert_eq!(observe(None), ObservedState::Attributes);
        assert_eq!(observe(Some(1_000_000_000)), ObservedState::Attributes);
    }
}
