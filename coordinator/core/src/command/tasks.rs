//! Commands for tasks, drill records and the schedules that agents follow.

use proto_types::{ClusterId, DrillResult, Epoch, LogIndex, Sequence};

use crate::model::{AgentSchedules, PolicySelectorTerm, TaskKind};

/// See [`crate::Command::CreateTask`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateTask {
    pub kind: TaskKind,
    /// The clusters to select from. If empty, every cluster that is not revoked.
    pub clusters: Vec<ClusterId>,
    /// Label keys with their requirements, which must all hold.
    pub selector: Vec<(String, PolicySelectorTerm)>,
    /// How long a run stays open without a sign of its agent.
    pub ttl_ms: u64,
    /// The backup that a drill of one cluster checks, or `None` for the newest.
    pub sequence: Option<Sequence>,
}

/// See [`crate::Command::CancelTask`] and [`crate::Command::ExpireTask`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskRef {
    pub task: LogIndex,
}

/// See [`crate::Command::UpdateTask`]. A run that has ended is left unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdateTask {
    pub cluster: ClusterId,
    /// The agent's epoch.
    pub epoch: Epoch,
    pub task: LogIndex,
    /// Fails the run. If empty, the run is started or renewed.
    pub error: String,
}

/// See [`crate::Command::RecordDrill`]. A result that is already recorded is not added again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordDrill {
    pub cluster: ClusterId,
    pub result: DrillResult,
    /// The certificate of the user who signed the result, which the proposer has checked against the
    /// signature. Empty if the cluster's key signed it.
    pub certificate: Vec<u8>,
    pub signature: Vec<u8>,
    /// The task whose run this result ends.
    pub task: Option<LogIndex>,
}

/// See [`crate::Command::RecordSchedules`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordSchedules {
    pub cluster: ClusterId,
    pub schedules: AgentSchedules,
}
