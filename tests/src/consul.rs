//! A real server of Consul on loopback, alone in its datacenter.

use std::path::PathBuf;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ports::Port;
use crate::process::Process;
use crate::wait::until;
use crate::{peers, web};

/// The one that conda-forge has.
pub const VERSION: &str = "1.7.3";
/// What a guarded one encrypts its gossip with.
pub const GOSSIP_KEY: &str = "ZXhhbXBsZSBnb3NzaXAga2V5IG9mIHRoZSB0ZXN0cyE=";

/// One server.
pub struct Consul {
    _process: Process,
    ports: [Port; 3],
    directory: TempDir,
    program: PathBuf,
    /// The bootstrap token; empty where there are no ACLs.
    pub root: String,
}

impl Consul {
    /// Starts one that leads. `is_guarded`: with ACLs that deny, and encrypted gossip. `None`, said aloud, where the
    /// program cannot be had.
    ///
    /// # Panics
    /// When it does not start.
    pub async fn start(test: &str, is_guarded: bool) -> Option<Self> {
        let program = peers::server("consul", VERSION)
            .inspect_err(|why| crate::skip::skip(test, why))
            .ok()?;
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
        let file = directory.path().join("consul.json");
        std::fs::write(&file, config.to_string()).expect("a file can be made");
        let mut command = peers::tied(&program);
        let process = Process::start(
            "consul",
            command.args(["agent", "-config-file"]).arg(file),
            &directory.path().join("log"),
        );
        let mut consul = Self { _process: process, ports, directory, program, root: String::new() };
        if is_guarded {
            let made = consul.call("PUT", "acl/bootstrap", "").await;
            made["SecretID"].as_str().expect("a token").clone_into(&mut consul.root);
        }
        consul.call("PUT", "kv/first", "there").await;
        Some(consul)
    }

    /// `host:port`.
    #[must_use]
    pub fn host(&self) -> String {
        self.ports[0].address()
    }

    /// With its scheme.
    #[must_use]
    pub fn address(&self) -> String {
        format!("http://{}", self.host())
    }

    /// Writes a file of its directory.
    ///
    /// # Panics
    /// When it cannot.
    pub fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.directory.path().join(name);
        std::fs::write(&path, text).expect("a file can be made");
        path
    }

    /// The vendor's own program, with the bootstrap token.
    #[must_use]
    pub fn command(&self, arguments: &[&str]) -> std::process::Command {
        let mut command = std::process::Command::new(&self.program);
        command
            .args(arguments)
            .env("CONSUL_HTTP_ADDR", self.host())
            .env("CONSUL_HTTP_TOKEN", &self.root);
        command
    }

    /// Asks with the bootstrap token, until it says yes or that there is no such thing.
    ///
    /// # Panics
    /// When it never does.
    pub async fn call(&self, method: &str, path: &str, body: impl AsRef<[u8]>) -> Value {
        let (client, url) = (web::client(None), format!("{}/v1/{path}", self.address()));
        until(&format!("{method} {path} is done"), async || {
            let request = client
                .request(method.parse().expect("a method"), &url)
                .body(body.as_ref().to_vec());
            let (status, answer) =
                web::ask(request.header("x-consul-token", &self.root), 15).await?;
            (status == 200 || status == 404).then_some(answer)
        })
        .await
    }

    /// A key's value in base64, and its flags; nulls where it is not there.
    pub async fn get(&self, key: &str) -> (Value, Value) {
        let mut found = self.call("GET", &format!("kv/{key}"), "").await;
        found
            .get_mut(0)
            .map_or_else(Default::default, |key| (key["Value"].take(), key["Flags"].take()))
    }

    /// A new token with these rules.
    ///
    /// # Panics
    /// When there is none.
    pub async fn token(&self, name: &str, rules: &str) -> String {
        self.call("PUT", "acl/policy", json!({"Name": name, "Rules": rules}).to_string()).await;
        let made =
            self.call("PUT", "acl/token", json!({"Policies": [{"Name": name}]}).to_string()).await;
        made["SecretID"].as_str().expect("a token").to_owned()
    }
}
