//! Records which field manager owns each field of a backed-up object, so that
//! [`backup::diff::field_managers`] can attribute changes. The record is not part of the content.

use backup::diff::field_managers::{CHILDREN, CreationTime, UNKNOWN};
use serde::Deserialize;
use serde_json::{Map, Value};
use zeroize::Zeroizing;

use super::managed_fields::{self, RESTORE_MANAGER};
use super::normalize;

/// Names that the API server invents for fields whose writer it does not know.
const INVENTED_MANAGERS: [&str; 2] = ["before-first-apply", "ancient-changes"];
/// Each manager is identified by a letter.
const MANAGERS_MAX: u8 = 26;

/// An object as it is stored in a backup.
pub(crate) struct ObjectContent {
    pub(crate) bytes: Zeroizing<Vec<u8>>,
    owners: FieldOwners,
    /// The creation time in Unix seconds.
    pub(crate) created: Option<i64>,
}

enum FieldOwners {
    Recorded(Vec<u8>),
    /// The object's `managedFields` as JSON. They are parsed only if the object has changed.
    Unparsed(String),
}

impl From<Zeroizing<Vec<u8>>> for ObjectContent {
    fn from(bytes: Zeroizing<Vec<u8>>) -> Self {
        Self { bytes, owners: FieldOwners::Recorded(Vec::new()), created: None }
    }
}

impl ObjectContent {
    /// Encodes a normalized object. `managed_fields` are those that the server returned, which a
    /// list may have left unparsed, as a string. Parsed ones are recorded now, so that neither they
    /// nor the object have to be parsed again.
    pub(crate) fn new(object: Value, managed_fields: Value) -> Self {
        let bytes = normalize::encode(&object);
        let owners = match managed_fields {
            Value::String(json) => FieldOwners::Unparsed(json),
            parsed => {
                let entries = serde_json::from_value::<Vec<ManagedFieldsEntry>>(parsed);
                FieldOwners::Recorded(entries.map(|it| record(object, &it)).unwrap_or_default())
            }
        };
        Self { bytes, owners, created: None }
    }

    /// Returns the number of bytes that the object occupies in a cache.
    pub(crate) fn cached_bytes(&self) -> usize {
        let owners = match &self.owners {
            FieldOwners::Recorded(record) => record.len(),
            FieldOwners::Unparsed(json) => json.len(),
        };
        self.bytes.len() + owners
    }

    /// Returns the value for [`bundle::Item::field_managers`], which is empty if they are unknown.
    pub(crate) fn field_managers(&self) -> Vec<u8> {
        let mut record = self.owners_record();
        if let Some(seconds) = self.created {
            CreationTime::append(&mut record, seconds);
        }
        record
    }

    fn owners_record(&self) -> Vec<u8> {
        let json = match &self.owners {
            FieldOwners::Recorded(record) => return record.clone(),
            FieldOwners::Unparsed(json) => json,
        };
        let Ok(entries) = serde_json::from_str::<Vec<ManagedFieldsEntry>>(json) else {
            return Vec::new();
        };
        let Ok(object) = backup::json::parse(&self.bytes) else { return Vec::new() };
        record(object, &entries)
    }
}

/// Encodes the owner of each field of a normalized object.
fn record(mut object: Value, entries: &[ManagedFieldsEntry]) -> Vec<u8> {
    managed_fields::take(&mut object);
    super::rollout::remove_recorded(&mut object);
    let mut encoder = OwnershipEncoder { entries, names: Vec::new(), out: Vec::new() };
    let sets = entries.iter().filter_map(|entry| Some((entry, entry.fields.as_object()?)));
    encoder.encode(&object, &sets.collect::<Vec<_>>());
    encoder.finish()
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ManagedFieldsEntry {
    manager: String,
    time: Option<String>,
    subresource: String,
    #[serde(rename = "fieldsV1")]
    fields: Value,
}

/// An entry, and the part of its field set that describes one value.
type FieldSet<'a> = (&'a ManagedFieldsEntry, &'a Map<String, Value>);

struct OwnershipEncoder<'a> {
    entries: &'a [ManagedFieldsEntry],
    /// The managers that own a stored field, in the order of their letters.
    names: Vec<&'a str>,
    out: Vec<u8>,
}

impl<'a> OwnershipEncoder<'a> {
    fn encode(&mut self, value: &Value, sets: &[FieldSet<'a>]) {
        let start = self.out.len();
        let has_children = sets.iter().any(|(_, set)| set.keys().any(|key| key != "."));
        match value {
            Value::Object(fields) if has_children && !fields.is_empty() => {
                self.out.push(CHILDREN);
                for (name, value) in fields {
                    let key = ["f:", name.as_str()].concat();
                    let sets = sets
                        .iter()
                        .filter_map(|(entry, set)| Some((*entry, set.get(&key)?.as_object()?)));
                    self.encode(value, &sets.collect::<Vec<_>>());
                }
            }
            Value::Array(elements) if has_children && !elements.is_empty() => {
                self.out.push(CHILDREN);
                let selectors = element_selectors(sets);
                for element in elements {
                    let sets = selectors.iter().filter(|(selector, _)| selects(selector, element));
                    self.encode(element, &sets.map(|(_, set)| *set).collect::<Vec<_>>());
                }
            }
            _ => {
                let is_filled = value.as_object().is_some_and(|fields| !fields.is_empty())
                    || value.as_array().is_some_and(|elements| !elements.is_empty());
                let is_atomic = is_filled && sets.iter().all(|(_, set)| set.is_empty());
                let symbol = match self.sole_owner(sets) {
                    Some(index) if is_atomic => b'a' + index,
                    Some(index) if !is_filled => b'A' + index,
                    _ => UNKNOWN,
                };
                return self.out.push(symbol);
            }
        }
        // Most subtrees have one owner, and need only one symbol.
        let children = &self.out[start + 1..];
        if !children[0].is_ascii_lowercase() && children.iter().all(|it| *it == children[0]) {
            self.out.remove(start);
            self.out.truncate(start + 1);
        }
    }

    /// Returns the index of a value's manager. If it has several, any of them may have changed it.
    fn sole_owner(&mut self, sets: &[FieldSet<'a>]) -> Option<u8> {
        for &(entry, _) in sets {
            if self.is_credible(entry) && !self.names.contains(&entry.manager.as_str()) {
                self.names.push(&entry.manager);
            }
        }
        let name = &sets.first()?.0.manager;
        let is_sole =
            sets.iter().all(|(entry, _)| entry.manager == *name && self.is_credible(entry));
        let index = self.names.iter().position(|known| is_sole && known == name)?;
        u8::try_from(index).ok().filter(|index| *index < MANAGERS_MAX)
    }

    /// Returns whether an entry results from its manager's own write. The entries that a restore
    /// hands back have no time. The server may also omit the time for the `scale` subresource.
    fn is_credible(&self, entry: &ManagedFieldsEntry) -> bool {
        let is_restored = |entry: &ManagedFieldsEntry| {
            entry.time.is_none() && entry.subresource.is_empty() && entry.manager != RESTORE_MANAGER
        };
        let is_scale = || entry.subresource == "scale" && !self.entries.iter().any(is_restored);
        (entry.time.is_some() || is_scale())
            && !entry.manager.is_empty()
            && !entry.manager.contains('\n')
            && !INVENTED_MANAGERS.contains(&entry.manager.as_str())
    }

    fn finish(mut self) -> Vec<u8> {
        for name in &self.names {
            let entries = || self.entries.iter().filter(|entry| entry.manager == *name);
            // A controller's status updates say nothing about the other fields that it owns.
            let is_status = |entry: &ManagedFieldsEntry| entry.subresource == "status";
            let has_only_status = entries().all(is_status);
            let times = entries().filter(|it| has_only_status || !is_status(it));
            let times = times.map(|it| it.time.as_ref()?.parse::<jiff::Timestamp>().ok());
            let time = times.collect::<Option<Vec<_>>>().and_then(|all| all.into_iter().max());
            let time = time.map(|time| time.as_second().to_string()).unwrap_or_default();
            self.out.extend(format!("\n{time} {name}").bytes());
        }
        self.out
    }
}

/// Parses the keys that select list elements: `k:` with key fields, or `v:` with a value.
fn element_selectors<'a>(sets: &[FieldSet<'a>]) -> Vec<(Value, FieldSet<'a>)> {
    let of_set = |&(entry, set): &FieldSet<'a>| {
        set.iter().filter_map(move |(key, set)| {
            let json = key.strip_prefix("k:").or_else(|| key.strip_prefix("v:"))?;
            Some((serde_json::from_str(json).ok()?, (entry, set.as_object()?)))
        })
    };
    sets.iter().flat_map(of_set).collect()
}

/// Returns whether the value of a `k:` or `v:` key selects a list element.
pub(crate) fn selects(selector: &Value, element: &Value) -> bool {
    match selector {
        Value::Object(keys) => keys.iter().all(|(key, value)| element[key] == *value),
        value => value == element,
    }
}
