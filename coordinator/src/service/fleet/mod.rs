//! The `Fleet` gRPC service for users: status, clusters, findings, membership, snapshots and
//! scrubbing.

mod bundle_location;
mod checklist;
mod client_addresses;
pub(super) mod lists;
mod snapshot;
mod time;

use std::time::Duration;

use coordinator_core::finding_kinds::RESTORED;
use coordinator_core::{
    AuditSubject, ClearFinding, Command, ConfirmTime, FindingKey, FindingScope, Outcome,
    RegisterCluster, State,
};
use proto::identity::Role;
use proto::v1::fleet_server::Fleet;
use proto::{ApiError, v1};
use proto_types::{ClusterId, NodeId, SigningPublicKey};
use tonic::Request;

use super::request::adapter::grpc_service;
use super::request::{cluster_limit, convert, selection};
use super::{ServiceContext, members};
use crate::auth::access_review;
use crate::raft::core_request;
use crate::streams::ReceiverStreamOf;

/// Maximum age of the bucket listing used for a status response. Some clients poll the status every
/// second.
const BUCKET_LISTING_MAX_AGE: Duration = Duration::from_secs(30);

pub(crate) struct FleetService(pub(crate) ServiceContext);

impl ServiceContext {
    pub(super) async fn status_inputs(&self, state: &State) -> lists::StatusInputs {
        let (aged, now) = self.raft.state_for_ages(state);
        let look = self.bundle_manager.recent_bucket_listing(BUCKET_LISTING_MAX_AGE).await;
        let unfiltered = self.raft.local().state;
        let kinds = unfiltered.critical_fleet_findings().into_iter().map(str::to_owned);
        let now_ms = self.env.clock.elapsed_millis();
        let agents =
            aged.clusters().map(|it| (it.id, self.heartbeats.status(&aged, it, now_ms, now)));
        let agents = agents.collect();
        lists::StatusInputs { look, fleet_findings: kinds.collect(), aged, now, agents }
    }
}

impl FleetService {
    async fn status(
        &self,
        request: v1::GetStatusRequest,
    ) -> Result<v1::GetStatusResponse, ApiError> {
        let v1::GetStatusRequest { stale, brief } = request;
        let view = self.0.view(stale).await?;
        let raft = self.0.raft.status();
        let state = &view.state;
        let (mut clusters, mut findings) = (Vec::new(), Vec::new());
        if !brief {
            let inputs = self.0.status_inputs(state).await;
            let stored = lists::stored_bytes_by_cluster(state);
            clusters
                .extend(state.clusters().map(|row| lists::status(state, row, &stored, &inputs)));
            findings.extend(state.findings().map(|(key, row)| lists::finding(state, key, row)));
        }
        self.0.add_agents(state, clusters.iter_mut().filter_map(|row| row.cluster.as_mut()));
        let nodes = self.0.node_statuses(&view).await;
        let this = nodes.iter().find(|node| node.node_id == self.0.config.node_id.get());
        let offset_ms = this.and_then(|node| node.clock_offset_ms).unwrap_or(0);
        let (fleet, limit) = (state.fleet(), cluster_limit::current(state));
        let absent = state.bundles().filter(|(_, row)| {
            row.has_no_copy() && (limit.is_none() || state.cluster(&row.facts.cluster).is_some())
        });
        let snapshot = |row| {
            let mut snapshot = bundle_location::scheduled_snapshot(row);
            // The cause of a failure can name any cluster.
            if limit.is_some() && !snapshot.problem.is_empty() {
                "the cause is shown only to users without a cluster limit"
                    .clone_into(&mut snapshot.problem);
            }
            snapshot
        };
        Ok(v1::GetStatusResponse {
            read: Some(self.0.read_info(&view, stale)),
            fleet_id: convert::bytes_of(self.0.config.fleet.id.as_bytes()),
            fleet_name: fleet.map(|f| f.name.clone()).unwrap_or_default(),
            recovery_key_fingerprint: fleet
                .map(|f| convert::bytes_of(f.recovery.fingerprint().as_bytes()))
                .unwrap_or_default(),
            leader_id: raft.leader.map_or(0, NodeId::get),
            term: raft.term,
            log_time_ms: state.log_time().as_millis(),
            nodes,
            clusters,
            findings,
            cluster_count: Some(state.clusters().count() as u64),
            finding_count: state.findings().count() as u64,
            change: members::change(&view),
            generation: fleet.map_or(0, |fleet| fleet.generation),
            restoring: state.restore().is_some(),
            absent_bundles: absent.count() as u64,
            last_snapshot: state.last_snapshot().map(snapshot),
            last_good_snapshot: state.last_good_snapshot().map(snapshot),
            level: u32::from(state.level().get()),
            time_frozen_since_ms: state.freeze().map_or(0, |freeze| freeze.since.as_millis()),
            clock_ms: self.0.env.clock.now().as_millis().saturating_sub_signed(offset_ms),
            has_policies: state.policies().is_some_and(|policies| !policies.list.is_empty()),
            cluster_limit: limit.map(ToString::to_string).unwrap_or_default(),
            checklist: self.0.checklist(state),
        })
    }

    async fn register(
        &self,
        message: v1::RegisterClusterRequest,
    ) -> Result<v1::RegisterClusterResponse, ApiError> {
        let signing_key = SigningPublicKey::from_slice(&message.signing_key)
            .map_err(|_| convert::invalid("signing_key: expected 32 bytes"))?;
        let command = Command::RegisterCluster(RegisterCluster {
            cluster: ClusterId::random(&*self.0.env.random),
            name: message.name,
            signing_key,
            labels: message.labels.into_iter().collect(),
            kube_system_uid: Some(message.kube_system_uid).filter(|uid| !uid.is_empty()),
        });
        let outcome = self.0.write(message.write_id.as_ref(), command).await?;
        let Outcome::ClusterRegistered { cluster } = outcome else {
            return Err(super::unexpected(&outcome));
        };
        let view = self.0.raft.local();
        let row = view
            .state
            .cluster(&cluster)
            .ok_or_else(|| super::missing_after_write_error("cluster"))?;
        Ok(v1::RegisterClusterResponse { cluster: Some(convert::cluster(&view.state, row)) })
    }
}

grpc_service!(Fleet for FleetService {
    type SaveSnapshotStream = ReceiverStreamOf<v1::SnapshotPart>;
    type ScrubNodeStream = ReceiverStreamOf<v1::ScrubProgress>;

    fn get_status(v1::GetStatusRequest) -> v1::GetStatusResponse as "GetStatus", Filtered;
    fn register_cluster(v1::RegisterClusterRequest)
        -> v1::RegisterClusterResponse as "RegisterCluster";
    fn list_clusters(v1::ListClustersRequest)
        -> v1::ListClustersResponse as "ListClusters", Filtered;
    fn list_cluster_statuses(v1::ListClusterStatusesRequest)
        -> v1::ListClusterStatusesResponse as "ListClusterStatuses", Filtered;
    fn list_findings(v1::ListFindingsRequest)
        -> v1::ListFindingsResponse as "ListFindings", Filtered;
    fn add_node(v1::AddNodeRequest) -> v1::AddNodeResponse as "AddNode";
    fn promote_node(v1::PromoteNodeRequest) -> v1::PromoteNodeResponse as "PromoteNode";
    fn remove_node(v1::RemoveNodeRequest) -> v1::RemoveNodeResponse as "RemoveNode";
    fn abandon_change(v1::AbandonChangeRequest) -> v1::AbandonChangeResponse as "AbandonChange";
    fn transfer_leader(v1::TransferLeaderRequest) -> v1::TransferLeaderResponse as "TransferLeader";
    fn move_node(v1::MoveNodeRequest) -> v1::MoveNodeResponse as "MoveNode";
    fn create_join_token(v1::CreateJoinTokenRequest)
        -> v1::CreateJoinTokenResponse as "CreateJoinToken";
    fn save_snapshot(v1::SaveSnapshotRequest)
        -> ReceiverStreamOf<v1::SnapshotPart> as "SaveSnapshot";
    fn clear_finding(v1::ClearFindingRequest)
        -> v1::ClearFindingResponse as "ClearFinding", Filtered;
    fn get_checklist(v1::GetChecklistRequest)
        -> v1::GetChecklistResponse as "GetChecklist", Filtered;
    fn update_checklist(v1::UpdateChecklistRequest)
        -> v1::UpdateChecklistResponse as "UpdateChecklist";
    fn set_bundle_home(v1::SetBundleHomeRequest) -> v1::SetBundleHomeResponse as "SetBundleHome";
    fn get_bundle_home(v1::GetBundleHomeRequest)
        -> v1::GetBundleHomeResponse as "GetBundleHome", Filtered;
    fn confirm_time(v1::ConfirmTimeRequest) -> v1::ConfirmTimeResponse as "ConfirmTime";
    fn preview_time(v1::PreviewTimeRequest) -> v1::PreviewTimeResponse as "PreviewTime";
    fn test_notifications(v1::TestNotificationsRequest)
        -> v1::TestNotificationsResponse as "TestNotifications";
    fn scrub_node(v1::ScrubNodeRequest) -> ReceiverStreamOf<v1::ScrubProgress> as "ScrubNode";
});

impl FleetService {
    async fn get_status(
        &self,
        request: Request<v1::GetStatusRequest>,
    ) -> Result<v1::GetStatusResponse, ApiError> {
        self.0.caller(&request)?.require_user("view the fleet's status", Role::Viewer)?;
        self.status(request.into_inner()).await
    }

    async fn register_cluster(
        &self,
        request: Request<v1::RegisterClusterRequest>,
    ) -> Result<v1::RegisterClusterResponse, ApiError> {
        self.0.caller(&request)?.require_user("register a cluster", Role::Admin)?;
        self.register(request.into_inner()).await
    }

    async fn list_clusters(
        &self,
        request: Request<v1::ListClustersRequest>,
    ) -> Result<v1::ListClustersResponse, ApiError> {
        self.0.caller(&request)?.require_user("list clusters", Role::Viewer)?;
        let message = request.get_ref();
        let view = self.0.view(message.stale).await?;
        let mut page = lists::clusters(&view.state, message)?;
        self.0.add_agents(&view.state, page.rows.iter_mut());
        Ok(v1::ListClustersResponse {
            read: Some(self.0.read_info(&view, message.stale)),
            clusters: page.rows,
            next_page_token: page.next_token,
            total_size: Some(page.total),
        })
    }

    async fn list_cluster_statuses(
        &self,
        request: Request<v1::ListClusterStatusesRequest>,
    ) -> Result<v1::ListClusterStatusesResponse, ApiError> {
        self.0.caller(&request)?.require_user("view the fleet's status", Role::Viewer)?;
        let message = request.get_ref();
        let view = self.0.view(message.stale).await?;
        let inputs = self.0.status_inputs(&view.state).await;
        let mut page = lists::statuses(&view.state, &inputs, message)?;
        let clusters = page.rows.iter_mut().filter_map(|row| row.cluster.as_mut());
        self.0.add_agents(&view.state, clusters);
        Ok(v1::ListClusterStatusesResponse {
            read: Some(self.0.read_info(&view, message.stale)),
            clusters: page.rows,
            next_page_token: page.next_token,
            total_size: Some(page.total),
        })
    }

    async fn list_findings(
        &self,
        request: Request<v1::ListFindingsRequest>,
    ) -> Result<v1::ListFindingsResponse, ApiError> {
        self.0.caller(&request)?.require_user("list findings", Role::Viewer)?;
        let message = request.get_ref();
        let view = self.0.view(message.stale).await?;
        let page = lists::findings(&view.state, message)?;
        Ok(v1::ListFindingsResponse {
            read: Some(self.0.read_info(&view, message.stale)),
            findings: page.rows,
            next_page_token: page.next_token,
            total_size: Some(page.total),
        })
    }

    async fn add_node(
        &self,
        request: Request<v1::AddNodeRequest>,
    ) -> Result<v1::AddNodeResponse, ApiError> {
        self.0.caller(&request)?.require_user("add a coordinator", Role::Admin)?;
        self.0.add_node(request.into_inner()).await
    }

    async fn promote_node(
        &self,
        request: Request<v1::PromoteNodeRequest>,
    ) -> Result<v1::PromoteNodeResponse, ApiError> {
        self.0.caller(&request)?.require_user("change the voters", Role::Admin)?;
        self.0.promote_node(request.into_inner()).await
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> Result<v1::RemoveNodeResponse, ApiError> {
        self.0.caller(&request)?.require_user("remove a coordinator", Role::Admin)?;
        self.0.remove_node(request.into_inner()).await
    }

    async fn abandon_change(
        &self,
        request: Request<v1::AbandonChangeRequest>,
    ) -> Result<v1::AbandonChangeResponse, ApiError> {
        self.0.caller(&request)?.require_user("change the voters", Role::Admin)?;
        self.0.abandon_change(request.into_inner()).await
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<v1::TransferLeaderResponse, ApiError> {
        self.0.caller(&request)?.require_user("transfer leadership", Role::Admin)?;
        let node =
            self.0.resolve_node(request.get_ref().node_id, &request.get_ref().node_name).await?;
        self.0.record_event("transfer-leader", AuditSubject::node(node)).await?;
        self.0.raft.transfer(node).await?;
        Ok(v1::TransferLeaderResponse {})
    }

    async fn move_node(
        &self,
        request: Request<v1::MoveNodeRequest>,
    ) -> Result<v1::MoveNodeResponse, ApiError> {
        self.0.caller(&request)?.require_user("move a coordinator", Role::Admin)?;
        self.0.move_node(request.into_inner()).await
    }

    async fn create_join_token(
        &self,
        request: Request<v1::CreateJoinTokenRequest>,
    ) -> Result<v1::CreateJoinTokenResponse, ApiError> {
        self.0.caller(&request)?.require_user("create a join token", Role::Admin)?;
        self.0.create_join_token(request.into_inner()).await
    }

    async fn save_snapshot(
        &self,
        request: Request<v1::SaveSnapshotRequest>,
    ) -> Result<ReceiverStreamOf<v1::SnapshotPart>, ApiError> {
        self.0.caller(&request)?.require_user("save a snapshot", Role::Operator)?;
        if let Some(elsewhere) = self.0.redirect_to_leader(request.get_ref()) {
            return Ok(elsewhere);
        }
        let include_bundles = request.get_ref().include_bundles;
        let what = if include_bundles { "state and bundles" } else { "state" };
        self.0.record_event("save-snapshot", AuditSubject::text(what)).await?;
        self.0.save_snapshot(*request.get_ref()).await
    }

    async fn clear_finding(
        &self,
        request: Request<v1::ClearFindingRequest>,
    ) -> Result<v1::ClearFindingResponse, ApiError> {
        let caller = self.0.caller(&request)?;
        caller.require_user("clear a finding", Role::Operator)?;
        let message = request.into_inner();
        let node = self.0.resolve_node(message.node_id, &message.node_name).await?;
        let state = self.0.view(false).await?.state;
        let cluster = match (&*message.cluster, message.cluster_id.is_empty()) {
            ("", _) => message.cluster_id,
            (named, true) => convert::bytes_of(selection::cluster(&state, named)?.id.as_bytes()),
            (_, false) => {
                return Err(convert::invalid("specify exactly one of cluster and cluster_id"));
            }
        };
        let key = FindingKey {
            scope: convert::scope(&cluster, node.get())?,
            kind: message.kind,
            subject: message.subject,
            loss: message.loss_id,
        };
        match key.scope {
            FindingScope::Cluster(id) if cluster_limit::current(&state).is_some() => {
                state.cluster(&id).ok_or_else(|| selection::unknown_cluster(&id.to_string()))?;
            }
            _ => cluster_limit::require_unlimited(&state, "clear a fleet-wide finding")?,
        }
        if key == *access_review::finding().key() {
            if !message.access_reviewed {
                return Err(access_review::refusal("clear this finding"));
            }
            caller.require_user("confirm a review of access", Role::Admin)?;
        }
        if key.kind == RESTORED.name && state.keeps_earlier_generations() {
            caller.require_user("resume pruning after a recovery", Role::Admin)?;
        }
        if key.is_acceptance() {
            caller.require_user("update the checklist", Role::Admin)?;
        }
        let command = Command::ClearFinding(ClearFinding { key });
        self.0.write(message.write_id.as_ref(), command).await?;
        Ok(v1::ClearFindingResponse {})
    }

    async fn get_checklist(
        &self,
        request: Request<v1::GetChecklistRequest>,
    ) -> Result<v1::GetChecklistResponse, ApiError> {
        self.0.caller(&request)?.require_user("view the checklist", Role::Viewer)?;
        let state = self.0.view(request.get_ref().stale).await?.state;
        self.0.bundle_manager.probe_versioning().await;
        Ok(v1::GetChecklistResponse { items: self.0.checklist(&state) })
    }

    async fn update_checklist(
        &self,
        request: Request<v1::UpdateChecklistRequest>,
    ) -> Result<v1::UpdateChecklistResponse, ApiError> {
        self.0.caller(&request)?.require_user("update the checklist", Role::Admin)?;
        self.0.set_accepted(&request.get_ref().items, request.get_ref().accepted).await?;
        Ok(v1::UpdateChecklistResponse {})
    }

    async fn set_bundle_home(
        &self,
        request: Request<v1::SetBundleHomeRequest>,
    ) -> Result<v1::SetBundleHomeResponse, ApiError> {
        self.0.caller(&request)?.require_user("change the bundle storage location", Role::Admin)?;
        self.0.set_bundle_home(request.into_inner()).await
    }

    async fn get_bundle_home(
        &self,
        request: Request<v1::GetBundleHomeRequest>,
    ) -> Result<v1::GetBundleHomeResponse, ApiError> {
        self.0.caller(&request)?.require_user("view the bundle storage location", Role::Viewer)?;
        self.0.bundle_location(request.get_ref().stale).await
    }

    async fn preview_time(
        &self,
        request: Request<v1::PreviewTimeRequest>,
    ) -> Result<v1::PreviewTimeResponse, ApiError> {
        self.0.caller(&request)?.require_user("confirm the time", Role::Admin)?;
        self.0.preview_time().await
    }

    async fn test_notifications(
        &self,
        request: Request<v1::TestNotificationsRequest>,
    ) -> Result<v1::TestNotificationsResponse, ApiError> {
        self.0.caller(&request)?.require_user("test notifications", Role::Admin)?;
        let config = &self.0.config;
        if config.notifications.receivers.is_empty() && config.notifications.heartbeat.is_none() {
            let message = format!(
                "{} has no notification receivers; add [[notify]] or [heartbeat] to the config of \
                 every coordinator, and restart them",
                config.name
            );
            return Err(ApiError::new(proto_types::Code::InvalidConfig, message));
        }
        // This needs a quorum, as the heartbeat does.
        self.0.record_event("test-notifications", AuditSubject::node(config.node_id)).await?;
        let results = crate::notifications::send_test(config, &self.0.env).await;
        Ok(v1::TestNotificationsResponse { node_name: config.name.clone(), results })
    }

    async fn confirm_time(
        &self,
        request: Request<v1::ConfirmTimeRequest>,
    ) -> Result<v1::ConfirmTimeResponse, ApiError> {
        self.0.caller(&request)?.require_user("confirm the time", Role::Admin)?;
        // Use no session: sessions do not expire while log time is frozen, so the session table
        // may be full. The command is idempotent.
        let command = core_request(None, Command::ConfirmTime(ConfirmTime));
        match self.0.propose_checked(command).await? {
            Outcome::TimeConfirmed { was_frozen, time } => {
                Ok(v1::ConfirmTimeResponse { was_frozen, log_time_ms: time.as_millis() })
            }
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    async fn scrub_node(
        &self,
        request: Request<v1::ScrubNodeRequest>,
    ) -> Result<ReceiverStreamOf<v1::ScrubProgress>, ApiError> {
        self.0.caller(&request)?.require_user("scrub a coordinator", Role::Operator)?;
        let message = request.get_ref();
        let node = self.0.resolve_node(message.node_id, &message.node_name).await?;
        let node = if node.get() == 0 { self.0.config.node_id } else { node };
        self.0.record_event("scrub-node", AuditSubject::node(node)).await?;
        self.0.scrub_stream(node).await
    }
}
