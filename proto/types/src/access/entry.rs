//! One entry of the access log, and the public keys that it names.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::AccessError;
use super::wire::{Reader, VERSION, hash, put_count, put_text};
use crate::statements::key_rotation::verify;
use crate::{AccessHash, ClusterId, FleetId, KeyFingerprint, SigningPublicKey};

/// Maximum length of an encoded entry.
pub const ENTRY_BYTES_MAX: usize = 60 << 10;

const ENTRY_DOMAIN: &[u8] = b"strongroom access entry v1\0";
const FINGERPRINT_DOMAIN: &[u8] = b"strongroom personal public v1\0";
const SIGNERS: u8 = 1;
const GRANT: u8 = 2;

/// The public half of a user's personal key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersonalPublicKey {
    /// The X25519 key that read keys are encrypted to.
    #[serde(with = "hex::serde")]
    pub hpke: [u8; 32],
    /// The Ed25519 key that signs entries.
    pub signing: SigningPublicKey,
}

impl PersonalPublicKey {
    /// Parses the 64-byte encoding.
    pub fn from_slice(bytes: &[u8]) -> Result<Self, AccessError> {
        let mut reader = Reader(bytes);
        let key = Self::read(&mut reader)?;
        reader.finish(key)
    }

    /// Returns the 64-byte encoding.
    pub fn to_vec(&self) -> Vec<u8> {
        [&self.hpke[..], self.signing.as_bytes()].concat()
    }

    /// Returns the fingerprint, which covers both keys.
    pub fn fingerprint(&self) -> KeyFingerprint {
        let hash = hash(&[FINGERPRINT_DOMAIN, &self.hpke, self.signing.as_bytes()]);
        KeyFingerprint::from_bytes(*hash.as_bytes())
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, AccessError> {
        Ok(Self { hpke: reader.array()?, signing: SigningPublicKey::from_bytes(reader.array()?) })
    }
}

/// Identifies an entry, and through its hash all entries before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// The log's epoch. A reset starts a log with a higher one.
    pub epoch: u64,
    /// The entry's number, starting at 1.
    pub index: u64,
    /// The entry's hash.
    pub hash: AccessHash,
}

impl LogPosition {
    /// Length of the encoding.
    pub const LEN: usize = 48;

    /// Returns whether this entry is later in the same log, or in a later log.
    pub fn is_after(&self, other: &Self) -> bool {
        (self.epoch, self.index) > (other.epoch, other.index)
    }

    /// Returns the encoding.
    pub fn to_vec(&self) -> Vec<u8> {
        [&self.epoch.to_le_bytes()[..], &self.index.to_le_bytes(), self.hash.as_bytes()].concat()
    }

    /// Parses the encoding.
    pub fn from_slice(bytes: &[u8]) -> Result<Self, AccessError> {
        let mut reader = Reader(bytes);
        let position = Self {
            epoch: u64::from_le_bytes(reader.array()?),
            index: u64::from_le_bytes(reader.array()?),
            hash: AccessHash::from_bytes(reader.array()?),
        };
        reader.finish(position)
    }
}

/// The start of a cluster ID. A collision only causes an unnecessary key rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterPrefix([u8; 4]);

impl ClusterPrefix {
    /// Returns the prefix of an ID.
    pub fn of(cluster: ClusterId) -> Self {
        Self(std::array::from_fn(|at| cluster.as_bytes()[at]))
    }
}

/// A user in a grant entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grantee {
    /// The user's name.
    pub user: String,
    /// The key whose fingerprint the signer confirmed.
    pub key: PersonalPublicKey,
    /// The label selectors that chose the clusters. A selector alone grants no access.
    pub selectors: Vec<String>,
}

/// The content of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessChange {
    /// Replaces the signers, by user name.
    Signers(BTreeMap<String, PersonalPublicKey>),
    /// Replaces the key and all clusters of each user.
    Grant {
        /// The root of the [`super::ClusterSet`], or zero for no clusters.
        clusters: AccessHash,
        /// The users.
        users: Vec<Grantee>,
        /// The clusters that a key no longer decrypts. Their agents must rotate their keys.
        revoked: Vec<ClusterPrefix>,
    },
}

/// An entry without its signature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessEntry {
    /// The fleet's ID.
    pub fleet: FleetId,
    /// See [`LogPosition::epoch`].
    pub epoch: u64,
    /// See [`LogPosition::index`].
    pub index: u64,
    /// The previous entry's hash, or zero for the first entry.
    pub previous: AccessHash,
    /// The signing key of a signer or of the recovery key.
    pub author: SigningPublicKey,
    /// The change.
    pub change: AccessChange,
}

impl AccessEntry {
    /// Signs the entry with `sign`, which must use the author's key.
    ///
    /// Fails if the entry exceeds [`ENTRY_BYTES_MAX`].
    pub fn sign(&self, sign: impl FnOnce(&[u8]) -> [u8; 64]) -> Result<SignedEntry, AccessError> {
        let mut bytes = self.encode();
        let signature = sign(&[ENTRY_DOMAIN, &bytes].concat());
        bytes.extend(signature);
        SignedEntry::decode(&bytes)
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = [
            &[VERSION][..],
            self.fleet.as_bytes(),
            &self.epoch.to_le_bytes(),
            &self.index.to_le_bytes(),
            self.previous.as_bytes(),
            self.author.as_bytes(),
        ]
        .concat();
        match &self.change {
            AccessChange::Signers(signers) => {
                bytes.push(SIGNERS);
                put_count(&mut bytes, signers.len());
                for (user, key) in signers {
                    put_text(&mut bytes, user);
                    bytes.extend(key.to_vec());
                }
            }
            AccessChange::Grant { clusters, users, revoked } => {
                bytes.push(GRANT);
                bytes.extend(clusters.as_bytes());
                put_count(&mut bytes, users.len());
                for grantee in users {
                    put_text(&mut bytes, &grantee.user);
                    bytes.extend(grantee.key.to_vec());
                    put_count(&mut bytes, grantee.selectors.len());
                    for selector in &grantee.selectors {
                        put_text(&mut bytes, selector);
                    }
                }
                put_count(&mut bytes, revoked.len());
                bytes.extend(revoked.iter().flat_map(|prefix| prefix.0));
            }
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, AccessError> {
        let mut reader = Reader::versioned(bytes)?;
        let entry = Self {
            fleet: FleetId::from_bytes(reader.array()?),
            epoch: u64::from_le_bytes(reader.array()?),
            index: u64::from_le_bytes(reader.array()?),
            previous: AccessHash::from_bytes(reader.array()?),
            author: SigningPublicKey::from_bytes(reader.array()?),
            change: read_change(&mut reader)?,
        };
        reader.finish(entry)
    }
}

fn read_change(reader: &mut Reader<'_>) -> Result<AccessChange, AccessError> {
    match reader.array()? {
        [SIGNERS] => {
            let signers = reader.list(|it| Ok((it.text()?, PersonalPublicKey::read(it)?)))?;
            if !signers.is_sorted_by(|a, b| a.0 < b.0) {
                return Err(AccessError::Malformed);
            }
            Ok(AccessChange::Signers(signers.into_iter().collect()))
        }
        [GRANT] => Ok(AccessChange::Grant {
            clusters: AccessHash::from_bytes(reader.array()?),
            users: reader.list(|reader| {
                Ok(Grantee {
                    user: reader.text()?,
                    key: PersonalPublicKey::read(reader)?,
                    selectors: reader.list(Reader::text)?,
                })
            })?,
            revoked: reader.list(|reader| reader.array().map(ClusterPrefix))?,
        }),
        _ => Err(AccessError::NewerVersion),
    }
}

/// A parsed entry and its bytes. The signature is not verified yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedEntry {
    entry: AccessEntry,
    body: Vec<u8>,
    signature: [u8; 64],
    hash: AccessHash,
}

impl SignedEntry {
    /// Parses an entry.
    pub fn decode(bytes: &[u8]) -> Result<Self, AccessError> {
        let parts = bytes.split_last_chunk().filter(|_| bytes.len() <= ENTRY_BYTES_MAX);
        let (body, signature) = parts.ok_or(AccessError::Malformed)?;
        Ok(Self {
            entry: AccessEntry::decode(body)?,
            body: body.to_vec(),
            signature: *signature,
            hash: hash(&[ENTRY_DOMAIN, body]),
        })
    }

    /// Returns the encoding.
    pub fn to_vec(&self) -> Vec<u8> {
        [&self.body[..], &self.signature].concat()
    }

    /// Returns the signed fields.
    pub const fn entry(&self) -> &AccessEntry {
        &self.entry
    }

    /// Returns the entry's position.
    pub const fn position(&self) -> LogPosition {
        LogPosition { epoch: self.entry.epoch, index: self.entry.index, hash: self.hash }
    }

    /// Returns whether the author made the signature.
    pub fn is_signed(&self) -> bool {
        verify(&self.entry.author, &[ENTRY_DOMAIN, &self.body].concat(), &self.signature)
    }
}
