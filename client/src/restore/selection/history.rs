//! Reads which items of a restore's selection each backup has. It reads manifests, and decrypts
//! each version of an item only if a filter needs its content.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use backup::OpenedBackup;
use backup::history::{
    self, BackupItems, HistoryItemFilter, HistoryReader, SearchDepth, UnreadBackups,
};
use backup::patterns::Patterns;
use backup::restore::RestoreItemSelection;
use backup::store::BackupInfo;
use bundle::{Item, ItemKind};
use source_kubernetes::{KindCatalog, ObjectFilter};

use super::missing::matches_item;
use super::objects::ObjectSearch;
use super::request::patterns;
use crate::backup::items::targets::{defined_namespace, is_deleted, object_name};
use crate::backup::last_good::{LiveItem, LossSpans, PartContents, PartState, content_hash, hash};
use crate::restore::{ObjectQuery, RestoreRequest};
use crate::{Result, Session};

/// A part of a selection that can be deleted separately: a named object, a Helm release, a
/// namespace or a pattern.
pub(super) struct SelectionPart {
    label: String,
    pub(super) choice: RestoreItemSelection,
    object: Option<ObjectSearch>,
    has_several_sources: bool,
    /// Whether it is a whole Helm release, which is deleted once its records are.
    needs_record: bool,
}

impl SelectionPart {
    pub(super) fn all(
        request: &RestoreRequest,
        backup: &OpenedBackup,
        catalog: &KindCatalog,
    ) -> Result<Vec<Self>> {
        let (query, whole) = (&request.objects, request.options()?.choice);
        let part = |label: String, query: &ObjectQuery, include: &[String]| -> Result<Self> {
            let include = patterns("--include", Patterns::new(include))?;
            let mut choice = RestoreItemSelection { include, ..whole.clone() };
            query.apply_catalog(&mut choice, backup, catalog.clone())?;
            let has_several_sources = backup.manifest().source_statuses.len() > 1;
            Ok(Self { label, choice, object: None, has_several_sources, needs_record: false })
        };
        if !query.names.is_empty() {
            let named = |object: ObjectSearch| -> Result<Self> {
                let any = part(object.reference.to_string(), &ObjectQuery::default(), &[])?;
                Ok(Self { object: Some(object), ..any })
            };
            ObjectSearch::all(request, catalog)?.into_iter().map(named).collect()
        } else if !query.helm_releases.is_empty() {
            let filters = [&request.include, &request.exclude, &query.kinds, &query.selector];
            let needs_record = filters.iter().all(|filter| filter.is_empty());
            let release = |name: &String| -> Result<Self> {
                let query = ObjectQuery { helm_releases: vec![name.clone()], ..query.clone() };
                let release = part(format!("Helm release {name}"), &query, &request.include)?;
                Ok(Self { needs_record, ..release })
            };
            query.helm_releases.iter().map(release).collect()
        } else if query.namespaces.len() > 1 {
            let namespace = |name: &String| {
                let query = ObjectQuery { namespaces: vec![name.clone()], ..query.clone() };
                part(format!("the selection in namespace {name}"), &query, &request.include)
            };
            query.namespaces.iter().map(namespace).collect()
        } else if !request.include.is_empty() {
            let pattern = |glob: &String| part(glob.clone(), query, std::slice::from_ref(glob));
            request.include.iter().map(pattern).collect()
        } else {
            Ok(vec![part("the selection".to_owned(), query, &[])?])
        }
    }

    /// Applies all criteria except those that need the item's content.
    pub(super) fn matches_name(&self, item: &Item) -> bool {
        let RestoreItemSelection { include, exclude, .. } = &self.choice;
        !item.key.path.is_empty()
            && self.choice.matches_name(item)
            && self.object.as_ref().is_none_or(|object| object.matches(item))
            && (include.is_empty() || matches_item(item, include, self.has_several_sources))
            && !matches_item(item, exclude, self.has_several_sources)
    }
}

/// The selection in the backups that have been read, newest first.
pub(crate) struct SelectionHistory {
    parts: Arc<Vec<SelectionPart>>,
    losses: LossSpans,
    /// For each content that was decrypted, the parts whose filter it passes.
    content_matches: HashMap<u64, Vec<bool>>,
    pub(crate) backups: Vec<BackupInfo>,
    /// For each part, its state in each of `backups`.
    pub(crate) states: Vec<Vec<PartState>>,
    pub(crate) unread: UnreadBackups,
}

impl SelectionHistory {
    pub(crate) fn new(
        request: &RestoreRequest,
        backup: &OpenedBackup,
        catalog: &KindCatalog,
        losses: LossSpans,
    ) -> Result<Self> {
        let parts = SelectionPart::all(request, backup, catalog)?;
        Ok(Self {
            states: vec![Vec::new(); parts.len()],
            parts: Arc::new(parts),
            losses,
            content_matches: HashMap::new(),
            backups: Vec::new(),
            unread: Vec::new(),
        })
    }

    /// Returns the name of a part, for messages.
    pub(crate) fn label(&self, part: usize) -> &str {
        &self.parts[part].label
    }

    /// Adds older backups.
    pub(crate) async fn read(
        &mut self,
        reader: &HistoryReader<'_>,
        backups: &[BackupInfo],
        session: &Session,
    ) -> Result<()> {
        let parts = self.parts.clone();
        let wanted: HistoryItemFilter = Arc::new(move |item: &Item| {
            parts.iter().any(|part| part.matches_name(item)) || defined_namespace(item).is_some()
        });
        let (bar, listener) = session.manifest_progress();
        let found =
            history::search(reader, backups, (&wanted, SearchDepth::Beginning), &listener).await;
        bar.finish();
        let found = found?;
        self.unread.extend(found.unread);
        for view in found.seen {
            match self.filter_contents(reader, &view).await? {
                None => self.add(view),
                Some(reason) => self.unread.push((view.info.sequence, reason)),
            }
        }
        Ok(())
    }

    /// Applies the filters to the contents that are new. Returns the reason if one is unreadable.
    async fn filter_contents(
        &mut self,
        reader: &HistoryReader<'_>,
        view: &BackupItems,
    ) -> Result<Option<String>> {
        let is_new = |item: &&Item| {
            self.parts.iter().any(|part| part.choice.needs_content() && part.matches_name(item))
                && !self.content_matches.contains_key(&content_hash(item))
        };
        let new: Vec<_> = view.items.iter().filter(is_new).map(|item| (&view.info, item)).collect();
        let mut unreadable = None;
        for ((_, item), content) in new.iter().zip(reader.contents(&new).await?) {
            match content {
                Ok(bytes) => {
                    let matches = self.parts.iter().map(|part| part.choice.matches_content(&bytes));
                    self.content_matches.insert(content_hash(item), matches.collect());
                }
                Err(reason) => unreadable = Some(reason),
            }
        }
        Ok(unreadable)
    }

    fn add(&mut self, view: BackupItems) {
        let (mut namespaces, mut terminating) = (HashSet::new(), HashSet::new());
        for item in view.items.iter() {
            let set = if is_deleted(item) { &mut terminating } else { &mut namespaces };
            set.extend(defined_namespace(item).map(|name| hash((&item.key.source, name))));
        }
        for (index, (part, states)) in self.parts.iter().zip(&mut self.states).enumerate() {
            let mut contents =
                PartContents { namespaces: namespaces.clone(), ..Default::default() };
            let mut exists = !part.needs_record;
            for item in view.items.iter().filter(|item| part.matches_name(item)) {
                let content = content_hash(item);
                if self.content_matches.get(&content).is_some_and(|matches| !matches[index]) {
                    continue;
                }
                contents.is_listed = true;
                exists = exists || ObjectFilter::helm_release_of(item).is_some();
                let namespace = object_name(item).and_then(|name| name.namespace);
                let namespace = namespace.map(|name| hash((&item.key.source, name)));
                let is_ending =
                    is_deleted(item) || namespace.is_some_and(|it| terminating.contains(&it));
                if !is_ending && item.kind != ItemKind::Directory {
                    contents.items.insert(hash(&item.key), LiveItem::of(item, namespace));
                }
            }
            // `helm uninstall` can leave objects behind.
            if !exists {
                contents.items.clear();
            }
            let contents = match states.last() {
                Some(newer) if *newer.contents == contents => newer.contents.clone(),
                _ => Arc::new(contents),
            };
            states.push(self.losses.state(&view.info, contents));
        }
        self.backups.push(view.info);
    }
}
