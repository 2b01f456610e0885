//! The error of a restore that skips selected objects because they were being deleted at the time
//! of the backup.

use std::collections::BTreeSet;

use backup::OpenedBackup;
use backup::patterns::Patterns;
use backup::restore::{
    Advice, FailureReason, Omission, Operation, PlanTotals, RestorePlan, TargetRestore,
    TerminatingItem,
};
use backup::text::escape::plain;
use proto_types::{Code, count};

use super::before_deletion;
use super::intact_backup::{self, BackupSearch, SearchStart, flags};
use crate::Error;
use crate::backup::items::targets::{defined_namespace, object_name};
use crate::restore::{RestoreContext, RestoreMode};

/// The number of terminating namespaces and CRDs for which an error names an earlier backup.
const GROUPS_MAX: usize = 5;

/// Returns the paths of the skipped objects.
pub(crate) fn skipped(plan: &RestorePlan<'_>) -> Vec<String> {
    plan.parts().flat_map(|part| part.skipped_terminating()).collect()
}

/// Returns the error, with the commands that restore or omit the objects, and with a backup from
/// before their deletion if there is one. `is_everything` is set if nothing else is selected.
pub(crate) async fn error(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    (paths, plan): (&[String], &RestorePlan<'_>),
    is_everything: bool,
) -> Error {
    let (info, request) = (opened.info(), &context.request);
    let (code, result) = match (is_everything, request.mode) {
        (true, RestoreMode::Apply) => (Code::NothingMatches, "nothing was restored"),
        (true, _) => (Code::NothingMatches, "nothing would be restored"),
        (false, RestoreMode::Apply) => (Code::Partial, "the restore is incomplete"),
        (false, _) => (Code::Partial, "the restore would be incomplete"),
    };
    let mut message = format!(
        "{result}: it skips {} that {} being deleted at the time of backup {}, for example {}",
        count(paths.len() as u64, "selected object"),
        if paths.len() == 1 { "was" } else { "were" },
        info.id(),
        paths.first().map_or("", String::as_str),
    );
    let survey = intact_backup::survey(request, opened).await.unwrap_or_default();
    let group = |item: &TerminatingItem| {
        let listed = &opened.manifest().items[item.index];
        let namespace = defined_namespace(listed).or_else(|| object_name(listed)?.namespace);
        // A namespace consists of its objects and the Namespace itself.
        let whole =
            namespace.map(|name| (format!("/*/*/{name}/*"), format!("core/Namespace/{name}")));
        match (whole, item.group_pattern.clone()) {
            (Some((objects, own)), group)
                if group.as_ref() == Some(&objects) || listed.key.path == own.as_bytes() =>
            {
                Some(BTreeSet::from([objects, own]))
            }
            (_, group) => group.map(|pattern| BTreeSet::from([pattern])),
        }
    };
    let groups: BTreeSet<_> = survey.terminating.iter().filter_map(group).collect();
    if !is_everything && !groups.is_empty() {
        message += ". A terminating namespace or CRD may be complete only in an earlier backup";
    }
    let patterns = intact_backup::patterns(opened, &survey.terminating);
    let failure = FailureReason::WasTerminating.into();
    let rest = Omission { patterns: patterns.iter().cloned().collect(), ..Omission::default() };
    let items = patterns.iter().map(|pattern| (pattern.as_str(), &failure));
    let advice = Advice::of_items(Operation::Restore, items, Some(rest).filter(|_| !is_everything));
    let advice = advice.after(plan.precautions());
    let mut error = Error::new(code, plain(&message)).with_advice(advice);
    // The restore may have retained volumes.
    let changes = |part: &dyn TargetRestore| !PlanTotals::of(part.planned()).changes_nothing();
    if is_everything && (request.mode != RestoreMode::Apply || !plan.parts().any(changes)) {
        error = error.with_detail(proto::detail::UNCHANGED, "true");
    }
    if context.backup.is_file() || context.versions.is_some() {
        return error;
    }
    if is_everything {
        let found = before_deletion::search_instead_of(context, opened).await;
        match found.and_then(|found| found.backup) {
            Some(earlier) if earlier.caveat.is_some() && groups.len() > 1 => {}
            Some(earlier) => return earlier.add_to(error, context.observer),
            None => return error,
        }
    }
    // This backup lacks the objects that a namespace or a CRD had already lost. Each of those goes
    // back to before its own deletion, and nothing else does.
    for group in groups.into_iter().take(GROUPS_MAX) {
        let Ok(scope) = Patterns::new(&Vec::from_iter(&group)) else { continue };
        let search = BackupSearch { scope: Some(&scope), ..BackupSearch::of(context) };
        let start = SearchStart::Listed(info.sequence.get());
        if let Ok(Some(mut earlier)) = intact_backup::find(search, opened, start).await
            && earlier.is_intact()
        {
            earlier.flags += &flags("--include", &group);
            error = earlier.add_to(error, context.observer);
        }
    }
    error
}
