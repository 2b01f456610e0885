//! Test harness for a real agent process and its directory, enrolled with the same CLI commands
//! that a user would run.

use std::path::{Path, PathBuf};
use std::process::Command;

use proto::identity::{Principal as Who, Role};
use proto_types::ClusterId;
use serde_json::Value;

use crate::cli::{Cli, CliOutput, clear_inherited_env};
use crate::fleet::Fleet;
use crate::fleet::logs::ServerLog;
use crate::host::process::Process;
use crate::wait::until;

/// An agent process under test, for one cluster.
pub struct Agent {
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's ID.
    pub id: ClusterId,
    /// The directory that the agent backs up.
    pub source: PathBuf,
    /// A CLI with admin credentials for the agent's fleet.
    pub cli: Cli,
    directory: PathBuf,
    process: Option<Process>,
    environment: Vec<(&'static str, String)>,
}

/// Config table that disables scheduled backups.
pub const SCHEDULE_NEVER: &str = "[backups]\nschedule = \"never\"\n";

/// Config line that disables periodic key checks, so that keys are checked only during backups.
pub const KEY_CHECK_NEVER: &str = "key_check_seconds = 0\n";

/// Returns an admin CLI with its own operator directory for this cluster.
fn admin_of(fleet: &Fleet, cluster: &str) -> Cli {
    let admin = fleet.user(Role::Admin);
    let user_dir = fleet.directory().join(format!("operator-{cluster}"));
    Cli::for_fleet(&user_dir, &fleet.addresses(), admin.files())
}

impl Agent {
    /// Creates the keys, registers the cluster, writes the config and starts an agent that backs up
    /// `source`. Files that match the `keys` patterns go into the key bundle.
    pub async fn enroll(fleet: &Fleet, cluster: &str, source: &Path, keys: &[&str]) -> Self {
        let quoted: Vec<String> = keys.iter().map(|text| format!("{text:?}")).collect();
        let tables = format!(
            "[[sources]]\nkind = \"directory\"\npath = \"{}\"\nkeys = [{}]\n",
            source.display(),
            quoted.join(", ")
        );
        Self::enroll_with(fleet, cluster, source, &tables).await
    }

    /// Enrolls an agent with the given TOML source tables. `source` is one of their directories, or
    /// any path if there is none.
    pub async fn enroll_with(fleet: &Fleet, cluster: &str, source: &Path, tables: &str) -> Self {
        Self::enroll_with_cli(admin_of(fleet, cluster), fleet, cluster, source, tables).await
    }

    /// Enrolls an agent with the given CLI. The agent runs the same binary as that CLI.
    pub async fn enroll_with_cli(
        cli: Cli,
        fleet: &Fleet,
        cluster: &str,
        source: &Path,
        tables: &str,
    ) -> Self {
        Self::enroll_as(cli, fleet, (cluster, &[]), source, tables).await
    }

    /// Enrolls an agent for a directory and gives its cluster `labels`, each in the form
    /// `KEY=VALUE`.
    pub async fn enroll_labeled(
        fleet: &Fleet,
        cluster: &str,
        source: &Path,
        labels: &[&str],
    ) -> Self {
        let tables = format!("[[sources]]\nkind = \"directory\"\npath = {source:?}\n");
        Self::enroll_as(admin_of(fleet, cluster), fleet, (cluster, labels), source, &tables).await
    }

    async fn enroll_as(
        cli: Cli,
        fleet: &Fleet,
        (cluster, labels): (&str, &[&str]),
        source: &Path,
        tables: &str,
    ) -> Self {
        let directory = fleet.directory().join(format!("agent-{cluster}"));
        let path = |path: &Path| path.to_str().expect("test paths are UTF-8").to_owned();
        let made = cli.json(&["agent", "init", "--dir", &path(&directory)]).await;
        let signing = text(&made, "signing_public_key");
        let mut register = vec!["cluster", "register", cluster, "--signing-key", &signing];
        register.extend(labels.iter().flat_map(|label| ["--label", label]));
        let registered = cli.json(&register).await;
        let id: ClusterId = text(&registered, "cluster_id").parse().expect("a cluster id");
        let tls = fleet.pki.issue(&format!("agent-{cluster}"), Who::Agent(id));
        let quoted = |texts: &[&str]| {
            texts.iter().map(|text| format!("{text:?}")).collect::<Vec<_>>().join(", ")
        };
        let addresses = fleet.addresses();
        let addresses: Vec<&str> = addresses.iter().map(String::as_str).collect();
        let recovery = fleet.recovery_files().with_file_name("recovery.pub");
        // Release 47aa29c rejects `schedule = "never"`, and takes no backup without a schedule.
        let rejects_never = cli.program().ends_with("strongroom-47aa29c");
        let backups =
            if rejects_never || tables.contains("[backups]") { "" } else { SCHEDULE_NEVER };
        let config = format!(
            "cluster = \"{cluster}\"\ncoordinators = [{}]\nstate_dir = \".\"\n\
             {KEY_CHECK_NEVER}recovery_key = \"{}\"\n[tls]\nca = \"{}\"\ncertificate = \"{}\"\nkey = \"{}\"\n\
             {backups}{tables}",
            quoted(&addresses),
            recovery.display(),
            tls.ca.display(),
            tls.certificate.display(),
            tls.key.display(),
        );
        std::fs::write(directory.join("agent.toml"), config).expect("a file can be made");
        let cluster = cluster.to_owned();
        let source = source.to_owned();
        let environment = Vec::new();
        let mut agent = Self { cluster, id, source, cli, directory, process: None, environment };
        agent.start().await;
        agent
    }

    /// Returns the agent's directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the path of the cluster key.
    pub fn kek(&self) -> PathBuf {
        self.directory.join("kek.key")
    }

    /// Returns the agent's log.
    pub fn log(&self) -> ServerLog {
        ServerLog::at(&self.directory.join("log.json"))
    }

    /// Returns the path of the config file.
    pub fn config(&self) -> PathBuf {
        self.directory.join("agent.toml")
    }

    /// Builds the command that runs the agent.
    pub fn run_command(&self) -> Command {
        let mut command = Command::new(self.cli.program());
        command
            .args(["--log", "json", "agent", "run", "--stop-with-stdin", "--config"])
            .arg(self.config());
        clear_inherited_env(&mut command);
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Sets the agent's clock ahead by `hours`, effective from its next start.
    pub fn set_clock_ahead(&mut self, hours: u64) {
        self.environment = crate::skip::clock_ahead(hours);
    }

    /// Sets an environment variable, effective from the agent's next start.
    pub fn set_variable(&mut self, name: &'static str, value: &str) {
        self.environment.push((name, value.to_owned()));
    }

    /// Creates a second installation for the same cluster, with the same keys and a config
    /// transformed by `change`. It is not started.
    pub fn second_installation(&self, change: impl FnOnce(String) -> String) -> Self {
        let twin = self.copied();
        std::fs::remove_file(twin.directory.join("instance")).expect("an agent has one");
        let config = std::fs::read_to_string(self.config()).expect("a config");
        std::fs::write(twin.config(), change(config)).expect("a file can be made");
        twin
    }

    /// Creates an agent from a copy of this one's directory, as on a cloned machine. It is not
    /// started.
    pub fn copied(&self) -> Self {
        let directory = self.directory.with_extension("twin");
        crate::faults::crash_points::copy_tree(&self.directory, &directory);
        Self {
            cluster: self.cluster.clone(),
            id: self.id,
            source: self.source.clone(),
            cli: self.cli.clone(),
            directory,
            process: None,
            environment: Vec::new(),
        }
    }

    /// Returns the process ID. Panics if the agent is not running.
    pub fn process_id(&self) -> u32 {
        self.process.as_ref().expect("it runs").id()
    }

    /// Returns the exit status, or `None` if the agent has not exited.
    pub fn exit_status(&mut self) -> Option<std::process::ExitStatus> {
        self.process.as_mut().and_then(Process::exit_status)
    }

    /// Starts the agent and waits for its socket. Panics if the agent exits first.
    pub async fn start(&mut self) {
        let mut command = self.run_command();
        let log_path = self.directory.join("log.json");
        let mut process = Process::start("agent", &mut command, &log_path);
        let socket = self.directory.join("agent.sock");
        until("the agent's socket answers", async || {
            if let Some(status) = process.exit_status() {
                panic!("the agent ended with {status}: {}", ServerLog::at(&log_path).tail());
            }
            crate::env().net.connect_local(&socket).await.ok().map(drop)
        })
        .await;
        self.process = Some(process);
    }

    /// Kills the agent with `SIGKILL`. Panics if it is not running.
    pub fn kill(&mut self) {
        self.process.take().expect("the agent runs").kill();
    }

    /// Stops the agent gracefully, and waits until it has exited.
    pub async fn stop(&mut self) {
        self.process.take().expect("the agent runs").stop().await;
    }

    /// Requests a backup, waits for the acknowledgment and returns the sequence number. Retries
    /// while the agent is busy, as when it has just started and is still opening its session.
    /// Panics if no backup is committed.
    pub async fn backup(&self) -> u64 {
        let done = until("the agent takes a backup", async || {
            let done = self.try_backup().await;
            let is_busy = done.exit != 0 && done.error().0 == "BUSY";
            (!is_busy).then_some(done)
        })
        .await;
        // A partial backup is still committed and has a sequence number.
        let is_partial = done.exit != 0 && done.error().0 == "PARTIAL";
        let backup = if is_partial { done.json() } else { done.success().json() };
        backup["sequence"].as_u64().unwrap_or_else(|| panic!("no sequence in {backup}"))
    }

    /// Returns the findings for this agent's cluster.
    pub async fn findings(&self) -> Value {
        let listed = self.cli.json(&["finding", "list"]).await;
        let listed = listed.as_array().expect("a list").iter();
        listed.filter(|finding| finding["cluster"] == *self.cluster).cloned().collect()
    }

    /// Returns whether the cluster has a finding of this kind.
    pub async fn has_finding(&self, kind: &str) -> bool {
        self.findings().await.as_array().expect("a list").iter().any(|found| found["kind"] == kind)
    }

    /// Requests a backup once and returns the result, whether or not it succeeds.
    pub async fn try_backup(&self) -> CliOutput {
        let config = self.config();
        let config = config.to_str().expect("test paths are UTF-8");
        self.cli.run(&["backup", "now", "--config", config]).await
    }

    /// Restores into `to` with this agent's cluster key. `which` holds extra arguments, such as
    /// `--at TIME` or `--backup ID`.
    pub async fn restore(&self, which: &[&str], to: &Path) -> CliOutput {
        let (kek, to) = (self.kek(), to.to_owned());
        let mut arguments = vec!["restore", "--cluster", &self.cluster];
        arguments.extend(which);
        arguments.extend(["--to", to.to_str().expect("test paths are UTF-8")]);
        arguments.extend(["--kek", kek.to_str().expect("test paths are UTF-8")]);
        self.cli.run(&arguments).await
    }
}

/// Returns a string field of a JSON object. Panics if there is none.
#[track_caller]
pub fn text(value: &Value, key: &str) -> String {
    value[key].as_str().unwrap_or_else(|| panic!("no {key:?} in {value}")).to_owned()
}
