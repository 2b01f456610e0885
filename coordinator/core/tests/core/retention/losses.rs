//! Tests the records of losses: their holds, their limits and their notifications.

use coordinator_core::limits::{LOSSES_MAX, ROUTINE_LOSSES_MAX};
use coordinator_core::{
    ClearFinding, Command, FindingKey, FindingScope, Loss, NotificationType, ObservedVerdict,
    RaiseFinding, RaiseLevel, RecordVerdicts, SetReceivers, State,
};
use proto_types::Level;
use proto_types::Severity::{self, Critical, Info, Warning};

use super::pruning::{admin, numbers, prune};
use super::safety::{back_up, keeping_days};
use crate::levels::LOSS_LEVEL;
use crate::scenario::{CoreTestWorld, HOUR_MS, cluster, seq};

const DELETION: &str = "source-mass-deletion";

fn world() -> CoreTestWorld {
    let mut world = keeping_days(2);
    world.ok(Command::RaiseLevel(RaiseLevel { to: LOSS_LEVEL }));
    let names = vec!["pager".to_owned()];
    world.ok(Command::SetReceivers(SetReceivers { names, unprotected: Vec::new() }));
    world
}

fn key(kind: &str, loss: u64) -> FindingKey {
    FindingKey {
        scope: FindingScope::Cluster(cluster(1)),
        kind: kind.to_owned(),
        subject: "conf".into(),
        loss,
    }
}

/// Raises the loss that the backup `id` shows.
fn raise(kind: &str, id: u64, severity: Severity, is_routine: bool) -> Command {
    let (last_good, end) = (seq(id - 1), seq(id));
    Command::RaiseFinding(RaiseFinding {
        key: key(kind, id),
        severity,
        message: "9 of 20 items were deleted".to_owned(),
        remedy: "restore them".to_owned(),
        held: vec![last_good],
        loss: Some(Loss {
            last_good,
            end,
            items: 9,
            is_routine,
            scope: vec![1, 2],
            ..Loss::default()
        }),
    })
}

fn clear(kind: &str, loss: u64) -> Command {
    Command::ClearFinding(ClearFinding { key: key(kind, loss) })
}

fn verdict(reasons: &[u64]) -> Command {
    let (reason, message, remedy) = ("data-loss".into(), "m".into(), "r".into());
    let verdict =
        ObservedVerdict { cluster: cluster(1), reason, message, remedy, reasons: reasons.to_vec() };
    Command::RecordVerdicts(RecordVerdicts { verdicts: vec![verdict] })
}

/// Backs up daily while an agent tries to clear every finding, and returns the backups that remain.
fn after_days(world: &mut CoreTestWorld, days: u64) -> Vec<u64> {
    for _ in 0..days {
        back_up(world, 24, 7);
        let keys: Vec<FindingKey> = world.state.findings().map(|(key, _)| key.clone()).collect();
        keys.into_iter().for_each(|key| _ = world.ok(Command::ClearFinding(ClearFinding { key })));
        prune(world);
    }
    numbers(world)
}

fn events(world: &CoreTestWorld) -> Vec<(NotificationType, u64, Severity)> {
    let events = world.state.notifications().events_after(0);
    events.map(|(_, it)| (it.change, it.key.loss, it.severity)).collect()
}

/// Returns sample commands for the format fixtures.
pub(crate) fn commands() -> Vec<(&'static str, Command)> {
    vec![
        ("raise_finding-loss", raise(DELETION, 4, Info, true)),
        ("clear_finding-loss", clear(DELETION, 4)),
        ("record_verdicts-reasons", verdict(&[7, 9])),
    ]
}

/// Returns a state with every field that level 10 adds.
pub(crate) fn state() -> State {
    let mut world = world();
    world.ok(verdict(&[7, 9]));
    for id in 0..=ROUTINE_LOSSES_MAX as u64 {
        world.ok(raise(DELETION, id + 2, Info, true));
    }
    world.state
}

#[test]
fn invariant_b6_agent_cannot_end_a_hold_early() {
    // The reports, and for how many days the last good backup then stays.
    for (kind, reports, days) in [
        (DELETION, &[(Info, true)][..], 7),
        (DELETION, &[(Warning, false), (Info, false)], 30),
        (DELETION, &[(Warning, false), (Info, true)], 30),
        ("source-emptied", &[(Warning, false)], 31),
        (DELETION, &[(Warning, false)], 1000),
    ] {
        let mut world = world();
        back_up(&mut world, 24, 7);
        for (severity, is_routine) in reports {
            world.ok(raise(kind, 2, *severity, *is_routine));
        }
        assert_eq!(after_days(&mut world, days.min(60) - 1)[..2], [1, 2], "{kind} {reports:?}");
        assert_eq!(after_days(&mut world, 1).contains(&1), days > 60, "{kind} {reports:?}");
    }
}

#[test]
fn invariant_b6_decoy_losses_evict_no_hold() {
    let mut world = world();
    for id in 2..=200 {
        back_up(&mut world, if id <= 3 { 48 } else { 0 }, 7);
        world.now_ms += 1000;
        world.ok(raise(DELETION, id, Warning, false));
    }
    assert_eq!(world.state.findings().count(), LOSSES_MAX);
    assert!(after_days(&mut world, 40).starts_with(&Vec::from_iter(1..200)));
    let (_, real) = world.state.findings().next().unwrap();
    assert_eq!(real.held, [seq(1)], "the decoys were merged with each other");
    let opened = (2..=200).map(|id| (NotificationType::FindingOpened, id, Critical));
    assert_eq!(events(&world), Vec::from_iter(opened));
}

#[test]
fn merged_routine_losses_keep_their_holds_and_still_expire() {
    let mut world = world();
    for id in 2..=240 {
        back_up(&mut world, 3, 7);
        world.ok(raise(DELETION, id, Info, true));
        let keys: Vec<FindingKey> = world.state.findings().map(|(key, _)| key.clone()).collect();
        keys.into_iter().for_each(|key| _ = world.ok(Command::ClearFinding(ClearFinding { key })));
        assert!(world.state.findings().count() <= ROUTINE_LOSSES_MAX);
    }
    let held: Vec<u64> = world.state.finding_holds(&cluster(1)).map(|it| it.0.get()).collect();
    assert!(held.ends_with(&Vec::from_iter(240 - 7 * 8..240)) && held[0] > 240 - 9 * 8, "{held:?}");
}

#[test]
fn user_clears_one_loss_or_all_of_a_kind() {
    let mut world = world();
    (2..5).for_each(|id| _ = world.ok(raise(DELETION, id, Warning, false)));
    admin(&mut world, "ann", clear(DELETION, 3));
    assert!(world.state.findings().map(|(key, _)| key.loss).eq([2, 4]));
    admin(&mut world, "ann", clear(DELETION, 0));
    assert_eq!(world.state.findings().count(), 0);
}

#[test]
fn each_new_reason_of_a_verdict_is_notified() {
    let mut world = world();
    for (reasons, total) in [(&[1][..], 1), (&[1], 1), (&[2, 1], 2), (&[2], 2), (&[2, 1], 3)] {
        world.now_ms += HOUR_MS;
        world.ok(verdict(reasons));
        assert_eq!(
            events(&world),
            vec![(NotificationType::ClusterUnprotected, 0, Critical); total]
        );
    }
}

#[test]
fn invariant_b6_clearing_a_loss_keeps_the_largest_backup_from_level_11() {
    for (level, is_kept) in [(10, false), (11, true)] {
        let mut world = world();
        if level > 10 {
            world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(level) }));
        }
        back_up(&mut world, 24, 100);
        let largest = *numbers(&world).last().unwrap();
        for _ in 0..4 {
            back_up(&mut world, 24, 80);
        }
        world.ok(raise(DELETION, largest + 3, Info, true));
        admin(&mut world, "ann", clear(DELETION, largest + 3));
        prune(&mut world);
        assert_eq!(numbers(&world).contains(&largest), is_kept, "level {level}");
    }
}

#[test]
fn invariant_b6_confirmed_losses_stay_within_their_limit() {
    let mut world = world();
    world.ok(Command::RaiseLevel(RaiseLevel { to: Level::NEWEST }));
    for id in 2..=100 {
        back_up(&mut world, 0, 7);
        world.ok(raise(DELETION, id, Info, true));
        world.ok(raise(DELETION, id, Warning, false));
    }
    assert_eq!(world.state.findings().count(), LOSSES_MAX);
    assert!(after_days(&mut world, 40).starts_with(&Vec::from_iter(1..100)));
}
