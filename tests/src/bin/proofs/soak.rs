//! Runs the soak test in `tests::suites::load`.
//!
//! Exits with code 1 if a commit failed or was too slow, pruning fell behind, a node exceeded its
//! memory limit, or memory use or the number of open files kept growing.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use tests::suites::load::{self, COMMIT_MAX, LoadTestOptions, MEMORY_MAX};

/// Runs a fleet under normal and hostile load, and reports each node's memory and open files.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Duration of the load with hostile clients
    #[arg(long, default_value_t = 20)]
    minutes: u64,
    /// Number of hostile connections
    #[arg(long, default_value_t = 1000)]
    crowd: usize,
    /// Number of backups before that load. The default fills the feed of the `Watch` method
    #[arg(long, default_value_t = 60_000)]
    history: usize,
}

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    let lasts = Duration::from_secs(arguments.minutes * 60);
    let Arguments { crowd, history, .. } = *arguments;
    let report = load::run(LoadTestOptions { lasts, crowd, history, verbose: true });
    let (commits, longest, kept) = (report.commits, report.longest, report.kept);
    println!(
        "{commits} commits, the longest took {longest:?}; {kept} of {} backups kept",
        commits + history
    );
    report.failed.iter().take(5).for_each(|what| println!("failed: {what}"));
    let mut good =
        report.failed.is_empty() && longest < COMMIT_MAX && kept < (commits + history) / 10;
    println!("node  before  early   late   peak  after MiB; files before, early, late, after");
    for (node, held) in (1..).zip(&report.nodes) {
        let (early, late) = (held.median(2..4), held.median(8..10));
        let memory =
            [held.before.memory, early.memory, late.memory, held.peak(), held.after.memory];
        let memory = memory.map(|bytes| format!("{:>6}", bytes >> 20)).join(" ");
        let files = [held.before.files, early.files, late.files, held.after.files];
        println!("{node:>4} {memory}; {files:?}");
        let grown = late.memory.saturating_sub(early.memory);
        good &= held.peak() < MEMORY_MAX && grown <= early.memory / 10;
        good &= late.files <= early.files + early.files / 10;
    }
    if good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
