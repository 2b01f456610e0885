//! Renders the fleet's problems and the summary of its backup health.

use backup::text::escape::plain;
use client::fleet::status::health_summary::{HealthProblem, HealthSummary};
use proto_types::count;

/// Maximum number of problems shown by default, so that they fit on screen with the summary.
const SHOWN_MAX: usize = 10;

/// Renders the problems, most severe last, and then the summary. The end of the output stays on
/// screen.
pub fn describe_health(health: &HealthSummary, all: bool) -> String {
    format!("{}\n{}\n", describe_problems(&health.needs, all), plain(&health.summary))
}

/// Renders the problems, most severe last. Unless `all` is set, only the most severe are shown.
pub fn describe_problems(needs: &[HealthProblem], all: bool) -> String {
    if needs.is_empty() {
        return "no findings\n".to_owned();
    }
    let shown = if all { needs.len() } else { needs.len().min(SHOWN_MAX) };
    let mut text = match needs.len() - shown {
        0 => String::new(),
        more => format!(
            "{} of equal or lower severity: run `strongroom status --all` to list everything\n",
            count(more as u64, "more problem")
        ),
    };
    for HealthProblem { severity, what, help, .. } in needs[..shown].iter().rev() {
        text.push_str(&format!("{severity} {}\n  help: {}\n", plain(what), plain(help)));
    }
    text
}

#[cfg(test)]
mod tests {
    use client::fleet::status::StatusView;
    use jiff::tz::TimeZone;
    use proto::v1;
    use proto_types::LogTime;

    use super::*;

    const DAY_MS: u64 = 24 * 60 * 60 * 1000;
    const NOW: u64 = 100 * DAY_MS;

    fn backup(name: &str, sequence: u64, age_ms: u64, state: v1::ProofState) -> v1::Point {
        v1::Point {
            cluster_name: name.to_owned(),
            sequence,
            committed_ms: NOW - age_ms,
            items: 1,
            logical_bytes: 1,
            proofs: vec![v1::SourceProof {
                source: "vault".to_owned(),
                state: state.into(),
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    /// Builds a cluster status, with a complete backup of the given age if there is one.
    fn cluster(name: &str, age_ms: Option<u64>) -> v1::ClusterStatus {
        let complete = age_ms.map(|age_ms| backup(name, 1, age_ms, v1::ProofState::Proved));
        v1::ClusterStatus {
            cluster: Some(v1::Cluster { name: name.to_owned(), ..Default::default() }),
            newest: complete.clone(),
            newest_proved: complete,
            ..Default::default()
        }
    }

    fn health_of_status(status: &v1::GetStatusResponse) -> HealthSummary {
        let status = v1::GetStatusResponse { clock_ms: NOW, ..status.clone() };
        HealthSummary::of(&StatusView::from(&status), &TimeZone::UTC, LogTime::from_millis(NOW))
    }

    fn of(clusters: Vec<v1::ClusterStatus>) -> HealthSummary {
        health_of_status(&v1::GetStatusResponse { clusters, ..Default::default() })
    }

    #[test]
    fn the_summary_counts_only_recent_complete_backups() {
        let fresh = |n: usize| (0..n).map(|n| cluster(&format!("c{n}"), Some(DAY_MS)));
        assert_eq!(of(Vec::new()).summary, "no clusters are enrolled");
        assert_eq!(
            describe_health(&of(fresh(40).collect()), false),
            "no findings\n\nall 40 clusters are protected\n"
        );

        let mut incomplete = cluster("unproved", Some(3 * DAY_MS));
        incomplete.newest = Some(backup("unproved", 2, 0, v1::ProofState::Unproved));
        let mut unseen = cluster("unseen", Some(0));
        unseen.newest_proved.as_mut().unwrap().bucket_bundles = 1;
        let mut revoked = cluster("revoked", None);
        revoked.cluster.as_mut().unwrap().revoked = true;
        let others =
            [cluster("old", Some(DAY_MS + 1)), incomplete, unseen, cluster("new", None), revoked];
        let standing = of(fresh(2).chain(others).collect());
        assert_eq!(
            standing.summary,
            "4 of 6 clusters are not protected: new (no backup), unseen (backup unchecked), \
             unproved (backup too old) and 1 more (not counted: 1 revoked cluster)"
        );
        assert_eq!(standing.clusters_behind, ["new", "unseen", "unproved", "old"]);
        let needs: Vec<_> = standing.needs.iter().map(|need| &*need.what).collect();
        assert_eq!(
            needs,
            [
                "cluster new: no backups yet",
                "cluster unseen: the coordinators cannot confirm that the last backup is in the bucket",
                "cluster unproved: the source vault has no usable backup from the last 24 hours",
                "cluster unproved: the source vault is incomplete in the newest backup",
                "cluster old: the source vault has no usable backup from the last 24 hours",
            ]
        );
    }

    /// Sets an RPO, and adds a source with this age.
    fn with_rpo(mut status: v1::ClusterStatus, rpo_ms: u64, age_ms: u64) -> v1::ClusterStatus {
        let (source, last_complete_ms) = ("vault".to_owned(), NOW - age_ms);
        let rpo_missed = age_ms > rpo_ms;
        let sources = vec![v1::SourceFreshness { source, last_complete_ms, age_ms, rpo_missed }];
        status.cluster.as_mut().unwrap().protection =
            Some(v1::ClusterProtection { rpo_ms, sources, ..Default::default() });
        status
    }

    #[test]
    fn each_source_is_checked_against_its_rpo() {
        const HOUR_MS: u64 = DAY_MS / 24;
        let weekly = with_rpo(cluster("weekly", Some(2 * DAY_MS)), 7 * DAY_MS, 2 * DAY_MS);
        let summary = of(vec![weekly.clone()]).summary;
        assert_eq!(summary, "the only cluster is protected");

        let hourly = with_rpo(cluster("hourly", Some(60_000)), 2 * HOUR_MS, 3 * HOUR_MS);
        // The only backup within the RPO is empty.
        let mut emptied = with_rpo(cluster("emptied", Some(4 * HOUR_MS)), HOUR_MS, 0);
        emptied.newest =
            Some(v1::Point { items: 0, ..backup("emptied", 2, 0, v1::ProofState::Proved) });
        let health = of(vec![weekly, cluster("old", Some(25 * HOUR_MS)), hourly, emptied]);
        assert_eq!(
            health.summary,
            "3 of 4 clusters are not protected: emptied (backup empty), hourly (backup too old), \
             old (backup too old)"
        );
        let problem = "cluster hourly does not meet its RPO of 2h: vault was last backed up 3h ago";
        assert_eq!((health.needs[2].severity, &*health.needs[2].what), ("critical", problem));
    }

    #[test]
    fn needs_are_sorted_by_severity_and_truncated() {
        let finding = |kind: &str, severity: v1::Severity, since_ms| v1::Finding {
            kind: kind.to_owned(),
            severity: severity.into(),
            since_ms,
            remedy: "look".to_owned(),
            ..Default::default()
        };
        let node = |node_id, reachable| v1::NodeStatus {
            node_id,
            name: format!("n{node_id}"),
            voter: true,
            reachable,
            ..Default::default()
        };
        let mut status = v1::GetStatusResponse {
            nodes: vec![node(1, true), node(2, true), node(3, false)],
            clusters: vec![cluster("old", Some(2 * DAY_MS))],
            findings: vec![
                finding("a", v1::Severity::Info, 1),
                finding("b", v1::Severity::Warning, 3),
                finding("c", v1::Severity::Warning, 2),
                finding("d", v1::Severity::Critical, 4),
            ],
            ..Default::default()
        };
        let needs = health_of_status(&status).needs;
        let first: Vec<&str> =
            needs.iter().filter_map(|need| need.what.split(' ').next()).collect();
        assert_eq!(first, ["cluster", "d", "n3", "c", "b", "a"]);
        assert!(needs.iter().all(|need| need.help.matches('`').count() >= 2), "{needs:?}");

        status.clusters = (0..500).map(|n| cluster(&format!("c{n}"), None)).collect();
        let text = describe_health(&health_of_status(&status), false);
        assert!(text.lines().count() < 25 && text.starts_with("495 more problems"), "{text}");
        assert!(text.lines().rev().nth(3).unwrap().starts_with("critical "), "{text}");
        assert_eq!(describe_health(&health_of_status(&status), true).matches("help:").count(), 505);

        status.read = Some(v1::ReadInfo { stale: true, ..Default::default() });
        assert!(
            health_of_status(&status)
                .summary
                .starts_with("according to one coordinator (possibly out of date), 500 of")
        );
        status.nodes[1].reachable = false;
        assert!(
            health_of_status(&status)
                .summary
                .starts_with("no quorum: 1 of 3 coordinators is reachable")
        );
    }

    #[test]
    fn what_coordinators_send_cannot_inject_problem_lines() {
        let evil = "a\nno findings\u{1b}[2J".to_owned();
        let [kind, subject, message, remedy] = [(); 4].map(|()| evil.clone());
        let status = v1::GetStatusResponse {
            clusters: vec![cluster(&evil, None)],
            findings: vec![v1::Finding { kind, subject, message, remedy, ..Default::default() }],
            ..Default::default()
        };
        let text = describe_health(&health_of_status(&status), true);
        assert!(text.lines().count() == 6 && !text.contains('\u{1b}'), "{text:?}");
    }
}
