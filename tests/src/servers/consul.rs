//! Runs a real single-server Consul datacenter on loopback.

use std::path::PathBuf;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::host::ports::Port;
use crate::host::process::Process;
use crate::servers::{http_helpers, peers};
use crate::wait::until;

/// The Consul version that conda-forge provides.
pub const VERSION: &str = "1.7.3";
/// Gossip encryption key of a server that has ACLs enabled.
pub const GOSSIP_KEY: &str = "ZXhhbXBsZSBnb3NzaXAga2V5IG9mIHRoZSB0ZXN0cyE=";

/// A running Consul server.
pub struct Consul {
    process: Option<Process>,
    ports: [Port; 3],
    directory: TempDir,
    program: PathBuf,
    /// The bootstrap token. Empty if ACLs are disabled.
    pub root: String,
}

impl Consul {
    /// Starts a server and waits until it is the leader. `is_guarded` enables default-deny ACLs and
    /// gossip encryption.
    ///
    /// Reports the test as skipped and returns `None` if Consul is unavailable.
    pub async fn start(test: &str, is_guarded: bool) -> Option<Self> {
        Self::start_with(test, is_guarded, |_| {}).await
    }

    /// Starts a server whose configuration `adjust` has changed.
    pub async fn start_with(
        test: &str,
        is_guarded: bool,
        adjust: impl FnOnce(&mut Value),
    ) -> Option<Self> {
        let program = peers::server("consul", VERSION)
            .inspect_err(|reason| crate::skip::skip(test, reason))
            .ok()?;
        let mut consul = Self::launch(program, is_guarded, adjust);
        if is_guarded {
            let made = consul.call("PUT", "acl/bootstrap", "").await;
            made["SecretID"].as_str().expect("a token").clone_into(&mut consul.root);
        }
        consul.call("PUT", "kv/first", "there").await;
        Some(consul)
    }

    /// Starts a secondary datacenter without token replication. `wan` has the WAN gossip ports of this
    /// server and of the new one.
    pub async fn start_secondary(&self, wan: &[Port; 2]) -> Self {
        let mut consul = Self::launch(self.program.clone(), true, |config| {
            config["datacenter"] = "dc2".into();
            config["ports"]["serf_wan"] = wan[1].number().into();
            config["retry_join_wan"] = json!([wan[0].address()]);
            config["connect"] = json!({"enabled": true});
            config["retry_interval_wan"] = "1s".into();
            config["acl"]["tokens"] = json!({"replication": self.root, "agent": self.root});
        });
        consul.root.clone_from(&self.root);
        until("the policies are replicated", async || {
            let policies = consul.call("GET", "acl/policies", "").await;
            policies.as_array().is_some_and(|all| !all.is_empty()).then_some(())
        })
        .await;
        consul.call("PUT", "kv/first", "there").await;
        consul
    }

    fn launch(program: PathBuf, is_guarded: bool, adjust: impl FnOnce(&mut Value)) -> Self {
        let (directory, ports) = (
            tempfile::tempdir().expect("a directory can be made"),
            [(); 3].map(|()| Port::reserve()),
        );
        let [http, server, serf] = ports.each_ref().map(Port::number);
        let mut config = json!({
            "server": true, "bootstrap": true, "node_name": format!("n{http}"), "data_dir": directory.path().join("data"),
            "bind_addr": "127.0.0.1", "disable_update_check": true, "performance": {"raft_multiplier": 1},
            "ports": {"http": http, "server": server, "serf_lan": serf, "serf_wan": -1, "dns": -1, "grpc": -1},
        });
        if is_guarded {
            config["encrypt"] = GOSSIP_KEY.into();
            config["primary_datacenter"] = "dc1".into();
            config["acl"] = json!({"enabled": true, "default_policy": "deny"});
        }
        adjust(&mut config);
        let file = directory.path().join("consul.json");
        std::fs::write(&file, config.to_string()).expect("a file can be made");
        let mut consul = Self { process: None, ports, directory, program, root: String::new() };
        consul.restart();
        consul
    }

    /// Kills the server if it is running, and starts it with its existing data.
    pub fn restart(&mut self) {
        self.process.take().into_iter().for_each(Process::kill);
        let (mut command, directory) = (peers::tied_to_stdin(&self.program), self.directory.path());
        command.args(["agent", "-config-file"]).arg(directory.join("consul.json"));
        self.process = Some(Process::start("consul", &mut command, &directory.join("log")));
    }

    /// Returns the HTTP address as `host:port`.
    pub fn host(&self) -> String {
        self.ports[0].address()
    }

    /// Returns the HTTP address as a URL.
    pub fn address(&self) -> String {
        format!("http://{}", self.host())
    }

    /// Writes a file in the server's directory and returns its path.
    pub fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.directory.path().join(name);
        std::fs::write(&path, text).expect("a file can be made");
        path
    }

    /// Builds a `consul` CLI command that uses the bootstrap token.
    pub fn command(&self, arguments: &[&str]) -> std::process::Command {
        let mut command = std::process::Command::new(&self.program);
        command
            .args(arguments)
            .env("CONSUL_HTTP_ADDR", self.host())
            .env("CONSUL_HTTP_TOKEN", &self.root);
        command
    }

    /// Sends an API request with the bootstrap token, and retries until the status is 200 or 404.
    /// Panics on a timeout.
    pub async fn call(&self, method: &str, path: &str, body: impl AsRef<[u8]>) -> Value {
        let (client, url) = (http_helpers::client(None), format!("{}/v1/{path}", self.address()));
        until(&format!("{method} {path} is done"), async || {
            let request = client
                .request(method.parse().expect("a method"), &url)
                .body(body.as_ref().to_vec());
            let (status, answer) =
                http_helpers::request_json(request.header("x-consul-token", &self.root), 15)
                    .await?;
            (status == 200 || status == 404).then_some(answer)
        })
        .await
    }

    /// Returns a key's base64 value and its flags, or nulls if the key does not exist.
    pub async fn get(&self, key: &str) -> (Value, Value) {
        let mut found = self.call("GET", &format!("kv/{key}"), "").await;
        found
            .get_mut(0)
            .map_or_else(Default::default, |key| (key["Value"].take(), key["Flags"].take()))
    }

    /// Creates an ACL token with the given rules.
    pub async fn token(&self, name: &str, rules: &str) -> String {
        self.call("PUT", "acl/policy", json!({"Name": name, "Rules": rules}).to_string()).await;
        let made =
            self.call("PUT", "acl/token", json!({"Policies": [{"Name": name}]}).to_string()).await;
        made["SecretID"].as_str().expect("a token").to_owned()
    }
}
