//! Decides whether a finished restore succeeded, and builds the error if it did not.

use std::collections::BTreeSet;

use agent::OpenedPoint;
use agent::escape::plain;
use agent::restore::{
    ItemOutcome, OmissionReason, PlannedItemView, RestorePlan, TargetReport, TargetRestore,
};
use client::{Error, Result};
use proto_types::Code;

use super::RestoreArgs;
use super::point::{incomplete_sources, status_word};
use crate::output::count;
use crate::views::restore::RestoreTargetOutput;

/// Returns an error if a target skipped every requested item.
pub(super) fn all_skipped_error(
    opened: &OpenedPoint,
    plan: &RestorePlan<'_>,
    arguments: &RestoreArgs,
) -> Option<Error> {
    let (example, left_out) = plan.parts().find_map(all_skipped)?;
    let (path, reason) = (plain(&String::from_utf8_lossy(example.path)), plain(example.reason));
    let words = format!(
        "nothing was restored: every selected item was skipped, for example {path} ({reason})"
    );
    let error = Error::new(Code::NothingMatches, words);
    let sequence = opened.info().sequence.get();
    if sequence < 2 || left_out != OmissionReason::Ending {
        return Some(error.with_remedy("select the items by name with --include"));
    }
    let earlier = format!("{}@{}", plain(&opened.info().cluster_name), sequence - 1);
    Some(error.with_remedy(format!(
        "restore an earlier backup: for example, {} if that backup has not been pruned",
        arguments.how_to_select(&earlier)
    )))
}

/// Returns an example item if a part of the plan skips all of its selected items.
fn all_skipped(part: &dyn TargetRestore) -> Option<(PlannedItemView<'_>, OmissionReason)> {
    let mut asked = part.planned().filter(|planned| !planned.is_companion);
    let first = asked.next()?;
    let left_out = first.left_out?;
    asked.all(|planned| planned.left_out.is_some()).then_some((first, left_out))
}

/// Fails if any report has items that failed, differ or could not be compared.
pub(super) fn check(told: &[RestoreTargetOutput]) -> Result<()> {
    let mut reports = told.iter().filter_map(|told| told.report.as_ref());
    match reports.find_map(|report| Some((report, report.problem()?))) {
        Some((report, code)) => Err(problem(report, code)),
        None => Ok(()),
    }
}

fn problem(report: &TargetReport, code: Code) -> Error {
    let example = report.first_bad().map(|item| format!("{} ({})", plain(&item.path), item.note));
    let words = match (code, report.count(ItemOutcome::Failed)) {
        (Code::Partial, 0) => {
            let unread = report.count(ItemOutcome::NotCompared);
            format!("{} could not be compared with the backup", count(unread as u64, "item"))
        }
        (Code::Partial, failed) => {
            format!("{} could not be restored", count(failed as u64, "item"))
        }
        _ => {
            let unequal = report.count(ItemOutcome::NotEqual);
            format!("{} did not match the backup after the restore", count(unequal as u64, "item"))
        }
    };
    let remedy = "fix the problems that the report lists, then run the restore again";
    let advice = report.advice.iter().map(String::as_str);
    let remedy = std::iter::once(remedy).chain(advice).collect::<Vec<_>>().join("; ");
    let example = example.unwrap_or_default();
    Error::new(code, format!("{words}, for example {example}")).with_remedy(remedy)
}

/// Fails if a fully restored source is not complete in the backup, because data may then be
/// missing. `advice` names a complete backup.
pub(super) fn require_complete(
    opened: &OpenedPoint,
    restored: &BTreeSet<String>,
    advice: Option<String>,
) -> Result<()> {
    let mut not_proved = incomplete_sources(opened).into_iter();
    let Some(proof) = not_proved.find(|proof| restored.contains(&proof.source)) else {
        return Ok(());
    };
    // A safety file holds only overwritten data, and is already labeled as such.
    if opened.is_safety_file() {
        return Ok(());
    }
    let (source, state, reason) = (plain(&proof.source), status_word(&proof), plain(&proof.reason));
    Err(Error::new(
        Code::Partial,
        format!(
            "the restore finished, but data may be missing because source {source} is {state} in this \
             backup: {reason}"
        ),
    )
    .with_remedy(advice.unwrap_or_else(|| {
        "run `strongroom backup list` to find an earlier complete backup, and `strongroom backup diff` to \
         compare the two".to_owned()
    })))
}
