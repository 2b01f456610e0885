//! Tests for SSO logins: replay, sessions, revocation, recovery and the second-admin rule.

use coordinator_core::limits::{SSO_RECENT_LOGINS_MAX, SSO_TOKEN_AGE_MS_MAX};
use coordinator_core::{
    AccessProblem, ClusterLimit, Command, ConfirmTime, DecideChange, EnrollGrant, FleetRecord,
    Limit, Outcome, PendingChange, PolicySelectorTerm, PrincipalId, RaiseLevel, RecoverByForce,
    Refusal, RequestChange, ResetSsoUser, SetClusterLimit, SsoLogin, SsoLoginRecord, State,
    UserRole,
};
use proto_types::{LogIndex, LogTime, NodeId};

use crate::access::enrollment::{self, create, renew, revoke};
use crate::access::grants::{admin, assert_round_trip, audit_lines, register_key, restore};
use crate::levels::SSO_LEVEL;
use crate::scenario::{CoreTestWorld, HOUR_MS, cluster, init_fleet, nodes};
use UserRole::{Admin, Viewer};

/// The name that [`login`] gets.
pub(crate) const BOB: &str = "sso-bob-0b0b0b0b0b0b";

fn bob() -> PrincipalId {
    PrincipalId::User(BOB.to_owned())
}

/// Returns Bob's login with a token that was just issued. The token and the key have this number.
pub(crate) fn login(world: &CoreTestWorld, number: u8, role: UserRole) -> SsoLogin {
    let issued = LogTime::from_millis(world.now_ms);
    let ends = issued.plus_millis(HOUR_MS);
    let login = SsoLoginRecord { token: [number; 32], key: [number; 32], issued, ends };
    SsoLogin { subject: [11; 32], identity: "bob@example.com".to_owned(), role, limit: None, login }
}

fn limited(login: SsoLogin) -> SsoLogin {
    let term = PolicySelectorTerm { values: ["prod".to_owned()].into(), is_negated: false };
    SsoLogin { limit: Some(ClusterLimit(vec![("env".to_owned(), term)])), ..login }
}

fn command(login: SsoLogin) -> Command {
    Command::SsoLogin(Box::new(login))
}

/// Applies a login, and returns the generation of its certificate.
pub(crate) fn accept(world: &mut CoreTestWorld, login: SsoLogin) -> u32 {
    match world.ok(command(login)) {
        Outcome::Enrolled { generation, .. } => generation,
        other => panic!("{other:?}"),
    }
}

fn log_in(world: &mut CoreTestWorld, number: u8, role: UserRole) -> u32 {
    let login = login(world, number, role);
    accept(world, login)
}

fn reset() -> Command {
    Command::ResetSsoUser(ResetSsoUser { user: BOB.to_owned() })
}

fn refused(problem: AccessProblem) -> Outcome {
    Outcome::Refused(problem.into())
}

/// Returns whether a coordinator accepts Bob's certificate of this generation.
fn is_valid(state: &State, generation: u32) -> bool {
    !state.is_certificate_revoked(&bob(), generation) && state.caller_limit(BOB, generation).is_ok()
}

fn world() -> CoreTestWorld {
    let mut world = enrollment::world();
    world.ok(Command::RaiseLevel(RaiseLevel { to: SSO_LEVEL }));
    world
}

fn empty_fleet(now_ms: u64) -> CoreTestWorld {
    let mut world = CoreTestWorld { now_ms, ..CoreTestWorld::empty() };
    world.ok(init_fleet());
    world.ok(Command::RaiseLevel(RaiseLevel { to: SSO_LEVEL }));
    world
}

fn restored(snapshot: &State, now_ms: u64) -> CoreTestWorld {
    let mut world = empty_fleet(now_ms);
    restore(&mut world, snapshot);
    world
}

fn fleet_record(state: &State) -> FleetRecord {
    let record = FleetRecord::of(state, 1, LogTime::ZERO, Vec::new()).unwrap();
    FleetRecord::decode(record.name(), &record.encode()).unwrap()
}

/// Returns a sample of every command for the format fixtures.
pub(crate) fn commands() -> Vec<(&'static str, Command)> {
    let login = limited(login(&CoreTestWorld::empty(), 1, Admin));
    vec![("sso_login", command(login)), ("reset_sso_user", reset())]
}

/// Returns a state with a limited SSO user.
pub(crate) fn state() -> State {
    let mut world = world();
    let login = limited(login(&world, 1, Admin));
    accept(&mut world, login);
    world.state
}

#[test]
fn sso_sessions_continue_until_role_or_limit_changes() {
    let mut world = world();
    let first = log_in(&mut world, 1, Admin);
    let record = fleet_record(&world.state);
    world.now_ms += HOUR_MS;
    let renamed = SsoLogin { identity: "robert@example.com".to_owned(), ..login(&world, 2, Admin) };
    admin(&mut world, BOB, command(renamed));
    assert_eq!(audit_lines(&world.state), ["sso-login: robert@example.com"]);
    assert_eq!(world.state.sso_user(BOB).unwrap().identity, "robert@example.com");
    assert!(is_valid(&world.state, first) && record.is_current(&world.state));

    let login = limited(login(&world, 3, Admin));
    let second = accept(&mut world, login);
    assert!(!is_valid(&world.state, first) && world.state.cluster_limit(BOB).is_some());
    let third = log_in(&mut world, 4, Viewer);
    assert!(!is_valid(&world.state, second) && world.state.cluster_limit(BOB).is_none());
    assert!(is_valid(&world.state, third));
    assert_round_trip(&world.state);
}

#[test]
fn sso_token_works_for_one_key_only() {
    let mut world = world();
    let first = login(&world, 1, Admin);
    let generation = accept(&mut world, first.clone());
    let (mut retry, mut stolen) = (first.clone(), first.clone());
    (retry.login.ends, stolen.login.key) = (LogTime::from_millis(u64::MAX), [9; 32]);
    assert_eq!(accept(&mut world, retry), generation);
    assert_eq!(world.state.principal(&bob()).unwrap().ends, first.login.ends);
    let used = Refusal::from(AccessProblem::SsoTokenUsed);
    assert_eq!(world.refused(command(stolen.clone())), used);

    // A retry cannot get the earlier role with the new generation.
    log_in(&mut world, 2, Viewer);
    assert_eq!(world.refused(command(first)), used);
    // The token stays refused when its record is gone.
    world.now_ms += SSO_TOKEN_AGE_MS_MAX + 1;
    log_in(&mut world, 3, Viewer);
    assert_eq!(world.state.sso_user(BOB).unwrap().logins.len(), 1);
    assert_eq!(world.refused(command(stolen)), used);
}

#[test]
fn sso_logins_are_rate_limited_and_names_unique() {
    let mut world = world();
    for number in (0..).take(SSO_RECENT_LOGINS_MAX) {
        log_in(&mut world, number, Viewer);
    }
    let mut next = login(&world, 99, Viewer);
    let refusal = world.refused(command(next.clone()));
    assert!(matches!(refusal, Refusal::LimitReached { limit: Limit::SsoLogins, .. }), "{refusal}");
    next.subject[31] = 0;
    assert_eq!(world.run(command(next)).outcome, refused(AccessProblem::SsoNameTaken));
}

#[test]
fn sso_revocation_blocks_logins_until_a_reset() {
    let mut world = world();
    let first = log_in(&mut world, 1, Admin);
    world.ok(revoke(bob()));
    for number in [1, 2] {
        let again = command(login(&world, number, Admin));
        assert_eq!(world.refused(again), Refusal::from(AccessProblem::SsoUserRevoked));
    }
    assert_eq!(
        admin(&mut world, "sso-eve-0e0e0e0e0e0e", reset()),
        refused(AccessProblem::SsoAdmin)
    );
    assert!(admin(&mut world, "ann", reset()).refusal().is_none());
    let second = log_in(&mut world, 2, Admin);
    assert!(is_valid(&world.state, second) && !is_valid(&world.state, first));
}

#[test]
fn sso_personal_key_is_replaced_only_after_a_reset() {
    let mut world = world();
    let first = log_in(&mut world, 1, Admin);
    let changed = Outcome::AccessRecorded { is_changed: true };
    assert_eq!(admin(&mut world, BOB, register_key(1)), changed);
    log_in(&mut world, 2, Admin);
    assert!(admin(&mut world, BOB, register_key(1)).refusal().is_none());
    assert_eq!(admin(&mut world, BOB, register_key(2)), refused(AccessProblem::SsoKeyRegistered));
    admin(&mut world, "ann", reset());
    assert!(!is_valid(&world.state, first));
    assert_eq!(admin(&mut world, BOB, register_key(2)), changed);
}

#[test]
fn sso_names_get_no_token_renewal_or_limit() {
    let mut world = world();
    let generation = log_in(&mut world, 1, Admin);
    let grant = |name: &str| EnrollGrant::User { name: name.into(), role: Admin, again: true };
    for command in [
        create(1, grant(BOB)),
        create(1, grant("sso-eve-0e0e0e0e0e0e")),
        renew(bob(), generation, LogTime::from_millis(99)),
        Command::SetClusterLimit(SetClusterLimit { user: BOB.into(), limit: None, unlisted: true }),
    ] {
        assert_eq!(admin(&mut world, "ann", command), refused(AccessProblem::SsoUserManaged));
    }
    world.ok(create(1, grant("sso-admin")));
}

#[test]
fn sso_admin_requests_and_cancels_but_never_approves() {
    let mut world = world();
    log_in(&mut world, 1, Admin);
    for requester in ["ann", "sso-eve-0e0e0e0e0e0e"] {
        let what = PendingChange::DeleteCluster { cluster: cluster(1) };
        let outcome = admin(&mut world, requester, Command::RequestChange(RequestChange { what }));
        let Outcome::ChangeRequested { change_id } = outcome else { panic!("{outcome:?}") };
        let decide = |approve| Command::DecideChange(DecideChange { change_id, approve });
        assert_eq!(admin(&mut world, BOB, decide(true)), refused(AccessProblem::SsoAdmin));
        assert!(admin(&mut world, "cy", decide(true)).refusal().is_none());
        admin(&mut world, BOB, decide(false));
        assert_eq!(world.state.pending_changes().count(), 0);
    }
}

#[test]
fn sso_sessions_and_tokens_end_with_any_restore() {
    let mut world = world();
    let unknown = world.state.clone();
    let first = log_in(&mut world, 1, Viewer);
    let known = world.state.clone();
    world.now_ms += 60_000;
    let lost = login(&world, 2, Admin);
    let second = accept(&mut world, lost.clone());
    world.now_ms += 60_000;

    let mut forced = CoreTestWorld { state: known.clone(), voters: nodes(&[1]), ..world.clone() };
    forced.ok(Command::RecoverByForce(Box::new(RecoverByForce {
        node: NodeId::new(1),
        name: "one".to_owned(),
        address: "one:7410".to_owned(),
        members: nodes(&[1, 2, 3]),
        committed: LogIndex::new(3),
    })));
    let record = fleet_record(&world.state);
    let snapshots = [&unknown, &known, &world.state, record.state()];
    for mut world in snapshots.map(|it| restored(it, world.now_ms)).into_iter().chain([forced]) {
        let is_review_due = world.state.findings().any(|(key, _)| key.kind == "access-unreviewed");
        assert_eq!(is_review_due, world.state.sso_user(BOB).is_some());
        assert!(!is_valid(&world.state, first) && !is_valid(&world.state, second));
        let replay = world.refused(command(lost.clone()));
        assert_eq!(replay, Refusal::from(AccessProblem::SsoTokenUsed));
        let third = log_in(&mut world, 3, Viewer);
        assert!(is_valid(&world.state, third));
        assert!(!is_valid(&world.state, first) && !is_valid(&world.state, second));
    }
}

#[test]
fn sso_revocation_survives_snapshots_and_bucket_recovery() {
    let mut world = world();
    let unknown = world.state.clone();
    log_in(&mut world, 1, Admin);
    let mut rolled_back = world.clone();
    world.ok(revoke(bob()));
    let record = fleet_record(&world.state);
    let mut repeated = restored(&unknown, world.now_ms);
    repeated.ok(revoke(bob()));
    let kept = [&world.state, record.state()].map(|it| restored(it, world.now_ms));
    for mut world in kept.into_iter().chain([repeated]) {
        let renamed = SsoLogin { identity: "other".to_owned(), ..login(&world, 2, Admin) };
        assert_eq!(world.refused(command(renamed)), Refusal::from(AccessProblem::SsoUserRevoked));
    }

    // After a rollback, the user's own login does not hide that the revocation was lost.
    rolled_back.now_ms += HOUR_MS;
    log_in(&mut rolled_back, 2, Viewer);
    assert_eq!(record.changes_missing_from(&rolled_back.state).len(), 1);
    admin(&mut world, "ann", reset());
    assert!(record.changes_missing_from(&world.state).is_empty());
}

#[test]
fn sso_reset_without_a_login_is_no_rollback() {
    let mut world = world();
    world.ok(revoke(bob()));
    let record = fleet_record(&world.state);
    assert!(admin(&mut world, "ann", reset()).refusal().is_none());
    assert!(record.changes_missing_from(&world.state).is_empty());
    assert_round_trip(&world.state);
    let generation = log_in(&mut world, 1, Admin);
    assert!(is_valid(&world.state, generation));
    assert!(record.changes_missing_from(&world.state).is_empty());
}

#[test]
fn sso_logins_work_after_time_is_set_back() {
    let before = world();
    let mut world = restored(&before.state, before.now_ms + 1000 * HOUR_MS);
    log_in(&mut world, 1, Admin);
    world.now_ms = before.now_ms;
    world.ok(Command::ConfirmTime(ConfirmTime));
    log_in(&mut world, 2, Admin);
}

#[test]
fn sso_login_before_a_restore_gains_nothing() {
    let mut old = world();
    log_in(&mut old, 1, Admin);
    admin(&mut old, BOB, register_key(1));
    let log_in_and_restore = |snapshot: &State| {
        let mut world = empty_fleet(100 * HOUR_MS);
        let generation = log_in(&mut world, 2, Admin);
        admin(&mut world, BOB, register_key(2));
        restore(&mut world, snapshot);
        // This also ends open streams.
        assert!(world.state.is_certificate_revoked(&bob(), generation));
        world
    };
    let outcome = admin(&mut log_in_and_restore(&old.state), BOB, register_key(2));
    assert_eq!(outcome, refused(AccessProblem::SsoKeyRegistered));
    old.ok(revoke(bob()));
    assert!(log_in_and_restore(&old.state).state.principal(&bob()).unwrap().is_revoked());
}
