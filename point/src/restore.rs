//! Restores a backup to its original location or into a directory.
//!
//! A restore first builds one plan for all targets, which is printed and checked. It then saves any
//! data that it would overwrite, writes each target in turn, and compares the result with the
//! backup. An interrupted restore can be rerun, because items that are already equal are skipped.
//!
//! This module is independent of the target kinds. Each is implemented next to its source, as in
//! `sources/directory/restore.rs` and `sources/kubernetes/restore.rs`.

mod agent_release;
pub mod contents;
mod error;
mod item_selection;
mod plan;
mod report;
mod run;
mod safety;
mod source_assignment;
mod survey;
mod target;
mod verdict;

use std::collections::BTreeSet;

use crate::opened::OpenedPoint;
use crate::progress::{Phase, ProgressEvent};

pub use agent_release::{AgentInstaller, AgentRelease, AgentTarget, MissingAgent};
pub use contents::{contents, read_pieces};
pub use error::RestoreError;
pub use item_selection::{RestoreFilter, RestoreItemSelection, qualified_path};
pub use plan::{
    ConflictPolicy, DanglingLink, ExtraItem, ItemDifference, OmissionReason, PlanTotals,
    PlannedItemView, RestoreAction,
};
pub use report::{
    ItemOutcome, ItemReadiness, ItemReport, ReadinessReport, SafetyCopy, TargetReport,
};
pub use run::{
    RestoreHooks, RestoreMode, RestoreOutcome, RestoreScope, RestoreTargetOutput, restore,
};
pub use safety::{SafetyFile, hold};
pub use survey::{SelectionSurvey, TerminatingItem};
pub use target::{
    Fence, RestoreOptions, RestoreRun, RestoreStep, RestoreTarget, TargetFit, TargetRestore,
};
pub use verdict::{RestoreVerdict, incomplete_sources, is_empty_backup};

/// The plan of a restore across all of its targets.
pub struct RestorePlan<'p> {
    parts: Vec<Box<dyn TargetRestore + 'p>>,
    sources: BTreeSet<String>,
}

impl<'p> RestorePlan<'p> {
    /// Inspects every target in restore order, and decides the action for every selected item.
    /// Changes nothing.
    ///
    /// Fails if nothing matches for one of the targets, or if a target does not support the
    /// conflict policy or cannot be inspected. Conflicts are part of the plan, not errors.
    pub async fn make(
        point: &'p OpenedPoint,
        request: &RestoreOptions,
        targets: &'p [Box<dyn RestoreTarget>],
    ) -> Result<Self, RestoreError> {
        check_policy(request.on_conflict, targets)?;
        let manifest = point.manifest();
        let shares =
            source_assignment::assign_sources(manifest, request.choice.sources.as_ref(), targets);
        let sources = shares.iter().flatten().cloned().collect();
        let mut parts = Vec::with_capacity(targets.len());
        let (mut empty, is_whole) = (None, request.choice.selects_everything());
        for (target, share) in targets.iter().zip(shares) {
            let is_all = manifest.proofs.iter().all(|proof| share.contains(&proof.source));
            let mut request = request.clone();
            request.choice.sources = (!is_all).then_some(share);
            match target.plan(point, request).await {
                // Parents and dependencies alone do not count as a match for a filter.
                Ok(part) if is_whole || part.planned().any(|planned| !planned.is_companion) => {
                    parts.push(part);
                }
                Ok(_) | Err(RestoreError::NothingMatches) => empty = empty.or(Some(target.kind())),
                Err(error) => return Err(error),
            }
        }
        match empty {
            None => Ok(Self { parts, sources }),
            Some(_) if parts.is_empty() => Err(RestoreError::NothingMatches),
            Some(target) => Err(RestoreError::NothingFor { target }),
        }
    }

    /// Builds a plan from separately planned parts.
    pub fn of(parts: Vec<Box<dyn TargetRestore + 'p>>) -> Self {
        Self { parts, sources: BTreeSet::new() }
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
    pub fn needs_point(&self) -> bool {
        self.overwritten_live().next().is_some()
    }

    /// Returns whether `newest` holds the data that is about to be overwritten.
    pub fn is_kept_in(&self, newest: &OpenedPoint) -> bool {
        self.overwritten_live().all(|part| part.is_saved_in(newest))
    }

    fn overwritten_live(&self) -> impl Iterator<Item = &(dyn TargetRestore + 'p)> {
        self.parts().filter(|part| part.is_live() && overwrites(*part))
    }

    /// Performs a dry run on each target that supports one.
    pub async fn dry_run(
        &mut self,
        run: &RestoreRun<'_>,
    ) -> Result<Vec<Option<TargetReport>>, RestoreError> {
        let mut reports = Vec::with_capacity(self.parts.len());
        for part in &mut self.parts {
            reports.push(part.dry_run(run).await?);
        }
        Ok(reports)
    }

    /// Executes the plan and returns a report for each part.
    ///
    /// Returns [`RestoreError::Conflicts`] before any target is modified, and fails before
    /// overwriting anything if the existing data cannot be saved. A failure to write a target is an
    /// error, but failures of individual items are in the reports.
    pub async fn execute(
        &mut self,
        run: &RestoreRun<'_>,
    ) -> Result<Vec<TargetReport>, RestoreError> {
        self.refuse_conflicts()?;
        if self.parts().any(overwrites) {
            run.progress.on(ProgressEvent::begin(Phase::Safety));
        }
        let mut kept = Vec::with_capacity(self.parts.len());
        for part in &mut self.parts {
            kept.push(part.save_existing(run).await?);
        }
        let (mut applied, mut failure) = (0, None);
        for part in &mut self.parts {
            if let Err(error) = part.apply(run).await {
                failure = Some(error);
                break;
            }
            applied += 1;
        }
        let mut reports = Vec::with_capacity(applied);
        for (part, kept) in self.parts.iter_mut().take(applied).zip(&kept) {
            match part.compare(run).await {
                // A target that did not exist yet could save its data only after it was created.
                Ok(report) => reports.push((
                    part.destination(),
                    TargetReport { kept: kept.clone().or(report.kept), ..report },
                )),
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

    fn refuse_conflicts(&self) -> Result<(), RestoreError> {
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

fn overwrites(part: &dyn TargetRestore) -> bool {
    part.planned().any(|planned| planned.action == RestoreAction::Overwrite)
}

#[cfg(test)]
pub(crate) mod tests;
