//! State rows for the backed-up clusters, with their latest backup and their agent instance.

use std::collections::BTreeMap;
use std::fmt;

use proto_types::{BundleId, ClusterId, Epoch, Level, LogTime, Sequence, SigningPublicKey};

use super::retention::SequenceRange;
use crate::levels::MANAGEMENT_LEVEL;
use crate::limits::{AGENT_VERSION_BYTES_MAX, KUBE_SYSTEM_UID_BYTES_MAX};

/// An ID that an agent generates at startup, which distinguishes agent instances of one cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AgentInstanceId([u8; 16]);

impl AgentInstanceId {
    /// The ID with which a coordinator writes for a cluster whose agent has no session yet.
    pub const STAND_IN: Self = Self(*b"coordinator-keys");

    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }
}

impl fmt::Display for AgentInstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for AgentInstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Instance({self})")
    }
}

/// The latest committed backup of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClusterHead {
    /// The sequence number, or 0 before the first backup.
    pub sequence: Sequence,
    /// The manifest, or `None` before the first backup.
    pub manifest: Option<BundleId>,
}

/// A workload cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    pub id: ClusterId,
    /// The cluster name, which is unique in the fleet.
    pub name: String,
    /// The public key that verifies everything the cluster sends.
    pub signing_key: SigningPublicKey,
    /// Labels that retention policies select on.
    pub labels: BTreeMap<String, String>,
    /// UID of the `kube-system` namespace, for a Kubernetes cluster.
    pub kube_system_uid: Option<String>,
    /// The UIDs from earlier enrollments and from the agent's backups, oldest first. They need not be
    /// unique in the fleet. The agent also reports the fingerprint of each cluster's CA as a UID.
    pub other_uids: Vec<String>,
    /// Log time of the registration.
    pub registered: LogTime,
    /// The active epoch, or 0 before any agent has acquired one. It never decreases.
    pub epoch: Epoch,
    /// The agent instance that holds the epoch.
    pub instance: Option<AgentInstanceId>,
    /// The latest committed backup. Only commits advance it.
    pub head: ClusterHead,
    /// The key lineage, which increases each time a new chain of keys starts.
    pub lineage: u32,
    /// Sequence numbers up to this value may have been used before a restore. The next backup's
    /// number exceeds both this value and the head's.
    pub sequence_floor: Sequence,
    /// The numbers that commits have skipped since the catalog was last merged, in ascending order. A
    /// backup with such a number is from another history, even if pruning has hidden the fork.
    pub skipped: Vec<SequenceRange>,
    /// The newest backup when a user last cleared a finding that held backups, or 0. Item counts are
    /// not compared with those of earlier backups.
    pub baseline: Sequence,
    /// The version of its agent; `None` if the agent is too old to report one, or has never run.
    pub agent: Option<AgentVersion>,
}

impl Cluster {
    /// Returns the `kube-system` UID of every Kubernetes cluster that is or was backed up under this
    /// name.
    pub fn known_uids(&self) -> impl Iterator<Item = &String> {
        self.kube_system_uid.iter().chain(&self.other_uids)
    }

    /// Returns the sequence number of the next backup.
    pub fn next_sequence(&self) -> Sequence {
        self.head.sequence.max(self.sequence_floor).next()
    }

    /// Whether the cluster has had no backup since the fleet was restored or recovered, or since its
    /// revocation ended.
    pub fn awaits_agent(&self) -> bool {
        self.sequence_floor.get() > 0 && self.head.sequence <= self.sequence_floor
    }

    /// Whether the cluster has an agent that is too old to follow schedules and run tasks.
    pub fn has_outdated_agent(&self) -> bool {
        self.instance.is_some() && self.agent.as_ref().is_none_or(|it| it.level < MANAGEMENT_LEVEL)
    }
}

/// Returns whether the text can be the UID of a `kube-system` namespace.
pub fn is_uid(uid: &str) -> bool {
    (1..=KUBE_SYSTEM_UID_BYTES_MAX).contains(&uid.len())
        && uid.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
}

/// The release of an agent, as reported by that agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentVersion {
    /// The version number, for display.
    pub version: String,
    /// The highest feature level that the agent supports.
    pub level: Level,
}

impl AgentVersion {
    /// Whether the version number is short and safe to display.
    pub fn is_valid(&self) -> bool {
        (1..=AGENT_VERSION_BYTES_MAX).contains(&self.version.len())
            && self.version.bytes().all(|byte| byte.is_ascii_graphic())
    }
}
