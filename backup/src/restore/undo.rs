//! The plan that reverses one target's part of a restore, and the decision for each item.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Serialize;

use super::{
    ConflictPolicy, CreatedIds, Failure, FailureReason, ItemReport, RestoreAction, RestoreError,
    RestorePlan, RestoreRun, RestoreStep, TargetRestore,
};
use crate::opened::OpenedBackup;
use crate::progress::NoProgress;
use crate::source::KubeConnection;

/// The inputs for planning the undo of one target.
#[derive(Clone, Copy)]
pub struct UndoInputs<'p> {
    /// The record from before the first write.
    pub record: &'p OpenedBackup,
    /// The record from after the last write, if the restore got that far.
    pub result: Option<&'p OpenedBackup>,
    /// The safety file, if the record needs it and it still exists.
    pub safety_file: Option<&'p OpenedBackup>,
    pub created: &'p CreatedIds,
    /// Whether the restore, or an earlier undo, stopped before its end.
    pub is_interrupted: bool,
    /// The action for items that have changed since the restore.
    pub on_conflict: ConflictPolicy,
    /// Whether to make writes after which the target deletes data.
    pub allows_data_loss: bool,
    /// Overrides the kubeconfig and the context that the restore used.
    pub connection: &'p KubeConnection,
    /// The directory in which the undo saves the data that it replaces.
    pub safety_directory: &'p Path,
}

/// The planned undo of one target.
pub trait TargetUndo {
    /// Returns the planned items, sorted by path.
    fn items(&self) -> &[UndoItem];
    /// Returns warnings to show with the plan, one sentence each.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }
    /// Saves the data that would be lost (invariant P1), applies the plan, and reads back the
    /// reverted items. The plan must have no conflicts.
    fn apply<'a>(&'a mut self, run: &'a RestoreRun<'_>) -> RestoreStep<'a, UndoOutcome>;
}

/// The result of undoing one target.
#[derive(Debug, Default)]
pub struct UndoOutcome {
    /// The files in which the replaced data is saved.
    pub safety_files: Vec<PathBuf>,
    /// The planned changes that failed.
    pub failed: Vec<ItemReport>,
    /// Notes that qualify the outcome, or that the user must act on.
    pub notes: Vec<String>,
}

/// An undo that is planned, validated and run as a restore of the saved items.
pub struct RestoreUndo<'p> {
    plan: RestorePlan<'p>,
    items: Vec<UndoItem>,
}

impl<'p> RestoreUndo<'p> {
    /// Validates a planned restore. `others` are shown unless the plan has an item with their path.
    #[proto::boxed]
    pub async fn of(
        restore: Box<dyn TargetRestore + 'p>,
        others: Vec<UndoItem>,
    ) -> Result<Self, RestoreError> {
        let mut plan = RestorePlan::of(vec![restore]);
        plan.validate(&RestoreRun::with_progress(Arc::new(NoProgress))).await?;
        let mut items: BTreeMap<_, _> =
            others.into_iter().map(|it| (it.path.clone(), it)).collect();
        for (part, validation) in plan.validated_parts() {
            let planned = part.planned().map(|item| {
                let action = match item.action {
                    RestoreAction::Unchanged => UndoAction::Unchanged,
                    RestoreAction::Skip => UndoAction::Keep,
                    RestoreAction::Conflict => UndoAction::Conflict,
                    _ => UndoAction::Revert,
                };
                let mut reason = [&[item.reason.to_owned()], item.changes].concat().join("; ");
                if item.action == RestoreAction::Refused {
                    reason.insert_str(0, "this will fail: ");
                }
                let view = UndoItem::new(String::from_utf8_lossy(item.path), action, reason);
                let failure =
                    (item.cause == Some(super::DATA_LOSS)).then(|| FailureReason::DataLoss.into());
                UndoItem { data_loss: item.is_data_loss_conflict(), failure, ..view }
            });
            let extras = part.extras().into_iter().map(|extra| {
                let action = if extra.is_deleted { UndoAction::Delete } else { UndoAction::Keep };
                UndoItem::new(extra.path, action, extra.reason)
            });
            for mut item in planned.chain(extras) {
                if let Some(failure) = validation.failures.get(&item.path) {
                    item.reason += &format!("; this will fail: {failure}");
                }
                if matches!(item.action, UndoAction::Keep | UndoAction::Conflict) {
                    item.failure = item.failure.or_else(|| items.get(&item.path)?.failure.clone());
                }
                items.insert(item.path.clone(), item);
            }
            for difference in part.differences().await? {
                let item =
                    items.get_mut(&difference.path).filter(|it| it.action != UndoAction::Keep);
                item.into_iter().for_each(|it| it.lines.clone_from(&difference.rendered.lines));
            }
        }
        Ok(Self { plan, items: items.into_values().collect() })
    }
}

impl TargetUndo for RestoreUndo<'_> {
    fn items(&self) -> &[UndoItem] {
        &self.items
    }

    fn warnings(&self) -> Vec<String> {
        let reports = self.plan.validated_parts().flat_map(|(_, checked)| &checked.report);
        let missing =
            reports.flat_map(|it| &it.missing_data).map(|it| format!("expected result: {it}"));
        let warnings = self.plan.parts().flat_map(|part| part.warnings()).chain(missing);
        self.plan.precautions().into_iter().chain(warnings).collect()
    }

    fn apply<'a>(&'a mut self, run: &'a RestoreRun<'_>) -> RestoreStep<'a, UndoOutcome> {
        Box::pin(async move {
            let mut outcome = UndoOutcome::default();
            for report in self.plan.execute(run).await? {
                outcome.safety_files.extend(report.safety_file().map(Path::to_owned));
                outcome.failed.extend(report.items.into_iter().filter(|it| it.outcome.is_bad()));
                outcome.notes.extend(report.notes.into_iter().chain(report.missing_data));
            }
            Ok(outcome)
        })
    }
}

/// The planned action for an item that a restore changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum UndoAction {
    /// The item has changed since the restore, which prevents the undo from starting.
    Conflict,
    /// The item is left as it is, although that is not its previous state.
    Keep,
    /// The item is put back.
    Revert,
    Delete,
    /// The item already has its previous state.
    Unchanged,
}

/// An item in an undo plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UndoItem {
    /// The item's name at the target, with invalid UTF-8 replaced.
    pub path: String,
    pub action: UndoAction,
    /// Human-readable reason for the action.
    pub reason: String,
    /// Whether this is a conflict that only `--allow-data-loss` resolves.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub data_loss: bool,
    /// Why a part of the restore remains, if the item is kept or is a conflict.
    #[serde(skip)]
    pub failure: Option<Failure>,
    /// The diff from the current content to the one that is put back, without secret values.
    #[serde(skip)]
    pub lines: Vec<String>,
}

/// The current state of an item that a restore planned to change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UndoItemState {
    /// As it was before the restore.
    Previous,
    /// As the restore left it.
    Restored,
    /// Neither. The text describes the change.
    Changed(String),
}

impl UndoItem {
    pub fn new(path: impl Into<String>, action: UndoAction, reason: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            action,
            reason: reason.into(),
            data_loss: false,
            failure: None,
            lines: Vec::new(),
        }
    }

    /// Decides the action for an item. `existed` is whether it existed before the restore.
    pub fn decide(
        path: String,
        existed: bool,
        state: UndoItemState,
        policy: ConflictPolicy,
    ) -> Self {
        let (change, cause) = match existed {
            true => (UndoAction::Revert, "the restore replaced or deleted it"),
            false => (UndoAction::Delete, "the restore created it"),
        };
        let (action, reason) = match (state, policy) {
            (UndoItemState::Previous, _) => {
                (UndoAction::Unchanged, "it is as before the restore".to_owned())
            }
            (UndoItemState::Restored, _) => (change, cause.to_owned()),
            (UndoItemState::Changed(how), ConflictPolicy::Fail) => (UndoAction::Conflict, how),
            (UndoItemState::Changed(how), ConflictPolicy::Skip) => (UndoAction::Keep, how),
            (UndoItemState::Changed(how), ConflictPolicy::Overwrite | ConflictPolicy::Recreate) => {
                (change, how)
            }
        };
        let remains = matches!(action, UndoAction::Conflict | UndoAction::Keep);
        Self {
            failure: remains.then(|| FailureReason::Conflict.into()),
            ..Self::new(path, action, reason)
        }
    }

    /// Leaves the item as it is.
    pub fn keep(&mut self, reason: impl Into<String>) {
        (self.action, self.reason, self.failure) = (UndoAction::Keep, reason.into(), None);
    }

    /// Leaves the item as the restore left it.
    pub fn remain(&mut self, failure: impl Into<Failure>, reason: impl Into<String>) {
        self.keep(reason);
        self.failure = Some(failure.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_items_are_touched_only_on_request() {
        use ConflictPolicy::{Fail, Overwrite, Skip};
        use UndoAction::{Conflict, Delete, Keep, Revert, Unchanged};
        let changed = UndoItemState::Changed("it was edited".to_owned());
        for (existed, state, expected) in [
            (true, UndoItemState::Previous, [Unchanged; 3]),
            (false, UndoItemState::Previous, [Unchanged; 3]),
            (true, UndoItemState::Restored, [Revert; 3]),
            (false, UndoItemState::Restored, [Delete; 3]),
            (true, changed.clone(), [Conflict, Keep, Revert]),
            (false, changed, [Conflict, Keep, Delete]),
        ] {
            let decide = |policy| UndoItem::decide(String::new(), existed, state.clone(), policy);
            let actions = [Fail, Skip, Overwrite].map(|policy| decide(policy).action);
            assert_eq!(actions, expected, "{existed} {state:?}");
        }
    }
}
