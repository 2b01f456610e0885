//! The `Acts` gRPC service: pending changes that need a second admin's approval and a delay, backup
//! holds, and key erasure records.

use coordinator_core::{
    Command, DecideChange, Erasure, Field, Hold, HoldBackup, Outcome, PendingChange,
    PendingChangeRow, Refusal, RequestChange, SetChangeDelay, State,
};
use proto::identity::Role;
use proto::v1::acts_server::Acts;
use proto::{ApiError, v1};
use proto_types::{ClusterId, Code, LogIndex, LogTime, Sequence};
use tonic::Request;

use super::ServiceContext;
use super::request::adapter::grpc_service;
use super::request::pagination::{Page, PageSortKey, Paginator};
use super::request::selection::{self, ClusterFilter};
use super::request::{cluster_limit, convert};
use crate::auth::automation;
use crate::auth::sso_allowlist::AdminAction;
use crate::errors::refusal_error;

/// Maximum duration of a hold set by an agent. An agent holds the backup of data that it overwrites
/// for a week, and the extra day allows for clock skew.
const AGENT_HOLD_MS_MAX: u64 = 8 * 24 * 60 * 60 * 1000;

/// The expiry reported for a backup that a finding holds: 9999-01-01.
const INDEFINITELY: LogTime = LogTime::from_millis(253_370_764_800_000);

pub(crate) struct PendingChangeService(pub(crate) ServiceContext);

impl ServiceContext {
    async fn request_change(&self, message: v1::RequestActRequest) -> Result<LogIndex, ApiError> {
        let state = self.view(false).await?.state;
        let what = match (message.delete_cluster.as_str(), message.shorten_delay_ms) {
            (name, 0) if !name.is_empty() => {
                PendingChange::DeleteCluster { cluster: selection::cluster(&state, name)?.id }
            }
            ("", delay_ms) if delay_ms > 0 => {
                cluster_limit::require_unlimited(&state, "shorten the delay for pending changes")?;
                PendingChange::ShortenDelay { delay_ms }
            }
            _ => {
                return Err(convert::invalid(
                    "specify exactly one of delete_cluster and shorten_delay_ms",
                ));
            }
        };
        let command = Command::RequestChange(RequestChange { what });
        match self.write(message.write_id.as_ref(), command).await? {
            Outcome::ChangeRequested { change_id } => Ok(change_id),
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    /// Lets a limited user decide only on the deletion of a cluster within the limit.
    async fn require_decidable(&self, change_id: LogIndex) -> Result<(), ApiError> {
        let view = self.raft.read().await?;
        if cluster_limit::current(&view.state).is_none() {
            return Ok(());
        }
        let find = |state: &State| {
            state.pending_changes().find(|(id, _)| *id == change_id).map(|it| it.1.clone())
        };
        match find(&cluster_limit::filter(view.clone()).state).map(|row| row.what) {
            Some(PendingChange::DeleteCluster { .. }) => Ok(()),
            Some(_) => cluster_limit::require_unlimited(&view.state, "decide on this change"),
            // The change has ended. If this request is a retry, `apply` has its result.
            None if change_id <= view.applied && find(&view.state).is_none() => Ok(()),
            None => {
                let refusal = Refusal::ChangeUnknown { change_id };
                Err(refusal_error(&refusal))
            }
        }
    }

    async fn decide_change(
        &self,
        change_id: LogIndex,
        message: v1::DecideActRequest,
    ) -> Result<v1::DecideActResponse, ApiError> {
        self.require_decidable(change_id).await?;
        let command = Command::DecideChange(DecideChange { change_id, approve: message.approve });
        match self.write(message.write_id.as_ref(), command).await? {
            Outcome::ChangeDecided { due, .. } => {
                Ok(v1::DecideActResponse { due_ms: due.as_millis() })
            }
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    async fn hold_point(
        &self,
        message: v1::HoldPointRequest,
        agent_of: Option<ClusterId>,
        command: fn(HoldBackup) -> Command,
    ) -> Result<v1::HoldPointResponse, ApiError> {
        let view = self.view(false).await?;
        let found = selection::cluster(&view.state, &message.cluster_name);
        let mut until = LogTime::from_millis(message.until_ms);
        let cluster = match agent_of {
            None => found?,
            Some(own) => {
                // An agent with a wrong clock gets the longest hold that it may have, not a refusal.
                let now = self.raft.log_time_now().await;
                let latest = now.plus_millis(AGENT_HOLD_MS_MAX);
                if until <= now || until > latest {
                    until = latest;
                }
                // The error does not reveal whether another cluster exists.
                found.ok().filter(|cluster| cluster.id == own).ok_or_else(|| {
                    ApiError::new(
                        Code::PermissionDenied,
                        "an agent may only place a hold on backups of its own cluster",
                    )
                })?
            }
        };
        let newest = cluster.head.sequence;
        let sequence = if message.sequence == 0 { newest } else { Sequence::new(message.sequence) };
        let command = command(HoldBackup { cluster: cluster.id, sequence, until });
        match self.write(message.write_id.as_ref(), command).await? {
            Outcome::BackupHeld { until, sequence: held } => {
                // The first attempt of a retried write may have found an older backup to be the newest.
                let sequence = if held.get() == 0 { sequence } else { held };
                Ok(v1::HoldPointResponse { sequence: sequence.get(), until_ms: until.as_millis() })
            }
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    async fn set_act_delay(
        &self,
        message: v1::SetActDelayRequest,
    ) -> Result<v1::SetActDelayResponse, ApiError> {
        let delay = SetChangeDelay { delay_ms: message.delay_ms, floor: message.floor };
        match self.write(message.write_id.as_ref(), Command::SetChangeDelay(delay)).await? {
            Outcome::ChangeDelaySet { .. } => Ok(v1::SetActDelayResponse {}),
            outcome => Err(super::unexpected(&outcome)),
        }
    }
}

fn change_messages(state: &State, now: LogTime) -> Vec<v1::WaitingAct> {
    state.pending_changes().map(|(id, row)| change_message(state, id, row, now)).collect()
}

fn change_message(
    state: &State,
    id: LogIndex,
    row: &PendingChangeRow,
    now: LogTime,
) -> v1::WaitingAct {
    let (what, cluster, delay_ms) = match &row.what {
        PendingChange::DeleteCluster { cluster } => ("delete-cluster", Some(cluster), 0),
        PendingChange::ShortenDelay { delay_ms } => ("shorten-delay", None, *delay_ms),
        PendingChange::SetPolicies { .. } => ("apply-policy", None, 0),
        PendingChange::SetLabels { cluster, .. } => ("label-cluster", Some(cluster), 0),
    };
    let named = cluster.and_then(|cluster| state.cluster(cluster));
    v1::WaitingAct {
        act: id.get(),
        what: what.to_owned(),
        cluster_id: cluster.map(|id| convert::bytes_of(id.as_bytes())).unwrap_or_default(),
        cluster: named.map(|cluster| cluster.name.clone()).unwrap_or_default(),
        delay_ms,
        requested_by: row.requested_by.clone(),
        requested_ms: row.requested.as_millis(),
        approved_by: row.approved_by.clone().unwrap_or_default(),
        due_ms: state.due(row, now).map_or(0, LogTime::as_millis),
    }
}

fn holds_page(
    state: &State,
    now: LogTime,
    request: &v1::ListHoldsRequest,
) -> Result<Page<v1::HeldPoint>, ApiError> {
    let wanted = Paginator::or_all(request)?;
    let choice = ClusterFilter::of(state, &request.cluster, &request.selector)?;
    let rows = choice.clusters(state).flat_map(|cluster| {
        let place = |sequence: Sequence| {
            PageSortKey::default().id(cluster.id.as_bytes()).number(sequence.get())
        };
        let timed = state.holds_of(&cluster.id).filter(|(_, hold)| hold.until > now);
        let timed = timed.map(move |(sequence, hold)| {
            let place = if hold.is_releasable {
                place(sequence).text("").text(&hold.by)
            } else {
                place(sequence)
            };
            (place, convert::hold(cluster, sequence, hold))
        });
        let by_findings = state.finding_holds(&cluster.id);
        let by_findings =
            by_findings.filter(|(sequence, ..)| state.backup(&cluster.id, *sequence).is_some());
        timed.chain(by_findings.map(move |(sequence, key, finding)| {
            let until = finding.expires().unwrap_or(INDEFINITELY);
            let hold =
                Hold { until, by: String::new(), since: finding.since, is_releasable: false };
            let row = v1::HeldPoint {
                finding: key.kind.clone(),
                ..convert::hold(cluster, sequence, &hold)
            };
            (place(sequence).text(&key.kind).text(&key.subject).number(key.loss), row)
        }))
    });
    Ok(wanted.paginate(rows, |row| row))
}

fn erased_keys_message(state: &State, id: LogIndex, row: &Erasure) -> v1::ErasedKeys {
    let nodes = row.nodes.iter().map(|(node, acknowledged_at)| v1::ErasedOnNode {
        node_id: node.get(),
        acknowledged_ms: acknowledged_at.map_or(0, LogTime::as_millis),
        removed: state.was_removed(*node),
    });
    let left = |object: &&(LogIndex, proto_types::BundleId)| state.has_object(object.0, &object.1);
    v1::ErasedKeys {
        act: id.get(),
        cluster_id: convert::bytes_of(row.cluster.as_bytes()),
        cluster: row.name.clone(),
        registered_ms: row.registered.as_millis(),
        erased_ms: row.erased.as_millis(),
        requested_by: row.requested_by.clone(),
        approved_by: row.approved_by.clone(),
        nodes: nodes.collect(),
        objects_left: row.objects.iter().filter(left).count() as u64,
    }
}

grpc_service!(Acts for PendingChangeService {
    fn hold_point(v1::HoldPointRequest) -> v1::HoldPointResponse as "HoldPoint", Filtered;
    fn create_releasable_hold(v1::HoldPointRequest)
        -> v1::HoldPointResponse as "CreateReleasableHold", Filtered;
    fn release_hold(v1::ReleaseHoldRequest) -> v1::ReleaseHoldResponse as "ReleaseHold", Filtered;
    fn list_holds(v1::ListHoldsRequest) -> v1::ListHoldsResponse as "ListHolds", Filtered;
    fn list_erasures(v1::ListErasuresRequest)
        -> v1::ListErasuresResponse as "ListErasures", Filtered;
    fn request_act(v1::RequestActRequest) -> v1::RequestActResponse as "RequestAct", Filtered;
    fn decide_act(v1::DecideActRequest) -> v1::DecideActResponse as "DecideAct", Filtered;
    fn set_act_delay(v1::SetActDelayRequest) -> v1::SetActDelayResponse as "SetActDelay";
    fn list_waiting_acts(v1::ListWaitingActsRequest)
        -> v1::ListWaitingActsResponse as "ListWaitingActs", Filtered;
});

impl PendingChangeService {
    async fn hold_point(
        &self,
        request: Request<v1::HoldPointRequest>,
    ) -> Result<v1::HoldPointResponse, ApiError> {
        let caller = self.0.caller(&request)?;
        // An agent may hold the backup of data that it is about to overwrite, but only for a
        // limited time.
        let own = caller.restricted_to();
        if own.is_none() {
            caller.require_user("hold a backup", Role::Operator)?;
        }
        if caller.is_automation() {
            automation::check_fixed_hold(
                request.get_ref().until_ms,
                self.0.raft.log_time_now().await,
            )?;
        }
        self.0.hold_point(request.into_inner(), own, Command::HoldBackup).await
    }

    async fn create_releasable_hold(
        &self,
        request: Request<v1::HoldPointRequest>,
    ) -> Result<v1::HoldPointResponse, ApiError> {
        self.0.caller(&request)?.require_user("hold a backup", Role::Operator)?;
        if request.get_ref().until_ms == 0 {
            return Err(refusal_error(&Refusal::InvalidField { field: Field::HoldUntil }));
        }
        self.0.hold_point(request.into_inner(), None, Command::SetReleasableHold).await
    }

    async fn release_hold(
        &self,
        request: Request<v1::ReleaseHoldRequest>,
    ) -> Result<v1::ReleaseHoldResponse, ApiError> {
        self.0.caller(&request)?.require_user("release a hold", Role::Operator)?;
        let v1::ReleaseHoldRequest { write_id, cluster_name, sequence } = request.into_inner();
        if sequence == 0 {
            return Err(convert::invalid("sequence: missing"));
        }
        let message = v1::HoldPointRequest { write_id, cluster_name, sequence, until_ms: 0 };
        self.0.hold_point(message, None, Command::SetReleasableHold).await?;
        Ok(v1::ReleaseHoldResponse {})
    }

    async fn list_holds(
        &self,
        request: Request<v1::ListHoldsRequest>,
    ) -> Result<v1::ListHoldsResponse, ApiError> {
        self.0.caller(&request)?.require_user("list holds", Role::Viewer)?;
        let stale = request.get_ref().stale;
        let view = self.0.view(stale).await?;
        let now = self.0.raft.log_time_now().await;
        let page = holds_page(&view.state, now, request.get_ref())?;
        Ok(v1::ListHoldsResponse {
            read: Some(self.0.read_info(&view, stale)),
            holds: page.rows,
            next_page_token: page.next_token,
            total_size: Some(page.total),
        })
    }

    async fn list_erasures(
        &self,
        request: Request<v1::ListErasuresRequest>,
    ) -> Result<v1::ListErasuresResponse, ApiError> {
        self.0.caller(&request)?.require_user("list erased keys", Role::Viewer)?;
        let stale = request.get_ref().stale;
        let view = self.0.view(stale).await?;
        let state = &view.state;
        // The method is not refused by default, because a stale read must work without a quorum.
        cluster_limit::require_unlimited(state, "list erased keys")?;
        let erasures =
            state.erasures().map(|(id, row)| erased_keys_message(state, id, row)).collect();
        Ok(v1::ListErasuresResponse { read: Some(self.0.read_info(&view, stale)), erasures })
    }

    async fn request_act(
        &self,
        request: Request<v1::RequestActRequest>,
    ) -> Result<v1::RequestActResponse, ApiError> {
        self.0.caller(&request)?.admin("request this change", AdminAction::RequestChange)?;
        Ok(v1::RequestActResponse { act: self.0.request_change(request.into_inner()).await?.get() })
    }

    async fn decide_act(
        &self,
        request: Request<v1::DecideActRequest>,
    ) -> Result<v1::DecideActResponse, ApiError> {
        let approve = request.get_ref().approve;
        let what = if approve { "approve a pending change" } else { "cancel a pending change" };
        self.0.caller(&request)?.admin(what, AdminAction::DecideChange { approve })?;
        self.0.decide_change(LogIndex::new(request.get_ref().act), request.into_inner()).await
    }

    async fn set_act_delay(
        &self,
        request: Request<v1::SetActDelayRequest>,
    ) -> Result<v1::SetActDelayResponse, ApiError> {
        self.0.caller(&request)?.require_user("set the delay for pending changes", Role::Admin)?;
        self.0.set_act_delay(request.into_inner()).await
    }

    async fn list_waiting_acts(
        &self,
        request: Request<v1::ListWaitingActsRequest>,
    ) -> Result<v1::ListWaitingActsResponse, ApiError> {
        self.0.caller(&request)?.require_user("list pending changes", Role::Viewer)?;
        let stale = request.get_ref().stale;
        let view = self.0.view(stale).await?;
        let state = &view.state;
        let (delay, now) = (state.change_delay(), self.0.raft.log_time_now().await);
        Ok(v1::ListWaitingActsResponse {
            read: Some(self.0.read_info(&view, stale)),
            acts: change_messages(state, now),
            delay_ms: delay.delay_ms,
            floor: delay.has_floor,
            frozen: state.time_is_frozen(),
        })
    }
}
