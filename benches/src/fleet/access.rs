//! Measures how long grants and a revocation take to reach every agent. The agents run the real
//! backup engine in this process.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use proto::v1;
use proto_types::AccessHash;
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use super::agents::{self, BackupWriter};
use super::simulated_agent::{HEARTBEAT_INTERVAL, send_heartbeats};
use crate::process::{self, interrupt};
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};
use crate::strongroom::{BenchFleet, json};

const USERS: usize = 50;
const LIMIT_SECONDS: f64 = 60.0;

/// Limits the agents that work at a time. They share this process's threads, so the encryption of
/// thousands would otherwise make each other's requests time out.
static WORKING_AGENTS: Semaphore = Semaphore::const_new(64);

/// The name and description of each figure.
const FIGURES: [(&str, &str); 3] = [
    ("first_grant", "one user; each agent commits a read key and rewraps its older key bundle"),
    ("grants", "49 more users, one `access grant` each, until every agent has applied the last"),
    ("revocation", "one user; each agent commits new keys"),
];

/// Runs the benchmark on an empty fleet and reports the results.
pub(super) fn measure(
    runtime: &Runtime,
    fleet: &BenchFleet,
    count: u16,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let clusters = usize::from(count);
    runtime.block_on(agents::enroll(fleet, 0..clusters))?;
    print_progress(&format!("making the first backup of {count} clusters"));
    let starting = stream::iter(0..clusters).map(|number| async move {
        interrupt::check()?;
        BackupWriter::start(fleet, number, None).await
    });
    let started = starting.buffer_unordered(agents::CONCURRENT_SETUPS).try_collect::<Vec<_>>();
    let mut running = JoinSet::new();
    for (agent, number) in runtime.block_on(started)?.into_iter().zip(0..) {
        let delay = HEARTBEAT_INTERVAL * number / u32::from(count);
        running.spawn_on(run_agent(agent.changing(false), delay), runtime.handle());
    }
    process::pause(HEARTBEAT_INTERVAL)?;

    let samples = sample(fleet, clusters);
    // The error of an agent explains a timeout, and invalidates the figures.
    if let Some(ended) = running.try_join_next() {
        ended.context("an agent panicked")?.context("an agent failed")?;
    }
    runtime.block_on(running.shutdown());
    for ((name, note), seconds) in FIGURES.into_iter().zip(samples?) {
        let figure = Figure {
            name: format!("access_{count}_{name}").leak(),
            unit: "s",
            better: BetterDirection::Less,
            target: Some(1.0),
            peer_name: "limit",
            how: "",
            note,
        };
        report.add(figure, &RunSamples { ours: vec![seconds], peer: vec![LIMIT_SECONDS] })?;
    }
    Ok(())
}

async fn run_agent(mut agent: BackupWriter, delay: Duration) -> Result<Infallible> {
    let (sender, mut assignment) = watch::channel(v1::AgentAssignment::default());
    let heartbeats = send_heartbeats(agent.client(), delay, sender);
    let follow = async {
        let mut applied = None;
        loop {
            assignment.changed().await?;
            let head = |it: &v1::AgentAssignment| AccessHash::from_slice(&it.access_log_head).ok();
            if head(&assignment.borrow()) == applied {
                continue;
            }
            let _permit = WORKING_AGENTS.acquire().await?;
            applied = head(&assignment.borrow_and_update());
            agent.apply_access_log(applied.context("the access log has disappeared")?).await?;
        }
    };
    tokio::select! {
        failed = heartbeats => failed,
        failed = follow => failed,
    }
}

/// Returns the seconds for each of the [`FIGURES`].
fn sample(fleet: &BenchFleet, clusters: usize) -> Result<[f64; 3]> {
    let users = (0..USERS).map(|number| format!("user-{number}"));
    let users =
        users.map(|user| Ok((fleet.add_viewer(&user)?, user))).collect::<Result<Vec<_>>>()?;
    let mut init = fleet.user();
    init.args(["access", "init"]);
    for share in fleet.shares() {
        init.arg("--share").arg(share);
    }
    process::run(&mut init)?;

    let access = |arguments: &[&str]| {
        json(&process::run(fleet.user().args(["-o", "json", "access"]).args(arguments))?)
    };
    let selector = format!("{}={}", agents::LABEL.0, agents::LABEL.1);
    let grant = |users: &[(String, String)]| {
        print_progress(&format!(
            "granting {clusters} clusters to {} of {USERS} users",
            users.len()
        ));
        let began = Instant::now();
        for (number, (fingerprint, user)) in (1..).zip(users) {
            let wait = if number == users.len() { "--timeout=5m" } else { "--no-wait" };
            access(&["grant", user, "-l", &selector, "--user-fingerprint", fingerprint, wait])?;
        }
        anyhow::Ok(began.elapsed().as_secs_f64())
    };
    let (first, others) = (grant(&users[..1])?, grant(&users[1..])?);

    let listed = access(&["list"])?;
    let has_all_keys = |grant: &&serde_json::Value| {
        let count = |field: &str| grant[field].as_array().map(Vec::len);
        (count("clusters"), count("without_keys")) == (Some(clusters), Some(0))
    };
    let complete = listed["grants"].as_array().into_iter().flatten().filter(has_all_keys).count();
    ensure!(complete == USERS, "only {complete} of {USERS} users have all keys");

    print_progress("revoking one user");
    let began = Instant::now();
    access(&["revoke", &users[0].1, "--timeout=5m"])?;
    Ok([first, others, began.elapsed().as_secs_f64()])
}
