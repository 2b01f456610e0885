//! Tests that a coordinator near its connection limit raises a finding while it is still reachable.

use proto::identity::Role;
use proto::v1;
use tests::client::Answer;
use tests::wait::until_so;
use tests::{Fleet, Settings};

const MAX: usize = 100;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn connections_that_are_nearly_all_taken_are_a_finding_until_they_are_given_back() {
    let mut fleet = Fleet::prepare(Settings::default()).await;
    let limit = format!("[limits]\nconnections_max = {MAX}");
    fleet.node(3).edit_config("[limits]", &limit);
    fleet.start_all();
    fleet.ready().await;
    let is_told = async || {
        let findings = fleet.status(1).await.findings;
        findings.iter().any(|f| f.kind == "connections-scarce" && f.node_id == 3)
    };
    // Leave room for the connections from the other coordinators.
    let viewer = fleet.operator(Role::Viewer);
    let mut held = Vec::new();
    for _ in 0..MAX - 10 {
        let mut client = viewer.fleet(&fleet.address(3));
        let asked =
            client.get_status(v1::GetStatusRequest { stale: true, brief: false }).await.answer();
        asked.expect("there is a place left");
        held.push(client);
    }
    until_so("people hear of it", is_told).await;
    drop(held);
    until_so("it is over by itself", async || !is_told().await).await;
}
