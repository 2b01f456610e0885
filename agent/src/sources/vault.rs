//! Vault as a source and as a target: a snapshot of its leader together with the unseal keys that were proved to open
//! it. `binding`, `records`, `told`, `restore/decide` and `restore/verdict` are pure; `api` talks to Vault, `cluster` to Kubernetes.

mod api;
mod binding;
mod cluster;
mod config;
pub mod finding_kinds;
mod key_file;
mod records;
pub mod restore;
mod rights;
mod source;
mod take;
mod told;
mod troubles;

pub use binding::BindingName;
pub(crate) use binding::obstacle;
pub(crate) use config::KIND;
pub use config::VaultConfig;
pub use key_file::{KeyFileError, read_keys};
pub use records::{Restorable, version_to_restore};
pub use rights::rights;
