//! A directory tree as a source. Walks without following links, keeps names as bytes, and lists
//! what it cannot read or does not keep as trouble instead of leaving it out in silence.

mod config;
mod content;
pub mod finding_kinds;
mod in_order;
mod links;
mod moves;
pub mod restore;
mod troubles;

use std::collections::HashMap;
use std::ffi::CStr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock, PoisonError};

use bundle::{FileTime, ItemKind, Xattr};
use proto_types::{LogTime, Sha256};
use rustix::fs::{AtFlags, Dir, FileType, statat};

use super::{
    Attributes, End, Entry, Held, Listing, Place, Proof, ReadError, Reading, Source, SourceError,
    Trouble, Version, unmatched,
};
use crate::beneath::{Root, split};
use crate::home::io_code;
use crate::patterns::{Hits, Patterns, Selection};
pub use config::DirectoryConfig;
pub(crate) use config::KIND;
use content::FileReading;
use moves::Moves;
use troubles::{ATTRIBUTES_UNREADABLE, SPECIAL};

/// Longest list of attribute names and longest value that Linux allows.
const ATTRIBUTE_BYTES_MAX: usize = 64 * 1024;
/// File systems stamp changes with a clock that ticks every 4 to 10 ms. What changed so shortly
/// before it was listed may change again under the same stamp, so that this proves nothing.
const TICK_MILLIS: u64 = 50;
/// Some keep whole or even seconds only. One stamp in a million of the others looks like that.
const COARSE_TICK_MILLIS: u64 = 2000;

/// Seconds and nanoseconds, as file systems keep them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Timestamp {
    /// Seconds since the Unix epoch; may be before it.
    pub seconds: i64,
    /// Nanoseconds of the second.
    pub nanoseconds: u32,
}

/// What `stat` says of a file, a directory or a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stat {
    /// Bytes.
    pub size: u64,
    /// Permission bits, without the kind.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// When the content changed.
    pub modified: Timestamp,
    /// When content or attributes changed.
    pub changed: Timestamp,
    /// Device.
    pub device: u64,
    /// Inode.
    pub inode: u64,
    /// Number of hard links.
    pub links: u64,
}

impl Stat {
    const fn attributes(&self) -> Attributes {
        let Timestamp { seconds, nanoseconds } = self.modified;
        let modified = FileTime { seconds, nanos: nanoseconds };
        Attributes { mode: self.mode, uid: self.uid, gid: self.gid, modified }
    }

    /// The inode, then all that moves with every change. Not the device: that of a network file system is another
    /// one each time it is mounted.
    fn version(&self) -> Version {
        let Self { size, mode, modified, changed, inode, .. } = self;
        let mut state = blake3::Hasher::new();
        state.update(&size.to_le_bytes()).update(&mode.to_le_bytes());
        for time in [modified, changed] {
            state.update(&time.seconds.to_le_bytes()).update(&time.nanoseconds.to_le_bytes());
        }
        let mut bytes = [0; Version::BYTES];
        bytes[..8].copy_from_slice(&inode.to_le_bytes());
        bytes[8..].copy_from_slice(&state.finalize().as_bytes()[..8]);
        Version::new(bytes)
    }

    /// The number that names of one file share: stable from backup to backup, so that an unchanged
    /// link stays unchanged.
    fn hard_link(&self) -> Option<u64> {
        if self.links < 2 {
            return None;
        }
        let digest = Sha256::digest([self.device.to_le_bytes(), self.inode.to_le_bytes()].concat());
        let mut number = [0; 8];
        number.copy_from_slice(&digest[..8]);
        // Zero means none.
        Some(u64::from_le_bytes(number).max(1))
    }
}

/// The inode that a version was made with.
fn inode_of(version: Version) -> u64 {
    let bytes = version.as_bytes();
    u64::from_le_bytes(std::array::from_fn(|place| bytes[place]))
}

/// Whether a change so long ago has a stamp that no other one can have.
fn is_settled(changed: Timestamp, listed: LogTime) -> bool {
    let seconds = u64::try_from(changed.seconds).unwrap_or(0);
    let millis = seconds.saturating_mul(1000) + u64::from(changed.nanoseconds / 1_000_000);
    let tick = if changed.nanoseconds == 0 { COARSE_TICK_MILLIS } else { TICK_MILLIS };
    millis.saturating_add(tick) < listed.as_millis()
}

/// A directory tree.
pub struct DirectorySource {
    name: String,
    path: PathBuf,
    root: Root,
    keys: Patterns,
    selection: Selection,
    /// The same once the tree has shown which patterns are names.
    understood: OnceLock<Selection>,
    /// A directory that is left out, by device and inode.
    hidden: Option<(u64, u64)>,
    /// The places of all directories that are sources; none: links are not looked at.
    places: Vec<PathBuf>,
    /// When it was listed, by the clock that stamps files; what changed later is read again.
    listed: LogTime,
    moves: Moves,
    /// What was read, where somebody asks for it.
    seen: Option<Mutex<HashMap<Vec<u8>, Stat>>>,
}

/// What a walk found, and by which patterns it left something out.
#[derive(Default)]
struct Walk {
    entries: Vec<Entry>,
    listing: Listing,
    left_out: Hits,
}

impl DirectorySource {
    /// Opens the tree's root.
    ///
    /// # Errors
    /// When it is not there or no directory.
    pub fn open(name: &str, config: &DirectoryConfig) -> Result<Self, SourceError> {
        let root = Root::open(&config.path)
            .map_err(|error| out_of_reach(name, &config.path, error.into()))?;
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
            moves: Moves::default(),
            seen: None,
        })
    }

    /// Tells of links that lead out of all these places.
    pub(super) fn among(self, places: Vec<PathBuf>) -> Self {
        Self { places, ..self }
    }

    /// Believes stamps that are older than this.
    pub(super) fn listed_at(self, listed: LogTime) -> Self {
        Self { listed, ..self }
    }

    /// Remembers what everything was when it was read.
    pub(crate) fn remembering(self) -> Self {
        Self { seen: Some(Mutex::default()), ..self }
    }

    /// What everything was when it was read, by path.
    pub(crate) fn seen(&self) -> HashMap<Vec<u8>, Stat> {
        let seen =
            self.seen.as_ref().map(|seen| seen.lock().unwrap_or_else(PoisonError::into_inner));
        seen.map(|seen| seen.clone()).unwrap_or_default()
    }

    fn note(&self, path: &[u8], stat: &Stat) {
        if let Some(seen) = &self.seen {
            let mut seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
            seen.insert(path.to_vec(), *stat);
        }
    }

    /// The same without the agent's own directory, by whatever path the tree leads to it: a backup would hold
    /// the keys that open it, and grow by what the last one left in the spool.
    ///
    /// # Errors
    /// When it cannot be looked at, or is the root itself.
    pub fn without(self, own: &Path) -> Result<Self, SourceError> {
        let failed = |error| out_of_reach(&self.name, &self.path, error);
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

    /// One entry as it is now, not followed if it is a link.
    ///
    /// # Errors
    /// When it is not there, cannot be looked at, or is nothing that is backed up.
    pub fn entry(&self, path: &[u8]) -> std::io::Result<Entry> {
        let raw = if path.is_empty() {
            rustix::fs::fstat(self.root.fd())?
        } else {
            let (parent, name) = split(path);
            statat(self.root.passage(parent)?, name, AtFlags::SYMLINK_NOFOLLOW)?
        };
        let kind = entry_kind(&raw).ok_or(std::io::ErrorKind::Unsupported)?;
        let place = self.place(path, kind);
        Ok(entry(path.to_vec(), kind, &raw, place))
    }

    /// Where an entry's content goes.
    fn place(&self, path: &[u8], kind: ItemKind) -> Place {
        match kind == ItemKind::File && self.keys.matches(path) {
            true => Place::KeyBundle,
            false => Place::Config,
        }
    }

    fn error(&self, error: rustix::io::Errno) -> SourceError {
        out_of_reach(&self.name, &self.path, error.into())
    }

    fn walk(&self) -> Result<Walk, SourceError> {
        let mut walk = Walk::default();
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

    /// Lists one directory; returns its subdirectories.
    fn list_directory(&self, path: &[u8], walk: &mut Walk) -> rustix::io::Result<Vec<Vec<u8>>> {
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
                Ok(raw) => self.take(child, &raw, walk, &mut below),
                Err(rustix::io::Errno::NOENT) => {}
                Err(_) => walk.listing.note_unknown(child),
            }
        }
        Ok(below)
    }

    fn take(
        &self,
        path: Vec<u8>,
        raw: &rustix::fs::Stat,
        walk: &mut Walk,
        below: &mut Vec<Vec<u8>>,
    ) {
        if self.hidden == Some(identity(raw)) {
            return;
        }
        let Some(kind) = entry_kind(raw) else {
            if self.selection().chooses(&path) {
                walk.listing.troubles.push((SPECIAL, path));
            }
            return;
        };
        if kind == ItemKind::Directory {
            below.push(path.clone());
        }
        if self.selection().chooses(&path) {
            let place = self.place(&path, kind);
            walk.entries.push(entry(path, kind, raw, place));
        }
    }

    /// Puts in the directories above chosen entries, which a restore needs, and leaves out the
    /// ones that were only passed through.
    fn add_parents(&self, walk: &mut Walk) -> Result<(), SourceError> {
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
                    walk.entries.push(entry(path, ItemKind::Directory, &raw, Place::Config));
                }
                Err(error) if path.is_empty() => return Err(self.error(error)),
                Err(_) => walk.listing.troubles.push((Trouble::UNREADABLE, path)),
            }
        }
        Ok(())
    }
}

impl Source for DirectorySource {
    fn name(&self) -> &str {
        &self.name
    }

    fn chooses(&self, path: &[u8]) -> bool {
        self.selection().chooses(path)
    }

    fn list(&self, found: &mut dyn FnMut(Entry)) -> Result<Listing, SourceError> {
        self.moves.begin();
        let mut hand_over = |entry: Entry| {
            self.moves.add(&entry);
            found(entry);
        };
        if !self.is_in_order() {
            let mut walk = self.look()?;
            let entries = std::mem::take(&mut walk.entries);
            let listing = self.judge(walk, &entries);
            entries.into_iter().for_each(hand_over);
            return Ok(listing);
        }
        let (mut notable, mut has_files) = (Vec::new(), false);
        let walk = self.walk_in_order(&mut |entry| {
            let is_first = entry.kind == ItemKind::File && entry.size > 0 && !has_files;
            has_files |= is_first;
            if is_first || entry.kind == ItemKind::Symlink || entry.place == Place::KeyBundle {
                notable.push(entry.clone());
            }
            hand_over(entry);
        })?;
        Ok(self.judge(walk, &notable))
    }

    fn read(&self, entry: &Entry) -> Result<Box<dyn Reading + '_>, ReadError> {
        let read = self.begin(entry);
        match &read {
            Ok((_, stat)) => self.moves.read(entry, Some(stat)),
            Err(ReadError::Vanished) => self.moves.read(entry, None),
            Err(_) => {}
        }
        let (reading, stat) = read?;
        self.note(&entry.path, &stat);
        Ok(reading)
    }

    /// Looks again, where something was gone or another when it was to be read.
    fn prove(&self) -> Result<Proof, SourceError> {
        if self.moves.is_empty() {
            return Ok(Proof::default());
        }
        // One that is gone now is told by the next backup.
        let Ok(Walk { entries, .. }) = self.look() else { return Ok(Proof::default()) };
        let missed = self.moves.missed(&entries);
        let is_owed_another = !missed.is_empty();
        let troubles = missed.into_iter().map(|path| (Trouble::CHANGED_WHILE_READ, path)).collect();
        Ok(Proof { troubles, is_owed_another })
    }
}

impl DirectorySource {
    /// What there is to say of a walk. `entries`: where `include` takes everything, links, keys and a file that is
    /// not empty are enough.
    fn judge(&self, walk: Walk, entries: &[Entry]) -> Listing {
        let Walk { mut listing, left_out, .. } = walk;
        // They may match what nobody could list.
        if listing.unknown.is_empty() {
            let left_out = &left_out.all;
            listing.troubles.extend(unmatched(entries, &self.selection, &self.keys, left_out));
        }
        listing.troubles.extend(links::troubles(&self.path, entries, &self.places));
        listing
    }

    /// Everything that is there now, sorted.
    fn look(&self) -> Result<Walk, SourceError> {
        let mut walk = self.walk()?;
        // Only now it shows which patterns are names.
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

    /// Opens an entry, with what it is now.
    fn begin(&self, entry: &Entry) -> Result<(Box<dyn Reading + '_>, Stat), ReadError> {
        match entry.kind {
            ItemKind::Directory => {
                let fd = self.root.directory(&entry.path)?;
                let stat = stat(&rustix::fs::fstat(&fd)?);
                let xattrs = match attributes_of(&fd) {
                    Err(ReadError::Vanished) => return Err(ReadError::Vanished),
                    xattrs => xattrs,
                };
                Ok((self.whole(&stat, Vec::new(), xattrs), stat))
            }
            // Linux keeps user attributes on files and directories only.
            ItemKind::Symlink => {
                let (target, stat) = self.link(entry)?;
                Ok((self.whole(&stat, target, Ok(Vec::new())), stat))
            }
            ItemKind::File | ItemKind::Object | ItemKind::Record | ItemKind::Other(_) => {
                let file = self.root.file(&entry.path).map_err(|error| match error {
                    // A link now where a file was listed: the file is gone.
                    rustix::io::Errno::LOOP => ReadError::Vanished,
                    other => other.into(),
                })?;
                let raw = rustix::fs::fstat(&file)?;
                if FileType::from_raw_mode(raw.st_mode) != FileType::RegularFile {
                    return Err(ReadError::Vanished);
                }
                Ok((Box::new(FileReading::new(file, &raw, self.listed)), stat(&raw)))
            }
        }
    }

    /// Something without content.
    fn whole(
        &self,
        stat: &Stat,
        link_target: Vec<u8>,
        xattrs: Result<Vec<Xattr>, ReadError>,
    ) -> Box<dyn Reading> {
        let is_settled = is_settled(stat.changed, self.listed);
        Box::new(Held::new(
            Default::default(),
            End {
                attributes: stat.attributes(),
                version: is_settled.then(|| stat.version()),
                link_target,
                trouble: xattrs.is_err().then_some(ATTRIBUTES_UNREADABLE),
                xattrs: xattrs.unwrap_or_default(),
                ..End::of(None)
            },
        ))
    }

    fn link(&self, entry: &Entry) -> Result<(Vec<u8>, Stat), ReadError> {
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

fn out_of_reach(name: &str, path: &Path, error: std::io::Error) -> SourceError {
    let path = crate::shown::path(path);
    let words = format!("cannot open the source {name} at {path}: {error}");
    SourceError::new(name, io_code(&error), words)
}

fn entry(path: Vec<u8>, kind: ItemKind, raw: &rustix::fs::Stat, place: Place) -> Entry {
    let stat = stat(raw);
    Entry {
        path,
        kind,
        size: if kind == ItemKind::File { stat.size } else { 0 },
        attributes: stat.attributes(),
        version: Some(stat.version()),
        place,
        bond: None,
    }
}

impl From<rustix::io::Errno> for ReadError {
    fn from(error: rustix::io::Errno) -> Self {
        match error {
            rustix::io::Errno::NOENT => Self::Vanished,
            other => Self::Unreadable(other.kind()),
        }
    }
}

/// The kind of an entry, if it is one that is backed up.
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

/// Which file or directory it is, under all of its names.
const fn identity(raw: &rustix::fs::Stat) -> (u64, u64) {
    (raw.st_dev, raw.st_ino)
}

/// What `stat` said, in our words.
pub(crate) fn stat(raw: &rustix::fs::Stat) -> Stat {
    let nanoseconds = |value| u32::try_from(value).unwrap_or(0);
    Stat {
        size: u64::try_from(raw.st_size).unwrap_or(0),
        mode: raw.st_mode & 0o7777,
        uid: raw.st_uid,
        gid: raw.st_gid,
        modified: Timestamp { seconds: raw.st_mtime, nanoseconds: nanoseconds(raw.st_mtime_nsec) },
        changed: Timestamp { seconds: raw.st_ctime, nanoseconds: nanoseconds(raw.st_ctime_nsec) },
        device: raw.st_dev,
        inode: raw.st_ino,
        links: raw.st_nlink,
    }
}

/// The extended attributes of an open file or directory, sorted by name. Those of a file system
/// that has none are none.
pub(crate) fn attributes_of(fd: impl AsFd) -> Result<Vec<Xattr>, ReadError> {
    // Asked for the length first: nearly all files have none.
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
            // Gone meanwhile, or only for eyes with more rights.
            Err(rustix::io::Errno::NODATA | rustix::io::Errno::NOTSUP) => {}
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
