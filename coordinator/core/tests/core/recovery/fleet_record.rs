//! Tests the fleet record, from which a fleet is recovered without a snapshot, and the names of claims.

use coordinator_core::{
    Command, EnrollGrant, FleetRecord, FleetRecordName, PrincipalId, RECOVERY_LEVEL, RaiseLevel,
    RecordExtent, RecordName, RecordedMember, RetentionRule, UserRole, claim_name, newest_claim,
};
use proto_types::{LogIndex, LogTime, NodeId};

use crate::access::enrollment::{self, create, redeem_as_user, revoke};
use crate::retention::pruning::{activate_policies, everywhere};
use crate::scenario::{CoreTestWorld, cluster, seq, signing_key};

fn bob() -> PrincipalId {
    PrincipalId::User("bob".to_owned())
}

/// Returns a fleet with a CA, the user bob, and one backup of cluster 1.
fn world() -> CoreTestWorld {
    let mut world = enrollment::world();
    world.ok(Command::RaiseLevel(RaiseLevel { to: RECOVERY_LEVEL }));
    let (name, role) = ("bob".to_owned(), UserRole::Viewer);
    world.ok(create(2, EnrollGrant::User { name, role, again: false }));
    world.ok(redeem_as_user(2, [8; 32]));
    world.commit_first(1);
    world
}

/// Returns the world's record after encoding and decoding it.
fn record(world: &CoreTestWorld) -> FleetRecord {
    let (name, address) = ("one".to_owned(), "one.example:7401".to_owned());
    let members = vec![RecordedMember { id: NodeId::new(1), name, address }];
    let record = FleetRecord::of(&world.state, 7, LogTime::from_millis(5), members).unwrap();
    let decoded = FleetRecord::decode(record.name().to_string().parse().unwrap(), &record.encode());
    assert_eq!(decoded.unwrap(), record);
    record
}

#[test]
fn record_has_revocations_and_policies_but_no_backups() {
    let mut world = world();
    activate_policies(
        &mut world,
        everywhere(&[(RetentionRule::Last, 3), (RetentionRule::Within, 1)]),
    );
    world.ok(revoke(bob()));
    let record = record(&world);
    let state = record.state();
    assert!(state.is_certificate_revoked(&bob(), 1));
    assert!(state.authority().is_some() && state.policies().is_some());
    assert_eq!(state.policies(), world.state.policies());
    assert_eq!((state.backups(&cluster(1)).count(), state.bundles().count()), (0, 0));
    assert_eq!(state.cluster(&cluster(1)).unwrap().sequence_floor, seq(1));
}

#[test]
fn truncated_or_misnamed_record_is_refused() {
    let record = record(&world());
    let (name, bytes) = (record.name(), record.encode());
    assert!(FleetRecord::decode(name, &bytes[..bytes.len() / 2]).is_err());
    assert!(FleetRecord::decode(name, &[]).is_err());
    assert!(FleetRecord::decode(FleetRecordName { generation: 1, ..name }, &bytes).is_err());
}

#[test]
fn revocation_outdates_the_record_but_a_backup_does_not() {
    let mut world = world();
    let record = record(&world);
    world.commit_delta(1);
    assert!(record.is_current(&world.state));
    world.ok(revoke(bob()));
    assert!(!record.is_current(&world.state));
    assert!(record.changes_missing_from(&world.state).is_empty());
}

#[test]
fn rollback_is_reported_until_the_revocation_is_repeated() {
    let mut world = world();
    let mut rolled_back = world.clone();
    world.ok(revoke(bob()));
    let record = record(&world);
    assert_eq!(record.changes_missing_from(&rolled_back.state).len(), 1);
    assert_eq!(record.changes_missing_from(&enrollment::world().state).len(), 1, "before bob");
    rolled_back.ok(revoke(bob()));
    assert!(record.changes_missing_from(&rolled_back.state).is_empty());
}

#[test]
fn cluster_needs_a_full_record_and_its_newest_backup() {
    let mut world = world();
    world.commit_delta(1);
    world.add_cluster(2);
    let record = record(&world);
    let name = |head, extent| RecordName {
        cluster: cluster(1),
        head: seq(head),
        generation: 0,
        index: LogIndex::new(9),
        extent,
    };
    let (full, head) = (RecordExtent::Full, RecordExtent::Head);
    for (names, incomplete) in [
        (vec![], 1),
        (vec![name(2, head)], 1),
        (vec![name(1, full)], 1),
        (vec![name(1, full), name(2, head)], 0),
        (vec![name(3, full)], 0),
    ] {
        assert_eq!(record.incomplete_clusters(&names).len(), incomplete, "{names:?}");
    }
}

#[test]
fn only_existing_backups_of_a_replaced_key_are_listed() {
    let mut world = world();
    let genuine = world.head(1).unwrap().clone();
    world.ok(crate::access::keys::begin(&world, 1, 1, &signing_key(9)));
    let record = record(&world);
    assert!(record.lists_backup(&genuine));
    let mut replayed = genuine;
    replayed.sequence = seq(2);
    assert!(!record.lists_backup(&replayed));
}

#[test]
fn names_sort_by_number_and_other_objects_are_ignored() {
    let parse = |text: &str| text.parse::<FleetRecordName>().ok();
    let names = ["catalog/fleet/0-9", "catalog/fleet/0-10", "catalog/fleet/1-1"].map(parse);
    assert!(names[0].is_some() && names.is_sorted());
    for other in ["catalog/fleet/0-09", "catalog/fleet/1", "catalog/access/0-1", "0-1"] {
        assert_eq!(parse(other), None, "{other}");
    }
    let tenth = claim_name(10);
    assert_eq!(newest_claim(["generations/9", &*tenth, "generations/011", "other/12"]), 10);
    assert_eq!(newest_claim(["generations/notes.txt"]), 0);
}
