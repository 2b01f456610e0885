//! Benchmarks with network latency. The coordinators are together, the agent and the CLI are 100 ms
//! away from them, and the bucket is 50 ms away. restic uses the same MinIO through the same proxy.

mod large_file;
mod network;
mod round_trips;
mod timings;

use std::path::Path;

use anyhow::Result;

use crate::backups::find_restic;
use crate::backups::restic::Restic;
use crate::progress::print_progress;
use crate::report::figure::BenchmarkReport;
use crate::strongroom::StrongroomBinary;

/// The programs, working directory and number of runs that the measurements share.
struct DistanceSetup<'a> {
    program: &'a StrongroomBinary,
    restic: Option<Restic>,
    work: &'a Path,
    runs: usize,
}

/// Runs the benchmarks and reports the results. Without `tenfold`, they are small enough for an
/// unoptimized binary.
pub(crate) fn measure(
    program: &StrongroomBinary,
    work: &Path,
    tenfold: bool,
    report: &mut BenchmarkReport,
) -> Result<()> {
    if tests::servers::s3::minio_program().is_err() {
        print_progress("skipping the distance group: run `tests/peers/install minio`");
        return Ok(());
    }
    let runs = if tenfold { crate::runs(3) } else { 1 };
    let setup = DistanceSetup { program, restic: find_restic()?, work, runs };
    round_trips::measure(&setup, report)?;
    large_file::measure(&setup, tenfold, report)
}
