//! A target's prediction of the result of its plan.

use std::collections::{BTreeMap, BTreeSet};

use super::{ItemOutcome, RestoreAction, TargetReport, TargetRestore};

/// The result of validating one target's plan.
#[derive(Debug, Clone, Default)]
pub struct PlanValidation {
    /// The reasons why writes would fail, by path. It omits the conflicts and refused items of the
    /// plan.
    pub failures: BTreeMap<String, String>,
    /// The items that are deleted and created again, instead of being updated.
    pub recreated: BTreeSet<String>,
    /// The reason why some or all writes could not be validated.
    pub unvalidated_reason: Option<String>,
    /// The report of the target's dry run.
    pub report: Option<TargetReport>,
}

impl PlanValidation {
    pub(super) fn of(part: &dyn TargetRestore, report: Option<TargetReport>) -> Self {
        let is_rejected =
            |action| matches!(action, RestoreAction::Conflict | RestoreAction::Refused);
        let rejected = part.planned().filter(|item| is_rejected(item.action));
        let rejected: BTreeSet<&[u8]> = rejected.map(|item| item.path).collect();
        let items = report.iter().flat_map(|report| &report.items);
        let failures = items
            .clone()
            .filter(|item| item.outcome.is_bad() && !rejected.contains(item.path.as_bytes()))
            .map(|item| (item.path.clone(), item.note.clone()))
            .collect();
        let recreated = items.filter(|item| item.outcome == ItemOutcome::Recreated);
        let recreated = recreated.map(|item| item.path.clone()).collect();
        let unvalidated_reason = part.unvalidated_reason().filter(|_| super::changes(part));
        Self { failures, recreated, unvalidated_reason, report }
    }
}
