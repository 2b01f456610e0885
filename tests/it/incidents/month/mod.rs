//! A month in the life of one cluster, with default thresholds and no finding ever cleared.
//!
//! Ordinary life must send no notification. Each accident must send one, whose command restores
//! exactly the lost items, days later and after retention has run.

mod clusters;
mod random_history;
mod two_weeks;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tests::wait::until_with_timeout;
use tests::{Fleet, TestFleetSettings, text};

use self::clusters::SimulatedCluster;
use super::installation::recommended;
use crate::agent::fixture::CLUSTER_NAME;
use crate::monitoring::notifications::Receivers;

/// The only settings that differ from the defaults.
const AGENT_SETTINGS: &str =
    "[loss_detection]\ntemporary_namespaces = [\"preview-*\"]\ndisclose_namespaces = true\n";
const APPLICATIONS: [&str; 4] = ["shop", "bank", "mail", "wiki"];
const COMPONENTS: [&str; 6] = ["api", "cache", "db", "jobs", "queue", "web"];
const DEADLINE: Duration = Duration::from_secs(300);

/// The one value of each object that the test created, by the object's path in a backup.
type Objects = BTreeMap<String, String>;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Accident {
    Deletion,
    Overwrite,
    /// The namespace is deleted, GitOps recreates it with new passwords, and it is deleted again.
    DoubleDeletion,
}

/// A loss that has been notified, and not yet restored.
struct OpenLoss {
    id: String,
    namespace: &'static str,
    lost: Objects,
    command: String,
    last_good: u64,
    due_day: u64,
    /// Whether the user wants this version back in the cluster.
    is_wanted: bool,
}

struct Month {
    cluster: SimulatedCluster,
    receivers: Receivers,
    random: fastrand::Rng,
    objects: Objects,
    losses: Vec<OpenLoss>,
    notified: usize,
    hours: u64,
}

/// Returns the manifest of an object with its value.
fn manifest(path: &str, value: &str) -> Value {
    let parts: Vec<&str> = path.split('/').collect();
    let (group, kind, name) = (parts[0], parts[1], parts[parts.len() - 1]);
    let pod = json!({
        "metadata": {"labels": {"app": name}},
        "spec": {"containers": [{"name": "app", "image": value, "envFrom": [{"secretRef": {"name": name}}]}], "restartPolicy": "Always"},
    });
    let mut object = match kind {
        "Secret" => json!({"data": {"value": STANDARD.encode(value)}}),
        "ConfigMap" => json!({"data": {"value": value}}),
        "Deployment" => {
            json!({"spec": {"selector": {"matchLabels": {"app": name}}, "template": pod}})
        }
        "Job" => {
            json!({"spec": {"template": {"spec": {"containers": pod["spec"]["containers"], "restartPolicy": "Never"}}}})
        }
        _ => json!({}),
    };
    object["apiVersion"] =
        json!(if group == "core" { "v1".to_owned() } else { format!("{group}/v1") });
    object["kind"] = json!(kind);
    object["metadata"] = json!({"name": name, "labels": {"month": "true"}});
    if kind != "Namespace" {
        object["metadata"]["namespace"] = json!(parts[2]);
    }
    object
}

/// Returns the value of an object that the test created.
fn value_of(object: &Value) -> Option<String> {
    object["metadata"]["labels"]["month"].as_str()?;
    let value = match object["kind"].as_str()? {
        "Secret" => {
            return String::from_utf8(STANDARD.decode(object["data"]["value"].as_str()?).ok()?)
                .ok();
        }
        "ConfigMap" => &object["data"]["value"],
        "Deployment" | "Job" => &object["spec"]["template"]["spec"]["containers"][0]["image"],
        _ => return Some(String::new()),
    };
    value.as_str().map(str::to_owned)
}

/// Returns whether an event opens a finding, or confirms a routine one.
fn is_new_finding(event: &Value) -> bool {
    event["type"] == "finding.opened" || event["previous_severity"] == "info"
}

fn is_in(path: &str, namespace: &str) -> bool {
    path.split('/').nth(2) == Some(namespace)
}

/// Reads the objects that a restore wrote to a directory.
fn read_objects(root: &Path, directory: &Path, objects: &mut Objects) {
    for path in std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            read_objects(root, &path, objects);
        } else if let Some(value) =
            value_of(&serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap())
        {
            objects.insert(text(path.strip_prefix(root).unwrap()).to_owned(), value);
        }
    }
}

/// Starts a coordinator with the default policy and a receiver with the default filter.
async fn start_fleet(receivers: &Receivers) -> Fleet {
    receivers.respond_with("ops", 200);
    let extra =
        format!("[[notify]]\nurl = '{}'\n[retention]\ngrace_seconds = 0\n", receivers.url("ops"));
    let mut fleet = Fleet::prepare(TestFleetSettings { extra, ..TestFleetSettings::single() });
    let policy = "policies: [{name: all, clusters: {}, keep: {last: 10, within: 2d, daily: 30}}]";
    std::fs::write(fleet.node(1).directory().join("policy.yaml"), policy).unwrap();
    fleet.node(1).edit_config("[raft]", "policy = \"policy.yaml\"\n[raft]");
    fleet.start_and_wait().await;
    fleet
}

impl Month {
    fn word(&mut self) -> String {
        (0..12).map(|_| self.random.lowercase()).collect()
    }

    fn put(&mut self, path: String) {
        let value = match path.split('/').nth(1) {
            Some("Namespace") => String::new(),
            Some("ConfigMap") => format!("{} {} {}", self.word(), self.word(), self.word()),
            _ => self.word(),
        };
        self.set(path, value);
    }

    fn set(&mut self, path: String, value: String) {
        self.cluster.put(&path, &value);
        self.objects.insert(path, value);
    }

    fn deploy(&mut self, namespace: &str, components: &[&str]) {
        self.put(format!("core/Namespace/{namespace}"));
        for name in components {
            for kind in ["core/ConfigMap", "core/Secret", "apps/Deployment"] {
                self.put(format!("{kind}/{namespace}/{name}"));
            }
        }
    }

    /// Deletes a namespace, and returns its objects.
    async fn delete_namespace(&mut self, name: &str) -> Objects {
        self.cluster.delete_namespace(name).await;
        self.objects.extract_if(.., |path, _| is_in(path, name)).collect()
    }

    async fn skip_hours(&mut self, hours: u64) {
        self.hours += hours;
        self.cluster.set_clocks_ahead(self.hours).await;
        // Without a log entry in between, two jumps would count as one.
        self.cluster.back_up().await;
    }

    async fn ordinary_day(&mut self, day: u64) {
        for namespace in APPLICATIONS {
            let [rolled_out, rotated] = [(); 2].map(|()| self.random.choice(COMPONENTS).unwrap());
            // A password that is rotated after an overwrite is a new value, which the restore replaces.
            let is_overwritten = self.losses.iter().any(|loss| loss.namespace == namespace);
            if self.objects.contains_key(&format!("core/Namespace/{namespace}")) {
                self.put(format!("apps/Deployment/{namespace}/{rolled_out}"));
                if !is_overwritten && self.random.bool() {
                    self.put(format!("core/Secret/{namespace}/{rotated}"));
                }
            }
        }
        self.cluster.back_up().await;

        let (run, preview) = (format!("ci-{}", self.word()), format!("preview-{}", self.word()));
        let size = self.random.usize(2..=COMPONENTS.len());
        self.deploy(&run, &COMPONENTS[..size]);
        let jobs: Vec<String> = (0..6).map(|_| self.word()).collect();
        let jobs = jobs
            .iter()
            .flat_map(|it| ["batch/Job", "core/Secret"].map(|kind| format!("{kind}/runners/{it}")));
        let jobs: Vec<String> = jobs.collect();
        for path in &jobs {
            self.put(path.clone());
        }
        self.cluster.back_up().await;
        self.delete_namespace(&run).await;
        for path in &jobs {
            self.cluster.delete(path);
            self.objects.remove(path);
        }
        self.cluster.back_up().await;

        if day.is_multiple_of(2) {
            let earlier =
                self.objects.keys().find_map(|it| it.strip_prefix("core/Namespace/preview-"));
            if let Some(earlier) = earlier.map(|it| format!("preview-{it}")) {
                self.delete_namespace(&earlier).await;
            }
            self.deploy(&preview, &COMPONENTS[..3]);
            self.cluster.back_up().await;
        }
    }

    /// Returns the cluster's messages that report a problem, each as its events.
    fn openings(&self) -> Vec<Vec<Value>> {
        let is_opening = |event: &Value| {
            event["cluster"] == CLUSTER_NAME
                && (is_new_finding(event) || event["type"] == "cluster.unprotected")
        };
        let messages = self.receivers.messages("ops").into_iter();
        messages.filter(|events| events.iter().any(is_opening)).collect()
    }

    async fn lose(
        &mut self,
        namespace: &'static str,
        accident: Accident,
        due_day: u64,
        is_wanted: bool,
    ) {
        let last_good = self.cluster.back_up().await;
        let (lost, expected) = if accident == Accident::Overwrite {
            let is_data = |path: &String| path.contains("/Secret/") || path.contains("/ConfigMap/");
            let mut lost = self.objects.clone();
            lost.retain(|path, _| is_in(path, namespace) && is_data(path));
            for path in lost.keys() {
                self.set(path.clone(), String::new());
            }
            self.cluster.back_up().await;
            self.skip_hours(1).await;
            (lost, format!("in namespace {namespace} were blanked at "))
        } else {
            (
                self.delete_namespace(namespace).await,
                format!(": namespace {namespace} was deleted at "),
            )
        };
        self.cluster.back_up().await;
        let next = async || self.openings().get(self.notified).cloned();
        let events = until_with_timeout(DEADLINE, "the accident is notified", next).await;
        self.notified += 1;
        let opened: Vec<&Value> = events
            .iter()
            .filter(|it| is_new_finding(it) && it["cluster"] == CLUSTER_NAME)
            .collect();
        let [event] = opened[..] else { panic!("{accident:?} in {namespace}: {events:#?}") };
        let summary = event["details"]["summary"].as_str().unwrap();
        assert!(summary.starts_with(CLUSTER_NAME) && summary.contains(&expected), "{event}");
        assert_eq!(event["severity"], "critical");
        let status = self.cluster.cli().json(&["status"]).await;
        let is_protected = status["clusters"][0]["verdict"]["protected"] == true;
        let has_overwrite = self.losses.iter().any(|it| it.command.ends_with("overwrite"));
        assert_eq!(is_protected, accident != Accident::Overwrite && !has_overwrite, "{status}");
        assert_eq!(status["clusters_with_loss"], json!([CLUSTER_NAME]));
        let remedy = event["details"]["remedy"].as_str().unwrap();
        let id = recommended(remedy, "finding clear").rsplit(' ').next().unwrap().to_owned();
        let command = recommended(remedy, "restore");
        self.losses.push(OpenLoss { id, namespace, lost, command, last_good, due_day, is_wanted });
    }

    async fn accident(&mut self, accident: Accident, due_day: u64) {
        let mut intact = APPLICATIONS.to_vec();
        intact.retain(|name| self.losses.iter().all(|loss| loss.namespace != *name));
        let namespace = self.random.choice(intact).unwrap();
        self.lose(namespace, accident, due_day, true).await;
        if accident == Accident::DoubleDeletion {
            self.skip_hours(1).await;
            self.deploy(namespace, &COMPONENTS[..4]);
            self.lose(namespace, accident, due_day, false).await;
        }
    }

    async fn restore(&mut self, loss: OpenLoss) {
        let (cli, name, kek) = (self.cluster.cli(), CLUSTER_NAME.to_owned(), self.cluster.kek());
        until_with_timeout(DEADLINE, "retention has pruned backups since the loss", async || {
            let list = cli.json(&["backup", "list", &name, "--limit", "0"]).await;
            let numbers =
                list.as_array().unwrap().iter().map(|it| it["sequence"].as_u64().unwrap());
            let later: Vec<u64> = numbers.filter(|it| *it > loss.last_good).collect();
            (later[0] - loss.last_good > later.len() as u64).then_some(())
        })
        .await;
        let restore = async |words: &[&str]| {
            let to = tempfile::tempdir().unwrap();
            let target = to.path().join("objects");
            let directory = ["--to", text(&target), "--kek", text(&kek)];
            cli.json(&[words, &directory[..]].concat()).await;
            let mut restored = Objects::new();
            read_objects(&target, &target, &mut restored);
            restored
        };
        let restored = restore(&["restore", CLUSTER_NAME, "--loss", loss.id.as_str()]).await;
        assert_eq!(restored, loss.lost, "loss {}", loss.id);
        // A period also has the other deletions of the pruned backups, and omits the restored items.
        let words = loss.command.split(' ').skip(1).take_while(|it| *it != "--to-kubernetes");
        let advised = restore(&Vec::from_iter(words)).await;
        for (path, value) in &loss.lost {
            let found = advised.get(path).or(self.objects.get(path));
            assert_eq!(found, Some(value), "{path}: {}", loss.command);
        }
        if loss.is_wanted {
            restored.iter().for_each(|(path, value)| self.cluster.put(path, value));
            self.objects.extend(restored);
            self.cluster.back_up().await;
        }
    }

    async fn run(
        cluster: SimulatedCluster,
        receivers: Receivers,
        seed: u64,
        days: u64,
        accidents: &[(u64, Accident)],
    ) {
        let (random, objects) = (fastrand::Rng::with_seed(seed), Objects::new());
        let mut month =
            Self { cluster, receivers, random, objects, losses: Vec::new(), notified: 0, hours: 0 };
        for namespace in APPLICATIONS {
            month.deploy(namespace, &COMPONENTS);
        }
        month.deploy("runners", &[]);
        month.cluster.back_up().await;
        for day in 1..=days {
            // A stopped fleet accepts a jump of less than a day.
            month.skip_hours(22).await;
            month.ordinary_day(day).await;
            let due: Vec<OpenLoss> = month.losses.extract_if(.., |it| it.due_day == day).collect();
            for loss in due {
                month.restore(loss).await;
            }
            month.skip_hours(2).await;
            for (_, accident) in accidents.iter().filter(|it| it.0 == day) {
                month.accident(*accident, day + 4).await;
            }
        }
        assert!(month.losses.is_empty());
        // The last accident is notified after any false alarm before it.
        month.accident(Accident::Deletion, days).await;
        assert_eq!(month.openings().len(), month.notified, "seed {seed}: {:#?}", month.openings());

        let findings = month.cluster.cli().json(&["finding", "list"]).await;
        let findings = findings.as_array().unwrap().iter().filter(|it| it["loss"].is_object());
        let (routine, real): (Vec<&Value>, Vec<_>) =
            findings.partition(|it| it["loss"]["routine"] == true);
        assert!(!routine.is_empty() && routine.iter().all(|it| it["severity"] == "info"));
        let open = real.iter().filter(|it| it["severity"] == "warning").count();
        // Restoring a namespace from before both of its deletions ends both.
        assert_eq!((real.len(), open), (month.notified, 1), "{real:#?}");
    }
}

#[tests::simulated(second_tier)]
async fn month_in_the_life_notifies_and_undoes_only_accidents() {
    use Accident::{Deletion, DoubleDeletion, Overwrite};
    let seed = tests::seed::seed();
    let mut random = fastrand::Rng::with_seed(seed);
    let mut kinds = [Deletion, Deletion, Overwrite, Overwrite, DoubleDeletion, Deletion];
    random.shuffle(&mut kinds);
    let accidents =
        kinds.into_iter().zip(0..).map(|(kind, slot)| (2 + 4 * slot + random.u64(..4), kind));
    let accidents: Vec<_> = accidents.collect();
    let receivers = Receivers::start().await;
    let cluster = SimulatedCluster::start(start_fleet(&receivers).await).await;
    Month::run(cluster, receivers, seed, 30, &accidents).await;
}
