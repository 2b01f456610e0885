//! The interface through which the seal key of an auto-unsealed Vault decrypts a snapshot.

use proto_types::Code;
use zeroize::Zeroizing;

use super::barrier::SealWrappedValue;
use super::metadata::VaultSealConfig;

/// Access to the key of an auto-unseal seal, which may be in a remote service.
pub trait SealKey: Send + Sync {
    /// Decrypts a value that `seal` encrypted, or returns `None` if the value fails
    /// authentication. May block.
    fn decrypt(
        &self,
        seal: &VaultSealConfig,
        value: &SealWrappedValue,
    ) -> Result<Option<Zeroizing<Vec<u8>>>, SealError>;
}

/// A failure to use a seal key. The message never includes key material.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct SealError {
    /// The stable error code.
    pub code: Code,
    pub message: String,
    /// The suggested fix.
    pub remedy: &'static str,
}

impl SealError {
    pub fn new(code: Code, message: impl ToString, remedy: &'static str) -> Self {
        Self { code, message: message.to_string(), remedy }
    }
}
