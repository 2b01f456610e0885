//! Filters and sorts the clusters of the Fleet page.

use std::collections::BTreeMap;

use client::fleet::findings::FindingView;
use client::fleet::status::cluster_health::ClusterHealth;
use client::fleet::status::problem_ranking::{ProblemRank, ranked};
use client::fleet::status::{ClusterStatusView, StatusReportView};

use crate::params::Params;
use crate::text;

/// The value of `sort` for each column, and its heading. A leading `-` reverses the order.
pub(crate) const COLUMNS: [(&str, &str); 5] = [
    ("name", "Cluster"),
    ("state", "State"),
    ("reason", "Reason"),
    ("age", "Backup age"),
    ("labels", "Labels"),
];

/// The values of the filter `state`, and their labels.
pub(crate) const STATES: [(&str, &str); 5] = [
    ("", "All"),
    ("unprotected", "Not protected"),
    ("protected", "Protected"),
    ("warning", "With a warning"),
    ("revoked", "Revoked"),
];

/// A cluster as a row of the table, or as a tile.
pub(crate) struct ClusterRow<'a> {
    pub(crate) status: &'a ClusterStatusView,
    pub(crate) findings: Vec<&'a FindingView>,
    pub(crate) health: ClusterHealth,
    has_loss: bool,
    /// The labels of its problems in the order of their rank, each with whether it is only a notice.
    pub(crate) problems: Vec<(&'a str, bool)>,
    pub(crate) backup_age_ms: Option<u64>,
}

impl ClusterRow<'_> {
    pub(crate) fn badge(&self) -> (&'static str, String) {
        text::health(&self.status.verdict, self.health)
    }

    /// Returns the badge without its reason, which has its own column.
    pub(crate) fn state(&self) -> (&'static str, &'static str) {
        let tone = self.badge().0;
        match self.health {
            ClusterHealth::Revoked => (tone, "Revoked"),
            _ if self.status.verdict.protected => (tone, "Protected"),
            _ => (tone, "Not protected"),
        }
    }

    pub(crate) fn reason(&self) -> String {
        let labels = self.problems.iter().filter(|(_, is_notice)| !is_notice).map(|it| it.0);
        text::capitalized(&Vec::from_iter(labels).join(", "))
    }

    /// Returns whether it matches one of the values in [`STATES`].
    pub(crate) fn has_state(&self, state: &str) -> bool {
        let (is_protected, is_revoked) =
            (self.status.verdict.protected, self.status.cluster.revoked);
        match state {
            "unprotected" => !is_protected && !is_revoked,
            "protected" => is_protected,
            "warning" => is_protected && self.health < ClusterHealth::Protected,
            "revoked" => is_revoked,
            _ => true,
        }
    }
}

/// Returns a row for each cluster.
pub(crate) fn rows(report: &StatusReportView) -> Vec<ClusterRow<'_>> {
    let (mut findings, mut problems) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new());
    for finding in &report.status.findings {
        findings.entry(finding.cluster.as_deref()).or_default().push(finding);
    }
    for problem in ranked(&report.standing.needs) {
        problems.entry(problem.cluster()).or_default().push(problem);
    }
    let mut shared = problems.remove(&None).unwrap_or_default();
    shared.retain(|it| it.rank == ProblemRank::SharedCause);
    let rows = report.status.clusters.iter().map(|status| {
        let name = Some(status.cluster.name.as_str());
        let findings = findings.remove(&name).unwrap_or_default();
        let own = problems.remove(&name).unwrap_or_default();
        let is_affected = !status.verdict.protected && !status.cluster.revoked;
        let mut labels = Vec::new();
        for problem in shared.iter().filter(|_| is_affected).chain(&own) {
            let label = (problem.label.as_str(), problem.severity == "info");
            labels.extend((!labels.contains(&label)).then_some(label));
        }
        ClusterRow {
            status,
            health: status.health(&findings, report.now),
            findings,
            has_loss: own.iter().any(|it| it.rank == ProblemRank::Loss),
            problems: labels,
            backup_age_ms: status.backup_age_ms(report.now),
        }
    });
    rows.collect()
}

/// Returns the column that the query sorts by, and whether its order is reversed.
pub(crate) fn order(query: &Params) -> (&'static str, bool) {
    let sort = query.get("sort");
    let column = COLUMNS.iter().find(|it| it.0 == sort.trim_start_matches('-'));
    column.map_or(("state", false), |it| (it.0, sort.starts_with('-')))
}

/// Sorts the rows. By state, losses come first, and then the worst clusters.
pub(crate) fn sort(rows: &mut [ClusterRow<'_>], (column, is_reversed): (&str, bool)) {
    rows.sort_by_key(|it| &it.status.cluster.name);
    match column {
        "state" => rows.sort_by_key(|it| (!it.has_loss, it.health)),
        "reason" => rows.sort_by_cached_key(|it| (it.reason().is_empty(), it.reason())),
        "age" => rows.sort_by_key(|it| it.backup_age_ms.unwrap_or(u64::MAX)),
        "labels" => rows.sort_by_key(|it| &it.status.cluster.labels),
        _ => {}
    }
    if is_reversed {
        rows.reverse();
    }
}
