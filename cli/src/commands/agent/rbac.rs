//! `strongroom agent rbac`: prints the RBAC manifests that an agent needs in a Kubernetes cluster.

use std::path::PathBuf;

use clap::Args;
use client::server::agent_rbac::{self, RbacOptions};
use client::{Error, Result};
use serde::Serialize;

use crate::context::Context;

/// Arguments of `agent rbac`.
#[derive(Debug, Args)]
pub struct RbacArgs {
    /// Agent config file. Its sources determine the permissions, and its kubeconfig is used for API
    /// discovery
    #[arg(long, env = "STRONGROOM_CONFIG", value_name = "FILE")]
    pub config: PathBuf,
    /// Kubeconfig for API discovery [default: the one in the agent config, or KUBECONFIG]
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Name of a source in agent.toml. Selects the Kubernetes cluster if the sources point to
    /// several
    #[arg(long, value_name = "NAME")]
    pub source: Option<String>,
    /// Name of the ServiceAccount, its role and its role binding
    #[arg(long, value_name = "NAME", default_value = "strongroom-agent")]
    pub name: String,
    /// Namespace of the ServiceAccount
    #[arg(long, short, value_name = "NAME", default_value = "strongroom")]
    pub namespace: String,
    /// Include the permissions that restores need
    #[arg(long)]
    pub restore: bool,
    /// Allow `list` and `watch` on all kinds, as the Helm chart does, so that the role also covers
    /// CRDs that are installed later [default: only the kinds that the cluster has now]
    #[arg(long)]
    pub all_kinds: bool,
}

#[derive(Serialize)]
struct RbacView {
    objects: Vec<serde_json::Value>,
}

pub(super) async fn run(arguments: RbacArgs, context: &Context) -> Result<()> {
    let RbacArgs { config, kubeconfig, source, name, namespace, restore, all_kinds } = arguments;
    let options = RbacOptions { kubeconfig, source, name, namespace, restore, all_kinds };
    let objects = agent_rbac::objects(&config, options, &context.screen).await?;
    let mut text = String::new();
    for object in &objects {
        let yaml = serde_saphyr::to_string(object).map_err(|error| {
            Error::new(
                proto_types::Code::Internal,
                format!("cannot serialize the manifest as YAML: {error}"),
            )
        })?;
        text.push_str(&format!("---\n{}\n", yaml.trim_end()));
    }
    context.screen.show(&RbacView { objects }, |_| text)
}
