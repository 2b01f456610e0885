//! Tests disaster recovery by running the documented runbooks verbatim: recovery from only the
//! bucket, from one export and the shares, and after the loss of coordinators, a workload cluster
//! or all admins.

use std::path::{Path, PathBuf};

use proto::identity::{Principal as Who, Role};
use proto_types::Code;
use serde_json::Value;
use tests::host::ports::Port;
use tests::host::tree::{Tree, assert_same};
use tests::wait::until_true;
use tests::{BootstrappedFleet, Cli, Runbook, S3, text};

use tests::faults::crash_points::{copy_tree, noise};

use crate::access::enroll::{EnrolledAgent, loopback};

fn make_source(source: &Path) {
    std::fs::create_dir_all(source.join("keys")).expect("made");
    std::fs::write(source.join("keys/unseal"), "not for everybody").expect("made");
    std::fs::write(source.join("app.yaml"), "replicas: 3\n").expect("made");
    std::fs::write(source.join("big"), noise(300_000, 41)).expect("made");
}

/// Returns the enrollment or join token in a command's output.
fn token_in(printed: &str) -> String {
    let is_token = |word: &&str| {
        ["strongroom-enroll-", "strongroom-join-"].iter().any(|begin| word.starts_with(begin))
    };
    let word = printed.split_whitespace().find(is_token);
    word.unwrap_or_else(|| panic!("no token in {printed}")).to_owned()
}

/// An enrolled agent process with a directory source.
struct RunningAgent(EnrolledAgent);

impl RunningAgent {
    async fn start(directory: &Path, source: &Path) -> Self {
        let config = directory.join("agent.toml");
        let made = std::fs::read_to_string(&config).expect("agent.toml");
        // Disable the schedule, because the tests count the backups that they request.
        let mut config_text = made.replace("schedule = \"30 2 * * *\"", "schedule = \"never\"");
        assert_ne!(config_text, made);
        config_text += &format!(
            "\n[[sources]]\nkind = \"directory\"\npath = {:?}\nkeys = [\"keys/**\"]\n",
            text(source)
        );
        std::fs::write(&config, config_text).expect("agent.toml");
        let mut agent = EnrolledAgent { directory: directory.to_owned(), process: None };
        agent.start_process().await;
        Self(agent)
    }

    async fn backup(&self) -> Value {
        self.0.backup().await.success().json()
    }
}

/// Enrolls and starts an agent that backs up `source`.
async fn start_enrolled_agent(fleet: &BootstrappedFleet, source: &Path) -> RunningAgent {
    let made = fleet.json(0, &["cluster", "enroll", "harbour"]).await;
    let token = made["token"].as_str().expect("a token");
    let directory = fleet.directory().join("agent");
    Cli::without_user()
        .run(&["agent", "enroll", token, "--dir", text(&directory)])
        .await
        .success()
        .json();
    RunningAgent::start(&directory, source).await
}

/// Returns the paths of three of the recovery key's five shares.
fn shares(fleet: &BootstrappedFleet) -> [PathBuf; 3] {
    [2, 3, 5].map(|number| fleet.directory().join(format!("keys/share-{number}-of-5.txt")))
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 2)]
async fn operations_fleet_is_restored_from_the_bucket_alone() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::start(directory.path());
    let mut fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let bucket = fleet.directory().join("bucket.toml");
    std::fs::write(&bucket, format!("\n[bucket]\n{}", s3.config("url", "bundles"))).expect("made");
    fleet.hosts[0].kill();
    let config = fleet.hosts[0].directory().join("coordinator.toml");
    let sections = [&config, &bucket].map(std::fs::read_to_string);
    std::fs::write(&config, sections.map(|text| text.expect("readable")).concat())
        .expect("written");
    fleet.start_first_host().await;
    fleet.json(0, &["fleet", "bundles", "--to", "bucket"]).await;

    let source = fleet.directory().join("source");
    make_source(&source);
    let agent = start_enrolled_agent(&fleet, &source).await;
    assert_eq!(agent.backup().await["sequence"], 1);
    std::fs::write(source.join("app.yaml"), "replicas: 5\n").expect("written");
    assert_eq!(agent.backup().await["sequence"], 2);
    let expected = Tree::read(&source);
    until_true("the agent has reported its version", async || {
        fleet.json(0, &["cluster", "list"]).await[0]["agent"]["version"].is_string()
    })
    .await;
    until_true("the catalog has a full record", async || {
        s3.objects("bundles").iter().any(|name| name.ends_with("full"))
    })
    .await;
    // Each change writes a fleet record.
    fleet.json(0, &["cluster", "label", "harbour", "env=prod"]).await;
    drop(agent);
    fleet.hosts[0].kill();
    // The admin's login is on a workstation.
    let user_dir = fleet.directory().join("workstation");
    std::fs::rename(fleet.user_dir(), &user_dir).expect("moved");
    std::fs::remove_dir_all(fleet.hosts[0].directory()).expect("the host is gone");

    let mut page = Runbook::for_new_hosts(
        &fleet.directory().join("runbook"),
        "lost-coordinators.md#recover-from-the-bucket",
    );
    let (port, host) = (Port::reserve(), fleet.directory().join("new"));
    let (address, [one, two, three]) = (port.address(), shares(&fleet));
    let (url, credentials) = (s3.url("bundles"), s3.variables());
    let mut variables = vec![
        ("STRONGROOM_USER_DIR", text(&user_dir)),
        ("BUCKET_URL", url.as_str()),
        ("FLAGS", "--old-fleet-is-off --yes"),
        ("SHARE_1", text(&one)),
        ("SHARE_2", text(&two)),
        ("SHARE_3", text(&three)),
        ("ADDRESS", &*address),
    ];
    variables.extend(credentials.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    let listed = page.run_in(&host, &variables).await;
    assert!(listed.contains("harbour@2"), "{listed}");
    let mut first_terminal = page.split(1);
    let start = async {
        let config = Runbook::coordinator_of(&host).join("coordinator.toml");
        until_true("the command has written the config", async || config.exists()).await;
        page.run_in(&host, &variables).await
    };
    tokio::join!(first_terminal.run_in(&host, &variables), start);
    let shown = page.run_in(&host, &variables).await;
    assert!(shown.contains("harbour: its agent is offline"), "{shown}");
    page.finish();
    let cli = Cli::with_user_dir(&user_dir);
    let findings = cli.json(&["finding", "list"]).await;
    let kinds = findings.as_array().expect("a list").iter().map(|finding| &finding["kind"]);
    let is_left = |kind: &&Value| **kind == "restored" || **kind == "access-unreviewed";
    assert_eq!(kinds.filter(is_left).count(), 0, "{findings}");
    let status = cli.json(&["fleet", "bundles", "status"]).await;
    assert!(status["home"] == "bucket" && status["in_bucket"] == status["bundles"], "{status}");

    let out = fleet.directory().join("restored");
    let arguments = ["--user-dir", text(&user_dir), "restore", "--cluster", "harbour"];
    let key = fleet.directory().join("keys/recovery.key");
    let to = ["--to", text(&out), "--recovery-key", text(&key)];
    Cli::without_user().run(&[&arguments[..], &to].concat()).await.success().json();
    assert_same(&expected, &Tree::read(&out));
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 2)]
async fn operations_both_histories_are_recovered_after_a_total_rollback() {
    let mut fleet = BootstrappedFleet::prepare(loopback(1)).await;
    let root = fleet.directory().to_owned();
    let (settings, bucket) = (root.join("settings.toml"), root.join("bucket"));
    std::fs::create_dir(&bucket).expect("made");
    std::fs::write(&settings, format!("[bucket]\nurl = \"file://{}\"\n", text(&bucket)))
        .expect("written");
    let _ = fleet.init(&["--settings", text(&settings)]).await.success();
    fleet.start_first_host().await;
    fleet.json(0, &["fleet", "bundles", "--to", "bucket"]).await;
    let source = root.join("source");
    make_source(&source);
    let agent = start_enrolled_agent(&fleet, &source).await;
    let mut trees = Vec::new();
    let (data, image) = (fleet.hosts[0].directory().join("data"), root.join("image"));
    for number in 1..=4 {
        // Backups 2 and 3 are made after the image, and the fourth is number 2 again.
        if number % 2 == 0 {
            fleet.hosts[0].stop().await;
            if number == 2 {
                copy_tree(&data, &image);
            } else {
                std::fs::remove_dir_all(&data).expect("removed");
                copy_tree(&image, &data);
            }
            fleet.start_first_host().await;
        }
        std::fs::write(source.join("app.yaml"), format!("replicas: {number}\n")).expect("written");
        agent.backup().await;
        trees.push(Tree::read(&source));
    }
    until_true("the finding is raised", async || {
        fleet.json(0, &["finding", "list"]).await.to_string().contains("catalog-ahead")
    })
    .await;

    let mut page = Runbook::for_new_hosts(
        &root.join("runbook"),
        "lost-coordinators.md#all-disks-were-rolled-back",
    );
    let (host, user_dir) = (root.join("host"), fleet.user_dir());
    Runbook::link_coordinator_dir(&host, fleet.hosts[0].directory());
    let (snapshot, old) = (root.join("saved.snapshot"), root.join("old"));
    let (address, [one, two, three]) = (fleet.hosts[0].address().to_owned(), shares(&fleet));
    let variables = [
        ("STRONGROOM_USER_DIR", text(&user_dir)),
        ("SNAPSHOT", text(&snapshot)),
        ("OLD", text(&old)),
        ("SHARE_1", text(&one)),
        ("SHARE_2", text(&two)),
        ("SHARE_3", text(&three)),
        ("ADDRESS", &*address),
    ];
    assert!(page.run_in(&host, &variables).await.contains("catalog-ahead"));
    // The page can only stop a coordinator that its `systemctl` has started.
    fleet.hosts[0].stop().await;
    page.run_in(&host, &variables).await;
    page.run_in(&host, &variables).await;
    let finished = page.run_in(&host, &variables).await;
    assert!(!finished.contains("catalog-ahead"), "{finished}");
    page.finish();

    assert_eq!(agent.backup().await["sequence"], 1_000_001);
    let cli = Cli::with_user_dir(&Runbook::coordinator_of(&host).join("operator"));
    let key = root.join("keys/recovery.key");
    for (number, tree) in [1, 4, 5, 6].into_iter().zip(&trees) {
        let (id, out) = (format!("harbour@{number}"), root.join(format!("restored-{number}")));
        cli.json(&["restore", "--backup", &id, "--to", text(&out), "--recovery-key", text(&key)])
            .await;
        assert_same(tree, &Tree::read(&out));
    }
}

/// Loses one disk, then all coordinators but one. Each time, the replacements join and receive the
/// fleet's shared settings.
#[tests::second_tier]
async fn operations_fleet_recovers_from_disk_and_quorum_loss() {
    let mut fleet = BootstrappedFleet::prepare(loopback(3)).await;
    let (root, settings) = (fleet.directory().to_owned(), fleet.directory().join("settings.toml"));
    let schedule = "[snapshots]\nschedule = \"0 0 1 1 *\"\n";
    std::fs::write(&settings, format!("{schedule}to = \"file://{}\"\n", text(&root)))
        .expect("written");
    let _ = fleet.init(&["--settings", text(&settings)]).await.success();
    fleet.start_first_host().await;
    for host in [1, 2] {
        fleet.join_and_promote(host).await;
    }
    let source = root.join("source");
    make_source(&source);
    let agent = start_enrolled_agent(&fleet, &source).await;
    assert_eq!(agent.backup().await["sequence"], 1);

    let user_dir = fleet.user_dir();
    let ports = [Port::reserve(), Port::reserve(), Port::reserve()];
    let addresses = ports.each_ref().map(Port::address);
    let joins = async |page: &mut Runbook, name: &str, address: &str, blocks: usize| {
        let host = root.join(name);
        let variables =
            [("STRONGROOM_USER_DIR", text(&user_dir)), ("NEW", name), ("ADDRESS", address)];
        let token = token_in(&page.run_in(&host, &variables).await);
        page.run_in(&host, &[&variables[..], &[("TOKEN", &*token)]].concat()).await;
        for _ in 2..blocks {
            page.run_in(&host, &variables).await;
        }
        let config = Runbook::coordinator_of(&host).join("coordinator.toml");
        let config = std::fs::read_to_string(config).expect("a config");
        assert!(config.contains("[snapshots]") && config.contains("0 0 1 1 *"), "{config}");
    };

    fleet.hosts[2].kill();
    std::fs::remove_dir_all(fleet.hosts[2].directory()).expect("the disk is lost");
    let mut page =
        Runbook::for_new_hosts(&root.join("one-disk"), "coordinators.md#replace-a-coordinator");
    let lost = fleet.hosts[2].name().to_owned();
    let variables = [("STRONGROOM_USER_DIR", text(&user_dir)), ("LOST", &*lost)];
    page.run_in(&root.join("desk"), &variables).await;
    page.finish();
    let mut page = page.follow("coordinators.md#add-a-coordinator");
    joins(&mut page, "four", &addresses[0], 3).await;
    let seen = page.run_in(&root.join("desk"), &variables).await;
    assert!(seen.contains("four") && seen.contains("no findings"), "{seen}");
    page.finish();
    assert_eq!(agent.backup().await["sequence"], 2);

    // Dropping the runbook stops the new coordinator. Stop the others too.
    drop(page);
    fleet.hosts[1].kill();
    fleet.hosts[0].kill();
    let (left, name) = (root.join("left"), fleet.hosts[0].name().to_owned());
    Runbook::link_coordinator_dir(&left, fleet.hosts[0].directory());
    let mut page =
        Runbook::for_new_hosts(&root.join("majority"), "lost-coordinators.md#quorum-loss");
    let variables = [("STRONGROOM_USER_DIR", text(&user_dir)), ("NODE", &*name)];
    page.run_in(&left, &variables).await;
    let output = page.run_in(&left, &variables).await;
    assert!(output.contains("recovered-by-force") && output.contains("harbour@2"), "{output}");
    let mut twice = page.follow("coordinators.md#add-a-coordinator").split(2);
    for (name, address) in ["five", "six"].into_iter().zip(&addresses[1..]) {
        joins(&mut twice, name, address, 2).await;
        twice.rewind();
    }
    until_true("the new coordinators answer", async || {
        let nodes = fleet.json(0, &["node", "list"]).await["nodes"].take();
        nodes.as_array().expect("nodes").iter().filter(|it| it["reachable"] == true).count() == 3
    })
    .await;
    page.run_in(&left, &variables).await;
    page.finish();
    let nodes = fleet.json(0, &["node", "list"]).await;
    let voters = nodes["nodes"].as_array().expect("nodes").iter().filter(|n| n["voter"] == true);
    assert_eq!(voters.count(), 3, "{nodes}");
    assert!(agent.backup().await["sequence"].as_u64() > Some(1_000_000));
}

#[tests::second_tier]
async fn operations_lost_cluster_is_restored_and_resumes_backups() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let source = fleet.directory().join("source");
    make_source(&source);
    let agent = start_enrolled_agent(&fleet, &source).await;
    agent.backup().await;
    std::fs::write(source.join("app.yaml"), "replicas: 5\n").expect("changed");
    assert_eq!(agent.backup().await["sequence"], 2);
    let expected = Tree::read(&source);
    let kek = std::fs::read_to_string(agent.0.directory.join("state/kek.key"));
    let lost = agent.0.directory.clone();
    drop(agent);
    for directory in [&source, &lost] {
        std::fs::remove_dir_all(directory).expect("the cluster is gone");
    }

    let mut page = Runbook::for_new_hosts(
        &fleet.directory().join("runbook"),
        "start-machines.md#restore-a-lost-machine",
    );
    let host = fleet.directory().join("new-machine");
    let at = |name: &str| fleet.directory().join(name);
    let [export, target, keys, agent_dir] =
        ["harbour-2.srx", "target", "cluster-keys", "new-agent"].map(at);
    let (user_dir, [one, two, three]) = (fleet.user_dir(), shares(&fleet));
    let variables = [
        ("STRONGROOM_USER_DIR", text(&user_dir)),
        ("CLUSTER", "harbour"),
        ("POINT", "harbour@2"),
        ("EXPORT", text(&export)),
        ("TARGET", text(&target)),
        ("KEYS", text(&keys)),
        ("AGENT_DIR", text(&agent_dir)),
        ("SHARE_1", text(&one)),
        ("SHARE_2", text(&two)),
        ("SHARE_3", text(&three)),
    ];
    assert!(page.run_in(&host, &variables).await.contains("harbour@2"));
    for _ in 0..3 {
        page.run_in(&host, &variables).await;
    }
    assert_same(&expected, &Tree::read(&target));
    let token = token_in(&page.run_in(&host, &variables).await);
    let with_token = [&variables[..], &[("TOKEN", &*token)]].concat();
    page.run_in(&host, &with_token).await;
    if let Ok(kek) = kek {
        let found = std::fs::read_to_string(agent_dir.join("state/kek.key")).expect("its KEK");
        assert_eq!(found, kek, "the cluster keeps its key");
    }
    let agent = RunningAgent::start(&agent_dir, &target).await;
    assert_eq!(agent.backup().await["sequence"], 3, "it goes on from its newest point");
    let seen = page.run_in(&host, &variables).await;
    assert!(seen.contains("decrypted  harbour@4"), "{seen}");
    page.finish();
}

#[tests::second_tier]
async fn operations_export_and_shares_suffice_for_recovery() {
    let mut fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let source = fleet.directory().join("source");
    make_source(&source);
    let agent = start_enrolled_agent(&fleet, &source).await;
    agent.backup().await;
    let expected = Tree::read(&source);
    let export = fleet.directory().join("harbour-1.srx");
    fleet.json(0, &["backup", "export", "--backup", "harbour@1", "--out", text(&export)]).await;
    let lost = agent.0.directory.clone();
    drop(agent);
    fleet.hosts[0].kill();
    let host = fleet.hosts[0].directory().to_owned();
    for directory in [&source, &lost, &host] {
        std::fs::remove_dir_all(directory).expect("all is gone");
    }
    // A real user would have only the shares, so remove the key files.
    std::fs::remove_file(fleet.directory().join("keys/recovery.key")).expect("removed");
    std::fs::remove_file(fleet.directory().join("keys/recovery.pub")).expect("removed");

    let mut page = Runbook::for_new_hosts(
        &fleet.directory().join("runbook"),
        "lost-coordinators.md#start-again-from-an-export",
    );
    let (port, host) = (Port::reserve(), fleet.directory().join("new"));
    let at = |name: &str| fleet.directory().join(name);
    let [target, keys, agent_dir] = ["target", "new-keys", "new-agent"].map(at);
    let (address, [one, two, three]) = (port.address(), shares(&fleet));
    let variables = [
        ("EXPORT", text(&export)),
        ("TARGET", text(&target)),
        ("NEW_KEYS", text(&keys)),
        ("FLEET", "second"),
        ("ADDRESS", &*address),
        ("CLUSTER", "harbour"),
        ("AGENT_DIR", text(&agent_dir)),
        ("SHARE_1", text(&one)),
        ("SHARE_2", text(&two)),
        ("SHARE_3", text(&three)),
    ];
    assert!(page.run_in(&host, &variables).await.contains("unverified"));
    page.run_in(&host, &variables).await;
    assert_same(&expected, &Tree::read(&target));
    page.run_in(&host, &variables).await;
    let token = token_in(&page.run_in(&host, &variables).await);
    let with_token = [&variables[..], &[("TOKEN", &*token)]].concat();
    page.run_in(&host, &with_token).await;
    page.finish();
    let agent = RunningAgent::start(&agent_dir, &target).await;
    assert_eq!(agent.backup().await["sequence"], 1);
}

#[tests::second_tier]
async fn operations_shares_recover_lost_admin_access() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let stranger = fleet.certify("viewer", Who::User { name: "v".into(), role: Role::Viewer });
    let lost = fleet.directory().join("stolen");
    std::fs::rename(fleet.user_dir(), &lost).expect("it is lost, and somebody finds it");
    let host = fleet.directory().join("host");
    Runbook::link_coordinator_dir(&host, fleet.hosts[0].directory());
    let config = fleet.hosts[0].directory().join("coordinator.toml");
    let (new, [one, two, three]) = (fleet.directory().join("new-admin"), shares(&fleet));

    // A coordinator's files with the shares of another recovery key are rejected.
    let keys = fleet.directory().join("other-keys");
    let _ = Cli::without_user().run(&["key", "init", "--out", text(&keys)]).await.success();
    let mut arguments = vec!["user", "recover", "--config", text(&config), "--dir", text(&new)];
    let others = [1, 2, 3].map(|number| keys.join(format!("share-{number}-of-5.txt")));
    arguments.extend(others.iter().flat_map(|share| ["--share", text(share)]));
    let refused = Cli::without_user().run(&arguments).await;
    refused.assert_refused("another key", Code::WrongKey, &["fleet's recovery key"]);
    // The correct shares are also rejected without a coordinator's certificate.
    let text_of = std::fs::read_to_string(&config).expect("readable");
    let other = fleet.hosts[0].directory().join("other.toml");
    let changed = text_of
        .replace("tls/node.pem", text(&stranger.certificate))
        .replace("tls/node.key", text(&stranger.key));
    std::fs::write(&other, changed).expect("written");
    let [a, b, c] = [&one, &two, &three].map(|share| text(share));
    let right = ["--share", a, "--share", b, "--share", c, "--dir", text(&new)];
    let as_viewer = [&["user", "recover", "--config", text(&other)], &right[..]].concat();
    let refused = Cli::without_user().run(&as_viewer).await;
    refused.assert_refused(
        "no coordinator",
        Code::PermissionDenied,
        &["a coordinator's certificate"],
    );
    assert!(!new.join("operator.toml").exists());

    let runbook = fleet.directory().join("runbook");
    let mut page = Runbook::for_sections(&runbook, "users.md", &["Recover admin access"]);
    // The tests with pods run the steps for Helm.
    drop(page.split(3));
    let variables = [
        ("ADMIN", "admin"),
        ("USER_DIR", text(&new)),
        ("SHARE_1", a),
        ("SHARE_2", b),
        ("SHARE_3", c),
    ];
    assert!(page.run_in(&host, &variables).await.contains("enrolled     admin admin"));
    let seen = page.run_in(&host, &variables).await;
    assert!(seen.contains("admin-recovered") && seen.contains("critical"), "{seen}");
    assert!(page.run_in(&host, &variables).await.contains("strongroom-enroll-"));
    page.finish();

    let by = |directory: &Path, more: &[&str]| {
        let arguments = [&["--user-dir", text(directory)], more].concat();
        Cli::finish(Cli::without_user().command(&arguments))
    };
    let audit = by(&new, &["audit", "list", "--action", "recover-admin"]).await.success().json();
    assert_eq!(
        (&audit[0]["actor"]["kind"], &audit[0]["subject"]["text"]),
        (&"console".into(), &"admin".into())
    );
    let refused = by(&lost, &["node", "list"]).await;
    refused.assert_refused("what the name had", Code::Unauthenticated, &["revoked"]);
}
