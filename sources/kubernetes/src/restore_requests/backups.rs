//! Gives a namespace its own part of the backups that are open to it, and their history.

use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;


use backup::history::{
    self, BackupItems, HistoryItemFilter, HistoryReader, ItemChangeKind, ItemPair,
};
use backup::opened::{BackupReadError, OpenedBackup};
use backup::progress::NoProgress;
use backup::restore::RestoreItemSelection;
use backup::source::AgentBackupAccess;
use backup::store::{BackupInfo, BackupSelector, StoreError};
use backup::timeline::{Selection, Timeline};
use bundle::{BlobId, Completeness, Item, ItemKey, ItemKind, Piece};
use proto::env::Env;
use proto::v1::ListPointsRequest;
use proto::v1::catalog_client::CatalogClient;
use proto_types::{Code, LogTime};
use serde_json::Value;

use super::status::{HistoryEntry, Refusal, reference, timestamp};
use crate::config::select::is_omitted_path;
use crate::objects::namespace_owner::owner_of;

use crate::{CLUSTER_ITEM, ObjectName, TIMELINE_RULES};

/// Limits on the backups that one search reads, on the states that it keeps and on those that it shows.
const BACKUPS_MAX: usize = 3000;
const STATES_MAX: usize = 100;
const ENTRIES_MAX: usize = 20;
/// The number of backups that the search for a deletion reads at a time, and a limit on the changes that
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

    /// Reads the timeline of the open backups from `last` back to `since`. Also returns the time of the earliest
    /// backup that an earlier request of this namespace can have used.
    pub(super) async fn timeline(
        &self,
        (last, since): (&OpenedBackup, LogTime),
        selection: &Selection,
    ) -> Result<(Timeline, LogTime), BackupReadError> {
        let (reader, backups) = (HistoryReader::of(last), self.list(last.info(), since).await?);
        let (tracked, own) = (selection.tracked(&TIMELINE_RULES), self.own_objects());
        let wanted = self.with_identity(Arc::new(move |item| own(item) && tracked(item)));
        let mut timeline = Timeline::new(wanted.clone(), &TIMELINE_RULES);
        let (mut earliest, mut is_whole) = (last.info().committed_ms, backups.len() < BACKUPS_MAX);
        for batch in backups.chunks(BATCH) {
            let read = history::search(&reader, batch, (&wanted, history::SearchDepth::Beginning), &NoProgress).await?;
            // The keys of a cluster that was enrolled again may not decrypt them.
            is_whole &= read.unread.is_empty();
            timeline.unreadable.extend(read.unread.iter().map(|it| it.0));
            let closures = self.closures(last, &read.seen, Some(&backups)).await?;
            for (view, closure) in read.seen.into_iter().zip(closures) {
                if closure != Some(Closure::Unavailable) {
                    earliest = view.info.committed_ms;
                }
                // A backup without the namespace shows its deletion.
                let is_gone = self.is_complete(&view) && view.items.iter().all(|item| item.key.path == CLUSTER_ITEM);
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

    /// Lists the open backups up to `last` in which `selected` objects changed, newest first.
    pub(super) async fn history(
        &self,
        last: &OpenedBackup,
        selected: HistoryItemFilter,
        by_content: &RestoreItemSelection,
    ) -> Result<Vec<HistoryEntry>, BackupReadError> {
        let own = self.own_objects();
        let selected: HistoryItemFilter = Arc::new(move |item| own(item) && selected(item));
        let backups = self.list(last.info(), LogTime::default()).await?;
// The oldest backup of each series that has the same objects, owner and completeness.
        let mut states: Vec<BackupItems> = Vec::new();
        let see = |view: BackupItems| {
            states.pop_if(|newer| {
                self.is_complete(newer) == self.is_complete(&view)
                    && changes(&view, newer, &|_| true).is_empty()
            });
            states.push(view);
            if states.len() < STATES_MAX {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        let (reader, wanted) = (HistoryReader::of(last), self.with_identity(selected.clone()));
        history::walk(&reader, &backups, Some(&wanted), &NoProgress, see).await?;
        let mut closures = self.closures(last, &states, Some(&backups)).await?.into_iter();
        states.retain(|_| closures.next() == Some(None));
        let mut versions = HashMap::new();
        for state in states.iter().filter(|_| by_content.needs_content()) {
            versions
                .extend(state.items.iter().map(|item| (content_id(item), (&state.info, item))));
        }
        let versions = Vec::from_iter(versions.into_values());
        let matches = reader.map_contents(&versions, |it| by_content.matches_content(it)).await?;
        let matching = versions.iter().zip(matches).filter(|(_, matches)| *matches != Ok(false));
        let matching: HashSet<_> = matching.map(|((_, item), _)| &item.key).collect();
        let selected = |item: &Item| {
            selected(item) && (!by_content.needs_content() || matching.contains(&item.key))
        };
        let entry = |(index, state): (usize, &BackupItems)| {
            let changes = match states.get(index + 1) {
                Some(older) => describe(&changes(older, state, &selected))?,
                None => "the earliest state that was found".to_owned(),
            };
            let info = &state.info;
            Some(HistoryEntry {
                backup: info.id().to_string(),
                time: timestamp(info.committed_ms),
                changes,
            })
        };
        Ok(states.iter().enumerate().filter_map(entry).take(ENTRIES_MAX).collect())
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
                None => &self.list(oldest, LogTime::default()).await?,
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
        let (mut closures, mut known) = (Vec::new(), HashMap::new());
        for view in views.iter().chain(&earlier).rev() {
            let identity = self.identity_keys().map(|key| view.items.get(&key).map(content_id));
            let closure = match known.get(&identity) {
                Some(closure) => *closure,
                None => self.closure(&reader, view).await?,
            };
            known.insert(identity, closure);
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

    /// Lists the backups from `last` back to the first one before `since`.
    async fn list(&self, last: &BackupInfo, since: LogTime) -> Result<Vec<BackupInfo>, StoreError> {
        let (cluster_name, until_ms) = (last.cluster_name.clone(), last.committed_ms.as_millis());
        let mut request = ListPointsRequest { cluster_name, until_ms, back_to_ms: since.as_millis(), ..Default::default() };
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
            if page.next_page_token.is_empty() || backups.len() >= BACKUPS_MAX {
                return Ok(backups);
            }
            request.page_token = page.next_page_token;
        }
    }
}

/// Identifies the content of an object.
fn content_id(item: &Item) -> Vec<BlobId> {
    let id = |piece: &Piece| match piece {
        Piece::Blob { id, .. } => Some(*id),
        Piece::Hole { .. } => None,
    };
    item.content.iter().filter_map(id).collect()
}

fn changes(older: &BackupItems,
    newer: &BackupItems,
    wanted: &dyn Fn(&Item) -> bool,
) -> Vec<ItemPair> {
    older
        .items
        .candidates(&newer.items)
        .filter_map(|pair| ItemPair::of(pair, true, wanted))
        .collect()
}

/// Names the first changes, or returns `None` if there are none.
fn describe(changes: &[ItemPair]) -> Option<String> {
    let name = |pair: &ItemPair| {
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
