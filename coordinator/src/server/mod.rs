//! Coordinator startup, gRPC server setup and shutdown.
//!
//! Shutdown is graceful when requested, and immediate when a durable write path fails (invariant
//! R3).

mod bucket_credentials;
mod connections;
mod fatal_error;
pub mod file_descriptors;
mod gauges;
pub(crate) mod open_storage;
pub(crate) mod startup_checks;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use proto::env::{Env, incoming};
use proto::identity::Principal;
use proto::serving::status_server::StatusServer;
use proto::serving::{ConnectionLimits, ConnectionTracker, accept_tls};
use proto::tls::{TlsFiles, TlsMaterial};
use proto::v1::access_server::AccessServer;
use proto::v1::acts_server::ActsServer;
use proto::v1::audit_server::AuditServer;
use proto::v1::backup_server::BackupServer;
use proto::v1::catalog_server::CatalogServer;
use proto::v1::enrolment_server::EnrolmentServer;
use proto::v1::fleet_server::FleetServer;
use proto::v1::join_server::JoinServer;
use proto::v1::keys_server::KeysServer;
use proto::v1::peer_server::PeerServer;
use proto::v1::policies_server::PoliciesServer;
use proto::v1::restore_server::RestoreServer;
use proto::v1::tasks_server::TasksServer;
use proto::v1::updates_server::UpdatesServer;
use proto::{ApiError, v1};
use proto_types::{Code, NodeId};
use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use tonic::{Request, Status};
use tower::layer::util::{Identity, Stack};

use crate::agents::active::AgentHeartbeatRegistry;
use crate::auth::authority::Authority;
use crate::auth::request_limiter::{RequestLimiter, WRAPPED_KEYS_REQUEST_BYTES_MAX};
use crate::auth::revocation::RevocationService;
use crate::auth::{ca_rotation, certificates, require_certificate};
use crate::bundle_manager::{
    BundleManager, NodeStores, classify_disk_full_exit, maintain_bucket, run_erasures,
    run_housekeeping,
};
use crate::initialization::{InitializationBlocker, is_initialized, wait_for_running_level};
use crate::leader::{self, peer_monitor};
use crate::peers::Peers;
use crate::peers::external_addresses::ExternalAddresses;
use crate::peers::feature_levels::FeatureLevelRange;
use crate::peers::heartbeat::{self, PeerHeartbeat};
use crate::raft::{RaftNode, StateMachine};
use crate::server::fatal_error::fatal;
use crate::server::open_storage::StorageBackends;
use crate::service::{
    AccessService, AuditService, BackupService, CatalogService, EnrollmentService, FleetService,
    JOIN_BYTES_MAX, JoinService, KeysService, LocalControl, PeerService, PendingChangeService,
    PoliciesService, RestoreService, ServiceComponents, ServiceContext, SessionPool, TasksService,
    UpdatesService, UploadAdmission,
};
use crate::state::inline_bundles::InlineBundleWriter;
use crate::{audit, scheduled_snapshots, telemetry};
use coordinator_config::Config;

/// The error that stopped a coordinator or prevented it from starting.
pub type RunError = ApiError;

/// Time that in-flight requests have to finish during a graceful shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time to wait for Raft to report why the state machine stopped.
const FAILURE_CAUSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of snapshots streamed concurrently. Each holds an encoded state in memory.
const SNAPSHOTS_OUT_MAX: usize = 2;
/// Maximum number of concurrent requests per connection. A proxy for many agents opens more
/// connections.
const STREAMS_PER_CONNECTION: u32 = 256;
/// Maximum HTTP/2 frame size. Every frame has a processing cost, so this is above the default of 16
/// KiB. It stays small because a slow client's keepalive has to wait for the current frame to end.
const FRAME_BYTES_MAX: u32 = 64 << 10;

/// The future of a running coordinator. It is boxed so that it is compiled once in this crate and
/// not again in every caller.
type CoordinatorFuture = BoxFuture<'static, Result<(), RunError>>;

/// Runs a coordinator until `shutdown` is cancelled.
///
/// # Errors
/// Fails if the coordinator cannot start (config, certificate, data directory or address), or if a
/// durable write path fails while it runs. The node must not continue after such a failure.
pub fn run(config: Config, env: Env, shutdown: CancellationToken) -> CoordinatorFuture {
    run_on(config, env, StorageBackends::system(), shutdown)
}

/// Like [`run`], but uses the given disk.
pub fn run_on(
    config: Config,
    env: Env,
    machine: StorageBackends,
    shutdown: CancellationToken,
) -> CoordinatorFuture {
    Box::pin(serve(config, env, machine, shutdown, None))
}

/// Like [`run`], but also returns a receiver for a handle to the coordinator once it has started.
pub fn run_with_control(
    config: Config,
    env: Env,
    shutdown: CancellationToken,
) -> (CoordinatorFuture, oneshot::Receiver<LocalControl>) {
    let (sender, receiver) = oneshot::channel();
    (Box::pin(serve(config, env, StorageBackends::system(), shutdown, Some(sender))), receiver)
}

async fn serve(
    mut config: Config,
    env: Env,
    machine: StorageBackends,
    shutdown: CancellationToken,
    control: Option<oneshot::Sender<LocalControl>>,
) -> Result<(), RunError> {
    let tls = Arc::new(load_tls(&config)?);
    let is_for_recovery = config.is_for_recovery();
    if is_for_recovery {
        // A recovered fleet has its own policies, or none.
        config.fleet.policy = None;
    }
    let authority = config.authority.as_ref().map(Authority::load).transpose()?.map(Arc::new);
    let status_server = match &config.metrics_listen {
        Some(listen) => Some(start_status_server(&env, listen).await?),
        None => None,
    };
    let listener =
        env.net.listen(&config.listen).await.map_err(|e| bind_error(&config.listen, &e))?;
    let (witness, handed_in) = (machine.witness.clone(), machine.bucket.clone());
    let opened = open_storage::open(&config, &env, machine).await?;
    let named = config.bucket.as_ref().filter(|_| handed_in.is_none());
    let bucket = named.map(|bucket| bucket.open("bucket")).transpose()?.or(handed_in);
    let followed = named.cloned().zip(bucket.clone());

    let peers = Peers::new(
        &env,
        config.fleet.id,
        config.node_id,
        &config.members,
        &tls,
        Duration::from_millis(config.raft.election_timeout_min_ms),
    )?;
    let levels = FeatureLevelRange::up_to(config.upgrade.level_max());
    peers.advertise_levels(levels);
    let last_of_log = opened.log.bounds().last.map(|id| id.index);
    let last_of_snapshot = opened.snapshots.newest().map(|newest| newest.last_index().unwrap_or(0));
    let last = last_of_log.max(last_of_snapshot);
    match last {
        None => startup_checks::check_empty_data_dir(config.node_id, levels, &peers).await?,
        Some(last) => startup_checks::check_not_rolled_back(config.node_id, last, &peers).await?,
    }
    if last.is_some() {
        levels.warn_before_rise(opened.data_dir.level());
    }
    let (snapshots, room, data_dir) = (opened.snapshots, opened.room, opened.data_dir.clone());
    let marks =
        heartbeat::high_water_marks::LogHighWaterMarks::load(&env, &data_dir, last.unwrap_or(0))
            .await;
    let inline =
        InlineBundleWriter::new(env.clone(), opened.bundles.clone(), opened.ledger.clone());
    let machine = StateMachine::new(
        env.clone(),
        snapshots.clone(),
        opened.data_dir,
        levels.max,
        inline.clone(),
        opened.log.clone(),
    )
    .with_observer(witness);
    let (audit_store, feed) = (machine.audit_store(), machine.feed());
    let peer_heartbeat = Arc::new(PeerHeartbeat::new(
        env.clock.clone(),
        config.node_id,
        levels,
        opened.log.sync_times(),
        machine.subscribe(),
        marks,
    ));
    let raft =
        RaftNode::start(&config, env.clone(), peers.clone(), opened.log, machine, peer_heartbeat)
            .await?;
    if !config.join {
        raft.initialize(&config).await?;
    }
    let bundle_manager = BundleManager::new(
        env.clone(),
        config.node_id,
        NodeStores {
            store: opened.bundles,
            bucket: bucket.clone(),
            ledger: opened.ledger,
            inline,
            snapshots: snapshots.clone(),
            room: room.clone(),
        },
        raft.clone(),
        peers.clone(),
        tls.clone(),
    );
    let audit_copy = bucket.clone().map(|bucket| audit::AuditBucketCopy {
        env: env.clone(),
        bucket,
        store: audit_store.clone(),
        tls: tls.clone(),
    });
    let stop_serving = CancellationToken::new();
    let shared = ServiceContext::new(ServiceComponents {
        uploads: UploadAdmission::new(config.limits),
        agent_heartbeats: AgentHeartbeatRegistry::default(),
        external_addresses: ExternalAddresses::new(config.node_id, config.external_address.clone()),
        heartbeats: crate::agents::last_seen::Heartbeats::new(env.clock.elapsed_millis()),
        config: config.clone(),
        authority: authority.clone(),
        env: env.clone(),
        raft: raft.clone(),
        bundle_manager: bundle_manager.clone(),
        peers: peers.clone(),
        snapshots,
        snapshots_out: Arc::new(Semaphore::new(SNAPSHOTS_OUT_MAX)),
        audit_store: audit_store.clone(),
        refusals: audit::RefusalBuffer::default(),
        readers: audit::RecentReads::default(),
        certificates: Arc::default(),
        feed,
        sessions: SessionPool::default(),
        initialization_blocker: InitializationBlocker::default(),
        bucket_address: config.bucket.as_ref().map(bucket_credentials::public_address),
        is_for_recovery,
        stopping: stop_serving.clone(),
    });
    if let Some(control) = control {
        // The caller may not want the handle.
        let _ = control.send(LocalControl(shared.clone()));
    }

    let (ended, mut serving_ended) = oneshot::channel();
    let server = router(&shared).await?;
    let connection_limits = ConnectionLimits {
        all: config.limits.connections_max,
        of_one_address: config.limits.connections_per_address_max,
    };
    let held = ConnectionTracker::default();
    let refused = telemetry::connection_refused;
    let connections =
        connection_limits.limit_connections(incoming(listener), held.clone(), refused);
    let connections = accept_tls(connections, tls.server()?);
    let connections = connection_limits.limit_agents(connections, held.clone(), refused);
    let stopped = stop_serving.clone();
    env.spawn.task(
        "serve",
        Box::pin(async move {
            let connections = Box::pin(connections);
            let served =
                server.serve_with_incoming_shutdown(connections, stopped.cancelled()).await;
            // The receiver is gone if the coordinator has already stopped.
            let _ = ended.send(served.err().map(|error| error.to_string()));
        }),
    );
    if let Some(status_server) = &status_server {
        let (raft, shutdown) = (raft.clone(), shutdown.clone());
        let (auto_promote, authority) = (config.membership.auto_promote, authority.clone());
        status_server.set_readiness_check(move || {
            let is_initialized = is_initialized(&raft, authority.as_deref(), &raft.local().state);
            raft.readiness(shutdown.is_cancelled(), is_initialized, auto_promote)
                .map_err(|cause| cause.to_string())
        });
    }
    telemetry::serving(config.node_id, &config.listen, config.metrics_listen.as_deref());

    let notifier = crate::notifications::Notifier {
        config: &config,
        env: &env,
        raft: &raft,
        bundle_manager: &bundle_manager,
    };
    // Unlike `select!`, this polls only the tasks that were woken. Some wake for every log entry.
    let replica_tasks = FuturesUnordered::from_iter([
        task("the leader monitor stopped", raft.monitor_leader()),
        task(
            "the certificate renewal task stopped",
            certificates::maintain_own_certificate(
                &config,
                &env,
                &tls,
                authority.as_deref(),
                &raft,
                &peers,
            ),
        ),
        task(
            "the CA update task stopped",
            ca_rotation::watch_ca_rotation(&env, authority.as_deref(), &raft, &peers),
        ),
        task(
            "the heartbeat task stopped",
            peer_monitor::run_heartbeats(
                &env,
                &raft,
                &peers,
                &shared.external_addresses,
                config.findings,
            ),
        ),
        task(
            "the log position tracking task stopped",
            raft.peer_heartbeat().marks().save_periodically(&env, &data_dir),
        ),
        task("the connection monitor stopped", connections::watch(&raft, connection_limits, &held)),
        task(
            "the credentials reload task stopped",
            bucket_credentials::watch_credentials(&env, followed),
        ),
        task("the metrics task stopped", crate::server::gauges::refresh_gauges(&shared, &tls)),
        task("the ledger flush task stopped", bundle_manager.run_ledger_flusher()),
    ]);
    let fleet_tasks = FuturesUnordered::from_iter([
        task("the housekeeping task stopped", run_housekeeping(&bundle_manager)),
        task("the leader task stopped", leader::lead(&shared)),
        task("the scrub task stopped", bundle_manager.scrub_periodically(&env, config.scrub)),
        task("the scrub task stopped", bundle_manager.scrub_bucket(config.scrub)),
        task("the bundle migration task stopped", maintain_bucket(&bundle_manager)),
        task(
            "the object lock task stopped",
            bundle_manager.maintain_locks(config.bucket.as_ref().and_then(|it| it.lock_days)),
        ),
        task("the key erasure task stopped", run_erasures(&bundle_manager)),
        task("the retention task stopped", crate::leader::retention::enforce(&shared)),
        task(
            "the heartbeat exchange task stopped",
            crate::agents::last_seen::exchange(&env, &raft, &peers, &shared.heartbeats),
        ),
        task("the notification task stopped", crate::notifications::run(notifier)),
        task("the snapshot scheduler stopped", scheduled_snapshots::run(&shared)),
        task(
            "the audit log task stopped",
            audit::verify_and_repair(&env, &raft, &peers, &audit_store, bucket.as_ref()),
        ),
        task(
            "the audit log upload task stopped",
            audit::AuditBucketCopy::maintain(audit_copy, &raft, &bundle_manager),
        ),
        task(
            "the task that records denied requests stopped",
            audit::record_refusals(&env, &raft, &shared.refusals),
        ),
    ]);
    // These assume the rules of the running feature level.
    let fleet_tasks = async {
        wait_for_running_level(&raft, &peers, &shared.initialization_blocker).await;
        fleet_tasks.into_future().await
    };
    let outcome = tokio::select! {
        () = shutdown.cancelled() => Ok("shutdown requested"),
        reason = raft.failed() => Err(fatal(&reason)),
        error = raft.diverged() => Err(error),
        error = follow_membership(config.node_id, &raft, &peers) => Err(error),
        error = startup_checks::wait_until_excluded(config.node_id, levels, &peers, &raft) => Err(error),
        reason = bundle_manager.failed() => Err(fatal(&reason)),
        served = &mut serving_ended => Err(fatal(&format!("the gRPC server stopped: {served:?}"))),
        (Some(reason), _) = replica_tasks.into_future() => Ok(reason),
        (Some(reason), _) = fleet_tasks => Ok(reason),
    };
    let outcome = outcome.map_err(|error| classify_disk_full_exit(error, &room));
    if let Ok(reason) = outcome {
        telemetry::stopping(config.node_id, reason);
        raft.hand_over().await;
        raft.drain_writes().await;
    }
    stop_serving.cancel();
    // After a durable write path fails, nothing more may be acknowledged, so in-flight requests are
    // aborted immediately.
    if outcome.is_ok() && tokio::time::timeout(DRAIN_TIMEOUT, serving_ended).await.is_err() {
        tracing::info!("aborting requests that did not finish before the shutdown timeout");
    }
    raft.shutdown().await;
    if outcome.is_ok() {
        bundle_manager.flush_ledger_at_shutdown().await;
    }
    outcome.map(drop)
}

/// Boxes a background task, which yields `reason` if it ends.
fn task<'a>(
    reason: &'static str,
    task: impl Future<Output = ()> + Send + 'a,
) -> BoxFuture<'a, &'static str> {
    task.map(move |()| reason).boxed()
}

/// Updates the peer channels when the membership changes. Returns when this node is removed from
/// the fleet or the state machine stops.
async fn follow_membership(this: NodeId, raft: &RaftNode, peers: &Peers) -> ApiError {
    let mut published = raft.watch();
    let mut known = Arc::default();
    loop {
        let view = published.borrow_and_update().clone();
        if view.state.was_removed(this) {
            return startup_checks::removed_error(this);
        }
        // The membership is empty before the first log entry. Until then, the members from the
        // config apply.
        let is_same = Arc::ptr_eq(&view.members, &known) || view.members == known;
        if !view.members.is_empty() && !is_same {
            peers.set_members(&view.members);
            known = view.members;
        }
        if published.changed().await.is_err() {
            // Raft reports the cause shortly afterwards.
            let cause = tokio::time::timeout(FAILURE_CAUSE_TIMEOUT, raft.failed()).await;
            return fatal(cause.as_deref().unwrap_or("the state machine has stopped"));
        }
    }
}

type Router = tonic::transport::server::Router<Stack<RequestLimiter, Identity>>;

async fn router(shared: &ServiceContext) -> Result<Router, ApiError> {
    let limit = shared.config.limits.request_bytes_max;
    let (health, health_service) = tonic_health::server::health_reporter();
    health.set_serving::<FleetServer<FleetService>>().await;
    health.set_serving::<BackupServer<BackupService>>().await;
    health.set_serving::<CatalogServer<CatalogService>>().await;
    health.set_serving::<AccessServer<AccessService>>().await;
    let schema = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(v1::DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(v1::ERROR_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let broken =
        |error: tonic_reflection::server::Error| ApiError::new(Code::Internal, error.to_string());
    let reflection = schema().build_v1().map_err(broken)?;
    // Python's gRPC library supports only this version of reflection.
    let older_reflection = schema().build_v1alpha().map_err(broken)?;
    let server = Server::builder()
        // Forces periodic reconnects so that both sides use their current certificates. In-flight
        // requests may finish.
        .max_connection_age(shared.config.certificates.connection_age())
        // The window bounds the memory for data that a client has sent and the server has not yet
        // read. It still allows 20 MB/s per stream at a latency of 100 ms.
        .initial_stream_window_size(2 << 20)
        .initial_connection_window_size(4 << 20)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_concurrent_streams(Some(STREAMS_PER_CONNECTION))
        .http2_keepalive_interval(Some(Duration::from_secs(5)))
        .http2_keepalive_timeout(Some(Duration::from_secs(5)))
        .layer(RequestLimiter::default())
        .add_service(
            JoinServer::new(JoinService::new(shared.clone()))
                .max_decoding_message_size(JOIN_BYTES_MAX),
        )
        .add_service(with_client_auth(shared, health_service))
        .add_service(with_client_auth(shared, reflection))
        .add_service(with_client_auth(shared, older_reflection))
        .add_service(with_client_auth(
            shared,
            UpdatesServer::new(UpdatesService(shared.clone())).max_decoding_message_size(limit),
        ))
        .add_service(with_client_auth(
            shared,
            FleetServer::new(FleetService(shared.clone())).max_decoding_message_size(limit),
        ))
        .add_service(with_client_auth(
            shared,
            CatalogServer::new(CatalogService(shared.clone())).max_decoding_message_size(limit),
        ))
        .add_service(with_client_auth(
            shared,
            BackupServer::new(BackupService(shared.clone())).max_decoding_message_size(limit),
        ))
        .add_service(with_client_auth(
            shared,
            RestoreServer::new(RestoreService(shared.clone())).max_decoding_message_size(limit),
        ))
        .add_service(with_client_auth(
            shared,
            AuditServer::new(AuditService(shared.clone())).max_decoding_message_size(limit),
        ))
        .add_service(with_client_auth(
            shared,
            KeysServer::new(KeysService(shared.clone()))
                .max_decoding_message_size(limit.max(WRAPPED_KEYS_REQUEST_BYTES_MAX)),
        ))
        .add_service(with_client_auth(
            shared,
            EnrolmentServer::new(EnrollmentService(shared.clone()))
                .max_decoding_message_size(limit),
        ))
        .add_service(with_client_auth(
            shared,
            ActsServer::new(PendingChangeService(shared.clone())).max_decoding_message_size(limit),
        ))
        .add_service(with_client_auth(
            shared,
            PoliciesServer::new(PoliciesService(shared.clone())).max_decoding_message_size(limit),
        ))
        .add_service(with_client_auth(
            shared,
            TasksServer::new(TasksService(shared.clone())).max_decoding_message_size(limit),
        ))
        .add_service(with_client_auth(
            shared,
            AccessServer::new(AccessService(shared.clone())).max_decoding_message_size(limit),
        ))
        .add_service(with_client_auth(
            shared,
            PeerServer::new(PeerService(shared.clone()))
                .max_decoding_message_size(Peers::MESSAGE_BYTES_MAX)
                .max_encoding_message_size(Peers::MESSAGE_BYTES_MAX),
        ));
    Ok(server)
}

type AuthenticatedService<S> =
    InterceptedService<RevocationService<S>, fn(Request<()>) -> Result<Request<()>, Status>>;

/// Wraps a service so that it requires a valid, unrevoked client certificate from this fleet.
fn with_client_auth<S>(shared: &ServiceContext, service: S) -> AuthenticatedService<S> {
    let revocable = RevocationService::new(
        service,
        shared.raft.clone(),
        shared.certificates.clone(),
        shared.env.clock.clone(),
    );
    InterceptedService::new(revocable, require_certificate)
}

/// Loads the TLS certificate and checks that its fleet and node ID match the config.
pub(crate) fn load_tls(config: &Config) -> Result<TlsMaterial, ApiError> {
    let tls = TlsFiles::load(&config.tls)?;
    let identity = tls.identity();
    if identity.fleet != config.fleet.id {
        return Err(ApiError::new(
            Code::WrongFleet,
            format!(
                "the certificate {} belongs to fleet {}, but the config specifies fleet {}",
                config.tls.certificate.display(),
                identity.fleet,
                config.fleet.id
            ),
        ));
    }
    if identity.party != Principal::Coordinator(config.node_id) {
        return Err(ApiError::new(
            Code::InvalidConfig,
            format!(
                "the certificate {} belongs to {}, but the config specifies coordinator {}; each \
                 coordinator needs its own certificate",
                config.tls.certificate.display(),
                identity.party,
                config.node_id
            ),
        ));
    }
    Ok(tls)
}

async fn start_status_server(env: &Env, listen: &str) -> Result<StatusServer, ApiError> {
    let address: SocketAddr = listen.parse().map_err(|_| {
        ApiError::new(
            Code::InvalidConfig,
            format!("metrics_listen: {listen:?} is not a valid address; use a value such as 127.0.0.1:7411"),
        )
    })?;
    let server = StatusServer::start(env, address).await.map_err(|error| {
        ApiError::new(
            Code::AddressInUse,
            format!(
                "cannot serve metrics on {listen}: {error}; check whether this coordinator is \
                 already running, or change metrics_listen"
            ),
        )
    })?;
    telemetry::register_metrics();
    Ok(server)
}

fn bind_error(listen: &str, error: &std::io::Error) -> ApiError {
    if error.kind() == std::io::ErrorKind::AddrInUse {
        ApiError::new(
            Code::AddressInUse,
            format!(
                "{listen} is in use by another program or another instance of this coordinator; \
                 stop that process, or change the address in `listen` and in every `members` list"
            ),
        )
    } else {
        ApiError::new(
            Code::InvalidConfig,
            format!("cannot listen on {listen}: {error}; correct `listen` in the config"),
        )
    }
}
