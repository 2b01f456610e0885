//! Records the items that one source lost within the detection window. Renames and rotations
//! are not losses. Items are identified by keyed hashes. Performs no I/O.

use std::collections::{BTreeMap, HashMap, HashSet};

use backup::source::loss::{Comparison, Damage};
use bundle::Item;
use serde::{Deserialize, Serialize};

use super::ages::NameAges;
use super::burst::Bursts;
use super::content_counts::SourcePart;
use super::emptied::{self, EmptiedParts, PartSize};
use super::incident::LossIncident;
use super::rotation::{self, VariablePathParts};
use super::threshold::GroupId;
use super::threshold::{self, LostItem, ONSET_MILLIS};
use super::transition::{ItemChange, SourceTransition, TerminatingPaths};

/// A value that changed this often is expected to change again.
const ROUTINE_CHANGES: u8 = 3;
/// This many unrelated losses do not keep a restored mass loss from counting as undone.
const ROUTINE_LOSSES: usize = 2;
/// Limit on the recently changed items that are remembered, and on the lost items that need no further decision.
const REMEMBERED_MAX: usize = 20_000;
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
    /// The mass deletions and mass overwrites, oldest first.
    pub(super) incidents: Vec<LossIncident>,
    #[serde(default)]
    pub(super) emptied: EmptiedParts,
    /// For each recent rotation of a value, the first item that had it and the time.
    #[serde(default)]
    rotations: BTreeMap<u64, (u64, u64)>,
    #[serde(default)]
    pub(super) bursts: Bursts,
    #[serde(default)]
    ages: NameAges,
    /// The terminating items of the last backup.
    #[serde(skip)]
    pub(super) terminating: TerminatingPaths,
}

/// An item that a step deleted or overwrote.
struct LossCandidate<'a> {
    item: &'a Item,
    damage: Damage,
    is_truncated: bool,
    values: Option<u64>,
    history: ItemHistory,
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
        incidents.iter_mut().for_each(|incident| incident.groups.clear());
        *self = Self { incidents, emptied, ..Self::default() };
    }

    /// Returns whether there is nothing to remember about the source.
    pub(super) fn is_unused(&self) -> bool {
        self.incidents.is_empty()
            && self.emptied.incidents.is_empty()
            && self.emptied.sizes.is_empty()
    }

    /// Records a step, and opens, updates or ends incidents.
    pub(super) fn record(&mut self, step: &SourceTransition<'_>) {
        let mut routine = Vec::new();
        if step.diff.is_none() {
            self.emptied.census = Default::default();
        } else if step.config.skip_sources.iter().any(|it| it == step.source) {
            self.reset();
        } else {
            routine = self.record_items(step);
        }
        self.ages.was_complete = step.is_complete();
        self.terminating.clone_from(&step.terminating);
        let is_covering = |it: &&LossIncident| {
            it.end == step.to && !(it.is_overwrite || it.is_in_bytes || it.is_routine)
        };
        let deletion = self.incidents.iter().rfind(is_covering).and_then(|it| {
            Some(PartSize { backup: *it.backups.first()?, size: it.total, at_ms: it.at_ms })
        });
        self.emptied.record(step, deletion, &routine);
    }

    /// Returns the parts of each item whose removal is routine, with the item's first backup.
    fn record_items(&mut self, step: &SourceTransition<'_>) -> Vec<(SourcePart, u64)> {
        self.recent.retain(|_, history| step.is_recent(history.at_ms));
        self.lost.retain(|lost| match lost.is_routine {
            true => !lost.is_settled && step.at_ms.saturating_sub(lost.at_ms) <= ONSET_MILLIS,
            false => step.is_recent(lost.at_ms) || lost.awaited_by.is_some(),
        });
        self.sizes.retain(|size| step.is_recent(size.at_ms));
        self.rotations.retain(|_, (_, at_ms)| step.is_recent(*at_ms));
        let identity = step.kind.and_then(|kind| kind.identity).filter(|_| !step.is_reinstalled);
        let mut old = step.diff.iter().flat_map(|diff| &diff.old);
        // `source-dropped` and `source-other-cluster` cover these.
        if step.state().is_none()
            || old.any(|old| old.key.source == step.source && identity == Some(&old.key.path))
        {
            self.reset();
            return Vec::new();
        }
        let is_opaque = !step.is_complete() && step.items().next().is_none();
        if std::mem::replace(&mut self.is_opaque, is_opaque) || is_opaque {
            return Vec::new();
        }
        if step.rules.is_stream {
            self.record_size(step);
        }
        let changes = step.changes(&self.terminating);
        self.bursts.record(step, &changes);
        let routine = self.ages.record(step, &changes);
        // Objects that do not count, such as Pods and Jobs, come and go all the time.
        let removed = changes.iter().filter_map(|it| Some((it.removed?, it.old.is_none())));
        let removed = removed.filter(|(item, is_ignored)| match is_ignored {
            true => !step.place(item).kind.is_empty(),
            false => routine.contains(&step.name(item)),
        });
        let routine_parts = removed.flat_map(|(item, _)| {
            let since = self.history(step.name(item)).since;
            SourcePart::containing(step, item).map(move |part| (part, since))
        });
        let routine_parts = routine_parts.collect();
        let mut loss_candidates = self.record_changes(step, &changes);
        self.discard_succeeded(step, &changes);
        self.discard_moves(step, &mut loss_candidates);
        self.discard_rotated(step, &mut loss_candidates, VariablePathParts::Last);
        self.discard_rotated(step, &mut loss_candidates, VariablePathParts::All);
        self.check_restored();
        if !loss_candidates.is_empty() {
            self.record_losses(step, loss_candidates, &routine);
            self.detect(step);
        }
        self.add_trailing_edits(step);
        self.limit_size();
        routine_parts
    }

    pub(super) fn history(&self, name: u64) -> ItemHistory {
        self.recent.get(&name).copied().unwrap_or_default()
    }

    /// Returns the damage that content comparisons found, by index into the old items. Of the copies
    /// of a rotated value, only the first counts.
    fn sampled_damage(&mut self, step: &SourceTransition<'_>) -> HashMap<usize, Damage> {
        let mut damage = HashMap::new();
        for sample in step.samples {
            let old = step.diff.zip(sample.represents.first()).map(|(diff, at)| &diff.old[*at]);
            let Some(old) = old.filter(|old| old.key.source == step.source) else { continue };
            let first = (step.name(old), step.at_ms);
            let is_copy = sample.rotation.is_some_and(|id| {
                self.rotations.entry(step.hash([&id[..]])).or_insert(first).0 != first.0
            });
            damage.extend(
                sample.represents.iter().filter(|_| !is_copy).map(|at| (*at, sample.damage)),
            );
        }
        damage
    }

    /// Updates the item histories, forgets losses that were undone, and returns the step's possible losses.
    fn record_changes<'a>(
        &mut self,
        step: &SourceTransition<'a>,
        changes: &[ItemChange<'a>],
    ) -> Vec<LossCandidate<'a>> {
        let sampled = self.sampled_damage(step);
        let mut earlier: HashMap<(u64, u64), (u64, u64)> = HashMap::new();
        for lost in &self.lost {
            let ids = [lost.content].into_iter().chain(lost.values);
            earlier.extend(ids.map(|id| ((lost.name, id), (lost.since, lost.last_good))));
        }
        // Only the middle one of the items that a sample represents was read.
        let values: HashMap<usize, [u64; 2]> = (step.samples.iter())
            .filter_map(|it| {
                Some((
                    *it.represents.get(it.represents.len() / 2)?,
                    it.values?.map(|id| step.hash([&id[..]])),
                ))
            })
            .collect();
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
        // The restored items with their last good backup, and the created items with whether it is
        // enough that they exist.
        let (mut restored, mut created) = (HashMap::new(), HashMap::new());
        let mut loss_candidates = Vec::new();
        for change in changes {
            let Some(new) = change.new else {
                loss_candidates.extend(change.old.map(|item| {
                    let history = self.recent.remove(&step.name(item)).unwrap_or_default();
                    LossCandidate {
                        item,
                        damage: Damage::Deleted,
                        is_truncated: false,
                        values: None,
                        history,
                    }
                }));
                continue;
            };
            let (name, content, edit) = (step.name(new), step.content(new), edit_of(change));
            let (history, comparison) = (self.history(name), (step.rules.comparison)(new));
            let (mut since, mut changes) = (history.since, history.changes);
            let values = change.index.and_then(|index| values.get(&index)).copied();
            let same_values = || earlier.get(&(name, values?[1]));
            if let Some((earlier_since, last_good)) =
                earlier.get(&(name, content)).or_else(same_values)
            {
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
                let found = match comparison {
                    Some(Comparison::Value) => Some(Damage::Replaced),
                    _ => change.index.and_then(|index| sampled.get(&index).copied()),
                };
                // A new label or annotation is not a new value.
                let is_document = matches!(comparison, Some(Comparison::Document(_)));
                changes = changes.saturating_add(u8::from(found.is_some() || !is_document));
                let damage = found
                    .filter(|it| *it == Damage::Corrupted || history.changes < ROUTINE_CHANGES)
                    .or((is_truncated || is_identical).then_some(Damage::Replaced));
                if let Some(damage) = damage {
                    since = step.to;
                    let values = values.map(|[old, _]| old);
                    loss_candidates.push(LossCandidate {
                        item,
                        damage,
                        is_truncated,
                        values,
                        history,
                    });
                }
            } else {
                since = step.to;
                created.insert(name, matches!(comparison, Some(Comparison::Presence)));
            }
            let (modified, at_ms) = (step.to, step.at_ms);
            self.recent.insert(name, ItemHistory { since, modified, changes, at_ms, edit });
        }
        self.lost.retain(|lost| restored.get(&lost.name).is_none_or(|good| lost.last_good < *good));
        for lost in &mut self.lost {
            if let Some(is_back) = created.get(&lost.name) {
                (lost.damage, lost.series, lost.bytes) = (Damage::Replaced, None, 0);
                lost.awaited_by.take_if(|_| *is_back);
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

    /// Marks a mass loss as undone when the groups that reached a threshold are restored. A few
    /// routine losses elsewhere do not prevent that.
    fn check_restored(&mut self) {
        for incident in self
            .incidents
            .iter_mut()
            .filter(|it| !(it.is_undone || it.is_routine || it.groups.is_empty()))
        {
            let missing: Vec<_> = self.lost.iter_mut().filter(|it| incident.awaits(it)).collect();
            if !incident.is_overwrite
                && !incident.is_recreated
                && missing.iter().any(|it| it.damage == Damage::Replaced)
            {
                (incident.is_recreated, incident.is_current) = (true, false);
            }
            let is_part = |group: &GroupId| incident.groups.contains(group);
            if missing.len() <= ROUTINE_LOSSES
                && !missing.iter().any(|it| it.groups.iter().any(is_part))
            {
                missing.into_iter().for_each(|lost| lost.awaited_by = None);
                incident.undo();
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
        if !loss_candidates.iter().any(may_move) {
            return;
        }
        let mut copies: HashMap<u64, Vec<u64>> = HashMap::new();
        for item in step.items() {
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

    /// Adds the step's losses. `routine` has the names of the items whose deletion is routine.
    fn record_losses(
        &mut self,
        step: &SourceTransition<'_>,
        loss_candidates: Vec<LossCandidate<'_>>,
        routine: &HashSet<u64>,
    ) {
        let known: HashSet<(u64, u64)> = self.lost.iter().map(|it| (it.name, it.content)).collect();
        for LossCandidate { item, mut damage, is_truncated, values, history } in loss_candidates {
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
            let burst_start = self.bursts.backup_before(&place.area).filter(|_| !is_deleted);
            let has_lost_bytes = (is_truncated || damage != Damage::Replaced)
                && step.is_file(item)
                && !is_log(step, item);
            self.lost.push(LostItem {
                name,
                content,
                values,
                groups: step.groups(item),
                damage,
                since: history.since,
                last_good: step.from,
                at_ms: step.at_ms,
                is_settled: false,
                bytes: if has_lost_bytes { item.size } else { 0 },
                series: is_deleted.then(|| series_of(step, item)),
                awaited_by: None,
                incident: 0,
                place,
                modified: history.modified,
                is_routine: is_deleted && routine.contains(&name) || step.is_temporary(item),
                burst_start,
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
                waiting.for_each(|incident| incident.groups.clear());
            }
            !is_dropped
        });
    }
}

#[cfg(test)]
#[path = "ledger_tests.rs"]
mod tests;
