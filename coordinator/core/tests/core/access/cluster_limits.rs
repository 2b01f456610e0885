//! Tests for users' cluster limits.

use coordinator_core::{
    AccessProblem, ClusterLimit, Command, EnrollGrant, Field, Outcome, PolicySelectorTerm,
    PrincipalId, RaiseLevel, Refusal, SetClusterLimit, State, UserRole,
};
use proto_types::LogTime;

use crate::access::enrollment::{self, create, redeem_as_user, renew, revoke};
use crate::access::grants::{admin, assert_round_trip, audit_lines, restore, send};
use crate::levels::{ACCESS_LEVEL, AUTOMATION_LEVEL};
use crate::scenario::{CoreTestWorld, init_fleet};

fn term(key: &str, values: &[&str], is_negated: bool) -> (String, PolicySelectorTerm) {
    let values = values.iter().map(|value| (*value).to_owned()).collect();
    (key.to_owned(), PolicySelectorTerm { values, is_negated })
}

fn prod() -> Option<ClusterLimit> {
    Some(ClusterLimit(vec![term("env", &["prod"], false)]))
}

fn set(user: &str, limit: Option<ClusterLimit>) -> Command {
    Command::SetClusterLimit(SetClusterLimit { user: user.to_owned(), limit, unlisted: false })
}

fn set_unlisted(user: &str) -> Command {
    let user = user.to_owned();
    Command::SetClusterLimit(SetClusterLimit { user, limit: prod(), unlisted: true })
}

fn user(name: &str) -> PrincipalId {
    PrincipalId::User(name.to_owned())
}

fn world() -> CoreTestWorld {
    let mut world = enrollment::world();
    world.ok(Command::RaiseLevel(RaiseLevel { to: ACCESS_LEVEL }));
    world
}

/// Enrolls Bob as `user add` does, and returns the generation of his certificate.
fn enroll_bob(world: &mut CoreTestWorld, token: u8, limit: Option<ClusterLimit>) -> u32 {
    let (name, role) = ("bob".to_owned(), UserRole::Admin);
    world.ok(create(token, EnrollGrant::User { name, role, again: true }));
    if limit.is_some() {
        assert_eq!(admin(world, "ann", set("bob", limit)), Outcome::ClusterLimitSet);
    }
    match world.ok(redeem_as_user(token, [token; 32])) {
        Outcome::Enrolled { generation, .. } => generation,
        other => panic!("{other:?}"),
    }
}

fn bobs_limit(state: &State, generation: u32) -> Result<Option<ClusterLimit>, Refusal> {
    Ok(state.caller_limit("bob", generation)?.map(|limit| ClusterLimit::clone(limit)))
}

fn restored(snapshot: &State) -> CoreTestWorld {
    let mut world = CoreTestWorld::empty();
    world.ok(init_fleet());
    world.ok(Command::RaiseLevel(RaiseLevel { to: ACCESS_LEVEL }));
    restore(&mut world, snapshot);
    world
}

/// Returns a sample of every command for the format fixtures.
pub(crate) fn commands() -> Vec<(&'static str, Command)> {
    vec![("set_cluster_limit", set_unlisted("bob")), ("set_cluster_limit-none", set("bob", None))]
}

/// Returns a state with a limited user.
pub(crate) fn state() -> State {
    let mut world = world();
    enroll_bob(&mut world, 1, prod());
    world.state
}

#[test]
fn cluster_limit_survives_renewal_reenrollment_and_revocation() {
    let mut world = world();
    let first = enroll_bob(&mut world, 1, prod());
    world.ok(renew(user("bob"), first, LogTime::from_millis(99)));
    assert_eq!(bobs_limit(&world.state, first), Ok(prod()));
    world.ok(revoke(user("bob")));
    let second = enroll_bob(&mut world, 2, None);
    assert_eq!(bobs_limit(&world.state, second), Ok(prod()));
    assert_round_trip(&world.state);
    admin(&mut world, "ann", set("bob", None));
    assert_eq!(bobs_limit(&world.state, second), Ok(None));
    let expected = ["user bob limited to env=prod", "user bob unlimited"];
    assert_eq!(audit_lines(&world.state), expected.map(|it| format!("set-cluster-limit: {it}")));
}

#[test]
fn older_snapshot_refuses_user_who_enrolled_with_limit() {
    let mut world = world();
    let unknown = world.state.clone();
    enroll_bob(&mut world, 1, None);
    let unlimited = world.state.clone();
    enroll_bob(&mut world, 2, prod());
    admin(&mut world, "ann", set("bob", None));
    let formerly_limited = world.state.clone();
    let generation = enroll_bob(&mut world, 3, prod());
    assert_eq!(bobs_limit(&restored(&world.state).state, generation), Ok(prod()));

    for snapshot in [unknown, unlimited, formerly_limited] {
        assert_eq!(bobs_limit(&snapshot, generation), Err(Refusal::EnrollmentUnknown));
        let mut world = restored(&snapshot);
        assert_eq!(bobs_limit(&world.state, generation), Err(Refusal::EnrollmentUnknown));
        let renewal = renew(user("bob"), generation, LogTime::from_millis(99));
        assert_eq!(world.refused(renewal), Refusal::EnrollmentUnknown);
        // Enrolling the name again does not make the lost certificate usable.
        let new = enroll_bob(&mut world, 4, None);
        assert_eq!(bobs_limit(&world.state, new), Ok(None));
        let is_revoked = world.state.is_certificate_revoked(&user("bob"), generation);
        assert!(is_revoked || bobs_limit(&world.state, generation).is_err());
    }
}

#[test]
fn restored_fleet_refuses_lost_enrollments_from_level_11() {
    let mut world = world();
    let unknown = world.state.clone();
    let first = enroll_bob(&mut world, 1, None);
    let enrolled = world.state.clone();
    let second = enroll_bob(&mut world, 2, None);

    for (snapshot, known, lost) in [(unknown, 0, first), (enrolled, first, second)] {
        let mut world = restored(&snapshot);
        assert_eq!(bobs_limit(&world.state, lost), Ok(None));
        world.ok(Command::RaiseLevel(RaiseLevel { to: AUTOMATION_LEVEL }));
        assert_eq!(bobs_limit(&world.state, known), Ok(None));
        assert_eq!(bobs_limit(&world.state, lost), Err(Refusal::EnrollmentUnknown));
        let renewal = renew(user("bob"), lost, LogTime::from_millis(99));
        assert_eq!(world.refused(renewal), Refusal::EnrollmentUnknown);
        // Neither a revocation nor a new enrollment makes the lost certificate usable.
        world.ok(revoke(user("bob")));
        assert_eq!(bobs_limit(&world.state, lost), Err(Refusal::EnrollmentUnknown));
        let new = enroll_bob(&mut world, 3, None);
        assert_eq!(bobs_limit(&world.state, new), Ok(None));
        assert!(world.state.is_certificate_revoked(&user("bob"), lost));
    }
}

#[test]
fn two_restores_of_one_state_issue_different_generations() {
    let mut world = world();
    enroll_bob(&mut world, 1, prod());
    let restore_after = |minutes: u64| {
        let mut new = CoreTestWorld::empty();
        new.now_ms += minutes * 60_000;
        new.ok(init_fleet());
        new.ok(Command::RaiseLevel(RaiseLevel { to: AUTOMATION_LEVEL }));
        restore(&mut new, &world.state);
        new
    };
    let lost = enroll_bob(&mut restore_after(1), 2, None);
    let mut second = restore_after(2);
    assert_eq!(bobs_limit(&second.state, lost), Err(Refusal::EnrollmentUnknown));
    let new = enroll_bob(&mut second, 3, None);
    assert_eq!(bobs_limit(&second.state, new), Ok(prod()));
    assert!(second.state.is_certificate_revoked(&user("bob"), lost));
}

#[test]
fn snapshot_restore_keeps_limits_of_both_states() {
    let mut live = CoreTestWorld::empty();
    live.ok(init_fleet());
    live.ok(Command::RaiseLevel(RaiseLevel { to: ACCESS_LEVEL }));
    assert_eq!(admin(&mut live, "ann", set_unlisted("eve")), Outcome::ClusterLimitSet);
    restore(&mut live, &state());
    assert!(["bob", "eve"].iter().all(|name| live.state.cluster_limit(name).is_some()));
}

#[test]
fn one_admin_always_stays_unlimited() {
    let mut world = world();
    let refused = |problem: AccessProblem| Outcome::Refused(problem.into());
    assert_eq!(admin(&mut world, "ann", set_unlisted("ann")), refused(AccessProblem::OwnLimit));
    enroll_bob(&mut world, 1, prod());
    let denied = refused(AccessProblem::UnlimitedAdminNeeded);
    for command in [set_unlisted("ann"), set("bob", None), revoke(user("ann"))] {
        assert_eq!(admin(&mut world, "bob", command), denied);
    }
    assert_eq!(send(&mut world, ("eve", UserRole::Operator), set("bob", None)), denied);
    world.ok(revoke(user("eve")));
    let outcome = admin(&mut world, "eve", set_unlisted("ann"));
    assert_eq!(outcome, Outcome::Refused(Refusal::CertificateVoid));
}

#[test]
fn unknown_users_and_invalid_selectors_are_refused() {
    let mut world = CoreTestWorld { state: state(), ..world() };
    let unknown = Outcome::Refused(Refusal::UserUnknown { name: "bop".to_owned() });
    assert_eq!(admin(&mut world, "ann", set("bop", prod())), unknown);
    assert_eq!(admin(&mut world, "ann", set_unlisted("bop")), Outcome::ClusterLimitSet);
    assert!(world.state.principal(&user("bop")).is_some(), "lists show the user");
    let invalid = Outcome::Refused(Refusal::InvalidField { field: Field::ClusterLimit });
    for terms in [vec![], vec![term("", &[], true)], vec![term("env", &["a\n"], false)]] {
        assert_eq!(admin(&mut world, "ann", set("bob", Some(ClusterLimit(terms)))), invalid);
    }
}

#[test]
fn cluster_limit_requires_every_term() {
    let terms = [term("env", &[], false), term("env", &["a", "b"], true), term("x", &[], true)];
    let limit = ClusterLimit(terms.into());
    assert_eq!(limit.to_string(), "env,env notin (a,b),!x");
    let matches = |key: &str, value: &str| limit.matches(&[(key.into(), value.into())].into());
    assert!(matches("env", "prod") && !matches("env", "a") && !matches("tier", "prod"));
}
