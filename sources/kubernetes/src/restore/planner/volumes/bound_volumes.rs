//! Restore rules for bound or reserved PersistentVolumes.
//!
//! Existing volumes keep the settings that they have acquired. A volume whose PVC is skipped is
//! also skipped, because the next PVC of that name would bind to it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use backup::opened::OpenedBackup;
use backup::patterns::Patterns;
use backup::restore::{RestoreAction, contents};

use crate::objects::name::ObjectName;
use crate::objects::{normalize, terminating};
use crate::restore::apply::compare::ObjectObservation;
use crate::restore::plan::{ActionGround, PlannedObject};
use crate::restore::rules::decide::{self, LiveObjectState};
use crate::restore::rules::{assigned_fields, order, volume};
use crate::restore::{KubeOptions, KubeRestoreError};

const PVC_SKIPPED_REASON: &str =
    "its PVC is skipped, and the next PVC with that name would bind to it";

/// Copies the live object's lasting volume settings into the planned object, and returns the
/// updated observation.
pub(crate) fn keep_live_settings(
    object: &mut PlannedObject,
    mut seen: ObjectObservation,
    include: &Patterns,
) -> ObjectObservation {
    let kind = &object.name.kind;
    let Some(live) = seen.live.as_ref().filter(|_| volume::has_preserved_settings(kind)) else {
        return seen;
    };
    let mut wanted = serde_json::from_slice(&object.bytes).unwrap_or_default();
    let notes = volume::preserve_live_settings(
        kind,
        &live.value(),
        &mut wanted,
        !kind.is("", "PersistentVolume") && object.is_explicitly_selected(include),
    );
    if !notes.is_empty() {
        object.bytes = Arc::new(normalize::encode(&wanted));
        if assigned_fields::is_same(kind, &live.bytes, &object.bytes) {
            (seen.found, seen.live) = (LiveObjectState::Same, None);
        }
        object.backup.left_behind.extend(notes);
    }
    seen
}

/// Returns the PVC that a PersistentVolume is bound to.
pub(super) fn claim(volume: &PlannedObject) -> Option<ObjectName> {
    volume.name.kind.is("", "PersistentVolume").then_some(())?;
    terminating::claim(&volume.name, &serde_json::from_slice(&volume.bytes).ok()?)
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
        let value = serde_json::from_slice(&bytes).unwrap_or_default();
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
