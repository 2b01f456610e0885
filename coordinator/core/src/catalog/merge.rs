//! Adds the backups listed in the bucket catalog (an index in the object store) to an older
//! snapshot of the coordinators' state, before that snapshot is restored.
//!
//! Records are not signed, so they serve only as an index. Each backup is checked against the
//! signed headers of its bundles, as a commit is (invariant K3). A record never removes a backup,
//! shortens a hold, changes the labels of a known cluster or approves a signing key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use proto_types::{
    BundleId, BundleKind, ClusterId, FleetId, LogIndex, PointStatement, Sequence, SignedHeader,
    SigningPublicKey,
};

use super::{CatalogRecord, RecordExtent, RecordName};
use crate::handlers::lineage;
use crate::limits::HELD_PER_FINDING_MAX;
use crate::model::{
    BundleFacts, BundleRow, Cluster, ClusterHead, FindingScope, PointRow, PrincipalId,
};
use crate::state::State;

/// The changes that the catalog made to one cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveredCluster {
    /// The cluster's name.
    pub name: String,
    /// Backups that were added, oldest first.
    pub added: Vec<Sequence>,
    /// Backups that were left out because they failed verification.
    pub rejected: Vec<Sequence>,
    /// Whether the cluster enrolled after the snapshot.
    pub is_new: bool,
    /// The cluster's signing key, if the snapshot does not know it.
    pub new_signing_key: Option<SigningPublicKey>,
    /// The new name of a deleted cluster in the snapshot that had the same name.
    pub renamed_predecessor: Option<String>,
    /// Whether some backups are encrypted to a recovery key that is newer than the snapshot.
    pub has_newer_recovery_key: bool,
}

/// A snapshot and the catalog records that are newer than it.
#[derive(Debug)]
pub struct CatalogMerge {
    snapshot: State,
    index: LogIndex,
    /// Per cluster, oldest first: the newest full record and all later ones.
    records: BTreeMap<ClusterId, Vec<CatalogRecord>>,
}

impl CatalogMerge {
    /// Selects the records that add to a snapshot of log index `index`.
    pub fn new(snapshot: State, index: LogIndex, mut records: Vec<CatalogRecord>) -> Self {
        let mut merge = Self { snapshot, index, records: BTreeMap::new() };
        let fleet = |state: &State| state.fleet().map(|fleet| fleet.id);
        records.sort_by_key(CatalogRecord::name);
        for record in records {
            if fleet(&record.state) == fleet(&merge.snapshot) && merge.is_relevant(record.name) {
                let kept = merge.records.entry(record.name.cluster).or_default();
                if record.name.extent == RecordExtent::Full {
                    kept.clear();
                }
                kept.push(record);
            }
        }
        merge
    }

    /// Whether a record of this name may list backups that neither the snapshot nor a full record has.
    pub fn is_relevant(&self, name: RecordName) -> bool {
        let generation = self.snapshot.fleet().map_or(0, |fleet| fleet.generation);
        let is_newer = self.snapshot.cluster(&name.cluster).is_none_or(|cluster| {
            (name.head, name.generation, name.index)
                > (cluster.head.sequence, generation, self.index)
        });
        let oldest = self.records.get(&name.cluster).and_then(|records| records.first());
        let is_superseded = oldest
            .is_some_and(|record| record.name.extent == RecordExtent::Full && record.name > name);
        is_newer && !is_superseded && !self.snapshot.was_deleted(&name.cluster)
    }

    /// Whether no record adds to the snapshot.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// The objects whose signed headers [`Self::apply`] needs, with their generations.
    pub fn objects(&self) -> BTreeMap<BundleId, LogIndex> {
        let rows = self.records.values().flatten().flat_map(|record| record.state.bundles());
        rows.filter(|(id, _)| self.snapshot.bundle(id).is_none())
            .filter_map(|(id, row)| Some((*id, row.object?)))
            .collect()
    }

    /// Returns the snapshot with the newer backups added. A bundle without an entry in `headers`
    /// counts as absent. `has_bundles` is whether the snapshot file contains its own bundles.
    pub fn apply(
        &self,
        headers: &BTreeMap<BundleId, SignedHeader>,
        has_bundles: bool,
    ) -> (State, Vec<RecoveredCluster>) {
        let mut state = self.snapshot.clone();
        let mut reports = Vec::new();
        for records in self.records.values() {
            let Some(catalog) = ClusterCatalog::new(&self.snapshot, records, headers) else {
                continue;
            };
            let mut report = catalog.merge_backups(&mut state, has_bundles);
            catalog.merge_metadata(&mut state, records);
            report.renamed_predecessor = rename_predecessor(&mut state, catalog.cluster);
            reports.push(report);
        }
        // An upload that was running during the snapshot has been committed since: keep its objects.
        for (id, row) in &state.bundles {
            if let Some(generation) = row.object {
                state.objects.remove(&(generation, *id));
            }
        }
        (state, reports)
    }
}

/// Renames the snapshot's cluster of the same name, which must have been deleted since.
fn rename_predecessor(state: &mut State, cluster: &Cluster) -> Option<String> {
    let name = &state.cluster(&cluster.id)?.name;
    let mut old = state.clusters().find(|row| row.name == *name && row.id != cluster.id)?.clone();
    old.name = format!("deleted-{}", old.id);
    old.kube_system_uid = None;
    let renamed = old.name.clone();
    state.clusters.insert(old.id, Arc::new(old));
    Some(renamed)
}

/// The combined records of one cluster.
struct ClusterCatalog<'a> {
    snapshot: &'a State,
    fleet: FleetId,
    /// The newest record.
    newest: &'a State,
    cluster: &'a Cluster,
    points: BTreeMap<Sequence, &'a PointRow>,
    bundles: OrdMap<BundleId, Arc<BundleRow>>,
    headers: &'a BTreeMap<BundleId, SignedHeader>,
    /// Every signing key that the snapshot or the newest record has for the cluster.
    signers: Vec<SigningPublicKey>,
    /// Bundles whose header is not signed by one of `signers`, or contradicts the record.
    invalid: BTreeSet<BundleId>,
}

impl<'a> ClusterCatalog<'a> {
    fn new(
        snapshot: &'a State,
        records: &'a [CatalogRecord],
        headers: &'a BTreeMap<BundleId, SignedHeader>,
    ) -> Option<Self> {
        let CatalogRecord { name, state: newest } = records.last()?;
        let (fleet, cluster) = (snapshot.fleet()?.id, newest.cluster(&name.cluster)?);
        let mut signers = vec![cluster.signing_key];
        signers.extend(snapshot.cluster(&cluster.id).map(|known| known.signing_key));
        signers.extend(newest.lineage_of(&cluster.id).iter().flat_map(|row| &row.former));
        let mut points = BTreeMap::new();
        let mut bundles: OrdMap<BundleId, Arc<BundleRow>> = OrdMap::new();
        for record in records {
            points.extend(record.state.points(&cluster.id).map(|point| (point.sequence, point)));
            bundles.extend(record.state.bundles.clone());
        }
        let mut invalid = BTreeSet::new();
        for (id, mut row) in bundles.clone() {
            let changed = Arc::make_mut(&mut row);
            match (snapshot.bundle(&id), headers.get(&id)) {
                (Some(known), _) => changed.facts = known.facts.clone(),
                (None, None) => changed.object = None,
                (None, Some(signed)) => {
                    let is_signed = signers.iter().any(|key| signed.verify(key).is_ok());
                    if !is_signed || !header_matches_row(signed, fleet, &changed.facts) {
                        invalid.insert(id);
                    }
                }
            }
            if changed.facts.cluster != cluster.id {
                invalid.insert(id);
            }
            bundles.insert(id, row);
        }
        Some(Self { snapshot, fleet, newest, cluster, points, bundles, headers, signers, invalid })
    }

    /// Verifies a backup, and returns the keys that signed the parts that the snapshot lacks.
    fn verify(&self, point: &PointRow) -> Option<Vec<SigningPublicKey>> {
        let facts = |id: &BundleId| &self.bundles[id].facts;
        let (manifest, wraps) = (facts(&point.manifest), facts(&point.wraps));
        let key_bundle = facts(&point.key_bundle);
        let can_decrypt = |id: &BundleId| {
            !matches!(facts(id).kind, BundleKind::Config | BundleKind::Manifest)
                || facts(id).dek_ids.iter().all(|dek| key_bundle.dek_ids.contains(dek))
        };
        let is_consistent = (manifest.kind, manifest.base) == (BundleKind::Manifest, point.base)
            && key_bundle.kind == BundleKind::Key
            && (wraps.kind, wraps.predecessor) == (BundleKind::Wraps, Some(point.key_bundle))
            && point.needs.iter().all(|id| !self.invalid.contains(id) && can_decrypt(id));
        if !is_consistent {
            return None;
        }
        let headers = point.needs.iter().filter_map(|id| self.headers.get(id));
        let mut signers: Vec<_> = headers.map(|signed| signed.header().signer).collect();
        if let Some(signature) = &point.statement {
            let statement = PointStatement {
                fleet: self.fleet,
                cluster: point.cluster,
                lineage: point.lineage,
                sequence: point.sequence,
                epoch: point.epoch,
                taken: point.taken,
                manifest: point.manifest,
                key_bundle: point.key_bundle,
            };
            signers.push(*self.signers.iter().find(|key| statement.is_signed_by(key, signature))?);
            return Some(signers);
        }
        // A manifest is valid for one sequence number, so an old one cannot be replayed.
        let is_own_manifest = match self.headers.get(&point.manifest).map(SignedHeader::header) {
            Some(header) => (header.sequence, header.lineage) == (point.sequence, point.lineage),
            None => self.snapshot.bundle(&point.manifest).is_none(),
        };
        is_own_manifest.then_some(signers)
    }

    /// Adds the cluster's newer backups, and updates the locations of its older ones.
    fn merge_backups(&self, state: &mut State, has_bundles: bool) -> RecoveredCluster {
        let id = self.cluster.id;
        let known = self.snapshot.cluster(&id);
        let mut cluster = known
            .cloned()
            .unwrap_or(Cluster { head: ClusterHead::default(), ..self.cluster.clone() });
        let mut report = RecoveredCluster {
            name: cluster.name.clone(),
            is_new: known.is_none(),
            new_signing_key: known.is_none().then_some(cluster.signing_key),
            ..RecoveredCluster::default()
        };
        let snapshot_head = cluster.head.sequence;
        for point in self.points.values() {
            if point.sequence <= snapshot_head {
                if !has_bundles {
                    self.update_wraps(state, point);
                }
                continue;
            }
            // Skip a backup that was pruned after the record was written. The newest backup is
            // never pruned, so it is kept with its bundles marked absent.
            let is_gone = self.bundles[&point.manifest].object.is_none();
            if is_gone && point.sequence != self.cluster.head.sequence {
                continue;
            }
            let Some(signers) = self.verify(point) else {
                report.rejected.push(point.sequence);
                continue;
            };
            let mut point = PointRow::clone(point);
            if known.is_some_and(|known| signers.iter().any(|key| *key != known.signing_key)) {
                point.proofs = lineage::unapproved_proofs(point.proofs);
            }
            cluster.head = ClusterHead { sequence: point.sequence, manifest: Some(point.manifest) };
            report.added.push(point.sequence);
            state.insert_point(point, &self.bundles);
        }
        for (bundle, row) in self.bundles.iter().filter(|(id, _)| !self.invalid.contains(id)) {
            if let Some(merged) = state.bundle_mut(bundle) {
                merged.object = row.object.or(merged.object);
                let rotations = self.snapshot.keys.former.len();
                report.has_newer_recovery_key |= row.facts.recovery as usize > rotations;
            }
        }
        // Never reuse sequence numbers or epochs that the lost coordinators issued.
        cluster.epoch = cluster.epoch.max(self.cluster.epoch);
        cluster.sequence_floor = cluster.sequence_floor.max(self.cluster.sequence_floor);
        let is_genuine = !report.rejected.contains(&self.cluster.head.sequence);
        if is_genuine {
            cluster.lineage = cluster.lineage.max(self.cluster.lineage);
        }
        let has_new_key = is_genuine && cluster.signing_key != self.cluster.signing_key;
        state.clusters.insert(id, Arc::new(cluster));
        if has_new_key {
            lineage::set_unapproved_key(state, id, self.cluster.signing_key);
            report.new_signing_key = Some(self.cluster.signing_key);
        }
        report
    }

    /// Updates a backup in the snapshot with the wrapped keys from a later recovery key rotation.
    fn update_wraps(&self, state: &mut State, newer: &PointRow) {
        let Some(point) = self.snapshot.point(&newer.cluster, newer.sequence) else { return };
        let facts = &self.bundles[&newer.wraps].facts;
        if self.headers.contains_key(&newer.wraps)
            && !self.invalid.contains(&newer.wraps)
            && (facts.kind, facts.predecessor) == (BundleKind::Wraps, Some(point.key_bundle))
        {
            let needs = point.needs.without(&point.wraps).update(newer.wraps);
            let point = PointRow { wraps: newer.wraps, needs, ..point.clone() };
            state.insert_point(point, &self.bundles);
        }
    }

    /// Merges holds, findings, key rotation orders and the state of the agent's certificates.
    fn merge_metadata(&self, state: &mut State, records: &[CatalogRecord]) {
        let (id, newest) = (self.cluster.id, self.newest);
        state.level = state.level.max(newest.level);
        if let (Some(ours), Some(theirs)) = (&mut state.fleet, newest.fleet())
            && ours.generation < theirs.generation
        {
            let ours = Arc::make_mut(ours);
            (ours.generation, ours.restored_from) = (theirs.generation, theirs.restored_from);
        }
        state.keys.orders.extend(newest.keys.orders.get(&id).map(|row| (id, *row)));
        if self.snapshot.cluster(&id).is_none() {
            state.keys.lineages.extend(newest.keys.lineages.get(&id).map(|row| (id, row.clone())));
        }
        let agent = PrincipalId::Agent(id);
        if let Some(theirs) = newest.parties.get(&agent)
            && state.principal(&agent).is_none_or(|ours| theirs.least >= ours.least)
        {
            state.parties.insert(agent, theirs.clone());
        }
        for record in records {
            for (sequence, hold) in record.state.holds_of(&id) {
                let key = (id, sequence);
                let is_longer = state.holds.get(&key).is_none_or(|ours| ours.until < hold.until);
                if is_longer && state.points.contains_key(&key) {
                    state.holds.insert(key, hold.clone());
                }
            }
        }
        for (key, finding) in newest.findings_of(FindingScope::Cluster(id)) {
            let mut merged = finding.clone();
            if let Some(ours) = state.findings.get(key) {
                merged.held.extend(state.held_by(key, ours));
                merged.held.sort_unstable();
                merged.held.dedup();
                merged.held.truncate(HELD_PER_FINDING_MAX);
            }
            state.findings.insert(key.clone(), Arc::new(merged));
        }
    }
}

/// Returns whether a bundle's signed header matches its row.
fn header_matches_row(signed: &SignedHeader, fleet: FleetId, facts: &BundleFacts) -> bool {
    let header = signed.header();
    (header.fleet, header.cluster, header.kind) == (fleet, facts.cluster, facts.kind)
        && header.body_bytes.checked_add(signed.trailer_bytes()) == Some(facts.bytes)
        && header.dek_ids == facts.dek_ids
        && header.predecessor == facts.predecessor.unwrap_or(BundleId::ZERO)
        && header.base == facts.base.unwrap_or(BundleId::ZERO)
}
