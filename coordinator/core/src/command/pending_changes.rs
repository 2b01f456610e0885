//! Commands that request, approve, cancel and execute pending changes: destructive operations, such
//! as deleting a cluster, that need a second admin's approval and a delay.

use proto_types::LogIndex;

use crate::model::PendingChange;

/// See [`crate::Command::RequestChange`]. If an identical change is already pending, its ID is
/// returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestChange {
    /// The requested operation.
    pub what: PendingChange,
}

/// See [`crate::Command::DecideChange`]. Repeating an approval returns the same outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecideChange {
    /// The change's ID, which is the log index of its request.
    pub change_id: LogIndex,
    /// `true` to approve the change, `false` to cancel it.
    pub approve: bool,
}

/// See [`crate::Command::PerformChange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PerformChange {
    /// The change's ID, which is the log index of its request.
    pub change_id: LogIndex,
}

/// See [`crate::Command::SetChangeDelay`]. Shortening the delay requires a pending change instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetChangeDelay {
    /// Must be at least the current delay.
    pub delay_ms: u64,
    /// Sets a minimum delay of one day. This cannot be undone.
    pub floor: bool,
}
