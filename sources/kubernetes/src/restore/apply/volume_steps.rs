//! Retains and reserves existing volumes, and puts their reclaim policies back.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ::kube::api::{Patch, PatchParams, Request};
use backup::restore::{Failure, FailureReason, ItemOutcome, ItemReport, TargetReport};
use futures::{StreamExt, stream};
use proto_types::lock;
use serde_json::Value;

use super::rejections::{classify, describe_failure};
use super::writer::CONFLICTS_MAX;
use super::{MAX_CONCURRENT_WRITES, POLL_INTERVAL, PlanExecutor};
use crate::api::ApiFailure;
use crate::objects::name::ObjectName;
use crate::restore::rules::reclaim::{self, VolumePatch};
use crate::restore::volume_plan::{VolumeResults, VolumeStep, volume_name};

/// The field manager of these patches. Unlike the restore's own, it keeps its fields.
pub(super) const MANAGER: &str = "strongroom-volumes";
/// Timeout for a reserved volume to be bound. By default, Kubernetes retries every 15 seconds.
pub(super) const BINDING_DEADLINE: Duration = Duration::from_secs(45);

/// The reason why a step failed, and its description.
pub(super) type StepFailure = (Failure, String);

pub(super) fn step_failure(action: &str, failure: &ApiFailure) -> StepFailure {
    (classify(failure), format!("cannot {action}: {}", describe_failure(failure)))
}

impl VolumeResults {
    /// Adds the results of earlier steps.
    pub(crate) fn prepend(&mut self, earlier: Self) {
        for (name, (notes, _)) in earlier.changes {
            self.changes.entry(name).or_default().0.splice(..0, notes);
        }
    }

    pub(super) fn add_to(self, report: &mut TargetReport) {
        let places: BTreeMap<String, usize> = match self.changes.is_empty() {
            true => return,
            false => {
                report.items.iter().enumerate().map(|(at, it)| (it.path.clone(), at)).collect()
            }
        };
        for (name, (notes, failure)) in self.changes {
            let path = volume_name(&name).to_string();
            let at = places.get(&path).copied().unwrap_or_else(|| {
                report.items.push(ItemReport::new(path, ItemOutcome::Unchanged, ""));
                report.items.len() - 1
            });
            let item = &mut report.items[at];
            let own = Some(std::mem::take(&mut item.note)).filter(|it| !it.is_empty());
            let notes =
                notes.into_iter().filter(|it| own.as_ref().is_none_or(|own| !own.contains(it)));
            item.note = Vec::from_iter(own.clone().into_iter().chain(notes)).join("; ");
            match failure {
                Some(failure) => {
                    (item.outcome, item.failure) = (ItemOutcome::Failed, Some(failure))
                }
                None if item.outcome == ItemOutcome::Unchanged => {
                    item.outcome = ItemOutcome::Overwritten
                }
                None => {}
            }
        }
    }
}

impl PlanExecutor<'_> {
    pub(super) async fn read(&self, name: &ObjectName) -> Result<Value, ApiFailure> {
        self.plan.kinds.get(&name.kind).ok_or(ApiFailure::NotFound)?.read(self.api, name).await
    }

    pub(super) fn note_volume(&self, volume: &str, note: String, failure: Option<Failure>) {
        let mut results = lock(&self.volumes);
        let (notes, known) = results.changes.entry(volume.to_owned()).or_default();
        if !notes.contains(&note) {
            notes.push(note);
        }
        *known = known.take().or(failure);
    }

    /// Applies the patch that `decide` returns for the volume's current state.
    pub(super) async fn patch_volume(
        &self,
        volume: &str,
        decide: impl Fn(&Value) -> Option<VolumePatch>,
    ) -> Result<Value, ApiFailure> {
        let name = volume_name(volume);
        let kind = self.plan.kinds.get(&name.kind).ok_or(ApiFailure::NotFound)?;
        let field_manager = Some(MANAGER.to_owned());
        let parameters =
            PatchParams { dry_run: self.dry_run, field_manager, ..PatchParams::default() };
        let mut tries = 0;
        loop {
            let live = kind.read(self.api, &name).await?;
            if reclaim::is_being_erased(&live) {
                lock(&self.volumes).erasing.insert(volume.to_owned());
            }
            let Some((mut patch, note)) = decide(&live) else { return Ok(live) };
            patch["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"].clone();
            let request = || {
                Request::new(kind.url(None)).patch(
                    &name.in_url(),
                    &parameters,
                    &Patch::Merge(&patch),
                )
            };
            tries += 1;
            match self.api.write(&name, &kind.describe_request("patch", None), request).await {
                Err(ApiFailure::Conflict(_)) if tries <= CONFLICTS_MAX => {}
                written => return written.inspect(|_| self.note_volume(volume, note, None)),
            }
        }
    }

    /// Sets a volume to `Retain`, and reads that back.
    pub(super) async fn retain(&self, volume: &str) -> Result<(), StepFailure> {
        let failed = |it| step_failure(&format!("set the volume {volume} to Retain"), &it);
        let mut live = self.patch_volume(volume, reclaim::retention).await.map_err(failed)?;
        if !self.dry_run {
            live = self.read(&volume_name(volume)).await.map_err(failed)?;
        }
        if !reclaim::is_retained(&live) {
            let note = format!(
                "a controller or webhook keeps the volume {volume} from being set to Retain"
            );
            return Err((FailureReason::Overridden.into(), note));
        }
        lock(&self.volumes).retained.insert(volume.to_owned());
        Ok(())
    }

    /// Reserves a volume for the PVC with this `uid`, or for the next one with its name.
    pub(super) async fn reserve(
        &self,
        volume: &str,
        claim: &ObjectName,
        uid: Option<&str>,
    ) -> Result<(), StepFailure> {
        let may_be_erased = || {
            self.plan.volumes.early.erasing.contains(volume)
                || lock(&self.volumes).erasing.contains(volume)
        };
        let decide = |live: &Value| match may_be_erased() {
            true => reclaim::retention(live),
            false => reclaim::reservation(live, claim, uid)
                .filter(|_| reclaim::other_claim(live, claim).is_none()),
        };
        let live = self.patch_volume(volume, decide).await;
        let live = live.map_err(|it| step_failure(&format!("reserve the volume {volume}"), &it))?;
        if may_be_erased() {
            let step =
                format!("check that the disk of {volume} still exists, or else delete {claim}");
            let note = format!("Kubernetes may have begun to erase the volume {volume}");
            return Err((FailureReason::Blocked.with_step(step), note));
        }
        match reclaim::other_claim(&live, claim) {
            Some(other) => Err((
                FailureReason::Changed.into(),
                format!("the volume {volume} now belongs to the PVC {other}"),
            )),
            None => Ok(()),
        }
    }

    /// Retains the volumes that an unfinished deletion would erase. A failure is reported by
    /// [`Self::rescue_volumes`], which tries again.
    pub(super) async fn retain_doomed(&self) {
        let steps = stream::iter(self.plan.volumes.steps.values().filter(|it| it.is_doomed));
        steps
            .for_each_concurrent(MAX_CONCURRENT_WRITES, async |step| {
                drop(self.retain(&step.volume).await)
            })
            .await;
    }

    /// Performs the steps that precede all other writes. A replacement reserves its volume itself.
    pub(super) async fn rescue_volumes(&self) {
        let is_skipped = self.dry_run && self.plan.validation.is_read_only;
        let rescue = async |step: &VolumeStep| {
            if step.is_doomed {
                self.retain(&step.volume).await?;
            }
            let Some(planned) = self.plan.restored_claim(step).filter(|_| step.attaches) else {
                return Ok(());
            };
            if step.is_recreated {
                let recreated = self.recreate_volume(&step.volume).await;
                recreated.map_err(|it| step_failure("create it again", &it))?;
            }
            if planned.target.is_swapped {
                return Ok(());
            }
            let claim = match self.read(&step.claim).await {
                Err(ApiFailure::NotFound) => Value::Null,
                read => read.map_err(|it| step_failure(&format!("read {}", step.claim), &it))?,
            };
            self.reserve(&step.volume, &step.claim, claim["metadata"]["uid"].as_str()).await
        };
        let steps = stream::iter(self.plan.volumes.steps.values().filter(|_| !is_skipped));
        let rescued = steps.for_each_concurrent(MAX_CONCURRENT_WRITES, async |step| {
            if let Err((failure, note)) = rescue(step).await {
                self.note_volume(&step.volume, note, Some(failure));
            }
        });
        rescued.await;
    }

    /// Waits until a PVC is bound to this volume, and returns it.
    pub(super) async fn wait_until_bound(&self, claim: &ObjectName, volume: &str) -> Option<Value> {
        let begun = Instant::now();
        while begun.elapsed() < BINDING_DEADLINE {
            let live = self.read(claim).await.ok()?;
            if live["spec"]["volumeName"].as_str().is_some_and(|it| it != volume) {
                break;
            }
            let is_bound = match self.read(&volume_name(volume)).await {
                Err(ApiFailure::Forbidden { .. }) => live["status"]["phase"] == "Bound",
                read => reclaim::is_bound(&read.ok()?, &live),
            };
            if is_bound {
                return Some(live);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        None
    }
}
