//! Presents a validated Vault or Consul snapshot as a backup source. The items are the archive, its
//! keys, and one record for each named entry. `docs/formats.md` describes them.

use std::collections::BTreeMap;

use backup::items::records::{ABOUT, FULL_RESTORE_ONLY, MARK, attribute};
use backup::source::{
    Entry, EntryAttributes, EntryMetadata, EntryReader, EntryVersion, InMemoryContent,
    ItemNameQuery, PieceData, ReadError, Source, SourceError, SourceIssue, SourceIssues,
    SourceItemType, SourceListing, StorageClass,
};
use bundle::{FileTime, Item, ItemKind, Xattr};
use vault_format::{ContentFingerprint, Product, Snapshot};
use zeroize::Zeroizing;

use super::SnapshotOrigin;

/// Item name of the keys that decrypt the snapshot or that its servers need.
pub const KEYS: &str = "keys.json";
/// Item name of the token with which the snapshot was taken.
pub const TOKEN: &str = "token";
/// Extended attribute names of a record, in sorted order. `ABOUT` and `MARK` come first.
const OF: &str = "of";
pub(super) const ORIGIN: &str = "origin";

/// Describes the items that represent snapshot entries.
pub const ITEMS: SourceItemType =
    SourceItemType { kind: ItemKind::Record, is_called: matches_name };

fn matches_name(path: &[u8], name: ItemNameQuery<'_>) -> bool {
    name.namespaces.is_empty() && (path == name.text.as_bytes() || name.pattern.matches(path))
}

/// Returns the item name of a product's archive.
pub const fn file_of(product: Product) -> &'static str {
    match product {
        Product::Vault => "vault.snap",
        Product::Consul => "consul.snap",
    }
}

/// Returns whether an item of a snapshot source is its archive.
pub fn is_snapshot(item: &Item) -> bool {
    [Product::Vault, Product::Consul].iter().any(|of| item.key.path == file_of(*of).as_bytes())
}

/// Returns whether an item is a secret, mount or key of `product`.
pub fn is_record_of(item: &Item, product: Product) -> bool {
    item.kind == ItemKind::Record && attribute(item, OF) == Some(product.name().as_bytes())
}

/// Describes one entry of a snapshot.
pub struct SnapshotEntryRecord {
    /// `None` for the root record, which represents the whole snapshot.
    pub of: Option<Product>,
    /// Human-readable summary. Never contains a value.
    pub about: String,
    pub mark: ContentFingerprint,
    /// Set if `mark` also covers metadata that a restore cannot reproduce.
    pub value_mark: Option<ContentFingerprint>,
    pub modified_ms: Option<u64>,
}

impl SnapshotEntryRecord {
    /// Describes an entry that only a full restore can write.
    pub fn full_restore_only(of: Product, description: &str, mark: ContentFingerprint) -> Self {
        let about = format!("{FULL_RESTORE_ONLY}{description}");
        Self { of: Some(of), about, mark, value_mark: None, modified_ms: None }
    }
}

enum SnapshotItemContent {
    Snapshot(Box<Snapshot>),
    Key(Zeroizing<Vec<u8>>),
    Record(SnapshotEntryRecord),
}

/// A source that provides the items of one snapshot.
pub struct SnapshotSource {
    name: String,
    origin: Vec<u8>,
    contents: BTreeMap<Vec<u8>, SnapshotItemContent>,
    source_issues: SourceIssues,
    /// The paths whose items are carried over from the previous backup.
    kept: Vec<String>,
    /// See [`SourceListing::metadata`].
    pub metadata: Vec<u8>,
}

impl SnapshotSource {
    /// Creates a source with only the root record.
    pub fn new(name: &str, origin: &SnapshotOrigin, about: String) -> Self {
        let root = SnapshotItemContent::Record(SnapshotEntryRecord {
            of: None,
            about,
            mark: ContentFingerprint::default(),
            value_mark: None,
            modified_ms: None,
        });
        Self {
            name: name.to_owned(),
            origin: serde_json::to_vec(origin).unwrap_or_default(),
            contents: BTreeMap::from([(Vec::new(), root)]),
            source_issues: Vec::new(),
            kept: Vec::new(),
            metadata: Vec::new(),
        }
    }

    pub fn add_snapshot(&mut self, snapshot: Snapshot) {
        self.contents.insert(
            file_of(snapshot.product).into(),
            SnapshotItemContent::Snapshot(Box::new(snapshot)),
        );
    }

    /// Adds a file that is stored in the key bundle.
    pub fn add_key(&mut self, name: &str, bytes: Zeroizing<Vec<u8>>) {
        self.contents.insert(name.into(), SnapshotItemContent::Key(bytes));
    }

    /// Adds a record. Its path must not be the name of a file.
    pub fn add_record(&mut self, path: impl Into<Vec<u8>>, record: SnapshotEntryRecord) {
        self.contents.insert(path.into(), SnapshotItemContent::Record(record));
    }

    /// Records an issue. `why` is for the administrator of this machine.
    pub fn add_issue(&mut self, issue: SourceIssue, why: impl ToString) {
        let why = why.to_string();
        tracing::warn!(
            source = self.name,
            finding = issue.details().finding.name,
            why,
            "source needs attention"
        );
        self.source_issues.push((issue, why.into_bytes()));
    }

    /// Carries over the keys from the previous backup, which still match this snapshot.
    pub fn keep_last_keys(&mut self) {
        self.keep_last(KEYS);
    }

    /// Carries over the items at and below a path that cannot be listed, so that they do not count
    /// as deleted.
    pub fn keep_last(&mut self, path: &str) {
        self.kept.push(path.trim_end_matches('/').to_owned());
    }

    fn end(&self, path: &[u8], record: &SnapshotEntryRecord) -> EntryMetadata {
        let origin = path.is_empty().then_some((ORIGIN, &self.origin[..]));
        let of = record.of.map(|product| (OF, product.name().as_bytes()));
        let all = [(ABOUT, record.about.as_bytes()), (MARK, &record.mark)];
        let value = record.value_mark.as_ref().map(|it| (bundle::RECORD_VALUE, &it[..]));
        let all = all.into_iter().chain(of).chain(origin).chain(value);
        let xattr =
            |(name, value): (&str, &[u8])| Xattr { name: name.into(), value: value.to_vec() };
        let xattrs: Vec<Xattr> = all.map(xattr).collect();
        let mut hasher = blake3::Hasher::new();
        xattrs.iter().for_each(|xattr| _ = hasher.update(&xattr.value));
        let digest = hasher.finalize();
        let version = EntryVersion::new(std::array::from_fn(|place| digest.as_bytes()[place]));
        let millis = record.modified_ms.unwrap_or(0);
        let modified = FileTime {
            seconds: i64::try_from(millis / 1000).unwrap_or(0),
            nanos: u32::try_from(millis % 1000 * 1_000_000).unwrap_or(0),
        };
        let attributes = EntryAttributes { modified, ..EntryAttributes::PRIVATE };
        EntryMetadata { attributes, xattrs, ..EntryMetadata::of(Some(version)) }
    }
}

impl Source for SnapshotSource {
    fn name(&self) -> &str {
        &self.name
    }

    fn list(&self, found: &mut dyn FnMut(Entry)) -> Result<SourceListing, SourceError> {
        for (path, content) in &self.contents {
            let (kind, size, place, end) = match content {
                SnapshotItemContent::Snapshot(snapshot) => {
                    // Vault encrypts its values itself.
                    let is_clear = snapshot.product == Product::Consul;
                    let place = if is_clear { StorageClass::Secret } else { StorageClass::Config };
                    (ItemKind::File, snapshot.archive.meta.size, place, EntryMetadata::of(None))
                }
                SnapshotItemContent::Key(bytes) => (
                    ItemKind::File,
                    bytes.len() as u64,
                    StorageClass::KeyBundle,
                    EntryMetadata::of(None),
                ),
                SnapshotItemContent::Record(record) => {
                    (ItemKind::Record, 0, StorageClass::Config, self.end(path, record))
                }
            };
            let EntryMetadata { attributes, version, .. } = end;
            found(Entry {
                path: path.clone(),
                kind,
                size,
                attributes,
                version,
                place,
                atomic_group: None,
            });
        }
        let mut listing =
            SourceListing { source_issues: self.source_issues.clone(), ..SourceListing::default() };
        listing.metadata.clone_from(&self.metadata);
        self.kept.iter().for_each(|path| listing.unknown.add(path.as_bytes().into()));
        Ok(listing)
    }

    /// Any failure here drops the whole source from the backup, so an archive is never stored with
    /// the wrong keys.
    fn read(&self, entry: &Entry) -> Result<Box<dyn EntryReader + '_>, ReadError> {
        Ok(match self.contents.get(&entry.path).ok_or(ReadError::OutOfReach)? {
            SnapshotItemContent::Snapshot(snapshot) => {
                Box::new(SnapshotReader(snapshot.chunks().map_err(spool_read_error)?))
            }
            SnapshotItemContent::Key(bytes) => {
                Box::new(InMemoryContent::new(bytes.clone(), EntryMetadata::of(None)))
            }
            SnapshotItemContent::Record(record) => {
                Box::new(InMemoryContent::new(Zeroizing::default(), self.end(&entry.path, record)))
            }
        })
    }
}

fn spool_read_error(flaw: vault_format::ArchiveError) -> ReadError {
    tracing::warn!(%flaw, "cannot read the snapshot from its temporary file");
    ReadError::OutOfReach
}

/// Reads a snapshot archive chunk by chunk.
struct SnapshotReader(vault_format::SnapshotChunker);

impl EntryReader for SnapshotReader {
    fn next_piece(&mut self) -> Result<Option<PieceData>, ReadError> {
        Ok(self.0.next_chunk().map_err(spool_read_error)?.map(PieceData::Bytes))
    }

    fn finish(&mut self) -> Result<EntryMetadata, ReadError> {
        Ok(EntryMetadata::of(None))
    }
}
