//! Sorts a source's lost items into incidents. One command is one incident, however many backups it
//! spans, and an open incident does not absorb the next accident. Performs no I/O.

use std::collections::{BTreeSet, HashMap, HashSet};

use backup::source::loss::{Damage, GroupScope};
use backup::source::loss_scope::NAMESPACE_KIND;
use bundle::Item;

use super::evidence::LossRule;
use super::incident::LossIncident;
use super::ledger::{SourceLedger, series_of};
use super::rotation;
use super::threshold::{self, GroupId, LostItem, ONSET_MILLIS};
use super::transition::{BackupTransition, IntactItems, SourceTransition};
use crate::backup::findings_client::HELD_MAX;

/// A longer pause between two losses means that they are not from the same command.
pub(super) const GAP_MILLIS: u64 = 30_000;

/// The groups that reached a threshold, and the backups from before their losses.
struct MassLoss {
    groups: Vec<GroupId>,
    first: u64,
    last: u64,
    /// The number of the source's items that remain of the backup `last`.
    intact: u64,
}

impl LostItem {
    const fn is_overwritten(&self) -> bool {
        !matches!(self.damage, Damage::Deleted)
    }

    const fn is_object(&self) -> bool {
        !self.place.kind.is_empty()
    }

    /// Returns whether the step lost it, and no incident has it yet.
    pub(super) const fn is_new(&self, step: &BackupTransition<'_>) -> bool {
        !self.is_settled && self.awaited_by.is_none() && self.last_good == step.from
    }
}

impl LossIncident {
    /// Returns whether the incident can still grow, and is of a type that can have the item.
    fn can_take(&self, lost: &LostItem) -> bool {
        let is_held = self.backups.last().is_some_and(|held| lost.modified <= *held);
        // A namespace that is deleted again has been recreated in between.
        let kinds = self.scope.areas.get(&lost.place.area);
        let is_repeated = lost.rule == Some(LossRule::Container)
            && kinds.is_some_and(|it| it.contains(NAMESPACE_KIND));
        !self.is_undone
            && !is_repeated
            && (self.rule == Some(LossRule::Mount)) == (lost.rule == Some(LossRule::Mount))
            && !self.is_in_bytes
            && (!self.is_routine || self.is_unconfirmed || lost.is_routine && !self.is_dismissed())
            && if self.has_evidence() { self.is_alike_damage(lost) } else { is_held }
    }

    pub(super) fn take(&mut self, lost: &mut LostItem, end: u64) {
        self.count(lost.damage);
        self.scope.add(&lost.place);
        self.scope.has_overwrites |= lost.is_overwritten() && !lost.is_rewritten;
        self.end = end;
        self.since_ms = self.since_ms.min(lost.earliest_ms);
        self.until_ms = self.until_ms.max(lost.at_ms);
        // Other losses must not keep the window open in a busy namespace.
        if lost.rule.is_some() || !self.has_evidence() && lost.is_routine == self.is_routine {
            self.last_ms = self.last_ms.max(lost.at_ms);
        }
        let is_held = self.backups.iter().any(|it| (lost.modified..=lost.last_good).contains(it));
        if self.has_evidence() && !is_held && self.backups.len() < HELD_MAX {
            self.backups.insert(lost.last_good);
        }
        // Stronger evidence can still take the items of an unconfirmed incident.
        (lost.is_settled, lost.incident) = (!self.is_unconfirmed, self.key());
        lost.awaited_by = (!self.is_routine || self.is_unconfirmed).then_some(self.is_overwrite);
    }
}

impl SourceLedger {
    /// Adds the step's lost items to open incidents, or opens new ones.
    pub(super) fn detect(&mut self, step: &SourceTransition<'_>) {
        let is_active = |it: &LossIncident| it.is_active(step.at_ms);
        let has_area = |it: &LossIncident, lost: &LostItem| {
            it.scope.has_only_blanks || it.scope.areas.contains_key(&lost.place.area)
        };
        let is_near = |it: &LossIncident, lost: &LostItem| match lost.place.area.is_empty() {
            true if lost.is_object() => !lost.is_routine,
            _ => has_area(it, lost),
        };
        let has_group = |it: &LossIncident, lost: &LostItem| {
            !lost.is_routine
                && it.is_overwrite == lost.is_overwritten()
                && lost.groups.iter().any(|group| it.groups.contains(group))
        };
        self.extend(step, |it, lost| {
            let is_alike = !it.is_unconfirmed && it.is_overwrite == lost.is_overwritten();
            is_active(it) && is_alike && has_area(it, lost) && is_near(it, lost)
        });
        self.open_for_evidence(step, |lost, rule| !lost.is_routine && !rule.waits());
        let start_ms = self.start_of_command(step);
        let is_sudden = |lost: &LostItem| lost.at_ms >= start_ms;
        self.extend(step, |it, lost| {
            is_active(it) && it.rule == Some(LossRule::Kind) && has_group(it, lost)
        });
        self.open_if_mass_loss(step, start_ms, false, |it| is_sudden(it) && !it.is_routine);
        self.extend(step, |it, lost| {
            let is_same_trend = it.is_slow && step.is_recent(it.at_ms) && has_group(it, lost);
            is_active(it) && is_near(it, lost) || is_same_trend && lost.rule.is_none()
        });
        self.open_for_evidence(step, |_, rule| rule.waits());
        // Passwords that change one by one over days are being rotated.
        let is_rotated = |lost: &LostItem| {
            lost.is_object()
                && lost.damage == Damage::Replaced
                && step.at_ms.saturating_sub(lost.at_ms) > ONSET_MILLIS
        };
        self.open_if_mass_loss(step, start_ms, false, |it| {
            !it.is_routine && !is_rotated(it) && it.awaited_by.is_none()
        });
        match step.rules.objects {
            Some(_) => self.open_for_evidence(step, |lost, _| lost.is_routine),
            None => {
                self.open_if_mass_loss(step, start_ms, true, |it| it.is_routine || is_sudden(it))
            }
        }
    }

    /// Returns the time of the first loss in the series that, without a pause, ends with this step.
    fn start_of_command(&self, step: &SourceTransition<'_>) -> u64 {
        let times: BTreeSet<u64> = self.pending().map(|lost| lost.at_ms).collect();
        let mut start_ms = step.at_ms;
        for at_ms in times.into_iter().rev() {
            if start_ms.saturating_sub(at_ms) > GAP_MILLIS {
                break;
            }
            start_ms = start_ms.min(at_ms);
        }
        start_ms
    }

    fn pending(&self) -> impl Iterator<Item = &LostItem> {
        self.lost.iter().filter(|lost| !lost.is_settled)
    }

    /// Adds each of the step's lost items to the newest incident that it `continues`.
    fn extend(
        &mut self,
        step: &SourceTransition<'_>,
        continues: impl Fn(&LossIncident, &LostItem) -> bool,
    ) {
        for lost in self.lost.iter_mut().filter(|it| it.is_new(step)) {
            let mut open = self.incidents.iter_mut().rev();
            if let Some(incident) = open.find(|it| it.can_take(lost) && continues(it, lost)) {
                incident.take(lost, step.to);
            }
        }
    }

    /// Opens an incident if the pending items that `counts` accepts reach a threshold.
    fn open_if_mass_loss(
        &mut self,
        step: &SourceTransition<'_>,
        start_ms: u64,
        is_routine: bool,
        counts: impl Fn(&LostItem) -> bool,
    ) {
        let pending: Vec<&LostItem> = self.pending().filter(|it| counts(it)).collect();
        let Some(MassLoss { groups, first, last, intact }) =
            self.find_mass_loss(step, pending, is_routine)
        else {
            return;
        };
        let is_held = |it: &LostItem| it.is_in(first) || it.is_in(last);
        let is_core = |it: &LostItem| {
            counts(it) && is_held(it) && it.groups.iter().any(|group| groups.contains(group))
        };
        let core: Vec<&LostItem> = self.pending().filter(|it| is_core(it)).collect();
        let is_overwrite = 2 * core.iter().filter(|it| it.is_overwritten()).count() > core.len();
        let areas: HashSet<String> = core.iter().map(|it| it.place.area.clone()).collect();

        let is_member = |it: &LostItem| {
            let is_alike = it.is_overwritten() == is_overwrite && it.is_routine == is_routine;
            let is_of_command = match it.at_ms >= start_ms {
                true if areas.contains(&it.place.area) => is_held(it) || is_alike,
                true => {
                    is_alike
                        && (it.last_good == step.from || it.is_object() && it.place.area.is_empty())
                }
                false => false,
            };

            !it.is_settled && (it.is_routine || !is_routine) && (is_core(it) || is_of_command)
        };
        let members: Vec<&mut LostItem> = self.lost.iter_mut().filter(|it| is_member(it)).collect();
        let Some(earliest) = members.iter().map(|it| it.last_good).min() else { return };
        let first = if is_routine { earliest } else { first.min(earliest) };

        let modified = members.iter().map(|it| it.modified).max().unwrap_or(0);
        let is_of_source = groups.iter().any(|group| group.0 == GroupScope::Source);
        let rule = if is_of_source { LossRule::Share } else { LossRule::Kind };
        let mut incident = LossIncident {
            is_overwrite,
            is_routine,
            is_slow: members.iter().any(|it| step.at_ms.saturating_sub(it.at_ms) > ONSET_MILLIS),
            backups: [first, if modified <= first { first } else { last }].into(),
            groups: groups.clone(),
            rule: step.rules.objects.map(|_| rule),
            serial: self.incidents.iter().map(|it| it.key() + 1).max().unwrap_or(0),
            ..LossIncident::opened(step)
        };
        members.into_iter().for_each(|lost| incident.take(lost, step.to));
        incident.total += intact;
        incident.scope.has_edits = is_overwrite && !incident.is_slow;
        self.incidents.push(incident);
    }

    fn find_mass_loss(
        &self,
        step: &SourceTransition<'_>,
        mut pending: Vec<&LostItem>,
        is_routine: bool,
    ) -> Option<MassLoss> {
        let new =
            pending.iter().filter(|it| it.last_good == step.from && it.is_routine == is_routine);
        let mut members: HashMap<GroupId, (Vec<_>, Vec<&LostItem>)> =
            new.flat_map(|it| &it.groups).map(|group| (*group, Default::default())).collect();
        if members.is_empty()
            || !threshold::is_reachable(&pending, step.config)
            || self.is_diluted(step, &pending)
        {
            return None;
        }
        self.discard_trimmed(step, &mut pending);
        for (groups, items) in step.intact.get_or_init(|| self.intact_items(step)) {
            for group in groups {
                members.entry(*group).and_modify(|(intact, _)| intact.extend_from_slice(items));
            }
        }
        for lost in &pending {
            for group in &lost.groups {
                members.entry(*group).and_modify(|(_, all)| all.push(lost));
            }
        }
        let is_sudden =
            pending.iter().all(|it| step.at_ms.saturating_sub(it.at_ms) <= ONSET_MILLIS);
        let open = self.incidents.iter().filter(|it| !it.is_undone && !it.is_routine);
        let open: Vec<_> = open.filter(|it| is_sudden && step.is_recent(it.at_ms)).collect();
        let (mut groups, mut backups) = (Vec::new(), BTreeSet::new());
        for (group, (intact, lost)) in &mut members {
            if group.0 == GroupScope::Kind {
                lost.retain(|it| {
                    !it.is_overwritten() && step.at_ms.saturating_sub(it.at_ms) <= ONSET_MILLIS
                });
                if lost.iter().all(|it| it.place.area == lost[0].place.area) {
                    continue;
                }
            }
            let has_open_loss = open.iter().any(|it| it.groups.contains(group));
            let held =
                threshold::backups_to_hold(group.0, has_open_loss, intact, lost, step.config);
            groups.extend(held.first().map(|_| *group));
            backups.extend(held);
        }
        let (first, last) = (*backups.first()?, *backups.last()?);
        let intact = members.get(&(GroupScope::Source, 0)).into_iter().flat_map(|it| &it.0);
        let intact = intact.filter(|(since, _)| *since <= last).count() as u64;
        Some(MassLoss { groups, first, last, intact })
    }

    /// Returns whether a source has so many unchanged objects that these losses reach no threshold. Unlike
    /// the full check, this visits only as many objects as it needs.
    fn is_diluted(&self, step: &SourceTransition<'_>, pending: &[&LostItem]) -> bool {
        // Only these count against a kind, which may be small.
        let is_sudden = |it: &&&LostItem| {
            !it.is_overwritten() && step.at_ms.saturating_sub(it.at_ms) <= ONSET_MILLIS
        };
        let enough = threshold::diluting_count(pending.len() as u64, step.config) as usize;
        step.rules.objects.is_some()
            && self
                .incidents
                .iter()
                .all(|it| it.is_undone || it.is_routine || !step.is_recent(it.at_ms))
            && (pending.iter().filter(is_sudden).count() as u64) < step.config.min_items
            && step.items().nth(enough + self.recent_count()).is_some()
    }

    fn intact_items(&self, step: &SourceTransition<'_>) -> Vec<IntactItems> {
        let describe = |item: &&Item| {
            let size = if rotation::is_log(&item.key.path) { 0 } else { item.size };
            step.counts(item).then(|| (self.history(step.name(item)).since, size))
        };
        let mut all = Vec::new();
        for (groups, run) in step.runs() {
            // Only the settled objects of a kind count.
            let (young, settled): (Vec<&Item>, Vec<&Item>) = run
                .iter()
                .partition(|it| step.rules.objects.is_some() && self.ages.is_young(step, it));
            all.push((vec![(GroupScope::Source, 0)], young.iter().filter_map(describe).collect()));
            all.push((groups, settled.iter().filter_map(describe).collect()));
        }
        all
    }

    /// Drops the deletions that only trim a series: each has a recent successor, and most of the
    /// series remains.
    fn discard_trimmed(&self, step: &SourceTransition<'_>, pending: &mut Vec<&LostItem>) {
        // By series, the first backup of each deleted member and of each remaining one.
        let mut all: HashMap<u64, (Vec<u64>, Vec<u64>)> = HashMap::new();
        for (series, since) in pending.iter().filter_map(|it| Some((it.series?, it.since))) {
            all.entry(series).or_default().0.push(since);
        }
        if all.is_empty() {
            return;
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
}
