//! The `Tasks` gRPC service: requests for backups and drills, and their results.

use coordinator_core::limits::{SELECTOR_BYTES_MAX, TASK_TTL_MS_DEFAULT};
use coordinator_core::{
    Cluster, Command, CreateTask, Outcome, RecordDrill, Refusal, State, Task, TaskKind, TaskRef,
    TaskRun, TaskRunState, UpdateTask,
};
use proto::identity::{Principal, Role};
use proto::v1::tasks_server::Tasks;
use proto::{ApiError, v1};
use proto_types::{Code, DrillResult, Epoch, LogIndex, LogTime, Sequence};
use tonic::Request;

use super::policies::protection;
use super::request::adapter::grpc_service;
use super::request::pagination::{PageSortKey, Paginator};
use super::request::selection::{self, ClusterFilter};
use super::request::{cluster_limit, convert};
use super::{ServiceContext, unexpected};
use crate::errors::refusal_error;

pub(crate) struct TasksService(pub(crate) ServiceContext);

grpc_service!(Tasks for TasksService {
    fn create_task(v1::CreateTaskRequest) -> v1::Task as "CreateTask", Filtered;
    fn get_task(v1::GetTaskRequest) -> v1::Task as "GetTask", Filtered;
    fn list_tasks(v1::ListTasksRequest) -> v1::ListTasksResponse as "ListTasks", Filtered;
    fn cancel_task(v1::CancelTaskRequest) -> v1::Task as "CancelTask", Filtered;
    fn update_task(v1::UpdateTaskRequest) -> v1::UpdateTaskResponse as "UpdateTask";
    fn record_drill(v1::RecordDrillRequest) -> v1::RecordDrillResponse as "RecordDrill", Filtered;
    fn check_drill_target(v1::CheckDrillTargetRequest)
        -> v1::CheckDrillTargetResponse as "CheckDrillTarget", Filtered;
    fn list_cluster_histories(v1::ListClusterHistoriesRequest)
        -> v1::ListClusterHistoriesResponse as "ListClusterHistories", Filtered;
});

const fn run_state(state: TaskRunState) -> v1::TaskRunState {
    match state {
        TaskRunState::Pending => v1::TaskRunState::Pending,
        TaskRunState::Running => v1::TaskRunState::Running,
        TaskRunState::Succeeded => v1::TaskRunState::Succeeded,
        TaskRunState::Failed => v1::TaskRunState::Failed,
        TaskRunState::Expired => v1::TaskRunState::Expired,
        TaskRunState::Canceled => v1::TaskRunState::Canceled,
        TaskRunState::Unsupported => v1::TaskRunState::Unsupported,
    }
}

pub(super) fn run_message(cluster: &Cluster, run: &TaskRun) -> v1::TaskRun {
    v1::TaskRun {
        cluster: cluster.name.clone(),
        state: run_state(run.state).into(),
        updated_ms: run.updated.as_millis(),
        sequence: run.sequence.unwrap_or_default().get(),
        error: run.error.clone(),
        agent_offline: false,
    }
}

/// Returns whether the caller may see a task. A limited user needs a run within the limit.
fn is_visible(state: &State, task: &Task) -> bool {
    cluster_limit::current(state).is_none()
        || task.clusters.iter().any(|cluster| state.cluster(cluster).is_some())
}

fn visible_task(state: &State, id: LogIndex) -> Result<&Task, ApiError> {
    let task = state.task(id).filter(|task| is_visible(state, task));
    task.ok_or_else(|| refusal_error(&Refusal::TaskUnknown { task: id }))
}

/// Returns a task without its runs. The counts cover the clusters that the caller may see.
fn summary(state: &State, id: LogIndex, task: &Task) -> v1::Task {
    let (mut clusters, mut open, mut succeeded) = (0, 0, 0);
    for (_, run) in state.runs_of_task(id).filter(|(cluster, _)| state.cluster(cluster).is_some()) {
        clusters += 1;
        open += u64::from(run.state.is_open());
        succeeded += u64::from(run.state == TaskRunState::Succeeded);
    }
    v1::Task {
        id: id.get(),
        kind: protection::task_kind(task.kind).into(),
        created_by: task.created_by.clone(),
        created_ms: task.created.as_millis(),
        ttl_ms: task.ttl_ms,
        ended: open == 0,
        clusters,
        succeeded,
        failed: clusters - open - succeeded,
        runs: Vec::new(),
    }
}

fn create_command(state: &State, message: &v1::CreateTaskRequest) -> Result<CreateTask, ApiError> {
    let kind = match message.kind() {
        v1::TaskKind::Backup => TaskKind::Backup,
        v1::TaskKind::Drill => TaskKind::Drill,
        v1::TaskKind::Unspecified => return Err(convert::invalid("kind: missing or unknown")),
    };
    ClusterFilter::new(None, &message.selector)?;
    if message.selector.iter().map(prost::Message::encoded_len).sum::<usize>() > SELECTOR_BYTES_MAX
    {
        return Err(convert::invalid(format!(
            "selector: at most {SELECTOR_BYTES_MAX} bytes are allowed"
        )));
    }
    if message.clusters.len() > coordinator_core::limits::TASK_CLUSTERS_NAMED_MAX {
        return Err(convert::invalid("clusters: too many names; use a selector"));
    }
    let selector = message.selector.iter().map(selection::term);
    // `apply` selects the clusters, so it must evaluate the cluster limit too.
    let limit = cluster_limit::current(state).into_iter().flat_map(|limit| limit.0.clone());
    let clusters = message.clusters.iter().map(|name| Ok(selection::cluster(state, name)?.id));
    Ok(CreateTask {
        kind,
        clusters: clusters.collect::<Result<_, ApiError>>()?,
        selector: selector.chain(limit).collect(),
        ttl_ms: if message.ttl_ms == 0 { TASK_TTL_MS_DEFAULT } else { message.ttl_ms },
        sequence: (message.sequence > 0).then(|| Sequence::new(message.sequence)),
    })
}

impl TasksService {
    /// Returns a task with its runs, from a state that a quorum has confirmed.
    async fn task(&self, id: LogIndex) -> Result<v1::Task, ApiError> {
        let state = &self.0.view(false).await?.state;
        let task = visible_task(state, id)?;
        let runs = state.runs_of_task(id).filter_map(|(cluster, run)| {
            let cluster = state.cluster(&cluster)?;
            let agent_offline = run.state.is_open() && self.0.agent_status(state, cluster).1;
            Some(v1::TaskRun { agent_offline, ..run_message(cluster, run) })
        });
        let mut runs: Vec<v1::TaskRun> = runs.collect();
        runs.sort_unstable_by(|a, b| a.cluster.cmp(&b.cluster));
        Ok(v1::Task { runs, ..summary(state, id, task) })
    }

    async fn create_task(
        &self,
        request: Request<v1::CreateTaskRequest>,
    ) -> Result<v1::Task, ApiError> {
        self.0.caller(&request)?.require_user("request backups and drills", Role::Operator)?;
        let message = request.get_ref();
        let command = create_command(&self.0.view(false).await?.state, message)?;
        match self.0.write(message.write_id.as_ref(), Command::CreateTask(command)).await? {
            Outcome::TaskCreated { task } => self.task(task).await,
            outcome => Err(unexpected(&outcome)),
        }
    }

    async fn get_task(&self, request: Request<v1::GetTaskRequest>) -> Result<v1::Task, ApiError> {
        self.0.caller(&request)?.require_user("view a task", Role::Viewer)?;
        self.task(LogIndex::new(request.get_ref().id)).await
    }

    async fn list_tasks(
        &self,
        request: Request<v1::ListTasksRequest>,
    ) -> Result<v1::ListTasksResponse, ApiError> {
        self.0.caller(&request)?.require_user("list tasks", Role::Viewer)?;
        let (state, named) = (&self.0.view(false).await?.state, &request.get_ref().cluster);
        let cluster = (!named.is_empty()).then(|| selection::cluster(state, named)).transpose()?;
        let tasks = state.tasks().rev().filter(|(_, task)| {
            is_visible(state, task)
                && cluster.is_none_or(|cluster| task.clusters.binary_search(&cluster.id).is_ok())
        });
        Ok(v1::ListTasksResponse {
            tasks: tasks.map(|(id, task)| summary(state, id, task)).collect(),
        })
    }

    async fn cancel_task(
        &self,
        request: Request<v1::CancelTaskRequest>,
    ) -> Result<v1::Task, ApiError> {
        self.0.caller(&request)?.require_user("cancel a task", Role::Operator)?;
        let (message, task) = (request.get_ref(), LogIndex::new(request.get_ref().id));
        let state = self.0.view(false).await?.state;
        visible_task(&state, task)?;
        if state.runs_of_task(task).any(|(cluster, _)| state.cluster(&cluster).is_none()) {
            cluster_limit::require_unlimited(&state, "cancel a task that includes other clusters")?;
        }
        self.0.write(message.write_id.as_ref(), Command::CancelTask(TaskRef { task })).await?;
        self.task(task).await
    }

    async fn update_task(
        &self,
        request: Request<v1::UpdateTaskRequest>,
    ) -> Result<v1::UpdateTaskResponse, ApiError> {
        let cluster = self.0.caller(&request)?.agent()?;
        let v1::UpdateTaskRequest { write_id, epoch, id, error } = request.into_inner();
        let command =
            UpdateTask { cluster, epoch: Epoch::new(epoch), task: LogIndex::new(id), error };
        match self.0.write(write_id.as_ref(), Command::UpdateTask(command)).await? {
            Outcome::TaskUpdated { is_running } => {
                Ok(v1::UpdateTaskResponse { running: is_running })
            }
            outcome => Err(unexpected(&outcome)),
        }
    }

    async fn record_drill(
        &self,
        request: Request<v1::RecordDrillRequest>,
    ) -> Result<v1::RecordDrillResponse, ApiError> {
        let (caller, message) = (self.0.caller(&request)?, request.get_ref());
        let is_agent = matches!(caller.party(), Principal::Agent(_));
        let cluster = if is_agent {
            caller.agent()?
        } else {
            caller.require_user("record a drill", Role::Operator)?;
            selection::cluster(&self.0.view(false).await?.state, &message.cluster)?.id
        };
        let result = message.result.as_ref().ok_or_else(|| convert::invalid("result: missing"))?;
        let result = DrillResult::try_from(result)?;
        // `apply` verifies an agent's signature.
        let leaf = request.peer_certs().filter(|_| !is_agent).and_then(|all| all.first().cloned());
        let certificate = leaf.map(|leaf| leaf.to_vec()).unwrap_or_default();
        let (signed, signature) =
            (result.signing_input(self.0.config.fleet.id, cluster), message.signature.to_vec());
        if !is_agent
            && !proto::messages::drill::is_signed_with_certificate(
                &certificate,
                &signed,
                &signature,
            )
        {
            let text = "the drill result is not signed with the key of your client certificate";
            return Err(ApiError::new(Code::BadSignature, text));
        }
        let task = (message.task > 0).then(|| LogIndex::new(message.task));
        let command = Box::new(RecordDrill { cluster, result, certificate, signature, task });
        self.0.write(message.write_id.as_ref(), Command::RecordDrill(command)).await?;
        Ok(v1::RecordDrillResponse {})
    }

    async fn check_drill_target(
        &self,
        request: Request<v1::CheckDrillTargetRequest>,
    ) -> Result<v1::CheckDrillTargetResponse, ApiError> {
        self.0.caller(&request)?.require_user("check the target of a drill", Role::Operator)?;
        let visible = self.0.view(false).await?.state;
        // The view lacks the clusters that a limit hides. The local state is at least as recent.
        let all = self.0.raft.local().state;
        Ok(protection::drill_target(&all, &visible, &request.get_ref().kube_system_uid))
    }

    async fn list_cluster_histories(
        &self,
        request: Request<v1::ListClusterHistoriesRequest>,
    ) -> Result<v1::ListClusterHistoriesResponse, ApiError> {
        self.0.caller(&request)?.require_user("view the backup history", Role::Viewer)?;
        let message = request.get_ref();
        let view = self.0.view(message.stale).await?;
        let state = &view.state;
        let filter = ClusterFilter::of(state, &message.cluster, &message.selector)?;
        let rows = filter.clusters(state).map(|row| (PageSortKey::default().text(&row.name), row));
        let since = LogTime::from_millis(message.since_ms);
        let (aged, now) = self.0.raft.state_for_ages(state);
        let damaged = state.clusters_with_damage();
        let page = Paginator::of(message)?.paginate(rows, |row| {
            let mut history =
                protection::history(&aged, row, damaged.contains(&row.id), since, now);
            self.0.add_agents(&aged, history.cluster.iter_mut());
            history
        });
        Ok(v1::ListClusterHistoriesResponse {
            read: Some(self.0.read_info(&view, message.stale)),
            clusters: page.rows,
            next_page_token: page.next_token,
            total_size: Some(page.total),
        })
    }
}
