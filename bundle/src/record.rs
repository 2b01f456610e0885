//! AES-256-GCM records in a bundle body: their layout, encryption and decryption, and the framing
//! of associated data. The caller chooses the key and the associated data.
//!
//! `record = sealed_len:u32 nonce[12] ciphertext tag[16]`, where `sealed_len` is the length of the
//! ciphertext and tag.

use aes_gcm::aead::AeadInOut;
use aes_gcm::{Aes256Gcm, KeyInit, Nonce, Tag};
use proto_types::env::Random;
use zeroize::Zeroizing;

use crate::SealError;
use crate::encoding::{self, Decoder, Encoder, Encoding, MAX_EXPANSION};
use crate::keys::secret::Secret32;

/// Maximum plaintext size of one blob.
pub const MAX_BLOB_BYTES: usize = 16 << 20;

/// Number of bytes in a record before its ciphertext.
pub(crate) const PREFIX_BYTES: usize = 4 + NONCE_BYTES;
pub(crate) const NONCE_BYTES: usize = 12;
pub(crate) const TAG_BYTES: usize = 16;
/// Minimum length of the ciphertext and tag, when the plaintext is only the encoding byte.
pub(crate) const MIN_ENCRYPTED_BYTES: u32 = 1 + TAG_BYTES as u32;
/// Maximum length of the ciphertext and tag.
pub(crate) const MAX_ENCRYPTED_BYTES: u32 = (MAX_BLOB_BYTES + MAX_EXPANSION + TAG_BYTES) as u32;

/// Builds associated data. Each field has a `u32` length prefix, so different lists never have the
/// same encoding.
pub(crate) fn associated_data(fields: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::with_capacity(fields.iter().map(|field| 4 + field.len()).sum());
    for field in fields {
        let len = u32::try_from(field.len()).expect("fields are short");
        out.extend_from_slice(&len.to_le_bytes());
        out.extend_from_slice(field);
    }
    out
}

/// Encrypts one plaintext into a record. Generates the nonce itself, so callers cannot supply one.
pub(crate) fn encrypt(
    encoder: &mut Encoder,
    key: &Secret32,
    aad: &[u8],
    plaintext: &[u8],
    encoding: Encoding,
    random: &dyn Random,
) -> Result<Vec<u8>, SealError> {
    if plaintext.len() > MAX_BLOB_BYTES {
        return Err(SealError::BlobTooLarge { found: plaintext.len(), limit: MAX_BLOB_BYTES });
    }
    let room = encoder.max_encoded_len(plaintext.len(), encoding);
    encrypt_encoded(key, aad, room, |record| encoder.append(plaintext, encoding, record), random)
}

/// Encrypts the encoded plaintext that `encode` appends, which has at most `room` bytes.
pub(crate) fn encrypt_encoded(
    key: &Secret32,
    aad: &[u8],
    room: usize,
    encode: impl FnOnce(&mut Vec<u8>),
    random: &dyn Random,
) -> Result<Vec<u8>, SealError> {
    let mut nonce = [0; NONCE_BYTES];
    random.fill(&mut nonce);
    // Allocate the full size up front. Growing the buffer for the tag would copy the record and
    // double the allocation.
    let mut record = Vec::with_capacity(PREFIX_BYTES + room + TAG_BYTES);
    record.extend_from_slice(&[0; 4]);
    record.extend_from_slice(&nonce);
    encode(&mut record);
    // Encrypt in place, so that no other buffer holds the compressed plaintext.
    let tag = cipher(key)
        .encrypt_inout_detached(&Nonce::from(nonce), aad, (&mut record[PREFIX_BYTES..]).into())
        .map_err(|_| SealError::Cipher)?;
    record.extend_from_slice(&tag);
    let sealed_len = u32::try_from(record.len() - PREFIX_BYTES).expect("bounded above");
    record[..4].copy_from_slice(&sealed_len.to_le_bytes());
    Ok(record)
}

/// The reason why a record could not be decrypted.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RecordOpenError {
    /// It is not authentic, or is longer than expected.
    Damaged,
    /// It is authentic, but uses an encoding from a newer version.
    Newer,
}

impl RecordOpenError {
    /// Converts this to the error for a record of a manifest or key bundle.
    pub(crate) const fn into_open_error(
        self,
        kind: proto_types::BundleKind,
        index: u32,
    ) -> crate::OpenError {
        match self {
            Self::Damaged => crate::OpenError::Sealed { kind, index },
            Self::Newer => crate::OpenError::NewerRecord { kind, index },
        }
    }
}

/// Decrypts one record. Fails unless it is authentic and its plaintext has at most `limit` bytes.
pub(crate) fn open(
    decoder: &mut Decoder,
    key: &Secret32,
    aad: &[u8],
    record: &[u8],
    limit: usize,
) -> Result<Zeroizing<Vec<u8>>, RecordOpenError> {
    let encoded = decrypt(key, aad, record).ok_or(RecordOpenError::Damaged)?;
    let reason = if encoding::is_newer(&encoded) {
        RecordOpenError::Newer
    } else {
        RecordOpenError::Damaged
    };
    decoder.decode(&encoded, limit).ok_or(reason)
}

/// Returns the encoded plaintext of an authentic record.
pub(crate) fn decrypt(key: &Secret32, aad: &[u8], record: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let (len, rest) = record.split_first_chunk::<4>()?;
    let (nonce, encrypted) = rest.split_first_chunk::<NONCE_BYTES>()?;
    let (ciphertext, tag) = encrypted.split_last_chunk::<TAG_BYTES>()?;
    if usize::try_from(u32::from_le_bytes(*len)) != Ok(encrypted.len()) {
        return None;
    }
    let mut encoded = Zeroizing::new(ciphertext.to_vec());
    cipher(key)
        .decrypt_inout_detached(
            &Nonce::from(*nonce),
            aad,
            encoded.as_mut_slice().into(),
            &Tag::from(*tag),
        )
        .ok()?;
    Some(encoded)
}

pub(crate) fn cipher(key: &Secret32) -> Aes256Gcm {
    Aes256Gcm::new(key.expose().into())
}

#[cfg(test)]
mod tests {
    use proto_types::BundleFormat;
    use proto_types::env::SystemRandom;

    use super::*;

    #[test]
    fn records_are_written_without_reallocation() {
        let key = Secret32::from_slice(&[1; 32]).unwrap();
        let mut encoder = Encoder::new(BundleFormat::V2);
        // Incompressible data needs the most space.
        let mut random = vec![0; 3000];
        SystemRandom.fill(&mut random);
        for (encoding, encoded) in [(Encoding::Secret, 4096), (Encoding::Compress, 3000)] {
            let encrypted =
                encrypt(&mut encoder, &key, b"", &random, encoding, &SystemRandom).unwrap();
            assert_eq!(encrypted.len(), PREFIX_BYTES + 1 + encoded + TAG_BYTES);
            assert_eq!(encrypted.capacity(), encrypted.len(), "{encoding:?}");
        }
        // A packed secret needs less space, and never more.
        let secret = format!(r#"{{"data":{{"key":"{}"}}}}"#, "QUJD".repeat(1300));
        let mut encoder = Encoder::new(BundleFormat::V3);
        let encoding = Encoding::Secret;
        let encrypted =
            encrypt(&mut encoder, &key, b"", secret.as_bytes(), encoding, &SystemRandom).unwrap();
        let around = PREFIX_BYTES + 1 + TAG_BYTES;
        assert_eq!((encrypted.len(), encrypted.capacity()), (around + 4096, around + 8192));
    }

    #[test]
    fn records_from_newer_versions_are_not_reported_damaged() {
        let key = Secret32::from_slice(&[1; 32]).unwrap();
        let mut encoder = Encoder::new(BundleFormat::V3);
        let mut encrypted =
            encrypt(&mut encoder, &key, b"", b"x", Encoding::Compress, &SystemRandom).unwrap();
        let mut decoder = Decoder::new();
        assert_eq!(
            open(&mut decoder, &key, b"", &encrypted, 0).unwrap_err(),
            RecordOpenError::Damaged
        );
        let nonce: [u8; NONCE_BYTES] = encrypted[4..PREFIX_BYTES].try_into().unwrap();
        let mut newer = [7, b'x'];
        let tag = cipher(&key)
            .encrypt_inout_detached(&Nonce::from(nonce), b"", newer.as_mut_slice().into())
            .unwrap();
        encrypted.truncate(PREFIX_BYTES);
        encrypted.extend(newer);
        encrypted.extend_from_slice(&tag);
        assert_eq!(
            open(&mut decoder, &key, b"", &encrypted, 1).unwrap_err(),
            RecordOpenError::Newer
        );
        let of_manifest =
            RecordOpenError::Newer.into_open_error(proto_types::BundleKind::Manifest, 0);
        assert_eq!(of_manifest.code(), proto_types::Code::UnsupportedVersion);
        encrypted[PREFIX_BYTES] ^= 1;
        assert_eq!(
            open(&mut decoder, &key, b"", &encrypted, 1).unwrap_err(),
            RecordOpenError::Damaged
        );
    }
}
