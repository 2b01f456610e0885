//! A simulated NeuVector installation on a real API server.
//!
//! It consists of the Helm chart's objects and a reconcile loop that plays the controller manager
//! and kubelet for the Deployment. One fake NeuVector controller, from the `neuvector-mock` package,
//! has a replica for each pod.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use neuvector_mock::{Controller, ControllerOptions, Fault, Identity, InitialState, Keys};
use serde_json::{Map, Value, json};
use tokio::sync::{RwLock, RwLockReadGuard};
use tokio_util::task::AbortOnDropHandle;

use crate::KubeServer;
use crate::wait::until_true;

/// API path of the Secrets in NeuVector's namespace.
pub const SECRETS: &str = "/api/v1/namespaces/neuvector/secrets";
/// API path of the store Secret.
pub const STORE_SECRET: &str = "/api/v1/namespaces/neuvector/secrets/neuvector-store-secret";
/// API path of NeuVector's custom resources.
pub const RULES: &str = "/apis/neuvector.com/v1/nvclustersecurityrules";
/// API path of their CRD.
pub const DEFINITION: &str =
    "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/nvclustersecurityrules.neuvector.com";
/// The password of `admin` in a new installation.
pub const BOOTSTRAP: &str = "First-Light-7";
const PODS: &str = "/api/v1/namespaces/neuvector/pods";
const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/neuvector/deployments/neuvector-controller-pod";
const NAME: &str = "neuvector-controller-pod";

/// Configuration for the next start of the controllers.
pub struct ControllerStartConfig {
    /// Initial state, used once. If `None`, the controllers start from their volume, or empty.
    pub state: Option<InitialState>,
    /// Directory that holds the volume's files.
    pub volume: Option<PathBuf>,
    /// NeuVector version, such as `v5.6.0`.
    pub version: String,
    /// Whether the pods fail to become ready.
    pub fails: bool,
    /// Faults to inject, used once.
    pub faults: Vec<Fault>,
    /// The certificate that new pods load.
    pub identity: Identity,
    /// Time for which the last pod is ready but does not listen yet.
    pub last_replica_delay: Duration,
}

struct NeuVectorDeploymentSimulator {
    server: Arc<KubeServer>,
    next: Mutex<ControllerStartConfig>,
    controller: RwLock<Option<Controller>>,
    starts: AtomicUsize,
}

/// A simulated installation that runs until it is dropped.
pub struct NeuVector {
    /// The cluster's API server.
    pub server: Arc<KubeServer>,
    node: Arc<NeuVectorDeploymentSimulator>,
    _loop: AbortOnDropHandle<()>,
}

/// Builds a Secret for NeuVector's namespace.
pub fn secret<'e>(name: &str, entries: impl IntoIterator<Item = (String, &'e [u8])>) -> Value {
    let data: Map<_, _> = entries
        .into_iter()
        .map(|(key, bytes)| (key, BASE64_STANDARD.encode(bytes).into()))
        .collect();
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data})
}

/// Builds an `NvClusterSecurityRule` custom resource.
pub fn rule(name: &str, port: u16) -> Value {
    json!({"apiVersion": "neuvector.com/v1", "kind": "NvClusterSecurityRule", "metadata": {"name": name},
        "spec": {"ingress": [{"action": "allow", "ports": format!("tcp/{port}")}]}})
}

impl NeuVector {
    /// Installs NeuVector in a new cluster. Reports the test as skipped and returns `None` if no
    /// API server is available.
    pub async fn install(test: &str, state: InitialState) -> Option<Self> {
        let directory = tempfile::tempdir().expect("a directory can be made").keep();
        let server = Arc::new(KubeServer::start(test, &directory).await?);
        let identity = Identity::new();
        server.create("/api/v1/namespaces", &json!({"metadata": {"name": "neuvector"}})).await;
        for (name, key, text) in [
            ("neuvector-controller-secret", "ssl-cert.pem", &*identity.certificate),
            ("neuvector-bootstrap-secret", "bootstrapPassword", BOOTSTRAP),
        ] {
            server.create(SECRETS, &secret(name, [(key.to_owned(), text.as_bytes())])).await;
        }
        let patterns = json!({"metadata": {"name": "neuvector-custom-rules"}});
        server.create("/api/v1/namespaces/neuvector/configmaps", &patterns).await;
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": "nvclustersecurityrules.neuvector.com"}, "spec": {
            "group": "neuvector.com", "scope": "Cluster",
            "names": {"plural": "nvclustersecurityrules", "kind": "NvClusterSecurityRule"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}});
        server.apply(DEFINITION, &definition).await;
        until_true("the kind is served", async || server.has(RULES).await).await;
        let next = ControllerStartConfig {
            state: Some(state),
            volume: None,
            version: "v5.6.0".to_owned(),
            fails: false,
            faults: Vec::new(),
            identity,
            last_replica_delay: Duration::ZERO,
        };
        let node = Arc::new(NeuVectorDeploymentSimulator {
            server: server.clone(),
            next: Mutex::new(next),
            controller: RwLock::new(None),
            starts: AtomicUsize::new(0),
        });
        node.scale(3).await;
        let own = node.clone();
        let running = tokio::spawn(async move {
            loop {
                own.step().await;
                tokio::time::sleep(Duration::from_millis(150)).await;
            }
        });
        let installed = Self { server, node, _loop: AbortOnDropHandle::new(running) };
        installed.await_start(1).await;
        Some(installed)
    }

    /// Returns the running controller, which cannot be replaced while the guard is held. Panics if
    /// none is running.
    pub async fn controller(&self) -> RwLockReadGuard<'_, Controller> {
        RwLockReadGuard::map(self.node.controller.read().await, |runs| {
            runs.as_ref().expect("one runs")
        })
    }

    /// Changes the configuration for the next start of the controllers.
    pub fn configure_next_start(&self, change: impl FnOnce(&mut ControllerStartConfig)) {
        change(&mut self.node.start_config());
    }

    /// Returns the number of cold starts, in which no controller was already running.
    pub fn starts(&self) -> usize {
        self.node.starts.load(Ordering::SeqCst)
    }

    /// Waits until the controllers have completed `starts` cold starts and are ready.
    pub async fn await_start(&self, starts: usize) {
        until_true("the controllers are ready", async || self.starts() >= starts).await;
    }

    /// Scales the Deployment, and waits until the pods are gone or ready.
    pub async fn scale(&self, replicas: u64) {
        let starts = self.starts();
        self.node.scale(replicas).await;
        match replicas {
            0 => until_true("they have stopped", async || self.is_stopped().await).await,
            _ => self.await_start(starts + 1).await,
        }
    }

    /// Returns whether no controller is running.
    pub async fn is_stopped(&self) -> bool {
        self.node.controller.read().await.is_none()
    }

    /// Deletes all pods at once.
    pub async fn kill(&self) {
        self.node.delete_pods().await;
    }

    /// Returns the keys in the store Secret.
    pub async fn keys(&self) -> Keys {
        self.node.keys().await.unwrap_or_default()
    }

    /// Replaces the contents of the store Secret and passes the keys to the controller.
    pub async fn put_keys(&self, keys: &Keys) {
        let entries = keys.iter().map(|(number, key)| (number.to_string(), &key[..]));
        let new = secret("neuvector-store-secret", entries);
        if self.server.request("PUT", STORE_SECRET, Some(&new)).await.is_err() {
            self.server.create(SECRETS, &new).await;
        }
        self.node
            .controller
            .read()
            .await
            .iter()
            .for_each(|controller| controller.set_keys(keys.clone()));
    }

    /// Creates an API key, writes it to a file, and returns the path.
    pub async fn key_file(&self, name: &str, role: &str) -> PathBuf {
        let path = self.server.directory().join(format!("{name}.key"));
        std::fs::write(&path, self.controller().await.add_api_key(name, role) + "\n")
            .expect("a file can be made");
        path
    }

    /// Returns whether admission control is still available after a rolling restart.
    pub async fn admission_survives_restart(&self) -> bool {
        self.controller().await.restart().await;
        self.controller().await.has_all_webhooks().await
    }

    /// Returns the certificate that new pods load.
    pub fn identity(&self) -> Identity {
        self.node.start_config().identity.clone()
    }

    /// Puts a new certificate into the controllers' Secret. Running pods keep their old one.
    pub async fn renew_certificate(&self) {
        let (name, identity) = ("neuvector-controller-secret", Identity::new());
        let new = secret(name, [("ssl-cert.pem".to_owned(), identity.certificate.as_bytes())]);
        self.server.apply(&format!("{SECRETS}/{name}"), &new).await;
        self.node.start_config().identity = identity;
    }

    /// Returns the path of the admin's kubeconfig.
    pub fn admin(&self) -> PathBuf {
        self.server.kubeconfig("admin")
    }

    /// Returns a directory for the test's files.
    pub fn directory(&self) -> &Path {
        self.server.directory()
    }
}

impl NeuVectorDeploymentSimulator {
    fn start_config(&self) -> std::sync::MutexGuard<'_, ControllerStartConfig> {
        self.next.lock().expect("nobody panicked")
    }

    async fn scale(&self, replicas: u64) {
        let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": NAME},
            "spec": {"replicas": replicas,
            "selector": {"matchLabels": {"app": NAME}},
            "template": {"metadata": {"labels": {"app": NAME}}, "spec": {"containers": [{"name": NAME, "image": "any"}]}}}});
        self.server.apply(DEPLOYMENT, &deployment).await;
    }

    async fn delete_pods(&self) {
        self.server.delete(&format!("{PODS}?gracePeriodSeconds=0")).await;
    }

    async fn keys(&self) -> Option<Keys> {
        let secret = self.server.request("GET", STORE_SECRET, None).await.ok()?;
        let key = |(number, text): (&String, &Value)| {
            Some((number.parse().ok()?, BASE64_STANDARD.decode(text.as_str()?).ok()?))
        };
        Some(secret["data"].as_object()?.iter().filter_map(key).collect())
    }

    async fn set_ready(&self, ready: u64) {
        let status = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": NAME},
            "status": {"replicas": ready, "readyReplicas": ready}});
        self.server.apply(&format!("{DEPLOYMENT}/status"), &status).await;
    }

    async fn step(&self) {
        let replicas = self.server.get(DEPLOYMENT).await["spec"]["replicas"].as_u64().unwrap_or(0);
        let pods = self.server.get(PODS).await["items"].as_array().map_or(0, Vec::len);
        if pods > 0 && replicas > 0 {
            let controller = self.controller.read().await;
            if let (Some(controller), Some(keys)) = (&*controller, self.keys().await) {
                controller.set_keys(keys);
            }
            if let Some(controller) = &*controller {
                self.replace_dead_pods(controller).await;
            }
            return;
        }
        let mut controller = self.controller.write().await;
        if let Some(running) = controller.take() {
            running.stop().await;
            self.delete_pods().await;
            self.set_ready(0).await;
        }
        if replicas > 0 && !self.start_config().fails {
            *controller = Some(self.start(replicas).await);
            self.starts.fetch_add(1, Ordering::SeqCst);
        }
    }

    async fn replace_dead_pods(&self, controller: &Controller) {
        for dead in controller.take_dead_replicas() {
            let (ip, identity) = (neuvector_mock::free_ip(), self.start_config().identity.clone());
            self.create_pod(ip).await;
            self.server.delete(&format!("{PODS}/{NAME}-{dead}?gracePeriodSeconds=0")).await;
            controller.add_replica(ip, identity, Duration::from_secs(1)).await;
            self.set_pod_ready(ip).await;
        }
    }

    async fn create_pod(&self, ip: IpAddr) {
        let image = format!("neuvector/controller:{}", &self.start_config().version[1..]);
        let name = format!("{NAME}-{ip}");
        let pod = json!({"metadata": {"name": name, "labels": {"app": NAME}},
            "spec": {"nodeName": name, "containers": [{"name": NAME, "image": image}]}});
        self.server.create(PODS, &pod).await;
    }

    async fn set_pod_ready(&self, ip: IpAddr) {
        let name = format!("{NAME}-{ip}");
        let status = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
            "status": {"podIP": ip, "conditions": [{"type": "Ready", "status": "True"}]}});
        let path = format!("{PODS}/{name}/status?fieldManager=tests&force=true");
        // The pod may have been deleted already.
        let _ = self.server.request("PATCH", &path, Some(&status)).await;
    }

    async fn start(&self, replicas: u64) -> Controller {
        let (state, version, faults) = {
            let mut next = self.start_config();
            let state = next.state.take().or(next.volume.clone().map(InitialState::Volume));
            (
                state.unwrap_or(InitialState::Empty),
                next.version.clone(),
                std::mem::take(&mut next.faults),
            )
        };
        let ips: Vec<IpAddr> = (0..replicas).map(|_| neuvector_mock::free_ip()).collect();
        for ip in &ips {
            self.create_pod(*ip).await;
        }
        // Reproduce NeuVector's pitfall: a controller that finds no store Secret creates a new one.
        if self.keys().await.is_none() {
            let key: Vec<u8> = (0..32).map(|_| fastrand::u8(..)).collect();
            let entries = [("1".to_owned(), &key[..]), ("resetByNV".to_owned(), b"true")];
            let _ = self
                .server
                .request("POST", SECRETS, Some(&secret("neuvector-store-secret", entries)))
                .await;
        }
        let keys = self.keys().await.unwrap_or_default();
        let identity = self.start_config().identity.clone();
        let start = ControllerOptions {
            ip: ips[0],
            identity: identity.clone(),
            keys,
            bootstrap_password: BOOTSTRAP.to_owned(),
            version,
            state,
        };
        let controller = Controller::start(start).await;
        faults.into_iter().for_each(|fault| controller.fault(fault));
        let last_delay = self.start_config().last_replica_delay;
        for ip in &ips[1..] {
            let delay = if ips.last() == Some(ip) { last_delay } else { Duration::ZERO };
            controller.add_replica(*ip, identity.clone(), delay).await;
        }
        for ip in ips {
            self.set_pod_ready(ip).await;
        }
        self.set_ready(replicas).await;
        controller
    }
}
