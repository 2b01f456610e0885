//! The injectable file system abstraction. All durable file I/O in this crate goes through
//! [`Disk`].
//!
//! - [`RealDisk`] uses the operating system.
//! - [`ReadOnlyDisk`] does the same but rejects writes.
//! - [`ReservedDisk`] reserves space that other programs cannot use.
//! - `SimDisk`, in the `storage-testing` package, loses unsynced data in a simulated crash.
//!
//! This layer is deliberately unaware of file formats and leaves error handling and retries to the
//! caller.

mod platform;
mod read_only;
mod real;
mod reserved;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fmt, io};

pub use read_only::ReadOnlyDisk;
pub use real::{METRIC_SYNC_SECONDS, RealDisk};
pub use reserved::ReservedDisk;

/// A real or simulated file system. Paths may be absolute or relative to the working directory. All
/// callers in this crate use paths under one directory.
pub trait Disk: Send + Sync + fmt::Debug + 'static {
    /// Creates an empty file and opens it for reading and writing. Fails with `AlreadyExists` if
    /// the path exists.
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;

    /// Opens an existing file for reading and writing. Fails with `NotFound` if it does not exist.
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;

    /// Renames a file, replacing any file at `to`. The rename is durable only after
    /// [`Disk::sync_dir`] on both directories.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file, or fails with `NotFound`. The removal is durable only after
    /// [`Disk::sync_dir`].
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes an empty directory. The removal is durable only after [`Disk::sync_dir`].
    fn remove_dir(&self, path: &Path) -> io::Result<()>;

    /// Creates a directory and its parents, unless they exist. They are durable only after
    /// [`Disk::sync_dir`] on every parent that gained an entry.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Lists a directory's entries in sorted order. Fails with `NotFound` if it does not exist.
    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>>;

    /// Returns `true` if the path exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Flushes a directory's entries to stable storage. After an error, the state of earlier
    /// changes is unknown.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Flushes the whole file system that contains `dir` to stable storage, including data that a
    /// crashed process wrote but did not sync.
    fn sync_all(&self, dir: &Path) -> io::Result<()>;

    /// Returns the number of bytes that an unprivileged process can still write under `dir`.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;

    /// Returns the size of the file system that contains `dir`, if it reports one.
    fn size_bytes(&self, _dir: &Path) -> io::Result<Option<u64>> {
        Ok(None)
    }

    /// Returns the number of files that an unprivileged process can still create under `dir`, if
    /// the file system reports it.
    fn free_files(&self, _dir: &Path) -> io::Result<Option<u64>> {
        Ok(None)
    }

    /// Takes an exclusive lock on a file, creating the file if needed. The lock is held until the
    /// guard is dropped or the process exits.
    ///
    /// # Errors
    /// Fails with `WouldBlock` if another process or guard holds the lock.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>>;
}

/// An open file. All I/O uses absolute offsets instead of a cursor, so readers and the writer can
/// share one handle.
pub trait DiskFile: Send + Sync + fmt::Debug {
    /// Writes all bytes at an offset, growing the file as needed. On failure, some of the bytes may
    /// have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Sets a new file's length and allocates its space, so that writes within it cannot fail on a
    /// full disk. On failure, some of the space may have been allocated.
    fn allocate(&self, bytes: u64) -> io::Result<()> {
        write_zeros(self, 0, bytes)
    }

    /// Evicts the file from the page cache: drops clean pages and starts writing dirty ones in the
    /// background, which shortens a later sync. This is only a hint and guarantees no durability.
    fn evict_from_cache(&self) {}

    /// Reads at an offset. Returns fewer bytes than requested only at the end of the file.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// Returns the length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Returns `true` if the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Sets the length. Added bytes are zero.
    fn truncate(&self, bytes: u64) -> io::Result<()>;

    /// Flushes the contents and length to stable storage (fdatasync).
    ///
    /// # Errors
    /// After an error, the state of earlier writes is unknown. The kernel may have dropped the
    /// dirty pages, so a successful retry must not be trusted.
    fn sync_data(&self) -> io::Result<()>;

    /// Flushes the contents and all metadata to stable storage (fsync). Errors have the same
    /// meaning as for [`DiskFile::sync_data`].
    fn sync_all(&self) -> io::Result<()>;
}

/// An exclusive lock that is released on drop.
pub trait DiskLock: Send + Sync + fmt::Debug {}

/// A directory entry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DiskEntry {
    /// The file name, without its directory.
    pub name: OsString,
    /// The type of the entry.
    pub kind: EntryKind,
    /// Length in bytes, or 0 if the entry is not a regular file.
    pub bytes: u64,
}

/// The type of a directory entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryKind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// Any other type. This crate never creates one.
    Other,
}

/// Writes zeros from offset `from` to offset `to`. On failure, some may have been written.
pub(crate) fn write_zeros<F: DiskFile + ?Sized>(file: &F, from: u64, to: u64) -> io::Result<()> {
    const CHUNK_BYTES: usize = 1 << 20;
    let zeros =
        vec![0; usize::try_from(to.saturating_sub(from)).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES)];
    let mut at = from;
    while at < to {
        let chunk = usize::try_from(to - at).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
        file.write_at(at, &zeros[..chunk])?;
        at += chunk as u64;
    }
    Ok(())
}

/// Fills `buffer` from `offset`. Fails with `UnexpectedEof` if the file is too short.
pub fn read_exact_at(file: &dyn DiskFile, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    let mut done = 0;
    while done < buffer.len() {
        match file.read_at(offset + done as u64, &mut buffer[done..])? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read => done += read,
        }
    }
    Ok(())
}

/// Reads a whole file.
pub fn read_file(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path)?;
    let bytes = usize::try_from(file.len()?).map_err(io::Error::other)?;
    let mut content = vec![0; bytes];
    read_exact_at(&*file, 0, &mut content)?;
    Ok(content)
}

/// Atomically replaces a small file: writes and syncs a temporary file, renames it, and syncs the
/// directory. After a crash, the file has either its old or its new contents.
///
/// # Errors
/// On failure, the file has its old contents, or new contents that are not yet durable.
pub fn replace_file(disk: &dyn Disk, path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = temporary_name(path);
    remove_if_exists(disk, &temporary)?;
    let file = disk.create(&temporary)?;
    file.write_at(0, content)?;
    file.sync_all()?;
    drop(file);
    disk.rename(&temporary, path)?;
    disk.sync_dir(parent(path))
}

/// Removes a file if it exists.
pub fn remove_if_exists(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Returns the temporary path under which a file is written before it is renamed.
pub(crate) fn temporary_name(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(TEMPORARY_SUFFIX);
    PathBuf::from(name)
}

/// Suffix of incomplete files. Their owner removes them on open.
pub(crate) const TEMPORARY_SUFFIX: &str = ".tmp";

/// Returns a path's parent, or `.` if it has none.
pub(crate) fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Returns `true` if the error means that the disk is full or a quota is exceeded.
pub fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns `true` if the process or the system has reached its open file limit (`EMFILE` or
/// `ENFILE`).
pub fn is_too_many_files(error: &io::Error) -> bool {
    const NUMBERS: [i32; 2] = [23, 24];
    error.raw_os_error().is_some_and(|number| NUMBERS.contains(&number))
}
