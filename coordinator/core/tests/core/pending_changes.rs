//! Tests that destructive operations, such as deleting a cluster, need a second admin's approval
//! and a delay, and can be canceled until then.

use coordinator_core::{
    Actor, ApplyResult, AuditSender, BundleHome, ClockJump, Command, DecideAct, DelayedAct,
    EndReadLease, Event, FreezeTime, OperatorRole, Outcome, PerformAct, RaiseLevel, Refusal,
    Request, RequestAct, SetActDelay, State, limits,
};
use proto_types::{Code, Level, LogIndex, LogTime, NodeId, Severity};

use crate::scenario::{CoreTestWorld, HOUR_MS, bundle, cluster, lease, nodes, register};

const DAY_MS: u64 = 24 * HOUR_MS;

fn run_as(
    world: &mut CoreTestWorld,
    name: &str,
    role: OperatorRole,
    command: Command,
) -> ApplyResult {
    let actor = Actor::Operator { name: name.to_owned(), role };
    let sender = Some(AuditSender { actor, certificate: None, via: NodeId::new(1) });
    let request = Request { sender, ..world.request(command) };
    world.apply(&request)
}

fn admin(world: &mut CoreTestWorld, name: &str, command: Command) -> Outcome {
    run_as(world, name, OperatorRole::Admin, command).outcome
}

fn delete(n: u8) -> Command {
    Command::RequestAct(RequestAct { what: DelayedAct::DeleteCluster { cluster: cluster(n) } })
}

fn shorten(delay_ms: u64) -> Command {
    Command::RequestAct(RequestAct { what: DelayedAct::ShortenDelay { delay_ms } })
}

fn decide(act: LogIndex, approve: bool) -> Command {
    Command::DecideAct(DecideAct { act, approve })
}

fn perform(act: LogIndex) -> Command {
    Command::PerformAct(PerformAct { act })
}

fn set_delay(delay_ms: u64, floor: bool) -> Command {
    Command::SetActDelay(SetActDelay { delay_ms, floor })
}

fn requested_act(outcome: &Outcome) -> LogIndex {
    match outcome {
        Outcome::ActRequested { act } => *act,
        other => panic!("{other:?}"),
    }
}

/// Returns a world at feature level 2 with a second cluster.
fn world() -> CoreTestWorld {
    let mut world = CoreTestWorld::with_first_point();
    world.ok(register(2));
    world.ok(set_delay(3 * DAY_MS, false));
    world
}

/// Requests and approves the deletion of cluster 1, and returns the ID of the pending change.
fn approve_deletion(world: &mut CoreTestWorld) -> LogIndex {
    let act = requested_act(&admin(world, "ann", delete(1)));
    let outcome = admin(world, "bob", decide(act, true));
    assert!(matches!(outcome, Outcome::ActDecided { approved: true, .. }), "{outcome:?}");
    act
}

/// Returns a sample of every command for the format fixtures.
pub(crate) fn commands() -> Vec<(&'static str, Command)> {
    vec![
        ("request_act", delete(1)),
        ("request_act-shorten", shorten(DAY_MS)),
        ("decide_act", decide(LogIndex::new(7), true)),
        ("decide_act-cancel", decide(LogIndex::new(7), false)),
        ("perform_act", perform(LogIndex::new(7))),
        ("set_act_delay", set_delay(4 * DAY_MS, true)),
    ]
}

/// Returns a state with a row of every kind.
pub(crate) fn state() -> State {
    let mut world = world();
    world.ok(set_delay(4 * DAY_MS, true));
    approve_deletion(&mut world);
    admin(&mut world, "bob", delete(2));
    admin(&mut world, "bob", shorten(DAY_MS));
    world.state
}

#[test]
fn sabotage_needs_second_admin_and_three_day_delay() {
    let mut world = world();
    assert_eq!(limits::ACT_DELAY_MS, 3 * DAY_MS);
    for role in [OperatorRole::Viewer, OperatorRole::Operator] {
        let refused = run_as(&mut world, "ann", role, delete(1)).outcome;
        assert_eq!(refused, Outcome::Refused(Refusal::SecondAdminNeeded));
    }
    let act = requested_act(&admin(&mut world, "ann", delete(1)));
    assert_eq!(requested_act(&admin(&mut world, "bob", delete(1))), act, "it waits already");
    let finding = world.state.findings().find(|(key, _)| key.kind == "act-waits").unwrap();
    assert!(finding.1.message.contains("ann asked for the deletion"), "{}", finding.1.message);
    let remedy = format!(
        "if that is wanted, another admin says `strongroom pending approve {act}`, and it waits; if not, `strongroom \
         pending cancel {act}`"
    );
    world.assert_frozen("act-waits", Severity::Warning, &remedy);
    let own = admin(&mut world, "ann", decide(act, true));
    assert_eq!(own, Outcome::Refused(Refusal::SecondAdminNeeded));
    let undue = Refusal::ActNotDue { act };
    world.now_ms += 30 * DAY_MS;
    assert_eq!(world.refused(perform(act)), undue, "not approved, however long");
    let due = LogTime::from_millis(world.now_ms + 3 * DAY_MS);
    let done = Outcome::ActDecided { approved: true, due };
    assert_eq!(admin(&mut world, "bob", decide(act, true)), done);
    assert_eq!(admin(&mut world, "eve", decide(act, true)), done, "again is the same");
    world.now_ms += 3 * DAY_MS - 1;
    assert_eq!(world.refused(perform(act)), undue);
    assert_eq!(world.state.acts_due(LogTime::from_millis(world.now_ms)), []);
    world.now_ms += 1;
    assert_eq!(world.state.acts_due(LogTime::from_millis(world.now_ms)), [act]);
    assert_eq!(world.ok(perform(act)), Outcome::ActPerformed);
    assert_eq!(world.refused(perform(act)).code(), Code::NothingMatches);
}

#[test]
fn sabotage_can_be_canceled_by_any_admin() {
    let mut world = world();
    let act = approve_deletion(&mut world);
    world.now_ms += 4 * DAY_MS;
    let cancelled = Outcome::ActDecided { approved: false, due: LogTime::ZERO };
    assert_eq!(admin(&mut world, "eve", decide(act, false)), cancelled);
    assert_eq!(world.refused(perform(act)), Refusal::ActUnknown { act });
    assert!(world.state.findings().all(|(key, _)| key.kind != "act-waits"));
    assert!(world.state.cluster(&cluster(1)).is_some());
    // A new request restarts the delay.
    let again = approve_deletion(&mut world);
    assert!(again > act);
    assert_eq!(world.refused(perform(again)), Refusal::ActNotDue { act: again });
}

#[test]
fn sabotage_delay_restarts_after_time_freeze() {
    let mut world = world();
    let act = approve_deletion(&mut world);
    world.now_ms += 3 * DAY_MS - 1;
    let jump = ClockJump { by_ms: 3_600_000, elapsed_known: true, nodes: nodes(&[1]) };
    world.ok(Command::FreezeTime(FreezeTime { jump }));
    world.now_ms += DAY_MS;
    assert_eq!(world.refused(perform(act)), Refusal::TimeFrozen);
    assert_eq!(world.state.acts_due(LogTime::from_millis(world.now_ms)), []);
    world.ok(Command::ConfirmTime(coordinator_core::ConfirmTime));
    assert_eq!(world.refused(perform(act)), Refusal::ActNotDue { act });
    world.now_ms += 3 * DAY_MS;
    world.ok(perform(act));
}

#[test]
fn sabotage_is_blocked_by_read_lease() {
    let mut world = world();
    let act = approve_deletion(&mut world);
    world.open_read(1, lease(8), 1);
    world.now_ms += 3 * DAY_MS;
    assert_eq!(world.refused(perform(act)), Refusal::ActBlocked { act });
    world.ok(Command::EndReadLease(EndReadLease { lease: lease(8) }));
    world.ok(perform(act));
}

#[test]
fn deletion_of_cluster_removes_only_its_data() {
    let mut world = CoreTestWorld::with_first_point();
    world.add_cluster(2);
    world.ok(set_delay(3 * DAY_MS, false));
    world.commit_first(2);
    world.open(1);
    let other = world.state.points(&cluster(2)).cloned().collect::<Vec<_>>();
    let act = approve_deletion(&mut world);
    world.now_ms += 3 * DAY_MS;
    let applied = world.run(perform(act));
    assert_eq!(applied.outcome, Outcome::ActPerformed);
    assert!(applied.events.iter().any(|event| matches!(event, Event::LeaseEnded { .. })));
    assert!(world.state.cluster(&cluster(1)).is_none());
    assert_eq!(world.state.points(&cluster(1)).count(), 0);
    assert!(world.state.bundles().all(|(_, row)| row.facts.cluster == cluster(2)));
    assert!(!world.state.is_needed(&bundle("c1")));
    assert_eq!(world.state.points(&cluster(2)).cloned().collect::<Vec<_>>(), other);
    assert_eq!(world.state.uploads().count(), 0);
    // The agent's certificate is revoked, and the cluster name can be reused.
    assert!(
        world.state.is_certificate_revoked(&coordinator_core::PrincipalId::Agent(cluster(1)), 0)
    );
    world.ok(register(1));
    // The remaining state survives an encoding round trip.
    let bytes = crate::fixtures::state_bytes(&world.state);
    assert!(coordinator_core::codec::read_state(&mut &bytes[..]).unwrap() == world.state);
}

#[test]
fn deletion_of_cluster_releases_bucket_objects() {
    let mut world = CoreTestWorld::with_first_point();
    world.ok(crate::bucket::begin(BundleHome::Bucket));
    world.ok(Command::RecordObjects(coordinator_core::RecordObjects {
        began: world.state.home().began,
        present: vec![bundle("c1")],
        absent: vec![],
        gone: vec![],
    }));
    assert_eq!(world.state.objects_to_delete().count(), 0);
    let act = approve_deletion(&mut world);
    world.now_ms += 3 * DAY_MS;
    world.ok(perform(act));
    let left: Vec<_> = world.state.objects_to_delete().map(|(_, bundle)| bundle).collect();
    assert_eq!(left, [bundle("c1")]);
}

#[test]
fn sabotage_delay_increases_immediately_but_decreases_after_delay() {
    let mut world = world();
    for bad in [0, 3 * DAY_MS - 1, limits::ACT_DELAY_MS_MAX + 1] {
        assert_eq!(world.refused(set_delay(bad, false)).code(), Code::InvalidArgument, "{bad}");
    }
    assert_eq!(
        world.ok(set_delay(4 * DAY_MS, true)),
        Outcome::ActDelaySet { delay_ms: 4 * DAY_MS }
    );
    for bad in [DAY_MS - 1, 4 * DAY_MS] {
        let refused = admin(&mut world, "ann", shorten(bad));
        assert_eq!(refused.refusal().map(Refusal::code), Some(Code::InvalidArgument), "{bad}");
    }
    let act = requested_act(&admin(&mut world, "ann", shorten(DAY_MS)));
    admin(&mut world, "bob", decide(act, true));
    world.now_ms += 4 * DAY_MS - 1;
    assert_eq!(world.refused(perform(act)), Refusal::ActNotDue { act });
    world.now_ms += 1;
    world.ok(perform(act));
    let delay = world.state.act_delay();
    assert_eq!((delay.delay_ms, delay.has_floor), (DAY_MS, true), "the floor stays");
    let deleting = approve_deletion(&mut world);
    world.now_ms += DAY_MS;
    world.ok(perform(deleting));
}

/// Each feature level keeps its original behavior, so that coordinators of different versions do
/// not diverge.
#[test]
fn sabotage_delay_floor_applies_to_already_pending_changes() {
    for (level, expected) in [(3, HOUR_MS), (4, DAY_MS)] {
        let mut world = world();
        world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(level) }));
        let act = requested_act(&admin(&mut world, "ann", shorten(HOUR_MS)));
        admin(&mut world, "bob", decide(act, true));
        world.ok(set_delay(4 * DAY_MS, true));
        world.now_ms += 3 * DAY_MS;
        world.ok(perform(act));
        assert_eq!(world.state.act_delay().delay_ms, expected, "level {level}");
    }
}
