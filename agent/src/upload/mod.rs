//! Resumable upload of encrypted bundles to any coordinator. An interrupted stream resumes at the
//! offset that the next coordinator has. An upload succeeds only when a quorum has the bundle on
//! stable storage.

mod limiter;

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bundle::EncryptedBundle;
use bytes::Bytes;
use proto::ApiError;
use proto::fleet_client::FleetClient;
use proto::v1::backup_client::BackupClient;
use proto::v1::upload_bundle_request::Part;
use proto::v1::{self, UploadBundleBegin, UploadBundleRequest};
use proto_types::{BundleId, Code, lock};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

pub(crate) use limiter::BandwidthLimiter;

use backup::retry_log::RetryLog;
use proto::backoff::retry_delays;

/// Payload size of one message. The protocol allows 1 MiB, but every hop buffers several messages,
/// and this size fits in the CPU cache. With 1 MiB messages, a measured upload took 25% longer.
const CHUNK_BYTES: usize = 256 << 10;
/// Timeout for a coordinator that neither accepts data nor responds. Dead connections are detected
/// sooner; this allows time to sync a large bundle on slow disks.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The upload fails if it makes no progress on any coordinator for this long.
const NO_PROGRESS_MILLIS_MAX: u64 = 90_000;
/// Initial retry delay. It grows while the upload makes no progress.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(15);
/// Number of attempts without progress before the failure is reported. Losing a coordinator
/// normally costs one or two.
const NO_PROGRESS_TRIES_MAX: u32 = 3;

const UPLOADING: &str = "uploading a bundle";

/// An encrypted bundle file and its metadata.
#[derive(Debug, Clone)]
pub(crate) struct UploadFile {
    pub(crate) path: PathBuf,
    pub(crate) encrypted: EncryptedBundle,
}

impl UploadFile {
    pub(crate) const fn id(&self) -> BundleId {
        self.encrypted.id
    }
}

/// An upload lease.
#[derive(Debug, Clone)]
pub(crate) struct AgentUploadLease {
    pub(crate) id: Bytes,
    pub(crate) log_index: u64,
}

/// Uploads the bundles of one backup.
pub(crate) struct Uploader {
    pub(crate) client: Arc<FleetClient>,
    pub(crate) lease: AgentUploadLease,
    pub(crate) limiter: BandwidthLimiter,
    pub(crate) waits: RetryLog,
    /// The idle channels of [`Self::try_separately`], each with its address.
    pub(crate) separate_channels: Mutex<Vec<(Channel, Arc<str>)>>,
}

impl Uploader {
    /// Uploads one file, and returns the coordinators that have it on stable storage. `sent` is
    /// called with the number of bytes sent so far.
    pub(crate) async fn upload(
        &self,
        file: &UploadFile,
        is_begun: bool,
        sent: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<Vec<u64>, ApiError> {
        self.upload_from(file, (!is_begun).then_some(0), sent).await
    }

    /// Like [`Self::upload`], but makes one attempt, on a connection that nothing else uses.
    pub(crate) async fn try_separately(
        &self,
        file: &UploadFile,
        sent: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<Vec<u64>, ApiError> {
        let (_, address) = self.client.channel();
        let idle = lock(&self.separate_channels).pop().filter(|(_, to)| *to == address);
        let channel = idle.map_or_else(|| self.client.separate_channel(&address), |it| it.0);
        let (handle, reached) = (Arc::new(open(file)?), Arc::default());
        let route = (channel.clone(), &*address);
        let holders = self.attempt(route, file, &handle, Some(0), &reached, sent).await?;
        lock(&self.separate_channels).push((channel, address));
        Ok(holders)
    }

    /// Has the current coordinator acknowledge a file that is already uploaded. The data is sent
    /// again only if it is missing.
    pub(crate) async fn reconfirm(&self, file: &UploadFile) -> Result<(), ApiError> {
        self.upload_from(file, Some(file.encrypted.bytes), &|_| ()).await.map(drop)
    }

    /// Uploads a file. The first attempt starts at `offset` if that is known, and others query the offset.
    async fn upload_from(
        &self,
        file: &UploadFile,
        offset: Option<u64>,
        sent: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<Vec<u64>, ApiError> {
        let clock = &self.client.env().clock;
        let handle = Arc::new(open(file)?);
        let (mut tries, mut stalled_tries) = (0, 0);
        let mut furthest = 0;
        let mut progress_ms = clock.elapsed_millis();
        let mut delays = retry_delays(PAUSE_MIN, PAUSE_MAX);
        loop {
            let (channel, address) = self.client.channel();
            let reached = Arc::new(AtomicU64::new(0));
            let known = offset.filter(|_| tries == 0);
            let attempt = self.attempt((channel, &address), file, &handle, known, &reached, sent);
            let error = match attempt.await {
                Ok(holders) => {
                    self.waits.succeeded();
                    self.client.set_current_error(UPLOADING, None);
                    return Ok(holders);
                }
                Err(error) => error,
            };
            tries += 1;
            stalled_tries += 1;
            let at = reached.load(Ordering::Relaxed);
            if at > furthest {
                furthest = at;
                progress_ms = clock.elapsed_millis();
                stalled_tries = 0;
                delays = retry_delays(PAUSE_MIN, PAUSE_MAX);
            }
            let stalled_for = clock.elapsed_millis().saturating_sub(progress_ms);
            if !error.is_retryable() || stalled_for > NO_PROGRESS_MILLIS_MAX {
                self.client.set_current_error(UPLOADING, None);
                return Err(error.during(UPLOADING));
            }
            if stalled_tries >= NO_PROGRESS_TRIES_MAX {
                self.waits.failed(error.code(), &error);
                self.client.set_current_error(UPLOADING, Some(error));
            } else if !self.waits.is_failing() {
                tracing::info!(
                    bundle = %file.id(), %address, code = %error.code(), %error,
                    "upload interrupted; resuming at the next coordinator"
                );
            }
            self.client.move_on_from(&address);
            tokio::time::sleep(delays.next().unwrap_or(PAUSE_MAX)).await;
        }
    }

    /// Uploads from the coordinator's current offset, which is queried unless it is `known`.
    async fn attempt(
        &self,
        (channel, address): (Channel, &str),
        file: &UploadFile,
        handle: &Arc<File>,
        known: Option<u64>,
        reached: &Arc<AtomicU64>,
        sent: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<Vec<u64>, ApiError> {
        let id = Bytes::copy_from_slice(file.id().as_bytes());
        let mut client = BackupClient::new(channel);
        let convert_status = |status| self.client.convert_status(status, address);
        let silent = || ApiError::new(Code::DeadlineExceeded, "a coordinator stopped responding");
        let bytes = file.encrypted.bytes;
        let offset = match known {
            Some(offset) => offset,
            None => {
                let request = v1::GetUploadOffsetRequest {
                    lease_id: self.lease.id.clone(),
                    bundle_id: id.clone(),
                };
                let asked = tokio::time::timeout(CALL_TIMEOUT, client.get_upload_offset(request));
                let known =
                    asked.await.map_err(|_| silent())?.map_err(convert_status)?.into_inner();
                if known.complete { bytes } else { known.offset.min(bytes) }
            }
        };
        reached.store(offset, Ordering::Relaxed);
        sent(offset);
        let begin = UploadBundleBegin {
            lease_id: self.lease.id.clone(),
            lease_log_index: self.lease.log_index,
            bundle_id: id,
            bytes,
            offset,
            kind: file.encrypted.header.header().kind.as_str().to_owned(),
        };
        let env = self.client.env();
        let sending = Arc::new(UploadStreamState {
            at: reached.clone(),
            moved_millis: AtomicU64::new(env.clock.elapsed_millis()),
            failed: Mutex::new(None),
        });
        // The stream must own its data, because it runs in the connection's task.
        let (sender, receiver) = tokio::sync::mpsc::channel(1);
        let feeding = self.feed(begin, handle, bytes, &sending, sender, sent);
        let upload = client.upload_bundle(ReceiverStream::new(receiver));
        let watch = async {
            loop {
                tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
                let moved = sending.moved_millis.load(Ordering::Relaxed);
                let silence = env.clock.elapsed_millis().saturating_sub(moved);
                if u128::from(silence) > IDLE_TIMEOUT.as_millis() {
                    break;
                }
            }
        };
        let answered = tokio::select! {
            // The end of feeding only closes the stream, so keep waiting for the response.
            (answer, ()) = async { futures::join!(upload, feeding) } => answer,
            () = watch => return Err(silent()),
        };
        let failed = sending.failed.lock().unwrap_or_else(PoisonError::into_inner).take();
        match failed {
            Some(error) => Err(error),
            None => Ok(answered.map_err(convert_status)?.into_inner().holders),
        }
    }

    async fn feed(
        &self,
        begin: UploadBundleBegin,
        handle: &Arc<File>,
        bytes: u64,
        sending: &UploadStreamState,
        sender: tokio::sync::mpsc::Sender<UploadBundleRequest>,
        sent: &(dyn Fn(u64) + Send + Sync),
    ) {
        let env = self.client.env();
        let mut offset = begin.offset;
        let first = UploadBundleRequest { part: Some(Part::Begin(begin)) };
        if sender.send(first).await.is_err() {
            return;
        }
        let chunk = self.limiter.chunk_bytes(CHUNK_BYTES) as u64;
        while offset < bytes {
            let want = usize::try_from(chunk.min(bytes - offset)).unwrap_or(CHUNK_BYTES);
            self.limiter.acquire(want).await;
            let handle = handle.clone();
            let read = env
                .blocking("read the spool", move || {
                    let mut data = vec![0; want];
                    handle.read_exact_at(&mut data, offset).map(|()| Bytes::from(data))
                })
                .await;
            let data = match read {
                Ok(Ok(data)) => data,
                Ok(Err(error)) => return sending.fail(format!("cannot read the spool: {error}")),
                Err(error) => return sending.fail(error.to_string()),
            };
            // If sending fails, the response has the cause.
            if sender.send(UploadBundleRequest { part: Some(Part::Data(data)) }).await.is_err() {
                return;
            }
            offset += want as u64;
            sending.at.store(offset, Ordering::Relaxed);
            sending.moved_millis.store(env.clock.elapsed_millis(), Ordering::Relaxed);
            sent(offset);
        }
    }
}

/// State shared between an upload stream and its watchdog.
struct UploadStreamState {
    at: Arc<AtomicU64>,
    moved_millis: AtomicU64,
    failed: Mutex<Option<ApiError>>,
}

impl UploadStreamState {
    /// Records a local error, which would otherwise look like a truncated upload.
    fn fail(&self, message: String) {
        let error = ApiError::new(Code::LocalIo, message);
        *self.failed.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
    }
}

fn open(file: &UploadFile) -> Result<File, ApiError> {
    File::open(&file.path).map_err(|error| {
        let path = backup::text::escape::path(&file.path);
        ApiError::new(Code::LocalIo, format!("cannot open the spool file {path}: {error}"))
    })
}
