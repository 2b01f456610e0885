//! Compares two states of a Vault secret. Results include secret values only where documented.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::value::RawValue;

use super::secret::KvSecret;

/// A field that differs between two states of a secret.
#[derive(Serialize)]
pub struct FieldChange {
    /// Field name.
    pub field: String,
    /// `added`, `removed` or `changed`.
    pub change: &'static str,
    /// Previous value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old: Option<Box<RawValue>>,
    /// New value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new: Option<Box<RawValue>>,
}

fn fields(data: Option<&RawValue>) -> BTreeMap<String, Box<RawValue>> {
    data.and_then(|data| serde_json::from_str(data.get()).ok()).unwrap_or_default()
}

/// Compares two JSON values. Numbers are compared as text, because a float cannot represent all of
/// them.
pub fn is_same(one: &RawValue, other: &RawValue) -> bool {
    fn both<'v, T: serde::Deserialize<'v>>(values: [&'v RawValue; 2]) -> Option<(T, T)> {
        let [one, other] = values.map(|value| serde_json::from_str(value.get()).ok());
        one.zip(other)
    }
    if one.get() == other.get() {
        true
    } else if let Some((one, other)) = both::<String>([one, other]) {
        one == other
    } else if let Some((one, other)) = both::<Vec<&RawValue>>([one, other]) {
        one.len() == other.len() && one.iter().zip(other).all(|(one, other)| is_same(one, other))
    } else if let Some((one, other)) = both::<BTreeMap<String, &RawValue>>([one, other]) {
        one.keys().eq(other.keys()) && one.iter().all(|(name, one)| is_same(one, other[name]))
    } else {
        false
    }
}

/// Returns the fields that differ, including their values if `with_values` is set.
pub fn field_changes(
    old: Option<&RawValue>,
    new: Option<&RawValue>,
    with_values: bool,
) -> Vec<FieldChange> {
    let (mut old, mut new) = (fields(old), fields(new));
    let names: BTreeSet<String> = old.keys().chain(new.keys()).cloned().collect();
    let change = |field: String| {
        let (old, new) = (old.remove(&field), new.remove(&field));
        let change = match (&old, &new) {
            (Some(old), Some(new)) if is_same(old, new) => return None,
            (Some(_), Some(_)) => "changed",
            (Some(_), None) => "removed",
            (None, _) => "added",
        };
        let (old, new) = (old.filter(|_| with_values), new.filter(|_| with_values));
        Some(FieldChange { field, change, old, new })
    };
    names.into_iter().filter_map(change).collect()
}

/// Describes the differences other than values, one phrase each.
pub fn changes(old: &KvSecret, new: &KvSecret) -> Vec<String> {
    let mut changes = Vec::new();
    let [before, after] = [old, new].map(KvSecret::versions_text);
    if old.kv_version != new.kv_version {
        changes.push(format!("kv version {} -> {}", old.kv_version, new.kv_version));
    } else if before != after {
        changes.push(format!("versions {before} -> {after}"));
    }
    if old.custom_metadata != new.custom_metadata {
        changes.push("custom metadata".to_owned());
    }
    if old.keeping != new.keeping {
        changes.push("settings".to_owned());
    }
    changes
}
