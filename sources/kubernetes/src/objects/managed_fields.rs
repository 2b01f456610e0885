//! Backs up and restores field ownership (`managedFields`).
//!
//! Server-side apply clients such as Flux, Helm and `kubectl apply --server-side` rely on ownership
//! to remove fields that they no longer set, and get conflicts on fields that others own.

use serde_json::{Map, Value, json};

use super::normalize::GUARD_MARKS;

/// The field manager used during a restore. Ownership is returned to the original managers
/// afterwards.
pub(crate) const RESTORE_MANAGER: &str = "strongroom";
/// The field manager of an object that is completed at the end of the restore.
pub(crate) const UNFINISHED_MANAGER: &str = "strongroom-unfinished";
/// Annotations with which client-side tools track their changes, and the tools' field manager
/// names. A later server-side apply uses these names to find its own fields.
const BY_ANNOTATION: [(&str, &str); 2] = [
    ("kubectl.kubernetes.io/last-applied-configuration", "kubectl-client-side-apply"),
    ("meta.helm.sh/release-name", "helm"),
];

/// Returns whether a list page may contain `managedFields` that must be backed up. Many pages do
/// not, and skip parsing them.
pub(crate) fn page_has_relevant_managers(page: &str) -> bool {
    page.contains(r#""operation":"Apply""#)
        || page.contains(r#""manager":"strongroom"#)
        || BY_ANNOTATION.iter().any(|(annotation, _)| page.contains(annotation))
}

/// Returns the field manager implied by an object's annotations, for use when the backup has no
/// `managedFields`.
pub(crate) fn by_annotation(annotations: &Map<String, Value>) -> Option<&'static str> {
    let known = BY_ANNOTATION.iter().find(|(annotation, _)| annotations.contains_key(*annotation));
    known.map(|(_, manager)| *manager)
}

fn entries(object: &Value) -> &[Value] {
    object["metadata"]["managedFields"].as_array().map_or(&[], Vec::as_slice)
}

fn is_ours(entry: &Value) -> bool {
    entry["manager"] == RESTORE_MANAGER || entry["manager"] == UNFINISHED_MANAGER
}

/// Returns a placeholder entry that owns only the immutable name. With no manager at all, the
/// server would invent one that conflicts with the next apply.
fn placeholder_entry(api_version: &Value) -> Value {
    json!({"manager": RESTORE_MANAGER, "operation": "Update", "apiVersion": api_version, "fieldsType": "FieldsV1",
        "fieldsV1": {"f:metadata": {"f:name": {}}}})
}

/// Returns the `managedFields` to back up: all entries if server-side apply is or may later be
/// used. Returns `None` otherwise, or if the only manager is the one implied by an annotation.
/// Timestamps, owner references and, unless requested, status are omitted.
pub(crate) fn to_back_up(object: &Value, keep_status: bool) -> Option<Value> {
    let entries = entries(object).iter().filter(|entry| !is_ours(entry));
    let entries = entries.filter(|entry| keep_status || entry["subresource"] != "status");
    let mut kept: Vec<Value> = entries.filter_map(|entry| fields_of(entry, keep_status)).collect();
    let text = |entry: &Value, field: &str| entry[field].as_str().unwrap_or_default().to_owned();
    kept.sort_by_key(|e| ["operation", "manager", "subresource", "apiVersion"].map(|f| text(e, f)));
    let annotations = object["metadata"]["annotations"].as_object();
    let is_known = match (annotations.and_then(by_annotation), kept.as_slice()) {
        (None, all) => all.iter().all(|entry| entry["operation"] != "Apply"),
        (Some(_), []) => true,
        (Some(maker), [one]) => one["operation"] != "Apply" && one["manager"] == maker,
        // Without these entries, a later apply would remove the fields that other managers added.
        (Some(_), _) => false,
    };
    (!is_known).then(|| kept.into())
}

fn fields_of(entry: &Value, keep_status: bool) -> Option<Value> {
    let mut entry = entry.clone();
    entry.as_object_mut()?.remove("time");
    let fields = entry.get_mut("fieldsV1")?.as_object_mut()?;
    if !keep_status {
        fields.remove("f:status");
    }
    // Owner references are keyed by UID, which a restore does not preserve.
    if let Some(metadata) = fields.get_mut("f:metadata").and_then(Value::as_object_mut) {
        metadata.remove("f:ownerReferences");
        // Backups omit the volume guard's marks, so setting one must not change the managers.
        for (map, marks) in GUARD_MARKS {
            let map = format!("f:{map}");
            let Some(owned) = metadata.get_mut(&map).and_then(Value::as_object_mut) else {
                continue;
            };
            let before = owned.len();
            owned.retain(|key, _| marks.iter().all(|it| key.strip_prefix("f:") != Some(*it)));
            if owned.len() < before && owned.keys().all(|key| key == ".") {
                metadata.remove(&map);
            }
        }
        if metadata.is_empty() {
            fields.remove("f:metadata");
        }
    }
    (!fields.is_empty()).then_some(entry)
}

/// Writes the result of [`to_back_up`] into the object that is stored in the backup.
pub(crate) fn put(object: &mut Value, managers: Option<Value>) {
    if let (Some(metadata), Some(managers)) = (object["metadata"].as_object_mut(), managers) {
        metadata.insert("managedFields".to_owned(), managers);
    }
}

/// Removes and returns an object's `managedFields`.
pub(crate) fn take(object: &mut Value) -> Option<Value> {
    object.get_mut("metadata")?.as_object_mut()?.remove("managedFields")
}

/// Returns the field manager with which to create an object, given its backed-up managers.
pub(crate) fn creating_manager(object: &Value, managers: Option<&Value>) -> &'static str {
    let annotations = object["metadata"]["annotations"].as_object();
    annotations.filter(|_| managers.is_none()).and_then(by_annotation).unwrap_or(RESTORE_MANAGER)
}

/// Returns whether a restore still owns fields of the object, because it was interrupted or did not
/// return them.
pub(crate) fn is_owned_by_restore(object: &Value) -> bool {
    entries(object).iter().any(|entry| is_ours(entry) && *entry != placeholder_like(entry))
}

fn placeholder_like(entry: &Value) -> Value {
    let mut placeholder = placeholder_entry(&entry["apiVersion"]);
    if let Some(time) = entry.get("time") {
        placeholder["time"] = time.clone();
    }
    placeholder
}

/// Returns whether an object has no field managers. The API server silently drops all of them if it
/// cannot convert the object to each manager's version.
pub(crate) fn has_no_managers(object: &Value) -> bool {
    entries(object).is_empty()
}

/// Returns whether a restore deferred completing the object.
pub(crate) fn is_unfinished(object: &Value) -> bool {
    entries(object).iter().any(|entry| entry["manager"] == UNFINISHED_MANAGER)
}

fn is_same(one: &Value, other: &Value) -> bool {
    ["manager", "operation", "subresource"].iter().all(|field| one[*field] == other[*field])
}

/// Lets the `live` owners of a field of the spec keep it among the `wanted` managers.
pub(crate) fn keep_owners(wanted: &mut Value, live: &Value, field: &str) {
    let (Some(wanted), field) = (wanted.as_array_mut(), format!("f:{field}")) else { return };
    let owned = json!({"f:spec": {field.clone(): {}}});
    let live = live.as_array().into_iter().flatten();
    for owner in live.filter(|it| !it["fieldsV1"]["f:spec"][&field].is_null()) {
        if let Some(known) = wanted.iter_mut().find(|it| is_same(it, owner)) {
            json_patch::merge(&mut known["fieldsV1"], &owned);
        } else {
            let mut owner = owner.clone();
            owner["fieldsV1"] = owned.clone();
            wanted.push(owner);
        }
    }
}

/// Returns the `managedFields` to set after a restore: `wanted` plus any managers that have written
/// since. Returns `None` if no change is needed.
pub(crate) fn restored_managers(object: &Value, wanted: Option<&Value>) -> Option<Value> {
    let now = entries(object);
    if now.is_empty() {
        return wanted.cloned();
    }
    let ours = now.iter().find(|entry| is_ours(entry))?;
    if !is_owned_by_restore(object) {
        return None;
    }
    let mut back = wanted.and_then(Value::as_array).cloned().unwrap_or_default();
    for entry in now.iter().filter(|entry| !is_ours(entry)) {
        if !back.iter().any(|known| is_same(known, entry)) {
            back.push(entry.clone());
        }
    }
    if back.is_empty() {
        back.push(placeholder_entry(&ours["apiVersion"]));
    }
    Some(back.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(manager: &str, operation: &str, fields: &Value) -> Value {
        json!({"manager": manager, "operation": operation, "apiVersion": "v1", "fieldsType": "FieldsV1",
            "fieldsV1": fields})
    }

    fn object(entries: &[Value]) -> Value {
        json!({"metadata": {"name": "site", "managedFields": entries}})
    }

    #[test]
    fn kubernetes_kept_field_keeps_its_live_owners() {
        let spec = |fields: Value| json!({"f:spec": fields});
        let (chart, suspend) = (json!({"f:chart": {}}), json!({"f:suspend": {}}));
        let live = json!([
            entry("flux", "Apply", &spec(json!({"f:suspend": {}, "f:values": {}}))),
            entry("cli", "Update", &spec(json!({"f:suspend": {}, "f:interval": {}}))),
            entry("other", "Update", &spec(chart.clone())),
        ]);
        let mut wanted = json!([entry("flux", "Apply", &spec(chart))]);
        keep_owners(&mut wanted, &live, "suspend");
        let flux = entry("flux", "Apply", &spec(json!({"f:chart": {}, "f:suspend": {}})));
        assert_eq!(wanted, json!([flux, entry("cli", "Update", &spec(suspend))]));
    }

    #[test]
    fn kubernetes_owners_are_kept_after_server_side_apply() {
        let data = json!({"f:data": {"f:colour": {}}});
        let mut flux = entry("flux", "Apply", &data);
        let edit = entry("edit", "Update", &data);
        assert_eq!(to_back_up(&object(std::slice::from_ref(&edit)), false), None);
        let mut status = entry("controller", "Apply", &json!({"f:status": {"f:phase": {}}}));
        status["subresource"] = json!("status");
        assert_eq!(to_back_up(&object(&[edit.clone(), status.clone()]), false), None);
        let expected = json!([flux, edit]);
        flux["time"] = json!("2026-12-24T08:00:00Z");
        flux["fieldsV1"]["f:status"] = json!({"f:phase": {}});
        flux["fieldsV1"]["f:metadata"] = json!({"f:ownerReferences": {"k:{\"uid\":\"u\"}": {}}});
        let ours = entry(RESTORE_MANAGER, "Apply", &data);
        // The order is stable regardless of the input order.
        let all = [edit, flux.clone(), status.clone(), ours.clone()];
        assert_eq!(to_back_up(&object(&all), false), Some(expected));
        assert_eq!(to_back_up(&object(&all), true).unwrap().as_array().unwrap().len(), 3);
        assert_eq!(to_back_up(&object(&[ours]), false), None);
        for (page, expected) in [(object(&[flux]), true), (object(&[]), false)] {
            assert_eq!(page_has_relevant_managers(&page.to_string()), expected);
        }
    }

    #[test]
    fn kubernetes_owners_are_kept_unless_implied_by_annotation() {
        let data = json!({"f:data": {"f:colour": {}}});
        let update = |manager: &str| entry(manager, "Update", &data);
        let [kubectl, helm, label] =
            ["kubectl-client-side-apply", "helm", "kubectl-label"].map(update);
        let mut scaled = update("controller");
        scaled["subresource"] = json!("status");
        let [(applied, _), (released, _)] = BY_ANNOTATION;
        for (annotation, entries, expected) in [
            (applied, vec![&kubectl], None),
            (applied, vec![&kubectl, &scaled], None),
            (applied, vec![&kubectl, &label], Some(json!([kubectl, label]))),
            (released, vec![&helm], None),
            (released, vec![&label, &helm], Some(json!([helm, label]))),
            // The only manager is not the one that the annotation implies.
            (released, vec![&label], Some(json!([label]))),
            (released, vec![], None),
            ("other", vec![&kubectl, &label], None),
        ] {
            let entries: Vec<Value> = entries.into_iter().cloned().collect();
            let mut object = object(&entries);
            object["metadata"]["annotations"] = json!({annotation: "x"});
            assert_eq!(to_back_up(&object, false), expected, "{object}");
            assert_eq!(page_has_relevant_managers(&object.to_string()), annotation != "other");
        }
    }

    #[test]
    fn kubernetes_fields_return_to_original_managers_or_placeholder() {
        let data = json!({"f:data": {"f:colour": {}}});
        let ours = entry(RESTORE_MANAGER, "Update", &data);
        let flux = entry("flux", "Apply", &data);
        let other = entry("kubelet", "Update", &json!({"f:data": {"f:new": {}}}));
        let wanted = json!([flux]);
        let made = object(&[ours.clone(), other.clone()]);
        assert_eq!(restored_managers(&made, Some(&wanted)), Some(json!([flux, other])));
        assert_eq!(restored_managers(&made, None), Some(json!([other])));
        let left = restored_managers(&object(&[ours]), None).unwrap();
        let mut left = left.as_array().unwrap().clone();
        left[0]["time"] = json!("2026-12-24T08:00:00Z");
        assert!(!is_owned_by_restore(&object(&left)), "the restore no longer owns it");
        assert_eq!(restored_managers(&object(&left), None), None);
        assert_eq!(restored_managers(&object(&[flux]), Some(&wanted)), None);
        assert_eq!(
            restored_managers(&object(&[]), Some(&wanted)),
            Some(wanted.clone()),
            "the server dropped all managers"
        );
    }

    #[test]
    fn kubernetes_what_an_annotation_marks_uses_implied_manager() {
        for (annotation, manager) in BY_ANNOTATION {
            let applied = json!({"metadata": {"annotations": {annotation: "x"}}});
            assert_eq!(creating_manager(&applied, None), manager);
            assert_eq!(creating_manager(&applied, Some(&json!([]))), RESTORE_MANAGER);
        }
        assert_eq!(creating_manager(&json!({"metadata": {}}), None), RESTORE_MANAGER);
    }
}
