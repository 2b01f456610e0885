//! Deletes the objects that a plan lists for deletion, unless they have changed since.

use ::kube::api::{DeleteParams, Preconditions, Request};
use futures::{StreamExt, stream};
use point::restore::{ExtraItem, ItemOutcome, ItemReport, TargetReport};
use serde_json::Value;

use super::writer::CONFLICTS_MAX;
use crate::KubeSelectionPolicy;
use crate::api::kinds::ServedKind;
use crate::api::{ApiFailure, KubeApi};
use crate::backup::source;
use crate::objects::name::ObjectName;
use crate::restore::plan::{DeletionTime, KubePlan, LiveObject, PlannedDeletion};
use crate::restore::rules::decide;

const MAX_CONCURRENT_DELETIONS: usize = 16;

impl PlannedDeletion {
    /// Plans the deletion of `object`, as the server returned it. The caller first checks
    /// [`decide::deletion_obstacle`].
    pub(crate) fn new(
        kind: &ServedKind,
        name: ObjectName,
        object: Value,
        time: DeletionTime,
        reason: &str,
    ) -> Self {
        let policy = KubeSelectionPolicy::default();
        let whole = source::backup_content(&policy, kind, &name, object.clone()).bytes;
        let live = LiveObject { whole: Some(whole), ..LiveObject::of(kind, object) };
        Self { name, kind: kind.clone(), live, time, reason: reason.to_owned(), causes: Vec::new() }
    }

    /// Returns the target-independent view of this deletion.
    pub(crate) fn view(&self) -> ExtraItem {
        ExtraItem { path: self.name.to_string(), is_deleted: true, reason: self.reason.clone() }
    }

    /// Deletes the object if it has the planned UID and content. A changed status is not a change.
    /// With `dry_run`, the server only validates the request. Returns the reason for a failure.
    pub(crate) async fn delete(&self, api: &KubeApi, dry_run: bool) -> Result<(), String> {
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
                Err(failure) => return Err(format!("it could not be deleted: {failure}")),
            };
            let is_protected = decide::deletion_obstacle(&self.kind.name, &now).is_some();
            let now = LiveObject::of(&self.kind, now);
            if is_protected || now.uid != self.live.uid || now.bytes != self.live.bytes {
                break;
            }
            version = now.version;
        }
        Err("it changed after the restore was planned, and was not deleted".to_owned())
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
                Err(note) => self.fail(deletion, note),
            }
        }
    }

    /// Cancels the deletions that follow the writes. Objects that were not restored may still need
    /// the ones that are not in the backup.
    pub(crate) fn cancel_pruning(&mut self, plan: &KubePlan) {
        for deletion in plan.deletions.iter().filter(|it| it.time == DeletionTime::AfterWrites) {
            let note = "pruning requires that all other objects are restored";
            self.fail(deletion, note.to_owned());
        }
    }

    /// Records that an object was not deleted.
    fn fail(&mut self, deletion: &PlannedDeletion, note: String) {
        let (path, outcome) = (deletion.name.to_string(), ItemOutcome::Failed);
        // The last wave, so that a failed write is reported as the cause.
        self.failed.push(ItemReport { path, outcome, note, wave: usize::MAX });
    }

    /// Adds the failures to the report's items, and the deleted paths to its details.
    pub(crate) fn add_to(self, report: &mut TargetReport) {
        report.items.extend(self.failed);
        if !self.deleted.is_empty() {
            report.details.insert("deleted".to_owned(), self.deleted.into());
        }
    }
}
