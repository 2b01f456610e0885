//! Counts the content of each source in a backup, in total and by part: keys, directories and
//! namespaces. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use bundle::{BlobLocation, Item, ItemKind, Manifest, Piece, ProofState};
use point::escape;
use point::source::{SourceKind, ancestors};
use serde::{Deserialize, Serialize};

/// Maximum number of directories or namespaces that are tracked individually.
const PARTS_MAX: usize = 1000;
/// Number of a source's largest files that are tracked by name.
const LARGEST_MAX: usize = 16;
/// A file counts as emptied if it shrinks by this factor. Even a compressed empty dump has some
/// bytes.
const EMPTIED_SHRINK_FACTOR: u64 = 100;

/// Source kinds by source name. The manifest does not record the kind, and a file can have the same
/// name as any kind-specific item.
pub(super) type SourceKinds = BTreeMap<String, &'static SourceKind>;

/// An aspect of a source that can be lost.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SourcePart {
    /// The whole source.
    Whole,
    /// The source's keys.
    Keys,
    /// A directory or namespace.
    Top(Vec<u8>),
    /// The total size of the source's files.
    Bytes,
    /// The source itself, which was removed from the config.
    Dropped,
    /// The identity of the source's cluster.
    Cluster,
}

impl SourcePart {
    /// Returns the name for the local log.
    pub(super) fn shown(&self) -> String {
        match self {
            Self::Whole => "all".to_owned(),
            Self::Keys => "keys".to_owned(),
            Self::Top(name) => escape::plain(&String::from_utf8_lossy(name)),
            Self::Bytes => "bytes".to_owned(),
            Self::Dropped => "source".to_owned(),
            Self::Cluster => "cluster".to_owned(),
        }
    }

    /// Returns whether losing this part implies losing `other`.
    pub(super) fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Whole, Self::Cluster) => false,
            (Self::Whole | Self::Dropped, _) => true,
            (Self::Top(top), Self::Top(below)) => ancestors(below).any(|above| above == top),
            _ => false,
        }
    }
}

/// Counts of non-empty items, by source and part.
#[derive(Debug, Default)]
pub(crate) struct SourceCensus {
    pub(super) counts: BTreeMap<(String, SourcePart), u64>,
    /// Sources that were unreachable, or whose snapshot could not be decrypted.
    pub(super) failed: BTreeSet<String>,
    /// Sources with items that could not be read.
    pub(super) partial: BTreeSet<String>,
    /// Opaque cluster identity of each source that is a cluster. It differs between clusters and is
    /// meaningless to third parties.
    pub(super) clusters: BTreeMap<String, Vec<u8>>,
    /// Source and path of each key.
    keys: BTreeSet<(String, Vec<u8>)>,
    /// Size and path of each source's largest files. For a small source, these are all of its
    /// files.
    largest: BTreeMap<String, Vec<(u64, Vec<u8>)>>,
}

impl SourceCensus {
    pub(super) fn of(manifest: &Manifest, kinds: &SourceKinds) -> Self {
        let mut census = Self::default();
        for proof in &manifest.proofs {
            let source = &proof.source;
            let items = of_source(manifest, source);
            match proof.state {
                // The snapshot's content is unknown.
                ProofState::Unproved(_) if is_unopened(items) => {
                    census.failed.insert(source.clone());
                }
                ProofState::Failed(_) => _ = census.failed.insert(source.clone()),
                ProofState::Unproved(_) => _ = census.partial.insert(source.clone()),
                ProofState::Proved => {}
            }
            let kind = kinds.get(source);
            let identity = kind.and_then(|kind| kind.identity);
            let cluster = identity.and_then(|path| find(manifest, source, path));
            if let Some([Piece::Blob { id, .. }]) = cluster.map(|item| &item.content[..]) {
                census.clusters.insert(source.clone(), id.as_bytes().to_vec());
            }
            // The identity item does not count as content.
            let is_content = |item: &&Item| identity != Some(&item.key.path);
            let (mut whole, mut keys, mut bytes) = (0, 0, 0);
            let mut largest = BTreeSet::new();
            for item in items.iter().filter(is_content).filter(|item| counts_as_content(item)) {
                whole += 1;
                // Only files can be hidden by other files at a mount point.
                if sources::item_type_of(item).is_none() {
                    bytes += item.size;
                    largest.insert((item.size, &item.key.path[..]));
                }
                if largest.len() > LARGEST_MAX {
                    largest.pop_first();
                }
                if is_key(item) {
                    keys += 1;
                    census.keys.insert((source.clone(), item.key.path.clone()));
                }
            }
            census.counts.insert((source.clone(), SourcePart::Whole), whole);
            census.counts.insert((source.clone(), SourcePart::Keys), keys);
            census.counts.insert((source.clone(), SourcePart::Bytes), bytes);
            let largest = largest.into_iter().map(|(size, path)| (size, path.to_vec()));
            census.largest.insert(source.clone(), largest.collect());
            let parts = kind.and_then(|kind| Some((kind.parts?)(items)));
            let parts = parts.filter(|all| all.len() <= PARTS_MAX).unwrap_or_default();
            let tops = directories(items).into_iter().chain(parts);
            let tops =
                tops.map(|(top, size)| ((source.clone(), SourcePart::Top(top.to_vec())), size));
            census.counts.extend(tops);
        }
        census
    }

    /// Returns whether a former key still exists but is no longer classified as a key. In that case
    /// the config changed and nothing was lost.
    pub(super) fn is_reclassified(&self, source: &str, manifest: &Manifest) -> bool {
        let keys = self.keys.iter().filter(|(of, _)| of == source);
        let mut found = keys.filter_map(|(source, path)| find(manifest, source, path));
        found.any(|item| counts_as_content(item) && !is_key(item))
    }

    /// Returns all previous paths of a small source if none of them remains and there is now less
    /// content.
    ///
    /// This detects a placeholder file under an unmounted mount point. A dump that replaces another
    /// has about the same size, and does not match.
    pub(super) fn replaced(&self, source: &str, now: &Self, manifest: &Manifest) -> Vec<Vec<u8>> {
        let held = |part: SourcePart| {
            let key = (source.to_owned(), part);
            [self, now].map(|census| census.counts.get(&key).copied().unwrap_or(0))
        };
        let ([items, items_now], [bytes, bytes_now]) =
            (held(SourcePart::Whole), held(SourcePart::Bytes));
        let had = self.largest.get(source).map_or(&[][..], Vec::as_slice);
        if had.len() as u64 != items
            || items_now >= items && bytes_now >= bytes.div_ceil(2)
            || had.iter().any(|(_, path)| has(manifest, source, path))
        {
            return Vec::new();
        }
        had.iter().map(|(_, path)| path.clone()).collect()
    }

    /// Returns the source's formerly large files that still exist but are now almost empty.
    pub(super) fn truncated_files(&self, source: &str, manifest: &Manifest) -> Vec<Vec<u8>> {
        let is_gutted = |(size, path): &&(u64, Vec<u8>)| {
            let now = find(manifest, source, path).filter(|item| item.kind == ItemKind::File);
            *size >= EMPTIED_SHRINK_FACTOR
                && now.is_some_and(|now| now.size <= size / EMPTIED_SHRINK_FACTOR)
        };
        let had = self.largest.get(source).into_iter().flatten();
        had.filter(is_gutted).map(|(_, path)| path.clone()).collect()
    }
}

/// Returns a source's items. Manifest items are sorted by source.
pub(crate) fn of_source<'m>(manifest: &'m Manifest, source: &str) -> &'m [Item] {
    let items = &manifest.items[..];
    let begin = items.partition_point(|item| item.key.source.as_str() < source);
    let end = items.partition_point(|item| item.key.source.as_str() <= source);
    items.get(begin..end).unwrap_or_default()
}

/// Returns whether the items are an undecrypted snapshot, which has only a root record.
fn is_unopened(items: &[Item]) -> bool {
    items.iter().filter(|item| item.kind == ItemKind::Record).count() == 1
}

/// Returns each directory with its item count, down to the deepest level at which all directories
/// can be tracked.
fn directories(items: &[Item]) -> BTreeMap<&[u8], u64> {
    let level = |path: &[u8]| path.iter().filter(|byte| **byte == b'/').count();
    let found = items.iter().filter(|item| item.kind == ItemKind::Directory);
    let found = found.map(|item| &item.key.path[..]).filter(|path| !path.is_empty());
    let mut found: Vec<&[u8]> = found.collect();
    if found.len() > PARTS_MAX {
        found.sort_unstable_by_key(|path| level(path));
        let first_left_out = level(found[PARTS_MAX]);
        found.retain(|path| level(path) < first_left_out);
    }
    let held = |path: &[u8]| {
        // Descendants are contiguous, because `0` follows `/` in byte order.
        let [begin, end] = [b'/', b'0'].map(|next| {
            let bound = [path, &[next]].concat();
            items.partition_point(|item| item.key.path < bound)
        });
        items[begin..end].iter().filter(|item| counts_as_content(item)).count() as u64
    };
    found.into_iter().map(|path| (path, held(path))).collect()
}

/// Returns whether an item counts as content. Directories remain when all else is gone, and empty
/// files are as good as lost.
fn counts_as_content(item: &Item) -> bool {
    match item.kind {
        ItemKind::Directory => false,
        ItemKind::File => item.size > 0,
        _ => true,
    }
}

fn is_key(item: &Item) -> bool {
    let mut pieces = item.content.iter();
    pieces.any(|piece| matches!(piece, Piece::Blob { location: BlobLocation::Key, .. }))
}

/// Returns whether a source has content at `path`.
pub(super) fn has(manifest: &Manifest, source: &str, path: &[u8]) -> bool {
    find(manifest, source, path).is_some_and(counts_as_content)
}

pub(crate) fn find<'m>(manifest: &'m Manifest, source: &str, path: &[u8]) -> Option<&'m Item> {
    let order = |item: &Item| (item.key.source.as_str(), &item.key.path[..]).cmp(&(source, path));
    manifest.items.binary_search_by(order).ok().map(|place| &manifest.items[place])
}
