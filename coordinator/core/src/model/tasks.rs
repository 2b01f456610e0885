//! State rows for tasks, which ask agents for a backup or a drill.

use imbl::OrdMap;
use proto_types::{ClusterId, LogIndex, LogTime, Sequence};
use std::sync::Arc;

/// All tasks that are open or ended recently. A task's ID is the log index of its creation.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct TaskTable {
    pub(crate) tasks: OrdMap<LogIndex, Arc<Task>>,
    pub(crate) runs: OrdMap<(ClusterId, LogIndex), TaskRun>,
}

/// The work that a task asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskKind {
    Backup,
    Drill,
}

impl TaskKind {
    /// Returns the name used in the audit log.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Drill => "drill",
        }
    }
}

/// A request to the agents of one or more clusters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Task {
    pub kind: TaskKind,
    /// The backup that a drill checks, or `None` for the newest.
    pub sequence: Option<Sequence>,
    /// The user's name, or empty if a policy required the task.
    pub created_by: String,
    pub created: LogTime,
    /// How long a run stays open without a sign of its agent.
    pub ttl_ms: u64,
    /// The selected clusters, sorted. Each has a run, unless it has been deleted since.
    pub clusters: Vec<ClusterId>,
}

/// The part of a task that one cluster's agent runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskRun {
    pub state: TaskRunState,
    /// Log time of the last change or renewal.
    pub updated: LogTime,
    /// The backup that was committed or drilled.
    pub sequence: Option<Sequence>,
    /// An error code and source names, if the run failed.
    pub error: String,
}

impl TaskRun {
    /// Returns whether the run is open although its time has passed.
    pub fn is_expired(&self, task: &Task, now: LogTime) -> bool {
        self.state.is_open() && now.millis_since(self.updated) >= task.ttl_ms
    }
}

/// The state of a [`TaskRun`]. Only open runs change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskRunState {
    Pending,
    Running,
    Succeeded,
    Failed,
    /// The agent did not start or renew the run in time.
    Expired,
    Canceled,
    /// The agent's version does not run tasks.
    Unsupported,
}

impl TaskRunState {
    /// Returns whether the run is pending or running.
    pub const fn is_open(self) -> bool {
        matches!(self, Self::Pending | Self::Running)
    }
}
