//! File handles and locks of the simulated disk. They refer to its shared state and are invalidated
//! by a crash.

use std::io;
use std::path::PathBuf;

use super::{DiskOperation, SimDisk};
use crate::steps::FileAction;
use storage::disk::{DiskFile, DiskLock};

#[derive(Debug)]
pub(super) struct SimFile {
    pub(super) disk: SimDisk,
    /// The path that the file was opened with, for fault matching and the sync log.
    pub(super) path: PathBuf,
    pub(super) inode: u64,
    /// The disk's crash count when the file was opened. A handle does not survive a crash.
    pub(super) life: u64,
}

impl DiskFile for SimFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.disk.lock();
        state.record_step(FileAction::Write, &self.path, None);
        state.step(DiskOperation::Write, &self.path)?;
        state.check_handle_valid(self.life)?;
        state.write(self.inode, offset, bytes)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.disk.lock();
        state.step(DiskOperation::Read, &self.path)?;
        state.check_handle_valid(self.life)?;
        state.read(self.inode, offset, buffer)
    }

    fn len(&self) -> io::Result<u64> {
        let state = self.disk.lock();
        state.check_handle_valid(self.life)?;
        state.length(self.inode)
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        let mut state = self.disk.lock();
        state.record_step(FileAction::Truncate, &self.path, None);
        state.step(DiskOperation::Write, &self.path)?;
        state.check_handle_valid(self.life)?;
        state.truncate(self.inode, bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.disk.lock();
        state.record_step(FileAction::Sync, &self.path, None);
        state.step_sync(DiskOperation::SyncFile, &self.path, |s| s.forget_file(self.inode))?;
        state.check_handle_valid(self.life)?;
        if state.record_sync(DiskOperation::SyncFile, &self.path) {
            state.sync_file(self.inode);
        }
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }
}

#[derive(Debug)]
pub(super) struct SimLock {
    pub(super) disk: SimDisk,
    pub(super) path: PathBuf,
    pub(super) life: u64,
}

impl DiskLock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        self.disk.lock().release_lock(&self.path, self.life);
    }
}
