//! Manages this node's bundles: receives them from agents and peers, claims them for uploads, and
//! reads, repairs, scrubs and deletes them. It cannot decrypt them.
//!
//! One lock, the gate, serializes claims and deletions (invariant B2). A bundle is acknowledged
//! only while its upload lease is live in a state applied at least up to the lease's index. The
//! leftovers of an ended upload are deleted only under the same lock.

mod bucket;
mod disk;
mod erase;
mod gc;
mod housekeeping;
pub(crate) mod missing_bundles;
mod repair;
mod scrub;
mod transfer;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use proto::ApiError;
use proto::env::Env;
use proto::tls::TlsMaterial;
use proto_types::{BundleId, Code, LeaseId, LogIndex, NodeId, SignedHeader, lock};
use storage::bucket::Bucket;
use storage::bundles::{BucketBundleStore, BundleStore};
use storage::disk::ReservedDisk;
use storage::ledger::{Ledger, LedgerBundleRow};
use storage::snapshots::SnapshotStore;
use tokio::sync::{Notify, Semaphore, watch};

use crate::errors::error_chain;
use crate::peers::Peers;
use crate::raft::RaftNode;
use crate::state::inline_bundles::InlineBundleWriter;

pub(crate) use bucket::inventory::BucketListingResult;
pub(crate) use bucket::marker::bucket_owner;
pub(crate) use bucket::migration::maintain_bucket;
pub(crate) use disk::space::classify_disk_full_exit;
pub(crate) use erase::run_erasures;
pub(crate) use housekeeping::{findings_of_removed_nodes, run_housekeeping};

/// An incoming bundle under an upload lease.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IncomingBundle {
    /// The upload lease.
    pub(crate) lease: LeaseId,
    /// Log index at which the lease was opened.
    pub(crate) lease_index: LogIndex,
    /// The bundle's ID.
    pub(crate) bundle: BundleId,
    /// Total size of the bundle.
    pub(crate) bytes: u64,
    /// Offset at which the stream begins. This node already has the earlier bytes.
    pub(crate) offset: u64,
}

/// The storage backends of this node.
pub(crate) struct NodeStores {
    pub(crate) store: Arc<dyn BundleStore>,
    pub(crate) bucket: Option<Bucket>,
    pub(crate) ledger: Arc<dyn Ledger>,
    /// Writes the bundles that arrive in log entries to `store`.
    pub(crate) inline: InlineBundleWriter,
    pub(crate) snapshots: SnapshotStore,
    /// The disk, with reserved space that other programs cannot use.
    pub(crate) room: ReservedDisk,
}

/// Entry point for all bundle operations on this node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct BundleManager {
    inner: Arc<BundleManagerInner>,
}

struct BundleManagerInner {
    env: Env,
    this: NodeId,
    store: Arc<dyn BundleStore>,
    /// Stores bundles once an admin moves them to the bucket. Select a generation before use.
    bucket: Option<BucketBundleStore>,
    /// Checks the bucket's claims, and guards every delete in `bucket`.
    fence: Arc<bucket::fence::Fence>,
    /// Signs the fleet record.
    tls: Arc<TlsMaterial>,
    /// A log index whose changes the clusters' catalog records are known to include (invariant B7).
    cataloged_index: AtomicU64,
    /// The same for the fleet record.
    recorded_index: AtomicU64,
    /// The number of scrubs that users have requested.
    scrubs: AtomicU64,
    /// The elapsed time until which the bucket is assumed to have its marker.
    marked_until_ms: AtomicU64,
    /// The elapsed time until which a peer is assumed to use another bucket.
    disputed_until_ms: AtomicU64,
    /// The elapsed time before which the bucket's versioning is not probed again.
    versioning_due_ms: AtomicU64,
    /// Held while a request writes the fleet record.
    record_writer: tokio::sync::Mutex<()>,
    ledger: Arc<dyn Ledger>,
    inline: InlineBundleWriter,
    /// When this node last reported which inline bundles it holds, in elapsed milliseconds.
    named: AtomicU64,
    snapshots: SnapshotStore,
    room: ReservedDisk,
    /// When the disk usage forecast was last updated, in elapsed milliseconds, or 0 if never.
    looked_ahead: AtomicU64,
    /// The latest disk usage forecast.
    outlook: Mutex<Option<disk::space::DiskForecast>>,
    /// Log index at which this process first caught up. Claims of earlier uploads may have been
    /// lost with the ledger.
    started: std::sync::OnceLock<LogIndex>,
    raft: RaftNode,
    peers: Peers,
    /// Serializes acknowledgment and deletion. Work on a blocking thread owns the guard, so that a
    /// canceled request or stopped housekeeping cannot release the lock while files are still being
    /// deleted.
    gate: Arc<tokio::sync::Mutex<()>>,
    /// The probe that this node wrote to the bucket for the other coordinators to find.
    sign: tokio::sync::Mutex<bucket::probe::BucketProbeState>,
    /// The bucket's contents as of the last listing.
    bucket_listings: bucket::inventory::BucketListingChannel,
    /// The results of comparing the bucket's catalog with the state.
    catalog_checks: Mutex<bucket::catalog_check::CatalogChecks>,
    /// Bundles that are being written. No other task writes or repairs them in the meantime.
    receiving: Mutex<BTreeSet<BundleId>>,
    /// Notified when such a write ends.
    received: Notify,
    /// The recent verifications of local copies.
    verified: Mutex<HashMap<BundleId, transfer::read::CopyVerification>>,
    /// The running checks for an intact copy, which concurrent reads of a bundle share.
    copy_checks: Mutex<BTreeMap<BundleId, transfer::read::CopyCheck>>,
    /// When each bucket object was last verified, by bundle and generation.
    verified_objects: Mutex<HashMap<(BundleId, LogIndex), u64>>,
    /// Limits the bytes that were read from the bucket and are waiting to be sent to clients.
    object_buffers: Arc<Semaphore>,
    /// The bucket objects that this node has failed to read.
    read_failures: Mutex<bucket::unreadable::ReadFailures>,
    /// Notified when an object has become unreadable or readable.
    readability_changed: Notify,
    /// Cloned by every snapshot that is being saved: no pruned object is deleted meanwhile.
    saving_snapshot: Arc<()>,
    /// Wakes the housekeeping task.
    wake: Notify,
    /// The reason why this node must exit, set after a durable write fails (invariant R3).
    fatal: watch::Sender<Option<String>>,
}

/// Marks a bundle as being written until the last reference is dropped. The writer thread holds
/// one, so that a retry of a canceled request cannot write concurrently.
pub(crate) struct BundleWriteGuard {
    inner: Arc<BundleManagerInner>,
    bundle: BundleId,
}

impl Drop for BundleWriteGuard {
    fn drop(&mut self) {
        lock(&self.inner.receiving).remove(&self.bundle);
        self.inner.received.notify_waiters();
    }
}

impl BundleManagerInner {
    fn begin_write(self: &Arc<Self>, bundle: BundleId) -> Result<Arc<BundleWriteGuard>, ApiError> {
        if lock(&self.receiving).insert(bundle) {
            Ok(Arc::new(BundleWriteGuard { inner: self.clone(), bundle }))
        } else {
            Err(ApiError::new(
                Code::Busy,
                format!(
                    "backup data (bundle {}) is already being written to coordinator {}; try \
                     again",
                    bundle.short(),
                    self.this
                ),
            ))
        }
    }

    /// Records an intact bundle in the ledger.
    fn record_held(&self, bundle: BundleId, bytes: u64) -> Result<(), ApiError> {
        let row = LedgerBundleRow { bytes, last_scrubbed: Some(self.env.clock.now()) };
        self.check_ledger(self.ledger.put_bundle(&bundle, row))
    }
}

impl BundleManager {
    pub(crate) fn new(
        env: Env,
        this: NodeId,
        stores: NodeStores,
        raft: RaftNode,
        peers: Peers,
        tls: Arc<TlsMaterial>,
    ) -> Self {
        let NodeStores { store, bucket, ledger, inline, snapshots, room } = stores;
        let fence = bucket::fence::Fence::new(raft.clone());
        // The generation is a placeholder. It is selected each time the store is used.
        let bucket = bucket.map(|it| BucketBundleStore::new(fence.guard(&it), LogIndex::new(0)));
        Self {
            inner: Arc::new(BundleManagerInner {
                env,
                this,
                store,
                bucket,
                fence,
                tls,
                cataloged_index: AtomicU64::new(0),
                recorded_index: AtomicU64::new(0),
                scrubs: AtomicU64::new(0),
                marked_until_ms: AtomicU64::new(0),
                disputed_until_ms: AtomicU64::new(0),
                versioning_due_ms: AtomicU64::new(0),
                record_writer: tokio::sync::Mutex::default(),
                ledger,
                inline,
                named: AtomicU64::new(0),
                snapshots,
                room,
                looked_ahead: AtomicU64::new(0),
                outlook: Mutex::default(),
                started: std::sync::OnceLock::new(),
                raft,
                peers,
                gate: Arc::default(),
                sign: tokio::sync::Mutex::default(),
                bucket_listings: bucket::inventory::BucketListingChannel::default(),
                catalog_checks: Mutex::default(),
                receiving: Mutex::default(),
                received: Notify::new(),
                verified: Mutex::default(),
                copy_checks: Mutex::default(),
                verified_objects: Mutex::default(),
                object_buffers: Arc::new(Semaphore::new(transfer::read::OBJECT_BUFFER_BYTES)),
                read_failures: Mutex::default(),
                readability_changed: Notify::new(),
                saving_snapshot: Arc::default(),
                wake: Notify::new(),
                fatal: watch::Sender::new(None),
            }),
        }
    }

    fn begin_write(&self, bundle: BundleId) -> Result<Arc<BundleWriteGuard>, ApiError> {
        self.inner.begin_write(bundle)
    }

    /// Runs storage work on a blocking thread.
    async fn blocking<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce(&Arc<BundleManagerInner>) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let inner = self.inner.clone();
        self.inner
            .env
            .blocking(name, move || work(&inner))
            .await
            .map_err(|error| ApiError::new(Code::Internal, error.to_string()))?
    }

    /// Returns whether this node has the complete bundle on stable storage.
    async fn holds(&self, bundle: BundleId) -> Result<bool, ApiError> {
        self.blocking("look-up", move |inner| inner.store.contains(&bundle).map_err(store_error))
            .await
    }

    /// Returns the signed header of a bundle that this node holds.
    pub(crate) async fn header(&self, bundle: BundleId) -> Result<SignedHeader, ApiError> {
        self.blocking("read-header", move |inner| inner.store.header(&bundle).map_err(store_error))
            .await
    }

    /// Returns how many bytes of a bundle this node has, and whether it is complete.
    pub(crate) async fn upload_offset(&self, bundle: BundleId) -> Result<(u64, bool), ApiError> {
        self.blocking("read-offset", move |inner| {
            if let Some(bytes) = inner.store.size(&bundle).map_err(store_error)? {
                return Ok((bytes, true));
            }
            let partials = inner.store.partials().map_err(store_error)?;
            let partial = partials.iter().find(|partial| partial.id == bundle);
            Ok((partial.map_or(0, |partial| partial.bytes), false))
        })
        .await
    }

    /// Returns the number of bundles on this node, their total size, and the free disk space.
    pub(crate) async fn usage(&self) -> Result<(u64, u64, u64), ApiError> {
        let bundles =
            self.blocking("read-usage", |inner| inner.check_ledger(inner.ledger.bundles())).await?;
        let bytes = bundles.iter().map(|(_, row)| row.bytes).sum();
        Ok((bundles.len() as u64, bytes, self.space().await?.free_bytes))
    }

    /// Wakes the housekeeping task.
    pub(crate) fn wake(&self) {
        self.inner.wake.notify_one();
    }
}

/// Converts a storage error to an API error.
fn store_error(error: storage::bundles::BundleError) -> ApiError {
    ApiError::new(error.code(), error_chain(&error))
}

/// The nodes that hold each bundle.
pub(crate) type BundleHolders = BTreeMap<BundleId, Vec<NodeId>>;
