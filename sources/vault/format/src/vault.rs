//! Offline decryption of Vault's storage.
//!
//! The unseal keys combine into a key that decrypts the root key. The root key decrypts the
//! keyring, whose keys decrypt all other entries. `outline` provides the information that is
//! readable without keys, and `catalog` the decrypted contents.

mod barrier;
mod catalog;
mod changes;
mod keys;
mod kv;
mod mounts;
mod outline;
mod secret;
mod unseal;

pub use catalog::{DecryptedVault, VaultCatalog};
pub use changes::{FieldChange, changes, field_changes, is_same};
pub use keys::{UnsealKeyParseError, UnsealKeySet, UnsealKeyShare};
pub use mounts::VaultMount;
pub use outline::{VaultOutline, VaultSealConfig};
pub use secret::{KvSecret, KvSecretVersion, KvSettings, KvVersionState};
pub use unseal::VaultDecryptError;
