//! Decides for each backup of a cluster whether it is kept or pruned, from the retention rules and
//! from holds, leases and other protections.

use std::collections::BTreeMap;

use proto_types::{BundleId, LogTime, Sequence};

use super::rules::{KeepReason, RetentionCandidate, evaluate_rules};
use crate::levels::TIME_CORRECTION_LEVEL;
use crate::model::{
    BackupRow, Cluster, FindingScope, PolicyTimeZone, RetentionPlan, RetentionRuleSet,
    SequenceRange,
};
use crate::state::State;

/// The backups of one cluster, with the reasons to keep each. A backup without a reason is pruned.
#[derive(Debug)]
pub struct RetentionVerdicts<'a> {
    state: &'a State,
    pub(super) plan: RetentionPlan<'a>,
    /// The backups, oldest first.
    pub(super) backups: Vec<&'a BackupRow>,
    /// The reasons for each entry of `backups`.
    pub(super) reasons: Vec<Vec<KeepReason<'a>>>,
}

impl State {
    /// Evaluates a cluster's retention in the current state.
    pub fn verdicts<'a>(&'a self, cluster: &'a Cluster, now: LogTime) -> RetentionVerdicts<'a> {
        let plan = RetentionPlan::of(self.policies(), &cluster.labels);
        let mut verdicts = self.verdicts_by(cluster, plan, now);
        // A rule that keeps more backups takes effect immediately, even if it is part of a pending
        // change.
        for awaited in self.plans(cluster, now).filter(|awaited| plan.keeps_less_than(awaited)) {
            let other = self.verdicts_by(cluster, awaited, now);
            verdicts.keep_also(KeepReason::Awaited, |at| !other.reasons[at].is_empty());
        }
        if self.time_is_frozen() {
            verdicts.keep_also(KeepReason::Frozen, |_| true);
        }
        // The user may have restored an old snapshot to recover a backup whose hold expired long
        // ago.
        if self.restored_at().is_some() {
            verdicts.keep_also(KeepReason::Restored, |_| true);
        }
        verdicts
    }

    /// Evaluates a cluster's retention under `plan`, assuming that time is not frozen.
    pub fn verdicts_by<'a>(
        &'a self,
        cluster: &Cluster,
        plan: RetentionPlan<'a>,
        now: LogTime,
    ) -> RetentionVerdicts<'a> {
        let backups: Vec<&BackupRow> = self.backups(&cluster.id).collect();
        let reasons = vec![Vec::new(); backups.len()];
        let mut verdicts = RetentionVerdicts { state: self, plan, backups, reasons };
        match plan {
            RetentionPlan::Everything => verdicts.keep_also(KeepReason::NoPolicy, |_| true),
            RetentionPlan::Rules(keep, zone) => verdicts.apply_rules(keep, zone),
        }
        let holds =
            self.holds_of(&cluster.id).filter_map(|(sequence, hold)| match hold.until > now {
                true => Some((sequence, KeepReason::Held(hold.until))),
                false => hold
                    .outlasts(self.last_contact(cluster))
                    .then_some((sequence, KeepReason::Unrenewed)),
            });
        let reads = self.reads.values().filter(|lease| lease.cluster == cluster.id);
        let reads = reads.map(|lease| (lease.sequence, KeepReason::Read(lease.purpose)));
        // Uploads need no reason of their own: each is based on the newest backup, or has been
        // ended.
        let drilled = self.drills(&cluster.id).kept_backups(self.level);
        let drilled = drilled.map(|it| (it, KeepReason::Drilled));
        for (sequence, reason) in holds.chain(reads).chain(drilled) {
            if let Ok(at) =
                verdicts.backups.binary_search_by_key(&sequence, |backup| backup.sequence)
                && !verdicts.reasons[at].contains(&reason)
            {
                verdicts.reasons[at].push(reason);
            }
        }
        for (sequence, key, _) in self.finding_holds(&cluster.id) {
            verdicts.keep_last_good(sequence, KeepReason::Finding(&key.kind));
        }
        for (key, finding) in self.findings_of(FindingScope::Cluster(cluster.id)) {
            if let Some(loss) = finding.loss.as_ref().filter(|loss| loss.end.get() > 0) {
                verdicts.keep_last_good(loss.end, KeepReason::Finding(&key.kind));
            }
        }
        if let Some(largest) = self.last_before_shrinking(cluster) {
            verdicts.keep_last_good(largest.sequence, KeepReason::BeforeShrinking);
        }
        verdicts
    }
}

impl<'a> RetentionVerdicts<'a> {
    /// Keeps a backup from before a loss. If it is damaged or already pruned, the newest intact backup
    /// before it is kept too.
    fn keep_last_good(&mut self, sequence: Sequence, reason: KeepReason<'a>) {
        let end = self.backups.partition_point(|backup| backup.sequence <= sequence);
        let exact = end.checked_sub(1).filter(|at| self.backups[*at].sequence == sequence);
        let intact = self.backups[..end].iter().rposition(|p| self.state.absent_of(p) == 0);
        for at in exact.into_iter().chain(intact) {
            if !self.reasons[at].contains(&reason) {
                self.reasons[at].push(reason);
            }
        }
    }

    fn apply_rules(&mut self, keep: RetentionRuleSet, zone: &PolicyTimeZone) {
        let all: Vec<_> =
            self.backups.iter().map(|backup| RetentionCandidate::from(*backup)).collect();
        evaluate_rules(&all, keep, zone, &mut |at, reason| self.reasons[at].push(reason));
        // If log time was behind, newer backups must not displace those that were really made then.
        // The agent's clock may be wrong as well, so it can only add to the backups that are kept.
        if self.state.level >= TIME_CORRECTION_LEVEL
            && self.backups.iter().any(|backup| backup.is_backdated())
        {
            let redated = self.backups.iter().map(|backup| RetentionCandidate {
                committed: if backup.is_backdated() { backup.taken } else { backup.committed },
                ..RetentionCandidate::from(*backup)
            });
            let mut wanted = vec![false; all.len()];
            evaluate_rules(&redated.collect::<Vec<_>>(), keep, zone, &mut |at, _| {
                wanted[at] = true
            });
            self.keep_also(KeepReason::AgentTime, |at| wanted[at]);
        }
        // A damaged backup must not displace a restorable one. It is also kept, because its bundles
        // may be recovered.
        if self.missing_bundle_flags(self.kept_backups()).contains(&true) {
            let lacking = self.missing_bundle_flags(self.backups.iter().copied());
            let places: Vec<usize> = (0..all.len()).filter(|at| !lacking[*at]).collect();
            let whole: Vec<_> = places.iter().map(|at| all[*at]).collect();
            let mut wanted = vec![false; all.len()];
            evaluate_rules(&whole, keep, zone, &mut |at, _| wanted[places[at]] = true);
            self.keep_also(KeepReason::Substitute, |at| wanted[at]);
            // Keep all backups, because it is unknown whose bundles will be recovered.
            self.keep_also(KeepReason::NoneWhole, |_| whole.is_empty());
        }
    }

    /// Returns, for each backup, whether it requires a bundle that has no readable copy.
    pub(super) fn missing_bundle_flags(
        &self,
        backups: impl Iterator<Item = &'a BackupRow>,
    ) -> Vec<bool> {
        // Consecutive backups share most bundles, and a comparison is much cheaper than a lookup.
        let (mut before, mut now): (Vec<(&BundleId, bool)>, _) = (Vec::new(), Vec::new());
        let lacks = |backup: &'a BackupRow| {
            let mut known = before.iter().peekable();
            now.clear();
            now.extend(backup.needs.iter().map(|id| {
                while known.next_if(|(other, _)| *other < id).is_some() {}
                let look = || (id, self.state.bundle(id).is_none_or(|row| row.is_unreadable()));
                known.next_if(|(other, _)| *other == id).copied().unwrap_or_else(look)
            }));
            std::mem::swap(&mut before, &mut now);
            before.iter().any(|(_, is_nowhere)| *is_nowhere)
        };
        backups.map(lacks).collect()
    }

    /// Adds `reason` to the selected backups that have no other reason.
    fn keep_also(&mut self, reason: KeepReason<'a>, is_wanted: impl Fn(usize) -> bool) {
        for (at, reasons) in self.reasons.iter_mut().enumerate() {
            if reasons.is_empty() && is_wanted(at) {
                reasons.push(reason);
            }
        }
    }

    /// Returns all backups, oldest first, with the reasons to keep them.
    pub fn all(&self) -> impl DoubleEndedIterator<Item = (&'a BackupRow, &[KeepReason<'a>])> {
        self.backups.iter().copied().zip(self.reasons.iter().map(Vec::as_slice))
    }

    fn kept_backups(&self) -> impl Iterator<Item = &'a BackupRow> {
        self.all().filter(|(_, reasons)| !reasons.is_empty()).map(|(backup, _)| backup)
    }

    /// Returns the backups to prune, oldest first.
    pub fn prunable_backups(&self) -> impl Iterator<Item = &'a BackupRow> {
        self.all().filter(|(_, reasons)| reasons.is_empty()).map(|(backup, _)| backup)
    }

    /// Returns the sequence number ranges of the backups to prune.
    pub fn runs(&self) -> Vec<SequenceRange> {
        SequenceRange::join(self.prunable_backups().map(|backup| backup.sequence))
    }

    /// Returns the number and total size of the bundles that pruning would free.
    pub fn freed(&self) -> (u64, u64) {
        let rows = needed_by(self.prunable_backups()).into_iter().filter_map(|(id, backups)| {
            self.state.bundle(&id).filter(|row| row.backups <= backups)
        });
        rows.fold((0, 0), |(count, bytes), row| (count + 1, bytes + row.facts.bytes))
    }
}

/// Counts how many of `backups` require each bundle.
pub(crate) fn needed_by<'a>(
    backups: impl Iterator<Item = &'a BackupRow>,
) -> BTreeMap<BundleId, u64> {
    let mut needed = BTreeMap::new();
    for bundle in backups.flat_map(|backup| &backup.needs) {
        *needed.entry(*bundle).or_default() += 1;
    }
    needed
}
