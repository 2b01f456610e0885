//! Runs the disaster recovery runbook for the loss of all coordinators, from a snapshot and three
//! recovery key shares to a two-node fleet.
//!
//! An agent that restarts during the recovery resumes backups, and stays with the new fleet when
//! the old one returns.

use std::path::{Path, PathBuf};
use std::process::Command;

use proto::identity::Principal as Who;
use proto_types::ClusterId;
use tests::agent::SCHEDULE_NEVER;
use tests::cli::clear_inherited_env;
use tests::host::binary::strongroom;
use tests::host::ports::Port;
use tests::host::process::Process;
use tests::host::tree::{Tree, assert_same};
use tests::wait::until_true;
use tests::{BootstrappedFleet, Cli, Runbook, text, until};

use crate::access::enroll::loopback;

/// A manually configured agent.
struct ManualAgent {
    directory: PathBuf,
    process: Option<Process>,
}

impl ManualAgent {
    async fn set_up(fleet: &BootstrappedFleet, source: &Path) -> Self {
        let directory = fleet.directory().join("agent");
        let made = fleet.json(0, &["agent", "init", "--dir", text(&directory)]).await;
        let signing = made["signing_public_key"].as_str().expect("a key").to_owned();
        let registered =
            fleet.json(0, &["cluster", "register", "harbour", "--signing-key", &signing]).await;
        let id: ClusterId =
            registered["cluster_id"].as_str().expect("an id").parse().expect("an id");
        let tls = fleet.certify("agent", Who::Agent(id));
        // Copy the root certificate so that it survives the loss of the hosts.
        let ca = directory.join("ca.pem");
        std::fs::copy(&tls.ca, &ca).expect("copied");
        let config = format!(
            "cluster = \"harbour\"\ncoordinators = [\"{}\"]\nstate_dir = \".\"\n\
             recovery_key = \"{}\"\n[tls]\nca = \"{}\"\ncertificate = \"{}\"\nkey = \"{}\"\n\
             {SCHEDULE_NEVER}[[sources]]\nkind = \"directory\"\npath = \"{}\"\nkeys = [\"keys/**\"]\n",
            fleet.hosts[0].address(),
            fleet.directory().join("keys/recovery.pub").display(),
            ca.display(),
            tls.certificate.display(),
            tls.key.display(),
            source.display(),
        );
        std::fs::write(directory.join("agent.toml"), config).expect("written");
        Self { directory, process: None }
    }

    async fn start(&mut self) {
        let mut command = Command::new(strongroom());
        command
            .args([
                "--log",
                "json",
                "--log-level",
                "debug",
                "agent",
                "run",
                "--stop-with-stdin",
                "--config",
            ])
            .arg(self.directory.join("agent.toml"));
        clear_inherited_env(&mut command);
        let log = self.directory.join("log.json");
        let mut process = Process::start("agent", &mut command, &log);
        let socket = self.directory.join("agent.sock");
        until("the agent's socket answers", async || {
            assert!(
                process.exit_status().is_none(),
                "{}",
                tests::fleet::logs::ServerLog::at(&log).tail()
            );
            std::os::unix::net::UnixStream::connect(&socket).ok().map(drop)
        })
        .await;
        self.process = Some(process);
    }

    async fn backup(&self) -> u64 {
        let config = self.directory.join("agent.toml");
        let done = until("the agent takes a backup", async || {
            let done = Cli::without_user().run(&["backup", "now", "--config", text(&config)]).await;
            let is_busy = done.exit != 0 && done.error().0 == "BUSY";
            (!is_busy).then_some(done)
        })
        .await;
        done.success().json()["sequence"].as_u64().expect("a number")
    }
}

#[tests::second_tier]
async fn operations_all_lost_runbook_works() {
    let mut fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let source = fleet.directory().join("source");
    std::fs::create_dir_all(source.join("keys")).expect("made");
    std::fs::write(source.join("keys/unseal"), "not for everybody").expect("made");
    std::fs::write(source.join("app.yaml"), "replicas: 3\n").expect("made");
    let mut agent = ManualAgent::set_up(&fleet, &source).await;
    agent.start().await;
    assert_eq!(agent.backup().await, 1);
    let first = Tree::read(&source);
    // Re-enroll the first admin, so that the original certificate is revoked in every later
    // snapshot.
    let again = ["user", "add", "admin", "--role", "admin", "--again"];
    let token = fleet.json(0, &again).await["token"].as_str().expect("a token").to_owned();
    let _ = fleet.run_as_admin(0, &["user", "enroll", &token]).await.success();
    let snapshot = fleet.directory().join("fleet.snapshot");
    fleet.json(0, &["snapshot", "save", text(&snapshot), "--include-bundles"]).await;
    fleet.hosts[0].kill();
    let away = fleet.directory().join("away");
    std::fs::rename(fleet.hosts[0].directory(), &away).expect("the host is gone");

    let key = fleet.directory().join("keys/recovery.key");
    let share = |number| fleet.directory().join(format!("keys/share-{number}-of-5.txt"));
    let [one, four, five] = [1, 4, 5].map(share);
    let mut page = Runbook::for_new_hosts(
        &fleet.directory().join("runbook"),
        "lost-coordinators.md#recover-from-a-snapshot",
    );
    let (ports, hosts) = (
        [Port::reserve(), Port::reserve()],
        ["new-1", "new-2"].map(|name| fleet.directory().join(name)),
    );
    let addresses = ports.each_ref().map(Port::address);
    // Give the agent the new address early, and start it before any coordinator is running.
    drop(agent.process.take());
    let config = agent.directory.join("agent.toml");
    let changed = std::fs::read_to_string(&config).expect("read");
    let old = format!("\"{}\"", fleet.hosts[0].address());
    let both = format!("{old}, \"{}\"", addresses[0]);
    std::fs::write(&config, changed.replace(&old, &both)).expect("written");
    agent.start().await;
    let variables = [
        ("SNAPSHOT", text(&snapshot)),
        ("SHARE_1", text(&five)),
        ("SHARE_2", text(&one)),
        ("SHARE_3", text(&four)),
        ("ADDRESS", &addresses[0]),
    ];
    assert!(page.run_in(&hosts[0], &variables).await.contains("intact"));
    page.run_in(&hosts[0], &variables).await;
    let log = agent.directory.join("log.json");
    until_true("the agent hears that the fleet is empty", async || {
        std::fs::read_to_string(&log).is_ok_and(|contents| contents.contains("no clusters"))
    })
    .await;
    let restored = page.run_in(&hosts[0], &variables).await;
    assert!(restored.contains("generation 1") && restored.contains("none missing"), "{restored}");
    assert!(restored.contains("trusts CA number 0"), "{restored}");

    let user_dir = Runbook::coordinator_of(&hosts[0]).join("operator");
    let mut add = page.follow("coordinators.md#add-a-coordinator");
    let new = [
        ("STRONGROOM_USER_DIR", text(&user_dir)),
        ("NEW", "coordinator-b"),
        ("ADDRESS", &*addresses[1]),
    ];
    let printed = add.run_in(&hosts[0], &new).await;
    let token = printed
        .split_whitespace()
        .max_by_key(|word| word.len())
        .expect("the token is the longest word")
        .to_owned();
    add.run_in(&hosts[1], &[("TOKEN", &token), ("ADDRESS", &addresses[1])]).await;
    until_true("the new coordinator answers", async || {
        let nodes = Cli::with_user_dir(&user_dir).json(&["node", "list"]).await["nodes"].take();
        nodes.as_array().expect("nodes").iter().filter(|it| it["reachable"] == true).count() == 2
    })
    .await;
    assert_eq!(agent.backup().await, 1_000_001);
    let seen = page.run_in(&hosts[0], &variables).await;
    for part in ["promoting coordinator-b", "decrypted  harbour@", "only 2 voting"] {
        assert!(seen.contains(part), "{part} in {seen}");
    }
    page.finish();

    let first_new = agent.backup().await;
    let out = fleet.directory().join("restored");
    let arguments = [
        "--user-dir",
        text(&user_dir),
        "restore",
        "--backup",
        "harbour@1",
        "--to",
        text(&out),
        "--recovery-key",
        text(&key),
    ];
    Cli::without_user().run(&arguments).await.success().json();
    assert_same(&first, &Tree::read(&out));

    // The old fleet returns. It is listed first in both the agent's and a user's configuration.
    std::fs::rename(&away, fleet.hosts[0].directory()).expect("the host is back");
    fleet.start_first_host().await;
    drop(agent.process.take());
    agent.start().await;
    assert_eq!(agent.backup().await, first_new + 1);
    let file = user_dir.join("operator.toml");
    let contents = std::fs::read_to_string(&file).expect("read");
    std::fs::write(&file, contents.replace(&addresses[0], fleet.hosts[0].address()))
        .expect("written");
    let status = ["--user-dir", text(&user_dir), "status"];
    assert_eq!(Cli::without_user().run(&status).await.success().json()["generation"], 1);
}
