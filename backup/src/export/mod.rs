//! Export files, which hold one backup that can be restored without a coordinator (invariant A1).
//!
//! An export is a tar of `point.json`, `bundles/<sha256>` and `SHA256SUMS`, so standard tools can
//! inspect it. The bundles stay encrypted. Safety files (P1) use the same format.

mod reader;
pub(crate) mod safety_marker;
mod salvage;
mod writer;

use proto_types::BundleId;
use serde::{Deserialize, Serialize};

use crate::store::BackupInfo;

pub use crate::store::error::ExportError;
pub use reader::ExportBackupStore;
pub(crate) use writer::ExportWriter;
pub use writer::{ExportReport, write_export};

const FORMAT: &str = "strongroom export";
const VERSION: u32 = 1;
const DESCRIPTION_NAME: &str = "point.json";
const SUMS_NAME: &str = "SHA256SUMS";
/// Tar block size. An archive ends with two blocks of zeros.
const BLOCK_BYTES: u64 = 512;
const END_BYTES: u64 = 2 * BLOCK_BYTES;

/// The type of an export file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ExportKind {
    /// A committed backup.
    #[serde(rename = "recovery-point")]
    Backup,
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
    #[serde(rename = "point")]
    backup: BackupInfo,
}

fn bundle_name(id: BundleId) -> String {
    format!("bundles/{id}")
}
