//! Tests how quickly followers replace a failed leader.

use std::time::Duration;

use tests::{Fleet, TestFleetSettings};
use tokio::time::Instant;

/// The leader's lease with slow elections.
const LEASE: Duration = Duration::from_secs(4);

#[tests::simulated]
async fn failover_from_killed_leader_does_not_await_its_lease() {
    let settings = TestFleetSettings { has_slow_elections: true, ..Default::default() };
    let mut fleet = Fleet::start_with(settings).await;
    let leader = fleet.leader().await;
    fleet.node_mut(leader).kill();
    let killed = Instant::now();
    assert_ne!(fleet.leader().await, leader);
    assert!(killed.elapsed() < LEASE, "{:?}", killed.elapsed());
}

#[tests::simulated]
async fn failover_keeps_the_leader_when_followers_stall() {
    let mut fleet = Fleet::prepare(TestFleetSettings::default());
    let leader = 1;
    // Only a failed probe can make these followers start an election.
    let timeouts = "[raft]\nelection_timeout_min_ms = 59000\nelection_timeout_max_ms = 60000";
    for node in Fleet::others(leader) {
        fleet.node(node).edit_config("[raft]", timeouts);
    }
    fleet.start_and_wait().await;
    fleet.make_leader(leader).await;
    // During the last stall, keepalive timeouts close the connections.
    for stall in [2, 6, 11].map(Duration::from_secs) {
        for node in Fleet::others(leader) {
            fleet.node_mut(node).pause();
        }
        tokio::time::sleep(stall).await;
        for node in Fleet::others(leader) {
            fleet.node_mut(node).resume();
        }
        for node in Fleet::others(leader) {
            assert_eq!(fleet.status(node).await.leader_id, leader, "after {stall:?}");
        }
    }
}
