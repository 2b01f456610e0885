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
//!
//! The modules form layers, and each uses only those before it: `model` (plain data), `state` (the
//! state and its queries), `command`, `codec`, `retention` (which backups to keep), `handlers`, and
//! on top `catalog` and `apply`.

mod apply;
mod catalog;
mod checklist;
pub mod codec;
mod command;
pub mod finding_kinds;
mod handlers;
mod levels;
pub mod limits;
mod model;
mod retention;
mod state;

pub use apply::apply;
pub use catalog::access::{ACCESS_DIRECTORY, AccessRecord, AccessRecordName, AccessSubject};
pub use catalog::ahead::UnknownBackups;
pub use catalog::claim::{CLAIMS_DIRECTORY, claim_name, newest_claim};
pub use catalog::fleet::{
    FLEET_RECORD_DIRECTORY, FLEET_RECORD_INTERVAL_MS, FleetRecord, FleetRecordName, RecordedMember,
};
pub use catalog::listing::CatalogListing;
pub use catalog::merge::{BucketInventory, CatalogMerge, RecoveredCluster};
pub use catalog::{CatalogRecord, RecordExtent, RecordName};
pub use checklist::{ChecklistFacts, Precaution};
pub use codec::audit_chain::ChainError;
pub use command::*;
pub use levels::{CATALOG_LEVEL, PROTECTION_LEVEL, RECOVERY_LEVEL, RETENTION_LEVEL};
pub use model::*;
pub use retention::rules::{KeepReason, RetentionCandidate, evaluate_rules};
pub use retention::verdicts::RetentionVerdicts;
pub use state::State;
pub use state::access::enrollment::{EnrollmentStatus, Revocations};
pub use state::access::keys::{ATTESTATION_VALIDITY_MS, AttestationSummary};
pub use state::bucket::BundleCounts;
pub use state::protection::ProtectionPlan;
pub use state::query::{ClusterStatus, MissingBundle, UnderReplicatedBundle};
pub use state::updates::{LogHistoryId, StateUpdate, StateUpdateKind, WatchSnapshot};
