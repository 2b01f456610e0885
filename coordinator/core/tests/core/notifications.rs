//! Tests for the queue of notification events.

use coordinator_core::{
    ClearFinding, Command, FindingKey, FindingScope, NotificationQueue, NotificationType,
    ObservedVerdict, RaiseFinding, RaiseLevel, RecordDelivery, RecordVerdicts, SetReceivers,
};
use proto_types::Severity;

use crate::encoding::fixtures::{round_trip, state_bytes};
use crate::levels::NOTIFICATIONS_LEVEL;
use crate::recovery::restore::{begin, finish, restored, send};
use crate::scenario::{CoreTestWorld, cluster, init_fleet, lease, nodes};

pub(crate) fn set_receivers(names: &[&str]) -> Command {
    let names = names.iter().map(|name| (*name).to_owned()).collect();
    Command::SetReceivers(SetReceivers { names, unprotected: vec![cluster(2)] })
}

pub(crate) fn record_verdict(reason: &str) -> Command {
    let (reason, message, remedy) = (reason.to_owned(), "m".to_owned(), "r".to_owned());
    let verdicts =
        vec![ObservedVerdict { cluster: cluster(1), reason, message, remedy, reasons: Vec::new() }];
    Command::RecordVerdicts(RecordVerdicts { verdicts })
}

pub(crate) fn record_delivery(receiver: &str, delivered: u64, sending: u64) -> Command {
    Command::RecordDelivery(RecordDelivery { receiver: receiver.to_owned(), delivered, sending })
}

fn open_finding(world: &mut CoreTestWorld) -> FindingKey {
    let scope = FindingScope::Cluster(cluster(1));
    let key = FindingKey { scope, kind: "a".to_owned(), subject: String::new(), loss: 0 };
    for message in ["first", "only the text changes"] {
        world.ok(Command::RaiseFinding(RaiseFinding {
            key: key.clone(),
            severity: Severity::Warning,
            message: message.to_owned(),
            remedy: "fix it".to_owned(),
            held: Vec::new(),
            loss: None,
        }));
    }
    key
}

fn open_and_clear_finding(world: &mut CoreTestWorld) {
    let key = open_finding(world);
    world.ok(Command::ClearFinding(ClearFinding { key }));
}

fn queued(world: &CoreTestWorld) -> Vec<(u64, NotificationType)> {
    let events = world.state.notifications().events_after(0);
    events.map(|(number, event)| (number, event.change)).collect()
}

#[test]
fn events_stay_until_every_receiver_has_them() {
    let mut world = CoreTestWorld::new();
    world.ok(Command::RaiseLevel(RaiseLevel { to: NOTIFICATIONS_LEVEL }));
    open_and_clear_finding(&mut world);
    assert_eq!(world.state.notifications(), &NotificationQueue::default());

    world.ok(set_receivers(&["a", "b"]));
    open_and_clear_finding(&mut world);
    world.ok(record_delivery("a", 0, 2));
    let sending = world.state.notifications().progress("a");
    world.ok(record_verdict("no-backup"));
    world.ok(record_verdict("rpo-missed"));
    let all = [
        (1, NotificationType::FindingOpened),
        (2, NotificationType::FindingCleared),
        (3, NotificationType::ClusterUnprotected),
    ];
    assert_eq!(queued(&world), all);
    assert!(round_trip(&world.state) == world.state);

    // Another leader cannot change a message that may already have been sent.
    world.now_ms += 10;
    world.ok(record_delivery("a", 0, 3));
    assert_eq!(world.state.notifications().progress("a"), sending);
    world.refused(record_delivery("a", 4, 4));
    world.refused(record_delivery("c", 1, 1));
    world.ok(record_delivery("a", 2, 2));
    assert_eq!(queued(&world), all);

    world.ok(set_receivers(&["a", "c"]));
    assert_eq!(queued(&world), all[2..], "c gets only later events");
    world.ok(record_delivery("a", 3, 3));
    world.ok(record_verdict(""));
    assert_eq!(queued(&world), [(4, NotificationType::ClusterProtected)]);
    world.ok(set_receivers(&[]));
    assert_eq!(world.state.notifications(), &NotificationQueue::default());
}

#[test]
fn restore_notifies_of_itself_but_replays_nothing() {
    let (mut old, mut new) = (CoreTestWorld::new(), CoreTestWorld::empty());
    new.voters = nodes(&[10, 11, 12]);
    new.ok(init_fleet());
    for (world, receiver) in [(&mut old, "old"), (&mut new, "new")] {
        world.ok(Command::RaiseLevel(RaiseLevel { to: NOTIFICATIONS_LEVEL }));
        world.ok(set_receivers(&[receiver]));
    }
    let key = open_finding(&mut old);
    new.now_ms = old.now_ms + 1000;
    let bytes = state_bytes(&old.state);
    new.ok(begin(lease(7), &bytes, &[1, 2, 3]));
    send(&mut new, &bytes);
    new.ok(finish());
    assert!(new.state.findings().any(|(open, _)| *open == key));
    let queue = new.state.notifications();
    let kinds: Vec<&str> = queue.events_after(0).map(|(_, it)| it.key.kind.as_str()).collect();
    assert!(kinds.contains(&"restored") && !kinds.contains(&"a"), "{kinds:?}");
    assert!(queue.receivers().eq(["new"]));
}

#[test]
fn receivers_recorded_after_a_restore_learn_of_it() {
    let mut world = restored(&CoreTestWorld::new().state, &[1, 2, 3]);
    world.ok(Command::RaiseLevel(RaiseLevel { to: NOTIFICATIONS_LEVEL }));
    let (names, unprotected) = (vec!["a".to_owned()], vec![cluster(1)]);
    world.ok(Command::SetReceivers(SetReceivers { names, unprotected }));
    world.ok(set_receivers(&["a", "b"]));
    world.ok(record_verdict("no-backup"));
    let events = world.state.notifications().events_after(0);
    let kinds: Vec<&str> = events.map(|(_, it)| it.key.kind.as_str()).collect();
    assert_eq!(kinds, ["restored", "no-backup"]);
}

#[test]
fn enrolling_a_revoked_cluster_again_reopens_its_findings() {
    use coordinator_core::{
        CreateEnrollToken, EnrollGrant, PrincipalId, RedeemEnrollToken, RevokeParty,
    };
    let mut world = CoreTestWorld::new();
    world.ok(Command::RaiseLevel(RaiseLevel { to: proto_types::Level::RUNNING }));
    world.ok(crate::encoding::fixtures::set_authority());
    open_finding(&mut world);
    world.ok(set_receivers(&["a"]));
    let row = world.state.cluster(&cluster(1)).unwrap().clone();
    world.ok(Command::RevokeParty(RevokeParty { party: PrincipalId::Agent(row.id) }));
    let grant =
        EnrollGrant::Cluster { cluster: row.id, name: row.name, labels: row.labels, again: true };
    let token = CreateEnrollToken { token: [1; 32], grant, count: 1, ttl_ms: 3_600_000 };
    world.ok(Command::CreateEnrollToken(Box::new(token)));
    assert_eq!(queued(&world), []);
    world.ok(Command::RedeemEnrollToken(Box::new(RedeemEnrollToken {
        token: [1; 32],
        key: [2; 32],
        name: String::new(),
        candidate: cluster(9),
        signing_key: row.signing_key,
        kube_system_uid: None,
        ends: world.state.log_time().plus_millis(3_600_000),
    })));
    assert_eq!(queued(&world), [(1, NotificationType::FindingOpened)]);
}
