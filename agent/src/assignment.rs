//! Holds the schedules and tasks from the coordinators. The schedules are saved, so that they apply
//! after a restart while the coordinators are unreachable.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use proto::env::Env;
use proto::schedule::Schedule;
use proto::v1;
use proto_types::{AccessHash, LogTime};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::config::Config;
use crate::interval::ReadHistory;

const FILE: &str = "policy.json";
/// More schedules and tasks than a correct coordinator sends.
const ENTRIES_MAX: usize = 128;

/// The part of the assignment that survives a restart.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct SavedAssignment {
    /// Cron patterns with their time zones.
    schedules: Vec<(String, String)>,
    /// When the last backup of all sources started.
    last_backup_ms: Option<u64>,
    /// By source. It is saved so that a restart does not renew the budgets.
    reads: BTreeMap<String, ReadHistory>,
}

#[derive(Default)]
pub(crate) struct AssignmentState {
    saved: SavedAssignment,
    pub(crate) tasks: Vec<v1::AssignedTask>,
    /// The hash of the access log's last entry, if there is a log.
    pub(crate) access_log_head: Option<AccessHash>,
    /// Whether the cluster has had no backup since the fleet was recovered.
    needs_backup: bool,
    has_retention: Option<bool>,
}

/// The agent's schedules from policies and its open tasks.
#[derive(Clone)]
pub(crate) struct Assignment {
    state: watch::Sender<AssignmentState>,
    own: Option<v1::CronSchedule>,
    /// Locked while the file is written.
    file: Arc<tokio::sync::Mutex<PathBuf>>,
    env: Env,
}

impl Assignment {
    /// Loads the saved schedules. Without them, the next heartbeat delivers them again.
    pub(crate) fn load(config: &Config, env: &Env) -> Self {
        let file = config.state_dir.join(FILE);
        let saved = std::fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok());
        let state = AssignmentState { saved: saved.unwrap_or_default(), ..Default::default() };
        Self {
            state: watch::Sender::new(state),
            own: config.backups.as_ref().map(|backups| backups.schedule.to_message()),
            file: Arc::new(file.into()),
            env: env.clone(),
        }
    }

    /// Returns the same assignment with the agent's own schedule from a new configuration.
    pub(crate) fn reconfigured(&self, config: &Config) -> Self {
        let own = config.backups.as_ref().map(|backups| backups.schedule.to_message());
        Self { own, ..self.clone() }
    }

    /// Returns the schedules that the agent follows, for its heartbeat.
    pub(crate) fn report(&self) -> v1::AgentSchedules {
        let central = self.state.borrow().saved.schedules.clone().into_iter();
        let central = central.map(|(pattern, time_zone)| v1::CronSchedule { pattern, time_zone });
        v1::AgentSchedules { own: self.own.clone(), central: central.collect() }
    }

    /// Takes over the assignment from a heartbeat response. Returns whether the schedules changed.
    pub(crate) async fn update(&self, mut message: v1::AgentAssignment) -> bool {
        message.tasks.truncate(ENTRIES_MAX);
        let schedules = message.schedules.into_iter().take(ENTRIES_MAX);
        let mut schedules: Vec<_> = schedules.map(|it| (it.pattern, it.time_zone)).collect();
        if schedules != self.state.borrow().saved.schedules {
            // A schedule that is left out is not reported, so the policy shows as pending.
            schedules.retain(|(pattern, zone)| Schedule::parse(pattern, zone).is_ok());
        }
        let mut has_changed = false;
        self.state.send_if_modified(|state| {
            has_changed = state.saved.schedules != schedules;
            state.needs_backup = message.needs_backup;
            state.has_retention = Some(message.has_retention);
            let head = AccessHash::from_slice(&message.access_log_head).ok();
            let has_new_head = std::mem::replace(&mut state.access_log_head, head) != head;
            let is_modified = has_changed || has_new_head || state.tasks != message.tasks;
            (state.saved.schedules, state.tasks) = (schedules, message.tasks);
            is_modified
        });
        if has_changed {
            let schedules = self.state.borrow().saved.schedules.clone();
            tracing::info!(?schedules, "the schedules from policies have changed");
            self.save().await;
        }
        has_changed
    }

    /// Returns whether a policy schedules backups.
    pub(crate) fn needs_backup(&self) -> bool {
        self.state.borrow().needs_backup
    }

    pub(crate) fn has_schedule(&self) -> bool {
        !self.state.borrow().saved.schedules.is_empty()
    }

    pub(crate) fn schedules(&self) -> Vec<Schedule> {
        let saved = &self.state.borrow().saved;
        saved
            .schedules
            .iter()
            .filter_map(|(pattern, zone)| Schedule::parse(pattern, zone).ok())
            .collect()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<AssignmentState> {
        self.state.subscribe()
    }

    pub(crate) fn last_backup(&self) -> Option<LogTime> {
        self.state.borrow().saved.last_backup_ms.map(LogTime::from_millis)
    }

    /// Records a backup of all sources, which also serves the policies' schedules.
    pub(crate) async fn record_backup(&self, started: LogTime) {
        self.state.send_if_modified(|state| {
            state.saved.last_backup_ms = Some(started.as_millis());
            false
        });
        if self.has_schedule() {
            self.save().await;
        }
    }

    /// Returns whether a policy prunes the cluster's backups, or `None` before the first heartbeat.
    pub(crate) fn has_retention(&self) -> Option<bool> {
        self.state.borrow().has_retention
    }

    pub(crate) fn read_history(&self, source: &str) -> ReadHistory {
        self.state.borrow().saved.reads.get(source).copied().unwrap_or_default()
    }

    pub(crate) fn set_read_history(&self, source: &str, history: ReadHistory) {
        self.state.send_if_modified(|state| {
            state.saved.reads.insert(source.to_owned(), history);
            false
        });
    }

    pub(crate) async fn save(&self) {
        let locked = self.file.lock().await;
        let json = serde_json::to_vec(&self.state.borrow().saved).unwrap_or_default();
        let file = locked.clone();
        let written =
            self.env.blocking("save the policy", move || backup::files::replace(&file, &json));
        if let Ok(Err(error)) = written.await {
            tracing::warn!(%error, "cannot save the schedules from policies");
        }
    }
}
