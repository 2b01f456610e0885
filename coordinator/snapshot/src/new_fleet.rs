//! Reads from a coordinator snapshot the values needed to initialize a replacement fleet: the known
//! coordinators and users, and the first node IDs and backup numbers.
//!
//! An earlier fleet may have been restored from the same snapshot, used the numbers that follow the
//! snapshot's, and then been lost. To avoid reusing them, numbering skips ahead in proportion to
//! the snapshot's age.

use coordinator_core::{NodeState, PrincipalId, PrincipalRow, State, codec};
use proto_types::{LogTime, Sha256};

use super::RestorableSnapshot;

/// Node IDs advance by one per second of the snapshot's age, and backup numbers by one step per
/// minute.
const IDS_PER_STEP: u64 = 60;

impl RestorableSnapshot {
    /// Returns the `host:port` addresses of the coordinators in the state.
    pub fn addresses(&self) -> Vec<String> {
        let nodes = self.state.nodes().filter(|node| node.state == NodeState::Admitted);
        nodes.map(|node| node.address.clone()).collect()
    }

    /// Returns `true` if the state has an issued or revoked certificate for this user.
    pub fn knows_user(&self, name: &str) -> bool {
        self.state.principal(&PrincipalId::User(name.to_owned())).is_some()
    }

    /// Returns `true` if the user's certificate of this generation is valid after the snapshot is
    /// restored.
    pub fn accepts_user_certificate(&self, user: &str, generation: u32) -> bool {
        lets_in(self.state.principal(&PrincipalId::User(user.to_owned())), generation)
    }

    /// Returns the largest node ID in the snapshot.
    fn last_node(&self) -> u64 {
        let listed = self.meta.nodes.iter().copied();
        let known = self.state.nodes().map(|node| node.id.get());
        let holders = self.state.bundles().flat_map(|(_, row)| &row.holders);
        let holders = holders.map(|node| node.get());
        listed.chain(known).chain(holders).chain([self.meta.leader]).max().unwrap_or(0)
    }

    /// Returns the first node ID for a fleet that is initialized from this snapshot at `now`.
    pub fn first_node(&self, now: LogTime) -> u64 {
        let age_ms = now.as_millis().saturating_sub(self.meta.log_time_ms);
        self.last_node() + 1 + age_ms / 1000
    }

    /// Advances the backup numbers of the restored fleet. The offset is derived from its node IDs,
    /// so that a resumed restore gets the same result. Returns the new encoded state if it differs
    /// from the file's.
    pub fn renumber(&mut self, nodes: impl Iterator<Item = u64>) -> Option<Vec<u8>> {
        let steps = steps(self.last_node(), nodes);
        if steps == 0 {
            return None;
        }
        Some(self.encode_replacement(&self.state.with_later_backups(steps)))
    }

    /// Encodes a state to restore in place of the file's, and updates the recorded size and
    /// checksum.
    pub(super) fn encode_replacement(&mut self, state: &State) -> Vec<u8> {
        let mut bytes = Vec::new();
        codec::write_state(state, &mut bytes).expect("writing to memory cannot fail");
        self.state_bytes = bytes.len() as u64;
        self.state_sha256 = Sha256::digest(&bytes);
        bytes
    }
}

/// Mirrors the state machine's restore rule: the snapshot's record for the user name takes
/// precedence.
fn lets_in(theirs: Option<&PrincipalRow>, generation: u32) -> bool {
    theirs.is_none_or(|row| (row.least..=row.issued).contains(&generation))
}

/// Returns the number of steps to skip. It is 0 for manually assigned node IDs that directly follow
/// the snapshot's.
fn steps(last: u64, nodes: impl Iterator<Item = u64>) -> u64 {
    nodes.filter(|node| *node > last).min().map_or(0, |first| (first - last - 1) / IDS_PER_STEP)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_restore_rejects_replaced_or_revoked_certificates() {
        let row = |least, issued| PrincipalRow { least, issued, ..PrincipalRow::default() };
        for (theirs, generation, expected) in [
            (None, 0, true),
            (None, 1, true),
            (Some(row(0, 0)), 0, true),
            (Some(row(1, 1)), 1, true),
            // A replaced certificate, then revoked ones.
            (Some(row(2, 2)), 1, false),
            (Some(row(2, 1)), 1, false),
            (Some(row(2, 1)), 2, false),
        ] {
            assert_eq!(lets_in(theirs.as_ref(), generation), expected, "{theirs:?} {generation}");
        }
    }

    #[test]
    fn snapshot_restore_skips_one_step_per_elapsed_minute() {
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
