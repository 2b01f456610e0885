//! Creates namespaces that are in neither the cluster nor the backup, for example because the
//! backup policy selected only their objects.

use std::collections::BTreeSet;
use std::sync::Arc;

use backup::opened::OpenedBackup;
use serde_json::json;

use super::copies::namespace_exists;
use crate::api::KubeApi;
use crate::objects::name::{KindName, ObjectName};
use crate::objects::normalize;
use crate::restore::plan::PlannedObject;
use crate::restore::{KubeOptions, KubeRestoreError};

/// Adds a bare Namespace to the plan for each missing namespace that objects are restored into. A
/// namespace that is in the backup but was excluded is not created.
pub(crate) async fn add_missing(
    api: &KubeApi,
    backup: &OpenedBackup,
    options: &KubeOptions,
    objects: &mut Vec<PlannedObject>,
) -> Result<(), KubeRestoreError> {
    let named = |name: &str| ObjectName {
        kind: KindName::new("", "Namespace"),
        namespace: None,
        name: name.to_owned(),
    };
    let within = objects.iter().filter_map(|object| object.name.namespace.clone());
    let items = &backup.manifest().items;
    for namespace in within.collect::<BTreeSet<String>>() {
        let name = named(&namespace);
        let first = options.namespaces.iter().find(|(_, to)| **to == namespace);
        let kept = first.map_or_else(|| name.path(), |(from, _)| named(from).path());
        let Err(place) = objects.binary_search_by(|object| object.name.cmp(&name)) else {
            continue;
        };
        if items.iter().any(|item| item.key.path == kept)
            || options.choice.exclude.matches(&kept)
            || namespace_exists(api, &namespace).await?
        {
            continue;
        }
        let like = objects.iter().find(|object| object.name.namespace.as_ref() == Some(&namespace));
        let Some(like) = like.cloned() else { continue };
        // The server adds this label to every namespace.
        let metadata =
            json!({"name": namespace, "labels": {"kubernetes.io/metadata.name": namespace}});
        let value = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
        let remark = "created without labels or annotations, because it is not in the backup";
        objects.insert(place, like.dependency(name, Arc::new(normalize::encode(&value)), remark));
    }
    Ok(())
}
