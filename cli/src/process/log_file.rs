//! Log output to standard error, with support for log rotation. If standard error is a file that
//! has been renamed, the process can reopen the original path on request.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{OnceLock, PoisonError, RwLock};

use super::platform::STDERR_PATH;

/// The file that standard error referred to at startup.
#[derive(Debug)]
struct LogFile {
    path: PathBuf,
    /// The reopened file, which replaces standard error.
    newer: RwLock<Option<File>>,
}

static LOG: OnceLock<Option<LogFile>> = OnceLock::new();

/// The result of reopening the log.
#[derive(Debug, PartialEq, Eq)]
pub enum ReopenOutcome {
    /// Standard error is not a named file.
    NoFile,
    /// The file has not been rotated.
    Same,
    /// A new file was opened.
    Reopened,
}

/// Records the path of standard error. Call this before anything is logged.
pub fn init() {
    LOG.get_or_init(|| {
        let path = std::fs::read_link(STDERR_PATH).ok()?;
        // Deleted files, pipes and terminals cannot be reopened.
        let is_named =
            std::fs::metadata(STDERR_PATH).is_ok_and(|own| own.is_file() && is_same(&own, &path));
        is_named.then(|| LogFile { path, newer: RwLock::default() })
    });
}

fn is_same(own: &Metadata, path: &Path) -> bool {
    std::fs::metadata(path).is_ok_and(|at| (at.dev(), at.ino()) == (own.dev(), own.ino()))
}

/// Opens a new log file if the current one has been renamed or deleted. On failure, the current
/// file stays in use.
pub fn reopen() -> io::Result<ReopenOutcome> {
    match LOG.get().and_then(Option::as_ref) {
        None => Ok(ReopenOutcome::NoFile),
        Some(log) => log.reopen(&std::fs::metadata(STDERR_PATH)?),
    }
}

impl LogFile {
    fn reopen(&self, first: &Metadata) -> io::Result<ReopenOutcome> {
        let mut newer = self.newer.write().unwrap_or_else(PoisonError::into_inner);
        let now = newer.as_ref().map(File::metadata).transpose()?;
        if is_same(now.as_ref().unwrap_or(first), &self.path) {
            return Ok(ReopenOutcome::Same);
        }
        let mut options = OpenOptions::new();
        options.create(true).append(true).mode(first.mode() & 0o777);
        *newer = Some(options.open(&self.path)?);
        Ok(ReopenOutcome::Reopened)
    }
}

/// A writer for the log. Unlike `eprintln!`, it does not panic if the destination is gone, such as
/// a closed terminal.
#[derive(Debug, Clone, Copy, Default)]
pub struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let newer = LOG.get().and_then(Option::as_ref).map(|log| log.newer.read());
        let newer = newer.map(|newer| newer.unwrap_or_else(PoisonError::into_inner));
        match newer.as_deref().and_then(Option::as_ref) {
            Some(mut file) => file.write(bytes),
            None => io::stderr().write(bytes),
        }
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_is_reopened_after_rotation() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let first = File::create(&path).unwrap().metadata().unwrap();
        let log = LogFile { path: path.clone(), newer: RwLock::default() };
        assert_eq!(log.reopen(&first).unwrap(), ReopenOutcome::Same);
        for round in ["log.1", "log.2"] {
            std::fs::rename(&path, directory.path().join(round)).unwrap();
            assert_eq!(log.reopen(&first).unwrap(), ReopenOutcome::Reopened);
            assert_eq!(log.reopen(&first).unwrap(), ReopenOutcome::Same);
            log.newer.read().unwrap().as_ref().unwrap().write_all(round.as_bytes()).unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), round);
        }
        // The log is deleted instead of renamed.
        std::fs::remove_file(&path).unwrap();
        assert_eq!(log.reopen(&first).unwrap(), ReopenOutcome::Reopened);
    }
}
