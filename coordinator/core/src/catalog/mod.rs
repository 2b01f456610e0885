//! Builds the records of the bucket catalog, an index of each cluster's backups that is stored in
//! the object store beside their bundles.
//!
//! With it, backups made after the last snapshot of the coordinators' state survive the loss of all
//! coordinators (decision 0030).

pub(crate) mod access;
pub(crate) mod ahead;
pub(crate) mod claim;
pub(crate) mod fleet;
mod history;
pub(crate) mod listing;
pub(crate) mod merge;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use imbl::OrdMap;
use proto_types::{BundleId, ClusterId, LogIndex, Sequence, Sha256};

use crate::codec;
use crate::codec::DecodeError;
use crate::model::{BackupRow, BundleRow, FindingScope, PrincipalId};
use crate::state::State;

const RECORD_TYPE_NAME: &str = "catalog record";

/// How much of a cluster a record covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordExtent {
    /// The newest backup only.
    Head,
    /// All backups and holds. It supersedes every older record.
    Full,
}

/// The name of a catalog record. The names of one cluster sort from oldest to newest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordName {
    pub cluster: ClusterId,
    /// Sequence number of the cluster's newest backup.
    pub head: Sequence,
    /// The fleet's generation.
    pub generation: u32,
    /// The log index of the state.
    pub index: LogIndex,
    pub extent: RecordExtent,
}

impl fmt::Display for RecordName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, head, generation, index, extent } = self;
        let extent = match extent {
            RecordExtent::Head => "head",
            RecordExtent::Full => "full",
        };
        write!(f, "{cluster}/{}-{generation}-{}.{extent}", head.get(), index.get())
    }
}

impl FromStr for RecordName {
    type Err = DecodeError;

    fn from_str(text: &str) -> Result<Self, DecodeError> {
        let parse = || {
            let mut parts = text.split(['/', '-', '.']);
            let name = Self {
                cluster: parts.next()?.parse().ok()?,
                head: Sequence::new(parts.next()?.parse().ok()?),
                generation: parts.next()?.parse().ok()?,
                index: LogIndex::new(parts.next()?.parse().ok()?),
                extent: match parts.next()? {
                    "head" => RecordExtent::Head,
                    _ => RecordExtent::Full,
                },
            };
            (name.to_string() == text).then_some(name)
        };
        parse().ok_or(DecodeError::Field { what: RECORD_TYPE_NAME, field: "name" })
    }
}

/// A state that contains exactly one cluster.
#[derive(Debug, Clone)]
pub struct CatalogRecord {
    name: RecordName,
    state: State,
}

impl CatalogRecord {
    /// Extracts a cluster from the state at log index `index`. `None` if the cluster does not exist.
    pub fn of(
        state: &State,
        index: LogIndex,
        id: &ClusterId,
        extent: RecordExtent,
    ) -> Option<Self> {
        let cluster = state.clusters.get(id)?;
        let mut part = State {
            fleet: state.fleet.clone(),
            time: state.time,
            level: state.level,
            clusters: OrdMap::unit(*id, cluster.clone()),
            ..State::default()
        };
        let count = if extent == RecordExtent::Full { usize::MAX } else { 1 };
        for backup in state.backups(id).rev().take(count) {
            part.insert_backup(backup.clone(), &state.bundles);
        }
        let agent = PrincipalId::Agent(*id);
        part.principals
            .extend(state.principals.get(&agent).map(|row| (agent.clone(), row.clone())));
        part.keys.lineages.extend(state.keys.lineages.get(id).map(|row| (*id, row.clone())));
        part.keys.orders.extend(state.keys.orders.get(id).map(|row| (*id, *row)));
        if extent == RecordExtent::Full {
            part.holds
                .extend(state.holds_of(id).map(|(at, hold)| (hold.key(*id, at), hold.clone())));
        }
        // Every backup writes a head record, and a cluster in use always has routine losses.
        let findings = state.findings_of(FindingScope::Cluster(*id));
        let findings =
            findings.filter(|(_, it)| extent == RecordExtent::Full || !it.is_routine_loss());
        part.findings.extend(findings.map(|(key, row)| (key.clone(), Arc::new(row.clone()))));
        let (head, generation) = (cluster.head.sequence, state.fleet()?.generation);
        Some(Self {
            name: RecordName { cluster: *id, head, generation, index, extent },
            state: part,
        })
    }

    /// The record's name in the catalog.
    pub const fn name(&self) -> RecordName {
        self.name
    }

    /// The encoded state, followed by a checksum of the name and those bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        codec::write_state(&self.state, &mut bytes).expect("writing to memory cannot fail");
        let checksum = checksum(self.name, &bytes);
        bytes.extend(checksum);
        bytes
    }

    /// Decodes a record. Fails if it is damaged, stored under another name, or written by a newer
    /// release.
    pub fn decode(name: RecordName, bytes: &[u8]) -> Result<Self, DecodeError> {
        let invalid = |field| DecodeError::Field { what: RECORD_TYPE_NAME, field };
        let (mut body, _) = bytes
            .split_last_chunk::<32>()
            .filter(|(body, stored)| checksum(name, body) == **stored)
            .ok_or_else(|| invalid("checksum"))?;
        let state = codec::read_known_state(&mut body)?;
        let matches_name = state.fleet().is_some_and(|fleet| fleet.generation == name.generation)
            && state.cluster(&name.cluster).is_some_and(|row| row.head.sequence == name.head);
        if matches_name { Ok(Self { name, state }) } else { Err(invalid("name")) }
    }
}

fn checksum(name: RecordName, body: &[u8]) -> [u8; 32] {
    let mut hash = Sha256::new();
    hash.update(name.to_string().as_bytes());
    hash.update(body);
    hash.finalize()
}

impl State {
    /// Whether the cluster existed and was deleted.
    pub fn was_deleted(&self, cluster: &ClusterId) -> bool {
        self.cluster(cluster).is_none()
            && self.principal(&PrincipalId::Agent(*cluster)).is_some_and(|row| row.is_revoked())
    }

    /// Adds a backup and counts its references. Bundles that are new to this state are taken from
    /// `rows`.
    fn insert_backup(&mut self, backup: BackupRow, rows: &OrdMap<BundleId, Arc<BundleRow>>) {
        for id in &backup.needs {
            let new_row = || Arc::new(BundleRow { backups: 0, ..BundleRow::clone(&rows[id]) });
            Arc::make_mut(self.bundles.entry(*id).or_insert_with(new_row)).backups += 1;
        }
        self.backups.insert((backup.cluster, backup.sequence), Arc::new(backup));
    }

    /// Drops the references of a backup that was replaced, and the bundles that only it needed.
    fn release_bundles_of(&mut self, backup: &BackupRow) {
        for id in &backup.needs {
            let row = self.bundle_mut(id).expect("every needed bundle has a row");
            row.backups -= 1;
            if row.backups == 0 {
                self.bundles.remove(id);
            }
        }
    }
}
