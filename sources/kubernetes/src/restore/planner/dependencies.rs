//! Finds the cluster-scoped objects that selected objects depend on. A Pod waits forever for a
//! missing class, and a binding to a missing role grants nothing.

use std::collections::HashSet;

use backup::opened::OpenedBackup;
use bundle::{Item, ItemKind};
use serde_json::Value;

use crate::objects::name::{KindName, ObjectName};
use crate::restore::KubeOptions;
use crate::restore::plan::{PlannedObject, SelectedObject};

/// Fields that reference a class at any depth, with the class's group and kind.
const CLASS_FIELDS: [(&str, &str, &str); 5] = [
    ("ingressClassName", "networking.k8s.io", "IngressClass"),
    ("priorityClassName", "scheduling.k8s.io", "PriorityClass"),
    ("runtimeClassName", "node.k8s.io", "RuntimeClass"),
    ("storageClassName", "storage.k8s.io", "StorageClass"),
    ("volumeAttributesClassName", "storage.k8s.io", "VolumeAttributesClass"),
];
const ROLE: &str = "roleRef";

/// Returns the classes and ClusterRoles in the backup that selected objects reference. They are
/// created if they are missing.
pub(crate) fn cluster_dependencies(
    backup: &OpenedBackup,
    options: &KubeOptions,
    objects: &[PlannedObject],
) -> Vec<SelectedObject> {
    if options.choice.selects_everything() {
        return Vec::new();
    }
    let mut named = HashSet::new();
    // Most objects reference none, so skip parsing them.
    let may_name = |bytes: &[u8]| {
        let text = std::str::from_utf8(bytes).unwrap_or_default();
        text.contains("ClassName\":") || text.contains("\"roleRef\":")
    };
    for object in objects.iter().filter(|object| may_name(&object.bytes)) {
        let value: Value = backup::json::parse(&object.bytes).unwrap_or_default();
        collect_references(&value, &mut named);
    }
    let known: HashSet<&ObjectName> = objects.iter().map(|object| &object.name).collect();
    let items = backup.manifest().items.iter().enumerate();
    let needed =
        |(index, item): (usize, &Item)| {
            let of_source = options.choice.matches_source(item);
            let name =
                ObjectName::parse(&item.key.path).filter(|_| item.kind == ItemKind::Object)?;
            let is_needed = of_source && named.contains(&name) && !known.contains(&name);
            (is_needed && !options.choice.exclude.matches(&item.key.path))
                .then_some(SelectedObject { index, name, is_dependency: true })
        };
    if named.is_empty() { Vec::new() } else { items.filter_map(needed).collect() }
}

/// Collects the classes and ClusterRoles that an object references at any depth, because custom
/// resources can embed Pod templates.
pub(crate) fn collect_references(value: &Value, found: &mut HashSet<ObjectName>) {
    let mut add = |group: &str, kind: &str, name: &Value| {
        let name = name.as_str().filter(|name| !name.is_empty());
        found.extend(name.map(|name| ObjectName {
            kind: KindName::new(group, kind),
            namespace: None,
            name: name.to_owned(),
        }));
    };
    match value {
        Value::Object(fields) => {
            for (key, value) in fields {
                if let Some((_, group, kind)) = CLASS_FIELDS.iter().find(|(field, ..)| field == key)
                {
                    add(group, kind, value);
                } else if key == ROLE && value["kind"] == "ClusterRole" {
                    add("rbac.authorization.k8s.io", "ClusterRole", &value["name"]);
                }
            }
            fields.values().for_each(|value| collect_references(value, found));
        }
        Value::Array(values) => values.iter().for_each(|value| collect_references(value, found)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_classes_and_roles_are_found_wherever_they_are_named() {
        let mut found = HashSet::new();
        collect_references(
            &json!({"spec": {"template": {"spec": {"priorityClassName": "high", "runtimeClassName": ""}},
                    "volumeClaimTemplates": [{"spec": {"storageClassName": "fast"}}]},
                "roleRef": {"kind": "Role", "name": "own"}}),
            &mut found,
        );
        collect_references(&json!({"roleRef": {"kind": "ClusterRole", "name": "ops"}}), &mut found);
        let mut found: Vec<String> =
            found.iter().map(|name| String::from_utf8(name.path()).unwrap()).collect();
        found.sort();
        assert_eq!(
            found,
            [
                "rbac.authorization.k8s.io/ClusterRole/ops",
                "scheduling.k8s.io/PriorityClass/high",
                "storage.k8s.io/StorageClass/fast"
            ]
        );
    }
}
