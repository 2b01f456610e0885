//! Summarizes the scheduled snapshots of the coordinators' state: the last success, the latest
//! attempt and open problems.

use proto::v1;
use proto_types::LogTime;
use serde::Serialize;

use crate::datetime;

/// The finding kinds that concern snapshots.
const SNAPSHOT_FINDING_KINDS: [&str; 7] = [
    "snapshot-unscheduled",
    "snapshot-failed",
    "snapshot-stale",
    "snapshot-needs-previous-key",
    "snapshot-other-fleet",
    "snapshot-damaged",
    "restored",
];

/// A scheduled snapshot or a failed attempt.
#[derive(Debug, Serialize)]
pub struct ScheduledView {
    pub due: String,
    pub due_ms: u64,
    pub ended: String,
    pub ended_ms: u64,
    pub good: bool,
    pub target: String,
    pub name: String,
    pub log_index: u64,
    pub term: u64,
    pub bytes: u64,
    pub took_ms: u64,
    pub sha256: Option<String>,
    pub problem: String,
}

impl From<&v1::ScheduledSnapshot> for ScheduledView {
    fn from(row: &v1::ScheduledSnapshot) -> Self {
        let time = |ms| datetime::rfc3339(LogTime::from_millis(ms));
        Self {
            due: time(row.due_ms),
            due_ms: row.due_ms,
            ended: time(row.ended_ms),
            ended_ms: row.ended_ms,
            good: row.good,
            target: row.target.clone(),
            name: row.name.clone(),
            log_index: row.log_index,
            term: row.term,
            bytes: row.bytes,
            took_ms: row.took_ms,
            sha256: Some(hex::encode(&row.sha256)).filter(|text| !text.is_empty()),
            problem: row.problem.clone(),
        }
    }
}

/// The latest scheduled snapshots and their problems.
#[derive(Debug, Serialize)]
pub struct SnapshotsView {
    /// Number of times that the fleet was restored from a snapshot.
    pub generation: u32,
    /// Whether a snapshot restore is in progress.
    pub restoring: bool,
    /// Number of log entries since the last successful snapshot.
    pub entries_since: Option<u64>,
    pub last_good: Option<ScheduledView>,
    /// The latest attempt, if it is not the last successful snapshot.
    pub last: Option<ScheduledView>,
    pub findings: Vec<FindingLine>,
}

impl SnapshotsView {
    /// Extracts the view from [`Client::full_status`](crate::Client::full_status).
    pub fn of(status: &v1::GetStatusResponse) -> Self {
        let index = status.read.unwrap_or_default().log_index;
        let good = status.last_good_snapshot.as_ref();
        let last = status.last_snapshot.as_ref().filter(|last| good != Some(*last));
        let findings = status
            .findings
            .iter()
            .filter(|finding| SNAPSHOT_FINDING_KINDS.contains(&&*finding.kind));
        Self {
            generation: status.generation,
            restoring: status.restoring,
            entries_since: good.map(|good| index.saturating_sub(good.log_index)),
            last_good: good.map(ScheduledView::from),
            last: last.map(ScheduledView::from),
            findings: findings
                .map(|finding| FindingLine {
                    kind: finding.kind.clone(),
                    message: finding.message.clone(),
                    remedy: finding.remedy.clone(),
                })
                .collect(),
        }
    }
}

/// A finding about snapshots.
#[derive(Debug, Serialize)]
pub struct FindingLine {
    pub kind: String,
    pub message: String,
    pub remedy: String,
}
