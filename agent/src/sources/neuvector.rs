//! NeuVector as a source and as a target: its export, key by key, with the store Secret that opens its fields. What is
//! in an export, the package `agent-neuvector` knows.

mod api;
mod cluster;
mod config;
mod file;
pub mod finding_kinds;
mod import;
mod items;
mod judge;
pub mod restore;
mod rights;
mod source;
mod take;
mod told;
mod troubles;
mod watch;

pub(crate) use config::KIND;
pub use config::NeuVectorConfig;
pub use file::{FileError, Saved, read_api_key, read_password, read_secret};
pub use items::is_key;
pub use rights::rights;
