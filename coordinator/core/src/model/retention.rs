//! Retention settings, holds and ranges of backups.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use imbl::OrdMap;
use proto_types::{ClusterId, LogIndex, LogTime, Sequence};

use super::pending_changes::PendingChangeRow;
use super::policy::RetentionPolicies;

/// An active or expired hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// Log time at which the hold expires.
    pub until: LogTime,
    /// Name of the user who created or last extended the hold. Empty if the cluster's agent did.
    pub by: String,
    /// Log time at which the hold was created or last extended.
    pub since: LogTime,
    /// Whether the user `by` can shorten or release it.
    pub is_releasable: bool,
}

/// A backup, and the creator of a releasable hold. The name is empty for the backup's fixed hold.
pub(crate) type HoldKey = (ClusterId, Sequence, String);

impl Hold {
    /// Returns its key as a hold on this backup.
    pub(crate) fn key(&self, cluster: ClusterId, sequence: Sequence) -> HoldKey {
        (cluster, sequence, if self.is_releasable { self.by.clone() } else { String::new() })
    }

    /// Returns whether this is an agent's hold that was still active at `last_contact`, and so
    /// still prevents pruning.
    ///
    /// An agent renews its hold while a data loss persists. A silent agent does not mean that the
    /// loss is resolved.
    pub(crate) fn outlasts(&self, last_contact: LogTime) -> bool {
        self.by.is_empty() && self.until > last_contact
    }
}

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
    pub(crate) withdrawn: OrdMap<LogIndex, Arc<PendingChangeRow>>,
}

/// The active retention policies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActivePolicies {
    pub policies: Arc<RetentionPolicies>,
    /// Name of the admin who applied the policies. Empty if the fleet was initialized with them.
    pub by: String,
    /// Log time at which the policies took effect.
    pub since: LogTime,
    /// For each policy that already required drills before `since`, the time at which it began to.
    pub(crate) drills_since: BTreeMap<String, LogTime>,
}

impl ActivePolicies {
    /// Returns the time since which the policy with this name has required drills.
    pub(crate) fn drills_required_since(&self, policy: &str) -> LogTime {
        self.drills_since.get(policy).copied().unwrap_or(self.since)
    }
}

/// An inclusive range of sequence numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SequenceRange {
    pub first: Sequence,
    pub last: Sequence,
}

impl SequenceRange {
    /// Merges ascending sequence numbers into as few ranges as possible.
    pub fn join(numbers: impl Iterator<Item = Sequence>) -> Vec<Self> {
        let mut runs: Vec<Self> = Vec::new();
        for number in numbers {
            match runs.last_mut() {
                Some(run) if run.last.next() == number => run.last = number,
                Some(_) | None => runs.push(Self { first: number, last: number }),
            }
        }
        runs
    }

    /// Returns whether one of the sorted `runs` contains `number`.
    pub(crate) fn any_contains(runs: &[Self], number: Sequence) -> bool {
        let run = runs.get(runs.partition_point(|run| run.last < number));
        run.is_some_and(|run| (run.first..=run.last).contains(&number))
    }
}

impl fmt::Display for SequenceRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.first == self.last {
            true => write!(f, "{}", self.first),
            false => write!(f, "{}-{}", self.first, self.last),
        }
    }
}
