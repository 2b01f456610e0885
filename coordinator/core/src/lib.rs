//! The coordinators' deterministic replicated state machine.
//!
//! Every coordinator applies the same log entries to the same state and gets the same outcomes
//! (invariant R1). This crate has no I/O, clock or randomness, and does not depend on Raft, gRPC or
//! files.
//!
//! [`apply`] takes a [`Request`] (a [`Command`] with the leader's time and the sender's session)
//! and a [`LogContext`]. It returns an [`Outcome`] and [`Event`]s for the coordinator to act on.
//! Queries are methods of [`State`]. [`codec`] has the versioned encoding of requests, outcomes and
//! the state.

mod agents;
mod apply;
mod audit;
mod authority;
mod bucket;
mod ca_rotation;
mod catalog;
mod cluster_deletion;
mod clusters;
pub mod codec;
mod command;
mod commit;
mod downgrade;
mod dropped_bundles;
mod enrollment;
mod erasure;
mod finding_handle;
pub mod finding_kinds;
mod findings;
mod fleet;
mod forced_recovery;
mod holders;
mod holds;
mod join_tokens;
mod keys;
mod leases;
mod levels;
pub mod limits;
mod members;
mod node_address;
mod outcome;
mod pending_changes;
mod query;
mod refusal;
mod retention;
mod rows;
mod sessions;
mod snapshot_restore;
mod snapshots;
mod state;
mod time;
mod updates;
mod uploads;
mod voters;

pub use agents::{AgentVersion, RecordAgent};
pub use apply::apply;
pub use audit::{
    Act, Actor, AuditCondition, AuditEntry, AuditHead, AuditLog, AuditSegment, AuditSender,
    AuditSubject, ChainError, OperatorRole,
};
pub use ca_rotation::{FormerAuthority, SucceedAuthority};
pub use catalog::{
    CATALOG_LEVEL, CatalogMerge, CatalogRecord, RecordExtent, RecordName, RecoveredCluster,
};
pub use command::{
    AbandonRestore, AcquireEpoch, AddNode, AddedBundle, AnnounceObject, BeginChange, BeginRestore,
    ChangedContent, ClearFinding, Command, CommitContent, CommitPoint, ConfirmTime,
    CreateJoinToken, EndReadLease, EndUpload, ExpireLeases, ExpireSessions, FinishRestore,
    FreezeTime, InitFleet, LogContext, MoveNode, OpenReadLease, OpenUpload, RaiseFinding,
    RaiseLevel, RecordAct, RecordHolders, RecordObjects, RecordSnapshot, RecoverByForce,
    RedeemJoinToken, RegisterCluster, RemoveNode, RenewLease, Request, RestorePiece, SealSnapshot,
    SetAuthority, SetBundleHome, UploadEnd, VoterChangeRef,
};
pub use downgrade::FIRST_RELEASE_LEVEL;
pub use dropped_bundles::{BundlePrefix, DroppedBundles};
pub use enrollment::{
    CreateEnrolToken, DecideEnrolment, EnrollGrant, EnrollToken, EnrollmentRecord,
    EnrollmentStatus, PendingEnrollment, PrincipalId, PrincipalRow, RecordCertificate,
    RedeemEnrolToken, Revocations, RevokeParty,
};
pub use erasure::{AcknowledgeErasure, Erasure};
pub use finding_handle::FindingHandle;
pub use holds::{Hold, HoldPoint};
pub use keys::{
    ATTESTATION_VALIDITY_MS, ApproveLineage, AttestShare, AttestationSummary, BeginLineage,
    FormerRecoveryKeyRow, KeyOrders, KeysCommand, Lineage, OrderKeys, RecordKeys, ReplaceWraps,
    RotateRecovery, ShareAttestation,
};
pub use outcome::{ApplyResult, Event, LeaseEnd, Outcome};
pub use pending_changes::{
    ActDelay, DecideAct, DelayedAct, DelayedRow, PerformAct, RequestAct, SetActDelay,
};
pub use query::{ClusterStatus, MissingBundle, UnderReplicatedBundle};
pub use refusal::{
    Field, HeaderField, HeaderProblem, KeysProblem, Limit, Refusal, RestoreProblem, Role,
};
pub use retention::{
    ActivePolicies, KeepReason, Labels, PROTECTION_LEVEL, PolicySelector, PolicySelectorTerm,
    PolicyTimeZone, RETENTION_LEVEL, RemovePoints, RetentionCandidate, RetentionPlan,
    RetentionPolicies, RetentionPolicyDefinition, RetentionRule, RetentionRuleSet,
    RetentionVerdicts, SequenceRange, SetLabels, SetPolicies, evaluate_rules,
};
pub use rows::{
    AgentInstanceId, Authority, BundleFacts, BundleHome, BundleHomeState, BundleRow, ClockJump,
    Cluster, ClusterHead, Finding, FindingKey, FindingScope, Fleet, ForcedRecoveryRow, JoinToken,
    JoinTokenRedemption, ManualSnapshot, NodeRow, NodeState, ObjectRow, PointRow, Proof,
    ProofState, PrunedObject, ReadLease, ReadPurpose, RecoveryPublicKey, Session,
    SnapshotRestoreRow, SnapshotRow, TimeFreeze, UploadLease, VoterChangeRow,
};
pub use state::State;
pub use updates::{LogHistoryId, StateUpdate, StateUpdateKind, WatchSnapshot};
pub use voters::{Voters, majority};
