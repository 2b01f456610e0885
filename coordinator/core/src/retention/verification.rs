//! Allows pruning only if the backups that were read back and verified satisfy the policy on their
//! own.

use std::collections::BTreeSet;

use proto_types::{BundleId, ClusterId, Sequence};

use super::rules::{RetentionCandidate, evaluate_rules};
use super::verdicts::RetentionVerdicts;
use crate::limits::VERIFIED_RUNS_MAX;
use crate::model::{BackupRow, RetentionPlan, SequenceRange};
use crate::state::State;

impl RetentionVerdicts<'_> {
    /// Returns the kept backups, which must be read back before any other backup is pruned.
    pub(super) fn to_verify(&self) -> Vec<SequenceRange> {
        let mut runs: Vec<SequenceRange> = Vec::new();
        let mut follows_kept = false;
        for (backup, reasons) in self.all() {
            // The last run may cover more backups than necessary, but never fewer.
            let extends = follows_kept || runs.len() == VERIFIED_RUNS_MAX;
            follows_kept = !reasons.is_empty();
            match runs.last_mut() {
                _ if reasons.is_empty() => {}
                Some(run) if extends => run.last = backup.sequence,
                _ => runs.push(SequenceRange { first: backup.sequence, last: backup.sequence }),
            }
        }
        runs
    }

    /// Whether the rules would still prune all of `pruned` (ascending) if the only other backups were
    /// the intact ones in `verified`. Backups committed or damaged since then do not count.
    pub(crate) fn are_replaced(&self, pruned: &[Sequence], verified: &[SequenceRange]) -> bool {
        let RetentionPlan::Rules(keep, zone) = self.plan else { return false };
        let is_pruned = |backup: &BackupRow| pruned.binary_search(&backup.sequence).is_ok();
        let mut backups = self.backups.clone();
        backups.retain(|backup| {
            is_pruned(backup) || SequenceRange::any_contains(verified, backup.sequence)
        });
        let mut lacking = self.missing_bundle_flags(backups.iter().copied()).into_iter();
        backups.retain(|_| lacking.next() == Some(false));
        let candidates: Vec<_> =
            backups.iter().map(|backup| RetentionCandidate::from(*backup)).collect();
        let mut is_needed = false;
        evaluate_rules(&candidates, keep, zone, &mut |at, _| is_needed |= is_pruned(backups[at]));
        !backups.is_empty() && !is_needed
    }
}

impl State {
    /// The bundles of the backups in `runs`, each once, with those of the newest backups last.
    /// Backups that are already known to lack a bundle are left out.
    pub fn bundles_to_verify(&self, cluster: &ClusterId, runs: &[SequenceRange]) -> Vec<BundleId> {
        let (mut seen, mut bundles) = (BTreeSet::<BundleId>::new(), Vec::<BundleId>::new());
        let backups = self.backups(cluster).rev();
        for backup in backups.filter(|backup| SequenceRange::any_contains(runs, backup.sequence)) {
            let unseen: Vec<_> = backup.needs.iter().filter(|id| !seen.contains(*id)).collect();
            if unseen.iter().all(|id| self.bundle(id).is_some_and(|row| !row.is_unreadable())) {
                seen.extend(unseen.iter().copied());
                bundles.extend(unseen);
            }
        }
        bundles.reverse();
        bundles
    }
}
