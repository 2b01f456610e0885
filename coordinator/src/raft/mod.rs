//! The Raft layer, and the coordinator's only module that uses openraft. Other modules use
//! [`RaftNode`] to propose, read and watch.

mod errors;
mod forced_recovery;
mod history;
mod history_guard;
mod node;
mod replay;
mod settings;
mod skipped_entries;
mod snapshot_data;
mod state_machine;
mod wire;

pub(crate) use forced_recovery::single_voter_entries;
pub(crate) use node::RaftNode;
pub(crate) use node::full_purge::LogPurgeTarget;
pub(crate) use node::membership::RaftMembershipView;
pub(crate) use node::propose::core_request;
pub(crate) use replay::{ReplayedState, replay};
pub(crate) use snapshot_data::SnapshotData;
pub(crate) use state_machine::StateMachine;
pub(crate) use wire::VERSION as RAFT_MESSAGES_VERSION;

#[cfg(test)]
mod suite_tests;
