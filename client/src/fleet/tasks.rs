//! Creates, follows, lists and cancels tasks, which ask agents for a backup or a drill.

use std::collections::BTreeSet;
use std::time::Duration;

use backup::text::escape::plain;
use proto::v1::tasks_client::TasksClient;
use proto::v1::{self, TaskRunState};
use proto_types::{BackupId, Code, LogTime, Sequence};
use serde::Serialize;

use crate::datetime::rfc3339;
use crate::fleet::verdict::kind;
use crate::name_list::first_names;
use crate::selector::Selector;
use crate::{Client, Error, ProgressUnit, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Number of polls for which an agent may take to report that a source has its content back.
const REFILL_POLLS: u32 = 10;

/// The work and the clusters of a new task.
#[derive(Debug)]
pub struct TaskRequest {
    pub kind: v1::TaskKind,
    /// Cluster names. If empty, the selector chooses among all clusters.
    pub clusters: Vec<String>,
    pub selector: Selector,
    /// How long an agent may be offline before its run expires. The default is five minutes.
    pub ttl_ms: Option<u64>,
    /// The backup that a drill of one cluster checks. The default is the newest.
    pub sequence: Option<Sequence>,
}

/// A task and the progress of its runs.
#[derive(Debug, Serialize)]
pub struct TaskView {
    pub task: u64,
    /// `backup` or `drill`.
    pub kind: &'static str,
    /// `None` if a policy required the task.
    pub created_by: Option<String>,
    pub created: String,
    /// `running` until every run has ended, then `succeeded` or `failed`.
    pub state: &'static str,
    pub clusters: u64,
    pub succeeded: u64,
    pub failed: u64,
    /// Empty in a list of tasks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub runs: Vec<TaskRunView>,
}

/// The part of a task that one cluster's agent runs.
#[derive(Debug, Serialize)]
pub struct TaskRunView {
    pub cluster: String,
    /// `pending`, `running`, `succeeded`, `failed`, `expired`, `canceled` or `unsupported`.
    pub state: &'static str,
    pub updated: String,
    /// The backup that was committed or drilled.
    pub point: Option<String>,
    /// An error code, and the sources that it concerns.
    pub error: Option<String>,
    pub agent_offline: bool,
}

impl From<v1::TaskRun> for TaskRunView {
    fn from(run: v1::TaskRun) -> Self {
        let cluster = plain(&run.cluster);
        Self {
            state: match run.state() {
                TaskRunState::Unspecified => "unknown",
                TaskRunState::Pending => "pending",
                TaskRunState::Running => "running",
                TaskRunState::Succeeded => "succeeded",
                TaskRunState::Failed => "failed",
                TaskRunState::Expired => "expired",
                TaskRunState::Canceled => "canceled",
                TaskRunState::Unsupported => "unsupported",
            },
            updated: rfc3339(LogTime::from_millis(run.updated_ms)),
            point: (run.sequence > 0).then(|| BackupId::new(&cluster, run.sequence).to_string()),
            error: (!run.error.is_empty()).then(|| plain(&run.error)),
            agent_offline: run.agent_offline,
            cluster,
        }
    }
}

impl From<v1::Task> for TaskView {
    fn from(task: v1::Task) -> Self {
        Self {
            task: task.id,
            kind: match task.kind() {
                v1::TaskKind::Unspecified => "unknown",
                v1::TaskKind::Backup => "backup",
                v1::TaskKind::Drill => "drill",
            },
            created_by: (!task.created_by.is_empty()).then(|| plain(&task.created_by)),
            created: rfc3339(LogTime::from_millis(task.created_ms)),
            state: match (task.ended, task.failed) {
                (false, _) => "running",
                (true, 0) => "succeeded",
                (true, _) => "failed",
            },
            clusters: task.clusters,
            succeeded: task.succeeded,
            failed: task.failed,
            runs: task.runs.into_iter().map(TaskRunView::from).collect(),
        }
    }
}

impl TaskView {
    /// Fails with `PARTIAL`, and names the clusters, unless every run has succeeded.
    pub fn require_success(&self) -> Result<()> {
        let failed = self.runs.iter().filter(|run| run.state != "succeeded");
        let failed: Vec<String> = failed.map(|run| run.cluster.clone()).collect();
        if failed.is_empty() {
            return Ok(());
        }
        let message = format!("the {} did not succeed for {}", self.kind, first_names(&failed));
        Err(Error::new(Code::Partial, message).with_remedy(format!(
            "run `strongroom task show {}` for each cluster's result, and `strongroom finding \
             list` or read the agent's log for the cause",
            self.task
        )))
    }
}

impl Client {
    /// Creates a task and returns without waiting for it.
    #[proto::boxed]
    pub async fn create_task(&self, request: &TaskRequest) -> Result<TaskView> {
        let request = v1::CreateTaskRequest {
            write_id: Some(self.next_write_id()),
            kind: request.kind.into(),
            clusters: request.clusters.clone(),
            selector: request.selector.terms().to_vec(),
            ttl_ms: request.ttl_ms.unwrap_or(0),
            sequence: request.sequence.unwrap_or_default().get(),
        };
        let created = rpc!(self, "creating the task", TasksClient::create_task, request).await;
        created.map(TaskView::from)
    }

    /// Returns a task with its runs.
    #[proto::boxed]
    pub async fn task(&self, id: u64) -> Result<TaskView> {
        let task = rpc!(self, "reading the task", TasksClient::get_task, v1::GetTaskRequest { id });
        task.await.map(TaskView::from)
    }

    /// Reports a task's progress until every run has ended, and returns the result.
    #[proto::boxed]
    pub async fn wait_for_task(&self, mut task: TaskView) -> Result<TaskView> {
        let bar = self.session.observer().start_progress(ProgressUnit::Items);
        let mut has_noted_offline = false;
        while task.state == "running" {
            bar.update("clusters", task.succeeded + task.failed, task.clusters);
            let offline = task.runs.iter().filter(|run| run.agent_offline);
            let offline: Vec<String> = offline.map(|run| run.cluster.clone()).collect();
            if !offline.is_empty() && !std::mem::replace(&mut has_noted_offline, true) {
                bar.note(&format!(
                    "waiting for offline agents until their runs expire: {}",
                    first_names(&offline)
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            let id = task.task;
            task = self.task(id).await.map_err(|error| {
                bar.finish();
                error.and_remedy(&format!(
                    "the task continues; check it with `strongroom task show {id}`"
                ))
            })?;
        }
        bar.finish();
        Ok(task)
    }

    /// Fails with `PARTIAL` if a cluster of a backup task that has just ended has an emptied source.
    /// Its backup is complete, but does not restore the lost data.
    #[proto::boxed]
    pub async fn require_no_emptied_source(&self, task: &TaskView) -> Result<()> {
        let names: BTreeSet<&str> = task.runs.iter().map(|run| &*run.cluster).collect();
        let mut emptied = Vec::new();
        // An agent raises and clears the finding only after the commit that ends its run.
        for _ in 0..REFILL_POLLS {
            tokio::time::sleep(POLL_INTERVAL).await;
            let status = self.full_status(false).await.map_err(|error| {
                error.and_remedy("the backup was committed; check it with `strongroom status`")
            })?;
            let reasons = status.clusters.into_iter().filter_map(|row| {
                let name = row.cluster.map(|it| it.name).filter(|name| names.contains(&**name))?;
                let mut reasons = row.verdict?.reasons.into_iter();
                let kinds = [kind::SOURCE_EMPTIED, kind::BACKUP_EMPTY];
                let reason = reasons.find(|reason| kinds.contains(&&*reason.kind))?;
                Some(plain(&format!("{name} ({})", reason.message)))
            });
            emptied = reasons.collect();
            if emptied.is_empty() {
                return Ok(());
            }
        }
        let message =
            format!("the backup was committed, but lacks data: {}", first_names(&emptied));
        Err(Error::new(Code::Partial, message)
            .with_remedy("run `strongroom status` for the last backup that has the data"))
    }

    /// Returns the recent tasks of one cluster or of all, newest first.
    #[proto::boxed]
    pub async fn list_tasks(&self, cluster: Option<&str>) -> Result<Vec<TaskView>> {
        let request = v1::ListTasksRequest { cluster: cluster.unwrap_or_default().to_owned() };
        let listed = rpc!(self, "listing tasks", TasksClient::list_tasks, request).await;
        Ok(listed?.tasks.into_iter().map(TaskView::from).collect())
    }

    /// Cancels the runs of a task that have not started.
    #[proto::boxed]
    pub async fn cancel_task(&self, id: u64) -> Result<TaskView> {
        let request = v1::CancelTaskRequest { write_id: Some(self.next_write_id()), id };
        let canceled = rpc!(self, "canceling the task", TasksClient::cancel_task, request).await;
        canceled.map(TaskView::from)
    }
}
