//! Tests of NeuVector backup and restore.

pub(crate) mod backup;
mod files;
mod lost;
mod replicas;
mod resources;
mod restore;
mod server_file;
pub(crate) mod store_secret;
mod undo;
