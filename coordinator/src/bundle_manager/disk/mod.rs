//! Monitors this node's disk: free space, storage failures, damaged Raft snapshots and ledger
//! flushes.

mod damaged_snapshots;
pub(crate) mod errors;
mod forecast;
mod ledger_flush;
pub(crate) mod space;
