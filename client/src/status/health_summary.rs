//! The health summary at the end of `strongroom status`: the problems, most severe last, then one
//! sentence on whether every cluster has a recent complete backup.

use std::collections::BTreeSet;

use coordinator::finding_kinds::COORDINATOR_SILENT;
use jiff::tz::TimeZone;
use proto_types::{LogTime, count};
use serde::Serialize;

use crate::clusters::ClusterView;
use crate::datetime;
use crate::findings::FindingView;
use crate::name_list::first_names;
use crate::status::{ClusterStatusView, NodeView, StatusView};

/// Age at which a complete backup is no longer considered recent.
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

const GOOD_BACKUP: &str = "complete backup from the last 24 hours";

/// A problem or notice that needs the user's attention.
#[derive(Debug, Clone, Serialize)]
pub struct HealthProblem {
    /// `info`, `warning` or `critical`.
    pub severity: &'static str,
    /// Description of the problem.
    pub what: String,
    /// Suggested fix, including the command to run.
    pub help: String,
    /// Sort key within a severity: coordinators, then clusters, then findings, with the oldest
    /// first.
    #[serde(skip)]
    place: (u8, u64),
}

/// The fleet's problems and a one-sentence summary of its backup health.
#[derive(Debug, Clone, Serialize)]
pub struct HealthSummary {
    pub summary: String,
    /// Clusters that are not revoked and have no complete backup from the last 24 hours, worst
    /// first.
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
        let good = self.newest_proved.as_ref().filter(|point| point.condition() == "complete");
        good.map(|point| point.committed_ms)
    }
}

fn cluster_problem(status: &ClusterStatusView, now: LogTime) -> HealthProblem {
    const NOW: &str = "`strongroom backup now` on the agent's host";
    let is_unseen =
        status.newest_proved.as_ref().is_some_and(|point| point.status() == "unchecked");
    let good = match (&status.newest_proved, status.last_good_backup_ms()) {
        (Some(point), Some(ms)) => {
            let age = datetime::age(LogTime::from_millis(ms), now);
            format!("the last complete backup, {}, is {age} old", point.point)
        }
        (Some(point), None) if is_unseen => {
            format!("the coordinators cannot confirm that {} is in the bucket", point.point)
        }
        _ => "no complete backup".to_owned(),
    };
    let (what, help) = match status.newest.as_ref().map(|point| (&point.point, point.condition())) {
        None => ("no backups yet".to_owned(), format!("run {NOW}")),
        Some(_) if is_unseen => {
            (good, "run `strongroom fleet bundles status` to check the bucket".to_owned())
        }
        Some((newest, "empty")) => (
            format!("{good}; {newest} is empty"),
            format!("check that the sources are mounted and have content, then run {NOW}"),
        ),
        Some((newest, "damaged")) => {
            (format!("{good}; {newest} is damaged"), format!("run {NOW} for a new full backup"))
        }
        Some((_, "complete")) => (good, format!("run {NOW}, and set a schedule in agent.toml")),
        Some((newest, status)) => (
            format!("{good}; {newest} {}{status}", if status == "failed" { "" } else { "is " }),
            format!(
                "run `strongroom backup show {newest}` to see the cause, fix it, then run {NOW}"
            ),
        ),
    };
    HealthProblem {
        severity: if status.last_good_backup_ms().is_some() { "warning" } else { "critical" },
        what: format!("cluster {}: {what}", status.cluster.name),
        help,
        place: (1, status.last_good_backup_ms().unwrap_or(0)),
    }
}

fn stopped_agent_problem(cluster: &ClusterView) -> HealthProblem {
    HealthProblem {
        severity: "warning",
        what: format!(
            "cluster {}: the agent has stopped and was last seen {} ago",
            cluster.name,
            cluster.last_seen()
        ),
        help: "start the agent, or check its log and its connection to the coordinators; if the cluster \
               is gone, run `strongroom cluster revoke NAME`"
            .to_owned(),
        place: (1, u64::MAX),
    }
}

fn unreachable_node_problem(node: &NodeView, has_majority: bool) -> HealthProblem {
    let (severity, page) =
        if has_majority { ("warning", "one-disk-lost") } else { ("critical", "majority-lost") };
    HealthProblem {
        severity,
        what: format!("{} at {} is unreachable", node.name, node.address),
        help: format!(
            "run `systemctl status strongroom-coordinator` on its host; if the host is lost, follow \
             docs/operations/{page}.md"
        ),
        place: (0, node.node_id),
    }
}

fn finding_problem(finding: &FindingView, zone: &TimeZone) -> HealthProblem {
    let since = datetime::local(LogTime::from_millis(finding.since_ms), zone);
    let help = match finding.remedy.contains("`strongroom ") {
        true => finding.remedy.clone(),
        false => {
            format!("{}; for details, run `strongroom explain {}`", finding.remedy, finding.kind)
        }
    };
    HealthProblem {
        severity: finding.severity,
        what: format!("{}, since {since}: {}", finding.name(), finding.message),
        help,
        place: (2, finding.since_ms),
    }
}

/// Builds the summary sentence. `suspect` clusters have a recent good backup, but their newest one
/// is empty, damaged or has lost data.
fn sentence(all: usize, behind: &[String], suspect: &[String], revoked: usize) -> String {
    let mut sentence = match (all, behind) {
        (0, _) if revoked == 0 => return "no clusters are enrolled".to_owned(),
        (0, _) => return "all clusters are revoked, so none is being backed up".to_owned(),
        (1, []) => format!("the only cluster has a {GOOD_BACKUP}"),
        (1, [one]) => format!("the only cluster, {one}, has no {GOOD_BACKUP}"),
        (_, []) => format!("all {all} clusters have a {GOOD_BACKUP}"),
        (_, [one]) => format!("1 of {all} clusters has no {GOOD_BACKUP}: {one}"),
        _ => format!(
            "{} of {all} clusters have no {GOOD_BACKUP}: {}",
            behind.len(),
            first_names(behind)
        ),
    };
    if !suspect.is_empty() {
        sentence = format!(
            "data is missing from the newest backup of {}; counting earlier backups, {sentence}",
            first_names(suspect)
        );
    }
    match revoked {
        0 => sentence,
        _ => format!("{sentence} (not counted: {})", count(revoked as u64, "revoked cluster")),
    }
}

impl HealthSummary {
    /// Builds the summary. `now` is wall-clock time.
    pub fn of(status: &StatusView, zone: &TimeZone, now: LogTime) -> Self {
        let now = now.max(LogTime::from_millis(status.log_time_ms));
        let is_fresh = |ms| now.millis_since(LogTime::from_millis(ms)) < DAY_MS;
        let counted: Vec<_> = status.clusters.iter().filter(|c| !c.cluster.revoked).collect();
        let mut behind = counted.clone();
        behind.retain(|cluster| !cluster.last_good_backup_ms().is_some_and(is_fresh));
        let losses = status.findings.iter().filter(|finding| !finding.held_points.is_empty());
        let losses: BTreeSet<&String> = losses.filter_map(|f| f.cluster.as_ref()).collect();
        let has_bad_newest = |cluster: &ClusterStatusView| {
            cluster
                .newest
                .as_ref()
                .is_some_and(|point| matches!(point.condition(), "empty" | "damaged"))
        };
        let mut suspect = counted.clone();
        suspect.retain(|cluster| {
            cluster.last_good_backup_ms().is_some_and(is_fresh)
                && (has_bad_newest(cluster) || losses.contains(&cluster.cluster.name))
        });
        suspect.sort_by_key(|cluster| &cluster.cluster.name);
        let clusters_with_loss: Vec<String> =
            suspect.iter().map(|c| c.cluster.name.clone()).collect();
        behind.sort_by_key(|cluster| (cluster.last_good_backup_ms(), &cluster.cluster.name));
        let clusters_behind: Vec<String> = behind.iter().map(|c| c.cluster.name.clone()).collect();

        let voters = status.nodes.iter().filter(|node| node.voter);
        let (there, voters) = (voters.clone().filter(|n| n.reachable).count(), voters.count());
        // A response that is not stale was confirmed by a quorum.
        let has_majority = !status.stale || voters == 0 || there > voters / 2;
        let is_found = |node: &NodeView| {
            let of_it = |finding: &&FindingView| finding.node_id == Some(node.node_id);
            status.findings.iter().filter(of_it).any(|found| found.kind == COORDINATOR_SILENT.name)
        };
        let absent = status.nodes.iter().filter(|node| !node.reachable);
        let absent = absent.filter(|node| !(has_majority && is_found(node)));
        let mut needs: Vec<HealthProblem> =
            absent.map(|node| unreachable_node_problem(node, has_majority)).collect();
        needs.extend(behind.iter().map(|cluster| cluster_problem(cluster, now)));
        needs.extend(suspect.iter().filter(|c| has_bad_newest(c)).map(|c| cluster_problem(c, now)));
        let stopped = counted.iter().map(|c| &c.cluster).filter(|c| c.agent_has_stopped());
        needs.extend(stopped.map(stopped_agent_problem));
        needs.extend(status.findings.iter().map(|finding| finding_problem(finding, zone)));
        needs.sort_by_key(|need| {
            (need.severity != "critical", need.severity != "warning", need.place)
        });

        let description = sentence(
            counted.len(),
            &clusters_behind,
            &clusters_with_loss,
            status.clusters.len() - counted.len(),
        );
        let summary = if !has_majority {
            format!(
                "no quorum: {there} of {voters} coordinators {} reachable, and {} are needed. Backups and \
                 restores through the coordinators are unavailable",
                if there == 1 { "is" } else { "are" },
                voters / 2 + 1
            )
        } else if status.restoring {
            "a coordinator snapshot is being restored; its clusters appear when the restore finishes".to_owned()
        } else if status.stale {
            format!("according to one coordinator (possibly out of date), {description}")
        } else {
            description
        };
        Self { summary, clusters_behind, clusters_with_loss, needs }
    }
}
