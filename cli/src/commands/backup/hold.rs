//! `strongroom backup hold`, `release` and `holds`: manages holds, which protect a backup from
//! deletion until a date.

use clap::Args;
use client::Result;
use client::datetime::TimeArgumentUsage;
use proto_types::BackupId;

use crate::commands::flags::selector::ClusterArgs;
use crate::context::Context;
use crate::views;

/// Arguments of `backup hold`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Keep a backup for 90 days
  strongroom backup hold harbour@12 --until 90d
  # Keep a backup until the end of a day
  strongroom backup hold harbour@12 --until 2030-06-30
  # Keep a backup for the duration of an upgrade
  strongroom backup hold harbour@12 --until 14d --releasable")]
pub struct HoldArgs {
    /// The backup ID, such as harbour@12
    #[arg(id = "point", value_name = "CLUSTER@NUMBER")]
    pub backup: BackupId,
    /// A duration such as 90d, or the last day of the hold, such as 2027-06-30. The maximum is
    /// ten years
    #[arg(long, value_name = "DURATION|TIME")]
    pub until: String,
    /// Place a hold that you can end early with `strongroom backup release`
    #[arg(long)]
    pub releasable: bool,
}

/// Arguments of `backup release`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Release the hold that you placed with --releasable
  strongroom backup release harbour@12")]
pub struct ReleaseArgs {
    /// The backup ID, such as harbour@12
    #[arg(id = "point", value_name = "CLUSTER@NUMBER")]
    pub backup: BackupId,
}

/// Arguments of `backup holds`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # List all holds
  strongroom backup holds
  # List the holds of one cluster
  strongroom backup holds harbour")]
pub struct HoldsArgs {
    #[command(flatten)]
    clusters: ClusterArgs,
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    pub stale: bool,
}

pub(super) async fn hold(arguments: &HoldArgs, context: &Context) -> Result<()> {
    let until = context.parse_time("--until", &arguments.until, TimeArgumentUsage::Deadline)?;
    let (client, backup) = (context.connect()?, &arguments.backup);
    let view = match arguments.releasable {
        true => client.hold_backup_releasably(backup, until.time).await?,
        false => client.hold_backup(backup, until.time).await?,
    };
    context.screen.show(&view, |view| {
        let until = views::local(&view.until, context.now.time_zone());
        let unless = if view.releasable { ", unless you release it" } else { "" };
        format!("held         {}: it cannot be deleted until {until}{unless}\n", view.point)
    })
}

pub(super) async fn release(arguments: &ReleaseArgs, context: &Context) -> Result<()> {
    let left = context.connect()?.release_hold(&arguments.backup).await?;
    context.screen.show(&left, |left| {
        let others = match left.is_empty() {
            true => "retention applies to it again\n".to_owned(),
            false => {
                format!("other holds remain\n\n{}", views::hold_rows(left, context.now.time_zone()))
            }
        };
        format!("released     {}: {others}", arguments.backup)
    })
}

pub(super) async fn list(arguments: &HoldsArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let names = arguments.clusters.names(&client, arguments.stale).await?;
    let views = client.list_holds(names.as_ref(), arguments.stale).await?;
    context.screen.show(&views, |views| views::hold_rows(views, context.now.time_zone()))
}
