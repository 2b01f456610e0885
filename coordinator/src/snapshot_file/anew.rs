//! What a fleet that is founded anew from a snapshot asks of it: who knew its coordinators and operators, and
//! which numbers to begin with. Whatever was restored from the same snapshot before, and was lost again,
//! gave out those that follow the snapshot's: so they begin the later, the more time lies between the
//! snapshot and the founding.

use coordinator_core::{NodeState, PartyId, PartyRow, State, codec};
use proto_types::{LogTime, Sha256};

use super::Usable;

/// Ids of coordinators are one for each second, steps of points one for each minute.
const IDS_PER_STEP: u64 = 60;

impl Usable {
    /// `host:port` of the coordinators that the state names.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        let nodes = self.state.nodes().filter(|node| node.state == NodeState::Admitted);
        nodes.map(|node| node.address.clone()).collect()
    }

    /// Whether certificates of an operator of this name were recorded or revoked.
    #[must_use]
    pub fn knows_operator(&self, name: &str) -> bool {
        self.state.party(&PartyId::Operator(name.to_owned())).is_some()
    }

    /// Whether an operator's certificate of this generation counts once the snapshot is restored.
    #[must_use]
    pub fn lets_in(&self, operator: &str, generation: u32) -> bool {
        lets_in(self.state.party(&PartyId::Operator(operator.to_owned())), generation)
    }

    /// The largest node id that it knows of.
    fn last_node(&self) -> u64 {
        let listed = self.meta.nodes.iter().copied();
        let known = self.state.nodes().map(|node| node.id.get());
        let holders = self.state.bundles().flat_map(|(_, row)| &row.holders);
        let holders = holders.map(|node| node.get());
        listed.chain(known).chain(holders).chain([self.meta.leader]).max().unwrap_or(0)
    }

    /// The id of the first coordinator of a fleet that is founded from it at this moment.
    #[must_use]
    pub fn first_node(&self, now: LogTime) -> u64 {
        let age_ms = now.as_millis().saturating_sub(self.meta.log_time_ms);
        self.last_node() + 1 + age_ms / 1000
    }

    /// Has points of the restored fleet begin by the ids of its coordinators, so that a restore that is gone
    /// on with comes to the same. Gives the state's bytes, where they are not those in the file.
    pub fn renumber(&mut self, nodes: impl Iterator<Item = u64>) -> Option<Vec<u8>> {
        let steps = steps(self.last_node(), nodes);
        if steps == 0 {
            return None;
        }
        Some(self.encode_instead(&self.state.with_later_points(steps)))
    }

    /// Encodes a state that is restored instead of the one in the file.
    pub(super) fn encode_instead(&mut self, state: &State) -> Vec<u8> {
        let mut bytes = Vec::new();
        codec::write_state(state, &mut bytes).expect("writing to memory cannot fail");
        self.state_bytes = bytes.len() as u64;
        self.state_sha256 = Sha256::digest(&bytes);
        bytes
    }
}

/// By the rule of `coordinator_core::restore`: what the snapshot says of the name is taken over.
fn lets_in(theirs: Option<&PartyRow>, generation: u32) -> bool {
    theirs.is_none_or(|row| (row.least..=row.issued).contains(&generation))
}

/// Ids that were given by hand follow the snapshot's at once.
fn steps(last: u64, nodes: impl Iterator<Item = u64>) -> u64 {
    nodes.filter(|node| *node > last).min().map_or(0, |first| (first - last - 1) / IDS_PER_STEP)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_restore_is_for_admins_whom_it_does_not_make_void() {
        let row = |least, issued| PartyRow { least, issued, ..PartyRow::default() };
        for (theirs, generation, expected) in [
            (None, 0, true),
            (None, 1, true),
            (Some(row(0, 0)), 0, true),
            (Some(row(1, 1)), 1, true),
            // Replaced, and revoked.
            (Some(row(2, 2)), 1, false),
            (Some(row(2, 1)), 1, false),
            (Some(row(2, 1)), 2, false),
        ] {
            assert_eq!(lets_in(theirs.as_ref(), generation), expected, "{theirs:?} {generation}");
        }
    }

    #[test]
    fn snapshot_restore_numbers_points_later_by_the_minutes_since_the_snapshot() {
        for (nodes, expected) in [
            (&[][..], 0),
            (&[1, 2, 3], 0),
            (&[4, 5, 6], 0),
            (&[63, 64], 0),
            (&[64, 65], 1),
            (&[3 + 1 + 86_400, 3 + 2 + 86_400], 1440),
        ] {
            assert_eq!(steps(3, nodes.iter().copied()), expected, "{nodes:?}");
        }
    }
}
