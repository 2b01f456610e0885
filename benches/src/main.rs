//! Benchmarks for the README's performance claims. The baselines run on the same disk in the same
//! run: Debian's restic for backups and restores, and Debian's etcd for failover.
//!
//! The benchmarks run the real binary in separate processes, as a user would. Only the `fleet`
//! group links the agent and client libraries, because a process per backup would measure process
//! startup. With `--check`, a missed target is an error.

mod backups;
mod data;
mod delay_proxy;
mod distance;
mod etcd;
mod failover;
mod files;
mod fleet;
mod kubernetes;
mod memory;
mod process;
mod progress;
mod report;
mod strongroom;
mod ui;
mod vault;
mod vault_day;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::memory::MemoryPeaks;
use crate::report::figure::BenchmarkReport;
use crate::strongroom::StrongroomBinary;

/// Uses the same allocator as the strongroom binary, because some benchmarks run agents in this
/// process.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Parser)]
#[command(name = "benches", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Compare with restic and etcd. See benches/README.md for the requirements
    Peers(PeersArgs),
}

#[derive(Debug, Args)]
struct PeersArgs {
    /// Print one JSON object per measurement instead of a table
    #[arg(long)]
    json: bool,
    /// Directory on the file system to measure. A temporary directory is created in it and
    /// removed at the end [default: the cargo target directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The binary to measure [default: built by `cargo build --profile dist -p strongroom`]
    #[arg(long, value_name = "FILE")]
    strongroom: Option<PathBuf>,
    /// Measure only these groups (repeatable)
    #[arg(long, value_enum, value_name = "GROUP")]
    only: Vec<BenchmarkGroup>,
    /// Exit with an error if a target is missed
    #[arg(long)]
    check: bool,
    /// Also run `small-files`, `fleet`, `continuous`, `ui` and `vault` with ten times as much data,
    /// and run `distance` three times with 1 GiB instead of once with 16 MiB
    #[arg(long)]
    tenfold: bool,
    /// Repeat the slow measurements of `small-files`, `large-file`, `kubernetes`, `distance` and `history` at most this often
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..))]
    runs: Option<u8>,
    /// Number of agents in the `management` and `access` groups (repeatable)
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=4000))]
    agents: Vec<u16>,
    /// Number of backups in the `history` group
    #[arg(long, value_name = "COUNT", default_value_t = 3000, value_parser = clap::value_parser!(u32).range(100..))]
    backups: u32,
    /// Also run the commands of the `history` group with this binary, such as an earlier release
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// The `manifests` directory of kube-prometheus, as real objects for the `storage` group
    #[arg(long, value_name = "DIR")]
    manifests: Option<PathBuf>,
    /// Write an SVG chart of the main ratios to this file
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
    /// Keep the working directory and its logs
    #[arg(long)]
    keep: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum BenchmarkGroup {
    /// 10,000 files of 1 to 4 KiB: first, unchanged, 1 % changed, restore, stored bytes
    SmallFiles,
    /// One incompressible 1 GiB file: wall and CPU time
    LargeFile,
    /// From the leader's SIGKILL or SIGSTOP to the next acknowledged write
    Failover,
    /// Throughput of changed and unchanged backups with 1 and 64 agents
    Rates,
    /// 10,000 objects on a real Kubernetes API server: backup, restore and watch
    Kubernetes,
    /// strongroom's Kubernetes client, compared with kube's own: connections and lists
    Client,
    /// Size of a first Kubernetes backup, compared with a tar.gz
    Storage,
    /// Backups and reads with the coordinators 100 ms away and a bucket 50 ms away
    Distance,
    /// `changes` over 300 clusters
    Changes,
    /// Time and memory of `history`, `changes`, `find` and `restore --deleted` over many tiny backups
    History,
    /// `find --content` over 20 clusters with 2,000 objects and 100 backups each
    Search,
    /// A watching agent at 10 changes a second: the delay of a backup, CPU, bytes and requests
    Continuous,
    /// `restore --deleted --dry-run` over 2,000 backups of 10,000 objects
    Deleted,
    /// Stored bytes and a restore after 30 simulated days of 500 changes
    Month,
    /// Leadership transfers; snapshots and restarts of a fleet with 100,000 backups
    Fleet,
    /// Pruning 2,000 clusters of 200 backups; a year of backups with and without a policy
    Retention,
    /// Coordinator memory over 200,000 backups with a retention policy
    Memory,
    /// A policy change, a backup of all clusters and `status`, with 500 and 2,000 simulated agents
    Management,
    /// Grants for 50 users and a revocation, with 200 and 2,000 agents
    Access,
    /// Pages of the web UI, with 2,000 clusters and with 10,000 objects
    Ui,
    /// One secret from a Vault snapshot of 100 MB, compared with restoring a scratch Vault
    Vault,
    /// A simulated day and month of the default interval, for an idle, a busy and a 1 GB Vault
    VaultDay,
}

fn main() -> Result<()> {
    let Cli { command: Command::Peers(arguments) } = Cli::parse();
    process::interrupt::watch()?;
    peers(&arguments)
}

static RUNS_MAX: std::sync::OnceLock<usize> = std::sync::OnceLock::new();

/// Returns the number of runs of a slow measurement, which `--runs` can lower.
fn runs(usual: usize) -> usize {
    RUNS_MAX.get().map_or(usual, |max| usual.min(*max))
}

fn peers(arguments: &PeersArgs) -> Result<()> {
    RUNS_MAX.get_or_init(|| arguments.runs.map_or(usize::MAX, usize::from));
    let wanted = |group| arguments.only.is_empty() || arguments.only.contains(&group);
    ensure!(
        arguments.agents.is_empty()
            || wanted(BenchmarkGroup::Management)
            || wanted(BenchmarkGroup::Access),
        "--agents applies only to the `management` and `access` groups"
    );
    ensure!(
        arguments.manifests.is_none() || wanted(BenchmarkGroup::Storage),
        "--manifests applies only to the `storage` group"
    );
    ensure!(
        arguments.manifests.as_ref().is_none_or(|path| path.join("setup").is_dir()),
        "--manifests must be the `manifests` directory of kube-prometheus, which contains `setup`"
    );
    ensure!(
        arguments.baseline.is_none() || wanted(BenchmarkGroup::History),
        "--baseline applies only to the `history` group"
    );
    let baseline = arguments.baseline.as_deref().map(StrongroomBinary::at).transpose()?;
    let program = match &arguments.strongroom {
        Some(path) => StrongroomBinary::at(path)?,
        None => StrongroomBinary::build()?,
    };
    let parent = match &arguments.dir {
        Some(directory) => directory.clone(),
        None => files::target_directory()?,
    };
    std::fs::create_dir_all(&parent)
        .with_context(|| format!("cannot create {}", parent.display()))?;
    let mut work = tempfile::Builder::new()
        .prefix("benches-")
        .tempdir_in(&parent)
        .with_context(|| format!("cannot create a directory in {}", parent.display()))?;
    work.disable_cleanup(arguments.keep);
    let work = work.path().canonicalize().context("cannot resolve the working directory")?;

    let mut report = BenchmarkReport::new(arguments.json, report::machine::describe(&work)?);
    let mut memory = MemoryPeaks::default();
    if wanted(BenchmarkGroup::Failover) {
        failover::measure(&program, &work, &mut report, &mut memory)?;
    }
    if wanted(BenchmarkGroup::SmallFiles) {
        backups::small_files::measure(
            &program,
            &work,
            arguments.tenfold,
            &mut report,
            &mut memory,
        )?;
    }
    if wanted(BenchmarkGroup::LargeFile) {
        backups::large_file::measure(&program, &work, &mut report, &mut memory)?;
    }
    memory.report(&mut report)?;
    if wanted(BenchmarkGroup::Rates) {
        fleet::measure_rates(&program, &work, &mut report)?;
    }
    if wanted(BenchmarkGroup::Kubernetes) {
        kubernetes::measure(&program, &work, &mut report)?;
    }
    if wanted(BenchmarkGroup::Storage) {
        kubernetes::measure_storage(&program, &work, arguments.manifests.as_deref(), &mut report)?;
    }
    // The remaining groups are not in the chart.
    if let Some(path) = &arguments.chart {
        std::fs::write(path, report::chart::render(&report.ratios))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    if wanted(BenchmarkGroup::Client) {
        kubernetes::client::measure(&work, &mut report)?;
    }
    if wanted(BenchmarkGroup::Distance) {
        distance::measure(&program, &work, arguments.tenfold, &mut report)?;
    }
    if wanted(BenchmarkGroup::Changes) {
        fleet::measure_changes(&program, &work, &mut report)?;
    }
    if wanted(BenchmarkGroup::History) {
        let backups = arguments.backups;
        fleet::history::measure(&program, baseline.as_ref(), &work, backups, &mut report)?;
    }
    if wanted(BenchmarkGroup::Search) {
        kubernetes::content_search::measure(&program, &work, &mut report)?;
    }
    if wanted(BenchmarkGroup::Continuous) {
        kubernetes::continuous::measure(&program, &work, arguments.tenfold, &mut report)?;
    }
    if wanted(BenchmarkGroup::Deleted) {
        kubernetes::deleted::measure(&program, &work, &mut report)?;
    }
    if wanted(BenchmarkGroup::Month) {
        kubernetes::month::measure(&program, &work, &mut report)?;
    }
    if wanted(BenchmarkGroup::Fleet) {
        fleet::measure_sizes(&program, &work, arguments.tenfold, &mut report)?;
    }
    if wanted(BenchmarkGroup::Retention) {
        fleet::measure_retention(&program, &work, &mut report)?;
    }
    if wanted(BenchmarkGroup::Memory) {
        fleet::memory_growth::measure(&program, &work, &mut report)?;
    }
    if wanted(BenchmarkGroup::Management) {
        let counts = if arguments.agents.is_empty() { &[500, 2000] } else { &arguments.agents[..] };
        fleet::measure_management(&program, &work, counts, &mut report)?;
    }
    if wanted(BenchmarkGroup::Access) {
        let counts = if arguments.agents.is_empty() { &[200, 2000] } else { &arguments.agents[..] };
        fleet::measure_access(&program, &work, counts, &mut report)?;
    }
    if wanted(BenchmarkGroup::Ui) {
        fleet::measure_ui(&program, &work, &mut report)?;
        kubernetes::measure_ui(&program, &work, arguments.tenfold, &mut report)?;
    }
    if wanted(BenchmarkGroup::Vault) {
        vault::measure(&program, &work, arguments.tenfold, &mut report)?;
    }
    if wanted(BenchmarkGroup::VaultDay) {
        vault_day::measure(&program, &work, &mut report)?;
    }
    report.finish(arguments.check)
}
