//! The commands that `--help` lists under "Backup sources".

pub mod consul;
pub mod neuvector;
mod snapshot_args;
mod snapshot_summary;
pub mod source;
pub mod vault;
