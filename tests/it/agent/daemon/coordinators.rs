//! Integration tests for coordinator discovery when a client's address list is out of date.

use std::sync::Arc;

use proto::fleet_client::generation::Generation;
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::identity::Principal;
use proto::v1;
use proto::v1::catalog_client::CatalogClient;
use proto_types::{Code, NodeId};
use tests::Fleet;
use tests::faults::malicious_coordinator::MaliciousCoordinator;
use tests::host::ports::Port;

use crate::agent::fixture::{AgentFixture, CLUSTER_NAME};

/// Creates an agent's client that caches the addresses it discovers in the fixture's directory.
fn caching_client(story: &AgentFixture, addresses: Vec<String>) -> Arc<FleetClient> {
    let (tls, cache) = (story.agent.files().load().unwrap(), story.path("coordinators.met"));
    FleetClient::with_address_cache(tests::env(), addresses, &tls, RetryPolicy::default(), cache)
        .unwrap()
}

/// Requests a backup that does not exist. The error shows which coordinator responded.
async fn request_missing_backup(client: &FleetClient) -> proto::ApiError {
    let asked = client.call("asking", |channel| {
        let request = v1::GetPointRequest {
            cluster_name: CLUSTER_NAME.to_owned(),
            which: Some(v1::get_point_request::Which::Newest(true)),
            stale: false,
        };
        async move { CatalogClient::new(channel).get_point(request).await }
    });
    asked.await.unwrap_err()
}

#[tests::simulated]
async fn coordinators_of_older_generation_are_skipped_after_restart() {
    let story = AgentFixture::begin().await;
    let certificate = story.fleet.pki.issue("other", Principal::Coordinator(NodeId::new(1)));
    let mut proxies = Vec::new();
    for _ in 0..3 {
        proxies.push(
            MaliciousCoordinator::start(&certificate, &story.fleet.address(1), &story.agent).await,
        );
    }
    let addresses: Vec<String> = proxies.iter().map(MaliciousCoordinator::address).collect();
    let client = || caching_client(&story, addresses.clone());
    let of = |number| Generation { number, restored: None };
    let set_generations = |all: [Generation; 3]| {
        proxies.iter().zip(all).for_each(|(proxy, generation)| proxy.set_generation(generation));
    };
    set_generations([of(0), of(0), of(1)]);
    assert_eq!(
        request_missing_backup(&client()).await.code(),
        Code::PointNotFound,
        "nothing newer is known yet"
    );
    let first = client();
    first.prefer(&addresses[2]);
    assert_eq!(request_missing_backup(&first).await.code(), Code::PointNotFound);
    // A new process starts with the old coordinators and moves on to the new one.
    let next = client();
    assert_eq!(request_missing_backup(&next).await.code(), Code::PointNotFound);
    assert_eq!(*next.channel().1, *addresses[2]);
    // Only old coordinators remain.
    set_generations([of(0); 3]);
    let refused = request_missing_backup(&client()).await;
    assert_eq!(refused.code(), Code::Rollback);
    let kept = story.path("generation.met");
    for part in ["generation 0", "generation 1", kept.to_str().unwrap()] {
        assert!(refused.message().contains(part), "{part} in {refused}");
    }
    std::fs::remove_file(kept).unwrap();
    assert_eq!(
        request_missing_backup(&client()).await.code(),
        Code::PointNotFound,
        "a person gave the newer one up"
    );
}

#[tests::simulated]
async fn coordinators_of_another_fleet_are_skipped() {
    let (story, other) = (AgentFixture::begin().await, Fleet::start_single().await);
    let client = |addresses| story.agent.retrying_client(addresses);
    let (own, strange) = (story.fleet.address(1), other.address(1));
    let both = client(vec![strange.clone(), own]);
    assert_eq!(request_missing_backup(&both).await.code(), Code::PointNotFound);
    assert_eq!(request_missing_backup(&client(vec![strange])).await.code(), Code::WrongFleet);
}

#[tests::simulated]
async fn coordinators_discovered_later_replace_unreachable_configured_ones() {
    let (story, unused) = (AgentFixture::begin().await, Port::reserve());
    let (gone, joined) = (unused.address(), story.fleet.address(1));
    let client = || caching_client(&story, vec![gone.clone()]);
    let first = client();
    first.update_members(vec![gone.clone(), joined.clone()]).await;
    assert_eq!(first.discovered_addresses(), std::slice::from_ref(&joined));
    assert_eq!(request_missing_backup(&first).await.code(), Code::PointNotFound);
    // A new process reads the address from the file. An empty member list removes nothing.
    let next = client();
    assert_eq!(request_missing_backup(&next).await.code(), Code::PointNotFound);
    next.update_members(Vec::new()).await;
    assert_eq!(client().discovered_addresses(), [joined]);
    next.update_members(vec![gone.clone()]).await;
    assert_eq!(client().discovered_addresses(), [""; 0]);
}
