//! Reconstructs the server-side apply request that created an object.
//!
//! Repeating that request restores the object and its field ownership together. A plain create
//! makes its sender the owner, and needs a second request to correct that.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};

use crate::objects::field_owners::selects;
use crate::objects::name::KindName;

/// Returns the field manager and the configuration to apply, if `managers` is a single apply that
/// owns exactly the fields of `object`.
pub(crate) fn reconstruct<'a>(
    kind: &KindName,
    object: &Value,
    managers: &'a Value,
) -> Option<(&'a str, Value)> {
    let [entry] = managers.as_array()?.as_slice() else { return None };
    if entry["operation"] != "Apply"
        || entry["apiVersion"] != object["apiVersion"]
        || entry.get("subresource").is_some()
    {
        return None;
    }
    let (mut applied, mut owned) = (object.clone(), entry["fieldsV1"].as_object()?.clone());
    if kind.is("", "Secret") {
        undo_secret_conversion(applied.as_object_mut()?, &owned)?;
    }
    // The server does not record an owner for the fields that identify an object.
    let empty = || Value::Object(Map::new());
    owned.extend(["f:apiVersion", "f:kind"].map(|key| (key.to_owned(), empty())));
    let metadata = owned.entry("f:metadata").or_insert_with(empty).as_object_mut()?;
    for name in ["name", "namespace"] {
        metadata.extend(object["metadata"].get(name).map(|_| (format!("f:{name}"), empty())));
    }
    owns_exactly(&owned.into(), &applied).then_some((entry["manager"].as_str()?, applied))
}

/// Removes a Secret's default type, and moves values back to `stringData` if they came from there.
fn undo_secret_conversion(
    secret: &mut Map<String, Value>,
    owned: &Map<String, Value>,
) -> Option<()> {
    if !owned.contains_key("f:type") && secret.remove("type")? != "Opaque" {
        return None;
    }
    if owned.contains_key("f:stringData") {
        let mut data = secret.remove("data")?;
        for value in data.as_object_mut()?.values_mut() {
            *value = String::from_utf8(STANDARD.decode(value.as_str()?).ok()?).ok()?.into();
        }
        secret.insert("stringData".to_owned(), data);
    }
    Some(())
}

/// Returns whether a `fieldsV1` set has every field of `value`, and no others.
fn owns_exactly(set: &Value, value: &Value) -> bool {
    let Some(set) = set.as_object() else { return false };
    let mut members = set.iter().filter(|(key, _)| *key != ".");
    let count = set.len() - usize::from(set.contains_key("."));
    match value {
        // An empty set cannot tell an atomic object from one that was applied empty and then
        // filled with defaults, so this requires a member for each field.
        Value::Object(fields) => {
            count == fields.len()
                && members.all(|(key, set)| {
                    let field = key.strip_prefix("f:").and_then(|name| fields.get(name));
                    field.is_some_and(|field| owns_exactly(set, field))
                })
        }
        Value::Array(elements) if count > 0 => {
            count == elements.len()
                && members.all(|(key, set)| {
                    let selector = key.get(2..).and_then(|json| serde_json::from_str(json).ok());
                    let element = selector
                        .and_then(|it| elements.iter().find(|element| selects(&it, element)));
                    element.is_some_and(|element| owns_exactly(set, element))
                })
        }
        _ => count == 0,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn applied(kind: &str, mut object: Value, fields: Value) -> Option<Value> {
        object["apiVersion"] = "v1".into();
        object["kind"] = kind.into();
        object["metadata"]["name"] = "a".into();
        let managers = json!([{"manager": "flux", "operation": "Apply", "apiVersion": "v1", "fieldsV1": fields}]);
        reconstruct(&KindName::new("", kind), &object, &managers).map(|(_, applied)| applied)
    }

    #[test]
    fn only_fully_owned_objects_are_reconstructed() {
        let fields = json!({"f:spec": {"f:args": {}, "f:limits": {}, "f:ports": {"k:{\"port\":80}": {".": {}, "f:port": {}}}}});
        let object = json!({"spec": {"args": ["a"], "limits": {}, "ports": [{"port": 80}]}});
        assert_eq!(applied("App", object.clone(), fields.clone()).unwrap()["spec"], object["spec"]);
        for (field, value) in [
            ("replicas", json!(1)),
            ("limits", json!({"cpu": 1})),
            ("ports", json!([{"port": 80, "protocol": "TCP"}])),
            ("ports", json!([{"port": 80}, {"port": 81}])),
            ("ports", json!([{"port": 81}])),
            ("ports", json!([])),
        ] {
            let mut changed = object.clone();
            changed["spec"][field] = value;
            assert_eq!(applied("App", changed, fields.clone()), None, "{field}");
        }
    }

    #[test]
    fn secret_values_return_to_string_data() {
        let secret = |kind, value| {
            let object = json!({"type": kind, "data": {"a": value}});
            applied("Secret", object, json!({"f:stringData": {"f:a": {}}}))
        };
        assert_eq!(secret("Opaque", "Yg==").unwrap()["stringData"], json!({"a": "b"}));
        assert_eq!(secret("Opaque", "/w=="), None, "the value is not UTF-8");
        assert_eq!(secret("example.com/token", "Yg=="), None, "the type is not the default");
    }
}
