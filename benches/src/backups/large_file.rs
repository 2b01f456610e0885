//! Benchmarks the first backup of one incompressible 1 GiB file: wall time, and the CPU time spent
//! reading and encrypting it. strongroom writes three copies to the same disk.

use std::path::Path;

use anyhow::Result;

use crate::backups::{alternate, find_restic, report_all, versus_restic};
use crate::data;
use crate::memory::MemoryPeaks;
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, RunSamples};
use crate::strongroom::{BenchFleet, StrongroomBinary};

const RUNS: usize = 3;

/// Runs the benchmark and reports the results.
pub(crate) fn measure(
    program: &StrongroomBinary,
    work: &Path,
    report: &mut BenchmarkReport,
    memory: &mut MemoryPeaks,
) -> Result<()> {
    let restic = find_restic()?;
    let directory = work.join("large-file");
    let source = directory.join("source");
    std::fs::create_dir_all(&source)?;
    data::make_noise(&source.join("noise"), data::LARGE_BYTES)?;
    let (mut wall, mut cpu) = (RunSamples::default(), RunSamples::default());
    let runs = crate::runs(RUNS);
    for run in 0..runs {
        print_progress(&format!("1 GiB, run {} of {runs}", run + 1));
        // Use a new fleet for each run, so that no run leaves 3 GiB behind for the next.
        let fleet_directory = directory.join(format!("fleet-{run}"));
        let fleet = BenchFleet::start(program, &fleet_directory)?;
        let agent = fleet.enroll("large", &source)?;
        let peer_directory = directory.join(format!("restic-{run}"));
        let repository = restic.as_ref().map(|restic| restic.init(&peer_directory)).transpose()?;
        alternate(
            run,
            &source,
            || {
                let (agent_before, fleet_before) = (agent.cpu()?, fleet.cpu()?);
                let finished = fleet.backup(&agent)?;
                let encrypted = agent.cpu()?.saturating_sub(agent_before);
                let kept = fleet.cpu()?.saturating_sub(fleet_before);
                // Print the CPU split without reporting it as a figure, because restic has no
                // server side.
                print_progress(&format!(
                    "1 GiB: {:.1} s; CPU time: agent {:.1} s, coordinators {:.1} s",
                    finished.wall.as_secs_f64(),
                    encrypted.as_secs_f64(),
                    kept.as_secs_f64()
                ));
                wall.ours.push(finished.wall.as_secs_f64());
                cpu.ours.push((encrypted + finished.cpu).as_secs_f64());
                Ok(())
            },
            repository.as_ref().map(|repository| {
                || {
                    let finished = repository.backup(&source)?;
                    wall.peer.push(finished.wall.as_secs_f64());
                    cpu.peer.push(finished.cpu.as_secs_f64());
                    Ok(())
                }
            }),
        )?;
        agent.stop(memory)?;
        fleet.stop(memory)?;
        std::fs::remove_dir_all(fleet_directory)?;
        if repository.is_some() {
            std::fs::remove_dir_all(peer_directory)?;
        }
    }
    std::fs::remove_dir_all(&directory)?;
    report_all(
        report,
        &[
            (
                versus_restic(
                    "one_gib_first_backup",
                    "s",
                    Some(1.0),
                    "wall time of the command; source in the page cache, nothing dirty; ours until \
                     two of three copies are fsynced, all on this disk",
                ),
                &wall,
            ),
            (
                versus_restic(
                    "one_gib_first_backup_cpu",
                    "CPU s",
                    Some(1.0),
                    "user and system time: the strongroom agent and CLI, or restic",
                ),
                &cpu,
            ),
        ],
    )
}
