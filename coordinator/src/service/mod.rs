//! The coordinator's gRPC services, one per module, and their shared code: caller authentication,
//! linearizable and stale reads, Raft writes, audit recording and error conversion.

mod access;
mod audit;
mod backup;
mod bulk_reads;
mod catalog;
mod control;
mod enrollment;
mod fleet;
mod keys;
mod members;
mod peer;
mod pending_changes;
pub(crate) mod policies;
pub(crate) mod request;
mod restore;
mod tasks;
mod updates;

use std::future::Future;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordinator_core::{
    Actor, AuditSubject, Command, FleetRecord, Outcome, RecordEvent, Request as CoreRequest, State,
};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use proto::env::Env;
use proto::{ApiError, v1};
use proto_types::{ClusterId, Code, NodeId};
use storage::snapshots::SnapshotStore;
use tokio::sync::Semaphore;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use crate::agents::active::AgentHeartbeatRegistry;
use crate::agents::last_seen::Heartbeats;
use crate::audit::{AuditContext, RecentReads, RefusalBuffer, audit_event_name, is_refusal};
use crate::auth::authority::Authority;
use crate::auth::{Caller, ClientCertificateCache};
use crate::bundle_manager::BundleManager;
use crate::errors::refusal_error;
use crate::peers::Peers;
use crate::peers::external_addresses::{ClientAddress, ExternalAddresses};
use crate::peers::feature_levels::FeatureLevelRange;
use crate::raft::{RAFT_MESSAGES_VERSION, RaftNode, core_request};
use crate::state::applied::AppliedStateView;
use crate::state::audit_store::AuditStore;
use crate::state::generation;
use crate::state::update_feed::UpdateFeed;
use crate::streams::ReceiverStreamOf;
use crate::{initialization, telemetry};
use coordinator_config::Config;

use request::cluster_limit::LimitedUsers;

pub(crate) use access::AccessService;
pub(crate) use audit::AuditService;
pub(crate) use backup::BackupService;
pub(crate) use backup::admission::UploadAdmission;
pub(crate) use catalog::CatalogService;
pub use control::{FirstAdminState, FleetFacts, LocalControl};
pub(crate) use enrollment::EnrollmentService;
pub(crate) use enrollment::join::{JoinService, MESSAGE_BYTES_MAX as JOIN_BYTES_MAX};
pub(crate) use fleet::FleetService;
pub(crate) use keys::KeysService;
pub(crate) use peer::PeerService;
pub(crate) use pending_changes::PendingChangeService;
pub(crate) use policies::PoliciesService;
pub(crate) use request::session_pool::SessionPool;
pub(crate) use restore::RestoreService;
pub(crate) use tasks::TasksService;
pub(crate) use updates::UpdatesService;

/// A peer that does not report its status within this time is shown as unreachable.
const STATUS_DEADLINE: Duration = Duration::from_millis(800);

/// Shared handle to the components that all services use.
#[derive(Clone)]
pub(crate) struct ServiceContext(Arc<ServiceComponents>);

/// The components of a running coordinator.
pub(crate) struct ServiceComponents {
    pub(crate) config: Config,
    pub(crate) authority: Option<Arc<Authority>>,
    pub(crate) env: Env,
    pub(crate) raft: RaftNode,
    pub(crate) bundle_manager: BundleManager,
    pub(crate) peers: Peers,
    pub(crate) external_addresses: ExternalAddresses,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) uploads: UploadAdmission,
    pub(crate) agent_heartbeats: AgentHeartbeatRegistry,
    pub(crate) heartbeats: Heartbeats,
    pub(crate) snapshots_out: Arc<Semaphore>,
    pub(crate) audit_store: AuditStore,
    pub(crate) refusals: RefusalBuffer,
    pub(crate) readers: RecentReads,
    pub(crate) certificates: Arc<ClientCertificateCache>,
    pub(crate) feed: UpdateFeed,
    pub(crate) sessions: SessionPool,
    pub(crate) initialization_blocker: initialization::InitializationBlocker,
    /// Whether `fleet recover` created this coordinator.
    pub(crate) is_for_recovery: bool,
    /// The location of the configured bucket, without credentials.
    pub(crate) bucket_address: Option<v1::BucketAddress>,
    /// Cancelled on shutdown to end calls that would otherwise run indefinitely.
    pub(crate) stopping: CancellationToken,
}

impl Deref for ServiceContext {
    type Target = ServiceComponents;
    fn deref(&self) -> &ServiceComponents {
        &self.0
    }
}

/// Converts clock readings, which are meaningful only relative to each other, to offsets from their
/// median.
fn relative_to_median(statuses: &mut [v1::NodeStatus]) {
    let mut clocks: Vec<i64> = statuses.iter().filter_map(|node| node.clock_offset_ms).collect();
    clocks.sort_unstable();
    let Some(median) = clocks.get(clocks.len().saturating_sub(1) / 2).copied() else { return };
    for node in statuses {
        node.clock_offset_ms = node.clock_offset_ms.map(|clock| clock.saturating_sub(median));
    }
}

/// Returns the internal error for an outcome that the command should never produce. This indicates
/// a bug.
fn unexpected(outcome: &Outcome) -> ApiError {
    ApiError::new(
        Code::Internal,
        format!("internal error: the request returned an unexpected result: {outcome:?}"),
    )
}

/// Returns the error for an agent whose cluster is not in the state. A fleet without clusters is
/// assumed to be undergoing or awaiting a snapshot restore.
fn unknown_cluster_error(state: &State) -> ApiError {
    if state.restore().is_some() || state.clusters().next().is_none() {
        return ApiError::new(
            Code::Unavailable,
            "the fleet has no clusters yet, because it was just initialized or a snapshot is \
             being restored. The agent resumes automatically once its cluster is registered or \
             restored",
        );
    }
    ApiError::new(
        Code::ClusterNotFound,
        "this agent's cluster is not registered: it was deleted or never enrolled",
    )
}

fn missing_after_write_error(what: &str) -> ApiError {
    ApiError::new(
        Code::Internal,
        format!(
            "internal error: the {what} is missing from the coordinator's replicated state right \
             after it was written"
        ),
    )
}

impl ServiceContext {
    pub(crate) fn new(parts: ServiceComponents) -> Self {
        Self(Arc::new(parts))
    }

    fn caller<T>(&self, request: &Request<T>) -> Result<Caller, ApiError> {
        self.accept_caller(Caller::of(request, self.config.fleet.id))
    }

    fn accept_caller(&self, caller: Result<Caller, ApiError>) -> Result<Caller, ApiError> {
        let caller = caller?;
        AuditContext::set_sender(caller.sender(self.config.node_id));
        let state = self.raft.local().state;
        caller.require_valid(&state, self.env.clock.now())?;
        self.require_served(&caller, &state)?;
        if caller.party().is_sso() {
            self.sso_config()?;
        }
        Ok(caller)
    }

    /// Returns the state to read from. It is confirmed by a quorum unless `stale` is set (R4). It
    /// lacks the clusters outside the calling user's cluster limit.
    async fn view(&self, stale: bool) -> Result<AppliedStateView, ApiError> {
        if stale {
            return Ok(request::cluster_limit::filter(self.raft.local()));
        }
        self.raft.read().await?;
        Ok(request::cluster_limit::filter(self.initialized().await?))
    }

    /// Waits until the fleet is initialized, and returns this node's latest state.
    async fn initialized(&self) -> Result<AppliedStateView, ApiError> {
        let (authority, blocker) = (self.authority.as_deref(), &self.initialization_blocker);
        initialization::wait_until_initialized(&self.raft, authority, blocker).await
    }

    fn read_info(&self, view: &AppliedStateView, stale: bool) -> v1::ReadInfo {
        v1::ReadInfo {
            stale,
            log_index: view.applied.get(),
            node_id: self.config.node_id.get(),
            log_id: view.state.log_id().get(),
        }
    }

    /// Commits a client's command through Raft, converting a refusal to an error.
    async fn write(
        &self,
        write_id: Option<&v1::WriteId>,
        command: Command,
    ) -> Result<Outcome, ApiError> {
        if let Some(session) = write_id.map(request::convert::write_id).transpose()? {
            let mut request = core_request(Some(session), command);
            request.digest = request::user_call::digest();
            return self.propose_checked(request).await;
        }
        let mut acquired = self.sessions.acquire(&*self.env.random);
        match self.propose_checked(core_request(Some(acquired.write), command.clone())).await {
            // The session expired after being idle for a day. The command was not applied, so it is
            // safe to retry.
            Err(error) if error.code() == Code::SessionExpired => {
                acquired.reset(&*self.env.random);
                self.propose_checked(core_request(Some(acquired.write), command)).await
            }
            done => done,
        }
    }

    async fn propose_checked(&self, mut request: CoreRequest) -> Result<Outcome, ApiError> {
        let before = self.initialized().await?.state;
        request.sender = request.sender.or_else(AuditContext::sender);
        let actor = request.sender.as_ref().map(|sender| &sender.actor);
        let is_routine = matches!(actor, None | Some(Actor::Agent(_) | Actor::Coordinator(_)));
        if matches!(actor, Some(Actor::User { .. })) {
            self.require_effective(&request.command, &before).boxed().await?;
        }
        // A retry of these changes nothing, but its first attempt may not have reached the bucket.
        let may_revoke = matches!(
            request.command,
            Command::RevokeParty(_) | Command::AppendAccessEntry(_) | Command::SetClusterLimit(_)
        );
        let (outcome, _) = self.raft.propose(request).await?;
        match outcome {
            Outcome::Refused(refusal) => {
                // `apply` has already recorded the refusal in the audit log.
                AuditContext::mark_recorded();
                Err(refusal_error(&refusal))
            }
            outcome if is_routine => Ok(outcome),
            outcome => {
                let after = self.raft.local();
                if self.bundle_manager.has_fleet_record(&after.state)
                    && (may_revoke || FleetRecord::needs_rewrite(&before, &after.state))
                {
                    self.bundle_manager.write_fleet_record(after.applied).boxed().await;
                }
                Ok(outcome)
            }
        }
    }

    /// Records an audit event for an action that has no command of its own. Call it before the
    /// action, so that no action goes unrecorded.
    async fn record_event(&self, action: &str, subject: AuditSubject) -> Result<(), ApiError> {
        let event =
            RecordEvent { action: action.to_owned(), subject, refusal: String::new(), count: 1 };
        let command = Command::RecordEvent(Box::new(event));
        match self.propose_checked(core_request(None, command)).await? {
            Outcome::EventRecorded { .. } => Ok(()),
            outcome => Err(unexpected(&outcome)),
        }
    }

    /// Records an audit event when a user reads a cluster's bundles. Only the first in a series of
    /// reads is recorded.
    async fn record_read(&self, cluster: ClusterId) -> Result<(), ApiError> {
        let Some(sender) = AuditContext::sender() else { return Ok(()) };
        let now_ms = self.env.clock.elapsed_millis();
        // An agent reads only its own data, so its reads are not audited.
        if matches!(sender.actor, Actor::Agent(_)) {
            return Ok(());
        }
        let event = self.readers.event(sender.actor, cluster, now_ms);
        let record = || self.record_event("read-bundle", AuditSubject::cluster(cluster)).boxed();
        event.get_or_try_init(record).await?;
        Ok(())
    }

    /// Runs a gRPC method, records its metrics, converts its error to a `Status`, and queues an
    /// audit event if the request was denied.
    ///
    /// The future is boxed immediately because the methods' futures would exceed the compiler's
    /// recursion limit.
    fn handle_rpc<'a, T: Send + 'a>(
        &'a self,
        method: &'static str,
        work: impl Future<Output = Result<T, ApiError>> + Send + 'a,
    ) -> BoxFuture<'a, Result<Response<T>, Status>> {
        self.handle_rpc_boxed(method, None, work.boxed()).boxed()
    }

    async fn handle_rpc_boxed<T: Send>(
        &self,
        method: &'static str,
        user: Option<(LimitedUsers, (Caller, proto::EncodedRequest))>,
        work: BoxFuture<'_, Result<T, ApiError>>,
    ) -> Result<Response<T>, Status> {
        let mut answer = None;
        let work = Box::pin(async {
            answer = Some(work.await?);
            Ok(())
        });
        let metadata = self.run_rpc(method, self.under_limit(method, user, work)).await?;
        let mut response = Response::new(answer.expect("the work has succeeded"));
        *response.metadata_mut() = metadata;
        Ok(response)
    }

    /// The part of [`Self::handle_rpc`] that does not depend on the response's type, and is
    /// therefore compiled once instead of for each method. Returns the response's metadata.
    async fn run_rpc(
        &self,
        method: &'static str,
        work: BoxFuture<'_, Result<(), ApiError>>,
    ) -> Result<MetadataMap, Status> {
        let started = self.env.clock.elapsed_millis();
        let (result, asked) = AuditContext::scope(work).await;
        let millis = self.env.clock.elapsed_millis().saturating_sub(started);
        let code = result.as_ref().err().map_or("OK", |error| error.code().as_str());
        telemetry::request(method, code, Duration::from_millis(millis).as_secs_f64());
        let generation = generation::of(&self.raft.local().state);
        match result {
            Ok(()) => {
                let mut metadata = MetadataMap::new();
                if let Some(generation) = generation {
                    generation.add_to_metadata(&mut metadata);
                }
                Ok(metadata)
            }
            Err(error) => {
                tracing::debug!(method, code, %error, "request rejected");
                if is_refusal(error.code()) {
                    if !asked.has_sender() {
                        telemetry::unauthenticated();
                    }
                    if let Some(sender) = asked.into_unrecorded_sender() {
                        self.refusals.note(sender, audit_event_name(method), error.code());
                    }
                }
                let mut status = Status::from(error);
                if let Some(generation) = generation {
                    generation.add_to_metadata(status.metadata_mut());
                }
                Err(status)
            }
        }
    }

    fn check_size(&self, bytes: u64) -> Result<(), ApiError> {
        let limit = self.config.limits.bundle_bytes_max;
        if bytes <= limit {
            return Ok(());
        }
        Err(ApiError::new(
            Code::TooLarge,
            format!(
                "a bundle of {bytes} bytes exceeds the limit of {limit}; raise \
                 limits.bundle_bytes_max on all coordinators, or back up less data at once"
            ),
        ))
    }

    /// Returns the node status without the storage usage, which would have to be counted.
    fn brief_status(&self) -> v1::GetNodeStatusResponse {
        let raft = self.raft.status();
        let mut status = v1::GetNodeStatusResponse {
            term: raft.term,
            last_log_index: raft.last_log_index,
            applied_index: raft.applied_index,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            leader: raft.is_leader,
            raft_messages: u32::from(RAFT_MESSAGES_VERSION),
            external_addresses: self.external_addresses.to_messages(&self.raft.local().members),
            ..Default::default()
        };
        self.raft.peer_heartbeat().fill_status(self.raft.local().state.level(), &mut status);
        status
    }

    async fn own_status(&self) -> Result<v1::GetNodeStatusResponse, ApiError> {
        let (bundle_count, bundle_bytes, disk_free_bytes) = self.bundle_manager.usage().await?;
        Ok(v1::GetNodeStatusResponse {
            disk_free_bytes,
            disk: self.bundle_manager.disk_forecast(),
            bundle_bytes,
            bundle_count,
            recoveries: self.raft.local().state.recovery_count(),
            bucket: self.bundle_manager.bucket_url().unwrap_or_default(),
            ..self.brief_status()
        })
    }

    async fn status_of(&self, node: NodeId) -> Option<v1::GetNodeStatusResponse> {
        if node == self.config.node_id {
            return self.own_status().await.ok();
        }
        let mut peer = self.peers.get(node)?;
        let call = peer.get_node_status(v1::GetNodeStatusRequest::default());
        let status = tokio::time::timeout(STATUS_DEADLINE, call).await.ok()?.ok()?.into_inner();
        self.external_addresses.record_from_peer(node, &status.external_addresses);
        Some(status)
    }

    async fn node_statuses(&self, view: &AppliedStateView) -> Vec<v1::NodeStatus> {
        let leader = self.raft.status().leader;
        let nodes = members::all_coordinators(view);
        let voting = view.voters.all();
        let voting = &voting;
        let asked = nodes.iter().map(|(id, member)| async move {
            let reached = self.status_of(*id).await;
            let reachable = reached.is_some();
            let status = reached.unwrap_or_default();
            // Subtracting the local elapsed time makes readings taken at different times
            // comparable.
            let elapsed = i64::try_from(self.env.clock.elapsed_millis()).unwrap_or(i64::MAX);
            let clock = i64::try_from(status.clock_ms).ok().filter(|clock| *clock > 0);
            let level = FeatureLevelRange::from_reported(status.level_min, status.level_max).max;
            v1::NodeStatus {
                level_max: if reachable { u32::from(level.get()) } else { 0 },
                level_pinned: status.level_pinned,
                clock_offset_ms: clock.map(|clock| clock.saturating_sub(elapsed)),
                log_sync_median_micros: status.log_sync_median_micros,
                log_sync_p99_micros: status.log_sync_p99_micros,
                node_id: id.get(),
                name: member.name.clone(),
                address: member.address.clone(),
                // Both are set below, when all peers have reported their addresses.
                external_address: String::new(),
                external_address_unknown: false,
                reachable,
                leader: leader == Some(*id),
                voter: voting.contains(id),
                term: status.term,
                last_log_index: status.last_log_index,
                applied_index: status.applied_index,
                disk_free_bytes: status.disk_free_bytes,
                disk: status.disk,
                bundle_bytes: status.bundle_bytes,
                bundle_count: status.bundle_count,
                version: status.version,
                missing_bundles: view.state.missing_on(*id).len() as u64,
            }
        });
        let mut statuses = futures::future::join_all(asked).await;
        relative_to_median(&mut statuses);
        let addresses = self.external_addresses.resolve(&nodes);
        for (status, address) in statuses.iter_mut().zip(addresses.values()) {
            status.external_address = address.external().unwrap_or_default().to_owned();
            status.external_address_unknown = *address == ClientAddress::Unknown;
        }
        statuses
    }

    /// Scrubs this node, or forwards the request to another node, and streams the progress.
    async fn scrub_stream(
        &self,
        node: NodeId,
    ) -> Result<ReceiverStreamOf<v1::ScrubProgress>, ApiError> {
        let progress = move |p: v1::PeerScrubProgress| v1::ScrubProgress {
            checked: p.checked,
            total: p.total,
            damaged: p.damaged,
            repaired: p.repaired,
            missing: p.missing,
            unrepaired_ids: p.unrepaired_ids.into_iter().collect::<Vec<Bytes>>(),
            done: p.done,
            node_id: node.get(),
        };
        let (sender, receiver) = tokio::sync::mpsc::channel(16);
        let mut source: std::pin::Pin<
            Box<dyn futures::Stream<Item = Result<v1::PeerScrubProgress, Status>> + Send>,
        > = if node == self.config.node_id {
            Box::pin(self.bundle_manager.clone().scrub_progress())
        } else {
            let mut peer = self.peers.get(node).ok_or_else(|| {
                ApiError::new(
                    Code::InvalidArgument,
                    format!("there is no coordinator {node}; run `strongroom status` to list the coordinators"),
                )
            })?;
            Box::pin(peer.scrub(v1::PeerScrubRequest {}).await?.into_inner())
        };
        self.env.spawn.task(
            "forward-scrub",
            Box::pin(async move {
                while let Some(item) = source.next().await {
                    if sender.send(item.map(progress)).await.is_err() {
                        return;
                    }
                }
            }),
        );
        Ok(ReceiverStream::new(receiver))
    }
}
