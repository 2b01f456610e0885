//! Protobuf serialization of a keyring, as stored in a key bundle. This is the only place where
//! file bytes are validated and turned into a keyring.

use prost::Message;
use proto_types::{DekId, Generation, LogTime, MAX_DEK_IDS, SigningPublicKey};
use zeroize::{Zeroize, Zeroizing};

use crate::keyring::{Dek, KekEntry, Keyring, OwnerKeys};
use crate::keys::secret::Secret32;
use crate::keys::{Kek, SigningKey};
use crate::read_key;

#[derive(Message)]
#[prost(skip_debug)]
struct KeyringWire {
    #[prost(uint32, tag = "1")]
    lineage: u32,
    #[prost(message, repeated, tag = "2")]
    keks: Vec<KekWire>,
    #[prost(message, repeated, tag = "3")]
    deks: Vec<DekWire>,
    #[prost(bytes = "vec", tag = "4")]
    blob_id_secret: Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    signing_seed: Vec<u8>,
    #[prost(bytes = "vec", tag = "6")]
    read_keys: Vec<u8>,
    /// Only in a reader record.
    #[prost(bytes = "vec", tag = "7")]
    secret_keys: Vec<u8>,
}

#[derive(Message)]
#[prost(skip_debug)]
struct KekWire {
    #[prost(uint32, tag = "1")]
    generation: u32,
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
}

#[derive(Message)]
#[prost(skip_debug)]
struct DekWire {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    generation: u32,
    #[prost(uint64, tag = "3")]
    created_millis: u64,
    #[prost(bytes = "vec", tag = "4")]
    key: Vec<u8>,
}

impl Drop for KeyringWire {
    fn drop(&mut self) {
        self.blob_id_secret.zeroize();
        self.signing_seed.zeroize();
        self.read_keys.zeroize();
        self.secret_keys.zeroize();
    }
}

impl Drop for KekWire {
    fn drop(&mut self) {
        self.key.zeroize();
    }
}

impl Drop for DekWire {
    fn drop(&mut self) {
        self.key.zeroize();
    }
}

/// Serializes a keyring.
pub(crate) fn encode(keyring: &Keyring) -> Zeroizing<Vec<u8>> {
    let mut wire = data_keys(keyring);
    let kek = |entry: &KekEntry| KekWire {
        generation: entry.generation.get(),
        key: entry.kek.secret().expose().to_vec(),
    };
    wire.keks = keyring.kek_entries().iter().map(kek).collect();
    wire.signing_seed = keyring.signing_key().map(|key| key.seed().to_vec()).unwrap_or_default();
    wire.read_keys = read_key::encode(keyring.read_keys()).to_vec();
    // The buffer is allocated at its exact length, so no reallocation leaves a copy of a key
    // behind.
    Zeroizing::new(wire.encode_to_vec())
}

/// Serializes the plaintext of a reader record.
pub(crate) fn encode_for_readers(keyring: &Keyring, secret_keys: Vec<u8>) -> Zeroizing<Vec<u8>> {
    let mut wire = data_keys(keyring);
    wire.secret_keys = secret_keys;
    Zeroizing::new(wire.encode_to_vec())
}

/// Returns the fields that readers may have.
fn data_keys(keyring: &Keyring) -> KeyringWire {
    let dek = |dek: &Dek| DekWire {
        id: dek.id.as_bytes().to_vec(),
        generation: dek.generation.get(),
        created_millis: dek.created.as_millis(),
        key: dek.key.expose().to_vec(),
    };
    KeyringWire {
        lineage: keyring.lineage(),
        deks: keyring.deks().iter().map(dek).collect(),
        blob_id_secret: keyring.blob_id_secret().expose().to_vec(),
        keks: Vec::new(),
        signing_seed: Vec::new(),
        read_keys: Vec::new(),
        secret_keys: Vec::new(),
    }
}

/// Parses and validates a keyring, or returns a description of the problem.
pub(crate) fn decode(bytes: &[u8]) -> Result<Keyring, &'static str> {
    let wire = KeyringWire::decode(bytes).map_err(|_| "cannot parse the keyring")?;
    let keks = wire
        .keks
        .iter()
        .map(|entry| {
            let kek = Kek::from_secret(secret(&entry.key)?);
            Ok(KekEntry { generation: Generation::new(entry.generation), kek })
        })
        .collect::<Result<Vec<_>, &'static str>>()?;
    if keks.is_empty() {
        return Err("the keyring has no cluster key");
    }
    if !keks.is_sorted_by(|a, b| a.generation < b.generation) {
        return Err("the keyring's generations are not in order");
    }
    let signing = SigningKey::from_seed(&secret(&wire.signing_seed)?);
    let read_keys = read_key::decode(&wire.read_keys).ok_or("cannot parse the read keys")?;
    assemble(&wire, signing.public(), Some(OwnerKeys { keks, signing, read_keys }))
}

/// Parses the plaintext of a reader record into a read-only keyring and the keys of the secrets.
pub(crate) fn decode_for_readers(
    bytes: &[u8],
    signer: SigningPublicKey,
) -> Result<(Keyring, Zeroizing<Vec<u8>>), &'static str> {
    let mut wire = KeyringWire::decode(bytes).map_err(|_| "cannot parse the reader record")?;
    let secret_keys = Zeroizing::new(std::mem::take(&mut wire.secret_keys));
    Ok((assemble(&wire, signer, None)?, secret_keys))
}

fn assemble(
    wire: &KeyringWire,
    signer: SigningPublicKey,
    owner: Option<OwnerKeys>,
) -> Result<Keyring, &'static str> {
    let deks = wire
        .deks
        .iter()
        .map(|dek| {
            Ok(Dek::new(
                DekId::from_slice(&dek.id).map_err(|_| "a data key ID has the wrong length")?,
                Generation::new(dek.generation),
                LogTime::from_millis(dek.created_millis),
                secret(&dek.key)?,
            ))
        })
        .collect::<Result<Vec<_>, &'static str>>()?;
    let distinct: std::collections::BTreeSet<_> = deks.iter().map(|dek| dek.id).collect();
    if deks.is_empty() || deks.len() > MAX_DEK_IDS {
        return Err("the keyring has no data key, or too many data keys");
    }
    if distinct.len() != deks.len() || !deks.is_sorted_by(|a, b| a.generation < b.generation) {
        return Err("the keyring's generations are not in order");
    }
    Ok(Keyring::from_parts(wire.lineage, deks, secret(&wire.blob_id_secret)?, signer, owner))
}

fn secret(bytes: &[u8]) -> Result<Secret32, &'static str> {
    Secret32::from_slice(bytes).ok_or("a key in the keyring is not 32 bytes")
}
