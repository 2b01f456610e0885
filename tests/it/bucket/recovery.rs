//! Tests of recovery from the bucket after all coordinators are lost. They cover backups made after
//! the snapshot, and backups in the snapshot that retention has since pruned.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::CliOutput;
use tests::fleet::NODES;
use tests::host::tree::{Tree, assert_same};
use tests::wait::until_true;
use tests::{Agent, Fleet, text};

use crate::bucket::store::{is_settled, wait_for_bundle_status};
use crate::retention::pruning::{
    agent_of, assert_restores, backup_sequences, change_and_back_up, start_fleet_keeping_last_two,
    until_left,
};

/// Starts a fleet that keeps its last two backups and uses a directory as its bucket.
async fn fleet_with_bucket(bucket: &Path) -> Fleet {
    start_fleet_keeping_last_two(&format!("[bucket]\nurl = {:?}\n", tests::bucket_url(bucket)))
        .await
}

pub(super) async fn move_to_bucket(fleet: &Fleet) {
    fleet.admin_cli().json(&["fleet", "bundles", "--to", "bucket"]).await;
    wait_for_bundle_status(fleet, "the bundles are in the bucket", |status| {
        is_settled(status, "bucket")
    })
    .await;
}

/// Agrees that a restored fleet keeps its backups on the disks, and empties the bucket.
pub(super) async fn accept_disks(fleet: &Fleet) {
    until_true("the bucket is unused", async || fleet.has_finding("bucket-unused").await).await;
    let cli = fleet.admin_cli();
    cli.json(&["finding", "clear", "--kind", "bucket-unused"]).await;
    assert_eq!(cli.json(&["fleet", "bundles", "status"]).await["settled"], false);
    until_true("the disks have every bundle, so the move can finish", async || {
        cli.run(&["fleet", "bundles", "--to", "disks"]).await.exit == 0
    })
    .await;
}

pub(super) async fn save_snapshot(fleet: &Fleet, name: &str) -> PathBuf {
    let file = fleet.scratch(name).join("state.snapshot");
    fleet.admin_cli().json(&["snapshot", "save", text(&file)]).await;
    file
}

/// Kills all coordinators and replaces them with empty ones.
async fn lose_coordinators(fleet: &mut Fleet) {
    for id in NODES {
        fleet.node_mut(id).kill();
    }
    for id in NODES {
        std::fs::remove_dir_all(fleet.node(id).data()).expect("removed");
    }
    fleet.start_and_wait().await;
}

pub(super) async fn restore_snapshot(fleet: &Fleet, file: &Path, flags: &[&str]) -> CliOutput {
    let key = fleet.recovery_files();
    let arguments = ["snapshot", "restore", text(file), "--recovery-key", text(&key)];
    fleet.admin_cli().run(&[&arguments[..], flags].concat()).await
}

pub(super) async fn assert_newest(fleet: &Fleet, agent: &Agent, expected: &Tree) {
    let to = tempfile::tempdir_in(fleet.directory()).expect("a directory");
    let _ = agent.restore(&[], to.path()).await.success();
    assert_same(expected, &Tree::read(to.path()));
}

/// Lists the files under a bucket directory, except the coordinators' probes, claims, catalog and audit log.
pub(super) fn files(directory: &Path) -> BTreeSet<PathBuf> {
    let entries = walkdir::WalkDir::new(directory).into_iter();
    let is_own = |entry: &walkdir::DirEntry| {
        let names = ["signs", "audit", "generations", "catalog", "catalog/fleet"];
        entry.depth() > 0 && names.iter().any(|name| entry.path().ends_with(name))
    };
    let entries = entries.filter_entry(|entry| !is_own(entry)).flatten();
    entries.filter(|entry| entry.file_type().is_file()).map(|entry| entry.into_path()).collect()
}

async fn assert_no_key_loss(agent: &Agent) {
    let findings = agent.findings().await;
    let mut kinds = findings.as_array().expect("a list").iter().map(|finding| &finding["kind"]);
    assert!(kinds.all(|kind| kind != "key-lineage-begun"), "{findings}");
}

#[tests::simulated(second_tier)]
async fn snapshot_has_the_backups_until_the_bucket_does() {
    let bucket = tempfile::tempdir().expect("a directory");
    let fleet = fleet_with_bucket(bucket.path()).await;
    let (agent, cli) = (agent_of(&fleet).await, fleet.admin_cli());
    change_and_back_up(&agent, 1).await;
    let includes_bundles = async |name: &str| {
        let file = save_snapshot(&fleet, name).await;
        let found = cli.json(&["snapshot", "inspect", text(&file)]).await;
        assert_eq!(found["omitted_bundles"], 0, "{name}: {found}");
        found["includes_bundles"] == true
    };
    assert!(includes_bundles("unused-bucket").await);
    cli.json(&["fleet", "bundles", "--to", "bucket"]).await;
    includes_bundles("arriving").await;
    wait_for_bundle_status(&fleet, "the move ends", |status| is_settled(status, "bucket")).await;
    assert!(!includes_bundles("in-bucket").await);
    cli.json(&["fleet", "bundles", "--to", "disks"]).await;
    assert!(includes_bundles("leaving").await);
}

#[tests::simulated(second_tier)]
async fn backups_after_the_snapshot_survive_losing_all_coordinators() {
    let bucket = tempfile::tempdir().expect("a directory");
    let mut fleet = fleet_with_bucket(bucket.path()).await;
    let (agent, cli) = (agent_of(&fleet).await, fleet.admin_cli());
    // This backup is small enough to be stored inline in the Raft log.
    assert_eq!(agent.backup().await, 1);
    let first = Tree::read(&agent.source);
    move_to_bucket(&fleet).await;
    let second = change_and_back_up(&agent, 2).await;
    let snapshot = save_snapshot(&fleet, "before").await;

    change_and_back_up(&agent, 3).await;
    change_and_back_up(&agent, 4).await;
    let fifth = change_and_back_up(&agent, 5).await;
    until_left(&cli, "harbour", &[4, 5]).await;
    wait_for_bundle_status(&fleet, "backup 3 is deleted", |status| is_settled(status, "bucket"))
        .await;
    cli.json(&["backup", "hold", "harbour@5", "--until", "1h"]).await;
    cli.json(&["cluster", "rotate-kek", "harbour"]).await;
    cli.json(&["cluster", "rotate-dek", "harbour"]).await;
    // The agent receives the rotation requests with this backup, and performs them in the next.
    agent.backup().await;
    let late = Agent::enroll(&fleet, "late", &fleet.scratch("late"), &[]).await;
    std::fs::write(late.source.join("file"), "enrolled after the snapshot").expect("written");
    late.backup().await;
    // The newest backup of this cluster is a signed statement without bundles.
    late.backup().await;
    std::fs::write(agent.source.join("small"), "the last change").expect("written");
    let newest = agent.backup().await;
    lose_coordinators(&mut fleet).await;

    let restored = restore_snapshot(&fleet, &snapshot, &[]).await.success().json();
    assert_newest(&fleet, &agent, &Tree::read(&agent.source)).await;
    assert_newest(&fleet, &late, &Tree::read(&late.source)).await;
    assert_eq!(restored["catalog"]["new_clusters"], json!(["late"]), "{restored}");
    assert_eq!(backup_sequences(&cli, "harbour").await.last(), Some(&newest));
    accept_disks(&fleet).await;
    wait_for_bundle_status(&fleet, "the old objects are deleted", |status| {
        is_settled(status, "disks")
    })
    .await;
    for (number, tree) in [(1, &first), (2, &second), (5, &fifth)] {
        assert_restores(&fleet, &agent, number, tree).await;
    }
    let again = restore_snapshot(&fleet, &snapshot, &[]).await.success().json();
    assert_eq!(again["restored_before"], true);
    assert!(agent.backup().await > 1_000_000 && late.backup().await > 1_000_000);
    assert_no_key_loss(&agent).await;

    // A second loss, with the same snapshot: every object has a new name by now.
    move_to_bucket(&fleet).await;
    std::fs::write(agent.source.join("small"), "after the first loss").expect("written");
    agent.backup().await;
    lose_coordinators(&mut fleet).await;
    let restored = restore_snapshot(&fleet, &snapshot, &[]).await.success().json();
    assert_eq!(restored["generation"], 2);
    assert_newest(&fleet, &agent, &Tree::read(&agent.source)).await;
}

#[tests::simulated(second_tier)]
async fn snapshot_restore_finds_objects_that_the_catalog_misnames() {
    let bucket = tempfile::tempdir().expect("a directory");
    let mut fleet = fleet_with_bucket(bucket.path()).await;
    let mut agent = agent_of(&fleet).await;
    move_to_bucket(&fleet).await;
    let first = change_and_back_up(&agent, 1).await;
    let snapshot = save_snapshot(&fleet, "before").await;
    agent.kill();
    lose_coordinators(&mut fleet).await;
    // A later move to the bucket gives the objects a higher generation.
    let objects = files(bucket.path()).into_iter();
    for object in objects.filter(|path| !path.ends_with("strongroom.json")) {
        std::fs::rename(&object, format!("{}0", text(&object))).expect("renamed");
    }

    let restored = restore_snapshot(&fleet, &snapshot, &[]).await.success().json();
    assert_eq!(restored["bundles_sent"], 0, "{restored}");
    assert_eq!(restored["bundles_absent"], 0, "{restored}");
    assert_restores(&fleet, &agent, 1, &first).await;
}

#[tests::simulated(second_tier)]
async fn move_finishes_only_after_the_catalog_is_written() {
    let bucket = tempfile::tempdir().expect("a directory");
    let fleet = fleet_with_bucket(bucket.path()).await;
    let (agent, cli) = (agent_of(&fleet).await, fleet.admin_cli());
    agent.backup().await;
    // A file in place of the cluster's directory makes every write of a record fail.
    let catalog = bucket.path().join("catalog");
    let records = catalog.join(agent.id.to_string());
    std::fs::create_dir_all(&catalog).expect("created");
    std::fs::write(&records, "").expect("written");
    cli.json(&["fleet", "bundles", "--to", "bucket"]).await;
    let is_blocked = |id| !fleet.node(id).log().named("move_blocked").is_empty();
    let status = wait_for_bundle_status(&fleet, "the move is blocked or finished", |status| {
        status["settled"] == true || NODES.into_iter().any(is_blocked)
    })
    .await;
    assert_eq!(status["settled"], false, "{status}");

    std::fs::remove_file(&records).expect("removed");
    wait_for_bundle_status(&fleet, "the move finishes", |status| is_settled(status, "bucket"))
        .await;
    assert!(files(&records).iter().any(|path| text(path).ends_with(".full")));
}

#[tests::simulated(second_tier)]
async fn pruned_objects_stay_until_a_newer_snapshot_is_saved() {
    let bucket = tempfile::tempdir().expect("a directory");
    let fleet = fleet_with_bucket(bucket.path()).await;
    let (agent, cli) = (agent_of(&fleet).await, fleet.admin_cli());
    move_to_bucket(&fleet).await;
    change_and_back_up(&agent, 1).await;
    change_and_back_up(&agent, 2).await;
    let needed = files(bucket.path());
    save_snapshot(&fleet, "first").await;
    for number in 3..=5 {
        change_and_back_up(&agent, number).await;
    }
    until_left(&cli, "harbour", &[4, 5]).await;
    let status = wait_for_bundle_status(&fleet, "backup 3 is deleted", |status| {
        is_settled(status, "bucket")
    })
    .await;
    assert!(needed.is_subset(&files(bucket.path())));
    assert!(status["bytes_kept_for_snapshots"].as_u64() > Some(40_000), "{status}");

    save_snapshot(&fleet, "second").await;
    let status = wait_for_bundle_status(&fleet, "backup 2 is deleted", |status| {
        is_settled(status, "bucket")
    })
    .await;
    assert_eq!(status["objects_kept_for_snapshots"], 0);
    // All files except `strongroom.json` are bundles.
    assert_eq!(status["bundles"], files(bucket.path()).len() - 1);
    until_true("the catalog is compacted", async || {
        files(&bucket.path().join("catalog")).len() == 2
    })
    .await;
}

#[tests::simulated(second_tier)]
async fn replaced_keys_stay_in_the_bucket_for_the_snapshot() {
    let bucket = tempfile::tempdir().expect("a directory");
    let mut fleet = fleet_with_bucket(bucket.path()).await;
    let (mut agent, cli) = (agent_of(&fleet).await, fleet.admin_cli());
    move_to_bucket(&fleet).await;
    let first = change_and_back_up(&agent, 1).await;
    let needed = files(bucket.path());
    let snapshot = save_snapshot(&fleet, "first").await;
    let (key, shares) = (fleet.recovery_files(), fleet.scratch("shares"));
    cli.json(&["key", "rotate", "--recovery-key", text(&key), "--out", text(&shares)]).await;
    agent.backup().await;
    until_true("the rotation ends", async || {
        cli.json(&["key", "status"]).await["rotating"] == false
    })
    .await;
    let settled = |status: &Value| is_settled(status, "bucket");
    let status = wait_for_bundle_status(&fleet, "nothing is left to delete", settled).await;
    assert!(needed.is_subset(&files(bucket.path())), "{status}");

    // The restored fleet empties the bucket only on request, including the keys that the catalog has
    // superseded.
    agent.kill();
    lose_coordinators(&mut fleet).await;
    let _ = restore_snapshot(&fleet, &snapshot, &[]).await.success();
    assert_restores(&fleet, &agent, 1, &first).await;
    until_true("the bucket is unused", async || fleet.has_finding("bucket-unused").await).await;
    let fetched = |status: &Value| status["on_disks"] == status["bundles"];
    let status = wait_for_bundle_status(&fleet, "the disks have every bundle", fetched).await;
    assert!(status["settled"] == false && status["in_bucket"] != 0, "{status}");
    accept_disks(&fleet).await;
    let moved = |status: &Value| is_settled(status, "disks");
    wait_for_bundle_status(&fleet, "the old objects are deleted", moved).await;
    let left = &needed & &files(bucket.path());
    assert_eq!(left, [bucket.path().join("strongroom.json")].into());
}

#[tests::simulated(second_tier)]
async fn restore_names_an_intact_backup_when_bundles_are_lost() {
    let bucket = tempfile::tempdir().expect("a directory");
    let mut fleet = fleet_with_bucket(bucket.path()).await;
    let (mut agent, cli) = (agent_of(&fleet).await, fleet.admin_cli());
    move_to_bucket(&fleet).await;
    let first = change_and_back_up(&agent, 1).await;
    let snapshot = save_snapshot(&fleet, "before").await;
    cli.json(&["backup", "hold", "harbour@1", "--until", "1h"]).await;
    let before = files(bucket.path());
    change_and_back_up(&agent, 2).await;
    let of_second = &files(bucket.path()) - &before;
    change_and_back_up(&agent, 3).await;
    let of_third = &(&files(bucket.path()) - &before) - &of_second;
    agent.kill();
    lose_coordinators(&mut fleet).await;

    // The content of backup 2 is damaged, and all bundles of backup 3 are gone.
    let size = |path: &&PathBuf| path.metadata().expect("it exists").len();
    let damaged = of_second.iter().max_by_key(size).expect("a bundle");
    let mut bytes = std::fs::read(damaged).expect("readable");
    bytes[20_000] ^= 1;
    std::fs::write(damaged, bytes).expect("written");
    for file in &of_third {
        std::fs::remove_file(file).expect("removed");
        let name = file.file_name().expect("a name").to_string_lossy();
        let is_copy = |path: &&PathBuf| text(path).contains(&name[..64]);
        for copy in files(agent.directory()).iter().filter(is_copy) {
            std::fs::remove_file(copy).expect("removed");
        }
    }

    // Without its bucket the restore changes nothing, so it can be repeated.
    let (marker, aside) = (bucket.path().join("strongroom.json"), bucket.path().join("aside"));
    std::fs::rename(&marker, &aside).expect("renamed");
    let refused = restore_snapshot(&fleet, &snapshot, &[]).await;
    refused.assert_refused("no catalog", Code::Unavailable, &["--skip-catalog"]);
    std::fs::rename(&aside, &marker).expect("renamed");
    let restored = restore_snapshot(&fleet, &snapshot, &[]).await;
    restored.assert_refused("bundles are lost", Code::Damaged, &[]);
    assert_eq!(restored.json()["damaged_points"], json!(["harbour@3", "harbour@2"]));

    let listed = cli.json(&["backup", "list"]).await;
    let is_absent = |backup: &Value| backup["absent_bundles"].as_u64() > Some(0);
    let absent: Vec<bool> = listed.as_array().expect("a list").iter().map(is_absent).collect();
    assert_eq!(absent, [true, true, false], "{listed}");
    let failed = agent.restore(&[], &fleet.scratch("nothing")).await;
    failed.assert_refused("bundles are lost", Code::BundleNotFound, &["--backup harbour@1"]);
    assert_restores(&fleet, &agent, 1, &first).await;

    agent.start().await;
    agent.backup().await;
    assert_newest(&fleet, &agent, &Tree::read(&agent.source)).await;
    assert_no_key_loss(&agent).await;
}

#[tests::simulated(second_tier)]
async fn recovery_key_rotation_triggers_a_scheduled_snapshot() {
    let directory = tempfile::tempdir().expect("a directory");
    let to = format!("file://{}", text(directory.path()));
    let fleet = start_fleet_keeping_last_two(&format!(
        "[snapshots]\nschedule = \"0 0 1 1 *\"\nto = {to:?}\n"
    ))
    .await;
    let cli = fleet.admin_cli();
    let last_good =
        async || cli.json(&["snapshot", "status"]).await["last_good"]["log_index"].as_u64();
    let first = tests::until("the first snapshot is saved", async || last_good().await).await;
    let (key, shares) = (fleet.recovery_files(), fleet.scratch("shares"));
    cli.json(&["key", "rotate", "--recovery-key", text(&key), "--out", text(&shares)]).await;
    until_true("another snapshot is saved", async || last_good().await > Some(first)).await;
}
