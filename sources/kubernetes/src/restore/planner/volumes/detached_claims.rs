//! Decides the action for PVCs that are terminating, or that no longer have their backed-up volume.
//! Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use backup::restore::{Failure, FailureReason, RestoreAction};
use serde_json::Value;

use super::LiveVolumes;
use crate::api::ApiFailure;
use crate::objects::json_fields::elements;
use crate::objects::name::ObjectName;
use crate::objects::normalize::REPLACED_ANNOTATION;
use crate::objects::terminating;
use crate::restore::apply::claim_users::is_irreplaceable;
use crate::restore::apply::claim_users::{ClaimUsers, irreplaceable_pods, pod_names};
use crate::restore::apply::rejections::{classify, describe_failure};
use crate::restore::plan::{ActionGround, KubePlan, LiveObject, PlannedObject, join_names};
use crate::restore::rules::{assigned_fields, decide};
use crate::restore::{KubeOptions, has_own_label};
use crate::volume_guard::marks::erasure_date;

/// How a live PVC relates to the volume that it has in the backup.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detachment {
    /// It has no volume yet, so an update can bind it.
    Unbound,
    /// Only a new PVC can have that volume.
    Replaceable,
    /// The backed-up volume is gone, or is being deleted along with the PVC.
    Lost,
}

/// The planned PVCs of one namespace that are detached from their volumes.
pub(super) struct DetachedClaims<'a> {
    pub(super) options: &'a KubeOptions,
    pub(super) volumes: &'a LiveVolumes,
    /// The live PVCs, as the server returned them.
    pub(super) live: BTreeMap<usize, &'a Value>,
    pub(super) users: Result<ClaimUsers, ApiFailure>,
}

/// Returns the PVCs of the workloads that use `first`, or another PVC that is replaced with it.
fn related_claims(
    workloads: &[BTreeSet<usize>],
    first: usize,
    is_swapped: impl Fn(&usize) -> bool,
) -> BTreeSet<usize> {
    let (mut related, mut queue) = (BTreeSet::from([first]), vec![first]);
    while let Some(index) = queue.pop() {
        let used = workloads.iter().filter(|it| it.contains(&index)).flatten().copied();
        queue.extend(used.filter(|it| related.insert(*it) && is_swapped(it)));
    }
    related
}

impl DetachedClaims<'_> {
    /// Proposes the actions. `siblings` are the PVCs that were loaded only in case they share a
    /// workload with a replaced one, and those that do are removed from it.
    pub(super) fn decide(&self, plan: &mut KubePlan, siblings: &mut BTreeSet<ObjectName>) {
        let states: BTreeMap<usize, Detachment> = self
            .live
            .keys()
            .filter_map(|at| Some((*at, self.state(&plan.objects[*at], self.live[at])?)))
            .collect();
        let mut open = BTreeSet::new();
        for (index, state) in &states {
            let claim = &mut plan.objects[*index];
            if *state != Detachment::Replaceable || !self.options.may_swap(&claim.name) {
                self.keep(claim, self.live[index], *state);
            } else if !siblings.contains(&claim.name) {
                open.insert(*index);
            }
        }
        let workloads = open
            .first()
            .map(|at| self.workloads(plan, &plan.objects[*at].name))
            .unwrap_or_default();
        while let Some(first) = open.pop_first() {
            let is_swapped = |index: &usize| {
                states.get(index) == Some(&Detachment::Replaceable)
                    && self.options.may_swap(&plan.objects[*index].name)
            };
            let related = related_claims(&workloads, first, is_swapped);
            let group: Vec<usize> = related.iter().copied().filter(is_swapped).collect();
            let lost = related.iter().map(|index| &plan.objects[*index]).find(|it| {
                it.backup.lost_volume.is_some() && it.target.uid.is_some()
                    || plan.index_of(&it.name).and_then(|at| states.get(&at))
                        == Some(&Detachment::Lost)
            });
            let obstacle = lost.map(|claim| {
                let step = format!(
                    "if its workload can run without the earlier data of {}, exclude that PVC",
                    claim.path
                );
                let cause = format!("its workload also needs the earlier volume of {}", claim.path);
                (FailureReason::Unrestorable.with_step(step), cause)
            });
            let obstacle = obstacle.or_else(|| {
                group.iter().find_map(|at| self.obstacle(&plan.objects[*at], self.live[at]))
            });
            for index in &related {
                open.remove(index);
                siblings.remove(&plan.objects[*index].name);
            }
            for index in &group {
                self.replace(&mut plan.objects[*index], self.live[index], obstacle.as_ref());
            }
            if obstacle.is_none() {
                plan.volumes
                    .swaps
                    .push(group.iter().map(|at| plan.objects[*at].name.clone()).collect());
            }
        }
    }

    fn state(&self, claim: &PlannedObject, live: &Value) -> Option<Detachment> {
        let volume = claim.volume()?;
        let has_data = self.volumes.may_have_data(&volume) && !self.is_deleted_with(&volume, live);
        Some(match (has_data, claim.target.is_terminating) {
            (true, false) if live["spec"]["volumeName"].is_null() => Detachment::Unbound,
            (true, _) => Detachment::Replaceable,
            (false, _) => Detachment::Lost,
        })
    }

    /// Returns whether a volume is terminating, and remains only as long as this PVC does.
    fn is_deleted_with(&self, volume: &str, claim: &Value) -> bool {
        self.volumes.get(volume).into_iter().flatten().any(|it| {
            terminating::deletion_timestamp(it).is_some()
                && it["spec"]["claimRef"]["uid"] == claim["metadata"]["uid"]
        })
    }

    /// Returns the indexes of the planned PVCs that each workload in the namespace of `claim` uses.
    fn workloads(&self, plan: &KubePlan, claim: &ObjectName) -> Vec<BTreeSet<usize>> {
        let claims = plan.objects.iter().enumerate();
        let claims = claims
            .filter(|(_, it)| it.name.kind == claim.kind && it.name.namespace == claim.namespace);
        let indexes = claims.map(|(at, it)| (it.name.name.as_str(), at)).collect();
        self.users.as_ref().map(|it| it.claims_by_workload(&indexes)).unwrap_or_default()
    }

    fn pods(&self, claim: &PlannedObject) -> Vec<&Value> {
        self.users.iter().flat_map(|users| users.pods_using(&claim.name.name)).collect()
    }

    /// Returns why a PVC must not be replaced.
    fn obstacle(&self, claim: &PlannedObject, live: &Value) -> Option<(Failure, String)> {
        if let Err(failure) = &self.users {
            return Some((
                classify(failure),
                format!("its pods are unknown: {}", describe_failure(failure)),
            ));
        }
        if let Some(finalizer) = decide::foreign_finalizer(live) {
            let step = format!(
                "if its controller does not need it, remove the finalizer {finalizer} from {}",
                claim.path
            );
            let cause = format!("the finalizer {finalizer} of {} may delete data", claim.path);
            return Some((FailureReason::Blocked.with_step(step), cause));
        }
        // A search for the last deletion also finds the one with which a restore replaced the PVC.
        if let Some(volume) = assigned_fields::replaced_volume(live)
            && claim.volume().as_deref() == Some(volume)
            && !self.options.is_undo()
        {
            let (name, namespace) =
                (&claim.name.name, claim.name.namespace.as_deref().unwrap_or_default());
            let step = format!(
                "if you do want to leave the restored volume, run `kubectl annotate pvc {name} -n {namespace} {REPLACED_ANNOTATION}-`"
            );
            let cause =
                format!("an earlier restore has replaced the volume {volume} of {}", claim.path);
            return Some((FailureReason::Blocked.with_step(step), cause));
        }
        let is_ready = |pod: &&Value| {
            elements(&pod["status"]["conditions"])
                .iter()
                .any(|it| it["type"] == "Ready" && it["status"] == "True")
        };
        if has_own_label(live) && self.pods(claim).iter().any(is_ready) {
            let cause = "it has the data of a running strongroom coordinator".to_owned();
            return Some((FailureReason::Unrestorable.into(), cause));
        }
        irreplaceable_pods(self.pods(claim).into_iter())
    }

    /// Describes the difference, with the names of both volumes.
    fn describe(&self, claim: &PlannedObject, live: &Value) -> String {
        let earlier = claim.volume().unwrap_or_default();
        let date = self.volumes.get(&earlier).into_iter().flatten().find_map(erasure_date);
        let in_bin = date.map(|date| format!("is in the bin until {date}"));
        let is_replaced = assigned_fields::replaced_volume(live) == Some(&earlier);
        let place = match (self.volumes.may_have_data(&earlier), self.volumes.get(&earlier)) {
            _ if self.is_deleted_with(&earlier, live) => "is being deleted",
            (false, _) => "no longer exists",
            (_, Some(Ok(_))) if is_replaced && !self.options.is_undo() => {
                "is the one that a restore has replaced since, so check that this backup is the right one"
            }
            (_, Some(Ok(_))) => in_bin.as_deref().unwrap_or("still exists"),
            (_, Some(Err(ApiFailure::NotFound))) => "was retained, so its disk may still exist",
            _ => "cannot be read",
        };
        let now = match live["spec"]["volumeName"].as_str() {
            _ if claim.target.is_terminating => claim.reason.clone(),
            Some(volume) => format!("it now uses the volume {volume}"),
            None => "it has no volume yet".to_owned(),
        };
        format!("{now}; its volume in the backup, {earlier}, {place}")
    }

    fn replace(
        &self,
        claim: &mut PlannedObject,
        live: &Value,
        obstacle: Option<&(Failure, String)>,
    ) {
        let state = self.describe(claim, live);
        if let Some((failure, cause)) = obstacle {
            return claim
                .refuse(failure.clone(), format!("{state}; it is not replaced, because {cause}"));
        }
        let pods = match pod_names(self.pods(claim).into_iter()) {
            pods if pods.is_empty() => String::new(),
            pods => format!(", and these pods are deleted: {}", join_names(pods)),
        };
        let volumes =
            self.pods(claim).into_iter().flat_map(|pod| elements(&pod["spec"]["volumes"]));
        let scratch = if volumes.into_iter().any(|it| it["ephemeral"].is_object()) {
            ", with their ephemeral volumes"
        } else {
            ""
        };
        let reason = format!("{state}; it is replaced with a PVC for that volume{pods}{scratch}");
        claim.target.is_swapped =
            claim.propose(ActionGround::Obstacle, RestoreAction::Overwrite, reason);
        if claim.target.live.is_none() {
            claim.target.live = claim.kind.as_ref().map(|kind| LiveObject::of(kind, live.clone()));
        }
    }

    /// Decides the action for a PVC that is not replaced.
    fn keep(&self, claim: &mut PlannedObject, live: &Value, state: Detachment) {
        let mut reason = self.describe(claim, live);
        let is_overwritten = claim.action == RestoreAction::Overwrite && !claim.is_dependency;
        let failure: Failure = match state {
            Detachment::Unbound if is_overwritten || self.options.may_swap(&claim.name) => {
                claim.propose(ActionGround::Completion, RestoreAction::Overwrite, reason);
                return;
            }
            _ if claim.target.is_terminating => {
                let pods = self.pods(claim);
                let names = join_names(pod_names(pods.iter().copied()));
                if !pods.is_empty() {
                    reason += &format!("; these pods still use it: {names}");
                }
                let is_replaceable = state == Detachment::Replaceable
                    && !self.options.is_undo()
                    && decide::foreign_finalizer(live).is_none()
                    && !pods.iter().any(is_irreplaceable);
                match (is_replaceable, pods.is_empty()) {
                    (true, _) => FailureReason::VolumeDetached.into(),
                    (false, true) => FailureReason::Terminating.into(),
                    (false, false) => FailureReason::Terminating.with_step(format!(
                        "delete the pods that use it ({names}), and wait until it is gone"
                    )),
                }
            }
            _ if self.options.is_undo() => FailureReason::Unrestorable.into(),
            _ if state == Detachment::Lost => {
                // Deleting a retained PV keeps its disk.
                let hint = format!(
                    "; if its disk still exists, restore pv/{} by name, and then pass --reattach-volumes",
                    claim.volume().unwrap_or_default()
                );
                reason += self.options.for_reader(&hint[..], "");
                FailureReason::Unrestorable.into()
            }
            _ => FailureReason::VolumeDetached.into(),
        };
        if is_overwritten || claim.target.is_terminating {
            return claim.refuse(failure, reason);
        }
        let action = if claim.is_dependency { RestoreAction::Skip } else { claim.action };
        if failure.reason == FailureReason::VolumeDetached {
            reason += self.options.for_reader("; returning to it needs --reattach-volumes", "");
            claim.refusal = Some(failure);
        }
        claim.propose(ActionGround::Obstacle, action, reason);
    }
}
