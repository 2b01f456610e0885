//! Which items of a point a restore is about: by their source, by patterns over their names, and by what
//! only their kind of source knows of them.

use std::collections::{BTreeSet, HashSet};
use std::fmt::Debug;
use std::sync::Arc;

use bundle::{Item, Manifest};

use super::contents::contents;
use crate::opened::{OpenedPoint, PointError};
use crate::patterns::{Patterns, Selection};

/// What is chosen.
#[derive(Debug, Clone, Default)]
pub struct Choice {
    /// Only items of these sources; none: of all.
    pub sources: Option<BTreeSet<String>>,
    /// Items to restore; empty: all.
    pub include: Patterns,
    /// Items to leave out.
    pub exclude: Patterns,
    /// Only items that this takes, and their kind of source knows how.
    pub filter: Option<Arc<dyn Filter>>,
}

/// Chooses items of one kind of source by what they are.
pub trait Filter: Debug + Send + Sync {
    /// Whether an item is taken, as far as its name tells.
    fn names(&self, item: &Item) -> bool;
    /// Whether that depends on its content, too.
    fn opens(&self) -> bool;
    /// Whether its content is such.
    fn takes(&self, content: &[u8]) -> bool;
    /// The flag values that match none of the selected items, as they were written.
    fn unmet(&self, selected: &[&Item]) -> Vec<String>;
    /// The requested kinds that the backup does not know.
    fn unknown_kinds(&self) -> Vec<String> {
        Vec::new()
    }
}

impl Choice {
    /// Whether all that a source has is wanted, and not a part of it.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.include.is_empty() && self.exclude.is_empty() && self.filter.is_none()
    }

    /// Whether an item is of a chosen source.
    #[must_use]
    pub fn is_of_source(&self, item: &Item) -> bool {
        self.sources.as_ref().is_none_or(|sources| sources.contains(&item.key.source))
    }

    /// Whether an item is chosen, whatever patterns say and whatever is in it.
    #[must_use]
    pub fn names(&self, item: &Item) -> bool {
        self.is_of_source(item) && self.filter.as_ref().is_none_or(|filter| filter.names(item))
    }

    /// Whether the content of an item is to be looked at.
    #[must_use]
    pub fn opens(&self) -> bool {
        self.filter.as_ref().is_some_and(|filter| filter.opens())
    }

    /// Whether an item with this content is chosen.
    pub(crate) fn takes(&self, content: &[u8]) -> bool {
        let is_taken = |filter: &Arc<dyn Filter>| !filter.opens() || filter.takes(content);
        self.filter.as_ref().is_none_or(is_taken)
    }

    /// The patterns alone.
    pub(crate) fn selection(&self) -> Selection {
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

    /// The flag values that select nothing, given the other flags.
    ///
    /// # Errors
    /// When the filter needs the content of items, and it cannot be read.
    pub async fn unmet(&self, point: &OpenedPoint) -> Result<Vec<String>, PointError> {
        if self.is_whole() {
            return Ok(Vec::new());
        }
        let places = self.places(point).await?;
        let items = point.manifest().items.iter().enumerate();
        let filtered =
            items.filter(|(place, _)| places.as_ref().is_none_or(|all| all.contains(place)));
        Ok(self.unmet_among(filtered.map(|(_, item)| item).collect(), point.manifest()))
    }

    /// Like [`Self::unmet`]. `selected`: the items that pass the source and the filter.
    pub(crate) fn unmet_among(&self, mut selected: Vec<&Item>, manifest: &Manifest) -> Vec<String> {
        let Self { include, exclude, .. } = self;
        let matches = |patterns: &Patterns, item: &Item| {
            patterns.matches_item(&item.key.path, item.kind)
                || manifest.proofs.len() > 1
                    && patterns.matches_item(&path_among(item, true), item.kind)
        };
        selected.retain(|item| {
            (include.is_empty() || matches(include, item)) && !matches(exclude, item)
        });
        let left = unmatched(include, &selected, manifest).into_iter();
        let included = left.map(|number| format!("--include {}", include.globs()[number]));
        let unused = exclude.each().zip(exclude.globs());
        let unused =
            unused.filter(|(one, _)| !manifest.items.iter().any(|item| matches(one, item)));
        let excluded = unused.map(|(_, glob)| format!("--exclude {glob}"));
        let filtered = self.filter.iter().flat_map(|filter| filter.unmet(&selected));
        included.chain(excluded).chain(filtered).collect()
    }

    /// Places of the chosen items in the point's list, whatever patterns say; nothing where all are. Only where
    /// their content counts they are opened for it.
    pub(crate) async fn places(
        &self,
        point: &OpenedPoint,
    ) -> Result<Option<HashSet<usize>>, PointError> {
        if self.sources.is_none() && self.filter.is_none() {
            return Ok(None);
        }
        let items = point.manifest().items.iter().enumerate();
        let named: Vec<usize> =
            items.filter(|(_, item)| self.names(item)).map(|(place, _)| place).collect();
        if !self.opens() {
            return Ok(Some(named.into_iter().collect()));
        }
        let contents = contents(point, &named).await?.into_iter();
        let taken = contents.filter(|(_, bytes)| self.takes(bytes)).map(|(place, _)| place);
        Ok(Some(taken.collect()))
    }
}

/// The path of an item where the items of several sources are together: each source has a directory.
pub(crate) fn path_among(item: &Item, several_sources: bool) -> Vec<u8> {
    if !several_sources {
        return item.key.path.clone();
    }
    let source = item.key.source.as_bytes();
    if item.key.path.is_empty() {
        return source.to_vec();
    }
    [source, b"/", &item.key.path].concat()
}

/// The places of patterns that match none of these items, by their paths or beneath the names of their sources.
fn unmatched(patterns: &Patterns, items: &[&Item], manifest: &Manifest) -> BTreeSet<usize> {
    let mut left = patterns.unmatched(items.iter().map(|item| &item.key.path[..]));
    if manifest.proofs.len() > 1 && !left.is_empty() {
        let targets: Vec<Vec<u8>> = items.iter().map(|item| path_among(item, true)).collect();
        let unmatched = patterns.unmatched(targets.iter().map(Vec::as_slice));
        left.retain(|number| unmatched.contains(number));
    }
    left
}
