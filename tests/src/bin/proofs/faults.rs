//! Runs the full crash-point and corruption sweeps, and prints the tables for `docs/proof.md`. A
//! run takes from minutes to an hour.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use tests::faults::crash_points;
use tests::suites::sweep::{self, SweepRow};
use tests::{Agent, Fleet};

/// Corrupts files and kills processes, then checks the results.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    what: FaultCommand,
}

#[derive(Debug, Subcommand)]
enum FaultCommand {
    /// Corrupt each byte of every kind of file, and truncate, swap and replace the files
    Corruption {
        /// Corrupt every Nth byte
        #[arg(long, default_value_t = 1)]
        step: usize,
    },
    /// Damage one file of each kind on a real node, and the bundles of a running node
    Nodes {
        /// Number of times to damage each bundle
        #[arg(long, default_value_t = 20)]
        rounds: usize,
    },
    /// Kill real processes before each of their durable steps
    Points {
        /// Kill before every Nth step
        #[arg(long, default_value_t = 1)]
        every: usize,
    },
}

fn report(rows: &[SweepRow]) -> ExitCode {
    println!("{}", sweep::table(rows));
    for what in rows.iter().flat_map(|row| &row.unnoticed).take(50) {
        println!("undetected: {what}");
    }
    if rows.iter().all(SweepRow::is_good) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[tokio::main]
pub(crate) async fn run(arguments: &Arguments) -> ExitCode {
    match arguments.what {
        FaultCommand::Corruption { step } => {
            let swept = sweep::full::run(step).await;
            for kind in &swept.unknown {
                println!("file kind not covered: {kind}");
            }
            report(&swept.rows)
        }
        FaultCommand::Nodes { rounds } => nodes(rounds).await,
        FaultCommand::Points { every } => {
            let fleet = Fleet::start().await;
            let source = fleet.scratch("source");
            std::fs::create_dir_all(source.join("deep")).expect("made");
            std::fs::write(source.join("deep/file"), crash_points::noise(30_000, 1)).expect("made");
            std::fs::write(source.join("a"), "small").expect("made");
            let mut agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
            agent.backup().await;
            let restores = crash_points::restore(&agent, &fleet.scratch("restores"), every).await;
            let backups = crash_points::backup(&fleet, &mut agent, every).await;
            drop((agent, fleet));
            let recoveries = crash_points::recover(every).await;
            let coordinators =
                crash_points::coordinator(&crash_points::COORDINATOR_CRASH_POINTS).await;
            let tallies = [coordinators, recoveries, backups, restores];
            println!("{}", crash_points::table(&tallies));
            for tally in &tallies {
                println!("{}: {:#?}", tally.program, tally.killed);
            }
            ExitCode::SUCCESS
        }
    }
}

async fn nodes(rounds: usize) -> ExitCode {
    let settings = tests::TestFleetSettings {
        snapshot_every_entries: 15,
        snapshot_keep_entries: 1,
        ..tests::TestFleetSettings::default()
    };
    let mut fleet = Fleet::start_with(settings).await;
    let source = fleet.scratch("source");
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    for round in 0..12 {
        std::fs::write(source.join("file"), crash_points::noise(20_000, round)).expect("written");
        agent.backup().await;
    }
    fleet.caught_up(3).await;
    let mut rows = vec![sweep::nodes::sweep_bundles(&fleet, 3, rounds).await];
    rows.extend(sweep::nodes::sweep_stopped(&mut fleet, 3).await);
    let new = sweep::nodes::replace_node(&mut fleet, 3).await;
    println!("node {new} replaced node 3 and has every bundle");
    report(&rows)
}
