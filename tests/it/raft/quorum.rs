//! Tests quorum behavior. Any node accepts any request, and reads are linearizable unless a stale
//! read is requested (R4). Without a quorum, nothing is acknowledged (R2) and requests fail in
//! bounded time.

use proto::identity::Role;
use proto::v1;
use proto_types::Code;
use tests::fleet::{LEADER_WAIT_TIMEOUT, NODES};
use tests::protocol::raw_cluster::read_bundle;
use tests::protocol::test_bundles::TestFileContent;
use tests::{Fleet, GrpcResultExt, RawCluster};
use tokio::time::Instant;

use crate::raft::restart::bundles_of;

fn newest_of(cluster: &RawCluster, stale: bool) -> v1::GetPointRequest {
    v1::GetPointRequest {
        cluster_name: cluster.name.clone(),
        which: Some(v1::get_point_request::Which::Newest(true)),
        stale,
    }
}

#[tests::simulated(second_tier)]
async fn invariant_r4_writes_are_immediately_visible_on_all_nodes() {
    let fleet = Fleet::start().await;
    let viewer = fleet.user(Role::Viewer);
    let mut cluster = RawCluster::register_at(&fleet, "harbour", 2).await;
    let mut catalogs: Vec<_> =
        NODES.iter().map(|node| viewer.catalog(&fleet.address(*node))).collect();
    let mut sequence = 0;
    for round in 0..4 {
        for node in NODES {
            // Send each step to a different node than the previous one.
            let at = |step: u64| fleet.address(1 + (node + step) % 3);
            let content = [TestFileContent::file("a", format!("{round} {node}").as_bytes())];
            let files = cluster.encrypt(&content);
            let lease = cluster.open_upload(&at(0)).await.expect("a lease through any node");
            for (step, encrypted) in (1..).zip(files.all()) {
                let holders = cluster.upload(&at(step), &lease, encrypted).await;
                let holders = holders.expect("an upload through any node");
                assert!(holders.len() >= 2, "R2: acknowledged by {holders:?} only");
            }
            let request = cluster.commit_request(&lease, cluster.changed(&files));
            let backup = cluster.commit(&at(2), request).await.expect("a commit through any node");
            sequence += 1;
            assert_eq!(backup.sequence, sequence);
            for (node, catalog) in NODES.iter().zip(&mut catalogs) {
                let read = catalog.get_point(newest_of(&cluster, false)).await.answer();
                let read = read.unwrap_or_else(|e| panic!("node {node}: {}: {e}", e.code()));
                assert_eq!(read.point.expect("a point").sequence, sequence, "through {node}");
                let info = read.read.expect("every answer says how it was read");
                assert!(!info.stale);
                assert_eq!(info.node_id, *node);
            }
        }
    }
    fleet.assert_no_logged_errors(&[]);
}

#[tests::simulated(second_tier)]
async fn invariant_r2_acknowledged_write_survives_acknowledging_node() {
    let mut fleet = Fleet::start().await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    let viewer = fleet.user(Role::Viewer);
    for node in NODES {
        let content = [TestFileContent::file("a", format!("through {node}").as_bytes())];
        let backup = cluster.backup(&fleet.address(node), &content).await;
        fleet.node_mut(node).kill();
        fleet.leader().await;
        for other in Fleet::others(node) {
            for bundle in bundles_of(&backup) {
                let read = read_bundle(&viewer, &fleet.address(other), bundle).await;
                read.unwrap_or_else(|e| panic!("through {other}: {}: {e}", e.code()));
            }
        }
        fleet.start_node(node).await;
    }
    fleet.assert_no_logged_errors(&[]);
}

/// Asserts how the only surviving node of three responds.
async fn assert_no_quorum_responses(fleet: &Fleet, cluster: &RawCluster, survivor: u64) {
    let viewer = fleet.user(Role::Viewer);
    let admin = fleet.user(Role::Admin);
    let address = fleet.address(survivor);
    // Time to find a leader and get its response.
    let bound = LEADER_WAIT_TIMEOUT * 2;

    let started = Instant::now();
    let read = viewer.catalog(&address).get_point(newest_of(cluster, false)).await.answer();
    let error = read.expect_err("a linearizable read without a majority");
    assert_eq!(error.code(), Code::Unavailable, "{error}");
    assert!(error.message().contains("leader"), "{error}");
    assert!(started.elapsed() < bound, "the refusal took {:?}", started.elapsed());

    let started = Instant::now();
    let request = v1::RegisterClusterRequest {
        write_id: Some(admin.write_id()),
        name: "nobody".to_owned(),
        signing_key: vec![7; 32].into(),
        ..Default::default()
    };
    let write = admin.fleet(&address).register_cluster(request).await.answer();
    let error = write.expect_err("a write without a majority");
    // An isolated leader has the write in its log and cannot know whether it will be committed.
    assert!(
        matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded),
        "{}: {error}",
        error.code()
    );
    assert!(started.elapsed() < bound, "the refusal took {:?}", started.elapsed());

    let upload = cluster.open_upload(&address).await;
    let error = upload.expect_err("an upload without a majority");
    assert!(error.is_retryable(), "{}: {error}", error.code());

    let stale = viewer.catalog(&address).get_point(newest_of(cluster, true)).await.answer();
    let stale = stale.expect("a stale read needs nobody else");
    assert!(stale.read.expect("every answer says how it was read").stale);
    assert_eq!(stale.point.expect("a point").sequence, cluster.head_sequence());
    let request = v1::GetStatusRequest { stale: true, brief: false };
    let status = viewer.fleet(&address).get_status(request).await.answer().expect("a stale read");
    assert!(status.read.expect("every answer says how it was read").stale);
    let reachable: Vec<u64> =
        status.nodes.iter().filter(|node| node.reachable).map(|node| node.node_id).collect();
    assert_eq!(reachable, [survivor]);
}

#[tests::simulated(second_tier)]
async fn invariant_r4_without_quorum_only_stale_reads_succeed() {
    let mut fleet = Fleet::start().await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    cluster.backup(&fleet.address(1), &[TestFileContent::file("a", b"1")]).await;
    for node in NODES {
        fleet.caught_up(node).await;
    }

    // Only the leader survives; the others are killed.
    let leader = fleet.leader().await;
    for node in Fleet::others(leader) {
        fleet.node_mut(node).kill();
    }
    assert_no_quorum_responses(&fleet, &cluster, leader).await;
    for node in Fleet::others(leader) {
        fleet.node_mut(node).start();
    }
    fleet.ready().await;
    cluster.backup(&fleet.address(leader), &[TestFileContent::file("a", b"2")]).await;
    for node in NODES {
        fleet.caught_up(node).await;
    }

    // Only a follower survives. The others are paused, which is harder to detect than a crash.
    let leader = fleet.leader().await;
    let [survivor, other] = Fleet::others(leader);
    fleet.node_mut(leader).pause();
    fleet.node_mut(other).pause();
    assert_no_quorum_responses(&fleet, &cluster, survivor).await;
    fleet.node_mut(leader).resume();
    fleet.node_mut(other).resume();
    let backup =
        cluster.backup(&fleet.address(survivor), &[TestFileContent::file("a", b"3")]).await;
    assert_eq!(backup.sequence, 3);
    fleet.assert_no_logged_errors(&[]);
}
