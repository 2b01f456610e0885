//! Makes the volumes in a plan's reach safe, and puts back the reclaim policies of rescued volumes.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use backup::restore::{ConflictPolicy, FailureReason, ItemOutcome, RestoreError};
use futures::{StreamExt, stream};
use jiff::Timestamp;
use proto_types::Code;
use serde_json::Value;

use super::rejections::describe_failure;
use super::volume_steps::{StepFailure, step_failure};
use super::{MAX_CONCURRENT_WRITES, ObjectResult, PlanExecutor};
use crate::api::ApiFailure;
use crate::objects::json_fields::text;
use crate::objects::name::ObjectName;
use crate::restore::plan::KubePlan;
use crate::restore::rules::{reach, reclaim};
use crate::restore::volume_plan::VolumeStep;
use crate::volume_guard::requests::{self, VOLUME, is_in_force};

/// Makes every volume in reach safe (invariant P2). Lists them again, because some may be new.
pub(in crate::restore) async fn secure_reach(plan: &KubePlan) -> Result<(), RestoreError> {
    if plan.volumes.safety.reach.is_empty() {
        return Ok(());
    }
    // Its notes are discarded, because the report has one line for all volumes.
    let work = PlanExecutor::new(plan, ConflictPolicy::Fail, false);
    work.secure_all().await.map_err(|(failure, note)| {
        let source = format!("{note}; no other object was changed").into();
        let remedy = Some("to continue although volumes may be erased, add --allow-data-loss");
        RestoreError::Target { code: Code::Conflict, remedy, source }.because(failure)
    })
}

impl PlanExecutor<'_> {
    async fn secure_all(&self) -> Result<(), StepFailure> {
        let listed = requests::list(&self.plan.observer, VOLUME).await;
        let mut volumes = listed.map_err(|it| step_failure("list the volumes", &it))?;
        volumes.retain(|it| self.plan.precaution_for(it).is_some());
        let patches = Vec::from_iter(volumes.iter().map(|it| self.secure(it)));
        let results: Vec<_> = stream::iter(patches).buffered(MAX_CONCURRENT_WRITES).collect().await;
        results.into_iter().collect()
    }

    async fn secure(&self, volume: &Value) -> Result<(), StepFailure> {
        let name = text(&volume["metadata"]["name"]);
        let decide = |live: &Value| Some((self.plan.precaution_for(live)?, String::new()));
        let live = match self.patch_volume(name, decide).await {
            Err(ApiFailure::NotFound) => return Ok(()),
            live => live.map_err(|it| step_failure(&format!("protect the volume {name}"), &it))?,
        };
        if self.plan.precaution_for(&live).is_some() {
            let note = format!("a webhook keeps the volume {name} from being protected");
            return Err((FailureReason::Overridden.into(), note));
        }
        let has_retained = &self.plan.volumes.safety.has_retained;
        has_retained.fetch_or(reclaim::is_retained(&live), Ordering::Relaxed);
        Ok(())
    }

    /// Whatever deleted a PVC once may delete it again, so only a guarded volume gets `Delete` back.
    pub(super) async fn put_back_policies(&self, done: &BTreeMap<usize, ObjectResult>) {
        let outcome = |name: &ObjectName| Some(done.get(&self.plan.index_of(name)?)?.outcome);
        let is_restored = |name: &ObjectName| {
            outcome(name).is_some_and(|it| !it.is_bad() && it != ItemOutcome::Skipped)
        };
        let steps = self.plan.volumes.steps.values().filter(|it| it.puts_back && !self.dry_run);
        let steps: Vec<&VolumeStep> = steps.filter(|it| is_restored(&it.claim)).collect();
        let finished =
            stream::iter(steps).for_each_concurrent(MAX_CONCURRENT_WRITES, async |step| {
                let claim =
                    self.wait_until_bound(&step.claim, &step.volume).await.unwrap_or_default();
                let is_guarded = is_in_force(self.api, &step.volume).await == Ok(true);
                let decide = |live: &Value| {
                    let (mut patch, note) = reclaim::earlier_policy(live, &claim)?;
                    if let Some(marks) = reach::guard_marks(live, Timestamp::now()) {
                        json_patch::merge(&mut patch, &marks);
                    }
                    let is_safe = is_guarded && patch["spec"][reclaim::POLICY] == "Delete";
                    is_safe.then_some((patch, note))
                };
                let (note, failure) = match self.patch_volume(&step.volume, decide).await {
                    Ok(live) if !reclaim::is_retained(&live) => return,
                    Ok(live) if reclaim::is_bound(&live, &claim) => {
                        let has_retained = &self.plan.volumes.safety.has_retained;
                        return has_retained.store(true, Ordering::Relaxed);
                    }
                    Ok(_) => ("it is not bound yet, and keeps the policy Retain".to_owned(), None),
                    Err(ApiFailure::NotFound) => (
                        "the cluster deleted it before it was bound".to_owned(),
                        Some(FailureReason::Unrestorable.into()),
                    ),
                    Err(failure) => (
                        format!("it keeps the policy Retain: {}", describe_failure(&failure)),
                        None,
                    ),
                };
                self.note_volume(&step.volume, note, failure);
            });
        finished.await;
    }
}
