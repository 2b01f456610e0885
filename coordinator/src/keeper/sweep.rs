//! The keeper's housekeeping after every change of the state: fetches what is missing, tells the
//! fleet what this node holds, and removes what ended uploads left behind and what no point needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coordinator_core::finding_kinds::BUNDLE_DAMAGED;
use coordinator_core::{
    BundleRow, ClearFinding, Command, FindingKey, RecordHolders, Scope, State, limits,
};
use proto::ApiError;
use proto_types::{BundleId, Code, LogIndex};
use storage::bundles::BundleStore;
use storage::ledger::UploadClaim;

use super::{Inner, Keeper, lock, store_error};
use crate::service::core_request;
use crate::telemetry;

/// Changes that come together are looked at together.
const DEBOUNCE: Duration = Duration::from_millis(300);
/// A look at many bundles takes long, and uploads wait for parts of it: it is to take a tenth of
/// the time.
const REST_PER_WORK: u32 = 9;
/// A repair takes long, too, and is no reason to leave the next one for later.
const REST_MAX: Duration = Duration::from_secs(2);
/// Even without a change, what failed is tried again.
const ROUND: Duration = Duration::from_secs(10);
/// How long the fleet knows of what the log has brought only that a majority has it.
const NAME_EVERY_MS: u64 = 10_000;

/// What stands of removed nodes: neither they nor anybody else takes it back any more.
pub(crate) fn left_behind(state: &State) -> Vec<FindingKey> {
    let is_left =
        |key: &&FindingKey| matches!(key.scope, Scope::Node(node) if state.was_removed(node));
    state.findings().map(|(key, _)| key).filter(is_left).cloned().collect()
}

/// Keeps house and books until it is dropped.
pub(crate) async fn keep_house(keeper: Keeper) {
    tokio::join!(keep_bundles(&keeper), keeper.keep_books());
}

async fn keep_bundles(keeper: &Keeper) {
    let mut changes = keeper.inner.raft.watch();
    loop {
        let woken = async {
            tokio::select! {
                _ = changes.changed() => {}
                () = keeper.inner.wake.notified() => {}
            }
        };
        // Either is a reason to look.
        let _ = tokio::time::timeout(ROUND, woken).await;
        tokio::time::sleep(DEBOUNCE).await;
        let began = keeper.inner.env.clock.elapsed_millis();
        if let Err(error) = keeper.round().await {
            tracing::warn!(%error, "housekeeping failed; will retry");
        }
        let took = keeper.inner.env.clock.elapsed_millis().saturating_sub(began);
        tokio::time::sleep((Duration::from_millis(took) * REST_PER_WORK).min(REST_MAX)).await;
    }
}

/// What the fleet needs, and what is here.
struct Look {
    state: Arc<State>,
    /// With their bytes.
    held: BTreeMap<BundleId, u64>,
}

impl Look {
    /// What should be here and is not, with its bytes. Of what nobody has there is nothing to fetch; that is the leader's
    /// to report.
    fn missing(&self) -> Vec<(BundleId, u64)> {
        let bundles = self.wanted().filter(|(_, row)| !row.is_nowhere());
        bundles.map(|(id, row)| (*id, row.facts.bytes)).collect()
    }

    /// How many of them nobody has.
    fn lost(&self) -> u64 {
        self.wanted().filter(|(_, row)| row.is_nowhere()).count() as u64
    }

    fn wanted(&self) -> impl Iterator<Item = (&BundleId, &BundleRow)> {
        let bundles = self.state.bundles();
        bundles.filter(move |(id, row)| self.state.wants_copies(row) && !self.held.contains_key(id))
    }
}

impl Keeper {
    async fn round(&self) -> Result<(), ApiError> {
        // Also where there is no leader, and all else has to wait.
        self.space().await?;
        self.remove_abandoned().await?;
        let mut look = self.look().await?;
        let absent = look.missing();
        let mut missing = 0;
        let mut lacks_room = false;
        for (bundle, bytes) in absent.iter().copied() {
            // One that is being written is not missing.
            if lock(&self.inner.receiving).contains(&bundle) {
                continue;
            }
            // No peer need read a copy for which there is no room. Smaller ones may have some.
            if !self.fits(bundle, bytes).await? {
                lacks_room = true;
                missing += 1;
                continue;
            }
            let repaired = self.repair(bundle).await;
            if repaired.as_ref().is_err_and(|error| error.code() == Code::NoSpace) {
                lacks_room = true;
                missing += 1;
                // A peer sent a good copy.
                self.report_damage(bundle, false).await;
                continue;
            }
            let is_busy = repaired.as_ref().is_err_and(|error| error.code() == Code::Busy);
            if is_busy || !self.inner.raft.local().state.is_needed(&bundle) {
                // It is arriving this very moment, or its point has gone meanwhile.
                continue;
            }
            missing += u64::from(repaired.is_err());
            self.report_damage(bundle, repaired.is_err()).await;
        }
        let space = self.space().await?;
        self.report_room(space, lacks_room).await;
        self.look_ahead(space).await?;
        // Some of them may have arrived meanwhile, by a repair or by themselves.
        if !absent.is_empty() {
            look = self.look().await?;
        }
        self.forget_damage(&look.state).await;
        self.record_holdings(&look).await?;
        self.report_snapshots().await?;
        let missing = missing + look.lost();
        telemetry::held(look.held.len() as u64, look.held.values().sum(), missing);
        Ok(())
    }

    /// What was told of a damaged bundle ends where this node needs it no more: its cluster was deleted, or it went
    /// into the bucket.
    async fn forget_damage(&self, state: &State) {
        let told = state.findings_of(Scope::Node(self.inner.this)).map(|(key, _)| key);
        let mut told: Vec<&FindingKey> =
            told.filter(|key| key.kind == BUNDLE_DAMAGED.name).collect();
        if told.is_empty() {
            return;
        }
        let needed = state.bundles().filter(|(_, row)| self.is_holder(state, row));
        let needed: BTreeSet<String> = needed.map(|(id, _)| id.short()).collect();
        told.retain(|key| !needed.contains(&key.subject));
        for key in told {
            self.record_finding(Command::ClearFinding(ClearFinding { key: key.clone() })).await;
        }
    }

    /// The state first: what it says is here was here before it said so.
    async fn look(&self) -> Result<Look, ApiError> {
        let state = self.inner.raft.local().state;
        let held = self.blocking("list-held", |inner| inner.noted(inner.ledger.bundles())).await?;
        let held = held.into_iter().map(|(id, row)| (id, row.bytes)).collect();
        Ok(Look { state, held })
    }

    /// Tells the fleet what this node has that it is not known for, and the other way round.
    async fn record_holdings(&self, look: &Look) -> Result<(), ApiError> {
        let Look { state, held } = look;
        // Who has what the log has brought is not asked at once: together it costs less, and until
        // then it is known that a majority has it. A change of the voters waits for the names.
        let in_log_too = state.change().is_some()
            || !state.home().settled
            || self.inner.env.clock.elapsed_millis()
                >= self.inner.named.load(Ordering::Relaxed) + NAME_EVERY_MS;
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
        self.blocking("sync-carried", move |inner| inner.carried(inner.carried.sync_for(&ids)))
            .await?;
        for part in news.chunks(limits::RECORDED_HOLDERS_MAX) {
            let ids = |is_here: bool| {
                part.iter().filter(|(_, here)| *here == is_here).map(|(id, _)| *id).collect()
            };
            let command = Command::RecordHolders(RecordHolders {
                node: self.inner.this,
                present: ids(true),
                absent: ids(false),
                home: state.home().changed,
            });
            self.inner.raft.propose(core_request(None, command)).await?;
        }
        if in_log_too {
            self.inner.named.store(self.inner.env.clock.elapsed_millis(), Ordering::Relaxed);
        }
        Ok(())
    }

    /// Removes what uploads left that have ended without a commit (invariant B2): under the gate,
    /// by the state as applied here, never by a clock.
    async fn remove_abandoned(&self) -> Result<(), ApiError> {
        // A node that has just started may not have applied yet what it acknowledged before: a
        // lease that it does not know may still lie ahead in its log. After a linearizable read
        // it has applied everything that was committed, so such a lease has truly ended.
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

/// Under the gate. What is here is listed before the state is looked at: whatever is listed came
/// in under a lease that the state knows by then, or knows to be over. Gives what was
/// removed, and what else is here that no point needs.
fn remove_abandoned(
    inner: &Arc<Inner>,
    started: LogIndex,
) -> Result<(Vec<BundleId>, Vec<BundleId>), ApiError> {
    let claims = inner.noted(inner.ledger.all_claims())?;
    let held = inner.noted(inner.ledger.bundles())?;
    let partials = inner.store.partials().map_err(store_error)?;
    // Listed between the two as well: what the log has just brought is here, and the state that
    // needs it follows.
    let arriving = inner.carried.arriving();
    let state = inner.raft.local().state;

    let is_live = |claim: &UploadClaim| state.brings_bundles(&claim.lease);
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
    // Without a claim, as after the ledger was lost: nobody is uploading anything, so nobody can
    // be about to commit it.
    if state.uploads().next().is_none() && state.restore().is_none() {
        unwanted.extend(partials.iter().map(|partial| partial.id));
    }
    // In a large fleet somebody always uploads; but who began after this process did has his claims.
    let mut unneeded = Vec::new();
    if state.uploads().all(|(_, lease)| lease.index > started) && state.restore().is_none() {
        let held = held.iter().map(|(bundle, _)| *bundle);
        unneeded.extend(held.filter(|id| state.bundle(id).is_none() && !unwanted.contains(id)));
    }
    let mut removed = Vec::new();
    // In the bucket, and so are all others: the copies here may go (invariant B1).
    unwanted.extend(held.iter().map(|(bundle, _)| *bundle).filter(|id| state.is_released(id)));
    for bundle in unwanted {
        if arriving.contains(&bundle) || (state.is_needed(&bundle) && !state.is_released(&bundle)) {
            continue;
        }
        if inner.remove(bundle)? {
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
    // Uploads to the bucket that are over: what they hold in memory.
    if let Some(bucket) = &inner.bucket {
        for (bundle, generation) in bucket.begun() {
            let is_copy = state.home().copies == generation;
            if !is_copy && !state.is_announced(generation, &bundle) {
                inner.wrote(bucket.of(generation).abandon(&bundle))?;
            }
        }
    }
    for lease in ended {
        inner.noted(inner.ledger.release_claims(&lease))?;
    }
    Ok((removed, unneeded))
}

#[cfg(test)]
mod tests {
    use coordinator_core::finding_kinds::{CLOCK_SKEWED, COORDINATOR_SILENT};
    use coordinator_core::{AddNode, RemoveNode, Topic};

    use super::*;
    use crate::authority::tests::{founded, run_at};

    #[test]
    fn findings_of_a_removed_node_go_whatever_they_are() {
        let (mut state, now) = founded();
        let (name, address) = ("two".to_owned(), "two.example:7401".to_owned());
        run_at(&mut state, now, Command::AddNode(AddNode { name, address }));
        let node = state.nodes().next().expect("it was added").id;
        let found = [&CLOCK_SKEWED, &COORDINATOR_SILENT].map(|kind| Topic::of_node(kind, node));
        for finding in &found {
            run_at(&mut state, now, finding.raise("m").into());
        }
        assert_eq!(left_behind(&state), []);
        run_at(&mut state, now, Command::RemoveNode(RemoveNode { node }));
        assert_eq!(left_behind(&state), found.map(|finding| finding.key().clone()));
    }
}
