//! `strongroom backup`: creates, lists, inspects and exports backups.

pub mod diff;
pub mod history;
pub(crate) mod hold;
pub mod inspect;
pub mod now;
mod offline;
pub mod verify;

use std::collections::BTreeSet;
use std::path::PathBuf;

use backup::store::BackupSelector;
use backup::text::escape;
use clap::{Args, Subcommand};
use client::backup::{BackupList, BackupView, ListOptions};
use client::datetime::TimeArgumentUsage;
use client::name_list::first_names;
use client::{Error, Result};
use proto_types::{BackupId, ByteCount};

use super::flags::bucket_args::BucketArgs;
use crate::commands::flags::selector::ClusterArgs;
use crate::context::Context;
use crate::output::count;
use crate::views::{backup_rows, revoked_line, show_with_warnings};

/// Commands for backups.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Take a backup of selected clusters or with the local agent, and wait until it is committed
    Now(now::NowArgs),
    /// List backups, newest first
    List(ListArgs),
    /// Show the details of a backup. Pass a key to also list the objects and files in the backup
    Show(inspect::ShowArgs),
    /// Compare two backups from the same cluster or from different clusters
    Diff(diff::DiffArgs),
    /// Check that backups are intact
    ///
    /// Downloads the backup's encrypted data and checks its checksums and signatures. If you
    /// pass --decrypt or a key, the data is also decrypted. With --all or -l, a
    /// failure does not stop the remaining checks. The exit code is 6 if any of those backups is
    /// damaged or could not be checked.
    Verify(verify::VerifyArgs),
    /// Save a backup as one encrypted file that you can restore without a coordinator
    Export(ExportArgs),
    /// Protect a backup from deletion until a date (requires the operator role)
    ///
    /// A hold cannot be shortened or removed, unless you pass --releasable. A hold also prevents deleting the
    /// backup's cluster.
    Hold(hold::HoldArgs),
    /// End a releasable hold that you placed
    ///
    /// An admin also ends the releasable holds of revoked users.
    Release(hold::ReleaseArgs),
    /// List the backups that are protected by a hold
    Holds(hold::HoldsArgs),
}

/// Arguments of `backup list`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # List the backups of one cluster
  strongroom backup list harbour
  # List the 20 newest backups of the production clusters
  strongroom backup list -l env=prod --limit 20
  # List the backups in a bucket, without coordinators
  strongroom backup list --from s3://backups/fleet")]
pub struct ListArgs {
    #[command(flatten)]
    clusters: ClusterArgs,
    /// List at most this many backups; 0 lists all
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    pub limit: u64,
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long, conflicts_with = "from")]
    pub stale: bool,
    #[command(flatten)]
    bucket: BucketArgs,
}

/// Arguments of `backup export`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Export the newest backup of a cluster
  strongroom backup export harbour --out harbour.srx
  # Export the backup from a point in time
  strongroom backup export harbour --at 2026-03-01 --out march.srx
  # Export the newest backup of every cluster from a stopped coordinator's disk
  strongroom backup export --data-dir /var/lib/strongroom --out exports")]
pub struct ExportArgs {
    /// The backup ID; the same as the positional argument
    #[arg(id = "point", long = "backup",
        value_name = "CLUSTER@NUMBER",
        required_unless_present_any = ["offline", "cluster", "cluster_name"],
        conflicts_with_all = ["cluster", "cluster_name"]
    )]
    pub backup: Option<BackupId>,
    /// The same as the CLUSTER argument
    #[arg(long = "cluster", value_name = "NAME", conflicts_with = "cluster")]
    cluster_name: Option<String>,
    /// The file to create. With --data-dir, this can be a directory, which gets one file per backup
    #[arg(long, value_name = "PATH")]
    pub out: PathBuf,
    /// Read the data directory of a stopped coordinator, without modifying it
    #[arg(long = "data-dir", value_name = "DIR", conflicts_with = "from")]
    pub offline: Option<PathBuf>,
    #[command(flatten)]
    bucket: BucketArgs,
    #[command(flatten)]
    pub choice: offline::ChoiceArgs,
}

pub(crate) async fn run(verb: BackupCommand, context: &Context) -> Result<()> {
    match verb {
        BackupCommand::Now(arguments) => now::run(arguments, context).await,
        BackupCommand::List(arguments) => list(arguments, context).await,
        BackupCommand::Show(arguments) => inspect::show(&arguments, context).await,
        BackupCommand::Diff(arguments) => diff::run(&arguments, context).await,
        BackupCommand::Verify(arguments) => verify::run(&arguments, context).await,
        BackupCommand::Export(arguments) => export(arguments, context).await,
        BackupCommand::Hold(arguments) => hold::hold(&arguments, context).await,
        BackupCommand::Release(arguments) => hold::release(&arguments, context).await,
        BackupCommand::Holds(arguments) => hold::list(&arguments, context).await,
    }
}

async fn list(arguments: ListArgs, context: &Context) -> Result<()> {
    let selector = arguments.clusters.selector.parse()?;
    let context = &context.reading(arguments.bucket.url()).await?;
    let repository = context.session.repository()?;
    let options = ListOptions {
        cluster: arguments.clusters.name().map(str::to_owned),
        selector,
        limit: Some(arguments.limit).filter(|limit| *limit > 0),
        stale: arguments.stale,
    };
    let BackupList { backups, revoked_clusters } = repository.list_backups(&options).await?;
    let revoked: Vec<&str> = revoked_clusters.iter().map(String::as_str).collect();
    let table = |backups: &Vec<BackupView>| match backups.is_empty() {
        true => "no backups\n".to_owned(),
        false => backup_rows(backups, context.now.time_zone(), context.log_now()),
    };
    show_with_warnings(&context.screen, &backups, table, revoked_line(&revoked).as_slice())?;
    // Repeat this at the end, because the newest rows scroll away first.
    let mut seen = BTreeSet::new();
    let newest = backups.iter().filter(|backup| seen.insert(&backup.cluster));
    let bad: Vec<String> =
        newest.filter(|backup| !backup.proved).map(|backup| backup.point.clone()).collect();
    if !bad.is_empty() {
        context.screen.note(&context.session.adapt_advice(&format!(
            "newest backups that are not complete: {}. Run `strongroom backup show ID` to see why",
            first_names(&bad)
        )));
    }
    context.require_complete_catalog(arguments.clusters.name().as_slice())
}

async fn export(mut arguments: ExportArgs, context: &Context) -> Result<()> {
    if let Some(name) = arguments.cluster_name.take() {
        arguments.choice.cluster = Some(name);
    }
    if let Some(backup) = arguments.choice.cluster.take_if(|name| name.contains('@')) {
        if arguments.choice.at.is_some() || arguments.choice.all {
            return Err(Error::usage(format!(
                "--at and --all cannot be used with the backup ID {backup}"
            ))
            .with_remedy("pass only the cluster name, or remove the flag"));
        }
        arguments.backup =
            Some(backup.parse::<BackupId>().map_err(|it| Error::usage(it.to_string()))?);
    }
    if let Some(directory) = &arguments.offline {
        return offline::export(directory, &arguments, context).await;
    }
    let at = arguments.choice.at.as_ref();
    let at =
        at.map(|text| context.parse_time("--at", text, TimeArgumentUsage::AsOf)).transpose()?;
    let newest = at.as_ref().map_or(BackupSelector::Newest, |at| BackupSelector::At(at.time));
    let (cluster, selector) = match (&arguments.backup, &arguments.choice.cluster) {
        (Some(backup), _) => (&backup.cluster, BackupSelector::Sequence(backup.sequence)),
        (None, Some(cluster)) => (cluster, newest),
        (None, None) => {
            return Err(Error::usage("no backup is selected: pass a backup ID or a cluster name"));
        }
    };
    let repository = context.reading(arguments.bucket.url()).await?.session.repository()?;
    let view = repository.export_backup(cluster, selector, at.as_ref(), &arguments.out).await?;
    context.screen.show(&view, |view| {
        format!(
            "exported {} to {} ({}, {}, read back and verified)\n\
             to restore it without a coordinator, run `strongroom restore --from FILE --to DIR`\n",
            view.point,
            escape::path(&view.file),
            ByteCount::new(view.bytes),
            count(view.bundles, "bundle")
        )
    })
}
