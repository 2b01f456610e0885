//! Tests that CLI hints match the situation and are omitted when they would not help.

use std::process::Stdio;

use proto::identity::Role;
use proto_types::Code;
use rustix::process::{Pid, Signal, kill_process};
use tests::cli::CliOutput;
use tests::wait::until_true;
use tests::{Agent, Cli, SharedFleet, text};

async fn run_human_output(cli: &Cli, words: &[&str]) -> CliOutput {
    Cli::finish(cli.table_command(words)).await
}

#[tests::simulated]
async fn advice_on_verification_stops_once_cluster_is_pinned() {
    let fleet = SharedFleet::fleet().await;
    let (source, cluster) = (fleet.scratch("source"), fleet.cluster());
    let agent = Agent::enroll(&fleet, cluster, &source, &[]).await;
    let mut moments = Vec::new();
    for content in ["soup", "stew"] {
        std::fs::write(source.join("menu"), content).expect("written");
        let backup = format!("{cluster}@{}", agent.backup().await);
        let shown = agent.cli.json(&["backup", "show", &backup]).await;
        moments.push(tests::agent::text(&shown, "committed"));
    }
    let viewer = fleet.user(Role::Viewer);
    let cli = Cli::for_fleet(&fleet.scratch("laptop"), &fleet.addresses(), viewer.files());
    let (key, out) = (fleet.recovery_files(), fleet.scratch("out"));
    let unproven = async |at: &str| {
        let which = ["restore", "--cluster", cluster, "--at", at, "--dry-run"];
        let words = [&which[..], &["--to", text(&out), "--recovery-key", text(&key)]].concat();
        let output = run_human_output(&cli, &words).await.success().stdout;
        ["origin: unverified", "freshness: unverified"].map(|words| output.contains(words))
    };
    assert_eq!(unproven(&moments[1]).await, [true, true]);

    let pin = async |fingerprint: &str| {
        cli.run(&["cluster", "pin", cluster, "--fingerprint", fingerprint]).await
    };
    pin(&"ab".repeat(32)).await.assert_refused(
        "another key",
        Code::WrongKey,
        &["--fingerprint", "strongroom agent keys"],
    );
    assert_eq!(unproven(&moments[1]).await, [true, true]);
    let keys = cli.json(&["agent", "keys", "--dir", text(agent.directory())]).await;
    let _ = pin(&tests::agent::text(&keys, "signing_key_fingerprint")).await.success();
    assert_eq!(unproven(&moments[1]).await, [false, true], "the first that it opens");
    assert_eq!(unproven(&moments[1]).await, [false, false]);
    assert_eq!(unproven(&moments[0]).await, [false, false], "an earlier moment");
}

#[tests::second_tier]
async fn advice_for_an_unknown_cluster_or_backup_is_printed_once() {
    let fleet = SharedFleet::fleet().await;
    let name = format!("lighthouse-{}", fleet.cluster());
    let agent = Agent::enroll(&fleet, &name, &fleet.scratch("source"), &[]).await;
    let newest = format!("{name}@{}", agent.backup().await);
    let (cli, typo) = (&agent.cli, name.replace("light", "ligt"));
    for words in
        [&["backup", "list", "--cluster", &typo][..], &["backup", "show", &format!("{typo}@1")]]
    {
        let output = run_human_output(cli, words).await.stderr;
        assert_eq!(output.matches("cluster list").count(), 1, "{output}");
    }
    let output = run_human_output(cli, &["backup", "show", &format!("{name}@99")]).await.stderr;
    assert_eq!(output.matches("backup list").count(), 1, "{output}");

    // A backup is selected by its ID, as for `backup show`, or by its cluster.
    for (which, file) in [(&newest, "point.srx"), (&name, "newest.srx")] {
        let file = fleet.scratch("files").join(file);
        let exported = cli.json(&["backup", "export", which, "--out", text(&file)]).await;
        assert_eq!(exported["point"], *newest);
    }

    // Tables use local time.
    let _ = cli.json(&["backup", "hold", &newest, "--until", "2033-06-30T10:00:00Z"]).await;
    let mut holds = cli.table_command(&["backup", "holds"]);
    holds.env("TZ", "XXX-2");
    let holds = Cli::finish(holds).await.success().stdout;
    assert!(holds.contains("2033-06-30 12:00:00"), "{holds}");
}

#[tests::second_tier]
async fn advice_on_interrupted_backup_names_the_agent() {
    let fleet = SharedFleet::fleet().await;
    let place = fleet.scratch("source");
    let (begun, go) = (place.join("begun"), place.join("go"));
    // This source blocks until the test releases it.
    let script = format!(
        "touch {begun:?}; while [ -e {begun:?} ] && [ ! -e {go:?} ]; do sleep 0.05; done; echo data"
    );
    let tables =
        format!("[[sources]]\nkind = \"command\"\ncommand = [\"sh\", \"-c\", {script:?}]\n");
    let mut agent = Agent::enroll_with(&fleet, fleet.cluster(), &place, &tables).await;
    let (cli, config) = (agent.cli.clone(), agent.config());
    let begin = async || {
        let mut now = cli.table_command(&["backup", "now", "--config", text(&config)]);
        now.stdout(Stdio::null()).stderr(Stdio::piped());
        let child =
            tokio::process::Command::from(now).kill_on_drop(true).spawn().expect("it starts");
        until_true("the source is read", async || begun.exists()).await;
        child
    };
    let stderr_of = async |child: tokio::process::Child| {
        String::from_utf8(child.wait_with_output().await.expect("it ends").stderr).expect("UTF-8")
    };

    let child = begin().await;
    let id = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).expect("it runs");
    kill_process(id, Signal::TERM).expect("an own process gets signals");
    let stderr = stderr_of(child).await;
    assert!(stderr.contains("strongroom backup list"), "{stderr}");
    std::fs::write(&go, "").expect("written");
    let list = ["backup", "list", "--cluster", fleet.cluster()];
    until_true("as was said", async || cli.json(&list).await[0]["sequence"] == 1).await;
    until_true("the agent is free", async || agent.try_backup().await.exit == 0).await;

    for file in [&go, &begun] {
        std::fs::remove_file(file).expect("removed");
    }
    let child = begin().await;
    agent.kill();
    std::fs::remove_file(&begun).expect("removed");
    let stderr = stderr_of(child).await;
    assert!(stderr.starts_with("error[UNAVAILABLE]") && stderr.contains("agent"), "{stderr}");
    assert!(!stderr.contains("coordinator"), "{stderr}");
}

#[tests::simulated]
async fn a_refusal_names_the_cluster_instead_of_its_id() {
    let fleet = tests::Fleet::start_single().await;
    let agent = Agent::enroll(&fleet, "harbour", &fleet.scratch("source"), &[]).await;
    let hold = agent.cli.run(&["backup", "hold", "harbour@99", "--until", "2033-06-30"]).await;
    hold.assert_refused("a hold", Code::PointNotFound, &["cluster harbour has no backup 99"]);
}
