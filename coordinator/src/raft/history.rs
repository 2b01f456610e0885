//! Summarizes a Raft log, so that two coordinators can check that they share one history. No I/O.
//!
//! Log IDs are not enough for this. Coordinators that return from old disk images reuse terms, so
//! equal IDs can name different entries, and the IDs of purged entries are gone.

use prost::Message;
use proto_types::BundleId;
use storage::raft::types::{Entry, EntryPayload, LogId, log_id};

/// Maximum number of milestones, of which each election adds two. Older differences are not
/// detected.
const MILESTONES_MAX: usize = 1024;

/// Identifies one log entry.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Milestone {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    leader: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    /// The start of the command's SHA-256. `None` for blank and membership entries.
    #[prost(fixed64, optional, tag = "4")]
    digest: Option<u64>,
}

impl Milestone {
    pub(super) fn of(entry: &Entry) -> Self {
        let digest = match &entry.payload {
            EntryPayload::Normal(command) => {
                let hash = BundleId::of(command.bytes());
                hash.as_bytes().first_chunk().copied().map(u64::from_le_bytes)
            }
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        };
        let LogId { leader_id, index } = entry.log_id;
        Self { term: leader_id.term, leader: leader_id.node_id, index, digest }
    }

    fn id(&self) -> LogId {
        log_id(self.term, self.leader, self.index)
    }
}

/// The milestones of a log: each blank or membership entry, and the command that follows it.
///
/// Every leader starts with a blank entry, and every command has a timestamp. A restart from a disk
/// image causes an election, so the milestones differ from there on.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct History {
    /// Complete from the first one up to `next_index`. Empty if nothing is known.
    #[prost(message, repeated, tag = "1")]
    milestones: Vec<Milestone>,
    /// The first entry that is not covered.
    #[prost(uint64, tag = "2")]
    next_index: u64,
}

impl History {
    pub(super) const fn next_index(&self) -> u64 {
        self.next_index
    }

    /// Makes `index` the next entry. Skipping entries discards all milestones.
    pub(super) fn seek(&mut self, index: u64) {
        let is_contiguous = index <= self.next_index;
        let kept = self.milestones.partition_point(|known| is_contiguous && known.index < index);
        self.milestones.truncate(kept);
        self.next_index = index;
    }

    /// Adds an entry.
    pub(super) fn push(&mut self, entry: &Entry) {
        let index = entry.log_id.index;
        self.seek(index);
        let is_first_command = self.milestones.last().is_some_and(|last| last.digest.is_none());
        if is_first_command || !matches!(entry.payload, EntryPayload::Normal(_)) {
            if self.milestones.len() >= MILESTONES_MAX {
                self.milestones.remove(0);
            }
            self.milestones.push(Milestone::of(entry));
        }
        self.next_index = index + 1;
    }

    /// Returns the first index at which both histories are known and differ.
    fn first_difference(&self, other: &Self) -> Option<u64> {
        let from = self.milestones.first()?.index.max(other.milestones.first()?.index);
        let missing_in = |one: &Self, two: &Self| {
            let mut compared = one.milestones.iter().filter(|known| known.index >= from);
            let is_missing = |known: &&Milestone| {
                let at = two.milestones.binary_search_by_key(&known.index, |it| it.index);
                !at.is_ok_and(|at| two.milestones[at] == **known)
            };
            compared.find(is_missing).map(|known| known.index)
        };
        missing_in(self, other).into_iter().chain(missing_in(other, self)).min()
    }
}

/// Describes a log up to one index.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct LogPrefix {
    #[prost(uint64, tag = "1")]
    pub(super) index: u64,
    /// The last index of the whole log.
    #[prost(uint64, tag = "2")]
    pub(super) last_index: u64,
    /// The history up to and including `index`.
    #[prost(message, required, tag = "3")]
    pub(super) history: History,
    /// The entry at `index`, unless it is purged.
    #[prost(message, optional, tag = "4")]
    pub(super) entry: Option<Milestone>,
}

/// The way in which a leader's log contradicts a follower's committed entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Conflict {
    /// The leader's log ends too early, at this index.
    EndsAt(u64),
    /// The logs differ at this index, and possibly before it.
    DiffersAt(u64),
}

impl LogPrefix {
    /// Compares a follower's log, which is committed up to `committed`, with the leader's.
    pub(super) fn conflict(&self, committed: LogId, leader: &Self) -> Option<Conflict> {
        if leader.last_index < committed.index {
            return Some(Conflict::EndsAt(leader.last_index));
        }
        let newest = leader.entry.as_ref().or(leader.history.milestones.last());
        let differs = newest.is_some_and(|known| known.id().leader_id != committed.leader_id)
            || self.entry.zip(leader.entry).is_some_and(|(ours, theirs)| ours != theirs);
        let first = self.history.first_difference(&leader.history);
        first.or(differs.then_some(committed.index)).map(Conflict::DiffersAt)
    }
}

/// Checks that an entry of the leader and `committed` can be in the same log, where IDs ascend with
/// the index.
pub(super) fn order_conflict(committed: LogId, entry: LogId) -> Option<Conflict> {
    let is_ordered = entry.cmp(&committed) == entry.index.cmp(&committed.index);
    (!is_ordered).then_some(Conflict::DiffersAt(committed.index))
}

#[cfg(test)]
#[path = "history_tests.rs"]
mod tests;
