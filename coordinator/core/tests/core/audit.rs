//! Tests the audit log: the recorded actions and subjects, the hash chain, and the aggregation that
//! prevents rejected clients from flooding it.

use std::collections::{BTreeMap, BTreeSet};

use coordinator_core::limits::{
    AUDIT_ENTRY_BYTES_MAX, AUDIT_PENDING_MAX, AUDIT_REFUSAL_MS, AUDIT_SEGMENT_ENTRIES,
};
use coordinator_core::{
    AcquireEpoch, Actor, ApplyResult, AuditCondition, AuditEntry, AuditHead, AuditSegment,
    AuditSender, AuditSubject, ChainError, ClearFinding, Command, ConfirmTime, Event, Field,
    FindingKey, FindingScope, Outcome, RaiseFinding, RaiseLevel, RecordEvent, RecoverByForce,
    Refusal, Request, State, UserRole, codec,
};
use proto_types::{Code, FleetId, Level, LogIndex, LogTime, NodeId, Severity};

use crate::encoding::fixtures::{round_trip, state_bytes};
use crate::scenario::{
    CommitDraft, CoreTestWorld, FLEET, cluster, init_fleet, instance, nodes, open_read,
    open_upload, register, seq, session,
};

fn via(actor: Actor) -> AuditSender {
    AuditSender { actor, certificate: Some([0xce; 32]), via: NodeId::new(2) }
}

fn user(name: &str) -> AuditSender {
    via(Actor::User { name: name.to_owned(), role: UserRole::Admin })
}

fn agent(n: u8) -> AuditSender {
    via(Actor::Agent(cluster(n)))
}

fn coordinator_sender() -> AuditSender {
    AuditSender { certificate: None, ..via(Actor::Coordinator(NodeId::new(1))) }
}

/// A sender, a command, and the expected audit action and subject.
type AuditStep = (AuditSender, Command, Option<(&'static str, AuditSubject)>);

/// Returns a fleet at feature level 2, with cluster 1 and an empty audit log.
fn world() -> CoreTestWorld {
    let mut world = CoreTestWorld::new();
    world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(2) }));
    assert_eq!(
        world.state.audit().head(),
        AuditHead::default(),
        "a command without an actor is not audited"
    );
    world
}

fn send(world: &mut CoreTestWorld, sender: &AuditSender, command: Command) -> ApplyResult {
    let request = Request { sender: Some(sender.clone()), ..world.request(command) };
    world.apply(&request)
}

/// Returns the audit entries that are in the state.
fn entries(state: &State) -> Vec<AuditEntry> {
    let mut at = state.audit().base();
    let tail = state.audit().tail();
    let entries: Vec<AuditEntry> = tail.map(|entry| at.read_entry(entry).unwrap()).collect();
    assert_eq!(at, state.audit().head());
    entries
}

fn last(world: &CoreTestWorld) -> AuditEntry {
    entries(&world.state).pop().expect("an entry")
}

fn refusal(action: &str, code: &str, count: u64) -> Command {
    Command::RecordEvent(Box::new(RecordEvent {
        action: action.to_owned(),
        subject: AuditSubject::cluster(cluster(1)),
        refusal: code.to_owned(),
        count,
    }))
}

fn accepted(action: &str) -> Command {
    Command::RecordEvent(Box::new(RecordEvent {
        action: action.to_owned(),
        subject: AuditSubject::node(NodeId::new(2)).with_text("text"),
        refusal: String::new(),
        count: 1,
    }))
}

/// Returns sample requests for the golden file tests.
pub(crate) fn requests() -> Vec<(String, Request)> {
    let senders = [
        ("operator", user("ann")),
        ("agent", agent(1)),
        ("coordinator", coordinator_sender()),
        ("token", AuditSender { certificate: None, ..via(Actor::Token([7; 8])) }),
        ("console", AuditSender { certificate: None, ..via(Actor::Console(NodeId::new(3))) }),
    ];
    let sent = senders.into_iter().map(|(kind, sender)| {
        (format!("sent-by-{kind}"), Some(sender), Command::ConfirmTime(ConfirmTime))
    });
    let records = [
        ("record_act", accepted("save-snapshot")),
        ("record_act-refused", refusal("get-status", "PERMISSION_DENIED", 12)),
    ];
    let records = records.map(|(name, command)| (name.to_owned(), Some(user("bob")), command));
    let numbered = sent.chain(records).zip(4001..);
    numbered
        .map(|((name, sender, command), number)| {
            let time = LogTime::from_millis(1_700_000_000_000 + number);
            (name, Request { session: None, digest: 0, time, sender, command })
        })
        .collect()
}

/// Returns a state whose audit log is in its second segment and has aggregated rejections.
pub(crate) fn state() -> State {
    let mut world = world();
    for _ in 0..AUDIT_SEGMENT_ENTRIES {
        send(&mut world, &user("ann"), Command::ConfirmTime(ConfirmTime));
    }
    send(&mut world, &agent(1), accepted("some-act"));
    for _ in 0..3 {
        send(&mut world, &agent(1), refusal("get-status", "PERMISSION_DENIED", 2));
    }
    world.state
}

#[test]
fn audit_records_actor_action_time_and_index() {
    let mut world = world();
    world.now_ms += 5;
    let applied = send(&mut world, &user("ann"), register(2));
    assert_eq!(applied.outcome, Outcome::ClusterRegistered { cluster: cluster(2) });
    assert_eq!(applied.events.last(), Some(&Event::Audited { number: 1, is_refused: false }));
    let expected = AuditEntry {
        number: 1,
        time: LogTime::from_millis(world.now_ms),
        index: LogIndex::new(world.index),
        sender: user("ann"),
        act: "register-cluster".to_owned(),
        subject: AuditSubject::cluster(cluster(2)).with_text("c2"),
        refusal: String::new(),
        count: 1,
    };
    assert_eq!(entries(&world.state), std::slice::from_ref(&expected));
    // Reusing the name for another cluster is rejected, and the rejection is recorded.
    let Command::RegisterCluster(mut other) = register(3) else { unreachable!() };
    other.name = "c2".to_owned();
    send(&mut world, &user("eve"), Command::RegisterCluster(other));
    let refused = AuditEntry {
        number: 2,
        index: LogIndex::new(world.index),
        sender: user("eve"),
        refusal: Code::AlreadyExists.as_str().to_owned(),
        subject: AuditSubject::text("c2"),
        ..expected
    };
    assert_eq!(last(&world), refused);
    assert!(refused.is_refused());
}

#[test]
fn audit_records_subjects_and_omits_bookkeeping() {
    let mut world = world();
    let raise = |subject: &str| {
        Command::RaiseFinding(RaiseFinding {
            key: FindingKey {
                scope: FindingScope::Cluster(cluster(1)),
                kind: "key-missing".to_owned(),
                subject: subject.to_owned(),
                loss: 0,
            },
            severity: Severity::Warning,
            message: "m".to_owned(),
            remedy: "r".to_owned(),
            held: Vec::new(),
            loss: None,
        })
    };
    let clear = |subject: &str| {
        let Command::RaiseFinding(raise) = raise(subject) else { unreachable!() };
        Command::ClearFinding(ClearFinding { key: raise.key })
    };
    let epoch = world.epoch(1);
    let upload = crate::scenario::lease(9);
    let acquire = AcquireEpoch { cluster: cluster(1), instance: instance(1) };
    let backup = AuditSubject { sequence: Some(seq(1)), ..AuditSubject::cluster(cluster(1)) };
    let of = AuditSubject::cluster(cluster(1));
    let steps: Vec<AuditStep> = vec![
        (
            agent(1),
            Command::AcquireEpoch(acquire),
            Some(("open-agent-session", of.clone().with_text("epoch 1"))),
        ),
        (agent(1), open_upload(1, epoch, upload, seq(0)), None),
        (
            agent(1),
            CommitDraft::first(&world, 1, upload).command(),
            Some(("commit-point", backup.clone())),
        ),
        (
            user("ann"),
            open_read(1, crate::scenario::lease(8), 1),
            Some(("open-read-lease", backup.with_text("restore"))),
        ),
        (agent(1), raise("store"), None),
        // Clearing a finding that does not exist is not recorded.
        (agent(1), clear("other"), None),
        (user("ann"), clear("store"), Some(("clear-finding", of.with_text("key-missing store")))),
        // A coordinator's own bookkeeping is not recorded.
        (coordinator_sender(), clear("store"), None),
        (
            coordinator_sender(),
            Command::RaiseLevel(RaiseLevel { to: Level::new(2) }),
            Some(("raise-level", AuditSubject::text("level 2"))),
        ),
        (
            user("ann"),
            Command::ConfirmTime(ConfirmTime),
            Some(("confirm-time", AuditSubject::default())),
        ),
    ];
    for (sender, command, expected) in steps {
        let name = command.name();
        let before = world.state.audit().head().number;
        let applied = send(&mut world, &sender, command);
        assert!(applied.outcome.refusal().is_none(), "{name}: {:?}", applied.outcome);
        let Some((action, subject)) = expected else {
            assert_eq!(world.state.audit().head().number, before, "{name} is no act");
            continue;
        };
        let entry = last(&world);
        assert_eq!((&*entry.act, entry.subject, entry.sender), (action, subject, sender), "{name}");
        assert_eq!((entry.number, entry.refusal, entry.count), (before + 1, String::new(), 1));
    }
}

#[test]
fn audit_records_forced_recovery_without_a_certificate() {
    let mut world = CoreTestWorld::with_first_backup();
    world.voters = nodes(&[1]);
    let console = AuditSender {
        actor: Actor::Console(NodeId::new(1)),
        certificate: None,
        via: NodeId::new(1),
    };
    let command = Command::RecoverByForce(Box::new(RecoverByForce {
        node: NodeId::new(1),
        name: "one".to_owned(),
        address: "one:7410".to_owned(),
        members: nodes(&[1, 2, 3]),
        committed: LogIndex::new(3),
    }));
    // Forced recovery works at any feature level, because no other node reads that log.
    assert_eq!(world.state.level(), Level::new(1));
    send(&mut world, &console, command);
    let entry = last(&world);
    assert_eq!((&*entry.act, entry.sender), ("recover-by-force", console));
    assert_eq!(entry.subject, AuditSubject::node(NodeId::new(1)));
}

/// Pins each command's action name and recording condition. A new command does not compile until
/// these are defined, and fails this test until it is listed here.
#[test]
fn audit_action_table_is_complete_and_stable() {
    let mut found: BTreeMap<&str, (&str, &str)> = BTreeMap::new();
    for (_, request) in crate::encoding::fixtures::requests() {
        let command = &request.command;
        let Some(rule) = command.audit_rule() else {
            assert_eq!(command.name(), "record_act");
            continue;
        };
        let when = match rule.when {
            AuditCondition::Always => "always",
            AuditCondition::ByOthers => "by others",
            AuditCondition::Refused => "refused",
        };
        if command.name() == "record_snapshot" && when == "refused" {
            continue;
        }
        found.insert(rule.word, (command.name(), when));
    }
    let expected = [
        ("init-fleet", "init_fleet", "always"),
        ("hold-point", "hold_point", "always"),
        ("release-hold", "set_releasable_hold", "always"),
        ("hold-releasably", "set_releasable_hold", "always"),
        ("apply-policy", "set_policies", "always"),
        ("label-cluster", "set_labels", "always"),
        ("remove-points", "remove_points", "always"),
        ("record-manual-snapshot", "record_manual_snapshot", "refused"),
        ("record-agent", "record_agent", "refused"),
        ("record-cluster-uids", "record_cluster_uids", "refused"),
        ("record-locks", "record_locks", "refused"),
        ("record-readability", "record_readability", "refused"),
        ("set-receivers", "set_receivers", "refused"),
        ("record-verdicts", "record_verdicts", "refused"),
        ("record-delivery", "record_delivery", "refused"),
        ("record-schedules", "record_schedules", "refused"),
        ("create-task", "create_task", "always"),
        ("start-task", "update_task", "refused"),
        ("fail-task", "update_task", "always"),
        ("cancel-task", "cancel_task", "always"),
        ("expire-task", "expire_task", "always"),
        ("record-drill", "record_drill", "always"),
        ("register-personal-key", "register_personal_key", "always"),
        ("set-access-signers", "append_access_entry", "always"),
        ("grant-access", "append_access_entry", "always"),
        ("revoke-access", "append_access_entry", "always"),
        ("publish-read-keys", "publish_read_keys", "refused"),
        ("share-read-keys", "share_read_keys", "always"),
        ("set-cluster-limit", "set_cluster_limit", "always"),
        ("sso-login", "sso_login", "always"),
        ("reset-sso-user", "reset_sso_user", "always"),
        ("revoke-enrol-token", "revoke_enrol_token", "always"),
        ("acknowledge-erasure", "acknowledge_erasure", "always"),
        ("rotate-authority", "succeed_authority", "always"),
        ("show-authority", "show_authority", "refused"),
        ("end-authority", "end_authority", "always"),
        ("register-cluster", "register_cluster", "always"),
        ("open-agent-session", "acquire_epoch", "always"),
        ("open-upload", "open_upload", "refused"),
        ("renew-lease", "renew_lease", "refused"),
        ("end-upload", "end_upload", "refused"),
        ("commit-point", "commit_point", "always"),
        ("open-read-lease", "open_read_lease", "always"),
        ("end-read-lease", "end_read_lease", "refused"),
        ("expire-leases", "expire_leases", "refused"),
        ("expire-sessions", "expire_sessions", "refused"),
        ("record-holders", "record_holders", "refused"),
        ("raise-finding", "raise_finding", "refused"),
        ("clear-finding", "clear_finding", "by others"),
        ("add-node", "add_node", "always"),
        ("change-voters", "begin_change", "always"),
        ("seal-voter-change", "seal_change", "refused"),
        ("end-voter-change", "end_change", "always"),
        ("remove-node", "remove_node", "always"),
        ("seal-snapshot", "seal_snapshot", "refused"),
        ("begin-restore", "begin_restore", "always"),
        ("send-state", "restore_piece", "refused"),
        ("finish-restore", "finish_restore", "always"),
        ("abandon-restore", "abandon_restore", "always"),
        ("recover-by-force", "recover_by_force", "always"),
        ("move-node", "move_node", "always"),
        ("set-bundle-home", "set_bundle_home", "always"),
        ("settle-bundle-home", "set_bundle_home", "always"),
        ("announce-object", "announce_object", "refused"),
        ("record-objects", "record_objects", "refused"),
        ("save-scheduled-snapshot", "record_snapshot", "always"),
        ("set-authority", "set_authority", "always"),
        ("create-join-token", "create_join_token", "always"),
        ("redeem-join-token", "redeem_join_token", "always"),
        ("raise-level", "raise_level", "always"),
        ("freeze-time", "freeze_time", "always"),
        ("confirm-time", "confirm_time", "always"),
        ("rotate-recovery-key", "rotate_recovery", "always"),
        ("replace-wraps", "replace_wraps", "always"),
        ("finish-recovery-key-rotation", "finish_rotation", "always"),
        ("begin-key-lineage", "begin_lineage", "always"),
        ("approve-key-lineage", "approve_lineage", "always"),
        ("order-key-rotation", "order_keys", "always"),
        ("record-key-rotation", "record_keys", "always"),
        ("attest-share", "attest_share", "always"),
        ("create-enrol-token", "create_enrol_token", "always"),
        ("enrol", "redeem_enrol_token", "always"),
        ("renew-certificate", "record_certificate", "always"),
        ("revoke", "revoke_party", "always"),
        ("approve-enrolment", "decide_enrolment", "always"),
        ("reject-enrolment", "decide_enrolment", "always"),
        ("request-act", "request_act", "always"),
        ("approve-act", "decide_act", "always"),
        ("cancel-act", "decide_act", "always"),
        ("perform-act", "perform_act", "always"),
        ("set-act-delay", "set_act_delay", "always"),
    ];
    let expected: BTreeMap<&str, (&str, &str)> =
        expected.into_iter().map(|(word, name, when)| (word, (name, when))).collect();
    assert_eq!(found, expected);
    let names: BTreeSet<&str> =
        crate::encoding::fixtures::requests().iter().map(|(_, r)| r.command.name()).collect();
    assert_eq!(names.len(), found.values().map(|(n, _)| n).collect::<BTreeSet<_>>().len() + 1);
}

#[test]
fn audit_skips_duplicates_and_records_session_errors() {
    let mut world = world();
    let mut ask = |number| {
        let request = Request {
            session: Some((session(1), number)),
            digest: 0,
            sender: Some(user("ann")),
            ..world.request(register(2))
        };
        world.apply(&request);
        entries(&world.state)
    };
    assert_eq!(ask(1).len(), 1);
    assert_eq!(ask(1).len(), 1, "a repeat is answered from memory");
    let entries = ask(0);
    assert_eq!((entries.len(), &*entries[1].refusal), (2, "INVALID_ARGUMENT"));
    // A cached rejection is not recorded again either.
    let mut world = crate::audit::world();
    for _ in 0..2 {
        let request = Request {
            session: Some((session(1), 1)),
            digest: 0,
            sender: Some(agent(1)),
            ..world.request(open_upload(
                1,
                world.epoch(1).next(),
                crate::scenario::lease(9),
                seq(0),
            ))
        };
        world.apply(&request);
        assert_eq!(world.state.audit().head().number, 1);
    }
    world.now_ms += AUDIT_REFUSAL_MS;
    send(
        &mut world,
        &coordinator_sender(),
        crate::scenario::open_read(1, crate::scenario::lease(8), 9),
    );
    assert_eq!(world.state.audit().head().number, 1, "nothing was counted");
}

#[test]
fn audit_aggregates_a_rejection_flood_per_minute() {
    let mut world = world();
    let start = world.now_ms;
    // Send batched rejections through two coordinators, then one from another principal.
    for step in 0..600_u64 {
        world.now_ms = start + step * 500;
        let sender = AuditSender { via: NodeId::new(1 + step % 2), ..agent(1) };
        send(&mut world, &sender, refusal("get-status", "PERMISSION_DENIED", 10));
    }
    send(&mut world, &agent(2), refusal("get-status", "PERMISSION_DENIED", 1));
    let written = entries(&world.state);
    let of_one: Vec<u64> = written
        .iter()
        .filter(|entry| entry.sender.actor == agent(1).actor)
        .map(|entry| entry.count)
        .collect();
    // Over five minutes, the first rejection is written immediately, followed by one aggregate per
    // minute.
    assert_eq!(of_one, [10, 1190, 1200, 1200, 1200]);
    let counted = round_trip(&world.state);
    assert!(counted == world.state, "the counts are persisted");
    // After the flood, the remainder is written once log time advances, and then the aggregate is
    // removed.
    world.now_ms += AUDIT_REFUSAL_MS;
    world.ok(Command::ConfirmTime(ConfirmTime));
    let entry = last(&world);
    assert_eq!((entry.count, &entry.sender.actor), (1200, &agent(1).actor));
    assert_eq!(entry.sender.via, NodeId::new(2), "the last one's");
    world.now_ms += AUDIT_REFUSAL_MS;
    let head = world.state.audit().head();
    world.ok(Command::ConfirmTime(ConfirmTime));
    assert_eq!(world.state.audit().head(), head);
    send(&mut world, &agent(1), refusal("get-status", "PERMISSION_DENIED", 1));
    assert_eq!(last(&world).count, 1, "a new one is written at once");
    // Rejections from `apply` are aggregated like those from before it.
    for _ in 0..100 {
        let stale = open_upload(1, world.epoch(1).next(), crate::scenario::lease(9), seq(0));
        send(&mut world, &agent(1), stale);
    }
    let entry = last(&world);
    assert_eq!((&*entry.act, &*entry.refusal, entry.count), ("open-upload", "STALE_EPOCH", 1));
    assert_eq!(world.state.audit().head().number, head.number + 2);
}

#[test]
fn audit_aggregate_overflow_loses_no_rejections() {
    let mut world = world();
    let kinds = 2 * AUDIT_PENDING_MAX;
    for round in 0..2 {
        for kind in 0..kinds {
            world.now_ms += 1;
            let sender = user(&format!("op-{kind}"));
            send(&mut world, &sender, refusal("get-status", "PERMISSION_DENIED", 1 + round));
        }
    }
    world.now_ms += AUDIT_REFUSAL_MS;
    world.ok(Command::ConfirmTime(ConfirmTime));
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    for entry in entries(&world.state) {
        *counts.entry(entry.sender.actor.name()).or_default() += entry.count;
    }
    assert_eq!(counts.len(), kinds);
    assert!(counts.values().all(|count| *count == 3), "{counts:?}");
}

#[test]
fn audit_rejects_invalid_events_and_missing_senders() {
    let mut world = world();
    let mut bad = |action: &str, code: &str, text: &str, count| {
        let command = Command::RecordEvent(Box::new(RecordEvent {
            action: action.to_owned(),
            subject: AuditSubject { text: text.to_owned(), ..AuditSubject::default() },
            refusal: code.to_owned(),
            count,
        }));
        let applied = send(&mut world, &user("ann"), command);
        let refused = Outcome::Refused(Refusal::InvalidField { field: Field::AuditEvent });
        assert_eq!(applied.outcome, refused, "{action:?} {code:?} {text:?} {count}");
    };
    for (action, code, text, count) in [
        ("", "", "", 1),
        ("Get-Status", "", "", 1),
        ("get status", "", "", 1),
        (&"a".repeat(41), "", "", 1),
        ("get-status", "denied", "", 1),
        ("get-status", &"A".repeat(41), "", 1),
        ("get-status", "", "a\nb", 1),
        ("get-status", "", &"a".repeat(201), 1),
        ("get-status", "", "", 0),
        ("get-status", "", "", 2),
    ] {
        bad(action, code, text, count);
    }
    let applied = world.run(accepted("get-status"));
    assert!(applied.outcome.refusal().is_some(), "the event has no actor");
    assert_eq!(world.state.audit().head().number, 0);
    // Subject text from commands is truncated and sanitized. It never causes a rejection.
    let text = AuditSubject::text(&format!("a\n{}", "\u{e9}".repeat(300))).text;
    assert!(text.starts_with("a \u{e9}") && text.len() <= 200 && text.len() > 197);
    let mut empty = CoreTestWorld::empty();
    empty.run(Command::RaiseLevel(RaiseLevel { to: Level::new(2) }));
    let applied = send(&mut empty, &user("ann"), accepted("get-status"));
    assert_eq!(applied.outcome, Outcome::Refused(Refusal::FleetMissing));
    send(&mut empty, &coordinator_sender(), init_fleet());
    assert_eq!((&*last(&empty).act, last(&empty).number), ("init-fleet", 1));
}

/// The largest possible entry is within the limit that readers accept, and smaller than a Raft
/// entry.
#[test]
fn audit_entries_are_bounded() {
    let entry = AuditEntry {
        number: u64::MAX,
        time: LogTime::from_millis(u64::MAX),
        index: LogIndex::new(u64::MAX),
        sender: AuditSender {
            actor: Actor::User { name: "n".repeat(253), role: UserRole::Viewer },
            certificate: Some([255; 32]),
            via: NodeId::new(u64::MAX),
        },
        act: "a".repeat(40),
        subject: AuditSubject {
            cluster: Some(cluster(255)),
            sequence: Some(seq(u64::MAX)),
            node: Some(NodeId::new(u64::MAX)),
            text: "t".repeat(200),
        },
        refusal: "R".repeat(40),
        count: u64::MAX,
    };
    let bytes = codec::encode_audit_entry(&entry);
    assert!(bytes.len() <= AUDIT_ENTRY_BYTES_MAX, "{}", bytes.len());
    assert_eq!(codec::decode_audit_entry(&bytes).unwrap(), entry);
    assert!(codec::decode_audit_entry(&bytes[1..]).is_err());
}

/// Returns a world in which the next audit entry closes the first segment.
fn before_the_first_segment() -> CoreTestWorld {
    let mut world = world();
    for _ in 1..AUDIT_SEGMENT_ENTRIES {
        let applied = send(&mut world, &user("ann"), Command::ConfirmTime(ConfirmTime));
        assert_eq!(applied.events.len(), 1, "{:?}", applied.events);
    }
    world
}

fn close(world: &mut CoreTestWorld) -> AuditSegment {
    let applied = send(world, &user("ann"), Command::ConfirmTime(ConfirmTime));
    let closed = applied.events.into_iter().find_map(|event| match event {
        Event::AuditSegmentClosed { segment } => Some((*segment).clone()),
        _ => None,
    });
    closed.expect("the segment is full")
}

#[test]
fn audit_closed_segment_leaves_only_its_end_position() {
    let mut world = before_the_first_segment();
    let first = AuditHead::first(FLEET);
    assert_eq!(world.state.audit().base(), first);
    let full = entries(&world.state);
    let segment = close(&mut world);
    let head = world.state.audit().head();
    assert_eq!((head.number, world.state.audit().base()), (1024, head));
    assert_eq!(world.state.audit().tail().count(), 0);
    assert_eq!((segment.number(), segment.previous, segment.fleet), (0, first, FLEET));
    let (read, end) = segment.read().unwrap();
    assert_eq!((&read[..1023], end), (&full[..], head));
    // The segment can be decoded and verified, given its end position.
    let bytes = segment.encode();
    assert_eq!(AuditSegment::decode(&bytes, FLEET, head).unwrap(), segment);
    let other = FleetId::from_bytes([9; 16]);
    let refused = AuditSegment::decode(&bytes, other, head).unwrap_err();
    assert_eq!(refused, ChainError::OtherFleet { found: FLEET });
    // A state that is decoded between segments continues the same hash chain.
    let mut copy = world.clone();
    copy.state = round_trip(&world.state);
    for _ in 0..AUDIT_SEGMENT_ENTRIES - 1 {
        send(&mut copy, &agent(1), accepted("some-act"));
        send(&mut world, &agent(1), accepted("some-act"));
    }
    assert!(copy.state == world.state);
    let second = close(&mut world);
    assert_eq!((second.number(), second.previous), (1, head));
    AuditSegment::decode(&second.encode(), FLEET, world.state.audit().base()).unwrap();
}

#[test]
fn audit_segment_corruption_is_detected() {
    let mut world = before_the_first_segment();
    let bytes = close(&mut world).encode();
    let end = world.state.audit().base();
    let step = 97;
    for at in (0..200).chain((200..bytes.len()).step_by(step)).chain([bytes.len() - 1]) {
        let mut bad = bytes.clone();
        bad[at] ^= 1 << (at % 8);
        assert!(AuditSegment::decode(&bad, FLEET, end).is_err(), "byte {at}");
    }
    for cut in [0, 7, 8, 40, bytes.len() - 1] {
        assert_eq!(AuditSegment::decode(&bytes[..cut], FLEET, end), Err(ChainError::Form), "{cut}");
    }
    let longer = [&bytes[..], &[0]].concat();
    assert_eq!(AuditSegment::decode(&longer, FLEET, end), Err(ChainError::Form));
    // A forged entry produces a chain with a different end.
    let mut forged = AuditSegment::parse(&bytes).unwrap();
    let mut entry = codec::decode_audit_entry(&forged.entries[5]).unwrap();
    entry.sender = user("somebody-else");
    forged.entries[5] = codec::encode_audit_entry(&entry).into();
    let refused = AuditSegment::decode(&forged.encode(), FLEET, end).unwrap_err();
    assert_eq!(refused, ChainError::Hash { number: 1024 });
    // Swapped entries have numbers that are out of order.
    let mut swapped = AuditSegment::parse(&bytes).unwrap();
    swapped.entries.swap(3, 4);
    let refused = AuditSegment::decode(&swapped.encode(), FLEET, end).unwrap_err();
    assert_eq!(refused, ChainError::Number { number: 4, found: 5 });
}

#[test]
fn audit_entries_in_state_must_match_the_head() {
    let mut world = world();
    for name in ["ann", "bob", "eve"] {
        send(&mut world, &user(name), Command::ConfirmTime(ConfirmTime));
    }
    let bytes = state_bytes(&world.state);
    let at = bytes.windows(3).position(|window| window == b"bob").unwrap();
    let mut forged = bytes.clone();
    forged[at..at + 3].copy_from_slice(b"bab");
    let error = codec::read_state(&mut &forged[..]).unwrap_err();
    assert_eq!(error.code(), Code::Damaged, "{error:?}");
    assert!(codec::read_state(&mut &bytes[..]).unwrap() == world.state);
}

/// A restore keeps the new fleet's audit log, and records the old log's head in it.
#[test]
fn audit_after_restore_records_the_previous_log_head() {
    let mut old = world();
    send(&mut old, &user("ann"), register(2));
    send(&mut old, &user("ann"), register(3));
    let head = old.state.audit().head();
    let (mut new, finish) = crate::recovery::restore::ready(&old.state, &[1, 2, 9]);
    send(&mut new, &user("bob"), finish);
    let written = entries(&new.state);
    assert_eq!(written.len(), 1);
    assert_eq!((written[0].number, &*written[0].act), (1, "finish-restore"));
    let expected =
        format!("generation 1, audit log before ended with entry 2 {}", hex::encode(head.hash));
    assert_eq!(written[0].subject, AuditSubject::text(&expected));
}
