//! Simulates a year of hourly backups for one cluster. A real agent makes the backups as fast as it
//! can. They are then treated as one hour apart, and the benchmark measures the files of those that
//! the default policy keeps.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use coordinator::policy_file::{DEFAULT, PolicyFile};
use coordinator_core::{BackupRow, RetentionCandidate, evaluate_rules};
use proto_types::LogTime;
use tokio::runtime::Runtime;

use super::bundle_path;
use crate::backups::bytes;
use crate::data;
use crate::fleet::agents::{self, BackupWriter};
use crate::fleet::rates::DurableWriter;
use crate::fleet::synthetic_state;
use crate::process::interrupt;
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};
use crate::strongroom::BenchFleet;

const BACKUPS: u32 = 365 * 24;
const FILES: usize = 500;
/// Number of files that change in each backup.
const CHANGED: usize = 3;
const HOUR_MS: u64 = 3_600_000;

/// Runs the benchmark and reports the results. Leaves the coordinators stopped.
pub(in crate::fleet) fn measure(
    runtime: &Runtime,
    fleet: &mut BenchFleet,
    directory: &Path,
    report: &mut BenchmarkReport,
) -> Result<()> {
    print_progress(&format!("creating {BACKUPS} backups"));
    let source = fleet.agent_directory(&agents::name(0)).join("source");
    let write = |number: usize, round: u32| {
        std::fs::write(
            source.join(format!("{number}.yaml")),
            data::small_text(number, round.into()),
        )
    };
    (0..FILES).try_for_each(|number| write(number, 0))?;
    let mut agent = runtime.block_on(BackupWriter::start(fleet, 0, None))?.changing(false);
    let mut random = fastrand::Rng::with_seed(1);
    for round in 1..BACKUPS {
        interrupt::check()?;
        (0..CHANGED).try_for_each(|_| write(random.usize(..FILES), round))?;
        runtime.block_on(agent.write())?;
    }
    let times: Vec<u64> = (0..BACKUPS).map(|hour| u64::from(hour) * HOUR_MS).collect();
    let [with, without] = kept_files(fleet, directory, &agents::name(0), &times)?;
    let mebibytes = |it: &KeptFiles| bytes(it.disk_bytes) / f64::from(1 << 20);
    for (name, unit, (ours, peer)) in [
        ("year_points", "points", (bytes(with.backups), bytes(without.backups))),
        ("year_disk", "MiB", (mebibytes(&with), mebibytes(&without))),
        ("year_files", "files", (bytes(with.files), bytes(without.files))),
    ] {
        let note = "8,760 hourly backups (simulated time) of 500 files of 1 to 4 KiB, three of \
                    which change each time; disk blocks used on one coordinator under the default \
                    policy";
        let (better, peer_name) = (BetterDirection::Less, "no policy");
        let figure = Figure { name, unit, better, target: None, peer_name, how: "", note };
        report.add(figure, &RunSamples { ours: vec![ours], peer: vec![peer] })?;
    }
    Ok(())
}

/// The backups of a cluster, and their files on one coordinator.
pub(crate) struct KeptFiles {
    backups: u64,
    files: u64,
    pub(crate) bytes: u64,
    disk_bytes: u64,
}

/// Returns the files that a cluster keeps with the default policy and with none, if its backups had been made at
/// these times, in milliseconds after the first. Stops the coordinators.
pub(crate) fn kept_files(
    fleet: &mut BenchFleet,
    directory: &Path,
    cluster: &str,
    times: &[u64],
) -> Result<[KeptFiles; 2]> {
    fleet.wait_healthy()?;
    let state = synthetic_state::stop_and_read_state(fleet, directory)?.state;
    let cluster = state.cluster_named(cluster).context("cluster not found")?;
    let backups: Vec<&BackupRow> = state.backups(&cluster.id).collect();
    ensure!(backups.len() == times.len(), "found {} of {} backups", backups.len(), times.len());
    let first = state.log_time().as_millis() - times.last().unwrap_or(&0);
    let history = backups.iter().zip(times).map(|(backup, time)| RetentionCandidate {
        committed: LogTime::from_millis(first + time),
        source_statuses: &backup.source_statuses,
        is_requested: false,
    });
    let policies = PolicyFile::parse("default", DEFAULT)?.policies;
    let mut kept = BTreeSet::new();
    let keep = policies.list.first().context("the default has a policy")?.keep;
    evaluate_rules(&history.collect::<Vec<_>>(), keep, &policies.zone, &mut |at, _| {
        _ = kept.insert(at)
    });
    let measure = |places: BTreeSet<usize>| {
        let needed: BTreeSet<_> = places.iter().flat_map(|at| &backups[*at].needs).collect();
        let files = needed.iter().map(|id| bundle_path(&fleet.data_dir(0), id).metadata());
        let files = files.collect::<Result<Vec<_>, _>>()?;
        anyhow::Ok(KeptFiles {
            backups: places.len() as u64,
            files: files.len() as u64,
            bytes: files.iter().map(MetadataExt::size).sum(),
            disk_bytes: files.iter().map(|it| it.blocks() * 512).sum(),
        })
    };
    Ok([measure(kept)?, measure((0..backups.len()).collect())?])
}
