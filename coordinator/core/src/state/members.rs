//! Queries on coordinators, voter changes, forced recoveries and join tokens.

use std::collections::BTreeSet;

use proto_types::{Epoch, NodeId};

use super::State;
use crate::model::{
    BundleRow, ForcedRecoveryRow, JoinToken, NodeRow, NodeState, VoterChangeRow, Voters,
};

impl State {
    /// Returns all nodes that were ever admitted or removed, ordered by ID. An initial member is
    /// included only after a command has affected it.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeRow> {
        self.nodes.values().map(AsRef::as_ref)
    }

    /// Returns whether a node was removed from the fleet.
    ///
    /// After a forced recovery, this includes every ID that the lost quorum may have assigned
    /// without this node's knowledge.
    pub fn was_removed(&self, node: NodeId) -> bool {
        match self.nodes.get(&node) {
            Some(row) => row.state == NodeState::Removed,
            None => node < self.ids_from(),
        }
    }

    /// Returns whether the fleet has relied on this node's disk, so that losing the disk loses
    /// acknowledged data. `is_first` indicates that the node is known to be an initial member.
    pub fn has_acknowledged_data(&self, node: NodeId, voters: &Voters, is_first: bool) -> bool {
        // An added node votes only after it has the log. Initial members vote from the start, and
        // get a row when their address changes, possibly before they have ever run.
        let has_row = self.nodes.get(&node).is_some_and(|row| row.state == NodeState::Admitted);
        (has_row && !is_first && voters.all().contains(&node))
            || self.bundles().any(|(_, row)| row.holders.contains(&node))
    }

    /// Returns the voter change in progress.
    pub fn change(&self) -> Option<&VoterChangeRow> {
        self.change.as_deref()
    }

    /// Counts the bundles that are not on a quorum of `voters`, and so block a voter change. Lost
    /// bundles and bundles in the bucket are excluded.
    pub fn not_durable_on(&self, voters: &BTreeSet<NodeId>) -> u64 {
        let voters = Voters::of(voters.clone());
        let is_waited_for = |row: &BundleRow| {
            row.object.is_none() && !row.has_no_copy() && !voters.have_majority(&row.holders)
        };
        self.bundles().filter(|(_, row)| is_waited_for(row)).count() as u64
    }

    /// Returns the voters of which a quorum must store a bundle for it to be durable: Raft's voters
    /// and, once a change is locked, also the new voters.
    pub fn durable_on(&self, voters: &Voters) -> Voters {
        match &self.change {
            Some(change) if change.sealed => voters.and(&change.voters),
            Some(_) | None => voters.clone(),
        }
    }

    /// Returns the fleet's forced recoveries, oldest first.
    pub fn recoveries(&self) -> impl DoubleEndedIterator<Item = &ForcedRecoveryRow> {
        self.recoveries.values().map(AsRef::as_ref)
    }

    /// Returns the number of forced recoveries. If two nodes each consider the other removed, the
    /// one with the higher count is authoritative.
    pub fn recovery_count(&self) -> u64 {
        self.recoveries.len() as u64
    }

    /// Returns the lowest node ID that may be assigned. A lower ID without a row may have been
    /// assigned by a lost quorum.
    pub(crate) fn ids_from(&self) -> NodeId {
        self.recoveries().next_back().map_or(NodeId::new(0), |recovery| recovery.ids_from)
    }

    /// Returns the lowest epoch that may be issued.
    pub(crate) fn epochs_from(&self) -> Epoch {
        self.recoveries().next_back().map_or(Epoch::new(0), |recovery| recovery.epochs_from)
    }

    /// Returns all stored join tokens by the SHA-256 hash of their secret, including used and
    /// expired ones.
    pub fn join_tokens(&self) -> impl Iterator<Item = (&[u8; 32], &JoinToken)> {
        self.join_tokens.iter().map(|(hash, token)| (hash, token.as_ref()))
    }
}
