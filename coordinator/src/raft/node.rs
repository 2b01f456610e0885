//! The Raft interface for the rest of the coordinator: propose, read and watch. It exposes no
//! openraft types.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use bytes::Bytes;
use coordinator_core::{
    Actor, AuditCondition, AuditSender, Command, Outcome, Request, Revocations, State, Voters,
    codec,
};
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{InitializeError, LinearizableReadError, RaftError};
use openraft::raft::AppendEntriesResponse;
use openraft::{Config as OpenraftConfig, Raft, ReadPolicy, SnapshotPolicy};
use proto::env::Env;
use proto::{ApiError, v1};
use proto_types::{Code, FleetId, Level, LogIndex, LogTime, NodeId};
use storage::raft_log::RaftLogStore;
use storage::raft_types::{
    Command as CommandBytes, LogId, Member as RaftMember, TypeConfig as C, Vote,
};
use tokio::sync::{RwLock, watch};

use super::gc_lock::GcLock;
use super::history_guard::{Admission, HistoryGuard};
use super::network::PeerNetworkFactory;
use super::skipped_entries::SkippedEntrySaver;
use super::snapshot_data::SnapshotData;
use super::state_machine::StateMachine;
use super::stats::ElectionCounter;
use super::wire;
use super::write_batcher::WriteBatcher;
use crate::config::{Config, Member, RaftConfig};
use crate::peer_heartbeat::PeerHeartbeat;
use crate::peer_heartbeat::levels::LevelBlocker;
use crate::peers::Peers;
use crate::telemetry;

/// An immutable, consistent view of the replicated state. Cheap to clone.
#[derive(Clone)]
pub(crate) struct AppliedStateView {
    /// The state after `applied`. It is shared, like the other fields, because views are cloned
    /// frequently.
    pub(crate) state: Arc<State>,
    /// Index of the last applied entry.
    pub(crate) applied: LogIndex,
    /// The voters at that index.
    pub(crate) voters: Arc<Voters>,
    /// All nodes that Raft replicates to, including learners.
    pub(crate) members: Arc<BTreeMap<NodeId, Member>>,
    /// Index of the last entry that may have reset log time. Earlier estimates based on elapsed
    /// time are invalid.
    pub(crate) time_set_at: LogIndex,
}

impl AppliedStateView {
    /// Returns the voters on which a bundle needs a quorum to count as durable (invariant B1).
    pub(crate) fn durable_on(&self) -> Voters {
        self.state.durable_on(&self.voters)
    }
}

/// This node's Raft status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RaftStatus {
    pub(crate) leader: Option<NodeId>,
    pub(crate) is_leader: bool,
    pub(crate) term: u64,
    pub(crate) last_log_index: u64,
    pub(crate) applied_index: u64,
    pub(crate) voters: BTreeSet<NodeId>,
    /// Age of the state in this node's newest snapshot, or `None` if it has no snapshot.
    pub(crate) snapshot_age: Option<Duration>,
    /// The reason why Raft has stopped on this node, if it has.
    pub(crate) stopped: Option<String>,
}

/// A handle to this node's Raft instance.
#[derive(Clone)]
pub(crate) struct RaftNode {
    pub(super) raft: Raft<C, StateMachine>,
    writes: WriteBatcher,
    env: Env,
    pub(super) this: NodeId,
    peers: Peers,
    /// Used only for reading and for starting a new file. openraft does all writing.
    pub(super) log: RaftLogStore,
    published: watch::Receiver<AppliedStateView>,
    revocations: watch::Receiver<Revocations>,
    pub(super) timing: RaftConfig,
    roll: Arc<PeerHeartbeat>,
    snapshot_time: Arc<AtomicU64>,
    /// Elapsed time until which the last message from a leader counts as recent.
    led_until_ms: Arc<AtomicU64>,
    passed_over: SkippedEntrySaver,
    guard: HistoryGuard,
    /// Whether this node is shutting down. Every write in progress holds a read lock.
    stopping: Arc<RwLock<bool>>,
    pub(super) staying: GcLock,
}

impl RaftNode {
    /// Starts Raft on an opened log and state machine. Fails if openraft rejects the settings or
    /// storage cannot be read.
    pub(crate) async fn start(
        config: &Config,
        env: Env,
        peers: Peers,
        log: RaftLogStore,
        machine: StateMachine,
        roll: Arc<PeerHeartbeat>,
    ) -> Result<Self, ApiError> {
        let this = config.node_id;
        let (published, revocations) = (machine.subscribe(), machine.subscribe_to_revocations());
        let snapshot_time = machine.snapshot_time();
        let (passed_over, guard) = (machine.skipped_entry_saver(), machine.guard());
        let settings = settings(&config.raft, config.fleet.id)?;
        let elections = ElectionCounter::default();
        let network = PeerNetworkFactory {
            env: env.clone(),
            this,
            peers: peers.clone(),
            elections,
            guard: guard.clone(),
        };
        let raft = Raft::new(this.get(), Arc::new(settings), network, log.clone(), machine)
            .await
            .map_err(|error| stopped(&error.to_string()))?;
        Ok(Self {
            writes: WriteBatcher::start(&env, this, raft.clone()),
            raft,
            env,
            this,
            peers,
            log,
            published,
            revocations,
            timing: config.raft,
            roll,
            snapshot_time,
            led_until_ms: Arc::default(),
            passed_over,
            guard,
            stopping: Arc::default(),
            staying: GcLock::default(),
        })
    }

    /// Writes the initial membership, which is the same on every node of a new fleet. Does nothing
    /// if a membership exists.
    pub(crate) async fn initialize(&self, config: &Config) -> Result<(), ApiError> {
        let members: BTreeMap<u64, RaftMember> = config
            .members
            .iter()
            .map(|(id, member)| {
                let node =
                    RaftMember { name: member.name.clone(), address: member.address.clone() };
                (id.get(), node)
            })
            .collect();
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(stopped(&error.to_string())),
        }
    }

    /// Returns how long a request may wait for other coordinators.
    pub(crate) fn leader_timeout(&self) -> Duration {
        self.timing.leader_timeout()
    }

    /// Returns this node's ID.
    pub(crate) const fn this(&self) -> NodeId {
        self.this
    }

    /// Returns the leader's peer heartbeat state.
    pub(crate) fn peer_heartbeat(&self) -> &PeerHeartbeat {
        &self.roll
    }

    /// Returns the last state that this node applied, without contacting the leader. Use it for
    /// `stale` reads and local housekeeping.
    pub(crate) fn local(&self) -> AppliedStateView {
        self.published.borrow().clone()
    }

    /// Waits until this node has applied the log up to `index`.
    pub(crate) async fn applied(&self, index: LogIndex) -> Result<AppliedStateView, ApiError> {
        let mut published = self.published.clone();
        let waiting = published.wait_for(|p| p.applied >= index);
        match tokio::time::timeout(self.timing.leader_timeout(), waiting).await {
            Ok(Ok(found)) => Ok(found.clone()),
            Ok(Err(_)) => Err(stopped("the state machine has stopped")),
            Err(_) => Err(ApiError::new(
                Code::Unavailable,
                format!("node {} has not applied log index {index} yet; try again", self.this),
            )),
        }
    }

    /// Subscribes to state changes as they are applied.
    pub(crate) fn watch(&self) -> watch::Receiver<AppliedStateView> {
        self.published.clone()
    }

    /// Subscribes to revocations as they are applied.
    pub(crate) fn revocations(&self) -> watch::Receiver<Revocations> {
        self.revocations.clone()
    }

    /// Returns this node's Raft status.
    pub(crate) fn status(&self) -> RaftStatus {
        let metrics = self.raft.metrics().borrow_watched().clone();
        RaftStatus {
            leader: metrics.current_leader.map(NodeId::new),
            is_leader: metrics.current_leader == Some(self.this.get()),
            term: metrics.current_term,
            last_log_index: metrics.last_log_index.unwrap_or(0),
            applied_index: metrics.last_applied.map_or(0, |id| id.index()),
            voters: metrics.membership_config.membership().voter_ids().map(NodeId::new).collect(),
            snapshot_age: self.snapshot_age(),
            stopped: metrics.running_state.err().map(|error| error.to_string()),
        }
    }

    /// Returns the index of the last committed entry that `node` has acknowledged. Leader only.
    pub(crate) fn acknowledged_by(&self, node: NodeId) -> u64 {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let matching = metrics.replication.and_then(|all| all.get(&node.get()).cloned().flatten());
        let applied = metrics.last_applied.map_or(0, |id| id.index());
        // Another leader may have replaced uncommitted entries in the meantime.
        matching.map_or(0, |id| id.index()).min(applied)
    }

    /// Returns whether a leader has contacted this node recently. Raft's own leader ID is less
    /// reliable, because a node that cannot hold an election remembers the last leader.
    pub(crate) fn has_recent_leader_contact(&self) -> bool {
        self.env.clock.elapsed_millis() < self.led_until_ms.load(Ordering::Relaxed)
    }

    fn snapshot_age(&self) -> Option<Duration> {
        let of = self.snapshot_time.load(Ordering::Relaxed);
        let of = (of > 0).then(|| LogTime::from_millis(of))?;
        Some(Duration::from_millis(self.env.clock.now().millis_since(of)))
    }

    /// Returns this node's estimate of the current log time, which a leader would stamp on an entry
    /// (invariant T1).
    pub(crate) async fn log_time_now(&self) -> LogTime {
        let state = self.published.borrow().state.clone();
        // The state's time is the maximum that any leader has stamped, and this node's estimate may
        // be lower.
        self.roll.stamp(state.level(), state.log_time()).await.max(state.log_time())
    }

    /// Returns the start time for new certificates. Peers validate certificates against their own
    /// clocks, and frozen log time may lag those by as long as the fleet was down.
    pub(crate) async fn certifying_time(&self) -> LogTime {
        let now = self.log_time_now().await;
        let is_frozen = self.published.borrow().state.time_is_frozen();
        if is_frozen { now.max(self.env.clock.now()) } else { now }
    }

    /// Returns a linearizable view: a state from after this call began, confirmed by a quorum.
    pub(crate) fn read(&self) -> BoxFuture<'_, Result<AppliedStateView, ApiError>> {
        Box::pin(self.read_unboxed())
    }

    // `read`, `propose` and `propose_here` return boxed futures. Otherwise the compiler proves for each of
    // their many callers that openraft's and tonic's futures are `Send`, which dominates the build time.
    async fn read_unboxed(&self) -> Result<AppliedStateView, ApiError> {
        let index = self
            .through_leader("read", Code::Unavailable, |leader| async move {
                match leader {
                    LeaderTarget::This => self.read_index().await,
                    LeaderTarget::Peer(mut peer) => {
                        let reply = peer.get_read_index(v1::GetReadIndexRequest {}).await?;
                        Ok(LogIndex::new(reply.into_inner().log_index))
                    }
                }
            })
            .await?;
        self.applied(index).await
    }

    /// Returns the index that a linearizable read must wait for. Leader only.
    pub(crate) async fn read_index(&self) -> Result<LogIndex, ApiError> {
        match self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => Ok(LogIndex::new(linearizer.read_log_id().index())),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => {
                Err(not_leader(self.this))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(ApiError::new(Code::Unavailable, "the leader cannot reach a quorum; try again"))
            }
            Err(RaftError::Fatal(error)) => Err(stopped(&error.to_string())),
        }
    }

    /// Commits and applies a request, forwarding it to the leader if necessary, and returns its
    /// outcome and index.
    ///
    /// The request is retried across leader changes. This is safe because it either carries a
    /// session and request number or is idempotent.
    pub(crate) fn propose(
        &self,
        request: Request,
    ) -> BoxFuture<'_, Result<(Outcome, LogIndex), ApiError>> {
        Box::pin(self.propose_unboxed(request))
    }

    async fn propose_unboxed(&self, request: Request) -> Result<(Outcome, LogIndex), ApiError> {
        let stopping = self.stopping.read().await;
        if *stopping {
            return Err(ApiError::new(
                Code::Unavailable,
                format!("node {} is shutting down; use another coordinator", self.this),
            ));
        }
        self.require_known(request.command.level())?;
        // The sender is passed separately, because only the leader knows whether the feature level
        // allows it in the log.
        let sender = request.sender.as_ref().map(codec::encode_sender).unwrap_or_default();
        let sender = Bytes::from(sender);
        let plain = Request { sender: None, ..request.clone() };
        let bytes = Bytes::from(codec::encode_request(&plain));
        let request = &request;
        let (outcome, index) = self
            .through_leader("write", Code::DeadlineExceeded, |leader| {
                let (bytes, sender) = (bytes.clone(), sender.clone());
                async move {
                    match leader {
                        LeaderTarget::This => self.propose_here(request.clone()).await,
                        LeaderTarget::Peer(mut peer) => {
                            let call = v1::ProposeRequest { request: bytes, sender };
                            let reply = peer.propose(call).await?.into_inner();
                            let outcome = codec::decode_outcome(&reply.outcome)
                                .map_err(|error| internal(&error.to_string()))?;
                            Ok((outcome, LogIndex::new(reply.log_index)))
                        }
                    }
                }
            })
            .await?;
        // Wait for the local apply, so that the caller can read its own write.
        self.applied(index).await?;
        Ok((outcome, index))
    }

    /// Waits until the writes that came through this node are answered, and then rejects new ones.
    /// The node must keep receiving entries in the meantime.
    pub(crate) async fn drain_writes(&self) {
        let limit = self.timing.leader_timeout() * 2;
        match tokio::time::timeout(limit, self.stopping.write()).await {
            Ok(mut stopping) => *stopping = true,
            Err(_) => tracing::info!("writes through this node are still pending"),
        }
    }

    /// Stamps the request with the log time and commits it. Fails on any node but the leader.
    pub(crate) fn propose_here(
        &self,
        request: Request,
    ) -> BoxFuture<'_, Result<(Outcome, LogIndex), ApiError>> {
        Box::pin(self.propose_here_unboxed(request))
    }

    async fn propose_here_unboxed(
        &self,
        request: Request,
    ) -> Result<(Outcome, LogIndex), ApiError> {
        let name = request.command.name();
        let confirms = matches!(request.command, Command::ConfirmTime(_));
        let not_proposed = |error: ApiError| {
            telemetry::not_proposed(name, &error);
            error
        };
        let taking = self.deletion_permit(&request.command).map_err(not_proposed)?;
        if matches!(&request.command, Command::CommitPoint(point) if point.inline_bytes() > 0) {
            self.roll.require_disk_space_on_all().map_err(not_proposed)?;
        }
        let (time, bytes) = self.entry(request).await.map_err(not_proposed)?;
        let command = CommandBytes::new(bytes);
        let limit = self.timing.leader_timeout();
        let written = tokio::time::timeout(limit, self.writes.write(command, taking))
            .await
            .map_err(|_| {
                ApiError::new(
                    Code::DeadlineExceeded,
                    "timed out waiting for the write to commit; it may still be committed",
                )
            })??;
        let outcome = codec::decode_outcome(written.response.bytes())
            .map_err(|error| internal(&error.to_string()))?;
        telemetry::proposal(name, &outcome);
        let index = LogIndex::new(written.log_id.index());
        if confirms && matches!(outcome, Outcome::TimeConfirmed { was_frozen: true, .. }) {
            self.roll.set_confirmed_time(time, index);
        }
        Ok((outcome, index))
    }

    /// Encodes a log entry stamped with the log time. Fails if the fleet's feature level does not
    /// support the command.
    pub(super) async fn entry(&self, mut request: Request) -> Result<(LogTime, Vec<u8>), ApiError> {
        if request.command.requires_active_level() {
            self.require_level(request.command.level()).await?;
        }
        self.await_audit_log(&request).await;
        let state = self.published.borrow().state.clone();
        // Versions below this level cannot decode a sender. A request without one comes from the
        // coordinator itself.
        let is_audited = state.level().max(request.command.level()) >= AUDIT_LOG_LEVEL;
        let this = || AuditSender {
            actor: Actor::Coordinator(self.this),
            certificate: None,
            via: self.this,
        };
        request.sender = is_audited.then(|| request.sender.take().unwrap_or_else(this));
        request.time = match request.command {
            Command::ConfirmTime(_) if state.time_is_frozen() => {
                self.roll.median(&self.membership().voters, state.log_time())?
            }
            _ => self.roll.stamp(state.level(), state.log_time()).await,
        };
        Ok((request.time, encode_checked_entry(&request)?))
    }

    /// Delays a principal's audited request if the fleet is about to reach the level that has the
    /// audit log. Otherwise the first actions in a new fleet would not be recorded. There is no
    /// delay if a member is too old or unreachable.
    async fn await_audit_log(&self, request: &Request) {
        let is_act = request.command.act().is_some_and(|act| act.when != AuditCondition::Refused);
        let is_party =
            request.sender.as_ref().is_some_and(|s| !matches!(s.actor, Actor::Coordinator(_)));
        let mut published = self.published.clone();
        let has_log = |view: &AppliedStateView| view.state.level() >= AUDIT_LOG_LEVEL;
        if is_act && is_party && self.audit_level_is_imminent().await {
            let limit = self.timing.leader_timeout() / 2;
            // After the timeout, the request proceeds anyway.
            let _ = tokio::time::timeout(limit, published.wait_for(has_log)).await;
        }
    }

    /// Returns whether the fleet is about to reach the feature level that has the audit log. Leader
    /// only.
    pub(crate) async fn audit_level_is_imminent(&self) -> bool {
        let active = self.published.borrow().state.level();
        if active >= AUDIT_LOG_LEVEL || self.roll.levels().max < AUDIT_LOG_LEVEL {
            return false;
        }
        self.roll.first_round().await;
        let members = self.membership().members.into_keys().collect();
        self.roll.supported(&members, AUDIT_LOG_LEVEL).is_ok()
    }

    /// Rejects a command above the highest feature level that this node supports.
    fn require_known(&self, needed: Level) -> Result<(), ApiError> {
        let max = self.roll.levels().max;
        if needed <= max {
            return Ok(());
        }
        Err(ApiError::new(
            Code::UnsupportedVersion,
            format!(
                "coordinator {} is too old for this operation (it supports feature levels up to \
                 {max}, and level {needed} is required); upgrade it, or remove upgrade.level_max \
                 from its config",
                self.this
            ),
        ))
    }

    /// Waits briefly for a feature level that every member supports. A new fleet activates it
    /// shortly after starting.
    async fn require_level(&self, needed: Level) -> Result<(), ApiError> {
        let mut published = self.published.clone();
        let active = published.borrow().state.level();
        if needed <= active {
            return Ok(());
        }
        self.require_known(needed)?;
        let held_back = || {
            let members = self.membership().members.into_keys().collect();
            self.roll.supported(&members, needed).err()
        };
        if let Some(older @ LevelBlocker::Older { .. }) = held_back() {
            return Err(older.refusal(needed, active));
        }
        let raised = published.wait_for(|view| view.state.level() >= needed);
        // The node that forwarded the write waits at most twice this long.
        match tokio::time::timeout(self.timing.leader_timeout() / 2, raised).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(stopped("the state machine has stopped")),
            Err(_) => Err(match held_back() {
                Some(held_back) => held_back.refusal(needed, active),
                None => ApiError::new(
                    Code::Unavailable,
                    format!(
                        "the coordinators are still enabling the features that this operation \
                         needs (feature level {needed}); try again"
                    ),
                ),
            }),
        }
    }

    /// Runs `attempt` against the current leader until it succeeds, fails permanently or times out.
    pub(super) async fn through_leader<T, F, Fut>(
        &self,
        what: &str,
        too_late: Code,
        attempt: F,
    ) -> Result<T, ApiError>
    where
        F: Fn(LeaderTarget) -> Fut,
        Fut: Future<Output = Result<T, ApiError>>,
    {
        let patience = self.timing.leader_timeout();
        let started = self.env.clock.elapsed_millis();
        let mut delays = ExponentialBuilder::default()
            .with_min_delay(Duration::from_millis(5))
            .with_max_delay(Duration::from_millis(100))
            .without_max_times()
            .build();
        loop {
            let asked = self.known_leader()?;
            let error = match self.leader(asked) {
                None => ApiError::new(
                    Code::Unavailable,
                    "the coordinators have no leader; try again, and run `strongroom status` if \
                     this persists",
                ),
                Some(leader) => match tokio::time::timeout(patience, attempt(leader)).await {
                    Ok(Ok(done)) => return Ok(done),
                    // The leader rejects this node, so the client must try another one.
                    Ok(Err(error)) if error.code() == Code::PermissionDenied => {
                        ApiError::new(Code::Unavailable, error.message())
                    }
                    Ok(Err(error)) => error,
                    Err(_) => ApiError::new(
                        too_late,
                        format!("the leader did not respond to the {what} within {patience:?}"),
                    ),
                },
            };
            let waited = self.env.clock.elapsed_millis().saturating_sub(started);
            if !error.is_retryable() || u128::from(waited) >= patience.as_millis() {
                return Err(error);
            }
            if let Some(delay) = delays.next() {
                // Retry immediately when a new leader appears. In a planned transfer, the backoff
                // would be the longest delay.
                let _ = tokio::time::timeout(delay, self.wait_for_new_leader(asked)).await;
            }
        }
    }

    /// Waits until this node knows a leader other than `before`.
    async fn wait_for_new_leader(&self, before: Option<NodeId>) {
        let mut metrics = self.raft.metrics();
        loop {
            let leader = metrics.borrow_and_update().current_leader.map(NodeId::new);
            if leader.is_some() && leader != before {
                return;
            }
            if metrics.changed().await.is_err() {
                // Raft has stopped. The next leader lookup reports why.
                return std::future::pending().await;
            }
        }
    }

    /// Returns the current leader, without copying the metrics as [`Self::status`] does.
    fn known_leader(&self) -> Result<Option<NodeId>, ApiError> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        match &metrics.running_state {
            Ok(()) => Ok(metrics.current_leader.map(NodeId::new)),
            Err(error) => Err(stopped(&error.to_string())),
        }
    }

    fn leader(&self, leader: Option<NodeId>) -> Option<LeaderTarget> {
        let leader = leader?;
        if leader == self.this {
            return Some(LeaderTarget::This);
        }
        let peer = self.peers.get(leader).filter(|_| self.guard.trusts(leader));
        peer.map(|peer| LeaderTarget::Peer(Box::new(peer)))
    }

    /// Shuts down Raft on this node.
    pub(crate) async fn shutdown(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "raft did not stop cleanly");
        }
    }

    /// Waits until Raft stops with an error, and returns the reason. The node must then exit (R3).
    pub(crate) async fn failed(&self) -> String {
        let mut metrics = self.raft.metrics();
        loop {
            if let Err(error) = &metrics.borrow_watched().running_state {
                return error.to_string();
            }
            if metrics.changed().await.is_err() {
                return "Raft has stopped".to_owned();
            }
        }
    }

    /// Resolves when this node's history has diverged from the leader's. The node must stop (R5).
    pub(crate) async fn diverged(&self) -> ApiError {
        self.guard.diverged().await
    }

    // Entry points for the peer service, which take and return encoded messages.

    fn admit(
        &self,
        vote: &Vote,
        entries: impl Iterator<Item = LogId>,
        message: &[u8],
    ) -> Result<Admission, ApiError> {
        let handshake = wire::read_handshake(message)?;
        self.guard.admit(vote, entries, handshake, self.timing.election_timeout_max_ms)
    }

    pub(crate) async fn handle_append(&self, payload: &[u8]) -> Result<Vec<u8>, ApiError> {
        let request = wire::read_append_request(payload)?;
        let ids = request.entries.iter().map(|entry| entry.log_id);
        let ids = ids.chain(request.prev_log_id).chain(request.leader_commit);
        if let Admission::Challenge(index) = self.admit(&request.vote, ids, payload)? {
            return Ok(wire::challenge(index));
        }
        let reply = self.raft.append_entries(request).await;
        if reply.as_ref().is_ok_and(|r| !matches!(r, AppendEntriesResponse::HigherVote(_))) {
            let until_ms = self.env.clock.elapsed_millis() + self.timing.election_timeout_max_ms;
            self.led_until_ms.store(until_ms, Ordering::Relaxed);
        }
        reply.map(|r| wire::append_reply(&r)).map_err(|error| stopped(&error.to_string()))
    }

    pub(crate) async fn handle_vote(&self, payload: &[u8]) -> Result<Vec<u8>, ApiError> {
        let reply = self.raft.vote(wire::read_vote_request(payload)?).await;
        reply.map(|r| wire::vote_reply(&r)).map_err(|error| stopped(&error.to_string()))
    }

    pub(crate) async fn handle_pre_vote(&self, payload: &[u8]) -> Result<Vec<u8>, ApiError> {
        let reply = self.raft.pre_vote(wire::read_vote_request(payload)?).await;
        reply.map(|r| wire::vote_reply(&r)).map_err(|error| stopped(&error.to_string()))
    }

    pub(crate) async fn handle_transfer(&self, payload: &[u8]) -> Result<Vec<u8>, ApiError> {
        let reply = self.raft.handle_transfer_leader(wire::read_transfer_request(payload)?).await;
        reply.map(|r| wire::transfer_reply(&r)).map_err(|error| stopped(&error.to_string()))
    }

    pub(crate) async fn handle_snapshot(
        &self,
        head: &[u8],
        data: SnapshotData,
    ) -> Result<Vec<u8>, ApiError> {
        let (vote, meta, _) = wire::read_snapshot_head(head)?;
        if self.admit(&vote, meta.last_log_id.into_iter(), head)? != Admission::Accept {
            // The next heartbeat completes the check.
            return Err(ApiError::new(
                Code::Unavailable,
                format!("node {} has not verified the leader's history yet; retry", self.this),
            ));
        }
        let applied = self.published.borrow().applied.get();
        let (passed_over, raft) = (self.passed_over.clone(), self.raft.clone());
        let (report, done) = tokio::sync::oneshot::channel();
        // Run to completion even if the leader disconnects, so that a failed write is never missed.
        self.env.spawn.task(
            "install-snapshot",
            Box::pin(async move {
                let _ = report.send(passed_over.install(&raft, applied, vote, meta, data).await);
            }),
        );
        let installed =
            done.await.map_err(|_| internal("the snapshot task stopped unexpectedly"))?;
        let reply = installed.map_err(|error| stopped(&error.to_string()))?;
        reply.map(|r| wire::snapshot_reply(&r)).map_err(|error| stopped(&error.to_string()))
    }
}

/// The feature level from which log entries record their sender.
const AUDIT_LOG_LEVEL: Level = Level::new(2);
/// Maximum size of a log entry. No command that `apply` accepts comes close.
const ENTRY_BYTES_MAX: usize = 16 << 10;

/// Encodes a log entry, rejecting a request that is too large or does not decode again. Entries are
/// permanent and replicated, so an unreadable one would stop every node.
fn encode_checked_entry(request: &Request) -> Result<Vec<u8>, ApiError> {
    let bytes = codec::encode_request(request);
    if bytes.len() > ENTRY_BYTES_MAX {
        return Err(ApiError::new(
            Code::TooLarge,
            format!(
                "the request has {} bytes, but a log entry is limited to {ENTRY_BYTES_MAX}; send \
                 a smaller request",
                bytes.len()
            ),
        ));
    }
    match codec::decode_request(&bytes) {
        Ok(_) => Ok(bytes),
        Err(error) => Err(ApiError::new(
            Code::InvalidArgument,
            format!("cannot write the request to the log: {error}"),
        )),
    }
}

pub(super) enum LeaderTarget {
    This,
    Peer(Box<crate::peers::Peer>),
}

fn settings(timing: &RaftConfig, fleet: FleetId) -> Result<OpenraftConfig, ApiError> {
    let config = OpenraftConfig {
        cluster_name: fleet.to_string(),
        heartbeat_interval: timing.heartbeat_ms,
        election_timeout_min: timing.election_timeout_min_ms,
        election_timeout_max: timing.election_timeout_max_ms,
        enable_pre_vote: Some(true),
        // Enabled after the membership check; see `allow_elections`.
        enable_elect: false,
        enable_leader_restore: Some(false),
        // A leader without a quorum would keep renewing its lease on the nodes that it still
        // reaches, which prevents an election. It therefore stays silent long enough for one, and
        // then probes again.
        quorum_loss_probe_interval: Some(timing.election_timeout_max_ms * 2),
        // A node whose disk was rolled back is rejected at startup. If no peer could detect that,
        // it catches up like any other node instead of lagging forever.
        allow_log_reversion: Some(true),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(timing.snapshot_every_entries),
        max_in_snapshot_log_to_keep: timing.snapshot_keep_entries,
        // This must exceed the snapshot policy, or a slightly lagging follower would receive
        // snapshots forever.
        replication_lag_threshold: timing.snapshot_every_entries * 2,
        // Covers the whole transfer. openraft passes it to the transport, which extends it for
        // large snapshots.
        install_snapshot_timeout: 60_000,
        // A batch of entries of at most 4 KiB each stays far below the message limit.
        max_payload_entries: 512,
        ..OpenraftConfig::default()
    };
    config.validate().map_err(|error| {
        ApiError::new(Code::InvalidConfig, format!("raft: {error}; correct the [raft] section"))
    })
}

pub(super) fn not_leader(this: NodeId) -> ApiError {
    ApiError::new(Code::Unavailable, format!("node {this} is no longer the leader; try again"))
}

pub(super) fn stopped(reason: &str) -> ApiError {
    ApiError::new(
        Code::Unavailable,
        format!("this coordinator has stopped participating in Raft ({reason}); check its log"),
    )
}

pub(super) fn internal(reason: &str) -> ApiError {
    ApiError::new(Code::Internal, reason.to_owned())
}

#[cfg(test)]
mod tests {
    use coordinator_core::{Command, FindingKey, FindingScope, RaiseFinding};
    use proto_types::{LogTime, Severity};

    use super::*;

    fn finding(text: String) -> Request {
        let key = FindingKey { scope: FindingScope::Fleet, kind: "k".into(), subject: "s".into() };
        let command = Command::RaiseFinding(RaiseFinding {
            key,
            severity: Severity::Info,
            message: text,
            remedy: String::new(),
            held: Vec::new(),
        });
        Request { session: None, time: LogTime::ZERO, sender: None, command }
    }

    #[test]
    fn a_request_over_the_entry_limit_is_rejected() {
        assert!(encode_checked_entry(&finding("x".repeat(1024))).is_ok());
        let error = encode_checked_entry(&finding("x".repeat(3 << 20))).unwrap_err();
        assert_eq!(error.code(), Code::TooLarge);
    }
}
