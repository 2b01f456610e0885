//! Claims the bucket for a restored fleet, and stops a fleet whose bucket another one has claimed
//! (decision 0039).
//!
//! A delete can arrive long after its check. It is harmless then, because the catalog had stopped
//! listing the object before the check, and a recovery reads the catalog after its claim (invariant B7).

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use coordinator_core::finding_kinds::FLEET_SUPERSEDED;
use coordinator_core::{
    BundleLocation, CLAIMS_DIRECTORY, FindingHandle, State, claim_name, limits, newest_claim,
};
use proto::ApiError;
use proto_types::{Code, LeaseId, LogTime, Sha256};
use storage::bucket::Bucket;

use super::catalog::{bucket, failed};
use crate::bundle_manager::{BundleManager, BundleManagerInner};
use crate::raft::RaftNode;
use crate::state::generation::log_began;

const CLAIM_BYTES_MAX: usize = 4096;
/// How long a snapshot restore waits for its claim. After that, it finishes without one.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a commit waits for a check of the claims. Clients give up after ten seconds by default.
const COMMIT_CHECK_TIMEOUT: Duration = Duration::from_secs(8);

/// Compares the claims in the bucket with this fleet's generation.
pub(crate) struct Fence {
    raft: RaftNode,
    /// The newest claim in the last listing, or 0 if it does not apply to this fleet.
    seen: AtomicU32,
}

impl Fence {
    pub(crate) fn new(raft: RaftNode) -> Arc<Self> {
        Arc::new(Self { raft, seen: AtomicU32::new(0) })
    }

    /// Returns a handle to the bucket that checks the claims before every delete.
    pub(crate) fn guard(self: &Arc<Self>, bucket: &Bucket) -> Bucket {
        let (fence, unguarded) = (self.clone(), bucket.clone());
        bucket.with_delete_guard(move || {
            fence.check(&unguarded).map_err(|error| error.message().to_owned())
        })
    }

    /// Lists the claims, and fails if one supersedes this fleet or the listing fails. This call blocks.
    fn check(&self, bucket: &Bucket) -> Result<(), ApiError> {
        let mut newest = list_newest(bucket)?;
        let state = self.raft.local().state;
        // A restore that made no claim could not take a generation above the existing claims.
        if state.is_superseded_by(newest)
            && state.location().name_base == 0
            && let Some(restore) = state.fleet().and_then(|fleet| fleet.restored_from)
            && let Some(began) = log_began(&state)
            && Claimant::of(restore.as_bytes()).is_exempt(bucket, newest, began)?
        {
            newest = 0;
        }
        self.seen.store(newest, Ordering::SeqCst);
        match state.is_superseded_by(newest) {
            true => Err(superseded_error(newest)),
            false => Ok(()),
        }
    }
}

fn superseded_error(claim: u32) -> ApiError {
    let message = format!(
        "these coordinators have been replaced: another fleet has claimed their bucket with the \
         object {}. Use the new coordinators, and see `strongroom explain fleet-superseded`",
        claim_name(claim)
    );
    // Clients then try their other addresses, which may belong to the new fleet.
    ApiError::new(Code::Unavailable, message)
}

fn list_newest(bucket: &Bucket) -> Result<u32, ApiError> {
    let listed = bucket.list(CLAIMS_DIRECTORY).map_err(|error| failed(&error))?;
    Ok(newest_claim(listed.iter().map(|object| object.name.as_str())))
}

/// Returns the content of a claim, which is empty if it cannot be read any more.
fn read_claim(bucket: &Bucket, generation: u32) -> Result<String, ApiError> {
    match bucket.read_range(&claim_name(generation), 0, CLAIM_BYTES_MAX) {
        Ok(found) => Ok(String::from_utf8_lossy(&found).into_owned()),
        // A lifecycle rule has archived the claim of an earlier recovery.
        Err(error) if error.is_archived() => Ok(String::new()),
        Err(error) => Err(failed(&error)),
    }
}

/// The first line of a claim, by which its owner recognizes it after a retry. The second line is the
/// claim's time, in Unix milliseconds.
struct Claimant(String);

impl Claimant {
    fn of(identity: &[u8]) -> Self {
        Self(format!("{}\n", hex::encode(Sha256::digest(identity))))
    }

    fn owns(&self, bucket: &Bucket, generation: u32) -> Result<bool, ApiError> {
        Ok(generation != 0 && read_claim(bucket, generation)?.starts_with(&self.0))
    }

    /// Returns whether a claim is this claimant's, or older than its restore, which began at `began`.
    fn is_exempt(&self, bucket: &Bucket, claim: u32, began: LogTime) -> Result<bool, ApiError> {
        let content = read_claim(bucket, claim)?;
        let time = content.lines().nth(1).and_then(|line| line.parse::<u64>().ok());
        Ok(content.starts_with(&self.0) || time.is_some_and(|time| time < began.as_millis()))
    }

    /// Claims the generation that follows `after` and returns it, unless the newest claim is already
    /// this claimant's. Fails with `Conflict` if another claimant was faster.
    fn claim(&self, bucket: &Bucket, after: u32, now: LogTime) -> Result<u32, ApiError> {
        let newest = list_newest(bucket)?;
        if self.owns(bucket, newest)? {
            return Ok(newest);
        }
        if newest > after {
            return Err(conflict_error(newest));
        }
        if after >= limits::CLAIMED_GENERATION_MAX {
            let message = format!(
                "cannot claim the bucket: generation {after} is implausibly high. Delete the objects \
                 in {CLAIMS_DIRECTORY}/ and catalog/ that no recovery created"
            );
            return Err(ApiError::new(Code::Damaged, message));
        }
        let generation = after + 1;
        let content = format!("{}{}\n", self.0, now.as_millis()).into_bytes();
        // Only the content shows who won, because the store may have retried a successful request.
        bucket.put_new(&claim_name(generation), content).map_err(|error| failed(&error))?;
        match self.owns(bucket, generation)? {
            true => Ok(generation),
            false => Err(conflict_error(generation)),
        }
    }
}

fn conflict_error(claim: u32) -> ApiError {
    let message = format!(
        "cannot take over the bucket: another recovery has claimed it with the object {}. Use that \
         recovery's coordinators, or stop them and recover again",
        claim_name(claim)
    );
    ApiError::new(Code::Conflict, message)
}

impl BundleManagerInner {
    /// Checks that the bucket has this fleet's marker and no newer claim. This call blocks.
    pub(crate) fn check_claims(&self) -> Result<(), ApiError> {
        // A directory whose share is not mounted has no claims either.
        self.check_recent_marker()?;
        self.fence.check(&bucket(self)?)
    }

    /// Checks the claims once for a batch of deletes, which must have been selected before this call.
    pub(super) fn bucket_for_deletes(&self) -> Result<Bucket, ApiError> {
        self.check_claims()?;
        Ok(bucket(self)?.without_delete_guard())
    }

    /// Identifies this coordinator until a restore finishes. With an emptied disk, it is a new claimant.
    fn own_claimant(&self) -> Claimant {
        let state = self.raft.local().state;
        let created = state.fleet().map_or(0, |fleet| fleet.created.as_millis());
        let mut identity = self.tls.certificate();
        identity.extend(created.to_be_bytes());
        Claimant::of(&identity)
    }
}

impl BundleManager {
    /// Claims the generation that follows `after` for this coordinator, which fences the old fleet.
    pub(crate) async fn claim_for_recovery(&self, after: u32) -> Result<u32, ApiError> {
        self.blocking("claim-generation", move |inner| {
            inner.check_bucket_marker()?;
            inner.own_claimant().claim(&bucket(inner)?, after, inner.env.clock.now())
        })
        .await
    }

    /// Returns the generation of this coordinator's claim. Fails unless it is the newest, and above
    /// `previous`.
    pub(crate) async fn require_own_claim(&self, previous: u32) -> Result<u32, ApiError> {
        self.blocking("read-claim", move |inner| {
            inner.check_bucket_marker()?;
            let bucket = bucket(inner)?;
            let newest = list_newest(&bucket)?;
            if newest <= previous {
                let message = format!(
                    "cannot finish the recovery: the bucket has no claim above generation \
                     {previous}. Run `strongroom fleet recover` again"
                );
                return Err(ApiError::new(Code::Conflict, message));
            }
            match inner.own_claimant().owns(&bucket, newest)? {
                true => Ok(newest),
                false => Err(conflict_error(newest)),
            }
        })
        .await
    }

    /// Claims a generation above `previous` and all claims for a snapshot restore. Returns `None` if
    /// the fleet's bucket is unavailable, read-only or full, because a snapshot can be restored anyway.
    pub(crate) async fn claim_for_restore(
        &self,
        restore: LeaseId,
        previous: u32,
    ) -> Result<Option<u32>, ApiError> {
        let claiming = self.blocking("claim-generation", move |inner| {
            if inner.check_bucket_marker().is_err() {
                return Ok(None);
            }
            // A retry can reach another coordinator, which must not fence this restore with a second claim.
            let (bucket, claimant) = (bucket(inner)?, Claimant::of(restore.as_bytes()));
            let after = previous.max(list_newest(&bucket)?);
            claimant.claim(&bucket, after, inner.env.clock.now()).map(Some)
        });
        match tokio::time::timeout(CLAIM_TIMEOUT, claiming).await {
            Ok(Err(error)) if error.code() == Code::Unavailable => {
                tracing::warn!(%error, "cannot claim the bucket");
                Ok(None)
            }
            Ok(claimed) => claimed,
            Err(_) => Ok(None),
        }
    }

    /// Like [`Self::confirm_not_superseded`], but with a timeout.
    pub(crate) async fn confirm_commit_allowed(&self) -> Result<(), ApiError> {
        let checking = tokio::time::timeout(COMMIT_CHECK_TIMEOUT, self.confirm_not_superseded());
        checking.await.unwrap_or_else(|_| {
            let message = "cannot confirm the backup: the coordinators' bucket did not respond in \
                           time. See `strongroom explain bucket-unreachable`";
            Err(ApiError::new(Code::Unavailable, message))
        })
    }

    /// If backups are stored in the bucket, checks with a new listing that it is still this fleet's.
    pub(crate) async fn confirm_not_superseded(&self) -> Result<(), ApiError> {
        match self.inner.raft.local().state.location().to {
            BundleLocation::Bucket => {
                self.blocking("list-claims", |inner| inner.check_claims()).await
            }
            BundleLocation::Disks => Ok(()),
        }
    }

    /// Fails if the last listing showed that this fleet is superseded. Sends no request.
    pub(crate) fn require_not_superseded(&self) -> Result<(), ApiError> {
        let (inner, state) = (&self.inner, self.inner.raft.local().state);
        let seen = inner.fence.seen.load(Ordering::SeqCst);
        // A fleet that has never used the bucket may await its restore.
        match state.location().changed.get() != 0 && state.is_superseded_by(seen) {
            true => Err(superseded_error(seen)),
            false => Ok(()),
        }
    }

    /// Lists the claims if the fleet needs its bucket, and raises or clears `fleet-superseded`.
    /// Fails if the result is unknown.
    pub(crate) async fn update_superseded_finding(
        &self,
        state: &State,
        needs_bucket: bool,
    ) -> Result<(), ApiError> {
        if needs_bucket {
            let listing = self.blocking("list-claims", |inner| inner.check_claims()).await;
            if listing.is_err() && self.require_not_superseded().is_ok() {
                // A fleet that has never used the bucket ignores the claims.
                let is_claimed =
                    state.is_superseded_by(self.inner.fence.seen.load(Ordering::SeqCst));
                return if is_claimed { Ok(()) } else { listing };
            }
        } else {
            self.inner.fence.seen.store(0, Ordering::SeqCst);
        }
        let finding = FindingHandle::of_node(&FLEET_SUPERSEDED, self.inner.this);
        let claim = claim_name(self.inner.fence.seen.load(Ordering::SeqCst));
        let due = self.require_not_superseded().is_err().then(|| {
            finding.raise(format!(
                "another fleet has claimed the bucket with the object {claim}, so this coordinator \
                 refuses backups and deletes nothing. Before you erase any disk, confirm that the \
                 other fleet is running and has the backups. If there is none, delete its claims"
            ))
        });
        if let Some(command) = finding.reconcile(state, due) {
            self.record_finding(command).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use storage_testing::bucket::{SimObjects, SimRequestOutcome};

    use super::*;

    const NOW: LogTime = LogTime::ZERO;

    fn empty_store() -> SimObjects {
        SimObjects::new(Arc::new(|| SimRequestOutcome::Answered))
    }

    #[test]
    fn invariant_b7_claim_is_kept_until_a_later_one_names_it() {
        let bucket = empty_store().bucket();
        let (first, second) = (Claimant::of(b"first"), Claimant::of(b"second"));
        assert_eq!(first.claim(&bucket, 0, NOW).unwrap(), 1);
        assert_eq!(second.claim(&bucket, 0, NOW).unwrap_err().code(), Code::Conflict);
        assert_eq!([0, 1].map(|after| first.claim(&bucket, after, NOW).unwrap()), [1, 1]);
        assert_eq!(second.claim(&bucket, 4, NOW).unwrap(), 5);
        assert_eq!(first.claim(&bucket, 0, NOW).unwrap_err().code(), Code::Conflict);
        let too_high = first.claim(&bucket, limits::CLAIMED_GENERATION_MAX, NOW).unwrap_err();
        assert_eq!((too_high.code(), list_newest(&bucket).unwrap()), (Code::Damaged, 5));
    }

    #[test]
    fn unclaimed_restore_ignores_only_older_and_own_claims() {
        let (bucket, at) = (empty_store().bucket(), LogTime::from_millis);
        let (other, restore) = (Claimant::of(b"other"), Claimant::of(b"restore"));
        other.claim(&bucket, 0, at(10)).unwrap();
        restore.claim(&bucket, 1, at(30)).unwrap();
        other.claim(&bucket, 2, at(40)).unwrap();
        bucket.put_new(&claim_name(4), b"no time".to_vec()).unwrap();
        let exempt = [1, 2, 3, 4].map(|claim| restore.is_exempt(&bucket, claim, at(20)).unwrap());
        assert_eq!(exempt, [true, true, false, false]);
    }

    #[test]
    fn invariant_b7_one_of_two_concurrent_claims_fails() {
        // The rival claims between the other's listing, which is the first request, and its write.
        let script: Arc<Mutex<Vec<Option<Bucket>>>> = Arc::default();
        let steps = script.clone();
        let store = SimObjects::new(Arc::new(move || {
            if let Some(bucket) = steps.lock().unwrap().pop().flatten() {
                assert_eq!(Claimant::of(b"rival").claim(&bucket, 0, NOW).unwrap(), 1);
            }
            SimRequestOutcome::Answered
        }));
        *script.lock().unwrap() = vec![Some(store.without_faults()), None];
        let lost = Claimant::of(b"slow").claim(&store.bucket(), 0, NOW).unwrap_err();
        assert_eq!(lost.code(), Code::Conflict);
        assert!(Claimant::of(b"rival").owns(&store.bucket(), 1).unwrap());
    }
}
