//! Agent heartbeat, which ensures that only one instance of a cluster's agent is active.
//!
//! A cloned machine, a restored volume or a second replica runs from a copy of the agent's
//! directory and has the same identity. Every instance sends a heartbeat every few seconds, and the
//! coordinators keep all but one on standby. A backup requires a recent confirmation.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use backup::retry_log::RetryLog;
use bytes::Bytes;
use proto::backoff::retry_delays;
use proto::env::Env;
use proto::fleet_client::FleetClient;
use proto::v1::backup_client::BackupClient;
use proto::v1::{AgentProcess, AgentVersion, AttendRequest};
use proto_types::{Code, Level, SessionId};
use tokio::sync::Notify;

use crate::assignment::Assignment;
use crate::backup_error::BackupError;
use crate::config::Config;
use crate::health::readiness::SessionHealth;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// Delay of the heartbeat that reports new schedules.
const REPORT_DELAY: Duration = Duration::from_millis(250);
/// Maximum backoff while the coordinators reject the agent. Each rejected request adds an audit
/// event.
const REJECTED_BACKOFF_MAX: Duration = Duration::from_secs(600);
/// How long a confirmation from the coordinators stays valid.
const FRESH_MS: u64 = 10_000;
/// Timeout for the final heartbeat at shutdown.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the agent's version, as reported to the coordinators.
pub(crate) fn version() -> AgentVersion {
    AgentVersion {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        level: Level::NEWEST.get().into(),
    }
}

/// This process's identity and its latest active or standby status.
#[derive(Clone)]
pub(crate) struct AgentHeartbeatSender {
    client: Arc<FleetClient>,
    env: Env,
    process: AgentProcess,
    /// Delivered by each response.
    pub(crate) assignment: Assignment,
    waits: RetryLog,
    activity: Arc<Mutex<AgentActivity>>,
}

#[derive(Default)]
struct AgentActivity {
    /// When the agent was last confirmed as active.
    confirmed_ms: Option<u64>,
    /// When and why the agent was put on standby.
    held: Option<(u64, String)>,
    /// The error code of the last heartbeat, if it failed.
    error: Option<Code>,
    /// Whether the session with the coordinators has been opened.
    has_session: bool,
    /// Whether the schedules have changed since the last heartbeat reported them.
    has_new_schedules: bool,
}

impl AgentHeartbeatSender {
    /// Creates the heartbeat for an agent with the given directory ID and location ID.
    pub(crate) fn new(
        client: Arc<FleetClient>,
        env: Env,
        directory: SessionId,
        place: SessionId,
        assignment: Assignment,
    ) -> Self {
        let host = crate::platform::host_name().unwrap_or_else(|| "an unknown host".to_owned());
        let process = AgentProcess {
            directory_id: Bytes::copy_from_slice(directory.as_bytes()),
            place_id: Bytes::copy_from_slice(place.as_bytes()),
            host: host.trim().to_owned(),
            started_ms: env.clock.now().as_millis(),
            acts: false,
        };
        let waits = RetryLog::new("another agent", env.clock.clone());
        Self { client, env, process, assignment, waits, activity: Arc::default() }
    }

    /// Returns the heartbeat of the same process for a new configuration.
    pub(crate) fn reconfigured(&self, client: Arc<FleetClient>, config: &Config) -> Self {
        Self { client, assignment: self.assignment.reconfigured(config), ..self.clone() }
    }

    /// Fails if this instance is on standby. Sends a heartbeat first unless there is a recent
    /// confirmation.
    pub(crate) async fn require_active(&self) -> Result<(), BackupError> {
        if self.is_confirmed() {
            return Ok(());
        }
        self.send_heartbeat(false).await
    }

    /// Returns whether the coordinators have answered a recent heartbeat.
    pub(crate) fn is_confirmed(&self) -> bool {
        let confirmed_ms = self.with(|activity| activity.confirmed_ms);
        let now_ms = self.env.clock.elapsed_millis();
        confirmed_ms.is_some_and(|at| now_ms.saturating_sub(at) < FRESH_MS)
    }

    /// Returns whether another instance is known to be active.
    pub(crate) fn is_standby(&self) -> bool {
        self.with(|activity| activity.held.is_some())
    }

    /// Records that the session with the coordinators is open.
    pub(crate) fn record_session_opened(&self) {
        self.with(|activity| activity.has_session = true);
    }

    /// Returns the reason why the agent is not ready, if any.
    pub(crate) fn readiness(&self) -> Result<(), String> {
        let health = self.with(|activity| SessionHealth {
            is_open: activity.has_session,
            is_standby: activity.held.is_some(),
            confirmed_ms: activity.confirmed_ms,
            error: activity.error,
        });
        health.readiness(self.env.clock.elapsed_millis())
    }

    /// Sends a heartbeat every few seconds, and whenever `retry_now` is notified, forever.
    pub(crate) async fn run(&self, retry_now: &Notify) -> Infallible {
        let mut delays = retry_delays(HEARTBEAT_INTERVAL, REJECTED_BACKOFF_MAX);
        let mut delay = HEARTBEAT_INTERVAL;
        let fleet = RetryLog::new("fleet", self.env.clock.clone());
        loop {
            if self.with(|activity| std::mem::take(&mut activity.has_new_schedules)) {
                delay = REPORT_DELAY;
            }
            let _ = tokio::time::timeout(delay, retry_now.notified()).await;
            let result = self.send_heartbeat(false).await;
            match &result {
                Ok(()) | Err(BackupError::Held(_)) => fleet.succeeded(),
                // Before the first confirmation, the code that opens the session reports the error.
                Err(error) if self.with(|activity| activity.confirmed_ms.is_some()) => {
                    fleet.failed(error.code(), error);
                }
                Err(_) => {}
            }
            delay = match result {
                Err(error) if !error.code().is_retryable() => {
                    delays.next().unwrap_or(REJECTED_BACKOFF_MAX)
                }
                Ok(()) | Err(_) => {
                    delays = retry_delays(HEARTBEAT_INTERVAL, REJECTED_BACKOFF_MAX);
                    HEARTBEAT_INTERVAL
                }
            };
        }
    }

    /// Announces shutdown, so that another instance can take over without waiting for a timeout.
    pub(crate) async fn leave(&self) {
        let _ = tokio::time::timeout(LEAVE_TIMEOUT, self.send_heartbeat(true)).await;
    }

    fn with<T>(&self, look: impl FnOnce(&mut AgentActivity) -> T) -> T {
        look(&mut self.activity.lock().unwrap_or_else(PoisonError::into_inner))
    }

    async fn send_heartbeat(&self, leaves: bool) -> Result<(), BackupError> {
        let now_ms = self.env.clock.elapsed_millis();
        let request = self.with(|activity| AttendRequest {
            process: Some(AgentProcess {
                acts: activity.confirmed_ms.is_some(),
                ..self.process.clone()
            }),
            waits_ms: activity.held.as_ref().map_or(0, |(since, _)| now_ms.saturating_sub(*since)),
            leaves,
            agent: Some(version()),
            schedules: Some(self.assignment.report()),
        });
        let asked =
            self.client.call("checking whether this agent is the active instance", |channel| {
                let request = request.clone();
                async move { BackupClient::new(channel).attend(request).await }
            });
        let held = match asked.await {
            Ok(answer) => {
                self.client.add_members(answer.coordinators).await;
                if let Some(assignment) = answer.assignment
                    && self.assignment.update(assignment).await
                {
                    self.with(|activity| activity.has_new_schedules = true);
                }
                answer.held
            }
            Err(error) => {
                self.with(|activity| activity.error = Some(error.code()));
                return Err(error.into());
            }
        };
        self.with(|activity| activity.error = None);
        if held.is_empty() {
            self.with(|activity| (activity.confirmed_ms, activity.held) = (Some(now_ms), None));
            self.waits.succeeded();
            return Ok(());
        }
        self.with(|activity| {
            let since = activity.held.take().map_or(now_ms, |(since, _)| since);
            (activity.confirmed_ms, activity.held) = (None, Some((since, held.clone())));
        });
        self.waits.failed(Code::Busy, &held);
        Err(BackupError::Held(held))
    }
}
