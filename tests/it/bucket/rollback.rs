//! Tests a bucket catalog that is ahead of the coordinators' state, after all disks were rolled back
//! or a snapshot was restored without it. `tests/src/sim/faults/total_rollback.rs` covers more
//! timings.

use std::path::Path;

use proto_types::Code;
use serde_json::{Value, json};
use tests::faults::crash_points::{copy_tree, noise};
use tests::host::tree::Tree;
use tests::wait::until_true;
use tests::{Agent, Fleet, TestFleetSettings, text};

use super::recovery::{
    accept_disks, assert_newest, files, move_to_bucket, restore_snapshot, save_snapshot,
};
use super::store::{is_settled, wait_for_bundle_status};
use crate::retention::pruning::{agent_of, assert_restores, backup_sequences};

pub(super) fn fleet_with_bucket(bucket: &Path) -> Fleet {
    let url = tests::bucket_url(bucket);
    let extra = format!("[bucket]\nurl = {url:?}\n[snapshots]\nschedule = \"never\"\n");
    Fleet::prepare(TestFleetSettings { extra, ..TestFleetSettings::single() })
}

pub(super) async fn start(fleet: &mut Fleet) {
    fleet.start_and_wait().await;
}

pub(super) async fn take_image(fleet: &mut Fleet) {
    fleet.stop_all().await;
    copy_tree(fleet.node(1).data(), &fleet.directory().join("image"));
    start(fleet).await;
}

pub(super) async fn roll_back(fleet: &mut Fleet) {
    fleet.stop_all().await;
    std::fs::remove_dir_all(fleet.node(1).data()).expect("removed");
    copy_tree(&fleet.directory().join("image"), fleet.node(1).data());
    start(fleet).await;
}

/// Restores a snapshot on an empty coordinator, and returns what the catalog added.
async fn recover(fleet: &mut Fleet, snapshot: &Path, flags: &[&str]) -> Value {
    fleet.stop_all().await;
    std::fs::remove_dir_all(fleet.node(1).data()).expect("removed");
    start(fleet).await;
    restore_snapshot(fleet, snapshot, flags).await.success().json()["catalog"].clone()
}

async fn back_up(agent: &Agent, seed: u64) -> Tree {
    std::fs::write(agent.source.join("large"), noise(40_000, seed)).expect("written");
    agent.backup().await;
    Tree::read(&agent.source)
}

async fn catalog_findings(fleet: &Fleet) -> Vec<Value> {
    let findings = fleet.admin_cli().json(&["finding", "list"]).await;
    let findings = findings.as_array().expect("a list").iter();
    findings.filter(|finding| finding["kind"] == "catalog-ahead").cloned().collect()
}

async fn until_findings(fleet: &Fleet, count: usize) {
    let what = format!("{count} findings report that the catalog is ahead");
    until_true(&what, async || catalog_findings(fleet).await.len() == count).await;
}

/// The leader deletes objects only after it has found nothing unknown in the catalog.
async fn until_bucket_is_released(fleet: &Fleet) {
    wait_for_bundle_status(fleet, "the objects are deleted", |it| is_settled(it, "disks")).await;
    assert_eq!(catalog_findings(fleet).await, Vec::<Value>::new());
}

/// Asserts that the cluster has exactly these backups, oldest first.
async fn assert_backups(fleet: &Fleet, agent: &Agent, expected: &[Tree]) -> Vec<u64> {
    let numbers = backup_sequences(&fleet.admin_cli(), "harbour").await;
    assert!(numbers.is_sorted() && numbers.len() == expected.len(), "{numbers:?}");
    for (number, tree) in numbers.iter().zip(expected) {
        assert_restores(fleet, agent, *number, tree).await;
    }
    assert_newest(fleet, agent, expected.last().expect("a backup")).await;
    numbers
}

#[tests::simulated(second_tier)]
async fn rolled_back_fleet_reports_and_recovers_both_histories() {
    let bucket = tempfile::tempdir().expect("a directory");
    let mut fleet = fleet_with_bucket(bucket.path());
    start(&mut fleet).await;
    move_to_bucket(&fleet).await;
    let (agent, cli) = (agent_of(&fleet).await, fleet.admin_cli());
    let mut trees = vec![back_up(&agent, 1).await];
    take_image(&mut fleet).await;
    for seed in [2, 3, 4] {
        trees.push(back_up(&agent, seed).await);
    }
    // This client has seen the history that is lost.
    assert_newest(&fleet, &agent, &trees[3]).await;
    let mut late = Agent::enroll(&fleet, "late", &fleet.scratch("late"), &[]).await;
    let of_late = back_up(&late, 9).await;
    late.kill();
    let objects = files(bucket.path());
    roll_back(&mut fleet).await;

    let refused = agent.restore(&[], &fleet.scratch("older")).await;
    refused.assert_refused("the bucket has a newer one", Code::Rollback, &["catalog-ahead"]);
    assert_restores(&fleet, &agent, 1, &trees[0]).await;
    until_findings(&fleet, 2).await;
    let findings = catalog_findings(&fleet).await;
    assert!(findings.iter().all(|finding| finding["severity"] == "critical"), "{findings:?}");
    assert!(findings.iter().any(|finding| finding["cluster"] == "harbour"), "{findings:?}");
    assert!(findings.iter().any(|it| it["message"].to_string().contains("late")), "{findings:?}");

    trees.push(back_up(&agent, 5).await);
    cli.json(&["backup", "hold", "harbour@2", "--until", "1h"]).await;
    let snapshot = save_snapshot(&fleet, "rolled-back").await;
    // The newest backup is unchanged, and has a lower number than the lost ones.
    assert_eq!(agent.backup().await, 3);
    trees.push(Tree::read(&agent.source));
    cli.json(&["finding", "clear", "--kind", "catalog-ahead", "--cluster", "harbour"]).await;
    until_findings(&fleet, 2).await;
    assert!(objects.is_subset(&files(bucket.path())));

    let catalog = recover(&mut fleet, &snapshot, &[]).await;
    assert_eq!(catalog["forked_clusters"], json!(["harbour"]), "{catalog}");
    assert_eq!(catalog["renumbered"]["harbour@8"], 2, "{catalog}");
    assert_eq!(assert_backups(&fleet, &agent, &trees).await, [1, 5, 6, 7, 8, 9]);
    assert_newest(&fleet, &late, &of_late).await;
    let export = fleet.scratch("export").join("backup.srx");
    cli.json(&["backup", "export", "harbour@5", "--out", text(&export)]).await;
    let (kek, out) = (agent.kek(), fleet.scratch("from-export"));
    cli.json(&["restore", "--from", text(&export), "--kek", text(&kek), "--to", text(&out)]).await;
    tests::host::tree::assert_same(&trees[1], &Tree::read(&out));
    accept_disks(&fleet).await;
    until_bucket_is_released(&fleet).await;

    // A second recovery from the same snapshot keeps the numbers.
    move_to_bucket(&fleet).await;
    trees.push(back_up(&agent, 6).await);
    until_true("the catalog lists the new objects", async || {
        let records = walkdir::WalkDir::new(bucket.path().join("catalog")).into_iter().flatten();
        let names = records.map(|entry| entry.file_name().to_string_lossy().into_owned());
        names.filter(|name| name.contains("-1-") && name.ends_with(".full")).count() >= 2
    })
    .await;
    recover(&mut fleet, &snapshot, &[]).await;
    assert_eq!(assert_backups(&fleet, &agent, &trees).await, [1, 5, 6, 7, 8, 9, 1_000_001]);
}

#[tests::simulated(second_tier)]
async fn skipped_catalog_is_reported_until_it_is_given_up() {
    let bucket = tempfile::tempdir().expect("a directory");
    let mut fleet = fleet_with_bucket(bucket.path());
    start(&mut fleet).await;
    move_to_bucket(&fleet).await;
    let agent = agent_of(&fleet).await;
    back_up(&agent, 1).await;
    let snapshot = save_snapshot(&fleet, "before").await;
    back_up(&agent, 2).await;
    let objects = files(bucket.path());

    recover(&mut fleet, &snapshot, &["--skip-catalog"]).await;
    let refused = agent.restore(&[], &fleet.scratch("older")).await;
    refused.assert_refused("the bucket has a newer one", Code::Rollback, &["catalog-ahead"]);
    let newest = back_up(&agent, 3).await;
    assert_newest(&fleet, &agent, &newest).await;
    // The numbers have passed the unknown backup, and the next leader still finds it.
    fleet.stop_all().await;
    start(&mut fleet).await;
    let clear = ["finding", "clear", "--kind", "catalog-ahead", "--cluster", "harbour"];
    until_findings(&fleet, 1).await;
    let (cli, key, shares) = (fleet.admin_cli(), fleet.recovery_files(), fleet.scratch("shares"));
    cli.json(&["key", "rotate", "--recovery-key", text(&key), "--out", text(&shares)]).await;
    cli.json(&clear).await;
    until_findings(&fleet, 1).await;
    accept_disks(&fleet).await;
    wait_for_bundle_status(&fleet, "the bundles are on the disk", |it| it["settled"] == true).await;
    assert!(objects.is_subset(&files(bucket.path())));

    // The unknown backup needs the previous recovery key.
    let key_status = async || cli.json(&["key", "status"]).await;
    until_true("the known backups have the new key", async || {
        agent.backup().await;
        key_status().await["owed"] == json!([])
    })
    .await;
    fleet.stop_all().await;
    start(&mut fleet).await;
    assert_eq!(key_status().await["rotating"], true);

    std::fs::remove_dir_all(bucket.path().join("catalog")).expect("removed");
    until_bucket_is_released(&fleet).await;
    until_true("the rotation ends", async || key_status().await["rotating"] == false).await;
}

#[tests::simulated(second_tier)]
async fn kept_bucket_keeps_the_previous_key_in_use() {
    let bucket = tempfile::tempdir().expect("a directory");
    let mut fleet = fleet_with_bucket(bucket.path());
    start(&mut fleet).await;
    move_to_bucket(&fleet).await;
    let agent = agent_of(&fleet).await;
    back_up(&agent, 1).await;
    let snapshot = save_snapshot(&fleet, "before").await;
    recover(&mut fleet, &snapshot, &[]).await;

    let (cli, key, shares) = (fleet.admin_cli(), fleet.recovery_files(), fleet.scratch("shares"));
    cli.json(&["key", "rotate", "--recovery-key", text(&key), "--out", text(&shares)]).await;
    let key_status = async || cli.json(&["key", "status"]).await;
    until_true("the backups on the disks have the new key", async || {
        agent.backup().await;
        key_status().await["owed"] == json!([])
    })
    .await;
    fleet.stop_all().await;
    start(&mut fleet).await;
    back_up(&agent, 2).await;
    save_snapshot(&fleet, "after").await;
    assert_eq!(key_status().await["rotating"], true);
    assert_eq!(cli.json(&["fleet", "bundles", "status"]).await["objects_to_delete"], 0);

    move_to_bucket(&fleet).await;
    until_true("the rotation ends", async || key_status().await["rotating"] == false).await;
}

#[tests::simulated(second_tier)]
async fn restore_without_the_bucket_warns_that_it_is_unclaimed() {
    let bucket = tempfile::tempdir().expect("a directory");
    let mut fleet = fleet_with_bucket(bucket.path());
    start(&mut fleet).await;
    move_to_bucket(&fleet).await;
    let agent = agent_of(&fleet).await;
    back_up(&agent, 1).await;
    let snapshot = fleet.scratch("before").join("state.snapshot");
    fleet.admin_cli().json(&["snapshot", "save", text(&snapshot), "--include-bundles"]).await;

    let section = format!("[bucket]\nurl = {:?}\n", tests::bucket_url(bucket.path()));
    fleet.node(1).edit_config(&section, "");
    recover(&mut fleet, &snapshot, &[]).await;
    let findings = fleet.status(1).await.findings;
    let restored = findings.iter().find(|it| it.kind == "restored").expect("a finding");
    assert!(restored.message.contains("could not claim the bucket"), "{}", restored.message);
}
