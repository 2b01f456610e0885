//! Reads a backup from any coordinator, under a read lease that keeps it from being deleted. A
//! broken stream resumes at the same offset on another coordinator.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use proto::ApiError;
use proto::env::BoxFuture;
use proto::fleet_client::FleetClient;
use proto::v1::acts_client::ActsClient;
use proto::v1::catalog_client::CatalogClient;
use proto::v1::{self, ReadPurpose};
use proto_types::{BackupId, BundleId, ClusterId, Code, FleetId, LogTime, SigningPublicKey};
use tokio::sync::{OwnedSemaphorePermit, SemaphorePermit, oneshot};
use tonic::Streaming;

use super::lease::{LeaseHandle, ReadLease};
use super::prefetch::PrefetchCache;
use super::read::READ_IDLE_TIMEOUT;
use super::{BackupInfo, BackupSelector, BackupStore, ByteRange, RecencyClaim, StoreError};

/// Maximum consecutive retries that deliver no data before an error is returned.
const RETRIES_WITHOUT_DATA_MAX: u32 = 20;
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// A backup stored on the coordinators. It holds a read lease until it is dropped.
pub struct FleetBackupStore {
    client: Arc<FleetClient>,
    info: BackupInfo,
    signing_key: SigningPublicKey,
    lease: ReadLease,
    offered_as: RecencyClaim,
    cache: PrefetchCache,
}

impl FleetBackupStore {
    /// Finds a backup with a linearizable read and takes a read lease on its bundles.
    ///
    /// Fails with `CLUSTER_NOT_FOUND`, `POINT_NOT_FOUND` or an RPC error.
    #[proto::boxed]
    pub async fn open(
        client: Arc<FleetClient>,
        cluster: &str,
        selector: BackupSelector,
        purpose: ReadPurpose,
    ) -> Result<Self, StoreError> {
        let missing = |what: &str| {
            ApiError::new(Code::Internal, format!("the coordinator's response has no {what}"))
        };
        let (lease, v1::OpenBackupResponse { backup, bundles, .. }) =
            ReadLease::take(client.clone(), lookup(cluster, selector), purpose).await?;
        let response = backup.ok_or_else(|| missing("backup"))?;
        let fleet = FleetId::from_slice(&response.fleet_id)?;
        let expected = client.fleet();
        if fleet != expected {
            return Err(ApiError::new(
                Code::WrongFleet,
                format!("the coordinator belongs to fleet {fleet}, but this certificate is for fleet {expected}"),
            )
            .into());
        }
        if response.read.as_ref().is_some_and(|read| read.stale) {
            return Err(StoreError::Stale);
        }
        let about = response.cluster.ok_or_else(|| missing("cluster"))?;
        let info = BackupInfo::from_wire(fleet, response.point.ok_or_else(|| missing("backup"))?)?;
        if ClusterId::from_slice(&about.cluster_id)? != info.cluster {
            return Err(missing("backup of the requested cluster").into());
        }
        if info.cluster_name != cluster || !selector.is_met_by(&info) {
            return Err(StoreError::OtherBackup {
                asked: match selector {
                    BackupSelector::Newest => format!("the newest backup of {cluster}"),
                    BackupSelector::At(_) => {
                        format!("a backup of {cluster} at or before a given time")
                    }
                    BackupSelector::Sequence(sequence) => {
                        BackupId::new(cluster, sequence).to_string()
                    }
                },
                answered: info.id().to_string(),
            });
        }
        let signing_key = SigningPublicKey::from_slice(&about.signing_key)?;
        let cache = PrefetchCache::new(bundles);
        Ok(Self { client, info, signing_key, lease, offered_as: selector.offered_as(), cache })
    }

    /// Returns the cluster's signing key according to the coordinators. It is unverified until it
    /// is compared with a pin.
    pub const fn claimed_signing_key(&self) -> &SigningPublicKey {
        &self.signing_key
    }

    fn stream(
        &self,
        (bundle, offset, length): (BundleId, u64, u64),
        skips_verification: bool,
    ) -> BoxStream<'_, Result<Bytes, StoreError>> {
        let state = ResumableBundleRead {
            store: self,
            bundle,
            offset,
            end: (length > 0).then(|| offset.saturating_add(length)),
            skips_verification,
            accepts_damage: skips_verification,
            prefetched: self.cache.take((bundle, offset, length)),
            stream: None,
            address: Arc::default(),
            stalled_attempts: 0,
            permit: None,
        };
        stream::try_unfold(state, |mut reading| async move {
            Ok(reading.next().await?.map(|chunk| (chunk, reading)))
        })
        .boxed()
    }
}

fn lookup(cluster: &str, selector: BackupSelector) -> v1::GetPointRequest {
    use v1::get_point_request::Which;
    v1::GetPointRequest {
        cluster_name: cluster.to_owned(),
        which: Some(match selector {
            BackupSelector::Newest => Which::Newest(true),
            BackupSelector::At(time) => Which::AtMs(time.as_millis()),
            BackupSelector::Sequence(sequence) => Which::Sequence(sequence.get()),
        }),
        stale: false,
    }
}

/// Places a hold on a backup until the given time.
#[proto::boxed]
pub async fn hold(
    client: &FleetClient,
    cluster: &str,
    backup: proto_types::Sequence,
    until: LogTime,
) -> Result<(), ApiError> {
    let request = v1::HoldPointRequest {
        write_id: Some(client.next_write_id()),
        cluster_name: cluster.to_owned(),
        sequence: backup.get(),
        until_ms: until.as_millis(),
    };
    let held = client.call("placing a hold on the backup", |channel| {
        let request = request.clone();
        async move { ActsClient::new(channel).hold_point(request).await }
    });
    held.await.map(drop)
}

impl BackupStore for FleetBackupStore {
    fn backup(&self) -> &BackupInfo {
        &self.info
    }

    fn offered_as(&self) -> RecencyClaim {
        self.offered_as
    }

    fn read(
        &self,
        bundle: BundleId,
        offset: u64,
        length: u64,
    ) -> BoxStream<'_, Result<Bytes, StoreError>> {
        self.stream((bundle, offset, length), false)
    }

    fn read_unverified(
        &self,
        bundle: BundleId,
        offset: u64,
        length: u64,
    ) -> BoxStream<'_, Result<Bytes, StoreError>> {
        self.stream((bundle, offset, length), true)
    }

    fn prefetch(&self, ranges: &[ByteRange]) {
        self.cache.prefetch(&self.client, ranges);
    }

    fn reserve_large_window(&self) -> Option<OwnedSemaphorePermit> {
        self.client.reserve_large_window()
    }

    fn report_damaged(&self, bundle: BundleId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.cache.clear();
            self.client.fail_over();
            // Reading the whole bundle makes the coordinator verify its copy and repair it from a
            // peer.
            let mut stream = self.read(bundle, 0, 0);
            while let Some(chunk) = stream.next().await {
                if let Err(error) = chunk {
                    tracing::warn!(%bundle, %error, "cannot finish reading a bundle that may be damaged");
                    return;
                }
            }
        })
    }

    fn hold(&self, until: LogTime) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            Ok(hold(&self.client, &self.info.cluster_name, self.info.sequence, until).await?)
        })
    }

    fn lease(&self) -> Option<&LeaseHandle> {
        Some(self.lease.handle())
    }
}

/// A bundle read that resumes after a broken stream.
struct ResumableBundleRead<'a> {
    store: &'a FleetBackupStore,
    bundle: BundleId,
    offset: u64,
    /// End offset. For a read to the end, it is known after the first message.
    end: Option<u64>,
    /// Cleared by the first error, which a verification may repair or explain.
    skips_verification: bool,
    /// Whether the caller authenticates the data, and can use the intact parts of a damaged copy.
    accepts_damage: bool,
    /// Receives the whole range, if it was prefetched.
    prefetched: Option<oneshot::Receiver<Bytes>>,
    stream: Option<Streaming<v1::ReadBundleResponse>>,
    /// Address of the coordinator that serves the stream.
    address: Arc<str>,
    stalled_attempts: u32,
    permit: Option<SemaphorePermit<'a>>,
}

impl ResumableBundleRead<'_> {
    async fn next(&mut self) -> Result<Option<Bytes>, StoreError> {
        let store = self.store;
        store.lease.record_use();
        if let Some(prefetched) = self.prefetched.take()
            && let Ok(data) = prefetched.await
        {
            self.end = Some(self.offset);
            return Ok(Some(data));
        }
        while self.end.is_none_or(|end| self.offset < end) {
            if self.permit.is_none() {
                self.permit = Some(store.client.bundle_read_permit().await);
            }
            match self.try_next().await {
                Ok(chunk) => {
                    self.stalled_attempts = 0;
                    self.offset += chunk.len() as u64;
                    return Ok(Some(chunk));
                }
                Err(error)
                    if std::mem::take(&mut self.skips_verification) && !error.is_retryable() =>
                {
                    self.stream = None
                }
                Err(error) if error.code() == Code::BundleNotFound && self.is_pruned().await => {
                    return Err(StoreError::Pruned(self.store.info.id()));
                }
                Err(error)
                    if error.is_retryable() && self.stalled_attempts < RETRIES_WITHOUT_DATA_MAX =>
                {
                    tracing::debug!(bundle = %self.bundle, %error, "retrying the read on another coordinator");
                    self.stalled_attempts += 1;
                    // A verified read has found no intact copy, but the next coordinator may have a damaged one.
                    self.skips_verification = self.accepts_damage
                        && self.stalled_attempts > 1
                        && error.code() == Code::BundleNotFound;
                    self.stream = None;
                    self.store.client.move_on_from(&self.address);
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }

    /// Returns whether the backup no longer exists.
    async fn is_pruned(&mut self) -> bool {
        let FleetBackupStore { client, info, .. } = self.store;
        let request = lookup(&info.cluster_name, BackupSelector::Sequence(info.sequence));
        let found = client.call("finding the backup", |channel| {
            let request = request.clone();
            async move { CatalogClient::new(channel).get_point(request).await }
        });
        found.await.is_err_and(|error| error.code() == Code::PointNotFound)
    }

    async fn try_next(&mut self) -> Result<Bytes, ApiError> {
        let silent = |_| {
            ApiError::new(
                Code::DeadlineExceeded,
                "timed out downloading backup data from a coordinator",
            )
        };
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let request = v1::ReadBundleRequest {
                    bundle_id: Bytes::copy_from_slice(self.bundle.as_bytes()),
                    offset: self.offset,
                    length: self.end.map_or(0, |end| end - self.offset),
                    skip_verification: self.skips_verification,
                };
                let (channel, address) = self.store.client.channel();
                self.address = address;
                let mut client = CatalogClient::new(channel);
                let response = tokio::time::timeout(READ_IDLE_TIMEOUT, client.read_bundle(request))
                    .await
                    .map_err(silent)??;
                self.stream.insert(response.into_inner())
            }
        };
        let message =
            tokio::time::timeout(READ_IDLE_TIMEOUT, stream.message()).await.map_err(silent)??;
        let message = message.ok_or_else(|| {
            ApiError::new(
                Code::Unavailable,
                "a coordinator closed the stream before the end of the bundle",
            )
        })?;
        let end = *self.end.get_or_insert(message.total_bytes);
        let left = usize::try_from(end.saturating_sub(self.offset)).unwrap_or(usize::MAX);
        if message.data.len() > left {
            return Err(ApiError::new(
                Code::Damaged,
                "a coordinator sent more data than requested",
            ));
        }
        if message.data.is_empty() && left > 0 {
            // Counting an empty chunk as progress could loop forever.
            return Err(ApiError::new(Code::Unavailable, "a coordinator sent an empty chunk"));
        }
        Ok(message.data)
    }
}
