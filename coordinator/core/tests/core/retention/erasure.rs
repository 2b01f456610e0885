//! Tests for backup holds and for tracking the key erasure of deleted clusters.

use coordinator_core::{
    AcknowledgeErasure, Actor, AddNode, AuditSender, BundleLocation, ClockJump, Command,
    DecideChange, FreezeTime, HoldBackup, KeysCommand, Outcome, PendingChange, PerformChange,
    RaiseLevel, Refusal, RemoveNode, Request, RequestChange, State, UserRole, limits,
};
use proto_types::{Code, Level, LogIndex, LogTime, NodeId};

use crate::scenario::{CoreTestWorld, HOUR_MS, bundle, cluster, nodes, register, seq};

const DAY_MS: u64 = 24 * HOUR_MS;

fn run_as_admin(world: &mut CoreTestWorld, name: &str, command: Command) -> Outcome {
    let actor = Actor::User { name: name.to_owned(), role: UserRole::Admin };
    let sender = Some(AuditSender { actor, certificate: None, via: NodeId::new(1) });
    let request = Request { sender, ..world.request(command) };
    world.apply(&request).outcome
}

fn hold(world: &CoreTestWorld, sequence: u64, for_ms: u64) -> Command {
    let until = LogTime::from_millis(world.now_ms + for_ms);
    Command::HoldBackup(HoldBackup { cluster: cluster(1), sequence: seq(sequence), until })
}

fn acknowledge(change_id: LogIndex, node: u64) -> Command {
    let command = AcknowledgeErasure { change_id, node: NodeId::new(node) };
    Command::Keys(Box::new(KeysCommand::AcknowledgeErasure(command)))
}

fn request_deletion() -> Command {
    Command::RequestChange(RequestChange {
        what: PendingChange::DeleteCluster { cluster: cluster(1) },
    })
}

/// Returns a world at feature level 3 with two clusters. The first has one backup.
fn world() -> CoreTestWorld {
    let mut world = CoreTestWorld::with_first_backup();
    world.ok(register(2));
    world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(3) }));
    world
}

/// Requests and approves the deletion of the first cluster, and advances time until it is due.
pub(crate) fn make_deletion_due(world: &mut CoreTestWorld) -> LogIndex {
    let Outcome::ChangeRequested { change_id } = run_as_admin(world, "ann", request_deletion())
    else {
        panic!("not requested")
    };
    run_as_admin(world, "bob", Command::DecideChange(DecideChange { change_id, approve: true }));
    world.now_ms += 3 * DAY_MS;
    change_id
}

fn perform(change_id: LogIndex) -> Command {
    Command::PerformChange(PerformChange { change_id })
}

/// Returns a sample of every command for the format fixtures.
pub(crate) fn commands() -> Vec<(&'static str, Command)> {
    let until = LogTime::from_millis(1_800_000_000_000);
    let held = HoldBackup { cluster: cluster(1), sequence: seq(3), until };
    vec![
        ("hold_point", Command::HoldBackup(held)),
        ("keys-erased", acknowledge(LogIndex::new(7), 2)),
    ]
}

/// Returns a state with a hold and the erasure record of a deleted cluster.
pub(crate) fn state() -> State {
    let mut world = world();
    let change_id = make_deletion_due(&mut world);
    world.ok(perform(change_id));
    world.ok(acknowledge(change_id, 2));
    world.add_cluster(2);
    world.commit_first(2);
    let until = LogTime::from_millis(world.now_ms + DAY_MS);
    let held = HoldBackup { cluster: cluster(2), sequence: seq(1), until };
    run_as_admin(&mut world, "ann", Command::HoldBackup(held));
    world.state
}

#[test]
fn hold_only_extends_and_expires_by_log_time() {
    let mut world = world();
    let day = hold(&world, 1, DAY_MS);
    let until = LogTime::from_millis(world.now_ms + DAY_MS);
    assert_eq!(
        run_as_admin(&mut world, "ann", day.clone()),
        Outcome::BackupHeld { until, sequence: seq(0) }
    );
    let shorter = hold(&world, 1, HOUR_MS);
    assert_eq!(
        run_as_admin(&mut world, "bob", shorter),
        Outcome::BackupHeld { until, sequence: seq(0) },
        "a hold cannot be shortened"
    );
    let (_, held) = world.state.holds_of(&cluster(1)).next().unwrap();
    assert_eq!((held.by.as_str(), held.until), ("ann", until));
    let longer = hold(&world, 1, 2 * DAY_MS);
    world.ok(longer);
    let now = |world: &CoreTestWorld| LogTime::from_millis(world.now_ms);
    assert_eq!(world.state.held_until(&cluster(1), now(&world)), Some(until.plus_millis(DAY_MS)));
    world.now_ms += 2 * DAY_MS;
    assert_eq!(world.state.held_until(&cluster(1), now(&world)), None);

    for (sequence, for_ms, code) in [
        (9, DAY_MS, Code::PointNotFound),
        (1, 0, Code::InvalidArgument),
        (1, limits::HOLD_MS_MAX + 1, Code::InvalidArgument),
    ] {
        let command = hold(&world, sequence, for_ms);
        assert_eq!(world.refused(command).code(), code, "{sequence} for {for_ms}");
    }
}

#[test]
fn hold_blocks_new_and_pending_cluster_deletion() {
    let mut world = world();
    let command = hold(&world, 1, 30 * DAY_MS);
    world.ok(command);
    assert_eq!(
        run_as_admin(&mut world, "ann", request_deletion()),
        Outcome::Refused(Refusal::HoldStands)
    );
    world.now_ms += 30 * DAY_MS;
    let change_id = make_deletion_due(&mut world);
    // A hold placed during the delay blocks the deletion, which is not reported as due.
    let command = hold(&world, 1, DAY_MS);
    world.ok(command);
    assert_eq!(world.refused(perform(change_id)), Refusal::HoldStands);
    assert_eq!(world.state.changes_due(LogTime::from_millis(world.now_ms)), []);
    assert!(world.state.cluster(&cluster(1)).is_some());
    // Frozen log time also blocks the deletion.
    let jump = ClockJump { by_ms: 3_600_000, elapsed_known: true, nodes: nodes(&[1]) };
    world.now_ms += DAY_MS - 1;
    world.ok(Command::FreezeTime(FreezeTime { jump }));
    world.now_ms += DAY_MS;
    assert_eq!(world.refused(perform(change_id)), Refusal::TimeFrozen);
    world.ok(Command::ConfirmTime(coordinator_core::ConfirmTime));
    world.now_ms += 3 * DAY_MS;
    assert_eq!(world.state.changes_due(LogTime::from_millis(world.now_ms)), [change_id]);
    world.ok(perform(change_id));
    assert_eq!(world.state.holds_of(&cluster(1)).count(), 0);
}

#[test]
fn erasure_tracks_acknowledgment_from_every_coordinator() {
    let mut world = world();
    world
        .ok(Command::AddNode(AddNode { name: "four".to_owned(), address: "four:7410".to_owned() }));
    let registered = world.state.cluster(&cluster(1)).unwrap().registered;
    let change_id = make_deletion_due(&mut world);
    assert_eq!(world.state.erasures().count(), 0, "nothing is erased before it is due");
    world.ok(perform(change_id));
    let (of, row) = world.state.erasures().next().unwrap();
    assert_eq!((of, row.cluster, row.registered), (change_id, cluster(1), registered));
    assert_eq!((row.requested_by.as_str(), row.approved_by.as_str()), ("ann", "bob"));
    assert_eq!(
        row.nodes.keys().copied().collect::<std::collections::BTreeSet<_>>(),
        nodes(&[1, 2, 3, 4])
    );
    assert!(row.nodes.values().all(Option::is_none), "no node has confirmed yet");

    assert_eq!(world.ok(acknowledge(change_id, 2)), Outcome::KeysNoted { new: true });
    let acknowledged_at = LogTime::from_millis(world.now_ms);
    world.now_ms += 5;
    assert_eq!(world.ok(acknowledge(change_id, 2)), Outcome::KeysNoted { new: false });
    let (_, row) = world.state.erasures().next().unwrap();
    assert_eq!(row.nodes[&NodeId::new(2)], Some(acknowledged_at), "the first confirmation is kept");
    assert_eq!(world.state.unacknowledged_erasures(NodeId::new(2)).count(), 0);
    assert_eq!(world.state.unacknowledged_erasures(NodeId::new(3)).count(), 1);
    assert_eq!(world.refused(acknowledge(change_id, 9)).code(), Code::InvalidArgument);
    let unknown = LogIndex::new(9999);
    assert_eq!(
        world.refused(acknowledge(unknown, 1)),
        Refusal::ChangeUnknown { change_id: unknown }
    );

    // A removed node is no longer awaited, but its removal does not count as an acknowledgment.
    world.ok(Command::RemoveNode(RemoveNode { node: NodeId::new(4) }));
    let (_, row) = world.state.erasures().next().unwrap();
    let silent: Vec<NodeId> = world.state.nodes_pending_erasure(row).collect();
    assert_eq!(silent, [NodeId::new(1), NodeId::new(3)]);
    assert_eq!(row.nodes[&NodeId::new(4)], None);
}

#[test]
fn erasure_tracks_bucket_keys_until_deleted() {
    let mut world = world();
    world.ok(crate::backups::bucket::begin(BundleLocation::Bucket));
    let began = world.state.location().began;
    let record = |present: &[&str], gone: &[&str]| {
        let ids = |labels: &[&str]| labels.iter().map(|label| bundle(label)).collect();
        let present = ids(present);
        let gone: Vec<_> = ids(gone);
        Command::RecordObjects(coordinator_core::RecordObjects {
            began,
            present,
            absent: vec![],
            gone: gone.into_iter().map(|id| (began, id)).collect(),
        })
    };
    world.ok(record(&["c1", "k1", "w1"], &[]));
    let change_id = make_deletion_due(&mut world);
    world.ok(perform(change_id));
    let (_, row) = world.state.erasures().next().unwrap();
    let mut keys = vec![(began, bundle("k1")), (began, bundle("w1"))];
    keys.sort();
    assert_eq!(row.objects, keys, "keys and wraps, and no config bundle");
    let left = |world: &CoreTestWorld| {
        keys.iter().filter(|(generation, id)| world.state.has_object(*generation, id)).count()
    };
    assert_eq!(left(&world), 2);
    world.ok(record(&[], &["k1", "w1"]));
    assert_eq!(left(&world), 0);
}

/// Below the required feature level, a deletion creates no erasure record.
#[test]
fn erasure_is_not_recorded_below_required_level() {
    let mut world = CoreTestWorld::with_first_backup();
    world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(2) }));
    let change_id = make_deletion_due(&mut world);
    world.ok(perform(change_id));
    assert!(world.state.cluster(&cluster(1)).is_none());
    assert_eq!(world.state.erasures().count(), 0);
}
