//! Verifies that an object was restored, to the extent that the REST API allows.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::access::ECR;
use super::profile::{filter, is_preset, is_writable, process};
use super::rule::containers;
use super::{RestObjectKind, list, origin, text};

/// Checks that the decrypted value from a second export matches `wanted`.
///
/// Ignores everything that the REST API cannot preserve: timestamps, counters, new IDs, values that
/// the controller derives, and null versus empty. A rule's position is stored under another key and
/// is not checked.
///
/// The error lists the fields that differ, such as `ldap.port`, but never their values.
pub fn verify_restored(key: &str, wanted: &Value, found: &Value) -> Result<(), Vec<String>> {
    let kind = RestObjectKind::of(key);
    let [a, b] = [wanted, found].map(|value| match (kind, value) {
        (Some(kind), Value::Object(fields)) => {
            without_empty_fields(&comparable_fields(kind, value, fields.clone(), wanted))
        }
        _ => without_empty_fields(value),
    });
    let mut fields = Vec::new();
    compare("", &a, &b, &mut fields);
    if fields.is_empty() { Ok(()) } else { Err(fields) }
}

/// Reduces `value`, whose fields are `fields`, to the parts that are compared.
fn comparable_fields(
    kind: RestObjectKind<'_>,
    value: &Value,
    fields: Map<String, Value>,
    wanted: &Value,
) -> Value {
    let mut kept = Value::Object(fields);
    kept["cfg_type"] = origin(value).into();
    let lost: &[&str] = match kind {
        RestObjectKind::Group(_) => &["learned", "cap_intcp", "platform_role"],
        RestObjectKind::Processes(_) => {
            let entries = list(value, "process").iter();
            kept["process"] =
                sorted(entries.map(|entry| json!([process(entry), is_writable(entry)])));
            &["mode"]
        }
        RestObjectKind::Files(_) => {
            // Ignore predefined filters that the backup lacks. A new group gets them, and they only
            // monitor.
            let counts = |entry: &&Value| {
                !is_preset(entry)
                    || list(wanted, "filters").iter().any(|one| one["filter"] == entry["filter"])
            };
            kept["filters"] = sorted(list(value, "filters").iter().filter(counts).map(filter));
            &["Mode"]
        }
        RestObjectKind::FileRule => {
            for field in ["filters", "filters_crd"] {
                kept[field] = file_rules(&value[field], &wanted[field]);
            }
            &[]
        }
        RestObjectKind::Sensors { .. } => {
            kept["sensors"] = sorted(list(value, "sensors").iter().cloned());
            &[]
        }
        RestObjectKind::Network(_) => {
            kept["applications"] = sorted(list(value, "applications").iter().cloned());
            &[
                "created_at",
                "last_modified_at",
                "last_match_at",
                "match_cntr",
                "priority",
                "from_host",
                "to_host",
            ]
        }
        RestObjectKind::Admission { .. } => {
            kept["containers"] = containers(value).into();
            &["id"]
        }
        RestObjectKind::Response(_) => &[],
        RestObjectKind::Server(_) => {
            if let Some(oidc) = kept["oidc"].as_object_mut() {
                oidc.retain(|field, _| !field.ends_with("_endpoint"));
            }
            &[]
        }
        RestObjectKind::Registry(_) => {
            kept["filters"] = sorted(list(value, "filters").iter().cloned());
            // The last interval stays stored after the schedule is removed.
            if text(value, "schedule") != "periodical" {
                kept["poll_period"] = Value::Null;
            }
            if text(value, "type") == ECR {
                &["parsed_filters", "registry", "username", "password"]
            } else {
                &["parsed_filters"]
            }
        }
    };
    for field in lost {
        kept[field] = Value::Null;
    }
    kept
}

/// Normalizes the entries of a `file_rule`. Re-adding a predefined filter escapes its dots.
fn file_rules(rules: &Value, wanted: &Value) -> Value {
    let plain = |index: &String| index.replace('\\', "");
    let indexes: BTreeSet<_> =
        wanted.as_object().into_iter().flat_map(Map::keys).map(plain).collect();
    let rules = rules.as_object().into_iter().flatten();
    sorted(rules.filter(|(index, rule)| !is_preset(rule) || indexes.contains(&plain(index))).map(
        |(index, rule)| {
            json!([plain(index), rule["behavior"], sorted(list(rule, "apps").iter().cloned())])
        },
    ))
}

/// Sorts a list whose order is insignificant.
fn sorted(items: impl Iterator<Item = Value>) -> Value {
    let mut items: Vec<_> = items.collect();
    items.sort_by_cached_key(Value::to_string);
    items.into()
}

/// Removes empty fields. Returns null if none remain.
fn without_empty_fields(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields: Map<_, _> = fields
                .iter()
                .map(|(name, value)| (name.clone(), without_empty_fields(value)))
                .filter(|(_, value)| !value.is_null())
                .collect();
            if fields.is_empty() { Value::Null } else { fields.into() }
        }
        Value::Array(items) if !items.is_empty() => {
            items.iter().map(without_empty_fields).collect()
        }
        Value::String(text) if !text.is_empty() => value.clone(),
        Value::Number(number) if number.as_u64() != Some(0) => value.clone(),
        Value::Bool(true) => value.clone(),
        _ => Value::Null,
    }
}

fn compare(path: &str, a: &Value, b: &Value, differing: &mut Vec<String>) {
    if let (Value::Object(left), Value::Object(right)) = (a, b) {
        for name in left.keys().chain(right.keys()).collect::<BTreeSet<_>>() {
            let below = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
            compare(&below, &a[name], &b[name], differing);
        }
    } else if a != b {
        differing.push(if path.is_empty() { "the entire value" } else { path }.to_owned());
    }
}
