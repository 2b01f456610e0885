//! Writes a Raft snapshot that was built locally or received from the leader. The file keeps a
//! temporary name until it is complete, synced and verified.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;

use proto_types::{FleetId, Sha256};

use super::{SnapshotDigest, SnapshotError, StoredSnapshot, file_format};
use crate::disk::{Disk, DiskFile};
use crate::raft::types::SnapshotMeta;

/// Size of the buffer that batches small writes.
const BUFFER_BYTES: usize = 256 << 10;

/// Writes a snapshot. Add content with [`SnapshotWriter::write`] or [`std::io::Write`], then call
/// [`SnapshotWriter::finish`]. Dropping an unfinished writer deletes the file.
#[derive(Debug)]
pub struct SnapshotWriter {
    disk: Arc<dyn Disk>,
    fleet: FleetId,
    path: PathBuf,
    /// Taken by `finish`.
    file: Option<Box<dyn DiskFile>>,
    at: u64,
    content_at: u64,
    buffer: Vec<u8>,
    hash: Sha256,
}

impl SnapshotWriter {
    pub(super) fn create(
        disk: Arc<dyn Disk>,
        fleet: FleetId,
        path: PathBuf,
        meta: &SnapshotMeta,
    ) -> Result<Self, SnapshotError> {
        let file = disk.create(&path).map_err(SnapshotError::io("create", &path))?;
        let header = file_format::header(meta, fleet);
        let mut writer = Self {
            disk,
            fleet,
            path,
            file: Some(file),
            at: 0,
            content_at: header.len() as u64,
            buffer: Vec::with_capacity(BUFFER_BYTES),
            hash: Sha256::new(),
        };
        writer.put(&header)?;
        Ok(writer)
    }

    /// Returns the number of content bytes written so far.
    pub fn content_bytes(&self) -> u64 {
        self.at + self.buffer.len() as u64 - self.content_at
    }

    /// Appends to the content.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.hash.update(bytes);
        self.put(bytes)
    }

    /// Writes the trailer, syncs the file and verifies it by reading it back. The result becomes
    /// the node's snapshot only after [`super::SnapshotStore::publish`].
    ///
    /// # Errors
    /// Returns [`SnapshotError::WrongDigest`] if the digest differs from `expected`, and
    /// [`SnapshotError::Damaged`] if verification fails.
    pub fn finish(
        mut self,
        expected: Option<SnapshotDigest>,
    ) -> Result<StoredSnapshot, SnapshotError> {
        let digest = SnapshotDigest(std::mem::take(&mut self.hash).finalize());
        if let Some(expected) = expected
            && expected != digest
        {
            return Err(SnapshotError::WrongDigest { found: digest, expected });
        }
        let trailer = file_format::trailer(self.content_bytes(), digest);
        self.put(&trailer)?;
        self.flush_buffer()?;
        if let Some(file) = &self.file {
            file.sync_all().map_err(SnapshotError::io("sync", &self.path))?;
        }
        let stored = StoredSnapshot::verify(&self.disk, &self.path, self.fleet, false)?;
        // The returned snapshot is now responsible for removing the file.
        self.file = None;
        Ok(stored)
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        if self.buffer.len() + bytes.len() > BUFFER_BYTES {
            self.flush_buffer()?;
        }
        if bytes.len() >= BUFFER_BYTES {
            return self.write_through(bytes);
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    fn flush_buffer(&mut self) -> Result<(), SnapshotError> {
        let mut buffer = std::mem::take(&mut self.buffer);
        let result = self.write_through(&buffer);
        buffer.clear();
        self.buffer = buffer;
        result
    }

    fn write_through(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        if let Some(file) = &self.file {
            file.write_at(self.at, bytes).map_err(SnapshotError::io("write", &self.path))?;
        }
        self.at += bytes.len() as u64;
        Ok(())
    }
}

impl Write for SnapshotWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match Self::write(self, bytes) {
            Ok(()) => Ok(bytes.len()),
            Err(SnapshotError::Io { source, .. }) => Err(source),
            Err(other) => Err(io::Error::other(other)),
        }
    }

    /// Does nothing. Only `finish` makes the data durable.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        if self.file.is_some() {
            // If this fails, the file is removed the next time the store is opened.
            let _ = self.disk.remove(&self.path);
        }
    }
}
