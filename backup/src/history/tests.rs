//! Tests for comparing the items of two backups.

use bundle::{ItemKey, ItemKind};
use proto_types::SigningPublicKey;

use super::*;
use crate::opened::SignedManifestClaims;
use crate::testing::{info, item};

fn key(path: &str) -> ItemKey {
    ItemKey { source: "files".into(), path: path.as_bytes().to_vec() }
}

fn files(items: &[(&str, u8)]) -> Vec<Item> {
    items.iter().map(|(path, content)| item("files", path, ItemKind::File, *content)).collect()
}

#[test]
fn history_compares_only_deltas_for_shared_base() {
    let names: Vec<String> = (0..1000).map(|number| format!("{number:03}")).collect();
    let base =
        LayeredItems::full(files(&names.iter().map(|name| (name.as_str(), 1)).collect::<Vec<_>>()));
    let old = LayeredItems::delta(
        files(&[("001", 2), ("002", 2), ("new", 1)]),
        vec![key("003"), key("004")],
    );
    let new = LayeredItems::delta(files(&[("002", 2), ("005", 2)]), vec![key("004"), key("006")]);
    let (old, new) = (old.with_base(&base), new.with_base(&base));
    assert_eq!(old.candidates(&new).count(), 5);
    let differing = |old: &LayeredItems, new: &LayeredItems| {
        let pairs = old.candidates(new).filter_map(|both| ItemPair::of(both, true, &|_| true));
        pairs.map(|pair| (pair.item.key, pair.change)).collect::<Vec<_>>()
    };
    let expected = [
        (key("001"), ItemChangeKind::Changed),
        (key("003"), ItemChangeKind::Added),
        (key("005"), ItemChangeKind::Changed),
        (key("006"), ItemChangeKind::Deleted),
        (key("new"), ItemChangeKind::Deleted),
    ];
    assert_eq!(differing(&old, &new), expected);
    assert_eq!(differing(&old, &LayeredItems::full(new.iter().cloned().collect())), expected);
}

#[test]
fn a_backup_lists_base_items_with_delta_applied() {
    let part = |info: &BackupInfo, items: LayeredItems| {
        let (claims, signer) =
            (SignedManifestClaims::expected(info), SigningPublicKey::from_bytes([3; 32]));
        Ok(ManifestView {
            readings: Vec::new(),
            claims,
            signer,
            predecessor: BundleId::ZERO,
            source_statuses: Vec::new(),
            items,
            metadata: Default::default(),
        })
    };
    let (full, delta, lost) = (info(1, 1, 1, None), info(2, 1, 2, Some(1)), info(3, 1, 3, Some(4)));
    let parts = HashMap::from([
        (full.manifest, part(&full, LayeredItems::full(files(&[("a", 1), ("b", 1)])))),
        (
            delta.manifest,
            part(&delta, LayeredItems::delta(files(&[("b", 2), ("c", 1)]), vec![key("a")])),
        ),
        (lost.manifest, part(&lost, LayeredItems::delta(files(&[("d", 1)]), Vec::new()))),
        (BundleId::from_bytes([4; 32]), Err("it is gone".to_owned())),
    ]);
    let paths = |info: &BackupInfo| {
        let items = list(info, &parts)?.items;
        let paths = items.iter().map(|item| String::from_utf8(item.key.path.clone()).unwrap());
        Ok::<_, String>(paths.collect::<String>())
    };
    assert_eq!(paths(&delta).as_deref(), Ok("bc"));
    assert_eq!(paths(&full).as_deref(), Ok("ab"));
    // A backup is rejected if its manifest belongs to another backup, or if its base is missing.
    let other = BackupInfo { sequence: Sequence::new(7), ..delta.clone() };
    assert!(paths(&other).unwrap_err().contains("backup 2"));
    assert_eq!(paths(&lost), Err("it is gone".to_owned()));
}
