//! Gives a namespace its own part of the backups that are open to it, and their history.

use std::ops::ControlFlow;
use std::sync::Arc;

use backup::history::{
    self, BackupItems, HistoryItemFilter, HistoryReader, ItemChangeKind, ItemPair,
};
use backup::opened::{BackupReadError, OpenedBackup};
use backup::progress::NoProgress;
use backup::source::AgentBackupAccess;
use backup::store::{BackupInfo, BackupSelector, StoreError};
use bundle::{Completeness, Item, ItemKey, ItemKind};
use proto::env::Env;
use proto::v1::ListPointsRequest;
use proto::v1::catalog_client::CatalogClient;
use proto_types::Code;
use serde_json::Value;

use super::status::{HistoryEntry, reference, timestamp};
use crate::config::select::is_omitted_path;
use crate::objects::namespace_owner::owner_of;
use crate::{CLUSTER_ITEM, ObjectName};

/// Limits on the backups that one search reads, on the states that it keeps and on those that it shows.
const BACKUPS_MAX: usize = 3000;
const STATES_MAX: usize = 100;
const ENTRIES_MAX: usize = 20;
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

impl NamespaceBackups<'_> {
    /// Opens a backup, with only the objects in the namespace. Returns `None` if it does not exist or
    /// is closed.
    pub(super) async fn open(
        &self,
        selector: BackupSelector,
    ) -> Result<Option<OpenedBackup>, BackupReadError> {
        let backup = match self.access.open(selector, self.env).await {
            Err(error) if matches!(error.code(), Code::PointNotFound | Code::WrongKey) => {
                return Ok(None);
            }
            opened => opened?,
        };
        let view = BackupItems::of(&backup, &self.with_identity(Arc::new(|_| false)));
        let is_open = !self.open_states(&backup, vec![view], None).await?.is_empty();
        Ok(is_open.then(|| backup.with_only(&*self.own_objects())))
    }

    /// Lists the open backups up to `last` in which `selected` objects changed, newest first.
    pub(super) async fn history(
        &self,
        last: &OpenedBackup,
        selected: HistoryItemFilter,
    ) -> Result<Vec<HistoryEntry>, BackupReadError> {
        let own = self.own_objects();
        let selected: HistoryItemFilter = Arc::new(move |item| own(item) && selected(item));
        let backups = self.list(last.info()).await?;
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
        let states = self.open_states(last, states, Some(backups)).await?;
        let entry = |(index, state): (usize, &BackupItems)| {
            let changes = match states.get(index + 1) {
                Some(older) => describe(&changes(older, state, &*selected))?,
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

    /// Returns the `views` that are open. They are sorted newest first, like the known `backups`.
    async fn open_states(
        &self,
        through: &OpenedBackup,
        mut views: Vec<BackupItems>,
        backups: Option<Vec<BackupInfo>>,
    ) -> Result<Vec<BackupItems>, BackupReadError> {
        let (reader, count) = (HistoryReader::of(through), views.len());
        // An incomplete backup may have objects of any backup since the last complete one.
        if let Some(oldest) =
            views.last().filter(|it| !self.is_complete(it)).map(|it| it.info.clone())
        {
            let backups = match backups {
                Some(backups) => backups,
                None => self.list(&oldest).await?,
            };
            let is_complete = |info: &BackupInfo| {
                let mut source_statuses = info.proofs.iter();
                info.sequence < oldest.sequence
                    && source_statuses.any(|it| it.source == self.source && it.state == "proved")
            };
            let complete = Vec::from_iter(backups.into_iter().find(is_complete));
            let wanted =
                (&self.with_identity(Arc::new(|_| false)), history::SearchDepth::Beginning);
            views.extend(history::search(&reader, &complete, wanted, &NoProgress).await?.seen);
        }
        let (mut is_previous_open, mut open) = (false, Vec::new());
        for (index, view) in views.into_iter().enumerate().rev() {
            is_previous_open = (is_previous_open || self.is_complete(&view))
                && self.is_own(&reader, &view).await?;
            open.extend((is_previous_open && index < count).then_some(view));
        }
        open.reverse();
        Ok(open)
    }

    /// Returns whether a backup is of this cluster, and has the namespace with this owner.
    async fn is_own(
        &self,
        reader: &HistoryReader<'_>,
        view: &BackupItems,
    ) -> Result<bool, BackupReadError> {
        let keys = self.identity_keys();
        let items: Vec<_> =
            keys.iter().filter_map(|key| Some((&view.info, view.items.get(key)?))).collect();
        let contents = reader.contents(&items).await?;
        let parsed = contents.iter().flatten().filter_map(|it| serde_json::from_slice(it).ok());
        Ok(matches!(&parsed.collect::<Vec<Value>>()[..], [cluster, namespace]
            if cluster["kubeSystemUid"] == *self.cluster_uid && owner_of(namespace) == Some(&self.owner)))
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

    fn own_objects(&self) -> HistoryItemFilter {
        let (source, namespace) = (self.source.clone(), Some(self.namespace.clone()));
        Arc::new(move |item| {
            item.kind == ItemKind::Object
                && item.key.source == source
                && !is_omitted_path(&item.key.path)
                && ObjectName::parse(&item.key.path).is_some_and(|it| it.namespace == namespace)
        })
    }

    /// Lists the backups up to `last`, newest first.
    async fn list(&self, last: &BackupInfo) -> Result<Vec<BackupInfo>, StoreError> {
        let (cluster_name, until_ms) = (last.cluster_name.clone(), last.committed_ms.as_millis());
        let mut request = ListPointsRequest { cluster_name, until_ms, ..Default::default() };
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

fn changes(
    older: &BackupItems,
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
