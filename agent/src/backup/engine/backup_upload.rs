//! Uploads a new backup's bundles as soon as each is finished, under a lease that keeps the
//! coordinators from deleting them before the commit. The first upload opens the lease.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use backup::encrypt::{EncryptError, SpooledBundle};
use backup::progress::{Phase, Progress, ProgressEvent};
use futures::{StreamExt, TryStreamExt};
use proto::v1;
use proto::v1::backup_client::BackupClient;
use proto_types::{BundleKind, lock};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{Notify, OnceCell, Semaphore};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::Engine;
use super::run::BackupRun;
use crate::backup::BackupError;
use crate::backup::files::PreparedBackup;
use crate::backup::previous::PreviousBackup;
use crate::upload::{AgentUploadLease, BandwidthLimiter, UploadFile, Uploader};

/// Lease duration, which is how long the uploads of a crashed agent stay pinned. A running agent
/// renews its lease.
const LEASE_MILLIS: u64 = 10 * 60 * 1000;
/// Number of config bundles that are uploaded at a time. The second uses the network while the
/// coordinators sync the first, or read it back from the bucket.
const CONFIG_UPLOADS_MAX: usize = 2;
/// Number of uploads of all kinds at a time. The coordinators' `limits.uploads_per_cluster_max`
/// assumes four per agent, and a rejected upload moves the agent to another coordinator.
const UPLOADS_MAX: usize = 4;
/// Number of further config bundles that are uploaded while others wait, each on its own connection.
/// One connection carries at most 4 MiB per round trip. A busy coordinator refuses them.
const EXTRA_UPLOADS_MAX: u32 = 4;

/// The uploads of one backup.
pub(super) struct BackupUpload<'a> {
    engine: &'a Engine,
    epoch: u64,
    parent_sequence: u64,
    /// Bandwidth limit in bytes per second, or 0.
    limit: u64,
    /// The uploader that has the lease, and the lease's renewal interval.
    lease: OnceCell<(Uploader, Duration)>,
    lease_opened: Notify,
    config_slots: Semaphore,
    upload_slots: Semaphore,
    /// Closed once an extra upload has failed.
    extra_slots: Semaphore,
    /// Whether a config bundle was uploaded during encryption.
    is_split: AtomicBool,
    /// The config bundles that are stored in the bucket.
    in_bucket: Mutex<Vec<UploadFile>>,
    progress: UploadProgress<'a>,
}

impl<'a> BackupUpload<'a> {
    pub(super) fn new(run: &'a BackupRun<'_>, previous: Option<&PreviousBackup>) -> Self {
        Self {
            engine: run.engine,
            epoch: run.session.epoch.get(),
            parent_sequence: run.parent(previous).map_or(0, |head| head.sequence.get()),
            limit: match run.request.limit_bytes_per_second {
                0 => run.engine.config.upload.limit_bytes_per_second,
                limit => limit,
            },
            lease: OnceCell::new(),
            lease_opened: Notify::new(),
            config_slots: Semaphore::new(CONFIG_UPLOADS_MAX),
            upload_slots: Semaphore::new(UPLOADS_MAX),
            extra_slots: Semaphore::new(EXTRA_UPLOADS_MAX as usize),
            is_split: AtomicBool::new(false),
            in_bucket: Mutex::default(),
            progress: UploadProgress {
                progress: &*run.progress,
                is_reported: AtomicBool::new(false),
                bytes: AtomicU64::new(0),
                bytes_total: AtomicU64::new(0),
            },
        }
    }

    /// Uploads the `full_bundles` while `preparing` encrypts the backup and calls
    /// [`Self::send_rest`]. An error in either cancels the other.
    pub(super) async fn send_during<T>(
        &self,
        full_bundles: UnboundedReceiver<SpooledBundle>,
        preparing: impl Future<Output = Result<T, BackupError>> + Send,
    ) -> Result<T, BackupError> {
        let uploading = async {
            let ((), prepared) =
                futures::try_join!(self.send_full_bundles(full_bundles), preparing)?;
            self.reconfirm_bucket_objects().await?;
            Ok::<_, BackupError>(prepared)
        };
        self.keep_lease_during(Box::pin(uploading)).await
    }

    async fn send_full_bundles(
        &self,
        full_bundles: UnboundedReceiver<SpooledBundle>,
    ) -> Result<(), BackupError> {
        let bundles = UnboundedReceiverStream::new(full_bundles).map(Ok::<_, BackupError>);
        let sending = bundles.try_for_each_concurrent(None, |(encrypted, path)| {
            self.is_split.store(true, Ordering::Relaxed);
            self.send_file(UploadFile { path, encrypted })
        });
        sending.await
    }

    /// Uploads the `last` config bundle immediately, and the small files as soon as `making` has
    /// built them. Uploads nothing if the backup can be sent inline in the commit.
    pub(super) async fn send_rest(
        &self,
        last: Option<UploadFile>,
        has_full_bundles: bool,
        making: impl Future<Output = Result<PreparedBackup, BackupError>> + Send,
    ) -> Result<PreparedBackup, BackupError> {
        let last = Vec::from_iter(last);
        if !has_full_bundles && self.fits_inline(&last) {
            let made = making.await?;
            if !self.fits_inline(&made.uploads) {
                self.send(&made.uploads).await?;
            }
            return Ok(made);
        }
        // Open the lease first, so that it can be released if `making` fails.
        self.uploader().await?;
        let small_files = async {
            let made = making.await?;
            let mut others = made.uploads.clone();
            others.retain(|file| !is_config(file));
            self.send(&others).await?;
            Ok::<_, BackupError>(made)
        };
        let ((), made) = futures::try_join!(self.send(&last), small_files)?;
        Ok(made)
    }

    fn fits_inline(&self, files: &[UploadFile]) -> bool {
        let bytes: u64 = files.iter().map(|file| file.encrypted.bytes).sum();
        self.limit == 0 && bytes <= self.engine.config.upload.carry_bytes_max
    }

    /// Uploads files concurrently, after encryption has ended.
    pub(super) async fn send(&self, files: &[UploadFile]) -> Result<(), BackupError> {
        self.progress.is_reported.store(true, Ordering::Relaxed);
        let uploads: Vec<_> = files.iter().map(|file| self.send_file(file.clone())).collect();
        futures::future::try_join_all(uploads).await?;
        Ok(())
    }

    async fn send_file(&self, file: UploadFile) -> Result<(), BackupError> {
        self.progress.bytes_total.fetch_add(file.encrypted.bytes, Ordering::Relaxed);
        let uploader = self.uploader().await?;
        let at = AtomicU64::new(0);
        let moved = |bytes| self.progress.moved(at.swap(bytes, Ordering::Relaxed), bytes);
        let mut is_begun = false;
        let holders = loop {
            let _config_slot = match is_config(&file) {
                true => tokio::select! {
                    biased;
                    slot = self.config_slots.acquire() => slot.ok(),
                    Ok(_slot) = self.extra_slots.acquire(), if self.limit == 0 => {
                        match Box::pin(uploader.try_separately(&file, &moved)).await {
                            Ok(holders) => break holders,
                            Err(error) => tracing::debug!(%error, "an extra upload failed"),
                        }
                        self.extra_slots.close();
                        is_begun = true;
                        continue;
                    }
                },
                false => {
                    // Extra uploads must not cause the rejection of a necessary one.
                    drop(self.extra_slots.acquire_many(EXTRA_UPLOADS_MAX).await);
                    None
                }
            };
            let _slot = self.upload_slots.acquire().await.map_err(|_| EncryptError::Lost)?;
            break uploader.upload(&file, is_begun, &moved).await?;
        };
        if holders.is_empty() && is_config(&file) {
            lock(&self.in_bucket).push(file);
        }
        Ok(())
    }

    /// Has the current coordinator acknowledge the bucket objects of a split backup again.
    ///
    /// A commit rereads each object that its coordinator did not acknowledge in the last ten
    /// minutes. After a long upload or a failover, that would exceed the commit's timeout.
    async fn reconfirm_bucket_objects(&self) -> Result<(), BackupError> {
        if !self.is_split.load(Ordering::Relaxed) {
            return Ok(());
        }
        let files = std::mem::take(&mut *lock(&self.in_bucket));
        let confirmations: Vec<_> = files.iter().map(|file| self.reconfirm(file)).collect();
        futures::future::try_join_all(confirmations).await?;
        Ok(())
    }

    async fn reconfirm(&self, file: &UploadFile) -> Result<(), BackupError> {
        let uploader = self.uploader().await?;
        let _slot = self.upload_slots.acquire().await.map_err(|_| EncryptError::Lost)?;
        Ok(uploader.reconfirm(file).await?)
    }

    /// Returns whether an upload has opened the lease.
    pub(super) fn has_lease(&self) -> bool {
        self.lease.initialized()
    }

    /// Returns the uploader, and opens the lease if necessary.
    pub(super) async fn uploader(&self) -> Result<&Uploader, BackupError> {
        let (uploader, _) = self.lease.get_or_try_init(|| Box::pin(self.open_lease())).await?;
        self.lease_opened.notify_one();
        Ok(uploader)
    }

    async fn open_lease(&self) -> Result<(Uploader, Duration), BackupError> {
        let client = &self.engine.client;
        let request = v1::OpenUploadRequest {
            write_id: Some(client.next_write_id()),
            epoch: self.epoch,
            parent_sequence: self.parent_sequence,
            ttl_ms: LEASE_MILLIS,
        };
        let response = client
            .call("starting the upload", |channel| {
                let request = request.clone();
                async move { BackupClient::new(channel).open_upload(request).await }
            })
            .await?;
        let uploader = Uploader {
            client: client.clone(),
            lease: AgentUploadLease { id: response.lease_id, log_index: response.log_index },
            limiter: BandwidthLimiter::new(self.limit, self.engine.env.clock.clone()),
            waits: self.engine.uploads.clone(),
            separate_channels: Mutex::default(),
        };
        // The lease survives two failed renewals.
        Ok((uploader, Duration::from_millis(response.ttl_ms / 3)))
    }

    /// Renews the lease while `work` runs, and releases it after an error. The commit must not be
    /// part of `work`, because it ends the lease.
    pub(super) async fn keep_lease_during<T>(
        &self,
        work: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, BackupError> {
        let error = tokio::select! {
            biased;
            result = work => match result {
                Ok(done) => return Ok(done),
                Err(error) => error,
            },
            error = self.renew_lease_loop() => error,
        };
        self.end_lease().await;
        Err(error)
    }

    /// Renews the lease once it is open. Returns only on a non-retryable error.
    async fn renew_lease_loop(&self) -> BackupError {
        let client = &self.engine.client;
        loop {
            let Some((uploader, renew_every)) = self.lease.get() else {
                self.lease_opened.notified().await;
                continue;
            };
            tokio::time::sleep(*renew_every).await;
            let request = v1::RenewUploadRequest {
                write_id: Some(client.next_write_id()),
                lease_id: uploader.lease.id.clone(),
            };
            let renewed = client
                .call("renewing the upload lease", |channel| {
                    let request = request.clone();
                    async move { BackupClient::new(channel).renew_upload(request).await }
                })
                .await;
            match renewed {
                Ok(_) => {}
                // The next renewal or the commit reveals whether the lease was lost.
                Err(error) if error.is_retryable() => {
                    tracing::warn!(%error, "cannot renew the upload lease");
                }
                Err(error) => return error.into(),
            }
        }
    }

    /// Releases the lease, if it is open, so that the uploaded bundles can be garbage-collected.
    /// Otherwise the lease expires.
    pub(super) async fn end_lease(&self) {
        let Some((uploader, _)) = self.lease.get() else { return };
        let client = &self.engine.client;
        let request = v1::EndUploadRequest {
            write_id: Some(client.next_write_id()),
            lease_id: uploader.lease.id.clone(),
            failed: true,
        };
        let ended = client
            .call("releasing the upload lease", |channel| {
                let request = request.clone();
                async move { BackupClient::new(channel).end_upload(request).await }
            })
            .await;
        if let Err(error) = ended {
            tracing::debug!(%error, "cannot release the upload lease");
        }
    }
}

fn is_config(file: &UploadFile) -> bool {
    file.encrypted.header.header().kind == BundleKind::Config
}

/// Tracks the upload progress across a backup's files.
struct UploadProgress<'a> {
    progress: &'a dyn Progress,
    /// `false` during encryption, because listeners show one phase at a time.
    is_reported: AtomicBool,
    bytes: AtomicU64,
    bytes_total: AtomicU64,
}

impl UploadProgress<'_> {
    /// Records that a file's offset moved from `before` to `now`. It moves backward if the upload
    /// resumes from an earlier offset.
    fn moved(&self, before: u64, now: u64) {
        let relaxed = Ordering::Relaxed;
        let change = now.wrapping_sub(before);
        let bytes_done = self.bytes.fetch_add(change, relaxed).wrapping_add(change);
        if self.is_reported.load(relaxed) {
            self.progress.on(ProgressEvent {
                bytes_done,
                bytes_total: self.bytes_total.load(relaxed),
                ..ProgressEvent::begin(Phase::Uploading)
            });
        }
    }
}
