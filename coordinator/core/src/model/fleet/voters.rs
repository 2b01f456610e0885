//! Raft voter sets and quorum checks, including joint consensus, in which two sets must each have a
//! quorum.

use std::collections::BTreeSet;

use proto_types::NodeId;

/// Returns the quorum size for this number of voters.
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// One or more sets of voters, each of which must have a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Voters {
    sets: Vec<BTreeSet<NodeId>>,
}

impl Voters {
    /// Creates a configuration with one set.
    pub fn of(voters: BTreeSet<NodeId>) -> Self {
        Self { sets: vec![voters] }
    }

    /// Creates a joint configuration.
    pub fn joint(sets: impl IntoIterator<Item = BTreeSet<NodeId>>) -> Self {
        Self { sets: sets.into_iter().collect() }
    }

    /// Returns the configuration with one more set.
    pub fn and(&self, voters: &BTreeSet<NodeId>) -> Self {
        let mut sets = self.sets.clone();
        if !sets.contains(voters) {
            sets.push(voters.clone());
        }
        Self { sets }
    }

    /// Returns every node that votes in any of the sets.
    pub fn all(&self) -> BTreeSet<NodeId> {
        self.sets.iter().flatten().copied().collect()
    }

    /// Returns the only set, or `None` during joint consensus.
    pub fn single_set(&self) -> Option<&BTreeSet<NodeId>> {
        match &self.sets[..] {
            [one] => Some(one),
            _ => None,
        }
    }

    /// Returns whether `nodes` form a quorum of each set. Returns `false` if there are no sets.
    pub fn have_majority(&self, nodes: &BTreeSet<NodeId>) -> bool {
        !self.sets.is_empty() && self.quorum_shortfall(nodes).is_none()
    }

    /// For the first set in which `nodes` are not a quorum, returns the number present and the
    /// number required.
    pub(crate) fn quorum_shortfall(&self, nodes: &BTreeSet<NodeId>) -> Option<(usize, usize)> {
        self.sets
            .iter()
            .map(|set| (set.intersection(nodes).count(), majority(set.len())))
            .find(|(have, need)| have < need)
    }
}
