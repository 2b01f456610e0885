//! Benchmarks applying a retention policy to a large fleet that has never pruned a backup: how long
//! it takes to prune the backups and delete their files, and the effect on an agent that commits
//! concurrently.

mod history;
pub(super) mod year;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proto_types::{BundleId, ByteCount};
use serde_json::Value;
use tokio::runtime::Runtime;

use super::agents::{self, BackupWriter};
use super::rates::DurableWriter;
use super::{CLUSTER_COUNT, backups, synthetic_state};
use crate::process::{self, interrupt};
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};
use crate::strongroom::{BenchFleet, NODES, json};
pub(super) use year::measure as measure_year;

/// Number of log entries after which every coordinator has taken a snapshot.
const FIRST_SNAPSHOT: usize = 11_000;
const BASELINE_WINDOW: Duration = Duration::from_secs(10);
const DEADLINE: Duration = Duration::from_secs(1800);

const fn figure(name: &'static str, unit: &'static str, peer_name: &'static str) -> Figure {
    let note = "2,000 clusters with 200 daily backups each, every tenth with two unshared files; \
                a policy of 7 days, 4 weeks and 3 months takes effect; one agent commits \
                continuously";
    Figure { name, unit, better: BetterDirection::Less, target: None, peer_name, how: "", note }
}

/// Runs the benchmark and reports the results.
pub(super) fn measure(
    runtime: &Runtime,
    fleet: &mut BenchFleet,
    directory: &Path,
    report: &mut BenchmarkReport,
) -> Result<()> {
    for number in 0..CLUSTER_COUNT {
        runtime.block_on(BackupWriter::start(fleet, number, None))?;
    }
    runtime.block_on(backups::load(fleet, FIRST_SNAPSHOT))?;
    let found = synthetic_state::stop_and_read_state(fleet, directory)?;
    print_progress("creating 2,000 clusters with 200 backups each");
    let made = history::make(found.state.fleet().context("no fleet")?)?;
    let copies = directory.join("copies");
    for at in 0..NODES {
        std::fs::remove_dir_all(fleet.data_dir(at).join("audit"))?;
        std::fs::create_dir(fleet.data_dir(at).join("audit"))?;
        for (id, bytes) in &made.files {
            write_bundle(&fleet.data_dir(at), id, bytes)?;
        }
        for (id, bytes) in made.files.iter().filter(|(id, _)| made.going.contains(id)) {
            write_bundle(&copies.join(at.to_string()), id, bytes)?;
        }
    }
    synthetic_state::install_state(fleet, &made.state, &[], &found.summary.meta, made.index)?;
    runtime.block_on(agents::enroll(fleet, CLUSTER_COUNT..CLUSTER_COUNT + 1))?;
    let mut agent = runtime.block_on(BackupWriter::start(fleet, CLUSTER_COUNT, None))?;
    rustix::fs::sync();
    let began = Instant::now();
    let before =
        runtime.block_on(commit_until(&mut agent, || began.elapsed() > BASELINE_WINDOW))?;

    let verb = |words: &[&str]| process::run(fleet.user().args(["--output", "json"]).args(words));
    let change_id = made.change_id.to_string();
    let shown = verb(&["pending", "show", &change_id])?;
    let going = json(&shown)?
        .get("points_going")
        .and_then(Value::as_u64)
        .context("no points_going field")?;
    print_progress(&format!("pruning {going} backups and {} files on each disk", made.going.len()));
    verb(&["pending", "approve", &change_id])?;
    let began = Instant::now();
    let (meanwhile, gone) = std::thread::scope(|scope| {
        let waiting = scope.spawn(|| wait_until_gone(fleet, &made, began));
        let meanwhile = runtime.block_on(commit_until(&mut agent, || waiting.is_finished()));
        (meanwhile, waiting.join())
    });
    let (meanwhile, (backups_gone, files_gone)) = (meanwhile?, gone.ok().context("panicked")??);
    print_progress(&format!(
        "coordinator memory is {}",
        ByteCount::new(fleet.peak_resident_bytes()?)
    ));
    let began = Instant::now();
    process::run(std::process::Command::new("find").arg(&copies).args(["-type", "f", "-delete"]))?;
    rustix::fs::sync();
    let bare = began.elapsed();

    let one = |ours: f64, peer: f64| RunSamples { ours: vec![ours], peer: vec![peer] };
    let seconds = |ours: Duration, peer: Duration| one(ours.as_secs_f64(), peer.as_secs_f64());
    let minute = Duration::from_secs(60);
    report.add(figure("retention_shown", "s", "limit"), &seconds(shown.wall, minute / 6))?;
    report.add(figure("retention_points_gone", "s", "limit"), &seconds(backups_gone, minute))?;
    report.add(figure("retention_files_gone", "s", "find -delete"), &seconds(files_gone, bare))?;
    let rate = figure("retention_commits_meanwhile", "per second", "before");
    report.add(Figure { better: BetterDirection::More, ..rate }, &one(meanwhile.0, before.0))?;
    let wait = figure("retention_longest_commit_meanwhile", "s", "before");
    report.add(wait, &seconds(meanwhile.1, before.1))
}

fn write_bundle(data: &Path, id: &BundleId, bytes: &[u8]) -> Result<()> {
    let path = bundle_path(data, id);
    std::fs::create_dir_all(path.parent().context("a bundle is in a directory")?)?;
    Ok(std::fs::write(path, bytes)?)
}

fn bundle_path(data: &Path, id: &BundleId) -> std::path::PathBuf {
    let name = id.to_string();
    data.join("bundles").join(&name[..2]).join(&name[2..4]).join(&name)
}

/// Commits until `is_over` returns true. Returns the commits per second and the longest commit.
async fn commit_until(
    agent: &mut BackupWriter,
    is_over: impl Fn() -> bool,
) -> Result<(f64, Duration)> {
    let (began, mut commits, mut longest) = (Instant::now(), 0_u32, Duration::ZERO);
    while !is_over() {
        interrupt::check()?;
        let one = Instant::now();
        agent.write().await?;
        (commits, longest) = (commits + 1, longest.max(one.elapsed()));
    }
    Ok((f64::from(commits) / began.elapsed().as_secs_f64(), longest))
}

/// Returns the time until the last backup is pruned, and until the last file is deleted.
fn wait_until_gone(
    fleet: &BenchFleet,
    made: &history::GeneratedHistory,
    began: Instant,
) -> Result<(Duration, Duration)> {
    let rest = Duration::from_secs(1);
    // The leader prunes clusters in the order of their IDs.
    let last = made.state.clusters().last().context("no clusters")?;
    process::until("pruning", DEADLINE, || {
        process::pause(rest)?;
        let asked = ["--output", "json", "policy", "show", "--cluster", &last.name];
        let shown = json(&process::run(fleet.user().args(asked))?)?;
        let backups = shown.pointer("/cluster/points").and_then(Value::as_u64);
        Ok(backups.filter(|backups| *backups < history::BACKUPS))
    })?;
    let backups_gone = began.elapsed();
    for at in 0..NODES {
        let mut left: Vec<_> =
            made.going.iter().map(|id| bundle_path(&fleet.data_dir(at), id)).collect();
        process::until("file deletion", DEADLINE, || {
            while left.pop_if(|path| !path.exists()).is_some() {}
            Ok(left.is_empty().then_some(()))
        })?;
    }
    let files_gone = began.elapsed();
    let mut staying = made.files.iter().filter(|(id, _)| !made.going.contains(id));
    let exists = |id| (0..NODES).all(|at| bundle_path(&fleet.data_dir(at), id).exists());
    ensure!(staying.all(|(id, _)| exists(id)), "a file that a backup needs was deleted");
    Ok((backups_gone, files_gone))
}
