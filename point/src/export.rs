//! Export files, which hold one backup that can be restored without a coordinator (invariant A1).
//!
//! An export is a tar of `point.json`, `bundles/<sha256>` and `SHA256SUMS`, so standard tools can
//! inspect it. The bundles stay encrypted. Safety files (P1) use the same format.

mod reader;
mod salvage;
mod writer;

use std::path::PathBuf;

use bundle::OpenError;
use proto::env::BlockingPanicked;
use proto_types::{BundleId, Code};
use serde::{Deserialize, Serialize};

use crate::files::io_code;
use crate::point_store::{PointInfo, StoreError};

pub use reader::ExportPointStore;
pub(crate) use writer::ExportWriter;
pub use writer::{ExportReport, write_export};

const FORMAT: &str = "strongroom export";
const VERSION: u32 = 1;
const POINT_NAME: &str = "point.json";
const SUMS_NAME: &str = "SHA256SUMS";
/// Tar block size. An archive ends with two blocks of zeros.
const BLOCK_BYTES: u64 = 512;
const END_BYTES: u64 = 2 * BLOCK_BYTES;

/// The type of an export file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ExportKind {
    /// A committed backup.
    RecoveryPoint,
    /// Data that a restore was about to overwrite. It is never committed.
    Safety,
}

/// The contents of `point.json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ExportDescription {
    format: String,
    version: u32,
    kind: ExportKind,
    point: PointInfo,
}

/// An error from writing or reading an export file.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// A file system operation failed.
    #[error("cannot {what} {}: {source}", crate::escape::path(path))]
    Io {
        /// The operation that failed.
        what: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    /// The file already exists. Exports are never overwritten.
    #[error(
        "{} already exists; choose another name, or remove the file",
        crate::escape::path(path)
    )]
    Exists { path: PathBuf },
    #[error("{} is not a strongroom export: {what}", crate::escape::path(path))]
    NotAnExport {
        path: PathBuf,
        /// The check that failed.
        what: &'static str,
    },
    /// The file was written by a newer version.
    #[error(
        "{} has the unsupported export version {found}; use a newer strongroom",
        crate::escape::path(path)
    )]
    Version { path: PathBuf, found: u32 },
    #[error(
        "the export {} is truncated ({bytes} bytes); copy it again from an intact source",
        crate::escape::path(path)
    )]
    CutShort {
        path: PathBuf,
        /// Actual size of the file.
        bytes: u64,
    },
    /// An entry has changed since the file was written.
    #[error(
        "the export {} is damaged: {entry} {what}; use another copy",
        crate::escape::path(path)
    )]
    Damaged { path: PathBuf, entry: String, what: &'static str },
    /// A bundle in the export is invalid.
    #[error("cannot read the export {}: bundle {id}: {source}", crate::escape::path(path))]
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

fn bundle_name(id: BundleId) -> String {
    format!("bundles/{id}")
}
