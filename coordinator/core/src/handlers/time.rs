//! Freezes time-based expiry after a clock jump (invariant T1).
//!
//! If the voters' clocks jump relative to elapsed time, the correct time is unknown. Nothing
//! expires until an admin confirms the time. Meanwhile, the leader continues to advance log time by
//! elapsed time.

use std::sync::Arc;

use super::context::ApplyContext;
use super::{findings, pending_queue};
use crate::command::{FindingHandle, FreezeTime, RaiseFinding};
use crate::finding_kinds::CLOCK_JUMPED;
use crate::model::{ClockJump, Outcome, ReadLease, Refusal, Session, TimeFreeze, UploadLease};
use crate::state::State;
use crate::state::preconditions::require_fleet;

pub(crate) fn freeze(
    state: &mut State,
    context: &ApplyContext<'_>,
    command: &FreezeTime,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    if state.freeze.is_some() {
        return Ok(Outcome::TimeFrozen { new: false });
    }
    state.freeze = Some(Arc::new(TimeFreeze { since: context.now, jump: command.jump.clone() }));
    Ok(Outcome::TimeFrozen { new: true })
}

/// Unfreezes time and resumes from the entry's time.
///
/// Lease and session timeouts restart, because their owners had no chance to renew them during the
/// jump.
pub(crate) fn confirm(state: &mut State, context: &mut ApplyContext<'_>) -> Outcome {
    let was_frozen = state.freeze.take().is_some();
    if was_frozen {
        let now = context.now;
        let uploads = state.uploads.iter().map(|(id, lease)| {
            (*id, UploadLease { expires: now.plus_millis(lease.ttl_ms), ..lease.clone() })
        });
        state.uploads = uploads.collect();
        let reads = state.reads.iter().map(|(id, lease)| {
            (*id, ReadLease { expires: now.plus_millis(lease.ttl_ms), ..lease.clone() })
        });
        state.reads = reads.collect();
        let sessions = state.sessions.iter();
        let sessions =
            sessions.map(|(id, session)| (*id, Session { last_used: now, ..session.clone() }));
        state.sessions = sessions.collect();
        pending_queue::restart_delays(state, now);
        findings::end(state, context, TimeFreeze::topic().key());
    }
    Outcome::TimeConfirmed { was_frozen, time: context.now }
}

impl TimeFreeze {
    /// Returns the finding that is open while time is frozen.
    pub fn topic() -> FindingHandle {
        FindingHandle::of_fleet(&CLOCK_JUMPED)
    }

    /// Builds the command that raises the finding. The leader proposes it while time is frozen, so
    /// it reopens if a user clears it.
    pub fn raise(&self) -> RaiseFinding {
        Self::topic().raise(self.jump.message())
    }
}

impl ClockJump {
    /// Describes the jump for users.
    pub fn message(&self) -> String {
        let seconds = self.by_ms.unsigned_abs() / 1000;
        let by = format!("{}h {:02}m {:02}s", seconds / 3600, seconds / 60 % 60, seconds % 60);
        let way = if self.by_ms < 0 { "back" } else { "ahead" };
        let against = if self.elapsed_known {
            "relative to elapsed time"
        } else {
            "since the last log entry, while every coordinator was stopped"
        };
        let nodes: Vec<String> = self.nodes.iter().map(ToString::to_string).collect();
        let whose =
            if nodes.is_empty() { String::new() } else { format!(" (nodes {})", nodes.join(", ")) };
        format!(
            "the voters' clocks jumped {by} {way} {against}{whose}; pruning and the expiry of \
             holds and leases are paused"
        )
    }
}
