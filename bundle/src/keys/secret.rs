//! A 32-byte secret that is zeroized on drop, and HKDF key derivation from it. The type
//! deliberately implements neither `Clone` nor `Debug`, and has no comparison: callers compare
//! commitments instead.

use std::convert::Infallible;

use hkdf::Hkdf;
use hpke::rand_core::{TryCryptoRng, TryRng};
use proto_types::env::Random;
use sha2::Sha256;
use zeroize::Zeroizing;

/// 32 secret bytes. They are boxed so that moving the value leaves no copy on the stack.
pub(crate) struct Secret32(Box<Zeroizing<[u8; 32]>>);

impl Secret32 {
    /// Generates random bytes directly in the heap allocation.
    pub(crate) fn random(random: &dyn Random) -> Self {
        let mut secret = Self(Box::default());
        random.fill(&mut secret.0[..]);
        secret
    }

    pub(crate) fn duplicate(&self) -> Self {
        Self::from_slice(self.expose()).expect("a secret is 32 bytes")
    }

    /// Copies a slice. Returns `None` unless it has exactly 32 bytes.
    pub(crate) fn from_slice(bytes: &[u8]) -> Option<Self> {
        let mut secret = Self(Box::default());
        if bytes.len() != secret.0.len() {
            return None;
        }
        secret.0.copy_from_slice(bytes);
        Some(secret)
    }

    /// Returns the secret bytes.
    pub(crate) fn expose(&self) -> &[u8; 32] {
        &self.0
    }

    /// Runs HKDF-Extract, so that many keys can be expanded from the result.
    pub(crate) fn hkdf(&self) -> Hkdf<Sha256> {
        Hkdf::new(None, self.expose())
    }

    /// Derives a key with unsalted HKDF-SHA-256. `info` holds its purpose and context.
    pub(crate) fn derive(&self, info: &[&[u8]]) -> Self {
        expand(&self.hkdf(), info)
    }
}

/// HKDF-Expand to 32 bytes; the parts of `info` are concatenated.
pub(crate) fn expand(hkdf: &Hkdf<Sha256>, info: &[&[u8]]) -> Secret32 {
    let mut key = Secret32(Box::default());
    hkdf.expand_multi_info(info, &mut key.0[..]).expect("32 bytes are within HKDF's limit");
    key
}

/// Adapts the caller's randomness source to the `rand_core` traits.
pub(crate) struct RngAdapter<'a>(pub(crate) &'a dyn Random);

impl TryRng for RngAdapter<'_> {
    type Error = Infallible;
    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        let mut bytes = [0; 4];
        self.0.fill(&mut bytes);
        Ok(u32::from_le_bytes(bytes))
    }
    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(self.0.next_u64())
    }
    fn try_fill_bytes(&mut self, buffer: &mut [u8]) -> Result<(), Infallible> {
        self.0.fill(buffer);
        Ok(())
    }
}

impl TryCryptoRng for RngAdapter<'_> {}
