//! Runs a real Prometheus with the files in `deploy/prometheus`, scraping a fleet on loopback.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::host::ports::Port;
use crate::host::process::Process;
use crate::servers::http_helpers;

const RULES: &str = "strongroom.rules.yml";

/// Checks that `prometheus` and `promtool` are installed.
pub fn available() -> Result<(), String> {
    crate::skip::programs(&["prometheus", "promtool"])
}

/// Returns the directory of the shipped Prometheus files.
pub fn directory() -> PathBuf {
    crate::host::binary::workspace().join("deploy/prometheus")
}

/// Parses one of the shipped YAML files.
pub fn file(name: &str) -> Value {
    let text = std::fs::read_to_string(directory().join(name)).expect(name);
    serde_saphyr::from_str(&text).expect(name)
}

/// Returns the alerting rules as shipped.
pub fn rules() -> Vec<Value> {
    all_rules().into_iter().filter(|rule| rule["alert"].is_string()).collect()
}

/// Returns the recording and alerting rules as shipped.
pub fn all_rules() -> Vec<Value> {
    list(&file(RULES)["groups"]).iter().flat_map(|group| list(&group["rules"])).cloned().collect()
}

/// Returns the elements of a JSON array, or an empty slice if it is absent.
pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The range selector durations to use in rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleRanges {
    /// The shipped durations, so faults accumulate however slowly a test causes them.
    Real,
    /// Five seconds, which simulates that hours have passed since the faults.
    Short,
}

/// Writes the rules with every `for` shortened to one second. Thresholds are unchanged.
fn write_rules(directory: &Path, ranges: RuleRanges) {
    let rules = all_rules().into_iter().map(|mut rule| {
        if rule["alert"].is_string() {
            rule["for"] = "1s".into();
        }
        if ranges == RuleRanges::Short {
            let mut parts = rule["expr"].as_str().expect("an expression").split('[');
            let first = parts.next().unwrap_or_default().to_owned();
            let short = parts.fold(first, |text, part| {
                format!("{text}[5s]{}", part.split_once(']').expect("a range ends").1)
            });
            rule["expr"] = short.into();
        }
        rule
    });
    let groups = json!({"groups": [{"name": "all", "rules": rules.collect::<Vec<_>>()}]});
    std::fs::write(directory.join(RULES), groups.to_string()).expect("a file can be made");
}

/// One series of a query result.
#[derive(Debug, Clone, PartialEq)]
pub struct Series {
    /// Labels, excluding `__name__`.
    pub labels: BTreeMap<String, String>,
    /// The current value.
    pub value: f64,
}

impl Series {
    /// Returns a label's value, or an empty string if it is absent, as in Prometheus.
    pub fn label(&self, name: &str) -> &str {
        self.labels.get(name).map_or("", String::as_str)
    }
}

/// A Prometheus server that runs until it is dropped.
#[derive(Debug)]
pub struct Prometheus {
    port: Port,
    client: reqwest::Client,
    directory: PathBuf,
    process: Process,
}

impl Prometheus {
    /// Starts Prometheus with the shipped config. `targets` returns the addresses for each job.
    /// `labels` are added to every target, as users would configure them.
    pub fn start(directory: &Path, labels: &Value, targets: impl Fn(&str) -> Vec<String>) -> Self {
        std::fs::create_dir_all(directory).expect("a directory can be made");
        let mut config = file("prometheus.yml");
        config["global"] = json!({"scrape_interval": "500ms", "evaluation_interval": "500ms"});
        for job in config["scrape_configs"].as_array_mut().expect("jobs") {
            let targets = targets(job["job_name"].as_str().expect("a name"));
            job["static_configs"] = json!([{"targets": targets, "labels": labels}]);
        }
        // JSON is valid YAML.
        let path = directory.join("prometheus.yml");
        std::fs::write(&path, config.to_string()).expect("a file can be made");
        write_rules(directory, RuleRanges::Short);
        let port = Port::reserve();
        let mut command = Command::new("prometheus");
        command
            .arg(format!("--config.file={}", path.display()))
            .arg(format!("--storage.tsdb.path={}", directory.join("data").display()))
            .arg(format!("--web.listen-address={}", port.address()));
        let process = Process::start("prometheus", &mut command, &directory.join("log"));
        Self { port, client: http_helpers::client(None), directory: directory.to_owned(), process }
    }

    /// Reloads the rules with the given ranges. The initial ranges are short.
    pub fn reload_rules(&mut self, ranges: RuleRanges) {
        write_rules(&self.directory, ranges);
        self.process.signal(Signal::HUP);
    }

    /// Evaluates an instant query and returns the series sorted by labels, or `None` if the server
    /// is not ready. Panics if the query is invalid.
    pub async fn query(&self, expression: &str) -> Option<Vec<Series>> {
        let url = format!("http://{}/api/v1/query", self.port.address());
        let url = reqwest::Url::parse_with_params(&url, [("query", expression)]).expect("a URL");
        let (status, answer) = http_helpers::request_json(self.client.get(url), 10).await?;
        if status == 503 {
            return None;
        }
        assert_eq!(status, 200, "{expression}: {answer}");
        let found = list(&answer["data"]["result"]).iter().map(|series| {
            let mut labels: BTreeMap<String, String> =
                serde_json::from_value(series["metric"].clone()).expect("labels");
            labels.remove("__name__");
            let value = series["value"][1].as_str().and_then(|value| value.parse().ok());
            Series { labels, value: value.expect("a number") }
        });
        let mut found: Vec<Series> = found.collect();
        found.sort_by(|a, b| a.labels.cmp(&b.labels));
        Some(found)
    }
}
