//! Measures the time and peak memory of the commands that read a cluster's whole history.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::runtime::Runtime;

use super::agents::{self, BackupWriter};
use super::rates::DurableWriter;
use crate::process::{self, interrupt};
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};
use crate::strongroom::{BenchFleet, StrongroomBinary};

const FILES: u32 = 300;
/// Number of files that are deleted, evenly spread over the backups. The others change in turn.
const DELETED: u32 = 20;
const LIMIT_MIB: f64 = 128.0;
const RUNS: usize = 3;

/// Runs the benchmark and reports the results, beside those of `baseline` if there is one.
pub(crate) fn measure(
    program: &StrongroomBinary,
    baseline: Option<&StrongroomBinary>,
    work: &Path,
    backups: u32,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let time = process::find("time").context("GNU time is missing: apt-get install time")?;
    let directory = work.join("history");
    proto::tls::install_crypto_provider();
    let fleet = BenchFleet::start_single(program, &directory)?;
    let since = make_backups(&fleet, backups)?;

    let cluster = agents::name(0);
    let (peak_file, kek) =
        (directory.join("peak"), fleet.agent_directory(&cluster).join("kek.key"));
    let (changed, deleted) = (file_name(DELETED), file_name(0));
    let restore = format!("restore --deleted --since {since} --all-groups --dry-run --to restored");
    for (name, arguments, expected) in [
        ("history", format!("history {changed}"), changed.as_str()),
        ("changes", format!("changes --since {since}"), "file-"),
        ("find", "find file-".to_owned(), deleted.as_str()),
        ("restore_deleted", restore, deleted.as_str()),
    ] {
        let run_once = |binary: &StrongroomBinary, seconds: &mut Vec<f64>, peaks: &mut Vec<f64>| {
            let mut command = binary.command_behind(&time, &["-f", "%M", "-o", "peak"]);
            // Neither binary may profit from the cache of an earlier command.
            command.current_dir(&directory).args(fleet.user_without_cache()?.get_args());
            command.args(arguments.split(' ')).args(["--cluster", &cluster, "--kek"]).arg(&kek);
            let finished = process::run(&mut command)?;
            let output = String::from_utf8_lossy(&finished.stdout);
            ensure!(output.contains(expected), "`{arguments}` did not list {expected}");
            seconds.push(finished.wall.as_secs_f64());
            peaks.push(std::fs::read_to_string(&peak_file)?.trim().parse::<f64>()? / 1024.0);
            anyhow::Ok(())
        };
        let (mut seconds, mut peaks) = (RunSamples::default(), RunSamples::default());
        for run in 1..=crate::runs(RUNS) {
            print_progress(&format!("{name}, run {run}"));
            run_once(program, &mut seconds.ours, &mut peaks.ours)?;
            if let Some(baseline) = baseline {
                run_once(baseline, &mut seconds.peer, &mut peaks.peer)?;
            }
        }
        let figure = |suffix: &str, unit: &'static str| Figure {
            name: format!("{name}_{backups}_backups_{suffix}").leak(),
            unit,
            better: BetterDirection::Less,
            target: None,
            peer_name: "another binary",
            how: "pass --baseline",
            note: "300 tiny files, one of which changes in each backup; one coordinator",
        };
        report.add(figure("time", "s"), &seconds)?;
        report.add(figure("peak", "MiB"), &peaks)?;
        if name != "restore_deleted" {
            let highest = peaks.ours.iter().copied().fold(0.0, f64::max);
            let limit = Figure { target: Some(1.0), peer_name: "limit", ..figure("limit", "MiB") };
            report.add(limit, &RunSamples { ours: vec![highest], peer: vec![LIMIT_MIB] })?;
        }
    }
    super::end(fleet, &directory)
}

fn file_name(number: u32) -> String {
    format!("file-{number:03}")
}

/// Returns a time between the first backup and the second.
fn make_backups(fleet: &BenchFleet, backups: u32) -> Result<jiff::Timestamp> {
    let runtime = Runtime::new()?;
    runtime.block_on(agents::enroll(fleet, 0..1))?;
    let source = fleet.agent_directory(&agents::name(0)).join("source");
    let write = |number: u32, round: u32| {
        std::fs::write(source.join(file_name(number)), format!("{number}: {round}\n"))
    };
    // The agent adds one file of its own.
    (0..FILES - 1).try_for_each(|number| write(number, 0))?;
    let mut agent = runtime.block_on(BackupWriter::start(fleet, 0, None))?.changing(false);
    // Log time and this clock differ slightly.
    process::pause(Duration::from_secs(1))?;
    let since = jiff::Timestamp::now();
    process::pause(Duration::from_secs(1))?;
    let period = backups.div_ceil(DELETED);
    for round in 1..backups {
        interrupt::check()?;
        write(DELETED + (round - 1) % (FILES - 1 - DELETED), round)?;
        if round % period == 1 {
            std::fs::remove_file(source.join(file_name(round / period)))?;
        }
        runtime.block_on(agent.write())?;
        if round.is_multiple_of(1000) {
            print_progress(&format!("backup {round} of {backups}"));
        }
    }
    Ok(since)
}
