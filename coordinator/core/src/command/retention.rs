//! Commands for retention policies, labels, holds and pruning.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto_types::{ClusterId, LogTime, Sequence};

use crate::model::{Labels, RetentionPolicies, SequenceRange};

/// See [`crate::Command::HoldBackup`]. If an equal or longer hold exists, its expiry time is
/// returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HoldBackup {
    pub cluster: ClusterId,
    /// The backup's sequence number.
    pub sequence: Sequence,
    /// Log time until which the backup is protected. At most ten years ahead.
    pub until: LogTime,
}

/// See [`crate::Command::SetPolicies`]. If equivalent policies are already pending, that change's
/// ID is returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetPolicies {
    /// Replaces all current policies.
    pub policies: Arc<RetentionPolicies>,
}

/// See [`crate::Command::SetLabels`]. If the same labels are already pending, that change's ID is
/// returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetLabels {
    pub cluster: ClusterId,
    /// Labels to add or update.
    pub set: Labels,
    /// Keys of the labels to remove.
    pub remove: BTreeSet<String>,
    /// For the automation role: the cluster's labels when the change was checked. Otherwise empty.
    pub checked: Labels,
}

impl SetLabels {
    /// Returns `labels` with this change applied.
    pub fn applied_to(&self, labels: &Labels) -> Labels {
        let left = labels.iter().filter(|(key, _)| !self.remove.contains(*key));
        left.chain(&self.set).map(|(key, value)| (key.clone(), value.clone())).collect()
    }
}

/// See [`crate::Command::RemoveBackups`]. Backups that are already gone or that a rule keeps are
/// skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoveBackups {
    pub cluster: ClusterId,
    /// The backups to prune.
    pub runs: Vec<SequenceRange>,
    /// The backups whose bundles the leader has read back and checked, ascending. From
    /// [`crate::PROTECTION_LEVEL`] on, nothing is pruned unless these alone satisfy the policy.
    pub verified: Vec<SequenceRange>,
}
