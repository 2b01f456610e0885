//! Tests that a new fleet serves requests only after it has recorded its identity, its CA and its
//! first admin.

use std::time::Duration;

use proto::v1;
use proto::v1::enrolment_client::EnrolmentClient;
use proto::v1::fleet_client::FleetClient;
use tests::{BootstrappedFleet, CoordinatorHost, GrpcResultExt, TestPrincipal};

async fn prepare() -> BootstrappedFleet {
    let fleet =
        BootstrappedFleet::prepare(|root| vec![CoordinatorHost::on_loopback(root, 1)]).await;
    let _ = fleet.init(&[]).await.success();
    fleet
}

#[tests::simulated]
async fn requests_wait_until_a_new_fleet_is_initialized() {
    let mut fleet = prepare().await;
    fleet.hosts[0].start();
    let admin = TestPrincipal::from_files(&fleet.admin());
    let address = fleet.hosts[0].address();
    let channel = admin.channel(address);
    let mut status = FleetClient::new(channel.clone());
    let users = async |stale| {
        let request = v1::ListEnrolmentsRequest { stale, ..Default::default() };
        let listed = EnrolmentClient::new(channel.clone()).list_enrolments(request).await.answer();
        listed.map(|listed| listed.parties.iter().filter(|party| party.name == "admin").count())
    };
    // Stale reads do not wait, so they show the steps of the initialization. `until` would poll too
    // slowly to see them.
    let mut has_identity = false;
    while !has_identity {
        let request = v1::GetStatusRequest { stale: true, brief: true };
        let found = status.get_status(request).await.answer();
        has_identity = found.is_ok_and(|status| !status.fleet_name.is_empty());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    let mut client = EnrolmentClient::new(channel.clone());
    let save_snapshot = async {
        let level_max = proto_types::Level::NEWEST.get().into();
        let request = v1::SaveSnapshotRequest { level_max, ..Default::default() };
        let mut parts = status.save_snapshot(request).await.unwrap().into_inner();
        let mut bytes = Vec::new();
        while let Some(message) = parts.message().await.unwrap() {
            if let Some(v1::snapshot_part::Part::Data(data)) = message.part {
                bytes.extend_from_slice(&data);
            }
        }
        bytes
    };
    let (stale, confirmed, authority, snapshot) = tokio::join!(
        users(true),
        users(false),
        client.get_authority(v1::GetAuthorityRequest::default()),
        save_snapshot,
    );
    assert_eq!(stale.unwrap(), 0, "the requests must arrive during the initialization");
    assert_eq!(confirmed.unwrap(), 1, "the first admin is listed");
    let root = authority.answer().unwrap().root;
    assert!(!root.is_empty(), "the CA is recorded");
    assert!(
        snapshot.windows(root.len()).any(|bytes| *bytes == root[..]),
        "the snapshot has the CA"
    );
}
