//! The processes and files of one API server and its etcd, both on loopback.

use std::path::{Path, PathBuf};
use std::process::Command;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use serde_json::Value;

use super::ADMIN;
use super::etcd::{Etcd, EtcdContents};
use crate::fleet::logs::ServerLog;
use crate::host::ports::Port;
use crate::host::process::Process;
use crate::host::test_directory::TestDirectory;
use crate::servers::peers;

pub(super) struct ControlPlane {
    server: Option<Process>,
    etcd: Option<Process>,
    port: Port,
    etcd_ports: [Port; 2],
    arguments: Vec<String>,
    directory: PathBuf,
    /// `None` for a benchmark, which chooses the disk and keeps Go's default garbage collection.
    temporary: Option<TestDirectory>,
    /// The data and the API groups after the first start. `None` if the server must not be reused.
    pub(super) initial: Option<(EtcdContents, Vec<Value>)>,
}

impl ControlPlane {
    /// Creates the files of a test's server and starts etcd.
    pub(super) fn new(flags: &[&str]) -> Self {
        let mut temporary = TestDirectory::new("srk-");
        temporary.remove_at_exit();
        Self::in_directory(temporary.path().to_owned(), Some(temporary), flags)
    }

    /// Creates the files in `directory` and starts etcd.
    pub(super) fn in_directory(
        directory: PathBuf,
        temporary: Option<TestDirectory>,
        flags: &[&str],
    ) -> Self {
        std::fs::create_dir_all(&directory).expect("a directory can be made");
        make_files(&directory);
        let mut plane = Self {
            server: None,
            etcd: None,
            port: Port::reserve(),
            etcd_ports: [Port::reserve(), Port::reserve()],
            arguments: flags.iter().map(|flag| (*flag).to_owned()).collect(),
            directory,
            temporary,
            initial: None,
        };
        plane.start_etcd();
        plane
    }

    /// Returns the command for a program that [`peers::prepare`] has found.
    pub(super) fn command(&self, name: &'static str) -> Command {
        let mut command = peers::command(name).unwrap_or_else(|reason| panic!("{reason}"));
        if self.temporary.is_some() {
            // Collecting garbage only near a limit saves a third of the CPU time of a start.
            command.env("GOGC", "off").env("GOMEMLIMIT", "600MiB");
        }
        command
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    pub(super) fn address(&self) -> String {
        self.port.address()
    }

    pub(super) fn etcd(&self) -> Etcd {
        Etcd::at(&self.etcd_ports[0].address())
    }

    /// Returns whether another test may use the server. A failed test keeps its logs instead.
    pub(super) fn is_reusable(&self) -> bool {
        self.initial.is_some() && self.server.is_some() && !std::thread::panicking()
    }

    fn start_etcd(&mut self) {
        let [client, peer] = [0, 1].map(|at| format!("http://{}", self.etcd_ports[at].address()));
        let mut command = self.command("etcd");
        command.arg("--data-dir").arg(self.path("etcd")).args([
            "--name=test".to_owned(),
            "--log-level=warn".to_owned(),
            // Tests kill processes and never cut power, so fsync is unnecessary.
            "--unsafe-no-fsync".to_owned(),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster=test={peer}"),
        ]);
        self.etcd = Some(Process::start("etcd", &mut command, &self.path("etcd.log")));
    }

    pub(super) fn start_server(&mut self) {
        let file = |name: &str| self.path(name).display().to_string();
        let mut command = self.command("kube-apiserver");
        command.args([
            format!("--etcd-servers=http://{}", self.etcd_ports[0].address()),
            format!("--secure-port={}", self.port.number()),
            "--bind-address=127.0.0.1".to_owned(),
            "--advertise-address=127.0.0.1".to_owned(),
            "--endpoint-reconciler-type=none".to_owned(),
            format!("--token-auth-file={}", file("tokens.csv")),
            "--authorization-mode=RBAC".to_owned(),
            format!("--service-account-key-file={}", file("accounts.pub")),
            format!("--service-account-signing-key-file={}", file("accounts.key")),
            "--service-account-issuer=https://kubernetes.default.svc".to_owned(),
            // The API server connects to Service addresses, so use a loopback range.
            "--service-cluster-ip-range=127.96.0.0/16".to_owned(),
            format!("--tls-cert-file={}", file("server.pem")),
            format!("--tls-private-key-file={}", file("server.key")),
            format!("--cert-dir={}", file("certificates")),
            "--allow-privileged=true".to_owned(),
            // No controller creates ServiceAccounts or their tokens here.
            "--disable-admission-plugins=ServiceAccount".to_owned(),
        ]);
        command.args(&self.arguments);
        let log = self.path("server.log");
        self.server = Some(Process::start("kube-apiserver", &mut command, &log));
    }

    /// Panics with the end of the log if the API server has exited.
    pub(super) fn require_running(&mut self) {
        if let Some(status) = self.server.as_mut().expect("it was started").exit_status() {
            panic!("it ended with {status}: {}", ServerLog::at(&self.path("server.log")).tail());
        }
    }

    pub(super) fn kill_server(&mut self) {
        self.server.take().expect("the server runs").kill();
    }
}

impl Drop for ControlPlane {
    /// Deletes etcd's data, even if a failed test keeps the directory. etcd preallocates 128 MB.
    fn drop(&mut self) {
        drop((self.server.take(), self.etcd.take()));
        let _ = std::fs::remove_dir_all(self.path("etcd"));
    }
}

/// Generates the server's certificates, keys and accounts.
fn make_files(directory: &Path) {
    let write = |name: &str, text: String| {
        std::fs::write(directory.join(name), text).expect("a file can be made");
    };
    let key = KeyPair::generate().expect("a key can be made");
    let mut authority = CertificateParams::new(Vec::new()).expect("parameters");
    authority.distinguished_name.push(rcgen::DnType::CommonName, "test CA");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let ca = authority.self_signed(&key).expect("a certificate can be made");
    let issuer = Issuer::from_params(&authority, &key);
    let server_key = KeyPair::generate().expect("a key can be made");
    let names = vec!["127.0.0.1".to_owned(), "localhost".to_owned()];
    let server = CertificateParams::new(names).expect("parameters");
    let server = server.signed_by(&server_key, &issuer).expect("a certificate can be made");
    write("tokens.csv", format!("token-{ADMIN},{ADMIN},{ADMIN},system:masters\n"));
    write("ca.pem", ca.pem());
    write("server.pem", server.pem());
    write("server.key", server_key.serialize_pem());
    let accounts = KeyPair::generate().expect("a key can be made");
    write("accounts.key", accounts.serialize_pem());
    write("accounts.pub", accounts.public_key_pem());
}
