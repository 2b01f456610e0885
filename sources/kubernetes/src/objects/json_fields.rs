//! Reads and edits the fields of untyped objects. In pointers, `*` matches every element of a list.

use serde_json::{Map, Value, json};

/// Returns the elements of a list, or none if the value is not a list.
pub(crate) fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns a string value, or an empty string for any other value.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the owner reference to an object's controller.
pub(crate) fn controller(object: &Value) -> Option<&Value> {
    elements(&object["metadata"]["ownerReferences"]).iter().find(|it| it["controller"] == true)
}

/// Returns the status condition of the given type, or null.
pub(crate) fn condition<'a>(object: &'a Value, name: &str) -> &'a Value {
    let mut conditions = elements(&object["status"]["conditions"]).iter();
    conditions.find(|it| it["type"] == name).unwrap_or(&Value::Null)
}

pub(crate) fn select<'a>(value: &'a Value, pointer: &str) -> Vec<&'a Value> {
    match pointer.split_once("/*") {
        None => value.pointer(pointer).into_iter().collect(),
        Some((list, rest)) => value
            .pointer(list)
            .into_iter()
            .flat_map(elements)
            .flat_map(|it| select(it, rest))
            .collect(),
    }
}

/// Removes the matching fields, and returns whether there were any.
pub(crate) fn remove(value: &mut Value, pointer: &str) -> bool {
    if let Some((list, rest)) = pointer.split_once("/*") {
        let list = value.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        return list.fold(false, |any, element| remove(element, rest) | any);
    }
    let (parent, key) = pointer.rsplit_once('/').unwrap_or_default();
    let parent = value.pointer_mut(parent).and_then(Value::as_object_mut);
    let removed = parent.and_then(|it| it.remove(&key.replace("~1", "/").replace("~0", "~")));
    remove_empty_metadata(value);
    removed.is_some()
}

/// Copies a field that `from` has, and returns whether that changed `to`.
pub(crate) fn copy(from: &Value, to: &mut Value, pointer: &str) -> bool {
    let Some(value) = from.pointer(pointer).filter(|it| to.pointer(pointer) != Some(*it)) else {
        return false;
    };
    let keys = pointer.trim_start_matches('/').rsplit('/');
    json_patch::merge(to, &keys.fold(value.clone(), |inner, key| json!({key: inner})));
    true
}

/// Removes empty label and annotation maps, as the API server does.
pub(crate) fn remove_empty_metadata(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|_, value| !value.as_object().is_some_and(Map::is_empty));
    }
}

/// Calls `visit` with every string and the name of the field that contains it.
pub(crate) fn for_each_string(
    value: &mut Value,
    key: &str,
    visit: &mut impl FnMut(&str, &mut String),
) {
    match value {
        Value::String(text) => visit(key, text),
        Value::Array(list) => list.iter_mut().for_each(|it| for_each_string(it, key, visit)),
        Value::Object(fields) => {
            fields.iter_mut().for_each(|(key, it)| for_each_string(it, key, visit))
        }
        _ => {}
    }
}

/// Returns the JSON merge patch that turns `from` into `to`.
pub(crate) fn merge_patch_between(from: &Value, to: &Value) -> Value {
    let (Some(old), Some(new)) = (from.as_object(), to.as_object()) else { return to.clone() };
    let changed = old.keys().chain(new.keys()).filter(|key| from[key] != to[key]);
    changed.map(|key| (key.clone(), merge_patch_between(&from[key], &to[key]))).collect()
}
