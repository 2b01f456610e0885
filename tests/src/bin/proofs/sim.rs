//! Command line of the deterministic simulator: `sim --seeds 0..2000` or `sim --seed 7 --trace`.
//!
//! Each seed runs in its own process. Process-wide state, such as log throttling, would otherwise
//! carry over from earlier seeds, and a failure could not be replayed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::{Command, ExitCode, Stdio};
use std::sync::{Mutex, mpsc};
use std::time::Instant;

use clap::Args;
use serde::{Deserialize, Serialize};
use tests::sim;

/// Simulates fleets of coordinators and agents under faults.
#[derive(Args)]
pub(crate) struct Arguments {
    /// Seeds to run, excluding the last
    #[arg(long, value_name = "A..B", default_value = "0..20", value_parser = range)]
    seeds: Range<u64>,
    /// Run only this seed
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Simulated seconds of faults per seed
    #[arg(long, value_name = "SECONDS", default_value_t = sim::FAULTS_MS / 1000)]
    faults: u64,
    /// Print the seed's log
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Continue after a seed fails
    #[arg(long)]
    keep_going: bool,
    /// Print the summary as JSON, for the parent process
    #[arg(long, requires = "seed", hide = true)]
    json: bool,
}

/// Results of one or more seeds.
#[derive(Default, Serialize, Deserialize)]
struct Summary {
    seeds: u64,
    failures: Vec<String>,
    acknowledged: u64,
    pruned: u64,
    simulated_ms: u64,
    faults: BTreeMap<String, u64>,
}

impl Summary {
    fn add(&mut self, other: Self) {
        self.seeds += other.seeds;
        self.failures.extend(other.failures);
        self.acknowledged += other.acknowledged;
        self.pruned += other.pruned;
        self.simulated_ms += other.simulated_ms;
        for (name, count) in other.faults {
            *self.faults.entry(name).or_default() += count;
        }
    }

    fn print(&self, started: Instant) {
        println!(
            "{} seeds in {} s, {} failed; {} backups acknowledged, {} pruned, {} faults, {} simulated hours",
            self.seeds,
            started.elapsed().as_secs(),
            self.failures.len(),
            self.acknowledged,
            self.pruned,
            self.faults.values().sum::<u64>(),
            self.simulated_ms / 3_600_000,
        );
    }
}

fn range(text: &str) -> Result<Range<u64>, String> {
    let ends = text.split_once("..").and_then(|(a, b)| Some(a.parse().ok()?..b.parse().ok()?));
    ends.filter(|seeds| !seeds.is_empty()).ok_or_else(|| "expected a range such as 0..2000".into())
}

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    let started = Instant::now();
    let summary = match arguments.seed {
        Some(seed) => run_here(seed, arguments),
        None => run_in_parallel(arguments, started),
    };
    if arguments.json {
        println!("{}", serde_json::to_string(&summary).expect("a summary is serializable"));
    } else {
        if arguments.seed.is_some() {
            summary.failures.iter().for_each(|failure| println!("{failure}"));
        }
        summary.print(started);
        println!("faults: {:?}", summary.faults);
    }
    if summary.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_here(seed: u64, arguments: &Arguments) -> Summary {
    let report = sim::run(seed, arguments.faults * 1000, arguments.trace);
    let describe = |failure| {
        // A replay at another speed can take another path, so keep the log of this run.
        let log = if arguments.trace { "" } else { &report.tail };
        format!("{log}seed {seed} failed: {failure}\n  replay: {}", report.reproduce_command())
    };
    Summary {
        seeds: 1,
        failures: report.failure.iter().map(describe).collect(),
        acknowledged: report.totals.0,
        pruned: report.pruned,
        simulated_ms: report.simulated.0,
        faults: report.faults.iter().map(|(name, count)| ((*name).to_owned(), *count)).collect(),
    }
}

fn run_in_child(seed: u64, faults: u64) -> Summary {
    let output = Command::new(std::env::current_exe().expect("the simulator's path"))
        .args(["sim", "--json", "--seed", &seed.to_string(), "--faults", &faults.to_string()])
        .stderr(Stdio::inherit())
        .output()
        .expect("the simulator starts");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| Summary {
        seeds: 1,
        failures: vec![format!("seed {seed} failed: the simulator exited with {}", output.status)],
        ..Summary::default()
    })
}

/// Runs the seeds on all cores, and prints failures and progress.
fn run_in_parallel(arguments: &Arguments, started: Instant) -> Summary {
    let seeds = Mutex::new(arguments.seeds.clone());
    let next_seed = || seeds.lock().expect("no worker panics with the lock").next();
    let (sender, results) = mpsc::sync_channel(0);
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            let sender = sender.clone();
            scope.spawn(move || {
                while let Some(seed) = next_seed()
                    && sender.send(run_in_child(seed, arguments.faults)).is_ok()
                {}
            });
        }
        drop(sender);
        let mut total = Summary::default();
        for result in results {
            result.failures.iter().for_each(|failure| println!("{failure}"));
            total.add(result);
            if !total.failures.is_empty() && !arguments.keep_going {
                break;
            }
            if total.seeds.is_multiple_of(100) {
                total.print(started);
            }
        }
        total
    })
}
