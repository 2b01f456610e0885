//! Backup and restore of CSI volume snapshots (`snapshot.storage.k8s.io`).
//!
//! A VolumeSnapshot requests a snapshot, and its VolumeSnapshotContent identifies the snapshot in
//! the storage system. Recreating a VolumeSnapshot unchanged would snapshot the PVC's current data,
//! so both objects are restored as a pre-provisioned snapshot. Performs no I/O.

use serde_json::{Map, Value, json};

use super::name::{KindName, ObjectName};

const GROUP: &str = "snapshot.storage.k8s.io";
/// Annotations that the snapshot controller sets while a content is being created or deleted.
const TRANSIENT_ANNOTATIONS: [&str; 2] = [
    "snapshot.storage.kubernetes.io/volumesnapshot-being-created",
    "snapshot.storage.kubernetes.io/volumesnapshot-being-deleted",
];

pub(crate) fn is_snapshot(kind: &KindName) -> bool {
    kind.is(GROUP, "VolumeSnapshot")
}

pub(crate) fn is_content(kind: &KindName) -> bool {
    kind.is(GROUP, "VolumeSnapshotContent")
}

/// Returns the part of a VolumeSnapshotContent's status to back up: the snapshot handle, which is
/// not recorded anywhere else.
pub(crate) fn status_to_back_up(kind: &KindName, object: &Value) -> Option<Value> {
    let handle = is_content(kind).then(|| object["status"]["snapshotHandle"].as_str())??;
    Some(json!({ "snapshotHandle": handle }))
}

/// Adds the status returned by [`status_to_back_up`] to a backed-up object, unless the object already has a
/// status.
pub(crate) fn insert_status(object: &mut Value, status: Option<Value>) {
    if let (Some(object), Some(status)) = (object.as_object_mut(), status) {
        object.entry("status").or_insert(status);
    }
}

/// Removes the status, which the controller repopulates, and returns the snapshot handle if the
/// backup has one.
pub(crate) fn take_snapshot_handle(kind: &KindName, object: &mut Value) -> Option<String> {
    if !is_snapshot(kind) && !is_content(kind) {
        return None;
    }
    let source = object["spec"]["source"]["snapshotHandle"].as_str().map(str::to_owned);
    let status = object.as_object_mut().and_then(|object| object.remove("status"));
    source.or_else(|| Some(status?["snapshotHandle"].as_str()?.to_owned()))
}

/// Returns the name of the VolumeSnapshot that a content refers to.
pub(crate) fn snapshot_of_content(content: &Value) -> Option<ObjectName> {
    let named = &content["spec"]["volumeSnapshotRef"];
    Some(ObjectName {
        kind: KindName::new(GROUP, "VolumeSnapshot"),
        namespace: Some(named["namespace"].as_str()?.to_owned()),
        name: named["name"].as_str()?.to_owned(),
    })
}

/// How a VolumeSnapshot or VolumeSnapshotContent was provisioned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SnapshotProvisioning {
    /// Dynamically provisioned from a PVC.
    Taken,
    /// Pre-provisioned from an existing storage snapshot.
    Preprovisioned,
}

impl SnapshotProvisioning {
    pub(crate) fn of(object: &Value) -> Self {
        let source = &object["spec"]["source"];
        let is_taken = ["persistentVolumeClaimName", "volumeHandle"];
        match is_taken.iter().any(|field| source[*field].is_string()) {
            true => Self::Taken,
            false => Self::Preprovisioned,
        }
    }
}

/// How to restore a VolumeSnapshot or VolumeSnapshotContent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SnapshotRestoreAction {
    /// Restore it unchanged.
    AsItWas,
    /// Restore it as a pre-provisioned snapshot.
    Preprovisioned,
    /// Skip it for the given reason.
    Left(&'static str),
}

const UNKNOWN: &str = "the backup does not record its storage snapshot, and recreating it would snapshot the PVC's current data";
const BOUND: &str = "its VolumeSnapshotContent still exists and is bound to the deleted VolumeSnapshot: set its \
    deletionPolicy to Retain, delete it, and restore both";
const ORPHAN: &str =
    "its VolumeSnapshot exists and cannot be rebound: delete the VolumeSnapshot, and restore both";

/// Decides how to restore a dynamically provisioned VolumeSnapshot and its content, based on the
/// live objects.
///
/// `content` is `None` if the backup has no content. Otherwise it holds whether the backup has the
/// snapshot handle, and the origin of the live content, if any.
pub(crate) fn restore_actions(
    snapshot: Option<SnapshotProvisioning>,
    content: Option<(bool, Option<SnapshotProvisioning>)>,
) -> (SnapshotRestoreAction, SnapshotRestoreAction) {
    match (snapshot, content) {
        (Some(SnapshotProvisioning::Taken), Some((_, None))) => {
            (SnapshotRestoreAction::AsItWas, SnapshotRestoreAction::Left(ORPHAN))
        }
        (Some(SnapshotProvisioning::Taken), _) => {
            (SnapshotRestoreAction::AsItWas, SnapshotRestoreAction::AsItWas)
        }
        (_, Some((_, Some(SnapshotProvisioning::Taken)))) => {
            (SnapshotRestoreAction::Left(BOUND), SnapshotRestoreAction::AsItWas)
        }
        (_, Some((true, _))) => {
            (SnapshotRestoreAction::Preprovisioned, SnapshotRestoreAction::Preprovisioned)
        }
        (_, Some((false, _)) | None) => {
            (SnapshotRestoreAction::Left(UNKNOWN), SnapshotRestoreAction::Left(UNKNOWN))
        }
    }
}

/// Converts a content to a pre-provisioned one with the given snapshot handle.
pub(crate) fn make_content_preprovisioned(content: &mut Value, handle: &str) {
    content["spec"]["source"] = json!({ "snapshotHandle": handle });
    let Some(metadata) = content["metadata"].as_object_mut() else { return };
    let notes = metadata.get_mut("annotations").and_then(Value::as_object_mut);
    if let Some(notes) = notes {
        notes.retain(|note, _| !TRANSIENT_ANNOTATIONS.contains(&note.as_str()));
        if notes.is_empty() {
            metadata.remove("annotations");
        }
    }
}

/// Converts a VolumeSnapshot to a pre-provisioned one that binds to the named content.
pub(crate) fn make_snapshot_preprovisioned(snapshot: &mut Value, content: &str) {
    snapshot["spec"]["source"] = json!({ "volumeSnapshotContentName": content });
}

/// Removes the UID and resource version from a content's `volumeSnapshotRef`. With these fields
/// set, the content would never bind to a recreated VolumeSnapshot.
pub(crate) fn normalise(kind: &KindName, object: &mut Map<String, Value>) {
    if !is_content(kind) {
        return;
    }
    let named = object.get_mut("spec").and_then(|spec| spec.get_mut("volumeSnapshotRef"));
    if let Some(named) = named.and_then(Value::as_object_mut) {
        for field in ["uid", "resourceVersion"] {
            named.remove(field);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_snapshots_are_restored_as_preprovisioned() {
        use SnapshotProvisioning::{Preprovisioned, Taken};
        let left = |reason| SnapshotRestoreAction::Left(reason);
        for (snapshot, content, expected) in [
            // Both objects are missing: a different cluster, or a deleted namespace.
            (
                None,
                Some((true, None)),
                (SnapshotRestoreAction::Preprovisioned, SnapshotRestoreAction::Preprovisioned),
            ),
            (None, Some((false, None)), (left(UNKNOWN), left(UNKNOWN))),
            (None, None, (left(UNKNOWN), left(UNKNOWN))),
            // State left by an earlier restore.
            (
                Some(Preprovisioned),
                Some((true, Some(Preprovisioned))),
                (SnapshotRestoreAction::Preprovisioned, SnapshotRestoreAction::Preprovisioned),
            ),
            (
                None,
                Some((true, Some(Preprovisioned))),
                (SnapshotRestoreAction::Preprovisioned, SnapshotRestoreAction::Preprovisioned),
            ),
            // Unchanged objects, or a content retained by its deletion policy.
            (
                Some(Taken),
                Some((true, Some(Taken))),
                (SnapshotRestoreAction::AsItWas, SnapshotRestoreAction::AsItWas),
            ),
            (Some(Taken), None, (SnapshotRestoreAction::AsItWas, SnapshotRestoreAction::AsItWas)),
            (Some(Taken), Some((true, None)), (SnapshotRestoreAction::AsItWas, left(ORPHAN))),
            (None, Some((true, Some(Taken))), (left(BOUND), SnapshotRestoreAction::AsItWas)),
        ] {
            assert_eq!(restore_actions(snapshot, content), expected, "{snapshot:?} {content:?}");
        }
    }

    #[test]
    fn kubernetes_a_backup_records_the_snapshot_handle() {
        let kind = KindName::new(GROUP, "VolumeSnapshotContent");
        let notes = json!({"snapshot.storage.kubernetes.io/volumesnapshot-being-deleted": "yes"});
        let live = json!({"metadata": {"name": "snapcontent-u", "annotations": notes},
            "spec": {"deletionPolicy": "Delete", "source": {"volumeHandle": "vol-1"},
                "volumeSnapshotRef": {"namespace": "shop", "name": "nightly", "uid": "u", "resourceVersion": "7"}},
            "status": {"snapshotHandle": "snap-1", "readyToUse": true}});
        let mut object = live.clone();
        normalise(&kind, object.as_object_mut().unwrap());
        object.as_object_mut().unwrap().remove("status");
        insert_status(&mut object, status_to_back_up(&kind, &live));
        assert_eq!(object["status"], json!({"snapshotHandle": "snap-1"}));
        assert_eq!(
            snapshot_of_content(&object).unwrap().to_string(),
            "snapshot.storage.k8s.io/VolumeSnapshot/shop/nightly"
        );
        assert_eq!(SnapshotProvisioning::of(&object), SnapshotProvisioning::Taken);
        let handle = take_snapshot_handle(&kind, &mut object).unwrap();
        make_content_preprovisioned(&mut object, &handle);
        assert_eq!(
            object,
            json!({"metadata": {"name": "snapcontent-u"}, "spec": {"deletionPolicy": "Delete",
                "source": {"snapshotHandle": "snap-1"},
                "volumeSnapshotRef": {"namespace": "shop", "name": "nightly"}}})
        );
        assert_eq!(
            (SnapshotProvisioning::of(&object), take_snapshot_handle(&kind, &mut object)),
            (SnapshotProvisioning::Preprovisioned, Some(handle))
        );
        assert_eq!(status_to_back_up(&KindName::new(GROUP, "VolumeSnapshot"), &live), None);
    }
}
