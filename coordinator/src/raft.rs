//! The Raft layer, and the coordinator's only module that uses openraft. Other modules use
//! [`RaftNode`] to propose, read and watch.

mod figures;
mod force;
mod forget;
mod history;
mod history_guard;
mod leadership;
mod membership;
mod network;
mod node;
mod passed_over;
mod replay;
mod snapshot_data;
mod state_machine;
mod staying;
mod successor;
mod wire;
mod writes;

pub(crate) use figures::LeaderFigures;
pub(crate) use force::entries_of_one;
pub(crate) use forget::Forgetting;
pub(crate) use membership::Membership;
pub(crate) use node::{Published, RaftNode, RaftStatus};
pub(crate) use replay::{Replayed, replay};
pub(crate) use snapshot_data::SnapshotData;
pub(crate) use state_machine::StateMachine;
pub(crate) use wire::VERSION as RAFT_MESSAGES_VERSION;

#[cfg(test)]
mod suite_tests;
