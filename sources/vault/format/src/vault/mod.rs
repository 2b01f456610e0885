//! Offline decryption of Vault's storage.
//!
//! The unseal keys combine into a key that decrypts the root key. The root key decrypts the
//! keyring, whose keys decrypt all other entries. `outline` provides the information that is
//! readable without keys, and `catalog` the decrypted contents.

mod barrier;
mod catalog;
mod changes;
mod config_item;
mod damage;
mod identity;
mod inventory;
mod keys;
mod kv;
mod metadata;
mod mounts;
mod namespaces;
mod policy;
mod roles;
mod seal_key;
mod secret;
mod tokens;
mod unseal;

pub use barrier::SealWrappedValue;
pub use catalog::{DecryptedVault, VaultCatalog};
pub use changes::{FieldChange, changes, field_changes, is_same};
pub use config_item::{
    ConfigFields, ConfigItem, ConfigItemKind, LIST_MATCHING_RELEASE, config_changes, is_unset,
    omitted_value,
};
pub use damage::DamagedEntry;
pub use identity::{GroupMembership, IdentityGraph, VaultIdentity};
pub use inventory::{
    InventoryChange, InventoryItem, RestoreEffect, RevivedCredential, VaultInventory,
};
pub use keys::{UnsealKeyParseError, UnsealKeySet, UnsealKeyShare};
pub use metadata::{VaultOutline, VaultSealConfig};
pub use mounts::VaultMount;
pub use policy::normalize_policy;
pub use roles::normalize_role;
pub use seal_key::{SealError, SealKey};
pub use secret::{KvSecret, KvSecretVersion, KvSettings, KvVersionState};
pub use tokens::VaultTokens;
pub use unseal::VaultDecryptError;
