//! Text and JSON output for the fleet status: coordinators, clusters and findings.

use std::cmp::Ordering;

use backup::text::escape::plain;
use client::datetime;
use client::fleet::findings::FindingView;
use client::fleet::status::{ClusterStatusView, NodeView, StatusView, VoterChangeView};
use client::fleet::verdict::kind;
use jiff::tz::TimeZone;
use proto_types::LogTime;

use super::cluster::NO_CLUSTERS;
use super::{ClusterText, revoked_line, size};
use crate::output::{TextTable, count, is_wide};

/// Maximum number of cluster rows shown by default, so that the preceding output stays on screen.
const CLUSTERS_SHOWN_MAX: usize = 20;
/// A source that was read up to this long before the newest backup counts as equally old.
const SOURCE_LAG_MILLIS: u64 = 60_000;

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

fn describe_change(view: &VoterChangeView) -> String {
    let voters: Vec<String> = view.voters.iter().map(ToString::to_string).collect();
    let waits = match (view.sealed, view.bundles_waited_for) {
        (true, _) => "committing".to_owned(),
        (false, 0) => "waiting for the log to catch up".to_owned(),
        (false, n) => format!("waiting for {} to be replicated", count(n, "bundle")),
    };
    format!("changing the voters to {}: {waits}\n", voters.join(", "))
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

/// Formats a cluster's RPO and whether it is met.
fn rpo_cell(status: &ClusterStatusView, now: LogTime) -> String {
    match status.cluster.rpo_ms().map(datetime::duration) {
        Some(rpo) if status.is_backed_up(now) => format!("{rpo} met"),
        Some(rpo) if status.verdict.has_any(&[kind::NO_BACKUP, kind::RPO_MISSED]) => {
            format!("{rpo} missed")
        }
        Some(rpo) => format!("{rpo} unknown"),
        None => "-".to_owned(),
    }
}

/// Formats the age of the newest backup, and those of the older sources, oldest first.
fn age_cell(status: &ClusterStatusView, committed: LogTime, now: LogTime) -> String {
    let age = datetime::age(committed, now);
    let mut sources = Vec::from_iter(status.cluster.protection.iter().flat_map(|it| &it.sources));
    sources.sort_by_key(|it| it.last_complete_ms);
    let mut older = Vec::from_iter(sources.iter().filter_map(|it| {
        let read = LogTime::from_millis(it.last_complete_ms);
        let own =
            it.last_complete.as_ref().map_or("never".to_owned(), |_| datetime::age(read, now));
        (committed.millis_since(read) > SOURCE_LAG_MILLIS && own != age)
            .then(|| format!("{}: {own}", it.source))
    }));
    if older.len() > 2 && !is_wide() {
        let more = older.split_off(2).len();
        older.push(format!("+{more}"));
    }
    if older.is_empty() { age } else { format!("{age} ({})", older.join(", ")) }
}

/// Renders [`StatusView`] as text.
pub(crate) trait StatusText {
    /// The facts that `status --watch` reports a change of. Ages, log positions and disk figures change all the time.
    fn watched_facts(&self) -> serde_json::Value;
    /// Renders the fleet, its coordinators and its clusters as text. If `all` is set, the cluster
    /// list is not truncated.
    ///
    /// `now` is wall-clock time. Log time does not advance while nothing is committed, so ages
    /// based on it would make old backups look recent.
    fn describe(&self, zone: &TimeZone, now: LogTime, all: bool) -> String;
    /// Formats the missing items of the production checklist as one line, if there are any.
    fn precautions_line(&self) -> String;
    /// Formats the active feature level and the coordinators that block the next one.
    fn level_line(&self) -> String;
    /// Renders the coordinator table and any membership change in progress.
    fn node_rows(&self) -> String;
    /// Formats the number of unreachable voters and the effect on the quorum.
    fn unreachable_line(&self) -> String;
    fn cluster_rows(&self, zone: &TimeZone, now: LogTime, all: bool) -> String;
}

impl StatusText for StatusView {
    fn watched_facts(&self) -> serde_json::Value {
        let nodes = self
            .nodes
            .iter()
            .map(|node| (node.node_id, &node.address, node.reachable, node.voter, node.level_max));
        let clusters = self.clusters.iter().map(|status| {
            let ClusterStatusView { cluster, verdict, newest, points: backups, .. } = status;
            let newest = newest.as_ref().map(|backup| (backup.sequence, backup.condition()));
            (
                &cluster.name,
                &cluster.labels,
                cluster.state(),
                cluster.agent_version(),
                cluster.rpo_ms(),
                newest,
                backups,
                verdict,
            )
        });
        let findings = self.findings.iter().map(|finding| (finding.name(), finding.severity));
        serde_json::json!([
            (self.leader_id, self.level, self.restoring, &self.time_frozen_since),
            self.change.as_ref().map(|change| &change.voters),
            nodes.collect::<Vec<_>>(),
            clusters.collect::<Vec<_>>(),
            findings.collect::<Vec<_>>(),
            self.precautions_missing,
        ])
    }

    fn describe(&self, zone: &TimeZone, now: LogTime, all: bool) -> String {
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
        let protections = self.clusters.iter().filter_map(|it| it.cluster.protection.as_ref());
        if let Some(until) = protections.filter_map(|it| it.locked_until.as_ref()).min() {
            let until = super::local(until, zone);
            text.push_str(&format!(
                "object lock  the backups of every cluster are locked until {until}\n"
            ));
        }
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

    fn precautions_line(&self) -> String {
        match plain(&self.precautions_missing.join(", ")) {
            names if names.is_empty() => names,
            names => format!("missing precautions: {names}; run `strongroom checklist`\n"),
        }
    }

    fn level_line(&self) -> String {
        let highest = self.nodes.iter().map(|node| node.level_max).max().unwrap_or(0);
        let holding = self.nodes.iter().filter(|node| node.level_max <= self.level);
        let (pinned, old): (Vec<_>, Vec<_>) = holding.partition(|node| node.level_pinned);
        let names =
            |nodes: &[&NodeView]| Vec::from_iter(nodes.iter().map(|it| plain(&it.name))).join(", ");
        let mut causes = Vec::new();
        if !pinned.is_empty() {
            causes.push(format!("pinned by upgrade.level_max on: {}", names(&pinned)));
        }
        if highest > self.level && !old.is_empty() {
            causes.push(format!("feature level {highest} needs an upgrade of: {}", names(&old)));
        }
        match causes.join("; ").as_str() {
            "" if !is_wide() => String::new(),
            "" => format!("level        {}\n", self.level),
            causes => format!("level        {} ({causes})\n", self.level),
        }
    }

    fn node_rows(&self) -> String {
        let has_external = self.nodes.iter().any(|node| node.external_address.is_some());
        let columns = [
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
        ];
        let columns: Vec<_> =
            columns.into_iter().chain(has_external.then_some("EXTERNAL ADDRESS")).collect();
        let mut rows = TextTable::new(&columns).wide_only(&[
            "LAG",
            "BUNDLES",
            "LOG SYNC",
            "CLOCK",
            "LEVEL",
            "EXTERNAL ADDRESS",
        ]);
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
                node.external_address.clone().unwrap_or_else(|| "-".to_owned()),
            ]);
        }
        let mut text = rows.render() + &self.unreachable_line();
        text.extend(self.nodes.iter().filter_map(disk_line));
        if let Some(change) = &self.change {
            text.push_str(&describe_change(change));
        }
        text
    }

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
        let has_rpo = self.clusters.iter().any(|status| status.cluster.rpo_ms().is_some());
        let mut rows = TextTable::new(&[
            "CLUSTER",
            "LAST BACKUP",
            "COMMITTED",
            "AGE",
            "STATUS",
            "RPO",
            "PROTECTED",
            "AGENT",
            "SEEN",
            "VERSION",
            "BACKUPS",
            "STORED",
        ])
        .wide_only(if has_rpo { &["COMMITTED"] } else { &["COMMITTED", "RPO"] });
        let mut shown: Vec<&ClusterStatusView> = self.clusters.iter().collect();
        shown.sort_by_key(|status| &status.cluster.name);
        let mut cut = String::new();
        if !all && shown.len() > CLUSTERS_SHOWN_MAX {
            cut = format!(
                "showing the {CLUSTERS_SHOWN_MAX} of {} clusters that are missing data, are not \
                 protected or have gone longest without a complete backup{}; use --all to list all\n",
                shown.len(),
                if has_rpo { ", relative to their RPO" } else { "" }
            );
            let losses = self.clusters_missing_data();
            shown.sort_by_cached_key(|status| {
                let is_intact = !losses.contains(status.cluster.name.as_str());
                (
                    is_intact,
                    status.cluster.revoked,
                    status.verdict.protected,
                    status.freshness_rank(now),
                )
            });
            shown.truncate(CLUSTERS_SHOWN_MAX);
            shown.reverse();
        }
        for status in shown {
            let newest = match &status.newest {
                Some(backup) => {
                    let committed = LogTime::from_millis(backup.committed_ms);
                    [
                        backup.point.clone(),
                        datetime::local(committed, zone),
                        age_cell(status, committed, now),
                        backup.condition().to_owned(),
                    ]
                }
                None => ["none", "-", "-", "-"].map(str::to_owned),
            };
            let [backup, committed, age, completeness] = newest;
            rows.push([
                status.cluster.name.clone(),
                backup,
                committed,
                age,
                completeness,
                rpo_cell(status, now),
                if status.verdict.protected { "yes" } else { "no" }.to_owned(),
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
    use proto::v1;

    use super::*;
    use crate::views::health_summary::tests::evaluated;

    #[test]
    fn the_backup_age_grows_while_the_log_is_idle() {
        let backup = v1::Point {
            cluster_name: "harbour".to_owned(),
            sequence: 7,
            committed_ms: 1_000_000,
            ..v1::Point::default()
        };
        let cluster = v1::Cluster { name: "harbour".to_owned(), ..v1::Cluster::default() };
        let status = v1::ClusterStatus {
            cluster: Some(cluster),
            newest: Some(backup),
            points: 7,
            ..v1::ClusterStatus::default()
        };
        let view = evaluated(&v1::GetStatusResponse {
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
    fn the_age_names_a_source_that_is_older_than_the_backup() {
        const COMMITTED_MS: u64 = 100_000_000;
        const OLD_MS: u64 = COMMITTED_MS - 11 * 3_600_000;
        for ([app_ms, consul_ms, vault_ms], expected) in [
            ([COMMITTED_MS; 3], "12s"),
            ([COMMITTED_MS, COMMITTED_MS, COMMITTED_MS - 5_000], "12s"),
            ([COMMITTED_MS, COMMITTED_MS, OLD_MS], "12s (vault: 11h)"),
            ([COMMITTED_MS, OLD_MS, OLD_MS], "12s (consul: 11h, vault: 11h)"),
            ([OLD_MS, OLD_MS, 0], "12s (vault: never, app: 11h, +1)"),
        ] {
            let sources = [("app", app_ms), ("consul", consul_ms), ("vault", vault_ms)];
            let sources = sources.map(|(source, last_complete_ms)| v1::SourceFreshness {
                source: source.to_owned(),
                last_complete_ms,
                ..Default::default()
            });
            let protection =
                Some(v1::ClusterProtection { sources: sources.into(), ..Default::default() });
            let cluster = Some(v1::Cluster { protection, ..Default::default() });
            let clusters = vec![v1::ClusterStatus { cluster, ..Default::default() }];
            let view = StatusView::from(&v1::GetStatusResponse { clusters, ..Default::default() });
            let [committed, now] = [COMMITTED_MS, COMMITTED_MS + 12_000].map(LogTime::from_millis);
            assert_eq!(age_cell(&view.clusters[0], committed, now), expected);
        }
    }

    #[test]
    fn a_revoked_cluster_is_shown_as_revoked() {
        let cluster = |name: &str, revoked| v1::ClusterStatus {
            cluster: Some(v1::Cluster { name: name.to_owned(), revoked, ..Default::default() }),
            ..Default::default()
        };
        let of = |clusters| {
            let view = evaluated(&v1::GetStatusResponse { clusters, ..Default::default() });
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
