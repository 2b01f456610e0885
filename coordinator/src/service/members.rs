//! Handlers for admin requests that change the coordinator membership. The leader carries out the
//! changes (`crate::leader::membership`).

use std::collections::{BTreeMap, BTreeSet};

use coordinator_core::{
    AddNode, BeginVoterChange, Command, MoveNode, NodeState, Outcome, RemoveNode, VoterChangeRef,
    VoterChangeRow,
};
use proto::{ApiError, v1};
use proto_types::{Code, NodeId};

use super::ServiceContext;
use crate::state::applied::AppliedStateView;
use coordinator_config::Member;

fn require_settled_voters(view: &AppliedStateView) -> Result<&BTreeSet<NodeId>, ApiError> {
    view.voters.single_set().ok_or_else(|| {
        ApiError::new(Code::Conflict, "a membership change is in progress; wait for it to finish")
    })
}

/// Returns `true` if the requested change has already started. The request may be a retry after a
/// lost response.
fn is_in_progress(view: &AppliedStateView, is_asked: impl FnOnce(&VoterChangeRow) -> bool) -> bool {
    view.state.change().is_some_and(is_asked)
}

/// Rejects an address that clients cannot connect to.
pub(super) fn check_address(address: &str) -> Result<(), ApiError> {
    proto_types::check_advertised(address)
        .map_err(|error| ApiError::new(Code::InvalidArgument, error.to_string()))
}

impl ServiceContext {
    pub(super) async fn add_node(
        &self,
        message: v1::AddNodeRequest,
    ) -> Result<v1::AddNodeResponse, ApiError> {
        check_address(&message.address)?;
        let view = self.view(false).await?;
        if view.state.authority().is_some() {
            return Err(ApiError::new(
                Code::Conflict,
                format!(
                    "this fleet issues coordinator certificates itself; create a join token with \
                     `strongroom node token {} --address {}`",
                    message.name, message.address
                ),
            )
            .with_flags());
        }
        // Only Raft knows the initial members, so `apply` cannot check their names.
        let taken = view.members.iter().find(|(_, member)| member.name == message.name);
        if let Some((node, member)) = taken
            && member.address != message.address
        {
            return Err(ApiError::new(
                Code::AlreadyExists,
                format!("the name {} already belongs to coordinator {node}", message.name),
            ));
        }
        let command = Command::AddNode(AddNode { name: message.name, address: message.address });
        match self.write(message.write_id.as_ref(), command).await? {
            Outcome::NodeAdded { node } => Ok(v1::AddNodeResponse { node_id: node.get() }),
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    pub(super) async fn promote_node(
        &self,
        message: v1::PromoteNodeRequest,
    ) -> Result<v1::PromoteNodeResponse, ApiError> {
        let node = self.resolve_node(message.node_id, &message.node_name).await?;
        let view = self.view(false).await?;
        if is_in_progress(&view, |change| change.remove.is_none() && change.voters.contains(&node))
        {
            return Ok(v1::PromoteNodeResponse {});
        }
        let mut voters = require_settled_voters(&view)?.clone();
        if voters.insert(node) {
            let command = Command::BeginVoterChange(BeginVoterChange { voters, remove: None });
            self.write(message.write_id.as_ref(), command).await?;
        }
        Ok(v1::PromoteNodeResponse {})
    }

    pub(super) async fn remove_node(
        &self,
        message: v1::RemoveNodeRequest,
    ) -> Result<v1::RemoveNodeResponse, ApiError> {
        let node = self.resolve_node(message.node_id, &message.node_name).await?;
        let view = self.view(false).await?;
        if is_in_progress(&view, |change| change.remove == Some(node)) {
            return Ok(v1::RemoveNodeResponse {});
        }
        let mut voters = require_settled_voters(&view)?.clone();
        let command = if voters.remove(&node) {
            Command::BeginVoterChange(BeginVoterChange { voters, remove: Some(node) })
        } else {
            Command::RemoveNode(RemoveNode { node })
        };
        self.write(message.write_id.as_ref(), command).await?;
        Ok(v1::RemoveNodeResponse {})
    }

    pub(super) async fn move_node(
        &self,
        message: v1::MoveNodeRequest,
    ) -> Result<v1::MoveNodeResponse, ApiError> {
        check_address(&message.address)?;
        let node = self.resolve_node(message.node_id, &message.node_name).await?;
        let known = all_coordinators(&self.view(false).await?);
        // Only Raft knows the initial members, so `apply` cannot check their addresses.
        let other = known.iter().find(|(id, m)| **id != node && m.address == message.address);
        if let Some((other, _)) = other {
            return Err(ApiError::new(
                Code::AlreadyExists,
                format!("the address {} already belongs to coordinator {other}", message.address),
            ));
        }
        let name = known.get(&node).map(|member| member.name.clone()).unwrap_or_default();
        let command = Command::MoveNode(MoveNode { node, name, address: message.address });
        match self.write(message.write_id.as_ref(), command).await? {
            Outcome::NodeMoved { .. } => Ok(v1::MoveNodeResponse {}),
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    pub(super) async fn abandon_change(
        &self,
        message: v1::AbandonChangeRequest,
    ) -> Result<v1::AbandonChangeResponse, ApiError> {
        let view = self.view(false).await?;
        let begun = view.state.change().map(|change| change.begun).unwrap_or_default();
        let command = Command::EndVoterChange(VoterChangeRef { begun });
        match self.write(message.write_id.as_ref(), command).await? {
            Outcome::VoterChangeEnded { done } => Ok(v1::AbandonChangeResponse { done }),
            outcome => Err(super::unexpected(&outcome)),
        }
    }
}

/// Returns all coordinators, including those that were just admitted and are not yet Raft members.
pub(super) fn all_coordinators(view: &AppliedStateView) -> BTreeMap<NodeId, Member> {
    let mut known = (*view.members).clone();
    for row in view.state.nodes().filter(|row| row.state == NodeState::Admitted) {
        known
            .entry(row.id)
            .or_insert_with(|| Member { name: row.name.clone(), address: row.address.clone() });
    }
    known
}

/// Returns the voter change in progress, for `status`.
pub(super) fn change(view: &AppliedStateView) -> Option<v1::VoterChange> {
    let change = view.state.change()?;
    Some(v1::VoterChange {
        voters: change.voters.iter().map(|node| node.get()).collect(),
        remove: change.remove.map_or(0, NodeId::get),
        sealed: change.sealed,
        bundles_waited_for: view.state.not_durable_on(&change.voters),
    })
}
