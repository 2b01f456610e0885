//! Freezes time-based expiry after a clock jump, and resumes or corrects log time (invariant T1).
//!
//! If the voters' clocks jump relative to elapsed time, the correct time is unknown. Nothing
//! expires until an admin confirms the time. Meanwhile, the leader continues to advance log time by
//! elapsed time.

use std::sync::Arc;

use imbl::OrdMap;
use proto_types::LogTime;

use super::backup_times;
use crate::command::{FindingHandle, FreezeTime, RaiseFinding};
use crate::finding_kinds::{CLOCK_BEHIND, CLOCK_JUMPED};
use crate::handlers::context::ApplyContext;
use crate::handlers::{findings, pending_queue};
use crate::levels::TIME_CORRECTION_LEVEL;
use crate::limits::CLOCK_TOLERANCE_MS;
use crate::model::{
    ClockJump, CurrentTime, Outcome, ReadLease, Refusal, Session, TimeFreeze, UploadLease,
};
use crate::state::State;
use crate::state::preconditions::require_fleet;

pub(crate) fn freeze(
    state: &mut State,
    context: &ApplyContext<'_>,
    command: &FreezeTime,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    let (new, corrects) = (state.freeze.is_none(), state.level >= TIME_CORRECTION_LEVEL);
    let before = state.backup_time();
    if new || corrects {
        let since = state.freeze().map_or(context.now, |freeze| freeze.since);
        state.freeze = Some(Arc::new(TimeFreeze { since, jump: command.jump.clone() }));
    }
    if corrects {
        match before.millis_since(state.backup_time()) {
            0 => backup_times::correct_backdated_times(state, context.now),
            by_ms => backup_times::correct_future_times(state, by_ms),
        }
    }
    Ok(Outcome::TimeFrozen { new })
}

/// Unfreezes time and resumes from `clocks`, the entry's time, even if log time is ahead of it.
///
/// Lease and session timeouts restart, because their owners had no chance to renew them during the
/// jump.
pub(crate) fn confirm(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    clocks: LogTime,
) -> Outcome {
    let freeze = state.freeze.take();
    let (was_frozen, corrects) = (freeze.is_some(), state.level >= TIME_CORRECTION_LEVEL);
    let lead_ms = CurrentTime { log: state.time, clocks }.log_lead_ms();
    let is_set_back = corrects && lead_ms > 0;
    // The state's time is that of the last entry, which may be long ago. The jump is up to date.
    let jump_ms = freeze.map_or(0, |freeze| freeze.jump.by_ms.min(0).unsigned_abs());
    let by_ms = lead_ms.max(jump_ms);
    if is_set_back {
        context.now = clocks;
        context.audit_note = format!("log time set back by {by_ms} ms");
        set_back(state, clocks, by_ms);
        findings::end(state, context, FindingHandle::of_fleet(&CLOCK_BEHIND).key());
    }
    if corrects && (was_frozen || is_set_back) {
        backup_times::correct_future_times(state, by_ms);
    }
    if was_frozen || is_set_back {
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

/// Sets log time back to `now`, together with the times that would otherwise extend a token or
/// postpone the leader's work.
///
/// Holds, pending changes and the times that determine a sole admin stay as they are, so that a
/// correction never brings a deletion closer, even if it is wrong itself.
fn set_back(state: &mut State, now: LogTime, by_ms: u64) {
    state.time = now;
    let expiry = |time: &mut LogTime| *time = time.minus_millis(by_ms);
    update(&mut state.join_tokens, |token| expiry(&mut Arc::make_mut(token).expires));
    update(&mut state.enroll_tokens, |token| expiry(&mut Arc::make_mut(token).expires));
    let past = |time: &mut LogTime| {
        if time.millis_since(now) > CLOCK_TOLERANCE_MS {
            *time = time.minus_millis(by_ms).min(now);
        }
    };
    update(&mut state.clusters, |cluster| past(&mut Arc::make_mut(cluster).registered));
    update(&mut state.nodes, |node| past(&mut Arc::make_mut(node).since));
    update(&mut state.erasures, |erasure| past(&mut Arc::make_mut(erasure).erased));
    update(&mut state.keys.attests, |attestation| past(&mut attestation.at));
    update(&mut state.audit.pending, |refusals| past(&mut refusals.since));
    update(&mut state.tasks.tasks, |task| past(&mut Arc::make_mut(task).created));
    update(&mut state.tasks.runs, |run| past(&mut run.updated));
    update(&mut state.findings, |finding| {
        let finding = Arc::make_mut(finding);
        past(&mut finding.since);
        past(&mut finding.last_seen);
    });
    // Otherwise, new ID tokens would be refused as outdated.
    past(&mut state.sso.tokens_from);
    update(&mut state.sso.users, |user| {
        Arc::make_mut(user).logins.iter_mut().for_each(|login| past(&mut login.issued));
    });
    for snapshot in state.last_snapshot.iter_mut().chain(&mut state.last_good_snapshot) {
        past(&mut snapshot.due);
        past(&mut snapshot.ended);
    }
    if let Some(snapshot) = &mut state.manual_snapshot {
        past(&mut snapshot.saved);
    }
    if let Some(policies) = &mut state.retention.in_force {
        past(&mut policies.since);
        policies.drills_since.values_mut().for_each(past);
    }
}

fn update<K: Ord + Clone, V: Clone>(rows: &mut OrdMap<K, V>, change: impl Fn(&mut V)) {
    let changed = rows.iter().map(|(key, row)| {
        let mut row = row.clone();
        change(&mut row);
        (key.clone(), row)
    });
    *rows = changed.collect();
}

/// Corrects the backups of a restored snapshot, whose fleet may never have confirmed its time.
pub(crate) fn correct_imported_backups(state: &mut State) {
    if state.level >= TIME_CORRECTION_LEVEL {
        backup_times::correct_future_times(state, 0);
        backup_times::correct_backdated_times(state, LogTime::ZERO);
    }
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
