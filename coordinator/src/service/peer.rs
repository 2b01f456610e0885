//! The `Peer` gRPC service for calls between coordinators. Every call first checks the caller's
//! fleet and node identity.

use bytes::Bytes;
use coordinator_core::codec;
use proto::v1::peer_server::Peer;
use proto::{ApiError, v1};
use proto_types::{Code, LogIndex, NodeId};
use tonic::{Request, Response, Status, Streaming};

use super::ServiceContext;
use super::request::adapter::grpc_service;
use super::request::convert;
use crate::audit::AuditContext;
use crate::auth::ca_rotation;
use crate::bundle_manager::IncomingBundle;
use crate::peers::{check_peer_identity, levels_of};
use crate::raft::SnapshotData;
use crate::streams::ReceiverStreamOf;

/// Audit event name for a denied call to this service.
const CALL_PEER: &str = "call-peer";

pub(crate) struct PeerService(pub(crate) ServiceContext);

impl PeerService {
    fn authenticate_peer<T>(&self, request: &Request<T>) -> Result<NodeId, ApiError> {
        let caller = self.0.caller(request)?;
        let node = caller.coordinator().inspect_err(|error| {
            // Record the denial here, because not every peer call goes through the common request
            // wrapper.
            let sender = caller.sender(self.0.config.node_id);
            self.0.refusals.note(sender, CALL_PEER.to_owned(), error.code());
            AuditContext::mark_recorded();
        })?;
        // Errors between coordinators are not recorded in the audit log.
        AuditContext::mark_recorded();
        check_peer_identity(
            request.metadata(),
            self.0.config.fleet.id,
            self.0.config.node_id,
            node,
        )?;
        self.0.peers.reconnect_on_restart(node, request.metadata());
        Ok(node)
    }

    /// Authenticates a call that only current members with a compatible feature level may make.
    fn authenticate_member<T>(&self, request: &Request<T>) -> Result<NodeId, ApiError> {
        let node = self.authenticate_peer(request)?;
        if self.0.raft.local().state.was_removed(node) {
            return Err(ApiError::new(
                Code::PermissionDenied,
                format!(
                    "coordinator {node} was removed from the fleet; add it as a new coordinator"
                ),
            ));
        }
        let active = self.0.raft.local().state.level();
        let theirs = levels_of(request.metadata());
        self.0.raft.peer_heartbeat().levels().check_peer(node, theirs, active)?;
        Ok(node)
    }

    async fn receive_snapshot(
        &self,
        mut stream: Streaming<v1::SnapshotChunk>,
    ) -> Result<Vec<u8>, ApiError> {
        let Some(first) = stream.message().await? else {
            return Err(convert::invalid("the snapshot stream is empty"));
        };
        let head = first.header;
        let pieces = futures::stream::unfold(stream, |mut stream| async move {
            match stream.message().await {
                Ok(Some(chunk)) => Some((Ok(chunk.data), stream)),
                Ok(None) => None,
                Err(status) => Some((Err(ApiError::from(status)), stream)),
            }
        });
        let data =
            SnapshotData::receive(&self.0.env, self.0.snapshots.clone(), &head, Box::pin(pieces));
        let data = self.0.bundle_manager.check_snapshot_write(data.await)?;
        self.0.raft.handle_snapshot(&head, data).await
    }

    async fn store(
        &self,
        mut stream: Streaming<v1::StoreBundleRequest>,
    ) -> Result<v1::StoreBundleResponse, ApiError> {
        let first = stream.message().await?.and_then(|message| message.part);
        let Some(v1::store_bundle_request::Part::Begin(begin)) = first else {
            return Err(convert::invalid("a copy must start with a `begin` message"));
        };
        let upload = IncomingBundle {
            lease: convert::lease_id(&begin.lease_id, "lease_id")?,
            lease_index: LogIndex::new(begin.lease_log_index),
            bundle: convert::bundle_id(&begin.bundle_id, "bundle_id")?,
            bytes: begin.bytes,
            offset: begin.offset,
        };
        self.0.check_size(upload.bytes)?;
        let pieces = futures::stream::unfold(stream, |mut stream| async move {
            let piece = match stream.message().await {
                Ok(Some(message)) => match message.part {
                    Some(v1::store_bundle_request::Part::Data(data)) => {
                        convert::check_chunk_size(data)
                    }
                    Some(v1::store_bundle_request::Part::Begin(_)) | None => Err(convert::invalid(
                        "a copy must have one `begin` message, followed only by `data` messages",
                    )),
                },
                Ok(None) => return None,
                Err(status) => Err(ApiError::from(status)),
            };
            Some((piece, stream))
        });
        self.0.bundle_manager.store_copy(upload, Box::pin(pieces)).await?;
        Ok(v1::StoreBundleResponse { node_id: self.0.config.node_id.get() })
    }
}

fn raft_message(payload: Vec<u8>) -> v1::RaftMessage {
    v1::RaftMessage { payload: payload.into() }
}

grpc_service!(Peer for PeerService {
    type SaveSnapshotStream = ReceiverStreamOf<v1::SnapshotPart>;
    type FetchBundleStream = ReceiverStreamOf<v1::FetchBundleResponse>;
    type ScrubStream = ReceiverStreamOf<v1::PeerScrubProgress>;

    fn append_entries(v1::RaftMessage) -> v1::RaftMessage;
    fn vote(v1::RaftMessage) -> v1::RaftMessage;
    fn pre_vote(v1::RaftMessage) -> v1::RaftMessage;
    fn transfer_leader(v1::RaftMessage) -> v1::RaftMessage;
    fn install_snapshot(Streaming<v1::SnapshotChunk>) -> v1::RaftMessage as "InstallSnapshot";
    fn propose(v1::ProposeRequest) -> v1::ProposeResponse as "Propose";
    fn get_read_index(v1::GetReadIndexRequest) -> v1::GetReadIndexResponse;
    fn save_snapshot(v1::SaveSnapshotRequest) -> ReceiverStreamOf<v1::SnapshotPart>;
    fn hand_over(v1::HandOverRequest) -> v1::HandOverResponse;
    fn heard_agents(v1::HeardAgentsRequest) -> v1::HeardAgentsResponse;
    fn list_heartbeats(v1::ListHeartbeatsRequest) -> v1::ListHeartbeatsResponse;
    fn sees_sign(v1::SeesSignRequest) -> v1::SeesSignResponse;
    fn take_authority(v1::CoordinatorsAuthority) -> v1::TakeAuthorityResponse as "TakeAuthority";
    fn give_authority(v1::GiveAuthorityRequest) -> v1::CoordinatorsAuthority as "GiveAuthority";
    fn get_node_status(v1::GetNodeStatusRequest) -> v1::GetNodeStatusResponse;
    fn store_bundle(Streaming<v1::StoreBundleRequest>) -> v1::StoreBundleResponse as "StoreBundle";
    fn claim_bundles(v1::ClaimBundlesRequest) -> v1::ClaimBundlesResponse as "ClaimBundles";
    fn fetch_bundle(v1::FetchBundleRequest)
        -> ReceiverStreamOf<v1::FetchBundleResponse> as "FetchBundle";
    fn fetch_audit_segment(v1::FetchAuditSegmentRequest)
        -> v1::FetchAuditSegmentResponse as "FetchAuditSegment";
    fn check_audit(v1::CheckAuditRequest) -> v1::NodeAudit as "CheckAudit";
    fn scrub(v1::PeerScrubRequest) -> ReceiverStreamOf<v1::PeerScrubProgress> as "Scrub";
});

impl PeerService {
    async fn append_entries(
        &self,
        request: Request<v1::RaftMessage>,
    ) -> Result<Response<v1::RaftMessage>, Status> {
        self.authenticate_member(&request)?;
        let reply = self.0.raft.handle_append(&request.get_ref().payload).await?;
        Ok(Response::new(raft_message(reply)))
    }

    async fn vote(
        &self,
        request: Request<v1::RaftMessage>,
    ) -> Result<Response<v1::RaftMessage>, Status> {
        self.authenticate_member(&request)?;
        let reply = self.0.raft.handle_vote(&request.get_ref().payload).await?;
        Ok(Response::new(raft_message(reply)))
    }

    async fn pre_vote(
        &self,
        request: Request<v1::RaftMessage>,
    ) -> Result<Response<v1::RaftMessage>, Status> {
        self.authenticate_member(&request)?;
        let reply = self.0.raft.handle_pre_vote(&request.get_ref().payload).await?;
        Ok(Response::new(raft_message(reply)))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::RaftMessage>,
    ) -> Result<Response<v1::RaftMessage>, Status> {
        self.authenticate_member(&request)?;
        let reply = self.0.raft.handle_transfer(&request.get_ref().payload).await?;
        Ok(Response::new(raft_message(reply)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<v1::SnapshotChunk>>,
    ) -> Result<v1::RaftMessage, ApiError> {
        self.authenticate_member(&request)?;
        Ok(raft_message(self.receive_snapshot(request.into_inner()).await?))
    }

    async fn propose(
        &self,
        request: Request<v1::ProposeRequest>,
    ) -> Result<v1::ProposeResponse, ApiError> {
        self.authenticate_member(&request)?;
        let unknown = |error| {
            ApiError::new(
                Code::UnsupportedVersion,
                format!("cannot decode a forwarded write: {error}"),
            )
        };
        let message = request.into_inner();
        let mut request = codec::decode_request(&message.request).map_err(unknown)?;
        request.sender = if message.sender.is_empty() {
            // The calling coordinator made this write on its own behalf.
            AuditContext::sender()
        } else {
            Some(codec::decode_sender(&message.sender).map_err(unknown)?)
        };
        // A write is forwarded only once: a node that is not the leader returns an error.
        let (outcome, index) = self.0.raft.propose_here(request).await?;
        Ok(v1::ProposeResponse {
            outcome: Bytes::from(codec::encode_outcome(&outcome)),
            log_index: index.get(),
        })
    }

    async fn get_read_index(
        &self,
        request: Request<v1::GetReadIndexRequest>,
    ) -> Result<Response<v1::GetReadIndexResponse>, Status> {
        self.authenticate_member(&request)?;
        let index = self.0.raft.read_index().await?;
        Ok(Response::new(v1::GetReadIndexResponse { log_index: index.get() }))
    }

    #[expect(clippy::unused_async, reason = "gRPC methods are asynchronous")]
    async fn save_snapshot(
        &self,
        request: Request<v1::SaveSnapshotRequest>,
    ) -> Result<Response<ReceiverStreamOf<v1::SnapshotPart>>, Status> {
        self.authenticate_member(&request)?;
        let stream = self.0.save_snapshot_here(*request.get_ref())?;
        Ok(Response::new(stream))
    }

    async fn hand_over(
        &self,
        request: Request<v1::HandOverRequest>,
    ) -> Result<Response<v1::HandOverResponse>, Status> {
        self.authenticate_member(&request)?;
        self.0.raft.hand_over_to(NodeId::new(request.get_ref().node_id)).await?;
        Ok(Response::new(v1::HandOverResponse {}))
    }

    #[expect(clippy::unused_async, reason = "gRPC methods are asynchronous")]
    async fn heard_agents(
        &self,
        request: Request<v1::HeardAgentsRequest>,
    ) -> Result<Response<v1::HeardAgentsResponse>, Status> {
        self.authenticate_member(&request)?;
        let cluster = convert::cluster_id(&request.get_ref().cluster_id, "cluster_id")?;
        let agents = self.0.agent_heartbeats.agents_of(cluster, self.0.env.clock.elapsed_millis());
        Ok(Response::new(v1::HeardAgentsResponse { agents }))
    }

    #[expect(clippy::unused_async, reason = "gRPC methods are asynchronous")]
    async fn list_heartbeats(
        &self,
        request: Request<v1::ListHeartbeatsRequest>,
    ) -> Result<Response<v1::ListHeartbeatsResponse>, Status> {
        self.authenticate_member(&request)?;
        let heartbeats = self.0.heartbeats.list(self.0.env.clock.elapsed_millis());
        Ok(Response::new(v1::ListHeartbeatsResponse { heartbeats }))
    }

    async fn sees_sign(
        &self,
        request: Request<v1::SeesSignRequest>,
    ) -> Result<Response<v1::SeesSignResponse>, Status> {
        let node = self.authenticate_member(&request)?;
        let sign = <[u8; 16]>::try_from(&*request.get_ref().sign)
            .map_err(|_| convert::invalid("sign: expected 16 bytes"))?;
        let seen = self.0.bundle_manager.has_probe(node, u128::from_be_bytes(sign)).await?;
        Ok(Response::new(v1::SeesSignResponse { seen }))
    }

    async fn take_authority(
        &self,
        request: Request<v1::CoordinatorsAuthority>,
    ) -> Result<v1::TakeAuthorityResponse, ApiError> {
        self.authenticate_member(&request)?;
        let authority = self.0.require_authority()?;
        let next = ca_rotation::decode_authority(request.into_inner())?;
        // Never replace the active CA with another one that has the same number.
        if next.number() > authority.intermediate().number() {
            authority.store_next(&self.0.env, next).await?;
        }
        Ok(v1::TakeAuthorityResponse {})
    }

    #[expect(clippy::unused_async, reason = "gRPC methods are asynchronous")]
    async fn give_authority(
        &self,
        request: Request<v1::GiveAuthorityRequest>,
    ) -> Result<v1::CoordinatorsAuthority, ApiError> {
        self.authenticate_member(&request)?;
        self.0.authority_for_peer(request.get_ref().number)
    }

    async fn get_node_status(
        &self,
        request: Request<v1::GetNodeStatusRequest>,
    ) -> Result<Response<v1::GetNodeStatusResponse>, Status> {
        let caller = self.authenticate_peer(&request)?;
        if self.0.raft.status().leader == Some(caller) {
            self.0.raft.peer_heartbeat().record_leader_heartbeat(request.get_ref());
            self.0.external_addresses.record_from_leader(&request.get_ref().external_addresses);
        }
        if request.get_ref().brief {
            return Ok(Response::new(self.0.brief_status()));
        }
        let mut status = self.0.own_status().await?;
        let view = self.0.raft.local();
        status.removed_caller = view.state.was_removed(caller);
        let marked = self.0.raft.peer_heartbeat().marks().of(caller).log_index;
        status.caller_log_index = self.0.raft.acknowledged_by(caller).max(marked);
        // The config of a node that joined later lists the peers to contact, not the initial
        // members.
        let is_first = !self.0.config.join && self.0.config.members.contains_key(&caller);
        status.knows_caller = view.state.has_acknowledged_data(caller, &view.voters, is_first);
        Ok(Response::new(status))
    }

    async fn store_bundle(
        &self,
        request: Request<Streaming<v1::StoreBundleRequest>>,
    ) -> Result<v1::StoreBundleResponse, ApiError> {
        self.authenticate_member(&request)?;
        self.store(request.into_inner()).await
    }

    async fn claim_bundles(
        &self,
        request: Request<v1::ClaimBundlesRequest>,
    ) -> Result<v1::ClaimBundlesResponse, ApiError> {
        self.authenticate_member(&request)?;
        let message = request.into_inner();
        let lease = convert::lease_id(&message.lease_id, "lease_id")?;
        let index = LogIndex::new(message.lease_log_index);
        let ids = message
            .bundle_ids
            .iter()
            .map(|id| convert::bundle_id(id, "bundle_ids"))
            .collect::<Result<Vec<_>, _>>()?;
        let held = self.0.bundle_manager.claim_here(lease, index, &ids).await?;
        Ok(v1::ClaimBundlesResponse {
            held_ids: held.iter().map(|id| convert::bytes_of(id.as_bytes())).collect(),
        })
    }

    async fn fetch_bundle(
        &self,
        request: Request<v1::FetchBundleRequest>,
    ) -> Result<ReceiverStreamOf<v1::FetchBundleResponse>, ApiError> {
        self.authenticate_member(&request)?;
        let id = convert::bundle_id(&request.get_ref().bundle_id, "bundle_id")?;
        self.0.bundle_manager.clone().send_copy(id).await
    }

    async fn fetch_audit_segment(
        &self,
        request: Request<v1::FetchAuditSegmentRequest>,
    ) -> Result<v1::FetchAuditSegmentResponse, ApiError> {
        self.authenticate_member(&request)?;
        self.0.audit_segment(request.get_ref().segment).await
    }

    async fn check_audit(
        &self,
        request: Request<v1::CheckAuditRequest>,
    ) -> Result<v1::NodeAudit, ApiError> {
        self.authenticate_member(&request)?;
        let message = request.into_inner();
        self.0.check_local_audit(LogIndex::new(message.log_index), message.number).await
    }

    #[expect(clippy::unused_async, reason = "gRPC methods are asynchronous")]
    async fn scrub(
        &self,
        request: Request<v1::PeerScrubRequest>,
    ) -> Result<ReceiverStreamOf<v1::PeerScrubProgress>, ApiError> {
        self.authenticate_member(&request)?;
        Ok(self.0.bundle_manager.clone().scrub_progress())
    }
}
