//! Starts, renews and fails the agent's runs of tasks.
//!
//! A heartbeat may list a run that has already ended. Starting a run goes through the log, so the
//! agent never repeats finished work.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::v1::tasks_client::TasksClient;
use proto::{ApiError, v1};
use proto_types::Code;
use tokio::sync::watch;

use crate::assignment::{Assignment, AssignmentState};
use crate::backup_error::BackupError;
use crate::local_api::LocalAgentService;

const RETRY_DELAY: Duration = Duration::from_secs(2);
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(3);
/// Maximum number of tasks that one commit can name.
const RUNNING_MAX: usize = 8;

/// The agent's runs of one kind of task.
pub(super) struct TaskRuns<'a> {
    service: &'a LocalAgentService,
    assignment: watch::Receiver<AssignmentState>,
    kind: v1::TaskKind,
    running: Vec<v1::AssignedTask>,
    /// The assigned tasks that are running or known to have ended.
    handled: BTreeSet<u64>,
}

impl<'a> TaskRuns<'a> {
    pub(super) fn new(
        service: &'a LocalAgentService,
        assignment: &Assignment,
        kind: v1::TaskKind,
    ) -> Self {
        let assignment = assignment.subscribe();
        Self { service, assignment, kind, running: Vec::new(), handled: BTreeSet::new() }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    pub(super) fn first(&self) -> Option<v1::AssignedTask> {
        self.running.first().copied()
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.running.iter().map(|task| task.id).collect()
    }

    fn new_tasks(&mut self) -> Vec<v1::AssignedTask> {
        let mut tasks = self.assignment.borrow_and_update().tasks.clone();
        self.handled.retain(|id| tasks.iter().any(|task| task.id == *id));
        tasks.retain(|task| task.kind() == self.kind && !self.handled.contains(&task.id));
        tasks
    }

    /// Waits until there is a new task, or the assignment has changed in another way.
    pub(super) async fn wait_for_task(&mut self) {
        if self.new_tasks().is_empty() {
            // The sender lives as long as the agent.
            let _ = self.assignment.changed().await;
        }
    }

    /// Starts new runs until `limit` are running. Fails only if a newer agent is active.
    pub(super) async fn start(&mut self, limit: usize) -> Result<(), BackupError> {
        let free = limit.min(RUNNING_MAX).saturating_sub(self.running.len());
        for task in self.new_tasks().into_iter().take(free) {
            match self.update(task.id, "").await {
                Ok(is_running) => {
                    self.handled.insert(task.id);
                    self.running.extend(is_running.then_some(task));
                }
                Err(error) if error.code() == Code::StaleEpoch => return Err(error.into()),
                Err(error) => {
                    tracing::warn!(task = task.id, %error, "cannot start the task; retrying");
                    if error.code() == Code::SessionExpired
                        && let Err(error) = self.service.reopen_session().await
                    {
                        tracing::warn!(%error, "cannot open a new session");
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                    break;
                }
            }
        }
        Ok(())
    }

    /// Awaits `work`, and keeps the runs from expiring meanwhile.
    pub(super) async fn renew_during<T>(&self, work: impl Future<Output = T>) -> T {
        let Some(ttl_ms) = self.running.iter().map(|task| task.ttl_ms).min() else {
            return work.await;
        };
        let renew = async {
            loop {
                tokio::time::sleep(Duration::from_millis(ttl_ms / 3).max(RENEWAL_INTERVAL_MIN))
                    .await;
                for task in &self.running {
                    // The work reports unreachable coordinators.
                    let _ = self.update(task.id, "").await;
                }
            }
        };
        tokio::select! {
            biased;
            done = work => done,
            never = renew => never,
        }
    }

    /// Ends the runs. Those that succeeded were ended by their backup or drill record.
    pub(super) async fn finish(&mut self, error: Option<String>) {
        for task in std::mem::take(&mut self.running) {
            let Some(error) = &error else { continue };
            if self.update(task.id, error).await.is_err() {
                // The coordinators are unreachable. Try again if the run is still open afterward.
                self.handled.remove(&task.id);
            }
        }
    }

    async fn update(&self, id: u64, error: &str) -> Result<bool, ApiError> {
        let client = self.service.client();
        let request = v1::UpdateTaskRequest {
            write_id: Some(client.next_write_id()),
            epoch: self.service.epoch(),
            id,
            error: error.to_owned(),
        };
        let response = client.call("updating a task", |channel| {
            let request = request.clone();
            async move { TasksClient::new(channel).update_task(request).await }
        });
        let response = response.await;
        if response.as_ref().is_err_and(|error| error.code() == Code::SessionExpired) {
            client.new_session();
        }
        Ok(response?.running)
    }
}
