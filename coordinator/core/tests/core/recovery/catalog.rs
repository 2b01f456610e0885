//! Tests merging the bucket catalog (an index of backups in the object store) into a coordinator
//! snapshot, and that pruned objects stay in the bucket while such a snapshot needs them.

use std::collections::BTreeMap;

use coordinator_core::finding_kinds::RESTORED;
use coordinator_core::{
    AcquireEpoch, BucketInventory, BundleLocation, CATALOG_LEVEL, CatalogListing, CatalogMerge,
    CatalogRecord, Command, CommitContent, FindingHandle, FindingScope, FleetRecord, HoldBackup,
    Outcome, PendingChange, RECOVERY_LEVEL, RaiseLevel, RecordExtent, RecordName, RecoveredCluster,
    RegisterCluster, RequestChange, RetentionRule, SetBundleLocation, SnapshotRow, State,
    UnknownBackups,
};
use proto_types::{BundleId, Level, LogIndex, LogTime, SignedHeader};

use crate::access::keys::{edited_wraps, replace};
use crate::backups::bucket::{begin, record_snapshot, snapshot, to_bucket};
use crate::encoding::fixtures::round_trip;
use crate::retention::pruning::{activate_policies, admin, approve_and_perform, everywhere, prune};
use crate::scenario::{
    CommitDraft, CoreTestWorld, bundle, cluster, init_fleet, instance, public_key,
    register_cluster, seq, signing_key,
};

/// A fleet whose bundles are in a bucket.
pub(crate) struct BucketFleet {
    pub(crate) world: CoreTestWorld,
    pub(crate) headers: BTreeMap<BundleId, SignedHeader>,
    pub(crate) records: Vec<CatalogRecord>,
}

impl BucketFleet {
    /// Creates a fleet with one backup of cluster 1.
    pub(crate) fn new() -> Self {
        let mut world = CoreTestWorld::new();
        world.ok(Command::RaiseLevel(RaiseLevel { to: CATALOG_LEVEL }));
        world.ok(begin(BundleLocation::Bucket));
        let began = world.state.location().began;
        world.ok(Command::SetBundleLocation(SetBundleLocation::Settle { began }));
        let mut fleet = Self { world, headers: BTreeMap::new(), records: Vec::new() };
        let draft = fleet.upload(CommitDraft::first);
        fleet.commit(&draft);
        fleet
    }

    fn upload(
        &mut self,
        make: impl FnOnce(&CoreTestWorld, u8, proto_types::LeaseId) -> CommitDraft,
    ) -> CommitDraft {
        let lease = self.world.open(1);
        let mut draft = make(&self.world, 1, lease);
        to_bucket(&mut self.world, lease, &mut draft);
        draft
    }

    fn commit(&mut self, draft: &CommitDraft) {
        self.world.ok(draft.command());
        self.headers.extend(headers_of(draft));
        let record =
            CatalogRecord::of(&self.world.state, self.index(), &cluster(1), RecordExtent::Head);
        let record = record.unwrap();
        let name: RecordName = record.name().to_string().parse().unwrap();
        self.records.push(CatalogRecord::decode(name, &record.encode()).unwrap());
    }

    /// Commits a backup that shares no bundle with the previous one.
    pub(crate) fn repack(&mut self) -> CommitDraft {
        let draft = self.upload(CommitDraft::repack);
        self.commit(&draft);
        draft
    }

    const fn index(&self) -> LogIndex {
        LogIndex::new(self.world.index)
    }

    fn snapshot(&self) -> (State, LogIndex) {
        (self.world.state.clone(), self.index())
    }

    /// The state of a new fleet that was restored from the snapshot and the catalog.
    fn recover(&self, (snapshot, index): (State, LogIndex)) -> (State, RecoveredCluster) {
        let merge = CatalogMerge::for_restore(snapshot, index, self.records.clone());
        let wanted = merge.objects();
        let mut headers = self.headers.clone();
        headers.retain(|id, _| wanted.contains_key(id));
        let (state, mut reports) = merge.apply(&headers, false);
        assert_eq!(round_trip(&state), state);
        let (mut world, finish) = crate::recovery::restore::ready(&state, &[1, 2, 3]);
        world.ok(Command::RaiseLevel(RaiseLevel { to: state.level() }));
        world.ok(finish);
        (world.state, reports.pop().unwrap_or_default())
    }

    /// Replaces the coordinators with ones at `level` that restore their state without a claim.
    fn restore_on_disks(&mut self, level: u16) {
        let (mut world, finish) = crate::recovery::restore::ready(&self.world.state, &[1, 2, 3]);
        world.now_ms = self.world.now_ms + 60_000;
        world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(level) }));
        world.ok(finish);
        let generation = world.state.fleet().unwrap().generation;
        world.ok(FindingHandle::new(&RESTORED, FindingScope::Fleet, generation).clear());
        world
            .ok(Command::AcquireEpoch(AcquireEpoch { cluster: cluster(1), instance: instance(9) }));
        self.world = world;
    }

    /// Commits a backup a minute later, whose bundles are unique to the history `name`.
    fn repack_in(&mut self, name: &str) -> BundleId {
        self.world.now_ms += 60_000;
        let draft = self.upload(|world, n, lease| {
            let mut draft = CommitDraft::repack(world, n, lease);
            for (label, draft) in &mut draft.bundles {
                draft.id = bundle(&format!("{name}/{label}"));
            }
            let [manifest, key_bundle, wraps] = ['m', 'k', 'w'].map(|it| draft.bundle(it).id);
            (draft.manifest, draft.key_bundle, draft.wraps) = (manifest, key_bundle, wraps);
            draft.edit('w', |header| header.predecessor = key_bundle);
            draft
        });
        self.commit(&draft);
        draft.manifest
    }

    pub(crate) fn write_full_record(&mut self) {
        let (state, index) = self.snapshot();
        self.records.extend(CatalogRecord::of(&state, index, &cluster(1), RecordExtent::Full));
    }

    /// Resets the coordinators to an earlier state. The bucket and the clocks are unaffected.
    fn roll_back(&mut self, (state, index): (State, LogIndex)) {
        (self.world.state, self.world.index) = (state, index.get());
    }

    /// Whether a leader with this state finds backups in the catalog that it does not know.
    fn is_ahead_of(&self, (state, index): (State, LogIndex)) -> bool {
        let merge = CatalogMerge::new(state, index, self.records.clone());
        UnknownBackups::of(&merge, cluster(1), &self.headers).is_some()
    }

    pub(crate) fn to_delete(&self) -> Vec<BundleId> {
        self.world.state.objects_to_delete().map(|(_, id)| id).collect()
    }
}

fn headers_of(draft: &CommitDraft) -> Vec<(BundleId, SignedHeader)> {
    let CommitContent::Changed(content) = draft.build().content else { return Vec::new() };
    let added = content.added.into_iter();
    added.map(|b| (b.id, SignedHeader::from_parts(&b.header, &b.signature).unwrap())).collect()
}

#[test]
fn catalog_keeps_objects_uploaded_during_the_snapshot() {
    let mut fleet = BucketFleet::new();
    let draft = fleet.upload(CommitDraft::delta);
    let snapshot = fleet.snapshot();
    fleet.commit(&draft);
    fleet.commit(&CommitDraft::unchanged(&fleet.world, 1));
    let (state, report) = fleet.recover(snapshot);
    assert_eq!(report.added, [seq(2), seq(3)]);
    assert_eq!(state.newest_complete_backup(&cluster(1)).unwrap().sequence, seq(3));
    assert_eq!(state.objects_to_delete().count(), 0);
}

#[test]
fn catalog_older_than_the_snapshot_changes_nothing() {
    let mut fleet = BucketFleet::new();
    fleet.repack();
    let (snapshot, index) = fleet.snapshot();
    assert!(CatalogMerge::new(snapshot, index, fleet.records).is_empty());
}

#[test]
fn invariant_k3_catalog_rejects_backups_with_wrong_headers() {
    let changes: [fn(&mut CommitDraft); 5] = [
        |draft| draft.bundle('m').signer = signing_key(9),
        |draft| draft.bundle('c').signer = signing_key(9),
        |draft| draft.edit('m', |header| header.sequence = seq(1)),
        |draft| draft.edit('k', |header| header.cluster = cluster(2)),
        |draft| draft.edit('w', |header| header.predecessor = bundle("k1")),
    ];
    for change in changes {
        let mut fleet = BucketFleet::new();
        let snapshot = fleet.snapshot();
        let mut draft = fleet.repack();
        change(&mut draft);
        fleet.headers.extend(headers_of(&draft));
        let (state, report) = fleet.recover(snapshot);
        assert_eq!((report.added, report.rejected), (vec![], vec![seq(2)]));
        assert_eq!(state.backups(&cluster(1)).count(), 1);
    }
}

#[test]
fn invariant_k3_catalog_cannot_approve_a_signing_key() {
    let mut fleet = BucketFleet::new();
    let (snapshot, key) = (fleet.snapshot(), signing_key(9));
    fleet.world.ok(crate::access::keys::begin(&fleet.world, 1, 1, &key));
    let approval =
        coordinator_core::ApproveLineage { cluster: cluster(1), signing_key: public_key(&key) };
    fleet
        .world
        .ok(Command::Keys(Box::new(coordinator_core::KeysCommand::ApproveLineage(approval))));
    let mut draft = fleet.upload(CommitDraft::repack);
    for bundle in draft.bundles.values_mut() {
        (bundle.header.lineage, bundle.header.signer) = (1, public_key(&key));
        bundle.signer = key.clone();
    }
    fleet.commit(&draft);
    let (state, report) = fleet.recover(snapshot);
    assert_eq!((report.added, report.new_signing_key), (vec![seq(2)], Some(public_key(&key))));
    assert_eq!(state.newest_complete_backup(&cluster(1)).unwrap().sequence, seq(1));
    let mut findings = state.findings_of(FindingScope::Cluster(cluster(1)));
    assert!(findings.any(|(key, _)| key.kind == "key-lineage-unapproved"));
}

#[test]
fn catalog_backups_without_their_bundles_are_not_restorable() {
    let mut fleet = BucketFleet::new();
    let snapshot = fleet.snapshot();
    for lost in ["m2", "c3", "m4"] {
        fleet.repack();
        fleet.headers.remove(&bundle(lost)).unwrap();
    }
    let (state, report) = fleet.recover(snapshot);
    assert_eq!(report.added, [seq(3), seq(4)]);
    assert_eq!(state.newest_complete_backup(&cluster(1)).unwrap().sequence, seq(1));
}

#[test]
fn catalog_record_that_is_damaged_or_renamed_is_refused() {
    let record = BucketFleet::new().records.pop().unwrap();
    let (name, bytes) = (record.name(), record.encode());
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 1;
        assert!(CatalogRecord::decode(name, &damaged).is_err());
        assert!(CatalogRecord::decode(name, &bytes[..at]).is_err());
    }
    let renamed = RecordName { extent: RecordExtent::Full, ..name };
    assert!(CatalogRecord::decode(renamed, &bytes).is_err());
}

fn manifests(state: &State) -> Vec<BundleId> {
    state.backups(&cluster(1)).map(|backup| backup.manifest).collect()
}

#[test]
fn catalog_keeps_both_histories_in_commit_order() {
    for (count, is_snapshot_old) in [1, 3, 5].into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut fleet = BucketFleet::new();
        let (image, mut expected) = (fleet.snapshot(), vec![bundle("m1")]);
        expected.extend((0..3).map(|_| fleet.repack_in("lost")));
        let until = LogTime::from_millis(fleet.world.now_ms + 3_600_000);
        fleet.world.ok(Command::HoldBackup(HoldBackup {
            cluster: cluster(1),
            sequence: seq(2),
            until,
        }));
        fleet.write_full_record();
        fleet.roll_back(image.clone());
        assert!(fleet.is_ahead_of(fleet.snapshot()));
        expected.extend((0..count).map(|_| fleet.repack_in("later")));
        fleet.write_full_record();
        assert!(fleet.is_ahead_of(fleet.snapshot()), "{count}");

        let (state, report) = fleet.recover(if is_snapshot_old { image } else { fleet.snapshot() });
        assert!(report.is_forked && report.rejected.is_empty(), "{report:?}");
        assert_eq!(manifests(&state), expected, "{count} {is_snapshot_old}");
        let backups: Vec<_> = state.backups(&cluster(1)).collect();
        assert!(backups.is_sorted_by(|a, b| a.commit_position() < b.commit_position()));
        // No number that either history used names a backup now.
        assert_eq!(backups[1].sequence, seq(count.max(3) + 2));
        let held: Vec<_> = state.holds_of(&cluster(1)).map(|(number, _)| number).collect();
        assert_eq!(held, [backups[1].sequence]);
        assert_eq!(state.level(), Level::new(9));
        assert!(!fleet.is_ahead_of((state, LogIndex::new(1))));
    }
}

#[test]
fn catalog_orders_commits_with_an_old_log_time_last() {
    let mut fleet = BucketFleet::new();
    let (image, image_ms) = (fleet.snapshot(), fleet.world.now_ms);
    let lost = fleet.repack_in("lost");
    fleet.roll_back(image);
    fleet.world.now_ms += 60_000;
    let draft = CommitDraft::unchanged(&fleet.world, 1);
    fleet.world.now_ms = image_ms;
    fleet.commit(&draft);
    let (state, _) = fleet.recover(fleet.snapshot());
    assert_eq!(manifests(&state), [bundle("m1"), lost, bundle("m1")]);
    assert!(state.backups(&cluster(1)).is_sorted_by_key(|backup| backup.committed));
}

#[test]
fn catalog_with_pruned_backups_is_not_ahead() {
    let fleet = pruned_after_snapshots();
    assert!(!fleet.is_ahead_of(fleet.snapshot()));
}

#[test]
fn restore_without_a_claim_keeps_the_bucket_from_level_11() {
    for level in [10, 11] {
        let mut fleet = BucketFleet::new();
        assert!(!fleet.world.state.may_differ_from_catalog());
        fleet.restore_on_disks(level);
        let state = &fleet.world.state;
        assert_eq!((state.location().to, state.location().name_base), (BundleLocation::Disks, 0));
        assert_eq!(state.is_leaving_bucket_unasked(), level == 11);
        assert!(state.may_differ_from_catalog());
    }
}

#[test]
fn catalog_stays_ahead_after_the_first_new_backup_is_pruned() {
    let mut fleet = BucketFleet::new();
    activate_policies(&mut fleet.world, everywhere(&[(RetentionRule::Daily, 1)]));
    let image = fleet.snapshot();
    fleet.repack();
    fleet.write_full_record();
    fleet.roll_back(image);
    fleet.restore_on_disks(11);
    for _ in 0..2 {
        let lease = fleet.world.open(1);
        let draft = CommitDraft::repack(&fleet.world, 1, lease);
        fleet.world.ok(draft.command());
    }
    assert_eq!(prune(&mut fleet.world), 2);
    assert!(fleet.is_ahead_of(fleet.snapshot()));
    fleet.world.ok(begin(BundleLocation::Bucket));
    assert!(fleet.is_ahead_of(fleet.snapshot()));

    // Once a restore has added the backup, retention may prune it.
    let (state, report) = fleet.recover(fleet.snapshot());
    assert!(report.added.contains(&seq(2)), "{report:?}");
    assert!(state.cluster(&cluster(1)).unwrap().skipped.is_empty());
}

/// Backups 1 and 2 are in the bucket. The restored fleet has pruned both for a backup on its disks.
fn pruned_on_disks(
    make: fn(&CoreTestWorld, u8, proto_types::LeaseId) -> CommitDraft,
) -> BucketFleet {
    let mut fleet = BucketFleet::new();
    let draft = fleet.upload(CommitDraft::delta);
    fleet.commit(&draft);
    fleet.write_full_record();
    activate_policies(&mut fleet.world, everywhere(&[(RetentionRule::Daily, 1)]));
    fleet.restore_on_disks(11);
    let lease = fleet.world.open(1);
    let draft = make(&fleet.world, 1, lease);
    fleet.world.ok(draft.command());
    assert_eq!(prune(&mut fleet.world), 2);
    fleet
}

#[test]
fn second_restore_keeps_a_bucket_whose_backups_were_all_pruned() {
    let mut fleet = pruned_on_disks(CommitDraft::repack);
    fleet.restore_on_disks(11);
    assert!(fleet.world.state.is_leaving_bucket_unasked());
}

#[test]
fn second_restore_adds_backups_that_only_the_bucket_has() {
    // A delta keeps the manifest of backup 1 in the snapshot.
    for fleet in [pruned_on_disks(CommitDraft::repack), pruned_on_disks(CommitDraft::delta)] {
        assert!(!fleet.is_ahead_of(fleet.snapshot()), "pruning on the disks is routine");
        let (state, report) = fleet.recover(fleet.snapshot());
        assert_eq!(report.added, [seq(1), seq(2)], "{report:?}");
        assert!(!report.is_forked);
        assert_eq!(state.newest_complete_backup(&cluster(1)).unwrap().sequence, seq(2));
        assert_eq!(state.objects_to_delete().count(), 0);
    }
}

#[test]
fn second_restore_replaces_lost_wrapped_keys_with_those_in_the_bucket() {
    let mut fleet = BucketFleet::new();
    fleet.write_full_record();
    fleet.restore_on_disks(11);
    let lease = fleet.world.open(1);
    let wraps = edited_wraps(&fleet.world, lease, bundle("k1"), "w1-new", |_| {});
    fleet.world.ok(replace(lease, bundle("k1"), wraps));
    let (state, _) = fleet.recover(fleet.snapshot());
    assert_eq!(state.newest_complete_backup(&cluster(1)).unwrap().wraps, bundle("w1"));
    assert_eq!(state.objects_to_delete().count(), 0);
}

/// Backup 1 is in a scheduled snapshot, 2 in a manual one, 3 in neither. All three are pruned.
fn pruned_after_snapshots() -> BucketFleet {
    let mut fleet = BucketFleet::new();
    fleet.world.ok(record_snapshot(SnapshotRow { index: fleet.index(), ..snapshot(1, "") }));
    fleet.repack();
    let manual = fleet.index();
    fleet.repack();
    fleet.repack();
    activate_policies(&mut fleet.world, everywhere(&[(RetentionRule::Daily, 1)]));
    assert_eq!(prune(&mut fleet.world), 3);
    // Record the manual snapshot late. Its state was read before the pruning.
    fleet.world.ok(Command::RecordManualSnapshot(manual));
    fleet
}

#[test]
fn invariant_b2_pruned_objects_await_a_newer_good_snapshot() {
    let mut fleet = pruned_after_snapshots();
    let mut third = ["c3", "m3", "k3", "w3"].map(bundle);
    third.sort_unstable();
    assert_eq!(fleet.to_delete(), third);
    fleet.world.ok(record_snapshot(SnapshotRow { index: fleet.index(), ..snapshot(2, "failed") }));
    assert_eq!(fleet.to_delete(), third);
    let state = &fleet.world.state;
    assert_eq!(&round_trip(state), state);
    fleet.world.ok(record_snapshot(SnapshotRow { index: fleet.index(), ..snapshot(3, "") }));
    assert_eq!(fleet.to_delete().len(), 12);
}

#[test]
fn erasure_deletes_pruned_objects_that_a_snapshot_needs() {
    let mut fleet = pruned_after_snapshots();
    let what = PendingChange::DeleteCluster { cluster: cluster(1) };
    let requested = admin(&mut fleet.world, "ann", Command::RequestChange(RequestChange { what }));
    let Outcome::ChangeRequested { change_id } = requested else { panic!("{requested:?}") };
    approve_and_perform(&mut fleet.world, change_id);
    assert_eq!(fleet.to_delete().len(), 16);
    let state = &fleet.world.state;
    assert_eq!(state.erasures().next().unwrap().1.objects.len(), 8, "every key bundle and wraps");
    // Catalog records that outlive the erasure do not restore the cluster.
    assert!(CatalogMerge::new(state.clone(), fleet.index(), fleet.records.clone()).is_empty());
}

impl BucketFleet {
    /// Returns an object for every bundle that was ever committed, in an unrecorded generation.
    fn inventory(&self) -> BucketInventory {
        let bytes = |it: &SignedHeader| it.header().body_bytes + it.trailer_bytes();
        self.headers.iter().map(|(id, it)| ((*id, LogIndex::new(999)), bytes(it))).collect()
    }

    fn listing(&self, damaged: &[RecordName], objects: &BucketInventory) -> CatalogListing {
        let records = self.records.iter().filter(|it| !damaged.contains(&it.name())).cloned();
        CatalogListing::new(None, records.collect(), damaged.to_vec(), objects).unwrap()
    }
}

#[test]
fn listing_tells_pruned_backups_from_damaged_ones() {
    let mut fleet = BucketFleet::new();
    for _ in 2..=5 {
        fleet.repack();
    }
    let mut objects = fleet.inventory();
    objects.retain(|(id, _), _| !["m2", "c3", "m5"].map(bundle).contains(id));
    *objects.get_mut(&(bundle("m4"), LogIndex::new(999))).unwrap() -= 1;
    let listing = fleet.listing(&[], &objects);
    let (state, id) = (listing.state(), cluster(1));
    let absent = state.backups(&id).map(|it| (it.sequence.get(), state.absent_of(it)));
    assert_eq!(absent.collect::<Vec<_>>(), [(1, 0), (3, 1), (4, 1), (5, 1)]);
    assert_eq!(listing.removed(cluster(1)).map(|it| it.sequence).collect::<Vec<_>>(), [seq(2)]);
}

#[test]
fn invariant_b7_missing_objects_never_drop_a_listed_backup() {
    let mut fleet = BucketFleet::new();
    fleet.world.ok(Command::RaiseLevel(RaiseLevel { to: RECOVERY_LEVEL }));
    let snapshot = fleet.snapshot();
    (2..=4).for_each(|_| _ = fleet.repack());
    fleet.write_full_record();
    fleet.headers.remove(&bundle("m2")).unwrap();
    let absent =
        |state: &State| Vec::from_iter(state.backups(&cluster(1)).map(|it| state.absent_of(it)));
    assert_eq!(absent(fleet.listing(&[], &fleet.inventory()).state()), [0, 1, 0, 0]);
    assert_eq!(absent(&fleet.recover(snapshot.clone()).0), [0, 1, 0, 0]);

    // A repair has given the objects new names.
    let mut merge = CatalogMerge::new(snapshot.0, snapshot.1, fleet.records.clone());
    merge.locate(&fleet.inventory());
    assert_eq!(merge.objects()[&bundle("m3")], LogIndex::new(999));
}

#[test]
fn listing_omits_backups_that_a_full_record_dropped() {
    let mut fleet = pruned_after_snapshots();
    assert_eq!(manifests(fleet.listing(&[], &fleet.inventory()).state()).len(), 4);
    fleet.write_full_record();
    assert_eq!(manifests(fleet.listing(&[], &fleet.inventory()).state()), [bundle("m4")]);
}

#[test]
fn listing_orders_two_histories_as_a_recovery_does() {
    let mut fleet = BucketFleet::new();
    let image = fleet.snapshot();
    let lost = [fleet.repack_in("lost"), fleet.repack_in("lost")];
    fleet.write_full_record();
    fleet.roll_back(image.clone());
    let later = fleet.repack_in("later");
    let listing = fleet.listing(&[], &fleet.inventory());
    assert!(listing.is_forked(cluster(1)));
    assert_eq!(manifests(listing.state()), [bundle("m1"), lost[0], lost[1], later]);
    let numbers =
        |state: &State| state.backups(&cluster(1)).map(|it| it.sequence).collect::<Vec<_>>();
    assert_eq!(numbers(listing.state()), numbers(&fleet.recover(image).0));
}

#[test]
fn listing_reports_where_damaged_records_hide_backups() {
    let mut fleet = BucketFleet::new();
    for _ in 2..=4 {
        fleet.repack();
    }
    let damaged = [fleet.records[1].name(), fleet.records[3].name()];
    let listing = fleet.listing(&damaged, &fleet.inventory());
    let hidden = [0, 1, 3].map(|after| listing.damaged_after(cluster(1), seq(after)));
    assert_eq!(hidden, [None, Some(damaged[0]), Some(damaged[1])]);
    fleet.write_full_record();
    assert_eq!(fleet.listing(&damaged, &fleet.inventory()).damaged(), []);
}

#[test]
fn listing_reports_backups_whose_record_is_missing() {
    let mut fleet = BucketFleet::new();
    fleet.write_full_record();
    fleet.repack();
    fleet.records.pop();
    fleet.repack();
    let listing = fleet.listing(&[], &fleet.inventory());
    let unlisted = [0, 1, 3].map(|after| listing.unlisted_after(cluster(1), seq(after)));
    assert_eq!(unlisted, [None, Some(seq(2)), None]);
    fleet.write_full_record();
    assert!(fleet.listing(&[], &fleet.inventory()).unlisted().is_empty());
}

#[test]
fn listing_expects_no_record_of_a_backup_on_the_disks() {
    let fleet = pruned_on_disks(CommitDraft::repack);
    let state = &fleet.world.state;
    let mut listing = fleet.listing(&[], &fleet.inventory());
    listing.expect_backups_of(&FleetRecord::of(state, 1, state.log_time(), Vec::new()).unwrap());
    assert!(listing.unlisted().is_empty());
}

#[test]
fn listing_gives_a_reused_name_to_the_later_cluster() {
    let mut fleet = BucketFleet::new();
    let mut later = CoreTestWorld::empty();
    later.now_ms += 3_600_000;
    later.ok(init_fleet());
    let name = "c1".to_owned();
    later.ok(Command::RegisterCluster(RegisterCluster { name, ..register_cluster(2) }));
    let index = LogIndex::new(later.index);
    fleet.records.extend(CatalogRecord::of(&later.state, index, &cluster(2), RecordExtent::Full));
    let listing = fleet.listing(&[], &fleet.inventory());
    assert_eq!(listing.state().cluster_named("c1").unwrap().id, cluster(2));
    let earlier = listing.state().cluster_named(&format!("deleted-{}", cluster(1))).unwrap();
    assert_eq!(listing.predecessors("c1"), [earlier]);
    assert_eq!(manifests(listing.state()), [bundle("m1")]);
}
