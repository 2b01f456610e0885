//! Pending changes: destructive operations that need a second admin's approval and a delay.

use std::sync::Arc;

use proto_types::{ClusterId, LogTime};

use super::policy::{Labels, RetentionPolicies};
use crate::limits::CHANGE_DELAY_MS;

/// The operation that a pending change performs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PendingChange {
    /// Deletes a cluster, its backups and the bundles that only they need.
    DeleteCluster { cluster: ClusterId },
    /// Shortens the delay for later changes.
    ShortenDelay { delay_ms: u64 },
    /// Sets retention policies under which some cluster keeps fewer backups.
    SetPolicies {
        /// Replaces all current policies.
        policies: Arc<RetentionPolicies>,
    },
    /// Sets labels under which a cluster keeps fewer backups.
    SetLabels {
        cluster: ClusterId,
        /// The cluster's complete new set of labels.
        labels: Labels,
    },
}

impl PendingChange {
    /// Returns whether the change affects retention. A fleet's only admin can make such a change
    /// without approval, after the delay.
    pub const fn affects_retention(&self) -> bool {
        matches!(self, Self::SetPolicies { .. } | Self::SetLabels { .. })
    }
}

/// A pending change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingChangeRow {
    /// The requested operation.
    pub what: PendingChange,
    /// Name of the requesting admin.
    pub requested_by: String,
    /// Log time of the request.
    pub requested: LogTime,
    /// Name of the second admin who approved the change.
    pub approved_by: Option<String>,
    /// Time at which the change is executed. Before approval, this is zero, or the earliest
    /// possible time for a retention change.
    pub due: LogTime,
}

/// The delay setting for pending changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeDelay {
    /// Delay in milliseconds, measured from the approval.
    pub delay_ms: u64,
    /// Whether the delay has a permanent minimum of one day.
    pub has_floor: bool,
}

impl Default for ChangeDelay {
    fn default() -> Self {
        Self { delay_ms: CHANGE_DELAY_MS, has_floor: false }
    }
}
