//! Raft membership commands: list, add, promote, remove and move coordinators, and transfer
//! leadership.

use backup::text::escape::plain;
use clap::Args;
use client::fleet::nodes::MembershipChangeResultView;
use client::fleet::status::{NodeView, StatusView, VoterChangeView};
use client::server::coordinator_files::parse_reachable_address;
use client::{Error, Result};
use proto_types::Code;
use serde::Serialize;

use crate::context::Context;
use crate::views::StatusText;

/// Arguments of `node list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    pub stale: bool,
}

/// Arguments of `node add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// Name of the coordinator: lowercase letters, digits and hyphens
    pub name: String,
    /// Address at which the other coordinators reach it
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_reachable_address)]
    pub address: String,
}

/// Arguments of `node promote` and `node remove`.
#[derive(Debug, Args)]
pub struct ChangeArgs {
    /// ID or name of the coordinator
    pub node: String,
    /// How long to wait for the change to finish, such as 90s or 5m. With 0, the change is only started
    #[arg(long = "timeout", value_name = "DURATION", default_value = "5m", value_parser = client::datetime::seconds)]
    pub wait: u64,
}

/// Arguments of `node transfer-leader`.
#[derive(Debug, Args)]
pub struct TransferArgs {
    /// ID or name of the new leader
    pub node: String,
}

/// Arguments of `node move`.
#[derive(Debug, Args)]
pub struct MoveArgs {
    /// ID or name of the coordinator
    pub node: String,
    /// New address at which the other coordinators reach it
    #[arg(value_name = "HOST:PORT", value_parser = parse_reachable_address)]
    pub address: String,
}

pub(super) async fn list(arguments: &ListArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let view = client.list_nodes(arguments.stale).await?;
    if context.screen.is_json() {
        // Omit the clusters. Scripts need only the nodes and the ongoing change.
        return context.screen.show(&NodesView::of(&view), |_| String::new());
    }
    context.screen.show(&view, StatusView::node_rows)
}

#[derive(Serialize)]
struct NodesView<'a> {
    nodes: &'a [NodeView],
    change: &'a Option<VoterChangeView>,
    stale: bool,
}

impl<'a> NodesView<'a> {
    fn of(view: &'a StatusView) -> Self {
        Self { nodes: &view.nodes, change: &view.change, stale: view.stale }
    }
}

pub(super) async fn add(arguments: AddArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let view = client.add_node(&arguments.name, &arguments.address).await?;
    context.screen.show(&view, |view| {
        format!(
            "Added {} as node {id}. Issue a certificate for that ID, set `node_id = {id}` and \
             `join = true` in its config, start it, then run `strongroom node promote {}`\n",
            view.name,
            view.name,
            id = view.node_id
        )
    })
}

pub(super) async fn promote(arguments: &ChangeArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    show(client.promote_node(&arguments.node, arguments.wait).await?, context)
}

pub(super) async fn remove(arguments: &ChangeArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    show(client.remove_node(&arguments.node, arguments.wait).await?, context)
}

/// Formats a coordinator's name and ID. IDs follow the order of joining, so they are easy to confuse
/// with numbers in names.
fn describe(name: &str, node_id: u64) -> String {
    format!("{} (node {node_id})", plain(name))
}

fn show(view: MembershipChangeResultView, context: &Context) -> Result<()> {
    let (done, node) = (view.done, describe(&view.name, view.node_id));
    context.screen.show(&view, |view| match view.done {
        true => format!("{node} was {}\n", view.change),
        false => format!(
            "{node} is being {}; check the progress with `strongroom node list`\n",
            view.change
        ),
    })?;
    if done {
        return Ok(());
    }
    Err(Error::new(
        Code::DeadlineExceeded,
        format!("the membership change for {node} has started but has not finished"),
    )
    .with_remedy(
        "the change continues in the background; run `strongroom node list` to see what it is \
         waiting for, or `strongroom node abandon-change` to cancel it",
    ))
}

pub(super) async fn abandon(context: &Context) -> Result<()> {
    let client = context.connect()?;
    let abandoned = client.abandon_membership_change().await?;
    context.screen.show(&serde_json::json!({ "abandoned": abandoned }), |_| {
        if abandoned {
            "Canceled the membership change.\n".to_owned()
        } else {
            "The membership change had already finished.\n".to_owned()
        }
    })
}

pub(super) async fn relocate(arguments: MoveArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let view = client.move_node(&arguments.node, &arguments.address).await?;
    context.screen.show(&view, |view| {
        format!("The address of {} is now {}\n", describe(&view.name, view.node_id), view.address)
    })
}

pub(super) async fn transfer(arguments: &TransferArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let (node_id, name) = client.transfer_leader(&arguments.node).await?;
    context.screen.show(&serde_json::json!({ "leader_id": node_id }), |_| {
        format!("{} is now the leader\n", describe(&name, node_id))
    })
}
