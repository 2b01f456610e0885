//! Measures fleet management with many simulated agents: a policy change, a backup of all clusters,
//! `status`, and the coordinators' memory.

use std::convert::Infallible;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use proto::fleet_client::FleetClient;
use proto::v1;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::agents;
use super::simulated_agent::{HEARTBEAT_INTERVAL, SimulatedAgent};
use crate::process::{self, interrupt};
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};
use crate::strongroom::{BenchFleet, json};

const RUNS: usize = 3;
const DEADLINE: Duration = Duration::from_secs(120);
/// Pause between two listings, which compete with the agents for CPU time.
const LIST_INTERVAL: Duration = Duration::from_millis(200);
/// Open files of one simulated agent: its lock, and a connection to each coordinator.
const FILES_PER_AGENT: u64 = 4;
const FILES_RESERVED: u64 = 2048;

/// The name, unit, limit and description of each figure.
const FIGURES: [(&str, &str, f64, &str); 4] = [
    ("policy_applied", "s", 10.0, "from `policy apply` until all clusters are listed as applied"),
    ("backup_all", "s", 60.0, "`backup now -l`; each agent commits an unchanged backup"),
    ("status", "s", 1.0, "`strongroom status` while all agents send heartbeats"),
    ("coordinator_resident", "MiB", 256.0, "largest VmHWM of the coordinators, including setup"),
];

/// Raises this process's open file limit, and fails if it is too low for `count` agents.
pub(super) fn raise_open_file_limit(count: u16) -> Result<()> {
    let needed = u64::from(count) * FILES_PER_AGENT + FILES_RESERVED;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current.is_some_and(|current| current < needed) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(needed), maximum }).with_context(
            || format!("{count} agents need {needed} open files; raise `ulimit -Hn`"),
        )?;
    }
    Ok(())
}

/// Enrolls clusters, makes their first backups, and runs their simulated agents.
pub(super) fn start_agents(
    runtime: &Runtime,
    fleet: &BenchFleet,
    count: u16,
) -> Result<JoinSet<Result<Infallible>>> {
    let (began, clusters) = (Instant::now(), usize::from(count));
    runtime.block_on(agents::enroll(fleet, 0..clusters))?;
    print_progress(&format!("making the first backup of {count} clusters"));
    let starting = stream::iter(0..clusters).map(|number| async move {
        interrupt::check()?;
        SimulatedAgent::start(fleet, number).await
    });
    let started = starting.buffer_unordered(agents::CONCURRENT_SETUPS).try_collect::<Vec<_>>();
    let mut running = JoinSet::new();
    for (agent, number) in runtime.block_on(started)?.into_iter().zip(0..) {
        // Agents start independently, so their heartbeats are spread over the interval.
        let delay = HEARTBEAT_INTERVAL * number / u32::from(count);
        running.spawn_on(agent.run(delay), runtime.handle());
    }
    process::pause(HEARTBEAT_INTERVAL)?;
    print_progress(&format!("set up in {:.1} s", began.elapsed().as_secs_f64()));
    Ok(running)
}

/// Runs the benchmark on an empty fleet and reports the results.
pub(super) fn measure(
    runtime: &Runtime,
    fleet: &BenchFleet,
    count: u16,
    directory: &Path,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let (mut running, clusters) = (start_agents(runtime, fleet, count)?, usize::from(count));
    let samples = sample(runtime, fleet, clusters, &directory.join("policy.yaml"));
    // The error of an agent explains a timeout, and invalidates the figures.
    if let Some(ended) = running.try_join_next() {
        ended.context("an agent panicked")?.context("a simulated agent failed")?;
    }
    runtime.block_on(running.shutdown());
    for ((name, unit, limit, note), ours) in FIGURES.into_iter().zip(samples?) {
        let figure = Figure {
            name: format!("management_{count}_{name}").leak(),
            unit,
            better: BetterDirection::Less,
            target: Some(1.0),
            peer_name: "limit",
            how: "",
            note,
        };
        report.add(figure, &RunSamples { ours, peer: vec![limit] })?;
    }
    Ok(())
}

/// Returns the samples of each of the [`FIGURES`].
fn sample(
    runtime: &Runtime,
    fleet: &BenchFleet,
    clusters: usize,
    policy_file: &Path,
) -> Result<[Vec<f64>; 4]> {
    let client = runtime.block_on(async { fleet.client(fleet.addresses()) })?;
    let (mut applied, mut backups, mut statuses) = (Vec::new(), Vec::new(), Vec::new());
    let (key, value) = agents::LABEL;
    for run in 0..RUNS {
        print_progress(&format!("managing {clusters} clusters, run {} of {RUNS}", run + 1));
        let policy = format!(
            "policies:\n  - name: production\n    clusters: {{{key}: {value}}}\n    \
             schedule: \"{run} * * * *\"\n    rpo: 2h\n"
        );
        std::fs::write(policy_file, policy)?;
        let began = Instant::now();
        process::run(fleet.user().args(["policy", "apply"]).arg(policy_file))?;
        process::until("all agents to apply the policy", DEADLINE, || {
            process::pause(LIST_INTERVAL)?;
            Ok((runtime.block_on(count_applied(&client))? == clusters).then_some(()))
        })?;
        applied.push(began.elapsed().as_secs_f64());

        let backup = ["--output", "json", "backup", "now", "-l", &format!("{key}={value}")];
        let backup = process::run(fleet.user().args(backup))?;
        let succeeded = json(&backup)?["succeeded"].take();
        ensure!(succeeded == clusters, "{succeeded} of {clusters} backups succeeded");
        backups.push(backup.wall.as_secs_f64());

        statuses.push(process::run(fleet.user().arg("status"))?.wall.as_secs_f64());
    }
    let resident_kib = u32::try_from(fleet.peak_resident_bytes()? >> 10)?;
    Ok([applied, backups, statuses, vec![f64::from(resident_kib) / 1024.0]])
}

/// Returns the number of clusters whose agents follow the current policies.
async fn count_applied(client: &FleetClient) -> Result<usize> {
    let mut request = v1::ListClustersRequest { page_size: 1000, ..Default::default() };
    let mut applied = 0;
    loop {
        let page = client.call("listing clusters", |channel| {
            let request = request.clone();
            async move { v1::fleet_client::FleetClient::new(channel).list_clusters(request).await }
        });
        let page = page.await?;
        let rows = page.clusters.iter().filter_map(|cluster| cluster.protection.as_ref());
        applied += rows.filter(|row| row.status() == v1::PolicyStatus::Applied).count();
        if page.next_page_token.is_empty() {
            return Ok(applied);
        }
        request.page_token = page.next_page_token;
    }
}
