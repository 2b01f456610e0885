//! `strongroom node`: adds, removes and manages coordinators, and verifies the backup data that
//! they store (a scrub).

mod members;
mod token;

use clap::{Args, Subcommand};
use client::fleet::nodes::ScrubView;
use client::{Error, Result};
use proto_types::Code;

use crate::context::Context;
use crate::output::count;

/// Commands for managing coordinators.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List the coordinators and any membership change in progress
    #[command(after_help = "Examples:
  # List the coordinators
  strongroom node list

  # Include Raft details
  strongroom node list -o wide")]
    List(members::ListArgs),
    /// Register a coordinator that you configure manually (requires the admin role)
    ///
    /// Prints the node ID to put in the new coordinator's config and certificate. Use this
    /// command only if you issue certificates with your own CA. Otherwise, use `strongroom node
    /// token`.
    #[command(after_help = "Examples:
  # Reserve a node ID
  strongroom node add coordinator-4 --address 10.0.0.4:7401")]
    Add(members::AddArgs),
    /// Create a one-time join token for a new coordinator (requires the admin role)
    #[command(after_help = "Examples:
  # Create a token for a second coordinator
  strongroom node token coordinator-2 --address 10.0.0.2:7401")]
    Token(token::TokenArgs),
    /// Promote a coordinator to a voter (requires the admin role)
    ///
    /// Voters are the coordinators that count toward quorum. The promotion waits until the
    /// coordinator has caught up. It also waits until all backup data is stored on more than
    /// half of the voters, counting the new one.
    #[command(after_help = "Examples:
  # Promote a coordinator that has joined
  strongroom node promote coordinator-2")]
    Promote(members::ChangeArgs),
    /// Permanently remove a coordinator (requires the admin role)
    #[command(after_help = "Examples:
  # Remove a failed coordinator
  strongroom node remove coordinator-3")]
    Remove(members::ChangeArgs),
    /// Cancel a membership change that is still waiting (requires the admin role)
    #[command(after_help = "Examples:
  # Cancel a promotion or removal that cannot finish
  strongroom node abandon-change")]
    AbandonChange,
    /// Change a coordinator's address (requires the admin role)
    #[command(after_help = "Examples:
  # Record a new address
  strongroom node move coordinator-2 10.0.1.2:7401")]
    Move(members::MoveArgs),
    /// Transfer leadership to another coordinator (requires the admin role)
    #[command(after_help = "Examples:
  # Move leadership away before maintenance
  strongroom node transfer-leader coordinator-2")]
    TransferLeader(members::TransferArgs),
    /// Verify all backup data that the coordinators store
    ///
    /// Damaged copies are quarantined and repaired from other coordinators.
    #[command(after_help = "Examples:
  # Scrub all coordinators, one at a time
  strongroom node scrub

  # Scrub one coordinator
  strongroom node scrub --node coordinator-2")]
    Scrub(ScrubArgs),
}

/// Arguments of `node scrub`.
#[derive(Debug, Args)]
pub struct ScrubArgs {
    /// ID or name of the coordinator [default: all, one at a time]
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
}

pub(crate) async fn run(verb: NodeCommand, context: &Context) -> Result<()> {
    match verb {
        NodeCommand::List(arguments) => members::list(&arguments, context).await,
        NodeCommand::Add(arguments) => members::add(arguments, context).await,
        NodeCommand::Token(arguments) => token::create(arguments, context).await,
        NodeCommand::Promote(arguments) => members::promote(&arguments, context).await,
        NodeCommand::Remove(arguments) => members::remove(&arguments, context).await,
        NodeCommand::Move(arguments) => members::relocate(arguments, context).await,
        NodeCommand::AbandonChange => members::abandon(context).await,
        NodeCommand::TransferLeader(arguments) => members::transfer(&arguments, context).await,
        NodeCommand::Scrub(arguments) => scrub(&arguments, context).await,
    }
}

async fn scrub(arguments: &ScrubArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let nodes = client.select_nodes(arguments.node.as_deref()).await?;
    let mut views = Vec::new();
    for node in nodes {
        views.push(client.scrub_node(node).await?);
    }
    context.screen.show(&views, |views| views.iter().map(describe).collect())?;
    let bad =
        std::collections::BTreeSet::from_iter(views.iter().flat_map(|view| &view.unrepaired)).len();
    if bad > 0 {
        return Err(Error::new(
            Code::Damaged,
            format!(
                "cannot repair {}: either no coordinator has an intact copy, or the scrubbed \
                 coordinator is out of disk space",
                count(bad as u64, "bundle")
            ),
        )
        .with_remedy(
            "start all coordinators, check for a disk-full or bundles-unreadable finding, and scrub \
             again; otherwise, the bundles are lost, unless an export or a versioned bucket has them \
             (docs/lost-coordinators.md#damaged-bucket)",
        ));
    }
    Ok(())
}

fn describe(view: &ScrubView) -> String {
    let mut text = format!(
        "node {}: {} checked, {} damaged, {} missing, {} repaired\n",
        view.node_id,
        count(view.checked, "bundle"),
        view.damaged,
        view.missing,
        view.repaired
    );
    for id in &view.unrepaired {
        text.push_str(&format!("  not repaired: {id}\n"));
    }
    text
}
