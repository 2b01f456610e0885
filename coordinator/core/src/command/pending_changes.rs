//! Commands that request, approve, cancel and execute pending changes: destructive operations, such
//! as deleting a cluster, that need a second admin's approval and a delay.

use proto_types::LogIndex;

use crate::model::DelayedAct;

/// See [`crate::Command::RequestAct`]. If an identical change is already pending, its ID is
/// returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestAct {
    /// The requested operation.
    pub what: DelayedAct,
}

/// See [`crate::Command::DecideAct`]. Repeating an approval returns the same outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecideAct {
    /// The change's ID, which is the log index of its request.
    pub act: LogIndex,
    /// `true` to approve the change, `false` to cancel it.
    pub approve: bool,
}

/// See [`crate::Command::PerformAct`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PerformAct {
    /// The change's ID, which is the log index of its request.
    pub act: LogIndex,
}

/// See [`crate::Command::SetActDelay`]. Shortening the delay requires a pending change instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetActDelay {
    /// Must be at least the current delay.
    pub delay_ms: u64,
    /// Sets a minimum delay of one day. This cannot be undone.
    pub floor: bool,
}
