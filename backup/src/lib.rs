//! Reads, exports, compares and restores backups, and defines the traits that sources and restore
//! targets implement.
//!
//! This crate depends on the protocol and the encrypted bundle format, but never on coordinator
//! internals or on a specific kind of source (invariant L1).

pub mod diff;
pub mod encrypt;
pub mod export;
pub mod files;
pub mod history;
pub mod inspect;
pub mod items;
pub mod json;
pub mod keys;
pub mod label_selector;
pub mod opened;
pub mod patterns;
pub mod progress;
pub mod restore;
pub mod retry_log;
pub mod source;
pub mod store;
#[doc(hidden)]
pub mod testing;
pub mod text;
pub mod timeline;

pub use opened::{DecryptionKey, OpenedBackup};
pub use text::suggestions::closest_match;
