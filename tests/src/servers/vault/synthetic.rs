//! Generates synthetic Vault snapshots from the format in `docs/formats.md`. They can have any size
//! and can use OpenBao's layout.

use std::io::{self, Read, Write};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;
use proto_types::Sha256;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use serde_json::{Value, json};

/// The only unseal key.
pub const UNSEAL_KEY: [u8; 32] = [1; 32];
/// The only unseal key of a namespace from [`namespace_seal`].
pub const NAMESPACE_UNSEAL_KEY: [u8; 32] = [4; 32];
const NAMESPACE_BARRIER_KEY: [u8; 32] = [5; 32];
const ROOT_KEY: [u8; 32] = [2; 32];
const BARRIER_KEY: [u8; 32] = [3; 32];

#[derive(Message)]
struct SyntheticStorageEntry {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Message)]
struct SealWrappedValue {
    #[prost(bytes = "vec", tag = "1")]
    sealed: Vec<u8>,
}

/// Encrypts deterministically, because a real entry's ciphertext does not change unless it is
/// rewritten.
fn seal(key: &[u8; 32], associated: &str, plain: &[u8]) -> Vec<u8> {
    let digest = Sha256::digest_parts(&[associated.as_bytes(), &plain[..plain.len().min(64)]]);
    let nonce: [u8; 12] = std::array::from_fn(|place| digest[place]);
    let mut sealed = [&nonce, plain].concat();
    let cipher = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("32 bytes"));
    let (nonce, associated) = (Nonce::assume_unique_for_key(nonce), Aad::from(associated));
    let tag = cipher.seal_in_place_separate_tag(nonce, associated, &mut sealed[12..]);
    sealed.extend_from_slice(tag.expect("it is not too long").as_ref());
    sealed
}

fn wrap(plain: &[u8]) -> Vec<u8> {
    SealWrappedValue { sealed: seal(&UNSEAL_KEY, "", plain) }.encode_to_vec()
}

/// Encodes a record with an unencrypted value.
pub fn plaintext_record(key: &str, value: Vec<u8>) -> Vec<u8> {
    SyntheticStorageEntry { key: key.to_owned(), value }.encode_length_delimited_to_vec()
}

fn record_encrypted_with(barrier: &[u8; 32], key: &str, plain: &[u8]) -> Vec<u8> {
    plaintext_record(key, [&[0, 0, 0, 1, 2][..], &seal(barrier, key, plain)].concat())
}

/// Encodes a record that is encrypted with the barrier key.
pub fn barrier_record(key: &str, plain: impl AsRef<[u8]>) -> Vec<u8> {
    record_encrypted_with(&BARRIER_KEY, key, plain.as_ref())
}

/// Returns the records that every Vault has, except for the mount table.
pub fn core() -> Vec<Vec<u8>> {
    let keyring = json!({"Keys": [{"Term": 1, "Value": BASE64_STANDARD.encode(BARRIER_KEY)}]});
    let config = json!({"type": "shamir", "secret_shares": 1, "secret_threshold": 1});
    let root_key = json!([BASE64_STANDARD.encode(ROOT_KEY)]);
    vec![
        plaintext_record("core/hsm/barrier-unseal-keys", wrap(root_key.to_string().as_bytes())),
        record_encrypted_with(&ROOT_KEY, "core/keyring", keyring.to_string().as_bytes()),
        plaintext_record("core/seal-config", config.to_string().into_bytes()),
    ]
}

/// Returns the records that give the OpenBao namespace at `prefix` its own seal.
pub fn namespace_seal(prefix: &str) -> Vec<Vec<u8>> {
    let term = json!({"Term": 1, "Value": BASE64_STANDARD.encode(NAMESPACE_BARRIER_KEY)});
    let keyring = json!({"Keys": [term]}).to_string();
    let config = json!({"type": "shamir", "secret_shares": 1, "secret_threshold": 1});
    let root_key = json!([BASE64_STANDARD.encode(ROOT_KEY)]).to_string();
    let wrapped = SealWrappedValue { sealed: seal(&NAMESPACE_UNSEAL_KEY, "", root_key.as_bytes()) };
    vec![
        plaintext_record(&format!("{prefix}core/hsm/barrier-unseal-keys"), wrapped.encode_to_vec()),
        record_encrypted_with(&ROOT_KEY, &format!("{prefix}core/keyring"), keyring.as_bytes()),
        barrier_record(&format!("{prefix}core/seal-config"), config.to_string()),
    ]
}

/// Encodes a record that is encrypted with the barrier key of [`namespace_seal`].
pub fn namespace_record(key: &str, plain: impl AsRef<[u8]>) -> Vec<u8> {
    record_encrypted_with(&NAMESPACE_BARRIER_KEY, key, plain.as_ref())
}

/// Returns a mount table entry for a KV version 1 engine.
pub fn mount(path: &str, uuid: &str, namespace: &str) -> Value {
    json!({"path": path, "type": "kv", "uuid": uuid, "namespace_id": namespace})
}

struct HashingRecordReader<'s, I> {
    records: I,
    record: io::Cursor<Vec<u8>>,
    sum: &'s mut Sha256,
}

impl<I: Iterator<Item = Vec<u8>>> Read for HashingRecordReader<'_, I> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.record.read(into)? {
                0 => {}
                read => return Ok(read),
            }
            let Some(record) = self.records.next() else { return Ok(0) };
            self.sum.update(&record);
            self.record = io::Cursor::new(record);
        }
    }
}

/// Streams a snapshot archive whose state has length `bytes`, without holding it in memory.
pub fn write(to: impl Write, bytes: u64, records: impl Iterator<Item = Vec<u8>>) -> io::Result<()> {
    let mut tar = tar::Builder::new(GzEncoder::new(to, Compression::none()));
    let mut add = |name: &str, size: u64, from: &mut dyn Read| {
        let mut header = tar::Header::new_ustar();
        header.set_size(size);
        header.set_mode(0o600);
        tar.append_data(&mut header, name, from)
    };
    let meta = json!({"Version": 1, "ID": "bolt-snapshot", "Index": 7, "Term": 3, "Size": bytes})
        .to_string();
    add("meta.json", meta.len() as u64, &mut meta.as_bytes())?;
    let mut sum = Sha256::new();
    add(
        "state.bin",
        bytes,
        &mut HashingRecordReader { records, record: io::Cursor::default(), sum: &mut sum },
    )?;
    let [of_meta, of_state] = [Sha256::digest(&meta), sum.finalize()].map(hex::encode);
    let sums = format!("{of_meta}  meta.json\n{of_state}  state.bin\n");
    add("SHA256SUMS", sums.len() as u64, &mut sums.as_bytes())?;
    // Use the reverse order, as Vault sometimes does.
    let sealed = wrap(format!("{of_state}  state.bin\n{of_meta}  meta.json\n").as_bytes());
    add("SHA256SUMS.sealed", sealed.len() as u64, &mut &sealed[..])?;
    tar.into_inner()?.finish()?.flush()
}

/// Returns an archive of the records from [`core()`] followed by `records`.
pub fn archive(records: Vec<Vec<u8>>) -> Vec<u8> {
    let (records, mut archive) = ([core(), records].concat(), Vec::new());
    let bytes = records.iter().map(|record| record.len() as u64).sum();
    write(&mut archive, bytes, records.into_iter()).expect("into memory");
    archive
}
