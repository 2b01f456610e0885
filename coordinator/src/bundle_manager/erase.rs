//! Erases the encrypted keys of a deleted workload cluster from this node. They are stored in
//! bundles, so this removes complete, partial and quarantined bundle files, and the Raft log files
//! that contained bundles.
//!
//! The node acknowledges the replicated `Erasure` only afterward, because users rely on it as
//! evidence that a key is gone.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use coordinator_core::{AcknowledgeErasure, Command, Erasure, KeysCommand, Outcome};
use proto::ApiError;
use proto_types::{BundleId, ClusterId, Code, LogIndex, lock};
use storage::bundles::{BundleError, BundleStore};

use super::bucket::access_catalog;
use super::{BundleManager, BundleManagerInner, store_error};
use crate::raft::{LogPurgeTarget, core_request};

/// Retry delay after a failed attempt, for example during a network partition.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Performs pending erasures until the future is dropped.
pub(crate) async fn run_erasures(bundle_manager: &BundleManager) {
    let mut changes = bundle_manager.inner.raft.watch();
    // Kept across attempts so that a retry resumes. Each fresh start would begin a new log file.
    let mut forgetting = None;
    loop {
        let state = changes.borrow_and_update().state.clone();
        let pending: Vec<(LogIndex, Erasure)> = state
            .unacknowledged_erasures(bundle_manager.inner.this)
            .map(|(change_id, erasure)| (change_id, erasure.clone()))
            .collect();
        if pending.is_empty() {
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
            continue;
        }
        match bundle_manager.erase(&pending, &mut forgetting).await {
            Ok(()) => forgetting = None,
            Err(error) => {
                tracing::info!(%error, "cannot finish erasing a deleted cluster's keys on this \
                    coordinator; will retry");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

impl BundleManager {
    async fn erase(
        &self,
        pending: &[(LogIndex, Erasure)],
        forgetting: &mut Option<LogPurgeTarget>,
    ) -> Result<(), ApiError> {
        // Purge the log first. Otherwise a restart would recreate the inline bundles from it.
        self.inner.raft.purge_entire_log(forgetting).await?;
        let clusters: BTreeSet<ClusterId> = pending.iter().map(|(_, row)| row.cluster).collect();
        let objects: Vec<_> = pending.iter().flat_map(|(_, row)| row.objects.clone()).collect();
        let gate = self.inner.gate.clone().lock_owned().await;
        self.blocking("erase-keys", move |inner| {
            let _gate = gate;
            // Garbage collection may have deleted some of the files without syncing yet.
            inner.check_inline_sync(inner.inline.sync())?;
            erase_files(inner, &clusters)?;
            let Some(bucket) = &inner.bucket else { return Ok(()) };
            for (generation, bundle) in objects {
                let aside = bucket.for_generation(generation).discard_quarantined(&bundle);
                aside.map_err(store_error)?;
            }
            clusters.iter().try_for_each(|cluster| access_catalog::erase_keys(inner, *cluster))
        })
        .await?;
        for (change_id, erasure) in pending {
            let command = AcknowledgeErasure { change_id: *change_id, node: self.inner.this };
            let command = Command::Keys(Box::new(KeysCommand::AcknowledgeErasure(command)));
            match self.inner.raft.propose(core_request(None, command)).await?.0 {
                Outcome::KeysNoted { .. } => tracing::info!(
                    event = "keys_erased",
                    cluster = %erasure.cluster,
                    "act" = change_id.get(),
                    "erased a deleted cluster's keys on this coordinator"
                ),
                // The erasure record was removed in the meantime, so no acknowledgment is needed.
                Outcome::Refused(refusal) => {
                    tracing::info!(%refusal, "the key erasure report was rejected")
                }
                outcome => return Err(ApiError::new(Code::Internal, format!("{outcome:?}"))),
            }
        }
        Ok(())
    }
}

/// Deletes the clusters' files. The caller must hold the gate. This scans the disk instead of
/// trusting the ledger, because the erasure must be complete.
fn erase_files(
    inner: &Arc<BundleManagerInner>,
    clusters: &BTreeSet<ClusterId>,
) -> Result<(), ApiError> {
    let claims = inner.check_ledger(inner.ledger.all_claims())?;
    let held = inner.store.list().map_err(store_error)?;
    let partials = inner.store.partials().map_err(store_error)?;
    let aside = inner.store.quarantined().map_err(store_error)?;
    let arriving = inner.inline.unpublished();
    let state = inner.raft.local().state;
    let live = claims.iter().filter(|claim| state.accepts_bundles_for(&claim.lease));
    let live: BTreeSet<BundleId> = live.map(|claim| claim.bundle).collect();
    let is_wanted =
        |id: &BundleId| state.is_needed(id) || arriving.contains(id) || live.contains(id);
    for bundle in held.iter().map(|held| held.id).filter(|id| !is_wanted(id)) {
        match inner.store.header(&bundle) {
            Ok(header) if !clusters.contains(&header.header().cluster) => continue,
            // An unreferenced bundle with an unreadable header may belong to the cluster.
            Ok(_) | Err(BundleError::Header { .. }) => {}
            Err(BundleError::NotFound { .. }) => continue,
            Err(error) => return Err(store_error(error)),
        }
        let _writing = inner.begin_write(bundle)?;
        inner.check_write(inner.store.delete(&bundle))?;
        inner.check_ledger(inner.ledger.remove_bundle(&bundle))?;
        lock(&inner.verified).remove(&bundle);
    }
    // The owner is recorded at the end of a bundle, which partial files lack.
    for bundle in partials.iter().map(|partial| partial.id).filter(|id| !is_wanted(id)) {
        let _writing = inner.begin_write(bundle)?;
        inner.check_write(inner.store.abandon(&bundle))?;
    }
    for bundle in aside.iter().map(|aside| aside.id).filter(|id| state.bundle(id).is_none()) {
        inner.check_write(inner.store.discard_quarantined(&bundle))?;
    }
    Ok(())
}
