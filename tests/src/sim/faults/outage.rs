//! Stops all coordinators for hours or days, and checks the times of backups against the true time
//! (invariant T1). The oracle for pruning uses those times.

use std::collections::BTreeMap;

use proto_types::LogTime;
use storage_testing::disk::CrashLoss;

use crate::sim::admin::SimAdminRequest;
use crate::sim::host::BEGIN_MS;
use crate::sim::net::HostId;
use crate::sim::world::SimWorld;
use crate::sim::{run_for, wait_for_admin, wait_until};

const HOUR_MS: u64 = 3_600_000;
/// Largest accepted error of a commit time. It covers the delay of the acknowledgement.
const ERROR_MS: u64 = 60_000;

/// Causes one or two outages. Agents back up after each, before an admin confirms the time.
pub fn stop_all_coordinators(world: &mut SimWorld) {
    // The faults may have left log time wrong.
    world.admin_queue.submit(SimAdminRequest::ConfirmTime);
    wait_for_admin(world, "the time was not confirmed in time");
    // The total length of the outages, from each simulated time on.
    let mut skipped = BTreeMap::new();
    let mut total_ms = 0;
    for _ in 0..world.random.u8(1..=2) {
        let hours = if world.random.u8(0..4) == 0 { 1..24 } else { 25..200 };
        total_ms += world.random.u64(hours) * HOUR_MS;
        restart_later(world, total_ms);
        let since = world.now;
        skipped.insert(since, total_ms);
        wait_until(world, "no backups after an outage", |world| {
            world.now.is_multiple_of(500) && world.missing_backup(since).is_none()
        });
        check_commit_times(world, &skipped);
    }
    world.admin_queue.submit(SimAdminRequest::ConfirmTime);
    wait_for_admin(world, "the time was not confirmed after an outage");
    run_for(world, 5000);
    check_commit_times(world, &skipped);
}

/// Restarts all coordinators and agents with clocks that are `total_ms` ahead of simulated time.
fn restart_later(world: &mut SimWorld, total_ms: u64) {
    world.trace.note(format!("all coordinators stop, until hour {}", total_ms / HOUR_MS));
    let offset = i64::try_from(total_ms).expect("a few days");
    let ids: Vec<HostId> = world.members.keys().copied().collect();
    for id in ids {
        world.members[&id].host.set_clock_offset(offset);
        if !world.members[&id].is_retired {
            let starts_at = world.now + world.random.u64(10..1500);
            world.kill_member(id, CrashLoss::Unsynced, starts_at);
        }
    }
    for agent in world.agents.iter_mut().filter(|agent| !agent.is_superseded) {
        agent.host.kill(true);
        agent.host.set_clock_offset(offset);
        agent.starts_at = Some(world.now);
    }
}

/// Checks that each backup since the first outage has its true time, and that a point in time
/// during an outage selects a backup from before it.
fn check_commit_times(world: &SimWorld, skipped: &BTreeMap<u64, u64>) {
    let Some(newest) = world.checks.newest() else { return };
    for cluster in newest.state.clusters() {
        for (sequence, acknowledged) in world.oracle.backups(&cluster.name) {
            let backup = newest.state.backup(&cluster.id, proto_types::Sequence::new(sequence));
            let Some((backup, (ended, total_ms))) =
                backup.zip(skipped.range(..=acknowledged.at).next_back())
            else {
                continue;
            };
            let true_ms = BEGIN_MS + acknowledged.at + total_ms;
            let during = LogTime::from_millis(BEGIN_MS + ended + total_ms - HOUR_MS / 2);
            let selected = newest.state.backup_at(&cluster.id, during);
            if backup.committed.as_millis().abs_diff(true_ms) > ERROR_MS
                || selected.is_some_and(|selected| selected.sequence >= backup.sequence)
            {
                world.oracle.fail(format!(
                    "invariant_t1: {}@{sequence} was made at {true_ms}, but is dated {:?}",
                    cluster.name, backup.committed
                ));
            }
        }
    }
}
