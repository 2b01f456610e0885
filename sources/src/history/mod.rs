//! Builds the timeline of items that changed between a cluster's consecutive backups. Submodules
//! match item names and render diffs for each kind of source. [`backup::history`] reads the backups.

mod diff;
mod labels;
mod name_matcher;
mod name_search;
mod render;
#[cfg(test)]
mod tests;
mod timeline;

use std::ops::ControlFlow;

use backup::history::{
    BackupItems, HistoryItemFilter, HistoryReader, LayeredItems, UnreadBackups, walk,
};
use backup::opened::BackupReadError;
use backup::progress::Progress;
use backup::store::BackupInfo;
use bundle::{Item, ItemKind, SourceStatus};
use proto_types::LogTime;

pub use diff::{BackupDiff, ChangedItem, diff};
pub use labels::matching_labels;
pub use name_matcher::{ItemNameMatcher, nearest};
pub use name_search::NameSearch;
pub(crate) use render::CONTEXT_BYTES_MAX;
use render::context_items;
pub use render::{BackupComparison, ComparedBackup, DiffDetail, TEXT_BYTES_MAX, render_changes};
pub use source_vault::{is_undecrypted, shows_decryption};
pub use timeline::{
    BackupMetadata, ItemVersionRun, RestoreCandidate, RestoreCandidateIndex, Timeline,
    TimelineStep, UndecryptedPeriod,
};

/// Computes the changes between consecutive backups, given newest first, back to the first one
/// older than `since`. Fails in the same cases as [`backup::history::search`].
#[proto::boxed]
pub async fn timeline(
    reader: &HistoryReader<'_>,
    backups: &[BackupInfo],
    (wanted, since): (&HistoryItemFilter, Option<LogTime>),
    progress: &dyn Progress,
) -> Result<(Timeline, UnreadBackups), BackupReadError> {
    let mut timeline = Timeline::new(wanted.clone());
    let see = |seen: BackupItems| {
        let is_done = since.is_some_and(|since| seen.info.committed_ms < since);
        timeline.add_older(seen);
        if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    // Apply the filter only to changed items, rather than to every item of every full manifest.
    let unread = walk(reader, backups, None, progress, see).await?;
    Ok((timeline, unread))
}

/// Returns the sources of a backup whose snapshots the agent could not decrypt. The backup says nothing
/// about the items inside them.
pub fn undecrypted_sources(statuses: &[SourceStatus], items: &LayeredItems) -> Vec<String> {
    let sources = statuses.iter().map(|status| &status.source);
    sources.filter(|source| is_undecrypted(items.of_source(source))).cloned().collect()
}

/// Returns whether an item describes something inside a snapshot.
fn is_snapshot_entry(item: &Item) -> bool {
    item.kind == ItemKind::Record && !item.key.path.is_empty()
}
