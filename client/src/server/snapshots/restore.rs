//! Restores a coordinator snapshot by uploading its bundles and state into an empty fleet. The
//! whole file is verified before the fleet is contacted, and interrupted uploads are resumed.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use coordinator_core::BundleLocation;
use coordinator_snapshot::{RestorableSnapshot, SnapshotFileEntry};
use futures::{StreamExt, stream};
use proto::v1::restore_client::RestoreClient;
use proto::{ApiError, v1};
use proto_types::{BundleId, Code, KeyFingerprint, count};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::bundle_status::{RestoredBundleStatus, wait_for_bundles};
use super::catalog::CatalogView;
use super::damage::DamageView;
use super::extra_bundles::find_extra_bundles;
use super::reading::{PIECES_MAX, SnapshotUploadItem, SnapshotUploadProgress, pump, read_snapshot};
use super::{
    RETRY_DELAY, TRIES_MAX, TransferProgress, catalog, damage, preflight, previous_restore,
};
use crate::backup::ListOptions;
use crate::keyring::recovery::LoadedRecoveryKey;
use crate::server::bootstrap::FleetSeed;
use crate::{Client, Error, Result};

/// Base timeout for sending one bundle or the state. It grows with the size.
const SEND_DEADLINE: Duration = Duration::from_secs(120);

/// Minimum transfer rate that the timeout allows for, in bytes per second.
const SEND_RATE_MIN: u64 = 256 << 10;

/// Retry delay after `BUSY`. A coordinator needs a minute to notice that a sender's host is gone.
const BUSY_PAUSE: Duration = Duration::from_secs(10);

const BUCKET_UNUSED: &str = "the snapshot's fleet stored its backups in a bucket, but this one stores \
    new backups only on the coordinators' disks. Run `strongroom fleet bundles --to bucket`";

/// Options of [`Client::restore_snapshot`].
#[derive(Debug, Clone, Default)]
pub struct SnapshotRestoreOptions {
    /// Directories in which to look for bundles that the snapshot lacks.
    pub bundles_from: Vec<PathBuf>,
    /// Restore the intact part of a damaged snapshot.
    pub partial: bool,
    /// Restore even if the fleet's name differs from the name in the snapshot.
    pub force: bool,
    /// Do not search the bucket for backups made after the snapshot.
    pub skip_catalog: bool,
}

/// The result of restoring a snapshot.
#[derive(Debug, Serialize)]
pub struct SnapshotRestoreView {
    pub file: PathBuf,
    pub fleet: String,
    pub fleet_id: String,
    pub generation: u32,
    pub clusters: u64,
    pub points: u64,
    pub bundles: u64,
    pub bundles_sent: u64,
    /// Number of bundles that no coordinator has. Backups that need one cannot be restored.
    pub bundles_absent: u64,
    /// Number of bundles that are expected in the bucket and have not been fetched.
    pub bundles_in_bucket: u64,
    /// IDs of the backups that need an absent bundle, newest first.
    pub damaged_points: Vec<String>,
    /// Number of times that the upload was interrupted and resumed.
    pub retries: u32,
    /// Whether an earlier run had completed the restore, so that this one at most uploaded bundles.
    pub restored_before: bool,
    /// Backups made after the snapshot, recovered from the bucket.
    pub catalog: CatalogView,
    /// The data that could not be restored, if the snapshot was damaged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damage: Option<DamageView>,
}

impl SnapshotRestoreView {
    /// Returns `PARTIAL` if the snapshot or the bucket's catalog was damaged, `DAMAGED` if backups
    /// lack bundles for another reason, and `UNAVAILABLE` if bundles are still to be fetched.
    pub fn require_complete(self) -> Result<()> {
        match self.damage {
            Some(damage) if !damage.is_harmless() => return Err(damage.into_error(self.points)),
            _ => self.catalog.require_complete()?,
        }
        if !self.damaged_points.is_empty() {
            return Err(damage::missing_bundles_error(&self.damaged_points));
        }
        if self.bundles_in_bucket > 0 {
            let message = format!(
                "the snapshot is restored, but {} could not be fetched from the bucket, so backups \
                 may be damaged",
                count(self.bundles_in_bucket, "bundle")
            );
            return Err(Error::new(Code::Unavailable, message).with_remedy(
                "check [bucket] in the coordinator's config and `strongroom finding list`, then run \
                 this command again",
            ));
        }
        Ok(())
    }
}

/// Checks that the recovery key matches the snapshot and decrypts its root CA key, before any
/// request is sent to the fleet.
fn check_key(found: &RestorableSnapshot, recovery: &LoadedRecoveryKey) -> Result<()> {
    let fleet = found.state.fleet().ok_or_else(|| {
        Error::new(Code::Damaged, "the snapshot contains no fleet; use another snapshot")
    })?;
    let known = KeyFingerprint::of_recovery_key(&fleet.recovery.hpke, &fleet.recovery.signing);
    recovery.check(known, "the snapshot's fleet")?;
    let Some(authority) = found.state.authority() else { return Ok(()) };
    let (root, encrypted) = (&authority.root_certificate, &authority.sealed_root_key);
    let opened =
        FleetSeed::reopen(fleet.id, &fleet.name, root, encrypted, Vec::new(), recovery.secret());
    opened.map(drop).map_err(|error| {
        Error::new(
            error.code(),
            format!("cannot decrypt the snapshot's CA: {}", error.cli_message()),
        )
        .with_remedy("use an older snapshot from before the damage")
    })
}

fn begin_request(
    options: &SnapshotRestoreOptions,
    found: &RestorableSnapshot,
) -> v1::BeginRestoreRequest {
    let meta = &found.meta;
    // The leader is always one of the snapshot's nodes.
    let nodes = meta.nodes.iter().copied().chain([meta.leader]);
    v1::BeginRestoreRequest {
        write_id: None,
        fleet_id: Bytes::copy_from_slice(meta.fleet.as_bytes()),
        fleet_name: meta.fleet_name.clone(),
        force: options.force,
        state_sha256: Bytes::copy_from_slice(&found.state_sha256),
        state_bytes: found.state_bytes,
        node_ids: nodes.collect::<BTreeSet<_>>().into_iter().collect(),
    }
}

struct SnapshotRestorer<'a> {
    client: &'a Client,
    /// `None` if there is only the state in `renumbered`.
    file: Option<PathBuf>,
    found: RestorableSnapshot,
    /// The state to send, if it differs from the one in the file.
    renumbered: Option<Bytes>,
    /// Whether the bundles stay in the bucket instead of moving to the coordinators' disks.
    keep_in_bucket: bool,
    catalog: CatalogView,
    extra_bundles: Vec<(BundleId, PathBuf, u64)>,
    begin: v1::BeginRestoreRequest,
    begun: v1::BeginRestoreResponse,
    done: Arc<Mutex<SnapshotUploadProgress>>,
    /// Bundles from `--bundles-from` whose content does not match their ID.
    bad: Mutex<BTreeSet<PathBuf>>,
    bar: Arc<TransferProgress>,
}

impl SnapshotRestorer<'_> {
    fn done(&self) -> std::sync::MutexGuard<'_, SnapshotUploadProgress> {
        self.done.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number of bundles and the bytes of state that have been uploaded.
    fn progress(&self) -> (usize, u64) {
        (self.done().bundles.len(), self.begun.received)
    }

    async fn run(mut self) -> Result<SnapshotRestoreView> {
        let retries = self.send_with_retries().await?;
        let request = v1::FinishRestoreRequest {
            write_id: Some(self.client.next_write_id()),
            restore_id: self.begun.restore_id.clone(),
            keep_in_bucket: self.keep_in_bucket,
        };
        let finished =
            rpc!(self.client, "finishing the restore", RestoreClient::finish, request).await?;
        let sent = self.done().bundles.len() as u64;
        let settled =
            wait_for_bundles(self.client, self.found.counts.bundles - sent, self.keep_in_bucket)
                .await?;
        Ok(self.view(RestoredBundleStatus { generation: finished.generation, ..settled }, retries))
    }

    /// Uploads everything, resuming after retryable errors. Returns the number of retries.
    async fn send_with_retries(&mut self) -> Result<u32> {
        let (mut retries, mut stalled_attempts) = (0, 0);
        loop {
            let before = self.progress();
            let error = match self.send_all().await {
                Ok(()) => break,
                Err(error) => error,
            };
            if !error.code().is_retryable() || stalled_attempts == TRIES_MAX {
                self.bar.finish();
                return Err(error.and_remedy(
                    "run the same command to resume, or `strongroom snapshot restore --abandon` \
                     to cancel the restore",
                ));
            }
            retries += 1;
            self.client.observer().warn(&format!(
                "the restore was interrupted ({}: {}); resuming with another coordinator",
                error.code(),
                error.cli_message()
            ));
            self.client.fail_over();
            let is_busy = error.code() == Code::Busy;
            tokio::time::sleep(if is_busy { BUSY_PAUSE } else { RETRY_DELAY }).await;
            // Ask the fleet how much of the state it has received.
            if !self.begun.restore_id.is_empty() {
                self.begun = begin_restore(self.client, &self.begin).await?;
            }
            stalled_attempts = if self.progress() > before { 0 } else { stalled_attempts + 1 };
        }
        self.bar.finish();
        Ok(retries)
    }

    /// Uploads the bundles that are still missing after an earlier run completed the restore, for
    /// example from a better copy of the snapshot or an old disk.
    async fn upload_missing(mut self, lacks: u64) -> Result<SnapshotRestoreView> {
        self.done().state = true;
        let retries = if lacks > 0 { self.send_with_retries().await? } else { 0 };
        self.bar.finish();
        let taken = self.done().taken;
        let expected = lacks.saturating_sub(taken);
        let settled = wait_for_bundles(self.client, expected, self.keep_in_bucket).await?;
        let view = self.view(settled, retries);
        Ok(SnapshotRestoreView { restored_before: true, bundles_sent: taken, ..view })
    }

    fn view(&self, settled: RestoredBundleStatus, retries: u32) -> SnapshotRestoreView {
        let (found, done) = (&self.found, self.done());
        let RestoredBundleStatus { generation, absent, in_bucket } = settled;
        // Other sources may have supplied bundles that the file has lost.
        let is_lost = |id: &BundleId| absent > 0 && !done.bundles.contains(id);
        let damage = DamageView::new(found, is_lost);
        SnapshotRestoreView {
            file: self.file.clone().unwrap_or_default(),
            fleet: found.meta.fleet_name.clone(),
            fleet_id: found.meta.fleet.to_string(),
            generation,
            clusters: found.counts.clusters,
            points: found.counts.points,
            bundles: found.counts.bundles,
            bundles_sent: done.bundles.len() as u64,
            bundles_absent: absent,
            bundles_in_bucket: in_bucket,
            damaged_points: Vec::new(),
            retries,
            restored_before: false,
            catalog: self.catalog.clone(),
            damage,
        }
    }

    /// Sends the file's bundles, then the state, then the `--bundles-from` files. No backup is
    /// visible until the state takes effect, so none is seen while its data is in transit.
    async fn send_all(&self) -> Result<()> {
        let (done, received) = (self.done.clone(), self.begun.received);
        let Some(path) = self.file.clone() else {
            let state = self.renumbered.clone().unwrap_or_default();
            return self.send(SnapshotUploadItem::of_state(&state, received)).await;
        };
        let (items, receiver) = mpsc::channel(1);
        let whole = self.found.damage.as_ref().map(|damage| damage.whole.clone());
        let (renumbered, env) = (self.renumbered.clone(), self.client.env().clone());
        let reading = self.client.env().blocking("read the snapshot", move || {
            read_snapshot(&env, &path, whole.as_ref(), renumbered.as_ref(), &done, received, &items)
        });
        let (sent, read) = futures::join!(self.send_items(receiver), reading);
        let read = read.map_err(|error| Error::new(Code::Internal, error.to_string()))?;
        // Report a read error first, because it is the cause of a failed upload.
        read?;
        sent?;
        let bad = self.bad.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for (id, path, bytes) in &self.extra_bundles {
            if self.done().bundles.contains(id) || bad.contains(path) {
                continue;
            }
            self.send_file(*id, path, *bytes).await?;
        }
        Ok(())
    }

    async fn send_file(&self, id: BundleId, path: &Path, bytes: u64) -> Result<()> {
        let (pieces, receiver) = mpsc::channel(PIECES_MAX);
        let shown = backup::text::escape::path(path).to_string();
        let (source, env) = (path.to_owned(), self.client.env().clone());
        let reading = self.client.env().blocking("read a bundle", move || {
            let mut file = File::open(&source)?;
            pump(&env, &mut file, &pieces)
        });
        let item =
            SnapshotUploadItem { entry: SnapshotFileEntry::Bundle(id), bytes, pieces: receiver };
        let (sent, read) = futures::join!(self.send(item), reading);
        let read = read.map_err(|error| Error::new(Code::Internal, error.to_string()))?;
        read.map_err(|error| Error::new(Code::LocalIo, format!("cannot read {shown}: {error}")))?;
        match sent {
            // Skip a damaged file instead of failing the restore.
            Err(error) if [Code::DigestMismatch, Code::Damaged].contains(&error.code()) => {
                self.client.observer().warn(&format!("skipping damaged bundle {shown}: {error:#}"));
                self.bad.lock().unwrap_or_else(PoisonError::into_inner).insert(path.to_owned());
                Ok(())
            }
            sent => sent,
        }
    }

    async fn send_items(&self, mut items: mpsc::Receiver<SnapshotUploadItem>) -> Result<()> {
        while let Some(item) = items.recv().await {
            self.send(item).await?;
        }
        Ok(())
    }

    async fn send(&self, item: SnapshotUploadItem) -> Result<()> {
        let limit = SEND_DEADLINE + Duration::from_secs(item.bytes / SEND_RATE_MIN);
        let entry = item.entry;
        let sending = async {
            match entry {
                SnapshotFileEntry::State => self.send_state(item).await,
                SnapshotFileEntry::Bundle(id) => self.send_bundle(id, item).await,
            }
        };
        let silent = |_| {
            ApiError::new(
                Code::DeadlineExceeded,
                "timed out uploading the snapshot to a coordinator",
            )
        };
        tokio::time::timeout(limit, sending).await.map_err(silent)??;
        match entry {
            SnapshotFileEntry::State => self.done().state = true,
            SnapshotFileEntry::Bundle(id) => {
                self.done().bundles.insert(id);
            }
        }
        Ok(())
    }

    async fn send_state(&self, item: SnapshotUploadItem) -> std::result::Result<(), ApiError> {
        use v1::send_state_request::Part;
        let begin = v1::SendStateBegin {
            restore_id: self.begun.restore_id.clone(),
            offset: self.begun.received,
        };
        let bar = self.bar.clone();
        let data = ReceiverStream::new(item.pieces).map(move |data| {
            bar.advance(data.len() as u64);
            v1::SendStateRequest { part: Some(Part::Data(data)) }
        });
        let first = v1::SendStateRequest { part: Some(Part::Begin(begin)) };
        let (channel, _) = self.client.channel();
        let answer =
            RestoreClient::new(channel).send_state(stream::iter([first]).chain(data)).await?;
        let received = answer.into_inner().received;
        if received >= self.found.state_bytes || self.begun.received >= self.found.state_bytes {
            return Ok(());
        }
        Err(ApiError::new(
            Code::Unavailable,
            "the restore stopped before all of the coordinators' state was uploaded from the \
             snapshot",
        ))
    }

    async fn send_bundle(
        &self,
        id: BundleId,
        item: SnapshotUploadItem,
    ) -> std::result::Result<(), ApiError> {
        use v1::upload_bundle_request::Part;
        let begin = v1::UploadBundleBegin {
            lease_id: self.begun.restore_id.clone(),
            lease_log_index: self.begun.log_index,
            bundle_id: Bytes::copy_from_slice(id.as_bytes()),
            bytes: item.bytes,
            offset: 0,
            kind: String::new(),
        };
        let bar = self.bar.clone();
        let data = ReceiverStream::new(item.pieces).map(move |data| {
            bar.advance(data.len() as u64);
            v1::UploadBundleRequest { part: Some(Part::Data(data)) }
        });
        let first = v1::UploadBundleRequest { part: Some(Part::Begin(begin)) };
        let (channel, _) = self.client.channel();
        let answer =
            RestoreClient::new(channel).send_bundle(stream::iter([first]).chain(data)).await?;
        self.done().taken += u64::from(!answer.into_inner().holders.is_empty());
        Ok(())
    }
}

async fn begin_restore(
    client: &Client,
    request: &v1::BeginRestoreRequest,
) -> Result<v1::BeginRestoreResponse> {
    let request =
        v1::BeginRestoreRequest { write_id: Some(client.next_write_id()), ..request.clone() };
    let begun = rpc!(client, "starting the restore", RestoreClient::begin, request).await?;
    Ok(begun)
}

impl Client {
    /// Cancels the snapshot restore in progress, and leaves the fleet empty.
    #[proto::boxed]
    pub async fn abandon_snapshot_restore(&self) -> Result<()> {
        let request = v1::AbandonRestoreRequest { write_id: Some(self.next_write_id()) };
        rpc!(self, "canceling the restore", RestoreClient::abandon, request).await?;
        Ok(())
    }

    /// Restores a state into a fleet that has claimed its bucket, and leaves the bundles there. `state`
    /// is the encoding of `found`, and is required if that differs from `file` or there is no file.
    pub(crate) async fn restore_in_bucket(
        &self,
        mut found: RestorableSnapshot,
        state: Option<Vec<u8>>,
        file: Option<&Path>,
    ) -> Result<()> {
        let fleet = preflight::require_compatible_fleet(self, &found).await?;
        let renumbered = found.renumber(fleet.nodes.iter().map(|node| node.node_id));
        let begin = begin_request(&SnapshotRestoreOptions::default(), &found);
        let begun = match begin_restore(self, &begin).await {
            // An interrupted run has read another catalog.
            Err(error) if error.code() == Code::Conflict && fleet.restoring => {
                self.abandon_snapshot_restore().await?;
                begin_restore(self, &begin).await?
            }
            begun => begun?,
        };
        let restoring = SnapshotRestorer {
            client: self,
            file: file.map(Path::to_owned),
            found,
            renumbered: renumbered.or(state).map(Bytes::from),
            keep_in_bucket: true,
            catalog: CatalogView::default(),
            extra_bundles: Vec::new(),
            begin,
            begun,
            done: Arc::default(),
            bad: Mutex::default(),
            bar: TransferProgress::start(self),
        };
        restoring.run().await.map(drop)
    }

    /// Restores a snapshot into an empty fleet, or resumes an interrupted restore. Check the result
    /// with [`SnapshotRestoreView::require_complete`].
    #[proto::boxed]
    pub async fn restore_snapshot(
        &self,
        file: &Path,
        recovery: &LoadedRecoveryKey,
        options: &SnapshotRestoreOptions,
    ) -> Result<SnapshotRestoreView> {
        let mut found = damage::open(file, options.partial, self.env(), self.observer()).await?;
        check_key(&found, recovery)?;
        preflight::require_admin_stays_valid(&self.config().tls.load()?, &found)?;
        let mut fleet = preflight::require_compatible_fleet(self, &found).await?;
        let (mut catalog, mut merged) = (CatalogView::default(), None);
        // A fleet with clusters accepts only missing bundles, and no state.
        if !options.skip_catalog && fleet.cluster_count.unwrap_or(0) == 0 {
            let has_other_bundles = !options.bundles_from.is_empty();
            (catalog, merged) = catalog::merge(self, &mut found, has_other_bundles).await?;
        }
        if merged.is_some() {
            // The records may need a higher feature level than the snapshot.
            fleet = preflight::require_compatible_fleet(self, &found).await?;
        }
        let extra_bundles = find_extra_bundles(&options.bundles_from, &found, self.env()).await?;
        let renumbered = found.renumber(fleet.nodes.iter().map(|node| node.node_id));
        let renumbered = renumbered.or(merged).map(Bytes::from);
        let begin = begin_request(options, &found);
        let begun = match begin_restore(self, &begin).await {
            Ok(begun) => Some(begun),
            // An earlier run may have been interrupted after it completed the restore.
            Err(error) if error.code() == Code::Conflict => {
                let lacks = fleet.absent_bundles > 0;
                if !lacks && !previous_restore::has_restored(self, &found).await? {
                    return Err(error);
                }
                None
            }
            Err(error) => return Err(error),
        };
        let leaves_bucket = begun.is_some() && found.state.location().to == BundleLocation::Bucket;
        let restoring = SnapshotRestorer {
            client: self,
            file: Some(file.to_owned()),
            found,
            renumbered,
            keep_in_bucket: false,
            catalog,
            extra_bundles,
            begin,
            begun: begun.clone().unwrap_or_default(),
            done: Arc::default(),
            bad: Mutex::default(),
            bar: TransferProgress::start(self),
        };
        let mut view = match begun {
            Some(_) => restoring.run().await?,
            None => restoring.upload_missing(fleet.absent_bundles).await?,
        };
        if leaves_bucket {
            self.observer().warn(BUCKET_UNUSED);
        }
        if view.bundles_absent > 0 {
            let backups = self.list_backups(&ListOptions::default()).await?.backups;
            let damaged = backups.into_iter().filter(|backup| backup.absent_bundles > 0);
            view.damaged_points = damaged.map(|backup| backup.point).collect();
        }
        Ok(view)
    }
}
