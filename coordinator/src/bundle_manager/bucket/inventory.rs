//! Detects lost or changed bucket objects by comparing a listing of the bucket with the objects
//! that the replicated state records.
//!
//! The bucket may have been emptied, changed by a lifecycle rule or a version restore, or replaced.
//! Code that reports a backup as complete, or its bundles as present in the bucket, checks here
//! first.
//!
//! A listing costs one request per thousand objects and is shared by concurrent callers. An object
//! that appears missing or changed is verified individually before it counts as lost.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use coordinator_core::{BundleLocation, BundleRow, Command, RecordObjects, State, limits};
use futures::StreamExt;
use proto::ApiError;
use proto_types::{BundleId, LogIndex, LogTime};
use storage::bucket::bundle_objects::parse_path;
use storage::bundles::ObjectVersion;
use tokio::sync::{Notify, watch};

use super::{BucketObjectStatus, catalog, check_object};
use crate::bundle_manager::{BundleManager, store_error};
use crate::raft::core_request;
use crate::telemetry;

/// Minimum interval between background listings.
const LIST_INTERVAL: Duration = Duration::from_secs(300);
/// The interval per object in a large bucket, which limits the leader to 720 requests a day.
const INTERVAL_PER_OBJECT: Duration = Duration::from_millis(120);
/// Followers list this much less often, because the leader records the losses.
const FOLLOWER_FACTOR: u32 = 12;
/// Ratio of idle time to listing time, so that listings take at most a third of the time.
const IDLE_TO_WORK_RATIO: u32 = 2;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Callers wait for a new listing if listings take at most this long. Otherwise they get the
/// previous one.
const FAST_LISTING_MAX: Duration = Duration::from_secs(1);
/// Extra time that a listing may take beyond its usual duration.
const LISTING_GRACE: Duration = Duration::from_secs(3);
/// Number of objects verified concurrently.
const CONCURRENT_CHECKS: usize = 16;
/// Maximum bytes of changed objects verified after one listing. The next listing continues with the
/// rest.
const READ_BYTES_MAX: u64 = 256 << 20;

/// Objects by name, each with its size and a marker that changes on every write.
type BucketInventory = HashMap<(BundleId, LogIndex), ObjectVersion>;

/// The result of the latest listing. Clones share their data.
#[derive(Debug, Clone, Default)]
pub(crate) struct BucketListingResult {
    /// Start of the listing, in elapsed milliseconds.
    began_ms: u64,
    /// Start of the listing by this node's wall clock, or `None` if it failed.
    at: Option<LogTime>,
    /// Objects that changed and have not been verified yet.
    suspected: Arc<BTreeSet<BundleId>>,
    /// The expected duration of a listing: the shorter of the last two. A single slow listing, such as one
    /// that also repaired objects, must not cause the next caller to get an outdated result.
    took: Duration,
}

impl BucketListingResult {
    /// Returns when the bucket was confirmed to have all of these bundles that the log records in
    /// it.
    pub(crate) fn confirmed_at<'a>(
        &self,
        bundles: impl Iterator<Item = &'a BundleId>,
    ) -> Option<LogTime> {
        let mut bundles = bundles;
        self.at
            .filter(|_| self.suspected.is_empty() || !bundles.any(|id| self.suspected.contains(id)))
    }
}

/// Connects callers to the task that lists the bucket.
#[derive(Default)]
pub(crate) struct BucketListingChannel {
    last: watch::Sender<BucketListingResult>,
    asked: Notify,
}

/// Differences between the expected objects and a listing.
#[derive(Debug, Default, PartialEq, Eq)]
struct InventoryDiff {
    /// Objects that are missing or have a different size.
    lost: Vec<(BundleId, LogIndex)>,
    /// Objects that were rewritten since the last listing, with their sizes.
    changed: Vec<(BundleId, LogIndex, u64)>,
}

/// Compares the objects of committed bundles with a listing. Has no side effects.
fn compare(
    objects: impl Iterator<Item = (BundleId, LogIndex, u64)>,
    found: &BucketInventory,
    known: &BucketInventory,
) -> InventoryDiff {
    let mut differences = InventoryDiff::default();
    for (bundle, generation, bytes) in objects {
        let key = (bundle, generation);
        match found.get(&key).filter(|existing| existing.bytes == bytes) {
            None => differences.lost.push(key),
            Some(existing) if known.get(&key).is_some_and(|before| before != existing) => {
                differences.changed.push((bundle, generation, bytes));
            }
            Some(_) => {}
        }
    }
    differences
}

/// Returns the objects of lost bundles that have reappeared in the bucket. Has no side effects.
fn reappeared_objects(state: &State, found: &BucketInventory) -> Vec<(BundleId, LogIndex)> {
    let lost = state.absent_bundles();
    found.keys().filter(|(bundle, _)| lost.contains(bundle)).copied().collect()
}

fn objects(state: &State) -> impl Iterator<Item = (BundleId, LogIndex, u64)> {
    state.bundles().filter_map(|(id, row)| Some((*id, row.object?, row.facts.bytes)))
}

/// Returns whether the bucket needs to be listed.
pub(crate) fn is_used(state: &State) -> bool {
    let location = state.location();
    location.changed.get() != 0
        && (location.to == BundleLocation::Bucket
            || !location.settled
            || state.is_left_in_bucket()
            || may_have_lost(state))
}

/// Returns whether a bundle without any copy once had an object. After a restore, that object may
/// appear later.
fn may_have_lost(state: &State) -> bool {
    let is_nowhere = |id| state.bundle(&id).is_some_and(BundleRow::has_no_copy);
    state.objects_to_delete().any(|(_, id)| is_nowhere(id))
}

/// Lists the bucket periodically and on request, until the future is dropped.
pub(crate) async fn run_listings(bundle_manager: &BundleManager) {
    let bucket_listings = &bundle_manager.inner.bucket_listings;
    let clock = &bundle_manager.inner.env.clock;
    let mut known = BucketInventory::new();
    let mut previous_duration = None;
    loop {
        let (began_ms, at) = (clock.elapsed_millis(), clock.now());
        let state = bundle_manager.inner.raft.local().state;
        let looked = if is_used(&state) {
            bundle_manager.reconcile_inventory(&state, &mut known).await
        } else {
            known.clear();
            Ok(BTreeSet::new())
        };
        let took = Duration::from_millis(clock.elapsed_millis().saturating_sub(began_ms));
        let (look, rest) = match looked {
            Ok(suspected) => {
                let previous = previous_duration.take();
                previous_duration = is_used(&state).then_some(took);
                let took = took.min(previous.unwrap_or(took));
                let look = BucketListingResult {
                    began_ms,
                    at: Some(at),
                    suspected: Arc::new(suspected),
                    took,
                };
                (look, took * IDLE_TO_WORK_RATIO)
            }
            Err(error) => {
                tracing::warn!(%error, "cannot list the bucket's contents");
                // The duration of a failed listing does not predict the next one.
                let took = bucket_listings.last.borrow().took;
                (
                    BucketListingResult { began_ms, at: None, suspected: Arc::default(), took },
                    RETRY_DELAY,
                )
            }
        };
        let objects = u32::try_from(known.len()).unwrap_or(u32::MAX);
        let every = look.at.map(|_| LIST_INTERVAL.max(INTERVAL_PER_OBJECT * objects));
        bucket_listings.last.send_replace(look);
        tokio::time::sleep(rest).await;
        for _ in 0..FOLLOWER_FACTOR {
            let asked = tokio::time::timeout(
                every.unwrap_or(LIST_INTERVAL),
                bucket_listings.asked.notified(),
            );
            if asked.await.is_ok()
                || every.is_none()
                || bundle_manager.inner.raft.status().is_leader
            {
                break;
            }
        }
    }
}

impl BundleManager {
    /// Returns the start of a listing in milliseconds, 0 if it failed, and `None` if this node does
    /// not list a bucket.
    pub(crate) fn listing_start_ms(&self, listing: &BucketListingResult) -> Option<u64> {
        let is_listed = self.bucket_url().is_some() && is_used(&self.inner.raft.local().state);
        is_listed.then(|| listing.at.map_or(0, LogTime::as_millis))
    }

    /// Returns a listing that began after this call, or the previous one if listings are slow. A
    /// state that is read afterward reflects the losses that the listing found.
    pub(crate) async fn fresh_bucket_listing(&self) -> BucketListingResult {
        self.recent_bucket_listing(Duration::ZERO).await
    }

    /// Returns a listing for an agent's request. A backup must not cost more in a larger bucket, so
    /// an object store is listed only if its last listing failed.
    pub(crate) async fn bucket_listing_for_agent(&self) -> BucketListingResult {
        let age_max = if self.inner.is_directory() { Duration::ZERO } else { Duration::MAX };
        self.recent_bucket_listing(age_max).await
    }

    /// Returns a listing that began at most `age_max` ago, or the previous one if listings are
    /// slow.
    pub(crate) async fn recent_bucket_listing(&self, age_max: Duration) -> BucketListingResult {
        if !is_used(&self.inner.raft.local().state) {
            return BucketListingResult::default();
        }
        let bucket_listings = &self.inner.bucket_listings;
        let age_max_ms = u64::try_from(age_max.as_millis()).unwrap_or(u64::MAX);
        let now_ms = self.inner.env.clock.elapsed_millis().saturating_sub(age_max_ms);
        let mut last = bucket_listings.last.subscribe();
        let before = last.borrow().clone();
        if before.at.is_some() && before.began_ms >= now_ms {
            return before;
        }
        bucket_listings.asked.notify_one();
        if before.took > FAST_LISTING_MAX {
            return before;
        }
        let looked = last.wait_for(|look| look.began_ms >= now_ms);
        // Allow for a listing in progress, the pause after it, and the requested listing.
        let usual = before.took * (IDLE_TO_WORK_RATIO + 2);
        match tokio::time::timeout(usual + LISTING_GRACE, looked).await {
            Ok(Ok(look)) => look.clone(),
            // The bucket is responding unusually slowly, so its contents are unknown.
            Ok(Err(_)) | Err(_) => BucketListingResult::default(),
        }
    }

    /// Lists the bucket and records lost objects. Returns the changed objects that still need
    /// verification.
    async fn reconcile_inventory(
        &self,
        state: &State,
        known: &mut BucketInventory,
    ) -> Result<BTreeSet<BundleId>, ApiError> {
        // Objects missing from the wrong bucket, or from an unmounted share, are not lost.
        self.check_bucket().await?;
        let list = self.blocking("list-bucket", |inner| {
            inner.check_bucket_marker()?;
            let (mut found, mut records) = (BucketInventory::new(), Vec::new());
            let listing = catalog::bucket(inner)?.for_each_object(|path, bytes, mark| {
                found.extend(parse_path(path).map(|name| (name, ObjectVersion { bytes, mark })));
                records.extend(catalog::parse_path(path));
            });
            listing.map(|()| (found, records)).map_err(|error| catalog::failed(&error))
        });
        let (mut found, records) = list.await?;
        self.report_missing_records(state, records).await;
        let InventoryDiff { lost: mut suspects, changed } = compare(objects(state), &found, known);
        let mut suspected = BTreeSet::new();
        let mut bytes_read = 0;
        for (bundle, generation, bytes) in changed {
            if bytes_read > 0 && bytes_read + bytes > READ_BYTES_MAX {
                suspected.insert((bundle, generation));
            } else {
                bytes_read += bytes;
                suspects.push((bundle, generation));
            }
        }
        let looked = suspects.into_iter().map(async |object| (object, self.is_lost(object).await));
        let mut looked = futures::stream::iter(looked).buffer_unordered(CONCURRENT_CHECKS);
        let mut lost = Vec::new();
        while let Some((object, is_lost)) = looked.next().await {
            match is_lost {
                Ok(true) => lost.push(object),
                Ok(false) => {}
                Err(error) => {
                    tracing::debug!(bundle = %object.0, %error, "cannot inspect a bucket object");
                    suspected.insert(object);
                }
            }
        }
        drop(looked);
        if !lost.is_empty() {
            self.report_lost_objects(lost).await?;
        }
        self.recover_reappeared(reappeared_objects(state, &found)).await;
        // They keep counting as changed until they are verified.
        for object in &suspected {
            if let Some(before) = known.get(object) {
                found.insert(*object, *before);
            }
        }
        *known = found;
        Ok(suspected.into_iter().map(|(bundle, _)| bundle).collect())
    }

    /// Reads an object that the listing showed as missing or changed, and returns whether it is
    /// lost.
    async fn is_lost(&self, (bundle, generation): (BundleId, LogIndex)) -> Result<bool, ApiError> {
        self.inner.forget_object(bundle, generation);
        let found = self.blocking("look-at-object", move |inner| {
            let failed = |error| inner.object_read_error((bundle, generation), error);
            check_object(&inner.objects(generation)?, || Ok(()), failed, &bundle)
        });
        let is_whole = found.await? == BucketObjectStatus::Whole;
        if is_whole {
            self.inner.remember_object(bundle, generation);
        }
        Ok(!is_whole)
    }

    async fn report_lost_objects(&self, lost: Vec<(BundleId, LogIndex)>) -> Result<(), ApiError> {
        // The bucket may have been unmounted or replaced during the check.
        self.confirm_bucket().await?;
        let state = self.inner.raft.read().await?.state;
        let is_named = |(bundle, generation): &(BundleId, LogIndex)| {
            state.bundle(bundle).and_then(|row| row.object) == Some(*generation)
        };
        let lost: Vec<BundleId> = lost.into_iter().filter(is_named).map(|(id, _)| id).collect();
        for part in lost.chunks(limits::RECORDED_HOLDERS_MAX) {
            part.iter().for_each(|bundle| telemetry::object_lost(*bundle));
            let command = Command::RecordObjects(RecordObjects {
                began: state.location().began,
                present: vec![],
                absent: part.to_vec(),
                gone: vec![],
            });
            self.inner.raft.propose(core_request(None, command)).await?;
        }
        self.wake();
        Ok(())
    }

    /// Downloads a lost bundle, for which the bucket has an object, to this node's disk.
    async fn download_lost_bundle(
        &self,
        bundle: BundleId,
        generation: LogIndex,
    ) -> Result<(), ApiError> {
        let bytes = self.inner.raft.local().state.bundle(&bundle).map(|row| row.facts.bytes);
        let Some(bytes) = bytes else { return Ok(()) };
        if !self.holds(bundle).await? {
            let receiving = self.begin_write(bundle)?;
            self.fetch_object(&receiving, generation, bytes).await?;
            self.record_stored(bundle, bytes, "repair");
            telemetry::repaired_from_bucket(bundle);
        }
        Ok(())
    }

    /// Recovers lost bundles that reappeared in the bucket. They are copied to the name that the
    /// log expects, or downloaded if bundles are stored on disk.
    async fn recover_reappeared(&self, found: Vec<(BundleId, LogIndex)>) {
        if found.is_empty() {
            return;
        }
        let location = *self.inner.raft.local().state.location();
        if location.to == BundleLocation::Disks {
            for (bundle, generation) in found {
                if let Err(error) = self.download_lost_bundle(bundle, generation).await {
                    tracing::warn!(%bundle, %error, "cannot fetch a bundle that reappeared in the bucket; will retry");
                }
            }
            self.wake();
            return;
        }
        let mut present = BTreeSet::new();
        for (bundle, generation) in found {
            let copied = self.blocking("take-back-object", move |inner| {
                let store = inner.objects(location.copies)?;
                store.copy_from(&bundle, generation).map_err(store_error)
            });
            match copied.await {
                Ok(()) => {
                    present.insert(bundle);
                }
                Err(error) => {
                    tracing::warn!(%bundle, %error, "an object that reappeared in the bucket is not usable")
                }
            }
        }
        if let Err(error) = self.confirm_bucket().await {
            tracing::warn!(%error, "cannot record objects that reappeared in the bucket; will retry");
            return;
        }
        let present: Vec<BundleId> = present.into_iter().collect();
        for part in present.chunks(limits::RECORDED_HOLDERS_MAX) {
            let command = Command::RecordObjects(RecordObjects {
                began: location.began,
                present: part.to_vec(),
                absent: vec![],
                gone: vec![],
            });
            if let Err(error) = self.inner.raft.propose(core_request(None, command)).await {
                tracing::warn!(%error, "cannot record objects that reappeared in the bucket; will retry");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_detects_missing_truncated_and_rewritten_objects() {
        let id = |byte| BundleId::from_bytes([byte; 32]);
        let object =
            |byte, bytes, mark| ((id(byte), LogIndex::new(7)), ObjectVersion { bytes, mark });
        let rows = (1..=5).map(|byte| (id(byte), LogIndex::new(7), 100));
        // 1 is unchanged, 2 missing, 3 truncated, 4 rewritten with the same size, 5 new and 6
        // unreferenced.
        let known: BucketInventory = (1..=4).map(|byte| object(byte, 100, 1)).collect();
        let found: BucketInventory = [
            object(1, 100, 1),
            object(3, 99, 2),
            object(4, 100, 2),
            object(5, 100, 9),
            object(6, 1, 1),
        ]
        .into();
        let expected = InventoryDiff {
            lost: vec![(id(2), LogIndex::new(7)), (id(3), LogIndex::new(7))],
            changed: vec![(id(4), LogIndex::new(7), 100)],
        };
        assert_eq!(compare(rows, &found, &known), expected);
    }

    #[test]
    fn nobody_confirms_unverified_objects() {
        let [good, bad] = [1, 2].map(|byte| BundleId::from_bytes([byte; 32]));
        let at = Some(LogTime::from_millis(5));
        let look = BucketListingResult {
            at,
            suspected: Arc::new([bad].into()),
            ..BucketListingResult::default()
        };
        assert_eq!(look.confirmed_at([good].iter()), at);
        assert_eq!(look.confirmed_at([good, bad].iter()), None);
        assert_eq!(BucketListingResult::default().confirmed_at([good].iter()), None);
    }
}
