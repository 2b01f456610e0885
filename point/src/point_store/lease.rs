//! Read leases. While a backup is leased, the coordinators retain its bundles and postpone
//! rewrapping its keys.
//!
//! A background task renews the lease, regardless of what the reader is doing. The lease of a
//! killed reader expires within minutes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use proto::fleet_client::FleetClient;
use proto::v1::catalog_client::CatalogClient;
use proto::{ApiError, v1};
use proto_types::Code;
use tokio_util::sync::CancellationToken;

/// Lease duration after the last renewal. It tolerates failed renewals without waiting long for a
/// reader that has gone.
const TTL_MS: u64 = 5 * 60 * 1000;
/// Idle time after which the lease is no longer renewed, such as when a user leaves a prompt
/// unanswered.
const IDLE_MS_MAX: u64 = 4 * 60 * 60 * 1000;

/// A lease on one backup, which is renewed until it is ended or dropped.
pub(super) struct ReadLease {
    held: Arc<ReadLeaseState>,
    renewals: CancellationToken,
    is_given_back: AtomicBool,
}

struct ReadLeaseState {
    client: Arc<FleetClient>,
    /// The request that opened the lease, without its write ID.
    request: v1::OpenReadLeaseRequest,
    id: Mutex<Bytes>,
    /// Time of the last read, in elapsed milliseconds.
    read_millis: AtomicU64,
}

impl ReadLease {
    /// Acquires a lease. `request` names the backup and the purpose of the read.
    pub(super) async fn take(
        client: Arc<FleetClient>,
        request: v1::OpenReadLeaseRequest,
    ) -> Result<Self, ApiError> {
        let request = v1::OpenReadLeaseRequest { ttl_ms: TTL_MS, ..request };
        let opened = open(&client, &request).await?;
        let read_millis = AtomicU64::new(client.env().clock.elapsed_millis());
        let id = Mutex::new(opened.lease_id.clone());
        let held = Arc::new(ReadLeaseState { client, request, id, read_millis });
        let renewals = CancellationToken::new();
        let (kept, ended, ttl_ms) = (held.clone(), renewals.clone(), opened.ttl_ms);
        let task = async move {
            ended.run_until_cancelled(kept.renew_loop(ttl_ms)).await;
        };
        held.client.env().spawn.task("read-lease", Box::pin(task));
        Ok(Self { held, renewals, is_given_back: AtomicBool::new(false) })
    }

    /// Records that the backup is being read.
    pub(super) fn record_use(&self) {
        self.held.read_millis.store(self.held.now(), Ordering::Relaxed);
    }

    /// Releases the lease. If that fails, the lease expires.
    pub(super) async fn end(&self) {
        self.renewals.cancel();
        if self.is_given_back.load(Ordering::Relaxed) {
            return;
        }
        let client = &self.held.client;
        let request = v1::EndReadLeaseRequest {
            write_id: Some(client.next_write_id()),
            lease_id: self.held.id(),
        };
        let ended = client
            .call("releasing the read lease", |channel| {
                let request = request.clone();
                async move { CatalogClient::new(channel).end_read_lease(request).await }
            })
            .await;
        match ended {
            // Set this only on success, so that a caller who is interrupted during the call
            // releases the lease again.
            Ok(_) => self.is_given_back.store(true, Ordering::Relaxed),
            // The data that was read is unaffected.
            Err(error) => tracing::warn!(%error, "cannot release the read lease"),
        }
    }
}

impl Drop for ReadLease {
    fn drop(&mut self) {
        self.renewals.cancel();
    }
}

impl ReadLeaseState {
    fn now(&self) -> u64 {
        self.client.env().clock.elapsed_millis()
    }

    fn id(&self) -> Bytes {
        self.id.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Renews the lease each time a third of its duration has passed.
    async fn renew_loop(&self, ttl_ms: u64) {
        let every = Duration::from_millis((ttl_ms / 3).max(1));
        loop {
            tokio::time::sleep(every).await;
            if self.now().saturating_sub(self.read_millis.load(Ordering::Relaxed)) > IDLE_MS_MAX {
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

    async fn reacquire(&self) -> Result<(), ApiError> {
        let opened = open(&self.client, &self.request).await?;
        *self.id.lock().unwrap_or_else(PoisonError::into_inner) = opened.lease_id;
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
