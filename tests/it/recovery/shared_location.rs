//! Tests that a fleet prunes only its own scheduled snapshots, and that `snapshot fetch` finds a
//! lost fleet's snapshot among those of its empty replacement.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use proto_types::Code;
use tests::cli::CliOutput;
use tests::wait::{until, until_true};
use tests::{Cli, Fleet, RawCluster, TestFleetSettings, text};

const FINDING: &str = "snapshot-other-fleet";

fn section(location: &Path, keep_last: u32) -> String {
    let to = format!("to = \"file://{}\"", text(location));
    format!("[snapshots]\nschedule = \"*/2 * * * * *\"\n{to}\nkeep_last = {keep_last}\n")
}

async fn start_fleet(location: &Path, keep_last: u32) -> Fleet {
    let mut fleet = Fleet::prepare(TestFleetSettings::single());
    fleet.node(1).edit_config("[limits]", &format!("{}[limits]", section(location, keep_last)));
    fleet.start_and_wait().await;
    fleet
}

/// Waits for three more snapshots, and so for at least two rounds of pruning. Returns the last name.
async fn wait_for_snapshots(fleet: &Fleet) -> String {
    let mut names = Vec::new();
    until("three snapshots are saved", async || {
        names.extend(fleet.status(1).await.last_good_snapshot.map(|row| row.name));
        names.dedup();
        names.get(3).cloned()
    })
    .await
}

fn snapshots(location: &Path) -> BTreeSet<PathBuf> {
    let paths = std::fs::read_dir(location).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| text(path).ends_with(".snapshot")).collect()
}

async fn fetch(location: &Path) -> CliOutput {
    let directory = tempfile::tempdir().unwrap();
    let [config, out] = ["snapshots.toml", "out"].map(|name| directory.path().join(name));
    std::fs::write(&config, section(location, 1)).unwrap();
    Cli::without_user().run(&["snapshot", "fetch", text(&out), "--config", text(&config)]).await
}

/// Runs a fleet with one cluster until it has several snapshots, and then loses its disk.
async fn lost_fleet(location: &Path) -> Fleet {
    let mut fleet = start_fleet(location, 2).await;
    RawCluster::register(&fleet, "harbour").await;
    wait_for_snapshots(&fleet).await;
    assert!(!fleet.has_finding(FINDING).await);
    fleet.stop_all().await;
    std::fs::remove_dir_all(fleet.node(1).data()).unwrap();
    fleet
}

#[tests::simulated]
async fn new_fleet_keeps_and_reports_lost_fleets_snapshots() {
    let location = tempfile::tempdir().unwrap();
    let location = location.path();
    let lost = lost_fleet(location).await;
    let theirs = snapshots(location);
    let mut fleet = start_fleet(location, 1).await;
    wait_for_snapshots(&fleet).await;
    let all = snapshots(location);
    assert!(theirs.is_subset(&all) && all.len() <= theirs.len() + 2, "{theirs:?} in {all:?}");
    assert!(fleet.has_finding(FINDING).await);
    fleet.stop_all().await;
    let fetched = fetch(location).await.success().json();
    assert_eq!(fetched["fleet_id"], lost.id.to_string(), "{fetched}");
    assert_eq!(fetched["skipped"].as_array().map(Vec::len), Some(1), "{fetched}");

    // Once both fleets have clusters, the user must choose.
    fleet.start_and_wait().await;
    RawCluster::register(&fleet, "harbour").await;
    wait_for_snapshots(&fleet).await;
    fleet.stop_all().await;
    let ids = [lost.id, fleet.id].map(|id| id.to_string());
    fetch(location).await.assert_refused(
        "two fleets",
        Code::Conflict,
        &["--name", &ids[0], &ids[1]],
    );

    fleet.start_and_wait().await;
    theirs.iter().for_each(|path| std::fs::remove_file(path).unwrap());
    until_true("the finding clears", async || !fleet.has_finding(FINDING).await).await;
}

/// Coordinators that keep their configs but lose their disks start a new fleet with the same ID.
#[tests::simulated]
async fn restored_fleet_keeps_newer_snapshots_until_reviewed() {
    let location = tempfile::tempdir().unwrap();
    let location = location.path();
    let mut fleet = lost_fleet(location).await;
    let theirs = snapshots(location);
    fleet.start_and_wait().await;
    wait_for_snapshots(&fleet).await;
    assert!(theirs.is_subset(&snapshots(location)) && fleet.has_finding(FINDING).await);
    assert_eq!(fetch(location).await.success().json()["state"]["clusters"], 1);

    let mut by_time = Vec::from_iter(&theirs);
    by_time.sort_by_key(|path| text(path).rsplit('-').next());
    let [.., older, newest] = by_time[..] else { panic!("too few snapshots: {theirs:?}") };
    let (cli, key) = (fleet.admin_cli(), fleet.recovery_files());
    cli.json(&["snapshot", "restore", text(older), "--recovery-key", text(&key)]).await;
    wait_for_snapshots(&fleet).await;
    assert_eq!((older.exists(), newest.exists()), (false, true), "{:?}", snapshots(location));
    assert!(!fleet.has_finding(FINDING).await);
    cli.json(&["finding", "clear", "--kind", "restored", "--subject", "1"]).await;
    until_true("all earlier snapshots are pruned", async || snapshots(location).len() == 2).await;
    assert!(!newest.exists());
}
