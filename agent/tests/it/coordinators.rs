//! Integration tests for coordinator discovery when a client's address list is out of date.

use proto::env::Env;
use proto::fleet_client::FleetClient;
use proto::generation::Generation;
use proto::v1;
use proto::v1::catalog_client::CatalogClient;
use proto_types::Code;

use crate::fleet::{CLUSTER_NAME, Fleet, quick};

/// Requests a backup that does not exist. The error shows which coordinator responded.
async fn ask(client: &FleetClient) -> proto::ApiError {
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
async fn coordinators_of_a_lost_fleet_are_passed_over_also_after_a_restart() {
    let fleet = Fleet::start(3).await;
    let directory = tempfile::tempdir().unwrap();
    let client = || {
        let (env, tls) = (Env::system(), fleet.tls("agent").load().unwrap());
        let memory = directory.path().join("coordinators.met");
        FleetClient::remembering(env, fleet.addresses.clone(), &tls, quick(), memory).unwrap()
    };
    let of = |number| Generation { number, restored: None };
    let say = |all: [Generation; 3]| fleet.lock().generations = (1..).zip(all).collect();
    say([of(0), of(0), of(1)]);
    assert_eq!(ask(&client()).await.code(), Code::PointNotFound, "nothing newer is known yet");
    let first = client();
    first.turn_to(&fleet.addresses[2]);
    assert_eq!(ask(&first).await.code(), Code::PointNotFound);
    // A new process starts with the old coordinators and moves on to the new one.
    let next = client();
    assert_eq!(ask(&next).await.code(), Code::PointNotFound);
    assert_eq!(*next.channel().1, *fleet.addresses[2]);
    // Only old coordinators remain.
    say([of(0); 3]);
    let refused = ask(&client()).await;
    assert_eq!(refused.code(), Code::Rollback);
    let kept = directory.path().join("generation.met");
    for part in ["generation 0", "generation 1", kept.to_str().unwrap()] {
        assert!(refused.message().contains(part), "{part} in {refused}");
    }
    std::fs::remove_file(kept).unwrap();
    assert_eq!(ask(&client()).await.code(), Code::PointNotFound, "a person gave the newer one up");
}

#[tokio::test]
async fn coordinators_of_another_fleet_do_not_keep_a_client_from_its_own() {
    let (fleet, other) = (Fleet::start(1).await, Fleet::start(1).await);
    let tls = fleet.tls("agent").load().unwrap();
    let client =
        |addresses: Vec<String>| FleetClient::new(Env::system(), addresses, &tls, quick()).unwrap();
    let (own, strange) = (fleet.addresses[0].clone(), other.addresses[0].clone());
    let both = client(vec![strange.clone(), own]);
    assert_eq!(ask(&both).await.code(), Code::PointNotFound);
    assert_eq!(ask(&client(vec![strange])).await.code(), Code::WrongFleet);
}

#[tokio::test]
async fn coordinators_that_joined_are_asked_when_those_of_the_config_have_gone() {
    let fleet = Fleet::start(2).await;
    let [gone, joined] = [0, 1].map(|at| fleet.addresses[at].clone());
    fleet.nodes[0].abort();
    let directory = tempfile::tempdir().unwrap();
    let memory = directory.path().join("coordinators.met");
    let client = || {
        let (env, tls) = (Env::system(), fleet.tls("agent").load().unwrap());
        let given = vec![gone.clone()];
        FleetClient::remembering(env, given, &tls, quick(), memory.clone()).unwrap()
    };
    let first = client();
    first.hear(vec![gone.clone(), joined.clone()]).await;
    assert_eq!(first.met(), std::slice::from_ref(&joined));
    assert_eq!(ask(&first).await.code(), Code::PointNotFound);
    // A new process reads the address from the file. An empty member list removes nothing.
    let next = client();
    assert_eq!(ask(&next).await.code(), Code::PointNotFound);
    next.hear(Vec::new()).await;
    assert_eq!(client().met(), [joined]);
    next.hear(vec![gone.clone()]).await;
    assert_eq!(client().met(), [""; 0]);
}
