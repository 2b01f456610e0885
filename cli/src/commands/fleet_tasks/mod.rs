//! The commands that `--help` lists under "Fleet tasks".

pub mod checklist;
pub mod drill;
pub mod pending;
pub mod report;
pub mod task;
