//! Corrects the commit times of backups that were recorded while the time was wrong (B3, T1).
//!
//! The time that an agent signed is not validated, so it counts only between the neighboring
//! backups. The order of a cluster's backups never changes.

use std::sync::Arc;

use proto_types::LogTime;

use crate::limits::CLOCK_TOLERANCE_MS;
use crate::model::{BackupCoverage, BackupGap, BackupRow};
use crate::state::State;
use crate::state::time::TimeBounds;

/// Moves backups that are dated in the future into the past, after the time was found to be ahead
/// by `by_ms`.
///
/// A backup whose time is unknown gets the latest possible one, so that it cannot take an earlier
/// backup's place. The coverage gets the earliest possible one, so that it cannot meet the RPO.
pub(crate) fn correct_future_times(state: &mut State, by_ms: u64) {
    let (before, now) = (state.clone(), state.backup_time());
    for cluster in before.clusters() {
        let bounds = TimeBounds::new(&before, cluster, now);
        bounds.backdate_history(state, 0);
        if !before.backups(&cluster.id).any(|backup| bounds.is_future(backup.committed)) {
            continue;
        }
        let mut latest = now;
        for backup in before.backups(&cluster.id).rev() {
            if backup.committed > now {
                let candidates = [backup.taken, backup.committed.minus_millis(by_ms)];
                let possible = bounds.start..=latest;
                latest = candidates.into_iter().find(|it| possible.contains(it)).unwrap_or(latest);
                state.set_commit_time(backup, latest);
            } else {
                latest = backup.committed;
            }
        }
        if let Some(coverage) = state.coverage.get_mut(&cluster.id) {
            end_gaps_by(Arc::make_mut(coverage), now);
        }
    }
}

/// Removes from the recorded gaps the time that never passed.
fn end_gaps_by(coverage: &mut BackupCoverage, now: LogTime) {
    coverage.known_since = coverage.known_since.min(now);
    for gap in std::mem::take(&mut coverage.gaps) {
        let ended = gap.ended.unwrap_or(now);
        let (began, mut duration_ms) = (ended.minus_millis(gap.duration_ms), gap.duration_ms);
        if began <= now && now < ended {
            duration_ms = now.millis_since(began);
            // The jump has displaced the records of all shorter gaps before it.
            coverage.known_since = coverage.known_since.max(began);
        }
        coverage.add_gap(BackupGap { duration_ms, ended: Some(ended.min(now)), ..gap });
    }
}

/// Moves backups that were committed while log time was behind to the time at which their agent
/// took them, if that is after `since`.
///
/// This requires that the agent's clock agreed with log time before, and that the times fit before
/// the next backup. Otherwise it is the agent's clock that is wrong.
pub(crate) fn correct_backdated_times(state: &mut State, since: LogTime) {
    let (before, now) = (state.clone(), state.backup_time());
    for cluster in before.clusters() {
        let backups: Vec<&BackupRow> = before.backups(&cluster.id).collect();
        let mut end = 0;
        for run in backups.chunk_by(|a, b| a.is_backdated() == b.is_backdated()) {
            // A backup predates its cluster only if log time was set back.
            let clocks_agreed = end > 0 || run[0].committed <= cluster.registered;
            end += run.len();
            let latest = backups.get(end).map_or(now, |next| next.committed);
            let fits =
                |backup: &&BackupRow| backup.taken.millis_since(latest) <= CLOCK_TOLERANCE_MS;
            if run[0].is_backdated() && clocks_agreed && run.iter().all(fits) {
                let mut time = LogTime::ZERO;
                for backup in run.iter().skip_while(|backup| backup.taken <= since) {
                    time = time.max(backup.taken.min(latest)).max(backup.committed);
                    state.set_commit_time(backup, time);
                }
            }
        }
    }
}
