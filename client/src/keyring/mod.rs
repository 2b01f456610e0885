//! The keys with which a user decrypts backups, and the access log that grants them.
#![doc(hidden)]

pub(crate) mod access_catalog;
pub(crate) mod access_log;
mod personal_key;
pub mod recovery;
pub(crate) mod recovery_chain;
