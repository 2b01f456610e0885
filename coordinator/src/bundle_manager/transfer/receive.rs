//! Receives a bundle on this node: writes its chunks, checks the digest and fsyncs before
//! acknowledging it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use proto::ApiError;
use proto_types::{BundleId, Code};
use storage::bundles::{BundleError, BundleStore};
use storage::ledger::UploadClaim;
use tokio::sync::mpsc;

use crate::bundle_manager::disk::errors::is_fatal;
use crate::bundle_manager::{BundleManager, BundleManagerInner, BundleWriteGuard, IncomingBundle};
use crate::errors::lease_gone;
use crate::streams::ChunkStream;
use crate::telemetry;

/// Maximum size of a chunk passed between network, disk and peers, regardless of the message size.
const PIECE_BYTES: usize = 256 << 10;
/// Number of chunks buffered between network and disk: 8 MiB, enough to absorb one slow write.
const PIECES_IN_FLIGHT: usize = 32;
/// Idle timeout after which a sender is considered gone, even if its connection is open.
const SENDER_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Delay between attempts to determine whether a written object is still referenced.
const REFERENCE_CHECK_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Handle for feeding chunks to the thread that writes a bundle.
pub(crate) struct BundleWriteHandle {
    pieces: mpsc::Sender<Bytes>,
    done: tokio::sync::oneshot::Receiver<Result<(), ApiError>>,
}

impl BundleWriteHandle {
    /// Passes a chunk to the writer. Returns `false` if the writer has stopped; `finish` then
    /// returns the error.
    pub(crate) async fn write(&self, piece: Bytes) -> bool {
        self.pieces.send(piece).await.is_ok()
    }

    /// Waits until the bundle is on stable storage under its final name.
    pub(crate) async fn finish(self) -> Result<(), ApiError> {
        drop(self.pieces);
        outcome(self.done).await
    }

    /// Waits until the queued chunks are written, and keeps the partial file so that the upload can
    /// resume.
    pub(crate) async fn abandon(self) {
        // The writer gets too few bytes and keeps the partial file, so its error is expected.
        let _ = self.finish().await;
    }
}

async fn outcome(
    done: tokio::sync::oneshot::Receiver<Result<(), ApiError>>,
) -> Result<(), ApiError> {
    done.await.unwrap_or_else(|_| Err(ApiError::new(Code::Internal, "the disk writer panicked")))
}

/// Splits a stream into chunks of the size that the queues are dimensioned for.
pub(crate) fn split_chunks(pieces: ChunkStream) -> ChunkStream {
    let parts = |mut piece: Bytes| {
        std::iter::from_fn(move || {
            let part = piece.split_to(piece.len().min(PIECE_BYTES));
            (!part.is_empty()).then_some(Ok(part))
        })
    };
    Box::pin(pieces.flat_map(move |piece| match piece {
        Ok(piece) => stream::iter(parts(piece)).left_stream(),
        Err(error) => stream::once(std::future::ready(Err(error))).right_stream(),
    }))
}

/// Returns the next chunk of a stream, or an error after the idle timeout.
pub(crate) async fn next_piece(pieces: &mut ChunkStream) -> Option<Result<Bytes, ApiError>> {
    tokio::time::timeout(SENDER_IDLE_TIMEOUT, pieces.next()).await.unwrap_or_else(|_| {
        Some(Err(ApiError::new(
            Code::Unavailable,
            format!(
                "received no data for {SENDER_IDLE_TIMEOUT:?}; resume the upload from the last offset"
            ),
        )))
    })
}

impl BundleManager {
    /// Starts writing a bundle at `offset`; the earlier bytes are already on disk. A completed
    /// bundle is recorded in the ledger even if the caller has gone.
    pub(crate) fn begin_local(
        &self,
        receiving: &Arc<BundleWriteGuard>,
        bytes: u64,
        offset: u64,
    ) -> BundleWriteHandle {
        self.begin_copy(receiving, move |receiving, pieces| {
            let inner = &receiving.inner;
            write(inner, &*inner.store, receiving.bundle, (bytes, offset), pieces)?;
            inner.record_held(receiving.bundle, bytes)
        })
    }

    /// Starts writing a bundle to the bucket under its announced name. The object is read back at
    /// the end, and is deleted if unreferenced even if the caller has gone.
    pub(crate) fn begin_object(
        &self,
        receiving: &Arc<BundleWriteGuard>,
        upload: IncomingBundle,
    ) -> BundleWriteHandle {
        let generation = self.object_generation(upload.lease_index);
        let copy = self.begin_copy(receiving, move |receiving, pieces| {
            let (inner, bundle) = (&receiving.inner, receiving.bundle);
            let store = inner.objects(generation)?;
            if upload.offset == 0 {
                inner.check_write(store.begin_first(&bundle, upload.bytes))?;
            }
            let resumed_at = write(inner, &store, bundle, (upload.bytes, upload.offset), pieces)
                .inspect_err(|_| inner.forget_object(bundle, generation))?;
            if resumed_at == upload.bytes {
                // The store reads back only an object that it has just written.
                inner.require_read_back(bundle, generation)?;
            }
            inner.remember_object(bundle, generation);
            Ok(())
        });
        let (report, done) = tokio::sync::oneshot::channel();
        let BundleWriteHandle { pieces, done: written } = copy;
        let bundle_manager = self.clone();
        self.inner.env.spawn.task(
            "settle-object",
            Box::pin(async move {
                let written = outcome(written).await;
                let mut is_wanted = bundle_manager.retain_or_delete_object(upload).await;
                let _ = report.send(match &is_wanted {
                    Ok(true) => written,
                    Ok(false) => written.and(Err(lease_gone(upload.lease))),
                    Err(error) => written.and(Err(error.clone())),
                });
                // A superseded fleet leaves the object in the bucket.
                while let Err(error) = is_wanted
                    && bundle_manager.require_not_superseded().is_ok()
                {
                    tracing::debug!(bundle = %upload.bundle, %error, "cannot determine whether the uploaded object is still needed; will retry");
                    tokio::time::sleep(REFERENCE_CHECK_RETRY_DELAY).await;
                    is_wanted = bundle_manager.retain_or_delete_object(upload).await;
                }
            }),
        );
        BundleWriteHandle { pieces, done }
    }

    fn begin_copy(
        &self,
        receiving: &Arc<BundleWriteGuard>,
        write: impl FnOnce(&BundleWriteGuard, mpsc::Receiver<Bytes>) -> Result<(), ApiError>
        + Send
        + 'static,
    ) -> BundleWriteHandle {
        let (pieces, receiver) = mpsc::channel(PIECES_IN_FLIGHT);
        let (report, done) = tokio::sync::oneshot::channel();
        let receiving = receiving.clone();
        self.inner.env.spawn.blocking(
            "write-bundle",
            Box::new(move || {
                let result = write(&receiving, receiver);
                drop(receiving);
                // If the request was canceled, the receiver is gone and the partial file stays.
                let _ = report.send(result);
            }),
        );
        BundleWriteHandle { pieces, done }
    }

    /// Stores and acknowledges a copy that another coordinator sends under an upload lease.
    pub(crate) async fn store_copy(
        &self,
        upload: IncomingBundle,
        pieces: ChunkStream,
    ) -> Result<(), ApiError> {
        let mut pieces = split_chunks(pieces);
        self.inner.raft.applied(upload.lease_index).await?;
        let receiving = self.begin_write(upload.bundle)?;
        if !self.holds(upload.bundle).await? {
            self.record_claim(upload).await?;
            let copy = self.begin_local(&receiving, upload.bytes, upload.offset);
            while let Some(piece) = next_piece(&mut pieces).await {
                match piece {
                    Ok(piece) => {
                        if !copy.write(piece).await {
                            break;
                        }
                    }
                    Err(error) => {
                        copy.abandon().await;
                        return Err(error);
                    }
                }
            }
            copy.finish().await?;
            self.record_stored(upload.bundle, upload.bytes, "upload");
        }
        drop(receiving);
        self.acknowledge_one(upload.lease, upload.bundle).await
    }

    /// Records in the ledger which upload a bundle belongs to. This happens before the first byte
    /// is written, so that the leftovers of an ended upload can be found.
    pub(crate) async fn record_claim(&self, upload: IncomingBundle) -> Result<(), ApiError> {
        self.blocking("note-claim", move |inner| {
            let claim =
                UploadClaim { lease: upload.lease, bundle: upload.bundle, bytes: upload.offset };
            inner.check_ledger(inner.ledger.put_claim(claim))
        })
        .await
    }

    /// Records that a bundle was just stored and verified against its ID.
    pub(crate) fn record_stored(&self, bundle: BundleId, bytes: u64, way: &'static str) {
        self.inner.remember_verified(bundle);
        telemetry::bundle_stored(bundle, bytes, way);
    }
}

/// Completes a bundle in `store`, and returns the number of bytes that it already had.
fn write(
    inner: &BundleManagerInner,
    store: &dyn BundleStore,
    bundle: BundleId,
    (bytes, offset): (u64, u64),
    mut pieces: mpsc::Receiver<Bytes>,
) -> Result<u64, ApiError> {
    let wrote = |result: Result<_, BundleError>| {
        if result.as_ref().is_err_and(is_fatal)
            && let Err(error) = store.abandon(&bundle)
        {
            // The data may be only in the page cache, so the next process must not resume from it.
            tracing::warn!(%error, "cannot clean up after a failed write");
        }
        inner.check_write(result)
    };
    let resumed_at = wrote(store.begin(&bundle, bytes))?;
    let mut have = resumed_at;
    if have < offset {
        return Err(ApiError::new(
            Code::Unavailable,
            format!(
                "this coordinator has {have} bytes of bundle {}, but the stream starts at offset \
                 {offset}; resume from the end of the stored bytes",
                bundle.short()
            ),
        ));
    }
    let mut at = offset;
    while let Some(piece) = inner.env.wait(pieces.recv()) {
        let end = at + piece.len() as u64;
        if end > bytes {
            return Err(ApiError::new(
                Code::DigestMismatch,
                format!("bundle {} is longer than the declared {bytes} bytes", bundle.short()),
            ));
        }
        // Skip the bytes that an earlier attempt already wrote.
        let known = usize::try_from(have.saturating_sub(at)).unwrap_or(usize::MAX);
        if let Some(new) = piece.get(known..).filter(|new| !new.is_empty()) {
            wrote(store.write(&bundle, have, new).map(|()| 0))?;
            have += new.len() as u64;
        }
        at = end;
    }
    if have < bytes {
        return Err(ApiError::new(
            Code::Unavailable,
            format!(
                "the upload of bundle {} ended after {have} of {bytes} bytes; resume from that offset",
                bundle.short()
            ),
        ));
    }
    // Checks the digest and fsyncs the file and directory, so that the bundle survives a power
    // failure (R2). A bucket object is read back instead.
    wrote(store.finish(&bundle, bytes).map(|()| resumed_at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_long_message_is_split_preserving_error_order() {
        let bytes: Vec<u8> = (0..=u8::MAX).cycle().take(2 * PIECE_BYTES + 3).collect();
        let lost = ApiError::new(Code::Unavailable, "lost");
        let messages =
            [Ok(Bytes::from_static(b"ab")), Ok(Bytes::new()), Ok(bytes.clone().into()), Err(lost)];
        let mut pieces = split_chunks(Box::pin(stream::iter(messages)));
        assert_eq!(pieces.next().await.unwrap().unwrap(), "ab");
        let mut whole = Vec::new();
        for length in [PIECE_BYTES, PIECE_BYTES, 3] {
            let piece = pieces.next().await.unwrap().unwrap();
            assert_eq!(piece.len(), length);
            whole.extend_from_slice(&piece);
        }
        assert_eq!(whole, bytes);
        assert_eq!(pieces.next().await.unwrap().unwrap_err().code(), Code::Unavailable);
        assert!(pieces.next().await.is_none());
    }
}
