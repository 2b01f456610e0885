//! A cluster goes, with everything that the state knows of it. What only its points needed is needed
//! no more: nodes sweep their copies, and the leader deletes what is in the bucket.

use proto_types::{BundleId, ClusterId, LogIndex, Sequence};

use crate::apply::Context;
use crate::catalog::CATALOG_LEVEL;
use crate::enrolment::{self, PartyId};
use crate::outcome::Event;
use crate::retention::RETENTION_LEVEL;
use crate::rows::{BundleFacts, BundleHome, ObjectRow, PrunedObject, Scope};
use crate::state::State;
use crate::{delayed, holds, leases};

pub(crate) fn delete_cluster(state: &mut State, context: &mut Context<'_>, cluster: &ClusterId) {
    leases::supersede_uploads(state, context, cluster);
    let points: Vec<(ClusterId, Sequence)> =
        state.points(cluster).map(|point| (*cluster, point.sequence)).collect();
    for point in points {
        state.points.remove(&point);
    }
    // Bundles are of one cluster.
    let bundles: Vec<BundleId> = state
        .bundles
        .iter()
        .filter(|(_, row)| row.facts.cluster == *cluster)
        .map(|(id, _)| *id)
        .collect();
    for bundle in bundles {
        release(state, &bundle, None);
    }
    // No snapshot keeps anything of a deleted cluster.
    for (key, _) in state.pruned_objects_of(cluster) {
        state.objects[&key].pruned = None;
    }
    if let Some((act, _)) = state.labels_waiting(cluster) {
        delayed::end(state, context, act);
    }
    let findings: Vec<_> = state
        .findings
        .keys()
        .filter(|key| key.scope == Scope::Cluster(*cluster))
        .cloned()
        .collect();
    for key in findings {
        state.findings.remove(&key);
        context.events.push(Event::FindingCleared { key });
    }
    holds::forget(state, cluster);
    state.succession.moved.remove(&PartyId::Agent(*cluster));
    enrolment::forget(state, &PartyId::Agent(*cluster));
    state.clusters.remove(cluster);
}

/// No point needs the bundle any more. `pruned_at` is the log entry, if retention released it.
pub(crate) fn release(state: &mut State, bundle: &BundleId, pruned_at: Option<LogIndex>) {
    let Some(row) = state.bundles.remove(bundle) else { return };
    // During a move the leader may have copied it and not said so yet.
    let is_moving = !state.home.settled || state.home.to == BundleHome::Bucket;
    let copies = Some(state.home.copies).filter(|copies| copies.get() != 0);
    let copy = copies.filter(|_| is_moving && state.level >= RETENTION_LEVEL);
    if let Some(generation) = row.object.or(copy) {
        let BundleFacts { cluster, kind, bytes, .. } = *row.facts;
        let pruned = pruned_at.filter(|_| state.level >= CATALOG_LEVEL);
        let pruned = pruned.map(|index| PrunedObject { index, cluster, kind });
        let object = ObjectRow { bytes, lease: None, pruned };
        state.objects.insert((generation, *bundle), object);
    }
}
