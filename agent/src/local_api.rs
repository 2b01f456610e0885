//! The agent's local gRPC service on a Unix socket, which serves `backup now` with progress, and
//! the agent's status.
//!
//! Only the user that runs the agent can connect. One backup runs at a time, and only one on-demand
//! request is accepted at a time.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use backup::progress::{NoProgress, Phase, Progress, ProgressEvent};
use backup::retry_log::RetryLog;
use backup::source::{AgentBackupAccess, GuardError, GuardHost};
use futures::{Stream, stream};
use proto::env::{BoxFuture, Env};
use proto::fleet_client::FleetClient;
use proto::v1::local_agent_server::LocalAgent;
use proto::{ApiError, v1};
use proto_types::{ClusterId, Code, LogTime, Sequence};
use tokio::sync::{OwnedMutexGuard, OwnedRwLockWriteGuard, RwLock, RwLockReadGuard, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use crate::assignment::Assignment;
use crate::backup::{BackupOrigin, BackupRequest, Engine, EngineStatus, settle_changes};
use crate::backup_error::BackupError;
use crate::config::Config;
use crate::config::reload::ConfigFile;
use crate::health::crashes::CrashCounter;
use crate::health::disk_monitor::AgentDiskMonitor;
use crate::heartbeat::AgentHeartbeatSender;
use crate::keys::identity_secret::StateMirror;

/// Number of progress events buffered for a slow client. Excess events are dropped, because
/// progress is only informational. The final message uses a separate channel.
const EVENTS_MAX: usize = 16;
/// Minimum interval between progress events.
const EVENT_INTERVAL_MILLIS: u64 = 50;

/// How long an on-demand backup waits while the engine is busy with a coordinator call. Opening a
/// session with barely responsive coordinators takes longer.
const ENGINE_LOCK_TIMEOUT: Duration = Duration::from_secs(30);
const ENGINE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long sources that are not watched wait for a Vault or Consul snapshot before they are backed
/// up without it.
const PREFETCH_GRACE: Duration = Duration::from_secs(15);

/// Time without progress after which the client receives the reason for the delay.
const STALL_REPORT_DELAY: Duration = Duration::from_secs(1);

/// How long backups must keep failing before a finding is raised. Shorter failures are only
/// retried.
const FAILING_MILLIS: u64 = 5 * 60_000;

/// Error codes that indicate unreachable coordinators.
const UNREACHABLE_CODES: [Code; 2] = [Code::Unavailable, Code::DeadlineExceeded];

/// The agent's current status.
#[derive(Default)]
struct LocalServiceState {
    engine: EngineStatus,
    last_error: String,
    busy: bool,
    /// Whether the agent is still loading its newest backup, or listing its watched sources.
    is_starting: bool,
    /// Whether snapshots are being taken for the next backup.
    is_prefetching: bool,
    /// Whether an on-demand backup is running or waiting for an automatic one.
    is_asked: bool,
    /// Error code of the failing backups, and the times of the first and the last failure.
    failing: Option<(Code, u64, u64)>,
}

impl LocalServiceState {
    const fn is_busy(&self) -> bool {
        self.busy || self.is_prefetching
    }
}

/// Guard that marks an on-demand backup as active until it is dropped.
struct OnDemandBackupGuard(Arc<Mutex<LocalServiceState>>);

impl Drop for OnDemandBackupGuard {
    fn drop(&mut self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_asked = false;
    }
}

/// Exclusive access to an idle agent. No work starts until it is dropped.
pub(crate) struct PausedAgent {
    pub(crate) engine: OwnedMutexGuard<Engine>,
    _all_sources: OwnedMutexGuard<()>,
    _work: OwnedRwLockWriteGuard<()>,
}

/// The local service and its backup engine.
#[derive(Clone)]
pub(crate) struct LocalAgentService {
    cluster: String,
    env: Env,
    engine: Arc<tokio::sync::Mutex<Engine>>,
    /// Held during a backup that releases the engine while it takes snapshots.
    all_sources: Arc<tokio::sync::Mutex<()>>,
    /// Read-locked during work that continues while the engine is free, such as a drill.
    work: Arc<RwLock<()>>,
    config_file: Option<Arc<ConfigFile>>,
    /// The engine's client, which must be usable while the engine is locked.
    client: Arc<FleetClient>,
    heartbeat_sender: AgentHeartbeatSender,
    failures: RetryLog,
    disk: Arc<AgentDiskMonitor>,
    pub(crate) crashes: Arc<CrashCounter>,
    mirror: StateMirror,
    status: Arc<Mutex<LocalServiceState>>,
    /// Cancels running backups and streams.
    stop: CancellationToken,
    /// Receives errors that must stop the agent.
    fatal: mpsc::Sender<BackupError>,
}

impl LocalAgentService {
    pub(crate) fn new(
        cluster: String,
        env: Env,
        engine: Engine,
        heartbeat_sender: AgentHeartbeatSender,
        stop: CancellationToken,
        fatal: mpsc::Sender<BackupError>,
        config_file: Option<Arc<ConfigFile>>,
    ) -> Self {
        engine.crashes.set_working(true);
        Self {
            cluster,
            failures: RetryLog::new("backup", env.clock.clone()),
            env,
            client: engine.client().clone(),
            mirror: engine.mirror().clone(),
            disk: Arc::new(AgentDiskMonitor::under(engine.state_dir().to_owned())),
            crashes: engine.crashes.clone(),
            heartbeat_sender,
            engine: Arc::new(tokio::sync::Mutex::new(engine)),
            all_sources: Arc::default(),
            work: Arc::default(),
            config_file,
            status: Arc::new(Mutex::new(LocalServiceState {
                is_starting: true,
                ..Default::default()
            })),
            stop,
            fatal,
        }
    }

    /// Delays a reload until the result is dropped. Do not call it while holding the engine, or
    /// again from the same work.
    pub(crate) async fn delay_reload(&self) -> RwLockReadGuard<'_, ()> {
        self.work.read().await
    }

    /// Waits until no backup, drill or automatic restore is running.
    pub(crate) async fn pause(&self) -> PausedAgent {
        // Poll, because a queued writer would block automatic restores for the rest of a drill.
        let work = loop {
            match self.work.clone().try_write_owned() {
                Ok(work) => break work,
                Err(_) => tokio::time::sleep(ENGINE_POLL_INTERVAL).await,
            }
        };
        let all_sources = self.all_sources.clone().lock_owned().await;
        let engine = self.engine.clone().lock_owned().await;
        PausedAgent { engine, _all_sources: all_sources, _work: work }
    }

    /// Returns the service for a new configuration, which `engine` already uses.
    pub(crate) fn reconfigured(&self, engine: &Engine, config: &Config) -> Self {
        // As at startup, the background tasks wait until the newest backup has been fetched.
        self.update_status(|status| status.engine.cluster = None);
        let client = engine.client().clone();
        let heartbeat_sender = self.heartbeat_sender.reconfigured(client.clone(), config);
        Self { client, heartbeat_sender, ..self.clone() }
    }

    /// Returns the finding for a config file that could not be applied.
    pub(crate) fn config_finding(&self) -> Option<v1::Finding> {
        self.config_file.as_ref()?.finding()
    }

    pub(crate) const fn heartbeat_sender(&self) -> &AgentHeartbeatSender {
        &self.heartbeat_sender
    }

    /// Opens the session with the coordinators. The caller retries transient errors.
    pub(crate) async fn ensure_session(&self) -> Result<(), BackupError> {
        let result = match self.heartbeat_sender.require_active().await {
            Ok(()) => {
                let mut engine = self.engine.lock().await;
                let result = engine.ensure_session().await;
                self.update_status(|status| {
                    status.engine = engine.status();
                    // The initial listing of a watched source ends with a backup.
                    status.is_starting &= !engine.followers().is_empty();
                });
                result
            }
            Err(error) => Err(error),
        };
        self.update_status(|status| {
            status.last_error = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
            // An agent on standby or without coordinators only waits.
            status.is_starting &= result.is_ok();
        });
        result
    }

    /// Replaces a session that the coordinators no longer know, as after a snapshot restore.
    pub(crate) async fn reopen_session(&self) -> Result<(), BackupError> {
        self.engine.lock().await.forget_session();
        Box::pin(self.ensure_session()).await
    }

    /// Backs up the changes in watched sources.
    pub(crate) async fn back_up_changes(&self) -> Result<v1::Point, BackupError> {
        let request = BackupRequest { changes_only: true, ..BackupRequest::default() };
        let mut engine = self.engine.lock().await;
        self.back_up(&mut engine, request, Arc::new(NoProgress)).await
    }

    /// Backs up all sources, regardless of the changes that watches reported.
    pub(crate) async fn back_up_all(&self) -> Result<v1::Point, BackupError> {
        self.back_up_all_for(BackupOrigin::Own).await
    }

    /// Like [`Self::back_up_all`], with the origin to record.
    pub(crate) async fn back_up_all_for(
        &self,
        origin: BackupOrigin,
    ) -> Result<v1::Point, BackupError> {
        let _turn = self.wait_for_turn().await;
        let engine = self.engine.clone().lock_owned().await;
        self.prefetch_and_back_up(
            engine,
            BackupRequest { origin, ..BackupRequest::default() },
            Arc::new(NoProgress),
        )
        .await
        .0
    }

    /// Waits until no other backup takes snapshots.
    pub(crate) async fn wait_for_turn(&self) -> OwnedMutexGuard<()> {
        self.all_sources.clone().lock_owned().await
    }

    /// Backs up a source whose interval is due, and also returns the milliseconds that it took. The
    /// caller must have the turn.
    ///
    /// If the source is unreachable, nothing is committed. A failed source would be retried in every
    /// backup of a Kubernetes change, and would trigger backups of all sources.
    pub(crate) async fn back_up_source(
        &self,
        source: &str,
    ) -> Result<(v1::Point, u64), BackupError> {
        Box::pin(self.ensure_session()).await?;
        let (clock, progress) = (&self.env.clock, Arc::new(NoProgress) as Arc<dyn Progress>);
        let prefetch = self.engine.lock().await.prefetch(&progress, Some(source));
        self.update_status(|status| status.is_prefetching = true);
        let began = clock.elapsed_millis();
        self.stop.run_until_cancelled(prefetch).await;
        let prefetch_millis = clock.elapsed_millis() - began;
        let mut engine = self.engine.lock().await;
        self.update_status(|status| status.is_prefetching = false);
        let began = clock.elapsed_millis();
        let result = match engine.take_prefetch_error(source) {
            Some(error) => Err(BackupError::Sources(vec![error])),
            None => {
                let request =
                    BackupRequest { changes_only: true, is_interval: true, ..Default::default() };
                let result = self.back_up(&mut engine, request, progress).await;
                let (mut followers, status) = (engine.followers().clone(), engine.status());
                followers
                    .retain(|name, _| result.is_err() || !status.skipped_sources.contains(name));
                settle_changes(&followers, result.as_ref().ok());
                result
            }
        };
        engine.discard_prefetched();
        Ok((result?, prefetch_millis + clock.elapsed_millis() - began))
    }

    /// Returns when the source of the newest backup was read, if that is known.
    pub(crate) fn read_time(&self, source: &str) -> Option<LogTime> {
        proto_types::lock(&self.status).engine.read_times.get(source).copied()
    }

    /// Takes the snapshots while the engine is free for other backups, then backs up all sources.
    async fn prefetch_and_back_up(
        &self,
        mut engine: OwnedMutexGuard<Engine>,
        request: BackupRequest,
        progress: Arc<dyn Progress>,
    ) -> (Result<v1::Point, BackupError>, EngineStatus) {
        let started = self.env.clock.now();
        if engine.benefits_from_prefetch() && !self.heartbeat_sender.is_standby() {
            progress.on(ProgressEvent::begin(Phase::Scanning));
            let (prefetch, has_waiting) =
                (engine.prefetch(&progress, None), engine.has_waiting_sources());
            drop(engine);
            self.update_status(|status| status.is_prefetching = true);
            let mut prefetch = std::pin::pin!(self.stop.run_until_cancelled(prefetch));
            if tokio::time::timeout(PREFETCH_GRACE, &mut prefetch).await.is_err() {
                if has_waiting {
                    let others =
                        BackupRequest { full: false, skips_prefetched: true, ..request.clone() };
                    let mut engine = self.engine.lock().await;
                    // The error is logged, and the backup of all sources reports its own.
                    let _ = self.back_up(&mut engine, others, Arc::new(NoProgress)).await;
                }
                prefetch.await;
            }
            engine = self.engine.clone().lock_owned().await;
            self.update_status(|status| status.is_prefetching = false);
        }
        let result = self.back_up(&mut engine, request, progress).await;
        engine.discard_prefetched();
        let is_complete = |status: &v1::SourceProof| status.state() == v1::ProofState::Proved;
        if result.as_ref().is_ok_and(|backup| backup.proofs.iter().all(is_complete)) {
            self.assignment().record_backup(started).await;
        }
        (result, engine.status())
    }

    /// Polls for key change requests, and returns whether a backup is needed to apply one.
    pub(crate) async fn poll_key_requests(&self) -> Result<bool, BackupError> {
        self.engine.lock().await.poll_key_requests().await
    }

    /// Decides the losses that wait for confirmation, without waiting for the next backup.
    pub(crate) async fn confirm_losses(&self) -> std::convert::Infallible {
        Engine::confirm_losses(&self.engine).await
    }

    /// Takes the next step towards applying the access log.
    pub(crate) async fn apply_access_log(
        &self,
        head: proto_types::AccessHash,
    ) -> Result<crate::backup::AccessWork, BackupError> {
        self.heartbeat_sender.require_active().await?;
        Box::pin(self.engine.lock().await.apply_access_log(head)).await
    }

    /// Returns the schedules and tasks from the coordinators.
    pub(crate) const fn assignment(&self) -> &Assignment {
        &self.heartbeat_sender.assignment
    }

    pub(crate) const fn client(&self) -> &Arc<FleetClient> {
        &self.client
    }

    /// Returns the cluster's current signing key, after any running backup has ended.
    pub(crate) async fn signing_key(&self) -> Arc<bundle::SigningKey> {
        self.engine.lock().await.signing_key()
    }

    /// Returns the agent's epoch, or 0 before the first session.
    pub(crate) fn epoch(&self) -> u64 {
        self.status.lock().unwrap_or_else(PoisonError::into_inner).engine.epoch
    }

    /// Returns the cluster ID, once the coordinators have provided it.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner).engine.cluster
    }

    /// Waits for the first session with the coordinators, and returns the cluster ID.
    pub(crate) async fn wait_for_cluster(&self) -> ClusterId {
        loop {
            match self.cluster() {
                Some(cluster) => return cluster,
                None => tokio::time::sleep(Duration::from_secs(1)).await,
            }
        }
    }

    /// Returns whether there is no backup, or the newest one lacks a source as it is now
    /// configured.
    pub(crate) fn lacks_a_source(&self) -> bool {
        self.status.lock().unwrap_or_else(PoisonError::into_inner).engine.lacks_a_source
    }

    /// Returns the error code if backups have been failing for a long time.
    pub(crate) fn failing(&self) -> Option<Code> {
        let state = self.status.lock().unwrap_or_else(PoisonError::into_inner);
        let (code, first, last) = state.failing?;
        // Storage that rejected one backup, such as a full bucket, would reject the next one too.
        let is_lasting = UNREACHABLE_CODES.contains(&code) || code == Code::NoSpace;
        let last = if is_lasting { self.env.clock.elapsed_millis() } else { last };
        (last.saturating_sub(first) >= FAILING_MILLIS).then_some(code)
    }

    /// Returns the monitor of the disk on which backups are encrypted.
    pub(crate) fn disk(&self) -> &AgentDiskMonitor {
        &self.disk
    }

    /// Raises and clears findings.
    pub(crate) async fn send_findings(
        &self,
        (raise, clear): (Vec<v1::Finding>, Vec<v1::Finding>),
    ) -> Result<(), ApiError> {
        self.engine.lock().await.findings().send(raise, clear).await
    }

    /// Places a hold on one of the cluster's backups. Works while a backup is running.
    pub(crate) async fn hold(&self, backup: Sequence, until: LogTime) -> Result<(), ApiError> {
        backup::store::hold(&self.client, &self.cluster, backup, until).await
    }

    /// Shuts the engine down gracefully, after any running backup has ended.
    pub(crate) async fn close(&self) {
        self.crashes.set_working(false);
        self.engine.lock().await.close().await;
    }

    /// Reserves the single slot for an on-demand backup, or returns a busy error.
    fn admit(&self) -> Result<OnDemandBackupGuard, ApiError> {
        let mut status = self.status.lock().unwrap_or_else(PoisonError::into_inner);
        if status.is_asked {
            let message = "another on-demand backup is running: try again when it finishes";
            return Err(ApiError::new(Code::Busy, message));
        }
        status.is_asked = true;
        Ok(OnDemandBackupGuard(self.status.clone()))
    }

    /// Acquires the engine for an on-demand backup.
    ///
    /// Waits for a running automatic backup however long it takes, because that backup may have
    /// missed recent changes. Also waits for the agent's occasional coordinator calls.
    async fn acquire_engine(
        &self,
        progress: &dyn Progress,
    ) -> Result<(OwnedMutexGuard<()>, OwnedMutexGuard<Engine>), ApiError> {
        // Stay queued for the lock. Otherwise back-to-back change-triggered backups would starve
        // this one.
        let mut engine = std::pin::pin!(async {
            (self.all_sources.clone().lock_owned().await, self.engine.clone().lock_owned().await)
        });
        let mut begun = Instant::now();
        loop {
            if let Ok(engine) = tokio::time::timeout(ENGINE_POLL_INTERVAL, &mut engine).await {
                return Ok(engine);
            }
            if self.is_busy() {
                progress.on(ProgressEvent::begin(Phase::Waiting));
                begun = Instant::now();
            }
            if begun.elapsed() > ENGINE_LOCK_TIMEOUT {
                let reason = self.client.current_error();
                let reason =
                    reason.map_or_else(|| "see the agent's log".to_owned(), |e| e.to_string());
                return Err(ApiError::new(
                    Code::Unavailable,
                    format!("the agent is still connecting to the coordinators: {reason}"),
                ));
            }
        }
    }

    fn is_busy(&self) -> bool {
        self.status.lock().unwrap_or_else(PoisonError::into_inner).is_busy()
    }

    fn update_status(&self, change: impl FnOnce(&mut LocalServiceState)) {
        let mut status = self.status.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut status);
        let is_working = status.is_starting || status.is_busy();
        self.crashes.set_working(is_working && !self.stop.is_cancelled());
    }

    /// Runs one backup until it finishes or the agent stops.
    async fn back_up(
        &self,
        engine: &mut Engine,
        request: BackupRequest,
        progress: Arc<dyn Progress>,
    ) -> Result<v1::Point, BackupError> {
        self.update_status(|status| status.busy = true);
        let began = self.env.clock.elapsed_millis();
        let running = async {
            self.heartbeat_sender.require_active().await?;
            engine.run(request, progress).await
        };
        let result = tokio::select! {
            result = running => result,
            () = self.stop.cancelled() => Err(BackupError::Interrupted),
        };
        let took_ms = self.env.clock.elapsed_millis().saturating_sub(began);
        self.disk.record_result(&result);
        // The coordinators may be reachable but unable to store anything.
        let is_fleet_away = result.as_ref().is_err_and(|it| UNREACHABLE_CODES.contains(&it.code()))
            && !self.heartbeat_sender.is_confirmed();
        self.update_status(|status| {
            (status.busy, status.is_starting) = (false, false);
            status.engine = engine.status();
            status.last_error = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
            let now = self.env.clock.elapsed_millis();
            status.failing = match &result {
                // Unreachable sources have their own finding, and unreachable coordinators cannot
                // receive one.
                Ok(_)
                | Err(BackupError::Sources(_) | BackupError::Interrupted | BackupError::Held(_)) => {
                    None
                }
                Err(_) if is_fleet_away => None,
                Err(error) => {
                    let first = status.failing.map_or(began, |(_, first, _)| first);
                    Some((error.code(), first, now))
                }
            };
        });
        crate::health::telemetry::backup_ended(&result, took_ms, &self.failures);
        result
    }
}

impl GuardHost for LocalAgentService {
    fn back_up_all(&self) -> BoxFuture<'_, Result<v1::Point, GuardError>> {
        // Calls the inherent method, which takes precedence.
        Box::pin(async { Ok(Self::back_up_all(self).await?) })
    }

    fn access(&self) -> BoxFuture<'_, Option<AgentBackupAccess>> {
        Box::pin(async {
            if self.heartbeat_sender.is_standby() {
                return None;
            }
            self.engine.lock().await.access()
        })
    }

    fn persist_state(&self) -> BoxFuture<'_, Result<(), backup::files::HomeError>> {
        Box::pin(self.mirror.save())
    }

    fn delay_reload(&self) -> BoxFuture<'_, Box<dyn Send + '_>> {
        Box::pin(async { Box::new(self.work.read().await) as Box<dyn Send> })
    }

    fn raise(&self, finding: v1::Finding) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(self.send_findings((vec![finding], Vec::new())))
    }

    fn list_open_findings(&self) -> BoxFuture<'_, Result<Vec<v1::Finding>, ApiError>> {
        Box::pin(async { self.engine.lock().await.findings().list_open().await })
    }

    fn record_restore(
        &self,
        controller: &str,
        backup: Sequence,
        result: Result<(usize, usize, Sequence), Code>,
    ) {
        crate::health::telemetry::controller_restored(controller, backup, result);
    }
}

type ProgressStream =
    std::pin::Pin<Box<dyn Stream<Item = Result<v1::BackupProgress, Status>> + Send + 'static>>;

#[tonic::async_trait]
impl LocalAgent for LocalAgentService {
    type BackupNowStream = ProgressStream;

    async fn backup_now(
        &self,
        request: Request<v1::BackupNowRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let request = request.into_inner();
        let asked = self.admit()?;
        let (events, listener) = mpsc::channel(EVENTS_MAX);
        let (last, end) = tokio::sync::oneshot::channel();
        let request = BackupRequest {
            limit_bytes_per_second: request.limit_bytes_per_second,
            full: request.full,
            ..BackupRequest::default()
        };
        let progress = Arc::new(ProgressForwarder {
            events,
            env: self.env.clone(),
            last_sent: Mutex::new((0, Phase::Done)),
        });
        let local = self.clone();
        // Use a separate task, so that the backup continues if the client disconnects.
        let backup: BoxFuture<'static, ()> = Box::pin(async move {
            let (turn, engine) = match local.acquire_engine(&*progress).await {
                Ok(engine) => engine,
                Err(error) => {
                    drop(asked);
                    return drop(last.send(Err(error.into())));
                }
            };
            let (result, status) = local.prefetch_and_back_up(engine, request, progress).await;
            let EngineStatus { incomplete, read_failures, is_unconfirmed, .. } = status;
            let incomplete = [vec![incomplete], read_failures].concat().join("; ");
            // Release these first, so that the client can request another backup as soon as it gets
            // the result.
            drop((turn, asked));
            let message = match &result {
                Ok(backup) => Ok(v1::BackupProgress {
                    phase: Phase::Done.as_str().to_owned(),
                    items: backup.items,
                    bytes_done: backup.added_bytes,
                    bytes_total: backup.added_bytes,
                    point: Some(backup.clone()),
                    incomplete,
                    unconfirmed: is_unconfirmed,
                    ..v1::BackupProgress::default()
                }),
                Err(error) => Err(error.to_api_error().into()),
            };
            if let Err(error) = result
                && error.code() == Code::StaleEpoch
            {
                // The agent exits on the first fatal error, so the channel has no capacity for
                // more.
                let _ = local.fatal.try_send(error);
            }
            // The client may have disconnected.
            let _ = last.send(message);
        });
        self.env.spawn.task("backup", backup);
        let events = BackupProgressStream {
            listener,
            client: self.client.clone(),
            last: None,
            last_error: None,
        };
        let events = stream::unfold(events, |mut events| async move {
            events.next().await.map(|event| (Ok(event), events))
        });
        let end = stream::once(async move {
            end.await.unwrap_or_else(|_| {
                Err(ApiError::new(
                    Code::Internal,
                    "the agent stopped running the requested backup without reporting a result",
                )
                .into())
            })
        });
        Ok(Response::new(Box::pin(futures::StreamExt::chain(events, end))))
    }

    async fn get_agent_status(
        &self,
        _request: Request<v1::GetAgentStatusRequest>,
    ) -> Result<Response<v1::GetAgentStatusResponse>, Status> {
        let status = self.status.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(Response::new(v1::GetAgentStatusResponse {
            cluster_name: self.cluster.clone(),
            epoch: status.engine.epoch,
            head_sequence: status.engine.head_sequence,
            state: if status.is_busy() { "backing-up" } else { "idle" }.to_owned(),
            last_error: status.last_error.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            waits_for: self
                .client
                .current_error()
                .map(|reason| reason.to_string())
                .unwrap_or_default(),
        }))
    }
}

/// Passes each request to the service of the current configuration.
pub(crate) struct CurrentAgentService(pub(crate) watch::Receiver<LocalAgentService>);

impl CurrentAgentService {
    fn get(&self) -> LocalAgentService {
        self.0.borrow().clone()
    }
}

#[tonic::async_trait]
impl LocalAgent for CurrentAgentService {
    type BackupNowStream = ProgressStream;

    async fn backup_now(
        &self,
        request: Request<v1::BackupNowRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let LocalAgentService { config_file, env, stop, .. } = self.get();
        if let Some(file) = config_file {
            stop.run_until_cancelled(file.wait_for_pending_change(&env)).await;
        }
        self.get().backup_now(request).await
    }

    async fn get_agent_status(
        &self,
        request: Request<v1::GetAgentStatusRequest>,
    ) -> Result<Response<v1::GetAgentStatusResponse>, Status> {
        self.get().get_agent_status(request).await
    }
}

/// The progress stream of an on-demand backup, including the reason for any delay.
struct BackupProgressStream {
    listener: mpsc::Receiver<v1::BackupProgress>,
    client: Arc<FleetClient>,
    last: Option<v1::BackupProgress>,
    /// The coordinator error last sent to the client.
    last_error: Option<(Code, String)>,
}

impl BackupProgressStream {
    /// Returns the next event, or `None` when the backup has ended.
    async fn next(&mut self) -> Option<v1::BackupProgress> {
        loop {
            let event = tokio::time::timeout(STALL_REPORT_DELAY, self.listener.recv()).await;
            let failure = self.client.current_error();
            let is_reported =
                failure.as_ref().map(ApiError::code) == self.last_error.as_ref().map(|t| t.0);
            if !is_reported {
                // Do not report momentary errors.
                let is_new = event.is_err() || failure.is_none();
                self.last_error =
                    failure.filter(|_| is_new).map(|reason| (reason.code(), reason.to_string()));
            }
            let waits_for =
                self.last_error.as_ref().map(|last_error| last_error.1.clone()).unwrap_or_default();
            match event {
                Ok(event) => {
                    let mut event = event?;
                    if event.waits_for.is_empty() {
                        event.waits_for = waits_for;
                    }
                    self.last = Some(event.clone());
                    return Some(event);
                }
                Err(_) if is_reported => {}
                Err(_) => {
                    return Some(v1::BackupProgress {
                        waits_for,
                        ..self.last.clone().unwrap_or_default()
                    });
                }
            }
        }
    }
}

/// Forwards progress events with rate limiting.
struct ProgressForwarder {
    events: mpsc::Sender<v1::BackupProgress>,
    env: Env,
    last_sent: Mutex<(u64, Phase)>,
}

impl Progress for ProgressForwarder {
    fn on_wait(&self, reason: &str) {
        let (phase, waits_for) = (Phase::Scanning.as_str().to_owned(), reason.to_owned());
        let _ = self.events.try_send(v1::BackupProgress { phase, waits_for, ..Default::default() });
    }

    fn on(&self, event: ProgressEvent) {
        {
            let mut last_sent = self.last_sent.lock().unwrap_or_else(PoisonError::into_inner);
            let now = self.env.clock.elapsed_millis();
            if last_sent.1 == event.phase && now.saturating_sub(last_sent.0) < EVENT_INTERVAL_MILLIS
            {
                return;
            }
            *last_sent = (now, event.phase);
        }
        // A slow client misses some events.
        let _ = self.events.try_send(v1::BackupProgress {
            phase: event.phase.as_str().to_owned(),
            items: event.items,
            items_changed: event.items_changed,
            bytes_done: event.bytes_done,
            bytes_total: event.bytes_total,
            ..v1::BackupProgress::default()
        });
    }
}

/// An error from creating the local socket.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen on the local socket {}: {source}; to use another path, set `socket = \
     \"/run/...\"` in agent.toml",
    backup::text::escape::path(path)
)]
pub struct SocketError {
    pub path: PathBuf,
    pub source: std::io::Error,
}
