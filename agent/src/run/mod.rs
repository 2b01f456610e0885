//! The agent's lifecycle: loads keys, opens the coordinator session, serves the local socket,
//! applies configuration changes and shuts down gracefully.
//!
//! A reload restarts only the background tasks. The directory lock, the listeners, the session and
//! the heartbeat's identity stay, so the coordinators see no restart.
//!
//! A failure to reach the coordinators may be transient or be fixed elsewhere, and an agent that
//! exited would take no more backups. The agent therefore logs the cause and retries. It exits on
//! its own only if continuing would be harmful or its configuration is inconsistent.

mod access;
mod certificate_reload;
mod key_polling;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use backup::files::{HomeError, load_recovery_public};
use backup::retry_log::RetryLog;
use backup::source::ChangeWatchers;
use futures::future::BoxFuture;
use proto::backoff::retry_delays;
use proto::env::{Env, incoming};
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::serving::status_server::StatusServer;
use proto::tls::{TlsMaterial, reload};
use proto::v1::local_agent_server::LocalAgentServer;
use proto::{ApiError, renewal};
use proto_types::Code;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::assignment::Assignment;
use crate::backup::Engine;
use crate::backup::notifier::BackupNotifier;
use crate::backup_error::BackupError;
use crate::config::Config;
use crate::config::reload::{ConfigFile, ConfigWatcher};
use crate::guards;
use crate::health::telemetry;
use crate::heartbeat::AgentHeartbeatSender;
use crate::keys::identity_secret::{IdentitySecret, StateMirror};
use crate::local_api::{CurrentAgentService, LocalAgentService, PausedAgent, SocketError};
use crate::state_dir::StateDir;
use crate::triggers::{interval, on_change, requests, scheduled};

const SESSION_DELAY_MIN: Duration = Duration::from_millis(500);
const SESSION_DELAY_MAX: Duration = Duration::from_secs(30);
const REFUSED_DELAY_MAX: Duration = Duration::from_secs(120);
const HELD_DELAY: Duration = Duration::from_secs(3);
/// How long a reload waits for running work before it logs that.
const PAUSE_REPORT_DELAY: Duration = Duration::from_secs(1);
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
    #[error("the local socket {} stopped serving: {source}", backup::text::escape::path(path))]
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
            Self::Socket(error) => backup::files::io_code(&error.source),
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
    Box::pin(serve(config, None, StateMirror::default(), env, shutdown))
}

/// Like [`run`], and also applies the changes to `file`, from which `config` was loaded.
pub fn run_with_reload(
    config: Config,
    file: Arc<ConfigFile>,
    env: Env,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), AgentError>> {
    Box::pin(serve(config, Some(file), StateMirror::default(), env, shutdown))
}

/// Like [`run`], for an agent whose directory was loaded from `identity` and is mirrored to it.
pub fn run_in_pod(
    config: Config,
    identity: Arc<IdentitySecret>,
    env: Env,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), AgentError>> {
    Box::pin(serve(config, None, StateMirror(Some(identity)), env, shutdown))
}

/// A configuration with its certificate and its client for the coordinators.
struct LoadedConfig {
    config: Config,
    tls: Arc<TlsMaterial>,
    client: Arc<FleetClient>,
}

impl LoadedConfig {
    fn new(config: Config, env: &Env) -> Result<Self, ApiError> {
        let tls = Arc::new(config.tls.load()?);
        let policy = RetryPolicy::default();
        let (coordinators, met) =
            (config.coordinators.clone(), config.state_dir.join(COORDINATORS_FILE));
        let client = FleetClient::with_address_cache(env.clone(), coordinators, &tls, policy, met)?;
        Ok(Self { config, tls, client })
    }

    /// Loads the replacement for this configuration. Keeps the connections if it can.
    fn successor(&self, config: Config, env: &Env) -> Result<Self, ApiError> {
        if (&config.tls, &config.coordinators) == (&self.config.tls, &self.config.coordinators) {
            return Ok(Self { config, tls: self.tls.clone(), client: self.client.clone() });
        }
        let new = Self::new(config, env)?;
        if new.tls.identity() != self.tls.identity() {
            let message =
                "the certificate in [tls] has a different identity: restart the agent to use it";
            return Err(ApiError::new(Code::InvalidConfig, message));
        }
        if new.config.tls != self.config.tls {
            // Fails if the certificate has expired, or the new CA file does not cover it.
            new.tls.replace_from(&new.tls)?;
        }
        Ok(new)
    }

    /// Renews and reloads the certificate. Returns if the cluster was enrolled again with a new ID.
    /// A new certificate ends the backoff of the `waiting` tasks.
    async fn maintain_certificate(&self, mirror: &StateMirror, env: &Env, waiting: &[&Notify]) {
        let (files, tls, client) = (&self.config.tls, &*self.tls, &*self.client);
        // The coordinators record a renewal, so request one only if it can be saved.
        let ask = move |request| async move {
            let saved = mirror.save().await;
            saved.map_err(|error| ApiError::new(error.code(), error.to_string()))?;
            renewal::request_certificate(client, request).await
        };
        let presented = &std::sync::Mutex::new(tls.issuers());
        // This runs right after each renewal. A failed save is logged and retried periodically,
        // and the previous certificate is still valid.
        let look = move || async move {
            let _ = mirror.save().await;
            // Open connections keep the previous certificate, and are valid only as long as its CA is.
            let before = std::mem::replace(&mut *proto_types::lock(presented), tls.issuers());
            if before != tls.issuers() {
                client.reconnect();
            }
            renewal::fetch_authorities(client).await
        };
        tokio::select! {
            () = renewal::run_renewal_loop(env, files, tls, ask, look) => {}
            () = reload::run(env, files, tls) => {}
            () = telemetry::update_process_metrics(env, tls) => {}
            () = certificate_reload::watch_certificate(env, files, tls, client, waiting) => {}
        }
    }
}

async fn serve(
    config: Config,
    file: Option<Arc<ConfigFile>>,
    mirror: StateMirror,
    env: Env,
    shutdown: CancellationToken,
) -> Result<(), AgentError> {
    let Some(state_dir) = open_state_dir(&config, &mirror, &env, &shutdown).await? else {
        return Ok(());
    };
    let recovery = load_recovery_public(&config.recovery_key)?;
    let mut loaded = LoadedConfig::new(config, &env)?;
    let (config, client) = (&loaded.config, &loaded.client);
    let (cluster, socket) = (config.cluster.clone(), config.socket.clone());
    let (directory, place) = (state_dir.instance(), state_dir.location_id()?);
    let heartbeat_sender = AgentHeartbeatSender::new(
        client.clone(),
        env.clone(),
        directory,
        place,
        Assignment::load(config, &env),
    );
    let mut status_server = None;
    start_status_server(&mut status_server, config, &heartbeat_sender, &env).await?;
    let engine = Engine::new(config.clone(), env.clone(), state_dir, client.clone(), recovery)
        .map_err(AgentError::Fatal)?;
    let mut watchers = (engine.followers().clone(), engine.backups().clone());
    // Replacing a socket that a crash left behind is safe, because the directory is locked.
    let listener = env.net.listen_local(&socket);
    let listener = listener.map_err(|source| SocketError { path: socket.clone(), source })?;

    let stop = shutdown.child_token();
    let (fatal, mut fatals) = mpsc::channel(1);
    let current = watch::Sender::new(LocalAgentService::new(
        cluster.clone(),
        env.clone(),
        engine,
        heartbeat_sender,
        stop.clone(),
        fatal,
        file.clone(),
    ));
    let mut config_watcher = file.and_then(|file| ConfigWatcher::new(file, &env));
    tracing::info!(cluster, socket = %socket.display(), "agent_ready");
    let serving = tonic::transport::Server::builder()
        .add_service(LocalAgentServer::new(CurrentAgentService(current.subscribe())))
        .serve_with_incoming_shutdown(incoming(listener), stop.clone().cancelled_owned());
    let running = async {
        // A fatal error also stops the local server.
        let _stop_server = stop.clone().drop_guard();
        let retry_heartbeat = Notify::new();
        loop {
            let service = current.borrow().clone();
            let (watcher, server) = (config_watcher.as_mut(), &mut status_server);
            let (next, mut paused) = tokio::select! {
                error = Box::pin(run_tasks(&service, &loaded, &watchers, &mirror, &retry_heartbeat, &env)) => {
                    return Err(error);
                }
                reload = prepare_reload(watcher, &loaded, &service, server, &env) => reload,
                Some(error) = fatals.recv() => return Err(AgentError::Fatal(error)),
                () = stop.cancelled() => return Ok(()),
            };
            loaded = next;
            let engine = &mut *paused.engine;
            engine.reconfigure(loaded.config.clone(), loaded.client.clone());
            watchers = (engine.followers().clone(), engine.backups().clone());
            current.send_replace(service.reconfigured(engine, &loaded.config));
            config_watcher.iter_mut().for_each(ConfigWatcher::accept);
            // Report the new schedule at once.
            retry_heartbeat.notify_one();
        }
    };
    let (served, ran) = futures::join!(serving, running);
    let service = current.borrow().clone();
    service.close().await;
    // Save before leaving, because the next pod may then start at once.
    if !matches!(tokio::time::timeout(FINAL_SAVE_TIMEOUT, mirror.save()).await, Ok(Ok(()))) {
        tracing::warn!("cannot save the latest state; the next pod starts from the previous save");
    }
    service.heartbeat_sender().leave().await;
    // Ignore errors: the next agent replaces a stale socket file.
    let _ = std::fs::remove_file(&socket);
    tracing::info!("agent_stopped");
    ran?;
    served.map_err(|source| AgentError::Serve { path: socket, source })
}

/// Runs the background tasks of one configuration until it is dropped or the agent must stop.
async fn run_tasks(
    service: &LocalAgentService,
    loaded: &LoadedConfig,
    (followers, backups): &(ChangeWatchers, Arc<BackupNotifier>),
    mirror: &StateMirror,
    retry_heartbeat: &Notify,
    env: &Env,
) -> AgentError {
    let (config, heartbeat_sender) = (&loaded.config, service.heartbeat_sender());
    let stop = CancellationToken::new();
    let _stop_watches = stop.clone().drop_guard();
    // Opening the session reports a crash loop. It comes first, because the initial listing may be
    // the cause. `establish_session` handles the errors.
    if service.crashes.is_looping() {
        let _ = Box::pin(service.ensure_session()).await;
    }
    on_change::watch_all(followers, env, &stop);
    if let Some(backups) = &config.backups {
        let next = backups.schedule.format_upcoming(env.clock.now());
        let within_seconds = backups.jitter_millis / 1000;
        tracing::info!(next, within_seconds, "scheduled backups are enabled");
    }
    let retry_session = Notify::new();
    let waiting = [&retry_session, retry_heartbeat];
    // Boxed, because these futures together would overflow the stack of a debug build.
    AgentError::Fatal(tokio::select! {
        error = Box::pin(establish_session(service, heartbeat_sender, env, &retry_session)) => error,
        never = heartbeat_sender.run(retry_heartbeat) => match never {},
        never = mirror.save_periodically(env) => match never {},
        never = Box::pin(service.confirm_losses()) => match never {},
        error = Box::pin(on_change::run_change_backups(service, followers)) => error,
        error = Box::pin(key_polling::poll_key_changes(service, config.key_check)) => error,
        error = Box::pin(scheduled::run(service, config, env)) => error,
        error = Box::pin(interval::run(service, config, env)) => error,
        error = Box::pin(requests::run(service, config, env)) => error,
        error = Box::pin(access::run(service, env)) => error,
        error = Box::pin(guards::run_guards(service, config, (followers, backups), env, &stop)) => error,
        () = loaded.maintain_certificate(mirror, env, &waiting) => return AgentError::Registered,
    })
}

/// Waits for a usable new configuration, and then for running work to finish. Every step that can
/// fail happens here, while the agent still runs with the old configuration.
async fn prepare_reload(
    watcher: Option<&mut ConfigWatcher>,
    loaded: &LoadedConfig,
    service: &LocalAgentService,
    status_server: &mut Option<StatusServer>,
    env: &Env,
) -> (LoadedConfig, PausedAgent) {
    let Some(watcher) = watcher else { return std::future::pending().await };
    loop {
        let config = watcher.next_change(&loaded.config).await;
        let next = match loaded.successor(config, env) {
            Ok(next) => next,
            Err(error) => {
                watcher.reject(&error);
                continue;
            }
        };
        let mut pausing = std::pin::pin!(service.pause());
        let paused = match tokio::time::timeout(PAUSE_REPORT_DELAY, &mut pausing).await {
            Ok(paused) => paused,
            Err(_) => {
                tracing::info!(
                    event = "config_reload_waiting",
                    "configuration changed; waiting for the running backup, drill, automatic \
                     restore or coordinator request to finish"
                );
                pausing.await
            }
        };
        if watcher.is_outdated().await {
            continue;
        }
        let heartbeat_sender = service.heartbeat_sender();
        match start_status_server(status_server, &next.config, heartbeat_sender, env).await {
            Ok(()) => return (next, paused),
            Err(error) => watcher.reject(&error),
        }
    }
}

/// Starts the status server if it is configured and does not run yet.
async fn start_status_server(
    running: &mut Option<StatusServer>,
    config: &Config,
    heartbeat_sender: &AgentHeartbeatSender,
    env: &Env,
) -> Result<(), AgentError> {
    let (None, Some(address)) = (&running, config.metrics_listen) else { return Ok(()) };
    let server = StatusServer::start(env, address).await;
    let server = server.map_err(|source| AgentError::Metrics { address, source })?;
    telemetry::register_metrics(&config.cluster);
    let heartbeat_sender = heartbeat_sender.clone();
    server.set_readiness_check(move || heartbeat_sender.readiness());
    *running = Some(server);
    Ok(())
}

/// Opens the state directory. If the cluster key is in a Kubernetes Secret, retries while the API
/// server is unavailable or denies access. Returns `None` if the agent shuts down first.
async fn open_state_dir(
    config: &Config,
    mirror: &StateMirror,
    env: &Env,
    shutdown: &CancellationToken,
) -> Result<Option<StateDir>, AgentError> {
    let waits = RetryLog::new("cluster key", env.clock.clone());
    let mut delays = retry_delays(SESSION_DELAY_MIN, SESSION_DELAY_MAX);
    loop {
        let secret = config.store_secret.as_ref();
        match StateDir::open_with(&config.state_dir, secret, mirror.clone(), &*env.random) {
            Ok(state_dir) => {
                waits.succeeded();
                return Ok(Some(state_dir));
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
