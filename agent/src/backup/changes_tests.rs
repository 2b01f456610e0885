//! Tests for the changes between a backup's item list and its predecessor's.

use bundle::{FileTime, ItemKind, Manifest, ManifestForm, ManifestTotals};
use proto_types::Sequence;

use super::*;
use crate::backup::base_manifest::BaseManifest;

fn item(path: u8, mode: u32) -> Item {
    Item {
        key: ItemKey { source: "directory".into(), path: vec![path] },
        kind: ItemKind::Directory,
        mode,
        uid: 0,
        gid: 0,
        modified: FileTime::default(),
        link_target: vec![],
        hard_link: None,
        xattrs: vec![],
        field_managers: Box::default(),
        size: 0,
        content: vec![],
    }
}

/// Returns every list of three names, each absent or with one of two modes.
fn lists() -> impl Iterator<Item = Vec<Item>> + Clone {
    (0..27_u32).map(|number| {
        let modes = [number % 3, number / 3 % 3, number / 9];
        let items = modes.into_iter().zip(b'a'..).filter(|(mode, _)| *mode > 0);
        items.map(|(mode, path)| item(path, mode)).collect()
    })
}

fn hint(item: &Item) -> Option<EntryVersion> {
    let mode = u8::try_from(item.mode).unwrap();
    Some(EntryVersion::new([item.key.path[0] + mode; EntryVersion::BYTES]))
}

fn changes(last: &[Item], new: &[Item]) -> ItemListChanges {
    let items: Vec<Item> = new.iter().filter(|item| !last.contains(item)).cloned().collect();
    let gone = last.iter().zip(0..).filter(|(item, _)| !new.contains(item));
    ItemListChanges {
        versions: items.iter().map(hint).collect(),
        items,
        gone: gone.map(|(_, place)| place).collect(),
        hints: vec![],
    }
}

fn manifest(items: Vec<Item>) -> Manifest {
    Manifest {
        sequence: Sequence::new(1),
        key_bundle: BundleId::ZERO,
        form: ManifestForm::Full,
        totals: ManifestTotals::of(&items),
        items,
        source_statuses: vec![],
        metadata: Default::default(),
        readings: Vec::new(),
    }
}

#[test]
fn changes_transform_any_list_into_any_other() {
    for last in lists() {
        for new in lists() {
            let changes = changes(&last, &new);
            assert_eq!(changes.is_same_list(), last == new);
            assert!(changes.list(&last).eq(&new), "{last:?} {new:?}");
            for path in b'a'..=b'c' {
                let key = item(path, 1).key;
                let expected = new.iter().find(|item| item.key == key);
                assert_eq!(changes.find(&last, &key), expected);
            }
            let mut items = last.clone();
            let mut hints: Vec<_> = last.iter().map(hint).collect();
            changes.apply(&mut items, &mut hints);
            assert_eq!(items, new);
            assert_eq!(hints, new.iter().map(hint).collect::<Vec<_>>());
        }
    }
}

#[test]
fn changes_produce_version_cache_updates() {
    let last = [item(b'a', 1), item(b'b', 1), item(b'c', 1)];
    let changes = ItemListChanges {
        hints: vec![(0, None)],
        ..changes(&last, &[item(b'a', 1), item(b'b', 2)])
    };
    let name = |place: usize| version_cache::item_name_hash(&last[place].key);
    let expected =
        [(name(1), None), (name(2), None), (name(0), None), (name(1), hint(&item(b'b', 2)))];
    assert_eq!(changes.cache_updates(&last), expected);
    let (mut items, mut hints) = (last.to_vec(), last.iter().map(hint).collect());
    changes.apply(&mut items, &mut hints);
    assert_eq!(hints, [None, hint(&item(b'b', 2))]);
}

#[test]
fn a_base_yields_same_deltas_as_full_manifest() {
    let id = BundleId::from_bytes([7; 32]);
    for own in lists() {
        let own = manifest(own);
        let seen_from = |backup: &Manifest| {
            let delta = bundle::delta(id, &own, backup).unwrap();
            BaseManifest::of(id, own.sequence, None, own.items.iter()).before(&delta, &own.items)
        };
        for last in lists() {
            let before = seen_from(&manifest(last.clone()));
            for new in lists() {
                let changes = changes(&last, &new);
                let new = manifest(new);
                let after = before.after(&last, &changes);
                assert_eq!(after, seen_from(&new));
                let backup = Manifest { items: vec![], ..new.clone() };
                let delta = after.delta(&backup, &last, &changes).unwrap();
                assert_eq!(delta, bundle::delta(id, &own, &new).unwrap());
            }
        }
    }
}
