//! Raft membership operations: learners, voters and leadership transfer.
//!
//! The replicated state decides when the membership may change. This module only carries out the
//! changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordinator_core::Voters;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, Instant, RaftMetrics};
use proto::{ApiError, v1};
use proto_types::{Code, NodeId};
use storage::raft::types::{Member as RaftMember, TypeConfig as C};

use super::RaftNode;
use super::forwarding::LeaderTarget;
use super::successor::{FollowerProgress, successor};
use crate::raft::errors::{not_leader, stopped};
use crate::raft::state_machine::members;
use coordinator_config::Member;

/// Number of entries that a learner may lag behind and still count as caught up.
const LAG_MAX: u64 = 64;

/// The latest Raft membership in this node's log, whether or not it is applied.
pub(crate) struct RaftMembershipView {
    pub(crate) voters: Voters,
    pub(crate) members: BTreeMap<NodeId, Member>,
}

type RaftWriteResult<T> = Result<T, RaftError<C, ClientWriteError<C>>>;

impl RaftNode {
    /// Returns the current Raft membership.
    pub(crate) fn membership(&self) -> RaftMembershipView {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let stored = &metrics.membership_config;
        let sets = stored.membership().get_joint_config().iter();
        let sets = sets.map(|set| set.iter().copied().map(NodeId::new).collect());
        RaftMembershipView { voters: Voters::joint(sets), members: members(stored) }
    }

    /// Returns whether `node` is responsive and nearly caught up. Leader only.
    pub(crate) fn is_ready(&self, node: NodeId) -> bool {
        if node == self.this {
            return true;
        }
        let metrics = self.raft.metrics().borrow_watched().clone();
        let max_wait = Duration::from_millis(self.timing.election_timeout_max_ms);
        let acked = metrics.heartbeat.unwrap_or_default().get(&node.get()).copied().flatten();
        if acked.is_none_or(|at| at.elapsed() > max_wait) {
            return false;
        }
        let last = metrics.last_log_index.unwrap_or(0);
        let replication = metrics.replication.unwrap_or_default();
        let matched = replication.get(&node.get()).and_then(Option::as_ref);
        matched.is_some_and(|id| id.index() + LAG_MAX >= last)
    }

    /// Returns whether a quorum of `voters` responds to a fresh heartbeat, since a node that
    /// responded recently may have failed since. Leader only.
    pub(crate) async fn quorum_responds(&self, voters: &BTreeSet<NodeId>) -> bool {
        let asked = tokio::time::Instant::now();
        if self.raft.trigger().heartbeat().await.is_err() {
            return false;
        }
        let limit = Duration::from_millis(self.timing.election_timeout_max_ms);
        let answered = |metrics: &RaftMetrics<C>| {
            let since = asked.elapsed();
            // The metric holds the send time of the last heartbeat that each node acknowledged.
            let answers = |node: &NodeId| {
                let acked = metrics.heartbeat.as_ref().and_then(|acked| acked.get(&node.get()));
                *node == self.this
                    || acked.copied().flatten().is_some_and(|at| at.elapsed() < since)
            };
            let answering = voters.iter().copied().filter(answers).collect();
            Voters::of(voters.clone()).have_majority(&answering)
        };
        self.raft.wait(Some(limit)).metrics(answered, "a quorum responds").await.is_ok()
    }

    /// Starts replicating to a non-voting node. Leader only.
    pub(crate) async fn add_learner(&self, node: NodeId, member: Member) -> Result<(), ApiError> {
        let member = RaftMember { name: member.name, address: member.address };
        self.map_membership_result(self.raft.add_learner(node.get(), member, false).await)
    }

    /// Replaces the voters. Former voters remain as learners. Leader only.
    pub(crate) async fn change_voters(&self, voters: &BTreeSet<NodeId>) -> Result<(), ApiError> {
        let voters = voters.iter().map(|node| node.get()).collect();
        let change = ChangeMembers::ReplaceAllVoters(voters);
        self.map_membership_result(self.raft.change_membership(change, true).await)
    }

    /// Stops replicating to a non-voting node. Leader only.
    pub(crate) async fn remove_learner(&self, node: NodeId) -> Result<(), ApiError> {
        let change = ChangeMembers::RemoveNodes(BTreeSet::from([node.get()]));
        self.map_membership_result(self.raft.change_membership(change, true).await)
    }

    /// Updates a node's address without changing the voters. Leader only.
    pub(crate) async fn update_address(
        &self,
        node: NodeId,
        member: Member,
    ) -> Result<(), ApiError> {
        let member = RaftMember { name: member.name, address: member.address };
        let change = ChangeMembers::SetNodes(BTreeMap::from([(node.get(), member)]));
        self.map_membership_result(self.raft.change_membership(change, true).await)
    }

    /// Enables elections. They are disabled at startup, until the node has asked its peers whether
    /// it is still a member.
    pub(crate) fn allow_elections(&self) {
        self.raft.runtime_config().elect(true);
        self.failure_detector.may_campaign.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    fn map_membership_result<T>(&self, written: RaftWriteResult<T>) -> Result<(), ApiError> {
        match written {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
                let code = match error {
                    ChangeMembershipError::InProgress(_) => Code::Unavailable,
                    _ => Code::Internal,
                };
                Err(ApiError::new(code, format!("cannot change the membership: {error}")))
            }
            Err(RaftError::APIError(_)) => Err(not_leader(self.this)),
            Err(RaftError::Fatal(error)) => Err(stopped(&error.to_string())),
        }
    }

    /// Transfers leadership to the reachable voter with the longest log, so that a planned shutdown
    /// fails no writes. If there is none, the other nodes hold an election.
    pub(crate) async fn hand_over(&self) {
        let metrics = self.raft.metrics().borrow_watched().clone();
        if metrics.current_leader != Some(self.this.get()) {
            return;
        }
        let Some(replication) = metrics.replication else { return };
        let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
        let acked = metrics.heartbeat.unwrap_or_default();
        let followers = replication.into_iter().filter(|(node, _)| *node != self.this.get()).map(
            |(node, matched)| FollowerProgress {
                node: NodeId::new(node),
                is_voter: voters.contains(&node),
                matched: matched.map(|id| id.index()),
                silent: acked.get(&node).copied().flatten().map(|at| at.elapsed()),
            },
        );
        // A node that is silent for longer would soon start an election itself.
        let max_wait = Duration::from_millis(self.timing.election_timeout_min_ms);
        let Some(target) = successor(followers, max_wait) else {
            tracing::info!(
                "cannot transfer leadership because no other voter responds; the others will \
                 elect a leader"
            );
            return;
        };
        let moved = self.hand_over_to(target).await;
        tracing::info!(target_node = target.get(), moved = moved.is_ok(), "leadership_handed_over");
    }

    /// Transfers leadership to `target` and waits until it is the leader. Leader only.
    pub(crate) async fn hand_over_to(&self, target: NodeId) -> Result<(), ApiError> {
        if target == self.this {
            return Ok(());
        }
        if !self.membership().voters.all().contains(&target) {
            return Err(ApiError::new(
                Code::InvalidArgument,
                format!(
                    "coordinator {target} is not a voter and cannot become the leader; promote it \
                     first"
                ),
            ));
        }
        let failed = |error: &dyn std::fmt::Display| stopped(&error.to_string());
        self.raft.trigger().transfer_leader(target.get()).await.map_err(|e| failed(&e))?;
        let limit = Some(Duration::from_millis(self.timing.election_timeout_max_ms * 2));
        let (this, to) = (self.this.get(), target.get());
        let waited = self.raft.wait(limit);
        let elected =
            waited.metrics(|m| m.current_leader.is_some_and(|l| l != this), "leadership moved");
        match elected.await {
            Ok(metrics) if metrics.current_leader == Some(to) => Ok(()),
            Ok(_) | Err(_) => Err(ApiError::new(
                Code::Unavailable,
                format!("coordinator {target} did not become the leader; try again"),
            )),
        }
    }

    /// Transfers leadership to `target`, forwarding the request to the leader if necessary.
    pub(crate) async fn transfer(&self, target: NodeId) -> Result<(), ApiError> {
        self.through_leader("transfer", Code::DeadlineExceeded, |leader| async move {
            match leader {
                LeaderTarget::This => self.hand_over_to(target).await,
                LeaderTarget::Peer(mut peer) => {
                    peer.hand_over(v1::HandOverRequest { node_id: target.get() }).await?;
                    Ok(())
                }
            }
        })
        .await
    }
}
