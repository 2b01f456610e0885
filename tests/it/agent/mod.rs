//! Tests of the agent and its directory and command sources.

mod backup;
mod daemon;
pub(crate) mod fixture;
mod keys;
mod mass_loss;
mod memory;
mod restore;
mod sources;
mod split_upload;
mod tree;
mod unprivileged;
mod upload;
