//! Restores PersistentVolumes together with their PVCs. A namespace filter does not select volumes,
//! and a PVC whose volume is missing stays pending forever.

pub(crate) mod bound_volumes;
pub(crate) mod detached_claims;
mod doomed_claims;
pub(crate) mod released_volumes;
pub(crate) mod rescue;
pub(crate) mod safety;
pub(crate) mod storage_classes;
pub(crate) mod volume_snapshots;
pub(crate) mod workload_claims;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use backup::opened::OpenedBackup;
use backup::restore::RestoreAction;
use bundle::{Item, ItemKind};
use futures::{StreamExt, stream};
use serde_json::Value;

use crate::api::kinds::ServedKinds;
use crate::api::{ApiFailure, KubeApi};
use crate::objects::name::{KindName, ObjectName};
use crate::objects::normalize;
use crate::restore::KubeOptions;
use crate::restore::plan::{PlannedObject, SelectedObject};
use crate::restore::rules::{assigned_fields, decide, reclaim};
use crate::restore::volume_plan::volume_name;

/// Maximum number of concurrent volume lookups.
const MAX_CONCURRENT_LOOKUPS: usize = 8;

impl PlannedObject {
    /// Returns a PVC's `volumeName`.
    pub(crate) fn volume(&self) -> Option<String> {
        if !self.name.kind.is("", "PersistentVolumeClaim") {
            return None;
        }
        let value: Value = backup::json::parse(&self.bytes).ok()?;
        value["spec"]["volumeName"].as_str().filter(|name| !name.is_empty()).map(str::to_owned)
    }

    /// Makes a PVC ask for a new volume.
    pub(crate) fn clear_volume(&mut self) {
        let mut value = self.value();
        assigned_fields::clear_assigned(&self.name.kind, &mut value);
        self.bytes = Arc::new(normalize::encode(&value));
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

/// Returns the other PVCs in the namespaces of the selected ones, if those may be replaced. A
/// workload's PVCs are replaced together.
pub(crate) fn sibling_claims(
    backup: &OpenedBackup,
    options: &KubeOptions,
    objects: &[PlannedObject],
) -> Vec<SelectedObject> {
    let claims = objects.iter().filter(|it| options.reattaches_volumes && it.volume().is_some());
    let namespaces: HashSet<&Option<String>> = claims.map(|it| &it.name.namespace).collect();
    if namespaces.is_empty() {
        return Vec::new();
    }
    let known: HashSet<&ObjectName> = objects.iter().map(|object| &object.name).collect();
    let sibling = |(index, item): (usize, &Item)| {
        let name = ObjectName::parse(&item.key.path).filter(decide::is_claim)?;
        let is_wanted = namespaces.contains(&name.namespace) && !known.contains(&name);
        (is_wanted
            && options.choice.matches_source(item)
            && !options.choice.exclude.matches(&item.key.path))
        .then_some(SelectedObject { index, name, is_dependency: true })
    };
    backup.manifest().items.iter().enumerate().filter_map(sibling).collect()
}

/// The volumes that PVCs have in the backup or in the cluster, by name.
#[derive(Default)]
pub(crate) struct LiveVolumes {
    live: HashMap<String, Result<Value, ApiFailure>>,
    /// The planned volumes whose reclaim policy is `Retain`.
    retained: HashSet<String>,
}

impl LiveVolumes {
    async fn read(&mut self, api: &KubeApi, kinds: &ServedKinds, mut names: BTreeSet<String>) {
        let Some(kind) = kinds.get(&KindName::new("", "PersistentVolume")) else { return };
        names.retain(|name| !self.live.contains_key(name));
        let reads = stream::iter(names).map(|name| async move {
            let live = kind.read(api, &volume_name(&name)).await;
            (name, live)
        });
        self.live.extend(reads.buffer_unordered(MAX_CONCURRENT_LOOKUPS).collect::<Vec<_>>().await);
    }

    fn get(&self, name: &str) -> Option<&Result<Value, ApiFailure>> {
        self.live.get(name)
    }

    fn is_retained_in_backup(&self, name: &str) -> bool {
        self.retained.contains(name)
    }

    fn is_missing(&self, name: &str) -> bool {
        matches!(self.get(name), Some(Err(ApiFailure::NotFound)))
    }

    /// Returns whether a PVC could still get the data of this volume.
    fn may_have_data(&self, name: &str) -> bool {
        !self.is_missing(name) || self.is_retained_in_backup(name)
    }
}

/// Reads the volumes of the PVCs. Clears the volume of those whose volume is neither present nor
/// restored, or is now bound to another PVC.
pub(crate) async fn free_claims(
    api: &KubeApi,
    kinds: &ServedKinds,
    objects: &mut [PlannedObject],
) -> LiveVolumes {
    let mut volumes = LiveVolumes::default();
    volumes.read(api, kinds, objects.iter().filter_map(PlannedObject::volume).collect()).await;
    for index in 0..objects.len() {
        let Some(volume) = objects[index].volume() else { continue };
        let planned = objects.binary_search_by(|it| it.name.cmp(&volume_name(&volume))).ok();
        if planned.is_some_and(|at| reclaim::is_retained(&objects[at].value())) {
            volumes.retained.insert(volume.clone());
        }
        let claim = &mut objects[index];
        let is_lost = match volumes.get(&volume) {
            Some(Ok(live)) => reclaim::other_claim(live, &claim.name).is_some(),
            Some(Err(ApiFailure::NotFound)) => planned.is_none(),
            _ => false,
        };
        if is_lost {
            claim.clear_volume();
            claim.backup.lost_volume = Some(volume);
            claim.remark = "it gets a new volume, because its original volume is missing or bound to another PVC";
        }
    }
    volumes
}
