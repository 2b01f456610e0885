//! Coordinator membership and voter changes.
//!
//! Only one change runs at a time, in log order. The voters change only after every required bundle
//! is on a quorum of the new voters (invariant B1). Raft tracks the current voters and passes them
//! with each entry. This module tracks the rest: assigned node IDs, removed nodes and the change in
//! progress.

pub(crate) mod join_tokens;
pub(crate) mod node_address;

use std::sync::Arc;

use proto_types::NodeId;

use super::bundles::bucket;
use super::context::ApplyContext;
use crate::command::{AddNode, BeginVoterChange, RemoveNode, VoterChangeRef};
use crate::limits::{NODE_ADDRESS_BYTES_MAX, NODES_MAX, VOTERS_MAX};
use crate::model::{
    BundleRow, Event, Field, Limit, NodeRow, NodeState, Outcome, Refusal, VoterChangeRow, Voters,
    check_limit,
};
use crate::state::State;
use crate::state::preconditions::require_fleet;

/// Admits a node with an ID that was never used before. A retry with the same name and address
/// returns the same ID, unless the node is or is becoming a voter.
pub(crate) fn add(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &AddNode,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    check_names(&command.name, &command.address)?;
    let same = state.nodes.values().find(|row| {
        row.state == NodeState::Admitted
            && row.name == command.name
            && row.address == command.address
    });
    if let Some(row) = same {
        let node = row.id;
        let coming = state.change.as_ref().is_some_and(|change| change.voters.contains(&node));
        if coming || context.log.voters.all().contains(&node) {
            return Err(Refusal::NodeVotes { node });
        }
        return Ok(Outcome::NodeAdded { node });
    }
    if let Some(row) = state
        .nodes
        .values()
        .find(|row| row.state == NodeState::Admitted && row.name == command.name)
    {
        return Err(Refusal::NodeNameTaken { name: command.name.clone(), node: row.id });
    }
    let node = admit(state, context, &command.name, &command.address)?;
    Ok(Outcome::NodeAdded { node })
}

/// Validates a node's name and address.
pub(crate) fn check_names(name: &str, address: &str) -> Result<(), Refusal> {
    proto_types::check_cluster_name(name)
        .map_err(|_| Refusal::InvalidField { field: Field::NodeName })?;
    if !is_address(address) {
        return Err(Refusal::InvalidField { field: Field::NodeAddress });
    }
    Ok(())
}

/// Adds a row for a new node, with an ID that was never used before.
pub(crate) fn admit(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    name: &str,
    address: &str,
) -> Result<NodeId, Refusal> {
    let admitted = state.nodes.values().filter(|row| row.state == NodeState::Admitted).count();
    check_limit(Limit::Nodes, admitted + 1, NODES_MAX)?;
    let given = state.nodes.keys().next_back().copied();
    let voting = context.log.voters.all().last().copied();
    let next = given.max(voting).map_or(1, |last| last.get() + 1);
    let node = NodeId::new(next).max(state.ids_from());
    let row = NodeRow {
        id: node,
        name: name.to_owned(),
        address: address.to_owned(),
        state: NodeState::Admitted,
        since: context.now,
    };
    state.nodes.insert(node, Arc::new(row));
    context.events.push(Event::NodeAdded { node });
    Ok(node)
}

/// Starts a change that adds or removes exactly one voter.
pub(crate) fn begin(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &BeginVoterChange,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    if let Some(change) = &state.change {
        let same = change.voters == command.voters && change.remove == command.remove;
        return if same {
            Ok(Outcome::VoterChangeBegun)
        } else {
            Err(Refusal::VoterChangeUnderWay)
        };
    }
    let Some(now) = context.log.voters.single_set() else {
        return Err(Refusal::VoterChangeUnderWay);
    };
    check_limit(Limit::Voters, command.voters.len(), VOTERS_MAX)?;
    let coming: Vec<_> = command.voters.difference(now).copied().collect();
    let removed: Vec<_> = now.difference(&command.voters).copied().collect();
    let one_step = match (&coming[..], &removed[..], command.remove) {
        ([_], [], None) | ([], [_], None) => true,
        ([], [gone], Some(remove)) => *gone == remove,
        _ => false,
    };
    if !one_step || command.voters.is_empty() {
        return Err(Refusal::VoterChangeNotOneStep);
    }
    for node in coming {
        require_admitted(state, node)?;
    }
    state.change = Some(Arc::new(VoterChangeRow {
        voters: command.voters.clone(),
        remove: command.remove,
        begun: context.log.index,
        sealed: false,
    }));
    Ok(Outcome::VoterChangeBegun)
}

/// Allows the change to proceed to Raft, if every required bundle is on a quorum of the new voters.
/// From then on, commits must also reach that quorum (invariant B1).
pub(crate) fn lock_change(state: &mut State, of: VoterChangeRef) -> Result<Outcome, Refusal> {
    let change = require_change(state, of)?;
    if !change.sealed {
        // Skip lost bundles. The change does not make their loss worse, and they would block it
        // forever.
        for (id, row) in state.bundles().filter(|(_, row)| !row.has_no_copy()) {
            // Count only recorded holders. A bundle in the old voters' log is not necessarily on
            // the new voters.
            let named = BundleRow { in_log: false, ..row.clone() };
            bucket::require_durable(*id, Some(&named), &Voters::of(change.voters.clone()))?;
        }
        state.change = Some(Arc::new(VoterChangeRow { sealed: true, ..change.as_ref().clone() }));
    }
    Ok(Outcome::VoterChangeLocked)
}

/// Ends the change. It is completed if Raft has the new voters, and canceled if it is not locked
/// yet.
pub(crate) fn end(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    of: VoterChangeRef,
) -> Result<Outcome, Refusal> {
    let change = require_change(state, of)?;
    let done = context.log.voters.single_set() == Some(&change.voters);
    if !done && change.sealed {
        return Err(Refusal::VoterChangeUnderWay);
    }
    state.change = None;
    if done {
        clear_in_log_flags(state);
    }
    if done && let Some(node) = change.remove {
        mark_removed(state, context, node);
    }
    Ok(Outcome::VoterChangeEnded { done })
}

/// Removes a non-voting node. Its ID is never reused.
pub(crate) fn remove(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &RemoveNode,
) -> Result<Outcome, Refusal> {
    let node = command.node;
    let row = state.nodes.get(&node).ok_or(Refusal::NodeUnknown { node })?;
    if row.state == NodeState::Removed {
        return Ok(Outcome::NodeRemoved { node });
    }
    let coming = state.change.as_ref().is_some_and(|change| change.voters.contains(&node));
    if coming || context.log.voters.all().contains(&node) {
        return Err(Refusal::NodeVotes { node });
    }
    mark_removed(state, context, node);
    Ok(Outcome::NodeRemoved { node })
}

/// Clears `in_log` on all bundles after the voters change, so that only recorded holders count.
/// Locking the change verified that those form a quorum of the new voters.
pub(crate) fn clear_in_log_flags(state: &mut State) {
    let in_log: Vec<_> =
        state.bundles.iter().filter(|(_, row)| row.in_log).map(|(id, _)| *id).collect();
    for id in in_log {
        if let Some(row) = state.bundle_mut(&id) {
            row.in_log = false;
        }
    }
}

/// Permanently removes a node and stops counting its bundle copies.
pub(crate) fn mark_removed(state: &mut State, context: &mut ApplyContext<'_>, node: NodeId) {
    let (name, address) = match state.nodes.get(&node) {
        Some(row) => (row.name.clone(), row.address.clone()),
        // An initial member has no row, because only Raft knows it.
        None => (String::new(), String::new()),
    };
    let row = NodeRow { id: node, name, address, state: NodeState::Removed, since: context.now };
    state.nodes.insert(node, Arc::new(row));
    let held: Vec<_> = state
        .bundles
        .iter()
        .filter(|(_, row)| row.holders.contains(&node))
        .map(|(id, _)| *id)
        .collect();
    for id in held {
        if let Some(row) = state.bundle_mut(&id) {
            row.holders.remove(&node);
        }
    }
    context.events.push(Event::NodeRemoved { node });
}

/// Returns the change that `of` identifies. A different change may have started in the meantime.
fn require_change(state: &State, of: VoterChangeRef) -> Result<Arc<VoterChangeRow>, Refusal> {
    let change = state.change.clone().filter(|change| change.begun == of.begun);
    change.ok_or(Refusal::NoChange)
}

fn require_admitted(state: &State, node: NodeId) -> Result<(), Refusal> {
    match state.nodes.get(&node).map(|row| row.state) {
        Some(NodeState::Admitted) => Ok(()),
        Some(NodeState::Removed) => Err(Refusal::NodeWasRemoved { node }),
        None => Err(Refusal::NodeUnknown { node }),
    }
}

/// Returns whether `address` has the form `host:port`, without whitespace.
pub(crate) fn is_address(address: &str) -> bool {
    (1..=NODE_ADDRESS_BYTES_MAX).contains(&address.len())
        && !address.chars().any(|c| c.is_control() || c.is_whitespace())
        && address
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}
