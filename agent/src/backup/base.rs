//! The full manifest that deltas are against. Most of its items are as the newest point has them, and that has
//! them already: only the others are here. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bundle::{Form, Item, ItemKey, Manifest, ManifestError, Piece, SourceMetadata};
use proto_types::{BundleId, DekId, Sequence};

use super::changes::Changes;

/// A full manifest, as seen from a newer point.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Base {
    pub(crate) id: BundleId,
    pub(crate) sequence: Sequence,
    /// How many items it has.
    pub(crate) items: u64,
    /// The DEKs that its file and its items' blobs are sealed under, which every point on it needs.
    pub(crate) deks: BTreeSet<DekId>,
    /// The config bundles that its items are in.
    pub(crate) bundles: BTreeSet<BundleId>,
    /// What it has where the newer point has another item, or none; `None`: nothing.
    pub(crate) drift: BTreeMap<ItemKey, Option<Item>>,
    /// Its source metadata, which a delta repeats only where it changed.
    pub(crate) metadata: SourceMetadata,
}

impl Base {
    /// Of a full manifest's items, seen from its own point. `dek`: of its file.
    pub(crate) fn of<'a>(
        id: BundleId,
        sequence: Sequence,
        dek: Option<DekId>,
        items: impl Iterator<Item = &'a Item>,
    ) -> Self {
        let (deks, drift) = (BTreeSet::from_iter(dek), BTreeMap::new());
        let (bundles, metadata) = (BTreeSet::new(), SourceMetadata::new());
        let mut base = Self { id, sequence, items: 0, deks, bundles, drift, metadata };
        for item in items {
            base.items += 1;
            for (bundle, blob) in item.content.iter().filter_map(Piece::config_blob) {
                base.bundles.insert(bundle);
                base.deks.insert(blob.dek);
            }
        }
        base
    }

    /// Seen from the point that a delta leads to. `items`: its own.
    pub(crate) fn before(self, delta: &Manifest, items: &[Item]) -> Self {
        let removed: &[ItemKey] = match &delta.form {
            Form::Full => &[],
            Form::Delta { removed, .. } => removed,
        };
        let keys = delta.items.iter().map(|item| &item.key).chain(removed);
        let own = |key: &ItemKey| {
            let place = items.binary_search_by(|item| item.key.cmp(key));
            place.ok().map(|place| items[place].clone())
        };
        Self { drift: keys.map(|key| (key.clone(), own(key))).collect(), ..self }
    }

    /// Seen from the point after the last one, whose items are `last`.
    pub(crate) fn after(&self, last: &[Item], changes: &Changes) -> Self {
        let mut base = self.clone();
        let mut gone = changes.gone.iter().map(|place| &last[*place as usize]).peekable();
        for new in &changes.items {
            while let Some(old) = gone.next_if(|old| old.key < new.key) {
                base.note(Some(old), None);
            }
            base.note(gone.next_if(|old| old.key == new.key), Some(new));
        }
        gone.for_each(|old| base.note(Some(old), None));
        base
    }

    /// Notes what the last point had somewhere, and what the new one has there.
    fn note(&mut self, old: Option<&Item>, new: Option<&Item>) {
        let Some(key) = old.or(new).map(|item| &item.key) else { return };
        match self.drift.get(key) {
            Some(own) if own.as_ref() == new => {
                self.drift.remove(key);
            }
            Some(_) => {}
            // Where nothing is noted, it has what the last point had.
            None => {
                self.drift.insert(key.clone(), old.cloned());
            }
        }
    }

    /// The delta of the point from which it is seen. `point`: that one's manifest without items.
    pub(crate) fn delta(
        &self,
        point: &Manifest,
        last: &[Item],
        changes: &Changes,
    ) -> Result<Manifest, ManifestError> {
        let own = self.drift.values().flatten().cloned().collect();
        let new = self.drift.keys().filter_map(|key| changes.find(last, key)).cloned().collect();
        // Both have all others, which are in no delta.
        let with = |items| Manifest { items, ..point.clone() };
        let base = Manifest { metadata: self.metadata.clone(), ..with(own) };
        bundle::delta(self.id, &base, &with(new))
    }
}
