//! Decrypts Vault's two AES-256-GCM formats: values wrapped by the seal, and entries encrypted by
//! the barrier.

use std::collections::BTreeMap;

use aes_gcm::aead::AeadInOut;
use aes_gcm::{Aes256Gcm, KeyInit, Nonce, Tag};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;
use serde::Deserialize;
use zeroize::Zeroizing;

pub(super) type VaultPlaintext = Zeroizing<Vec<u8>>;

/// Decrypts a concatenation of nonce, ciphertext and tag.
fn open(cipher: &Aes256Gcm, associated: &[u8], sealed: &[u8]) -> Option<VaultPlaintext> {
    let (nonce, rest) = sealed.split_first_chunk::<12>()?;
    let (text, tag) = rest.split_last_chunk::<16>()?;
    let mut plain = Zeroizing::new(text.to_vec());
    let (nonce, tag) = (Nonce::from(*nonce), Tag::from(*tag));
    cipher.decrypt_inout_detached(&nonce, associated, (&mut plain[..]).into(), &tag).ok()?;
    Some(plain)
}

/// A value encrypted by Vault's seal.
#[derive(Message)]
pub struct SealWrappedValue {
    #[prost(bytes = "vec", tag = "1")]
    sealed: Vec<u8>,
    /// Empty if the nonce precedes the ciphertext.
    #[prost(bytes = "vec", tag = "2")]
    nonce: Vec<u8>,
    #[prost(message, optional, tag = "5")]
    key: Option<KeyInfo>,
}

#[derive(Message)]
struct KeyInfo {
    #[prost(string, tag = "3")]
    id: String,
    #[prost(bytes = "vec", tag = "5")]
    wrapped_data_key: Vec<u8>,
}

impl SealWrappedValue {
    /// Returns the ID that the seal recorded for its key.
    pub fn key_id(&self) -> Option<&str> {
        self.key.as_ref().map(|key| key.id.as_str()).filter(|id| !id.is_empty())
    }

    /// Returns whether the key service encrypted a data key, rather than the value itself.
    pub fn is_envelope(&self) -> bool {
        self.key.as_ref().is_some_and(|key| !key.wrapped_data_key.is_empty())
    }

    /// Returns the bytes that the key service encrypted: the data key or the value.
    pub fn kms_ciphertext(&self) -> &[u8] {
        let key = self.key.as_ref().filter(|_| self.is_envelope());
        key.map_or(&self.sealed, |key| &key.wrapped_data_key)
    }

    /// Decrypts the value with a data key, a static seal key or the combined unseal key.
    pub fn decrypt_with(&self, key: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        open(&Aes256Gcm::new_from_slice(key).ok()?, &[], &[&self.nonce[..], &self.sealed].concat())
    }

    /// Decodes a wrapped value and decrypts it with `key`.
    pub(super) fn open(bytes: &[u8], key: &[u8]) -> Option<VaultPlaintext> {
        Self::decode(bytes).ok()?.decrypt_with(key)
    }
}

/// The barrier's keys, by term.
pub(super) struct Barrier(BTreeMap<u32, Aes256Gcm>);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Keyring<'t> {
    #[serde(borrow)]
    keys: Vec<KeyringTerm<'t>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KeyringTerm<'t> {
    term: u32,
    value: &'t str,
}

pub(super) fn from_base64(text: &str) -> Option<VaultPlaintext> {
    BASE64_STANDARD.decode(text).ok().map(Zeroizing::new)
}

/// Splits an entry into its term, associated data and encrypted payload.
fn split_entry<'e>(key: &'e str, value: &'e [u8]) -> Option<(u32, &'e [u8], &'e [u8])> {
    let ([a, b, c, d, version], sealed) = value.split_first_chunk()?;
    let associated = match version {
        1 => &[],
        2 => key.as_bytes(),
        _ => return None,
    };
    Some((u32::from_be_bytes([*a, *b, *c, *d]), associated, sealed))
}

impl Barrier {
    /// Decrypts the keyring that is stored at `key`.
    pub(super) fn of(key: &str, keyring: &[u8], root_key: &[u8]) -> Option<Self> {
        let (_, associated, sealed) = split_entry(key, keyring)?;
        let text = open(&Aes256Gcm::new_from_slice(root_key).ok()?, associated, sealed)?;
        let Keyring { keys } = serde_json::from_slice(&text).ok()?;
        let cipher = |KeyringTerm { term, value }| {
            Some((term, Aes256Gcm::new_from_slice(&from_base64(value)?).ok()?))
        };
        keys.into_iter().map(cipher).collect::<Option<_>>().map(Self)
    }

    pub(super) fn terms(&self) -> Vec<u32> {
        self.0.keys().copied().collect()
    }

    /// Returns whether the entry's header names a term of this keyring.
    pub(super) fn has_key_for(&self, key: &str, value: &[u8]) -> bool {
        split_entry(key, value).is_some_and(|(term, ..)| self.0.contains_key(&term))
    }

    pub(super) fn open(&self, key: &str, value: &[u8]) -> Option<VaultPlaintext> {
        let (term, associated, sealed) = split_entry(key, value)?;
        open(self.0.get(&term)?, associated, sealed)
    }
}
