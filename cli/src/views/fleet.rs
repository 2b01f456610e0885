//! The fleet as people and programs see it: nodes, how clusters stand, findings.

use std::cmp::Ordering;

use agent::shown::plain;
use jiff::tz::TimeZone;
use proto::v1;
use proto_types::LogTime;
use serde::Serialize;

use super::cluster::NO_CLUSTERS;
use super::{ClusterView, PointView, revoked_line, size, time};
use crate::output::{Rows, count, is_wide};
use crate::when;

/// Rows of clusters that leave room on a screen for what stands above them.
const CLUSTERS_SHOWN_MAX: usize = 20;

/// Something a person should know.
#[derive(Debug, Clone, Serialize)]
pub struct FindingView {
    /// `info`, `warning` or `critical`.
    pub severity: &'static str,
    /// A stable word.
    pub kind: String,
    /// The cluster it is of, if it is of one.
    pub cluster: Option<String>,
    /// The node it is of, if it is of one.
    pub node_id: Option<u64>,
    /// Which one, when a kind can stand several times.
    pub subject: String,
    /// Since when, RFC 3339.
    pub since: String,
    /// The same in milliseconds since 1970.
    pub since_ms: u64,
    /// What it is.
    pub message: String,
    /// What to do.
    pub remedy: String,
    /// The numbers of the cluster's backups that are held while the finding is open.
    pub held_points: Vec<u64>,
}

impl From<&v1::Finding> for FindingView {
    fn from(finding: &v1::Finding) -> Self {
        Self {
            severity: match finding.severity() {
                v1::Severity::Critical => "critical",
                v1::Severity::Warning => "warning",
                v1::Severity::Info | v1::Severity::Unspecified => "info",
            },
            kind: finding.kind.clone(),
            cluster: Some(finding.cluster_name.clone()).filter(|name| !name.is_empty()),
            node_id: Some(finding.node_id).filter(|id| *id != 0),
            subject: finding.subject.clone(),
            since: time(finding.since_ms),
            since_ms: finding.since_ms,
            message: finding.message.clone(),
            remedy: finding.remedy.clone(),
            held_points: finding.held_points.clone(),
        }
    }
}

impl FindingView {
    /// What it is of.
    #[must_use]
    pub fn of(&self) -> String {
        match (&self.cluster, self.node_id) {
            (Some(cluster), _) => format!("cluster {cluster}"),
            (None, Some(node)) => format!("node {node}"),
            (None, None) => "the fleet".to_owned(),
        }
    }

    /// What tells it from all others.
    #[must_use]
    pub fn name(&self) -> String {
        match self.subject.as_str() {
            "" => format!("{} of {}", self.kind, self.of()),
            subject => format!("{} ({subject}) of {}", self.kind, self.of()),
        }
    }
}

/// Findings as a table, worst last. Each row has the values that `finding clear` needs.
#[must_use]
pub fn finding_rows(findings: &[FindingView], zone: &TimeZone) -> String {
    let mut rows = Rows::new(&["SEVERITY", "KIND", "SCOPE", "SUBJECT", "SINCE", "MESSAGE", "HELP"]);
    let mut findings: Vec<&FindingView> = findings.iter().collect();
    findings.sort_by_cached_key(|finding| {
        (finding.severity == "critical", finding.severity == "warning", finding.of())
    });
    for finding in findings {
        rows.push([
            finding.severity.to_owned(),
            finding.kind.clone(),
            finding.of(),
            Some(&finding.subject).filter(|s| !s.is_empty()).map_or("-", |s| s).to_owned(),
            when::local(LogTime::from_millis(finding.since_ms), zone),
            finding.message.clone(),
            finding.remedy.clone(),
        ]);
    }
    rows.render()
}

/// One coordinator.
#[derive(Debug, Clone, Serialize)]
pub struct NodeView {
    /// Its id.
    pub node_id: u64,
    /// Its name.
    pub name: String,
    /// Where it listens.
    pub address: String,
    /// Whether the coordinator that answered can reach it.
    pub reachable: bool,
    /// Whether it leads.
    pub leader: bool,
    /// Whether it votes.
    pub voter: bool,
    /// Its term.
    pub term: u64,
    /// End of its log.
    pub last_log_index: u64,
    /// What it has applied.
    pub applied_index: u64,
    /// Log entries that it has still to apply, against the leader's log.
    pub lag: u64,
    /// Free bytes on its disk.
    pub disk_free_bytes: u64,
    /// Bytes of the bundles it holds.
    pub bundle_bytes: u64,
    /// How many bundles it holds.
    pub bundle_count: u64,
    /// Bundles that points need and it is not known to hold.
    pub missing_bundles: u64,
    /// Version of its program.
    pub version: String,
    /// Highest level its program supports; 0: it does not answer.
    pub level_max: u32,
    /// Milliseconds of its clock after the median of all; none where it does not tell.
    pub clock_offset_ms: Option<i64>,
    /// Median of its log's syncs in the last ten seconds, in microseconds; 0: there were none.
    pub log_sync_median_micros: u64,
    /// 99th percentile of them in the last minute.
    pub log_sync_p99_micros: u64,
    /// Files that can still be made on its disk, where that is counted.
    pub disk_free_inodes: Option<u64>,
    /// In how many milliseconds its disk is full, where that is in sight.
    pub disk_bytes_end_in_ms: Option<u64>,
    /// The same of its inodes.
    pub disk_inodes_end_in_ms: Option<u64>,
}

/// A change of voters under way.
#[derive(Debug, Clone, Serialize)]
pub struct ChangeView {
    /// Who votes after it.
    pub voters: Vec<u64>,
    /// The node that leaves the fleet with it.
    pub remove: Option<u64>,
    /// Whether every bundle is where it must be, so that it is about to be made.
    pub sealed: bool,
    /// Bundles that are not yet on a majority of the new voters.
    pub bundles_waited_for: u64,
}

impl From<&v1::VoterChange> for ChangeView {
    fn from(change: &v1::VoterChange) -> Self {
        Self {
            voters: change.voters.clone(),
            remove: Some(change.remove).filter(|node| *node != 0),
            sealed: change.sealed,
            bundles_waited_for: change.bundles_waited_for,
        }
    }
}

impl ChangeView {
    fn describe(&self) -> String {
        let voters: Vec<String> = self.voters.iter().map(ToString::to_string).collect();
        let waits = match (self.sealed, self.bundles_waited_for) {
            (true, _) => "committing".to_owned(),
            (false, 0) => "waiting for the log to catch up".to_owned(),
            (false, n) => format!("waiting for {} to be replicated", count(n, "bundle")),
        };
        format!("changing the voters to {}: {waits}\n", voters.join(", "))
    }
}

/// One cluster's standing.
#[derive(Debug, Clone, Serialize)]
pub struct ClusterStatusView {
    /// The cluster.
    pub cluster: ClusterView,
    /// Its newest point.
    pub newest: Option<PointView>,
    /// Its newest proved point.
    pub newest_proved: Option<PointView>,
    /// How many points are kept.
    pub points: u64,
    /// Sealed bytes of one copy.
    pub stored_bytes: u64,
}

/// The whole fleet.
#[derive(Debug, Clone, Serialize)]
pub struct StatusView {
    /// Its id.
    pub fleet_id: String,
    /// Its name.
    pub fleet: String,
    /// How often it was restored from a snapshot.
    pub generation: u32,
    /// Whether a snapshot is being restored into it.
    pub restoring: bool,
    /// Bundles that points need and no coordinator has.
    pub absent_bundles: u64,
    /// Fingerprint of its recovery key.
    pub recovery_key_fingerprint: String,
    /// The leader's id; none between two leaders.
    pub leader_id: Option<u64>,
    /// The term.
    pub term: u64,
    /// Time of the log, RFC 3339.
    pub log_time: String,
    /// The same in milliseconds since 1970.
    pub log_time_ms: u64,
    /// Log index the answer is of.
    pub log_index: u64,
    /// Node that answered.
    pub answered_by: u64,
    /// Whether the answer was not confirmed by a quorum.
    pub stale: bool,
    /// The fleet's active level.
    pub level: u32,
    /// Log time at which the clocks jumped, RFC 3339; none while time flows.
    pub time_frozen_since: Option<String>,
    /// All coordinators.
    pub nodes: Vec<NodeView>,
    /// The change of voters under way.
    pub change: Option<ChangeView>,
    /// All workload clusters.
    pub clusters: Vec<ClusterStatusView>,
    /// What people should know.
    pub findings: Vec<FindingView>,
}

impl From<&v1::GetStatusResponse> for StatusView {
    fn from(status: &v1::GetStatusResponse) -> Self {
        let read = status.read.unwrap_or_default();
        // The end of the log as the leader knows it, or as anybody does.
        let end = status
            .nodes
            .iter()
            .filter(|node| node.leader || status.leader_id == 0)
            .map(|node| node.last_log_index)
            .max()
            .unwrap_or(0);
        Self {
            fleet_id: hex::encode(&status.fleet_id),
            fleet: status.fleet_name.clone(),
            generation: status.generation,
            restoring: status.restoring,
            absent_bundles: status.absent_bundles,
            recovery_key_fingerprint: hex::encode(&status.recovery_key_fingerprint),
            leader_id: Some(status.leader_id).filter(|id| *id != 0),
            term: status.term,
            log_time: time(status.log_time_ms),
            log_time_ms: status.log_time_ms,
            log_index: read.log_index,
            answered_by: read.node_id,
            stale: read.stale,
            level: status.level,
            time_frozen_since: Some(status.time_frozen_since_ms)
                .filter(|since| *since != 0)
                .map(time),
            nodes: status.nodes.iter().map(|node| node_view(node, end)).collect(),
            change: status.change.as_ref().map(ChangeView::from),
            clusters: status.clusters.iter().map(cluster_status).collect(),
            findings: status.findings.iter().map(FindingView::from).collect(),
        }
    }
}

fn node_view(node: &v1::NodeStatus, end: u64) -> NodeView {
    NodeView {
        node_id: node.node_id,
        name: node.name.clone(),
        address: node.address.clone(),
        reachable: node.reachable,
        leader: node.leader,
        voter: node.voter,
        term: node.term,
        last_log_index: node.last_log_index,
        applied_index: node.applied_index,
        lag: end.saturating_sub(node.applied_index),
        disk_free_bytes: node.disk_free_bytes,
        bundle_bytes: node.bundle_bytes,
        bundle_count: node.bundle_count,
        missing_bundles: node.missing_bundles,
        version: node.version.clone(),
        level_max: node.level_max,
        clock_offset_ms: node.clock_offset_ms,
        log_sync_median_micros: node.log_sync_median_micros,
        log_sync_p99_micros: node.log_sync_p99_micros,
        disk_free_inodes: node.disk.and_then(|disk| disk.free_inodes),
        disk_bytes_end_in_ms: node.disk.and_then(|disk| disk.bytes_end_in_ms),
        disk_inodes_end_in_ms: node.disk.and_then(|disk| disk.inodes_end_in_ms),
    }
}

/// When a node's disk has no bytes or no inodes left, where that is in sight.
fn disk_line(node: &NodeView) -> Option<String> {
    let bytes = node.disk_bytes_end_in_ms.map(|ms| (ms, "will be full"));
    let inodes = node.disk_inodes_end_in_ms.map(|ms| (ms, "will run out of inodes"));
    let (ms, what) = bytes.into_iter().chain(inodes).min()?;
    let time = match ms / 86_400_000 {
        0 => "within a day".to_owned(),
        days => format!("in about {}", count(days, "day")),
    };
    Some(format!("at the current rate, the disk of node {} {what} {time}\n", node.node_id))
}

/// A duration of microseconds; none is a dash.
fn sync(micros: u64) -> String {
    match micros {
        0 => "-".to_owned(),
        micros => format!("{}.{} ms", micros / 1000, micros % 1000 / 100),
    }
}

/// How far a clock is off, in seconds.
fn offset(millis: Option<i64>) -> String {
    let Some(millis) = millis else { return "-".to_owned() };
    let sign = if millis <= -100 { '-' } else { '+' };
    let millis = millis.unsigned_abs();
    format!("{sign}{}.{} s", millis / 1000, millis % 1000 / 100)
}

fn cluster_status(status: &v1::ClusterStatus) -> ClusterStatusView {
    ClusterStatusView {
        cluster: ClusterView::from(&status.cluster.clone().unwrap_or_default()),
        newest: status.newest.as_ref().map(PointView::from),
        newest_proved: status.newest_proved.as_ref().map(PointView::from),
        points: status.points,
        stored_bytes: status.stored_bytes,
    }
}

impl StatusView {
    /// The facts that `status --watch` reports a change of. Ages, log positions and disk figures change all the time.
    #[must_use]
    pub fn watched_facts(&self) -> serde_json::Value {
        let nodes = self
            .nodes
            .iter()
            .map(|node| (node.node_id, &node.address, node.reachable, node.voter, node.level_max));
        let clusters = self.clusters.iter().map(|status| {
            let ClusterStatusView { cluster, newest, points, .. } = status;
            let newest = newest.as_ref().map(|point| (point.sequence, point.condition()));
            (
                &cluster.name,
                &cluster.labels,
                cluster.state(),
                cluster.agent_version(),
                newest,
                points,
            )
        });
        let findings = self.findings.iter().map(|finding| (finding.name(), finding.severity));
        serde_json::json!([
            (self.leader_id, self.level, self.restoring, &self.time_frozen_since),
            self.change.as_ref().map(|change| &change.voters),
            nodes.collect::<Vec<_>>(),
            clusters.collect::<Vec<_>>(),
            findings.collect::<Vec<_>>(),
        ])
    }

    /// The fleet, its coordinators and its clusters for people; with `all` however many those are.
    ///
    /// `now` is wall-clock time: the log's own time stands still while nothing is committed,
    /// and ages by it would make old backups look fresh.
    #[must_use]
    pub fn describe(&self, zone: &TimeZone, now: LogTime, all: bool) -> String {
        let now = now.max(LogTime::from_millis(self.log_time_ms));
        let leader = match self.leader_id {
            Some(leader) => {
                let name = self.nodes.iter().find(|node| node.node_id == leader);
                name.map_or_else(|| format!("node {leader}"), |node| plain(&node.name))
            }
            None => "none (electing a leader needs a quorum)".to_owned(),
        };
        let fleet = plain(&self.fleet);
        let mut text = match is_wide() {
            false => format!("fleet        {fleet}\nleader       {leader}\n"),
            true => format!(
                "fleet        {fleet} ({})\nleader       {leader}, term {}, log index {}\nrecovery key {}\n",
                self.fleet_id, self.term, self.log_index, self.recovery_key_fingerprint
            ),
        };
        if self.generation > 0 && is_wide() {
            text.push_str(&format!("generation   {}\n", self.generation));
        }
        if self.restoring {
            text.push_str("restoring    a coordinator snapshot is being restored\n");
        }
        text.push_str(&self.level_line());
        if let Some(since) = &self.time_frozen_since {
            text.push_str(&format!(
                "time         frozen since {since} because the clocks jumped\n"
            ));
        }
        if self.stale {
            text.push_str("stale        not confirmed by a quorum\n");
        }
        text.push('\n');
        text.push_str(&self.node_rows());
        text.push('\n');
        text.push_str(&self.cluster_rows(zone, now, all));
        text
    }

    /// The active level, and who holds it back.
    fn level_line(&self) -> String {
        let highest = self.nodes.iter().map(|node| node.level_max).max().unwrap_or(0);
        let holding = self.nodes.iter().filter(|node| node.level_max <= self.level);
        let names: Vec<String> = holding.map(|node| plain(&node.name)).collect();
        if highest <= self.level || names.is_empty() {
            return if is_wide() {
                format!("level        {}\n", self.level)
            } else {
                String::new()
            };
        }
        format!(
            "level        {} (feature level {highest} needs an upgrade of: {})\n",
            self.level,
            names.join(", ")
        )
    }

    /// The coordinators, and the change of voters if there is one.
    #[must_use]
    pub fn node_rows(&self) -> String {
        let mut rows = Rows::new(&[
            "ID",
            "NODE",
            "ADDRESS",
            "STATE",
            "LAG",
            "BUNDLES",
            "STORED",
            "MISSING",
            "DISK FREE",
            "LOG SYNC",
            "CLOCK",
            "LEVEL",
        ])
        .wide_only(&["LAG", "BUNDLES", "LOG SYNC", "CLOCK", "LEVEL"]);
        for node in &self.nodes {
            let state = match (node.reachable, node.leader, node.voter) {
                (false, _, true) => "unreachable",
                (false, _, false) => "unreachable learner",
                (true, true, _) => "leader",
                (true, false, true) => "follower",
                (true, false, false) => "learner",
            };
            // Of a node that does not answer, nothing but its name is known.
            let known = |text: String| if node.reachable { text } else { "?".to_owned() };
            rows.push([
                node.node_id.to_string(),
                node.name.clone(),
                node.address.clone(),
                state.to_owned(),
                known(node.lag.to_string()),
                known(node.bundle_count.to_string()),
                known(size(node.bundle_bytes)),
                node.missing_bundles.to_string(),
                known(size(node.disk_free_bytes)),
                known(sync(node.log_sync_median_micros)),
                known(offset(node.clock_offset_ms)),
                known(node.level_max.to_string()),
            ]);
        }
        let mut text = rows.render() + &self.absent_line();
        text.extend(self.nodes.iter().filter_map(disk_line));
        if let Some(change) = &self.change {
            text.push_str(&change.describe());
        }
        text
    }

    /// How many voters do not answer, and what that leaves.
    fn absent_line(&self) -> String {
        let voters = self.nodes.iter().filter(|node| node.voter).count();
        let absent = self.nodes.iter().filter(|node| node.voter && !node.reachable).count();
        if absent == 0 {
            return String::new();
        }
        let verb = if absent == 1 { "is" } else { "are" };
        let what_next = match (voters - absent).cmp(&(voters / 2 + 1)) {
            Ordering::Greater => "",
            Ordering::Equal => ": one more failure loses the quorum",
            Ordering::Less => ": all writes fail until there is a quorum",
        };
        format!(
            "{absent} of {} {verb} unreachable{what_next}\n",
            count(voters as u64, "coordinator")
        )
    }

    fn cluster_rows(&self, zone: &TimeZone, now: LogTime, all: bool) -> String {
        if self.restoring && self.clusters.is_empty() {
            return "no clusters until `strongroom snapshot restore` finishes\n".to_owned();
        }
        if self.clusters.is_empty() {
            return NO_CLUSTERS.to_owned();
        }
        let mut rows = Rows::new(&[
            "CLUSTER",
            "LAST BACKUP",
            "COMMITTED",
            "AGE",
            "STATUS",
            "AGENT",
            "SEEN",
            "VERSION",
            "BACKUPS",
            "STORED",
        ])
        .wide_only(&["COMMITTED"]);
        let mut shown: Vec<&ClusterStatusView> = self.clusters.iter().collect();
        shown.sort_by_key(|status| &status.cluster.name);
        let mut cut = String::new();
        if !all && shown.len() > CLUSTERS_SHOWN_MAX {
            cut = format!(
                "showing the {CLUSTERS_SHOWN_MAX} of {} clusters that have gone longest without a complete \
                 backup; use --all to list all\n",
                shown.len()
            );
            shown.sort_by_key(|status| (status.cluster.revoked, status.good_ms()));
            shown.truncate(CLUSTERS_SHOWN_MAX);
            shown.reverse();
        }
        for status in shown {
            let newest = match &status.newest {
                Some(point) => {
                    let committed = LogTime::from_millis(point.committed_ms);
                    [
                        point.point.clone(),
                        when::local(committed, zone),
                        when::age(committed, now),
                        point.condition().to_owned(),
                    ]
                }
                None => ["none", "-", "-", "-"].map(str::to_owned),
            };
            let [point, committed, age, proof] = newest;
            rows.push([
                status.cluster.name.clone(),
                point,
                committed,
                age,
                proof,
                status.cluster.state().to_owned(),
                status.cluster.last_seen(),
                status.cluster.agent_version(),
                status.points.to_string(),
                size(status.stored_bytes),
            ]);
        }
        let revoked = self.clusters.iter().map(|status| &status.cluster).filter(|c| c.revoked);
        let revoked: Vec<&str> = revoked.map(|cluster| &*cluster.name).collect();
        let line = revoked_line(&revoked).map(|line| line + "\n");
        rows.render() + &cut + &line.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_of_a_backup_goes_on_while_the_log_stands_still() {
        let point = v1::Point {
            cluster_name: "harbour".to_owned(),
            sequence: 7,
            committed_ms: 1_000_000,
            ..v1::Point::default()
        };
        let cluster = v1::Cluster { name: "harbour".to_owned(), ..v1::Cluster::default() };
        let status = v1::ClusterStatus {
            cluster: Some(cluster),
            newest: Some(point),
            points: 7,
            ..v1::ClusterStatus::default()
        };
        let view = StatusView::from(&v1::GetStatusResponse {
            log_time_ms: 1_000_000,
            clusters: vec![status],
            ..v1::GetStatusResponse::default()
        });
        let text =
            view.describe(&TimeZone::UTC, LogTime::from_millis(1_000_000 + 7_200_000), false);
        let line = text.lines().find(|line| line.starts_with("harbour")).unwrap();
        assert!(line.contains("harbour@7") && line.contains(" 2h "), "{text}");
        assert!(text.contains("leader       none"), "{text}");
    }

    #[test]
    fn a_revoked_cluster_is_called_so_whatever_its_points_are() {
        let cluster = |name: &str, revoked| v1::ClusterStatus {
            cluster: Some(v1::Cluster { name: name.to_owned(), revoked, ..Default::default() }),
            ..Default::default()
        };
        let of = |clusters| {
            let view = StatusView::from(&v1::GetStatusResponse { clusters, ..Default::default() });
            let listed: Vec<_> = view.clusters.iter().map(|c| c.cluster.clone()).collect();
            [
                view.describe(&TimeZone::UTC, LogTime::ZERO, false),
                crate::views::cluster_rows(&listed),
            ]
        };
        for text in of(vec![cluster("harbour", true), cluster("quay", false)]) {
            let is_revoked = |name: &str| {
                let row = text.lines().find(|line| line.starts_with(name));
                row.expect("a row").split_whitespace().any(|cell| cell == "revoked")
            };
            assert!(is_revoked("harbour") && !is_revoked("quay"), "{text}");
        }
        let [one, _] = of(vec![cluster("harbour", true)]);
        assert!(
            one.contains("revoked: harbour.") && one.contains("enroll harbour --again"),
            "{one}"
        );
        let [none, _] = of(vec![cluster("quay", false)]);
        assert!(!none.contains("revoked"), "{none}");
    }

    #[test]
    fn findings_say_what_they_are_of() {
        let mut of_cluster = v1::Finding {
            kind: "source-unreadable".to_owned(),
            cluster_name: "harbour".to_owned(),
            subject: "conf".to_owned(),
            message: "2 files cannot be read".to_owned(),
            remedy: "look".to_owned(),
            since_ms: 1_795_269_930_125,
            ..v1::Finding::default()
        };
        of_cluster.set_severity(v1::Severity::Warning);
        let of_node = v1::Finding { node_id: 2, cluster_name: String::new(), ..of_cluster.clone() };
        let of_fleet = v1::Finding { subject: String::new(), node_id: 0, ..of_node.clone() };
        let views: Vec<FindingView> =
            [&of_cluster, &of_node, &of_fleet].map(FindingView::from).into();
        assert_eq!(
            views.iter().map(FindingView::name).collect::<Vec<_>>(),
            [
                "source-unreadable (conf) of cluster harbour",
                "source-unreadable (conf) of node 2",
                "source-unreadable of the fleet"
            ]
        );
        let table = finding_rows(&views, &TimeZone::UTC);
        let cells: Vec<Vec<&str>> =
            table.lines().map(|line| line.split("  ").map(str::trim).collect()).collect();
        let row = |at: usize| -> Vec<&str> {
            cells[at].iter().copied().filter(|cell| !cell.is_empty()).collect()
        };
        let since = "2026-11-21 14:05:30";
        let (kind, what) = ("source-unreadable", "2 files cannot be read");
        let expected = ["warning", kind, "cluster harbour", "conf", since, what, "look"];
        assert_eq!(row(1), expected, "{table}");
        assert_eq!(row(3), ["warning", kind, "the fleet", "-", since, what, "look"], "{table}");
    }

    #[test]
    fn what_a_fleet_says_adds_no_lines() {
        let evil = "a\nno findings\u{1b}[2J".to_owned();
        let finding = v1::Finding {
            kind: evil.clone(),
            subject: evil.clone(),
            message: evil.clone(),
            remedy: evil.clone(),
            ..v1::Finding::default()
        };
        let node = v1::NodeStatus { node_id: 1, name: evil.clone(), ..v1::NodeStatus::default() };
        let view = StatusView::from(&v1::GetStatusResponse {
            fleet_name: evil.clone(),
            leader_id: 1,
            nodes: vec![node],
            findings: vec![finding],
            ..v1::GetStatusResponse::default()
        });
        let text = view.describe(&TimeZone::UTC, LogTime::ZERO, false);
        assert!(!text.lines().any(|line| line.trim_start().starts_with("no findings")), "{text}");
        assert!(!text.contains('\u{1b}'), "{text:?}");
    }

    #[test]
    fn a_node_that_does_not_answer_has_no_figures() {
        let node = |node_id, reachable, leader, applied_index| v1::NodeStatus {
            node_id,
            name: format!("coordinator-{node_id}"),
            reachable,
            leader,
            voter: true,
            last_log_index: 40,
            applied_index,
            ..v1::NodeStatus::default()
        };
        let view = StatusView::from(&v1::GetStatusResponse {
            leader_id: 1,
            nodes: vec![
                node(1, true, true, 40),
                node(2, true, false, 37),
                node(3, false, false, 0),
            ],
            ..v1::GetStatusResponse::default()
        });
        assert_eq!(view.nodes[1].lag, 3);
        let text = view.describe(&TimeZone::UTC, LogTime::ZERO, false);
        let cells = |name: &str| -> Vec<String> {
            let line =
                text.lines().find(|line| line.split_whitespace().nth(1) == Some(name)).unwrap();
            line.split_whitespace().map(str::to_owned).collect()
        };
        assert!(cells("coordinator-2").contains(&"follower".to_owned()), "{text}");
        let lost = cells("coordinator-3");
        assert_eq!(lost.iter().filter(|cell| *cell == "?").count(), 2, "{text}");
        assert!(text.contains("leader       coordinator-1"), "{text}");
        let absent = "1 of 3 coordinators is unreachable: one more failure loses the quorum\n";
        assert!(text.contains(absent), "{text}");
    }
}
