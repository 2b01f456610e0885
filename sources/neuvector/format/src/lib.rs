//! Parses, validates, decrypts and compares NeuVector configuration exports, and builds reduced
//! exports for partial restores.
//!
//! This crate performs no I/O. `docs/formats.md` describes the format.

mod access;
mod compare;
mod container;
mod encrypted_field;
pub mod endpoint;
mod error;
mod export;
mod import_effects;
mod order;
mod partial_restore;
mod public_fields;
mod resource_policy;
pub mod rest;
mod rule_ids;
mod sensor;
mod store_secret;
mod summary;
mod validation;
mod version;
mod volatile;

pub use access::{ApiKey, ApiKeyStatus, has_password};
pub use compare::{
    ExportPair, KeyComparison, NeuVectorFieldChange, OF_RESOURCE, changes, configured_value,
};
pub use encrypted_field::{EncryptedField, FieldDecryptError, FieldDecryptor, FieldEncryption};
pub use error::{BYTES_MAX, NeuVectorFileError};
pub use export::{Export, Header, VERSION_FILE};
pub use import_effects::ImportSideEffect;
pub use partial_restore::{InclusionReason, PartialRestore, PartialRestoreEntry};
pub use public_fields::is_public_field;
pub use resource_policy::ResourcePolicyDifference;
pub use store_secret::{KEY_BYTES, SECRET_NAME, StoreSecret};
pub use summary::{ordered_keys, summarize_key};
pub use validation::{ExportStatus, ExportValidation};
pub use version::{ADVISORY, NeuVectorVersion};
pub use volatile::is_volatile_key;
