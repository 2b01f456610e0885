//! Runs the linearizability test in `tests::suites::histories`. Exits with code 1 if a run fails or
//! too many runs are inconclusive.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use tests::host::binary::workspace;
use tests::suites::histories::{self, ReadConsistency};

/// Runs three-process fleets under kills, pauses and partitions, and checks that
/// the client histories are linearizable.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Number of conclusive runs required
    #[arg(long, default_value_t = 5)]
    runs: u64,
    /// Seed of the first run, incremented for each later run [default: derived from the commit]
    #[arg(long)]
    seed: Option<u64>,
    /// Allow stale reads, which the checker must detect
    #[arg(long)]
    local_reads: bool,
    /// Directory for the history and logs of unsuccessful runs [default: target/histories]
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
}

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    if let Err(reason) = histories::available() {
        eprintln!("cannot run on this machine: {reason}");
        return ExitCode::from(2);
    }
    let keep = arguments.keep.clone().unwrap_or_else(|| workspace().join("target/histories"));
    let reads =
        if arguments.local_reads { ReadConsistency::Local } else { ReadConsistency::Linearizable };
    let first = arguments.seed.unwrap_or_else(tests::seed::seed);
    let (mut good, mut void, mut bad, mut answered) = (0, 0, 0, 0);
    let mut seed = first;
    // Give up if inconclusive runs outnumber good ones by more than three, because the machine is
    // then unsuitable.
    while good + bad < arguments.runs && void <= good + 3 {
        let again = format!("cargo run --release -p tests -- histories --runs 1 --seed {seed}");
        // A run panics if its fleet does not recover. It has already printed the location of its
        // files.
        let Ok(run) = std::panic::catch_unwind(|| histories::run(seed, reads, &keep)) else {
            println!("seed {seed}: WRONG: the run was aborted\n  replay: {again}");
            bad += 1;
            seed += 1;
            continue;
        };
        let faults = run.plan.steps.map(|step| format!("{:?} {}", step.fault, step.whom));
        let verdict = if !run.wrong.is_empty() {
            bad += 1;
            "WRONG"
        } else if run.is_inconclusive() {
            void += 1;
            "inconclusive"
        } else {
            good += 1;
            answered += run.answered;
            "good"
        };
        println!(
            "seed {seed}: {verdict}; {} responses, {:.0} per second, {} unknown, {} leader changes; {}",
            run.answered,
            run.rate,
            run.unknown,
            run.leaders,
            faults.join(", ")
        );
        for what in run.wrong.iter().take(5) {
            println!("  {what}");
        }
        if let Some(kept) = &run.kept {
            println!("  kept in {}", kept.display());
            println!("  again: {again}");
        }
        seed += 1;
    }
    println!(
        "{good} good, {bad} wrong, {void} inconclusive; {answered} responses; seeds {first} to {}",
        seed - 1
    );
    if bad == 0 && good >= arguments.runs { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
