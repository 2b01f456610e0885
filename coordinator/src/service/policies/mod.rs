//! The `Policies` gRPC service: retention policies, cluster labels and retention previews.

pub(crate) mod initial_policies;
pub(crate) mod protection;
mod verdicts;

use std::sync::Arc;

use coordinator_core::limits::LABEL_BYTES_MAX;
use coordinator_core::{Command, Labels, Outcome, SetLabels, SetPolicies};
use futures::FutureExt;
use proto::identity::Role;
use proto::v1::policies_server::Policies;
use proto::{ApiError, v1};
use proto_types::{Code, LogIndex};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Request;

use super::ServiceContext;
use super::request::adapter::grpc_service;
use super::request::{cluster_limit, convert, selection};
use crate::auth::sso_allowlist::AdminAction;
use crate::auth::{Caller, automation};
use crate::state::applied::AppliedStateView;

use crate::streams::ReceiverStreamOf;
use coordinator_policy::PolicyFile;
use verdicts::ProposedRetentionChange;

/// Maximum number of messages buffered between retention evaluation and the network.
const MESSAGES_IN_FLIGHT: usize = 64;

pub(crate) struct PoliciesService(pub(crate) ServiceContext);

/// Parses a policy file and runs its tests against the current state.
fn parse_and_test(
    file: Option<&v1::PolicyFile>,
    view: &AppliedStateView,
) -> Result<PolicyFile, ApiError> {
    let file = file.ok_or_else(|| convert::invalid("file: a policy file is required"))?;
    let file = PolicyFile::parse(&file.name, &file.text)?;
    file.test(&view.state)?;
    Ok(file)
}

fn change_message(
    id: Option<LogIndex>,
    due: Option<proto_types::LogTime>,
    withdrawn: Option<LogIndex>,
) -> v1::RetentionChange {
    v1::RetentionChange {
        act: id.map_or(0, LogIndex::get),
        due_ms: due.map_or(0, proto_types::LogTime::as_millis),
        withdrawn_act: withdrawn.map_or(0, LogIndex::get),
    }
}

impl ServiceContext {
    async fn change_retention(
        &self,
        write_id: Option<&v1::WriteId>,
        command: Command,
    ) -> Result<(v1::RetentionChange, AppliedStateView), ApiError> {
        let outcome = self.write(write_id, command).await?;
        let Outcome::RetentionSet { change_id, withdrawn } = outcome else {
            return Err(super::unexpected(&outcome));
        };
        let view = self.view(false).await?;
        let now = self.raft.log_time_now().await;
        let row = view.state.pending_changes().find(|(number, _)| Some(*number) == change_id);
        let due = row.and_then(|(_, row)| view.state.due(row, now));
        Ok((change_message(change_id, due, withdrawn), view))
    }

    async fn label_cluster(
        &self,
        caller: &Caller,
        message: v1::LabelClusterRequest,
    ) -> Result<v1::LabelClusterResponse, ApiError> {
        let state = self.view(false).await?.state;
        let before = selection::cluster(&state, &message.cluster_name)?;
        let cluster = before.id;
        let not_there = message.remove.iter().filter(|key| !before.labels.contains_key(*key));
        let not_there = not_there.cloned().collect();
        let (set, remove) =
            (message.set.into_iter().collect(), message.remove.into_iter().collect());
        let mut command = SetLabels { cluster, set, remove, checked: Labels::new() };
        if command.set.is_empty() && command.remove.is_empty() {
            return Err(convert::invalid("set, remove: specify at least one label"));
        }
        if let Some(key) = command.remove.iter().find(|key| command.set.contains_key(*key)) {
            return Err(convert::invalid(format!("the label {key:?} is both set and removed")));
        }
        let texts = command.set.iter().flat_map(<[&String; 2]>::from).chain(&command.remove);
        if texts.map(|text| text.len() + 2).sum::<usize>() > 2 * LABEL_BYTES_MAX {
            return Err(convert::invalid(format!(
                "the labels exceed the limit of {LABEL_BYTES_MAX} bytes"
            )));
        }
        let labels = command.applied_to(&before.labels);
        // Only a retry needs a record.
        if labels == before.labels && message.write_id.is_none() {
            let (change, labels) = (Some(Default::default()), labels.into_iter().collect());
            return Ok(v1::LabelClusterResponse { change, labels, not_there });
        }
        if caller.is_automation() {
            let user = cluster_limit::current_user().unwrap_or_default();
            automation::check_labels(&state, self.config.sso.as_ref(), &user, before, &labels)?;
            command.checked.clone_from(&before.labels);
        }
        let command = Command::SetLabels(Box::new(command));
        let (change, view) = self.change_retention(message.write_id.as_ref(), command).await?;
        let waiting = view
            .state
            .pending_labels(&cluster)
            .filter(|_| change.act != 0)
            .map(|(_, labels)| labels);
        let labels = waiting.or(view.state.cluster(&cluster).map(|cluster| &cluster.labels));
        let labels = labels.into_iter().flatten().map(|(k, v)| (k.clone(), v.clone())).collect();
        Ok(v1::LabelClusterResponse { change: Some(change), labels, not_there })
    }

    async fn evaluate_retention(
        &self,
        message: v1::JudgePointsRequest,
    ) -> Result<ReceiverStreamOf<v1::JudgePointsResponse>, ApiError> {
        use v1::judge_points_request::Change as Asked;
        let view = self.view(message.stale).await?;
        let change = match &message.change {
            None => ProposedRetentionChange::None,
            Some(Asked::File(file)) => ProposedRetentionChange::Policies(
                parse_and_test(Some(file), &view)?.policies.into(),
            ),
            Some(Asked::Act(id)) => {
                ProposedRetentionChange::of_change(&view.state, LogIndex::new(*id))?
            }
        };
        let mut clusters: Vec<_> = match message.cluster_name.as_str() {
            "" => view.state.clusters().collect(),
            name => vec![selection::cluster(&view.state, name)?],
        };
        clusters.retain(|cluster| change.affects(cluster));
        clusters.sort_by_key(|cluster| &cluster.name);
        let clusters: Vec<_> = clusters.into_iter().map(|cluster| cluster.id).collect();
        let head = v1::JudgePointsResponse {
            read: Some(self.read_info(&view, message.stale)),
            frozen: view.state.time_is_frozen(),
            ..Default::default()
        };
        let (now, env) = (self.raft.log_time_now().await, self.env.clone());
        let (shared, user) = (self.clone(), cluster_limit::current_user());
        let (sender, receiver) = tokio::sync::mpsc::channel(MESSAGES_IN_FLIGHT);
        let send = async move {
            sender.send(Ok(head)).await.ok()?;
            for cluster in clusters {
                // The cluster's labels can change while the stream is open.
                if cluster_limit::hides(&shared.raft.local().state, user.as_deref(), &cluster) {
                    continue;
                }
                let (state, change) = (view.state.clone(), change.clone());
                let evaluate = move || change.evaluate(&state, &cluster, now, message.points);
                let Ok(answers) = env.blocking("judge-points", evaluate).await else {
                    let error = ApiError::new(
                        Code::Internal,
                        "cannot evaluate the retention policy: the task that evaluates it stopped \
                         unexpectedly",
                    );
                    return sender.send(Err(error.into())).await.ok();
                };
                for answer in answers {
                    sender.send(Ok(answer)).await.ok()?;
                }
            }
            Some(())
        };
        self.env.spawn.task("judge-points", send.map(drop).boxed());
        Ok(ReceiverStream::new(receiver))
    }
}

grpc_service!(Policies for PoliciesService {
    type JudgePointsStream = ReceiverStreamOf<v1::JudgePointsResponse>;

    fn get_policies(v1::GetPoliciesRequest) -> v1::GetPoliciesResponse as "GetPolicies", Filtered;
    fn check_policies(v1::CheckPoliciesRequest) -> v1::CheckPoliciesResponse as "CheckPolicies";
    fn apply_policies(v1::ApplyPoliciesRequest) -> v1::RetentionChange as "ApplyPolicies";
    fn label_cluster(v1::LabelClusterRequest) -> v1::LabelClusterResponse as "LabelCluster";
    fn judge_points(v1::JudgePointsRequest)
        -> ReceiverStreamOf<v1::JudgePointsResponse> as "JudgePoints", Filtered;
});

impl PoliciesService {
    async fn get_policies(
        &self,
        request: Request<v1::GetPoliciesRequest>,
    ) -> Result<v1::GetPoliciesResponse, ApiError> {
        self.0.caller(&request)?.require_user("view the policies", Role::Viewer)?;
        let stale = request.get_ref().stale;
        let view = self.0.view(stale).await?;
        let state = &view.state;
        if initial_policies::needs_initial_policies(&self.0.config, state) {
            let reason = "the fleet's initial policy file has not taken effect yet; if this persists, \
                    check the leader's log";
            return Err(ApiError::new(Code::Unavailable, reason));
        }
        let (in_force, waiting) = (state.active_policies(), state.pending_policies());
        Ok(v1::GetPoliciesResponse {
            read: Some(self.0.read_info(&view, stale)),
            in_force: state.policies().map(|policies| verdicts::policy_set(state, policies)),
            applied_by: in_force.map(|in_force| in_force.by.clone()).unwrap_or_default(),
            since_ms: in_force.map_or(0, |in_force| in_force.since.as_millis()),
            waiting: waiting.map(|(_, policies)| verdicts::policy_set(state, policies)),
            act: waiting.map_or(0, |(id, _)| id.get()),
            frozen: state.time_is_frozen(),
            restored: state.restored_at().is_some(),
        })
    }

    async fn check_policies(
        &self,
        request: Request<v1::CheckPoliciesRequest>,
    ) -> Result<v1::CheckPoliciesResponse, ApiError> {
        self.0.caller(&request)?.require_user("check a policy file", Role::Viewer)?;
        let view = self.0.view(false).await?;
        let file = parse_and_test(request.get_ref().file.as_ref(), &view)?;
        Ok(v1::CheckPoliciesResponse {
            policies: Some(verdicts::policy_set(&view.state, &file.policies)),
            tests: u32::try_from(file.tests()).unwrap_or(u32::MAX),
        })
    }

    async fn apply_policies(
        &self,
        request: Request<v1::ApplyPoliciesRequest>,
    ) -> Result<v1::RetentionChange, ApiError> {
        self.0.caller(&request)?.admin("apply policies", AdminAction::ApplyPolicies)?;
        let message = request.get_ref();
        let file = parse_and_test(message.file.as_ref(), &self.0.view(false).await?)?;
        let command = Command::SetPolicies(SetPolicies { policies: Arc::new(file.policies) });
        Ok(self.0.change_retention(message.write_id.as_ref(), command).await?.0)
    }

    async fn label_cluster(
        &self,
        request: Request<v1::LabelClusterRequest>,
    ) -> Result<v1::LabelClusterResponse, ApiError> {
        let caller = self.0.caller(&request)?;
        caller.admin("change a cluster's labels", AdminAction::LabelCluster)?;
        self.0.label_cluster(&caller, request.into_inner()).await
    }

    async fn judge_points(
        &self,
        request: Request<v1::JudgePointsRequest>,
    ) -> Result<ReceiverStreamOf<v1::JudgePointsResponse>, ApiError> {
        self.0.caller(&request)?.require_user("view which backups are retained", Role::Viewer)?;
        self.0.evaluate_retention(request.into_inner()).await
    }
}
