//! Crash test harness. A scenario runs on a simulated disk and records which writes were
//! acknowledged.
//!
//! The harness cuts the power at every operation and checks that those writes survive. It can also
//! drop each sync in turn and require that the check detects the loss.

mod bundles;
mod coverage;
mod data_dir;
mod log;
mod node;
mod repair;
pub(crate) mod snapshots;

use std::collections::BTreeMap;

use storage_testing::disk::{CrashLoss, SimDisk, SyncCall};

/// A disk workload and the conditions that must hold after a crash.
pub(crate) trait Scenario {
    /// The record of acknowledged writes.
    type Acknowledged: Default;

    /// Runs the workload on an empty disk. Stops with `Err` at the first disk failure.
    fn run(&self, disk: &SimDisk, acknowledged: &mut Self::Acknowledged) -> Result<(), String>;

    /// Reopens the data after a crash and compares it with `acknowledged`. `Err` describes the
    /// mismatch.
    fn check(&self, disk: &SimDisk, acknowledged: &Self::Acknowledged) -> Result<(), String>;
}

/// The ways in which a crash can affect unsynced writes.
pub(crate) const LOSSES: [CrashLoss; 8] = [
    CrashLoss::Nothing,
    CrashLoss::Unsynced,
    CrashLoss::TornLastWrite { kept_bytes: 0 },
    CrashLoss::TornLastWrite { kept_bytes: 1 },
    CrashLoss::TornLastWrite { kept_bytes: 8 },
    CrashLoss::TornLastWrite { kept_bytes: 57 },
    CrashLoss::TornLastWrite { kept_bytes: 100 },
    CrashLoss::TornLastWrite { kept_bytes: usize::MAX },
];

/// Cuts the power before every operation of the scenario, and after its last.
pub(crate) fn crash_at_every_operation<S: Scenario>(scenario: &S) {
    let operations = operations_of(scenario);
    assert!(operations > 10, "the scenario hardly touches the disk");
    for number in 1..=operations + 1 {
        for loss in LOSSES {
            if let Err(problem) = cut(scenario, number, loss, None) {
                panic!("power cut before operation {number} of {operations}, {loss:?}: {problem}");
            }
        }
    }
}

/// Specifies whether dropping a sync must be detectable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SyncRequirement {
    /// Dropping this sync must be detected.
    Always,
    /// Dropping at least one of the syncs with this name must be detected.
    Once(&'static str),
    /// This sync is exempt, for the given reason.
    Excused(&'static str),
}

/// Drops each sync in turn, and asserts that some power cut then loses acknowledged data.
pub(crate) fn assert_every_sync_is_required<S: Scenario>(
    scenario: &S,
    site: impl Fn(&SyncCall, usize) -> SyncRequirement,
) {
    let disk = SimDisk::new();
    scenario.run(&disk, &mut S::Acknowledged::default()).expect("the scenario works");
    let operations = disk.operations();
    let mut problems = String::new();
    let mut once: BTreeMap<&'static str, bool> = BTreeMap::new();
    for (number, sync) in disk.syncs().into_iter().enumerate() {
        let site = site(&sync, number);
        if matches!(site, SyncRequirement::Excused(_)) {
            continue;
        }
        // Earlier cuts cannot reveal the dropped sync, and those right after it are the most likely
        // to.
        let is_noticed = (sync.number + 1..=operations + 1)
            .any(|cut_at| cut(scenario, cut_at, CrashLoss::Unsynced, Some(number)).is_err());
        match site {
            SyncRequirement::Always if !is_noticed => {
                problems.push_str(&format!("\n#{number} {sync:?}"))
            }
            SyncRequirement::Once(name) => *once.entry(name).or_default() |= is_noticed,
            SyncRequirement::Always | SyncRequirement::Excused(_) => {}
        }
    }
    for (name, is_noticed) in once {
        if !is_noticed {
            problems.push_str(&format!("\nevery one of: {name}"));
        }
    }
    assert!(problems.is_empty(), "no test fails without these syncs:{problems}");
}

/// Cuts the power before one operation, optionally dropping one sync, and runs the scenario's
/// check.
pub(crate) fn cut<S: Scenario>(
    scenario: &S,
    number: u64,
    loss: CrashLoss,
    ignored_sync: Option<usize>,
) -> Result<(), String> {
    let disk = SimDisk::new();
    disk.fail_from(number);
    if let Some(sync) = ignored_sync {
        disk.ignore_sync(sync);
    }
    let mut acknowledged = S::Acknowledged::default();
    // An error comes either from the power cut or from the scenario detecting the dropped sync.
    let ended = scenario.run(&disk, &mut acknowledged);
    if let Err(problem) = &ended
        && disk.operations() < number
    {
        return Err(problem.clone());
    }
    // Disable the faults, whether or not they fired, so that the check runs on a reliable disk.
    disk.fail_from(u64::MAX);
    disk.ignore_sync(usize::MAX);
    disk.crash(loss);
    scenario.check(&disk, &acknowledged)
}

fn operations_of<S: Scenario>(scenario: &S) -> u64 {
    let disk = SimDisk::new();
    let mut acknowledged = S::Acknowledged::default();
    scenario.run(&disk, &mut acknowledged).expect("the scenario works");
    scenario.check(&disk.fork(), &acknowledged).expect("without a crash all is there");
    disk.operations()
}
