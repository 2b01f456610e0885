//! Tests that revocation takes effect immediately, including on open connections.

use std::time::Duration;

use proto::identity::Principal as Who;
use proto::{ApiError, v1};
use proto_types::env::SystemRandom;
use proto_types::{ClusterId, Code};
use tests::cli::Cli;
use tests::protocol::client::assert_refused;
use tests::{BootstrappedFleet, GrpcResultExt, TestPrincipal};
use tonic::Status;
use tonic_prost::ProstCodec;

use crate::access::enroll::{
    EnrolledAgent, cluster_token, enroll_user, loopback, operate, user_tls,
};

/// Opens a health watch stream, which never ends on its own.
async fn watch(party: &TestPrincipal, address: &str) -> tonic::Streaming<()> {
    let mut client = tonic::client::Grpc::new(party.channel(address));
    client.ready().await.expect("it connects");
    let path = "/grpc.health.v1.Health/Watch".parse().expect("a path");
    let codec = ProstCodec::<(), ()>::default();
    let watching = client.server_streaming(tonic::Request::new(()), path, codec).await;
    let mut stream = watching.expect("watches").into_inner();
    assert!(stream.message().await.expect("a message").is_some());
    stream
}

async fn wait_for_stream_error(mut stream: tonic::Streaming<()>) -> Status {
    let waiting = tokio::time::timeout(Duration::from_secs(10), stream.message()).await;
    waiting.expect("it ends within seconds").expect_err("it is cut off")
}

/// Checks an agent whose cluster is unknown, as after restoring a snapshot that predates the
/// cluster.
async fn agent_of_an_unknown_cluster(fleet: &BootstrappedFleet, address: &str) {
    let late = Who::Agent(ClusterId::random(&SystemRandom));
    let process = v1::AgentProcess {
        directory_id: vec![7; 16].into(),
        place_id: vec![8; 16].into(),
        host: "late-host".to_owned(),
        ..Default::default()
    };
    let request = v1::AttendRequest { process: Some(process), ..Default::default() };
    let agent = TestPrincipal::from_files(&fleet.certify("late", late));
    let refused = agent.backup(address).attend(request).await.answer();
    assert_refused("an unknown cluster", refused, Code::ClusterNotFound, &[]);
    let found = fleet.json(0, &["finding", "list"]).await;
    let found = found.as_array().expect("a list").iter();
    let mut found = found.filter(|finding| finding["kind"] == "cluster-unknown");
    let message = found.next().expect("people are told").to_string();
    assert!(
        message.contains("late-host (127.0.0.1") && message.contains("cluster enroll"),
        "{message}"
    );
}

#[tests::simulated]
async fn revoke_ends_open_streams_and_every_new_request() {
    let mut fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let address = fleet.hosts[0].address().to_owned();
    let bob = enroll_user(&fleet, "bob", "admin", &[]).await;
    let ann = enroll_user(&fleet, "ann", "viewer", &[]).await;
    let (of_bob, of_ann) =
        (TestPrincipal::from_files(&user_tls(&bob)), TestPrincipal::from_files(&user_tls(&ann)));
    let (cut, stays) = (watch(&of_bob, &address).await, watch(&of_ann, &address).await);
    let own = operate(&bob, &["user", "revoke", "bob"]).await;
    own.assert_refused("oneself", Code::Conflict, &["your own"]);
    let refused = operate(&ann, &["user", "revoke", "bob"]).await;
    refused.assert_refused("a viewer", Code::PermissionDenied, &["role admin"]);
    let typo = operate(&bob, &["user", "revoke", "annn"]).await;
    typo.assert_refused("a typo", Code::NothingMatches, &["\"annn\"", " ann?"]);
    let done = fleet.json(0, &["user", "revoke", "bob"]).await;
    assert_eq!((&done["revoked"], &done["was_known"]), (&true.into(), &true.into()));
    let status = wait_for_stream_error(cut).await;
    assert_eq!(ApiError::from(status).code(), Code::Unauthenticated);
    let refused = operate(&bob, &["status"]).await;
    refused.assert_refused("after it", Code::Unauthenticated, &["revoked"]);
    // Requests on the existing connection are also rejected.
    let refused =
        of_bob.fleet(&address).get_status(v1::GetStatusRequest { stale: true, brief: false }).await;
    assert_refused("stale too", refused.answer(), Code::Unauthenticated, &["revoked"]);
    let _ = operate(&ann, &["status"]).await.success();
    drop(stays);

    // Revoke an agent in the middle of an upload.
    let token = cluster_token(&fleet, &["harbour"]).await;
    let mut agent = EnrolledAgent::in_directory(&fleet, "harbour");
    let _ = agent.enroll(&token, &[]).await.success();
    agent_of_an_unknown_cluster(&fleet, &address).await;
    agent.start().await;
    let _ = agent.backup().await.success();
    let of_agent = TestPrincipal::from_files(&agent.tls());
    let uploading = upload_and_hold(&of_agent, &address);
    tokio::pin!(uploading);
    let held = tokio::time::timeout(Duration::from_millis(300), &mut uploading).await;
    assert!(held.is_err(), "it waits for more: {held:?}");
    let is_revoked = async || {
        let listed = fleet.json(0, &["cluster", "list"]).await[0]["revoked"].clone();
        let status = fleet.json(0, &["status"]).await;
        assert_eq!(status["clusters"][0]["cluster"]["revoked"], listed, "{status}");
        listed
    };
    assert_eq!(is_revoked().await, false);
    let _ = fleet.json(0, &["cluster", "revoke", "harbour"]).await;
    assert_eq!(is_revoked().await, true);
    let ended = tokio::time::timeout(Duration::from_secs(10), &mut uploading).await;
    assert_eq!(ended.expect("within seconds").expect_err("cut off").code(), Code::Unauthenticated);
    let refused = agent.backup().await;
    assert_ne!(refused.exit, 0, "{refused:?}");
    let listed = fleet.json(0, &["audit", "list"]).await;
    let events = listed.as_array().expect("a list");
    assert_eq!(
        events.iter().filter(|e| e["act"] == "revoke" && e["outcome"] == "accepted").count(),
        2
    );
    // A new token re-enrolls the running agent with its existing ID and backups.
    let token = cluster_token(&fleet, &["harbour", "--again"]).await;
    let again = agent.enroll(&token, &[]).await.success().json();
    assert_eq!(again["again"], true);
    let _ = agent.log().wait_for("certificate_taken_over", |_| true).await;
    let backup = agent.backup().await.success().json();
    assert_eq!(backup["sequence"], 2, "{backup}");
    assert_eq!(is_revoked().await, false);
    // A revocation is part of the replicated state, so it survives a coordinator restart.
    assert!(fleet.hosts[0].stop().await.success());
    fleet.start_first_host().await;
    let refused = operate(&bob, &["status"]).await;
    refused.assert_refused("after a restart", Code::Unauthenticated, &["revoked"]);
}

#[tests::simulated]
async fn revoke_through_one_coordinator_ends_streams_on_all_others() {
    let mut fleet = BootstrappedFleet::bootstrap(loopback(3)).await;
    for host in [1, 2] {
        fleet.join_and_promote(host).await;
    }
    let bob =
        TestPrincipal::from_files(&user_tls(&enroll_user(&fleet, "bob", "viewer", &[]).await));
    let addresses: Vec<String> = fleet.hosts.iter().map(|host| host.address().to_owned()).collect();
    let mut open = Vec::new();
    for address in &addresses {
        open.push(watch(&bob, address).await);
    }
    let admin = TestPrincipal::from_files(&fleet.admin());
    let request = v1::GetStatusRequest { stale: false, brief: false };
    let status = admin.fleet(&addresses[0]).get_status(request).await.answer().expect("a status");
    let follower = status.nodes.iter().find(|node| node.node_id != status.leader_id);
    let asked = &follower.expect("three nodes").address;
    let directory = fleet.directory().join("asks-a-follower");
    let cli = Cli::for_fleet(&directory, std::slice::from_ref(asked), &fleet.admin());
    assert_eq!(cli.json(&["user", "revoke", "bob"]).await["revoked"], true);
    for stream in open {
        assert_eq!(
            ApiError::from(wait_for_stream_error(stream).await).code(),
            Code::Unauthenticated
        );
    }
}

/// Opens an upload and never sends its first message.
async fn upload_and_hold(agent: &TestPrincipal, address: &str) -> Result<(), ApiError> {
    let (sender, receiver) = tokio::sync::mpsc::channel::<v1::UploadBundleRequest>(1);
    let stream = tokio_stream::wrappers::ReceiverStream::new(receiver);
    let done = agent.backup(address).upload_bundle(stream).await.answer().map(drop);
    drop(sender);
    done
}
