//! Tests for the commands that the leader proposes to enforce policies.

use std::sync::Arc;

use coordinator_core::{
    Actor, AuditSender, Command, CreateTask, LogContext, Request, RetentionPolicies, SetPolicies,
    State, TaskKind, UserRole, Voters, apply, codec,
};
use proto_types::{LogIndex, LogTime, NodeId};

use crate::leader::policy_enforcement::due_commands;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

/// One cluster with an RPO of two hours and daily drills. At the start, it has just been backed up
/// and passed a drill, and has a drill task with a TTL of one minute. Its agent never responds.
struct EnforcedFleet {
    state: State,
    start_ms: u64,
    index: u64,
}

impl EnforcedFleet {
    fn new() -> Self {
        let fixtures = include_str!("../../core/tests/fixtures/v1/state.hex");
        let line = fixtures.lines().find_map(|line| line.strip_prefix("state-tasks: ")).unwrap();
        let state = codec::read_state(&mut &hex::decode(line).unwrap()[..]).unwrap();
        Self { start_ms: state.log_time().as_millis(), state, index: 1000 }
    }

    fn apply(&mut self, time: LogTime, sender: Option<AuditSender>, command: Command) {
        self.index += 1;
        let voters = Voters::of([NodeId::new(1)].into());
        let log = LogContext { index: LogIndex::new(self.index), voters: &voters };
        let request = Request { session: None, digest: 0, time, sender, command };
        assert_eq!(apply(&mut self.state, &request, &log).outcome.refusal(), None);
    }

    /// Runs the leader's rounds until nothing is due, and returns the names of the commands, or the
    /// kinds of the findings that they raise.
    fn enforce(&mut self, after_ms: u64) -> Vec<String> {
        let now = LogTime::from_millis(self.start_ms + after_ms);
        let mut names = Vec::new();
        for _ in 0..3 {
            for command in due_commands(&self.state, now) {
                names.push(match &command {
                    Command::RaiseFinding(raise) => raise.key.kind.clone(),
                    other => other.name().to_owned(),
                });
                self.apply(now, None, command);
            }
        }
        names
    }
}

#[test]
fn each_command_is_proposed_once_when_due() {
    let mut fleet = EnforcedFleet::new();
    for (after_ms, expected) in [
        (MINUTE_MS - 1, &[][..]),
        (MINUTE_MS, &["expire_task"]),
        (2 * HOUR_MS, &[]),
        (2 * HOUR_MS + 1, &["rpo-missed"]),
        (24 * HOUR_MS - 1, &[]),
        (24 * HOUR_MS, &["create_task"]),
        (25 * HOUR_MS - 1, &["expire_task"]),
        (25 * HOUR_MS, &["create_task"]),
        (26 * HOUR_MS, &["expire_task", "create_task"]),
        (26 * HOUR_MS + 30 * MINUTE_MS, &["expire_task", "drill-overdue"]),
        (27 * HOUR_MS, &["create_task"]),
    ] {
        assert_eq!(fleet.enforce(after_ms), expected, "after {after_ms} ms");
    }
}

#[test]
fn task_for_numbered_backup_does_not_postpone_the_drill() {
    let mut fleet = EnforcedFleet::new();
    fleet.enforce(24 * HOUR_MS - MINUTE_MS);
    let cluster = fleet.state.clusters().next().unwrap();
    let task = CreateTask {
        kind: TaskKind::Drill,
        clusters: vec![cluster.id],
        selector: Vec::new(),
        ttl_ms: HOUR_MS,
        sequence: Some(cluster.head.sequence),
    };
    let now = LogTime::from_millis(fleet.start_ms + 24 * HOUR_MS - MINUTE_MS);
    fleet.apply(now, None, Command::CreateTask(task));
    assert_eq!(fleet.enforce(24 * HOUR_MS), ["create_task"]);
}

#[test]
fn removing_the_policy_clears_only_its_findings() {
    let mut fleet = EnforcedFleet::new();
    assert_eq!(fleet.enforce(3 * HOUR_MS), ["expire_task", "rpo-missed"]);
    let none = RetentionPolicies { list: Vec::new(), ..fleet.state.policies().unwrap().clone() };
    let actor = Actor::User { name: "ann".to_owned(), role: UserRole::Admin };
    let sender = Some(AuditSender { actor, certificate: None, via: NodeId::new(1) });
    let command = Command::SetPolicies(SetPolicies { policies: Arc::new(none) });
    fleet.apply(fleet.state.log_time(), sender, command);
    assert_eq!(fleet.enforce(48 * HOUR_MS), ["clear_finding"]);
    assert!(fleet.state.findings().map(|(key, _)| &*key.kind).eq(["drill-failed"]));
}
