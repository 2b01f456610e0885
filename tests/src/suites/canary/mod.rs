//! Consistency test for coordinator snapshots under concurrent writes and injected faults.
//!
//! Writers commit continuously. While each snapshot is saved, a fault hits the leader, the
//! followers or the `snapshot save` process. Every write is a canary: it must be in every valid
//! snapshot if it was acknowledged before the save began, and in none if it began after the save
//! ended. A snapshot must contain exactly the log entries up to its index (invariant S1).

mod check;
mod plan;
mod round;
mod writers;

use std::time::Instant;

pub use check::{Canary, SaveInterval, SnapshotCanaries, check};
pub use plan::{CanaryFault, CanaryRoundPlan};

use crate::fleet::Fleet;
use crate::protocol::raw_cluster::RawCluster;
use crate::protocol::test_bundles::TestFileContent;
use round::CanaryRoundSetup;
use writers::CanaryWriters;

/// Number of clusters that write continuously.
const WRITERS: usize = 3;

/// Options for a canary run.
#[derive(Debug, Clone, Copy)]
pub struct CanaryOptions {
    /// Number of snapshots to save.
    pub snapshots: u32,
    /// Seed that determines the targets and timing of the faults.
    pub seed: u64,
    /// If set, runs only this round, with the same plan as in a full run.
    pub only: Option<u32>,
    /// Bytes of encrypted data to store up front, which the rate-limited save has to download.
    pub filler_bytes: usize,
    /// Whether to report each round on standard error.
    pub verbose: bool,
}

/// Results of a canary run.
#[derive(Debug, Clone, Default)]
pub struct CanaryReport {
    /// Seed of the run.
    pub seed: u64,
    /// Number of files that `snapshot inspect` accepts.
    pub good: u32,
    /// Number of saves that failed with an error and left no file.
    pub failed: u32,
    /// Number of saves that were killed before they finished.
    pub killed: u32,
    /// Number of valid files whose save had to restart through a new leader.
    pub retried: u32,
    /// Number of acknowledged writes.
    pub writes: u64,
    /// Violations found. Empty if the product behaved correctly.
    pub wrong: Vec<String>,
}

/// Saves a series of snapshots from three coordinator processes and checks each one.
///
/// Panics if the coordinators cannot start or do not recover from a fault.
pub async fn run(options: CanaryOptions) -> CanaryReport {
    let mut fleet = Fleet::start().await;
    fill(&fleet, options.filler_bytes).await;
    let mut writers = CanaryWriters::default();
    for number in 1..=WRITERS {
        writers.begin(&fleet, &format!("writer-{number}")).await;
    }
    let mut report = CanaryReport { seed: options.seed, ..CanaryReport::default() };
    let mut found = Vec::new();
    for round in 0..options.snapshots {
        if options.only.is_some_and(|only| only != round) {
            continue;
        }
        let plan = CanaryRoundPlan::generate(options.seed, round);
        let began = Instant::now();
        let range =
            CanaryRoundSetup { directory: fleet.scratch("canary"), filler: options.filler_bytes };
        let ended = round::run(&mut fleet, &writers, plan, &range).await;
        if options.verbose {
            eprintln!("round {round}: {plan:?}: {ended} ({:.1} s)", began.elapsed().as_secs_f64());
        }
        let wrong = ended.wrong.iter().map(|what| format!("round {round}, {plan:?}: {what}"));
        report.wrong.extend(wrong);
        match ended.exit {
            Some(0) => report.good += 1,
            Some(_) => report.failed += 1,
            None => report.killed += 1,
        }
        report.retried += u32::from(ended.retries > 0);
        found.extend(ended.found.map(|file| (round, file)));
    }
    let canaries = writers.end().await;
    report.writes = canaries.iter().filter(|canary| canary.acknowledged.is_some()).count() as u64;
    // Check again, now including the writes that were still unacknowledged when the file was first
    // inspected.
    for (round, (file, save)) in &found {
        let wrong = truncate_violations(check(file, save, &canaries));
        report.wrong.extend(wrong.iter().map(|what| format!("round {round}, at the end: {what}")));
    }
    report.wrong.extend(writers::find_lost_writes(&fleet, &canaries).await);
    report
}

/// Keeps only the first few violations. A snapshot from the wrong point in time lacks many backups,
/// and the rest add no information.
fn truncate_violations(mut wrong: Vec<String>) -> Vec<String> {
    let rest = wrong.len().saturating_sub(3);
    wrong.truncate(3);
    if rest > 0 {
        wrong.push(format!("and {rest} more"));
    }
    wrong
}

/// Stores filler data so that a rate-limited save takes some time.
async fn fill(fleet: &Fleet, bytes: usize) {
    let mut harbour = RawCluster::register(fleet, "harbour").await;
    let mut random = fastrand::Rng::with_seed(11);
    let contents: Vec<TestFileContent> = (0..4)
        .map(|number| {
            let mut noise = vec![0; bytes / 4];
            random.fill(&mut noise);
            TestFileContent::file(&format!("file-{number}"), &noise)
        })
        .collect();
    harbour.backup(&fleet.address(1), &contents).await;
}
