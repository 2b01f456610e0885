//! Tests for the active feature level (the version of the replicated state): it never decreases,
//! and commands that need a higher level are rejected.

use coordinator_core::codec::{self, DecodeError};
use coordinator_core::{Command, ConfirmTime, Event, Outcome, RaiseLevel, Refusal, State};
use proto_types::{Code, Level};

use crate::encoding::fixtures::{requests, state_bytes};
use crate::scenario::CoreTestWorld;

const ONE: Level = Level::new(1);
const TWO: Level = Level::new(2);

fn raise(to: Level) -> Command {
    Command::RaiseLevel(RaiseLevel { to })
}

#[test]
fn level_too_low_rejects_command_without_changes() {
    let mut world = CoreTestWorld::new();
    assert_eq!(world.state.level(), ONE);
    let before = world.state.clone();
    let applied = world.apply(&world.request(Command::ConfirmTime(ConfirmTime)));
    let refusal = Refusal::LevelTooLow { needed: TWO, active: ONE };
    assert_eq!(applied.outcome, Outcome::Refused(refusal.clone()));
    assert_eq!(refusal.code(), Code::LevelTooLow);
    assert!(world.state == before);

    let applied = world.apply(&world.request(raise(TWO)));
    assert_eq!(applied.outcome, Outcome::LevelRaised { level: TWO });
    assert_eq!(applied.events, [Event::LevelRaised { level: TWO }]);
    assert_eq!(world.state.level(), TWO);
    let applied = world.apply(&world.request(Command::ConfirmTime(ConfirmTime)));
    assert!(applied.outcome.refusal().is_none(), "{applied:?}");
}

#[test]
fn level_never_falls_and_needs_no_fleet() {
    let mut world = CoreTestWorld::empty();
    world.ok(raise(TWO));
    for to in [ONE, TWO] {
        let applied = world.run(raise(to));
        assert_eq!(applied.outcome, Outcome::LevelRaised { level: TWO });
        assert_eq!(applied.events, []);
    }
    assert!(world.state.fleet().is_none());
}

/// Each feature level, with the names of the request samples that require it.
#[rustfmt::skip]
const SAMPLE_LEVELS: [(u16, &str); 8] = [
    (1, "init_fleet register_cluster register_cluster-plain acquire_epoch open_upload \
         open_upload-first renew_lease end_upload commit_point-unchanged commit_point-changed \
         commit_point-bucket open_read_lease end_read_lease expire_leases expire_sessions \
         record_holders record_holders-home raise_finding clear_finding clear_finding-node \
         add_node begin_change begin_change-removal remove_node seal_snapshot seal_change \
         end_change"),
    (2, "begin_restore restore_piece finish_restore abandon_restore recover_by_force move_node \
         set_bundle_home set_bundle_home-settled announce_object record_objects record_snapshot \
         record_snapshot-bad set_authority create_join_token redeem_join_token raise_level \
         freeze_time freeze_time-stopped confirm_time sent-by-operator sent-by-agent \
         sent-by-coordinator sent-by-token sent-by-console record_act record_act-refused \
         keys-rotate_recovery keys-replace_wraps keys-finish_rotation keys-begin_lineage \
         keys-approve_lineage keys-order_keys keys-record_keys keys-attest_share \
         create_enrol_token create_enrol_token-again create_enrol_token-operator \
         create_enrol_token-many redeem_enrol_token redeem_enrol_token-operator \
         redeem_enrol_token-many record_certificate record_certificate-agent revoke_party \
         revoke_party-operator decide_enrolment decide_enrolment-reject request_act \
         request_act-shorten decide_act decide_act-cancel perform_act set_act_delay \
         commit_point-carried"),
    (3, "hold_point keys-erased keys-succeed_authority keys-show_authority keys-end_authority"),
    (7, "set_policies set_labels set_labels-remove set_labels-checked remove_points"),
    (8, "record_manual_snapshot record_agent raise_finding-held remove_points-verified \
         create_enrol_token-auto revoke_enrol_token record_schedules create_task create_task-drill \
         update_task update_task-failed cancel_task expire_task record_drill record_drill-user \
         commit_point-origin set_policies-protection open_read_lease-read register_personal_key \
         append_access_entry-signers append_access_entry-grant append_access_entry-revoke \
         publish_read_keys publish_read_keys-acknowledgement share_read_keys set_cluster_limit \
         set_cluster_limit-none"),
    (9, "set_receivers record_verdicts record_delivery sso_login reset_sso_user \
         record_readability record_cluster_uids finish_restore-claimed"),
    (10, "raise_finding-loss clear_finding-loss record_verdicts-reasons record_locks"),
    (11, "set_releasable_hold set_releasable_hold-release create_enrol_token-automation"),
];

/// A released command never changes its level, because older versions read exactly this set of
/// commands.
#[test]
fn level_of_each_command_is_frozen() {
    for (name, request) in requests() {
        let tag = codec::encode_request(&request);
        let pinned = SAMPLE_LEVELS.iter().find(|(_, names)| names.split(' ').any(|n| n == name));
        let (level, _) = pinned.unwrap_or_else(|| panic!("add {name} to SAMPLE_LEVELS"));
        assert_eq!(request.command.level(), Level::new(*level), "{name}");
        // Level 1 commands have tags up to 35, and have none of the later fields or values.
        let is_extended =
            ["-carried", "-held", "-origin", "-read", "-loss"].iter().any(|it| name.ends_with(it));
        let is_old = command_tag(&tag) <= 35 && !is_extended;
        assert_eq!(request.command.level() == ONE, is_old, "{name}");
    }
}

/// Returns the tag of a request's last field, which is its command.
fn command_tag(encoded: &[u8]) -> u64 {
    let mut rest = &encoded[1..];
    loop {
        let key = varint(&mut rest);
        if key >> 3 >= 16 {
            return key >> 3;
        }
        match key & 7 {
            0 => drop(varint(&mut rest)),
            2 => {
                let length = usize::try_from(varint(&mut rest)).unwrap();
                rest = &rest[length..];
            }
            other => panic!("wire type {other}"),
        }
    }
}

fn varint(rest: &mut &[u8]) -> u64 {
    let mut value = 0;
    for shift in (0..).step_by(7) {
        let (byte, tail) = rest.split_first().unwrap();
        *rest = tail;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return value;
        }
    }
    unreachable!("a varint ends")
}

#[test]
fn level_above_newest_fails_known_state_check() {
    let next = Level::new(Level::NEWEST.get() + 1);
    let is_unknown = |error| matches!(error, DecodeError::Unknown { .. });
    assert!(codec::require_known("log entry", Level::NEWEST).is_ok());
    assert!(codec::require_known("log entry", next).is_err_and(is_unknown));
    let mut world = CoreTestWorld::empty();
    for (to, is_known) in [(Level::NEWEST, true), (next, false)] {
        world.ok(raise(to));
        let bytes = state_bytes(&world.state);
        assert!(codec::read_state(&mut &bytes[..]).unwrap() == world.state, "{to}");
        assert_eq!(codec::read_known_state(&mut &bytes[..]).is_ok(), is_known, "{to}");
    }
}

#[test]
fn level_has_one_canonical_encoding() {
    let mut request = codec::encode_request(&CoreTestWorld::new().request(raise(TWO)));
    assert_eq!(request.pop(), Some(2));
    request.push(0);
    assert!(matches!(codec::decode_request(&request), Err(DecodeError::Field { .. })));

    let mut world = CoreTestWorld::empty();
    let first = state_bytes(&world.state);
    world.ok(raise(TWO));
    world.now_ms = 0;
    let mut second = state_bytes(&world.state);
    assert!(second.len() > first.len(), "the first level is not written");
    // The meta row ends with tag 19 and the level. The end row that follows is eight bytes long.
    let at = second.len() - 9;
    assert_eq!(second[at], 2);
    for (level, is_unknown) in [(1, false), (0, true)] {
        second[at] = level;
        let error = codec::read_state(&mut &second[..]).unwrap_err();
        assert_eq!(matches!(error, DecodeError::Unknown { .. }), is_unknown, "{level}: {error:?}");
    }
    assert_eq!(State::new().level(), ONE);
}
