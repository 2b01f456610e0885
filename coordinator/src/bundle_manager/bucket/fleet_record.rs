//! Keeps the fleet record in the bucket current, so that the fleet can be recovered without a snapshot
//! (decision 0039).
//!
//! The coordinator that takes an important change writes a record before it answers. The leader writes
//! any that are missing, and one in every interval. A writer reads the state after listing the records,
//! and creates the next serial or that state's log time, so a higher serial never has an older state.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use coordinator_core::finding_kinds::FLEET_RECORD_OUTDATED;
use coordinator_core::{
    BundleLocation, FLEET_RECORD_DIRECTORY, FLEET_RECORD_INTERVAL_MS, FindingHandle, FleetRecord,
    FleetRecordName, RaiseFinding, RecordedMember, State, limits,
};
use proto::ApiError;
use proto::messages::record_signature::{self, SignedRecord};
use proto_types::{Code, LogIndex, Sha256};
use storage::bucket::{Bucket, PutOutcome};

use super::catalog::{BACKOFF, HEAD_TIMEOUT, POLL_INTERVAL, bucket, failed, put_new};
use crate::bundle_manager::{BundleManager, BundleManagerInner};
use crate::state::applied::AppliedStateView;

/// A record of this age or less is not written again if it is current.
const RECENT_MS: u64 = 60_000;
/// Number of serials to try while other coordinators write too.
const ATTEMPTS: usize = 5;

/// The records in the bucket.
struct StoredRecords {
    /// Oldest first.
    names: Vec<FleetRecordName>,
    /// The newest intact record of this fleet's generation.
    newest: Option<FleetRecord>,
}

/// Keeps the record current while this node is the leader, until the future is dropped.
pub(crate) async fn maintain(bundle_manager: &BundleManager) {
    let inner = &bundle_manager.inner;
    let finding = FindingHandle::of_fleet(&FLEET_RECORD_OUTDATED);
    // The state of the last successful round, and the elapsed time at which the next one is due.
    let mut synced: Option<(Arc<State>, u64)> = None;
    let mut has_failed = false;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let (view, now_ms) = (inner.raft.local(), inner.env.clock.elapsed_millis());
        if !inner.raft.status().is_leader || bundle_manager.require_not_superseded().is_err() {
            (synced, has_failed) = (None, false);
            continue;
        }
        let is_wanted = bundle_manager.has_fleet_record(&view.state);
        let is_reported = finding.open_finding(&view.state).is_some();
        if is_reported && !is_wanted {
            bundle_manager.record_finding(finding.clear()).await;
        }
        let is_synced = synced.as_ref().is_some_and(|(state, due_ms)| match is_wanted {
            true => now_ms < *due_ms && !FleetRecord::needs_rewrite(state, &view.state),
            false => *due_ms == u64::MAX && state.location() == view.state.location(),
        });
        if is_synced && !is_reported {
            inner.recorded_index.fetch_max(view.applied.get(), Ordering::SeqCst);
            continue;
        }
        synced = None;
        if !is_wanted {
            match bundle_manager.delete_fleet_records(&view.state).await {
                Ok(is_done) => synced = is_done.then(|| (view.state.clone(), u64::MAX)),
                Err(error) => {
                    tracing::debug!(%error, "cannot delete the fleet record; will retry");
                    tokio::time::sleep(BACKOFF).await;
                }
            }
            continue;
        }
        match bundle_manager.update_fleet_record().await {
            Ok(state) => {
                if is_reported && !FleetRecord::needs_rewrite(&state, &inner.raft.local().state) {
                    bundle_manager.record_finding(finding.clear()).await;
                }
                (synced, has_failed) = (Some((state, now_ms + FLEET_RECORD_INTERVAL_MS)), false);
            }
            // One failure may be a lost request or a change of leader.
            Err(_) if !has_failed => has_failed = true,
            Err(error) => {
                tracing::warn!(%error, "cannot update the fleet record in the bucket; will retry");
                let due = outdated_finding(&error);
                // The messages of other errors vary, and say nothing new.
                let is_new = finding.open_finding(&view.state).is_none_or(|open| {
                    error.code() == Code::Rollback && open.message != due.message
                });
                if is_new && inner.raft.status().is_leader {
                    bundle_manager.record_finding(due.into()).await;
                }
                tokio::time::sleep(BACKOFF).await;
            }
        }
    }
}

fn outdated_finding(cause: &ApiError) -> RaiseFinding {
    let mut message = format!("cannot update the fleet record in the bucket: {}", cause.message());
    if cause.code() != Code::Rollback {
        message +=
            ". If the bucket is full, add space: pruning frees none until the record is written";
    }
    FindingHandle::of_fleet(&FLEET_RECORD_OUTDATED).raise(super::finding_text(message))
}

impl BundleManager {
    /// Returns whether the bucket must have a record. It does until a move to the disks has finished.
    pub(crate) fn has_fleet_record(&self, state: &State) -> bool {
        let location = state.location();
        let is_leaving = !location.settled && self.inner.bucket.is_some();
        location.to == BundleLocation::Bucket || is_leaving
    }

    /// Writes a record with the changes up to `index`. They are committed already, so a failure only
    /// raises a finding, and the leader retries.
    pub(crate) async fn write_fleet_record(&self, index: LogIndex) {
        let writing = async {
            // Callers that waited for another one often find their change in its record.
            let _turn = self.inner.record_writer.lock().await;
            if self.inner.recorded_index.load(Ordering::SeqCst) >= index.get() {
                return Ok(());
            }
            self.update_fleet_record().await.map(drop)
        };
        let error = match tokio::time::timeout(HEAD_TIMEOUT, writing).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error,
            Err(_) => ApiError::new(Code::Unavailable, "the bucket did not respond in time"),
        };
        tracing::warn!(%error, "a change is not in the bucket's fleet record yet");
        self.record_finding(outdated_finding(&error).into()).await;
    }

    /// Makes the newest record current. Returns a state that any later recovery includes.
    async fn update_fleet_record(&self) -> Result<Arc<State>, ApiError> {
        // A record in a copy of the bucket would not be found.
        self.check_bucket().await?;
        for _ in 0..ATTEMPTS {
            // If this writer is slow, it may create a serial that others have already passed. Their
            // records are certain to have only the changes from before its listing.
            let before = self.inner.raft.local();
            let generation = generation_of(&before.state);
            let reading = self.blocking("read-fleet-record", move |inner| {
                inner.check_claims()?;
                read_records(&bucket(inner)?, generation)
            });
            let stored = reading.await?;
            let view = self.inner.raft.read().await?;
            if generation_of(&view.state) != generation {
                continue;
            }
            let writing =
                self.blocking("write-fleet-record", move |inner| write(inner, &view, &stored));
            if writing.await? {
                self.inner.recorded_index.fetch_max(before.applied.get(), Ordering::SeqCst);
                return Ok(before.state);
            }
        }
        Err(ApiError::new(Code::Unavailable, "other coordinators kept writing the same record"))
    }

    /// Deletes the records once the bundles have left the bucket. Returns whether it has.
    async fn delete_fleet_records(&self, state: &State) -> Result<bool, ApiError> {
        let location = state.location();
        let has_left =
            location.changed.get() != 0 && location.to == BundleLocation::Disks && location.settled;
        // Backups that only the catalog lists need the record too.
        if !has_left || !self.knows_whole_catalog(state) {
            return Ok(false);
        }
        let generation = generation_of(state);
        self.blocking("delete-fleet-records", move |inner| {
            inner.check_bucket_marker()?;
            let bucket = bucket(inner)?;
            for name in list(&bucket)?.into_iter().filter(|name| name.generation <= generation) {
                bucket.delete(&name.to_string()).map_err(|error| failed(&error))?;
            }
            Ok(true)
        })
        .await
    }
}

fn generation_of(state: &State) -> u32 {
    state.fleet().map_or(0, |fleet| fleet.generation)
}

fn list(bucket: &Bucket) -> Result<Vec<FleetRecordName>, ApiError> {
    let listed = bucket.list(FLEET_RECORD_DIRECTORY).map_err(|error| failed(&error))?;
    let mut names: Vec<FleetRecordName> =
        listed.iter().filter_map(|object| object.name.parse().ok()).collect();
    names.sort_unstable();
    Ok(names)
}

fn read_records(bucket: &Bucket, generation: u32) -> Result<StoredRecords, ApiError> {
    let (names, mut newest) = (list(bucket)?, None);
    let bytes_max = usize::try_from(limits::RESTORE_BYTES_MAX).unwrap_or(usize::MAX);
    for name in names.iter().rev().filter(|name| name.generation == generation) {
        let path = name.to_string();
        let bytes = match bucket.read_range(&path, 0, bytes_max) {
            Ok(bytes) => bytes,
            Err(error) if error.is_not_found() || error.is_archived() => continue,
            Err(error) => return Err(failed(&error)),
        };
        let signed = SignedRecord::decode(&path, &bytes).ok();
        newest = signed.and_then(|signed| FleetRecord::decode(*name, signed.body()).ok());
        if newest.is_some() {
            break;
        }
    }
    Ok(StoredRecords { names, newest })
}

/// Fails if a new record of `state` would replace changes that only `record` still has.
fn require_no_rollback(record: &FleetRecord, state: &State) -> Result<(), ApiError> {
    // Coordinators that keep their configs and lose their disks start again with the same fleet ID.
    let created = |state: &State| state.fleet().map(|fleet| fleet.created);
    let missing = match created(record.state()) == created(state) {
        true => record.changes_missing_from(state).join(", "),
        false => "the state of an earlier installation".to_owned(),
    };
    if missing.is_empty() {
        return Ok(());
    }
    let message =
        format!("{} has changes that the coordinators have lost: {missing}", record.name());
    Err(ApiError::new(Code::Rollback, message))
}

/// Writes the record of `view`, which must be newer than `stored`, unless the newest one serves as
/// well. Returns `false` if another coordinator took the serial.
fn write(
    inner: &BundleManagerInner,
    view: &AppliedStateView,
    stored: &StoredRecords,
) -> Result<bool, ApiError> {
    let (bucket, state, now) = (bucket(inner)?, &*view.state, inner.env.clock.now());
    let (generation, newest) = (generation_of(state), stored.newest.as_ref());
    newest.map_or(Ok(()), |record| require_no_rollback(record, state))?;
    let highest = stored.names.iter().copied().rfind(|name| name.generation == generation);
    let is_current = newest.is_some_and(|record| {
        Some(record.name()) == highest
            && record.written().as_millis().abs_diff(now.as_millis()) <= RECENT_MS
            && record.is_current(state)
    });
    if !is_current {
        let members = view.members.iter().map(|(id, member)| RecordedMember {
            id: *id,
            name: member.name.clone(),
            address: member.address.clone(),
        });
        // Log time also orders the states, and keeps this record ahead of deleted ones that are put back.
        let least = state.log_time().as_millis();
        let serial = highest.map_or(1, |name| name.serial.saturating_add(1)).max(least);
        let record = FleetRecord::of(state, serial, now, members.collect())
            .ok_or_else(|| ApiError::new(Code::Unavailable, "the fleet is not initialized yet"))?;
        let path = record.name().to_string();
        let bytes = record_signature::sign(&inner.tls, &path, record.encode())?;
        let expected = (Sha256::digest(&bytes), bytes.len() as u64);
        if put_new(&bucket, &path, bytes)? == PutOutcome::Existed {
            return Ok(false);
        }
        if bucket.digest(&path).map_err(|error| failed(&error))? != expected {
            return Err(ApiError::new(Code::Damaged, format!("{path} has a wrong checksum")));
        }
    }
    // A recovery that claims the bucket after this check reads the record.
    let bucket = inner.bucket_for_deletes()?;
    // The previous record stays, in case the new one gets damaged.
    if let Some(previous) = newest.map(FleetRecord::name).filter(|_| !is_current) {
        let first = if state.keeps_earlier_generations() { generation } else { 0 };
        for name in stored.names.iter().filter(|it| **it < previous && it.generation >= first) {
            if let Err(error) = bucket.delete(&name.to_string()) {
                tracing::debug!(%error, "cannot delete an old fleet record");
                break;
            }
        }
    }
    match stored.names.last().filter(|name| name.generation > generation) {
        Some(later) => Err(ApiError::new(
            Code::Rollback,
            format!("a recovery would select {later}, which is of a later generation"),
        )),
        None => Ok(true),
    }
}
