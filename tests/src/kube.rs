//! Runs a real Kubernetes API server and etcd for each test. Nothing is mocked.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ::kube::Client;
use ::kube::config::{KubeConfigOptions, Kubeconfig};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use serde_json::{Value, json};

use crate::logs::ServerLog;
use crate::peers;
use crate::ports::Port;
use crate::process::Process;
use crate::wait::until_with_timeout;

/// A server starts in seconds, but both cores may be busy.
const START_DEADLINE: Duration = Duration::from_secs(90);

/// An API server with its own etcd, both on loopback.
pub struct KubeServer {
    directory: PathBuf,
    port: Port,
    etcd_ports: [Port; 2],
    etcd: Option<Process>,
    server: Option<Process>,
    controllers: Option<Process>,
    client: Option<Client>,
    arguments: Vec<String>,
}

/// Returns the command for a program that [`peers::prepare`] has found.
fn command(name: &'static str) -> Command {
    let mut command = peers::command(name).unwrap_or_else(|why| panic!("{why}"));
    // Collecting garbage only near a limit saves a third of the CPU time of a start.
    command.env("GOGC", "off").env("GOMEMLIMIT", "600MiB");
    command
}

/// Name of the user with full permissions.
const ADMIN: &str = "admin";

impl KubeServer {
    /// Starts a server with its files in `directory`, and waits until it is ready and the system
    /// namespaces exist.
    ///
    /// If the programs are unavailable, reports the test as skipped and returns `None`, or panics
    /// if skipping is not allowed.
    pub async fn start(test: &str, directory: &Path) -> Option<Self> {
        Self::start_with(test, directory, &[]).await
    }

    /// Like `start`, with additional API server flags.
    pub async fn start_with(test: &str, directory: &Path, flags: &[&str]) -> Option<Self> {
        let found = tokio::task::spawn_blocking(peers::prepare).await.expect("it does not panic");
        if let Err(why) = found {
            crate::skip::skip(test, &why);
            return None;
        }
        std::fs::create_dir_all(directory).expect("a directory can be made");
        make_files(directory);
        let mut server = Self {
            directory: directory.to_owned(),
            port: Port::reserve(),
            etcd_ports: [Port::reserve(), Port::reserve()],
            etcd: None,
            server: None,
            controllers: None,
            client: None,
            arguments: flags.iter().map(|flag| (*flag).to_owned()).collect(),
        };
        server.add_account(ADMIN, "system:masters");
        server.start_etcd();
        server.start_server().await;
        Some(server)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn add_account(&self, name: &str, group: &str) {
        let path = self.path("tokens.csv");
        let mut text = std::fs::read_to_string(&path).unwrap_or_default();
        text.push_str(&format!("token-{name},{name},{name},\"{group}\"\n"));
        std::fs::write(path, text).expect("a file can be made");
    }

    fn start_etcd(&mut self) {
        let [client, peer] = [0, 1].map(|at| format!("http://{}", self.etcd_ports[at].address()));
        let mut command = command("etcd");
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

    /// Starts the API server and waits until it is ready. Panics if it exits.
    pub async fn start_server(&mut self) {
        let file = |name: &str| self.path(name).display().to_string();
        let mut command = command("kube-apiserver");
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
        let mut process = Process::start("kube-apiserver", &mut command, &self.path("server.log"));
        let client = self.client_of(ADMIN).await;
        let ready = until_with_timeout(START_DEADLINE, "the API server is ready", async || {
            if let Some(status) = process.exit_status() {
                panic!(
                    "it ended with {status}: {}",
                    ServerLog::at(&self.path("server.log")).tail()
                );
            }
            let ready = http::Request::get("/readyz").body(Vec::new()).expect("a request");
            client.request_text(ready).await.ok()?;
            let system = http::Request::get("/api/v1/namespaces/kube-system");
            client.request_text(system.body(Vec::new()).expect("a request")).await.ok()
        });
        ready.await;
        self.client = Some(client);
        self.server = Some(process);
    }

    /// Starts the controller manager, which completes namespace deletion, garbage-collects
    /// dependents, binds PVCs to volumes, fills in ServiceAccount token Secrets, and tracks quotas
    /// and Service CIDRs.
    pub fn start_controllers(&mut self) {
        let mut command = command("kube-controller-manager");
        command.args([
            format!("--kubeconfig={}", self.kubeconfig(ADMIN).display()),
            "--leader-elect=false".to_owned(),
            "--secure-port=0".to_owned(),
            "--controllers=namespace-controller,garbage-collector-controller,\
             persistentvolume-binder-controller,persistentvolume-protection-controller,\
             persistentvolumeclaim-protection-controller,serviceaccount-token-controller,\
             resourcequota-controller,service-cidr-controller"
                .to_owned(),
            format!("--service-account-private-key-file={}", self.path("accounts.key").display()),
            // The default interval for binding PVCs is 15 seconds.
            "--pvclaimbinder-sync-period=1s".to_owned(),
        ]);
        let log = self.path("controllers.log");
        self.controllers = Some(Process::start("controllers", &mut command, &log));
    }

    /// Kills the API server with SIGKILL and leaves etcd running. Panics if the server is not
    /// running.
    pub fn kill_server(&mut self) {
        self.server.take().expect("the server runs").kill();
    }

    /// Writes a kubeconfig for an account and returns its path.
    pub fn kubeconfig(&self, account: &str) -> PathBuf {
        self.kubeconfig_with(account, &format!("token-{account}"))
    }

    /// Writes a kubeconfig for a bearer token and returns its path.
    pub fn kubeconfig_with(&self, account: &str, token: &str) -> PathBuf {
        let path = self.path(&format!("{account}.kubeconfig"));
        let text = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {
                "server": format!("https://{}", self.port.address()),
                "certificate-authority": self.path("ca.pem"),
            }}],
            "users": [{"name": account, "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": account}}],
        });
        std::fs::write(&path, text.to_string()).expect("a file can be made");
        path
    }

    async fn client_of(&self, account: &str) -> Client {
        self.client_with(&self.kubeconfig(account)).await
    }

    /// Creates a client, without retries, from a kubeconfig.
    pub async fn client_with(&self, kubeconfig: &Path) -> Client {
        let file = Kubeconfig::read_from(kubeconfig).expect("it is a kubeconfig");
        let options = KubeConfigOptions::default();
        let mut config = ::kube::Config::from_custom_kubeconfig(file, &options)
            .await
            .expect("it is a kubeconfig");
        config.default_retry = false;
        Client::try_from(config).expect("a client can be made")
    }

    /// Returns the directory that holds the server's files.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub(crate) fn client(&self) -> &Client {
        self.client.as_ref().expect("the server was started")
    }

    /// Sends a request as the admin. Returns the status code and message as an error if the status
    /// is not 2xx. Panics if the server does not respond.
    pub async fn request(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, (u16, String)> {
        let content = match (method, body) {
            ("PATCH", _) => "application/apply-patch+yaml",
            _ => "application/json",
        };
        let bytes = body.map(|body| body.to_string().into_bytes()).unwrap_or_default();
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", content)
            .body(bytes)
            .expect("a request");
        match self.client().request_text(request).await {
            Ok(text) => Ok(serde_json::from_str(&text).unwrap_or(Value::String(text))),
            Err(::kube::Error::Api(status)) => Err((status.code, status.message)),
            Err(error) => panic!("{method} {path}: {error}"),
        }
    }

    /// Reads an object. Panics if it does not exist.
    pub async fn get(&self, path: &str) -> Value {
        self.request("GET", path, None)
            .await
            .unwrap_or_else(|error| panic!("GET {path}: {error:?}"))
    }

    /// Returns whether an object exists.
    pub async fn has(&self, path: &str) -> bool {
        self.request("GET", path, None).await.is_ok()
    }

    /// Creates an object in a collection. Panics if the server rejects it.
    pub async fn create(&self, collection: &str, object: &Value) -> Value {
        self.request("POST", collection, Some(object))
            .await
            .unwrap_or_else(|error| panic!("POST {collection}: {error:?}"))
    }

    /// Updates an object with server-side apply, using the tests' field manager. Panics if the
    /// server rejects it.
    pub async fn apply(&self, path: &str, object: &Value) -> Value {
        let path = format!("{path}?fieldManager=tests&force=true");
        self.request("PATCH", &path, Some(object))
            .await
            .unwrap_or_else(|error| panic!("PATCH {path}: {error:?}"))
    }

    /// Deletes an object. Panics if the server rejects the request.
    pub async fn delete(&self, path: &str) {
        self.request("DELETE", path, None)
            .await
            .unwrap_or_else(|error| panic!("{path}: {error:?}"));
    }

    /// Returns the UID of the `kube-system` namespace.
    pub async fn uid(&self) -> String {
        let found = self.get("/api/v1/namespaces/kube-system").await;
        found["metadata"]["uid"].as_str().expect("a uid").to_owned()
    }

    /// Returns the number of requests with `verb` that the server has handled, according to its
    /// metrics.
    pub async fn requests(&self, verb: &str, agent_only: bool) -> u64 {
        let request = http::Request::get("/metrics").body(Vec::new()).expect("a request");
        let text = self.client().request_text(request).await.expect("metrics");
        let wanted = format!("verb=\"{verb}\"");
        text.lines()
            .filter(|line| line.starts_with("apiserver_request_total{") && line.contains(&wanted))
            .filter(|line| !agent_only || !line.contains("resource=\"leases\""))
            .filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok())
            .map(|number| {
                #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // a count
                {
                    number as u64
                }
            })
            .sum()
    }
}

impl Drop for KubeServer {
    /// Deletes etcd's data, even if the test keeps the directory. etcd preallocates 128 MB, which
    /// would exhaust memory over a whole test run on tmpfs.
    fn drop(&mut self) {
        drop((self.controllers.take(), self.server.take(), self.etcd.take()));
        // The test may have removed the directory already.
        let _ = std::fs::remove_dir_all(self.path("etcd"));
    }
}

/// Generates the server's certificates and keys.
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
    write("ca.pem", ca.pem());
    write("server.pem", server.pem());
    write("server.key", server_key.serialize_pem());
    let accounts = KeyPair::generate().expect("a key can be made");
    write("accounts.key", accounts.serialize_pem());
    write("accounts.pub", accounts.public_key_pem());
}
