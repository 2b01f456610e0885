//! Gives a namespace its own part of the backups that are open to it, and their history.

use std::collections::HashSet;
use std::sync::Arc;

use backup::history::{
    self, BackupItems, HistoryItemFilter, HistoryReader, ItemChangeKind, ItemPair,
};
use backup::opened::{BackupReadError, OpenedBackup};
use backup::progress::NoProgress;
use backup::source::AgentBackupAccess;
use backup::store::{BackupInfo, BackupSelector, StoreError};
use backup::timeline::{ItemRuns, LostItems, Selection, Timeline, namespace_name, run_at};
use bundle::{Completeness, Item, ItemKey, ItemKind};
use proto::env::Env;
use proto::v1::ListPointsRequest;
use proto::v1::catalog_client::CatalogClient;
use proto_types::{Code, LogTime};
use serde_json::Value;

use super::status::{HistoryEntry, Refusal, reference, timestamp};
use crate::config::select::is_omitted_path;
use crate::objects::namespace_owner::owner_of;
use crate::{CLUSTER_ITEM, ObjectName, TIMELINE_RULES};

/// Limits on the backups that one search reads, and on those that the history shows.
const BACKUPS_MAX: usize = 3000;
const ENTRIES_MAX: usize = 20;
/// The number of backups that a search reads at a time, and a limit on the changes that
/// it keeps.
const BATCH: usize = 200;
const CHANGES_MAX: usize = 50_000;
/// Maximum number of objects that an entry names.
const NAMES_MAX: usize = 5;

/// The backups of one namespace under its present owner.
pub(super) struct NamespaceBackups<'a> {
    pub(super) access: &'a AgentBackupAccess,
    pub(super) env: &'a Env,
    pub(super) source: String,
    pub(super) namespace: String,
    pub(super) owner: String,
    pub(super) cluster_uid: String,
}

/// The reason why a namespace may not use a backup. It reveals nothing about other owners.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Closure {
    /// The backup is of an earlier cluster or agent with the same name.
    Rebuilt,
    Unavailable,
}

impl Closure {
    fn refusal(self, selector: BackupSelector) -> Refusal {
        let message = match (self, selector) {
            (_, BackupSelector::Newest) => {
                "The latest backup does not have this Namespace with its present owner \
                annotation. After the opt-in, wait for the next backup, and then create a new request."
            }
            (Self::Rebuilt, _) => {
                "That backup is from before the cluster was rebuilt or enrolled again, so requests \
                cannot use it. If this request is left over from before that, delete it, also in Git. \
                Otherwise, a cluster admin can restore from the backup with the strongroom CLI."
            }
            (Self::Unavailable, _) => {
                "No such backup is available to this namespace. A backup must have the Namespace \
                with its present owner annotation. A dry run without spec.backup and spec.at lists the recent ones."
            }
        };
        Refusal::new("BackupUnavailable", Code::PointNotFound, message)
    }
}

impl NamespaceBackups<'_> {
    /// Opens a backup, with only the objects in the namespace. The inner error means that it does not
    /// exist or is closed.
    pub(super) async fn open(
        &self,
        selector: BackupSelector,
    ) -> Result<Result<OpenedBackup, Refusal>, BackupReadError> {
        let backup = match self.access.open(selector, self.env).await {
            Err(error) if error.code() == Code::PointNotFound => {
                return Ok(Err(Closure::Unavailable.refusal(selector)));
            }
            Err(error) if error.code() == Code::WrongKey => {
                return Ok(Err(Closure::Rebuilt.refusal(selector)));
            }
            opened => opened?,
        };
        let view = BackupItems::of(&backup, &self.with_identity(Arc::new(|_| false)));
        Ok(match self.closures(&backup, &[view], None).await?[0] {
            Some(closure) => Err(closure.refusal(selector)),
            None => Ok(backup.with_only(&*self.own_objects())),
        })
    }

    /// Reads the timeline of the open backups up to `last`: the latest ones, or the first ones from `since`.
    /// Also returns the time of the earliest backup that an earlier request of this namespace can have used.
    pub(super) async fn timeline(
        &self,
        (last, since): (&OpenedBackup, Option<LogTime>),
        selection: &Selection,
    ) -> Result<(Timeline, LogTime), BackupReadError> {
        let (reader, backups) = (HistoryReader::of(last), self.list(last.info(), since).await?);
        let (tracked, own) = (selection.tracked(&TIMELINE_RULES), self.own_objects());
        let wanted = self.with_identity(Arc::new(move |item| own(item) && tracked(item)));
        let mut timeline = Timeline::new(wanted.clone(), &TIMELINE_RULES);
        let (mut earliest, mut is_whole) = (last.info().committed_ms, backups.len() < BACKUPS_MAX);
        for batch in backups.chunks(BATCH) {
            let read = history::search(
                &reader,
                batch,
                (&wanted, history::SearchDepth::Beginning),
                &NoProgress,
            )
            .await?;
            // The keys of a cluster that was enrolled again may not decrypt them.
            is_whole &= read.unread.is_empty();
            timeline.unreadable.extend(read.unread.iter().map(|it| it.0));
            let known = since.is_none().then_some(&backups[..]);
            let closures = self.closures(last, &read.seen, known).await?;
            for (view, closure) in read.seen.into_iter().zip(closures) {
                if closure != Some(Closure::Unavailable) {
                    earliest = view.info.committed_ms;
                }
                // A backup without the namespace shows its deletion.
                let is_gone = self.is_complete(&view)
                    && view.items.iter().all(|item| item.key.path == CLUSTER_ITEM);
                if closure.is_none() || closure == Some(Closure::Unavailable) && is_gone {
                    timeline.add_older(view);
                }
            }
            if timeline.steps.iter().map(|it| it.pairs.len()).sum::<usize>() > CHANGES_MAX {
                is_whole = false;
                break;
            }
        }
        Ok((timeline, if is_whole { earliest } else { LogTime::default() }))
    }

    /// Returns for each of `views` why it is closed, if it is. They are sorted newest first, like the known
    /// `backups`.
    async fn closures(
        &self,
        through: &OpenedBackup,
        views: &[BackupItems],
        backups: Option<&[BackupInfo]>,
    ) -> Result<Vec<Option<Closure>>, BackupReadError> {
        let (reader, mut earlier) = (HistoryReader::of(through), Vec::new());
        // An incomplete backup may have objects of any backup since the last complete one.
        if let Some(BackupItems { info: oldest, .. }) =
            views.last().filter(|it| !self.is_complete(it))
        {
            let backups = match backups {
                Some(backups) => backups,
                None => &self.list(oldest, None).await?,
            };
            let is_complete = |info: &&BackupInfo| {
                let mut source_statuses = info.proofs.iter();
                info.sequence < oldest.sequence
                    && source_statuses.any(|it| it.source == self.source && it.state == "proved")
            };
            let complete = Vec::from_iter(backups.iter().find(is_complete).cloned());
            let wanted =
                (&self.with_identity(Arc::new(|_| false)), history::SearchDepth::Beginning);
            earlier = history::search(&reader, &complete, wanted, &NoProgress).await?.seen;
        }
        let mut closures = Vec::new();
        let mut known: Option<([Option<&Item>; 2], Option<Closure>)> = None;
        for view in views.iter().chain(&earlier).rev() {
            let identity = self.identity_keys().map(|key| view.items.get(&key));
            let closure = match known {
                Some((same, closure)) if same == identity => closure,
                _ => self.closure(&reader, view).await?,
            };
            known = Some((identity, closure));
            let is_trusted = self.is_complete(view) || closures.last() == Some(&None);
            closures.push(closure.or((!is_trusted).then_some(Closure::Unavailable)));
        }
        Ok(closures.into_iter().rev().take(views.len()).collect())
    }

    /// Returns `None` if a backup is of this cluster, and has the namespace with this owner.
    async fn closure(
        &self,
        reader: &HistoryReader<'_>,
        view: &BackupItems,
    ) -> Result<Option<Closure>, BackupReadError> {
        let keys = self.identity_keys();
        let items: Vec<_> =
            keys.iter().filter_map(|key| Some((&view.info, view.items.get(key)?))).collect();
        let contents = reader.contents(&items).await?;
        let parsed = contents.iter().flatten().filter_map(|it| backup::json::parse(it).ok());
        let uid =
            |cluster: &Value| cluster["kubeSystemUid"].as_str().map(|it| it == self.cluster_uid);
        Ok(match &parsed.collect::<Vec<Value>>()[..] {
            [cluster, namespace]
                if uid(cluster) == Some(true) && owner_of(namespace) == Some(&self.owner) =>
            {
                None
            }
            [cluster, ..] if uid(cluster) == Some(false) => Some(Closure::Rebuilt),
            _ => Some(Closure::Unavailable),
        })
    }

    fn is_complete(&self, view: &BackupItems) -> bool {
        view.source_statuses
            .iter()
            .any(|it| it.source == self.source && it.state == Completeness::Complete)
    }

    fn identity_keys(&self) -> [ItemKey; 2] {
        [CLUSTER_ITEM.to_vec(), format!("core/Namespace/{}", self.namespace).into_bytes()]
            .map(|path| ItemKey { source: self.source.clone(), path })
    }

    fn with_identity(&self, objects: HistoryItemFilter) -> HistoryItemFilter {
        let keys = self.identity_keys();
        Arc::new(move |item| keys.contains(&item.key) || objects(item))
    }

    pub(super) fn own_objects(&self) -> HistoryItemFilter {
        let (source, namespace) = (self.source.clone(), Some(self.namespace.clone()));
        Arc::new(move |item| {
            item.kind == ItemKind::Object
                && item.key.source == source
                && !is_omitted_path(&item.key.path)
                && ObjectName::parse(&item.key.path).is_some_and(|it| it.namespace == namespace)
        })
    }

    /// Lists the backups up to `last`, newest first. With `since`, it lists one batch from that time on.
    async fn list(
        &self,
        last: &BackupInfo,
        since: Option<LogTime>,
    ) -> Result<Vec<BackupInfo>, StoreError> {
        let limit = since.map_or(BACKUPS_MAX, |_| BATCH);
        let mut request = ListPointsRequest {
            cluster_name: last.cluster_name.clone(),
            since_ms: since.unwrap_or_default().as_millis(),
            until_ms: last.committed_ms.as_millis(),
            oldest_first: since.is_some(),
            page_size: since.map_or(0, |_| BATCH as u64),
            ..Default::default()
        };
        let mut backups = Vec::new();
        loop {
            let page = self.access.client.call("listing backups", |channel| {
                let request = request.clone();
                async move { CatalogClient::new(channel).list_points(request).await }
            });
            let page = page.await?;
            for backup in page.points.into_iter().filter(|it| it.sequence <= last.sequence.get()) {
                backups.push(BackupInfo {
                    bundles: Vec::new(),
                    ..BackupInfo::from_wire(last.fleet, backup)?
                });
            }
            if page.next_page_token.is_empty() || backups.len() >= limit {
                backups.sort_by_key(|it| std::cmp::Reverse(it.sequence));
                return Ok(backups);
            }
            request.page_token = page.next_page_token;
        }
    }
}

/// Returns whether any version of an object is selected.
pub(super) fn was_selected(lost: &LostItems<'_>, runs: &ItemRuns<'_>) -> bool {
    runs.iter().any(|it| it.change != ItemChangeKind::Deleted && lost.is_selected(it.item))
}

/// Lists the open backups in which selected objects changed, newest first.
pub(super) fn history_entries(lost: &LostItems<'_>) -> Vec<HistoryEntry> {
    let (timeline, all) = (lost.histories.timeline, &lost.histories.runs);
    let Some(namespace) = all.values().find(|it| namespace_name(it[0].item).is_some()) else {
        return Vec::new();
    };
    // The timeline also has backups without the Namespace, which a request cannot use.
    let is_open = |place: usize| {
        run_at(namespace, place).is_some_and(|it| it.change != ItemChangeKind::Deleted)
    };
    let earliest = namespace[namespace.len() - 1].first;
    let selected = all.iter().filter(|(_, runs)| was_selected(lost, runs));
    let selected: HashSet<&ItemKey> = selected.map(|(key, _)| *key).collect();
    let steps = timeline.steps.iter().filter(|it| it.newer < earliest && is_open(it.newer));
    let changes = steps.filter_map(|step| {
        let pairs = Vec::from_iter(step.pairs.iter().filter(|it| selected.contains(&it.item.key)));
        Some((step.newer, describe(&pairs)?))
    });
    let entry = |(place, changes): (usize, String)| HistoryEntry {
        backup: timeline.backups[place].info.id().to_string(),
        time: timestamp(timeline.time(place)),
        changes,
    };
    let first = (earliest, "the earliest state that was found".to_owned());
    changes.chain([first]).take(ENTRIES_MAX).map(entry).collect()
}

/// Names the first changes, or returns `None` if there are none.
fn describe(changes: &[&ItemPair]) -> Option<String> {
    let name = |pair: &&ItemPair| {
        let verb = match pair.change {
            ItemChangeKind::Added => "added",
            ItemChangeKind::Deleted => "deleted",
            _ => "changed",
        };
        format!("{verb} {}", reference(&pair.item.key.path))
    };
    let mut names: Vec<String> = changes.iter().take(NAMES_MAX).map(name).collect();
    names.extend(
        (changes.len() > NAMES_MAX).then(|| format!("and {} more", changes.len() - NAMES_MAX)),
    );
    (!names.is_empty()).then(|| names.join(", "))
}
