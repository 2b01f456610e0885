//! Derives from a timeline when items existed, and which backup precedes their deletion. Backups
//! are identified by their index in the timeline, newest first. Performs no I/O.

use std::collections::{BTreeMap, HashMap};

use bundle::{Item, ItemKey, ProofState};
use point::history::{ItemChangeKind, ItemPair};
use point::text::stored_text;
use source_vault::{RestorableVersion, version_to_restore};
use sources::history::{ItemVersionRun, RestoreCandidate, RestoreCandidateIndex, Timeline};

use crate::backup::items::targets::{defined_namespace, is_deleted, object_name};

/// A period in which an item existed without interruption.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Lifetime {
    pub(super) first: usize,
    pub(super) last: usize,
    /// The first backup that shows the deletion.
    pub(super) deleted: Option<usize>,
}

/// Returns whether a backup read a source. Otherwise, the absence of an item proves nothing.
fn was_read(timeline: &Timeline, place: usize, source: &str) -> bool {
    !matches!(timeline.points[place].proof(source), None | Some(ProofState::Failed(_)))
}

/// Returns whether the item exists in the backups of a run, and is not being deleted.
pub(super) fn is_live(run: &ItemVersionRun<'_>) -> bool {
    run.change != ItemChangeKind::Deleted && !is_deleted(run.item)
}

/// Returns the lifetimes of an item, oldest first, given its runs.
pub(super) fn lifetimes(timeline: &Timeline, runs: &[ItemVersionRun<'_>]) -> Vec<Lifetime> {
    let mut all: Vec<Lifetime> = Vec::new();
    for run in runs.iter().rev() {
        let is_listed = run.change != ItemChangeKind::Deleted;
        let shows_deletion =
            |place: &usize| is_listed || was_read(timeline, *place, &run.item.key.source);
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

/// Returns the newest backups in which an item is live and its namespace is not terminating. A
/// restore skips the objects of a terminating namespace.
pub(super) fn last_live_run<'t>(
    runs: &[ItemVersionRun<'t>],
    namespace_runs: &[ItemVersionRun<'_>],
) -> Option<ItemVersionRun<'t>> {
    runs.iter().filter(|run| is_live(run)).find_map(|run| {
        let mut last = run.last;
        for other in namespace_runs {
            let is_terminating = other.change != ItemChangeKind::Deleted && is_deleted(other.item);
            if is_terminating && (other.last..=other.first).contains(&last) {
                last = other.first + 1;
            }
        }
        (last <= run.first).then(|| ItemVersionRun { last, ..run.clone() })
    })
}

/// The deletion of a namespace, from its termination until it is gone.
pub(super) struct NamespaceDeletion<'t> {
    pub(super) namespace: &'t Item,
    pub(super) name: String,
    /// The first backup that shows the deletion.
    pub(super) first: usize,
    /// The last backup from before the deletion, unless that began before the timeline's steps.
    pub(super) before: Option<usize>,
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
                let was_live = pair.sides()[0].is_some_and(|old| !is_deleted(old));
                all.push(NamespaceDeletion {
                    namespace: &pair.item,
                    name,
                    first: step.newer,
                    before: was_live.then_some(step.newer + 1),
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

/// Returns the index of the backup to restore a version from, and a warning about it or the reason
/// that there is none.
pub(super) fn restorable_place(
    candidates: &RestoreCandidateIndex<'_>,
    version_run: &ItemVersionRun<'_>,
) -> (Option<usize>, Option<String>) {
    let (place, caveat) = match candidates.of(version_run) {
        RestoreCandidate::Proved(place) => (place, None),
        RestoreCandidate::Unproved(place, reason) => {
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
    (Some(place), caveat)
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
