//! Runs Debian's etcd as a benchmark baseline: three nodes on loopback and the same disk. Like our
//! coordinators, it uses mTLS everywhere, with our heartbeat interval and our maximum election
//! timeout.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ::tests::host::ports::Port;
use ::tests::pki::Pki;
use anyhow::{Context, Result};
use proto::identity::{Identity, Principal};
use proto::tls::TlsFiles;
use proto_types::NodeId;
use serde_json::Value;

use crate::process::{self, ServerProcess};
use crate::strongroom::{ELECTION_TIMEOUT_MAX_MS, FLEET_ID, HEARTBEAT_MS, NODES};

/// Installation hint.
pub(crate) const INSTALL_HINT: &str = "not installed: apt-get install etcd-server etcd-client";
const READY_DEADLINE: Duration = Duration::from_secs(60);

/// Paths of the installed etcd binaries.
#[derive(Debug, Clone)]
pub(crate) struct EtcdBinaries {
    server: PathBuf,
    client: PathBuf,
}

/// A running three-node etcd cluster.
#[derive(Debug)]
pub(crate) struct EtcdCluster {
    etcd: EtcdBinaries,
    directory: PathBuf,
    tls: TlsFiles,
    client_ports: [Port; NODES],
    peer_ports: [Port; NODES],
    servers: [Option<ServerProcess>; NODES],
}

impl EtcdBinaries {
    /// Looks for `etcd` and `etcdctl` on the `PATH`.
    pub(crate) fn find() -> Option<Self> {
        Some(Self { server: process::find("etcd")?, client: process::find("etcdctl")? })
    }

    /// Starts a cluster with its data in `directory` and waits until it has a leader.
    pub(crate) fn start(&self, directory: &Path) -> Result<EtcdCluster> {
        let mut cluster = EtcdCluster {
            etcd: self.clone(),
            directory: directory.to_owned(),
            tls: issue_certificate(&directory.join("pki")),
            client_ports: std::array::from_fn(|_| Port::reserve()),
            peer_ports: std::array::from_fn(|_| Port::reserve()),
            servers: std::array::from_fn(|_| None),
        };
        for at in 0..NODES {
            cluster.start_node(at)?;
        }
        cluster.wait_healthy()?;
        Ok(cluster)
    }
}

/// Issues the certificate that the nodes and their clients share. It has a coordinator's identity,
/// so that the same client code connects to both systems.
fn issue_certificate(directory: &Path) -> TlsFiles {
    let identity = Identity { fleet: FLEET_ID, party: Principal::Coordinator(NodeId::new(1)) };
    let mut names = identity.dns_names();
    names.push("127.0.0.1".to_owned());
    Pki::create(directory, FLEET_ID).issue_names("etcd", "etcd", names, 4096)
}

impl EtcdCluster {
    /// Starts the node at the zero-based index `at`.
    pub(crate) fn start_node(&mut self, at: usize) -> Result<()> {
        let url = |port: &Port| format!("https://{}", port.address());
        let name = |at: usize| format!("etcd-{}", at + 1);
        let members: Vec<String> =
            (0..NODES).map(|at| format!("{}={}", name(at), url(&self.peer_ports[at]))).collect();
        let mut command = Command::new(&self.etcd.server);
        command
            .args(["--name", &name(at)])
            .arg("--data-dir")
            .arg(self.directory.join(name(at)))
            .args(["--listen-client-urls", &url(&self.client_ports[at])])
            .args(["--advertise-client-urls", &url(&self.client_ports[at])])
            .args(["--listen-peer-urls", &url(&self.peer_ports[at])])
            .args(["--initial-advertise-peer-urls", &url(&self.peer_ports[at])])
            .args(["--initial-cluster", &members.join(",")])
            .args(["--initial-cluster-state", "new"])
            // The state of a 10x run exceeds the default quota of 2 GiB.
            .args(["--quota-backend-bytes", &(8_u64 << 30).to_string()])
            .args(["--heartbeat-interval", &HEARTBEAT_MS.to_string()])
            .args(["--election-timeout", &ELECTION_TIMEOUT_MAX_MS.to_string()])
            .args(["--logger", "zap", "--log-level", "warn"]);
        for side in ["", "peer-"] {
            command
                .arg(format!("--{side}client-cert-auth"))
                .arg(format!("--{side}trusted-ca-file"))
                .arg(&self.tls.ca)
                .arg(format!("--{side}cert-file"))
                .arg(&self.tls.certificate)
                .arg(format!("--{side}key-file"))
                .arg(&self.tls.key);
        }
        let log = self.directory.join(format!("{}.log", name(at)));
        self.servers[at] = Some(ServerProcess::start(&name(at), &mut command, &log)?);
        Ok(())
    }

    /// Waits until all nodes respond, agree on a leader, and have the same applied index.
    pub(crate) fn wait_healthy(&mut self) -> Result<()> {
        process::until("etcd cluster startup", READY_DEADLINE, || {
            for server in self.servers.iter_mut().flatten() {
                server.require_alive()?;
            }
            let Some(nodes) = self.status() else { return Ok(None) };
            let leader = nodes[0].leader;
            let whole = leader != 0 && nodes.iter().all(|node| node.leader == leader);
            let applied = nodes.iter().map(|node| node.applied);
            let caught_up = applied.clone().min() == applied.max();
            Ok((nodes.len() == NODES && whole && caught_up).then_some(()))
        })
    }

    /// Returns the zero-based index of the leader.
    pub(crate) fn leader(&self) -> Result<usize> {
        let nodes = self.status().context("cannot get etcd's status")?;
        nodes.iter().position(|node| node.id == node.leader).context("etcd has no leader")
    }

    /// Suspends one node with SIGSTOP.
    pub(crate) fn freeze(&mut self, at: usize) -> Result<()> {
        self.servers[at].as_mut().map(ServerProcess::freeze).context("that node is not running")
    }

    /// Kills one node with SIGKILL.
    pub(crate) fn kill(&mut self, at: usize) -> Result<()> {
        self.servers[at].take().map(ServerProcess::kill).context("that etcd node is not running")
    }

    /// Returns a command that writes a small value through any node except `without`.
    pub(crate) fn write(&self, without: usize, key: &str) -> Command {
        let survivors = (0..NODES).filter(|at| *at != without);
        let mut command = self.client(survivors);
        command.args(["put", key, "a small value"]);
        command
    }

    /// Returns the `host:port` of every node.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.client_ports.iter().map(Port::address).collect()
    }

    /// Returns the TLS files that both the nodes and their clients use.
    pub(crate) const fn tls(&self) -> &TlsFiles {
        &self.tls
    }

    /// Returns a command that saves a node's snapshot to a file.
    pub(crate) fn save(&self, at: usize, out: &Path) -> Command {
        let mut command = self.client(at..=at);
        command.args(["--command-timeout", "10m", "snapshot", "save"]).arg(out);
        command
    }

    fn client(&self, nodes: impl Iterator<Item = usize>) -> Command {
        let endpoints: Vec<String> =
            nodes.map(|at| format!("https://{}", self.client_ports[at].address())).collect();
        let mut command = Command::new(&self.etcd.client);
        command.env("ETCDCTL_API", "3").args(["--endpoints", &endpoints.join(",")]);
        command.arg("--cacert").arg(&self.tls.ca);
        command.arg("--cert").arg(&self.tls.certificate).arg("--key").arg(&self.tls.key);
        command
    }

    /// Returns the status of every node in order, or `None` unless all respond.
    fn status(&self) -> Option<Vec<EtcdNodeStatus>> {
        let mut command = self.client(0..NODES);
        command.args(["--command-timeout", "2s", "endpoint", "status", "--write-out", "json"]);
        let answer: Value =
            serde_json::from_slice(&process::run(&mut command).ok()?.stdout).ok()?;
        let nodes: Option<Vec<EtcdNodeStatus>> =
            answer.as_array()?.iter().map(EtcdNodeStatus::read).collect();
        nodes.filter(|nodes| nodes.len() == NODES)
    }
}

/// Status reported by one etcd node.
#[derive(Debug)]
struct EtcdNodeStatus {
    id: u64,
    leader: u64,
    applied: u64,
}

impl EtcdNodeStatus {
    fn read(answer: &Value) -> Option<Self> {
        let status = answer.get("Status")?;
        Some(Self {
            id: status.get("header")?.get("member_id")?.as_u64()?,
            // The field is absent while there is no leader.
            leader: status.get("leader").and_then(Value::as_u64).unwrap_or(0),
            applied: status.get("raftAppliedIndex")?.as_u64()?,
        })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn our_client_loads_the_etcd_certificate() {
        let directory = tempfile::tempdir().unwrap();
        super::issue_certificate(directory.path()).load().unwrap();
    }
}
