//! Queries on retention policies, holds, pending changes and key erasure.

mod erasure;
pub(crate) mod holds;
mod pending_changes;
mod policies;
