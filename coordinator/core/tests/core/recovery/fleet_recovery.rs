//! Tests recovering a fleet from its fleet record, with the bundles left in the bucket.

use std::collections::BTreeSet;

use coordinator_core::finding_kinds::{ACCESS_UNREVIEWED, RESTORED};
use coordinator_core::{
    AcquireEpoch, AnnounceObject, BundleLocation, CatalogMerge, CatalogRecord, Command, Field,
    FindingHandle, FindingScope, FleetRecord, Outcome, RECOVERY_LEVEL, RaiseLevel, RecordExtent,
    Refusal, RegisterCluster, RetentionRule, State, limits,
};
use proto_types::{BundleId, LogIndex};

use crate::access::grants::assert_round_trip;
use crate::recovery::catalog::BucketFleet;
use crate::recovery::restore::{finish, finish_claimed, ready};
use crate::retention::pruning::{activate_policies, everywhere, prune};
use crate::scenario::{
    CoreTestWorld, bundle, cluster, instance, register_cluster, seq, signing_key,
};

fn record_of(state: &State) -> FleetRecord {
    FleetRecord::of(state, 1, state.log_time(), Vec::new()).unwrap()
}

fn merged(fleet: &BucketFleet, record: &FleetRecord) -> State {
    let merge = CatalogMerge::of_fleet_record(record, fleet.records.clone());
    let (state, _) = merge.apply(&fleet.headers, false);
    assert_round_trip(&state);
    state
}

/// Returns an empty fleet that has received the state that the bucket describes.
fn receiving(fleet: &BucketFleet) -> CoreTestWorld {
    let (mut world, _) = ready(&merged(fleet, &record_of(&fleet.world.state)), &[1, 2, 3]);
    world.ok(Command::RaiseLevel(RaiseLevel { to: RECOVERY_LEVEL }));
    world
}

#[test]
fn recovery_keeps_old_names_and_never_reuses_them() {
    let fleet = BucketFleet::new();
    let mut world = receiving(&fleet);
    assert_eq!(world.ok(finish_claimed(3, true)), Outcome::Restored { generation: 3 });
    assert_eq!(world.state.location().to, BundleLocation::Bucket);
    assert!(world.state.location().copies.get() > 3_000_000_000_000);
    for (id, row) in fleet.world.state.bundles() {
        assert_eq!(world.state.bundle(id).unwrap().object, row.object);
    }
    assert!(FindingHandle::of_fleet(&ACCESS_UNREVIEWED).open_finding(&world.state).is_some());
    assert!(world.state.restored_snapshot_time().is_some());

    world.ok(Command::AcquireEpoch(AcquireEpoch { cluster: cluster(1), instance: instance(9) }));
    let lease = world.open(1);
    let index = world.state.upload(&lease).unwrap().index;
    let generation = LogIndex::new(3_000_000_000_000 + index.get());
    let announce = AnnounceObject { lease, bundle: bundle("new"), bytes: 9 };
    assert_eq!(
        world.ok(Command::AnnounceObject(announce)),
        Outcome::ObjectAnnounced { generation }
    );
    assert_round_trip(&world.state);

    // A new agent ends the upload, which releases its object even before the review.
    world.ok(Command::AcquireEpoch(AcquireEpoch { cluster: cluster(1), instance: instance(10) }));
    assert_eq!(world.state.objects_to_delete().collect::<Vec<_>>(), [(generation, bundle("new"))]);
}

#[test]
fn earlier_objects_stay_until_the_finding_is_cleared() {
    let mut fleet = BucketFleet::new();
    (0..3).for_each(|_| _ = fleet.repack());
    activate_policies(&mut fleet.world, everywhere(&[(RetentionRule::Daily, 1)]));
    assert_eq!(prune(&mut fleet.world), 3);
    fleet.write_full_record();
    let released: BTreeSet<BundleId> = fleet.to_delete().into_iter().collect();
    assert!(!released.is_empty());

    let mut world = receiving(&fleet);
    world.ok(finish_claimed(1, true));
    assert_eq!(world.state.objects_to_delete().count(), 0);
    world.ok(FindingHandle::new(&RESTORED, FindingScope::Fleet, 1).clear());
    let due: BTreeSet<BundleId> = world.state.objects_to_delete().map(|(_, id)| id).collect();
    assert_eq!(due, released);
}

#[test]
fn claimed_generation_must_be_new_and_in_range() {
    let mut world = receiving(&BucketFleet::new());
    for generation in [0, limits::CLAIMED_GENERATION_MAX + 1] {
        let refusal = world.refused(finish_claimed(generation, true));
        assert_eq!(refusal, Refusal::InvalidField { field: Field::Snapshot });
    }
    world.ok(finish_claimed(2, false));
    assert_eq!(world.state.location().to, BundleLocation::Disks);
    assert_eq!(world.ok(finish_claimed(0, false)), Outcome::Restored { generation: 2 }, "a retry");
}

#[test]
fn invariant_b7_only_the_newest_claims_owner_is_current() {
    let fleet = BucketFleet::new();
    let (mut claimed, mut unclaimed) = (receiving(&fleet), receiving(&fleet));
    claimed.ok(finish_claimed(1, true));
    unclaimed.ok(finish());
    let verdicts = |state: &State| [0, 1, 2].map(|claim| state.is_superseded_by(claim));
    assert_eq!(verdicts(&fleet.world.state), [false, true, true]);
    assert_eq!(verdicts(&claimed.state), [false, false, true]);
    assert_eq!(verdicts(&unclaimed.state), [false, true, true]);
}

#[test]
fn invariant_k3_replaced_key_cannot_add_complete_backups() {
    let mut fleet = BucketFleet::new();
    let mut genuine = fleet.world.clone();
    genuine.ok(crate::access::keys::begin(&genuine, 1, 1, &signing_key(9)));
    // The thief of the replaced key continues the old history in the bucket.
    fleet.repack();
    fleet.write_full_record();
    let state = merged(&fleet, &record_of(&genuine.state));
    assert_eq!(state.backups(&cluster(1)).count(), 2);
    assert_eq!(state.newest_complete_backup(&cluster(1)).unwrap().sequence, seq(1));
    let key = |state: &State| state.cluster(&cluster(1)).unwrap().signing_key;
    assert_eq!(key(&state), key(&genuine.state));
}

#[test]
fn unsigned_record_cannot_take_a_clusters_name() {
    let mut fleet = BucketFleet::new();
    let name = fleet.world.state.cluster(&cluster(1)).unwrap().name.clone();
    let mut forger = CoreTestWorld::empty();
    forger.now_ms = fleet.world.now_ms + 60_000;
    forger.ok(crate::scenario::init_fleet());
    forger.ok(Command::RegisterCluster(RegisterCluster {
        name: name.clone(),
        ..register_cluster(2)
    }));
    let index = LogIndex::new(99);
    fleet.records.extend(CatalogRecord::of(&forger.state, index, &cluster(2), RecordExtent::Full));
    let state = merged(&fleet, &record_of(&fleet.world.state));
    assert_eq!(state.clusters().count(), 2);
    assert_eq!(state.cluster_named(&name).unwrap().id, cluster(1));
}
