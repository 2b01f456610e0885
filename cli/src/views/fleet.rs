//! Text and JSON output for the fleet status: coordinators, clusters and findings.

use std::cmp::Ordering;

use agent::escape::plain;
use client::backup::PointView;
use client::datetime;
use jiff::tz::TimeZone;
use proto::v1;
use proto_types::LogTime;
use serde::Serialize;

use super::cluster::NO_CLUSTERS;
use super::{ClusterView, revoked_line, size, time};
use crate::output::{TextTable, count, is_wide};

/// Maximum number of cluster rows shown by default, so that the preceding output stays on screen.
const CLUSTERS_SHOWN_MAX: usize = 20;

/// A problem or notice reported by the coordinators.
#[derive(Debug, Clone, Serialize)]
pub struct FindingView {
    /// `info`, `warning` or `critical`.
    pub severity: &'static str,
    /// Stable identifier of the finding's type.
    pub kind: String,
    /// The affected cluster, if any.
    pub cluster: Option<String>,
    /// The affected node, if any.
    pub node_id: Option<u64>,
    /// Distinguishes multiple open findings of the same kind.
    pub subject: String,
    /// Time at which the finding was opened, RFC 3339.
    pub since: String,
    /// `since` in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Description of the problem.
    pub message: String,
    /// Suggested fix.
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
    /// Returns the finding's scope: a cluster, a node or the fleet.
    pub fn scope(&self) -> String {
        match (&self.cluster, self.node_id) {
            (Some(cluster), _) => format!("cluster {cluster}"),
            (None, Some(node)) => format!("node {node}"),
            (None, None) => "the fleet".to_owned(),
        }
    }

    /// Returns a name that uniquely identifies the finding.
    pub fn name(&self) -> String {
        match self.subject.as_str() {
            "" => format!("{} of {}", self.kind, self.scope()),
            subject => format!("{} ({subject}) of {}", self.kind, self.scope()),
        }
    }
}

/// Renders findings as a table, most severe last. Each row has the values that `finding clear`
/// needs.
pub fn finding_rows(findings: &[FindingView], zone: &TimeZone) -> String {
    let mut rows =
        TextTable::new(&["SEVERITY", "KIND", "SCOPE", "SUBJECT", "SINCE", "MESSAGE", "HELP"]);
    let mut findings: Vec<&FindingView> = findings.iter().collect();
    findings.sort_by_cached_key(|finding| {
        (finding.severity == "critical", finding.severity == "warning", finding.scope())
    });
    for finding in findings {
        rows.push([
            finding.severity.to_owned(),
            finding.kind.clone(),
            finding.scope(),
            Some(&finding.subject).filter(|s| !s.is_empty()).map_or("-", |s| s).to_owned(),
            datetime::local(LogTime::from_millis(finding.since_ms), zone),
            finding.message.clone(),
            finding.remedy.clone(),
        ]);
    }
    rows.render()
}

/// The status of a coordinator.
#[derive(Debug, Clone, Serialize)]
pub struct NodeView {
    pub node_id: u64,
    pub name: String,
    /// The coordinator's network address.
    pub address: String,
    /// Whether the responding coordinator can reach this node.
    pub reachable: bool,
    /// Whether this node is the Raft leader.
    pub leader: bool,
    /// Whether this node is a voter.
    pub voter: bool,
    /// The node's Raft term.
    pub term: u64,
    /// Index of the node's last log entry.
    pub last_log_index: u64,
    /// Index of the last applied log entry.
    pub applied_index: u64,
    /// Number of entries in the leader's log that this node has not applied.
    pub lag: u64,
    pub disk_free_bytes: u64,
    /// Total size of the stored bundles.
    pub bundle_bytes: u64,
    /// Number of stored bundles.
    pub bundle_count: u64,
    /// Number of bundles that backups need and that this node is not known to store.
    pub missing_bundles: u64,
    /// Version of the coordinator binary.
    pub version: String,
    /// Highest supported feature level, or 0 if the node is unreachable.
    pub level_max: u32,
    /// Milliseconds by which the clock is ahead of the median clock, if reported.
    pub clock_offset_ms: Option<i64>,
    /// Median log sync latency over the last ten seconds, or 0 if there were no syncs.
    pub log_sync_median_micros: u64,
    /// 99th percentile of the log sync latency over the last minute.
    pub log_sync_p99_micros: u64,
    /// Number of free inodes, if the file system reports it.
    pub disk_free_inodes: Option<u64>,
    /// Milliseconds until the disk is full, if that is forecast.
    pub disk_bytes_end_in_ms: Option<u64>,
    /// Milliseconds until the disk runs out of inodes, if that is forecast.
    pub disk_inodes_end_in_ms: Option<u64>,
}

/// A Raft membership change in progress.
#[derive(Debug, Clone, Serialize)]
pub struct VoterChangeView {
    /// The voters after the change.
    pub voters: Vec<u64>,
    /// The node that the change removes from the fleet.
    pub remove: Option<u64>,
    /// Whether all bundles are replicated as required, so that the change is about to commit.
    pub sealed: bool,
    /// Number of bundles that are not yet stored on a quorum of the new voters.
    pub bundles_waited_for: u64,
}

impl From<&v1::VoterChange> for VoterChangeView {
    fn from(change: &v1::VoterChange) -> Self {
        Self {
            voters: change.voters.clone(),
            remove: Some(change.remove).filter(|node| *node != 0),
            sealed: change.sealed,
            bundles_waited_for: change.bundles_waited_for,
        }
    }
}

impl VoterChangeView {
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

/// The backup status of one cluster.
#[derive(Debug, Clone, Serialize)]
pub struct ClusterStatusView {
    pub cluster: ClusterView,
    /// The latest backup.
    pub newest: Option<PointView>,
    /// The latest complete backup.
    pub newest_proved: Option<PointView>,
    /// Number of retained backups.
    pub points: u64,
    /// Encrypted size of one replica of the backups.
    pub stored_bytes: u64,
}

/// The status of the whole fleet.
#[derive(Debug, Clone, Serialize)]
pub struct StatusView {
    pub fleet_id: String,
    /// The fleet name.
    pub fleet: String,
    /// Number of times that the fleet was restored from a coordinator snapshot.
    pub generation: u32,
    /// Whether a coordinator snapshot is being restored.
    pub restoring: bool,
    /// Number of bundles that backups need and that no coordinator stores.
    pub absent_bundles: u64,
    pub recovery_key_fingerprint: String,
    /// The leader's ID, or `None` if there is currently no leader.
    pub leader_id: Option<u64>,
    /// The Raft term.
    pub term: u64,
    /// Log time, RFC 3339.
    pub log_time: String,
    /// Log time in milliseconds since the Unix epoch.
    pub log_time_ms: u64,
    /// Log index at which the status was read.
    pub log_index: u64,
    /// ID of the responding node.
    pub answered_by: u64,
    /// Whether the response was not confirmed by a quorum.
    pub stale: bool,
    /// The active feature level.
    pub level: u32,
    /// Log time at which a clock jump froze time, RFC 3339. `None` if time is not frozen.
    pub time_frozen_since: Option<String>,
    /// All coordinators.
    pub nodes: Vec<NodeView>,
    /// The membership change in progress.
    pub change: Option<VoterChangeView>,
    /// All workload clusters.
    pub clusters: Vec<ClusterStatusView>,
    /// Open findings.
    pub findings: Vec<FindingView>,
}

impl From<&v1::GetStatusResponse> for StatusView {
    fn from(status: &v1::GetStatusResponse) -> Self {
        let read = status.read.unwrap_or_default();
        // Use the leader's last log index, or the highest of any node if there is no leader.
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
            change: status.change.as_ref().map(VoterChangeView::from),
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

/// Formats the forecast of when a node runs out of disk space or inodes, if there is one.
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

/// Formats microseconds as milliseconds, or `-` for zero.
fn format_sync_latency(micros: u64) -> String {
    match micros {
        0 => "-".to_owned(),
        micros => format!("{}.{} ms", micros / 1000, micros % 1000 / 100),
    }
}

/// Formats a clock offset in seconds.
fn format_clock_offset(millis: Option<i64>) -> String {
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

    /// Renders the fleet, its coordinators and its clusters as text. If `all` is set, the cluster
    /// list is not truncated.
    ///
    /// `now` is wall-clock time. Log time does not advance while nothing is committed, so ages
    /// based on it would make old backups look recent.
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

    /// Formats the active feature level and the coordinators that block the next one.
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

    /// Renders the coordinator table and any membership change in progress.
    pub fn node_rows(&self) -> String {
        let mut rows = TextTable::new(&[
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
            // An unreachable node reports no statistics.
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
                known(format_sync_latency(node.log_sync_median_micros)),
                known(format_clock_offset(node.clock_offset_ms)),
                known(node.level_max.to_string()),
            ]);
        }
        let mut text = rows.render() + &self.unreachable_line();
        text.extend(self.nodes.iter().filter_map(disk_line));
        if let Some(change) = &self.change {
            text.push_str(&change.describe());
        }
        text
    }

    /// Formats the number of unreachable voters and the effect on the quorum.
    fn unreachable_line(&self) -> String {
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
        let mut rows = TextTable::new(&[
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
            shown.sort_by_key(|status| (status.cluster.revoked, status.last_good_backup_ms()));
            shown.truncate(CLUSTERS_SHOWN_MAX);
            shown.reverse();
        }
        for status in shown {
            let newest = match &status.newest {
                Some(point) => {
                    let committed = LogTime::from_millis(point.committed_ms);
                    [
                        point.point.clone(),
                        datetime::local(committed, zone),
                        datetime::age(committed, now),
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
    fn the_backup_age_grows_while_the_log_is_idle() {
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
    fn a_revoked_cluster_is_shown_as_revoked() {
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
    fn findings_show_their_scope() {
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
    fn what_coordinators_send_cannot_inject_control_characters() {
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
    fn a_node_shows_no_statistics_when_unreachable() {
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
