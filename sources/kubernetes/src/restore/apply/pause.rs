//! Writes objects with a temporary patch, and reverts it once the other objects exist.
//!
//! The patch pauses an operator, or lets a controller record a workload's earlier revision. An annotation
//! marks patched objects, so that the next run completes an interrupted restore.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use backup::restore::{Failure, FailureReason, ItemOutcome, RestoreAction};
use futures::{StreamExt, stream};
use serde_json::{Value, json};

use super::rejections::{classify, describe_failure};
use super::withheld::{depends_on, failed_data};
use super::writer::{CONFLICTS_MAX, merge_patch_request};
use super::{MAX_CONCURRENT_WRITES, ObjectResult, PlanExecutor};
use crate::api::ApiFailure;
use crate::api::kinds::ServedKind;
use crate::objects::json_fields::{merge_patch_between, remove_empty_metadata};
use crate::objects::name::ObjectName;
use crate::objects::operator_rules::status_fields;
use crate::restore::plan::{PlannedObject, TemporaryPatch, served};

const MARKER: &str = "strongroom.internal/restoring";
/// Timeout for a controller to process a new workload, which normally takes under a second.
const CONTROLLER_DEADLINE: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl TemporaryPatch {
    pub(crate) fn between(object: &Value, patched: &Value, is_rollout: bool) -> Self {
        let with_marker = |object: &Value, value: Value| {
            let mut object = object.clone();
            json_patch::merge(&mut object, &json!({"metadata": {"annotations": {MARKER: value}}}));
            object
        };
        let (object, patched) =
            (with_marker(object, Value::Null), with_marker(patched, "true".into()));
        let (forward, inverse) =
            (merge_patch_between(&object, &patched), merge_patch_between(&patched, &object));
        Self { forward, inverse, is_rollout, is_applied: false }
    }

    pub(crate) fn apply(&self, object: &mut Value) {
        json_patch::merge(object, &self.forward);
    }

    /// Returns whether the object has the marker, although something else has resumed it.
    pub(crate) fn is_lifted(&self, object: &Value) -> bool {
        !self.is_rollout && is_patched(object) && !has_any_field(object, &self.forward)
    }

    /// Reverts the patch, if the object has it.
    pub(crate) fn revert(&self, object: &mut Value) {
        if is_patched(object) {
            json_patch::merge(object, &self.inverse);
            remove_empty_metadata(object);
        }
    }
}

/// Returns whether the object has any of the values that a merge patch sets, other than the marker.
fn has_any_field(object: &Value, patch: &Value) -> bool {
    patch.as_object().map_or_else(
        || object == patch,
        |fields| fields.iter().any(|(key, it)| key != MARKER && has_any_field(&object[key], it)),
    )
}

/// Removes the marker from an object that has none of the fields of its rules' `pauses`.
pub(crate) fn remove_stale_marker(object: &mut Value, mut pauses: impl Iterator<Item = Value>) {
    if is_patched(object) && !pauses.any(|it| has_any_field(object, &it)) {
        json_patch::merge(object, &json!({"metadata": {"annotations": {MARKER: null}}}));
        remove_empty_metadata(object);
    }
}

pub(crate) fn is_patched(object: &Value) -> bool {
    !object["metadata"]["annotations"][MARKER].is_null()
}

impl PlanExecutor<'_> {
    /// Reverts the temporary patches of the objects written since the last call, owned objects first.
    pub(crate) async fn resume_paused(&self, done: &mut BTreeMap<usize, ObjectResult>) {
        let objects = &self.plan.objects;
        let failed = &failed_data(self.plan, done);
        let mut batches: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (index, result) in done {
            let object = &objects[*index];
            let is_pending = !result.is_resumed
                && !matches!(result.outcome, ItemOutcome::Skipped | ItemOutcome::Failed);
            if is_pending && object.adapted.is_backed_up_paused {
                (result.outcome, result.is_resumed) = (ItemOutcome::Failed, true);
                let step = "to resume it, restore the backup that the unfinished restore used";
                result.failure = Some(FailureReason::Unrestorable.with_step(step));
                let note = "it is still paused, because this backup was taken during an unfinished restore";
                result.lacks.push(note.to_owned());
            }
            // A write can fail after its first request has paused the object.
            let may_be_paused = object.adapted.always_resume
                && object.action == RestoreAction::Overwrite
                && !result.is_resumed;
            if let Some(patch) =
                object.adapted.pause.as_ref().filter(|_| is_pending || may_be_paused)
            {
                result.is_resumed = true;
                batches
                    .entry((object.backup.owners.is_empty(), object.adapted.order))
                    .or_default()
                    .push((object, patch, result));
            }
        }
        for batch in batches.into_values() {
            let resumed = stream::iter(batch).for_each_concurrent(
                MAX_CONCURRENT_WRITES,
                |(object, patch, result)| {
                    let may_wait = !patch.is_rollout
                        && !object.adapted.always_resume
                        && (object.action.writes() || object.target.is_paused);
                    let blocker = failed
                        .iter()
                        .find(|other| may_wait && depends_on(object, other))
                        .map(|it| &it.name);
                    async move {
                        let (failure, cause): (Failure, String) =
                            match self.resume(object, patch, blocker, result).await {
                                Ok(None) => return,
                                Ok(Some(blocker)) => (
                                    FailureReason::LeftPaused.into(),
                                    format!("it depends on {blocker}, which was not restored"),
                                ),
                                Err(failure) => (classify(&failure), describe_failure(&failure)),
                            };
                        (result.outcome, result.expected) = (ItemOutcome::Failed, None);
                        result.failure.get_or_insert(failure);
                        result.lacks.push(format!("it is still paused: {cause}"));
                    }
                },
            );
            resumed.await;
        }
    }

    /// Reverts an object's patch. Returns `blocker` if that keeps the object paused.
    async fn resume<'b>(
        &self,
        object: &PlannedObject,
        patch: &TemporaryPatch,
        blocker: Option<&'b ObjectName>,
        result: &mut ObjectResult,
    ) -> Result<Option<&'b ObjectName>, ApiFailure> {
        if self.dry_run {
            let stays_paused = self.predict_resume(object, blocker.is_some(), result).await;
            return Ok(blocker.filter(|_| stays_paused));
        }
        let kind = served(&*self.kinds.read().await, object).ok_or(ApiFailure::NotFound)?;
        let mut live = kind.read(self.api, &object.name).await?;
        if !is_patched(&live) || blocker.is_some() {
            return Ok(blocker.filter(|_| is_patched(&live)));
        }
        let started = Instant::now();
        while patch.is_rollout && live["status"]["observedGeneration"].is_null() {
            if started.elapsed() > CONTROLLER_DEADLINE {
                result.lacks.push("its rollout state was not restored, because kube-controller-manager did not process it in time".to_owned());
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            live = kind.read(self.api, &object.name).await?;
        }
        let resumed = match self.resume_as_processed(object, &kind, patch).await {
            Ok(Some(resumed)) => resumed,
            Ok(None) => self.send_patch(object, &kind, &patch.inverse).await?,
            Err(failure) => {
                if result.outcome != ItemOutcome::Failed {
                    (result.outcome, result.failure) =
                        (ItemOutcome::NotEqual, Some(classify(&failure)));
                }
                result.lacks.push(format!(
                    "its operator will process it as changed, because its status could not be restored: {failure}"
                ));
                self.send_patch(object, &kind, &patch.inverse).await?
            }
        };
        if result.outcome == ItemOutcome::Unchanged && object.target.is_paused {
            result
                .lacks
                .push("an earlier restore had left it paused, and it was resumed".to_owned());
        }
        self.restore_field_managers(object, &kind, Some(resumed), result).await;
        Ok(None)
    }

    /// Resumes an object so that its operator sees no change: the backed-up status first gets the
    /// generation that resuming will produce. Returns `None` if no rule asks for this.
    async fn resume_as_processed(
        &self,
        object: &PlannedObject,
        kind: &ServedKind,
        patch: &TemporaryPatch,
    ) -> Result<Option<Value>, ApiFailure> {
        let (Some(field), Some(status), true) =
            (&object.adapted.status_generation, &object.backup.status, kind.has_status)
        else {
            return Ok(None);
        };
        let backed_up: Value = backup::json::parse(status).unwrap_or_default();
        let changes_spec =
            patch.inverse.as_object().is_some_and(|it| it.keys().any(|key| key != "metadata"));
        let attempt = async || {
            let mut live = kind.read(self.api, &object.name).await?;
            let mut status = live["status"].take();
            json_patch::merge(&mut status, &backed_up);
            let generation = live["metadata"]["generation"].as_u64().unwrap_or_default();
            status_fields::set_generation(&mut status, field, generation + u64::from(changes_spec));
            let written =
                self.sender.put_status(&object.name, kind, &live["metadata"], &status).await?;
            // The resource version ensures that the operator has not replaced the status since.
            let mut inverse = patch.inverse.clone();
            inverse["metadata"]["resourceVersion"] = written["metadata"]["resourceVersion"].clone();
            self.send_patch(object, kind, &inverse).await
        };
        let mut tries = 0;
        loop {
            tries += 1;
            match attempt().await {
                Err(ApiFailure::Conflict(_)) if tries <= CONFLICTS_MAX => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                resumed => return resumed.map(Some),
            }
        }
    }

    async fn send_patch(
        &self,
        object: &PlannedObject,
        kind: &ServedKind,
        patch: &Value,
    ) -> Result<Value, ApiFailure> {
        let namespace = object.name.namespace.as_deref();
        let request = || merge_patch_request(kind, &object.name, patch);
        self.api.write(&object.name, &kind.describe_request("patch", namespace), request).await
    }
}
