//! The error of a restore that skips selected objects because they were being deleted at the time
//! of the backup.

use std::collections::{BTreeSet, HashSet};

use backup::OpenedBackup;
use backup::restore::{
    Advice, FailureReason, Omission, Operation, PlanTotals, RestorePlan, TargetRestore,
};
use backup::text::escape::plain;
use bundle::Item;
use proto_types::{Code, count};
use source_kubernetes::restore::terminating_items;

use super::search::other_backups;
use crate::Error;
use crate::backup::items::targets::{is_deleted, pattern};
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
    let (items, selected) =
        (&opened.manifest().items, context.options.choice.matching_indexes(opened).await);
    let mut selected = selected.unwrap_or_default();
    selected.retain(|index| sources::kind_of_object(&items[*index]).is_some());
    let terminating = terminating_items(opened, &selected).await.unwrap_or_default();
    if !is_everything && terminating.iter().any(|it| it.1.is_some()) {
        message += ". A terminating namespace or CRD may be complete only in an earlier backup";
    }
    let patterns =
        terminating.iter().map(|it| it.1.clone().unwrap_or_else(|| pattern(&items[it.0], info)));
    let patterns = BTreeSet::from_iter(patterns);
    let failure = FailureReason::WasTerminating.into();
    let rest = Omission { patterns: patterns.iter().cloned().collect(), ..Omission::default() };
    let failed = patterns.iter().map(|pattern| (pattern.as_str(), &failure));
    let advice =
        Advice::of_items(Operation::Restore, failed, Some(rest).filter(|_| !is_everything));
    let advice = advice.after(plan.precautions());
    let mut error = Error::new(code, plain(&message)).with_advice(advice);
    // The restore may have retained volumes.
    let changes = |part: &dyn TargetRestore| !PlanTotals::of(part.planned()).changes_nothing();
    if is_everything && (request.mode != RestoreMode::Apply || !plan.parts().any(changes)) {
        error = error.with_detail(proto::detail::UNCHANGED, "true");
    }
    // A namespace or a CRD has already lost the objects that this backup does not list.
    let keys = HashSet::<_>::from_iter(terminating.iter().map(|it| &items[it.0].key));
    let doomed =
        HashSet::<_>::from_iter(items.iter().filter(|it| is_deleted(it)).map(|it| &it.key.path));
    let is_wanted = |item: &Item| {
        let containers =
            sources::kind_of_object(item).map(|kind| (kind.loss.containers)(&item.key.path));
        keys.contains(&item.key) || containers.iter().flatten().any(|path| doomed.contains(path))
    };
    error.with_choices(other_backups(context, opened, &is_wanted).await.choices)
}
