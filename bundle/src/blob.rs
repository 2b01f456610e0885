//! Encrypts, decrypts and identifies blobs, the pieces in which backed-up objects and files are
//! stored. Encryption needs no file, so several threads can each run a [`BlobEncryptor`] while one
//! thread appends the results.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use proto_types::env::Random;
use proto_types::{
    BundleFormat, ClusterId, DekId, FleetId, ParseIdError, SUITE_AES256GCM_HKDF_SHA256,
};
use zeroize::Zeroizing;

use crate::dictionary::{self, Dictionary, DictionaryRef};
use crate::encoding::{self, Decoder, Encoder, Encoding};
use crate::keyring::Keyring;
use crate::record::{self, PREFIX_BYTES};
use crate::{OpenError, SealError};

const AAD_DOMAIN: &[u8] = b"strongroom blob v1";
const KEY_INFO: &[u8] = b"strongroom blob key v1";
const DICTIONARY_AAD_DOMAIN: &[u8] = b"strongroom dictionary v1";
const DICTIONARY_KEY_INFO: &[u8] = b"strongroom dictionary key v1";

/// The type of an encrypted record. It is part of the associated data, so one type cannot be
/// substituted for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordKind {
    /// A piece of an item, in a config bundle.
    Item = 1,
    /// A secret, in a key bundle.
    Secret = 2,
    /// The keyring, in a key bundle.
    Keyring = 3,
    /// A piece of a manifest.
    Manifest = 4,
}

impl RecordKind {
    pub(crate) const fn to_byte(self) -> u8 {
        self as u8
    }
}

/// HMAC-SHA-256 of a blob's plaintext under the cluster's blob ID secret. Equal plaintexts in one
/// cluster have equal IDs, and an ID reveals nothing without the secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlobId([u8; 32]);

impl BlobId {
    /// Length in bytes.
    pub const LEN: usize = 32;

    /// Wraps raw bytes.
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }
    /// Returns the raw bytes.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Display for BlobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for BlobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BlobId({self})")
    }
}

impl FromStr for BlobId {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut bytes = [0; 32];
        hex::decode_to_slice(text, &mut bytes).map_err(|_| ParseIdError {
            text: text.to_owned(),
            what: "blob ID",
            expected: "64 hexadecimal digits",
        })?;
        Ok(Self(bytes))
    }
}

/// The location of a blob in its config bundle, and the information needed to decrypt it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct BlobRef {
    /// ID of the blob.
    pub id: BlobId,
    /// The DEK that encrypts the blob.
    pub dek: DekId,
    /// Offset of the record from the start of the file, in bytes.
    pub offset: u64,
    /// Length of the ciphertext and tag in bytes.
    pub sealed_len: u32,
    /// Length of the plaintext in bytes.
    pub plain_len: u32,
}

impl BlobRef {
    /// Returns the length of the whole record.
    pub const fn record_len(&self) -> u64 {
        PREFIX_BYTES as u64 + self.sealed_len as u64
    }
    /// Returns the byte range of the record in the file.
    pub const fn record_range(&self) -> Range<u64> {
        self.offset..self.offset.saturating_add(self.record_len())
    }
}

/// A plaintext and its ID. The ID is expensive to compute, and determines whether the blob must be
/// encrypted at all. Created by [`Keyring::identify`].
pub struct PlainBlob<'a> {
    pub(crate) id: BlobId,
    pub(crate) plaintext: &'a [u8],
}

impl PlainBlob<'_> {
    /// Returns the blob's ID.
    pub const fn id(&self) -> BlobId {
        self.id
    }
}

/// An encrypted blob that has not been added to a bundle yet.
pub struct EncryptedBlob {
    /// A bundle format that supports the blob's encoding. It may be newer than necessary.
    pub(crate) format: BundleFormat,
    pub(crate) id: BlobId,
    pub(crate) dek: DekId,
    pub(crate) plain_len: u32,
    pub(crate) record: Vec<u8>,
}

impl EncryptedBlob {
    /// Returns the blob's ID.
    pub const fn id(&self) -> BlobId {
        self.id
    }
    /// Returns the record's bytes as they will be stored in the bundle.
    pub fn record(&self) -> &[u8] {
        &self.record
    }
    pub(crate) fn reference(&self, offset: u64) -> BlobRef {
        let sealed_len = u32::try_from(self.record.len() - PREFIX_BYTES).expect("bounded by seal");
        BlobRef { id: self.id, dek: self.dek, offset, sealed_len, plain_len: self.plain_len }
    }
}

/// Encrypted blobs that are appended to a bundle together, with the dictionary that they share.
pub struct EncryptedGroup {
    pub(crate) dictionary: Option<Vec<u8>>,
    blobs: Vec<EncryptedBlob>,
}

impl EncryptedGroup {
    /// Returns the blobs in the order in which they are stored.
    pub fn blobs(&self) -> &[EncryptedBlob] {
        &self.blobs
    }
}

impl From<Vec<EncryptedBlob>> for EncryptedGroup {
    fn from(blobs: Vec<EncryptedBlob>) -> Self {
        Self { dictionary: None, blobs }
    }
}

/// Encrypts blobs with a keyring's current DEK. Use one per thread, because it reuses its
/// compression context.
pub struct BlobEncryptor<'k> {
    format: BundleFormat,
    keyring: &'k Keyring,
    encoder: Encoder,
    fleet: FleetId,
    cluster: ClusterId,
}

impl<'k> BlobEncryptor<'k> {
    /// Creates an encryptor for one cluster and bundle format.
    pub fn new(
        format: BundleFormat,
        keyring: &'k Keyring,
        fleet: FleetId,
        cluster: ClusterId,
    ) -> Self {
        Self { format, keyring, encoder: Encoder::new(format), fleet, cluster }
    }

    /// Encrypts a blob that was identified by the same keyring.
    ///
    /// # Errors
    /// Returns [`SealError::BlobTooLarge`] if the blob exceeds [`crate::MAX_BLOB_BYTES`].
    pub fn encrypt(
        &mut self,
        blob: &PlainBlob<'_>,
        encoding: Encoding,
        random: &dyn Random,
    ) -> Result<EncryptedBlob, SealError> {
        let dek = self.keyring.current();
        let key = dek.expand(&[KEY_INFO, blob.id.as_bytes()]);
        let aad = item_aad(self.fleet, self.cluster, dek.id, blob.id);
        let record =
            record::encrypt(&mut self.encoder, &key, &aad, blob.plaintext, encoding, random)?;
        let plain_len = u32::try_from(blob.plaintext.len()).expect("bounded by seal");
        Ok(EncryptedBlob { format: self.format, id: blob.id, dek: dek.id, plain_len, record })
    }

    /// Compresses and encrypts blobs that are not secret. They share a dictionary if the format
    /// allows it and they have enough text in common.
    ///
    /// # Errors
    /// Same as [`BlobEncryptor::encrypt`].
    pub fn encrypt_similar(
        &mut self,
        blobs: &[PlainBlob<'_>],
        random: &dyn Random,
    ) -> Result<EncryptedGroup, SealError> {
        if let Some(group) = self.encrypt_with_dictionary(blobs, random)? {
            return Ok(group);
        }
        let encrypted = blobs.iter().map(|blob| self.encrypt(blob, Encoding::Compress, random));
        Ok(encrypted.collect::<Result<Vec<_>, _>>()?.into())
    }

    fn encrypt_with_dictionary(
        &mut self,
        blobs: &[PlainBlob<'_>],
        random: &dyn Random,
    ) -> Result<Option<EncryptedGroup>, SealError> {
        let plaintexts: Vec<&[u8]> = blobs.iter().map(|blob| blob.plaintext).collect();
        if self.format < BundleFormat::V4
            || plaintexts.iter().any(|it| it.len() > crate::MAX_BLOB_BYTES)
        {
            return Ok(None);
        }
        let Some(content) = dictionary::build(&plaintexts) else { return Ok(None) };
        let dek = self.keyring.current();
        let key = dek.expand(&[DICTIONARY_KEY_INFO]);
        let aad = dictionary_aad(self.fleet, self.cluster, dek.id);
        let encrypted =
            record::encrypt(&mut self.encoder, &key, &aad, &content, Encoding::Compress, random)?;
        let Some(encoded) = dictionary::encode(&content, encrypted.len(), &plaintexts) else {
            return Ok(None);
        };
        let mut group = EncryptedGroup { dictionary: Some(encrypted), blobs: Vec::new() };
        for (&PlainBlob { id, plaintext }, encoded) in blobs.iter().zip(encoded) {
            let key = dek.expand(&[KEY_INFO, id.as_bytes()]);
            let aad = item_aad(self.fleet, self.cluster, dek.id, id);
            let append = |record: &mut Vec<u8>| record.extend_from_slice(&encoded);
            let record = record::encrypt_encoded(&key, &aad, encoded.len(), append, random)?;
            let plain_len = u32::try_from(plaintext.len()).expect("checked above");
            group.blobs.push(EncryptedBlob {
                format: self.format,
                id,
                dek: dek.id,
                plain_len,
                record,
            });
        }
        Ok(Some(group))
    }
}

/// Decrypts blobs from config bundles. Use one per thread, because it reuses its decompression
/// context.
pub struct BlobOpener<'k> {
    keyring: &'k Keyring,
    decoder: Decoder,
    fleet: FleetId,
    cluster: ClusterId,
}

impl<'k> BlobOpener<'k> {
    /// Creates an opener for one cluster.
    pub fn new(keyring: &'k Keyring, fleet: FleetId, cluster: ClusterId) -> Self {
        Self { keyring, decoder: Decoder::new(), fleet, cluster }
    }

    /// Decrypts a blob from the bytes at [`BlobRef::record_range`]. Recomputes the ID of the
    /// plaintext to verify that it is the original content.
    ///
    /// # Errors
    /// Returns [`OpenError::UnknownDek`] if the keyring lacks the key, [`OpenError::Blob`] if the
    /// bytes are not this blob of this cluster, and [`OpenError::NewerBlob`] if a newer version
    /// wrote it. After [`OpenError::NeedsDictionary`], call [`BlobOpener::open_dictionary`] and then
    /// [`BlobOpener::open_with`].
    pub fn open(&mut self, record: &[u8], blob: &BlobRef) -> Result<Zeroizing<Vec<u8>>, OpenError> {
        self.open_with(record, blob, None)
    }

    /// Decrypts one of the copies of a dictionary.
    pub fn open_dictionary(
        &mut self,
        record: &[u8],
        location: &DictionaryRef,
    ) -> Result<Dictionary, OpenError> {
        let dek = self.keyring.dek(&location.dek).ok_or(OpenError::UnknownDek(location.dek))?;
        let key = dek.expand(&[DICTIONARY_KEY_INFO]);
        let aad = dictionary_aad(self.fleet, self.cluster, dek.id);
        let content =
            record::open(&mut self.decoder, &key, &aad, record, dictionary::MAX_BYTES).ok();
        content
            .and_then(|content| Dictionary::new(location.clone(), &content))
            .ok_or(OpenError::Dictionary)
    }

    /// Like [`BlobOpener::open`], with a dictionary from the blob's bundle.
    pub fn open_with(
        &mut self,
        record: &[u8],
        blob: &BlobRef,
        loaded: Option<&mut Dictionary>,
    ) -> Result<Zeroizing<Vec<u8>>, OpenError> {
        self.open_record(record, blob, loaded).map(|(plain, _)| plain)
    }

    /// Returns a blob's plaintext, and a bundle format that supports its encoding.
    fn open_record(
        &mut self,
        record: &[u8],
        blob: &BlobRef,
        loaded: Option<&mut Dictionary>,
    ) -> Result<(Zeroizing<Vec<u8>>, BundleFormat), OpenError> {
        let dek = self.keyring.dek(&blob.dek).ok_or(OpenError::UnknownDek(blob.dek))?;
        let damaged = || OpenError::Blob(blob.id);
        let limit = usize::try_from(blob.plain_len).map_err(|_| damaged())?;
        if record.len() as u64 != blob.record_len() || limit > crate::MAX_BLOB_BYTES {
            return Err(damaged());
        }
        let key = dek.expand(&[KEY_INFO, blob.id.as_bytes()]);
        let aad = item_aad(self.fleet, self.cluster, dek.id, blob.id);
        let encoded = record::decrypt(&key, &aad, record).ok_or_else(damaged)?;
        let plain = match (dictionary::parse(&encoded, blob), loaded) {
            (Some((needed, frame)), Some(loaded)) if loaded.location == needed => {
                loaded.decompress(frame, limit)
            }
            (Some((needed, _)), _) => return Err(OpenError::NeedsDictionary(needed.into())),
            (None, _) if encoding::is_newer(&encoded) => return Err(OpenError::NewerBlob(blob.id)),
            (None, _) => self.decoder.decode(&encoded, limit),
        };
        let plain = plain.ok_or_else(damaged)?;
        let is_it = plain.len() == limit && self.keyring.blob_id(&plain) == blob.id;
        is_it.then_some((plain, encoding::format_of(&encoded))).ok_or_else(damaged)
    }

    /// Verifies that a record decrypts, and returns it for appending to another config bundle of
    /// the cluster. Repacking does not re-encrypt anything.
    ///
    /// # Errors
    /// Same as [`BlobOpener::open`].
    pub fn repack(&mut self, record: Vec<u8>, blob: &BlobRef) -> Result<EncryptedBlob, OpenError> {
        let (_, format) = self.open_record(&record, blob, None)?;
        Ok(EncryptedBlob { format, id: blob.id, dek: blob.dek, plain_len: blob.plain_len, record })
    }
}

/// Returns the associated data of a dictionary. It does not identify the dictionary, because the
/// blob ID check detects a wrong one.
fn dictionary_aad(fleet: FleetId, cluster: ClusterId, dek: DekId) -> Vec<u8> {
    let suite = SUITE_AES256GCM_HKDF_SHA256.to_le_bytes();
    record::associated_data(&[
        DICTIONARY_AAD_DOMAIN,
        &suite,
        fleet.as_bytes(),
        cluster.as_bytes(),
        dek.as_bytes(),
    ])
}

/// Returns the associated data of an item's blob (invariant K2). It does not identify a backup,
/// because backups share blobs.
fn item_aad(fleet: FleetId, cluster: ClusterId, dek: DekId, id: BlobId) -> Vec<u8> {
    record::associated_data(&[
        AAD_DOMAIN,
        &SUITE_AES256GCM_HKDF_SHA256.to_le_bytes(),
        fleet.as_bytes(),
        cluster.as_bytes(),
        dek.as_bytes(),
        &[RecordKind::Item.to_byte()],
        id.as_bytes(),
    ])
}

#[cfg(test)]
#[path = "blob_tests.rs"]
mod tests;
