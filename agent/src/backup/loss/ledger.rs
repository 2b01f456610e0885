//! Records the items that one source lost within the detection window, and decides when they add up
//! to a mass loss. Items are identified by keyed hashes, so the ledger holds no names or content.
//! Performs no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use bundle::{Item, Manifest, Piece, ProofState};
use point::source::loss::{Comparison, Damage, GroupScope, LossRules};
use serde::{Deserialize, Serialize};

use super::diff::ItemDiff;
use super::rotation::{self, VariablePathParts};
use super::threshold::{self, GroupId, LostItem};
use crate::backup::emptied::census::{find, of_source};
use crate::backup::findings_client::HELD_MAX;
use crate::config::LossDetectionConfig;

/// A value that changed this often is expected to change again.
const ROUTINE_CHANGES: u8 = 3;
/// Limit on the recently changed items that are remembered, and on the lost items that need no further decision.
const REMEMBERED_MAX: usize = 20_000;
/// A stream must shrink by at least this much.
const BYTES_MIN: u64 = 64;

/// One source's change from one backup to a later one.
pub(super) struct SourceTransition<'a> {
    pub(super) source: &'a str,
    pub(super) rules: &'a LossRules,
    /// The path of the item that identifies the cluster behind the source.
    pub(super) identity: Option<&'a [u8]>,
    pub(super) config: &'a LossDetectionConfig,
    pub(super) hash_key: [u8; 32],
    /// Sequence number of the earlier backup.
    pub(super) from: u64,
    /// Sequence number of the later backup.
    pub(super) to: u64,
    /// Commit time of the later backup, by the coordinators' clock.
    pub(super) at_ms: u64,
    pub(super) diff: &'a ItemDiff,
    /// Results of content comparisons, by index into [`ItemDiff::old`].
    pub(super) damage: &'a HashMap<usize, Damage>,
    pub(super) current: &'a Manifest,
}

impl<'a> SourceTransition<'a> {
    fn hash<'b>(&self, parts: impl IntoIterator<Item = &'b [u8]>) -> u64 {
        let mut hasher = blake3::Hasher::new_keyed(&self.hash_key);
        parts.into_iter().for_each(|part| _ = hasher.update(part));
        let digest = hasher.finalize();
        u64::from_le_bytes(std::array::from_fn(|index| digest.as_bytes()[index]))
    }

    fn name(&self, item: &Item) -> u64 {
        self.hash([&item.key.path[..]])
    }

    fn content(&self, item: &Item) -> u64 {
        let blobs = item.content.iter().filter_map(|piece| match piece {
            Piece::Blob { id, .. } => Some(&id.as_bytes()[..]),
            Piece::Hole { .. } => None,
        });
        // A record has no content: its attributes identify its value.
        let attributes = item.xattrs.iter().filter(|_| item.content.is_empty());
        self.hash(blobs.chain(attributes.map(|it| &it.value[..])).chain([&item.link_target[..]]))
    }

    fn groups(&self, item: &Item) -> Vec<GroupId> {
        let groups = (self.rules.groups)(&item.key.path).into_iter();
        let groups = groups.map(|(name, scope)| (scope, self.hash([&name[..]])));
        groups.chain([(GroupScope::Source, 0)]).collect()
    }

    fn counts(&self, item: &Item) -> bool {
        (self.rules.comparison)(item).is_some()
    }

    /// Returns the source's items in the later backup.
    fn items(&self) -> impl Iterator<Item = &'a Item> {
        of_source(self.current, self.source).iter().filter(|item| self.counts(item))
    }

    fn is_recent(&self, at_ms: u64) -> bool {
        self.at_ms.saturating_sub(at_ms) <= self.config.window_millis()
    }
}

/// The history of an item that was created or changed within the window. Older items have the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ItemHistory {
    /// The backup in which it was created or last overwritten.
    since: u64,
    /// The backup in which it last changed.
    modified: u64,
    changes: u8,
    at_ms: u64,
}

/// The size of a stream in the last backup before it shrank.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct EarlierSize {
    backup: u64,
    bytes: u64,
    at_ms: u64,
}

/// A mass loss, from its detection until a user clears its finding.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LossIncident {
    pub(super) is_overwrite: bool,
    /// The backups to hold.
    pub(super) backups: BTreeSet<u64>,
    pub(super) deleted: u64,
    pub(super) overwritten: u64,
    /// The size of the source before the loss.
    pub(super) total: u64,
    /// Whether the counts are bytes instead of items.
    pub(super) is_in_bytes: bool,
    /// Whether the backup that was to be held had already been pruned.
    pub(super) is_pruned: bool,
    pub(super) at_ms: u64,
    /// Whether the finding was raised at all, and whether it has the current counts.
    pub(super) is_raised: bool,
    pub(super) is_current: bool,
    /// Expiry of the timed holds, which older coordinators need.
    pub(super) held_until_ms: u64,
}

impl LossIncident {
    fn count(&mut self, damage: Damage) {
        match damage {
            Damage::Deleted => self.deleted += 1,
            Damage::Corrupted | Damage::Replaced => self.overwritten += 1,
        }
        self.total = self.total.max(self.deleted + self.overwritten);
        self.is_current = false;
    }
}

/// The recent changes and losses of one source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SourceLedger {
    recent: BTreeMap<u64, ItemHistory>,
    lost: Vec<LostItem>,
    sizes: Vec<EarlierSize>,
    /// Whether the last backup could not list the source's items, as with a Vault whose keys are missing.
    is_opaque: bool,
    pub(super) incidents: Vec<LossIncident>,
    /// Whether incidents cover the losses of the last step.
    #[serde(skip)]
    is_covered: bool,
}

/// An item that a step deleted or overwrote.
struct LossCandidate<'a> {
    item: &'a Item,
    damage: Damage,
    history: ItemHistory,
}

impl SourceLedger {
    /// Makes the current content the baseline: earlier losses no longer count.
    pub(super) fn accept(&mut self) {
        self.lost.iter_mut().for_each(|lost| lost.is_settled = true);
        self.sizes.clear();
    }

    /// Forgets everything but the incidents, when the next backup cannot be compared with the earlier ones.
    pub(super) fn reset(&mut self) {
        *self = Self { incidents: std::mem::take(&mut self.incidents), ..Self::default() };
    }

    /// Returns the backup and item count from before a mass deletion, if the last step was part of
    /// one.
    pub(super) fn before_deletion(&self) -> Option<(u64, u64)> {
        let mut incidents = self.incidents.iter().filter(|_| self.is_covered);
        let deletion = incidents.find(|it| !it.is_overwrite && !it.is_in_bytes)?;
        Some((*deletion.backups.last()?, deletion.total))
    }

    /// Records a step, and opens or updates an incident if the losses reach a threshold.
    pub(super) fn record(&mut self, step: &SourceTransition<'_>) {
        self.is_covered = false;
        self.recent.retain(|_, history| step.is_recent(history.at_ms));
        self.lost.retain(|lost| step.is_recent(lost.at_ms));
        self.sizes.retain(|size| step.is_recent(size.at_ms));
        let proof = step.current.proofs.iter().find(|proof| proof.source == step.source);
        let mut old = step.diff.old.iter().filter(|old| old.key.source == step.source);
        // `source-dropped` and `source-other-cluster` cover these.
        if proof.is_none() || old.any(|old| step.identity == Some(&old.key.path)) {
            return self.reset();
        }
        let is_complete = proof.is_some_and(|proof| proof.state == ProofState::Proved);
        let is_opaque = !is_complete && step.items().next().is_none();
        if std::mem::replace(&mut self.is_opaque, is_opaque) || is_opaque {
            return;
        }
        if step.rules.is_stream {
            self.record_size(step);
        }
        let mut loss_candidates = self.record_changes(step);
        self.discard_moves(step, &mut loss_candidates);
        self.discard_rotated(step, &mut loss_candidates, VariablePathParts::Last);
        self.discard_rotated(step, &mut loss_candidates, VariablePathParts::All);
        let groups = self.record_losses(step, loss_candidates);
        self.check_thresholds(step, &groups);
        self.limit_size();
    }

    fn history(&self, name: u64) -> ItemHistory {
        self.recent.get(&name).copied().unwrap_or_default()
    }

    /// Updates the item histories, forgets losses that were undone, and returns the step's possible losses.
    fn record_changes<'a>(&mut self, step: &SourceTransition<'a>) -> Vec<LossCandidate<'a>> {
        let now = |path: &[u8]| find(step.current, step.source, path).filter(|it| step.counts(it));
        let earlier: HashMap<(u64, u64), (u64, u64)> =
            self.lost.iter().map(|it| ((it.name, it.content), (it.since, it.last_good))).collect();
        let added = step.diff.added.iter().filter(|key| key.source == step.source);
        let mut written: Vec<_> =
            added.filter_map(|key| Some((now(&key.path)?, None::<(&Item, _)>))).collect();
        let mut loss_candidates = Vec::new();
        for (index, old) in step.diff.old.iter().enumerate() {
            if old.key.source != step.source {
                continue;
            }
            match ((step.rules.comparison)(old), now(&old.key.path)) {
                (None, new) => written.extend(new.map(|new| (new, None))),
                (Some(_), None) => {
                    let history = self.recent.remove(&step.name(old)).unwrap_or_default();
                    loss_candidates.push(LossCandidate {
                        item: old,
                        damage: Damage::Deleted,
                        history,
                    });
                }
                (Some(Comparison::Value), Some(new)) => {
                    written.push((new, Some((old, Some(Damage::Replaced)))));
                }
                (Some(_), Some(new)) => {
                    written.push((new, Some((old, step.damage.get(&index).copied()))));
                }
            }
        }
        // The restored items with their last good backup, and the created items.
        let (mut restored, mut created) = (HashMap::new(), HashSet::new());
        for (new, old) in written {
            let (name, content) = (step.name(new), step.content(new));
            let history = self.history(name);
            let mut since = history.since;
            match (earlier.get(&(name, content)), old) {
                (Some((earlier_since, last_good)), _) => {
                    since = *earlier_since;
                    restored.insert(name, *last_good);
                }
                (None, None) => {
                    since = step.to;
                    created.insert(name);
                }
                (None, Some((item, Some(damage))))
                    if damage == Damage::Corrupted || history.changes < ROUTINE_CHANGES =>
                {
                    since = step.to;
                    loss_candidates.push(LossCandidate { item, damage, history });
                }
                (None, Some(_)) => {}
            }
            let changes = history.changes.saturating_add(u8::from(old.is_some()));
            self.recent
                .insert(name, ItemHistory { since, modified: step.to, changes, at_ms: step.at_ms });
        }
        self.lost.retain(|lost| restored.get(&lost.name).is_none_or(|good| lost.last_good < *good));
        for lost in self.lost.iter_mut().filter(|lost| created.contains(&lost.name)) {
            lost.damage = Damage::Replaced;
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
        for casualty in loss_candidates.iter().filter(|it| it.damage == Damage::Deleted) {
            all.entry(name(casualty.item)).or_default().deleted += 1;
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
        let (items, prefix) =
            (of_source(step.current, step.source), [&item.key.path, &b"."[..]].concat());
        let next = items[items.partition_point(|it| it.key.path < prefix)..].iter();
        let mut siblings = next.take_while(|it| it.key.path.starts_with(&prefix));
        matches!((step.rules.comparison)(item), Some(Comparison::Head))
            && siblings.any(|it| self.history(step.name(it)).since == step.to)
    }

    /// Adds the losses, and returns the groups of those that no open incident covers.
    fn record_losses(
        &mut self,
        step: &SourceTransition<'_>,
        loss_candidates: Vec<LossCandidate<'_>>,
    ) -> HashSet<GroupId> {
        let mut groups = HashSet::new();
        let known: HashSet<(u64, u64)> = self.lost.iter().map(|it| (it.name, it.content)).collect();
        for LossCandidate { item, mut damage, history } in loss_candidates {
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
                    && step.is_recent(incident.at_ms)
                    && incident.backups.last().is_some_and(|held| history.modified <= *held)
            });
            let lost = LostItem {
                name,
                content,
                groups: step.groups(item),
                damage,
                since: history.since,
                last_good: step.from,
                at_ms: step.at_ms,
                is_settled: covering.is_some(),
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

    fn check_thresholds(&mut self, step: &SourceTransition<'_>, groups: &HashSet<GroupId>) {
        let pending: Vec<&LostItem> = self.lost.iter().filter(|lost| !lost.is_settled).collect();
        if groups.is_empty() || !threshold::is_reachable(&pending, step.config) {
            return;
        }
        let mut members: HashMap<GroupId, (Vec<u64>, Vec<&LostItem>)> =
            groups.iter().map(|group| (*group, Default::default())).collect();
        for item in step.items() {
            let since = self.history(step.name(item)).since;
            for group in step.groups(item) {
                members.entry(group).and_modify(|(intact, _)| intact.push(since));
            }
        }
        for lost in &pending {
            for group in &lost.groups {
                members.entry(*group).and_modify(|(_, all)| all.push(lost));
            }
        }
        let backups = members.iter().flat_map(|((scope, _), (intact, lost))| {
            threshold::backups_to_hold(*scope, intact, lost, step.config)
        });
        let backups: BTreeSet<u64> = backups.collect();
        let (Some(&first), Some(&last)) = (backups.first(), backups.last()) else { return };
        let intact = members.get(&(GroupScope::Source, 0)).into_iter().flat_map(|it| &it.0);
        let intact = intact.filter(|since| **since <= last).count() as u64;
        let mut incident = LossIncident {
            backups: [first, last].into(),
            at_ms: step.at_ms,
            ..LossIncident::default()
        };
        for lost in self.lost.iter_mut().filter(|lost| !lost.is_settled) {
            if lost.is_in(first) || lost.is_in(last) {
                lost.is_settled = true;
                incident.count(lost.damage);
            }
        }
        incident.total += intact;
        incident.is_overwrite = incident.overwritten > incident.deleted;
        self.is_covered = true;
        self.open(incident);
    }

    /// Detects a stream that shrinks, such as a database dump whose rows are deleted.
    fn record_size(&mut self, step: &SourceTransition<'_>) {
        let Some(old) = step.diff.old.iter().find(|old| old.key.source == step.source) else {
            return;
        };
        let bytes: u64 = step.items().map(|item| item.size).sum();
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
            !is_dropped
        });
    }
}

#[cfg(test)]
#[path = "ledger_tests.rs"]
mod tests;
