//! Tests the feature level of a new fleet, and how the fleet treats older agents and clients.

use proto::identity::Role;
use proto::v1;
use proto_types::{Code, Level};
use tests::protocol::client::assert_refused;
use tests::protocol::test_bundles::TestFileContent;
use tests::{Fleet, GrpcResultExt, RawCluster, TestFleetSettings};

#[tests::simulated]
async fn new_fleet_reaches_the_running_level_with_a_quorum() {
    let mut fleet = Fleet::prepare(TestFleetSettings::default());
    fleet.node_mut(1).start();
    fleet.node_mut(2).start();
    fleet.ready().await;
    assert_eq!(fleet.status(1).await.level, u32::from(Level::RUNNING.get()));
}

#[tests::simulated]
async fn old_agent_commits_backups_and_is_reported_until_its_upgrade() {
    let fleet = Fleet::start_single().await;
    let (mut harbour, address) = (RawCluster::register(&fleet, "harbour").await, fleet.address(1));
    let (critical, warning) = (Some(v1::Severity::Critical), Some(v1::Severity::Warning));
    // The first release reports no version.
    let steps = [(None, critical), (Some(10), warning), (Some(9), critical), (Some(11), None)];
    for (number, (level, expected)) in (1..).zip(steps) {
        let open = v1::OpenAgentSessionRequest {
            write_id: Some(harbour.party.write_id()),
            instance_id: vec![number; 16].into(),
            agent: level.map(|level| v1::AgentVersion { version: "0.0.0".to_owned(), level }),
        };
        let session = harbour.party.backup(&address).open_agent_session(open).await.answer();
        harbour.epoch = session.unwrap().epoch;
        harbour.backup(&address, &[TestFileContent::file("a", &[number])]).await;
        let is_reported = |status: &v1::GetStatusResponse| {
            let finding = status.findings.iter().find(|it| it.kind == "agent-too-old");
            finding.map(v1::Finding::severity) == expected
        };
        fleet.status_when(&format!("level {level:?} is {expected:?}"), is_reported).await;
    }
}

#[tests::simulated]
async fn snapshot_is_refused_to_a_client_below_the_fleets_level() {
    let fleet = Fleet::start_single().await;
    let mut client = fleet.user(Role::Admin).fleet(&fleet.address(1));
    for level_max in [0, 10] {
        let request = v1::SaveSnapshotRequest { level_max, ..Default::default() };
        let mut parts = client.save_snapshot(request).await.answer().unwrap();
        let first = parts.message().await.map_err(proto::ApiError::from);
        assert_refused("an older client", first, Code::UnsupportedVersion, &["newer strongroom"]);
    }
}
