//! State rows for a jump of the coordinators' clocks, and for the pause in pruning and expiry that
//! follows it (T1).

use std::collections::BTreeSet;

use proto_types::{LogTime, NodeId};

use crate::limits::CLOCK_TOLERANCE_MS;

/// The current time, by two sources that can disagree until an admin confirms the time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CurrentTime {
    /// Log time.
    pub log: LogTime,
    /// The median of the voters' clocks.
    pub clocks: LogTime,
}

impl CurrentTime {
    /// Returns the later of the two times.
    pub fn latest(self) -> LogTime {
        self.log.max(self.clocks)
    }

    /// Returns the milliseconds by which log time is ahead of the clocks, or 0 if they agree.
    pub const fn log_lead_ms(self) -> u64 {
        let lead_ms = self.log.millis_since(self.clocks);
        if lead_ms > CLOCK_TOLERANCE_MS { lead_ms } else { 0 }
    }
}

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
    /// The jump. From level 9 on, the leader updates it when the clocks move again.
    pub jump: ClockJump,
}
