//! The CLI commands, with one module per command group. Each module defines its arguments, calls
//! into the other crates and prints the result.

pub mod about;
pub mod access;
pub mod agent;
mod archive;
pub mod audit;
pub mod backup;
pub mod bucket_args;
pub mod changes;
pub mod cluster;
mod confirm_time;
pub mod consul;
pub mod coordinator;
pub mod drill;
pub mod explain;
pub mod finding;
pub mod fleet;
pub mod item_args;
pub mod key;
pub mod key_args;
pub mod login;
pub mod neuvector;
pub mod node;
pub mod operator;
pub mod pending;
pub mod policy;
pub mod report;
pub mod restore;
pub mod snapshot;
pub mod source;
pub mod status;
pub mod task;
pub mod ui;
pub mod undo;
pub mod vault;
