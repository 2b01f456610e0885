//! Records the items that one source lost within the detection window, and decides when they add up
//! to a mass loss. Items are identified by keyed hashes. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use bundle::Item;
use point::source::loss::{Comparison, Damage, GroupScope};
use serde::{Deserialize, Serialize};

use super::burst::Burst;
use super::emptied::{self, EmptiedParts, PartSize};
use super::incident::LossIncident;
use super::rotation::{self, VariablePathParts};
use super::threshold::{self, GroupId, LostItem, ONSET_MILLIS};
use super::transition::{ItemChange, SourceTransition, TerminatingPaths};
use crate::backup::findings_client::HELD_MAX;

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
struct ItemHistory {
    /// The backup in which it was created or last overwritten.
    since: u64,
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
    lost: Vec<LostItem>,
    sizes: Vec<EarlierSize>,
    /// Whether the last backup could not list the source's items, as with a Vault whose keys are missing.
    is_opaque: bool,
    /// The mass deletion and the mass overwrite.
    pub(super) incidents: Vec<LossIncident>,
    #[serde(default)]
    pub(super) emptied: EmptiedParts,
    /// For each recent rotation of a value, the first item that had it and the time.
    #[serde(default)]
    rotations: BTreeMap<u64, (u64, u64)>,
    #[serde(default)]
    burst: Burst,
    /// The terminating items of the last backup.
    #[serde(skip)]
    terminating: TerminatingPaths,
    /// Whether incidents cover the losses of the last step.
    #[serde(skip)]
    is_covered: bool,
}

/// An item that a step deleted or overwrote.
struct LossCandidate<'a> {
    item: &'a Item,
    damage: Damage,
    is_truncated: bool,
    history: ItemHistory,
}

fn series_of(step: &SourceTransition<'_>, item: &Item) -> u64 {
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
        for lost in &mut self.lost {
            lost.is_settled = true;
            lost.awaited_by
                .take_if(|kind| !self.incidents.iter().any(|it| it.is_overwrite == *kind));
        }
        self.sizes.clear();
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
        self.is_covered = false;
        if step.diff.is_none() {
            self.emptied.census = Default::default();
        } else if step.config.skip_sources.iter().any(|it| it == step.source) {
            self.reset();
        } else {
            self.record_items(step);
        }
        self.terminating.clone_from(&step.terminating);
        let mut covering = self.incidents.iter().filter(|_| self.is_covered);
        let deletion = covering.find(|it| !it.is_overwrite && !it.is_in_bytes).and_then(|it| {
            Some(PartSize { backup: *it.backups.last()?, size: it.total, at_ms: it.at_ms })
        });
        self.emptied.record(step, deletion);
    }

    fn record_items(&mut self, step: &SourceTransition<'_>) {
        self.recent.retain(|_, history| step.is_recent(history.at_ms));
        self.lost.retain(|lost| step.is_recent(lost.at_ms) || lost.awaited_by.is_some());
        self.sizes.retain(|size| step.is_recent(size.at_ms));
        self.rotations.retain(|_, (_, at_ms)| step.is_recent(*at_ms));
        let identity = step.kind.and_then(|kind| kind.identity).filter(|_| !step.is_reinstalled);
        let mut old = step.diff.iter().flat_map(|diff| &diff.old);
        // `source-dropped` and `source-other-cluster` cover these.
        if step.state().is_none()
            || old.any(|old| old.key.source == step.source && identity == Some(&old.key.path))
        {
            return self.reset();
        }
        let is_opaque = !step.is_complete() && step.items().next().is_none();
        if std::mem::replace(&mut self.is_opaque, is_opaque) || is_opaque {
            return;
        }
        if step.rules.is_stream {
            self.record_size(step);
        }
        let changes = step.changes(&self.terminating);
        self.burst.record(step, &changes);
        let mut loss_candidates = self.record_changes(step, &changes);
        self.discard_succeeded(step, &changes);
        self.discard_moves(step, &mut loss_candidates);
        self.discard_rotated(step, &mut loss_candidates, VariablePathParts::Last);
        self.discard_rotated(step, &mut loss_candidates, VariablePathParts::All);
        self.check_restored();
        let groups = self.record_losses(step, loss_candidates);
        self.check_thresholds(step, &groups);
        self.limit_size();
    }

    fn history(&self, name: u64) -> ItemHistory {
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
        let earlier: HashMap<(u64, u64), (u64, u64)> =
            self.lost.iter().map(|it| ((it.name, it.content), (it.since, it.last_good))).collect();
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
                    LossCandidate { item, damage: Damage::Deleted, is_truncated: false, history }
                }));
                continue;
            };
            let (name, content, edit) = (step.name(new), step.content(new), edit_of(change));
            let (history, comparison) = (self.history(name), (step.rules.comparison)(new));
            let mut since = history.since;
            if let Some((earlier_since, last_good)) = earlier.get(&(name, content)) {
                since = *earlier_since;
                restored.insert(name, *last_good);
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
                let damage = found
                    .filter(|it| *it == Damage::Corrupted || history.changes < ROUTINE_CHANGES)
                    .or((is_truncated || is_identical).then_some(Damage::Replaced));
                if let Some(damage) = damage {
                    since = step.to;
                    loss_candidates.push(LossCandidate { item, damage, is_truncated, history });
                }
            } else {
                since = step.to;
                created.insert(name, matches!(comparison, Some(Comparison::Presence)));
            }
            let changes = history.changes.saturating_add(u8::from(change.old.is_some()));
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
        for incident in
            self.incidents.iter_mut().filter(|it| !it.is_undone && !it.groups.is_empty())
        {
            let kind = Some(incident.is_overwrite);
            let missing: Vec<_> = self.lost.iter_mut().filter(|it| it.awaited_by == kind).collect();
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

    /// Adds the losses, and returns the groups of those that no open incident covers.
    fn record_losses(
        &mut self,
        step: &SourceTransition<'_>,
        loss_candidates: Vec<LossCandidate<'_>>,
    ) -> HashSet<GroupId> {
        let mut groups = HashSet::new();
        let known: HashSet<(u64, u64)> = self.lost.iter().map(|it| (it.name, it.content)).collect();
        for LossCandidate { item, mut damage, is_truncated, history } in loss_candidates {
            let (name, content) = (step.name(item), step.content(item));
            // A replay may start before the last recorded backup.
            if known.contains(&(name, content)) {
                continue;
            }
            if damage == Damage::Deleted && self.has_locked_copy(step, item) {
                damage = Damage::Corrupted;
            }
            let covering = self.incidents.iter_mut().find(|incident| {
                incident.is_overwrite == (damage != Damage::Deleted)
                    && !incident.is_in_bytes
                    && !incident.is_undone
                    && step.is_recent(incident.at_ms)
                    && incident.backups.last().is_some_and(|held| history.modified <= *held)
            });
            let has_lost_bytes = (is_truncated || damage != Damage::Replaced)
                && step.is_file(item)
                && !is_log(step, item);
            let lost = LostItem {
                name,
                content,
                groups: step.groups(item),
                damage,
                since: history.since,
                last_good: step.from,
                at_ms: step.at_ms,
                is_settled: covering.is_some(),
                bytes: if has_lost_bytes { item.size } else { 0 },
                series: (damage == Damage::Deleted).then(|| series_of(step, item)),
                awaited_by: covering.as_ref().map(|incident| incident.is_overwrite),
                burst_start: self.burst.backup_before(damage).map(|it| it.max(history.modified)),
            };
            match covering {
                Some(incident) => {
                    incident.count(damage);
                    self.is_covered = true;
                }
                None => groups.extend(&lost.groups),
            }
            self.lost.push(lost);
        }
        self.is_covered &= groups.is_empty();
        groups
    }

    /// Drops the deletions that only trim a series: each has a recent successor, and most of the
    /// series remains.
    fn discard_trimmed(&self, step: &SourceTransition<'_>, pending: &mut Vec<&LostItem>) {
        // By series, the first backup of each deleted member and of each remaining one.
        let mut all: HashMap<u64, (Vec<u64>, Vec<u64>)> = HashMap::new();
        for (series, since) in pending.iter().filter_map(|it| Some((it.series?, it.since))) {
            all.entry(series).or_default().0.push(since);
        }
        for item in step.items() {
            let since = || self.history(step.name(item)).since;
            all.entry(series_of(step, item)).and_modify(|(_, kept)| kept.push(since()));
        }
        all.retain(|_, (deleted, kept)| {
            let newest = deleted.iter().max();
            let successors = kept.iter().filter(|since| Some(*since) > newest).count();
            successors >= deleted.len() && kept.len() > deleted.len()
        });
        pending.retain(|lost| lost.series.is_none_or(|series| !all.contains_key(&series)));
    }

    fn check_thresholds(&mut self, step: &SourceTransition<'_>, groups: &HashSet<GroupId>) {
        let mut pending: Vec<&LostItem> =
            self.lost.iter().filter(|lost| !lost.is_settled).collect();
        if groups.is_empty() || !threshold::is_reachable(&pending, step.config) {
            return;
        }
        self.discard_trimmed(step, &mut pending);
        let mut members: HashMap<GroupId, (Vec<_>, Vec<&LostItem>)> =
            groups.iter().map(|group| (*group, Default::default())).collect();
        for item in step.items() {
            let size = if rotation::is_log(&item.key.path) { 0 } else { item.size };
            let since = self.history(step.name(item)).since;
            for group in step.groups(item) {
                members.entry(group).and_modify(|(intact, _)| intact.push((since, size)));
            }
        }
        for lost in &pending {
            for group in &lost.groups {
                members.entry(*group).and_modify(|(_, all)| all.push(lost));
            }
        }
        let mut incident = LossIncident { at_ms: step.at_ms, ..LossIncident::default() };
        let mut backups = BTreeSet::new();
        for (group, (intact, lost)) in &members {
            let held = threshold::backups_to_hold(group.0, intact, lost, step.config);
            incident.groups.extend(held.first().map(|_| *group));
            backups.extend(held);
        }
        let (Some(&first), Some(&last)) = (backups.first(), backups.last()) else { return };
        let intact = members.get(&(GroupScope::Source, 0)).into_iter().flat_map(|it| &it.0);
        let intact = intact.filter(|(since, _)| *since <= last).count() as u64;
        // An item that had just begun to terminate may own the lost ones, and a restore would then
        // skip them.
        let owners: HashSet<u64> = self.terminating.iter().map(|it| step.hash([&it[..]])).collect();
        let owners = pending.iter().filter(|it| {
            owners.contains(&it.name) && step.at_ms.saturating_sub(it.at_ms) <= ONSET_MILLIS
        });
        incident.backups = [owners.map(|it| it.last_good).fold(first, u64::min), last].into();
        let is_part = |it: &&mut LostItem| !it.is_settled && (it.is_in(first) || it.is_in(last));
        let lost: Vec<&mut LostItem> = self.lost.iter_mut().filter(is_part).collect();
        // The command that caused the loss may have changed other objects first.
        let burst_starts = lost.iter().filter_map(|it| it.burst_start);
        incident.backups.extend(burst_starts.filter(|start| *start <= first).max());
        lost.iter().for_each(|lost| incident.count(lost.damage));
        incident.total += intact;
        incident.is_overwrite = incident.overwritten > incident.deleted;
        for lost in lost {
            (lost.is_settled, lost.awaited_by) = (true, Some(incident.is_overwrite));
        }
        self.is_covered = true;
        self.open(incident);
    }

    /// Detects a stream that shrinks, such as a database dump whose rows are deleted.
    fn record_size(&mut self, step: &SourceTransition<'_>) {
        let mut old = step.diff.iter().flat_map(|diff| &diff.old);
        let Some(old) = old.find(|old| old.key.source == step.source) else { return };
        let bytes: u64 = step.items().map(|item| item.size).sum();
        let shrunk = self.incidents.iter_mut().filter(|it| it.is_in_bytes && !it.is_undone);
        shrunk.filter(|it| emptied::is_full(bytes, it.total)).for_each(LossIncident::undo);
        let latest = EarlierSize { backup: step.from, bytes: old.size, at_ms: step.at_ms };
        self.sizes.retain(|size| size.bytes > old.size);
        self.sizes.push(latest);
        self.sizes.retain(|size| size.bytes > bytes);
        let is_loss = |size: &EarlierSize| {
            let lost = size.bytes.saturating_sub(bytes);
            lost >= BYTES_MIN && threshold::reaches_high_threshold(lost, size.bytes, step.config)
        };
        let Some(largest) = self.sizes.first().copied().filter(is_loss) else { return };
        let is_open = self.incidents.iter().any(|it| it.backups.contains(&largest.backup));
        let sudden = Some(latest).filter(|size| is_loss(size) && !is_open);
        self.open(LossIncident {
            backups: sudden.iter().chain([&largest]).map(|size| size.backup).collect(),
            deleted: largest.bytes - bytes,
            total: largest.bytes,
            is_in_bytes: true,
            at_ms: step.at_ms,
            ..LossIncident::default()
        });
    }

    /// Adds an incident. A source has one finding of each kind, so it takes over the backups of an open one.
    fn open(&mut self, mut incident: LossIncident) {
        let is_overwrite = incident.is_overwrite;
        for open in self.incidents.extract_if(.., |open| open.is_overwrite == is_overwrite) {
            incident.backups.extend(open.backups);
            match (open.is_undone, open.groups.is_empty()) {
                (true, _) => {}
                (false, true) => incident.groups.clear(),
                (false, false) => incident.groups.extend(open.groups),
            }
        }
        while incident.backups.len() > HELD_MAX {
            incident.backups.pop_last();
        }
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
                self.incidents.iter_mut().for_each(|incident| incident.groups.clear());
            }
            !is_dropped
        });
    }
}

#[cfg(test)]
#[path = "ledger_tests.rs"]
mod tests;
