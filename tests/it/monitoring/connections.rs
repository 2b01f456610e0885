//! Tests that a coordinator near its connection limit raises a finding while it is still reachable.

use proto::identity::Role;
use proto::v1;
use tests::protocol::client::GrpcResultExt;
use tests::wait::until_true;
use tests::{Fleet, TestFleetSettings};

const CONNECTIONS_MAX: usize = 100;

#[tests::simulated(second_tier)]
async fn connections_near_limit_raise_finding_until_released() {
    let mut fleet = Fleet::prepare(TestFleetSettings::default());
    let limit = format!("[limits]\nconnections_max = {CONNECTIONS_MAX}");
    fleet.node(3).edit_config("[limits]", &limit);
    fleet.start_and_wait().await;
    let is_reported = async || {
        let findings = fleet.status(1).await.findings;
        findings.iter().any(|f| f.kind == "connections-scarce" && f.node_id == 3)
    };
    // Leave room for the connections from the other coordinators.
    let viewer = fleet.user(Role::Viewer);
    let mut held = Vec::new();
    for _ in 0..CONNECTIONS_MAX - 10 {
        let mut client = viewer.fleet(&fleet.address(3));
        let asked =
            client.get_status(v1::GetStatusRequest { stale: true, brief: false }).await.answer();
        asked.expect("there is a place left");
        held.push(client);
    }
    until_true("people hear of it", is_reported).await;
    drop(held);
    until_true("it is over by itself", async || !is_reported().await).await;
}
