//! Counts the items of a restore for the audit log.

use std::collections::HashMap;

use proto::v1::RestoreCounts;

use super::{ItemOutcome, RestoreAction, TargetReport, TargetRestore};

/// Counts a target's items by their reported outcome, or otherwise by their planned action. A report
/// may list only the items with problems.
pub fn count_outcomes(
    counts: &mut RestoreCounts,
    part: &dyn TargetRestore,
    report: Option<&TargetReport>,
) {
    let reported = report.iter().flat_map(|report| &report.items);
    let mut reported: HashMap<&str, ItemOutcome> =
        reported.map(|item| (item.path.as_str(), item.outcome)).collect();
    for item in part.planned() {
        let planned = match item.action {
            RestoreAction::Create => ItemOutcome::Created,
            RestoreAction::Overwrite | RestoreAction::Adjust => ItemOutcome::Overwritten,
            RestoreAction::Unchanged => ItemOutcome::Unchanged,
            RestoreAction::Skip => ItemOutcome::Skipped,
            RestoreAction::Conflict | RestoreAction::Refused => ItemOutcome::Failed,
        };
        let count = match reported.remove(&*String::from_utf8_lossy(item.path)).unwrap_or(planned) {
            ItemOutcome::Created => &mut counts.created,
            ItemOutcome::Overwritten | ItemOutcome::Recreated => &mut counts.overwritten,
            ItemOutcome::Unchanged => &mut counts.unchanged,
            ItemOutcome::Skipped => &mut counts.skipped,
            ItemOutcome::Failed | ItemOutcome::NotEqual | ItemOutcome::NotCompared => {
                &mut counts.failed
            }
        };
        *count += 1;
    }
    // The log has no count of deletions. A deletion that failed is counted below.
    let deleted = part.extras().into_iter().filter(|extra| extra.is_deleted);
    counts.overwritten +=
        deleted.filter(|extra| !reported.contains_key(extra.path.as_str())).count() as u64;
    counts.failed += reported.values().filter(|outcome| outcome.is_bad()).count() as u64;
}
