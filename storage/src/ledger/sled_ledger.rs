//! Stores the ledger, a coordinator's local index of its bundle files, in a sled 0.34 database.
//!
//! This module works around two limitations of sled: its flush does not fsync, and opening a
//! damaged file may panic (decision 0001). The remedy for data loss is a rebuild, which is why sled
//! is used only for the ledger.

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use proto_types::{BundleId, LeaseId, LogTime};

use super::{Ledger, LedgerBundleRow, LedgerError, RepairRow, UploadClaim, rows};
use crate::data_dir::DataDir;

/// Size of sled's cache, which defaults to 1 GiB. A ledger of 100,000 bundles takes about 10 MiB
/// and is rarely read.
const CACHE_BYTES: u64 = 4 << 20;
/// Interval at which sled cleans and syncs its file, even if nothing has changed. The default of
/// 500 ms puts load on idle disks and slows a busy Raft log. Callers that need durability flush
/// explicitly.
const SYNC_EVERY_MILLIS: u64 = 10_000;
/// sled's main file. It holds all data, because values are far below sled's blob threshold.
const DATABASE_FILE: &str = "db";

/// The on-disk ledger.
#[derive(Debug)]
pub struct SledLedger {
    path: PathBuf,
    /// A separate handle for fdatasync, which acts on the inode and so does not need sled's
    /// descriptor.
    file: File,
    db: sled::Db,
    bundles: sled::Tree,
    claims: sled::Tree,
    repairs: sled::Tree,
    _data_dir: DataDir,
}

/// The outcome of opening a ledger. Call [`Ledger::rebuild_from`] afterwards in every case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LedgerOpenOutcome {
    /// An existing ledger was opened.
    Found,
    /// No ledger existed, so a new one was created.
    Created,
    /// The existing ledger was unreadable and was replaced with an empty one.
    Replaced {
        /// sled's error or panic, for logging.
        reason: String,
    },
}

impl SledLedger {
    /// Opens the ledger of a data directory. A damaged ledger is deleted and recreated, because it
    /// is never the only copy of any data.
    ///
    /// # Errors
    /// Fails if a new ledger cannot be created either.
    pub fn open(data_dir: &DataDir) -> Result<(Self, LedgerOpenOutcome), LedgerError> {
        let path = data_dir.ledger_dir();
        let io = |action| {
            let path = path.clone();
            move |source| LedgerError::Io { action, path, source }
        };
        let exists = path.try_exists().map_err(io("check for"))?;
        match Self::try_open(data_dir, &path) {
            Ok(ledger) => {
                let opened =
                    if exists { LedgerOpenOutcome::Found } else { LedgerOpenOutcome::Created };
                Ok((ledger, opened))
            }
            Err(error) if exists => {
                std::fs::remove_dir_all(&path).map_err(io("remove"))?;
                let ledger = Self::try_open(data_dir, &path)?;
                Ok((ledger, LedgerOpenOutcome::Replaced { reason: message_with_cause(&error) }))
            }
            Err(error) => Err(error),
        }
    }

    fn try_open(data_dir: &DataDir, path: &Path) -> Result<Self, LedgerError> {
        let sled = |source| LedgerError::Sled { action: "open", path: path.to_owned(), source };
        let open = || -> Result<_, sled::Error> {
            let db = sled::Config::new()
                .path(path)
                .cache_capacity(CACHE_BYTES)
                .mode(sled::Mode::LowSpace)
                .flush_every_ms(Some(SYNC_EVERY_MILLIS))
                .open()?;
            let trees =
                [db.open_tree("bundles")?, db.open_tree("claims")?, db.open_tree("repairs")?];
            Ok((db, trees))
        };
        // sled 0.34 panics on some damage instead of returning an error (spacejam/sled#1533).
        let opened = catch_unwind(AssertUnwindSafe(open)).unwrap_or_else(|_| {
            Err(sled::Error::ReportableBug(
                "the embedded database (sled) panicked while opening the local index of backup \
                 data"
                    .to_owned(),
            ))
        });
        let (db, [bundles, claims, repairs]) = opened.map_err(sled)?;
        let file = File::open(path.join(DATABASE_FILE)).map_err(|source| LedgerError::Io {
            action: "open",
            path: path.to_owned(),
            source,
        })?;
        let ledger = Self {
            path: path.to_owned(),
            file,
            db,
            bundles,
            claims,
            repairs,
            _data_dir: data_dir.clone(),
        };
        // Read every row, because a single unreadable one makes the whole ledger suspect.
        ledger.bundles()?;
        ledger.all_claims()?;
        ledger.repairs()?;
        Ok(ledger)
    }

    fn sled(&self, action: &'static str) -> impl FnOnce(sled::Error) -> LedgerError {
        let path = self.path.clone();
        move |source| LedgerError::Sled { action, path, source }
    }

    fn damaged(&self) -> LedgerError {
        LedgerError::Damaged { path: self.path.clone() }
    }

    fn put(&self, tree: &sled::Tree, key: &[u8], value: Vec<u8>) -> Result<(), LedgerError> {
        tree.insert(key, value).map(drop).map_err(self.sled("write"))
    }

    fn remove(&self, tree: &sled::Tree, key: &[u8]) -> Result<(), LedgerError> {
        tree.remove(key).map(drop).map_err(self.sled("write"))
    }

    fn collect<T>(
        &self,
        rows: sled::Iter,
        decode: impl Fn(&[u8], &[u8]) -> Option<T>,
    ) -> Result<Vec<T>, LedgerError> {
        rows.map(|row| {
            let (key, value) = row.map_err(self.sled("read"))?;
            decode(&key, &value).ok_or_else(|| self.damaged())
        })
        .collect()
    }
}

impl Ledger for SledLedger {
    fn put_bundle(&self, id: &BundleId, row: LedgerBundleRow) -> Result<(), LedgerError> {
        self.put(&self.bundles, id.as_bytes(), rows::encode_bundle(row))
    }

    fn remove_bundle(&self, id: &BundleId) -> Result<(), LedgerError> {
        self.remove(&self.bundles, id.as_bytes())
    }

    fn bundle(&self, id: &BundleId) -> Result<Option<LedgerBundleRow>, LedgerError> {
        let Some(value) = self.bundles.get(id.as_bytes()).map_err(self.sled("read"))? else {
            return Ok(None);
        };
        rows::decode_bundle(&value).map(Some).ok_or_else(|| self.damaged())
    }

    fn bundles(&self) -> Result<Vec<(BundleId, LedgerBundleRow)>, LedgerError> {
        self.collect(self.bundles.iter(), |key, value| {
            Some((BundleId::from_slice(key).ok()?, rows::decode_bundle(value)?))
        })
    }

    fn mark_scrubbed(&self, id: &BundleId, at: LogTime) -> Result<(), LedgerError> {
        let mark = |old: Option<&[u8]>| {
            let row = rows::decode_bundle(old?)?;
            Some(rows::encode_bundle(LedgerBundleRow { last_scrubbed: Some(at), ..row }))
        };
        self.bundles.update_and_fetch(id.as_bytes(), mark).map(drop).map_err(self.sled("write"))
    }

    fn put_claim(&self, claim: UploadClaim) -> Result<(), LedgerError> {
        let key = rows::claim_key(&claim.lease, &claim.bundle);
        self.put(&self.claims, &key, rows::encode_claim(claim))
    }

    fn claims(&self, lease: &LeaseId) -> Result<Vec<UploadClaim>, LedgerError> {
        self.collect(self.claims.scan_prefix(lease.as_bytes()), rows::decode_claim)
    }

    fn all_claims(&self) -> Result<Vec<UploadClaim>, LedgerError> {
        self.collect(self.claims.iter(), rows::decode_claim)
    }

    fn release_claims(&self, lease: &LeaseId) -> Result<(), LedgerError> {
        for key in self.claims.scan_prefix(lease.as_bytes()).keys() {
            let key = key.map_err(self.sled("read"))?;
            self.remove(&self.claims, &key)?;
        }
        Ok(())
    }

    fn put_repair(&self, repair: RepairRow) -> Result<(), LedgerError> {
        self.put(&self.repairs, repair.bundle.as_bytes(), rows::encode_repair(repair))
    }

    fn settle_repair(&self, id: &BundleId) -> Result<(), LedgerError> {
        self.remove(&self.repairs, id.as_bytes())
    }

    fn repairs(&self) -> Result<Vec<RepairRow>, LedgerError> {
        self.collect(self.repairs.iter(), rows::decode_repair)
    }

    fn flush(&self) -> Result<(), LedgerError> {
        self.db.flush().map_err(self.sled("flush"))?;
        // On Linux, sled's flush uses `sync_file_range`, which neither flushes the drive's cache
        // nor writes metadata.
        self.file.sync_data().map_err(|source| LedgerError::Io {
            action: "sync",
            path: self.path.clone(),
            source,
        })
    }
}

fn message_with_cause(error: &dyn std::error::Error) -> String {
    let cause = error.source().map(|source| format!(": {source}"));
    format!("{error}{}", cause.unwrap_or_default())
}
