//! Lists the backups in a bucket from its catalog records and object names alone, for reading them
//! without coordinators or a snapshot.
//!
//! Nothing here is trusted, like a coordinator's response. Signatures are verified when a backup is
//! read (invariant K3).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use proto_types::{BundleId, BundleKind, ClusterId, FleetId, LogIndex, Sequence};

use super::history::{self, BackupIdentity};
use super::merge::{CatalogMerge, replace_wraps};
use super::{CatalogRecord, RecordExtent, RecordName};
use crate::model::{BundleRow, Cluster, ClusterHead, PointRow};
use crate::state::State;

/// The size of each bundle object in a bucket, by bundle and generation.
pub type BucketInventory = BTreeMap<(BundleId, LogIndex), u64>;

/// The clusters and backups that a bucket has.
#[derive(Debug)]
pub struct CatalogListing {
    fleet: FleetId,
    state: State,
    removed: Vec<PointRow>,
    damaged: Vec<RecordName>,
    unlisted: BTreeSet<(ClusterId, Sequence)>,
    forked: BTreeSet<ClusterId>,
    /// The name that each renamed cluster had before a later one took it.
    former_names: BTreeMap<ClusterId, String>,
}

impl CatalogListing {
    /// Combines the records of `fleet`, or else of the fleet that wrote the latest record. Returns
    /// `None` if that fleet has no record. `damaged` are the records that could not be decoded.
    pub fn new(
        fleet: Option<FleetId>,
        records: Vec<CatalogRecord>,
        mut damaged: Vec<RecordName>,
        objects: &BucketInventory,
    ) -> Option<Self> {
        let states = records.iter().map(|record| &record.state);
        let states = states.filter(|it| fleet.is_none() || it.fleet().map(|it| it.id) == fleet);
        let latest = states.max_by_key(|state| state.time)?;
        let fleet = latest.fleet()?.id;
        let state = State { fleet: latest.fleet.clone(), level: latest.level, ..State::default() };
        let merge = CatalogMerge::new(state.clone(), LogIndex::new(0), records);
        damaged.retain(|name| merge.is_relevant(*name));
        let mut listing = Self {
            fleet,
            state,
            removed: Vec::new(),
            damaged,
            unlisted: BTreeSet::new(),
            forked: BTreeSet::new(),
            former_names: BTreeMap::new(),
        };
        for (id, records) in &merge.records {
            listing.add_cluster(*id, records, objects, merge.may_list_pruned(id));
        }
        listing.rename_predecessors();
        Some(listing)
    }

    /// Adds the cluster that `records` describe, oldest first.
    fn add_cluster(
        &mut self,
        id: ClusterId,
        records: &[CatalogRecord],
        objects: &BucketInventory,
        may_list_pruned: bool,
    ) {
        let Some(newest) = records.last().map(|record| &record.state) else { return };
        let Some(mut cluster) = newest.cluster(&id).cloned() else { return };
        let mut listed: BTreeMap<BackupIdentity, &PointRow> = BTreeMap::new();
        let mut bundles: OrdMap<BundleId, Arc<BundleRow>> = OrdMap::new();
        for CatalogRecord { state, .. } in records {
            for point in state.points(&id) {
                // A recovery may have renumbered the backup, and numbers only increase.
                let known = listed.entry(BackupIdentity::of(point)).or_insert(point);
                if (point.sequence, point.parent) >= (known.sequence, known.parent) {
                    *known = point;
                }
            }
            for (bundle, row) in state.bundles() {
                bundles.insert(*bundle, Arc::new(in_bucket(*bundle, row, objects)));
            }
        }
        // Each backup after the newest full record must have a record of its own.
        let full = records.iter().filter(|record| record.name.extent == RecordExtent::Full);
        let covered = full.map(|record| record.name.head).max().unwrap_or(Sequence::new(0));
        let numbers: BTreeSet<Sequence> = listed.values().map(|point| point.sequence).collect();
        let parents = listed.values().map(|point| point.parent);
        let unlisted = parents.filter(|parent| *parent > covered && !numbers.contains(parent));
        self.unlisted.extend(unlisted.map(|parent| (id, parent)));
        // The newest backup is never pruned, so without its manifest it is damaged.
        let head = newest.newest_point(&id).map(BackupIdentity::of);
        let (mut points, removed): (Vec<PointRow>, Vec<PointRow>) =
            listed.into_values().cloned().partition(|point| {
                !may_list_pruned
                    || head == Some(BackupIdentity::of(point))
                    || objects_of(point.manifest, objects).next().is_some()
            });
        self.removed.extend(removed);
        points.sort_by_key(|point| point.sequence);
        if history::is_forked(points.iter()) {
            self.forked.insert(id);
            points = history::interleave(points, &id, records.iter().rev().map(|it| &it.state));
        }
        use_newest_wraps(&mut points, &bundles);
        cluster.head = points.last().map_or_else(ClusterHead::default, |point| ClusterHead {
            sequence: point.sequence,
            manifest: Some(point.manifest),
        });
        for point in points {
            self.state.insert_point(point, &bundles);
        }
        self.state.clusters.insert(id, Arc::new(cluster));
        self.state.principals.extend(newest.principals.clone());
        let findings = records.iter().flat_map(|record| record.state.findings.clone());
        self.state.findings.extend(findings.filter(|(_, finding)| finding.is_routine_loss()));
        self.state.findings.extend(newest.findings.clone());
    }

    /// Leaves each name to the cluster that enrolled last, and names the others as a recovery does.
    fn rename_predecessors(&mut self) {
        let mut clusters: Vec<Cluster> = self.state.clusters().cloned().collect();
        clusters.sort_by_key(|cluster| cluster.registered);
        let mut names = BTreeSet::new();
        for mut cluster in clusters.into_iter().rev() {
            if !names.insert(cluster.name.clone()) {
                let name = std::mem::replace(&mut cluster.name, format!("deleted-{}", cluster.id));
                self.former_names.insert(cluster.id, name);
                self.state.clusters.insert(cluster.id, Arc::new(cluster));
            }
        }
    }

    /// Returns the fleet that wrote the records.
    pub const fn fleet(&self) -> FleetId {
        self.fleet
    }

    /// Returns the clusters with their backups and findings. A bundle has an object only if the
    /// bucket has one of the right size.
    pub const fn state(&self) -> &State {
        &self.state
    }

    /// Returns the backups that a record lists, but whose manifest is gone. Below feature level 9,
    /// retention deletes objects before the catalog is rewritten.
    pub fn removed(&self, cluster: ClusterId) -> impl Iterator<Item = &PointRow> {
        self.removed.iter().filter(move |point| point.cluster == cluster)
    }

    /// Returns the damaged records that no intact record replaces.
    pub fn damaged(&self) -> &[RecordName] {
        &self.damaged
    }

    /// Returns the backups that have a listed successor, but no record. The backups right before them
    /// may lack one too.
    pub const fn unlisted(&self) -> &BTreeSet<(ClusterId, Sequence)> {
        &self.unlisted
    }

    /// Returns an unlisted backup between backup `after`, which is 0 for none, and the next listed one.
    pub fn unlisted_after(&self, cluster: ClusterId, after: Sequence) -> Option<Sequence> {
        let parent = self.state.points(&cluster).find(|point| point.sequence > after)?.parent;
        (parent > after && self.unlisted.contains(&(cluster, parent))).then_some(parent)
    }

    /// Returns a damaged record that may list the successor of backup `after`, which is 0 for none.
    pub fn damaged_after(&self, cluster: ClusterId, after: Sequence) -> Option<RecordName> {
        let next = self.state.points(&cluster).find(|point| point.sequence > after);
        self.damaged.iter().copied().find(|name| {
            let is_in_gap = |next: &PointRow| {
                next.parent > after
                    && (name.extent == RecordExtent::Full || name.head < next.sequence)
            };
            name.cluster == cluster && name.head > after && next.is_none_or(is_in_gap)
        })
    }

    /// Returns whether the cluster's backups come from more than one history.
    pub fn is_forked(&self, cluster: ClusterId) -> bool {
        self.forked.contains(&cluster)
    }

    /// Returns the earlier clusters that had this name.
    pub fn predecessors(&self, name: &str) -> Vec<&Cluster> {
        let renamed = self.former_names.iter().filter(|(_, former)| *former == name);
        renamed.filter_map(|(id, _)| self.state.cluster(id)).collect()
    }
}

/// Returns the generation and size of each object of a bundle.
fn objects_of(
    bundle: BundleId,
    objects: &BucketInventory,
) -> impl Iterator<Item = (LogIndex, u64)> {
    let range = objects.range((bundle, LogIndex::new(0))..=(bundle, LogIndex::new(u64::MAX)));
    range.map(|((_, generation), bytes)| (*generation, *bytes))
}

/// Returns the generation of a bundle's object. It may have been copied to another one since the
/// record was written.
pub(super) fn object_in(
    bundle: BundleId,
    row: &BundleRow,
    objects: &BucketInventory,
) -> Option<LogIndex> {
    let complete = objects_of(bundle, objects).filter(|(_, bytes)| *bytes == row.facts.bytes);
    let generations = complete.map(|(generation, _)| generation);
    generations.max_by_key(|generation| (row.object == Some(*generation), *generation))
}

/// Returns a bundle's row with the bucket as its only location.
fn in_bucket(bundle: BundleId, row: &BundleRow, objects: &BucketInventory) -> BundleRow {
    BundleRow {
        object: object_in(bundle, row, objects),
        holders: BTreeSet::new(),
        in_log: false,
        read_fails: false,
        ..row.clone()
    }
}

/// Gives each backup the wrapped keys for the newest recovery key that the bucket has. A record from
/// before a rotation lists wrapped keys that have been replaced.
fn use_newest_wraps(points: &mut [PointRow], bundles: &OrdMap<BundleId, Arc<BundleRow>>) {
    let mut newest: BTreeMap<BundleId, (u32, BundleId)> = BTreeMap::new();
    for (id, row) in bundles.iter().filter(|(_, row)| row.object.is_some()) {
        if let (BundleKind::Wraps, Some(key_bundle)) = (row.facts.kind, row.facts.predecessor) {
            let candidate = (row.facts.recovery, *id);
            let best = newest.entry(key_bundle).or_insert(candidate);
            *best = candidate.max(*best);
        }
    }
    for point in points {
        let Some((recovery, wraps)) = newest.get(&point.key_bundle) else { continue };
        let own = bundles.get(&point.wraps).filter(|row| row.object.is_some());
        if own.is_none_or(|own| own.facts.recovery < *recovery) {
            replace_wraps(point, *wraps);
        }
    }
}
