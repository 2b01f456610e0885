//! Builds the timeline of items that changed between a cluster's consecutive backups. Submodules
//! match item names and render diffs for each kind of source. [`point::history`] reads the backups.

mod diff;
mod labels;
mod name_matcher;
mod name_search;
mod render;
#[cfg(test)]
mod tests;
mod timeline;

use std::ops::ControlFlow;

use point::history::{BackupView, HistoryItemFilter, HistoryReader, UnreadBackups, walk};
use point::opened::PointError;
use point::point_store::PointInfo;
use point::progress::Progress;
use proto_types::LogTime;

pub use diff::{ChangedItem, PointDiff, diff};
pub use labels::matching_labels;
pub use name_matcher::{ItemNameMatcher, nearest};
pub use name_search::NameSearch;
pub(crate) use render::CONTEXT_BYTES_MAX;
use render::context_items;
pub use render::{BackupComparison, ComparedBackup, DiffDetail, TEXT_BYTES_MAX, render_changes};
pub use timeline::{
    ItemVersionRun, RestoreCandidate, RestoreCandidateIndex, Timeline, TimelinePoint, TimelineStep,
};

/// Computes the changes between consecutive backups, given newest first, back to the first one
/// older than `since`. Fails in the same cases as [`point::history::search`].
#[proto::boxed]
pub async fn timeline(
    reader: &HistoryReader<'_>,
    points: &[PointInfo],
    (wanted, since): (&HistoryItemFilter, Option<LogTime>),
    progress: &dyn Progress,
) -> Result<(Timeline, UnreadBackups), PointError> {
    let mut timeline = Timeline::new(wanted.clone());
    let see = |seen: BackupView| {
        let is_done = since.is_some_and(|since| seen.info.committed_ms < since);
        timeline.add_older(seen);
        if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    // Apply the filter only to changed items, rather than to every item of every full manifest.
    let unread = walk(reader, points, None, progress, see).await?;
    Ok((timeline, unread))
}
