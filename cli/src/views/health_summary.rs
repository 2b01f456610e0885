//! Renders the fleet's problems and the summary of its backup health.

use backup::text::escape::plain;
use client::fleet::status::health_summary::{HealthProblem, HealthSummary};
use client::fleet::status::problem_ranking::{grouped, ranked, split_shown};
use client::name_list::first_names;
use proto_types::count;

/// Maximum number of problems shown by default, so that they fit on screen with the summary.
/// Shared causes and losses are always shown.
const SHOWN_MAX: usize = 10;

/// Renders the problems, most urgent last, and then the summary. The end of the output stays on
/// screen.
pub fn describe_health(health: &HealthSummary, all: bool) -> String {
    format!("{}\n{}\n", describe_problems(&health.needs, all), plain(&health.summary))
}

/// Renders the problems, most urgent last. Unless `all` is set, many problems are grouped by kind, and
/// only the most urgent are shown.
pub fn describe_problems(needs: &[HealthProblem], all: bool) -> String {
    if needs.is_empty() {
        return "no findings\n".to_owned();
    }
    let (shown, rest) = match all || needs.len() <= SHOWN_MAX {
        true => (ranked(needs).into_iter().map(|it| vec![it]).collect(), Vec::new()),
        false => split_shown(grouped(needs), |group| group[0].rank, SHOWN_MAX, usize::MAX),
    };
    let mut text = match rest.iter().map(Vec::len).sum::<usize>() {
        0 => String::new(),
        more => format!(
            "{}: run `strongroom status --all` to list everything\n",
            count(more as u64, "more problem")
        ),
    };
    for group in shown.iter().rev() {
        let HealthProblem { severity, what, help, .. } = group[0];
        text.push_str(&format!("{severity} {}\n", plain(what)));
        let names = Vec::from_iter(group[1..].iter().filter_map(|it| it.cluster().map(plain)));
        let others = |noun| count(group.len() as u64 - 1, noun);
        if !names.is_empty() {
            text += &format!("  also in {}: {}\n", others("other cluster"), first_names(&names));
        } else if group.len() > 1 {
            text += &format!("  also on {}\n", others("other coordinator"));
        }
        text.push_str(&format!("  help: {}\n", plain(help)));
    }
    text
}

#[cfg(test)]
pub(super) mod tests {
    use client::fleet::status::StatusView;
    use jiff::tz::TimeZone;
    use proto::v1;
    use proto_types::verdict::{
        BackupFacts, ClusterFacts, FindingFacts, SourceFacts, StatusOnlyFacts, evaluate,
    };
    use proto_types::{LogTime, Sequence, Severity};

    use super::*;
    use crate::views::StatusText;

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
                source: "secrets".to_owned(),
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
        let sources = backup.proofs.iter();
        BackupFacts {
            sequence: Sequence::new(backup.sequence),
            committed: LogTime::from_millis(backup.committed_ms),
            is_empty: backup.items == 0 || backup.logical_bytes == 0,
            sources: sources
                .map(|it| (&*it.source, it.state() == v1::ProofState::Proved))
                .collect(),
        }
    }

    /// Returns the view of a status, with the verdicts that a coordinator would add.
    pub(crate) fn evaluated(status: &v1::GetStatusResponse) -> StatusView {
        let now = LogTime::from_millis(status.clock_ms.max(status.log_time_ms));
        let of_fleet = status.findings.iter().filter(|it| it.cluster_name.is_empty());
        let critical = of_fleet.filter(|it| it.severity() == v1::Severity::Critical);
        let mut fleet_findings: Vec<&str> = critical.map(|it| &*it.kind).collect();
        fleet_findings.sort_unstable();
        fleet_findings.dedup();
        let mut complete = status.clone();
        for (row, given) in complete.clusters.iter_mut().zip(&status.clusters) {
            let cluster = given.cluster.as_ref().unwrap();
            let own = status.findings.iter().filter(|it| it.cluster_name == cluster.name);
            let sources = cluster.protection.iter().flat_map(|it| &it.sources);
            let sources = sources.map(|it| SourceFacts {
                name: &it.source,
                since: LogTime::from_millis(it.last_complete_ms),
                is_backed_up: true,
                is_failing: false,
            });
            let is_unchecked = given.newest_proved.as_ref().is_some_and(|it| it.bucket_bundles > 0);
            let facts = ClusterFacts {
                name: &cluster.name,
                is_revoked: cluster.revoked,
                runs_tasks: cluster.protection.is_some(),
                rpo_ms: cluster.protection.as_ref().map(|it| it.rpo_ms),
                sources: sources.collect(),
                findings: own.map(finding_facts).collect(),
                fleet_findings: &fleet_findings,
                status_only: StatusOnlyFacts { is_unchecked, ..StatusOnlyFacts::default() },
                ..ClusterFacts::default()
            };
            let backups = given.newest.iter().chain(&given.newest_proved).map(backup_facts);
            let evaluation = evaluate(&facts, backups, |_| false, now);
            row.verdict = Some(evaluation.verdict.into());
            if let Some(protection) = row.cluster.as_mut().and_then(|it| it.protection.as_mut()) {
                protection.sources = evaluation.sources.into_iter().map(Into::into).collect();
            }
        }
        StatusView::from(&complete)
    }

    fn health_of_status(status: &v1::GetStatusResponse) -> HealthSummary {
        let status = v1::GetStatusResponse { clock_ms: NOW, ..status.clone() };
        HealthSummary::of(&evaluated(&status), &TimeZone::UTC, LogTime::from_millis(NOW))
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
            "4 of 6 clusters are not protected: backup too old (2), backup unchecked (1), no backup \
             (1) (not counted: 1 revoked cluster)"
        );
        assert_eq!(standing.clusters_behind, ["new", "unseen", "unproved", "old"]);
        let needs: Vec<_> = standing.needs.iter().map(|need| &*need.what).collect();
        assert_eq!(
            needs,
            [
                "cluster new: no backups yet",
                "cluster unseen: the coordinators cannot confirm that the last backup is in the bucket",
                "cluster unproved: the source secrets has no usable backup from the last 24 hours",
                "cluster unproved: the source secrets is incomplete in the newest backup",
                "cluster old: the source secrets has no usable backup from the last 24 hours",
            ]
        );
    }

    /// Sets an RPO, and adds a source with this age.
    fn with_rpo(mut status: v1::ClusterStatus, rpo_ms: u64, age_ms: u64) -> v1::ClusterStatus {
        let (source, last_complete_ms) = ("secrets".to_owned(), NOW - age_ms);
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
        let problem =
            "cluster hourly does not meet its RPO of 2h: secrets was last backed up 3h ago";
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
        assert!(
            text.contains("\n  also in 499 other clusters: c1, c10, c100 and 496 more\n"),
            "{text}"
        );
        assert!(
            text.lines().rev().nth(3).unwrap().starts_with("critical d of the fleet"),
            "{text}"
        );
        assert_eq!(describe_health(&health_of_status(&status), true).matches("help:").count(), 505);

        status.read = Some(v1::ReadInfo { stale: true, ..Default::default() });
        assert!(
            health_of_status(&status)
                .summary
                .starts_with("according to one coordinator (possibly out of date), d: 500 of")
        );
        status.nodes[1].reachable = false;
        assert!(
            health_of_status(&status)
                .summary
                .starts_with("no quorum: 1 of 3 coordinators is reachable")
        );
    }

    fn finding_of(cluster: &str, kind: &str, severity: v1::Severity) -> v1::Finding {
        let (cluster_name, kind) = (cluster.to_owned(), kind.to_owned());
        v1::Finding { cluster_name, kind, severity: severity.into(), ..Default::default() }
    }

    /// Returns 40 protected clusters, the first of which have had a mass deletion, and `new` without a backup.
    fn fleet(losses: usize, new: usize) -> v1::GetStatusResponse {
        let clusters = (0..40 + new).map(|n| cluster(&format!("c{n}"), (n < 40).then_some(0)));
        let findings = (0..losses).map(|n| v1::Finding {
            held_points: vec![1],
            ..finding_of(&format!("c{n}"), "source-mass-deletion", v1::Severity::Warning)
        });
        let (clusters, findings) = (clusters.collect(), findings.collect());
        v1::GetStatusResponse { clusters, findings, clock_ms: NOW, ..Default::default() }
    }

    #[test]
    fn no_number_of_problems_hides_a_loss() {
        let mut status = fleet(12, 109);
        let critical = |n| finding_of("c39", &format!("kind-{n}"), v1::Severity::Critical);
        status.findings.extend((0..20).map(critical));
        let text = describe_health(&health_of_status(&status), false);
        assert_eq!(text.matches("warning source-mass-deletion").count(), 12, "{text}");
        assert!(text.starts_with("20 more problems") && text.contains("in 108 other"), "{text}");
        let summary = "data is missing in 12 clusters, and 110 of 149 clusters are not protected: no \
                       backup (109), critical finding (1)\n";
        assert!(text.ends_with(summary), "{text}");

        let view = evaluated(&fleet(1, 109));
        let table = view.cluster_rows(&TimeZone::UTC, LogTime::from_millis(NOW), false);
        assert!(table.lines().any(|line| line.starts_with("c0 ")), "{table}");
    }

    #[test]
    fn a_loss_is_not_summarized_as_protected() {
        let health = health_of_status(&fleet(1, 0));
        assert_eq!(health.headline, "data is missing in c0");
        assert_eq!(health.details(), "the last good backup is held, and backups are up to date");
    }

    #[test]
    fn a_bucket_outage_leads_and_is_listed_once() {
        let mut status = fleet(1, 109);
        for backup in status.clusters.iter_mut().filter_map(|it| it.newest_proved.as_mut()) {
            backup.bucket_bundles = 1;
        }
        let of_fleet = |kind| finding_of("", kind, v1::Severity::Critical);
        status.findings.push(of_fleet("snapshot-stale"));
        let outage = |node_id| v1::Finding { node_id, ..of_fleet("bucket-unreachable") };
        status.findings.extend([1, 2, 3].map(outage));
        let health = health_of_status(&status);
        let headline = "bucket unreachable: 149 of 149 clusters are not protected";
        assert_eq!(health.summary, format!("{headline}, and data is missing in c0"));
        let groups = grouped(&health.needs).into_iter().map(|it| (&*it[0].label, it.len()));
        assert_eq!(
            groups.collect::<Vec<_>>(),
            [
                ("bucket unreachable", 3),
                ("snapshot stale", 1),
                ("data missing", 1),
                ("no backup", 109)
            ]
        );
        assert!(describe_health(&health, false).contains("also on 2 other coordinators"));

        // A user with a cluster limit gets the verdicts, but not the fleet's findings.
        let mut limited = evaluated(&status);
        limited.findings.clear();
        let health = HealthSummary::of(&limited, &TimeZone::UTC, LogTime::from_millis(NOW));
        assert_eq!(health.summary, headline);
    }

    #[test]
    fn an_unchecked_backup_has_not_missed_its_rpo() {
        let mut status = fleet(0, 0);
        status.clusters = vec![with_rpo(cluster("unseen", Some(0)), DAY_MS, 0)];
        status.clusters[0].newest_proved.as_mut().unwrap().bucket_bundles = 1;
        let now = LogTime::from_millis(NOW);
        let table = evaluated(&status).cluster_rows(&TimeZone::UTC, now, false);
        assert!(table.contains("1d unknown"), "{table}");
    }

    #[test]
    fn a_group_counts_each_cluster_once() {
        let mut status = fleet(0, 0);
        let unreadable = |name| finding_of(name, "source-unreadable", v1::Severity::Warning);
        status.findings = ["c0", "c1", "c1", "c2", "", ""].map(unreadable).into();
        let needs = health_of_status(&status).needs;
        assert_eq!(Vec::from_iter(grouped(&needs).iter().map(Vec::len)), [3, 1, 1, 1]);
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
