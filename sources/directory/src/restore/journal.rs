//! Records the changes of a directory restore for `undo`. The overwritten files stay in the safety
//! file, and are not copied.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bundle::{Item, ItemKind, Manifest};
use point::restore::{JournalRecord, RestoreAction, RestoreError};
use rustix::fs::{AtFlags, FileType};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::plan::TreePlan;
use super::tree::full_path;
use super::{DirectoryError, DirectoryRestore};
use crate::safe_open::{ConfinedRoot, split};

/// The coarsest timestamp resolution of a supported file system.
const TIME_STEP_SECONDS: u64 = 2;

/// The changes that a restore planned.
#[derive(Serialize, Deserialize)]
pub(super) struct TreeChanges {
    /// The absolute path of the target.
    pub(super) to: PathBuf,
    /// The number of the target's ancestors that did not exist.
    pub(super) created_ancestors: usize,
    /// The created and overwritten entries, sorted by path.
    pub(super) entries: Vec<EntryChange>,
    /// The previous state of the existing directories whose entries or attributes change.
    pub(super) directories: Vec<DirectoryChange>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct EntryChange {
    #[serde(with = "hex_bytes")]
    pub(super) path: Vec<u8>,
    pub(super) existed: bool,
    pub(super) written: EntryState,
}

#[derive(Serialize, Deserialize)]
pub(super) struct DirectoryChange {
    #[serde(with = "hex_bytes")]
    pub(super) path: Vec<u8>,
    pub(super) previous: EntryState,
    /// The mode that the restore set without saving the directory in the safety file.
    pub(super) adjusted_mode: Option<u32>,
}

/// The content digests of the written files, by index in [`TreeChanges::entries`].
pub(super) type FileDigests = BTreeMap<usize, String>;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum EntryKind {
    File,
    #[default]
    Directory,
    Symlink,
    Special,
}

/// The metadata by which a change to an entry is detected.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EntryState {
    pub(super) kind: EntryKind,
    pub(super) size: u64,
    pub(super) mode: u32,
    pub(super) owner: (u32, u32),
    /// Seconds and nanoseconds.
    pub(super) modified: (i64, u32),
    #[serde(with = "hex_bytes")]
    pub(super) link_target: Vec<u8>,
}

impl EntryState {
    fn of(item: &Item) -> Self {
        Self {
            kind: match item.kind {
                ItemKind::Directory => EntryKind::Directory,
                ItemKind::Symlink => EntryKind::Symlink,
                _ => EntryKind::File,
            },
            size: item.size,
            mode: item.mode,
            owner: (item.uid, item.gid),
            modified: (item.modified.seconds, item.modified.nanos),
            link_target: item.link_target.clone(),
        }
    }
}

/// Reads a target directory without following symbolic links. A missing target is empty.
pub(super) struct TreeReader {
    pub(super) root: Option<ConfinedRoot>,
    to: PathBuf,
}

impl TreeReader {
    pub(super) fn open(to: &Path) -> Result<Self, DirectoryError> {
        let mut reader = Self { root: None, to: to.to_owned() };
        match ConfinedRoot::open(to) {
            Ok(root) => reader.root = Some(root),
            Err(Errno::NOENT) => {}
            Err(error) => return Err(reader.unreadable(b"", error)),
        }
        Ok(reader)
    }

    fn unreadable(&self, path: &[u8], error: impl Into<std::io::Error>) -> DirectoryError {
        DirectoryError::Observe { path: full_path(&self.to, path), source: error.into() }
    }

    /// Returns the state of an entry, or `None` if it does not exist.
    pub(super) fn state(&self, path: &[u8]) -> Result<Option<EntryState>, DirectoryError> {
        let Some(root) = &self.root else { return Ok(None) };
        let (parent, name) = split(path);
        let read = root.open_for_traversal(parent).and_then(|parent| {
            let raw = match path.is_empty() {
                true => rustix::fs::fstat(&parent)?,
                false => rustix::fs::statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW)?,
            };
            let kind = match FileType::from_raw_mode(raw.st_mode) {
                FileType::RegularFile => EntryKind::File,
                FileType::Directory => EntryKind::Directory,
                FileType::Symlink => EntryKind::Symlink,
                _ => EntryKind::Special,
            };
            let link_target = match kind {
                EntryKind::Symlink => {
                    rustix::fs::readlinkat(&parent, name, Vec::new())?.into_bytes()
                }
                _ => Vec::new(),
            };
            let found = crate::stat(&raw);
            Ok(EntryState {
                kind,
                size: found.size,
                mode: found.mode,
                owner: (found.uid, found.gid),
                modified: (found.modified.seconds, found.modified.nanoseconds),
                link_target,
            })
        });
        match read {
            Ok(state) => Ok(Some(state)),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
            Err(error) => Err(self.unreadable(path, error)),
        }
    }

    /// Returns the digest of a file's content, or `None` if it cannot be read.
    pub(super) fn digest(&self, path: &[u8]) -> Option<String> {
        let mut file = self.root.as_ref()?.file(path).ok()?;
        let (mut hasher, mut buffer) = (blake3::Hasher::new(), [0; 1 << 16]);
        loop {
            match file.read(&mut buffer).ok()? {
                0 => return Some(hex::encode(hasher.finalize().as_bytes())),
                length => hasher.update(&buffer[..length]),
            };
        }
    }

    /// Returns the paths of a directory's entries, or `None` if it cannot be listed.
    pub(super) fn children(&self, path: &[u8]) -> Option<Vec<Vec<u8>>> {
        let directory = self.root.as_ref()?.directory(path).ok()?;
        let mut children = Vec::new();
        for entry in rustix::fs::Dir::read_from(&directory).ok()? {
            match entry.ok()?.file_name().to_bytes() {
                b"." | b".." => {}
                name if path.is_empty() => children.push(name.to_vec()),
                name => children.push([path, b"/", name].concat()),
            }
        }
        Some(children)
    }
}

impl TreeChanges {
    /// Inspects the target before the first write. Blocking.
    fn find(to: &Path, plan: &TreePlan, manifest: &Manifest) -> Result<Self, DirectoryError> {
        let to = std::fs::canonicalize(to).or_else(|_| std::path::absolute(to));
        let to = to.map_err(|source| DirectoryError::Observe { path: ".".into(), source })?;
        let reader = TreeReader::open(&to)?;
        let mut entries = BTreeMap::new();
        let mut adjusted = BTreeMap::new();
        for planned in &plan.items {
            let written = EntryState::of(&manifest.items[planned.index]);
            if planned.action.writes() {
                let existed = planned.action == RestoreAction::Overwrite;
                entries.insert(&planned.path[..], (existed, written));
            } else if planned.action == RestoreAction::Adjust {
                adjusted.insert(&planned.path[..], written.mode);
            }
        }
        let mut ancestors = BTreeSet::new();
        for mut path in entries.keys().copied() {
            while !path.is_empty() && ancestors.insert(split(path).0) {
                path = split(path).0;
            }
        }
        ancestors.extend(adjusted.keys().copied());
        let mut directories = Vec::new();
        for path in ancestors {
            match reader.state(path)? {
                Some(previous) if previous.kind == EntryKind::Directory => {
                    let adjusted_mode = adjusted.get(path).copied();
                    directories.push(DirectoryChange {
                        path: path.to_vec(),
                        previous,
                        adjusted_mode,
                    });
                }
                Some(_) => {}
                // The restore also creates the directories that the backup does not list.
                None => {
                    entries.entry(path).or_insert_with(|| (false, EntryState::default()));
                }
            }
        }
        let entries = entries
            .into_iter()
            .map(|(path, (existed, written))| EntryChange { path: path.to_vec(), existed, written })
            .collect();
        let created_ancestors = to.ancestors().skip(1).take_while(|it| !it.exists()).count();
        Ok(Self { to, created_ancestors, entries, directories })
    }

    /// Hashes the files that are as the restore wrote them. Blocking.
    fn digests(&self) -> Result<FileDigests, DirectoryError> {
        let reader = TreeReader::open(&self.to)?;
        let digest = |(index, entry): (usize, &EntryChange)| {
            let (found, written) = (reader.state(&entry.path).ok()??, &entry.written);
            let is_written = (found.kind, found.size) == (EntryKind::File, written.size)
                && found.modified.0.abs_diff(written.modified.0) <= TIME_STEP_SECONDS;
            Some((index, is_written.then(|| reader.digest(&entry.path))??))
        };
        Ok(self.entries.iter().enumerate().filter_map(digest).collect())
    }
}

impl DirectoryRestore<'_> {
    pub(super) async fn record_plan(&self) -> Result<JournalRecord, RestoreError> {
        let (to, plan) = (self.to.clone(), self.plan.clone());
        let manifest = self.point.manifest().clone();
        let find = move || TreeChanges::find(&to, &plan, &manifest);
        let changes = self.point.env().blocking("record a restore", find).await??;
        let needs_safety_file = self.plan.totals.overwrite > 0;
        let destination = Some(changes.to.to_string_lossy().into_owned());
        let mut record =
            JournalRecord { needs_safety_file, destination, ..JournalRecord::default() };
        record.set_index(&changes)?;
        self.recorded.get_or_init(|| Arc::new(changes));
        Ok(record)
    }

    pub(super) async fn record_result(&self) -> Result<Option<JournalRecord>, RestoreError> {
        let Some(changes) = self.recorded.get().cloned() else { return Ok(None) };
        let hash = move || changes.digests();
        let digests = self.point.env().blocking("record a restore", hash).await??;
        let mut record = JournalRecord::default();
        record.set_index(&digests)?;
        Ok(Some(record))
    }
}

/// Encodes a path, which can be any bytes, in hexadecimal.
mod hex_bytes {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hex::encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(text: D) -> Result<Vec<u8>, D::Error> {
        hex::decode(String::deserialize(text)?).map_err(serde::de::Error::custom)
    }
}
