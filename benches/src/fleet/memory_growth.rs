//! Measures whether the coordinators' memory levels off while a retention policy prunes backups as
//! fast as agents make them.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::task::JoinSet;

use super::agents::{self, BackupWriter};
use super::rates::DurableWriter;
use crate::process::{self, interrupt};
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};
use crate::strongroom::{BenchFleet, StrongroomBinary, json};

const AGENTS: usize = 50;
/// Number of backups that each agent makes between two samples.
const BACKUPS_PER_SAMPLE: usize = 200;
const SAMPLES: usize = 20;
const POLICY: &str = "policies:\n  - name: all\n    clusters: {}\n    keep: {last: 2, yearly: 1}\n";
/// With the default of a minute, the number of backups that wait to be pruned would vary by
/// thousands with the commit rate.
const SHORT_GRACE_PERIOD: &str = "[retention]\ngrace_seconds = 2\n";

const FIGURE: Figure = Figure {
    name: "memory_after_200000_backups",
    unit: "MiB",
    better: BetterDirection::Less,
    target: Some(0.9),
    peer_name: "50,000 backups earlier",
    how: "",
    note: "largest RssAnon of the coordinators, sampled every 10,000 backups: the last quarter of \
           the samples, compared with the quarter before; 50 agents back up one changed 1 KiB \
           item, and the policy keeps the last two backups of each cluster",
};

/// Runs the benchmark, prints each sample, and reports the result.
pub(crate) fn measure(
    program: &StrongroomBinary,
    work: &Path,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let directory = work.join("memory");
    proto::tls::install_crypto_provider();
    let runtime = tokio::runtime::Runtime::new()?;
    let fleet = BenchFleet::start_with(program, &directory.join("ours"), None, SHORT_GRACE_PERIOD)?;
    // The policy needs no approval while the fleet has no clusters.
    let policy_file = directory.join("policy.yaml");
    std::fs::write(&policy_file, POLICY)?;
    process::run(fleet.user().args(["policy", "apply"]).arg(policy_file))?;
    runtime.block_on(agents::enroll(&fleet, 0..AGENTS))?;
    let mut writers = Vec::new();
    for number in 0..AGENTS {
        writers.push(runtime.block_on(BackupWriter::start(&fleet, number, None))?);
    }
    let (began, mut samples) = (Instant::now(), Vec::new());
    for sample in 1..=SAMPLES {
        writers = runtime.block_on(back_up(writers))?;
        let mebibytes = fleet.anonymous_bytes()?.into_iter().map(|bytes| bytes >> 20);
        let mebibytes: Vec<u64> = mebibytes.collect();
        // The counts only explain the samples, so a failed query does not end the long run.
        let stored = match count_stored(&fleet) {
            Ok((backups, bundles)) => format!(
                "the first cluster has {backups} backups, and the coordinators have {bundles:?} bundles"
            ),
            Err(error) => format!("cannot count the stored backups: {error:#}"),
        };
        print_progress(&format!(
            "{} backups in {} s: anonymous memory {mebibytes:?} MiB; {stored}",
            sample * BACKUPS_PER_SAMPLE * AGENTS,
            began.elapsed().as_secs(),
        ));
        let largest = mebibytes.into_iter().max().context("no coordinator is running")?;
        samples.push(f64::from(u32::try_from(largest)?));
    }
    let (earlier, last) = samples[SAMPLES / 2..].split_at(SAMPLES / 4);
    report.add(FIGURE, &RunSamples { ours: last.to_vec(), peer: earlier.to_vec() })?;
    let (backups, bundles) = count_stored(&fleet)?;
    ensure!(
        usize::try_from(backups)? < SAMPLES * BACKUPS_PER_SAMPLE / 4,
        "pruning did not keep up: the first cluster still has {backups} backups"
    );
    // Each backup adds two bundles.
    let bundles_max = u64::try_from(2 * AGENTS * SAMPLES * BACKUPS_PER_SAMPLE / 4)?;
    ensure!(
        bundles.iter().all(|count| *count < bundles_max),
        "deletion did not keep up: the coordinators still have {bundles:?} bundles"
    );
    drop(writers);
    super::end(fleet, &directory)
}

/// Makes [`BACKUPS_PER_SAMPLE`] backups with each agent.
async fn back_up(writers: Vec<BackupWriter>) -> Result<Vec<BackupWriter>> {
    let mut tasks = JoinSet::new();
    for mut writer in writers {
        tasks.spawn(async move {
            for _ in 0..BACKUPS_PER_SAMPLE {
                interrupt::check()?;
                writer.write().await?;
            }
            anyhow::Ok(writer)
        });
    }
    let mut finished = Vec::new();
    while let Some(task) = tasks.join_next().await {
        finished.push(task.context("an agent panicked")??);
    }
    Ok(finished)
}

/// Returns the number of backups of the first cluster, and of bundles on each coordinator.
fn count_stored(fleet: &BenchFleet) -> Result<(u64, Vec<u64>)> {
    let query = |words: &[&str]| -> Result<Value> {
        json(&process::run(fleet.user().args(["--output", "json"]).args(words))?)
    };
    let policy = query(&["policy", "show", "--cluster", &agents::name(0)])?;
    let backups = policy.pointer("/cluster/points").and_then(Value::as_u64);
    let status = query(&["status"])?;
    let nodes = status["nodes"].as_array().context("`strongroom status` lists no nodes")?;
    let bundles = nodes.iter().filter_map(|node| node["bundle_count"].as_u64());
    Ok((backups.context("`strongroom policy show` counts no backups")?, bundles.collect()))
}
