//! The `Restore` gRPC service, which restores a coordinator snapshot into an empty fleet.
//!
//! The state goes through the Raft log in chunks, and bundles are uploaded the same way as from
//! agents. `coordinator_core` decides whether each step is allowed.

use std::collections::{BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use coordinator_core::finding_kinds::RESTORED;
use coordinator_core::{
    AbandonRestore, BeginRestore, BundleRow, Command, FindingHandle, FindingScope, FinishRecovery,
    FinishRestore, Outcome, RestorePiece, SnapshotRestoreRow as RestoreRow, limits,
};
use futures::stream::FuturesOrdered;
use futures::{FutureExt, StreamExt, TryStreamExt};
use proto::identity::Role;
use proto::v1::restore_server::Restore;
use proto::{ApiError, v1};
use proto_types::{Code, FleetId, LeaseId, LogIndex, NodeId};
use tokio::sync::mpsc;
use tonic::{Request, Status, Streaming};

use super::ServiceContext;
use super::request::adapter::grpc_service;
use super::request::convert;
use crate::bundle_manager::{BundleManager, IncomingBundle};
use crate::errors::lease_gone;
use crate::raft::core_request;
use crate::setting_findings;
use crate::state::generation;
use crate::streams::ReceiverStreamOf;

/// Maximum number of state chunks proposed concurrently. Raft preserves their submission order.
const CHUNKS_IN_FLIGHT: usize = 16;
/// Maximum number of concurrent bucket requests.
const CONCURRENT_READS: usize = 8;
const CATALOG_PART_BYTES: usize = 1 << 20;
const HEADERS_MAX: usize = 256;
/// Added to the finding `restored` if the restore has not claimed the bucket.
const UNFENCED_WARNING: &str = "The restore could not claim the bucket, so the old coordinators \
                                are not fenced: make sure that they stay off";

pub(crate) struct RestoreService(pub(crate) ServiceContext);

impl RestoreService {
    fn require_admin<T>(&self, request: &Request<T>) -> Result<(), ApiError> {
        self.0.caller(request)?.require_user("restore a coordinator snapshot", Role::Admin)
    }

    async fn begin(
        &self,
        request: Request<v1::BeginRestoreRequest>,
    ) -> Result<v1::BeginRestoreResponse, ApiError> {
        self.require_admin(&request)?;
        let message = request.into_inner();
        let state_sha256 = message
            .state_sha256
            .as_ref()
            .try_into()
            .map_err(|_| convert::invalid("state_sha256: expected 32 bytes"))?;
        let fleet = FleetId::from_slice(&message.fleet_id)
            .map_err(|_| convert::invalid("fleet_id: expected 16 bytes"))?;
        let command = Command::BeginRestore(BeginRestore {
            restore: generation::restore_id(&self.0.env),
            fleet,
            fleet_name: message.fleet_name,
            force: message.force,
            state_sha256,
            state_bytes: message.state_bytes,
            nodes: message.node_ids.into_iter().map(NodeId::new).collect::<BTreeSet<_>>(),
        });
        match self.0.write(message.write_id.as_ref(), command).await? {
            Outcome::RestoreBegun { restore, index, received } => Ok(v1::BeginRestoreResponse {
                restore_id: convert::bytes_of(restore.as_bytes()),
                log_index: index.get(),
                received,
            }),
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    /// Returns the restore with this ID, or an error if it is not in progress.
    async fn active_restore(&self, id: LeaseId) -> Result<RestoreRow, ApiError> {
        let state = self.0.view(false).await?.state;
        state.restore().filter(|restore| restore.id == id).cloned().ok_or_else(|| lease_gone(id))
    }

    async fn send_state(
        &self,
        request: Request<Streaming<v1::SendStateRequest>>,
    ) -> Result<v1::SendStateResponse, ApiError> {
        self.require_admin(&request)?;
        let mut stream = request.into_inner();
        use v1::send_state_request::Part;
        let first = stream.message().await?.and_then(|message| message.part);
        let Some(Part::Begin(begin)) = first else {
            return Err(convert::invalid("the state must start with a `begin` message"));
        };
        let restore = convert::lease_id(&begin.restore_id, "restore_id")?;
        self.active_restore(restore).await?;
        let mut offset = begin.offset;
        let mut received = 0;
        let mut rest = BytesMut::new();
        let mut in_flight = FuturesOrdered::new();
        loop {
            let message = stream.message().await?;
            let is_end = message.is_none();
            match message.and_then(|message| message.part) {
                Some(Part::Data(data)) => rest.extend_from_slice(&convert::check_chunk_size(data)?),
                Some(Part::Begin(_)) => {
                    return Err(convert::invalid(
                        "the state must have one `begin` message, followed only by `data` messages",
                    ));
                }
                None if is_end => {}
                None => return Err(convert::invalid("the message has no `part`")),
            }
            for bytes in split_chunks(&mut rest, is_end) {
                let len = bytes.len() as u64;
                let piece = RestorePiece { restore, offset, bytes: bytes.as_ref().into() };
                offset += len;
                in_flight.push_back(self.propose(piece));
                if in_flight.len() >= self.in_flight()
                    && let Some(done) = in_flight.next().await
                {
                    received = done?;
                }
            }
            if is_end {
                break;
            }
        }
        while let Some(done) = in_flight.next().await {
            received = done?;
        }
        Ok(v1::SendStateResponse { received })
    }

    /// Returns the number of chunks that may be proposed concurrently. Only the leader's own queue
    /// preserves order, so other nodes send one at a time.
    fn in_flight(&self) -> usize {
        if self.0.raft.status().is_leader { CHUNKS_IN_FLIGHT } else { 1 }
    }

    async fn propose(&self, piece: RestorePiece) -> Result<u64, ApiError> {
        let request = core_request(None, Command::RestorePiece(piece));
        match self.0.propose_checked(request).boxed().await? {
            Outcome::RestoreReceived { received } => Ok(received),
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    async fn send_bundle(
        &self,
        request: Request<Streaming<v1::UploadBundleRequest>>,
    ) -> Result<v1::UploadBundleResponse, ApiError> {
        self.require_admin(&request)?;
        let mut stream = request.into_inner();
        use v1::upload_bundle_request::Part;
        let first = stream.message().await?.and_then(|message| message.part);
        let Some(Part::Begin(begin)) = first else {
            return Err(convert::invalid("a bundle must start with a `begin` message"));
        };
        let bundle = convert::bundle_id(&begin.bundle_id, "bundle_id")?;
        // Use the index from the state, not the sender's, because peers wait for this index.
        let (lease, lease_index) = if begin.lease_id.is_empty() {
            let view = self.0.view(false).await?;
            if !view.state.bundle(&bundle).is_some_and(BundleRow::has_no_copy) {
                return Ok(v1::UploadBundleResponse::default());
            }
            // A bundle that a backup references is kept regardless of who uploaded it.
            (generation::restore_id(&self.0.env), view.applied)
        } else {
            let restore = convert::lease_id(&begin.lease_id, "lease_id")?;
            (restore, self.active_restore(restore).await?.index)
        };
        let upload =
            IncomingBundle { lease, lease_index, bundle, bytes: begin.bytes, offset: begin.offset };
        // The current bundle size limit does not apply, because this bundle was already accepted
        // once.
        let pieces = futures::stream::unfold(stream, |mut stream| async move {
            let piece = match stream.message().await {
                Ok(Some(message)) => match message.part {
                    Some(Part::Data(data)) => convert::check_chunk_size(data),
                    Some(Part::Begin(_)) | None => Err(convert::invalid(
                        "a bundle must have one `begin` message, followed only by `data` messages",
                    )),
                },
                Ok(None) => return None,
                Err(status) => Err(ApiError::from(status)),
            };
            Some((piece, stream))
        });
        let holders = self.0.bundle_manager.upload(upload, Box::pin(pieces)).await?;
        Ok(v1::UploadBundleResponse {
            in_bucket: false,
            holders: holders.into_iter().map(NodeId::get).collect(),
        })
    }

    /// Streams every record of the bucket catalog, after claiming the bucket if the request asks for
    /// that. A bucket error ends the stream.
    async fn read_catalog(
        &self,
        request: Request<v1::ReadCatalogRequest>,
    ) -> Result<ReceiverStreamOf<v1::CatalogPart>, ApiError> {
        self.require_admin(&request)?;
        let bundle_manager = self.0.bundle_manager.clone();
        if bundle_manager.bucket_url().is_none() {
            let text = "the coordinator has no [bucket] section in its config";
            return Err(ApiError::new(Code::InvalidConfig, text));
        }
        if let Some(after) = request.into_inner().claim_after {
            // A late retry must not fence the fleet that it has recovered.
            let state = self.0.view(false).await?.state;
            let is_restored = state.fleet().is_some_and(|fleet| fleet.generation > 0);
            if is_restored || state.clusters().next().is_some() {
                let text = "cannot take over the bucket: this fleet is not empty";
                return Err(ApiError::new(Code::Conflict, text));
            }
            bundle_manager.claim_for_recovery(after).await?;
        }
        let (sender, receiver) = mpsc::channel(1);
        self.0.env.spawn.task(
            "read-catalog",
            Box::pin(async move {
                if let Err(error) = send_catalog(&bundle_manager, &sender).await {
                    // The client may be gone.
                    let _ = sender.send(Err(error.into())).await;
                }
            }),
        );
        Ok(ReceiverStreamOf::new(receiver))
    }

    async fn read_object_headers(
        &self,
        request: Request<v1::ReadObjectHeadersRequest>,
    ) -> Result<v1::ReadObjectHeadersResponse, ApiError> {
        self.require_admin(&request)?;
        let message = request.into_inner();
        if message.objects.len() > HEADERS_MAX {
            return Err(convert::invalid(format!("objects: at most {HEADERS_MAX} per call")));
        }
        let reads = message.objects.into_iter().map(|object| async move {
            let bundle = convert::bundle_id(&object.bundle_id, "bundle_id")?;
            let found = self
                .0
                .bundle_manager
                .object_header(bundle, LogIndex::new(object.generation))
                .await?;
            Ok::<_, ApiError>(found.map_or_else(v1::ObjectHeader::default, |signed| {
                v1::ObjectHeader {
                    header: convert::bytes_of(signed.header_bytes()),
                    signature: convert::bytes_of(signed.signature()),
                }
            }))
        });
        let headers = futures::stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await?;
        Ok(v1::ReadObjectHeadersResponse { headers })
    }

    /// Returns the command that finishes a restore, with the generation that it has claimed, if any.
    async fn finish_command(
        &self,
        restore: LeaseId,
        keep_in_bucket: bool,
    ) -> Result<Command, ApiError> {
        let (shared, bundle_manager) = (&self.0, &self.0.bundle_manager);
        let unclaimed = Command::FinishRestore(FinishRestore { restore });
        if !keep_in_bucket && bundle_manager.bucket_url().is_none() {
            return Ok(unclaimed);
        }
        let state = shared.view(false).await?.state;
        let checking =
            shared.env.blocking("check-restore", move || state.generation_before_restore(restore));
        let previous =
            checking.await.map_err(|error| ApiError::new(Code::Internal, error.to_string()))?;
        let claimed = match previous {
            // The restore has finished or is invalid, so nothing is fenced. `apply` returns the
            // earlier result or the reason, and never activates generation 0.
            None => Some(0),
            Some(previous) if keep_in_bucket => {
                Some(bundle_manager.require_own_claim(previous).await?)
            }
            Some(previous) => bundle_manager.claim_for_restore(restore, previous).await?,
        };
        Ok(claimed.map_or(unclaimed, |generation| {
            Command::FinishRecovery(FinishRecovery { restore, generation, keep_in_bucket })
        }))
    }

    async fn finish(
        &self,
        request: Request<v1::FinishRestoreRequest>,
    ) -> Result<v1::FinishRestoreResponse, ApiError> {
        self.require_admin(&request)?;
        let message = request.into_inner();
        let restore = convert::lease_id(&message.restore_id, "restore_id")?;
        let command = self.finish_command(restore, message.keep_in_bucket).await?;
        self.report_lost_settings(restore).await?;
        match self.0.write(message.write_id.as_ref(), command).await? {
            Outcome::Restored { generation } => {
                self.warn_if_unfenced(generation).await;
                Ok(v1::FinishRestoreResponse { generation })
            }
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    /// Compares the config with the received state, whose evidence of its settings the restore drops.
    async fn report_lost_settings(&self, restore: LeaseId) -> Result<(), ApiError> {
        let state = self.0.view(false).await?.state;
        let lost = self.0.env.blocking("check-restore", move || state.received_for(restore)).await;
        let Ok(Some(lost)) = lost else { return Ok(()) };
        for command in setting_findings::lost_settings(&self.0.config, &lost) {
            self.0.propose_checked(core_request(None, command)).await?;
        }
        Ok(())
    }

    /// Warns if the restored fleet uses a bucket that it has not claimed.
    async fn warn_if_unfenced(&self, generation: u32) {
        let state = self.0.raft.local().state;
        let is_unclaimed = state.location().changed.get() != 0 && state.location().name_base == 0;
        if !is_unclaimed {
            return;
        }
        tracing::warn!("{UNFENCED_WARNING}");
        let finding = FindingHandle::new(&RESTORED, FindingScope::Fleet, generation);
        let open = finding.open_finding(&state).filter(|it| !it.message.contains(UNFENCED_WARNING));
        let Some(open) = open else { return };
        // The stored text is kept, because it records the snapshot's time.
        let raise = finding.raise(format!("{}. {UNFENCED_WARNING}", open.message));
        let raise = raise.with_remedy(open.remedy.as_str());
        if let Err(error) = self.0.propose_checked(core_request(None, raise.into())).await {
            tracing::warn!(%error, "cannot record a finding");
        }
    }

    async fn abandon(
        &self,
        request: Request<v1::AbandonRestoreRequest>,
    ) -> Result<v1::AbandonRestoreResponse, ApiError> {
        self.require_admin(&request)?;
        let message = request.into_inner();
        let state = self.0.view(false).await?.state;
        let restore = state.restore().map(|restore| restore.id).ok_or_else(|| {
            ApiError::new(
                Code::InvalidArgument,
                "nothing to abandon: no snapshot is being restored",
            )
        })?;
        let command = Command::AbandonRestore(AbandonRestore { restore });
        self.0.write(message.write_id.as_ref(), command).await?;
        Ok(v1::AbandonRestoreResponse {})
    }
}

async fn send_catalog(
    bundle_manager: &BundleManager,
    out: &mpsc::Sender<Result<v1::CatalogPart, Status>>,
) -> Result<(), ApiError> {
    let names = bundle_manager.list_catalog(None).await?.into_iter();
    let reads = names.map(|name| async move { (name, bundle_manager.read_record(name).await) });
    let mut records = futures::stream::iter(reads).buffered(CONCURRENT_READS);
    while let Some((name, read)) = records.next().await {
        let Some(mut rest) = read?.map(Bytes::from) else { continue };
        // An empty record is sent too, so that it is reported as damaged.
        for _ in 0..rest.len().div_ceil(CATALOG_PART_BYTES).max(1) {
            let data = rest.split_to(rest.len().min(CATALOG_PART_BYTES));
            if out.send(Ok(v1::CatalogPart { name: name.to_string(), data })).await.is_err() {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Splits the buffered data into chunks that fit in a log entry. The last chunk may be shorter.
fn split_chunks(rest: &mut BytesMut, is_end: bool) -> VecDeque<Bytes> {
    let mut pieces = VecDeque::new();
    while rest.len() >= limits::RESTORE_PIECE_BYTES_MAX {
        pieces.push_back(rest.split_to(limits::RESTORE_PIECE_BYTES_MAX).freeze());
    }
    if is_end && !rest.is_empty() {
        pieces.push_back(rest.split().freeze());
    }
    pieces
}

grpc_service!(Restore for RestoreService {
    type ReadCatalogStream = ReceiverStreamOf<v1::CatalogPart>;

    fn read_catalog(v1::ReadCatalogRequest) -> ReceiverStreamOf<v1::CatalogPart> as "ReadCatalog";
    fn read_object_headers(v1::ReadObjectHeadersRequest)
        -> v1::ReadObjectHeadersResponse as "ReadObjectHeaders";
    fn begin(v1::BeginRestoreRequest) -> v1::BeginRestoreResponse as "BeginRestore";
    fn send_state(Streaming<v1::SendStateRequest>) -> v1::SendStateResponse as "SendState";
    fn send_bundle(Streaming<v1::UploadBundleRequest>) -> v1::UploadBundleResponse as "SendBundle";
    fn finish(v1::FinishRestoreRequest) -> v1::FinishRestoreResponse as "FinishRestore";
    fn abandon(v1::AbandonRestoreRequest) -> v1::AbandonRestoreResponse as "AbandonRestore";
});
