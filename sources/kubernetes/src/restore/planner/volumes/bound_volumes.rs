//! Restore rules for bound or reserved PersistentVolumes.
//!
//! Existing volumes keep the settings that they have acquired. A volume whose PVC is skipped is
//! also skipped, because the next PVC of that name would bind to it.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use backup::opened::OpenedBackup;
use backup::patterns::Patterns;
use backup::restore::{RestoreAction, contents};
use bundle::{Completeness, ItemKey, SourceStatus};
use serde_json::{Value, json};

use crate::api::ApiFailure;
use crate::objects::catalog::KindCatalog;
use crate::objects::name::ObjectName;
use crate::objects::{managed_fields, normalize, terminating};
use crate::restore::apply::compare::ObjectObservation;
use crate::restore::plan::{ActionGround, KubePlan, PlannedObject, join_names};
use crate::restore::rules::decide::{self, LiveObjectState};
use crate::restore::rules::{order, reclaim, volume};
use crate::restore::{KubeOptions, KubeRestoreError};

const PVC_SKIPPED_REASON: &str =
    "its PVC is skipped, and the next PVC with that name would bind to it";

const RELEASED_REASON: &str = "no PVC used it at the time of the backup, and the next PVC with its old name would get its data";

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

/// Skips the missing volumes whose disks Kubernetes has erased with their PVCs, unless these are restored.
pub(crate) async fn skip_erased(plan: &mut KubePlan) {
    let is_erasable = |it: &PlannedObject| {
        it.action == RestoreAction::Create && it.value()["spec"][reclaim::POLICY] == "Delete"
    };
    let volumes = plan.objects.iter().enumerate().filter_map(|(index, volume)| {
        let claim =
            claim(volume).filter(|it| plan.index_of(it).is_none() && is_erasable(volume))?;
        Some((index, claim))
    });
    let (indexes, claims): (Vec<_>, Vec<_>) = volumes.unzip();
    for (index, (_, live)) in indexes.into_iter().zip(plan.read_live(claims).await) {
        let volume = &mut plan.objects[index];
        if live.map_or_else(
            |it| it == ApiFailure::NotFound,
            |it| it["spec"]["volumeName"] != volume.name.name,
        ) {
            volume.skip(
                ActionGround::Exclusion,
                "no PVC uses it, and its reclaim policy has erased its disk",
            );
        }
    }
}

/// Returns the PVC that a PersistentVolume is bound to.
pub(crate) fn claim(volume: &PlannedObject) -> Option<ObjectName> {
    volume.name.kind.is("", "PersistentVolume").then_some(())?;
    terminating::claim(&volume.name, &backup::json::parse(&volume.bytes).ok()?)
}

/// Skips the volumes that were released at the time of the backup, and returns the warnings. A backup has
/// neither their phase nor the UID of their PVC, so they would be restored as reserved for that name.
pub(crate) async fn skip_released(
    backup: &OpenedBackup,
    options: &KubeOptions,
    objects: &mut [PlannedObject],
) -> Result<Vec<String>, KubeRestoreError> {
    if backup.is_safety_file() || !options.namespaces.is_empty() {
        return Ok(Vec::new());
    }
    let manifest = backup.manifest();
    let is_selected = |it: &&SourceStatus| {
        options.choice.sources.as_ref().is_none_or(|all| all.contains(&it.source))
    };
    let sources = Vec::from_iter(manifest.source_statuses.iter().filter(is_selected).map(|it| {
        let metadata = manifest.metadata.get(&it.source).map_or(&[][..], Vec::as_slice);
        (it, KindCatalog::decode(metadata).selected_paths())
    }));
    let place = |status: &SourceStatus, name: &ObjectName| {
        let key = ItemKey { source: status.source.clone(), path: name.to_string().into_bytes() };
        manifest.items.binary_search_by(|it| it.key.cmp(&key)).ok()
    };
    let (mut released, mut unclear, mut claims) = (Vec::new(), Vec::new(), Vec::new());
    for (index, volume) in objects.iter().enumerate() {
        let is_freed = volume.action == RestoreAction::Create || volume.target.is_released;
        let Some(claim) = claim(volume).filter(|_| is_freed) else { continue };
        let Some((status, selects)) = sources.iter().find(|it| place(it.0, &volume.name).is_some())
        else {
            continue;
        };
        // An admin can reserve a static volume for a PVC that does not exist yet.
        let was_bound = volume.target.is_released
            || volume.value()["metadata"]["annotations"]["pv.kubernetes.io/provisioned-by"]
                .is_string();
        let would_list =
            status.state == Completeness::Complete && selects(claim.to_string().as_bytes());
        match place(status, &claim) {
            Some(item) => claims.push((item, index)),
            None if was_bound && would_list => released.push(index),
            None => unclear.push(index),
        }
    }
    let items = Vec::from_iter(BTreeSet::from_iter(claims.iter().map(|it| it.0)));
    let contents = contents(backup, &items).await?;
    for (item, index) in claims {
        let claim: Value =
            contents.get(&item).and_then(|it| backup::json::parse(it).ok()).unwrap_or_default();
        let used = claim["spec"]["volumeName"].as_str();
        released.extend(used.is_some_and(|it| it != objects[index].name.name).then_some(index));
    }
    if !options.choice.include.is_empty() {
        unclear.append(&mut released);
    }
    released
        .iter()
        .for_each(|index| objects[*index].skip(ActionGround::Exclusion, RELEASED_REASON));
    released.retain(|index| !objects[*index].target.is_released);
    let names = |indexes: Vec<usize>| {
        (!indexes.is_empty())
            .then(|| join_names(indexes.into_iter().map(|it| &objects[it].name.name)))
    };
    let released = names(released).map(|all| {
        format!(
            "these PVs are skipped, because they were released at the time of the backup: {all}"
        )
    });
    let unclear = names(unclear).map(|all| {
        format!(
            "no PVC in the backup uses these PVs, and the next PVC with the name in their claimRef gets their \
             data. Exclude those that were released: {all}"
        )
    });
    Ok(released.into_iter().chain(unclear).collect())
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
