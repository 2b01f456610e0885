//! Linearizability tests against real coordinator processes.
//!
//! Clients commit and read the newest backups of a few clusters through every node while nodes are
//! killed, paused and partitioned. Every call is recorded, and Porcupine (`tests/checker`) checks
//! the history against a model with one register per cluster. A run with too few responses is
//! inconclusive. A checker timeout counts as a failure.

mod check;
mod client;
mod fault;
mod history;
pub(crate) mod register;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use check::{LinearizabilityVerdict, check};
pub use fault::{HistoryFaultPlan, NodeFault};
pub use history::{HistoryCall, HistoryCallKind, HistoryCallOutcome, write};

use crate::faults::netns::NamespaceNetwork;
use crate::fleet::{Fleet, NODES, TestFleetSettings};
use client::HistoryClients;
use fault::HistoryFaultInjector;
use history::CallHistory;

/// Host number of the clients' network namespace, which can reach all nodes during any partition.
const CLIENTS: u8 = 4;
/// Minimum responses per second for a run to be conclusive. Unoptimized builds reach about half the
/// rate.
pub const RATE_MIN: f64 = if cfg!(debug_assertions) { 25.0 } else { 50.0 };

/// Results of one run.
#[derive(Debug)]
pub struct LinearizabilityRun {
    /// Seed that reproduces the run's plan.
    pub seed: u64,
    /// The injected faults.
    pub plan: HistoryFaultPlan,
    /// Number of calls that received a response.
    pub answered: usize,
    /// Number of writes whose outcome is unknown.
    pub unknown: usize,
    /// Responses per second.
    pub rate: f64,
    /// Number of observed leader changes.
    pub leaders: usize,
    /// Violations found. Empty if the product behaved correctly.
    pub wrong: Vec<String>,
    /// Directory with the history and logs of a failed run.
    pub kept: Option<PathBuf>,
}

impl LinearizabilityRun {
    /// Returns whether the run found no violation but had too few responses to be conclusive.
    pub fn is_inconclusive(&self) -> bool {
        self.wrong.is_empty() && self.rate < RATE_MIN
    }
}

/// Checks that network namespaces, a packet filter and the checker are available. The error
/// explains which one is missing.
pub fn available() -> Result<(), String> {
    let net =
        NamespaceNetwork::create(2).ok_or("network namespaces are not permitted to this user")?;
    net.try_partition(&[(1, 2)]).map_err(|reason| format!("no packet filter: {reason}"))?;
    crate::servers::peers::checker().map(drop)
}

/// Consistency level of the clients' reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadConsistency {
    /// Reads are confirmed by a quorum (invariant R4).
    Linearizable,
    /// Reads return the local state of the queried node. This simulates a bug that the checker must
    /// detect.
    Local,
}

/// Performs one run, which takes about five seconds. If it fails, its files are saved under `keep`.
pub fn run(seed: u64, reads: ReadConsistency, keep: &Path) -> LinearizabilityRun {
    let net =
        Arc::new(NamespaceNetwork::create(CLIENTS).expect("network namespaces are permitted"));
    let (inside, keep) = (net.clone(), keep.to_owned());
    net.on_host(CLIENTS, move || run_inside(seed, reads, inside, keep))
}

async fn run_inside(
    seed: u64,
    reads: ReadConsistency,
    net: Arc<NamespaceNetwork>,
    keep: PathBuf,
) -> LinearizabilityRun {
    let plan = HistoryFaultPlan::generate(seed);
    let settings = TestFleetSettings {
        hosts: Some(net.clone()),
        has_slow_elections: false,
        ..TestFleetSettings::default()
    };
    let mut fleet = Fleet::start_with(settings).await;
    let history = Arc::new(CallHistory::begin());
    let clients = HistoryClients::begin(&fleet, seed, reads, &history).await;
    let began = Instant::now();
    let mut faults = HistoryFaultInjector::new(&net);
    for step in plan.steps {
        faults.inject(&mut fleet, step).await;
    }
    let lasted = began.elapsed();
    let answered = history.answered();
    // All faults are over, so every client must now be served and see the same state.
    fleet.ready().await;
    let mut wrong = clients.end(&fleet).await;
    for id in NODES {
        let errors = fleet.node(id).log().events();
        let errors = errors.iter().filter(|event| event.level() == "ERROR");
        wrong.extend(errors.map(|event| format!("node {id} said: {}", event.line())));
    }
    let calls = history.calls();
    let place = fleet.scratch("history");
    let file = place.join("history.jsonl");
    history::write(&calls, &file);
    match check(&file, Some(&place.join("history.html"))) {
        LinearizabilityVerdict::Linearizable => {}
        verdict => wrong.push(format!("{verdict:?}")),
    }
    let mut run = LinearizabilityRun {
        seed,
        plan,
        answered,
        unknown: calls.iter().filter(|call| call.answer == HistoryCallOutcome::Unknown).count(),
        rate: rate(answered, lasted),
        leaders: faults.leader_changes(),
        wrong,
        kept: None,
    };
    if !run.wrong.is_empty() {
        run.kept = Some(keep_files(&fleet, &place, &keep.join(format!("seed-{seed}")), &run));
    }
    run
}

#[allow(clippy::cast_precision_loss, reason = "some thousand calls")]
fn rate(answered: usize, lasted: Duration) -> f64 {
    answered as f64 / lasted.as_secs_f64()
}

/// Saves the history, its visualization, the violations and the nodes' logs.
fn keep_files(fleet: &Fleet, history: &Path, to: &Path, run: &LinearizabilityRun) -> PathBuf {
    std::fs::create_dir_all(to).expect("a directory can be made");
    let mut files = vec![history.join("history.jsonl"), history.join("history.html")];
    files.retain(|file| file.exists());
    for file in files {
        std::fs::copy(&file, to.join(file.file_name().expect("a file"))).expect("copied");
    }
    for id in NODES {
        let log = fleet.node(id).directory().join("log.json");
        std::fs::copy(log, to.join(format!("node-{id}.json"))).expect("copied");
    }
    let mut text = format!("{:?}\n", run.plan);
    run.wrong.iter().for_each(|what| {
        let _ = writeln!(text, "{what}");
    });
    std::fs::write(to.join("wrong.txt"), text).expect("written");
    to.to_owned()
}
