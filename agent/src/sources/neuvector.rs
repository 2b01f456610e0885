//! NeuVector backup source and restore target. A backup holds each key of the configuration export,
//! and the store Secret that decrypts its fields. The `agent-neuvector` crate implements the export
//! format.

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
