//! The demo's steps. The basic ones are here: starting the fleet, enrolling a cluster, backup
//! and restore.

mod disaster_recovery;
mod events;
mod example_fleet;
mod failover;
mod web_ui;

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::fleet::checklist::Precaution;
use client::{Error, Result};
use proto_types::{ByteCount, ClusterId, Code};
use serde::Deserialize;
use serde_json::Value;

use super::demo::{Demo, DemoCluster, INCIDENT_CLUSTER};
use super::fleet::DemoFleet;
use super::process::ServerProcess;
use super::state::{COORDINATORS, LEGACY_PKI, RECOVERY_KEY};
use super::{setup, wait};
use crate::output::count;

/// Timeout for the agent to open its session and respond on its socket.
const AGENT_DEADLINE: Duration = Duration::from_secs(60);
/// Linux limits Unix socket paths to 107 bytes.
const SOCKET_PATH_MAX: usize = 100;

/// The fields that the demo uses from the output of `backup now`.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct DemoBackup {
    /// `CLUSTER@SEQUENCE`.
    #[serde(rename = "point")]
    pub(super) name: String,
    /// Commit time in RFC 3339 format, with milliseconds.
    pub(super) committed: String,
    items: u64,
    /// Encrypted bytes that the backup added.
    pub(super) added_bytes: u64,
}

/// The key that a restore decrypts with.
#[derive(Debug, Clone, Copy)]
pub(super) enum DemoRestoreKey {
    /// The agent's KEK.
    Kek,
    /// The fleet's recovery key.
    RecoveryKey,
}

impl Demo<'_> {
    /// Creates the fleet unless it exists, starts the coordinators and waits for a leader.
    pub(super) async fn start_fleet(&mut self) -> Result<()> {
        self.reporter.begin("starting the fleet");
        let user_dir = self.state.path("operator");
        let verb = if self.state.is_used_again { "Reusing the" } else { "Creating a" };
        self.reporter.detail(&format!("{verb} fleet in {}.", self.state.root().display()))?;
        if self.state.saved.stories == 0
            && !self.state.path(&format!("examples/{INCIDENT_CLUSTER}/agent")).exists()
            && !user_dir.join(client::connection::config::FILE).exists()
        {
            // An interrupted start may have left some of the files, but no data.
            for name in COORDINATORS.into_iter().chain(["operator", LEGACY_PKI]) {
                self.state.destroy(name)?;
            }
            client::files::private::make_directory(&user_dir)?;
            let seed = user_dir.join(RECOVERY_KEY);
            let [key, init, out, seed_file] =
                ["key", "init", "--out", "--seed-file"].map(OsStr::new);
            let arguments = [key, init, out, user_dir.as_os_str(), seed_file, seed.as_os_str()];
            self.runner.run(arguments).await?;
            self.reporter.detail("Created the recovery key as five shares, any three of which rebuild it. The coordinators \
                 get only the public key. The demo also saves the private key in recovery.key.")?;
            setup::create_fleet(&mut self.state, &self.context.env)?;
        } else {
            setup::resume_fleet(&self.state, &self.context.env)?;
        }
        // Store the fleet before starting it, so that an interrupt can stop its processes.
        self.fleet = Some(DemoFleet::new(self.context, &self.state, &self.exe)?);
        let fleet = self.fleet()?;
        let status = fleet.start_all().await?;
        let items = Precaution::ALL.iter().map(|it| it.name);
        self.runner.run(["checklist", "accept"].into_iter().chain(items)).await?;
        let leader = status.nodes.iter().find(|node| node.leader);
        let leader = leader.map_or_else(String::new, |node| node.name.clone());
        self.reporter.report(&format!(
            "Started three coordinators, the servers that store backups. The leader is {leader}."
        ))
    }

    /// Records the start of a `--tour` or `--once` run, and returns an unused name for its cluster.
    pub(super) fn next_cluster_name(&mut self, base: &str) -> Result<String> {
        // The run replaces the agent of an earlier tour, and adds clusters that need a grant.
        self.state.destroy(example_fleet::COMPLETE)?;
        self.state.saved.live_cluster = None;
        self.state.saved.stories += 1;
        self.state.save()?;
        Ok(match self.state.saved.stories {
            1 => base.to_owned(),
            demo => format!("{base}-{demo}"),
        })
    }

    /// Generates the agent's keys, registers the cluster, and writes the agent's certificate and
    /// config. Then starts the agent.
    pub(super) async fn enroll(&mut self, name: &str, sources: Value) -> Result<()> {
        self.reporter.begin("enrolling the cluster");
        self.state.destroy("agent")?;
        let root = self.state.root().to_owned();
        // List the leader first, to exercise the hardest case: killing the coordinator that
        // receives the upload.
        let leader = self.fleet()?.leader().await?;
        self.cluster = self.register(name, &root, sources, &[], leader).await?;
        self.reporter
            .detail(&format!("Registered cluster {name} with the signing key of its agent."))?;
        self.start_agent().await
    }

    /// Sets up a cluster with a list of sources. Its `agent` directory is in `root`, and its agent
    /// prefers the coordinator at index `leader`.
    pub(super) async fn register(
        &self,
        name: &str,
        root: &Path,
        sources: Value,
        labels: &[&str],
        leader: usize,
    ) -> Result<DemoCluster> {
        let directory = root.join("agent");
        let arguments =
            [OsStr::new("agent"), OsStr::new("init"), OsStr::new("--dir"), directory.as_os_str()];
        self.runner.run(arguments).await?;
        let signing_key = directory.join("signing.key");
        let command = ["cluster", "register", name, "--signing-key"].map(OsStr::new);
        let arguments = command.into_iter().chain([signing_key.as_os_str()]);
        let labels = labels.iter().flat_map(|label| ["--label", label]).map(OsStr::new);
        let registered = self.runner.run(arguments.chain(labels)).await?;
        let id = string_field(&registered, "cluster_id")?;
        let cluster = id.parse::<ClusterId>().map_err(|error| {
            Error::new(
                Code::Internal,
                format!("the coordinators returned an invalid cluster ID: {error}"),
            )
        })?;
        setup::certify_agent(&self.state, cluster, root, &self.context.env)?;
        let socket = self.socket_path(root)?;
        let agent_config =
            setup::write_agent_config(&self.state, leader, name, &socket, root, sources)?;
        Ok(DemoCluster { name: name.to_owned(), agent_config, socket })
    }

    /// Returns a cluster that an earlier run registered in `root`.
    pub(super) fn existing_cluster(&self, name: &str, root: &Path) -> Result<DemoCluster> {
        let (agent_config, socket) = (root.join("agent/agent.toml"), self.socket_path(root)?);
        Ok(DemoCluster { name: name.to_owned(), agent_config, socket })
    }

    /// Returns the agent's socket path: in the agent's directory if short enough, otherwise in a
    /// temporary directory. It must be stable across runs because it is in the agent's config.
    fn socket_path(&self, root: &Path) -> Result<PathBuf> {
        let usual = root.join("agent/agent.sock");
        if usual.as_os_str().len() <= SOCKET_PATH_MAX {
            return Ok(usual);
        }
        let directory = std::env::temp_dir().join(format!("strongroom-{}", self.state.saved.fleet));
        client::files::private::make_directory(&directory)?;
        let name = root.file_name().filter(|_| root != self.state.root());
        Ok(directory.join(name.unwrap_or("agent".as_ref())).with_extension("sock"))
    }

    /// Starts the agent process and waits until it has a session.
    pub(super) async fn start_agent(&mut self) -> Result<()> {
        let agent = self.spawn_agent(&self.cluster, "agent")?;
        wait_for_agent(self.agent.insert(agent), &self.cluster.socket, 0).await
    }

    /// Starts a cluster's agent as the process `name`.
    pub(super) fn spawn_agent(&self, cluster: &DemoCluster, name: &str) -> Result<ServerProcess> {
        setup::relocate_agent_config(&self.state, &cluster.agent_config, &cluster.socket)?;
        let arguments = ["--log", "json", "agent", "run", "--stop-with-stdin", "--config"];
        let mut arguments: Vec<OsString> = arguments.map(Into::into).to_vec();
        arguments.push(cluster.agent_config.clone().into_os_string());
        ServerProcess::start(&self.exe, name, arguments, &self.state.log(name))
    }

    /// Runs `backup now` and waits for the acknowledgment. An incomplete backup is an error.
    pub(super) async fn backup(&self) -> Result<DemoBackup> {
        DemoBackup::read(self.runner.run(self.backup_arguments(&[])).await?)
    }

    /// Takes the cluster's first backup, and reports it.
    pub(super) async fn first_backup(&mut self) -> Result<DemoBackup> {
        self.reporter.begin("the first backup");
        let backup = self.backup().await?;
        self.reporter.report(&format!(
            "Backed up {} as {} ({}). The agent encrypts each backup, so the coordinators cannot \
             read it.",
            count(backup.items, "item"),
            backup.name,
            ByteCount::new(backup.added_bytes)
        ))?;
        Ok(backup)
    }

    /// Returns the `backup now` arguments for the demo's agent.
    pub(super) fn backup_arguments(&self, more: &[&str]) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = vec!["backup".into(), "now".into(), "--config".into()];
        arguments.push(self.cluster.agent_config.clone().into_os_string());
        arguments.extend(more.iter().map(Into::into));
        arguments
    }

    /// Runs `restore`, which compares what it wrote with the backup and fails on a difference.
    /// Returns a sentence with the result of that comparison.
    pub(super) async fn restore(
        &self,
        selection: &[&OsStr],
        to: &Path,
        with: DemoRestoreKey,
    ) -> Result<String> {
        let (flag, key) = match with {
            DemoRestoreKey::Kek => ("--kek", self.state.path("agent").join("kek.key")),
            DemoRestoreKey::RecoveryKey => {
                ("--recovery-key", self.state.path("operator").join(RECOVERY_KEY))
            }
        };
        let mut arguments: Vec<&OsStr> = vec![OsStr::new("restore")];
        arguments.extend(selection);
        arguments.extend([OsStr::new("--to"), to.as_os_str()]);
        arguments.extend([OsStr::new(flag), key.as_os_str()]);
        let answer = self.runner.run(arguments).await?;
        let compared = answer["report"]["compared"].as_u64().ok_or_else(|| {
            Error::new(Code::Internal, "the output of `restore` has no number of compared items")
        })?;
        Ok(format!("Compared {} with the backup: no differences.", count(compared, "item")))
    }
}

/// Waits until an agent has opened its session, and its cluster has had at least `backups` backups.
async fn wait_for_agent(agent: &mut ServerProcess, socket: &Path, backups: u64) -> Result<()> {
    wait::until("the agent to start", AGENT_DEADLINE, async || {
        agent.require_alive()?;
        let Ok(channel) = proto::fleet_client::channel::unix_channel(socket).await else {
            return Ok(None);
        };
        let mut client = proto::v1::local_agent_client::LocalAgentClient::new(channel);
        let answer = client.get_agent_status(proto::v1::GetAgentStatusRequest {}).await;
        let status = answer.map(|answer| answer.into_inner()).unwrap_or_default();
        // Epoch 0 means that the agent has no session yet.
        Ok((status.epoch > 0 && status.head_sequence >= backups).then_some(()))
    })
    .await
}

impl DemoBackup {
    /// Parses the JSON output of `backup now`.
    fn read(answer: Value) -> Result<Self> {
        serde_json::from_value(answer).map_err(|error| {
            Error::new(Code::Internal, format!("cannot parse the output of `backup now`: {error}"))
        })
    }
}

/// Returns a string field of a command's JSON output.
fn string_field(answer: &Value, name: &str) -> Result<String> {
    answer.get(name).and_then(Value::as_str).map(str::to_owned).ok_or_else(|| {
        Error::new(Code::Internal, format!("the command's output has no field {name:?}"))
    })
}
