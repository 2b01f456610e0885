//! Tells an autoscaler that it scaled its workload to zero. It would otherwise assume that a user
//! stopped the workload, and never start it again.

use std::collections::BTreeMap;

use backup::restore::ItemOutcome;
use serde_json::Value;

use super::rejections::describe_failure;
use super::writer::CONFLICTS_MAX;
use super::{ObjectResult, PlanExecutor};
use crate::api::ApiFailure;
use crate::objects::autoscaler::{self, SCALED_TO_ZERO};
use crate::objects::json_fields::elements;
use crate::objects::name::ObjectName;
use crate::restore::plan::IdleAutoscaler;

impl PlanExecutor<'_> {
    pub(super) async fn wake_autoscalers(&self, done: &mut BTreeMap<usize, ObjectResult>) {
        for IdleAutoscaler { name, workload, is_recorded } in &self.plan.idle_autoscalers {
            let is_restored = |index: &usize| match done.get(index).map(|it| it.outcome) {
                Some(ItemOutcome::Created | ItemOutcome::Overwritten | ItemOutcome::Recreated) => {
                    true
                }
                outcome => *is_recorded && outcome == Some(ItemOutcome::Unchanged),
            };
            let [of_workload, of_autoscaler] =
                [workload, name].map(|it| self.plan.index_of(it).filter(is_restored));
            let Some(result) = of_workload.or(of_autoscaler).and_then(|at| done.get_mut(&at))
            else {
                continue;
            };
            let replicas = match of_workload.filter(|_| self.dry_run) {
                Some(index) => self.plan.objects[index].value()["spec"]["replicas"].take(),
                None => self.read(workload).await.unwrap_or_default()["spec"]["replicas"].clone(),
            };
            if replicas != 0 {
                continue;
            }
            let note = format!(
                "{name} gets the condition {SCALED_TO_ZERO}, so that it starts the workload on demand"
            );
            match self.mark_idle(name).await {
                Ok(false) => {}
                Ok(true) | Err(ApiFailure::NotFound) if self.dry_run => result.prediction.steps.push(note),
                Ok(true) => result.lacks.push(note),
                Err(failure) => result.lacks.push(format!(
                    "{workload} has no replicas, and its autoscaler may never start it ({}); scale it to one replica once",
                    describe_failure(&failure)
                )),
            }
        }
    }

    /// Adds the condition. Returns whether it was missing.
    async fn mark_idle(&self, name: &ObjectName) -> Result<bool, ApiFailure> {
        let kind = self.plan.kinds.get(&name.kind).ok_or(ApiFailure::NotFound)?;
        let mut tries = 0;
        loop {
            let mut live = kind.read(self.api, name).await?;
            if autoscaler::is_idle(&live) == Some(true) {
                return Ok(false);
            }
            let others = elements(&live["status"]["conditions"])
                .iter()
                .filter(|it| it["type"] != SCALED_TO_ZERO);
            let conditions: Value = others.cloned().chain([autoscaler::idle_condition()]).collect();
            live["status"]["conditions"] = conditions;
            tries += 1;
            match self.sender.put_status(name, kind, &live["metadata"], &live["status"]).await {
                Err(ApiFailure::Conflict(_)) if tries <= CONFLICTS_MAX => {}
                written if self.dry_run => return written.map(|_| true),
                written => {
                    return self
                        .sender
                        .return_ownership(name, kind, Some(written?), None)
                        .await
                        .map(|()| true);
                }
            }
        }
    }
}
