//! The openraft network implementation over gRPC. Every call enforces its own deadline, because
//! openraft leaves that to the transport.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{RPCOption, RPCTypes};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use proto::env::Env;
use proto::{ApiError, v1};
use proto_types::{Code, NodeId};
use storage::raft::types::{Member, TypeConfig as C};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::stats::ElectionCounter;
use crate::peers::{Peer, Peers};
use crate::raft::history_guard::HistoryGuard;
use crate::raft::snapshot_data::SnapshotData;
use crate::raft::wire;
use coordinator_config as config;

/// Number of 1 MiB snapshot chunks in flight.
const SNAPSHOT_PIECES_IN_FLIGHT: usize = 4;

/// Creates Raft clients. Calls to a peer share one HTTP/2 channel.
pub(crate) struct PeerNetworkFactory {
    pub(crate) env: Env,
    pub(crate) this: NodeId,
    pub(crate) peers: Peers,
    pub(crate) elections: ElectionCounter,
    pub(crate) guard: HistoryGuard,
}

impl RaftNetworkFactory<C> for PeerNetworkFactory {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: u64, node: &Member) -> PeerNetwork {
        let target = NodeId::new(target);
        let member = config::Member { name: node.name.clone(), address: node.address.clone() };
        let peer = self.peers.get_or_connect(target, member);
        let (peers, elections) = (self.peers.clone(), self.elections.clone());
        PeerNetwork {
            env: self.env.clone(),
            this: self.this,
            target,
            peers,
            met: peer,
            elections,
            guard: self.guard.clone(),
            challenge: None,
        }
    }
}

/// The Raft client for one other coordinator.
pub(crate) struct PeerNetwork {
    env: Env,
    this: NodeId,
    target: NodeId,
    peers: Peers,
    met: Peer,
    elections: ElectionCounter,
    guard: HistoryGuard,
    /// The follower's unanswered challenge. It outlives a call that times out.
    challenge: Option<u64>,
}

impl PeerNetwork {
    fn timeout(&self, action: RPCTypes, timeout: Duration) -> Timeout<C> {
        Timeout { action, id: self.this.get(), target: self.target.get(), timeout }
    }

    /// Looks up the client for every call, because openraft keeps this object during replication
    /// even if the node's address changes.
    fn peer(&self) -> Peer {
        self.peers.get(self.target).unwrap_or_else(|| self.met.clone())
    }

    /// Converts an error status. A denial suggests that this node was removed, so it triggers a
    /// membership check.
    fn map_status(&self, status: Status) -> RPCError<C> {
        let error = ApiError::from(status);
        if error.code() == Code::PermissionDenied {
            self.peers.note_refused();
        }
        rpc_error(error)
    }

    async fn call<F, Fut>(
        &self,
        action: RPCTypes,
        limit: Duration,
        payload: Vec<u8>,
        call: F,
    ) -> Result<Bytes, RPCError<C>>
    where
        F: FnOnce(Peer, v1::RaftMessage) -> Fut,
        Fut: Future<Output = Result<tonic::Response<v1::RaftMessage>, Status>>,
    {
        let message = v1::RaftMessage { payload: payload.into() };
        match tokio::time::timeout(limit, call(self.peer(), message)).await {
            Ok(Ok(reply)) => Ok(reply.into_inner().payload),
            Ok(Err(status)) => Err(self.map_status(status)),
            Err(_) => Err(self.timeout(action, limit).into()),
        }
    }
}

/// Maps an error for openraft, which backs off after `Unreachable` and retries a `NetworkError`
/// immediately. An immediate retry is useful only for a failed call, not for a failed connection.
fn rpc_error(error: ApiError) -> RPCError<C> {
    if error.is_retryable() {
        Unreachable::new(&error).into()
    } else {
        NetworkError::new(&error).into()
    }
}

fn unreadable(error: &ApiError) -> RPCError<C> {
    NetworkError::new(error).into()
}

impl RaftNetworkV2<C> for PeerNetwork {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        // The second attempt answers the follower's challenge.
        for _ in 0..2 {
            let handshake = self.guard.append_handshake(self.challenge);
            let handshake = handshake.map_err(|error| Unreachable::new(&error))?;
            let payload = wire::with_handshake(wire::append_request(&rpc), &handshake);
            let call = |mut peer: Peer, message| async move { peer.append_entries(message).await };
            let reply =
                self.call(RPCTypes::AppendEntries, option.hard_ttl(), payload, call).await?;
            self.challenge = wire::read_challenge(&reply);
            if self.challenge.is_none() {
                return wire::read_append_reply(&reply, &rpc).map_err(|error| unreadable(&error));
            }
        }
        let error = ApiError::new(
            Code::Unavailable,
            "cannot replicate the Raft log: the follower asked again to compare its log with the \
             leader's, instead of accepting the entries",
        );
        Err(NetworkError::new(&error).into())
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<C>,
        option: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        self.elections.record_vote_request(rpc.vote.leader_id().term);
        let payload = wire::vote_request(&rpc);
        let call = |mut peer: Peer, message| async move { peer.vote(message).await };
        let reply = self.call(RPCTypes::Vote, option.hard_ttl(), payload, call).await?;
        wire::read_vote_reply(&reply).map_err(|error| unreadable(&error))
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<C>,
        option: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        let payload = wire::vote_request(&rpc);
        let call = |mut peer: Peer, message| async move { peer.pre_vote(message).await };
        let reply = self.call(RPCTypes::Vote, option.hard_ttl(), payload, call).await?;
        wire::read_vote_reply(&reply).map_err(|error| unreadable(&error))
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<C>, RPCError<C>> {
        let payload = wire::transfer_request(&rpc);
        let call = |mut peer: Peer, message| async move { peer.transfer_leader(message).await };
        let reply = self.call(RPCTypes::TransferLeader, option.hard_ttl(), payload, call).await?;
        wire::read_transfer_reply(&reply).map_err(|error| unreadable(&error))
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<C>,
        snapshot: SnapshotOf<C, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        let mut peer = self.peer();
        let (sender, receiver) = tokio::sync::mpsc::channel(SNAPSHOT_PIECES_IN_FLIGHT);
        let head = wire::snapshot_head(&vote, &snapshot.meta, snapshot.snapshot.0.digest());
        let head = wire::with_handshake(head, &self.guard.snapshot_handshake());
        let data = snapshot.snapshot;
        // Allow one extra second per MiB, as for bundles, because an aborted transfer restarts from
        // the beginning.
        let limit = option.hard_ttl() + Duration::from_secs(data.0.content_bytes() >> 20);
        // The reader stops when the receiver is dropped, which happens when the call ends or is
        // canceled.
        let env = self.env.clone();
        self.env.spawn.blocking(
            "send-snapshot",
            Box::new(move || data.send_pieces(head, |piece| env.wait(sender.send(piece)).is_ok())),
        );
        let sent =
            tokio::time::timeout(limit, peer.install_snapshot(ReceiverStream::new(receiver)));
        let reply = tokio::select! {
            closed = cancel => return Err(closed.into()),
            sent = sent => match sent {
                Ok(Ok(reply)) => reply.into_inner().payload,
                Ok(Err(status)) => return Err(StreamingError::from(rpc_error(ApiError::from(status)))),
                Err(_) => return Err(self.timeout(RPCTypes::InstallSnapshot, limit).into()),
            },
        };
        wire::read_snapshot_reply(&reply).map_err(|error| NetworkError::new(&error).into())
    }
}
