//! Reads, exports, compares and restores backups, and defines the traits that sources and restore
//! targets implement.
//!
//! This crate depends on the protocol and the encrypted bundle format, but never on coordinator
//! internals or on a specific kind of source (invariant L1).

pub mod access;
pub mod diff;
pub mod document;
pub mod drill;
pub mod encrypt;
pub mod escape;
pub mod export;
pub mod external_keys;
pub mod files;
pub mod findings;
pub mod git_ignore;
pub mod history;
pub mod inspect;
pub mod json_checksum;
pub mod label_selector;
pub mod opened;
pub mod patterns;
pub mod personal_access;
pub mod pin_store;
pub mod point_store;
pub mod progress;
pub mod records;
pub mod restore;
pub mod retry_log;
pub mod rewrap;
mod safety_marker;
pub mod secret_objects;
pub mod source;
pub mod source_finding_kinds;
pub mod state_files;
mod store_error;
pub mod stored_text;
mod suggestions;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use opened::{DecryptionKey, OpenedPoint};
pub use suggestions::closest_match;
