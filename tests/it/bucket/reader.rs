//! Tests of `--from BUCKET`, which reads backups with no coordinator and no operator directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::CliOutput;
use tests::faults::crash_points::noise;
use tests::host::tree::{Tree, assert_same};
use tests::servers::s3::S3Operation;
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, KubeServer, S3, text};

use crate::bucket::recovery::{files, move_to_bucket};
use crate::retention::pruning::{agent_of, change_and_back_up};
use crate::storage::salvage::{assert_one_item_is_lost, back_up_many_files};

/// A machine that has only a bucket's URL and credentials.
struct BareMachine {
    url: String,
    variables: Vec<(String, String)>,
    home: tempfile::TempDir,
}

impl BareMachine {
    fn new(url: String, variables: Vec<(String, String)>) -> Self {
        Self { url, variables, home: tempfile::tempdir().expect("a directory") }
    }

    fn for_directory(bucket: &Path) -> Self {
        Self::new(tests::bucket_url(bucket), Vec::new())
    }

    /// Runs a command line, with `--from` and `more` appended.
    async fn run(&self, line: &str, more: &[&str]) -> CliOutput {
        let words = line.split(' ').chain(["--from", &self.url]).chain(more.iter().copied());
        let mut command = Cli::without_user().command(&words.collect::<Vec<_>>());
        command.env_clear().env("HOME", self.home.path()).envs(self.variables.iter().cloned());
        if !tests::is_simulated() {
            command.current_dir(self.home.path());
        }
        Cli::finish(command).await
    }

    /// Restores a backup into a new directory.
    async fn restore(&self, backup: &str, more: &[&str]) -> CliOutput {
        let to = tempfile::tempdir_in(self.home.path()).expect("a directory");
        self.run(&format!("restore {backup} --to {}", text(to.path())), more).await
    }

    async fn json(&self, line: &str, more: &[&str]) -> Value {
        self.run(line, more).await.success().json()
    }

    /// Restores into a new directory, compares it with `expected`, and returns the report.
    async fn assert_restores(&self, backup: &str, more: &[&str], expected: &Tree) -> Value {
        let to = tempfile::tempdir_in(self.home.path()).expect("a directory");
        let more = [more, &["--to", text(to.path())]].concat();
        let report = self.json(&format!("restore {backup}"), &more).await;
        assert_same(expected, &Tree::read(to.path()));
        report
    }
}

/// Gives the only coordinator a bucket, moves the backups there, and waits for their catalog.
async fn start_using_bucket(fleet: &mut Fleet, section: &str, machine: &BareMachine) {
    fleet.node_mut(1).kill();
    let sections = format!("[bucket]\n{section}[snapshots]\nschedule = \"never\"\n[limits]");
    fleet.node(1).edit_config("[limits]", &sections);
    fleet.start_node(1).await;
    move_to_bucket(fleet).await;
    until_true("the catalog is written", async || machine.run("backup list", &[]).await.exit == 0)
        .await;
}

async fn start_using_directory(fleet: &mut Fleet) -> (PathBuf, BareMachine) {
    let bucket = fleet.scratch("bucket");
    let machine = BareMachine::for_directory(&bucket);
    start_using_bucket(fleet, &format!("url = \"{}\"\n", machine.url), &machine).await;
    (bucket, machine)
}

/// Moves the backups to a bucket, and destroys the coordinator and the agent. Returns the runbook
/// variables of a user who has only the bucket, the shares and the fingerprint.
pub(crate) async fn lose_coordinators(
    fleet: &mut Fleet,
    agent: &mut Agent,
) -> [(&'static str, String); 3] {
    let (_, machine) = start_using_directory(fleet).await;
    let verified = agent.cli.json(&["backup", "verify", &agent.cluster]).await;
    agent.kill();
    fleet.node_mut(1).kill();
    let shares = share_flags(&fleet.recovery_shares()).join(" ");
    let fingerprint = verified["signer"].as_str().expect("a fingerprint");
    [
        ("CLUSTER", agent.cluster.clone()),
        ("FROM", format!("--from {}", machine.url)),
        ("DECRYPT", format!("{shares} --fingerprint {fingerprint}")),
    ]
}

fn share_flags(shares: &[PathBuf]) -> Vec<&str> {
    shares.iter().flat_map(|share| ["--share", text(share)]).collect()
}

fn column(rows: &Value, key: &str) -> Value {
    rows.as_array().expect("a list").iter().map(|row| row[key].clone()).collect()
}

#[tests::second_tier]
async fn read_only_access_is_enough_for_every_command() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::with_rules(directory.path());
    let mut fleet = Fleet::start_single().await;
    let mut agent = agent_of(&fleet).await;
    // This backup is small enough to be stored inline in the Raft log.
    assert_eq!(agent.backup().await, 1);
    let first = Tree::read(&agent.source);
    let mut machine = BareMachine::new(s3.url("fleet"), s3.variables());
    start_using_bucket(&mut fleet, &s3.config("url", "fleet"), &machine).await;
    let second = change_and_back_up(&agent, 2).await;
    let third = change_and_back_up(&agent, 3).await;
    assert_eq!(agent.backup().await, 4, "an unchanged backup");
    let listed = agent.cli.json(&["backup", "list"]).await;
    agent.kill();
    fleet.node_mut(1).kill();

    s3.allow(&json!({"Statement": [{"Action": ["s3:ListBucket", "s3:GetObject"]}]}));
    machine.variables = s3.variables();
    let (kek, shares) = (agent.kek(), fleet.recovery_shares());
    let (kek, shares) = (["--kek", text(&kek)], share_flags(&shares));
    let found = machine.json("backup list", &[]).await;
    for key in ["point", "committed", "manifest", "proved", "unchanged"] {
        assert_eq!(column(&found, key), column(&listed, key), "{key}");
    }
    // The coordinator's last requests have been answered by now.
    s3.rules().asked.clear();
    let report = machine.assert_restores("harbour", &shares, &third).await;
    assert_eq!(report["point"], "harbour@4");
    machine.assert_restores("harbour@1", &kek, &first).await;
    let at = listed[2]["committed_ms"].to_string();
    machine.assert_restores(&format!("harbour --at {at}"), &shares, &second).await;
    let shown = machine.json("backup show harbour@2", &kek).await;
    assert!(shown["contents"].to_string().contains("large"), "{shown}");
    let diff = machine.json("backup diff harbour@1 harbour", &shares).await;
    assert_eq!(column(&diff["added"], "path"), json!(["large"]));
    let changes = machine.json("changes", &shares).await;
    assert!(changes["groups"].to_string().contains("large"), "{changes}");
    let found = machine.json("find LARGE", &shares).await;
    assert!(found["items"][0]["command"].to_string().contains(" --from "), "{found}");
    assert_eq!(machine.json("backup verify harbour@3", &kek).await["decrypted"], true);
    assert_eq!(machine.json("backup verify --all", &[]).await["intact"], 1);

    // An export, and the command that the history recommends, both restore backup 2.
    let home = machine.home.path();
    machine.json(&format!("backup export harbour --at {at} --out two.srx"), &[]).await;
    let (export, to) = (home.join("two.srx"), home.join("exported"));
    let restore = ["restore", "--from", text(&export), "--to", text(&to), kek[0], kek[1]];
    Cli::without_user().json(&restore).await;
    assert_same(&second, &Tree::read(&to));
    let history = machine.json("history large", &kek).await;
    let command = history["items"][0]["states"][1]["command"].as_str().expect("a command");
    let line = command.strip_prefix("strongroom ").expect("a command");
    let from = format!(" --from {}", machine.url);
    assert!(line.contains(&from), "{command}");
    machine.json(&line.replace(&from, ""), &[]).await;
    assert_eq!(std::fs::read(home.join("restored/large")).expect("restored"), noise(40_000, 2));

    let reads = [S3Operation::List, S3Operation::Read, S3Operation::Look];
    let asked = s3.rules().asked.clone();
    assert!(!asked.is_empty() && asked.iter().all(|it| reads.contains(it)), "{asked:?}");
    assert!(!home.join(".config").exists());

    for (line, code, part) in [
        ("backup list harbor", Code::ClusterNotFound, "did you mean harbour"),
        ("backup show harbour@9", Code::PointNotFound, "backup list --from s3://"),
        ("backup list --stale", Code::InvalidArgument, "--stale"),
        ("backup export harbour --out x --data-dir y", Code::InvalidArgument, "--data-dir"),
        ("history large --from x.srx", Code::InvalidArgument, "one bucket"),
    ] {
        machine.run(line, &[]).await.assert_refused(line, code, &[part]);
    }
    let elsewhere = BareMachine::new(s3.url("other"), s3.variables());
    let refused = elsewhere.run("backup list", &[]).await;
    refused.assert_refused("a wrong prefix", Code::NothingMatches, &["prefix"]);
    let mut stranger = BareMachine::new(s3.url("fleet"), s3.variables());
    stranger.variables.push(("AWS_SECRET_ACCESS_KEY".to_owned(), "wrong".to_owned()));
    let refused = stranger.run("backup list", &[]).await;
    refused.assert_refused("a wrong secret", Code::Unavailable, &["AWS_SECRET_ACCESS_KEY"]);
    let manifest = listed[0]["manifest"].as_str().expect("an ID");
    let mut archived = s3.objects("fleet");
    archived.retain(|name| name.contains(manifest));
    s3.rules().archived = archived;
    let refused = machine.restore("harbour", &kek).await;
    refused.assert_refused("an archived object", Code::Unavailable, &["InvalidObjectState"]);
}

#[tests::simulated(second_tier)]
async fn damage_never_selects_an_older_backup_silently() {
    let mut fleet = Fleet::start_single().await;
    let mut agent = agent_of(&fleet).await;
    change_and_back_up(&agent, 1).await;
    let (bucket, machine) = start_using_directory(&mut fleet).await;
    let second = change_and_back_up(&agent, 2).await;
    let (before, catalog) = (files(&bucket), bucket.join("catalog"));
    let read = |record: PathBuf| std::fs::read(&record).ok().map(|bytes| (record, bytes));
    let earlier: BTreeMap<_, _> = files(&catalog).into_iter().filter_map(read).collect();
    change_and_back_up(&agent, 3).await;
    // This machine has now seen backup 3.
    let _ = agent.restore(&[], &fleet.scratch("seen")).await.success();
    agent.kill();
    fleet.node_mut(1).kill();
    let kek = agent.kek();
    let kek = ["--kek", text(&kek)];

    let size = |path: &PathBuf| path.metadata().expect("an object").len();
    let data = (&files(&bucket) - &before).into_iter().max_by_key(size).expect("an object");
    let mut bytes = std::fs::read(&data).expect("an object");
    bytes[20_000] ^= 1;
    std::fs::write(&data, bytes).expect("written");
    let refused = machine.restore("harbour", &kek).await;
    refused.assert_refused("a changed object", Code::Damaged, &["backup list --from"]);
    std::fs::remove_file(&data).expect("removed");
    let refused = machine.restore("harbour", &kek).await;
    refused.assert_refused("a missing object", Code::BundleNotFound, &["harbour@2"]);
    let listed = machine.json("backup list", &[]).await;
    assert_eq!(column(&listed, "absent_bundles"), json!([1, 0, 0]));

    // Put back the earlier records, which the leader may have replaced, and damage the later ones.
    let later: Vec<PathBuf> =
        files(&catalog).into_iter().filter(|it| !earlier.contains_key(it)).collect();
    later.iter().for_each(|record| std::fs::write(record, "damaged").expect("written"));
    earlier.iter().for_each(|(record, bytes)| std::fs::write(record, bytes).expect("written"));
    let refused = machine.restore("harbour", &kek).await;
    refused.assert_refused("a damaged record", Code::Damaged, &["catalog/", "harbour@2"]);
    machine.run("backup list", &[]).await.assert_refused("a list", Code::Partial, &[]);
    machine.assert_restores("harbour@2", &kek, &second).await;

    // A machine that has seen a later backup notices that the catalog lags.
    later.iter().for_each(|record| std::fs::remove_file(record).expect("removed"));
    // The leader may already have written a fleet record that names backup 3.
    let _ = std::fs::remove_dir_all(catalog.join("fleet"));
    let refused = agent.restore(&["--from", &machine.url], &fleet.scratch("lags")).await;
    refused.assert_refused("a lagging catalog", Code::Rollback, &["backup list --from"]);
}

#[tests::simulated(second_tier)]
async fn invariant_b3_damaged_object_loses_only_the_damaged_item() {
    let mut fleet = Fleet::start_single().await;
    let agent = agent_of(&fleet).await;
    let (bundle, expected) = back_up_many_files(&agent).await;
    let (bucket, machine) = start_using_directory(&mut fleet).await;
    let object = files(&bucket).into_iter().find(|it| text(it).contains(&bundle.to_string()));
    let object = object.expect("an object");
    let mut bytes = std::fs::read(&object).expect("an object");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&object, &bytes).expect("written");
    let (kek, to) = (agent.kek(), fleet.directory().join("from-bucket"));
    let from_bucket = async || {
        let _ = std::fs::remove_dir_all(&to);
        let line = format!("restore harbour --to {} --kek {}", text(&to), text(&kek));
        let refused = machine.run(&line, &[]).await;
        assert!(refused.stderr.contains("--partial"), "{}", refused.stderr);
        assert_one_item_is_lost(&machine.run(&line, &["--partial"]).await, &expected, &to);
    };
    from_bucket().await;

    let _ = fleet.admin_cli().run(&["node", "scrub"]).await;
    assert!(!object.exists(), "the object is quarantined");
    from_bucket().await;
    let to = fleet.directory().join("from-fleet");
    assert_one_item_is_lost(&agent.restore(&["--partial"], &to).await, &expected, &to);

    // A truncated object still has the first files.
    fleet.node_mut(1).kill();
    std::fs::create_dir_all(object.parent().expect("a directory")).expect("created");
    std::fs::write(&object, &bytes[..middle]).expect("written");
    let to = fleet.directory().join("truncated");
    let line = format!("restore harbour --to {} --kek {}", text(&to), text(&kek));
    let truncated = machine.run(&line, &["--partial"]).await;
    truncated.assert_refused("a truncated object", Code::Partial, &["items cannot be read"]);
    assert!(files(&to).len() > 5, "{}", truncated.stderr);
}

#[tests::simulated(second_tier)]
async fn new_shares_decrypt_backups_from_before_the_rotation() {
    let mut fleet = Fleet::start_single().await;
    let agent = agent_of(&fleet).await;
    let first = change_and_back_up(&agent, 1).await;
    let (_, machine) = start_using_directory(&mut fleet).await;
    let (key, out) = (fleet.recovery_files(), fleet.scratch("new-shares"));
    agent.cli.json(&["key", "rotate", "--recovery-key", text(&key), "--out", text(&out)]).await;
    agent.backup().await;
    let shares = [1, 2, 3].map(|number| out.join(format!("share-{number}-of-5.txt")));
    let shares = share_flags(&shares);
    until_true("the catalog has the new keys", async || {
        machine.run("backup verify harbour@1", &shares).await.exit == 0
    })
    .await;
    machine.assert_restores("harbour@1", &shares, &first).await;
    let refused = machine.restore("harbour@1", &["--recovery-key", text(&key)]).await;
    refused.assert_refused("the previous key", Code::WrongKey, &[]);

    let lost = agent.source.join("lost");
    std::fs::write(&lost, "content").expect("written");
    let before = agent.backup().await;
    std::fs::remove_file(&lost).expect("removed");
    let verify = format!("backup verify harbour@{}", agent.backup().await);
    until_true("the catalog has it", async || machine.run(&verify, &shares).await.exit == 0).await;
    let restored = machine.restore("harbour --at before-deletion --include lost", &shares).await;
    assert_eq!(restored.success().json()["point"], format!("harbour@{before}"));
}

#[tests::second_tier]
async fn unverified_backup_reaches_a_cluster_only_with_its_fingerprint() {
    let test = "unverified_backup_reaches_a_cluster_only_with_its_fingerprint";
    let directory = tempfile::tempdir().expect("a directory");
    let Some(server) = KubeServer::start(test, directory.path()).await else { return };
    let (maps, app) =
        ("/api/v1/namespaces/shop/configmaps", "/api/v1/namespaces/shop/configmaps/app");
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    server.create(maps, &json!({"metadata": {"name": "app"}, "data": {"a": "b"}})).await;
    let mut fleet = Fleet::start_single().await;
    let source = crate::kubernetes::backup::source(&server, "admin", "");
    let mut agent = Agent::enroll_with(&fleet, "harbour", directory.path(), &source).await;
    agent.backup().await;
    let (_, machine) = start_using_directory(&mut fleet).await;
    let verified = agent.cli.json(&["backup", "verify", "harbour"]).await;
    let fingerprint = verified["signer"].as_str().expect("a fingerprint");
    agent.kill();
    fleet.node_mut(1).kill();
    server.delete(app).await;

    let (kubeconfig, kek, shares) =
        (server.kubeconfig("admin"), agent.kek(), fleet.recovery_shares());
    let kubectl = tests::servers::peers::program("kubectl").expect("kubectl is installed");
    let get = ["--kek", text(&kek), "--", text(&kubectl), "get", "cm/app", "-o", "json"];
    assert_eq!(machine.json("open harbour -n shop", &get).await["data"]["a"], "b");

    let restore = format!("restore harbour cm/app -n shop --kubeconfig {}", text(&kubeconfig));
    let with_shares =
        async |more: &str| machine.run(&format!("{restore}{more}"), &share_flags(&shares)).await;
    with_shares("").await.assert_refused("unconfirmed", Code::InvalidArgument, &["--fingerprint"]);
    let other = format!(" --fingerprint {}", "0".repeat(64));
    with_shares(&other).await.assert_refused("another key", Code::WrongKey, &[fingerprint]);
    let _ = with_shares(" --dry-run").await.success();
    assert!(!server.has(app).await);
    let report = with_shares(&format!(" --fingerprint {fingerprint}")).await.success().json();
    assert_eq!(report["trust"]["origin"], "proven");
    assert_eq!(server.get(app).await["data"]["a"], "b");

    // Only the cluster can have encrypted a backup for its cluster key.
    server.delete(app).await;
    machine.json(&restore, &["--kek", text(&kek)]).await;
    assert!(server.has(app).await);
}
