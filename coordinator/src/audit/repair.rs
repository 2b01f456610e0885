//! Background verification and repair of this node's audit log segments.
//!
//! Every segment is verified at startup, on request and every few hours. Missing or damaged
//! segments are fetched from a peer or the bucket, and reported as findings. A copy is accepted
//! only if it matches the hash chain.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use coordinator_core::finding_kinds::{AUDIT_INCOMPLETE, AUDIT_SEGMENT_DAMAGED};
use coordinator_core::{AuditHead, Command, FindingHandle, FindingScope, RaiseFinding, State};
use coordinator_snapshot::AuditObjectName;
use proto::env::Env;
use proto::{ApiError, v1};
use proto_types::{Code, NodeId, Severity};
use storage::bucket::Bucket;

use super::bucket_copy;
use crate::peers::Peers;
use crate::raft::{RaftNode, core_request};
use crate::state::audit_store::{
    AuditSegmentError, AuditSegmentFault, AuditStore, QuarantinedSegment, first_entry_number,
    last_entry_number,
};
use crate::telemetry;

/// Interval between checks for missing segments.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which every segment is verified again, like bundles, to detect bit rot.
const REVERIFY_INTERVAL_MS: u64 = 6 * 60 * 60 * 1000;
/// Timeout for fetching a segment from one peer.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Time until the bucket is searched again for a segment that it lacked.
const BUCKET_RETRY_MS: u64 = 5 * 60 * 1000;
/// Number of failed repair rounds before a finding is raised, since peers may still be starting.
const FAILED_ROUNDS_BEFORE_FINDING: u32 = 3;

/// Verifies and repairs the log until the future is dropped.
pub(crate) async fn verify_and_repair(
    env: &Env,
    raft: &RaftNode,
    peers: &Peers,
    audit_store: &AuditStore,
    bucket: Option<&Bucket>,
) {
    let mut repairer = AuditRepairer {
        env,
        raft,
        peers,
        audit_store,
        bucket,
        bucket_listing: None,
        bucket_due_ms: 0,
        whole: BTreeSet::new(),
        since_ms: 0,
        failed_attempts: 0,
        reported_segment: None,
    };
    loop {
        if let Err(error) = repairer.round().await {
            tracing::debug!(%error, "audit log maintenance failed; will retry");
        }
        tokio::select! {
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
            () = audit_store.recheck_requested() => {
                repairer.whole.clear();
                repairer.bucket_due_ms = 0;
            }
        }
    }
}

struct AuditRepairer<'a> {
    env: &'a Env,
    raft: &'a RaftNode,
    peers: &'a Peers,
    audit_store: &'a AuditStore,
    bucket: Option<&'a Bucket>,
    /// The bucket's audit objects, if this round has listed them.
    bucket_listing: Option<Arc<[AuditObjectName]>>,
    bucket_due_ms: u64,
    /// Segments found intact since the current full pass began.
    whole: BTreeSet<u64>,
    since_ms: u64,
    failed_attempts: u32,
    /// The missing segment that the finding has reported.
    reported_segment: Option<u64>,
}

impl AuditRepairer<'_> {
    async fn round(&mut self) -> Result<(), ApiError> {
        let now_ms = self.env.clock.elapsed_millis();
        if now_ms.saturating_sub(self.since_ms) >= REVERIFY_INTERVAL_MS {
            self.whole.clear();
            self.since_ms = now_ms;
        }
        let state = self.raft.local().state;
        telemetry::audit_head(state.audit().head().number);
        self.bucket_listing = None;
        let mut lacks = None;
        let mut repaired = BTreeSet::new();
        while let Some(problem) = self.check(state.audit().base()).await? {
            // Repair each segment once per round, so that a disk that corrupts writes cannot cause
            // an endless loop.
            if !repaired.insert(problem.segment) || !self.repair(&problem).await? {
                lacks = Some(problem);
                break;
            }
        }
        self.report(&state, lacks).await
    }

    /// Verifies the segments not yet checked in this pass, and returns the first error.
    async fn check(&mut self, base: AuditHead) -> Result<Option<AuditSegmentError>, ApiError> {
        let (audit_store, whole) = (self.audit_store.clone(), self.whole.clone());
        let checked = move || audit_store.check_files(base, |segment| whole.contains(&segment));
        let (read, problem) = self.blocking(checked).await?;
        self.whole.extend(read);
        Ok(problem)
    }

    /// Tries to fetch the segment from a peer or the bucket, and returns whether it was repaired.
    async fn repair(&mut self, problem: &AuditSegmentError) -> Result<bool, ApiError> {
        let (segment, end) = (problem.segment, problem.end);
        if let AuditSegmentFault::Damaged(_) | AuditSegmentFault::Io(_) = problem.lack {
            let (audit_store, what) = (self.audit_store.clone(), problem.lack.to_string());
            let aside = self.blocking(move || audit_store.quarantine(segment, &what)).await?;
            if let Err(error) = aside {
                tracing::warn!(segment, %error, "cannot quarantine a damaged audit log segment");
            }
            telemetry::audit_segment("damaged");
        }
        for (node, mut peer) in self.peers.all_for_bundles() {
            let request = v1::FetchAuditSegmentRequest { segment };
            let asked =
                tokio::time::timeout(FETCH_TIMEOUT, peer.fetch_audit_segment(request)).await;
            let Ok(Ok(answer)) = asked else { continue };
            let bytes = answer.into_inner().segment;
            if bytes.is_empty() {
                continue;
            }
            let audit_store = self.audit_store.clone();
            match self.blocking(move || audit_store.import_segment(&bytes, end)).await? {
                Ok(()) => {
                    let (segment, from) = (problem.segment, node.get());
                    tracing::info!(event = "audit_segment_repaired", segment, from);
                    telemetry::audit_segment("repaired");
                    return Ok(true);
                }
                Err(error) => {
                    tracing::warn!(event = "audit_segment_refused", segment, from = node.get(), %error);
                }
            }
        }
        let is_repaired = self.fetch_from_bucket(end).await?;
        telemetry::audit_segment(if is_repaired { "repaired" } else { "missing" });
        Ok(is_repaired)
    }

    async fn fetch_from_bucket(&mut self, end: AuditHead) -> Result<bool, ApiError> {
        let now_ms = self.env.clock.elapsed_millis();
        let Some(bucket) = self.bucket.filter(|_| now_ms >= self.bucket_due_ms).cloned() else {
            return Ok(false);
        };
        let (store, state) = (self.audit_store.clone(), self.raft.local().state);
        let listed = self.bucket_listing.take();
        let fetch = move || {
            let listed =
                listed.or_else(|| bucket_copy::list(&bucket, &state).ok().map(Arc::from))?;
            bucket_copy::import(&bucket, &listed, &store, end).then_some(listed)
        };
        self.bucket_listing = self.blocking(fetch).await?;
        if self.bucket_listing.is_none() {
            self.bucket_due_ms = now_ms + BUCKET_RETRY_MS;
        }
        Ok(self.bucket_listing.is_some())
    }

    async fn report(
        &mut self,
        state: &State,
        lacks: Option<AuditSegmentError>,
    ) -> Result<(), ApiError> {
        let this = self.raft.this();
        for damage in self.audit_store.unreported_quarantines() {
            self.propose(damaged_segment_finding(this, &damage).into()).await?;
            self.audit_store.mark_reported(&damage);
        }
        self.failed_attempts =
            if lacks.is_some() { self.failed_attempts.saturating_add(1) } else { 0 };
        let incomplete = FindingHandle::of_node(&AUDIT_INCOMPLETE, this);
        // If the finding disappears while entries are missing, a user has accepted their loss.
        let (open, segment) = (incomplete.open_finding(state), lacks.as_ref().map(|it| it.segment));
        let is_other = self.reported_segment.zip(segment).is_some_and(|(old, new)| old != new);
        let is_reported = !is_other && (self.reported_segment.is_some() || open.is_some());
        let severity = if is_reported { Severity::Warning } else { Severity::Critical };
        let due = match lacks {
            Some(_) if self.failed_attempts < FAILED_ROUNDS_BEFORE_FINDING => return Ok(()),
            lacks => lacks.map(|problem| {
                incomplete.raise_as(severity, format!(
                    "coordinator {this} is missing audit log entries and cannot fetch them from \
                     another coordinator or a bucket: {problem}"
                ))
            }),
        };
        let command =
            if is_other { due.map(Command::from) } else { incomplete.reconcile(state, due) };
        if let Some(command) = command {
            self.propose(command).await?;
        }
        self.reported_segment = segment;
        Ok(())
    }

    async fn propose(&self, command: Command) -> Result<(), ApiError> {
        let (outcome, _) = self.raft.propose(core_request(None, command)).await?;
        match outcome.refusal() {
            None => Ok(()),
            Some(refusal) => Err(ApiError::new(refusal.code(), refusal.to_string())),
        }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let done = self.env.blocking("keep-audit", work).await;
        done.map_err(|error| ApiError::new(Code::Internal, error.to_string()))
    }
}

fn damaged_segment_finding(this: NodeId, damage: &QuarantinedSegment) -> RaiseFinding {
    let segment = damage.segment;
    let name = damage.aside.file_name().unwrap_or_default().to_string_lossy().into_owned();
    FindingHandle::new(&AUDIT_SEGMENT_DAMAGED, FindingScope::Node(this), segment).raise(format!(
        "coordinator {this} found that audit log entries {} to {} were modified on its disk ({}); \
         it quarantined the file as {name} and is fetching an intact copy from another \
         coordinator",
        first_entry_number(segment),
        last_entry_number(segment),
        damage.what
    ))
}
