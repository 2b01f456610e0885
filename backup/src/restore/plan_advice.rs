//! Collects the failed items of a restore for its advice, and selects everything else.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Advice, Failure, FailureReason, Omission, Operation, PlannedItemView, RestoreAction,
    RestoreOutcome, RestorePlan, RestoreVerdict, TargetRestore,
};
use crate::patterns::escaped;

/// For more failed items, the patterns name whole directories where they can.
const PATTERNS_MAX: usize = 5;

/// The failed items of one target, by path.
type FailedItems = BTreeMap<String, Failure>;

impl RestorePlan<'_> {
    /// Returns the advice for the conflicts that prevent this restore from starting.
    pub fn conflict_advice(&self) -> Advice {
        let conflicts = |part: &dyn TargetRestore| -> FailedItems {
            let items = part
                .planned()
                .filter(|it| it.action == RestoreAction::Conflict || it.is_detached());
            let failure =
                |item: &PlannedItemView<'_>| match (item.is_data_loss_conflict(), item.is_fixed) {
                    (true, _) => FailureReason::DataLoss.into(),
                    _ if item.is_detached() => FailureReason::VolumeDetached.into(),
                    (false, true) => FailureReason::Blocked.with_step(super::error::MOVE_AWAY),
                    (false, false) => FailureReason::Conflict.into(),
                };
            let items = items.map(|it| (String::from_utf8_lossy(it.path).into(), failure(&it)));
            let deleted = part.extras().into_iter().filter(|extra| extra.is_deleted);
            deleted
                .map(|it| (it.path, FailureReason::DeletionPostponed.into()))
                .chain(items)
                .collect()
        };
        self.advice(&Vec::from_iter(self.parts().map(conflicts)), true)
    }

    /// See [`TargetRestore::precaution`].
    pub fn precautions(&self) -> Vec<String> {
        self.parts().filter_map(|part| part.precaution()).collect()
    }

    /// `failed` has one entry for each part. With `omits`, the advice offers to leave them out.
    fn advice(&self, failed: &[FailedItems], omits: bool) -> Advice {
        let items = failed.iter().flatten().map(|(path, failure)| (path.as_str(), failure));
        let rest = (omits && failed.iter().any(|it| !it.is_empty())).then(|| self.rest(failed));
        Advice::of_items(Operation::Restore, items, rest.flatten()).after(self.precautions())
    }

    /// Selects the items that have not failed. Returns `None` if there are none, or if a failed item
    /// cannot be left out.
    fn rest(&self, failed: &[FailedItems]) -> Option<Omission> {
        let (mut omitted, mut kept, mut paused) = (Vec::new(), BTreeSet::new(), Vec::new());
        for (part, failed) in self.parts().zip(failed) {
            let mut paths = excludable_paths(part);
            for (path, failure) in failed {
                match failure.reason {
                    FailureReason::LeftPaused => paused.push(path.clone()),
                    FailureReason::DeletionPostponed => {}
                    _ if part.is_indivisible() => return None,
                    // A conflict policy also skips what no pattern can name, such as the target directory.
                    FailureReason::Conflict => omitted.extend(paths.remove(path)),
                    _ => omitted.push(paths.remove(path)?),
                }
            }
            let others = part.planned().filter(|it| !it.is_companion && it.left_out.is_none());
            if others.into_iter().any(|it| paths.contains_key(&*String::from_utf8_lossy(it.path))) {
                kept.extend(paths.into_values());
            }
        }
        // A directory remains only because of its contents.
        let has_rest = kept.iter().any(|path| !omitted.iter().any(|it| is_below(it, path)));
        has_rest.then(|| Omission { patterns: patterns(&omitted, &kept), paused })
    }
}

impl RestoreOutcome<'_> {
    /// Returns the advice for the items that failed, or that a preview expects to fail.
    pub fn advice(&self) -> Advice {
        if self.plan.conflicts() > 0
            && self.plan.parts().any(|part| part.planned().any(|it| it.is_detached()))
        {
            return self.plan.conflict_advice();
        }
        let failed =
            self.plan.validated_parts().zip(&self.outputs).map(|((_, checked), output)| {
                let items =
                    output.report.iter().chain(&checked.report).take(1).flat_map(|it| &it.items);
                items.filter_map(|item| Some((item.path.clone(), item.failure.clone()?))).collect()
            });
        let fails = !matches!(self.verdict, RestoreVerdict::Restored | RestoreVerdict::Previewed)
            || self.plan.predicted_failures() > 0;
        let failed: Vec<FailedItems> = failed.collect();
        // An unrestorable item holds nothing back, so a run has restored everything else already.
        let is_finished = matches!(self.verdict, RestoreVerdict::ItemsFailed { .. })
            && failed.iter().flatten().all(|(_, it)| it.reason == FailureReason::Unrestorable);
        self.plan.advice(&failed, fails && !is_finished)
    }
}

/// Returns, for each item that can be left out, the path that an exclude pattern must match.
pub fn excludable_paths(part: &dyn TargetRestore) -> BTreeMap<String, Vec<u8>> {
    let deleted = part.extras().into_iter().filter(|extra| extra.is_deleted);
    let deleted = deleted.map(|extra| (extra.path.clone(), extra.path.into_bytes()));
    part.excludable().into_iter().chain(deleted).collect()
}

fn is_below(path: &[u8], directory: &[u8]) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.starts_with(b"/"))
}

/// Returns patterns that match all `omitted` paths. They name no directory with a `kept` one.
pub(super) fn patterns(omitted: &[Vec<u8>], kept: &BTreeSet<Vec<u8>>) -> Vec<String> {
    let is_unused = |directory: &&[u8]| {
        let first = kept.range([directory, &b"/"[..]].concat()..).next();
        !kept.contains(*directory) && !first.is_some_and(|path| is_below(path, directory))
    };
    let pattern = |path: &Vec<u8>| {
        let directories = (1..path.len()).filter(|at| path[*at] == b'/').map(|at| &path[..at]);
        let whole = directories.filter(|_| omitted.len() > PATTERNS_MAX).find(is_unused);
        let pattern = escaped(whole.unwrap_or(path));
        // A bare name would match at any depth, and a leading dash would be read as a flag.
        if pattern.contains('/') && !pattern.starts_with('-') {
            pattern
        } else {
            format!("/{pattern}")
        }
    };
    omitted.iter().map(pattern).collect::<BTreeSet<_>>().into_iter().collect()
}
