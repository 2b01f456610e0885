//! Garbage collection of bundle files that no backup needs (invariant B2).
//!
//! Files are deleted in small batches, because uploads wait for the same lock (the gate). While
//! holding it, each batch rechecks the state and the bundles that uploads have claimed.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto::ApiError;
use proto_types::{BundleId, lock};

use super::{BundleManager, BundleManagerInner};
use crate::telemetry;

/// Number of files deleted per acquisition of the gate.
const DELETE_BATCH: usize = 32;
/// Maximum number of files whose directories are synced one by one. Above it, one sync of the file
/// system covers all deletions, so that they keep up with inline bundles, which are synced that way.
const SYNCED_SINGLY_MAX: usize = 4 * DELETE_BATCH;
/// Time budget, after which the rest of the housekeeping runs.
const TIME_BUDGET_MS: u64 = 10_000;

impl BundleManager {
    /// Deletes those of the given bundles that are neither needed nor claimed.
    pub(super) async fn remove_unneeded(&self, bundles: &[BundleId]) -> Result<(), ApiError> {
        let clock = &self.inner.env.clock;
        let (until, mut removed) = (clock.elapsed_millis() + TIME_BUDGET_MS, 0);
        let defers_sync = bundles.len() > SYNCED_SINGLY_MAX;
        for some in bundles.chunks(DELETE_BATCH) {
            if clock.elapsed_millis() >= until {
                self.wake();
                break;
            }
            let (gate, some) = (self.inner.gate.clone().lock_owned().await, some.to_vec());
            let work = move |inner: &Arc<BundleManagerInner>| {
                let _gate = gate;
                remove(inner, &some, defers_sync)
            };
            removed += self.blocking("remove-unneeded", work).await?;
        }
        if defers_sync {
            self.blocking("sync-carried", |inner| inner.check_inline_sync(inner.inline.sync()))
                .await?;
        }
        if removed > 0 {
            telemetry::unneeded_removed(removed);
        }
        Ok(())
    }
}

/// Deletes one batch. The caller must hold the gate. Claims are listed before the state is read, so
/// a bundle committed in between shows as needed.
fn remove(
    inner: &Arc<BundleManagerInner>,
    bundles: &[BundleId],
    defers_sync: bool,
) -> Result<u64, ApiError> {
    let claims = inner.check_ledger(inner.ledger.all_claims())?;
    let claimed: BTreeSet<BundleId> = claims.iter().map(|claim| claim.bundle).collect();
    let arriving = inner.inline.unpublished();
    let state = inner.raft.local().state;
    let mut removed = 0;
    for bundle in bundles {
        let stays =
            claimed.contains(bundle) || arriving.contains(bundle) || state.is_needed(bundle);
        removed += u64::from(!stays && inner.remove(*bundle, defers_sync)?);
    }
    Ok(removed)
}

impl BundleManagerInner {
    /// Deletes all local data of a bundle. The caller must hold the gate. Returns `false` if the
    /// bundle is being written; its writer wakes the housekeeping again. With `defers_sync`, the
    /// deletion is durable only after the next sync of the inline bundles.
    pub(super) fn remove(
        self: &Arc<Self>,
        bundle: BundleId,
        defers_sync: bool,
    ) -> Result<bool, ApiError> {
        let Ok(_writing) = self.begin_write(bundle) else { return Ok(false) };
        self.check_write(self.store.abandon(&bundle))?;
        self.check_write(if defers_sync {
            self.inline.unlink(&bundle)
        } else {
            self.store.delete(&bundle)
        })?;
        self.check_ledger(self.ledger.remove_bundle(&bundle))?;
        lock(&self.verified).remove(&bundle);
        Ok(true)
    }
}
