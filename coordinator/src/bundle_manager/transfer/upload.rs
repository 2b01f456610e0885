//! Receives a bundle from an agent, writes it to disk and streams it to the other coordinators.
//!
//! The upload succeeds once a quorum of voters has the bundle on stable storage or, if bundles are
//! stored in a bucket, once the bucket has it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordinator_core::{Voters, majority};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::env::BoxFuture;
use proto::{ApiError, v1};
use proto_types::{Code, NodeId};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::fan_out::{FanOut, PeerChunkReceiver, lag_max};
use super::receive::{next_piece, split_chunks};
use crate::bundle_manager::{BundleManager, BundleWriteGuard, IncomingBundle};
use crate::peers::Peer;
use crate::streams::ChunkStream;
use crate::telemetry;

/// Number of messages buffered between a peer's queue and its call. Buffering belongs in the queue.
const MESSAGES_IN_CALL: usize = 1;
/// Extra time after a quorum for the remaining peers to be listed as holders in the commit. It
/// costs much less than a separate log entry.
const STRAGGLER_GRACE: Duration = Duration::from_millis(20);
/// Base timeout for copying a bundle to a peer.
const COPY_DEADLINE: Duration = Duration::from_secs(60);

type CopyResult = (NodeId, Result<(), ApiError>);

impl BundleManager {
    /// Stores and replicates a bundle whose `pieces` begin at `upload.offset`, and returns its
    /// holders.
    ///
    /// Fails if the stream breaks, the digest does not match, the disk is full or no quorum is
    /// reached. The bytes received before a broken stream are kept for resuming.
    pub(crate) async fn upload(
        &self,
        upload: IncomingBundle,
        pieces: ChunkStream,
    ) -> Result<Vec<NodeId>, ApiError> {
        let started = self.inner.env.clock.elapsed_millis();
        telemetry::upload_started(upload.lease, upload.bundle, upload.bytes, upload.offset);
        match self.store_and_replicate(upload, split_chunks(pieces)).await {
            // The agent only reconfirmed a bucket object, whose upload is already counted.
            Ok(holders) if holders.is_empty() && upload.offset == upload.bytes => Ok(holders),
            Ok(holders) => {
                let millis = self.inner.env.clock.elapsed_millis().saturating_sub(started);
                let seconds = Duration::from_millis(millis).as_secs_f64();
                telemetry::upload_stored(
                    upload.lease,
                    upload.bundle,
                    upload.bytes,
                    &holders,
                    seconds,
                );
                Ok(holders)
            }
            Err(error) => {
                telemetry::upload_failed(upload.lease, upload.bundle, &error);
                Err(error)
            }
        }
    }

    async fn store_and_replicate(
        &self,
        upload: IncomingBundle,
        pieces: ChunkStream,
    ) -> Result<Vec<NodeId>, ApiError> {
        if self.stores_in_bucket() {
            self.upload_object(upload, pieces).await?;
            return Ok(Vec::new());
        }
        let voters = self.inner.raft.local().durable_on();
        let receiving = self.begin_write(upload.bundle)?;
        let here = self.holds(upload.bundle).await?;
        let from_disk = here || upload.offset > 0;
        let (fan_out, mut results) = self.start_copies(upload, voters.clone(), from_disk);
        if here {
            drop(fan_out);
        } else {
            self.record_claim(upload).await?;
            self.receive(&receiving, upload, pieces, fan_out).await?;
            self.record_stored(upload.bundle, upload.bytes, "upload");
        }
        drop(receiving);
        self.acknowledge_one(upload.lease, upload.bundle).await?;

        let mut holders = BTreeSet::from([self.inner.this]);
        let needed = majority(voters.all().len());
        let enough = |holders: &BTreeSet<NodeId>| voters.have_majority(holders);
        let mut last = None;
        while !enough(&holders) {
            match results.next().await {
                Some((node, Ok(()))) => {
                    holders.insert(node);
                }
                Some((node, Err(error))) => {
                    telemetry::peer_copy_failed(upload.bundle, node, &error);
                    last = Some(error);
                }
                None => return Err(no_quorum(holders.len(), needed, last)),
            }
        }
        let straggle = async {
            while let Some((node, result)) = results.next().await {
                match result {
                    Ok(()) => {
                        holders.insert(node);
                    }
                    Err(error) => telemetry::peer_copy_failed(upload.bundle, node, &error),
                }
            }
        };
        // Slower peers finish in the background and report their copies later.
        let _ = tokio::time::timeout(STRAGGLER_GRACE, straggle).await;
        Ok(holders.into_iter().collect())
    }

    /// Forwards the agent's stream to the disk and to the peers' queues.
    async fn receive(
        &self,
        receiving: &Arc<BundleWriteGuard>,
        upload: IncomingBundle,
        mut pieces: ChunkStream,
        mut fan_out: FanOut,
    ) -> Result<(), ApiError> {
        let local = self.begin_local(receiving, upload.bytes, upload.offset);
        let mut first = true;
        while let Some(piece) = next_piece(&mut pieces).await {
            let piece = match piece {
                Ok(piece) => piece,
                Err(error) => {
                    local.abandon().await;
                    return Err(error);
                }
            };
            if first {
                telemetry::upload_progress(upload.lease, upload.bundle, piece.len() as u64);
                first = false;
            }
            if !local.write(piece.clone()).await {
                break;
            }
            if upload.offset == 0 {
                fan_out.send(&piece).await;
            }
        }
        // Closing the queues ends the peers' streams. Peers that have all the data sync in parallel
        // with this node; for a resumed upload, they wait until the bundle is complete here.
        let waiting = (upload.offset > 0).then_some(fan_out);
        let stored = local.finish().await;
        drop(waiting);
        stored
    }

    fn start_copies(
        &self,
        upload: IncomingBundle,
        voters: Voters,
        from_disk: bool,
    ) -> (FanOut, FuturesUnordered<BoxFuture<'static, CopyResult>>) {
        let results = FuturesUnordered::new();
        let mut fan_out = FanOut::new(self.inner.this, voters, upload.bytes);
        for (node, peer) in self.inner.peers.all_for_bundles() {
            let PeerChunkReceiver { pieces, left_behind } = fan_out.add(node);
            let bundle_manager = self.clone();
            let (report, done) = tokio::sync::oneshot::channel();
            // Use a separate task, so that the copy continues after the agent has its response.
            self.inner.env.spawn.task(
                "copy-bundle",
                Box::pin(async move {
                    let result = tokio::select! {
                        result = bundle_manager.copy_to(peer, upload, from_disk, pieces) => result,
                        () = left_behind.cancelled() => Err(too_slow(upload.bytes)),
                    };
                    let _ = report.send(result);
                }),
            );
            let lost =
                || ApiError::new(Code::Internal, "the replication task stopped unexpectedly");
            let result: BoxFuture<'static, CopyResult> =
                Box::pin(async move { (node, done.await.unwrap_or_else(|_| Err(lost()))) });
            results.push(result);
        }
        (fan_out, results)
    }

    /// Sends a bundle to one peer, either as it arrives or from disk once it is complete.
    async fn copy_to(
        &self,
        mut peer: Peer,
        upload: IncomingBundle,
        from_disk: bool,
        mut live: mpsc::Receiver<Bytes>,
    ) -> Result<(), ApiError> {
        // For a resumed or repeated upload, the peer may lack earlier bytes. Wait until the queue
        // closes, which means that the bundle is complete, and send it from disk. Call the peer
        // only then, because it has an idle timeout.
        let mut whole = None;
        if from_disk {
            while live.recv().await.is_some() {}
            whole = Some(self.clone().send_copy(upload.bundle).await?);
        }
        let (sender, receiver) = mpsc::channel(MESSAGES_IN_CALL);
        let begin = v1::StoreBundleBegin {
            bundle_id: Bytes::copy_from_slice(upload.bundle.as_bytes()),
            bytes: upload.bytes,
            lease_id: Bytes::copy_from_slice(upload.lease.as_bytes()),
            lease_log_index: upload.lease_index.get(),
            offset: 0,
        };
        let feed = async move {
            use v1::store_bundle_request::Part;
            let send = |part| sender.send(v1::StoreBundleRequest { part: Some(part) });
            if send(Part::Begin(begin)).await.is_err() {
                return;
            }
            let Some(mut whole) = whole else {
                while let Some(piece) = live.recv().await {
                    if send(Part::Data(piece)).await.is_err() {
                        return;
                    }
                }
                return;
            };
            while let Some(Ok(piece)) = whole.next().await {
                if send(Part::Data(piece.data)).await.is_err() {
                    return;
                }
            }
        };
        // The peer may reject the copy before it has read everything, which ends both futures.
        let call = peer.store_bundle(ReceiverStream::new(receiver));
        let both = async { tokio::join!(feed, call).1 };
        tokio::time::timeout(Self::copy_timeout(upload.bytes), both)
            .await
            .map_err(|_| {
                ApiError::new(
                    Code::DeadlineExceeded,
                    "timed out copying backup data to another coordinator",
                )
            })?
            .map_err(ApiError::from)
            .map(drop)
    }

    /// Returns the timeout for copying a bundle: one minute, plus one second per MiB.
    pub(crate) fn copy_timeout(bytes: u64) -> Duration {
        COPY_DEADLINE + Duration::from_secs(bytes >> 20)
    }
}

fn too_slow(bytes: u64) -> ApiError {
    ApiError::new(
        Code::DeadlineExceeded,
        format!(
            "the coordinator that receives this copy is too slow: it delayed the upload by a \
             total of {:?}; check its disk and network if this recurs",
            lag_max(bytes)
        ),
    )
}

fn no_quorum(have: usize, needed: usize, last: Option<ApiError>) -> ApiError {
    let cause = last.map(|error| format!(" ({error})")).unwrap_or_default();
    ApiError::new(
        Code::BundleNotDurable,
        format!(
            "only {have} of the {needed} required coordinators stored the bundle{cause}; there is \
             no quorum. Run `strongroom status`"
        ),
    )
}
