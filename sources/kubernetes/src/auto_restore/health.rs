//! State machine that detects whether a controller is running, was down, or restarted without its
//! objects. The caller supplies times and observations.
//!
//! A controller is empty only if its objects were read completely and none exist beyond a fresh
//! installation's defaults. Objects that disappeared while the controller was running were deleted
//! on purpose, and are not restored.

use proto_types::Sequence;
use serde::{Deserialize, Serialize};

use crate::ObjectPresence;

/// Time with desired but no ready replicas after which a controller is considered stopped.
pub(crate) const STOPPED_MILLIS: u64 = 15_000;
/// Grace period after a restart, during which another tool may recreate the objects.
const EMPTY_MILLIS: u64 = 5_000;
/// Time after which objects missing from a running controller are considered deleted on purpose.
pub(crate) const UNWANTED_MILLIS: u64 = 60_000;
/// Duration of each hold on the backup needed for a restore. An agent's holds are limited to eight
/// days.
pub(crate) const HOLD_MILLIS: u64 = 7 * 24 * 3_600_000;
/// Hold duration while it is unclear whether anything is wrong.
const DOUBT_HOLD_MILLIS: u64 = 3_600_000;

/// One observation of a controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ControllerObservation {
    /// Desired and ready replicas, or `None` if the workload does not exist.
    pub(crate) replicas: Option<(u64, u64)>,
    pub(crate) objects: ObjectPresence,
}

/// A problem with a controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ControllerIssue {
    /// The workload does not exist.
    Missing,
    /// No replica is ready.
    Stopped,
    /// The controller is running without its objects, which this backup contains.
    Empty(Sequence),
}

/// The part of the state that is persisted across agent restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PersistedHealth {
    /// The newest complete backup that contains the controller's objects.
    #[serde(rename = "point")]
    pub(crate) backup: Option<Sequence>,
    /// Number of objects in that backup.
    #[serde(default)]
    pub(crate) objects: u64,
    /// Objects in backups up to this one were deleted on purpose.
    pub(crate) unwanted: Option<Sequence>,
    /// Whether an agent saw the objects disappear while the controller was running.
    pub(crate) taken_away: bool,
    /// Whether any backup seen contains the Secret that decrypts the controller's data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) key_secret: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WorkloadState {
    Missing,
    /// Scaled to zero, for maintenance.
    ScaledToZero,
    Unready,
    Running,
}

/// Tracks the health of one controller.
#[derive(Debug, Clone)]
pub(crate) struct ControllerHealth {
    kept: PersistedHealth,
    /// Whether the controller has been down since its objects were last present.
    away: bool,
    /// The time since which the workload has been missing or not ready.
    down: Option<u64>,
    /// The time since which the workload could not be observed.
    unseen: Option<u64>,
    workload: Option<(WorkloadState, u64)>,
    objects: Option<(ObjectPresence, u64)>,
    /// The newest backup with fewer objects, the lowest count, and the time since which the
    /// controller has run with that count. Such a backup may have been taken while the objects were
    /// disappearing.
    fewer: Option<(Sequence, u64, u64)>,
}

impl ControllerHealth {
    /// Creates the tracker. The controller may have been down while the agent was stopped, so that
    /// is assumed, unless its objects were already seen to be deleted on purpose.
    pub(crate) fn new(kept: PersistedHealth) -> Self {
        let away = !kept.taken_away;
        Self { kept, away, down: None, unseen: None, workload: None, objects: None, fewer: None }
    }

    pub(crate) const fn persisted(&self) -> PersistedHealth {
        self.kept
    }

    /// Returns whether the controller was running at the last observation.
    pub(crate) fn is_running(&self) -> bool {
        self.workload.is_some_and(|(workload, _)| workload == WorkloadState::Running)
    }

    /// Returns the backup to restore from if newer backups lack its objects, with the hold duration
    /// in milliseconds.
    pub(crate) fn backup_to_hold(&self, newest: Option<Sequence>) -> Option<(Sequence, u64)> {
        let backup = self.kept.backup.filter(|backup| Some(*backup) < newest)?;
        match (self.is_running(), self.objects) {
            // Either a few objects were deleted on purpose, or a gradual loss is starting.
            (true, Some((ObjectPresence::Held, _))) => {
                self.fewer.map(|_| (backup, DOUBT_HOLD_MILLIS))
            }
            _ => Some((backup, HOLD_MILLIS)),
        }
    }

    /// Records the object count of a complete backup.
    pub(crate) fn record_backup(&mut self, now: u64, backup: Sequence, objects: u64) {
        if Some(backup) == self.kept.backup {
            // State persisted by an older agent has no count.
            self.kept.objects = self.kept.objects.max(objects);
        }
        if Some(backup) <= self.kept.unwanted || Some(backup) <= self.kept.backup {
            return;
        }
        if self.kept.backup.is_some() && objects < self.kept.objects {
            // Each new minimum may be another step in a failure.
            let (least, since) = match self.fewer {
                Some((_, least, since)) if objects >= least => (least, since),
                _ => (objects, now),
            };
            self.fewer = Some((backup, least, since));
        } else {
            (self.kept.backup, self.kept.objects, self.fewer) = (Some(backup), objects, None);
        }
    }

    /// Records a backup with a complete export of the controller's internal state. If the controller
    /// was running with that state when the backup appeared, a lower object count is intentional.
    pub(crate) fn record_export(&mut self, now: u64, backup: Sequence, objects: u64) {
        let is_new = Some(backup) > self.kept.backup.max(self.fewer.map(|(backup, _, _)| backup));
        let has_state = matches!(self.objects, Some((ObjectPresence::Held, _)));
        if is_new && self.is_running() && has_state {
            self.set_restore_backup(backup, objects);
        } else {
            self.record_backup(now, backup, objects);
        }
    }

    /// Sets the backup to restore from, regardless of the object counts of other backups.
    pub(crate) fn set_restore_backup(&mut self, backup: Sequence, objects: u64) {
        if Some(backup) > self.kept.unwanted {
            (self.kept.backup, self.kept.objects, self.fewer) = (Some(backup), objects, None);
        }
    }

    /// Returns whether the controller has been down too briefly to be considered stopped.
    pub(crate) fn is_undecided(&self, now: u64) -> bool {
        self.down.is_some_and(|since| now.saturating_sub(since) < STOPPED_MILLIS)
    }

    /// Returns whether it is still unclear if the objects are missing.
    pub(crate) fn is_unsure_of_objects(&self, now: u64) -> bool {
        let up = self.workload.map_or(now, |(_, since)| since);
        self.objects.is_none_or(|(objects, since)| match objects {
            ObjectPresence::Unknown => true,
            ObjectPresence::Empty => now.saturating_sub(since.max(up)) < EMPTY_MILLIS,
            ObjectPresence::Held => false,
        })
    }

    /// Records that the controller could not be observed. After a while, it may have failed and
    /// restarted unnoticed.
    pub(crate) fn record_unobserved(&mut self, now: u64) {
        let since = *self.unseen.get_or_insert(now);
        if now.saturating_sub(since) >= STOPPED_MILLIS {
            self.away |= !self.kept.taken_away;
        }
        (self.workload, self.objects) = (None, None);
        self.reset_fewer_timer(now);
    }

    /// Records a failure even if none was observed, because a running controller's internal state
    /// cannot be deleted.
    pub(crate) const fn record_failure(&mut self) {
        (self.away, self.kept.taken_away) = (true, false);
    }

    fn reset_fewer_timer(&mut self, now: u64) {
        if let Some((_, _, since)) = &mut self.fewer {
            *since = now;
        }
    }

    /// Accepts a lower object count once the controller has kept running with it.
    fn accept_fewer(&mut self, now: u64) {
        if let Some((backup, objects, since)) = self.fewer
            && now.saturating_sub(since) >= UNWANTED_MILLIS
        {
            (self.kept.backup, self.kept.objects, self.fewer) = (Some(backup), objects, None);
        }
    }

    /// Processes an observation and returns the current problem, if any. `now` is a monotonic time.
    pub(crate) fn observe(
        &mut self,
        now: u64,
        seen: ControllerObservation,
    ) -> Option<ControllerIssue> {
        let workload = match seen.replicas {
            None => WorkloadState::Missing,
            Some((0, _)) => WorkloadState::ScaledToZero,
            Some((_, 0)) => WorkloadState::Unready,
            Some(_) => WorkloadState::Running,
        };
        let lasted = track_duration(&mut self.workload, workload, now);
        let objects_lasted = track_duration(&mut self.objects, seen.objects, now);
        self.unseen = None;
        if workload != WorkloadState::Running {
            self.reset_fewer_timer(now);
        }
        match workload {
            WorkloadState::Missing | WorkloadState::Unready => _ = self.down.get_or_insert(now),
            WorkloadState::ScaledToZero | WorkloadState::Running => self.down = None,
        }
        match workload {
            WorkloadState::Missing | WorkloadState::Unready if self.is_undecided(now) => None,
            WorkloadState::Missing | WorkloadState::Unready => {
                // Attribute objects that disappeared just before the failure to the failure.
                (self.away, self.kept.taken_away) = (true, false);
                let is_missing = workload == WorkloadState::Missing;
                Some(if is_missing { ControllerIssue::Missing } else { ControllerIssue::Stopped })
            }
            WorkloadState::ScaledToZero => {
                // Deleting the objects and then restarting the controller is intentional.
                self.away |= !self.kept.taken_away;
                None
            }
            WorkloadState::Running => {
                if seen.objects == ObjectPresence::Held {
                    self.accept_fewer(now);
                }
                self.observe_objects(seen.objects, lasted.min(objects_lasted))
            }
        }
    }

    fn observe_objects(&mut self, objects: ObjectPresence, lasted: u64) -> Option<ControllerIssue> {
        match objects {
            ObjectPresence::Unknown => None,
            ObjectPresence::Held => {
                (self.away, self.kept.taken_away) = (false, false);
                None
            }
            ObjectPresence::Empty if self.away => {
                self.kept.backup.filter(|_| lasted >= EMPTY_MILLIS).map(ControllerIssue::Empty)
            }
            ObjectPresence::Empty => {
                self.kept.taken_away = true;
                if lasted >= UNWANTED_MILLIS {
                    let newest = self.fewer.take().map(|(backup, _, _)| backup);
                    let unwanted = newest.max(self.kept.backup.take());
                    (self.kept.unwanted, self.kept.objects) = (unwanted.or(self.kept.unwanted), 0);
                }
                None
            }
        }
    }
}

/// Records a state and returns how long it has lasted.
fn track_duration<T: PartialEq>(known: &mut Option<(T, u64)>, now_is: T, now: u64) -> u64 {
    match known {
        Some((is, since)) if *is == now_is => now.saturating_sub(*since),
        _ => {
            *known = Some((now_is, now));
            0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ObjectPresence::{Empty, Held, Unknown};
    use super::*;

    const GONE: Option<(u64, u64)> = None;
    const OFF: Option<(u64, u64)> = Some((0, 0));
    const DOWN: Option<(u64, u64)> = Some((3, 0));
    const UP: Option<(u64, u64)> = Some((3, 1));

    fn backup(number: u64) -> Sequence {
        Sequence::new(number)
    }

    /// Duration in seconds, replicas (desired, ready), objects, and the problem expected at the
    /// end.
    type ScenarioStep = (u64, Option<(u64, u64)>, ObjectPresence, Option<ControllerIssue>);

    /// Replays a scenario in simulated time, and checks the reported problem after each step.
    fn run_scenario(kept: PersistedHealth, scenario: &[ScenarioStep]) -> ControllerHealth {
        let (mut memory, mut now) = (ControllerHealth::new(kept), 0);
        for (place, (seconds, replicas, objects, expected)) in scenario.iter().enumerate() {
            let mut issue = None;
            for _ in 0..=*seconds {
                issue = memory
                    .observe(now, ControllerObservation { replicas: *replicas, objects: *objects });
                now += 1000;
            }
            assert_eq!(issue, *expected, "chapter {place} of {scenario:?}");
        }
        memory
    }

    fn state_with_backup(number: u64) -> PersistedHealth {
        PersistedHealth { backup: Some(backup(number)), ..PersistedHealth::default() }
    }

    #[test]
    fn kubernetes_controller_is_stopped_after_15s_unless_scaled_down() {
        run_scenario(state_with_backup(7), &[(5, UP, Held, None), (14, DOWN, Held, None)]);
        run_scenario(
            state_with_backup(7),
            &[(5, UP, Held, None), (15, DOWN, Held, Some(ControllerIssue::Stopped))],
        );
        // The timer resets each time the controller becomes ready.
        run_scenario(
            state_with_backup(7),
            &[(10, DOWN, Held, None), (1, UP, Held, None), (10, DOWN, Held, None)],
        );
        run_scenario(state_with_backup(7), &[(600, OFF, Held, None)]);
        run_scenario(
            state_with_backup(7),
            &[(14, GONE, Held, None), (1, GONE, Held, Some(ControllerIssue::Missing))],
        );
        // Deletion and reinstallation count as one continuous downtime.
        run_scenario(
            state_with_backup(7),
            &[(9, GONE, Held, None), (5, DOWN, Held, Some(ControllerIssue::Stopped))],
        );
    }

    #[test]
    fn kubernetes_controller_restarted_without_objects_is_detected() {
        let back = Some(ControllerIssue::Empty(backup(7)));
        // The controller is stopped, scaled down or deleted, and returns without its objects.
        for away in [(20, DOWN), (1, OFF), (20, GONE)] {
            let (seconds, replicas) = away;
            let issue = match replicas {
                GONE => Some(ControllerIssue::Missing),
                OFF => None,
                _ => Some(ControllerIssue::Stopped),
            };
            let scenario = [
                (5, UP, Held, None),
                (seconds, replicas, Empty, issue),
                (4, UP, Empty, None),
                (0, UP, Empty, back),
            ];
            run_scenario(state_with_backup(7), &scenario);
        }
        // Unreadable objects are never considered empty.
        let unread =
            [(20, DOWN, Unknown, Some(ControllerIssue::Stopped)), (600, UP, Unknown, None)];
        run_scenario(state_with_backup(7), &unread);
        // Another tool recreates the objects.
        run_scenario(
            state_with_backup(7),
            &[(1, OFF, Empty, None), (3, UP, Empty, None), (60, UP, Held, None)],
        );
        // The controller never had any objects.
        run_scenario(
            PersistedHealth::default(),
            &[(20, DOWN, Empty, Some(ControllerIssue::Stopped)), (60, UP, Empty, None)],
        );
        // After an agent restart, the newest known backup decides.
        run_scenario(state_with_backup(7), &[(6, UP, Empty, back)]);
    }

    #[test]
    fn kubernetes_objects_deleted_from_running_controller_stay_deleted() {
        let scenario = [(5, UP, Held, None), (59, UP, Empty, None)];
        let memory = run_scenario(state_with_backup(7), &scenario);
        // The backup is not forgotten immediately, because the controller may be about to fail.
        assert_eq!(
            memory.persisted(),
            PersistedHealth { taken_away: true, ..state_with_backup(7) }
        );
        let mut memory =
            run_scenario(state_with_backup(7), &[(5, UP, Held, None), (61, UP, Empty, None)]);
        let unwanted = PersistedHealth {
            unwanted: Some(backup(7)),
            taken_away: true,
            ..PersistedHealth::default()
        };
        assert_eq!(memory.persisted(), unwanted);
        // That backup still exists, but only newer ones are considered.
        memory.record_backup(0, backup(7), 1);
        assert_eq!(memory.persisted(), unwanted);
        memory.record_backup(0, backup(8), 1);
        assert_eq!(memory.persisted().backup, Some(backup(8)));
        // The deletion is still respected after an agent restart.
        run_scenario(
            PersistedHealth { taken_away: true, ..state_with_backup(7) },
            &[(70, UP, Empty, None)],
        );
        // It is also respected after a controller restart.
        let scenario = [(5, UP, Held, None), (10, UP, Empty, None), (5, OFF, Empty, None)];
        run_scenario(state_with_backup(7), &[&scenario[..], &[(20, UP, Empty, None)]].concat());
        // The objects disappeared shortly before the controller failed, so the loss was unintended.
        let scenario = [
            (5, UP, Held, None),
            (20, UP, Empty, None),
            (20, DOWN, Empty, Some(ControllerIssue::Stopped)),
            (6, UP, Empty, Some(ControllerIssue::Empty(backup(7)))),
        ];
        run_scenario(state_with_backup(7), &scenario);
    }

    #[test]
    fn kubernetes_controller_long_unobserved_may_have_failed() {
        for (seconds, expected) in [(14, None), (15, Some(ControllerIssue::Empty(backup(7))))] {
            let mut memory = run_scenario(state_with_backup(7), &[(5, UP, Held, None)]);
            for now in 6..=6 + seconds {
                memory.record_unobserved(now * 1000);
            }
            assert!(!memory.is_running());
            let mut issue = None;
            for now in 30..=36 {
                issue = memory
                    .observe(now * 1000, ControllerObservation { replicas: UP, objects: Empty });
            }
            assert_eq!(issue, expected, "{seconds}");
        }
    }

    #[test]
    fn kubernetes_newest_backup_that_holds_the_objects_is_remembered() {
        let mut memory = ControllerHealth::new(state_with_backup(7));
        memory.record_backup(0, backup(9), 1);
        memory.record_backup(0, backup(8), 1);
        assert_eq!(memory.persisted().backup, Some(backup(9)));
    }

    #[test]
    fn kubernetes_export_with_fewer_objects_needs_a_healthy_controller() {
        let all = PersistedHealth { objects: 5, ..state_with_backup(29) };
        for (replicas, objects, expected) in
            [(UP, Held, 31), (UP, Unknown, 29), (UP, Empty, 29), (DOWN, Held, 29), (GONE, Held, 29)]
        {
            let mut memory =
                run_scenario(all, &[(5, UP, Held, None), (1, replicas, objects, None)]);
            memory.record_export(8_000, backup(31), 4);
            // A recovery does not change the verdict on that backup.
            memory.observe(9_000, ControllerObservation { replicas: UP, objects: Held });
            memory.record_export(10_000, backup(31), 4);
            assert_eq!(
                memory.persisted().backup,
                Some(backup(expected)),
                "{replicas:?} {objects:?}"
            );
        }
    }

    #[test]
    fn kubernetes_backups_taken_during_gradual_loss_are_ignored() {
        let all = PersistedHealth { objects: 500, ..state_with_backup(100) };
        let mut memory = run_scenario(all, &[(5, UP, Held, None)]);
        memory.record_backup(5_000, backup(101), 300);
        // The controller fails with its objects and returns without any.
        for (now, replicas, objects) in
            [(6_000, UP, Held), (7_000, DOWN, Held), (80_000, DOWN, Empty), (90_000, UP, Empty)]
        {
            memory.observe(now, ControllerObservation { replicas, objects });
        }
        memory.record_backup(81_000, backup(102), 3);
        let issue = memory.observe(96_000, ControllerObservation { replicas: UP, objects: Empty });
        assert_eq!(issue, Some(ControllerIssue::Empty(backup(100))));

        // Some objects are deleted and the controller keeps running, so the deletion is
        // intentional.
        let mut memory = run_scenario(all, &[(5, UP, Held, None)]);
        memory.record_backup(5_000, backup(101), 300);
        memory.record_backup(30_000, backup(102), 299);
        for (now, expected) in [(89_000, 100), (90_000, 102)] {
            memory.observe(now, ControllerObservation { replicas: UP, objects: Held });
            assert_eq!(memory.persisted().backup, Some(backup(expected)), "{now}");
        }
        memory.record_backup(91_000, backup(103), 299);
        assert_eq!(memory.persisted().backup, Some(backup(103)));
    }
}
