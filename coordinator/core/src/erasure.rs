//! Tracks the erasure of a deleted cluster's keys.
//!
//! Each record lists the coordinators that stored the keys, and which of them have confirmed that
//! no copy remains in their files or Raft log. The record outlives the cluster, so that a user can
//! demonstrate the erasure.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto_types::{BundleId, BundleKind, ClusterId, Level, LogIndex, LogTime, NodeId};

use crate::apply::ApplyContext;
use crate::limits::ERASURES_MAX;
use crate::outcome::Outcome;
use crate::pending_changes::DelayedRow;
use crate::refusal::Refusal;
use crate::rows::NodeState;
use crate::state::State;

/// The feature level from which deleting a cluster creates an erasure record.
const ERASURE_RECORD_LEVEL: Level = Level::new(3);

/// See [`crate::KeysCommand::AcknowledgeErasure`]. Idempotent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcknowledgeErasure {
    /// ID of the pending change that deleted the cluster.
    pub act: LogIndex,
    /// The coordinator that has erased its copies.
    pub node: NodeId,
}

/// The erasure record for a deleted cluster's keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Erasure {
    pub cluster: ClusterId,
    /// The cluster's name.
    pub name: String,
    /// The cluster's registration time. No older data can contain its keys.
    pub registered: LogTime,
    /// The admin who requested the deletion.
    pub requested_by: String,
    /// The admin who approved the deletion.
    pub approved_by: String,
    /// Time at which the cluster was deleted.
    pub erased: LogTime,
    /// Log index of the deletion. No later entry contains any of the cluster's keys.
    pub index: LogIndex,
    /// The coordinators at the time of the deletion, with the time at which each confirmed the
    /// erasure.
    pub nodes: BTreeMap<NodeId, Option<LogTime>>,
    /// The bucket objects that contained the cluster's key bundles and wrapped keys, with their
    /// generations.
    pub objects: Vec<(LogIndex, BundleId)>,
}

/// Creates the erasure record for a cluster. Must be called before the cluster is removed from the
/// state.
pub(crate) fn begin(
    state: &mut State,
    context: &ApplyContext<'_>,
    act: LogIndex,
    row: &DelayedRow,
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
    let objects = state
        .bundles
        .iter()
        .filter(|(_, row)| row.facts.cluster == *cluster && is_key(row.facts.kind))
        .filter_map(|(id, row)| Some((row.object?, *id)))
        .chain(pruned.filter(|(_, pruned)| is_key(pruned.kind)).map(|(key, _)| key))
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
        let oldest = done.or_else(|| state.erasures.iter().next()).map(|(act, _)| *act);
        oldest.and_then(|act| state.erasures.remove(&act));
    }
    state.erasures.insert(act, Arc::new(erasure));
}

/// Records that a coordinator has erased its copies of the keys.
pub(crate) fn acknowledge(
    state: &mut State,
    context: &ApplyContext<'_>,
    command: AcknowledgeErasure,
) -> Result<Outcome, Refusal> {
    let AcknowledgeErasure { act, node } = command;
    let row = state.erasures.get(&act).ok_or(Refusal::ActUnknown { act })?;
    match row.nodes.get(&node) {
        None => Err(Refusal::NodeUnknown { node }),
        Some(Some(_)) => Ok(Outcome::KeysNoted { new: false }),
        Some(None) => {
            let mut row = row.as_ref().clone();
            row.nodes.insert(node, Some(context.now));
            state.erasures.insert(act, Arc::new(row));
            Ok(Outcome::KeysNoted { new: true })
        }
    }
}

impl State {
    /// Returns the erasure records, by the ID of the change that deleted the cluster.
    pub fn erasures(&self) -> impl Iterator<Item = (LogIndex, &Erasure)> {
        self.erasures.iter().map(|(act, row)| (*act, row.as_ref()))
    }

    /// Returns the erasures that a coordinator has not acknowledged.
    pub fn unacknowledged_erasures(
        &self,
        node: NodeId,
    ) -> impl Iterator<Item = (LogIndex, &Erasure)> {
        self.erasures().filter(move |(_, row)| row.nodes.get(&node) == Some(&None))
    }

    /// Returns whether a bucket object still exists, including one that is waiting to be deleted.
    pub fn has_object(&self, generation: LogIndex, bundle: &BundleId) -> bool {
        self.objects.contains_key(&(generation, *bundle))
            || self.bundles.get(bundle).is_some_and(|row| row.object == Some(generation))
    }

    /// Returns the coordinators that have not acknowledged the erasure. Removed coordinators are
    /// excluded, because they cannot respond.
    pub fn nodes_pending_erasure<'a>(
        &'a self,
        erasure: &'a Erasure,
    ) -> impl Iterator<Item = NodeId> + 'a {
        let silent = erasure.nodes.iter().filter(|(_, said)| said.is_none());
        silent.map(|(node, _)| *node).filter(|node| !self.was_removed(*node))
    }
}
