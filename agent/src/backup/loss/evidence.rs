//! The rules by which a single object is a loss, and the incidents that they open. A workload or
//! one of its requirements is often recreated at once, so its incident is routine until the loss
//! has lasted. Performs no I/O.

use std::collections::{HashMap, HashSet};

use backup::history::item_comparison::is_key;
use backup::source::loss::{Damage, ObjectRole};
use serde::{Deserialize, Serialize};

use super::detection::GAP_MILLIS;
use super::incident::LossIncident;
use super::ledger::{LossCandidate, SourceLedger};
use super::threshold::LostItem;
use super::transition::SourceTransition;

/// How long a loss must last to be confirmed, and for how long later losses belong to it.
pub(super) const CONFIRM_MILLIS: u64 = 120_000;
/// For how long before the evidence other losses belong to it, as in a slow prune.
const LEAD_MILLIS: u64 = 300_000;

/// The reason why objects count as lost. If several apply, the first one is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum LossRule {
    Container,
    Key,
    Workload,
    Required,
    Mount,
    Kind,
    Share,
}

impl LossRule {
    pub(super) const fn waits(self) -> bool {
        matches!(self, Self::Workload | Self::Required)
    }

    pub(super) const fn description(self) -> &'static str {
        match self {
            Self::Container => "a long-lived namespace or CRD was deleted",
            Self::Key => "a key was lost",
            Self::Workload => "a long-lived workload was deleted",
            Self::Required => "a workload requires a lost object",
            Self::Mount => "a secrets engine, auth method, transit key or CA was deleted",
            Self::Kind => "most objects of a kind were deleted",
            Self::Share => "much of the source was lost",
        }
    }
}

/// Sets the rule of each candidate that is evidence of harm. The contents of a deleted namespace or
/// CRD are as routine as it is.
pub(super) fn weigh(step: &SourceTransition<'_>, candidates: &mut [LossCandidate<'_>]) {
    let Some(objects) = step.rules.objects else { return };
    let is_container = |path| (objects.role)(path) == Some(ObjectRole::Container);
    let containers: HashMap<&[u8], bool> = (candidates.iter())
        .map(|it| (&it.item.key.path[..], it.is_routine))
        .filter(|(path, _)| is_container(path))
        .collect();
    for lost in
        candidates.iter_mut().filter(|it| matches!(it.damage, Damage::Deleted | Damage::Blanked))
    {
        let (path, is_temporary) = (&lost.item.key.path, step.is_temporary(lost.item));
        let around = (step.rules.containers)(path);
        let is_container_routine =
            around.iter().chain([path]).filter_map(|it| containers.get(&it[..])).min();
        (lost.rule, lost.is_routine) =
            match (is_container_routine, step.suspects.get(&lost.item.key)) {
                (Some(false), _) => (Some(LossRule::Container), false),
                _ if is_key(lost.item) && !is_temporary => (Some(LossRule::Key), false),
                (Some(true), _) => (Some(LossRule::Container), true),
                (None, Some(LossRule::Required)) if !is_temporary => {
                    (Some(LossRule::Required), false)
                }
                (None, rule) => (rule.copied().filter(|_| !lost.is_routine), lost.is_routine),
            };
    }
}

impl LossIncident {
    /// Returns whether single objects are its evidence, rather than a proportion.
    pub(super) fn has_evidence(&self) -> bool {
        self.rule.is_some_and(|rule| rule < LossRule::Kind)
    }

    /// Returns whether an item was lost in the way that its evidence was.
    pub(super) fn is_alike_damage(&self, lost: &LostItem) -> bool {
        lost.damage == if self.is_overwrite { Damage::Blanked } else { Damage::Deleted }
    }
}

impl SourceLedger {
    /// Opens incidents for the step's evidence that `counts` accepts: one for deletions, and one for blanks.
    pub(super) fn open_for_evidence(
        &mut self,
        step: &SourceTransition<'_>,
        counts: fn(&LostItem, LossRule) -> bool,
    ) {
        for is_overwrite in [false, true] {
            let mut incident = LossIncident { is_overwrite, ..LossIncident::opened(step) };
            let is_evidence = |it: &&LostItem| {
                it.is_new(step)
                    && incident.is_alike_damage(it)
                    && it.rule.is_some_and(|rule| counts(it, rule))
            };
            let evidence: Vec<&LostItem> = self.lost.iter().filter(is_evidence).collect();
            let Some(rule) = evidence.iter().filter_map(|it| it.rule).min() else { continue };
            let is_routine = evidence.iter().all(|it| it.is_routine);
            let areas: HashSet<String> = evidence.iter().map(|it| it.place.area.clone()).collect();
            let names: HashSet<u64> = evidence.iter().map(|it| it.name).collect();
            // Objects are often deleted just before their CRD.
            let has_lost_definition = |it: &LostItem| {
                let definitions =
                    (step.rules.containers)(format!("{}/_", it.place.kind).as_bytes());
                definitions.iter().any(|path| names.contains(&step.hash([&path[..]])))
            };
            let is_related = |it: &LostItem| {
                let is_near =
                    is_overwrite || areas.contains(&it.place.area) || has_lost_definition(it);
                let is_free = it.awaited_by.is_none() || !rule.waits();
                // Secrets have another remedy than mounts, so they are a loss of their own.
                let is_free = is_free && (rule != LossRule::Mount || it.rule.is_some());
                (!it.is_settled && is_free && !it.is_rewritten && incident.is_alike_damage(it))
                    && step.at_ms.saturating_sub(it.at_ms) <= LEAD_MILLIS
                    && match it.is_routine {
                        true => is_near && (!it.place.area.is_empty() || names.contains(&it.name)),
                        false => !is_routine && (is_near || it.place.area.is_empty()),
                    }
            };
            let mut members: Vec<&mut LostItem> =
                self.lost.iter_mut().filter(|it| is_related(it)).collect();
            // Short-lived objects come and go all the time, so they do not make the loss begin earlier.
            let start_ms = members.iter().filter(|it| !it.is_routine).map(|it| it.at_ms).min();
            members.retain(|it| it.at_ms + GAP_MILLIS >= start_ms.unwrap_or(step.at_ms));
            let first = members.iter().map(|it| it.last_good).min();
            incident.total =
                (step.items().count() + if is_overwrite { 0 } else { members.len() }) as u64;
            incident.serial = self.incidents.iter().map(|it| it.key() + 1).max().unwrap_or(0);
            (incident.rule, incident.is_unconfirmed) = (Some(rule), rule.waits());
            (incident.is_routine, incident.is_tracked) = (is_routine || rule.waits(), true);
            incident.scope.has_only_blanks = is_overwrite;
            // One prune can reach many namespaces before it is confirmed.
            let is_waiting = |it: &LossIncident| {
                rule.waits()
                    && it.is_unconfirmed
                    && it.is_overwrite == is_overwrite
                    && it.is_active(step.at_ms)
            };
            let index = self.incidents.iter().position(is_waiting).unwrap_or_else(|| {
                self.incidents.push(incident);
                self.incidents.len() - 1
            });
            let incident = &mut self.incidents[index];
            incident.backups.extend(
                first.filter(|first| incident.backups.first().is_none_or(|held| first < held)),
            );
            members.into_iter().for_each(|lost| incident.take(lost, step.to));
        }
    }

    /// Returns the evidence of the unconfirmed incidents.
    pub(super) fn suspects(&self) -> impl Iterator<Item = &LostItem> {
        let unconfirmed = self.incidents.iter().filter(|it| it.is_unconfirmed);
        unconfirmed
            .flat_map(|it| self.lost.iter().filter(|lost| it.awaits(lost) && lost.rule.is_some()))
    }

    /// Returns when the next unconfirmed incident is to be decided.
    pub(super) fn confirmation_due_ms(&self) -> Option<u64> {
        self.suspects().map(|it| it.at_ms + CONFIRM_MILLIS).min()
    }

    /// Confirms the incidents whose evidence has lasted. `harmful` has the names of the suspects that
    /// are still missing or blank, and still needed.
    pub(super) fn confirm(&mut self, now_ms: u64, harmful: &HashSet<u64>) {
        for incident in self.incidents.iter_mut().filter(|it| it.is_unconfirmed) {
            let mut members: Vec<&mut LostItem> =
                self.lost.iter_mut().filter(|it| incident.awaits(it)).collect();
            members
                .iter_mut()
                .filter(|it| !harmful.contains(&it.name))
                .for_each(|it| it.rule = None);
            let evidence = || members.iter().filter(|it| it.rule.is_some());
            if !evidence().any(|it| it.at_ms + CONFIRM_MILLIS <= now_ms) {
                continue;
            }
            let areas: HashSet<String> = evidence().map(|it| it.place.area.clone()).collect();
            incident.rule = evidence().filter_map(|it| it.rule).min();
            incident.scope.before_evidence = evidence().map(|it| it.last_good).min().unwrap_or(0);
            (incident.is_unconfirmed, incident.is_routine) = (false, false);
            (incident.deleted, incident.overwritten) = (0, 0);
            incident.scope.areas.clear();
            for lost in members {
                let area = &lost.place.area;
                let is_near = incident.is_overwrite || area.is_empty() || areas.contains(area);
                match lost.rule.is_some() || is_near && !lost.is_rewritten {
                    true => incident.take(lost, incident.end),
                    false => lost.awaited_by = None,
                }
            }
        }
        self.check_restored();
    }
}
