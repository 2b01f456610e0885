//! Selects the items to restore by source, by path pattern and by source-specific filter.

use std::collections::{BTreeSet, HashSet};
use std::fmt::Debug;
use std::sync::Arc;

use bundle::{Item, ItemKind, Manifest};

use super::contents::contents;
use crate::opened::{BackupReadError, OpenedBackup};
use crate::patterns::{Patterns, Selection};

/// The criteria that select items from a backup.
#[derive(Debug, Clone, Default)]
pub struct RestoreItemSelection {
    /// Sources to restore from, or `None` for all sources.
    pub sources: Option<BTreeSet<String>>,
    /// Patterns of items to restore. If empty, all items are included.
    pub include: Patterns,
    /// Patterns of items to exclude.
    pub exclude: Patterns,
    /// An additional filter that is specific to one kind of source.
    pub filter: Option<Arc<dyn RestoreFilter>>,
    /// Whether a selected item that is soft-deleted in the backup gets its last value.
    pub revives_deleted: bool,
}

/// A filter on the items of one kind of source.
pub trait RestoreFilter: Debug + Send + Sync {
    /// Returns whether the item passes the filter, based on its name alone.
    fn matches_name(&self, item: &Item) -> bool;
    /// Returns whether the filter also needs the item's content.
    fn needs_content(&self) -> bool;
    /// Returns whether the content passes the filter.
    fn matches_content(&self, content: &[u8]) -> bool;
    /// Returns the flag values, as written, that match none of the selected items.
    fn unmatched_flags(&self, selected: &[&Item]) -> Vec<String>;
    /// Returns whether the filter selects particular items, as opposed to a type of item.
    fn is_explicit(&self) -> bool {
        true
    }
    /// Returns the requested kinds that are unknown to the backup.
    fn unknown_kinds(&self) -> Vec<String> {
        Vec::new()
    }
}

impl RestoreItemSelection {
    /// Returns whether whole sources are selected, with no patterns and no filter.
    pub fn selects_everything(&self) -> bool {
        self.include.is_empty() && self.exclude.is_empty() && self.filter.is_none()
    }

    /// Returns whether the item belongs to a selected source.
    pub fn matches_source(&self, item: &Item) -> bool {
        self.sources.as_ref().is_none_or(|sources| sources.contains(&item.key.source))
    }

    /// Returns whether the item passes the source and name filters. Patterns and content are
    /// ignored.
    pub fn matches_name(&self, item: &Item) -> bool {
        self.matches_source(item)
            && self.filter.as_ref().is_none_or(|filter| filter.matches_name(item))
    }

    /// Returns whether the filter needs the content of items.
    pub fn needs_content(&self) -> bool {
        self.filter.as_ref().is_some_and(|filter| filter.needs_content())
    }

    /// Returns whether the content passes the filter.
    pub fn matches_content(&self, content: &[u8]) -> bool {
        let is_taken = |filter: &Arc<dyn RestoreFilter>| {
            !filter.needs_content() || filter.matches_content(content)
        };
        self.filter.as_ref().is_none_or(is_taken)
    }

    /// Returns only the include and exclude patterns.
    pub fn selection(&self) -> Selection {
        Selection { include: self.include.clone(), exclude: self.exclude.clone() }
    }

    /// Lets each pattern that matches no path in the backup match the globs that `expand` returns for it.
    pub fn add_aliases(&mut self, manifest: &Manifest, expand: impl Fn(&str) -> Vec<String>) {
        let items: Vec<&Item> = manifest.items.iter().collect();
        for patterns in [&mut self.include, &mut self.exclude] {
            let unmatched = unmatched(patterns, &items, manifest);
            *patterns = patterns.with_aliases(|number, glob| match unmatched.contains(&number) {
                true => expand(glob),
                false => Vec::new(),
            });
        }
    }

    /// Returns the flag values that select nothing, given the other flags.
    ///
    /// Fails if the filter needs item content that cannot be read.
    #[proto::boxed]
    pub async fn unmatched_flags(
        &self,
        backup: &OpenedBackup,
    ) -> Result<Vec<String>, BackupReadError> {
        if self.selects_everything() {
            return Ok(Vec::new());
        }
        let places = self.selected_indexes(backup).await?;
        let items = backup.manifest().items.iter().enumerate();
        let filtered =
            items.filter(|(place, _)| places.as_ref().is_none_or(|all| all.contains(place)));
        Ok(self.unmatched_flags_among(filtered.map(|(_, item)| item).collect(), backup.manifest()))
    }

    /// Like [`Self::unmatched_flags`], where `selected` holds the items that pass the source and the filter.
    pub fn unmatched_flags_among(
        &self,
        mut selected: Vec<&Item>,
        manifest: &Manifest,
    ) -> Vec<String> {
        let include = &self.include;
        selected.retain(|item| self.matches_patterns(item, manifest));
        let left = unmatched(include, &selected, manifest).into_iter();
        let included = left.map(|number| format!("--include {}", include.globs()[number]));
        let excluded =
            self.unused_excludes(manifest).into_iter().map(|glob| format!("--exclude {glob}"));
        let filtered = self.filter.iter().flat_map(|filter| filter.unmatched_flags(&selected));
        included.chain(excluded).chain(filtered).collect()
    }

    /// Returns the exclude patterns that match no item.
    pub fn unused_excludes(&self, manifest: &Manifest) -> Vec<String> {
        let unused = self.exclude.each().zip(self.exclude.globs());
        let unused = unused
            .filter(|(one, _)| !manifest.items.iter().any(|item| matches(one, item, manifest)));
        unused.map(|(_, glob)| glob.to_owned()).collect()
    }

    /// Returns the paths of the lost items that may be selected. Their content is unknown.
    pub fn lost_in(&self, backup: &OpenedBackup) -> Vec<String> {
        let lost = backup.lost_items().iter();
        let lost =
            lost.filter(|it| self.matches_name(it) && self.matches_patterns(it, backup.manifest()));
        lost.map(|item| String::from_utf8_lossy(&item.key.path).into_owned()).collect()
    }

    /// Returns whether an item other than the root of a source passes every criterion that needs no content.
    pub fn matches_path(&self, item: &Item, manifest: &Manifest) -> bool {
        !item.key.path.is_empty()
            && self.matches_name(item)
            && self.matches_patterns(item, manifest)
    }

    fn matches_patterns(&self, item: &Item, manifest: &Manifest) -> bool {
        (self.include.is_empty() || matches(&self.include, item, manifest))
            && !matches(&self.exclude, item, manifest)
    }

    /// Returns the manifest indexes of the items that pass all criteria. Directories count only if
    /// there are include patterns.
    #[proto::boxed]
    pub async fn matching_indexes(
        &self,
        backup: &OpenedBackup,
    ) -> Result<Vec<usize>, BackupReadError> {
        let (manifest, filtered) = (backup.manifest(), self.selected_indexes(backup).await?);
        let is_selected = |index: &usize| {
            let item = &manifest.items[*index];
            filtered.as_ref().is_none_or(|all| all.contains(index))
                && (item.kind != ItemKind::Directory || !self.include.is_empty())
                && self.matches_patterns(item, manifest)
        };
        Ok((0..manifest.items.len()).filter(is_selected).collect())
    }

    /// Returns the manifest indexes of the items that pass the source and the filter, or `None` if
    /// neither is set. Patterns are ignored. Items are decrypted only if the filter needs their
    /// content.
    #[proto::boxed]
    pub async fn selected_indexes(
        &self,
        backup: &OpenedBackup,
    ) -> Result<Option<HashSet<usize>>, BackupReadError> {
        if self.sources.is_none() && self.filter.is_none() {
            return Ok(None);
        }
        let items = backup.manifest().items.iter().enumerate();
        let named: Vec<usize> =
            items.filter(|(_, item)| self.matches_name(item)).map(|(place, _)| place).collect();
        if !self.needs_content() {
            return Ok(Some(named.into_iter().collect()));
        }
        let contents = contents(backup, &named).await?.into_iter();
        let taken =
            contents.filter(|(_, bytes)| self.matches_content(bytes)).map(|(place, _)| place);
        Ok(Some(taken.collect()))
    }
}

/// Returns whether a pattern matches the item, with or without the source name prefix.
fn matches(patterns: &Patterns, item: &Item, manifest: &Manifest) -> bool {
    patterns.matches_item(&item.key.path, item.kind)
        || manifest.source_statuses.len() > 1
            && patterns.matches_item(&qualified_path(item, true), item.kind)
}

/// Returns the item's path, prefixed with its source name if `several_sources` is set.
pub fn qualified_path(item: &Item, several_sources: bool) -> Vec<u8> {
    if !several_sources {
        return item.key.path.clone();
    }
    let source = item.key.source.as_bytes();
    if item.key.path.is_empty() {
        return source.to_vec();
    }
    [source, b"/", &item.key.path].concat()
}

/// Returns the indexes of the patterns that match none of `items`, with or without the source name
/// prefix.
fn unmatched(patterns: &Patterns, items: &[&Item], manifest: &Manifest) -> BTreeSet<usize> {
    let mut left = patterns.unmatched(items.iter().map(|item| &item.key.path[..]));
    if manifest.source_statuses.len() > 1 && !left.is_empty() {
        let targets: Vec<Vec<u8>> = items.iter().map(|item| qualified_path(item, true)).collect();
        let unmatched = patterns.unmatched(targets.iter().map(Vec::as_slice));
        left.retain(|number| unmatched.contains(number));
    }
    left
}
