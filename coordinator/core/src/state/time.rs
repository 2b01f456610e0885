//! Queries on the time of backups while log time and the voters' clocks disagree (T1).

use std::sync::Arc;

use proto_types::{ClusterId, LogTime};

use super::State;
use crate::levels::TIME_CORRECTION_LEVEL;
use crate::limits::CLOCK_TOLERANCE_MS;
use crate::model::{BackupRow, Cluster, Completeness, CurrentTime, TaskKind, TaskRunState};

impl State {
    /// Returns the commit time of a backup in the latest log entry.
    ///
    /// After a forward jump, it follows the clocks although log time is frozen. If the clocks are
    /// wrong, the backup is dated too late, and so cannot take the place of an earlier one.
    pub(crate) fn backup_time(&self) -> LogTime {
        let freeze = self.freeze().filter(|_| self.level >= TIME_CORRECTION_LEVEL);
        let ahead_ms = freeze.and_then(|freeze| u64::try_from(freeze.jump.by_ms).ok());
        self.time.plus_millis(ahead_ms.unwrap_or(0))
    }

    /// Returns a copy of the state for measuring ages against [`CurrentTime::latest`].
    ///
    /// While log time is ahead of the clocks, it is unknown which is right, and log time may be
    /// paused. In the copy, every backup and drill is as old as the worse of the two says.
    pub fn for_ages(&self, now: CurrentTime) -> Self {
        let (mut copy, lead_ms) = (self.clone(), now.log_lead_ms());
        if lead_ms == 0 {
            return copy;
        }
        for cluster in self.clusters() {
            let bounds = TimeBounds::new(self, cluster, now.clocks);
            bounds.backdate_history(&mut copy, lead_ms);
            for backup in self.backups(&cluster.id).rev().take_while(|it| it.committed > now.clocks)
            {
                let committed =
                    bounds.earliest(backup.committed, backup.taken).plus_millis(lead_ms);
                if committed < backup.committed {
                    copy.set_commit_time(backup, committed);
                }
            }
            // The task of a passed drill would delay the next one for as long as log time is paused.
            // Without a usable time, the drill stays overdue, and must not be repeated endlessly.
            let last_drill = self.drills(&cluster.id).0.last();
            if last_drill.is_some_and(|drill| !bounds.is_future(drill.result.finished)) {
                for (id, task, run) in self.runs_of_cluster(cluster.id) {
                    if task.kind == TaskKind::Drill && run.state == TaskRunState::Succeeded {
                        copy.tasks.runs.remove(&(cluster.id, id));
                    }
                }
            }
        }
        copy
    }

    /// Returns the latest time at which a cluster is known to have committed a backup.
    pub fn last_certain_commit(&self, cluster: &Cluster) -> Option<LogTime> {
        let newest = self.newest_backup(&cluster.id)?;
        if !newest.is_backdated() {
            return Some(newest.committed);
        }
        // A correction may have given it the latest possible time. The coverage has the earliest.
        self.backup_coverage(cluster).sources.values().map(|source| source.since).max()
    }

    pub(crate) fn set_commit_time(&mut self, backup: &BackupRow, committed: LogTime) {
        let row = BackupRow { committed, ..backup.clone() };
        self.backups.insert((backup.cluster, backup.sequence), Arc::new(row));
    }
}

/// The period in which a cluster's backups and drills were really made, if they are dated in the
/// future.
pub(crate) struct TimeBounds<'a> {
    state: &'a State,
    cluster: ClusterId,
    /// The last time of the cluster that is not in the future.
    pub(crate) start: LogTime,
    now: LogTime,
}

impl<'a> TimeBounds<'a> {
    pub(crate) fn new(state: &'a State, cluster: &Cluster, now: LogTime) -> Self {
        let backups = state.backups(&cluster.id).rev().map(|backup| backup.committed);
        let created = state.fleet().map(|fleet| fleet.created);
        let mut times = backups.chain([cluster.registered]).chain(created);
        Self { state, cluster: cluster.id, start: times.find(|it| *it <= now).unwrap_or(now), now }
    }

    pub(crate) fn is_future(&self, time: LogTime) -> bool {
        time.millis_since(self.now) > CLOCK_TOLERANCE_MS
    }

    /// Returns the earliest time at which something can have happened, from the time that the
    /// coordinators recorded and the time that its author signed.
    fn earliest(&self, recorded: LogTime, signed: LogTime) -> LogTime {
        if recorded <= self.now {
            recorded
        } else if self.is_future(signed) {
            self.start
        } else {
            signed.min(self.now)
        }
    }

    /// Moves the cluster's coverage and drills in `target` from the future to `lead_ms` after
    /// their earliest possible times.
    pub(crate) fn backdate_history(&self, target: &mut State, lead_ms: u64) {
        let lower = |time: &mut LogTime, to: LogTime| *time = (*time).min(to.plus_millis(lead_ms));
        if let Some(coverage) = target.coverage.get_mut(&self.cluster) {
            let sources = Arc::make_mut(coverage).sources.iter_mut();
            for (source, open) in sources.filter(|(_, open)| self.is_future(open.since)) {
                let backup = self.state.backups(&self.cluster).rev().find(|backup| {
                    let mut source_statuses = backup.source_statuses.iter();
                    backup.committed <= open.since
                        && source_statuses
                            .any(|it| it.source == *source && it.state == Completeness::Complete)
                });
                let earliest = backup.map(|backup| self.earliest(backup.committed, backup.taken));
                lower(&mut open.since, earliest.unwrap_or(self.start));
            }
        }
        if let Some(drills) = target.drills.get_mut(&self.cluster) {
            let drills = Arc::make_mut(drills).0.iter_mut();
            for drill in drills.filter(|drill| self.is_future(drill.recorded)) {
                let earliest = self.earliest(drill.recorded, drill.result.finished);
                lower(&mut drill.recorded, earliest);
            }
        }
    }
}
