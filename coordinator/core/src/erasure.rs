//! What became of the keys of a cluster that was deleted: which coordinators had them, and which of
//! those have said that nothing of them is left on their disks, in files or in the log. Stays when the
//! cluster is gone, so that an operator can show it.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto_types::{BundleId, BundleKind, ClusterId, Level, LogIndex, LogTime, NodeId};

use crate::apply::Context;
use crate::delayed::DelayedRow;
use crate::limits::ERASURES_MAX;
use crate::outcome::Outcome;
use crate::refusal::Refusal;
use crate::rows::NodeState;
use crate::state::State;

/// Fleets below it delete clusters without an account of their keys.
const ACCOUNTED: Level = Level::new(3);

/// See [`crate::KeysCommand::AcknowledgeErasure`]. Said again it answers the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcknowledgeErasure {
    /// The act that deleted the cluster.
    pub act: LogIndex,
    /// The coordinator that has nothing left.
    pub node: NodeId,
}

/// The keys of a deleted cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Erasure {
    /// Whose they were.
    pub cluster: ClusterId,
    /// What people called it.
    pub name: String,
    /// When it was registered: nothing of before can hold its keys.
    pub registered: LogTime,
    /// The admin who asked for it.
    pub requested_by: String,
    /// The admin who approved it.
    pub approved_by: String,
    /// When the cluster was deleted.
    pub erased: LogTime,
    /// The log entry that did it: no key of the cluster is in any entry after it.
    pub index: LogIndex,
    /// The coordinators of then, and when each said that nothing is left on it.
    pub nodes: BTreeMap<NodeId, Option<LogTime>>,
    /// Its key bundles and wraps that were in a bucket, with the generation of each object.
    pub objects: Vec<(LogIndex, BundleId)>,
}

/// Begins the account of a cluster that is deleted by this entry, before it is gone.
pub(crate) fn begin(
    state: &mut State,
    context: &Context<'_>,
    act: LogIndex,
    row: &DelayedRow,
    cluster: &ClusterId,
) {
    if state.level < ACCOUNTED {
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
        // The oldest account that is complete, else the oldest: the audit log has them all.
        let done = state.erasures.iter().find(|(_, row)| row.nodes.values().all(Option::is_some));
        let oldest = done.or_else(|| state.erasures.iter().next()).map(|(act, _)| *act);
        oldest.and_then(|act| state.erasures.remove(&act));
    }
    state.erasures.insert(act, Arc::new(erasure));
}

/// A coordinator has nothing left.
pub(crate) fn acknowledge(
    state: &mut State,
    context: &Context<'_>,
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
    /// Keys of deleted clusters, by the number of the act that did it.
    pub fn erasures(&self) -> impl Iterator<Item = (LogIndex, &Erasure)> {
        self.erasures.iter().map(|(act, row)| (*act, row.as_ref()))
    }

    /// Erasures that a coordinator has not acknowledged.
    pub fn erasures_owed(&self, node: NodeId) -> impl Iterator<Item = (LogIndex, &Erasure)> {
        self.erasures().filter(move |(_, row)| row.nodes.get(&node) == Some(&None))
    }

    /// Whether an object of the bucket is still there, or on its way out.
    #[must_use]
    pub fn has_object(&self, generation: LogIndex, bundle: &BundleId) -> bool {
        self.objects.contains_key(&(generation, *bundle))
            || self.bundles.get(bundle).is_some_and(|row| row.object == Some(generation))
    }

    /// Coordinators that have not said that the keys are gone, those left out that were removed
    /// from the fleet meanwhile: from them nothing is to be heard.
    pub fn silent_on<'a>(&'a self, erasure: &'a Erasure) -> impl Iterator<Item = NodeId> + 'a {
        let silent = erasure.nodes.iter().filter(|(_, said)| said.is_none());
        silent.map(|(node, _)| *node).filter(|node| !self.was_removed(*node))
    }
}
