//! Mixed-version tests. Coordinators of the previous release are upgraded one at a time under writes
//! while agents and users keep its binary. The new build must also read the data that every release
//! wrote.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use tests::cli::clear_inherited_env;
use tests::fleet::NODES;
use tests::host::binary::strongroom;
use tests::host::released;
use tests::host::tree::{Tree, assert_same};
use tests::skip::{faketime, skip};
use tests::wait::until;
use tests::{Agent, Cli, Fleet, TestFleetSettings, text};

use crate::compatibility::upgrade::BackgroundWriter;
use crate::retention::policy::first_policy_after;

const NEWEST: [&str; 2] = ["--cluster", "harbour"];

/// Restores the backup selected by `which` with `cli`, and returns the restored tree.
async fn restored(agent: &Agent, cli: &Cli, which: [&str; 2], to: &Path) -> Tree {
    let kek = agent.kek();
    let arguments = ["restore", which[0], which[1], "--to", text(to), "--kek", text(&kek)];
    let _ = cli.run(&arguments).await.success();
    Tree::read(to)
}

#[tests::second_tier(flavor = "multi_thread")]
async fn compatibility_a_released_fleet_upgrades_under_writes() {
    if let Some(old) = released::previous("compatibility_a_released_fleet_upgrades_under_writes") {
        upgrade_from(old).await;
    }
}

#[tests::second_tier(flavor = "multi_thread")]
async fn compatibility_a_released_fleet_keeps_backups_until_policy_applies() {
    let test = "compatibility_a_released_fleet_keeps_backups_until_policy_applies";
    if let Err(reason) = faketime() {
        return skip(test, &reason);
    }
    if let Some(old) = released::previous(test) {
        first_policy_after(old).await;
    }
}

async fn upgrade_from(old: &Path) {
    let mut fleet = Fleet::prepare(TestFleetSettings::default());
    NODES.into_iter().for_each(|id| fleet.node_mut(id).set_program(old));
    fleet.start_and_wait().await;
    let new_cli = fleet.admin_cli();
    let old_cli = new_cli.with_program(old);
    let source = fleet.scratch("source");
    std::fs::create_dir_all(source.join("keys")).expect("made");
    std::fs::write(source.join("keys/unseal"), "not for everybody").expect("made");
    std::fs::write(source.join("app.yaml"), "replicas: 3\n").expect("made");
    let tables =
        format!("[[sources]]\nkind = \"directory\"\npath = {source:?}\nkeys = [\"keys/**\"]\n");
    let mut agent =
        Agent::enroll_with_cli(old_cli.clone(), &fleet, "harbour", &source, &tables).await;
    assert_eq!(agent.backup().await, 1);
    let first = Tree::read(&source);
    assert_same(&first, &restored(&agent, &new_cli, NEWEST, &fleet.scratch("from-old")).await);

    // Save a snapshot and an export with the old binary.
    let files = fleet.scratch("files");
    let (snapshot, export) = (files.join("old.snapshot"), files.join("old.tar"));
    old_cli.json(&["snapshot", "save", text(&snapshot), "--include-bundles"]).await;
    old_cli.json(&["backup", "export", "--backup", "harbour@1", "--out", text(&export)]).await;

    let writing = BackgroundWriter::begin(&fleet, 3);
    let leader = fleet.leader().await;
    let [one, other] = Fleet::others(leader);
    let new = strongroom();
    // Leadership moves from an old binary to a new one and back. One node is rolled back and leads
    // after all were upgraded.
    let steps = [(one, &*new), (leader, &*new), (other, &*new), (one, old), (one, &*new)];
    for (number, (node, program)) in (2..).zip(steps) {
        writing.redirect_to(Fleet::others(node)[0]).await;
        assert!(fleet.node_mut(node).stop().await.success());
        std::fs::write(source.join("app.yaml"), format!("replicas: {number}\n")).expect("made");
        assert_eq!(agent.backup().await, number);
        fleet.node_mut(node).set_program(program);
        fleet.start_node(node).await;
        fleet.caught_up(node).await;
        if program == old {
            fleet.make_leader(node).await;
        }
        for cli in [&old_cli, &new_cli] {
            let backups = cli.json(&["backup", "list"]).await;
            assert_eq!(backups.as_array().map(Vec::len), usize::try_from(number).ok());
        }
    }
    assert!(writing.end().await > 10);

    // The old agent and CLI work with only new coordinators.
    std::fs::write(source.join("app.yaml"), "replicas: 7\n").expect("made");
    assert_eq!(agent.backup().await, 7);
    let now = Tree::read(&source);
    assert_same(&now, &restored(&agent, &old_cli, NEWEST, &fleet.scratch("by-old")).await);
    assert_same(&now, &restored(&agent, &new_cli, NEWEST, &fleet.scratch("by-new")).await);
    // The new agent continues in the old agent's directory.
    agent.kill();
    agent.cli = new_cli.clone();
    agent.start().await;
    std::fs::write(source.join("app.yaml"), "replicas: 8\n").expect("made");
    assert_eq!(agent.backup().await, 8);
    let by_old = restored(&agent, &old_cli, NEWEST, &fleet.scratch("new-by-old")).await;
    assert_same(&Tree::read(&source), &by_old);

    // The new binary reads the old binary's files.
    let inspected = new_cli.json(&["snapshot", "inspect", text(&snapshot)]).await;
    assert_eq!(inspected["verdict"], "good", "{inspected}");
    let (kek, to) = (agent.kek(), fleet.scratch("from-export"));
    let arguments = ["restore", "--from", text(&export), "--to", text(&to), "--kek", text(&kek)];
    let _ = Cli::without_user().run(&arguments).await.success();
    assert_same(&first, &Tree::read(&to));
    fleet.assert_no_logged_errors(&[]);

    // Lose everything except that snapshot.
    fleet.stop_all().await;
    for id in NODES {
        std::fs::remove_dir_all(fleet.node(id).data()).expect("removed");
    }
    fleet.start_and_wait().await;
    let key = fleet.recovery_files();
    let arguments = ["snapshot", "restore", text(&snapshot), "--recovery-key", text(&key)];
    new_cli.json(&arguments).await;
    // Select the backup by ID, because a client that has seen newer backups rejects it as the
    // newest.
    let (backup, to) = (["--backup", "harbour@1"], fleet.scratch("from-snapshot"));
    assert_same(&first, &restored(&agent, &new_cli, backup, &to).await);
}

/// Opens the data directories, exports and snapshots of a released fleet, with its agent and keys.
/// From release 0.3.0, it also restores from a bucket whose fleet is gone.
#[tests::second_tier(flavor = "multi_thread")]
async fn compatibility_released_data_stays_intact_and_usable() {
    if let Err(reason) = tests::skip::programs(&["python3", "zstd"]) {
        return tests::skip::skip("compatibility_released_data_stays_intact_and_usable", &reason);
    }
    // The released configs use a fixed path and ports, which another test on this machine may be
    // using.
    let lock = File::create("/tmp/strongroom-released.lock").expect("a file can be made");
    until("nobody else uses that path", async || lock.try_lock().ok()).await;
    let (fixtures, commits) = (released::fixtures(), released::commits());
    assert!(commits.len() >= 6, "{commits:?}");
    for commit in commits {
        let mut check = Command::new("bash");
        check.arg(fixtures.join("check")).arg(strongroom()).arg(fixtures.join(commit));
        clear_inherited_env(&mut check);
        let done = Cli::finish(check).await.success();
        assert!(done.stdout.contains("is intact"), "{}", done.stdout);
    }
}
