//! Restores a backup to its original location or into a directory.
//!
//! A restore first builds one plan for all targets, which is validated and shown. It then saves any
//! data that it would overwrite, writes each target in turn, and compares the result with the
//! backup. An interrupted restore can be rerun, because items that are already equal are skipped.
//!
//! This module is independent of the target kinds. Each is implemented next to its source, as in
//! `sources/directory/src/restore` and `sources/kubernetes/src/restore`.

mod advice;
mod agent_release;
mod collapse;
pub mod contents;
mod counts;
mod error;
mod failure;
mod item_selection;
mod journal;
mod plan;
mod plan_advice;
mod report;
mod review;
mod run;
mod safety;

mod server_file;
mod server_undo;
mod source_assignment;
mod target;
mod undo;
mod validation;
mod verdict;
mod write_log;

use std::collections::BTreeSet;

use crate::opened::OpenedBackup;
use crate::progress::{Phase, ProgressEvent};

pub use advice::{Advice, AdviceReader, Omission, Operation, RequestChange};
pub use agent_release::{AgentInstaller, AgentRelease, AgentTarget, MissingAgent};
pub use collapse::collapse_skipped;
pub use contents::{contents, read_pieces};
pub use counts::count_outcomes;
pub use error::RestoreError;
pub use failure::{Failure, FailureReason};
pub use item_selection::{RestoreFilter, RestoreItemSelection, qualified_path};
pub use journal::{JournalRecord, RestoreJournal};
pub use plan::{
    ConflictPolicy, DATA_LOSS, DanglingLink, ExtraItem, ItemDifference, OmissionReason, PlanTotals,
    PlannedItemView, RestoreAction,
};
pub use plan_advice::excludable_paths;
pub use report::{
    ItemOutcome, ItemReadiness, ItemReport, ReadinessReport, SafetyCopy, TargetReport,
};
pub use review::{PlanReview, ReviewedState, TargetReview};
pub use run::{RestoreMode, RestoreOutcome, RestoreTargetOutput};
pub use safety::{SafetyFile, hold};

pub use server_file::convert_server_file;
pub use server_undo::ServerUndo;
pub use source_assignment::assign_sources;
pub use target::{
    Fence, RestoreOptions, RestoreRun, RestoreStep, RestoreTarget, TargetFit, TargetRestore,
};
pub use undo::{
    RestoreUndo, TargetUndo, UndoAction, UndoInputs, UndoItem, UndoItemState, UndoOutcome,
};
pub use validation::PlanValidation;
pub use verdict::{RestoreVerdict, incomplete_sources, is_empty_backup};
pub use write_log::{CreatedIds, RestoreWrites, WriteLog, WriteResult, WrittenItem};

/// The plan of a restore across all of its targets.
pub struct RestorePlan<'p> {
    parts: Vec<Box<dyn TargetRestore + 'p>>,
    /// One entry for each part. They are empty until the plan is validated.
    validations: Vec<PlanValidation>,
    sources: BTreeSet<String>,
}

impl<'p> RestorePlan<'p> {
    /// Inspects every target in restore order, and decides the action for every selected item.
    /// Changes nothing.
    ///
    /// Fails if nothing matches for one of the targets, or if a target does not support the
    /// conflict policy or cannot be inspected. Conflicts are part of the plan, not errors.
    #[proto::boxed]
    pub async fn make(
        backup: &'p OpenedBackup,
        request: &RestoreOptions,
        targets: &'p [Box<dyn RestoreTarget>],
    ) -> Result<Self, RestoreError> {
        check_policy(request.on_conflict, targets)?;
        let manifest = backup.manifest();
        let assignments = assign_sources(manifest, request.choice.sources.as_ref(), targets);
        let sources = assignments.iter().flatten().cloned().collect();
        let mut parts = Vec::with_capacity(targets.len());
        let (mut empty, is_whole) = (None, request.choice.selects_everything());
        for (target, assigned) in targets.iter().zip(assignments) {
            let is_all =
                manifest.source_statuses.iter().all(|status| assigned.contains(&status.source));
            let mut request = request.clone();
            request.choice.sources = (!is_all).then_some(assigned);
            match target.plan(backup, request).await {
                // Parents and dependencies alone do not count as a match for a filter.
                Ok(part) if is_whole || part.planned().any(|planned| !planned.is_companion) => {
                    parts.push(part);
                }
                Ok(_) | Err(RestoreError::NothingMatches) => empty = empty.or(Some(target.kind())),
                Err(error) => return Err(error),
            }
        }
        match empty {
            None => Ok(Self { sources, ..Self::of(parts) }),
            Some(_) if parts.is_empty() => Err(RestoreError::NothingMatches),
            Some(target) => Err(RestoreError::NothingFor { target }),
        }
    }

    /// Plans one restore of items from several backups, oldest first, if the target can combine them.
    #[proto::boxed]
    pub async fn of_versions(
        versions: Vec<(&'p OpenedBackup, RestoreOptions)>,
        target: &'p dyn RestoreTarget,
    ) -> Result<Option<Self>, RestoreError> {
        let sources = versions.iter().flat_map(|it| it.1.choice.sources.iter().flatten());
        let sources: BTreeSet<String> = sources.cloned().collect();
        let Some(part) = target.plan_versions(versions) else { return Ok(None) };
        Ok(Some(Self { sources, ..Self::of(vec![part.await?]) }))
    }

    /// Builds a plan from separately planned parts.
    pub fn of(parts: Vec<Box<dyn TargetRestore + 'p>>) -> Self {
        let validations = vec![PlanValidation::default(); parts.len()];
        Self { parts, validations, sources: BTreeSet::new() }
    }

    /// Adds the parts of a plan that restores from another backup, or into another target.
    pub fn append(&mut self, mut other: Self) {
        for part in
            other.parts.iter_mut().filter(|it| self.parts().any(|own| own.target() == it.target()))
        {
            part.follow_earlier_part();
        }
        self.parts.extend(other.parts);
        self.validations.extend(other.validations);
        self.sources.extend(other.sources);
    }

    /// Returns each target's part of the plan, in restore order.
    pub fn parts(&self) -> impl ExactSizeIterator<Item = &(dyn TargetRestore + 'p)> {
        self.parts.iter().map(|part| &**part)
    }

    /// Returns the parts mutably, so that the caller can extend them before the plan is shown.
    pub fn parts_mut(&mut self) -> impl Iterator<Item = &mut Box<dyn TargetRestore + 'p>> {
        self.parts.iter_mut()
    }

    /// Returns the sources whose items are restored.
    pub const fn sources(&self) -> &BTreeSet<String> {
        &self.sources
    }

    /// Returns whether a newer backup on the coordinators could hold the data that is about to be
    /// overwritten.
    pub fn needs_backup(&self) -> bool {
        self.overwritten_live().next().is_some()
    }

    /// Returns whether `newest` holds the data that is about to be overwritten.
    pub fn is_kept_in(&self, newest: &OpenedBackup) -> bool {
        self.overwritten_live().all(|part| part.is_saved_in(newest))
    }

    fn overwritten_live(&self) -> impl Iterator<Item = &(dyn TargetRestore + 'p)> {
        self.parts().filter(|part| part.is_live() && overwrites(*part))
    }

    /// Asks each target to predict the result of its part. Changes nothing.
    #[proto::boxed]
    pub async fn validate(&mut self, run: &RestoreRun<'_>) -> Result<(), RestoreError> {
        for (part, validation) in self.parts.iter_mut().zip(&mut self.validations) {
            let report = part.dry_run(run).await?;
            *validation = PlanValidation::of(&**part, report);
        }
        Ok(())
    }

    /// Returns each part with the result of its validation.
    pub fn validated_parts(
        &self,
    ) -> impl Iterator<Item = (&(dyn TargetRestore + 'p), &PlanValidation)> {
        self.parts().zip(&self.validations)
    }

    /// Returns whether the targets already match the backup, and have no additional items.
    pub fn matches_targets(&self) -> bool {
        self.parts()
            .all(|part| PlanTotals::of(part.planned()).is_same() && part.extras().is_empty())
    }

    /// Returns the number of conflicts, which prevent the restore from starting.
    pub fn conflicts(&self) -> u64 {
        self.parts().map(|part| PlanTotals::of(part.planned()).conflict).sum()
    }

    /// Returns the number of items that are known to fail, apart from conflicts.
    pub fn predicted_failures(&self) -> u64 {
        let refused: u64 = self.parts().map(|part| PlanTotals::of(part.planned()).refused).sum();
        refused + self.validations.iter().map(|it| it.failures.len() as u64).sum::<u64>()
    }

    /// Takes the steps of [`Self::precautions`] ahead of the rest, unless the restore cannot start.
    #[proto::boxed]
    pub async fn take_precautions(&mut self, writes: &WriteLog) -> Result<(), RestoreError> {
        let can_start = self.conflicts() == 0;
        for part in self.parts.iter_mut().filter(|_| can_start) {
            part.take_precaution(writes.for_target(&part.destination())).await?;
        }
        Ok(())
    }

    /// Executes the plan and returns a report for each part.
    ///
    /// Returns [`RestoreError::Conflicts`] before any target is modified, and fails before
    /// overwriting anything if the existing data cannot be saved. A failure to write a target is an
    /// error, but failures of individual items are in the reports.
    #[proto::boxed]
    pub async fn execute(
        &mut self,
        run: &RestoreRun<'_>,
    ) -> Result<Vec<TargetReport>, RestoreError> {
        self.execute_journaled(run, None).await
    }

    async fn execute_journaled(
        &mut self,
        run: &RestoreRun<'_>,
        journal: Option<&dyn RestoreJournal>,
    ) -> Result<Vec<TargetReport>, RestoreError> {
        self.refuse_conflicts()?;
        if self.parts().any(overwrites) {
            run.progress.on(ProgressEvent::begin(Phase::Safety));
        }
        let mut kept = Vec::with_capacity(self.parts.len());
        for part in &mut self.parts {
            kept.push(part.save_existing(run).await?);
        }
        if let Some(journal) = journal {
            let parts = self.parts().zip(&kept).enumerate().filter(|(_, (part, _))| changes(*part));
            let parts = parts
                .map(|(index, (part, kept))| (index, part as &dyn TargetRestore, kept.as_ref()));
            journal.before_writes(parts.collect()).await;
        }
        let run_of = |part: &dyn TargetRestore| RestoreRun {
            writes: run.writes.for_target(&part.destination()),
            ..run.clone()
        };
        let (mut applied, mut failure) = (0, None);
        for part in &mut self.parts {
            let run = run_of(&**part);
            unlogged_writes(&**part).for_each(|path| run.writes.begin(path));
            if let Err(error) = part.apply(&run).await {
                let unchanged = unlogged_writes(&**part).filter(|_| part.is_untouched());
                unchanged.for_each(|path| run.writes.finish(path, WriteResult::Unchanged));
                failure = Some(error);
                break;
            }
            if let Some(journal) = journal {
                journal.after_writes(applied, &**part).await;
            }
            applied += 1;
        }
        let mut reports = Vec::with_capacity(applied);
        for (part, kept) in self.parts.iter_mut().take(applied).zip(&kept) {
            let run = run_of(&**part);
            match part.compare(&run).await {
                Ok(report) => {
                    run.writes.finish_batch(unlogged_writes(&**part), &report);
                    // A target that did not exist yet could save its data only after it was created.
                    let kept = kept.clone().or(report.kept);
                    reports.push((part.destination(), TargetReport { kept, ..report }));
                }
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        let Some(source) = failure else {
            run.progress.on(ProgressEvent::begin(Phase::Done));
            return Ok(reports.into_iter().map(|(_, report)| report).collect());
        };
        for (part, kept) in self.parts.iter().zip(&mut kept).skip(applied) {
            if let (true, Some(SafetyCopy::File(file))) = (part.is_untouched(), &*kept)
                && std::fs::remove_file(file).is_ok()
            {
                *kept = None;
            }
        }
        // After a failure, the user needs to know what was saved and which targets were restored.
        let kept: Vec<SafetyCopy> = kept.into_iter().flatten().collect();
        let equal = reports.into_iter().filter(|(_, report)| report.problem().is_none());
        let equal: Vec<String> = equal.map(|(to, _)| to).collect();
        Err(match kept.is_empty() && equal.is_empty() {
            true => source,
            false => RestoreError::Unfinished { kept, equal, source: Box::new(source) },
        })
    }

    /// Returns the conflicts that only `--allow-data-loss` resolves, each with its reason.
    pub fn data_loss_conflicts(&self) -> Vec<String> {
        let items = self.parts().flat_map(|part| part.planned().map(move |item| (part, item)));
        items
            .filter(|(_, item)| item.is_data_loss_conflict())
            .map(|(part, item)| format!("{} ({})", part.display_location(item.path), item.reason))
            .collect()
    }

    fn refuse_conflicts(&self) -> Result<(), RestoreError> {
        let losses = self.data_loss_conflicts();
        if let Some(example) = losses.first().cloned() {
            return Err(RestoreError::DataLoss { count: losses.len() as u64, example });
        }
        let (mut count, mut first) = (0, None::<(bool, String)>);
        for part in self.parts() {
            for planned in
                part.planned().filter(|planned| planned.action == RestoreAction::Conflict)
            {
                count += 1;
                // Prefer an example that no conflict policy can resolve.
                if first.as_ref().is_none_or(|(is_fixed, _)| planned.is_fixed && !is_fixed) {
                    let example =
                        format!("{} ({})", part.display_location(planned.path), planned.reason);
                    first = Some((planned.is_fixed, example));
                }
            }
        }
        match first {
            Some((is_fixed, example)) => Err(RestoreError::Conflicts { count, example, is_fixed }),
            None => Ok(()),
        }
    }
}

/// Returns [`RestoreError::UnknownPolicy`] if a target does not support the conflict policy.
pub fn check_policy(
    policy: ConflictPolicy,
    targets: &[Box<dyn RestoreTarget>],
) -> Result<(), RestoreError> {
    match targets.iter().find(|target| !target.supports_policy(policy)) {
        Some(target) => Err(RestoreError::UnknownPolicy { policy, target: target.kind() }),
        None => Ok(()),
    }
}

/// Returns whether applying a part would change its target.
fn changes(part: &dyn TargetRestore) -> bool {
    !PlanTotals::of(part.planned()).changes_nothing() || deletes(part)
}

/// Returns the planned writes of a part that does not log them itself.
fn unlogged_writes(part: &dyn TargetRestore) -> impl Iterator<Item = &[u8]> {
    let planned = part.planned().filter(move |_| !part.logs_writes());
    let is_write = |action: RestoreAction| action.writes() || action == RestoreAction::Adjust;
    planned.filter(move |item| is_write(item.action)).map(|item| item.path)
}

fn deletes(part: &dyn TargetRestore) -> bool {
    part.extras().iter().any(|extra| extra.is_deleted)
}

/// Returns whether a part overwrites or deletes existing data.
fn overwrites(part: &dyn TargetRestore) -> bool {
    part.planned().any(|planned| planned.action == RestoreAction::Overwrite) || deletes(part)
}

#[cfg(test)]
pub(crate) mod tests;
