//! Raft membership commands: list, add, promote, remove and move coordinators, and transfer
//! leadership.

use std::time::Duration;

use clap::Args;
use client::coordinator_files::parse_reachable_address;
use client::{Client, Error, Result};
use proto::v1;
use proto::v1::fleet_client::FleetClient;
use proto_types::Code;
use serde::Serialize;

use super::resolve_node;
use crate::context::Context;
use crate::views::StatusView;

/// Time that the leader has to propagate a new address.
const MOVE_SECONDS: u64 = 30;
/// Interval between status checks during a membership change.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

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
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = client::datetime::seconds)]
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

#[derive(Debug, Serialize)]
struct MovedView {
    node_id: u64,
    address: String,
}

#[derive(Debug, Serialize)]
struct NodeAddedView {
    node_id: u64,
    name: String,
    address: String,
}

#[derive(Debug, Serialize)]
struct MembershipChangeResultView {
    node_id: u64,
    /// `promoted` or `removed`.
    change: &'static str,
    /// Whether the change has finished, and not only started.
    done: bool,
}

pub(super) async fn status(client: &Client) -> Result<v1::GetStatusResponse> {
    let status = client.brief_status(false).await?;
    client.remember_coordinators(&status).await;
    Ok(status)
}

pub(super) async fn list(arguments: &ListArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let status = client.brief_status(arguments.stale).await?;
    client.remember_coordinators(&status).await;
    let view = StatusView::from(&status);
    if context.screen.is_json() {
        // Omit the clusters. Scripts need only the nodes and the ongoing change.
        return context.screen.show(&NodesView::of(&view), |_| String::new());
    }
    context.screen.show(&view, StatusView::node_rows)
}

#[derive(Serialize)]
struct NodesView<'a> {
    nodes: &'a [crate::views::NodeView],
    change: &'a Option<crate::views::VoterChangeView>,
    stale: bool,
}

impl<'a> NodesView<'a> {
    fn of(view: &'a StatusView) -> Self {
        Self { nodes: &view.nodes, change: &view.change, stale: view.stale }
    }
}

pub(super) async fn add(arguments: AddArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let request = v1::AddNodeRequest {
        write_id: Some(client.next_write_id()),
        name: arguments.name.clone(),
        address: arguments.address.clone(),
    };
    let answer = client
        .call("adding the coordinator", |channel| {
            let request = request.clone();
            async move { FleetClient::new(channel).add_node(request).await }
        })
        .await?;
    let view =
        NodeAddedView { node_id: answer.node_id, name: arguments.name, address: arguments.address };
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
    let node_id = resolve_node(&status(&client).await?, &arguments.node)?;
    let request = v1::PromoteNodeRequest {
        write_id: Some(client.next_write_id()),
        node_id,
        ..Default::default()
    };
    client
        .call("promoting the coordinator", |channel| {
            let request = request.clone();
            async move { FleetClient::new(channel).promote_node(request).await }
        })
        .await?;
    let done = wait_for_change(&client, arguments.wait, context, |status| {
        status.nodes.iter().any(|node| node.node_id == node_id && node.voter)
    })
    .await?;
    show(MembershipChangeResultView { node_id, change: "promoted", done }, context)
}

pub(super) async fn remove(arguments: &ChangeArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let node_id = resolve_node(&status(&client).await?, &arguments.node)?;
    let request = v1::RemoveNodeRequest {
        write_id: Some(client.next_write_id()),
        node_id,
        ..Default::default()
    };
    client
        .call("removing the coordinator", |channel| {
            let request = request.clone();
            async move { FleetClient::new(channel).remove_node(request).await }
        })
        .await?;
    let done = wait_for_change(&client, arguments.wait, context, |status| {
        status.nodes.iter().all(|node| node.node_id != node_id)
    })
    .await?;
    show(MembershipChangeResultView { node_id, change: "removed", done }, context)
}

fn show(view: MembershipChangeResultView, context: &Context) -> Result<()> {
    let (done, node_id) = (view.done, view.node_id);
    context.screen.show(&view, |view| match view.done {
        true => format!("node {} {}\n", view.node_id, view.change),
        false => format!(
            "node {} is being {}; check the progress with `strongroom node list`\n",
            view.node_id, view.change
        ),
    })?;
    if done {
        return Ok(());
    }
    Err(Error::new(
        Code::DeadlineExceeded,
        format!("the membership change for node {node_id} has started but has not finished"),
    )
    .with_remedy(
        "the change continues in the background; run `strongroom node list` to see what it is \
         waiting for, or `strongroom node abandon-change` to cancel it",
    ))
}

/// Waits for the membership change to finish. Returns `false` on a timeout.
async fn wait_for_change(
    client: &Client,
    wait_seconds: u64,
    context: &Context,
    is_made: impl Fn(&v1::GetStatusResponse) -> bool,
) -> Result<bool> {
    let clock = &context.env.clock;
    let deadline = clock.elapsed_millis().saturating_add(wait_seconds.saturating_mul(1000));
    loop {
        match status(client).await {
            Ok(status) if status.change.is_none() && is_made(&status) => return Ok(true),
            Ok(_) => {}
            // The change is recorded and resumes when a quorum is available again.
            Err(error) if matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded) => {}
            Err(error) => return Err(error),
        }
        if clock.elapsed_millis() >= deadline {
            return Ok(false);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn abandon(context: &Context) -> Result<()> {
    let client = context.connect()?;
    let request = v1::AbandonChangeRequest { write_id: Some(client.next_write_id()) };
    let answer = client
        .call("canceling the membership change", |channel| {
            let request = request.clone();
            async move { FleetClient::new(channel).abandon_change(request).await }
        })
        .await?;
    context.screen.show(&serde_json::json!({ "abandoned": !answer.done }), |_| {
        if answer.done {
            "The membership change had already finished.\n".to_owned()
        } else {
            "Canceled the membership change.\n".to_owned()
        }
    })
}

pub(super) async fn relocate(arguments: MoveArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let node_id = resolve_node(&status(&client).await?, &arguments.node)?;
    let request = v1::MoveNodeRequest {
        write_id: Some(client.next_write_id()),
        node_id,
        address: arguments.address.clone(),
        ..Default::default()
    };
    client
        .call("moving the coordinator", |channel| {
            let request = request.clone();
            async move { FleetClient::new(channel).move_node(request).await }
        })
        .await?;
    let address = &arguments.address;
    let known = wait_for_change(&client, MOVE_SECONDS, context, |status| {
        status.nodes.iter().any(|node| node.node_id == node_id && node.address == *address)
    })
    .await?;
    if !known {
        return Err(Error::new(
            Code::DeadlineExceeded,
            format!(
                "the new address of node {node_id} is recorded, but has not reached all \
                 coordinators yet"
            ),
        )
        .with_remedy(
            "the change continues in the background; check it with `strongroom node list`",
        ));
    }
    context.screen.show(&MovedView { node_id, address: arguments.address }, |view| {
        format!("The address of node {} is now {}\n", view.node_id, view.address)
    })
}

pub(super) async fn transfer(arguments: &TransferArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let node_id = resolve_node(&status(&client).await?, &arguments.node)?;
    client
        .call("transferring leadership", |channel| async move {
            let request = v1::TransferLeaderRequest { node_id, ..Default::default() };
            FleetClient::new(channel).transfer_leader(request).await
        })
        .await?;
    context.screen.show(&serde_json::json!({ "leader_id": node_id }), |_| {
        format!("node {node_id} is now the leader\n")
    })
}
