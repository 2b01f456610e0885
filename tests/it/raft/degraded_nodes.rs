//! Tests of degraded operation: a leader with a slow disk, and an unresponsive peer.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::identity::Role;
use proto::v1;
use proto_types::Code;
use tests::faults::proxy::BlackholeProxy;
use tests::fleet::has_active_finding;
use tests::fleet::metrics::value;
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::{until, until_true, until_with_timeout};
use tests::{Fleet, GrpcResultExt, RawCluster, TestFleetSettings};

use crate::raft::in_process::InProcessFleet;

#[tests::second_tier(flavor = "multi_thread")]
async fn slow_disk_moves_leadership_and_raises_finding() {
    let mut inside = InProcessFleet::start().await;
    inside.lead(1).await;
    inside.disk(1).set_delay(Duration::from_millis(250));
    // Each poll appends an entry, so that every log has something to sync.
    let leader = until_with_timeout(Duration::from_secs(60), "another node leads", async || {
        inside.fleet.log_time(2).await;
        let viewer = inside.fleet.user(Role::Viewer);
        let request = v1::GetStatusRequest { stale: false, brief: false };
        let status = viewer.fleet(&inside.fleet.address(2)).get_status(request).await.answer();
        let status = status.ok()?;
        assert!(status.time_frozen_since_ms == 0);
        (status.leader_id > 1 && has_active_finding(&status, "disk-slow", 1))
            .then_some(status.leader_id)
    })
    .await;
    assert!([2, 3].contains(&leader));

    inside.disk(1).set_delay(Duration::ZERO);
    until_with_timeout(Duration::from_secs(60), "the finding ends by itself", async || {
        inside.fleet.log_time(2).await;
        let viewer = inside.fleet.user(Role::Viewer);
        let request = v1::GetStatusRequest { stale: false, brief: false };
        let status = viewer.fleet(&inside.fleet.address(2)).get_status(request).await.answer();
        status.ok().filter(|status| !has_active_finding(status, "disk-slow", 1)).map(drop)
    })
    .await;
    inside.stop_all().await;
}

/// Metric for the time since a quorum last acknowledged the leader.
const ACK_AGE: &str = "strongroom_raft_quorum_ack_age_seconds";

/// Returns the value of a node's metric.
async fn gauge(fleet: &Fleet, node: u64, name: &str) -> Option<f64> {
    value(&fleet.node(node).metrics_address(), name).await
}

#[tests::simulated(second_tier)]
async fn silent_connection_times_out() {
    let mut fleet = Fleet::prepare(TestFleetSettings::default());
    let proxy = BlackholeProxy::start(&fleet.address(3)).await;
    for node in tests::fleet::NODES {
        let own = format!("address = \"{}\"", fleet.address(3));
        fleet.node(node).edit_config(&own, &format!("address = \"{}\"", proxy.address()));
    }
    fleet.start_and_wait().await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    fleet.make_leader(1).await;
    cluster.backup(&fleet.address(1), &[TestFileContent::file("a", b"before")]).await;
    fleet.caught_up(3).await;

    // Keep the connections open but stop responding.
    let before = proxy.accepted();
    proxy.blackhole();
    let lag = "strongroom_raft_lag_entries{peer=\"3\"}";
    for round in 0..3_u8 {
        let (address, contents) = (fleet.address(1), [TestFileContent::file("a", &[round])]);
        let backup = cluster.backup(&address, &contents);
        tokio::time::timeout(Duration::from_secs(20), backup)
            .await
            .expect("commits go on with the others");
    }
    until_with_timeout(Duration::from_secs(20), "the leader notices", async || {
        let status = fleet.status(1).await;
        let is_silent = status.nodes.iter().any(|node| node.node_id == 3 && !node.reachable);
        let lags = gauge(&fleet, 1, lag).await.is_some_and(|lag| lag > 0.0);
        (is_silent && lags).then_some(())
    })
    .await;
    // The old connections stay silent forever, so the coordinator's own timeouts must close and
    // reopen them.
    until_with_timeout(Duration::from_secs(20), "connections are made anew", async || {
        (proxy.accepted() > before).then_some(())
    })
    .await;
    proxy.recover();
    until_with_timeout(Duration::from_secs(20), "the peer is reached again", async || {
        let status = fleet.status(1).await;
        status.nodes.iter().any(|node| node.node_id == 3 && node.reachable).then_some(())
    })
    .await;
    fleet.caught_up(3).await;
    until_true("it lags no more", async || gauge(&fleet, 1, lag).await == Some(0.0)).await;
    until_true("a majority answers", async || {
        gauge(&fleet, 1, ACK_AGE).await.is_some_and(|age| age < 1.0)
    })
    .await;
    fleet.assert_no_logged_errors(&[]);
}

#[tests::simulated(second_tier)]
async fn metrics_track_rejections_snapshots_elections_and_quorum() {
    let settings = TestFleetSettings {
        snapshot_every_entries: 20,
        snapshot_keep_entries: 5,
        ..TestFleetSettings::default()
    };
    let mut fleet = Fleet::prepare(settings);
    fleet.start_and_wait().await;
    let leader = fleet.leader().await;
    let admin = fleet.admin_cli();
    let rejected = "strongroom_raft_proposals_rejected_total{reason=\"ALREADY_EXISTS\"}";
    let register = |key: u8| {
        let key = hex::encode([key; 32]);
        ["cluster", "register", "harbour", "--signing-key", &key].map(str::to_owned)
    };
    admin.json(&register(7)).await;
    assert_eq!(gauge(&fleet, leader, rejected).await, None);
    let refused = admin.run(&register(8)).await;
    refused.assert_refused("a name twice", Code::AlreadyExists, &["harbour"]);
    assert_eq!(gauge(&fleet, leader, rejected).await, Some(1.0));

    // Each refusal also appends a log entry.
    let snapshot_age = "strongroom_raft_snapshot_age_seconds";
    let first = until("there is a snapshot of the state", async || {
        let _ = admin.run(&register(8)).await;
        gauge(&fleet, leader, snapshot_age).await.filter(|age| *age > 0.0)
    })
    .await;
    until_true("it grows older", async || gauge(&fleet, leader, snapshot_age).await > Some(first))
        .await;

    let [one, other] = Fleet::others(leader);
    let won = "strongroom_raft_elections_total{event=\"won\"}";
    let started = "strongroom_raft_elections_total{event=\"started\"}";
    let mut before = BTreeMap::new();
    for node in [one, other] {
        let counted = (gauge(&fleet, node, won).await, gauge(&fleet, node, started).await);
        before.insert(node, (counted.0.expect("counted"), counted.1.expect("counted")));
    }
    fleet.node_mut(leader).kill();
    let next = fleet.leader().await;
    assert!([one, other].contains(&next));
    let (won_before, started_before) = before[&next];
    until_true("the next leader has won one election more", async || {
        gauge(&fleet, next, won).await == Some(won_before + 1.0)
    })
    .await;
    assert!(gauge(&fleet, next, started).await > Some(started_before));

    until_true("a majority answers", async || {
        gauge(&fleet, next, ACK_AGE).await.is_some_and(|age| age < 1.0)
    })
    .await;
    let last = if next == one { other } else { one };
    fleet.node_mut(last).kill();
    until_true("nobody says any more that it leads", async || {
        gauge(&fleet, next, ACK_AGE).await > Some(3.0)
    })
    .await;
}
