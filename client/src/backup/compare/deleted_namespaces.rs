//! Names the namespaces behind a data loss finding. Coordinators know no names (invariant K1), so
//! this compares the backups that the finding holds with their neighbors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use bundle::Item;
use point::history::{self, BackupView, HistoryItemFilter, SearchDepth};
use point::point_store::PointInfo;
use proto_types::LogTime;

use crate::backup::PointKey;
use crate::backup::items::targets::{defined_namespace, is_deleted};
use crate::{Client, Result};

/// Number of backups that are read before and after each held one.
const EARLIER_BACKUPS: usize = 16;
const LATER_BACKUPS: usize = 64;

/// A namespace that is in a held backup, and was deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeletedNamespace {
    pub source: String,
    pub name: String,
    /// The number of the held backup.
    pub held: u64,
    /// The number of a backup from just before the deletion began.
    pub last_backup: u64,
    /// Commit time of the first backup that shows the deletion.
    pub deleted: LogTime,
    /// Whether that backup directly follows `last_backup`. Otherwise, the deletion may be earlier.
    pub is_time_exact: bool,
    /// Whether the newest backup has a namespace of this name again.
    pub is_recreated: bool,
    /// Whether the cluster has other sources.
    pub has_other_sources: bool,
}

/// The namespaces of one backup.
struct NamespaceListing {
    sequence: u64,
    committed: LogTime,
    /// For each source, whether it was read. An absent namespace of any other source proves nothing.
    sources: BTreeMap<String, bool>,
    /// For each source and name, whether the namespace is not terminating.
    namespaces: BTreeMap<(String, String), bool>,
}

impl NamespaceListing {
    fn of(view: &BackupView) -> Self {
        let namespace = |item: &Item| {
            Some(((item.key.source.clone(), defined_namespace(item)?), !is_deleted(item)))
        };
        let sources = view.info.proofs.iter().map(|it| (it.source.clone(), it.state != "failed"));
        Self {
            sequence: view.info.sequence.get(),
            committed: view.info.committed_ms,
            sources: sources.collect(),
            namespaces: view.items.iter().filter_map(namespace).collect(),
        }
    }
}

/// Finds the deletions in `listings`, which are oldest first.
fn deletions(listings: &[NamespaceListing], held: &BTreeSet<u64>) -> Vec<DeletedNamespace> {
    let mut found = Vec::new();
    for (index, listing) in listings.iter().enumerate().filter(|it| held.contains(&it.1.sequence)) {
        for key in listing.namespaces.keys() {
            let is_live = |it: &NamespaceListing| it.namespaces.get(key) == Some(&true);
            let is_gone =
                |it: &NamespaceListing| !is_live(it) && it.sources.get(&key.0) == Some(&true);
            // Older agents hold a backup in which the namespace is already terminating.
            let Some(start) = listings[..=index].iter().rposition(is_live) else { continue };
            let Some(distance) = listings[start..].iter().position(is_gone) else { continue };
            let (earlier, after) = (&listings[..start + distance], &listings[start + distance]);
            let Some(before) = earlier.iter().rposition(is_live) else { continue };
            let last_backup = earlier[before].sequence;
            found.push(DeletedNamespace {
                source: key.0.clone(),
                name: key.1.clone(),
                held: listing.sequence,
                last_backup,
                deleted: after.committed,
                is_time_exact: last_backup + 1 == after.sequence,
                is_recreated: listings.last().is_some_and(is_live),
                has_other_sources: listing.sources.len() > 1,
            });
        }
    }
    found
}

impl Client {
    /// Returns the namespaces of the `held` backups that were deleted, once for each held backup.
    /// Backups that cannot be read are skipped.
    #[proto::boxed]
    pub async fn deleted_namespaces(
        &self,
        cluster: &str,
        held: &BTreeSet<u64>,
        keys: &[PointKey],
    ) -> Result<Vec<DeletedNamespace>> {
        let repository = self.repository();
        let heads = Mutex::new(repository.heads()?);
        let backups = repository.open_history(cluster, None, keys, &heads).await?;
        repository.save_heads(&mut heads.lock().unwrap_or_else(PoisonError::into_inner))?;

        // The listing is newest first.
        let (all, mut indexes) = (&backups.points, BTreeSet::from([0_usize]));
        for index in (0..all.len()).filter(|index| held.contains(&all[*index].sequence.get())) {
            indexes.extend(index.saturating_sub(LATER_BACKUPS)..=index + EARLIER_BACKUPS);
        }
        let selected: Vec<PointInfo> =
            indexes.into_iter().filter_map(|index| all.get(index).cloned()).collect();
        let wanted: HistoryItemFilter = Arc::new(|item: &Item| defined_namespace(item).is_some());
        let (reader, (bar, listener)) =
            (backups.reader(keys, 4), self.session().manifest_progress());
        let found =
            history::search(&reader, &selected, (&wanted, SearchDepth::Beginning), &listener).await;
        bar.finish();
        let listings: Vec<_> = found?.seen.iter().rev().map(NamespaceListing::of).collect();
        Ok(deletions(&listings, held))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_namespace_is_dated_from_its_termination() {
        // One backup per character: `n` has the namespace, `~` has it terminating, `-` lacks it,
        // and in `!` its source failed.
        for (backups, held, expected) in [
            ("nn~-", 2, Some((2, 3, false))),
            ("nn~~-", 4, Some((2, 3, false))),
            ("nnn-n", 1, Some((3, 4, true))),
            ("n!-", 1, Some((1, 3, false))),
            ("n!", 1, None),
            ("n-nn", 3, None),
            ("-n-", 1, None),
        ] {
            let listing = |(sequence, state): (u64, char)| {
                let namespace = (("k".to_owned(), "shop".to_owned()), state == 'n');
                NamespaceListing {
                    sequence,
                    committed: LogTime::from_millis(sequence),
                    sources: [("k".to_owned(), state != '!')].into(),
                    namespaces: "n~".contains(state).then_some(namespace).into_iter().collect(),
                }
            };
            let listings: Vec<_> = (1..).zip(backups.chars()).map(listing).collect();
            let found = deletions(&listings, &BTreeSet::from([held])).pop();
            let found = found.map(|it| (it.last_backup, it.deleted.as_millis(), it.is_recreated));
            assert_eq!(found, expected, "{backups}");
        }
    }
}
