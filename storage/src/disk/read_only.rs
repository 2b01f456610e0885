//! Read-only access to the operating system's files.
//!
//! Files are opened for reading, and every write fails as it would on a read-only file system. Code
//! that writes by mistake therefore fails instead of changing data.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::FlockOperation;

use super::real::{RealFile, RealLock};
use super::{Disk, DiskEntry, DiskFile, DiskLock, RealDisk};

/// A read-only variant of [`RealDisk`].
#[derive(Debug, Clone, Copy, Default)]
pub struct ReadOnlyDisk;

fn read_only_error() -> io::Error {
    io::Error::new(io::ErrorKind::ReadOnlyFilesystem, "this directory is opened read-only")
}

impl Disk for ReadOnlyDisk {
    fn create(&self, _path: &Path) -> io::Result<Box<dyn DiskFile>> {
        Err(read_only_error())
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(ReadOnlyFile(RealFile(File::open(path)?))))
    }

    fn rename(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(read_only_error())
    }

    fn remove(&self, _path: &Path) -> io::Result<()> {
        Err(read_only_error())
    }

    fn remove_dir(&self, _path: &Path) -> io::Result<()> {
        Err(read_only_error())
    }

    fn create_dir_all(&self, _path: &Path) -> io::Result<()> {
        Err(read_only_error())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>> {
        RealDisk.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        RealDisk.exists(path)
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_all(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        RealDisk.free_bytes(dir)
    }

    /// Takes a shared lock, which allows other readers but conflicts with a writer's lock. A
    /// missing lock file means that no coordinator has run here, and it is not created.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        match File::open(path) {
            Ok(file) => {
                rustix::fs::flock(&file, FlockOperation::NonBlockingLockShared)?;
                Ok(Box::new(RealLock::holding(file)))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Box::new(NoLock)),
            Err(error) => Err(error),
        }
    }
}

#[derive(Debug)]
struct NoLock;

impl DiskLock for NoLock {}

#[derive(Debug)]
struct ReadOnlyFile(RealFile);

impl DiskFile for ReadOnlyFile {
    fn write_at(&self, _offset: u64, _bytes: &[u8]) -> io::Result<()> {
        Err(read_only_error())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(offset, buffer)
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn truncate(&self, _bytes: u64) -> io::Result<()> {
        Err(read_only_error())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        Ok(())
    }
}
