//! Derives from a timeline which versions of items were deleted or overwritten. Backups are
//! identified by their index in the timeline, newest first. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;

use backup::history::ItemChangeKind;
use bundle::{Item, ItemKey};
use source_kubernetes::ObjectFilter;
use sources::history::{ItemVersionRun, Timeline};

use crate::backup::compare::lifetime::{ItemRuns, is_live, lifetimes_with, run_at, was_read};
use crate::backup::items::targets::vault_storage_folder;

/// Limits the chain of owners that is followed, which may have a cycle.
const OWNER_DEPTH_MAX: usize = 4;

/// The current state of a lost item, according to the newest backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Aftermath {
    Missing,
    /// It has the lost version again.
    Same,
    /// It had the lost version again, and has been edited since.
    Edited,
    /// It exists, but has not had the lost version again.
    Different,
}

/// The last version of an item before it was deleted or overwritten.
#[derive(Debug, Clone)]
pub(super) struct LostVersion<'t> {
    pub(super) item: &'t Item,
    /// The backups from which to take this version. `None` if its deletion began before all of them, or
    /// if undecrypted backups may have a later one.
    pub(super) places: Option<RangeInclusive<usize>>,
    /// The first backup that shows the loss.
    pub(super) shown: usize,
    /// The first backup that no longer lists a deleted item. Finalizers can delay that.
    pub(super) gone: Option<usize>,
    /// The version that overwrote it.
    pub(super) successor: Option<&'t Item>,
    pub(super) aftermath: Aftermath,
    /// The item's version in the newest backup that has it, with the index of that backup.
    pub(super) current: Option<(usize, &'t Item)>,
    /// Whether later versions were passed over, because they were spoiled.
    pub(super) precedes_spoiling: bool,
}

/// The versions of all items in a timeline.
pub(super) struct ItemHistories<'t> {
    timeline: &'t Timeline,
    runs: BTreeMap<&'t ItemKey, Vec<ItemVersionRun<'t>>>,
    /// The paths of each object's owners, as far as they are known.
    pub(super) owners: HashMap<&'t ItemKey, Vec<Vec<u8>>>,
    /// Whether the items of a source that is no longer configured count as deleted.
    counts_dropped_sources: bool,
}

impl<'t> ItemHistories<'t> {
    pub(super) fn new(timeline: &'t Timeline, counts_dropped_sources: bool) -> Self {
        let runs = timeline.version_runs();
        Self { timeline, runs, owners: HashMap::new(), counts_dropped_sources }
    }

    /// Returns whether any object was ever terminating.
    pub(super) fn has_terminating(&self) -> bool {
        self.runs
            .values()
            .flatten()
            .any(|run| sources::kind_of_object(run.item).is_some() && is_terminating(run))
    }

    /// Removes and returns the versions of the Consul keys in which a Vault stores its data.
    pub(super) fn extract_vault_storage(
        &self,
        versions: &mut Vec<LostVersion<'t>>,
    ) -> Vec<LostVersion<'t>> {
        let folders =
            Vec::from_iter(self.runs.iter().filter_map(|(key, runs)| {
                Some((&key.source, vault_storage_folder(runs[0].item)?))
            }));
        let is_stored = |key: &ItemKey| {
            folders.iter().any(|it| *it.0 == key.source && key.path.starts_with(it.1))
        };
        versions.extract_if(.., |it| is_stored(&it.item.key)).collect()
    }

    /// Returns whether an item is a Helm record, and the newest backup has a later one of its release.
    pub(super) fn has_later_revision(&self, item: &Item) -> bool {
        let split = |key: &ItemKey| -> Option<(ItemKey, u64)> {
            let (release, revision) = str::from_utf8(&key.path).ok()?.rsplit_once(".v")?;
            Some((
                ItemKey { source: key.source.clone(), path: release.into() },
                revision.parse().ok()?,
            ))
        };
        let record = ObjectFilter::helm_release_of(item).and_then(|_| split(&item.key));
        record.is_some_and(|(release, revision)| {
            let following = self.runs.range::<&ItemKey, _>(&release..);
            following.take_while(|(key, _)| key.path.starts_with(&release.path)).any(
                |(key, runs)| {
                    split(key).is_some_and(|it| it.0 == release && it.1 > revision)
                        && is_live(&self.live_runs(runs)[0])
                },
            )
        })
    }

    /// Returns the backups in which an object's namespace, CRD or owner was terminating.
    fn doomed(&self, item: &Item, depth: usize) -> Vec<RangeInclusive<usize>> {
        let Some(kind) = sources::kind_of_object(item).filter(|_| depth < OWNER_DEPTH_MAX) else {
            return Vec::new();
        };
        let owners = self.owners.get(&item.key).into_iter().flatten().cloned();
        let mut places = Vec::new();
        for path in (kind.loss.containers)(&item.key.path).into_iter().chain(owners) {
            let Some(runs) = self.runs.get(&ItemKey { source: item.key.source.clone(), path })
            else {
                continue;
            };
            places.extend(
                runs.iter().filter(|run| is_terminating(run)).map(|run| run.last..=run.first),
            );
            places.extend(self.doomed(runs[0].item, depth + 1));
        }
        places
    }

    /// Returns an item's runs, in which it counts as deleted for as long as it is doomed.
    fn live_runs(&self, runs: &ItemRuns<'t>) -> Vec<ItemVersionRun<'t>> {
        let (doomed, mut split) = (self.doomed(runs[0].item, 0), Vec::new());
        for run in runs {
            let cuts = doomed.iter().flat_map(|places| [*places.start(), places.end() + 1]);
            let cuts: BTreeSet<usize> =
                cuts.filter(|it| (run.last..=run.first).contains(it)).chain([run.last]).collect();
            let firsts = cuts.iter().skip(1).map(|next| next - 1).chain([run.first]);
            for (&last, first) in cuts.iter().zip(firsts) {
                let is_doomed = doomed.iter().any(|places| places.contains(&last));
                let change = if is_doomed { ItemChangeKind::Deleted } else { run.change };
                split.push(ItemVersionRun { change, first, last, ..run.clone() });
            }
        }
        split
    }

    /// Returns the oldest backup of a version in which its cluster and namespace are the same as in its
    /// newest. In the backups before, it may belong to another cluster or owner, or be hidden.
    fn first_in_same_setting(&self, run: &ItemVersionRun<'t>) -> usize {
        let Some(kind) = sources::kind_of_object(run.item) else {
            let is_last_listed = |at: &usize| self.timeline.backups[at + 1].hides(run.item);
            return (run.last..run.first).find(is_last_listed).unwrap_or(run.first);
        };
        let paths = (kind.loss.containers)(&run.item.key.path).into_iter();
        let keys = paths.chain(kind.identity.map(Vec::from));
        let keys = keys.map(|path| ItemKey { source: run.item.key.source.clone(), path });
        keys.filter_map(|key| run_at(self.runs.get(&key)?, run.last))
            .fold(run.first, |first, it| first.min(it.first))
    }

    fn would_list(&self, place: usize, item: &Item) -> bool {
        let source = item.key.source.as_str();
        let is_dropped = self.timeline.backups[place].source_status(source).is_none();
        was_read(self.timeline, place, source) || is_dropped && self.counts_dropped_sources
    }

    /// Returns every deletion of the `wanted` items and every change of their content.
    /// Each item's are oldest first.
    pub(super) fn lost_versions(&self, wanted: &dyn Fn(&Item) -> bool) -> Vec<LostVersion<'t>> {
        let mut all = Vec::new();
        for listed in self.runs.values().filter(|runs| wanted(runs[0].item)) {
            let runs = self.live_runs(listed);
            let lifetimes = lifetimes_with(&runs, |place, item| self.would_list(place, item));
            // The versions of the item since it last appeared, newest first.
            let is_present = lifetimes.last().is_some_and(|it| it.deleted.is_none());
            let since = lifetimes.iter().rev().find_map(|it| it.deleted).unwrap_or(usize::MAX);
            let present =
                || runs.iter().filter(move |run| is_present && run.first < since && is_live(run));
            let lost = |run: &ItemVersionRun<'t>, shown: usize| {
                let mut later =
                    present().filter(|it| it.first <= shown).map(|it| it.item.same_value(run.item));
                let aftermath = match later.next() {
                    None => Aftermath::Missing,
                    Some(true) => Aftermath::Same,
                    Some(false) if later.any(|is_same| is_same) => Aftermath::Edited,
                    Some(false) => Aftermath::Different,
                };
                // The backup that shows a secret as soft-deleted also has its last value.
                let is_soft_deleted = run_at(listed, shown).is_some_and(is_terminating);
                let is_known = is_live(run)
                    && (is_soft_deleted || self.timeline.undecrypted_after(run).is_none());
                let places = is_known.then(|| run.last..=self.first_in_same_setting(run));
                LostVersion {
                    item: run.item,
                    places,
                    shown,
                    gone: None,
                    successor: None,
                    aftermath,
                    current: present().next().map(|it| (it.last, it.item)),
                    precedes_spoiling: false,
                }
            };
            let first = all.len();
            for lifetime in &lifetimes {
                let Some((shown, run)) = lifetime.deleted.zip(run_at(&runs, lifetime.last)) else {
                    continue;
                };
                let removal = listed
                    .iter()
                    .rfind(|it| it.first <= shown && it.change == ItemChangeKind::Deleted);
                all.push(LostVersion { gone: removal.map(|it| it.first), ..lost(run, shown) });
            }
            for [new, old] in runs.array_windows() {
                if is_live(new) && is_live(old) && !new.item.same_value(old.item) {
                    all.push(LostVersion { successor: Some(new.item), ..lost(old, new.first) });
                }
            }
            all[first..].sort_by_key(|it| std::cmp::Reverse(it.shown));
        }
        all
    }
}

fn is_terminating(run: &ItemVersionRun<'_>) -> bool {
    run.change != ItemChangeKind::Deleted && !is_live(run)
}

/// Assigns the versions to as few backups as possible. Returns the newest backup first.
pub(super) fn cover<'t>(versions: &[LostVersion<'t>]) -> Vec<(usize, Vec<&'t Item>)> {
    let mut versions: Vec<_> =
        versions.iter().filter_map(|it| Some((it.places.as_ref()?, it.item))).collect();
    versions.sort_by_key(|(places, _)| std::cmp::Reverse(*places.start()));
    let mut backups: Vec<(usize, Vec<&Item>)> = Vec::new();
    for (places, item) in versions {
        match backups.last_mut().filter(|(place, _)| places.contains(place)) {
            Some((_, items)) => items.push(item),
            None => backups.push((*places.start(), vec![item])),
        }
    }
    backups.reverse();
    backups
}
