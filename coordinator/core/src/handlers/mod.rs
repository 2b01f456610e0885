//! The command handlers, which contain all validation rules.
//!
//! A handler validates everything before it modifies the state, so that a rejected command changes
//! nothing (R3).

pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod bundles;
pub(crate) mod clusters;
pub(crate) mod commit;
pub(crate) mod context;
mod coverage;
pub(crate) mod findings;
pub(crate) mod fleet;
pub(crate) mod keys;
pub(crate) mod lineage;
mod losses;
pub(crate) mod members;
pub(crate) mod notifications;
mod pending_queue;
pub(crate) mod recovery;
pub(crate) mod retention;
pub(crate) mod sessions;
