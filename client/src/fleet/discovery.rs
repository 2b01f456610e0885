//! Discovers the applications in a Kubernetes cluster that can be backed up.

use serde::Serialize;
use source_kubernetes::{KubeApi, KubeConnection};
use source_vault::{AppBinding, app_bindings};

use crate::Result;

/// The applications that a cluster's AppBindings describe.
#[derive(Serialize)]
pub struct SourceDiscoveryView {
    pub applications: Vec<AppBinding>,
}

/// Lists a cluster's AppBindings, each with a source for `agent.toml` if it can be backed up.
#[proto::boxed]
pub async fn discover_sources(connection: &KubeConnection) -> Result<SourceDiscoveryView> {
    let api = KubeApi::connect(connection).await?;
    Ok(SourceDiscoveryView { applications: app_bindings(&api).await? })
}
