//! Tracks the erasure of a deleted cluster's keys.
//!
//! Each record lists the coordinators that stored the keys, and which of them have confirmed that
//! no copy remains in their files or Raft log. The record outlives the cluster, so that a user can
//! demonstrate the erasure.

use std::sync::Arc;

use proto_types::{BundleKind, ClusterId, Level, LogIndex};

use crate::command::AcknowledgeErasure;
use crate::handlers::context::ApplyContext;
use crate::limits::ERASURES_MAX;
use crate::model::{Erasure, NodeState, Outcome, PendingChangeRow, Refusal};
use crate::state::State;

/// The feature level from which deleting a cluster creates an erasure record.
const ERASURE_RECORD_LEVEL: Level = Level::new(3);

/// Creates the erasure record for a cluster. Must be called before the cluster is removed from the
/// state.
pub(crate) fn begin(
    state: &mut State,
    context: &ApplyContext<'_>,
    change_id: LogIndex,
    row: &PendingChangeRow,
    cluster: &ClusterId,
) {
    if state.level < ERASURE_RECORD_LEVEL {
        return;
    }
    let Some(known) = state.clusters.get(cluster) else { return };
    let admitted = state.nodes.values().filter(|node| node.state == NodeState::Admitted);
    let nodes = context.log.voters.all().into_iter().chain(admitted.map(|node| node.id));
    let is_key = |kind| matches!(kind, BundleKind::Key | BundleKind::Wraps);
    let pruned = state.pruned_objects_of(cluster).into_iter();
    let replaced =
        state.objects.keys().copied().filter(|(_, id)| {
            state.keys.replaced.get(id).is_some_and(|row| row.cluster == *cluster)
        });
    let objects = state
        .bundles
        .iter()
        .filter(|(_, row)| row.facts.cluster == *cluster && is_key(row.facts.kind))
        .filter_map(|(id, row)| Some((row.object?, *id)))
        .chain(pruned.filter(|(_, pruned)| is_key(pruned.kind)).map(|(key, _)| key))
        .chain(replaced)
        .collect();
    let erasure = Erasure {
        cluster: *cluster,
        name: known.name.clone(),
        registered: known.registered,
        requested_by: row.requested_by.clone(),
        approved_by: row.approved_by.clone().unwrap_or_default(),
        erased: context.now,
        index: context.log.index,
        nodes: nodes.map(|node| (node, None)).collect(),
        objects,
    };
    if state.erasures.len() >= ERASURES_MAX {
        // Evict the oldest completed record, or else the oldest one. The audit log still has all
        // erasures.
        let done = state.erasures.iter().find(|(_, row)| row.nodes.values().all(Option::is_some));
        let oldest = done.or_else(|| state.erasures.iter().next()).map(|(change_id, _)| *change_id);
        oldest.and_then(|change_id| state.erasures.remove(&change_id));
    }
    state.erasures.insert(change_id, Arc::new(erasure));
}

/// Records that a coordinator has erased its copies of the keys.
pub(crate) fn acknowledge(
    state: &mut State,
    context: &ApplyContext<'_>,
    command: AcknowledgeErasure,
) -> Result<Outcome, Refusal> {
    let AcknowledgeErasure { change_id, node } = command;
    let row = state.erasures.get(&change_id).ok_or(Refusal::ChangeUnknown { change_id })?;
    match row.nodes.get(&node) {
        None => Err(Refusal::NodeUnknown { node }),
        Some(Some(_)) => Ok(Outcome::KeysNoted { new: false }),
        Some(None) => {
            let mut row = row.as_ref().clone();
            row.nodes.insert(node, Some(context.now));
            state.erasures.insert(change_id, Arc::new(row));
            Ok(Outcome::KeysNoted { new: true })
        }
    }
}
