//! Opens a Vault or Consul snapshot from a local file or a pipe.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use proto::input_file::InputLimit;
use vault_format::{ArchiveError, Snapshot, SnapshotBytes};

use super::Spool;

/// Limits the temporary disk space that a snapshot from a pipe can use.
const PIPED_BYTES_MAX: usize = 64 << 30;

/// Reads a shared file from the start, independently of concurrent readers.
pub(super) struct SharedFileReader {
    file: Arc<File>,
    at: u64,
}

impl SharedFileReader {
    pub(super) const fn of(file: Arc<File>) -> Self {
        Self { file, at: 0 }
    }
}

impl Read for SharedFileReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(into, self.at)?;
        self.at += read as u64;
        Ok(read)
    }
}

struct SnapshotFileBytes(Arc<File>);

impl SnapshotBytes for SnapshotFileBytes {
    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(SharedFileReader::of(self.0.clone())))
    }
}

/// Copies everything that is read into a spool.
struct SpoolingReader {
    from: io::Take<File>,
    spool: Spool,
}

impl Read for SpoolingReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(into)?;
        self.spool.write_all(&into[..read])?;
        Ok(read)
    }
}

/// Reads and validates a snapshot. Input from a pipe is spooled, encrypted, to the temporary
/// directory. Blocking.
pub fn open_file(path: &Path) -> Result<Snapshot, ArchiveError> {
    let file = File::open(path).map_err(ArchiveError::Unreadable)?;
    if file.metadata().map_err(ArchiveError::Unreadable)?.is_file() {
        return Snapshot::check(Arc::new(SnapshotFileBytes(Arc::new(file))));
    }
    let spool = Spool::begin(&std::env::temp_dir()).map_err(ArchiveError::Unreadable)?;
    let mut input = SpoolingReader { from: file.take(PIPED_BYTES_MAX as u64), spool };
    // Validate while reading, so that invalid input is rejected before it fills the disk.
    let checked = Snapshot::check_archive(&mut input);
    if input.from.limit() == 0 {
        let limit = InputLimit::new(PIPED_BYTES_MAX, "a snapshot from a pipe");
        return Err(ArchiveError::Unreadable(limit.exceeded()));
    }
    checked?;
    Snapshot::check(input.spool.finish().map_err(ArchiveError::Unreadable)?)
}
