//! Builds items and manifests for the tests of this package and of the source packages.

use std::collections::BTreeSet;

use bundle::{
    BlobId, BlobLocation, Completeness, FileTime, Item, ItemKey, ItemKind, Manifest, ManifestForm,
    Piece, SourceStatus,
};
use proto_types::{BundleId, ClusterId, Epoch, FleetId, LogTime, Sequence};

use crate::store::BackupInfo;

/// Builds an item whose content is identified by a number.
pub fn item(source: &str, path: &str, kind: ItemKind, content: u8) -> Item {
    Item {
        key: ItemKey { source: source.to_owned(), path: path.as_bytes().to_vec() },
        kind,
        mode: 0o644,
        uid: 0,
        gid: 0,
        modified: FileTime::default(),
        link_target: Vec::new(),
        hard_link: None,
        xattrs: Vec::new(),
        field_managers: Box::default(),
        size: 1,
        content: vec![Piece::Blob {
            id: BlobId::from_bytes([content; 32]),
            plain_len: 1,
            location: BlobLocation::Key,
        }],
    }
}

/// Builds the description of a backup whose manifests are identified by numbers.
pub fn info(sequence: u64, lineage: u32, manifest: u8, base: Option<u8>) -> BackupInfo {
    let bundle = |number| BundleId::from_bytes([number; 32]);
    BackupInfo {
        fleet: FleetId::from_bytes([1; 16]),
        cluster: ClusterId::from_bytes([2; 16]),
        cluster_name: "harbour".to_owned(),
        sequence: Sequence::new(sequence),
        original_sequence: None,
        manifest: bundle(manifest),
        base: base.map(bundle),
        key_bundle: BundleId::ZERO,
        wraps: BundleId::ZERO,
        committed_ms: LogTime::from_millis(sequence * 1000),
        taken_ms: LogTime::from_millis(sequence * 1000),
        epoch: Epoch::new(1),
        lineage,
        items: 0,
        logical_bytes: 0,
        added_bytes: 0,
        statement: None,
        proofs: Vec::new(),
        bundles: Vec::new(),
    }
}

/// Builds a manifest from `(source, path, kind)` tuples. An empty path declares a source without
/// items.
pub fn backup(items: &[(&str, &str, ItemKind)]) -> Manifest {
    let sources: BTreeSet<&str> = items.iter().map(|(source, ..)| *source).collect();
    let empty = |(source, path, kind): &(&str, &str, ItemKind)| Item {
        mode: 0,
        size: 0,
        content: Vec::new(),
        ..item(source, path, *kind, 0)
    };
    let items: Vec<Item> =
        items.iter().filter(|(_, path, _)| !path.is_empty()).map(empty).collect();
    let status =
        |source: &str| SourceStatus { source: source.to_owned(), state: Completeness::Complete };
    Manifest {
        sequence: Sequence::new(1),
        key_bundle: BundleId::ZERO,
        form: ManifestForm::Full,
        totals: bundle::ManifestTotals::of(&items),
        items,
        source_statuses: sources.into_iter().map(status).collect(),
        metadata: Default::default(),
        readings: Vec::new(),
    }
}
