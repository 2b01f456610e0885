//! Tests bucket storage: how the log determines which objects are announced, kept, deleted and
//! migrated.

use coordinator_core::{
    AnnounceObject, BundleLocation, BundleLocationState, Command, EndUpload, Field, Limit, Outcome,
    RecordHolders, RecordObjects, RecordReadability, RecordSnapshot, Refusal, RetentionRule,
    SetBundleLocation, SnapshotRow, UploadEnd,
};
use proto_types::{BundleId, LeaseId, LogIndex, LogTime, NodeId};

use crate::retention::pruning::{activate_policies, everywhere, numbers, prune};
use crate::scenario::{CommitDraft, CoreTestWorld, bundle, check, lease, nodes};

pub(crate) fn begin(to: BundleLocation) -> Command {
    Command::SetBundleLocation(SetBundleLocation::Begin { to })
}

fn settle(world: &CoreTestWorld) -> Command {
    Command::SetBundleLocation(SetBundleLocation::Settle { began: world.state.location().began })
}

fn announce(lease: LeaseId, label: &str, bytes: u64) -> Command {
    Command::AnnounceObject(AnnounceObject { lease, bundle: bundle(label), bytes })
}

fn report(
    world: &CoreTestWorld,
    present: &[&str],
    absent: &[&str],
    gone: &[(u64, &str)],
) -> Command {
    let of = |labels: &[&str]| labels.iter().map(|label| bundle(label)).collect();
    Command::RecordObjects(RecordObjects {
        began: world.state.location().began,
        present: of(present),
        absent: of(absent),
        gone: gone.iter().map(|(at, label)| (LogIndex::new(*at), bundle(label))).collect(),
    })
}

fn record_holders(world: &CoreTestWorld, node: u64, labels: &[&str]) -> Command {
    Command::RecordHolders(RecordHolders {
        node: NodeId::new(node),
        present: labels.iter().map(|label| bundle(label)).collect(),
        absent: Vec::new(),
        location: world.state.location().changed,
    })
}

/// Announces every bundle of a draft, and marks each as stored only in the bucket.
pub(crate) fn to_bucket(world: &mut CoreTestWorld, lease: LeaseId, draft: &mut CommitDraft) {
    let commit = draft.build();
    let coordinator_core::CommitContent::Changed(content) = commit.content else { unreachable!() };
    for added in content.added {
        let command = AnnounceObject { lease, bundle: added.id, bytes: added.bytes };
        world.ok(Command::AnnounceObject(command));
    }
    for bundle in draft.bundles.values_mut() {
        bundle.in_bucket = true;
        bundle.holders.clear();
    }
}

fn objects_to_delete(world: &CoreTestWorld) -> Vec<(u64, BundleId)> {
    world.state.objects_to_delete().map(|(at, id)| (at.get(), id)).collect()
}

/// Returns a world with backup 1 on the disks and a migration to the bucket in progress.
fn migrating_world() -> CoreTestWorld {
    let mut world = CoreTestWorld::with_first_backup();
    world.ok(begin(BundleLocation::Bucket));
    world
}

const FIRST_BACKUP_BUNDLES: [&str; 4] = ["c1", "k1", "m1", "w1"];

#[test]
fn invariant_b1_bucket_commit_requires_announced_objects_only() {
    let mut world = migrating_world();
    let upload = world.open(1);
    let mut draft = CommitDraft::delta(&world, 1, upload);
    // An object that was not announced is rejected.
    draft.bundle('c').in_bucket = true;
    let refusal = Refusal::ObjectUnknown { bundle: bundle("c2") };
    check(&world, draft.command(), Err(refusal.clone()));
    // So is an object announced with another size. The retry below uses a new upload.
    world.ok(announce(upload, "c2", 1));
    check(&world, draft.command(), Err(refusal));
    world.ok(Command::EndUpload(EndUpload { lease: upload, reason: UploadEnd::Failed }));

    let upload = world.open(1);
    let generation = world.state.upload(&upload).unwrap().index;
    let mut draft = CommitDraft::delta(&world, 1, upload);
    to_bucket(&mut world, upload, &mut draft);
    assert!(world.state.is_announced(generation, &bundle("c2")));
    world.ok(draft.command());
    assert_eq!(world.state.bundle(&bundle("c2")).unwrap().object, Some(generation));
    assert!(!world.state.is_announced(generation, &bundle("c2")), "it is the point's now");
    // The first upload's object for the same bundle is still due for deletion.
    assert_eq!(objects_to_delete(&world).len(), 1);
    // Only the first backup's four bundles block a voter change. Bundles in the bucket need no
    // copies on nodes.
    assert_eq!(world.state.not_durable_on(&nodes(&[7, 8, 9])), 4);
    assert_eq!(world.state.not_in_bucket().count(), 4);
}

#[test]
fn invariant_b2_objects_are_released_only_with_their_upload() {
    let mut world = migrating_world();
    let upload = world.open(1);
    let at = world.state.upload(&upload).unwrap().index;
    let announced = Ok(Outcome::ObjectAnnounced { generation: at });
    world.ok(announce(upload, "c2", 9));
    check(&world, announce(upload, "c2", 9), announced);
    assert_eq!(objects_to_delete(&world), []);
    // A reported deletion is ignored while an upload still holds the object.
    let at = at.get();
    let nothing = Ok(Outcome::ObjectsRecorded { changed: 0, unknown: 1 });
    check(&world, report(&world, &[], &[], &[(at, "c2")]), nothing);
    world.ok(Command::EndUpload(EndUpload { lease: upload, reason: UploadEnd::Abandoned }));
    assert_eq!(objects_to_delete(&world), [(at, bundle("c2"))]);
    check(&world, announce(upload, "c2", 9), Err(Refusal::LeaseGone { lease: upload }));
    // A second upload of the bundle creates another object, which a late deletion of the first does
    // not affect.
    let again = lease(77);
    let epoch = world.epoch(1);
    world.ok(crate::scenario::open_upload(1, epoch, again, crate::scenario::seq(1)));
    world.ok(announce(again, "c2", 9));
    let done = Outcome::ObjectsRecorded { changed: 1, unknown: 0 };
    assert_eq!(world.run(report(&world, &[], &[], &[(at, "c2")])).outcome, done);
    assert_eq!(objects_to_delete(&world), []);
    assert!(world.state.is_announced(world.state.upload(&again).unwrap().index, &bundle("c2")));
}

#[test]
fn uploads_announce_limited_objects_only_in_bucket_mode() {
    let mut world = CoreTestWorld::with_first_backup();
    let upload = world.open(1);
    check(&world, announce(upload, "c2", 9), Err(Refusal::BundlesOnDisks));
    world.ok(begin(BundleLocation::Bucket));
    for n in 0..16 {
        world.ok(announce(upload, &n.to_string(), 9));
    }
    let full = Refusal::LimitReached { limit: Limit::Objects, have: 17, max: 16 };
    check(&world, announce(upload, "more", 9), Err(full));
    check(&world, announce(lease(9), "c2", 9), Err(Refusal::LeaseGone { lease: lease(9) }));
    // An object announced before the migration back to disks can still be committed.
    world.ok(begin(BundleLocation::Disks));
    world.ok(announce(upload, "3", 9));
    check(&world, announce(upload, "other", 9), Err(Refusal::BundlesOnDisks));
}

#[test]
fn bundles_keep_local_copies_until_migration_completes() {
    let mut world = migrating_world();
    let began = world.state.location().began;
    check(
        &world,
        begin(BundleLocation::Bucket),
        Ok(Outcome::BundleLocationSet { began, settled: false }),
    );
    check(&world, settle(&world), Err(Refusal::LocationNotReady { missing: 4 }));
    let other = Command::SetBundleLocation(SetBundleLocation::Settle { began: LogIndex::new(1) });
    check(&world, other, Err(Refusal::LocationChanged));
    // Reports for another migration or an unknown bundle are ignored.
    let mut stale = RecordObjects {
        began: LogIndex::new(1),
        present: vec![bundle("c1")],
        absent: vec![],
        gone: vec![],
    };
    let nothing = Ok(Outcome::ObjectsRecorded { changed: 0, unknown: 1 });
    check(&world, Command::RecordObjects(stale.clone()), nothing.clone());
    stale = RecordObjects { began, present: vec![bundle("nowhere")], ..stale };
    check(&world, Command::RecordObjects(stale), nothing);
    world.ok(report(&world, &FIRST_BACKUP_BUNDLES[..3], &[], &[]));
    assert!(!FIRST_BACKUP_BUNDLES.iter().any(|label| world.state.is_released(&bundle(label))));
    check(&world, settle(&world), Err(Refusal::LocationNotReady { missing: 1 }));
    world.ok(report(&world, &FIRST_BACKUP_BUNDLES, &[], &[]));
    let copies = world.state.location().copies;
    assert_eq!((copies, world.state.bundle(&bundle("m1")).unwrap().object), (began, Some(began)));
    let late = record_holders(&world, 4, &FIRST_BACKUP_BUNDLES);
    world.ok(settle(&world));
    for label in FIRST_BACKUP_BUNDLES {
        assert!(world.state.is_released(&bundle(label)));
        assert_eq!(world.state.bundle(&bundle(label)).unwrap().holders, nodes(&[]));
    }
    // No node needs a copy, and holder reports are ignored.
    assert_eq!(world.state.missing_on(NodeId::new(1)), []);
    assert_eq!(world.state.under_replicated(&nodes(&[1, 2, 3])), []);
    for command in [late.clone(), record_holders(&world, 1, &FIRST_BACKUP_BUNDLES)] {
        world.ok(command);
        assert_eq!(world.state.bundle(&bundle("c1")).unwrap().holders, nodes(&[]));
    }
    // A stale report is ignored even after the migration back starts. A fresh report is accepted.
    world.ok(begin(BundleLocation::Disks));
    world.ok(late);
    assert_eq!(world.state.bundle(&bundle("c1")).unwrap().holders, nodes(&[]));
    world.ok(record_holders(&world, 1, &FIRST_BACKUP_BUNDLES));
    assert_eq!(world.state.bundle(&bundle("c1")).unwrap().holders, nodes(&[1]));
}

#[test]
fn bundles_leave_the_bucket_only_after_reaching_quorum() {
    let mut world = migrating_world();
    let copies = world.state.location().copies.get();
    world.ok(report(&world, &FIRST_BACKUP_BUNDLES, &[], &[]));
    world.ok(settle(&world));
    let upload = world.open(1);
    let generation = world.state.upload(&upload).unwrap().index.get();
    let mut draft = CommitDraft::delta(&world, 1, upload);
    to_bucket(&mut world, upload, &mut draft);
    world.ok(draft.command());
    let second = ["c2", "k1", "m2", "w1"];

    world.ok(begin(BundleLocation::Disks));
    assert_eq!(world.state.missing_on(NodeId::new(1)).len(), world.state.bundles().count());
    let all: Vec<&str> = ["c1", "c2", "k1", "k2", "m1", "m2", "w1", "w2"]
        .into_iter()
        .filter(|label| world.state.bundle(&bundle(label)).is_some())
        .collect();
    world.ok(record_holders(&world, 1, &all));
    let missing = all.len() as u64;
    check(&world, settle(&world), Err(Refusal::LocationNotReady { missing }));
    // During the migration, a backup in the bucket is still durable.
    world.commit_unchanged(1);
    world.ok(record_holders(&world, 2, &all));
    world.ok(settle(&world));
    let expect: Vec<(u64, BundleId)> = {
        let own = |label: &&&str| second.contains(label) && label.ends_with('2');
        let mut expect: Vec<_> = all
            .iter()
            .map(|label| {
                (
                    if own(&label) || !FIRST_BACKUP_BUNDLES.contains(label) {
                        generation
                    } else {
                        copies
                    },
                    bundle(label),
                )
            })
            .collect();
        expect.sort();
        expect
    };
    assert_eq!(objects_to_delete(&world), expect);
    assert!(world.state.bundles().all(|(_, row)| row.object.is_none()));
    assert_eq!(world.state.not_durable_on(&nodes(&[1, 2, 3])), 0);
    // A second migration to the bucket uses new object names.
    world.ok(begin(BundleLocation::Bucket));
    world.ok(report(&world, &all, &[], &[]));
    assert!(world.state.bundle(&bundle("c1")).unwrap().object.unwrap().get() > generation);
    assert_eq!(objects_to_delete(&world), expect);
}

#[test]
fn stragglers_committed_after_migration_are_also_migrated() {
    // Upload to the disks before the migration, and commit after it completes.
    let mut world = CoreTestWorld::with_first_backup();
    let upload = world.open(1);
    let draft = CommitDraft::delta(&world, 1, upload);
    world.ok(begin(BundleLocation::Bucket));
    world.ok(report(&world, &FIRST_BACKUP_BUNDLES, &[], &[]));
    world.ok(settle(&world));
    world.ok(draft.command());
    assert_eq!(world.state.bundle(&bundle("c2")).unwrap().holders, nodes(&[1, 2, 3]));
    assert!(!world.state.is_released(&bundle("c2")));
    world.ok(report(&world, &["c2", "m2"], &[], &[]));
    assert!(world.state.is_released(&bundle("c2")));
    assert_eq!(world.state.bundle(&bundle("c2")).unwrap().holders, nodes(&[]));

    // Repeat in the opposite direction.
    let upload = world.open(1);
    let mut draft = CommitDraft::delta(&world, 1, upload);
    to_bucket(&mut world, upload, &mut draft);
    world.ok(begin(BundleLocation::Disks));
    for node in [1, 2] {
        world.ok(record_holders(&world, node, &["c1", "c2", "k1", "m1", "m2", "w1"]));
    }
    world.ok(settle(&world));
    let before = objects_to_delete(&world);
    world.ok(draft.command());
    assert!(world.state.is_left_in_bucket());
    check(&world, settle(&world), Err(Refusal::LocationNotReady { missing: 2 }));
    for node in [1, 2] {
        world.ok(record_holders(&world, node, &["c3", "m3"]));
    }
    world.ok(settle(&world));
    assert!(!world.state.is_left_in_bucket());
    assert_eq!(objects_to_delete(&world).len(), before.len() + 2);
}

#[test]
fn copies_never_recorded_are_deleted_when_migration_reverses() {
    let mut world = migrating_world();
    let copies = world.state.location().copies.get();
    // The leader copied bundles and crashed before recording them. An admin then reverses the
    // migration.
    world.ok(begin(BundleLocation::Disks));
    world.ok(settle(&world));
    let mut expect: Vec<_> =
        FIRST_BACKUP_BUNDLES.iter().map(|label| (copies, bundle(label))).collect();
    expect.sort();
    assert_eq!(objects_to_delete(&world), expect);
}

#[test]
fn an_object_loss_makes_nodes_fetch_the_bundle() {
    let mut world = migrating_world();
    world.ok(report(&world, &FIRST_BACKUP_BUNDLES, &[], &[]));
    world.ok(settle(&world));
    world.ok(report(&world, &[], &["c1"], &[]));
    assert!(!world.state.is_released(&bundle("c1")));
    assert_eq!(world.state.missing_on(NodeId::new(1)).len(), 1);
    let both = report(&world, &["c1"], &["c1"], &[]);
    check(&world, both, Err(Refusal::InvalidField { field: Field::Holders }));
    // A node that still has the file can report it, and the leader copies it again.
    world.ok(record_holders(&world, 2, &["c1", "k1"]));
    assert_eq!(world.state.bundle(&bundle("c1")).unwrap().holders, nodes(&[2]));
    assert_eq!(world.state.bundle(&bundle("k1")).unwrap().holders, nodes(&[]));
    world.ok(report(&world, &["c1"], &[], &[]));
    assert!(world.state.is_released(&bundle("c1")));
}

#[test]
fn location_defaults_to_disks() {
    let world = CoreTestWorld::new();
    assert_eq!(*world.state.location(), BundleLocationState::default());
    assert!(world.state.location().settled);
    let mut empty = CoreTestWorld::empty();
    assert_eq!(empty.refused(begin(BundleLocation::Bucket)), Refusal::FleetMissing);
}

pub(crate) fn snapshot(due: u64, problem: &str) -> SnapshotRow {
    SnapshotRow {
        due: LogTime::from_millis(due),
        ended: LogTime::ZERO,
        target: "s3://backups/fleet".to_owned(),
        name: format!("fleet-77-3-{due}.snapshot"),
        index: LogIndex::new(77),
        term: 3,
        bytes: 1234,
        took_ms: 56,
        sha256: problem.is_empty().then_some([7; 32]),
        problem: problem.to_owned(),
    }
}

pub(crate) fn record_snapshot(snapshot: SnapshotRow) -> Command {
    Command::RecordSnapshot(Box::new(RecordSnapshot { snapshot }))
}

#[test]
fn the_latest_and_latest_good_snapshots_are_tracked() {
    let mut world = CoreTestWorld::new();
    let recorded = |recorded| Outcome::SnapshotRecorded { recorded };
    assert_eq!(world.ok(record_snapshot(snapshot(10, ""))), recorded(true));
    world.now_ms += 5;
    assert_eq!(world.ok(record_snapshot(snapshot(20, "the bucket is gone"))), recorded(true));
    let ended = |row: Option<&SnapshotRow>| row.unwrap().ended.as_millis();
    assert_eq!(ended(world.state.last_good_snapshot()), 1_000_000);
    assert_eq!(ended(world.state.last_snapshot()), 1_000_005);
    assert_eq!(world.state.last_snapshot().unwrap().problem, "the bucket is gone");
    // A leader repeats a snapshot that another leader has already recorded.
    assert_eq!(world.ok(record_snapshot(snapshot(10, ""))), recorded(false));
    assert_eq!(world.state.last_good_snapshot().unwrap().due.as_millis(), 10);
    // A successful retry replaces the failure, and a later failure does not replace the success.
    assert_eq!(world.ok(record_snapshot(snapshot(20, ""))), recorded(true));
    assert_eq!(world.ok(record_snapshot(snapshot(20, "why"))), recorded(false));
    assert_eq!(world.state.last_good_snapshot().unwrap().due.as_millis(), 20);
    for bad in [
        SnapshotRow { problem: "x".repeat(601), ..snapshot(30, "x") },
        SnapshotRow { name: "a\nb".to_owned(), ..snapshot(30, "") },
        SnapshotRow { sha256: None, ..snapshot(30, "") },
        SnapshotRow { sha256: Some([1; 32]), ..snapshot(30, "bad") },
    ] {
        let invalid = Refusal::InvalidField { field: Field::Snapshot };
        check(&world, record_snapshot(bad), Err(invalid));
    }
}

pub(crate) fn readability(unreadable: &[&str], readable: &[&str]) -> Command {
    let of = |labels: &[&str]| labels.iter().map(|label| bundle(label)).collect();
    Command::RecordReadability(RecordReadability {
        unreadable: of(unreadable),
        readable: of(readable),
    })
}

#[test]
fn invariant_b5_unreadable_backup_is_not_reused_and_displaces_none() {
    let mut world = migrating_world();
    world.ok(report(&world, &FIRST_BACKUP_BUNDLES, &[], &[]));
    world.ok(settle(&world));
    activate_policies(&mut world, everywhere(&[(RetentionRule::Within, 1)]));
    world.now_ms += 10_000;
    let upload = world.open(1);
    let mut draft = CommitDraft::delta(&world, 1, upload);
    to_bucket(&mut world, upload, &mut draft);
    world.ok(draft.command());
    let absent = |world: &CoreTestWorld| world.state.absent_of(world.head(1).unwrap());

    world.ok(readability(&["c2"], &[]));
    assert_eq!(absent(&world), 1);
    let refusal = world.refused(CommitDraft::unchanged(&world, 1).command());
    assert!(matches!(refusal, Refusal::BundleNotDurable { .. }), "{refusal:?}");
    prune(&mut world);
    assert_eq!(numbers(&world), [1, 2]);
    assert_eq!(objects_to_delete(&world), []);
    let stored = crate::encoding::fixtures::state_bytes(&world.state);
    assert!(coordinator_core::codec::read_state(&mut &stored[..]).unwrap() == world.state);

    world.ok(readability(&[], &["c2"]));
    assert_eq!(absent(&world), 0);
    prune(&mut world);
    assert_eq!(numbers(&world), [2]);
}

#[test]
fn disk_copies_keep_a_backup_readable_during_migration() {
    let mut world = migrating_world();
    world.ok(report(&world, &FIRST_BACKUP_BUNDLES, &[], &[]));
    world.ok(readability(&["c1"], &[]));
    assert!(world.state.bundle(&bundle("c1")).unwrap().depends_on_disks());
    assert_eq!(world.state.absent_of(world.head(1).unwrap()), 0);
    world.commit_unchanged(1);
}
