//! Derives from a timeline when items existed, and finds their last good backups. Backups
//! are identified by their index in the timeline, newest first. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use backup::history::last_good::{LossSpans, PartContents, TimelineChoice, last_good_backup};
use backup::history::{ItemChangeKind, ItemPair};
use backup::items::content_query::FieldMatch;
use backup::text::stored_text;
use bundle::{Completeness, Item, ItemKey};
use source_kubernetes::selection_history::live_item;
use source_vault::{RestorableVersion, newest_version, version_to_restore};
use sources::history::{ItemVersionRun, RestoreCandidate, RestoreCandidateIndex, Timeline};

use super::undecrypted::UndecryptedBackups;
use crate::backup::items::targets::{defined_namespace, is_deleted, object_name};

/// A period in which an item existed without interruption.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Lifetime {
    pub(super) first: usize,
    pub(crate) last: usize,
    /// The first backup that shows the deletion.
    pub(crate) deleted: Option<usize>,
}

/// Returns whether a backup read a source. Otherwise, the absence of an item proves nothing.
pub(crate) fn was_read(timeline: &Timeline, place: usize, source: &str) -> bool {
    !matches!(timeline.backups[place].source_status(source), None | Some(Completeness::Failed(_)))
}

/// Returns whether the item exists in the backups of a run, and is not being deleted.
pub(crate) fn is_live(run: &ItemVersionRun<'_>) -> bool {
    run.change != ItemChangeKind::Deleted && !is_deleted(run.item)
}

/// Returns the lifetimes of an item, oldest first, given its runs.
pub(super) fn lifetimes(timeline: &Timeline, runs: &[ItemVersionRun<'_>]) -> Vec<Lifetime> {
    lifetimes_with(runs, |place, item| was_read(timeline, place, &item.key.source))
}

/// Like [`lifetimes`]. `would_list` says whether a backup would have an item if it had existed.
pub(crate) fn lifetimes_with(
    runs: &[ItemVersionRun<'_>],
    would_list: impl Fn(usize, &Item) -> bool,
) -> Vec<Lifetime> {
    let mut all: Vec<Lifetime> = Vec::new();
    for run in runs.iter().rev() {
        let is_listed = run.change != ItemChangeKind::Deleted;
        let shows_deletion = |place: &usize| is_listed || would_list(*place, run.item);
        let is_first = all.is_empty();
        match all.last_mut().filter(|open| open.deleted.is_none()) {
            Some(open) if is_live(run) => open.last = run.last,
            Some(open) => open.deleted = (run.last..=run.first).rev().find(shows_deletion),
            None if is_live(run) || is_first => {
                let deleted = (!is_live(run)).then_some(run.first);
                all.push(Lifetime { first: run.first, last: run.last, deleted });
            }
            None => {}
        }
    }
    all
}

/// Returns each field of an item that matches a search, with each period in which it did. The newest
/// periods come first, and `deleted` is the first backup that shows no match.
pub(super) fn match_periods<'a, 't>(
    timeline: &Timeline,
    runs: &ItemRuns<'t>,
    fields: impl Fn(&ItemVersionRun<'t>) -> &'a [FieldMatch],
) -> Vec<(&'a FieldMatch, Lifetime)> {
    let mut all: Vec<(&FieldMatch, Lifetime)> = Vec::new();
    for run in runs.iter().rev() {
        let shows_it = |place: &usize| {
            run.change != ItemChangeKind::Deleted
                || was_read(timeline, *place, &run.item.key.source)
        };
        let mut new: BTreeSet<&FieldMatch> = fields(run).iter().collect();
        for (field, open) in all.iter_mut().filter(|(_, it)| it.deleted.is_none()) {
            match new.remove(field) {
                true => open.last = run.last,
                false => open.deleted = (run.last..=run.first).rev().find(shows_it),
            }
        }
        let period = || Lifetime { first: run.first, last: run.last, deleted: None };
        all.extend(new.into_iter().map(|field| (field, period())));
    }
    all.sort_by_key(|(_, period)| period.last);
    all
}

/// The runs of one item, newest first.
pub(crate) type ItemRuns<'t> = [ItemVersionRun<'t>];

/// Returns the run that includes a backup, unless the item appeared only later.
pub(crate) fn run_at<'a, 't>(
    runs: &'a ItemRuns<'t>,
    place: usize,
) -> Option<&'a ItemVersionRun<'t>> {
    runs.get(runs.partition_point(|run| run.first < place))
}

/// Supplies the items of a timeline to [`last_good_backup`].
pub(super) struct LastGoodBackups<'a, 't> {
    timeline: &'a Timeline,
    losses: LossSpans,
    /// Each Namespace, and the objects in it, by source and name.
    namespaces: HashMap<(&'t str, String), (&'a ItemRuns<'t>, Vec<&'a ItemRuns<'t>>)>,
}

impl<'a, 't> LastGoodBackups<'a, 't> {
    pub(super) fn new(
        timeline: &'a Timeline,
        all: &'a BTreeMap<&'t ItemKey, Vec<ItemVersionRun<'t>>>,
        losses: LossSpans,
    ) -> Self {
        let mut namespaces = HashMap::<_, (&ItemRuns<'_>, Vec<_>)>::new();
        for (key, runs) in all {
            if let Some(name) = defined_namespace(runs[0].item) {
                namespaces.entry((key.source.as_str(), name)).or_default().0 = runs;
            } else if let Some(name) = object_name(runs[0].item).and_then(|it| it.namespace) {
                namespaces.entry((key.source.as_str(), name)).or_default().1.push(&runs[..]);
            }
        }
        Self { timeline, losses, namespaces }
    }

    /// Returns the item's last good backup as of the backup `from`. A Namespace represents its contents
    /// too. A restore skips the objects of a terminating namespace, so they count as deleted.
    pub(super) fn of(&self, runs: &ItemRuns<'t>, from: usize) -> Option<usize> {
        let item = runs.first()?.item;
        let own = defined_namespace(item);
        let name = own.clone().or_else(|| object_name(item)?.namespace);
        let namespace =
            name.and_then(|name| self.namespaces.get(&(item.key.source.as_str(), name)));
        let namespace_runs = namespace.map_or(&[][..], |it| it.0);
        let is_live_at = |runs: &ItemRuns<'_>, place| run_at(runs, place).is_some_and(is_live);
        let is_terminating = |place| {
            run_at(namespace_runs, place)
                .is_some_and(|it| it.change != ItemChangeKind::Deleted && !is_live(it))
        };
        if is_live_at(runs, from) && !is_terminating(from) {
            return Some(from);
        }
        let contents = namespace.filter(|_| own.is_some()).into_iter().flat_map(|it| &it.1);
        let items: Vec<&ItemRuns<'_>> = contents.copied().chain([runs]).collect();
        // Nothing changes within a run, so its two ends represent it.
        let ends = items.iter().copied().chain([namespace_runs]).flatten();
        let ends =
            ends.flat_map(|run| [run.last, run.first]).chain([from]).filter(|it| *it >= from);
        let places: Vec<usize> = ends.collect::<BTreeSet<_>>().into_iter().collect();
        let state = |place: &usize| {
            let live = items.iter().filter(|_| !is_terminating(*place)).zip(0..).filter_map(
                |(runs, name)| {
                    let run = run_at(runs, *place).filter(|run| is_live(run))?;
                    Some((name, live_item(run.item, namespace.map(|_| 0))))
                },
            );
            let items: HashMap<_, _> = live.collect();
            let namespaces = is_live_at(namespace_runs, *place).then_some(0).into_iter().collect();
            let contents = PartContents {
                is_listed: !items.is_empty(),
                items,
                namespaces,
                is_announced: false,
            };
            self.losses.state(&self.timeline.backups[*place].info, Arc::new(contents))
        };
        match last_good_backup(&[places.iter().map(state).collect()], false) {
            TimelineChoice::Deleted { index, .. } => Some(places[index]),
            _ => None,
        }
    }
}

/// The deletion of a namespace, from its termination until it is gone.
pub(super) struct NamespaceDeletion<'t> {
    pub(super) namespace: &'t Item,
    pub(super) name: String,
    /// The first backup that shows the deletion.
    pub(super) first: usize,
    /// The number of objects that were removed with the namespace.
    pub(super) objects: usize,
    /// The changes that make up the deletion.
    pub(super) pairs: Vec<&'t ItemPair>,
}

/// Returns the namespace deletions in the timeline's steps, oldest first.
pub(super) fn namespace_deletions(timeline: &Timeline) -> Vec<NamespaceDeletion<'_>> {
    let is_removal = |pair: &ItemPair| pair.change == ItemChangeKind::Deleted;
    let is_ending = |pair: &ItemPair| is_removal(pair) || is_deleted(&pair.item);
    let mut all: Vec<NamespaceDeletion<'_>> = Vec::new();
    // The index of each deletion in progress, by source and name.
    let mut open: HashMap<(&str, String), usize> = HashMap::new();
    for step in timeline.steps.iter().rev() {
        let mut ended = Vec::new();
        for pair in &step.pairs {
            let Some(name) = defined_namespace(&pair.item) else { continue };
            let key = (pair.item.key.source.as_str(), name.clone());
            if !is_ending(pair) || !was_read(timeline, step.newer, key.0) {
                open.remove(&key);
                continue;
            }
            let index = *open.entry(key.clone()).or_insert_with(|| {
                all.push(NamespaceDeletion {
                    namespace: &pair.item,
                    name,
                    first: step.newer,
                    objects: 0,
                    pairs: Vec::new(),
                });
                all.len() - 1
            });
            all[index].pairs.push(pair);
            ended.extend(is_removal(pair).then_some(key));
        }
        for pair in step.pairs.iter().filter(|pair| !open.is_empty() && is_ending(pair)) {
            let Some(name) = object_name(&pair.item).and_then(|it| it.namespace) else { continue };
            if let Some(index) = open.get(&(pair.item.key.source.as_str(), name)) {
                all[*index].objects += usize::from(is_removal(pair));
                all[*index].pairs.push(pair);
            }
        }
        open.retain(|key, _| !ended.contains(key));
    }
    all
}

/// Returns the run with the last value of an item, given its last `live` one. A version of a secret that was
/// written and soft-deleted between two backups is only in a later run.
pub(super) fn with_last_value<'a, 't>(
    runs: &'a ItemRuns<'t>,
    live: &'a ItemVersionRun<'t>,
) -> &'a ItemVersionRun<'t> {
    let has_later_value = |run: &&ItemVersionRun<'t>| {
        run.change != ItemChangeKind::Deleted
            && matches!(version_to_restore(run.item), RestorableVersion::Version(number)
                if Some(number) > newest_version(live.item))
    };
    runs.iter().take_while(|run| run.first < live.last).find(has_later_value).unwrap_or(live)
}

/// Returns the index of the backup to restore a version from, and a warning about it or the reason
/// that there is none.
pub(super) fn restorable_index(
    timeline: &Timeline,
    candidates: &RestoreCandidateIndex<'_>,
    version_run: &ItemVersionRun<'_>,
) -> (Option<usize>, Option<String>) {
    let (place, caveat) = match candidates.of(version_run) {
        RestoreCandidate::Complete(place) => (place, None),
        RestoreCandidate::Incomplete(place, reason) => {
            let reason = stored_text::reason(reason);
            (place, Some(format!("the source is incomplete in this backup: {reason}")))
        }
        RestoreCandidate::Failed(reason) => {
            let reason = stored_text::reason(reason);
            let cause = "the source failed in every backup that has this version";
            return (None, Some(format!("{cause}: {reason}")));
        }
    };
    if version_to_restore(version_run.item) == RestorableVersion::Nothing {
        return (None, Some("all of its versions are destroyed".to_owned()));
    }
    let later = timeline.undecrypted_after(version_run).map(|period| {
        format!("a later version may exist: {}", UndecryptedBackups::of(timeline, &period).cause())
    });
    (Some(place), later.or(caveat))
}

/// Returns whether the backup at index `place` has items below the item's path.
pub(super) fn has_children(
    found: &BTreeMap<&ItemKey, Vec<ItemVersionRun<'_>>>,
    item: &Item,
    place: usize,
) -> bool {
    let folder =
        ItemKey { source: item.key.source.clone(), path: [&item.key.path[..], b"/"].concat() };
    let beneath = found.range::<&ItemKey, _>(&folder..);
    let beneath = beneath
        .take_while(|(key, _)| key.source == folder.source && key.path.starts_with(&folder.path));
    let mut stretches = beneath.flat_map(|(_, stretches)| stretches);
    stretches
        .any(|of| of.change != ItemChangeKind::Deleted && (of.last..=of.first).contains(&place))
}
