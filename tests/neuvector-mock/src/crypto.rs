//! Encrypts stored fields and computes salted hashes for the fake NeuVector controller.

use std::collections::BTreeMap;
use std::sync::Mutex;

use aes::Aes128;
use aes::cipher::KeyIvInit;
use aes_gcm::aead::{Aead, Payload};
use aes_gcm::{Aes256Gcm, KeyInit};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use sha2::{Digest, Sha256, Sha512};

use crate::options::Keys;

/// Space-separated names of the fields that are stored encrypted.
const ENCRYPTED_FIELDS: &str = "bind_password x509_cert signing_cert signing_key client_secret password \
    accountID apikey providerId personal_access_token auth_token gitlab_private_token \
    access_key_id secret_access_key json_key secret ca_cert client_key client_cert";

/// The start of every salt that the mock generates. In debug builds of the mock and of strongroom,
/// it selects one round of key derivation instead of 600,000. The fixtures and real exports have real
/// salts.
const SALT_PREFIX: &[u8] = b"counterpart:";

/// Encrypts and decrypts fields as a specific controller version does.
pub(crate) struct FieldCipher {
    pub(crate) keys: Keys,
    /// Whether this version predates the store Secret.
    pub(crate) legacy: bool,
}

impl FieldCipher {
    pub(crate) fn encrypt(&self, text: &str) -> String {
        if self.legacy {
            let (iv, mut bytes) = (random::<16>(), text.as_bytes().to_vec());
            cfb_mode::Encryptor::<Aes128>::new(&[0; 16].into(), &iv.into()).encrypt(&mut bytes);
            return STANDARD.encode([&iv[..], &bytes].concat());
        }
        let (number, key) = self.keys.last_key_value().expect("a current key");
        let (salt, nonce) = (new_salt(), random::<12>());
        let payload = Payload { msg: text.as_bytes(), aad: &[&salt[..], &nonce].concat() };
        let encrypted = cipher(key, &salt).encrypt(&nonce.into(), payload).expect("a short text");
        format!(
            "a-{number}-{}-{}-{}",
            hex::encode(&salt),
            hex::encode(nonce),
            hex::encode(encrypted)
        )
    }

    pub(crate) fn open(&self, field: &str) -> Option<String> {
        let bytes = match field.split('-').collect::<Vec<_>>()[..] {
            [old] => {
                let mut all = STANDARD.decode(old).ok()?;
                let (iv, bytes) = all.split_first_chunk_mut::<16>()?;
                cfb_mode::Decryptor::<Aes128>::new(&[0; 16].into(), &(*iv).into()).decrypt(bytes);
                bytes.to_vec()
            }
            ["a", number, salt, nonce, encrypted] if !self.legacy => {
                let key = self.keys.get(&number.parse().ok()?)?;
                let (salt, encrypted) = (hex::decode(salt).ok()?, hex::decode(encrypted).ok()?);
                let nonce: [u8; 12] = hex::decode(nonce).ok()?.try_into().ok()?;
                let payload = Payload { msg: &encrypted, aad: &[&salt[..], &nonce].concat() };
                cipher(key, &salt).decrypt(&nonce.into(), payload).ok()?
            }
            _ => return None,
        };
        String::from_utf8(bytes).ok()
    }

    /// Re-encrypts the fields of a line that use the fixed key, or all fields if `all` is set.
    /// Returns the new line and the names of the fields that could not be decrypted, which are left
    /// unchanged.
    pub(crate) fn reencrypt(&self, line: &str, all: bool) -> (String, Vec<String>) {
        let (mut renewed, mut failed) = (line.to_owned(), Vec::new());
        for_each_encrypted_field(
            &mut serde_json::from_str(line).unwrap_or_default(),
            &mut |name, field| match self.open(field) {
                Some(text) if all || !(self.legacy || field.contains('-')) => {
                    renewed = renewed.replace(field.as_str(), &self.encrypt(&text));
                }
                None if !failed.iter().any(|known| known == name) => failed.push(name.to_owned()),
                _ => {}
            },
        );
        (renewed, failed)
    }

    /// Decrypts the fields of an object. A field that cannot be decrypted is treated as plaintext,
    /// so the next save encrypts it twice.
    pub(crate) fn decrypt_fields(&self, mut object: Value) -> Value {
        for_each_encrypted_field(&mut object, &mut |_, field| {
            *field = self.open(field).unwrap_or_else(|| field.clone());
        });
        object
    }

    pub(crate) fn encrypt_fields(&self, mut object: Value) -> Value {
        for_each_encrypted_field(&mut object, &mut |_, field| *field = self.encrypt(field));
        object
    }
}

/// Returns whether the Secret has a current key of at least 32 bytes.
pub(crate) fn usable(keys: &Keys) -> bool {
    keys.last_key_value().is_some_and(|(_, key)| key.len() >= 32)
}

/// Blanks the encrypted fields of an object, as the REST API does.
pub(crate) fn masked(mut object: Value) -> Value {
    for_each_encrypted_field(&mut object, &mut |_, field| field.clear());
    object
}

fn for_each_encrypted_field(value: &mut Value, visit: &mut dyn FnMut(&str, &mut String)) {
    match value {
        Value::Array(items) => {
            items.iter_mut().for_each(|item| for_each_encrypted_field(item, visit))
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                match field {
                    Value::String(text) if text.is_empty() => {}
                    Value::String(text)
                        if ENCRYPTED_FIELDS.split(' ').any(|encrypted| encrypted == name) =>
                    {
                        visit(name, text);
                    }
                    other => for_each_encrypted_field(other, visit),
                }
            }
        }
        _ => {}
    }
}

/// Hashes a password or API key secret for storage.
pub(crate) fn hash(secret: &str) -> String {
    let salt = new_salt();
    format!("s-{}-{}", hex::encode(&salt), hex::encode(derive(secret.as_bytes(), &salt)))
}

pub(crate) fn matches(secret: &str, stored: &str) -> bool {
    match stored.split('-').collect::<Vec<_>>()[..] {
        ["s", salt, hash] => hex::decode(salt)
            .is_ok_and(|salt| hex::encode(derive(secret.as_bytes(), &salt)) == hash),
        _ => hex::encode(Sha512::digest(secret)) == stored,
    }
}

/// Returns random bytes that are not cryptographically secure, which is enough for a fake.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    std::array::from_fn(|_| fastrand::u8(..))
}

fn new_salt() -> Vec<u8> {
    [SALT_PREFIX, &random::<4>()].concat()
}

fn cipher(key: &[u8], salt: &[u8]) -> Aes256Gcm {
    Aes256Gcm::new(&derive(&Sha256::digest(key), salt).into())
}

/// Derives a key with PBKDF2. Results for real salts are cached because each takes about 100 ms.
fn derive(secret: &[u8], salt: &[u8]) -> [u8; 32] {
    static KNOWN: Mutex<BTreeMap<[Vec<u8>; 2], [u8; 32]>> = Mutex::new(BTreeMap::new());
    if cfg!(debug_assertions) && salt.starts_with(SALT_PREFIX) {
        return pbkdf2::pbkdf2_hmac_array::<Sha256, 32>(secret, salt, 1);
    }
    let input = [secret.to_vec(), salt.to_vec()];
    if let Some(known) = KNOWN.lock().expect("the cache").get(&input) {
        return *known;
    }
    let derived = pbkdf2::pbkdf2_hmac_array::<Sha256, 32>(secret, salt, 600_000);
    KNOWN.lock().expect("the cache").insert(input, derived);
    derived
}
