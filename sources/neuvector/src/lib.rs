//! NeuVector backup source and restore target. A backup holds each key of the configuration export,
//! and the store Secret that decrypts its fields. The `neuvector-format` crate implements the
//! export format.

mod api;
mod cluster;
mod config;
mod diff;
mod document;
mod export;
mod file;
pub mod finding_kinds;
mod import;
mod issues;
mod items;
mod key_checks;
mod rbac;
pub mod restore;
mod source;
mod source_kind;
mod validation;
mod watch;
mod webhooks;

pub use config::NeuVectorConfig;
pub use file::{FileError, SavedExport, read_api_key, read_password, read_secret};
pub use items::{is_key, is_key_named};
pub use rbac::rbac_objects;
pub use source_kind::KIND;
