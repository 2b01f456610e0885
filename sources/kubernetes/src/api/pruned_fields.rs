//! Detects the fields that the API server prunes when it serves an object in a version whose schema
//! lacks them.

use std::collections::BTreeSet;

use serde_json::Value;

const STANDARD_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];
const EMBEDDED_RESOURCE: &str = "x-kubernetes-embedded-resource";
const PRESERVE_UNKNOWN_FIELDS: &str = "x-kubernetes-preserve-unknown-fields";

/// Returns the schema of a field, if there is one.
fn field<'s>(schema: &'s Value, name: &str) -> Option<&'s Value> {
    let more = schema.get("additionalProperties").filter(|more| **more != false);
    schema["properties"].get(name).or(more)
}

/// Returns whether objects of schema `had` can have fields that schema `has` prunes. `ignored`
/// lists top-level fields to skip.
pub(crate) fn may_drop(had: &Value, has: &Value, ignored: &[&str]) -> bool {
    let keeps_any = has[PRESERVE_UNKNOWN_FIELDS] == true;
    let is_dropped = |(name, had): (&String, &Value)| match field(has, name) {
        Some(has) => may_drop(had, has, &[]),
        None => !keeps_any,
    };
    let fields = had["properties"].as_object().into_iter().flatten();
    let within = |part: &str| had[part].is_object() && may_drop(&had[part], &has[part], &[]);
    had[PRESERVE_UNKNOWN_FIELDS] == true && !keeps_any
        || fields.filter(|(name, _)| !ignored.contains(&name.as_str())).any(is_dropped)
        || within("items")
        || within("additionalProperties")
}

/// Returns whether an object of schema `had` has a field with a non-default value that schema `has`
/// prunes.
pub(crate) fn drops(value: &Value, had: &Value, has: &Value, ignored: &[&str]) -> bool {
    !prune(&mut value.clone(), had, has, ignored).is_empty()
}

/// Removes the fields that schema `has` prunes from an object of schema `had`. Returns the paths of
/// those with a non-default value.
pub(crate) fn prune(
    value: &mut Value,
    had: &Value,
    has: &Value,
    ignored: &[&str],
) -> BTreeSet<String> {
    let (keeps_any, mut paths) = (has[PRESERVE_UNKNOWN_FIELDS] == true, BTreeSet::new());
    let ignored = if has[EMBEDDED_RESOURCE] == true { &STANDARD_FIELDS[..] } else { ignored };
    match value {
        _ if had == has => {}
        Value::Object(fields) => fields.retain(|name, value| {
            let had = field(had, name).unwrap_or(&Value::Null);
            match field(has, name) {
                _ if ignored.contains(&name.as_str()) => {}
                Some(has) => {
                    let inner = prune(value, had, has, &[]).into_iter();
                    paths.extend(inner.map(|path| format!("{name}.{path}")));
                }
                None if keeps_any => {}
                None => {
                    paths.extend((!is_default(value, had)).then(|| name.clone()));
                    return false;
                }
            }
            true
        }),
        Value::Array(values) if !keeps_any => {
            for value in values {
                paths.extend(prune(value, &had["items"], &has["items"], &[]));
            }
        }
        _ => {}
    }
    paths
}

/// Returns the top-level fields of a kind that no schema prunes, or that controllers recompute.
pub(crate) const fn ignored_fields(has_status: bool) -> &'static [&'static str] {
    if has_status { &["apiVersion", "kind", "metadata", "status"] } else { &STANDARD_FIELDS }
}

/// Returns whether the value equals the default that the server would add.
fn is_default(value: &Value, schema: &Value) -> bool {
    schema.get("default").is_some_and(|default| {
        let mut default = default.clone();
        add_defaults(&mut default, schema);
        default == *value
    })
}

fn add_defaults(value: &mut Value, schema: &Value) {
    match value {
        Value::Object(fields) => {
            for (name, schema) in schema["properties"].as_object().into_iter().flatten() {
                if let (Some(default), false) = (schema.get("default"), fields.contains_key(name)) {
                    fields.insert(name.clone(), default.clone());
                }
            }
            for (name, value) in fields {
                add_defaults(value, field(schema, name).unwrap_or(&Value::Null));
            }
        }
        Value::Array(values) => {
            values.iter_mut().for_each(|value| add_defaults(value, &schema["items"]));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn of(fields: Value) -> Value {
        json!({"type": "object", "properties": fields})
    }

    #[test]
    fn kubernetes_fields_pruned_by_another_version_are_detected() {
        let text = || json!({"type": "string"});
        let any = || json!({"type": "object", PRESERVE_UNKNOWN_FIELDS: true});
        let list = |of: Value| json!({"type": "array", "items": of});
        let map = |of: Value| json!({"type": "object", "additionalProperties": of});
        let named = json!({"type": "string", "default": "d"});
        let nested = json!({"type": "object", "default": {}, "properties": {"b": named}});
        for (had, has, value, may, expected) in [
            (of(json!({"a": text()})), of(json!({"a": text()})), json!({"a": "1"}), false, false),
            (of(json!({"a": text()})), of(json!({"b": text()})), json!({"a": "1"}), true, true),
            (of(json!({"a": text()})), of(json!({"b": text()})), json!({}), true, false),
            (of(json!({"a": text()})), any(), json!({"a": "1"}), false, false),
            (any(), of(json!({"a": text()})), json!({"a": "1"}), true, false),
            (any(), of(json!({"a": text()})), json!({"b": {"c": 1}}), true, true),
            // The server added this default on read.
            (of(json!({"a": named})), of(json!({})), json!({"a": "d"}), true, false),
            (of(json!({"a": named})), of(json!({})), json!({"a": "1"}), true, true),
            (of(json!({"a": nested})), of(json!({})), json!({"a": {"b": "d"}}), true, false),
            (of(json!({"a": nested})), of(json!({})), json!({"a": {"b": "1"}}), true, true),
            // Nested fields.
            (
                of(json!({"a": list(of(json!({"b": text()})))})),
                of(json!({"a": list(of(json!({})))})),
                json!({"a": [{}, {"b": "1"}]}),
                true,
                true,
            ),
            (
                map(of(json!({"b": text()}))),
                map(of(json!({}))),
                json!({"x": {"b": "1"}}),
                true,
                true,
            ),
            (map(text()), map(text()), json!({"x": "1"}), false, false),
            (of(json!({"a": text()})), map(text()), json!({"a": "1"}), false, false),
        ] {
            assert_eq!(may_drop(&had, &has, &[]), may, "{had} {has}");
            assert_eq!(drops(&value, &had, &has, &[]), expected, "{value} {had} {has}");
        }
        let (had, has) = (of(json!({"status": text()})), of(json!({})));
        assert!(!may_drop(&had, &has, &["status"]));
        assert!(!drops(&json!({"status": "1"}), &had, &has, &["status"]));
    }
}
