//! Commands for the replicated state machine.
//!
//! Each command carries all of its inputs: the proposer generates IDs and nonces, and the leader
//! sets the time. The coordinator's service layer authorizes a command before it is proposed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto_types::{
    BundleId, ClusterId, Epoch, FleetId, LeaseId, Level, LogIndex, LogTime, NodeId, Sequence,
    SessionId, Severity, SigningPublicKey,
};

use crate::agents::RecordAgent;
use crate::audit::{AuditSender, AuditSubject};
use crate::dropped_bundles::{BundlePrefix, DroppedBundles};
use crate::enrollment::{
    CreateEnrolToken, DecideEnrolment, RecordCertificate, RedeemEnrolToken, RevokeParty,
};
use crate::holds::HoldPoint;
use crate::keys::KeysCommand;
use crate::pending_changes::{DecideAct, PerformAct, RequestAct, SetActDelay};
use crate::retention::{PROTECTION_LEVEL, RETENTION_LEVEL, RemovePoints, SetLabels, SetPolicies};
use crate::rows::{
    AgentInstanceId, BundleHome, ClockJump, FindingKey, Proof, ProofState, ReadPurpose,
    RecoveryPublicKey, SnapshotRow,
};
use crate::voters::Voters;

/// The payload of one Raft log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The client session and the request's number within it, starting at 1. `None` for the
    /// coordinators' own commands.
    ///
    /// A duplicate request returns the cached outcome without running again, unless that outcome
    /// was a retryable rejection.
    pub session: Option<(SessionId, u64)>,
    /// The leader's time. Log time becomes the later of this value and its current value.
    pub time: LogTime,
    /// The sender, for the audit log, as set by the authenticating coordinator. `None` in entries
    /// that predate the audit log, which are not audited.
    pub sender: Option<AuditSender>,
    pub command: Command,
}

/// Raft metadata for a log entry. It is identical on every node.
#[derive(Debug, Clone, Copy)]
pub struct LogContext<'a> {
    /// The entry's log index.
    pub index: LogIndex,
    /// The voters as of this index.
    pub voters: &'a Voters,
}

/// A change to the replicated state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Creates the fleet. The first command of every log.
    InitFleet(InitFleet),
    /// Adds a workload cluster.
    RegisterCluster(RegisterCluster),
    /// Makes an agent instance the only one that may commit backups for its cluster.
    AcquireEpoch(AcquireEpoch),
    /// Starts an upload.
    OpenUpload(OpenUpload),
    /// Extends an upload or read lease.
    RenewLease(RenewLease),
    /// Ends an upload without committing it.
    EndUpload(EndUpload),
    /// Commits a backup.
    CommitPoint(Box<CommitPoint>),
    /// Pins a backup while it is being read.
    OpenReadLease(OpenReadLease),
    /// Releases a read lease.
    EndReadLease(EndReadLease),
    /// Ends expired leases. Proposed by the leader, because a lease ends only through a log entry.
    ExpireLeases(ExpireLeases),
    /// Removes sessions that have been idle for [`crate::limits::SESSION_IDLE_MS`].
    ExpireSessions(ExpireSessions),
    /// Records the bundles that a node found present or missing on its disk.
    RecordHolders(RecordHolders),
    /// Opens or updates a finding.
    RaiseFinding(RaiseFinding),
    /// Closes a finding.
    ClearFinding(ClearFinding),
    /// Admits a coordinator and assigns its ID.
    AddNode(AddNode),
    /// Starts a change to the set of voters.
    BeginChange(BeginChange),
    /// Allows the Raft membership change to proceed once every required bundle is on a quorum of
    /// the new voters. The leader retries it until it is accepted.
    SealChange(VoterChangeRef),
    /// Ends the voter change. Proposed by the leader once Raft has the new voters, or by an admin
    /// to cancel a change that is not yet sealed.
    EndChange(VoterChangeRef),
    /// Removes a non-voting coordinator.
    RemoveNode(RemoveNode),
    /// Proves that the leader did not change while a snapshot was read from it (S1). Only that
    /// leader appends it, in the same term, after the last byte. It does not modify the state.
    SealSnapshot(SealSnapshot),
    /// Starts restoring a coordinator snapshot into an empty fleet.
    BeginRestore(BeginRestore),
    /// Adds the next chunk of the snapshot's state.
    RestorePiece(RestorePiece),
    /// Activates the restored state.
    FinishRestore(FinishRestore),
    /// Cancels the snapshot restore.
    AbandonRestore(AbandonRestore),
    /// Makes a node the only voter after the quorum is permanently lost.
    ///
    /// Never proposed through Raft. It is written directly to the stopped node's log, after the
    /// corresponding membership entry.
    RecoverByForce(Box<RecoverByForce>),
    /// Changes a coordinator's address.
    MoveNode(MoveNode),
    /// Starts or completes a migration of bundles between the coordinators' disks and the bucket.
    SetBundleHome(SetBundleHome),
    /// Registers a bucket object before its first byte is written.
    AnnounceObject(AnnounceObject),
    /// Records the objects that the leader copied to the bucket, found missing or deleted.
    RecordObjects(RecordObjects),
    /// Records the result of a scheduled snapshot.
    RecordSnapshot(Box<RecordSnapshot>),
    /// Records that a user saved a snapshot of the state at this log index.
    RecordManualSnapshot(LogIndex),
    /// Records the fleet's CA. It can be set only once.
    SetAuthority(SetAuthority),
    /// Creates a one-time token with which a coordinator can join.
    CreateJoinToken(CreateJoinToken),
    /// Admits the coordinator for which a join token was created.
    RedeemJoinToken(RedeemJoinToken),
    /// Raises the active feature level once every member supports it. Proposed by the leader.
    RaiseLevel(RaiseLevel),
    /// Records a clock jump (T1). Nothing expires until an admin confirms the time. Proposed by the
    /// leader.
    FreezeTime(FreezeTime),
    /// Records an admin's confirmation that the clocks are correct. The entry's time is the median
    /// of the clocks.
    ConfirmTime(ConfirmTime),
    /// Records an audit event for an action that has no command, or for a request that was rejected
    /// before it became a command.
    RecordAct(Box<RecordAct>),
    /// A key management command, such as a rotation or a share attestation.
    Keys(Box<KeysCommand>),
    /// Creates an enrollment token for agents or a user.
    CreateEnrolToken(Box<CreateEnrolToken>),
    /// Enrolls the token's holder, or queues the enrollment for approval.
    RedeemEnrolToken(Box<RedeemEnrolToken>),
    /// Records the renewal of a principal's still valid certificate.
    RecordCertificate(RecordCertificate),
    /// Revokes all certificates of a principal.
    RevokeParty(RevokeParty),
    /// Approves or rejects a pending agent enrollment.
    DecideEnrolment(DecideEnrolment),
    /// Creates a pending change, which needs a second admin's approval and a delay.
    RequestAct(RequestAct),
    /// Approves or cancels a pending change.
    DecideAct(DecideAct),
    /// Executes a pending change that is due. Proposed by the leader.
    PerformAct(PerformAct),
    /// Increases the delay for pending changes.
    SetActDelay(SetActDelay),
    /// Protects a backup from deletion until a date.
    HoldPoint(HoldPoint),
    /// Replaces the retention policies. If a cluster would keep fewer backups, this creates a
    /// pending change.
    SetPolicies(SetPolicies),
    /// Changes a cluster's labels. If the cluster would keep fewer backups, this creates a pending
    /// change.
    SetLabels(Box<SetLabels>),
    /// Prunes backups that no policy or hold keeps. Proposed by the leader.
    RemovePoints(RemovePoints),
    /// Records the version of a cluster's agent.
    RecordAgent(RecordAgent),
}

impl Command {
    /// The command's name, for logs and metric labels.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::InitFleet(_) => "init_fleet",
            Self::RegisterCluster(_) => "register_cluster",
            Self::AcquireEpoch(_) => "acquire_epoch",
            Self::OpenUpload(_) => "open_upload",
            Self::RenewLease(_) => "renew_lease",
            Self::EndUpload(_) => "end_upload",
            Self::CommitPoint(_) => "commit_point",
            Self::OpenReadLease(_) => "open_read_lease",
            Self::EndReadLease(_) => "end_read_lease",
            Self::ExpireLeases(_) => "expire_leases",
            Self::ExpireSessions(_) => "expire_sessions",
            Self::RecordHolders(_) => "record_holders",
            Self::RaiseFinding(_) => "raise_finding",
            Self::ClearFinding(_) => "clear_finding",
            Self::AddNode(_) => "add_node",
            Self::BeginChange(_) => "begin_change",
            Self::SealChange(_) => "seal_change",
            Self::EndChange(_) => "end_change",
            Self::RemoveNode(_) => "remove_node",
            Self::SealSnapshot(_) => "seal_snapshot",
            Self::BeginRestore(_) => "begin_restore",
            Self::RestorePiece(_) => "restore_piece",
            Self::FinishRestore(_) => "finish_restore",
            Self::AbandonRestore(_) => "abandon_restore",
            Self::RecoverByForce(_) => "recover_by_force",
            Self::MoveNode(_) => "move_node",
            Self::SetBundleHome(_) => "set_bundle_home",
            Self::AnnounceObject(_) => "announce_object",
            Self::RecordObjects(_) => "record_objects",
            Self::RecordSnapshot(_) => "record_snapshot",
            Self::RecordManualSnapshot(_) => "record_manual_snapshot",
            Self::SetAuthority(_) => "set_authority",
            Self::CreateJoinToken(_) => "create_join_token",
            Self::RedeemJoinToken(_) => "redeem_join_token",
            Self::RaiseLevel(_) => "raise_level",
            Self::FreezeTime(_) => "freeze_time",
            Self::ConfirmTime(_) => "confirm_time",
            Self::RecordAct(_) => "record_act",
            Self::Keys(command) => command.name(),
            Self::CreateEnrolToken(_) => "create_enrol_token",
            Self::RedeemEnrolToken(_) => "redeem_enrol_token",
            Self::RecordCertificate(_) => "record_certificate",
            Self::RevokeParty(_) => "revoke_party",
            Self::DecideEnrolment(_) => "decide_enrolment",
            Self::RequestAct(_) => "request_act",
            Self::DecideAct(_) => "decide_act",
            Self::PerformAct(_) => "perform_act",
            Self::SetActDelay(_) => "set_act_delay",
            Self::HoldPoint(_) => "hold_point",
            Self::SetPolicies(_) => "set_policies",
            Self::SetLabels(_) => "set_labels",
            Self::RemovePoints(_) => "remove_points",
            Self::RecordAgent(_) => "record_agent",
        }
    }

    /// Returns whether the command requires its feature level to be active.
    ///
    /// The exceptions are raising the level, and forced recovery, which no leader proposes and
    /// which is read only by the node that wrote it.
    pub const fn requires_active_level(&self) -> bool {
        !matches!(self, Self::RaiseLevel(_) | Self::RecoverByForce(_))
    }

    /// Returns the feature level that is required to apply the command. A new command gets the
    /// level of the release that introduces it.
    pub fn level(&self) -> Level {
        match self {
            Self::RecordManualSnapshot(_) => crate::CATALOG_LEVEL,
            Self::CommitPoint(commit) if commit.has_inline_bundles() => Level::new(2),
            Self::Keys(command) if command.requires_level_3() => Level::new(3),
            Self::HoldPoint(_) => Level::new(3),
            Self::RaiseFinding(command) if !command.held.is_empty() => PROTECTION_LEVEL,
            Self::RemovePoints(command) if !command.verified.is_empty() => PROTECTION_LEVEL,
            Self::RecordAgent(_) => PROTECTION_LEVEL,
            Self::SetPolicies(_) | Self::SetLabels(_) | Self::RemovePoints(_) => RETENTION_LEVEL,
            Self::InitFleet(_)
            | Self::RegisterCluster(_)
            | Self::AcquireEpoch(_)
            | Self::OpenUpload(_)
            | Self::RenewLease(_)
            | Self::EndUpload(_)
            | Self::CommitPoint(_)
            | Self::OpenReadLease(_)
            | Self::EndReadLease(_)
            | Self::ExpireLeases(_)
            | Self::ExpireSessions(_)
            | Self::RecordHolders(_)
            | Self::RaiseFinding(_)
            | Self::ClearFinding(_)
            | Self::AddNode(_)
            | Self::BeginChange(_)
            | Self::SealChange(_)
            | Self::EndChange(_)
            | Self::RemoveNode(_)
            | Self::SealSnapshot(_) => Level::new(1),
            // Later log entries may need the new level.
            Self::RaiseLevel(command) => command.to,
            Self::FreezeTime(_)
            | Self::ConfirmTime(_)
            | Self::BeginRestore(_)
            | Self::RestorePiece(_)
            | Self::FinishRestore(_)
            | Self::AbandonRestore(_)
            | Self::RecoverByForce(_)
            | Self::MoveNode(_)
            | Self::SetBundleHome(_)
            | Self::AnnounceObject(_)
            | Self::RecordObjects(_)
            | Self::RecordSnapshot(_)
            | Self::SetAuthority(_)
            | Self::CreateJoinToken(_)
            | Self::RedeemJoinToken(_)
            | Self::RecordAct(_)
            | Self::Keys(_)
            | Self::CreateEnrolToken(_)
            | Self::RedeemEnrolToken(_)
            | Self::RecordCertificate(_)
            | Self::RevokeParty(_)
            | Self::DecideEnrolment(_)
            | Self::RequestAct(_)
            | Self::DecideAct(_)
            | Self::PerformAct(_)
            | Self::SetActDelay(_) => Level::new(2),
        }
    }
}

/// See [`Command::InitFleet`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitFleet {
    /// The fleet ID, generated by the proposer.
    pub fleet: FleetId,
    /// The fleet name. Like a cluster name, it is an RFC 1123 label.
    pub name: String,
    /// The public parts of the recovery key.
    pub recovery: RecoveryPublicKey,
}

/// See [`Command::RegisterCluster`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterCluster {
    /// The cluster ID, generated by the proposer.
    pub cluster: ClusterId,
    /// The cluster name, which is unique in the fleet.
    pub name: String,
    /// The public key that verifies everything the cluster sends.
    pub signing_key: SigningPublicKey,
    /// Labels that retention policies select on.
    pub labels: BTreeMap<String, String>,
    /// UID of the `kube-system` namespace, for a Kubernetes cluster. Unique in the fleet.
    pub kube_system_uid: Option<String>,
}

/// See [`Command::AcquireEpoch`]. The active instance gets its current epoch again. Any other
/// instance gets a new epoch, which ends the previous instance's uploads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcquireEpoch {
    /// The agent's cluster.
    pub cluster: ClusterId,
    /// Generated by the agent at startup.
    pub instance: AgentInstanceId,
}

/// See [`Command::OpenUpload`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenUpload {
    /// The agent's cluster.
    pub cluster: ClusterId,
    /// The agent's epoch.
    pub epoch: Epoch,
    /// Generated by the proposer.
    pub lease: LeaseId,
    /// The preceding backup, which must be the head, or 0 for the first backup. Its bundles stay
    /// pinned while the lease is active.
    pub parent: Sequence,
    /// Lease duration in milliseconds, measured from creation and from each renewal.
    pub ttl_ms: u64,
}

/// See [`Command::RenewLease`]. An expired lease can still be renewed until a log entry ends it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenewLease {
    /// An upload or read lease.
    pub lease: LeaseId,
}

/// See [`Command::EndUpload`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndUpload {
    /// The upload's lease.
    pub lease: LeaseId,
    pub reason: UploadEnd,
}

/// The reason why an agent ends an upload without committing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UploadEnd {
    /// The agent canceled the upload.
    Abandoned,
    /// The upload failed.
    Failed,
}

/// See [`Command::CommitPoint`]. Repeating the head's commit returns the same outcome. The repeat
/// may omit the added bundles.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitPoint {
    /// The agent's cluster.
    pub cluster: ClusterId,
    /// The agent's epoch.
    pub epoch: Epoch,
    /// The upload lease. Required if the content changed, unless the commit carries its bundles
    /// inline.
    pub lease: Option<LeaseId>,
    /// The new backup's sequence number, which must be the cluster's next one. The first is 1.
    pub sequence: Sequence,
    /// The head's manifest, or zero for the first backup.
    pub parent_manifest: BundleId,
    /// Time at which the agent read the sources, by the agent's clock.
    pub taken: LogTime,
    pub content: CommitContent,
    /// The backup status, with one entry per source.
    pub proofs: Vec<Proof>,
    /// Number of restorable items in the whole backup.
    pub items: u64,
    /// Total plaintext size of the items.
    pub logical_bytes: u64,
}

/// The content of a backup, relative to its parent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommitContent {
    /// The backup has a new manifest.
    Changed(ChangedContent),
    /// The backup is identical to its parent. The signature covers the
    /// [`proto_types::PointStatement`] of this commit, with the head's manifest and key bundle.
    Unchanged {
        /// Ed25519 signature by the cluster's signing key.
        signature: [u8; 64],
    },
}

/// The bundles of a backup that differs from its parent.
///
/// The backup requires its parent's bundles, minus `dropped`, plus `added`. That set must contain
/// exactly one key bundle and its wrapped keys, the manifest, and the base of an incremental
/// manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangedContent {
    /// Bundles created for this backup.
    pub added: Vec<AddedBundle>,
    /// Bundles that the parent requires and this backup does not. Build it by collecting their IDs.
    pub dropped: DroppedBundles,
    /// The new manifest, which is among `added`.
    pub manifest: BundleId,
    /// The key bundle that decrypts the backup.
    pub key_bundle: BundleId,
    /// The wrapped keys for that key bundle.
    pub wraps: BundleId,
}

/// A bundle that a commit adds.
///
/// The receiving coordinator must fill this in from the file that it verified, never from the
/// agent's request, because `apply` cannot check that the ID and the header belong to the same
/// file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddedBundle {
    /// SHA-256 of the file.
    pub id: BundleId,
    /// Length of the file.
    pub bytes: u64,
    /// The plaintext header, exactly as signed.
    pub header: Vec<u8>,
    /// The signature of the header.
    pub signature: [u8; 64],
    /// The nodes that have the bundle on stable storage.
    pub holders: Vec<NodeId>,
    /// Whether the bundle is in the bucket under the name announced for this upload, and was read
    /// back intact.
    pub in_bucket: bool,
    /// The whole file if it is stored inline in this entry (decision 0018). Empty if the nodes or
    /// the bucket already have it.
    pub carried: Vec<u8>,
}

/// See [`Command::OpenReadLease`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenReadLease {
    /// Generated by the proposer.
    pub lease: LeaseId,
    pub cluster: ClusterId,
    /// The backup to read. Its bundles stay pinned while the lease is active.
    pub sequence: Sequence,
    pub purpose: ReadPurpose,
    /// Lease duration in milliseconds, measured from creation and from each renewal.
    pub ttl_ms: u64,
}

/// See [`Command::EndReadLease`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndReadLease {
    pub lease: LeaseId,
}

/// See [`Command::ExpireLeases`]. Leases that were renewed in the meantime are skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpireLeases {
    /// At most [`crate::limits::EXPIRED_MAX`] leases, from [`crate::State::leases_due`].
    pub leases: Vec<LeaseId>,
}

/// See [`Command::ExpireSessions`]. Sessions that were used in the meantime are skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpireSessions {
    /// At most [`crate::limits::EXPIRED_MAX`] sessions, from [`crate::State::sessions_due`].
    pub sessions: Vec<SessionId>,
}

/// See [`Command::RecordHolders`]. `absent` is applied even if that leaves a bundle on less than a
/// quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordHolders {
    /// The node that checked its own files.
    pub node: NodeId,
    /// Bundles that the node has on stable storage. Unknown IDs are ignored.
    pub present: Vec<BundleId>,
    /// Bundles that are missing or damaged on the node.
    pub absent: Vec<BundleId>,
    /// The value of [`crate::Home::changed`] that the node had applied when it checked. A copy
    /// reported before the latest change may have been deleted since.
    pub home: LogIndex,
}

/// See [`Command::RaiseFinding`]. A finding that is raised again keeps its `since`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaiseFinding {
    pub key: FindingKey,
    pub severity: Severity,
    /// Description of the problem. Never names an item, because coordinators hold no plaintext
    /// (K1).
    pub message: String,
    /// Suggested fix.
    pub remedy: String,
    /// Backups of the cluster to hold while the finding is open, in addition to those it holds already.
    pub held: Vec<Sequence>,
}

/// See [`Command::ClearFinding`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClearFinding {
    pub key: FindingKey,
}

/// See [`Command::AddNode`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddNode {
    /// The node name: an RFC 1123 label that is unique among the fleet's members.
    pub name: String,
    /// The node's gRPC address, as `host:port`.
    pub address: String,
}

/// See [`Command::BeginChange`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BeginChange {
    /// The voters after the change, with exactly one added or removed.
    pub voters: BTreeSet<NodeId>,
    /// The departing voter, if it should also be removed from the fleet.
    pub remove: Option<NodeId>,
}

/// Identifies the voter change for [`Command::SealChange`] and [`Command::EndChange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VoterChangeRef {
    /// Log index at which the change started.
    pub begun: LogIndex,
}

/// See [`Command::RemoveNode`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoveNode {
    pub node: NodeId,
}

/// See [`Command::SealSnapshot`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SealSnapshot {
    /// Generated per snapshot, so that each snapshot has its own log entry.
    pub nonce: [u8; 16],
}

/// See [`Command::BeginRestore`]. Repeating it for the same state returns the progress so far.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BeginRestore {
    /// Identifies the restore, as a lease ID identifies an upload. Generated by the proposer.
    pub restore: LeaseId,
    /// The snapshot's fleet ID. It must match this fleet, because every bundle's encryption and
    /// signature are bound to it.
    pub fleet: FleetId,
    /// The snapshot's fleet name.
    pub fleet_name: String,
    /// Whether to skip the check of the fleet name.
    pub force: bool,
    /// SHA-256 of the encoded state.
    pub state_sha256: [u8; 32],
    /// Length of the encoded state.
    pub state_bytes: u64,
    /// The snapshot's coordinators, which must not rejoin.
    pub nodes: BTreeSet<NodeId>,
}

/// See [`Command::RestorePiece`]. Chunks must arrive in order. Idempotent.
#[derive(Clone, PartialEq, Eq)]
pub struct RestorePiece {
    /// The restore ID.
    pub restore: LeaseId,
    /// Byte offset of the chunk in the encoded state.
    pub offset: u64,
    /// At most [`crate::limits::RESTORE_PIECE_BYTES_MAX`].
    pub bytes: Arc<[u8]>,
}

impl std::fmt::Debug for RestorePiece {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RestorePiece({}, {}, {} bytes)", self.restore, self.offset, self.bytes.len())
    }
}

/// See [`Command::FinishRestore`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinishRestore {
    /// The restore ID.
    pub restore: LeaseId,
}

/// See [`Command::AbandonRestore`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AbandonRestore {
    /// The restore ID.
    pub restore: LeaseId,
}
/// See [`Command::RecoverByForce`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoverByForce {
    /// The surviving node.
    pub node: NodeId,
    /// The node's name.
    pub name: String,
    /// The node's gRPC address, as `host:port`.
    pub address: String,
    /// All Raft members before the recovery.
    pub members: BTreeSet<NodeId>,
    /// The last log index that the node knew to be committed.
    pub committed: LogIndex,
}

/// See [`Command::MoveNode`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveNode {
    pub node: NodeId,
    /// The node's name. Used only for an initial member, whose name is known only to Raft.
    pub name: String,
    /// The new address, as `host:port`.
    pub address: String,
}
/// See [`Command::SetBundleHome`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetBundleHome {
    /// Starts a migration. New bundles go to the destination immediately, and existing bundles are
    /// copied there.
    Begin {
        /// The destination.
        to: BundleHome,
    },
    /// Completes the migration once every bundle is at the destination. The leader retries it until
    /// it is accepted.
    Settle {
        /// Log index at which the migration started.
        began: LogIndex,
    },
}

/// See [`Command::AnnounceObject`]. Idempotent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AnnounceObject {
    /// The upload lease.
    pub lease: LeaseId,
    pub bundle: BundleId,
    /// The bundle's size.
    pub bytes: u64,
}

/// See [`Command::RecordObjects`]. `absent` is applied even if that leaves a bundle without any
/// copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordObjects {
    /// Log index at which the migration started. `present` is ignored unless that migration is the
    /// current one.
    pub began: LogIndex,
    /// Bundles that are now in the bucket and were read back intact. Unknown IDs are ignored.
    pub present: Vec<BundleId>,
    /// Bundles whose object is missing or damaged.
    pub absent: Vec<BundleId>,
    /// Deleted objects, from [`crate::State::objects_to_delete`].
    pub gone: Vec<(LogIndex, BundleId)>,
}

/// See [`Command::RecordSnapshot`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordSnapshot {
    /// The snapshot's result. `ended` is set when the command is applied.
    pub snapshot: SnapshotRow,
}

/// See [`Command::SetAuthority`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetAuthority {
    /// The DER-encoded root certificate.
    pub root_certificate: Vec<u8>,
    /// The root's private key, encrypted with the recovery key.
    pub sealed_root_key: Vec<u8>,
}

/// See [`Command::CreateJoinToken`]. Idempotent until the token is used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateJoinToken {
    /// SHA-256 hash of the token's secret. Coordinators never store the secret.
    pub token: [u8; 32],
    /// The new node's name, as in [`AddNode`].
    pub name: String,
    /// The node's gRPC address, as `host:port`.
    pub address: String,
    /// Milliseconds until the token expires.
    pub ttl_ms: u64,
}

/// See [`Command::RedeemJoinToken`]. Idempotent until the token expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedeemJoinToken {
    /// SHA-256 of the token's secret.
    pub token: [u8; 32],
    /// SHA-256 hash of the public key to certify. The sender has proved possession of the key.
    pub key: [u8; 32],
}

/// See [`Command::RaiseLevel`]. Has no effect unless the level is higher than the active one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaiseLevel {
    /// The feature level that every member supports.
    pub to: Level,
}

/// See [`Command::FreezeTime`]. Has no effect if time is already frozen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FreezeTime {
    /// The detected clock jump.
    pub jump: ClockJump,
}

/// See [`Command::ConfirmTime`]. Has no effect unless time is frozen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfirmTime;

/// See [`Command::RecordAct`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordAct {
    /// The stable action name, consisting of lowercase letters and hyphens.
    pub act: String,
    pub subject: AuditSubject,
    /// The error code, or empty if the action was accepted.
    pub refusal: String,
    /// Number of identical rejections since the last recorded one. Must be 1 for an accepted
    /// action.
    pub count: u64,
}

impl CommitPoint {
    /// Returns whether all added bundles are inline, so that no prior upload is needed.
    pub fn has_inline_bundles(&self) -> bool {
        match &self.content {
            CommitContent::Changed(content) => {
                let mut added = content.added.iter();
                !content.added.is_empty() && added.all(|bundle| !bundle.carried.is_empty())
            }
            CommitContent::Unchanged { .. } => false,
        }
    }

    /// Returns the total size of the inline bundles.
    pub fn inline_bytes(&self) -> u64 {
        match &self.content {
            CommitContent::Changed(content) => {
                content.added.iter().map(|bundle| bundle.carried.len() as u64).sum()
            }
            CommitContent::Unchanged { .. } => 0,
        }
    }

    /// Consumes the commit and returns its inline bundles.
    pub fn into_inline_bundles(self) -> Vec<(BundleId, Vec<u8>)> {
        match self.content {
            CommitContent::Changed(content) => content
                .added
                .into_iter()
                .filter(|bundle| !bundle.carried.is_empty())
                .map(|bundle| (bundle.id, bundle.carried))
                .collect(),
            CommitContent::Unchanged { .. } => Vec::new(),
        }
    }

    /// Returns an upper bound on the log entry's size in bytes, excluding inline bundles.
    ///
    /// `apply` rejects commits above [`crate::limits::COMMIT_BYTES_MAX`]. An agent checks this
    /// before it encrypts a repack that would drop too many bundles at once.
    pub fn entry_bytes(&self) -> u64 {
        // IDs, numbers, timestamps and field tags outside the lists take at most 224 bytes.
        let mut bytes: usize = 256;
        if let CommitContent::Changed(content) = &self.content {
            for bundle in &content.added {
                // Count the ID, length, signature and tags. A node ID is a varint of at most ten
                // bytes.
                bytes += 32 + 10 + 64 + 18 + bundle.header.len() + 10 * bundle.holders.len();
            }
            bytes += BundlePrefix::LEN * content.dropped.prefixes().len();
        }
        for proof in &self.proofs {
            let reason = match &proof.state {
                ProofState::Proved => 0,
                ProofState::Unproved { reason } | ProofState::Failed { reason } => reason.len(),
            };
            bytes += 12 + proof.source.len() + reason;
        }
        bytes as u64
    }
}
