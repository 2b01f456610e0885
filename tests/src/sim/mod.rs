//! Deterministic simulation of a whole fleet in one thread.
//!
//! The production coordinators and agents run on an in-memory network, clocks and disks. In the
//! first phase, faults are injected while the invariants (`docs/ARCHITECTURE.md`) are checked on
//! every applied state. Then the faults stop, and the fleet must heal in bounded time. Every seed
//! ends with a disaster: rolled-back disks, or a bundle that is corrupted everywhere. The same seed
//! produces the same log, byte for byte.
//!
//! [`scenario`] runs scripted tests on the same hosts and network.

pub mod admin;
pub mod checks;
pub mod faults;
pub mod host;
pub mod member;
pub mod net;
pub mod objects;
pub mod scenario;
pub mod snapshot;
pub mod tasks;
pub mod workload;
pub mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use admin::SimAdminRequest;
use checks::retention::RetentionPolicy;
use faults::SimFaultInjector;
use host::trace::TraceSubscriber;
use net::HostId;
use storage_testing::disk::CrashLoss;
use tracing::dispatcher::{self, Dispatch};
use world::SimWorld;

#[cfg(not(any(tokio_unstable, doc)))]
compile_error!(
    "the simulation needs `--cfg tokio_unstable`, as .cargo/config.toml sets it: RUSTFLAGS in the \
     environment replaces that file's flags, so unset it or add the flag there"
);

/// Default duration of the fault phase, in simulated milliseconds.
pub const FAULTS_MS: u64 = 40_000;
/// Fault-free time in which the fleet initializes.
const STARTUP_MS: u64 = 4_000;
/// Time within which the fleet must heal after the faults stop.
const HEAL_MS: u64 = 120_000;
/// Interval between checks of all disks.
const DISK_CHECK_INTERVAL_MS: u64 = 5_000;

/// The last phase of a seed, after the fleet has healed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disaster {
    Corruption,
    MinorityRollback,
    MajorityRollback,
    TotalRollback,
}

/// Returns a seed's policy and disaster. Any twelve consecutive seeds cover all combinations.
fn plan(seed: u64) -> (Option<RetentionPolicy>, Disaster) {
    let policy =
        |has_holds| Some(RetentionPolicy::random(&mut fastrand::Rng::with_seed(seed), has_holds));
    match seed % 6 {
        0 | 3 => (policy(false), Disaster::Corruption),
        1 => (None, Disaster::MajorityRollback),
        2 => (policy(true), Disaster::MinorityRollback),
        4 => (policy(true), Disaster::MajorityRollback),
        _ if seed % 12 == 5 => (policy(false), Disaster::TotalRollback),
        _ => (None, Disaster::TotalRollback),
    }
}

/// Results of one seed.
#[derive(Debug, Clone)]
pub struct SimReport {
    pub seed: u64,
    /// Duration of the fault phase, in simulated milliseconds.
    pub faults_ms: u64,
    /// The violation, if any.
    pub failure: Option<String>,
    /// The last lines of the log.
    pub tail: String,
    /// Total simulated time and healing time, in milliseconds.
    pub simulated: (u64, u64),
    /// Numbers of acknowledged backups, reads, and backups that were decrypted and compared.
    pub totals: (u64, u64, u64),
    /// Number of backups that retention pruned.
    pub pruned: u64,
    /// Number of task runs whose backup was acknowledged.
    pub task_runs: u64,
    /// Number of states checked.
    pub states: u64,
    /// Number of faults by kind.
    pub faults: BTreeMap<&'static str, u64>,
}

/// Runs one seed with `faults_ms` simulated milliseconds of faults. If `is_printed` is set, the log
/// goes to standard output.
pub fn run(seed: u64, faults_ms: u64, is_printed: bool) -> SimReport {
    proto::tls::install_crypto_provider();
    host::trace::set_current_host("world");
    host::trace::install_panic_hook();
    let (policy, disaster) = plan(seed);
    let mut world = SimWorld::new(seed, is_printed, None, policy);
    // Seed the randomness that libraries use internally, for retry jitter and election timeouts.
    // This must follow the generation of the directory names.
    fastrand::seed(seed);
    storage::raft::runtime::seed_elections(Some(seed));
    let listener = Dispatch::new(TraceSubscriber(world.trace.clone()));
    dispatcher::with_default(&listener, || {
        let mut faults = SimFaultInjector::default();
        let run = AssertUnwindSafe(|| {
            let healed = fail_and_heal(&mut world, &mut faults, STARTUP_MS + faults_ms);
            if matches!(seed % 6, 2 | 3) && world.oracle.failure().is_none() {
                faults.counts.insert("long outage", 1);
                faults::outage::stop_all_coordinators(&mut world);
            }
            if world.oracle.failure().is_none() {
                let (name, cause): (_, fn(&mut SimWorld)) = match disaster {
                    Disaster::Corruption => {
                        ("corruption of all copies", faults::corruption::corrupt_new_bundles)
                    }
                    Disaster::MinorityRollback => {
                        ("minority rolled back", faults::rollback::restore_minority)
                    }
                    Disaster::MajorityRollback => {
                        ("majority rolled back", faults::rollback::restore_majority)
                    }
                    Disaster::TotalRollback => {
                        ("all rolled back", faults::total_rollback::restore_all)
                    }
                };
                faults.counts.insert(name, 1);
                cause(&mut world);
            }
            healed
        });
        let healed = catch_unwind(run).unwrap_or_default();
        if let Some(panic) = host::trace::take_panic() {
            world.oracle.fail(panic);
        }
        let report = SimReport {
            seed,
            faults_ms,
            failure: world.oracle.failure(),
            tail: world.trace.tail(),
            simulated: (world.now, healed),
            totals: world.oracle.totals(),
            pruned: world.checks.pruned(),
            task_runs: world.oracle.tasks.acknowledged_runs(),
            states: world.checks.count(),
            faults: std::mem::take(&mut faults.counts),
        };
        drop(world);
        report
    })
}

/// The coordinator that leads at the start of a scripted scenario.
const LEADER: HostId = 1;

/// Runs a scenario on a healthy fleet that [`LEADER`] leads.
fn with_leader<T>(seed: u64, members: HostId, scenario: impl FnOnce(SimWorld) -> T) -> T {
    with_policy(seed, members, None, scenario)
}

/// Like [`with_leader`], for a fleet with a retention policy.
fn with_policy<T>(
    seed: u64,
    members: HostId,
    policy: Option<RetentionPolicy>,
    scenario: impl FnOnce(SimWorld) -> T,
) -> T {
    proto::tls::install_crypto_provider();
    host::trace::set_current_host("world");
    host::trace::install_panic_hook();
    let mut world = SimWorld::new(seed, false, Some(members), policy);
    fastrand::seed(seed);
    storage::raft::runtime::seed_elections(Some(seed));
    let listener = Dispatch::new(TraceSubscriber(world.trace.clone()));
    dispatcher::with_default(&listener, || {
        run_until(&mut world, STARTUP_MS, |_| false);
        world.admin_queue.submit(SimAdminRequest::Transfer(LEADER));
        run_until(&mut world, 2 * STARTUP_MS, |_| false);
        scenario(world)
    })
}

/// Blocks the leader's traffic to each set of followers in turn, for a number of milliseconds.
/// The followers still reach each other. Returns whether that caused an election.
pub fn flap_followers(seed: u64, outages: &[(&[HostId], u64)]) -> bool {
    const RECOVERY_MS: u64 = 3000;
    with_leader(seed, 3, |mut world| {
        let start = world.now + RECOVERY_MS;
        run_until(&mut world, start, |_| false);
        world.trace.note("the outages begin");
        let has_election = |world: &SimWorld| {
            let log = world.trace.tail();
            let recent = log.rsplit("the outages begin").next().unwrap_or_default();
            recent.contains("starting an election") || recent.contains("leader changed")
        };
        outages.iter().any(|(followers, millis)| {
            followers.iter().for_each(|follower| world.network.cut(LEADER, *follower, true));
            let end = world.now + millis;
            let during = run_until(&mut world, end, has_election);
            world.network.heal_partitions();
            during || run_until(&mut world, end + RECOVERY_MS, has_election)
        })
    })
}

/// Rolls back all disks of a healthy fleet. Returns whether the fleet has a bucket, or the violation.
pub fn roll_back_all_disks(seed: u64) -> Result<bool, String> {
    with_leader(seed, 3, |mut world| {
        faults::total_rollback::restore_all(&mut world);
        match world.oracle.failure() {
            Some(failure) => Err(format!("{failure}\n{}", world.trace.tail())),
            None => Ok(world.objects.is_some()),
        }
    })
}

/// Recovers a fleet from its bucket while it is still pruning. Returns whether the seed's fleet has a
/// bucket, without which nothing is tested, or the violation.
pub fn recover_running_fleet(seed: u64) -> Result<bool, String> {
    let policy = RetentionPolicy::random(&mut fastrand::Rng::with_seed(seed), false);
    with_policy(seed, 3, Some(policy), |mut world| {
        let Some(objects) = world.objects.clone() else { return Ok(false) };
        faults::old_fleet::recover_while_running(&mut world, &objects);
        match world.oracle.failure() {
            Some(failure) => Err(format!("{failure}\n{}", world.trace.tail())),
            None => Ok(true),
        }
    })
}

/// Simulates a partially partitioned leader. Of five voters one is down, and the leader loses
/// contact with two but still reaches the last, whose vote those two need.
///
/// Returns the simulated milliseconds until the next commit, or an error if there is none within a
/// minute or another check fails.
pub fn partition_leader(seed: u64) -> Result<u64, String> {
    with_leader(seed, 5, |mut world| {
        world.kill_member(5, CrashLoss::Nothing, u64::MAX);
        for other in [2, 3] {
            world.network.cut(LEADER, other, true);
            world.network.cut(other, LEADER, true);
        }
        // Commits that were in flight have completed a second after the partition.
        let parted = world.now;
        let again = |world: &SimWorld| {
            let clusters =
                world.agents.iter().map(|agent| world.oracle.backups(&agent.site.cluster));
            clusters.flat_map(|backups| backups.into_values().map(|backup| backup.at)).max()
                > Some(parted + 1000)
        };
        let is_well = run_until(&mut world, parted + 60_000, again);
        let took = world.now - parted;
        match world.oracle.failure() {
            Some(failure) => Err(failure),
            None if !is_well => {
                Err(format!("nothing was committed in {took} ms\n{}", world.trace.tail()))
            }
            None => Ok(took),
        }
    })
}

/// Runs the simulation until `predicate` holds or the time `end` is reached. Returns whether the
/// condition held.
fn run_until(world: &mut SimWorld, end: u64, predicate: impl Fn(&SimWorld) -> bool) -> bool {
    while world.now < end && world.oracle.failure().is_none() {
        world.step();
        if world.now.is_multiple_of(500) && predicate(world) {
            return true;
        }
    }
    false
}

impl SimReport {
    /// Returns the command that reproduces this run.
    pub fn reproduce_command(&self) -> String {
        let (seed, faults) = (self.seed, self.faults_ms / 1000);
        format!("cargo run --release -p tests -- sim --seed {seed} --faults {faults} --trace")
    }
}

fn fail_and_heal(world: &mut SimWorld, faults: &mut SimFaultInjector, end: u64) -> u64 {
    let mut looked = 0;
    while world.now < end && world.oracle.failure().is_none() {
        if world.now > STARTUP_MS {
            faults.step(world);
        }
        for done in world.step() {
            faults.on_admin_result(world, &done);
        }
        if world.now >= looked + DISK_CHECK_INTERVAL_MS {
            looked = world.now;
            world.check_disks();
            checks::verdict::check_protected_clusters(world, &BTreeSet::new());
        }
    }
    faults.end(world);
    world.oracle.tasks.stop();
    let begun = world.now;
    world.admin_queue.submit(SimAdminRequest::ConfirmTime);
    while world.oracle.failure().is_none() {
        for done in world.step() {
            faults.on_admin_result(world, &done);
        }
        // The check is more expensive than a step, so it only runs periodically.
        let Some(missing) = world.now.is_multiple_of(500).then(|| world.not_healed(begun)) else {
            continue;
        };
        match missing {
            None => break,
            Some(what) if world.now > begun + HEAL_MS => {
                world.oracle.fail(format!("not healed {HEAL_MS} ms after the last fault: {what}"));
            }
            Some(_) => {}
        }
    }
    let healed = world.now - begun;
    world.trace.note(format!("healed after {healed} ms"));
    world.open_backups();
    checks::verdict::restore_protected_clusters(world);
    wait_for_admin(world, "points could not be opened in time");
    // A scrub finds the remaining bit rot that no read has detected. After it, no damaged copy is
    // exempt from the checks.
    world.scrub();
    wait_for_admin(world, "bundles could not be read again in time");
    if world.oracle.failure().is_none() {
        world.corrupted.clear();
        world.check_disks();
        world.check_no_plaintext();
    }
    healed
}

/// Runs until the simulated user has completed all requests.
fn wait_for_admin(world: &mut SimWorld, otherwise: &str) {
    wait_until(world, otherwise, |world| world.admin_queue.is_idle());
}

fn run_for(world: &mut SimWorld, millis: u64) {
    run_until(world, world.now + millis, |_| false);
}

/// Runs until `is_done`, and fails with `otherwise` if that takes too long.
fn wait_until(world: &mut SimWorld, otherwise: &str, is_done: impl Fn(&mut SimWorld) -> bool) {
    let limit = world.now + HEAL_MS;
    while world.oracle.failure().is_none() && !is_done(world) {
        world.step();
        if world.now > limit {
            world.oracle.fail(otherwise);
        }
    }
}
