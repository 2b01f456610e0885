//! Deletes the objects that a plan lists for deletion, unless they have changed since.

use std::collections::{BTreeMap, HashSet};

use ::kube::api::{DeleteParams, Preconditions, Request};
use backup::restore::{
    ExtraItem, Failure, FailureReason, ItemOutcome, ItemReport, RestoreAction, TargetReport,
};
use futures::{StreamExt, stream};
use serde_json::Value;

use super::rejections::{classify, describe_failure};
use super::writer::CONFLICTS_MAX;
use super::{AppliedPlan, ObjectResult};
use crate::KubeSelectionPolicy;
use crate::api::kinds::ServedKind;
use crate::api::{ApiFailure, KubeApi};
use crate::backup::source;
use crate::objects::name::ObjectName;
use crate::restore::plan::{DeletionTime, KubePlan, LiveObject, PlannedDeletion};

const MAX_CONCURRENT_DELETIONS: usize = 16;

impl LiveObject {
    /// Converts an object, as the server returned it, for a safety file.
    pub(crate) fn saved(kind: &ServedKind, name: &ObjectName, object: Value) -> Self {
        let policy = KubeSelectionPolicy::default();
        let whole = source::backup_content(&policy, kind, name, object.clone()).bytes;
        Self { whole: Some(whole), ..Self::of(kind, object) }
    }
}

impl PlannedDeletion {
    /// Plans the deletion of `object`, as the server returned it.
    pub(crate) fn new(
        kind: &ServedKind,
        name: ObjectName,
        object: Value,
        time: DeletionTime,
        reason: &str,
    ) -> Self {
        let live = LiveObject::saved(kind, &name, object);
        Self { name, kind: kind.clone(), live, time, reason: reason.to_owned(), causes: Vec::new() }
    }

    /// Returns whether the cluster deletes the object, rather than the restore.
    pub(crate) const fn is_indirect(&self) -> bool {
        matches!(self.time, DeletionTime::WithCause | DeletionTime::WithRecreation)
    }

    /// Returns whether one of the deletion's causes was written, or is among the `deleted` paths.
    fn is_caused(
        &self,
        plan: &KubePlan,
        done: &BTreeMap<usize, ObjectResult>,
        deleted: &HashSet<String>,
    ) -> bool {
        self.causes.iter().any(|cause| {
            let outcome = plan.index_of(cause).and_then(|index| Some(done.get(&index)?.outcome));
            match outcome {
                Some(ItemOutcome::Recreated) => true,
                _ if self.time == DeletionTime::WithRecreation => false,
                Some(ItemOutcome::Created | ItemOutcome::Overwritten | ItemOutcome::NotEqual) => {
                    true
                }
                _ => deleted.contains(&cause.to_string()),
            }
        })
    }

    /// Returns the target-independent view of this deletion.
    pub(crate) fn view(&self) -> ExtraItem {
        ExtraItem {
            path: self.name.to_string(),
            is_deleted: true,
            reason: self.reason.clone(),
            is_prunable: false,
        }
    }

    /// Deletes the object if it has the planned UID and content. A changed status is not a change.
    /// With `dry_run`, the server only validates the request. Returns the reason for a failure.
    pub(crate) async fn delete(
        &self,
        api: &KubeApi,
        dry_run: bool,
    ) -> Result<(), (Failure, String)> {
        let namespace = self.name.namespace.as_deref();
        let (url, operation) =
            (self.kind.url(namespace), self.kind.describe_request("delete", namespace));
        let mut version = self.live.version.clone();
        for _ in 0..=CONFLICTS_MAX {
            let preconditions =
                Preconditions { uid: Some(self.live.uid.clone()), resource_version: Some(version) };
            let parameters =
                DeleteParams { dry_run, ..DeleteParams::background() }.preconditions(preconditions);
            let request = || Request::new(url.clone()).delete(&self.name.in_url(), &parameters);
            let now = match api.write(&self.name, &operation, request).await {
                Ok(_) | Err(ApiFailure::NotFound) => return Ok(()),
                Err(ApiFailure::Conflict(_)) => self.kind.read(api, &self.name).await,
                Err(failure) => Err(failure),
            };
            let now = match now {
                Ok(now) => now,
                Err(ApiFailure::NotFound) => return Ok(()),
                Err(failure) => {
                    return Err((
                        classify(&failure),
                        format!("it could not be deleted: {}", describe_failure(&failure)),
                    ));
                }
            };
            let now = LiveObject::of(&self.kind, now);
            if now.uid != self.live.uid || now.bytes != self.live.bytes {
                break;
            }
            version = now.version;
        }
        let note = "it changed after the restore was planned, and was not deleted";
        Err((FailureReason::Changed.into(), note.to_owned()))
    }
}

/// The results of a plan's deletions.
#[derive(Default)]
pub(crate) struct DeletionResults {
    /// The paths of the deleted objects.
    pub(crate) deleted: Vec<String>,
    pub(crate) failed: Vec<ItemReport>,
}

impl DeletionResults {
    /// Performs the plan's deletions that are due at `time`.
    pub(crate) async fn run(&mut self, plan: &KubePlan, time: DeletionTime, dry_run: bool) {
        let due = plan.deletions.iter().filter(|deletion| deletion.time == time);
        if dry_run && plan.validation.is_read_only {
            return self.deleted.extend(due.map(|deletion| deletion.name.to_string()));
        }
        let mut results = stream::iter(due)
            .map(|deletion| async move { (deletion, deletion.delete(&plan.api, dry_run).await) })
            .buffered(MAX_CONCURRENT_DELETIONS);
        while let Some((deletion, result)) = results.next().await {
            match result {
                Ok(()) => self.deleted.push(deletion.name.to_string()),
                Err((failure, note)) => self.fail(deletion, failure, note),
            }
        }
    }

    /// Performs the deletions that follow the writes, and records those that the cluster performs.
    /// After a failure, the remaining objects may still be needed.
    pub(crate) async fn finish(
        &mut self,
        plan: &KubePlan,
        done: &BTreeMap<usize, ObjectResult>,
        dry_run: bool,
    ) {
        // A conflict occurs only in a dry run, which then validates the deletions as usual.
        let is_conflict = |index: usize| plan.objects[index].action == RestoreAction::Conflict;
        let has_failed = done.iter().any(|(index, it)| it.outcome.is_bad() && !is_conflict(*index));
        for time in [DeletionTime::AfterWrites, DeletionTime::Last] {
            let note = match time {
                _ if has_failed => "nothing is deleted unless all other objects are restored",
                DeletionTime::Last if !self.failed.is_empty() => {
                    "it may contain an object that was not deleted"
                }
                _ => {
                    self.run(plan, time, dry_run).await;
                    continue;
                }
            };
            let due = plan.deletions.iter().filter(|deletion| deletion.time == time);
            due.for_each(|deletion| {
                self.fail(deletion, FailureReason::DeletionPostponed, note.to_owned())
            });
        }
        let deleted: HashSet<String> = self.deleted.iter().cloned().collect();
        for deletion in plan.deletions.iter().filter(|deletion| deletion.is_indirect()) {
            match deletion.is_caused(plan, done, &deleted) {
                true => self.deleted.push(deletion.name.to_string()),
                false => self.fail(
                    deletion,
                    FailureReason::DeletionPostponed,
                    format!("{} is unchanged", deletion.causes[0]),
                ),
            }
        }
    }

    /// Records that an object was not deleted.
    fn fail(&mut self, deletion: &PlannedDeletion, failure: impl Into<Failure>, note: String) {
        let report =
            ItemReport::new(deletion.name.to_string(), ItemOutcome::Failed, note).because(failure);
        // The last wave, so that a failed write is reported as the cause.
        self.failed.push(ItemReport { wave: usize::MAX, ..report });
    }

    /// Adds the failures to the report's items, and the deleted paths to its details.
    pub(crate) fn add_to(self, report: &mut TargetReport) {
        report.items.extend(self.failed);
        if !self.deleted.is_empty() {
            report.details.insert("deleted".to_owned(), self.deleted.into());
        }
    }
}

/// Removes a deletion from the plan and its prediction if none of its causes will occur, because
/// they are skipped or the server rejects them.
pub(crate) fn cancel_unneeded(plan: &mut KubePlan, predicted: &mut AppliedPlan) {
    let mut planned = HashSet::new();
    for deletion in std::mem::take(&mut plan.deletions) {
        let path = deletion.name.to_string();
        let is_caused =
            deletion.causes.is_empty() || deletion.is_caused(plan, &predicted.done, &planned);
        // An object can be deleted for two reasons.
        if is_caused && planned.insert(path.clone()) {
            plan.deletions.push(deletion);
            continue;
        }
        let results = &mut predicted.deletions;
        if let Some(index) = results.failed.iter().rposition(|it| it.path == path) {
            results.failed.remove(index);
        } else if let Some(index) = results.deleted.iter().position(|it| *it == path) {
            results.deleted.remove(index);
        }
        let excluded = plan.index_of(&deletion.name);
        if let Some(index) = excluded.filter(|_| deletion.time != DeletionTime::WithRecreation) {
            let reason = format!("it is kept, because {} is not restored", deletion.causes[0]);
            if let Some(result) = predicted.done.get_mut(&index) {
                result.note.clone_from(&reason);
            }
            plan.objects[index].reason = reason;
        }
    }
}
