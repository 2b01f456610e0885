//! Namespaces that are neither there nor in the point, as where its policy chose objects alone.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::json;

use super::copies::is_there;
use super::plan::PlannedObject;
use super::{KubeError, KubeOptions};
use crate::kubernetes::api::Api;
use crate::kubernetes::name::{KindName, ObjectName};
use crate::kubernetes::normal;
use crate::opened::OpenedPoint;

/// Adds one with nothing but its name for each that objects are to be made in. What the point has, and somebody left
/// out, is not made.
pub(super) async fn add_missing(
    api: &Api,
    point: &OpenedPoint,
    options: &KubeOptions,
    objects: &mut Vec<PlannedObject>,
) -> Result<(), KubeError> {
    let named = |name: &str| ObjectName {
        kind: KindName::new("", "Namespace"),
        namespace: None,
        name: name.to_owned(),
    };
    let within = objects.iter().filter_map(|object| object.name.namespace.clone());
    let items = &point.manifest().items;
    for namespace in within.collect::<BTreeSet<String>>() {
        let name = named(&namespace);
        let first = options.namespaces.iter().find(|(_, to)| **to == namespace);
        let kept = first.map_or_else(|| name.path(), |(from, _)| named(from).path());
        let Err(place) = objects.binary_search_by(|object| object.name.cmp(&name)) else {
            continue;
        };
        if items.iter().any(|item| item.key.path == kept)
            || options.choice.exclude.matches(&kept)
            || is_there(api, &namespace).await?
        {
            continue;
        }
        let like = objects.iter().find(|object| object.name.namespace.as_ref() == Some(&namespace));
        let Some(like) = like.cloned() else { continue };
        // Each has this label by itself.
        let metadata =
            json!({"name": namespace, "labels": {"kubernetes.io/metadata.name": namespace}});
        let value = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
        let made = PlannedObject {
            path: name.to_string(),
            name,
            bytes: Arc::new(normal::encode(&value)),
            version: "v1".to_owned(),
            status: None,
            is_with_status: false,
            copied_from: None,
            managers: None,
            owners: Vec::new(),
            remark: "created without labels or annotations, because it is not in the backup",
            left_behind: Vec::new(),
            for_others: true,
            key: false,
            snapshot_handle: None,
            was_ending: false,
            is_left: false,
            ..like
        };
        objects.insert(place, made);
    }
    Ok(())
}
