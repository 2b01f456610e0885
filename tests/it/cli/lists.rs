//! Tests cluster label selectors, `cluster show`, `backup verify --all` and `status --watch`.

use std::process::Stdio;
use std::time::Duration;

use proto_types::{BundleId, Code};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, RawCluster, text};
use tokio::io::{AsyncBufReadExt, BufReader};

/// The sorted values at `pointer` in each row of a list.
fn column(rows: &Value, pointer: &str) -> Vec<String> {
    let rows = rows.as_array().expect("a list").iter();
    let cell =
        |row: &Value| row.pointer(pointer).and_then(Value::as_str).expect(pointer).to_owned();
    let mut cells: Vec<String> = rows.map(cell).collect();
    cells.sort();
    cells
}

async fn table(cli: &Cli, arguments: &[&str]) -> String {
    Cli::finish(cli.table_command(arguments)).await.success().stdout
}

#[tests::second_tier]
async fn lists_select_clusters_by_label_or_name() {
    let fleet = Fleet::start_single().await;
    let cli = fleet.admin_cli();
    for (name, label) in [("quay", "env=prod"), ("harbour", "env=lab"), ("pier", "tier=gold")] {
        let mut cluster = RawCluster::register(&fleet, name).await;
        for content in [b"1", b"2"] {
            cluster.backup(&fleet.address(1), &[TestFileContent::file("a", content)]).await;
        }
        cli.json(&["cluster", "label", name, label]).await;
        cli.json(&["backup", "hold", &format!("{name}@1"), "--until", "1d"]).await;
    }
    for (selector, expected) in [
        ("env=prod", &["quay"][..]),
        ("env!=prod", &["harbour", "pier"]),
        ("env in (prod, lab),!tier", &["harbour", "quay"]),
        ("env notin (prod,lab)", &["pier"]),
    ] {
        let run = async |command: &[&str]| cli.json(&[command, &["-l", selector]].concat()).await;
        assert_eq!(column(&run(&["cluster", "list"]).await, "/name"), expected);
        assert_eq!(column(&run(&["status"]).await["clusters"], "/cluster/name"), expected);
        assert_eq!(column(&run(&["policy", "show"]).await["clusters"], "/cluster"), expected);
        let diff = run(&["policy", "diff", "default"]).await;
        assert_eq!(column(&diff["clusters"], "/cluster"), expected);
        assert_eq!(column(&run(&["backup", "verify"]).await["clusters"], "/cluster"), expected);
        assert_eq!(column(&run(&["backup", "holds"]).await, "/point").len(), expected.len());
        let mut backups = column(&run(&["backup", "list"]).await, "/cluster");
        backups.dedup();
        assert_eq!(backups, expected);
    }
    // The limit applies after the selector, although the other clusters have newer backups.
    let limited = cli.json(&["backup", "list", "-l", "env=prod", "--limit", "1"]).await;
    assert_eq!(column(&limited, "/point"), ["quay@2"]);
    for command in [
        &["status"][..],
        &["status", "--watch"],
        &["cluster", "list"],
        &["backup", "list"],
        &["backup", "holds"],
        &["backup", "verify"],
        &["finding", "list"],
        &["policy", "show"],
    ] {
        let done = cli.run(&[command, &["-l", "env=prd"]].concat()).await;
        done.assert_refused(&command.join(" "), Code::NothingMatches, &["env=prd"]);
    }

    assert_eq!(
        column(&cli.json(&["backup", "list", "pier"]).await, "/point"),
        ["pier@1", "pier@2"]
    );
    assert_eq!(cli.json(&["backup", "show", "pier"]).await["point"], "pier@2");
    for conflicting in [
        &["backup", "list", "pier", "--cluster", "pier"][..],
        &["backup", "list", "pier", "-l", "env"],
        &["backup", "verify", "pier", "--all"],
        &["backup", "verify"],
        &["backup", "show", "pier", "-n", "shop"],
        &["policy", "show", "-l", "env", "--backups"],
    ] {
        assert_eq!(cli.run(conflicting).await.exit, 2, "{conflicting:?}");
    }

    let shown = cli.json(&["cluster", "show", "quay"]).await;
    assert_eq!(shown["cluster"]["labels"], json!({"env": "prod"}));
    assert_eq!(column(&shown["recent_points"], "/point"), ["quay@1", "quay@2"]);
    assert_eq!(column(&shown["holds"], "/point"), ["quay@1"]);
    assert_eq!(shown["policy"]["cluster"], "quay");
    let unknown = cli.run(&["cluster", "show", "quai"]).await;
    unknown.assert_refused("an unknown cluster", Code::ClusterNotFound, &["quai"]);

    let in_tokyo = async |arguments: &[&str]| {
        let mut command = cli.table_command(arguments);
        command.env("TZ", "JST-9");
        Cli::finish(command).await.success().stdout
    };
    let held = in_tokyo(&["backup", "hold", "quay@2", "--until", "2d"]).await;
    let (_, until) = held.trim_end().split_once("until ").expect("a time");
    assert!(in_tokyo(&["backup", "holds"]).await.contains(until), "not in local time: {held}");

    let listed = table(&cli, &["cluster", "list"]).await;
    let names: Vec<&str> = listed.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(names, ["NAME", "harbour", "pier", "quay"]);
    assert!(!table(&cli, &["status"]).await.contains("LAG"));
    assert!(table(&cli, &["status", "-o", "wide"]).await.contains("LAG"));
}

#[tests::simulated(second_tier)]
async fn lists_verify_all_continues_after_failures() {
    let mut fleet = Fleet::start().await;
    let cli = fleet.admin_cli();
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("a"), "2").expect("the file is written");
    let mut quay = Agent::enroll(&fleet, "quay", &source, &[]).await;
    let backup = harbour.backup(&fleet.address(1), &[TestFileContent::file("a", b"1")]).await;
    quay.backup().await;
    quay.kill();
    let results =
        |summary: Value| ["intact", "damaged", "unchecked"].map(|key| summary[key].clone());

    let _revoked_without_backups = RawCluster::register(&fleet, "wharf").await;
    cli.json(&["cluster", "revoke", "wharf"]).await;
    let keyless = cli.json(&["backup", "verify", "--all"]).await;
    assert_eq!(keyless["decrypted"], false);
    assert_eq!(results(keyless), [2, 0, 0]);
    assert!(table(&cli, &["backup", "verify", "--all"]).await.contains("not decrypted"));
    let kek = quay.kek();
    let one = cli.json(&["backup", "verify", "quay", "--kek", text(&kek)]).await;
    assert_eq!((&one["point"], &one["decrypted"]), (&json!("quay@1"), &json!(true)));
    let one_key = cli.run(&["backup", "verify", "--all", "--kek", text(&kek)]).await;
    one_key.assert_refused("a key is missing", Code::Partial, &["harbour"]);
    assert_eq!(results(one_key.json()), [1, 0, 1]);

    let _without_backups = RawCluster::register(&fleet, "pier").await;
    let bundle = BundleId::from_slice(&backup.manifest_id).expect("an ID");
    for node in 1..=3 {
        let path = fleet.node(node).bundle_path(bundle);
        until_true("every coordinator has the bundle", async || path.is_file()).await;
    }
    fleet.stop_all().await;
    (1..=3).for_each(|node| fleet.node(node).flip_bit(bundle));
    fleet.start_and_wait().await;
    let done = cli.run(&["backup", "verify", "--all"]).await;
    done.assert_refused("every copy is damaged", Code::Damaged, &["harbour"]);
    assert_eq!(results(done.json()), [1, 1, 1]);
    assert_eq!(done.json()["clusters"][2]["cluster"], "harbour", "the worst result is last");
}

#[tests::second_tier]
async fn lists_status_watch_survives_an_outage() {
    let mut fleet = Fleet::start().await;
    let mut command = tokio::process::Command::from(fleet.admin_cli().command(&["status", "-w"]));
    let mut watch = command.stdout(Stdio::piped()).kill_on_drop(true).spawn().expect("it starts");
    let mut lines = BufReader::new(watch.stdout.take().expect("a pipe")).lines();
    let mut wait_for = async |what: &str, is_expected: &dyn Fn(&Value) -> bool| loop {
        let line = tokio::time::timeout(Duration::from_secs(120), lines.next_line()).await;
        let line = line.expect(what).expect("readable").expect("the watch is running");
        if is_expected(&serde_json::from_str(&line).expect("one JSON document per line")) {
            break;
        }
    };
    wait_for("the first status", &|status| status["clusters"] == json!([])).await;
    let _harbour = RawCluster::register(&fleet, "harbour").await;
    wait_for("the new cluster", &|status| status["clusters_behind"] == json!(["harbour"])).await;

    let leader = fleet.leader().await;
    fleet.node_mut(leader).kill();
    let has_new_leader =
        |status: &Value| status["leader_id"].as_u64().is_some_and(|id| id != leader);
    wait_for("the new leader", &has_new_leader).await;
    Fleet::others(leader).into_iter().for_each(|node| fleet.node_mut(node).kill());
    wait_for("the outage", &|status| status["error"]["code"].is_string()).await;
    fleet.start_all();
    wait_for("the recovery", &|status| status["leader_id"].is_u64()).await;

    let id = watch.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).expect("it runs");
    kill_process(id, Signal::INT).expect("the signal is sent");
    assert!(watch.wait().await.expect("it exits").success());
}
