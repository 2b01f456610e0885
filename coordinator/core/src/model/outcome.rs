//! The results of `apply`: an outcome for the client, and events for each node to act on. Both
//! depend only on the state and the log entry.

use std::sync::Arc;

use proto_types::{
    BundleId, ClusterId, Epoch, FleetId, LeaseId, Level, LogIndex, LogTime, NodeId, Sequence,
};

use super::audit::AuditSegment;
use super::clusters::AgentInstanceId;
use super::findings::FindingKey;
use super::refusal::Refusal;

/// The result of applying a log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyResult {
    /// The response to the command's sender.
    pub outcome: Outcome,
    /// Events for the node to act on, in order. A duplicate request produces none of its own.
    pub events: Vec<Event>,
}

/// The response to a command. A rejection is also an outcome (invariant R3).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The command was rejected. Only log time, the session and the audit log may have changed.
    Refused(Refusal),
    /// The fleet is initialized.
    FleetReady { fleet: FleetId },
    /// The cluster is registered.
    ClusterRegistered { cluster: ClusterId },
    /// The agent instance is now the active one.
    EpochAcquired {
        cluster: ClusterId,
        /// The epoch to commit under.
        epoch: Epoch,
    },
    /// The upload can start.
    UploadOpened {
        lease: LeaseId,
        /// Log index at which the lease was opened. A node acknowledges this upload's bundles only
        /// after it has applied the log up to this index (B2).
        index: LogIndex,
        /// The parent's manifest, which the new manifest must reference. Zero for the first backup.
        parent_manifest: BundleId,
        /// Time at which the lease expires.
        expires: LogTime,
    },
    /// The read can start.
    ReadOpened {
        lease: LeaseId,
        /// Log index at which the lease was opened.
        index: LogIndex,
        /// Time at which the lease expires.
        expires: LogTime,
    },
    /// The lease was extended.
    LeaseRenewed {
        lease: LeaseId,
        /// The new expiry time.
        expires: LogTime,
    },
    /// The lease has ended.
    LeaseEnded {
        lease: LeaseId,
        /// Whether the lease was active before this entry.
        was_live: bool,
    },
    /// The backup is committed.
    Committed {
        cluster: ClusterId,
        sequence: Sequence,
        manifest: BundleId,
        /// Log index of the commit.
        index: LogIndex,
        /// Log time of the commit.
        time: LogTime,
    },
    /// Leases or sessions were ended.
    Expired {
        ended: u64,
        /// Number that were not due or had already ended.
        skipped: u64,
    },
    /// The node's copies are recorded.
    HoldersRecorded {
        /// Number of bundles whose holders changed.
        changed: u64,
        /// Number of IDs that belong to no backup.
        unknown: u64,
    },
    /// The finding is open.
    FindingRaised {
        /// Whether this command opened it.
        new: bool,
    },
    /// The request to clear the finding was processed.
    FindingCleared {
        /// Whether an open finding was removed.
        existed: bool,
    },
    /// The node is admitted.
    NodeAdded { node: NodeId },
    /// The voter change has started.
    VoterChangeBegun,
    /// The voter change can proceed to Raft.
    VoterChangeLocked,
    /// The voter change has ended.
    VoterChangeEnded {
        /// `true` if it was completed, `false` if it was canceled.
        done: bool,
    },
    /// The node is removed from the fleet.
    NodeRemoved { node: NodeId },
    /// The leader did not change while the snapshot was read.
    SnapshotSealed {
        /// Log index of the entry that proves it.
        index: LogIndex,
    },
    /// The snapshot restore can start sending the state.
    RestoreBegun {
        /// The restore ID. If an earlier attempt had the same state, this is that attempt's ID.
        restore: LeaseId,
        /// Log index at which the restore started. Bundles are acknowledged only after this index.
        index: LogIndex,
        /// Bytes of the state that were already received.
        received: u64,
    },
    /// The chunk was received.
    RestoreReceived {
        /// Bytes of the state received so far.
        received: u64,
    },
    /// The snapshot's state is restored.
    Restored {
        /// The fleet's new generation.
        generation: u32,
    },
    /// The node is now the only voter.
    RecoveredByForce {
        /// Number of forced recoveries so far.
        number: u64,
    },
    /// The node's address is recorded.
    NodeMoved { node: NodeId },
    /// The bundle storage location is set, or a migration to it is in progress.
    BundleLocationSet {
        /// Log index at which the migration started.
        began: LogIndex,
        /// Whether the migration is complete.
        settled: bool,
    },
    /// The object may be written.
    ObjectAnnounced {
        /// The generation, which is the suffix of the object's name.
        generation: LogIndex,
    },
    /// The objects are recorded.
    ObjectsRecorded {
        /// Number of bundles and objects that changed.
        changed: u64,
        /// Number that were ignored because they are unknown or belong to another migration.
        unknown: u64,
    },
    /// The scheduled snapshot's result was processed.
    SnapshotRecorded {
        /// Whether it was recorded as the newest result.
        recorded: bool,
    },
    /// The fleet's CA is recorded.
    AuthoritySet,
    /// The join token can be redeemed.
    JoinTokenCreated { expires: LogTime },
    /// The fleet has at least the requested feature level.
    LevelRaised {
        /// The active level.
        level: Level,
    },
    /// Time is frozen.
    TimeFrozen {
        /// Whether this command froze it.
        new: bool,
    },
    /// Time is not frozen.
    TimeConfirmed {
        was_frozen: bool,
        /// Log time from which time resumes.
        time: LogTime,
    },
    /// The event is in the audit log, or in a rejection aggregate.
    EventRecorded {
        /// Number of the last audit entry.
        number: u64,
    },
    /// The key management command was recorded.
    KeysNoted {
        /// Whether it changed the state.
        new: bool,
    },
    /// The fleet has a new recovery key.
    RecoveryRotated {
        /// Number of former recovery keys.
        generation: u32,
    },
    /// The cluster's next backup starts a new key lineage.
    LineageBegun {
        /// The new lineage.
        lineage: u32,
        /// Whether the signing key is approved, so that backups can be marked complete.
        approved: bool,
    },
    /// A key rotation was requested from the cluster's agent.
    KeysOrdered {
        /// Number of requested cluster key rotations.
        kek: u64,
        /// Number of requested data key rotations.
        dek: u64,
    },
    /// The enrollment token was created.
    EnrollTokenCreated {
        /// The cluster ID, if the token is for a single cluster.
        cluster: Option<ClusterId>,
        /// Log time at which the token expires.
        expires: LogTime,
    },
    /// The principal is enrolled and can be issued a certificate.
    Enrolled {
        /// The cluster ID, if the principal is an agent.
        cluster: Option<ClusterId>,
        /// The generation of its certificates.
        generation: u32,
    },
    /// The agent is waiting for approval.
    EnrollmentPending {
        /// The cluster's ID once it is approved.
        cluster: ClusterId,
    },
    /// The new certificate is recorded.
    CertificateRecorded {
        /// The certificate's generation.
        generation: u32,
    },
    /// The enrollment token can no longer be used.
    EnrollTokenRevoked,
    /// The principal's certificates are revoked.
    PartyRevoked {
        /// Whether the fleet had a record of the principal.
        was_known: bool,
    },
    /// The pending enrollment was approved or rejected.
    EnrollmentDecided { approved: bool },
    /// The change is pending.
    ChangeRequested {
        /// The change's ID, which is the log index of its request.
        change_id: LogIndex,
    },
    /// The pending change was approved or canceled.
    ChangeDecided {
        approved: bool,
        /// Time at which an approved change is executed.
        due: LogTime,
    },
    /// The pending change was executed.
    ChangePerformed,
    /// The delay for pending changes is set.
    ChangeDelaySet { delay_ms: u64 },
    /// The agent's version is recorded.
    AgentRecorded,
    /// The task was created with this ID.
    TaskCreated { task: LogIndex },
    /// The agent's run is now running, or has ended.
    TaskUpdated { is_running: bool },
    /// This many runs of the task were canceled or have expired.
    TaskRunsEnded { ended: u64 },
    /// The drill's result is recorded.
    DrillRecorded,
    /// The receivers, verdicts or deliveries of notifications are recorded.
    NotificationsRecorded,
    /// The backup is held.
    BackupHeld {
        /// The hold's expiry time, which may be later than requested.
        until: LogTime,
        /// The backup, for the response to a retry. Zero below feature level 11.
        sequence: Sequence,
    },
    /// The policy or label change took effect or is pending.
    RetentionSet {
        /// ID of the pending change, or `None` if the change took effect immediately.
        change_id: Option<LogIndex>,
        /// ID of the earlier pending change that this one replaced.
        withdrawn: Option<LogIndex>,
    },
    /// Backups were pruned.
    BackupsRemoved { removed: u64 },
    /// The access log entry, personal key or key package is stored.
    AccessRecorded { is_changed: bool },
    /// The user's cluster limit is set or removed.
    ClusterLimitSet,
}

impl Outcome {
    /// Returns the rejection, if the command was rejected.
    pub const fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Refused(refusal) => Some(refusal),
            _ => None,
        }
    }
}

/// A state change that each node may need to act on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The fleet was created.
    FleetCreated { fleet: FleetId },
    /// A cluster was registered.
    ClusterRegistered { cluster: ClusterId },
    /// An agent instance became active. Earlier epochs can no longer commit.
    EpochIssued {
        cluster: ClusterId,
        /// The new epoch.
        epoch: Epoch,
        /// The instance that holds the epoch.
        instance: AgentInstanceId,
    },
    /// An upload lease was opened.
    UploadOpened { lease: LeaseId, cluster: ClusterId },
    /// A read lease was opened.
    ReadOpened { lease: LeaseId, cluster: ClusterId, sequence: Sequence },
    /// A lease ended. Bundles uploaded under it may be deleted if [`crate::State::is_needed`]
    /// returns `false`.
    LeaseEnded { lease: LeaseId, cluster: ClusterId, end: LeaseEnd },
    /// A backup was committed.
    BackupCommitted {
        cluster: ClusterId,
        sequence: Sequence,
        manifest: BundleId,
        /// The bundles that the backup added. Nodes fetch any that they lack.
        added: Vec<BundleId>,
    },
    /// A node lost its copies of these bundles, so they need repair.
    CopiesLost { bundles: Vec<BundleId> },
    /// A new finding was opened.
    FindingRaised { key: FindingKey },
    /// A node was admitted.
    NodeAdded { node: NodeId },
    /// A node was removed and must stop.
    NodeRemoved { node: NodeId },
    /// The state was restored from a snapshot.
    Restored {
        /// The fleet's new generation.
        generation: u32,
    },
    /// A forced recovery made a node the only voter.
    RecoveredByForce {
        node: NodeId,
        /// Number of forced recoveries so far.
        number: u64,
    },
    /// A node's address changed.
    NodeMoved { node: NodeId },
    /// The fleet's CA was recorded.
    AuthoritySet,
    /// The active feature level increased.
    LevelRaised { level: Level },
    /// An entry was appended to the audit log.
    Audited {
        number: u64,
        /// Whether the entry records a rejection.
        is_refused: bool,
    },
    /// An audit log segment was removed from the state. The node must store it as a file before it
    /// responds.
    AuditSegmentClosed { segment: Arc<AuditSegment> },
    /// An open finding was cleared.
    FindingCleared { key: FindingKey },
}

/// The reason why a lease ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseEnd {
    /// The upload was committed.
    Committed,
    /// The agent canceled the upload.
    Abandoned,
    /// The upload failed.
    Failed,
    /// Another agent instance became active, or the upload's parent or keys changed.
    Superseded,
    /// The reader finished.
    ReadDone,
    /// The lease was not renewed in time.
    Expired,
}
