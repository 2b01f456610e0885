//! The access log, users' public keys, and the read keys that are encrypted for them (decision 0037).
//! Coordinators cannot decrypt any of it.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::{OrdMap, Vector};
use proto_types::access::{AccessLogState, ClusterSet, PersonalPublicKey, SignedEntry};
use proto_types::{AccessHash, ClusterId, KeyFingerprint};

/// The key of a [`KeyPackage`], encrypted for one reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyEnvelope {
    /// The fingerprint of the reader's personal key.
    pub reader: KeyFingerprint,
    pub ciphertext: [u8; 80],
}

/// A cluster's read keys, encrypted for its readers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyPackage {
    /// The encrypted read keys.
    pub keys: Arc<[u8]>,
    /// In the state, these are sorted by reader and never empty.
    pub envelopes: Vec<KeyEnvelope>,
}

impl KeyPackage {
    /// Returns a reader's envelope. The envelopes must be sorted.
    pub(crate) fn envelope(&self, reader: &KeyFingerprint) -> Option<&KeyEnvelope> {
        let index = self.envelopes.binary_search_by_key(reader, |envelope| envelope.reader);
        index.ok().map(|index| &self.envelopes[index])
    }
}

/// The publisher of a key package. A new package replaces the one with the same source.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PackageSource {
    /// The cluster's agent, in one key lineage.
    Agent { lineage: u32 },
    /// A user, for one reader.
    User { name: String, reader: KeyFingerprint },
}

/// The key packages of one cluster.
pub(crate) type KeyPackages = BTreeMap<PackageSource, Arc<KeyPackage>>;

/// The access data of one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ClusterAccess {
    /// The agent's signed acknowledgement, or empty. Only users verify it.
    pub(crate) acknowledgement: Vec<u8>,
    pub(crate) packages: KeyPackages,
}

/// An encoded entry of the access log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredAccessEntry {
    pub(crate) hash: AccessHash,
    pub(crate) bytes: Arc<[u8]>,
}

impl From<&SignedEntry> for StoredAccessEntry {
    fn from(entry: &SignedEntry) -> Self {
        Self { hash: entry.position().hash, bytes: entry.to_vec().into() }
    }
}

/// The access log and the rows that depend on it. A reset replaces all of them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct AccessState {
    /// The entries, oldest first.
    pub(crate) entries: Vector<StoredAccessEntry>,
    /// The result of applying `entries`.
    pub(crate) log: Arc<AccessLogState>,
    /// Exactly the sets that current grants use, by root.
    pub(crate) sets: OrdMap<AccessHash, Arc<ClusterSet>>,
    /// Has no empty rows. Every envelope is for a key whose current grant covers the cluster.
    pub(crate) clusters: OrdMap<ClusterId, Arc<ClusterAccess>>,
}

/// The public keys that users registered, by user name.
pub(crate) type PersonalKeys = OrdMap<String, PersonalPublicKey>;
