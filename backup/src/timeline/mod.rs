//! A cluster's timeline, which answers every question of the form "which backup?". It knows the versions of
//! each item, and when each source was read. Backups may be missing anywhere in the sequence, and are
//! identified by their index, newest first. Only the `load` submodule performs I/O.

mod events;
mod load;
mod lost;
mod readings;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bundle::{Completeness, Item, ItemKey, ItemKind, SourceMetadata, SourceReading, SourceStatus};
use proto_types::{BundleId, LogTime, Sequence};

pub use self::events::{BeforeDeletion, Event, PAUSE_MILLIS, namespace_name};
pub use self::load::{LostItems, Selection, SelectionPart, read};
pub use self::lost::{
    Aftermath, ItemHistories, ItemRuns, Lifetime, LostVersion, State, cover, run_at,
};
pub use self::readings::{Basis, GAP_MILLIS_DEFAULT, Gap, OtherVersion, Reading, Reason};
use crate::history::item_comparison::have_same_keys;
use crate::history::items::find;
use crate::history::{BackupItems, HistoryItemFilter, ItemChangeKind, ItemPair, LayeredItems};
use crate::items::records::needs_full_restore;
use crate::source::loss::LossRules;
use crate::store::BackupInfo;

/// The rules of all kinds of sources. A manifest does not name the kind of a source.
pub struct ItemRules {
    /// The rules for an item that is an API object.
    pub of_object: fn(&Item) -> Option<&'static LossRules>,
    /// The path of the item that identifies the cluster of such objects.
    pub identity: &'static [u8],
    /// Whether an object with this content shows that the removal of its Helm release has begun.
    pub is_uninstalling: fn(&[u8]) -> bool,
    /// Whether a listed item is terminating or soft-deleted.
    pub is_deleted: fn(&Item) -> bool,
    /// The newest version of a secret that still has its data, and whether no later one was destroyed.
    pub last_version: fn(&Item) -> Option<(u64, bool)>,
    /// Whether the agent could not decrypt the snapshot of this source, and so lists nothing inside it.
    pub is_undecrypted: fn(&LayeredItems, &str) -> bool,
    /// The other items that are needed to render these changes, sorted.
    pub context_items: fn(&[ItemPair], &LayeredItems) -> Vec<Item>,
    /// The path prefixes of the objects that an incomplete source could not list, according to its metadata.
    pub unlisted: fn(&[u8]) -> Vec<Vec<u8>>,
}

/// Returns whether an item describes something inside a snapshot.
pub fn is_snapshot_entry(item: &Item) -> bool {
    item.kind == ItemKind::Record && !item.key.path.is_empty()
}

/// A backup's metadata, without its items.
#[derive(Debug, Clone)]
pub struct BackupMetadata {
    /// Metadata reported by the store.
    pub info: BackupInfo,
    /// The status of each source, according to the manifest.
    pub source_statuses: Vec<SourceStatus>,
    predecessor: Option<BundleId>,
    /// The sources whose snapshots the agent could not decrypt.
    undecrypted: Vec<String>,
    /// The sources without records of the entries that need a full restore.
    partly_listed: Vec<String>,
    readings: Vec<SourceReading>,
    /// Whether the manifest is of an older release, so that `readings` are derived.
    is_derived: bool,
}

impl BackupMetadata {
    /// Returns whether the backup has its own manifest, which names `manifest` as its predecessor.
    fn comes_after(&self, manifest: BundleId) -> bool {
        !self.info.is_unchanged() && self.predecessor == Some(manifest)
    }

    /// Returns whether the backup would not list the item, because its snapshot was not decrypted, or
    /// because an older release made it.
    pub fn hides(&self, item: &Item) -> bool {
        is_snapshot_entry(item) && self.undecrypted.contains(&item.key.source)
            || self.partly_listed.contains(&item.key.source) && needs_full_restore(item)
    }

    /// Returns the status of a source.
    pub fn source_status(&self, source: &str) -> Option<&Completeness> {
        self.source_statuses
            .iter()
            .find(|status| status.source == source)
            .map(|status| &status.state)
    }
}

/// The changes between two consecutive backups that were read.
#[derive(Debug, Clone)]
pub struct TimelineStep {
    /// Index of the newer backup.
    pub newer: usize,
    /// Index of the older backup. It is the next one, unless backups in between hide the items.
    pub older: usize,
    /// The differing items, in key order.
    pub pairs: Vec<ItemPair>,
    /// Context items from the older and the newer backup, which rendering needs.
    pub beside: [Vec<Item>; 2],
}

/// A run of consecutive backups in which an item was unchanged or absent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ItemVersionRun<'t> {
    /// The change that started the run.
    pub change: ItemChangeKind,
    /// Index of the run's first backup among those that were read.
    pub first: usize,
    /// Index of the run's last backup that does not hide the item.
    pub last: usize,
    /// The item in these backups, or its previous state if they lack it.
    pub item: &'t Item,
    /// Indexes of the step and of the pair within it. `None` if the run starts in the oldest
    /// backup.
    pub pair: Option<(usize, usize)>,
}

/// Consecutive backups in which the agent could not decrypt the snapshot of a source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UndecryptedPeriod<'t> {
    pub source: &'t str,
    /// The indexes of the backups.
    pub places: RangeInclusive<usize>,
}

/// A cluster's change history. Memory use grows with the number of changes and backups, and only
/// one item list is kept.
pub struct Timeline {
    /// Every backup that was read, newest first.
    pub backups: Vec<BackupMetadata>,
    /// The steps in which a selected item changed, newest first.
    pub steps: Vec<TimelineStep>,
    /// The metadata of the sources, each time that it changed, newest first.
    pub metadata: Vec<Arc<SourceMetadata>>,
    /// The backups that exist, but could not be read.
    pub unreadable: Vec<Sequence>,
    pub rules: &'static ItemRules,
    /// The objects that a backup lacks because the agent no longer selects them, with its index.
    unselected: HashSet<(usize, ItemKey)>,
    oldest: LayeredItems,
    /// For each source that is undecrypted in the oldest backup, the first backup that lists its items.
    listed_later: BTreeMap<String, (usize, LayeredItems)>,
    wanted: HistoryItemFilter,
}

impl Timeline {
    /// Creates an empty timeline.
    pub fn new(wanted: HistoryItemFilter, rules: &'static ItemRules) -> Self {
        Self {
            rules,
            unreadable: Vec::new(),
            unselected: HashSet::new(),
            backups: Vec::new(),
            steps: Vec::new(),
            metadata: Vec::new(),
            oldest: LayeredItems::default(),
            listed_later: BTreeMap::new(),
            wanted,
        }
    }

    /// Adds a backup that is older than all added so far.
    pub fn add_older(&mut self, backup: BackupItems) {
        self.backups.push(BackupMetadata::of(&backup, self.rules));
        let BackupItems { items, metadata, .. } = backup;
        let has_other_metadata = self.metadata.last() != Some(&metadata);
        if has_other_metadata {
            self.metadata.push(metadata);
        }
        let newer_items = std::mem::replace(&mut self.oldest, items);
        let [.., newer, older] = &self.backups[..] else { return };
        let place = self.backups.len() - 2;
        let step = self.step_to(place, &newer_items, |item| !newer.hides(item));
        if let Some(step) = step.as_ref().filter(|_| has_other_metadata) {
            self.unselected.extend(self.unselected_in(step));
        }
        self.steps.extend(step);
        for source in older.undecrypted.iter().filter(|it| !newer.undecrypted.contains(it)) {
            self.listed_later.insert(source.clone(), (place, newer_items.clone()));
        }
        // The items that seemed to appear after an undecrypted period can now be compared.
        let is_listed = |source: &String, _: &mut _| !older.undecrypted.contains(source);
        for (source, (place, items)) in Vec::from_iter(self.listed_later.extract_if(.., is_listed))
        {
            self.remove_entries(&source, place);
            let is_own = |item: &Item| is_snapshot_entry(item) && item.key.source == source;
            if let Some(step) = self.step_to(place, &items, is_own) {
                self.steps.insert(self.steps.partition_point(|it| it.newer <= place), step);
            }
        }
    }

    /// Returns the objects that disappear in the oldest step because its newer backup selects others.
    fn unselected_in(&self, step: &TimelineStep) -> Vec<(usize, ItemKey)> {
        let [.., newer, older] = &self.metadata[..] else { return Vec::new() };
        let mut found = Vec::new();
        for pairs in step.pairs.chunk_by(|a, b| a.item.key.source == b.item.key.source) {
            let kind = pairs.iter().find_map(|it| (self.rules.of_object)(&it.item));
            let [new, old] = [newer, older].map(|it| it.get(&pairs[0].item.key.source));
            if let (Some(rules), Some(new), Some(old)) = (kind.and_then(|it| it.objects), new, old)
                && (rules.selection)(new) != (rules.selection)(old)
            {
                let selects = (rules.selects)(new);
                let removed = pairs.iter().filter(|it| it.change == ItemChangeKind::Deleted);
                let keys = removed.map(|it| &it.item.key).filter(|key| !selects(&key.path));
                found.extend(keys.map(|key| (step.newer, key.clone())));
            }
        }
        found
    }

    /// Returns the commit time of a backup.
    pub fn time(&self, place: usize) -> LogTime {
        self.backups[place].info.committed_ms
    }

    /// Returns the index of a backup.
    pub fn place_of(&self, sequence: Sequence) -> Option<usize> {
        self.backups.binary_search_by(|it| sequence.cmp(&it.info.sequence)).ok()
    }

    /// Returns the changes of the `compared` items from the oldest backup to a newer one, if it has any.
    fn step_to(
        &self,
        newer: usize,
        items: &LayeredItems,
        compared: impl Fn(&Item) -> bool,
    ) -> Option<TimelineStep> {
        let older = self.backups.len() - 1;
        let has_same_keys = have_same_keys(&self.backups[older].info, &self.backups[newer].info);
        let wanted = |item: &Item| compared(item) && (self.wanted)(item);
        let candidates = self.oldest.candidates(items);
        let pairs = candidates.filter_map(|both| ItemPair::of(both, has_same_keys, &wanted));
        let mut pairs = Vec::from_iter(pairs);
        pairs.shrink_to_fit();
        (!pairs.is_empty()).then(|| {
            let beside = [&self.oldest, items].map(|of| (self.rules.context_items)(&pairs, of));
            TimelineStep { newer, older, pairs, beside }
        })
    }

    /// Removes the changes that a backup shows inside the snapshot of a source.
    fn remove_entries(&mut self, source: &str, place: usize) {
        for step in self.steps.iter_mut().filter(|step| step.newer == place) {
            step.pairs.retain(|it| !is_snapshot_entry(&it.item) || it.item.key.source != source);
        }
        self.steps.retain(|step| !step.pairs.is_empty());
    }

    /// Returns why a search of the records may miss an entry of a snapshot, if an older release made a backup.
    pub fn listing_caveat(&self) -> Option<&'static str> {
        self.backups.iter().any(|it| !it.partly_listed.is_empty()).then_some(
            "backups of older releases do not list the items that need a full restore, and may have them",
        )
    }

    /// Returns the undecrypted periods, newest first.
    pub fn undecrypted_periods(&self) -> Vec<UndecryptedPeriod<'_>> {
        let mut periods: Vec<UndecryptedPeriod<'_>> = Vec::new();
        for (place, backup) in self.backups.iter().enumerate() {
            for source in &backup.undecrypted {
                let own = periods.iter_mut().rfind(|it| it.source == source);
                match own.filter(|it| it.places.end() + 1 == place) {
                    Some(period) => period.places = *period.places.start()..=place,
                    None => periods.push(UndecryptedPeriod { source, places: place..=place }),
                }
            }
        }
        periods
    }

    /// Returns the undecrypted period that directly follows a run, and so may have a later version.
    pub fn undecrypted_after<'t>(&self, run: &ItemVersionRun<'t>) -> Option<UndecryptedPeriod<'t>> {
        let later = self.backups[..run.last].iter().rev();
        let number = later.take_while(|backup| backup.hides(run.item)).count();
        let source = &run.item.key.source;
        (number > 0).then(|| UndecryptedPeriod { source, places: run.last - number..=run.last - 1 })
    }

    /// Returns whether a missing backup may have been the first with this backup's content. That is
    /// the case if preceding backups are pruned or unread, unless they were all unchanged.
    pub fn follows_gap(&self, place: usize) -> bool {
        let backup = &self.backups[place];
        let number = backup.info.sequence.get();
        match self.backups.get(place + 1).map(|older| &older.info) {
            Some(older) => {
                number.checked_sub(1) != Some(older.sequence.get())
                    && backup.info.manifest != older.manifest
                    && !backup.comes_after(older.manifest)
            }
            None => number != 1 && !backup.comes_after(BundleId::ZERO),
        }
    }

    /// Returns when a backup's changes were first saved: a lower bound if there is a gap, and an
    /// upper bound.
    pub fn time_of(&self, place: usize) -> (Option<LogTime>, LogTime) {
        let older = self.backups.get(place + 1).filter(|_| self.follows_gap(place));
        (older.map(|older| older.info.committed_ms), self.backups[place].info.committed_ms)
    }

    /// Returns whether a backup's changes may have happened between `since` and `until`.
    pub fn is_within(&self, place: usize, since: LogTime, until: Option<LogTime>) -> bool {
        let (after, at) = self.time_of(place);
        let is_early = |until| at <= until || after.is_some_and(|after| after < until);
        at >= since && until.is_none_or(is_early)
    }

    /// Drops the steps outside the time range, and the items that only seem new because the backups before
    /// hide them. Item runs are no longer meaningful afterward.
    pub fn keep_within(&mut self, since: LogTime, until: Option<LogTime>) {
        let mut steps = std::mem::take(&mut self.steps);
        for TimelineStep { older, pairs, .. } in &mut steps {
            pairs.retain(|it| !self.backups[*older].hides(&it.item));
        }
        steps.retain(|step| !step.pairs.is_empty() && self.is_within(step.newer, since, until));
        self.steps = steps;
    }

    /// Returns the runs of every item in any backup, newest first.
    pub fn version_runs(&self) -> BTreeMap<&ItemKey, Vec<ItemVersionRun<'_>>> {
        let of_steps = self.steps.iter().enumerate().flat_map(|(number, step)| {
            let pairs = step.pairs.iter().enumerate();
            pairs.map(move |(at, pair)| (pair.change, step.newer, &pair.item, Some((number, at))))
        });
        let existing = self.oldest.iter().filter(|item| (self.wanted)(item));
        let existing =
            existing.map(|item| (ItemChangeKind::Added, self.backups.len() - 1, item, None));
        let mut all: BTreeMap<&ItemKey, Vec<ItemVersionRun<'_>>> = BTreeMap::new();
        for (change, first, item, pair) in of_steps.chain(existing) {
            let stretches = all.entry(&item.key).or_default();
            let last = stretches.last().map_or(0, |newer| newer.first + 1);
            let last = (last..first).find(|at| !self.backups[*at].hides(item)).unwrap_or(first);
            stretches.push(ItemVersionRun { change, first, last, item, pair });
        }
        all
    }

    /// Returns the root record or a context file from the first backup of a run.
    pub fn beside(&self, run: &ItemVersionRun<'_>, key: &ItemKey) -> Option<&Item> {
        match run.pair {
            Some((step, _)) => find(&self.steps[step].beside[1], key),
            None => self.oldest.get(key),
        }
    }

    /// Returns the selected items of the oldest backup as additions, in key order.
    pub fn first_versions(&self) -> Vec<ItemPair> {
        let added = |item| ItemPair::of((None, Some(item)), true, &*self.wanted);
        self.oldest.iter().filter_map(added).collect()
    }

    /// Returns an index for choosing the backup from which to restore each run.
    pub fn restore_candidates(&self) -> RestoreCandidateIndex<'_> {
        let mut places: HashMap<&str, [Vec<usize>; 2]> = HashMap::new();
        for (place, backup) in self.backups.iter().enumerate() {
            for status in &backup.source_statuses {
                let [complete, incomplete] = places.entry(&status.source).or_default();
                match status.state {
                    Completeness::Complete => complete.push(place),
                    Completeness::Incomplete(_) => incomplete.push(place),
                    Completeness::Failed(_) => {}
                }
            }
        }
        RestoreCandidateIndex { backups: &self.backups, places }
    }
}

/// The best backup of a run from which to restore its item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreCandidate<'t> {
    /// The newest backup in which the source is complete.
    Complete(usize),
    /// There is no complete one. Holds the newest incomplete backup and the reason.
    Incomplete(usize, &'t str),
    /// The source failed in all of them. Holds the reason from the newest.
    Failed(&'t str),
}

/// For each source, the indexes of the backups in which it is complete and of those in which it is
/// incomplete.
pub struct RestoreCandidateIndex<'t> {
    backups: &'t [BackupMetadata],
    places: HashMap<&'t str, [Vec<usize>; 2]>,
}

impl<'t> RestoreCandidateIndex<'t> {
    /// Returns the best backup for one run.
    pub fn of(&self, version_run: &ItemVersionRun<'_>) -> RestoreCandidate<'t> {
        let source = version_run.item.key.source.as_str();
        let newest = |places: &Vec<usize>| {
            let older = &places[places.partition_point(|place| *place < version_run.last)..];
            let mut within = older.iter().copied().take_while(|place| *place <= version_run.first);
            within.find(|place| !self.backups[*place].hides(version_run.item))
        };
        let best = self.places.get(source).and_then(|places| places.iter().find_map(newest));
        let place = best.unwrap_or(version_run.last);
        match self.backups[place].source_status(source) {
            Some(Completeness::Complete) | None => RestoreCandidate::Complete(place),
            Some(Completeness::Incomplete(reason)) => RestoreCandidate::Incomplete(place, reason),
            Some(Completeness::Failed(reason)) => RestoreCandidate::Failed(reason),
        }
    }
}
