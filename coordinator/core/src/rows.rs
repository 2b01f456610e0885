//! The row types of the replicated state.
//!
//! Rows are plain data. The command handlers enforce the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use proto_types::{
    BundleId, BundleKind, ClusterId, DekId, Epoch, FleetId, KeyFingerprint, LeaseId, LogIndex,
    LogTime, NodeId, Sequence, Severity, SigningPublicKey,
};

use crate::agents::AgentVersion;
use crate::outcome::Outcome;

/// The public parts of a fleet's recovery key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveryPublicKey {
    /// The X25519 key, for HPKE.
    pub hpke: [u8; 32],
    /// The Ed25519 key.
    pub signing: [u8; 32],
}

impl RecoveryPublicKey {
    /// Returns the fingerprint that appears in the headers of key bundles and wrapped keys.
    pub fn fingerprint(&self) -> KeyFingerprint {
        KeyFingerprint::of_recovery_key(&self.hpke, &self.signing)
    }
}

/// The fleet's identity. `InitFleet` creates it, and a rotation can replace its recovery key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fleet {
    pub id: FleetId,
    pub name: String,
    /// Log time at which the fleet was created.
    pub created: LogTime,
    /// The public recovery key with which key bundles are encrypted.
    pub recovery: RecoveryPublicKey,
    /// Number of times that the state was restored from a snapshot.
    pub generation: u32,
    /// The restore that started this generation, unless it is the first.
    pub restored_from: Option<LeaseId>,
}

/// A snapshot restore in progress.
#[derive(Clone, PartialEq, Eq)]
pub struct SnapshotRestoreRow {
    /// The restore ID. It acts as the upload lease for the restore's bundles.
    pub id: LeaseId,
    /// Log index at which the restore started.
    pub index: LogIndex,
    /// Log time at which the restore started.
    pub begun: LogTime,
    /// SHA-256 of the whole encoded state.
    pub state_sha256: [u8; 32],
    /// Length of the whole encoded state.
    pub state_bytes: u64,
    /// The coordinators of the snapshot's fleet.
    pub nodes: BTreeSet<NodeId>,
    /// The chunks received so far, in order.
    pub pieces: imbl::Vector<Arc<[u8]>>,
    /// Total size of `pieces`.
    pub received: u64,
}

impl fmt::Debug for SnapshotRestoreRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Restore({}, {} of {} bytes)", self.id, self.received, self.state_bytes)
    }
}

/// An ID that an agent generates at startup, which distinguishes agent instances of one cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AgentInstanceId([u8; 16]);

impl AgentInstanceId {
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
    /// The newest backup when a user last cleared a finding that held backups, or 0. Item counts are
    /// not compared with those of earlier backups.
    pub baseline: Sequence,
    /// The version of its agent; `None` if the agent is too old to report one, or has never run.
    pub agent: Option<AgentVersion>,
}

impl Cluster {
    /// Returns the sequence number of the next backup.
    pub fn next_sequence(&self) -> Sequence {
        self.head.sequence.max(self.sequence_floor).next()
    }
}

/// The backup status of one source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proof {
    pub source: String,
    /// The status that the agent reported.
    pub state: ProofState,
}

/// The status in a [`Proof`]. Reasons never contain item names (K1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProofState {
    /// The source is complete, as confirmed by decrypting it again.
    Proved,
    /// The source was stored, but could not be confirmed as complete.
    Unproved { reason: String },
    /// The source was found to be wrong or incomplete.
    Failed { reason: String },
}

/// A committed backup. It is immutable except for its wrapped keys (B3).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PointRow {
    pub cluster: ClusterId,
    /// Sequence number within the cluster, starting at 1.
    pub sequence: Sequence,
    /// The preceding backup at commit time, which may have been pruned since. 0 for the first
    /// backup.
    pub parent: Sequence,
    /// The manifest. An unchanged backup uses its parent's manifest.
    pub manifest: BundleId,
    /// The full manifest on which an incremental manifest is based.
    pub base: Option<BundleId>,
    /// The key bundle that decrypts the backup.
    pub key_bundle: BundleId,
    /// The key bundle's wrapped keys. This is the only file that may be replaced, and only for the
    /// same key bundle.
    pub wraps: BundleId,
    /// Bundles that the parent did not need, sorted. Like `dropped`, it may list bundles that no
    /// longer exist.
    pub added: Vec<BundleId>,
    /// Bundles that the parent needed and this backup does not, sorted.
    pub dropped: Vec<BundleId>,
    /// All bundles required for a restore: config bundles, manifest, base manifest, key bundle and
    /// wrapped keys.
    pub needs: OrdSet<BundleId>,
    /// Log time of the commit. Never earlier than the parent's.
    pub committed: LogTime,
    /// Log index of the commit.
    pub index: LogIndex,
    /// The fleet's generation at the commit, which identifies the log that `index` refers to.
    pub generation: u32,
    /// Time at which the agent read the sources, by the agent's clock. It is not validated.
    pub taken: LogTime,
    /// The epoch of the agent.
    pub epoch: Epoch,
    /// The cluster's key lineage at the commit.
    pub lineage: u32,
    /// The upload lease, used to recognize an exact repeat of the commit.
    pub lease: Option<LeaseId>,
    /// The status of each source, sorted by source.
    pub proofs: Vec<Proof>,
    /// Number of restorable items.
    pub items: u64,
    /// Total plaintext size of the items.
    pub logical_bytes: u64,
    /// Size of one replica of the added bundles.
    pub stored_bytes_added: u64,
    /// For an unchanged backup, the cluster's signature over the [`proto_types::PointStatement`].
    /// Such a backup has no files of its own. Readers verify the signature.
    pub statement: Option<[u8; 64]>,
}

impl PointRow {
    /// Returns the backup's unique position among all commits of the fleet.
    pub const fn commit_position(&self) -> (u32, LogIndex) {
        (self.generation, self.index)
    }

    /// Whether the backup has no content: no items, or only directories and empty files.
    pub const fn is_empty(&self) -> bool {
        self.items == 0 || self.logical_bytes == 0
    }

    /// Returns whether the backup has at least one source and every source is complete. Only such
    /// backups count as good.
    pub fn is_proved(&self) -> bool {
        !self.proofs.is_empty() && self.proofs.iter().all(|proof| proof.state == ProofState::Proved)
    }
}

/// Immutable bundle metadata, recorded at commit time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BundleFacts {
    pub cluster: ClusterId,
    pub kind: BundleKind,
    /// Length of the file.
    pub bytes: u64,
    /// Sorted data key IDs: the keys that encrypt the blobs of a config bundle or manifest, or the
    /// keys that a key bundle contains.
    pub dek_ids: Vec<DekId>,
    /// For a manifest or key bundle, the previous one. For wrapped keys, the key bundle that they
    /// decrypt.
    pub predecessor: Option<BundleId>,
    /// For an incremental manifest, the full manifest on which it is based.
    pub base: Option<BundleId>,
    /// For wrapped keys, the number of recovery keys that precede the one that encrypts them.
    pub recovery: u32,
}

/// A bundle that committed backups require.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BundleRow {
    /// The immutable metadata.
    pub facts: Arc<BundleFacts>,
    /// Nodes that have the bundle on stable storage, according to their latest reports.
    pub holders: BTreeSet<NodeId>,
    /// Number of backups that require the bundle.
    pub points: u64,
    /// The generation of the bundle's object, if it is in the bucket.
    pub object: Option<LogIndex>,
    /// Whether the bundle was inline in its commit's log entry, so that Raft guarantees a quorum
    /// has it. Cleared once `holders` lists a quorum (decision 0018).
    pub in_log: bool,
}

impl BundleRow {
    /// Returns whether the bundle has no known copy on any node or in the bucket.
    pub fn has_no_copy(&self) -> bool {
        self.holders.is_empty() && self.object.is_none() && !self.in_log
    }
}

/// The storage location of bundles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum BundleHome {
    /// On the disks of the coordinators.
    #[default]
    Disks,
    /// In the bucket that every coordinator is configured to use.
    Bucket,
}

impl BundleHome {
    /// Returns the name used in messages, metrics and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Disks => "disks",
            Self::Bucket => "bucket",
        }
    }
}

/// The bundle storage location, and the state of any migration to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BundleHomeState {
    /// The location for the bundles of new backups.
    pub to: BundleHome,
    /// Log index at which the location was set, or 0 if it never was.
    pub began: LogIndex,
    /// The object generation of the current or last migration to the bucket.
    pub copies: LogIndex,
    /// Whether every bundle has reached the location, so that other copies may be deleted.
    pub settled: bool,
    /// Log index of the last change to this row.
    pub changed: LogIndex,
}

impl Default for BundleHomeState {
    fn default() -> Self {
        let never = LogIndex::new(0);
        Self { to: BundleHome::Disks, began: never, copies: never, settled: true, changed: never }
    }
}

/// A bucket object that no committed backup needs, because it is being uploaded or awaits deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectRow {
    /// Length of the bundle.
    pub bytes: u64,
    /// The upload lease, or `None` if the object is to be deleted.
    pub lease: Option<LeaseId>,
    /// Set if retention released it. Its deletion then waits while a snapshot needs it.
    pub pruned: Option<PrunedObject>,
}

impl ObjectRow {
    /// An object that is to be deleted regardless of snapshots.
    pub(crate) const fn unneeded(bytes: u64) -> Self {
        Self { bytes, lease: None, pruned: None }
    }
}

/// The origin of an object whose last backup was pruned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PrunedObject {
    /// The log entry that pruned it.
    pub index: LogIndex,
    /// The cluster that it belonged to.
    pub cluster: ClusterId,
    /// The kind of bundle.
    pub kind: BundleKind,
}

/// A snapshot that a user saved with `snapshot save`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ManualSnapshot {
    /// The log index of its state.
    pub index: LogIndex,
    /// Log time when it was saved.
    pub saved: LogTime,
}

/// The result of a scheduled snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SnapshotRow {
    /// The scheduled time.
    pub due: LogTime,
    /// Log time at which the result was recorded.
    pub ended: LogTime,
    /// The target's URL, without credentials.
    pub target: String,
    /// The snapshot's name at the target, or empty if it failed before it had one.
    pub name: String,
    /// Log index of the snapshot's state.
    pub index: LogIndex,
    /// The leader's term.
    pub term: u64,
    pub bytes: u64,
    /// Milliseconds from the start until the snapshot was read back.
    pub took_ms: u64,
    /// SHA-256 hash of the file as read back from the target, or `None` if the snapshot failed.
    pub sha256: Option<[u8; 32]>,
    /// The error message, or empty on success. Never contains an item name (K1).
    pub problem: String,
}

impl SnapshotRow {
    /// Returns whether the snapshot was read back from its target and verified.
    pub const fn is_good(&self) -> bool {
        self.sha256.is_some()
    }
}

/// An upload in progress. It is active from the log entry that opens it until the entry that ends
/// it, regardless of any clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UploadLease {
    pub cluster: ClusterId,
    /// The agent's epoch.
    pub epoch: Epoch,
    /// The preceding backup, or 0 for the first backup.
    pub parent: Sequence,
    /// Log index at which the lease was opened.
    pub index: LogIndex,
    /// Duration that each renewal grants.
    pub ttl_ms: u64,
    /// Time from which the leader may propose to end the lease.
    pub expires: LogTime,
    /// The parent's bundles, which are not deleted while the lease is active.
    pub pinned: OrdSet<BundleId>,
}

/// The purpose of a read lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadPurpose {
    /// A restore.
    Restore,
    /// An export to a file.
    Export,
    /// A check that the backup can be decrypted.
    Drill,
    /// A coordinator snapshot that includes bundles.
    Snapshot,
}

impl ReadPurpose {
    /// Returns the name used in messages, metrics and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Restore => "restore",
            Self::Export => "export",
            Self::Drill => "drill",
            Self::Snapshot => "snapshot",
        }
    }
}

/// A read in progress, with the same lifetime rules as an [`UploadLease`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadLease {
    pub cluster: ClusterId,
    /// The backup being read.
    pub sequence: Sequence,
    pub purpose: ReadPurpose,
    /// Log index at which the lease was opened.
    pub index: LogIndex,
    /// Duration that each renewal grants.
    pub ttl_ms: u64,
    /// Time from which the leader may propose to end the lease.
    pub expires: LogTime,
    /// The backup's bundles, which are not deleted while the lease is active.
    pub pinned: OrdSet<BundleId>,
}

/// The cached results of a client's latest writes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Session {
    /// Log time of the last request.
    pub last_used: LogTime,
    /// The highest request number whose result was evicted. Requests up to this number are
    /// rejected.
    pub forgotten: u64,
    /// Results by request number, at most [`crate::limits::SESSION_RESULTS_MAX`].
    pub results: OrdMap<u64, Outcome>,
}

/// Coordinator metadata that Raft does not track. Rows of removed nodes are kept permanently, so
/// that IDs are never reused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRow {
    pub id: NodeId,
    /// The node name. Empty for a removed initial member.
    pub name: String,
    /// The gRPC address, as `host:port`. Empty for a removed initial member.
    pub address: String,
    /// Whether the node is still a member.
    pub state: NodeState,
    /// Log time at which the node entered this state.
    pub since: LogTime,
}

/// The membership state in a [`NodeRow`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    /// The node may participate.
    Admitted,
    /// The node may never participate again.
    Removed,
}

/// A record of a forced recovery, which made one node the only voter after the quorum was
/// permanently lost.
///
/// It is kept permanently, to distinguish this fleet's history from any that the lost coordinators
/// might continue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForcedRecoveryRow {
    /// Consecutive number, starting at 1.
    pub number: u64,
    /// The surviving node.
    pub node: NodeId,
    /// Log time of the recovery.
    pub at: LogTime,
    /// Log index of the recovery.
    pub index: LogIndex,
    /// The last index that the node knew to be committed. The recovery forcibly committed the
    /// entries after it.
    pub committed: LogIndex,
    /// The nodes that the recovery removed.
    pub removed: BTreeSet<NodeId>,
    /// The lowest node ID assigned after the recovery.
    pub ids_from: NodeId,
    /// The lowest epoch issued after the recovery.
    pub epochs_from: Epoch,
    /// Number of required bundles that had no copy after the recovery.
    pub lost_bundles: u64,
    /// Number of backups that required one of those bundles.
    pub lost_points: u64,
}

/// A voter change in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterChangeRow {
    /// The voters after the change.
    pub voters: BTreeSet<NodeId>,
    /// The node that the change removes from the fleet.
    pub remove: Option<NodeId>,
    /// Log index at which the change started.
    pub begun: LogIndex,
    /// Whether every required bundle is on a quorum of the new voters, so that the change can
    /// proceed to Raft. From then on, commits need both quorums.
    pub sealed: bool,
}

/// A jump of the voters' clocks (T1), as observed by the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClockJump {
    /// Milliseconds by which the median clock is ahead of the log time expected from elapsed time.
    /// Negative if it is behind.
    pub by_ms: i64,
    /// Whether the elapsed time was known. If not, every coordinator had been stopped, and the jump
    /// is relative to the last log time.
    pub elapsed_known: bool,
    /// The nodes whose clocks disagree with log time.
    pub nodes: BTreeSet<NodeId>,
}

/// The record of frozen time, during which pruning and the expiry of leases and holds are paused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimeFreeze {
    /// Log time at which the jump was detected.
    pub since: LogTime,
    pub jump: ClockJump,
}

/// The scope of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingScope {
    /// The whole fleet.
    Fleet,
    /// One coordinator.
    Node(NodeId),
    /// One workload cluster.
    Cluster(ClusterId),
}

impl fmt::Display for FindingScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fleet => f.write_str("fleet"),
            Self::Node(node) => write!(f, "node {node}"),
            Self::Cluster(cluster) => write!(f, "cluster {cluster}"),
        }
    }
}

/// Identifies a finding by scope, kind and subject.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FindingKey {
    pub scope: FindingScope,
    /// Stable identifier of the kind, consisting of lowercase letters, digits and hyphens.
    pub kind: String,
    /// Distinguishes findings of the same kind, and may be empty. Never contains an item name (K1).
    pub subject: String,
}

/// A problem or notice for users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The severity with which the finding was last raised.
    pub severity: Severity,
    /// Log time when it was first raised.
    pub since: LogTime,
    /// Log time when it was last raised.
    pub last_seen: LogTime,
    /// Description of the problem.
    pub message: String,
    /// Suggested fix.
    pub remedy: String,
    /// Backups that it holds, oldest first. Read them with [`crate::State::held_by`].
    pub held: Vec<Sequence>,
}

/// The fleet's CA. `SetAuthority` sets it once, and only rotations replace it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Authority {
    /// The DER-encoded root certificate.
    pub root_certificate: Vec<u8>,
    /// The root's private key, encrypted with the recovery key. Coordinators cannot decrypt it.
    pub sealed_root_key: Vec<u8>,
}

/// A one-time token with which a coordinator joins, identified by the SHA-256 hash of its secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The new node's name.
    pub name: String,
    /// The node's gRPC address, as `host:port`.
    pub address: String,
    /// Log time at which the token expires.
    pub expires: LogTime,
    /// Set once the token is redeemed.
    pub redeemed: Option<JoinTokenRedemption>,
}

/// The node and key that redeemed a [`JoinToken`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JoinTokenRedemption {
    /// The assigned node ID.
    pub node: NodeId,
    /// SHA-256 of the public key that was certified.
    pub key: [u8; 32],
}
