//! Manifest types and validation: a backup's items, the locations of their blobs, and the status of
//! each source.
//!
//! See `manifest_wire` for the serialization and `manifest_file` for the file format. A manifest is
//! plaintext, so it exists only encrypted or in the memory of a process that has the keys.

pub(crate) mod file;
pub(crate) mod merge;
pub(crate) mod wire;

use std::collections::{BTreeMap, BTreeSet};

use proto_types::{BundleId, DekId, LEAD_BYTES, LogTime, Sequence};

use crate::ManifestError;
use crate::blob::{BlobId, BlobRef};
use crate::record::{MAX_BLOB_BYTES, MAX_ENCRYPTED_BYTES, MIN_ENCRYPTED_BYTES};

/// Maximum length of a source label in bytes.
pub const MAX_SOURCE_BYTES: usize = 255;
/// Maximum size of a source's unread prefixes, counting one extra byte for each.
const MAX_UNREAD_BYTES: usize = 1024;

/// The items of a backup, either as a full list or as a delta against a full manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    /// Sequence number of the backup.
    pub sequence: Sequence,
    /// The key bundle that decrypts the backup.
    pub key_bundle: BundleId,
    /// Full or delta.
    pub form: ManifestForm,
    /// Full: all items. Delta: those added or changed since the base. Sorted by key.
    pub items: Vec<Item>,
    /// Totals of the whole backup, even in a delta.
    pub totals: ManifestTotals,
    /// The status of each source, sorted by source.
    pub source_statuses: Vec<SourceStatus>,
    /// Full: the metadata of every source that has any. Delta: only the entries that differ from the base, where
    /// an empty value removes the entry.
    pub metadata: SourceMetadata,
    /// When each source was read, sorted by source. Complete even in a delta. Empty in manifests of
    /// older releases.
    pub readings: Vec<SourceReading>,
}

/// When a source was read, and which parts of it were not.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceReading {
    /// The source's label.
    pub source: String,
    /// When reading began, by the agent's clock. A skipped or failed source keeps its earlier value.
    /// Zero if unknown.
    pub read_ms: LogTime,
    /// Until when the predecessor manifest's items of this source were known to be current: the
    /// first change that a watch saw, the last time at which it was healthy, or else the start of
    /// this backup. Zero without such proof.
    pub same_until_ms: LogTime,
    /// Whether the agent watches the source for changes.
    pub is_watched: bool,
    /// Sorted prefixes of the paths that the latest read could not list or read. Items there were
    /// carried over from an earlier backup, or may be missing. One empty prefix means everything. A
    /// skipped source keeps its earlier value.
    pub unread: Vec<Vec<u8>>,
}

impl SourceReading {
    /// Returns whether the path is one of `unread` or below one. A prefix matches whole path
    /// components, unless it is empty or ends in `/`.
    pub fn is_unread(&self, path: &[u8]) -> bool {
        self.unread.iter().any(|prefix| {
            path.strip_prefix(prefix.as_slice()).is_some_and(|rest| {
                matches!(prefix.last(), None | Some(b'/'))
                    || matches!(rest.first(), None | Some(b'/'))
            })
        })
    }

    /// Adds prefixes to `unread`. If they get too many, everything counts as unread.
    pub fn add_unread(&mut self, prefixes: impl IntoIterator<Item = Vec<u8>>) {
        self.unread.extend(prefixes);
        self.unread.sort_unstable();
        self.unread.dedup();
        let bytes: usize = self.unread.iter().map(|prefix| prefix.len() + 1).sum();
        if bytes > MAX_UNREAD_BYTES || self.unread.first().is_some_and(Vec::is_empty) {
            self.unread = vec![Vec::new()];
        }
    }
}

/// Data that describes a source and is not restorable, such as Kubernetes API discovery, by source name. Each kind
/// of source defines its own encoding. Older releases ignore it.
pub type SourceMetadata = BTreeMap<String, Vec<u8>>;

/// Whether a manifest is full or a delta.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ManifestForm {
    /// Lists all items.
    Full,
    /// The difference from a full manifest, never from another delta.
    Delta {
        /// The full manifest.
        base: BundleId,
        /// Sorted keys of the base's items that were removed.
        removed: Vec<ItemKey>,
    },
}

impl ManifestForm {
    /// Returns "full" or "delta".
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Delta { .. } => "delta",
        }
    }
    /// Returns the base of a delta, or zero for a full manifest, as in the clear header.
    pub const fn base(&self) -> BundleId {
        match self {
            Self::Full => BundleId::ZERO,
            Self::Delta { base, .. } => *base,
        }
    }
    pub(crate) fn removed(&self) -> &[ItemKey] {
        match self {
            Self::Full => &[],
            Self::Delta { removed, .. } => removed,
        }
    }
}

/// Counts over all items of a backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ManifestTotals {
    /// Number of items.
    pub items: u64,
    /// Number of items that are files.
    pub files: u64,
    /// Sum of the items' sizes, in bytes.
    pub bytes: u64,
}

impl ManifestTotals {
    /// Computes the totals of a list of items.
    pub fn of<'a>(items: impl IntoIterator<Item = &'a Item>) -> Self {
        items.into_iter().fold(Self::default(), |sum, item| Self {
            items: sum.items + 1,
            files: sum.files + u64::from(item.kind == ItemKind::File),
            bytes: sum.bytes.saturating_add(item.size),
        })
    }
}

/// The backup status of one source.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceStatus {
    /// The source's label.
    pub source: String,
    /// The source's status.
    pub state: Completeness,
}

/// Whether a source was read fully and passed its checks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Completeness {
    /// The source is complete.
    Complete,
    /// The source is incomplete, for the given reason.
    Incomplete(String),
    /// The source failed, for the given reason.
    Failed(String),
}

/// Identifies an item within a backup.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ItemKey {
    /// Label of the source, 1 to 255 bytes.
    pub source: String,
    /// Path within the source, as arbitrary bytes. Empty for the source's root.
    pub path: Vec<u8>,
}

/// The smallest restorable unit of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// Source and path.
    pub key: ItemKey,
    /// Type of the item.
    pub kind: ItemKind,
    /// Permission bits.
    pub mode: u32,
    /// Numeric owner.
    pub uid: u32,
    /// Numeric group.
    pub gid: u32,
    /// Modification time of the content.
    pub modified: FileTime,
    /// Target of a symbolic link, as arbitrary bytes. Empty for other kinds.
    pub link_target: Vec<u8>,
    /// Hard link group. Items with the same number are the same file.
    pub hard_link: Option<u64>,
    /// Extended attributes, sorted by name.
    pub xattrs: Vec<Xattr>,
    /// Size of the content in bytes, including holes.
    pub size: u64,
    /// The content in order; the lengths add up to `size`.
    pub content: Vec<Piece>,
    /// The field managers of a Kubernetes object, encoded by its source. They are neither content
    /// nor metadata: they are not compared or restored, and older releases ignore them.
    pub field_managers: Box<[u8]>,
}

/// The type of an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ItemKind {
    /// A file, or any item that is a sequence of bytes.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A Kubernetes object, stored as normalized JSON.
    Object,
    /// An entry within a snapshot that another item of the source holds, such as a Vault secret. It
    /// has no content, and is described by its extended attributes.
    Record,
    /// A kind from a newer version, identified by its number (6 or higher).
    Other(u32),
}

/// A file system timestamp.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileTime {
    /// Seconds since the Unix epoch, negative before.
    pub seconds: i64,
    /// Nanoseconds after that second, under 1,000,000,000.
    pub nanos: u32,
}

/// An extended attribute.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Xattr {
    /// Name, with its namespace.
    pub name: Vec<u8>,
    /// Value.
    pub value: Vec<u8>,
}

/// A piece of an item's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Piece {
    /// Data stored in an encrypted blob.
    Blob {
        /// ID of the blob.
        id: BlobId,
        /// Length of the plaintext in bytes.
        plain_len: u32,
        /// Location of the blob.
        location: BlobLocation,
    },
    /// A run of zeros that is not stored.
    Hole {
        /// Length in bytes.
        len: u64,
    },
}

/// The location of a blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum BlobLocation {
    /// In a config bundle.
    Config {
        /// ID of the bundle.
        bundle: BundleId,
        /// The DEK that encrypts the blob.
        dek: DekId,
        /// Offset of the record in the file.
        offset: u64,
        /// Length of the ciphertext and tag in bytes.
        sealed_len: u32,
    },
    /// Among the secrets of the backup's key bundle.
    Key,
}

impl Piece {
    /// Creates a piece for a blob in a config bundle.
    pub const fn in_config(bundle: BundleId, blob: &BlobRef) -> Self {
        Self::Blob {
            id: blob.id,
            plain_len: blob.plain_len,
            location: BlobLocation::Config {
                bundle,
                dek: blob.dek,
                offset: blob.offset,
                sealed_len: blob.sealed_len,
            },
        }
    }
    /// Returns the content length in bytes.
    pub const fn plain_len(&self) -> u64 {
        match self {
            Self::Blob { plain_len, .. } => *plain_len as u64,
            Self::Hole { len } => *len,
        }
    }
    /// Returns the bundle and blob reference, if the piece is in a config bundle.
    pub const fn config_blob(&self) -> Option<(BundleId, BlobRef)> {
        match *self {
            Self::Blob {
                id,
                plain_len,
                location: BlobLocation::Config { bundle, dek, offset, sealed_len },
            } => Some((bundle, BlobRef { id, dek, offset, sealed_len, plain_len })),
            Self::Blob { location: BlobLocation::Key, .. } | Self::Hole { .. } => None,
        }
    }
}

impl ItemKind {
    /// Returns whether the item has byte content, which is restored to a directory as a file.
    pub const fn is_bytes(self) -> bool {
        matches!(self, Self::File | Self::Object)
    }

    /// Returns whether items of this kind with the same parent path have the same access permissions,
    /// so that they may share a compression dictionary.
    pub const fn shares_dictionary(self) -> bool {
        matches!(self, Self::Object)
    }
}

/// The extended attribute with the fingerprint of a record's value.
pub const RECORD_VALUE: &str = "value";

impl Item {
    /// Returns whether two items have the same content, regardless of where it is stored.
    pub fn same_content(&self, other: &Self) -> bool {
        let stored = |piece: &Piece| match *piece {
            Piece::Blob { id, plain_len, .. } => (Some(id), u64::from(plain_len)),
            Piece::Hole { len } => (None, len),
        };
        self.size == other.size
            && self.link_target == other.link_target
            && (self.kind != ItemKind::Record
                || self.identifying_xattrs().eq(other.identifying_xattrs()))
            && self.content.iter().map(stored).eq(other.content.iter().map(stored))
    }

    /// Returns the attributes that identify a record's content. Older agents omit [`RECORD_VALUE`].
    fn identifying_xattrs(&self) -> impl Iterator<Item = &Xattr> {
        self.xattrs.iter().filter(|it| it.name != RECORD_VALUE.as_bytes())
    }

    /// Returns the fingerprint of a record's value, if its content has more than a restore reproduces.
    pub fn record_value(&self) -> Option<&[u8]> {
        let value = self.xattrs.iter().find(|it| it.name == RECORD_VALUE.as_bytes());
        value.filter(|_| self.kind == ItemKind::Record).map(|it| &it.value[..])
    }

    /// Returns whether one item is as good as a restore of the other.
    pub fn same_value(&self, other: &Self) -> bool {
        self.same_content(other)
            || self.record_value().is_some_and(|it| other.record_value() == Some(it))
    }

    /// Returns whether two items are equal apart from their content.
    pub fn same_metadata(&self, other: &Self) -> bool {
        if (self.kind, other.kind) == (ItemKind::Record, ItemKind::Record) {
            // A record's only metadata is the time at which its content changed.
            return self.modified == other.modified || !self.same_content(other);
        }
        self.kind == other.kind
            && self.mode == other.mode
            && self.uid == other.uid
            && self.gid == other.gid
            && self.modified == other.modified
            && self.hard_link == other.hard_link
            && self.xattrs == other.xattrs
    }

    fn validation_error(&self) -> Option<&'static str> {
        if !(1..=MAX_SOURCE_BYTES).contains(&self.key.source.len()) {
            return Some("its source's label is empty or too long");
        }
        if matches!(self.kind, ItemKind::Other(number) if number < 6) {
            return Some("its kind number is reserved for another kind");
        }
        if self.modified.nanos >= 1_000_000_000 {
            return Some("the nanoseconds of its timestamp are out of range");
        }
        if self.hard_link == Some(0) {
            return Some("its hard-link group is zero");
        }
        if !self.xattrs.is_sorted_by(|a, b| a.name < b.name) {
            return Some("its extended attributes are out of order");
        }
        if matches!(self.kind, ItemKind::Directory | ItemKind::Symlink | ItemKind::Record)
            && !(self.content.is_empty() && self.size == 0)
        {
            return Some("it has contents, which its kind does not allow");
        }
        if self.link_target.is_empty() == (self.kind == ItemKind::Symlink) {
            return Some("its link target does not match its kind");
        }
        let mut sum = 0_u64;
        for piece in &self.content {
            if !piece.is_valid() {
                return Some("a piece of its contents is out of bounds");
            }
            sum = sum.saturating_add(piece.plain_len());
        }
        (sum != self.size).then_some("its contents do not add up to its size")
    }
}

impl Piece {
    fn is_valid(&self) -> bool {
        let Self::Blob { plain_len, location, .. } = *self else {
            return self.plain_len() > 0;
        };
        let place = match location {
            BlobLocation::Key => true,
            BlobLocation::Config { offset, sealed_len, .. } => {
                offset >= LEAD_BYTES as u64
                    && offset <= u64::MAX / 2
                    && (MIN_ENCRYPTED_BYTES..=MAX_ENCRYPTED_BYTES).contains(&sealed_len)
            }
        };
        place && (1..=MAX_BLOB_BYTES as u64).contains(&u64::from(plain_len))
    }
}

impl Manifest {
    /// Validates the manifest and returns the first error. Runs on both encryption and decryption.
    pub fn check(&self) -> Result<(), ManifestError> {
        self.check_with(self.items.iter())
    }

    /// Validates the manifest with `items` in place of its own.
    pub(crate) fn check_with<'a>(
        &self,
        items: impl Iterator<Item = &'a Item> + Clone,
    ) -> Result<(), ManifestError> {
        if self.sequence.get() == 0 {
            return Err(ManifestError::Field { what: "its sequence is zero" });
        }
        if self.key_bundle.is_zero() {
            return Err(ManifestError::Field { what: "it names no key bundle" });
        }
        check_order("item", items.clone().map(|item| &item.key))?;
        let removed = self.form.removed();
        check_order("removed item", removed.iter())?;
        if items.clone().any(|item| removed.binary_search(&item.key).is_ok()) {
            return Err(ManifestError::Field {
                what: "an item is listed as both present and removed",
            });
        }
        for (index, item) in items.clone().enumerate() {
            if let Some(what) = item.validation_error() {
                return Err(ManifestError::Item { index, what });
            }
        }
        if !self.source_statuses.is_sorted_by(|a, b| a.source < b.source) {
            return Err(ManifestError::Field { what: "its source statuses are out of order" });
        }
        if !self.readings.is_sorted_by(|a, b| a.source < b.source) {
            return Err(ManifestError::Field { what: "its source readings are out of order" });
        }
        match self.form {
            ManifestForm::Full if self.totals != ManifestTotals::of(items.clone()) => {
                Err(ManifestError::Totals)
            }
            ManifestForm::Delta { base, .. } if base.is_zero() => {
                Err(ManifestError::Field { what: "it is incremental but has no base manifest" })
            }
            ManifestForm::Full | ManifestForm::Delta { .. } => Ok(()),
        }
    }

    /// Returns the config bundles that hold the listed items. A delta backup also needs those of
    /// its base.
    pub fn config_bundles(&self) -> BTreeSet<BundleId> {
        // Collecting would first sort the bundle of every piece.
        let mut bundles = BTreeSet::new();
        bundles.extend(self.pieces().filter_map(Piece::config_blob).map(|(bundle, _)| bundle));
        bundles
    }

    fn pieces(&self) -> impl Iterator<Item = &Piece> {
        self.items.iter().flat_map(|item| &item.content)
    }
}

/// Checks that keys are sorted and unique.
fn check_order<'a>(
    list: &'static str,
    keys: impl Iterator<Item = &'a ItemKey>,
) -> Result<(), ManifestError> {
    let mut last: Option<&ItemKey> = None;
    for (index, key) in keys.enumerate() {
        if last.is_some_and(|last| last >= key) {
            return Err(ManifestError::Order { list, index });
        }
        last = Some(key);
    }
    Ok(())
}
