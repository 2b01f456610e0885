//! Measures commits per second with 1 and 64 concurrent agents, compared with etcd puts of the same
//! size from as many clients. The targets only guard against regressions: a backup is also signed
//! and confirmed, so it is not meant to match a put.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::task::JoinSet;

use super::CLUSTER_COUNT;
use super::agents::{BackupWriter, ITEM_BYTES};
use super::puts::EtcdPutWriter;
use crate::etcd::{self, EtcdCluster};
use crate::process::interrupt;
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};
use crate::strongroom::BenchFleet;

const RUNS: usize = 3;
const WARM_UP: Duration = Duration::from_secs(1);
const WINDOW: Duration = Duration::from_secs(4);

/// A client that makes sequential durable writes.
pub(super) trait DurableWriter: Send + 'static {
    /// Makes one write, and returns when it is acknowledged.
    fn write(&mut self) -> impl Future<Output = Result<()>> + Send;
}

const fn guard(name: &'static str, ratio_min: f64, note: &'static str) -> Figure {
    Figure {
        name,
        unit: "per second",
        better: BetterDirection::More,
        target: Some(ratio_min),
        peer_name: "etcd (regression guard)",
        how: etcd::INSTALL_HINT,
        note,
    }
}

const NOTE: &str = "acknowledged backups of a directory with one 1 KiB item that changes each \
                    time, by real agents in one process, one cluster per agent; etcd: 1 KiB puts \
                    to new keys over gRPC; mTLS on both sides; three nodes and all clients on one \
                    machine; a single client connects to the leader, 64 are spread over the nodes";
const NOTE_UNCHANGED: &str = "the same with an unchanged item, so the backup is a signed \
                              statement; etcd: the same 1 KiB puts";

/// The figures for changed and unchanged backups, by number of agents. Each guard is about two
/// thirds of the measured ratio.
const FIGURES: [(usize, Figure, Figure); 2] = [
    (
        1,
        guard("commits_by_one_agent", 0.15, NOTE),
        guard("unchanged_by_one_agent", 0.35, NOTE_UNCHANGED),
    ),
    (
        CLUSTER_COUNT,
        guard("commits_by_64_agents", 0.09, NOTE),
        guard("unchanged_by_64_agents", 0.3, NOTE_UNCHANGED),
    ),
];

/// Runs the benchmark and reports the results.
pub(super) async fn measure(
    fleet: &BenchFleet,
    peer: Option<&EtcdCluster>,
    report: &mut BenchmarkReport,
) -> Result<()> {
    for (count, commits, unchanged) in FIGURES {
        let leader = fleet.addresses().swap_remove(fleet.leader()?);
        let first = (count == 1).then_some(leader.as_str());
        let mut agents = Vec::new();
        for number in 0..count {
            agents.push(BackupWriter::start(fleet, number, first).await?);
        }
        let mut clients = Vec::new();
        if let Some(peer) = peer {
            let leader = peer.leader()?;
            for number in 0..count {
                let node = if count == 1 { leader } else { number % peer.addresses().len() };
                let prefix = format!("{count}-{number}");
                clients.push(EtcdPutWriter::start(peer, node, prefix, ITEM_BYTES)?);
            }
        }
        let (mut changed, mut same) = (RunSamples::default(), RunSamples::default());
        for run in 0..RUNS {
            print_progress(&format!("commits by {count}, run {} of {RUNS}", run + 1));
            for changes in [true, false] {
                agents = agents.into_iter().map(|agent| agent.changing(changes)).collect();
                let measured = rate(agents).await?;
                agents = measured.1;
                let runs = if changes { &mut changed } else { &mut same };
                runs.ours.push(measured.0);
            }
            if peer.is_some() {
                let measured = rate(clients).await?;
                clients = measured.1;
                changed.peer.push(measured.0);
                same.peer.push(measured.0);
            }
        }
        report.add(commits, &changed)?;
        report.add(unchanged, &same)?;
    }
    Ok(())
}

/// Runs all writers for a fixed window, and returns the acknowledged writes per second.
async fn rate<W: DurableWriter>(writers: Vec<W>) -> Result<(f64, Vec<W>)> {
    rustix::fs::sync();
    let from = Instant::now() + WARM_UP;
    let until = from + WINDOW;
    let mut tasks = JoinSet::new();
    for (number, mut writer) in writers.into_iter().enumerate() {
        tasks.spawn(async move {
            let mut count = 0_u32;
            loop {
                writer.write().await?;
                let now = Instant::now();
                if now >= until {
                    return anyhow::Ok((number, count, writer));
                }
                count += u32::from(now >= from);
            }
        });
    }
    let mut total = 0;
    let mut ended = Vec::new();
    while let Some(task) = tasks.join_next().await {
        interrupt::check()?;
        let (number, count, writer) = task.context("a writer panicked")??;
        total += count;
        ended.push((number, writer));
    }
    ended.sort_by_key(|(number, _)| *number);
    let writers = ended.into_iter().map(|(_, writer)| writer).collect();
    Ok((f64::from(total) / WINDOW.as_secs_f64(), writers))
}
