//! The [`Disk`] implementation for the operating system. It uses `std` for path operations and
//! syncs, and rustix for flock and free space.
//!
//! Sync durations are measured here, because only this implementation takes real time.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use rustix::fs::FlockOperation;

use super::{Disk, DiskEntry, DiskFile, DiskLock, EntryKind, platform};

/// Name of the histogram of sync durations in seconds, by `kind` (`data`, `file`, `directory`,
/// `filesystem`).
pub const METRIC_SYNC_SECONDS: &str = "strongroom_disk_sync_seconds";

/// The operating system's file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(path)?;
        Ok(Box::new(RealFile(file)))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(RealFile(OpenOptions::new().read(true).write(true).open(path)?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_dir(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        std::fs::create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>> {
        let mut entries = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            let metadata = match entry.metadata() {
                Ok(metadata) => metadata,
                // The entry was removed between the two calls.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            let (kind, bytes) = if metadata.is_file() {
                (EntryKind::File, metadata.len())
            } else if metadata.is_dir() {
                (EntryKind::Directory, 0)
            } else {
                (EntryKind::Other, 0)
            };
            entries.push(DiskEntry { name: entry.file_name(), kind, bytes });
        }
        entries.sort();
        Ok(entries)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = File::open(dir)?;
        measured("directory", || dir.sync_all())
    }

    fn sync_all(&self, dir: &Path) -> io::Result<()> {
        let dir = File::open(dir)?;
        measured("filesystem", || platform::sync_file_system(&dir))
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(dir)?;
        // Free bytes are useless when inodes are nearly exhausted. Some file systems do not report
        // inodes.
        let has_files_left = stat.f_files == 0 || stat.f_favail > stat.f_files / 100;
        Ok(if has_files_left { stat.f_bavail.saturating_mul(stat.f_frsize) } else { 0 })
    }

    fn size_bytes(&self, dir: &Path) -> io::Result<Option<u64>> {
        let stat = rustix::fs::statvfs(dir)?;
        Ok((stat.f_blocks > 0).then(|| stat.f_blocks.saturating_mul(stat.f_frsize)))
    }

    fn free_files(&self, dir: &Path) -> io::Result<Option<u64>> {
        let stat = rustix::fs::statvfs(dir)?;
        Ok((stat.f_files > 0).then_some(stat.f_favail))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Box::new(RealLock::holding(file)))
    }
}

#[derive(Debug)]
pub(super) struct RealFile(pub(super) File);

impl DiskFile for RealFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        match rustix::fs::fallocate(&self.0, rustix::fs::FallocateFlags::empty(), 0, bytes) {
            // Not every file system supports `fallocate`.
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => {
                super::write_zeros(self, 0, bytes)
            }
            done => Ok(done?),
        }
    }

    fn evict_from_cache(&self) {
        platform::evict_from_cache(&self.0);
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.read_at(buffer, offset) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                other => return other,
            }
        }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        measured("data", || self.0.sync_data())
    }

    fn sync_all(&self) -> io::Result<()> {
        measured("file", || self.0.sync_all())
    }
}

/// An `flock` that is released on drop.
#[derive(Debug)]
pub(super) struct RealLock(File);

impl RealLock {
    pub(super) const fn holding(file: File) -> Self {
        Self(file)
    }
}

impl DiskLock for RealLock {}

impl Drop for RealLock {
    fn drop(&mut self) {
        // Closing the file is not enough while a child process that is starting has a copy of it.
        let _ = rustix::fs::flock(&self.0, FlockOperation::Unlock);
    }
}

fn measured(kind: &'static str, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let start = Instant::now();
    let result = sync();
    metrics::histogram!(METRIC_SYNC_SECONDS, "kind" => kind).record(start.elapsed().as_secs_f64());
    result
}
