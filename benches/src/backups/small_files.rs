//! Benchmarks strongroom against restic on 10,000 files of 1 to 4 KiB: the first backup, backups
//! with no change and with 1% changed, a restore, and the stored bytes.
//!
//! strongroom acknowledges a backup when two of three copies are fsynced. restic writes one copy
//! and fsyncs its packs. `--tenfold` uses 100,000 files, to expose costs that grow faster than the
//! number of files.

use std::path::Path;

use anyhow::Result;

use crate::backups::{alternate, bytes, find_restic, report_all, versus_restic};
use crate::data;
use crate::files::require_equal;
use crate::memory::MemoryPeaks;
use crate::process::CommandResult;
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, Figure, RunSamples};
use crate::strongroom::{BenchFleet, StrongroomBinary};

/// Number of directories, with 100 files each.
const DIRECTORIES: usize = 100;
const RUNS: usize = 5;
const TENFOLD_RUNS: usize = 3;
const AGENT_LIMIT: u32 = 128 << 20;

#[derive(Default)]
struct SmallFileResults {
    first: RunSamples,
    unchanged: RunSamples,
    one_percent: RunSamples,
    restore: RunSamples,
    stored_first: RunSamples,
    stored_all: RunSamples,
    resident: RunSamples,
}

/// Runs the benchmark and reports the results.
pub(crate) fn measure(
    program: &StrongroomBinary,
    work: &Path,
    tenfold: bool,
    report: &mut BenchmarkReport,
    memory: &mut MemoryPeaks,
) -> Result<()> {
    report_results(report, &measure_files(program, work, DIRECTORIES, RUNS, memory)?)?;
    if tenfold {
        // The standard memory limits do not apply to the 10x run.
        let memory = &mut MemoryPeaks::default();
        let results = measure_files(program, work, 10 * DIRECTORIES, TENFOLD_RUNS, memory)?;
        report_tenfold(report, &results)?;
    }
    Ok(())
}

fn measure_files(
    program: &StrongroomBinary,
    work: &Path,
    directories: usize,
    runs: usize,
    memory: &mut MemoryPeaks,
) -> Result<SmallFileResults> {
    let restic = find_restic()?;
    let directory = work.join("small-files");
    let source = directory.join("source");
    data::make_small_files(&source, directories)?;
    let mut fleet = BenchFleet::start(program, &directory.join("fleet"))?;
    let mut results = SmallFileResults::default();
    let runs = crate::runs(runs);
    for run in 0..runs {
        print_progress(&format!("{} small files, run {} of {runs}", 100 * directories, run + 1));
        // Use a new cluster and repository, so that each run starts with a real first backup.
        let agent = fleet.enroll(&format!("small-{run}"), &source)?;
        let peer_directory = directory.join(format!("restic-{run}"));
        let repository = restic.as_ref().map(|restic| restic.init(&peer_directory)).transpose()?;
        let repository = repository.as_ref();
        let stored_before = fleet.bytes_of_one_copy()?;
        let stored_by = |fleet: &mut BenchFleet, runs: &mut RunSamples| -> Result<()> {
            runs.ours.push(bytes(fleet.bytes_of_one_copy()? - stored_before));
            if let Some(repository) = repository {
                runs.peer.push(bytes(repository.bytes()?));
            }
            Ok(())
        };
        let back_up = |fleet: &BenchFleet, runs: &mut RunSamples| {
            let RunSamples { ours, peer } = runs;
            alternate(
                run,
                &source,
                || push(ours, fleet.backup(&agent)),
                repository.map(|repository| || push(peer, repository.backup(&source))),
            )
        };
        back_up(&fleet, &mut results.first)?;
        stored_by(&mut fleet, &mut results.stored_first)?;
        back_up(&fleet, &mut results.unchanged)?;
        data::change_one_percent(&source, directories, run as u64)?;
        back_up(&fleet, &mut results.one_percent)?;
        stored_by(&mut fleet, &mut results.stored_all)?;

        let (ours, theirs) = (directory.join("restored-ours"), directory.join("restored-restic"));
        let RunSamples { ours: our_times, peer: their_times } = &mut results.restore;
        alternate(
            run,
            &source,
            || push(our_times, fleet.restore(&agent, &ours)),
            repository.map(|repository| || push(their_times, repository.restore(&theirs))),
        )?;
        require_equal(&source, &ours)?;
        std::fs::remove_dir_all(&ours)?;
        if repository.is_some() {
            require_equal(&source, &theirs)?;
            std::fs::remove_dir_all(&theirs)?;
        }
        results.resident.ours.push(bytes(agent.peak_resident_bytes()?));
        agent.stop(memory)?;
    }
    results.resident.peer.push(f64::from(AGENT_LIMIT));
    fleet.stop(memory)?;
    std::fs::remove_dir_all(&directory)?;
    Ok(results)
}

fn push(times: &mut Vec<f64>, finished: Result<CommandResult>) -> Result<()> {
    times.push(finished?.wall.as_secs_f64());
    Ok(())
}

fn report_results(report: &mut BenchmarkReport, results: &SmallFileResults) -> Result<()> {
    const STATE: &str = "wall time of the command; source in the page cache, nothing dirty; our \
                         agent runs, restic has its default cache";
    report_all(
        report,
        &[
            (versus_restic("small_files_first_backup", "s", Some(2.0), STATE), &results.first),
            (
                versus_restic("small_files_unchanged_backup", "s", Some(2.0), STATE),
                &results.unchanged,
            ),
            (
                versus_restic("small_files_one_percent_backup", "s", Some(2.0), STATE),
                &results.one_percent,
            ),
            (
                versus_restic(
                    "small_files_restore",
                    "s",
                    None,
                    "into an empty directory; ours also syncs the file system and compares every \
                     file with the manifest, restic does neither",
                ),
                &results.restore,
            ),
            (
                versus_restic(
                    "small_files_stored_first",
                    "bytes",
                    Some(1.0),
                    "one copy after the first backup: bundle files of one coordinator; restic's \
                     whole repository, format 2, compressing",
                ),
                &results.stored_first,
            ),
            (
                versus_restic(
                    "small_files_stored_after_one_percent",
                    "bytes",
                    Some(1.0),
                    "one copy after the first, the unchanged and the 1 % backup",
                ),
                &results.stored_all,
            ),
        ],
    )
}

fn report_tenfold(report: &mut BenchmarkReport, results: &SmallFileResults) -> Result<()> {
    let time = |name| versus_restic(name, "s", None, "the same with 100,000 files");
    let resident = Figure {
        peer_name: "limit of 128 MiB",
        ..versus_restic("tenfold_small_files_agent_resident", "bytes", None, "largest VmHWM")
    };
    report_all(
        report,
        &[
            (time("tenfold_small_files_first_backup"), &results.first),
            (time("tenfold_small_files_unchanged_backup"), &results.unchanged),
            (time("tenfold_small_files_one_percent_backup"), &results.one_percent),
            (time("tenfold_small_files_restore"), &results.restore),
            (resident, &results.resident),
        ],
    )
}
