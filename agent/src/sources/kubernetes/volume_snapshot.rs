//! Backup and restore of CSI volume snapshots (`snapshot.storage.k8s.io`).
//!
//! A VolumeSnapshot requests a snapshot, and its VolumeSnapshotContent identifies the snapshot in
//! the storage system. Recreating a VolumeSnapshot unchanged would snapshot the PVC's current data,
//! so both objects are restored as a pre-provisioned snapshot. Performs no I/O.

use serde_json::{Map, Value, json};

use super::name::{KindName, ObjectName};

const GROUP: &str = "snapshot.storage.k8s.io";
/// Annotations that the snapshot controller sets while a content is being created or deleted.
const ON_THE_WAY: [&str; 2] = [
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
pub(crate) fn kept(kind: &KindName, object: &Value) -> Option<Value> {
    let handle = is_content(kind).then(|| object["status"]["snapshotHandle"].as_str())??;
    Some(json!({ "snapshotHandle": handle }))
}

/// Adds the status returned by [`kept`] to a backed-up object, unless the object already has a
/// status.
pub(crate) fn put(object: &mut Value, status: Option<Value>) {
    if let (Some(object), Some(status)) = (object.as_object_mut(), status) {
        object.entry("status").or_insert(status);
    }
}

/// Removes the status, which the controller repopulates, and returns the snapshot handle if the
/// backup has one.
pub(crate) fn take(kind: &KindName, object: &mut Value) -> Option<String> {
    if !is_snapshot(kind) && !is_content(kind) {
        return None;
    }
    let source = object["spec"]["source"]["snapshotHandle"].as_str().map(str::to_owned);
    let status = object.as_object_mut().and_then(|object| object.remove("status"));
    source.or_else(|| Some(status?["snapshotHandle"].as_str()?.to_owned()))
}

/// Returns the name of the VolumeSnapshot that a content refers to.
pub(crate) fn of_content(content: &Value) -> Option<ObjectName> {
    let named = &content["spec"]["volumeSnapshotRef"];
    Some(ObjectName {
        kind: KindName::new(GROUP, "VolumeSnapshot"),
        namespace: Some(named["namespace"].as_str()?.to_owned()),
        name: named["name"].as_str()?.to_owned(),
    })
}

/// How a VolumeSnapshot or VolumeSnapshotContent was provisioned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// Dynamically provisioned from a PVC.
    Taken,
    /// Pre-provisioned from an existing storage snapshot.
    Brought,
}

impl Origin {
    pub(crate) fn of(object: &Value) -> Self {
        let source = &object["spec"]["source"];
        let is_taken = ["persistentVolumeClaimName", "volumeHandle"];
        match is_taken.iter().any(|field| source[*field].is_string()) {
            true => Self::Taken,
            false => Self::Brought,
        }
    }
}

/// How to restore a VolumeSnapshot or VolumeSnapshotContent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    /// Restore it unchanged.
    AsItWas,
    /// Restore it as a pre-provisioned snapshot.
    Brought,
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
pub(crate) fn ways(
    snapshot: Option<Origin>,
    content: Option<(bool, Option<Origin>)>,
) -> (Way, Way) {
    match (snapshot, content) {
        (Some(Origin::Taken), Some((_, None))) => (Way::AsItWas, Way::Left(ORPHAN)),
        (Some(Origin::Taken), _) => (Way::AsItWas, Way::AsItWas),
        (_, Some((_, Some(Origin::Taken)))) => (Way::Left(BOUND), Way::AsItWas),
        (_, Some((true, _))) => (Way::Brought, Way::Brought),
        (_, Some((false, _)) | None) => (Way::Left(UNKNOWN), Way::Left(UNKNOWN)),
    }
}

/// Converts a content to a pre-provisioned one with the given snapshot handle.
pub(crate) fn bring_content(content: &mut Value, handle: &str) {
    content["spec"]["source"] = json!({ "snapshotHandle": handle });
    let Some(metadata) = content["metadata"].as_object_mut() else { return };
    let notes = metadata.get_mut("annotations").and_then(Value::as_object_mut);
    if let Some(notes) = notes {
        notes.retain(|note, _| !ON_THE_WAY.contains(&note.as_str()));
        if notes.is_empty() {
            metadata.remove("annotations");
        }
    }
}

/// Converts a VolumeSnapshot to a pre-provisioned one that binds to the named content.
pub(crate) fn bring_snapshot(snapshot: &mut Value, content: &str) {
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
    fn kubernetes_snapshots_of_volumes_are_brought_and_never_taken_again() {
        use Origin::{Brought, Taken};
        let left = |why| Way::Left(why);
        for (snapshot, content, expected) in [
            // Both objects are missing: a different cluster, or a deleted namespace.
            (None, Some((true, None)), (Way::Brought, Way::Brought)),
            (None, Some((false, None)), (left(UNKNOWN), left(UNKNOWN))),
            (None, None, (left(UNKNOWN), left(UNKNOWN))),
            // State left by an earlier restore.
            (Some(Brought), Some((true, Some(Brought))), (Way::Brought, Way::Brought)),
            (None, Some((true, Some(Brought))), (Way::Brought, Way::Brought)),
            // Unchanged objects, or a content retained by its deletion policy.
            (Some(Taken), Some((true, Some(Taken))), (Way::AsItWas, Way::AsItWas)),
            (Some(Taken), None, (Way::AsItWas, Way::AsItWas)),
            (Some(Taken), Some((true, None)), (Way::AsItWas, left(ORPHAN))),
            (None, Some((true, Some(Taken))), (left(BOUND), Way::AsItWas)),
        ] {
            assert_eq!(ways(snapshot, content), expected, "{snapshot:?} {content:?}");
        }
    }

    #[test]
    fn kubernetes_a_point_knows_what_the_storage_calls_a_snapshot() {
        let kind = KindName::new(GROUP, "VolumeSnapshotContent");
        let notes = json!({"snapshot.storage.kubernetes.io/volumesnapshot-being-deleted": "yes"});
        let live = json!({"metadata": {"name": "snapcontent-u", "annotations": notes},
            "spec": {"deletionPolicy": "Delete", "source": {"volumeHandle": "vol-1"},
                "volumeSnapshotRef": {"namespace": "shop", "name": "nightly", "uid": "u", "resourceVersion": "7"}},
            "status": {"snapshotHandle": "snap-1", "readyToUse": true}});
        let mut object = live.clone();
        normalise(&kind, object.as_object_mut().unwrap());
        object.as_object_mut().unwrap().remove("status");
        put(&mut object, kept(&kind, &live));
        assert_eq!(object["status"], json!({"snapshotHandle": "snap-1"}));
        assert_eq!(
            of_content(&object).unwrap().to_string(),
            "snapshot.storage.k8s.io/VolumeSnapshot/shop/nightly"
        );
        assert_eq!(Origin::of(&object), Origin::Taken);
        let handle = take(&kind, &mut object).unwrap();
        bring_content(&mut object, &handle);
        assert_eq!(
            object,
            json!({"metadata": {"name": "snapcontent-u"}, "spec": {"deletionPolicy": "Delete",
                "source": {"snapshotHandle": "snap-1"},
                "volumeSnapshotRef": {"namespace": "shop", "name": "nightly"}}})
        );
        assert_eq!(
            (Origin::of(&object), take(&kind, &mut object)),
            (Origin::Brought, Some(handle))
        );
        assert_eq!(kept(&KindName::new(GROUP, "VolumeSnapshot"), &live), None);
    }
}
