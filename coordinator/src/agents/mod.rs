//! Tracks the agents' heartbeats, and raises findings for silent or outdated agents.

pub(crate) mod active;
pub(crate) mod last_seen;
pub(crate) mod offline;
pub(crate) mod outdated;
pub(crate) mod silent;
