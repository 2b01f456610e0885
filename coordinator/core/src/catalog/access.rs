//! Builds the catalog's access records, with which a personal key decrypts backups straight from the
//! bucket (decision 0037).
//!
//! One record has the access log, which readers verify themselves. Each cluster's key packages have
//! their own record, so that they can be erased with the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use proto_types::{AccessHash, ClusterId, LogIndex, Sha256};

use crate::codec::{self, DecodeError};
use crate::handlers::access::grants::drop_envelopes;
use crate::model::{AccessState, ClusterAccess, KeyManagementState, KeyPackage, KeyPackages};
use crate::state::State;

/// The directory of all access records, relative to the bucket's prefix.
pub const ACCESS_DIRECTORY: &str = "catalog/access";
const RECORD_TYPE_NAME: &str = "access record";

/// The contents of an access record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AccessSubject {
    /// The access log, its cluster sets, and the current and previous recovery public keys.
    Log,
    /// The key packages of one cluster.
    Keys(ClusterId),
}

impl AccessSubject {
    /// Returns the directory of this subject's records, relative to the bucket's prefix.
    pub fn directory(self) -> String {
        match self {
            Self::Log => format!("{ACCESS_DIRECTORY}/log"),
            Self::Keys(cluster) => format!("{ACCESS_DIRECTORY}/{cluster}"),
        }
    }
}

/// The name of an access record, which displays as its path below the bucket's prefix. The names of
/// one subject sort from oldest to newest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AccessRecordName {
    pub subject: AccessSubject,
    /// The fleet's generation.
    pub generation: u32,
    /// The log index of the state.
    pub index: LogIndex,
    /// The SHA-256 of the record.
    pub digest: AccessHash,
}

impl fmt::Display for AccessRecordName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { subject, generation, index, digest } = self;
        write!(f, "{}/{generation}-{}-{digest}", subject.directory(), index.get())
    }
}

impl FromStr for AccessRecordName {
    type Err = DecodeError;

    fn from_str(text: &str) -> Result<Self, DecodeError> {
        let parse = || {
            let mut parts = text.strip_prefix(ACCESS_DIRECTORY)?.split(['/', '-']).skip(1);
            let name = Self {
                subject: match parts.next()? {
                    "log" => AccessSubject::Log,
                    cluster => AccessSubject::Keys(cluster.parse().ok()?),
                },
                generation: parts.next()?.parse().ok()?,
                index: LogIndex::new(parts.next()?.parse().ok()?),
                digest: parts.next()?.parse().ok()?,
            };
            (name.to_string() == text).then_some(name)
        };
        parse().ok_or(DecodeError::Field { what: RECORD_TYPE_NAME, field: "name" })
    }
}

/// A part of the state that readers need. It changes only when its encoding does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessRecord(RecordContent);

#[derive(Debug, Clone, PartialEq, Eq)]
enum RecordContent {
    Log(Box<State>),
    Keys(ClusterId, KeyPackages),
}

impl AccessRecord {
    /// Extracts a record from the state. `None` if there is no log, or the cluster has no packages.
    pub fn of(state: &State, subject: AccessSubject) -> Option<Self> {
        let content = match subject {
            AccessSubject::Log if state.access.entries.is_empty() => return None,
            AccessSubject::Log => RecordContent::Log(Box::new(State {
                fleet: state.fleet.clone(),
                level: state.level,
                keys: KeyManagementState {
                    former: state.keys.former.clone(),
                    ..KeyManagementState::default()
                },
                access: AccessState { clusters: imbl::OrdMap::new(), ..state.access.clone() },
                ..State::default()
            })),
            AccessSubject::Keys(cluster) => {
                let row = state.access.clusters.get(&cluster);
                let row = row.filter(|row| !row.packages.is_empty())?;
                RecordContent::Keys(cluster, row.packages.clone())
            }
        };
        Some(Self(content))
    }

    /// Returns every record that the catalog must have.
    pub fn all(state: &State) -> BTreeMap<AccessSubject, Self> {
        let clusters = state.access.clusters.keys().copied().map(AccessSubject::Keys);
        let subjects = clusters.chain([AccessSubject::Log]);
        subjects.filter_map(|subject| Some((subject, Self::of(state, subject)?))).collect()
    }

    /// Returns the record's name and bytes, given the generation and log index of its state.
    pub fn encode(&self, generation: u32, index: LogIndex) -> (AccessRecordName, Vec<u8>) {
        let (subject, bytes) = match &self.0 {
            RecordContent::Log(state) => {
                let mut bytes = Vec::new();
                codec::write_state(state, &mut bytes).expect("writing to memory cannot fail");
                (AccessSubject::Log, bytes)
            }
            RecordContent::Keys(cluster, packages) => {
                (AccessSubject::Keys(*cluster), codec::encode_key_packages(*cluster, packages))
            }
        };
        let digest = AccessHash::from_bytes(Sha256::digest(&bytes));
        (AccessRecordName { subject, generation, index, digest }, bytes)
    }

    /// Decodes a record of the access log into a state without clusters. No signature is verified.
    pub fn decode_log(name: AccessRecordName, mut bytes: &[u8]) -> Result<State, DecodeError> {
        check_digest(name, bytes)?;
        codec::read_known_state(&mut bytes)
    }

    /// Decodes a record of a cluster's key packages.
    pub fn decode_keys(
        name: AccessRecordName,
        bytes: &[u8],
    ) -> Result<Vec<KeyPackage>, DecodeError> {
        check_digest(name, bytes)?;
        let packages = codec::decode_key_packages(bytes)?;
        Ok(packages.values().map(|package| KeyPackage::clone(package)).collect())
    }
}

impl State {
    /// Returns this state with the key packages of each cluster's newest intact record. Envelopes that
    /// the state's access log does not grant are dropped.
    #[must_use]
    pub fn with_key_packages(&self, records: &[(AccessRecordName, Vec<u8>)]) -> Self {
        let mut sorted: Vec<_> = records.iter().collect();
        sorted.sort_by_key(|(name, _)| *name);
        let (mut state, mut readers) = (self.clone(), BTreeSet::new());
        for (name, bytes) in sorted {
            let AccessSubject::Keys(cluster) = name.subject else { continue };
            let decoded =
                check_digest(*name, bytes).and_then(|()| codec::decode_key_packages(bytes));
            let Ok(packages) = decoded else { continue };
            if self.cluster(&cluster).is_some() && !packages.is_empty() {
                let envelopes = packages.values().flat_map(|package| &package.envelopes);
                readers.extend(envelopes.map(|envelope| envelope.reader));
                let acknowledgement = self.access_acknowledgement(&cluster).to_vec();
                let row = ClusterAccess { acknowledgement, packages };
                state.access.clusters.insert(cluster, Arc::new(row));
            }
        }
        drop_envelopes(&mut state.access, &readers);
        state
    }
}

fn check_digest(name: AccessRecordName, bytes: &[u8]) -> Result<(), DecodeError> {
    match Sha256::digest(bytes) == *name.digest.as_bytes() {
        true => Ok(()),
        false => Err(DecodeError::Field { what: RECORD_TYPE_NAME, field: "checksum" }),
    }
}
