//! Delta manifests and diffs: computes a delta against a full base, merges a delta with its base,
//! and compares two backups. These are pure functions over sorted lists.

use std::cmp::Ordering;

use proto_types::BundleId;

use crate::ManifestError;
use crate::manifest::{Item, ItemKey, Manifest, ManifestForm, ManifestTotals};

/// Applies a delta to its base and returns the full manifest. The result has the delta's sequence
/// number, key bundle, source statuses and readings, and must match the delta's totals.
///
/// # Errors
/// Returns [`ManifestError::WrongBase`] or [`ManifestError::WrongForm`] if the manifests do not
/// belong together, and [`ManifestError::Totals`] if the result does not match the delta's totals.
pub fn merge(
    base_id: BundleId,
    base: Manifest,
    delta: Manifest,
) -> Result<Manifest, ManifestError> {
    require_full(&base)?;
    let ManifestForm::Delta { base: expected, removed } = delta.form else {
        return Err(ManifestError::WrongForm { expected: "delta", found: "full" });
    };
    if expected != base_id {
        return Err(ManifestError::WrongBase { expected, found: base_id });
    }
    let mut items = Vec::with_capacity(base.items.len() + delta.items.len());
    let mut upserts = delta.items.into_iter().peekable();
    let mut removed = removed.iter().peekable();
    for old in base.items {
        while let Some(new) = upserts.next_if(|new| new.key < old.key) {
            items.push(new);
        }
        if let Some(new) = upserts.next_if(|new| new.key == old.key) {
            items.push(new);
        } else if removed.next_if(|key| **key == old.key).is_none() {
            items.push(old);
        }
    }
    items.extend(upserts);
    if removed.next().is_some() {
        return Err(ManifestError::Field {
            what: "it removes an item that its base does not have",
        });
    }
    if ManifestTotals::of(&items) != delta.totals {
        return Err(ManifestError::Totals);
    }
    let mut metadata = base.metadata;
    metadata.extend(delta.metadata);
    metadata.retain(|_, value| !value.is_empty());
    Ok(Manifest {
        sequence: delta.sequence,
        key_bundle: delta.key_bundle,
        form: ManifestForm::Full,
        items,
        totals: delta.totals,
        source_statuses: delta.source_statuses,
        metadata,
        readings: delta.readings,
    })
}

/// Computes the delta of a full manifest against a full base, which is the inverse of [`merge`]. An
/// item whose blobs only moved counts as changed.
///
/// # Errors
/// Returns [`ManifestError::WrongForm`] if either manifest is a delta.
pub fn delta(
    base_id: BundleId,
    base: &Manifest,
    backup: &Manifest,
) -> Result<Manifest, ManifestError> {
    require_full(base)?;
    require_full(backup)?;
    let (mut removed, mut items) = (Vec::new(), Vec::new());
    for pair in pairs(&base.items, &backup.items) {
        match pair {
            (Some(old), None) => removed.push(old.key.clone()),
            (old, Some(new)) if old != Some(new) => items.push(new.clone()),
            _ => {}
        }
    }
    let mut metadata = backup.metadata.clone();
    metadata.retain(|source, value| base.metadata.get(source) != Some(value));
    let dropped = base.metadata.keys().filter(|source| !backup.metadata.contains_key(*source));
    metadata.extend(dropped.map(|source| (source.clone(), Vec::new())));
    Ok(Manifest {
        sequence: backup.sequence,
        key_bundle: backup.key_bundle,
        form: ManifestForm::Delta { base: base_id, removed },
        items,
        totals: backup.totals,
        source_statuses: backup.source_statuses.clone(),
        metadata,
        readings: backup.readings.clone(),
    })
}

/// The differences between two item lists.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ManifestDiff<'a> {
    /// Items that are only in the newer list.
    pub added: Vec<&'a Item>,
    /// Items that are only in the older list.
    pub removed: Vec<&'a Item>,
    /// Items that are in both lists and differ.
    pub changed: Vec<ManifestItemChange<'a>>,
}

/// An item that differs between two backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ManifestItemChange<'a> {
    /// The older version.
    pub old: &'a Item,
    /// The newer version.
    pub new: &'a Item,
    /// Whether the content or link target differs. Blob IDs are not comparable across lineages, so
    /// content always differs between them.
    pub content: bool,
    /// Whether the mode, owner, time, hard links or extended attributes differ.
    pub metadata: bool,
}

/// Compares two sorted item lists of one cluster, ignoring where their blobs are stored.
pub fn diff<'a>(old: &'a [Item], new: &'a [Item]) -> ManifestDiff<'a> {
    let mut diff = ManifestDiff::default();
    for pair in pairs(old, new) {
        match pair {
            (None, Some(new)) => diff.added.push(new),
            (Some(old), None) => diff.removed.push(old),
            (Some(old), Some(new)) => {
                let (content, metadata) = (!old.same_content(new), !old.same_metadata(new));
                if content || metadata {
                    diff.changed.push(ManifestItemChange { old, new, content, metadata });
                }
            }
            (None, None) => {}
        }
    }
    diff
}

fn require_full(manifest: &Manifest) -> Result<(), ManifestError> {
    match manifest.form {
        ManifestForm::Full => Ok(()),
        ManifestForm::Delta { .. } => {
            Err(ManifestError::WrongForm { expected: "full", found: manifest.form.as_str() })
        }
    }
}

/// Iterates over two sorted lists together, pairing items with equal keys.
fn pairs<'a>(
    old: &'a [Item],
    new: &'a [Item],
) -> impl Iterator<Item = (Option<&'a Item>, Option<&'a Item>)> {
    let (mut old, mut new) = (old.iter().peekable(), new.iter().peekable());
    std::iter::from_fn(move || {
        let key = |item: &&'a Item| -> &'a ItemKey { &item.key };
        let order = match (old.peek().map(key), new.peek().map(key)) {
            (None, None) => return None,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(old), Some(new)) => old.cmp(new),
        };
        Some(match order {
            Ordering::Less => (old.next(), None),
            Ordering::Greater => (None, new.next()),
            Ordering::Equal => (old.next(), new.next()),
        })
    })
}
