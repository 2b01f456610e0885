//! Replaces terminating PVs, and checks that restored PVCs are bound to the volumes that still existed.

use std::collections::BTreeMap;
use std::time::Instant;

use ::kube::api::{PostParams, Request};
use backup::restore::{FailureReason, ItemOutcome, RestoreAction};
use futures::{StreamExt, stream};
use proto_types::lock;
use serde_json::{Value, json};

use super::volume_steps::{BINDING_DEADLINE, MANAGER};
use super::{MAX_CONCURRENT_WRITES, ObjectResult, POLL_INTERVAL, PlanExecutor};
use crate::api::ApiFailure;
use crate::objects::{normalize, terminating};
use crate::restore::rules::reclaim;
use crate::restore::volume_plan::volume_name;
use crate::volume_guard::marks::ERASE_AFTER;

/// The step for a PVC that stays pending.
pub(super) const CHECK_BINDER: &str =
    "check its events, and that kube-controller-manager is running";

impl PlanExecutor<'_> {
    /// Replaces a terminating PV, which no node can attach, with a retained copy. `Retain` lets the
    /// PV go without its disk.
    pub(super) async fn recreate_volume(&self, volume: &str) -> Result<(), ApiFailure> {
        let name = volume_name(volume);
        let kind = self.plan.kinds.get(&name.kind).ok_or(ApiFailure::NotFound)?;
        let create = async |live: &Value, dry_run: bool| {
            let metadata = json!({"name": volume, "labels": live["metadata"]["labels"],
                "annotations": live["metadata"]["annotations"]});
            let mut copy = json!({"metadata": metadata, "spec": live["spec"]});
            json_patch::merge(
                &mut copy,
                &json!({"metadata": {"annotations": {ERASE_AFTER: null}}}),
            );
            let parameters = PostParams { dry_run, field_manager: Some(MANAGER.to_owned()) };
            let request = || {
                Request::new(kind.url(None)).create(&parameters, normalize::encode(&copy).to_vec())
            };
            self.api.write(&name, &kind.describe_request("create", None), request).await
        };
        // The server checks permissions and admission before it finds that the name is taken.
        match create(&self.read(&name).await?, true).await {
            Ok(_) | Err(ApiFailure::Conflict(_)) => {}
            Err(failure) => return Err(failure),
        }
        let live = self.patch_volume(volume, reclaim::retention).await?;
        if self.dry_run || terminating::deletion_timestamp(&live).is_none() {
            return Ok(());
        }
        let begun = Instant::now();
        while self.read(&name).await != Err(ApiFailure::NotFound)
            && begun.elapsed() < BINDING_DEADLINE
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        create(&live, false).await?;
        self.note_volume(volume, "it is created again for the same disk".to_owned(), None);
        Ok(())
    }

    /// Waits for the PVCs that get an existing volume, and fails those that stay pending.
    pub(super) async fn confirm_bindings(&self, done: &mut BTreeMap<usize, ObjectResult>) {
        let plan = self.plan;
        let claims = done.iter_mut().filter(|_| !self.dry_run).filter_map(|(index, result)| {
            let claim = &plan.objects[*index];
            let volume = claim.volume()?;
            let name = volume_name(&volume);
            let is_new = plan
                .index_of(&name)
                .is_some_and(|at| plan.objects[at].action == RestoreAction::Create);
            let is_due = claim.action == RestoreAction::Create
                || claim.target.is_swapped
                || plan.volume_step(&name.to_string()).is_some_and(|it| it.attaches);
            // The report already says why these stay pending.
            let is_explained = result.outcome.is_bad()
                || result.outcome == ItemOutcome::Skipped
                || plan.pending_claims.contains(&claim.name)
                || plan.volumes.unchecked.contains(&claim.name)
                || lock(&self.volumes).changes.get(&volume).is_some_and(|it| it.1.is_some());
            (is_due && !is_new && !is_explained).then_some((&claim.name, volume, result))
        });
        let confirmations = claims.map(|(claim, volume, result)| async move {
            if self.wait_until_bound(claim, &volume).await.is_some() {
                lock(&self.volumes).bound.insert(volume);
                return;
            }
            // The comparison reports a PVC that was deleted or replaced.
            let live = self.read(claim).await.unwrap_or_default();
            if live["spec"]["volumeName"] == volume
                && terminating::deletion_timestamp(&live).is_none()
            {
                result.outcome = ItemOutcome::NotEqual;
                result.failure = Some(FailureReason::Blocked.with_step(CHECK_BINDER));
                result.note = format!("it is not bound to the volume {volume}");
            }
        });
        let confirmations = stream::iter(Vec::from_iter(confirmations));
        confirmations.buffer_unordered(MAX_CONCURRENT_WRITES).collect::<()>().await;
    }
}
