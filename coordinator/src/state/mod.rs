//! The results of applying the Raft log on this node: the published state, its update feed, and the
//! files that are derived from it.

pub(crate) mod applied;
pub(crate) mod audit_store;
pub mod divergence;
pub(crate) mod generation;
pub(crate) mod inline_bundles;
pub(crate) mod node_status;
pub(crate) mod update_feed;
