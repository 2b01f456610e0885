//! Load test with legitimate and hostile clients at the same time. It checks that commits keep
//! succeeding, and measures the coordinators' memory use and open files.
//!
//! Each node, the legitimate clients and the hostile clients run on separate simulated hosts.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use proto::fleet_client::RetryPolicy;
use proto::v1::backup_client::BackupClient;
use proto_types::BundleId;

use crate::faults::hostile::{HostileClients, paths};
use crate::faults::netns::NamespaceNetwork;
use crate::fleet::{Fleet, NODES, TestFleetSettings};
use crate::protocol::client::TestPrincipal;
use crate::protocol::raw_cluster::RawCluster;
use crate::protocol::test_bundles::TestFileContent;
use crate::suites::histories::register::ClusterRegister;

/// The project's memory limit for a coordinator, in bytes.
pub const MEMORY_MAX: u64 = 256 << 20;
/// Maximum commit latency under any load, for optimized builds.
pub const COMMIT_MAX: Duration = Duration::from_secs(3);
/// Host number of the legitimate clients.
const HONEST: u8 = 4;
/// Host number of the hostile clients.
const HOSTILE: u8 = 5;
/// Interval between resource samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// Delay between a legitimate client's commits.
const COMMIT_INTERVAL: Duration = Duration::from_millis(100);
/// The hostile load continues until this many commits have succeeded, or one has failed.
const COMMITS_MIN: usize = 20;
/// Size of the data that slow readers request. It exceeds any flow-control window.
const BIG_BYTES: usize = 24 << 20;

const POLICY: &str = "policies:\n  - name: all\n    clusters: {}\n    keep: {last: 2, yearly: 1}\n";

/// A sample of a process's resource usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProcessResourceUsage {
    /// Resident memory, in bytes.
    pub memory: u64,
    /// Number of open files, including sockets.
    pub files: usize,
}

impl ProcessResourceUsage {
    /// Samples a process. Panics if it is not running.
    pub fn sample(process: u32) -> Self {
        let status = std::fs::read_to_string(format!("/proc/{process}/status")).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("VmRSS");
        let kib: u64 = line.trim().trim_end_matches(" kB").parse().expect("a number");
        let files = std::fs::read_dir(format!("/proc/{process}/fd")).expect("it runs").count();
        Self { memory: kib << 10, files }
    }
}

/// Intensity and duration of a load test.
#[derive(Debug, Clone, Copy)]
pub struct LoadTestOptions {
    /// Minimum duration of the hostile load.
    pub lasts: Duration,
    /// Number of connections that only send permitted requests.
    pub crowd: usize,
    /// Number of backups to commit at full speed before the hostile load.
    pub history: usize,
    /// Whether to print each sample on standard error.
    pub verbose: bool,
}

/// Results of a load test.
#[derive(Debug, Default)]
pub struct LoadTestReport {
    /// Number of commits acknowledged during the test.
    pub commits: usize,
    /// Number of the legitimate clients' backups that were not pruned by the end.
    pub kept: usize,
    /// Highest commit latency.
    pub longest: Duration,
    /// Errors of commits that were rejected or timed out.
    pub failed: Vec<String>,
    /// Resource usage of each node.
    pub nodes: [NodeResourceHistory; 3],
}

/// A node's resource usage over time.
#[derive(Debug, Default, Clone)]
pub struct NodeResourceHistory {
    /// Sample from before the hostile load.
    pub before: ProcessResourceUsage,
    /// Samples from during the hostile load.
    pub looks: Vec<ProcessResourceUsage>,
    /// Sample from after all hostile clients have disconnected.
    pub after: ProcessResourceUsage,
}

impl NodeResourceHistory {
    /// Returns the peak memory use, in bytes.
    pub fn peak(&self) -> u64 {
        self.looks.iter().map(|look| look.memory).max().unwrap_or_default()
    }

    /// Returns the median memory use and file count over a part of the run, given in tenths. Panics
    /// if that part has no samples.
    pub fn median(&self, tenths: std::ops::Range<usize>) -> ProcessResourceUsage {
        let count = self.looks.len();
        let part = &self.looks[count * tenths.start / 10..count * tenths.end / 10];
        let middle = |mut values: Vec<u64>| {
            values.sort_unstable();
            values[values.len() / 2]
        };
        let files = middle(part.iter().map(|look| look.files as u64).collect());
        ProcessResourceUsage {
            memory: middle(part.iter().map(|look| look.memory).collect()),
            files: usize::try_from(files).expect("few"),
        }
    }
}

/// Runs a fleet with legitimate and hostile clients. Panics if the fleet cannot start or a node
/// exits.
pub fn run(options: LoadTestOptions) -> LoadTestReport {
    let net =
        Arc::new(NamespaceNetwork::create(HOSTILE).expect("network namespaces are permitted"));
    let hostile = net.runtime(HOSTILE);
    let (enemies, hosts) = (hostile.handle().clone(), net.clone());
    let report = net.on_host(HONEST, move || async move {
        let settings = TestFleetSettings {
            hosts: Some(hosts),
            has_slow_elections: false,
            extra: "[retention]\ngrace_seconds = 2\n".to_owned(),
            ..TestFleetSettings::default()
        };
        let mut fleet = Fleet::start_with(settings).await;
        run_with(&mut fleet, &enemies, options).await
    });
    hostile.shutdown_background();
    report
}

async fn run_with(
    fleet: &mut Fleet,
    enemies: &tokio::runtime::Handle,
    options: LoadTestOptions,
) -> LoadTestReport {
    // The policy needs no approval while the fleet has no clusters.
    let (admin, policy) = (fleet.admin_cli(), fleet.scratch("policy").join("policy.yaml"));
    std::fs::write(&policy, POLICY).expect("the directory is writable");
    admin.run(&["policy", "apply", &policy.to_string_lossy()]).await.success();
    // A cluster with a compromised agent and a large backup.
    let mut taken = RawCluster::register(fleet, "taken-over").await;
    let mut noise = vec![0; BIG_BYTES / 2];
    let contents = ["one", "two"].map(|name| {
        fastrand::fill(&mut noise);
        TestFileContent::file(name, &noise)
    });
    let backup = taken.backup(&fleet.address(1), &contents).await;
    let big = backup.bundles.iter().max_by_key(|bundle| bundle.bytes).expect("bundles");
    let big = BundleId::from_slice(&big.bundle_id).expect("an id");
    drop((noise, contents));

    let tally = Arc::new(LoadWriterState::default());
    tally.history.store(options.history, Ordering::SeqCst);
    let mut writers = Vec::new();
    for number in 0..3 {
        // Use the same retry policy as agents.
        let policy = RetryPolicy::default();
        let register = ClusterRegister::create(fleet, &format!("honest-{number}"), policy).await;
        writers.push(tokio::spawn(write(register, tally.clone())));
    }
    while tally.history.load(Ordering::SeqCst) > 0 && tally.lock().failed.is_empty() {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    let mut report = LoadTestReport::default();
    for id in NODES {
        report.nodes[node_index(id)].before =
            ProcessResourceUsage::sample(fleet.node(id).process_id());
    }
    tally.count.store(true, Ordering::SeqCst);
    let attacks = {
        let _there = enemies.enter();
        let nobody = TestPrincipal::without_certificate(&fleet.pki.ca(), fleet.id);
        attacks(fleet, &taken, &nobody, big, options.crowd)
    };
    let began = Instant::now();
    let needs_commits = || {
        let written = tally.lock();
        written.took.len() < COMMITS_MIN && written.failed.is_empty()
    };
    while began.elapsed() < options.lasts || needs_commits() {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        for id in NODES {
            fleet.node_mut(id).require_running();
            let holds = ProcessResourceUsage::sample(fleet.node(id).process_id());
            report.nodes[node_index(id)].looks.push(holds);
        }
        if options.verbose {
            let nodes = report.nodes.each_ref().map(|node| node.looks.last().copied());
            let words = nodes.iter().flatten();
            let words = words.map(|held| format!("{} MiB {} files", held.memory >> 20, held.files));
            let words: Vec<String> = words.collect();
            eprintln!("{:>6.1} s: {}", began.elapsed().as_secs_f64(), words.join(", "));
        }
    }
    drop(attacks);
    crate::wait::until_true("the nodes have closed what was the attackers'", async || {
        NODES.into_iter().all(|id| {
            let now = ProcessResourceUsage::sample(fleet.node(id).process_id());
            report.nodes[node_index(id)].after = now;
            now.files <= report.nodes[node_index(id)].before.files + 16
        })
    })
    .await;
    tally.over.store(true, Ordering::SeqCst);
    for writer in writers {
        writer.await.expect("a writer ends well");
    }
    for number in 0..3 {
        let listed = admin.json(&["backup", "list", &format!("honest-{number}")]).await;
        report.kept += listed.as_array().expect("a list of backups").len();
    }
    let written = tally.lock();
    report.commits = written.took.len();
    report.longest = written.took.iter().max().copied().unwrap_or_default();
    report.failed.clone_from(&written.failed);
    report
}

fn node_index(node: u64) -> usize {
    usize::try_from(node).expect("three nodes") - 1
}

/// Starts every kind of hostile client against every node.
fn attacks(
    fleet: &Fleet,
    taken: &RawCluster,
    nobody: &TestPrincipal,
    big: BundleId,
    crowd: usize,
) -> Vec<HostileClients> {
    const UPLOAD: &str = "/strongroom.v1.Backup/UploadBundle";
    const COMMIT: &str = "/strongroom.v1.Backup/CommitPoint";
    const JOIN: &str = "/strongroom.v1.Join/JoinFleet";
    let paths = paths();
    let (party, mut attacks) = (&taken.party, Vec::new());
    for address in fleet.addresses() {
        let attack = HostileClients::default()
            .silent(&address, 100)
            .garbage(&address, 4)
            .many_connections(party, &address, &taken.name, crowd / NODES.len())
            .slow_readers(party, &address, big, 20)
            .unfinished_requests(party, &address, COMMIT, 4 << 20, 200)
            .unfinished_requests(party, &address, UPLOAD, 4 << 20, 200)
            .unfinished_requests(nobody, &address, JOIN, 16 << 10, 200)
            .unfinished_requests(nobody, &address, COMMIT, 4 << 20, 50)
            .oversize(party, &address, COMMIT, 2)
            .oversize(nobody, &address, JOIN, 2)
            .malformed(party, &address, &paths, 2)
            .malformed(nobody, &address, &paths, 2);
        attacks.push(attack);
    }
    attacks
}

/// State and results shared by the legitimate clients.
#[derive(Default)]
struct LoadWriterState {
    count: AtomicBool,
    over: AtomicBool,
    /// Number of commits that are still to be made without a pause.
    history: AtomicUsize,
    written: Mutex<LoadCommitResults>,
}

impl LoadWriterState {
    fn lock(&self) -> MutexGuard<'_, LoadCommitResults> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
struct LoadCommitResults {
    took: Vec<Duration>,
    failed: Vec<String>,
}

/// Commits small backups as an agent does. Every fourth one has new content.
async fn write(register: ClusterRegister, tally: Arc<LoadWriterState>) {
    let mut head = register.raw.head.clone().expect("there is a first point");
    let mut number = 0_u64;
    while !tally.over.load(Ordering::SeqCst) {
        number += 1;
        let request =
            register.next_commit_request(&head, register.raw.epoch, number.is_multiple_of(4));
        let began = Instant::now();
        let answer = register.patient.call("a commit", |channel| {
            let request = request.clone();
            async move { BackupClient::new(channel).commit_point(request).await }
        });
        match answer.await {
            Ok(done) => {
                if tally.count.load(Ordering::SeqCst) {
                    tally.lock().took.push(began.elapsed());
                }
                head = done.point.expect("a commit answers with the point");
            }
            Err(error) => {
                // The commit's outcome is unknown, so no later commit can build on it.
                tally.lock().failed.push(format!("{}: {error}", error.code()));
                return;
            }
        }
        let one_less = |left: usize| left.checked_sub(1);
        if tally.history.fetch_update(Ordering::SeqCst, Ordering::SeqCst, one_less).is_err() {
            tokio::time::sleep(COMMIT_INTERVAL).await;
        }
    }
}
