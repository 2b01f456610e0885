//! Saves the coordinators' full state to one file, and inspects and restores such files. The
//! leader is confirmed before and after saving (invariant S1).

mod bundle_status;
pub mod catalog;
pub mod damage;
mod extra_bundles;
pub mod fetch;
mod preflight;
mod previous_restore;
mod reading;
pub mod restore;
pub mod schedule;

use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use coordinator_snapshot::{
    SnapshotFileError, SnapshotFileSummary, SnapshotInspection, SnapshotRowCounts,
    VerifiedSnapshot, VerifyingSnapshotWriter, reopen_from_disk,
};
use proto::atomic_file;
use proto::env::Env;
use proto::v1::fleet_client::FleetClient;
use proto::v1::snapshot_part::Part;
use proto::{ApiError, v1};
use proto_types::{Code, LogTime};
use serde::Serialize;
use tokio::sync::mpsc;

use crate::access::audit::entry::AuditPositionView;
use crate::{Client, Error, ProgressIndicator, ProgressUnit, Result};

/// Idle timeout for the stream. A silent leader may be paused or partitioned.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum number of retries before an error is final.
const TRIES_MAX: u32 = 8;

/// Delay between retries, about the duration of an election.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Number of 1 MiB chunks buffered between the network and the disk.
const PIECES_MAX: usize = 4;

/// Reports the progress of an upload or download whose total size is unknown.
struct TransferProgress {
    indicator: Arc<dyn ProgressIndicator>,
    done: AtomicU64,
}

impl TransferProgress {
    fn start(client: &Client) -> Arc<Self> {
        let indicator = client.observer().start_progress(ProgressUnit::Bytes);
        Arc::new(Self { indicator, done: AtomicU64::new(0) })
    }

    fn advance(&self, bytes: u64) {
        self.indicator.update("", self.done.fetch_add(bytes, Ordering::Relaxed) + bytes, 0);
    }

    fn finish(&self) {
        self.indicator.finish();
    }
}

/// Options of [`Client::save_snapshot`]. By default, a snapshot includes the bundles, which stay
/// encrypted, unless they are in the bucket and stay there.
#[derive(Debug, Clone, Copy, Default)]
pub struct SaveOptions {
    /// Include all bundles, even if the bucket has them. It overrides `no_bundles`.
    pub include_bundles: bool,
    /// Omit the bundles, even if no bucket has them.
    pub no_bundles: bool,
    /// Maximum download rate in bytes per second, or 0 for no limit.
    pub limit: u64,
}

/// Summary of an intact snapshot.
#[derive(Debug, Serialize)]
pub struct SnapshotView {
    pub file: PathBuf,
    pub bytes: u64,
    /// Always `good`: complete, unmodified and finalized by its leader. Other outcomes are errors.
    pub verdict: &'static str,
    pub fleet: String,
    pub fleet_id: String,
    pub index: u64,
    pub confirmed_index: u64,
    pub sealed_index: u64,
    pub term: u64,
    pub leader_id: u64,
    pub log_time: String,
    pub log_time_ms: u64,
    pub state_bytes: u64,
    pub state: SnapshotRowCounts,
    pub includes_bundles: bool,
    pub bundles: u64,
    pub bundle_bytes: u64,
    /// Number of needed bundles that no coordinator had, so that they are not in the file.
    pub absent_bundles: u64,
    /// Number of bundles that the coordinators had, but that neither the file nor a bucket keeps.
    pub omitted_bundles: u64,
    /// The last audit log entry, with its recomputed hash.
    pub audit_head: AuditPositionView,
    /// Number of audit log entries that the saving coordinator did not have.
    pub audit_missing: u64,
    /// Size of the closed audit log segments, in bytes.
    pub audit_bytes: u64,
    pub state_sha256: String,
    /// SHA-256 over the digests of all entries.
    pub sums_sha256: String,
    /// Number of restarts caused by leader changes. Always 0 for `inspect`.
    pub retries: u32,
    /// The newest snapshots of the empty fleets that `snapshot fetch` found at the same location.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<String>,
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
            log_time: crate::datetime::rfc3339(LogTime::from_millis(found.meta.log_time_ms)),
            log_time_ms: found.meta.log_time_ms,
            state_bytes: found.state_bytes,
            state: found.counts,
            includes_bundles: found.meta.includes_bundles,
            bundles: found.bundles,
            bundle_bytes: found.bundle_bytes,
            absent_bundles: found.absent_bundles,
            omitted_bundles: found.omitted_bundles,
            audit_missing: found.audit.missing,
            audit_bytes: found.audit_bytes,
            audit_head: found.audit.head.into(),
            state_sha256: hex::encode(found.state_sha256),
            sums_sha256: found.seal.sums_sha256,
            retries,
            skipped: Vec::new(),
        }
    }
}

/// Verifies a snapshot file and summarizes its contents.
#[proto::boxed]
pub async fn inspect_file(path: &Path, env: &Env) -> Result<SnapshotView> {
    let (found, bytes) = inspect(path, env).await?;
    Ok(SnapshotView::of(path, bytes, found.summary, 0))
}

fn file_error(error: &SnapshotFileError, path: &Path) -> Error {
    Error::new(error.code(), format!("{}: {error}", path.display()))
}

async fn inspect(path: &Path, env: &Env) -> Result<(SnapshotInspection, u64)> {
    let path = path.to_owned();
    let inspected = env.blocking("inspect a snapshot", move || {
        let about = std::fs::metadata(&path);
        let bytes = about.map_err(|error| Error::io("open", &path, &error))?.len();
        Ok((damage::inspect(&path)?, bytes))
    });
    inspected.await.map_err(|error| Error::new(Code::Internal, error.to_string()))?
}

/// Returns `ALREADY_EXISTS` if `out` exists.
pub fn require_absent(out: &Path) -> Result<()> {
    if std::fs::symlink_metadata(out).is_err() {
        return Ok(());
    }
    Err(Error::new(Code::AlreadyExists, format!("{} already exists", out.display()))
        .with_remedy("choose a different name, or move the existing file"))
}

/// Returns an unpredictable temporary path next to `out`, which no other user can have created in
/// advance.
fn temp_path_for(out: &Path, env: &Env) -> PathBuf {
    let mut drawn = [0; 8];
    env.random.fill(&mut drawn);
    let mut partial = out.to_owned().into_os_string();
    partial.push(format!(".{}.partial", hex::encode(drawn)));
    PathBuf::from(partial)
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
        let silent = |_| {
            ApiError::new(
                Code::Unavailable,
                "timed out waiting for the leader to send the snapshot",
            )
        };
        message.map_err(silent)?.map_err(ApiError::from)
    }
}

/// Opens the snapshot stream, directly from the leader if it is reachable and otherwise through
/// another coordinator.
async fn begin(options: SaveOptions, client: &Client) -> Result<SnapshotStream> {
    let ask = async |from_leader: bool| {
        let include_bundles = options.include_bundles;
        let level_max = proto_types::Level::NEWEST.get().into();
        let request = v1::SaveSnapshotRequest { include_bundles, from_leader, level_max };
        rpc!(client, "saving a snapshot", FleetClient::save_snapshot, request)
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
    options: SaveOptions,
    partial: &Path,
    mut incoming: SnapshotStream,
    client: &Client,
) -> Result<VerifiedSnapshot> {
    let (sender, receiver) = mpsc::channel(PIECES_MAX);
    let (path, env) = (partial.to_owned(), client.env().clone());
    let writing = client.env().blocking("write a snapshot", move || write(&path, receiver, &env));
    let bar = TransferProgress::start(client);
    let (shown, limit) = (bar.clone(), options.limit);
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
                shown.advance(data.len() as u64);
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
    bar.finish();
    let written = written.map_err(|error| Error::new(Code::Internal, error.to_string()))?;
    // Report a stream error first, because it is the cause of a truncated file.
    read?;
    written
}

fn write(path: &Path, mut parts: mpsc::Receiver<Part>, env: &Env) -> Result<VerifiedSnapshot> {
    let io = |action: &'static str| move |error| Error::io(action, path, &error);
    let file = std::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(io("write"))?;
    let bad = |error: SnapshotFileError| file_error(&error, path);
    let mut writer = VerifyingSnapshotWriter::new(file).map_err(bad)?;
    while let Some(part) = env.wait(parts.recv()) {
        match part {
            Part::Entry(entry) => writer.entry(&entry.name, entry.bytes).map_err(bad)?,
            Part::Data(data) => writer.data(&data).map_err(bad)?,
            // Sent only in response to `from_leader`, which is handled before this.
            Part::LeaderAddress(_) => {}
            Part::Seal(seal) => {
                let (file, written) = writer.finish(&seal.into()).map_err(bad)?;
                atomic_file::sync(&file).map_err(io("sync"))?;
                let synced = reopen_from_disk(file, path).map_err(io("read back"))?;
                written.read_back(synced).map_err(bad)?;
                return written.wait_for_verification().map_err(bad);
            }
        }
    }
    Err(Error::new(Code::Unavailable, "the snapshot stream ended early"))
}

impl Client {
    /// Saves a snapshot to the new file `out` and verifies it. Starts again if the leader changes.
    #[proto::boxed]
    pub async fn save_snapshot(
        &self,
        out: &Path,
        mut options: SaveOptions,
    ) -> Result<SnapshotView> {
        if !options.include_bundles && !options.no_bundles {
            let it = self.bundle_location().await?;
            options.include_bundles =
                it.home != "bucket" || !it.settled && it.in_bucket < it.bundles;
        }
        let partial = temp_path_for(out, self.env());
        let mut retries = 0;
        let saved = loop {
            // This already waits for a leader, so its errors are final.
            let stream = match begin(options, self).await {
                Ok(stream) => stream,
                Err(error) => break Err(error),
            };
            let error = match receive(options, &partial, stream, self).await {
                Ok(verification) => break Ok(verification),
                Err(error) => error,
            };
            if !error.code().is_retryable() || retries == TRIES_MAX {
                break Err(error);
            }
            let _ = std::fs::remove_file(&partial);
            retries += 1;
            self.observer().warn(&format!(
                "the snapshot was interrupted ({}: {}); retrying with the new leader",
                error.code(),
                error.cli_message()
            ));
            self.fail_over();
            tokio::time::sleep(RETRY_DELAY).await;
        };
        let verification = match saved {
            Ok(verification) => verification,
            Err(error) => {
                // Remove the partial file, and report the original error.
                let _ = std::fs::remove_file(&partial);
                return Err(error);
            }
        };
        if let Err(error) = atomic_file::publish(&partial, out) {
            let _ = std::fs::remove_file(&partial);
            return Err(Error::io("create", out, &error));
        }
        Ok(SnapshotView::of(out, verification.bytes, verification.summary, retries))
    }
}
