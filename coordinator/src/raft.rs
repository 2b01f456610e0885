//! The Raft layer, and the coordinator's only module that uses openraft. Other modules use
//! [`RaftNode`] to propose, read and watch.

mod forced_recovery;
mod full_purge;
mod gc_lock;
mod history;
mod history_guard;
mod leadership;
mod membership;
mod network;
mod node;
mod replay;
mod skipped_entries;
mod snapshot_data;
mod state_machine;
mod stats;
mod successor;
mod wire;
mod write_batcher;

pub(crate) use forced_recovery::single_voter_entries;
pub(crate) use full_purge::LogPurgeTarget;
pub(crate) use membership::RaftMembershipView;
pub(crate) use node::{AppliedStateView, RaftNode, RaftStatus};
pub(crate) use replay::{ReplayedState, replay};
pub(crate) use snapshot_data::SnapshotData;
pub(crate) use state_machine::StateMachine;
pub(crate) use stats::LeaderStats;
pub(crate) use wire::VERSION as RAFT_MESSAGES_VERSION;

#[cfg(test)]
mod suite_tests;
