//! `strongroom backup hold` and `holds`: places and lists holds, which protect a backup from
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
  strongroom backup hold harbour@12 --until 2030-06-30")]
pub struct HoldArgs {
    /// The backup ID, such as harbour@12
    #[arg(id = "point", value_name = "CLUSTER@NUMBER")]
    pub backup: BackupId,
    /// A duration such as 90d, or the last day of the hold, such as 2027-06-30. The maximum is
    /// ten years
    #[arg(long, value_name = "DURATION|TIME")]
    pub until: String,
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
    let view = context.connect()?.hold_backup(&arguments.backup, until.time).await?;
    context.screen.show(&view, |view| {
        let until = views::local(&view.until, context.now.time_zone());
        format!("held         {}: it cannot be deleted until {until}\n", view.point)
    })
}

pub(super) async fn list(arguments: &HoldsArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let names = arguments.clusters.names(&client, arguments.stale).await?;
    let views = client.list_holds(names.as_ref(), arguments.stale).await?;
    context.screen.show(&views, |views| views::hold_rows(views, context.now.time_zone()))
}
