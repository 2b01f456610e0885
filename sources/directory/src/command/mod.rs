//! The command source, which backs up a program's output, such as a database dump or an etcd
//! snapshot.
//!
//! The output is stored as one file, and only if the program succeeds and produces at least the
//! configured minimum size.

mod config;
mod process;

use std::fmt::Display;
use std::io::Read;
use std::path::PathBuf;
use std::sync::OnceLock;

use backup::source::{
    Entry, EntryAttributes, EntryMetadata, EntryReader, PieceData, PieceReader, ReadError, Source,
    SourceError, SourceIssue, SourceListing, StorageClass, by_content,
};
use bundle::ItemKind;
pub use config::{CommandConfig, KIND};
use proto_types::count;
use tokio::runtime::Handle;

use process::{CommandProcess, ProcessCleanup};

const INCOMPLETE: ReadError = ReadError::Issue(SourceIssue::INCOMPLETE);
/// Number of lines of standard error to report when the command fails.
const STDERR_LINES: usize = 5;

/// A command whose output is backed up.
pub(crate) struct CommandSource {
    name: String,
    config: CommandConfig,
    /// Directory for temporary output.
    directory: PathBuf,
    runtime: Handle,
    traces: ProcessCleanup,
    /// Why the command failed in this backup.
    failure: OnceLock<String>,
}

impl Source for CommandSource {
    fn name(&self) -> &str {
        &self.name
    }

    fn list(&self, found: &mut dyn FnMut(Entry)) -> Result<SourceListing, SourceError> {
        found(Entry {
            path: self.config.file.clone().into_bytes(),
            kind: ItemKind::File,
            size: 0,
            attributes: EntryAttributes::PRIVATE,
            // Changes cannot be detected without running the command.
            version: None,
            place: if self.config.is_key { StorageClass::KeyBundle } else { StorageClass::Config },
            atomic_group: None,
        });
        Ok(SourceListing::default())
    }

    fn read(&self, _entry: &Entry) -> Result<Box<dyn EntryReader + '_>, ReadError> {
        let begun =
            CommandProcess::spawn(&self.config, &self.directory, &self.runtime, &self.traces);
        let mut process = begun.map_err(|error| self.failed(error, ""))?;
        let from = process.output().map_err(|error| self.failed(error, &process.stderr_tail()))?;
        Ok(Box::new(CommandOutputReader {
            source: self,
            process,
            pieces: PieceReader::new(from, by_content()),
        }))
    }

    fn read_failure(&self) -> Option<String> {
        self.failure.get().cloned()
    }

    fn close(&self) {
        self.traces.close();
    }
}

impl CommandSource {
    /// Records and logs a failure with the program's standard error, which must stay on this
    /// machine (invariant K1).
    fn failed(&self, problem: impl Display, stderr: &str) -> ReadError {
        // A command that the agent killed has not failed.
        if !self.traces.is_closed() {
            self.failure.get_or_init(|| describe_failure(&problem, stderr));
            let stderr = backup::text::escape::plain(stderr);
            tracing::warn!(source = self.name, %problem, said = stderr, "source command failed");
        }
        INCOMPLETE
    }
}

/// Describes a failure on one line, with the last lines of the program's standard error.
fn describe_failure(problem: &dyn Display, stderr: &str) -> String {
    let lines: Vec<&str> = stderr.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let last = &lines[lines.len().saturating_sub(STDERR_LINES)..];
    let stderr =
        if last.is_empty() { String::new() } else { format!("; stderr: {}", last.join(" | ")) };
    backup::text::escape::plain(&format!("the command failed: {problem}{stderr}"))
}

/// Reads the program's output.
struct CommandOutputReader<'s> {
    source: &'s CommandSource,
    process: CommandProcess<'s>,
    pieces: PieceReader<Box<dyn Read + Send>>,
}

impl CommandOutputReader<'_> {
    fn failed(&mut self, problem: impl Display) -> ReadError {
        self.source.failed(problem, &self.process.stderr_tail())
    }
}

impl EntryReader for CommandOutputReader<'_> {
    fn next_piece(&mut self) -> Result<Option<PieceData>, ReadError> {
        self.pieces.piece().map_err(|error| self.failed(error))
    }

    fn finish(&mut self) -> Result<EntryMetadata, ReadError> {
        self.process.wait().map_err(|error| self.failed(error))?;
        let (bytes, min_bytes) = (self.pieces.bytes(), self.source.config.min_bytes);
        if bytes < min_bytes {
            let bytes = count(bytes, "byte");
            return Err(self.failed(format!("the output is {bytes}, but min_bytes is {min_bytes}")));
        }
        Ok(EntryMetadata::of(None))
    }
}

#[cfg(test)]
mod tests;
