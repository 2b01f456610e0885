//! Tests for the schedules, RPOs and drill intervals of policies, and for backup coverage.

use std::collections::BTreeMap;

use coordinator_core::limits::BACKUP_GAPS_MAX;
use coordinator_core::{
    BackupCoverage, ClearFinding, Command, CommitOrigin, Field, FindingKey, FindingScope, Outcome,
    ProtectionPlan, ProtectionSettings, RaiseFinding, RaiseLevel, Refusal, RetentionPolicies,
    RetentionPolicyDefinition, RetentionRule, State,
};
use proptest::prelude::{ProptestConfig, prop, proptest};
use proto_types::{Level, LogTime, Severity};

use crate::clusters::tasks::world;
use crate::encoding::fixtures::round_trip;
use crate::retention::pruning::{activate_policies, admin, everywhere, numbers, prune, set};
use crate::scenario::{CommitDraft, CoreTestWorld, HOUR_MS, cluster, complete, incomplete};

/// Returns policies without `keep` for all clusters, each with a schedule, RPO and drill interval.
pub(crate) fn protecting(settings: &[(&str, u64, u64)]) -> RetentionPolicies {
    let mut policies = everywhere(&[]);
    let base = policies.list.remove(0);
    for (n, &(schedule, rpo_seconds, drill_seconds)) in settings.iter().enumerate() {
        let schedule = schedule.to_owned();
        let protection =
            ProtectionSettings { schedule, rpo_seconds, drill_seconds, lines: [6, 7, 8] };
        let name = format!("policy-{n}");
        policies.list.push(RetentionPolicyDefinition { name, protection, ..base.clone() });
    }
    policies
}

fn plan(world: &CoreTestWorld) -> ProtectionPlan<'_> {
    world.state.protection_plan(world.state.cluster(&cluster(1)).unwrap())
}

fn coverage(world: &CoreTestWorld) -> BackupCoverage {
    world.state.backup_coverage(world.state.cluster(&cluster(1)).unwrap()).into_owned()
}

/// Returns the duration of the longest gap that is open or ended at or after `since_ms`.
fn longest_gap(world: &CoreTestWorld, since_ms: u64) -> u64 {
    let [since, now] = [since_ms, world.now_ms].map(LogTime::from_millis);
    coverage(world).longest_gap(since, now).unwrap().duration_ms
}

#[test]
fn policies_add_up_and_prune_nothing_without_keep() {
    let mut world = world();
    for _ in 0..2 {
        world.now_ms += 48 * HOUR_MS;
        world.commit_delta(1);
    }
    let settings = [("0 * * * *", 7200, 0), ("0 3 * * *", 0, 3600), ("0 * * * *", 9000, 7200)];
    let outcome = admin(&mut world, "ann", set(protecting(&settings)));
    assert_eq!(outcome, Outcome::RetentionSet { change_id: None, withdrawn: None });
    let plan = plan(&world);
    assert!(plan.schedules.iter().map(|it| &*it.pattern).eq(["0 * * * *", "0 3 * * *"]));
    assert_eq!((plan.rpo_ms, plan.drill_interval_ms), (Some(2 * HOUR_MS), Some(HOUR_MS)));
    assert_eq!(prune(&mut world), 0);
    let (row, now) = (world.state.cluster(&cluster(1)).unwrap(), world.state.log_time());
    let oldest = world.state.verdicts(row, now).explanations().remove(0);
    assert_eq!(oldest.2, ["no policy sets `keep` for the cluster"]);

    let mut both = protecting(&settings);
    both.list.extend(everywhere(&[(RetentionRule::Daily, 2)]).list);
    activate_policies(&mut world, both);
    prune(&mut world);
    assert_eq!(numbers(&world), [2, 3]);
    for invalid in [("", 0, 0), ("\n", 0, 0), ("", u64::MAX, 0), ("", 0, u64::MAX)] {
        let outcome = admin(&mut world, "ann", set(protecting(&[invalid])));
        assert_eq!(outcome, Outcome::Refused(Refusal::InvalidField { field: Field::Policies }));
    }
}

#[test]
fn pending_policies_only_add_protection() {
    let mut world = world();
    activate_policies(&mut world, protecting(&[("0 3 * * *", 90_000, 3600)]));
    let mut next = protecting(&[("0 * * * *", 7200, 0)]);
    next.list.extend(everywhere(&[(RetentionRule::Daily, 1)]).list);
    let outcome = admin(&mut world, "ann", set(next));
    assert!(matches!(outcome, Outcome::RetentionSet { change_id: Some(_), .. }), "{outcome:?}");
    let plan = plan(&world);
    assert!(plan.policies.iter().map(|(_, is_pending)| *is_pending).eq([false, true]));
    assert_eq!(plan.schedules.len(), 2);
    assert_eq!((plan.rpo_ms, plan.drill_interval_ms), (Some(2 * HOUR_MS), Some(HOUR_MS)));
}

#[test]
fn policy_change_does_not_postpone_the_first_drill() {
    let mut world = world();
    // The RPO changes every hour. Drills are required from the third hour on, with one pause.
    let hours =
        [(0, false), (0, false), (60, false), (60, false), (90, true), (0, false), (60, false)];
    for (rpo, (drill, expected)) in (1..).zip(hours) {
        world.now_ms += HOUR_MS;
        activate_policies(&mut world, protecting(&[("", rpo, drill)]));
        let state = round_trip(&world.state);
        let row = state.cluster(&cluster(1)).unwrap();
        assert_eq!(state.is_drill_overdue(row, drill * 1000, state.log_time()), expected, "{rpo}");
    }
}

#[test]
fn coverage_is_derived_from_backups_before_level_8() {
    let mut world = CoreTestWorld::new();
    world.now_ms += HOUR_MS;
    assert_eq!(longest_gap(&world, 0), HOUR_MS, "the cluster has no backup");
    world.commit_first(1);
    world.now_ms += 500;
    let mut draft = CommitDraft::unchanged(&world, 1);
    draft.commit.source_statuses = vec![incomplete("directory")];
    world.ok(draft.command());
    assert_eq!(coverage(&world).known_since, LogTime::from_millis(world.now_ms));
    assert_eq!(longest_gap(&world, 0), 500);
}

#[test]
fn gap_limit_never_hides_a_gap() {
    let mut world = world();
    let mut gaps = Vec::new();
    for duration_ms in (1..=3 * BACKUP_GAPS_MAX as u64).rev().map(|n| n * n) {
        world.now_ms += duration_ms;
        world.commit_unchanged(1);
        gaps.push((world.now_ms, duration_ms));
    }
    assert_eq!(coverage(&world).gaps.len(), BACKUP_GAPS_MAX);
    assert!(gaps.iter().all(|(ended, duration_ms)| longest_gap(&world, *ended) >= *duration_ms));
    assert_eq!(longest_gap(&world, 0), gaps[0].1);
}

#[test]
fn cleared_failure_is_remembered_from_level_9() {
    for level in [8, 9] {
        let mut world = world();
        if level == 9 {
            world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(level) }));
        }
        let is_protected = |state: &State| {
            let row = state.cluster(&cluster(1)).unwrap();
            state
                .evaluate_protection(row, &[], Default::default(), state.log_time())
                .verdict
                .protected
        };
        assert!(is_protected(&world.state));
        let (scope, kind) = (FindingScope::Cluster(cluster(1)), "source-out-of-reach".to_owned());
        let key = FindingKey { scope, kind, subject: "directory".to_owned(), loss: 0 };
        let (message, remedy) = ("m".to_owned(), "r".to_owned());
        let (severity, held) = (Severity::Critical, Vec::new());
        world
            .ok(RaiseFinding { key: key.clone(), severity, message, remedy, held, loss: None }
                .into());
        admin(&mut world, "ann", Command::ClearFinding(ClearFinding { key }));
        let reopened = round_trip(&world.state);
        assert_eq!(is_protected(&reopened), level == 8);
        world.commit_unchanged(1);
        assert!(is_protected(&world.state));
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 32,
        rng_seed: proptest::test_runner::RngSeed::Fixed(7),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// In each backup, a source is incomplete (0), skipped (1), complete (2, 3) or removed (4).
    #[test]
    fn longest_gap_matches_a_list_of_all_gaps(
        backups in prop::collection::vec((0..1000_u64, 0..4_u8, 0..5_u8), 1..30),
    ) {
        let mut world = world();
        let mut open = BTreeMap::from([("directory", world.now_ms)]);
        let mut ended: Vec<(u64, u64)> = Vec::new();
        for (wait_ms, directory, vault) in backups {
            world.now_ms += wait_ms;
            let now = world.now_ms;
            let (mut source_statuses, mut origin) = (Vec::new(), CommitOrigin::default());
            for (source, status) in [("directory", directory), ("vault", vault)] {
                if status >= 2 {
                    ended.extend(open.remove(source).map(|since| (now, now - since)));
                }
                if status < 4 {
                    open.entry(source).or_insert(now);
                    source_statuses.push(if status == 0 { incomplete(source) } else { complete(source) });
                }
                origin.skipped_sources.extend((status == 1).then(|| source.to_owned()));
            }
            let mut draft = CommitDraft::unchanged(&world, 1);
            (draft.commit.source_statuses, draft.commit.origin) = (source_statuses, Some(origin));
            world.ok(draft.command());
            for since in ended.iter().flat_map(|(at, _)| [*at, at + 1]) {
                let closed = ended.iter().filter(|(at, _)| *at >= since).map(|(_, ms)| *ms);
                let expected = closed.chain(open.values().map(|since| now - since)).max();
                assert_eq!(Some(longest_gap(&world, since)), expected);
            }
        }
    }
}
