//! Runs real Vault servers with Raft storage on loopback.
//!
//! Submodules provide a proxy for each node that can delay or cut snapshot downloads, synthetic
//! snapshots that no server here could produce, and a stub server that serves them.

pub mod proxy;
pub mod stub;
pub mod synthetic;

use std::path::{Path, PathBuf};

use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio_util::task::AbortOnDropHandle;

use crate::host::ports::Port;
use crate::host::process::Process;
use crate::servers::{http_helpers, peers};
use crate::wait::{until, until_true};
use proxy::VaultInterceptor;

/// The tested Vault versions, newest first.
pub const VERSIONS: [&str; 3] = ["2.0.1", "1.21.4", "1.19.0"];
/// The policy from KubeVault's documentation, which allows taking snapshots but not restoring them.
pub const SAMPLE_POLICY: &str = r#"path "sys/storage/raft/snapshot" { capabilities = ["read"] }
path "sys/storage/raft/snapshot-force" { capabilities = ["read"] }"#;

/// Configuration of a test Vault cluster.
#[derive(Clone, Default)]
pub struct VaultClusterOptions {
    /// The Vault version, or `None` for the newest.
    pub version: Option<&'static str>,
    /// Whether to run the `bao` in `PATH` instead of Vault.
    pub is_openbao: bool,
    /// Number of nodes. At least one is started.
    pub nodes: usize,
    /// Whether to use TLS, with a certificate for `vault.test` and 127.0.0.1.
    pub has_tls: bool,
    /// Whether the nodes join each other automatically with `retry_join`.
    pub retries_join: bool,
    /// A storage stanza to use instead of Raft.
    pub storage: Option<String>,
    /// Additional configuration for each node.
    pub more: String,
}

struct VaultTestNode {
    /// Ports of the API listener, the cluster listener and the proxy.
    ports: [Port; 3],
    process: Option<Process>,
    _front: Option<AbortOnDropHandle<()>>,
}

/// A running Vault cluster.
pub struct Vault {
    nodes: Vec<VaultTestNode>,
    directory: TempDir,
    program: PathBuf,
    plan: VaultClusterOptions,
    client: reqwest::Client,
    /// Intercepts snapshot downloads.
    pub tap: VaultInterceptor,
    /// The unseal keys, in hex.
    pub keys: Vec<String>,
    /// The recovery keys of a Vault with auto-unseal, in hex.
    pub recovery_keys: Vec<String>,
    /// The root token.
    pub root: String,
    /// Additional settings of the listener, for the nodes that start from now on.
    pub listener_settings: String,
}

impl Vault {
    /// Starts the nodes without initializing them. Reports the test as skipped and returns `None`
    /// if Vault is unavailable.
    pub async fn empty(test: &str, plan: VaultClusterOptions) -> Option<Self> {
        let program = match plan.is_openbao {
            true => crate::skip::programs(&["bao"])
                .map(|()| "bao".into())
                .map_err(|_| "bao is not in PATH".to_owned()),
            false => peers::server("vault", plan.version.unwrap_or(VERSIONS[0])),
        };
        let program = program.inspect_err(|reason| crate::skip::skip(test, reason)).ok()?;
        let (directory, tap) =
            (tempfile::tempdir().expect("a directory can be made"), VaultInterceptor::default());
        let ca = plan.has_tls.then(|| certify(directory.path()));
        let mut nodes = Vec::new();
        for _ in 0..plan.nodes.max(1) {
            let ports = [(); 3].map(|()| Port::reserve());
            let front =
                if plan.has_tls { None } else { Some(tap.serve(&ports[2], &ports[0]).await) };
            nodes.push(VaultTestNode { ports, process: None, _front: front });
        }
        let (client, keys, root) = (http_helpers::client(ca.as_deref()), Vec::new(), String::new());
        let recovery_keys = Vec::new();
        let mut vault = Self {
            nodes,
            directory,
            program,
            plan,
            client,
            tap,
            keys,
            recovery_keys,
            root,
            listener_settings: String::new(),
        };
        for node in 0..vault.nodes.len() {
            vault.start_node(node).await;
        }
        Some(vault)
    }

    /// Starts an initialized, unsealed cluster with a threshold of 3 of 5 keys, KV version 2 at
    /// `secret/`, and KV version 1 at `legacy/`.
    pub async fn start(test: &str, plan: VaultClusterOptions) -> Option<Self> {
        let mut vault = Self::empty(test, plan).await?;
        vault.initialize(5, 3).await;
        vault
            .call("POST", "sys/mounts/secret", json!({"type": "kv", "options": {"version": "2"}}))
            .await;
        vault.call("POST", "sys/mounts/legacy", json!({"type": "kv"})).await;
        vault.put("secret/first", json!({"is": "there"})).await;
        Some(vault)
    }

    /// Initializes the first node, joins the others to it, and unseals all of them.
    pub async fn initialize(&mut self, shares: u8, threshold: u8) {
        let counts = match self.plan.more.contains("seal ") {
            true => json!({"recovery_shares": 1, "recovery_threshold": 1}),
            false => json!({"secret_shares": shares, "secret_threshold": threshold}),
        };
        let (status, made) =
            self.request(0, "POST", "sys/init", "", &counts).await.expect("it answers");
        assert_eq!(status, 200, "{made}");
        self.keys = serde_json::from_value(made["keys"].clone()).unwrap_or_default();
        self.recovery_keys =
            serde_json::from_value(made["recovery_keys"].clone()).unwrap_or_default();
        made["root_token"].as_str().expect("a root token").clone_into(&mut self.root);
        self.unseal(0).await;
        for node in 1..self.nodes.len() {
            let ca = std::fs::read_to_string(self.path("ca.pem")).unwrap_or_default();
            let join = json!({"leader_api_addr": self.address(0), "leader_ca_cert": ca});
            until_true("the node joins", async || {
                self.request(node, "POST", "sys/storage/raft/join", "", &join)
                    .await
                    .is_some_and(|(status, _)| status == 200)
            })
            .await;
            self.unseal(node).await;
        }
        self.leader().await;
    }

    /// Waits until all nodes are voters, so that a quorum needs more than the first node.
    pub async fn wait_for_all_voters(&self) {
        until_true("all nodes vote", async || {
            let found = self.call("GET", "sys/storage/raft/configuration", Value::Null).await;
            let servers =
                found["data"]["config"]["servers"].as_array().cloned().unwrap_or_default();
            servers.iter().filter(|server| server["voter"] == true).count() == self.nodes.len()
        })
        .await;
    }

    /// Starts a node with its existing storage.
    pub async fn start_node(&mut self, node: usize) {
        let (data_dir, [own, cluster, _]) =
            (self.path(&format!("node-{node}")), &self.nodes[node].ports);
        std::fs::create_dir_all(&data_dir).expect("a directory can be made");
        let others = (0..self.nodes.len()).filter(|_| self.plan.retries_join);
        let join =
            |other| format!("retry_join {{ leader_api_addr = {:?} }}\n", self.address(other));
        let join: String = others.map(join).collect();
        let raft = format!(
            "storage \"raft\" {{\npath = {data_dir:?}\nnode_id = \"n{}\"\nperformance_multiplier = 2\n{join}}}",
            own.number()
        );
        let tls = match self.plan.has_tls {
            true => format!(
                "tls_cert_file = {:?}\ntls_key_file = {:?}",
                self.path("cert.pem"),
                self.path("key.pem")
            ),
            false => "tls_disable = true".to_owned(),
        };
        let config = format!(
            "disable_mlock = true\napi_addr = {:?}\ncluster_addr = \"https://{cluster}\"\n{}\n{}\n\
             listener \"tcp\" {{\naddress = \"{}\"\ncluster_address = \"{cluster}\"\n{tls}\n{}\n}}\n",
            self.address(node),
            self.plan.storage.as_ref().unwrap_or(&raft),
            self.plan.more,
            own.address(),
            self.listener_settings,
            cluster = cluster.address(),
        );
        let file = self.file(&format!("node-{node}.hcl"), &config);
        let mut command = peers::tied_to_stdin(&self.program);
        command.args(["server", "-config"]).arg(file).env("GOMAXPROCS", "2");
        command.env("AWS_EC2_METADATA_DISABLED", "true");
        // Vault deadlocks if it stops autopilot, for a restore or a step-down, while autopilot is
        // updating its state. Without autopilot, a node votes as soon as it has joined.
        command.env("VAULT_RAFT_AUTOPILOT_DISABLE", "true");
        self.nodes[node].process =
            Some(Process::start("vault", &mut command, &self.path(&format!("node-{node}.log"))));
        until("Vault answers", async || self.seal_status(node).await).await;
    }

    /// Returns the URL at which clients and peers reach a node.
    pub fn address(&self, node: usize) -> String {
        match (self.plan.has_tls, &self.nodes[node].ports) {
            (true, [own, ..]) => format!("https://{}", own.address()),
            (false, [.., front]) => format!("http://{}", front.address()),
        }
    }

    /// Returns the URLs of all nodes.
    pub fn addresses(&self) -> Vec<String> {
        (0..self.nodes.len()).map(|node| self.address(node)).collect()
    }

    /// Returns the path of a file in the cluster's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes a file in the cluster's directory and returns its path.
    pub fn file(&self, name: &str, text: &str) -> PathBuf {
        std::fs::write(self.path(name), text).expect("a file can be made");
        self.path(name)
    }

    /// Writes `init.json` with the current keys.
    pub fn keys_file(&self) -> PathBuf {
        self.file(
            "init.json",
            &json!({"unseal_keys_hex": self.keys, "root_token": self.root}).to_string(),
        )
    }

    /// Builds a `vault` CLI command that calls the leader with the root token.
    pub async fn command(&self, arguments: &[&str]) -> std::process::Command {
        let mut command = std::process::Command::new(&self.program);
        command
            .args(arguments)
            .env("VAULT_ADDR", self.address(self.leader().await))
            .env("VAULT_TOKEN", &self.root);
        command
    }

    /// Sends a request directly to one node, bypassing its proxy.
    pub async fn request(
        &self,
        node: usize,
        method: &str,
        path: &str,
        token: &str,
        body: &Value,
    ) -> Option<(u16, Value)> {
        let own = &self.nodes[node].ports[0];
        let scheme = if self.plan.has_tls { "https" } else { "http" };
        let url = format!("{scheme}://{}/v1/{path}", own.address());
        let request = self.client.request(method.parse().ok()?, url).header("x-vault-token", token);
        let seconds = if path == "sys/init" { 80 } else { 15 };
        http_helpers::request_json(
            if body.is_null() { request } else { request.body(body.to_string()) },
            seconds,
        )
        .await
    }

    /// Returns a node's `sys/seal-status` response.
    pub async fn seal_status(&self, node: usize) -> Option<Value> {
        self.request(node, "GET", "sys/seal-status", "", &Value::Null)
            .await
            .map(|(_, standing)| standing)
    }

    /// Submits each of these unseal keys to a node once.
    pub async fn submit_unseal_keys(&self, node: usize, keys: &[String]) {
        for key in keys {
            self.request(node, "POST", "sys/unseal", "", &json!({"key": key})).await;
        }
    }

    /// Submits unseal keys until the node is unsealed.
    pub async fn unseal(&self, node: usize) {
        until_true("the node is unsealed", async || {
            let standing = self.seal_status(node).await.unwrap_or_default();
            if standing["sealed"] == true {
                let threshold = usize::try_from(standing["t"].as_u64().unwrap_or(0)).unwrap_or(0);
                self.submit_unseal_keys(node, &self.keys[..threshold.min(self.keys.len())]).await;
            }
            standing["sealed"] == false
        })
        .await;
    }

    /// Returns whether a node reports that it is the active node.
    pub async fn is_active(&self, node: usize) -> bool {
        let health = self.request(node, "GET", "sys/health", "", &Value::Null).await;
        health.is_some_and(|(status, _)| status == 200)
    }

    /// Waits for an active node other than `not`, and returns it.
    pub async fn leader_except(&self, not: Option<usize>) -> usize {
        until("a node leads", async || {
            for node in (0..self.nodes.len()).filter(|node| Some(*node) != not) {
                if self.is_active(node).await {
                    return Some(node);
                }
            }
            None
        })
        .await
    }

    /// Waits for an active node and returns it.
    pub async fn leader(&self) -> usize {
        self.leader_except(None).await
    }

    /// Sends a request to the leader with the root token, and retries until it succeeds or
    /// returns 404.
    pub async fn call(&self, method: &str, path: &str, body: Value) -> Value {
        until(&format!("{method} {path} is done"), async || {
            let (status, answer) =
                self.request(self.leader().await, method, path, &self.root, &body).await?;
            (status < 300 || status == 404).then_some(answer)
        })
        .await
    }

    /// Writes a secret. All mounts except `legacy/` use KV version 2.
    pub async fn put(&self, path: &str, data: Value) {
        match path.split_once('/') {
            Some((mount, rest)) if mount != "legacy" => {
                self.call("POST", &format!("{mount}/data/{rest}"), json!({"data": data})).await
            }
            _ => self.call("POST", path, data).await,
        };
    }

    /// Returns a secret's fields, or null if there are none.
    pub async fn get(&self, path: &str) -> Value {
        match path.split_once('/') {
            Some((mount, rest)) if mount != "legacy" => {
                self.call("GET", &format!("{mount}/data/{rest}"), Value::Null).await["data"]["data"]
                    .take()
            }
            _ => self.call("GET", path, Value::Null).await["data"].take(),
        }
    }

    /// Creates a token with this policy and the default policy.
    pub async fn token(&self, name: &str, policy: &str) -> String {
        self.call("POST", &format!("sys/policies/acl/{name}"), json!({"policy": policy})).await;
        let made = self
            .call("POST", "auth/token/create-orphan", json!({"policies": [name], "period": "24h"}))
            .await;
        made["auth"]["client_token"].as_str().expect("a token").to_owned()
    }

    /// Generates new unseal keys and returns the old ones.
    pub async fn rekey(&mut self) -> Vec<String> {
        let begun = self
            .call("POST", "sys/rekey/init", json!({"secret_shares": 5, "secret_threshold": 3}))
            .await;
        let mut answer = Value::Null;
        for key in &self.keys[..3] {
            answer = self
                .call("POST", "sys/rekey/update", json!({"key": key, "nonce": begun["nonce"]}))
                .await;
        }
        std::mem::replace(
            &mut self.keys,
            serde_json::from_value(answer["keys"].take()).expect("new keys"),
        )
    }

    /// Sends a signal to a node.
    pub fn signal(&mut self, node: usize, signal: Signal) {
        self.nodes[node].process.iter_mut().for_each(|process| process.signal(signal));
    }

    /// Destroys the storage of all nodes, and starts them again with the same certificates.
    pub async fn wipe(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.kill(node));
        for node in 0..self.nodes.len() {
            self.wipe_node(node).await;
        }
    }

    /// Destroys the storage of one node, and starts it again.
    pub async fn wipe_node(&mut self, node: usize) {
        self.kill(node);
        std::fs::remove_dir_all(self.path(&format!("node-{node}"))).expect("it has storage");
        self.start_node(node).await;
    }

    /// Sets the version of the nodes that start from now on.
    pub fn use_version(&mut self, version: &str) {
        self.program =
            peers::server("vault", version).expect("all versions are installed together");
    }

    /// Kills a node, starts it again and unseals it.
    pub async fn restart(&mut self, node: usize) {
        self.kill(node);
        self.start_node(node).await;
        self.unseal(node).await;
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].process.take().into_iter().for_each(Process::kill);
    }
}

impl Drop for Vault {
    fn drop(&mut self) {
        self.directory.disable_cleanup(std::thread::panicking());
    }
}

/// Writes a CA and a server certificate for `vault.test` and, for the tests' client, loopback.
/// Returns the CA certificate.
pub fn certify(directory: &Path) -> String {
    let mut ca = rcgen::CertificateParams::default();
    ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    ca.distinguished_name.push(rcgen::DnType::CommonName, "the tests' CA");
    let ca = rcgen::CertifiedIssuer::self_signed(ca, rcgen::KeyPair::generate().expect("a key"))
        .expect("a CA");
    let key = rcgen::KeyPair::generate().expect("a key");
    let own = rcgen::CertificateParams::new(["vault.test".to_owned(), "127.0.0.1".to_owned()])
        .expect("names");
    let own = own.signed_by(&key, &ca).expect("a certificate");
    for (name, pem) in
        [("ca.pem", ca.pem()), ("cert.pem", own.pem()), ("key.pem", key.serialize_pem())]
    {
        std::fs::write(directory.join(name), pem).expect("a file can be made");
    }
    ca.pem()
}
