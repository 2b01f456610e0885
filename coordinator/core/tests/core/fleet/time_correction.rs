//! Tests for the times of backups after an outage, and for correcting a wrong time (invariant T1).

use coordinator_core::RetentionRule::Daily;
use coordinator_core::{
    ClockJump, Command, ConfirmTime, CurrentTime, FreezeTime, HoldBackup, Outcome,
    PROTECTION_LEVEL, RaiseLevel, State,
};
use proto_types::{Level, LogTime};

use crate::levels::TIME_CORRECTION_LEVEL;
use crate::retention::pruning::{activate_policies, admin, everywhere, numbers, prune, set};
use crate::scenario::{CommitDraft, CoreTestWorld, HOUR_MS, cluster, nodes, seq};

const DAY_MS: u64 = 24 * HOUR_MS;
/// The time of backup 2. Backup 1 is much older.
const FRIDAY: u64 = 100 * DAY_MS + 12 * HOUR_MS;

fn day(days: u64) -> u64 {
    FRIDAY + days * DAY_MS
}

fn world_at(level: Level) -> CoreTestWorld {
    let mut world = CoreTestWorld::with_first_backup();
    activate_policies(&mut world, everywhere(&[(Daily, 30)]));
    raise(&mut world, level);
    world.now_ms = FRIDAY;
    back_up(&mut world, FRIDAY);
    world
}

fn raise(world: &mut CoreTestWorld, to: Level) {
    world.ok(Command::RaiseLevel(RaiseLevel { to }));
}

/// Commits a backup whose agent's clock shows `taken_ms`.
fn back_up(world: &mut CoreTestWorld, taken_ms: u64) {
    let mut draft = CommitDraft::unchanged(world, 1);
    draft.commit.taken = LogTime::from_millis(taken_ms);
    world.ok(draft.command());
}

/// Records that the clocks show `clocks_ms`.
fn freeze(world: &mut CoreTestWorld, clocks_ms: u64) {
    let by_ms = clocks_ms.cast_signed() - world.now_ms.cast_signed();
    let jump = ClockJump { by_ms, elapsed_known: false, nodes: nodes(&[1, 2, 3]) };
    world.ok(Command::FreezeTime(FreezeTime { jump }));
}

fn confirm(world: &mut CoreTestWorld, clocks_ms: u64) {
    world.now_ms = clocks_ms;
    world.ok(Command::ConfirmTime(ConfirmTime));
}

fn jump_and_confirm(world: &mut CoreTestWorld, clocks_ms: u64) {
    freeze(world, clocks_ms);
    confirm(world, clocks_ms);
}

/// Returns the commit times from backup 2 on.
fn times(world: &CoreTestWorld) -> Vec<u64> {
    world.state.backups(&cluster(1)).skip(1).map(|backup| backup.committed.as_millis()).collect()
}

fn covered_since(state: &State) -> u64 {
    let coverage = state.backup_coverage(state.cluster(&cluster(1)).unwrap());
    coverage.sources["directory"].since.as_millis()
}

fn longest_gap_ms(world: &CoreTestWorld) -> u64 {
    let coverage = world.state.backup_coverage(world.state.cluster(&cluster(1)).unwrap());
    let (since, now) = (LogTime::from_millis(FRIDAY + 1), LogTime::from_millis(world.now_ms));
    coverage.longest_gap(since, now).unwrap().duration_ms
}

#[test]
fn invariant_t1_backups_after_outages_follow_the_clocks() {
    let mut world = world_at(TIME_CORRECTION_LEVEL);
    freeze(&mut world, day(3));
    // The agent's clock is not used.
    back_up(&mut world, FRIDAY);
    freeze(&mut world, day(5));
    back_up(&mut world, day(5));
    assert_eq!(world.state.log_time().as_millis(), FRIDAY);
    assert_eq!(times(&world), [FRIDAY, day(3), day(5)]);
    confirm(&mut world, day(5));
    assert_eq!(times(&world), [FRIDAY, day(3), day(5)]);
    assert_eq!((prune(&mut world), longest_gap_ms(&world)), (0, 3 * DAY_MS));
}

#[test]
fn backups_return_from_the_future_with_the_clocks() {
    let mut world = world_at(TIME_CORRECTION_LEVEL);
    world.now_ms = day(1);
    freeze(&mut world, day(21));
    back_up(&mut world, day(21));
    freeze(&mut world, day(1));
    assert_eq!(times(&world), [FRIDAY, day(1)]);
    assert_eq!(longest_gap_ms(&world), DAY_MS);
}

#[test]
fn upgrade_corrects_backups_that_level_8_backdated() {
    for is_confirmed in [false, true] {
        let mut world = world_at(PROTECTION_LEVEL);
        freeze(&mut world, day(3));
        back_up(&mut world, day(3));
        if is_confirmed {
            confirm(&mut world, day(3));
        }
        assert_eq!(times(&world), [FRIDAY, FRIDAY]);
        raise(&mut world, TIME_CORRECTION_LEVEL);
        assert_eq!(times(&world), [FRIDAY, day(3)]);
    }
}

#[test]
fn agent_clock_ahead_neither_moves_nor_prunes_backups() {
    let mut world = world_at(PROTECTION_LEVEL);
    for days in [400, 500] {
        back_up(&mut world, day(days));
    }
    raise(&mut world, TIME_CORRECTION_LEVEL);
    jump_and_confirm(&mut world, day(3));
    assert_eq!(times(&world), [FRIDAY; 3]);
    // It may be log time that was wrong, so each day of either clock keeps a backup.
    assert_eq!(prune(&mut world), 0);
}

#[test]
fn invariant_t1_wrongly_confirmed_time_is_corrected() {
    // With a correct agent, the backup's time is known. Otherwise it is between day 0 and day 4.
    for (taken, committed, covered) in [(day(1), day(1), day(1)), (day(21), day(4), FRIDAY)] {
        let mut world = world_at(TIME_CORRECTION_LEVEL);
        jump_and_confirm(&mut world, day(21));
        back_up(&mut world, taken);
        let [log, clocks] = [day(21), day(4)].map(LogTime::from_millis);
        let aged = world.state.for_ages(CurrentTime { log, clocks });
        assert_eq!(day(21) - covered_since(&aged), day(4) - covered, "the age before");

        confirm(&mut world, day(4));
        assert_eq!(world.state.log_time(), clocks);
        assert_eq!(covered_since(&world.state), covered);
        world.now_ms = day(5);
        back_up(&mut world, day(5));
        assert_eq!(times(&world), [FRIDAY, committed, day(5)]);
        assert_eq!(prune(&mut world), 0);
    }
}

#[test]
fn level_8_never_sets_log_time_back() {
    let mut world = world_at(PROTECTION_LEVEL);
    jump_and_confirm(&mut world, day(20));
    jump_and_confirm(&mut world, FRIDAY);
    assert_eq!(world.state.log_time().as_millis(), day(20));
}

#[test]
fn sabotage_by_setting_time_back_deletes_nothing() {
    let mut world = world_at(TIME_CORRECTION_LEVEL);
    for days in 1..=5 {
        world.now_ms = day(days);
        back_up(&mut world, day(days));
    }
    let until = LogTime::from_millis(day(6));
    world.ok(Command::HoldBackup(HoldBackup { cluster: cluster(1), sequence: seq(2), until }));
    let requested = admin(&mut world, "ann", set(everywhere(&[(Daily, 1)])));
    assert!(matches!(requested, Outcome::RetentionSet { change_id: Some(_), .. }), "{requested:?}");
    let due = |world: &CoreTestWorld| world.state.pending_changes().next().unwrap().1.due;
    let (due_before, times_before) = (due(&world), times(&world));

    jump_and_confirm(&mut world, FRIDAY + HOUR_MS);
    assert_eq!((prune(&mut world), due(&world)), (0, due_before));
    jump_and_confirm(&mut world, day(5));
    assert_eq!((times(&world), due(&world)), (times_before, due_before));
    assert_eq!((prune(&mut world), numbers(&world).len()), (0, 7));
    assert_eq!(world.state.held_until(&cluster(1), world.state.log_time()), Some(until));
}
