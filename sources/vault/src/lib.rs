//! Vault backup source and restore target. A backup holds a snapshot from the leader, and the
//! unseal keys that were verified to decrypt it.
//!
//! The `api` module calls Vault, and `cluster` calls Kubernetes. AppBinding parsing, records,
//! diffs, restore decisions and result evaluation perform no I/O.
//!
//! The [`consul`] module has the Consul source and restore target.

mod api;
mod app_bindings;
mod binding;
mod cluster;
mod config;
pub mod consul;
pub mod finding_kinds;
mod forwarding;
mod issues;
mod key_file;
mod name_list;
mod rbac;
mod records;
pub mod restore;
mod seal;
mod server_file;
mod source;
mod validation;
mod variables;

pub use app_bindings::{AppBinding, app_bindings};
pub use binding::BindingName;
pub(crate) use binding::obstacle;
pub use config::{KIND, VaultConfig};
pub use forwarding::PortForwarding;
pub use key_file::{KeyFileError, read_keys};
pub use rbac::rbac_objects;
pub use records::{
    RestorableVersion, full_restore_guide, is_identity, is_undecrypted, last_version,
    version_to_restore,
};
pub use seal::SealAccess;
pub use server_file::source_of_snapshot;
pub use validation::verify_with_seal;
pub use variables::{VariableConflict, client_variable};
