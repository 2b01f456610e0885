//! `strongroom agent up`: enrolls and runs an agent in a Kubernetes pod.

use std::path::PathBuf;

use clap::Args;
use client::Result;
use client::server::agent_pod::{self, AgentPodConfig};

use crate::context::Context;
use crate::process::file_ownership::OwnedDirectory;
use crate::process::{open_file_limit, reload, signals};

/// Arguments of `agent up`.
#[derive(Debug, Args)]
pub struct UpArgs {
    /// The pod's settings (pod.json), from the Helm chart's ConfigMap
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Working directory, such as an emptyDir volume. Its content does not have to survive the pod
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
}

pub(super) async fn run(arguments: UpArgs, context: &Context) -> Result<()> {
    let UpArgs { config, dir } = arguments;
    let pod = AgentPodConfig::load(&config)?;
    let reload =
        reload::handler(Some(config.clone()), move || AgentPodConfig::load(&config).map(drop));
    let shutdown = signals::listen(false, reload)?;
    open_file_limit::raise();
    let agent = Box::pin(agent_pod::run(&pod, &dir, &context.env, shutdown.token()));
    let result = shutdown.run_server(agent).await;
    result.map_err(|error| OwnedDirectory::new(&dir).add_ownership_hint(error))
}
