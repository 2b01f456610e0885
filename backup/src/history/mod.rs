//! Walks and searches a cluster's backups to find how items changed from one backup to the next.
//!
//! It reads each manifest once instead of opening each backup, and compares two backups with the
//! same full manifest by their deltas alone. Only the `reader` submodule performs I/O.

mod groups;
pub mod item_comparison;
pub mod items;

pub mod reader;

use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use bundle::{Item, SourceMetadata, SourceReading, SourceStatus};
use futures::{StreamExt, stream};
use proto_types::{BundleId, Sequence};

pub use groups::{ChangeBurst, ChangeEvent, added_revision, groups};
pub use item_comparison::{ItemChangeKind, ItemPair};
pub use items::LayeredItems;
pub use reader::HistoryReader;

use crate::opened::{BackupReadError, OpenedBackup};
use crate::progress::{Phase, Progress, ProgressEvent};
use crate::store::{BackupInfo, ByteRange};
use reader::{ManifestView, split_transient_error};

/// Number of manifest entries that limits how far a wide window reads ahead.
const ENTRIES_AT_ONCE: u64 = 200_000;
/// Number of manifests in one request. Typical deltas then fit in its response.
const PREFETCHED_MANIFESTS: usize = 512;

/// A predicate that selects items.
pub type HistoryItemFilter = Arc<dyn Fn(&Item) -> bool + Send + Sync>;

/// Backups that could not be read, with the reason. Their contents are unknown.
pub type UnreadBackups = Vec<(Sequence, String)>;

/// The selected items of one backup.
#[derive(Debug, Clone)]
pub struct BackupItems {
    pub info: BackupInfo,
    pub items: LayeredItems,
    /// The status of each source, according to the manifest.
    pub source_statuses: Vec<SourceStatus>,
    /// Empty in the manifests of older releases.
    pub readings: Vec<SourceReading>,
    /// The preceding manifest that this one names, if that was read.
    pub predecessor: Option<BundleId>,
    /// The metadata of the backup's sources.
    pub metadata: Arc<SourceMetadata>,
}

impl BackupItems {
    /// Selects the items of an opened backup.
    pub fn of(backup: &OpenedBackup, wanted: &HistoryItemFilter) -> Self {
        let items = backup.manifest().items.iter().filter(|item| wanted(item));
        Self {
            info: backup.info().clone(),
            items: LayeredItems::full(items.cloned().collect()),
            source_statuses: backup.manifest().source_statuses.clone(),
            readings: backup.manifest().readings.clone(),
            predecessor: None,
            metadata: Arc::new(backup.manifest().metadata.clone()),
        }
    }
}

/// Returns a filter that selects every item.
pub fn everything() -> HistoryItemFilter {
    Arc::new(|_: &Item| true)
}

/// The result of a history search.
#[derive(Debug, Default)]
pub struct History {
    /// Every backup that was read, newest first.
    pub seen: Vec<BackupItems>,
    /// The backups that could not be read.
    pub unread: UnreadBackups,
}

/// How far back to search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SearchDepth {
    /// Stop at the newest backup that has a matching item.
    Found,
    /// Search all backups.
    Beginning,
}

/// Searches a cluster's backups, given newest first, for matching items.
///
/// Fails if the coordinators are unreachable. A backup that is damaged, pruned or needs another key
/// is listed as unread instead.
#[proto::boxed]
pub async fn search(
    reader: &HistoryReader<'_>,
    backups: &[BackupInfo],
    (wanted, until): (&HistoryItemFilter, SearchDepth),
    progress: &dyn Progress,
) -> Result<History, BackupReadError> {
    let mut all = Vec::new();
    let see = |seen: BackupItems| {
        let is_done = until == SearchDepth::Found && !seen.items.is_empty();
        all.push(seen);
        if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    let unread = walk(reader, backups, Some(wanted), progress, see).await?;
    Ok(History { seen: all, unread })
}

/// Removes and returns the unread backups that are no longer listed, because they were pruned in
/// the meantime.
pub fn take_removed(unread: &mut UnreadBackups, listed: &[BackupInfo]) -> Vec<Sequence> {
    let listed: HashSet<Sequence> = listed.iter().map(|info| info.sequence).collect();
    let removed = unread.extract_if(.., |(sequence, _)| !listed.contains(sequence));
    removed.map(|(sequence, _)| sequence).collect()
}

/// Calls `see` for each readable backup. A manifest stays in memory until the last backup that
/// needs it.
pub async fn walk(
    reader: &HistoryReader<'_>,
    backups: &[BackupInfo],
    wanted: Option<&HistoryItemFilter>,
    progress: &dyn Progress,
    mut see: impl FnMut(BackupItems) -> ControlFlow<()>,
) -> Result<UnreadBackups, BackupReadError> {
    let needs = |info: &BackupInfo| [Some(info.manifest), info.base].into_iter().flatten();
    let mut order: Vec<(BundleId, &BackupInfo)> = Vec::new();
    let mut last_use: HashMap<BundleId, usize> = HashMap::new();
    for (place, info) in backups.iter().enumerate() {
        let new = needs(info).filter(|id| last_use.insert(*id, place).is_none());
        order.extend(new.map(|id| (id, info)));
    }
    let manifests = Vec::from_iter(order.iter().map(|(id, _)| ByteRange::whole(*id)));
    let mut batches = manifests.chunks(PREFETCHED_MANIFESTS).filter(|_| reader.is_exhaustive);
    let mut event =
        ProgressEvent { bytes_total: order.len() as u64, ..ProgressEvent::begin(Phase::Reading) };
    // A full manifest has an entry for each item, and about one for each MiB of content.
    let entries = backups.iter().map(|info| info.items.saturating_add(info.logical_bytes >> 20));
    let window = reader.window(entries, ENTRIES_AT_ONCE);
    let mut reads = stream::iter(order.into_iter().enumerate())
        .map(|(index, (id, info))| {
            let batch =
                index.is_multiple_of(PREFETCHED_MANIFESTS).then(|| batches.next()).flatten();
            async move {
                // The earlier reads have started, and so have taken their part of the previous batch.
                batch.into_iter().for_each(|it| reader.through.store().prefetch(it));
                (id, reader.manifest(id, info, wanted).await)
            }
        })
        .buffered(window);
    let mut parts: HashMap<BundleId, Result<ManifestView, String>> = HashMap::new();
    let mut unread = UnreadBackups::new();
    for (place, info) in backups.iter().enumerate() {
        while needs(info).any(|id| !parts.contains_key(&id)) {
            let Some((id, part)) = reads.next().await else { break };
            parts.insert(id, split_transient_error(part)?);
            event.bytes_done += 1;
            progress.on(event);
        }
        match list(info, &parts).map(&mut see) {
            Ok(ControlFlow::Break(())) => break,
            Ok(ControlFlow::Continue(())) => {}
            Err(reason) => unread.push((info.sequence, reason)),
        }
        for id in needs(info).filter(|id| last_use[id] == place) {
            parts.remove(&id);
        }
    }
    Ok(unread)
}

/// Combines a backup's manifest with its base, applying the same checks as opening the backup.
fn list(
    info: &BackupInfo,
    parts: &HashMap<BundleId, Result<ManifestView, String>>,
) -> Result<BackupItems, String> {
    let part = |id: &BundleId| match parts.get(id) {
        Some(Ok(part)) => Ok(part),
        Some(Err(reason)) => Err(reason.clone()),
        None => Err("its manifest was not read".to_owned()),
    };
    let own = part(&info.manifest)?;
    own.claims.check(info, &own.signer).map_err(|error| error.to_string())?;
    let mut metadata = own.metadata.clone();
    let items = match &info.base {
        None => own.items.clone(),
        Some(base) => {
            let base = part(base)?;
            if !base.claims.base.is_zero() {
                return Err("its base is not a full manifest".to_owned());
            }
            metadata = base.metadata.clone();
            if !own.metadata.is_empty() {
                Arc::make_mut(&mut metadata).extend((*own.metadata).clone());
            }
            own.items.with_base(&base.items)
        }
    };
    let (source_statuses, predecessor) = (own.source_statuses.clone(), Some(own.predecessor));
    let (info, readings) = (info.clone(), own.readings.clone());
    Ok(BackupItems { info, items, source_statuses, readings, predecessor, metadata })
}

#[cfg(test)]
mod tests;
