//! Tests for when the scheduler saves snapshots and when it reports a missing schedule.

use std::path::Path;

use coordinator_core::{
    InitFleet, LogContext, RaiseLevel, RecoveryPublicKey, Request, Voters, apply,
};
use proto_types::{FleetId, Level};

use super::*;

fn config(more: &str) -> Config {
    let text = format!(
        "node_id = 1\nname = \"a\"\ndata_dir = \"data\"\nlisten = \"127.0.0.1:7401\"\n{more}\n\
         [tls]\nca = \"ca\"\ncertificate = \"c\"\nkey = \"k\"\n\
         [fleet]\nid = \"000102030405060708090a0b0c0d0e0f\"\nname = \"home\"\n\
         recovery_hpke = \"{key}\"\nrecovery_signing = \"{key}\"\n\
         [[members]]\nid = 1\nname = \"a\"\naddress = \"127.0.0.1:7401\"\n",
        key = "11".repeat(32)
    );
    Config::parse(&text, Path::new("/")).unwrap()
}

fn apply_ok(state: &mut State, command: Command) {
    let voters = Voters::default();
    let request =
        Request { session: None, digest: 0, time: LogTime::from_millis(5), sender: None, command };
    let log = LogContext { index: LogIndex::new(1), voters: &voters };
    assert_eq!(apply(state, &request, &log).outcome.refusal(), None);
}

fn fleet() -> State {
    let mut state = State::new();
    apply_ok(
        &mut state,
        Command::InitFleet(InitFleet {
            fleet: FleetId::from_bytes([1; 16]),
            name: "home".to_owned(),
            recovery: RecoveryPublicKey { hpke: [1; 32], signing: [2; 32] },
        }),
    );
    apply_ok(&mut state, Command::RaiseLevel(RaiseLevel { to: Level::NEWEST }));
    state
}

#[test]
fn default_snapshots_begin_when_the_bucket_is_used() {
    use coordinator_core::{BundleLocation, SetBundleLocation};
    let bucket = "[bucket]\nurl = 's3://b'\n";
    let [default, never] =
        ["", "[snapshots]\nschedule = 'never'"].map(|more| config(&format!("{bucket}{more}")));
    let mut state = fleet();
    let move_to = |to| Command::SetBundleLocation(SetBundleLocation::Begin { to });
    assert!(default.scheduled_snapshots(&state).is_none());
    apply_ok(&mut state, move_to(BundleLocation::Bucket));
    let target = default.scheduled_snapshots(&state).unwrap().to.url.clone();
    assert_eq!(target, "s3://b/snapshots");
    assert!(never.scheduled_snapshots(&state).is_none());

    let snapshot = SnapshotRow {
        due: LogTime::from_millis(5),
        name: "fleet-1-1-20260101T000000Z.snapshot".to_owned(),
        sha256: Some([1; 32]),
        target,
        ..SnapshotRow::default()
    };
    apply_ok(&mut state, Command::RecordSnapshot(Box::new(RecordSnapshot { snapshot })));
    apply_ok(&mut state, move_to(BundleLocation::Disks));
    assert!(!is_schedule_missing(&default, &state));
}

#[test]
fn a_removed_schedule_is_reported() {
    let without = config("");
    let with = config("[snapshots]\nschedule = \"0 0 1 1 *\"\nto = \"file:///backups\"");
    let never = config("[snapshots]\nschedule = \"never\"");
    let now = LogTime::from_millis(6);
    let mut state = fleet();
    // A fleet that never had a schedule needs no finding.
    assert!(!is_schedule_missing(&without, &state) && !has_work(&without, &state, now));
    let snapshot = SnapshotRow {
        due: LogTime::from_millis(5),
        name: "fleet-1-1-20260101T000000Z.snapshot".to_owned(),
        sha256: Some([1; 32]),
        ..SnapshotRow::default()
    };
    apply_ok(&mut state, Command::RecordSnapshot(Box::new(RecordSnapshot { snapshot })));
    assert!(is_schedule_missing(&without, &state) && has_work(&without, &state, now));
    assert!(!is_schedule_missing(&with, &state) && !is_schedule_missing(&never, &state));
    assert!(!has_work(&never, &state, now));
    // A leader without a schedule does not clear the stale snapshot finding.
    for kind in [&SNAPSHOT_STALE, &SNAPSHOT_UNSCHEDULED] {
        apply_ok(&mut state, FindingHandle::of_fleet(kind).raise("gone").into());
    }
    assert!(!has_work(&without, &state, now));
    assert!(has_work(&with, &state, now) && has_work(&never, &state, now));
}

#[test]
fn a_recreated_fleet_saves_nothing_until_restored() {
    let state = fleet();
    assert!(!waits_for_restore(&state, true), "a new one");
    assert!(waits_for_restore(&state, false), "a fleet that replaces lost coordinators");
}
