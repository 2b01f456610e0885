//! What the leader does about the bundles' home: copies them into the bucket, ends a move once
//! every bundle is where it must be, and deletes the objects that the log gave up. And what every
//! node does: it looks whether it reaches the bucket at all, and what is there (`inventory`).

use std::sync::Arc;
use std::time::Duration;

use coordinator_core::finding_kinds::{BUCKET_DIFFERS, BUCKET_UNREACHABLE};
use coordinator_core::{
    BundleHome, Command, Outcome, RecordObjects, SetBundleHome, State, Topic, Voters,
};
use futures::StreamExt;
use proto::ApiError;
use proto_types::{BundleId, Code, FleetId, LogIndex, Severity};
use storage::bundles::{BundleError, BundleStore};

use super::{Inner, Keeper, catalog, inventory, marker, store_error};
use crate::service::core_request;
use crate::telemetry;

/// Between two rounds while there is nothing to do.
const ROUND: Duration = Duration::from_secs(5);
/// And while there is, or somebody waits for an end.
const BUSY_ROUND: Duration = Duration::from_millis(250);
/// Bundles copied at one time.
const COPIES_AT_ONCE: usize = 4;
/// Bundles copied, or objects deleted, before that is recorded: after a change of leader at most
/// so many are looked at again.
const BATCH: usize = 32;
/// Between two looks at the bucket, while bundles are kept there.
const LOOK: Duration = Duration::from_secs(30);

/// Keeps the bundles' home until it is dropped. The objects of a trial are those of a fleet that runs.
pub(crate) async fn keep_home(keeper: &Keeper, is_trial: bool) {
    tokio::join!(
        keep_moving(keeper, is_trial),
        keep_looking(keeper),
        inventory::keep(keeper),
        catalog::keep(keeper, is_trial)
    );
}

async fn keep_moving(keeper: &Keeper, is_trial: bool) {
    loop {
        let is_busy = match keeper.move_on(is_trial).await {
            Ok(is_busy) => is_busy,
            Err(error) => {
                tracing::debug!(%error, "bundle storage maintenance failed; will retry");
                false
            }
        };
        tokio::time::sleep(if is_busy { BUSY_ROUND } else { ROUND }).await;
    }
}

async fn keep_looking(keeper: &Keeper) {
    loop {
        let view = keeper.inner.raft.local();
        let need = need(&view.state, &view.durable_on());
        if view.state.fleet().is_some() {
            keeper.look_at_bucket(&view.state, need).await;
        }
        tokio::time::sleep(if need.is_some() { LOOK } else { ROUND }).await;
    }
}

/// How bad it is not to reach the bucket; `None`: there is nothing to do there.
fn need(state: &State, voters: &Voters) -> Option<Severity> {
    let home = state.home();
    if home.to == BundleHome::Bucket || !home.settled {
        return Some(Severity::Critical);
    }
    // Where no bundle ever had its home in a bucket, nobody deletes there.
    let is_deleting = home.changed.get() != 0 && spare(state, voters).next().is_some();
    is_deleting.then_some(Severity::Warning)
}

/// Objects that may be deleted: the log gave them up, and what points need of them is on the disks of a
/// majority, or in the bucket under another name. After a restore one may be the last copy of all.
fn spare(state: &State, voters: &Voters) -> impl Iterator<Item = (LogIndex, BundleId)> {
    state.objects_to_delete().filter(move |(generation, id)| {
        state.bundle(id).is_none_or(|row| match row.object {
            Some(current) => current != *generation,
            None => row.in_log || voters.have_majority(&row.holders),
        })
    })
}

impl Keeper {
    /// Postpones the deletion of pruned objects until the guard is dropped. It covers a snapshot from
    /// the time its state is read until the log has recorded it.
    pub(crate) fn protect_pruned_objects(&self) -> Arc<()> {
        self.inner.saving_snapshot.clone()
    }

    /// One round of the leader. True when the next one should come soon.
    async fn move_on(&self, is_trial: bool) -> Result<bool, ApiError> {
        let raft = &self.inner.raft;
        let state = raft.local().state;
        let home = *state.home();
        if home.changed.get() == 0 || !raft.status().is_leader {
            return Ok(home.changed.get() != 0 && !home.settled);
        }
        // Confirmed: one that is a leader no more may still do what follows, and harms nobody, but
        // need not.
        let view = raft.applied(raft.read_index().await?).await?;
        // A bucket that is gone must not hold up the move away from it; the look at it tells people.
        let deleted = if is_trial { Ok(0) } else { self.delete_given_up().await };
        let deleted = deleted.unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot delete unreferenced bucket objects; will retry");
            0
        });
        let home = *view.state.home();
        let is_there = match home.to {
            BundleHome::Bucket => {
                let copied = self.copy_to_bucket(&view.state).await?;
                if copied > 0 {
                    return Ok(true);
                }
                view.state.not_in_bucket().all(|(_, row)| row.is_nowhere())
                    && (home.settled || self.find_brought_back(&view.state).await?)
            }
            BundleHome::Disks => view.state.not_on_disks(&view.durable_on()) == 0,
        };
        if is_there && (!home.settled || view.state.is_left_in_bucket()) {
            // The copies on the disks go with it, and what was copied may be gone from the bucket since: then the log
            // knows, and refuses.
            if home.to == BundleHome::Bucket
                && self.look_into_bucket().await.seen(std::iter::empty()).is_none()
            {
                return Ok(true);
            }
            let command = SetBundleHome::Settle { began: home.began };
            let request = core_request(None, Command::SetBundleHome(command));
            match raft.propose_here(request).await?.0 {
                Outcome::Refused(refusal) => {
                    tracing::debug!(%refusal, "the bundle migration is not finished yet")
                }
                _ => {
                    tracing::info!(event = "bundles_moved", to = home.to.as_str(), "bundles moved");
                    self.wake();
                }
            }
        }
        Ok(deleted > 0 || !home.settled)
    }

    /// Deletes what the log gave up, and records that. First the one, then the other: an object
    /// that is recorded as gone is gone.
    async fn delete_given_up(&self) -> Result<usize, ApiError> {
        // In this order: a snapshot that has dropped its guard is recorded in the state.
        let is_saving = Arc::strong_count(&self.inner.saving_snapshot) > 1;
        let view = self.inner.raft.local();
        let batch: Vec<_> = spare(&view.state, &view.durable_on())
            .filter(|(generation, id)| !(is_saving && view.state.is_pruned_object(*generation, id)))
            .take(BATCH)
            .collect();
        if batch.is_empty() {
            return Ok(0);
        }
        // Elsewhere they would be gone already.
        self.confirm_bucket().await?;
        for (generation, bundle) in &batch {
            self.delete_object(*bundle, *generation).await?;
            telemetry::object_deleted(*bundle, *generation);
        }
        let deleted = batch.len();
        let began = view.state.home().began;
        let record = RecordObjects { began, present: vec![], absent: vec![], gone: batch };
        self.inner.raft.propose_here(core_request(None, Command::RecordObjects(record))).await?;
        Ok(deleted)
    }

    /// Looks at the objects of bundles that a move to the disks, turned round since, had brought back
    /// already: these copies go when this move ends, and the bucket may have been emptied meanwhile.
    /// Says whether all are there; a lost one is copied anew.
    async fn find_brought_back(&self, state: &State) -> Result<bool, ApiError> {
        let copies = state.home().copies;
        let brought_back = state.bundles().filter(|(_, row)| !row.holders.is_empty());
        let mut are_there = true;
        let brought_back =
            brought_back.filter_map(|(id, row)| Some((*id, row.object?, row.facts.bytes)));
        for (bundle, generation, bytes) in brought_back {
            // Those of this move were read when they were copied.
            if generation != copies {
                let length = self.blocking("look-for-object", move |inner| {
                    inner.objects(generation)?.size(&bundle).map_err(store_error)
                });
                if length.await? != Some(bytes) {
                    are_there &= self.scrub_object(bundle, generation).await?;
                }
            }
        }
        Ok(are_there)
    }

    /// Copies some of what is not in the bucket yet, and records that.
    async fn copy_to_bucket(&self, state: &State) -> Result<usize, ApiError> {
        let home = *state.home();
        let missing: Vec<(BundleId, u64)> = state
            .not_in_bucket()
            .filter(|(_, row)| !row.is_nowhere())
            .take(BATCH)
            .map(|(id, row)| (*id, row.facts.bytes))
            .collect();
        if missing.is_empty() {
            return Ok(0);
        }
        self.reach_bucket().await?;
        let copies = missing.into_iter().map(|(bundle, bytes)| async move {
            let copied = self.copy_one(bundle, bytes, home.copies).await;
            if let Err(error) = &copied {
                tracing::warn!(%bundle, %error, "cannot copy a bundle to the bucket; will retry");
            }
            copied.ok().map(|()| bundle)
        });
        let copied: Vec<Option<BundleId>> =
            futures::stream::iter(copies).buffer_unordered(COPIES_AT_ONCE).collect().await;
        let present: Vec<BundleId> = copied.into_iter().flatten().collect();
        if present.is_empty() {
            return Ok(0);
        }
        // The nodes delete their copies for what is recorded here.
        self.confirm_bucket().await?;
        // The move may have been turned round meanwhile: then these are nobody's, and the log knows
        // their names from the bundles themselves.
        let copied = present.len();
        let record = RecordObjects { began: home.began, present, absent: vec![], gone: vec![] };
        self.inner.raft.propose_here(core_request(None, Command::RecordObjects(record))).await?;
        Ok(copied)
    }

    /// From this node's good copy, which a peer gives where it lacks one.
    async fn copy_one(
        &self,
        bundle: BundleId,
        bytes: u64,
        generation: LogIndex,
    ) -> Result<(), ApiError> {
        self.inner.objects(generation)?;
        if !(self.holds(bundle).await? && self.verify(bundle).await?) {
            self.repair(bundle).await?;
        }
        self.blocking("copy-to-bucket", move |inner| copy(inner, bundle, bytes, generation))
            .await?;
        self.inner.remember_object(bundle, generation);
        Ok(())
    }

    /// Raises a finding while this node does not reach the bucket, or has another one than the others, and clears it
    /// when that is over.
    async fn look_at_bucket(&self, state: &State, need: Option<Severity>) {
        let this = self.inner.this;
        let (mut unreachable, mut differs) = (None, None);
        if need.is_some() {
            let reached = async {
                let strangers = self.bucket_strangers(false).await?;
                let listing = self.blocking("list-bucket", |inner| {
                    marker::require_listable(inner.objects(LogIndex::new(0))?.bucket())
                });
                listing.await.map(|()| strangers)
            };
            match reached.await {
                Ok(strangers) if strangers.is_empty() => {}
                Ok(strangers) => differs = Some(self.told_apart(&strangers)),
                Err(error) => {
                    unreachable = Some(format!("node {this} cannot reach the bucket: {error}"));
                }
            }
        }
        let severity = need.unwrap_or(Severity::Warning);
        for (kind, problem) in [(&BUCKET_UNREACHABLE, unreachable), (&BUCKET_DIFFERS, differs)] {
            let finding = Topic::of_node(kind, this);
            let due = problem.map(|mut message| {
                message.truncate(message.floor_char_boundary(1000));
                finding.raise_as(severity, message)
            });
            if let Some(command) = finding.settle(state, due) {
                self.record_finding(command).await;
            }
        }
    }

    /// Marks the bucket as this fleet's, so that bundles may go there.
    pub(crate) async fn claim_bucket(&self, fleet: FleetId) -> Result<(), ApiError> {
        // Another fleet's takes nothing of this one.
        self.blocking("look-at-mark", move |inner| {
            marker::require_free(inner.objects(LogIndex::new(0))?.bucket(), fleet)
        })
        .await?;
        // No mark goes where a share is not mounted.
        self.confirm_unmarked().await?;
        self.blocking("mark-bucket", move |inner| {
            let store = inner.objects(LogIndex::new(0))?;
            marker::mark(store.bucket(), fleet)
        })
        .await
    }
}

/// One bundle from the disk into the bucket; read back before this returns.
fn copy(inner: &Inner, bundle: BundleId, bytes: u64, generation: LogIndex) -> Result<(), ApiError> {
    const PIECE_BYTES: usize = 1 << 20;
    let objects = inner.objects(generation)?;
    inner.find_mark()?;
    let mut at = objects.begin(&bundle, bytes).map_err(store_error)?;
    if at == bytes {
        // There already, from a leader that died before it could say so, or being sent by another
        // thread: the end tells, and what is there is read like what was just written.
        objects.finish(&bundle, bytes).map_err(store_error)?;
        let verified = objects.verify(&bundle);
        if matches!(verified, Err(BundleError::Damaged { .. })) {
            // Makes room for the next try.
            objects.quarantine(&bundle).map_err(store_error)?;
        }
        return verified.map_err(store_error);
    }
    while at < bytes {
        let piece = inner.store.read_range(&bundle, at, PIECE_BYTES).map_err(store_error)?;
        if piece.is_empty() {
            return Err(ApiError::new(Code::Damaged, "this node's copy is truncated"));
        }
        objects.write(&bundle, at, &piece).map_err(store_error)?;
        at += piece.len() as u64;
    }
    objects.finish(&bundle, bytes).map_err(store_error)
}

#[cfg(test)]
mod tests {
    use coordinator_core::RecordHolders;
    use proto_types::NodeId;

    use super::*;
    use crate::authority::tests::run_at;

    /// A fleet whose bundles are on its disks.
    const FLEET: &[u8] = include_bytes!("../../tests/fixtures/v4.snapshot");

    /// Begins the moves to the bucket and back, and ends the second.
    fn move_there_and_back(state: &mut State, mut each: impl FnMut(&State)) {
        let now = state.log_time();
        for to in [BundleHome::Bucket, BundleHome::Disks] {
            run_at(state, now, Command::SetBundleHome(SetBundleHome::Begin { to }));
            each(state);
        }
        let began = state.home().began;
        run_at(state, now, Command::SetBundleHome(SetBundleHome::Settle { began }));
    }

    /// Node 1, which is all there is, says that it has these.
    fn have(state: &mut State, present: Vec<BundleId>) -> Voters {
        let (node, home, now) = (NodeId::new(1), state.home().changed, state.log_time());
        let record = RecordHolders { node, present, absent: vec![], home };
        run_at(state, now, Command::RecordHolders(record));
        Voters::of([node].into())
    }

    #[test]
    fn invariant_b1_object_that_is_the_last_copy_is_not_deleted_after_a_restore() {
        let mut state = crate::snapshot_file::inspect(FLEET).unwrap().state;
        move_there_and_back(&mut state, |_| {});
        let given_up: Vec<BundleId> = state.objects_to_delete().map(|(_, id)| id).collect();
        assert!(given_up.len() > 1);
        let mut kept = given_up.clone();
        // No disk has any of them; then one is fetched after the other.
        let mut voters = Voters::of([NodeId::new(1)].into());
        while let Some(fetched) = kept.pop() {
            let spare: Vec<BundleId> = spare(&state, &voters).map(|(_, id)| id).collect();
            assert_eq!(spare, given_up[kept.len() + 1..]);
            voters = have(&mut state, vec![fetched]);
        }
        assert_eq!(spare(&state, &voters).count(), given_up.len());
    }

    #[test]
    fn bucket_is_needed_until_the_last_object_that_was_given_up_is_deleted() {
        let mut state = crate::snapshot_file::inspect(FLEET).unwrap().state;
        let now = state.log_time();
        let all = state.bundles().map(|(id, _)| *id).collect();
        let voters = have(&mut state, all);
        assert_eq!(need(&state, &voters), None);
        move_there_and_back(&mut state, |state| {
            assert_eq!(need(state, &voters), Some(Severity::Critical));
        });
        assert_eq!(need(&state, &voters), Some(Severity::Warning));
        let (began, gone) = (state.home().began, state.objects_to_delete().collect());
        let record = RecordObjects { began, present: vec![], absent: vec![], gone };
        run_at(&mut state, now, Command::RecordObjects(record));
        assert_eq!(need(&state, &voters), None);
    }
}
