//! Gives a test an empty cluster on a real Kubernetes API server and etcd. Nothing is mocked.
//!
//! A start takes seconds of CPU time, so a server is emptied and reused after its test has ended.

mod control_plane;
mod etcd;
mod pool;
pub mod proxy;
pub mod webhook;

use std::path::{Path, PathBuf};
use std::time::Duration;

use ::kube::Client;
use ::kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::{Value, json};

use crate::host::process::Process;
use crate::servers::peers;
use crate::wait::{until_true, until_with_timeout};
use control_plane::ControlPlane;

/// A start takes about five seconds of CPU time, which a busy machine may grant very slowly. A
/// server that exits fails its test at once.
const START_DEADLINE: Duration = Duration::from_secs(600);
/// Name of the user with full permissions.
const ADMIN: &str = "admin";
/// The objects that a new API server may create after it reports that it is ready.
const SYSTEM_OBJECTS: [&str; 6] = [
    "/api/v1/namespaces/default",
    "/api/v1/namespaces/default/services/kubernetes",
    "/api/v1/namespaces/kube-node-lease",
    "/api/v1/namespaces/kube-public",
    "/api/v1/namespaces/kube-system",
    "/api/v1/namespaces/kube-system/configmaps/kube-apiserver-legacy-service-account-token-tracking",
];

/// A cluster that belongs to one test until it is dropped.
pub struct KubeServer {
    directory: PathBuf,
    /// `None` only while being dropped.
    plane: Option<ControlPlane>,
    controllers: Option<Process>,
    client: Option<Client>,
}

impl KubeServer {
    /// Returns a cluster that has only the system objects, and a UID of its own. Its certificates
    /// and kubeconfigs are written to `directory`.
    ///
    /// If the programs are unavailable, reports the test as skipped and returns `None`, or panics
    /// if skipping is not allowed.
    pub async fn start(test: &str, directory: &Path) -> Option<Self> {
        Self::start_with(test, directory, &[]).await
    }

    /// Like `start`, with additional API server flags. Such a server is never shared.
    pub async fn start_with(test: &str, directory: &Path, flags: &[&str]) -> Option<Self> {
        let found = tokio::task::spawn_blocking(peers::prepare).await.expect("it does not panic");
        if let Err(reason) = found {
            crate::skip::skip(test, &reason);
            return None;
        }
        std::fs::create_dir_all(directory).expect("a directory can be made");
        while let Some(plane) = flags.is_empty().then(pool::take).flatten() {
            let mut server = Self::connect(plane, directory).await;
            if server.reset().await {
                return Some(server);
            }
            server.kill_server();
        }
        let mut server = Self::connect(ControlPlane::new(flags), directory).await;
        server.start_server().await;
        let (contents, groups) = (server.plane().etcd().save().await, server.api_groups().await);
        server.plane_mut().initial = flags.is_empty().then_some((contents, groups));
        Some(server)
    }

    /// Starts a new server for a benchmark, with all its data in `directory` and without the tests'
    /// tuning. Fails if a program is not installed.
    pub async fn start_untuned(directory: &Path, flags: &[&str]) -> Result<Self, String> {
        peers::program("etcd").and(peers::program("kube-apiserver"))?;
        let plane = ControlPlane::in_directory(directory.join("control-plane"), None, flags);
        let mut server = Self::connect(plane, directory).await;
        server.start_server().await;
        Ok(server)
    }

    async fn connect(plane: ControlPlane, directory: &Path) -> Self {
        for name in ["ca.pem", "server.pem", "server.key"] {
            std::fs::copy(plane.path(name), directory.join(name)).expect("a file can be made");
        }
        let directory = directory.to_owned();
        let mut server = Self { directory, plane: Some(plane), controllers: None, client: None };
        server.client = Some(server.client_with(&server.kubeconfig(ADMIN)).await);
        server
    }

    /// Undoes everything that an earlier test did. Returns false if the server cannot be reused.
    async fn reset(&mut self) -> bool {
        let (etcd, initial) = (self.plane().etcd(), self.plane_mut().initial.take());
        let (mut contents, groups) = initial.expect("only reusable servers are in the pool");
        if !etcd.restore(&mut contents).await {
            return false;
        }
        // This namespace identifies the cluster. The API server may create it again first.
        etcd.delete("/registry/namespaces/kube-system").await;
        let system = json!({"metadata": {"name": "kube-system"}});
        let created = self.request("POST", "/api/v1/namespaces", Some(&system)).await;
        assert!(matches!(created, Ok(_) | Err((409, _))), "{created:?}");
        until_true("the custom API groups are gone", async || self.api_groups().await == groups)
            .await;
        self.plane_mut().initial = Some((contents, groups));
        true
    }

    /// Returns the names of the API groups in both discovery formats, which change independently.
    pub async fn api_groups(&self) -> Vec<Value> {
        let mut names = Vec::new();
        for (format, list, name) in [
            ("", "groups", "/name"),
            (";g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList", "items", "/metadata/name"),
        ] {
            let request =
                http::Request::get("/apis").header("accept", format!("application/json{format}"));
            let request = request.body(Vec::new()).expect("a request");
            let found: Value = self.client().request(request).await.expect("discovery works");
            let groups = found[list].as_array().expect("a list of groups");
            names.extend(groups.iter().filter_map(|group| group.pointer(name).cloned()));
        }
        names
    }

    fn plane(&self) -> &ControlPlane {
        self.plane.as_ref().expect("it is not dropped")
    }

    fn plane_mut(&mut self) -> &mut ControlPlane {
        self.plane.as_mut().expect("it is not dropped")
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Starts the API server and waits until it is ready. Panics if it exits.
    pub async fn start_server(&mut self) {
        self.plane_mut().start_server();
        let client = self.client().clone();
        let ready = until_with_timeout(START_DEADLINE, "the API server is ready", async || {
            self.plane_mut().require_running();
            for path in ["/readyz"].into_iter().chain(SYSTEM_OBJECTS) {
                let request = http::Request::get(path).body(Vec::new()).expect("a request");
                client.request_text(request).await.ok()?;
            }
            Some(())
        });
        ready.await;
    }

    /// Starts the controller manager, which completes namespace deletion, garbage-collects
    /// dependents, binds PVCs to volumes, fills in ServiceAccount token Secrets, and tracks quotas
    /// and Service CIDRs.
    pub fn start_controllers(&mut self) {
        self.start_controllers_with(&[]);
    }

    /// Starts the controller manager with further controllers.
    pub fn start_controllers_with(&mut self, more: &[&str]) {
        let key = self.plane().path("accounts.key");
        let mut command = self.plane().command("kube-controller-manager");
        command.args([
            format!("--kubeconfig={}", self.kubeconfig(ADMIN).display()),
            "--leader-elect=false".to_owned(),
            "--secure-port=0".to_owned(),
            "--controllers=namespace-controller,garbage-collector-controller,\
             persistentvolume-binder-controller,persistentvolume-protection-controller,\
             persistentvolumeclaim-protection-controller,serviceaccount-token-controller,\
             resourcequota-controller,service-cidr-controller"
                .to_owned()
                + &more.iter().flat_map(|name| [",", name]).collect::<String>(),
            format!("--service-account-private-key-file={}", key.display()),
            // The default interval for binding PVCs is 15 seconds.
            "--pvclaimbinder-sync-period=1s".to_owned(),
            // This serves only the StorageClasses whose provisioner is `kubernetes.io/host-path`.
            "--enable-hostpath-provisioner".to_owned(),
        ]);
        let log = self.path("controllers.log");
        self.controllers = Some(Process::start("controllers", &mut command, &log));
    }

    /// Kills the API server with SIGKILL and leaves etcd running. Panics if the server is not
    /// running.
    pub fn kill_server(&mut self) {
        self.plane_mut().kill_server();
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
                "server": format!("https://{}", self.plane().address()),
                "certificate-authority": self.path("ca.pem"),
            }}],
            "users": [{"name": account, "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": account}}],
        });
        std::fs::write(&path, text.to_string()).expect("a file can be made");
        path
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

    /// Returns the number of list requests that the server has handled, according to its metrics.
    /// Resources that the server lists periodically are not counted.
    pub async fn lists(&self) -> u64 {
        const OWN: [&str; 2] = ["resource=\"leases\"", "resource=\"services\""];
        self.requests(|it| it.contains("verb=\"LIST\"") && !OWN.iter().any(|own| it.contains(own)))
            .await
    }

    /// Returns the number of handled requests whose labels, as in `verb="GET"`, `is_counted` accepts.
    pub async fn requests(&self, is_counted: impl Fn(&str) -> bool) -> u64 {
        let request = http::Request::get("/metrics").body(Vec::new()).expect("a request");
        let text = self.client().request_text(request).await.expect("metrics");
        text.lines()
            .filter(|line| line.starts_with("apiserver_request_total{") && is_counted(line))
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
    fn drop(&mut self) {
        drop(self.controllers.take());
        if let Some(plane) = self.plane.take().filter(ControlPlane::is_reusable) {
            pool::give_back(plane);
        }
    }
}
