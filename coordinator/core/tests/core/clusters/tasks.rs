//! Tests for tasks: the selection of clusters, the states of a run, and the limits.

use coordinator_core::limits::{OPEN_RUNS_PER_CLUSTER_MAX, TASKS_MAX};
use coordinator_core::{
    AcquireEpoch, Actor, AgentSchedules, AgentVersion, ClockJump, Command, CommitOrigin,
    CreateTask, CronSchedule, EndReadLease, Field, FreezeTime, Limit, OpenReadLease, Outcome,
    PendingChange, PolicySelectorTerm, RaiseLevel, ReadPurpose, RecordAgent, RecordDrill,
    RecordSchedules, Refusal, RequestChange, RetentionRule, State, TaskKind, TaskRef, TaskRunState,
    UpdateTask, UserRole,
};
use proto_types::{Code, DrillDepth, Epoch, Level, LogIndex, LogTime};

use crate::clusters::drills::{drill, signed};
use crate::clusters::protection::protecting;
use crate::encoding::fixtures::round_trip;
use crate::levels::MANAGEMENT_LEVEL;
use crate::retention::pruning::{
    activate_policies, admin, approve_and_perform, everywhere, numbers, prune, run_as, set,
};
use crate::scenario::{
    CommitDraft, CoreTestWorld, HOUR_MS, cluster, incomplete, instance, lease, nodes, register, seq,
};
use TaskRunState::{Canceled, Expired, Failed, Pending, Running, Succeeded, Unsupported};

const TTL_MS: u64 = 60_000;
const INVALID: Refusal = Refusal::InvalidField { field: Field::Task };

/// Returns the command that records an agent with this feature level.
pub(crate) fn agent_at(n: u8, level: Level) -> Command {
    let agent = Some(AgentVersion { version: "1.0.0".to_owned(), level });
    Command::RecordAgent(RecordAgent { cluster: cluster(n), agent })
}

/// Returns a world whose cluster 1 has one backup and an agent that runs tasks.
pub(crate) fn world() -> CoreTestWorld {
    let mut world = CoreTestWorld::with_first_backup();
    world.ok(agent_at(1, MANAGEMENT_LEVEL));
    world
}

pub(crate) fn task_of(kind: TaskKind, clusters: &[u8]) -> CreateTask {
    let clusters = clusters.iter().copied().map(cluster).collect();
    CreateTask { kind, clusters, selector: Vec::new(), ttl_ms: TTL_MS, sequence: None }
}

fn backup_of(clusters: &[u8]) -> CreateTask {
    task_of(TaskKind::Backup, clusters)
}

fn selecting(key: &str, values: &[&str], is_negated: bool) -> CreateTask {
    let values = values.iter().map(|value| (*value).to_owned()).collect();
    let selector = vec![(key.to_owned(), PolicySelectorTerm { values, is_negated })];
    CreateTask { selector, ..backup_of(&[]) }
}

pub(crate) fn create(world: &mut CoreTestWorld, task: CreateTask) -> LogIndex {
    match world.ok(Command::CreateTask(task)) {
        Outcome::TaskCreated { task } => task,
        outcome => panic!("{outcome:?}"),
    }
}

pub(crate) fn update(n: u8, epoch: Epoch, task: LogIndex, error: &str) -> Command {
    Command::UpdateTask(UpdateTask { cluster: cluster(n), epoch, task, error: error.to_owned() })
}

/// Starts or renews the run of cluster 1, and returns whether it is running.
pub(crate) fn start(world: &mut CoreTestWorld, task: LogIndex) -> bool {
    world.ok(update(1, world.epoch(1), task, "")) == Outcome::TaskUpdated { is_running: true }
}

pub(crate) fn requested(world: &CoreTestWorld, tasks: &[LogIndex]) -> CommitDraft {
    let mut draft = CommitDraft::unchanged(world, 1);
    let origin = CommitOrigin { is_requested: true, tasks: tasks.to_vec(), ..Default::default() };
    draft.commit.origin = Some(origin);
    draft
}

/// Returns the state and backup number of each run.
pub(crate) fn runs(world: &CoreTestWorld, task: LogIndex) -> Vec<(TaskRunState, u64)> {
    let runs = world.state.runs_of_task(task);
    runs.map(|(_, run)| (run.state, run.sequence.map_or(0, |it| it.get()))).collect()
}

pub(crate) fn schedules(own: &str) -> Command {
    let cron = |pattern: &str| CronSchedule { pattern: pattern.into(), time_zone: "UTC".into() };
    let schedules = AgentSchedules { own: Some(cron(own)), central: vec![cron("0 * * * *")] };
    Command::RecordSchedules(RecordSchedules { cluster: cluster(1), schedules })
}

fn plain_read() -> Command {
    Command::OpenReadLease(OpenReadLease {
        lease: lease(8),
        cluster: cluster(1),
        sequence: seq(1),
        purpose: ReadPurpose::Read,
        ttl_ms: HOUR_MS,
    })
}

/// Returns the samples for the request fixtures.
pub(crate) fn commands() -> Vec<(&'static str, Command)> {
    let (world, task) = (world(), LogIndex::new(77));
    let mut commit = requested(&world, &[task, LogIndex::new(78)]);
    commit.commit.origin.as_mut().unwrap().skipped_sources = vec!["directory".to_owned()];
    let one = CreateTask { sequence: Some(seq(1)), ..task_of(TaskKind::Drill, &[1]) };
    let passed = signed(drill(&world, 1, DrillDepth::Validate, ""), Some(task));
    let failed = signed(drill(&world, 1, DrillDepth::Restore, "damaged: vault"), None);
    let by_user = RecordDrill { certificate: b"certificate".to_vec(), ..failed };
    vec![
        ("record_schedules", schedules("30 2 * * *")),
        ("create_task", Command::CreateTask(selecting("env", &["dev", "lab"], true))),
        ("create_task-drill", Command::CreateTask(one)),
        ("update_task", update(1, Epoch::new(2), task, "")),
        ("update_task-failed", update(1, Epoch::new(2), task, "busy")),
        ("cancel_task", Command::CancelTask(TaskRef { task })),
        ("expire_task", Command::ExpireTask(TaskRef { task })),
        ("record_drill", Command::RecordDrill(Box::new(passed))),
        ("record_drill-user", Command::RecordDrill(Box::new(by_user))),
        ("commit_point-origin", commit.command()),
        ("set_policies-protection", set(protecting(&[("0 * * * *", 7200, 86_400)]))),
        ("open_read_lease-read", plain_read()),
    ]
}

/// Returns a world with a task, a requested backup, agent schedules and a plain read.
fn busy_world() -> CoreTestWorld {
    let mut world = world();
    world.ok(schedules("30 2 * * *"));
    world.ok(plain_read());
    let task = create(&mut world, backup_of(&[1]));
    start(&mut world, task);
    world.now_ms += 5000;
    world.ok(requested(&world, &[task]).command());
    world
}

fn drilled_world() -> CoreTestWorld {
    let mut world = busy_world();
    create(&mut world, task_of(TaskKind::Drill, &[1]));
    for (depth, error) in [(DrillDepth::Validate, ""), (DrillDepth::Decrypt, "damaged: vault")] {
        world.ok(Command::RecordDrill(Box::new(signed(drill(&world, 1, depth, error), None))));
    }
    activate_policies(&mut world, protecting(&[("0 * * * *", 7200, 86_400)]));
    world
}

/// Returns a state with every row that tasks, drills and schedules add.
pub(crate) fn state() -> State {
    drilled_world().state
}

#[test]
fn task_selects_clusters_by_id_and_label() {
    let mut world = world();
    let mut unlabeled = crate::scenario::register_cluster(2);
    unlabeled.labels.clear();
    world.ok(Command::RegisterCluster(unlabeled));
    for (task, expected) in [
        (backup_of(&[]), &[1, 2][..]),
        (backup_of(&[2, 1, 2]), &[1, 2]),
        (backup_of(&[2]), &[2]),
        (selecting("env", &["prod", "dev"], false), &[1]),
        (selecting("env", &["prod"], true), &[2]),
        (selecting("env", &[], false), &[1]),
        (selecting("env", &[], true), &[2]),
    ] {
        let id = create(&mut world, task.clone());
        let selected = world.state.runs_of_task(id).map(|(id, _)| id);
        assert!(selected.eq(expected.iter().copied().map(cluster)), "{task:?}");
    }
    let of_backup = |n, task| CreateTask { sequence: Some(seq(n)), ..task };
    let unknown = Refusal::BackupUnknown { cluster: cluster(1), sequence: seq(2) };
    for (task, refusal) in [
        (selecting("env", &["dev"], false), Refusal::NoClusterSelected),
        (backup_of(&[1, 3]), Refusal::ClusterUnknown { cluster: cluster(3) }),
        (backup_of(&[1; 257]), INVALID),
        (CreateTask { ttl_ms: 9999, ..backup_of(&[1]) }, INVALID),
        (CreateTask { ttl_ms: 24 * HOUR_MS + 1, ..backup_of(&[1]) }, INVALID),
        (of_backup(1, backup_of(&[1])), INVALID),
        (of_backup(1, task_of(TaskKind::Drill, &[1, 2])), INVALID),
        (of_backup(2, task_of(TaskKind::Drill, &[1])), unknown),
    ] {
        assert_eq!(world.refused(Command::CreateTask(task)), refusal);
    }
    let ann = Actor::User { name: "ann".to_owned(), role: UserRole::Operator };
    run_as(&mut world, ann, Command::CreateTask(backup_of(&[1])));
    assert_eq!(world.state.tasks().next_back().unwrap().1.created_by, "ann");
}

#[test]
fn run_succeeds_once_with_a_complete_backup() {
    let mut world = world();
    let task = create(&mut world, backup_of(&[1]));
    let other_kind = create(&mut world, task_of(TaskKind::Drill, &[1]));
    world.ok(requested(&world, &[task, LogIndex::new(9999)]).command());
    assert_eq!(runs(&world, task), [(Pending, 0)], "the run has not started");
    assert!(start(&mut world, task) && start(&mut world, other_kind));

    let mut refused = requested(&world, &[task]);
    refused.commit.sequence = seq(9);
    world.refused(refused.command());
    let mut draft = requested(&world, &[task]);
    draft.commit.source_statuses = vec![incomplete("directory")];
    world.ok(draft.command());
    assert_eq!(runs(&world, task), [(Running, 3)]);

    for _ in 0..2 {
        world.ok(requested(&world, &[task, other_kind]).command());
        assert!(!start(&mut world, task));
        world.ok(update(1, world.epoch(1), task, "busy"));
        world.now_ms += TTL_MS;
        world.ok(Command::CancelTask(TaskRef { task }));
        world.ok(Command::ExpireTask(TaskRef { task }));
        assert_eq!(runs(&world, task), [(Succeeded, 4)]);
    }
    assert_eq!(runs(&world, other_kind), [(Running, 0)]);
}

#[test]
fn only_the_current_agent_updates_a_run() {
    let mut world = world();
    let (task, old) = (create(&mut world, backup_of(&[1])), world.epoch(1));
    start(&mut world, task);
    world.ok(Command::AcquireEpoch(AcquireEpoch { cluster: cluster(1), instance: instance(9) }));
    assert_eq!(world.refused(update(1, old, task, "busy")).code(), Code::StaleEpoch);
    assert!(start(&mut world, task), "the new agent resumes the run");
    for error in ["a\nb".to_owned(), "x".repeat(201)] {
        assert_eq!(world.refused(update(1, world.epoch(1), task, &error)), INVALID);
    }
    world.ok(update(1, world.epoch(1), task, "busy"));
    assert_eq!(runs(&world, task), [(Failed, 0)]);
    assert!(!start(&mut world, task) && !start(&mut world, LogIndex::new(9999)));
}

#[test]
fn cancel_ends_only_pending_runs() {
    let mut world = world();
    world.ok(register(2));
    let task = create(&mut world, backup_of(&[]));
    start(&mut world, task);
    for ended in [1, 0] {
        let outcome = world.ok(Command::CancelTask(TaskRef { task }));
        assert_eq!(outcome, Outcome::TaskRunsEnded { ended });
    }
    assert_eq!(runs(&world, task), [(Running, 0), (Canceled, 0)]);
    let task = LogIndex::new(9999);
    assert_eq!(world.refused(Command::CancelTask(TaskRef { task })), Refusal::TaskUnknown { task });
}

#[test]
fn run_expires_unless_renewed() {
    let mut world = world();
    world.ok(register(2));
    let task = create(&mut world, backup_of(&[]));
    let expire = Command::ExpireTask(TaskRef { task });
    for (wait_ms, ended) in [(TTL_MS - 1, 0), (1, 1), (TTL_MS - 1, 0)] {
        world.now_ms += wait_ms;
        let due = world.state.tasks_to_expire(LogTime::from_millis(world.now_ms));
        assert_eq!(due.len() as u64, ended);
        assert_eq!(world.ok(expire.clone()), Outcome::TaskRunsEnded { ended });
        assert!(start(&mut world, task));
    }
    world.now_ms += TTL_MS;
    let mut frozen = world.clone();
    let jump = ClockJump { by_ms: 3_600_000, elapsed_known: true, nodes: nodes(&[1]) };
    frozen.ok(Command::FreezeTime(FreezeTime { jump }));
    assert_eq!(frozen.refused(expire.clone()), Refusal::TimeFrozen);
    world.ok(expire);
    world.ok(requested(&world, &[task]).command());
    assert_eq!(runs(&world, task), [(Expired, 0), (Expired, 0)]);
}

#[test]
fn outdated_agent_gets_no_runs_or_schedules() {
    let mut world = busy_world();
    let invalid = Refusal::InvalidField { field: Field::Schedules };
    assert_eq!(world.refused(schedules("\u{1b}")), invalid);
    assert!(world.state.agent_schedules(&cluster(1)).is_some());
    world.ok(agent_at(1, Level::new(7)));
    assert!(world.state.agent_schedules(&cluster(1)).is_none());
    // Released agents report no version.
    world.add_cluster(2);
    let task = create(&mut world, backup_of(&[]));
    assert_eq!(runs(&world, task), [(Unsupported, 0), (Unsupported, 0)]);
}

#[test]
fn task_limit_drops_the_oldest_ended_task() {
    let mut world = world();
    let tasks: Vec<_> = (0..TASKS_MAX).map(|_| create(&mut world, backup_of(&[1]))).collect();
    let (open, busy) = tasks.split_at(OPEN_RUNS_PER_CLUSTER_MAX);
    let (_, run) = world.state.runs_of_task(busy[0]).next().unwrap();
    assert_eq!((run.state, &*run.error), (Failed, Code::Busy.as_str()));
    create(&mut world, backup_of(&[1]));
    assert!(world.state.task(busy[0]).is_none() && world.state.task(busy[1]).is_some());
    assert!(open.iter().all(|task| runs(&world, *task) == [(Pending, 0)]));
    // A run without its task would make the state unreadable.
    assert!(round_trip(&world.state) == world.state);
}

#[test]
fn task_limit_never_drops_an_open_task() {
    let mut world = world();
    for n in 2..=126 {
        world.ok(register(n));
        for _ in 0..OPEN_RUNS_PER_CLUSTER_MAX {
            create(&mut world, backup_of(&[n]));
        }
    }
    let refusal = world.refused(Command::CreateTask(backup_of(&[1])));
    assert!(matches!(refusal, Refusal::LimitReached { limit: Limit::Tasks, .. }), "{refusal:?}");
}

#[test]
fn cluster_deletion_removes_runs_and_history() {
    let mut world = drilled_world();
    world.ok(register(2));
    let task = create(&mut world, backup_of(&[]));
    world.ok(Command::EndReadLease(EndReadLease { lease: lease(8) }));
    let what = PendingChange::DeleteCluster { cluster: cluster(1) };
    let outcome = admin(&mut world, "ann", Command::RequestChange(RequestChange { what }));
    let Outcome::ChangeRequested { change_id } = outcome else { panic!("{outcome:?}") };
    approve_and_perform(&mut world, change_id);
    assert_eq!(runs(&world, task), [(Pending, 0)]);
    assert_eq!(world.state.runs_of_cluster(cluster(1)).count(), 0);
    assert!(world.state.drills(&cluster(1)).0.is_empty());
    assert!(world.state.agent_schedules(&cluster(1)).is_none());
    assert!(round_trip(&world.state) == world.state);
}

#[test]
fn snapshot_restore_keeps_history_and_drops_tasks() {
    let old = state();
    let (mut world, finish) = crate::recovery::restore::ready(&old, &[1, 2, 3]);
    world.ok(Command::RaiseLevel(RaiseLevel { to: MANAGEMENT_LEVEL }));
    world.ok(finish);
    let new = world.state;
    assert_eq!(new.tasks().count(), 0);
    assert_eq!(new.drills(&cluster(1)), old.drills(&cluster(1)));
    let row = old.cluster(&cluster(1)).unwrap();
    assert_eq!(new.backup_coverage(row), old.backup_coverage(row));
    assert!(new.newest_backup(&cluster(1)).unwrap().is_requested);
    assert!(round_trip(&new) == new);
}

#[test]
fn invariant_m1_requested_backups_never_displace_own_backups() {
    let mut world = world();
    activate_policies(
        &mut world,
        everywhere(&[(RetentionRule::Last, 2), (RetentionRule::Within, 1)]),
    );
    for is_requested in [false, true, false, true, true, true, true] {
        world.now_ms += 10_000;
        let own = CommitDraft::unchanged(&world, 1);
        world.ok(if is_requested { requested(&world, &[]) } else { own }.command());
    }
    prune(&mut world);
    assert_eq!(numbers(&world), [2, 4, 7, 8]);
}
