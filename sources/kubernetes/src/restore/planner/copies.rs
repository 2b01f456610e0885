//! Restores objects as copies in another namespace, and reports what does not follow them:
//! ambiguous namespace references, and cluster-scoped RBAC and admission objects, which still refer
//! to the original.

use std::collections::BTreeMap;

use ::kube::api::{GetParams, Request};
use backup::opened::OpenedBackup;
use backup::restore::contents;
use serde_json::Value;

use crate::api::{ApiFailure, KubeApi, RequestDescription};
use crate::objects::name::{KindName, ObjectName};
use crate::restore::plan::PlannedObject;
use crate::restore::rules::namespace_mapping::NamespaceMappingNotes;
use crate::restore::rules::{decide, namespace_mapping};
use crate::restore::{KubeOptions, KubeRestoreError};

/// Maximum number of fields to name per object.
const FIELDS_MAX: usize = 5;

/// A mapping from old to new namespace names.
type NamespaceRenames = BTreeMap<String, String>;

/// Applies a namespace mapping to objects.
pub(crate) struct NamespaceMapper<'a> {
    /// The full mapping, used for objects in a mapped namespace.
    names: &'a NamespaceRenames,
    /// The mapped namespaces that still exist. Objects outside the mapped namespaces keep referring
    /// to them.
    stay: NamespaceRenames,
    is_other: bool,
}

impl<'a> NamespaceMapper<'a> {
    /// Checks which original namespaces still exist. In another cluster, a namespace with the same
    /// name is not the original.
    pub(crate) async fn find(
        api: &KubeApi,
        names: &'a NamespaceRenames,
        is_other: bool,
    ) -> Result<Self, ApiFailure> {
        let mut stay = NamespaceRenames::new();
        for (from, to) in names.iter().filter(|_| !is_other) {
            if namespace_exists(api, from).await? {
                stay.insert(from.clone(), to.clone());
            }
        }
        Ok(Self { names, stay, is_other })
    }

    /// Returns whether a namespace is mapped and still exists.
    pub(crate) fn has_original(&self, namespace: &str) -> bool {
        self.stay.contains_key(namespace)
    }

    /// Maps an object. Returns its name in the target, and human-readable notes on references that
    /// were not mapped.
    pub(crate) fn apply(&self, name: &ObjectName, object: &mut Value) -> (ObjectName, Vec<String>) {
        let to = decide::mapped(name, self.names);
        if to != *name {
            return (
                to,
                mapping_notes(&namespace_mapping::rewrite_namespaces(
                    &name.kind, object, self.names,
                )),
            );
        }
        let mut left = Vec::new();
        // A copy never takes the original's volume.
        if !self.is_other && name.kind.is("", "PersistentVolume") {
            return (to, left);
        }
        for (first, copy) in &self.stay {
            let one = NamespaceRenames::from([(first.clone(), copy.clone())]);
            let mut moved = object.clone();
            let _ = namespace_mapping::rewrite_namespaces(&name.kind, &mut moved, &one);
            if moved != *object {
                left.push(format!(
                    "it still refers to the existing namespace {first}, not to {copy}"
                ));
            }
        }
        let mut gone = self.names.clone();
        gone.retain(|first, _| !self.stay.contains_key(first));
        left.extend(mapping_notes(&namespace_mapping::rewrite_namespaces(
            &name.kind, object, &gone,
        )));
        (to, left)
    }

    /// Rejects a mapping that affects no selected object. The intended copy would otherwise be
    /// restored to its original namespace.
    pub(crate) fn check(
        &self,
        backup: &OpenedBackup,
        objects: &[PlannedObject],
    ) -> Result<(), KubeRestoreError> {
        let is_in = |name: &ObjectName, from: &String| {
            name.namespace.as_ref() == Some(from)
                || name.kind.is("", "Namespace") && name.name == *from
        };
        // Cluster-scoped objects may be selected alone, to map the namespaces that they refer to.
        // An unused mapping is also harmless if every object in a namespace is a copy.
        let is_harmless = objects.iter().all(|o| o.name.namespace.is_none() || o.is_copy());
        let items = || backup.manifest().items.iter();
        let is_moved = |from: &&String| match is_harmless {
            true => {
                items().any(|i| ObjectName::parse(&i.key.path).is_some_and(|n| is_in(&n, from)))
            }
            false => objects.iter().any(|object| object.backup.copied_from.as_ref() == Some(*from)),
        };
        match self.names.keys().find(|from| !is_moved(from)) {
            Some(from) => Err(KubeRestoreError::NothingMoved { namespace: from.clone() }),
            None => Ok(()),
        }
    }
}

/// Returns whether a namespace exists and is not terminating. An unreadable namespace is assumed to
/// exist, so references to it are left unchanged.
pub(crate) async fn namespace_exists(api: &KubeApi, namespace: &str) -> Result<bool, ApiFailure> {
    let operation =
        RequestDescription { verb: "get", resource: format!("namespaces ({namespace})") };
    let get = || Request::new("/api/v1/namespaces").get(namespace, &GetParams::default());
    match api.request(&operation, get).await {
        Ok(found) => Ok(found["metadata"]["deletionTimestamp"].is_null()),
        Err(ApiFailure::NotFound) => Ok(false),
        Err(failure) if failure.is_connection_failure() => Err(failure),
        Err(_) => Ok(true),
    }
}

/// Returns whether a ClusterRoleBinding exists. An unreadable one is assumed to exist.
async fn binding_exists(api: &KubeApi, binding: &str) -> bool {
    let resource = "clusterrolebindings.rbac.authorization.k8s.io".to_owned();
    let url = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    let get = || Request::new(url).get(binding, &GetParams::default());
    let found = api.request(&RequestDescription { verb: "get", resource }, get).await;
    found != Err(ApiFailure::NotFound)
}

/// Formats notes on fields that may still refer to a mapped namespace, or may have been mapped by
/// mistake.
fn mapping_notes(notes: &NamespaceMappingNotes) -> Vec<String> {
    let lines = [
        ("these fields may still refer to the original namespace:", &notes.left),
        ("these fields were mapped because their names suggest a namespace:", &notes.by_key),
    ];
    let lines = lines.into_iter().filter(|(_, fields)| !fields.is_empty());
    let line = |(what, fields): (&str, &Vec<String>)| {
        let named = fields.iter().take(FIELDS_MAX).cloned().collect::<Vec<_>>().join(", ");
        let more = match fields.len().saturating_sub(FIELDS_MAX) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        format!("{what} {named}{more}")
    };
    lines.map(line).collect()
}

/// Adds a note to each ServiceAccount that lacks a ClusterRoleBinding from the backup, either
/// because the binding refers only to the original account, or because it is missing and not
/// selected.
pub(crate) async fn note_missing_permissions(
    api: &KubeApi,
    backup: &OpenedBackup,
    options: &KubeOptions,
    objects: &mut [PlannedObject],
) -> Result<(), KubeRestoreError> {
    let account = KindName::new("", "ServiceAccount");
    if options.choice.selects_everything() && options.namespaces.is_empty()
        || !objects.iter().any(|o| o.name.kind == account)
    {
        return Ok(());
    }
    let items = backup.manifest().items.iter().enumerate();
    let bindings = items.filter_map(|(index, item)| {
        let name = ObjectName::parse(&item.key.path)?;
        let is_binding = name.kind.is("rbac.authorization.k8s.io", "ClusterRoleBinding");
        let is_restored = objects.binary_search_by(|object| object.name.cmp(&name)).is_ok();
        (is_binding && !is_restored).then_some((index, name))
    });
    let bindings: Vec<(usize, ObjectName)> = bindings.collect();
    let indexes: Vec<usize> = bindings.iter().map(|(index, _)| *index).collect();
    let contents = contents(backup, &indexes).await?;
    for (index, binding) in bindings {
        let bytes = contents.get(&index).map(|bytes| bytes.as_slice()).unwrap_or_default();
        let value: Value = backup::json::parse(bytes).unwrap_or_default();
        for subject in value["subjects"].as_array().into_iter().flatten() {
            let text = |field: &str| subject[field].as_str().unwrap_or_default();
            let to = options.namespaces.get(text("namespace"));
            let namespace = to.map_or_else(|| text("namespace").to_owned(), Clone::clone);
            let namespace = Some(namespace).filter(|_| text("kind") == "ServiceAccount");
            let name =
                ObjectName { kind: account.clone(), namespace, name: text("name").to_owned() };
            let Ok(index) = objects.binary_search_by(|object| object.name.cmp(&name)) else {
                continue;
            };
            let reason = match to {
                Some(_) => "which refers only to the original ServiceAccount",
                None if binding_exists(api, &binding.name).await => continue,
                None => "which does not exist; restore it with --include",
            };
            objects[index]
                .backup
                .left_behind
                .push(format!("it lacks the permissions from {binding}, {reason}"));
        }
    }
    Ok(())
}
