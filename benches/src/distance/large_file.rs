//! Measures the first backup of one large file, and its restore, verification and export.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, bail};

use super::DistanceSetup;
use super::network::{BundleStorage, DelayedNetwork, Distance};
use super::timings::{Timings, report_beside_restic};
use crate::backups::restic::Restic;
use crate::memory::MemoryPeaks;
use crate::progress::print_progress;
use crate::report::figure::BenchmarkReport;
use crate::strongroom::BenchFleet;
use crate::{data, files, process};

/// Size of the file without `--tenfold`.
const QUICK_BYTES: u64 = 16 << 20;
/// The target ratio for reads, which may take 1.3 times as long as without delay.
const SLOWDOWN_TARGET: f64 = 0.77;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Operation {
    FirstBackup,
    Restore,
    Verify,
    Export,
}

impl Operation {
    const fn name(self) -> &'static str {
        match self {
            Self::FirstBackup => "first_backup",
            Self::Restore => "restore",
            Self::Verify => "verify",
            Self::Export => "export",
        }
    }
}

/// The path that the data takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Route {
    /// Through coordinators that store three copies on their disks.
    Disks,
    /// Through coordinators that store one copy in the bucket.
    Bucket,
    /// From the bucket, without coordinators.
    BucketDirect,
}

impl Route {
    const fn name(self) -> &'static str {
        match self {
            Self::Disks => "disks",
            Self::Bucket => "bucket",
            Self::BucketDirect => "bucket_direct",
        }
    }
}

/// The times of all runs.
#[derive(Default)]
struct LargeFileTimings {
    ours: BTreeMap<(Operation, Route), Timings>,
    restic: BTreeMap<Operation, Timings>,
}

/// One run, which has its own MinIO and directory so that it leaves no data behind for the next.
struct LargeFileRun<'a> {
    number: usize,
    setup: &'a DistanceSetup<'a>,
    network: DelayedNetwork,
    source: &'a Path,
    directory: &'a Path,
}

/// Runs the benchmark and reports the results. Only the full size has targets, because the fixed
/// round trips dominate the time for a smaller file.
pub(super) fn measure(
    setup: &DistanceSetup<'_>,
    is_full_size: bool,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let bytes = if is_full_size { data::LARGE_BYTES } else { QUICK_BYTES };
    let size = format!("{}_mib", bytes >> 20);
    let (source, directory) = (setup.work.join("distance-source"), setup.work.join("distance-run"));
    std::fs::create_dir_all(&source)?;
    data::make_noise(&source.join("noise"), bytes)?;
    let mut timings = LargeFileTimings::default();
    for number in 0..setup.runs {
        print_progress(&format!("distance: large file, run {} of {}", number + 1, setup.runs));
        let network = DelayedNetwork::start(&directory.join("minio"))?;
        let run = LargeFileRun { number, setup, network, source: &source, directory: &directory };
        run.measure_fleet(BundleStorage::Disks, &[Route::Disks], &mut timings)?;
        let routes = [Route::Bucket, Route::BucketDirect];
        run.measure_fleet(BundleStorage::Bucket, &routes, &mut timings)?;
        if let Some(restic) = &setup.restic {
            run.measure_restic(restic, &mut timings)?;
        }
        drop(run);
        std::fs::remove_dir_all(&directory)?;
    }
    std::fs::remove_dir_all(&source)?;

    let (target, missing) = (is_full_size.then_some(1.0), Timings::default());
    for ((operation, route), ours) in &timings.ours {
        let name = format!("{size}_{}_{}", operation.name(), route.name());
        let restic = timings.restic.get(operation).unwrap_or(&missing);
        let is_read = *operation != Operation::FirstBackup;
        ours.report_slowdown(report, &name, (is_full_size && is_read).then_some(SLOWDOWN_TARGET))?;
        report_beside_restic(report, &name, target, &ours.far, &restic.far)?;
        if !is_read {
            let name = format!("{name}_both_without_delay");
            report_beside_restic(report, &name, target, &ours.near, &restic.near)?;
        }
    }
    Ok(())
}

impl LargeFileRun<'_> {
    /// Backs up the file through the first of `routes`, and reads it through each of them.
    fn measure_fleet(
        &self,
        storage: BundleStorage,
        routes: &[Route],
        timings: &mut LargeFileTimings,
    ) -> Result<()> {
        let directory = self.directory.join("fleet");
        let mut fleet = self.network.start_fleet(self.setup.program, &directory, storage)?;
        for distance in Distance::both(self.number) {
            let cluster = name_at(distance);
            let agent = fleet.enroll(cluster, self.source)?;
            files::sync_and_warm_cache(self.source)?;
            let seconds = self.network.time(distance, || fleet.backup(&agent))?;
            let row = (Operation::FirstBackup, routes[0]);
            timings.ours.entry(row).or_default().push(distance, seconds);
            agent.stop(&mut MemoryPeaks::default())?;
            // Let the third copy finish before the next measurement.
            fleet.wait_healthy()?;
            for &route in routes {
                for operation in [Operation::Restore, Operation::Verify, Operation::Export] {
                    let seconds = self.read(&fleet, distance, operation, route)?;
                    let (name, path) = (operation.name(), route.name());
                    print_progress(&format!("distance: {name}, {path}, {cluster}: {seconds:.1} s"));
                    timings.ours.entry((operation, route)).or_default().push(distance, seconds);
                }
            }
        }
        fleet.stop(&mut MemoryPeaks::default())?;
        Ok(std::fs::remove_dir_all(directory)?)
    }

    /// Reads the backup that was made at `distance`, and returns the time in seconds.
    fn read(
        &self,
        fleet: &BenchFleet,
        distance: Distance,
        operation: Operation,
        route: Route,
    ) -> Result<f64> {
        let (cluster, output) = (name_at(distance), self.directory.join("output"));
        let key = fleet.agent_directory(cluster).join("kek.key");
        let mut command = fleet.user_without_cache()?;
        match operation {
            Operation::Restore => {
                command.args(["restore", cluster, "--kek"]).arg(key).arg("--to").arg(&output)
            }
            Operation::Verify => command.args(["backup", "verify", cluster, "--kek"]).arg(key),
            Operation::Export => command.args(["backup", "export", cluster, "--out"]).arg(&output),
            Operation::FirstBackup => bail!("a backup is not a read"),
        };
        if route == Route::BucketDirect {
            self.network.read_from_bucket(&mut command);
        }
        let seconds = self.network.time(distance, || process::run(&mut command))?;
        match operation {
            Operation::Restore => files::require_equal_and_remove(self.source, &output)?,
            Operation::Export => std::fs::remove_file(&output)?,
            Operation::Verify | Operation::FirstBackup => {}
        }
        Ok(seconds)
    }

    /// Backs up the file at both distances, and reads it with delay and an empty cache.
    fn measure_restic(&self, restic: &Restic, timings: &mut LargeFileTimings) -> Result<()> {
        let (network, output) = (&self.network, self.directory.join("output"));
        for distance in Distance::both(self.number) {
            let mut record = |operation: Operation, seconds: f64| {
                timings.restic.entry(operation).or_default().push(distance, seconds);
            };
            let repository = network.init_restic(restic, self.directory, name_at(distance))?;
            files::sync_and_warm_cache(self.source)?;
            let backup = || repository.backup(self.source);
            record(Operation::FirstBackup, network.time(distance, backup)?);
            if distance == Distance::Near {
                continue;
            }
            repository.clear_cache()?;
            record(Operation::Restore, network.time(distance, || repository.restore(&output))?);
            files::require_equal_and_remove(self.source, &output)?;
            repository.clear_cache()?;
            record(Operation::Verify, network.time(distance, || repository.verify())?);
            let local = restic.init(&output)?;
            record(Operation::Export, network.time(distance, || local.copy_from(&repository))?);
            std::fs::remove_dir_all(&output)?;
        }
        Ok(())
    }
}

/// Returns the name of the cluster or restic repository that is measured at `distance`.
const fn name_at(distance: Distance) -> &'static str {
    match distance {
        Distance::Near => "near",
        Distance::Far => "far",
    }
}
