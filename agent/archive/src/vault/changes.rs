//! How two states of a secret differ. Values are in what this gives only where it says so.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::value::RawValue;

use super::secret::Secret;

/// A field that is otherwise than it was.
#[derive(Serialize)]
pub struct FieldChange {
    /// Its name.
    pub field: String,
    /// `added`, `removed` or `changed`.
    pub change: &'static str,
    /// Its value before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old: Option<Box<RawValue>>,
    /// Its value after.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new: Option<Box<RawValue>>,
}

fn fields(data: Option<&RawValue>) -> BTreeMap<String, Box<RawValue>> {
    data.and_then(|data| serde_json::from_str(data.get()).ok()).unwrap_or_default()
}

/// Whether two values are the same. Numbers are compared as they are written: no float has room for all of them.
#[must_use]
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

/// The fields that differ, with their values where `with_values` says so.
#[must_use]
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

/// What differs beside values, a phrase each.
#[must_use]
pub fn changes(old: &Secret, new: &Secret) -> Vec<String> {
    let mut changes = Vec::new();
    let [before, after] = [old, new].map(Secret::versions_text);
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
