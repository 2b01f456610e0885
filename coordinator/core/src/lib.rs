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
mod catalog;
mod clusters;
pub mod codec;
mod command;
mod commit;
mod pending_changes;
mod downgrade;
mod dropped_bundles;
mod enrollment;
mod erasure;
pub mod finding_kinds;
mod findings;
mod fleet;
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
mod query;
mod forced_recovery;
mod refusal;
mod cluster_deletion;
mod snapshot_restore;
mod retention;
mod rows;
mod sessions;
mod snapshots;
mod state;
mod ca_rotation;
mod time;
mod finding_handle;
mod updates;
mod uploads;
mod voters;

pub use agents::{AgentVersion, RecordAgent};
pub use apply::apply;
pub use audit::{
    Act, Actor, AuditEntry, AuditHead, AuditLog, ChainError, OperatorRole, AuditSegment, AuditSender,
    AuditSubject, AuditCondition,
};
pub use catalog::{
    CATALOG_LEVEL, CatalogMerge, CatalogRecord, RecordExtent, RecordName, RecoveredCluster,
};
pub use command::{
    AbandonRestore, AcquireEpoch, AddNode, AddedBundle, AnnounceObject, BeginChange, BeginRestore,
    ChangedContent, ClearFinding, Command, CommitPoint, ConfirmTime, CommitContent, CreateJoinToken,
    EndReadLease, EndUpload, ExpireLeases, ExpireSessions, FinishRestore, FreezeTime, InitFleet,
    LogContext, MoveNode, VoterChangeRef, OpenReadLease, OpenUpload, RaiseFinding, RaiseLevel, RecordAct,
    RecordHolders, RecordObjects, RecordSnapshot, RecoverByForce, RedeemJoinToken, RegisterCluster,
    RemoveNode, RenewLease, Request, RestorePiece, SealSnapshot, SetAuthority, SetBundleHome,
    UploadEnd,
};
pub use pending_changes::{
    ActDelay, DecideAct, DelayedAct, DelayedRow, PerformAct, RequestAct, SetActDelay,
};
pub use downgrade::FIRST_RELEASE_LEVEL;
pub use dropped_bundles::{BundlePrefix, DroppedBundles};
pub use enrollment::{
    CreateEnrolToken, DecideEnrolment, EnrollGrant, EnrollToken, EnrollmentRecord, EnrollmentStatus, PrincipalId,
    PrincipalRow, PendingEnrollment, RecordCertificate, RedeemEnrolToken, Revocations, RevokeParty,
};
pub use erasure::{AcknowledgeErasure, Erasure};
pub use holds::{Hold, HoldPoint};
pub use keys::{
    ATTESTATION_VALIDITY_MS, ApproveLineage, ShareAttestation, AttestShare, AttestationSummary, BeginLineage, FormerRecoveryKeyRow, KeyOrders,
    KeysCommand, Lineage, OrderKeys, RecordKeys, ReplaceWraps, RotateRecovery,
};
pub use outcome::{ApplyResult, Event, LeaseEnd, Outcome};
pub use query::{ClusterStatus, MissingBundle, UnderReplicatedBundle};
pub use refusal::{
    Field, HeaderField, HeaderProblem, KeysProblem, Limit, Refusal, RestoreProblem, Role,
};
pub use retention::{
    RetentionCandidate, ActivePolicies, RetentionRuleSet, Labels, PROTECTION_LEVEL, RetentionPlan, RetentionPolicies, RetentionPolicyDefinition, RETENTION_LEVEL,
    KeepReason, RemovePoints, RetentionRule, SequenceRange, PolicySelector, SetLabels, SetPolicies, PolicySelectorTerm, RetentionVerdicts, PolicyTimeZone, evaluate_rules,
};
pub use rows::{
    Authority, BundleFacts, BundleHome, BundleRow, VoterChangeRow, Cluster, Finding, FindingKey, Fleet,
    TimeFreeze, ClusterHead, BundleHomeState, AgentInstanceId, JoinToken, ClockJump, ManualSnapshot, NodeRow, NodeState, ObjectRow,
    PointRow, Proof, ProofState, PrunedObject, ReadLease, ReadPurpose, ForcedRecoveryRow, RecoveryPublicKey,
    JoinTokenRedemption, SnapshotRestoreRow, FindingScope, Session, SnapshotRow, UploadLease,
};
pub use state::State;
pub use ca_rotation::{FormerAuthority, SucceedAuthority};
pub use finding_handle::FindingHandle;
pub use updates::{StateUpdateKind, LogHistoryId, StateUpdate, WatchSnapshot};
pub use voters::{Voters, majority};
