//! Bundle housekeeping after every state change: fetches missing bundles, reports the bundles that
//! this node holds, and deletes unreferenced bundles and the leftovers of ended uploads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coordinator_core::finding_kinds::BUNDLE_DAMAGED;
use coordinator_core::{
    BundleRow, ClearFinding, Command, FindingKey, FindingScope, RecordHolders, State, limits,
};
use proto::ApiError;
use proto_types::{BundleId, Code, LogIndex, lock};
use storage::bundles::BundleStore;
use storage::ledger::UploadClaim;

use super::{BundleManager, BundleManagerInner, store_error};
use crate::bundle_manager::missing_bundles::is_accepted_loss;
use crate::raft::core_request;
use crate::telemetry;

/// Delay that batches changes arriving close together.
const DEBOUNCE: Duration = Duration::from_millis(300);
/// Ratio of idle time to work, so that housekeeping takes a tenth of the time. Scanning many
/// bundles is slow and partly blocks uploads.
const IDLE_TO_WORK_RATIO: u32 = 9;
/// Maximum pause, so that a slow repair does not postpone the next one.
const IDLE_MAX: Duration = Duration::from_secs(2);
/// Interval at which failed work is retried even without a state change.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Interval for reporting inline bundles. Until then, the state records only that a quorum has
/// them.
const INLINE_REPORT_INTERVAL_MS: u64 = 10_000;

/// Returns the findings of removed nodes, which those nodes can no longer clear.
pub(crate) fn findings_of_removed_nodes(state: &State) -> Vec<FindingKey> {
    let is_left = |key: &&FindingKey| matches!(key.scope, FindingScope::Node(node) if state.was_removed(node));
    state.findings().map(|(key, _)| key).filter(is_left).cloned().collect()
}

/// Runs bundle housekeeping until the future is dropped.
pub(crate) async fn run_housekeeping(bundle_manager: &BundleManager) {
    let mut changes = bundle_manager.inner.raft.watch();
    loop {
        let woken = async {
            tokio::select! {
                _ = changes.changed() => {}
                () = bundle_manager.inner.wake.notified() => {}
            }
        };
        // Wake on a change, on a request or on the timeout.
        let _ = tokio::time::timeout(RETRY_INTERVAL, woken).await;
        tokio::time::sleep(DEBOUNCE).await;
        let began = bundle_manager.inner.env.clock.elapsed_millis();
        if let Err(error) = bundle_manager.round().await {
            tracing::warn!(%error, "housekeeping failed; will retry");
        }
        let took = bundle_manager.inner.env.clock.elapsed_millis().saturating_sub(began);
        tokio::time::sleep((Duration::from_millis(took) * IDLE_TO_WORK_RATIO).min(IDLE_MAX)).await;
    }
}

/// The replicated state and the bundles that this node holds.
struct LocalHoldings {
    state: Arc<State>,
    /// The held bundles, with their sizes.
    held: BTreeMap<BundleId, u64>,
}

impl LocalHoldings {
    /// Returns the bundles that this node should fetch, with their sizes. Bundles without any copy
    /// are excluded; the leader reports those.
    fn missing(&self) -> Vec<(BundleId, u64)> {
        let bundles = self.wanted().filter(|(_, row)| !row.has_no_copy());
        bundles.map(|(id, row)| (*id, row.facts.bytes)).collect()
    }

    /// Returns the number of required bundles that have no copy anywhere.
    fn lost(&self) -> u64 {
        self.wanted().filter(|(_, row)| row.has_no_copy()).count() as u64
    }

    fn wanted(&self) -> impl Iterator<Item = (&BundleId, &BundleRow)> {
        let bundles = self.state.bundles();
        bundles.filter(move |(id, row)| self.state.wants_copies(row) && !self.held.contains_key(id))
    }
}

impl BundleManager {
    async fn round(&self) -> Result<(), ApiError> {
        // Update the disk space first, because the remaining steps need a leader.
        self.space().await?;
        self.remove_abandoned().await?;
        let mut look = self.read_holdings().await?;
        let absent = look.missing();
        let mut missing = 0;
        let mut lacks_room = false;
        for (bundle, bytes) in absent.iter().copied() {
            // A bundle that is being written is not missing.
            if lock(&self.inner.receiving).contains(&bundle) {
                continue;
            }
            // Do not make a peer read a copy that does not fit. Smaller bundles may still fit.
            if !self.fits(bundle, bytes).await? {
                lacks_room = true;
                missing += 1;
                continue;
            }
            let repaired = self.repair(bundle).await;
            if repaired.as_ref().is_err_and(|error| error.code() == Code::NoSpace) {
                lacks_room = true;
                missing += 1;
                // A peer has an intact copy.
                self.report_damage(bundle, false).await;
                continue;
            }
            let is_busy = repaired.as_ref().is_err_and(|error| error.code() == Code::Busy);
            if is_busy || !self.inner.raft.local().state.is_needed(&bundle) {
                // The bundle is being written, or its backup was pruned in the meantime.
                continue;
            }
            missing += u64::from(repaired.is_err());
            self.report_damage(bundle, repaired.is_err()).await;
        }
        let space = self.space().await?;
        self.update_disk_full_finding(space, lacks_room).await;
        self.update_disk_forecast(space).await?;
        // Some bundles may have arrived in the meantime, through a repair or an upload.
        if !absent.is_empty() {
            look = self.read_holdings().await?;
        }
        self.clear_obsolete_damage_findings(&look.state).await;
        self.record_holdings(&look).await?;
        self.report_snapshots().await?;
        let missing = missing + look.lost();
        telemetry::bundle_usage(look.held.len() as u64, look.held.values().sum(), missing);
        Ok(())
    }

    /// Clears the damage findings of bundles that this node no longer needs, for example because
    /// their cluster was deleted, they moved to the bucket, or a user has accepted their loss.
    async fn clear_obsolete_damage_findings(&self, state: &State) {
        let reported = state.findings_of(FindingScope::Node(self.inner.this)).map(|(key, _)| key);
        let mut reported: Vec<&FindingKey> =
            reported.filter(|key| key.kind == BUNDLE_DAMAGED.name).collect();
        if reported.is_empty() {
            return;
        }
        let needed = state.bundles().filter(|(_, row)| self.is_holder(state, row));
        let needed = needed.filter(|(_, row)| !is_accepted_loss(state, row));
        let needed: BTreeSet<String> = needed.map(|(id, _)| id.short()).collect();
        reported.retain(|key| !needed.contains(&key.subject));
        for key in reported {
            self.record_finding(Command::ClearFinding(ClearFinding { key: key.clone() })).await;
        }
    }

    /// Reads the state before the ledger, so that every bundle that the state attributes to this
    /// node was stored before the listing.
    async fn read_holdings(&self) -> Result<LocalHoldings, ApiError> {
        let state = self.inner.raft.local().state;
        let held =
            self.blocking("list-held", |inner| inner.check_ledger(inner.ledger.bundles())).await?;
        let held = held.into_iter().map(|(id, row)| (id, row.bytes)).collect();
        Ok(LocalHoldings { state, held })
    }

    /// Records the differences between this node's bundles and the holders in the state.
    async fn record_holdings(&self, look: &LocalHoldings) -> Result<(), ApiError> {
        let LocalHoldings { state, held } = look;
        // Inline bundles are reported in batches, which is cheaper, and a quorum is known to have
        // them in the meantime. A voter change needs the exact holders, so they are then reported
        // immediately.
        let in_log_too = state.change().is_some()
            || !state.location().settled
            || self.inner.env.clock.elapsed_millis()
                >= self.inner.named.load(Ordering::Relaxed) + INLINE_REPORT_INTERVAL_MS;
        let mut news = Vec::new();
        for (id, row) in state.bundles() {
            if state.is_released(id) || (row.in_log && !in_log_too) {
                continue;
            }
            match (held.contains_key(id), row.holders.contains(&self.inner.this)) {
                (true, false) => news.push((*id, true)),
                (false, true) if !lock(&self.inner.receiving).contains(id) => {
                    news.push((*id, false));
                }
                _ => {}
            }
        }
        let ids: Vec<BundleId> = news.iter().map(|(id, _)| *id).collect();
        self.blocking("sync-carried", move |inner| {
            inner.check_inline_sync(inner.inline.sync_for(&ids))
        })
        .await?;
        for part in news.chunks(limits::RECORDED_HOLDERS_MAX) {
            let ids = |is_here: bool| {
                part.iter().filter(|(_, here)| *here == is_here).map(|(id, _)| *id).collect()
            };
            let command = Command::RecordHolders(RecordHolders {
                node: self.inner.this,
                present: ids(true),
                absent: ids(false),
                location: state.location().changed,
            });
            self.inner.raft.propose(core_request(None, command)).await?;
        }
        if in_log_too {
            self.inner.named.store(self.inner.env.clock.elapsed_millis(), Ordering::Relaxed);
        }
        Ok(())
    }

    /// Deletes the leftovers of uploads that ended without a commit (invariant B2). The decision is
    /// made under the gate from the applied state, never from a clock.
    async fn remove_abandoned(&self) -> Result<(), ApiError> {
        // A node that just started may not have applied the entries for uploads that it
        // acknowledged earlier, so an unknown lease may still be ahead in its log. After a
        // linearizable read, all committed entries are applied and an unknown lease has really
        // ended.
        let view = self.inner.raft.read().await?;
        let started = *self.inner.started.get_or_init(|| view.applied);
        let gate = self.inner.gate.clone().lock_owned().await;
        let (removed, unneeded) = self
            .blocking("remove-abandoned", move |inner| {
                let _gate = gate;
                remove_abandoned(inner, started)
            })
            .await?;
        for bundle in removed {
            telemetry::abandoned_removed(bundle);
        }
        self.remove_unneeded(&unneeded).await
    }
}

/// Deletes abandoned bundles. Returns them, along with the other local bundles that no backup
/// needs. The caller must hold the gate.
///
/// Files are listed before the state is read, so the state knows of every listed file's lease,
/// whether it is live or has ended.
fn remove_abandoned(
    inner: &Arc<BundleManagerInner>,
    started: LogIndex,
) -> Result<(Vec<BundleId>, Vec<BundleId>), ApiError> {
    let claims = inner.check_ledger(inner.ledger.all_claims())?;
    let held = inner.check_ledger(inner.ledger.bundles())?;
    let partials = inner.store.partials().map_err(store_error)?;
    // List these before reading the state too, because inline bundles are written just before the
    // state that references them is published.
    let arriving = inner.inline.unpublished();
    let state = inner.raft.local().state;

    let is_live = |claim: &UploadClaim| state.accepts_bundles_for(&claim.lease);
    let live: BTreeSet<BundleId> =
        claims.iter().filter(|claim| is_live(claim)).map(|claim| claim.bundle).collect();
    let mut unwanted = BTreeSet::new();
    let (mut ended, mut busy) = (BTreeSet::new(), BTreeSet::new());
    for claim in claims.iter().filter(|claim| !is_live(claim)) {
        ended.insert(claim.lease);
        if !live.contains(&claim.bundle) {
            unwanted.insert(claim.bundle);
        }
    }
    // Partial files may lack a claim, for example after the ledger was lost. With no upload in
    // progress, none can be about to be committed.
    if state.uploads().next().is_none() && state.restore().is_none() {
        unwanted.extend(partials.iter().map(|partial| partial.id));
    }
    // A large fleet always has uploads in progress, but those that began after this process started
    // have their claims.
    let mut unneeded = Vec::new();
    if state.uploads().all(|(_, lease)| lease.index > started) && state.restore().is_none() {
        let held = held.iter().map(|(bundle, _)| *bundle);
        unneeded.extend(held.filter(|id| state.bundle(id).is_none() && !unwanted.contains(id)));
    }
    let mut removed = Vec::new();
    // Once all bundles are in the bucket, the local copies can be deleted (invariant B1).
    unwanted.extend(held.iter().map(|(bundle, _)| *bundle).filter(|id| state.is_released(id)));
    for bundle in unwanted {
        if arriving.contains(&bundle) || (state.is_needed(&bundle) && !state.is_released(&bundle)) {
            continue;
        }
        if inner.remove(bundle, false)? {
            removed.push(bundle);
        } else {
            busy.insert(bundle);
        }
    }
    for claim in &claims {
        if busy.contains(&claim.bundle) {
            ended.remove(&claim.lease);
        }
    }
    // Free the memory held by bucket uploads that have ended.
    if let Some(bucket) = &inner.bucket {
        for (bundle, generation) in bucket.incomplete_uploads() {
            let is_copy = state.location().copies == generation;
            if !is_copy && !state.is_announced(generation, &bundle) {
                inner.check_write(bucket.for_generation(generation).abandon(&bundle))?;
            }
        }
    }
    for lease in ended {
        inner.check_ledger(inner.ledger.release_claims(&lease))?;
    }
    Ok((removed, unneeded))
}

#[cfg(test)]
mod tests {
    use coordinator_core::finding_kinds::{CLOCK_SKEWED, COORDINATOR_SILENT};
    use coordinator_core::{AddNode, FindingHandle, RemoveNode};

    use super::*;
    use crate::auth::authority::tests::{initialized_state, run_at};

    #[test]
    fn findings_of_removed_node_are_all_cleared() {
        let (mut state, now) = initialized_state();
        let (name, address) = ("two".to_owned(), "two.example:7401".to_owned());
        run_at(&mut state, now, Command::AddNode(AddNode { name, address }));
        let node = state.nodes().next().expect("it was added").id;
        let found =
            [&CLOCK_SKEWED, &COORDINATOR_SILENT].map(|kind| FindingHandle::of_node(kind, node));
        for finding in &found {
            run_at(&mut state, now, finding.raise("m").into());
        }
        assert_eq!(findings_of_removed_nodes(&state), []);
        run_at(&mut state, now, Command::RemoveNode(RemoveNode { node }));
        assert_eq!(findings_of_removed_nodes(&state), found.map(|finding| finding.key().clone()));
    }
}
