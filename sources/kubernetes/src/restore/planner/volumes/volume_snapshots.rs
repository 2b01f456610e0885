//! Restores VolumeSnapshots. Missing ones are recreated as pre-provisioned snapshots that refer to
//! the existing snapshot in the storage system.

use std::collections::HashMap;
use std::sync::Arc;

use backup::opened::OpenedBackup;
use backup::restore::{RestoreAction, contents};
use bundle::ItemKind;
use futures::{StreamExt, stream};
use serde_json::Value;

use crate::api::KubeApi;
use crate::api::kinds::ServedKinds;
use crate::objects::name::ObjectName;
use crate::objects::normalize;
use crate::objects::volume_snapshot::{
    self as snapshot, SnapshotProvisioning, SnapshotRestoreAction,
};
use crate::restore::plan::{ActionGround, PlannedObject, SelectedObject};
use crate::restore::{KubeOptions, KubeRestoreError};

/// Maximum number of concurrent lookups.
const MAX_CONCURRENT_LOOKUPS: usize = 16;

/// Returns the VolumeSnapshotContents of the selected VolumeSnapshots. They are cluster-scoped, so
/// a namespace filter does not select them.
pub(crate) async fn required_contents(
    backup: &OpenedBackup,
    options: &KubeOptions,
    objects: &[PlannedObject],
) -> Result<Vec<SelectedObject>, KubeRestoreError> {
    if !objects.iter().any(|object| snapshot::is_snapshot(&object.name.kind)) {
        return Ok(Vec::new());
    }
    let mut found = Vec::new();
    for (index, item) in backup.manifest().items.iter().enumerate() {
        let of_source = options.choice.matches_source(item);
        let name = ObjectName::parse(&item.key.path).filter(|_| item.kind == ItemKind::Object);
        let name = name.filter(|name| snapshot::is_content(&name.kind));
        if let Some(name) =
            name.filter(|_| of_source && !options.choice.exclude.matches(&item.key.path))
            && !objects.iter().any(|object| object.name == name)
        {
            found.push(SelectedObject { index, name, is_dependency: true });
        }
    }
    let indexes: Vec<usize> = found.iter().map(|chosen| chosen.index).collect();
    let contents = contents(backup, &indexes).await?;
    let is_of_chosen = |chosen: &SelectedObject| {
        let bytes = contents.get(&chosen.index).map(|bytes| bytes.as_slice()).unwrap_or_default();
        let value: Value = backup::json::parse(bytes).unwrap_or_default();
        let bound = snapshot::snapshot_of_content(&value);
        // Compare with the original namespace if the snapshot is mapped to another one.
        bound.is_some_and(|bound| {
            objects.iter().any(|object| {
                let (was, current) =
                    (object.backup.copied_from.as_ref(), object.name.namespace.as_ref());
                object.name.kind == bound.kind
                    && object.name.name == bound.name
                    && was.or(current) == bound.namespace.as_ref()
            })
        })
    };
    found.retain(is_of_chosen);
    Ok(found)
}

/// The reason for skipping each affected object.
pub(crate) type SkippedSnapshots = HashMap<ObjectName, &'static str>;

/// Decides how to restore each snapshot and its content, based on the live objects.
pub(crate) async fn plan_snapshots(
    api: &KubeApi,
    kinds: &ServedKinds,
    objects: &mut [PlannedObject],
) -> SkippedSnapshots {
    let mut values: HashMap<usize, Value> = HashMap::new();
    for (index, object) in objects.iter().enumerate() {
        if snapshot::is_snapshot(&object.name.kind) || snapshot::is_content(&object.name.kind) {
            values.insert(index, backup::json::parse(&object.bytes).unwrap_or_default());
        }
    }
    values.retain(|_, value| SnapshotProvisioning::of(value) == SnapshotProvisioning::Taken);
    let names = values.keys().map(|index| (*index, objects[*index].name.clone()));
    let look = |(index, name): (usize, ObjectName)| async move {
        // The comparison reports read failures.
        let live = kinds.get(&name.kind)?.read(api, &name).await.ok()?;
        Some((index, SnapshotProvisioning::of(&live)))
    };
    let looks = names.collect::<Vec<_>>();
    let live: HashMap<usize, SnapshotProvisioning> = stream::iter(looks)
        .map(look)
        .buffer_unordered(MAX_CONCURRENT_LOOKUPS)
        .filter_map(async |l| l)
        .collect()
        .await;
    let is_content = |index: &usize| snapshot::is_content(&objects[*index].name.kind);
    let contents: HashMap<ObjectName, usize> = values
        .iter()
        .filter(|(index, _)| is_content(index))
        .filter_map(|(index, value)| Some((snapshot::snapshot_of_content(value)?, *index)))
        .collect();
    let snapshots: HashMap<ObjectName, usize> = values
        .keys()
        .filter(|index| !is_content(index))
        .map(|index| (objects[*index].name.clone(), *index))
        .collect();
    let mut left = SkippedSnapshots::new();
    let pairs = snapshots.iter().map(|(name, index)| (Some(*index), contents.get(name).copied()));
    let alone = contents.iter().filter(|(name, _)| !snapshots.contains_key(name));
    let pairs: Vec<_> = pairs.chain(alone.map(|(_, index)| (None, Some(*index)))).collect();
    for (taken, content) in pairs {
        let of_content = content.map(|index| {
            (objects[index].backup.snapshot_handle.is_some(), live.get(&index).copied())
        });
        let ways = snapshot::restore_actions(
            taken.and_then(|index| live.get(&index).copied()),
            of_content,
        );
        let content_name = content.map(|index| objects[index].name.clone());
        for (index, way) in [(taken, ways.0), (content, ways.1)] {
            let Some(index) = index else { continue };
            let object = &mut objects[index];
            match way {
                SnapshotRestoreAction::AsItWas => {}
                SnapshotRestoreAction::Left(reason) => {
                    left.insert(object.name.clone(), reason);
                }
                SnapshotRestoreAction::Preprovisioned => {
                    let Some(mut value) = values.remove(&index) else { continue };
                    match (&object.backup.snapshot_handle, &content_name) {
                        (Some(handle), _) => {
                            snapshot::make_content_preprovisioned(&mut value, handle)
                        }
                        (None, Some(content)) => {
                            snapshot::make_snapshot_preprovisioned(&mut value, &content.name);
                            object.backup.owners.push(content.clone());
                        }
                        (None, None) => {}
                    }
                    object.bytes = Arc::new(normalize::encode(&value));
                }
            }
        }
    }
    left
}

/// Skips snapshots that cannot be restored faithfully. If `are_named` is set, they are restored
/// with a note instead.
pub(crate) fn skip_unrestorable(
    objects: &mut [PlannedObject],
    left: &SkippedSnapshots,
    are_named: bool,
) {
    for object in objects.iter_mut().filter(|object| object.action != RestoreAction::Unchanged) {
        match left.get(&object.name) {
            Some(reason) if are_named => object.remark = reason,
            Some(reason) => object.skip(ActionGround::Omission, reason),
            None => {}
        }
    }
}
