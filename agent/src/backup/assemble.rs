//! Compares source listings with the previous backup, and computes the new backup's changes from
//! both. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use backup::encrypt::EncryptOutput;
use backup::encrypt::item_collector::{self, ItemCollector, retain_by_index};
use backup::source::{
    AtomicGroup, Entry, EntryAttributes, EntryVersion, SourceIssue, SourceIssues, StorageClass,
    UnknownPaths, ancestors,
};
use bundle::{BlobLocation, Item, ItemKey, ItemKind, Piece, SourceReading};
use proto_types::BundleId;

use super::changes::ItemListChanges;
use super::decide::{BundleUsage, SnapshotStats};
use super::findings::was_read;
use super::previous::PreviousBackup;

/// Maximum number of bundles retained for items that could not be listed. The same limit applies
/// separately to items that were listed but could not be read.
const CARRIED_OVER_BUNDLES_MAX: usize = 48;

/// How a listed entry is handled. There can be very many, so data of the previous backup is
/// referenced by index and not copied.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum EntryDisposition {
    /// Unchanged from the previous backup's item at this index.
    Same { item: u32, place: StorageClass, atomic_group: Option<AtomicGroup> },
    /// Could not be listed, and is carried over from the previous backup. It cannot be reread.
    CarriedOver { item: u32 },
    /// Must be read. `entry` indexes the survey's entries.
    Read { entry: u32, last: PreviousItemMatch, atomic_group: Option<AtomicGroup> },
}

/// The previous backup's item at the path of an entry that must be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PreviousItemMatch {
    Nothing,
    /// An item with different metadata.
    Other(u32),
    /// An item that is probably identical. Decisions made before reading rely on this: an agent
    /// that lost its version cache reads everything, but need not upload everything.
    Alike(u32),
}

impl EntryDisposition {
    /// Returns the index of the previous item that is certainly or probably identical.
    fn alike(&self) -> Option<usize> {
        match self {
            Self::Same { item, .. } | Self::CarriedOver { item } => Some(*item as usize),
            Self::Read { last: PreviousItemMatch::Alike(item), .. } => Some(*item as usize),
            Self::Read { .. } => None,
        }
    }

    /// Returns the index of the previous item at the same path.
    fn last(&self) -> Option<u32> {
        match self {
            Self::Same { item, .. } | Self::CarriedOver { item } => Some(*item),
            Self::Read {
                last: PreviousItemMatch::Alike(item) | PreviousItemMatch::Other(item),
                ..
            } => Some(*item),
            Self::Read { last: PreviousItemMatch::Nothing, .. } => None,
        }
    }

    fn atomic_group(&self) -> Option<AtomicGroup> {
        match self {
            Self::Same { atomic_group, .. } | Self::Read { atomic_group, .. } => *atomic_group,
            Self::CarriedOver { .. } => None,
        }
    }

    fn path<'a>(&self, items: &'a [Item], entries: &'a [Entry]) -> &'a [u8] {
        match self {
            Self::Same { item, .. } | Self::CarriedOver { item } => &items[*item as usize].key.path,
            Self::Read { entry, .. } => &entries[*entry as usize].path,
        }
    }
}

/// One source's entries, sorted by path, and how each is handled.
pub(crate) struct SourceSurvey {
    pub(crate) source: String,
    pub(crate) dispositions: Vec<EntryDisposition>,
    /// Entries to read, until [`Self::take_entries`] removes them.
    entries: Vec<Entry>,
    /// Whether the source is unreachable.
    pub(crate) is_failed: bool,
    /// Whether the source was not listed, and its items come from the previous backup.
    pub(crate) is_as_last: bool,
    /// See [`backup::source::SourceListing::metadata`].
    pub(crate) metadata: Vec<u8>,
    /// When this run read the source. Meaningless if `is_as_last`.
    pub(crate) reading: SourceReading,
    /// Cursor into the previous backup's items.
    at: usize,
}

impl SourceSurvey {
    /// Carries over all items of an unreachable source. An unreachable source must not be treated
    /// as having deleted them.
    pub(crate) fn of_unreachable(source: &str, previous: Option<&PreviousBackup>) -> Self {
        // Items whose data is no longer stored cannot be carried over.
        let items = items_of(previous.filter(|previous| !previous.is_absent));
        let of_source = (0_u32..).zip(items).filter(|(_, item)| item.key.source == source);
        let dispositions =
            of_source.map(|(item, _)| EntryDisposition::CarriedOver { item }).collect();
        let metadata = metadata_of(previous, source).to_vec();
        Self {
            dispositions,
            metadata,
            is_failed: true,
            is_as_last: true,
            ..Self::begin(source, None)
        }
    }

    /// Reuses the previous items of a source that this run skips. Returns `None` if the previous
    /// backup did not read the source.
    pub(crate) fn of_skipped(source: &str, previous: &PreviousBackup) -> Option<Self> {
        let mut source_statuses = previous.current.source_statuses.iter();
        let status = source_statuses.find(|status| status.source == source)?;
        let is_known = !previous.is_absent && was_read(&status.state);
        is_known.then(|| Self { is_failed: false, ..Self::of_unreachable(source, Some(previous)) })
    }

    /// Starts comparing a source with the previous backup.
    pub(crate) fn begin(source: &str, previous: Option<&PreviousBackup>) -> Self {
        let at = items_of(previous).partition_point(|item| item.key.source.as_str() < source);
        Self {
            source: source.to_owned(),
            dispositions: Vec::new(),
            entries: Vec::new(),
            is_failed: false,
            is_as_last: false,
            metadata: Vec::new(),
            reading: SourceReading { source: source.to_owned(), ..SourceReading::default() },
            at,
        }
    }

    /// Compares the next entry. Entries must arrive in path order.
    pub(crate) fn add(&mut self, mut entry: Entry, previous: Option<&PreviousBackup>) {
        let items = items_of(previous);
        let is_before = |item: &Item| item.key.source == self.source && item.key.path < entry.path;
        while items.get(self.at).is_some_and(is_before) {
            self.at += 1;
        }
        let item = items.get(self.at);
        let item = item.filter(|i| i.key.source == self.source && i.key.path == entry.path);
        if let Some(item) = item.filter(|_| entry.version.is_none() && entry.size == 0) {
            // Nothing is known without reading it, so use the previous size as an estimate.
            entry.size = item.size;
        }
        let last = match (item, u32::try_from(self.at)) {
            (Some(item), Ok(at)) if looks_like(item, &entry) => PreviousItemMatch::Alike(at),
            (Some(_), Ok(at)) => PreviousItemMatch::Other(at),
            _ => PreviousItemMatch::Nothing,
        };
        if let (PreviousItemMatch::Alike(at), Some(item), Some(previous)) = (last, item, previous)
            && entry.version.is_some()
            && previous.hints.get(self.at).copied().flatten() == entry.version
            && is_in_expected_bundle(item, entry.place == StorageClass::KeyBundle)
        {
            let Entry { place, atomic_group, .. } = entry;
            self.dispositions.push(EntryDisposition::Same { item: at, place, atomic_group });
        } else {
            self.dispositions.push(read(&mut self.entries, entry, last));
        }
    }

    /// Removes and returns the entries to read, in path order.
    pub(crate) fn take_entries(&mut self) -> Vec<Entry> {
        let mut entries = std::mem::take(&mut self.entries);
        entries.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        entries
    }

    /// Carries over the previous items at and below paths whose current state is unknown, together
    /// with their parent directories, if the source still `chooses` them.
    pub(crate) fn carry_over(
        &mut self,
        unknown: &UnknownPaths,
        chooses: impl Fn(&[u8]) -> bool,
        previous: Option<&PreviousBackup>,
    ) {
        // Items whose data is no longer stored cannot be carried over.
        let Some(previous) = previous.filter(|known| !unknown.is_empty() && !known.is_absent)
        else {
            return;
        };
        let (items, entries) = (&previous.current.items, &self.entries);
        let path_of = |disposition: &EntryDisposition| disposition.path(items, entries);
        let is_listed = |path: &[u8]| {
            self.dispositions.binary_search_by(|disposition| path_of(disposition).cmp(path)).is_ok()
        };
        let mut pinned = PinnedBundles::new(CARRIED_OVER_BUNDLES_MAX);
        let mut missing = BTreeSet::new();
        for (index, item) in items.iter().enumerate() {
            let path = &item.key.path[..];
            if item.key.source == self.source
                && unknown.covers(path)
                && !is_listed(path)
                && chooses(path)
                && pinned.try_pin(item)
            {
                missing.insert(index);
                let above = ancestors(path).filter(|above| !is_listed(above));
                missing.extend(above.filter_map(|above| previous.index_of(&self.source, above)));
            }
        }
        let missing = missing.into_iter().filter_map(|item| u32::try_from(item).ok());
        self.dispositions.extend(missing.map(|item| EntryDisposition::CarriedOver { item }));
        self.dispositions.sort_by(|a, b| path_of(a).cmp(path_of(b)));
    }

    /// Records the entries that exist but could not be read. If one of them spoils an atomic group,
    /// the whole source counts as unread.
    pub(crate) fn note_unread(&mut self, collector: &ItemCollector, issues: &SourceIssues) {
        let failed = issues.iter().filter(|(issue, _)| issue.details().still_exists);
        let everything = (!incomplete_groups(self, &collector.missed).is_empty()).then(Vec::new);
        self.reading.add_unread(failed.map(|(_, path)| path.clone()).chain(everything));
    }

    /// Marks every item with blobs in one of `bundles` for rereading.
    pub(crate) fn read_again(&mut self, previous: &PreviousBackup, bundles: &BTreeSet<BundleId>) {
        self.read_those(previous, |item| {
            let mut pieces = item.content.iter().filter_map(Piece::config_blob);
            pieces.any(|(bundle, _)| bundles.contains(&bundle))
        });
    }

    /// Marks every item for rereading.
    pub(crate) fn read_all(&mut self, previous: &PreviousBackup) {
        self.read_those(previous, |_| true);
    }

    fn read_those(&mut self, previous: &PreviousBackup, is_wanted: impl Fn(&Item) -> bool) {
        for disposition in &mut self.dispositions {
            let EntryDisposition::Same { item: at, place, atomic_group } = *disposition else {
                continue;
            };
            let item = &previous.current.items[at as usize];
            if is_wanted(item) {
                // The listing matched the previous item.
                let version = previous.hints[at as usize];
                let entry = Entry { place, atomic_group, ..entry_of(item, version) };
                *disposition = read(&mut self.entries, entry, PreviousItemMatch::Alike(at));
            }
        }
    }
}

/// Queues an entry for reading.
fn read(entries: &mut Vec<Entry>, entry: Entry, last: PreviousItemMatch) -> EntryDisposition {
    let atomic_group = entry.atomic_group;
    entries.push(entry);
    let place = u32::try_from(entries.len() - 1).expect("no memory has room for 2^32 entries");
    EntryDisposition::Read { entry: place, last, atomic_group }
}

pub(crate) fn items_of(previous: Option<&PreviousBackup>) -> &[Item] {
    previous.map(|previous| previous.current.items.as_slice()).unwrap_or_default()
}

/// Returns a source's metadata in the previous backup, or an empty slice.
pub(crate) fn metadata_of<'p>(previous: Option<&'p PreviousBackup>, source: &str) -> &'p [u8] {
    previous.and_then(|previous| previous.current.metadata.get(source)).map_or(&[], Vec::as_slice)
}

/// Bundles that hold items which cannot be reread, and so cannot be repacked. A backup may depend
/// on at most 128 bundles in total.
struct PinnedBundles {
    bundles: BTreeSet<BundleId>,
    max: usize,
}

impl PinnedBundles {
    const fn new(max: usize) -> Self {
        Self { bundles: BTreeSet::new(), max }
    }

    /// Adds the item's bundles if they fit within the limit, and returns whether they did.
    fn try_pin(&mut self, item: &Item) -> bool {
        let more = bundles_of(item)
            .filter(|bundle| !self.bundles.contains(bundle))
            .collect::<BTreeSet<_>>();
        let has_room = self.bundles.len() + more.len() <= self.max;
        if has_room {
            self.bundles.extend(more);
        }
        has_room
    }
}

/// Reconstructs the entry from which an item was made.
fn entry_of(item: &Item, version: Option<EntryVersion>) -> Entry {
    Entry {
        path: item.key.path.clone(),
        kind: item.kind,
        size: item.size,
        attributes: EntryAttributes {
            mode: item.mode,
            uid: item.uid,
            gid: item.gid,
            modified: item.modified,
        },
        version,
        place: StorageClass::Config,
        atomic_group: None,
    }
}

/// Returns whether nothing needs to be read and nothing was deleted.
pub(crate) fn is_unchanged(surveys: &[SourceSurvey], previous: &PreviousBackup) -> bool {
    let mut dispositions = surveys.iter().flat_map(|survey| &survey.dispositions);
    dispositions.all(|disposition| !matches!(disposition, EntryDisposition::Read { .. }))
        && is_probably_unchanged(surveys, previous)
}

/// Returns whether everything appears to match the previous backup, without reading it.
pub(crate) fn is_probably_unchanged(surveys: &[SourceSurvey], previous: &PreviousBackup) -> bool {
    let mut dispositions = surveys.iter().flat_map(|survey| &survey.dispositions);
    dispositions.all(|disposition| disposition.alike().is_some())
        && surveys.iter().map(|survey| survey.dispositions.len()).sum::<usize>()
            == previous.current.items.len()
}

/// Returns the number of key bundle bytes used by items that are not reread.
pub(crate) fn kept_secret_bytes(
    surveys: &[SourceSurvey],
    previous: Option<&PreviousBackup>,
) -> u64 {
    let dispositions = surveys.iter().flat_map(|survey| &survey.dispositions);
    let kept = dispositions
        .filter(|disposition| !matches!(disposition, EntryDisposition::Read { .. }))
        .filter_map(EntryDisposition::last);
    let pieces = kept.flat_map(|item| &items_of(previous)[item as usize].content);
    let is_secret =
        |piece: &&Piece| matches!(piece, Piece::Blob { location: BlobLocation::Key, .. });
    pieces.filter(is_secret).map(Piece::plain_len).sum()
}

/// Estimates the number of items in a delta against the base manifest.
pub(crate) fn delta_items(surveys: &[SourceSurvey], previous: &PreviousBackup) -> u64 {
    let items = &previous.current.items;
    let already: BTreeSet<(&str, &[u8])> = previous.base.drift.keys().map(names).collect();
    // Track which paths of the previous backup still exist, changed or not.
    let mut stays = vec![false; items.len()];
    let mut fresh = 0_u64;
    for survey in surveys {
        for disposition in &survey.dispositions {
            let (place, is_fresh) = match (disposition.alike(), disposition) {
                (Some(item), _) => (Some(item), false),
                (None, EntryDisposition::Read { last: PreviousItemMatch::Other(item), .. }) => {
                    (Some(*item as usize), true)
                }
                (None, _) => (None, true),
            };
            if let Some(stays) = place.and_then(|item| stays.get_mut(item)) {
                *stays = true;
            }
            if is_fresh
                && !already
                    .contains(&(&survey.source[..], disposition.path(items, &survey.entries)))
            {
                fresh += 1;
            }
        }
    }
    let gone = items.iter().zip(&stays).filter(|(_, stays)| !**stays);
    let gone = gone.filter(|(item, _)| !already.contains(&names(&item.key))).count();
    already.len() as u64 + fresh + gone as u64
}

fn names(key: &ItemKey) -> (&str, &[u8]) {
    (&key.source, &key.path)
}

/// Measures the chunk lists of the named sources, as the previous backup has them.
pub(crate) fn snapshot_stats(
    surveys: &[SourceSurvey],
    sources: &[&str],
    previous: &PreviousBackup,
) -> SnapshotStats {
    let mut stats = SnapshotStats::default();
    for survey in surveys.iter().filter(|survey| sources.contains(&survey.source.as_str())) {
        let items = survey.dispositions.iter().filter_map(EntryDisposition::last);
        let items = items.map(|item| &previous.current.items[item as usize]);
        for item in items.filter(|item| item.content.len() > 1) {
            if !survey.is_as_last || previous.base.drift.contains_key(&item.key) {
                stats.delta_chunks += item.content.len() as u64;
            }
            if !survey.is_as_last {
                stats.bundles += bundles_of(item).collect::<BTreeSet<_>>().len();
            }
        }
    }
    stats
}

/// Returns the bundles that cannot be repacked, because they hold a source that is not read.
pub(crate) fn bundles_of_unread(surveys: &[SourceSurvey], items: &[Item]) -> BTreeSet<BundleId> {
    let unread = surveys.iter().filter(|survey| survey.is_as_last);
    let kept = unread.flat_map(|survey| &survey.dispositions).filter_map(EntryDisposition::last);
    kept.flat_map(|item| bundles_of(&items[item as usize])).collect()
}

fn bundles_of(item: &Item) -> impl Iterator<Item = BundleId> {
    item.content.iter().filter_map(Piece::config_blob).map(|(bundle, _)| bundle)
}

/// Estimates the live bytes of each config bundle. Counts unchanged items, and changed multi-piece
/// items because most of their pieces usually stay. The next full manifest corrects a wrong
/// estimate.
pub(crate) fn usages(
    surveys: &[SourceSurvey],
    items: &[Item],
    totals: &BTreeMap<BundleId, u64>,
) -> Vec<BundleUsage> {
    let mut live: BTreeMap<BundleId, HashMap<u64, u64>> = BTreeMap::new();
    let dispositions = surveys.iter().flat_map(|survey| &survey.dispositions);
    let has_pieces = |item: &usize| items[*item].content.len() > 1;
    let last = |disposition: &EntryDisposition| {
        disposition.last().map(|item| item as usize).filter(has_pieces)
    };
    for item in
        dispositions.filter_map(|disposition| disposition.alike().or_else(|| last(disposition)))
    {
        for (bundle, blob) in items[item].content.iter().filter_map(Piece::config_blob) {
            // Count a record that several items share only once.
            live.entry(bundle).or_default().insert(blob.offset, blob.record_len());
        }
    }
    totals
        .iter()
        .map(|(bundle, total)| BundleUsage {
            bundle: *bundle,
            live: live.get(bundle).map_or(0, |records| records.values().sum()),
            total: *total,
        })
        .collect()
}

/// Computes the new backup's changes from the read results. Entries that vanished in the meantime
/// are omitted, and unreadable ones keep their previous content.
pub(crate) fn assemble(
    surveys: &[SourceSurvey],
    output: &mut EncryptOutput,
    previous: Option<&PreviousBackup>,
) -> ItemListChanges {
    let mut assembly = ChangesBuilder {
        previous,
        pinned: PinnedBundles::new(CARRIED_OVER_BUNDLES_MAX),
        at: 0,
        carried_over: Vec::new(),
        changes: ItemListChanges::default(),
    };
    let collectors = std::mem::take(&mut output.collectors);
    for ((survey, collector), source_issues) in
        surveys.iter().zip(collectors).zip(&output.source_issues)
    {
        assembly.add(survey, collector, source_issues);
    }
    assembly.finish()
}

/// Walks the previous item list and records how the new one differs.
struct ChangesBuilder<'a> {
    previous: Option<&'a PreviousBackup>,
    pinned: PinnedBundles,
    /// Cursor into the previous item list.
    at: u32,
    /// Carried-over items that needed a modification.
    carried_over: Vec<Item>,
    changes: ItemListChanges,
}

impl ChangesBuilder<'_> {
    fn add(
        &mut self,
        survey: &SourceSurvey,
        mut collector: ItemCollector,
        source_issues: &SourceIssues,
    ) {
        let last = items_of(self.previous);
        let is_known = self.previous.is_some_and(|previous| !previous.is_absent);
        let broken = incomplete_groups(survey, &collector.missed);
        // A partial atomic group is useless.
        let whole =
            broken.iter().filter(|atomic_group| is_known && has_all(survey, **atomic_group));
        let whole: HashSet<AtomicGroup> = whole.copied().collect();
        let paths = |is_relevant: fn(SourceIssue) -> bool| -> HashSet<&[u8]> {
            let meant = source_issues.iter().filter(|(issue, _)| is_relevant(*issue));
            meant.map(|(_, path)| &path[..]).collect()
        };
        let troubled = paths(|_| true);
        let unreadable = paths(|issue| issue.details().still_exists);
        let mut is_new = vec![false; collector.items.len()];
        let missed = std::mem::take(&mut collector.missed);
        let mut reads = item_collector::item_indexes(&missed);
        for disposition in &survey.dispositions {
            let is_read = matches!(disposition, EntryDisposition::Read { .. });
            let read = if is_read { reads.next().flatten() } else { None };
            let atomic_group =
                disposition.atomic_group().filter(|atomic_group| broken.contains(atomic_group));
            if atomic_group.is_some_and(|atomic_group| !whole.contains(&atomic_group)) {
                continue;
            }
            match (disposition, read.filter(|_| atomic_group.is_none())) {
                (_, Some(place)) => {
                    let item = &mut collector.items[place];
                    // Different field managers alone do not make an item changed.
                    if let Some(old) = disposition.last().map(|at| &last[at as usize])
                        && old.same_content(item)
                    {
                        item.field_managers.clone_from(&old.field_managers);
                    }
                    let is_sure = !troubled.contains(&item.key.path[..]);
                    let version = collector.versions[place].filter(|_| is_sure);
                    match disposition.last().filter(|at| last[*at as usize] == *item) {
                        Some(at) => self.keep_item(at, version),
                        None => is_new[place] = true,
                    }
                    collector.versions[place] = version;
                }
                (EntryDisposition::Same { item, .. }, None) => {
                    self.keep_item(*item, self.hint(*item))
                }
                (EntryDisposition::CarriedOver { item }, None) if survey.is_as_last => {
                    self.keep_item(*item, self.hint(*item));
                }
                (EntryDisposition::CarriedOver { item }, None) => {
                    self.carry_over_item(*item, self.hint(*item))
                }
                (EntryDisposition::Read { .. }, None) => {
                    if let Some(at) = disposition.last().filter(|_| is_known)
                        && let item = &last[at as usize]
                        && (atomic_group.is_some() || unreadable.contains(&item.key.path[..]))
                        && (self.pinned.try_pin(item) || atomic_group.is_some())
                    {
                        // Clear the version so that the next run rereads it.
                        self.carry_over_item(at, None);
                    }
                }
            }
        }
        retain_by_index(&mut collector.items, |place| is_new[place]);
        retain_by_index(&mut collector.versions, |place| is_new[place]);
        self.changes.append(collector);
    }

    fn hint(&self, at: u32) -> Option<EntryVersion> {
        self.previous.and_then(|previous| previous.hints[at as usize])
    }

    /// Keeps a previous item in the new backup.
    fn keep_item(&mut self, at: u32, hint: Option<EntryVersion>) {
        self.changes.gone.extend(self.at..at);
        self.at = at + 1;
        if hint != self.hint(at) {
            self.changes.hints.push((at, hint));
        }
    }

    /// Keeps a previous item whose neighbors may have changed. Drops its hard link, which would
    /// otherwise give it another item's content.
    fn carry_over_item(&mut self, at: u32, hint: Option<EntryVersion>) {
        let item = &items_of(self.previous)[at as usize];
        match item.hard_link {
            Some(_) => self.carried_over.push(Item { hard_link: None, ..item.clone() }),
            None => self.keep_item(at, hint),
        }
    }

    fn finish(mut self) -> ItemListChanges {
        let end = u32::try_from(items_of(self.previous).len()).unwrap_or(u32::MAX);
        self.changes.gone.extend(self.at..end);
        self.changes.insert(self.carried_over);
        self.changes
    }
}

/// Returns the atomic groups with an entry that was listed but could not be read. `missed` holds
/// the numbers of those entries.
fn incomplete_groups(survey: &SourceSurvey, missed: &[u32]) -> HashSet<AtomicGroup> {
    let reads = survey
        .dispositions
        .iter()
        .filter(|disposition| matches!(disposition, EntryDisposition::Read { .. }));
    let missed =
        reads.zip(item_collector::item_indexes(missed)).filter(|(_, place)| place.is_none());
    missed.filter_map(|(disposition, _)| disposition.atomic_group()).collect()
}

/// Returns whether the previous backup has every member of the atomic group.
fn has_all(survey: &SourceSurvey, atomic_group: AtomicGroup) -> bool {
    let mut dispositions = survey
        .dispositions
        .iter()
        .filter(|disposition| disposition.atomic_group() == Some(atomic_group));
    dispositions.all(|disposition| disposition.last().is_some())
}

/// Returns whether an entry has the same kind, size and attributes as the item.
fn looks_like(item: &Item, entry: &Entry) -> bool {
    let has_content = !matches!(entry.kind, ItemKind::Directory | ItemKind::Symlink);
    let EntryAttributes { mode, uid, gid, modified } = entry.attributes;
    item.kind == entry.kind
        && (!has_content || item.size == entry.size)
        && (item.mode, item.uid, item.gid, item.modified) == (mode, uid, gid, modified)
}

/// Returns whether an item's content is in the bundle type (key or config) that the config now
/// requires.
fn is_in_expected_bundle(item: &Item, secret: bool) -> bool {
    item.content.iter().all(|piece| match piece {
        Piece::Blob { location, .. } => (*location == BlobLocation::Key) == secret,
        Piece::Hole { .. } => true,
    })
}

#[cfg(test)]
#[path = "assemble_tests.rs"]
mod tests;
