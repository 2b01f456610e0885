//! Writes objects with a temporary patch, and reverts it once the other objects exist.
//!
//! The patch pauses an operator, or lets a controller record a workload's earlier revision. An annotation
//! marks patched objects, so that the next run completes an interrupted restore.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use backup::restore::{ItemOutcome, RestoreAction};
use futures::{StreamExt, stream};
use serde_json::{Value, json};

use super::writer::{CONFLICTS_MAX, merge_patch_request};
use super::{MAX_CONCURRENT_WRITES, ObjectResult, PlanExecutor};
use crate::api::ApiFailure;
use crate::api::kinds::ServedKind;
use crate::objects::json_fields::{merge_patch_between, remove_empty_metadata};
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

    /// Reverts the patch, if the object has it.
    pub(crate) fn revert(&self, object: &mut Value) {
        if is_patched(object) {
            json_patch::merge(object, &self.inverse);
            remove_empty_metadata(object);
        }
    }
}

pub(crate) fn is_patched(object: &Value) -> bool {
    !object["metadata"]["annotations"][MARKER].is_null()
}

impl PlanExecutor<'_> {
    /// Reverts the temporary patches of the objects written since the last call, owned objects first.
    pub(crate) async fn resume_paused(&self, done: &mut BTreeMap<usize, ObjectResult>) {
        let objects = &self.plan.objects;
        let failed = done.iter().filter(|(_, result)| result.outcome.is_bad() && !result.waits);
        let incomplete: HashSet<_> =
            failed.map(|(index, _)| &objects[*index].name.namespace).collect();
        let mut batches: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (index, result) in done {
            let object = &objects[*index];
            let is_pending = !result.is_resumed
                && !matches!(result.outcome, ItemOutcome::Skipped | ItemOutcome::Failed);
            if is_pending && object.adapted.is_backed_up_paused {
                (result.outcome, result.is_resumed) = (ItemOutcome::Failed, true);
                result.lacks.push("it is still paused, because this backup was taken during an unfinished restore; to resume it, restore the backup that was used then".to_owned());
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
                    let is_blocked =
                        !patch.is_rollout && !object.adapted.always_resume && incomplete.contains(&object.name.namespace);
                    async move {
                        if let Err(cause) = self.resume(object, patch, is_blocked, result).await {
                            (result.outcome, result.expected) = (ItemOutcome::Failed, None);
                            result.lacks.push(format!(
                                "it is still paused: {cause}; to resume it, restore the same backup again by its ID"
                            ));
                        }
                    }
                },
            );
            resumed.await;
        }
    }

    async fn resume(
        &self,
        object: &PlannedObject,
        patch: &TemporaryPatch,
        is_blocked: bool,
        result: &mut ObjectResult,
    ) -> Result<(), ApiFailure> {
        if self.dry_run {
            return self.predict_resume(object, is_blocked, result).await;
        }
        let kind = served(&*self.kinds.read().await, object).ok_or(ApiFailure::NotFound)?;
        let mut live = kind.read(self.api, &object.name).await?;
        if !is_patched(&live) {
            return Ok(());
        }
        if is_blocked {
            return Err(ApiFailure::Invalid(
                "other objects in its namespace were not restored".to_owned(),
            ));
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
                    result.outcome = ItemOutcome::NotEqual;
                }
                result.lacks.push(format!(
                    "its operator will process it as changed, because its status could not be restored: {failure}"
                ));
                self.send_patch(object, &kind, &patch.inverse).await?
            }
        };
        if result.outcome == ItemOutcome::Unchanged {
            result
                .lacks
                .push("an earlier restore had left it paused, and it was resumed".to_owned());
        }
        self.restore_field_managers(object, &kind, Some(resumed), result).await;
        Ok(())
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
        let backed_up: Value = serde_json::from_slice(status).unwrap_or_default();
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
