//! Bucket operations that any coordinator performs: uploading bundles, verifying them for a commit,
//! and reading them. The submodules maintain the bucket's catalog, ownership and integrity.
//!
//! An object counts as stored only after this node has read it back intact, regardless of the
//! store's response to the write (invariant B1).

pub(crate) mod access_catalog;
mod catalog;
pub(crate) mod catalog_check;
mod catalog_sync;
pub(crate) mod fence;
mod fleet_record;
pub(crate) mod inventory;
mod locks;
pub(crate) mod marker;
pub(crate) mod migration;
pub(crate) mod probe;
mod scrub;
pub(crate) mod unreadable;
mod versioning;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use coordinator_core::finding_kinds::BUCKET_UNREACHABLE;
use coordinator_core::{AnnounceObject, BundleLocation, Command, Outcome, RecordObjects, State};
use proto::ApiError;
use proto_types::{BundleId, Code, LogIndex, SignedHeader, lock};
use storage::bundles::{BucketBundleStore, BundleError, BundleStore};
use tokio::sync::mpsc;

use super::transfer::receive::next_piece;
use super::{BundleManager, BundleManagerInner, BundleWriteGuard, IncomingBundle, store_error};
use crate::errors::error_chain;
use crate::raft::core_request;
use crate::streams::ChunkStream;
use crate::telemetry;

/// How long a verification stays valid. An object name is never rewritten, so only bit rot can
/// damage it, and the scrub detects that.
const OBJECT_VERIFIED_MS: u64 = 600_000;
/// Number of cached verifications at which expired ones are evicted.
const OBJECTS_VERIFIED_MAX: usize = 4096;
/// Number of attempts to find a missing object before it is declared lost.
const LOOKUP_ATTEMPTS: u32 = 3;
const LOOKUP_RETRY_DELAY: Duration = Duration::from_millis(500);

/// How long routine requests to an object store rely on the last check of its marker.
const MARKER_VALID_MS: u64 = 300_000;
const RECHECK_MS: u64 = 3_600_000;

/// Number of chunks buffered between the bucket and the disk.
const PIECES_IN_FLIGHT: usize = 4;
const PIECE_BYTES: usize = 1 << 20;

/// Schedules a check of the bucket: at first, every hour, and when a user requests a scrub.
#[derive(Default)]
struct RecheckTimer {
    due_ms: u64,
    scrubs: u64,
}

impl RecheckTimer {
    /// Returns whether the check is due, and if so, schedules the next one.
    fn is_due(&mut self, inner: &BundleManagerInner) -> bool {
        let (now_ms, scrubs) =
            (inner.env.clock.elapsed_millis(), inner.scrubs.load(Ordering::SeqCst));
        let is_due = now_ms >= self.due_ms || scrubs != self.scrubs;
        if is_due {
            *self = Self { due_ms: now_ms + RECHECK_MS, scrubs };
        }
        is_due
    }
}

/// Shortens the message of a finding to the limit.
fn finding_text(mut message: String) -> String {
    message.truncate(message.floor_char_boundary(coordinator_core::limits::FINDING_TEXT_BYTES_MAX));
    message
}

impl BundleManagerInner {
    /// Returns whether the bucket is a directory. Its requests are free, and it can be unmounted at
    /// any time, so its checks are not reused or postponed as those of an object store are.
    fn is_directory(&self) -> bool {
        self.bucket.as_ref().is_some_and(|it| it.bucket().to_string().starts_with("file:"))
    }

    /// Returns the bucket store for one generation.
    pub(super) fn objects(&self, generation: LogIndex) -> Result<BucketBundleStore, ApiError> {
        self.bucket.as_ref().map(|bucket| bucket.for_generation(generation)).ok_or_else(|| {
            ApiError::new(
                Code::Unavailable,
                format!(
                    "backup data is stored in a bucket, but coordinator {} has no [bucket] \
                     section in its config. Copy the section from another coordinator. Until \
                     you do, connect to another coordinator",
                    self.this
                ),
            )
            .with_metadata(proto::detail::CONFIG_SECTION, "bucket")
        })
    }

    /// Checks that this node's bucket has the fleet's marker. Without it, a missing object does not
    /// count as lost, and nothing is written.
    pub(super) fn check_bucket_marker(&self) -> Result<(), ApiError> {
        let state = self.raft.local().state;
        let nobodys = || ApiError::new(Code::Unavailable, "the fleet is not initialized yet");
        let fleet = state.fleet().ok_or_else(nobodys)?.id;
        let found = marker::find(self.objects(LogIndex::new(0))?.bucket(), fleet);
        let until_ms = match found.is_ok() && !self.is_directory() {
            true => self.env.clock.elapsed_millis() + MARKER_VALID_MS,
            false => 0,
        };
        self.marked_until_ms.store(until_ms, Ordering::SeqCst);
        found
    }

    /// Like [`Self::check_bucket_marker`], but reuses a recent success. Never use it to declare a loss.
    fn check_recent_marker(&self) -> Result<(), ApiError> {
        // Another coordinator may have found the marker missing since.
        let is_doubted =
            self.raft.local().state.critical_fleet_findings().contains(&BUCKET_UNREACHABLE.name);
        match !is_doubted
            && self.env.clock.elapsed_millis() < self.marked_until_ms.load(Ordering::SeqCst)
        {
            true => Ok(()),
            false => self.check_bucket_marker(),
        }
    }

    pub(super) fn remember_object(&self, bundle: BundleId, generation: LogIndex) {
        self.note_readable(bundle);
        let now = self.env.clock.elapsed_millis();
        let mut verified = lock(&self.verified_objects);
        if verified.len() >= OBJECTS_VERIFIED_MAX {
            verified.retain(|_, at| now.saturating_sub(*at) < OBJECT_VERIFIED_MS);
        }
        verified.insert((bundle, generation), now);
    }

    pub(super) fn forget_object(&self, bundle: BundleId, generation: LogIndex) {
        lock(&self.verified_objects).remove(&(bundle, generation));
    }

    /// Reads back an object that an upload found complete, unless this node has ever done so. The
    /// node that wrote it may have failed before reading it back (invariant B1). Blocking.
    pub(super) fn require_read_back(
        &self,
        bundle: BundleId,
        generation: LogIndex,
    ) -> Result<(), ApiError> {
        let was_read_back = lock(&self.verified_objects).contains_key(&(bundle, generation));
        if was_read_back || self.read_back_object(bundle, generation)? == BucketObjectStatus::Whole
        {
            return Ok(());
        }
        Err(ApiError::new(
            Code::Unavailable,
            format!(
                "the bucket has no intact copy of the uploaded bundle {}; upload it again",
                bundle.short()
            ),
        ))
    }

    /// Reads an object in full, and quarantines it if it is damaged. Blocking.
    fn read_back_object(
        &self,
        bundle: BundleId,
        generation: LogIndex,
    ) -> Result<BucketObjectStatus, ApiError> {
        let failed = |error| self.object_read_error((bundle, generation), error);
        let find_mark = || self.check_bucket_marker();
        let status = check_object(&self.objects(generation)?, find_mark, failed, &bundle);
        if !matches!(status, Ok(BucketObjectStatus::Whole)) {
            // Otherwise a resumed upload would rely on an earlier verification.
            self.forget_object(bundle, generation);
        }
        status
    }

    fn is_verified(&self, bundle: BundleId, generation: LogIndex) -> bool {
        let now = self.env.clock.elapsed_millis();
        let verified = lock(&self.verified_objects);
        let at = verified.get(&(bundle, generation));
        at.is_some_and(|at| now.saturating_sub(*at) < OBJECT_VERIFIED_MS)
    }
}

/// The result of verifying an object.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BucketObjectStatus {
    Whole,
    Damaged,
    Nothing,
}

/// Verifies an object and quarantines it if it is damaged.
///
/// A failed read is repeated first, because the network may corrupt bytes and this may be the only
/// copy. The object is reported as damaged even if it cannot be quarantined.
pub(super) fn check_object(
    store: &BucketBundleStore,
    find_mark: impl FnOnce() -> Result<(), ApiError>,
    read_error: impl Fn(BundleError) -> ApiError,
    bundle: &BundleId,
) -> Result<BucketObjectStatus, ApiError> {
    let mut found = store.verify(bundle);
    if let Err(error @ BundleError::Damaged { .. }) = &found {
        telemetry::damage_on_read(*bundle, &error_chain(error));
        found = store.verify(bundle);
    }
    let seen = match found {
        Ok(()) => return Ok(BucketObjectStatus::Whole),
        Err(BundleError::Damaged { found, .. }) => Some(found),
        Err(BundleError::NotFound { .. }) => {
            // The wrong store, or a directory whose share is not mounted, has no objects at all.
            find_mark()?;
            None
        }
        Err(error) => return Err(read_error(error)),
    };
    // Recover an intact object that was quarantined by mistake.
    if store.restore_from_quarantine(bundle).map_err(read_error)? {
        return Ok(BucketObjectStatus::Whole);
    }
    let Some(seen) = seen else { return Ok(BucketObjectStatus::Nothing) };
    match store.quarantine_if_unchanged(bundle, &seen) {
        Ok(found) if found == *bundle => Ok(BucketObjectStatus::Whole),
        Ok(found) if found == seen => Ok(BucketObjectStatus::Damaged),
        Ok(_) => Err(ApiError::new(
            Code::Unavailable,
            format!(
                "{} returns different data for bundle {} on each read; check the network path to \
                 the bucket",
                store.bucket(),
                bundle.short()
            ),
        )),
        Err(error) => {
            tracing::warn!(%bundle, %error, "cannot quarantine a damaged bucket object");
            Ok(BucketObjectStatus::Damaged)
        }
    }
}

/// Returns whether a commit or a live upload references this object. `state` must be at least as
/// recent as the object's write.
fn is_referenced(state: &State, bundle: &BundleId, generation: LogIndex) -> bool {
    state.is_announced(generation, bundle)
        || state.bundle(bundle).is_some_and(|row| row.object == Some(generation))
}

impl BundleManager {
    /// Returns whether the bundles of new backups are stored in the bucket.
    pub(crate) fn stores_in_bucket(&self) -> bool {
        self.inner.raft.local().state.location().to == BundleLocation::Bucket
    }

    /// Returns whether they are stored in a bucket that charges for requests.
    pub(crate) fn uses_object_store(&self) -> bool {
        self.stores_in_bucket() && !self.inner.is_directory()
    }

    /// Returns the generation in the names of the objects that are uploaded under a lease.
    pub(super) fn object_generation(&self, lease_index: LogIndex) -> LogIndex {
        self.inner.raft.local().state.object_generation(lease_index)
    }

    /// Returns the bucket's URL, if this node has a bucket.
    pub(crate) fn bucket_url(&self) -> Option<String> {
        self.inner.bucket.as_ref().map(|bucket| bucket.bucket().to_string())
    }

    /// Stores a bundle in the bucket: announces it in the log, writes it and reads it back.
    pub(super) async fn upload_object(
        &self,
        upload: IncomingBundle,
        mut pieces: ChunkStream,
    ) -> Result<(), ApiError> {
        self.require_not_superseded()?;
        self.check_bucket().await?;
        let receiving = self.begin_write(upload.bundle)?;
        let command = Command::AnnounceObject(AnnounceObject {
            lease: upload.lease,
            bundle: upload.bundle,
            bytes: upload.bytes,
        });
        match self.inner.raft.propose(core_request(None, command)).await?.0 {
            Outcome::Refused(coordinator_core::Refusal::BundlesOnDisks) => {
                return Err(ApiError::new(
                    Code::Unavailable,
                    "backup data is now stored on the coordinators' disks instead of the bucket; \
                     upload the data again",
                ));
            }
            Outcome::Refused(refusal) => {
                return Err(ApiError::new(refusal.code(), refusal.to_string()));
            }
            _ => {}
        }
        let copy = self.begin_object(&receiving, upload);
        let mut first = true;
        while let Some(piece) = next_piece(&mut pieces).await {
            let piece = match piece {
                Ok(piece) => piece,
                Err(error) => {
                    copy.abandon().await;
                    return Err(error);
                }
            };
            if first {
                telemetry::upload_progress(upload.lease, upload.bundle, piece.len() as u64);
                first = false;
            }
            if !copy.write(piece).await {
                break;
            }
        }
        copy.finish().await?;
        if upload.offset < upload.bytes {
            telemetry::bundle_stored(upload.bundle, upload.bytes, "bucket");
        }
        Ok(())
    }

    /// Returns whether an announced object that may have been written is still referenced, and
    /// deletes it otherwise.
    ///
    /// If the upload ended in the meantime, its cleanup may have run before the object existed.
    /// Deleting is safe because the name is never reused.
    pub(super) async fn retain_or_delete_object(
        &self,
        upload: IncomingBundle,
    ) -> Result<bool, ApiError> {
        // A state from before the write might not show that the upload has ended.
        let state = self.inner.raft.read().await?.state;
        let generation = state.object_generation(upload.lease_index);
        let is_wanted = is_referenced(&state, &upload.bundle, generation);
        // The catalog may still list an object that was committed and pruned since (invariant B7).
        if !is_wanted && !state.is_pruned_object(generation, &upload.bundle) {
            self.delete_objects(vec![(generation, upload.bundle)]).await?;
        }
        Ok(is_wanted)
    }

    /// Deletes objects by name.
    async fn delete_objects(&self, names: Vec<(LogIndex, BundleId)>) -> Result<(), ApiError> {
        self.blocking("delete-objects", move |inner| {
            let bucket = inner.bucket_for_deletes()?;
            names.into_iter().try_for_each(|(generation, bundle)| {
                inner.forget_object(bundle, generation);
                BucketBundleStore::new(bucket.clone(), generation)
                    .delete(&bundle)
                    .map_err(store_error)
            })
        })
        .await
    }

    /// Returns how many bytes of a bundle are in the bucket or buffered on this node, and whether
    /// it is complete.
    pub(crate) async fn object_offset(
        &self,
        bundle: BundleId,
        lease_index: LogIndex,
    ) -> Result<(u64, bool), ApiError> {
        let generation = self.object_generation(lease_index);
        self.blocking("read-object-offset", move |inner| {
            let store = inner.objects(generation)?;
            if let Some(bytes) = store.size(&bundle).map_err(store_error)? {
                return Ok((bytes, true));
            }
            let partials = store.partials().map_err(store_error)?;
            let partial = partials.iter().find(|partial| partial.id == bundle);
            Ok((partial.map_or(0, |partial| partial.bytes), false))
        })
        .await
    }

    /// Returns whether an upload has an intact object for the bundle, which is read back in full
    /// unless that was done recently.
    pub(crate) async fn has_uploaded_object(
        &self,
        bundle: BundleId,
        lease_index: LogIndex,
    ) -> Result<bool, ApiError> {
        let generation = self.object_generation(lease_index);
        let is_announced = self.inner.raft.local().state.is_announced(generation, &bundle);
        Ok(is_announced && self.verify_object(bundle, generation).await?)
    }

    /// Reads the header of an uploaded object.
    pub(crate) async fn uploaded_object_header(
        &self,
        bundle: BundleId,
        lease_index: LogIndex,
    ) -> Result<SignedHeader, ApiError> {
        let generation = self.object_generation(lease_index);
        self.blocking("read-object-header", move |inner| {
            inner.objects(generation)?.uploaded_header(&bundle).map_err(store_error)
        })
        .await
    }

    /// Returns whether an object exists and is intact, and quarantines a damaged one. An error
    /// means that the result is unknown: the store did not respond or is not the fleet's.
    pub(super) async fn verify_object(
        &self,
        bundle: BundleId,
        generation: LogIndex,
    ) -> Result<bool, ApiError> {
        if self.inner.is_verified(bundle, generation) {
            return Ok(true);
        }
        for look in 1.. {
            let found = self
                .blocking("verify-object", move |inner| inner.read_back_object(bundle, generation));
            match found.await? {
                BucketObjectStatus::Whole => {
                    self.inner.remember_object(bundle, generation);
                    return Ok(true);
                }
                BucketObjectStatus::Nothing if look < LOOKUP_ATTEMPTS => {
                    tokio::time::sleep(LOOKUP_RETRY_DELAY).await
                }
                BucketObjectStatus::Damaged | BucketObjectStatus::Nothing => {
                    // A stale copy of the bucket would lack newer objects.
                    self.confirm_bucket().await?;
                    return Ok(false);
                }
            }
        }
        Ok(false)
    }

    /// Verifies the object of a committed bundle and returns its size. A lost object is recorded in
    /// the replicated state.
    pub(super) async fn require_intact_object(
        &self,
        bundle: BundleId,
        generation: LogIndex,
    ) -> Result<u64, ApiError> {
        if self.verify_object(bundle, generation).await? {
            let row = self.inner.raft.local().state.bundle(&bundle).map(|row| row.facts.bytes);
            if let Some(bytes) = row {
                return Ok(bytes);
            }
        }
        self.report_lost_object(bundle, generation).await?;
        Err(ApiError::new(
            Code::BundleNotFound,
            format!("the bucket has no intact copy of bundle {}", bundle.short()),
        ))
    }

    /// Records in the replicated state that an object is missing or damaged.
    pub(super) async fn report_lost_object(
        &self,
        bundle: BundleId,
        generation: LogIndex,
    ) -> Result<(), ApiError> {
        let state = self.inner.raft.local().state;
        if state.bundle(&bundle).and_then(|row| row.object) != Some(generation) {
            return Ok(());
        }
        telemetry::object_lost(bundle);
        let command = Command::RecordObjects(RecordObjects {
            began: state.location().began,
            present: vec![],
            absent: vec![bundle],
            gone: vec![],
        });
        self.inner.raft.propose(core_request(None, command)).await?;
        self.wake();
        Ok(())
    }

    /// Downloads a bundle from the bucket to this node's disk.
    pub(super) async fn fetch_object(
        &self,
        receiving: &Arc<BundleWriteGuard>,
        generation: LogIndex,
        bytes: u64,
    ) -> Result<(), ApiError> {
        let bundle = receiving.bundle;
        let (sender, mut pieces) = mpsc::channel(PIECES_IN_FLIGHT);
        let inner = self.inner.clone();
        self.inner.env.spawn.blocking(
            "fetch-object",
            Box::new(move || {
                // The receiver may have been dropped.
                let _ = send_pieces(&inner, bundle, generation, bytes, &sender);
            }),
        );
        let copy = self.begin_local(receiving, bytes, 0);
        while let Some(piece) = pieces.recv().await {
            match piece {
                Ok(piece) => {
                    if !copy.write(piece).await {
                        break;
                    }
                }
                Err(error) => {
                    copy.abandon().await;
                    return Err(error);
                }
            }
        }
        copy.finish().await
    }
}

fn send_pieces(
    inner: &BundleManagerInner,
    bundle: BundleId,
    generation: LogIndex,
    bytes: u64,
    out: &mpsc::Sender<Result<Bytes, ApiError>>,
) -> Result<(), mpsc::error::SendError<Result<Bytes, ApiError>>> {
    let store = match inner.objects(generation) {
        Ok(store) => store,
        Err(error) => return inner.env.wait(out.send(Err(error))),
    };
    let mut at = 0;
    while at < bytes {
        // Read the largest range that one request allows, and split it into chunks for the disk.
        let part = store.read_range(&bundle, at, storage::bucket::PART_BYTES);
        match part.map_err(|error| inner.object_read_error((bundle, generation), error)) {
            Ok(part) if part.is_empty() => return Ok(()),
            Ok(part) => {
                at += part.len() as u64;
                let part = Bytes::from(part);
                for from in (0..part.len()).step_by(PIECE_BYTES) {
                    let piece = part.slice(from..part.len().min(from + PIECE_BYTES));
                    inner.env.wait(out.send(Ok(piece)))?;
                }
            }
            Err(error) => return inner.env.wait(out.send(Err(error))),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use proto_types::FleetId;
    use storage_testing::bucket::{SimObjects, SimRequestOutcome};

    use super::*;

    const FLEET: FleetId = FleetId::from_bytes([1; 16]);

    /// Returns a store whose next requests have the given results, and a fault-free handle to the
    /// same objects.
    fn store(
        outcomes: &Arc<Mutex<Vec<SimRequestOutcome>>>,
    ) -> (BucketBundleStore, BucketBundleStore) {
        let outcomes = outcomes.clone();
        let next = move || lock(&outcomes).pop().unwrap_or(SimRequestOutcome::Answered);
        let objects = SimObjects::new(Arc::new(next));
        let of = |bucket| BucketBundleStore::new(bucket, LogIndex::new(7));
        (of(objects.bucket()), of(objects.without_faults()))
    }

    fn check_with_marker(
        store: &BucketBundleStore,
        id: &BundleId,
    ) -> Result<BucketObjectStatus, ApiError> {
        check_object(store, || marker::find(store.bucket(), FLEET), store_error, id)
    }

    #[test]
    fn invariant_b2_object_is_lost_only_in_marked_bucket() {
        let (store, _) = store(&Arc::default());
        let id = BundleId::of(b"sealed");
        let elsewhere = check_with_marker(&store, &id).unwrap_err();
        assert_eq!(elsewhere.code(), Code::Unavailable);
        marker::mark(store.bucket(), FleetId::from_bytes([2; 16])).unwrap();
        assert_eq!(check_with_marker(&store, &id).unwrap_err().code(), Code::Unavailable);
        store.bucket().delete("strongroom.json").unwrap();
        marker::mark(store.bucket(), FLEET).unwrap();
        assert_eq!(check_with_marker(&store, &id).unwrap(), BucketObjectStatus::Nothing);
    }

    #[test]
    fn invariant_b3_corrupted_reads_never_lose_object() {
        let (garbled, good) = (SimRequestOutcome::Garbled, SimRequestOutcome::Answered);
        for (outcomes, expected) in [
            (vec![], BucketObjectStatus::Whole),
            (vec![garbled], BucketObjectStatus::Whole),
            // Found intact while being copied to quarantine.
            (vec![garbled, garbled], BucketObjectStatus::Whole),
            // Found intact just before it would be deleted in favor of its corrupted copy.
            (vec![garbled, garbled, good, garbled], BucketObjectStatus::Whole),
            // Corrupted on every read, and the quarantine copy cannot be written or read back, so
            // the object stays in place.
            (
                vec![garbled, garbled, good, garbled, SimRequestOutcome::Refused],
                BucketObjectStatus::Damaged,
            ),
            (
                vec![garbled, garbled, good, garbled, good, garbled, garbled],
                BucketObjectStatus::Damaged,
            ),
        ] {
            let next = Arc::new(Mutex::new(vec![]));
            let (store, faultless) = store(&next);
            let id = BundleId::of(b"sealed");
            faultless.put(&id, b"sealed").unwrap();
            marker::mark(faultless.bucket(), FLEET).unwrap();
            *lock(&next) = outcomes.iter().copied().rev().collect();
            assert_eq!(check_with_marker(&store, &id).unwrap(), expected, "{outcomes:?}");
            // The next check finds it intact.
            assert_eq!(
                check_with_marker(&store, &id).unwrap(),
                BucketObjectStatus::Whole,
                "{outcomes:?}"
            );
            assert_eq!(faultless.read(&id).unwrap(), b"sealed");
        }
    }
}
