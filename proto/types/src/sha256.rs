//! SHA-256 for stored and transmitted data: bundles, states, snapshots and the audit log.
//!
//! This uses ring, which TLS already requires and which is twice as fast as `sha2` on CPUs without
//! SHA instructions. Keys and the data that agents read are hashed with `sha2` instead, because it
//! zeroes its state. The only secrets hashed here are one-time tokens.

use ring::digest::{Context, SHA256};

/// An incremental SHA-256 hasher.
#[derive(Clone)]
pub struct Sha256(Context);

impl Sha256 {
    /// Creates an empty hasher.
    pub fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    /// Adds bytes to the hash.
    pub fn update(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.update(bytes.as_ref());
    }

    /// Returns the digest.
    pub fn finalize(self) -> [u8; 32] {
        let digest = self.0.finish();
        // A SHA-256 digest is always 32 bytes long.
        std::array::from_fn(|at| digest.as_ref()[at])
    }

    /// Returns the digest of `bytes`.
    pub fn digest(bytes: impl AsRef<[u8]>) -> [u8; 32] {
        Self::digest_parts(&[bytes.as_ref()])
    }

    /// Returns the digest of the concatenated parts.
    pub fn digest_parts(parts: &[&[u8]]) -> [u8; 32] {
        let mut hash = Self::new();
        parts.iter().for_each(|part| hash.update(part));
        hash.finalize()
    }
}

impl Default for Sha256 {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for Sha256 {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sha256").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// FIPS 180-2, appendix B.1 and B.2.
    #[test]
    fn sha256_matches_fips_test_vectors() {
        let hash = |bytes: &[u8]| hex::encode(Sha256::digest(bytes));
        assert_eq!(
            hash(b"abc"),
            "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
        );
        let long = b"abcdbcdecdefdefgefghfghighijhijkijkljklmklmnlmnomnopnopq";
        let expected = "248d6a61d20638b8e5c026930c3e6039a33ce45964ff2167f6ecedd419db06c1";
        assert_eq!(hash(long), expected);
        let mut parts = Sha256::new();
        long.chunks(5).for_each(|part| parts.update(part));
        assert_eq!(hex::encode(parts.clone().finalize()), expected);
        assert_eq!(hex::encode(Sha256::digest_parts(&[&long[..9], &long[9..]])), expected);
    }
}
