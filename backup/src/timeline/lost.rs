//! Derives from a timeline when items existed, and which of their versions were deleted or overwritten.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;

use bundle::{BlobId, Item, ItemKey, ItemKind, Piece};

use super::{ItemVersionRun, Reason, Timeline};
use crate::history::ItemChangeKind;
use crate::items::secret_objects::helm_revision;

/// Limits the chain of owners that is followed, which may have a cycle.
const OWNER_DEPTH_MAX: usize = 4;

/// The runs of one item, newest first.
pub type ItemRuns<'t> = [ItemVersionRun<'t>];

/// Returns the run that includes a backup, unless the item appeared only later.
pub fn run_at<'a, 't>(runs: &'a ItemRuns<'t>, place: usize) -> Option<&'a ItemVersionRun<'t>> {
    runs.get(runs.partition_point(|run| run.first < place))
}

/// The state of an item when a backup read its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State<'t> {
    Present(&'t Item),
    /// It did not exist, or its deletion had begun.
    Absent,
    Unknown(Reason),
}

/// A period in which an item existed without interruption.
#[derive(Debug, PartialEq, Eq)]
pub struct Lifetime {
    pub first: usize,
    pub last: usize,
    /// The first backup that shows the deletion.
    pub deleted: Option<usize>,
}

impl Timeline {
    /// Returns whether the item exists in the backups of a run, and is not being deleted.
    pub fn is_live(&self, run: &ItemVersionRun<'_>) -> bool {
        run.change != ItemChangeKind::Deleted && !(self.rules.is_deleted)(run.item)
    }

    fn is_terminating(&self, run: &ItemVersionRun<'_>) -> bool {
        run.change != ItemChangeKind::Deleted && !self.is_live(run)
    }

    fn is_unselected(&self, run: &ItemVersionRun<'_>) -> bool {
        !self.unselected.is_empty() && self.unselected.contains(&(run.first, run.item.key.clone()))
    }

    /// Returns the state of an item in a backup, given its runs.
    pub fn state<'t>(&self, runs: &ItemRuns<'t>, place: usize) -> State<'t> {
        match (self.backups[place].unknown(runs[0].item), run_at(runs, place)) {
            (Some(reason), _) => State::Unknown(reason),
            (_, Some(run)) if self.is_live(run) => State::Present(run.item),
            (_, Some(run)) if self.is_unselected(run) => State::Unknown(Reason::NotSelected),
            _ => State::Absent,
        }
    }

    /// Follows a version through the soft-deleted runs after it. Returns the backup with the last value if
    /// that is a later one, and whether undecrypted backups cannot have a still later one.
    fn last_value(&self, runs: &ItemRuns<'_>, live: &ItemVersionRun<'_>) -> (Option<usize>, bool) {
        let version = self.rules.last_version;
        let (mut last, mut is_known) = (live, self.undecrypted_after(live).is_none());
        let later = runs[..runs.partition_point(|it| it.first < live.last)].iter().rev();
        for run in later.take_while(|it| self.is_terminating(it)) {
            // Version numbers restart if a secret is removed, so they rank only what a destruction has left.
            let is_newest = version(run.item).is_some_and(|it| it.1);
            let [number, own] = [run.item, last.item].map(|it| version(it).map(|it| it.0));
            if is_newest || number.is_some() && number >= own {
                last = run;
            }
            is_known = (is_known || is_newest) && self.undecrypted_after(run).is_none();
        }
        let write = |item: &Item| (item.modified, version(item));
        ((write(last.item) != write(live.item)).then_some(last.first), is_known)
    }

    /// Returns the first backup of a run that proves that the item was deleted.
    pub fn first_proof(&self, run: &ItemVersionRun<'_>) -> Option<usize> {
        let is_listed = run.change != ItemChangeKind::Deleted;
        let would_list = |at: &usize| is_listed || self.backups[*at].was_read(&run.item.key.source);
        (run.last..=run.first).rev().find(would_list).filter(|_| !self.is_unselected(run))
    }
}

/// The current state of a lost item, according to the newest backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Aftermath {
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
pub struct LostVersion<'t> {
    pub item: &'t Item,
    /// The backups from which to take this version. `None` if its deletion began before all of them, or
    /// if undecrypted backups may have a later one.
    pub places: Option<RangeInclusive<usize>>,
    /// The backup that replaces `places` for a secret that was written again and soft-deleted between
    /// two backups. It has the last value.
    pub later_value: Option<usize>,
    /// The first backup that shows the loss.
    pub shown: usize,
    /// The first backup that no longer lists a deleted item. Finalizers can delay that.
    pub gone: Option<usize>,
    /// The version that overwrote it.
    pub successor: Option<&'t Item>,
    pub aftermath: Aftermath,
    /// The item's version in the newest backup that has it, with the index of that backup.
    pub current: Option<(usize, &'t Item)>,
    /// Whether later versions were passed over, because they were spoiled.
    pub precedes_spoiling: bool,
}

impl LostVersion<'_> {
    /// Returns whether the item has had this version again.
    pub const fn is_back(&self) -> bool {
        matches!(self.aftermath, Aftermath::Same | Aftermath::Edited)
    }
}

/// The versions of all items in a timeline.
pub struct ItemHistories<'t> {
    pub timeline: &'t Timeline,
    pub runs: BTreeMap<&'t ItemKey, Vec<ItemVersionRun<'t>>>,
    /// The paths of each object's owners, as far as they are known.
    pub(super) owners: HashMap<&'t ItemKey, Vec<Vec<u8>>>,
    /// Whether the items of a source that is no longer configured count as deleted.
    pub counts_dropped_sources: bool,
}

impl<'t> ItemHistories<'t> {
    pub fn new(timeline: &'t Timeline) -> Self {
        let runs = timeline.version_runs();
        Self { timeline, runs, owners: HashMap::new(), counts_dropped_sources: false }
    }

    /// Returns whether any object was ever terminating.
    pub(super) fn has_terminating(&self) -> bool {
        let is_object = |item| (self.timeline.rules.of_object)(item).is_some();
        self.runs
            .values()
            .flatten()
            .any(|it| is_object(it.item) && self.timeline.is_terminating(it))
    }

    /// Returns whether an object comes and goes in normal operation, as a Job does.
    pub fn is_transient(&self, item: &Item) -> bool {
        let kind = (self.timeline.rules.of_object)(item);
        kind.is_some_and(|it| (it.comparison)(item).is_none())
            && helm_revision(&item.key.path).is_none()
    }

    /// Returns whether an item is a Helm record, and the newest backup has a later one of its release.
    pub fn has_later_revision(&self, item: &Item) -> bool {
        let Some((name, revision)) = helm_revision(&item.key.path) else { return false };
        let mut release = item.key.clone();
        release.path.truncate(release.path.len().saturating_sub(revision.to_string().len()));
        let following = self.runs.range::<&ItemKey, _>(&release..);
        following.take_while(|(key, _)| key.path.starts_with(&release.path)).any(|(key, runs)| {
            helm_revision(&key.path).is_some_and(|it| it.0 == name && it.1 > revision)
                && self.timeline.is_live(&self.live_runs(runs)[0])
        })
    }

    /// Returns the backups in which an object's namespace, CRD or owner was terminating.
    fn doomed(&self, item: &Item, depth: usize) -> Vec<RangeInclusive<usize>> {
        let Some(kind) = (self.timeline.rules.of_object)(item).filter(|_| depth < OWNER_DEPTH_MAX)
        else {
            return Vec::new();
        };
        let owners = self.owners.get(&item.key).into_iter().flatten().cloned();
        let mut places = Vec::new();
        for path in (kind.containers)(&item.key.path).into_iter().chain(owners) {
            let Some(runs) = self.runs.get(&ItemKey { source: item.key.source.clone(), path })
            else {
                continue;
            };
            places.extend(
                runs.iter()
                    .filter(|run| self.timeline.is_terminating(run))
                    .map(|run| run.last..=run.first),
            );
            places.extend(self.doomed(runs[0].item, depth + 1));
        }
        places
    }

    /// Returns an item's runs, in which it counts as deleted for as long as it is doomed.
    pub fn live_runs(&self, runs: &ItemRuns<'t>) -> Vec<ItemVersionRun<'t>> {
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
        let Some(kind) = (self.timeline.rules.of_object)(run.item) else {
            let is_last_listed = |at: &usize| self.timeline.backups[at + 1].hides(run.item);
            return (run.last..run.first).find(is_last_listed).unwrap_or(run.first);
        };
        let paths = (kind.containers)(&run.item.key.path).into_iter();
        let keys = paths.chain([self.timeline.rules.identity.to_vec()]);
        let keys = keys.map(|path| ItemKey { source: run.item.key.source.clone(), path });
        keys.filter_map(|key| run_at(self.runs.get(&key)?, run.last))
            .fold(run.first, |first, it| first.min(it.first))
    }

    /// Returns the lifetimes of an item, oldest first, given its [live runs](Self::live_runs).
    pub fn lifetimes(&self, runs: &ItemRuns<'t>) -> Vec<Lifetime> {
        let (timeline, mut all) = (self.timeline, Vec::<Lifetime>::new());
        for run in runs.iter().rev() {
            let (is_live, is_first) = (timeline.is_live(run), all.is_empty());
            match all.last_mut().filter(|open| open.deleted.is_none()) {
                Some(open) if is_live => open.last = run.last,
                Some(open) => {
                    let status = timeline.backups[run.first].source_status(&run.item.key.source);
                    let is_dropped = self.counts_dropped_sources && status.is_none();
                    open.deleted = is_dropped.then_some(run.first).or(timeline.first_proof(run));
                }
                None if is_live || is_first => {
                    let deleted = (!is_live).then_some(run.first);
                    all.push(Lifetime { first: run.first, last: run.last, deleted });
                }
                None => {}
            }
        }
        all
    }

    /// Returns every deletion of the `wanted` items and every change of their content.
    /// Each item's are oldest first.
    pub fn lost_versions(&self, wanted: &dyn Fn(&Item) -> bool) -> Vec<LostVersion<'t>> {
        let runs = self.runs.values().filter(|runs| wanted(runs[0].item));
        runs.flat_map(|runs| self.lost_versions_of(runs)).collect()
    }

    /// Returns the deletions and changes of one item, oldest first.
    pub fn lost_versions_of(&self, listed: &ItemRuns<'t>) -> Vec<LostVersion<'t>> {
        let (timeline, mut all) = (self.timeline, Vec::new());
        let is_live = |run: &ItemVersionRun<'_>| timeline.is_live(run);
        let runs = self.live_runs(listed);
        let lifetimes = self.lifetimes(&runs);
        // The versions of the item since it last appeared, newest first.
        let is_present = lifetimes.last().is_some_and(|it| it.deleted.is_none());
        let since = lifetimes.iter().rev().find_map(|it| it.deleted).unwrap_or(usize::MAX);
        let present = Vec::from_iter(
            runs.iter().filter(|run| is_present && run.first < since && is_live(run)),
        );
        // The newest run with each value, so that an item with many versions needs no quadratic search.
        let newest = HashMap::<_, _>::from_iter(
            present.iter().rev().map(|it| (value_id(it.item), it.first)),
        );
        let lost = |run: &ItemVersionRun<'t>, shown: usize| {
            let aftermath = match present.first().filter(|it| it.first <= shown) {
                None => Aftermath::Missing,
                Some(current) if current.item.same_value(run.item) => Aftermath::Same,
                Some(_) if newest.get(&value_id(run.item)).is_some_and(|it| *it <= shown) => {
                    Aftermath::Edited
                }
                Some(_) => Aftermath::Different,
            };
            let (later_value, is_known) = timeline.last_value(listed, run);
            let is_known = is_known && is_live(run);
            // Prefer the backups that read the item to those that carried it over.
            let first = self.first_in_same_setting(run);
            let is_read = |at: &usize| timeline.backups[*at].unknown(run.item).is_none();
            let places =
                is_known.then(|| (run.last..=first).find(is_read).unwrap_or(run.last)..=first);
            LostVersion {
                item: run.item,
                places,
                later_value,
                shown,
                gone: None,
                successor: None,
                aftermath,
                current: present.first().map(|it| (it.last, it.item)),
                precedes_spoiling: false,
            }
        };

        for lifetime in &lifetimes {
            let Some((shown, run)) = lifetime.deleted.zip(run_at(&runs, lifetime.last)) else {
                continue;
            };
            let removal =
                listed.iter().rfind(|it| it.first <= shown && it.change == ItemChangeKind::Deleted);
            all.push(LostVersion { gone: removal.map(|it| it.first), ..lost(run, shown) });
        }
        for [new, old] in runs.array_windows() {
            if is_live(new) && is_live(old) && !new.item.same_value(old.item) {
                all.push(LostVersion { successor: Some(new.item), ..lost(old, new.first) });
            }
        }
        all.sort_by_key(|it| std::cmp::Reverse(it.shown));
        all
    }
}

/// Returns an ID that is equal for versions with the same value.
fn value_id(item: &Item) -> (Vec<BlobId>, Vec<&[u8]>) {
    let id = |piece: &Piece| match piece {
        Piece::Blob { id, .. } => Some(*id),
        Piece::Hole { .. } => None,
    };
    // A record is described by its attributes.
    let attributes =
        item.xattrs.iter().filter(|_| item.kind == ItemKind::Record).map(|it| &it.value[..]);
    let value = item
        .record_value()
        .map_or_else(|| attributes.chain([&item.link_target[..]]).collect(), |it| vec![it]);
    (item.content.iter().filter_map(id).collect(), value)
}

/// Assigns the versions to as few backups as possible. Returns the newest backup first.
pub fn cover<'t>(versions: &[LostVersion<'t>]) -> Vec<(usize, Vec<&'t Item>)> {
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
