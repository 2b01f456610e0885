//! Simulates restoring coordinators from old disk images, and checks that none follows a leader
//! whose Raft log lacks its committed entries (invariant R5).
//!
//! A marker cluster is registered in each of the diverging logs, so the checks do not depend on how
//! the product tells them apart.

use std::collections::BTreeMap;
use std::path::PathBuf;

use coordinator_core::State;
use proto_types::{BundleId, NodeId};
use storage_testing::disk::{CrashLoss, SimDisk};

use crate::sim::admin::SimAdminRequest;
use crate::sim::checks::bundle_path;
use crate::sim::net::HostId;
use crate::sim::world::SimWorld;
use crate::sim::{run_for, wait_until};

/// Registered after the images were taken and before they are restored.
pub const ORIGINAL: &str = "original-history";
/// Registered after the images are restored.
pub const SECOND: &str = "second-history";

/// Returns the marker clusters in a state.
pub fn markers(state: &State) -> impl Iterator<Item = &'static str> {
    [ORIGINAL, SECOND].into_iter().filter(|name| state.cluster_named(name).is_some())
}

/// The voters, split by whether they are restored.
struct RollbackGroups {
    images: BTreeMap<HostId, SimDisk>,
    restored: Vec<HostId>,
    intact: Vec<HostId>,
}

/// Restores a minority. Each restored node is rejected or catches up, and all the usual checks
/// still apply.
pub fn restore_minority(world: &mut SimWorld) {
    let count = world.voters().len().saturating_sub(1) / 2;
    let split = take_images(world, count);
    stop(world, &split.restored);
    // Afterward, every intact node has all entries that the restored ones acknowledged.
    mark(world, ORIGINAL, &split.intact);
    restore_images(world, &split);
    let mut expected = split.intact.clone();
    if world.random.bool() {
        // The restored nodes start first, so no other coordinator can reject them.
        stop(world, &split.intact);
        start(world, &split.restored);
        run_for(world, 2500);
        start(world, &split.intact);
        expected.extend(&split.restored);
    } else {
        start(world, &split.restored);
    }
    mark(world, SECOND, &expected);
}

/// Restores a majority, lets it commit a second history, and then reconnects the intact nodes.
pub fn restore_majority(world: &mut SimWorld) {
    let quorum = world.voters().len() / 2 + 1;
    if quorum == world.voters().len() {
        // With two voters, no coordinator would keep the original history.
        return restore_minority(world);
    }
    let split = take_images(world, quorum);
    // Clients cannot expect linearizability across a rollback.
    world.admin_queue.stop_reading();
    for agent in &mut world.agents {
        agent.host.kill(true);
        agent.starts_at = None;
    }
    mark(world, ORIGINAL, &world.voters());
    let newest_bundles = newest_bundles(world, &split.intact);

    if world.random.bool() {
        stop(world, &split.intact);
    }
    for (&one, &other) in
        split.intact.iter().flat_map(|one| split.restored.iter().map(move |other| (one, other)))
    {
        world.network.cut(one, other, true);
        world.network.cut(other, one, true);
    }
    stop(world, &split.restored);
    world.checks.allow_fork(&split.intact);
    restore_images(world, &split);
    start(world, &split.restored);
    // Without a restart, both histories often use the same terms.
    for _ in 0..world.random.u8(0..4).saturating_sub(1) {
        write(world, 1);
        stop(world, &split.restored);
        start(world, &split.restored);
    }
    write_some(world);
    mark(world, SECOND, &split.restored);

    world.network.heal_partitions();
    start(world, &split.intact);
    let running = |world: &SimWorld, nodes: &[HostId]| {
        nodes.iter().filter(|id| !world.diverged.contains(id)).count()
    };
    wait_until(world, "invariant_r5: both histories are still running", |world| {
        if world.admin_queue.is_idle() {
            let node = split.intact[world.random.usize(..split.intact.len())];
            world.admin_queue.submit(SimAdminRequest::RequireUnserved { node, cluster: ORIGINAL });
        }
        running(world, &split.intact) == 0 || running(world, &split.restored) < quorum
    });

    let stopped: Vec<_> = world.diverged.iter().map(|id| (*id, files(world, *id))).collect();
    // Long enough for a restart, as by systemd.
    run_for(world, 2500);
    for (id, before) in stopped {
        if files(world, id) != before {
            world.oracle.fail(format!("invariant_r5: a restart changed the disk of node-{id}"));
        }
    }
    for (id, bundle) in newest_bundles {
        if world.members[&id].disk.content(&bundle_path(bundle)).is_err() {
            world.oracle.fail(format!("invariant_r5: node-{id} deleted {}", bundle.short()));
        }
    }
}

/// Takes images of `count` voters, and lets the fleet continue.
fn take_images(world: &mut SimWorld, count: usize) -> RollbackGroups {
    let mut voters = world.voters();
    let learners: Vec<_> =
        world.members.keys().copied().filter(|id| !voters.contains(id)).collect();
    stop(world, &learners);
    world.random.shuffle(&mut voters);
    if world.random.bool() {
        stop(world, &voters);
    }
    let (restored, intact) = voters.split_at(count);
    world.trace.note(format!("disk images are taken of {restored:?}"));
    let images = restored.iter().map(|id| (*id, world.members[id].disk.fork())).collect();
    start(world, &voters);
    let pause = world.random.u64(500..3000);
    run_for(world, pause);
    write_some(world);
    RollbackGroups { images, restored: restored.to_vec(), intact: intact.to_vec() }
}

fn restore_images(world: &mut SimWorld, split: &RollbackGroups) {
    for (id, member) in &mut world.members {
        if let Some(image) = split.images.get(id) {
            world.trace.note(format!("node-{id} is restored from its image"));
            member.disk = image.fork();
        }
    }
}

pub(crate) fn stop(world: &mut SimWorld, nodes: &[HostId]) {
    nodes.iter().for_each(|id| world.kill_member(*id, CrashLoss::Nothing, u64::MAX));
}

pub(crate) fn start(world: &mut SimWorld, nodes: &[HostId]) {
    for id in nodes {
        if !world.members[id].host.is_up() {
            world.start_member(*id);
        }
    }
}

/// Commits `count` log entries that change nothing.
fn write(world: &mut SimWorld, count: u64) {
    world.admin_queue.submit(SimAdminRequest::Fill(count));
    wait_until(world, "writes were not committed in time", |world| world.admin_queue.is_idle());
}

/// Makes the log a little longer, or long enough to be purged.
fn write_some(world: &mut SimWorld) {
    let is_long = world.random.u8(0..3) == 0;
    let count = if is_long { world.snapshot_every + 10 } else { world.random.u64(..10) };
    write(world, count);
}

/// Registers a marker cluster, and waits until `nodes` have stored that it is committed.
fn mark(world: &mut SimWorld, marker: &'static str, nodes: &[HostId]) {
    let applied =
        |world: &SimWorld, id: &HostId| world.checks.applied_by(NodeId::new((*id).into()));
    world.admin_queue.submit(SimAdminRequest::Mark(marker));
    wait_until(world, "a marker was not applied in time", |world| {
        let has_it =
            |id| applied(world, id).is_some_and(|it| markers(&it.state).any(|m| m == marker));
        nodes.iter().all(has_it)
    });
    // The commit index is written with the next entry.
    let index = |world: &SimWorld, id| applied(world, id).map(|it| it.index);
    let before = nodes.iter().map(|id| index(world, id)).max().flatten();
    write(world, 1);
    wait_until(world, "a write was not applied in time", |world| {
        nodes.iter().all(|id| index(world, id) > before)
    });
}

/// Returns the bundle files of the newest backups that each of `nodes` has on disk.
fn newest_bundles(world: &SimWorld, nodes: &[HostId]) -> Vec<(HostId, BundleId)> {
    let Some(newest) = world.checks.newest() else { return Vec::new() };
    let backups = newest.state.clusters().filter_map(|it| newest.state.newest_backup(&it.id));
    let bundles = backups.flat_map(|backup| backup.needs.iter().copied());
    let on_disks =
        bundles.filter(|id| newest.state.bundle(id).is_some_and(|it| it.object.is_none()));
    on_disks
        .flat_map(|bundle| nodes.iter().map(move |id| (*id, bundle)))
        .filter(|(id, bundle)| world.members[id].disk.content(&bundle_path(*bundle)).is_ok())
        .collect()
}

fn files(world: &SimWorld, node: HostId) -> BTreeMap<PathBuf, Vec<u8>> {
    let disk = &world.members[&node].disk;
    let read = |path: PathBuf| disk.content(&path).ok().map(|content| (path, content));
    disk.files().into_iter().filter_map(read).collect()
}
