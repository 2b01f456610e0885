//! The commands that `--help` lists under "Fleet tasks".

pub mod drill;
pub mod pending;
pub mod report;
pub mod task;
