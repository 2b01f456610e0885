//! A snapshot that somebody has as a file.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use agent_archive::{Bytes, Flaw, Snapshot};

use super::Spool;

/// Reads a file that others read at the same time.
pub(super) struct FromStart {
    file: Arc<File>,
    at: u64,
}

impl FromStart {
    pub(super) const fn of(file: Arc<File>) -> Self {
        Self { file, at: 0 }
    }
}

impl Read for FromStart {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(into, self.at)?;
        self.at += read as u64;
        Ok(read)
    }
}

struct Whole(Arc<File>);

impl Bytes for Whole {
    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(FromStart::of(self.0.clone())))
    }
}

/// Reads a snapshot to its end. What comes through a pipe waits, sealed, in the temporary directory. Blocking.
///
/// # Errors
/// When it cannot be read, or is not whole.
pub fn open_file(path: &Path) -> Result<Snapshot, Flaw> {
    let mut file = File::open(path).map_err(Flaw::Unreadable)?;
    if file.metadata().map_err(Flaw::Unreadable)?.is_file() {
        return Snapshot::check(Arc::new(Whole(Arc::new(file))));
    }
    let mut spool = Spool::begin(&std::env::temp_dir()).map_err(Flaw::Unreadable)?;
    io::copy(&mut file, &mut spool).map_err(Flaw::Unreadable)?;
    Snapshot::check(spool.finish().map_err(Flaw::Unreadable)?)
}
