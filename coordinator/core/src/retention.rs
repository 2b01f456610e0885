//! Retention: decides which backups are kept and which are pruned.
//!
//! Policies select clusters by their labels, and the rules give each kept backup a reason. The
//! leader proposes pruning the rest, and the state machine evaluates the rules again when it
//! applies that entry.

mod calendar;
mod changes;
mod explanations;
mod keep;
mod loss;
mod policy;
mod pruning;
mod rules;
mod sole_admin;
mod verdicts;
mod verification;

use std::sync::Arc;

use imbl::OrdMap;
use proto_types::{Level, LogIndex, LogTime};

use crate::pending_changes::DelayedRow;

pub use calendar::PolicyTimeZone;
pub use changes::{Labels, SetLabels, SetPolicies};
pub(crate) use changes::{put_labels, put_policies, set_labels, set_policies, withdraw};
pub use keep::{RetentionRule, RetentionRuleSet};
pub(crate) use loss::{accept_as_baseline, is_cleared_by_users_only, named_in_message};
pub use policy::{
    PolicySelector, PolicySelectorTerm, RetentionPlan, RetentionPolicies, RetentionPolicyDefinition,
};
pub(crate) use pruning::remove;
pub use pruning::{RemovePoints, SequenceRange};
pub use rules::{KeepReason, RetentionCandidate, evaluate_rules};
pub(crate) use sole_admin::record_role_change;
pub use verdicts::RetentionVerdicts;

/// From this feature level, backup rows are encoded independently of their parents, so backups can
/// be pruned.
pub const RETENTION_LEVEL: Level = Level::new(7);

/// From this level on, pruning requires verified backups, and open findings hold backups.
pub const PROTECTION_LEVEL: Level = Level::new(8);

/// The retention settings in the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct RetentionState {
    /// The active policies, or `None` if none were ever set.
    pub(crate) in_force: Option<ActivePolicies>,
    /// Time at which an admin was last demoted, or zero if that never happened.
    pub(crate) demoted: LogTime,
    /// Whether the first admin has enrolled again, so that the row no longer identifies that admin
    /// as the first.
    pub(crate) knows_founder: bool,
    /// Withdrawn pending changes that would have kept more backups. They continue to keep those
    /// backups until `due`.
    pub(crate) withdrawn: OrdMap<LogIndex, Arc<DelayedRow>>,
}

/// The active retention policies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActivePolicies {
    pub policies: Arc<RetentionPolicies>,
    /// Name of the admin who applied the policies. Empty if the fleet was initialized with them.
    pub by: String,
    /// Log time at which the policies took effect.
    pub since: LogTime,
}
