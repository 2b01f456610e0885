//! Bundles in the bucket, as any coordinator uses it: takes uploads into it, says what is there
//! for a commit, reads from it. Only the leader deletes there (`home`).
//!
//! An object counts only after this node has read it back whole, whatever the store said when it
//! took it (invariant B1).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordinator_core::{AnnounceObject, BundleHome, Command, Outcome, RecordObjects, State};
use proto::ApiError;
use proto_types::{BundleId, Code, LogIndex, SignedHeader};
use storage::bundles::{BucketBundleStore, BundleError, BundleStore};
use tokio::sync::mpsc;

use super::receive::next_piece;
use super::{Inner, Keeper, Pieces, Receiving, Upload, lock, marker, store_error};
use crate::service::core_request;
use crate::telemetry;

/// An object found whole this long ago counts as whole: nothing is ever written under its name
/// again, so that only rot is left, which the scrub looks for.
const OBJECT_VERIFIED_MS: u64 = 600_000;
/// So many of them are remembered before the old ones are forgotten.
const OBJECTS_VERIFIED_MAX: usize = 4096;
/// An object that is not there is looked for again, before it is called lost.
const LOOKS: u32 = 3;
const LOOK_PAUSE: Duration = Duration::from_millis(500);

/// Pieces on their way between the bucket and the disk.
const PIECES_IN_FLIGHT: usize = 4;
const PIECE_BYTES: usize = 1 << 20;

impl Inner {
    /// The objects of one generation.
    pub(super) fn objects(&self, generation: LogIndex) -> Result<BucketBundleStore, ApiError> {
        self.bucket.as_ref().map(|bucket| bucket.of(generation)).ok_or_else(|| {
            ApiError::new(
                Code::Unavailable,
                format!(
                    "bundles are stored in a bucket, but node {} has no [bucket] section in its \
                     config; copy the section from another coordinator, and use another node \
                     until then",
                    self.this
                ),
            )
        })
    }

    /// Finds the fleet's mark in this node's bucket: without it, nothing that is not there is lost,
    /// and nothing goes there.
    pub(super) fn find_mark(&self) -> Result<(), ApiError> {
        let state = self.raft.local().state;
        let nobodys = || ApiError::new(Code::Unavailable, "the fleet is not initialized yet");
        let fleet = state.fleet().ok_or_else(nobodys)?.id;
        marker::find(self.objects(LogIndex::new(0))?.bucket(), fleet)
    }

    pub(super) fn remember_object(&self, bundle: BundleId, generation: LogIndex) {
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

    fn is_verified(&self, bundle: BundleId, generation: LogIndex) -> bool {
        let now = self.env.clock.elapsed_millis();
        let verified = lock(&self.verified_objects);
        let at = verified.get(&(bundle, generation));
        at.is_some_and(|at| now.saturating_sub(*at) < OBJECT_VERIFIED_MS)
    }
}

/// What a look at an object found.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Found {
    Whole,
    Damaged,
    Nothing,
}

/// Reads an object once, and once more before it is put aside: the way from the store may garble
/// bytes, and this may be the only copy. It is damaged whether or not it can be put aside.
pub(super) fn look_at(
    store: &BucketBundleStore,
    find_mark: impl FnOnce() -> Result<(), ApiError>,
    bundle: &BundleId,
) -> Result<Found, ApiError> {
    let mut found = store.verify(bundle);
    if let Err(error @ BundleError::Damaged { .. }) = &found {
        telemetry::damage_on_read(*bundle, &super::chain(error));
        found = store.verify(bundle);
    }
    let seen = match found {
        Ok(()) => return Ok(Found::Whole),
        Err(BundleError::Damaged { found, .. }) => Some(found),
        Err(BundleError::NotFound { .. }) => {
            // Another store, or a directory without its share, has no object at all.
            find_mark()?;
            None
        }
        Err(error) => return Err(store_error(error)),
    };
    // One that somebody put aside though it is whole.
    if store.bring_back(bundle).map_err(store_error)? {
        return Ok(Found::Whole);
    }
    let Some(seen) = seen else { return Ok(Found::Nothing) };
    match store.put_aside(bundle, &seen) {
        Ok(found) if found == *bundle => Ok(Found::Whole),
        Ok(found) if found == seen => Ok(Found::Damaged),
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
            Ok(Found::Damaged)
        }
    }
}

/// Whether a commit or a live upload has this object, in a state that is at least as new as when
/// the object was written.
fn is_wanted(state: &State, bundle: &BundleId, generation: LogIndex) -> bool {
    state.is_announced(generation, bundle)
        || state.bundle(bundle).is_some_and(|row| row.object == Some(generation))
}

impl Keeper {
    /// Whether bundles of new points go to the bucket.
    pub(crate) fn goes_to_bucket(&self) -> bool {
        self.inner.raft.local().state.home().to == BundleHome::Bucket
    }

    /// The bucket's URL, where this node has one.
    pub(crate) fn bucket_url(&self) -> Option<String> {
        self.inner.bucket.as_ref().map(|bucket| bucket.bucket().to_string())
    }

    /// Takes a bundle into the bucket: announced in the log, written, read back.
    pub(super) async fn upload_object(
        &self,
        upload: Upload,
        mut pieces: Pieces,
    ) -> Result<(), ApiError> {
        self.reach_bucket().await?;
        let receiving = self.receiving(upload.bundle)?;
        let command = Command::AnnounceObject(AnnounceObject {
            lease: upload.lease,
            bundle: upload.bundle,
            bytes: upload.bytes,
        });
        match self.inner.raft.propose(core_request(None, command)).await?.0 {
            Outcome::Refused(coordinator_core::Refusal::BundlesOnDisks) => {
                return Err(ApiError::new(
                    Code::Unavailable,
                    "bundle storage has switched back to the coordinators' disks; upload the \
                     bundle again",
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
        telemetry::bundle_stored(upload.bundle, upload.bytes, "bucket");
        Ok(())
    }

    /// Whether an announced object that was written, or perhaps written, is wanted. Where its upload
    /// ended meanwhile, whoever deletes what that left may have been here before the object was: it
    /// is deleted once more. Its name is never used again.
    pub(super) async fn settle_object(&self, upload: Upload) -> Result<bool, ApiError> {
        // A state of before the write would not know of the end.
        let state = self.inner.raft.read().await?.state;
        let is_wanted = is_wanted(&state, &upload.bundle, upload.lease_index);
        if !is_wanted {
            self.delete_object(upload.bundle, upload.lease_index).await?;
        }
        Ok(is_wanted)
    }

    /// Deletes one object by name.
    pub(super) async fn delete_object(
        &self,
        bundle: BundleId,
        generation: LogIndex,
    ) -> Result<(), ApiError> {
        lock(&self.inner.verified_objects).remove(&(bundle, generation));
        self.blocking("delete-object", move |inner| {
            inner.objects(generation)?.delete(&bundle).map_err(store_error)
        })
        .await
    }

    /// How much of a bundle is in the bucket or on its way there through this node.
    pub(crate) async fn object_offset(
        &self,
        bundle: BundleId,
        generation: LogIndex,
    ) -> Result<(u64, bool), ApiError> {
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

    /// The header of a bundle that an upload put into the bucket, after the whole object was read
    /// back by this node; `None` where there is no good one.
    pub(crate) async fn uploaded_object(
        &self,
        bundle: BundleId,
        generation: LogIndex,
    ) -> Result<Option<SignedHeader>, ApiError> {
        if !self.inner.raft.local().state.is_announced(generation, &bundle)
            || !self.verify_object(bundle, generation).await?
        {
            return Ok(None);
        }
        self.blocking("read-object-header", move |inner| {
            let store = inner.objects(generation)?;
            store.header(&bundle).map(Some).map_err(store_error)
        })
        .await
    }

    /// Whether an object is there and whole. A damaged one is put aside. An error says that nobody
    /// knows: the store did not answer, or is not the fleet's.
    pub(super) async fn verify_object(
        &self,
        bundle: BundleId,
        generation: LogIndex,
    ) -> Result<bool, ApiError> {
        if self.inner.is_verified(bundle, generation) {
            return Ok(true);
        }
        for look in 1.. {
            let found = self.blocking("verify-object", move |inner| {
                look_at(&inner.objects(generation)?, || inner.find_mark(), &bundle)
            });
            match found.await? {
                Found::Whole => {
                    self.inner.remember_object(bundle, generation);
                    return Ok(true);
                }
                Found::Nothing if look < LOOKS => tokio::time::sleep(LOOK_PAUSE).await,
                Found::Damaged | Found::Nothing => {
                    // A copy of the bucket lacks what came later.
                    self.confirm_bucket().await?;
                    return Ok(false);
                }
            }
        }
        Ok(false)
    }

    /// Makes sure that the object of a committed bundle is whole, and gives its length. A lost one
    /// is reported to the fleet.
    pub(super) async fn whole_object(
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

    /// Tells the fleet that an object is gone or damaged.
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
            began: state.home().began,
            present: vec![],
            absent: vec![bundle],
            gone: vec![],
        });
        self.inner.raft.propose(core_request(None, command)).await?;
        self.wake();
        Ok(())
    }

    /// Brings a bundle from the bucket to this node's disk.
    pub(super) async fn fetch_object(
        &self,
        receiving: &Arc<Receiving>,
        generation: LogIndex,
        bytes: u64,
    ) -> Result<(), ApiError> {
        let bundle = receiving.bundle;
        let (sender, mut pieces) = mpsc::channel(PIECES_IN_FLIGHT);
        let inner = self.inner.clone();
        self.inner.env.spawn.blocking(
            "fetch-object",
            Box::new(move || {
                // Nobody may wait for the rest any more.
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
    inner: &Inner,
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
        // As large as one request may be, in pieces as the disk takes them.
        match store.read_range(&bundle, at, storage::bucket::PART_BYTES).map_err(store_error) {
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
    use storage::bucket::sim::{Fate, SimObjects};

    use super::*;

    const FLEET: FleetId = FleetId::from_bytes([1; 16]);

    /// A store whose next requests end so, and the way to it on which all goes well.
    fn store(fates: &Arc<Mutex<Vec<Fate>>>) -> (BucketBundleStore, BucketBundleStore) {
        let fates = fates.clone();
        let next = move || lock(&fates).pop().unwrap_or(Fate::Answered);
        let objects = SimObjects::new(Arc::new(next));
        let of = |bucket| BucketBundleStore::new(bucket, LogIndex::new(7));
        (of(objects.bucket()), of(objects.without_faults()))
    }

    fn look(store: &BucketBundleStore, id: &BundleId) -> Result<Found, ApiError> {
        look_at(store, || marker::find(store.bucket(), FLEET), id)
    }

    #[test]
    fn invariant_b2_object_that_is_missing_is_lost_only_in_the_fleets_own_bucket() {
        let (store, _) = store(&Arc::default());
        let id = BundleId::of(b"sealed");
        let elsewhere = look(&store, &id).unwrap_err();
        assert_eq!(elsewhere.code(), Code::Unavailable);
        marker::mark(store.bucket(), FleetId::from_bytes([2; 16])).unwrap();
        assert_eq!(look(&store, &id).unwrap_err().code(), Code::Unavailable);
        store.bucket().delete("strongroom.json").unwrap();
        marker::mark(store.bucket(), FLEET).unwrap();
        assert_eq!(look(&store, &id).unwrap(), Found::Nothing);
    }

    #[test]
    fn invariant_b3_object_is_not_lost_for_reads_that_went_wrong() {
        let (garbled, good) = (Fate::Garbled, Fate::Answered);
        for (fates, expected) in [
            (vec![], Found::Whole),
            (vec![garbled], Found::Whole),
            // Found good while it is copied aside,
            (vec![garbled, garbled], Found::Whole),
            // or before it would be deleted for its garbled copy.
            (vec![garbled, garbled, good, garbled], Found::Whole),
            // Bad whenever it is read, and no copy is taken or read back: it waits for a better look.
            (vec![garbled, garbled, good, garbled, Fate::Refused], Found::Damaged),
            (vec![garbled, garbled, good, garbled, good, garbled, garbled], Found::Damaged),
        ] {
            let next = Arc::new(Mutex::new(vec![]));
            let (store, faultless) = store(&next);
            let id = BundleId::of(b"sealed");
            faultless.put(&id, b"sealed").unwrap();
            marker::mark(faultless.bucket(), FLEET).unwrap();
            *lock(&next) = fates.iter().copied().rev().collect();
            assert_eq!(look(&store, &id).unwrap(), expected, "{fates:?}");
            // And the next look finds it again.
            assert_eq!(look(&store, &id).unwrap(), Found::Whole, "{fates:?}");
            assert_eq!(faultless.read(&id).unwrap(), b"sealed");
        }
    }
}
