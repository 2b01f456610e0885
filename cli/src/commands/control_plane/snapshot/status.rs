//! `strongroom snapshot status`: shows the last successful scheduled snapshot of the coordinators'
//! state, and any problems with the schedule.

use backup::text::escape::plain;
use client::server::snapshots::schedule::SnapshotsView;
use client::{Result, datetime};
use proto_types::{ByteCount, LogTime};

use crate::context::Context;
use crate::output::{count, is_wide};

fn describe(view: &SnapshotsView, now: LogTime) -> String {
    let mut text = match &view.last_good {
        None => "last good   none: no scheduled snapshot has been saved (see [snapshots] in the \
             coordinator config); manual snapshots are not listed here\n"
            .to_owned(),
        Some(good) => {
            let age = datetime::age(LogTime::from_millis(good.ended_ms), now);
            let position = if is_wide() {
                let entries = count(view.entries_since.unwrap_or(0), "entry");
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
    if let Some(last) = &view.last {
        text.push_str(&format!("last try    {}: {}\n", last.ended, plain(&last.problem)));
    }
    if view.generation > 0 {
        text.push_str(&format!("generation  {}\n", view.generation));
    }
    if view.restoring {
        text.push_str("restoring   a snapshot is being restored into this fleet\n");
    }
    for finding in &view.findings {
        text.push_str(&format!("{}: {}\n", plain(&finding.kind), plain(&finding.message)));
        text.push_str(&format!("  {}\n", plain(&finding.remedy)));
    }
    text
}

pub(super) async fn run(context: &Context) -> Result<()> {
    let client = context.connect()?;
    let status = client.full_status(false).await?;
    let now = context.log_now().max(LogTime::from_millis(status.log_time_ms));
    let view = SnapshotsView::of(&status);
    context.screen.show(&view, |view| describe(view, now))
}

#[cfg(test)]
mod tests {
    use proto::v1;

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
        let text = describe(&view, LogTime::from_millis(3_660_000));
        for part in ["fleet-7.snapshot in file:///backups", "duration", "the disk is full"] {
            assert!(text.contains(part), "{part} in {text}");
        }
        let same = v1::GetStatusResponse {
            last_snapshot: Some(row(30, true)),
            last_good_snapshot: Some(row(30, true)),
            ..v1::GetStatusResponse::default()
        };
        assert!(SnapshotsView::of(&same).last.is_none(), "the snapshot is shown once");
        let none = SnapshotsView::of(&v1::GetStatusResponse::default());
        assert!(describe(&none, LogTime::ZERO).contains("none"));
    }
}
