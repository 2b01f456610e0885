//! Tests for deleting backups and clusters, and for the rules and approvals that limit deletion.

pub(crate) mod erasure;
pub(crate) mod losses;
pub(crate) mod pending_changes;
pub(crate) mod policy_changes;
pub(crate) mod pruning;
mod rules;
pub(crate) mod safety;
