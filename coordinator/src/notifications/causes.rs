//! Decides which problems need an alert of their own. Notifications and metrics share these rules.
//!
//! An outage stops the backups of every cluster, and has one alert. Its *symptoms* in a cluster are
//! reported only if they outlast it. Verdicts and findings themselves are never changed.

use std::collections::BTreeSet;

use coordinator_core::finding_kinds::{
    BUCKET_DIFFERS, BUCKET_UNREACHABLE, BUNDLE_DAMAGED, BUNDLES_ABSENT, BUNDLES_UNREADABLE,
    CATALOG_AHEAD, CATALOG_BEHIND, CHANGE_PENDING, DISK_FULL, FLEET_SUPERSEDED, GRANT_MISMATCH,
};
use coordinator_core::{FindingKey, FindingScope, State};
use proto::env::Env;
use proto_types::verdict::{Reason, kind};
use proto_types::{LogTime, Sequence, Severity};

use crate::raft::RaftNode;
use crate::telemetry::OutagePhase;

/// How long agents have to back up after an outage. They retry every minute.
const CATCH_UP_MS: u64 = 600_000;
/// A shorter time without a leader is an ordinary election.
const ELECTION_MS: u64 = 60_000;

/// The findings of a coordinator that accepts no backups.
const OUTAGE_FINDINGS: [&str; 4] =
    [BUCKET_UNREACHABLE.name, BUCKET_DIFFERS.name, DISK_FULL.name, FLEET_SUPERSEDED.name];

/// The reasons and findings that an outage causes in a healthy cluster. Each of the findings is
/// also a reason in the cluster's verdict. `strongroom.rules.yml` has the same kinds.
pub(super) const SYMPTOMS: [&str; 5] =
    [kind::NO_BACKUP, kind::RPO_MISSED, kind::DRILL_OVERDUE, "backup-failing", CATALOG_BEHIND.name];

/// The findings that still matter after a revocation, because they concern the stored backups or
/// the coordinators.
const OUTLASTS_AGENT: [&str; 9] = [
    BUNDLE_DAMAGED.name,
    BUNDLES_ABSENT.name,
    BUNDLES_UNREADABLE.name,
    CATALOG_AHEAD.name,
    CATALOG_BEHIND.name,
    CHANGE_PENDING.name,
    GRANT_MISMATCH.name,
    "head-rolled-back",
    "point-disputed",
];

/// Returns the kind of symptom that a reason reports, if it can be one.
pub(super) fn symptom(reason: &Reason) -> Option<&str> {
    let is_finding = reason.kind == kind::CRITICAL_FINDING;
    let kind = reason.finding.as_deref().filter(|_| is_finding).unwrap_or(&reason.kind);
    SYMPTOMS.contains(&kind).then_some(kind)
}

/// Returns whether a finding belongs to a cluster whose agent is revoked.
pub(super) fn is_of_revoked(state: &State, key: &FindingKey) -> bool {
    let FindingScope::Cluster(id) = key.scope else { return false };
    state.cluster(&id).is_some_and(|cluster| coordinator_messages::is_revoked(state, cluster))
}

/// Returns whether a revocation has ended a finding's alert. A loss, which holds backups, alerts
/// until a user clears it. Otherwise, an intruder could delete data and then silence the alert.
pub(crate) fn is_muted(state: &State, key: &FindingKey, held: &[Sequence]) -> bool {
    held.is_empty() && !OUTLASTS_AGENT.contains(&key.kind.as_str()) && is_of_revoked(state, key)
}

/// Returns whether this coordinator leads a quorum, or has recently heard from the leader.
pub(crate) fn has_leader(raft: &RaftNode) -> bool {
    match raft.status().is_leader {
        true => raft.leader_stats().has_majority(raft.leader_timeout()) == Some(true),
        false => raft.has_recent_leader_contact(),
    }
}

/// Detects outages. Followers run it too, so that a new leader knows of a recent one.
#[derive(Debug, Default)]
pub(crate) struct OutageWatch {
    /// The first observation, on the monotonic and the wall clock.
    started: Option<(u64, LogTime)>,
    leaderless_since_ms: Option<u64>,
    last_active_ms: Option<u64>,
}

impl OutageWatch {
    /// Returns the current phase, or `None` if backups have had time to succeed.
    pub(crate) fn observe(&mut self, env: &Env, raft: &RaftNode) -> Option<OutagePhase> {
        let (state, now_ms) = (raft.local().state, env.clock.elapsed_millis());
        let (started_ms, started) = *self.started.get_or_insert((now_ms, env.clock.now()));
        self.leaderless_since_ms =
            (!has_leader(raft)).then(|| self.leaderless_since_ms.unwrap_or(now_ms));
        let is_leaderless = self.leaderless_since_ms.is_some_and(|at| now_ms >= at + ELECTION_MS);
        let blocked =
            state.findings().take_while(|it| !matches!(it.0.scope, FindingScope::Cluster(_)));
        let blocked = blocked.filter(|(key, finding)| {
            finding.severity == Severity::Critical && OUTAGE_FINDINGS.contains(&key.kind.as_str())
        });
        let blocked: BTreeSet<FindingScope> = blocked.map(|(key, _)| key.scope).collect();
        // Agents avoid a minority of the coordinators, so its problem explains no symptom.
        if is_leaderless || blocked.len() * 2 >= raft.status().voters.len().max(1) {
            self.last_active_ms = Some(now_ms);
            return Some(OutagePhase::Active);
        }
        // All coordinators may have been down before this one started.
        let is_restart = || state.clusters().any(|cluster| cluster.registered < started);
        let is_recent = |at_ms: u64| now_ms < at_ms + CATCH_UP_MS;
        (self.last_active_ms.is_some_and(is_recent) || is_recent(started_ms) && is_restart())
            .then_some(OutagePhase::CatchingUp)
    }
}
