//! Prepares an object to be applied to a cluster that is not known yet. Performs no I/O.

use std::collections::HashSet;

use serde_json::Value;

use crate::objects::catalog::KindCatalog;
use crate::objects::name::{KindName, ObjectName};
use crate::objects::operator_rules::BUILT_IN;
use crate::objects::volume_snapshot::{self, SnapshotProvisioning};
use crate::objects::{json_fields, normalize};
use crate::restore;
use crate::restore::rules::{assigned_fields, order};

const CRD_GROUP: &str = "apiextensions.k8s.io";

/// Returns the objects without which this one is rejected, deleted or never bound.
pub(super) fn requirements(
    name: &ObjectName,
    object: &Value,
    catalog: &KindCatalog,
) -> Vec<ObjectName> {
    let cluster_scoped = |group: &str, kind: &str, name: &str| ObjectName {
        kind: KindName::new(group, kind),
        namespace: None,
        name: name.to_owned(),
    };
    let mut required = Vec::from_iter(order::account_of(name, object));
    required.extend(name.namespace.as_deref().map(|it| cluster_scoped("", "Namespace", it)));
    let volume = json_fields::text(&object["spec"]["volumeName"]);
    if name.kind.is("", "PersistentVolumeClaim") && !volume.is_empty() {
        required.push(cluster_scoped("", "PersistentVolume", volume));
    }
    if name.kind.is_extension() {
        let plural = catalog.get(&name.kind).map(|it| &it.plural).filter(|it| !it.is_empty());
        let crd = format!("{}.{}", plural.unwrap_or(&name.kind.kind), name.kind.group);
        required.push(cluster_scoped(CRD_GROUP, "CustomResourceDefinition", &crd));
    }
    required
}

/// Returns the classes and ClusterRoles that an object refers to.
pub(super) fn references(object: &Value) -> HashSet<ObjectName> {
    let mut found = HashSet::new();
    restore::collect_references(object, &mut found);
    found
}

/// Removes the fields that belong to the original cluster, and returns warnings about the object.
/// `is_required` means that it was not selected, but a selected object needs it.
pub(super) fn prepare(
    name: &ObjectName,
    object: &mut Value,
    catalog: &KindCatalog,
    is_required: bool,
) -> Vec<String> {
    let kind = &name.kind;
    let categories = catalog.get(kind).map_or(&[][..], |it| &it.categories);
    let rules = BUILT_IN.matching(kind, categories, object, false);
    normalize::normalize(kind, object, false);
    assigned_fields::clear_cluster_ips(kind, object);
    // An owner reference is invalid without the owner's UID.
    let owners = "/metadata/ownerReferences";
    let with_owners = BUILT_IN.matching(kind, categories, object, false);
    json_fields::remove(object, owners);
    let without_owners = BUILT_IN.matching(kind, categories, object, false);
    let last_applied = "/metadata/annotations/kubectl.kubernetes.io~1last-applied-configuration";
    json_fields::remove(object, last_applied);

    let mut warnings = Vec::new();
    let keeps_paused = rules.iter().any(|rule| rule.keep_paused);
    for rule in &rules {
        for pointer in &rule.drop {
            json_fields::remove(object, pointer);
        }
        // Such a patch replaces the owner reference, which a manifest never gets back.
        let is_for_owner = with_owners.iter().any(|it| it.name == rule.name)
            && without_owners.iter().all(|it| it.name != rule.name);
        if !rule.pause.is_empty() && (is_for_owner || keeps_paused) {
            let patch = Value::from(rule.pause.clone());
            json_patch::merge(object, &patch);
            warnings.extend(keeps_paused.then(|| format!("it is paused by {patch}")));
        }
        warnings.extend(rule.warn.clone());
        let effect = rule.without_status.as_ref();
        warnings.extend(effect.map(|it| format!("a manifest has no status, so {it}")));
    }

    if order::account_of(name, object).is_some() {
        // The old token is invalid for a recreated ServiceAccount.
        restore::remove_generated_keys(object);
        warnings.push("the cluster issues a new token when it creates this Secret".to_owned());
    }
    if is_required && kind.is("", "PersistentVolume") {
        // A new volume then defaults to Retain, so that another cluster cannot delete the original's
        // disk. An existing volume keeps its policy.
        json_fields::remove(object, "/spec/persistentVolumeReclaimPolicy");
        warnings.push(
            "its disk must still exist, and its reclaim policy defaults to Retain. If the cluster \
             has this volume as Released, remove its spec.claimRef.uid"
                .to_owned(),
        );
    }
    if (volume_snapshot::is_snapshot(kind) || volume_snapshot::is_content(kind))
        && SnapshotProvisioning::of(object) == SnapshotProvisioning::Taken
    {
        warnings.push(
            "applying it takes a new snapshot; to get the original, restore it with --to-kubernetes"
                .to_owned(),
        );
    }
    warnings
}
