//! `strongroom finding`: lists and clears findings, the problems and notices that strongroom
//! reports about the fleet, its coordinators and its clusters.

use backup::text::escape::plain;
use clap::{Args, Subcommand};
use client::fleet::findings::{FindingKey, FindingView};
use client::{Error, Result};
use serde::Serialize;

use crate::commands::flags::selector::ClusterArgs;
use crate::context::Context;
use crate::views::finding_rows;

/// Commands for findings.
#[derive(Debug, Subcommand)]
pub enum FindingCommand {
    /// List the findings of the fleet, its coordinators and its clusters
    List(ListArgs),
    /// Clear a finding that you have dealt with
    ///
    /// The finding is raised again if its cause persists, unless clearing it accepts the condition. Without a cluster or --node, this clears a fleet-wide finding.
    Clear(ClearArgs),
}

/// Arguments of `finding list`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # List the active findings
  strongroom finding list
  # List the findings of the production clusters
  strongroom finding list -l env=prod
  # List the findings while the coordinators have no quorum
  strongroom finding list --stale")]
pub struct ListArgs {
    #[command(flatten)]
    clusters: ClusterArgs,
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    pub stale: bool,
}

/// Arguments of `finding clear`. Without a cluster or --node, it clears a fleet-wide finding.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Confirm that a source was emptied on purpose
  strongroom finding clear --kind source-emptied --cluster prod-eu --subject vault
  # Accept one loss, and release its backup
  strongroom finding clear prod-eu --loss 45")]
pub struct ClearArgs {
    /// Kind of the finding, as shown by `finding list`. This clears every loss of that kind and subject
    #[arg(long, value_name = "KIND", required_unless_present = "loss")]
    pub kind: Option<String>,
    /// Clear only the loss with this ID, instead of a kind
    #[arg(long, value_name = "ID", conflicts_with_all = ["kind", "node", "subject"])]
    pub loss: Option<u64>,
    /// Cluster that the finding belongs to
    #[arg(value_name = "CLUSTER", conflicts_with_all = ["cluster", "node"])]
    pub cluster_name: Option<String>,
    /// The same as the CLUSTER argument
    #[arg(long, value_name = "NAME", conflicts_with = "node")]
    pub cluster: Option<String>,
    /// Node ID or name of the coordinator that the finding belongs to
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Source or other item that the finding is about. Required if `finding list` shows a
    /// subject, except for the fleet's only finding of that kind
    #[arg(long, value_name = "SUBJECT", default_value = "")]
    pub subject: String,
}

#[derive(Serialize)]
struct ClearView {
    cleared: FindingView,
}

pub(crate) async fn run(verb: FindingCommand, context: &Context) -> Result<()> {
    match verb {
        FindingCommand::List(arguments) => list(&arguments, context).await,
        FindingCommand::Clear(arguments) => clear(arguments, context).await,
    }
}

async fn list(arguments: &ListArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let names = arguments.clusters.names(&client, arguments.stale).await?;
    let views = client.list_findings(names.as_ref(), arguments.stale).await?;
    context.screen.show(&views, |views| match views.is_empty() {
        true => "no findings\n".to_owned(),
        false => finding_rows(views, context.now.time_zone()),
    })?;
    if !views.is_empty() {
        context
            .screen
            .note("run `strongroom explain KIND` for the meaning of a finding and how to fix it");
    }
    Ok(())
}

async fn clear(arguments: ClearArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let ClearArgs { kind, loss, cluster_name, cluster, node, subject } = arguments;
    let cluster = cluster_name.or(cluster);
    let cleared = match (loss, cluster) {
        (Some(id), Some(cluster)) => client.clear_loss(&cluster, id).await?,
        (Some(_), None) => return Err(Error::usage("--loss needs the name of its cluster")),
        (None, cluster) => {
            let kind = kind.unwrap_or_default();
            client.clear_finding(&FindingKey { kind, cluster, node, subject }).await?
        }
    };
    let view = ClearView { cleared };
    context.screen.show(&view, |ClearView { cleared }| {
        let effect = match cleared.loss {
            Some(_) => "its backups are no longer held, and retention can prune them",
            None => "the finding is raised again if its cause persists, unless clearing it accepts the condition",
        };
        format!(
            "cleared {}: {}\n{effect}\n",
            plain(&cleared.name()),
            plain(&cleared.message)
        )
    })
}
