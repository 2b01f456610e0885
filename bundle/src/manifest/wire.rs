//! Serialization of a manifest as a stream of length-delimited protobuf messages: a head, the
//! items, and the removed keys.
//!
//! This is the only place where bytes are validated and turned into items. Bundle IDs, DEK IDs and
//! source labels are stored once, in tables in the head.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;

use prost::Message;
use proto_types::{BundleId, DekId, LogTime, Sequence};

use crate::ManifestError;
use crate::blob::BlobId;
use crate::manifest::{
    BlobLocation, Completeness, FileTime, Item, ItemKey, ItemKind, Manifest, ManifestForm,
    ManifestTotals, Piece, SourceReading, SourceStatus, Xattr,
};

/// Maximum size of one message. It is enough for a 4 TiB item in 1 MiB blobs.
const MAX_MESSAGE_BYTES: u64 = 512 << 20;

#[derive(Clone, PartialEq, Message)]
struct HeadWire {
    #[prost(uint64, tag = "1")]
    sequence: u64,
    #[prost(bytes = "vec", tag = "2")]
    key_bundle: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    base: Vec<u8>,
    #[prost(bytes = "vec", repeated, tag = "4")]
    bundles: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "5")]
    deks: Vec<Vec<u8>>,
    #[prost(string, repeated, tag = "6")]
    sources: Vec<String>,
    #[prost(message, repeated, tag = "7")]
    source_statuses: Vec<SourceStatusWire>,
    #[prost(uint64, tag = "8")]
    total_items: u64,
    #[prost(uint64, tag = "9")]
    total_files: u64,
    #[prost(uint64, tag = "10")]
    total_bytes: u64,
    #[prost(uint64, tag = "11")]
    item_count: u64,
    #[prost(uint64, tag = "12")]
    removed_count: u64,
    #[prost(btree_map = "string, bytes", tag = "13")]
    metadata: BTreeMap<String, Vec<u8>>,
    #[prost(message, repeated, tag = "14")]
    readings: Vec<ReadingWire>,
}

#[derive(Clone, PartialEq, Message)]
struct ReadingWire {
    #[prost(string, tag = "1")]
    source: String,
    #[prost(uint64, tag = "2")]
    read_ms: u64,
    #[prost(uint64, tag = "3")]
    same_until_ms: u64,
    #[prost(bool, tag = "4")]
    is_watched: bool,
    #[prost(bytes = "vec", repeated, tag = "5")]
    unread: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct SourceStatusWire {
    #[prost(string, tag = "1")]
    source: String,
    /// 1 is complete, 2 is incomplete, and 3 is failed.
    #[prost(uint32, tag = "2")]
    state: u32,
    #[prost(string, tag = "3")]
    why: String,
}

#[derive(Clone, PartialEq, Message)]
struct KeyWire {
    #[prost(uint32, tag = "1")]
    source: u32,
    #[prost(bytes = "vec", tag = "2")]
    path: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct ItemWire {
    #[prost(uint32, tag = "1")]
    source: u32,
    #[prost(bytes = "vec", tag = "2")]
    path: Vec<u8>,
    /// 1 is a file, 2 a directory, 3 a symlink, 4 a Kubernetes object, and 5 a record.
    #[prost(uint32, tag = "3")]
    kind: u32,
    #[prost(uint32, tag = "4")]
    mode: u32,
    #[prost(uint32, tag = "5")]
    uid: u32,
    #[prost(uint32, tag = "6")]
    gid: u32,
    #[prost(sint64, tag = "7")]
    modified_seconds: i64,
    #[prost(uint32, tag = "8")]
    modified_nanos: u32,
    #[prost(bytes = "vec", tag = "9")]
    link_target: Vec<u8>,
    #[prost(uint64, tag = "10")]
    hard_link: u64,
    #[prost(message, repeated, tag = "11")]
    xattrs: Vec<XattrWire>,
    #[prost(uint64, tag = "12")]
    size: u64,
    #[prost(message, repeated, tag = "13")]
    content: Vec<PieceWire>,
    #[prost(bytes = "vec", tag = "14")]
    field_managers: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct XattrWire {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct PieceWire {
    /// If nonzero, the piece is a hole of this many bytes and no other field is set.
    #[prost(uint64, tag = "1")]
    hole: u64,
    #[prost(bytes = "vec", tag = "2")]
    id: Vec<u8>,
    #[prost(uint32, tag = "3")]
    plain_len: u32,
    /// One-based index in the bundle table, or 0 if the blob is in the key bundle.
    #[prost(uint32, tag = "4")]
    bundle: u32,
    /// Zero-based index in the DEK table.
    #[prost(uint32, tag = "5")]
    dek: u32,
    #[prost(uint64, tag = "6")]
    offset: u64,
    #[prost(uint32, tag = "7")]
    sealed_len: u32,
}

/// Serializes a manifest. Holds its head and the tables that its items refer to.
pub(crate) struct ManifestWriter<'a, I> {
    manifest: &'a Manifest,
    items: I,
    head: HeadWire,
    bundles: InternTable<BundleId>,
    deks: InternTable<DekId>,
    sources: InternTable<&'a str>,
}

impl<'a, I: Iterator<Item = &'a Item> + Clone> ManifestWriter<'a, I> {
    /// Creates a writer for a manifest with `items` in place of its own.
    pub(crate) fn new(manifest: &'a Manifest, items: I) -> Self {
        let (mut bundles, mut deks, mut sources) =
            (InternTable::default(), InternTable::default(), InternTable::default());
        let mut item_count = 0;
        for item in items.clone() {
            item_count += 1;
            sources.add(item.key.source.as_str());
            for (bundle, blob) in item.content.iter().filter_map(Piece::config_blob) {
                bundles.add(bundle);
                deks.add(blob.dek);
            }
        }
        for key in manifest.form.removed() {
            sources.add(key.source.as_str());
        }
        let base = manifest.form.base();
        let head = HeadWire {
            sequence: manifest.sequence.get(),
            key_bundle: manifest.key_bundle.as_bytes().to_vec(),
            base: if base.is_zero() { Vec::new() } else { base.as_bytes().to_vec() },
            bundles: bundles.list.iter().map(|id| id.as_bytes().to_vec()).collect(),
            deks: deks.list.iter().map(|id| id.as_bytes().to_vec()).collect(),
            sources: sources.list.iter().map(|source| (*source).to_owned()).collect(),
            source_statuses: manifest.source_statuses.iter().map(source_status_to_wire).collect(),
            total_items: manifest.totals.items,
            total_files: manifest.totals.files,
            total_bytes: manifest.totals.bytes,
            item_count,
            removed_count: manifest.form.removed().len() as u64,
            metadata: manifest.metadata.clone(),
            readings: manifest.readings.iter().map(reading_to_wire).collect(),
        };
        Self { manifest, items, head, bundles, deks, sources }
    }

    /// Passes each message to `sink` in order, including its length prefix. The output is
    /// deterministic.
    pub(crate) fn write<E>(&self, mut sink: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut scratch = Vec::new();
        let mut put = |message: &dyn EncodeDelimited| {
            scratch.clear();
            message.append(&mut scratch);
            sink(&scratch)
        };
        put(&self.head)?;
        for item in self.items.clone() {
            put(&self.item_to_wire(item))?;
        }
        for key in self.manifest.form.removed() {
            put(&KeyWire { source: self.sources.index_of(&&*key.source), path: key.path.clone() })?;
        }
        Ok(())
    }

    fn item_to_wire(&self, item: &Item) -> ItemWire {
        ItemWire {
            source: self.sources.index_of(&&*item.key.source),
            path: item.key.path.clone(),
            kind: match item.kind {
                ItemKind::File => 1,
                ItemKind::Directory => 2,
                ItemKind::Symlink => 3,
                ItemKind::Object => 4,
                ItemKind::Record => 5,
                ItemKind::Other(number) => number,
            },
            mode: item.mode,
            uid: item.uid,
            gid: item.gid,
            modified_seconds: item.modified.seconds,
            modified_nanos: item.modified.nanos,
            link_target: item.link_target.clone(),
            hard_link: item.hard_link.unwrap_or(0),
            xattrs: item
                .xattrs
                .iter()
                .map(|xattr| XattrWire { name: xattr.name.clone(), value: xattr.value.clone() })
                .collect(),
            size: item.size,
            content: item.content.iter().map(|piece| self.piece_to_wire(piece)).collect(),
            field_managers: item.field_managers.to_vec(),
        }
    }

    fn piece_to_wire(&self, piece: &Piece) -> PieceWire {
        match *piece {
            Piece::Hole { len } => PieceWire { hole: len, ..PieceWire::default() },
            Piece::Blob { id, plain_len, location } => {
                let mut wire =
                    PieceWire { id: id.as_bytes().to_vec(), plain_len, ..PieceWire::default() };
                if let BlobLocation::Config { bundle, dek, offset, sealed_len } = location {
                    wire.bundle = self.bundles.index_of(&bundle) + 1;
                    wire.dek = self.deks.index_of(&dek);
                    wire.offset = offset;
                    wire.sealed_len = sealed_len;
                }
                wire
            }
        }
    }
}

/// Object-safe encoding of a length-delimited message.
trait EncodeDelimited {
    fn append(&self, out: &mut Vec<u8>);
}

impl<M: Message> EncodeDelimited for M {
    fn append(&self, out: &mut Vec<u8>) {
        self.encode_length_delimited(out).expect("a vector grows as needed");
    }
}

/// Distinct values in insertion order.
struct InternTable<T> {
    list: Vec<T>,
    places: HashMap<T, u32>,
}

impl<T> Default for InternTable<T> {
    fn default() -> Self {
        Self { list: Vec::new(), places: HashMap::new() }
    }
}

impl<T: Copy + Eq + Hash> InternTable<T> {
    fn add(&mut self, value: T) {
        let next = u32::try_from(self.list.len()).expect("fewer bundles than 2^32");
        self.places.entry(value).or_insert_with(|| {
            self.list.push(value);
            next
        });
    }
    fn index_of(&self, value: &T) -> u32 {
        *self.places.get(value).expect("every value was added before")
    }
}

/// Parses a manifest incrementally from its stream.
#[derive(Default)]
pub(crate) struct ManifestReader {
    /// Bytes that do not form a complete message yet.
    pending: Vec<u8>,
    head: Option<ManifestHead>,
    items: Vec<Item>,
    removed: Vec<ItemKey>,
}

struct ManifestHead {
    manifest: Manifest,
    bundles: Vec<BundleId>,
    deks: Vec<DekId>,
    sources: Vec<String>,
    items: u64,
    removed: u64,
}

impl ManifestReader {
    /// Consumes the next bytes of the stream.
    pub(crate) fn feed(&mut self, bytes: &[u8]) -> Result<(), ManifestError> {
        self.pending.extend_from_slice(bytes);
        let pending = std::mem::take(&mut self.pending);
        let mut rest = &pending[..];
        while let Some((message, next)) = split_message(rest)? {
            self.message(message)?;
            rest = next;
        }
        self.pending = rest.to_vec();
        Ok(())
    }

    /// Checks that the stream is complete, and returns the validated manifest.
    pub(crate) fn finish(self) -> Result<Manifest, ManifestError> {
        let head = self.head.ok_or_else(|| invalid_manifest("its header is missing"))?;
        if !self.pending.is_empty()
            || self.items.len() as u64 != head.items
            || self.removed.len() as u64 != head.removed
        {
            return Err(invalid_manifest("it is truncated"));
        }
        let mut manifest = head.manifest;
        manifest.items = self.items;
        match &mut manifest.form {
            ManifestForm::Delta { removed, .. } => *removed = self.removed,
            ManifestForm::Full if self.removed.is_empty() => {}
            ManifestForm::Full => {
                return Err(invalid_manifest("it is a full manifest but lists removed items"));
            }
        }
        manifest.check()?;
        Ok(manifest)
    }

    fn message(&mut self, message: &[u8]) -> Result<(), ManifestError> {
        let Some(head) = &self.head else {
            self.head = Some(ManifestHead::from_wire(parse(message)?)?);
            return Ok(());
        };
        if (self.items.len() as u64) < head.items {
            let item = head.item(parse(message)?, self.items.len())?;
            self.items.push(item);
        } else if (self.removed.len() as u64) < head.removed {
            let KeyWire { source, path } = parse(message)?;
            self.removed.push(ItemKey { source: head.source(source)?, path });
        } else {
            return Err(invalid_manifest("it has trailing data"));
        }
        Ok(())
    }
}

impl ManifestHead {
    fn from_wire(wire: HeadWire) -> Result<Self, ManifestError> {
        let bundle = |bytes: &[u8]| {
            BundleId::from_slice(bytes)
                .map_err(|_| invalid_manifest("a bundle ID has the wrong length"))
        };
        let form = if wire.base.is_empty() {
            ManifestForm::Full
        } else {
            ManifestForm::Delta { base: bundle(&wire.base)?, removed: Vec::new() }
        };
        let source_statuses = wire
            .source_statuses
            .into_iter()
            .map(source_status_from_wire)
            .collect::<Result<_, _>>()?;
        let totals = ManifestTotals {
            items: wire.total_items,
            files: wire.total_files,
            bytes: wire.total_bytes,
        };
        let manifest = Manifest {
            sequence: Sequence::new(wire.sequence),
            key_bundle: bundle(&wire.key_bundle)?,
            form,
            items: Vec::new(),
            totals,
            source_statuses,
            metadata: wire.metadata,
            readings: wire.readings.into_iter().map(reading_from_wire).collect(),
        };
        Ok(Self {
            manifest,
            bundles: wire.bundles.iter().map(|id| bundle(id)).collect::<Result<_, _>>()?,
            deks: wire
                .deks
                .iter()
                .map(|id| {
                    DekId::from_slice(id)
                        .map_err(|_| invalid_manifest("a data key ID has the wrong length"))
                })
                .collect::<Result<_, _>>()?,
            sources: wire.sources,
            items: wire.item_count,
            removed: wire.removed_count,
        })
    }

    fn source(&self, place: u32) -> Result<String, ManifestError> {
        entry(&self.sources, place).cloned()
    }

    fn item(&self, wire: ItemWire, index: usize) -> Result<Item, ManifestError> {
        let kind = match wire.kind {
            0 => return Err(ManifestError::Item { index, what: "it has no kind" }),
            1 => ItemKind::File,
            2 => ItemKind::Directory,
            3 => ItemKind::Symlink,
            4 => ItemKind::Object,
            5 => ItemKind::Record,
            number => ItemKind::Other(number),
        };
        let content = wire.content.into_iter().map(|piece| self.piece(piece));
        let mut content = content.collect::<Result<Vec<_>, _>>()?;
        // Most items have one piece, but the vector has capacity for four.
        content.shrink_to_fit();
        Ok(Item {
            key: ItemKey { source: self.source(wire.source)?, path: wire.path },
            kind,
            mode: wire.mode,
            uid: wire.uid,
            gid: wire.gid,
            modified: FileTime { seconds: wire.modified_seconds, nanos: wire.modified_nanos },
            link_target: wire.link_target,
            hard_link: (wire.hard_link != 0).then_some(wire.hard_link),
            xattrs: wire
                .xattrs
                .into_iter()
                .map(|xattr| Xattr { name: xattr.name, value: xattr.value })
                .collect(),
            size: wire.size,
            content,
            field_managers: wire.field_managers.into(),
        })
    }

    fn piece(&self, wire: PieceWire) -> Result<Piece, ManifestError> {
        if wire.hole != 0 {
            return if wire == (PieceWire { hole: wire.hole, ..PieceWire::default() }) {
                Ok(Piece::Hole { len: wire.hole })
            } else {
                Err(invalid_manifest("a sparse hole also references a blob"))
            };
        }
        let id = <[u8; BlobId::LEN]>::try_from(&wire.id[..])
            .map_err(|_| invalid_manifest("a blob ID has the wrong length"))?;
        let location = match wire.bundle.checked_sub(1) {
            None => BlobLocation::Key,
            Some(place) => BlobLocation::Config {
                bundle: *entry(&self.bundles, place)?,
                dek: *entry(&self.deks, wire.dek)?,
                offset: wire.offset,
                sealed_len: wire.sealed_len,
            },
        };
        Ok(Piece::Blob { id: BlobId::from_bytes(id), plain_len: wire.plain_len, location })
    }
}

fn source_status_to_wire(status: &SourceStatus) -> SourceStatusWire {
    let (state, why) = match &status.state {
        Completeness::Complete => (1, ""),
        Completeness::Incomplete(why) => (2, why.as_str()),
        Completeness::Failed(why) => (3, why.as_str()),
    };
    SourceStatusWire { source: status.source.clone(), state, why: why.to_owned() }
}

fn source_status_from_wire(wire: SourceStatusWire) -> Result<SourceStatus, ManifestError> {
    let state = match wire.state {
        1 => Completeness::Complete,
        2 => Completeness::Incomplete(wire.why),
        3 => Completeness::Failed(wire.why),
        _ => return Err(invalid_manifest("a source has no status")),
    };
    Ok(SourceStatus { source: wire.source, state })
}

fn reading_to_wire(reading: &SourceReading) -> ReadingWire {
    ReadingWire {
        source: reading.source.clone(),
        read_ms: reading.read_ms.as_millis(),
        same_until_ms: reading.same_until_ms.as_millis(),
        is_watched: reading.is_watched,
        unread: reading.unread.clone(),
    }
}

/// Too many prefixes count as everything, so that they never keep a backup from opening.
fn reading_from_wire(wire: ReadingWire) -> SourceReading {
    let mut reading = SourceReading {
        source: wire.source,
        read_ms: LogTime::from_millis(wire.read_ms),
        same_until_ms: LogTime::from_millis(wire.same_until_ms),
        is_watched: wire.is_watched,
        unread: Vec::new(),
    };
    reading.add_unread(wire.unread);
    reading
}

/// A message and the bytes that follow it.
type MessageAndRest<'a> = (&'a [u8], &'a [u8]);

/// Splits off the first complete message, if there is one.
fn split_message(bytes: &[u8]) -> Result<Option<MessageAndRest<'_>>, ManifestError> {
    let mut rest = bytes;
    let Ok(len) = prost::encoding::decode_varint(&mut rest) else {
        // A varint has at most ten bytes, so a shorter input may be incomplete.
        return if bytes.len() < 10 {
            Ok(None)
        } else {
            Err(invalid_manifest("cannot parse a length"))
        };
    };
    if len > MAX_MESSAGE_BYTES {
        return Err(invalid_manifest("a message is too long"));
    }
    let len = usize::try_from(len).map_err(|_| invalid_manifest("a message is too long"))?;
    Ok(rest.split_at_checked(len))
}

fn parse<M: Message + Default>(message: &[u8]) -> Result<M, ManifestError> {
    M::decode(message).map_err(|_| invalid_manifest("cannot parse a message"))
}

fn entry<T>(table: &[T], place: u32) -> Result<&T, ManifestError> {
    usize::try_from(place)
        .ok()
        .and_then(|place| table.get(place))
        .ok_or_else(|| invalid_manifest("a table index is out of range"))
}

fn invalid_manifest(what: &'static str) -> ManifestError {
    ManifestError::Field { what }
}
