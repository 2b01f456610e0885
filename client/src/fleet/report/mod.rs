//! Builds the report for auditors: each cluster's RPO, last drill, retention and open findings.

pub mod cells;
mod drill;
pub mod html;
mod retention;
mod rpo;

use std::collections::{BTreeMap, BTreeSet};

use backup::keys::pin_store::KnownHeads;
use proto::v1;
use proto::v1::tasks_client::TasksClient;
use proto_types::{FleetId, LogTime, count};
use serde::Serialize;

pub use self::drill::{DrillReport, DrillSignature};
pub use self::rpo::{BackupGapView, RpoReport, RpoResult};
use crate::datetime::{format_millis, rfc3339};
use crate::fleet::findings::FindingView;
use crate::fleet::policies::views::RuleView;
use crate::fleet::protection::ProtectionView;
use crate::fleet::verdict::{Reason, Verdict, kind};
use crate::selector::Selector;
use crate::{Client, Result};

/// The clusters and the period of a report.
#[derive(Debug)]
pub struct ReportRequest {
    /// A cluster's name. Without it, the selector chooses among all clusters.
    pub cluster: Option<String>,
    pub selector: Selector,
    /// The start of the period, which ends now.
    pub since: LogTime,
    /// The clusters that should exist. They are looked up in the whole fleet.
    pub expected: Option<Vec<String>>,
}

/// How well the selected clusters were protected during a period.
#[derive(Debug, Serialize)]
pub struct FleetReport {
    pub summary: String,
    /// Whether a cluster has a problem, or an expected cluster is missing.
    pub needs_attention: bool,
    pub fleet: String,
    pub fleet_id: String,
    /// The cluster name or the selector, if the report does not cover all clusters.
    pub selection: Option<String>,
    /// The user's cluster limit. Other clusters and fleet-wide findings are then omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_limit: Option<String>,
    pub since: String,
    /// The end of the period, by the coordinators' clock.
    pub generated: String,
    /// Worst first.
    pub clusters: Vec<ClusterReport>,
    /// The expected clusters without a backup. `None` if no clusters were expected.
    pub missing: Option<Vec<MissingCluster>>,
    /// The open findings about the fleet and its coordinators.
    pub fleet_findings: Vec<FindingView>,
}

/// One cluster of a report.
#[derive(Debug, Serialize)]
pub struct ClusterReport {
    pub cluster: String,
    pub labels: BTreeMap<String, String>,
    pub revoked: bool,
    /// Whether the cluster is protected now.
    pub verdict: Verdict,
    /// Worst first.
    pub problems: Vec<ClusterProblem>,
    pub rpo: RpoReport,
    /// The agent's last drill of the newest backup.
    pub last_drill: Option<DrillReport>,
    /// The last restore into a scratch cluster, or drill of an old backup.
    pub last_supplementary_drill: Option<DrillReport>,
    /// The effective rules. If there are none, all backups are kept.
    pub retention: Vec<RuleView>,
    /// The time (RFC 3339) until which Object Lock is known to protect all backups.
    pub locked_until: Option<String>,
    pub findings: Vec<FindingView>,
}

/// A reason why a cluster needs attention, worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClusterProblem {
    NoBackup,
    /// A source has no usable backup, or the newest backup is incomplete, emptied or damaged.
    IncompleteSource,
    RpoMissed,
    DrillFailed,
    /// The signature of the last drill is invalid, or was made with the wrong key.
    BadSignature,
    CriticalFinding,
    DrillOverdue,
    WarningFinding,
    Revoked,
}

impl ClusterProblem {
    /// Returns the problem under which the report lists a reason of the verdict.
    fn of(reason: &Reason) -> Self {
        match reason.kind.as_str() {
            kind::REVOKED => Self::Revoked,
            kind::NO_BACKUP if reason.source.is_none() => Self::NoBackup,
            kind::NO_BACKUP
            | kind::SOURCE_EMPTIED
            | kind::SOURCE_FAILING
            | kind::BACKUP_DAMAGED
            | kind::BACKUP_EMPTY
            | kind::BACKUP_UNCHECKED => Self::IncompleteSource,
            kind::RPO_MISSED => Self::RpoMissed,
            kind::DATA_LOSS | kind::AGENT_STOPPED | kind::NO_OUTSIDE_COPY => Self::WarningFinding,
            kind::DRILL_FAILED => Self::DrillFailed,
            kind::DRILL_OVERDUE => Self::DrillOverdue,
            _ => Self::CriticalFinding,
        }
    }
}

/// An expected cluster that has no backup.
#[derive(Debug, Serialize)]
pub struct MissingCluster {
    pub cluster: String,
    pub enrolled: bool,
}

/// The data that all clusters of a report share.
struct ReportInputs<'a> {
    fleet: FleetId,
    since: LogTime,
    policies: &'a [v1::Policy],
    pins: &'a KnownHeads,
}

impl ClusterReport {
    fn new(
        cluster: &v1::Cluster,
        verdict: Verdict,
        history: &v1::ClusterHistory,
        findings: Vec<FindingView>,
        inputs: &ReportInputs<'_>,
    ) -> Self {
        use ClusterProblem as P;
        let rpo = RpoReport::new(cluster, history, inputs.since);
        let [last_drill, last_supplementary_drill] = [true, false].map(|counts| {
            let drill = history.drills.iter().rfind(|it| it.counts_for_policy() == counts)?;
            Some(DrillReport::new(drill, cluster, inputs.fleet, inputs.pins))
        });
        let latest = history.drills.last().and_then(|drill| drill.result.as_ref());
        let has_failed_drill = last_drill.as_ref().is_some_and(|drill| !drill.passed)
            || latest.is_some_and(|result| !result.error.is_empty());
        let has_bad_signature =
            last_drill.iter().chain(&last_supplementary_drill).any(|it| it.signature.is_bad());
        // The report's own checks, in addition to the verdict.
        let checks = [
            (P::RpoMissed, rpo.result == RpoResult::Missed),
            (P::DrillFailed, has_failed_drill),
            (P::BadSignature, has_bad_signature),
            (P::CriticalFinding, findings.iter().any(|it| it.severity == "critical")),
            (P::WarningFinding, findings.iter().any(|it| it.severity == "warning")),
        ];
        let failed = checks.into_iter().filter(|it| it.1).map(|it| it.0);
        let problems: BTreeSet<P> = verdict.reasons.iter().map(P::of).chain(failed).collect();
        let labels = cluster.labels.clone().into_iter().collect();
        Self {
            cluster: cluster.name.clone(),
            retention: retention::effective_rules(inputs.policies, &labels),
            locked_until: ProtectionView::of(cluster).and_then(|it| it.locked_until),
            labels,
            revoked: cluster.revoked,
            verdict,
            problems: problems.into_iter().collect(),
            rpo,
            last_drill,
            last_supplementary_drill,
            findings,
        }
    }

    /// Returns whether the last drill passed, and its signature gives no reason to doubt that.
    pub fn has_passed_drill(&self) -> bool {
        self.last_drill.as_ref().is_some_and(|drill| drill.passed && !drill.signature.is_bad())
    }

    /// Orders clusters by their worst problem, then by how little is known about them.
    fn sort_key(&self) -> impl Ord + use<> {
        let worst = self.problems.first().copied();
        (worst.is_none(), worst, self.rpo.result, self.has_passed_drill(), self.cluster.clone())
    }
}

fn missing_clusters(expected: &[String], status: &v1::GetStatusResponse) -> Vec<MissingCluster> {
    let clusters = status.clusters.iter().filter_map(|status| status.cluster.as_ref());
    let has_backup: BTreeMap<_, _> = clusters.map(|it| (&it.name, it.head_sequence > 0)).collect();
    let missing = expected.iter().filter(|name| has_backup.get(name) != Some(&true));
    missing
        .map(|name| MissingCluster {
            cluster: name.clone(),
            enrolled: has_backup.contains_key(name),
        })
        .collect()
}

fn summary(clusters: &[ClusterReport], missing: Option<&[MissingCluster]>) -> String {
    let total = clusters.len() as u64;
    let number =
        |test: &dyn Fn(&ClusterReport) -> bool| clusters.iter().filter(|it| test(it)).count();
    let results = [
        (RpoResult::Missed, "missed the RPO"),
        (RpoResult::NoBackup, "had an RPO but no complete backup yet"),
        (RpoResult::NoRpo, "had no RPO"),
        (RpoResult::MetSince, "met the RPO for the recorded part of the period"),
        (RpoResult::Met, "met the RPO"),
    ];
    let results = results.map(|(result, label)| (number(&|it| it.rpo.result == result), label));
    let results: String =
        results.iter().filter(|it| it.0 > 0).map(|(n, label)| format!("{n} {label}, ")).collect();
    // These do not depend on the RPO, unlike the results.
    let causes = [(kind::NO_BACKUP, "without a usable backup"), (kind::REVOKED, "revoked")];
    let causes = causes.map(|(kind, label)| (number(&|it| it.verdict.has_any(&[kind])), label));
    let causes = causes.iter().filter(|it| it.0 > 0).map(|(n, label)| format!("{n} {label}"));
    let causes = Some(Vec::from_iter(causes).join(" and ")).filter(|it| !it.is_empty());
    let causes = causes.map(|it| format!(", including {it}")).unwrap_or_default();
    let overview = match number(&|it| !it.problems.is_empty()) {
        _ if total == 0 => "No cluster is enrolled".to_owned(),
        problems => format!(
            "{problems} of {} {} attention. {} not protected now{causes}. Of all clusters, {results}and {} passed the last drill",
            count(total, "cluster"),
            if problems == 1 { "needs" } else { "need" },
            match number(&|it| !it.verdict.protected) {
                1 => "1 is".to_owned(),
                unprotected => format!("{unprotected} are"),
            },
            number(&ClusterReport::has_passed_drill),
        ),
    };
    match missing.map(<[_]>::len) {
        None => format!("{overview}."),
        Some(0) => format!("{overview}; every expected cluster has a backup."),
        Some(1) => format!("{overview}; 1 expected cluster has no backup."),
        Some(missing) => format!("{overview}; {missing} expected clusters have no backup."),
    }
}

impl FleetReport {
    fn new(
        request: &ReportRequest,
        histories: &[v1::ClusterHistory],
        status: &v1::GetStatusResponse,
        inputs: &ReportInputs<'_>,
    ) -> Self {
        let mut findings: BTreeMap<&[u8], Vec<FindingView>> = BTreeMap::new();
        for finding in &status.findings {
            findings.entry(&finding.cluster_id).or_default().push(finding.into());
        }
        let mut take_findings = |id: &[u8]| findings.remove(id).unwrap_or_default();
        let fleet_findings = take_findings(&[]);
        let rows = status.clusters.iter();
        let rows: BTreeMap<_, _> =
            rows.filter_map(|row| Some((&row.cluster.as_ref()?.cluster_id, row))).collect();
        // A cluster that was deleted after its history was read has no status.
        let clusters = histories.iter().filter_map(|history| {
            let row = rows.get(&history.cluster.as_ref()?.cluster_id)?;
            let (cluster, verdict) = (row.cluster.as_ref()?, row.verdict.clone()?.into());
            let findings = take_findings(&cluster.cluster_id);
            Some(ClusterReport::new(cluster, verdict, history, findings, inputs))
        });
        let mut clusters: Vec<ClusterReport> = clusters.collect();
        clusters.sort_by_cached_key(ClusterReport::sort_key);
        let missing = request.expected.as_ref().map(|expected| missing_clusters(expected, status));
        let selector = (!request.selector.is_empty()).then(|| request.selector.to_string());
        let mut summary = summary(&clusters, missing.as_deref());
        let cluster_limit = Some(status.cluster_limit.clone()).filter(|limit| !limit.is_empty());
        if let Some(limit) = &cluster_limit {
            summary += &format!(" (cluster limit: {limit})");
        }
        Self {
            summary,
            cluster_limit,
            needs_attention: clusters.iter().any(|cluster| !cluster.problems.is_empty())
                || missing.as_ref().is_some_and(|missing| !missing.is_empty()),
            fleet: status.fleet_name.clone(),
            fleet_id: inputs.fleet.to_string(),
            selection: request.cluster.clone().or(selector),
            since: rfc3339(request.since),
            generated: format_millis(status.clock_ms.max(status.log_time_ms)),
            clusters,
            missing,
            fleet_findings,
        }
    }
}

impl Client {
    /// Builds the report. Fails if the cluster does not exist, or if the selector matches none.
    #[proto::boxed]
    pub async fn report(&self, request: &ReportRequest) -> Result<FleetReport> {
        let pins = KnownHeads::load(&self.config().pins)?;
        let message = v1::ListClusterHistoriesRequest {
            cluster: request.cluster.clone().unwrap_or_default(),
            selector: request.selector.terms().to_vec(),
            since_ms: request.since.as_millis(),
            ..Default::default()
        };
        let listed =
            rpc_pages!(self, "reading the history", TasksClient::list_cluster_histories, message);
        let histories = listed.await?.clusters;
        if histories.is_empty() {
            request.selector.select(Vec::new())?;
        }
        let (status, policies) =
            futures::try_join!(self.full_status(false), self.get_policies(false))?;
        let policies = &policies.in_force.unwrap_or_default().policies;
        let inputs =
            ReportInputs { fleet: self.fleet(), since: request.since, policies, pins: &pins };
        Ok(FleetReport::new(request, &histories, &status, &inputs))
    }
}
