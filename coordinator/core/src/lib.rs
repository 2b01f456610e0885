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
mod delayed;
mod downgrade;
mod dropped;
mod enrolment;
mod erasure;
pub mod finding_kinds;
mod findings;
mod fleet;
mod holders;
mod holds;
mod joining;
mod keys;
mod leases;
mod levels;
pub mod limits;
mod members;
mod moves;
mod outcome;
mod query;
mod recover;
mod refusal;
mod removal;
mod restore;
mod retention;
mod rows;
mod sessions;
mod snapshots;
mod state;
mod succession;
mod time;
mod topic;
mod updates;
mod uploads;
mod voters;

pub use agents::{AgentVersion, RecordAgent};
pub use apply::apply;
pub use audit::{
    Act, Actor, AuditEntry, AuditHead, AuditLog, ChainError, OperatorRole, Segment, Sender,
    Subject, When,
};
pub use catalog::{
    CATALOG_LEVEL, CatalogMerge, CatalogRecord, RecordExtent, RecordName, RecoveredCluster,
};
pub use command::{
    AbandonRestore, AcquireEpoch, AddNode, AddedBundle, AnnounceObject, BeginChange, BeginRestore,
    ChangedContent, ClearFinding, Command, CommitPoint, ConfirmTime, Content, CreateJoinToken,
    EndReadLease, EndUpload, ExpireLeases, ExpireSessions, FinishRestore, FreezeTime, InitFleet,
    LogContext, MoveNode, OfChange, OpenReadLease, OpenUpload, RaiseFinding, RaiseLevel, RecordAct,
    RecordHolders, RecordObjects, RecordSnapshot, RecoverByForce, RedeemJoinToken, RegisterCluster,
    RemoveNode, RenewLease, Request, RestorePiece, SealSnapshot, SetAuthority, SetBundleHome,
    UploadEnd,
};
pub use delayed::{
    ActDelay, DecideAct, DelayedAct, DelayedRow, PerformAct, RequestAct, SetActDelay,
};
pub use downgrade::FIRST_RELEASE_LEVEL;
pub use dropped::{BundlePrefix, Dropped};
pub use enrolment::{
    CreateEnrolToken, DecideEnrolment, EnrolGrant, EnrolToken, Enrolled, Enrolment, PartyId,
    PartyRow, PendingEnrolment, RecordCertificate, RedeemEnrolToken, Revocations, RevokeParty,
};
pub use erasure::{AcknowledgeErasure, Erasure};
pub use holds::{Hold, HoldPoint};
pub use keys::{
    ATTEST_MS, ApproveLineage, Attest, AttestShare, Attested, BeginLineage, FormerKey, KeyOrders,
    KeysCommand, Lineage, OrderKeys, RecordKeys, ReplaceWraps, RotateRecovery,
};
pub use outcome::{Applied, Event, LeaseEnd, Outcome};
pub use query::{ClusterStatus, MissingBundle, UnderReplicated};
pub use refusal::{
    Field, HeaderField, HeaderProblem, KeysProblem, Limit, Refusal, RestoreProblem, Role,
};
pub use retention::{
    Candidate, InForce, Keep, Labels, PROTECTION_LEVEL, Plan, Policies, Policy, RETENTION_LEVEL,
    Reason, RemovePoints, Rule, Run, Selector, SetLabels, SetPolicies, Term, Verdicts, Zone, stay,
};
pub use rows::{
    Authority, BundleFacts, BundleHome, BundleRow, Change, Cluster, Finding, FindingKey, Fleet,
    Freeze, Head, Home, Instance, JoinToken, Jump, ManualSnapshot, NodeRow, NodeState, ObjectRow,
    PointRow, Proof, ProofState, PrunedObject, ReadLease, ReadPurpose, Recovery, RecoveryPublicKey,
    Redeemed, Restore, Scope, Session, SnapshotRow, UploadLease,
};
pub use state::State;
pub use succession::{FormerAuthority, SucceedAuthority};
pub use topic::Topic;
pub use updates::{Happened, LogId, Update, Watched};
pub use voters::{Voters, majority};
