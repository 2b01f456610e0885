//! Errors from reading a backup's stored bundles, and from reading or writing export files. Each
//! type can wrap the other, because an export is both a backup store and written from one.

use std::path::PathBuf;

use bundle::OpenError;
use proto::ApiError;
use proto::env::BlockingPanicked;
use proto_types::{BackupId, BackupIdError, BundleId, Code, ParseIdError};

use crate::files::io_code;

/// An error from reading a backup store.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The coordinators were unreachable or rejected the request.
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("the coordinator returned an invalid ID: {0}")]
    Answer(#[from] ParseIdError),
    #[error("the coordinator returned an invalid cluster name: {0}")]
    Name(#[from] BackupIdError),
    #[error(
        "the coordinator returned backup {answered}, but the request was for {asked}; try another coordinator"
    )]
    OtherBackup { asked: String, answered: String },
    /// The backup was pruned while it was being read.
    #[error(
        "cannot finish reading {0}: the backup was pruned. A backup that is \
         being read loses its protection from pruning when the command is paused or cannot \
         reach the coordinators for five minutes. Choose another backup from `strongroom \
         backup list --cluster {cluster}` and run the command again",
        cluster = .0.cluster
    )]
    Pruned(BackupId),
    /// The statement of an unchanged backup has a malformed signature.
    #[error("the coordinator returned a backup record whose signature is not 64 bytes long")]
    Statement,
    /// The response was not confirmed by a quorum (invariant R4).
    #[error(
        "the coordinator's answer may be outdated, because a quorum did not confirm it; try \
        again"
    )]
    Stale,
    #[error(
        "cannot read the backup: it refers to bundle {0}, but does not list that bundle as part \
         of its data"
    )]
    NotListed(BundleId),
    /// The store returned a different number of bytes than requested.
    #[error("bundle {id} ended after {found} bytes; expected {expected}")]
    Length { id: BundleId, expected: u64, found: u64 },
    /// The bundle is too large to hold in memory.
    #[error("the {kind} bundle {id} has {bytes} bytes, which exceeds the limit of {limit}")]
    TooLarge { id: BundleId, kind: &'static str, bytes: u64, limit: u64 },
    /// An error from an export file.
    #[error(transparent)]
    Export(#[from] ExportError),
}

impl StoreError {
    /// Returns the error or cause that has structured details.
    pub fn api_error(&self) -> Option<ApiError> {
        match self {
            Self::Api(error) => Some(error.clone()),
            Self::Pruned(_) => Some(ApiError::new(self.code(), self.to_string()).with_flags()),
            Self::Export(ExportError::Store(error)) => error.api_error(),
            _ => None,
        }
    }

    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Api(error) => error.code(),
            Self::Answer(_) | Self::Name(_) | Self::Statement => Code::Internal,
            Self::OtherBackup { .. } => Code::WrongCluster,
            Self::Stale => Code::Unavailable,
            Self::NotListed(_) | Self::Pruned(_) => Code::BundleNotFound,
            Self::Length { .. } => Code::Damaged,
            Self::TooLarge { .. } => Code::TooLarge,
            Self::Export(error) => error.code(),
        }
    }
}

/// An error from writing or reading an export file.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// A file system operation failed.
    #[error("cannot {what} {}: {source}", crate::text::escape::path(path))]
    Io {
        /// The operation that failed.
        what: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    /// The file already exists. Exports are never overwritten.
    #[error(
        "{} already exists; choose another name, or remove the file",
        crate::text::escape::path(path)
    )]
    Exists { path: PathBuf },
    #[error("{} is not a strongroom export: {what}", crate::text::escape::path(path))]
    NotAnExport {
        path: PathBuf,
        /// The check that failed.
        what: &'static str,
    },
    /// The file was written by a newer version.
    #[error(
        "{} has the unsupported export version {found}; use a newer strongroom",
        crate::text::escape::path(path)
    )]
    Version { path: PathBuf, found: u32 },
    #[error(
        "the export {} is truncated ({bytes} bytes); copy it again from an intact source",
        crate::text::escape::path(path)
    )]
    CutShort {
        path: PathBuf,
        /// Actual size of the file.
        bytes: u64,
    },
    /// An entry has changed since the file was written.
    #[error(
        "the export {} is damaged: {entry} {what}; use another copy",
        crate::text::escape::path(path)
    )]
    Damaged { path: PathBuf, entry: String, what: &'static str },
    /// A bundle in the export is invalid.
    #[error("cannot read the export {}: bundle {id}: {source}", crate::text::escape::path(path))]
    Bundle {
        path: PathBuf,
        id: BundleId,
        #[source]
        source: Box<OpenError>,
    },
    /// A bundle that the backup needs could not be read from the store.
    #[error(transparent)]
    Store(Box<StoreError>),
    /// A blocking task panicked. This is a bug.
    #[error(transparent)]
    Panicked(#[from] BlockingPanicked),
}

impl ExportError {
    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Io { source, .. } => io_code(source),
            Self::Exists { .. } => Code::AlreadyExists,
            Self::NotAnExport { .. } | Self::CutShort { .. } | Self::Damaged { .. } => {
                Code::Damaged
            }
            Self::Version { .. } => Code::UnsupportedVersion,
            Self::Bundle { source, .. } => source.code(),
            Self::Store(error) => error.code(),
            Self::Panicked(_) => Code::Internal,
        }
    }
}

impl From<StoreError> for ExportError {
    fn from(error: StoreError) -> Self {
        Self::Store(Box::new(error))
    }
}
