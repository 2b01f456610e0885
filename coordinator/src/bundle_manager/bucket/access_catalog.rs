//! Keeps the catalog's access records current, so that grants and revocations also apply to users who
//! read the bucket without a coordinator (decision 0037).
//!
//! The coordinator that takes a change writes the new record before it answers. The leader writes any
//! that are missing, and deletes the others, which may have the keys of revoked readers.

use std::collections::BTreeMap;

use coordinator_core::{
    ACCESS_DIRECTORY, AccessRecord, AccessRecordName, AccessSubject, BundleLocation, State,
};
use futures::StreamExt;
use proto::ApiError;
use proto_types::{ClusterId, Code};
use storage::bucket::Bucket;

use super::catalog::{
    AHEAD_RELIST_MS, BACKOFF, CONCURRENT_CLUSTERS, HEAD_TIMEOUT, POLL_INTERVAL, RELIST_MS, bucket,
    failed, put_new,
};
use crate::bundle_manager::{BundleManager, BundleManagerInner};

type AccessRecords = BTreeMap<AccessSubject, AccessRecord>;

/// The leader's knowledge of the access records between rounds.
#[derive(Default)]
struct AccessSync {
    /// The records that this leader has read back from the bucket.
    verified: BTreeMap<AccessSubject, (AccessRecord, AccessRecordName)>,
    /// The records that the last complete round stored.
    synced: AccessRecords,
    /// Elapsed time at which the next round is due even if nothing changed.
    next_round_ms: u64,
    recheck: super::RecheckTimer,
}

/// Keeps the access records current while this node is the leader, until the future is dropped.
pub(crate) async fn maintain(bundle_manager: &BundleManager) {
    let (inner, mut sync) = (&bundle_manager.inner, AccessSync::default());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let state = inner.raft.local().state;
        if inner.bucket.is_none()
            || !inner.raft.status().is_leader
            || state.location().changed.get() == 0
            || bundle_manager.require_not_superseded().is_err()
        {
            sync = AccessSync::default();
            continue;
        }
        let wanted = wanted_records(&state);
        if !state.is_catalog_ahead() && sync.recheck.is_due(inner) && !wanted.is_empty() {
            (sync.verified, sync.next_round_ms) = (BTreeMap::new(), 0);
        }
        if wanted == sync.synced && inner.env.clock.elapsed_millis() < sync.next_round_ms {
            continue;
        }
        if let Err(error) = sync.round(bundle_manager).await {
            if !wanted.is_empty() {
                tracing::warn!(%error, "cannot update the grants in the bucket; will retry");
            }
            tokio::time::sleep(BACKOFF).await;
        }
    }
}

/// Returns the records that the bucket must have, which are none once the bundles have left it.
fn wanted_records(state: &State) -> AccessRecords {
    match is_in_bucket(state) || !state.location().settled {
        true => AccessRecord::all(state),
        false => AccessRecords::new(),
    }
}

/// Returns whether every coordinator may write and erase records.
fn is_in_bucket(state: &State) -> bool {
    state.location().to == BundleLocation::Bucket
}

fn generation_of(state: &State) -> u32 {
    state.fleet().map_or(0, |fleet| fleet.generation)
}

impl AccessSync {
    async fn round(&mut self, bundle_manager: &BundleManager) -> Result<(), ApiError> {
        self.next_round_ms = 0;
        let listing =
            bundle_manager.blocking("list-access-records", |inner| list(inner, ACCESS_DIRECTORY));
        let names = listing.await?;
        // The state is read after the listing, so no listed record of its history is newer.
        let view = bundle_manager.inner.raft.read().await?;
        let (generation, index) = (generation_of(&view.state), view.applied);
        let wanted = wanted_records(&view.state);
        let mut subjects: BTreeMap<AccessSubject, Vec<AccessRecordName>> =
            wanted.keys().map(|subject| (*subject, Vec::new())).collect();
        // A higher generation belongs to the fleet that has replaced this one.
        for name in names.into_iter().filter(|name| name.generation <= generation) {
            subjects.entry(name.subject).or_default().push(name);
        }
        self.verified.retain(|subject, (record, name)| {
            wanted.get(subject) == Some(&*record)
                && name.generation == generation
                && subjects.get(subject).is_some_and(|listed| listed.contains(name))
        });

        let knows_whole_catalog = bundle_manager.knows_whole_catalog(&view.state);
        let mut interval_ms = if wanted.is_empty() { u64::MAX } else { RELIST_MS };
        let mut updates = Vec::new();
        for (subject, mut listed) in subjects {
            let verified = self.verified.get(&subject).map(|(_, name)| *name);
            if verified.is_some() && listed.len() == 1 {
                continue;
            }
            // After a rollback, backups that only the catalog lists need the records of their history.
            let may_delete = knows_whole_catalog
                || matches!(subject, AccessSubject::Keys(id) if view.state.was_deleted(&id)
                    || is_in_bucket(&view.state) && bundle_manager.knows_catalog_of(&view.state, id));
            if !may_delete && !listed.is_empty() {
                interval_ms = AHEAD_RELIST_MS;
            }
            let record = wanted.get(&subject).cloned();
            updates.push(bundle_manager.blocking("update-access-record", move |inner| {
                let bucket = bucket(inner)?;
                let current = match (record, verified) {
                    (Some(record), Some(name)) => Some((record, name)),
                    (Some(record), None) => {
                        let name = store(&bucket, record.encode(generation, index), &listed)?;
                        Some((record, name))
                    }
                    (None, _) => None,
                };
                let kept = current.as_ref().map(|(_, name)| *name);
                listed.retain(|name| may_delete && Some(*name) != kept);
                delete(inner, &listed)?;
                Ok(current.map(|current| (subject, current)))
            }));
        }
        let results = futures::stream::iter(updates).buffer_unordered(CONCURRENT_CLUSTERS);
        let results: Vec<_> = results.collect().await;
        self.verified.extend(results.iter().flatten().flatten().cloned());
        results.into_iter().try_for_each(|result| result.map(drop))?;
        let now_ms = bundle_manager.inner.env.clock.elapsed_millis();
        (self.synced, self.next_round_ms) = (wanted, now_ms.saturating_add(interval_ms));
        Ok(())
    }
}

impl BundleManager {
    /// Writes the record of a change that is committed already, so a failure is only logged: the
    /// leader retries.
    pub(crate) async fn write_access_record(&self, subject: AccessSubject) {
        let state = self.inner.raft.local().state;
        if !is_in_bucket(&state) {
            return;
        }
        let writing = async {
            let view = self.inner.raft.read().await?;
            let (state, index) = (view.state.clone(), view.applied);
            let writing = self.blocking("write-access-record", move |inner| {
                let Some(record) = AccessRecord::of(&state, subject) else { return Ok(()) };
                inner.check_claims()?;
                store(&bucket(inner)?, record.encode(generation_of(&state), index), &[]).map(drop)
            });
            writing.await
        };
        let error = match tokio::time::timeout(HEAD_TIMEOUT, writing).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        tracing::warn!(error, "a change of access is not in the bucket's catalog yet");
    }
}

/// Deletes the key packages of a deleted cluster from the bucket.
pub(crate) fn erase_keys(inner: &BundleManagerInner, cluster: ClusterId) -> Result<(), ApiError> {
    match is_in_bucket(&inner.raft.local().state) {
        true => delete(inner, &list(inner, &AccessSubject::Keys(cluster).directory())?),
        false => Ok(()),
    }
}

/// Returns the names of the records in a directory, sorted.
fn list(inner: &BundleManagerInner, directory: &str) -> Result<Vec<AccessRecordName>, ApiError> {
    inner.check_recent_marker()?;
    let listed = bucket(inner)?.list(directory).map_err(|error| failed(&error))?;
    let mut names: Vec<AccessRecordName> =
        listed.iter().filter_map(|object| object.name.parse().ok()).collect();
    names.sort_unstable();
    Ok(names)
}

/// Writes a record and reads it back, unless `listed` has an intact copy. Returns its name.
fn store(
    bucket: &Bucket,
    (name, bytes): (AccessRecordName, Vec<u8>),
    listed: &[AccessRecordName],
) -> Result<AccessRecordName, ApiError> {
    let is_copy =
        |it: &&AccessRecordName| (it.generation, it.digest) == (name.generation, name.digest);
    if let Some(copy) = listed.iter().rfind(is_copy)
        && is_intact(bucket, *copy)?
    {
        return Ok(*copy);
    }
    put_new(bucket, &name.to_string(), bytes)?;
    match is_intact(bucket, name)? {
        true => Ok(name),
        false => {
            // An idle fleet would try the same name again.
            bucket.delete(&name.to_string()).map_err(|error| failed(&error))?;
            Err(ApiError::new(Code::Damaged, format!("{name} has a wrong checksum")))
        }
    }
}

fn is_intact(bucket: &Bucket, name: AccessRecordName) -> Result<bool, ApiError> {
    match bucket.digest(&name.to_string()) {
        Ok((digest, _)) => Ok(digest == *name.digest.as_bytes()),
        Err(error) if error.is_not_found() || error.is_archived() => Ok(false),
        Err(error) => Err(failed(&error)),
    }
}

fn delete(inner: &BundleManagerInner, names: &[AccessRecordName]) -> Result<(), ApiError> {
    let bucket = bucket(inner)?;
    names.iter().try_for_each(|it| bucket.delete(&it.to_string()).map_err(|error| failed(&error)))
}
