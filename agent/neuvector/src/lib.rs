//! Parses, validates, decrypts and compares NeuVector configuration exports, and builds reduced
//! exports for partial restores.
//!
//! This crate performs no I/O. `docs/formats.md` describes the format.

mod summary;
mod access;
pub mod endpoint;
mod export;
mod encrypted_field;
mod container;
mod error;
mod rule_ids;
mod compare;
mod order;
mod partial_restore;
pub mod rest;
mod store_secret;
mod sensor;
mod validation;
mod version;

pub use summary::{summarize_key, ordered_keys};
pub use access::{ApiKey, ApiKeyStatus, has_password};
pub use export::{Export, Header, VERSION_FILE};
pub use encrypted_field::{EncryptedField, FieldDecryptor, FieldEncryption, FieldDecryptError};
pub use error::{BYTES_MAX, NeuVectorFileError};
pub use compare::{NeuVectorFieldChange, KeyComparison, ExportPair, changes};
pub use partial_restore::{PartialRestore, PartialRestoreEntry, InclusionReason};
pub use store_secret::{KEY_BYTES, SECRET_NAME, StoreSecret};
pub use validation::{ExportStatus, ExportValidation};
pub use version::{ADVISORY, NeuVectorVersion};
