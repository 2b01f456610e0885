//! Fault injection for the simulation. The seed determines the faults and their timing, and faults
//! can overlap.
//!
//! All faults are survivable: none destroys the last intact copy of acknowledged data.

pub mod corruption;
pub mod old_fleet;
pub mod outage;
pub mod rollback;
pub mod total_rollback;

use std::collections::BTreeMap;
use std::io::ErrorKind;

use proto_types::{BundleId, NodeId};
use storage_testing::disk::{CrashLoss, DiskOperation};

use super::admin::{SimAdminOutcome, SimAdminRequest};
use super::net::{HostId, NetworkConditions};
use super::world::{MEMBERS_MAX, SimWorld};

/// A scheduled action that starts, continues or reverts a fault.
#[derive(Debug, Clone)]
enum ScheduledFaultAction {
    Cut { from: HostId, to: HostId, is_cut: bool },
    Resume(HostId),
    ResumeAgent(usize),
    Space(HostId),
    Power(HostId),
    Clock(HostId),
    Objects,
}

/// Injects faults and reverts them.
#[derive(Default)]
pub struct SimFaultInjector {
    later: BTreeMap<(u64, u64), ScheduledFaultAction>,
    planned: u64,
    next_at: u64,
    /// Number of injected faults by kind.
    pub counts: BTreeMap<&'static str, u64>,
    is_changing: bool,
}

impl SimFaultInjector {
    fn schedule(&mut self, at: u64, what: ScheduledFaultAction) {
        self.planned += 1;
        self.later.insert((at, self.planned), what);
    }

    /// Runs the scheduled actions that are due, and injects the next fault if it is time.
    pub fn step(&mut self, world: &mut SimWorld) {
        while let Some(entry) = self.later.first_entry().filter(|e| e.key().0 <= world.now) {
            let what = entry.remove();
            self.run_action(world, what);
        }
        if self.next_at <= world.now {
            self.next_at = world.now + world.random.u64(100..2500);
            self.inject_random(world);
        }
    }

    /// Reverts all faults that can be reverted.
    pub fn end(&mut self, world: &mut SimWorld) {
        for what in std::mem::take(&mut self.later).into_values() {
            if !matches!(what, ScheduledFaultAction::Cut { is_cut: true, .. }) {
                self.run_action(world, what);
            }
        }
        world.network.heal_partitions();
        world.network.set_conditions(NetworkConditions::HEALTHY);
        for member in world.members.values_mut() {
            member.disk.clear_faults();
            // Cancel any pending power cut whose process was killed first.
            member.disk.fail_from(u64::MAX);
            member.starts_at = member.starts_at.map(|at| at.min(world.now));
        }
        world.trace.note("all faults end");
    }

    fn run_action(&mut self, world: &mut SimWorld, what: ScheduledFaultAction) {
        world.trace.note(format!("{what:?}"));
        let now = world.now;
        match what {
            ScheduledFaultAction::Cut { from, to, is_cut } => world.network.cut(from, to, is_cut),
            ScheduledFaultAction::Resume(id) => {
                if let Some(member) = world.members.get_mut(&id).filter(|m| m.host.is_paused()) {
                    member.host.resume(now);
                }
            }
            ScheduledFaultAction::ResumeAgent(number) => world.agents[number].host.resume(now),
            ScheduledFaultAction::Space(id) => {
                if let Some(member) = world.members.get(&id) {
                    member.disk.set_capacity(None);
                }
            }
            ScheduledFaultAction::Power(id) => {
                let loss = Self::loss(world);
                let at = now + world.random.u64(200..6000);
                world.kill_member(id, loss, at);
            }
            ScheduledFaultAction::Objects => {
                if let Some(objects) = &world.objects {
                    objects.set_failing(0);
                }
            }
            ScheduledFaultAction::Clock(id) => {
                if let Some(member) = world.members.get(&id) {
                    member.host.set_clock_offset(0);
                }
            }
        }
    }

    fn loss(world: &mut SimWorld) -> CrashLoss {
        match world.random.u8(0..3) {
            0 => CrashLoss::Nothing,
            1 => CrashLoss::Unsynced,
            _ => CrashLoss::TornLastWrite { kept_bytes: world.random.usize(0..2000) },
        }
    }

    fn any_member(world: &mut SimWorld) -> Option<HostId> {
        let up: Vec<HostId> =
            world.members.iter().filter(|(_, m)| m.host.is_up()).map(|(id, _)| *id).collect();
        (!up.is_empty()).then(|| up[world.random.usize(..up.len())])
    }

    fn inject_random(&mut self, world: &mut SimWorld) {
        let Some(id) = Self::any_member(world) else { return };
        let now = world.now;
        let name = match world.random.u8(0..45) {
            0..=3 => {
                let loss = Self::loss(world);
                let at = now + world.random.u64(200..8000);
                world.kill_member(id, loss, at);
                "crash"
            }
            4..=6 => {
                // Fail partway through the node's next writes.
                let disk = &world.members[&id].disk;
                disk.fail_from(disk.operations() + world.random.u64(1..60));
                self.schedule(now + world.random.u64(20..500), ScheduledFaultAction::Power(id));
                "power cut between two writes"
            }
            7 => {
                for id in world.voters() {
                    let (loss, at) = (Self::loss(world), now + world.random.u64(200..3000));
                    world.kill_member(id, loss, at);
                }
                "power cut everywhere"
            }
            8..=10 => {
                if let Some(member) = world.members.get_mut(&id) {
                    member.host.pause();
                }
                self.schedule(now + world.random.u64(300..6000), ScheduledFaultAction::Resume(id));
                "pause"
            }
            11..=16 => self.partition(world, id),
            17..=19 => {
                let network_conditions = NetworkConditions {
                    jitter: world.random.u64(0..60),
                    lost: world.random.u64(0..60),
                    broken: world.random.u64(0..300),
                };
                world.trace.note(format!("{network_conditions:?}"));
                world.network.set_conditions(network_conditions);
                "weather"
            }
            20..=21 => {
                let operation =
                    [DiskOperation::Write, DiskOperation::SyncFile, DiskOperation::SyncDir]
                        [world.random.usize(..3)];
                let place = ["/log", "/bundles", "/snapshots", "/data"][world.random.usize(..4)];
                world.trace.note(format!("the next {operation:?} below {place} fails"));
                world.members[&id].disk.fail_path(operation, place, ErrorKind::Other, 1);
                "input/output error"
            }
            22 => {
                let disk = &world.members[&id].disk;
                let used: usize =
                    disk.files().iter().map(|f| disk.content(f).map_or(0, |c| c.len())).sum();
                disk.set_capacity(Some(used as u64 + world.random.u64(0..200_000)));
                self.schedule(now + world.random.u64(500..6000), ScheduledFaultAction::Space(id));
                "full disk"
            }
            23..=24 => {
                if !Self::rot(world, id) {
                    return;
                }
                "bit rot"
            }
            25 => {
                let wrong = world.random.i64(-4_000_000..4_000_000);
                world.trace.note(format!("the clock of node-{id} is wrong by {wrong} ms"));
                world.members[&id].host.set_clock_offset(wrong);
                self.schedule(now + world.random.u64(1000..9000), ScheduledFaultAction::Clock(id));
                "clock jump"
            }
            26 => {
                world.admin_queue.submit(SimAdminRequest::Transfer(id));
                "leader transfer"
            }
            31..=32 => {
                world.admin_queue.submit(SimAdminRequest::Snapshot);
                "snapshot under faults"
            }
            27..=28 => {
                if !self.change_members(world) {
                    return;
                }
                "membership change"
            }
            29..=30 => {
                if !self.disturb_agent(world) {
                    return;
                }
                "agent killed or cloned"
            }
            37..=38 => {
                let Some(objects) = &world.objects else { return };
                // Some, most or all requests fail.
                let failing = [100, 600, 1000][world.random.usize(..3)];
                objects.set_failing(failing);
                world.trace.note(format!("{failing} of 1000 requests to the object store fail"));
                self.schedule(now + world.random.u64(500..8000), ScheduledFaultAction::Objects);
                "object store in trouble"
            }
            39..=41 => {
                if world.objects.is_none() {
                    return;
                }
                world
                    .admin_queue
                    .submit(SimAdminRequest::Location { in_bucket: world.random.u8(0..3) > 0 });
                "move of the bundles' home"
            }
            42..=44 => {
                if !world.policy.is_some_and(|policy| policy.has_holds) {
                    return;
                }
                let number = world.random.usize(..world.agents.len());
                let cluster = world.agents[number].site.cluster.clone();
                world.admin_queue.submit(SimAdminRequest::Hold {
                    cluster,
                    millis: world.random.u64(5_000..30_000),
                });
                "hold"
            }
            _ => {
                let number = world.random.usize(..world.agents.len());
                let cluster = world.agents[number].site.cluster.clone();
                let kek = world.random.bool();
                world.admin_queue.submit(SimAdminRequest::Keys { cluster, kek });
                "key rotation"
            }
        };
        world.trace.note(format!("{name}: node-{id}"));
        *self.counts.entry(name).or_default() += 1;
    }

    /// Partitions a host from one peer or all, in one direction or both, once or repeatedly.
    fn partition(&mut self, world: &mut SimWorld, id: HostId) -> &'static str {
        let others: Vec<HostId> = world.members.keys().copied().filter(|o| *o != id).collect();
        let only_one = world.random.u8(0..3) == 0;
        let both_ways = world.random.bool();
        let times = if world.random.u8(0..4) == 0 { world.random.u64(2..8) } else { 1 };
        let (lasts, inwards) = (world.random.u64(200..8000) / times, world.random.bool());
        let others = if only_one { &others[..1.min(others.len())] } else { &others[..] };
        for other in others {
            for time in 0..times {
                let begins = world.now + time * lasts * 2;
                for (from, to, is_it) in
                    [(id, *other, both_ways || !inwards), (*other, id, both_ways || inwards)]
                {
                    if is_it {
                        self.schedule(begins, ScheduledFaultAction::Cut { from, to, is_cut: true });
                        self.schedule(
                            begins + lasts,
                            ScheduledFaultAction::Cut { from, to, is_cut: false },
                        );
                    }
                }
            }
        }
        match (times > 1, both_ways) {
            (true, _) => "flapping partition",
            (false, true) => "partition",
            (false, false) => "one-way partition",
        }
    }

    /// Flips a bit in one copy of a bundle whose other copies are all intact.
    fn rot(world: &mut SimWorld, id: HostId) -> bool {
        let node = NodeId::new(id.into());
        let disk = &world.members[&id].disk;
        let Some(newest) = world.checks.newest() else { return false };
        let held = |(bundle, row): &(&BundleId, &coordinator_core::BundleRow)| {
            !row.in_log
                && row.holders.len() >= newest.voters.all().len()
                && !world.corrupted.iter().any(|(_, other)| other == *bundle)
                && disk.content(&super::checks::bundle_path(**bundle)).is_ok()
        };
        let bundles: Vec<BundleId> =
            newest.state.bundles().filter(held).map(|(bundle, _)| *bundle).collect();
        if bundles.is_empty() {
            return false;
        }
        let bundle = bundles[world.random.usize(..bundles.len())];
        let path = super::checks::bundle_path(bundle);
        let bytes = disk.content(&path).map_or(0, |content| content.len() as u64);
        let (at, bit) = (world.random.u64(..bytes.max(1)), world.random.u8(0..8));
        world.trace.note(format!("a bit of bundle {} on node-{id} flips", bundle.short()));
        world.corrupted.insert((node, bundle));
        disk.flip_bit(&path, at, bit).is_ok()
    }

    /// Starts a membership change that adds or removes a voter.
    fn change_members(&mut self, world: &mut SimWorld) -> bool {
        if self.is_changing {
            return false;
        }
        let voters = world.voters();
        let next = world.members.keys().max().map_or(1, |last| last + 1);
        if voters.len() > 3 && world.random.bool() {
            let leaves = voters[world.random.usize(..voters.len())];
            world.admin_queue.submit(SimAdminRequest::Remove(leaves));
        } else if voters.len() < 5 && next <= MEMBERS_MAX {
            world.admin_queue.submit(SimAdminRequest::Add(next));
        } else {
            return false;
        }
        self.is_changing = true;
        true
    }

    fn disturb_agent(&mut self, world: &mut SimWorld) -> bool {
        let number = world.random.usize(..world.agents.len());
        let now = world.now;
        let count = world.agents.len();
        let agent = &mut world.agents[number];
        if !agent.host.is_up() || agent.host.is_paused() || agent.is_superseded {
            return false;
        }
        if world.random.bool() {
            agent.host.kill(true);
            agent.starts_at = Some(now + world.random.u64(100..4000));
            return true;
        }
        if count > 12 {
            return false;
        }
        // Pause the agent's machine and start a clone of it. Both run once the original resumes.
        agent.host.pause();
        let site = agent.site.clone();
        let clone = world.clone_site(&site);
        if world.random.bool() {
            // Simulate a new machine that was given the old one's keys, rather than a clone.
            let instance = clone.directory.join("state/instance");
            std::fs::remove_file(instance).expect("an agent that ran has one");
        }
        let starts_at = now + world.random.u64(0..1000);
        world.add_agent(clone, Some(starts_at));
        self.schedule(
            now + world.random.u64(1000..9000),
            ScheduledFaultAction::ResumeAgent(number),
        );
        true
    }

    /// Continues a membership change after the simulated user has completed a request.
    pub fn on_admin_result(&mut self, world: &mut SimWorld, done: &SimAdminOutcome) {
        match done {
            SimAdminOutcome::Added { host, node } if u64::from(*host) == *node => {
                world.add_member(*host);
                world.admin_queue.submit(SimAdminRequest::Promote(*host));
            }
            // An earlier node was added but the response was lost. Remove this one, because node
            // IDs must match host numbers.
            SimAdminOutcome::Added { node, .. } => {
                world.admin_queue.submit(SimAdminRequest::Remove(
                    HostId::try_from(*node).unwrap_or(HostId::MAX),
                ));
            }
            SimAdminOutcome::Failed(
                SimAdminRequest::Add(_) | SimAdminRequest::Promote(_) | SimAdminRequest::Remove(_),
                _,
            )
            | SimAdminOutcome::Other(SimAdminRequest::Promote(_) | SimAdminRequest::Remove(_)) => {
                self.is_changing = false
            }
            _ => {}
        }
    }
}
