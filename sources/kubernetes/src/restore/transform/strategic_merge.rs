//! Applies strategic merge patches as the API server does, with the strategies from its OpenAPI
//! document. The reference is the `strategicpatch` package of `k8s.io/apimachinery`.
//!
//! The server can only patch objects that exist, and `k8s-openapi` merges without directives or deletions.

use serde_json::{Map, Value, json};

use super::schema::Schema;
use crate::objects::json_fields::{elements, text};

const PATCH: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";
const SET_ORDER: &str = "$setElementOrder/";
const DELETE_VALUES: &str = "$deleteFromPrimitiveList/";

pub(super) fn is_directive(key: &str) -> bool {
    [PATCH, RETAIN_KEYS].contains(&key)
        || [SET_ORDER, DELETE_VALUES].iter().any(|it| key.starts_with(it))
}

/// Derives the schema that a patch from kubectl needs. kubectl sends `$setElementOrder` for every
/// list that is to be merged, and its entries have only the merge key.
pub(super) fn implied_schema(patch: &Value) -> Value {
    let mut schema = json!({});
    for element in elements(patch) {
        json_patch::merge(&mut schema, &json!({"items": implied_schema(element)}));
    }
    for (key, value) in patch.as_object().into_iter().flatten() {
        let (name, field) = match key.strip_prefix(SET_ORDER).or(key.strip_prefix(DELETE_VALUES)) {
            Some(name) => {
                let example = value[0].as_object().or(patch[name][0].as_object());
                let key = example.and_then(|it| it.keys().find(|key| *key != PATCH));
                let strategy = "x-kubernetes-patch-strategy";
                (name, json!({strategy: "merge", "x-kubernetes-patch-merge-key": key}))
            }
            None => (key.as_str(), implied_schema(value)),
        };
        json_patch::merge(&mut schema, &json!({"properties": {name: field}}));
    }
    schema
}

/// Patches an object. Misplaced directives remain in it as unknown fields.
pub(super) fn apply(object: &mut Value, patch: &Value, schema: Schema<'_>) -> Result<(), String> {
    let (Some(fields), Some(patch)) = (object.as_object_mut(), patch.as_object()) else {
        return Err("a list element or patch is not an object".to_owned());
    };
    if let Some(directive) = patch.get(PATCH) {
        *fields = match text(directive) {
            "replace" => patch.clone(),
            "delete" => Map::new(),
            _ => return Err(format!("`$patch: {directive}` is not valid")),
        };
        fields.remove(PATCH);
        return Ok(());
    }
    retain_keys(fields, patch)?;
    for (key, order) in patch {
        if let Some(name) = key.strip_prefix(SET_ORDER) {
            merge_in_order(fields, name, patch.get(name), order, schema.field(name))
                .map_err(|problem| format!("{key}: {problem}"))?;
        }
    }
    for (key, value) in patch {
        let is_ordered =
            key.starts_with(SET_ORDER) || patch.contains_key(&format!("{SET_ORDER}{key}"));
        if let Some(name) = key.strip_prefix(DELETE_VALUES) {
            // For any other list, the server would store the values instead of deleting them.
            if !is_merged(schema.field(name)) || merge_key(schema.field(name)).is_some() {
                return Err(format!("{key}: {name} is not a merged list of strings or numbers"));
            }
            let deleted = as_list(value, key)?;
            if let Some(Value::Array(list)) = fields.get_mut(name) {
                list.retain(|it| !deleted.contains(it));
            }
        } else if !is_ordered && key != RETAIN_KEYS {
            merge_field(fields, key, value, schema.field(key))?;
        }
    }
    Ok(())
}

fn retain_keys(fields: &mut Map<String, Value>, patch: &Map<String, Value>) -> Result<(), String> {
    let Some(kept) = patch.get(RETAIN_KEYS) else { return Ok(()) };
    let kept = as_list(kept, RETAIN_KEYS)?;
    let is_kept = |key: &String| kept.iter().any(|it| it == key);
    let mut changes = patch.iter().filter(|(key, value)| !value.is_null() && !key.starts_with('$'));
    if let Some((key, _)) = changes.find(|(key, _)| !is_kept(key)) {
        return Err(format!("the patch sets {key}, which {RETAIN_KEYS} does not list"));
    }
    fields.retain(|key, _| is_kept(key));
    Ok(())
}

fn merge_field(
    fields: &mut Map<String, Value>,
    key: &str,
    patch: &Value,
    schema: Schema<'_>,
) -> Result<(), String> {
    let merged = match (fields.remove(key), patch) {
        (_, Value::Null) => None,
        (Some(Value::Object(_)), Value::Object(_)) if schema.has_strategy("replace") => {
            Some(patch.clone())
        }
        (Some(mut object @ Value::Object(_)), Value::Object(_)) => {
            apply(&mut object, patch, schema)?;
            Some(object)
        }
        (Some(Value::Array(list)), Value::Array(patch)) => {
            Some(Value::Array(merge_list(&list, patch, schema)?.0))
        }
        _ => as_new_value(patch, Nulls::Discard),
    };
    fields.extend(merged.map(|value| (key.to_owned(), value)));
    Ok(())
}

/// What happens to the null fields of a new value. The server keeps them only in a list that has a
/// `$setElementOrder` directive.
#[derive(Clone, Copy, PartialEq)]
enum Nulls {
    Discard,
    Keep,
}

/// Returns a patch value that has nothing to merge with, without the objects that have a `$patch`
/// directive.
fn as_new_value(patch: &Value, nulls: Nulls) -> Option<Value> {
    let convert = |value: &Value| as_new_value(value, nulls);
    match patch {
        Value::Object(fields) if fields.contains_key(PATCH) => None,
        Value::Object(fields) => {
            let fields = fields.iter().filter(|(_, it)| nulls == Nulls::Keep || !it.is_null());
            Some(fields.filter_map(|(key, it)| Some((key.clone(), convert(it)?))).collect())
        }
        Value::Array(list) => Some(list.iter().filter_map(convert).collect()),
        _ => Some(patch.clone()),
    }
}

/// Returns the merged list, and the original list as `$setElementOrder` sees it afterward. The
/// server merges in place, so there the new elements take the room of the deleted ones.
fn merge_list(
    original: &[Value],
    patch: &[Value],
    schema: Schema<'_>,
) -> Result<(Vec<Value>, Vec<Value>), String> {
    if !is_merged(schema) {
        return Ok((patch.to_vec(), original.to_vec()));
    }
    let (mut kept, mut changes, mut is_replaced) = (original.to_vec(), Vec::new(), false);
    for element in patch {
        match element.get(PATCH).map(text) {
            Some("replace") => is_replaced = true,
            Some("delete") => {
                check_key(element, schema)?;
                kept.retain(|it| identity(it, schema) != identity(element, schema));
            }
            Some(other) => return Err(format!("`$patch: {other}` is not valid in a list")),
            None => {
                check_key(element, schema)?;
                changes.push(element.clone());
            }
        }
    }
    if is_replaced {
        return Ok((in_order(changes.clone(), &[], &changes, schema), kept));
    }
    let mut merged = kept.clone();
    for element in &changes {
        match position(&merged, element, schema) {
            Some(index) if merge_key(schema).is_some() => {
                apply(&mut merged[index], element, schema.items())?;
            }
            Some(_) => {}
            None => merged.push(element.clone()),
        }
    }
    let in_place = merged.iter().take(original.len()).cloned().collect();
    Ok((in_order(merged, &changes, &kept, schema), in_place))
}

/// Merges a list that has a `$setElementOrder` directive.
fn merge_in_order(
    fields: &mut Map<String, Value>,
    name: &str,
    patch: Option<&Value>,
    order: &Value,
    schema: Schema<'_>,
) -> Result<(), String> {
    let order = as_list(order, "the order")?;
    let changes = patch.map(|it| as_list(it, name)).transpose()?;
    let original = fields.get(name).map(|it| as_list(it, name)).transpose()?;
    let mut remaining = order.iter();
    let mut ordered = changes.into_iter().flatten().filter(|it| it[PATCH] != "delete");
    let is_next = |element: &Value| match element.get(PATCH) {
        Some(_) => !remaining.as_slice().is_empty(),
        None => remaining.any(|it| identity(it, schema) == identity(element, schema)),
    };
    if !order.is_empty() && !ordered.all(is_next) {
        return Err("it must list the elements of the patch in the same order".to_owned());
    }
    let (merged, previous) = match (original, changes) {
        (None, None) => return Ok(()),
        (Some(original), None) => (original.to_vec(), original.to_vec()),
        (None, Some(changes)) => {
            (changes.iter().filter_map(|it| as_new_value(it, Nulls::Keep)).collect(), Vec::new())
        }
        (Some(original), Some(changes)) => merge_list(original, changes, schema)?,
    };
    if original.into_iter().chain(changes).all(<[Value]>::is_empty) {
        return Err("the list is empty".to_owned());
    }
    merged.iter().chain(order).try_for_each(|it| check_key(it, schema))?;
    fields.insert(name.to_owned(), Value::Array(in_order(merged, order, &previous, schema)));
    Ok(())
}

/// Orders a list. The elements in `order` follow it, and precede every other element that was not
/// before them in `original`.
fn in_order(
    merged: Vec<Value>,
    order: &[Value],
    original: &[Value],
    schema: Schema<'_>,
) -> Vec<Value> {
    let (mut listed, mut others): (Vec<_>, Vec<_>) =
        merged.into_iter().partition(|it| position(order, it, schema).is_some());
    listed.sort_by_key(|it| position(order, it, schema));
    others.sort_by_key(|it| position(original, it, schema));
    let (mut ordered, mut others) = (Vec::new(), others.into_iter().peekable());
    for element in listed {
        let index = position(original, &element, schema);
        ordered.extend(std::iter::from_fn(|| {
            others.next_if(|it| position(original, it, schema) < index)
        }));
        ordered.push(element);
    }
    ordered.extend(others);
    ordered
}

fn as_list<'a>(value: &'a Value, name: &str) -> Result<&'a [Value], String> {
    value.is_array().then(|| elements(value)).ok_or_else(|| format!("{name} must be a list"))
}

fn is_merged(schema: Schema<'_>) -> bool {
    schema.has_strategy("merge")
}

fn merge_key(schema: Schema<'_>) -> Option<&str> {
    schema.attribute("x-kubernetes-patch-merge-key").as_str()
}

fn check_key(element: &Value, schema: Schema<'_>) -> Result<(), String> {
    match merge_key(schema) {
        Some(key) if element.get(key).is_none() => {
            Err(format!("a list element lacks the merge key {key}"))
        }
        None if element.is_object() => Err("the list has no merge key".to_owned()),
        _ => Ok(()),
    }
}

fn identity<'a>(element: &'a Value, schema: Schema<'_>) -> &'a Value {
    merge_key(schema).map_or(element, |key| &element[key])
}

fn position(list: &[Value], element: &Value, schema: Schema<'_>) -> Option<usize> {
    list.iter().position(|it| identity(it, schema) == identity(element, schema))
}
