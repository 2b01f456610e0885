//! `strongroom snapshot`: saves the coordinators' full state to one file, and inspects and restores
//! such files.

mod fetch;
mod restore;
mod status;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use client::Result;
use client::server::snapshots::{self, SaveOptions, SnapshotView, require_absent};
use proto_types::ByteCount;

use crate::commands::flags::out_file::OutFile;
use crate::context::Context;
use crate::output::{count, is_wide};

/// Commands for coordinator snapshots.
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the coordinators' state to a file (requires the operator role)
    ///
    /// The snapshot also contains the backups, which stay encrypted, unless a bucket has them.
    #[command(after_help = "Examples:
  # Save everything that a recovery needs, apart from the bucket
  strongroom snapshot save prod.snapshot

  # Include the backups in the bucket too
  strongroom snapshot save prod.snapshot --include-bundles")]
    Save(SaveArgs),
    /// Verify a snapshot file and summarize its contents, without a coordinator
    #[command(after_help = "Examples:
  # Verify a snapshot
  strongroom snapshot inspect prod.snapshot

  # Include its Raft position and checksums
  strongroom snapshot inspect prod.snapshot -o wide")]
    Inspect(InspectArgs),
    /// Download a scheduled snapshot from its directory or bucket, without a coordinator
    #[command(after_help = "Examples:
  # Download the newest scheduled snapshot
  strongroom snapshot fetch prod.snapshot --config coordinator.toml")]
    Fetch(fetch::FetchArgs),
    /// Restore the coordinators' state into an empty fleet (requires the admin role)
    ///
    /// First run `strongroom fleet init --from-snapshot FILE`, which recreates the fleet without
    /// its data. Then run this command with the same file. You can use a scheduled snapshot or
    /// one from `strongroom snapshot save`.
    #[command(after_help = "Examples:
  # Restore a snapshot, prompting for the shares
  strongroom snapshot restore prod.snapshot --shares

  # Take missing bundles from an old disk
  strongroom snapshot restore prod.snapshot --shares --bundles-from /mnt/old/data/bundles

  # Cancel an unfinished restore
  strongroom snapshot restore --abandon")]
    Restore(restore::RestoreArgs),
    /// Show the last successful scheduled snapshot and any problems
    #[command(after_help = "Examples:
  # Check that scheduled snapshots work
  strongroom snapshot status")]
    Status,
}

/// Arguments of `snapshot save`.
#[derive(Debug, Args)]
pub struct SaveArgs {
    /// The file to write.
    #[command(flatten)]
    pub to: OutFile,
    /// Include the backup data (bundles), even if a bucket has it
    #[arg(long)]
    pub include_bundles: bool,
    /// Omit the backup data, even if no bucket has it
    #[arg(long, conflicts_with = "include_bundles")]
    pub no_bundles: bool,
    /// Maximum download rate per second, such as 16MiB. 0 means unlimited
    #[arg(long = "limit-rate", value_name = "SIZE", default_value = "0", value_parser = crate::commands::flags::size::parse)]
    pub limit: u64,
}

/// Arguments of `snapshot inspect`.
#[derive(Debug, Args)]
pub struct InspectArgs {
    /// Snapshot file
    pub file: PathBuf,
}

/// Formats the Raft position and checksums, for `-o wide`.
fn describe_internals(view: &SnapshotView) -> String {
    format!(
        "log      index {}, confirmed at {}, finalized at {}\nleader   node {} in term {}\n\
         sha256   state {}\n         all   {}\n",
        view.index,
        view.confirmed_index,
        view.sealed_index,
        view.leader_id,
        view.term,
        view.state_sha256,
        view.sums_sha256,
    )
}

fn describe(view: &SnapshotView) -> String {
    let bundles = if view.includes_bundles {
        format!("{} included, {}", count(view.bundles, "bundle"), ByteCount::new(view.bundle_bytes))
    } else if view.omitted_bundles == 0 && view.state.bundles > view.absent_bundles {
        "not included; they are in the bucket".to_owned()
    } else {
        "not included".to_owned()
    };
    let audit = match (view.audit_head.number, view.audit_missing) {
        (0, _) => "no entries".to_owned(),
        (last, 0) => format!("{}, complete and intact", count(last, "entry")),
        (last, missing) => format!("{}, {missing} of them missing", count(last, "entry")),
    };
    let verdict = match (view.omitted_bundles, view.absent_bundles) {
        (0, 0) => "intact".to_owned(),
        (1.., _) => "intact, but it lacks backups that no bucket keeps. If you lose the \
            coordinators' disks, you cannot restore them from this snapshot"
            .to_owned(),
        (0, absent) => format!(
            "intact, but missing {} that no coordinator had; the affected backups cannot be \
             restored from it",
            count(absent, "bundle")
        ),
    };
    let details = if is_wide() { describe_internals(view) } else { String::new() };
    format!(
        "{}: {verdict}\n\
         fleet    {} ({})\n\
         time     {}\n\
         state    {}, {}, {}, {}\n\
         audit    {audit}\n\
         bundles  {bundles}\n\
         {details}",
        backup::text::escape::path(&view.file),
        backup::text::escape::plain(&view.fleet),
        view.fleet_id,
        view.log_time,
        ByteCount::new(view.state_bytes),
        count(view.state.clusters, "cluster"),
        count(view.state.points, "backup"),
        count(view.state.bundles, "bundle"),
    )
}

pub(crate) async fn run(verb: SnapshotCommand, context: &Context) -> Result<()> {
    match verb {
        SnapshotCommand::Save(arguments) => save(&arguments, context).await,
        SnapshotCommand::Fetch(arguments) => fetch::run(&arguments, context).await,
        SnapshotCommand::Restore(arguments) => restore::run(&arguments, context).await,
        SnapshotCommand::Status => status::run(context).await,
        SnapshotCommand::Inspect(arguments) => {
            let view = snapshots::inspect_file(&arguments.file, &context.env).await?;
            context.screen.show(&view, describe)
        }
    }
}

async fn save(arguments: &SaveArgs, context: &Context) -> Result<()> {
    let out = &arguments.to.path();
    require_absent(out)?;
    let client = context.connect()?;
    let SaveArgs { include_bundles, no_bundles, limit, .. } = *arguments;
    let options = SaveOptions { include_bundles, no_bundles, limit };
    let view = client.save_snapshot(out, options).await?;
    context
        .screen
        .show(&view, |view| format!("Saved and verified the snapshot.\n{}", describe(view)))
}
