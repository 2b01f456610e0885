//! Replaces the PVCs of a workload, to bind them to the volumes that they have in the backup.
//!
//! Nothing is deleted until all their volumes are retained and the earlier ones are reserved. After
//! that, any new PVC with the same name gets the earlier volume, so the restore can stop at any point.
//! The workload is never scaled, because that can delete PVCs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::kube::api::DeleteParams;
use backup::restore::{FailureReason, ItemOutcome, RestoreAction};
use futures::future::join_all;
use futures::{StreamExt, stream};
use serde_json::{Value, json};

use super::claim_users::{ClaimUsers, irreplaceable_pods, is_irreplaceable};
use super::reattachment::CHECK_BINDER;
use super::volume_steps::{StepFailure, step_failure};
use super::writer::{KubeObjectWriter, merge_patch_request};
use super::{ObjectResult, POLL_INTERVAL, PlanExecutor};
use crate::api::ApiFailure;
use crate::objects::json_fields::text;
use crate::objects::name::{KindName, ObjectName};
use crate::objects::normalize;
use crate::objects::stateful_set::{claim_prefixes, ordinal};
use crate::restore::plan::{LiveObject, PlannedObject};
use crate::restore::rules::{reclaim, volume};
use crate::restore::volume_plan::volume_name;

/// Timeout for a deleted PVC to disappear after the grace period of its pods.
const DELETION_DEADLINE: Duration = Duration::from_secs(90);
/// Timeout for a quota to stop counting the deleted PVC.
const QUOTA_DEADLINE: Duration = Duration::from_secs(30);
const MAX_CONCURRENT_WORKLOADS: usize = 16;
const POD_INTERVAL: Duration = Duration::from_secs(2);
const QUOTA_MESSAGE: &str = "exceeded quota";
/// The annotation that is set and removed again to make a controller look at an object.
const RETRY_ANNOTATION: &str = "strongroom.internal/retry";

impl PlannedObject {
    /// Returns the volume that a PVC had when the restore was planned.
    fn live_volume(&self) -> Option<String> {
        self.target.live.as_ref()?.value()["spec"]["volumeName"].as_str().map(str::to_owned)
    }
}

impl PlanExecutor<'_> {
    pub(super) async fn swap_claims(&self, done: &mut BTreeMap<usize, ObjectResult>) {
        if self.plan.volumes.swaps.is_empty() {
            return;
        }
        let volumes = &self.plan.list_live(&KindName::new("", "PersistentVolume"), None).await;
        let swaps = stream::iter(&self.plan.volumes.swaps).map(|names| async move {
            let indexes: Vec<usize> =
                names.iter().filter_map(|it| self.plan.index_of(it)).collect();
            let claims: Vec<&PlannedObject> =
                indexes.iter().map(|at| &self.plan.objects[*at]).collect();
            let is_due =
                |index: &&usize| self.plan.objects[**index].action == RestoreAction::Overwrite;
            if !indexes.iter().any(|index| is_due(&index)) {
                return Vec::new();
            }
            let started = &self.start_swap(&claims, volumes).await;
            join_all(indexes.iter().filter(is_due).map(|index| async move {
                let result = match started {
                    Err((failure, note)) => ObjectResult::failed(
                        failure.clone(),
                        format!("its replacement stopped: {note}"),
                    ),
                    Ok(_) if self.dry_run => ObjectResult::new(ItemOutcome::Recreated, ""),
                    Ok(grace) => self.finish_swap(&self.plan.objects[*index], *grace).await,
                };
                (*index, result)
            }))
            .await
        });
        done.extend(swaps.buffer_unordered(MAX_CONCURRENT_WORKLOADS).concat().await);
    }

    /// Checks everything, secures the volumes, and deletes the PVCs and their pods. Returns the
    /// longest grace period of those.
    async fn start_swap(
        &self,
        claims: &[&PlannedObject],
        volumes: &Result<Vec<Value>, ApiFailure>,
    ) -> Result<Duration, StepFailure> {
        if let Some(other) = claims.iter().find(|it| it.action == RestoreAction::Skip) {
            let note = format!("its workload also uses {}, which is skipped", other.path);
            return Err((FailureReason::Conflict.into(), note));
        }
        if self.dry_run && self.plan.validation.is_read_only {
            return Ok(Duration::ZERO);
        }
        let users = self.users_of(claims[0]).await?;
        let pods: Vec<&Value> =
            claims.iter().flat_map(|it| users.pods_using(&it.name.name)).collect();
        if let Some(failure) = irreplaceable_pods(pods.iter().copied()) {
            return Err(failure);
        }
        let checker = KubeObjectWriter::new(self.api, true);
        for claim in claims {
            let (Some(kind), mut value) = (&claim.kind, claim.value()) else { continue };
            let _ = self.resolve_owners(&claim.name, &mut value).await;
            // A quota still counts the current PVC, so only an increase in storage must fit.
            let growth = claim
                .target
                .live
                .as_ref()
                .and_then(|live| volume::request_growth(&live.value(), &value));
            if let Some(bytes) = growth {
                value["spec"]["resources"]["requests"]["storage"] = bytes.to_string().into();
            }
            let is_final =
                |message: &str| growth.is_some() && message.contains("requests.storage=");
            match checker.check_recreate(claim, kind, &value).await {
                Err(ApiFailure::Invalid(message))
                    if message.contains(QUOTA_MESSAGE) && !is_final(&message) => {}
                checked => {
                    checked.map_err(|it| step_failure(&format!("create {}", claim.path), &it))?
                }
            }
        }
        self.delete_claims(&checker, claims, &pods).await?;
        self.secure_volumes(
            claims,
            volumes.as_ref().map_err(|it| step_failure("list the volumes", it))?,
        )
        .await?;
        if !self.dry_run {
            self.delete_claims(&self.sender, claims, &pods).await?;
        }
        let grace =
            pods.iter().filter_map(|it| it["spec"]["terminationGracePeriodSeconds"].as_u64());
        Ok(Duration::from_secs(grace.max().unwrap_or_default()))
    }

    async fn users_of(&self, claim: &PlannedObject) -> Result<ClaimUsers, StepFailure> {
        let users =
            ClaimUsers::pods(self.plan, claim.name.namespace.as_deref().unwrap_or_default());
        users.await.map_err(|it| step_failure("list its pods", &it))
    }

    /// Retains all volumes of the PVCs, and leaves only the earlier ones for their successors.
    async fn secure_volumes(
        &self,
        claims: &[&PlannedObject],
        all: &[Value],
    ) -> Result<(), StepFailure> {
        let is_predicted = |volume: &String| {
            let planned = self.plan.index_of(&volume_name(volume));
            self.dry_run
                && planned.is_some_and(|at| self.plan.objects[at].action == RestoreAction::Create)
        };
        let earlier = |claim: &PlannedObject| claim.volume().filter(|it| !is_predicted(it));
        for volume in claims.iter().flat_map(|it| earlier(it).into_iter().chain(it.live_volume())) {
            // A PVC can outlive its volume.
            let is_gone = claims.iter().all(|it| it.volume().as_ref() != Some(&volume))
                && self.read(&volume_name(&volume)).await == Err(ApiFailure::NotFound);
            if !is_gone {
                self.retain(&volume).await?;
            }
        }

        for claim in claims {
            let reserved = all.iter().filter(|it| reclaim::release(it, &claim.name).is_some());
            let reserved = reserved.map(|it| text(&it["metadata"]["name"]));
            for other in reserved.filter(|it| claim.volume().as_deref() != Some(it)) {
                self.retain(other).await?;
                let released =
                    self.patch_volume(other, |live| reclaim::release(live, &claim.name)).await;
                released.map_err(|it| step_failure(&format!("release the volume {other}"), &it))?;
            }
            if let Some(volume) = earlier(claim) {
                self.reserve(&volume, &claim.name, None).await?;
            }
        }
        Ok(())
    }

    /// Deletes the PVCs first, so that no new pod can use them.
    async fn delete_claims(
        &self,
        writer: &KubeObjectWriter<'_>,
        claims: &[&PlannedObject],
        pods: &[&Value],
    ) -> Result<(), StepFailure> {
        for claim in claims.iter().filter(|it| !it.target.is_terminating) {
            let Some((kind, live)) = claim.kind.as_ref().zip(claim.target.live.as_ref()) else {
                continue;
            };
            let deleted =
                writer.delete_one(&claim.name, kind, &live.uid, None, DeleteParams::orphan()).await;
            deleted.map_err(|it| step_failure(&format!("delete {}", claim.path), &it))?;
        }
        let Some(kind) = self.plan.kinds.get(&KindName::new("", "Pod")) else { return Ok(()) };
        for metadata in
            pods.iter().map(|it| &it["metadata"]).filter(|it| it["deletionTimestamp"].is_null())
        {
            let name = kind.object(metadata["namespace"].as_str(), text(&metadata["name"]));
            match writer
                .delete_one(&name, kind, text(&metadata["uid"]), None, DeleteParams::background())
                .await
            {
                // The pod has already been replaced.
                Err(ApiFailure::Conflict(_)) => {}
                deleted => deleted.map_err(|it| step_failure(&format!("delete {name}"), &it))?,
            }
        }
        Ok(())
    }

    /// Waits until the PVC is gone, and deletes the pods that were scheduled with it in the meantime.
    async fn wait_until_deleted(
        &self,
        claim: &PlannedObject,
        grace: Duration,
    ) -> Result<(), StepFailure> {
        let (begun, mut checked) = (Instant::now(), Instant::now());
        while begun.elapsed() < grace.saturating_add(DELETION_DEADLINE) {
            match self.read(&claim.name).await {
                Ok(live) if live["metadata"]["uid"].as_str() == claim.target.uid.as_deref() => {}
                Ok(_) | Err(ApiFailure::NotFound) => return Ok(()),
                Err(failure) => return Err(step_failure("read it", &failure)),
            }
            if checked.elapsed() > POD_INTERVAL {
                let users = self.users_of(claim).await?;
                let pods = users.pods_using(&claim.name.name);
                let pods =
                    pods.filter(|it| it["spec"]["nodeName"].is_string() && !is_irreplaceable(it));
                self.delete_claims(&self.sender, &[], &Vec::from_iter(pods)).await?;
                checked = Instant::now();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let note = "it is still being deleted, because a pod or a finalizer holds it; its volumes are retained";
        Err((FailureReason::Terminating.into(), note.to_owned()))
    }

    /// Creates the successor of a deleted PVC, and checks that it is bound to the earlier volume.
    async fn finish_swap(&self, claim: &PlannedObject, grace: Duration) -> ObjectResult {
        if let Err((failure, note)) = self.wait_until_deleted(claim, grace).await {
            return ObjectResult::failed(failure, note);
        }
        let volume = claim.volume().unwrap_or_default();
        let mut successor = PlannedObject { action: RestoreAction::Create, ..claim.clone() };
        successor.target = Default::default();
        let (replaced, mut wanted) =
            (claim.live_volume().filter(|it| *it != volume), claim.value());
        if let Some(replaced) = &replaced {
            wanted["metadata"]["annotations"][normalize::REPLACED_ANNOTATION] = replaced[..].into();
            successor.bytes = Arc::new(normalize::encode(&wanted));
        }
        let begun = Instant::now();
        let mut result = self.send_object(&successor).await;
        // A quota may still count the deleted PVC.
        let is_denied = |it: &ObjectResult| {
            it.failure.as_ref().is_some_and(|it| it.reason == FailureReason::Denied)
        };
        while is_denied(&result) && begun.elapsed() < QUOTA_DEADLINE {
            tokio::time::sleep(POD_INTERVAL).await;
            result = self.send_object(&successor).await;
        }
        if result.outcome == ItemOutcome::Failed && !self.pin_volume(&claim.name, &volume).await {
            return result;
        }
        let Some(live) = self.wait_until_bound(&claim.name, &volume).await else {
            let live = self.read(&claim.name).await.unwrap_or_default();
            return match live["spec"]["volumeName"].as_str().filter(|it| *it != volume) {
                Some(other) => ObjectResult::failed(
                    FailureReason::Overridden,
                    format!(
                        "another client created it again, with the volume {other} instead of {volume}"
                    ),
                ),
                None => ObjectResult::failed(
                    FailureReason::Blocked.with_step(CHECK_BINDER),
                    format!("it was replaced, but is not bound to the volume {volume}"),
                ),
            };
        };
        if let (ItemOutcome::Failed, Some(kind)) = (result.outcome, &claim.kind) {
            // Its controller created it first, from a template that differs from the backup.
            let notes = volume::preserve_live_settings(&kind.name, &live, &mut wanted, false);
            (successor.action, successor.bytes) =
                (RestoreAction::Overwrite, Arc::new(normalize::encode(&wanted)));
            successor.target.live = Some(LiveObject::of(kind, live));
            result = self.send_object(&successor).await;
            result.lacks.extend(notes);
        }
        if !result.outcome.is_bad() {
            result.outcome = ItemOutcome::Recreated;
        }
        result.lacks.push(format!("it is bound to the volume {volume}"));
        if let Err(failure) = self.wake_stateful_sets(&claim.name).await {
            result.lacks.push(format!("its pod may take 17 minutes to start: {failure}"));
        }
        result.lacks.extend(replaced.map(|it| {
            format!("the volume {it} is kept until you set its reclaim policy to Delete")
        }));
        result
    }

    /// Makes the StatefulSets of a PVC create their pods now. Their controller does not watch PVCs, and
    /// backs off while one is terminating.
    async fn wake_stateful_sets(&self, claim: &ObjectName) -> Result<(), ApiFailure> {
        let Some(kind) = self.plan.kinds.get(&KindName::new("apps", "StatefulSet")) else {
            return Ok(());
        };
        let namespace = claim.namespace.as_deref();
        let mut sets = self.plan.list_live(&kind.name, namespace).await?;
        sets.retain(|it| ordinal(&claim.name, &Vec::from_iter(claim_prefixes(it))).is_some());
        for set in sets {
            let name = kind.object(namespace, text(&set["metadata"]["name"]));
            for value in [Some(&claim.name), None] {
                let patch = json!({"metadata": {"annotations": {RETRY_ANNOTATION: value}}});
                let request = || merge_patch_request(kind, &name, &patch);
                self.api.request(&kind.describe_request("patch", namespace), request).await?;
            }
        }
        Ok(())
    }

    /// Makes a PVC that another client created ask for this volume. Returns whether it exists.
    async fn pin_volume(&self, claim: &ObjectName, volume: &str) -> bool {
        let Some(kind) = self.plan.kinds.get(&claim.kind) else { return false };
        let patch = json!({"spec": {"volumeName": volume}});
        let operation = kind.describe_request("patch", claim.namespace.as_deref());
        let _ =
            self.api.write(claim, &operation, || merge_patch_request(kind, claim, &patch)).await;
        self.read(claim).await.is_ok()
    }
}
