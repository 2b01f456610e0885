//! Creates tasks and changes the state of their runs.
//!
//! A run succeeds only in the log entry that commits its backup or records its drill, so its work
//! takes effect once, whatever fails in between.

use std::sync::Arc;

use proto_types::{ClusterId, Code, LogIndex, LogTime, Sequence, count};

use crate::command::{CreateTask, TaskRef, UpdateTask};
use crate::handlers::context::ApplyContext;
use crate::limits::{
    OPEN_RUNS_PER_CLUSTER_MAX, REASON_BYTES_MAX, TASK_CLUSTERS_NAMED_MAX, TASK_RUNS_MAX,
    TASK_TTL_MS, TASKS_MAX,
};
use crate::model::{
    Actor, AuditSender, Cluster, Field, Limit, Outcome, PrincipalId, Refusal, Task, TaskKind,
    TaskRun, TaskRunState, check_limit,
};
use crate::state::State;
use crate::state::preconditions::{require_cluster, require_epoch, require_unfrozen};

pub(crate) fn create(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    sender: Option<&AuditSender>,
    command: &CreateTask,
) -> Result<Outcome, Refusal> {
    let clusters = select(state, command)?;
    let run = |cluster: &&Cluster| {
        let open = state.runs_of_cluster(cluster.id).filter(|(_, _, run)| run.state.is_open());
        let (state, error) = match open.count() {
            _ if cluster.has_outdated_agent() => (TaskRunState::Unsupported, ""),
            OPEN_RUNS_PER_CLUSTER_MAX.. => (TaskRunState::Failed, Code::Busy.as_str()),
            _ => (TaskRunState::Pending, ""),
        };
        let run = TaskRun { state, updated: context.now, sequence: None, error: error.to_owned() };
        ((cluster.id, context.log.index), run)
    };
    let runs: Vec<_> = clusters.iter().map(run).collect();
    let outdated = make_room(state, runs.len())?;

    let (id, kind) = (context.log.index, command.kind.as_str());
    let target = match clusters.as_slice() {
        [one] => one.name.clone(),
        all => count(all.len() as u64, "cluster"),
    };
    context.audit_note = format!("task {id}: {kind} of {target}");
    let task = Task {
        kind: command.kind,
        sequence: command.sequence,
        created_by: match sender.map(|sender| &sender.actor) {
            Some(Actor::User { name, .. }) => name.clone(),
            _ => String::new(),
        },
        created: context.now,
        ttl_ms: command.ttl_ms,
        clusters: clusters.iter().map(|cluster| cluster.id).collect(),
    };
    for old in outdated {
        for cluster in state.tasks.tasks.remove(&old).iter().flat_map(|task| &task.clusters) {
            state.tasks.runs.remove(&(*cluster, old));
        }
    }
    state.tasks.tasks.insert(id, Arc::new(task));
    state.tasks.runs.extend(runs);
    Ok(Outcome::TaskCreated { task: id })
}

/// Validates the command and returns its clusters, ordered by ID.
fn select<'a>(state: &'a State, command: &CreateTask) -> Result<Vec<&'a Cluster>, Refusal> {
    let is_single_drill = command.kind == TaskKind::Drill && command.clusters.len() == 1;
    if !TASK_TTL_MS.contains(&command.ttl_ms)
        || command.clusters.len() > TASK_CLUSTERS_NAMED_MAX
        || (command.sequence.is_some() && !is_single_drill)
    {
        return Err(Refusal::InvalidField { field: Field::Task });
    }
    for cluster in &command.clusters {
        require_cluster(state, cluster)?;
        if let Some(sequence) = command.sequence.filter(|it| state.backup(cluster, *it).is_none()) {
            return Err(Refusal::BackupUnknown { cluster: *cluster, sequence });
        }
    }
    let is_selected = |cluster: &&Cluster| {
        let agent = state.principal(&PrincipalId::Agent(cluster.id));
        let is_candidate = match command.clusters.as_slice() {
            [] => !agent.is_some_and(|agent| agent.is_revoked()),
            named => named.contains(&cluster.id),
        };
        is_candidate && command.selector.iter().all(|(key, it)| it.matches(cluster.labels.get(key)))
    };
    let clusters: Vec<&Cluster> = state.clusters().filter(is_selected).collect();
    if clusters.is_empty() { Err(Refusal::NoClusterSelected) } else { Ok(clusters) }
}

/// Returns the oldest ended tasks that must be dropped for a new task with `added` runs.
fn make_room(state: &State, added: usize) -> Result<Vec<LogIndex>, Refusal> {
    let (mut tasks, mut runs) = (state.tasks.tasks.len() + 1, state.tasks.runs.len() + added);
    let mut dropped = Vec::new();
    for (id, _) in state.tasks() {
        if tasks <= TASKS_MAX && runs <= TASK_RUNS_MAX {
            break;
        }
        if !state.runs_of_task(id).any(|(_, run)| run.state.is_open()) {
            (tasks, runs) = (tasks - 1, runs - state.runs_of_task(id).count());
            dropped.push(id);
        }
    }
    check_limit(Limit::Tasks, tasks, TASKS_MAX)?;
    check_limit(Limit::TaskRuns, runs, TASK_RUNS_MAX)?;
    Ok(dropped)
}

/// Cancels the runs that have not started.
pub(crate) fn cancel(
    state: &mut State,
    context: &ApplyContext<'_>,
    command: TaskRef,
) -> Result<Outcome, Refusal> {
    let is_pending = |_: &Task, run: &TaskRun| run.state == TaskRunState::Pending;
    end_runs(state, context.now, command.task, TaskRunState::Canceled, is_pending)
}

/// Ends the runs whose time has passed.
pub(crate) fn expire(
    state: &mut State,
    context: &ApplyContext<'_>,
    command: TaskRef,
) -> Result<Outcome, Refusal> {
    require_unfrozen(state)?;
    let is_expired = |task: &Task, run: &TaskRun| run.is_expired(task, context.now);
    end_runs(state, context.now, command.task, TaskRunState::Expired, is_expired)
}

fn end_runs(
    state: &mut State,
    now: LogTime,
    id: LogIndex,
    end: TaskRunState,
    is_chosen: impl Fn(&Task, &TaskRun) -> bool,
) -> Result<Outcome, Refusal> {
    let task = state.task(id).ok_or(Refusal::TaskUnknown { task: id })?;
    let chosen = state.runs_of_task(id).filter(|(_, run)| is_chosen(task, run));
    let chosen: Vec<ClusterId> = chosen.map(|(cluster, _)| cluster).collect();
    for cluster in &chosen {
        let run = &mut state.tasks.runs[&(*cluster, id)];
        (run.state, run.updated) = (end, now);
    }
    Ok(Outcome::TaskRunsEnded { ended: chosen.len() as u64 })
}

/// Starts, renews or fails an agent's run.
pub(crate) fn update(
    state: &mut State,
    context: &ApplyContext<'_>,
    command: &UpdateTask,
) -> Result<Outcome, Refusal> {
    require_epoch(state, &command.cluster, command.epoch)?;
    if !is_error_text(&command.error) {
        return Err(Refusal::InvalidField { field: Field::Task });
    }
    let run = state.tasks.runs.get_mut(&(command.cluster, command.task));
    let Some(run) = run.filter(|run| run.state.is_open()) else {
        return Ok(Outcome::TaskUpdated { is_running: false });
    };
    let is_running = command.error.is_empty();
    run.state = if is_running { TaskRunState::Running } else { TaskRunState::Failed };
    (run.updated, run.error) = (context.now, command.error.clone());
    Ok(Outcome::TaskUpdated { is_running })
}

/// Returns whether an error that an agent or user reports is short and safe to display.
pub(crate) fn is_error_text(error: &str) -> bool {
    error.len() <= REASON_BYTES_MAX && !error.contains(char::is_control)
}

/// Links a running run to the backup that it committed or drilled, and returns the run.
pub(crate) fn link_backup(
    state: &mut State,
    (cluster, task): (ClusterId, LogIndex),
    kind: TaskKind,
    (sequence, now): (Sequence, LogTime),
) -> Option<&mut TaskRun> {
    state.task(task).filter(|task| task.kind == kind)?;
    let run = state.tasks.runs.get_mut(&(cluster, task));
    let run = run.filter(|run| run.state == TaskRunState::Running)?;
    (run.sequence, run.updated) = (Some(sequence), now);
    Some(run)
}

/// Removes the runs of a deleted cluster.
pub(crate) fn forget(state: &mut State, cluster: ClusterId) {
    let tasks: Vec<LogIndex> = state.runs_of_cluster(cluster).map(|(id, _, _)| id).collect();
    for task in tasks {
        state.tasks.runs.remove(&(cluster, task));
    }
}
