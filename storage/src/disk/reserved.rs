//! Reserves disk space with placeholder files in the data directory, so that other programs cannot
//! use it.
//!
//! When a write, a file creation or a rename fails on a full disk, one placeholder is removed and
//! the operation is retried, until none is left.
//!
//! These retries are safe, because the operation either never started or is repeated in full. A
//! sync is never retried, regardless of its error.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{Disk, DiskEntry, DiskFile, DiskLock, is_no_space, remove_if_exists};

/// Number of placeholder files. Each also reserves an inode.
const PLACEHOLDER_COUNT: u64 = 16;
/// Name prefix of the placeholder files, followed by a number.
const PLACEHOLDER_PREFIX: &str = "RESERVE-";

/// A disk with reserved space for its writers. Clones share the reserve.
#[derive(Debug, Clone)]
pub struct ReservedDisk {
    inner: Arc<DiskReserve>,
}

#[derive(Debug)]
struct DiskReserve {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    piece_bytes: u64,
    /// Set if the last operation that needed space failed with the reserve exhausted.
    is_out_of_room: AtomicBool,
}

impl ReservedDisk {
    /// Creates a disk that reserves `bytes` in `dir` once [`ReservedDisk::replenish`] is called.
    /// Existing placeholders can be used from the first write.
    pub fn new(disk: Arc<dyn Disk>, dir: &Path, bytes: u64) -> Self {
        let (dir, piece_bytes) = (dir.to_owned(), bytes / PLACEHOLDER_COUNT);
        let is_out_of_room = AtomicBool::new(false);
        Self { inner: Arc::new(DiskReserve { disk, dir, piece_bytes, is_out_of_room }) }
    }

    /// Returns the directory that contains the placeholders.
    pub fn dir(&self) -> &Path {
        &self.inner.dir
    }

    /// Returns `true` if a write has failed on a full disk and none has succeeded since.
    pub fn is_out_of_space(&self) -> bool {
        self.inner.is_out_of_room.load(Ordering::Relaxed)
    }

    /// Records that a writer that bypasses this disk ran out of space, and releases part of the
    /// reserve for its next attempt.
    pub fn note_full(&self) {
        let _ = self.release_one();
        self.inner.is_out_of_room.store(true, Ordering::Relaxed);
    }

    /// Replenishes the reserve, as long as `spare_bytes` remain free. It needs no sync, because
    /// placeholders lost in a crash are recreated.
    pub fn replenish(&self, spare_bytes: u64) -> io::Result<()> {
        let DiskReserve { disk, dir, piece_bytes, .. } = &*self.inner;
        let existing = disk.list(dir)?;
        for number in 0..PLACEHOLDER_COUNT {
            let path = self.inner.placeholder_path(number);
            let found = existing.iter().find(|entry| path.ends_with(&entry.name));
            if found.is_some_and(|entry| entry.bytes == *piece_bytes) {
                continue;
            }
            // The placeholder was truncated by a crash, or created with a different config.
            if found.is_some() {
                disk.remove(&path)?;
            }
            if *piece_bytes == 0 {
                continue;
            }
            if disk.free_bytes(dir)? < spare_bytes.saturating_add(*piece_bytes) {
                return Ok(());
            }
            let taken = disk.create(&path).and_then(|file| file.allocate(*piece_bytes));
            if let Err(error) = taken {
                remove_if_exists(&**disk, &path)?;
                return if is_no_space(&error) { Ok(()) } else { Err(error) };
            }
        }
        Ok(())
    }

    /// Releases one placeholder for a writer that ran out of space. Returns `false` if none is
    /// left.
    pub fn release_one(&self) -> bool {
        self.inner.release_one()
    }
}

impl DiskReserve {
    fn placeholder_path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("{PLACEHOLDER_PREFIX}{number:02}"))
    }

    fn release_one(&self) -> bool {
        (0..PLACEHOLDER_COUNT)
            .rev()
            .any(|number| self.disk.remove(&self.placeholder_path(number)).is_ok())
    }

    /// Runs an operation, releasing placeholders and retrying while the disk is full.
    fn with_reserve<T>(&self, mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        loop {
            match operation() {
                Err(error) if is_no_space(&error) => {
                    if !self.release_one() {
                        self.is_out_of_room.store(true, Ordering::Relaxed);
                        return Err(error);
                    }
                }
                Ok(done) => {
                    self.is_out_of_room.store(false, Ordering::Relaxed);
                    return Ok(done);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Records a sync that failed on a full disk. It is not retried.
    fn check_sync(&self, result: io::Result<()>) -> io::Result<()> {
        result.inspect_err(|error| {
            if is_no_space(error) {
                self.is_out_of_room.store(true, Ordering::Relaxed);
            }
        })
    }

    fn file(self: &Arc<Self>, file: Box<dyn DiskFile>) -> Box<dyn DiskFile> {
        Box::new(ReservedFile { file, room: Arc::clone(self) })
    }
}

impl Disk for ReservedDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = self.inner.with_reserve(|| self.inner.disk.create(path))?;
        Ok(self.inner.file(file))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        Ok(self.inner.file(self.inner.disk.open(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.with_reserve(|| self.inner.disk.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.disk.remove(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.disk.remove_dir(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner.with_reserve(|| self.inner.disk.create_dir_all(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>> {
        self.inner.disk.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.disk.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.check_sync(self.inner.disk.sync_dir(dir))
    }

    fn sync_all(&self, dir: &Path) -> io::Result<()> {
        self.inner.check_sync(self.inner.disk.sync_all(dir))
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.inner.disk.free_bytes(dir)
    }

    fn size_bytes(&self, dir: &Path) -> io::Result<Option<u64>> {
        self.inner.disk.size_bytes(dir)
    }

    fn free_files(&self, dir: &Path) -> io::Result<Option<u64>> {
        self.inner.disk.free_files(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.inner.with_reserve(|| self.inner.disk.lock(path))
    }
}

#[derive(Debug)]
struct ReservedFile {
    file: Box<dyn DiskFile>,
    room: Arc<DiskReserve>,
}

impl DiskFile for ReservedFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.room.with_reserve(|| self.file.write_at(offset, bytes))
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.room.with_reserve(|| self.file.allocate(bytes))
    }

    fn evict_from_cache(&self) {
        self.file.evict_from_cache();
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(offset, buffer)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.room.with_reserve(|| self.file.truncate(bytes))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.room.check_sync(self.file.sync_data())
    }

    fn sync_all(&self) -> io::Result<()> {
        self.room.check_sync(self.file.sync_all())
    }
}
