//! `strongroom source`: discovers the applications in a cluster that can be backed up.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use client::Result;
use client::fleet::discovery::discover_sources;
use source_kubernetes::KubeConnection;

use crate::context::Context;
use crate::output::TextTable;

/// Commands for sources.
#[derive(Debug, Subcommand)]
pub enum SourceCommand {
    /// Find applications to back up. Reads the AppBinding custom resources that KubeVault and
    /// similar operators create
    #[command(after_help = "Examples:
  # List the applications, each with a [[sources]] block to add to agent.toml
  strongroom source discover --context harbour")]
    Discover(DiscoverArgs),
}

/// Arguments of `source discover`.
#[derive(Debug, Args)]
pub struct DiscoverArgs {
    /// Path to the kubeconfig [default: ~/.kube/config, or the pod's ServiceAccount]
    #[arg(long, value_name = "FILE", env = "KUBECONFIG")]
    kubeconfig: Option<PathBuf>,
    /// Kubeconfig context [default: the current context]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
}

pub(crate) async fn run(verb: SourceCommand, context: &Context) -> Result<()> {
    let SourceCommand::Discover(arguments) = verb;
    let connection =
        KubeConnection { kubeconfig: arguments.kubeconfig, context: arguments.context };
    let view = discover_sources(&connection).await?;
    context.screen.show(&view, |view| {
        if view.applications.is_empty() {
            return "the cluster has no AppBindings\n".to_owned();
        }
        let mut table = TextTable::new(&[
            "NAMESPACE",
            "NAME",
            "TYPE",
            "VERSION",
            "ADDRESS",
            "SECRET",
            "SOURCE",
        ]);
        for app in &view.applications {
            table.push([
                &app.namespace,
                &app.name,
                &app.kind,
                &app.version,
                &app.address,
                &app.secret,
                app.source.unwrap_or("-"),
            ]);
        }
        let mut text = table.render();
        for app in &view.applications {
            if let Some(reason) = &app.obstacle {
                let message = format!(
                    "# {}/{} cannot be backed up from this machine: {reason}",
                    app.namespace, app.name
                );
                text.push_str(&format!("\n{}\n", backup::text::escape::plain(&message)));
            }
            text.extend(app.config.iter().map(|table| format!("\n# for agent.toml\n{table}")));
        }
        text
    })
}
