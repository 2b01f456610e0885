//! Runs a kube-apiserver with its own etcd. The binaries are located in the same way as for the
//! tests.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use kube::config::{KubeConfigOptions, Kubeconfig};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use serde_json::json;
use tokio::runtime::Runtime;

use crate::ports;
use crate::process;

const READY_DEADLINE: Duration = Duration::from_secs(90);

/// Returns the path of a binary that `tests/peers/install kubernetes` installs.
pub(super) fn find_binary(name: &str) -> Result<PathBuf> {
    let find = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/peers/find");
    let found = process::run(Command::new(find).arg(name))?;
    let text = String::from_utf8(found.stdout)?;
    Ok(PathBuf::from(text.trim()))
}

/// Returns a command that runs the binary until its standard input is closed.
fn command(name: &str) -> Result<Command> {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/peers/run"));
    command.arg(find_binary(name)?);
    Ok(command)
}

/// A running Kubernetes control plane without nodes or controllers.
pub(super) struct BenchApiServer {
    kubeconfig: PathBuf,
    runtime: Runtime,
    client: kube::Client,
    _server: process::ServerProcess,
    _etcd: process::ServerProcess,
}

impl BenchApiServer {
    /// Starts the API server and etcd with their files in `directory`.
    pub(super) fn start(directory: &Path) -> Result<Self> {
        std::fs::create_dir_all(directory)?;
        let [port, client_port, peer_port] = ports::free()?;
        make_files(directory, port)?;
        let [clients, members] =
            [client_port, peer_port].map(|port| format!("http://127.0.0.1:{port}"));
        let mut etcd = command("etcd")?;
        etcd.arg("--data-dir").arg(directory.join("etcd")).args([
            "--name=benches".to_owned(),
            "--log-level=warn".to_owned(),
            "--unsafe-no-fsync".to_owned(),
            format!("--listen-client-urls={clients}"),
            format!("--advertise-client-urls={clients}"),
            format!("--listen-peer-urls={members}"),
            format!("--initial-advertise-peer-urls={members}"),
            format!("--initial-cluster=benches={members}"),
        ]);
        let etcd = process::ServerProcess::start("etcd", &mut etcd, &directory.join("etcd.log"))?;
        let file = |name: &str| directory.join(name).display().to_string();
        let mut command = command("kube-apiserver")?;
        command.args([
            format!("--etcd-servers=http://127.0.0.1:{client_port}"),
            format!("--secure-port={port}"),
            "--bind-address=127.0.0.1".to_owned(),
            "--advertise-address=127.0.0.1".to_owned(),
            "--endpoint-reconciler-type=none".to_owned(),
            format!("--token-auth-file={}", file("tokens.csv")),
            "--authorization-mode=RBAC".to_owned(),
            format!("--service-account-key-file={}", file("accounts.pub")),
            format!("--service-account-signing-key-file={}", file("accounts.key")),
            "--service-account-issuer=https://kubernetes.default.svc".to_owned(),
            "--service-cluster-ip-range=127.96.0.0/16".to_owned(),
            format!("--tls-cert-file={}", file("server.pem")),
            format!("--tls-private-key-file={}", file("server.key")),
            format!("--cert-dir={}", file("certificates")),
            "--disable-admission-plugins=ServiceAccount".to_owned(),
            "--delete-collection-workers=8".to_owned(),
        ]);
        let log = directory.join("server.log");
        let mut server = process::ServerProcess::start("kube-apiserver", &mut command, &log)?;
        let runtime = Runtime::new()?;
        let kubeconfig = directory.join("kubeconfig");
        let client = runtime.block_on(client(&kubeconfig))?;
        process::until("the API server", READY_DEADLINE, || {
            server.require_alive()?;
            let system = http::Request::get("/api/v1/namespaces/kube-system").body(Vec::new())?;
            Ok(runtime.block_on(client.request_text(system)).ok())
        })?;
        Ok(Self { kubeconfig, runtime, client, _server: server, _etcd: etcd })
    }

    /// Returns the path of an admin kubeconfig.
    pub(super) fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    pub(super) const fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Returns an in-process kube-rs client, the library that strongroom uses.
    pub(super) const fn client(&self) -> &kube::Client {
        &self.client
    }

    /// Returns the number of list requests served, excluding the server's own lists of leases and
    /// of services, whose addresses it checks every three minutes.
    pub(super) fn lists(&self) -> Result<u64> {
        let metrics = http::Request::get("/metrics").body(Vec::new())?;
        let text = self.runtime.block_on(self.client.request_text(metrics))?;
        let is_list = |line: &&str| {
            line.starts_with("apiserver_request_total{")
                && line.contains("verb=\"LIST\"")
                && !line.contains("resource=\"leases\"")
                && !line.contains("resource=\"services\"")
        };
        let count = |line: &str| line.rsplit_once(' ')?.1.parse::<u64>().ok();
        Ok(text.lines().filter(is_list).filter_map(count).sum())
    }
}

async fn client(kubeconfig: &Path) -> Result<kube::Client> {
    let file = Kubeconfig::read_from(kubeconfig)?;
    let config = kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?;
    Ok(kube::Client::try_from(config)?)
}

fn make_files(directory: &Path, port: u16) -> Result<()> {
    let write = |name: &str, text: &str| {
        let path = directory.join(name);
        std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
    };
    let key = KeyPair::generate()?;
    let mut authority = CertificateParams::new(Vec::new())?;
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    write("ca.pem", &authority.self_signed(&key)?.pem())?;
    let server_key = KeyPair::generate()?;
    let server = CertificateParams::new(vec!["127.0.0.1".to_owned()])?;
    let server = server.signed_by(&server_key, &Issuer::from_params(&authority, &key))?;
    write("server.pem", &server.pem())?;
    write("server.key", &server_key.serialize_pem())?;
    let accounts = KeyPair::generate()?;
    write("accounts.key", &accounts.serialize_pem())?;
    write("accounts.pub", &accounts.public_key_pem())?;
    write("tokens.csv", "token-admin,admin,admin,\"system:masters\"\n")?;
    let kubeconfig = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "benches",
        "clusters": [{"name": "benches", "cluster": {
            "server": format!("https://127.0.0.1:{port}"),
            "certificate-authority": directory.join("ca.pem"),
        }}],
        "users": [{"name": "admin", "user": {"token": "token-admin"}}],
        "contexts": [{"name": "benches", "context": {"cluster": "benches", "user": "admin"}}],
    });
    write("kubeconfig", &kubeconfig.to_string())
}
