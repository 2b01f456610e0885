//! Wraps the tests' Kubernetes API server for synchronous benchmark code.

use std::path::{Path, PathBuf};

use anyhow::{Error, Result};
use kube::config::{KubeConfigOptions, Kubeconfig};
use tests::KubeServer;
use tokio::runtime::Runtime;

/// Returns the path of a binary that `tests/peers/install kubernetes` installs.
pub(super) fn find_binary(name: &'static str) -> Result<PathBuf> {
    tests::servers::peers::program(name).map_err(Error::msg)
}

/// A running Kubernetes control plane without nodes or controllers.
pub(super) struct BenchApiServer {
    /// The path of an admin kubeconfig.
    pub(super) kubeconfig: PathBuf,
    pub(super) runtime: Runtime,
    /// A client of kube-rs, the library that strongroom uses. Unlike the tests' client, it has the
    /// default retries.
    pub(super) client: kube::Client,
    server: KubeServer,
}

impl BenchApiServer {
    /// Starts the API server and etcd with their files in `directory`.
    pub(super) fn start(directory: &Path) -> Result<Self> {
        let runtime = Runtime::new()?;
        let starting = KubeServer::start_untuned(directory, &["--delete-collection-workers=8"]);
        let server = runtime.block_on(starting).map_err(Error::msg)?;
        let kubeconfig = server.kubeconfig("admin");
        let client = runtime.block_on(client(&kubeconfig))?;
        Ok(Self { kubeconfig, runtime, client, server })
    }

    /// Returns the number of list requests served, excluding the server's own.
    pub(super) fn lists(&self) -> u64 {
        self.runtime.block_on(self.server.lists())
    }

    /// Returns the number of list requests, and of other reads of Secrets and ConfigMaps.
    pub(super) fn reads(&self) -> u64 {
        let is_data = |it: &str| it.contains("\"secrets\"") || it.contains("\"configmaps\"");
        let gets = self.server.requests(|it| it.contains("verb=\"GET\"") && is_data(it));
        self.lists() + self.runtime.block_on(gets)
    }
}

/// Creates a client with kube's own transport.
pub(super) async fn client(kubeconfig: &Path) -> Result<kube::Client> {
    let file = Kubeconfig::read_from(kubeconfig)?;
    let config = kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?;
    Ok(kube::Client::try_from(config)?)
}
