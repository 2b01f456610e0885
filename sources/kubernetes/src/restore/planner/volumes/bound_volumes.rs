//! Restore rules for bound or reserved PersistentVolumes.
//!
//! Existing volumes keep the settings that they have acquired. A volume whose PVC is skipped is
//! also skipped, because the next PVC of that name would bind to it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use backup::opened::OpenedBackup;
use backup::patterns::Patterns;
use backup::restore::{RestoreAction, contents};
use bundle::Completeness;
use serde_json::{Value, json};

use super::LiveVolumes;
use crate::api::ApiFailure;
use crate::objects::catalog::KindCatalog;
use crate::objects::name::ObjectName;
use crate::objects::{managed_fields, normalize, terminating};
use crate::restore::apply::compare::ObjectObservation;
use crate::restore::plan::{ActionGround, KubePlan, PlannedObject, join_names};
use crate::restore::rules::decide::{self, LiveObjectState};
use crate::restore::rules::{order, reclaim, volume};
use crate::restore::{KubeOptions, KubeRestoreError};
use crate::volume_guard::marks::ERASE_AFTER;

const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const GUARD_POLICY: &[u8] =
    b"admissionregistration.k8s.io/ValidatingAdmissionPolicy/strongroom-volume-guard";

const ERASED_REASON: &str = "no PVC uses it, and its reclaim policy has erased its disk";

const PVC_SKIPPED_REASON: &str =
    "its PVC is skipped, and the next PVC with that name would bind to it";

const RELEASED_REASON: &str =
    "no PVC in the backup uses it, and the next PVC with its old name would get its data";

/// Copies the live object's lasting settings into the planned object, and returns the
/// updated observation.
pub(crate) fn keep_live_settings(
    object: &mut PlannedObject,
    mut seen: ObjectObservation,
    include: &Patterns,
) -> ObjectObservation {
    let kind = &object.name.kind;
    let Some(live) = seen.live.as_ref() else {
        return seen;
    };
    let mut wanted = backup::json::parse(&object.bytes).unwrap_or_default();
    let now = live.value();
    let mut notes = volume::preserve_live_settings(
        kind,
        &now,
        &mut wanted,
        !kind.is("", "PersistentVolume") && object.is_explicitly_selected(include),
    );
    // Once it is resumed, Flux applies whatever Git has now.
    let is_suspended = |it: &Value| it["spec"]["suspend"] == true;
    if kind.group.ends_with(".toolkit.fluxcd.io")
        && !seen.is_paused
        && is_suspended(&now)
        && !is_suspended(&wanted)
    {
        json_patch::merge(&mut wanted, &json!({"spec": {"suspend": true}}));
        (object.adapted.pause, object.adapted.stays_paused) = (None, true);
        // Git can resume it only while Flux owns that field.
        if let (Some(earlier), Some(now)) = (&mut object.backup.managers, &live.managers) {
            managed_fields::keep_owners(Arc::make_mut(earlier), now, "suspend");
        }
        notes.push("stays suspended; resume it once Git has what you want".to_owned());
    }
    if !notes.is_empty() {
        object.bytes = Arc::new(normalize::encode(&wanted));
        if live.matches(object, &object.bytes) {
            (seen.found, seen.live) = (LiveObjectState::Same, None);
        }
        object.backup.left_behind.extend(notes);
    }
    seen
}

/// Skips the missing volumes whose disks Kubernetes has erased with their PVCs, and gives those PVCs
/// new ones. Call it before the objects are compared with the cluster.
pub(crate) async fn skip_erased(
    plan: &mut KubePlan,
    options: &KubeOptions,
    volumes: &mut LiveVolumes,
) {
    let erasable = plan.objects.iter().enumerate().filter_map(|(index, volume)| {
        let (claim, value) = (claim(volume)?, volume.value());
        // The disk of a static volume usually outlives it.
        let is_provisioned = value["metadata"]["annotations"][PROVISIONED_BY].is_string();
        (value["spec"][reclaim::POLICY] == "Delete"
            && (is_provisioned || plan.index_of(&claim).is_none())
            && !volume.is_explicitly_selected(&options.choice.include))
        .then(|| ((index, volume.name.name.clone()), claim))
    });
    let mut erasable = Vec::from_iter(erasable);
    volumes.read(&plan.api, &plan.kinds, erasable.iter().map(|it| it.0.1.clone()).collect()).await;
    erasable.retain(|it| volumes.is_missing(&it.0.1));
    let (missing, claims): (Vec<_>, Vec<_>) = erasable.into_iter().unzip();
    let mut erased = Vec::new();
    for ((index, name), (claim, live)) in missing.into_iter().zip(plan.read_live(claims).await) {
        if !live.map_or_else(|it| it == ApiFailure::NotFound, |it| it["spec"]["volumeName"] != name)
        {
            continue;
        }
        plan.objects[index].skip(ActionGround::Exclusion, ERASED_REASON);
        let user =
            plan.index_of(&claim).filter(|at| plan.objects[*at].volume().as_ref() == Some(&name));
        if let Some(at) = user {
            let value = plan.objects[index].value();
            let disk = value["spec"]["csi"]["volumeHandle"].as_str().unwrap_or(&name);
            erased.push(format!("pv/{name} (disk {disk}, of {claim})"));
            let claim = &mut plan.objects[at];
            claim.clear_volume();
            claim.remark = "it gets a new, empty volume, because its disk was erased";
            claim.backup.lost_volume = Some(name);
        }
    }
    if !erased.is_empty() {
        plan.warnings.push(format!(
            "these volumes are gone, and their reclaim policy Delete erases the disk, so their PVCs get no \
             data back: {}. If a disk has survived, restore its PV by name, and then repeat this restore \
             with --reattach-volumes",
            join_names(erased)
        ));
    }
}

/// Returns the PVC that a PersistentVolume is bound to.
pub(crate) fn claim(volume: &PlannedObject) -> Option<ObjectName> {
    volume.name.kind.is("", "PersistentVolume").then_some(())?;
    terminating::claim(&volume.name, &backup::json::parse(&volume.bytes).ok()?)
}

/// Returns the PVC for which the restore would reserve a missing or released volume.
pub(crate) fn next_claim(volume: &PlannedObject, options: &KubeOptions) -> Option<ObjectName> {
    (volume.action == RestoreAction::Create || volume.target.is_released).then_some(())?;
    Some(decide::mapped(&claim(volume)?, &options.namespaces))
}

/// Returns the catalogs of the selected sources in which an absent object did not exist.
fn complete_catalogs(backup: &OpenedBackup, options: &KubeOptions) -> Vec<KindCatalog> {
    let (manifest, selected) = (backup.manifest(), options.choice.sources.as_ref());
    let complete = manifest.source_statuses.iter().filter(|it| {
        it.state == Completeness::Complete
            && backup.lost().is_empty()
            && selected.is_none_or(|sources| sources.contains(&it.source))
    });
    complete
        .filter_map(|it| Some(KindCatalog::decode(manifest.metadata.get(&it.source)?)))
        .collect()
}

/// Skips the volumes that may have been released at the time of the backup, which would be restored
/// as reserved for the name of their former PVC. Returns the warnings, which also name the disks that
/// another cluster adopts while the volume guard of the first may still erase them.
pub(crate) fn skip_released(
    (backup, backed_up): (&OpenedBackup, &BTreeMap<ObjectName, Value>),
    options: &KubeOptions,
    objects: &mut [PlannedObject],
    is_same_cluster: bool,
) -> Vec<String> {
    let has_guard = backup.manifest().items.iter().any(|it| it.key.path == GUARD_POLICY);
    let catalogs = complete_catalogs(backup, options);
    let (mut released, mut adopted) = (Vec::new(), Vec::new());
    for volume in objects.iter_mut().filter(|_| !backup.is_safety_file()) {
        let Some(claim) = next_claim(volume, options) else { continue };
        let Some(then) = backed_up.get(&volume.name) else { continue };
        let (name, is_created) = (volume.name.name.clone(), volume.action == RestoreAction::Create);
        // Older backups lack the phase.
        let phase = then["status"]["phase"].as_str();
        let is_wanted = match backed_up.get(&claim).and_then(|it| it["spec"]["volumeName"].as_str())
        {
            Some(used) => used == name,
            // The volume guard keeps a volume `Bound` after its PVC is gone.
            None if phase == Some("Bound") => {
                is_created && !catalogs.iter().any(|it| it.would_select(&claim))
            }
            None => is_created && matches!(phase, Some("Pending" | "Available")),
        };
        if !is_wanted && !volume.is_explicitly_selected(&options.choice.include) {
            volume.skip(ActionGround::Exclusion, RELEASED_REASON);
            released.extend(is_created.then_some(name));
        } else if is_created
            && has_guard
            && !is_same_cluster
            && then["spec"][reclaim::POLICY] == "Delete"
        {
            adopted.push(name);
        }
    }
    let released = (!released.is_empty()).then(|| {
        format!(
            "these PVs are skipped, because no PVC in the backup uses them: {}",
            join_names(released)
        )
    });
    let adopted = (!adopted.is_empty()).then(|| {
        let patch = json!({"metadata": {"annotations": {ERASE_AFTER: null}}, "spec": {reclaim::POLICY: "Retain"}});
        format!(
            "the original cluster erases these disks once they leave its bin. If it still exists, run this \
             there: `kubectl patch pv {} -p '{patch}'`",
            adopted.join(" ")
        )
    });
    released.into_iter().chain(adopted).collect()
}

/// Skips volumes whose PVCs are skipped, or would be if they were selected. `pods` are the Pods in
/// the backup.
pub(crate) async fn skip_unclaimed(
    backup: &OpenedBackup,
    options: &KubeOptions,
    objects: &mut [PlannedObject],
    pods: &HashSet<ObjectName>,
) -> Result<(), KubeRestoreError> {
    let mut claims: HashMap<ObjectName, usize> = HashMap::new();
    for (index, volume) in objects.iter().enumerate() {
        if volume.action != RestoreAction::Unchanged || volume.target.is_released {
            claims.extend(claim(volume).map(|claim| (claim, index)));
        }
    }
    let mut left = Vec::new();
    claims.retain(|claim, index| {
        let Ok(found) = objects.binary_search_by(|object| object.name.cmp(claim)) else {
            return true;
        };
        if objects[found].action == RestoreAction::Skip && objects[found].target.live.is_none() {
            left.push(*index);
        }
        false
    });
    // Check the PVCs that were not selected.
    let mut unread = HashMap::new();
    for (item_index, item) in backup.manifest().items.iter().enumerate() {
        let of_source = options.choice.matches_source(item);
        if claims.is_empty() || !of_source {
            continue;
        }
        let Some(name) = ObjectName::parse(&item.key.path) else { continue };
        if let Some(index) = claims.get(&decide::mapped(&name, &options.namespaces)) {
            unread.insert(item_index, (name, *index));
        }
    }
    let indexes: Vec<usize> = unread.keys().copied().collect();
    for (item, bytes) in contents(backup, &indexes).await? {
        let Some((name, index)) = unread.get(&item) else { continue };
        let value = backup::json::parse(&bytes).unwrap_or_default();
        let owners = order::owners(name, &value).into_iter();
        let mut owners = owners.map(|owner| decide::mapped(&owner, &options.namespaces));
        if owners.any(|owner| decide::is_pod(&owner) && !pods.contains(&owner)) {
            left.push(*index);
        }
    }
    for index in left {
        objects[index].skip(ActionGround::Exclusion, PVC_SKIPPED_REASON);
    }
    Ok(())
}
