//! What is in Vault's storage. Unseal keys combine to a key that opens the root key, which opens the keyring, whose
//! keys open every other entry. `outline` is what one sees without keys; `catalog` what one sees with them.

mod barrier;
mod catalog;
mod changes;
mod keys;
mod kv;
mod mounts;
pub(crate) mod outline;
mod secret;
mod unseal;

pub use catalog::{Catalog, Opened};
pub use changes::{FieldChange, changes, field_changes, is_same};
pub use keys::{Keys, KeysError, Share};
pub use mounts::Mount;
pub use outline::{Outline, Seal};
pub use secret::{Keeping, Secret, State, Version};
pub use unseal::OpenError;
