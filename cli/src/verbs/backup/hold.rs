//! `strongroom backup hold` and `holds`: marks that nobody can delete a recovery point before a date.

use clap::Args;
use proto::v1;
use proto::v1::acts_client::ActsClient;
use proto_types::PointName;
use serde::Serialize;

use crate::context::Context;
use crate::error::Result;
use crate::listing;
use crate::output::Rows;
use crate::verbs::opening::point_name;
use crate::when::Sense;
use crate::{operator, views};

/// Arguments of `backup hold`.
#[derive(Debug, Args)]
pub struct HoldArgs {
    /// The point, as `backup list` prints it
    #[arg(value_name = "CLUSTER@NUMBER", value_parser = point_name)]
    pub point: PointName,
    /// How long from now, as in 90d, or until which moment, as in 2027-06-30 (to the end of that day);
    /// at most ten years, and nothing makes it shorter afterwards
    #[arg(long, value_name = "TIME|MOMENT")]
    pub until: String,
}

/// Arguments of `backup holds`.
#[derive(Debug, Args)]
pub struct HoldsArgs {
    /// Take the answer of any single coordinator, not confirmed by a majority
    #[arg(long)]
    pub stale: bool,
}

#[derive(Serialize)]
struct HoldView {
    point: String,
    until: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    /// The kind of the open finding that holds the backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    finding: Option<String>,
}

pub(super) async fn hold(arguments: &HoldArgs, context: &Context) -> Result<()> {
    let until = context.moment("--until", &arguments.until, Sense::Deadline)?;
    let (_, client) = operator::connect(context)?;
    let PointName { cluster, sequence } = &arguments.point;
    let request = v1::HoldPointRequest {
        write_id: Some(client.next_write_id()),
        cluster_name: cluster.clone(),
        sequence: sequence.get(),
        until_ms: until.time.as_millis(),
    };
    let held = client
        .call("holding the point", |channel| {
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
        format!("held         {}, until {}: nobody can delete it before\n", view.point, view.until)
    })
}

pub(super) async fn list(arguments: &HoldsArgs, context: &Context) -> Result<()> {
    let (_, client) = operator::connect(context)?;
    let views: Vec<HoldView> = listing::holds(&client, arguments.stale)
        .await?
        .iter()
        .map(|hold| HoldView {
            point: format!("{}@{}", hold.cluster, hold.sequence),
            until: views::time(hold.until_ms),
            by: Some(hold.by.clone()),
            finding: Some(hold.finding.clone()).filter(|kind| !kind.is_empty()),
        })
        .collect();
    context.screen.show(&views, |views| {
        if views.is_empty() {
            return "nothing is held\n".to_owned();
        }
        let mut rows = Rows::new(&["POINT", "UNTIL", "BY"]);
        for view in views {
            rows.push([
                view.point.clone(),
                match &view.finding {
                    Some(kind) => format!("the finding {kind} is cleared"),
                    None => views::local(&view.until, context.now.time_zone()),
                },
                view.by.clone().unwrap_or_default(),
            ]);
        }
        rows.render()
    })
}
