//! Attributes the changes of a Kubernetes object to field managers. Performs no I/O.
//!
//! The newest `managedFields` entry does not identify the author of a change: several managers can
//! write between two backups, and removing a field updates no entry. So [`Item::field_managers`]
//! records the owner of each field, and each changed field is attributed separately.
//! `docs/formats.md` describes the encoding.
//!
//! [`Item::field_managers`]: bundle::Item::field_managers

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;
use serde_json::Value;

/// Marks a value that has no single known owner.
pub const UNKNOWN: u8 = b'-';
/// Marks an object or array whose children follow.
pub const CHILDREN: u8 = b'.';

/// The field managers that wrote the fields in which two versions of an object differ.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize)]
pub struct ChangeAttribution {
    /// Empty if no manager is known.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub field_managers: BTreeSet<String>,
    /// Whether the change also includes fields that cannot be attributed, such as removed ones.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub partly_attributed: bool,
}

impl ChangeAttribution {
    /// Returns the managers that wrote the fields of a new object.
    pub fn of_added(record: &[u8]) -> Self {
        let Some(record) = OwnershipRecord::parse(record) else { return Self::default() };
        let owners = record.tree.iter().filter_map(|letter| record.manager(*letter));
        let field_managers = owners.map(|(_, name)| name.to_owned()).collect();
        Self { field_managers, partly_attributed: false }
    }

    /// Returns the managers that wrote to an object between two of its versions.
    pub fn of_writes(records: [&[u8]; 2]) -> Self {
        let [old, new] = records
            .map(|it| OwnershipRecord::parse(it).map(|record| record.managers).unwrap_or_default());
        let writers = new.iter().filter(|it| it.0.is_empty() || !old.contains(it));
        Self {
            field_managers: writers.map(|it| it.1.to_owned()).collect(),
            partly_attributed: false,
        }
    }

    /// Attributes a change, given the old and the new record and object. The objects must not
    /// contain `managedFields`.
    pub fn of_changed(records: [&[u8]; 2], [old, new]: [&Value; 2]) -> Self {
        let [old_record, Some(record)] = records.map(OwnershipRecord::parse) else {
            return Self::default();
        };
        let mut tree = record.tree.iter().copied();
        let Some(root) = Ownership::read(new, &mut tree).filter(|_| tree.next().is_none()) else {
            return Self::default();
        };
        let mut comparison = FieldComparison { old_record, record, found: Self::default() };
        comparison.compare(Some(old), new, &root);
        let mut found = comparison.found;
        found.partly_attributed &= !found.is_empty();
        found
    }

    /// Returns whether no manager is known.
    pub fn is_empty(&self) -> bool {
        self.field_managers.is_empty()
    }
}

impl fmt::Display for ChangeAttribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.field_managers.iter().map(String::as_str);
        let names: Vec<&str> = names.chain(self.partly_attributed.then_some("<unknown>")).collect();
        f.write_str(&names.join(", "))
    }
}

/// The creation time of an object, in Unix seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CreationTime {
    Recorded(i64),
    /// The earliest write that is known. Agents before 0.4.0 recorded no creation times.
    NoLaterThan(i64),
}

impl CreationTime {
    /// Reads the record of an object that existed at `seen`.
    pub fn of(record: &[u8], seen: i64) -> Self {
        let Some(record) = OwnershipRecord::parse(record) else { return Self::NoLaterThan(seen) };
        let writes = record.managers.iter().filter_map(|(time, _)| time.parse().ok());
        record.created.map_or(Self::NoLaterThan(writes.fold(seen, i64::min)), Self::Recorded)
    }

    /// Adds a creation time to a record, which may be empty.
    pub fn append(record: &mut Vec<u8>, seconds: i64) {
        record.extend(record.is_empty().then_some(UNKNOWN));
        record.extend(format!("\n{seconds} ").bytes());
    }
}

/// The decoded field managers of an item.
struct OwnershipRecord<'a> {
    tree: &'a [u8],
    /// The time of each manager's last write, which may be empty, and its name.
    managers: Vec<(&'a str, &'a str)>,
    created: Option<i64>,
}

impl<'a> OwnershipRecord<'a> {
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let mut lines = std::str::from_utf8(bytes).ok()?.split('\n');
        let tree = lines.next().filter(|tree| !tree.is_empty())?.as_bytes();
        let mut managers: Vec<_> = lines.map(|line| line.split_once(' ')).collect::<Option<_>>()?;
        let created = managers.pop_if(|(_, name)| name.is_empty());
        Some(Self { tree, managers, created: created.and_then(|(time, _)| time.parse().ok()) })
    }

    fn manager(&self, letter: u8) -> Option<(&'a str, &'a str)> {
        let index = letter.is_ascii_alphabetic().then(|| letter.to_ascii_lowercase() - b'a')?;
        self.managers.get(usize::from(index)).copied()
    }
}

/// The ownership of one JSON value.
enum Ownership {
    /// One symbol applies to the value and all values in it.
    Uniform(u8),
    Children(Vec<Self>),
}

impl Ownership {
    fn read(value: &Value, tree: &mut impl Iterator<Item = u8>) -> Option<Self> {
        let children: Vec<&Value> = match (tree.next()?, value) {
            (CHILDREN, Value::Object(fields)) => fields.values().collect(),
            (CHILDREN, Value::Array(elements)) => elements.iter().collect(),
            (symbol, _) => return Some(Self::Uniform(symbol)),
        };
        let children = children.into_iter().map(|child| Self::read(child, tree));
        children.collect::<Option<_>>().map(Self::Children)
    }

    fn child(&self, index: usize) -> &Self {
        match self {
            Self::Uniform(_) => self,
            Self::Children(children) => &children[index],
        }
    }
}

/// Collects the owners of the fields that differ.
struct FieldComparison<'a> {
    old_record: Option<OwnershipRecord<'a>>,
    record: OwnershipRecord<'a>,
    found: ChangeAttribution,
}

impl FieldComparison<'_> {
    fn compare(&mut self, old: Option<&Value>, new: &Value, owner: &Ownership) {
        match (old, new, owner) {
            _ if old == Some(new) => {}
            // The owner of an atomic value also made any removal in it. A map whose owned fields
            // were all removed looks atomic too, and only the old timestamps tell the two apart.
            (_, _, Ownership::Uniform(letter @ b'a'..=b'z')) if self.old_record.is_some() => {
                self.credit(*letter);
            }
            (Some(Value::Object(old)), Value::Object(new), _) => {
                self.found.partly_attributed |= old.keys().any(|name| !new.contains_key(name));
                for (index, (name, value)) in new.iter().enumerate() {
                    self.compare(old.get(name), value, owner.child(index));
                }
            }
            (Some(Value::Array(old)), Value::Array(new), _) => self.compare_lists(old, new, owner),
            _ => self.credit_all(owner),
        }
    }

    fn compare_lists(&mut self, old: &[Value], new: &[Value], owner: &Ownership) {
        let mut gone: Vec<&Value> = old.iter().filter(|element| !new.contains(element)).collect();
        let differing: Vec<_> =
            new.iter().enumerate().filter(|(_, it)| !old.contains(it)).collect();
        // Lists are keyed by various fields, so elements are paired only if that is unambiguous.
        let mut unpaired = Vec::new();
        for &(index, element) in &differing {
            let has_name =
                |it: &Value| element["name"].is_string() && it["name"] == element["name"];
            let is_unique = gone.iter().filter(|it| has_name(it)).count() == 1
                && differing.iter().filter(|(_, it)| has_name(it)).count() == 1;
            match gone.iter().position(|it| is_unique && has_name(it)) {
                Some(at) => self.compare(Some(gone.swap_remove(at)), element, owner.child(index)),
                None => unpaired.push(index),
            }
        }
        match (&gone[..], &unpaired[..]) {
            ([], _) if !differing.is_empty() => {
                unpaired.iter().for_each(|index| self.credit_all(owner.child(*index)));
            }
            ([old], [index]) => self.compare(Some(old), &new[*index], owner.child(*index)),
            _ => self.found.partly_attributed = true,
        }
    }

    fn credit_all(&mut self, owner: &Ownership) {
        match owner {
            Ownership::Uniform(symbol) => self.credit(*symbol),
            Ownership::Children(children) => children.iter().for_each(|it| self.credit_all(it)),
        }
    }

    /// Credits an owner unless its timestamp is unchanged. An admission webhook, for example, can
    /// change a field without taking it from its owner.
    fn credit(&mut self, symbol: u8) {
        let has_written = |manager: &(&str, &str)| {
            let old = self.old_record.as_ref();
            manager.0.is_empty() || old.is_none_or(|old| !old.managers.contains(manager))
        };
        match self.record.manager(symbol).filter(has_written) {
            Some((_, name)) => _ = self.found.field_managers.insert(name.to_owned()),
            None => self.found.partly_attributed = true,
        }
    }
}
