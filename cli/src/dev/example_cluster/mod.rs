//! Simulates the Kubernetes clusters that the demo's agents back up.
//!
//! A cluster is a file of objects. `history` edits it, and `api_server` serves it on loopback to an
//! unmodified agent, so every backup, commit time and finding in the demo is real.

mod api_server;
mod history;

use std::path::{Path, PathBuf};

use client::{Error, Result};
use proto::atomic_file::write_atomically;
use proto::env::Env;
use proto::serving::loopback::LoopbackServer;
use proto_types::Code;
use serde_json::json;
use source_kubernetes::backup_api::{kubeconfig_for, read_failure};
use tokio_util::task::AbortOnDropHandle;

use history::ClusterObjects;

/// Name of the kubeconfig in a cluster's directory.
pub(super) const KUBECONFIG: &str = "kubeconfig";

/// A simulated cluster.
#[derive(Clone)]
pub(super) struct ExampleCluster {
    directory: PathBuf,
}

impl ExampleCluster {
    /// Opens the cluster in `directory`, or creates it with its first objects.
    pub(super) fn open(directory: &Path, env: &Env) -> Result<Self> {
        let cluster = Self { directory: directory.to_owned() };
        if !cluster.file().exists() {
            client::files::private::make_directory(directory)?;
            cluster.advance(ClusterObjects::default(), env)?;
        }
        Ok(cluster)
    }

    /// Returns the number of versions that the cluster has had, including the current one.
    pub(super) fn versions(&self) -> Result<usize> {
        Ok(self.read()?.versions)
    }

    /// Makes the changes that lead to the cluster's next version.
    pub(super) fn change(&self, env: &Env) -> Result<()> {
        self.advance(self.read()?, env)
    }

    /// Serves the cluster on a free port until the result is dropped, and writes its kubeconfig.
    pub(super) async fn serve(&self, env: &Env) -> Result<AbortOnDropHandle<()>> {
        let (server, mut requests) = LoopbackServer::start(env)
            .await
            .map_err(|error| Error::io("serve", &self.directory, &error))?;
        let config = kubeconfig_for(&server, "example", "agent", None);
        write_atomically(&self.directory.join(KUBECONFIG), config.as_bytes())?;
        let cluster = self.clone();
        Ok(AbortOnDropHandle::new(tokio::spawn(async move {
            let _server = server;
            while let Some((request, reply)) = requests.recv().await {
                let response = match cluster.read() {
                    Ok(objects) => api_server::respond(&request, &objects),
                    Err(error) => read_failure(error.cli_message()),
                };
                // The client may have disconnected.
                let _ = reply.send(response);
            }
        })))
    }

    fn file(&self) -> PathBuf {
        self.directory.join("objects.json")
    }

    fn read(&self) -> Result<ClusterObjects> {
        let path = self.file();
        let bytes = std::fs::read(&path).map_err(|error| Error::io("read", &path, &error))?;
        serde_json::from_slice(&bytes).map_err(|error| {
            let path = backup::text::escape::path(&path);
            Error::new(Code::InvalidConfig, format!("cannot parse {path}: {error}"))
                .with_remedy("use another --data directory, or remove this one")
        })
    }

    fn advance(&self, mut cluster: ClusterObjects, env: &Env) -> Result<()> {
        let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        cluster.advance(&now, &*env.random)?;
        Ok(write_atomically(&self.file(), json!(cluster).to_string().as_bytes())?)
    }
}
