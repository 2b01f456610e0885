//! Computes the difference between the items of two backups, and samples the changed items for
//! content comparison. Performs no I/O.

use std::cmp::Ordering;

use backup::source::loss::{Comparison, Damage, LossRules};
use bundle::{Item, ItemKey, Manifest};

/// Number of changed items of one source and type whose content is compared per backup.
const SAMPLE_MAX: usize = 32;

/// The changes from one backup to a later one.
#[derive(Debug, Default)]
pub(crate) struct ItemDiff {
    /// The old versions of items that are gone or have different content, sorted.
    pub(super) old: Vec<Item>,
    /// The items that are new, sorted.
    pub(super) added: Vec<ItemKey>,
}

impl ItemDiff {
    /// Compares two sorted lists. Items that are equal in both backups may be left out of both.
    pub(crate) fn between<'a>(old: impl Iterator<Item = &'a Item>, new: &[Item]) -> Self {
        let (mut diff, mut new) = (Self::default(), new.iter().peekable());
        for old in old {
            while let Some(added) = new.next_if(|new| new.key.cmp(&old.key) == Ordering::Less) {
                diff.added.push(added.key.clone());
            }
            let same = new.next_if(|new| new.key == old.key);
            if !same.is_some_and(|new| new.kind == old.kind && new.same_content(old)) {
                diff.old.push(old.clone());
            }
        }
        diff.added.extend(new.map(|added| added.key.clone()));
        diff
    }

    /// Chooses evenly spaced items among the changed ones of a source that need a content comparison.
    pub(super) fn samples<'a>(
        &'a self,
        source: &str,
        rules: &LossRules,
        current: &'a Manifest,
    ) -> Vec<Sample<'a>> {
        let changed = self.old.iter().enumerate().filter(|(_, old)| old.key.source == source);
        let changed = changed.filter_map(|(index, old)| {
            let new =
                &current.items[current.items.binary_search_by(|it| it.key.cmp(&old.key)).ok()?];
            let comparison = (rules.comparison)(new).and((rules.comparison)(old))?;
            let needs_content = matches!(comparison, Comparison::Head | Comparison::Document(_));
            needs_content.then_some((index, old, new, comparison))
        });
        // Each object that shrank is read, because a single blanked one can be a loss.
        let (shrunk, changed): (Vec<_>, Vec<_>) = changed.partition(|(_, old, new, comparison)| {
            matches!(comparison, Comparison::Document(_)) && new.size < old.size
        });
        // The first two parts of an object's path are its group and kind.
        let object_type = |item: &'a Item, comparison| {
            let parts = if matches!(comparison, Comparison::Head) { 0 } else { 2 };
            item.key.path.split(|byte| *byte == b'/').take(parts)
        };
        let types = changed.chunk_by(|a, b| object_type(a.1, a.3).eq(object_type(b.1, b.3)));
        let runs = types.flat_map(|of_type| of_type.chunks(of_type.len().div_ceil(SAMPLE_MAX)));
        runs.chain(shrunk.chunks(1))
            .map(|run| {
                let (_, old, new, comparison) = run[run.len() / 2];
                Sample { old, new, comparison, represents: run.iter().map(|it| it.0).collect() }
            })
            .collect()
    }
}

/// One changed item, whose result also applies to its neighbors.
pub(super) struct Sample<'a> {
    pub(super) old: &'a Item,
    pub(super) new: &'a Item,
    pub(super) comparison: Comparison,
    /// Indexes into [`ItemDiff::old`].
    represents: Vec<usize>,
}

/// The damage that a content comparison found.
pub(super) struct SampleResult {
    pub(super) represents: Vec<usize>,
    pub(super) damage: Damage,
}

impl Sample<'_> {
    /// Compares the item's old and new content. Returns `None` for an ordinary edit.
    pub(super) fn compare(&self, old: &[u8], new: &[u8]) -> Option<SampleResult> {
        let damage = match self.comparison {
            Comparison::Document(compare) => compare(old, new)?,
            _ => backup::source::loss::compare(old, new)?,
        };
        let is_guess = damage == Damage::Blanked && self.represents.len() > 1;
        let damage = if is_guess { Damage::Replaced } else { damage };
        Some(SampleResult { represents: self.represents.clone(), damage })
    }
}

/// Returns a source's items. Manifest items are sorted by source.
pub(super) fn of_source<'m>(manifest: &'m Manifest, source: &str) -> &'m [Item] {
    let rest = &manifest.items[manifest.items.partition_point(|it| *it.key.source < *source)..];
    &rest[..rest.partition_point(|item| item.key.source == source)]
}
