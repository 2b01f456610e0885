//! `strongroom snapshot`: saves the coordinators' full state to one file, and inspects and restores
//! such files. The leader is confirmed before and after saving (invariant S1).

mod catalog;
mod damage;
mod extra_bundles;
mod fetch;
mod preflight;
mod previous_restore;
mod reading;
mod restore;
mod status;

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use client::{Client, Error, Result};
use coordinator::snapshot_file::{
    SnapshotFileError, SnapshotFileSummary, SnapshotInspection, SnapshotRowCounts,
    VerifiedSnapshot, VerifyingSnapshotWriter, reopen_from_disk,
};
use proto::ApiError;
use proto::v1;
use proto::v1::fleet_client::FleetClient;
use proto::v1::snapshot_part::Part;
use proto_types::{ByteCount, Code, LogTime};
use serde::Serialize;
use tokio::sync::mpsc;

use crate::context::Context;
use crate::out_file::OutFile;
use crate::output::{count, is_wide};
use crate::views::AuditPositionView;

/// Idle timeout for the stream. A silent leader may be paused or partitioned.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of retries before an error is final.
const TRIES_MAX: u32 = 8;
/// Delay between retries, about the duration of an election.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Number of 1 MiB chunks buffered between the network and the disk.
const PIECES_MAX: usize = 4;

/// Commands for coordinator snapshots.
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the coordinators' state to a file (requires the operator role)
    #[command(after_help = "Examples:
  # Save the state and all backup data
  strongroom snapshot save prod.snapshot --include-bundles

  # Save only the state
  strongroom snapshot save prod-state.snapshot")]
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
    /// Create the empty fleet with `strongroom fleet init --from-snapshot`, from a file that
    /// `strongroom snapshot save` or the snapshot schedule wrote.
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
    /// Include all bundles, which stay encrypted
    #[arg(long)]
    pub include_bundles: bool,
    /// Limit the download to this many bytes per second. 0 means unlimited
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    pub limit: u64,
}

/// Arguments of `snapshot inspect`.
#[derive(Debug, Args)]
pub struct InspectArgs {
    /// Snapshot file
    pub file: PathBuf,
}

/// Summary of an intact snapshot.
#[derive(Debug, Serialize)]
struct SnapshotView {
    file: PathBuf,
    bytes: u64,
    /// Always `good`: complete, unmodified and finalized by its leader. Other outcomes are errors.
    verdict: &'static str,
    fleet: String,
    fleet_id: String,
    index: u64,
    confirmed_index: u64,
    sealed_index: u64,
    term: u64,
    leader_id: u64,
    log_time: String,
    log_time_ms: u64,
    state_bytes: u64,
    state: SnapshotRowCounts,
    includes_bundles: bool,
    bundles: u64,
    bundle_bytes: u64,
    /// Number of needed bundles that no coordinator had, so that they are not in the file.
    absent_bundles: u64,
    /// The last audit log entry, with its recomputed hash.
    audit_head: AuditPositionView,
    /// Number of audit log entries that the saving coordinator did not have.
    audit_missing: u64,
    /// Size of the closed audit log segments, in bytes.
    audit_bytes: u64,
    state_sha256: String,
    /// SHA-256 over the digests of all entries.
    sums_sha256: String,
    /// Number of restarts caused by leader changes. Always 0 for `inspect`.
    retries: u32,
}

impl SnapshotView {
    fn of(file: &Path, bytes: u64, found: SnapshotFileSummary, retries: u32) -> Self {
        Self {
            file: file.to_owned(),
            bytes,
            verdict: "good",
            fleet: found.meta.fleet_name,
            fleet_id: found.meta.fleet.to_string(),
            index: found.meta.index,
            confirmed_index: found.meta.confirmed_index,
            sealed_index: found.seal.sealed_index,
            term: found.meta.term,
            leader_id: found.meta.leader,
            log_time: client::datetime::rfc3339(LogTime::from_millis(found.meta.log_time_ms)),
            log_time_ms: found.meta.log_time_ms,
            state_bytes: found.state_bytes,
            state: found.counts,
            includes_bundles: found.meta.includes_bundles,
            bundles: found.bundles,
            bundle_bytes: found.bundle_bytes,
            absent_bundles: found.absent_bundles,
            audit_missing: found.audit.missing,
            audit_bytes: found.audit_bytes,
            audit_head: found.audit.head.into(),
            state_sha256: hex::encode(found.state_sha256),
            sums_sha256: found.seal.sums_sha256,
            retries,
        }
    }

    /// Formats the Raft position and checksums, for `-o wide`.
    fn describe_internals(&self) -> String {
        format!(
            "log      index {}, confirmed at {}, finalized at {}\nleader   node {} in term {}\n\
             sha256   state {}\n         all   {}\n",
            self.index,
            self.confirmed_index,
            self.sealed_index,
            self.leader_id,
            self.term,
            self.state_sha256,
            self.sums_sha256,
        )
    }

    fn describe(&self) -> String {
        let bundles = if self.includes_bundles {
            format!(
                "{} included, {}",
                count(self.bundles, "bundle"),
                ByteCount::new(self.bundle_bytes)
            )
        } else {
            "not included; they remain on the coordinators".to_owned()
        };
        let audit = match (self.audit_head.number, self.audit_missing) {
            (0, _) => "no entries".to_owned(),
            (last, 0) => format!("{}, complete and intact", count(last, "entry")),
            (last, missing) => format!("{}, {missing} of them missing", count(last, "entry")),
        };
        let verdict = match self.absent_bundles {
            0 => "intact".to_owned(),
            absent => format!(
                "intact, but missing {} that no coordinator had; the affected backups cannot be \
                 restored from it",
                count(absent, "bundle")
            ),
        };
        let details = if is_wide() { self.describe_internals() } else { String::new() };
        format!(
            "{}: {verdict}\n\
             fleet    {} ({})\n\
             time     {}\n\
             state    {}, {}, {}, {}\n\
             audit    {audit}\n\
             bundles  {bundles}\n\
             {details}",
            agent::escape::path(&self.file),
            agent::escape::plain(&self.fleet),
            self.fleet_id,
            self.log_time,
            ByteCount::new(self.state_bytes),
            count(self.state.clusters, "cluster"),
            count(self.state.points, "backup"),
            count(self.state.bundles, "bundle"),
        )
    }
}

pub(super) use damage::open;

pub(crate) async fn run(verb: SnapshotCommand, context: &Context) -> Result<()> {
    match verb {
        SnapshotCommand::Save(arguments) => save(&arguments, context).await,
        SnapshotCommand::Fetch(arguments) => fetch::run(&arguments, context).await,
        SnapshotCommand::Restore(arguments) => restore::run(&arguments, context).await,
        SnapshotCommand::Status => status::run(context).await,
        SnapshotCommand::Inspect(arguments) => {
            let (found, bytes) = inspect(&arguments.file, context).await?;
            let view = SnapshotView::of(&arguments.file, bytes, found.summary, 0);
            context.screen.show(&view, SnapshotView::describe)
        }
    }
}

fn file_error(error: &SnapshotFileError, path: &Path) -> Error {
    Error::new(error.code(), format!("{}: {error}", path.display()))
}

async fn inspect(path: &Path, context: &Context) -> Result<(SnapshotInspection, u64)> {
    let path = path.to_owned();
    let inspected = context.env.blocking("inspect a snapshot", move || {
        let about = std::fs::metadata(&path);
        let bytes = about.map_err(|error| Error::io("open", &path, &error))?.len();
        Ok((damage::inspect(&path)?, bytes))
    });
    inspected.await.map_err(|error| Error::new(Code::Internal, error.to_string()))?
}

fn require_absent(out: &Path) -> Result<()> {
    if std::fs::symlink_metadata(out).is_err() {
        return Ok(());
    }
    Err(Error::new(Code::AlreadyExists, format!("{} already exists", out.display()))
        .with_remedy("choose a different name, or move the existing file"))
}

/// Returns an unpredictable temporary path next to `out`, which no other user can have created in
/// advance.
fn temp_path_for(out: &Path, context: &Context) -> PathBuf {
    let mut drawn = [0; 8];
    context.env.random.fill(&mut drawn);
    let mut partial = out.to_owned().into_os_string();
    partial.push(format!(".{}.partial", hex::encode(drawn)));
    PathBuf::from(partial)
}

async fn save(arguments: &SaveArgs, context: &Context) -> Result<()> {
    let out = &arguments.to.path();
    require_absent(out)?;
    let client = context.connect()?;
    let partial = temp_path_for(out, context);
    let mut retries = 0;
    let saved = loop {
        // This already waits for a leader, so its errors are final.
        let stream = match begin(arguments, &client).await {
            Ok(stream) => stream,
            Err(error) => break Err(error),
        };
        let error = match receive(arguments, &partial, stream, context).await {
            Ok(proof) => break Ok(proof),
            Err(error) => error,
        };
        if !error.code().is_retryable() || retries == TRIES_MAX {
            break Err(error);
        }
        let _ = std::fs::remove_file(&partial);
        retries += 1;
        context.screen.warn(&format!(
            "the snapshot was interrupted ({}: {}); retrying with the new leader",
            error.code(),
            error.message()
        ));
        client.fail_over();
        tokio::time::sleep(RETRY_DELAY).await;
    };
    let proof = match saved {
        Ok(proof) => proof,
        Err(error) => {
            // Remove the partial file, and report the original error.
            let _ = std::fs::remove_file(&partial);
            return Err(error);
        }
    };
    if let Err(error) = publish(&partial, out) {
        let _ = std::fs::remove_file(&partial);
        return Err(Error::io("create", out, &error));
    }
    let view = SnapshotView::of(out, proof.bytes, proof.summary, retries);
    context
        .screen
        .show(&view, |view| format!("Saved and verified the snapshot.\n{}", view.describe()))
}

fn publish(partial: &Path, out: &Path) -> std::io::Result<()> {
    // Do not overwrite a file that was created in the meantime.
    let here = rustix::fs::CWD;
    let moved =
        rustix::fs::renameat_with(here, partial, here, out, rustix::fs::RenameFlags::NOREPLACE);
    if moved.is_err() {
        // Not every file system supports `RENAME_NOREPLACE`.
        std::fs::hard_link(partial, out)?;
        std::fs::remove_file(partial)?;
    }
    let directory = out.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

type SnapshotStreamMessage = std::result::Result<Option<v1::SnapshotPart>, ApiError>;

/// A snapshot stream from a coordinator, with its first message if that was already read.
struct SnapshotStream {
    first: Option<SnapshotStreamMessage>,
    rest: tonic::Streaming<v1::SnapshotPart>,
}

impl SnapshotStream {
    async fn message(&mut self) -> SnapshotStreamMessage {
        if let Some(first) = self.first.take() {
            return first;
        }
        let message = tokio::time::timeout(IDLE_TIMEOUT, self.rest.message()).await;
        let silent = |_| ApiError::new(Code::Unavailable, "timed out waiting for the leader");
        message.map_err(silent)?.map_err(ApiError::from)
    }
}

/// Opens the snapshot stream, directly from the leader if it is reachable and otherwise through
/// another coordinator.
async fn begin(arguments: &SaveArgs, client: &Client) -> Result<SnapshotStream> {
    let ask = async |from_leader: bool| {
        let include_bundles = arguments.include_bundles;
        let level_max = proto_types::Level::NEWEST.get().into();
        let request = v1::SaveSnapshotRequest { include_bundles, from_leader, level_max };
        client
            .call("saving a snapshot", |channel| async move {
                FleetClient::new(channel).save_snapshot(request).await
            })
            .await
            .map(|rest| SnapshotStream { first: None, rest })
    };
    let mut incoming = ask(true).await?;
    match incoming.message().await {
        Ok(Some(v1::SnapshotPart { part: Some(Part::LeaderAddress(address)) })) => {
            client.prefer(&address);
            Ok(ask(false).await?)
        }
        first => Ok(SnapshotStream { first: Some(first), ..incoming }),
    }
}

/// Receives a snapshot from one leader, then verifies it, syncs it and reads it back.
async fn receive(
    arguments: &SaveArgs,
    partial: &Path,
    mut incoming: SnapshotStream,
    context: &Context,
) -> Result<VerifiedSnapshot> {
    let (sender, receiver) = mpsc::channel(PIECES_MAX);
    let path = partial.to_owned();
    let writing = context.env.blocking("write a snapshot", move || write(&path, receiver));
    let bar = context.screen.byte_bar();
    let (shown, limit) = (bar.clone(), arguments.limit);
    // The future owns the sender, so the writer's stream ends when it completes.
    let reading = async move {
        loop {
            let Some(message) = incoming.message().await? else {
                return Err(ApiError::new(
                    Code::Unavailable,
                    "the leader stopped before the snapshot was complete",
                ));
            };
            let Some(part) = message.part else { continue };
            let is_seal = matches!(part, Part::Seal(_));
            if let Part::Data(data) = &part {
                shown.inc(data.len() as u64);
                if let Some(pause) = (data.len() as u64 * 1000).checked_div(limit) {
                    tokio::time::sleep(Duration::from_millis(pause)).await;
                }
            }
            // If sending fails, the writer reports the cause.
            if sender.send(part).await.is_err() || is_seal {
                return Ok(());
            }
        }
    };
    let (read, written): (std::result::Result<(), ApiError>, _) = futures::join!(reading, writing);
    bar.finish_and_clear();
    let written = written.map_err(|error| Error::new(Code::Internal, error.to_string()))?;
    // Report a stream error first, because it is the cause of a truncated file.
    read?;
    written
}

fn write(path: &Path, mut parts: mpsc::Receiver<Part>) -> Result<VerifiedSnapshot> {
    let io = |doing: &'static str| move |error| Error::io(doing, path, &error);
    let file = std::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(io("write"))?;
    let bad = |error: SnapshotFileError| file_error(&error, path);
    let mut writer = VerifyingSnapshotWriter::new(file).map_err(bad)?;
    while let Some(part) = parts.blocking_recv() {
        match part {
            Part::Entry(entry) => writer.entry(&entry.name, entry.bytes).map_err(bad)?,
            Part::Data(data) => writer.data(&data).map_err(bad)?,
            // Sent only in response to `from_leader`, which is handled before this.
            Part::LeaderAddress(_) => {}
            Part::Seal(seal) => {
                let (file, written) = writer.finish(&seal.into()).map_err(bad)?;
                file.sync_all().map_err(io("sync"))?;
                let synced = reopen_from_disk(file, path).map_err(io("read back"))?;
                written.read_back(synced).map_err(bad)?;
                return written.wait_for_verification().map_err(bad);
            }
        }
    }
    Err(Error::new(Code::Unavailable, "the snapshot stream ended early"))
}
