//! An in-memory disk for crash tests and simulations.
//!
//! It tracks written and synced data separately, and [`SimDisk::crash`] discards data according to
//! a [`CrashLoss`]. It can fail any operation, skip a sync while reporting success, run out of
//! space, and corrupt data.
//!
//! It is stricter than most real file systems. A directory entry is durable only after a sync of
//! its directory, and a file's length only after a sync of the file. A failed sync drops its
//! pending changes, like the Linux page cache after an I/O error: readers still see them, but the
//! next sync succeeds without writing them.

mod file;
mod state;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::steps::FileAction;
use file::{SimFile, SimLock};
use proto_types::lock;
use state::SimDiskState;
use storage::disk::{Disk, DiskEntry, DiskFile, DiskLock};

/// A simulated disk. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct SimDisk {
    state: Arc<Mutex<SimDiskState>>,
}

/// The data that a crash loses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashLoss {
    /// Nothing is lost. The process was killed, but the kernel keeps all its writes.
    Nothing,
    /// All unsynced data is lost, as in a power failure.
    Unsynced,
    /// A power failure with a torn write. Of each file's unsynced writes, all but the last survive,
    /// and the last survives in part. Unsynced directory entries are lost.
    TornLastWrite {
        /// Number of bytes of the last write that survive.
        kept_bytes: usize,
    },
}

/// The kind of operation that an injected fault applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskOperation {
    /// Creating a file or directory.
    Create,
    /// Opening a file.
    Open,
    /// Writing or truncating.
    Write,
    /// Reading.
    Read,
    /// Renaming.
    Rename,
    /// Removing.
    Remove,
    /// Syncing a file.
    SyncFile,
    /// Syncing a directory.
    SyncDir,
    /// Syncing the file system.
    SyncAll,
}

/// A record of one requested sync.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SyncCall {
    /// The operation's number (see [`SimDisk::operations`]).
    pub number: u64,
    /// The kind of sync.
    pub operation: DiskOperation,
    /// The synced path.
    pub path: PathBuf,
    /// The label that was set with [`SimDisk::label`] at the time.
    pub during: &'static str,
}

impl SimDisk {
    /// Creates an empty disk with unlimited capacity.
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a power failure or a killed process, losing data as `loss` specifies. Existing
    /// handles and locks become invalid, and path faults are cleared.
    pub fn crash(&self, loss: CrashLoss) {
        self.lock().crash(loss);
    }

    /// Makes the operation with this number and all later ones fail until the next crash, as if the
    /// power failed just before it. Numbers start at 1 when the disk is created; see
    /// [`SimDisk::operations`].
    pub fn fail_from(&self, number: u64) {
        self.lock().fail_from = Some(number);
    }

    /// Returns the number of modifying or syncing operations since the disk was created.
    pub fn operations(&self) -> u64 {
        self.lock().operations
    }

    /// Makes the next `times` operations of this kind fail on paths that contain `fragment`. A sync
    /// that fails this way drops its pending changes.
    pub fn fail_path(
        &self,
        operation: DiskOperation,
        fragment: &str,
        kind: io::ErrorKind,
        times: u64,
    ) {
        self.lock().add_fault(operation, fragment, kind, times);
    }

    /// Kills the process just before its next operation of this kind on a path that contains
    /// `fragment`. That operation and all later ones fail until [`SimDisk::crash`].
    pub fn kill_at(&self, operation: DiskOperation, fragment: &str) {
        self.lock().kill_at = Some((operation, fragment.to_owned()));
    }

    /// Cancels the faults from [`SimDisk::fail_path`] and [`SimDisk::kill_at`] that have not
    /// triggered yet.
    pub fn clear_faults(&self) {
        let mut state = self.lock();
        state.faults.clear();
        state.kill_at = None;
    }

    /// Makes the sync with this index report success without doing anything. Syncs of all kinds are
    /// counted from 0, since the disk was created.
    pub fn ignore_sync(&self, number: usize) {
        self.lock().ignored_sync = Some(number);
    }

    /// Sets the label for subsequent syncs, to distinguish syncs of the same path.
    pub fn label(&self, during: &'static str) {
        self.lock().during = during;
    }

    /// Returns all syncs so far, in order.
    pub fn syncs(&self) -> Vec<SyncCall> {
        self.lock().syncs.clone()
    }

    /// Returns the names of all steps so far ([`crate::steps`]).
    pub fn steps(&self) -> BTreeSet<String> {
        self.lock().steps.clone()
    }

    /// Limits the total size of all files. Writes beyond it fail with `StorageFull`.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.lock().capacity = bytes;
    }

    /// Flips one bit of a file, both on the disk and in the cache. Fails with `NotFound` if the
    /// file does not exist, or `UnexpectedEof` if it is too short.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) -> io::Result<()> {
        self.lock().corrupt(path, |content| {
            let at = usize::try_from(offset).map_err(io::Error::other)?;
            let byte = content.get_mut(at).ok_or(io::ErrorKind::UnexpectedEof)?;
            *byte ^= 1 << (bit % 8);
            Ok(())
        })
    }

    /// Replaces a file's contents, both on the disk and in the cache. Fails with `NotFound` if the
    /// file does not exist.
    pub fn overwrite(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.lock().corrupt(path, |old| {
            *old = content.to_vec();
            Ok(())
        })
    }

    /// Returns a file's contents as readers currently see them. Fails with `NotFound` if the file
    /// does not exist.
    pub fn content(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.lock().content(path)
    }

    /// Returns the paths of all currently visible files, sorted.
    pub fn files(&self) -> Vec<PathBuf> {
        self.lock().files()
    }

    /// Returns an independent copy with the same contents, all durable, and no faults.
    pub fn fork(&self) -> Self {
        Self { state: Arc::new(Mutex::new(self.lock().fork())) }
    }

    fn lock(&self) -> MutexGuard<'_, SimDiskState> {
        lock(&self.state)
    }
}

impl Disk for SimDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut state = self.lock();
        state.record_step(FileAction::Create, path, None);
        state.step(DiskOperation::Create, path)?;
        let (inode, life) = state.create(path)?;
        Ok(Box::new(SimFile { disk: self.clone(), path: path.to_owned(), inode, life }))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut state = self.lock();
        state.step(DiskOperation::Open, path)?;
        let (inode, life) = state.open(path)?;
        Ok(Box::new(SimFile { disk: self.clone(), path: path.to_owned(), inode, life }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.record_step(FileAction::Rename, from, Some(to));
        state.step(DiskOperation::Rename, from)?;
        state.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.record_step(FileAction::Remove, path, None);
        state.step(DiskOperation::Remove, path)?;
        state.remove(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.step(DiskOperation::Remove, path)?;
        state.remove_dir(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.record_step(FileAction::MakeDirectory, path, None);
        state.step(DiskOperation::Create, path)?;
        state.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>> {
        let mut state = self.lock();
        state.step(DiskOperation::Read, dir)?;
        state.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let mut state = self.lock();
        state.step(DiskOperation::Read, path)?;
        Ok(state.exists(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.record_step(FileAction::SyncDirectory, dir, None);
        state.step_sync(DiskOperation::SyncDir, dir, |state| state.forget_dir(dir))?;
        if state.record_sync(DiskOperation::SyncDir, dir) { state.sync_dir(dir) } else { Ok(()) }
    }

    fn sync_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.record_step(FileAction::SyncFileSystem, dir, None);
        state.step_sync(DiskOperation::SyncAll, dir, SimDiskState::forget_all)?;
        if state.record_sync(DiskOperation::SyncAll, dir) {
            state.sync_all();
        }
        Ok(())
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let mut state = self.lock();
        state.step(DiskOperation::Read, dir)?;
        Ok(state.free_bytes())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let mut state = Self::lock(self);
        state.step(DiskOperation::Open, path)?;
        let life = state.take_lock(path)?;
        Ok(Box::new(SimLock { disk: self.clone(), path: path.to_owned(), life }))
    }
}

#[cfg(test)]
mod tests;
