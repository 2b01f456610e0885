//! Moves bundles between this node and agents, users and peers.

mod claim;
mod fan_out;
pub(super) mod read;
mod read_back;
pub(crate) mod receive;
mod upload;
