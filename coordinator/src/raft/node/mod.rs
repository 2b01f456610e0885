//! The Raft handle for the rest of the coordinator: startup, shutdown, status and reads. It exposes
//! no openraft types. Writes are in `propose`.

mod failover;
mod forwarding;
pub(crate) mod full_purge;
mod gc_lock;
mod inbound;
mod leadership;
pub(crate) mod membership;
mod network;
pub(crate) mod propose;
mod read_batcher;
mod readiness;
mod stats;
mod successor;
mod time;
mod write_batcher;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use coordinator_core::Revocations;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{InitializeError, LinearizableReadError, RaftError};
use openraft::{Raft, ReadPolicy};
use proto::env::Env;
use proto::{ApiError, v1};
use proto_types::{Code, LogIndex, LogTime, NodeId, lock};
use storage::raft::log_store::RaftLogStore;
use storage::raft::types::{Member as RaftMember, TypeConfig as C};
use tokio::sync::{RwLock, watch};

use self::failover::FailureDetector;
use self::forwarding::LeaderTarget;
use self::gc_lock::GcLock;
use self::network::PeerNetworkFactory;
use self::read_batcher::ReadBatcher;
use self::readiness::{CatchUpTracker, NotReady, ReadinessInput};
use self::stats::ElectionCounter;
use self::write_batcher::WriteBatcher;
use super::errors::{not_leader, stopped};
use super::history_guard::HistoryGuard;
use super::settings::settings;
use super::skipped_entries::SkippedEntrySaver;
use super::state_machine::StateMachine;
use crate::peers::Peers;
use crate::peers::heartbeat::PeerHeartbeat;
use crate::state::applied::AppliedStateView;
use crate::state::audit_store::AuditStore;
use crate::state::node_status::RaftStatus;
use coordinator_config::{Config, RaftConfig};

/// A handle to this node's Raft instance.
#[derive(Clone)]
pub(crate) struct RaftNode {
    pub(super) raft: Raft<C, StateMachine>,
    pub(super) writes: WriteBatcher,
    reads: Arc<ReadBatcher>,
    pub(super) failure_detector: Arc<FailureDetector>,
    pub(super) env: Env,
    pub(super) this: NodeId,
    pub(super) peers: Peers,
    /// Used only for reading and for starting a new file. openraft does all writing.
    pub(super) log: RaftLogStore,
    pub(super) published: watch::Receiver<AppliedStateView>,
    revocations: watch::Receiver<Revocations>,
    pub(super) timing: RaftConfig,
    pub(super) peer_heartbeat: Arc<PeerHeartbeat>,
    snapshot_time: Arc<AtomicU64>,
    /// Elapsed time until which the last message from a leader counts as recent.
    pub(super) led_until_ms: Arc<AtomicU64>,
    catch_up: Arc<Mutex<CatchUpTracker>>,
    pub(super) skipped_entry_saver: SkippedEntrySaver,
    pub(super) guard: HistoryGuard,
    /// Whether this node is shutting down. Every write in progress holds a read lock.
    pub(super) stopping: Arc<RwLock<bool>>,
    pub(super) gc_lock: GcLock,
    /// The audit log that the state machine writes.
    pub(crate) audit_store: AuditStore,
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
        peer_heartbeat: Arc<PeerHeartbeat>,
    ) -> Result<Self, ApiError> {
        let this = config.node_id;
        let (published, revocations) = (machine.subscribe(), machine.subscribe_to_revocations());
        let (snapshot_time, audit_store) = (machine.snapshot_time(), machine.audit_store());
        let (skipped_entry_saver, guard) = (machine.skipped_entry_saver(), machine.guard());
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
            peer_heartbeat,
            snapshot_time,
            led_until_ms: Arc::default(),
            reads: Arc::default(),
            failure_detector: Arc::default(),
            catch_up: Arc::default(),
            skipped_entry_saver,
            guard,
            stopping: Arc::default(),
            gc_lock: GcLock::default(),
            audit_store,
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
        &self.peer_heartbeat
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
                format!(
                    "coordinator {} has not applied log index {index} yet; try again",
                    self.this
                ),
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

    pub(super) fn catch_up(&self) -> MutexGuard<'_, CatchUpTracker> {
        lock(&self.catch_up)
    }

    /// Returns the reason why this node is not ready, if any. With `auto_promote`, only a voter is
    /// ready.
    pub(crate) fn readiness(
        &self,
        is_stopping: bool,
        is_initialized: bool,
        auto_promote: bool,
    ) -> Result<(), NotReady> {
        let view = self.local();
        let leader = self.raft.as_leader().ok().map(|leader| leader.to_committed_leader_id());
        let applied = self.raft.metrics().borrow_watched().last_applied;
        let lease = Duration::from_millis(self.timing.election_timeout_max_ms);
        let lag_ms = self.catch_up().lag_ms(view.applied.get(), self.env.clock.elapsed_millis());
        let input = ReadinessInput {
            is_stopping,
            is_leader: leader.is_some(),
            has_quorum: self.leader_stats().has_majority(lease) == Some(true),
            has_applied_own_entry: applied
                .is_some_and(|id| Some(*id.committed_leader_id()) == leader),
            has_leader_contact: self.has_recent_leader_contact(),
            // With a longer lag, requests through this node would time out.
            is_caught_up: lag_ms
                .is_some_and(|ms| Duration::from_millis(ms) <= self.leader_timeout()),
            awaits_initialization: !is_initialized,
            awaits_promotion: auto_promote && !view.voters.all().contains(&self.this),
        };
        input.evaluate()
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
        self.peer_heartbeat.stamp(state.log_time()).await.max(state.log_time())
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
                        let request = async {
                            let reply = peer.get_read_index(v1::GetReadIndexRequest {}).await?;
                            Ok(LogIndex::new(reply.into_inner().log_index))
                        };
                        self.reads.read_index(request).await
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

    /// Shuts down Raft on this node.
    pub(crate) async fn shutdown(&self) {
        if let Err(error) = self.raft.try_shutdown().await {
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
}
