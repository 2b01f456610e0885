//! Tests for the replicated CA and for the one-time tokens with which coordinators join.

use coordinator_core::{
    AddNode, Command, CreateJoinToken, Outcome, RedeemJoinToken, Refusal, RemoveNode, SetAuthority,
    limits,
};
use proto_types::{Code, NodeId};

use crate::scenario::{CoreTestWorld, nodes};

const HOUR_MS: u64 = 3_600_000;
const KEY: [u8; 32] = [8; 32];

fn authority(encrypted_key: &[u8]) -> Command {
    Command::SetAuthority(SetAuthority {
        root_certificate: b"certificate".to_vec(),
        sealed_root_key: encrypted_key.to_vec(),
    })
}

fn token(number: u8) -> CreateJoinToken {
    CreateJoinToken {
        token: [number; 32],
        name: format!("joins-{number}"),
        address: format!("10.0.0.{number}:7401"),
        ttl_ms: HOUR_MS,
    }
}

fn create(number: u8) -> Command {
    Command::CreateJoinToken(token(number))
}

fn redeem(number: u8, key: [u8; 32]) -> Command {
    Command::RedeemJoinToken(RedeemJoinToken { token: [number; 32], key })
}

fn world() -> CoreTestWorld {
    let mut world = CoreTestWorld::new();
    world.ok(authority(b"sealed"));
    world
}

fn added(node: u64) -> Outcome {
    Outcome::NodeAdded { node: NodeId::new(node) }
}

#[test]
fn join_authority_is_written_once() {
    let mut world = CoreTestWorld::new();
    assert_eq!(world.refused(create(1)), Refusal::AuthorityMissing);
    for (certificate, encrypted_key) in [(0, 5), (5, 0), (2049, 5), (5, 1025)] {
        let (root_certificate, sealed_root_key) = (vec![1; certificate], vec![1; encrypted_key]);
        let command = Command::SetAuthority(SetAuthority { root_certificate, sealed_root_key });
        assert_eq!(world.refused(command).code(), Code::InvalidArgument);
    }
    assert_eq!(world.ok(authority(b"sealed")), Outcome::AuthoritySet);
    assert_eq!(world.ok(authority(b"sealed")), Outcome::AuthoritySet, "the same again");
    assert_eq!(world.refused(authority(b"other")), Refusal::AuthorityExists);
    assert_eq!(world.state.authority().unwrap().sealed_root_key, b"sealed");
}

#[test]
fn join_token_admits_one_node_once_for_one_key() {
    let mut world = world();
    let expires = world.now_ms + HOUR_MS;
    let Outcome::JoinTokenCreated { expires: found } = world.ok(create(4)) else { panic!() };
    assert_eq!(found.as_millis(), expires);
    assert_eq!(world.ok(create(4)), Outcome::JoinTokenCreated { expires: found }, "again");
    let mut other = token(4);
    other.address = "10.9.9.9:7401".to_owned();
    let refused = world.refused(Command::CreateJoinToken(other));
    assert_eq!(refused, Refusal::JoinTokenRefused);

    // A guessed token is rejected.
    assert_eq!(world.refused(redeem(5, KEY)), Refusal::JoinTokenRefused);
    assert_eq!(world.ok(redeem(4, KEY)), added(4));
    assert_eq!(world.ok(redeem(4, KEY)), added(4), "a lost answer");
    assert_eq!(world.refused(redeem(4, [9; 32])), Refusal::JoinTokenRefused, "another key");
    assert_eq!(world.refused(create(4)), Refusal::JoinTokenRefused, "recreated");
    let row = world.state.nodes().next().unwrap();
    assert_eq!((row.name.as_str(), row.address.as_str()), ("joins-4", "10.0.0.4:7401"));

    // A removed node cannot rejoin with its old token, and its ID is not reused.
    world.ok(Command::RemoveNode(RemoveNode { node: NodeId::new(4) }));
    assert_eq!(world.refused(redeem(4, KEY)), Refusal::JoinTokenRefused);
    let mut replacement = token(6);
    replacement.name = "joins-4".to_owned();
    world.ok(Command::CreateJoinToken(replacement));
    assert_eq!(world.ok(redeem(6, KEY)), added(5));
}

#[test]
fn join_token_expires() {
    let mut world = world();
    world.ok(create(4));
    world.ok(create(5));
    world.ok(redeem(5, KEY));
    world.now_ms += HOUR_MS - 1;
    let mut in_time = world.clone();
    assert_eq!(in_time.ok(redeem(4, KEY)), added(5));
    world.now_ms += 1;
    assert_eq!(world.refused(redeem(4, KEY)), Refusal::JoinTokenRefused);
    assert_eq!(world.refused(redeem(5, KEY)), Refusal::JoinTokenRefused, "also the repeat");
    // Creating a token deletes the expired ones, so they do not accumulate.
    assert_eq!(world.state.join_tokens().count(), 2);
    world.ok(create(6));
    assert_eq!(world.state.join_tokens().count(), 1);
    for number in 7..=69 {
        world.ok(create(number));
    }
    assert_eq!(world.state.join_tokens().count(), limits::JOIN_TOKENS_MAX);
    assert_eq!(world.refused(create(70)).code(), Code::LimitReached);
}

#[test]
fn join_names_must_be_unique_and_valid() {
    let mut world = world();
    let add = AddNode { name: "joins-4".to_owned(), address: "a:1".to_owned() };
    world.ok(create(4));
    world.ok(Command::AddNode(add));
    let taken = Refusal::NodeNameTaken { name: "joins-4".to_owned(), node: NodeId::new(4) };
    assert_eq!(world.refused(redeem(4, KEY)), taken);
    let twice = CreateJoinToken { token: [7; 32], ..token(4) };
    assert_eq!(world.refused(Command::CreateJoinToken(twice)), taken);
    for change in [
        |token: &mut CreateJoinToken| token.name = "No!".to_owned(),
        |token: &mut CreateJoinToken| token.address = "nowhere".to_owned(),
        |token: &mut CreateJoinToken| token.ttl_ms = 0,
        |token: &mut CreateJoinToken| token.ttl_ms = limits::JOIN_TOKEN_TTL_MS_MAX + 1,
    ] {
        let mut bad = token(9);
        change(&mut bad);
        assert_eq!(world.refused(Command::CreateJoinToken(bad)).code(), Code::InvalidArgument);
    }
    // A new ID is higher than that of every voter.
    world.voters = nodes(&[1, 2, 9]);
    world.ok(create(9));
    assert_eq!(world.ok(redeem(9, KEY)), added(10));
}
