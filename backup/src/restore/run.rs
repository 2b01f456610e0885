//! Previews or executes a plan, for both users and the agent, and evaluates the result.

use super::verdict::{self, RestoreVerdict};
use super::{
    ItemDifference, RestoreError, RestoreItemSelection, RestoreJournal, RestorePlan, RestoreRun,
    TargetReport,
};
use crate::opened::OpenedBackup;

/// Whether a restore changes its targets or only previews the changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RestoreMode {
    /// Writes to the targets.
    #[default]
    Apply,
    /// Stops after the plan is validated.
    DryRun,
    /// Like `DryRun`, and lists the differences between the backup and each target.
    Diff,
}

/// The output for one target, in addition to its plan.
#[derive(Default)]
pub struct RestoreTargetOutput {
    /// The differences, if they were requested.
    pub differences: Option<Vec<ItemDifference>>,
    /// The result of the restore, or the result that the target predicts for a dry run.
    pub report: Option<TargetReport>,
}

/// The result of a restore that ran to its end.
pub struct RestoreOutcome<'p> {
    pub plan: RestorePlan<'p>,
    /// One entry for each part of the plan.
    pub outputs: Vec<RestoreTargetOutput>,
    pub verdict: RestoreVerdict,
}

impl<'p> RestorePlan<'p> {
    /// Ends a restore without changing anything. The outputs have either the differences or the
    /// reports of the dry runs.
    #[proto::boxed]
    pub async fn preview(self, with_differences: bool) -> Result<RestoreOutcome<'p>, RestoreError> {
        let mut outputs = Vec::new();
        for (part, validation) in self.validated_parts() {
            let (differences, report) = match with_differences {
                true => (Some(part.differences().await?), None),
                false => (None, validation.report.clone()),
            };
            outputs.push(RestoreTargetOutput { differences, report });
        }
        let verdict = verdict::evaluate_preview(&self);
        Ok(RestoreOutcome { plan: self, outputs, verdict })
    }

    /// Executes the plan and decides whether the restore succeeded. With the user's `selection`, the
    /// verdict also covers the completeness of `backup`. With a `journal`, the restore can be undone.
    ///
    /// An error means that the restore did not run to its end. Problems with individual items are in
    /// the outcome's verdict.
    #[proto::boxed]
    pub async fn apply(
        mut self,
        backup: &OpenedBackup,
        selection: Option<&RestoreItemSelection>,
        run: &RestoreRun<'_>,
        journal: Option<&dyn RestoreJournal>,
    ) -> Result<RestoreOutcome<'p>, RestoreError> {
        let output = |report| RestoreTargetOutput { differences: None, report: Some(report) };
        let outputs: Vec<_> =
            self.execute_journaled(run, journal).await?.into_iter().map(output).collect();
        let verdict = verdict::evaluate(backup, selection, &self, &outputs);
        Ok(RestoreOutcome { plan: self, outputs, verdict })
    }
}
