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

use crate::point_store::PointInfo;

pub use crate::point_store::error::ExportError;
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

fn bundle_name(id: BundleId) -> String {
    format!("bundles/{id}")
}
