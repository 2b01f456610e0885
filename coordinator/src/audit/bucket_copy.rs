//! Copies the audit log to the bucket, so that a recovered fleet can continue it (decision 0011).
//!
//! New events cost one request, which writes a new tail. An occasional check lists the objects,
//! replaces missing and damaged ones, and deletes the tails that newer ones contain.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use coordinator_core::finding_kinds::AUDIT_BEHIND;
use coordinator_core::{AuditHead, FindingHandle, State};
use coordinator_snapshot::AuditObjectKind::{Segment, Tail};
use coordinator_snapshot::AuditObjectName;
use proto::ApiError;
use proto::env::Env;
use proto::messages::record_signature;
use proto::tls::TlsMaterial;
use proto_types::Code;
use storage::bucket::{Bucket, BucketError};

use crate::bundle_manager::BundleManager;
use crate::errors::error_chain;
use crate::raft::{RaftNode, core_request};
use crate::state::audit_store::{AuditStore, ENTRIES_PER_SEGMENT, last_entry_number};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between two tails, and between attempts.
const WRITE_INTERVAL: Duration = Duration::from_secs(30);
/// The objects are checked after this time, or after [`WRITES_PER_CHECK`] tails.
const CHECK_INTERVAL_MS: u64 = 6 * 60 * 60 * 1000;
const WRITES_PER_CHECK: u32 = 32;
/// Limits the time for which a backlog occupies a thread.
const SEGMENTS_PER_ROUND: usize = 32;
/// About ten minutes, so that a short outage raises no finding.
const FAILURES_BEFORE_FINDING: u32 = 20;

/// Writes this node's audit log to the bucket.
#[derive(Clone)]
pub(crate) struct AuditBucketCopy {
    pub(crate) env: Env,
    pub(crate) bucket: Bucket,
    pub(crate) store: AuditStore,
    pub(crate) tls: Arc<TlsMaterial>,
}

/// The objects that the last check found, and those written since.
struct StoredAuditObjects {
    /// The final hash of each segment.
    segments: BTreeSet<[u8; 32]>,
    /// The newest tail, if it is intact.
    tail: Option<AuditObjectName>,
    /// The listed tails that were not yet considered for deletion, newest first.
    listed_tails: Vec<AuditObjectName>,
    checked_ms: u64,
    writes: u32,
}

impl StoredAuditObjects {
    fn current_tail(&self, state: &State) -> Option<AuditObjectName> {
        self.tail.filter(|tail| tail.end == state.audit().head())
    }
}

impl AuditBucketCopy {
    /// Keeps the copy current while this node is the leader, until the future is dropped.
    pub(crate) async fn maintain(copy: Option<Self>, raft: &RaftNode, bundles: &BundleManager) {
        let finding = FindingHandle::of_fleet(&AUDIT_BEHIND);
        let (mut stored, mut failures) = (None, 0);
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if !raft.status().is_leader {
                (stored, failures) = (None, 0);
                continue;
            }
            let state = raft.local().state;
            let is_wanted =
                bundles.has_fleet_record(&state) && bundles.require_not_superseded().is_ok();
            let result = match copy.as_ref().filter(|_| is_wanted) {
                Some(copy) => copy.round(raft, bundles, &mut stored).await,
                None => Ok(false),
            };
            failures = if result.is_err() { failures + 1 } else { 0 };
            let due = result.as_ref().err().map(|error| {
                tracing::warn!(%error, "cannot copy the audit log to the bucket; will retry");
                finding.raise("cannot copy the audit log to the bucket; the leader logs the cause")
            });
            if !(1..FAILURES_BEFORE_FINDING).contains(&failures)
                && let Some(command) = finding.reconcile(&state, due)
                && let Err(error) = raft.propose(core_request(None, command)).await
            {
                tracing::debug!(%error, "cannot record a finding");
            }
            if result != Ok(false) {
                tokio::time::sleep(WRITE_INTERVAL).await;
            }
        }
    }

    /// Updates the copy if necessary, and returns whether it wrote a tail. A failure clears `stored`.
    async fn round(
        &self,
        raft: &RaftNode,
        bundles: &BundleManager,
        stored: &mut Option<StoredAuditObjects>,
    ) -> Result<bool, ApiError> {
        let now_ms = self.env.clock.elapsed_millis();
        stored.take_if(|it| {
            it.writes >= WRITES_PER_CHECK || now_ms >= it.checked_ms + CHECK_INTERVAL_MS
        });
        if stored.as_ref().is_some_and(|it| it.current_tail(&raft.local().state).is_some()) {
            return Ok(false);
        }
        // After the clock was set back, a recovery would prefer the older tails until they are deleted.
        let now = self.env.clock.now();
        let known = stored.take().filter(|it| it.tail.is_none_or(|tail| tail.written < now));
        // A directory may have been unmounted, and its requests cost nothing.
        if known.is_none() || !bundles.uses_object_store() {
            bundles.confirm_not_superseded().await?;
        }
        let (this, state) = (self.clone(), raft.read().await?.state);
        let writing = self.env.blocking("copy-audit-log", move || {
            let mut objects = known.map_or_else(|| this.check(&state), Ok)?;
            this.write(&state, &mut objects).map(|has_written| (objects, has_written))
        });
        let (objects, has_written) =
            writing.await.map_err(|error| ApiError::new(Code::Internal, error.to_string()))??;
        *stored = Some(objects);
        Ok(has_written)
    }

    /// Lists the objects, and reads the newest tail and one segment, which varies with the time.
    fn check(&self, state: &State) -> Result<StoredAuditObjects, ApiError> {
        let (listed_tails, listed): (Vec<_>, Vec<_>) =
            list(&self.bucket, state)?.into_iter().partition(|name| name.kind == Tail);
        let count = state.audit().base().number / ENTRIES_PER_SEGMENT;
        let sample = self.env.clock.now().as_millis().checked_rem(count).map(last_entry_number);
        let mut segments = BTreeSet::new();
        for name in listed {
            if Some(name.end.number) != sample
                || name.is_intact_segment(&read(&self.bucket, name)?, state)
            {
                segments.insert(name.end.hash);
            }
        }
        let tail = match listed_tails.first() {
            Some(&name) => name.open_tail(&read(&self.bucket, name)?, state).ok().map(|_| name),
            None => None,
        };
        let checked_ms = self.env.clock.elapsed_millis();
        Ok(StoredAuditObjects { segments, tail, listed_tails, checked_ms, writes: 0 })
    }

    /// Writes the missing segments, and then the tail that needs them. Returns whether it wrote that.
    fn write(&self, state: &State, stored: &mut StoredAuditObjects) -> Result<bool, ApiError> {
        let (Some(fleet), log) = (state.fleet(), state.audit()) else { return Ok(false) };
        let name_of = |kind, end| AuditObjectName::new(state, kind, end, self.env.clock.now());
        let mut uploads = 0;
        for segment in (0..log.base().number / ENTRIES_PER_SEGMENT).rev() {
            // `audit-incomplete` reports the segments that this node lacks.
            let Ok(end) = self.store.end_of(log.base(), segment) else { break };
            if stored.segments.contains(&end.hash) {
                continue;
            }
            if uploads == SEGMENTS_PER_ROUND {
                stored.tail = None;
                return Ok(false);
            }
            let Ok((bytes, _)) = self.store.bytes_of(log.base(), segment) else { break };
            self.bucket
                .put_new(&name_of(Segment, end).to_string(), bytes)
                .map_err(|it| failed(&it))?;
            stored.segments.insert(end.hash);
            uploads += 1;
        }
        let current = stored.current_tail(state);
        let newest = current.unwrap_or_else(|| name_of(Tail, log.head()));
        if current.is_none() {
            let path = newest.to_string();
            let bytes = record_signature::sign(&self.tls, &path, log.encode_tail(fleet.id))?;
            self.bucket.put_new(&path, bytes).map_err(|it| failed(&it))?;
            (stored.tail, stored.writes) = (Some(newest), stored.writes + 1);
        }
        // A tail with events that this log lacks, as after a rollback, is their only copy. The previous
        // tail also stays, in case the newest gets damaged.
        let mut old = std::mem::take(&mut stored.listed_tails);
        old.retain(|it| *it != newest && self.store.head_at(log, it.end.number) == Some(it.end));
        let previous = old.iter().find(|it| it.written < newest.written);
        let mut unneeded = old.iter().filter(|it| Some(*it) != previous);
        if let Err(error) = unneeded.try_for_each(|name| self.bucket.delete(&name.to_string())) {
            tracing::debug!(%error, "cannot delete an old audit object");
        }
        Ok(current.is_none())
    }
}

/// Lists the fleet's objects, newest first. This call blocks.
pub(super) fn list(bucket: &Bucket, state: &State) -> Result<Vec<AuditObjectName>, ApiError> {
    let listed = bucket.list(AuditObjectName::DIRECTORY).map_err(|it| failed(&it))?;
    Ok(AuditObjectName::select(state, listed.into_iter().map(|object| object.name)))
}

/// Imports the segment that ends at `end`, and returns whether it found an intact copy. This call blocks.
pub(super) fn import(
    bucket: &Bucket,
    listed: &[AuditObjectName],
    store: &AuditStore,
    end: AuditHead,
) -> bool {
    let mut copies = listed.iter().filter(|name| name.kind == Segment && name.end == end);
    copies.any(|name| read(bucket, *name).is_ok_and(|it| store.import_segment(&it, end).is_ok()))
}

/// Reads an object, which counts as empty if it is missing or archived.
fn read(bucket: &Bucket, name: AuditObjectName) -> Result<Vec<u8>, ApiError> {
    match bucket.read_range(&name.to_string(), 0, AuditObjectName::OBJECT_BYTES_MAX) {
        Err(error) if error.is_not_found() || error.is_archived() => Ok(Vec::new()),
        read => read.map_err(|it| failed(&it)),
    }
}

fn failed(error: &BucketError) -> ApiError {
    ApiError::new(Code::Unavailable, error_chain(error))
}
