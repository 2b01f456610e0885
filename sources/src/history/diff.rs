//! Compares two backups, and lists the items that were added, removed or changed.

use std::collections::BTreeMap;

use backup::diff::{ContentComparison, RenderedChange};
use backup::history::item_comparison::have_same_keys;
use backup::history::items::{find, of_source};
use backup::history::{HistoryItemFilter, HistoryReader, ItemPair};
use backup::inspect::ItemListing;
use backup::items::records::{is_partly_listed, needs_full_restore};
use backup::opened::{BackupReadError, OpenedBackup};
use backup::timeline::is_snapshot_entry;
use bundle::Item;
use serde::Serialize;

use crate::history::{
    BackupComparison, ComparedBackup, DiffDetail, context_items, is_undecrypted, render_changes,
};

/// An item that differs between two backups.
#[derive(Debug, Clone, Serialize)]
pub struct ChangedItem {
    pub old: ItemListing,
    pub new: ItemListing,
    /// Whether the content or link target differs, or may differ.
    pub content: bool,
    /// Whether the mode, owner, time, links or extended attributes differ. Times are ignored
    /// between clusters.
    pub metadata: bool,
    /// Whether the contents could be compared.
    pub compared: bool,
    /// The rendered difference.
    #[serde(flatten)]
    pub told: RenderedChange,
}

/// The differences between two backups.
#[derive(Debug, Clone, Serialize)]
pub struct BackupDiff {
    /// Items only in the newer backup.
    pub added: Vec<ItemListing>,
    /// Items only in the older backup.
    pub removed: Vec<ItemListing>,
    /// Items that are in both and differ.
    pub changed: Vec<ChangedItem>,
}

/// Compares the selected items of two backups.
///
/// Between two clusters, or across a key loss, this fetches the contents of all items with equal
/// sizes. If two clusters have one source each, the source names are ignored. Items inside a snapshot that
/// either backup could not decrypt, or does not list, are not compared.
#[proto::boxed]
pub async fn diff(
    backups: [&OpenedBackup; 2],
    wanted: &HistoryItemFilter,
    is_full: bool,
) -> Result<BackupDiff, BackupReadError> {
    let [old, new] = backups;
    let is_one_cluster = old.info().cluster == new.info().cluster;
    let are_one_source =
        !is_one_cluster && backups.iter().all(|of| of.manifest().source_statuses.len() == 1);
    let (mut hidden, mut partly_listed) = (Vec::new(), Vec::new());
    for manifest in backups.map(OpenedBackup::manifest) {
        let sources = manifest.source_statuses.iter().map(|status| status.source.as_str());
        let older =
            sources.clone().filter(|it| is_partly_listed(of_source(&manifest.items, it).iter()));
        partly_listed.extend(older.map(|source| if are_one_source { "" } else { source }));
        let sources = sources.filter(|it| is_undecrypted(of_source(&manifest.items, it).iter()));
        hidden.extend(sources.map(|source| if are_one_source { "" } else { source }));
    }
    let mut both: BTreeMap<(&str, &[u8]), [Option<&Item>; 2]> = BTreeMap::new();
    for (side, backup) in backups.into_iter().enumerate() {
        for item in &backup.manifest().items {
            let source = if are_one_source { "" } else { &item.key.source };
            let is_unlisted = partly_listed.contains(&source) && needs_full_restore(item);
            let is_hidden = is_snapshot_entry(item) && hidden.contains(&source);
            if !is_unlisted && !is_hidden {
                both.entry((source, &item.key.path)).or_default()[side] = Some(item);
            }
        }
    }
    let has_same_keys = have_same_keys(old.info(), new.info());
    let pair = |[old, new]: [Option<&Item>; 2]| ItemPair::of((old, new), has_same_keys, &**wanted);
    let pairs: Vec<ItemPair> = both.into_values().filter_map(pair).collect();
    let readers = backups.map(HistoryReader::of);
    let beside = backups.map(|of| context_items(&pairs, |key| find(&of.manifest().items, key)));
    let sides = [0, 1].map(|side| ComparedBackup {
        reader: &readers[side],
        info: backups[side].info(),
        beside: &beside[side],
    });
    let detail = DiffDetail { is_full, ..DiffDetail::default() };
    let rendered = render_changes(&[BackupComparison { sides, pairs: &pairs }], detail).await?;
    let mut diff = BackupDiff { added: Vec::new(), removed: Vec::new(), changed: Vec::new() };
    for (pair, rendered) in pairs.iter().zip(rendered.into_iter().flatten()) {
        match pair.sides() {
            [Some(old), Some(new)] => {
                let content = rendered.likeness != ContentComparison::Same;
                let metadata = match is_one_cluster {
                    true => !old.same_metadata(new),
                    false => rendered.has_other_attributes,
                };
                if content || metadata {
                    let compared = rendered.likeness != ContentComparison::Unknown;
                    let (old, new) = (ItemListing::of(old), ItemListing::of(new));
                    diff.changed.push(ChangedItem {
                        old,
                        new,
                        content,
                        metadata,
                        compared,
                        told: rendered,
                    });
                }
            }
            [Some(old), None] => diff.removed.push(ItemListing::of(old)),
            [None, _] => diff.added.push(ItemListing::of(&pair.item)),
        }
    }
    Ok(diff)
}
