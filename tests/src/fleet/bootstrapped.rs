//! Test fixture that sets up a fleet with the CLI, as users do: `fleet init` on the first host, and
//! join tokens for the others.
//!
//! A host consists of a directory, an address and, optionally, its own network namespace.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use bundle::RecoverySecret;
use proto::identity::Principal as Who;
use proto::tls::TlsFiles;
use serde_json::Value;

use crate::cli::{Cli, CliOutput, clear_inherited_env};
use crate::fleet::logs::ServerLog;
use crate::host::binary::strongroom;
use crate::host::ports::Port;
use crate::host::process::Process;
use crate::host::test_directory::TestDirectory;
use crate::wait::until;

/// A simulated machine that runs one coordinator.
pub struct CoordinatorHost {
    name: String,
    address: String,
    directory: PathBuf,
    namespace: Option<String>,
    _port: Option<Port>,
    process: Option<Process>,
}

impl CoordinatorHost {
    /// Creates a host on loopback with its own port.
    pub fn on_loopback(root: &Path, number: u64) -> Self {
        let port = Port::reserve();
        Self::new(root, number, port.address(), None, Some(port))
    }

    /// Creates a host in a network namespace with its own address.
    pub fn in_namespace(root: &Path, number: u64, namespace: &str, address: &str) -> Self {
        Self::new(root, number, address.to_owned(), Some(namespace.to_owned()), None)
    }

    fn new(
        root: &Path,
        number: u64,
        address: String,
        namespace: Option<String>,
        port: Option<Port>,
    ) -> Self {
        let name = format!("coordinator-{number}");
        let directory = root.join(&name);
        Self { name, address, directory, namespace, _port: port, process: None }
    }

    /// Returns the coordinator's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the gRPC address as `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the host's directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Reads a text file from the host's directory.
    pub fn text(&self, name: &str) -> String {
        let path = self.directory.join(name);
        std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
    }

    pub fn log(&self) -> ServerLog {
        ServerLog::at(&self.log_path())
    }

    fn log_path(&self) -> PathBuf {
        self.directory.with_extension("log.json")
    }

    /// Builds a CLI command that runs on this host, with JSON output.
    pub fn command<S: AsRef<OsStr>>(&self, arguments: &[S]) -> Command {
        let mut command = match &self.namespace {
            None => Command::new(strongroom()),
            Some(namespace) => {
                let mut command = Command::new("ip");
                command.args(["netns", "exec", namespace]).arg(strongroom());
                command
            }
        };
        clear_inherited_env(&mut command);
        command.args(["--output", "json"]).args(arguments);
        command
    }

    /// Runs a CLI command on this host to completion.
    pub async fn run<S: AsRef<OsStr>>(&self, arguments: &[S]) -> CliOutput {
        Cli::finish(self.command(arguments)).await
    }

    /// Starts the coordinator with its config file.
    pub fn start(&mut self) {
        self.start_with(Vec::new());
    }

    /// Starts the coordinator with additional environment variables.
    pub fn start_with(&mut self, environment: Vec<(&str, String)>) {
        let config = self.directory.join("coordinator.toml");
        let mut command = self.command(&["--log", "json", "--log-level", "info"]);
        command.envs(environment);
        command.args(["coordinator", "run", "--stop-with-stdin", "--config"]).arg(config);
        self.start_with_command(command);
    }

    /// Starts the coordinator with a custom command. Panics if it is already running.
    pub fn start_with_command(&mut self, mut command: Command) {
        assert!(self.process.is_none(), "{} runs already", self.name);
        self.process = Some(Process::start(&self.name, &mut command, &self.log_path()));
    }

    /// Returns whether the test has started the coordinator and not yet stopped it.
    pub const fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Kills the coordinator with SIGKILL. Panics if it is not running.
    pub fn kill(&mut self) {
        self.process.take().expect("it runs").kill();
    }

    /// Stops the coordinator with SIGTERM and returns its exit status. Panics if it is not running
    /// or does not exit.
    pub async fn stop(&mut self) -> ExitStatus {
        self.process.take().expect("it runs").stop().await
    }

    /// Fails the test if the coordinator has exited on its own.
    pub fn require_running(&mut self) {
        let log = self.log();
        if let Some(status) = self.process.as_mut().and_then(Process::exit_status) {
            panic!("{} ended by itself with {status}:\n{}", self.name, log.tail());
        }
    }
}

/// A fleet that was initialized with the CLI on the first of its hosts.
pub struct BootstrappedFleet {
    /// The hosts. `fleet init` runs on the first.
    pub hosts: Vec<CoordinatorHost>,
    pub recovery: RecoverySecret,
    /// Declared last, so that the servers are stopped before it is removed.
    directory: TestDirectory,
}

impl BootstrappedFleet {
    /// Initializes a fleet on the first host and waits until it serves requests. `hosts` creates
    /// the hosts under the directory that it receives.
    pub async fn bootstrap(hosts: impl FnOnce(&Path) -> Vec<CoordinatorHost>) -> Self {
        let mut founded = Self::prepare(hosts).await;
        let _ = founded.init(&[]).await.success();
        founded.hosts[0].start();
        founded.wait_until_serving().await;
        founded
    }

    /// Creates the hosts and a recovery key, with its files in `keys`, without initializing the
    /// fleet.
    pub async fn prepare(hosts: impl FnOnce(&Path) -> Vec<CoordinatorHost>) -> Self {
        proto::tls::install_crypto_provider();
        let directory = TestDirectory::new("srf-");
        let hosts = hosts(directory.path());
        let keys = directory.path().join("keys");
        let seed = keys.join("recovery.key");
        let [key, init, out, seed_file] = ["key", "init", "--out", "--seed-file"].map(OsStr::new);
        let made = Cli::without_user()
            .run(&[key, init, out, keys.as_ref(), seed_file, seed.as_ref()])
            .await;
        let _ = made.success();
        let text = std::fs::read_to_string(seed).expect("a key");
        let recovery = RecoverySecret::from_text(&text).expect("a recovery key");
        Self { hosts, recovery, directory }
    }

    /// Runs `fleet init` on the first host, with additional arguments.
    pub async fn init(&self, more: &[&str]) -> CliOutput {
        let host = &self.hosts[0];
        let keys = self.directory().join("keys/recovery.pub");
        let mut command = host.command(&["fleet", "init", "--name", "home", "--listen"]);
        command.arg(host.address()).arg("--dir").arg(host.directory());
        command.arg("--recovery-pub").arg(keys).args(more);
        Cli::finish(command).await
    }

    /// Returns the fixture's root directory.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the first user's directory.
    pub fn user_dir(&self) -> PathBuf {
        self.hosts[0].directory().join("operator")
    }

    /// Returns the first user's TLS files.
    pub fn admin(&self) -> TlsFiles {
        let at = |name: &str| self.user_dir().join(name);
        TlsFiles { ca: at("ca.pem"), certificate: at("operator.pem"), key: at("operator.key") }
    }

    /// Runs a CLI command on a host as the first user.
    pub async fn run_as_admin(&self, host: usize, arguments: &[&str]) -> CliOutput {
        let mut command = self.hosts[host].command(&["--user-dir"]);
        command.arg(self.user_dir()).args(arguments);
        Cli::finish(command).await
    }

    /// Runs a CLI command on a host as the first user, asserts that it succeeds, and returns its
    /// JSON output.
    pub async fn json(&self, host: usize, arguments: &[&str]) -> Value {
        self.run_as_admin(host, arguments).await.success().json()
    }

    /// Starts the first coordinator and waits until the fleet serves requests.
    pub async fn start_first_host(&mut self) {
        self.hosts[0].start();
        self.wait_until_serving().await;
    }

    /// Waits until `status` succeeds for the first user. Panics if a coordinator exits.
    pub async fn wait_until_serving(&mut self) {
        until("the fleet serves", async || {
            for host in &mut self.hosts {
                host.require_running();
            }
            let done = self.run_as_admin(0, &["status"]).await;
            (done.exit == 0 && done.json()["fleet"] == "home").then_some(())
        })
        .await;
    }

    /// Creates a join token for a host.
    pub async fn token(&self, host: usize, more: &[&str]) -> String {
        let host = &self.hosts[host];
        let arguments = ["node", "token", host.name(), "--address", host.address()];
        let made = self.json(0, &[&arguments[..], more].concat()).await;
        made["token"].as_str().expect("a token").to_owned()
    }

    /// Runs `coordinator join` on a host, without starting the coordinator.
    pub async fn join(&self, host: usize, token: &str) -> CliOutput {
        let host = &self.hosts[host];
        let mut command = host.command(&["coordinator", "join", token, "--listen"]);
        command.arg(host.address()).arg("--dir").arg(host.directory());
        Cli::finish(command).await
    }

    /// Joins a host, starts its coordinator and promotes it to a voter.
    pub async fn join_and_promote(&mut self, host: usize) {
        let token = self.token(host, &[]).await;
        let _ = self.join(host, &token).await.success();
        self.hosts[host].start();
        let name = self.hosts[host].name().to_owned();
        let done = self.json(0, &["node", "promote", &name]).await;
        assert_eq!(done["done"], true, "{done}");
    }

    /// Issues a certificate for a principal, as a coordinator would.
    pub fn certify(&self, name: &str, party: Who) -> TlsFiles {
        use proto::authority::{CertificateTerms, IntermediateCa, PrivateKey};
        let host = &self.hosts[0];
        let authority = IntermediateCa::from_pem(
            host.text("tls/authority.pem").as_bytes(),
            &host.text("tls/authority.key"),
        );
        let admin = self.admin().load().expect("the operator's files");
        let identity = proto::identity::Identity { fleet: admin.identity().fleet, party };
        let key = PrivateKey::generate().expect("a key");
        let certified = authority
            .and_then(|a| {
                a.certify(
                    &identity,
                    &key,
                    &CertificateTerms::first(&identity.party),
                    crate::env().clock.now(),
                    &*crate::env().random,
                )
            })
            .expect("a certificate");
        let at = |what: &str| self.directory().join(format!("{name}.{what}"));
        std::fs::write(at("pem"), certified.chain).expect("a file");
        std::fs::write(at("key"), key.to_pem().as_bytes()).expect("a file");
        TlsFiles { ca: self.admin().ca, certificate: at("pem"), key: at("key") }
    }
}
