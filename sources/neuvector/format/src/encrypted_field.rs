//! Finds and decrypts the encrypted fields in NeuVector configuration values.

use std::collections::{BTreeSet, HashMap};
use std::num::NonZero;

use aes::Aes128;
use aes::cipher::KeyIvInit;
use aes_gcm::Aes256Gcm;
use aes_gcm::aead::{Aead, KeyInit, Payload};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use crate::export::parsed;
use crate::{Export, StoreSecret, endpoint};

const ROUNDS: u32 = 600_000;
/// The mock controller's salts start with these bytes. In a debug build, they take one round.
const MOCK_SALT_PREFIX: &[u8] = b"counterpart:";
const TAG_BYTES: usize = 16;
const BLOCK_BYTES: usize = 16;

/// Derives a key with PBKDF2-HMAC-SHA256. Takes about 100 ms.
pub(crate) fn derive_pbkdf2_key(password: &[u8], salt: &[u8]) -> Zeroizing<[u8; 32]> {
    let mut key = Zeroizing::new([0; 32]);
    let is_of_mock = cfg!(debug_assertions) && salt.starts_with(MOCK_SALT_PREFIX);
    let rounds = if is_of_mock { 1 } else { ROUNDS };
    pbkdf2::pbkdf2_hmac::<Sha256>(password, salt, rounds, &mut *key);
    key
}

/// Returns the names of an endpoint's encrypted fields. Fields encrypted with the hard-coded key
/// can be recognized only by name.
fn encrypted_field_names(endpoint: &str) -> &'static [&'static str] {
    match endpoint {
        "server" => &["bind_password", "x509_cert", "signing_cert", "signing_key", "client_secret"],
        "system" => {
            &["password", "accountID", "apikey", "providerId", "personal_access_token", "id"]
        }
        "registry" => &[
            "password",
            "auth_token",
            "gitlab_private_token",
            "access_key_id",
            "secret_access_key",
            "json_key",
        ],
        "federation" => &["secret", "ca_cert", "client_key", "client_cert"],
        "cloud" => &["accid", "acckey"],
        _ => &[],
    }
}

/// A ciphertext in the format `a-NUMBER-SALT-NONCE-BYTES`, used since 5.4.7.
struct FieldCiphertext {
    number: u32,
    salt: [u8; 16],
    nonce: [u8; 12],
    bytes: Vec<u8>,
}

impl FieldCiphertext {
    fn parse(text: &str) -> Option<Self> {
        let parts: Vec<&str> = text.strip_prefix("a-")?.splitn(4, '-').collect();
        let [number, salt, nonce, bytes] = parts[..] else { return None };
        Some(Self {
            number: number.parse().ok()?,
            salt: hex::decode(salt).ok()?.try_into().ok()?,
            nonce: hex::decode(nonce).ok()?.try_into().ok()?,
            bytes: hex::decode(bytes).ok().filter(|bytes| bytes.len() >= TAG_BYTES)?,
        })
    }
}

/// The key with which a field is encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldEncryption {
    /// The store Secret key with this number.
    Key(u32),
    /// The hard-coded key of all versions up to 5.4.6.
    Fixed,
    /// The field should be encrypted but has neither format.
    Unknown,
}

/// An error from decrypting a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FieldDecryptError {
    #[error("NeuVector's encryption key {0} is not available")]
    KeyMissing(u32),
    /// The key with this number is a different one, or the field was modified.
    #[error("NeuVector's encryption key {0} does not decrypt this field")]
    WrongKey(u32),
    /// A controller that could not decrypt the field encrypted it again.
    #[error(
        "this field is encrypted twice, because NeuVector saved it while using a different \
         encryption key (store Secret)"
    )]
    Wrapped,
    /// The vendor's builds use a different hard-coded key than the public source.
    #[error(
        "this field is encrypted with a key that is hard-coded in the vendor's NeuVector builds, \
         and strongroom does not have that key"
    )]
    OtherBuild,
    /// See [`FieldEncryption::Unknown`].
    #[error("this field is damaged or not encrypted, although NeuVector normally encrypts it")]
    Malformed,
}

/// An encrypted field of a configuration value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncryptedField {
    /// Configuration key of the value.
    pub key: String,
    /// JSON pointer to the field within the value.
    pub pointer: String,
    pub encryption: FieldEncryption,
    text: String,
}

impl EncryptedField {
    /// Returns the encrypted fields of one value.
    pub fn within(key: &str, value: &str) -> Vec<Self> {
        let (names, mut found) = (encrypted_field_names(endpoint::split(key).0), Vec::new());
        if names.is_empty() && !value.contains("\"a-") {
            return found;
        }
        let value = parsed(value);
        let mut left = vec![(String::new(), &value)];
        while let Some((pointer, value)) = left.pop() {
            match value {
                Value::Object(fields) => left.extend(fields.iter().rev().map(|(name, value)| {
                    (format!("{pointer}/{}", name.replace('~', "~0").replace('/', "~1")), value)
                })),
                Value::Array(all) => left.extend(
                    all.iter().enumerate().rev().map(|(at, one)| (format!("{pointer}/{at}"), one)),
                ),
                Value::String(text) if !text.is_empty() => {
                    let is_named = match pointer.rsplit('/').next().unwrap_or_default() {
                        "id" => pointer == "/ibmsa_onboard_data/id",
                        name => names.contains(&name),
                    };
                    let encryption = match FieldCiphertext::parse(text) {
                        Some(parts) => FieldEncryption::Key(parts.number),
                        None if !is_named => continue,
                        None if decrypt_with_fixed_key(text).is_some() => FieldEncryption::Fixed,
                        None => FieldEncryption::Unknown,
                    };
                    found.push(Self {
                        key: key.to_owned(),
                        pointer,
                        encryption,
                        text: text.clone(),
                    });
                }
                _ => {}
            }
        }
        found
    }

    /// Returns all encrypted fields of an export.
    pub fn all(export: &Export) -> Vec<Self> {
        export.pairs.iter().flat_map(|(key, value)| Self::within(key, value)).collect()
    }
}

/// Decrypts with AES-128-CFB and an all-zero key. There is no authentication, so the only sign of
/// success is that the result is text.
fn decrypt_with_fixed_key(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let bytes = BASE64_STANDARD.decode(text).ok().filter(|bytes| bytes.len() > BLOCK_BYTES)?;
    let (start, rest) = bytes.split_at(BLOCK_BYTES);
    let mut plain = Zeroizing::new(rest.to_vec());
    let cipher = cfb_mode::Decryptor::<Aes128>::new_from_slices(&[0; BLOCK_BYTES], start).ok()?;
    cipher.decrypt(&mut plain);
    Some(plain)
}

/// The hash of a store Secret key, and a field's salt.
type KdfInput = ([u8; 32], [u8; 16]);

/// Decrypts fields with the keys of any number of store Secrets. Each field has its own derived
/// key, which is expensive to compute and therefore cached.
#[derive(Default)]
pub struct FieldDecryptor {
    seeds: Vec<(u32, Zeroizing<[u8; 32]>)>,
    derived: HashMap<KdfInput, Zeroizing<[u8; 32]>>,
}

impl FieldDecryptor {
    /// Creates a decryptor with the keys of `secrets`.
    pub fn of<'s>(secrets: impl IntoIterator<Item = &'s StoreSecret>) -> Self {
        let mut opener = Self::default();
        opener.use_only(secrets);
        opener
    }

    /// Replaces the keys with those of `secrets`.
    pub fn use_only<'s>(&mut self, secrets: impl IntoIterator<Item = &'s StoreSecret>) {
        self.seeds.clear();
        for (number, key) in secrets.into_iter().flat_map(StoreSecret::keys) {
            let seed = (number, Zeroizing::new(Sha256::digest(key).into()));
            if !self.seeds.contains(&seed) {
                self.seeds.push(seed);
            }
        }
    }

    /// Returns whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.seeds.is_empty()
    }

    fn sources(&self, parts: &FieldCiphertext) -> Vec<KdfInput> {
        let seeds = self.seeds.iter().filter(|(number, _)| *number == parts.number);
        seeds.map(|(_, seed)| (**seed, parts.salt)).collect()
    }

    /// Derives the keys for `fields` on all CPUs, and evicts all other cached keys.
    pub fn prepare(&mut self, fields: &[EncryptedField]) {
        let parts = fields.iter().filter_map(|field| FieldCiphertext::parse(&field.text));
        let wanted: BTreeSet<KdfInput> = parts.flat_map(|parts| self.sources(&parts)).collect();
        self.derived.retain(|source, _| wanted.contains(source));
        let new: Vec<KdfInput> =
            wanted.into_iter().filter(|source| !self.derived.contains_key(source)).collect();
        let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
        let derive = |some: &[KdfInput]| -> Vec<_> {
            some.iter().map(|source| (*source, derive_pbkdf2_key(&source.0, &source.1))).collect()
        };
        std::thread::scope(|scope| {
            let batches = new.chunks(new.len().div_ceil(threads).max(1));
            let running: Vec<_> = batches.map(|some| scope.spawn(move || derive(some))).collect();
            // Any missing keys are derived on demand.
            self.derived.extend(running.into_iter().filter_map(|one| one.join().ok()).flatten());
        });
    }

    /// Decrypts a field.
    pub fn open(&mut self, field: &EncryptedField) -> Result<Zeroizing<String>, FieldDecryptError> {
        let plain = match FieldCiphertext::parse(&field.text) {
            Some(parts) => self.open_parts(&parts)?,
            None => decrypt_with_fixed_key(&field.text).ok_or(FieldDecryptError::Malformed)?,
        };
        let is_text =
            |text: &&str| text.chars().all(|c| !c.is_control() || c.is_ascii_whitespace());
        if field.encryption == FieldEncryption::Fixed
            && std::str::from_utf8(&plain).ok().filter(is_text).is_none()
        {
            return Err(FieldDecryptError::OtherBuild);
        }
        let text = Zeroizing::new(String::from_utf8_lossy(&plain).into_owned());
        if FieldCiphertext::parse(&text).is_some() {
            Err(FieldDecryptError::Wrapped)
        } else {
            Ok(text)
        }
    }

    fn open_parts(
        &mut self,
        parts: &FieldCiphertext,
    ) -> Result<Zeroizing<Vec<u8>>, FieldDecryptError> {
        let (sources, aad) = (self.sources(parts), [&parts.salt[..], &parts.nonce].concat());
        for source in &sources {
            let key = self
                .derived
                .entry(*source)
                .or_insert_with(|| derive_pbkdf2_key(&source.0, &source.1));
            let payload = Payload { msg: &parts.bytes, aad: &aad };
            if let Ok(plain) = Aes256Gcm::new((&**key).into()).decrypt(&parts.nonce.into(), payload)
            {
                return Ok(plain.into());
            }
        }
        Err(if sources.is_empty() {
            FieldDecryptError::KeyMissing
        } else {
            FieldDecryptError::WrongKey
        }(parts.number))
    }

    /// Returns the value with its fields decrypted, and the fields that could not be decrypted.
    pub fn decrypt_value(
        &mut self,
        key: &str,
        value: &str,
    ) -> (Value, Vec<(EncryptedField, FieldDecryptError)>) {
        let (mut opened, mut undecrypted) = (parsed(value), Vec::new());
        for field in EncryptedField::within(key, value) {
            match (self.open(&field), opened.pointer_mut(&field.pointer)) {
                (Ok(text), Some(place)) => *place = text.as_str().into(),
                (Ok(_), None) => {}
                (Err(reason), _) => undecrypted.push((field, reason)),
            }
        }
        (opened, undecrypted)
    }
}
