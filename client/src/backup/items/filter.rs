//! Selects the items of a backup by namespace, source, name and labels.

use std::collections::BTreeSet;
use std::sync::Arc;

use backup::OpenedBackup;
use backup::history::{HistoryItemFilter, HistoryReader};
use backup::store::BackupInfo;
use bundle::{Item, ItemKey};
use proto_types::Code;
use source_kubernetes::KindCatalog;
use sources::history::{ItemNameMatcher, NameSearch};

use crate::selector::Selector;
use crate::{Error, Result, Session};

pub(crate) const LIST_ITEMS: &str =
    "to list a backup's items, run `strongroom backup show CLUSTER`";

/// Selects items. The default selects all.
#[derive(Debug, Clone, Default)]
pub struct ItemFilter {
    /// Only Kubernetes objects in these namespaces.
    pub namespace: Vec<String>,
    /// Only items from this source.
    pub source: Option<String>,
}

/// Selects items by a search of their names. The default selects all.
#[derive(Debug, Clone, Default)]
pub struct NameFilter {
    /// Words that must all match, ignoring case: substrings, globs, kinds or `KIND/NAME`.
    pub pattern: String,
    /// Only Kubernetes objects of these kinds.
    pub kinds: Vec<String>,
    /// Only deleted items.
    pub only_deleted: bool,
}

impl NameFilter {
    /// Compiles the pattern and the kinds. Fails if a glob is invalid.
    pub(crate) fn search(&self) -> Result<NameSearch> {
        NameSearch::parse(&self.pattern, &self.kinds)
            .map_err(|error| Error::usage(error.to_string()))
    }
}

/// Sets the level of detail for each change.
#[derive(Debug, Clone, Copy, Default)]
pub struct DiffOptions {
    /// Omits the diffs.
    pub brief: bool,
    /// Does not truncate long diffs. Secret values stay hidden.
    pub full: bool,
}

impl ItemFilter {
    /// Returns a filter for the items with this name, which may be a list of Kubernetes kinds.
    pub(crate) fn name_filter(&self, text: &str, kinds: &Arc<KindCatalog>) -> HistoryItemFilter {
        let named = |term: String| {
            ItemNameMatcher::new(&term, self.source.as_deref(), &self.namespace)
                .with_kinds(kinds.clone())
        };
        let terms = kinds.split_list(text).into_iter().chain([text.to_owned()]);
        let names: Vec<ItemNameMatcher> = terms.map(named).collect();
        Arc::new(move |item: &Item| names.iter().any(|name| name.matches(item)))
    }

    /// Returns the `-n` values that match one of these items.
    pub(crate) fn matched_namespaces<'i>(
        &self,
        items: impl Iterator<Item = &'i Item> + Clone,
    ) -> BTreeSet<String> {
        let is_matched = |namespace: &&String| {
            let named =
                ItemNameMatcher::new("*", self.source.as_deref(), std::slice::from_ref(*namespace));
            items.clone().any(|item| named.matches(item))
        };
        self.namespace.iter().filter(is_matched).cloned().collect()
    }

    /// Warns about each `-n` value that is not among `matched`.
    pub(crate) fn warn_unmatched(&self, matched: &BTreeSet<String>, session: &Session) {
        for namespace in self.namespace.iter().filter(|namespace| !matched.contains(*namespace)) {
            session.observer().warn(&format!("-n {namespace} matches nothing"));
        }
    }

    /// Returns a filter for all items that the flags select, regardless of name.
    pub(crate) fn all(&self) -> HistoryItemFilter {
        if !self.namespace.is_empty() {
            return self.name_filter("*", &Arc::default());
        }
        let source = self.source.clone();
        Arc::new(move |item: &Item| source.as_ref().is_none_or(|name| *name == item.key.source))
    }

    /// Returns a filter for the items that the flags select and the search matches.
    pub(crate) fn searching(&self, search: &NameSearch, kinds: KindCatalog) -> HistoryItemFilter {
        let (search, selected) = (search.clone(), self.all());
        Arc::new(move |item: &Item| search.matches(item, &kinds) && selected(item))
    }

    /// Returns a filter for the items of these backups that the flags and the label selector match.
    /// Fails if they match none.
    pub(crate) async fn choose(
        &self,
        mut labels: ObjectSelection,
        backups: &[&OpenedBackup],
        session: &Session,
    ) -> Result<HistoryItemFilter> {
        let ids: Vec<String> =
            backups.iter().map(|backup| backup.info().id().to_string()).collect();
        let (place, wanted) = (ids.join(" and "), self.all());
        let items = backups.iter().flat_map(|backup| &backup.manifest().items);
        if let Some(error) = self.no_match_error(&place)
            && !items.clone().any(|item| wanted(item))
        {
            return Err(error);
        }
        self.warn_unmatched(&self.matched_namespaces(items), session);
        for backup in backups {
            labels.read_backup(backup, &wanted, session).await?;
        }
        labels.require_match(&place)?;
        Ok(Arc::new(move |item: &Item| wanted(item) && labels.contains(&item.key)))
    }

    /// Returns `true` if no flag was given.
    pub const fn is_empty(&self) -> bool {
        self.namespace.is_empty() && self.source.is_none()
    }

    /// Returns the error for flags that match nothing in `place`, or `None` if no flag was given.
    pub(crate) fn no_match_error(&self, place: &str) -> Option<Error> {
        let source = self.source.iter().map(|source| format!("--source {source}"));
        let options: Vec<_> = self
            .namespace
            .iter()
            .map(|namespace| format!("-n {namespace}"))
            .chain(source)
            .collect();
        let message = format!("nothing in {place} matches {}", options.join(" "));
        let error = Error::new(Code::NothingMatches, message).with_flags_in(&options.join(" "));
        (!options.is_empty()).then(|| error.with_remedy(LIST_ITEMS))
    }
}

/// The objects that match a label selector in at least one of the versions that were read.
#[derive(Clone)]
pub(crate) struct ObjectSelection {
    selector: Selector,
    keys: BTreeSet<ItemKey>,
}

impl ObjectSelection {
    pub(crate) fn new(selector: &Selector) -> Self {
        Self { selector: selector.clone(), keys: BTreeSet::new() }
    }

    pub(crate) fn selects_all(&self) -> bool {
        self.selector.is_empty()
    }

    pub(crate) fn contains(&self, key: &ItemKey) -> bool {
        self.selects_all() || self.keys.contains(key)
    }

    /// Reads the labels of these versions. An unreadable object may match, so it is included with a warning.
    pub(crate) async fn read(
        &mut self,
        reader: &HistoryReader<'_>,
        versions: impl Iterator<Item = (&BackupInfo, &Item)>,
        session: &Session,
    ) -> Result<()> {
        if self.selects_all() {
            return Ok(());
        }
        for (item, unread) in
            sources::history::matching_labels(reader, versions.collect(), &self.selector).await?
        {
            if let (true, Some(reason)) = (self.keys.insert(item.key.clone()), unread) {
                let path = path_of(item);
                session
                    .observer()
                    .warn(&format!("including {path}, whose labels cannot be read: {reason}"));
            }
        }
        Ok(())
    }

    /// Reads the labels of the wanted objects in one backup.
    pub(crate) async fn read_backup(
        &mut self,
        backup: &OpenedBackup,
        wanted: &HistoryItemFilter,
        session: &Session,
    ) -> Result<()> {
        let items = backup.manifest().items.iter().filter(|item| wanted(item));
        self.read(&HistoryReader::of(backup), items.map(|item| (backup.info(), item)), session)
            .await
    }

    /// Fails if a selector matched no object in `place`.
    pub(crate) fn require_match(&self, place: &str) -> Result<()> {
        if self.selects_all() || !self.keys.is_empty() {
            return Ok(());
        }
        let message =
            format!("no Kubernetes object in {place} matches the selector {}", self.selector);
        Err(Error::new(Code::NothingMatches, message).with_remedy(
            "check the labels; in this command, -l selects objects by their Kubernetes labels, not clusters",
        ))
    }
}

/// Returns an item's path for display.
pub(crate) fn path_of(item: &Item) -> String {
    match item.key.path.as_slice() {
        b"" => ".".to_owned(),
        path => String::from_utf8_lossy(path).into_owned(),
    }
}
