//! Read leases. While a backup is leased, the coordinators retain its bundles and postpone
//! rewrapping its keys.
//!
//! One background task acquires, renews and releases each lease, so cancelling the reader cannot
//! interrupt any of these steps. The lease of a killed reader expires within minutes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use proto::env::BoxFuture;
use proto::fleet_client::FleetClient;
use proto::v1::catalog_client::CatalogClient;
use proto::{ApiError, v1};
use proto_types::{Code, LeaseId, lock};
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Lease duration after the last renewal. It tolerates failed renewals without waiting long for a
/// reader that has gone.
const TTL_MS: u64 = 5 * 60 * 1000;
/// Idle time after which the lease is no longer renewed, such as when a user leaves a prompt
/// unanswered.
const IDLE_MS_MAX: u64 = 4 * 60 * 60 * 1000;

/// The guard of a lease on one backup. Dropping it releases the lease.
pub(super) struct ReadLease {
    state: Arc<ReadLeaseState>,
    handle: LeaseHandle,
    _release_on_drop: DropGuard,
}

/// Refers to a read lease without keeping it.
#[derive(Clone, Default)]
pub struct LeaseHandle {
    release_requested: CancellationToken,
    task_finished: CancellationToken,
    is_kept_while_idle: Arc<AtomicBool>,
}

impl LeaseHandle {
    /// Renews the lease until it is released, even if the backup is not read for hours.
    pub fn keep_while_idle(&self) {
        self.is_kept_while_idle.store(true, Ordering::Relaxed);
    }

    /// Releases the lease, and waits for the coordinators. Use this only if the next step depends
    /// on the release, such as exiting the process. Otherwise, drop the store.
    #[proto::boxed]
    pub async fn release_and_wait(&self) {
        self.release_requested.cancel();
        self.task_finished.cancelled().await;
    }

    /// Returns whether the lease was released, or was left to expire after a failed release.
    pub fn is_released(&self) -> bool {
        self.task_finished.is_cancelled()
    }
}

struct ReadLeaseState {
    client: Arc<FleetClient>,
    /// The request that opened the lease, without its write ID.
    request: v1::OpenReadLeaseRequest,
    id: Mutex<Bytes>,
    /// Time of the last read, in elapsed milliseconds.
    read_millis: AtomicU64,
}

/// The result of a call that opens a lease.
struct AcquiredLease {
    /// The request that opens the lease again.
    request: v1::OpenReadLeaseRequest,
    opened: v1::OpenReadLeaseResponse,
    /// The rest of the response.
    output: v1::OpenBackupResponse,
}

impl ReadLease {
    /// Finds a backup and acquires its lease in one call.
    pub(super) async fn take(
        client: Arc<FleetClient>,
        lookup: v1::GetPointRequest,
        purpose: v1::ReadPurpose,
    ) -> Result<(Self, v1::OpenBackupResponse), ApiError> {
        let (cluster_name, purpose) = (lookup.cluster_name.clone(), i32::from(purpose));
        let new_lease_id =
            Bytes::copy_from_slice(LeaseId::random(&*client.env().random).as_bytes());
        let request =
            v1::OpenBackupRequest { lookup: Some(lookup), purpose, ttl_ms: TTL_MS, new_lease_id };
        let connection = client.clone();
        let acquire = async move {
            let call = connection.call("finding the backup", |channel| {
                let request = request.clone();
                async move { CatalogClient::new(channel).open_backup(request).await }
            });
            let mut output = call.await?;
            let opened = output.lease.take().ok_or_else(|| {
                ApiError::new(Code::Internal, "the coordinator's response has no read lease")
            })?;
            let backup = output.backup.as_ref().and_then(|backup| backup.point.as_ref());
            let request = v1::OpenReadLeaseRequest {
                write_id: None,
                cluster_name,
                sequence: backup.map_or(0, |backup| backup.sequence),
                purpose,
                ttl_ms: TTL_MS,
            };
            Ok(AcquiredLease { request, opened, output })
        };
        Self::keep(client, Box::pin(acquire)).await
    }

    /// Starts the task that runs `acquire`, and then renews and releases the lease.
    async fn keep(
        client: Arc<FleetClient>,
        acquire: BoxFuture<'static, Result<AcquiredLease, ApiError>>,
    ) -> Result<(Self, v1::OpenBackupResponse), ApiError> {
        let handle = LeaseHandle::default();
        let release_on_drop = handle.release_requested.clone().drop_guard();
        let (release_requested, finished) =
            (handle.release_requested.clone(), handle.task_finished.clone().drop_guard());
        let is_kept_while_idle = handle.is_kept_while_idle.clone();
        let (sender, acquired) = oneshot::channel();
        let spawner = client.env().spawn.clone();
        let task = async move {
            let _finished = finished;
            // Sending fails only if the reader was cancelled, which also requests the release.
            match acquire.await {
                Err(error) => drop(sender.send(Err(error))),
                Ok(AcquiredLease { request, opened, output }) => {
                    let read_millis = AtomicU64::new(client.env().clock.elapsed_millis());
                    let id = Mutex::new(opened.lease_id);
                    let state = Arc::new(ReadLeaseState { client, request, id, read_millis });
                    drop(sender.send(Ok((state.clone(), output))));
                    let renewing = state.renew_loop(opened.ttl_ms, &is_kept_while_idle);
                    release_requested.run_until_cancelled(renewing).await;
                    state.release().await;
                }
            }
        };
        spawner.task("read-lease", Box::pin(task));
        let (state, output) = acquired.await.map_err(|_| {
            ApiError::new(Code::Internal, "cannot acquire a read lease: its task was stopped")
        })??;
        Ok((Self { state, handle, _release_on_drop: release_on_drop }, output))
    }

    /// Records that the backup is being read.
    pub(super) fn record_use(&self) {
        self.state.read_millis.store(self.state.now(), Ordering::Relaxed);
    }

    pub(super) const fn handle(&self) -> &LeaseHandle {
        &self.handle
    }
}

impl ReadLeaseState {
    fn now(&self) -> u64 {
        self.client.env().clock.elapsed_millis()
    }

    fn id(&self) -> Bytes {
        lock(&self.id).clone()
    }

    /// Renews the lease each time a third of its duration has passed.
    async fn renew_loop(&self, ttl_ms: u64, is_kept_while_idle: &AtomicBool) {
        let every = Duration::from_millis((ttl_ms / 3).max(1));
        loop {
            tokio::time::sleep(every).await;
            let idle_ms = self.now().saturating_sub(self.read_millis.load(Ordering::Relaxed));
            if idle_ms > IDLE_MS_MAX && !is_kept_while_idle.load(Ordering::Relaxed) {
                continue;
            }
            let kept = match self.renew().await {
                // This machine was suspended, or there was no quorum for minutes. The backup may
                // still exist.
                Err(error) if error.code() == Code::LeaseGone => self.reacquire().await,
                kept => kept,
            };
            if let Err(error) = kept {
                tracing::warn!(code = %error.code(), %error, "cannot renew the read lease; retrying");
            }
        }
    }

    async fn renew(&self) -> Result<(), ApiError> {
        let request = v1::RenewReadLeaseRequest {
            write_id: Some(self.client.next_write_id()),
            lease_id: self.id(),
        };
        self.client
            .call("renewing the read lease", |channel| {
                let request = request.clone();
                async move { CatalogClient::new(channel).renew_read_lease(request).await }
            })
            .await?;
        Ok(())
    }

    /// Releases the lease. If that fails, the lease expires.
    async fn release(&self) {
        let request = v1::EndReadLeaseRequest {
            write_id: Some(self.client.next_write_id()),
            lease_id: self.id(),
        };
        let released = self.client.call("releasing the read lease", |channel| {
            let request = request.clone();
            async move { CatalogClient::new(channel).end_read_lease(request).await }
        });
        if let Err(error) = released.await {
            // The data that was read is unaffected.
            tracing::warn!(%error, "cannot release the read lease");
        }
    }

    async fn reacquire(&self) -> Result<(), ApiError> {
        let opened = open(&self.client, &self.request).await?;
        *lock(&self.id) = opened.lease_id;
        Ok(())
    }
}

async fn open(
    client: &FleetClient,
    request: &v1::OpenReadLeaseRequest,
) -> Result<v1::OpenReadLeaseResponse, ApiError> {
    let write_id = Some(client.next_write_id());
    let request = v1::OpenReadLeaseRequest { write_id, ..request.clone() };
    client
        .call("acquiring a read lease", |channel| {
            let request = request.clone();
            async move { CatalogClient::new(channel).open_read_lease(request).await }
        })
        .await
}
