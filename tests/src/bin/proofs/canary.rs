//! Runs the snapshot consistency test in `tests::suites::canary`, and exits with code 1 on any
//! violation.

use std::process::ExitCode;

use clap::Args;
use tests::suites::canary::{self, CanaryOptions};

/// Saves snapshots during writes while killing and pausing processes at random, and checks
/// that each valid snapshot contains exactly the expected data.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Snapshots to save
    #[arg(long, default_value_t = 100)]
    snapshots: u32,
    /// Seed that selects the faults, their targets and their timing [default: derived from
    /// the commit]
    #[arg(long)]
    seed: Option<u64>,
    /// Run only this round of the seed
    #[arg(long, value_name = "ROUND")]
    only: Option<u32>,
    /// MiB of encrypted data in the fleet
    #[arg(long, value_name = "MIB", default_value_t = 24)]
    filler: usize,
}

#[tokio::main]
pub(crate) async fn run(arguments: &Arguments) -> ExitCode {
    let seed = arguments.seed.unwrap_or_else(tests::seed::seed);
    eprintln!("seed {seed}");
    let options = CanaryOptions {
        snapshots: arguments.snapshots,
        seed,
        only: arguments.only,
        filler_bytes: arguments.filler << 20,
        verbose: true,
    };
    let report = canary::run(options).await;
    println!(
        "seed {seed}: {} good ({} after a retry), {} failed, {} killed, {} wrong; {} writes",
        report.good,
        report.retried,
        report.failed,
        report.killed,
        report.wrong.len(),
        report.writes
    );
    for what in &report.wrong {
        println!("wrong: {what}");
    }
    if report.wrong.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
