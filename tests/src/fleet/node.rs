//! A coordinator process in a test fleet, with its config, data directory and log.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use bundle::RecoveryPublic;
use proto::tls::TlsFiles;
use proto_types::{BundleId, FleetId};
use rustix::process::Signal;

use super::TestFleetSettings;
use crate::faults::netns::NamespaceNetwork;
use crate::fleet::logs::ServerLog;
use crate::host::binary::strongroom;
use crate::host::ports::Port;
use crate::host::process::Process;

/// Raft timers that tolerate a busy machine.
pub const SLOW_ELECTIONS: &str =
    "heartbeat_ms = 500\nelection_timeout_min_ms = 2000\nelection_timeout_max_ms = 4000\n";

/// A coordinator, running or stopped.
pub struct Node {
    pub id: u64,
    directory: PathBuf,
    data: PathBuf,
    port: Port,
    metrics_port: Port,
    /// The IP address, and its network namespace if that differs from the test's.
    host: (String, Option<String>),
    program: PathBuf,
    environment: Vec<(&'static str, String)>,
    clock_offset_ms: Option<i64>,
    process: Option<Process>,
}

impl Node {
    pub(super) fn new(root: &Path, id: u64, settings: &TestFleetSettings) -> Self {
        let host = match &settings.hosts {
            None => ("127.0.0.1".to_owned(), None),
            Some(net) => {
                let number = u8::try_from(id).expect("few hosts");
                (NamespaceNetwork::ip_of(number), Some(net.host(number)))
            }
        };
        let directory = root.join(format!("coordinator-{id}"));
        std::fs::create_dir_all(&directory).expect("a directory can be made");
        Self {
            id,
            data: directory.join("data"),
            directory,
            port: Port::reserve(),
            metrics_port: Port::reserve(),
            host,
            program: strongroom(),
            environment: Vec::new(),
            clock_offset_ms: None,
            process: None,
        }
    }

    /// Returns the gRPC address as `host:port`.
    pub fn address(&self) -> String {
        format!("{}:{}", self.host.0, self.port.number())
    }

    /// Returns the metrics address as `host:port`.
    pub fn metrics_address(&self) -> String {
        format!("{}:{}", self.host.0, self.metrics_port.number())
    }

    /// Returns the directory that contains the node's config, log and data.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Records that the node uses a different port. The config must be changed separately.
    pub fn set_port(&mut self, port: Port) {
        self.port = port;
    }

    /// Sets the build of the product to run from the next start.
    pub fn set_program(&mut self, program: &Path) {
        program.clone_into(&mut self.program);
    }

    /// Sets the node's clock `hours` ahead from the next start.
    pub fn set_clock_ahead(&mut self, hours: u64) {
        self.environment = crate::skip::clock_ahead(hours);
    }

    /// Sets the node's clock `hours` behind from the next start. Zero restores the correct time.
    pub fn set_clock_behind(&mut self, hours: u64) {
        self.environment = if hours == 0 { Vec::new() } else { crate::skip::clock_behind(hours) };
    }

    /// Sets the node's clock `millis` ahead, at once and after restarts. Only for simulated tests.
    pub fn set_clock_offset(&mut self, millis: i64) {
        self.clock_offset_ms = Some(millis);
        self.process.iter().for_each(|process| process.set_clock_offset(millis));
    }

    /// Returns the process ID. Panics if the node is not running.
    pub fn process_id(&self) -> u32 {
        self.process.as_ref().expect("it runs").id()
    }

    /// Returns the data directory.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// Returns the path of the config file.
    pub fn config(&self) -> PathBuf {
        self.directory.join("coordinator.toml")
    }

    pub fn log(&self) -> ServerLog {
        ServerLog::at(&self.log_path())
    }

    fn log_path(&self) -> PathBuf {
        self.directory.join("log.json")
    }

    pub(super) fn write_config(
        &self,
        fleet: FleetId,
        recovery: &RecoveryPublic,
        tls: &TlsFiles,
        addresses: &[String],
        settings: &TestFleetSettings,
    ) {
        let mut text = format!(
            "node_id = {id}\nname = \"coordinator-{id}\"\ndata_dir = \"data\"\n\
             listen = \"{listen}\"\nmetrics_listen = \"{metrics}\"\n{extra}\n\
             [tls]\nca = \"{ca}\"\ncertificate = \"{certificate}\"\nkey = \"{key}\"\n\
             [fleet]\nid = \"{fleet}\"\nname = \"test\"\nrecovery_hpke = \"{hpke}\"\n\
             recovery_signing = \"{signing}\"\n\
             [raft]\n{timers}snapshot_every_entries = {every}\nsnapshot_keep_entries = {keep}\n\
             [limits]\nrequest_bytes_max = {request}\nbundle_bytes_max = {bundle}\n\
             disk_reserve_bytes = {reserve}\n",
            timers = if settings.has_slow_elections { SLOW_ELECTIONS } else { "" },
            id = self.id,
            listen = self.address(),
            metrics = self.metrics_address(),
            extra = settings.extra,
            ca = tls.ca.display(),
            certificate = tls.certificate.display(),
            key = tls.key.display(),
            hpke = hex::encode(recovery.hpke),
            signing = hex::encode(recovery.signing),
            every = settings.snapshot_every_entries,
            keep = settings.snapshot_keep_entries,
            request = settings.request_bytes_max,
            bundle = settings.bundle_bytes_max,
            reserve = settings.disk_reserve_bytes,
        );
        for (id, address) in (1..).zip(addresses) {
            let _ = write!(
                text,
                "[[members]]\nid = {id}\nname = \"coordinator-{id}\"\naddress = \"{address}\"\n"
            );
        }
        std::fs::write(self.config(), text).expect("a file can be made");
    }

    /// Replaces the first occurrence of `from` in the config file. Panics if there is none.
    pub fn edit_config(&self, from: &str, to: &str) {
        let text = std::fs::read_to_string(self.config()).expect("the config can be read");
        assert!(text.contains(from), "{from:?} is not in {}", self.config().display());
        std::fs::write(self.config(), text.replacen(from, to, 1)).expect("a file can be made");
    }

    /// Changes the data directory from the next start.
    pub fn move_data(&mut self, to: &Path) {
        self.edit_config("data_dir = \"data\"", &format!("data_dir = \"{}\"", to.display()));
        self.data = to.to_owned();
    }

    /// Builds the command that runs the coordinator.
    pub fn command(&self) -> Command {
        let mut command = match &self.host.1 {
            None => Command::new(&self.program),
            Some(namespace) => {
                // `ip netns exec` replaces itself with the program, so signals reach the
                // coordinator.
                let mut command = Command::new("ip");
                command.args(["netns", "exec", namespace]).arg(&self.program);
                command
            }
        };
        command
            .args(["--log", "json", "--log-level", "info"])
            .args(["coordinator", "run", "--stop-with-stdin", "--config"])
            .arg(self.config());
        crate::cli::clear_inherited_env(&mut command);
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Starts the node without waiting until it serves requests. Panics if it is already running.
    pub fn start(&mut self) {
        assert!(self.process.is_none(), "node {} runs already", self.id);
        let name = format!("coordinator-{}", self.id);
        self.process = Some(Process::start(&name, &mut self.command(), &self.log_path()));
        if let Some(millis) = self.clock_offset_ms {
            self.set_clock_offset(millis);
        }
    }

    /// Returns whether the test has started the node and not yet stopped it.
    pub const fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Returns the exit status if the process has exited on its own.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.as_mut().and_then(Process::exit_status)
    }

    /// Fails the test if the process has exited on its own.
    pub fn require_running(&mut self) {
        let log = self.log();
        if let Some(status) = self.exit_status() {
            panic!("node {} ended by itself with {status}:\n{}", self.id, log.tail());
        }
    }

    fn take(&mut self) -> Process {
        self.process.take().unwrap_or_else(|| panic!("node {} does not run", self.id))
    }

    /// Kills the node with SIGKILL. Panics if it is not running.
    pub fn kill(&mut self) {
        self.take().kill();
    }

    /// Releases the handle of a process that has exited on its own.
    pub fn forget(&mut self) {
        drop(self.process.take());
    }

    pub(super) fn kill_if_running(&mut self) {
        drop(self.process.take());
    }

    /// Stops the node with SIGTERM and returns its exit status. Panics if it is not running or does
    /// not exit.
    pub async fn stop(&mut self) -> ExitStatus {
        self.take().stop().await
    }

    /// Waits for the process to exit on its own, and returns its status. Panics on a timeout.
    pub async fn wait_for_exit(&mut self) -> ExitStatus {
        self.take().wait(crate::wait::WAIT_TIMEOUT).await
    }

    /// Pauses the node with SIGSTOP, so that it exists but does not respond. Panics if it is not
    /// running.
    pub fn pause(&mut self) {
        self.process.as_mut().expect("it runs").signal(Signal::STOP);
    }

    /// Resumes the node with SIGCONT. Panics if it is not running.
    pub fn resume(&mut self) {
        self.process.as_mut().expect("it runs").signal(Signal::CONT);
    }

    /// Returns the path of a stored bundle.
    pub fn bundle_path(&self, id: BundleId) -> PathBuf {
        let name = id.to_string();
        self.data.join("bundles").join(&name[..2]).join(&name[2..4]).join(&name)
    }

    /// Returns all complete and partial bundle files in the bundle directory, excluding quarantined
    /// ones.
    pub fn bundle_files(&self) -> Vec<PathBuf> {
        walkdir::WalkDir::new(self.data.join("bundles"))
            .into_iter()
            .filter_map(Result::ok)
            .filter(|entry| entry.file_type().is_file() && entry.file_name() != "PENDING")
            .map(walkdir::DirEntry::into_path)
            .collect()
    }

    /// Flips one bit in the middle of a stored bundle.
    pub fn flip_bit(&self, id: BundleId) {
        let path = self.bundle_path(id);
        let mut bytes = std::fs::read(&path)
            .unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()));
        let middle = bytes.len() / 2;
        bytes[middle] ^= 0x10;
        // Overwrite in place. The product's files may be read-only, but root and the owner can
        // still change them.
        std::fs::write(&path, bytes)
            .unwrap_or_else(|error| panic!("cannot write {}: {error}", path.display()));
    }
}
