//! The health summary at the end of `strongroom status`: the problems, most severe last, then one
//! sentence on whether every cluster is protected.

use std::collections::{BTreeMap, BTreeSet};

use coordinator_core::finding_kinds::{
    ACCESS_UNREVIEWED, AGENT_OFFLINE, BUCKET_UNREACHABLE, COORDINATOR_SILENT, GRANT_UNSIGNED,
    KEY_LINEAGE_UNAPPROVED, NEW_SIGNING_KEY, RECOVERED_BY_FORCE, RESTORED, RPO_MISSED,
};
use jiff::tz::TimeZone;

use proto_types::verdict::DEFAULT_RPO_MS;
use proto_types::{LogTime, count};
use serde::Serialize;
use source_kubernetes::api::port_forward::PodAddress;

use crate::datetime;
use crate::fleet::clusters::ClusterView;
use crate::fleet::findings::FindingView;
use crate::fleet::protection::SourceFreshnessView;
use crate::fleet::status::cluster_health::ClusterHealth;
use crate::fleet::status::problem_ranking::{ProblemRank, kind_label, ranked};
use crate::fleet::status::{ClusterStatusView, NodeView, StatusView};
use crate::fleet::verdict::{Reason, kind};
use crate::name_list::{NAMED_MAX, first_names};

/// Returns whether a finding is open only until a recovery is finished.
fn is_recovery_step(finding: &FindingView) -> bool {
    let kinds = [RESTORED, RECOVERED_BY_FORCE, ACCESS_UNREVIEWED, KEY_LINEAGE_UNAPPROVED];
    kinds.iter().any(|kind| finding.kind == kind.name)
        || finding.kind == GRANT_UNSIGNED.name && finding.subject == NEW_SIGNING_KEY
}

/// A problem or notice that needs the user's attention.
#[derive(Debug, Clone, Serialize)]
pub struct HealthProblem {
    /// `info`, `warning` or `critical`.
    pub severity: &'static str,
    /// Description of the problem.
    pub what: String,
    /// Suggested fix, including the command to run.
    pub help: String,
    /// The origin of the problem, for choosing an action.
    #[serde(skip)]
    pub cause: ProblemCause,
    /// The kind of problem in a few words, for tables and headlines.
    #[serde(skip)]
    pub label: String,
    #[serde(skip)]
    pub rank: ProblemRank,
    /// Sort key within a severity: coordinators, then clusters, then findings, with the oldest
    /// first.
    #[serde(skip)]
    place: (u8, u64),
}

/// The origin of a [`HealthProblem`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum ProblemCause {
    /// A coordinator is unreachable.
    CoordinatorUnreachable,
    /// A cluster is not protected. `kind` is one of the names in [`kind`].
    Verdict { cluster: String, kind: String },
    /// A cluster's agent has stopped.
    AgentStopped { cluster: String },
    /// A finding is open.
    Finding(Box<FindingView>),
}

/// The fleet's problems and a one-sentence summary of its backup health.
#[derive(Debug, Clone, Serialize)]
pub struct HealthSummary {
    pub summary: String,
    /// The start of `summary`, which is one short sentence.
    #[serde(skip)]
    pub headline: String,
    /// Clusters that are neither protected nor revoked. Worst first.
    pub clusters_unprotected: Vec<String>,
    /// Clusters that are not revoked and have no complete backup within their RPO or, without one,
    /// from the last 24 hours. Worst first.
    pub clusters_behind: Vec<String>,
    /// Other clusters whose newest backup is empty or damaged, or that have an open data loss
    /// finding.
    pub clusters_with_loss: Vec<String>,
    /// The problems, most severe first.
    pub needs: Vec<HealthProblem>,
}

impl ClusterStatusView {
    /// Returns the commit time of the newest backup that is known to be good, if there is one.
    pub fn last_good_backup_ms(&self) -> Option<u64> {
        let good = self.newest_proved.as_ref().filter(|backup| backup.condition() == "complete");
        good.map(|backup| backup.committed_ms)
    }

    /// Returns the age of the oldest of the sources' last good backups.
    pub fn backup_age_ms(&self, now: LogTime) -> Option<u64> {
        let sources = self.cluster.protection.iter().flat_map(|it| &it.sources);
        let of_backup =
            || Some(now.millis_since(LogTime::from_millis(self.last_good_backup_ms()?)));
        let age_ms = sources.map(|source| source.age_ms).max().or_else(of_backup);
        age_ms.filter(|_| !self.verdict.has_any(&[kind::NO_BACKUP]))
    }

    /// Returns whether, according to the verdict, every source has a good backup within the RPO or,
    /// without one, from the last 24 hours. The verdict already accounts for the time.
    pub fn is_backed_up(&self, _now: LogTime) -> bool {
        !self.verdict.has_any(&[kind::NO_BACKUP, kind::RPO_MISSED, kind::BACKUP_UNCHECKED])
    }

    /// Returns a sort key: clusters without a good backup come first, and then those whose backup
    /// is oldest relative to their RPO.
    pub fn freshness_rank(&self, now: LogTime) -> u64 {
        let Some(age_ms) = self.backup_age_ms(now) else { return 0 };
        let limit_ms = self.cluster.rpo_ms().unwrap_or(DEFAULT_RPO_MS);
        let scaled = u128::from(age_ms) * u128::from(DEFAULT_RPO_MS) / u128::from(limit_ms);
        (u64::MAX - 1).saturating_sub(u64::try_from(scaled).unwrap_or(u64::MAX))
    }
}

/// Describes a source that is late. The age is exact enough to compare with the RPO.
fn late_source(source: &SourceFreshnessView) -> String {
    let unit_ms = if source.age_ms < 600_000 { 1000 } else { 60_000 };
    let age = datetime::duration(source.age_ms - source.age_ms % unit_ms);
    format!("{} was last backed up {age} ago", source.source)
}

/// Returns a problem for each reason in the verdict that `is_listed` does not accept. All late
/// sources share one.
fn cluster_problems(
    status: &ClusterStatusView,
    is_listed: impl Fn(&Reason) -> bool,
    now: LogTime,
) -> Vec<HealthProblem> {
    let ClusterView { name, protection, .. } = &status.cluster;
    let is_late = |source: &&SourceFreshnessView| {
        let mut late = status.verdict.reasons.iter().filter(|it| it.kind == kind::RPO_MISSED);
        late.any(|reason| reason.source.as_ref() == Some(&source.source))
    };
    let sources = protection.iter().flat_map(|it| &it.sources);
    let late: Vec<String> = sources.filter(is_late).map(late_source).collect();
    let mut reasons: Vec<&Reason> = status.verdict.reasons.iter().collect();
    reasons.retain(|reason| !is_listed(reason));
    reasons.dedup_by(|a, b| a.kind == kind::RPO_MISSED && b.kind == kind::RPO_MISSED);
    let problems = reasons.into_iter().map(|reason| {
        let what = match status.cluster.rpo_ms().map(datetime::duration) {
            _ if reason.kind != kind::RPO_MISSED || late.is_empty() => {
                format!("cluster {name}: {}", reason.message)
            }
            Some(rpo) => {
                format!("cluster {name} does not meet its RPO of {rpo}: {}", first_names(&late))
            }
            None => format!("cluster {name} is more than 24 hours behind: {}", first_names(&late)),
        };
        let place = (1, status.freshness_rank(now));
        let cause = ProblemCause::Verdict { cluster: name.clone(), kind: reason.kind.clone() };
        // The cluster's own findings are listed, so this one is the fleet's, which the user cannot see.
        let (label, rank) = match &reason.finding {
            Some(finding) if reason.kind == kind::CRITICAL_FINDING => {
                (kind_label(finding), ProblemRank::SharedCause)
            }
            _ => (reason.label(), ProblemRank::Other),
        };
        let help = reason.help.clone();
        HealthProblem { severity: "critical", what, help, cause, label, rank, place }
    });
    problems.collect()
}

fn stopped_agent_problem(cluster: &ClusterView) -> HealthProblem {
    HealthProblem {
        severity: "warning",
        what: format!(
            "cluster {}: the agent has stopped and was last seen {} ago",
            cluster.name,
            cluster.last_seen()
        ),
        help: format!(
            "start the agent, or check its log and its connection to the coordinators; if the \
             cluster is gone, run `strongroom cluster revoke {}`",
            cluster.name
        ),
        cause: ProblemCause::AgentStopped { cluster: cluster.name.clone() },
        label: "agent stopped".to_owned(),
        rank: ProblemRank::Other,
        place: (1, u64::MAX),
    }
}

fn unreachable_node_problem(node: &NodeView, has_majority: bool) -> HealthProblem {
    let (severity, page) = match has_majority {
        true => ("warning", "docs/coordinators.md#replace-a-coordinator"),
        false => ("critical", "docs/lost-coordinators.md#quorum-loss"),
    };
    HealthProblem {
        severity,
        what: format!("{} at {} is unreachable", node.name, node.address),
        help: unreachable_node_help(&node.address, page),
        cause: ProblemCause::CoordinatorUnreachable,
        label: "coordinator unreachable".to_owned(),
        rank: if has_majority { ProblemRank::Other } else { ProblemRank::SharedCause },
        place: (0, node.node_id),
    }
}

/// Returns the advice that fits a coordinator's installation, which its peer address reveals.
fn unreachable_node_help(address: &str, page: &str) -> String {
    match PodAddress::parse(address).map(|pod| pod.kubectl_args()) {
        Some(pod) => format!(
            "run `kubectl logs {pod}` and `kubectl describe pod {pod}`; if its volume is lost, \
             see docs/helm.md"
        ),
        None => format!(
            "run `systemctl status strongroom-coordinator` on its host; if the host is lost, follow \
             {page}"
        ),
    }
}

fn finding_problem(finding: &FindingView, zone: &TimeZone) -> HealthProblem {
    let since = datetime::local(LogTime::from_millis(finding.since_ms), zone);
    let FindingView { remedy, kind, .. } = finding;
    let (label, rank) = match finding.cluster {
        None if finding.severity == "critical" => (kind_label(kind), ProblemRank::SharedCause),
        _ if finding.is_data_loss() => ("data missing".to_owned(), ProblemRank::Loss),
        _ => (kind_label(kind), ProblemRank::Other),
    };
    HealthProblem {
        severity: finding.severity,
        what: format!("{}, since {since}: {}", finding.name(), finding.message),
        help: format!("{remedy}; for details, run `strongroom explain {kind}`"),
        cause: ProblemCause::Finding(Box::new(finding.clone())),
        label,
        rank,
        place: (2, finding.since_ms),
    }
}

/// Names a few unprotected clusters with their reasons, or counts many by their worst reason.
fn describe_reasons(unprotected: &[&ClusterStatusView]) -> String {
    let label = |status: &ClusterStatusView| {
        status.verdict.reasons.first().map_or("unknown reason".to_owned(), Reason::label)
    };
    if unprotected.len() <= NAMED_MAX {
        let named = unprotected.iter().map(|it| format!("{} ({})", it.cluster.name, label(it)));
        return Vec::from_iter(named).join(", ");
    }
    let mut counts = BTreeMap::<String, usize>::new();
    unprotected.iter().for_each(|status| *counts.entry(label(status)).or_default() += 1);
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, number)| std::cmp::Reverse(*number));
    Vec::from_iter(counts.iter().map(|(label, number)| format!("{label} ({number})"))).join(", ")
}

/// Returns the headline, and the details that follow it in the summary. The headline leads with the
/// shared `cause`, and mentions every loss. `warned` is the number of protected clusters with a warning.
fn sentence(
    status: &StatusView,
    unprotected: &[&ClusterStatusView],
    cause: Option<&str>,
    warned: usize,
) -> (String, String) {
    let revoked = status.clusters.iter().filter(|it| it.cluster.revoked).count();
    let all = status.clusters.len() - revoked;
    let state = match (all, unprotected.len()) {
        (0, _) if revoked == 0 => "no clusters are enrolled".to_owned(),
        (0, _) => "all clusters are revoked, so none is being backed up".to_owned(),
        (1, 0) if warned > 0 => "the only cluster is protected, but has a warning".to_owned(),
        (1, 0) => "the only cluster is protected".to_owned(),
        (1, _) => "the only cluster is not protected".to_owned(),
        (_, 0) if warned > 0 => {
            format!("all {all} clusters are protected, {warned} with a warning")
        }
        (_, 0) => format!("all {all} clusters are protected"),
        (_, 1) => format!("1 of {all} clusters is not protected"),
        (_, number) => format!("{number} of {all} clusters are not protected"),
    };
    let loss = match Vec::from_iter(status.clusters_missing_data())[..] {
        [] => None,
        [name] => Some(format!("data is missing in {name}")),
        ref names => Some(format!("data is missing in {} clusters", names.len())),
    };
    let (headline, mut details) = match (cause, loss) {
        (_, Some(loss)) if unprotected.is_empty() && all > 0 => {
            (loss, "; the last good backup is held, and backups are up to date".to_owned())
        }
        (Some(cause), None) => (format!("{cause}: {state}"), String::new()),
        (Some(cause), Some(loss)) => (format!("{cause}: {state}, and {loss}"), String::new()),
        (_, loss) => {
            let reasons = Some(describe_reasons(unprotected)).filter(|it| !it.is_empty());
            let loss = loss.map(|loss| format!("{loss}, and ")).unwrap_or_default();
            (loss + &state, reasons.map(|it| format!(": {it}")).unwrap_or_default())
        }
    };
    if revoked > 0 && all > 0 {
        details += &format!(" (not counted: {})", count(revoked as u64, "revoked cluster"));
    }
    (headline, details)
}

impl HealthSummary {
    /// Builds the summary. `now` is wall-clock time.
    pub fn of(status: &StatusView, zone: &TimeZone, now: LogTime) -> Self {
        let now = now.max(LogTime::from_millis(status.log_time_ms));
        let mut by_cluster = BTreeMap::<Option<&str>, Vec<&FindingView>>::new();
        for finding in &status.findings {
            by_cluster.entry(finding.cluster.as_deref()).or_default().push(finding);
        }
        let of_fleet = by_cluster.remove(&None).unwrap_or_default();
        let findings_of = |cluster: &ClusterStatusView| {
            by_cluster.get(&Some(cluster.cluster.name.as_str())).cloned().unwrap_or_default()
        };
        let health = |cluster: &ClusterStatusView| cluster.health(&findings_of(cluster), now);
        let names = |clusters: &[&ClusterStatusView]| -> Vec<String> {
            clusters.iter().map(|it| it.cluster.name.clone()).collect()
        };

        let counted: Vec<_> = status.clusters.iter().filter(|c| !c.cluster.revoked).collect();
        let (protected, mut unprotected): (Vec<&ClusterStatusView>, Vec<_>) =
            counted.iter().copied().partition(|cluster| cluster.verdict.protected);
        unprotected.sort_by_cached_key(|it| (it.freshness_rank(now), it.cluster.name.clone()));
        let (mut with_loss, behind): (Vec<&ClusterStatusView>, Vec<_>) =
            unprotected.iter().copied().partition(|cluster| cluster.is_backed_up(now));
        with_loss.retain(|cluster| cluster.has_lost_data());
        let has_loss = |it: &&&ClusterStatusView| {
            !it.has_lost_data()
                && it.is_backed_up(now)
                && findings_of(it).iter().any(|it| it.is_data_loss())
        };
        with_loss.extend(counted.iter().filter(has_loss));
        with_loss.sort_by_key(|cluster| &cluster.cluster.name);
        let (clusters_behind, clusters_with_loss) = (names(&behind), names(&with_loss));
        unprotected.sort_by_cached_key(|cluster| health(cluster));

        let voters = status.nodes.iter().filter(|node| node.voter);
        let (reachable, voters) = (voters.clone().filter(|n| n.reachable).count(), voters.count());
        // A response that is not stale was confirmed by a quorum.
        let has_majority = !status.stale || voters == 0 || reachable > voters / 2;
        let is_found = |node: &NodeView| {
            let of_it = |finding: &&FindingView| finding.node_id == Some(node.node_id);
            status.findings.iter().filter(of_it).any(|found| found.kind == COORDINATOR_SILENT.name)
        };
        let absent = status.nodes.iter().filter(|node| !node.reachable);
        let absent = absent.filter(|node| !(has_majority && is_found(node)));
        let mut needs: Vec<HealthProblem> =
            absent.map(|node| unreachable_node_problem(node, has_majority)).collect();
        for cluster in &unprotected {
            let own = findings_of(cluster);
            let is_listed = |reason: &Reason| {
                let is_unchecked = reason.kind == kind::BACKUP_UNCHECKED;
                own.iter().chain(&of_fleet).any(|it| {
                    let is_outage = it.kind == BUCKET_UNREACHABLE.name && it.severity == "critical";
                    reason.finding.as_ref() == Some(&it.kind) || is_unchecked && is_outage
                })
            };
            needs.extend(cluster_problems(cluster, is_listed, now));
        }
        let is_unreported = |it: &&&ClusterStatusView| {
            findings_of(it).iter().all(|it| it.kind != AGENT_OFFLINE.name)
                && !it.verdict.has_any(&[kind::AGENT_STOPPED])
        };
        let stopped = counted
            .iter()
            .filter(is_unreported)
            .map(|c| &c.cluster)
            .filter(|c| c.agent_has_stopped());
        needs.extend(stopped.map(stopped_agent_problem));
        // The problem of a cluster that is behind already names its late sources.
        let described: BTreeSet<&String> = clusters_behind.iter().collect();
        let findings = status.findings.iter().filter(|finding| {
            finding.kind != RPO_MISSED.name
                || !finding.cluster.as_ref().is_some_and(|name| described.contains(name))
        });
        let is_routine = |it: &&FindingView| it.loss.as_ref().is_some_and(|loss| loss.routine);
        needs.extend(findings.filter(|it| !is_routine(it)).map(|it| finding_problem(it, zone)));
        // A cluster in use has routine losses all the time, so only the newest is shown.
        for own in by_cluster.values() {
            let routine: Vec<&FindingView> = own.iter().copied().filter(is_routine).collect();
            if let Some(newest) = routine.iter().max_by_key(|it| it.since_ms) {
                let mut problem = finding_problem(newest, zone);
                if routine.len() > 1 {
                    problem.what +=
                        &format!("; `strongroom finding list` has {} more", routine.len() - 1);
                }
                needs.push(problem);
            }
        }
        needs.sort_by_key(|need| {
            (need.severity != "critical", need.severity != "warning", need.place)
        });

        let warned = protected.iter().filter(|it| health(it) != ClusterHealth::Protected).count();
        let cause = ranked(&needs).into_iter().next().filter(|_| !unprotected.is_empty());
        let cause = cause.filter(|it| it.rank == ProblemRank::SharedCause).map(|it| &*it.label);
        let (mut headline, mut details) = sentence(status, &unprotected, cause, warned);
        if !has_majority {
            let verb = if reachable == 1 { "is" } else { "are" };
            let needed = voters / 2 + 1;
            headline = format!(
                "no quorum: {reachable} of {voters} coordinators {verb} reachable, and {needed} are needed"
            );
            details = ". Backups and restores through the coordinators are unavailable".to_owned();
        } else if status.restoring {
            headline = "a coordinator snapshot is being restored".to_owned();
            details = "; its clusters appear when the restore finishes".to_owned();
        } else if status.stale {
            headline.insert_str(0, "according to one coordinator (possibly out of date), ");
        } else if status.findings.iter().any(is_recovery_step) {
            details += "; the recovery is unfinished: run `strongroom fleet recover --finish`";
        }
        let (summary, clusters_unprotected) = (format!("{headline}{details}"), names(&unprotected));
        Self { summary, headline, clusters_unprotected, clusters_behind, clusters_with_loss, needs }
    }

    /// Returns the part of the summary that follows the headline.
    pub fn details(&self) -> &str {
        let rest = self.summary.strip_prefix(&self.headline).unwrap_or_default();
        let rest = rest.trim_start_matches([':', ';', '.', ' ']);
        let enclosed = rest.strip_prefix('(').and_then(|it| it.strip_suffix(')'));
        enclosed.filter(|it| !it.contains('(')).unwrap_or(rest)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn advice_for_a_pod_uses_kubectl() {
        let help = super::unreachable_node_help("sr-1.backup.svc:7401", "the runbook");
        assert!(help.contains("`kubectl logs -n backup sr-1`") && !help.contains("systemctl"));
        assert!(super::unreachable_node_help("10.0.0.1:7401", "the runbook").contains("systemctl"));
    }
}
