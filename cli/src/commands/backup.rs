//! `strongroom backup`: creates, lists, inspects and exports backups.

pub mod diff;
pub mod history;
pub(crate) mod hold;
pub mod inspect;
pub(crate) mod missing_items;
pub mod now;
mod offline;
pub mod verify;

use std::collections::BTreeSet;
use std::path::PathBuf;

use agent::export::write_export;
use agent::point_store::{PointSelector, ProofInfo};
use agent::{escape, stored_text};
use clap::{Args, Subcommand};
use client::backup::{PointView, find_in_fleet, point_not_found_at, status_word};
use client::datetime::TimeArgumentUsage;
use client::status::health_summary::first_names;
use client::{Client, Error, Result};
use proto::v1::catalog_client::CatalogClient;
use proto::v1::{self, ReadPurpose};
use proto_types::{ByteCount, PointName};
use serde::Serialize;

use super::key_args::point_name;
use crate::context::Context;
use crate::output::count;
use crate::progress;
use crate::selector::ClusterArgs;
use crate::views::{point_rows, revoked_line, show_with_warnings};

/// A coordinator rejects a selector with more terms.
const SERVER_TERMS_MAX: usize = 64;

/// Commands for backups.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Take a backup with the agent on this machine, and wait until it is committed
    Now(now::NowArgs),
    /// List backups, newest first
    List(ListArgs),
    /// Show the details of a backup, and its items if you pass a key
    Show(inspect::ShowArgs),
    /// Compare two backups, of one cluster or of two
    Diff(diff::DiffArgs),
    /// Show every version of an object or file; -o wide adds the restore commands
    History(history::HistoryArgs),
    /// Check that backups are intact
    ///
    /// Downloads the backup's encrypted data and checks its checksums and signatures. With a key, also
    /// decrypts it. With --all or -l, continues after a failure, and exits with code 6 if any cluster's
    /// newest backup is damaged or could not be checked.
    Verify(verify::VerifyArgs),
    /// Save a backup as one encrypted file that you can restore without a coordinator
    Export(ExportArgs),
    /// Protect a backup from deletion until a date (requires the operator role)
    ///
    /// A hold also prevents deleting the backup's cluster. It cannot be shortened or removed.
    Hold(hold::HoldArgs),
    /// List the backups that are protected by a hold
    Holds(hold::HoldsArgs),
}

/// Arguments of `backup list`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # List the backups of one cluster
  strongroom backup list harbour
  # List the 20 newest backups of the production clusters
  strongroom backup list -l env=prod --limit 20")]
pub struct ListArgs {
    #[command(flatten)]
    clusters: ClusterArgs,
    /// List at most this many backups; 0 lists all
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    pub limit: u64,
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    pub stale: bool,
}

/// Arguments of `backup export`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Export the newest backup of a cluster
  strongroom backup export harbour --out harbour.srx
  # Export the backup from a point in time
  strongroom backup export harbour --at 2026-03-01 --out march.srx
  # Export the newest backup of every cluster from a stopped coordinator's disk
  strongroom backup export --offline /var/lib/strongroom --out exports")]
pub struct ExportArgs {
    /// The backup ID; the same as the positional argument
    #[arg(
        long,
        visible_alias = "backup",
        value_name = "CLUSTER@NUMBER",
        value_parser = point_name,
        required_unless_present_any = ["offline", "cluster"],
        conflicts_with = "cluster"
    )]
    pub point: Option<PointName>,
    /// The file to create. With --offline, this can be a directory, which gets one file per backup
    #[arg(long, value_name = "PATH")]
    pub out: PathBuf,
    /// Read the data directory of a stopped coordinator, without modifying it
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

pub(crate) async fn run(verb: BackupCommand, context: &Context) -> Result<()> {
    match verb {
        BackupCommand::Now(arguments) => now::run(arguments, context).await,
        BackupCommand::List(arguments) => list(arguments, context).await,
        BackupCommand::Show(arguments) => inspect::show(&arguments, context).await,
        BackupCommand::Diff(arguments) => diff::run(&arguments, context).await,
        BackupCommand::History(arguments) => history::run(&arguments, context).await,
        BackupCommand::Verify(arguments) => verify::run(&arguments, context).await,
        BackupCommand::Export(arguments) => export(arguments, context).await,
        BackupCommand::Hold(arguments) => hold::hold(&arguments, context).await,
        BackupCommand::Holds(arguments) => hold::list(&arguments, context).await,
    }
}

async fn list(arguments: ListArgs, context: &Context) -> Result<()> {
    let selector = arguments.clusters.selector.parse()?;
    let client = context.connect()?;
    let request = v1::ListPointsRequest {
        cluster_name: arguments.clusters.name().unwrap_or_default().to_owned(),
        stale: arguments.stale,
        selector: selector.terms().iter().take(SERVER_TERMS_MAX).cloned().collect(),
        ..Default::default()
    };
    let names = match selector.is_empty() {
        true => None,
        false => arguments.clusters.names(&client, arguments.stale).await?,
    };
    let limit = if arguments.limit == 0 { u64::MAX } else { arguments.limit };
    let PointListing { points, revoked } =
        fetch_listing(&client, request, names.as_ref(), limit).await?;
    let revoked: Vec<&str> = revoked.iter().map(String::as_str).collect();
    let points: Vec<PointView> = points.iter().map(PointView::from).collect();
    let table = |points: &Vec<PointView>| match points.is_empty() {
        true => "no backups\n".to_owned(),
        false => point_rows(points, context.now.time_zone(), context.log_now()),
    };
    show_with_warnings(&context.screen, &points, table, revoked_line(&revoked).as_slice())?;
    // Repeat this at the end, because the newest rows scroll away first.
    let mut seen = BTreeSet::new();
    let newest = points.iter().filter(|point| seen.insert(&point.cluster));
    let bad: Vec<String> =
        newest.filter(|point| !point.proved).map(|point| point.point.clone()).collect();
    if !bad.is_empty() {
        context.screen.note(&format!(
            "newest backups that are not complete: {}. Run `strongroom backup show ID` to see why",
            first_names(&bad)
        ));
    }
    Ok(())
}

struct PointListing {
    points: Vec<v1::Point>,
    /// Revoked clusters, which can no longer commit backups.
    revoked: Vec<String>,
}

/// Returns the backups of `cluster`, newest first. An empty name selects all clusters.
pub(crate) async fn points(
    client: &Client,
    cluster: &str,
    stale: bool,
    limit: u64,
) -> Result<Vec<v1::Point>> {
    let request =
        v1::ListPointsRequest { cluster_name: cluster.to_owned(), stale, ..Default::default() };
    Ok(fetch_listing(client, request, None, limit).await?.points)
}

/// Lists backups and revoked clusters. `names` are the clusters that the selector matches, and are
/// needed because older coordinators ignore the selector in the request.
async fn fetch_listing(
    client: &Client,
    mut request: v1::ListPointsRequest,
    names: Option<&BTreeSet<String>>,
    limit: u64,
) -> Result<PointListing> {
    let is_selected = |name: &String| names.is_none_or(|names| names.contains(name));
    let mut left = limit;
    let mut listed = PointListing { points: Vec::new(), revoked: Vec::new() };
    request.page_size = limit;
    while left > 0 {
        let mut page = client
            .call("listing backups", |channel| {
                let request = request.clone();
                async move { CatalogClient::new(channel).list_points(request).await }
            })
            .await?;
        page.points.retain(|point| is_selected(&point.cluster_name));
        page.points.truncate(usize::try_from(left).unwrap_or(usize::MAX));
        left -= page.points.len() as u64;
        listed.points.extend(page.points);
        listed.revoked = page.revoked_clusters.into_iter().filter(is_selected).collect();
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
        // Request full pages if rows may be filtered out here.
        request.page_size = if names.is_some() { 0 } else { left };
    }
    Ok(listed)
}

async fn export(mut arguments: ExportArgs, context: &Context) -> Result<()> {
    if let Some(point) = arguments.choice.cluster.take_if(|name| name.contains('@')) {
        if arguments.choice.at.is_some() || arguments.choice.all {
            return Err(Error::usage(format!(
                "--at and --all cannot be used with the backup ID {point}"
            ))
            .with_remedy("pass only the cluster name, or remove the flag"));
        }
        arguments.point = Some(point_name(&point).map_err(Error::usage)?);
    }
    if let Some(directory) = &arguments.offline {
        return offline::export(directory, &arguments, context).await;
    }
    let at = arguments.choice.at.as_ref();
    let at =
        at.map(|text| context.parse_time("--at", text, TimeArgumentUsage::AsOf)).transpose()?;
    let newest = at.as_ref().map_or(PointSelector::Newest, |at| PointSelector::At(at.time));
    let (cluster, selector) = match (&arguments.point, &arguments.choice.cluster) {
        (Some(point), _) => (&point.cluster, PointSelector::Sequence(point.sequence)),
        (None, Some(cluster)) => (cluster, newest),
        (None, None) => return Err(Error::usage("pass a backup ID or a cluster name")),
    };
    let found = find_in_fleet(&context.session, cluster, selector, ReadPurpose::Export).await;
    let found = found.map_err(|error| point_not_found_at(error, cluster, at.as_ref()))?;
    let info = found.store.point();
    let point = format!("{cluster}@{}", info.sequence);
    for proof in info.proofs.iter().filter(|proof| proof.state != "proved") {
        let ProofInfo { source, state, reason } = proof;
        let (status, reason) = (status_word(state), stored_text::reason(reason));
        context
            .screen
            .warn(&format!("source {source} has the status {status} in {point}: {reason}"));
    }
    let (bar, progress) = progress::bar_with_listener(&context.screen);
    let written = write_export(&found.store, &arguments.out, &context.env, progress).await;
    found.store.end().await;
    bar.finish_and_clear();
    let written = written?;
    let view =
        ExportView { point, file: written.path, bytes: written.bytes, bundles: written.bundles };
    context.screen.show(&view, |view| {
        format!(
            "exported {} to {} ({}, {}, read back and verified)\n\
             to restore it without a coordinator, run `strongroom restore --from FILE`\n",
            view.point,
            escape::path(&view.file),
            ByteCount::new(view.bytes),
            count(view.bundles, "bundle")
        )
    })
}
