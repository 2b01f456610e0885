//! Tests for pruning: which backups may be removed, and the state that remains.

use std::sync::Arc;

use coordinator_core::{
    Actor, AuditSender, BundleLocation, Command, DecideChange, EndReadLease, HoldBackup, Outcome,
    PerformChange, PolicySelector, PolicyTimeZone, RETENTION_LEVEL, RaiseLevel, RecordHolders,
    Refusal, RemoveBackups, Request, RetentionPolicies, RetentionPolicyDefinition, RetentionRule,
    RetentionRuleSet, SequenceRange, SetBundleLocation, SetPolicies, State, UserRole, codec,
    limits,
};
use jiff::tz::TimeZoneDatabase;
use proto_types::{BundleId, Level, LogIndex, LogTime, NodeId};

use crate::encoding::fixtures::{round_trip, state_bytes};
use crate::scenario::{CommitDraft, CoreTestWorld, HOUR_MS, bundle, cluster, lease, seq};

pub(crate) fn zone(name: &str) -> PolicyTimeZone {
    PolicyTimeZone::of(&TimeZoneDatabase::bundled().get(name).unwrap())
}

pub(crate) fn keep(rules: &[(RetentionRule, u64)]) -> RetentionRuleSet {
    rules.iter().fold(RetentionRuleSet::default(), |keep, (rule, number)| keep.with(*rule, *number))
}

/// Returns one policy that applies to all clusters, in UTC.
pub(crate) fn everywhere(rules: &[(RetentionRule, u64)]) -> RetentionPolicies {
    let (name, clusters) = ("everywhere".to_owned(), PolicySelector::default());
    let list = vec![RetentionPolicyDefinition {
        protection: Default::default(),
        name,
        clusters,
        keep: keep(rules),
        lines: [5; 7],
    }];
    RetentionPolicies { file: "fleet.yaml".to_owned(), zone: zone("UTC"), list }
}

pub(crate) fn set(policies: RetentionPolicies) -> Command {
    Command::SetPolicies(SetPolicies { policies: Arc::new(policies) })
}

pub(crate) fn run_as(world: &mut CoreTestWorld, actor: Actor, command: Command) -> Outcome {
    world.ok(Command::RaiseLevel(RaiseLevel { to: RETENTION_LEVEL }));
    let sender = Some(AuditSender { actor, certificate: None, via: NodeId::new(1) });
    world.apply(&Request { sender, ..world.request(command) }).outcome
}

pub(crate) fn admin(world: &mut CoreTestWorld, name: &str, command: Command) -> Outcome {
    run_as(world, Actor::User { name: name.to_owned(), role: UserRole::Admin }, command)
}

/// Approves a pending change as a second admin, waits out the delay and performs it.
pub(crate) fn approve_and_perform(world: &mut CoreTestWorld, change_id: LogIndex) {
    admin(world, "bo", Command::DecideChange(DecideChange { change_id, approve: true }));
    world.now_ms += limits::CHANGE_DELAY_MS;
    world.ok(Command::PerformChange(PerformChange { change_id }));
}

/// Puts the policies into effect, with approval and delay if required.
pub(crate) fn activate_policies(world: &mut CoreTestWorld, policies: RetentionPolicies) {
    match admin(world, "ann", set(policies)) {
        Outcome::RetentionSet { change_id: Some(change_id), .. } => {
            approve_and_perform(world, change_id)
        }
        outcome => assert!(outcome.refusal().is_none(), "{outcome:?}"),
    }
}

/// Prunes as the leader does, and returns the number of backups removed.
pub(crate) fn prune(world: &mut CoreTestWorld) -> u64 {
    let now = LogTime::from_millis(world.now_ms);
    let due = |state: &State| state.clusters().find_map(|c| state.removal_due(c, now, 0));
    let mut all = 0;
    while let Some(removal) = due(&world.state) {
        let outcome = world.ok(Command::RemoveBackups(removal));
        let Outcome::BackupsRemoved { removed: removed @ 1.. } = outcome else {
            panic!("{outcome:?}")
        };
        all += removed;
    }
    assert_eq!(round_trip(&world.state), world.state);
    all
}

pub(crate) fn numbers(world: &CoreTestWorld) -> Vec<u64> {
    world.state.backups(&cluster(1)).map(|backup| backup.sequence.get()).collect()
}

/// Requests the removal of every sequence number, the widest range that a leader could propose.
fn remove_all(world: &mut CoreTestWorld) -> Outcome {
    let runs = vec![SequenceRange { first: seq(0), last: seq(u64::MAX) }];
    world.ok(Command::RemoveBackups(RemoveBackups {
        cluster: cluster(1),
        runs,
        verified: Vec::new(),
    }))
}

/// Returns a world with six backups in one hour (full, delta, unchanged, repack, delta, delta) and
/// a policy that keeps one per day.
fn world_with_six_backups() -> CoreTestWorld {
    let mut world = CoreTestWorld::with_first_backup();
    world.commit_delta(1);
    world.commit_unchanged(1);
    let lease = world.open(1);
    world.ok(CommitDraft::repack(&world, 1, lease).command());
    world.commit_delta(1);
    world.commit_delta(1);
    activate_policies(&mut world, everywhere(&[(RetentionRule::Daily, 1)]));
    world
}

fn needed_bundles(world: &CoreTestWorld) -> Vec<&'static str> {
    let all = ["c1", "m1", "k1", "w1", "c2", "m2", "c4", "m4", "k4", "w4", "c5", "m5", "c6", "m6"];
    all.into_iter().filter(|label| world.state.is_needed(&bundle(label))).collect()
}

#[test]
fn invariant_b2_prune_frees_only_unshared_bundles() {
    let mut world = world_with_six_backups();
    let state = world.state.clone();
    let verdicts = state.verdicts(state.cluster(&cluster(1)).unwrap(), state.log_time());
    let before: u64 = state.bundles().map(|(_, row)| row.facts.bytes).sum();
    assert_eq!(prune(&mut world), 5);
    assert_eq!(needed_bundles(&world), ["c4", "m4", "k4", "w4", "c5", "c6", "m6"]);
    let after: u64 = world.state.bundles().map(|(_, row)| row.facts.bytes).sum();
    assert_eq!(verdicts.freed(), (7, before - after), "as it was foretold");
    assert_eq!(world.head(1), state.newest_backup(&cluster(1)));
    assert_eq!(remove_all(&mut world), Outcome::BackupsRemoved { removed: 0 });
    world.commit_delta(1);
    assert_eq!(numbers(&world), [6, 7]);
}

#[test]
fn invariant_b2_prune_rechecks_holds_and_read_leases() {
    let mut world = world_with_six_backups();
    let now = LogTime::from_millis(world.now_ms);
    let due = world.state.removal_due(world.state.cluster(&cluster(1)).unwrap(), now, 0).unwrap();
    assert_eq!(due.runs, [SequenceRange { first: seq(1), last: seq(5) }]);
    // A read lease and a hold arrive between the leader's decision and its log entry.
    world.open_read(1, lease(1), 3);
    let until = now.plus_millis(HOUR_MS);
    let hold = HoldBackup { cluster: cluster(1), sequence: seq(5), until };
    admin(&mut world, "ann", Command::HoldBackup(hold));
    assert_eq!(world.ok(Command::RemoveBackups(due)), Outcome::BackupsRemoved { removed: 3 });
    assert_eq!(numbers(&world), [3, 5, 6]);
    // Backup 3 is an unchanged statement, so all its bundles came from pruned backups.
    assert_eq!(needed_bundles(&world).len(), 14);
    assert_eq!(prune(&mut world), 0);
    world.ok(Command::EndReadLease(EndReadLease { lease: lease(1) }));
    world.now_ms += HOUR_MS;
    assert_eq!((prune(&mut world), numbers(&world)), (2, vec![6]));
    assert_eq!(world.state.holds_of(&cluster(1)).count(), 0);
}

#[test]
fn invariant_b2_prune_requires_policy_and_listed_sequence() {
    let mut world = CoreTestWorld::with_first_backup();
    world.commit_delta(1);
    assert_eq!(remove_all(&mut world), Outcome::BackupsRemoved { removed: 0 });
    let mut world = world_with_six_backups();
    let runs = vec![SequenceRange { first: seq(2), last: seq(3) }];
    world.ok(Command::RemoveBackups(RemoveBackups {
        cluster: cluster(1),
        runs,
        verified: Vec::new(),
    }));
    assert_eq!(numbers(&world), [1, 4, 5, 6]);
}

#[test]
fn retention_waits_until_next_backup_is_old_enough() {
    let mut world = world_with_six_backups();
    prune(&mut world);
    world.commit_delta(1);
    let due = |after_ms| {
        let now = LogTime::from_millis(world.now_ms + after_ms);
        world.state.removal_due(world.state.cluster(&cluster(1)).unwrap(), now, 60_000).is_some()
    };
    assert_eq!([due(59_999), due(60_000)], [false, true]);
}

#[test]
fn retention_damaged_backup_does_not_displace_intact_one() {
    let mut world = world_with_six_backups();
    let location = world.state.location().changed;
    let lose = |world: &mut CoreTestWorld, label: &str| {
        for node in [1, 2, 3].map(NodeId::new) {
            let (present, absent) = (vec![], vec![bundle(label)]);
            world.ok(Command::RecordHolders(RecordHolders { node, present, absent, location }));
        }
    };
    lose(&mut world, "c5");
    prune(&mut world);
    assert_eq!(numbers(&world), [4, 6]);
    // Both backups are kept, because either one may be repaired.
    lose(&mut world, "c4");
    assert_eq!(prune(&mut world), 0);
}

#[test]
fn retention_keeps_hold_of_silent_agent() {
    let mut world = world_with_six_backups();
    let hold = |world: &CoreTestWorld, number| {
        let until = LogTime::from_millis(world.now_ms + HOUR_MS);
        Command::HoldBackup(HoldBackup { cluster: cluster(1), sequence: seq(number), until })
    };
    let command = hold(&world, 2);
    run_as(&mut world, Actor::Agent(cluster(1)), command);
    world.now_ms += 1000 * HOUR_MS;
    let command = hold(&world, 6);
    admin(&mut world, "ann", command);
    remove_all(&mut world);
    assert_eq!(numbers(&world), [2, 6]);
    // The agent is back, and has one minute to renew its hold.
    world.commit_delta(1);
    let due = |after_ms| {
        let now = LogTime::from_millis(world.now_ms + after_ms);
        world.state.removal_due(world.state.cluster(&cluster(1)).unwrap(), now, 60_000).is_some()
    };
    assert_eq!([due(59_999), due(60_000)], [false, true]);
}

#[test]
fn retention_commit_retry_succeeds_after_parent_is_pruned() {
    for is_changed in [true, false] {
        let mut world = world_with_six_backups();
        let lease = world.open(1);
        let draft = match is_changed {
            true => CommitDraft::delta(&world, 1, lease),
            false => CommitDraft::unchanged(&world, 1),
        };
        let outcome = world.ok(draft.command());
        assert_eq!(prune(&mut world), 6);
        assert_eq!(world.ok(draft.command()), outcome);
    }
}

#[test]
fn invariant_b2_prune_during_migration_deletes_bucket_objects() {
    let mut world = world_with_six_backups();
    world.ok(Command::SetBundleLocation(SetBundleLocation::Begin { to: BundleLocation::Bucket }));
    prune(&mut world);
    let objects: Vec<(LogIndex, BundleId)> = world.state.objects_to_delete().collect();
    assert_eq!(objects.len(), 7);
    assert!(objects.contains(&(world.state.location().copies, bundle("m5"))));
}

#[test]
fn retention_prunes_long_history_in_bounded_batches() {
    let mut world = CoreTestWorld::with_first_backup();
    for _ in 0..limits::REMOVED_BACKUPS_MAX + 10 {
        world.commit_unchanged(1);
    }
    activate_policies(&mut world, everywhere(&[(RetentionRule::Daily, 1)]));
    let removed = limits::REMOVED_BACKUPS_MAX as u64;
    assert_eq!(remove_all(&mut world), Outcome::BackupsRemoved { removed });
    assert_eq!(prune(&mut world), 10);
}

#[test]
fn retention_of_busy_cluster_uses_few_log_entries() {
    let mut world = CoreTestWorld::with_first_backup();
    activate_policies(&mut world, everywhere(&[(RetentionRule::Within, 1024 * 4)]));
    let (mut entries, mut removed) = (0, 0);
    for _ in 0..1124 {
        world.now_ms += 4000;
        world.commit_unchanged(1);
        let (state, now) = (&world.state, LogTime::from_millis(world.now_ms));
        if let Some(due) = state.removal_due(state.cluster(&cluster(1)).unwrap(), now, 60_000) {
            let Outcome::BackupsRemoved { removed: some } = world.ok(Command::RemoveBackups(due))
            else {
                panic!("another outcome")
            };
            (entries, removed) = (entries + 1, removed + some);
        }
    }
    assert!(removed > 90 && entries < 30, "{removed} in {entries}");
    // The rest is pruned once the cluster is idle.
    prune(&mut world);
    assert_eq!(numbers(&world).len(), 1025);
}

#[test]
fn retention_level_enables_self_contained_backup_rows() {
    let mut world = CoreTestWorld::with_first_backup();
    world.commit_delta(1);
    world.commit_unchanged(1);
    let before = Level::new(RETENTION_LEVEL.get() - 1);
    world.ok(Command::RaiseLevel(RaiseLevel { to: before }));
    let removal = Command::RemoveBackups(RemoveBackups {
        cluster: cluster(1),
        runs: vec![],
        verified: Vec::new(),
    });
    let refused = world.apply(&world.request(removal)).outcome;
    assert!(matches!(refused, Outcome::Refused(Refusal::LevelTooLow { .. })));
    // A state in the old format is readable, and is written in the new format after the level
    // rises.
    let old = state_bytes(&world.state);
    world.state = codec::read_state(&mut &old[..]).unwrap();
    world.ok(Command::RaiseLevel(RaiseLevel { to: RETENTION_LEVEL }));
    // Each backup adds a tag, a length and one byte per bundle (4, 6 and 6 bundles).
    assert_eq!(state_bytes(&world.state).len(), old.len() + 3 * 3 + 16);
    assert_eq!(round_trip(&world.state), world.state);
}

#[test]
fn retention_rejects_state_with_wrong_reference_counts() {
    let mut world = world_with_six_backups();
    prune(&mut world);
    let bytes = state_bytes(&world.state);
    // The remaining backup lists seven consecutive entries of the bundle table. Corrupt the list to
    // skip one.
    let needs = [0xaa, 0x01, 7, 0, 0, 0, 0, 0, 0, 0];
    let at = bytes.windows(needs.len()).position(|found| found == needs).unwrap();
    let mut wrong = bytes.clone();
    wrong[at + 9] = 1;
    let error = codec::read_state(&mut &wrong[..]).unwrap_err().to_string();
    assert!(error.contains("missing bundle"), "{error}");
    // Corrupt a bundle's reference count to two backups.
    let row = bytes.windows(32).position(|id| id == bundle("c5").as_bytes()).unwrap();
    let refused = (row..row + 100).filter(|at| bytes[*at] == 1).any(|at| {
        let mut wrong = bytes.clone();
        wrong[at] = 2;
        codec::read_state(&mut &wrong[..]).is_err_and(|e| e.to_string().contains("reference count"))
    });
    assert!(refused);
}
