//! `strongroom snapshot status`: shows the last successful scheduled snapshot and any problems with
//! the schedule.

use agent::escape::plain;
use client::{Result, datetime};
use proto::v1;
use proto_types::{ByteCount, LogTime};
use serde::Serialize;

use crate::context::Context;
use crate::output::{count, is_wide};

/// The finding kinds that concern snapshots.
const SNAPSHOT_FINDING_KINDS: [&str; 5] =
    ["snapshot-unscheduled", "snapshot-failed", "snapshot-stale", "snapshot-damaged", "restored"];

/// A scheduled snapshot or a failed attempt.
#[derive(Debug, Serialize)]
struct ScheduledView {
    due: String,
    due_ms: u64,
    ended: String,
    ended_ms: u64,
    good: bool,
    target: String,
    name: String,
    log_index: u64,
    term: u64,
    bytes: u64,
    took_ms: u64,
    sha256: Option<String>,
    problem: String,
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

#[derive(Debug, Serialize)]
struct SnapshotsView {
    /// Number of times that the fleet was restored from a snapshot.
    generation: u32,
    /// Whether a snapshot restore is in progress.
    restoring: bool,
    /// Number of log entries since the last successful snapshot.
    entries_since: Option<u64>,
    last_good: Option<ScheduledView>,
    /// The latest attempt, if it is not the last successful snapshot.
    last: Option<ScheduledView>,
    findings: Vec<FindingLine>,
}

#[derive(Debug, Serialize)]
struct FindingLine {
    kind: String,
    message: String,
    remedy: String,
}

impl SnapshotsView {
    fn of(status: &v1::GetStatusResponse) -> Self {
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

    fn describe(&self, now: LogTime) -> String {
        let mut text = match &self.last_good {
            None => {
                "last good   none: no scheduled snapshot has been saved (see [snapshots] in the \
                 coordinator config); manual snapshots are not listed here\n"
                    .to_owned()
            }
            Some(good) => {
                let age = datetime::age(LogTime::from_millis(good.ended_ms), now);
                let position = if is_wide() {
                    let entries = count(self.entries_since.unwrap_or(0), "entry");
                    format!("log index   {} in term {}, {entries} ago\n", good.log_index, good.term)
                } else {
                    String::new()
                };
                format!(
                    "last good   {} ago, {}\nlocation    {} in {}\nduration    {} ms\n{position}",
                    age,
                    ByteCount::new(good.bytes),
                    plain(&good.name),
                    plain(&good.target),
                    good.took_ms,
                )
            }
        };
        if let Some(last) = &self.last {
            text.push_str(&format!("last try    {}: {}\n", last.ended, plain(&last.problem)));
        }
        if self.generation > 0 {
            text.push_str(&format!("generation  {}\n", self.generation));
        }
        if self.restoring {
            text.push_str("restoring   a snapshot is being restored into this fleet\n");
        }
        for finding in &self.findings {
            text.push_str(&format!("{}: {}\n", plain(&finding.kind), plain(&finding.message)));
            text.push_str(&format!("  {}\n", plain(&finding.remedy)));
        }
        text
    }
}

pub(super) async fn run(context: &Context) -> Result<()> {
    let client = context.connect()?;
    let status = client.full_status(false).await?;
    let now = context.log_now().max(LogTime::from_millis(status.log_time_ms));
    let view = SnapshotsView::of(&status);
    context.screen.show(&view, |view| view.describe(now))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(index: u64, good: bool) -> v1::ScheduledSnapshot {
        v1::ScheduledSnapshot {
            ended_ms: 60_000,
            target: "file:///backups".into(),
            name: "fleet-7.snapshot".into(),
            log_index: index,
            good,
            problem: if good { String::new() } else { "the disk is full".into() },
            ..v1::ScheduledSnapshot::default()
        }
    }

    #[test]
    fn snapshot_status_shows_last_success_and_later_failure() {
        let read = v1::ReadInfo { log_index: 50, ..v1::ReadInfo::default() };
        let status = v1::GetStatusResponse {
            read: Some(read),
            last_snapshot: Some(row(40, false)),
            last_good_snapshot: Some(row(30, true)),
            ..v1::GetStatusResponse::default()
        };
        let view = SnapshotsView::of(&status);
        assert_eq!((view.entries_since, view.last.is_some()), (Some(20), true));
        let text = view.describe(LogTime::from_millis(3_660_000));
        for part in ["fleet-7.snapshot in file:///backups", "duration", "the disk is full"] {
            assert!(text.contains(part), "{part} in {text}");
        }
        let same = v1::GetStatusResponse {
            last_snapshot: Some(row(30, true)),
            last_good_snapshot: Some(row(30, true)),
            ..v1::GetStatusResponse::default()
        };
        assert!(SnapshotsView::of(&same).last.is_none(), "it is told once");
        let none = SnapshotsView::of(&v1::GetStatusResponse::default());
        assert!(none.describe(LogTime::ZERO).contains("none"));
    }
}
