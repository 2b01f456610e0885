//! Consul backup source and restore target. A backup contains a consistent-mode snapshot, the
//! gossip encryption keys (which snapshots omit) and the ACL bootstrap token.

pub(crate) mod auth_methods;
mod config;
mod document;
pub mod finding_kinds;
mod keys;
pub mod restore;
pub(crate) mod snapshot;
pub(crate) mod source;
mod validation;

pub use config::{ConsulConfig, KIND};
