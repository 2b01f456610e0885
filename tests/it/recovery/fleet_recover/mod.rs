//! Tests `fleet recover` on plain machines, with real processes.

mod finish;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use backup::restore::FailureReason;
use coordinator_core::FleetRecordName;
use proto::messages::record_signature::{SignedRecord, sign};
use proto_types::{Code, Level};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tests::cli::CliOutput;
use tests::host::released;
use tests::wait::{until, until_true};
use tests::{BootstrappedFleet, Cli, CoordinatorHost, S3, text};

use crate::access::enroll::{EnrolledAgent, cluster_token, enroll_user, loopback};
use crate::advice::driver::{Ending, Printed, World, follow};
use crate::bucket::store::is_settled;
use crate::kubernetes::objects::terminating::paste;
use crate::retention::pruning::{LAST_TWO, backup_sequences, until_left};

const OFF: &str = "--old-fleet-is-off";

/// A fleet with a bucket, and one backup of the cluster `harbour`.
struct BucketFleet {
    agent: EnrolledAgent,
    /// The admin, whose login survives the loss of the coordinators.
    admin: Cli,
    bucket: PathBuf,
    /// Declared last, because it removes the directory.
    fleet: BootstrappedFleet,
}

fn words(command: &str) -> Vec<&str> {
    command.split_whitespace().collect()
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = walkdir::WalkDir::new(directory).into_iter().flatten();
    entries.filter(|it| it.file_type().is_file()).map(walkdir::DirEntry::into_path).collect()
}

impl BucketFleet {
    async fn start(coordinators: u64) -> Self {
        Self::start_with(coordinators, "", "default").await
    }

    /// Starts a fleet with more config sections, and with this value of `--policy`.
    async fn start_with(coordinators: u64, sections: &str, policy: &str) -> Self {
        let (mut fleet, settings) = Self::prepare(coordinators, sections).await;
        let _ = fleet.init(&["--settings", text(&settings), "--policy", policy]).await.success();
        fleet.start_first_host().await;
        for host in 1..fleet.hosts.len() {
            fleet.join_and_promote(host).await;
        }
        Self::protect_cluster(fleet).await
    }

    /// Starts a fleet whose only coordinator is initialized and run by a released binary.
    async fn of_release(program: &Path) -> Self {
        let (mut fleet, settings) = Self::prepare(1, "").await;
        let old = Cli::without_user().with_program(program);
        let directory = text(fleet.hosts[0].directory()).to_owned();
        let init = format!(
            "fleet init --name home --listen {} --dir {directory} --recovery-pub {} --settings {}",
            fleet.hosts[0].address(),
            text(&fleet.directory().join("keys/recovery.pub")),
            text(&settings)
        );
        old.json(&words(&init)).await;
        let run =
            format!("coordinator run --stop-with-stdin --config {directory}/coordinator.toml");
        fleet.hosts[0].start_with_command(old.command(&words(&run)));
        fleet.wait_until_serving().await;
        until_true("the fleet has the release's feature level", async || {
            fleet.json(0, &["status"]).await["level"] == Level::RUNNING.get()
        })
        .await;
        until_true("the fleet uses the bucket", async || {
            is_settled(&fleet.json(0, &["fleet", "bundles", "status"]).await, "bucket")
        })
        .await;
        Self::protect_cluster(fleet).await
    }

    /// Creates the hosts and an empty bucket, and returns them with the file for `--settings`.
    async fn prepare(coordinators: u64, sections: &str) -> (BootstrappedFleet, PathBuf) {
        let fleet = BootstrappedFleet::prepare(loopback(coordinators)).await;
        let [settings, bucket] =
            ["settings.toml", "bucket"].map(|name| fleet.directory().join(name));
        std::fs::create_dir(&bucket).unwrap();
        let content = format!("[bucket]\nurl = \"file://{}\"\n{sections}", text(&bucket));
        std::fs::write(&settings, content).unwrap();
        (fleet, settings)
    }

    /// Copies the admin's login off the first host, enrolls `harbour`, and backs it up.
    async fn protect_cluster(fleet: BootstrappedFleet) -> Self {
        let [bucket, login] = ["bucket", "admin"].map(|name| fleet.directory().join(name));
        std::fs::create_dir(&login).unwrap();
        for file in files(&fleet.user_dir()) {
            std::fs::copy(&file, login.join(file.file_name().unwrap())).unwrap();
        }
        let mut agent = EnrolledAgent::in_directory(&fleet, "harbour");
        let token = cluster_token(&fleet, &["harbour", "--label", "env=prod"]).await;
        let _ = agent.enroll(&token, &[]).await.success();
        agent.start().await;
        let this = Self { agent, admin: Cli::with_user_dir(&login), bucket, fleet };
        this.back_up("first").await;
        until_true("the catalog has a full record", async || {
            files(&this.bucket.join("catalog")).iter().any(|path| text(path).ends_with("full"))
        })
        .await;
        // Each change writes a fleet record, so that both records know the backup.
        for label in ["step=1", "step=2"] {
            this.admin.json(&["cluster", "label", "harbour", label]).await;
        }
        this
    }

    /// Backs up a `file` with this content, and returns the backup's ID.
    async fn back_up(&self, content: &str) -> String {
        std::fs::write(self.agent.directory.with_extension("source").join("file"), content)
            .unwrap();
        let committed = until("the agent commits a backup", async || {
            Some(self.agent.backup().await).filter(|output| output.exit == 0)
        });
        format!("harbour@{}", committed.await.json()["sequence"])
    }

    /// Restores a backup, and returns the content of its `file`.
    async fn restore(&self, cli: &Cli, backup: &str, key: &str) -> String {
        let to = self.fleet.directory().join(format!("restored-{}", fastrand::u32(..)));
        cli.json(&words(&format!("restore {backup} --to {} {key}", text(&to)))).await;
        std::fs::read_to_string(to.join("file")).unwrap()
    }

    fn shares(&self) -> String {
        let share = |number| self.fleet.directory().join(format!("keys/share-{number}-of-5.txt"));
        [1, 2, 3].map(|number| format!("--share {}", text(&share(number)))).join(" ")
    }

    fn lose_coordinators(&mut self) {
        for host in &mut self.fleet.hosts {
            host.kill();
            std::fs::remove_dir_all(host.directory()).unwrap();
        }
    }

    /// Returns the fleet records, oldest first.
    fn records(&self) -> Vec<FleetRecordName> {
        let paths = files(&self.bucket.join("catalog/fleet"));
        let name = |path: &PathBuf| text(path.strip_prefix(&self.bucket).ok()?).parse().ok();
        let mut names: Vec<FleetRecordName> = paths.iter().filter_map(name).collect();
        names.sort();
        names
    }

    fn command_in(&self, directory: &Path, cli: &Cli, flags: &str) -> Command {
        self.unconfirmed_command(directory, cli, &format!("--yes {flags}"))
    }

    fn unconfirmed_command(&self, directory: &Path, cli: &Cli, flags: &str) -> Command {
        cli.command(&words(&format!(
            "fleet recover --from file://{} --dir {} --listen {} {} {flags}",
            text(&self.bucket),
            text(directory),
            self.fleet.hosts[0].address(),
            self.shares()
        )))
    }

    /// Runs the command on the first host, and starts the coordinator once its files exist.
    async fn recover_as(&mut self, cli: &Cli, flags: &str) -> CliOutput {
        let directory = self.fleet.hosts[0].directory().to_owned();
        let command = self.command_in(&directory, cli, flags);
        self.recover_with(command).await
    }

    async fn recover_with(&mut self, command: Command) -> CliOutput {
        let directory = self.fleet.hosts[0].directory().to_owned();
        let host = &mut self.fleet.hosts[0];
        let start = async {
            if !host.is_running() {
                let config = directory.join("coordinator.toml");
                until_true("the coordinator's files exist", async || config.exists()).await;
                host.start();
            }
            std::future::pending::<CliOutput>().await
        };
        tokio::select! {
            output = Cli::finish(command) => output,
            output = start => output,
        }
    }

    async fn recover(&mut self, flags: &str) -> CliOutput {
        self.recover_as(&self.admin.clone(), flags).await
    }

    /// Asserts that the command fails before it writes the coordinator's files.
    async fn assert_refused(&mut self, cli: &Cli, flags: &str, code: Code, parts: &[&str]) {
        self.recover_as(cli, flags).await.assert_refused(flags, code, parts);
        assert!(!self.fleet.hosts[0].directory().exists(), "{flags}");
    }

    async fn user(&self, name: &str, role: &str) -> Cli {
        Cli::with_user_dir(&enroll_user(&self.fleet, name, role, &[]).await)
    }

    /// Returns the audit objects whose names end with `suffix`, oldest first.
    fn audit_objects(&self, suffix: &str) -> Vec<PathBuf> {
        let mut paths = files(&self.bucket.join("audit"));
        paths.retain(|path| text(path).ends_with(suffix));
        paths.sort();
        paths
    }

    /// Exports the audit log. Returns the command that compares the log with it, and its last number.
    async fn export_audit(&self, name: &str) -> (String, u64) {
        let file = self.fleet.directory().join(name);
        let view = self.admin.json(&["audit", "export", text(&file)]).await;
        (format!("audit verify --continues {}", text(&file)), view["entries"].as_u64().unwrap())
    }

    async fn until_audit_is_saved(&self, entry: u64) {
        let number = |path: &PathBuf| text(path).rsplit('-').nth(1)?.parse::<u64>().ok();
        until_true("the bucket has the audit entry", async || {
            self.audit_objects(".tail").last().and_then(number) >= Some(entry)
        })
        .await;
    }

    /// Restarts the first coordinator, which then checks its audit objects.
    async fn restart(&mut self) {
        self.fleet.hosts[0].kill();
        self.fleet.hosts[0].start();
        until_true("it serves", async || self.admin.run(&["cluster", "list"]).await.exit == 0)
            .await;
    }

    async fn finding_kinds(&self) -> Vec<Value> {
        let findings = self.admin.json(&["finding", "list"]).await;
        findings.as_array().unwrap().iter().map(|finding| finding["kind"].clone()).collect()
    }
}

#[tests::second_tier]
async fn revocation_names_the_users_that_a_leaver_enrolled_before_a_recovery() {
    let mut it = BucketFleet::start(1).await;
    let leaver = it.user("leaver", "admin").await;
    for (inviter, name, again) in
        [(&leaver, "contractor", ""), (&leaver, "bob", ""), (&it.admin, "bob", " --again")]
    {
        let token = inviter.json(&words(&format!("user add {name} --role viewer{again}"))).await;
        let user = Cli::with_user_dir(&it.fleet.directory().join(name));
        user.json(&["user", "enroll", token["token"].as_str().unwrap()]).await;
    }
    it.until_audit_is_saved(it.export_audit("audit").await.1).await;
    it.lose_coordinators();
    let (directory, objects) = (it.fleet.hosts[0].directory(), files(&it.bucket));
    let refused = Cli::finish(it.unconfirmed_command(directory, &it.admin, OFF)).await;
    refused.assert_refused("no terminal", Code::InvalidArgument, &["--yes"]);
    assert!(!directory.exists() && files(&it.bucket) == objects);
    it.recover(OFF).await.success();
    let report = it.admin.json(&["user", "revoke", "leaver"]).await;
    let users = report["enrolled_users"].as_array().unwrap();
    assert_eq!(Vec::from_iter(users.iter().map(|it| &it["name"])), ["contractor"], "{report}");
}

#[tests::second_tier]
async fn one_command_recovers_backups_users_policies_and_grants() {
    let mut it = BucketFleet::start(3).await;
    let (alice, carol) = (it.user("alice", "operator").await, it.user("carol", "viewer").await);
    let mallory = it.user("mallory", "operator").await;
    it.admin.json(&["access", "fingerprint"]).await;
    it.admin.json(&words(&format!("access init {}", it.shares()))).await;
    let key = alice.json(&["access", "fingerprint"]).await;
    let key = key["fingerprint"].as_str().unwrap();
    it.admin
        .json(&["access", "grant", "alice", "--user-fingerprint", key, "--cluster", "harbour"])
        .await;
    until_true("the bucket has Alice's keys", async || {
        let from = format!("file://{}", text(&it.bucket));
        let to = it.fleet.directory().join(format!("from-bucket-{}", fastrand::u32(..)));
        alice.run(&["restore", "harbour@1", "--from", &from, "--to", text(&to)]).await.exit == 0
    })
    .await;
    it.admin.json(&["user", "limit", "carol", "-l", "env=test"]).await;
    it.admin.json(&["user", "revoke", "mallory"]).await;
    let policies = it.admin.json(&["policy", "show"]).await["in_force"].take();
    let newest = it.back_up("second").await;
    it.lose_coordinators();
    // Only the bucket can supply the keys while the agent is down.
    it.agent.process.take().unwrap().kill();
    let _ = std::fs::remove_dir_all(it.bucket.join("snapshots"));

    let recovered = it.recover(OFF).await.success().json();
    assert_eq!(recovered["newest_backups"], json!([newest]), "{recovered}");
    assert!(recovered["user"] == "admin" && recovered["is_new_user"] == false, "{recovered}");
    assert_eq!(it.restore(&alice, &newest, "").await, "second");
    assert_eq!(it.restore(&alice, "harbour@1", "").await, "first");
    mallory.run(&["cluster", "list"]).await.assert_refused("revoked", Code::Unauthenticated, &[]);
    assert_eq!(carol.json(&["cluster", "list"]).await, json!([]));
    assert!(!policies.is_null());
    assert_eq!(it.admin.json(&["policy", "show"]).await["in_force"], policies);

    // A repeated run changes nothing, and still knows the other hosts.
    let again = it.recover(OFF).await.success().json();
    assert!(again["restored_before"] == true && again["generation"] == 1, "{again}");
    let commands = again["join_commands"].as_array().unwrap();
    assert_eq!(commands.len(), 2, "{again}");
    for (host, command) in (1_usize..).zip(commands) {
        let command = words(command.as_str().unwrap());
        assert_eq!(command.last(), Some(&it.fleet.hosts[host].address()));
        let _ = it.fleet.join(host, command[3]).await.success();
        it.fleet.hosts[host].start();
    }
    until_true("three coordinators vote", async || {
        let nodes = it.admin.json(&["node", "list"]).await["nodes"].take();
        nodes.as_array().unwrap().iter().filter(|node| node["voter"] == true).count() == 3
    })
    .await;
    it.agent.start().await;
    let next = it.back_up("third").await;
    assert_eq!(it.restore(&alice, &next, "").await, "third");

    // The finding pauses pruning until an admin runs the printed command.
    let kinds = it.finding_kinds().await;
    assert!(kinds.contains(&json!("restored")) && kinds.contains(&json!("access-unreviewed")));
    let resume = ["finding", "clear", "--kind", "restored"];
    alice.run(&resume).await.assert_refused("an operator", Code::PermissionDenied, &[]);
    it.admin.json(&resume).await;
    it.recover(OFF).await.assert_refused("a fleet in use", Code::Conflict, &[]);
}

#[tests::second_tier]
async fn running_fleet_and_other_recovery_are_not_fenced() {
    let mut it = BucketFleet::start(1).await;
    let (admin, other) = (it.admin.clone(), it.fleet.directory().join("rehearsal"));
    let refused = Cli::finish(it.command_in(&other, &admin, OFF)).await;
    refused.assert_refused("a running fleet", Code::Conflict, &["node remove"]);
    let claims = it.bucket.join("generations");
    assert!(!other.exists() && files(&claims).is_empty());
    it.back_up("still running").await;

    it.lose_coordinators();
    std::fs::create_dir_all(&claims).unwrap();
    std::fs::write(claims.join("1"), "another recovery").unwrap();
    it.assert_refused(&admin, "", Code::Conflict, &[OFF]).await;

    // Interrupt the command while it waits for the coordinator to start.
    let directory = it.fleet.hosts[0].directory().to_owned();
    let config = directory.join("coordinator.toml");
    tokio::select! {
        output = Cli::finish(it.command_in(&directory, &admin, OFF)) => panic!("{}", output.stderr),
        () = until_true("the coordinator's files exist", async || config.exists()) => {}
    }
    assert_eq!(it.recover(OFF).await.success().json()["generation"], 2);
    // The agent has been running throughout.
    let next = it.back_up("reconnected").await;
    assert_eq!(it.restore(&admin, &next, &it.shares()).await, "reconnected");
}

#[tests::second_tier]
async fn damaged_catalog_and_unknown_root_need_consent() {
    let mut it = BucketFleet::start(1).await;
    let root = it.admin.json(&["fleet", "authority", "status"]).await["root"].take();
    let viewer = it.user("carol", "viewer").await;
    it.lose_coordinators();
    it.assert_refused(&viewer, OFF, Code::AlreadyExists, &["--user-dir"]).await;
    let stranger = Cli::with_user_dir(&it.fleet.directory().join("laptop"));
    it.assert_refused(&stranger, "", Code::Unauthenticated, &["--ca-fingerprint"]).await;
    let wrong = format!("--ca-fingerprint {}", "0".repeat(64));
    it.assert_refused(&stranger, &wrong, Code::Unauthenticated, &[]).await;

    let [.., previous, newest] = it.records()[..] else { panic!("{:?}", it.records()) };
    std::fs::write(it.bucket.join(newest.to_string()), "damaged").unwrap();
    let flags = format!("{OFF} --ca-fingerprint {}", root.as_str().unwrap());
    it.assert_refused(&stranger, &flags, Code::Damaged, &[&format!("--record {previous}")]).await;

    // Without its records, the cluster would look like one that has never backed up.
    for path in files(&it.bucket.join("catalog")) {
        if text(&path).ends_with("full") {
            std::fs::remove_file(path).unwrap();
        }
    }
    let flags = format!("{flags} --record {previous}");
    let refused = it.recover_as(&stranger, &flags).await;
    refused.assert_refused("a missing record", Code::Partial, &["harbour", "--partial"]);
    let partial = it.recover_as(&stranger, &format!("{flags} --partial")).await;
    assert_eq!(partial.error().0, "PARTIAL");
    let view = partial.json();
    assert_eq!(view["left_out"], json!(["backups of harbour"]), "{view}");
    assert!(view["generation"] == 1 && view["is_new_user"] == true, "{view}");
    stranger.json(&["user", "add", "dave", "--role", "viewer"]).await;
}

/// The reasons whose advice the next test follows.
pub(crate) const REASONS: [FailureReason; 2] =
    [FailureReason::OldFleetUnconfirmed, FailureReason::IncompleteCatalog];

/// A lost fleet, with the full records of its catalog and their contents.
struct LostRecords(BucketFleet, Vec<(PathBuf, Vec<u8>)>);

impl World for LostRecords {
    async fn run(&mut self, command: &str) -> Printed {
        let mut process = Command::new(self.0.admin.program());
        process.args(&words(command)[1..]);
        Printed::of(&self.0.recover_with(process).await)
    }

    async fn repair(&mut self) {
        for (path, content) in &self.1 {
            std::fs::write(path, content).unwrap();
        }
    }

    async fn inventory(&mut self) -> BTreeSet<String> {
        let paths = files(&self.0.bucket).into_iter().map(|path| text(&path).to_owned());
        paths.filter(|path| !path.contains("/catalog/")).collect()
    }
}

#[tests::second_tier]
async fn advice_leads_a_recovery_past_a_claim_and_a_damaged_catalog() {
    let mut it = BucketFleet::start(1).await;
    it.lose_coordinators();
    std::fs::create_dir_all(it.bucket.join("generations")).unwrap();
    std::fs::write(it.bucket.join("generations/1"), "another recovery").unwrap();
    let records =
        files(&it.bucket.join("catalog")).into_iter().filter(|it| text(it).ends_with("full"));
    let records = Vec::from_iter(records.map(|path| (path.clone(), std::fs::read(path).unwrap())));
    records.iter().for_each(|(path, _)| std::fs::remove_file(path).unwrap());

    let first = Printed::of(&it.recover("").await);
    first.assert_reasons(&REASONS[..1]);
    let mut world = LostRecords(it, records);
    assert!(!world.inventory().await.is_empty());
    let second = world.run(&crate::advice::driver::recommended(&first.advice, "")).await;
    second.assert_reasons(&REASONS[1..]);
    assert_eq!(follow(&mut world, second, 0).await, Ending::Success);
    let it = world.0;
    assert_eq!(it.restore(&it.admin, "harbour", &it.shares()).await, "first");
}

#[tests::second_tier]
async fn bucket_without_a_fleet_record_needs_a_snapshot() {
    let mut it = BucketFleet::start(1).await;
    let (admin, file) = (it.admin.clone(), it.fleet.directory().join("fleet.snapshot"));
    admin.json(&["snapshot", "save", text(&file)]).await;
    let newest = it.back_up("after the snapshot").await;
    it.lose_coordinators();
    let snapshot = format!("--snapshot {}", text(&file));
    let both = format!("{snapshot} {OFF}");
    std::fs::remove_dir_all(it.bucket.join("catalog/fleet")).unwrap();
    it.assert_refused(&admin, OFF, Code::NothingMatches, &["--snapshot FILE"]).await;
    it.assert_refused(&admin, &snapshot, Code::InvalidArgument, &[OFF]).await;
    assert_eq!(it.recover(&both).await.success().json()["newest_backups"], json!([newest]));
    assert_eq!(it.restore(&admin, &newest, &it.shares()).await, "after the snapshot");
    assert_eq!(admin.json(&["fleet", "bundles", "status"]).await["home"], "bucket");
    // The new fleet's record does not prevent a repeated run.
    assert_eq!(it.recover(&both).await.success().json()["restored_before"], true);
}

#[tests::second_tier]
async fn backup_with_a_late_object_is_recovered_and_heals() {
    let mut it = BucketFleet::start(1).await;
    let bundles = |it: &BucketFleet| {
        let is_bundle = |path: &PathBuf| {
            path.parent().and_then(Path::file_name).is_some_and(|it| it.len() == 2)
        };
        Vec::from_iter(files(&it.bucket).into_iter().filter(is_bundle))
    };
    let first = bundles(&it);
    let held = it.back_up("held").await;
    let late = Vec::from_iter(bundles(&it).into_iter().filter(|path| !first.contains(path)));
    it.admin.json(&["backup", "hold", &held, "--until", "90d"]).await;
    let config = it.agent.directory.join("agent.toml");
    Cli::without_user().json(&["backup", "now", "--full", "--config", text(&config)]).await;
    it.lose_coordinators();
    let contents = Vec::from_iter(late.iter().map(|path| std::fs::read(path).unwrap()));
    late.iter().for_each(|path| std::fs::remove_file(path).unwrap());

    // The settings of the original must not let a copy claim it.
    let (admin, settings) = (it.admin.clone(), it.fleet.directory().join("original.toml"));
    std::fs::write(&settings, "[bucket]\nurl = \"s3://original\"").unwrap();
    let flags = format!("{OFF} --settings {}", text(&settings));
    it.assert_refused(&admin, &flags, Code::InvalidArgument, &["s3://original"]).await;

    let recovered = it.recover(OFF).await;
    assert_eq!(
        (recovered.error().0.as_str(), &recovered.json()["damaged_backups"]),
        ("PARTIAL", &json!([held]))
    );
    late.iter().zip(contents).for_each(|(path, bytes)| std::fs::write(path, bytes).unwrap());
    until_true("the backup is intact", async || {
        admin.run(&["status"]).await.json()["absent_bundles"] == 0
    })
    .await;
    assert_eq!(it.restore(&admin, &held, &it.shares()).await, "held");
}

#[tests::second_tier]
async fn cluster_is_unprotected_while_the_catalog_lacks_its_newest_backup() {
    let it = BucketFleet::start(1).await;
    let record =
        files(&it.bucket.join("catalog")).into_iter().find(|it| text(it).ends_with(".full"));
    let directory = record.unwrap().parent().unwrap().to_owned();
    std::fs::rename(&directory, it.fleet.directory().join("moved")).unwrap();
    std::fs::write(&directory, "not a directory").unwrap();
    it.back_up("not in the catalog").await;
    let is_protected = async || {
        it.admin.run(&["status"]).await.json()["clusters"][0]["verdict"]["protected"] == true
    };
    // The finding is only informational for the first minute.
    let is_reported = async || (!is_protected().await).then_some(());
    let deadline = std::time::Duration::from_secs(300);
    tests::wait::until_with_timeout(deadline, "it is reported", is_reported).await;
    assert!(it.finding_kinds().await.contains(&json!("catalog-behind")));
    std::fs::remove_file(directory).unwrap();
    until_true("the cluster is protected", is_protected).await;
}

#[tests::second_tier]
async fn damaged_catalog_is_repaired_by_a_scrub_or_replaced_by_a_snapshot() {
    let mut it = BucketFleet::start(1).await;
    let (admin, catalog) = (it.admin.clone(), it.bucket.join("catalog"));
    let damage = || {
        let is_record =
            |path: &PathBuf| [".full", ".head"].iter().any(|it| text(path).ends_with(it));
        files(&catalog)
            .into_iter()
            .filter(is_record)
            .for_each(|it| std::fs::write(it, "x").unwrap());
    };
    damage();
    admin.json(&["node", "scrub"]).await;
    let list = format!("backup list --from file://{}", text(&it.bucket));
    until_true("the bucket lists the backup", async || {
        let listed = admin.run(&words(&list)).await;
        listed.exit == 0 && listed.stdout.contains("harbour@1")
    })
    .await;

    let file = it.fleet.directory().join("fleet.snapshot");
    admin.json(&["snapshot", "save", text(&file)]).await;
    it.user("later", "viewer").await;
    it.lose_coordinators();
    damage();
    it.recover(OFF).await.assert_refused("damage", Code::Partial, &["--snapshot FILE"]);
    let recovered = it.recover(&format!("{OFF} --partial --snapshot {}", text(&file))).await;
    assert_eq!(recovered.json()["newest_backups"], json!(["harbour@1"]), "{}", recovered.stderr);
    assert_eq!(it.restore(&admin, "harbour@1", &it.shares()).await, "first");
    assert!(admin.json(&["user", "list"]).await.to_string().contains("later"));
}

/// The buckets of release 0.2.0 have no fleet record.
#[tests::second_tier]
async fn bucket_without_fleet_record_is_recovered_once_confirmed_off() {
    let mut it = BucketFleet::start(1).await;
    let (admin, file) = (it.admin.clone(), it.fleet.directory().join("fleet.snapshot"));
    admin.json(&["snapshot", "save", text(&file)]).await;
    let newest = it.back_up("after the snapshot").await;
    it.lose_coordinators();
    std::fs::remove_dir_all(it.bucket.join("catalog/fleet")).unwrap();

    let snapshot = format!("--snapshot {}", text(&file));
    it.assert_refused(&admin, OFF, Code::NothingMatches, &["--snapshot FILE"]).await;
    it.assert_refused(&admin, &snapshot, Code::InvalidArgument, &[OFF]).await;
    assert!(files(&it.bucket.join("generations")).is_empty());
    let recovered = it.recover(&format!("{snapshot} {OFF}")).await.success().json();
    assert_eq!(recovered["newest_backups"], json!([newest]), "{recovered}");
    assert_eq!(admin.json(&["fleet", "bundles", "status"]).await["home"], "bucket");
    assert_eq!(it.restore(&admin, "harbour@1", &it.shares()).await, "first");
    assert_eq!(it.restore(&admin, &newest, &it.shares()).await, "after the snapshot");

    // The agent has been running throughout.
    let next = it.back_up("reconnected").await;
    assert_eq!(it.restore(&admin, &next, &it.shares()).await, "reconnected");
    until_true("the bucket has a fleet record", async || !it.records().is_empty()).await;
}

#[tests::second_tier]
async fn fleet_of_a_release_is_recovered_from_its_bucket() {
    let test = "fleet_of_a_release_is_recovered_from_its_bucket";
    let Some(release) = released::previous(test) else { return };
    let mut it = BucketFleet::of_release(release).await;
    it.lose_coordinators();
    let _ = it.recover(OFF).await.success();
    assert_eq!(it.restore(&it.admin, "harbour@1", &it.shares()).await, "first");
    let next = it.back_up("reconnected").await;
    assert_eq!(it.restore(&it.admin, &next, &it.shares()).await, "reconnected");
}

#[tests::second_tier]
async fn neither_fleet_prunes_until_the_new_one_is_resumed() {
    const LONG_GRACE: &str = "grace_seconds = 3600";
    const NO_GRACE: &str = "grace_seconds = 0";
    let directory = tempfile::tempdir().unwrap();
    let [policy, settings] = ["policy.yaml", "settings.toml"].map(|it| directory.path().join(it));
    std::fs::write(&policy, LAST_TWO).unwrap();
    std::fs::write(&settings, format!("[retention]\n{NO_GRACE}\n")).unwrap();
    // Only the grace period keeps backup 1.
    let sections = format!("[retention]\n{LONG_GRACE}\n");
    let mut it = BucketFleet::start_with(1, &sections, text(&policy)).await;
    it.back_up("second").await;
    it.back_up("third").await;
    it.agent.process.take().unwrap().kill();
    let old_admin = Cli::with_user_dir(&it.fleet.user_dir());
    it.fleet.hosts[0].kill();

    // The old host keeps its disk, and becomes the second one.
    let replacement = CoordinatorHost::on_loopback(it.fleet.directory(), 2);
    it.fleet.hosts.insert(0, replacement);
    let _ = it.recover(&format!("{OFF} --settings {}", text(&settings))).await.success();

    let audit = it.audit_objects("");
    let old = &mut it.fleet.hosts[1];
    let config = old.text("coordinator.toml");
    assert!(config.contains(LONG_GRACE), "{config}");
    std::fs::write(old.directory().join("coordinator.toml"), config.replace(LONG_GRACE, NO_GRACE))
        .unwrap();
    old.start();
    until_true("the old coordinator reports that it is superseded", async || {
        let listed = old_admin.run(&["finding", "list"]).await;
        listed.exit == 0
            && listed.json().as_array().unwrap().iter().any(|row| row["kind"] == "fleet-superseded")
    })
    .await;
    let hold = old_admin.run(&["backup", "hold", "harbour@3", "--until", "90d"]);
    let label = old_admin.run(&["cluster", "label", "harbour", "a=b"]);
    old_admin.json(&["audit", "export", text(&directory.path().join("audit"))]).await;
    // No event marks a skipped deletion. Pruning scans every two seconds, and the catalog follows
    // within five.
    let (hold, label, ()) = tokio::join!(hold, label, tokio::time::sleep(Duration::from_secs(10)));
    hold.assert_refused("a hold", Code::Unavailable, &["generations/1"]);
    label.assert_refused("a label", Code::Unavailable, &["generations/1"]);
    let is_expected = |path: &PathBuf| audit.contains(path) || text(path).contains("/1-");
    assert!(files(&it.bucket.join("audit")).iter().all(is_expected));
    old.require_running();
    old.kill();
    assert_eq!(backup_sequences(&it.admin, "harbour").await, [1, 2, 3]);
    let from_bucket = format!("--from file://{} {}", text(&it.bucket), it.shares());
    assert_eq!(it.restore(&it.admin, "harbour@1", &from_bucket).await, "first");

    it.admin.json(&["finding", "clear", "--kind", "restored"]).await;
    until_left(&it.admin, "harbour", &[2, 3]).await;
    assert_eq!(it.restore(&it.admin, "harbour@2", &it.shares()).await, "second");
}

#[tests::second_tier]
async fn audit_log_continues_after_recoveries_and_names_losses() {
    let mut it = BucketFleet::start(1).await;
    it.agent.process.take().unwrap().kill();
    let admin = it.admin.clone();
    let client = client::Client::connect(it.fleet.user_dir()).unwrap();
    // Close two segments.
    for _ in 0..128 {
        futures::future::try_join_all((0..16).map(|_| client.confirm_time())).await.unwrap();
    }
    let (continues_first, last) = it.export_audit("first").await;
    it.until_audit_is_saved(last).await;
    it.lose_coordinators();
    let recovered = it.recover(OFF).await.success();
    assert!(!recovered.stderr.contains("audit verify"), "{recovered:?}");
    admin.json(&words(&continues_first)).await;
    let labels = words("audit list --action label-cluster");
    assert_eq!(admin.json(&labels).await.as_array().unwrap().len(), 2);
    it.until_audit_is_saved(last + 1).await;

    // A check replaces a deleted segment, and keeps two tails.
    std::fs::remove_file(&it.audit_objects(".segment")[0]).unwrap();
    admin.json(&["cluster", "label", "harbour", "step=3"]).await;
    let (continues_second, last) = it.export_audit("second").await;
    it.restart().await;
    it.until_audit_is_saved(last).await;
    until_true("the objects are checked", async || {
        [".segment", ".tail"].map(|suffix| it.audit_objects(suffix).len()) == [2, 2]
    })
    .await;

    // The newest tail has a user's signature, and the first segment is damaged.
    it.lose_coordinators();
    let tls =
        client::Config::load(&it.fleet.directory().join("admin")).unwrap().tls.load().unwrap();
    let tail = it.audit_objects(".tail").pop().unwrap();
    let name = text(tail.strip_prefix(&it.bucket).unwrap());
    let signed = SignedRecord::decode(name, &std::fs::read(&tail).unwrap()).unwrap();
    std::fs::write(&tail, sign(&tls, name, signed.body().to_vec()).unwrap()).unwrap();
    let segment =
        it.audit_objects(".segment").into_iter().find(|it| text(it).contains("-1024-")).unwrap();
    let content = std::fs::read(&segment).unwrap();
    std::fs::write(&segment, "damaged").unwrap();
    let recovered = it.recover(OFF).await.success();
    let printed = recovered.stdout + &recovered.stderr;
    for part in [name, text(segment.strip_prefix(&it.bucket).unwrap()), "are lost"] {
        assert!(printed.contains(part), "{part} in {printed}");
    }
    std::fs::write(&segment, content).unwrap();
    until_true("the log is intact", async || admin.run(&words(&continues_first)).await.exit == 0)
        .await;
    let lost = ["recovery at", &format!("to {last} of that file")];
    admin.run(&words(&continues_second)).await.assert_refused("lost events", Code::Rollback, &lost);

    it.lose_coordinators();
    std::fs::remove_dir_all(it.bucket.join("audit")).unwrap();
    let recovered = it.recover(OFF).await.success();
    assert!((recovered.stdout + &recovered.stderr).contains("audit log starts again"));
    admin.run(&words(&continues_first)).await.assert_refused(
        "no log",
        Code::Rollback,
        &["new log"],
    );
}

#[tests::second_tier]
async fn outage_names_the_bucket_and_recovery_accepts_corrections() {
    let directory = tempfile::tempdir().unwrap();
    let s3 = S3::with_rules(directory.path());
    let (mut fleet, settings) = BucketFleet::prepare(1, "").await;
    for (content, parts) in [
        ("[limits]\n\n[SSO]\n", ["settings.toml: line 3", "`SSO`"]),
        ("node_id = 7\n[[notifications]]\n", ["settings.toml: line 2", "`notifications`"]),
        ("[limits]\nuploads_max = \"x\"\n", ["settings.toml: line 2", "invalid type"]),
        ("[limits]\nuploads_max = 0\n", ["settings.toml", "limits.uploads_max"]),
    ] {
        std::fs::write(&settings, content).unwrap();
        fleet.init(&["--settings", text(&settings)]).await.assert_refused(
            content,
            Code::InvalidConfig,
            &parts,
        );
    }
    std::fs::write(&settings, format!("[bucket]\n{}", s3.config("url", "fleet"))).unwrap();
    let _ = fleet.init(&["--settings", text(&settings)]).await.success();
    fleet.start_first_host().await;
    let mut agent = EnrolledAgent::in_directory(&fleet, "harbour");
    let _ = agent.enroll(&cluster_token(&fleet, &["harbour"]).await, &[]).await.success();
    agent.start().await;
    // This machine only logs in.
    let token = fleet.json(0, &["user", "add", "ann", "--role", "admin"]).await["token"].take();
    let admin = Cli::with_user_dir(&fleet.directory().join("ann"));
    let mut it = BucketFleet { agent, admin: admin.clone(), bucket: PathBuf::new(), fleet };
    let backup = it.back_up("first").await;
    admin.json(&["login", token.as_str().unwrap()]).await;
    until_true("the catalog has a full record", async || {
        s3.objects("fleet").iter().any(|name| name.ends_with(".full"))
    })
    .await;
    it.agent.process.take().unwrap().kill();
    it.lose_coordinators();

    let writable = s3.variables();
    s3.allow(&json!({"Statement": [{"Action": ["s3:ListBucket", "s3:GetObject"]}]}));
    let (to, shares) = (it.fleet.directory().join("it's restored"), it.shares());
    let restore = [&["restore", &backup, "--to", text(&to)], &words(&shares)[..]].concat();
    let (restore, status) = tokio::join!(admin.run(&restore), admin.run(&["status"]));
    for (_, message) in [restore.error(), status.error()] {
        let line = message.lines().last().unwrap();
        assert!(
            line.contains("AWS_ENDPOINT_URL=http://127.") && !line.contains(S3::secret()),
            "{message}"
        );
        let _ =
            paste(&admin, &format!("set -a; . {}; {line}", text(s3.credentials()))).await.success();
    }
    assert_eq!(std::fs::read_to_string(to.join("file")).unwrap(), "first");

    let host = &it.fleet.hosts[0];
    let line = format!(
        "fleet recover --from {} --dir {} --listen {} {shares} {OFF} --yes",
        s3.url("fleet"),
        text(host.directory()),
        host.address()
    );
    let recover = |variables: &[(String, String)], flags: &[&str]| {
        let mut command = admin.table_command(&words(&line));
        command.args(flags).envs(variables.to_vec());
        command
    };
    let refused = it.recover_with(recover(&s3.variables(), &[])).await;
    for part in ["allow writes", "[sso], [[notify]], [heartbeat]", "[limits]", "--metrics-listen"] {
        assert!(refused.exit != 0 && refused.stderr.contains(part), "{part} in {refused:?}");
    }
    std::fs::write(&settings, "[limits]\nuploads_max = 7\n[heartbeat]\nurl_file = \"gone\"\n")
        .unwrap();
    let changed = it.recover_with(recover(&s3.variables(), &["--settings", text(&settings)])).await;
    for part in [
        "restart the coordinator",
        "[sso], [[notify]], bucket.lock_days",
        "heartbeat.url_file: cannot read",
    ] {
        assert!(changed.exit != 0 && changed.stderr.contains(part), "{part} in {changed:?}");
    }
    it.fleet.hosts[0].kill();
    let recovered = it.recover_with(recover(&writable, &[])).await.success();
    assert!(!recovered.stderr.contains("[limits]"), "{recovered:?}");
    assert!(it.fleet.hosts[0].text("coordinator.toml").contains("uploads_max = 7"));
}
