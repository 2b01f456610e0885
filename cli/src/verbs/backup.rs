//! `strongroom backup`: making, listing, inspecting and exporting recovery points.

pub mod diff;
pub mod history;
mod hold;
pub mod inspect;
pub(crate) mod lost;
pub mod now;
mod offline;

use std::path::PathBuf;

use agent::export::write_export;
use agent::point_store::{PointSelector, ProofInfo};
use agent::shown;
use clap::{Args, Subcommand};
use proto::fleet_client::FleetClient;
use proto::v1;
use proto::v1::ReadPurpose;
use proto::v1::catalog_client::CatalogClient;
use proto_types::{ByteCount, PointName};
use serde::Serialize;

use super::opening::{in_fleet, no_point, point_name};
use crate::context::Context;
use crate::error::{CliError, Result};
use crate::operator;
use crate::output::count;
use crate::progress;
use crate::views::{PointView, point_rows, revoked_line};
use crate::when::Sense;

/// Verbs about recovery points.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Ask the agent of this machine for a backup now, and wait until it is acknowledged
    Now(now::NowArgs),
    /// List recovery points, newest first
    List(ListArgs),
    /// Show one point; with a key, also what is in it
    Show(inspect::ShowArgs),
    /// Show the lines that differ between two points, of one cluster or of two
    Diff(diff::DiffArgs),
    /// Say when an object or a file changed, in which points and lines, and how each state comes back
    History(history::HistoryArgs),
    /// Read every byte of a point and check it; with a key, open every blob
    Verify(inspect::VerifyArgs),
    /// Write a point, still sealed, to one file that restores without any coordinator
    Export(ExportArgs),
    /// Hold a point: nobody can delete it before a date, nor its cluster (role operator)
    Hold(hold::HoldArgs),
    /// List the points that are held
    Holds(hold::HoldsArgs),
}

/// Arguments of `backup list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Only points of this cluster
    #[arg(long, value_name = "NAME")]
    pub cluster: Option<String>,
    /// At most this many; 0: all
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    pub limit: u64,
    /// Take the answer of any single coordinator, not confirmed by a majority
    #[arg(long)]
    pub stale: bool,
}

/// Arguments of `backup export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    /// The point, as `backup list` prints it; the same as without the option
    #[arg(
        long,
        value_name = "CLUSTER@NUMBER",
        value_parser = point_name,
        required_unless_present_any = ["offline", "cluster"],
        conflicts_with = "cluster"
    )]
    pub point: Option<PointName>,
    /// The file to write, which must not exist; with --offline also a directory for one file a
    /// point
    #[arg(long, value_name = "PATH")]
    pub out: PathBuf,
    /// Read the data directory of a coordinator that does not run, instead of asking the fleet;
    /// not a byte of it is changed
    #[arg(long, value_name = "DATA_DIR")]
    pub offline: Option<PathBuf>,
    #[command(flatten)]
    pub choice: offline::ChoiceArgs,
}

#[derive(Serialize)]
struct ExportView {
    point: String,
    file: PathBuf,
    bytes: u64,
    bundles: u64,
}

pub(crate) async fn run(verb: Verb, context: &Context) -> Result<()> {
    match verb {
        Verb::Now(arguments) => now::run(arguments, context).await,
        Verb::List(arguments) => list(arguments, context).await,
        Verb::Show(arguments) => inspect::show(&arguments, context).await,
        Verb::Diff(arguments) => diff::run(&arguments, context).await,
        Verb::History(arguments) => history::run(&arguments, context).await,
        Verb::Verify(arguments) => inspect::verify(&arguments, context).await,
        Verb::Export(arguments) => export(arguments, context).await,
        Verb::Hold(arguments) => hold::hold(&arguments, context).await,
        Verb::Holds(arguments) => hold::list(&arguments, context).await,
    }
}

async fn list(arguments: ListArgs, context: &Context) -> Result<()> {
    let (_, client) = operator::connect(context)?;
    let cluster = arguments.cluster.unwrap_or_default();
    let limit = if arguments.limit == 0 { u64::MAX } else { arguments.limit };
    let Listed { points, revoked } = listed(&client, &cluster, arguments.stale, limit).await?;
    let revoked: Vec<&str> = revoked.iter().map(String::as_str).collect();
    if let Some(line) = revoked_line(&revoked) {
        context.screen.warn(&line);
    }
    let points: Vec<PointView> = points.iter().map(PointView::from).collect();
    context.screen.show(&points, |points| {
        if points.is_empty() {
            return "no recovery points\n".to_owned();
        }
        point_rows(points, context.now.time_zone(), context.log_now())
    })
}

struct Listed {
    points: Vec<v1::Point>,
    /// Clusters that get no new ones.
    revoked: Vec<String>,
}

/// Recovery points, newest first; of all clusters where none is named.
pub(crate) async fn points(
    client: &FleetClient,
    cluster: &str,
    stale: bool,
    limit: u64,
) -> Result<Vec<v1::Point>> {
    Ok(listed(client, cluster, stale, limit).await?.points)
}

/// The same, with the clusters that are revoked.
async fn listed(client: &FleetClient, cluster: &str, stale: bool, limit: u64) -> Result<Listed> {
    let mut request =
        v1::ListPointsRequest { cluster_name: cluster.to_owned(), stale, ..Default::default() };
    let mut left = limit;
    let mut listed = Listed { points: Vec::new(), revoked: Vec::new() };
    while left > 0 {
        request.page_size = left;
        let page = client
            .call("listing the recovery points", |channel| {
                let request = request.clone();
                async move { CatalogClient::new(channel).list_points(request).await }
            })
            .await?;
        left = left.saturating_sub(page.points.len() as u64);
        listed.points.extend(page.points);
        listed.revoked = page.revoked_clusters;
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    Ok(listed)
}

async fn export(mut arguments: ExportArgs, context: &Context) -> Result<()> {
    if let Some(point) = arguments.choice.cluster.take_if(|name| name.contains('@')) {
        if arguments.choice.at.is_some() || arguments.choice.all {
            return Err(CliError::usage(format!(
                "{point} is one point: --at and --all choose none"
            ))
            .with_remedy("name the cluster alone, or leave the option out"));
        }
        arguments.point = Some(point_name(&point).map_err(CliError::usage)?);
    }
    if let Some(directory) = &arguments.offline {
        return offline::export(directory, &arguments, context).await;
    }
    let at = arguments.choice.at.as_ref();
    let at = at.map(|text| context.moment("--at", text, Sense::AsOf)).transpose()?;
    let newest = at.as_ref().map_or(PointSelector::Newest, |at| PointSelector::At(at.time));
    let (cluster, selector) = match (&arguments.point, &arguments.choice.cluster) {
        (Some(point), _) => (&point.cluster, PointSelector::Sequence(point.sequence)),
        (None, Some(cluster)) => (cluster, newest),
        (None, None) => return Err(CliError::usage("name the point, or its cluster")),
    };
    let found = in_fleet(context, cluster, selector, ReadPurpose::Export).await;
    let found = found.map_err(|error| no_point(error, cluster, at.as_ref()))?;
    let info = found.store.point();
    let point = format!("{cluster}@{}", info.sequence);
    for proof in info.proofs.iter().filter(|proof| proof.state != "proved") {
        let ProofInfo { source, state, reason } = proof;
        context.screen.warn(&format!("in {point} source {source} is {state}: {reason}"));
    }
    let (bar, progress) = progress::shown(&context.screen);
    let written = write_export(&found.store, &arguments.out, &context.env, progress).await;
    found.store.end().await;
    bar.finish_and_clear();
    let written = written?;
    let view =
        ExportView { point, file: written.path, bytes: written.bytes, bundles: written.bundles };
    context.screen.show(&view, |view| {
        format!(
            "exported {} to {} ({}, {}, read back and verified)\n\
             restore it without any coordinator with `strongroom restore --from FILE`\n",
            view.point,
            shown::path(&view.file),
            ByteCount::new(view.bytes),
            count(view.bundles, "bundle")
        )
    })
}
