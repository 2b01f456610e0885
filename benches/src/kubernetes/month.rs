//! Simulates 30 days of 500 changes each. A real agent makes the backups as fast as it can, and the
//! benchmark measures the files of those that the default policy keeps at their simulated times.

use std::path::Path;

use anyhow::Result;

use super::load::{self, KubernetesLoad, NAMESPACE};
use super::server::BenchApiServer;
use super::{figure, helm_releases, source, storage};
use crate::backups::{alternate, bytes};
use crate::fleet::kept_files;
use crate::memory::MemoryPeaks;
use crate::process;
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, Figure, RunSamples};
use crate::strongroom::{BenchFleet, StrongroomBinary};

const OBJECTS: usize = 1000;
const RELEASES: usize = 50;
const CHANGES: u64 = 30 * 500;
/// One in this many changes is a Helm upgrade.
const UPGRADE_EVERY: u64 = 25;
const HOUR_MS: u64 = 3_600_000;
const CHANGE_MS: u64 = 24 * HOUR_MS / 500;
/// The policy keeps every backup of the last two days, so each of those changes gets its own. The
/// earlier changes are backed up once an hour.
const SINGLE_CHANGES: u64 = 2 * 500;

/// Runs the benchmark and reports the results.
pub(crate) fn measure(
    program: &StrongroomBinary,
    work: &Path,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let directory = work.join("month");
    let server = BenchApiServer::start(&directory.join("cluster"))?;
    let load = KubernetesLoad::new(&server)?;
    load.make(0..OBJECTS)?;
    load.apply_objects(&helm_releases::secrets(RELEASES)?)?;
    let mut fleet = BenchFleet::start(program, &directory.join("fleet"))?;
    // Random rewrites of most objects would otherwise be reported as a loss.
    let settings = source(&server, false) + "[loss_detection]\nskip_sources = [\"kubernetes\"]\n";
    let agent = fleet.enroll_with("month", &settings)?;
    fleet.backup(&agent)?;
    let (mut times, mut pending) = (vec![0], Vec::new());
    let (mut random, mut revisions) =
        (fastrand::Rng::with_seed(1), [helm_releases::REVISIONS; RELEASES]);
    for change in 1..=CHANGES {
        if change.is_multiple_of(UPGRADE_EVERY) {
            let release = (change / UPGRADE_EVERY) as usize % RELEASES;
            revisions[release] += 1;
            pending.push(helm_releases::secret(release, revisions[release])?);
            load.delete_secret(&helm_releases::secret(
                release,
                revisions[release] - helm_releases::REVISIONS,
            )?)?;
        } else {
            pending.push(load::version(random.usize(..OBJECTS), change));
        }
        let time = change * CHANGE_MS;
        if change > CHANGES - SINGLE_CHANGES || time % HOUR_MS < CHANGE_MS {
            load.apply_objects(&std::mem::take(&mut pending))?;
            fleet.backup(&agent)?;
            times.push(time);
        }
        if change.is_multiple_of(2500) {
            print_progress(&format!("day {} of 30", change / 500));
        }
    }

    let mut restores = RunSamples::default();
    let restore = |backup: &str| {
        let (mut command, to) = (fleet.user(), tempfile::tempdir_in(&directory)?);
        command.args(["restore", backup, "-n", NAMESPACE, "--to"]).arg(to.path().join("to"));
        let finished =
            process::run(command.arg("--kek").arg(fleet.agent_directory("month").join("kek.key")))?;
        anyhow::Ok(finished.wall.as_secs_f64())
    };
    for run in 0..5 {
        let RunSamples { ours, peer } = &mut restores;
        let (last, first) = (
            || restore("month").map(|it| ours.push(it)),
            || restore("month@1").map(|it| peer.push(it)),
        );
        alternate(run, &directory, last, Some(first))?;
    }
    let note = "1,000 Secrets and ConfigMaps and 50 Helm releases, after 30 days of 500 changes";
    let peer_name = "from the first backup";
    report.add(Figure { note, ..figure("month_restore", "s", 1.0 / 1.5, peer_name) }, &restores)?;

    let files =
        load.objects()?.into_iter().map(|it| (it["metadata"]["name"].to_string(), it.to_string()));
    let archives = storage::tar_gz_size(files)? * 30 * 24;
    agent.stop(&mut MemoryPeaks::default())?;
    let stored = kept_files(&mut fleet, &directory, "month", &times)?[0].bytes;
    let samples = RunSamples { ours: vec![bytes(stored)], peer: vec![bytes(archives)] };
    let peer_name = "hourly tar.gz for 30 days";
    report
        .add(Figure { note, ..figure("month_stored_bytes", "bytes", 20.0, peer_name) }, &samples)?;
    drop(server);
    Ok(std::fs::remove_dir_all(&directory)?)
}
