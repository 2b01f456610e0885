//! Repairs a missing or damaged bundle by fetching it from a peer or the bucket.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordinator_core::finding_kinds::BUNDLE_DAMAGED;
use coordinator_core::{Command, FindingHandle, FindingScope, Outcome};
use futures::StreamExt;
use proto::{ApiError, v1};
use proto_types::{BundleId, Code, LeaseId, LogIndex, NodeId, lock};

use super::{BundleManager, BundleWriteGuard, IncomingBundle, store_error};
use crate::bundle_manager::missing_bundles::is_accepted_loss;
use crate::peers::Peer;
use crate::raft::core_request;
use crate::telemetry;

/// Idle timeout after which a peer is considered gone, even if its connection is open.
const PEER_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a read or commit waits for a bundle that another task is writing. It is shorter than a
/// client's timeout for trying the next coordinator.
const CONCURRENT_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// A place to fetch a copy from.
enum RepairSource {
    Peer(NodeId, Box<Peer>),
    Object(LogIndex, u64),
}

fn idle_timeout_error(limit: Duration) -> ApiError {
    ApiError::new(
        Code::DeadlineExceeded,
        format!("the other coordinator sent no data for {limit:?}"),
    )
}

async fn next_message(
    stream: &mut tonic::Streaming<v1::FetchBundleResponse>,
) -> Option<Result<v1::FetchBundleResponse, ApiError>> {
    match tokio::time::timeout(PEER_IDLE_TIMEOUT, stream.next()).await {
        Ok(message) => message.map(|message| message.map_err(ApiError::from)),
        Err(_) => Some(Err(idle_timeout_error(PEER_IDLE_TIMEOUT))),
    }
}

impl BundleManager {
    /// Fetches a bundle from any source that has an intact copy. If none has, the error includes
    /// the last source's error.
    ///
    /// The repair continues if the caller is canceled, so that a request that timed out finds
    /// progress on retry.
    pub(crate) async fn repair(&self, bundle: BundleId) -> Result<(), ApiError> {
        let (report, done) = tokio::sync::oneshot::channel();
        let bundle_manager = self.clone();
        self.inner.env.spawn.task(
            "repair-bundle",
            Box::pin(async move {
                // The caller may have been canceled.
                let _ = report.send(bundle_manager.repair_now(bundle).await);
            }),
        );
        done.await.unwrap_or_else(|_| {
            Err(ApiError::new(Code::Internal, "the repair task stopped unexpectedly"))
        })
    }

    /// Like [`Self::repair`], but waits if another read, repair or upload is already writing the
    /// bundle. Fails with `BUSY` if that takes too long.
    pub(super) async fn repair_or_wait(&self, bundle: BundleId) -> Result<(), ApiError> {
        let deadline = tokio::time::Instant::now() + CONCURRENT_WRITE_TIMEOUT;
        loop {
            match self.repair(bundle).await {
                Err(error) if error.code() == Code::Busy => {
                    let ended = tokio::time::timeout_at(deadline, self.wait_for_write(bundle));
                    ended.await.map_err(|_| error)?;
                }
                brought => return brought,
            }
        }
    }

    /// Waits until no task on this node is writing the bundle.
    async fn wait_for_write(&self, bundle: BundleId) {
        loop {
            // Register before checking, so that a write that ends right after the check is not
            // missed.
            let ended = self.inner.received.notified();
            if !lock(&self.inner.receiving).contains(&bundle) {
                return;
            }
            ended.await;
        }
    }

    async fn repair_now(&self, bundle: BundleId) -> Result<(), ApiError> {
        let receiving = self.begin_write(bundle)?;
        // Another task fetched it, or it was on disk but missing from the ledger.
        let here = self.blocking("find-held", move |inner| {
            let size = inner.store.size(&bundle).map_err(store_error)?;
            size.map(|bytes| inner.record_held(bundle, bytes)).transpose()
        });
        if here.await?.is_some() {
            return Ok(());
        }
        let state = self.inner.raft.local().state;
        let row = state.bundle(&bundle);
        let bytes = row.map(|row| row.facts.bytes);
        // Try the known holders first, then the bucket, then the other peers.
        let mut peers: Vec<(NodeId, Peer)> = self.inner.peers.all_for_bundles().collect();
        peers.sort_by_key(|(node, _)| !row.is_some_and(|row| row.holders.contains(node)));
        let known = peers
            .iter()
            .take_while(|(node, _)| row.is_some_and(|row| row.holders.contains(node)))
            .count();
        let others = peers.split_off(known);
        let object = row.and_then(|row| Some((row.object?, row.facts.bytes)));
        let mut last = None;
        let sources =
            peers.into_iter().map(|(node, peer)| RepairSource::Peer(node, Box::new(peer)));
        let sources = sources.chain(object.map(|(of, bytes)| RepairSource::Object(of, bytes)));
        let others =
            others.into_iter().map(|(node, peer)| RepairSource::Peer(node, Box::new(peer)));
        for source in sources.chain(others) {
            let (node, peer) = match source {
                RepairSource::Peer(node, peer) => (node, *peer),
                RepairSource::Object(generation, bytes) => {
                    match self.fetch_object(&receiving, generation, bytes).await {
                        Ok(()) => {
                            self.record_stored(bundle, bytes, "repair");
                            telemetry::repaired_from_bucket(bundle);
                            drop(receiving);
                            return Ok(());
                        }
                        Err(error) if error.code() == Code::NoSpace => return Err(error),
                        // Check the object again and record its loss. Otherwise the fleet would
                        // wait for it forever.
                        Err(error)
                            if matches!(
                                error.code(),
                                Code::BundleNotFound | Code::Damaged | Code::DigestMismatch
                            ) =>
                        {
                            last = self
                                .require_intact_object(bundle, generation)
                                .await
                                .err()
                                .or(Some(error));
                        }
                        Err(error) => last = Some(error),
                    }
                    continue;
                }
            };
            match self.fetch(peer, &receiving, bytes).await {
                Ok(bytes) => {
                    self.record_stored(bundle, bytes, "repair");
                    telemetry::repaired(bundle, node);
                    drop(receiving);
                    return Ok(());
                }
                // This node's disk is full, so another peer cannot help.
                Err(error) if error.code() == Code::NoSpace => return Err(error),
                Err(error) => last = Some(error),
            }
        }
        let error = last.unwrap_or_else(|| {
            ApiError::new(
                Code::BundleNotFound,
                "there is no other coordinator to fetch the bundle from",
            )
        });
        let error = ApiError::new(
            Code::BundleNotFound,
            format!("no coordinator has an intact copy of bundle {}: {error}", bundle.short()),
        );
        telemetry::repair_failed(bundle, &error);
        Err(error)
    }

    async fn fetch(
        &self,
        mut peer: Peer,
        receiving: &Arc<BundleWriteGuard>,
        expected: Option<u64>,
    ) -> Result<u64, ApiError> {
        let bundle_id = Bytes::copy_from_slice(receiving.bundle.as_bytes());
        // The peer verifies its whole copy before it responds.
        let limit = Self::copy_timeout(expected.unwrap_or(0));
        let call = peer.fetch_bundle(v1::FetchBundleRequest { bundle_id });
        let answer =
            tokio::time::timeout(limit, call).await.map_err(|_| idle_timeout_error(limit))?;
        let mut stream = answer?.into_inner();
        let Some(first) = next_message(&mut stream).await else {
            return Err(ApiError::new(Code::Damaged, "the other coordinator sent an empty bundle"));
        };
        let first = first?;
        let bytes = first.total_bytes;
        if expected.is_some_and(|expected| expected != bytes) {
            return Err(ApiError::new(
                Code::Damaged,
                "the other coordinator's copy has the wrong size",
            ));
        }
        let copy = self.begin_local(receiving, bytes, 0);
        let mut next = Some(Ok(first));
        while let Some(message) = next {
            match message {
                Ok(message) => {
                    if !copy.write(message.data).await {
                        break;
                    }
                }
                Err(error) => {
                    copy.abandon().await;
                    return Err(error);
                }
            }
            next = next_message(&mut stream).await;
        }
        copy.finish().await?;
        Ok(bytes)
    }

    /// Ensures that this node has a bundle that was uploaded through another coordinator.
    pub(crate) async fn ensure_here(
        &self,
        bundle: BundleId,
        lease: LeaseId,
        index: LogIndex,
    ) -> Result<(), ApiError> {
        self.inner.raft.applied(index).await?;
        if self.holds(bundle).await? {
            return Ok(());
        }
        self.record_claim(IncomingBundle {
            lease,
            lease_index: index,
            bundle,
            bytes: 0,
            offset: 0,
        })
        .await?;
        match self.repair_or_wait(bundle).await {
            // Another task has been writing it for too long.
            Err(error) if error.code() == Code::Busy => Err(error),
            // The problem is with this node, not with the bundle.
            Err(error) if matches!(error.code(), Code::NoSpace | Code::LocalIo) => Err(error),
            Err(_) => Err(ApiError::new(
                Code::BundleNotDurable,
                format!(
                    "the commit refers to bundle {}, which no coordinator has; upload it first",
                    bundle.short()
                ),
            )),
            Ok(()) => Ok(()),
        }
    }

    /// Raises a finding if a bundle could not be repaired, and clears it once it is repaired.
    pub(super) async fn report_damage(&self, bundle: BundleId, damaged: bool) {
        // A bundle whose backup was just pruned is expected to have no copies.
        let state = self.inner.raft.local().state;
        let damaged = damaged
            && state.is_needed(&bundle)
            && !state.bundle(&bundle).is_some_and(|row| is_accepted_loss(&state, row));
        let (this, bundle) = (self.inner.this, bundle.short());
        let finding = FindingHandle::new(&BUNDLE_DAMAGED, FindingScope::Node(this), &bundle);
        let due = damaged.then(|| {
            finding.raise(format!(
                "coordinator {this} has no intact copy of bundle {bundle} and found none on the \
                 other coordinators"
            ))
        });
        if let Some(command) = finding.reconcile(&state, due) {
            self.record_finding(command).await;
        }
    }

    /// Proposes a finding change and returns whether it was applied. The next round retries
    /// failures.
    pub(super) async fn record_finding(&self, command: Command) -> bool {
        match self.inner.raft.propose(core_request(None, command)).await {
            Ok((Outcome::Refused(refusal), _)) => {
                tracing::warn!(%refusal, "a finding was rejected");
                false
            }
            Ok(_) => true,
            Err(error) => {
                tracing::warn!(%error, "cannot record a finding");
                false
            }
        }
    }
}
