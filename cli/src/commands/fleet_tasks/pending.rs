//! `strongroom pending`: manages requested admin actions, such as reducing retention, that take
//! effect only after a second admin's approval and a delay.

use clap::{Args, Subcommand};
use client::fleet::pending::{ChangeRequestedView, DelayChange, reduces_retention};
use client::{Result, datetime};

use crate::commands::cluster::erased::copy_rows;
use crate::commands::policy::RetentionDetailArgs;
use crate::context::Context;
use crate::output::TextTable;
use crate::views;
use crate::views::policy::VerdictsText;

/// Commands for pending changes.
#[derive(Debug, Subcommand)]
pub enum PendingCommand {
    /// List pending changes
    #[command(after_help = "Examples:
  # List changes that are waiting for approval or for their delay to pass
  strongroom pending list")]
    List(ListArgs),
    /// Show which backups would be pruned by a pending policy or label change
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
    /// Set the delay for destructive changes, such as deleting a cluster (requires the admin role)
    ///
    /// A longer delay applies immediately. A shorter delay needs approval from a second admin,
    /// and takes effect only after the current delay has passed.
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
    #[arg(id = "act", value_name = "ID")]
    pub id: u64,
    #[command(flatten)]
    detail: RetentionDetailArgs,
}

/// Arguments of `pending approve` and `pending cancel`.
#[derive(Debug, Args)]
pub struct DecideArgs {
    /// ID of the change, from `strongroom pending list`
    #[arg(id = "act", value_name = "ID")]
    pub id: u64,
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

/// Prints a requested change and the next steps.
pub(crate) fn show_requested(view: &ChangeRequestedView, context: &Context) -> Result<()> {
    context.screen.show(view, |view| {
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

async fn list(arguments: &ListArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let view = client.pending_changes(arguments.stale).await?;
    context.screen.show(&view, |view| {
        let mut rows =
            TextTable::new(&["ID", "CHANGE", "CLUSTER", "REQUESTED BY", "APPROVED BY", "DUE"]);
        for change in &view.acts {
            let dash = || "-".to_owned();
            rows.push([
                change.act.to_string(),
                change.what.clone(),
                change.cluster.clone().unwrap_or_else(dash),
                change.requested_by.clone(),
                change.approved_by.clone().unwrap_or_else(dash),
                crate::views::local(change.due.as_deref().unwrap_or("-"), context.now.time_zone()),
            ]);
        }
        let delay = datetime::duration(view.delay_ms);
        let floor = if view.floor { " (minimum 1d)" } else { "" };
        let frozen =
            if view.frozen { "; log time is frozen, so no change takes effect" } else { "" };
        let listed =
            if rows.is_empty() { "No pending changes.\n".to_owned() } else { rows.render() };
        let more =
            view.acts.iter().filter(|change| reduces_retention(&change.what)).map(|change| {
                let is_alone = change.approved_by.is_none() && change.due.is_some();
                let alone = if is_alone {
                    "; it needs no approval because there is only one admin"
                } else {
                    ""
                };
                format!(
                    "Run `strongroom pending show {}` to list the backups that would be \
                 pruned{alone}\n",
                    change.act
                )
            });
        let more: String = more.collect();
        format!("{listed}{more}Approved changes take effect after {delay}{floor}{frozen}\n")
    })
}

async fn show(arguments: &ShowArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let view = client.preview_change(arguments.id, &arguments.detail.scope()).await?;
    context.screen.show(&view, |view| view.describe(context.now.time_zone()))
}

async fn decide(arguments: &DecideArgs, approve: bool, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let view = client.decide_change(arguments.id, approve).await?;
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
    let floor = match client.set_change_delay(arguments.time, arguments.floor).await? {
        DelayChange::Applied { floor } => floor,
        DelayChange::Requested(view) => return show_requested(&view, context),
    };
    let view = serde_json::json!({
        "delay_ms": arguments.time,
        "floor": floor,
    });
    context.screen.show(&view, |_| {
        format!("Approved changes now take effect after {}\n", datetime::duration(arguments.time))
    })
}
