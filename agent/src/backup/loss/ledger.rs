//! Records the items that one source lost within the detection window. Renames and rotations
//! are not losses. Items are identified by keyed hashes. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use backup::items::records::{MARK, attribute, is_partly_listed};
use backup::source::loss::{Comparison, Damage};
use bundle::Item;
use serde::{Deserialize, Serialize};
use sources::history::is_undecrypted;

use super::ages::NameAges;

use super::content_counts::SourcePart;
use super::emptied::{self, EmptiedParts, PartSize};
use super::evidence::{self, LossRule};
use super::incident::LossIncident;
use super::rotation::{self, VariablePathParts};

use super::threshold::{self, LostItem, ONSET_MILLIS};
use super::transition::{ItemChange, SourceTransition, TerminatingPaths};

/// A value that changed this often is expected to change again.
const ROUTINE_CHANGES: u8 = 3;

/// Limit on the recently changed items that are remembered, and on the lost items that need no further decision.
const REMEMBERED_MAX: usize = 20_000;
/// Maximum number of undecrypted backups that a loss holds. A finding can hold 64 backups.
const UNDECRYPTED_HELD_MAX: usize = 60;
/// A file or stream must shrink by at least this much.
const BYTES_MIN: u64 = 64;

/// The history of an item that was created or changed within the window. Older items have the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ItemHistory {
    /// The backup in which it was created or last overwritten.
    pub(super) since: u64,
    /// The backup in which it last changed.
    modified: u64,
    changes: u8,
    at_ms: u64,
    /// A file's content before and after its last change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    edit: Option<(u64, u64)>,
}

/// The size of a stream in the last backup before it shrank.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct EarlierSize {
    backup: u64,
    bytes: u64,
    at_ms: u64,
}

/// The recent changes and losses of one source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SourceLedger {
    recent: BTreeMap<u64, ItemHistory>,
    pub(super) lost: Vec<LostItem>,
    sizes: Vec<EarlierSize>,
    /// Whether the last backup could not list the source's items, as with a Vault whose keys are missing.
    is_opaque: bool,
    /// While the agent cannot decrypt the source's snapshots, the last backup before them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) before_undecrypted: Option<u64>,
    /// The mass deletions and mass overwrites, oldest first.
    pub(super) incidents: Vec<LossIncident>,
    #[serde(default)]
    pub(super) emptied: EmptiedParts,
    #[serde(default)]
    pub(super) ages: NameAges,
    /// The hash of the settings that selected the objects of the last backup.
    #[serde(default)]
    selection: Option<u64>,
    /// The terminating items of the last backup.
    #[serde(skip)]
    pub(super) terminating: TerminatingPaths,
}

/// An item that a step deleted or overwrote.
pub(super) struct LossCandidate<'a> {
    pub(super) item: &'a Item,
    pub(super) damage: Damage,
    pub(super) is_routine: bool,
    pub(super) rule: Option<LossRule>,
    is_truncated: bool,
    history: ItemHistory,
}

impl<'a> LossCandidate<'a> {
    const fn new(item: &'a Item, damage: Damage, history: ItemHistory) -> Self {
        Self { item, damage, is_routine: false, rule: None, is_truncated: false, history }
    }
}

pub(super) fn series_of(step: &SourceTransition<'_>, item: &Item) -> u64 {
    step.hash([&rotation::series(&item.key.path, VariablePathParts::All)[..]])
}

/// Returns whether a file is a log, by its name or because it has rotated copies.
fn is_log(step: &SourceTransition<'_>, item: &Item) -> bool {
    let name = rotation::without_suffix(&item.key.path);
    let is_copy = |it: &&Item| rotation::without_suffix(&it.key.path) == name;
    rotation::is_log(&item.key.path)
        || step.find(name).is_some() && step.starting_with(name).iter().skip(1).any(is_copy)
}

impl SourceLedger {
    /// Makes the current content the baseline: earlier losses no longer count.
    pub(super) fn accept(&mut self) {
        self.lost.iter_mut().for_each(|lost| lost.is_settled = true);
        self.sizes.clear();
    }

    /// Removes incidents, and stops waiting for their items. Returns them.
    pub(super) fn close(&mut self, is_closed: impl Fn(&LossIncident) -> bool) -> Vec<LossIncident> {
        let mut closed: Vec<_> = self.incidents.extract_if(.., |it| is_closed(it)).collect();
        for incident in &closed {
            let awaited = self.lost.iter_mut().filter(|lost| incident.awaits(lost));
            awaited.for_each(|lost| lost.awaited_by = None);
        }
        closed.extend(self.emptied.incidents.extract_if(.., |it| is_closed(it)));
        closed
    }

    /// Forgets the items, when the next backup cannot be compared with the earlier ones.
    pub(super) fn reset(&mut self) {
        let Self { mut incidents, emptied, .. } = std::mem::take(self);
        incidents.iter_mut().for_each(LossIncident::stop_tracking);
        *self = Self { incidents, emptied, ..Self::default() };
    }

    /// Returns whether there is nothing to remember about the source.
    pub(super) fn is_unused(&self) -> bool {
        self.incidents.is_empty()
            && self.emptied.incidents.is_empty()
            && self.emptied.sizes.is_empty()
    }

    /// Records a step that starts at the last backup before the `undecrypted` ones. A loss holds those
    /// too, because they may have later versions of its items.
    pub(super) fn record_across_undecrypted(
        &mut self,
        step: &SourceTransition<'_>,
        undecrypted: &[u64],
    ) {
        // The items that were added meanwhile may be old.
        (self.is_opaque, self.ages.was_complete) = (false, false);
        self.record(step);
        for incident in self.incidents.iter_mut().filter(|it| it.opened_in == step.to) {
            let step = undecrypted.len().div_ceil(UNDECRYPTED_HELD_MAX).max(1);
            incident.backups.extend(undecrypted.iter().step_by(step));
            incident.undecrypted = undecrypted.len();
        }
    }

    /// Records a step, and opens, updates or ends incidents.
    pub(super) fn record(&mut self, step: &SourceTransition<'_>) {
        let mut routine = Vec::new();
        let metadata = step.current.metadata.get(step.source).map_or(&[][..], Vec::as_slice);
        let selection =
            step.rules.objects.map(|it| step.hash([(it.selection)(metadata).as_bytes()]));
        let is_reselected = std::mem::replace(&mut self.selection, selection)
            .is_some_and(|old| Some(old) != selection);
        if step.diff.is_none() {
            self.emptied.census = Default::default();
        } else if step.config.skip_sources.iter().any(|it| it == step.source) {
            self.reset();
        } else {
            routine = self.record_items(step, is_reselected);
        }
        self.ages.was_complete = step.is_complete();
        self.terminating.clone_from(&step.terminating);
        let is_covering = |it: &&LossIncident| {
            it.end == step.to && !(it.is_overwrite || it.is_in_bytes || it.is_routine)
        };
        let deletion = self.incidents.iter().rfind(is_covering).and_then(|it| {
            Some(PartSize { backup: *it.backups.first()?, size: it.total, at_ms: it.since_ms })
        });
        self.emptied.record(step, deletion, &routine);
    }

    /// Returns the parts of each item whose removal is routine, with the item's first backup.
    /// With `is_reselected`, the settings have changed, so missing objects may only be excluded.
    fn record_items(
        &mut self,
        step: &SourceTransition<'_>,
        is_reselected: bool,
    ) -> Vec<(SourcePart, u64)> {
        self.recent.retain(|_, history| step.is_recent(history.at_ms));
        self.lost.retain(|lost| match lost.is_routine {
            _ if lost.awaited_by.is_some() => true,
            true => !lost.is_settled && step.at_ms.saturating_sub(lost.at_ms) <= ONSET_MILLIS,
            false => step.is_recent(lost.at_ms),
        });
        self.sizes.retain(|size| step.is_recent(size.at_ms));

        let identity = step.kind.and_then(|kind| kind.identity).filter(|_| !step.is_reinstalled);
        let mut old = step.diff.iter().flat_map(|diff| &diff.old);
        let servers = step.server_id().zip(self.emptied.census.cluster.as_ref());
        // `source-dropped` and `source-other-cluster` cover these.
        if step.state().is_none()
            || servers.is_some_and(|(now, before)| now != *before)
            || old.any(|old| old.key.source == step.source && identity == Some(&old.key.path))
        {
            self.reset();
            return Vec::new();
        }
        let is_hidden = step.find(b"").is_some_and(step.rules.hides_items);
        if is_hidden && step.is_complete() {
            self.emptied.sizes.remove(&SourcePart::Whole);
        }
        self.before_undecrypted = is_undecrypted(step.live.iter().copied())
            .then(|| self.before_undecrypted.unwrap_or(step.from));
        let is_opaque = is_hidden || !step.is_complete() && step.items().next().is_none();
        if std::mem::replace(&mut self.is_opaque, is_opaque) || is_opaque {
            return Vec::new();
        }
        if step.rules.is_stream {
            self.record_size(step);
        }
        let changes = step.changes(&self.terminating);

        let routine = self.ages.record(step, &changes);
        // Objects that do not count, such as Pods and Jobs, come and go all the time.
        let removed = changes.iter().filter_map(|it| Some((it.removed?, it.old.is_none())));
        let removed = removed.filter(|(item, is_ignored)| match is_ignored {
            true => !step.place(item).kind.is_empty(),
            false => step.counts(item) && routine.contains(&step.name(item)),
        });
        let routine_parts = removed.flat_map(|(item, _)| {
            let since = self.history(step.name(item)).since;
            SourcePart::containing(item).map(move |part| (part, since))
        });
        let routine_parts = routine_parts.collect();
        let mut loss_candidates = self.record_changes(step, &changes);
        if let Some(rules) = step.rules.objects.filter(|_| is_reselected) {
            let selects = (rules.selects)(
                step.current.metadata.get(step.source).map_or(&[][..], Vec::as_slice),
            );
            loss_candidates.retain(|it| it.damage != Damage::Deleted || selects(&it.item.key.path));
        }
        for it in &mut loss_candidates {
            it.is_routine = routine.contains(&step.name(it.item)) || step.is_temporary(it.item);
        }
        evidence::weigh(step, &mut loss_candidates);
        // A successor with a similar name does not excuse evidence of harm.
        let mut evidence: Vec<_> = loss_candidates.extract_if(.., |it| it.rule.is_some()).collect();
        self.discard_succeeded(step, &changes);
        self.discard_moves(step, &mut loss_candidates);
        // After a downgrade, keys are no longer listed.
        if is_partly_listed(step.live.iter().copied()) {
            loss_candidates.retain(|it| step.counts(it.item));
        }
        let mounts = loss_candidates
            .extract_if(.., |it| !it.is_routine && (step.rules.is_irreplaceable)(it.item));
        evidence.extend(mounts.map(|it| LossCandidate { rule: Some(LossRule::Mount), ..it }));
        loss_candidates.retain(|it| step.counts(it.item));
        self.discard_rotated(step, &mut loss_candidates, VariablePathParts::Last);
        self.discard_rotated(step, &mut loss_candidates, VariablePathParts::All);
        loss_candidates.extend(evidence);
        self.check_restored();
        if !loss_candidates.is_empty() {
            self.record_losses(step, loss_candidates);
            self.detect(step);
            self.check_restored();
        }
        self.limit_size();
        routine_parts
    }

    /// Returns the number of items that have a history.
    pub(super) fn recent_count(&self) -> usize {
        self.recent.len()
    }

    pub(super) fn history(&self, name: u64) -> ItemHistory {
        self.recent.get(&name).copied().unwrap_or_default()
    }

    /// Updates the item histories, forgets losses that were undone, and returns the step's possible losses.
    fn record_changes<'a>(
        &mut self,
        step: &SourceTransition<'a>,
        changes: &[ItemChange<'a>],
    ) -> Vec<LossCandidate<'a>> {
        let sampled =
            step.samples.iter().flat_map(|it| it.represents.iter().map(|at| (*at, it.damage)));
        let sampled: HashMap<usize, Damage> = sampled.collect();
        let earlier = self.lost.iter().map(|it| ((it.name, it.content), (it.since, it.last_good)));
        let earlier: HashMap<(u64, u64), (u64, u64)> = earlier.collect();
        let edit_of = |change: &ItemChange<'_>| {
            let (old, new) = change.old.zip(change.new).filter(|(old, _)| step.is_file(old))?;
            Some((step.content(old), step.content(new)))
        };
        // For each new content, the different contents that it has replaced.
        let mut origins: HashMap<u64, HashSet<u64>> = HashMap::new();
        let recent_edits = self.recent.values().filter_map(|history| history.edit);
        for (old, new) in recent_edits.chain(changes.iter().filter_map(edit_of)) {
            origins.entry(new).or_default().insert(old);
        }
        // The restored items with their last good backup, and all written items with whether they are new.
        let (mut restored, mut written) = (HashMap::new(), HashMap::new());
        let mut loss_candidates = Vec::new();
        for change in changes {
            let Some(new) = change.new else {
                loss_candidates.extend(change.old.map(|item| {
                    let history = self.recent.remove(&step.name(item)).unwrap_or_default();
                    LossCandidate::new(item, Damage::Deleted, history)
                }));
                continue;
            };
            let (name, content, edit) = (step.name(new), step.content(new), edit_of(change));
            let (history, comparison) = (self.history(name), (step.rules.comparison)(new));
            let (mut since, mut changes) = (history.since, history.changes);
            written.insert(name, change.old.is_none());
            if let Some((earlier_since, last_good)) = earlier.get(&(name, content)) {
                since = *earlier_since;
                restored.insert(name, *last_good);
                // An accident that was undone does not make the next one routine.
                changes = changes.saturating_sub(1);
            } else if let Some(item) = change.old {
                let is_truncated = edit.is_some()
                    && !step.rules.is_stream
                    && item.size.saturating_sub(new.size) > new.size.max(BYTES_MIN)
                    && !is_log(step, item);
                let is_identical = edit.is_some()
                    && origins.get(&content).is_some_and(|all| all.len() > 1)
                    && !is_log(step, item);
                let is_recreated_in_place = (step.rules.is_irreplaceable)(item)
                    && item.record_value().zip(new.record_value()).is_some_and(|(a, b)| a != b)
                    && !self.ages.is_young(step, item);
                let found = match comparison {
                    _ if is_recreated_in_place => Some(Damage::Deleted),
                    // Enabling versioning gives a secret a record with the same fingerprint as its value.
                    _ if new.record_value().is_some_and(|it| attribute(item, MARK) == Some(it)) => {
                        None
                    }
                    Some(Comparison::Value) => (!item.same_value(new)).then_some(Damage::Replaced),
                    _ => change.index.and_then(|index| sampled.get(&index).copied()),
                };
                // A new label or annotation is not a new value.
                let is_document = matches!(comparison, Some(Comparison::Document(_)));
                changes = changes.saturating_add(u8::from(found.is_some() || !is_document));
                let damage = found
                    .filter(|it| *it != Damage::Replaced || history.changes < ROUTINE_CHANGES)
                    .or((is_truncated || is_identical).then_some(Damage::Replaced));
                if let Some(damage) = damage {
                    since = step.to;
                    loss_candidates.push(LossCandidate {
                        is_truncated,
                        ..LossCandidate::new(item, damage, history)
                    });
                }
            } else {
                since = step.to;
            }
            let (modified, at_ms) = (step.to, step.at_ms);
            self.recent.insert(name, ItemHistory { since, modified, changes, at_ms, edit });
        }
        self.forget_restored(&restored);
        for lost in &mut self.lost {
            let Some(is_created) = written.get(&lost.name) else { continue };
            (lost.is_rewritten, lost.needs_comparison) = (true, step.rules.objects.is_some());
            if *is_created {
                (lost.damage, lost.series, lost.bytes) = (Damage::Replaced, None, 0);
            }
        }
        // A restore also removes what took the place of the restored items.
        let (mut cleaned_up, last_good) = (restored.len(), restored.values().min().copied());
        loss_candidates.retain(|it| {
            let is_cleanup = it.damage == Damage::Deleted
                && cleaned_up > 0
                && last_good.is_some_and(|last_good| it.history.since > last_good);
            cleaned_up -= usize::from(is_cleanup);
            !is_cleanup
        });
        loss_candidates
    }

    /// Forgets the losses of the items that have their content of the given backup again.
    pub(super) fn forget_restored(&mut self, restored: &HashMap<u64, u64>) {
        // The versions that followed a reported loss are damaged. Those that followed an ordinary edit are not.
        let is_restored = |lost: &&LostItem| restored.get(&lost.name) == Some(&lost.last_good);
        let edits = self.lost.iter().filter(is_restored).filter(|it| it.awaited_by.is_none());
        let edits: HashSet<u64> = edits.map(|it| it.name).collect();
        self.lost.retain(|lost| match restored.get(&lost.name) {
            Some(good) if lost.last_good > *good => {
                lost.awaited_by.is_some() && edits.contains(&lost.name)
            }
            good => good != Some(&lost.last_good),
        });
    }

    /// Marks a loss as undone once all of its items have their old content, and dismisses an
    /// unconfirmed one that has no evidence left.
    pub(super) fn check_restored(&mut self) {
        for incident in self.incidents.iter_mut().filter(|it| !it.is_undone) {
            let missing: Vec<_> = self.lost.iter_mut().filter(|it| incident.awaits(it)).collect();
            if incident.is_unconfirmed && missing.iter().all(|it| it.rule.is_none()) {
                incident.has_returned = missing.is_empty();
                missing.into_iter().for_each(|lost| lost.awaited_by = None);
                (incident.is_unconfirmed, incident.is_current) = (false, false);
            } else if !incident.is_routine && (incident.is_tracked || !incident.groups.is_empty()) {
                let is_recreated = |it: &&mut LostItem| it.is_rewritten && !it.needs_comparison;
                if !incident.is_overwrite
                    && !incident.is_recreated
                    && missing.iter().any(is_recreated)
                {
                    (incident.is_recreated, incident.is_current) = (true, false);
                }
                if missing.is_empty() {
                    incident.undo();
                }
            }
        }
    }

    /// Drops one earlier deletion for each item by which this step has grown its series.
    fn discard_succeeded(&mut self, step: &SourceTransition<'_>, changes: &[ItemChange<'_>]) {
        let mut growth: HashMap<u64, i64> = HashMap::new();
        for change in changes {
            let (item, amount) = match (change.old, change.new) {
                (None, Some(new)) if self.history(step.name(new)).since == step.to => (new, 1),
                (Some(old), None) => (old, -1),
                _ => continue,
            };
            *growth.entry(series_of(step, item)).or_default() += amount;
        }
        self.lost.retain(|lost| {
            let series = lost.series.filter(|_| !lost.is_settled);
            let growth = series.and_then(|series| growth.get_mut(&series)).filter(|it| **it > 0);
            growth.map(|growth| *growth -= 1).is_none()
        });
    }

    /// Drops the casualties whose content has since been written under another name.
    fn discard_moves(
        &self,
        step: &SourceTransition<'_>,
        loss_candidates: &mut Vec<LossCandidate<'_>>,
    ) {
        let may_move = |it: &LossCandidate<'_>| it.damage == Damage::Deleted || it.item.size > 0;
        let sizes: BTreeSet<u64> =
            loss_candidates.iter().filter(|it| may_move(it)).map(|it| it.item.size).collect();
        if sizes.is_empty() {
            return;
        }
        let mut copies: HashMap<u64, Vec<u64>> = HashMap::new();
        for item in step.live.iter().filter(|it| sizes.contains(&it.size) && step.tracks(it)) {
            if let Some(history) = self.recent.get(&step.name(item)) {
                copies.entry(step.content(item)).or_default().push(history.modified);
            }
        }
        copies.values_mut().for_each(|written| written.sort_unstable());
        loss_candidates.retain(|it| {
            let written = copies.get_mut(&step.content(it.item)).filter(|_| may_move(it));
            written.and_then(|all| all.pop_if(|newest| *newest > it.history.modified)).is_none()
        });
    }

    /// Drops one deleted item for each successor in its series, unless most of the series was replaced at once.
    fn discard_rotated(
        &self,
        step: &SourceTransition<'_>,
        loss_candidates: &mut Vec<LossCandidate<'_>>,
        varying: VariablePathParts,
    ) {
        #[derive(Default)]
        struct Series {
            deleted: u64,
            kept: u64,
            /// The backups in which the recent members were created, ascending.
            successors: Vec<u64>,
        }
        let name = |item: &Item| rotation::series(&item.key.path, varying);
        let mut all: HashMap<Vec<u8>, Series> = HashMap::new();
        for candidate in loss_candidates.iter().filter(|it| it.damage == Damage::Deleted) {
            all.entry(name(candidate.item)).or_default().deleted += 1;
        }
        if all.is_empty() {
            return;
        }
        for item in step.items() {
            let Some(series) = all.get_mut(&name(item)) else { continue };
            let history = self.history(step.name(item));
            // A log is rotated into a file that may already exist.
            let created =
                if rotation::is_log(&item.key.path) { history.modified } else { history.since };
            series.kept += u64::from(created != step.to);
            series.successors.push(created);
        }
        for series in all.values_mut() {
            // In a short series the successor may appear first, as during a rollout.
            let is_short = series.successors.len() <= 2;
            series.successors.retain(|created| is_short || *created == step.to);
            series.successors.sort_unstable();
        }
        loss_candidates.retain(|it| {
            let series = all.get_mut(&name(it.item)).filter(|_| it.damage == Damage::Deleted);
            let Some(Series { deleted, kept, successors }) = series else { return true };
            let is_wholesale = *deleted >= step.config.min_items && *deleted > *kept;
            is_wholesale && !rotation::is_log(&it.item.key.path)
                || successors.pop_if(|created| *created > it.history.since).is_none()
        });
    }

    /// Returns whether a deleted file has a new sibling with an additional extension, such as
    /// `NAME.locked`.
    fn has_locked_copy(&self, step: &SourceTransition<'_>, item: &Item) -> bool {
        let mut siblings = step.starting_with(&[&item.key.path, &b"."[..]].concat()).iter();
        step.is_file(item) && siblings.any(|it| self.history(step.name(it)).since == step.to)
    }

    /// Adds the step's losses.
    fn record_losses(
        &mut self,
        step: &SourceTransition<'_>,
        loss_candidates: Vec<LossCandidate<'_>>,
    ) {
        let known: HashSet<(u64, u64)> = self.lost.iter().map(|it| (it.name, it.content)).collect();
        for LossCandidate { item, mut damage, is_routine, rule, is_truncated, history } in
            loss_candidates
        {
            let (name, content) = (step.name(item), step.content(item));
            // A replay may start before the last recorded backup.
            if known.contains(&(name, content)) {
                continue;
            }
            if damage == Damage::Deleted && self.has_locked_copy(step, item) {
                damage = Damage::Corrupted;
            }
            let is_deleted = damage == Damage::Deleted;
            let place = step.place(item);

            let has_lost_bytes = (is_truncated || damage != Damage::Replaced)
                && step.is_file(item)
                && !is_log(step, item);
            self.lost.push(LostItem {
                name,
                content,
                groups: step.groups(item),
                damage,
                since: history.since,
                last_good: step.from,
                at_ms: step.at_ms,
                earliest_ms: step.earliest_ms(),
                is_settled: false,
                bytes: if has_lost_bytes { item.size } else { 0 },
                series: (is_deleted && rule.is_none()).then(|| series_of(step, item)),
                awaited_by: None,
                incident: 0,
                place,
                modified: history.modified,
                is_routine: is_routine && (is_deleted || step.is_temporary(item)),
                rule,
                is_rewritten: false,
                needs_comparison: false,
            });
        }
    }

    /// Detects a stream that shrinks, such as a database dump whose rows are deleted.
    fn record_size(&mut self, step: &SourceTransition<'_>) {
        let mut old = step.diff.iter().flat_map(|diff| &diff.old);
        let Some(old) = old.find(|old| old.key.source == step.source) else { return };
        let bytes: u64 = step.items().map(|item| item.size).sum();
        for open in self.incidents.iter_mut().filter(|it| it.is_in_bytes && !it.is_undone) {
            if emptied::is_full(bytes, open.total) {
                open.undo();
                self.sizes.clear();
            }
        }
        let latest = EarlierSize { backup: step.from, bytes: old.size, at_ms: step.at_ms };
        self.sizes.retain(|size| size.bytes > old.size);
        self.sizes.push(latest);
        self.sizes.retain(|size| size.bytes > bytes);
        let is_loss = |size: &EarlierSize| {
            let lost = size.bytes.saturating_sub(bytes);
            lost >= BYTES_MIN && threshold::reaches_high_threshold(lost, size.bytes, step.config)
        };
        let Some(largest) = self.sizes.first().copied().filter(is_loss) else { return };
        if self.incidents.iter().any(|it| it.is_in_bytes && it.backups.contains(&largest.backup)) {
            return;
        }
        let good = Some(latest).filter(is_loss).unwrap_or(largest);
        self.sizes.retain(|size| size.backup >= good.backup);
        let mut incident = LossIncident {
            backups: [good.backup].into(),
            deleted: good.bytes - bytes,
            total: good.bytes,
            is_in_bytes: true,
            end: step.to,
            ..LossIncident::opened(step)
        };
        incident.scope.has_overwrites = true;
        self.incidents.push(incident);
    }

    fn limit_size(&mut self) {
        if self.recent.len() > REMEMBERED_MAX {
            let mut newest: Vec<_> = std::mem::take(&mut self.recent).into_iter().collect();
            newest.sort_by_key(|(_, history)| std::cmp::Reverse(history.modified));
            self.recent = newest.into_iter().take(REMEMBERED_MAX).collect();
        }
        let settled = self.lost.iter().filter(|lost| lost.is_settled).count();
        let mut excess = settled.saturating_sub(REMEMBERED_MAX);
        self.lost.retain(|lost| {
            let is_dropped = lost.is_settled && excess > 0;
            excess -= usize::from(is_dropped);
            if is_dropped && lost.awaited_by.is_some() {
                let waiting = self.incidents.iter_mut().filter(|incident| incident.awaits(lost));
                waiting.for_each(LossIncident::stop_tracking);
            }
            !is_dropped
        });
    }
}

#[cfg(test)]
#[path = "ledger_tests.rs"]
mod tests;
