//! Manages the directory of Raft snapshot files: finds the newest intact one, publishes new ones
//! and prunes old ones.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use proto_types::lock;

use super::{DamagedSnapshot, SnapshotError, SnapshotWriter, StoredSnapshot};
use crate::data_dir::DataDir;
use crate::disk::{Disk, EntryKind, TEMPORARY_SUFFIX};
use crate::raft::log_store::LogBounds;
use crate::raft::types::SnapshotMeta;

/// Number of snapshots to keep: the newest, and one fallback in case it is damaged.
const SNAPSHOTS_KEPT: usize = 2;
const COPY_BYTES: usize = 1 << 20;
const SUFFIX: &str = ".snap";
const DAMAGED_SUFFIX: &str = ".damaged";

/// A coordinator's Raft snapshots. Clones share the same directory.
#[derive(Debug, Clone)]
pub struct SnapshotStore {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    data_dir: DataDir,
    dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    newest: Option<StoredSnapshot>,
    /// Files quarantined during this or an earlier startup.
    damaged: Vec<DamagedSnapshot>,
    /// Number of the next published file, higher than all earlier ones.
    next_number: u64,
    /// Counter for naming temporary files.
    next_temporary: u64,
}

/// A parsed snapshot file name. The number orders the files. The last covered index is needed only
/// when the file cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SnapshotFileName {
    number: u64,
    last_index: u64,
    path: PathBuf,
}

impl SnapshotStore {
    /// Opens the snapshots in a data directory and verifies the newest one. Damaged files are
    /// quarantined, returned, and listed by [`SnapshotStore::damaged`] from then on. Open the log
    /// first and pass its bounds as `log`.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Unrecoverable`] if no intact snapshot reaches the start of the log,
    /// or if a damaged one covers more than the log, because the node would lose entries that it
    /// acknowledged. Also fails if a file belongs to another fleet or has a newer version.
    pub fn open(
        data_dir: &DataDir,
        log: LogBounds,
    ) -> Result<(Self, Vec<DamagedSnapshot>), SnapshotError> {
        let dir = data_dir.snapshots_dir();
        let exists = data_dir.disk().exists(&dir).map_err(SnapshotError::io("check for", &dir))?;
        if !exists {
            // This directory is created with the data directory, so its absence means that state
            // was deleted.
            return Err(SnapshotError::Unrecoverable { path: dir, source: None });
        }
        let names = published(&**data_dir.disk(), &dir)?;
        let mut next_number = names.last().map_or(1, |name| name.number + 1);
        let mut bad: Vec<(SnapshotFileName, SnapshotError)> = Vec::new();
        let mut newest = None;
        for name in names.into_iter().rev() {
            let fleet = data_dir.identity().fleet;
            match StoredSnapshot::verify(data_dir.disk(), &name.path, fleet, true) {
                Ok(snapshot) => {
                    newest = Some(snapshot);
                    break;
                }
                Err(error @ (SnapshotError::Damaged { .. } | SnapshotError::Meta { .. })) => {
                    bad.push((name, error));
                }
                Err(error) => return Err(error),
            }
        }
        let reaches = newest.as_ref().and_then(StoredSnapshot::last_index);
        let is_behind_log = log.purged.is_some_and(|p| reaches.is_none_or(|r| r < p.index));
        let log_last = log.last.map_or(0, |last| last.index);
        let forgets = bad.iter().any(|(name, _)| name.last_index > log_last);
        if is_behind_log || forgets {
            let (path, source) = match bad.into_iter().next() {
                Some((name, error)) => (name.path, Some(Box::new(error))),
                None => (dir, None),
            };
            return Err(SnapshotError::Unrecoverable { path, source });
        }
        let before = list_quarantined(&**data_dir.disk(), &dir)?;
        // Quarantine only after the checks above. Otherwise the next startup would not see the
        // damaged file.
        let damaged = quarantine(bad, &**data_dir.disk())?;
        remove_with_suffix(&**data_dir.disk(), &dir, TEMPORARY_SUFFIX)?;
        // An earlier process may have died after renaming the file, before syncing the directory or
        // after that sync failed, and the log will be purged based on this file. After a failed
        // sync, the kernel shows the name but never writes it, so rename the file again. The
        // content was synced before the first rename and needs no second sync.
        if let Some(newest) = &newest {
            rename_to(newest, &**data_dir.disk(), path_of(&dir, next_number, newest))?;
            next_number += 1;
        }
        data_dir.disk().sync_dir(&dir).map_err(SnapshotError::io("sync", &dir))?;
        let aside = before.into_iter().chain(damaged.iter().cloned()).collect();
        let state = State { newest, damaged: aside, next_number, next_temporary: 0 };
        let inner = Inner { data_dir: data_dir.clone(), dir, state: Mutex::new(state) };
        Ok((Self { inner: Arc::new(inner) }, damaged))
    }

    /// Returns a stopped coordinator's newest intact snapshot and the errors for any newer damaged
    /// ones, without modifying anything. The caller must check that the log reaches back to the
    /// snapshot.
    ///
    /// Fails if a file belongs to another fleet or has a newer version.
    pub fn inspect(
        data_dir: &DataDir,
    ) -> Result<(Option<StoredSnapshot>, Vec<SnapshotError>), SnapshotError> {
        let mut damaged = Vec::new();
        for name in published(&**data_dir.disk(), &data_dir.snapshots_dir())?.into_iter().rev() {
            match StoredSnapshot::verify(
                data_dir.disk(),
                &name.path,
                data_dir.identity().fleet,
                true,
            ) {
                Ok(snapshot) => return Ok((Some(snapshot), damaged)),
                Err(error @ (SnapshotError::Damaged { .. } | SnapshotError::Meta { .. })) => {
                    damaged.push(error);
                }
                Err(error) => return Err(error),
            }
        }
        Ok((None, damaged))
    }

    /// Returns the newest published snapshot.
    pub fn newest(&self) -> Option<StoredSnapshot> {
        lock(&self.inner.state).newest.clone()
    }

    /// Returns the files quarantined during this or an earlier startup. They are kept until the
    /// caller has reported them, since the next snapshot often follows within a second.
    pub fn damaged(&self) -> Vec<DamagedSnapshot> {
        lock(&self.inner.state).damaged.clone()
    }

    /// Deletes a damaged file after it has been reported. The deletion is not synced, so the file
    /// may reappear after a power loss and be reported again.
    pub fn discard(&self, damaged: &DamagedSnapshot) -> Result<(), SnapshotError> {
        let mut state = lock(&self.inner.state);
        crate::disk::remove_if_exists(&**self.inner.data_dir.disk(), &damaged.path)
            .map_err(SnapshotError::io("remove", &damaged.path))?;
        state.damaged.retain(|other| other.path != damaged.path);
        Ok(())
    }

    /// Starts a snapshot whose content comes from the state machine or the network.
    pub fn writer(&self, meta: &SnapshotMeta) -> Result<SnapshotWriter, SnapshotError> {
        let number = {
            let mut state = lock(&self.inner.state);
            state.next_temporary += 1;
            state.next_temporary
        };
        let path = self.inner.dir.join(format!("writing-{number}{TEMPORARY_SUFFIX}"));
        let fleet = self.inner.data_dir.identity().fleet;
        SnapshotWriter::create(Arc::clone(self.inner.data_dir.disk()), fleet, path, meta)
    }

    /// Durably makes a finished snapshot the node's newest. Only then may the log be purged up to
    /// it.
    ///
    /// A snapshot from another directory is copied. Does nothing if the snapshot is already
    /// published or the newest one covers more.
    ///
    /// # Errors
    /// On an I/O error, the previous snapshot remains the newest, and the log must not be purged
    /// beyond it.
    pub fn publish(&self, snapshot: &StoredSnapshot) -> Result<(), SnapshotError> {
        let disk = self.inner.data_dir.disk();
        if !snapshot.is_in(disk, &self.inner.dir) {
            return self.publish(&self.copy(snapshot)?);
        }
        let mut state = lock(&self.inner.state);
        let covered = state.newest.as_ref().and_then(|newest| newest.meta().last_log_id);
        if snapshot.place().is_published || covered > snapshot.meta().last_log_id {
            return Ok(());
        }
        let path = path_of(&self.inner.dir, state.next_number, snapshot);
        // Consume the number even on failure, so that a name that could not be synced is never
        // reused.
        state.next_number += 1;
        rename_to(snapshot, &**disk, path)?;
        disk.sync_dir(&self.inner.dir).map_err(SnapshotError::io("sync", &self.inner.dir))?;
        // Set this only after the sync. If the sync fails, the file is deleted with its last
        // handle.
        snapshot.place().is_published = true;
        state.newest = Some(snapshot.clone());
        self.prune()
    }

    fn copy(&self, snapshot: &StoredSnapshot) -> Result<StoredSnapshot, SnapshotError> {
        let mut writer = self.writer(snapshot.meta())?;
        let mut at = 0;
        while at < snapshot.content_bytes() {
            let chunk = snapshot
                .read(at, COPY_BYTES)
                .map_err(SnapshotError::io("read", &snapshot.place().path))?;
            writer.write(&chunk)?;
            at += chunk.len() as u64;
        }
        writer.finish(Some(snapshot.digest()))
    }

    fn prune(&self) -> Result<(), SnapshotError> {
        let disk = &**self.inner.data_dir.disk();
        let dir = &self.inner.dir;
        for name in published(disk, dir)?.iter().rev().skip(SNAPSHOTS_KEPT) {
            disk.remove(&name.path).map_err(SnapshotError::io("remove", &name.path))?;
        }
        Ok(())
    }
}

/// Returns the path under which a snapshot is published.
fn path_of(dir: &Path, number: u64, snapshot: &StoredSnapshot) -> PathBuf {
    let last_index = snapshot.last_index().unwrap_or(0);
    dir.join(format!("{number:016x}-{last_index:016x}{SUFFIX}"))
}

/// Renames the snapshot file. The rename is durable only after the directory is synced.
fn rename_to(
    snapshot: &StoredSnapshot,
    disk: &dyn Disk,
    path: PathBuf,
) -> Result<(), SnapshotError> {
    let mut place = snapshot.place();
    disk.rename(&place.path, &path).map_err(SnapshotError::io("rename", &place.path))?;
    place.path = path;
    Ok(())
}

/// Lists the published files, oldest first.
fn published(disk: &dyn Disk, dir: &Path) -> Result<Vec<SnapshotFileName>, SnapshotError> {
    let mut names: Vec<SnapshotFileName> = entries(disk, dir)?
        .into_iter()
        .filter_map(|path| {
            let stem = path.file_name()?.to_str()?.strip_suffix(SUFFIX)?;
            let (number, last_index) = stem.split_once('-')?;
            Some(SnapshotFileName {
                number: u64::from_str_radix(number, 16).ok()?,
                last_index: u64::from_str_radix(last_index, 16).ok()?,
                path: path.clone(),
            })
        })
        .collect();
    names.sort();
    Ok(names)
}

fn entries(disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>, SnapshotError> {
    let entries = disk.list(dir).map_err(SnapshotError::io("list", dir))?;
    Ok(entries
        .into_iter()
        .filter(|entry| entry.kind == EntryKind::File)
        .map(|entry| dir.join(entry.name))
        .collect())
}

fn quarantine(
    bad: Vec<(SnapshotFileName, SnapshotError)>,
    disk: &dyn Disk,
) -> Result<Vec<DamagedSnapshot>, SnapshotError> {
    bad.into_iter()
        .map(|(name, error)| {
            let mut aside = name.path.clone().into_os_string();
            aside.push(DAMAGED_SUFFIX);
            let aside = PathBuf::from(aside);
            disk.rename(&name.path, &aside).map_err(SnapshotError::io("rename", &name.path))?;
            Ok(DamagedSnapshot { path: aside, error: Arc::new(error) })
        })
        .collect()
}

/// Lists files that an earlier startup quarantined and that have not been reported yet.
fn list_quarantined(disk: &dyn Disk, dir: &Path) -> Result<Vec<DamagedSnapshot>, SnapshotError> {
    let aside = entries(disk, dir)?
        .into_iter()
        .filter(|path| path.as_os_str().as_encoded_bytes().ends_with(DAMAGED_SUFFIX.as_bytes()));
    Ok(aside
        .map(|path| {
            let what = "detected during an earlier startup";
            let error = Arc::new(SnapshotError::Damaged { path: path.clone(), what });
            DamagedSnapshot { path, error }
        })
        .collect())
}

fn remove_with_suffix(disk: &dyn Disk, dir: &Path, suffix: &str) -> Result<(), SnapshotError> {
    for path in entries(disk, dir)? {
        if path.as_os_str().as_encoded_bytes().ends_with(suffix.as_bytes()) {
            disk.remove(&path).map_err(SnapshotError::io("remove", &path))?;
        }
    }
    Ok(())
}
