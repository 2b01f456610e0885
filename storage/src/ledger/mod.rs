//! The ledger: a coordinator's local index of its stored bundles, their last scrub times, upload
//! claims and pending repairs.
//!
//! It is never the only copy of any data. It is reconciled with the bundle files at every start, so
//! losing it costs only a directory walk. [`SledLedger`] stores it on disk.

mod rows;
mod sled_ledger;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use proto_types::{BundleId, Code, LeaseId, LogTime};

use crate::bundles::StoredBundle;
use crate::disk;

pub use sled_ledger::{LedgerOpenOutcome, SledLedger};

/// A coordinator's local bundle index. Values are small and calls are cheap, but the on-disk
/// implementation blocks. Writes are guaranteed to be durable only after [`Ledger::flush`].
pub trait Ledger: Send + Sync + fmt::Debug + 'static {
    /// Records that a bundle is stored.
    fn put_bundle(&self, id: &BundleId, row: LedgerBundleRow) -> Result<(), LedgerError>;

    /// Records that a bundle is no longer stored. Succeeds if it was not recorded.
    fn remove_bundle(&self, id: &BundleId) -> Result<(), LedgerError>;

    /// Returns a stored bundle's row.
    fn bundle(&self, id: &BundleId) -> Result<Option<LedgerBundleRow>, LedgerError>;

    /// Returns all stored bundles, ordered by ID.
    fn bundles(&self) -> Result<Vec<(BundleId, LedgerBundleRow)>, LedgerError>;

    /// Records a successful scrub of a bundle. Does nothing if the bundle is not stored.
    fn mark_scrubbed(&self, id: &BundleId, at: LogTime) -> Result<(), LedgerError>;

    /// Returns the least recently scrubbed bundles, starting with those that were never scrubbed. A
    /// scrub time after `now` counts as never, because it came from a clock that was ahead.
    fn due_for_scrub(
        &self,
        now: LogTime,
        count_max: usize,
    ) -> Result<Vec<(BundleId, LedgerBundleRow)>, LedgerError> {
        let mut bundles = self.bundles()?;
        bundles.sort_by_key(|(id, row)| (row.last_scrubbed.filter(|at| *at <= now), *id));
        bundles.truncate(count_max);
        Ok(bundles)
    }

    /// Records the progress of an upload under a lease.
    fn put_claim(&self, claim: UploadClaim) -> Result<(), LedgerError>;

    /// Returns the uploads under a lease.
    fn claims(&self, lease: &LeaseId) -> Result<Vec<UploadClaim>, LedgerError>;

    /// Returns all uploads, ordered by lease.
    fn all_claims(&self) -> Result<Vec<UploadClaim>, LedgerError>;

    /// Removes all uploads under a lease that has ended.
    fn release_claims(&self, lease: &LeaseId) -> Result<(), LedgerError>;

    /// Records that this node must repair its copy of a bundle.
    fn put_repair(&self, repair: RepairRow) -> Result<(), LedgerError>;

    /// Removes a pending repair. Succeeds if there is none.
    fn settle_repair(&self, id: &BundleId) -> Result<(), LedgerError>;

    /// Returns the pending repairs, ordered by bundle ID.
    fn repairs(&self) -> Result<Vec<RepairRow>, LedgerError>;

    /// Flushes all writes to stable storage. If this fails, the next start rebuilds the ledger.
    fn flush(&self) -> Result<(), LedgerError>;

    /// Reconciles the ledger with the bundle files on disk. A bundle keeps its scrub time if its
    /// length is unchanged. Called at every start.
    fn rebuild_from(&self, held: &[StoredBundle]) -> Result<RebuildReport, LedgerError> {
        let mut held: BTreeMap<BundleId, u64> = held.iter().map(|b| (b.id, b.bytes)).collect();
        let mut report = RebuildReport::default();
        for (id, row) in self.bundles()? {
            match held.get(&id) {
                Some(bytes) if *bytes == row.bytes => {
                    report.kept += 1;
                    held.remove(&id);
                }
                // The length differs, so the row is replaced below.
                Some(_) => {}
                None => {
                    self.remove_bundle(&id)?;
                    report.removed += 1;
                }
            }
        }
        for (id, bytes) in held {
            self.put_bundle(&id, LedgerBundleRow { bytes, last_scrubbed: None })?;
            report.added += 1;
        }
        self.flush()?;
        Ok(report)
    }
}

/// The ledger's record of a stored bundle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LedgerBundleRow {
    /// The bundle's length in bytes.
    pub bytes: u64,
    /// Time of the last successful scrub. It is `None` for a row added by a rebuild.
    pub last_scrubbed: Option<LogTime>,
}

/// An upload in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UploadClaim {
    /// The upload's lease.
    pub lease: LeaseId,
    pub bundle: BundleId,
    /// Number of bytes received so far. The partial file's length is authoritative.
    pub bytes: u64,
}

/// A bundle that this node must repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepairRow {
    pub bundle: BundleId,
    pub reason: RepairReason,
    /// Time since which the repair has been pending.
    pub since: LogTime,
}

/// The reason that a bundle needs repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairReason {
    /// The bundle was never stored here, or its file is gone.
    Missing,
    /// The stored copy failed verification.
    Damaged,
}

/// The result of a ledger rebuild.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RebuildReport {
    /// Number of rows that matched their file.
    pub kept: u64,
    /// Number of rows written for files that had no row or a different length.
    pub added: u64,
    /// Number of rows removed because their file is missing.
    pub removed: u64,
}

/// An error in reading or writing the ledger. No data is lost: stop the coordinator, delete the
/// ledger's directory and restart.
#[derive(Debug, thiserror::Error)]
pub enum LedgerError {
    /// A sled operation failed.
    #[error(
        "cannot {action} the local bundle index {}: stop the coordinator and delete that \
         directory; the index is rebuilt at the next start", path.display()
    )]
    Sled {
        /// The operation that failed.
        action: &'static str,
        path: PathBuf,
        #[source]
        source: sled::Error,
    },
    /// A file system operation failed.
    #[error("cannot {action} the local bundle index {}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error(
        "the local bundle index {} contains an unreadable row: stop the coordinator and delete \
         that directory; the index is rebuilt at the next start", path.display()
    )]
    Damaged { path: PathBuf },
}

impl LedgerError {
    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Sled { source: sled::Error::Io(error), .. } | Self::Io { source: error, .. }
                if disk::is_no_space(error) =>
            {
                Code::NoSpace
            }
            Self::Sled { .. } | Self::Io { .. } => Code::LocalIo,
            Self::Damaged { .. } => Code::Damaged,
        }
    }
}
