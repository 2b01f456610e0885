//! Reads and edits the status fields that rules name, either as `field` or as `/status/field`.

use serde_json::Value;

/// The generation that marks a status as outdated. No object has it.
pub(crate) const OUTDATED: u64 = 0;

/// Returns the keys that lead from the status to a field.
fn keys(field: &str) -> Vec<String> {
    match field.strip_prefix("/status") {
        Some(rest) => {
            rest.split('/').skip(1).map(|key| key.replace("~1", "/").replace("~0", "~")).collect()
        }
        None => vec![field.to_owned()],
    }
}

pub(super) fn validate(field: &str) -> Result<(), String> {
    if field.starts_with('/') && field != "/status" && !field.starts_with("/status/") {
        Err(format!("{field:?} is not a status field such as /status/clusterId"))
    } else if keys(field).iter().any(|key| key == "*") {
        Err(format!("{field:?} cannot select list elements: name the whole list"))
    } else {
        Ok(())
    }
}

pub(crate) fn get<'a>(status: &'a Value, field: &str) -> Option<&'a Value> {
    keys(field).iter().try_fold(status, |value, key| value.get(key)).filter(|it| !it.is_null())
}

/// Returns a status with only these fields, if it has any of them.
pub(crate) fn select<'a>(
    status: &Value,
    fields: impl Iterator<Item = &'a String>,
) -> Option<Value> {
    let mut selected = Value::Null;
    for field in fields {
        if let Some(value) = get(status, field) {
            *keys(field).iter().fold(&mut selected, |parent, key| &mut parent[key]) = value.clone();
        }
    }
    (!selected.is_null()).then_some(selected)
}

/// Splits a string into its leading digits and the rest.
fn split_number(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

/// Returns the generation in a field that is a number, or a string that starts with one.
pub(crate) fn generation(status: &Value, field: &str) -> Option<u64> {
    let value = get(status, field)?;
    value.as_u64().or_else(|| split_number(value.as_str()?).0.parse().ok())
}

/// Replaces the generation in a field, unless the field has none or is marked as [`OUTDATED`].
pub(crate) fn set_generation(status: &mut Value, field: &str, new: u64) {
    if generation(status, field).is_none_or(|old| old == OUTDATED) {
        return;
    }
    let value = keys(field).iter().fold(status, |parent, key| &mut parent[key]);
    *value = match value.as_str() {
        Some(text) => format!("{new}{}", split_number(text).1).into(),
        None => new.into(),
    };
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_are_selected_by_name_or_pointer() {
        let status = json!({"id": 1, "a/b": 2, "nested": {"x": 3, "y": 4}, "list": [5]});
        for (fields, expected) in [
            (&["id", "/status/a~1b"][..], Some(json!({"id": 1, "a/b": 2}))),
            (&["/status/nested/x", "typo"], Some(json!({"nested": {"x": 3}}))),
            (&["/status", "/status/id"], Some(status.clone())),
            (&["/status/id/x", "/status/list/0"], None),
        ] {
            let fields: Vec<String> = fields.iter().map(ToString::to_string).collect();
            assert_eq!(select(&status, fields.iter()), expected, "{fields:?}");
        }
    }

    #[test]
    fn only_current_generations_are_replaced() {
        for (before, after) in [
            (json!(12), json!(3)),
            (json!("12-4ab"), json!("3-4ab")),
            (json!("0-4ab"), json!("0-4ab")),
            (json!("v"), json!("v")),
        ] {
            let mut status = json!({"synced": before});
            set_generation(&mut status, "/status/synced", 3);
            assert_eq!(status["synced"], after);
        }
    }
}
