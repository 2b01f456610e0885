//! The verdict on whether a cluster is protected. Coordinators compute it. For older ones, this module
//! passes their status to the same function.

use std::collections::BTreeMap;

use coordinator_core::finding_kinds::{CLOCK_BEHIND, CLOCK_JUMPED};
use proto::v1;
use proto_types::verdict::{
    BackupFacts, ClusterFacts, FindingFacts, SourceFacts, StatusOnlyFacts, evaluate,
};
pub use proto_types::verdict::{Reason, Verdict, kind};
use proto_types::{LogTime, Sequence, Severity};

/// How far log time may be ahead of the coordinators' clocks before ages are unreliable.
const LOG_TIME_AHEAD_MAX_MS: u64 = 5 * 60_000;

/// Formats a verdict for a table: `yes`, or `no` with its worst reason.
pub fn verdict_cell(verdict: &Verdict) -> String {
    match verdict.reasons.first() {
        _ if verdict.protected => "yes".to_owned(),
        Some(reason) => format!("no ({})", reason.label()),
        None => "no".to_owned(),
    }
}

/// Adds the verdicts that the coordinators did not send, and makes the ages of those clusters'
/// sources agree with them. `local` is the time to use if the coordinators did not send theirs.
pub(crate) fn add_missing(status: &mut v1::GetStatusResponse, local: LogTime) {
    let clock = if status.clock_ms == 0 { local } else { LogTime::from_millis(status.clock_ms) };
    let now = clock.max(LogTime::from_millis(status.log_time_ms));
    let mut findings = BTreeMap::<&str, Vec<FindingFacts<'_>>>::new();
    for finding in &status.findings {
        findings.entry(&finding.cluster_name).or_default().push(finding_facts(finding));
    }
    let of_fleet = findings.remove("").unwrap_or_default();
    let critical = of_fleet.iter().filter(|finding| finding.severity == Severity::Critical);
    let mut fleet_findings: Vec<&str> = critical.map(|finding| finding.kind).collect();
    // Older coordinators date backups by their log time, even if that is in the future.
    let is_ahead =
        status.clock_ms > 0 && status.log_time_ms > status.clock_ms + LOG_TIME_AHEAD_MAX_MS;
    fleet_findings.extend(is_ahead.then_some(CLOCK_BEHIND.name));
    fleet_findings.extend((status.time_frozen_since_ms > 0).then_some(CLOCK_JUMPED.name));
    fleet_findings.sort_unstable();
    fleet_findings.dedup();

    for row in status.clusters.iter_mut().filter(|row| row.verdict.is_none()) {
        let cluster = row.cluster.get_or_insert_default();
        let is_unchecked =
            |backup: &v1::Point| backup.bucket_bundles > 0 && backup.bucket_seen_ms == 0;
        let is_unchecked = row.newest_proved.as_ref().is_some_and(is_unchecked);
        let facts = ClusterFacts {
            findings: findings.remove(cluster.name.as_str()).unwrap_or_default(),
            fleet_findings: &fleet_findings,
            status_only: StatusOnlyFacts { is_unchecked, ..StatusOnlyFacts::default() },
            ..cluster_facts(cluster)
        };
        let backups = || row.newest.iter().chain(&row.newest_proved);
        let is_damaged = |sequence: Sequence| {
            backups().any(|backup| backup.sequence == sequence.get() && backup.absent_bundles > 0)
        };
        let evaluation = evaluate(&facts, backups().map(backup_facts), is_damaged, now);
        row.verdict = Some(evaluation.verdict.into());
        if let Some(protection) = &mut cluster.protection {
            protection.sources = evaluation.sources.into_iter().map(Into::into).collect();
        }
    }
}

fn cluster_facts(cluster: &v1::Cluster) -> ClusterFacts<'_> {
    let facts = ClusterFacts {
        name: &cluster.name,
        registered: LogTime::from_millis(cluster.registered_ms),
        is_revoked: cluster.revoked,
        ..ClusterFacts::default()
    };
    let Some(protection) = &cluster.protection else { return facts };
    let sources = protection.sources.iter().filter(|source| source.last_complete_ms > 0);
    let sources = sources.map(|source| SourceFacts {
        name: &source.source,
        since: LogTime::from_millis(source.last_complete_ms),
        is_backed_up: true,
        is_failing: false,
    });
    let by_agent = protection.last_drill.as_ref().filter(|drill| drill.counts_for_policy());
    let result = by_agent.and_then(|drill| drill.result.as_ref());
    let has_current_agent = cluster.agent.as_ref().is_some_and(|agent| agent.version.is_some());
    ClusterFacts {
        runs_tasks: cluster.epoch == 0 || has_current_agent,
        rpo_ms: Some(protection.rpo_ms).filter(|rpo_ms| *rpo_ms > 0),
        sources: sources.collect(),
        has_failed_drill: result.is_some_and(|result| !result.error.is_empty()),
        is_drill_overdue: protection.drill_overdue,
        ..facts
    }
}

fn finding_facts(finding: &v1::Finding) -> FindingFacts<'_> {
    FindingFacts {
        kind: &finding.kind,
        subject: &finding.subject,
        severity: match finding.severity() {
            v1::Severity::Critical => Severity::Critical,
            v1::Severity::Warning => Severity::Warning,
            v1::Severity::Info | v1::Severity::Unspecified => Severity::Info,
        },
        held: finding.held_points.iter().copied().max().map(Sequence::new),
    }
}

fn backup_facts(backup: &v1::Point) -> BackupFacts<'_> {
    let source_statuses = backup.proofs.iter();
    BackupFacts {
        sequence: Sequence::new(backup.sequence),
        committed: LogTime::from_millis(backup.committed_ms),
        is_empty: backup.items == 0 || backup.logical_bytes == 0,
        sources: source_statuses
            .map(|it| (&*it.source, it.state() == v1::ProofState::Proved))
            .collect(),
    }
}
