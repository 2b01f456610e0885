//! Loads the Grafana dashboards in `deploy/grafana` and extracts their Prometheus queries.

use serde_json::Value;

use crate::servers::prometheus::list;

/// Returns every dashboard with its file stem. Panics on invalid JSON.
pub fn dashboards() -> Vec<(String, Value)> {
    let files = std::fs::read_dir(crate::host::binary::workspace().join("deploy/grafana"));
    let files = files.expect("a directory").map(|entry| entry.expect("an entry").path());
    let read = files.filter(|path| path.extension().is_some_and(|end| end == "json")).map(|path| {
        let name = path.file_stem().expect("a name").to_string_lossy().into_owned();
        let text = std::fs::read_to_string(&path).expect("a dashboard can be read");
        let dashboard = serde_json::from_str(&text).expect(&name);
        (name, dashboard)
    });
    read.collect()
}

/// Returns a dashboard's panels, including those in collapsed rows.
pub fn panels(dashboard: &Value) -> Vec<&Value> {
    let upper = list(&dashboard["panels"]).iter();
    upper.flat_map(|panel| [panel].into_iter().chain(list(&panel["panels"]))).collect()
}

/// The query of a panel or a variable.
#[derive(Debug, Clone)]
pub struct DashboardQuery {
    /// Location of the query: `DASHBOARD/TITLE` or `DASHBOARD/$VARIABLE`.
    pub place: String,
    /// The PromQL expression, with Grafana variables unexpanded.
    pub expression: String,
    /// Labels that the legend shows or that the table is joined on.
    pub labels: Vec<String>,
}

/// Returns the queries of all dashboards. Panics if a variable's query does not use `label_values`.
pub fn queries() -> Vec<DashboardQuery> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut all = Vec::new();
    for (name, dashboard) in dashboards() {
        for variable in list(&dashboard["templating"]["list"]) {
            if variable["type"] == "query" {
                let query = text(&variable["query"]);
                let inner = query.strip_prefix("label_values(").and_then(|q| q.strip_suffix(')'));
                let (series, label) = inner.and_then(|q| q.rsplit_once(", ")).expect(&query);
                all.push(DashboardQuery {
                    place: format!("{name}/${}", text(&variable["name"])),
                    expression: format!("group by ({label}) ({series})"),
                    labels: vec![label.to_owned()],
                });
            }
        }
        for panel in panels(&dashboard) {
            let joined = panel["transformations"][0]["options"]["byField"].as_str();
            for target in list(&panel["targets"]) {
                let legend = text(&target["legendFormat"]);
                let shown = legend.split("{{").filter_map(|part| Some(part.split_once("}}")?.0));
                all.push(DashboardQuery {
                    place: format!("{name}/{}", text(&panel["title"])),
                    expression: text(&target["expr"]),
                    labels: shown.chain(joined).map(str::to_owned).collect(),
                });
            }
        }
    }
    all
}
