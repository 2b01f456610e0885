//! Restores PersistentVolumes together with their PVCs. A namespace filter does not select volumes,
//! and a PVC whose volume is missing stays pending forever.

pub(crate) mod bound_volumes;
pub(crate) mod storage_classes;
pub(crate) mod volume_snapshots;

use std::collections::HashSet;
use std::sync::Arc;

use backup::opened::OpenedBackup;
use backup::restore::RestoreAction;
use bundle::{Item, ItemKind};
use futures::{StreamExt, stream};
use serde_json::{Value, json};

use crate::api::kinds::ServedKinds;
use crate::api::{ApiFailure, KubeApi};
use crate::objects::name::{KindName, ObjectName};
use crate::objects::normalize;
use crate::restore::KubeOptions;
use crate::restore::plan::{PlannedObject, SelectedObject};
use crate::restore::rules::assigned_fields;

/// Maximum number of concurrent volume lookups.
const MAX_CONCURRENT_LOOKUPS: usize = 8;

impl PlannedObject {
    /// Returns a PVC's `volumeName`.
    pub(crate) fn volume(&self) -> Option<String> {
        if !self.name.kind.is("", "PersistentVolumeClaim") {
            return None;
        }
        let value: Value = serde_json::from_slice(&self.bytes).ok()?;
        value["spec"]["volumeName"].as_str().filter(|name| !name.is_empty()).map(str::to_owned)
    }
}

/// Returns the volumes of the selected PVCs.
pub(crate) fn required_volumes(
    backup: &OpenedBackup,
    options: &KubeOptions,
    objects: &[PlannedObject],
) -> Vec<SelectedObject> {
    let known: HashSet<&ObjectName> = objects.iter().map(|object| &object.name).collect();
    let claimed: HashSet<String> = objects.iter().filter_map(PlannedObject::volume).collect();
    let items = backup.manifest().items.iter().enumerate();
    let volume = |(index, item): (usize, &Item)| {
        let of_source = options.choice.matches_source(item);
        let name = ObjectName::parse(&item.key.path).filter(|_| item.kind == ItemKind::Object)?;
        let is_needed = name.kind.is("", "PersistentVolume") && claimed.contains(&name.name);
        (is_needed
            && of_source
            && !options.choice.exclude.matches(&item.key.path)
            && !known.contains(&name))
        .then_some(SelectedObject { index, name, is_dependency: true })
    };
    if claimed.is_empty() { Vec::new() } else { items.filter_map(volume).collect() }
}

/// Returns the volumes that PVCs will refer to after the restore. A PVC that is not overwritten may
/// now use another volume, and restoring its old one would hand that to the next PVC of the same
/// name.
pub(crate) fn claimed(objects: &[PlannedObject]) -> HashSet<String> {
    let volume = |claim: &PlannedObject| match &claim.target.live {
        Some(live) if claim.action != RestoreAction::Overwrite => {
            live.value()["spec"]["volumeName"].as_str().map(str::to_owned)
        }
        _ => claim.volume(),
    };
    let claims = objects.iter().filter(|object| object.name.kind.is("", "PersistentVolumeClaim"));
    // A skipped PVC that does not exist needs no volume.
    let claims =
        claims.filter(|claim| claim.target.live.is_some() || claim.action != RestoreAction::Skip);
    claims.filter_map(volume).collect()
}

/// Clears the volume of PVCs whose volume is neither present nor restored, or is now bound to
/// another PVC.
pub(crate) async fn free_claims(api: &KubeApi, kinds: &ServedKinds, objects: &mut [PlannedObject]) {
    let Some(volumes) = kinds.get(&KindName::new("", "PersistentVolume")) else { return };
    let claims = objects.iter().enumerate();
    let claims = claims.filter_map(|(index, claim)| {
        let volume = volumes.object(None, &claim.volume()?);
        let is_restored = objects.binary_search_by(|object| object.name.cmp(&volume)).is_ok();
        Some((index, claim.name.clone(), volume, is_restored))
    });
    let looks = claims.map(|(index, claim, volume, is_restored)| async move {
        let is_lost = match volumes.read(api, &volume).await {
            Ok(live) => {
                let its_own = json!({ "spec": { "claimRef":
                    { "namespace": claim.namespace, "name": claim.name } } });
                assigned_fields::displaced_claim(&volume.kind, &live, &its_own).is_some()
            }
            Err(failure) => failure == ApiFailure::NotFound && !is_restored,
        };
        is_lost.then_some(index)
    });
    let lost: Vec<Option<usize>> = stream::iter(looks.collect::<Vec<_>>())
        .buffer_unordered(MAX_CONCURRENT_LOOKUPS)
        .collect()
        .await;
    for index in lost.into_iter().flatten() {
        let claim = &mut objects[index];
        let mut value: Value = serde_json::from_slice(&claim.bytes).unwrap_or_default();
        assigned_fields::clear_assigned(&claim.name.kind, &mut value);
        claim.bytes = Arc::new(normalize::encode(&value));
        claim.remark =
            "it gets a new volume, because its original volume is missing or bound to another PVC";
    }
}
