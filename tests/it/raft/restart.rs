//! Tests that no acknowledged data is lost when nodes are restarted, killed or down for a long
//! time, one by one or all at once.

use proto::identity::Role;
use proto::v1;
use proto_types::BundleId;
use tests::faults::crash_points::noise;
use tests::fleet::NODES;
use tests::protocol::raw_cluster::read_bundle;
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::until_true;
use tests::{Fleet, GrpcResultExt, RawCluster, TestFleetSettings, until};

/// Returns the IDs of all bundles that a backup needs.
pub(crate) fn bundles_of(backup: &v1::Point) -> Vec<BundleId> {
    assert!(!backup.bundles.is_empty(), "a commit answers with the bundles");
    let id = |bundle: &v1::BundleInfo| BundleId::from_slice(&bundle.bundle_id).expect("an id");
    backup.bundles.iter().map(id).collect()
}

/// Asserts that every node knows these backups and serves all their bundles intact.
pub(crate) async fn assert_all_nodes_serve(
    fleet: &Fleet,
    cluster: &RawCluster,
    backups: &[v1::Point],
) {
    let viewer = fleet.user(Role::Viewer);
    for node in NODES {
        let address = fleet.address(node);
        for backup in backups {
            let request = v1::GetPointRequest {
                cluster_name: cluster.name.clone(),
                which: Some(v1::get_point_request::Which::Sequence(backup.sequence)),
                stale: false,
            };
            let found = viewer.catalog(&address).get_point(request).await.answer();
            let found = found.unwrap_or_else(|e| panic!("node {node}: {}: {e}", e.code()));
            let found = found.point.expect("a point");
            assert_eq!(found.manifest_id, backup.manifest_id, "node {node}");
            for id in bundles_of(backup) {
                let bytes = read_bundle(&viewer, &address, id).await;
                let bytes = bytes.unwrap_or_else(|e| panic!("node {node}: {}: {e}", e.code()));
                assert_eq!(BundleId::of(&bytes), id, "node {node}");
            }
        }
    }
}

async fn two_backups(fleet: &Fleet, cluster: &mut RawCluster) -> Vec<v1::Point> {
    let mut backups = Vec::new();
    for (node, seed) in [(1, 10), (2, 20)] {
        let contents = [
            TestFileContent::file("conf/app.yaml", &noise(300_000, seed)),
            TestFileContent::secret("keys/unseal", &noise(100, seed + 1)),
        ];
        backups.push(cluster.backup(&fleet.address(node), &contents).await);
    }
    backups
}

#[tests::simulated(second_tier)]
async fn restart_of_any_nodes_loses_no_acknowledged_data() {
    let mut fleet = Fleet::start().await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    let mut backups = two_backups(&fleet, &mut cluster).await;

    // Restart the nodes one at a time, gracefully or by killing them.
    for node in NODES {
        if node == 2 {
            fleet.node_mut(node).kill();
        } else {
            assert!(fleet.node_mut(node).stop().await.success());
        }
        let other = fleet.address(Fleet::others(node)[0]);
        let content = [TestFileContent::file("a", format!("without {node}").as_bytes())];
        backups.push(cluster.backup(&other, &content).await);
        fleet.start_node(node).await;
        fleet.caught_up(node).await;
    }
    assert_all_nodes_serve(&fleet, &cluster, &backups).await;

    // Stop all nodes gracefully.
    fleet.stop_all().await;
    fleet.start_and_wait().await;
    assert_all_nodes_serve(&fleet, &cluster, &backups).await;

    // Kill all nodes right after an acknowledgment, as in a power failure.
    backups.push(
        cluster.backup(&fleet.address(3), &[TestFileContent::file("a", b"last words")]).await,
    );
    for node in NODES {
        fleet.node_mut(node).kill();
    }
    fleet.start_and_wait().await;
    assert_all_nodes_serve(&fleet, &cluster, &backups).await;

    // The cluster's sequence numbers continue.
    let next = cluster.backup(&fleet.address(1), &[TestFileContent::file("a", b"and on")]).await;
    assert_eq!(next.sequence, 7);
    fleet.assert_no_logged_errors(&[]);
}

#[tests::simulated]
async fn restart_upload_completes_after_leader_is_killed() {
    let mut fleet = Fleet::start().await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    let first = cluster.backup(&fleet.address(1), &[TestFileContent::file("a", b"first")]).await;
    let leader = fleet.leader().await;
    let leader_address = fleet.address(leader);

    let files = cluster.encrypt(&[
        TestFileContent::file("big", &noise(800_000, 7)),
        TestFileContent::file("a", b"2"),
    ]);
    let lease = cluster.open_upload(&leader_address).await.expect("a lease");
    let half = files.config.file.len() / 2;
    let sending =
        cluster.begin(&leader_address, RawCluster::begin_message(&lease, &files.config, 0));
    sending.send(&files.config.file[..half]).await;
    // The leader's log shows that the upload has started but not finished.
    let id = files.config.id().to_string();
    let log = fleet.node(leader).log();
    log.wait_for("upload_progress", |event| event.field("bundle") == id).await;
    assert!(log.named("upload_stored").iter().all(|event| event.field("bundle") != id));
    fleet.node_mut(leader).kill();
    sending.send(&files.config.file[half..]).await;
    let error = sending.finish().await.expect_err("the connection is gone");
    assert!(error.is_retryable(), "{}: {error}", error.code());

    // Resume the upload through another node, with the same lease.
    let other = Fleet::others(leader)[0];
    let address = fleet.address(other);
    fleet.leader().await;
    let (offset, complete) = until("the survivors answer", async || {
        cluster.offset(&address, &lease, files.config.id()).await.ok()
    })
    .await;
    assert!(!complete && offset < files.config.file.len() as u64, "{offset}");
    for encrypted in files.all() {
        until("the survivors take the bundle", async || {
            cluster.upload(&address, &lease, encrypted).await.ok()
        })
        .await;
    }
    let request = cluster.commit_request(&lease, cluster.changed(&files));
    let second = cluster.commit(&address, request).await.expect("the point is committed");
    assert_eq!(second.sequence, 2);

    // The killed node catches up, and its copies are repaired.
    fleet.start_node(leader).await;
    fleet.caught_up(leader).await;
    for bundle in bundles_of(&second) {
        let path = fleet.node(leader).bundle_path(bundle);
        until_true("the killed node has the bundle", async || path.is_file()).await;
    }
    assert_all_nodes_serve(&fleet, &cluster, &[first, second]).await;
    fleet.assert_no_logged_errors(&[]);
}

#[tests::simulated(second_tier)]
async fn restart_after_downtime_installs_snapshot_and_repairs_bundles() {
    let settings = TestFleetSettings {
        snapshot_every_entries: 20,
        snapshot_keep_entries: 1,
        ..TestFleetSettings::default()
    };
    let mut fleet = Fleet::start_with(settings).await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    let mut backups =
        vec![cluster.backup(&fleet.address(1), &[TestFileContent::file("a", b"before")]).await];
    fleet.caught_up(3).await;
    assert!(fleet.node_mut(3).stop().await.success());

    for round in 0..20_u64 {
        let content = [TestFileContent::file("a", &noise(20_000, round))];
        backups.push(cluster.backup(&fleet.address(1 + round % 2), &content).await);
    }
    // The other nodes have purged the log entries that node 3 needs.
    let snapshots = fleet.node(1).data().join("snapshots");
    let files = || std::fs::read_dir(&snapshots).map_or(0, Iterator::count);
    until_true("node 1 has made a snapshot", async || files() > 0).await;
    assert_eq!(std::fs::read_dir(fleet.node(3).data().join("snapshots")).unwrap().count(), 0);

    fleet.start_node(3).await;
    fleet.caught_up(3).await;
    let got = std::fs::read_dir(fleet.node(3).data().join("snapshots")).unwrap().count();
    assert!(got > 0, "node 3 caught up without a snapshot");
    until_true("node 3 misses no bundle", async || {
        let status = fleet.status(1).await;
        status.nodes.iter().all(|node| node.missing_bundles == 0)
    })
    .await;
    for bundle in backups.iter().flat_map(bundles_of) {
        assert!(fleet.node(3).bundle_path(bundle).is_file(), "{bundle} was not repaired");
    }
    // Node 3 now serves everything from its own disk.
    assert_all_nodes_serve(&fleet, &cluster, &backups).await;
    fleet.assert_no_logged_errors(&[]);
}
