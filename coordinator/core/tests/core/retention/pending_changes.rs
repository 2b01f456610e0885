//! Tests that destructive operations, such as deleting a cluster, need a second admin's approval
//! and a delay, and can be canceled until then.

use coordinator_core::{
    Actor, ApplyResult, AuditSender, BundleLocation, ClockJump, Command, DecideChange,
    EndReadLease, Event, FreezeTime, Outcome, PendingChange, PerformChange, RaiseLevel, Refusal,
    Request, RequestChange, SetChangeDelay, State, UserRole, limits,
};
use proto_types::{Code, Level, LogIndex, LogTime, NodeId, Severity};

use crate::scenario::{CoreTestWorld, HOUR_MS, bundle, cluster, lease, nodes, register};

const DAY_MS: u64 = 24 * HOUR_MS;

fn run_as(world: &mut CoreTestWorld, name: &str, role: UserRole, command: Command) -> ApplyResult {
    let actor = Actor::User { name: name.to_owned(), role };
    let sender = Some(AuditSender { actor, certificate: None, via: NodeId::new(1) });
    let request = Request { sender, ..world.request(command) };
    world.apply(&request)
}

fn admin(world: &mut CoreTestWorld, name: &str, command: Command) -> Outcome {
    run_as(world, name, UserRole::Admin, command).outcome
}

fn delete(n: u8) -> Command {
    Command::RequestChange(RequestChange {
        what: PendingChange::DeleteCluster { cluster: cluster(n) },
    })
}

fn shorten(delay_ms: u64) -> Command {
    Command::RequestChange(RequestChange { what: PendingChange::ShortenDelay { delay_ms } })
}

fn decide(change_id: LogIndex, approve: bool) -> Command {
    Command::DecideChange(DecideChange { change_id, approve })
}

fn perform(change_id: LogIndex) -> Command {
    Command::PerformChange(PerformChange { change_id })
}

fn set_delay(delay_ms: u64, floor: bool) -> Command {
    Command::SetChangeDelay(SetChangeDelay { delay_ms, floor })
}

fn requested_id(outcome: &Outcome) -> LogIndex {
    match outcome {
        Outcome::ChangeRequested { change_id } => *change_id,
        other => panic!("{other:?}"),
    }
}

/// Returns a world at feature level 2 with a second cluster.
fn world() -> CoreTestWorld {
    let mut world = CoreTestWorld::with_first_backup();
    world.ok(register(2));
    world.ok(set_delay(3 * DAY_MS, false));
    world
}

/// Requests and approves the deletion of cluster 1, and returns the ID of the pending change.
fn approve_deletion(world: &mut CoreTestWorld) -> LogIndex {
    let change_id = requested_id(&admin(world, "ann", delete(1)));
    let outcome = admin(world, "bob", decide(change_id, true));
    assert!(matches!(outcome, Outcome::ChangeDecided { approved: true, .. }), "{outcome:?}");
    change_id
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
    assert_eq!(limits::CHANGE_DELAY_MS, 3 * DAY_MS);
    for role in [UserRole::Viewer, UserRole::Operator] {
        let refused = run_as(&mut world, "ann", role, delete(1)).outcome;
        assert_eq!(refused, Outcome::Refused(Refusal::SecondAdminNeeded));
    }
    let change_id = requested_id(&admin(&mut world, "ann", delete(1)));
    assert_eq!(requested_id(&admin(&mut world, "bob", delete(1))), change_id, "it waits already");
    let finding = world.state.findings().find(|(key, _)| key.kind == "act-waits").unwrap();
    assert!(finding.1.message.contains("ann asked for the deletion"), "{}", finding.1.message);
    let remedy = format!(
        "if that is wanted, another admin says `strongroom pending approve {change_id}`, and it waits; if not, `strongroom \
         pending cancel {change_id}`"
    );
    world.assert_frozen("act-waits", Severity::Warning, &remedy);
    let own = admin(&mut world, "ann", decide(change_id, true));
    assert_eq!(own, Outcome::Refused(Refusal::SecondAdminNeeded));
    let undue = Refusal::ChangeNotDue { change_id };
    world.now_ms += 30 * DAY_MS;
    assert_eq!(world.refused(perform(change_id)), undue, "not approved, however long");
    let due = LogTime::from_millis(world.now_ms + 3 * DAY_MS);
    let done = Outcome::ChangeDecided { approved: true, due };
    assert_eq!(admin(&mut world, "bob", decide(change_id, true)), done);
    assert_eq!(admin(&mut world, "eve", decide(change_id, true)), done, "again is the same");
    world.now_ms += 3 * DAY_MS - 1;
    assert_eq!(world.refused(perform(change_id)), undue);
    assert_eq!(world.state.changes_due(LogTime::from_millis(world.now_ms)), []);
    world.now_ms += 1;
    assert_eq!(world.state.changes_due(LogTime::from_millis(world.now_ms)), [change_id]);
    assert_eq!(world.ok(perform(change_id)), Outcome::ChangePerformed);
    assert_eq!(world.refused(perform(change_id)).code(), Code::NothingMatches);
}

#[test]
fn sabotage_can_be_canceled_by_any_admin() {
    let mut world = world();
    let change_id = approve_deletion(&mut world);
    world.now_ms += 4 * DAY_MS;
    let cancelled = Outcome::ChangeDecided { approved: false, due: LogTime::ZERO };
    assert_eq!(admin(&mut world, "eve", decide(change_id, false)), cancelled);
    assert_eq!(world.refused(perform(change_id)), Refusal::ChangeUnknown { change_id });
    assert!(world.state.findings().all(|(key, _)| key.kind != "act-waits"));
    assert!(world.state.cluster(&cluster(1)).is_some());
    // A new request restarts the delay.
    let again = approve_deletion(&mut world);
    assert!(again > change_id);
    assert_eq!(world.refused(perform(again)), Refusal::ChangeNotDue { change_id: again });
}

#[test]
fn sabotage_delay_restarts_after_time_freeze() {
    let mut world = world();
    let change_id = approve_deletion(&mut world);
    world.now_ms += 3 * DAY_MS - 1;
    let jump = ClockJump { by_ms: 3_600_000, elapsed_known: true, nodes: nodes(&[1]) };
    world.ok(Command::FreezeTime(FreezeTime { jump }));
    world.now_ms += DAY_MS;
    assert_eq!(world.refused(perform(change_id)), Refusal::TimeFrozen);
    assert_eq!(world.state.changes_due(LogTime::from_millis(world.now_ms)), []);
    world.ok(Command::ConfirmTime(coordinator_core::ConfirmTime));
    assert_eq!(world.refused(perform(change_id)), Refusal::ChangeNotDue { change_id });
    world.now_ms += 3 * DAY_MS;
    world.ok(perform(change_id));
}

#[test]
fn sabotage_is_blocked_by_read_lease() {
    let mut world = world();
    let change_id = approve_deletion(&mut world);
    world.open_read(1, lease(8), 1);
    world.now_ms += 3 * DAY_MS;
    assert_eq!(world.refused(perform(change_id)), Refusal::ChangeBlocked { change_id });
    world.ok(Command::EndReadLease(EndReadLease { lease: lease(8) }));
    world.ok(perform(change_id));
}

#[test]
fn deletion_of_cluster_removes_only_its_data() {
    let mut world = CoreTestWorld::with_first_backup();
    world.add_cluster(2);
    world.ok(set_delay(3 * DAY_MS, false));
    world.commit_first(2);
    world.open(1);
    let other = world.state.backups(&cluster(2)).cloned().collect::<Vec<_>>();
    let change_id = approve_deletion(&mut world);
    world.now_ms += 3 * DAY_MS;
    let applied = world.run(perform(change_id));
    assert_eq!(applied.outcome, Outcome::ChangePerformed);
    assert!(applied.events.iter().any(|event| matches!(event, Event::LeaseEnded { .. })));
    assert!(world.state.cluster(&cluster(1)).is_none());
    assert_eq!(world.state.backups(&cluster(1)).count(), 0);
    assert!(world.state.bundles().all(|(_, row)| row.facts.cluster == cluster(2)));
    assert!(!world.state.is_needed(&bundle("c1")));
    assert_eq!(world.state.backups(&cluster(2)).cloned().collect::<Vec<_>>(), other);
    assert_eq!(world.state.uploads().count(), 0);
    // The agent's certificate is revoked, and the cluster name can be reused.
    assert!(
        world.state.is_certificate_revoked(&coordinator_core::PrincipalId::Agent(cluster(1)), 0)
    );
    world.ok(register(1));
    // The remaining state survives an encoding round trip.
    let bytes = crate::encoding::fixtures::state_bytes(&world.state);
    assert!(coordinator_core::codec::read_state(&mut &bytes[..]).unwrap() == world.state);
}

#[test]
fn deletion_of_cluster_releases_bucket_objects() {
    let mut world = CoreTestWorld::with_first_backup();
    world.ok(crate::backups::bucket::begin(BundleLocation::Bucket));
    world.ok(Command::RecordObjects(coordinator_core::RecordObjects {
        began: world.state.location().began,
        present: vec![bundle("c1")],
        absent: vec![],
        gone: vec![],
    }));
    assert_eq!(world.state.objects_to_delete().count(), 0);
    let change_id = approve_deletion(&mut world);
    world.now_ms += 3 * DAY_MS;
    world.ok(perform(change_id));
    let left: Vec<_> = world.state.objects_to_delete().map(|(_, bundle)| bundle).collect();
    assert_eq!(left, [bundle("c1")]);
}

#[test]
fn sabotage_delay_increases_immediately_but_decreases_after_delay() {
    let mut world = world();
    for bad in [0, 3 * DAY_MS - 1, limits::CHANGE_DELAY_MS_MAX + 1] {
        assert_eq!(world.refused(set_delay(bad, false)).code(), Code::InvalidArgument, "{bad}");
    }
    assert_eq!(
        world.ok(set_delay(4 * DAY_MS, true)),
        Outcome::ChangeDelaySet { delay_ms: 4 * DAY_MS }
    );
    for bad in [DAY_MS - 1, 4 * DAY_MS] {
        let refused = admin(&mut world, "ann", shorten(bad));
        assert_eq!(refused.refusal().map(Refusal::code), Some(Code::InvalidArgument), "{bad}");
    }
    let change_id = requested_id(&admin(&mut world, "ann", shorten(DAY_MS)));
    admin(&mut world, "bob", decide(change_id, true));
    world.now_ms += 4 * DAY_MS - 1;
    assert_eq!(world.refused(perform(change_id)), Refusal::ChangeNotDue { change_id });
    world.now_ms += 1;
    world.ok(perform(change_id));
    let delay = world.state.change_delay();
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
        let change_id = requested_id(&admin(&mut world, "ann", shorten(HOUR_MS)));
        admin(&mut world, "bob", decide(change_id, true));
        world.ok(set_delay(4 * DAY_MS, true));
        world.now_ms += 3 * DAY_MS;
        world.ok(perform(change_id));
        assert_eq!(world.state.change_delay().delay_ms, expected, "level {level}");
    }
}

#[test]
fn deletion_of_unprotected_cluster_is_notified() {
    let mut world = world();
    world.ok(Command::RaiseLevel(coordinator_core::RaiseLevel {
        to: crate::levels::NOTIFICATIONS_LEVEL,
    }));
    let change_id = approve_deletion(&mut world);
    world.ok(crate::notifications::set_receivers(&["a"]));
    world.ok(crate::notifications::record_verdict("no-backup"));
    world.now_ms += 3 * DAY_MS;
    world.ok(perform(change_id));
    let queue = world.state.notifications();
    let (_, last) = queue.events_after(0).last().unwrap();
    assert_eq!(last.change, coordinator_core::NotificationType::ClusterDeleted);
    assert!(last.cluster_name == "c1" && !queue.is_unprotected(&cluster(1)));
}
