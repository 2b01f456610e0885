//! Deletes a cluster and its rows from the state, and releases bundles that are no longer needed.
//!
//! Nodes then garbage-collect their copies of released bundles, and the leader deletes the bucket
//! objects.

use proto_types::{BundleId, ClusterId, LogIndex, Sequence};

use crate::handlers::access::enrollment;
use crate::handlers::bundles::leases;
use crate::handlers::clusters::tasks;
use crate::handlers::context::ApplyContext;
use crate::handlers::pending_queue;
use crate::levels::{CATALOG_LEVEL, RETENTION_LEVEL};
use crate::model::{
    BundleFacts, BundleLocation, Event, FindingScope, ObjectRow, PrincipalId, PrunedObject,
};
use crate::state::State;

pub(crate) fn delete_cluster(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    cluster: &ClusterId,
) {
    leases::supersede_uploads(state, context, cluster);
    let backups: Vec<(ClusterId, Sequence)> =
        state.backups(cluster).map(|backup| (*cluster, backup.sequence)).collect();
    for backup in backups {
        state.backups.remove(&backup);
    }
    // Bundles are never shared between clusters.
    let bundles: Vec<BundleId> = state
        .bundles
        .iter()
        .filter(|(_, row)| row.facts.cluster == *cluster)
        .map(|(id, _)| *id)
        .collect();
    for bundle in bundles {
        release(state, &bundle, None);
    }
    // Snapshots do not protect the objects of a deleted cluster.
    for (key, _) in state.pruned_objects_of(cluster) {
        state.objects[&key].pruned = None;
    }
    state.keys.release_wraps(|row| row.cluster == *cluster);
    if let Some((change_id, _)) = state.pending_labels(cluster) {
        pending_queue::end(state, context, change_id);
    }
    let findings: Vec<_> = state
        .findings
        .keys()
        .filter(|key| key.scope == FindingScope::Cluster(*cluster))
        .cloned()
        .collect();
    for key in findings {
        state.findings.remove(&key);
        context.events.push(Event::FindingCleared { key });
    }
    let accepted = std::mem::take(&mut state.accepted_findings).into_iter();
    state.accepted_findings =
        accepted.filter(|key| key.scope != FindingScope::Cluster(*cluster)).collect();
    state.remove_holds(*cluster, |_, _| true);
    tasks::forget(state, *cluster);
    state.coverage.remove(cluster);
    state.drills.remove(cluster);
    state.agent_schedules.remove(cluster);
    state.access.clusters.remove(cluster);
    state.ca_rotation.moved.remove(&PrincipalId::Agent(*cluster));
    enrollment::revoke_deleted(state, &PrincipalId::Agent(*cluster));
    state.clusters.remove(cluster);
}

/// Releases a bundle that no backup needs. `pruned_at` is the log index of the prune command, if
/// retention released it.
pub(crate) fn release(state: &mut State, bundle: &BundleId, pruned_at: Option<LogIndex>) {
    let Some(row) = state.bundles.remove(bundle) else { return };
    // During a migration, the leader may have copied the bundle without recording it yet.
    let is_moving = !state.location.settled || state.location.to == BundleLocation::Bucket;
    let copies = Some(state.location.copies).filter(|copies| copies.get() != 0);
    let copy = copies.filter(|_| is_moving && state.level >= RETENTION_LEVEL);
    if let Some(generation) = row.object.or(copy) {
        let BundleFacts { cluster, kind, bytes, .. } = *row.facts;
        let pruned = pruned_at.filter(|_| state.level >= CATALOG_LEVEL);
        let pruned = pruned.map(|index| PrunedObject { index, cluster, kind });
        let object = ObjectRow { bytes, lease: None, pruned };
        state.objects.insert((generation, *bundle), object);
    }
}
