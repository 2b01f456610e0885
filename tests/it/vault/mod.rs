//! Tests of Vault backup and restore.

mod access;
pub(crate) mod backup;
mod files;
mod items;
mod kubevault;
mod lost;
mod lost_three_nodes;
mod preview;
mod seal;
mod secrets;
mod slow;
mod snapshot_verification;
mod state;
