//! Queries on the erasure of deleted clusters' keys.

use proto_types::{BundleId, LogIndex, NodeId};

use crate::model::Erasure;
use crate::state::State;

impl State {
    /// Returns the erasure records, by the ID of the change that deleted the cluster.
    pub fn erasures(&self) -> impl Iterator<Item = (LogIndex, &Erasure)> {
        self.erasures.iter().map(|(change_id, row)| (*change_id, row.as_ref()))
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
        let silent = erasure.nodes.iter().filter(|(_, acknowledged_at)| acknowledged_at.is_none());
        silent.map(|(node, _)| *node).filter(|node| !self.was_removed(*node))
    }
}
