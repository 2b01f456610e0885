//! Records the changes of a directory restore for `undo`. The overwritten files stay in the safety
//! file, and are not copied.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use backup::restore::{JournalRecord, RestoreAction, RestoreError};
use bundle::{Item, ItemKind, Manifest};
use rustix::fs::{AtFlags, FileType};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::plan::TreePlan;
use super::tree::{TEMPORARY_PREFIX, full_path, temporary_suffix};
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
    /// The previous state of the existing directories whose entries or attributes change.
    pub(super) directories: Vec<DirectoryChange>,
    /// The created and overwritten entries, sorted by path. It must be the last field, because its
    /// elements are appended to the JSON text of the others.
    pub(super) entries: Vec<EntryChange>,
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

    /// Finds the partial files that a killed restore or undo left for these entries.
    pub(super) fn partial_files<'p>(
        &self,
        entries: impl Iterator<Item = &'p [u8]> + Clone,
    ) -> Result<BTreeMap<Vec<u8>, EntryState>, DirectoryError> {
        let mut parents = BTreeSet::new();
        parents.extend(entries.clone().map(|path| split(path).0));
        let children = parents.into_iter().filter_map(|parent| self.children(parent)).flatten();
        let candidates: Vec<Vec<u8>> = children
            .filter(|path| split(path).1.starts_with(TEMPORARY_PREFIX.as_bytes()))
            .collect();
        let entries = entries.filter(|_| !candidates.is_empty());
        let suffixes: HashSet<String> = entries.map(temporary_suffix).collect();
        let mut partial = BTreeMap::new();
        for path in candidates {
            let name = String::from_utf8_lossy(&split(&path).1[TEMPORARY_PREFIX.len()..]);
            if name.split_once('-').is_some_and(|(_, end)| suffixes.contains(end))
                && let Some(found) = self.state(&path)?.filter(|it| it.kind != EntryKind::Directory)
            {
                partial.insert(path, found);
            }
        }
        Ok(partial)
    }
}

/// An element of [`TreeChanges::entries`], in a form that is small enough for a million of them.
pub(super) enum JournaledEntry {
    /// The index of an item in the plan.
    Planned(usize),
    /// The path of a directory that the restore creates although the plan does not write it.
    Ancestor(Box<[u8]>),
}

impl JournaledEntry {
    fn path<'a>(&'a self, plan: &'a TreePlan) -> &'a [u8] {
        match self {
            Self::Planned(at) => &plan.items[*at].path,
            Self::Ancestor(path) => path,
        }
    }
}

/// Inspects the target before the first write, and returns the entries separately. Blocking.
fn find_changes(
    to: &Path,
    plan: &TreePlan,
    manifest: &Manifest,
) -> Result<(TreeChanges, Vec<JournaledEntry>), RestoreError> {
    let to = std::fs::canonicalize(to).or_else(|_| std::path::absolute(to));
    let to = to.map_err(|source| DirectoryError::Observe { path: ".".into(), source })?;
    let reader = TreeReader::open(&to)?;
    let mut entries = Vec::with_capacity(plan.items.len());
    let (mut adjusted, mut ancestors) = (BTreeMap::new(), BTreeSet::new());
    for (at, planned) in plan.items.iter().enumerate() {
        let mut path = &planned.path[..];
        if planned.action.writes() {
            entries.push(JournaledEntry::Planned(at));
            while !path.is_empty() && ancestors.insert(split(path).0) {
                path = split(path).0;
            }
        } else if planned.action == RestoreAction::Adjust {
            adjusted.insert(path, manifest.items[planned.index].mode);
        }
    }
    ancestors.extend(adjusted.keys().copied());
    let mut directories = Vec::new();
    for path in ancestors {
        match reader.state(path)? {
            Some(previous) if previous.kind == EntryKind::Directory => {
                let adjusted_mode = adjusted.get(path).copied();
                directories.push(DirectoryChange { path: path.to_vec(), previous, adjusted_mode });
            }
            Some(_) => {}
            None => entries.push(JournaledEntry::Ancestor(path.into())),
        }
    }
    // The sort is stable, so a directory that the plan writes keeps its planned entry.
    entries.sort_by(|a, b| a.path(plan).cmp(b.path(plan)));
    entries.dedup_by(|a, b| a.path(plan) == b.path(plan));
    let created_ancestors = to.ancestors().skip(1).take_while(|it| !it.exists()).count();
    Ok((TreeChanges { to, created_ancestors, directories, entries: Vec::new() }, entries))
}

impl DirectoryRestore<'_> {
    pub(super) async fn record_plan(&self) -> Result<JournalRecord, RestoreError> {
        let (to, plan) = (self.to.clone(), self.plan.clone());
        let manifest = self.backup.manifest().clone();
        let find = move || find_changes(&to, &plan, &manifest);
        let (changes, entries) = self.backup.env().blocking("record a restore", find).await??;
        let entries = self.recorded.get_or_init(|| Arc::new(entries)).clone();
        let (plan, manifest) = (self.plan.clone(), self.backup.manifest().clone());
        let elements = (0..entries.len()).map(move |index| {
            let (existed, written) = match entries[index] {
                JournaledEntry::Planned(at) => (
                    plan.items[at].action == RestoreAction::Overwrite,
                    EntryState::of(&manifest.items[plan.items[at].index]),
                ),
                JournaledEntry::Ancestor(_) => Default::default(),
            };
            let path = entries[index].path(&plan).to_vec();
            serde_json::to_string(&EntryChange { path, existed, written })
        });
        let close = "]}";
        let open = serde_json::to_string(&changes).map(|it| it.trim_end_matches(close).to_owned());
        Ok(JournalRecord {
            needs_safety_file: self.plan.totals.overwrite > 0,
            destination: Some(changes.to.to_string_lossy().into_owned()),
            ..JournalRecord::of_index_text((open, close), elements)
        })
    }

    /// Records the digest of each file that is as the restore wrote it.
    pub(super) async fn record_result(&self) -> Result<Option<JournalRecord>, RestoreError> {
        let Some(entries) = self.recorded.get().cloned() else { return Ok(None) };
        let (to, plan, digests) = (self.to.clone(), self.plan.clone(), self.digests.clone());
        let manifest = self.backup.manifest().clone();
        let open = move || TreeReader::open(&to);
        let reader = self.backup.env().blocking("record a restore", open).await??;
        let digest = move |at: usize| {
            let (path, item) = (&plan.items[at].path, &manifest.items[plan.items[at].index]);
            item.kind.is_bytes().then_some(())?;
            if let [only] = digests.of(at)
                && let Some(digest) = only.get()
            {
                return Some(digest.to_string());
            }
            let found = reader.state(path).ok()??;
            let is_written = (found.kind, found.size) == (EntryKind::File, item.size)
                && found.modified.0.abs_diff(item.modified.seconds) <= TIME_STEP_SECONDS;
            is_written.then(|| reader.digest(path))?
        };
        let elements = (0..entries.len()).filter_map(move |index| match entries[index] {
            JournaledEntry::Planned(at) => Some(Ok(format!(r#""{index}":"{}""#, digest(at)?))),
            JournaledEntry::Ancestor(_) => None,
        });
        Ok(Some(JournalRecord::of_index_text((Ok("{".to_owned()), "}"), elements)))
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
