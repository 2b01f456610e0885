//! The agent's lifecycle: loads keys, opens the coordinator session, serves the local socket and
//! shuts down gracefully.
//!
//! A failure to reach the coordinators may be transient or be fixed elsewhere, and an agent that
//! exited would take no more backups. The agent therefore logs the cause and retries. It exits on
//! its own only if continuing would be harmful or its configuration is inconsistent.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use point::files::{HomeError, load_recovery_public};
use point::retry_log::{RetryLog, retry_delays};
use proto::env::Env;
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::serving::status_server::StatusServer;
use proto::v1::local_agent_server::LocalAgentServer;
use proto::{ApiError, reload, renewal};
use proto_types::Code;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;

use crate::backup::Engine;
use crate::backup_error::BackupError;
use crate::config::Config;
use crate::heartbeat::AgentHeartbeatSender;
use crate::home::AgentHome;
use crate::identity_secret::{IdentitySecret, StateMirror};
use crate::local::{self, LocalAgentService, SocketError};
use crate::{certificate_reload, guards, key_polling, on_change, scheduled, telemetry};

const SESSION_DELAY_MIN: Duration = Duration::from_millis(500);
const SESSION_DELAY_MAX: Duration = Duration::from_secs(30);
const REFUSED_DELAY_MAX: Duration = Duration::from_secs(120);
const HELD_DELAY: Duration = Duration::from_secs(3);
/// Timeout for saving the state to the identity Secret at shutdown.
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// An error that prevents the agent from starting or continuing.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The state directory or a key file is unusable.
    #[error(transparent)]
    Home(#[from] HomeError),
    /// The certificates or coordinator addresses are unusable.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The local socket is unusable.
    #[error(transparent)]
    Socket(#[from] SocketError),
    #[error("the local socket {} stopped serving: {source}", point::escape::path(path))]
    Serve { path: PathBuf, source: tonic::transport::Error },
    #[error("cannot serve metrics at {address}: {source}")]
    Metrics { address: std::net::SocketAddr, source: std::io::Error },
    /// The agent was re-enrolled for a different cluster with the same name.
    #[error(
        "this cluster was enrolled again under the same name and has a new cluster ID: restart \
         the agent to use its new certificate"
    )]
    Registered,
    /// The agent must not continue.
    #[error("the agent is stopping: {0}")]
    Fatal(#[source] BackupError),
}

impl AgentError {
    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Home(error) => error.code(),
            Self::Api(error) => error.code(),
            Self::Socket(error) => point::files::io_code(&error.source),
            Self::Serve { .. } | Self::Metrics { .. } => Code::LocalIo,
            // The supervisor is expected to restart the agent.
            Self::Registered => Code::Unavailable,
            Self::Fatal(error) => error.code(),
        }
    }
}

/// File in the state directory that caches the coordinator addresses learned from the control
/// plane.
const COORDINATORS_FILE: &str = "coordinators.met";

/// Runs an agent until `shutdown` is cancelled. A backup in progress is then interrupted and
/// discarded.
///
/// # Errors
/// Fails if the keys, certificates, state directory or socket are unusable, a newer agent is active
/// for the cluster, or the certificate does not belong to the configured cluster.
pub fn run(
    config: Config,
    env: Env,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), AgentError>> {
    // Box the future so that it is compiled once here, and not again in each caller.
    Box::pin(serve(config, StateMirror::default(), env, shutdown))
}

/// Like [`run`], for an agent whose directory was loaded from `identity` and is mirrored to it.
pub fn run_in_pod(
    config: Config,
    identity: Arc<IdentitySecret>,
    env: Env,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), AgentError>> {
    Box::pin(serve(config, StateMirror(Some(identity)), env, shutdown))
}

async fn serve(
    config: Config,
    mirror: StateMirror,
    env: Env,
    shutdown: CancellationToken,
) -> Result<(), AgentError> {
    let Some(home) = open_home(&config, &mirror, &env, &shutdown).await? else { return Ok(()) };
    let recovery = load_recovery_public(&config.recovery_key)?;
    let tls = config.tls.load()?;
    let policy = RetryPolicy::default();
    let (coordinators, met) =
        (config.coordinators.clone(), config.state_dir.join(COORDINATORS_FILE));
    let client = FleetClient::with_address_cache(env.clone(), coordinators, &tls, policy, met)?;
    let files = config.tls.clone();
    // A new certificate ends the backoff of the session and of the heartbeat.
    let (retry_session, retry_heartbeat) = (Notify::new(), Notify::new());
    let certified = {
        let (env, client) = (env.clone(), client.clone());
        let waiting = [&retry_session, &retry_heartbeat];
        let mirror = mirror.clone();
        async move {
            let (client, mirror, tls) = (&client, &mirror, &tls);
            // The coordinators record a renewal, so request one only if it can be saved.
            let ask = move |request| async move {
                let saved = mirror.save().await;
                saved.map_err(|error| ApiError::new(error.code(), error.to_string()))?;
                renewal::request_certificate(client, request).await
            };
            // This runs right after each renewal. A failed save is logged and retried periodically,
            // and the previous certificate is still valid.
            let look = move || async move {
                let _ = mirror.save().await;
                client.reconnect_if_ca_changed(tls.certificate_metadata().authority);
                renewal::fetch_authorities(client).await
            };
            tokio::select! {
                () = renewal::run_renewal_loop(&env, &files, tls, ask, look) => {}
                () = reload::run(&env, &files, tls) => {}
                () = telemetry::update_process_metrics(&env, tls) => {}
                () = certificate_reload::watch_certificate(&env, &files, tls, client, &waiting) => {}
            }
        }
    };
    let socket = config.socket.clone();
    let cluster = config.cluster.clone();
    let (directory, place) = (home.instance(), home.location_id()?);
    let heartbeat_sender = AgentHeartbeatSender::new(client.clone(), env.clone(), directory, place);
    let _status_server = match config.metrics_listen {
        Some(address) => {
            let server = StatusServer::start(&env, address).await;
            let server = server.map_err(|source| AgentError::Metrics { address, source })?;
            telemetry::register_metrics(&cluster);
            let heartbeat_sender = heartbeat_sender.clone();
            server.set_readiness_check(move || heartbeat_sender.readiness());
            Some(server)
        }
        None => None,
    };
    let engine = Engine::new(config.clone(), env.clone(), home, client, recovery)
        .map_err(AgentError::Fatal)?;
    let (followers, points) = (engine.followers().clone(), engine.points().clone());
    let listener = local::listen(&socket)?;

    let stop = shutdown.child_token();
    let (fatal, mut fatals) = mpsc::channel(1);
    let service = LocalAgentService::new(
        cluster.clone(),
        env.clone(),
        engine,
        heartbeat_sender.clone(),
        stop.clone(),
        fatal,
    );
    on_change::watch_all(&followers, &env, &stop);
    tracing::info!(cluster, socket = %socket.display(), "agent_ready");
    if let Some(backups) = &config.backups {
        let next = backups.schedule.format_upcoming(env.clock.now());
        let within_seconds = backups.jitter_millis / 1000;
        tracing::info!(next, within_seconds, "scheduled backups are enabled");
    }
    let serving = tonic::transport::Server::builder()
        .add_service(LocalAgentServer::new(service.clone()))
        .serve_with_incoming_shutdown(local::incoming(listener), stop.clone().cancelled_owned());
    let watching = async {
        let ended = tokio::select! {
            error = establish_session(&service, &heartbeat_sender, &env, &retry_session) => Err(AgentError::Fatal(error)),
            never = heartbeat_sender.run(&retry_heartbeat) => match never {},
            never = mirror.save_periodically(&env) => match never {},
            error = on_change::run_change_backups(&service, &followers) => Err(AgentError::Fatal(error)),
            error = key_polling::poll_key_changes(&service, config.key_check) => Err(AgentError::Fatal(error)),
            error = scheduled::run(&service, &config, &env) => Err(AgentError::Fatal(error)),
            error = guards::run_guards(&service, &config, (&followers, &points), &env, &stop) => {
                Err(AgentError::Fatal(error))
            }
            Some(error) = fatals.recv() => Err(AgentError::Fatal(error)),
            () = certified => Err(AgentError::Registered),
            () = stop.cancelled() => Ok(()),
        };
        // A fatal error also stops the local server.
        stop.cancel();
        ended
    };
    let (served, watched) = futures::join!(serving, watching);
    service.close().await;
    // Save before leaving, because the next pod may then start at once.
    if !matches!(tokio::time::timeout(FINAL_SAVE_TIMEOUT, mirror.save()).await, Ok(Ok(()))) {
        tracing::warn!("cannot save the latest state; the next pod starts from the previous save");
    }
    heartbeat_sender.leave().await;
    // Ignore errors: the next agent replaces a stale socket file.
    let _ = std::fs::remove_file(&socket);
    tracing::info!("agent_stopped");
    watched?;
    served.map_err(|source| AgentError::Serve { path: socket, source })
}

/// Opens the state directory. If the cluster key is in a Kubernetes Secret, retries while the API
/// server is unavailable or denies access. Returns `None` if the agent shuts down first.
async fn open_home(
    config: &Config,
    mirror: &StateMirror,
    env: &Env,
    shutdown: &CancellationToken,
) -> Result<Option<AgentHome>, AgentError> {
    let waits = RetryLog::new("cluster key", env.clock.clone());
    let mut delays = retry_delays(SESSION_DELAY_MIN, SESSION_DELAY_MAX);
    loop {
        let secret = config.store_secret.as_ref();
        match AgentHome::open_with(&config.state_dir, secret, mirror.clone(), &*env.random) {
            Ok(home) => {
                waits.succeeded();
                return Ok(Some(home));
            }
            Err(
                error @ (HomeError::StoreSecret { code, .. }
                | HomeError::IdentitySecret { code, .. }),
            ) if is_transient(code) => {
                waits.failed(code, &error);
            }
            Err(error) => return Err(error.into()),
        }
        tokio::select! {
            () = tokio::time::sleep(delays.next().unwrap_or(SESSION_DELAY_MAX)) => {}
            () = shutdown.cancelled() => return Ok(None),
        }
    }
}

/// Returns whether an API server error may be transient. Permissions can be granted and tokens
/// renewed while the agent runs.
const fn is_transient(code: Code) -> bool {
    code.is_retryable() || matches!(code, Code::Unauthenticated | Code::PermissionDenied)
}

/// Returns whether the error is permanent, so that neither a retry nor a change elsewhere can fix
/// it.
fn is_fatal(error: &BackupError) -> bool {
    // A newer agent is active for the cluster, or the certificate and the configuration name
    // different clusters.
    error.code() == Code::StaleEpoch || matches!(error, BackupError::OtherCluster { .. })
}

/// Retries until the session is open. Each backup handles later session failures itself. Returns
/// only on a fatal error.
async fn establish_session(
    service: &LocalAgentService,
    heartbeat_sender: &AgentHeartbeatSender,
    env: &Env,
    retry_now: &Notify,
) -> BackupError {
    let waits = RetryLog::new("fleet", env.clock.clone());
    let mut delays = retry_delays(SESSION_DELAY_MIN, SESSION_DELAY_MAX);
    let mut delays_refused = retry_delays(SESSION_DELAY_MIN, REFUSED_DELAY_MAX);
    loop {
        match service.ensure_session().await {
            Ok(()) => {
                waits.succeeded();
                heartbeat_sender.record_session_opened();
                return std::future::pending().await;
            }
            // The error has already been reported, and clears as soon as the other agent exits.
            Err(BackupError::Held(_)) => {
                tokio::time::sleep(HELD_DELAY).await;
                continue;
            }
            Err(error) if is_fatal(&error) => return error,
            Err(error) => {
                waits.failed(error.code(), &error);
                let delay = match error.code() {
                    // Back off further, because each attempt adds an audit event. A new certificate
                    // ends the wait early.
                    Code::Unauthenticated | Code::PermissionDenied => delays_refused.next(),
                    _ => delays.next(),
                };
                tokio::select! {
                    () = tokio::time::sleep(delay.unwrap_or(SESSION_DELAY_MAX)) => {}
                    () = retry_now.notified() => {}
                }
            }
        }
    }
}
