//! Identifies objects that were being deleted at the time of a backup, while waiting for finalizers
//! or a grace period. Backups keep their `deletionTimestamp`.

use std::collections::{HashMap, HashSet};

use bundle::{Item, Xattr};
use serde::Deserialize;
use serde_json::Value;

use super::name::{KindName, ObjectName};

const DELETION_TIMESTAMP: &str = "deletionTimestamp";
const MARKER: &[u8] = b"user.strongroom.terminating";
const ERASURE_MARKER: &[u8] = b"user.strongroom.erasing";
/// The finalizer that makes a deleted owner leave its dependents in place.
const ORPHAN_FINALIZER: &str = "orphan";

/// Returns the object's `deletionTimestamp`, if it is set.
pub(crate) fn deletion_timestamp(object: &Value) -> Option<Value> {
    object["metadata"].get(DELETION_TIMESTAMP).filter(|since| since.is_string()).cloned()
}

/// Writes the result of [`deletion_timestamp`] into the object that is stored in the backup.
pub(crate) fn set_deletion_timestamp(object: &mut Value, since: Option<Value>) {
    if let (Some(metadata), Some(since)) = (object["metadata"].as_object_mut(), since) {
        metadata.insert(DELETION_TIMESTAMP.to_owned(), since);
    }
}

/// Returns the attribute that marks a stored object as terminating in the manifest, so that loss
/// detection does not have to read the object.
pub(crate) fn marker(object: &[u8]) -> Option<Xattr> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Metadata {
        deletion_timestamp: Option<String>,
    }
    #[derive(Deserialize)]
    struct Object {
        metadata: Metadata,
    }
    // Searching is much faster than parsing, and few objects match.
    str::from_utf8(object).ok().filter(|text| text.contains(DELETION_TIMESTAMP))?;
    let since = serde_json::from_slice::<Object>(object).ok()?.metadata.deletion_timestamp?;
    Some(Xattr { name: MARKER.to_vec(), value: since.into_bytes() })
}

/// Returns whether the manifest marks an object as terminating. Older agents mark none.
pub fn is_marked(item: &Item) -> bool {
    item.xattrs.iter().any(|attribute| attribute.name == MARKER)
}

/// Returns the attribute that marks a stored PV as waiting for its erasure, for example in the bin.
pub(crate) fn erasure_marker(object: &[u8]) -> Option<Xattr> {
    str::from_utf8(object).ok().filter(|text| text.contains(r#""phase":"Released""#))?;
    let object: Value = backup::json::parse(object).ok()?;
    (object["status"]["phase"] == "Released"
        && object["spec"]["persistentVolumeReclaimPolicy"] == "Delete")
        .then(|| Xattr { name: ERASURE_MARKER.to_vec(), value: Vec::new() })
}

/// Returns whether a PV was due to disappear. The loss was that of its PVC, up to a week earlier.
pub(crate) fn awaits_erasure(item: &Item) -> bool {
    item.xattrs.iter().any(|attribute| attribute.name == ERASURE_MARKER)
}

/// An object in a backup.
pub(crate) struct DeletionCandidate<'a> {
    pub(crate) name: &'a ObjectName,
    /// See [`crate::restore::rules::order::owners`].
    pub(crate) owners: &'a [ObjectName],
    /// The whole object, if it was itself being deleted.
    pub(crate) ending: Option<Value>,
}

/// Returns, for each object, the reason why it was about to be deleted, if any. Objects are deleted
/// with their namespace, their CRD or their last owner. A PersistentVolume remains as long as its
/// PVC does.
pub(crate) fn reasons(objects: &[DeletionCandidate<'_>]) -> Vec<Option<&'static str>> {
    let mut reasons = vec![None; objects.len()];
    let ending: HashSet<&ObjectName> =
        objects.iter().filter(|object| object.ending.is_some()).map(|object| object.name).collect();
    if ending.is_empty() {
        return reasons;
    }
    let known: HashSet<&ObjectName> = objects.iter().map(|object| object.name).collect();
    let (mut namespaces, mut kinds, mut owners) = (HashSet::new(), HashSet::new(), HashSet::new());
    for (object, reason) in objects.iter().zip(&mut reasons) {
        let Some(value) = &object.ending else { continue };
        let claim = claim(object.name, value);
        if claim.is_some_and(|claim| known.contains(&claim) && !ending.contains(&claim)) {
            continue;
        }
        *reason = Some("it was being deleted at the time of the backup");
        if object.name.kind.is("", "Namespace") {
            namespaces.insert(object.name.name.as_str());
        }
        kinds.extend(crd_kind(object.name, value));
        let mut finalizers = value["metadata"]["finalizers"].as_array().into_iter().flatten();
        if !finalizers.any(|finalizer| finalizer == ORPHAN_FINALIZER) {
            owners.insert(object.name);
        }
    }
    loop {
        let before = owners.len();
        for (object, reason) in objects.iter().zip(&mut reasons).filter(|(_, r)| r.is_none()) {
            let namespace = object.name.namespace.as_deref();
            let is_within = namespace.is_some_and(|namespace| namespaces.contains(namespace));
            *reason = Some(if is_within {
                "its namespace was being deleted at the time of the backup"
            } else if kinds.contains(&object.name.kind) {
                "its CRD was being deleted at the time of the backup"
            } else if are_all_among(object.owners, &owners) {
                "its owner was being deleted at the time of the backup"
            } else {
                continue;
            });
            owners.insert(object.name);
        }
        if owners.len() == before {
            return reasons;
        }
    }
}

/// Returns whether there is at least one owner and all owners are in `among`. Each owner is listed
/// twice, as namespaced and as cluster-scoped.
fn are_all_among(named: &[ObjectName], among: &HashSet<&ObjectName>) -> bool {
    let mut owners: HashMap<(&KindName, &str), bool> = HashMap::new();
    for name in named {
        *owners.entry((&name.kind, &name.name)).or_default() |= among.contains(name);
    }
    !owners.is_empty() && owners.values().all(|is_among| *is_among)
}

/// Returns the PVC that a PersistentVolume is bound to.
pub(crate) fn claim(name: &ObjectName, object: &Value) -> Option<ObjectName> {
    let claim = &object["spec"]["claimRef"];
    name.kind.is("", "PersistentVolume").then_some(())?;
    Some(ObjectName {
        kind: KindName::new("", "PersistentVolumeClaim"),
        namespace: Some(claim["namespace"].as_str()?.to_owned()),
        name: claim["name"].as_str()?.to_owned(),
    })
}

/// Returns the kind that a CRD defines.
pub(crate) fn crd_kind(name: &ObjectName, object: &Value) -> Option<KindName> {
    name.kind.is_crd().then_some(())?;
    let spec = &object["spec"];
    Some(KindName::new(spec["group"].as_str()?, spec["names"]["kind"].as_str()?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::restore::rules::order;

    #[test]
    fn kubernetes_what_is_deleted_by_cascade_is_detected() {
        let name = |path: &str| ObjectName::parse(path.as_bytes()).unwrap();
        let owner =
            |kind: &str, name: &str| json!({"apiVersion": "v1", "kind": kind, "name": name});
        let owned = |owners: Value| json!({"metadata": {"ownerReferences": owners}});
        let volume =
            |claim: &str| json!({"spec": {"claimRef": {"namespace": "shop", "name": claim}}});
        let boats = json!({"spec": {"group": "example.com", "names": {"kind": "Boat"}}});
        let leaves = json!({"metadata": {"finalizers": ["orphan"]}});
        let both = json!([owner("ConfigMap", "held"), owner("ConfigMap", "kept")]);
        let definition = "apiextensions.k8s.io/CustomResourceDefinition/boats.example.com";
        let cases = [
            ("core/Namespace/gone", json!({}), true, "it was"),
            ("core/ConfigMap/gone/a", json!({}), false, "its namespace"),
            ("core/ConfigMap/shop/held", json!({}), true, "it was"),
            ("core/ConfigMap/shop/kept", json!({}), false, ""),
            (
                "core/Secret/shop/owned",
                owned(json!([owner("ConfigMap", "held")])),
                false,
                "its owner",
            ),
            (
                "core/Pod/shop/of-owned",
                owned(json!([owner("Secret", "owned")])),
                false,
                "its owner",
            ),
            ("core/Secret/shop/of-both", owned(both), false, ""),
            ("core/ConfigMap/shop/leaves", leaves, true, "it was"),
            ("core/Secret/shop/left", owned(json!([owner("ConfigMap", "leaves")])), false, ""),
            (definition, boats, true, "it was"),
            ("example.com/Boat/shop/one", json!({}), false, "its CRD"),
            ("core/PersistentVolumeClaim/shop/data", json!({}), false, ""),
            // A deleted volume remains while it is in use.
            ("core/PersistentVolume/used", volume("data"), true, ""),
            ("core/PersistentVolume/unused", volume("other"), true, "it was"),
        ];
        let names: Vec<ObjectName> = cases.iter().map(|(path, ..)| name(path)).collect();
        let owners: Vec<Vec<ObjectName>> = names
            .iter()
            .zip(&cases)
            .map(|(name, (_, value, ..))| order::owners(name, value))
            .collect();
        let kept: Vec<DeletionCandidate<'_>> = names
            .iter()
            .zip(&owners)
            .zip(&cases)
            .map(|((name, owners), (_, value, is_ending, _))| DeletionCandidate {
                name,
                owners,
                ending: is_ending.then(|| value.clone()),
            })
            .collect();
        for ((path, .., expected), reason) in cases.iter().zip(reasons(&kept)) {
            let is_it =
                reason.is_some_and(|reason| !expected.is_empty() && reason.starts_with(expected));
            assert_eq!(is_it, !expected.is_empty(), "{path}: {reason:?}");
            assert_eq!(reason.is_some(), is_it, "{path}: {reason:?}");
        }
    }
}
