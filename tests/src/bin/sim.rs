//! Simulates fleets, one seed after the other: `sim --seeds 0..2000`, `sim --seed 7 --trace`, or `sim
//! --forever`. Ends with 1 and the command that repeats it when a seed failed.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use tests::sim::{self, Report};

/// Simulates fleets of coordinators and agents under faults.
#[derive(Parser)]
struct Arguments {
    /// Seeds to run, the last one not included
    #[arg(long, value_name = "A..B", default_value = "0..20", value_parser = range)]
    seeds: std::ops::Range<u64>,
    /// Run this seed only
    #[arg(long)]
    seed: Option<u64>,
    /// Simulated seconds of faults in each
    #[arg(long, value_name = "SECONDS", default_value_t = sim::FAULTS_MS / 1000)]
    faults: u64,
    /// Print the log of every seed
    #[arg(long)]
    trace: bool,
    /// Go on with the seeds that follow for as long as it is let
    #[arg(long)]
    forever: bool,
    /// Go on after a seed that failed
    #[arg(long)]
    keep_going: bool,
}

fn range(text: &str) -> Result<std::ops::Range<u64>, String> {
    let ends = text.split_once("..").and_then(|(a, b)| Some(a.parse().ok()?..b.parse().ok()?));
    ends.ok_or_else(|| "write it as 0..2000".to_owned())
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut seeds = arguments.seed.map_or(arguments.seeds, |seed| seed..seed + 1);
    if arguments.forever {
        seeds.end = u64::MAX;
    }
    let began = Instant::now();
    let mut faults: BTreeMap<&'static str, u64> = BTreeMap::new();
    let (mut count, mut failed, mut points, mut simulated) = (0_u64, 0_u64, 0_u64, 0_u64);
    let mut pruned = 0;
    for seed in seeds {
        let report = sim::run(seed, arguments.faults * 1000, arguments.trace);
        count += 1;
        points += report.totals.0;
        pruned += report.pruned;
        simulated += report.simulated.0;
        report.faults.iter().for_each(|(name, times)| *faults.entry(name).or_default() += times);
        if report.failure.is_some() {
            failed += 1;
            tell(&report);
            if !arguments.keep_going {
                break;
            }
        }
        if count.is_multiple_of(100) || arguments.seed.is_some() {
            let took = began.elapsed().as_secs_f64();
            println!(
                "{count} seeds, {failed} failed, {points} points acknowledged, {} simulated hours in {took:.0} s; \
                 seed {seed}: {} lines, sha256 {}",
                simulated / 3_600_000,
                report.log.0,
                report.log.1
            );
        }
    }
    let took = began.elapsed().as_secs_f64();
    println!(
        "{count} seeds in {took:.1} s, {failed} failed; {points} points acknowledged, {pruned} pruned; faults: {faults:?}"
    );
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn tell(report: &Report) {
    let failure = report.failure.as_deref().unwrap_or_default();
    println!("seed {} failed: {failure}", report.seed);
    println!("  again: {}", report.again());
}
