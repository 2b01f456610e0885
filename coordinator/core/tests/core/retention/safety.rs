//! Tests that pruning never removes the last good backup: read-back verification, findings that
//! hold backups, and shrinking backups.

use coordinator_core::finding_kinds::CLUSTER_MASS_DELETION;
use coordinator_core::{
    Actor, AgentVersion, ClearFinding, Command, FindingHandle, FindingKey, FindingScope, Outcome,
    PROTECTION_LEVEL, PendingChange, RaiseFinding, RaiseLevel, RecordAgent, RecordHolders, Refusal,
    RemoveBackups, RequestChange, RetentionRule, SequenceRange, State,
};
use proptest::prelude::*;
use proto_types::{LogTime, NodeId, Severity};

use crate::retention::pruning::{activate_policies, admin, everywhere, numbers, prune, run_as};
use crate::scenario::{CommitDraft, CoreTestWorld, HOUR_MS, bundle, cluster, seq};

fn upgrade(world: &mut CoreTestWorld) {
    world.ok(Command::RaiseLevel(RaiseLevel { to: PROTECTION_LEVEL }));
}

/// Returns a world with one backup of 7 items and a policy that keeps `days` daily backups.
pub(super) fn keeping_days(days: u64) -> CoreTestWorld {
    let mut world = CoreTestWorld::with_first_backup();
    activate_policies(&mut world, everywhere(&[(RetentionRule::Daily, days)]));
    upgrade(&mut world);
    world
}

/// Commits a full backup of `items` items, `hours` later.
pub(super) fn back_up(world: &mut CoreTestWorld, hours: u64, items: u64) {
    world.now_ms += hours * HOUR_MS;
    let lease = world.open(1);
    let mut commit = CommitDraft::repack(world, 1, lease).build();
    (commit.items, commit.logical_bytes) = (items, items * 100);
    world.ok(Command::CommitBackup(commit.into()));
}

/// Makes every coordinator report that its copy of a backup's content is damaged.
fn damage(world: &mut CoreTestWorld, number: u64) {
    let location = world.state.location().changed;
    for node in [1, 2, 3].map(NodeId::new) {
        let (present, absent) = (vec![], vec![bundle(&format!("c{number}"))]);
        world.ok(Command::RecordHolders(RecordHolders { node, present, absent, location }));
    }
}

fn key(kind: &str) -> FindingKey {
    FindingKey {
        scope: FindingScope::Cluster(cluster(1)),
        kind: kind.to_owned(),
        subject: "conf".into(),
        loss: 0,
    }
}

fn raise(kind: &str, message: &str, held: &[u64]) -> Command {
    Command::RaiseFinding(RaiseFinding {
        key: key(kind),
        severity: Severity::Warning,
        message: message.to_owned(),
        remedy: "restore it".to_owned(),
        held: held.iter().copied().map(seq).collect(),
        loss: None,
    })
}

fn clear(key: FindingKey) -> Command {
    Command::ClearFinding(ClearFinding { key })
}

fn removal(runs: &[(u64, u64)], verified: &[(u64, u64)]) -> Command {
    let of = |runs: &[(u64, u64)]| {
        runs.iter()
            .map(|(first, last)| SequenceRange { first: seq(*first), last: seq(*last) })
            .collect()
    };
    Command::RemoveBackups(RemoveBackups {
        cluster: cluster(1),
        runs: of(runs),
        verified: of(verified),
    })
}

fn current_agent() -> Command {
    let agent = Some(AgentVersion { version: "0.2.0".to_owned(), level: PROTECTION_LEVEL });
    Command::RecordAgent(RecordAgent { cluster: cluster(1), agent })
}

fn last_good(world: &CoreTestWorld) -> Option<u64> {
    world.state.newest_complete_backup(&cluster(1)).map(|backup| backup.sequence.get())
}

/// Returns sample commands for the format fixtures.
pub(crate) fn commands() -> Vec<(&'static str, Command)> {
    vec![
        ("record_agent", current_agent()),
        ("raise_finding-held", raise("source-emptied", "it is empty", &[3, 9])),
        ("remove_points-verified", removal(&[(1, 5)], &[(6, 8)])),
    ]
}

/// Returns a state with every field that level 8 adds.
pub(crate) fn state() -> State {
    let mut world = CoreTestWorld::with_first_backup();
    upgrade(&mut world);
    world.ok(current_agent());
    world.ok(raise("source-emptied", "it is empty", &[1]));
    admin(&mut world, "ann", clear(key("source-emptied")));
    world.ok(raise("source-mass-overwrite", "it was overwritten", &[1]));
    world.state
}

#[test]
fn invariant_b5_pruning_requires_verified_replacements() {
    let mut world = keeping_days(2);
    for hours in [24, 24, 24] {
        back_up(&mut world, hours, 7);
    }
    // Backups 3 and 4 are kept, so both must have been read back.
    for verified in [&[][..], &[(4, 4)], &[(3, 3)], &[(1, 2)], &[(9, 9)]] {
        let outcome = world.ok(removal(&[(1, 2)], verified));
        assert_eq!(outcome, Outcome::BackupsRemoved { removed: 0 }, "{verified:?}");
    }
    // A backup that arrives during the read-back does not invalidate it.
    back_up(&mut world, 24, 7);
    assert_eq!(world.ok(removal(&[(1, 2)], &[(3, 4)])), Outcome::BackupsRemoved { removed: 2 });
}

#[test]
fn invariant_b5_damage_found_after_the_read_back_stops_pruning() {
    let mut world = keeping_days(1);
    for hours in [24, 24, 24] {
        back_up(&mut world, hours, 7);
    }
    damage(&mut world, 4);
    assert_eq!(world.ok(removal(&[(1, 3)], &[(4, 4)])), Outcome::BackupsRemoved { removed: 0 });
    let now = LogTime::from_millis(world.now_ms);
    let due = world.state.removal_due(world.state.cluster(&cluster(1)).unwrap(), now, 0).unwrap();
    let to_read = world.state.bundles_to_verify(&cluster(1), &due.verified);
    assert!(to_read.contains(&bundle("c3")) && !to_read.contains(&bundle("c4")));
    prune(&mut world);
    assert_eq!((numbers(&world), last_good(&world)), (vec![3, 4], Some(3)));
}

#[test]
fn invariant_b6_open_finding_holds_its_backups_indefinitely() {
    let mut world = keeping_days(1);
    back_up(&mut world, 1, 7);
    world.ok(raise("source-mass-overwrite", "overwritten", &[1]));
    // A reinstalled agent does not know backup 1, and cannot release it.
    world.ok(raise("source-mass-overwrite", "overwritten again", &[2]));
    run_as(&mut world, Actor::Agent(cluster(1)), clear(key("source-mass-overwrite")));
    for _ in 0..3 {
        back_up(&mut world, 24 * 400, 7);
        prune(&mut world);
    }
    assert_eq!(numbers(&world), [1, 2, 5]);
    let what = PendingChange::DeleteCluster { cluster: cluster(1) };
    let deletion = admin(&mut world, "ann", Command::RequestChange(RequestChange { what }));
    assert_eq!(deletion, Outcome::Refused(Refusal::HoldStands));
    admin(&mut world, "ann", clear(key("source-mass-overwrite")));
    prune(&mut world);
    assert_eq!(numbers(&world), [5]);
}

#[test]
fn damaged_held_backup_keeps_its_intact_predecessor() {
    let mut world = keeping_days(1);
    (0..3).for_each(|_| back_up(&mut world, 24, 7));
    world.ok(raise("source-mass-overwrite", "overwritten", &[3]));
    damage(&mut world, 3);
    prune(&mut world);
    assert_eq!(numbers(&world), [2, 3, 4]);
}

#[test]
fn findings_of_level_7_agents_hold_backups() {
    for (kind, message) in [
        ("source-emptied", "it had 20 items and has 0 now; last full point: 2"),
        (
            "source-part-emptied",
            "it held 9 items; last full point: 77, 2; the agent's log names them",
        ),
        ("source-dropped", "it had 3 items; last point with that: 2"),
        (
            "source-other-cluster",
            "it is another cluster than before; last point of the first one: 2",
        ),
    ] {
        let mut world = CoreTestWorld::with_first_backup();
        activate_policies(&mut world, everywhere(&[(RetentionRule::Daily, 1)]));
        (0..3).for_each(|_| back_up(&mut world, 24, 7));
        world.ok(raise(kind, message, &[]));
        // Entries of level 7 must have the same result as they had on level 7 coordinators.
        let mut before_upgrade = world.clone();
        prune(&mut before_upgrade);
        assert_eq!(numbers(&before_upgrade), [4], "{kind}");
        upgrade(&mut world);
        prune(&mut world);
        assert_eq!(numbers(&world), [2, 4], "{kind}");
    }
}

#[test]
fn invariant_b6_slow_deletion_is_held_without_the_agent() {
    let mut world = keeping_days(1);
    back_up(&mut world, 24, 20);
    for items in [16, 12, 8] {
        prune(&mut world);
        back_up(&mut world, 24, items);
    }
    prune(&mut world);
    assert_eq!(numbers(&world), [2, 5]);

    // Coordinators up to 0.5.0 stored this finding for older agents.
    let finding = FindingHandle::of_cluster(&CLUSTER_MASS_DELETION, cluster(1));
    world.ok(RaiseFinding { held: vec![seq(2)], ..finding.raise("more than half is gone") }.into());
    (0..3).for_each(|_| back_up(&mut world, 24 * 40, 8));
    prune(&mut world);
    assert_eq!(numbers(&world), [2, 8]);
    admin(&mut world, "ann", finding.clear());
    prune(&mut world);
    assert_eq!(numbers(&world), [8]);
}

#[test]
fn moderate_shrinking_keeps_one_backup_for_a_month() {
    let mut world = keeping_days(1);
    back_up(&mut world, 24, 100);
    back_up(&mut world, 24, 95);
    prune(&mut world);
    assert_eq!(numbers(&world), [3]);
    for expected in [[3, 4], [3, 5], [3, 6]] {
        back_up(&mut world, 24 * 15, 70);
        prune(&mut world);
        assert_eq!(numbers(&world), expected);
    }
    back_up(&mut world, 24, 70);
    prune(&mut world);
    assert_eq!(numbers(&world), [7]);
}

#[test]
fn empty_backups_are_never_the_last_good_one() {
    let mut world = keeping_days(1);
    world.ok(current_agent());
    // The agent never gets to report the loss.
    (0..3).for_each(|_| back_up(&mut world, 24 * 40, 0));
    prune(&mut world);
    assert_eq!((numbers(&world), last_good(&world)), (vec![1, 4], Some(1)));
    back_up(&mut world, 1, 7);
    back_up(&mut world, 1, 6);
    assert_eq!(last_good(&world), Some(6));
    world.ok(raise("source-emptied", "one of two sources is empty", &[5]));
    assert_eq!(last_good(&world), Some(5));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    /// `prune` fails if `apply` refuses a removal that the leader has verified.
    #[test]
    fn verified_removals_are_accepted_and_keep_an_intact_backup(
        days in 1_u64..4,
        steps in prop::collection::vec((0_u64..40, 0_u64..30, 0_u8..6), 1..14),
    ) {
        let mut world = keeping_days(days);
        for (number, (hours, items, fate)) in (2..).zip(steps) {
            back_up(&mut world, hours, items);
            match fate {
                0 | 1 => damage(&mut world, number),
                2 | 3 => { prune(&mut world); },
                _ => {}
            }
            let state = &world.state;
            prop_assert!(state.backups(&cluster(1)).any(|backup| state.absent_of(backup) == 0));
        }
    }
}
