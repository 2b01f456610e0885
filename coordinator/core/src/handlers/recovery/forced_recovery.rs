//! Forced recovery after the permanent loss of a quorum, which makes one surviving coordinator the
//! only voter.
//!
//! Removes the other nodes, advances node IDs and epochs, and counts the lost bundles. The entry
//! may only be written directly to the stopped node's own log.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto_types::{Epoch, NodeId};

use super::snapshot_restore;
use crate::command::{FindingHandle, RecoverByForce};
use crate::finding_kinds::RECOVERED_BY_FORCE;
use crate::handlers::access::{grants, sso};
use crate::handlers::context::ApplyContext;
use crate::handlers::{findings, members};
use crate::model::{
    Cluster, Event, FindingScope, ForcedRecoveryRow, NodeRow, NodeState, Outcome, Refusal,
};
use crate::state::State;
use crate::state::preconditions::require_fleet;

/// After a recovery, node IDs continue from the next multiple of this value. The lost quorum may
/// have assigned IDs that this node does not know.
const IDS_STEP: u64 = 100;
/// Epochs continue from the next multiple of this value, for the same reason.
const EPOCHS_STEP: u64 = 1000;
/// Maximum number of node IDs listed in the finding's message.
const NAMED_MAX: usize = 20;

pub(crate) fn recover(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &RecoverByForce,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    let node = command.node;
    // The Raft membership entry precedes this one.
    if context.log.voters.single_set() != Some(&BTreeSet::from([node])) {
        return Err(Refusal::NotTheOnlyVoter { node });
    }
    let held: BTreeSet<NodeId> =
        state.bundles.values().flat_map(|row| row.holders.iter().copied()).collect();
    let mut gone: BTreeSet<NodeId> =
        state.nodes().filter(|row| row.state == NodeState::Admitted).map(|row| row.id).collect();
    gone.extend(command.members.iter().chain(&held));
    gone.remove(&node);
    for id in &gone {
        members::mark_removed(state, context, *id);
    }
    state.change = None;
    members::clear_in_log_flags(state);
    let row = NodeRow {
        id: node,
        name: command.name.clone(),
        address: command.address.clone(),
        state: NodeState::Admitted,
        since: context.now,
    };
    state.nodes.insert(node, Arc::new(row));

    // Never reuse the sequence numbers of backups that only the lost nodes acknowledged.
    let clusters = state.clusters.iter().map(|(id, row)| {
        let sequence_floor = snapshot_restore::floor_after(row);
        (*id, Arc::new(Cluster { sequence_floor, ..row.as_ref().clone() }))
    });
    state.clusters = clusters.collect();
    let largest = state.nodes.keys().next_back().map_or(0, |id| id.get());
    let epoch = state.clusters.values().map(|cluster| cluster.epoch.get()).max().unwrap_or(0);
    let number = state.recoveries.len() as u64 + 1;
    let recovery = ForcedRecoveryRow {
        number,
        node,
        at: context.now,
        index: context.log.index,
        committed: command.committed,
        removed: gone,
        ids_from: NodeId::new((largest / IDS_STEP + 1) * IDS_STEP + 1),
        epochs_from: Epoch::new((epoch / EPOCHS_STEP + 1) * EPOCHS_STEP),
        lost_bundles: state.absent_bundles().len() as u64,
        lost_backups: state.backups.values().filter(|row| state.absent_of(row) > 0).count() as u64,
    };
    let finding = FindingHandle::new(&RECOVERED_BY_FORCE, FindingScope::Fleet, number);
    let finding = finding.raise(message(&recovery, state.backups.len())).with_remedy(REMEDY);
    findings::raise_internal(state, context, finding);
    sso::end_sessions(state, context.now);
    grants::require_review(state, context, "a forced recovery");
    context.events.push(Event::RecoveredByForce { node, number });
    state.recoveries.insert(number, Arc::new(recovery));
    Ok(Outcome::RecoveredByForce { number })
}

const REMEDY: &str = "wipe the removed coordinators, which must not come back; add new ones until \
                      three vote; have every agent back up. Then clear this finding";

fn message(recovery: &ForcedRecoveryRow, backups: usize) -> String {
    let named: Vec<String> =
        recovery.removed.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    let more = recovery.removed.len().saturating_sub(NAMED_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let forced = recovery.index.get().saturating_sub(recovery.committed.get() + 1);
    format!(
        "node {} was made the only voter by force; removed: {}{more}. What only those had \
         acknowledged is lost. Up to {forced} log entries that it had, and that were not known to \
         be committed, became so. {} bundles are held by nobody any more, so that {} of {backups} \
         recovery points do not restore in full",
        recovery.node,
        named.join(", "),
        recovery.lost_bundles,
        recovery.lost_backups,
    )
}
