//! Tests that retention policies prune backups from the catalog, every disk and the bucket, and
//! that the kept backups can be restored.

use std::collections::BTreeSet;
use std::path::PathBuf;

use proto::identity::Role;
use proto::v1;
use proto_types::{BundleId, Code};
use serde_json::{Value, json};
use tests::faults::crash_points::noise;
use tests::fleet::NODES;
use tests::host::tree::{Tree, assert_same};
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, GrpcResultExt, RawCluster, S3, TestFleetSettings, text, until};

use crate::bucket::store::{is_settled, wait_for_bundle_status};
use crate::raft::restart::bundles_of;

/// A policy that keeps exactly the last two backups, at any time of day.
pub(crate) const LAST_TWO: &str =
    "version: 1\npolicies:\n  - name: all\n    clusters: {}\n    keep: {last: 2, yearly: 1}\n";

/// Disables a node's grace period, so that backups are pruned as soon as the policy allows.
pub(crate) fn without_grace(fleet: &Fleet, node: u64) {
    fleet.node(node).edit_config("[limits]", "[retention]\ngrace_seconds = 0\n[limits]");
}

/// Starts a fleet that is initialized with the policy [`LAST_TWO`].
pub(crate) async fn start_fleet_keeping_last_two(more: &str) -> Fleet {
    let settings = TestFleetSettings {
        snapshot_every_entries: 20,
        snapshot_keep_entries: 2,
        ..TestFleetSettings::default()
    };
    let mut fleet = Fleet::prepare(settings);
    for id in NODES {
        let node = fleet.node(id);
        std::fs::write(node.directory().join("first.yaml"), LAST_TWO).expect("written");
        node.edit_config("[raft]", &format!("policy = \"first.yaml\"\n{more}[raft]"));
        without_grace(&fleet, id);
    }
    fleet.start_on_disks().await;
    until_true("the policy counts", async || {
        fleet.admin_cli().json(&["policy", "show"]).await["in_force"]["file"] == "first.yaml"
    })
    .await;
    fleet
}

/// Returns the sequence numbers of a cluster's backups, oldest first.
pub(crate) async fn backup_sequences(cli: &Cli, cluster: &str) -> Vec<u64> {
    let backups = cli.json(&["backup", "list", "--cluster", cluster]).await;
    let backups = backups.as_array().expect("a list").iter().rev();
    backups.filter_map(|backup| backup["sequence"].as_u64()).collect()
}

pub(crate) async fn until_left(cli: &Cli, cluster: &str, left: &[u64]) {
    until_true(&format!("points {left:?} are left"), async || {
        backup_sequences(cli, cluster).await == left
    })
    .await;
}

/// Returns the IDs of all bundles that the backups of `harbour` need.
async fn needed_bundles(fleet: &Fleet, node: u64) -> BTreeSet<BundleId> {
    let (viewer, mut all) = (fleet.user(Role::Viewer), BTreeSet::new());
    for number in backup_sequences(&fleet.admin_cli(), "harbour").await {
        let which = Some(v1::get_point_request::Which::Sequence(number));
        let request = v1::GetPointRequest { cluster_name: "harbour".into(), which, stale: false };
        let found = viewer.catalog(&fleet.address(node)).get_point(request).await.answer();
        all.extend(bundles_of(&found.expect("it is there").point.expect("a point")));
    }
    all
}

pub(crate) async fn until_disks_hold_only_needed_bundles(fleet: &Fleet) {
    let needed = needed_bundles(fleet, fleet.running()[0]).await;
    for node in fleet.running().into_iter().map(|node| fleet.node(node)) {
        let wanted: BTreeSet<PathBuf> = needed.iter().map(|id| node.bundle_path(*id)).collect();
        until_true("a disk has what is needed and no more", async || {
            node.bundle_files().into_iter().collect::<BTreeSet<_>>() == wanted
        })
        .await;
    }
}

/// Rewrites the large file, takes a backup, and returns the source's contents.
pub(crate) async fn change_and_back_up(agent: &Agent, number: u64) -> Tree {
    std::fs::write(agent.source.join("large"), noise(40_000, number)).expect("written");
    assert_eq!(agent.backup().await, number);
    Tree::read(&agent.source)
}

pub(crate) async fn assert_restores(fleet: &Fleet, agent: &Agent, number: u64, expected: &Tree) {
    let to = tempfile::tempdir_in(fleet.directory()).expect("a directory");
    let _ = agent.restore(&["--backup", &number.to_string()], to.path()).await.success();
    assert_same(expected, &Tree::read(to.path()));
}

pub(crate) async fn agent_of(fleet: &Fleet) -> Agent {
    let source = fleet.scratch("source");
    std::fs::write(source.join("lasting"), "from the first point on\n").expect("written");
    Agent::enroll(fleet, "harbour", &source, &[]).await
}

#[tests::simulated(second_tier)]
async fn invariant_b2_pruning_frees_disks_and_kept_backups_restore() {
    let mut fleet = start_fleet_keeping_last_two("").await;
    let (agent, cli) = (agent_of(&fleet).await, fleet.admin_cli());
    // Keep an upload open, because a large fleet always has one in progress.
    let busy = RawCluster::register(&fleet, "busy").await;
    let _upload = busy.open_upload(&fleet.address(1)).await.expect("a lease");
    let mut trees = vec![change_and_back_up(&agent, 1).await, change_and_back_up(&agent, 2).await];
    cli.json(&["backup", "hold", "harbour@2", "--until", "1h"]).await;
    trees.push(change_and_back_up(&agent, 3).await);
    let request = v1::OpenReadLeaseRequest {
        write_id: Some(fleet.user(Role::Admin).write_id()),
        cluster_name: "harbour".to_owned(),
        sequence: 3,
        purpose: v1::ReadPurpose::Export.into(),
        ttl_ms: 600_000,
    };
    let reader = fleet.user(Role::Admin);
    let lease = reader.catalog(&fleet.address(1)).open_read_lease(request).await.answer();
    let lease_id = lease.expect("a lease").lease_id;
    for number in 4..=7 {
        trees.push(change_and_back_up(&agent, number).await);
    }
    until_left(&cli, "harbour", &[2, 3, 6, 7]).await;
    until_disks_hold_only_needed_bundles(&fleet).await;
    let shown = cli.json(&["policy", "show", "--cluster", "harbour", "--backups"]).await;
    let reason =
        |at: usize| shown["cluster"]["verdicts"][at]["reasons"][0].as_str().expect("words");
    assert_eq!(
        [reason(0), reason(1), reason(2)],
        ["newest backup", "one of the last 2", "being read: export"]
    );
    assert!(reason(3).starts_with("held until"), "{shown}");

    // The leader is down while more backups are pruned. It catches up from a Raft snapshot that has
    // gaps in the sequence numbers.
    let away = fleet.leader().await;
    fleet.node_mut(away).kill();
    let request = v1::EndReadLeaseRequest { write_id: Some(reader.write_id()), lease_id };
    until("the lease is given back", async || {
        let address = fleet.address(Fleet::others(away)[0]);
        reader.catalog(&address).end_read_lease(request.clone()).await.ok()
    })
    .await;
    for number in 8..=14 {
        trees.push(change_and_back_up(&agent, number).await);
    }
    until_left(&cli, "harbour", &[2, 13, 14]).await;
    // An upload that started before a node restarted may have lost its bundle claims on that node,
    // so end it.
    let mut busy = busy;
    busy.new_instance();
    busy.open_session(&fleet.address(Fleet::others(away)[0])).await.expect("its uploads end");
    fleet.start_node(away).await;
    fleet.caught_up(away).await;
    until_disks_hold_only_needed_bundles(&fleet).await;
    for number in [2_u8, 13, 14] {
        assert_restores(&fleet, &agent, number.into(), &trees[usize::from(number) - 1]).await;
    }
    let kek = agent.kek();
    let history = ["history", "large", "--cluster", "harbour", "--kek", text(&kek)];
    let narrow = Cli::finish(agent.cli.table_command(&history)).await.success().stdout;
    assert!(narrow.contains("-o wide") && !narrow.contains("strongroom restore"), "{narrow}");
    let history = [&history[..], &["-o", "wide"]].concat();
    let stdout = Cli::finish(agent.cli.table_command(&history)).await.success().stdout;
    assert!(
        stdout.contains("between") && stdout.contains("or earlier"),
        "times across gaps: {stdout}"
    );
    assert_eq!(stdout.matches("strongroom restore --backup").count(), 3, "{stdout}");
    let to = fleet.scratch("never");
    let gone = agent.restore(&["--backup", "3"], &to).await;
    gone.assert_refused("a point that went", Code::PointNotFound, &["strongroom audit list"]);
    let early = agent.restore(&["--at", "2020-01-01"], &to).await;
    early.assert_refused("a time before all", Code::PointNotFound, &["--backup harbour@2"]);
    let audit = cli.json(&["audit", "list", "--action", "remove-points"]).await.to_string();
    assert!(audit.contains("point: 1") || audit.contains("points: 1"), "{audit}");
    assert_eq!(cli.json(&["finding", "list"]).await.to_string().matches("bundle").count(), 0);

    // Restoring a coordinator snapshot also restores its policy, regardless of the new fleet's
    // initial policy.
    let snapshot = fleet.scratch("files").join("all.snapshot");
    cli.json(&["snapshot", "save", text(&snapshot), "--include-bundles"]).await;
    fleet.stop_all().await;
    for id in NODES {
        std::fs::remove_dir_all(fleet.node(id).data()).expect("removed");
        fleet.node(id).edit_config("policy = \"first.yaml\"", "");
    }
    fleet.start_and_wait().await;
    let key = fleet.recovery_files();
    cli.json(&["snapshot", "restore", text(&snapshot), "--recovery-key", text(&key)]).await;
    assert_eq!(cli.json(&["policy", "show"]).await["in_force"]["file"], "first.yaml");
    assert_restores(&fleet, &agent, 2, &trees[1]).await;
    // Nothing is pruned until a user clears the `restored` finding.
    for _ in 0..2 {
        until("the agent goes on", async || (agent.try_backup().await.exit == 0).then_some(()))
            .await;
    }
    let shown = cli.json(&["policy", "show", "--cluster", "harbour", "--backups"]).await;
    assert_eq!(shown["cluster"]["points_going"], 0);
    assert_eq!(
        shown["cluster"]["verdicts"][2]["reasons"],
        json!(["the finding `restored` is open"])
    );
    cli.json(&["finding", "clear", "--kind", "restored", "--subject", "1"]).await;
    until_left(&cli, "harbour", &[2, 1_000_001, 1_000_002]).await;
}

/// Returns the first backup that a watch reports after this position.
async fn next_watched_backup(fleet: &Fleet, after: Option<v1::ReadInfo>) -> v1::Point {
    let channel = fleet.user(Role::Viewer).channel(&fleet.address(fleet.leader().await));
    let mut client = v1::updates_client::UpdatesClient::new(channel);
    let request = v1::WatchRequest { after, ..Default::default() };
    let mut responses = client.watch(request).await.expect("a watch").into_inner();
    until("the watch reports a backup", async || {
        let updates = responses.message().await.expect("a response")?.updates;
        updates.into_iter().find_map(|update| match update.what? {
            v1::update::What::Point(backup) => Some(backup),
            _ => None,
        })
    })
    .await
}

#[tests::simulated(second_tier)]
async fn invariant_b2_pruning_deletes_bundles_from_bucket() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::start(directory.path());
    let fleet =
        start_fleet_keeping_last_two(&format!("[bucket]\n{}", s3.config("url", "bundles"))).await;
    let (agent, cli) = (agent_of(&fleet).await, fleet.admin_cli());
    change_and_back_up(&agent, 1).await;
    cli.json(&["fleet", "bundles", "--to", "bucket"]).await;
    change_and_back_up(&agent, 2).await;
    let before_third = fleet.status(1).await.read;
    for number in 3..=4 {
        change_and_back_up(&agent, number).await;
    }
    let last = change_and_back_up(&agent, 5).await;
    until_left(&cli, "harbour", &[4, 5]).await;
    let pruned = next_watched_backup(&fleet, before_third).await;
    assert!(pruned.sequence == 3 && pruned.bucket_bundles > 0, "{pruned:?}");
    let status: Value =
        wait_for_bundle_status(&fleet, "all is deleted", |status| is_settled(status, "bucket"))
            .await;
    assert_eq!(status["objects_to_delete"], json!(0));
    let needed = needed_bundles(&fleet, 1).await;
    let objects = crate::bucket::store::objects(&s3);
    assert_eq!(objects.len(), needed.len(), "{objects:?}");
    assert!(needed.iter().all(|id| objects.iter().any(|name| name.contains(&id.to_string()))));
    assert_restores(&fleet, &agent, 5, &last).await;
}
