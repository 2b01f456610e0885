//! State rows for a jump of the coordinators' clocks, and for the pause in pruning and expiry that
//! follows it (T1).

use std::collections::BTreeSet;

use proto_types::{LogTime, NodeId};

/// A jump of the voters' clocks (T1), as observed by the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClockJump {
    /// Milliseconds by which the median clock is ahead of the log time expected from elapsed time.
    /// Negative if it is behind.
    pub by_ms: i64,
    /// Whether the elapsed time was known. If not, every coordinator had been stopped, and the jump
    /// is relative to the last log time.
    pub elapsed_known: bool,
    /// The nodes whose clocks disagree with log time.
    pub nodes: BTreeSet<NodeId>,
}

/// The record of frozen time, during which pruning and the expiry of leases and holds are paused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimeFreeze {
    /// Log time at which the jump was detected.
    pub since: LogTime,
    pub jump: ClockJump,
}
