//! The demo's steps. The basic ones are here: starting the fleet, enrolling a cluster, backup,
//! restore and export.

mod disaster_recovery;
mod events;
mod example_fleet;
mod failover;
mod keyless_commit;
mod web_ui;

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::fleet::checklist::Precaution;
use client::{Error, Result};
use proto_types::{ByteCount, ClusterId, Code};
use serde_json::{Value, json};

use super::demo::{Demo, DemoCluster, INCIDENT_CLUSTER};
use super::files::compare::TreeSnapshot;
use super::fleet::DemoFleet;
use super::process::ServerProcess;
use super::state::{COORDINATORS, LEGACY_PKI, RECOVERY_KEY};
use super::{setup, wait};
use crate::output::count;

/// Timeout for the agent to open its session and respond on its socket.
const AGENT_DEADLINE: Duration = Duration::from_secs(60);
/// Linux limits Unix socket paths to 107 bytes.
const SOCKET_PATH_MAX: usize = 100;

/// A backup made by the demo.
#[derive(Debug, Clone)]
pub(super) struct DemoBackup {
    /// `CLUSTER@SEQUENCE`.
    pub(super) name: String,
    pub(super) sequence: u64,
    /// Commit time in RFC 3339 format, with milliseconds.
    pub(super) committed: String,
    /// `full`, `incremental` or `unchanged`.
    pub(super) form: &'static str,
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
    /// config.
    pub(super) async fn enroll(&mut self, name: &str, keys: &[&str]) -> Result<()> {
        self.reporter.begin("enrolling the cluster");
        self.state.destroy("agent")?;
        let root = self.state.root().to_owned();
        let path = root.join("source").to_string_lossy().into_owned();
        let source = json!({"kind": "directory", "path": path, "keys": keys});
        // List the leader first, to exercise the hardest case: killing the coordinator that
        // receives the upload.
        let (leader, _) = self.fleet()?.leader().await?;
        self.cluster = self.register(name, &root, source, &[], leader).await?;
        self.reporter
            .detail(&format!("Registered cluster {name} with the signing key of its agent."))
    }

    /// Sets up a cluster with one source. Its `agent` directory is in `root`, and its agent
    /// prefers the coordinator at index `leader`.
    pub(super) async fn register(
        &self,
        name: &str,
        root: &Path,
        source: Value,
        labels: &[&str],
        leader: usize,
    ) -> Result<DemoCluster> {
        let directory = root.join("agent");
        let arguments =
            [OsStr::new("agent"), OsStr::new("init"), OsStr::new("--dir"), directory.as_os_str()];
        self.runner.run(arguments).await?;
        let signing_key = directory.join("signing.key");
        let arguments = [
            OsStr::new("cluster"),
            OsStr::new("register"),
            OsStr::new(name),
            OsStr::new("--signing-key"),
            signing_key.as_os_str(),
        ];
        let labels = labels.iter().flat_map(|label| ["--label", label]).map(OsStr::new);
        let registered = self.runner.run(arguments.into_iter().chain(labels)).await?;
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
            setup::write_agent_config(&self.state, leader, name, &socket, root, source)?;
        Ok(DemoCluster { name: name.to_owned(), id, agent_config, socket })
    }

    /// Returns a cluster that an earlier run registered in `root`.
    pub(super) fn existing_cluster(&self, name: &str, root: &Path) -> Result<DemoCluster> {
        let (agent_config, socket) = (root.join("agent/agent.toml"), self.socket_path(root)?);
        Ok(DemoCluster { name: name.to_owned(), id: String::new(), agent_config, socket })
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

    /// Stops the agent process, if it is running.
    pub(super) async fn stop_agent(&mut self) -> Result<()> {
        match self.agent.take() {
            Some(agent) => agent.stop().await,
            None => Ok(()),
        }
    }

    /// Runs `backup now` and waits for the acknowledgment.
    pub(super) async fn backup(&self) -> Result<DemoBackup> {
        let answer = self.runner.run(self.backup_arguments(&[])).await?;
        DemoBackup::read(&answer)
    }

    /// Returns the `backup now` arguments for the demo's agent.
    pub(super) fn backup_arguments(&self, more: &[&str]) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = vec!["backup".into(), "now".into(), "--config".into()];
        arguments.push(self.cluster.agent_config.clone().into_os_string());
        arguments.extend(more.iter().map(Into::into));
        arguments
    }

    /// Restores and compares the result with `expected`, without reporting progress.
    pub(super) async fn restore(
        &self,
        selection: &[&OsStr],
        to: &Path,
        with: DemoRestoreKey,
        expected: &TreeSnapshot,
    ) -> Result<()> {
        self.run_restore(selection, to, with).await?;
        require_equal(expected, to)
    }

    pub(super) async fn run_restore(
        &self,
        selection: &[&OsStr],
        to: &Path,
        with: DemoRestoreKey,
    ) -> Result<Value> {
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
        self.runner.run(arguments).await
    }

    /// Exports a backup to a file.
    pub(super) async fn export(&mut self, backup: &DemoBackup) -> Result<PathBuf> {
        self.reporter.begin("exporting the newest point");
        let file = self.state.path("exports").join(format!("{}.strongroom", backup.name));
        let arguments = [
            OsStr::new("backup"),
            OsStr::new("export"),
            OsStr::new("--backup"),
            OsStr::new(&backup.name),
            OsStr::new("--out"),
            file.as_os_str(),
        ];
        self.runner.run(arguments).await?;
        let bytes = file.metadata().map_or(0, |metadata| metadata.len());
        self.reporter.detail(&format!(
            "Exported {} to an encrypted file of {}.",
            backup.name,
            ByteCount::new(bytes)
        ))?;
        Ok(file)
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
    pub(super) fn read(answer: &Value) -> Result<Self> {
        let flag = |name: &str| answer.get(name).and_then(Value::as_bool).unwrap_or(false);
        let number = |name: &str| answer.get(name).and_then(Value::as_u64).unwrap_or(0);
        Ok(Self {
            name: string_field(answer, "point")?,
            sequence: number("sequence"),
            committed: string_field(answer, "committed")?,
            form: match (flag("unchanged"), flag("full")) {
                (true, _) => "unchanged",
                (false, true) => "full",
                (false, false) => "incremental",
            },
            added_bytes: number("added_bytes"),
        })
    }
}

/// Returns a string field of a command's JSON output.
fn string_field(answer: &Value, name: &str) -> Result<String> {
    answer.get(name).and_then(Value::as_str).map(str::to_owned).ok_or_else(|| {
        Error::new(Code::Internal, format!("the command's output has no field {name:?}"))
    })
}

/// Fails with the first few differences if the tree at `found` differs from `expected`.
pub(super) fn require_equal(expected: &TreeSnapshot, found: &Path) -> Result<()> {
    let differences = expected.differences(&TreeSnapshot::read(found)?);
    if differences.is_empty() {
        return Ok(());
    }
    let first: Vec<String> = differences
        .iter()
        .take(5)
        .map(|difference| format!("{} {}", difference.path, difference.what))
        .collect();
    Err(Error::new(
        Code::NotEqual,
        format!(
            "{} differs from the backup in {}: {}",
            backup::text::escape::path(found),
            count(differences.len() as u64, "place"),
            first.join("; ")
        ),
    ))
}
