//! Static checks of `deploy/grafana` and `deploy/prometheus`. `alerts.rs` tests them against a live
//! fleet.

use std::collections::BTreeSet;
use std::process::Command;

use proto::metric::{COMMON, Metric, MetricKind};
use serde_json::{Value, json};
use tests::servers::grafana::{dashboards, panels, queries};
use tests::servers::prometheus::{self, list, rules};
use tests::skip::skip;

/// Metrics that no panel or rule uses, because they are redundant or only for debugging.
const NOT_SHOWN: [&str; 17] = [
    "process_threads",
    "process_virtual_memory_bytes",
    "strongroom_agent_backups_total",
    "strongroom_agent_uploaded_bytes_total",
    "strongroom_audit_head_number",
    "strongroom_audit_segments_total",
    "strongroom_bundles_stored_total",
    "strongroom_newest_point_timestamp_seconds",
    "strongroom_raft_last_log_index",
    "strongroom_raft_leader_changes_total",
    "strongroom_raft_proposals_rejected_total",
    "strongroom_raft_quorum_ack_age_seconds",
    "strongroom_raft_quorum_ack_timestamp_seconds",
    "strongroom_raft_snapshot_age_seconds",
    "strongroom_raft_snapshot_timestamp_seconds",
    "strongroom_snapshot_age_seconds",
    "strongroom_uploads_total",
];

/// The template that starts every `runbook_url`.
const RUNBOOK_BASE: &str =
    "{{ or $externalLabels.strongroom_docs_url `file:///usr/share/doc/strongroom/docs` }}";

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn metrics() -> impl Iterator<Item = &'static Metric> {
    coordinator::telemetry::METRICS.iter().chain(agent::METRICS).chain(COMMON)
}

/// Returns the metrics that an expression uses, or the first unknown name as an error.
fn referenced_metrics(expression: &str) -> Result<BTreeSet<&'static str>, &str> {
    let words = expression.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let ours = words.filter(|word| word.starts_with("strongroom_") || word.starts_with("process_"));
    ours.map(|word| {
        let is_it = |metric: &&Metric| match (metric.kind, word.strip_prefix(metric.name)) {
            (MetricKind::Histogram, end) => matches!(end, Some("_bucket" | "_sum" | "_count")),
            (_, end) => end == Some(""),
        };
        metrics().find(is_it).map(|metric| metric.name).ok_or(word)
    })
    .collect()
}

#[test]
fn dashboards_and_rules_match_exported_metrics() {
    assert_eq!(
        referenced_metrics("1 + strongroom_cluster_pionts{}"),
        Err("strongroom_cluster_pionts")
    );
    let of_rules = prometheus::all_rules().into_iter().map(|rule| text(&rule["expr"]).to_owned());
    let mut left: BTreeSet<_> = metrics().map(|metric| metric.name).collect();
    for expression in queries().into_iter().map(|query| query.expression).chain(of_rules) {
        for name in referenced_metrics(&expression).expect("a metric") {
            left.remove(name);
        }
    }
    assert_eq!(left, NOT_SHOWN.into());
}

#[test]
fn dashboards_have_valid_panels_variables_and_layout() {
    let uids: BTreeSet<_> = dashboards().iter().map(|(_, d)| text(&d["uid"]).to_owned()).collect();
    assert_eq!(uids.len(), 3);
    for (name, dashboard) in dashboards() {
        let variables = list(&dashboard["templating"]["list"]).iter().map(|v| text(&v["name"]));
        let variables: Vec<_> = variables.collect();
        // Grafana's built-in variables start with two underscores.
        for behind in dashboard.to_string().split('$').skip(1) {
            let behind = behind.trim_start_matches('{');
            let word = behind.split(|c: char| !c.is_ascii_lowercase() && c != '_').next();
            let word = word.unwrap_or_default();
            assert!(word.starts_with("__") || variables.contains(&word), "{name}: ${word}");
        }
        for behind in dashboard.to_string().split("\"/d/").skip(1) {
            assert!(
                uids.iter().any(|uid| behind.starts_with(&format!("{uid}?"))),
                "{name}: a link"
            );
        }
        let (mut ids, mut titles, mut cells) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for panel in panels(&dashboard) {
            let place = format!("{name}/{}", text(&panel["title"]));
            assert!(ids.insert(panel["id"].as_u64().expect("an id")), "{place}: its id is taken");
            let [x, y, w, h] = ["x", "y", "w", "h"].map(|k| panel["gridPos"][k].as_u64().expect(k));
            let mut own = (x..x + w).flat_map(|x| (y..y + h).map(move |y| (x, y)));
            assert!(x + w <= 24 && own.all(|cell| cells.insert(cell)), "{place}: no room");
            if panel["type"] == "row" {
                continue;
            }
            assert!(titles.insert(place.clone()), "{place} is there twice");
            assert_eq!(panel["datasource"]["uid"], "${datasource}", "{place}");
            assert_ne!(text(&panel["description"]), "", "{place}");
            assert_ne!(text(&panel["fieldConfig"]["defaults"]["unit"]), "", "{place}");
            let targets = list(&panel["targets"]);
            let letters: BTreeSet<_> = targets.iter().map(|t| text(&t["refId"])).collect();
            assert!(!targets.is_empty() && letters.len() == targets.len(), "{place}");
            // Every selector filters by job, so that two fleets in one Prometheus are never summed.
            for expression in targets.iter().map(|target| text(&target["expr"])) {
                let chosen = expression.matches("{job=").count();
                assert!(chosen > 0 && chosen == expression.matches('{').count(), "{place}");
                if name == "fleet" && expression.contains("member_cluster") {
                    assert!(expression.contains("$cluster_label"), "{place} ignores the filter");
                }
            }
        }
    }
}

#[test]
fn dashboards_rules_have_runbook_test_and_absence_alert() {
    let read = |path: &str| std::fs::read_to_string(tests::host::binary::workspace().join(path));
    let page = read("docs/operations/alerts.md").expect("the page");
    let tested = prometheus::file("strongroom.rules.test.yml");
    let rules = rules();
    let absent = rules.iter().find(|rule| rule["alert"] == "StrongroomMetricsAbsent");
    let looked_for = referenced_metrics(text(&absent.expect("the rule")["expr"])).expect("metrics");
    for rule in &rules {
        let name = text(&rule["alert"]);
        let runbook = format!("docs/operations/alerts.md#{}", name.to_lowercase());
        assert_eq!(rule["annotations"]["runbook"], runbook);
        let url = runbook.replacen("docs", RUNBOOK_BASE, 1);
        assert_eq!(rule["annotations"]["runbook_url"], url);
        assert!(page.contains(&format!("\n## {name}\n")), "{name} has no runbook");
        let cases = list(&tested["tests"]).iter().flat_map(|test| list(&test["alert_rule_test"]));
        let cases = cases.filter(|case| case["alertname"] == name);
        let fires: Vec<_> = cases.map(|case| !list(&case["exp_alerts"]).is_empty()).collect();
        assert!(
            fires.starts_with(&[false, true]) && fires.ends_with(&[false]),
            "{name}: {fires:?}"
        );
        for metric in referenced_metrics(text(&rule["expr"])).expect("metrics") {
            // Scraping agents is optional.
            assert!(
                looked_for.contains(metric) || metric.starts_with("strongroom_agent_"),
                "{metric}"
            );
        }
    }
}

#[tests::second_tier]
fn dashboards_promtool_accepts_config_and_rule_tests() {
    if let Err(reason) = prometheus::available() {
        return skip("dashboards_promtool_accepts_config_and_rule_tests", &reason);
    }
    for words in
        [["check", "config", "prometheus.yml"], ["test", "rules", "strongroom.rules.test.yml"]]
    {
        let done =
            Command::new("promtool").args(words).current_dir(prometheus::directory()).output();
        let done = done.expect("promtool runs");
        let output = [done.stdout, done.stderr].concat();
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&output));
    }
}

#[tests::second_tier]
fn dashboards_show_the_verdict_and_the_oldest_source() {
    if let Err(reason) = prometheus::available() {
        return skip("dashboards_show_the_verdict_and_the_oldest_source", &reason);
    }
    // The queries run at hour 100. Each row has a verdict, an RPO, the last backup and the oldest source.
    let clusters = [("late", 0, 2, 100, 97), ("weekly", 1, 168, 28, 28), ("failing", 0, 0, 99, 99)];
    let series = clusters.into_iter().flat_map(|(cluster, protected, rpo, backup, source)| {
        let metrics = [
            ("protected", "", protected),
            ("points", "", 1),
            ("rpo_seconds", "", rpo * 3600),
            ("drill_passed_timestamp_seconds", "", 90 * 3600),
            ("newest_proved_point_timestamp_seconds", "", backup * 3600),
            ("source_backup_timestamp_seconds", ", source='vault'", source * 3600),
        ];
        metrics.map(|(name, labels, value)| {
            let labels = format!("job='strongroom', member_cluster='{cluster}'{labels}");
            let values = format!("{value}x1");
            json!({"series": format!("strongroom_cluster_{name}{{{labels}}}"), "values": values})
        })
    });
    // `weekly` has lost the label, and `failing` has never had one.
    let labels = [("late", "1x1"), ("weekly", "0x1")].map(|(cluster, values)| {
        let labels =
            format!("job='strongroom', member_cluster='{cluster}', cluster_label='env=prod'");
        json!({"series": format!("strongroom_cluster_label{{{labels}}}"), "values": values})
    });
    let (all, late) = (".*", "{member_cluster='late'}");
    // The bucket is unreachable, and the verdict of `unknown` is missing, as without a leader.
    let others = [
        ("findings_standing", ", kind='bucket-unreachable', severity='critical', peer='1'", 1),
        ("findings", "", 1),
        ("cluster_findings", ", member_cluster='late', severity='critical'", 0),
        ("cluster_unprotected_reasons", ", member_cluster='late', reason='critical-finding'", 1),
        ("bucket_used", "", 1),
        ("bucket_locked_until_timestamp_seconds", "", 124 * 3600),
        ("cluster_revoked", ", member_cluster='unknown'", 0),
        ("cluster_label", ", member_cluster='unknown', cluster_label='env=lab'", 1),
        ("cluster_newest_proved_point_timestamp_seconds", ", member_cluster='unknown'", 95 * 3600),
    ];
    let others = others.map(|(name, labels, value)| {
        let series = format!("strongroom_{name}{{job='strongroom'{labels}}}");
        json!({"series": series, "values": format!("{value}x1")})
    });
    let bucket = "{kind='bucket-unreachable', severity='critical', peer='1'}";
    let cases = [
        ("cluster/Critical findings", 0, all, "{}", 1),
        ("cluster/Findings", 0, all, bucket, 1),
        ("fleet/Reasons for not being protected", 0, all, "{reason='critical-finding'}", 1),
        ("fleet/Critical findings by kind", 0, all, "{kind='bucket-unreachable'}", 1),
        ("fleet/Bucket", 0, all, "{}", 1),
        ("fleet/Object Lock expires in", 0, all, "{}", 24 * 3600),
        ("fleet/Worst backup age", 2, all, "{}", 5 * 3600),
        ("fleet/Clusters", 0, all, "{}", 3),
        ("fleet/Clusters", 0, "env=prod", "{}", 1),
        ("fleet/Not protected", 0, all, "{}", 2),
        ("fleet/Not protected", 0, "env=prod", "{}", 1),
        ("fleet/Worst backup age", 0, all, "{}", 3 * 3600),
        ("fleet/Age of last complete backup", 1, all, "{member_cluster='weekly'}", 72 * 3600),
        ("fleet/Age of last complete backup", 0, "env=prod", late, 3 * 3600),
        ("fleet/All clusters", 0, "env=prod", late, 3 * 3600),
        ("fleet/All clusters", 6, "env=prod", late, 0),
        ("fleet/All clusters", 7, "env=prod", late, 2 * 3600),
        ("fleet/All clusters", 9, "env=prod", late, 10 * 3600),
        ("cluster/Last complete backup", 0, all, "{}", 3 * 3600),
        ("cluster/Age of last complete backup", 2, all, "{}", 2 * 3600),
    ];
    let cases = cases.map(|(place, number, filter, labels, value)| {
        let query = queries().into_iter().filter(|query| query.place == place).nth(number);
        let expression = query.expect(place).expression.replace("$job", "strongroom");
        let (expression, samples) = (
            expression.replace("$member_cluster", "late").replace("$cluster_label", filter),
            json!([{"labels": labels, "value": value}]),
        );
        json!({"expr": expression, "eval_time": "100h", "exp_samples": samples})
    });
    let series: Vec<_> = series.chain(labels).chain(others).collect();
    let test = json!({"interval": "100h", "input_series": series, "promql_expr_test": cases});
    let file = tempfile::NamedTempFile::new().expect("a file");
    let tests = json!({"evaluation_interval": "100h", "tests": [test]});
    std::fs::write(&file, tests.to_string()).expect("written");
    let done = Command::new("promtool").args(["test", "rules"]).arg(file.path()).output();
    let done = done.expect("promtool runs");
    let output = [done.stdout, done.stderr].concat();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&output));
}
