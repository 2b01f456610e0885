//! Builds the fleet record: the state without its backups, from which a fleet is recovered without a
//! snapshot (decision 0039).
//!
//! The record is stored with a coordinator's signature, which this module does not check.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use imbl::OrdMap;
use prost::Message;
use proto_types::{ClusterId, LogTime, NodeId, Sequence, Sha256};

use super::{RecordExtent, RecordName};
use crate::codec::{self, DecodeError};
use crate::finding_kinds::{CATALOG_BEHIND, FLEET_RECORD_OUTDATED};
use crate::model::{
    AccessState, BackupRow, Cluster, ClusterHead, FindingScope, KeyManagementState,
    NotificationQueue, PrincipalId, ReceiverProgress, SsoState, SsoUser,
};
use crate::state::State;

/// The directory of the fleet records, relative to the bucket's prefix.
pub const FLEET_RECORD_DIRECTORY: &str = "catalog/fleet";
/// The leader writes a record at least this often, which also shows that the fleet is running.
pub const FLEET_RECORD_INTERVAL_MS: u64 = 5 * 60 * 1000;
const RECORD_TYPE_NAME: &str = "fleet record";

/// The name of a fleet record, which displays as its path below the bucket's prefix. Names sort from
/// oldest to newest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FleetRecordName {
    /// The fleet's generation.
    pub generation: u32,
    /// The position among the records of that generation.
    pub serial: u64,
}

impl fmt::Display for FleetRecordName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{FLEET_RECORD_DIRECTORY}/{}-{}", self.generation, self.serial)
    }
}

impl FromStr for FleetRecordName {
    type Err = DecodeError;

    fn from_str(text: &str) -> Result<Self, DecodeError> {
        let parse = || {
            let (generation, serial) = text.rsplit_once('/')?.1.split_once('-')?;
            let name = Self { generation: generation.parse().ok()?, serial: serial.parse().ok()? };
            (name.to_string() == text).then_some(name)
        };
        parse().ok_or_else(|| invalid("name"))
    }
}

/// A coordinator of the fleet that wrote a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedMember {
    pub id: NodeId,
    pub name: String,
    /// The gRPC address, as `host:port`.
    pub address: String,
}

/// The CA, users, revocations, clusters, policies and access log of a fleet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FleetRecord {
    name: FleetRecordName,
    written: LogTime,
    state: State,
    members: Vec<RecordedMember>,
    /// The number of each cluster's newest backup. Clusters without backups have no entry.
    heads: BTreeMap<ClusterId, Sequence>,
    /// The digests of the backups that a replaced signing key may have signed.
    listed_backups: BTreeSet<[u8; 32]>,
    audit_entries: u64,
}

impl FleetRecord {
    /// Extracts a record from the state, or returns `None` if the fleet is not initialized. `written`
    /// is the time on the writer's clock, because log time can be frozen.
    pub fn of(
        state: &State,
        serial: u64,
        written: LogTime,
        members: Vec<RecordedMember>,
    ) -> Option<Self> {
        let name = FleetRecordName { generation: state.fleet()?.generation, serial };
        let heads = state.clusters().filter(|cluster| cluster.head.manifest.is_some());
        let heads = heads.map(|cluster| (cluster.id, cluster.head.sequence)).collect();
        let mut listed_backups = BTreeSet::new();
        for cluster in state.clusters() {
            if state.keys.lineages.get(&cluster.id).is_some_and(|row| !row.former.is_empty()) {
                let earlier = state.backups(&cluster.id).filter(|it| it.lineage < cluster.lineage);
                listed_backups.extend(earlier.map(backup_digest));
            }
        }
        Some(Self {
            name,
            written,
            state: without_backups(state),
            members,
            heads,
            listed_backups,
            audit_entries: state.audit().head().number,
        })
    }

    /// Returns the record's name in the bucket.
    pub const fn name(&self) -> FleetRecordName {
        self.name
    }

    /// Returns the time on the writer's clock.
    pub const fn written(&self) -> LogTime {
        self.written
    }

    /// Returns the state, into which a recovery merges the clusters' records and key packages.
    pub const fn state(&self) -> &State {
        &self.state
    }

    /// Returns the length of the audit log, or 0 if the writer did not record it.
    pub const fn audit_entries(&self) -> u64 {
        self.audit_entries
    }

    /// Returns the coordinators, including the initial ones, which have no row in the state.
    pub fn members(&self) -> &[RecordedMember] {
        &self.members
    }

    /// Returns whether the record has all the changes in `state` that cannot wait for the next
    /// interval.
    pub fn is_current(&self, state: &State) -> bool {
        !Self::needs_rewrite(&self.state, state)
    }

    /// Returns whether the states differ in a way that cannot wait for the next interval.
    pub fn needs_rewrite(before: &State, after: &State) -> bool {
        let [old_certificates, new_certificates] = [before, after].map(|state| {
            state.principals().map(|(party, row)| (party, row.least, row.is_revoked(), row.role))
        });
        let [old_clusters, new_clusters] = [before, after].map(|state| {
            state.clusters().map(|row| (row.id, &row.name, &row.labels, row.signing_key))
        });
        let is_same = before.fleet == after.fleet
            && before.location == after.location
            && before.nodes == after.nodes
            && before.authority == after.authority
            && before.ca_rotation.former == after.ca_rotation.former
            && before.keys.former == after.keys.former
            && before.keys.lineages == after.keys.lineages
            && before.access.entries.last() == after.access.entries.last()
            && before.personal_keys == after.personal_keys
            && before.cluster_limits == after.cluster_limits
            && before.retention.in_force == after.retention.in_force
            && before.change_delay == after.change_delay
            && before.notifications.receivers.keys().eq(after.notifications.receivers.keys())
            && old_certificates.eq(new_certificates)
            && old_clusters.eq(new_clusters);
        // Only this record can tell a recovery of the backups that the catalog lacks.
        let newest = |row: &Cluster| row.sequence_floor.max(row.head.sequence);
        let is_unrecorded = |(old, new): (&Cluster, &Cluster)| {
            newest(old) != newest(new)
                && after
                    .findings_of(FindingScope::Cluster(new.id))
                    .any(|(key, _)| key.kind == CATALOG_BEHIND.name)
        };
        !is_same || before.clusters().zip(after.clusters()).any(is_unrecorded)
    }

    /// Describes the revocations and rotations that this record has and that `state`, which was read
    /// later, lacks. If there are any, the coordinators were rolled back, and must keep the record.
    pub fn changes_missing_from(&self, state: &State) -> Vec<String> {
        let mut missing = Vec::new();
        for (party, recorded) in self.state.principals() {
            let is_kept = match state.principal(party) {
                // A login also raises the minimum generation, so only a reset can explain it.
                Some(row) if recorded.is_revoked() && state.is_sso_principal(party) => {
                    row.is_revoked() || sso_resets(state, party) > sso_resets(&self.state, party)
                }
                Some(row) => row.is_revoked() || row.least >= recorded.least,
                None => !recorded.is_revoked(),
            };
            match party {
                PrincipalId::User(name) if !is_kept => {
                    missing.push(format!("a revocation of user {name}"));
                }
                PrincipalId::Agent(id) if !is_kept => {
                    let row = state.cluster(id);
                    missing.extend(row.map(|it| format!("a revocation of cluster {}", it.name)));
                }
                _ => {}
            }
        }
        let access = |state: &State| state.access.log.head.map(|head| (head.epoch, head.index));
        for (is_missing, change) in [
            (access(&self.state) > access(state), "entries of the access log"),
            (self.state.keys.former.len() > state.keys.former.len(), "a recovery key rotation"),
            (self.state.authority_number() > state.authority_number(), "a CA rotation"),
        ] {
            missing.extend(is_missing.then(|| change.to_owned()));
        }
        missing
    }

    /// Returns the number of a cluster's newest backup, if it had one.
    pub(super) fn head(&self, cluster: &ClusterId) -> Option<Sequence> {
        self.heads.get(cluster).copied()
    }

    /// Returns the clusters whose backups cannot all be listed from these readable catalog records.
    pub fn incomplete_clusters(&self, readable: &[RecordName]) -> Vec<&Cluster> {
        let is_complete = |id: ClusterId, head: Sequence| {
            let names = || readable.iter().filter(move |name| name.cluster == id);
            names().any(|name| name.extent == RecordExtent::Full)
                && names().any(|name| name.head >= head)
        };
        let incomplete = self.heads.iter().filter(|(id, head)| !is_complete(**id, **head));
        incomplete.filter_map(|(id, _)| self.state.cluster(id)).collect()
    }

    /// Returns whether the fleet had this backup, if a replaced signing key signed it. Such a key may
    /// be stolen, so its signature alone proves nothing.
    pub fn lists_backup(&self, backup: &BackupRow) -> bool {
        self.listed_backups.contains(&backup_digest(backup))
    }

    /// Returns the bytes to sign.
    pub fn encode(&self) -> Vec<u8> {
        let mut state = Vec::new();
        codec::write_state(&self.state, &mut state).expect("writing to memory cannot fail");
        let members = self.members.iter().map(|member| WireMember {
            id: member.id.get(),
            name: member.name.clone(),
            address: member.address.clone(),
        });
        let heads = self.heads.iter().map(|(cluster, sequence)| WireHead {
            cluster: cluster.as_bytes().to_vec(),
            sequence: sequence.get(),
        });
        let wire = WireFleetRecord {
            state,
            written_ms: self.written.as_millis(),
            members: members.collect(),
            heads: heads.collect(),
            audit_entries: self.audit_entries,
            listed_backups: self.listed_backups.iter().map(|digest| digest.to_vec()).collect(),
        };
        wire.encode_to_vec()
    }

    /// Decodes a record. Fails if it is malformed, of another generation than its name, or written by
    /// a newer release.
    pub fn decode(name: FleetRecordName, bytes: &[u8]) -> Result<Self, DecodeError> {
        let wire = WireFleetRecord::decode(bytes).map_err(|_| invalid("encoding"))?;
        let state = codec::read_known_state(&mut &wire.state[..])?;
        if state.fleet().is_none_or(|fleet| fleet.generation != name.generation) {
            return Err(invalid("name"));
        }
        let mut heads = BTreeMap::new();
        for head in wire.heads {
            let cluster = ClusterId::from_slice(&head.cluster).map_err(|_| invalid("head"))?;
            heads.insert(cluster, Sequence::new(head.sequence));
        }
        let mut listed_backups = BTreeSet::new();
        for digest in wire.listed_backups {
            listed_backups.insert(<[u8; 32]>::try_from(digest).map_err(|_| invalid("backup"))?);
        }
        let members = wire.members.into_iter().map(|WireMember { id, name, address }| {
            RecordedMember { id: NodeId::new(id), name, address }
        });
        let written = LogTime::from_millis(wire.written_ms);
        Ok(Self {
            name,
            written,
            state,
            members: members.collect(),
            heads,
            listed_backups,
            audit_entries: wire.audit_entries,
        })
    }
}

fn sso_resets(state: &State, party: &PrincipalId) -> u32 {
    let PrincipalId::User(name) = party else { return 0 };
    state.sso_user(name).map_or(0, |user| user.resets)
}

/// Returns the parts of the state that a restore imports and that no other record has.
fn without_backups(state: &State) -> State {
    let clusters = state.clusters().map(|row| {
        // Numbers are never reused, even if the cluster's records are lost.
        let sequence_floor = row.sequence_floor.max(row.head.sequence);
        (row.id, Arc::new(Cluster { head: ClusterHead::default(), sequence_floor, ..row.clone() }))
    });
    let findings = state.findings.iter().filter(|(key, _)| {
        key.scope == FindingScope::Fleet && key.kind != FLEET_RECORD_OUTDATED.name
    });
    let released = state.objects.iter().filter(|(_, row)| row.lease.is_none());
    // A recovery refuses all earlier ID tokens.
    let sso_users = state.sso.users.iter().map(|(name, user)| {
        (name.clone(), Arc::new(SsoUser { logins: Vec::new(), ..SsoUser::clone(user) }))
    });
    // Only the names matter. They tell a recovery that the fleet sent notifications.
    let idle = ReceiverProgress { delivered: 0, sending: 0, since: LogTime::ZERO };
    let receivers = state.notifications.receivers.keys().map(|name| (name.clone(), idle)).collect();
    State {
        fleet: state.fleet.clone(),
        time: state.time,
        level: state.level,
        clusters: clusters.collect(),
        findings: findings.map(|(key, row)| (key.clone(), Arc::clone(row))).collect(),
        nodes: state.nodes.clone(),
        location: state.location,
        objects: released.map(|(key, row)| (*key, *row)).collect(),
        last_snapshot: state.last_snapshot.clone(),
        last_good_snapshot: state.last_good_snapshot.clone(),
        authority: state.authority.clone(),
        ca_rotation: state.ca_rotation.clone(),
        keys: KeyManagementState { replaced: OrdMap::new(), ..state.keys.clone() },
        principals: state.principals.clone(),
        change_delay: state.change_delay,
        erasures: state.erasures.clone(),
        retention: state.retention.clone(),
        coverage: state.coverage.clone(),
        drills: state.drills.clone(),
        // Key packages must not outlive a revoked grant or an erased cluster.
        access: AccessState { clusters: OrdMap::new(), ..state.access.clone() },
        personal_keys: state.personal_keys.clone(),
        cluster_limits: state.cluster_limits.clone(),
        sso: SsoState { users: sso_users.collect(), ..SsoState::default() },
        accepted_findings: state.accepted_findings.clone(),
        notifications: NotificationQueue { receivers, ..NotificationQueue::default() },
        ..State::default()
    }
}

/// Identifies a backup, also after a recovery has renumbered it.
fn backup_digest(backup: &BackupRow) -> [u8; 32] {
    let mut hash = Sha256::new();
    hash.update(backup.cluster.as_bytes());
    hash.update(backup.signed_sequence().get().to_le_bytes());
    hash.update(backup.manifest.as_bytes());
    hash.finalize()
}

fn invalid(field: &'static str) -> DecodeError {
    DecodeError::Field { what: RECORD_TYPE_NAME, field }
}

#[derive(Clone, PartialEq, Message)]
struct WireFleetRecord {
    #[prost(bytes = "vec", tag = "1")]
    state: Vec<u8>,
    #[prost(uint64, tag = "2")]
    written_ms: u64,
    #[prost(message, repeated, tag = "3")]
    members: Vec<WireMember>,
    #[prost(message, repeated, tag = "4")]
    heads: Vec<WireHead>,
    #[prost(bytes = "vec", repeated, tag = "5")]
    listed_backups: Vec<Vec<u8>>,
    #[prost(uint64, tag = "6")]
    audit_entries: u64,
}

#[derive(Clone, PartialEq, Message)]
struct WireMember {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, tag = "3")]
    address: String,
}

#[derive(Clone, PartialEq, Message)]
struct WireHead {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    #[prost(uint64, tag = "2")]
    sequence: u64,
}
