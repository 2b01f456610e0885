//! The CLI commands, with one module per command group. Each module defines its arguments, calls
//! into the other crates and prints the result.

pub mod about;
pub mod agent;
pub mod backup;
pub mod backup_sources;
pub mod changes;
pub mod cluster;
pub(crate) mod completion_script;
pub mod control_plane;
pub mod explain;
pub mod find;
pub mod finding;
pub mod flags;
pub mod fleet_tasks;
pub mod key;
pub mod open;
pub mod policy;
pub mod restore;
pub mod status;
pub mod ui;
pub mod undo;
pub mod users;
pub mod volumes;
