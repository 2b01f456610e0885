//! The directory source, which backs up a directory tree, and the [`command`] source.
//!
//! It does not follow symbolic links and treats names as bytes. Entries that are unreadable or
//! unsupported are reported as issues, never silently omitted.

pub mod command;
mod config;
mod content;
pub mod finding_kinds;
mod issues;
mod links;
mod ordered_walk;
mod platform;
mod rename_tracker;
pub mod restore;
mod safe_open;

use std::collections::HashMap;
use std::ffi::CStr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock, PoisonError};

use backup::files::io_code;
use backup::patterns::{PatternHits, Patterns, Selection};
use backup::source::{
    Entry, EntryAttributes, EntryMetadata, EntryReader, EntryVersion, InMemoryContent, ReadError,
    Source, SourceCheck, SourceError, SourceIssue, SourceListing, StorageClass, unmatched,
};
use bundle::{FileTime, ItemKind, Xattr};
use proto_types::{LogTime, Sha256};
use rustix::fs::{AtFlags, Dir, FileType, statat};

use crate::safe_open::{ConfinedRoot, split};
pub use config::{DirectoryConfig, KIND};
use content::FileReader;
use issues::{ATTRIBUTES_UNREADABLE, SPECIAL};
use rename_tracker::RenameTracker;

/// Linux's size limit for an extended attribute name list or value.
const ATTRIBUTE_BYTES_MAX: usize = 64 * 1024;
/// File system timestamps advance every 4 to 10 ms. A file that changed this close to the listing
/// can change again with the same timestamp, so its timestamp cannot be trusted.
const TICK_MILLIS: u64 = 50;
/// The same margin for file systems with one- or two-second resolution. About one in a million
/// other timestamps also looks that coarse.
const COARSE_TICK_MILLIS: u64 = 2000;

/// A file system timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct StatTimestamp {
    /// Seconds since the Unix epoch. May be negative.
    pub seconds: i64,
    /// Nanoseconds within the second.
    pub nanoseconds: u32,
}

/// The `stat` metadata of a file, directory or symbolic link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileStat {
    /// Size in bytes.
    pub size: u64,
    /// Permission bits, without the file type.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Modification time (`mtime`).
    pub modified: StatTimestamp,
    /// Status change time (`ctime`).
    pub changed: StatTimestamp,
    pub device: u64,
    pub inode: u64,
    /// Number of hard links.
    pub links: u64,
}

impl FileStat {
    const fn attributes(&self) -> EntryAttributes {
        let StatTimestamp { seconds, nanoseconds } = self.modified;
        let modified = FileTime { seconds, nanos: nanoseconds };
        EntryAttributes { mode: self.mode, uid: self.uid, gid: self.gid, modified }
    }

    /// Returns the inode followed by a hash of the fields that reflect changes. The device is
    /// excluded, because it changes each time a network file system is mounted.
    fn version(&self) -> EntryVersion {
        let Self { size, mode, modified, changed, inode, .. } = self;
        let mut state = blake3::Hasher::new();
        state.update(&size.to_le_bytes()).update(&mode.to_le_bytes());
        for time in [modified, changed] {
            state.update(&time.seconds.to_le_bytes()).update(&time.nanoseconds.to_le_bytes());
        }
        let mut bytes = [0; EntryVersion::BYTES];
        bytes[..8].copy_from_slice(&inode.to_le_bytes());
        bytes[8..].copy_from_slice(&state.finalize().as_bytes()[..8]);
        EntryVersion::new(bytes)
    }

    /// Returns an ID shared by all hard links to the file. It is stable across backups, so that an
    /// unchanged link is stored as unchanged.
    fn hard_link(&self) -> Option<u64> {
        if self.links < 2 {
            return None;
        }
        let digest = Sha256::digest([self.device.to_le_bytes(), self.inode.to_le_bytes()].concat());
        let mut number = [0; 8];
        number.copy_from_slice(&digest[..8]);
        // Zero is reserved for "no hard link".
        Some(u64::from_le_bytes(number).max(1))
    }
}

/// Extracts the inode from a version.
fn inode_of(version: EntryVersion) -> u64 {
    let bytes = version.as_bytes();
    u64::from_le_bytes(std::array::from_fn(|place| bytes[place]))
}

/// Returns whether the change is old enough that any later change would get a different timestamp.
fn is_settled(changed: StatTimestamp, listed: LogTime) -> bool {
    let seconds = u64::try_from(changed.seconds).unwrap_or(0);
    let millis = seconds.saturating_mul(1000) + u64::from(changed.nanoseconds / 1_000_000);
    let tick = if changed.nanoseconds == 0 { COARSE_TICK_MILLIS } else { TICK_MILLIS };
    millis.saturating_add(tick) < listed.as_millis()
}

/// A source that reads a directory tree.
pub struct DirectorySource {
    name: String,
    path: PathBuf,
    root: ConfinedRoot,
    keys: Patterns,
    selection: Selection,
    /// The selection after the walk has shown which patterns are literal names.
    understood: OnceLock<Selection>,
    /// Device and inode of a directory to exclude.
    hidden: Option<(u64, u64)>,
    /// Canonical roots of all directory sources. If empty, link targets are not checked.
    places: Vec<PathBuf>,
    /// The listing time, by the clock that timestamps files. Entries changed later are read again.
    listed: LogTime,
    moves: RenameTracker,
    /// Metadata of the entries that were read, if recording is enabled.
    seen: Option<Mutex<HashMap<Vec<u8>, FileStat>>>,
}

/// The result of a walk, including the exclude patterns that matched.
#[derive(Default)]
struct WalkResult {
    entries: Vec<Entry>,
    listing: SourceListing,
    left_out: PatternHits,
}

impl DirectorySource {
    /// Opens the root of the tree. Fails if it is missing or not a directory.
    pub fn open(name: &str, config: &DirectoryConfig) -> Result<Self, SourceError> {
        let root = ConfinedRoot::open(&config.path)
            .map_err(|error| open_error(name, &config.path, error.into()))?;
        Ok(Self {
            name: name.to_owned(),
            path: config.path.clone(),
            root,
            keys: config.keys.clone(),
            selection: Selection {
                include: config.include.clone(),
                exclude: config.exclude.clone(),
            },
            understood: OnceLock::new(),
            hidden: None,
            places: Vec::new(),
            listed: LogTime::ZERO,
            moves: RenameTracker::default(),
            seen: None,
        })
    }

    /// Enables reporting of links whose targets are outside all of these roots.
    pub(crate) fn with_source_roots(self, places: Vec<PathBuf>) -> Self {
        Self { places, ..self }
    }

    /// Sets the listing time. Only older timestamps are trusted.
    pub(crate) fn listed_at(self, listed: LogTime) -> Self {
        Self { listed, ..self }
    }

    /// Enables recording of each entry's metadata as it is read.
    pub(crate) fn with_stat_recording(self) -> Self {
        Self { seen: Some(Mutex::default()), ..self }
    }

    /// Returns the recorded metadata by path.
    pub(crate) fn recorded_stats(&self) -> HashMap<Vec<u8>, FileStat> {
        let seen =
            self.seen.as_ref().map(|seen| seen.lock().unwrap_or_else(PoisonError::into_inner));
        seen.map(|seen| seen.clone()).unwrap_or_default()
    }

    fn record_stat(&self, path: &[u8], stat: &FileStat) {
        if let Some(seen) = &self.seen {
            let mut seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
            seen.insert(path.to_vec(), *stat);
        }
    }

    /// Excludes the agent's state directory, by whatever path it is reached. Otherwise a backup
    /// would contain the keys that decrypt it, and the previous backup's spool files.
    ///
    /// Fails if the directory cannot be inspected or is the root of the source.
    pub fn excluding_state_dir(self, own: &Path) -> Result<Self, SourceError> {
        let failed = |error| open_error(&self.name, &self.path, error);
        let hidden = rustix::fs::stat(own).map(|raw| identity(&raw));
        let hidden = hidden.map_err(|error| failed(error.into()))?;
        let root = rustix::fs::fstat(self.root.fd()).map_err(|error| failed(error.into()))?;
        if identity(&root) == hidden {
            return Err(failed(std::io::Error::other(
                "the agent's own state_dir cannot be backed up",
            )));
        }
        Ok(Self { hidden: Some(hidden), ..self })
    }

    fn selection(&self) -> &Selection {
        self.understood.get().unwrap_or(&self.selection)
    }

    /// Returns the current entry at `path` without following symbolic links. Fails if it is
    /// missing, inaccessible or of an unsupported type.
    pub fn entry(&self, path: &[u8]) -> std::io::Result<Entry> {
        let raw = if path.is_empty() {
            rustix::fs::fstat(self.root.fd())?
        } else {
            let (parent, name) = split(path);
            statat(self.root.open_for_traversal(parent)?, name, AtFlags::SYMLINK_NOFOLLOW)?
        };
        let kind = entry_kind(&raw).ok_or(std::io::ErrorKind::Unsupported)?;
        let place = self.storage_class(path, kind);
        Ok(entry(path.to_vec(), kind, &raw, place))
    }

    /// Returns how the entry's content is stored.
    fn storage_class(&self, path: &[u8], kind: ItemKind) -> StorageClass {
        match kind == ItemKind::File && self.keys.matches(path) {
            true => StorageClass::KeyBundle,
            false => StorageClass::Config,
        }
    }

    fn error(&self, error: rustix::io::Errno) -> SourceError {
        open_error(&self.name, &self.path, error.into())
    }

    fn walk(&self) -> Result<WalkResult, SourceError> {
        let mut walk = WalkResult::default();
        let mut pending = self.list_directory(b"", &mut walk).map_err(|error| self.error(error))?;
        while let Some(path) = pending.pop() {
            match self.list_directory(&path, &mut walk) {
                Ok(below) => pending.extend(below),
                Err(rustix::io::Errno::NOENT) => {}
                Err(_) => walk.listing.note_unknown(path),
            }
        }
        Ok(walk)
    }

    /// Lists one directory and returns its subdirectories.
    fn list_directory(
        &self,
        path: &[u8],
        walk: &mut WalkResult,
    ) -> rustix::io::Result<Vec<Vec<u8>>> {
        let exclude = &self.selection().exclude;
        let fd = self.root.directory(path)?;
        let mut below = Vec::new();
        for found in Dir::read_from(&fd)? {
            let found = found?;
            let name = found.file_name();
            if name == c"." || name == c".." {
                continue;
            }
            let child = join(path, name);
            if exclude.matches(&child) {
                walk.left_out.add(exclude, &child);
                continue;
            }
            match statat(&fd, name, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(raw) if is_directory(&raw) && exclude.matches_directory(&child) => {
                    walk.left_out.all.extend(exclude.find_directory(&child));
                }
                Ok(raw) => self.visit_entry(child, &raw, walk, &mut below),
                Err(rustix::io::Errno::NOENT) => {}
                Err(_) => walk.listing.note_unknown(child),
            }
        }
        Ok(below)
    }

    fn visit_entry(
        &self,
        path: Vec<u8>,
        raw: &rustix::fs::Stat,
        walk: &mut WalkResult,
        below: &mut Vec<Vec<u8>>,
    ) {
        if self.hidden == Some(identity(raw)) {
            return;
        }
        let Some(kind) = entry_kind(raw) else {
            if self.selection().chooses(&path) {
                walk.listing.source_issues.push((SPECIAL, path));
            }
            return;
        };
        if kind == ItemKind::Directory {
            below.push(path.clone());
        }
        if self.selection().chooses(&path) {
            let place = self.storage_class(&path, kind);
            walk.entries.push(entry(path, kind, raw, place));
        }
    }

    /// Adds the ancestors of selected entries, which a restore needs. Directories that were only
    /// traversed stay excluded.
    fn add_parents(&self, walk: &mut WalkResult) -> Result<(), SourceError> {
        let chosen: std::collections::BTreeSet<Vec<u8>> =
            walk.entries.iter().map(|entry| entry.path.clone()).collect();
        let mut missing = std::collections::BTreeSet::new();
        for path in &chosen {
            let mut path = &path[..];
            while !path.is_empty() {
                path = split(path).0;
                if chosen.contains(path) || !missing.insert(path.to_vec()) {
                    break;
                }
            }
        }
        missing.insert(Vec::new());
        for path in missing {
            match self.root.directory(&path).and_then(|fd| rustix::fs::fstat(&fd)) {
                Ok(raw) => {
                    walk.entries.push(entry(path, ItemKind::Directory, &raw, StorageClass::Config));
                }
                Err(error) if path.is_empty() => return Err(self.error(error)),
                Err(_) => walk.listing.source_issues.push((SourceIssue::UNREADABLE, path)),
            }
        }
        Ok(())
    }
}

impl Source for DirectorySource {
    fn name(&self) -> &str {
        &self.name
    }

    fn selects(&self, path: &[u8]) -> bool {
        self.selection().chooses(path)
    }

    fn list(&self, found: &mut dyn FnMut(Entry)) -> Result<SourceListing, SourceError> {
        self.moves.reset();
        let mut hand_over = |entry: Entry| {
            self.moves.add(&entry);
            found(entry);
        };
        if !self.can_stream() {
            let mut walk = self.walk_sorted()?;
            let entries = std::mem::take(&mut walk.entries);
            let listing = self.build_listing(walk, &entries);
            entries.into_iter().for_each(hand_over);
            return Ok(listing);
        }
        let (mut notable, mut has_files) = (Vec::new(), false);
        let walk = self.walk_in_order(&mut |entry| {
            let is_first = entry.kind == ItemKind::File && entry.size > 0 && !has_files;
            has_files |= is_first;
            if is_first || entry.kind == ItemKind::Symlink || entry.place == StorageClass::KeyBundle
            {
                notable.push(entry.clone());
            }
            hand_over(entry);
        })?;
        Ok(self.build_listing(walk, &notable))
    }

    fn read(&self, entry: &Entry) -> Result<Box<dyn EntryReader + '_>, ReadError> {
        let read = self.open_entry(entry);
        match &read {
            Ok((_, stat)) => self.moves.record_read(entry, Some(stat)),
            Err(ReadError::Vanished) => self.moves.record_read(entry, None),
            Err(_) => {}
        }
        let (reading, stat) = read?;
        self.record_stat(&entry.path, &stat);
        Ok(reading)
    }

    /// Walks the tree again if a listed file was missing or replaced when it was read.
    fn check_complete(&self) -> Result<SourceCheck, SourceError> {
        if self.moves.is_empty() {
            return Ok(SourceCheck::default());
        }
        // If the root has disappeared, the next backup reports it.
        let Ok(WalkResult { entries, .. }) = self.walk_sorted() else {
            return Ok(SourceCheck::default());
        };
        let missed = self.moves.missed(&entries);
        let needs_another_backup = !missed.is_empty();
        let source_issues =
            missed.into_iter().map(|path| (SourceIssue::CHANGED_WHILE_READ, path)).collect();
        Ok(SourceCheck { source_issues, needs_another_backup })
    }
}

impl DirectorySource {
    /// Builds the listing from a walk. If `include` selects everything, `entries` only needs to
    /// contain the links, the key files and one non-empty file.
    fn build_listing(&self, walk: WalkResult, entries: &[Entry]) -> SourceListing {
        let WalkResult { mut listing, left_out, .. } = walk;
        // Patterns may match entries that could not be listed.
        if listing.unknown.is_empty() {
            let left_out = &left_out.all;
            listing.source_issues.extend(unmatched(entries, &self.selection, &self.keys, left_out));
        }
        listing.source_issues.extend(links::outside_link_issues(&self.path, entries, &self.places));
        listing
    }

    /// Walks the whole tree and returns its entries sorted by path.
    fn walk_sorted(&self) -> Result<WalkResult, SourceError> {
        let mut walk = self.walk()?;
        // Only the walk reveals which patterns are literal names.
        let exclude = &self.selection.exclude;
        if let Some(names) = walk.left_out.names(exclude) {
            let (include, exclude) = (self.selection.include.clone(), exclude.as_names(&names));
            if self.understood.set(Selection { include, exclude }).is_ok() {
                walk = self.walk()?;
            }
        }
        self.add_parents(&mut walk)?;
        walk.entries.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        Ok(walk)
    }

    /// Opens an entry and returns its reader with its current metadata.
    fn open_entry(
        &self,
        entry: &Entry,
    ) -> Result<(Box<dyn EntryReader + '_>, FileStat), ReadError> {
        match entry.kind {
            ItemKind::Directory => {
                let fd = self.root.directory(&entry.path)?;
                let stat = stat(&rustix::fs::fstat(&fd)?);
                let xattrs = match attributes_of(&fd) {
                    Err(ReadError::Vanished) => return Err(ReadError::Vanished),
                    xattrs => xattrs,
                };
                Ok((self.empty_reader(&stat, Vec::new(), xattrs), stat))
            }
            // Linux supports user extended attributes only on files and directories.
            ItemKind::Symlink => {
                let (target, stat) = self.link(entry)?;
                Ok((self.empty_reader(&stat, target, Ok(Vec::new())), stat))
            }
            ItemKind::File | ItemKind::Object | ItemKind::Record | ItemKind::Other(_) => {
                let file = self.root.file(&entry.path).map_err(|error| match error {
                    // A symbolic link has replaced the listed file.
                    rustix::io::Errno::LOOP => ReadError::Vanished,
                    other => other.into(),
                })?;
                let raw = rustix::fs::fstat(&file)?;
                if FileType::from_raw_mode(raw.st_mode) != FileType::RegularFile {
                    return Err(ReadError::Vanished);
                }
                Ok((Box::new(FileReader::new(file, &raw, self.listed)), stat(&raw)))
            }
        }
    }

    /// Returns a reader for an entry without content.
    fn empty_reader(
        &self,
        stat: &FileStat,
        link_target: Vec<u8>,
        xattrs: Result<Vec<Xattr>, ReadError>,
    ) -> Box<dyn EntryReader> {
        let is_settled = is_settled(stat.changed, self.listed);
        Box::new(InMemoryContent::new(
            Default::default(),
            EntryMetadata {
                attributes: stat.attributes(),
                version: is_settled.then(|| stat.version()),
                link_target,
                issue: xattrs.is_err().then_some(ATTRIBUTES_UNREADABLE),
                xattrs: xattrs.unwrap_or_default(),
                field_managers: Vec::new(),
                ..EntryMetadata::of(None)
            },
        ))
    }

    fn link(&self, entry: &Entry) -> Result<(Vec<u8>, FileStat), ReadError> {
        let (parent, name) = split(&entry.path);
        let directory = self.root.directory(parent)?;
        let stat = stat(&statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW)?);
        match rustix::fs::readlinkat(&directory, name, Vec::new()) {
            Ok(target) => Ok((target.into_bytes(), stat)),
            Err(rustix::io::Errno::INVAL) => Err(ReadError::Vanished),
            Err(other) => Err(other.into()),
        }
    }
}

fn open_error(name: &str, path: &Path, error: std::io::Error) -> SourceError {
    let path = backup::text::escape::path(path);
    let message = format!("cannot open the source {name} at {path}: {error}");
    SourceError::new(name, io_code(&error), message)
}

fn entry(path: Vec<u8>, kind: ItemKind, raw: &rustix::fs::Stat, place: StorageClass) -> Entry {
    let stat = stat(raw);
    Entry {
        path,
        kind,
        size: if kind == ItemKind::File { stat.size } else { 0 },
        attributes: stat.attributes(),
        version: Some(stat.version()),
        place,
        atomic_group: None,
    }
}

/// Returns the item kind, or `None` for an unsupported file type.
fn entry_kind(raw: &rustix::fs::Stat) -> Option<ItemKind> {
    match FileType::from_raw_mode(raw.st_mode) {
        FileType::RegularFile => Some(ItemKind::File),
        FileType::Directory => Some(ItemKind::Directory),
        FileType::Symlink => Some(ItemKind::Symlink),
        _ => None,
    }
}

fn is_directory(raw: &rustix::fs::Stat) -> bool {
    FileType::from_raw_mode(raw.st_mode) == FileType::Directory
}

/// Returns the device and inode, which identify a file regardless of its path.
const fn identity(raw: &rustix::fs::Stat) -> (u64, u64) {
    (platform::mode_device_links(raw).1, raw.st_ino)
}

/// Converts a raw `stat` result.
pub(crate) fn stat(raw: &rustix::fs::Stat) -> FileStat {
    let nanoseconds = |value| u32::try_from(value).unwrap_or(0);
    let (mode, device, links) = platform::mode_device_links(raw);
    FileStat {
        size: u64::try_from(raw.st_size).unwrap_or(0),
        mode,
        uid: raw.st_uid,
        gid: raw.st_gid,
        modified: StatTimestamp {
            seconds: raw.st_mtime,
            nanoseconds: nanoseconds(raw.st_mtime_nsec),
        },
        changed: StatTimestamp {
            seconds: raw.st_ctime,
            nanoseconds: nanoseconds(raw.st_ctime_nsec),
        },
        device,
        inode: raw.st_ino,
        links,
    }
}

/// Returns the extended attributes of an open file or directory, sorted by name. The list is empty
/// if the file system does not support them.
pub(crate) fn attributes_of(fd: impl AsFd) -> Result<Vec<Xattr>, ReadError> {
    // Query the length first, because most files have no attributes.
    let len = match rustix::fs::flistxattr_query(&fd) {
        Ok(0) | Err(rustix::io::Errno::NOTSUP) => return Ok(Vec::new()),
        Ok(len) => len,
        Err(error) => return Err(error.into()),
    };
    let mut names = vec![0; len.max(ATTRIBUTE_BYTES_MAX)];
    let len = rustix::fs::flistxattr(&fd, names.as_mut_slice())?;
    let mut attributes = Vec::new();
    let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
    for name in names[..len].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        match rustix::fs::fgetxattr(&fd, name, value.as_mut_slice()) {
            Ok(len) => attributes.push(Xattr { name: name.to_vec(), value: value[..len].to_vec() }),
            // The attribute was removed in the meantime, or requires more privileges.
            Err(platform::NO_ATTRIBUTE | rustix::io::Errno::NOTSUP) => {}
            Err(error) => return Err(error.into()),
        }
    }
    attributes.sort_unstable();
    Ok(attributes)
}

fn join(parent: &[u8], name: &CStr) -> Vec<u8> {
    if parent.is_empty() {
        return name.to_bytes().to_vec();
    }
    [parent, b"/", name.to_bytes()].concat()
}

#[cfg(test)]
mod tests;
