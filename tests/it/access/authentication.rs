//! Authentication and authorization tests: missing certificates, other fleets, other clusters and
//! insufficient roles.

use bytes::Bytes;
use proto::identity::{Identity, Principal as Who, Role};
use proto::v1::tasks_client::TasksClient;
use proto::{ApiError, v1};
use proto_types::env::SystemRandom;
use proto_types::{BundleId, Code, FleetId, NodeId};
use tests::pki::Pki;
use tests::protocol::client::assert_refused;
use tests::protocol::raw_cluster::read_bundle;
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::until;
use tests::{Cli, Fleet, GrpcResultExt, RawCluster, TestPrincipal};

use crate::raft::restart::bundles_of;

async fn status(party: &TestPrincipal, address: &str) -> Result<v1::GetStatusResponse, ApiError> {
    party
        .fleet(address)
        .get_status(v1::GetStatusRequest { stale: false, brief: false })
        .await
        .answer()
}

#[tests::simulated(second_tier)]
async fn bad_credentials_are_rejected_with_a_reason() {
    let fleet = Fleet::start().await;
    let address = fleet.address(1);
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let backup = harbour.backup(&address, &[TestFileContent::file("a", b"harbour's own")]).await;
    let other = RawCluster::register(&fleet, "other").await;

    assert_unauthenticated_rejected(&fleet).await;
    assert_other_cluster_denied(&fleet, &harbour, &other, &backup).await;
    assert_roles_enforced(&fleet).await;
    assert_task_roles_enforced(&fleet, &harbour, &other).await;
    // Authorized clients are unaffected.
    status(&fleet.user(Role::Viewer), &address).await.expect("viewers may look");
    harbour.backup(&address, &[TestFileContent::file("a", b"and on")]).await;
    fleet.assert_no_logged_errors(&[]);
}

async fn assert_unauthenticated_rejected(fleet: &Fleet) {
    let address = fleet.address(1);
    let nobody = TestPrincipal::without_certificate(&fleet.pki.ca(), fleet.id);
    let refused = status(&nobody, &address).await;
    assert_refused("no certificate", refused, Code::Unauthenticated, &["no client certificate"]);

    // With a certificate from another fleet, each side rejects the other.
    let strange = FleetId::random(&SystemRandom);
    let pki = Pki::create(&fleet.scratch("strange"), strange);
    let admin = Who::User { name: "eve".to_owned(), role: Role::Admin };
    let files = pki.issue("eve", admin.clone());
    let refused = status(&TestPrincipal::from_files(&files), &address).await;
    assert_refused("trusts another CA", refused, Code::WrongFleet, &["CA file"]);
    let mixed = TestPrincipal::trusting(&files, &fleet.pki.ca(), fleet.id);
    let refused = status(&mixed, &address).await;
    assert_refused("signed by another CA", refused, Code::WrongFleet, &["CA"]);
    // A certificate from this fleet's CA that names another fleet.
    let named = fleet.pki.issue_identity("named", &Identity { fleet: strange, party: admin });
    let refused =
        status(&TestPrincipal::trusting(&named, &fleet.pki.ca(), fleet.id), &address).await;
    assert_refused(
        "names another fleet",
        refused,
        Code::WrongFleet,
        &[&strange.short(), &fleet.id.short()],
    );
    // The same check through the CLI.
    let cli = Cli::for_fleet(&fleet.scratch("strange-operator"), &fleet.addresses(), &files);
    let done = cli.run(&["status"]).await;
    done.assert_refused("a stranger's status", Code::WrongFleet, &["CA"]);
}

async fn assert_other_cluster_denied(
    fleet: &Fleet,
    harbour: &RawCluster,
    other: &RawCluster,
    backup: &v1::Point,
) {
    let address = fleet.address(2);
    let mut catalog = other.party.catalog(&address);
    let all = v1::ListPointsRequest::default();
    let listed = catalog.list_points(all).await.answer().expect("its own points");
    assert!(listed.points.is_empty(), "an agent sees only its own cluster's points");
    let by_name =
        v1::ListPointsRequest { cluster_name: harbour.name.clone(), ..Default::default() };
    let refused = catalog.list_points(by_name).await.answer();
    assert_refused("another's list", refused, Code::PermissionDenied, &[]);
    let request = v1::GetPointRequest {
        cluster_name: harbour.name.clone(),
        which: Some(v1::get_point_request::Which::Newest(true)),
        stale: true,
    };
    let refused = catalog.get_point(request.clone()).await.answer();
    assert_refused("another's point", refused, Code::PermissionDenied, &[]);
    let request = v1::OpenBackupRequest {
        lookup: Some(v1::GetPointRequest { stale: false, ..request }),
        purpose: v1::ReadPurpose::Restore.into(),
        ttl_ms: 1000,
        ..Default::default()
    };
    let refused = catalog.open_backup(request).await.answer();
    assert_refused("opening another's backup", refused, Code::PermissionDenied, &[]);
    let bundle_id = backup.manifest_id.clone();
    let ranges = vec![v1::ReadBundleRequest { bundle_id, ..Default::default() }];
    let refused = catalog.read_ranges(v1::ReadRangesRequest { ranges }).await.answer();
    assert_refused("another's ranges", refused, Code::PermissionDenied, &[]);
    let request = v1::OpenReadLeaseRequest {
        write_id: Some(other.party.write_id()),
        cluster_name: harbour.name.clone(),
        sequence: 1,
        purpose: v1::ReadPurpose::Restore.into(),
        ttl_ms: 1000,
    };
    let refused = catalog.open_read_lease(request).await.answer();
    assert_refused("another's read lease", refused, Code::PermissionDenied, &[]);
    for bundle in bundles_of(backup) {
        let refused = read_bundle(&other.party, &address, bundle).await;
        assert_refused("another's bundle", refused, Code::PermissionDenied, &[]);
    }
    // The error does not reveal that another cluster's upload exists.
    let lease = harbour.open_upload(&address).await.expect("a lease");
    let files = other.encrypt(&[TestFileContent::file("a", b"not mine")]);
    let refused = other.upload(&address, &lease, &files.config).await;
    assert_refused("another's lease", refused, Code::LeaseGone, &[]);
    let request = v1::RenewUploadRequest {
        write_id: Some(other.party.write_id()),
        lease_id: lease.id.clone(),
    };
    let refused = other.party.backup(&address).renew_upload(request).await.answer();
    assert_refused("another's renewal", refused, Code::LeaseGone, &[]);
    let unknown = read_bundle(&harbour.party, &address, BundleId::from_bytes([5; 32])).await;
    assert_refused("nobody's bundle", unknown, Code::BundleNotFound, &["05050505"]);
    let request = v1::ReplaceWrapsRequest {
        write_id: Some(other.party.write_id()),
        cluster_name: harbour.name.clone(),
        key_bundle_id: backup.key_bundle_id.clone(),
        wraps: other.encrypt(&[TestFileContent::file("a", b"not mine")]).wraps.file.into(),
    };
    let mut keys = v1::keys_client::KeysClient::new(other.party.channel(&address));
    let refused = keys.replace_wraps(request).await.answer();
    assert_refused("another's wraps", refused, Code::PermissionDenied, &["role admin"]);
    // An agent can place a hold only on its own backups, and only for a limited time.
    let now = tests::env().clock.now().as_millis();
    for (who, days, expected) in
        [(harbour, 7, None), (harbour, 9, None), (other, 7, Some("own cluster"))]
    {
        let request = v1::HoldPointRequest {
            write_id: Some(who.party.write_id()),
            cluster_name: harbour.name.clone(),
            sequence: backup.sequence,
            until_ms: now + days * 24 * 3600 * 1000,
        };
        let mut changes = v1::acts_client::ActsClient::new(who.party.channel(&address));
        let held = changes.hold_point(request).await.answer();
        match expected {
            Some(expected) => assert_refused("a hold", held, Code::PermissionDenied, &[expected]),
            None => assert_eq!(held.expect("its own point").sequence, backup.sequence),
        }
    }
    // Agents cannot act as users or coordinators.
    let refused = status(&harbour.party, &address).await;
    assert_refused("an agent's status", refused, Code::PermissionDenied, &["role viewer"]);
    assert_peer_calls_denied(fleet, &harbour.party, "an agent").await;
}

async fn assert_peer_calls_denied(fleet: &Fleet, party: &TestPrincipal, who: &str) {
    let mut peer = v1::peer_client::PeerClient::new(party.channel(&fleet.address(1)));
    let request = v1::FetchBundleRequest { bundle_id: Bytes::from_static(&[5; 32]) };
    let refused = peer.fetch_bundle(request).await.answer();
    assert_refused(who, refused, Code::PermissionDenied, &["coordinator's certificate"]);
    let refused = peer.vote(v1::RaftMessage { payload: Bytes::new() }).await.answer();
    assert_refused(who, refused, Code::PermissionDenied, &["coordinator's certificate"]);
}

async fn assert_roles_enforced(fleet: &Fleet) {
    let address = fleet.address(3);
    for role in [Role::Viewer, Role::Operator] {
        let party = fleet.user(role);
        let request = v1::RegisterClusterRequest {
            write_id: Some(party.write_id()),
            name: "sneaky".to_owned(),
            signing_key: vec![7; 32].into(),
            ..Default::default()
        };
        let refused = party.fleet(&address).register_cluster(request).await.answer();
        let parts = [role.as_str(), "role admin"];
        assert_refused("registering", refused, Code::PermissionDenied, &parts);
    }
    let viewer = fleet.user(Role::Viewer);
    let refused = tests::protocol::raw_cluster::scrub(&viewer, &address).await;
    assert_refused("scrubbing", refused, Code::PermissionDenied, &["scrub", "role operator"]);
    let admin = fleet.user(Role::Admin);
    assert_peer_calls_denied(fleet, &admin, "an admin").await;
    let request = v1::OpenAgentSessionRequest {
        write_id: Some(admin.write_id()),
        instance_id: Bytes::from_static(&[1; 16]),
        agent: None,
    };
    let refused = admin.backup(&address).open_agent_session(request).await.answer();
    assert_refused("an admin as agent", refused, Code::PermissionDenied, &["agent"]);
    // A coordinator's certificate does not grant user access.
    let node = fleet.pki.issue("rogue-node", Who::Coordinator(NodeId::new(9)));
    let refused = status(&TestPrincipal::from_files(&node), &address).await;
    assert_refused("a node's status", refused, Code::PermissionDenied, &["role viewer"]);
}

async fn assert_task_roles_enforced(fleet: &Fleet, harbour: &RawCluster, other: &RawCluster) {
    let client = |party: &TestPrincipal| TasksClient::new(party.channel(&fleet.address(1)));
    let (viewer, admin) = (fleet.user(Role::Viewer), fleet.user(Role::Admin));
    let denied = Code::PermissionDenied;
    for party in [&viewer, &other.party] {
        let (write_id, kind) = (Some(party.write_id()), v1::TaskKind::Backup.into());
        let request = v1::CreateTaskRequest { write_id, kind, ..Default::default() };
        let refused = client(party).create_task(request).await.answer();
        assert_refused("creating a task", refused, denied, &["role operator"]);
        let request = v1::CancelTaskRequest { write_id: Some(party.write_id()), id: 1 };
        let refused = client(party).cancel_task(request).await.answer();
        assert_refused("canceling a task", refused, denied, &["role operator"]);
    }
    let request = v1::RecordDrillRequest {
        write_id: Some(viewer.write_id()),
        cluster: harbour.name.clone(),
        ..Default::default()
    };
    let refused = client(&viewer).record_drill(request).await.answer();
    assert_refused("recording a drill", refused, denied, &["role operator"]);
    let mut agent = client(&other.party);
    let refused = agent.get_task(v1::GetTaskRequest { id: 1 }).await.answer();
    assert_refused("an agent reads a task", refused, denied, &["role viewer"]);
    let refused = agent.list_tasks(v1::ListTasksRequest::default()).await.answer();
    assert_refused("an agent lists tasks", refused, denied, &["role viewer"]);
    let request = v1::ListClusterHistoriesRequest::default();
    let refused = agent.list_cluster_histories(request).await.answer();
    assert_refused("an agent lists histories", refused, denied, &["role viewer"]);
    let request = v1::UpdateTaskRequest { write_id: Some(admin.write_id()), ..Default::default() };
    let refused = client(&admin).update_task(request).await.answer();
    assert_refused("an admin runs a task", refused, denied, &["agent"]);
}

/// A revocation cannot take effect on an isolated coordinator until it reaches a peer that has it.
#[tests::simulated]
async fn revoke_reaches_isolated_coordinator_after_reconnect() {
    let mut fleet = Fleet::start().await;
    let leader = fleet.leader().await;
    let [off, other] = Fleet::others(leader);
    let bob = Who::User { name: "bob".to_owned(), role: Role::Viewer };
    let bob = TestPrincipal::from_files(&fleet.pki.issue("operator-bob", bob));
    let stale = async |fleet: &Fleet| {
        let request = v1::GetStatusRequest { stale: true, brief: false };
        bob.fleet(&fleet.address(off)).get_status(request).await.answer()
    };
    stale(&fleet).await.expect("an operator");
    assert!(fleet.node_mut(off).stop().await.success());
    // The certificate was issued externally, so the fleet does not know the name.
    let unknown = fleet.admin_cli().run(&["user", "revoke", "bob"]).await;
    unknown.assert_refused("nobody known", Code::NothingMatches, &["--unlisted"]);
    fleet.admin_cli().json(&["user", "revoke", "bob", "--unlisted"]).await;
    fleet.node_mut(leader).kill();
    fleet.node_mut(other).kill();
    fleet.node_mut(off).start();
    until("it answers from what it has", async || stale(&fleet).await.ok()).await;
    fleet.node_mut(leader).start();
    fleet.node_mut(other).start();
    let refused = until("it has heard", async || stale(&fleet).await.err()).await;
    assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");
}
