//! Names the namespaces behind a data loss finding. Coordinators know no names (invariant K1), so
//! this compares the backups that the finding holds with their neighbors.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use backup::history::HistoryItemFilter;
use backup::source::loss_scope::{ItemPlace, LossScope, NAMESPACE_KIND};
use backup::store::BackupInfo;
use backup::timeline::{self, Timeline, namespace_name, run_at};
use bundle::Item;
use proto_types::LogTime;
use sources::history::RULES;

use super::versions::{Deletions, deletion_args};
use crate::backup::BackupKey;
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
    /// The `restore` arguments that reverse the deletion.
    pub restore_args: Vec<String>,
    /// The IDs of the losses that are known not to include it.
    pub other_losses: Vec<u64>,
}

fn deletions(timeline: &Timeline, held: &BTreeSet<u64>) -> Vec<DeletedNamespace> {
    let (all, number) =
        (Deletions::of(timeline), |place: usize| timeline.backups[place].info.sequence.get());
    let places = (0..timeline.backups.len()).rev().filter(|place| held.contains(&number(*place)));
    let found = places
        .flat_map(|place| all.namespaces.iter().map(move |it| (place, it)))
        .filter_map(|(place, event)| {
            let (namespace, shown) = (event.namespace?, event.versions.last()?.shown);
            let runs = &all.histories.runs[&namespace.key];
            // Older agents hold a backup in which the namespace is already terminating.
            let lifetimes = all.histories.lifetimes(runs);
            run_at(runs, place)
                .filter(|it| it.change != backup::history::ItemChangeKind::Deleted)?;
            lifetimes
                .iter()
                .rfind(|it| it.first >= place)
                .filter(|it| it.deleted == Some(shown))?;
            Some(DeletedNamespace {
                source: namespace.key.source.clone(),
                name: namespace_name(namespace)?.to_owned(),
                held: number(place),
                last_backup: number(event.before(timeline)?),
                deleted: event.until,
                is_time_exact: !timeline.follows_gap(shown),
                is_recreated: timeline.is_live(&runs[0]),
                restore_args: deletion_args(timeline, event)?,
                other_losses: Vec::new(),
            })
        });
    found.collect()
}

impl Client {
    /// Returns the namespaces of the `held` backups that were deleted, once for each held backup.
    /// Backups that cannot be read are skipped.
    #[proto::boxed]
    pub async fn deleted_namespaces(
        &self,
        cluster: &str,
        held: &BTreeSet<u64>,
        keys: &[BackupKey],
    ) -> Result<Vec<DeletedNamespace>> {
        let repository = self.repository();
        let heads = Mutex::new(repository.heads()?);
        let backups = repository.open_history(cluster, None, keys, &heads).await?;
        repository.save_heads(&mut heads.lock().unwrap_or_else(PoisonError::into_inner))?;

        // The listing is newest first.
        let (all, mut indexes) = (&backups.infos, BTreeSet::from([0_usize]));
        for index in (0..all.len()).filter(|index| held.contains(&all[*index].sequence.get())) {
            indexes.extend(index.saturating_sub(LATER_BACKUPS)..=index + EARLIER_BACKUPS);
        }
        let selected: Vec<BackupInfo> =
            indexes.into_iter().filter_map(|index| all.get(index).cloned()).collect();
        let wanted: HistoryItemFilter =
            Arc::new(|item: &Item| sources::kind_of_object(item).is_some());
        let (reader, (bar, listener)) =
            (backups.reader(keys, 4), self.session().manifest_progress());
        let found = timeline::read(&reader, &selected, (&wanted, None), &RULES, &listener).await;
        bar.finish();
        let (timeline, _) = found?;
        let mut found = deletions(&timeline, held);
        for loss in repository.findings(cluster).await?.into_iter().filter_map(|it| it.loss) {
            let Some(scope) = LossScope::decrypt(backups.opened.keyring(), loss.id, &loss.scope)
            else {
                continue;
            };
            for namespace in &mut found {
                let place =
                    ItemPlace { area: namespace.name.clone(), kind: NAMESPACE_KIND.to_owned() };
                namespace.other_losses.extend((!scope.has(&place)).then_some(loss.id));
            }
        }
        Ok(found)
    }
}
