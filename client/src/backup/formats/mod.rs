//! Reads the backup files of applications without a server: Vault and Consul snapshots, and
//! NeuVector
//! exports.

pub mod archive;
pub mod backed_up_snapshot;
pub mod neuvector;
pub mod server_file;
pub(crate) mod unseal_keys;
pub mod vault;
