//! Tests for drill records: signatures, the finding, the history limit and retention.

use coordinator_core::limits::DRILLS_MAX;
use coordinator_core::{
    Command, CreateTask, Field, Outcome, RaiseLevel, RecordDrill, Refusal, RetentionRule, TaskKind,
    TaskRunState,
};
use ed25519_dalek::Signer;
use proto_types::{DrillDepth, DrillResult, Level, LogIndex, LogTime};

use crate::clusters::tasks::{create, runs, start, task_of, world};
use crate::retention::pruning::{activate_policies, admin, everywhere, numbers, prune};
use crate::scenario::{CoreTestWorld, FLEET, HOUR_MS, bundle, cluster, seq, signing_key};
use DrillDepth::{Decrypt, Restore, Validate};

/// Returns the result of a drill of this backup of cluster 1.
pub(crate) fn drill(world: &CoreTestWorld, n: u64, depth: DrillDepth, error: &str) -> DrillResult {
    let backup = world.state.backup(&cluster(1), seq(n));
    DrillResult {
        sequence: seq(n),
        manifest: backup.map_or(bundle("none"), |backup| backup.manifest),
        depth,
        items: 7,
        duration_ms: 1500,
        finished: LogTime::from_millis(world.now_ms),
        error: error.to_owned(),
    }
}

/// Signs a result with the key of cluster 1.
pub(crate) fn signed(result: DrillResult, task: Option<LogIndex>) -> RecordDrill {
    let signature =
        signing_key(1).sign(&result.signing_input(FLEET, cluster(1))).to_bytes().to_vec();
    RecordDrill { cluster: cluster(1), result, certificate: Vec::new(), signature, task }
}

fn command(record: RecordDrill) -> Command {
    Command::RecordDrill(Box::new(record))
}

/// Records a drill one second later: by a user if it is a restore, and otherwise by the agent.
fn record(world: &mut CoreTestWorld, n: u64, depth: DrillDepth, error: &str) {
    world.now_ms += 1000;
    let record = signed(drill(world, n, depth, error), None);
    let outcome = match depth {
        Restore => admin(world, "ann", command(RecordDrill { certificate: vec![1], ..record })),
        _ => world.ok(command(record)),
    };
    assert_eq!(outcome, Outcome::DrillRecorded);
}

#[test]
fn drill_needs_its_backup_and_a_valid_signature() {
    let mut world = world();
    let good = signed(drill(&world, 1, Validate, ""), None);
    let changes: [fn(&mut RecordDrill); 11] = [
        |it| it.result.depth = Decrypt,
        |it| it.result.items += 1,
        |it| it.result.duration_ms += 1,
        |it| it.result.finished = LogTime::ZERO,
        |it| it.result.error = "damaged".to_owned(),
        |it| it.signature.clear(),
        |it| {
            it.signature =
                signing_key(2).sign(&it.result.signing_input(FLEET, cluster(1))).to_bytes().to_vec()
        },
        |it| (it.certificate, it.signature) = (vec![1], vec![2]),
        |it| *it = signed(DrillResult { depth: Restore, ..it.result.clone() }, None),
        |it| *it = signed(DrillResult { manifest: bundle("m2"), ..it.result.clone() }, None),
        |it| *it = signed(DrillResult { error: "a\nb".to_owned(), ..it.result.clone() }, None),
    ];
    for change in changes {
        let mut bad = good.clone();
        change(&mut bad);
        assert_eq!(world.refused(command(bad)), Refusal::InvalidField { field: Field::Drill });
    }
    let unknown = world.refused(command(signed(drill(&world, 2, Validate, ""), None)));
    assert_eq!(unknown, Refusal::BackupUnknown { cluster: cluster(1), sequence: seq(2) });
    world.ok(command(good.clone()));
    world.ok(command(good));
    record(&mut world, 1, Restore, "");
    assert!(world.state.drills(&cluster(1)).0.iter().map(|it| &*it.user).eq(["", "ann"]));
}

#[test]
fn signed_drill_bytes_are_frozen() {
    let input = drill(&world(), 1, Validate, "no").signing_input(FLEET, cluster(1));
    let [sequence, items, duration, finished] = [1, 7, 1500, 1_000_000].map(u64::to_le_bytes);
    let ids = [[0xf1; 16], [1; 16]].concat();
    let head =
        [&b"strongroom drill result v1\0"[..], &ids, &sequence, bundle("m1").as_bytes()].concat();
    assert_eq!(input, [&head[..], &[2], &items, &duration, &finished, b"no"].concat());
}

#[test]
fn drill_record_ends_its_run() {
    let mut world = world();
    for (error, end) in [("", TaskRunState::Succeeded), ("damaged", TaskRunState::Failed)] {
        let task = create(&mut world, task_of(TaskKind::Drill, &[1]));
        start(&mut world, task);
        for error in [error, "too late"] {
            world.ok(command(signed(drill(&world, 1, Validate, error), Some(task))));
            assert_eq!(runs(&world, task), [(end, 1)]);
        }
    }
}

#[test]
fn drill_of_another_backup_than_requested_is_refused() {
    let mut world = world();
    world.commit_delta(1);
    let request = CreateTask { sequence: Some(seq(2)), ..task_of(TaskKind::Drill, &[1]) };
    let task = create(&mut world, request);
    start(&mut world, task);
    let other = command(signed(drill(&world, 1, Validate, ""), Some(task)));
    assert_eq!(world.refused(other), Refusal::InvalidField { field: Field::Drill });
    world.ok(command(signed(drill(&world, 2, Validate, ""), Some(task))));
    assert_eq!(runs(&world, task), [(TaskRunState::Succeeded, 2)]);
}

#[test]
fn failed_drill_is_a_finding_until_an_equal_one_passes() {
    let mut world = world();
    world.commit_delta(1);
    for (times, n, depth, error, open) in [
        (1, 1, Decrypt, "damaged", &["validate"][..]),
        (1, 1, Restore, "damaged", &["restore", "validate"]),
        (1, 1, Validate, "", &["restore"]),
        (1, 2, Restore, "", &[]),
        (1, 2, Validate, "damaged", &["validate"]),
        (2 * DRILLS_MAX, 1, Validate, "", &["validate"]),
        (1, 2, Decrypt, "", &["validate"]),
        (1, 2, Validate, "", &[]),
    ] {
        (0..times).for_each(|_| record(&mut world, n, depth, error));
        let found = world.state.findings().filter(|(key, _)| key.kind == "drill-failed");
        assert_eq!(found.map(|(key, _)| &*key.subject).collect::<Vec<_>>(), open, "{n} {depth:?}");
    }
}

#[test]
fn retention_keeps_the_last_backup_that_passed() {
    let mut world = world();
    activate_policies(&mut world, everywhere(&[(RetentionRule::Within, 1)]));
    for _ in 0..5 {
        world.now_ms += 10_000;
        world.commit_delta(1);
    }
    for (n, depth) in [(1, Restore), (3, Validate), (2, Validate)] {
        record(&mut world, n, depth, "");
    }
    // Failed drills neither keep a backup nor displace the records that do.
    for _ in 0..2 * DRILLS_MAX {
        record(&mut world, 4, Validate, "damaged");
    }
    let history = world.state.drills(&cluster(1));
    assert_eq!(history.0.len(), DRILLS_MAX);
    assert_eq!(history.last_passed().unwrap().result.sequence, seq(2));
    prune(&mut world);
    assert_eq!(numbers(&world), [1, 3, 6]);
    record(&mut world, 6, Restore, "");
    prune(&mut world);
    assert_eq!(numbers(&world), [6]);
}

/// Returns a world at level 9 with these many backups, in which the rules keep only the newest.
fn world_at_level_9(backups: u64) -> CoreTestWorld {
    let mut world = world();
    activate_policies(&mut world, everywhere(&[(RetentionRule::Within, 1)]));
    world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(9) }));
    (1..backups).for_each(|_| back_up(&mut world));
    world
}

fn back_up(world: &mut CoreTestWorld) {
    world.now_ms += 10_000;
    world.commit_delta(1);
}

fn has_failure(world: &CoreTestWorld) -> bool {
    world.state.findings().any(|(key, _)| key.kind == "drill-failed")
}

#[test]
fn supplementary_drills_never_replace_the_policys_drill() {
    let mut world = world_at_level_9(2);
    record(&mut world, 2, Validate, "");
    let passed = world.state.drills(&cluster(1)).last_passed().cloned();
    (0..3).for_each(|_| back_up(&mut world));
    world.now_ms += 3 * HOUR_MS;
    for _ in 0..DRILLS_MAX {
        record(&mut world, 4, Validate, "");
        record(&mut world, 5, Restore, "");
    }
    let is_overdue = |world: &CoreTestWorld| {
        let row = world.state.cluster(&cluster(1)).unwrap();
        world.state.is_drill_overdue(row, HOUR_MS, LogTime::from_millis(world.now_ms))
    };
    assert_eq!(world.state.drills(&cluster(1)).last_passed(), passed.as_ref());
    assert!(is_overdue(&world));
    prune(&mut world);
    assert_eq!(numbers(&world), [2, 5]);
    // The newest backup counts, however long ago it was made.
    record(&mut world, 5, Validate, "");
    assert!(!is_overdue(&world));
    prune(&mut world);
    assert_eq!(numbers(&world), [5]);
}

#[test]
fn supplementary_drills_never_resolve_the_policys_failure() {
    let mut world = world_at_level_9(2);
    record(&mut world, 1, Validate, "damaged");
    record(&mut world, 1, Validate, "");
    assert!(!has_failure(&world), "repeating the drill of an old backup resolves its own failure");
    record(&mut world, 2, Validate, "damaged");
    (0..2).for_each(|_| back_up(&mut world));
    for _ in 0..DRILLS_MAX {
        record(&mut world, 1, Validate, "damaged");
        record(&mut world, 3, Validate, "");
        record(&mut world, 4, Restore, "");
        assert!(has_failure(&world));
    }
    record(&mut world, 4, Validate, "");
    assert!(!has_failure(&world));
}

#[test]
fn drill_counts_despite_a_backup_made_meanwhile() {
    for (sequence, counts) in [(None, true), (Some(seq(1)), false)] {
        let mut world = world_at_level_9(1);
        let task = create(&mut world, CreateTask { sequence, ..task_of(TaskKind::Drill, &[1]) });
        start(&mut world, task);
        world.commit_delta(1);
        world.ok(command(signed(drill(&world, 1, Validate, ""), Some(task))));
        assert_eq!(world.state.drills(&cluster(1)).last_passed().is_some(), counts);
    }
}
