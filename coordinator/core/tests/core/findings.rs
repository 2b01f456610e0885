//! Tests for raising, clearing and listing findings.

use coordinator_core::{
    ClearFinding, Command, Event, Field, FindingHandle, FindingKey, FindingScope, Limit, Outcome,
    RaiseFinding, RaiseLevel, Refusal, State, finding_kinds,
};
use proto_types::{Level, LogTime, NodeId, Severity};

use crate::encoding::fixtures::round_trip;
use crate::retention::pruning::admin;
use crate::scenario::{CoreTestWorld, check, cluster};

fn key(scope: FindingScope, subject: &str) -> FindingKey {
    FindingKey { scope, kind: "rpo-missed".to_owned(), subject: subject.to_owned(), loss: 0 }
}

fn finding(scope: FindingScope, subject: &str, severity: Severity) -> RaiseFinding {
    RaiseFinding {
        key: key(scope, subject),
        severity,
        message: "no proved point since yesterday".to_owned(),
        remedy: "look at the agent".to_owned(),
        held: Vec::new(),
        loss: None,
    }
}

fn raise(scope: FindingScope, subject: &str, severity: Severity) -> Command {
    Command::RaiseFinding(finding(scope, subject, severity))
}

#[test]
fn finding_keeps_start_time_when_raised_again() {
    let mut world = CoreTestWorld::new();
    let scope = FindingScope::Cluster(cluster(1));
    let applied = world.run(raise(scope, "vault", Severity::Warning));
    assert_eq!(applied.outcome, Outcome::FindingRaised { new: true });
    assert_eq!(applied.events, [Event::FindingRaised { key: key(scope, "vault") }]);
    world.now_ms += 10;
    let applied = world.run(raise(scope, "vault", Severity::Critical));
    assert_eq!(applied.outcome, Outcome::FindingRaised { new: false });
    assert_eq!(applied.events, []);
    let (_, found) = world.state.findings().next().unwrap();
    assert_eq!(found.severity, Severity::Critical);
    assert_eq!(found.since, LogTime::from_millis(1_000_000));
    assert_eq!(found.last_seen, LogTime::from_millis(1_000_010));
    // A finding that is cleared and raised again gets a new start time.
    let clear = Command::ClearFinding(ClearFinding { key: key(scope, "vault") });
    let applied = world.run(clear.clone());
    assert_eq!(applied.outcome, Outcome::FindingCleared { existed: true });
    assert_eq!(applied.events, [Event::FindingCleared { key: key(scope, "vault") }]);
    let applied = world.run(clear);
    assert_eq!(applied.outcome, Outcome::FindingCleared { existed: false });
    assert_eq!((applied.events, world.state.findings().count()), (vec![], 0));
    world.ok(raise(scope, "vault", Severity::Info));
    assert_eq!(world.state.findings().next().unwrap().1.since, LogTime::from_millis(1_000_010));
}

#[test]
fn findings_are_listed_by_scope() {
    let mut world = CoreTestWorld::new();
    world.add_cluster(2);
    for scope in
        [FindingScope::Fleet, FindingScope::Node(NodeId::new(3)), FindingScope::Cluster(cluster(1))]
    {
        world.ok(raise(scope, "a", Severity::Info));
        world.ok(raise(scope, "", Severity::Info));
        let subjects: Vec<_> =
            world.state.findings_of(scope).map(|(key, _)| key.subject.as_str()).collect();
        assert_eq!(subjects, ["", "a"]);
    }
    assert_eq!(world.state.findings_of(FindingScope::Cluster(cluster(2))).count(), 0);
    assert_eq!(world.state.findings().count(), 6);
    assert_eq!(world.state.cluster_status(&cluster(1)).unwrap().findings, 2);
}

#[test]
fn finding_fields_are_checked() {
    let mut world = CoreTestWorld::new();
    let scope = FindingScope::Fleet;
    let good = || finding(scope, "x", Severity::Info);
    let with_kind = |kind: &str| {
        let mut command = good();
        command.key.kind = kind.to_owned();
        command
    };
    let with_subject = |subject: String| {
        let mut command = good();
        command.key.subject = subject;
        command
    };
    let long = "x".repeat(1_025);
    for (command, field) in [
        (with_kind(""), Field::FindingKind),
        (with_kind("RPO missed"), Field::FindingKind),
        (with_kind(&"x".repeat(65)), Field::FindingKind),
        (with_subject("a\nb".to_owned()), Field::FindingSubject),
        (with_subject("x".repeat(257)), Field::FindingSubject),
        (RaiseFinding { message: String::new(), ..good() }, Field::FindingText),
        (RaiseFinding { remedy: String::new(), ..good() }, Field::FindingText),
        (RaiseFinding { message: long.clone(), ..good() }, Field::FindingText),
        (RaiseFinding { remedy: long, ..good() }, Field::FindingText),
    ] {
        check(&world, Command::RaiseFinding(command), Err(Refusal::InvalidField { field }));
    }
    let unknown = raise(FindingScope::Cluster(cluster(5)), "x", Severity::Info);
    check(&world, unknown, Err(Refusal::ClusterUnknown { cluster: cluster(5) }));
    check(&CoreTestWorld::empty(), raise(scope, "x", Severity::Info), Err(Refusal::FleetMissing));
    for n in 0..256 {
        world.ok(raise(scope, &n.to_string(), Severity::Info));
    }
    let expect = Refusal::LimitReached { limit: Limit::Findings, have: 257, max: 256 };
    check(&world, raise(scope, "one more", Severity::Info), Err(expect));
    // The limit does not affect an existing finding or another scope.
    world.ok(raise(scope, "7", Severity::Info));
    world.ok(raise(FindingScope::Node(NodeId::new(1)), "one more", Severity::Info));
}

#[test]
fn accepted_warning_stays_closed_while_its_cause_lasts() {
    let handle = FindingHandle::of_cluster(&finding_kinds::BACKUPS_INSIDE_CLUSTER, cluster(1));
    let is_raised = |state: &State| handle.reconcile(state, Some(handle.raise("m"))).is_some();
    for level in [8, 9] {
        let mut world = CoreTestWorld::new();
        world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(level) }));
        admin(&mut world, "ann", handle.clear());
        assert!(is_raised(&world.state), "only an open warning can be accepted");
        world.ok(handle.raise("m").into());
        admin(&mut world, "ann", handle.clear());
        let reopened = round_trip(&world.state);
        assert_eq!(is_raised(&reopened), level == 8);

        if let Some(command) = handle.reconcile(&world.state, None) {
            world.ok(command);
        }
        assert_eq!(handle.reconcile(&world.state, None), None);
        assert!(is_raised(&world.state), "the cause has returned");
    }
}
