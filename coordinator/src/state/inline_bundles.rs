//! Writes bundles that arrive inline in log entries (decision 0018) to their own files.
//!
//! The files are written when the commit is applied and synced in batches: before a snapshot makes
//! the log entries disposable, and before this node reports that it holds them. Until then, the log
//! is the durable copy.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};

use proto::env::Env;
use proto_types::{BundleId, lock};
use storage::bundles::{BundleError, BundleStore};
use storage::ledger::{Ledger, LedgerBundleRow, LedgerError};

/// Stores the inline bundles of applied entries. Cheap to clone. Its methods block.
#[derive(Clone)]
pub(crate) struct InlineBundleWriter {
    inner: Arc<InlineBundleWriterInner>,
}

struct InlineBundleWriterInner {
    env: Env,
    store: Arc<dyn BundleStore>,
    ledger: Arc<dyn Ledger>,
    /// Bundles that are written but not yet referenced by the published state, with a reference
    /// count. They must not be treated as abandoned.
    arriving: Mutex<BTreeMap<BundleId, usize>>,
    /// Bundles whose write or deletion is not known to be on stable storage.
    unsynced: Mutex<BTreeSet<BundleId>>,
    /// Held while files are being written.
    writing: Mutex<()>,
    /// Held while files are being synced.
    syncing: Mutex<()>,
}

/// Protects newly written bundles from cleanup. Drop it once the state that references them is
/// published.
pub(crate) struct InlineBundleGuard {
    inner: Arc<InlineBundleWriterInner>,
    ids: Vec<BundleId>,
}

impl Drop for InlineBundleGuard {
    fn drop(&mut self) {
        let mut arriving = lock(&self.inner.arriving);
        for id in &self.ids {
            if let Some(count) = arriving.get_mut(id) {
                *count -= 1;
            }
        }
        arriving.retain(|_, count| *count > 0);
    }
}

/// An error while writing inline bundles. The node must exit (R3).
#[derive(Debug, thiserror::Error)]
pub(crate) enum InlineBundleError {
    /// The bundle store failed.
    #[error(transparent)]
    Store(#[from] BundleError),
    /// The ledger failed.
    #[error(transparent)]
    Ledger(#[from] LedgerError),
}

impl fmt::Debug for InlineBundleWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InlineBundleWriter").finish_non_exhaustive()
    }
}

impl InlineBundleWriter {
    pub(crate) fn new(env: Env, store: Arc<dyn BundleStore>, ledger: Arc<dyn Ledger>) -> Self {
        let inner = InlineBundleWriterInner {
            env,
            store,
            ledger,
            arriving: Mutex::default(),
            unsynced: Mutex::default(),
            writing: Mutex::default(),
            syncing: Mutex::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Writes the bundles. They are protected from cleanup until the returned guard is dropped.
    pub(crate) fn put(
        &self,
        bundles: &[(BundleId, Vec<u8>)],
    ) -> Result<InlineBundleGuard, InlineBundleError> {
        let inner = &*self.inner;
        let ids: Vec<BundleId> = bundles.iter().map(|(id, _)| *id).collect();
        for id in &ids {
            *lock(&inner.arriving).entry(*id).or_default() += 1;
        }
        let arriving = InlineBundleGuard { inner: self.inner.clone(), ids };
        let now = inner.env.clock.now();
        // Concurrent writers of one bundle, as with a resent snapshot, would interfere with each
        // other's file.
        let _one = lock(&inner.writing);
        for (id, bytes) in bundles {
            inner.store.put(id, bytes)?;
            // Insert only after the write. Otherwise a concurrent sync could clear the entry
            // without syncing the file.
            lock(&inner.unsynced).insert(*id);
            let row = LedgerBundleRow { bytes: bytes.len() as u64, last_scrubbed: Some(now) };
            inner.ledger.put_bundle(id, row)?;
        }
        Ok(arriving)
    }

    /// Deletes any bundle, and leaves it to the next [`Self::sync`] to make that durable.
    pub(crate) fn unlink(&self, id: &BundleId) -> Result<(), BundleError> {
        self.inner.store.unlink(id)?;
        lock(&self.inner.unsynced).insert(*id);
        Ok(())
    }

    /// Returns the written bundles that the published state does not reference yet.
    pub(crate) fn unpublished(&self) -> BTreeSet<BundleId> {
        lock(&self.inner.arriving).keys().copied().collect()
    }

    /// Syncs all written bundles to stable storage, if any are unsynced.
    pub(crate) fn sync(&self) -> Result<(), InlineBundleError> {
        self.sync_if(|unsynced| !unsynced.is_empty())
    }

    /// Syncs all written bundles if one of `ids` may be only in the page cache.
    pub(crate) fn sync_for(&self, ids: &[BundleId]) -> Result<(), InlineBundleError> {
        self.sync_if(|unsynced| ids.iter().any(|id| unsynced.contains(id)))
    }

    fn sync_if(
        &self,
        is_due: impl Fn(&BTreeSet<BundleId>) -> bool,
    ) -> Result<(), InlineBundleError> {
        // Wait for a concurrent sync, because the bundles that it took off the list are not durable
        // until it finishes.
        let _one = lock(&self.inner.syncing);
        let taken = {
            let mut unsynced = lock(&self.inner.unsynced);
            if !is_due(&unsynced) {
                return Ok(());
            }
            std::mem::take(&mut *unsynced)
        };
        self.inner.store.sync().inspect_err(|_| lock(&self.inner.unsynced).extend(taken))?;
        Ok(())
    }
}
