//! Silently corrupts every copy of a new bundle while retention runs. Later backups depend on that
//! bundle, so pruning must not leave a cluster with only those (invariant B5).

use std::collections::{BTreeMap, BTreeSet};

use coordinator_core::{BackupRow, State};
use proto_types::{BundleId, ClusterId};

use crate::sim::admin::SimAdminRequest;
use crate::sim::checks::{bundle_path, verdict};
use crate::sim::wait_until;
use crate::sim::world::SimWorld;

/// How long to wait for backups that upload a bundle.
const CORRUPT_MS: u64 = 4_000;
/// Time for retention to act, in addition to the policy's `within`.
const PRUNE_MS: u64 = 6_000;

/// Corrupts at most one bundle per cluster, checks every later state, and restores a backup of each.
pub fn corrupt_new_bundles(world: &mut SimWorld) {
    let Some(mut seen) = world.checks.newest() else { return };
    // Otherwise the agents overwrite the affected files before retention can do any harm.
    world.oracle.make_sources_append_only();
    let corrupt_until = world.now + CORRUPT_MS;
    let mut end = corrupt_until;
    let mut corrupted: BTreeMap<ClusterId, BundleId> = BTreeMap::new();
    while world.now < end && world.oracle.failure().is_none() {
        world.step();
        let Some(newest) = world.checks.newest().filter(|it| it.index > seen.index) else {
            continue;
        };
        for cluster in newest.state.clusters() {
            if let Some(bundle) = corrupted.get(&cluster.id) {
                if restorable(world, &newest.state, cluster.id, *bundle).is_none() {
                    let name = &cluster.name;
                    world
                        .oracle
                        .fail(format!("invariant_b5: {name} has no restorable backup left"));
                }
            } else if world.now < corrupt_until
                // Corrupt the bundle in the step that commits it, because no verification could
                // detect later damage in time.
                && let Some(bundle) = new_bundle(&seen.state, &newest.state, cluster.id)
            {
                corrupt(world, bundle);
                corrupted.insert(cluster.id, bundle);
                end = end.max(world.now + PRUNE_MS + world.policy.map_or(0, |it| it.within * 1000));
            }
        }
        // The check reads the disks, so it runs only when a loss has become known.
        if newest.state.absent_bundles() != seen.state.absent_bundles() {
            verdict::check_protected_clusters(world, &corrupted.values().copied().collect());
        }
        seen = newest;
    }
    verdict::check_protected_clusters(world, &corrupted.values().copied().collect());
    for (id, bundle) in corrupted {
        let Some(cluster) = seen.state.cluster(&id) else { continue };
        let sequences = restorable(world, &seen.state, id, bundle).into_iter().collect();
        world
            .admin_queue
            .submit(SimAdminRequest::Open { cluster: cluster.name.clone(), sequences });
    }
    wait_until(world, "backups could not be restored in time", |world| world.admin_queue.is_idle());
}

/// Returns the largest bundle that the cluster's newest backup has just uploaded. Bundles in the
/// Raft log are skipped, because the log is another copy.
fn new_bundle(before: &State, after: &State, cluster: ClusterId) -> Option<BundleId> {
    let bundles = after.bundles_of(after.newest_backup(&cluster)?);
    let uploaded = bundles.filter(|(id, row)| !row.in_log && before.bundle(id).is_none());
    uploaded.max_by_key(|(_, row)| row.facts.bytes).map(|(id, _)| *id)
}

fn corrupt(world: &mut SimWorld, bundle: BundleId) {
    world.trace.note(format!("a bit flips in every copy of bundle {}", bundle.short()));
    for member in world.members.values() {
        // A disk without a copy has nothing to corrupt.
        let _ = member.disk.flip_bit(&bundle_path(bundle), 20, 1);
    }
    if let Some(objects) = &world.objects {
        objects.corrupt(bundle);
    }
}

/// Returns the sequence number of the cluster's newest backup that the corruption does not affect.
fn restorable(
    world: &SimWorld,
    state: &State,
    cluster: ClusterId,
    bundle: BundleId,
) -> Option<u64> {
    // A copy that was still arriving, or a new upload, may have repaired it.
    let copies = world.members.values().filter_map(|it| it.disk.content(&bundle_path(bundle)).ok());
    let hashes: BTreeSet<BundleId> = copies.map(|content| BundleId::of(&content)).collect();
    let object = world.objects.as_ref().zip(state.bundle(&bundle));
    let is_repaired = hashes.contains(&bundle)
        || object.is_some_and(|(objects, row)| objects.holds(&bundle, row) == Some(true));
    let is_intact = |backup: &&BackupRow| is_repaired || !backup.needs.contains(&bundle);
    state.backups(&cluster).rev().find(is_intact).map(|backup| backup.sequence.get())
}
