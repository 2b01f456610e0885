//! An in-memory ledger (a coordinator's local index of its bundle files) for simulations and tests.
//!
//! It starts empty, which every coordinator must be able to handle. It can also discard unflushed
//! writes to simulate a power loss.

use std::collections::BTreeMap;
use std::sync::Mutex;

use proto_types::{BundleId, LeaseId, LogTime, lock};
use storage::ledger::{Ledger, LedgerBundleRow, LedgerError, RepairRow, UploadClaim};

/// An in-memory ledger.
#[derive(Debug, Default)]
pub struct MemoryLedger {
    ledger_tables: Mutex<LedgerTables>,
    /// The contents as of the last flush.
    flushed: Mutex<LedgerTables>,
}

#[derive(Debug, Default, Clone)]
struct LedgerTables {
    bundles: BTreeMap<BundleId, LedgerBundleRow>,
    claims: BTreeMap<(LeaseId, BundleId), UploadClaim>,
    repairs: BTreeMap<BundleId, RepairRow>,
}

impl MemoryLedger {
    /// Creates an empty ledger.
    pub fn new() -> Self {
        Self::default()
    }

    /// Discards all writes since the last flush.
    pub fn lose_unflushed(&self) {
        let flushed = lock(&self.flushed).clone();
        *lock(&self.ledger_tables) = flushed;
    }
}

impl Ledger for MemoryLedger {
    fn put_bundle(&self, id: &BundleId, row: LedgerBundleRow) -> Result<(), LedgerError> {
        lock(&self.ledger_tables).bundles.insert(*id, row);
        Ok(())
    }

    fn remove_bundle(&self, id: &BundleId) -> Result<(), LedgerError> {
        lock(&self.ledger_tables).bundles.remove(id);
        Ok(())
    }

    fn bundle(&self, id: &BundleId) -> Result<Option<LedgerBundleRow>, LedgerError> {
        Ok(lock(&self.ledger_tables).bundles.get(id).copied())
    }

    fn bundles(&self) -> Result<Vec<(BundleId, LedgerBundleRow)>, LedgerError> {
        Ok(lock(&self.ledger_tables).bundles.iter().map(|(id, row)| (*id, *row)).collect())
    }

    fn mark_scrubbed(&self, id: &BundleId, at: LogTime) -> Result<(), LedgerError> {
        if let Some(row) = lock(&self.ledger_tables).bundles.get_mut(id) {
            row.last_scrubbed = Some(at);
        }
        Ok(())
    }

    fn put_claim(&self, claim: UploadClaim) -> Result<(), LedgerError> {
        lock(&self.ledger_tables).claims.insert((claim.lease, claim.bundle), claim);
        Ok(())
    }

    fn claims(&self, lease: &LeaseId) -> Result<Vec<UploadClaim>, LedgerError> {
        let mut claims = self.all_claims()?;
        claims.retain(|claim| claim.lease == *lease);
        Ok(claims)
    }

    fn all_claims(&self) -> Result<Vec<UploadClaim>, LedgerError> {
        Ok(lock(&self.ledger_tables).claims.values().copied().collect())
    }

    fn release_claims(&self, lease: &LeaseId) -> Result<(), LedgerError> {
        lock(&self.ledger_tables).claims.retain(|(of, _), _| of != lease);
        Ok(())
    }

    fn put_repair(&self, repair: RepairRow) -> Result<(), LedgerError> {
        lock(&self.ledger_tables).repairs.insert(repair.bundle, repair);
        Ok(())
    }

    fn settle_repair(&self, id: &BundleId) -> Result<(), LedgerError> {
        lock(&self.ledger_tables).repairs.remove(id);
        Ok(())
    }

    fn repairs(&self) -> Result<Vec<RepairRow>, LedgerError> {
        Ok(lock(&self.ledger_tables).repairs.values().copied().collect())
    }

    fn flush(&self) -> Result<(), LedgerError> {
        let ledger_tables = lock(&self.ledger_tables).clone();
        *lock(&self.flushed) = ledger_tables;
        Ok(())
    }
}
