//! Tests that a restore says how old its data is, and stops only if the user has a real choice.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use proto_types::Code;
use serde_json::{Value, json};
use tests::agent::text;
use tests::cli::CliOutput;
use tests::wait::until_true;
use tests::{Agent, Fleet, SharedFleet};

use crate::bucket::reader::lose_coordinators;
use crate::kubernetes::shell::assert_mentions;
use crate::retention::pruning::{agent_of, start_fleet_keeping_last_two, until_left};

/// Asserts that a restore stopped for this reason, and returns its choices.
#[track_caller]
pub(crate) fn choices(output: &CliOutput, reason: &str) -> Vec<Value> {
    output.assert_refused(reason, Code::ChoiceNeeded, &["to restore"]);
    let error = |line: &str| serde_json::from_str::<Value>(line).ok()?.get("error").cloned();
    let error = output.stderr.lines().rev().find_map(error).unwrap();
    assert_eq!((output.exit, &error["reasons"]), (2, &json!([reason])), "{error}");
    error["choices"].as_array().expect("choices").clone()
}

/// Returns the words of an offered command, without the global flags that the harness adds.
pub(crate) fn words(offer: &Value) -> Vec<String> {
    let words = shlex::split(&text(offer, "command")).expect("a command");
    words.into_iter().skip_while(|word| word != "restore").collect()
}

/// Lets 20 seconds pass, and returns the time in their middle.
async fn pause() -> String {
    tokio::time::sleep(Duration::from_secs(10)).await;
    let time = client::datetime::rfc3339(tests::env().clock.now());
    tokio::time::sleep(Duration::from_secs(10)).await;
    time
}

/// Returns the restored menu, and removes its directory.
fn take_menu(directory: &Path) -> String {
    let menu = std::fs::read_to_string(directory.join("menu")).unwrap();
    std::fs::remove_dir_all(directory).unwrap();
    menu
}

/// Checks the restores of a time between two backups, each given with its menu. The allowed gap is
/// shortened, because 15 minutes take long to simulate.
async fn assert_gap(agent: &Agent, to: &Path, at: &str, reason: &str, sides: [(u64, &str); 2]) {
    let [before, after] = sides.map(|it| format!("harbour@{}", it.0));
    let strict = ["--at", at, "--allow-gap", "5s"];
    let offered = choices(&agent.restore(&strict, to).await, "gap");
    let preview = agent.restore(&[&strict[..], &["--dry-run"]].concat(), to).await.success().json();
    assert!(!to.exists(), "{reason}");
    let (source, gap) = (&preview["sources"][0], &preview["sources"][0]["gap"]);
    assert_eq!(
        json!([preview["would_fail"], source["basis"], gap["reason"], gap["before"], gap["after"]]),
        json!([true, "gap", reason, before, after]),
        "{preview}"
    );
    assert!(*text(source, "read") < *at && *at < *text(gap, "until"), "{at}: {source}");

    assert_eq!(Vec::from_iter(offered.iter().map(|it| text(it, "point"))), [before, after]);
    for (choice, (_, menu)) in offered.iter().zip(sides) {
        let report = agent.cli.json(&words(choice)).await;
        assert_eq!(report["sources"][0]["basis"], "named", "{report}");
        assert_eq!(take_menu(to), menu, "{choice}");
    }
    for allowed in [&["--at", at][..], &["--at", at, "--allow-gap", "1h"]] {
        let report = agent.restore(allowed, to).await.success().json();
        assert_eq!(report["sources"][0]["basis"], "near", "{report}");
        assert_eq!(take_menu(to), sides[0].1);
    }
}

#[tests::simulated]
async fn time_in_a_gap_with_another_version_needs_a_choice() {
    let fleet = start_fleet_keeping_last_two("").await;
    let mut agent = agent_of(&fleet).await;
    let (source, to) = (agent.source.clone(), fleet.scratch("out").join("restored"));
    let write = |name: &str, content: &str| std::fs::write(source.join(name), content).unwrap();
    write("menu", "soup");
    write("gone", "last");
    agent.backup().await;
    agent.cli.json(&["backup", "hold", "harbour@1", "--until", "1h"]).await;

    let at = pause().await;
    write("menu", "salad");
    std::fs::remove_file(source.join("gone")).unwrap();
    agent.backup().await;
    assert_gap(&agent, &to, &at, "not-watched", [(1, "soup"), (2, "salad")]).await;
    // An item that the next backup merely lacks has no other version.
    let (deleted, own) =
        (["--at", &at, "--allow-gap", "5s", "--include", "gone"], fleet.scratch("own"));
    let report = agent.restore(&deleted, &own).await.success().json();
    assert_eq!(report["sources"][0]["basis"], "no-other-version", "{report}");
    assert_eq!(std::fs::read_to_string(own.join("gone")).unwrap(), "last");

    agent.stop().await;
    let at = pause().await;
    write("menu", "noodles");
    agent.start().await;
    agent.backup().await;
    assert_gap(&agent, &to, &at, "not-watched", [(2, "salad"), (3, "noodles")]).await;

    for menu in ["dumplings", "pie"] {
        write("menu", menu);
        agent.backup().await;
    }
    until_left(&agent.cli, "harbour", &[1, 4, 5]).await;
    // This machine saw backup 3 last, and cannot tell whether a coordinator hides it.
    let refused = agent.restore(&["--at", &at], &to).await;
    refused.assert_refused("a pruned pin", Code::Rollback, &["has pruned", "--backup harbour@1"]);
    agent.restore(&["--dry-run"], &to).await.success();
    assert_gap(&agent, &to, &at, "pruned", [(1, "soup"), (4, "dumplings")]).await;
}

#[tests::simulated]
async fn unread_source_keeps_its_time_and_is_partial() {
    let fleet = SharedFleet::fleet().await;
    let (conf, data) = (fleet.scratch("conf"), fleet.scratch("data"));
    std::fs::write(conf.join("prices"), "1").unwrap();
    std::fs::write(data.join("menu"), "soup").unwrap();
    let table = |name, path| {
        format!("[[sources]]\nkind = \"directory\"\nname = {name:?}\npath = {path:?}\n")
    };
    let tables = table("conf", &conf) + &table("data", &data);
    let agent = Agent::enroll_with(&fleet, fleet.cluster(), &conf, &tables).await;
    agent.backup().await;
    let between = pause().await;
    std::fs::remove_dir_all(&data).unwrap();
    agent.backup().await;

    let to = fleet.scratch("out").join("restored");
    let preview = agent.restore(&["--dry-run"], &to).await.success().json();
    let sources = preview["sources"].as_array().unwrap().iter();
    let sources = sources.map(|it| json!([it["source"], it["basis"], text(it, "read") < between]));
    assert_eq!(
        json!([preview["would_fail"], Value::from_iter(sources)]),
        json!([true, [["conf", "last-known", false], ["data", "last-known", true]]]),
        "{preview}"
    );
    let carried = agent.restore(&["--source", "data", "--include", "menu"], &to).await;
    carried.assert_refused("a carried item", Code::Partial, &["may be outdated", "menu"]);
    assert_eq!(carried.json()["changed"], true);
    agent.restore(&["--include", "prices"], &fleet.scratch("read")).await.success();

    // Only a source that was read proves that a name did not exist.
    for (source, code) in [("data", Code::Partial), ("conf", Code::NothingMatches)] {
        let missing = agent.restore(&["--source", source, "--include", "desserts"], &to).await;
        missing.assert_refused(source, code, &["nothing in the backup matches"]);
    }
}

/// Enrolls an agent whose first backup has 80 files.
async fn agent_with_files(fleet: &Fleet) -> Agent {
    let source = fleet.scratch("source");
    for number in 0..80 {
        std::fs::write(source.join(format!("plan-{number}")), format!("plan {number}")).unwrap();
    }
    let agent = Agent::enroll(fleet, "harbour", &source, &[]).await;
    agent.backup().await;
    agent
}

async fn delete_and_back_up(agent: &Agent, numbers: Range<u64>) {
    for number in numbers {
        std::fs::remove_file(agent.source.join(format!("plan-{number}"))).unwrap();
    }
    agent.backup().await;
}

fn count_files(directory: &Path) -> usize {
    std::fs::read_dir(directory).unwrap().count()
}

#[tests::simulated]
async fn newest_backup_after_a_loss_needs_a_choice_except_for_a_new_directory() {
    let fleet = Fleet::start_single().await;
    let agent = agent_with_files(&fleet).await;
    delete_and_back_up(&agent, 0..40).await;
    until_true("the loss is found", async || agent.has_finding("source-mass-deletion").await).await;

    let new = fleet.scratch("out").join("restored");
    let warned = agent.restore(&[], &new).await.success();
    assert_mentions(format!("{warned:?}"), &["lost 40 selected items", "--backup harbour@1"]);
    assert_eq!(count_files(&new), 40);

    let offered = choices(&agent.restore(&[], &agent.source).await, "loss");
    assert_eq!((offered.len(), count_files(&agent.source)), (3, 40), "{offered:?}");
    // The newest backup by name, only the lost items, and the backup before the loss.
    for (choice, files) in offered.iter().rev().zip([40, 80, 80]) {
        agent.cli.json(&words(choice)).await;
        assert_eq!(count_files(&agent.source), files, "{choice}");
        let _ = std::fs::remove_file(agent.source.join("plan-0"));
    }
}

#[tests::simulated]
async fn teardown_in_a_bucket_needs_a_choice_but_churn_does_not() {
    let mut fleet = Fleet::start_single().await;
    let mut agent = agent_with_files(&fleet).await;
    delete_and_back_up(&agent, 0..2).await;
    let [_, (_, from), _] = lose_coordinators(&mut fleet, &mut agent).await;
    let from = Vec::from_iter(from.split(' '));
    assert_eq!(agent.restore(&from, &agent.source).await.success().json()["point"], "harbour@2");

    fleet.start_node(1).await;
    agent.start().await;
    delete_and_back_up(&agent, 2..8).await;
    assert!(!agent.has_finding("source-mass-deletion").await);
    // A fleet that still runs has not lost the cluster.
    agent.restore(&[], &agent.source).await.success();
    let preview = [&from[..], &["--dry-run"]].concat();
    until_true("the bucket lists the backup", async || {
        agent.restore(&preview, &agent.source).await.success().json()["point"] != "harbour@2"
    })
    .await;
    let offered = choices(&agent.restore(&from, &agent.source).await, "loss");
    assert_eq!(count_files(&agent.source), 72);
    assert_eq!(agent.cli.json(&words(&offered[0])).await["point"], "harbour@1");
    assert_eq!(count_files(&agent.source), 80);
}
