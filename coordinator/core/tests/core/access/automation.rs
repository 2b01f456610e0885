//! Tests of the rules that `apply` enforces for the automation role, releasable holds and reused
//! request numbers.

use coordinator_core::{
    AccessProblem, Actor, AuditSender, Command, CreateEnrollToken, EnrollGrant, Field, HoldBackup,
    Labels, Outcome, RaiseLevel, Refusal, Request, RetentionRule, SetLabels, UserRole,
};
use proto_types::{LogTime, NodeId};

use crate::encoding::fixtures::round_trip;
use crate::levels::AUTOMATION_LEVEL;
use crate::retention::pruning::{admin, everywhere, run_as, set};
use crate::scenario::{CoreTestWorld, HOUR_MS, cluster, seq, session};

fn user(name: &str, role: UserRole) -> Actor {
    Actor::User { name: name.to_owned(), role }
}

fn hold(until: LogTime) -> HoldBackup {
    HoldBackup { cluster: cluster(1), sequence: seq(1), until }
}

fn label(key: &str, checked: Labels) -> Command {
    let set = Labels::from([(key.to_owned(), "1".to_owned())]);
    let remove = Default::default();
    Command::SetLabels(Box::new(SetLabels { cluster: cluster(1), set, remove, checked }))
}

/// Returns the samples for the fixtures of the encoding.
pub(crate) fn requests() -> Vec<(String, Request)> {
    let grant = EnrollGrant::User { name: "bot".into(), role: UserRole::Automation, again: false };
    let token = CreateEnrollToken { token: [3; 32], grant, count: 1, ttl_ms: 9 };
    let samples = [
        ("set_releasable_hold", Command::SetReleasableHold(hold(LogTime::from_millis(99)))),
        ("set_releasable_hold-release", Command::SetReleasableHold(hold(LogTime::ZERO))),
        ("create_enrol_token-automation", Command::CreateEnrollToken(Box::new(token))),
        ("set_labels-checked", label("a", Labels::from([("b".into(), "2".into())]))),
    ];
    let actor = user("bot", UserRole::Automation);
    let sender = Some(AuditSender { actor, certificate: None, via: NodeId::new(1) });
    let (session, time) = (Some((session(5), 2)), LogTime::from_millis(7));
    let request = |command| Request { session, digest: 77, time, sender: sender.clone(), command };
    samples.into_iter().map(|(name, command)| (name.to_owned(), request(command))).collect()
}

fn world() -> CoreTestWorld {
    let mut world = CoreTestWorld::new();
    world.ok(Command::RaiseLevel(RaiseLevel { to: AUTOMATION_LEVEL }));
    world
}

#[test]
fn invariant_b2_releasing_a_hold_leaves_all_others() {
    let mut world = world();
    world.commit_first(1);
    world.commit_delta(1);
    admin(&mut world, "ann", set(everywhere(&[(RetentionRule::Last, 1)])));
    let in_hours =
        |world: &CoreTestWorld, hours| world.state.log_time().plus_millis(hours * HOUR_MS);
    let (short, long) = (in_hours(&world, 1), in_hours(&world, 9));
    let holds = |world: &CoreTestWorld| {
        let id = cluster(1);
        let all = world.state.holds_of(&id);
        all.map(|(_, it)| (it.by.clone(), it.until, it.is_releasable)).collect::<Vec<_>>()
    };
    let (own, release) = (Command::SetReleasableHold, hold(LogTime::ZERO));
    let refused = Outcome::Refused(AccessProblem::NoOwnHold.into());

    admin(&mut world, "ann", Command::HoldBackup(hold(short)));
    assert_eq!(admin(&mut world, "ann", own(release)), refused, "a fixed hold stays");
    admin(&mut world, "ann", own(hold(long)));
    admin(&mut world, "bob", own(hold(long)));
    assert_eq!(admin(&mut world, "eve", own(release)), refused);
    round_trip(&world.state);

    admin(&mut world, "ann", own(release));
    assert_eq!(holds(&world), [("ann".into(), short, false), ("bob".into(), long, true)]);
    let is_held = |world: &CoreTestWorld, now| {
        let verdicts = world.state.verdicts(world.state.cluster(&cluster(1)).unwrap(), now);
        verdicts.explanations()[0]
            .2
            .iter()
            .any(|reason| reason.contains("hold") || reason.contains("held"))
    };
    assert!(is_held(&world, short.plus_millis(1)));
    admin(&mut world, "bob", own(release));
    assert_eq!(holds(&world), [("ann".into(), short, false)]);
    assert!(!is_held(&world, short.plus_millis(1)));
}

#[test]
fn labels_checked_against_the_same_state_apply_only_once() {
    let mut world = world();
    let before = world.state.cluster(&cluster(1)).unwrap().labels.clone();
    let mut send =
        |key| run_as(&mut world, user("bot", UserRole::Automation), label(key, before.clone()));
    assert_eq!(send("a").refusal(), None);
    assert_eq!(send("b"), Outcome::Refused(AccessProblem::LabelsChanged.into()));
}

#[test]
fn a_request_number_belongs_to_one_request() {
    let mut world = world();
    let actor = user("ann", UserRole::Admin);
    let sender = Some(AuditSender { actor, certificate: None, via: NodeId::new(1) });
    let mut send = |key, digest| {
        let (session, sender) = (Some((session(1), 1)), sender.clone());
        let request =
            Request { session, digest, sender, ..world.request(label(key, Labels::new())) };
        world.apply(&request).outcome
    };
    let first = send("a", 5);
    assert_eq!(
        send("b", 6),
        Outcome::Refused(Refusal::InvalidField { field: Field::WriteIdReused })
    );
    assert_eq!(send("a", 5), first);
    assert!(!world.state.cluster(&cluster(1)).unwrap().labels.contains_key("b"));
    round_trip(&world.state);
}

#[test]
fn automation_cannot_use_up_the_tokens() {
    let mut world = world();
    world.ok(crate::encoding::fixtures::set_authority());
    let create = |world: &mut CoreTestWorld, actor: Actor, number: usize| {
        let (mut token, name) = ([0; 32], format!("name-{number}"));
        token[..8].copy_from_slice(&number.to_be_bytes());
        let grant =
            EnrollGrant::Cluster { cluster: cluster(9), name, labels: Labels::new(), again: false };
        let command = Box::new(CreateEnrollToken { token, grant, count: 1, ttl_ms: HOUR_MS });
        let sender = Some(AuditSender { actor, certificate: None, via: NodeId::new(1) });
        let request = Request { sender, ..world.request(Command::CreateEnrollToken(command)) };
        let voters = coordinator_core::Voters::of(world.voters.clone());
        let log =
            coordinator_core::LogContext { index: proto_types::LogIndex::new(99), voters: &voters };
        // The checks of `CoreTestWorld::apply` would take too long for thousands of rows.
        coordinator_core::apply(&mut world.state, &request, &log).outcome.refusal().is_none()
    };
    let (bot, other) = (user("bot", UserRole::Automation), user("other", UserRole::Automation));
    let created = (0..).take_while(|number| create(&mut world, bot.clone(), *number)).count();
    assert_eq!(created, coordinator_core::limits::ENROLL_TOKENS_MAX / 2);
    assert!(create(&mut world, user("ann", UserRole::Admin), 100_000));
    assert!(!create(&mut world, other.clone(), 100_001));
    let party = coordinator_core::PrincipalId::User("bot".into());
    admin(&mut world, "ann", Command::RevokeParty(coordinator_core::RevokeParty { party }));
    assert!(create(&mut world, other, 100_001));
}

#[test]
fn automation_cannot_use_up_the_sessions() {
    let mut world = world();
    let voters = coordinator_core::Voters::of(world.voters.clone());
    let log =
        coordinator_core::LogContext { index: proto_types::LogIndex::new(99), voters: &voters };
    let mut is_admitted = |role, number: u128| {
        let sender =
            Some(AuditSender { actor: user("ann", role), certificate: None, via: NodeId::new(1) });
        let session = Some((proto_types::SessionId::from_bytes(number.to_be_bytes()), 1));
        let command = Command::RaiseLevel(RaiseLevel { to: AUTOMATION_LEVEL });
        let request = Request { session, sender, digest: 1, ..world.request(command) };
        coordinator_core::apply(&mut world.state, &request, &log).outcome.refusal().is_none()
    };
    let admitted = (1..).take_while(|number| is_admitted(UserRole::Automation, *number)).count();
    assert_eq!(admitted, coordinator_core::limits::SESSIONS_MAX / 2);
    assert!(is_admitted(UserRole::Viewer, u128::MAX));
    let party = coordinator_core::PrincipalId::User("ann".into());
    admin(&mut world, "bob", Command::RevokeParty(coordinator_core::RevokeParty { party }));
    let session = Some((session(1), 1));
    let actor = user("other", UserRole::Automation);
    let sender = Some(AuditSender { actor, certificate: None, via: NodeId::new(1) });
    let command = Command::RaiseLevel(RaiseLevel { to: AUTOMATION_LEVEL });
    let request = Request { session, sender, digest: 1, ..world.request(command) };
    assert_eq!(world.apply(&request).outcome.refusal(), None);
}
