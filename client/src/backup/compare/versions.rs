//! Finds the backup and the command that restore a version in a timeline. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use backup::history::{HistoryItemFilter, ItemChangeKind};
use backup::items::content_query::FieldMatch;
use backup::text::stored_text;
use backup::timeline::{
    Event, ItemHistories, ItemRuns, ItemVersionRun, Lifetime, LostVersion, RestoreCandidate,
    RestoreCandidateIndex, Timeline, namespace_name,
};
use bundle::{Item, ItemKey};
use source_kubernetes::is_marked_terminating;
use source_vault::{RestorableVersion, full_restore_guide, version_to_restore};

use super::undecrypted::UndecryptedBackups;
use crate::backup::deletions::{event_args, item_flags};
use crate::backup::items::targets::target_args;

/// Returns the filter for a timeline of the `wanted` items. A deletion begins when a namespace or CRD terminates.
pub(super) fn tracked(wanted: &HistoryItemFilter) -> HistoryItemFilter {
    let wanted = wanted.clone();
    Arc::new(move |item| wanted(item) || is_marked_terminating(item))
}

/// The deletions in a timeline, each as the event that restores only its item, or its namespace.
pub(super) struct Deletions<'t> {
    pub(super) histories: ItemHistories<'t>,
    pub(super) namespaces: Vec<Event<'t>>,
}

impl<'t> Deletions<'t> {
    pub(super) fn of(timeline: &'t Timeline) -> Self {
        let histories = ItemHistories::new(timeline);
        let has_namespaces = histories
            .runs
            .values()
            .flatten()
            .any(|it| namespace_name(it.item).is_some() && !timeline.is_live(it));
        let objects = histories
            .lost_versions(&|item| has_namespaces && sources::kind_of_object(item).is_some());
        let mut namespaces =
            histories.events(objects.iter().filter(|it| !histories.is_transient(it.item)));
        namespaces.retain(|it| it.namespace.is_some());
        Self { histories, namespaces }
    }

    /// Returns the deletions of an item, newest first.
    pub(super) fn of_item(&self, runs: &ItemRuns<'t>) -> Vec<Event<'t>> {
        let own = self
            .namespaces
            .iter()
            .filter(|it| it.namespace.is_some_and(|it| it.key == runs[0].item.key));
        let versions = self.histories.lost_versions_of(runs);
        match Vec::from_iter(own.cloned()) {
            own if own.is_empty() => {
                versions.iter().rev().flat_map(|it| self.histories.events([it])).collect()
            }
            own => own,
        }
    }
}

/// Returns the `restore` arguments that reverse a deletion, unless no backup has its versions.
pub(super) fn deletion_args(timeline: &Timeline, event: &Event<'_>) -> Option<Vec<String>> {
    let before = &timeline.backups[event.before(timeline)?].info;
    if !event.versions.iter().all(LostVersion::is_back) {
        return Some(event_args(timeline, event));
    }
    let backup = vec!["--backup".to_owned(), before.id().to_string()];
    Some(
        [backup, item_flags(timeline, event), target_args(event.versions[0].item, before, false)]
            .concat(),
    )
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
        let mut new: BTreeSet<&FieldMatch> = fields(run).iter().collect();
        for (field, open) in all.iter_mut().filter(|(_, it)| it.deleted.is_none()) {
            match new.remove(field) {
                true => open.last = run.last,
                false => open.deleted = timeline.first_proof(run),
            }
        }
        let period = || Lifetime { first: run.first, last: run.last, deleted: None };
        all.extend(new.into_iter().map(|field| (field, period())));
    }
    all.sort_by_key(|(_, period)| period.last);
    all
}

/// Returns the index of the backup to restore a version from, and a warning about it or the reason
/// that there is none. No command is offered if the item's `runs` end in undecrypted backups, because
/// it would pass an older value off as the last.
pub(super) fn restorable_index(
    timeline: &Timeline,
    candidates: &RestoreCandidateIndex<'_>,
    version_run: &ItemVersionRun<'_>,
    runs: &ItemRuns<'_>,
) -> (Option<usize>, Option<String>) {
    let mut later = runs.iter().take_while(|it| it.first <= version_run.first);
    let is_last = !later.clone().any(|it| it.first < version_run.first && timeline.is_live(it));
    let hiding = later.find_map(|it| {
        timeline.undecrypted_after(it).filter(|_| is_last && it.change != ItemChangeKind::Deleted)
    });
    if let Some(backups) = hiding.map(|period| UndecryptedBackups::of(timeline, &period)) {
        let (cause, advice) = (backups.cause(), backups.advice());
        return (
            None,
            Some(format!("its last version is unknown: {cause}. To restore it, {advice}")),
        );
    }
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
    if let Some(guide) = full_restore_guide(version_run.item) {
        let id = timeline.backups[place].info.id();
        return (None, Some(format!("only a full restore of {id} returns it; see {guide}")));
    }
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
