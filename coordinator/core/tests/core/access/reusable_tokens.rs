//! Tests for reusable enrollment tokens with automatic approval, and for token revocation.

use coordinator_core::{
    Actor, AuditSender, Command, EnrollGrant, Field, Outcome, PendingChange, RaiseLevel,
    RedeemEnrollToken, Refusal, Request, RequestChange, RevokeEnrollToken, State, UserRole,
};
use proto_types::{Code, Level, NodeId};

use crate::access::enrollment::{
    self, agent, cluster_grant, create, decide, enrolled, labels, redeem_as_agent,
    redeem_shared_token, revoke, shared_token_redemption,
};
use crate::scenario::{CoreTestWorld, HOUR_MS, cluster, register_cluster};

/// The number of the token with automatic approval. It has two uses.
const TOKEN: u8 = 5;

fn create_auto() -> Command {
    create(TOKEN, EnrollGrant::Clusters { labels: labels(), auto_approve: true })
}

fn revoke_token(number: u8) -> Command {
    Command::RevokeEnrollToken(RevokeEnrollToken { token: [number; 32] })
}

/// Enrolls cluster `n` with its own key.
fn enroll(n: u8) -> Command {
    redeem_shared_token(TOKEN, [n; 32], n)
}

/// Requests cluster `n`'s name and signing key under a new cluster ID, as a coordinator would.
fn claim(n: u8) -> RedeemEnrollToken {
    RedeemEnrollToken { candidate: cluster(90), ..shared_token_redemption(TOKEN, [90; 32], n) }
}

fn redeem(request: RedeemEnrollToken) -> Command {
    Command::RedeemEnrollToken(Box::new(request))
}

fn uses_left(world: &CoreTestWorld) -> u32 {
    world.state.enroll_token(&[TOKEN; 32]).unwrap().left
}

/// Returns a world at feature level 8 with cluster 1 and the token.
fn world() -> CoreTestWorld {
    let mut world = enrollment::world();
    world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(8) }));
    world.ok(create_auto());
    world
}

/// Returns a sample of every command for the format fixtures.
pub(crate) fn commands() -> Vec<(&'static str, Command)> {
    vec![("create_enrol_token-auto", create_auto()), ("revoke_enrol_token", revoke_token(TOKEN))]
}

/// Returns a state with a partly used token.
pub(crate) fn state() -> State {
    let mut world = world();
    world.ok(enroll(2));
    world.state
}

#[test]
fn token_enrolls_with_labels_up_to_its_count() {
    let mut world = world();
    assert_eq!(world.ok(enroll(2)), enrolled(2, 1));
    assert_eq!(world.state.cluster(&cluster(2)).unwrap().labels, labels());
    assert_eq!(world.ok(enroll(3)), enrolled(3, 1));
    assert_eq!(world.refused(enroll(4)), Refusal::EnrollTokenRefused);
    let retry = RedeemEnrollToken { key: [3; 32], ..claim(3) };
    assert_eq!(world.ok(redeem(retry)), enrolled(3, 1), "a retry needs no remaining use");
}

#[test]
fn expired_token_is_refused() {
    let mut world = world();
    world.now_ms += HOUR_MS;
    assert_eq!(world.refused(enroll(2)), Refusal::EnrollTokenRefused);
}

#[test]
fn claimed_names_are_refused_without_changes() {
    let mut world = world();
    world.ok(enroll(2));
    world.ok(create(1, cluster_grant(3, false)));
    world.ok(redeem_as_agent(1, [1; 32], 3));
    world.ok(revoke(agent(3)));
    world.ok(create(2, cluster_grant(4, false)));
    world.ok(create(3, EnrollGrant::Clusters { labels: labels(), auto_approve: false }));
    world.ok(redeem_shared_token(3, [5; 32], 5));
    let what = PendingChange::DeleteCluster { cluster: cluster(1) };
    let actor = Actor::User { name: "ann".to_owned(), role: UserRole::Admin };
    let sender = Some(AuditSender { actor, certificate: None, via: NodeId::new(1) });
    let deletion =
        Request { sender, ..world.request(Command::RequestChange(RequestChange { what })) };
    assert!(matches!(world.apply(&deletion).outcome, Outcome::ChangeRequested { .. }));
    let before = world.state.clone();
    // Being deleted, enrolled with this token, revoked, reserved, and waiting for approval.
    for n in 1..=5 {
        let name = register_cluster(n).name;
        assert_eq!(world.refused(redeem(claim(n))), Refusal::ClusterNameUnavailable { name });
    }
    let id_as_name = RedeemEnrollToken { name: cluster(1).to_string(), ..claim(6) };
    let invalid = Refusal::InvalidField { field: Field::UnreviewedClusterName };
    assert_eq!(world.refused(redeem(id_as_name)), invalid);
    let taken_id = RedeemEnrollToken { candidate: cluster(5), ..claim(6) };
    assert_eq!(world.refused(redeem(taken_id)).code(), Code::AlreadyExists);
    assert_eq!(uses_left(&world), 1);
    assert!(world.state.clusters().eq(before.clusters()));
    assert!(world.state.principals().eq(before.principals()));
}

#[test]
fn rejection_and_revocation_release_a_name() {
    let mut world = world();
    world.ok(create(2, cluster_grant(4, false)));
    world.ok(revoke_token(2));
    assert_eq!(world.ok(enroll(4)), enrolled(4, 1));
    world.ok(create(3, EnrollGrant::Clusters { labels: labels(), auto_approve: false }));
    world.ok(redeem_shared_token(3, [5; 32], 5));
    world.ok(decide(5, false));
    assert_eq!(world.ok(redeem(claim(5))), enrolled(90, 1));
}

#[test]
fn revoked_token_enrolls_no_more_clusters() {
    let mut world = world();
    world.ok(enroll(2));
    for _ in 0..2 {
        assert_eq!(world.ok(revoke_token(TOKEN)), Outcome::EnrollTokenRevoked);
    }
    assert_eq!(world.refused(enroll(3)), Refusal::EnrollTokenRefused);
    assert_eq!(world.refused(create_auto()), Refusal::EnrollTokenRefused);
    assert!(!world.state.is_certificate_revoked(&agent(2), 1));
}

#[test]
fn commands_are_refused_below_level_8() {
    let mut world = enrollment::world();
    world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(7) }));
    for (name, command) in commands() {
        let outcome = world.apply(&world.request(command)).outcome;
        assert_eq!(outcome.refusal().map(Refusal::code), Some(Code::LevelTooLow), "{name}");
    }
}
