//! Groups deletions into events, and finds the backup before the latest one that matters.

use std::cmp::Reverse;
use std::collections::HashSet;

use bundle::{Item, ItemKey, ItemKind};
use proto_types::LogTime;

use super::{Aftermath, ItemHistories, LostVersion, Timeline, TimelineStep, run_at};
use crate::history::{ItemChangeKind, ItemPair};
use crate::items::secret_objects::helm_revision;
use crate::source::loss::{Comparison, ObjectRole};
use crate::source::loss_scope::NAMESPACE_KIND;

/// Deletions that are further apart are separate events.
pub const PAUSE_MILLIS: u64 = 5 * 60_000;
/// An object that was spoiled this shortly before its deletion was already being deleted.
pub(super) const SPOILED_MILLIS: u64 = 30 * 60_000;
/// Items that have existed again for this long, in any version, no longer count as deleted.
const RECREATED_MILLIS: u64 = 7 * 24 * 3_600_000;
/// An event with this many items is a teardown.
const TEARDOWN_ITEMS: usize = 5;

/// Returns the name of an item that is a Kubernetes Namespace.
pub fn namespace_name(item: &Item) -> Option<&str> {
    let path =
        str::from_utf8(&item.key.path).ok().filter(|_| matches!(item.kind, ItemKind::Object))?;
    path.strip_prefix(NAMESPACE_KIND)?.strip_prefix('/')
}

impl Timeline {
    /// Returns whether an item is this Namespace, or an object in it.
    pub fn is_in_namespace(&self, item: &Item, namespace: &Item) -> bool {
        let kind = (self.rules.of_object)(item);
        item.key.source == namespace.key.source
            && kind.is_some_and(|it| {
                (it.place)(&item.key.path).namespace() == namespace_name(namespace)
            })
    }
}

/// The deletion of a namespace with its contents, or other deletions in one source that followed each
/// other closely.
#[derive(Debug, Clone)]
pub struct Event<'t> {
    /// The deleted versions, oldest first, one of each item. Never empty.
    pub versions: Vec<LostVersion<'t>>,
    pub namespace: Option<&'t Item>,
    /// The period in which the backups that show the event were committed. That of a namespace depends only
    /// on the Namespace, so that it is the same for every selection.
    pub since: LogTime,
    pub until: LogTime,
}

impl<'t> Event<'t> {
    pub fn items(&self) -> Vec<&'t Item> {
        self.versions.iter().map(|it| it.item).collect()
    }

    /// Returns the last backup with all versions of the event, unless it began before the oldest one.
    pub fn start(&self, timeline: &Timeline) -> Option<usize> {
        self.last_backup(timeline, usize::MAX)
    }

    /// Like [`Self::start`], but it does not go back past a backup that has more edits than deletions.
    pub fn before(&self, timeline: &Timeline) -> Option<usize> {
        let (first, last) = (&self.versions[0], &self.versions[self.versions.len() - 1]);
        let is_related = |pair: &&ItemPair| match self.namespace {
            Some(namespace) => timeline.is_in_namespace(&pair.item, namespace),
            None => {
                (&pair.item.key.source, pair.item.kind) == (&last.item.key.source, last.item.kind)
            }
        };
        let is_edit = |step: &&TimelineStep| {
            let pairs =
                step.pairs.iter().filter(|it| !it.item.key.path.is_empty()).filter(is_related);
            let is_removal = |it: &&ItemPair| {
                it.change == ItemChangeKind::Deleted || (timeline.rules.is_deleted)(&it.item)
            };
            let removals = pairs.clone().filter(is_removal).count();
            pairs.count() >= (2 * removals).max(1)
        };
        let steps = &timeline.steps[timeline.steps.partition_point(|it| it.newer <= last.shown)..];
        let edit = steps.iter().take_while(|it| it.newer <= first.shown).find(is_edit);
        self.last_backup(timeline, edit.map_or(usize::MAX, |it| it.newer))
    }

    /// Returns the last backup before the deletions that follow the backup `after`.
    fn last_backup(&self, timeline: &Timeline, after: usize) -> Option<usize> {
        let place = |it: &LostVersion<'_>| {
            let place = *it.places.as_ref()?.start();
            let is_stale = self.since.millis_since(timeline.time(place - 1)) > SPOILED_MILLIS;
            // A release may have been uninstalled long before its record is deleted.
            let is_record = helm_revision(&it.item.key.path).is_some();
            Some(if it.precedes_spoiling && (is_stale || is_record) { it.shown + 1 } else { place })
        };
        self.versions.iter().filter(|it| it.shown < after).filter_map(place).max()
    }

    /// Returns whether a namespace, a CRD or several items are still missing after the event.
    pub fn is_teardown(&self, timeline: &Timeline) -> bool {
        let is_container = |item: &Item| {
            let rules = (timeline.rules.of_object)(item).and_then(|it| it.objects);
            rules.and_then(|it| (it.role)(&item.key.path)) == Some(ObjectRole::Container)
        };
        let mut missing = self.versions.iter().filter(|it| it.aftermath == Aftermath::Missing);
        missing.clone().count() >= TEARDOWN_ITEMS || missing.any(|it| is_container(it.item))
    }

    /// Returns whether the event remains to be reversed.
    fn is_open(&self, timeline: &Timeline) -> bool {
        let missing = self.versions.iter().filter(|it| it.aftermath == Aftermath::Missing);
        let is_recent = timeline.time(0).millis_since(self.until) <= RECREATED_MILLIS;
        2 * missing.count() >= self.versions.len()
            || is_recent && self.versions.iter().any(|it| !it.is_back())
    }
}

/// The result of a search for the state before a deletion.
#[derive(Debug)]
pub struct BeforeDeletion<'t> {
    /// The backup to restore, unless the deletion began before every usable one.
    pub place: Option<usize>,
    pub event: Event<'t>,
    /// The index of the part of the selection that was deleted.
    pub part: usize,
    /// The other deletions that remain to be reversed, and whose versions that backup lacks. Newest first.
    pub others: Vec<Event<'t>>,
}

impl<'t> ItemHistories<'t> {
    /// Groups the deletions among `versions`, newest first. Directories are left out.
    pub fn events<'v>(
        &self,
        versions: impl IntoIterator<Item = &'v LostVersion<'t>>,
    ) -> Vec<Event<'t>>
    where
        't: 'v,
    {
        let time = |it: &LostVersion<'_>| self.timeline.time(it.shown);
        let is_deletion =
            |it: &&LostVersion<'_>| it.successor.is_none() && it.item.kind != ItemKind::Directory;
        let mut rest = Vec::from_iter(versions.into_iter().filter(is_deletion).cloned());
        rest.sort_by_key(|it| (&it.item.key.source, Reverse(it.shown)));
        let namespaces = rest.iter().filter(|it| namespace_name(it.item).is_some());
        let mut events: Vec<Event<'t>> = Vec::new();
        for (namespace, shown) in Vec::from_iter(namespaces.map(|it| (it.item, it.shown))) {
            let until = self.timeline.time(shown);
            let earlier =
                events.iter().rfind(|it| it.namespace.is_some_and(|it| it.key == namespace.key));
            let earliest =
                earlier.map(|it| LogTime::from_millis(it.until.as_millis() + 1).min(until));
            let since = until.minus_millis(PAUSE_MILLIS).max(earliest.unwrap_or_default());
            // If an item was deleted twice, only its last deletion belongs to that of the namespace.
            let mut keys = HashSet::new();
            let is_inside = |it: &mut LostVersion<'t>| {
                it.shown >= shown
                    && time(it) >= since
                    && self.timeline.is_in_namespace(it.item, namespace)
                    && keys.insert(&it.item.key)
            };
            rest.reverse();
            let mut versions = Vec::from_iter(rest.extract_if(.., is_inside));
            rest.reverse();
            versions.reverse();
            events.push(Event { versions, namespace: Some(namespace), since, until });
        }
        // A second deletion of an item starts another event.
        let mut keys = HashSet::<&ItemKey>::new();
        for versions in
            rest.chunk_by(|a, b| (&a.item.key.source, a.shown) == (&b.item.key.source, b.shown))
        {
            let (source, until) = (&versions[0].item.key.source, time(&versions[0]));
            match events.last_mut().filter(|it| {
                it.namespace.is_none()
                    && it.versions[0].item.key.source == *source
                    && until.millis_since(it.until) <= PAUSE_MILLIS
                    && !versions.iter().any(|it| keys.contains(&it.item.key))
            }) {
                Some(event) => {
                    event.versions.extend_from_slice(versions);
                    event.until = until;
                }
                None => {
                    keys.clear();
                    events.push(Event {
                        versions: versions.to_vec(),
                        namespace: None,
                        since: until,
                        until,
                    });
                }
            }
            keys.extend(versions.iter().map(|it| &it.item.key));
        }
        events.sort_by_key(|it| Reverse((it.until, it.namespace.is_some())));
        events
    }

    /// Finds the latest event that removed a namespace, or half of one of the `parts` of a selection. Returns
    /// `None` if there is none, or it has been reversed. If several parts were deleted, the backup precedes
    /// all of those events. `is_in` tells whether a version belongs to a part.
    pub fn before_deletion(
        &self,
        versions: &[LostVersion<'t>],
        parts: usize,
        is_in: &dyn Fn(&Item, usize) -> bool,
    ) -> Option<BeforeDeletion<'t>> {
        let timeline = self.timeline;
        let (mut latest, mut open) = (Vec::new(), Vec::new());
        for part in 0..parts {
            // Helm's records and Jobs say little about the size of a selection.
            let counts = |item: &Item| {
                item.kind != ItemKind::Directory
                    && !self.is_transient(item)
                    && helm_revision(&item.key.path).is_none()
            };
            let own = self.runs.values().filter(|runs| runs.iter().any(|it| is_in(it.item, part)));
            let own =
                Vec::from_iter(own.filter(|it| counts(it[0].item)).map(|it| self.live_runs(it)));
            let removes_half = |event: &Event<'t>| {
                let runs = own.iter().filter_map(|runs| run_at(runs, event.versions[0].shown + 1));
                let size = runs.filter(|it| timeline.is_live(it) && is_in(it.item, part)).count();
                2 * event.items().into_iter().filter(|it| counts(it)).count() >= size
            };
            let mut events = self.events(versions.iter().filter(|it| is_in(it.item, part)));
            events.retain(|it| it.namespace.is_some() || removes_half(it));
            latest.extend(
                events.first().filter(|it| it.is_open(timeline)).map(|it| (part, it.clone())),
            );
            open.extend(events.into_iter().filter(|it| it.is_open(timeline)));
        }
        // A part that exists again does not justify an older version of a part that is missing.
        let is_missing =
            |event: &Event<'_>| event.versions.iter().any(|it| it.aftermath == Aftermath::Missing);
        let (part, event) =
            latest.into_iter().max_by_key(|it| (is_missing(&it.1), it.1.before(timeline)))?;
        let place = event.before(timeline);
        let is_lacking = |it: &LostVersion<'_>| {
            let kept = place.and_then(|place| run_at(&self.runs[&it.item.key], place));
            !it.is_back()
                && !kept.is_some_and(|run| timeline.is_live(run) && run.item.same_value(it.item))
        };
        open.retain(|it| it.start(timeline) != place && it.versions.iter().any(is_lacking));
        open.sort_by_key(|it| Reverse(it.until));
        Some(BeforeDeletion { place, event, part, others: open })
    }

    /// Returns the latest deletion or change of an event's items after they were recreated.
    pub fn later_loss<'v>(
        &self,
        event: &Event<'t>,
        versions: &'v [LostVersion<'t>],
    ) -> Option<&'v LostVersion<'t>> {
        let keys: HashSet<&ItemKey> = event.versions.iter().map(|it| &it.item.key).collect();
        // Controllers rewrite most kinds of objects.
        let has_data = |item: &Item| {
            let kind = (self.timeline.rules.of_object)(item);
            let comparison = kind.map(|it| (it.comparison)(item));
            matches!(comparison, None | Some(Some(Comparison::Document(_))))
        };
        let later = versions.iter().filter(|it| self.timeline.time(it.shown) > event.until);
        let later = later.filter(|it| it.successor.is_none() || has_data(it.item));
        later.filter(|it| keys.contains(&it.item.key)).min_by_key(|it| it.shown)
    }
}
