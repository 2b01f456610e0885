//! Handler for `SaveSnapshot`, which streams a coordinator snapshot to a client.
//!
//! The leader confirms its leadership, captures and streams the state, and then commits an entry
//! that only it could have appended (invariant S1). Any other node proxies the leader's stream.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordinator_core::finding_kinds::STATE_LARGE;
use coordinator_core::{Command, FindingHandle, Outcome, SealSnapshot, State, codec, limits};
use futures::StreamExt;
use proto::{ApiError, v1};
use proto_types::{ByteCount, Code, Level, Sha256};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tonic::Status;

use crate::raft::core_request;
use crate::service::ServiceContext;
use crate::state::audit_store::ENTRIES_PER_SEGMENT;
use crate::streams::ReceiverStreamOf;
use coordinator_snapshot::{
    BUNDLES, ChecksumList, META, STATE, SnapshotFileMeta, SnapshotFileSeal, audit_entry_name,
    require_restorable,
};

/// Maximum number of data bytes per message.
const CHUNK_BYTES: usize = 1 << 20;
/// Maximum number of buffered messages. With the transport's buffers, a slow client ties up a few
/// megabytes.
const CHUNKS_IN_FLIGHT: usize = 4;

/// Interval between keepalive messages. Clients abort a stream that is idle for too long.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);

/// Time after which a client that reads nothing is dropped, because no bundle can be deleted while
/// the stream is open. A client limited to a few kilobytes per second can still read one message in
/// this time.
const CLIENT_READ_TIMEOUT: Duration = Duration::from_secs(600);

/// Returns `true` if the state exceeds three quarters of the restorable size.
const fn is_large(state_bytes: u64) -> bool {
    state_bytes > limits::RESTORE_BYTES_MAX / 4 * 3
}

type SnapshotPartSender = mpsc::Sender<Result<v1::SnapshotPart, Status>>;

impl ServiceContext {
    /// Redirects the client to the leader if it asked for that, because proxying puts load on two
    /// coordinators.
    pub(crate) fn redirect_to_leader(
        &self,
        request: &v1::SaveSnapshotRequest,
    ) -> Option<ReceiverStreamOf<v1::SnapshotPart>> {
        let leader = self.raft.status().leader.filter(|leader| *leader != self.config.node_id)?;
        let addresses = self.external_addresses.resolve(&self.raft.local().members);
        let address = addresses.get(&leader)?.known()?.to_owned();
        if !request.from_leader {
            return None;
        }
        let (sender, receiver) = mpsc::channel(1);
        let part = Some(v1::snapshot_part::Part::LeaderAddress(address));
        sender.try_send(Ok(v1::SnapshotPart { part })).ok()?;
        Some(ReceiverStreamOf::new(receiver))
    }

    pub(crate) async fn save_snapshot(
        &self,
        request: v1::SaveSnapshotRequest,
    ) -> Result<ReceiverStreamOf<v1::SnapshotPart>, ApiError> {
        let leader = self.raft.status().leader.ok_or_else(|| {
            ApiError::new(Code::Unavailable, "the coordinators have no leader; try again")
        })?;
        if leader == self.config.node_id {
            return self.save_snapshot_here(request);
        }
        let mut peer = self.peers.for_bundles(leader).ok_or_else(|| {
            ApiError::new(
                Code::Unavailable,
                format!("the address of the leader (coordinator {leader}) is not known yet"),
            )
        })?;
        let request = v1::SaveSnapshotRequest { from_leader: false, ..request };
        let mut source = peer.save_snapshot(request).await?.into_inner();
        let (sender, receiver) = mpsc::channel(CHUNKS_IN_FLIGHT);
        self.env.spawn.task(
            "pass-snapshot-on",
            Box::pin(async move {
                while let Some(part) = source.next().await {
                    if sender.send(part).await.is_err() {
                        return;
                    }
                }
            }),
        );
        Ok(ReceiverStreamOf::new(receiver))
    }

    /// Streams a snapshot from this node. If it is not the leader, the first message of the stream
    /// is an error.
    pub(crate) fn save_snapshot_here(
        &self,
        request: v1::SaveSnapshotRequest,
    ) -> Result<ReceiverStreamOf<v1::SnapshotPart>, ApiError> {
        let slot = self.snapshots_out.clone().try_acquire_owned().map_err(|_| {
            ApiError::new(
                Code::ResourceExhausted,
                "this coordinator is busy saving other snapshots; try again later",
            )
        })?;
        Ok(self.begin_snapshot(request, Some(slot)))
    }

    /// Streams a scheduled snapshot. The scheduler saves one at a time, so it is exempt from the
    /// concurrency limit.
    pub(crate) fn save_scheduled_snapshot(
        &self,
        include_bundles: bool,
    ) -> ReceiverStreamOf<v1::SnapshotPart> {
        let level_max = Level::NEWEST.get().into();
        let request = v1::SaveSnapshotRequest { include_bundles, from_leader: false, level_max };
        self.begin_snapshot(request, None)
    }

    fn begin_snapshot(
        &self,
        request: v1::SaveSnapshotRequest,
        slot: Option<OwnedSemaphorePermit>,
    ) -> ReceiverStreamOf<v1::SnapshotPart> {
        let (sender, receiver) = mpsc::channel(CHUNKS_IN_FLIGHT);
        let shared = self.clone();
        self.env.spawn.task(
            "save-snapshot",
            Box::pin(async move {
                let is_manual = slot.is_some();
                let _slot = slot;
                let streamed = shared.stream_snapshot(request, is_manual, &sender).await;
                if let Err(error) = streamed {
                    tracing::warn!(event = "snapshot_not_saved", %error, "a snapshot failed");
                    // Sending fails only if the client has stopped reading.
                    let send_error = sender.send(Err(error.into()));
                    let _ = tokio::time::timeout(CLIENT_READ_TIMEOUT, send_error).await;
                }
            }),
        );
        ReceiverStreamOf::new(receiver)
    }

    async fn stream_snapshot(
        &self,
        request: v1::SaveSnapshotRequest,
        is_manual: bool,
        out: &SnapshotPartSender,
    ) -> Result<(), ApiError> {
        self.initialized().await?;
        let include_bundles = request.include_bundles;
        let _protected = self.bundle_manager.protect_pruned_objects();
        // Protect the bundles before capturing the state, which determines the bundles to read.
        let _all_stay = if include_bundles { Some(self.raft.pause_gc().await?) } else { None };
        let (leadership, view) = self.raft.confirm_leadership().await?;
        let state = view.state.clone();
        if request.level_max < u32::from(state.level().get()) {
            return Err(ApiError::new(
                Code::UnsupportedVersion,
                format!(
                    "cannot save a snapshot of feature level {} for a client that supports only up \
                     to {}; use a newer strongroom, or set level_max in the gRPC request",
                    state.level(),
                    request.level_max
                ),
            ));
        }
        let node = self.config.node_id.get();
        let meta = SnapshotFileMeta::new(
            &state,
            (node, leadership.term),
            (leadership.confirmed.get(), view.applied.get()),
            include_bundles,
            view.members.keys().map(|node| node.get()).collect(),
        );
        let meta = meta.ok_or_else(|| crate::service::missing_after_write_error("fleet"))?;
        let meta = serde_json::to_vec_pretty(&meta)
            .map_err(|error| ApiError::new(Code::Internal, error.to_string()))?;
        let mut sending = SnapshotStreamWriter { out, sums: ChecksumList::default() };
        let sha256 = Sha256::digest(&meta);
        sending.send_hashed_entry(META, meta.into(), &sha256).await?;
        let encoded = sending.with_keepalive(self.encode(state.clone())).await??;
        let bytes: u64 = encoded.iter().map(|piece| piece.len() as u64).sum();
        self.update_state_size_finding(&view.state, bytes).await?;
        require_restorable(bytes)
            .map_err(|error| ApiError::new(error.code(), error.to_string()))?;
        sending.send_chunked_entry(STATE, encoded).await?;
        self.send_audit_segments(&state, &mut sending).await?;
        if include_bundles {
            self.send_bundles(&state, &mut sending).await?;
        }

        let mut nonce = [0; 16];
        self.env.random.fill(&mut nonce);
        let command = Command::SealSnapshot(SealSnapshot { nonce });
        let (outcome, index) =
            self.raft.commit_as_leader(&leadership, core_request(None, command)).await?;
        let Outcome::SnapshotSealed { .. } = outcome else {
            return Err(crate::service::unexpected(&outcome));
        };
        if is_manual {
            let command = Command::RecordManualSnapshot(view.applied);
            self.raft.propose_here(core_request(None, command)).await?;
        }
        let seal = SnapshotFileSeal {
            leader: node,
            term: leadership.term,
            sealed_index: index.get(),
            nonce: hex::encode(nonce),
            sums_sha256: sending.sums.sha256(),
        };
        tracing::info!(event = "snapshot_saved", index = view.applied.get(), sealed = index.get());
        sending
            .part(v1::snapshot_part::Part::Seal(v1::SnapshotSeal {
                leader_id: seal.leader,
                term: seal.term,
                sealed_index: seal.sealed_index,
                nonce: seal.nonce,
                sums_sha256: seal.sums_sha256,
            }))
            .await
    }

    /// Raises or clears the finding that the state is approaching the size at which snapshots can
    /// no longer be saved.
    async fn update_state_size_finding(&self, state: &State, bytes: u64) -> Result<(), ApiError> {
        let finding = FindingHandle::of_fleet(&STATE_LARGE);
        let due = is_large(bytes).then(|| {
            finding.raise(format!(
                "the coordinators' state has grown to {}; coordinator snapshots cannot be \
                 saved once it exceeds {}",
                ByteCount::new(bytes),
                ByteCount::new(limits::RESTORE_BYTES_MAX)
            ))
        });
        match finding.reconcile(state, due) {
            Some(command) => self.raft.propose(core_request(None, command)).await.map(drop),
            None => Ok(()),
        }
    }

    /// Encodes the whole state in memory, so that a slow client does not block a thread. Nothing
    /// can be sent until the total length is known, so both parts are encoded in parallel.
    async fn encode(&self, state: Arc<State>) -> Result<Vec<Bytes>, ApiError> {
        type Write = fn(&State, &mut dyn std::io::Write) -> std::io::Result<()>;
        let part = |write: Write| {
            let state = state.clone();
            self.env.blocking("encode-state", move || {
                let mut pieces = ChunkedBuffer::default();
                write(&state, &mut pieces).map(|()| pieces.finish())
            })
        };
        let internal =
            |error: &dyn std::fmt::Display| ApiError::new(Code::Internal, error.to_string());
        let parts = tokio::join!(part(codec::write_state_first), part(codec::write_state_rest));
        let mut pieces = Vec::new();
        for part in [parts.0, parts.1] {
            let part = part.map_err(|error| internal(&error))?;
            pieces.extend(part.map_err(|error| internal(&error))?);
        }
        Ok(pieces)
    }

    /// Sends the closed audit log segments. A segment that this node lacks does not fail the
    /// snapshot; the reader reports the missing entries.
    async fn send_audit_segments(
        &self,
        state: &State,
        sending: &mut SnapshotStreamWriter<'_>,
    ) -> Result<(), ApiError> {
        let base = state.audit().base();
        for segment in 0..base.number / ENTRIES_PER_SEGMENT {
            let audit_store = self.audit_store.clone();
            let reading = self
                .env
                .blocking("read-audit-segment", move || audit_store.bytes_of(base, segment));
            let read = sending.with_keepalive(reading).await?;
            match read.map_err(|error| ApiError::new(Code::Internal, error.to_string()))? {
                Ok((bytes, sha256)) => {
                    sending
                        .send_hashed_entry(&audit_entry_name(segment), bytes.into(), &sha256)
                        .await?;
                }
                Err(problem) => {
                    self.audit_store.request_recheck();
                    tracing::warn!(event = "snapshot_lacks_audit", segment, %problem);
                }
            }
        }
        Ok(())
    }

    async fn send_bundles(
        &self,
        state: &State,
        sending: &mut SnapshotStreamWriter<'_>,
    ) -> Result<(), ApiError> {
        // Skip bundles that are lost everywhere, so that the rest is still saved. The reader
        // reports how many are missing.
        for (id, row) in state.bundles().filter(|(_, row)| !row.has_no_copy()) {
            // The bundle is verified as it is read, and fetched from a peer if it is missing here.
            let reading = self.bundle_manager.clone().read(*id, (0, 0), false);
            let mut source = sending.with_keepalive(reading).await??;
            let name = format!("{BUNDLES}{id}");
            sending.begin(&name, row.facts.bytes).await?;
            let mut hash = Sha256::new();
            while let Some(piece) = source.next().await {
                let piece = piece?.data;
                hash.update(&piece);
                sending.part(v1::snapshot_part::Part::Data(piece)).await?;
            }
            sending.sums.add(&name, &hash.finalize());
        }
        Ok(())
    }
}

/// A writer that collects its output in message-sized chunks. A single buffer would be copied each
/// time it grows.
#[derive(Default)]
struct ChunkedBuffer {
    full: Vec<Bytes>,
    last: Vec<u8>,
}

impl ChunkedBuffer {
    fn finish(mut self) -> Vec<Bytes> {
        self.full.push(self.last.into());
        self.full
    }
}

impl std::io::Write for ChunkedBuffer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        if self.last.len() == CHUNK_BYTES {
            self.full.push(std::mem::take(&mut self.last).into());
        }
        if self.last.capacity() == 0 {
            self.last.reserve_exact(CHUNK_BYTES);
        }
        let length = bytes.len().min(CHUNK_BYTES - self.last.len());
        self.last.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

struct SnapshotStreamWriter<'a> {
    out: &'a SnapshotPartSender,
    sums: ChecksumList,
}

impl SnapshotStreamWriter<'_> {
    async fn part(&self, part: v1::snapshot_part::Part) -> Result<(), ApiError> {
        self.send(Some(part)).await
    }

    async fn send(&self, part: Option<v1::snapshot_part::Part>) -> Result<(), ApiError> {
        let sending = self.out.send(Ok(v1::SnapshotPart { part }));
        match tokio::time::timeout(CLIENT_READ_TIMEOUT, sending).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => {
                Err(ApiError::new(Code::Unavailable, "the client stopped reading the snapshot"))
            }
        }
    }

    /// Awaits slow work while sending periodic keepalive messages to the client.
    async fn with_keepalive<T>(&self, work: impl Future<Output = T>) -> Result<T, ApiError> {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                done = &mut work => return Ok(done),
                () = tokio::time::sleep(KEEPALIVE_INTERVAL) => self.send(None).await?,
            }
        }
    }

    async fn begin(&self, name: &str, bytes: u64) -> Result<(), ApiError> {
        let entry = v1::SnapshotEntry { name: name.to_owned(), bytes };
        self.part(v1::snapshot_part::Part::Entry(entry)).await
    }

    /// Sends an entry whose SHA-256 is already known.
    async fn send_hashed_entry(
        &mut self,
        name: &str,
        mut bytes: Bytes,
        sha256: &[u8; 32],
    ) -> Result<(), ApiError> {
        self.begin(name, bytes.len() as u64).await?;
        while !bytes.is_empty() {
            let piece = bytes.split_to(bytes.len().min(CHUNK_BYTES));
            self.part(v1::snapshot_part::Part::Data(piece)).await?;
        }
        self.sums.add(name, sha256);
        Ok(())
    }

    async fn send_chunked_entry(&mut self, name: &str, pieces: Vec<Bytes>) -> Result<(), ApiError> {
        let bytes: usize = pieces.iter().map(Bytes::len).sum();
        self.begin(name, bytes as u64).await?;
        let mut hash = Sha256::new();
        for piece in pieces {
            // Hashing overlaps with sending the previous chunk.
            hash.update(&piece);
            self.part(v1::snapshot_part::Part::Data(piece)).await?;
        }
        self.sums.add(name, &hash.finalize());
        Ok(())
    }
}
