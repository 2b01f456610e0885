//! A complete, verified snapshot file, which serves as openraft's snapshot data. It is read in
//! chunks for sending, or as a stream for loading.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::file_format::{self, ParsedSnapshot};
use super::{SnapshotDigest, SnapshotError};
use crate::disk::{Disk, DiskFile};
use crate::raft::types::SnapshotMeta;
use proto_types::{FleetId, lock};

/// A verified snapshot. Clones share the same file, which stays readable after a newer snapshot
/// replaces it. An unpublished snapshot is deleted when its last handle is dropped.
#[derive(Debug, Clone)]
pub struct StoredSnapshot {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    disk: Arc<dyn Disk>,
    file: Box<dyn DiskFile>,
    place: Mutex<SnapshotLocation>,
    meta: SnapshotMeta,
    content_at: u64,
    content_bytes: u64,
    digest: SnapshotDigest,
}

/// The file's current path, and whether it has been published.
#[derive(Debug)]
pub(super) struct SnapshotLocation {
    pub(super) path: PathBuf,
    pub(super) is_published: bool,
}

impl StoredSnapshot {
    /// Opens a file and verifies all of it.
    pub(super) fn verify(
        disk: &Arc<dyn Disk>,
        path: &Path,
        fleet: FleetId,
        is_published: bool,
    ) -> Result<Self, SnapshotError> {
        let file = disk.open(path).map_err(SnapshotError::io("open", path))?;
        let ParsedSnapshot { meta, content_at, content_bytes, digest } =
            file_format::verify(&*file, path, fleet)?;
        let place = Mutex::new(SnapshotLocation { path: path.to_owned(), is_published });
        let disk = Arc::clone(disk);
        let inner = Inner { disk, file, place, meta, content_at, content_bytes, digest };
        Ok(Self { inner: Arc::new(inner) })
    }

    pub fn meta(&self) -> &SnapshotMeta {
        &self.inner.meta
    }

    /// Returns the index of the last entry covered, if any.
    pub fn last_index(&self) -> Option<u64> {
        self.inner.meta.last_log_id.map(|id| id.index)
    }

    /// Returns the content length.
    pub fn content_bytes(&self) -> u64 {
        self.inner.content_bytes
    }

    /// Returns the SHA-256 of the content, which is sent with the snapshot so that the receiver can
    /// verify it.
    pub fn digest(&self) -> SnapshotDigest {
        self.inner.digest
    }

    /// Reads up to `bytes_max` bytes of content at `offset`. Returns fewer only at the end of the
    /// content.
    pub fn read(&self, offset: u64, bytes_max: usize) -> io::Result<Vec<u8>> {
        let left = self.inner.content_bytes.saturating_sub(offset);
        let bytes = usize::try_from(left).unwrap_or(usize::MAX).min(bytes_max);
        let mut chunk = vec![0; bytes];
        let at = self.inner.content_at + offset;
        crate::disk::read_exact_at(&*self.inner.file, at, &mut chunk)?;
        Ok(chunk)
    }

    /// Returns a reader at the start of the content.
    pub fn reader(&self) -> SnapshotReader {
        SnapshotReader { snapshot: self.clone(), at: 0 }
    }

    /// Returns whether the file is in `dir` on `disk`.
    pub(super) fn is_in(&self, disk: &Arc<dyn Disk>, dir: &Path) -> bool {
        let is_same_disk = std::ptr::addr_eq(Arc::as_ptr(disk), Arc::as_ptr(&self.inner.disk));
        is_same_disk && self.place().path.parent() == Some(dir)
    }

    pub(super) fn place(&self) -> MutexGuard<'_, SnapshotLocation> {
        lock(&self.inner.place)
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        let place = self.place.get_mut().unwrap_or_else(PoisonError::into_inner);
        if !place.is_published {
            // If this fails, the file is removed the next time the store is opened.
            let _ = self.disk.remove(&place.path);
        }
    }
}

/// Streams the content of a snapshot.
#[derive(Debug)]
pub struct SnapshotReader {
    snapshot: StoredSnapshot,
    at: u64,
}

impl Read for SnapshotReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let inner = &self.snapshot.inner;
        let left = inner.content_bytes - self.at;
        let bytes = usize::try_from(left).unwrap_or(usize::MAX).min(buffer.len());
        let read = inner.file.read_at(inner.content_at + self.at, &mut buffer[..bytes])?;
        if read == 0 && bytes > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.at += read as u64;
        Ok(read)
    }
}
