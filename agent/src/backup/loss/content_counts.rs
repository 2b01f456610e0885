//! Counts the content of a source in a backup, in total and by part: keys and directories.
//! Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use backup::history::item_comparison::is_key;
use backup::source::ancestors;
use backup::text::escape;
use bundle::{Completeness, Item, ItemKind, Piece};
use serde::{Deserialize, Serialize};

use super::transition::{SourceTransition, is_content};

/// Maximum number of directories that are tracked individually.
const PARTS_MAX: usize = 1000;
/// Number of a source's largest files that are tracked by name.
const LARGEST_MAX: usize = 16;
/// A file counts as emptied if it shrinks by this factor. Even a compressed empty dump has some
/// bytes.
const EMPTIED_SHRINK_FACTOR: u64 = 100;

/// An aspect of a source that can be lost.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum SourcePart {
    /// The whole source.
    Whole,
    /// The source's keys.
    Keys,
    /// A directory.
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

    /// Returns the parts whose item count includes this item.
    pub(super) fn containing(item: &Item) -> impl Iterator<Item = Self> + use<> {
        let tops: Vec<Vec<u8>> = ancestors(&item.key.path).map(<[u8]>::to_vec).collect();
        tops.into_iter()
            .map(Self::Top)
            .chain([Self::Whole])
            .chain(is_key(item).then_some(Self::Keys))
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

/// The content of one source in one backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SourceCensus {
    /// The size of each part, in non-empty items or in bytes.
    pub(super) sizes: BTreeMap<SourcePart, u64>,
    /// Whether the source was unreachable, or its snapshot could not be decrypted.
    pub(super) is_unknown: bool,
    /// Opaque identity of the cluster behind the source. That of Kubernetes depends on the key lineage.
    pub(super) cluster: Option<Vec<u8>>,
    keys: Vec<Vec<u8>>,
    /// Size and path of the largest files. For a small source, these are all of its files.
    largest: Vec<(u64, Vec<u8>)>,
}

impl SourceCensus {
    pub(super) fn of(step: &SourceTransition<'_>) -> Self {
        let mut census = Self::default();
        let Some(state) = step.state() else { return census };
        // An undecrypted snapshot has only a root record.
        let is_unopened = || step.live.iter().filter(|it| it.kind == ItemKind::Record).count() == 1;
        census.is_unknown =
            matches!(state, Completeness::Failed(_)) || !step.is_complete() && is_unopened();
        census.cluster = step.server_id();
        let identity = step.kind.and_then(|kind| kind.identity);
        let cluster = identity.and_then(|path| step.find(path));
        if let Some([Piece::Blob { id, .. }]) = cluster.map(|item| &item.content[..]) {
            census.cluster = Some(id.as_bytes().to_vec());
        }
        let (mut whole, mut bytes, mut largest) = (0, 0, BTreeSet::new());
        for item in step.live.iter().filter(|it| is_content(it) && identity != Some(&it.key.path)) {
            whole += 1;
            // Only files can be hidden by other files at a mount point.
            if sources::item_type_of(item).is_none() {
                bytes += item.size;
                largest.insert((item.size, &item.key.path[..]));
            }
            if largest.len() > LARGEST_MAX {
                largest.pop_first();
            }
            census.keys.extend(is_key(item).then(|| item.key.path.clone()));
        }
        census.largest = largest.into_iter().map(|(size, path)| (size, path.to_vec())).collect();
        let keys = census.keys.len() as u64;
        census.sizes =
            [(SourcePart::Whole, whole), (SourcePart::Keys, keys), (SourcePart::Bytes, bytes)]
                .into();
        let tops = directories(step).into_iter();
        census.sizes.extend(tops.map(|(top, size)| (SourcePart::Top(top.to_vec()), size)));
        census
    }

    /// Returns whether a former key still exists but is no longer classified as a key. In that case
    /// the config changed and nothing was lost.
    pub(super) fn is_reclassified(&self, step: &SourceTransition<'_>) -> bool {
        self.keys.iter().filter_map(|path| step.find(path)).any(|it| is_content(it) && !is_key(it))
    }

    /// Returns all previous paths of a small source if none of them remains and there is now less
    /// content.
    ///
    /// This detects a placeholder file under an unmounted mount point. A dump that replaces another
    /// has about the same size, and does not match.
    pub(super) fn replaced_files(&self, now: &Self, step: &SourceTransition<'_>) -> Vec<Vec<u8>> {
        let [[items, items_now], [bytes, bytes_now]] = [SourcePart::Whole, SourcePart::Bytes]
            .map(|part| [self, now].map(|census| census.sizes.get(&part).copied().unwrap_or(0)));
        let is_replaced = self.largest.len() as u64 == items
            && (items_now < items || bytes_now < bytes.div_ceil(2))
            && !self.largest.iter().any(|(_, path)| step.has(path));
        self.largest.iter().filter(|_| is_replaced).map(|(_, path)| path.clone()).collect()
    }

    /// Returns the formerly large files that still exist but are now almost empty.
    pub(super) fn emptied_files(&self, step: &SourceTransition<'_>) -> Vec<Vec<u8>> {
        let is_emptied = |(size, path): &&(u64, Vec<u8>)| {
            let now = step.find(path).filter(|item| item.kind == ItemKind::File);
            *size >= EMPTIED_SHRINK_FACTOR
                && now.is_some_and(|now| now.size <= size / EMPTIED_SHRINK_FACTOR)
        };
        self.largest.iter().filter(is_emptied).map(|(_, path)| path.clone()).collect()
    }
}

/// Returns each directory with its item count, down to the deepest level at which all directories
/// can be tracked.
fn directories<'a>(step: &SourceTransition<'a>) -> Vec<(&'a [u8], u64)> {
    let level = |path: &[u8]| path.iter().filter(|byte| **byte == b'/').count();
    let found = step.live.iter().copied().filter(|item| item.kind == ItemKind::Directory);
    let found = found.map(|item| &item.key.path[..]).filter(|path| !path.is_empty());
    let mut found: Vec<&[u8]> = found.collect();
    if found.len() > PARTS_MAX {
        found.sort_unstable_by_key(|path| level(path));
        let first_left_out = level(found[PARTS_MAX]);
        found.retain(|path| level(path) < first_left_out);
    }
    let size = |path: &[u8]| {
        step.starting_with(&[path, &b"/"[..]].concat()).iter().filter(|it| is_content(it)).count()
    };
    found.into_iter().map(|path| (path, size(path) as u64)).collect()
}
