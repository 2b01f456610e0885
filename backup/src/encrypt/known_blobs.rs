//! Deduplication index of the blobs that the previous backup has in retained bundles, which need
//! not be encrypted again. Performs no I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use bundle::{BlobId, BlobLocation, Manifest, Piece};
use proto_types::BundleId;

/// An index into the previous backup's items. There can be very many blobs, so full IDs are looked
/// up in the item list and not copied.
#[derive(Default)]
pub struct KnownBlobs {
    last: Option<Arc<Manifest>>,
    /// Sorted.
    places: Vec<BlobIndexEntry>,
}

/// A blob ID prefix, an item index and a piece index.
type BlobIndexEntry = (u64, u32, u32);

impl KnownBlobs {
    /// Indexes a backup's blobs, except those in the `except` bundles.
    pub fn of(last: Arc<Manifest>, except: &BTreeSet<BundleId>) -> Self {
        let id_of = |piece: &Piece| match piece {
            Piece::Blob { id, location: BlobLocation::Config { bundle, .. }, .. } => {
                (!except.contains(bundle)).then_some(*id)
            }
            Piece::Blob { location: BlobLocation::Key, .. } | Piece::Hole { .. } => None,
        };
        let mut places: Vec<BlobIndexEntry> = Vec::with_capacity(last.items.len());
        for (item, at) in last.items.iter().zip(0..) {
            let pieces = item.content.iter().zip(0..);
            places.extend(pieces.filter_map(|(p, piece)| Some((id_prefix(id_of(p)?), at, piece))));
        }
        places.sort_unstable();
        let mut known = Self { last: Some(last), places: Vec::new() };
        // Many files can be identical. Keep only the last occurrence of each blob.
        places.dedup_by(|later, kept| {
            let is_same = later.0 == kept.0 && known.id(*later) == known.id(*kept);
            if is_same {
                *kept = *later;
            }
            is_same
        });
        known.places = places;
        known
    }

    /// Returns the piece for a blob, if it is known.
    pub(crate) fn get(&self, id: BlobId) -> Option<Piece> {
        let begin = id_prefix(id);
        let from = self.places.partition_point(|(at, ..)| *at < begin);
        let like = self.places[from..].iter().take_while(|(at, ..)| *at == begin);
        let found = like.filter(|place| self.id(**place) == Some(id)).last();
        found.and_then(|place| self.piece(*place))
    }

    fn piece(&self, (_, item, piece): BlobIndexEntry) -> Option<Piece> {
        let item = self.last.as_ref()?.items.get(item as usize)?;
        item.content.get(piece as usize).copied()
    }

    fn id(&self, place: BlobIndexEntry) -> Option<BlobId> {
        match self.piece(place)? {
            Piece::Blob { id, .. } => Some(id),
            Piece::Hole { .. } => None,
        }
    }
}

fn id_prefix(id: BlobId) -> u64 {
    let bytes = id.as_bytes();
    u64::from_be_bytes(std::array::from_fn(|place| bytes[place]))
}

#[cfg(test)]
mod tests {
    use bundle::{BlobRef, FileTime, Item, ItemKey, ItemKind, ManifestForm, ManifestTotals};
    use proto_types::{DekId, Sequence};

    use super::*;

    const A: BundleId = BundleId::from_bytes([0xa; 32]);
    const B: BundleId = BundleId::from_bytes([0xb; 32]);

    /// Returns IDs that share a prefix.
    fn id(number: u8) -> BlobId {
        let mut bytes = [3; BlobId::LEN];
        bytes[BlobId::LEN - 1] = number;
        BlobId::from_bytes(bytes)
    }

    fn piece(bundle: BundleId, number: u8, offset: u64) -> Piece {
        let id = id(number);
        let blob = BlobRef { id, dek: DekId::ZERO, offset, sealed_len: 84, plain_len: 10 };
        Piece::in_config(bundle, &blob)
    }

    fn item(path: &str, content: Vec<Piece>) -> Item {
        Item {
            key: ItemKey { source: "directory".into(), path: path.into() },
            kind: ItemKind::File,
            mode: 0,
            uid: 0,
            gid: 0,
            modified: FileTime::default(),
            link_target: vec![],
            hard_link: None,
            xattrs: vec![],
            field_managers: Box::default(),
            size: 0,
            content,
        }
    }

    #[test]
    fn known_blobs_are_found_in_retained_bundles() {
        let secret = Piece::Blob { id: id(5), plain_len: 1, location: BlobLocation::Key };
        let items = vec![
            item("a", vec![piece(A, 1, 16), Piece::Hole { len: 4 }, piece(A, 2, 100)]),
            item("b", vec![piece(B, 3, 16), secret]),
            item("c", vec![piece(A, 1, 300)]),
        ];
        let last = Arc::new(Manifest {
            sequence: Sequence::new(1),
            key_bundle: A,
            form: ManifestForm::Full,
            totals: ManifestTotals::of(&items),
            items,
            source_statuses: vec![],
            metadata: Default::default(),
            readings: Vec::new(),
        });
        let all = KnownBlobs::of(last.clone(), &BTreeSet::new());
        let found = [1, 2, 3, 4, 5].map(|number| all.get(id(number)));
        let expected =
            [Some(piece(A, 1, 300)), Some(piece(A, 2, 100)), Some(piece(B, 3, 16)), None, None];
        assert_eq!(found, expected);
        let some = KnownBlobs::of(last, &BTreeSet::from([A]));
        assert_eq!([1, 2, 3].map(|number| some.get(id(number)).is_some()), [false, false, true]);
        assert_eq!(KnownBlobs::default().get(id(1)), None);
    }
}
