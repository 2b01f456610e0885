//! Test fixture that runs coordinators on loopback or in the simulation, with config files, certificates,
//! data directories and JSON logs as in a real installation. Its directory is kept if the test
//! fails.

pub mod bootstrapped;
pub mod logs;
pub mod metrics;
mod node;
pub mod shared;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bundle::{RecoveryPublic, RecoveryPublicFile, RecoverySecret, ShareDigests};
use proto::identity::{Principal as Who, Role};
use proto::v1;
use proto_types::{FleetId, NodeId};

pub use node::{Node, SLOW_ELECTIONS};

use crate::cli::Cli;
use crate::env;
use crate::faults::netns::NamespaceNetwork;
use crate::host::test_directory::TestDirectory;
use crate::pki::Pki;
use crate::protocol::client::{GrpcResultExt, TestPrincipal};
use crate::sim::scenario;
use crate::wait::until;

/// IDs of the initial nodes of a fleet with three coordinators.
pub const NODES: [u64; 3] = [1, 2, 3];

/// Coordinator settings that a test can override.
#[derive(Debug, Clone)]
pub struct TestFleetSettings {
    /// Number of initial nodes.
    pub coordinators: u64,
    /// Whether election timeouts last several seconds, so that load spikes on the machine cause no
    /// leader change. It is the default for real processes.
    pub has_slow_elections: bool,
    /// Number of log entries between Raft snapshots.
    pub snapshot_every_entries: u64,
    /// Number of log entries to keep after a snapshot.
    pub snapshot_keep_entries: u64,
    /// Maximum gRPC message size, in bytes.
    pub request_bytes_max: usize,
    /// Maximum bundle size, in bytes.
    pub bundle_bytes_max: u64,
    /// Free disk space, in bytes, below which bundles are rejected.
    pub disk_reserve_bytes: u64,
    /// Lines to insert verbatim into the config files.
    pub extra: String,
    /// Network in which each node runs on the host with the same number. If `None`, the nodes run
    /// on loopback.
    pub hosts: Option<Arc<NamespaceNetwork>>,
}

impl Default for TestFleetSettings {
    fn default() -> Self {
        Self {
            coordinators: 3,
            has_slow_elections: scenario::current().is_none(),
            snapshot_every_entries: 5000,
            snapshot_keep_entries: 1000,
            request_bytes_max: 2 << 20,
            bundle_bytes_max: 1 << 30,
            disk_reserve_bytes: 1 << 20,
            extra: String::new(),
            hosts: None,
        }
    }
}

impl TestFleetSettings {
    /// Returns the settings for a fleet with one coordinator.
    pub fn single() -> Self {
        Self { coordinators: 1, has_slow_elections: false, ..Self::default() }
    }
}

/// The documented maximum time that a request waits for a leader: four times
/// `election_timeout_max_ms`. The leader's response may then take as long again.
pub const LEADER_WAIT_TIMEOUT: Duration = Duration::from_millis(4 * 1200);

/// A test fleet, running or stopped.
pub struct Fleet {
    pub id: FleetId,
    pub recovery: RecoverySecret,
    /// The fleet's CA.
    pub pki: Pki,
    nodes: Vec<Node>,
    settings: TestFleetSettings,
    directory: TestDirectory,
    /// Number of user certificates issued.
    users: AtomicU64,
}

impl Fleet {
    /// Starts a fleet and waits until every node serves requests.
    pub async fn start() -> Self {
        Self::start_with(TestFleetSettings::default()).await
    }

    /// Starts a fleet with custom settings and waits until every node serves requests.
    pub async fn start_with(settings: TestFleetSettings) -> Self {
        let mut fleet = Self::prepare(settings);
        fleet.start_and_wait().await;
        fleet
    }

    /// Starts a fleet with one coordinator, for tests that do not involve replication.
    pub async fn start_single() -> Self {
        Self::start_with(TestFleetSettings::single()).await
    }

    /// Prepares a fleet that is never dropped to run until the test process exits.
    pub(crate) fn until_exit(mut self) -> Self {
        self.directory.remove_at_exit();
        self
    }

    /// Creates all of a fleet's files without starting any node.
    pub fn prepare(settings: TestFleetSettings) -> Self {
        proto::tls::install_crypto_provider();
        let directory = TestDirectory::new("srt-");
        let id = FleetId::random(&*env().random);
        let pki = Pki::create(&directory.path().join("pki"), id);
        let recovery = RecoverySecret::generate(&*env().random);
        let mut nodes: Vec<Node> = (1..=settings.coordinators)
            .map(|id| Node::new(directory.path(), id, &settings))
            .collect();
        let addresses: Vec<String> = nodes.iter().map(|node| node.address()).collect();
        for node in &mut nodes {
            let tls =
                pki.issue(&format!("node-{}", node.id), Who::Coordinator(NodeId::new(node.id)));
            node.write_config(id, &recovery.public(), &tls, &addresses, &settings);
        }
        Self { id, recovery, pki, nodes, settings, directory, users: AtomicU64::new(0) }
    }

    /// Adds a node, starts it in join mode with an empty data directory, and returns its ID.
    pub async fn add_node(&mut self) -> u64 {
        let id = self.admit_node().await;
        self.node_mut(id).start();
        id
    }

    /// Adds a node without starting it, and returns its ID.
    pub async fn admit_node(&mut self) -> u64 {
        let id = self.nodes.iter().map(|node| node.id).max().unwrap_or(0) + 1;
        let seeds: Vec<String> =
            self.nodes.iter().filter(|node| node.is_running()).map(Node::address).collect();
        self.prepare_node(id, &seeds);
        let admin = self.user(Role::Admin);
        let request = v1::AddNodeRequest {
            write_id: Some(admin.write_id()),
            name: format!("coordinator-{id}"),
            address: self.address(id),
        };
        let added = admin.fleet(&seeds[0]).add_node(request).await.answer();
        assert_eq!(added.expect("the node is admitted").node_id, id, "ids are given out in order");
        id
    }

    /// Creates the certificate and config of a node that will join with this ID, without starting
    /// it. `seeds` are the addresses of nodes 1, 2 and so on, which its config lists.
    pub fn prepare_node(&mut self, id: u64, seeds: &[String]) {
        let node = Node::new(self.directory(), id, &self.settings);
        let who = Who::Coordinator(NodeId::new(id));
        let tls = self.pki.issue(&format!("node-{id}"), who);
        let settings = TestFleetSettings {
            extra: format!("join = true\n{}", self.settings.extra),
            ..self.settings.clone()
        };
        node.write_config(self.id, &self.recovery.public(), &tls, seeds, &settings);
        self.nodes.push(node);
    }

    /// Returns the IDs of the running nodes.
    pub fn running(&self) -> Vec<u64> {
        self.nodes.iter().filter(|node| node.is_running()).map(|node| node.id).collect()
    }

    /// Returns a CLI runner for an admin that connects to the running nodes.
    pub fn admin_cli(&self) -> Cli {
        let addresses: Vec<String> =
            self.nodes.iter().filter(|node| node.is_running()).map(Node::address).collect();
        let admin = self.user(Role::Admin);
        Cli::for_fleet(&self.scratch("admin"), &addresses, admin.files())
    }

    /// Starts every stopped node.
    pub fn start_all(&mut self) {
        for node in &mut self.nodes {
            if !node.is_running() {
                node.start();
            }
        }
    }

    /// Starts the nodes that are not running and waits until every node serves requests.
    pub async fn start_and_wait(&mut self) {
        self.start_all();
        self.ready().await;
    }

    /// Waits for a node's process to exit and returns the tail of its log.
    pub async fn wait_for_exit(&mut self, node: u64) -> String {
        until(&format!("node {node} ends"), async || self.node_mut(node).exit_status()).await;
        let tail = self.node(node).log().tail();
        self.node_mut(node).forget();
        tail
    }

    /// Returns whether the status of node 1 has a finding of this kind.
    pub async fn has_finding(&self, kind: &str) -> bool {
        self.status(1).await.findings.iter().any(|finding| finding.kind == kind)
    }

    /// Starts a new fleet and waits until it is ready. If the configs have a bucket, it is added only
    /// after the initialization, so the fleet uses its disks until a test moves the bundles. It
    /// saves scheduled snapshots only if the configs have a `[snapshots]` section.
    pub async fn start_on_disks(&mut self) {
        let read = |node: &Node| std::fs::read_to_string(node.config()).expect("a config");
        let write = |node: &Node, text: &str| std::fs::write(node.config(), text).expect("written");
        let configs: Vec<String> = self.nodes.iter().map(read).collect();
        if configs.iter().any(|text| text.contains("[bucket]")) {
            for (node, text) in self.nodes.iter().zip(&configs) {
                let is_kept =
                    |it: &&str| !it.starts_with("bucket]") && !it.starts_with("snapshots]");
                write(node, &text.split("\n[").filter(is_kept).collect::<Vec<_>>().join("\n["));
            }
            self.start_all();
            self.ready().await;
            self.stop_all().await;
            for (node, text) in self.nodes.iter().zip(&configs) {
                let never = "[snapshots]\nschedule = \"never\"\n";
                let more = if text.contains("[snapshots]") { "" } else { never };
                write(node, &format!("{text}{more}"));
            }
        }
        self.start_all();
        self.ready().await;
    }

    /// Waits until every running node answers a linearizable read.
    pub async fn ready(&mut self) {
        let admin = self.user(Role::Admin);
        for id in 1..=self.settings.coordinators {
            if self.node(id).is_running() {
                self.wait_until_serving(&admin, id).await;
            }
        }
    }

    /// Waits until a node answers a linearizable read and the fleet is initialized. Panics on a
    /// timeout or if the node exits.
    pub async fn wait_until_serving(&mut self, admin: &TestPrincipal, id: u64) {
        let address = self.address(id);
        let mut client = admin.fleet(&address);
        let node = self.node_mut(id);
        until(&format!("node {id} serves"), async || {
            node.require_running();
            let asked = client
                .get_status(v1::GetStatusRequest { stale: false, brief: false })
                .await
                .answer();
            asked.ok().filter(|status| !status.fleet_name.is_empty()).map(drop)
        })
        .await;
    }

    /// Returns the fleet's root directory.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Creates and returns a subdirectory for a test's own files.
    pub fn scratch(&self, name: &str) -> PathBuf {
        let path = self.directory().join("scratch").join(name);
        std::fs::create_dir_all(&path).expect("a directory can be made");
        path
    }

    /// Returns a node. Panics if the ID is unknown.
    pub fn node(&self, id: u64) -> &Node {
        self.nodes.iter().find(|node| node.id == id).expect("the node exists")
    }

    /// Returns a node for starting or stopping. Panics if the ID is unknown.
    pub fn node_mut(&mut self, id: u64) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.id == id).expect("the node exists")
    }

    /// Returns a node's `host:port`.
    pub fn address(&self, id: u64) -> String {
        self.node(id).address()
    }

    /// Returns the `host:port` of every node.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(Node::address).collect()
    }

    /// Returns the IDs of the other two initial nodes.
    pub fn others(id: u64) -> [u64; 2] {
        let mut others = NODES.into_iter().filter(|other| *other != id);
        [others.next().expect("three nodes"), others.next().expect("three nodes")]
    }

    /// Starts a node and waits until it serves requests.
    pub async fn start_node(&mut self, id: u64) {
        self.node_mut(id).start();
        let admin = self.user(Role::Admin);
        self.wait_until_serving(&admin, id).await;
    }

    /// Stops each node in turn with SIGTERM, and asserts that it exits successfully.
    pub async fn stop_all(&mut self) {
        for id in 1..=self.settings.coordinators {
            if self.node(id).is_running() {
                let status: ExitStatus = self.node_mut(id).stop().await;
                assert!(status.success(), "node {id} ended with {status}");
            }
        }
    }

    /// Returns the status from a node, retrying until there is a leader. Panics on a non-retryable
    /// error.
    pub async fn status(&self, id: u64) -> v1::GetStatusResponse {
        let mut client = self.user(Role::Viewer).fleet(&self.address(id));
        until(&format!("node {id} gives the status"), async || {
            match client
                .get_status(v1::GetStatusRequest { stale: false, brief: false })
                .await
                .answer()
            {
                Ok(status) => Some(status),
                Err(error) if error.is_retryable() => None,
                Err(error) => panic!("status of node {id}: {}: {error}", error.code()),
            }
        })
        .await
    }

    /// Polls the running nodes until `predicate` accepts a status, and returns that status.
    pub async fn status_when(
        &self,
        what: &str,
        predicate: impl Fn(&v1::GetStatusResponse) -> bool,
    ) -> v1::GetStatusResponse {
        let viewer = self.user(Role::Viewer);
        let mut clients: Vec<_> =
            self.running().into_iter().map(|id| viewer.fleet(&self.address(id))).collect();
        until(what, async || {
            for client in &mut clients {
                let request = v1::GetStatusRequest { stale: false, brief: false };
                let status = client.get_status(request).await.answer().ok();
                if let Some(status) = status.filter(&predicate) {
                    return Some(status);
                }
            }
            None
        })
        .await
    }

    /// Appends a log entry through a node, and returns the log time after it.
    pub async fn log_time(&self, id: u64) -> u64 {
        let admin = self.user(Role::Admin);
        let mut client = admin.fleet(&self.address(id));
        until("a log entry is appended", async || {
            let request = v1::ClearFindingRequest {
                write_id: Some(admin.write_id()),
                kind: "none".to_owned(),
                ..Default::default()
            };
            client.clear_finding(request).await.answer().ok()?;
            let request = v1::GetStatusRequest { stale: false, brief: false };
            client.get_status(request).await.answer().ok().map(|status| status.log_time_ms)
        })
        .await
    }

    /// Stops all nodes, sets their clocks `millis` ahead, and starts them again. Only for simulated
    /// tests.
    pub async fn restart_with_clock_offset(&mut self, millis: i64) {
        self.stop_all().await;
        self.nodes.iter_mut().for_each(|node| node.set_clock_offset(millis));
        self.start_all();
        self.ready().await;
    }

    /// Waits until the running nodes agree on a running leader, and returns its ID.
    pub async fn leader(&self) -> u64 {
        let viewer = self.user(Role::Viewer);
        let running: Vec<u64> =
            self.nodes.iter().filter(|node| node.is_running()).map(|node| node.id).collect();
        until("the fleet has a leader", async || {
            let mut leaders = Vec::new();
            for id in &running {
                let mut client = viewer.fleet(&self.address(*id));
                let request = v1::GetStatusRequest { stale: true, brief: false };
                let status = client.get_status(request).await.answer().ok()?;
                leaders.push(status.leader_id);
            }
            let first = *leaders.first()?;
            (running.contains(&first) && leaders.iter().all(|leader| *leader == first))
                .then_some(first)
        })
        .await
    }

    /// Transfers leadership to a node and waits until it is the leader.
    pub async fn make_leader(&self, id: u64) {
        let admin = self.user(Role::Admin);
        until(&format!("node {id} leads"), async || {
            let request = v1::TransferLeaderRequest { node_id: id, ..Default::default() };
            // The request can fail while there is no leader. The loop retries it.
            let _ = admin.fleet(&self.address(id)).transfer_leader(request).await.answer();
            (self.leader().await == id).then_some(())
        })
        .await;
    }

    /// Waits until a node has applied all entries that were in the leader's log at the time of the
    /// call.
    pub async fn caught_up(&self, id: u64) {
        let leader = self.leader().await;
        let goal = self
            .status(leader)
            .await
            .nodes
            .iter()
            .find(|node| node.node_id == leader)
            .map_or(0, |node| node.last_log_index);
        until(&format!("node {id} has applied {goal}"), async || {
            let status = self.status(leader).await;
            let node = status.nodes.into_iter().find(|node| node.node_id == id)?;
            (node.reachable && node.applied_index >= goal).then_some(())
        })
        .await;
    }

    /// Creates a user with the given role.
    pub fn user(&self, role: Role) -> TestPrincipal {
        let who = Who::User { name: "test".to_owned(), role };
        // Use new files, because earlier ones may still be in use.
        let number = self.users.fetch_add(1, Ordering::Relaxed);
        TestPrincipal::from_files(
            &self.pki.issue(&format!("operator-{}-{number}", role.as_str()), who),
        )
    }

    /// Keeps the fleet's directory on drop, for debugging a failed test.
    pub fn keep(&self) {
        self.directory.keep();
    }

    /// Returns the public recovery key.
    pub fn recovery_public(&self) -> RecoveryPublic {
        self.recovery.public()
    }

    /// Writes the recovery key files as `key init` does, and returns the path of the secret key.
    pub fn recovery_files(&self) -> PathBuf {
        let directory = self.directory().join("recovery");
        std::fs::create_dir_all(&directory).expect("a directory can be made");
        let public = self.recovery_public().to_text();
        // Replace the files atomically, because several agents may be enrolling concurrently.
        for (name, text) in [
            ("recovery.key", self.recovery.to_text().as_bytes()),
            ("recovery.pub", public.as_bytes()),
        ] {
            let mut file = tempfile::NamedTempFile::new_in(&directory).expect("a file can be made");
            file.write_all(text).expect("a file can be written");
            file.persist(directory.join(name)).expect("a file can be renamed");
        }
        directory.join("recovery.key")
    }

    /// Splits the recovery key into five shares with a threshold of three, and returns the files of
    /// the first three. A `recovery.pub` that lists all five is written next to them.
    pub fn recovery_shares(&self) -> [PathBuf; 3] {
        let shares = self.recovery.split(3, 5, &*env().random).expect("three of five");
        let digests = ShareDigests::of(&shares);
        let file = RecoveryPublicFile { public: self.recovery_public(), shares: digests };
        let directory = self.scratch("shares");
        std::fs::write(directory.join("recovery.pub"), file.to_text()).expect("a file can be made");
        [0, 1, 2].map(|at| {
            let path = directory.join(format!("share-{}", at + 1));
            std::fs::write(&path, shares[at].to_file_text().as_bytes())
                .expect("a file can be made");
            path
        })
    }

    /// Asserts that no node panicked or logged an ERROR event other than those named in `allowed`.
    pub fn assert_no_logged_errors(&self, allowed: &[&str]) {
        for node in &self.nodes {
            for event in node.log().events() {
                // openraft logs these when a heartbeat response arrives after the leader has stepped
                // down or shut down.
                let is_late_heartbeat = ["Seen a higher vote", "HeartbeatProgress"]
                    .iter()
                    .any(|what| event.field("message").contains(&format!("failed to send {what}")));
                // It logs this for a request that is in progress during a shutdown.
                let is_shutdown = event.field("message").ends_with("error: raft stopped");
                assert!(
                    event.level() != "ERROR"
                        || is_late_heartbeat
                        || is_shutdown
                        || allowed.contains(&event.name()),
                    "unexpected in the log of node {}: {}",
                    node.id,
                    event.line()
                );
            }
        }
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        // Kill the servers first, so that they do not write to the directory while it is removed.
        for node in &mut self.nodes {
            node.kill_if_running();
        }
        if std::thread::panicking() {
            for node in &self.nodes {
                eprintln!("end of the log of node {}:\n{}", node.id, node.log().tail());
            }
        }
    }
}

/// Returns whether a finding of this kind is active for `node`. Use 0 for a finding without a node.
pub fn has_active_finding(status: &v1::GetStatusResponse, kind: &str, node: u64) -> bool {
    status.findings.iter().any(|finding| finding.kind == kind && finding.node_id == node)
}
