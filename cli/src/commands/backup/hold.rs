//! `strongroom backup hold` and `holds`: places and lists holds, which protect a backup from
//! deletion until a date.

use std::collections::BTreeSet;

use clap::Args;
use client::datetime::TimeArgumentUsage;
use client::{Client, Result};
use jiff::tz::TimeZone;
use proto::v1;
use proto::v1::acts_client::ActsClient;
use proto_types::PointName;
use serde::Serialize;

use crate::commands::key_args::point_name;
use crate::context::Context;
use crate::output::TextTable;
use crate::selector::ClusterArgs;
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
    #[arg(value_name = "CLUSTER@NUMBER", value_parser = point_name)]
    pub point: PointName,
    /// A duration such as 90d, or a date such as 2027-06-30, which includes that day; at most ten years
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

#[derive(Serialize)]
pub(crate) struct HoldView {
    point: String,
    until: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    /// The kind of the open finding that holds the backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    finding: Option<String>,
}

pub(super) async fn hold(arguments: &HoldArgs, context: &Context) -> Result<()> {
    let until = context.parse_time("--until", &arguments.until, TimeArgumentUsage::Deadline)?;
    let client = context.connect()?;
    let PointName { cluster, sequence } = &arguments.point;
    let request = v1::HoldPointRequest {
        write_id: Some(client.next_write_id()),
        cluster_name: cluster.clone(),
        sequence: sequence.get(),
        until_ms: until.time.as_millis(),
    };
    let held = client
        .call("placing the hold", |channel| {
            let request = request.clone();
            async move { ActsClient::new(channel).hold_point(request).await }
        })
        .await?;
    let view = HoldView {
        point: arguments.point.to_string(),
        until: views::time(held.until_ms),
        by: None,
        finding: None,
    };
    context.screen.show(&view, |view| {
        let until = views::local(&view.until, context.now.time_zone());
        format!("held         {}: it cannot be deleted until {until}\n", view.point)
    })
}

pub(super) async fn list(arguments: &HoldsArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let names = arguments.clusters.names(&client, arguments.stale).await?;
    let views = holds(&client, names.as_ref(), arguments.stale).await?;
    context.screen.show(&views, |views| hold_rows(views, context.now.time_zone()))
}

/// Returns the holds of the named clusters, or of all clusters, sorted by cluster.
pub(crate) async fn holds(
    client: &Client,
    names: Option<&BTreeSet<String>>,
    stale: bool,
) -> Result<Vec<HoldView>> {
    let mut holds = client.holds(stale).await?;
    holds.retain(|hold| names.is_none_or(|names| names.contains(&hold.cluster)));
    holds.sort_by(|one, other| one.cluster.cmp(&other.cluster));
    let view = |hold: v1::HeldPoint| HoldView {
        point: format!("{}@{}", hold.cluster, hold.sequence),
        until: views::time(hold.until_ms),
        by: Some(hold.by),
        finding: Some(hold.finding).filter(|kind| !kind.is_empty()),
    };
    Ok(holds.into_iter().map(view).collect())
}

pub(crate) fn hold_rows(views: &[HoldView], zone: &TimeZone) -> String {
    if views.is_empty() {
        return "no holds\n".to_owned();
    }
    let mut rows = TextTable::new(&["BACKUP", "UNTIL", "BY"]);
    for view in views {
        rows.push([
            view.point.clone(),
            match &view.finding {
                Some(kind) => format!("the finding {kind} is cleared"),
                None => views::local(&view.until, zone),
            },
            view.by.clone().unwrap_or_default(),
        ]);
    }
    rows.render()
}
