//! Checks that a cluster called protected can be restored, unless the damage could not yet be known.

use std::collections::BTreeSet;

use coordinator_core::{BackupRow, BundleRow, Cluster, State};
use proto_types::BundleId;

use super::bundle_path;
use crate::sim::admin::SimAdminRequest;
use crate::sim::world::SimWorld;

/// Returns the clusters that the state calls protected, each with its newest backup.
fn protected(state: &State) -> impl Iterator<Item = (&Cluster, Option<&BackupRow>)> {
    let findings = state.critical_fleet_findings();
    let clusters = state.clusters().filter(move |cluster| {
        state
            .evaluate_protection(cluster, &findings, Default::default(), state.log_time())
            .verdict
            .protected
    });
    clusters.map(|cluster| (cluster, state.newest_backup(&cluster.id)))
}

/// Returns whether an intact copy of a bundle exists, whatever the coordinators believe.
fn has_intact_copy(world: &SimWorld, id: &BundleId, row: &BundleRow) -> bool {
    let path = bundle_path(*id);
    let mut copies = world.members.values().filter_map(|member| member.disk.content(&path).ok());
    row.in_log
        || copies.any(|content| BundleId::of(&content) == *id)
        || world.objects.as_ref().is_some_and(|objects| objects.holds(id, row) == Some(true))
}

/// Checks that every bundle of a protected cluster's newest backup has an intact copy. A bundle in
/// `corrupted` is excused until the coordinators have found that no copy is left.
pub fn check_protected_clusters(world: &SimWorld, corrupted: &BTreeSet<BundleId>) {
    let Some(newest) = world.checks.newest() else { return };
    for (cluster, backup) in protected(&newest.state) {
        let is_available = |(id, row): (&BundleId, &BundleRow)| match corrupted.contains(id) {
            true => !row.has_no_copy(),
            false => has_intact_copy(world, id, row),
        };
        if !backup.is_some_and(|backup| newest.state.bundles_of(backup).all(is_available)) {
            let name = &cluster.name;
            world.oracle.fail(format!("{name} is called protected, but cannot be restored"));
        }
    }
}

/// Asks the admin to restore the newest backup of every protected cluster.
pub fn restore_protected_clusters(world: &SimWorld) {
    let Some(newest) = world.checks.newest() else { return };
    let mut count = 0;
    for (cluster, backup) in protected(&newest.state) {
        let sequences = backup.map(|backup| backup.sequence.get()).into_iter().collect();
        world
            .admin_queue
            .submit(SimAdminRequest::Open { cluster: cluster.name.clone(), sequences });
        count += 1;
    }
    world.trace.note(format!("{count} clusters are protected"));
}
