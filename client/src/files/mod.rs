//! Reads config and key files, and writes private files and directories.
#![doc(hidden)]

pub mod age_file;
pub mod config;
pub mod identities;
pub mod keys;
pub mod private;
pub mod recipients;
pub mod share_request;
pub mod staging;
