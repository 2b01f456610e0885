//! Tests merging the bucket catalog (an index of backups in the object store) into a coordinator
//! snapshot, and that pruned objects stay in the bucket while such a snapshot needs them.

use std::collections::BTreeMap;

use coordinator_core::{
    BundleHome, CATALOG_LEVEL, CatalogMerge, CatalogRecord, Command, CommitContent, DelayedAct,
    FindingScope, Outcome, RaiseLevel, RecordExtent, RecordName, RecoveredCluster, RequestAct,
    RetentionRule, SetBundleHome, SnapshotRow, State, codec,
};
use proto_types::{BundleId, LogIndex, SignedHeader};

use crate::bucket::{begin, record_snapshot, snapshot, to_bucket};
use crate::fixtures::state_bytes;
use crate::retention::{activate_policies, admin, approve_and_perform, everywhere, prune};
use crate::scenario::{CommitDraft, CoreTestWorld, bundle, cluster, public_key, seq, signing_key};

/// A fleet whose bundles are in a bucket.
struct BucketFleet {
    world: CoreTestWorld,
    headers: BTreeMap<BundleId, SignedHeader>,
    records: Vec<CatalogRecord>,
}

impl BucketFleet {
    /// Creates a fleet with one backup of cluster 1.
    fn new() -> Self {
        let mut world = CoreTestWorld::new();
        world.ok(Command::RaiseLevel(RaiseLevel { to: CATALOG_LEVEL }));
        world.ok(begin(BundleHome::Bucket));
        let began = world.state.home().began;
        world.ok(Command::SetBundleHome(SetBundleHome::Settle { began }));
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
    fn repack(&mut self) -> CommitDraft {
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
        let merge = CatalogMerge::new(snapshot, index, self.records.clone());
        let wanted = merge.objects();
        let mut headers = self.headers.clone();
        headers.retain(|id, _| wanted.contains_key(id));
        let (state, mut reports) = merge.apply(&headers, false);
        assert_eq!(codec::read_state(&mut &state_bytes(&state)[..]).unwrap(), state);
        let (mut world, finish) = crate::restore::ready(&state, &[1, 2, 3]);
        world.ok(Command::RaiseLevel(RaiseLevel { to: CATALOG_LEVEL }));
        world.ok(finish);
        (world.state, reports.pop().unwrap_or_default())
    }

    fn to_delete(&self) -> Vec<BundleId> {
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
    assert_eq!(state.newest_proved_point(&cluster(1)).unwrap().sequence, seq(3));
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
        assert_eq!(state.points(&cluster(1)).count(), 1);
    }
}

#[test]
fn invariant_k3_catalog_cannot_approve_a_signing_key() {
    let mut fleet = BucketFleet::new();
    let (snapshot, key) = (fleet.snapshot(), signing_key(9));
    fleet.world.ok(crate::keys::begin(&fleet.world, 1, 1, &key));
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
    assert_eq!(state.newest_proved_point(&cluster(1)).unwrap().sequence, seq(1));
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
    assert_eq!(state.newest_proved_point(&cluster(1)).unwrap().sequence, seq(1));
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
    assert_eq!(&codec::read_state(&mut &state_bytes(state)[..]).unwrap(), state);
    fleet.world.ok(record_snapshot(SnapshotRow { index: fleet.index(), ..snapshot(3, "") }));
    assert_eq!(fleet.to_delete().len(), 12);
}

#[test]
fn erasure_deletes_pruned_objects_that_a_snapshot_needs() {
    let mut fleet = pruned_after_snapshots();
    let what = DelayedAct::DeleteCluster { cluster: cluster(1) };
    let requested = admin(&mut fleet.world, "ann", Command::RequestAct(RequestAct { what }));
    let Outcome::ActRequested { act } = requested else { panic!("{requested:?}") };
    approve_and_perform(&mut fleet.world, act);
    assert_eq!(fleet.to_delete().len(), 16);
    let state = &fleet.world.state;
    assert_eq!(state.erasures().next().unwrap().1.objects.len(), 8, "every key bundle and wraps");
    // Catalog records that outlive the erasure do not restore the cluster.
    assert!(CatalogMerge::new(state.clone(), fleet.index(), fleet.records.clone()).is_empty());
}
