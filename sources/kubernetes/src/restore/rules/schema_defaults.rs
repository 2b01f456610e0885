//! Applies CRD schema defaults as the API server does. The server adds them on every read, even to
//! objects created before the default existed.

use serde_json::Value;

/// Returns the schema of a CRD version if it contains any default.
pub(crate) fn schema(definition: &Value, version: &str) -> Option<Value> {
    let mut versions = definition["spec"]["versions"].as_array()?.iter();
    let schema = &versions.find(|known| known["name"] == version)?["schema"]["openAPIV3Schema"];
    has_defaults(schema).then(|| schema.clone())
}

fn has_defaults(schema: &Value) -> bool {
    let Some(schema) = schema.as_object() else { return false };
    let parts = schema.get("properties").and_then(Value::as_object);
    let mut parts = parts.into_iter().flat_map(|parts| parts.values());
    schema.contains_key("default")
        || parts.any(has_defaults)
        || ["items", "additionalProperties"]
            .iter()
            .any(|part| schema.get(*part).is_some_and(has_defaults))
}

/// Adds defaults for the fields that an object omits. Defaults are applied recursively.
pub(crate) fn fill(schema: &Value, value: &mut Value) {
    match value {
        Value::Object(fields) => {
            let known = schema["properties"].as_object();
            for (name, schema) in known.into_iter().flatten() {
                if let Some(default) = schema.get("default")
                    && fields.get(name).is_none_or(|value| is_unset(schema, value))
                {
                    fields.insert(name.clone(), default.clone());
                }
            }
            for (name, value) in fields {
                let of_any = &schema["additionalProperties"];
                match known.and_then(|known| known.get(name)) {
                    Some(schema) => fill(schema, value),
                    None => fill_one(of_any, value),
                }
            }
        }
        Value::Array(values) => {
            values.iter_mut().for_each(|value| fill_one(&schema["items"], value));
        }
        _ => {}
    }
}

fn fill_one(schema: &Value, value: &mut Value) {
    if let Some(default) = schema.get("default")
        && is_unset(schema, value)
    {
        *value = default.clone();
    }
    fill(schema, value);
}

/// Returns whether `there` has the same metadata as `wanted` and contains all of its other fields.
pub(crate) fn is_superset(live: &Value, wanted: &Value) -> bool {
    // Owner references are compared separately.
    let metadata = |object: &Value| {
        let mut metadata = object["metadata"].clone();
        metadata.as_object_mut().map(|metadata| metadata.remove("ownerReferences"));
        metadata
    };
    let mut fields =
        wanted.as_object().into_iter().flatten().filter(|(name, _)| *name != "metadata");
    metadata(live) == metadata(wanted)
        && fields.all(|(name, wanted)| contains_fields(&live[name], wanted))
}

/// Returns whether `there` has every field of `wanted`, with the same value.
pub(crate) fn contains_fields(live: &Value, wanted: &Value) -> bool {
    match (live, wanted) {
        (Value::Object(live), Value::Object(wanted)) => wanted.iter().all(|(name, wanted)| {
            live.get(name).map_or(wanted.is_null(), |live| contains_fields(live, wanted))
        }),
        (Value::Array(live), Value::Array(wanted)) => {
            live.len() == wanted.len()
                && live.iter().zip(wanted).all(|(live, wanted)| contains_fields(live, wanted))
        }
        _ => live == wanted,
    }
}

/// Returns whether a value is `null` in a field that is not nullable.
fn is_unset(schema: &Value, value: &Value) -> bool {
    value.is_null() && schema["nullable"] != true
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_defaults_are_added_for_omitted_fields() {
        let text = |default: &str| json!({"type": "string", "default": default});
        let mast = json!({"type": "object", "properties": {"sail": text("main")}});
        let spec = json!({"properties": {
            "rig": text("sloop"),
            "masts": {"type": "array", "items": mast},
            "boats": {"type": "object", "additionalProperties": mast},
            "crew": {"type": "object", "default": {}, "properties": {"size": {"default": 2}}},
            "flag": {"type": "string", "nullable": true, "default": "white"},
        }});
        let whole = json!({"properties": {"spec": spec}});
        let definition = json!({"spec": {"versions": [{"name": "v1", "schema": {"openAPIV3Schema": whole}},
            {"name": "v2", "schema": {"openAPIV3Schema": {"properties": {"spec": {"type": "object"}}}}}]}});
        assert_eq!((schema(&definition, "v2"), schema(&definition, "v3")), (None, None));
        let schema = schema(&definition, "v1").unwrap();
        for (given_spec, expected) in [
            (json!({}), json!({"rig": "sloop", "crew": {"size": 2}, "flag": "white"})),
            (
                json!({"rig": "ketch", "crew": {"size": 7}, "flag": null}),
                json!({"rig": "ketch", "crew": {"size": 7}, "flag": null}),
            ),
            (
                json!({"rig": null, "masts": [{}, {"sail": "top"}], "boats": {"a": {}}, "more": {}}),
                json!({"rig": "sloop", "masts": [{"sail": "main"}, {"sail": "top"}], "boats": {"a": {"sail": "main"}},
                    "more": {}, "crew": {"size": 2}, "flag": "white"}),
            ),
        ] {
            let mut object = json!({ "spec": given_spec });
            fill(&schema, &mut object);
            assert_eq!(object, json!({ "spec": expected }), "{given_spec}");
        }
        let live = json!({"metadata": {"name": "a"}, "spec": {"a": 1, "b": [{"c": 2, "d": 3}]}});
        for (wanted, expected) in [
            (json!({"metadata": {"name": "a"}, "spec": {"b": [{"c": 2}]}}), true),
            (json!({"metadata": {"name": "a", "ownerReferences": []}, "spec": {"e": null}}), true),
            (json!({"metadata": {"name": "a"}, "spec": {"a": 2}}), false),
            (json!({"metadata": {"name": "a"}, "spec": {"b": []}}), false),
            (json!({"metadata": {"name": "a"}, "spec": {"e": 1}}), false),
            (json!({"metadata": {"name": "a", "labels": {}}, "spec": {}}), false),
        ] {
            assert_eq!(is_superset(&live, &wanted), expected, "{wanted}");
        }
        // Defaults are not applied inside a missing parent.
        let mut bare = json!({"metadata": {}});
        fill(&schema, &mut bare);
        assert_eq!(bare, json!({"metadata": {}}));
    }
}
