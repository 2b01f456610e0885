//! Handlers that delete backups and clusters, and the policies, holds and approvals that limit
//! deletion.

mod cluster_deletion;
pub(crate) mod erasure;
pub(crate) mod holds;
pub(crate) mod pending_changes;
pub(crate) mod policies;
pub(crate) mod pruning;
