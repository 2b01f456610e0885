//! Records the results of scheduled and manual coordinator snapshots, the backups of the
//! coordinators' own state.
//!
//! The state keeps the latest and the latest successful scheduled one, so that a new leader can
//! resume the schedule.

use proto_types::LogIndex;

use crate::command::RecordSnapshot;
use crate::handlers::context::ApplyContext;
use crate::limits::{SNAPSHOT_NAME_BYTES_MAX, SNAPSHOT_PROBLEM_BYTES_MAX};
use crate::model::{Field, ManualSnapshot, Outcome, Refusal, SnapshotRow};
use crate::state::State;
use crate::state::preconditions::require_fleet;

/// Records the result of a scheduled snapshot. A result older than the last recorded one is
/// ignored.
pub(crate) fn record(
    state: &mut State,
    context: &ApplyContext<'_>,
    command: &RecordSnapshot,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    let row = &command.snapshot;
    let is_text = |text: &str, max: usize| text.len() <= max && !text.chars().any(char::is_control);
    let valid = is_text(&row.name, SNAPSHOT_NAME_BYTES_MAX)
        && is_text(&row.problem, SNAPSHOT_PROBLEM_BYTES_MAX)
        && row.problem.is_empty() == row.sha256.is_some();
    if !valid {
        return Err(Refusal::InvalidField { field: Field::Snapshot });
    }
    // A retry may replace a failed result for the same scheduled time.
    let is_new = |last: &Option<SnapshotRow>| {
        last.as_ref().is_none_or(|l| l.due < row.due || (l.due == row.due && !l.is_good()))
    };
    let row = SnapshotRow { ended: context.now, ..row.clone() };
    let recorded = is_new(&state.last_snapshot);
    if recorded {
        if row.is_good() {
            state.manual_snapshot.take_if(|manual| manual.index <= row.index);
            state.keys.release_snapshots_before(row.index);
            state.last_good_snapshot = Some(row.clone());
        }
        state.last_snapshot = Some(row);
    }
    Ok(Outcome::SnapshotRecorded { recorded })
}

/// Records that a user saved a snapshot of the state at `index`.
pub(crate) fn record_manual(
    state: &mut State,
    context: &ApplyContext<'_>,
    index: LogIndex,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    let recorded = state.manual_snapshot.is_none_or(|last| last.index < index);
    if recorded {
        state.manual_snapshot = Some(ManualSnapshot { index, saved: context.now });
        // The last scheduled snapshot still needs its wrapped keys. After a rotation they are
        // released anyway, because the previous recovery key decrypts them.
        let rotations = state.keys.former.iter().filter_map(|former| former.awaits_snapshot);
        let released = match state.protected_scheduled_snapshot() {
            Some(_) => rotations.filter(|finished| *finished <= index).max(),
            None => Some(index),
        };
        state.keys.release_wraps(|row| released.is_some_and(|last| row.index <= last));
    }
    Ok(Outcome::SnapshotRecorded { recorded })
}
