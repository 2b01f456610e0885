//! Benchmarks `snapshot save` with many backups against `etcdctl snapshot save` with the same
//! amount of data, and measures the effect of a snapshot on writers.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::backups::UnchangedBackupWriter;
use super::puts::EtcdPutWriter;
use super::rates::DurableWriter;
use super::{BACKUPS, CLUSTER_COUNT};
use crate::backups::bytes;
use crate::etcd::{self, EtcdBinaries, EtcdCluster};
use crate::process::{self, CommandResult, interrupt};
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};
use crate::strongroom::{BenchFleet, json};

const RUNS: usize = 5;
/// Maximum time for which a snapshot may pause `apply`.
const PAUSE_LIMIT_MS: f64 = 20.0;
/// Histogram of the time to apply a batch of log entries, and its bucket bounds in seconds and
/// milliseconds.
const APPLY: &str = "strongroom_raft_apply_seconds";
const BOUNDS: [(&str, f64); 9] = [
    ("0.0005", 0.5),
    ("0.001", 1.0),
    ("0.0025", 2.5),
    ("0.005", 5.0),
    ("0.01", 10.0),
    ("0.025", 25.0),
    ("0.05", 50.0),
    ("0.1", 100.0),
    ("0.25", 250.0),
];

/// A benchmark size: the number of backups and the figures to report for it.
#[derive(Debug, Clone, Copy)]
pub(super) struct BenchmarkSize {
    pub(super) backups: usize,
    save: Figure,
    pause: Figure,
    gap: Figure,
    pub(super) restart: Figure,
}

const SAVE: Figure = Figure {
    name: "snapshot_save",
    unit: "MB/s",
    better: BetterDirection::More,
    target: Some(1.0),
    peer_name: "etcd",
    how: etcd::INSTALL_HINT,
    note: "wall time of `snapshot save` (leadership confirmed before and after, \
           compressed, checked, fsynced, fully read back), relative to the size of the state and \
           audit log; etcd: wall time of `etcdctl snapshot save` with the same number of keys and \
           total size",
};
const PAUSE: Figure = Figure {
    name: "snapshot_apply_pause",
    unit: "ms",
    better: BetterDirection::Less,
    target: Some(1.0),
    peer_name: "limit of 20 ms",
    how: "",
    note: "upper bound, from the leader's histogram, on the time to apply and \
           publish a batch of log entries while a snapshot is saved with one active writer",
};
const GAP: Figure = Figure {
    name: "snapshot_longest_wait_of_a_writer",
    unit: "ms",
    better: BetterDirection::Less,
    target: None,
    peer_name: "the same writer without a snapshot",
    how: "",
    note: "longest gap between acknowledgements for one writer of unchanged \
           backups at the leader while a snapshot is saved, with the CLI sharing the same two \
           cores; compared with the same duration without a snapshot",
};
const RESTART: Figure = Figure {
    name: "node_restart",
    unit: "s",
    better: BetterDirection::Less,
    target: Some(1.0),
    peer_name: "limit of 5 s",
    how: "",
    note: "time from starting a follower that was stopped with SIGTERM until it \
           serves a linearizable read",
};

/// The standard size of 100,000 backups.
pub(super) const STANDARD: BenchmarkSize =
    BenchmarkSize { backups: BACKUPS, save: SAVE, pause: PAUSE, gap: GAP, restart: RESTART };
/// Ten times the standard size, without targets.
pub(super) const TENFOLD: BenchmarkSize = BenchmarkSize {
    backups: BACKUPS * 10,
    save: Figure { name: "tenfold_snapshot_save", target: None, ..SAVE },
    pause: Figure { name: "tenfold_snapshot_apply_pause", target: None, ..PAUSE },
    gap: Figure { name: "tenfold_snapshot_longest_wait_of_a_writer", ..GAP },
    restart: Figure { name: "tenfold_node_restart", target: None, ..RESTART },
};

/// Runs the benchmark and reports the results.
pub(super) fn measure(
    runtime: &Runtime,
    fleet: &mut BenchFleet,
    etcd: Option<&EtcdBinaries>,
    directory: &Path,
    size: BenchmarkSize,
    report: &mut BenchmarkReport,
) -> Result<()> {
    fleet.wait_healthy()?;
    let out = directory.join("out.snapshot");
    let (state_bytes, audit_bytes) = saved_bytes(&save(fleet, &out)?)?;
    print_progress(&format!(
        "{} backups use {state_bytes} bytes of state and {audit_bytes} bytes of audit log",
        size.backups
    ));
    let content_bytes = state_bytes + audit_bytes;
    // Use a new, empty etcd cluster.
    let place = directory.join(format!("etcd-{}", size.backups));
    let mut peer = etcd.map(|etcd| etcd.start(&place)).transpose()?;
    if let Some(peer) = &mut peer {
        print_progress("loading the same amount of data into etcd");
        runtime.block_on(fill(peer, size.backups, content_bytes))?;
        peer.wait_healthy()?;
    }
    let rate = |finished: &CommandResult| bytes(content_bytes) / 1e6 / finished.wall.as_secs_f64();
    let (mut saves, mut pauses, mut gaps) =
        (RunSamples::default(), RunSamples::default(), RunSamples::default());
    pauses.peer.push(PAUSE_LIMIT_MS);
    for run in 0..RUNS {
        print_progress(&format!("snapshot of {} backups, run {} of {RUNS}", size.backups, run + 1));
        rustix::fs::sync();
        saves.ours.push(rate(&save(fleet, &out)?));
        if let Some(peer) = &peer {
            rustix::fs::sync();
            let saved = process::run(&mut peer.save(peer.leader()?, &out))?;
            saves.peer.push(rate(&saved));
            if run == 0 {
                let file = std::fs::metadata(&out)?.len();
                print_progress(&format!("etcd's snapshot has {file} bytes"));
            }
            std::fs::remove_file(&out)?;
        }
        let leads = fleet.leader()?;
        let leader = fleet.addresses().swap_remove(leads);
        let mut writer = runtime.block_on(UnchangedBackupWriter::start(fleet, 0, Some(&leader)))?;
        let before = slow_batch_counts(fleet, leads)?;
        let (while_saving, took) = gap(runtime, &mut writer, || save(fleet, &out))?;
        gaps.ours.push(while_saving);
        let after = slow_batch_counts(fleet, leads)?;
        let bound = BOUNDS.iter().zip(before.iter().zip(&after)).find(|(_, (b, a))| a == b);
        pauses.ours.push(bound.map_or(1000.0, |((_, ms), _)| *ms));
        let alone = || {
            std::thread::sleep(took);
            Ok(())
        };
        gaps.peer.push(gap(runtime, &mut writer, alone)?.0);
    }
    drop(peer);
    report.add(size.save, &saves)?;
    report.add(size.pause, &pauses)?;
    report.add(size.gap, &gaps)
}

/// Returns, for each bucket bound, the number of batches that took longer.
fn slow_batch_counts(fleet: &BenchFleet, at: usize) -> Result<Vec<u64>> {
    BOUNDS.iter().map(|(bound, _)| fleet.observations_above(at, APPLY, bound)).collect()
}

/// Runs `snapshot save` and deletes the output file.
fn save(fleet: &BenchFleet, out: &Path) -> Result<CommandResult> {
    let finished = save_to(fleet, out)?;
    std::fs::remove_file(out)?;
    Ok(finished)
}

/// Runs `snapshot save`.
pub(super) fn save_to(fleet: &BenchFleet, out: &Path) -> Result<CommandResult> {
    let mut command = fleet.user();
    command.args(["--output", "json", "snapshot", "save", "--no-bundles"]).arg(out);
    process::run(&mut command)
}

/// Returns the sizes of the state and of the closed audit log segments.
fn saved_bytes(finished: &CommandResult) -> Result<(u64, u64)> {
    let saved = json(finished)?;
    let number = |name: &str| {
        let value = saved.get(name).and_then(Value::as_u64);
        value.with_context(|| format!("`snapshot save` did not report {name}"))
    };
    Ok((number("state_bytes")?, number("audit_bytes")?))
}

/// Returns the writer's longest wait in milliseconds while `work` runs, and the duration of `work`.
fn gap<T>(
    runtime: &Runtime,
    writer: &mut UnchangedBackupWriter,
    work: impl FnOnce() -> Result<T> + Send,
) -> Result<(f64, Duration)> {
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let working = scope.spawn(|| {
            let began = std::time::Instant::now();
            let done = work();
            over.store(true, Ordering::Relaxed);
            done.map(|_| began.elapsed())
        });
        let gap = runtime.block_on(writer.longest_gap(&|| over.load(Ordering::Relaxed)));
        let took =
            working.join().map_err(|_| anyhow::anyhow!("the concurrent task panicked"))??;
        Ok((gap?.as_secs_f64() * 1000.0, took))
    })
}

/// Fills etcd with one key per backup, with a total size equal to our snapshot's data.
async fn fill(peer: &EtcdCluster, keys: usize, total: u64) -> Result<()> {
    let each = usize::try_from(total)? / keys;
    let per_cluster = keys / CLUSTER_COUNT + 1;
    let mut tasks = JoinSet::new();
    for number in 0..CLUSTER_COUNT {
        let node = number % peer.addresses().len();
        let prefix = format!("state-{keys}-{number}");
        let mut client = EtcdPutWriter::start(peer, node, prefix, each)?;
        tasks.spawn(async move {
            for _ in 0..per_cluster {
                client.write().await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(task) = tasks.join_next().await {
        interrupt::check()?;
        task.context("filling etcd panicked")??;
    }
    Ok(())
}
