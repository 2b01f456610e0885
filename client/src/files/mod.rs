//! Reads config and key files, and writes private files and directories.
#![doc(hidden)]

pub mod config;
pub mod keys;
pub mod private;
pub mod staging;
