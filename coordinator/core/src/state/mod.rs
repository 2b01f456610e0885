//! The replicated state. The submodules contain its read-only queries, by subject.
//!
//! It consists of persistent ordered maps, so a consistent snapshot is a cheap clone and does not
//! block writes. Fields are private to the crate: the command handlers maintain the invariants
//! between them, and other crates use the query methods.

pub(crate) mod access;
pub(crate) mod bucket;
mod members;
pub(crate) mod preconditions;
pub(crate) mod protection;
pub(crate) mod query;
pub(crate) mod retention;
mod snapshots;
mod tasks;
pub(crate) mod time;
pub(crate) mod updates;
mod verdict;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use proto_types::{
    BundleId, ClusterId, LeaseId, Level, LogIndex, LogTime, NodeId, Sequence, SessionId,
};

use crate::model::{
    AccessState, AgentSchedules, AuditLog, Authority, BackupCoverage, BackupRow,
    BundleLocationState, BundleRow, CaRotationState, ChangeDelay, Cluster, ClusterLimit,
    DrillHistory, EnrollToken, Erasure, Finding, FindingKey, FindingScope, Fleet,
    ForcedRecoveryRow, Hold, HoldKey, JoinToken, KeyManagementState, ManualSnapshot, NodeRow,
    NotificationQueue, ObjectRow, PendingChangeRow, PendingEnrollment, PersonalKeys, PrincipalId,
    PrincipalRow, ReadLease, RetentionState, Session, SnapshotRestoreRow, SnapshotRow, SsoState,
    TaskTable, TimeFreeze, UploadLease, VoterChangeRow,
};

/// The state of the whole fleet. Clones share structure and are cheap.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct State {
    /// `None` before `InitFleet`.
    pub(crate) fleet: Option<Arc<Fleet>>,
    /// The latest log time seen.
    pub(crate) time: LogTime,
    pub(crate) clusters: OrdMap<ClusterId, Arc<Cluster>>,
    /// All backups of all clusters. A cluster's last entry is its head.
    pub(crate) backups: OrdMap<(ClusterId, Sequence), Arc<BackupRow>>,
    /// Exactly the bundles that backups require.
    pub(crate) bundles: OrdMap<BundleId, Arc<BundleRow>>,
    pub(crate) uploads: OrdMap<LeaseId, UploadLease>,
    pub(crate) reads: OrdMap<LeaseId, ReadLease>,
    pub(crate) sessions: OrdMap<SessionId, Session>,
    pub(crate) findings: OrdMap<FindingKey, Arc<Finding>>,
    /// Warnings that a user has accepted. They are not raised again while their cause lasts.
    pub(crate) accepted_findings: OrdSet<FindingKey>,
    /// A restore keeps the new fleet's queue, and ignores the one in the snapshot.
    pub(crate) notifications: NotificationQueue,
    pub(crate) nodes: OrdMap<NodeId, Arc<NodeRow>>,
    pub(crate) change: Option<Arc<VoterChangeRow>>,
    pub(crate) restore: Option<SnapshotRestoreRow>,
    /// Forced recoveries, numbered from 1.
    pub(crate) recoveries: OrdMap<u64, Arc<ForcedRecoveryRow>>,
    pub(crate) location: BundleLocationState,
    /// Bucket objects that no backup needs, by generation and bundle ID.
    pub(crate) objects: OrdMap<(LogIndex, BundleId), ObjectRow>,
    pub(crate) last_snapshot: Option<SnapshotRow>,
    pub(crate) last_good_snapshot: Option<SnapshotRow>,
    /// The newest manual snapshot, until a scheduled one is newer.
    pub(crate) manual_snapshot: Option<ManualSnapshot>,
    /// `None` if the fleet uses an external CA.
    pub(crate) authority: Option<Arc<Authority>>,
    /// Keyed by the SHA-256 hash of the token's secret.
    pub(crate) join_tokens: OrdMap<[u8; 32], Arc<JoinToken>>,
    /// The active feature level. Commands above it are rejected. It never decreases.
    pub(crate) level: Level,
    /// Set from a clock jump until an admin confirms the time.
    pub(crate) freeze: Option<Arc<TimeFreeze>>,
    pub(crate) audit: AuditLog,
    pub(crate) keys: KeyManagementState,
    /// Certificate state of the principals that enrolled, renewed a certificate or were revoked.
    pub(crate) principals: OrdMap<PrincipalId, Arc<PrincipalRow>>,
    /// Keyed by the SHA-256 hash of the token's secret.
    pub(crate) enroll_tokens: OrdMap<[u8; 32], Arc<EnrollToken>>,
    /// Pending changes, by the log index of their request.
    pub(crate) pending_changes: OrdMap<LogIndex, Arc<PendingChangeRow>>,
    pub(crate) change_delay: ChangeDelay,
    /// Holds by cluster and backup. May include expired holds.
    pub(crate) holds: OrdMap<HoldKey, Hold>,
    /// Key erasure records, by the ID of the change that deleted the cluster.
    pub(crate) erasures: OrdMap<LogIndex, Arc<Erasure>>,
    /// Former CAs and the state of a CA rotation.
    pub(crate) ca_rotation: CaRotationState,
    /// Pending and rejected agent enrollments.
    pub(crate) enrollments: OrdMap<ClusterId, Arc<PendingEnrollment>>,
    pub(crate) retention: RetentionState,
    pub(crate) tasks: TaskTable,
    pub(crate) coverage: OrdMap<ClusterId, Arc<BackupCoverage>>,
    pub(crate) drills: OrdMap<ClusterId, Arc<DrillHistory>>,
    /// Only for agents that follow a schedule.
    pub(crate) agent_schedules: OrdMap<ClusterId, Arc<AgentSchedules>>,
    pub(crate) access: AccessState,
    pub(crate) personal_keys: PersonalKeys,
    /// By user name.
    pub(crate) cluster_limits: OrdMap<String, Arc<ClusterLimit>>,
    /// The users who log in through the OIDC provider.
    pub(crate) sso: SsoState,
}

impl State {
    /// Returns the state before the first log entry.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the fleet, if it is initialized.
    pub fn fleet(&self) -> Option<&Fleet> {
        self.fleet.as_deref()
    }

    /// Returns the latest log time seen. It decreases only when an admin corrects it.
    pub fn log_time(&self) -> LogTime {
        self.time
    }

    /// Returns the cluster with this ID.
    pub fn cluster(&self, id: &ClusterId) -> Option<&Cluster> {
        self.clusters.get(id).map(AsRef::as_ref)
    }

    /// Returns the cluster with this name.
    pub fn cluster_named(&self, name: &str) -> Option<&Cluster> {
        self.clusters().find(|cluster| cluster.name == name)
    }

    /// Returns all clusters, ordered by ID.
    pub fn clusters(&self) -> impl Iterator<Item = &Cluster> {
        self.clusters.values().map(AsRef::as_ref)
    }

    /// Returns a backup.
    pub fn backup(&self, cluster: &ClusterId, sequence: Sequence) -> Option<&BackupRow> {
        self.backups.get(&(*cluster, sequence)).map(AsRef::as_ref)
    }

    /// Returns a cluster's backups, oldest first.
    pub fn backups(&self, cluster: &ClusterId) -> impl DoubleEndedIterator<Item = &BackupRow> {
        let first = (*cluster, Sequence::new(0));
        let last = (*cluster, Sequence::new(u64::MAX));
        self.backups.range(first..=last).map(|(_, backup)| backup.as_ref())
    }

    /// Returns a bundle's row, or `None` if no committed backup requires the bundle.
    pub fn bundle(&self, id: &BundleId) -> Option<&BundleRow> {
        self.bundles.get(id).map(Arc::as_ref)
    }

    /// Returns all bundles that committed backups require, ordered by ID.
    pub fn bundles(&self) -> impl Iterator<Item = (&BundleId, &BundleRow)> {
        self.bundles.iter().map(|(id, row)| (id, row.as_ref()))
    }

    pub(crate) fn bundle_mut(&mut self, id: &BundleId) -> Option<&mut BundleRow> {
        self.bundles.get_mut(id).map(Arc::make_mut)
    }

    /// Returns an active upload lease.
    pub fn upload(&self, lease: &LeaseId) -> Option<&UploadLease> {
        self.uploads.get(lease)
    }

    /// Returns all active upload leases, ordered by ID.
    pub fn uploads(&self) -> impl Iterator<Item = (&LeaseId, &UploadLease)> {
        self.uploads.iter()
    }

    /// Returns an active read lease.
    pub fn read(&self, lease: &LeaseId) -> Option<&ReadLease> {
        self.reads.get(lease)
    }

    /// Returns all active read leases, ordered by ID.
    pub fn reads(&self) -> impl Iterator<Item = (&LeaseId, &ReadLease)> {
        self.reads.iter()
    }

    pub fn session(&self, id: &SessionId) -> Option<&Session> {
        self.sessions.get(id)
    }

    /// Returns all open findings, ordered by scope, kind and subject, if they are [listed](Self::is_listed).
    pub fn findings(&self) -> impl Iterator<Item = (&FindingKey, &Finding)> {
        let listed = self.findings.iter().filter(move |(key, _)| self.is_listed(key));
        listed.map(|(key, finding)| (key, finding.as_ref()))
    }

    /// Returns whether users see a finding. The checklist's acceptances are hidden, with what they accept.
    pub fn is_listed(&self, key: &FindingKey) -> bool {
        let mut fleet = self.findings_of(FindingScope::Fleet);
        let accepts = |it: &FindingKey| it.is_acceptance() && it.subject == "volume-guard";
        !key.is_acceptance() && (key.kind != "volumes-unguarded" || !fleet.any(|it| accepts(it.0)))
    }

    /// Returns the queue of notification events.
    pub const fn notifications(&self) -> &NotificationQueue {
        &self.notifications
    }

    /// Returns the part of the audit log that is kept in the state.
    pub const fn audit(&self) -> &AuditLog {
        &self.audit
    }

    /// Returns the active feature level.
    pub const fn level(&self) -> Level {
        self.level
    }

    /// Returns whether pruning and the expiry of holds, leases and sessions are paused. If so, such
    /// commands must not be proposed, and `apply` must reject them.
    pub const fn time_is_frozen(&self) -> bool {
        self.freeze.is_some()
    }

    /// Returns the cause and start of the time freeze, if there is one.
    pub fn freeze(&self) -> Option<&TimeFreeze> {
        self.freeze.as_deref()
    }
}
