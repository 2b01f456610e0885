//! What was being deleted when a point was made, and waited for finalizers or for its time: people did not want it any
//! more. A point keeps since when, where the server has it. Pure.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use super::name::{KindName, ObjectName};

const SINCE: &str = "deletionTimestamp";
/// The finalizer by which an owner leaves behind what it owns.
const LEAVES_OWNED: &str = "orphan";

/// Since when an object is being deleted, as a point keeps it.
pub(crate) fn kept(object: &Value) -> Option<Value> {
    object["metadata"].get(SINCE).filter(|since| since.is_string()).cloned()
}

/// Puts what [`kept`] said into the object that a point keeps.
pub(crate) fn put(object: &mut Value, since: Option<Value>) {
    if let (Some(metadata), Some(since)) = (object["metadata"].as_object_mut(), since) {
        metadata.insert(SINCE.to_owned(), since);
    }
}

/// An object of a point.
pub(crate) struct Kept<'a> {
    pub(crate) name: &'a ObjectName,
    /// See [`super::order::owners`].
    pub(crate) owners: &'a [ObjectName],
    /// All of it, where it was being deleted itself.
    pub(crate) ending: Option<Value>,
}

/// Of each object why it would have been gone soon. What is in a namespace goes with it, objects go with the
/// definition of their kind, and what is owned with the last of its owners. A volume stays as long as its claim.
pub(crate) fn reasons(objects: &[Kept<'_>]) -> Vec<Option<&'static str>> {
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
        kinds.extend(defined(object.name, value));
        let mut finalizers = value["metadata"]["finalizers"].as_array().into_iter().flatten();
        if !finalizers.any(|finalizer| finalizer == LEAVES_OWNED) {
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

/// Whether there are owners, and each is among these. They come in pairs, in a namespace and in none.
fn are_all_among(named: &[ObjectName], among: &HashSet<&ObjectName>) -> bool {
    let mut owners: HashMap<(&KindName, &str), bool> = HashMap::new();
    for name in named {
        *owners.entry((&name.kind, &name.name)).or_default() |= among.contains(name);
    }
    !owners.is_empty() && owners.values().all(|is_among| *is_among)
}

/// The claim that a volume is for.
fn claim(name: &ObjectName, object: &Value) -> Option<ObjectName> {
    let claim = &object["spec"]["claimRef"];
    name.kind.is("", "PersistentVolume").then_some(())?;
    Some(ObjectName {
        kind: KindName::new("", "PersistentVolumeClaim"),
        namespace: Some(claim["namespace"].as_str()?.to_owned()),
        name: claim["name"].as_str()?.to_owned(),
    })
}

/// The kind that a definition brings.
pub(crate) fn defined(name: &ObjectName, object: &Value) -> Option<KindName> {
    name.kind.is("apiextensions.k8s.io", "CustomResourceDefinition").then_some(())?;
    let spec = &object["spec"];
    Some(KindName::new(spec["group"].as_str()?, spec["names"]["kind"].as_str()?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kubernetes::order;

    #[test]
    fn kubernetes_what_goes_with_what_was_being_deleted_is_known() {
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
            // Whoever deletes a volume that is in use waits for that to end.
            ("core/PersistentVolume/used", volume("data"), true, ""),
            ("core/PersistentVolume/unused", volume("other"), true, "it was"),
        ];
        let names: Vec<ObjectName> = cases.iter().map(|(path, ..)| name(path)).collect();
        let owners: Vec<Vec<ObjectName>> = names
            .iter()
            .zip(&cases)
            .map(|(name, (_, value, ..))| order::owners(name, value))
            .collect();
        let kept: Vec<Kept<'_>> = names
            .iter()
            .zip(&owners)
            .zip(&cases)
            .map(|((name, owners), (_, value, is_ending, _))| Kept {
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
