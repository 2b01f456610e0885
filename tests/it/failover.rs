//! Tests how quickly followers replace a failed leader.

use std::time::{Duration, Instant};

use tests::Fleet;

/// The leader's lease in [`Fleet::start_with_slow_elections`].
const LEASE: Duration = Duration::from_secs(6);

#[tokio::test]
async fn failover_from_killed_leader_does_not_await_its_lease() {
    let mut fleet = Fleet::start_with_slow_elections().await;
    let leader = fleet.leader().await;
    fleet.node_mut(leader).kill();
    let killed = Instant::now();
    assert_ne!(fleet.leader().await, leader);
    assert!(killed.elapsed() < LEASE, "{:?}", killed.elapsed());
}
