//! Handlers for disaster recovery: coordinator snapshots, and forced recovery after quorum loss.

pub(crate) mod forced_recovery;
pub(crate) mod snapshot_restore;
pub(crate) mod snapshots;
