//! A backup's item list, represented as a base that many backups share plus a delta. Performs no
//! I/O.

use std::cmp::Ordering;
use std::sync::Arc;

use bundle::{Item, ItemKey};

/// A list of items, sorted by key. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct LayeredItems {
    base: Arc<Vec<Item>>,
    own: Arc<Vec<Item>>,
    removed: Arc<Vec<ItemKey>>,
}

/// The items that two lists have for one key.
type ItemsAtKey<'i> = (Option<&'i Item>, Option<&'i Item>);

impl LayeredItems {
    /// Creates the list of a full manifest.
    pub fn full(items: Vec<Item>) -> Self {
        Self { base: Arc::new(items), ..Self::default() }
    }

    /// Creates the list of a delta manifest, without its base.
    pub(super) fn delta(items: Vec<Item>, removed: Vec<ItemKey>) -> Self {
        Self { base: Arc::default(), own: Arc::new(items), removed: Arc::new(removed) }
    }

    /// Returns this delta applied to `base`.
    pub(super) fn with_base(&self, base: &Self) -> Self {
        Self { base: base.base.clone(), ..self.clone() }
    }

    /// Returns the item with this key.
    pub fn get(&self, key: &ItemKey) -> Option<&Item> {
        let of_base = || find(&self.base, key).filter(|_| self.removed.binary_search(key).is_err());
        find(&self.own, key).or_else(of_base)
    }

    /// Iterates over all items in key order.
    pub fn iter(&self) -> impl Iterator<Item = &Item> {
        self.merge(&self.base, &self.own)
    }

    /// Iterates over the items of one source in key order.
    pub fn of_source(&self, source: &str) -> impl Iterator<Item = &Item> {
        self.merge(of_source(&self.base, source), of_source(&self.own, source))
    }

    fn merge<'i>(&'i self, base: &'i [Item], own: &'i [Item]) -> impl Iterator<Item = &'i Item> {
        let stays = |item: &&Item| self.removed.binary_search(&item.key).is_err();
        merge_join(base.iter().filter(stays), own.iter()).filter_map(|(of, own)| own.or(of))
    }

    pub fn len(&self) -> usize {
        self.iter().count()
    }

    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// Returns the item pairs that may differ in `newer`, in key order. If both lists share a base,
    /// only their deltas are compared.
    pub fn candidates<'i>(
        &'i self,
        newer: &'i Self,
    ) -> Box<dyn Iterator<Item = ItemsAtKey<'i>> + 'i> {
        if !Arc::ptr_eq(&self.base, &newer.base) {
            return Box::new(merge_join(self.iter(), newer.iter()));
        }
        if Arc::ptr_eq(&self.own, &newer.own) {
            return Box::new(std::iter::empty());
        }
        let own = merge_join(self.own.iter(), newer.own.iter()).filter(|(old, new)| old != new);
        let mut keys: Vec<&ItemKey> =
            own.filter_map(|(old, new)| Some(&old.or(new)?.key)).collect();
        for (one, other) in [(self, newer), (newer, self)] {
            keys.extend(one.removed.iter().filter(|key| other.removed.binary_search(key).is_err()));
        }
        keys.sort();
        keys.dedup();
        Box::new(keys.into_iter().map(|key| (self.get(key), newer.get(key))))
    }
}

/// Finds an item by key in a sorted list.
pub fn find<'i>(items: &'i [Item], key: &ItemKey) -> Option<&'i Item> {
    items.binary_search_by(|item| item.key.cmp(key)).ok().map(|place| &items[place])
}

/// Returns the items of one source in a sorted list.
pub fn of_source<'i>(items: &'i [Item], source: &str) -> &'i [Item] {
    let rest = &items[items.partition_point(|item| item.key.source.as_str() < source)..];
    &rest[..rest.partition_point(|item| item.key.source == source)]
}

/// Merge-joins two sorted lists by key.
fn merge_join<'i>(
    one: impl Iterator<Item = &'i Item>,
    other: impl Iterator<Item = &'i Item>,
) -> impl Iterator<Item = ItemsAtKey<'i>> {
    let (mut one, mut other) = (one.peekable(), other.peekable());
    std::iter::from_fn(move || {
        let order = match (one.peek(), other.peek()) {
            (None, None) => return None,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(one), Some(other)) => one.key.cmp(&other.key),
        };
        Some(match order {
            Ordering::Less => (one.next(), None),
            Ordering::Greater => (None, other.next()),
            Ordering::Equal => (one.next(), other.next()),
        })
    })
}
