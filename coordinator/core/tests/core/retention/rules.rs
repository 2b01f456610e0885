//! Tests for retention rules: worked examples, and properties over random backup histories.

use std::collections::BTreeSet;

use coordinator_core::{
    ClockJump, Command, Completeness, FreezeTime, HoldBackup, PolicyTimeZone, RetentionCandidate,
    RetentionRule, RetentionRuleSet, SourceStatus, evaluate_rules,
};
use jiff::Timestamp;
use proptest::prelude::*;
use proto_types::LogTime;

use crate::retention::pruning::{activate_policies, everywhere, keep, numbers, prune, zone};
use crate::scenario::{
    CommitDraft, CoreTestWorld, HOUR_MS, cluster, complete, incomplete, nodes, seq,
};
use RetentionRule::{Daily, Hourly, Last, Monthly, Weekly, Within};

fn failed(source: &str) -> SourceStatus {
    SourceStatus {
        source: source.to_owned(),
        state: Completeness::Failed { reason: "no".to_owned() },
    }
}

fn millis(time: &str) -> u64 {
    let time: Timestamp = format!("{time}Z").parse().unwrap();
    time.as_millisecond().cast_unsigned()
}

/// Returns a world with backups at the given UTC times. The suffix `?` marks an incomplete backup,
/// and `!` one whose second source failed.
fn history(times: &[&str]) -> CoreTestWorld {
    let mut world = CoreTestWorld::new();
    for time in times {
        world.now_ms = millis(time.trim_end_matches(['?', '!']));
        let lease = world.open(1);
        let mut draft = match world.head(1) {
            None => CommitDraft::first(&world, 1, lease),
            Some(_) => CommitDraft::delta(&world, 1, lease),
        };
        draft.commit.source_statuses = match time.chars().last() {
            Some('?') => vec![incomplete("kubernetes"), incomplete("neuvector")],
            Some('!') => vec![complete("kubernetes"), failed("neuvector")],
            _ => vec![complete("kubernetes"), complete("neuvector")],
        };
        world.ok(draft.command());
    }
    world
}

/// Returns the kept backups and then the pruned backups, each newest first with its sequence number
/// and reasons.
fn kept_by_rules(
    world: &CoreTestWorld,
    rules: &[(RetentionRule, u64)],
    name: &str,
) -> [Vec<(u64, String)>; 2] {
    let zone = zone(name);
    let plan = coordinator_core::RetentionPlan::Rules(keep(rules), &zone);
    let cluster = world.state.cluster(&cluster(1)).unwrap();
    let verdicts = world.state.verdicts_by(cluster, plan, LogTime::from_millis(world.now_ms));
    [true, false].map(|stays| {
        let all = verdicts.explanations().into_iter().rev().filter(|(_, is, _)| *is == stays);
        all.map(|(backup, _, reason)| (backup.sequence.get(), reason.join("; "))).collect()
    })
}

fn kept_sequences(world: &CoreTestWorld, rules: &[(RetentionRule, u64)], zone: &str) -> Vec<u64> {
    kept_by_rules(world, rules, zone)[0].iter().map(|(number, _)| *number).collect()
}

fn reason_for(world: &CoreTestWorld, rules: &[(RetentionRule, u64)], number: u64) -> String {
    kept_by_rules(world, rules, "UTC").concat().into_iter().find(|(n, _)| *n == number).unwrap().1
}

#[test]
fn retention_case_01_the_newest_of_each_day() {
    let world = history(&[
        "2026-03-02T09:00",
        "2026-03-02T21:00",
        "2026-03-03T09:00",
        "2026-03-03T21:00",
        "2026-03-04T09:00",
    ]);
    let rules = [(Daily, 2)];
    assert_eq!(kept_sequences(&world, &rules, "UTC"), [5, 4]);
    assert_eq!(reason_for(&world, &rules, 4), "newest complete backup of Tuesday 3 March");
    assert_eq!(reason_for(&world, &rules, 3), "21:00 (backup 4) is newer on the same day");
    assert_eq!(reason_for(&world, &rules, 2), "too old for every rule (daily: 2)");
}

#[test]
fn retention_case_02_days_without_backups_are_skipped() {
    let world = history(&["2026-01-05T12:00", "2026-01-06T12:00", "2026-06-01T12:00"]);
    assert_eq!(kept_sequences(&world, &[(Daily, 2)], "UTC"), [3, 2]);
}

#[test]
fn retention_case_03_last_complete_backup_is_kept() {
    let times = ["2026-03-01T12:00", "2026-03-02T12:00?", "2026-03-03T12:00?", "2026-03-04T12:00?"];
    let world = history(&times);
    assert_eq!(kept_sequences(&world, &[(Last, 2)], "UTC"), [4, 3, 1]);
    assert_eq!(
        reason_for(&world, &[(Last, 2)], 1),
        "last complete backup of kubernetes; last complete backup of neuvector"
    );
}

#[test]
fn retention_case_04_complete_backup_represents_its_day() {
    let times = ["2026-03-01T09:00", "2026-03-01T12:00", "2026-03-01T21:00?", "2026-03-02T09:00"];
    let world = history(&times);
    assert_eq!(kept_sequences(&world, &[(Daily, 2)], "UTC"), [4, 2]);
    assert_eq!(
        reason_for(&world, &[(Daily, 2)], 3),
        "12:00 (backup 2) is complete on the same day"
    );
    // If a day has no complete backup, an incomplete one is preferred to a failed one.
    let times = ["2026-03-01T09:00?", "2026-03-01T12:00?", "2026-03-01T21:00!", "2026-03-02T09:00"];
    assert_eq!(kept_sequences(&history(&times), &[(Daily, 2)], "UTC"), [4, 2]);
}

#[test]
fn retention_case_05_days_follow_time_zone() {
    let world = history(&["2026-03-01T22:30", "2026-03-01T23:30", "2026-03-02T12:00"]);
    assert_eq!(kept_sequences(&world, &[(Daily, 2)], "UTC"), [3, 2]);
    assert_eq!(kept_sequences(&world, &[(Daily, 2)], "Europe/Berlin"), [3, 1]);
}

#[test]
fn retention_case_06_repeated_dst_hour_counts_twice() {
    let night = ["2026-10-25T00:30", "2026-10-25T01:30", "2026-10-25T02:30"];
    assert_eq!(kept_sequences(&history(&night), &[(Hourly, 3)], "Europe/Berlin"), [3, 2, 1]);
    // The result does not depend on the rule that keeps the oldest backup.
    let world = history(&[&["2026-10-24T12:00"][..], &night].concat());
    assert_eq!(kept_sequences(&world, &[(Hourly, 3)], "Europe/Berlin"), [4, 3, 2]);
    // In India, hours begin at half past the UTC hour.
    let world = history(&["2026-10-25T00:20", "2026-10-25T00:40", "2026-10-25T01:10"]);
    assert_eq!(kept_sequences(&world, &[(Hourly, 2)], "Asia/Kolkata"), [3, 1]);
}

#[test]
fn retention_case_07_week_spans_new_year() {
    let times = ["2026-12-27T12:00", "2026-12-31T12:00", "2027-01-01T12:00", "2027-01-04T12:00"];
    let (world, rules) = (history(&times), [(Weekly, 3)]);
    assert_eq!(kept_sequences(&world, &rules, "UTC"), [4, 3, 1]);
    assert_eq!(reason_for(&world, &rules, 3), "newest complete backup of week 53 of 2026");
    assert_eq!(
        reason_for(&world, &rules, 2),
        "1 January 12:00 (backup 3) is newer in the same week"
    );
    // Weeks end on Sunday night.
    let world = history(&["2027-01-02T12:00", "2027-01-03T23:59", "2027-01-04T00:00"]);
    assert_eq!(kept_sequences(&world, &[(Weekly, 2)], "UTC"), [3, 2]);
}

#[test]
fn retention_case_08_a_leap_day_ends_its_month() {
    let times = ["2028-01-31T12:00", "2028-02-28T12:00", "2028-02-29T12:00", "2028-03-01T12:00"];
    assert_eq!(kept_sequences(&history(&times), &[(Monthly, 3)], "UTC"), [4, 3, 1]);
}

#[test]
fn retention_case_09_rules_are_independent() {
    let times: Vec<String> = (1..=15).map(|day| format!("2026-06-{day:02}T12:00")).collect();
    let world = history(&times.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(kept_sequences(&world, &[(Daily, 3), (Weekly, 2)], "UTC"), [15, 14, 13]);
}

#[test]
fn retention_case_10_unused_slots_keep_oldest() {
    let times = ["2026-03-10T12:00", "2026-03-31T12:00", "2026-04-15T12:00", "2026-04-20T12:00"];
    let world = history(&times);
    assert_eq!(kept_sequences(&world, &[(Monthly, 3)], "UTC"), [4, 2, 1]);
    assert_eq!(
        reason_for(&world, &[(Monthly, 3)], 1),
        "oldest backup, kept while monthly has unused slots"
    );
    assert_eq!(kept_sequences(&world, &[(Monthly, 2)], "UTC"), [4, 2]);
    // The oldest backup is chosen from those with the best status.
    let times = ["2026-03-09T12:00?", "2026-03-10T12:00", "2026-03-31T12:00"];
    assert_eq!(kept_sequences(&history(&times), &[(Monthly, 3)], "UTC"), [3, 2]);
}

fn hold(world: &mut CoreTestWorld, number: u64) {
    let until = LogTime::from_millis(world.now_ms + HOUR_MS);
    world.ok(Command::HoldBackup(HoldBackup { cluster: cluster(1), sequence: seq(number), until }));
}

#[test]
fn retention_case_11_hold_uses_no_slot() {
    let times = ["2026-03-01T09:00", "2026-03-01T12:00", "2026-03-01T21:00", "2026-03-02T09:00"];
    let mut world = history(&times);
    hold(&mut world, 2);
    assert_eq!(kept_sequences(&world, &[(Daily, 2)], "UTC"), [4, 3, 2]);
    assert_eq!(reason_for(&world, &[(Daily, 2)], 2), "held until 2026-03-02 10:00");
}

#[test]
fn invariant_t1_retention_case_12_frozen_time_blocks_pruning() {
    let mut world = history(&["2026-03-01T09:00", "2026-03-01T12:00", "2026-03-01T21:00"]);
    activate_policies(&mut world, everywhere(&[(Daily, 1)]));
    let now = LogTime::from_millis(world.now_ms);
    let due = world.state.removal_due(world.state.cluster(&cluster(1)).unwrap(), now, 0).unwrap();
    let jump = ClockJump { by_ms: 1 << 40, elapsed_known: true, nodes: nodes(&[1, 2]) };
    world.ok(Command::FreezeTime(FreezeTime { jump }));
    assert_eq!(world.refused(Command::RemoveBackups(due)), coordinator_core::Refusal::TimeFrozen);
    assert_eq!(prune(&mut world), 0);
    world.ok(Command::ConfirmTime(coordinator_core::ConfirmTime));
    assert_eq!((prune(&mut world), numbers(&world)), (2, vec![3]));
}

#[test]
fn retention_case_13_within_counts_from_the_newest_backup() {
    let mut world = history(&["2025-03-01T09:00", "2025-03-08T08:59", "2025-03-08T09:01"]);
    world.now_ms = millis("2026-03-15T00:00");
    assert_eq!(kept_sequences(&world, &[(Within, 7 * 86_400)], "UTC"), [3, 2]);
}

#[test]
fn retention_case_14_each_source_keeps_last_complete() {
    let world = history(&["2026-03-01T12:00", "2026-03-02T12:00!", "2026-03-03T12:00!"]);
    assert_eq!(kept_sequences(&world, &[(Last, 1)], "UTC"), [3, 1]);
    assert_eq!(reason_for(&world, &[(Last, 1)], 1), "last complete backup of neuvector");
}

#[test]
fn retention_case_15_flood_displaces_only_todays_backups() {
    let mut times = ["01T12:00", "02T12:00", "03T12:00"].map(|t| format!("2026-03-{t}")).to_vec();
    times.extend((1..=5).map(|minute| format!("2026-03-03T13:0{minute}")));
    let world = history(&times.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(kept_sequences(&world, &[(Last, 2), (Daily, 3)], "UTC"), [8, 7, 2, 1]);
}

/// A backup's number, time and source statuses.
type SimulatedBackup = (usize, LogTime, Vec<SourceStatus>);

fn retained_backups(
    backups: &[SimulatedBackup],
    keep: RetentionRuleSet,
    zone: &PolicyTimeZone,
) -> Vec<SimulatedBackup> {
    let all: Vec<_> = backups
        .iter()
        .map(|p| RetentionCandidate { committed: p.1, source_statuses: &p.2, is_requested: false })
        .collect();
    let mut places = BTreeSet::new();
    evaluate_rules(&all, keep, zone, &mut |at, _| _ = places.insert(at));
    places.into_iter().map(|at| backups[at].clone()).collect()
}

fn histories() -> impl Strategy<Value = Vec<SimulatedBackup>> {
    let gap = prop_oneof![0..HOUR_MS, 0..30 * HOUR_MS, 0..400 * HOUR_MS, 0..5000 * HOUR_MS];
    prop::collection::vec((gap, 0..6_u8, 0..6_u8), 1..60).prop_map(|steps| {
        let mut now = millis("2026-10-20T00:00");
        let status = |source, luck| match luck {
            0 => failed(source),
            1 => incomplete(source),
            _ => complete(source),
        };
        let backup = |(number, (gap, a, b)): (usize, (u64, u8, u8))| {
            now += gap;
            (number, LogTime::from_millis(now), vec![status("a", a), status("b", b)])
        };
        steps.into_iter().enumerate().map(backup).collect()
    })
}

fn keeps() -> impl Strategy<Value = RetentionRuleSet> {
    prop::array::uniform7(prop_oneof![Just(0_u64), 0..8_u64]).prop_map(|numbers| {
        let keep = keep(&RetentionRule::ALL.into_iter().zip(numbers).collect::<Vec<_>>());
        keep.with(Within, keep.get(Within) * 40_000)
    })
}

fn seeded(cases: u32) -> ProptestConfig {
    let rng_seed = proptest::test_runner::RngSeed::Fixed(7);
    ProptestConfig { cases, rng_seed, failure_persistence: None, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(seeded(1000))]

    #[test]
    fn retention_laws_hold(backups in histories(), keep in keeps(), more in keeps(), place in 0..3_usize) {
        let zone = zone(["UTC", "Europe/Berlin", "Australia/Lord_Howe"][place]);
        let once = retained_backups(&backups, keep, &zone);
        prop_assert_eq!(&retained_backups(&once, keep, &zone), &once, "pruning twice changes nothing");
        let each_time = backups.iter().fold(Vec::new(), |mut kept, backup| {
            kept.push(backup.clone());
            retained_backups(&kept, keep, &zone)
        });
        prop_assert_eq!(&each_time, &once, "after every point, or once at the end");
        let by_more = retained_backups(&backups, keep.merged_with(more), &zone);
        prop_assert!(once.iter().all(|backup| by_more.contains(backup)), "more never loses a point");
        let is_complete = |backup: &&SimulatedBackup| backup.2.iter().all(|p| p.state == Completeness::Complete);
        prop_assert_eq!(once.iter().rfind(is_complete), backups.iter().rfind(is_complete));
        prop_assert!(once.len() as u64 <= keep.max_backups() + 5);
    }
}

proptest! {
    #![proptest_config(seeded(24))]

    #[test]
    fn retention_law_a_hold_changes_only_its_backup(backups in histories(), keep in keeps(), at in 0..60_usize) {
        let time = |backup: &SimulatedBackup| Timestamp::from_millisecond(backup.1.as_millis().cast_signed());
        let times = backups.iter().map(|backup| time(backup).unwrap().strftime("%FT%T").to_string());
        let times: Vec<String> = times.collect();
        let mut world = history(&times.iter().map(String::as_str).collect::<Vec<_>>());
        let (rules, held) = (keep.rules().collect::<Vec<_>>(), (at % backups.len() + 1) as u64);
        let mut expected: BTreeSet<u64> = kept_sequences(&world, &rules, "UTC").into_iter().collect();
        expected.insert(held);
        hold(&mut world, held);
        prop_assert_eq!(kept_sequences(&world, &rules, "UTC"), expected.into_iter().rev().collect::<Vec<_>>());
    }
}
