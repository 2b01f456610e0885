//! Tracks the cluster's last full manifest (item list), on which later delta manifests are based.
//! Only the items that differ from the newest backup are stored, because that backup already holds
//! the rest. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use bundle::{Item, ItemKey, Manifest, ManifestError, ManifestForm, Piece, SourceMetadata};
use proto_types::{BundleId, DekId, Sequence};

use super::changes::ItemListChanges;

/// A full manifest, represented relative to a newer backup.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct BaseManifest {
    pub(crate) id: BundleId,
    pub(crate) sequence: Sequence,
    /// Number of items.
    pub(crate) items: u64,
    /// The data keys that encrypt the manifest and its items' blobs. Every backup based on it needs
    /// them.
    pub(crate) deks: BTreeSet<DekId>,
    /// The config bundles that hold its items.
    pub(crate) bundles: BTreeSet<BundleId>,
    /// The base's item for each key at which the newer backup differs. `None` means that the base
    /// has no such item.
    pub(crate) drift: BTreeMap<ItemKey, Option<Item>>,
    /// Its source metadata, which a delta repeats only where it changed.
    pub(crate) metadata: SourceMetadata,
}

impl BaseManifest {
    /// Creates a base from a full manifest's items, relative to its own backup. `dek` is the data
    /// key of the manifest file.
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

    /// Returns the base relative to the backup that `delta` produces. `items` are the base's own
    /// items.
    pub(crate) fn before(self, delta: &Manifest, items: &[Item]) -> Self {
        let removed: &[ItemKey] = match &delta.form {
            ManifestForm::Full => &[],
            ManifestForm::Delta { removed, .. } => removed,
        };
        let keys = delta.items.iter().map(|item| &item.key).chain(removed);
        let own = |key: &ItemKey| {
            let place = items.binary_search_by(|item| item.key.cmp(key));
            place.ok().map(|place| items[place].clone())
        };
        Self { drift: keys.map(|key| (key.clone(), own(key))).collect(), ..self }
    }

    /// Returns the base relative to the next backup, which applies `changes` to the items `last`.
    pub(crate) fn after(&self, last: &[Item], changes: &ItemListChanges) -> Self {
        let mut base = self.clone();
        let mut gone = changes.gone.iter().map(|place| &last[*place as usize]).peekable();
        for new in &changes.items {
            while let Some(old) = gone.next_if(|old| old.key < new.key) {
                base.record_change(Some(old), None);
            }
            base.record_change(gone.next_if(|old| old.key == new.key), Some(new));
        }
        gone.for_each(|old| base.record_change(Some(old), None));
        base
    }

    /// Records that the previous backup's `old` item becomes `new`.
    fn record_change(&mut self, old: Option<&Item>, new: Option<&Item>) {
        let Some(key) = old.or(new).map(|item| &item.key) else { return };
        match self.drift.get(key) {
            Some(own) if own.as_ref() == new => {
                self.drift.remove(key);
            }
            Some(_) => {}
            // Without a drift entry, the base has the same item as the previous backup.
            None => {
                self.drift.insert(key.clone(), old.cloned());
            }
        }
    }

    /// Builds the delta manifest of the newer backup. `backup` is that backup's manifest without
    /// items.
    pub(crate) fn delta(
        &self,
        backup: &Manifest,
        last: &[Item],
        changes: &ItemListChanges,
    ) -> Result<Manifest, ManifestError> {
        let own = self.drift.values().flatten().cloned().collect();
        let new = self.drift.keys().filter_map(|key| changes.find(last, key)).cloned().collect();
        // All other items are identical in both, so they cannot appear in the delta.
        let with = |items| Manifest { items, ..backup.clone() };
        let base = Manifest { metadata: self.metadata.clone(), ..with(own) };
        bundle::delta(self.id, &base, &with(new))
    }
}
