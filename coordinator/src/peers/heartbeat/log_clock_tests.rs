//! Tests for deriving log time from the voters' clocks.

use super::*;

const HOUR: i64 = 3_600_000;
/// An arbitrary wall-clock time, and this node's elapsed time at that point.
const NOON: u64 = 1_700_000_000_000;
const AT: u64 = 50_000;

fn voters(count: u64) -> Voters {
    Voters::of((1..=count).map(NodeId::new).collect())
}

fn noon(offset_ms: i64) -> LogTime {
    LogTime::from_millis(NOON.checked_add_signed(offset_ms).unwrap())
}

/// Returns an estimate based on the tests' default log index.
fn known(offset_ms: i64) -> LogTimeEstimate {
    LogTimeEstimate { time: noon(offset_ms), as_of: LogIndex::new(100) }
}

/// Returns fresh readings for nodes 1, 2 and so on, as offsets from noon. `None` means no reading.
fn clocks(offsets: &[Option<i64>]) -> Vec<ClockReading> {
    let nodes = (1..).map(NodeId::new).zip(offsets);
    nodes
        .filter_map(|(node, offset)| {
            Some(ClockReading { node, clock: noon((*offset)?), at_ms: AT })
        })
        .collect()
}

fn round<'a>(voters: &'a Voters, readings: &'a [ClockReading], now_ms: u64) -> ClockRoundInput<'a> {
    let (last, time_set_at) = (known(-1000), LogIndex::new(0));
    ClockRoundInput {
        now_ms,
        last,
        time_set_at,
        voters,
        readings,
        known_elsewhere: &[],
        is_frozen: false,
    }
}

/// Returns a log clock whose estimate is noon.
fn clock_at_noon() -> LogClock {
    let mut clock = LogClock::default();
    clock.set(known(-500), AT - 500);
    clock
}

#[test]
fn invariant_t1_log_time_is_quorum_median() {
    let s = Some;
    for (count, offsets, expected) in [
        (1, vec![s(7)], s(7)),
        (3, vec![s(1), s(2), s(3)], s(2)),
        // One clock that is an hour fast or slow has no effect, even on the leader.
        (3, vec![s(HOUR), s(2), s(3)], s(3)),
        (3, vec![s(1), s(2), s(-HOUR)], s(1)),
        (5, vec![s(-HOUR), s(1), s(2), s(3), s(HOUR)], s(2)),
        (5, vec![s(HOUR), s(HOUR), s(2), s(3), s(1)], s(3)),
        // With one voter down, the number of readings is even, and the middle one closer to elapsed
        // time wins.
        (3, vec![s(HOUR), s(3), None], s(3)),
        (3, vec![s(-HOUR), s(3), None], s(3)),
        (3, vec![None, s(4), s(-5)], s(4)),
        (3, vec![None, s(6), s(-5)], s(-5)),
        // Readings from less than a quorum are ignored, even if they agree.
        (3, vec![s(1), None, None], None),
        (5, vec![s(1), s(1), None, None, None], None),
        (5, vec![s(1), s(2), s(3), None, None], s(2)),
        // Non-voters are ignored.
        (3, vec![None, None, s(1), s(1), s(1)], None),
        (0, vec![s(1)], None),
    ] {
        let found = median(&voters(count), &clocks(&offsets), AT, noon(0));
        assert_eq!(found, expected.map(noon), "{count} {offsets:?}");
    }
    // Joint consensus requires a quorum of both voter sets.
    let joint = voters(3).and(&(3..=5).map(NodeId::new).collect());
    assert_eq!(median(&joint, &clocks(&[s(1), s(1), s(1)]), AT, noon(0)), None);
    assert!(median(&joint, &clocks(&[s(1), None, s(2), s(3)]), AT, noon(0)).is_some());
}

#[test]
fn invariant_t1_stale_clock_readings_are_ignored() {
    let readings = clocks(&[Some(0), Some(0), Some(0)]);
    let at = |now_ms| median(&voters(3), &readings, now_ms, noon(0));
    assert_eq!(at(AT + 5000), Some(noon(5000)), "they have gone on meanwhile");
    assert_eq!(at(AT + 5001), None);
}

#[test]
fn invariant_t1_step_over_five_minutes_is_jump() {
    let limit = i64::try_from(JUMP_MS).unwrap();
    for (step, is_jump) in [(limit, false), (limit + 1, true), (-limit, false), (-limit - 1, true)]
    {
        let mut clock = clock_at_noon();
        let readings = clocks(&[Some(step), Some(step), Some(0)]);
        let verdict = clock.round(&round(&voters(3), &readings, AT));
        if is_jump {
            let nodes = [1, 2].map(NodeId::new).into();
            let jump = ClockJump { by_ms: step, elapsed_known: true, nodes };
            assert_eq!(verdict, ClockRoundResult::Jumped(jump), "{step}");
            assert_eq!(clock.now(AT + 10), Some(known(10)), "the clock ignores the jump");
        } else {
            assert!(matches!(verdict, ClockRoundResult::Median { .. }), "{step}: {verdict:?}");
            assert_eq!(clock.now(AT + 10), Some(known(step + 10)));
        }
    }
}

#[test]
fn invariant_t1_frozen_time_follows_elapsed_time() {
    let mut clock = clock_at_noon();
    let voters = voters(3);
    let readings = clocks(&[Some(HOUR), Some(HOUR), Some(HOUR)]);
    let frozen = ClockRoundInput { is_frozen: true, ..round(&voters, &readings, AT) };
    assert_eq!(clock.round(&frozen), ClockRoundResult::Frozen);
    assert_eq!(clock.now(AT + 60_000), Some(known(60_000)));
    // An admin confirms the clocks' time.
    clock.set(known(HOUR), AT);
    assert_eq!(
        clock.round(&round(&voters, &readings, AT)),
        ClockRoundResult::Median { behind_ms: 0 }
    );
    // A leader without an estimate continues from the last entry.
    let mut new = LogClock::default();
    assert_eq!(new.round(&frozen), ClockRoundResult::Frozen);
    assert_eq!(new.now(AT), Some(known(-1000)));
}

#[test]
fn invariant_t1_new_leader_uses_existing_estimates() {
    let voters = voters(3);
    let readings = clocks(&[Some(HOUR); 3]);
    // The downtime is unknown, so a step of one hour is accepted.
    let mut clock = LogClock::default();
    let verdict = clock.round(&round(&voters, &readings, AT));
    assert_eq!(verdict, ClockRoundResult::Median { behind_ms: 0 });
    // A node that just started learns from a peer that almost no time has passed.
    let mut clock = LogClock::default();
    let input = ClockRoundInput { known_elsewhere: &[known(0)], ..round(&voters, &readings, AT) };
    assert!(matches!(clock.round(&input), ClockRoundResult::Jumped(jump) if jump.by_ms == HOUR));
    // A node's own estimate takes precedence over its peers'.
    let mut clock = clock_at_noon();
    let input =
        ClockRoundInput { known_elsewhere: &[known(HOUR)], ..round(&voters, &readings, AT) };
    assert!(matches!(clock.round(&input), ClockRoundResult::Jumped(_)));
    assert_eq!(LogClock::default().now(AT), None);
}

#[test]
fn invariant_t1_full_restart_tolerates_one_day_step() {
    let voters = voters(3);
    let day = 24 * HOUR;
    // The step is measured from the last entry, one second before noon.
    for (offset, expected) in [
        (day - 1000, ClockRoundResult::Median { behind_ms: 0 }),
        (
            day - 999,
            ClockRoundResult::Jumped(ClockJump {
                by_ms: day + 1,
                elapsed_known: false,
                nodes: [1, 2, 3].map(NodeId::new).into(),
            }),
        ),
        (-HOUR, ClockRoundResult::Median { behind_ms: 3_599_000 }),
        (-30 * day, ClockRoundResult::Median { behind_ms: 30 * 86_400_000 - 1000 }),
    ] {
        let readings = clocks(&[Some(offset); 3]);
        let mut clock = LogClock::default();
        assert_eq!(clock.round(&round(&voters, &readings, AT)), expected, "{offset}");
    }
    // An empty log has no time to jump from.
    let readings = clocks(&[Some(0); 3]);
    let nothing = LogTimeEstimate { time: LogTime::ZERO, as_of: LogIndex::new(0) };
    let empty = ClockRoundInput { last: nothing, ..round(&voters, &readings, AT) };
    assert_eq!(LogClock::default().round(&empty), ClockRoundResult::Median { behind_ms: 0 });
}

#[test]
fn invariant_t1_without_quorum_follows_elapsed_time() {
    let mut clock = clock_at_noon();
    let readings = clocks(&[Some(HOUR), None, None]);
    assert_eq!(clock.round(&round(&voters(3), &readings, AT)), ClockRoundResult::TooFew);
    assert_eq!(clock.now(AT), Some(known(0)));
    // A leader without an estimate adopts none, which could otherwise look like a jump later.
    let mut clock = LogClock::default();
    assert_eq!(clock.round(&round(&voters(3), &readings, AT)), ClockRoundResult::TooFew);
    assert_eq!(clock.now(AT), None);
}

#[test]
fn invariant_t1_confirmation_discards_older_estimates() {
    let voters = voters(3);
    let day = 24 * HOUR;
    for offset in [day - 1000, -HOUR] {
        let readings = clocks(&[Some(offset); 3]);
        let last = LogTimeEstimate { time: noon(offset.max(0)), as_of: LogIndex::new(101) };
        let set =
            ClockRoundInput { last, time_set_at: last.as_of, ..round(&voters, &readings, AT) };
        let behind_ms = offset.min(0).unsigned_abs();
        // The next leader and a third node both still have the old time.
        let others = [known(0)];
        for mut clock in [clock_at_noon(), LogClock::default()] {
            let input = ClockRoundInput { known_elsewhere: &others, ..set };
            assert_eq!(clock.round(&input), ClockRoundResult::Median { behind_ms }, "{offset}");
            assert_eq!(clock.now(AT), Some(LogTimeEstimate { time: noon(offset), ..last }));
        }
        // An estimate based on that entry is valid.
        let others = [LogTimeEstimate { as_of: last.as_of, ..known(offset + HOUR) }];
        let input = ClockRoundInput { known_elsewhere: &others, ..set };
        assert!(
            matches!(clock_at_noon().round(&input), ClockRoundResult::Jumped(jump) if jump.by_ms == -HOUR)
        );
    }
}
