//! The error of a restore that skips selected objects because they were being deleted at the time
//! of the backup.

use backup::OpenedBackup;
use backup::restore::{Advice, ConflictPolicy, FailureReason, Omission, Operation, RestorePlan};
use backup::text::escape::plain;
use proto_types::{Code, count};

use super::before_deletion;
use super::intact_backup::{self, BackupSearch, SearchStart, flags};
use crate::Error;
use crate::restore::{RestoreContext, RestoreMode};

/// Returns the paths of the skipped objects.
pub(crate) fn skipped(plan: &RestorePlan<'_>) -> Vec<String> {
    plan.parts().flat_map(|part| part.skipped_terminating()).collect()
}

/// Returns the error, with the commands that restore or omit the objects, and with a backup from
/// before their deletion if there is one. `is_everything` is set if nothing else is selected.
pub(crate) async fn error(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    paths: &[String],
    is_everything: bool,
) -> Error {
    let (info, request) = (opened.info(), &context.request);
    let (code, result) = match (is_everything, request.mode) {
        (true, RestoreMode::Apply) => (Code::NothingMatches, "nothing was restored"),
        (true, _) => (Code::NothingMatches, "nothing would be restored"),
        (false, RestoreMode::Apply) => (Code::Partial, "the restore is incomplete"),
        (false, _) => (Code::Partial, "the restore would be incomplete"),
    };
    let message = format!(
        "{result}: it skips {} that {} being deleted at the time of backup {}, for example {}",
        count(paths.len() as u64, "selected object"),
        if paths.len() == 1 { "was" } else { "were" },
        info.id(),
        paths.first().map_or("", String::as_str),
    );
    let survey = intact_backup::survey(request, opened).await.unwrap_or_default();
    let patterns = intact_backup::patterns(opened, &survey.terminating);
    let failure = FailureReason::WasTerminating.into();
    let rest = Omission { patterns: patterns.iter().cloned().collect(), ..Omission::default() };
    let items = patterns.iter().map(|pattern| (pattern.as_str(), &failure));
    let advice = Advice::of_items(Operation::Restore, items, Some(rest).filter(|_| !is_everything));
    let mut error = Error::new(code, plain(&message)).with_advice(advice);
    if is_everything {
        error = error.with_detail(proto::detail::UNCHANGED, "true");
    }
    let sequence = info.sequence.get();
    let found = if is_everything {
        before_deletion::search_instead_of(context, opened).await.and_then(|found| found.backup)
    } else if context.backup.is_file() {
        None
    } else {
        // The rest of the selection exists, so only the start of these deletions matters.
        let start = SearchStart::Listed(sequence);
        intact_backup::find(BackupSearch::of(context), opened, start).await.ok().flatten()
    };
    let Some(mut earlier) = found.filter(|it| it.sequence != sequence) else { return error };
    // The other objects exist in the target, in versions that may be newer.
    match request.on_conflict {
        _ if is_everything => {}
        ConflictPolicy::Fail => earlier.flags += " --on-conflict skip",
        ConflictPolicy::Skip => {}
        ConflictPolicy::Overwrite | ConflictPolicy::Recreate => {
            earlier.flags += &flags("--include", &patterns)
        }
    }
    earlier.add_to(error, context.observer)
}
