//! Builds the new backup's items in place while a source is read, because two copies may not fit in
//! memory. Blob locations are filled in after the config bundle is finished. Performs no I/O.

use bundle::{BlobId, BlobLocation, Item, ItemKey, ItemKind, Piece};
use proto_types::{BundleId, DekId};

use crate::encrypt::EncryptError;
use crate::source::{EntryMetadata, EntryVersion};

/// Attempt number that marks an entry as unreadable.
const MISSED: u8 = u8::MAX;

/// Placeholder location for a blob that has not been written yet.
const UNRESOLVED_LOCATION: BlobLocation =
    BlobLocation::Config { bundle: BundleId::ZERO, dek: DekId::ZERO, offset: 0, sealed_len: 0 };

/// Collects the items read from a source, in entry order.
#[derive(Default)]
pub struct ItemCollector {
    pub items: Vec<Item>,
    /// The version to cache for each item.
    pub versions: Vec<Option<EntryVersion>>,
    /// Numbers of the entries that could not be read and have no item.
    pub missed: Vec<u32>,
    /// The current read attempt of each entry. Used only during reading.
    readings: Vec<u8>,
}

/// Identifies one piece of an entry.
#[derive(Clone, Copy)]
pub(super) struct PieceSlot {
    pub(super) source: usize,
    pub(super) item: usize,
    pub(super) piece: usize,
    /// The read attempt. Results of older attempts are ignored.
    pub(super) reading: u8,
}

/// Returns a placeholder piece whose blob has no ID or location yet.
pub(super) const fn placeholder_piece(plain_len: u32) -> Piece {
    Piece::Blob {
        id: BlobId::from_bytes([0; BlobId::LEN]),
        plain_len,
        location: UNRESOLVED_LOCATION,
    }
}

impl ItemCollector {
    /// Creates a collector for up to `entries` entries.
    pub(super) fn with_capacity(entries: usize) -> Self {
        Self {
            items: Vec::with_capacity(entries),
            versions: Vec::with_capacity(entries),
            missed: Vec::new(),
            readings: Vec::with_capacity(entries),
        }
    }

    /// Starts the next entry and returns its index.
    pub fn begin(&mut self, source: &str, kind: ItemKind) -> usize {
        let EntryMetadata { attributes, link_target, hard_link, xattrs, .. } =
            EntryMetadata::of(None);
        self.items.push(Item {
            key: ItemKey { source: source.to_owned(), path: Vec::new() },
            kind,
            mode: attributes.mode,
            uid: attributes.uid,
            gid: attributes.gid,
            modified: attributes.modified,
            link_target,
            hard_link,
            xattrs,
            size: 0,
            content: Vec::new(),
            field_managers: Box::default(),
        });
        self.versions.push(None);
        self.readings.push(0);
        self.items.len() - 1
    }

    /// Starts a read attempt, discarding the content of earlier attempts.
    pub fn begin_reading(&mut self, item: usize, reading: u8) {
        self.readings[item] = reading;
        self.items[item].content.clear();
    }

    /// Appends a piece to an entry.
    pub(super) fn add(&mut self, item: usize, piece: Piece) {
        let content = &mut self.items[item].content;
        if content.is_empty() {
            // Most items have one piece, but `push` would allocate space for four.
            content.reserve_exact(1);
        }
        content.push(piece);
    }

    /// Sets the blob ID of a piece.
    pub(super) fn set_blob_id(&mut self, slot: PieceSlot, blob: BlobId) {
        if self.readings[slot.item] == slot.reading
            && let Some(Piece::Blob { id, .. }) = self.items[slot.item].content.get_mut(slot.piece)
        {
            *id = blob;
        }
    }

    /// Records the entry's metadata as of the read.
    pub fn end_reading(&mut self, item: usize, end: EntryMetadata) {
        self.versions[item] = end.version;
        let item = &mut self.items[item];
        item.mode = end.attributes.mode;
        item.uid = end.attributes.uid;
        item.gid = end.attributes.gid;
        item.modified = end.attributes.modified;
        item.link_target = end.link_target;
        item.hard_link = end.hard_link;
        item.xattrs = end.xattrs;
        item.field_managers = end.field_managers.into();
        item.size = item.content.iter().map(Piece::plain_len).sum();
        item.content.shrink_to_fit();
    }

    /// Sets the path of an entry that was read.
    pub fn set_path(&mut self, item: usize, path: Vec<u8>) {
        self.items[item].key.path = path;
    }

    /// Marks an entry as unreadable. It is removed only at the end, so that other entries keep
    /// their indexes.
    pub fn mark_missed(&mut self, item: usize) {
        self.readings[item] = MISSED;
    }

    /// Finishes collecting. `place` resolves each blob's location from its ID and length.
    pub fn resolve_locations(
        mut self,
        place: impl Fn(BlobId, u32) -> Option<Piece>,
    ) -> Result<Self, EncryptError> {
        let readings = std::mem::take(&mut self.readings);
        let missed = readings.iter().zip(0..).filter(|(reading, _)| **reading == MISSED);
        self.missed = missed.map(|(_, number)| number).collect();
        if !self.missed.is_empty() {
            retain_by_index(&mut self.items, |place| readings[place] != MISSED);
            retain_by_index(&mut self.versions, |place| readings[place] != MISSED);
        }
        for piece in self.items.iter_mut().flat_map(|item| &mut item.content) {
            if let Piece::Blob { id, plain_len, location } = *piece
                && location == UNRESOLVED_LOCATION
            {
                *piece = place(id, plain_len).ok_or(EncryptError::Lost)?;
            }
        }
        Ok(self)
    }
}

/// Yields, for each entry in order, the index of its item, or `None` if it was not read.
pub fn item_indexes(missed: &[u32]) -> impl Iterator<Item = Option<usize>> {
    let (mut missed, mut places) = (missed.iter().peekable(), 0..);
    (0_u32..).map(move |number| match missed.next_if_eq(&&number) {
        Some(_) => None,
        None => places.next(),
    })
}

/// Retains the elements whose index satisfies `stays`.
pub fn retain_by_index<T>(list: &mut Vec<T>, stays: impl Fn(usize) -> bool) {
    let mut places = 0..;
    list.retain(|_| places.next().is_some_and(&stays));
}
