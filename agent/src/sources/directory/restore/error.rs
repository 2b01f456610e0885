//! Why a directory cannot be restored into.

use std::path::PathBuf;

use proto_types::Code;

use crate::home::io_code;
use crate::restore::RestoreError;
use crate::shown;

/// What goes wrong in a directory.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// The point holds a path that could lead outside of the target.
    #[error(
        "refusing to restore: item {index} of the backup has a path that could escape the target \
         directory"
    )]
    UnsafeItem {
        /// Its place in the list.
        index: usize,
    },
    /// A newer program made it.
    #[error("item {index} of the backup has an unsupported type: upgrade strongroom")]
    UnknownKind {
        /// Its place in the list.
        index: usize,
    },
    /// The target cannot be looked at.
    #[error("cannot read {}: {source}", shown::path(path))]
    Observe {
        /// The place.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// The target cannot be written.
    #[error(
        "cannot {what} {}: {source}; fix the problem and run the restore again",
        shown::path(path)
    )]
    Write {
        /// What was tried.
        what: &'static str,
        /// The place.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// Somebody wrote to the target meanwhile.
    #[error(
        "{} changed after the restore was planned and was not overwritten: run the restore again",
        shown::path(path)
    )]
    TargetChanged {
        /// The place.
        path: PathBuf,
    },
    /// Somebody wrote to the target meanwhile, and what was found could not be put back.
    #[error(
        "{} changed after the restore was planned and could not be moved back from {}: {source}; \
         move it back manually, then run the restore again",
        shown::path(path),
        shown::path(now)
    )]
    Displaced {
        /// Where it was.
        path: PathBuf,
        /// Where it is.
        now: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// Another restore works on the target.
    #[error("another restore into {} is in progress", shown::path(path))]
    Busy {
        /// The target.
        path: PathBuf,
    },
}

impl From<DirectoryError> for RestoreError {
    fn from(error: DirectoryError) -> Self {
        let code = match &error {
            DirectoryError::UnsafeItem { .. } => Code::Damaged,
            DirectoryError::UnknownKind { .. } => Code::UnsupportedVersion,
            DirectoryError::TargetChanged { .. } | DirectoryError::Displaced { .. } => {
                Code::Conflict
            }
            DirectoryError::Observe { source, .. } | DirectoryError::Write { source, .. } => {
                io_code(source)
            }
            DirectoryError::Busy { .. } => Code::Busy,
        };
        Self::Target { code, remedy: None, source: Box::new(error) }
    }
}
