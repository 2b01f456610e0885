//! Stores the agent's keys and identity, and reports when a key is lost or replaced.

pub(crate) mod cluster_key;
pub mod identity_secret;
pub(crate) mod notices;
