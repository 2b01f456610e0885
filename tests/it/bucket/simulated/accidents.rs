//! Damages a fleet's bucket at random, and recovers the fleet at random times.
//!
//! A protected cluster must be restorable from the bucket alone, once a scrub could have found the
//! damage. A recovery must return every kept backup or name it, and agree with `--from`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordinator_core::{FleetRecordName, RecordName};
use tests::cli::CliOutput;
use tests::wait::until_true;

use super::{SimulatedFleet, pass};

const KEEP_LAST: u32 = 4;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Accident {
    /// A replica lacks the objects of an older, held backup, which arrive later.
    LateBundles,
    /// Some bundles are lost or truncated.
    Bundles,
    /// Some of the cluster's records are lost or truncated.
    Records,
    /// All records of an idle cluster are truncated.
    IdleCatalog,
    /// Everything that the coordinators have deleted is put back.
    OldObjects,
    /// The store refuses this method for the cluster's records.
    Refused(&'static str),
    DelayedDeletes,
}

struct AccidentRun {
    it: SimulatedFleet,
    random: fastrand::Rng,
    /// The content of every acknowledged backup.
    contents: BTreeMap<u64, String>,
    /// The intact content of every object that the bucket has had.
    versions: BTreeMap<String, Vec<u8>>,
    damaged: Vec<String>,
    /// Whether the last recovery lacked the newest backup, which the agent then reports.
    has_lost_newest: bool,
}

fn is_bundle(name: &str) -> bool {
    name.find('/') == Some(2)
}

fn record(name: &str) -> Option<RecordName> {
    name.strip_prefix("catalog/")?.parse().ok()
}

/// Returns the numbers in the output of `backup list`, and whether each backup is intact.
fn backups(listed: &CliOutput) -> BTreeMap<u64, bool> {
    let rows: Vec<serde_json::Value> = serde_json::from_str(&listed.stdout).unwrap_or_default();
    rows.iter().map(|it| (it["sequence"].as_u64().unwrap(), it["absent_bundles"] == 0)).collect()
}

impl AccidentRun {
    /// Lists the bucket, and remembers the content of new objects.
    fn objects(&mut self) -> Vec<String> {
        let bucket = self.it.store.without_faults();
        let names = Vec::from_iter(bucket.list("").unwrap().into_iter().map(|it| it.name));
        for name in &names {
            let read = || bucket.read_range(name, 0, usize::MAX).unwrap();
            self.versions.entry(name.clone()).or_insert_with(read);
        }
        names
    }

    fn damage(&mut self, name: String, is_truncated: bool) {
        let (bucket, content) = (self.it.store.without_faults(), &self.versions[&name]);
        println!("  damaging {name} (truncated: {is_truncated})");
        bucket.delete(&name).unwrap();
        if is_truncated {
            bucket.put_new(&name, content[..self.random.usize(..content.len())].to_vec()).unwrap();
        }
        self.damaged.push(name);
    }

    fn put_back(&self, name: &str) {
        let bucket = self.it.store.without_faults();
        bucket.delete(name).unwrap();
        bucket.put_new(name, self.versions[name].clone()).unwrap();
    }

    async fn back_up(&mut self) -> u64 {
        let content = format!("content {}", self.random.u32(..));
        let number = self.it.back_up(&content).await;
        self.contents.insert(number, content);
        self.objects();
        number
    }

    async fn cause(&mut self, accident: Accident) {
        if accident == Accident::IdleCatalog {
            // The first scrub merges the head records, and the second reads the result.
            for _ in 0..2 {
                pass(15).await;
                self.it.json("node scrub").await;
            }
            pass(5).await;
        }
        let before = self.objects();
        match accident {
            Accident::LateBundles => {
                let held = self.back_up().await;
                self.it.json(&format!("backup hold harbour@{held} --until 90d")).await;
                let added = self.objects();
                self.back_up().await;
                for name in added.into_iter().filter(|it| is_bundle(it) && !before.contains(it)) {
                    self.damage(name, false);
                }
            }
            Accident::Bundles | Accident::Records | Accident::IdleCatalog => {
                let is_all = accident == Accident::IdleCatalog;
                for name in before {
                    let is_target = if accident == Accident::Bundles {
                        is_bundle(&name)
                    } else {
                        record(&name).is_some()
                    };
                    if is_target && (is_all || self.random.u8(..5) < 2) {
                        let is_truncated = is_all || self.random.bool();
                        self.damage(name, is_truncated);
                    }
                }
            }
            Accident::OldObjects => {
                self.versions
                    .keys()
                    .filter(|it| !before.contains(it))
                    .for_each(|it| self.put_back(it));
            }
            Accident::Refused(method) => {
                let cluster = before.iter().find_map(|it| record(it)).unwrap().cluster;
                self.it.store.refuse(Some(format!("{method} catalog/{cluster}")));
                self.back_up().await;
                // The leader needs a moment to name the backup in the fleet record.
                pass(2).await;
            }
            Accident::DelayedDeletes => {
                self.it.store.delay_deletes();
                self.back_up().await;
                pass(15).await;
            }
        }
    }

    async fn assert_restores(&mut self, selection: &str, number: u64) {
        let to = self.it.path(&format!("restored-{}", self.random.u32(..)));
        let key = self.it.path("keys/recovery.key");
        self.it.json(&format!("restore {selection} --to {to} --recovery-key {key}")).await;
        assert_eq!(std::fs::read_to_string(format!("{to}/file")).unwrap(), self.contents[&number]);
    }

    /// Returns whether the cluster is protected, and if so, restores it from the bucket.
    async fn check_verdict(&mut self) -> bool {
        let status = self.it.run("status").await.json();
        let verdict = &status["clusters"][0]["verdict"];
        println!("  {verdict}");
        if verdict["protected"] == true {
            let newest = *self.contents.keys().next_back().unwrap();
            self.assert_restores(&format!("harbour --from {}", self.it.url), newest).await;
        }
        verdict["protected"] == true
    }

    async fn recover(&mut self, accident: Accident) {
        let kept = backups(&self.it.run("backup list --limit 0").await.success());
        let holds = self.it.json("backup holds").await.to_string();
        // Retention may be about to prune the others.
        let last = kept.keys().rev().take(KEEP_LAST as usize);
        let held = kept.keys().filter(|it| holds.contains(&format!("harbour@{it}\"")));
        let kept = BTreeSet::from_iter(last.chain(held).copied());
        for host in self.it.fleet.hosts.iter_mut().filter(|it| it.is_running()) {
            host.kill();
            std::fs::remove_dir_all(host.directory()).unwrap();
        }
        self.it.store.refuse(None);
        let newest_record =
            self.objects().iter().filter_map(|it| Some(record(it)?.head.get())).max();
        let from = self.it.run(&format!("backup list --limit 0 --from {}", self.it.url)).await;

        let [key, settings] = ["keys/recovery.key", "settings.toml"].map(|it| self.it.path(it));
        let host = &mut self.it.fleet.hosts[0];
        let command = format!(
            "fleet recover --from {} --dir {} --listen {} --recovery-key {key} --settings {settings} \
             --old-fleet-is-off --partial --yes",
            self.it.url,
            host.directory().display(),
            host.address()
        );
        let words = Vec::from_iter(command.split(' '));
        let start = async {
            let config = host.directory().join("coordinator.toml");
            until_true("the coordinator's files exist", async || config.exists()).await;
            host.start();
            std::future::pending().await
        };
        let output = tokio::select! { it = self.it.admin.run(&words) => it, it = start => it };
        println!("  recovered: {} {}", output.stdout, output.stderr);
        let view = output.json();
        let recovered = backups(&self.it.run("backup list --limit 0").await.success());
        assert_eq!(recovered, backups(&from), "--from disagrees: {}", from.stderr);
        let is_incomplete = view["left_out"].as_array().is_some_and(|it| !it.is_empty());
        assert!(!is_incomplete || (output.exit != 0 && from.exit != 0), "{}", from.stderr);
        for number in kept {
            let is_named = view["damaged_backups"].to_string().contains(&format!("@{number}\""));
            match recovered.get(&number) {
                Some(is_intact) => assert!(*is_intact || (is_named && output.exit != 0)),
                // Once the newest records are deleted, the bucket looks as it did before them.
                None if accident == Accident::Records && Some(number) > newest_record => {}
                None => assert!(is_incomplete, "{number} is lost"),
            }
        }
        self.has_lost_newest = self.contents.keys().next_back() != recovered.keys().next_back();
        // Records that are put back after the recovery would be a second history.
        if is_incomplete || self.has_lost_newest {
            self.versions.retain(|name, _| record(name).is_none());
        }
        self.damaged.retain(|name| is_bundle(name));
        self.it.json("finding clear --kind restored").await;
        self.it.json("access list --confirm --yes").await;
    }

    /// Ends the accident. Every backup must then be intact, and the cluster protected.
    async fn heal(&mut self) {
        self.it.store.refuse(None);
        self.it.store.deliver_deletes();
        std::mem::take(&mut self.damaged).iter().for_each(|name| self.put_back(name));
        self.back_up().await;
        if std::mem::take(&mut self.has_lost_newest) {
            pass(5).await;
            let findings = self.it.json("finding list").await;
            for finding in
                findings.as_array().unwrap().iter().filter(|it| it["kind"] == "head-rolled-back")
            {
                let subject = finding["subject"].as_str().unwrap();
                self.it
                    .admin
                    .json(&[
                        "finding",
                        "clear",
                        "harbour",
                        "--kind",
                        "head-rolled-back",
                        "--subject",
                        subject,
                    ])
                    .await;
            }
        }
        until_true("the cluster is protected, and every backup is intact", async || {
            pass(5).await;
            let listed = backups(&self.it.run("backup list --limit 0").await);
            println!("  {listed:?}");
            listed.values().all(|it| *it) && self.check_verdict().await
        })
        .await;
    }
}

#[tests::simulated(second_tier)]
async fn bucket_accidents_lose_no_backup_silently() {
    use Accident::{
        Bundles, DelayedDeletes, IdleCatalog, LateBundles, OldObjects, Records, Refused,
    };
    let mut random = fastrand::Rng::new();
    let mut accidents = [
        LateBundles,
        Bundles,
        Records,
        Records,
        IdleCatalog,
        OldObjects,
        Refused("PUT"),
        Refused("GET"),
        DelayedDeletes,
    ];
    random.shuffle(&mut accidents);
    let (it, (contents, versions, damaged)) =
        (SimulatedFleet::start(KEEP_LAST).await, Default::default());
    let mut run = AccidentRun { it, random, contents, versions, damaged, has_lost_newest: false };
    for accident in accidents {
        println!("{accident:?}");
        for _ in 0..run.random.u8(1..4) {
            run.back_up().await;
        }
        run.cause(accident).await;
        let is_checked = accident == IdleCatalog || run.random.bool();
        if is_checked {
            // A refused write needs no scrub to be noticed.
            if accident != Refused("PUT") {
                let _ = run.it.run("node scrub").await;
            }
            pass(if matches!(accident, Refused(_)) { 80 } else { 10 }).await;
            run.check_verdict().await;
        }
        if !is_checked || accident == LateBundles {
            tokio::time::sleep(Duration::from_millis(run.random.u64(..8_000))).await;
            run.recover(accident).await;
        }
        run.heal().await;
    }
    pass(15).await;
    for number in backups(&run.it.run("backup list --limit 0").await.success()).into_keys() {
        run.assert_restores(&format!("harbour@{number} --from {}", run.it.url), number).await;
    }
}

#[tests::simulated(second_tier)]
async fn deleted_catalog_is_rewritten_and_outranks_its_old_records() {
    let it = SimulatedFleet::start(KEEP_LAST).await;
    it.back_up("first").await;
    pass(20).await;
    let bucket = it.store.without_faults();
    let catalog = || bucket.list("catalog").unwrap().into_iter().map(|object| object.name);
    let newest = || catalog().filter_map(|name| name.parse::<FleetRecordName>().ok()).max();
    it.json("cluster label harbour step=1").await;
    let old = newest();
    catalog().for_each(|name| bucket.delete(&name).unwrap());

    it.json("backup list").await;
    pass(5).await;
    it.json(&format!("backup verify harbour --from {}", it.url)).await;
    it.json("cluster label harbour step=2").await;
    assert!(newest() > old);
    assert!(!it.json("audit list").await.to_string().contains("UPLOAD_FIRST"));
}
