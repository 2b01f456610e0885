//! Names and fingerprints the records of a Consul snapshot other than KV values, so that two
//! snapshots can be compared. A name never contains a secret.

use std::collections::BTreeMap;

use rmpv::Value;

use crate::consul::{bytes, field};
use crate::records::{DEPTH_MAX, StateRecord};
use crate::{ArchiveError, ContentFingerprint, Snapshot, fingerprint_parts};

/// Fields that change without a change in configuration: Raft indexes, which a restore rewrites,
/// derived hashes, and the results of health checks.
const VOLATILE_FIELDS: [&str; 5] = ["CreateIndex", "ModifyIndex", "Hash", "Status", "Output"];
/// Fields that distinguish objects with the same name.
const SCOPE_FIELDS: [&str; 3] = ["PeerName", "Partition", "Namespace"];

impl Snapshot {
    /// Returns the fingerprints of a Consul snapshot's objects by path, such as
    /// `acl/token/ACCESSOR`. Omits KV values and Consul's internal bookkeeping.
    pub fn consul_objects(&self) -> Result<BTreeMap<String, ContentFingerprint>, ArchiveError> {
        let mut objects = BTreeMap::new();
        self.for_each_record(&mut |record| {
            let object = match record {
                StateRecord::Other(kind, record) => identify(kind, &record),
                StateRecord::Key(key) if key.is_locked => {
                    let path = format!("lock/{}", String::from_utf8_lossy(&key.name));
                    Some((path, ContentFingerprint::default()))
                }
                _ => None,
            };
            if let Some((mut path, fingerprint)) = object {
                if objects.contains_key(&path) {
                    path = format!("{path}/{}", hex::encode(&fingerprint[..6]));
                }
                objects.insert(path, fingerprint);
            }
            Ok(())
        })?;
        Ok(objects)
    }
}

/// Returns the path and fingerprint of a record, or `None` for bookkeeping. `kind` is Consul's
/// `MessageType`.
fn identify(kind: u8, record: &Value) -> Option<(String, ContentFingerprint)> {
    let part = |name: &str| field(record, name).filter(|part| !part.is_nil());
    let named = |folder: &str, names: &[&str]| describe(folder, record, names);
    Some(match kind {
        // Tombstones, network coordinates, table indexes, partial writes and a service name index.
        5 | 6 | 16 | 29 | 34 => return None,
        0 => {
            let node = String::from_utf8_lossy(bytes(record, "Node"));
            match (part("Service"), part("Check")) {
                (_, Some(check)) => describe(&format!("check/{node}"), check, &["CheckID"]),
                (Some(service), _) => describe(&format!("service/{node}"), service, &["ID"]),
                (None, None) => named("node", &["Node"]),
            }
        }
        3 => named("session", &["ID"]),
        // The ID of a legacy token is its secret, and that of a prepared query grants access to it.
        4 => named("acl/legacy-token", &[]),
        7 => named("prepared-query", &["Name"]),
        9 => ("autopilot".to_owned(), fingerprint(record)),
        12 => named("intention", &["SourceName", "DestinationName"]),
        13 => named("connect-ca/root", &["ID"]),
        14 => named("connect-ca/provider", &["ID"]),
        15 => ("connect-ca/config".to_owned(), fingerprint(record)),
        17 => named("acl/token", &["AccessorID"]),
        19 => named("acl/policy", &["Name"]),
        22 => config_entry(record).unwrap_or_else(|| named("config", &[])),
        23 => named("acl/role", &["Name"]),
        25 => named("acl/binding-rule", &["ID"]),
        27 => named("acl/auth-method", &["Name"]),
        31 => named("system-metadata", &["Key"]),
        _ => named(&format!("record-type-{kind}"), &[]),
    })
}

/// Decodes a config entry, which is nested MessagePack: its kind, followed by a write request.
fn config_entry(record: &Value) -> Option<(String, ContentFingerprint)> {
    let mut encoded = record.as_slice()?;
    let mut next = || rmpv::decode::read_value_with_max_depth(&mut encoded, DEPTH_MAX).ok();
    let (kind, request) = (next()?, next()?);
    Some(describe(&format!("config/{}", kind.as_str()?), field(&request, "Entry")?, &["Name"]))
}

/// Builds an object's path from the fields `names`. An object without a name is identified by its
/// fingerprint.
fn describe(folder: &str, object: &Value, names: &[&str]) -> (String, ContentFingerprint) {
    let text = |name: &&str| String::from_utf8_lossy(bytes(object, name)).into_owned();
    let fingerprint = fingerprint(object);
    let mut name = names.iter().map(text).collect::<Vec<_>>().join("/");
    if name.is_empty() {
        name = hex::encode(&fingerprint[..6]);
    }
    let scopes = SCOPE_FIELDS.iter().map(text).filter(|it| !it.is_empty() && it != "default");
    let scope: String = scopes.map(|scope| scope + "/").collect();
    (format!("{folder}/{scope}{name}"), fingerprint)
}

fn fingerprint(object: &Value) -> ContentFingerprint {
    fingerprint_without(object, &VOLATILE_FIELDS)
}

/// Hashes a value without its top-level fields `omitted`. Consul writes maps in random order.
fn fingerprint_without(value: &Value, omitted: &[&str]) -> ContentFingerprint {
    let whole = |value: &Value| fingerprint_without(value, &[]);
    match value {
        Value::Map(fields) => {
            let kept =
                fields.iter().filter(|(key, _)| key.as_str().is_none_or(|k| !omitted.contains(&k)));
            let mut fields: Vec<_> =
                kept.map(|(key, value)| [whole(key), whole(value)].concat()).collect();
            fields.sort_unstable();
            fingerprint_parts(&[b"map", &fields.concat()])
        }
        Value::Array(items) => {
            fingerprint_parts(&[b"array", &items.iter().flat_map(whole).collect::<Vec<u8>>()])
        }
        _ => match value.as_slice() {
            Some(bytes) => fingerprint_parts(&[b"bytes", bytes]),
            None => fingerprint_parts(&[b"scalar", value.to_string().as_bytes()]),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(fields: &[(&str, &str)]) -> Value {
        Value::Map(fields.iter().map(|&(key, value)| (key.into(), value.into())).collect())
    }

    #[test]
    fn field_order_and_raft_indexes_do_not_count() {
        let policy = |rules: &str| record(&[("Name", "p"), ("Rules", rules), ("ModifyIndex", "1")]);
        let reordered = record(&[("ModifyIndex", "2"), ("Rules", "a"), ("Name", "p")]);
        assert_eq!(identify(19, &policy("a")), identify(19, &reordered));
        assert_ne!(identify(19, &policy("a")), identify(19, &policy("b")));
    }

    #[test]
    fn unnamed_and_unknown_records_are_listed_without_secrets() {
        for kind in [4, 7, 17, 22, 99] {
            let path =
                |id: &str| identify(kind, &record(&[("ID", id), ("SecretID", id)])).unwrap().0;
            assert!(!path("secret").contains("secret"));
            assert_ne!(path("secret"), path("other"));
        }
    }
}
