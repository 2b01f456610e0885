//! Tests that the newest coordinator snapshot stays restorable after keys change, and that previous
//! shares are reported as unused only when it does not need them.

use std::path::{Path, PathBuf};

use serde_json::Value;
use tests::host::tree::{Tree, assert_same};
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, TestFleetSettings, text};

use crate::keys::personal::User;
use crate::retention::pruning::{
    agent_of, change_and_back_up, until_disks_hold_only_needed_bundles,
};

const FINDING: &str = "snapshot-needs-previous-key";

async fn save(fleet: &Fleet, name: &str) -> PathBuf {
    let file = fleet.scratch("snapshots").join(name);
    fleet.admin_cli().json(&["snapshot", "save", text(&file), "--no-bundles"]).await;
    file
}

/// Rotates the recovery key, waits until every backup is re-encrypted.
async fn rotate(fleet: &Fleet, agent: &Agent) {
    let (old, out) = (fleet.recovery_files(), fleet.scratch("new-key"));
    agent.cli.json(&["key", "rotate", "--recovery-key", text(&old), "--out", text(&out)]).await;
    // The agent is slower than the snapshot that the start of a rotation triggers.
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    agent.backup().await;
    until_true("the rotation ends", async || {
        agent.cli.json(&["key", "status"]).await["rotating"] == false
    })
    .await;
}

async fn previous_key(cli: &Cli) -> Value {
    cli.json(&["key", "status"]).await["former"][0].take()
}

/// Loses the coordinator but not its bundles, restores the snapshot, and checks the first backup.
async fn assert_recovers(fleet: &mut Fleet, snapshot: &Path, key: &Path, expected: &Tree) {
    // Leave time for the garbage collection.
    tokio::time::sleep(std::time::Duration::from_secs(30)).await;
    fleet.stop_all().await;
    let disk = fleet.scratch("lost").join("data");
    std::fs::rename(fleet.node(1).data(), &disk).unwrap();
    fleet.start_and_wait().await;
    let (cli, key, to) = (fleet.admin_cli(), ["--recovery-key", text(key)], fleet.scratch("out"));
    let restore = ["snapshot", "restore", text(snapshot), "--bundles-from", text(&disk)];
    cli.json(&[&restore[..], &key].concat()).await;
    cli.json(&[&["restore", "--backup", "harbour@1", "--to", text(&to)][..], &key].concat()).await;
    assert_same(expected, &Tree::read(&to));
}

#[tests::simulated]
async fn snapshot_without_bundles_survives_every_key_change() {
    let mut fleet = Fleet::start_single().await;
    let mut agent = agent_of(&fleet).await;
    let first = change_and_back_up(&agent, 1).await;
    let snapshot = save(&fleet, "before").await;

    let admin = User::first_signer(&fleet).await;
    admin.json(&admin.grant("--all --yes")).await;
    until_true("the grant covers the first backup", async || {
        let to = tempfile::tempdir().unwrap();
        admin.run(&format!("restore harbour@1 --to {}", text(to.path()))).await.exit == 0
    })
    .await;
    agent.cli.json(&["cluster", "rotate-kek", "harbour"]).await;
    agent.backup().await;
    rotate(&fleet, &agent).await;
    let key = previous_key(&agent.cli).await;
    assert!(key["finished"] == false && key["needed_by_snapshot"] == true, "{key}");
    agent.kill();
    let old = fleet.recovery_files();
    assert_recovers(&mut fleet, &snapshot, &old, &first).await;
}

#[tests::simulated]
async fn manual_snapshot_releases_the_previous_key() {
    let fleet = Fleet::start_single().await;
    let agent = agent_of(&fleet).await;
    change_and_back_up(&agent, 1).await;
    save(&fleet, "before").await;
    rotate(&fleet, &agent).await;
    until_true("the finding is raised", async || fleet.has_finding(FINDING).await).await;
    assert_eq!(previous_key(&agent.cli).await["finished"], false);

    save(&fleet, "after").await;
    assert_eq!(previous_key(&agent.cli).await["finished"], true);
    until_true("the finding clears", async || !fleet.has_finding(FINDING).await).await;
    until_disks_hold_only_needed_bundles(&fleet).await;
}

#[tests::simulated]
async fn scheduled_snapshot_follows_the_last_rewrap() {
    let mut fleet = Fleet::prepare(TestFleetSettings::single());
    let location = fleet.scratch("location");
    let section = format!("schedule = \"0 0 1 1 *\"\nto = \"file://{}\"", text(&location));
    fleet.node(1).edit_config("[limits]", &format!("[snapshots]\n{section}\n[limits]"));
    fleet.start_and_wait().await;
    let agent = agent_of(&fleet).await;
    change_and_back_up(&agent, 1).await;
    rotate(&fleet, &agent).await;
    until_true("the previous key is unused", async || {
        previous_key(&agent.cli).await["finished"] == true
    })
    .await;

    let name = fleet.status(1).await.last_good_snapshot.unwrap().name;
    let file = std::fs::File::open(location.join(name)).unwrap();
    let state = coordinator::snapshot_file::inspect(file).unwrap().state;
    assert_eq!(state.former_recovery_keys().count(), 1);
    assert!(state.bundles().count() > 0 && state.outdated_wraps().next().is_none());
    assert!(!fleet.has_finding(FINDING).await);
    until_disks_hold_only_needed_bundles(&fleet).await;
}
