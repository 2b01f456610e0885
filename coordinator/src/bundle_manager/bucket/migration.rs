//! Migration of bundles between the disks and the bucket, and bucket maintenance.
//!
//! The leader copies bundles to the bucket, finishes a migration once every bundle is at its
//! destination, and deletes the objects that the log has released. Every node checks that it can
//! reach the bucket, and lists its contents (`inventory`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coordinator_core::finding_kinds::{BUCKET_DIFFERS, BUCKET_OVERWRITES, BUCKET_UNREACHABLE};
use coordinator_core::{
    BundleLocation, Command, FindingHandle, Outcome, RecordObjects, SetBundleLocation, State,
    Voters,
};
use futures::StreamExt;
use proto::ApiError;
use proto_types::{BundleId, Code, FleetId, LogIndex, Severity};
use storage::bundles::{BundleError, BundleStore};

use super::probe::ProbeReuse;
use super::{access_catalog, catalog, catalog_sync, fleet_record, inventory, marker};
use crate::bundle_manager::{BundleManager, BundleManagerInner, store_error};
use crate::raft::core_request;
use crate::state::applied::AppliedStateView;
use crate::telemetry;

/// Interval between rounds while idle.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between rounds while there is work or a migration is unfinished.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
/// Number of bundles copied concurrently.
const CONCURRENT_COPIES: usize = 4;
/// Number of copies or deletions per log entry. After a leader change, at most this many are
/// repeated.
const BATCH: usize = 32;
/// Interval between reachability checks while the bucket is in use.
const BUCKET_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The objects that were due for deletion at a log index.
#[derive(Default)]
struct ReleasedObjects {
    index: u64,
    names: BTreeSet<(LogIndex, BundleId)>,
}

/// Runs the bucket maintenance tasks until the future is dropped.
pub(crate) async fn maintain_bucket(bundle_manager: &BundleManager) {
    tokio::join!(
        run_migration(bundle_manager),
        monitor_reachability(bundle_manager),
        inventory::run_listings(bundle_manager),
        access_catalog::maintain(bundle_manager),
        catalog_sync::maintain(bundle_manager),
        fleet_record::maintain(bundle_manager)
    );
}

async fn run_migration(bundle_manager: &BundleManager) {
    let mut released = ReleasedObjects::default();
    loop {
        let is_busy = match bundle_manager.migration_round(&mut released).await {
            Ok(is_busy) => is_busy,
            Err(error) => {
                tracing::debug!(%error, "bundle storage maintenance failed; will retry");
                false
            }
        };
        tokio::time::sleep(if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL }).await;
    }
}

async fn monitor_reachability(bundle_manager: &BundleManager) {
    let mut has_checked_writes = false;
    loop {
        let view = bundle_manager.inner.raft.local();
        let need = unreachable_severity(&view.state, &view.durable_on());
        if view.state.fleet().is_some() {
            let listed =
                bundle_manager.update_superseded_finding(&view.state, need.is_some()).await;
            if !has_checked_writes
                && listed.is_ok()
                && bundle_manager.inner.raft.status().is_leader
                && bundle_manager.has_fleet_record(&view.state)
            {
                has_checked_writes = bundle_manager.check_conditional_writes().await;
            }
            bundle_manager.update_bucket_findings(&view.state, need, listed).await;
        }
        tokio::time::sleep(if need.is_some() { BUCKET_CHECK_INTERVAL } else { IDLE_INTERVAL })
            .await;
    }
}

/// Returns the severity of an unreachable bucket, or `None` if the bucket is not needed.
fn unreachable_severity(state: &State, voters: &Voters) -> Option<Severity> {
    let location = state.location();
    if state.is_leaving_bucket_unasked() && state.not_on_disks(voters) == 0 {
        return Some(Severity::Warning);
    }
    if location.to == BundleLocation::Bucket || !location.settled {
        return Some(Severity::Critical);
    }
    // If bundles were never stored in a bucket, there is nothing to delete there.
    let is_deleting =
        location.changed.get() != 0 && deletable_objects(state, voters).next().is_some();
    is_deleting.then_some(Severity::Warning)
}

/// Returns the objects that are safe to delete: the log has released them, and any bundle that is
/// still needed is on a quorum of disks or in the bucket under another name. After a restore, a
/// released object may be the last copy.
fn deletable_objects(state: &State, voters: &Voters) -> impl Iterator<Item = (LogIndex, BundleId)> {
    state.objects_to_delete().filter(move |(generation, id)| {
        state.bundle(id).is_none_or(|row| match row.object {
            Some(current) => current != *generation,
            None => row.in_log || voters.have_majority(&row.holders),
        })
    })
}

impl ReleasedObjects {
    /// Returns some of these objects that are still due. If none is left, it continues with those that
    /// are due in `view`. Later releases wait for that, so they cannot postpone a deletion forever.
    fn next_batch(
        &mut self,
        view: &AppliedStateView,
        is_saving: bool,
    ) -> Vec<(LogIndex, BundleId)> {
        let (state, voters) = (&*view.state, view.durable_on());
        let is_due = |(generation, id): &(LogIndex, BundleId)| {
            !(is_saving && state.is_pruned_object(*generation, id))
        };
        let due = deletable_objects(state, &voters).filter(is_due);
        let batch: Vec<_> = due.filter(|name| self.names.contains(name)).take(BATCH).collect();
        if !batch.is_empty() {
            return batch;
        }
        self.names = deletable_objects(state, &voters).filter(is_due).collect();
        self.index = view.applied.get();
        self.names.iter().copied().take(BATCH).collect()
    }
}

impl BundleManager {
    /// Postpones the deletion of pruned objects until the guard is dropped. It covers a snapshot from
    /// the time its state is read until the log has recorded it.
    pub(crate) fn protect_pruned_objects(&self) -> Arc<()> {
        self.inner.saving_snapshot.clone()
    }

    /// Runs one round on the leader. Returns whether the next round should follow soon.
    async fn migration_round(&self, released: &mut ReleasedObjects) -> Result<bool, ApiError> {
        let raft = &self.inner.raft;
        let state = raft.local().state;
        let location = *state.location();
        if location.changed.get() == 0 || !raft.status().is_leader {
            return Ok(location.changed.get() != 0 && !location.settled);
        }
        // Confirm leadership. A former leader could safely run the rest, but the work would be
        // wasted.
        let view = raft.applied(raft.read_index().await?).await?;
        // A missing bucket must not block a migration away from it. The reachability check reports
        // the problem.
        let deleted = self.delete_released_objects(released).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot delete unreferenced bucket objects; will retry");
            0
        });
        if view.state.is_leaving_bucket_unasked() {
            return Ok(deleted > 0);
        }
        let location = *view.state.location();
        let exists = match location.to {
            BundleLocation::Bucket => {
                let copied = self.copy_to_bucket(&view.state).await?;
                if copied > 0 {
                    return Ok(true);
                }
                // Disk copies must not be released in favor of an object that cannot be read.
                view.state.not_in_bucket().all(|(_, row)| row.has_no_copy())
                    && !view.state.bundles().any(|(_, row)| row.depends_on_disks())
                    && (location.settled || self.verify_earlier_objects(&view.state).await?)
            }
            BundleLocation::Disks => view.state.not_on_disks(&view.durable_on()) == 0,
        };
        if exists && (!location.settled || view.state.is_left_in_bucket()) {
            // Finishing releases the disk copies, and objects may have vanished since they were
            // copied. The listing records such losses, which makes the log refuse the command.
            if location.to == BundleLocation::Bucket
                && self.fresh_bucket_listing().await.confirmed_at(std::iter::empty()).is_none()
            {
                return Ok(true);
            }
            // Backups that are committed after `view` have head records.
            if location.to == BundleLocation::Bucket
                && let Err(error) = self.write_full_records(&view).await
            {
                tracing::warn!(
                    event = "move_blocked",
                    %error,
                    "cannot write the bucket's catalog, so the move cannot finish; will retry"
                );
                return Err(error);
            }
            let command = SetBundleLocation::Settle { began: location.began };
            let request = core_request(None, Command::SetBundleLocation(command));
            match raft.propose_here(request).await?.0 {
                Outcome::Refused(refusal) => {
                    tracing::debug!(%refusal, "the bundle migration is not finished yet")
                }
                _ => {
                    tracing::info!(
                        event = "bundles_moved",
                        to = location.to.as_str(),
                        "bundles moved"
                    );
                    self.wake();
                }
            }
        }
        Ok(deleted > 0 || !location.settled)
    }

    /// Deletes released objects and then records the deletions, so that an object recorded as
    /// deleted is really gone.
    async fn delete_released_objects(
        &self,
        released: &mut ReleasedObjects,
    ) -> Result<usize, ApiError> {
        // The order matters: a snapshot that has dropped its guard is already recorded in the
        // state.
        let is_saving = Arc::strong_count(&self.inner.saving_snapshot) > 1;
        let view = self.inner.raft.local();
        let batch = released.next_batch(&view, is_saving);
        // A recovery must not find a record that needs these objects (invariant B7).
        let cataloged = self.inner.cataloged_index.load(Ordering::SeqCst);
        let recorded = self.inner.recorded_index.load(Ordering::SeqCst);
        if cataloged.min(recorded) < released.index {
            return Ok(0);
        }
        // Backups that only the catalog lists may need these objects.
        if batch.is_empty() || !self.knows_whole_catalog(&view.state) {
            return Ok(0);
        }
        // In the wrong bucket, the objects would appear to be deleted already.
        self.check_bucket_for_write().await?;
        self.delete_objects(batch.clone()).await?;
        for (generation, bundle) in &batch {
            telemetry::object_deleted(*bundle, *generation);
        }
        let deleted = batch.len();
        let began = view.state.location().began;
        let record = RecordObjects { began, present: vec![], absent: vec![], gone: batch };
        self.inner.raft.propose_here(core_request(None, Command::RecordObjects(record))).await?;
        Ok(deleted)
    }

    /// Checks the objects of bundles that a reversed migration had already copied back to the
    /// disks, and returns whether all exist.
    ///
    /// Those disk copies are released when this migration finishes, and the bucket may have been
    /// emptied in the meantime. A lost object is copied again.
    async fn verify_earlier_objects(&self, state: &State) -> Result<bool, ApiError> {
        let copies = state.location().copies;
        let brought_back = state.bundles().filter(|(_, row)| !row.holders.is_empty());
        let mut are_there = true;
        let brought_back =
            brought_back.filter_map(|(id, row)| Some((*id, row.object?, row.facts.bytes)));
        for (bundle, generation, bytes) in brought_back {
            // Objects of this migration were verified when they were copied.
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

    /// Copies one batch of bundles to the bucket and records them.
    async fn copy_to_bucket(&self, state: &State) -> Result<usize, ApiError> {
        let location = *state.location();
        let missing: Vec<(BundleId, u64)> = state
            .not_in_bucket()
            .filter(|(_, row)| !row.has_no_copy())
            .take(BATCH)
            .map(|(id, row)| (*id, row.facts.bytes))
            .collect();
        if missing.is_empty() {
            return Ok(0);
        }
        self.check_bucket().await?;
        let copies = missing.into_iter().map(|(bundle, bytes)| async move {
            let copied = self.copy_one(bundle, bytes, location.copies).await;
            if let Err(error) = &copied {
                tracing::warn!(%bundle, %error, "cannot copy a bundle to the bucket; will retry");
            }
            copied.ok().map(|()| bundle)
        });
        let copied: Vec<Option<BundleId>> =
            futures::stream::iter(copies).buffer_unordered(CONCURRENT_COPIES).collect().await;
        let present: Vec<BundleId> = copied.into_iter().flatten().collect();
        if present.is_empty() {
            return Ok(0);
        }
        // The nodes delete their own copies based on this record.
        self.confirm_bucket().await?;
        // If the migration was reversed in the meantime, these objects are unreferenced. The log
        // derives their names from the bundles.
        let copied = present.len();
        let record = RecordObjects { began: location.began, present, absent: vec![], gone: vec![] };
        self.inner.raft.propose_here(core_request(None, Command::RecordObjects(record))).await?;
        Ok(copied)
    }

    /// Copies a bundle from this node's disk, first repairing it from a peer if necessary.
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

    /// Raises or clears the findings for an unreachable bucket and for a bucket that differs from
    /// the other coordinators'. `listed` is the result of listing the claims.
    async fn update_bucket_findings(
        &self,
        state: &State,
        need: Option<Severity>,
        listed: Result<(), ApiError>,
    ) {
        let this = self.inner.this;
        let (mut unreachable, mut differs) = (None, None);
        if need.is_some() {
            let reached = async {
                listed?;
                self.check_marker_and_probe(ProbeReuse::Recent).await
            };
            match reached.await {
                Ok(mismatched) if mismatched.is_empty() => {}
                Ok(mismatched) => differs = Some(self.describe_bucket_mismatch(&mismatched)),
                Err(error) => {
                    unreachable =
                        Some(format!("coordinator {this} cannot reach the bucket: {error}"));
                }
            }
        }
        let severity = need.unwrap_or(Severity::Warning);
        for (kind, problem) in [(&BUCKET_UNREACHABLE, unreachable), (&BUCKET_DIFFERS, differs)] {
            let finding = FindingHandle::of_node(kind, this);
            let due = problem.map(|mut message| {
                message.truncate(message.floor_char_boundary(1000));
                finding.raise_as(severity, message)
            });
            if let Some(command) = finding.reconcile(state, due) {
                self.record_finding(command).await;
            }
        }
    }

    /// Marks the bucket as this fleet's, so that bundles can be stored in it.
    pub(crate) async fn claim_bucket(&self, fleet: FleetId) -> Result<(), ApiError> {
        // Write nothing to another fleet's bucket.
        self.blocking("look-at-mark", move |inner| {
            marker::require_free(inner.objects(LogIndex::new(0))?.bucket(), fleet)
        })
        .await?;
        // Do not write the marker to a directory whose share is not mounted.
        self.confirm_unmarked().await?;
        self.blocking("mark-bucket", move |inner| {
            let store = inner.objects(LogIndex::new(0))?;
            marker::mark(store.bucket(), fleet)?;
            // A superseded fleet would refuse every backup after the move.
            let is_initialized = inner.raft.local().state.fleet().is_some();
            if is_initialized { inner.check_claims() } else { Ok(()) }
        })
        .await?;
        self.check_conditional_writes().await;
        Ok(())
    }

    /// Raises or clears `bucket-overwrites`. Returns whether the result is known and recorded.
    async fn check_conditional_writes(&self) -> bool {
        let state = self.inner.raft.local().state;
        if state.fleet().is_none() || self.require_not_superseded().is_err() {
            return false;
        }
        let checking = self.blocking("check-conditional-writes", |inner| {
            marker::refuses_overwrite(&catalog::bucket(inner)?)
        });
        let Ok(is_refused) = checking.await else { return false };
        let finding = FindingHandle::of_fleet(&BUCKET_OVERWRITES);
        let message = "the object store ignores conditional writes (If-None-Match)";
        match finding.reconcile(&state, (!is_refused).then(|| finding.raise(message))) {
            Some(command) => self.record_finding(command).await,
            None => true,
        }
    }
}

/// Copies one bundle from disk to the bucket and reads it back.
fn copy(
    inner: &BundleManagerInner,
    bundle: BundleId,
    bytes: u64,
    generation: LogIndex,
) -> Result<(), ApiError> {
    const PIECE_BYTES: usize = 1 << 20;
    let objects = inner.objects(generation)?;
    inner.check_bucket_marker()?;
    let mut at = objects.begin(&bundle, bytes).map_err(store_error)?;
    if at == bytes {
        // The object exists already: a leader crashed before recording it, or another thread is
        // uploading it. Finish it, and verify it like a new write.
        objects.finish(&bundle, bytes).map_err(store_error)?;
        let verified = objects.verify(&bundle);
        if matches!(verified, Err(BundleError::Damaged { .. })) {
            // Free the name for the next attempt.
            objects.quarantine(&bundle).map_err(store_error)?;
        }
        return verified.map_err(store_error);
    }
    while at < bytes {
        let piece = inner.store.read_range(&bundle, at, PIECE_BYTES).map_err(store_error)?;
        if piece.is_empty() {
            return Err(ApiError::new(Code::Damaged, "this coordinator's copy is truncated"));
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
    use crate::auth::authority::tests::run_at;

    /// Snapshot of a fleet that stores its bundles on disk.
    const FLEET: &[u8] = include_bytes!("../../../snapshot/tests/fixtures/v4.snapshot");

    /// Starts a migration to the bucket, reverses it, and finishes the reverse migration.
    fn move_there_and_back(state: &mut State, mut each: impl FnMut(&State)) {
        let now = state.log_time();
        for to in [BundleLocation::Bucket, BundleLocation::Disks] {
            run_at(state, now, Command::SetBundleLocation(SetBundleLocation::Begin { to }));
            each(state);
        }
        let began = state.location().began;
        run_at(state, now, Command::SetBundleLocation(SetBundleLocation::Settle { began }));
    }

    /// Records that node 1, the only voter, holds these bundles.
    fn record_held_on_node_1(state: &mut State, present: Vec<BundleId>) -> Voters {
        let (node, location, now) = (NodeId::new(1), state.location().changed, state.log_time());
        let record = RecordHolders { node, present, absent: vec![], location };
        run_at(state, now, Command::RecordHolders(record));
        Voters::of([node].into())
    }

    #[test]
    fn invariant_b1_last_copy_in_bucket_survives_restore() {
        let mut state = coordinator_snapshot::inspect(FLEET).unwrap().state;
        move_there_and_back(&mut state, |_| {});
        let given_up: Vec<BundleId> = state.objects_to_delete().map(|(_, id)| id).collect();
        assert!(given_up.len() > 1);
        let mut kept = given_up.clone();
        // No disk has any of the bundles at first. They are then fetched one by one.
        let mut voters = Voters::of([NodeId::new(1)].into());
        while let Some(fetched) = kept.pop() {
            let spare: Vec<BundleId> =
                deletable_objects(&state, &voters).map(|(_, id)| id).collect();
            assert_eq!(spare, given_up[kept.len() + 1..]);
            voters = record_held_on_node_1(&mut state, vec![fetched]);
        }
        assert_eq!(deletable_objects(&state, &voters).count(), given_up.len());
    }

    #[test]
    fn bucket_is_needed_until_released_objects_are_deleted() {
        let mut state = coordinator_snapshot::inspect(FLEET).unwrap().state;
        let now = state.log_time();
        let all = state.bundles().map(|(id, _)| *id).collect();
        let voters = record_held_on_node_1(&mut state, all);
        assert_eq!(unreachable_severity(&state, &voters), None);
        move_there_and_back(&mut state, |state| {
            assert_eq!(unreachable_severity(state, &voters), Some(Severity::Critical));
        });
        assert_eq!(unreachable_severity(&state, &voters), Some(Severity::Warning));
        let (began, gone) = (state.location().began, state.objects_to_delete().collect());
        let record = RecordObjects { began, present: vec![], absent: vec![], gone };
        run_at(&mut state, now, Command::RecordObjects(record));
        assert_eq!(unreachable_severity(&state, &voters), None);
    }
}
