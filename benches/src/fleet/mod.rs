//! Control plane benchmarks with many backups: commit rates compared with etcd puts, leadership
//! transfers, snapshots, and node restarts. Real agents run in this process, each with its own
//! cluster, directory and connections.

mod access;
mod agents;
mod backups;
mod changes;
pub(crate) mod history;
mod management;
pub(crate) mod memory_growth;
mod puts;
mod rates;
mod restart;
mod retention;
mod simulated_agent;
mod snapshot_save;
mod synthetic_state;
mod transfer;

use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use proto_types::ByteCount;
use tokio::runtime::Runtime;

pub(crate) use self::retention::year::kept_files;
use crate::etcd::{self, EtcdBinaries};
use crate::memory::MemoryPeaks;
use crate::progress::print_progress;
use crate::report::figure::BenchmarkReport;
use crate::strongroom::{BenchFleet, StrongroomBinary};

/// Number of clusters in the fleet, and of agents in the concurrent benchmarks.
const CLUSTER_COUNT: usize = 64;
/// Number of backups in the size benchmarks. The 10x run uses ten times as many.
const BACKUPS: usize = 100_000;

/// Measures and reports commits per second.
pub(crate) fn measure_rates(
    program: &StrongroomBinary,
    work: &Path,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let directory = work.join("rates");
    let (runtime, fleet, etcd) = start(program, &directory)?;
    let peer = etcd.as_ref().map(|etcd| etcd.start(&directory.join("etcd"))).transpose()?;
    runtime.block_on(rates::measure(&fleet, peer.as_ref(), report))?;
    drop(peer);
    end(fleet, &directory)
}

/// Measures and reports the figures that depend on the number of backups.
pub(crate) fn measure_sizes(
    program: &StrongroomBinary,
    work: &Path,
    tenfold: bool,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let directory = work.join("fleet");
    let (runtime, mut fleet, etcd) = start(program, &directory)?;
    // The following steps commit unchanged backups, which need a first backup.
    for number in 0..CLUSTER_COUNT {
        runtime.block_on(agents::BackupWriter::start(&fleet, number, None))?;
    }
    transfer::measure(&runtime, &mut fleet, report)?;
    for size in [snapshot_save::STANDARD, snapshot_save::TENFOLD] {
        if size.backups > BACKUPS && !tenfold {
            continue;
        }
        print_progress(&format!("loading {} backups", size.backups));
        let began = Instant::now();
        if size.backups > BACKUPS {
            // Opening an agent's connections requires a runtime, even if they are not used.
            let _entered = runtime.enter();
            synthetic_state::grow(&mut fleet, size.backups, &directory)?;
        } else {
            runtime.block_on(backups::load(&fleet, size.backups))?;
        }
        print_progress(&format!("loaded in {:.1} s", began.elapsed().as_secs_f64()));
        snapshot_save::measure(&runtime, &mut fleet, etcd.as_ref(), &directory, size, report)?;
        restart::measure(&runtime, &mut fleet, size, report)?;
        let resident = fleet.peak_resident_bytes()?;
        print_progress(&format!(
            "{} backups: coordinator memory is {}",
            size.backups,
            ByteCount::new(resident)
        ));
    }
    end(fleet, &directory)
}

/// Measures and reports the cost and savings of retention policies.
pub(crate) fn measure_retention(
    program: &StrongroomBinary,
    work: &Path,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let directory = work.join("retention");
    for measure in [retention::measure, retention::measure_year] {
        let (runtime, mut fleet, _) = start(program, &directory)?;
        measure(&runtime, &mut fleet, &directory, report)?;
        end(fleet, &directory)?;
    }
    Ok(())
}

/// Measures and reports central management, with a new fleet for each number of agents.
pub(crate) fn measure_management(
    program: &StrongroomBinary,
    work: &Path,
    agent_counts: &[u16],
    report: &mut BenchmarkReport,
) -> Result<()> {
    let directory = work.join("management");
    for &count in agent_counts {
        management::raise_open_file_limit(count)?;
        let (runtime, fleet) = start_empty(program, &directory)?;
        management::measure(&runtime, &fleet, count, &directory, report)?;
        end(fleet, &directory)?;
    }
    Ok(())
}

/// Measures the web UI's fleet-wide pages while 2,000 agents send heartbeats.
pub(crate) fn measure_ui(
    program: &StrongroomBinary,
    work: &Path,
    report: &mut BenchmarkReport,
) -> Result<()> {
    const CLUSTERS: u16 = 2000;
    let directory = work.join("ui-clusters");
    management::raise_open_file_limit(CLUSTERS)?;
    let (runtime, fleet) = start_empty(program, &directory)?;
    let mut agents = management::start_agents(&runtime, &fleet, CLUSTERS)?;
    let pages = [
        ("fleet", "/", "status"),
        ("cluster", "/clusters/cluster-1", "cluster show cluster-1"),
        ("findings", "/findings", "finding list"),
        ("audit", "/audit", "audit list --limit 50"),
        ("report", "/report", "report"),
        ("restore_form", "/restores", "cluster list"),
        ("changes_first_response", "/changes", ""),
    ];
    crate::ui::measure(
        &runtime,
        &fleet,
        &directory,
        &format!("{CLUSTERS}_clusters"),
        &pages,
        report,
    )?;
    runtime.block_on(agents.shutdown());
    end(fleet, &directory)
}

/// Measures and reports grants and a revocation, with a new fleet for each number of agents.
pub(crate) fn measure_access(
    program: &StrongroomBinary,
    work: &Path,
    agent_counts: &[u16],
    report: &mut BenchmarkReport,
) -> Result<()> {
    let directory = work.join("access");
    for &count in agent_counts {
        management::raise_open_file_limit(count)?;
        let (runtime, fleet) = start_empty(program, &directory)?;
        access::measure(&runtime, &fleet, count, report)?;
        end(fleet, &directory)?;
    }
    Ok(())
}

/// Measures and reports `changes` over many clusters.
pub(crate) fn measure_changes(
    program: &StrongroomBinary,
    work: &Path,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let directory = work.join("changes");
    let (runtime, fleet) = start_empty(program, &directory)?;
    changes::measure(&runtime, &fleet, changes::CLUSTERS, report)?;
    end(fleet, &directory)
}

fn start_empty(program: &StrongroomBinary, directory: &Path) -> Result<(Runtime, BenchFleet)> {
    proto::tls::install_crypto_provider();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    Ok((runtime, BenchFleet::start(program, &directory.join("ours"))?))
}

fn start(
    program: &StrongroomBinary,
    directory: &Path,
) -> Result<(Runtime, BenchFleet, Option<EtcdBinaries>)> {
    let (runtime, fleet) = start_empty(program, directory)?;
    let etcd = EtcdBinaries::find();
    if etcd.is_none() {
        print_progress(&format!("etcd is {}", etcd::INSTALL_HINT));
    }
    runtime.block_on(agents::enroll(&fleet, 0..CLUSTER_COUNT))?;
    Ok((runtime, fleet, etcd))
}

fn end(fleet: BenchFleet, directory: &Path) -> Result<()> {
    fleet.stop(&mut MemoryPeaks::default())?;
    std::fs::remove_dir_all(directory)?;
    Ok(())
}
