//! Consul as a source and as a target: a snapshot in consistent mode, with the gossip keys that it lacks and the token
//! that may do everything.

mod config;
pub mod finding_kinds;
mod keys;
pub mod restore;
mod source;
pub(crate) mod take;

pub use config::ConsulConfig;
pub(crate) use config::KIND;
