//! Tests process startup with invalid config files and keys. The error names the file, line, key
//! and fix, and the exit code matches the stable error code.

use proto::identity::{Principal as Who, Role};
use proto_types::{Code, NodeId};
use tests::cli::TableTestFailures;
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, TestFleetSettings};

/// A test case: its description, the config text to replace, the replacement, and the substrings
/// that the error must contain.
type InvalidConfigCase = (&'static str, &'static str, &'static str, &'static [&'static str]);

#[tests::second_tier]
async fn bad_input_coordinator_config_errors_give_location_and_fix() {
    let fleet =
        Fleet::prepare(TestFleetSettings { has_slow_elections: false, ..Default::default() });
    let rows: &[InvalidConfigCase] = &[
        (
            "an unknown key",
            "data_dir = \"data\"",
            "data_dir = \"data\"\ndata_dri = \"typo\"",
            &["line 4", "data_dri"],
        ),
        ("an unknown key in a section", "[raft]", "[raft]\nheart = 1", &["`heart`"]),
        ("a missing key", "listen = \"127.0.0.1:", "#", &["`listen`"]),
        ("no TOML", "node_id = 1", "node_id = = 1", &["line 1"]),
        ("another type", "node_id = 1", "node_id = \"one\"", &["line 1", "expected"]),
        (
            "an id that is none",
            "recovery_hpke = \"",
            "recovery_hpke = \"zz",
            &["fleet.recovery_hpke", "64 hexadecimal digits", "recovery.pub"],
        ),
        (
            "timings that cannot be",
            "[raft]",
            "[raft]\nheartbeat_ms = 500",
            &["heartbeat_ms (500)", "election_timeout_min_ms"],
        ),
        ("not among the members", "node_id = 1", "node_id = 9", &["node_id 9", "join = true"]),
        (
            "an address as of a web page",
            "address = \"127.0.0.1",
            "address = \"https://127.0.0.1",
            &["members.address", "scheme", "HOST:PORT"],
        ),
        (
            "a limit too low",
            "request_bytes_max = ",
            "request_bytes_max = 1#",
            &["limits.request_bytes_max", "2 MiB"],
        ),
    ];
    let original = std::fs::read_to_string(fleet.node(1).config()).expect("read");
    let path = fleet.node(1).config().display().to_string();
    let mut problems = TableTestFailures::default();
    for (what, from, to, parts) in rows {
        fleet.node(1).edit_config(from, to);
        let mut command = fleet.node(1).command();
        command.args(["--output", "json"]);
        let done = Cli::finish(command).await;
        let parts: Vec<&str> = [&path[..]].into_iter().chain(parts.iter().copied()).collect();
        problems.record(done.check_refused(what, Code::InvalidConfig, &parts));
        std::fs::write(fleet.node(1).config(), &original).expect("written");
        assert!(!fleet.node(1).data().exists(), "{what}: nothing was begun");
    }
    problems.assert_none();
    // A missing config file, and another node's certificate.
    let done =
        Cli::without_user().run(&["coordinator", "run", "--config", "/nowhere/c.toml"]).await;
    done.assert_refused("no file", Code::InvalidConfig, &["/nowhere/c.toml", "os error 2"]);
    let _ = fleet.pki.issue("node-1", Who::Coordinator(NodeId::new(2)));
    let mut command = fleet.node(1).command();
    command.args(["--output", "json"]);
    let done = Cli::finish(command).await;
    let parts = ["node-1.pem", "coordinator 2"];
    done.assert_refused("another node's certificate", Code::InvalidConfig, &parts);
    std::fs::remove_file(fleet.directory().join("pki/node-1.key")).expect("removed");
    let mut command = fleet.node(1).command();
    command.args(["--output", "json"]);
    let done = Cli::finish(command).await;
    done.assert_refused("no key", Code::Unauthenticated, &["node-1.key"]);
}

#[tests::second_tier]
async fn bad_input_agent_config_and_key_errors_are_actionable() {
    let fleet = Fleet::start_single().await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("a"), "b").expect("made");
    let mut agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    assert_eq!(agent.backup().await, 1);
    agent.kill();
    let config = agent.config();
    let shown = config.display().to_string();
    let original = std::fs::read_to_string(&config).expect("read");
    let run = ["agent", "run", "--config", &shown];

    std::fs::write(&config, original.replace("state_dir", "state_dri")).expect("written");
    let done = agent.cli.run(&run).await;
    done.assert_refused("an unknown key", Code::InvalidConfig, &[&shown, "state_dri", ":3"]);
    std::fs::write(&config, &original).expect("written");

    // A different type of key in place of the cluster key is an error, and the file is not
    // replaced. A missing, truncated or damaged cluster key is recreated and reported instead; see
    // `key_rotation`.
    let kek = agent.kek();
    let whole = std::fs::read_to_string(&kek).expect("read");
    let other = std::fs::read(agent.directory().join("signing.key")).expect("read");
    std::fs::write(&kek, &other).expect("written");
    agent.cli.run(&run).await.assert_refused("another key", Code::WrongKey, &["kek.key"]);
    assert_eq!(std::fs::read(&kek).expect("read"), other, "it is left as it was");
    // A damaged signing key needs manual intervention.
    let signing = agent.directory().join("signing.key");
    let text = String::from_utf8(other.clone()).expect("text");
    std::fs::write(&kek, &whole).expect("written");
    std::fs::write(&signing, flip_last_digit(&text)).expect("written");
    agent.cli.run(&run).await.assert_refused("a damaged key", Code::Damaged, &["signing.key"]);
    std::fs::write(&signing, &other).expect("written");
    // A state directory that never had keys.
    let nowhere = fleet.scratch("nowhere");
    let elsewhere = format!("state_dir = {:?}", nowhere.display().to_string());
    std::fs::write(&config, original.replace("state_dir = \".\"", &elsewhere)).expect("written");
    agent.cli.run(&run).await.assert_refused(
        "no keys",
        Code::KeyMissing,
        &["kek.key", "agent init"],
    );
    std::fs::write(&config, &original).expect("written");

    // `agent init` does not overwrite keys.
    let directory = agent.directory().display().to_string();
    let done = agent.cli.run(&["agent", "init", "--dir", &directory]).await;
    done.assert_refused("init over keys", Code::AlreadyExists, &["kek.key"]);

    // With the original cluster key, the agent continues its sequence of backups.
    std::fs::write(&kek, &whole).expect("written");
    agent.start().await;
    assert_eq!(agent.backup().await, 2);
    // A second agent cannot use the directory while the first is running.
    agent.cli.run(&run).await.assert_refused("a second agent", Code::Busy, &[&directory]);

    // Errors in the operator directory.
    let empty = fleet.scratch("empty").display().to_string();
    let done = Cli::without_user().run(&["--user-dir", &empty, "status"]).await;
    done.assert_refused("no operator.toml", Code::InvalidConfig, &["operator.toml", "--user-dir"]);
    let admin = fleet.user(Role::Admin);
    let odd = fleet.scratch("odd");
    let cli = Cli::for_fleet(&odd, &fleet.addresses(), admin.files());
    let path = odd.join("operator.toml");
    let text = std::fs::read_to_string(&path).expect("read").replace("[tls]", "colour = 1\n[tls]");
    std::fs::write(&path, text).expect("written");
    let shown = path.display().to_string();
    let parts = [&shown[..], "colour"];
    cli.run(&["status"]).await.assert_refused("an unknown key", Code::InvalidConfig, &parts);
}

#[tests::second_tier]
async fn backup_now_waits_while_the_agent_opens_its_session() {
    let mut fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("a"), "b").expect("made");
    let mut agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    assert_eq!(agent.backup().await, 1);
    agent.kill();
    for node in 1..=3 {
        fleet.node_mut(node).pause();
    }
    agent.start().await;
    // Linux lists a socket under the name that it was bound to, before it was renamed.
    let directory = agent.directory().display().to_string();
    let parts = [" 03 ", &directory, "agent.sock.new"];
    let is_connected = || {
        let all = std::fs::read_to_string("/proc/net/unix").expect("Linux lists its sockets");
        all.lines().any(|line| parts.iter().all(|part| line.contains(part)))
    };
    until_true("nobody is connected to the agent", async || !is_connected()).await;
    // Keep the coordinators paused until the CLI has connected to the agent.
    let resumed = async {
        until_true("the agent is asked", async || is_connected()).await;
        for node in 1..=3 {
            fleet.node_mut(node).resume();
        }
    };
    let (done, ()) = tokio::join!(agent.try_backup(), resumed);
    assert_eq!(done.success().json()["sequence"], 2);
}

/// Returns the key file with the last digit of its first key changed.
fn flip_last_digit(text: &str) -> String {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let line = lines
        .iter_mut()
        .find(|line| !line.starts_with('#') && line.len() > 64 && line.contains(' '))
        .expect("a line with a key");
    let last = line.pop().expect("a digit");
    line.push(if last == '0' { '1' } else { '0' });
    lines.join("\n") + "\n"
}
