//! Finds the changes to an object since it was written, apart from its status and the bookkeeping of
//! controllers.

use serde_json::Value;

use super::{assigned_fields, decide};
use crate::objects::json_fields::{self, elements, text};
use crate::objects::name::KindName;
use crate::objects::{generated, normalize};

/// Maximum number of changed fields to name.
const FIELDS_MAX: usize = 5;
/// Fields that never count as a change.
const IGNORED_FIELDS: [&str; 5] =
    ["/apiVersion", "/kind", "/status", "/metadata/finalizers", "/metadata/ownerReferences"];

/// Returns the fields in which `live`, as the server returned it, differs from the normalized object
/// `written`. It is `None` if the object has not changed. `volatile` points to more fields to ignore.
pub(crate) fn changed_fields(
    kind: &KindName,
    live: &Value,
    written: &[u8],
    volatile: &[String],
) -> Option<Vec<String>> {
    let managers = elements(&live["metadata"]["managedFields"]);
    let mut live = live.clone();
    normalize::normalize(kind, &mut live, false);
    let mut written: Value = backup::json::parse(written).unwrap_or_default();
    for entry in managers {
        let (manager, fields) = (text(&entry["manager"]), &entry["fieldsV1"]);
        // An object's controller is the client that writes its status.
        let is_controller = !manager.starts_with("kubectl")
            && managers.iter().any(|it| it["manager"] == manager && it["subresource"] == "status");
        if generated::is_control_plane(manager) {
            copy_fields(fields, &live, &mut written);
        } else if is_controller && let Some(metadata) = written.get_mut("metadata") {
            copy_fields(&fields["f:metadata"], &live["metadata"], metadata);
        }
    }
    for object in [&mut live, &mut written] {
        for pointer in IGNORED_FIELDS.into_iter().chain(volatile.iter().map(String::as_str)) {
            json_fields::remove(object, pointer);
        }
        json_fields::remove_empty_metadata(object);
    }
    if assigned_fields::is_same(kind, &normalize::encode(&live), &normalize::encode(&written)) {
        return None;
    }
    assigned_fields::fill(kind, &live, &mut written);
    Some(decide::differing_fields(&live, &written, FIELDS_MAX))
}

/// Copies the fields in a manager's field set. Lists that it may share with others are not copied.
fn copy_fields(set: &Value, from: &Value, to: &mut Value) {
    let (Some(set), Some(to)) = (set.as_object(), to.as_object_mut()) else { return };
    for (key, children) in set {
        let Some(name) = key.strip_prefix("f:") else { continue };
        match from.get(name) {
            Some(value @ Value::Object(_)) => {
                let copy = to.entry(name).or_insert_with(|| Value::Object(Default::default()));
                copy_fields(children, value, copy);
            }
            Some(value) if children.as_object().is_some_and(|it| it.is_empty()) => {
                to.insert(name.to_owned(), value.clone());
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_changes_by_users_count() {
        let written = json!({"metadata": {"name": "web"}, "spec": {"replicas": 1, "image": "a"}});
        let note = json!({"metadata": {"annotations": {"example.com/seen": "1"}}});
        let owns_note =
            json!({"f:metadata": {"f:annotations": {".": {}, "f:example.com/seen": {}}}});
        let (scaled, owns_replicas) =
            (json!({"spec": {"replicas": 3}}), json!({"f:spec": {"f:replicas": {}}}));
        let (nothing, no_fields) = (json!({}), json!({}));
        let bookkeeping =
            json!({"status": {"ready": 1}, "metadata": {"finalizers": ["a/b"], "uid": "1"}});
        let removed = json!({"spec": {"image": null}});
        for (patch, manager, fields, writes_status, is_changed) in [
            (&nothing, "helm", &no_fields, false, false),
            (&bookkeeping, "operator", &no_fields, true, false),
            (&note, "operator", &owns_note, true, false),
            (&scaled, "kube-controller-manager", &owns_replicas, false, false),
            (&note, "helm", &owns_note, false, true),
            (&note, "kubectl-patch", &owns_note, true, true),
            (&scaled, "operator", &owns_replicas, true, true),
            (&scaled, "kubectl", &owns_replicas, false, true),
            (&removed, "kube-controller-manager", &owns_replicas, true, true),
        ] {
            let mut live = written.clone();
            json_patch::merge(&mut live, patch);
            let mut managers = vec![json!({"manager": manager, "fieldsV1": fields})];
            managers.extend(
                writes_status.then(|| json!({"manager": manager, "subresource": "status"})),
            );
            live["metadata"]["managedFields"] = managers.into();
            let kind = KindName::new("example.com", "Shop");
            let changed = changed_fields(&kind, &live, &normalize::encode(&written), &[]);
            assert_eq!(changed.is_some(), is_changed, "{manager} {patch}: {changed:?}");
        }
    }
}
