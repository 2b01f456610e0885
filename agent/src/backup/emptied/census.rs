//! How much a point holds of each source, and of the parts that people think of as one: its keys, and the
//! directories or namespaces in it. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bundle::{Item, ItemKind, Location, Manifest, Piece, ProofState};
use serde::{Deserialize, Serialize};

use crate::shown;
use crate::sources::{Kind, above};

/// Where there are more, what each holds is not followed.
const PARTS_MAX: usize = 1000;
/// So many files of a source are known by name.
const LARGEST_MAX: usize = 16;
/// A file that keeps less than one in so many of its bytes has next to nothing: a packed dump of nothing has some.
const NEXT_TO_NOTHING: u64 = 100;

/// Of sources, by their names. A manifest does not say it, and a file may be called as anything that a kind has.
pub(super) type Kinds = BTreeMap<String, &'static Kind>;

/// Something of a source that can be emptied.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Part {
    /// All of it.
    Whole,
    /// Its keys.
    Keys,
    /// A directory, or a namespace.
    Top(Vec<u8>),
    /// The bytes of its files.
    Bytes,
    /// The source itself, which the config does not have any more.
    Dropped,
    /// The cluster that it is.
    Cluster,
}

impl Part {
    /// For the log of this machine.
    pub(super) fn shown(&self) -> String {
        match self {
            Self::Whole => "all".to_owned(),
            Self::Keys => "keys".to_owned(),
            Self::Top(name) => shown::plain(&String::from_utf8_lossy(name)),
            Self::Bytes => "bytes".to_owned(),
            Self::Dropped => "source".to_owned(),
            Self::Cluster => "cluster".to_owned(),
        }
    }

    /// Whether the loss of this part is that of another one, too.
    pub(super) fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Whole, Self::Cluster) => false,
            (Self::Whole | Self::Dropped, _) => true,
            (Self::Top(top), Self::Top(below)) => above(below).any(|above| above == top),
            _ => false,
        }
    }
}

/// Items that hold something, by source and part.
#[derive(Debug, Default)]
pub(crate) struct Census {
    pub(super) counts: BTreeMap<(String, Part), u64>,
    /// Sources that could not be reached, or not looked into.
    pub(super) failed: BTreeSet<String>,
    /// Sources that have something which could not be read.
    pub(super) partial: BTreeSet<String>,
    /// Which cluster each source is, if it is one: other ones have another name for it, which nobody else can read.
    pub(super) clusters: BTreeMap<String, Vec<u8>>,
    /// Keys, by source and path.
    keys: BTreeSet<(String, Vec<u8>)>,
    /// What each source has the most bytes in, with their number: where that is little, all that it has.
    largest: BTreeMap<String, Vec<(u64, Vec<u8>)>>,
}

impl Census {
    pub(super) fn of(manifest: &Manifest, kinds: &Kinds) -> Self {
        let mut census = Self::default();
        for proof in &manifest.proofs {
            let source = &proof.source;
            let items = of_source(manifest, source);
            match proof.state {
                // What is in it, nobody knows.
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
            // What only tells which of several a source is, is nothing that it holds.
            let is_content = |item: &&Item| identity != Some(&item.key.path);
            let (mut whole, mut keys, mut bytes) = (0, 0, 0);
            let mut largest = BTreeSet::new();
            for item in items.iter().filter(is_content).filter(|item| holds_something(item)) {
                whole += 1;
                // Only files can be hidden by others, at a mount point.
                if Kind::items_like(item).is_none() {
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
            census.counts.insert((source.clone(), Part::Whole), whole);
            census.counts.insert((source.clone(), Part::Keys), keys);
            census.counts.insert((source.clone(), Part::Bytes), bytes);
            let largest = largest.into_iter().map(|(size, path)| (size, path.to_vec()));
            census.largest.insert(source.clone(), largest.collect());
            let parts = kind.and_then(|kind| Some((kind.parts?)(items)));
            let parts = parts.filter(|all| all.len() <= PARTS_MAX).unwrap_or_default();
            let tops = directories(items).into_iter().chain(parts);
            let tops = tops.map(|(top, size)| ((source.clone(), Part::Top(top.to_vec())), size));
            census.counts.extend(tops);
        }
        census
    }

    /// Whether a key of a source is there and no key any more: then its config says otherwise than before, and
    /// nothing was lost.
    pub(super) fn is_reclassified(&self, source: &str, manifest: &Manifest) -> bool {
        let keys = self.keys.iter().filter(|(of, _)| of == source);
        let mut found = keys.filter_map(|(source, path)| find(manifest, source, path));
        found.any(|item| holds_something(item) && !is_key(item))
    }

    /// All that a source had, where that was little, nothing of it is there, and there is less instead: so looks a
    /// note that somebody left below a mount point. One dump that takes the place of another is about as large.
    pub(super) fn replaced(&self, source: &str, now: &Self, manifest: &Manifest) -> Vec<Vec<u8>> {
        let held = |part: Part| {
            let key = (source.to_owned(), part);
            [self, now].map(|census| census.counts.get(&key).copied().unwrap_or(0))
        };
        let ([items, items_now], [bytes, bytes_now]) = (held(Part::Whole), held(Part::Bytes));
        let had = self.largest.get(source).map_or(&[][..], Vec::as_slice);
        if had.len() as u64 != items
            || items_now >= items && bytes_now >= bytes.div_ceil(2)
            || had.iter().any(|(_, path)| has(manifest, source, path))
        {
            return Vec::new();
        }
        had.iter().map(|(_, path)| path.clone()).collect()
    }

    /// Large files of a source that are there, and have next to nothing in them.
    pub(super) fn gutted(&self, source: &str, manifest: &Manifest) -> Vec<Vec<u8>> {
        let is_gutted = |(size, path): &&(u64, Vec<u8>)| {
            let now = find(manifest, source, path).filter(|item| item.kind == ItemKind::File);
            *size >= NEXT_TO_NOTHING && now.is_some_and(|now| now.size <= size / NEXT_TO_NOTHING)
        };
        let had = self.largest.get(source).into_iter().flatten();
        had.filter(is_gutted).map(|(_, path)| path.clone()).collect()
    }
}

/// Its items, which are sorted by source.
pub(crate) fn of_source<'m>(manifest: &'m Manifest, source: &str) -> &'m [Item] {
    let items = &manifest.items[..];
    let begin = items.partition_point(|item| item.key.source.as_str() < source);
    let end = items.partition_point(|item| item.key.source.as_str() <= source);
    items.get(begin..end).unwrap_or_default()
}

/// Whether they are a snapshot of which only its root has a record.
fn is_unopened(items: &[Item]) -> bool {
    items.iter().filter(|item| item.kind == ItemKind::Record).count() == 1
}

/// The directories that are there, with how much they hold: those of so many levels from the top that all can be
/// followed.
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
        // What is beneath stands together, for `0` follows `/`.
        let [begin, end] = [b'/', b'0'].map(|next| {
            let bound = [path, &[next]].concat();
            items.partition_point(|item| item.key.path < bound)
        });
        items[begin..end].iter().filter(|item| holds_something(item)).count() as u64
    };
    found.into_iter().map(|path| (path, held(path))).collect()
}

/// Directories are there when nothing else is, and files of which only the names are left are as good as gone.
fn holds_something(item: &Item) -> bool {
    match item.kind {
        ItemKind::Directory => false,
        ItemKind::File => item.size > 0,
        _ => true,
    }
}

fn is_key(item: &Item) -> bool {
    let mut pieces = item.content.iter();
    pieces.any(|piece| matches!(piece, Piece::Blob { location: Location::Key, .. }))
}

/// Whether a source has something at a path.
pub(super) fn has(manifest: &Manifest, source: &str, path: &[u8]) -> bool {
    find(manifest, source, path).is_some_and(holds_something)
}

pub(crate) fn find<'m>(manifest: &'m Manifest, source: &str, path: &[u8]) -> Option<&'m Item> {
    let order = |item: &Item| (item.key.source.as_str(), &item.key.path[..]).cmp(&(source, path));
    manifest.items.binary_search_by(order).ok().map(|place| &manifest.items[place])
}
