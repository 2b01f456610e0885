//! Plans the rescue of volumes that still exist: retains those that a deletion would erase, and
//! returns each to its PVC.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use backup::restore::{FailureReason, RestoreAction};
use serde_json::Value;

use super::detached_claims::DetachedClaims;
use super::{LiveVolumes, doomed_claims};
use crate::api::{ApiFailure, KubeApi};
use crate::objects::name::ObjectName;
use crate::objects::{normalize, terminating};
use crate::restore::KubeOptions;
use crate::restore::apply::claim_users::ClaimUsers;
use crate::restore::plan::{ActionGround, KubePlan, PlannedObject, join_names};
use crate::restore::rules::{assigned_fields, decide, reclaim, volume};
use crate::restore::volume_plan::{VolumeStep, volume_name};

/// Adds the steps for existing volumes to the plan. `api` may read volumes, even for a team.
pub(crate) async fn plan(
    plan: &mut KubePlan,
    (api, options): (&KubeApi, &KubeOptions),
    mut volumes: LiveVolumes,
    mut siblings: BTreeSet<ObjectName>,
) {
    let doomed = doomed_claims::find(plan, options, &siblings).await;
    let detached = plan.objects.iter().filter(|it| is_detached(it)).map(|it| &it.name);
    let names = doomed.keys().chain(detached).cloned().collect::<BTreeSet<_>>();
    let claims = plan.read_live(names.into_iter().collect()).await.into_iter();
    let claims: BTreeMap<ObjectName, Value> =
        claims.filter_map(|(name, it)| Some((name, it.ok()?))).collect();
    let current = |claim: &ObjectName| claims.get(claim)?["spec"]["volumeName"].as_str();
    volumes
        .read(api, &plan.kinds, claims.keys().filter_map(current).map(str::to_owned).collect())
        .await;

    for (name, cause) in &doomed {
        let Some((index, cause)) = plan.index_of(name).zip(cause.as_ref()) else { continue };
        let claim = &mut plan.objects[index];
        // A new PVC would be deleted too, and its volume with it.
        let reason = format!("it belongs to {cause}, which is being deleted");
        match claim.action {
            RestoreAction::Unchanged => claim.backup.left_behind.push(reason),
            _ if claim.ground < ActionGround::Obstacle => {
                claim.refuse(FailureReason::Terminating, reason)
            }
            _ => {}
        }
    }
    let mut by_namespace: BTreeMap<&str, BTreeMap<usize, &Value>> = BTreeMap::new();
    for (name, live) in &claims {
        let is_open =
            |claim: &PlannedObject| is_detached(claim) && claim.ground < ActionGround::Obstacle;
        if let Some(index) = plan.index_of(name).filter(|at| is_open(&plan.objects[*at])) {
            by_namespace
                .entry(name.namespace.as_deref().unwrap_or_default())
                .or_default()
                .insert(index, live);
        }
    }
    for (namespace, live) in by_namespace {
        let users = ClaimUsers::all(plan, namespace).await;
        DetachedClaims { options, volumes: &volumes, live, users }.decide(plan, &mut siblings);
    }
    plan.objects.retain(|object| !siblings.contains(&object.name));

    let mut roles: BTreeMap<String, VolumeRole> = BTreeMap::new();
    for claim in claims.keys() {
        let is_swapped = plan.index_of(claim).is_some_and(|at| plan.objects[at].target.is_swapped);
        let is_doomed = doomed.contains_key(claim);
        if let Some(volume) = current(claim).filter(|_| is_doomed || is_swapped) {
            let role = VolumeRole { is_doomed, is_swapped, ..VolumeRole::of(claim) };
            roles.insert(volume.to_owned(), role);
        }
    }
    for claim in plan.objects.iter_mut().filter(|it| decide::is_claim(&it.name)) {
        if let Some(lost) = claim.backup.lost_volume.as_ref().filter(|_| claim.target.uid.is_some())
        {
            claim.backup.left_behind.push(format!(
                "it keeps its current volume, because its volume in the backup, {lost}, is missing or bound to another PVC"
            ));
        }
        let Some(volume) = claim.volume().filter(|_| claim.ground < ActionGround::DataLoss) else {
            continue;
        };
        let is_swapped = claim.target.is_swapped;
        let is_doomed = match volumes.get(&volume) {
            Some(Ok(live)) => {
                assigned_fields::is_released(&volume_name(&volume).kind, live)
                    || terminating::deletion_timestamp(live).is_some()
                        && claim.target.uid.as_deref() == Some(reclaim::claim_uid(live))
            }
            _ => false,
        };
        let attaches = claim.action.writes()
            || claim.ground == ActionGround::Comparison && !is_detached(claim);
        let uid = claim.target.uid.clone().filter(|_| !is_swapped);
        let is_doomed = is_doomed || roles.get(&volume).is_some_and(|it| it.is_doomed);
        roles.insert(
            volume,
            VolumeRole { is_doomed, is_swapped, attaches, uid, ..VolumeRole::of(&claim.name) },
        );
    }
    for (name, role) in roles {
        role.add_to(plan, name, &volumes, options);
    }
    if !plan.volumes.unchecked.is_empty() {
        plan.warnings.push(format!(
            "cannot read the volumes of {}. These PVCs stay pending until a cluster admin repeats this \
             restore with --backup, or restores them by name. If the volumes are gone, replace the PVCs",
            join_names(&plan.volumes.unchecked)
        ));
    }
    leave_unused_volumes(plan, options);
}

/// Returns whether a PVC that could be restored is terminating, or lacks its backed-up volume.
fn is_detached(claim: &PlannedObject) -> bool {
    let is_moved = |volume: String| {
        claim.target.live.as_ref().is_some_and(|live| live.value()["spec"]["volumeName"] != volume)
    };
    decide::is_claim(&claim.name)
        && claim.ground <= ActionGround::Obstacle
        && (claim.target.is_terminating || claim.volume().is_some_and(is_moved))
}

/// The restore's work on one volume.
struct VolumeRole {
    claim: ObjectName,
    /// Whether a deletion that has already begun would reclaim it.
    is_doomed: bool,
    is_swapped: bool,
    attaches: bool,
    /// The UID of the PVC, unless the restore creates a new one.
    uid: Option<String>,
}

impl VolumeRole {
    fn of(claim: &ObjectName) -> Self {
        Self {
            claim: claim.clone(),
            is_doomed: false,
            is_swapped: false,
            attaches: false,
            uid: None,
        }
    }

    fn add_to(
        self,
        plan: &mut KubePlan,
        name: String,
        volumes: &LiveVolumes,
        options: &KubeOptions,
    ) {
        let live = match volumes.get(&name) {
            Some(Ok(live)) if reclaim::other_claim(live, &self.claim).is_none() => live,
            Some(Err(failure)) if *failure != ApiFailure::NotFound => {
                if self.is_doomed {
                    plan.volumes.endangered.insert(name, self.claim);
                } else if self.attaches && self.uid.is_none() {
                    plan.volumes.unchecked.insert(self.claim);
                }
                return;
            }
            _ => return,
        };
        let is_doomed = self.is_doomed;
        let is_terminating = terminating::deletion_timestamp(live).is_some();
        let is_recreated = self.attaches
            && is_terminating
            && self.uid.as_deref() != Some(reclaim::claim_uid(live));
        let retention =
            reclaim::retention(live).filter(|_| is_doomed || self.is_swapped || is_recreated);
        let mut retained = live.clone();
        retention.iter().for_each(|(patch, _)| json_patch::merge(&mut retained, patch));
        if self.is_doomed && !reclaim::is_retained(live) {
            plan.volumes.endangered.insert(name.clone(), self.claim.clone());
        }
        let attaches = self.attaches && !is_terminating || is_recreated;
        let reservation =
            reclaim::reservation(live, &self.claim, self.uid.as_deref()).filter(|_| attaches);
        let earlier = reclaim::pending_policy(&retained, self.uid.as_deref())
            .filter(|_| attaches && !volumes.is_retained_in_backup(&name));
        let mut notes: Vec<String> =
            retention.into_iter().chain(reservation).map(|it| it.1).collect();
        if is_recreated {
            notes.insert(0, "it is being deleted, so it is created again for the same disk".into());
        }
        notes.extend(earlier.map(|policy| {
            format!("its reclaim policy returns to {policy} if the volume guard is in force")
        }));
        if notes.is_empty() || options.is_for_team() {
            return;
        }
        let (reason, puts_back) = (notes.join("; "), earlier.is_some());
        if let Some(index) = plan.index_of(&volume_name(&name)) {
            // A write of the volume itself must not reverse the step, nor the step count as a difference.
            let object = &mut plan.objects[index];
            if is_recreated {
                object.propose(ActionGround::Completion, RestoreAction::Unchanged, "exists");
            }
            let mut wanted = object.value();
            if reclaim::is_retained(&retained)
                && assigned_fields::retain_data(&object.name.kind, &mut wanted)
            {
                object.bytes = Arc::new(normalize::encode(&wanted));
            }
            object
                .adapted
                .volatile
                .extend(["/spec/claimRef".to_owned(), format!("/spec/{}", reclaim::POLICY)]);
            object.backup.left_behind.retain(|note| !puts_back || note != volume::KEEPS_RETAIN);
            object.reason += &format!("; {reason}");
        }
        let path = volume_name(&name).to_string();
        let step = VolumeStep {
            volume: name,
            claim: self.claim,
            is_doomed,
            attaches,
            is_recreated,
            puts_back,
            reason,
        };
        plan.volumes.steps.insert(path, step);
    }
}

/// Leaves it to the steps to free a volume for a planned PVC. A volume that its live PVC no longer
/// uses is not created either, because the next PVC of that name would bind to it.
fn leave_unused_volumes(plan: &mut KubePlan, options: &KubeOptions) {
    for index in 0..plan.objects.len() {
        let volume = &plan.objects[index];
        let claim = super::bound_volumes::claim(volume).and_then(|it| plan.index_of(&it));
        let Some(claim) = claim.map(|at| &plan.objects[at]).filter(|it| it.volume().is_some())
        else {
            continue;
        };
        let is_unused =
            is_detached(claim) && !claim.action.writes() && !claim.target.is_terminating;
        let volume = &mut plan.objects[index];
        volume.target.is_released = false;
        if is_unused && volume.action == RestoreAction::Create && options.choice.include.is_empty()
        {
            volume.skip(ActionGround::Omission, "its PVC now uses another volume");
        }
    }
}
