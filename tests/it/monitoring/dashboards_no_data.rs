//! Checks that a Grafana tile without data is never green or blank. Grafana gives such a tile the
//! color of its lowest threshold unless a value mapping matches `null`.

use serde_json::{Value, json};
use tests::cli::TableTestFailures;
use tests::servers::grafana::{dashboards, panels, queries};
use tests::servers::prometheus::{self, list};

const NO_DATA_COLORS: [&str; 2] = ["#6e6e6e", "red"];

fn check_mappings(place: &str, mappings: &Value) -> Result<(), String> {
    let matches_null = |mapping: &&Value| {
        mapping["type"] == "special" && mapping["options"]["match"] == "null+nan"
    };
    let mapping = list(mappings).iter().find(matches_null);
    let result =
        &mapping.ok_or(format!("{place}: no mapping for null and NaN"))?["options"]["result"];
    let has_text = result["text"].as_str().is_some_and(|text| text.ends_with("no data"));
    let has_color = NO_DATA_COLORS.iter().any(|color| result["color"] == *color);
    (has_text && has_color).then_some(()).ok_or(format!("{place}: shows {result} without data"))
}

/// A tile that shows the name of a series ignores mapped text, so its query must always return a series.
fn check_fallback_series(place: &str, target: &Value) -> Result<(), String> {
    let label = target["legendFormat"].as_str().unwrap_or_default().trim_matches(['{', '}']);
    let fallback = format!(" or on () label_replace(vector(0), \"{label}\", \"no ");
    let has_fallback = target["expr"].as_str().is_some_and(|query| query.contains(&fallback));
    has_fallback.then_some(()).ok_or(format!("{place}: blank without data"))
}

#[test]
fn dashboards_without_data_are_never_green_or_blank() {
    let mut problems = TableTestFailures::default();
    for (name, dashboard) in dashboards() {
        for panel in panels(&dashboard) {
            let place = format!("{name}/{}", panel["title"]);
            let defaults = &panel["fieldConfig"]["defaults"];
            match panel["type"].as_str().expect("a type") {
                "row" | "timeseries" => {}
                "table" => {
                    assert!(
                        defaults["custom"]["cellOptions"].is_null(),
                        "{place}: colors every cell"
                    );
                    for column in list(&panel["fieldConfig"]["overrides"]) {
                        let properties = list(&column["properties"]);
                        let property = |id: &str| properties.iter().find(|found| found["id"] == id);
                        if property("custom.cellOptions").is_some() {
                            let mappings =
                                property("mappings").map_or(&Value::Null, |found| &found["value"]);
                            let place = format!("{place}/{}", column["matcher"]["options"]);
                            problems.record(check_mappings(&place, mappings));
                        }
                    }
                }
                _ => {
                    problems.record(check_mappings(&place, &defaults["mappings"]));
                    let empty = defaults["noValue"].as_str().unwrap_or("no data");
                    assert!(empty.ends_with("no data"), "{place}: shows {empty:?} without data");
                    let lowest_color = &defaults["thresholds"]["steps"][0]["color"];
                    for target in list(&panel["targets"]) {
                        let has_default =
                            target["expr"].as_str().is_some_and(|q| q.contains("vector("));
                        assert!(
                            !has_default || lowest_color != "green",
                            "{place}: its default is green"
                        );
                        if panel["options"]["textMode"] == "name" {
                            problems.record(check_fallback_series(&place, target));
                        }
                    }
                }
            }
        }
    }
    problems.assert_none();
}

#[tests::second_tier]
fn dashboards_report_no_problems_only_while_coordinators_answer() {
    if let Err(reason) = prometheus::available() {
        let test = "dashboards_report_no_problems_only_while_coordinators_answer";
        return tests::skip::skip(test, &reason);
    }
    // The fleet is healthy in minute 0, has no leader in minute 1, and is down in minute 2.
    let series = json!([
        {"series": "strongroom_raft_has_leader{job='sr', instance='a'}", "values": "1 0 stale"},
        {"series": "strongroom_cluster_protected{job='sr', member_cluster='c'}", "values": "1 NaN stale"},
    ]);
    let mut cases = Vec::new();
    for (place, labels) in [
        ("fleet/Reasons for not being protected", "{reason='no reasons'}"),
        ("fleet/Critical findings by kind", "{kind='no findings'}"),
        ("cluster/Reasons for not being protected", "{reason='no reasons'}"),
    ] {
        let query = queries().into_iter().find(|it| it.place == place).expect(place).expression;
        let query = query.replace("$job", "sr").replace("$member_cluster", "c");
        let healthy = json!([{"labels": labels, "value": 0}]);
        for (time, samples) in [("0m", healthy), ("1m", json!([])), ("2m", json!([]))] {
            let expression = query.replace("$cluster_label", ".*");
            cases.push(json!({"expr": expression, "eval_time": time, "exp_samples": samples}));
        }
    }
    let tests =
        json!({"tests": [{"interval": "1m", "input_series": series, "promql_expr_test": cases}]});
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, tests.to_string()).expect("written");
    let mut promtool = std::process::Command::new("promtool");
    let done = promtool.args(["test", "rules"]).arg(file.path()).output().expect("promtool runs");
    assert!(done.status.success(), "{done:?}");
}
