//! The plan that reverses one target's part of a restore, and the decision for each item.

use std::path::{Path, PathBuf};

use serde::Serialize;

use super::{ConflictPolicy, ItemReport, RestoreRun, RestoreStep};
use crate::opened::OpenedPoint;
use crate::source::KubeConnection;

/// The inputs for planning the undo of one target.
#[derive(Clone, Copy)]
pub struct UndoInputs<'p> {
    /// The record from before the first write.
    pub record: &'p OpenedPoint,
    /// The record from after the last write, if the restore got that far.
    pub result: Option<&'p OpenedPoint>,
    /// The safety file, if the record needs it and it still exists.
    pub safety_file: Option<&'p OpenedPoint>,
    /// The action for items that have changed since the restore.
    pub on_conflict: ConflictPolicy,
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
        Self { path, action, reason }
    }

    /// Leaves the item as it is.
    pub fn keep(&mut self, reason: impl Into<String>) {
        (self.action, self.reason) = (UndoAction::Keep, reason.into());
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
