//! Tests how many sequential round trips commands need when the coordinators are far away.

use tests::{Agent, SharedFleet, round_trips};

#[tests::simulated]
async fn distant_command_waits_for_handshakes_and_calls() {
    let fleet = SharedFleet::fleet().await;
    let agent = Agent::enroll(&fleet, fleet.cluster(), &fleet.scratch("source"), &[]).await;
    let (_, trips) = round_trips("cluster list", agent.cli.json(&["cluster", "list"])).await;
    assert!((3.0..10.0).contains(&trips), "{trips}");
}
