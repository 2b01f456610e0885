//! Backup tasks in simulated fleets: the admin creates them, agents run them, and every applied
//! state is checked.
//!
//! Simulated agents send no heartbeats. They read the newest task IDs from [`SimTasks`], which also
//! lists ended runs, as an outdated heartbeat response would.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use coordinator_core::limits::TASK_TTL_MS;
use coordinator_core::{BackupRow, State, TaskRunState};
use proto::fleet_client::FleetClient;
use proto::v1::tasks_client::TasksClient;
use proto::{ApiError, v1};
use proto_types::{ClusterId, Sequence};

use super::checks::oracle::Oracle;

/// Number of tasks that an agent sees. Older runs are left to expire.
const DELIVERED_MAX: usize = 2;

#[derive(Default)]
struct SimTasksState {
    created: Vec<u64>,
    is_stopped: bool,
    /// The tasks and clusters whose backup was acknowledged to an agent.
    acknowledged: BTreeSet<(u64, String)>,
}

/// The tasks that were acknowledged to the admin. Clones share their state.
#[derive(Clone, Default)]
pub struct SimTasks(Arc<Mutex<SimTasksState>>);

impl SimTasks {
    fn lock(&self) -> MutexGuard<'_, SimTasksState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops the creation of tasks, so that all runs can end.
    pub fn stop(&self) {
        self.lock().is_stopped = true;
    }

    /// Requests a backup of all clusters, and returns the task's ID unless tasks are stopped.
    pub async fn create(&self, client: &FleetClient) -> Result<Option<u64>, ApiError> {
        if self.lock().is_stopped {
            return Ok(None);
        }
        let request = v1::CreateTaskRequest {
            write_id: Some(client.next_write_id()),
            kind: v1::TaskKind::Backup.into(),
            ttl_ms: *TASK_TTL_MS.start(),
            ..Default::default()
        };
        let response = client.call("creating a task", |channel| {
            let request = request.clone();
            async move { TasksClient::new(channel).create_task(request).await }
        });
        let id = response.await?.id;
        self.lock().created.push(id);
        Ok(Some(id))
    }

    /// Records that a complete backup for these tasks was acknowledged.
    pub fn record_backup(&self, cluster: &str, tasks: &[u64]) {
        self.lock().acknowledged.extend(tasks.iter().map(|id| (*id, cluster.to_owned())));
    }

    /// Returns the number of runs whose backup was acknowledged.
    pub fn acknowledged_runs(&self) -> u64 {
        self.lock().acknowledged.len() as u64
    }
}

/// Starts the agent's runs that are not in `ended`, and returns those that are running.
pub async fn start_runs(
    oracle: &Oracle,
    client: &FleetClient,
    (cluster, epoch): (&str, u64),
    ended: &mut BTreeSet<u64>,
) -> Vec<u64> {
    let created = oracle.tasks.lock().created.clone();
    let mut running = Vec::new();
    for id in created.into_iter().rev().take(DELIVERED_MAX) {
        if ended.contains(&id) {
            continue;
        }
        let is_done = oracle.tasks.lock().acknowledged.contains(&(id, cluster.to_owned()));
        let write_id = Some(client.next_write_id());
        let request = v1::UpdateTaskRequest { write_id, epoch, id, error: String::new() };
        let response = client.call("starting a task", |channel| {
            let request = request.clone();
            async move { TasksClient::new(channel).update_task(request).await }
        });
        match response.await.map(|response| response.running) {
            Ok(true) if is_done => oracle.fail(format!("{cluster} ran task {id} twice")),
            Ok(true) => running.push(id),
            Ok(false) => drop(ended.insert(id)),
            Err(_) => break,
        }
    }
    running
}

/// Checks that an ended run never changes, and that a run succeeds only with a complete backup that
/// was committed after its task was created. `backups` are all backups that were ever committed.
pub fn check_runs(
    backups: &BTreeMap<(ClusterId, Sequence), BackupRow>,
    before: &State,
    after: &State,
) -> Option<String> {
    for (id, _) in before.tasks() {
        let mut ended = before.runs_of_task(id).filter(|(_, run)| !run.state.is_open());
        if let Some(run) = ended.find(|run| !after.runs_of_task(id).any(|now| now == *run)) {
            return Some(format!("an ended run of task {id} changed: {run:?}"));
        }
    }
    after.tasks().find_map(|(id, _)| {
        let mut runs = after.runs_of_task(id).filter(|run| run.1.state == TaskRunState::Succeeded);
        let run = runs.find(|(cluster, run)| {
            let backup = run.sequence.and_then(|sequence| backups.get(&(*cluster, sequence)));
            !backup.is_some_and(|it| it.is_requested && it.is_complete() && it.index > id)
        })?;
        Some(format!("a run of task {id} succeeded without its backup: {run:?}"))
    })
}

/// Describes a task that has not ended, if there is one.
pub fn open_task(state: &State) -> Option<String> {
    let is_open = |id| state.runs_of_task(id).any(|(_, run)| run.state.is_open());
    state.tasks().find(|(id, _)| is_open(*id)).map(|(id, _)| format!("task {id} has not ended"))
}
