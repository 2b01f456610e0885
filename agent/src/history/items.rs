//! The items of a point as its manifests have them: a base that many points share, and a delta over it. Pure.

use std::cmp::Ordering;
use std::sync::Arc;

use bundle::{Item, ItemKey};

/// A list of items, sorted by key. A copy costs nothing.
#[derive(Debug, Clone, Default)]
pub struct Items {
    base: Arc<Vec<Item>>,
    own: Arc<Vec<Item>>,
    removed: Arc<Vec<ItemKey>>,
}

/// What two lists have under one key.
type Both<'i> = (Option<&'i Item>, Option<&'i Item>);

impl Items {
    /// Of a full manifest.
    pub(super) fn full(items: Vec<Item>) -> Self {
        Self { base: Arc::new(items), ..Self::default() }
    }

    /// Of a delta, as yet without its base.
    pub(super) fn delta(items: Vec<Item>, removed: Vec<ItemKey>) -> Self {
        Self { base: Arc::default(), own: Arc::new(items), removed: Arc::new(removed) }
    }

    /// This delta with its base.
    pub(super) fn over(&self, base: &Self) -> Self {
        Self { base: base.base.clone(), ..self.clone() }
    }

    /// The one of this key.
    #[must_use]
    pub fn get(&self, key: &ItemKey) -> Option<&Item> {
        let of_base = || find(&self.base, key).filter(|_| self.removed.binary_search(key).is_err());
        find(&self.own, key).or_else(of_base)
    }

    /// All, in the order of their keys.
    pub fn iter(&self) -> impl Iterator<Item = &Item> {
        let stays = |item: &&Item| self.removed.binary_search(&item.key).is_err();
        together(self.base.iter().filter(stays), self.own.iter()).filter_map(|(of, own)| own.or(of))
    }

    /// How many there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// What a newer list may have otherwise, in the order of keys. Of two with one base only the deltas are looked at.
    pub(super) fn candidates<'i>(
        &'i self,
        newer: &'i Self,
    ) -> Box<dyn Iterator<Item = Both<'i>> + 'i> {
        if !Arc::ptr_eq(&self.base, &newer.base) {
            return Box::new(together(self.iter(), newer.iter()));
        }
        if Arc::ptr_eq(&self.own, &newer.own) {
            return Box::new(std::iter::empty());
        }
        let own = together(self.own.iter(), newer.own.iter()).filter(|(old, new)| old != new);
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

/// The item of a key in a sorted list.
pub(crate) fn find<'i>(items: &'i [Item], key: &ItemKey) -> Option<&'i Item> {
    items.binary_search_by(|item| item.key.cmp(key)).ok().map(|place| &items[place])
}

/// Walks two sorted lists together.
fn together<'i>(
    one: impl Iterator<Item = &'i Item>,
    other: impl Iterator<Item = &'i Item>,
) -> impl Iterator<Item = Both<'i>> {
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
