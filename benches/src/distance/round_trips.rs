//! Counts the round trips of small operations, on a cluster with 100 backups on the coordinators'
//! disks.

use std::path::Path;

use anyhow::{Result, ensure};

use super::DistanceSetup;
use super::network::{BundleStorage, DelayedNetwork, Distance};
use super::timings::{Timings, report_beside_restic};
use crate::memory::MemoryPeaks;
use crate::progress::print_progress;
use crate::report::figure::BenchmarkReport;
use crate::strongroom::json;
use crate::{data, files, process};

const CLUSTER: &str = "small";
const BACKUPS: usize = 100;
/// Number of directories, with 100 files each.
const DIRECTORIES: usize = 2;
/// The path of small file number 0, which changes in every backup.
const OBJECT: &str = "namespace-000/object-000.yaml";
/// Size of a change that is too large to be inlined in the log.
const UPLOAD_BYTES: usize = 64 << 10;

/// Runs the benchmark and reports the results.
pub(super) fn measure(setup: &DistanceSetup<'_>, report: &mut BenchmarkReport) -> Result<()> {
    let directory = setup.work.join("distance-round-trips");
    let (source, target) = (directory.join("source"), directory.join("restored"));
    data::make_small_files(&source, DIRECTORIES)?;
    let network = DelayedNetwork::start(&directory.join("minio"))?;
    let fleet =
        network.start_fleet(setup.program, &directory.join("fleet"), BundleStorage::Disks)?;
    let agent = fleet.enroll(CLUSTER, &source)?;
    print_progress(&format!("distance: making {BACKUPS} backups"));
    for round in 1..=BACKUPS {
        // The second file differs in each round, so that a restore needs data from every backup.
        data::write_small(&source, 0, round as u64)?;
        data::write_small(&source, round, round as u64)?;
        fleet.backup(&agent)?;
    }
    let restic = setup.restic.as_ref();
    let repository = restic.map(|it| network.init_restic(it, &directory, "restic")).transpose()?;
    if let Some(repository) = &repository {
        repository.backup(&source)?;
    }

    let key = fleet.agent_directory(CLUSTER).join("kek.key");
    let cli = |arguments: &[&str]| {
        let mut command = fleet.user_without_cache()?;
        command.current_dir(&directory).args(arguments).arg("--kek").arg(&key);
        process::run(&mut command)
    };
    let check_object = || -> Result<()> {
        let is_equal = std::fs::read(source.join(OBJECT))? == std::fs::read(target.join(OBJECT))?;
        ensure!(is_equal, "{OBJECT} differs in {}", target.display());
        Ok(std::fs::remove_dir_all(&target)?)
    };
    let [mut one, mut all, mut history, mut changes, mut upload] = <[Timings; 5]>::default();
    let [mut restic_one, mut restic_all, mut restic_upload] = <[Vec<f64>; 3]>::default();
    for run in 0..setup.runs {
        print_progress(&format!("distance: small reads, run {} of {}", run + 1, setup.runs));
        for distance in Distance::both(run) {
            let restore = || cli(&["restore", CLUSTER, "--to", "restored", "--include", OBJECT]);
            one.push(distance, network.time(distance, restore)?);
            check_object()?;
            let restore = || cli(&["restore", CLUSTER, "--to", "restored"]);
            all.push(distance, network.time(distance, restore)?);
            files::require_equal_and_remove(&source, &target)?;
            let list_versions = || {
                let found = cli(&["-o", "json", "history", OBJECT, "--cluster", CLUSTER])?;
                let versions = json(&found)?["items"][0]["states"].as_array().map_or(0, Vec::len);
                ensure!(versions == BACKUPS, "found {versions} versions in {BACKUPS} backups");
                Ok(found)
            };
            history.push(distance, network.time(distance, list_versions)?);
            let list_changes = || {
                let found = cli(&["-o", "json", "changes", CLUSTER])?;
                ensure!(json(&found)?["groups"][0].is_object(), "found no changes");
                Ok(found)
            };
            changes.push(distance, network.time(distance, list_changes)?);
        }
        if let Some(repository) = &repository {
            repository.clear_cache()?;
            let restore = || repository.restore_file(OBJECT, &target);
            restic_one.push(network.time(Distance::Far, restore)?);
            check_object()?;
            repository.clear_cache()?;
            restic_all.push(network.time(Distance::Far, || repository.restore(&target))?);
            files::require_equal_and_remove(&source, &target)?;
        }
    }
    for run in 0..setup.runs {
        for distance in Distance::both(run) {
            write_random_file(&source)?;
            upload.push(distance, network.time(distance, || fleet.backup(&agent))?);
        }
        if let Some(repository) = &repository {
            restic_upload.push(network.time(Distance::Far, || repository.backup(&source))?);
        }
    }
    agent.stop(&mut MemoryPeaks::default())?;
    fleet.stop(&mut MemoryPeaks::default())?;
    drop(network);
    std::fs::remove_dir_all(&directory)?;

    for (name, timings, limit, restic) in [
        ("one_object", one, 6.0, Some(restic_one)),
        ("small_files", all, 10.0, Some(restic_all)),
        ("history", history, 10.0, None),
        ("changes", changes, 10.0, None),
        ("64_kib_backup", upload, 4.0, Some(restic_upload)),
    ] {
        timings.report_round_trips(report, name, limit)?;
        if let Some(restic) = restic {
            report_beside_restic(report, name, None, &timings.far, &restic)?;
        }
    }
    Ok(())
}

/// Writes a file with new, incompressible content.
fn write_random_file(source: &Path) -> Result<()> {
    let content: Vec<u8> = (0..UPLOAD_BYTES).map(|_| fastrand::u8(..)).collect();
    Ok(std::fs::write(source.join("random"), content)?)
}
