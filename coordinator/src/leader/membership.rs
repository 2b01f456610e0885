//! Reconciles Raft's membership with the replicated state. The leader takes one step per round, and
//! the next leader can safely repeat any step.

use std::collections::BTreeSet;

use coordinator_core::{
    BeginVoterChange, Command, NodeRow, NodeState, Outcome, State, VoterChangeRef, VoterChangeRow,
    Voters, limits,
};
use proto::ApiError;
use proto_types::NodeId;

use crate::raft::{RaftMembershipView, RaftNode, core_request};
use coordinator_config::{Config, Member};

/// Returns whether there is work to do, in which case the next round should follow soon.
pub(crate) fn needs_reconciliation(raft: &RaftNode, state: &State) -> bool {
    let members = raft.membership().members;
    state.change().is_some()
        || state
            .nodes()
            .any(|row| (row.state == NodeState::Admitted) != members.contains_key(&row.id))
        || state.nodes().any(|row| has_moved(row, members.get(&row.id)))
}

/// Returns whether Raft has an outdated address for the node.
fn has_moved(row: &NodeRow, member: Option<&Member>) -> bool {
    row.state == NodeState::Admitted && member.is_some_and(|m| m.address != row.address)
}

/// Runs one round. Having to wait is not an error, because the next round checks again.
pub(crate) async fn reconcile(config: &Config, raft: &RaftNode) -> Result<(), ApiError> {
    // Read at a confirmed index. A new leader may not have applied its whole log, and must not
    // reinstate an old membership.
    let view = raft.applied(raft.read_index().await?).await?;
    let state = &view.state;
    let now = raft.membership();
    let voting = now.voters.all();
    for row in state.nodes() {
        let is_member = now.members.contains_key(&row.id);
        match row.state {
            NodeState::Admitted if !is_member => {
                let member = Member { name: row.name.clone(), address: row.address.clone() };
                raft.add_learner(row.id, member).await?;
                tracing::info!(event = "node_learns", node = row.id.get(), address = row.address);
            }
            NodeState::Admitted if has_moved(row, now.members.get(&row.id)) => {
                let member = Member { name: row.name.clone(), address: row.address.clone() };
                raft.update_address(row.id, member).await?;
                tracing::info!(event = "node_moved", node = row.id.get(), address = row.address);
            }
            // A node that has not learned of its removal yet finds out by asking its peers.
            NodeState::Removed if is_member && !voting.contains(&row.id) => {
                raft.remove_learner(row.id).await?;
                tracing::info!(event = "node_forgotten", node = row.id.get());
            }
            NodeState::Admitted | NodeState::Removed => {}
        }
    }
    match state.change() {
        Some(change) => step(config.node_id, raft, state, change, &now, &voting).await,
        None if config.membership.auto_promote => promote_ready_learner(raft, state, &now).await,
        None => Ok(()),
    }
}

/// Starts to promote one learner that has caught up. An unreachable learner is skipped, because its
/// change would block all others.
async fn promote_ready_learner(
    raft: &RaftNode,
    state: &State,
    now: &RaftMembershipView,
) -> Result<(), ApiError> {
    let Some(voters) = now.voters.single_set().filter(|set| set.len() < limits::VOTERS_MAX) else {
        return Ok(());
    };
    let learner = state.nodes().find(|row| {
        row.state == NodeState::Admitted && !voters.contains(&row.id) && raft.is_ready(row.id)
    });
    let Some(learner) = learner else { return Ok(()) };
    let voters = voters.iter().copied().chain([learner.id]).collect();
    let command = Command::BeginVoterChange(BeginVoterChange { voters, remove: None });
    if let (Outcome::Refused(refusal), _) = raft.propose_here(core_request(None, command)).await? {
        tracing::debug!(%refusal, "cannot promote the coordinator yet");
    }
    Ok(())
}

async fn step(
    this: NodeId,
    raft: &RaftNode,
    state: &State,
    change: &VoterChangeRow,
    now: &RaftMembershipView,
    voting: &BTreeSet<NodeId>,
) -> Result<(), ApiError> {
    let of = VoterChangeRef { begun: change.begun };
    if now.voters.single_set() == Some(&change.voters) {
        raft.propose_here(core_request(None, Command::EndVoterChange(of))).await?;
        tracing::info!(event = "voters_changed", voters = ?change.voters);
        return Ok(());
    }
    if !change.sealed {
        // Lock only when the new voters can form a quorum. A locked change cannot be aborted, and
        // an unresponsive quorum would block all writes.
        let ready: BTreeSet<NodeId> =
            change.voters.iter().copied().filter(|node| raft.is_ready(*node)).collect();
        let coming_ready = change.voters.difference(voting).all(|node| ready.contains(node));
        if !coming_ready
            || !Voters::of(change.voters.clone()).have_majority(&ready)
            || state.not_durable_on(&change.voters) > 0
            || !raft.quorum_responds(&change.voters).await
        {
            return Ok(());
        }
        let request = core_request(None, Command::LockVoterChange(of));
        let (outcome, _) = raft.propose_here(request).await?;
        if let Outcome::Refused(refusal) = outcome {
            tracing::debug!(%refusal, "the voter change cannot proceed yet");
        }
        return Ok(());
    }
    // A leader that is being removed transfers leadership, and the next leader makes the change.
    if !change.voters.contains(&this) {
        raft.hand_over().await;
        return Ok(());
    }
    raft.change_voters(&change.voters).await
}
