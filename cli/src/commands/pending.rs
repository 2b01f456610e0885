//! `strongroom pending`: manages changes that need a second admin's approval and a delay.

use clap::{Args, Subcommand};
use client::{Client, Error, Result, datetime};
use proto::v1;
use proto::v1::acts_client::ActsClient;
use proto::v1::judge_points_request::Change;
use serde::Serialize;

use crate::commands::cluster::erased::{KeyCopyView, copy_rows};
use crate::commands::policy::{RetentionDetailArgs, evaluate_retention};
use crate::context::Context;
use crate::output::TextTable;
use crate::views;
use crate::views::policy::VerdictsView;

/// Commands for pending changes.
#[derive(Debug, Subcommand)]
pub enum PendingCommand {
    /// List pending changes
    #[command(after_help = "Examples:
  # List changes that are waiting for approval or for their delay to pass
  strongroom pending list")]
    List(ListArgs),
    /// Show which backups a pending policy or label change would prune
    #[command(after_help = "Examples:
  # Review change 42
  strongroom pending show 42

  # Show its effect on one cluster
  strongroom pending show 42 --cluster harbour")]
    Show(ShowArgs),
    /// Approve a change that another admin requested (requires the admin role)
    #[command(after_help = "Examples:
  # Approve change 42; it takes effect after the delay
  strongroom pending approve 42")]
    Approve(DecideArgs),
    /// Cancel a pending change (requires the admin role)
    #[command(after_help = "Examples:
  # Cancel change 42
  strongroom pending cancel 42")]
    Cancel(DecideArgs),
    /// Set the delay before approved changes take effect (requires the admin role)
    ///
    /// A longer delay applies immediately. A shorter one needs the same approval and delay as
    /// any other destructive change.
    #[command(after_help = "Examples:
  # Wait five days after approval
  strongroom pending delay 5d

  # Wait three days, and permanently forbid delays under one day
  strongroom pending delay 3d --floor")]
    Delay(DelayArgs),
}

/// Arguments of `pending list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    pub stale: bool,
}

/// Arguments of `pending show`.
#[derive(Debug, Args)]
pub struct ShowArgs {
    /// ID of the change, from `strongroom pending list`
    pub act: u64,
    #[command(flatten)]
    detail: RetentionDetailArgs,
}

/// Arguments of `pending approve` and `pending cancel`.
#[derive(Debug, Args)]
pub struct DecideArgs {
    /// ID of the change, from `strongroom pending list`
    pub act: u64,
}

/// Arguments of `pending delay`.
#[derive(Debug, Args)]
pub struct DelayArgs {
    /// Delay, such as 24h or 5d
    #[arg(value_name = "TIME", value_parser = datetime::parse_duration_ms)]
    pub time: u64,
    /// Permanently forbid delays shorter than one day. This cannot be undone
    #[arg(long)]
    pub floor: bool,
}

pub(crate) async fn run(verb: PendingCommand, context: &Context) -> Result<()> {
    match verb {
        PendingCommand::List(arguments) => list(&arguments, context).await,
        PendingCommand::Show(arguments) => show(&arguments, context).await,
        PendingCommand::Approve(arguments) => decide(&arguments, true, context).await,
        PendingCommand::Cancel(arguments) => decide(&arguments, false, context).await,
        PendingCommand::Delay(arguments) => delay(&arguments, context).await,
    }
}

#[derive(Serialize)]
struct ChangeRequestedView {
    act: u64,
    /// Copies that a cluster deletion cannot erase.
    #[serde(skip_serializing_if = "Option::is_none")]
    copies: Option<Vec<KeyCopyView>>,
}

/// Requests a pending change and prints the next steps.
pub(crate) async fn request(
    delete_cluster: &str,
    shorten_delay_ms: u64,
    copies: Option<Vec<KeyCopyView>>,
    context: &Context,
) -> Result<()> {
    let client = context.connect()?;
    let request = v1::RequestActRequest {
        write_id: Some(client.next_write_id()),
        delete_cluster: delete_cluster.to_owned(),
        shorten_delay_ms,
    };
    let answer = client
        .call("requesting the change", |channel| {
            let request = request.clone();
            async move { ActsClient::new(channel).request_act(request).await }
        })
        .await?;
    context.screen.show(&ChangeRequestedView { act: answer.act, copies }, |view| {
        let copies = view
            .copies
            .as_deref()
            .map(|of| copy_rows(of, context.now.time_zone()))
            .unwrap_or_default();
        format!(
            "requested    change {}\n\
             Nothing has changed yet. The delay starts when another admin runs `strongroom \
             pending approve {}`.\n\
             {copies}",
            view.act, view.act
        )
    })
}

async fn list_pending(client: &Client, stale: bool) -> Result<v1::ListWaitingActsResponse> {
    let listed = client
        .call("listing pending changes", |channel| async move {
            ActsClient::new(channel).list_waiting_acts(v1::ListWaitingActsRequest { stale }).await
        })
        .await;
    Ok(listed?)
}

#[derive(Serialize)]
struct ActView {
    act: u64,
    what: String,
    cluster: Option<String>,
    cluster_id: Option<String>,
    delay_ms: Option<u64>,
    requested_by: String,
    requested: String,
    approved_by: Option<String>,
    due: Option<String>,
}

#[derive(Serialize)]
struct ListView {
    delay_ms: u64,
    floor: bool,
    frozen: bool,
    acts: Vec<ActView>,
}

impl From<&v1::WaitingAct> for ActView {
    fn from(act: &v1::WaitingAct) -> Self {
        let some = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
        Self {
            act: act.act,
            what: act.what.clone(),
            cluster: some(&act.cluster),
            cluster_id: some(&hex::encode(&act.cluster_id)),
            delay_ms: (act.delay_ms > 0).then_some(act.delay_ms),
            requested_by: act.requested_by.clone(),
            requested: views::time(act.requested_ms),
            approved_by: some(&act.approved_by),
            due: (act.due_ms > 0).then(|| views::time(act.due_ms)),
        }
    }
}

async fn list(arguments: &ListArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let listed = list_pending(&client, arguments.stale).await?;
    let view = ListView {
        delay_ms: listed.delay_ms,
        floor: listed.floor,
        frozen: listed.frozen,
        acts: listed.acts.iter().map(ActView::from).collect(),
    };
    context.screen.show(&view, |view| {
        let mut rows =
            TextTable::new(&["ID", "CHANGE", "CLUSTER", "REQUESTED BY", "APPROVED BY", "DUE"]);
        for act in &view.acts {
            let dash = || "-".to_owned();
            rows.push([
                act.act.to_string(),
                act.what.clone(),
                act.cluster.clone().unwrap_or_else(dash),
                act.requested_by.clone(),
                act.approved_by.clone().unwrap_or_else(dash),
                crate::views::local(act.due.as_deref().unwrap_or("-"), context.now.time_zone()),
            ]);
        }
        let delay = datetime::duration(view.delay_ms);
        let floor = if view.floor { " (minimum 1d)" } else { "" };
        let frozen =
            if view.frozen { "; log time is frozen, so no change takes effect" } else { "" };
        let listed =
            if rows.is_empty() { "No pending changes.\n".to_owned() } else { rows.render() };
        let more = view.acts.iter().filter(|act| reduces_retention(&act.what)).map(|act| {
            let is_alone = act.approved_by.is_none() && act.due.is_some();
            let alone = if is_alone {
                "; it needs no approval because there is only one admin"
            } else {
                ""
            };
            format!(
                "Run `strongroom pending show {}` to list the backups that would be \
                 pruned{alone}\n",
                act.act
            )
        });
        let more: String = more.collect();
        format!("{listed}{more}Approved changes take effect after {delay}{floor}{frozen}\n")
    })
}

/// Returns whether this kind of pending change reduces retention.
fn reduces_retention(what: &str) -> bool {
    matches!(what, "apply-policy" | "label-cluster")
}

async fn show(arguments: &ShowArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let view =
        evaluate_retention(&client, Some(Change::Act(arguments.act)), &arguments.detail, false)
            .await?;
    context.screen.show(&view, |view| view.describe(context.now.time_zone()))
}

#[derive(Serialize)]
struct ChangeDecisionView {
    act: u64,
    approved: bool,
    due: Option<String>,
    /// The effect on retention, for a change that reduces it.
    #[serde(skip_serializing_if = "Option::is_none")]
    diff: Option<VerdictsView>,
}

async fn decide(arguments: &DecideArgs, approve: bool, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let acts = if approve { list_pending(&client, false).await?.acts } else { Vec::new() };
    let change = Some(Change::Act(arguments.act));
    let diff = match acts.iter().any(|act| act.act == arguments.act && reduces_retention(&act.what))
    {
        true => {
            Some(evaluate_retention(&client, change, &RetentionDetailArgs::default(), false).await?)
        }
        false => None,
    };
    let request = v1::DecideActRequest {
        write_id: Some(client.next_write_id()),
        act: arguments.act,
        approve,
    };
    let answer = client
        .call("recording the decision", |channel| {
            let request = request.clone();
            async move { ActsClient::new(channel).decide_act(request).await }
        })
        .await?;
    let due = (answer.due_ms > 0).then(|| views::time(answer.due_ms));
    let view = ChangeDecisionView { act: arguments.act, approved: approve, due, diff };
    let diff = view.diff.as_ref().map(|diff| diff.describe(context.now.time_zone()) + "\n");
    context.screen.show(&view, |view| match &view.due {
        Some(due) => format!(
            "{}approved     change {}, takes effect at {}\n\
             To cancel it before then, run `strongroom pending cancel {}`.\n",
            diff.unwrap_or_default(),
            view.act,
            views::local(due, context.now.time_zone()),
            view.act
        ),
        None => format!("canceled     change {}\n", view.act),
    })
}

async fn delay(arguments: &DelayArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let now = list_pending(&client, false).await?;
    if arguments.time < now.delay_ms {
        if arguments.floor && !now.floor {
            return Err(Error::usage("cannot set --floor and shorten the delay at the same time")
                .with_remedy(
                    "set --floor with the current delay first, then request the shorter delay",
                ));
        }
        return request("", arguments.time, None, context).await;
    }
    let request = v1::SetActDelayRequest {
        write_id: Some(client.next_write_id()),
        delay_ms: arguments.time,
        floor: arguments.floor,
    };
    client
        .call("setting the delay", |channel| {
            let request = request.clone();
            async move { ActsClient::new(channel).set_act_delay(request).await }
        })
        .await?;
    let view = serde_json::json!({
        "delay_ms": arguments.time,
        "floor": arguments.floor || now.floor,
    });
    context.screen.show(&view, |_| {
        format!("Approved changes now take effect after {}\n", datetime::duration(arguments.time))
    })
}
