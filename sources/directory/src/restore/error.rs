//! Errors of the directory restore target.

use std::path::PathBuf;

use backup::files::io_code;
use backup::restore::{FailureReason, RestoreError};
use backup::text::escape;
use proto_types::Code;
use rustix::io::Errno;

/// An error while restoring into a directory.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error(
        "refusing to restore: item {index} of the backup has a path that could escape the target \
         directory"
    )]
    UnsafeItem {
        /// The item's index in the manifest.
        index: usize,
    },
    /// The item was written by a newer version.
    #[error("item {index} of the backup has an unsupported type: upgrade strongroom")]
    UnknownKind {
        /// The item's index in the manifest.
        index: usize,
    },
    #[error(
        "cannot restore both {} and {}: this file system treats them as the same name. Exclude one \
         of them, or restore to a file system that distinguishes them",
        escape::path(first),
        escape::path(second)
    )]
    NameCollision { first: PathBuf, second: PathBuf },
    #[error(
        "cannot restore {}: its name is not valid UTF-8, which macOS requires. Exclude it, or \
         restore on Linux",
        escape::path(path)
    )]
    NameNotUtf8 { path: PathBuf },
    #[error("cannot read {}: {source}", escape::path(path))]
    Observe { path: PathBuf, source: std::io::Error },
    #[error("cannot {what} {}: {source}", escape::path(path))]
    Write {
        /// The operation that failed.
        what: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    /// Another process modified the target after planning.
    #[error("{} changed after the restore was planned and was not overwritten", escape::path(path))]
    TargetChanged { path: PathBuf },
    /// Another process modified the target after planning, and the displaced entry could not be
    /// moved back.
    #[error(
        "{} changed after the restore was planned. The restore had already moved it to {}, and \
         cannot move it back: {source}",
        escape::path(path),
        escape::path(now)
    )]
    Displaced {
        /// The entry's original path.
        path: PathBuf,
        /// The entry's current path.
        now: PathBuf,
        source: std::io::Error,
    },
    #[error("cannot {what} {}: {source}", escape::path(path))]
    Undo {
        /// The operation that failed.
        what: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("{} changed after the undo was planned, and was left as it is", escape::path(path))]
    ChangedDuringUndo { path: PathBuf },
    #[error("another restore into {} is in progress", escape::path(path))]
    Busy { path: PathBuf },
}

impl From<DirectoryError> for RestoreError {
    fn from(error: DirectoryError) -> Self {
        let code = match &error {
            DirectoryError::UnsafeItem { .. } => Code::Damaged,
            DirectoryError::UnknownKind { .. } => Code::UnsupportedVersion,
            DirectoryError::NameCollision { .. } | DirectoryError::NameNotUtf8 { .. } => {
                Code::InvalidArgument
            }
            DirectoryError::TargetChanged { .. }
            | DirectoryError::ChangedDuringUndo { .. }
            | DirectoryError::Displaced { .. } => Code::Conflict,
            DirectoryError::Observe { source, .. }
            | DirectoryError::Undo { source, .. }
            | DirectoryError::Write { source, .. } => io_code(source),
            DirectoryError::Busy { .. } => Code::Busy,
        };
        let failure = match &error {
            DirectoryError::TargetChanged { .. }
            | DirectoryError::ChangedDuringUndo { .. }
            | DirectoryError::Busy { .. } => FailureReason::Changed.into(),
            DirectoryError::Displaced { .. } => FailureReason::Blocked.with_step("move it back"),
            DirectoryError::Write { .. } if code == Code::NoSpace => {
                FailureReason::Blocked.with_step("free up space at the target")
            }
            DirectoryError::Write { .. } => FailureReason::Blocked.into(),
            _ => return Self::Target { code, remedy: None, source: Box::new(error) },
        };
        Self::Target { code, remedy: None, source: Box::new(error) }.because(failure)
    }
}

/// An error inspecting a path.
#[derive(Debug)]
pub(crate) struct ObserveError {
    pub(crate) source: std::io::Error,
}

impl From<Errno> for ObserveError {
    fn from(error: Errno) -> Self {
        Self { source: error.into() }
    }
}

impl From<std::io::Error> for ObserveError {
    fn from(source: std::io::Error) -> Self {
        Self { source }
    }
}
