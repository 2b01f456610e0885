//! Runs strongroom for the benchmarks: the real binary, with three coordinator processes and one
//! agent process per cluster. Everything is set up and driven through configuration files and CLI
//! commands, as a user would.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bundle::RecoveryPublic;
use proto::env::Env;
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::identity::{Principal, Role};
use proto::tls::TlsFiles;
use proto_types::{FleetId, NodeId};
use serde_json::Value;
use tests::host::ports::Port;
use tests::pki::Pki;

use crate::delay_proxy::{DelayProxy, RoundTripDelay};
use crate::files;
use crate::memory::MemoryPeaks;
use crate::process::{self, CommandResult, ServerProcess};
use crate::progress::print_progress;

/// Number of coordinators, and of nodes in a baseline cluster.
pub(crate) const NODES: usize = 3;
/// strongroom's default Raft timing, set explicitly so that both systems use the same values.
pub(crate) const HEARTBEAT_MS: u64 = 200;
const ELECTION_TIMEOUT_MIN_MS: u64 = 600;
/// See [`HEARTBEAT_MS`].
pub(crate) const ELECTION_TIMEOUT_MAX_MS: u64 = 1200;

/// Fleet ID used by every benchmark.
pub(crate) const FLEET_ID: FleetId = FleetId::from_bytes(*b"benchesbenchesbe");
const READY_DEADLINE: Duration = Duration::from_secs(60);
/// Timeout for the fleet to become healthy. A node that was down may have to fetch 1 GiB.
const HEALTHY_DEADLINE: Duration = Duration::from_secs(180);

/// The strongroom binary under test.
#[derive(Debug, Clone)]
pub(crate) struct StrongroomBinary(PathBuf);

impl StrongroomBinary {
    /// Uses an existing binary.
    pub(crate) fn at(path: &Path) -> Result<Self> {
        let path = path
            .canonicalize()
            .with_context(|| format!("cannot find the binary {}", path.display()))?;
        Ok(Self(path))
    }

    /// Builds the binary with the packaging profile, in this program's target directory.
    pub(crate) fn build() -> Result<Self> {
        print_progress("building target/dist/strongroom");
        let target = files::target_directory()?;
        // Set by `cargo run`.
        let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let mut command = Command::new(cargo);
        command
            .args([
                "build",
                "--profile=dist",
                "--locked",
                "--package",
                "strongroom",
                "--target-dir",
            ])
            .arg(&target)
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
        process::run(&mut command)?;
        Self::at(&target.join("dist/strongroom"))
    }

    /// Returns a command with all `STRONGROOM_*` environment variables removed.
    pub(crate) fn command(&self) -> Command {
        self.isolated(Command::new(&self.0))
    }

    /// Like [`Self::command`], but `wrapper` starts the binary, whose path follows `arguments`.
    pub(crate) fn command_behind(&self, wrapper: &Path, arguments: &[&str]) -> Command {
        let mut command = Command::new(wrapper);
        command.args(arguments).arg(&self.0);
        self.isolated(command)
    }

    fn isolated(&self, mut command: Command) -> Command {
        // Keep the undo journals of measured restores out of the user's home directory.
        command.env("XDG_STATE_HOME", self.0.with_file_name("bench-state"));
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("STRONGROOM_") {
                command.env_remove(name);
            }
        }
        command
    }
}

/// Three running coordinators, or a single one.
pub(crate) struct BenchFleet {
    program: StrongroomBinary,
    directory: PathBuf,
    user_files: TlsFiles,
    pki: Pki,
    ports: Vec<Port>,
    metrics_ports: [Port; NODES],
    servers: [Option<ServerProcess>; NODES],
    /// One proxy per coordinator for agents and users, or none if they connect directly.
    proxies: Vec<DelayProxy>,
}

impl BenchFleet {
    /// Sets up a fleet in `directory`, starts it, and waits until it has a leader.
    pub(crate) fn start(program: &StrongroomBinary, directory: &Path) -> Result<Self> {
        Self::start_with(program, directory, None, "")
    }

    /// Like [`Self::start`]. With a `delay`, agents and users connect through proxies that add it.
    /// `settings` has additional TOML tables for every coordinator.
    pub(crate) fn start_with(
        program: &StrongroomBinary,
        directory: &Path,
        delay: Option<&RoundTripDelay>,
        settings: &str,
    ) -> Result<Self> {
        Self::start_nodes(program, directory, NODES, delay, settings)
    }

    /// Like [`Self::start`], with one coordinator.
    pub(crate) fn start_single(program: &StrongroomBinary, directory: &Path) -> Result<Self> {
        Self::start_nodes(program, directory, 1, None, "")
    }

    fn start_nodes(
        program: &StrongroomBinary,
        directory: &Path,
        nodes: usize,
        delay: Option<&RoundTripDelay>,
        settings: &str,
    ) -> Result<Self> {
        let user_dir = directory.join("operator");
        std::fs::create_dir_all(&user_dir)
            .with_context(|| format!("cannot create {}", user_dir.display()))?;
        process::run(program.command().args(["key", "init", "--out"]).arg(&user_dir))?;
        let pki = Pki::create(&directory.join("pki"), FLEET_ID);
        let admin = Principal::User { name: "benches".to_owned(), role: Role::Admin };
        let mut fleet = Self {
            program: program.clone(),
            directory: directory.to_owned(),
            user_files: pki.issue("operator", admin),
            pki,
            ports: (0..nodes).map(|_| Port::reserve()).collect(),
            metrics_ports: std::array::from_fn(|_| Port::reserve()),
            servers: std::array::from_fn(|_| None),
            proxies: Vec::new(),
        };
        if let Some(delay) = delay {
            for address in fleet.addresses() {
                fleet.proxies.push(DelayProxy::start(address, delay)?);
            }
        }
        fleet.write_coordinator_configs(settings)?;
        write_user_config(&user_dir, &fleet.client_addresses(), &fleet.user_files)?;
        for at in 0..nodes {
            fleet.start_node(at)?;
        }
        fleet.wait_healthy()?;
        Ok(fleet)
    }

    /// Returns the `host:port` of every coordinator.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.ports.iter().map(Port::address).collect()
    }

    /// Returns the addresses that agents and users connect to.
    fn client_addresses(&self) -> Vec<String> {
        if self.proxies.is_empty() {
            return self.addresses();
        }
        self.proxies.iter().map(DelayProxy::address).collect()
    }

    fn coordinator(&self, at: usize) -> PathBuf {
        self.directory.join(format!("coordinator-{}", at + 1))
    }

    /// Returns the data directory of the coordinator at a zero-based index.
    pub(crate) fn data_dir(&self, at: usize) -> PathBuf {
        self.coordinator(at).join("data")
    }

    fn write_coordinator_configs(&self, settings: &str) -> Result<()> {
        let recovery = std::fs::read_to_string(self.directory.join("operator/recovery.pub"))?;
        let recovery = RecoveryPublic::from_text(&recovery)?;
        // All agents connect from one address.
        let mut common = format!(
            "[fleet]\nid = \"{FLEET_ID}\"\nname = \"benches\"\nrecovery_hpke = {:?}\n\
             recovery_signing = {:?}\n[raft]\nheartbeat_ms = {HEARTBEAT_MS}\n\
             election_timeout_min_ms = {ELECTION_TIMEOUT_MIN_MS}\n\
             election_timeout_max_ms = {ELECTION_TIMEOUT_MAX_MS}\n\
             [limits]\nconnections_per_address_max = 8192\n",
            hex::encode(recovery.hpke),
            hex::encode(recovery.signing)
        );
        for (at, address) in self.addresses().iter().enumerate() {
            let id = at + 1;
            common.push_str(&format!(
                "[[members]]\nid = {id}\nname = \"coordinator-{id}\"\naddress = {address:?}\n"
            ));
        }
        for (at, address) in self.addresses().iter().enumerate() {
            let id = at + 1;
            let node = Principal::Coordinator(NodeId::new(id as u64));
            let tls = tls_table(&self.pki.issue(&format!("coordinator-{id}"), node));
            let directory = self.coordinator(at);
            std::fs::create_dir_all(&directory)?;
            // Otherwise clients would discover the Raft addresses, and bypass the proxies.
            let external = self.proxies.get(at).map_or_else(String::new, |proxy| {
                format!("external_address = {:?}\n", proxy.address())
            });
            let config = format!(
                "node_id = {id}\nname = \"coordinator-{id}\"\ndata_dir = \"data\"\n\
                 listen = {address:?}\nmetrics_listen = {:?}\n{external}{tls}{common}{settings}",
                self.metrics_ports[at].address()
            );
            write(&directory.join("coordinator.toml"), &config)?;
        }
        Ok(())
    }

    /// Starts the coordinator at a zero-based index.
    pub(crate) fn start_node(&mut self, at: usize) -> Result<()> {
        let name = format!("coordinator-{}", at + 1);
        let directory = self.coordinator(at);
        let mut command = self.program.command();
        command
            .args(["--log", "json", "coordinator", "run", "--stop-with-stdin", "--config"])
            .arg(directory.join("coordinator.toml"));
        let server = ServerProcess::start(&name, &mut command, &directory.join("log"))?;
        self.servers[at] = Some(server);
        Ok(())
    }

    /// Waits until all coordinators are reachable, caught up, and have every bundle.
    pub(crate) fn wait_healthy(&mut self) -> Result<()> {
        process::until("fleet startup", HEALTHY_DEADLINE, || {
            for server in self.servers.iter_mut().flatten() {
                server.require_alive()?;
            }
            // The status request fails during an election.
            let Ok(status) = self.status() else { return Ok(None) };
            let Some(nodes) = status.get("nodes").and_then(Value::as_array) else {
                bail!("`strongroom status` lists no nodes: {status}");
            };
            let is_whole = |node: &Value| {
                node.get("reachable") == Some(&Value::Bool(true))
                    && number(node, "lag") == Some(0)
                    && number(node, "missing_bundles") == Some(0)
            };
            let led = number(&status, "leader_id").is_some();
            Ok((led && nodes.len() == self.ports.len() && nodes.iter().all(is_whole)).then_some(()))
        })
    }

    /// Returns the zero-based index of the leader.
    pub(crate) fn leader(&self) -> Result<usize> {
        let leader = number(&self.status()?, "leader_id").context("the fleet has no leader")?;
        let at = usize::try_from(leader)?.checked_sub(1).filter(|at| *at < NODES);
        at.with_context(|| format!("the leader, node {leader}, is not in this fleet"))
    }

    /// Suspends one node with SIGSTOP.
    pub(crate) fn freeze(&mut self, at: usize) -> Result<()> {
        self.servers[at].as_mut().map(ServerProcess::freeze).context("that node is not running")
    }

    /// Kills one coordinator with SIGKILL.
    pub(crate) fn kill(&mut self, at: usize, memory: &mut MemoryPeaks) -> Result<()> {
        let server = self.servers[at].take().context("that coordinator is not running")?;
        memory.record_coordinator(&server)?;
        server.kill();
        Ok(())
    }

    /// Returns a command that makes a small write (registering a cluster) through any coordinator
    /// except `without`. Each command has its own user directory that lists only the surviving
    /// coordinators, like the etcd client.
    pub(crate) fn write(&self, without: usize, name: &str, signing_key: &Path) -> Result<Command> {
        let user_dir = self.directory.join(format!("operator-{name}"));
        std::fs::create_dir(&user_dir)
            .with_context(|| format!("cannot create {}", user_dir.display()))?;
        let mut survivors = self.addresses();
        survivors.remove(without);
        write_user_config(&user_dir, &survivors, &self.user_files)?;
        let mut command = self.program.command();
        command
            .arg("--user-dir")
            .arg(user_dir)
            .args(["cluster", "register", name, "--signing-key"])
            .arg(signing_key);
        Ok(command)
    }

    /// Creates a cluster's keys in a new directory and returns its path.
    pub(crate) fn make_keys(&self, name: &str) -> Result<PathBuf> {
        let directory = self.directory.join(name);
        process::run(self.program.command().args(["agent", "init", "--dir"]).arg(&directory))?;
        Ok(directory)
    }

    /// Registers a cluster that backs up `source`, and starts its agent.
    pub(crate) fn enroll(&self, name: &str, source: &Path) -> Result<AgentProcess> {
        self.enroll_with(name, &directory_source(source))
    }

    /// Registers a cluster and starts its agent. `sources` is TOML for the agent's configuration.
    pub(crate) fn enroll_with(&self, name: &str, sources: &str) -> Result<AgentProcess> {
        let directory = self.make_keys(name)?;
        let mut register = self.user();
        register
            .args(["--output", "json", "cluster", "register", name, "--signing-key"])
            .arg(directory.join("signing.key"));
        let cluster = json(&process::run(&mut register)?)?;
        let id = cluster.get("cluster_id").and_then(Value::as_str);
        let id = id.with_context(|| format!("registration returned no cluster_id: {cluster}"))?;
        // A socket path is limited to 107 bytes, and the working directory may be deep.
        let sockets = tempfile::Builder::new().prefix("strongroom-").tempdir()?;
        let socket = sockets.path().join("agent.sock");
        self.configure(&directory, id, name, sources, &socket, &self.client_addresses())?;
        let mut command = self.program.command();
        command
            .args(["--log", "json", "agent", "run", "--stop-with-stdin", "--config"])
            .arg(directory.join("agent.toml"));
        let mut server = ServerProcess::start(name, &mut command, &directory.join("log"))?;
        // Wait for the session, so that measurements reflect a long-running agent.
        process::until("the agent's session", READY_DEADLINE, || {
            server.require_alive()?;
            let epoch = self.status_of(name)?.pointer("/cluster/epoch").and_then(Value::as_u64);
            Ok((epoch > Some(0) && socket.exists()).then_some(()))
        })?;
        Ok(AgentProcess { name: name.to_owned(), directory, socket, server, _sockets: sockets })
    }

    /// Writes the configuration of a registered cluster's agent and issues its certificate.
    pub(crate) fn configure(
        &self,
        directory: &Path,
        cluster_id: &str,
        name: &str,
        sources: &str,
        socket: &Path,
        coordinators: &[String],
    ) -> Result<()> {
        let agent = Principal::Agent(cluster_id.parse()?);
        let config = format!(
            "cluster = {name:?}\ncoordinators = {coordinators:?}\nstate_dir = \".\"\n\
             socket = {socket:?}\nrecovery_key = {:?}\n{}\
             [backups]\nschedule = \"never\"\n{sources}",
            self.directory.join("operator/recovery.pub"),
            tls_table(&self.pki.issue(&format!("agent-{cluster_id}"), agent)),
        );
        write(&directory.join("agent.toml"), &config)
    }

    /// Returns an in-process client with admin permissions that tries `coordinators` in order.
    pub(crate) fn client(&self, coordinators: Vec<String>) -> Result<Arc<FleetClient>> {
        let tls = self.user_files.load()?;
        Ok(FleetClient::new(Env::system(), coordinators, &tls, RetryPolicy::default())?)
    }

    /// Returns the directory of a cluster's agent.
    pub(crate) fn agent_directory(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Stops the coordinator at a zero-based index with SIGTERM.
    pub(crate) fn stop_node(&mut self, at: usize) -> Result<()> {
        self.servers[at].take().context("that coordinator is not running")?.stop()
    }

    /// Returns the number of observations above `bound` in a histogram of the coordinator at index
    /// `at`. `bound` must be a bucket boundary.
    pub(crate) fn observations_above(&self, at: usize, metric: &str, bound: &str) -> Result<u64> {
        let mut stream = TcpStream::connect(self.metrics_ports[at].address())?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
        let mut page = String::new();
        stream.read_to_string(&mut page)?;
        let value = |name: &str| {
            let line = page.lines().find_map(|line| line.strip_prefix(name));
            let value = line.and_then(|value| value.trim().parse::<u64>().ok());
            value.with_context(|| format!("/metrics has no {name}"))
        };
        let within = value(&format!("{metric}_bucket{{le=\"{bound}\"}}"))?;
        Ok(value(&format!("{metric}_count"))? - within)
    }

    /// Returns the largest peak resident set size of the coordinators.
    pub(crate) fn peak_resident_bytes(&self) -> Result<u64> {
        let peaks = self.servers.iter().flatten().map(ServerProcess::peak_resident_bytes);
        Ok(peaks.collect::<Result<Vec<_>>>()?.into_iter().max().unwrap_or_default())
    }

    /// Returns the resident anonymous memory of each running coordinator.
    pub(crate) fn anonymous_bytes(&self) -> Result<Vec<u64>> {
        self.servers.iter().flatten().map(ServerProcess::anonymous_bytes).collect()
    }

    /// Runs a backup, which finishes when a quorum of coordinators has fsynced it.
    pub(crate) fn backup(&self, agent: &AgentProcess) -> Result<CommandResult> {
        process::run(self.user().args(["backup", "now", "--socket"]).arg(&agent.socket))
    }

    /// Runs a backup, and returns its duration and the bytes that it added.
    pub(crate) fn measure_backup(&self, agent: &AgentProcess) -> Result<(Duration, u64)> {
        let arguments = ["--output", "json", "backup", "now", "--socket"];
        let finished = process::run(self.user().args(arguments).arg(&agent.socket))?;
        let added = number(&json(&finished)?, "added_bytes").context("no added_bytes")?;
        Ok((finished.wall, added))
    }

    /// Waits until a cluster has a backup.
    pub(crate) fn wait_for_backup(&self, agent: &AgentProcess) -> Result<()> {
        process::until("the first backup", HEALTHY_DEADLINE, || {
            Ok(self.status_of(&agent.name)?.pointer("/newest/point").map(drop))
        })
    }

    /// Waits until every cluster has at least this many backups.
    pub(crate) fn wait_for_backups(&self, number: u64) -> Result<()> {
        process::until("the backups of all clusters", HEALTHY_DEADLINE, || {
            let status = self.status()?;
            let mut clusters = status["clusters"].as_array().into_iter().flatten();
            Ok(clusters.all(|it| it["points"].as_u64() >= Some(number)).then_some(()))
        })
    }

    /// Restores a cluster's newest backup into `target`.
    pub(crate) fn restore(&self, agent: &AgentProcess, target: &Path) -> Result<CommandResult> {
        let status = self.status_of(&agent.name)?;
        let backup = status.pointer("/newest/point").and_then(Value::as_str);
        let backup = backup.with_context(|| format!("the cluster has no backup: {status}"))?;
        let mut command = self.user();
        command
            .args(["restore", "--cluster", &agent.name, "--backup", backup, "--kek"])
            .arg(agent.directory.join("kek.key"))
            .arg("--to")
            .arg(target);
        process::run(&mut command)
    }

    /// Restores a cluster's newest backup into a Kubernetes cluster.
    pub(crate) fn restore_kubernetes(
        &self,
        agent: &AgentProcess,
        kubeconfig: &Path,
    ) -> Result<CommandResult> {
        let mut command = self.user();
        command
            .args(["restore", "--cluster", &agent.name, "--to-kubernetes", "--kek"])
            .arg(agent.directory.join("kek.key"))
            .arg("--kubeconfig")
            .arg(kubeconfig);
        process::run(&mut command)
    }

    /// Returns the size of the bundles on one coordinator, after replication has finished.
    pub(crate) fn bytes_of_one_copy(&mut self) -> Result<u64> {
        self.wait_healthy()?;
        let mut most = 0;
        for at in 0..NODES {
            most = most.max(files::bytes_below(&self.coordinator(at).join("data/bundles"))?);
        }
        Ok(most)
    }

    /// Returns the total user and system time of all coordinators.
    pub(crate) fn cpu(&self) -> Result<Duration> {
        self.servers.iter().flatten().map(ServerProcess::cpu).sum()
    }

    /// Records the coordinators' peak memory and stops them.
    pub(crate) fn stop(mut self, memory: &mut MemoryPeaks) -> Result<()> {
        for server in self.servers.iter().flatten() {
            memory.record_coordinator(server)?;
        }
        for server in self.servers.iter_mut().filter_map(Option::take) {
            server.stop()?;
        }
        Ok(())
    }

    /// Returns the path of the admin's pins.
    pub(crate) fn pins(&self) -> PathBuf {
        self.directory.join("operator/pins.json")
    }

    /// Returns a CLI command that runs as the admin user.
    pub(crate) fn user(&self) -> Command {
        let mut command = self.program.command();
        command.arg("--user-dir").arg(self.directory.join("operator"));
        command
    }

    /// Like [`Self::user`], but with a user directory that contains only the configuration.
    pub(crate) fn user_without_cache(&self) -> Result<Command> {
        let directory = self.directory.join("operator-without-cache");
        if directory.exists() {
            std::fs::remove_dir_all(&directory)?;
        }
        std::fs::create_dir(&directory)?;
        write_user_config(&directory, &self.client_addresses(), &self.user_files)?;
        let mut command = self.program.command();
        command.arg("--user-dir").arg(directory);
        Ok(command)
    }

    /// Creates a viewer with a personal key, and returns the key's fingerprint.
    pub(crate) fn add_viewer(&self, user: &str) -> Result<String> {
        let directory = self.directory.join(user);
        std::fs::create_dir_all(&directory)?;
        let viewer = Principal::User { name: user.to_owned(), role: Role::Viewer };
        write_user_config(&directory, &self.addresses(), &self.pki.issue(user, viewer))?;
        let mut command = self.program.command();
        command.arg("--user-dir").arg(directory);
        let key = json(&process::run(command.args(["-o", "json", "access", "fingerprint"]))?)?;
        Ok(key["fingerprint"].as_str().context("the output has no fingerprint")?.to_owned())
    }

    /// Returns the files of enough shares of the recovery key.
    pub(crate) fn shares(&self) -> [PathBuf; 3] {
        [1, 2, 3].map(|number| self.directory.join(format!("operator/share-{number}-of-5.txt")))
    }

    fn status(&self) -> Result<Value> {
        json(&process::run(self.user().args(["--output", "json", "status"]))?)
    }

    fn status_of(&self, cluster: &str) -> Result<Value> {
        let status = self.status()?;
        let clusters = status.get("clusters").and_then(Value::as_array);
        let found = clusters
            .into_iter()
            .flatten()
            .find(|entry| entry.pointer("/cluster/name").and_then(Value::as_str) == Some(cluster));
        Ok(found.with_context(|| format!("cluster {cluster} not found: {status}"))?.clone())
    }
}

/// A running agent of one cluster.
#[derive(Debug)]
pub(crate) struct AgentProcess {
    name: String,
    directory: PathBuf,
    socket: PathBuf,
    server: ServerProcess,
    _sockets: tempfile::TempDir,
}

impl AgentProcess {
    /// Returns the agent's peak resident set size in bytes.
    pub(crate) fn peak_resident_bytes(&self) -> Result<u64> {
        self.server.peak_resident_bytes()
    }

    /// Returns the agent's user and system time.
    pub(crate) fn cpu(&self) -> Result<Duration> {
        self.server.cpu()
    }

    /// Records the agent's peak memory and stops it.
    pub(crate) fn stop(self, memory: &mut MemoryPeaks) -> Result<()> {
        memory.record_agent(&self.server)?;
        self.server.stop()
    }
}

/// Returns the TOML for a directory source.
pub(crate) fn directory_source(path: &Path) -> String {
    format!("[[sources]]\nkind = \"directory\"\npath = {path:?}\n")
}

/// Parses the last line of a command's output as JSON.
pub(crate) fn json(finished: &CommandResult) -> Result<Value> {
    let line = finished.stdout.split(|byte| *byte == b'\n').rfind(|line| !line.is_empty());
    serde_json::from_slice(line.unwrap_or_default()).context("the command's output is not JSON")
}

fn number(value: &Value, name: &str) -> Option<u64> {
    value.get(name).and_then(Value::as_u64)
}

/// Returns the `[tls]` table for a configuration file.
fn tls_table(TlsFiles { ca, certificate, key }: &TlsFiles) -> String {
    format!("[tls]\nca = {ca:?}\ncertificate = {certificate:?}\nkey = {key:?}\n")
}

fn write_user_config(directory: &Path, coordinators: &[String], tls: &TlsFiles) -> Result<()> {
    let config = format!("coordinators = {coordinators:?}\n{}", tls_table(tls));
    write(&directory.join("operator.toml"), &config)
}

fn write(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}
