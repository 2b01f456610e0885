//! Retention: which points stay. Policies promise clusters what is kept of them, by their labels; the
//! rules say of each point why it stays; a log entry removes the others, and is decided again here.

mod admins;
mod calendar;
mod changes;
mod keep;
mod loss;
mod policy;
mod removal;
mod rules;
mod verdicts;
mod verification;
mod words;

use std::sync::Arc;

use imbl::OrdMap;
use proto_types::{Level, LogIndex, LogTime};

use crate::delayed::DelayedRow;

pub(crate) use admins::note_role;
pub use calendar::Zone;
pub use changes::{Labels, SetLabels, SetPolicies};
pub(crate) use changes::{put_labels, put_policies, set_labels, set_policies, withdraw};
pub use keep::{Keep, Rule};
pub(crate) use loss::{accept, is_cleared_by_users_only, named_in_message};
pub use policy::{Plan, Policies, Policy, Selector, Term};
pub(crate) use removal::remove;
pub use removal::{RemovePoints, Run};
pub use rules::{Candidate, Reason, stay};
pub use verdicts::Verdicts;

/// From this level on points stand alone in an encoded state, and so can go.
pub const RETENTION_LEVEL: Level = Level::new(7);

/// From this level on, pruning requires verified backups, and open findings hold backups.
pub const PROTECTION_LEVEL: Level = Level::new(8);

/// What the state holds for retention.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Retention {
    /// `None` in a fleet that never had any.
    pub(crate) in_force: Option<InForce>,
    /// When an admin was last made something less; zero: never.
    pub(crate) demoted: LogTime,
    /// The first admin enrolled anew, so that his row does not tell any more that he is the first.
    pub(crate) knows_founder: bool,
    /// Acts that kept more of something and ended without being done. That part counts until they are `due`.
    pub(crate) withdrawn: OrdMap<LogIndex, Arc<DelayedRow>>,
}

/// The policies that count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InForce {
    /// What they say.
    pub policies: Arc<Policies>,
    /// Name of the admin who applied them; empty where the fleet was founded with them.
    pub by: String,
    /// Log time from which they count.
    pub since: LogTime,
}
