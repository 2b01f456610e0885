//! Random histories of creations, edits, deletions in waves, recreations, restores and cleared
//! findings. A plain list of each backup's objects decides what `--deleted` and `--loss` must restore.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto_types::LogTime;
use serde_json::Value;
use tests::cli::{Cli, CliOutput};
use tests::{Fleet, text};

use super::clusters::SimulatedCluster;
use super::{Objects, is_in, read_objects};
use crate::advice::driver::recommended;
use crate::agent::fixture::CLUSTER_NAME;
use crate::restore::choices::{choices, words};

const NAMESPACES: [&str; 3] = ["shop", "bank", "mail"];
const APPLICATIONS: [&str; 4] = ["api", "db", "jobs", "web"];
const KINDS: [&str; 3] = ["apps/Deployment", "core/ConfigMap", "core/Secret"];
const STEPS: usize = 24;

/// An object that one backup has and the next one lacks, or has blank.
#[derive(Debug, Clone)]
struct Removal {
    path: String,
    value: String,
    /// The number and the commit time of the backup that shows it.
    backup: u64,
    at_ms: u64,
    is_blanked: bool,
    /// Whether the object has had that value again since it last appeared.
    is_undone: bool,
}

struct RandomHistory {
    cluster: SimulatedCluster,
    random: fastrand::Rng,
    hours: u64,
    /// The remaining virtual time, of which a simulation has only so much.
    seconds_left: u64,
    /// The first backup of each loss that was ever seen, and its last one once that cannot change.
    windows: BTreeMap<u64, (u64, Option<u64>)>,
    counts: BTreeMap<&'static str, usize>,
}

fn last_versions<'a>(removals: impl IntoIterator<Item = &'a Removal>) -> Objects {
    removals.into_iter().map(|it| (it.path.clone(), it.value.clone())).collect()
}

impl RandomHistory {
    fn removals(&self) -> Vec<Removal> {
        let (history, mut all) = (&self.cluster.history, Vec::new());
        for (index, [(_, old), (at_ms, new)]) in history.array_windows().enumerate() {
            for (path, value) in old {
                let is_blanked = !value.is_empty() && new.get(path).is_some_and(String::is_empty);
                if is_blanked || !new.contains_key(path) {
                    let mut present =
                        history[index + 1..].iter().rev().map_while(|it| it.1.get(path));
                    let (is_undone, backup) = (present.any(|it| it == value), index as u64 + 2);
                    all.push(Removal {
                        path: path.clone(),
                        value: value.clone(),
                        backup,
                        at_ms: *at_ms,
                        is_blanked,
                        is_undone,
                    });
                }
            }
        }
        all
    }

    fn write(&mut self, path: &str) {
        let value: String = (0..12).map(|_| self.random.lowercase()).collect();
        self.cluster.put(path, &value);
    }

    fn deploy(&mut self, namespace: &str, application: &str) {
        self.cluster.put(&format!("core/Namespace/{namespace}"), "");
        KINDS.iter().for_each(|kind| self.write(&format!("{kind}/{namespace}/{application}")));
    }

    /// Waits for one of these numbers of seconds, or restarts everything an hour later, and backs up.
    async fn wait(&mut self, choices: &[u64]) {
        match choices
            .get(self.random.usize(..=choices.len()))
            .and_then(|it| self.seconds_left.checked_sub(*it))
        {
            Some(left) => {
                tokio::time::sleep(Duration::from_secs(
                    std::mem::replace(&mut self.seconds_left, left) - left,
                ))
                .await
            }
            None => {
                self.hours += 1;
                self.cluster.set_clocks_ahead(self.hours).await;
            }
        }
        self.cluster.back_up().await;
    }

    /// Runs a restore into a new directory, and returns its output and the objects that it wrote.
    async fn restore(&self, arguments: &[&str]) -> (CliOutput, Objects) {
        let (directory, kek, mut objects) =
            (tempfile::tempdir().unwrap(), self.cluster.kek(), Objects::new());
        let to = directory.path().join("objects");
        let restore = ["restore", CLUSTER_NAME, "--kek", text(&kek), "--to", text(&to)];
        let mut command = self.cluster.cli().command(&[&restore, arguments].concat());
        command.env("FAKETIME", format!("+{}h", self.hours));
        let done = Cli::finish(command).await;
        if to.exists() {
            read_objects(&to, &to, &mut objects);
        }
        (done, objects)
    }

    /// Checks `--deleted` for a random window, and returns the objects of its latest group.
    async fn check_deleted(&mut self) -> Objects {
        let since_ms = self.cluster.history[self.random.usize(..self.cluster.history.len())].0;
        let namespace = self.random.choice(NAMESPACES).filter(|_| self.random.bool());
        let mut expected = self.removals();
        expected.retain(|it| {
            it.at_ms >= since_ms
                && !it.is_blanked
                && namespace.is_none_or(|name| is_in(&it.path, name))
        });
        let is_back =
            BTreeMap::from_iter(expected.iter().map(|it| (it.path.clone(), it.is_undone)));
        expected.retain(|it| !it.is_undone && !is_back[&it.path]);
        let groups = Vec::from_iter(
            expected.chunk_by(|a, b| b.at_ms - a.at_ms <= 600_000).map(last_versions),
        );
        let since = client::datetime::rfc3339(LogTime::from_millis(since_ms));
        let selection = Vec::from_iter(namespace.into_iter().flat_map(|name| ["-n", name]));
        let (done, restored) =
            self.restore(&[&["--deleted", "--since", &since], &selection[..]].concat()).await;
        match &groups[..] {
            [] => assert_eq!(done.exit, 5, "{done:?}"),
            [only] => assert_eq!((done.exit, &restored), (0, only), "{done:?}"),
            _ => {
                assert_eq!((done.exit, restored.len()), (2, 0), "{done:?}");
                let offered = choices(&done, "deletion");
                let (all, mut covered) = (last_versions(&expected), BTreeSet::new());
                for (index, choice) in offered.iter().enumerate() {
                    let words = words(choice);
                    let flags =
                        ["--since", "--until", "--include", "--exclude", "--namespace", "-n"];
                    let pairs = words.windows(2).filter(|it| flags.contains(&&*it[0])).flatten();
                    let switches = words
                        .iter()
                        .filter(|it| ["--deleted", "--all-groups"].contains(&it.as_str()));
                    let arguments = Vec::from_iter(switches.chain(pairs).map(String::as_str));
                    let (done, restored) = self.restore(&arguments).await;
                    assert_eq!(done.exit, 0, "{choice} {done:?}");
                    if index + 1 == offered.len() {
                        assert_eq!(restored, all, "{choice} {done:?}");
                        break;
                    }
                    for (path, value) in restored {
                        let was_lost =
                            expected.iter().any(|it| (&it.path, &it.value) == (&path, &value));
                        assert!(was_lost, "{path} is stale or was not lost: {choice} {done:?}");
                        covered.insert(path);
                    }
                }
                // At most ten deletions are offered, and then all together.
                assert!(
                    offered.len() > 10 || covered.iter().eq(all.keys()),
                    "{covered:?} {offered:?}"
                );
                *self.counts.entry("choices").or_default() += 1;
            }
        }
        groups.last().cloned().unwrap_or_default()
    }

    /// Returns the significant losses, and checks that no record has changed its window.
    async fn losses(&mut self) -> Vec<Value> {
        let listed = self.cluster.cli().json(&["finding", "list"]).await;
        let mut losses = listed.as_array().unwrap().clone();
        losses.retain(|it| it["loss"]["routine"] == false && it["loss"]["end_point"].is_u64());
        let now_ms = self.cluster.history.last().unwrap().0;
        for loss in losses.iter().map(|it| &it["loss"]) {
            let [id, start, end] =
                ["id", "last_good_point", "end_point"].map(|it| loss[it].as_u64().unwrap());
            let known = self.windows.entry(id).or_insert((start, None));
            assert_eq!((known.0, known.1.unwrap_or(end)), (start, end), "loss {id} was reused");
            known.1 = (now_ms > self.cluster.history[end as usize - 1].0 + 120_000).then_some(end);
        }
        losses
    }

    /// Checks the command of a loss, and returns the objects that it restores.
    async fn check_loss(&mut self, finding: &Value) -> Objects {
        let [id, end] = ["id", "end_point"].map(|it| finding["loss"][it].as_u64().unwrap());
        let start = finding["held_points"][0].as_u64().unwrap();
        let (done, restored) = self.restore(&["--loss", &id.to_string()]).await;
        let (removals, now) = (self.removals(), self.cluster.objects());
        let is_overwrite = finding["kind"] == "source-mass-overwrite";
        let inside = || {
            removals.iter().filter(|it| {
                (start + 1..=end).contains(&it.backup) && it.is_blanked == is_overwrite
            })
        };
        if done.exit != 0 {
            assert!(done.exit == 5 && finding["severity"] == "info", "{finding} {done:?}");
            return restored;
        }
        let caveats = done.json()["deleted"]["caveats"].clone();
        let named: BTreeSet<&str> =
            caveats.as_array().unwrap().iter().map(|it| it["path"].as_str().unwrap()).collect();
        let last = last_versions(inside());
        for (path, value) in &restored {
            assert!(
                last.get(path) == Some(value) || named.contains(&**path),
                "{path} is stale or was not lost: {finding} {done:?}"
            );
        }
        let is_near =
            |path: &str| restored.keys().any(|it| is_in(path, it.split('/').nth(2).unwrap()));
        let missing = removals
            .iter()
            .filter(|it| it.backup > start && !it.is_blanked && !now.contains_key(&it.path));
        let missing = missing.filter(|it| it.backup <= end || is_near(&it.path));
        let unrestored = inside().filter(|it| !it.is_undone && is_near(&it.path));
        for path in missing.chain(unrestored).map(|it| &it.path) {
            assert!(
                restored.contains_key(path) || named.contains(&**path),
                "{path} is silently omitted: {finding} {done:?}"
            );
        }
        if finding["severity"] == "warning" {
            let command = recommended(finding["remedy"].as_str().unwrap(), "restore");
            let flags = if is_overwrite {
                format!("--loss {id} ")
            } else {
                "--deleted --since ".to_owned()
            };
            assert!(command.contains(&flags), "{finding}");
        }
        *self.counts.entry("losses").or_default() += 1;
        restored
    }

    async fn step(&mut self) {
        let (namespace, application) =
            (self.random.choice(NAMESPACES).unwrap(), self.random.choice(APPLICATIONS).unwrap());
        let objects = self.cluster.objects();
        let mut own = Vec::from_iter(KINDS.map(|kind| format!("{kind}/{namespace}/{application}")));
        own.retain(|path| objects.contains_key(path));
        self.random.shuffle(&mut own);
        let (action, mut restored) = (self.random.usize(..12), Objects::new());
        let blank =
            Vec::from_iter(objects.iter().filter(|it| {
                it.0.contains("/Secret/") && it.1.is_empty() && is_in(it.0, namespace)
            }));
        // The model does not take a deleted Secret back to before it was blanked.
        if matches!(action, 4..=6 | 8) && !blank.is_empty() {
            blank.iter().for_each(|it| self.write(it.0));
            self.cluster.back_up().await;
        }
        match action {
            0 | 1 => self.deploy(namespace, application),
            2 | 3 => own.iter().take(2).for_each(|path| self.write(path)),
            4..=6 => {
                for path in &own[..self.random.usize(..=own.len())] {
                    self.cluster.delete(path);
                    self.wait(&[0, 0, 35, 35, 200]).await;
                }
            }
            7 => own
                .iter()
                .filter(|it| it.contains("/Secret/"))
                .for_each(|it| self.cluster.put(it, "")),
            8 if objects.keys().any(|it| is_in(it, namespace)) => {
                self.cluster.delete_namespace(namespace).await
            }
            9 => restored = self.check_deleted().await,
            _ => {
                let losses = self.losses().await;
                let Some(loss) = self.random.choice(&losses) else { return };
                restored = self.check_loss(loss).await;
                if self.random.bool() {
                    self.cluster
                        .cli()
                        .json(&[
                            "finding",
                            "clear",
                            CLUSTER_NAME,
                            "--loss",
                            &loss["loss"]["id"].to_string(),
                        ])
                        .await;
                }
            }
        }
        for (path, value) in restored {
            self.cluster.put(&format!("core/Namespace/{}", path.split('/').nth(2).unwrap()), "");
            self.cluster.put(&path, &value);
        }
        self.cluster.back_up().await;
        self.wait(&[0, 0, 130]).await;
        self.losses().await;
    }
}

/// `STRONGROOM_HISTORIES` sets the number of seeds.
#[tests::second_tier]
fn random_deletions_are_restored_completely_or_named() {
    let (first, count) = (
        tests::seed::seed(),
        std::env::var("STRONGROOM_HISTORIES").map_or(3, |it| it.parse().unwrap()),
    );
    (first..first + count)
        .for_each(|seed| tests::sim::scenario::run(move || Box::pin(check_history(seed))));
}

async fn check_history(seed: u64) {
    println!("seed {seed}");
    let (cluster, random) = (
        SimulatedCluster::start(Fleet::start_single().await).await,
        fastrand::Rng::with_seed(seed),
    );
    let (windows, counts) = Default::default();
    let mut history =
        RandomHistory { cluster, random, hours: 0, seconds_left: 1200, windows, counts };
    // These keep the proportional rules out of the way.
    (0..40).for_each(|number| history.deploy("other", &format!("app{number}")));
    NAMESPACES.iter().for_each(|name| APPLICATIONS.iter().for_each(|it| history.deploy(name, it)));
    history.cluster.back_up().await;
    for _ in 0..STEPS {
        history.step().await;
    }
    history.check_deleted().await;
    for loss in history.losses().await {
        history.check_loss(&loss).await;
    }
    println!("seed {seed} passed: {:?}", history.counts);
}
