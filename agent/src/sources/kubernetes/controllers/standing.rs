//! Whether a controller runs, was away, and came back without its objects. Pure: moments and what
//! was seen are handed in.
//!
//! "Empty" is said only of what was read whole: nothing is there but what a fresh installation has
//! by itself. Objects that went away while the controller ran were taken away by somebody, and are
//! not brought back.

use proto_types::Sequence;
use serde::{Deserialize, Serialize};

/// With replicas desired and none ready for so long, a controller counts as stopped.
pub(crate) const STOPPED_MILLIS: u64 = 15_000;
/// A controller that is back may be about to get its objects from somebody else.
const EMPTY_MILLIS: u64 = 5_000;
/// What was gone for so long beside a running controller is not wanted any more.
pub(crate) const UNWANTED_MILLIS: u64 = 60_000;
/// So long the point that it needs is held at a time: an agent may hold none for more than eight days.
pub(crate) const HOLD_MILLIS: u64 = 7 * 24 * 3_600_000;
/// So long while it is not known whether anything is wrong.
const DOUBT_HOLD_MILLIS: u64 = 3_600_000;

/// What is there of a controller's objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Objects {
    /// They could not all be read: that is not "empty".
    Unknown,
    /// Only what a fresh installation has.
    Empty,
    /// At least one that only people or a backup bring.
    Held,
}

/// One look at a controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seen {
    /// Replicas desired and ready; `None`: the workload is not there.
    pub(crate) replicas: Option<(u64, u64)>,
    pub(crate) objects: Objects,
}

/// What is wrong with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// The workload is not there.
    Missing,
    /// None of its replicas is ready.
    Stopped,
    /// It runs, and its objects are gone. They were in this point.
    Empty(Sequence),
}

/// What outlives the agent's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Kept {
    /// The newest proved point that holds its objects.
    pub(crate) point: Option<Sequence>,
    /// How many of them.
    #[serde(default)]
    pub(crate) objects: u64,
    /// Objects of points up to this one are not wanted any more.
    pub(crate) unwanted: Option<Sequence>,
    /// Whether its objects went away while it ran, seen by an agent.
    pub(crate) taken_away: bool,
    /// Whether any point that was seen holds the Secret that opens its data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) key_secret: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Workload {
    Missing,
    /// Scaled to zero: maintenance.
    Resting,
    Unready,
    Running,
}

/// What is remembered of one controller.
#[derive(Debug, Clone)]
pub(crate) struct Memory {
    kept: Kept,
    /// Whether it was away since its objects were last there.
    away: bool,
    /// Since when it has neither run nor rested, whether it was missing or only not ready.
    down: Option<u64>,
    /// Since when nobody knows whether it runs.
    unseen: Option<u64>,
    workload: Option<(Workload, u64)>,
    objects: Option<(Objects, u64)>,
    /// The newest point with fewer objects, the least there were, and since when the controller runs beside that
    /// many: such a point may have been made while they went away one by one.
    fewer: Option<(Sequence, u64, u64)>,
}

impl Memory {
    /// After a start nobody knows whether the controller ran meanwhile: it counts as away, unless
    /// its objects were seen to be taken away before.
    pub(crate) fn new(kept: Kept) -> Self {
        let away = !kept.taken_away;
        Self { kept, away, down: None, unseen: None, workload: None, objects: None, fewer: None }
    }

    pub(crate) const fn kept(&self) -> Kept {
        self.kept
    }

    /// Whether it ran when it was looked at last.
    pub(crate) fn runs(&self) -> bool {
        self.workload.is_some_and(|(workload, _)| workload == Workload::Running)
    }

    /// The point that it would be restored from, where newer ones lack what that has; and for how many
    /// milliseconds it is to be held.
    pub(crate) fn wanted(&self, newest: Option<Sequence>) -> Option<(Sequence, u64)> {
        let point = self.kept.point.filter(|point| Some(*point) < newest)?;
        match (self.runs(), self.objects) {
            // Somebody took a few away, or they are about to fall one by one.
            (true, Some((Objects::Held, _))) => self.fewer.map(|_| (point, DOUBT_HOLD_MILLIS)),
            _ => Some((point, HOLD_MILLIS)),
        }
    }

    /// A proved point holds so many of its objects.
    pub(crate) fn point_holds(&mut self, now: u64, point: Sequence, objects: u64) {
        if Some(point) == self.kept.point {
            // What an older agent noted has no number.
            self.kept.objects = self.kept.objects.max(objects);
        }
        if Some(point) <= self.kept.unwanted || Some(point) <= self.kept.point {
            return;
        }
        if self.kept.point.is_some() && objects < self.kept.objects {
            // Each new low may be one more step of a fall.
            let (least, since) = match self.fewer {
                Some((_, least, since)) if objects >= least => (least, since),
                _ => (objects, now),
            };
            self.fewer = Some((point, least, since));
        } else {
            (self.kept.point, self.kept.objects, self.fewer) = (Some(point), objects, None);
        }
    }

    /// This is the point that an agent before this one would have restored from, whatever newer ones hold.
    pub(crate) fn recall(&mut self, point: Sequence, objects: u64) {
        if Some(point) > self.kept.unwanted {
            (self.kept.point, self.kept.objects, self.fewer) = (Some(point), objects, None);
        }
    }

    /// Whether it is down for so short that nobody can say yet whether it stopped.
    pub(crate) fn is_undecided(&self, now: u64) -> bool {
        self.down.is_some_and(|since| now.saturating_sub(since) < STOPPED_MILLIS)
    }

    /// Whether its objects may be gone, and nobody can say yet.
    pub(crate) fn is_unsure_of_objects(&self, now: u64) -> bool {
        let up = self.workload.map_or(now, |(_, since)| since);
        self.objects.is_none_or(|(objects, since)| match objects {
            Objects::Unknown => true,
            Objects::Empty => now.saturating_sub(since.max(up)) < EMPTY_MILLIS,
            Objects::Held => false,
        })
    }

    /// Nobody knows whether it runs. After a while it may as well have fallen and come back.
    pub(crate) fn is_unseen(&mut self, now: u64) {
        let since = *self.unseen.get_or_insert(now);
        if now.saturating_sub(since) >= STOPPED_MILLIS {
            self.away |= !self.kept.taken_away;
        }
        (self.workload, self.objects) = (None, None);
        self.hold_fewer(now);
    }

    /// It was away, whether that was seen or not: nobody takes away the state of one that runs.
    pub(crate) const fn has_fallen(&mut self) {
        (self.away, self.kept.taken_away) = (true, false);
    }

    fn hold_fewer(&mut self, now: u64) {
        if let Some((_, _, since)) = &mut self.fewer {
            *since = now;
        }
    }

    /// Somebody took some of its objects away, and it went on running.
    fn accept_fewer(&mut self, now: u64) {
        if let Some((point, objects, since)) = self.fewer
            && now.saturating_sub(since) >= UNWANTED_MILLIS
        {
            (self.kept.point, self.kept.objects, self.fewer) = (Some(point), objects, None);
        }
    }

    /// One more look, at a moment of a clock that never jumps.
    pub(crate) fn look(&mut self, now: u64, seen: Seen) -> Option<Trouble> {
        let workload = match seen.replicas {
            None => Workload::Missing,
            Some((0, _)) => Workload::Resting,
            Some((_, 0)) => Workload::Unready,
            Some(_) => Workload::Running,
        };
        let lasted = since(&mut self.workload, workload, now);
        let objects_lasted = since(&mut self.objects, seen.objects, now);
        self.unseen = None;
        if workload != Workload::Running {
            self.hold_fewer(now);
        }
        match workload {
            Workload::Missing | Workload::Unready => _ = self.down.get_or_insert(now),
            Workload::Resting | Workload::Running => self.down = None,
        }
        match workload {
            Workload::Missing | Workload::Unready if self.is_undecided(now) => None,
            Workload::Missing | Workload::Unready => {
                // Whatever was done to its objects just before belongs to its fall.
                (self.away, self.kept.taken_away) = (true, false);
                let is_missing = workload == Workload::Missing;
                Some(if is_missing { Trouble::Missing } else { Trouble::Stopped })
            }
            Workload::Resting => {
                // Who takes its objects away and then restarts it wants them gone.
                self.away |= !self.kept.taken_away;
                None
            }
            Workload::Running => {
                if seen.objects == Objects::Held {
                    self.accept_fewer(now);
                }
                self.look_at_objects(seen.objects, lasted.min(objects_lasted))
            }
        }
    }

    fn look_at_objects(&mut self, objects: Objects, lasted: u64) -> Option<Trouble> {
        match objects {
            Objects::Unknown => None,
            Objects::Held => {
                (self.away, self.kept.taken_away) = (false, false);
                None
            }
            Objects::Empty if self.away => {
                self.kept.point.filter(|_| lasted >= EMPTY_MILLIS).map(Trouble::Empty)
            }
            Objects::Empty => {
                self.kept.taken_away = true;
                if lasted >= UNWANTED_MILLIS {
                    let newest = self.fewer.take().map(|(point, _, _)| point);
                    let unwanted = newest.max(self.kept.point.take());
                    (self.kept.unwanted, self.kept.objects) = (unwanted.or(self.kept.unwanted), 0);
                }
                None
            }
        }
    }
}

/// Notes a state; for how long it lasted.
fn since<T: PartialEq>(known: &mut Option<(T, u64)>, now_is: T, now: u64) -> u64 {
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
    use super::Objects::{Empty, Held, Unknown};
    use super::*;

    const GONE: Option<(u64, u64)> = None;
    const OFF: Option<(u64, u64)> = Some((0, 0));
    const DOWN: Option<(u64, u64)> = Some((3, 0));
    const UP: Option<(u64, u64)> = Some((3, 1));

    fn point(number: u64) -> Sequence {
        Sequence::new(number)
    }

    /// Seconds, replicas (desired, ready), objects, and what is said at the end.
    type Chapter = (u64, Option<(u64, u64)>, Objects, Option<Trouble>);

    /// A story in simulated time: for so many seconds this was seen; what was said at the end.
    fn tell(kept: Kept, story: &[Chapter]) -> Memory {
        let (mut memory, mut now) = (Memory::new(kept), 0);
        for (place, (seconds, replicas, objects, expected)) in story.iter().enumerate() {
            let mut said = None;
            for _ in 0..=*seconds {
                said = memory.look(now, Seen { replicas: *replicas, objects: *objects });
                now += 1000;
            }
            assert_eq!(said, *expected, "chapter {place} of {story:?}");
        }
        memory
    }

    fn held(number: u64) -> Kept {
        Kept { point: Some(point(number)), ..Kept::default() }
    }

    #[test]
    fn kubernetes_controller_is_stopped_after_15_s_without_a_ready_replica_and_not_when_scaled_down()
     {
        tell(held(7), &[(5, UP, Held, None), (14, DOWN, Held, None)]);
        tell(held(7), &[(5, UP, Held, None), (15, DOWN, Held, Some(Trouble::Stopped))]);
        // It wavers: each time it is ready the time begins anew.
        tell(held(7), &[(10, DOWN, Held, None), (1, UP, Held, None), (10, DOWN, Held, None)]);
        tell(held(7), &[(600, OFF, Held, None)]);
        tell(held(7), &[(14, GONE, Held, None), (1, GONE, Held, Some(Trouble::Missing))]);
        // Deleted, and installed anew: not ready all the while.
        tell(held(7), &[(9, GONE, Held, None), (5, DOWN, Held, Some(Trouble::Stopped))]);
    }

    #[test]
    fn kubernetes_controller_that_is_back_without_its_objects_is_told_from_all_others() {
        let back = Some(Trouble::Empty(point(7)));
        // Stopped, scaled down or gone, and back without them.
        for away in [(20, DOWN), (1, OFF), (20, GONE)] {
            let (seconds, replicas) = away;
            let trouble = match replicas {
                GONE => Some(Trouble::Missing),
                OFF => None,
                _ => Some(Trouble::Stopped),
            };
            let story = [
                (5, UP, Held, None),
                (seconds, replicas, Empty, trouble),
                (4, UP, Empty, None),
                (0, UP, Empty, back),
            ];
            tell(held(7), &story);
        }
        // What cannot be read is not empty, however long.
        let unread = [(20, DOWN, Unknown, Some(Trouble::Stopped)), (600, UP, Unknown, None)];
        tell(held(7), &unread);
        // Somebody else brings them back.
        tell(held(7), &[(1, OFF, Empty, None), (3, UP, Empty, None), (60, UP, Held, None)]);
        // There never were any.
        tell(Kept::default(), &[(20, DOWN, Empty, Some(Trouble::Stopped)), (60, UP, Empty, None)]);
        // The agent was away, too: it cannot know, and the newest point that it knows says.
        tell(held(7), &[(6, UP, Empty, back)]);
    }

    #[test]
    fn kubernetes_objects_that_were_taken_away_beside_a_running_controller_stay_away() {
        let story = [(5, UP, Held, None), (59, UP, Empty, None)];
        let memory = tell(held(7), &story);
        // Not forgotten at once: the controller may be about to fall, too.
        assert_eq!(memory.kept(), Kept { taken_away: true, ..held(7) });
        let mut memory = tell(held(7), &[(5, UP, Held, None), (61, UP, Empty, None)]);
        let unwanted = Kept { unwanted: Some(point(7)), taken_away: true, ..Kept::default() };
        assert_eq!(memory.kept(), unwanted);
        // The fleet has that point still. Only newer ones count.
        memory.point_holds(0, point(7), 1);
        assert_eq!(memory.kept(), unwanted);
        memory.point_holds(0, point(8), 1);
        assert_eq!(memory.kept().point, Some(point(8)));
        // Also by an agent that was started since.
        tell(Kept { taken_away: true, ..held(7) }, &[(70, UP, Empty, None)]);
        // Or by a restart of the controller.
        let story = [(5, UP, Held, None), (10, UP, Empty, None), (5, OFF, Empty, None)];
        tell(held(7), &[&story[..], &[(20, UP, Empty, None)]].concat());
        // All fell together, the objects first: nobody wanted that.
        let story = [
            (5, UP, Held, None),
            (20, UP, Empty, None),
            (20, DOWN, Empty, Some(Trouble::Stopped)),
            (6, UP, Empty, Some(Trouble::Empty(point(7)))),
        ];
        tell(held(7), &story);
    }

    #[test]
    fn kubernetes_controller_that_nobody_saw_for_a_while_may_have_fallen() {
        for (seconds, expected) in [(14, None), (15, Some(Trouble::Empty(point(7))))] {
            let mut memory = tell(held(7), &[(5, UP, Held, None)]);
            for now in 6..=6 + seconds {
                memory.is_unseen(now * 1000);
            }
            assert!(!memory.runs());
            let mut said = None;
            for now in 30..=36 {
                said = memory.look(now * 1000, Seen { replicas: UP, objects: Empty });
            }
            assert_eq!(said, expected, "{seconds}");
        }
    }

    #[test]
    fn kubernetes_newest_point_that_holds_the_objects_is_remembered() {
        let mut memory = Memory::new(held(7));
        memory.point_holds(0, point(9), 1);
        memory.point_holds(0, point(8), 1);
        assert_eq!(memory.kept().point, Some(point(9)));
    }

    #[test]
    fn kubernetes_points_made_while_objects_went_one_by_one_do_not_count() {
        let all = Kept { objects: 500, ..held(100) };
        let mut memory = tell(all, &[(5, UP, Held, None)]);
        memory.point_holds(5_000, point(101), 300);
        // It fell with them, and is back without any.
        for (now, replicas, objects) in
            [(6_000, UP, Held), (7_000, DOWN, Held), (80_000, DOWN, Empty), (90_000, UP, Empty)]
        {
            memory.look(now, Seen { replicas, objects });
        }
        memory.point_holds(81_000, point(102), 3);
        let said = memory.look(96_000, Seen { replicas: UP, objects: Empty });
        assert_eq!(said, Some(Trouble::Empty(point(100))));

        // Somebody takes some away, and it goes on running: so it is wanted.
        let mut memory = tell(all, &[(5, UP, Held, None)]);
        memory.point_holds(5_000, point(101), 300);
        memory.point_holds(30_000, point(102), 299);
        for (now, expected) in [(89_000, 100), (90_000, 102)] {
            memory.look(now, Seen { replicas: UP, objects: Held });
            assert_eq!(memory.kept().point, Some(point(expected)), "{now}");
        }
        memory.point_holds(91_000, point(103), 299);
        assert_eq!(memory.kept().point, Some(point(103)));
    }
}
