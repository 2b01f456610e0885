//! Integration tests for coordinator discovery when a client's address list is out of date.

use proto::env::Env;
use proto::fleet_client::FleetClient;
use proto::generation::Generation;
use proto::v1;
use proto::v1::catalog_client::CatalogClient;
use proto_types::Code;

use crate::fleet::{CLUSTER_NAME, FakeFleet, quick_retries};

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

#[tokio::test]
async fn coordinators_of_older_generation_are_skipped_after_restart() {
    let fleet = FakeFleet::start(3).await;
    let directory = tempfile::tempdir().unwrap();
    let client = || {
        let (env, tls) = (Env::system(), fleet.tls("agent").load().unwrap());
        let memory = directory.path().join("coordinators.met");
        FleetClient::with_address_cache(env, fleet.addresses.clone(), &tls, quick_retries(), memory)
            .unwrap()
    };
    let of = |number| Generation { number, restored: None };
    let set_generations =
        |all: [Generation; 3]| fleet.lock().generations = (1..).zip(all).collect();
    set_generations([of(0), of(0), of(1)]);
    assert_eq!(
        request_missing_backup(&client()).await.code(),
        Code::PointNotFound,
        "nothing newer is known yet"
    );
    let first = client();
    first.prefer(&fleet.addresses[2]);
    assert_eq!(request_missing_backup(&first).await.code(), Code::PointNotFound);
    // A new process starts with the old coordinators and moves on to the new one.
    let next = client();
    assert_eq!(request_missing_backup(&next).await.code(), Code::PointNotFound);
    assert_eq!(*next.channel().1, *fleet.addresses[2]);
    // Only old coordinators remain.
    set_generations([of(0); 3]);
    let refused = request_missing_backup(&client()).await;
    assert_eq!(refused.code(), Code::Rollback);
    let kept = directory.path().join("generation.met");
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

#[tokio::test]
async fn coordinators_of_another_fleet_are_skipped() {
    let (fleet, other) = (FakeFleet::start(1).await, FakeFleet::start(1).await);
    let tls = fleet.tls("agent").load().unwrap();
    let client = |addresses: Vec<String>| {
        FleetClient::new(Env::system(), addresses, &tls, quick_retries()).unwrap()
    };
    let (own, strange) = (fleet.addresses[0].clone(), other.addresses[0].clone());
    let both = client(vec![strange.clone(), own]);
    assert_eq!(request_missing_backup(&both).await.code(), Code::PointNotFound);
    assert_eq!(request_missing_backup(&client(vec![strange])).await.code(), Code::WrongFleet);
}

#[tokio::test]
async fn coordinators_discovered_later_replace_unreachable_configured_ones() {
    let fleet = FakeFleet::start(2).await;
    let [gone, joined] = [0, 1].map(|at| fleet.addresses[at].clone());
    fleet.nodes[0].abort();
    let directory = tempfile::tempdir().unwrap();
    let memory = directory.path().join("coordinators.met");
    let client = || {
        let (env, tls) = (Env::system(), fleet.tls("agent").load().unwrap());
        let given = vec![gone.clone()];
        FleetClient::with_address_cache(env, given, &tls, quick_retries(), memory.clone()).unwrap()
    };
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
