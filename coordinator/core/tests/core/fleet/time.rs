//! Tests for frozen log time (invariant T1): nothing expires between a clock jump and its
//! confirmation.

use coordinator_core::{
    ClockJump, Command, ConfirmTime, Event, ExpireLeases, ExpireSessions, FindingScope, FreezeTime,
    Outcome, Refusal, Request, TimeFreeze,
};
use proto_types::{Code, Epoch, LogTime, Severity};

use crate::scenario::{CoreTestWorld, HOUR_MS, lease, nodes, open_upload, register, seq, session};

fn freeze(by_ms: i64) -> Command {
    let jump = ClockJump { by_ms, elapsed_known: true, nodes: nodes(&[2, 3]) };
    Command::FreezeTime(FreezeTime { jump })
}

fn confirm() -> Command {
    Command::ConfirmTime(ConfirmTime)
}

fn expire_leases() -> Command {
    Command::ExpireLeases(ExpireLeases { leases: vec![lease(9), lease(8)] })
}

fn expire_sessions() -> Command {
    Command::ExpireSessions(ExpireSessions { sessions: vec![session(1)] })
}

/// Returns a world with an upload lease, a read lease and a session.
fn world() -> CoreTestWorld {
    let mut world = CoreTestWorld::with_first_backup();
    world.ok(open_upload(1, Epoch::new(1), lease(9), seq(1)));
    world.open_read(1, lease(8), 1);
    let request = world.request(register(2));
    world.apply(&Request { session: Some((session(1), 1)), ..request });
    world
}

#[test]
fn invariant_t1_nothing_expires_until_time_is_confirmed() {
    let mut world = world();
    let year_ms = 365 * 24 * HOUR_MS;
    let applied = world.run(freeze(i64::try_from(year_ms).unwrap()));
    assert_eq!(applied.outcome, Outcome::TimeFrozen { new: true });
    assert_eq!(applied.events, []);
    let frozen_at = LogTime::from_millis(world.now_ms);
    assert_eq!(world.state.freeze().unwrap().since, frozen_at);
    let finding = world.state.freeze().unwrap().raise();
    assert_eq!(finding.severity, Severity::Critical);
    assert_eq!(
        finding.message,
        "the voters' clocks jumped 8760h 00m 00s ahead relative to elapsed time (nodes 2, 3); \
         pruning and the expiry of holds and leases are paused"
    );

    world.ok(Command::RaiseFinding(finding));

    // Nothing expires, even long after every deadline has passed.
    world.now_ms += 30 * 24 * HOUR_MS;
    for command in [expire_leases(), expire_sessions()] {
        let refusal = world.refused(command);
        assert_eq!(refusal, Refusal::TimeFrozen);
        assert_eq!(refusal.code(), Code::TimeFrozen);
    }
    // A repeated command keeps the existing freeze.
    assert_eq!(world.ok(freeze(-1)), Outcome::TimeFrozen { new: false });
    assert_eq!(world.state.freeze().unwrap().since, frozen_at);

    // Confirming a time one year ahead treats the remaining leases and sessions as just used.
    world.now_ms += year_ms;
    let now = LogTime::from_millis(world.now_ms);
    let applied = world.run(confirm());
    assert_eq!(applied.outcome, Outcome::TimeConfirmed { was_frozen: true, time: now });
    assert_eq!(applied.events, [Event::FindingCleared { key: TimeFreeze::topic().key().clone() }]);
    assert!(!world.state.time_is_frozen());
    assert_eq!(world.state.findings_of(FindingScope::Fleet).count(), 0);
    assert_eq!(world.ok(expire_leases()), Outcome::Expired { ended: 0, skipped: 2 });
    assert_eq!(world.ok(expire_sessions()), Outcome::Expired { ended: 0, skipped: 1 });

    // They then expire normally.
    world.now_ms += 30 * 24 * HOUR_MS;
    assert_eq!(world.ok(expire_leases()), Outcome::Expired { ended: 2, skipped: 0 });
    assert_eq!(world.ok(expire_sessions()), Outcome::Expired { ended: 1, skipped: 0 });
}

#[test]
fn invariant_t1_confirming_unfrozen_time_changes_nothing() {
    let mut world = world();
    world.ok(confirm());
    let before = world.state.clone();
    let now = LogTime::from_millis(world.now_ms);
    assert_eq!(world.ok(confirm()), Outcome::TimeConfirmed { was_frozen: false, time: now });
    assert!(world.state == before);
    assert!(matches!(world.refused_in_empty(freeze(1)), Refusal::FleetMissing));
}

impl CoreTestWorld {
    fn refused_in_empty(&self, command: Command) -> Refusal {
        CoreTestWorld::empty().refused(command)
    }
}

#[test]
fn jumps_have_readable_message() {
    let jump = ClockJump { by_ms: -301_000, elapsed_known: false, nodes: nodes(&[]) };
    assert_eq!(
        jump.message(),
        "the voters' clocks jumped 0h 05m 01s back since the last log entry, while every \
         coordinator was stopped; pruning and the expiry of holds and leases are paused"
    );
}
