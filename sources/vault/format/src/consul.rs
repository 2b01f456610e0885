//! Extracts KV entries and the ACL management token from a Consul snapshot, which stores both in
//! plaintext.

use std::collections::BTreeSet;

use rmpv::Value;
use zeroize::Zeroizing;

use crate::records::StateRecord;
use crate::{ArchiveError, ContentFingerprint, Product, Snapshot, fingerprint_parts};

const REGISTRATION: u8 = 0;
const TOKEN: u8 = 17;
const BINDING_RULE: u8 = 25;
const AUTH_METHOD: u8 = 27;
/// The secret of the anonymous token, which is the same in every cluster.
pub const ANONYMOUS_TOKEN: &str = "anonymous";
/// ID of the `global-management` policy.
const MANAGEMENT: &[u8] = b"00000000-0000-0000-0000-000000000001";

/// An entry of the Consul KV store.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ConsulSnapshotKvEntry {
    /// Full key. Folder keys end with `/`.
    pub name: Vec<u8>,
    /// Arbitrary bytes.
    pub value: Zeroizing<Vec<u8>>,
    /// Opaque, application-defined flags.
    pub flags: u64,
    /// Raft index of the last modification.
    pub modify_index: u64,
    /// Whether a session holds a lock on the key.
    pub is_locked: bool,
}

/// A summary of the catalog and the ACL system in a Consul snapshot.
#[derive(Debug, Clone, Default)]
pub struct ConsulCatalog {
    /// The IDs of the registered nodes.
    pub node_ids: BTreeSet<String>,
    /// The datacenter of those nodes.
    pub datacenter: String,
    /// The creation time of the anonymous ACL token, in Unix nanoseconds. It identifies an ACL
    /// system: it is readable without a token, and a restore preserves it.
    pub acl_created: Option<i128>,
    /// The names of the ACL auth methods.
    pub auth_methods: BTreeSet<String>,
    /// The auth methods that binding rules refer to.
    pub bound_auth_methods: BTreeSet<String>,
    /// The accessor IDs of the ACL tokens that are never copied to another datacenter.
    pub local_tokens: BTreeSet<String>,
    /// Whether a service other than Consul itself is registered.
    pub has_services: bool,
}

pub(crate) fn field<'v>(record: &'v Value, name: &str) -> Option<&'v Value> {
    let mut fields = record.as_map()?.iter();
    fields.find(|(key, _)| key.as_slice() == Some(name.as_bytes())).map(|(_, value)| value)
}

/// Returns a string field as bytes. Consul uses the old MessagePack format, in which strings need
/// not be UTF-8.
pub(crate) fn bytes<'v>(record: &'v Value, name: &str) -> &'v [u8] {
    field(record, name).and_then(Value::as_slice).unwrap_or_default()
}

impl ConsulSnapshotKvEntry {
    pub(crate) fn of(record: Value) -> Option<Self> {
        let number = |name| field(&record, name).map_or(Some(0), Value::as_u64);
        Some(Self {
            name: field(&record, "Key")?.as_slice()?.to_vec(),
            value: Zeroizing::new(bytes(&record, "Value").to_vec()),
            flags: number("Flags")?,
            modify_index: number("ModifyIndex")?,
            is_locked: !bytes(&record, "Session").is_empty(),
        })
    }

    /// Returns the fingerprint of the value and flags.
    pub fn fingerprint(&self) -> ContentFingerprint {
        fingerprint_parts(&[&self.value, &self.flags.to_be_bytes()])
    }
}

/// Returns the display name of a record type, if it is known.
pub const fn type_name(kind: u8) -> Option<&'static str> {
    Some(match kind {
        REGISTRATION => "nodes, services and checks",
        2 => "keys",
        3 => "sessions",
        9 => "autopilot",
        16 => "indexes",
        TOKEN => "ACL tokens",
        19 => "ACL policies",
        22 => "config entries",
        29 => "chunking",
        30 => "federation states",
        _ => return None,
    })
}

impl Snapshot {
    /// Calls `see` for each KV entry and returns the oldest non-expiring management token, or
    /// `None` if there are no ACLs. This is the token from `consul acl bootstrap` unless that was
    /// deleted.
    ///
    /// Fails for a Vault snapshot.
    pub fn consul(
        &self,
        see: &mut dyn FnMut(ConsulSnapshotKvEntry),
    ) -> Result<Option<Zeroizing<String>>, ArchiveError> {
        if self.product != Product::Consul {
            return Err(ArchiveError::OtherProduct(self.product));
        }
        let mut oldest: Option<(u64, Zeroizing<String>)> = None;
        self.for_each_record(&mut |record| {
            match record {
                StateRecord::Key(key) => see(key),
                StateRecord::Other(TOKEN, token) if is_management(&token) => {
                    let made = field(&token, "CreateIndex").and_then(Value::as_u64);
                    let made = made.unwrap_or(u64::MAX);
                    if oldest.as_ref().is_none_or(|(before, _)| made < *before) {
                        let secret = String::from_utf8_lossy(bytes(&token, "SecretID"));
                        oldest = Some((made, Zeroizing::new(secret.into_owned())));
                    }
                }
                StateRecord::Other(..) | StateRecord::Header | StateRecord::Entry { .. } => {}
            }
            Ok(())
        })?;
        Ok(oldest.map(|(_, secret)| secret))
    }

    /// Summarizes the nodes, services and ACL system of a Consul snapshot.
    pub fn consul_catalog(&self) -> Result<ConsulCatalog, ArchiveError> {
        let mut catalog = ConsulCatalog::default();
        self.for_each_record(&mut |record| {
            let StateRecord::Other(kind, record) = record else { return Ok(()) };
            let text = |name| String::from_utf8_lossy(bytes(&record, name)).into_owned();
            match kind {
                REGISTRATION => {
                    // Nodes that are imported from a peer belong to another cluster.
                    if !text("ID").is_empty() && text("PeerName").is_empty() {
                        catalog.node_ids.insert(text("ID"));
                        catalog.datacenter = text("Datacenter");
                    }
                    let service = field(&record, "Service").map(|it| bytes(it, "Service"));
                    catalog.has_services |= !matches!(service, None | Some(b"" | b"consul"));
                }
                TOKEN if bytes(&record, "SecretID") == ANONYMOUS_TOKEN.as_bytes() => {
                    catalog.acl_created = unix_nanos(bytes(&record, "CreateTime"));
                }
                TOKEN if field(&record, "Local").and_then(Value::as_bool) == Some(true) => {
                    catalog.local_tokens.insert(text("AccessorID"));
                }
                BINDING_RULE => _ = catalog.bound_auth_methods.insert(text("AuthMethod")),
                AUTH_METHOD => _ = catalog.auth_methods.insert(text("Name")),
                _ => {}
            }
            Ok(())
        })?;
        Ok(catalog)
    }
}

/// Decodes a time in Go's binary format: a version, the seconds since the year 1, and nanoseconds.
fn unix_nanos(encoded: &[u8]) -> Option<i128> {
    const UNIX_EPOCH: i128 = 62_135_596_800;
    let (seconds, rest) = encoded.get(1..)?.split_first_chunk()?;
    let seconds = i128::from(i64::from_be_bytes(*seconds)) - UNIX_EPOCH;
    (seconds > 0)
        .then_some(seconds * 1_000_000_000 + i128::from(u32::from_be_bytes(*rest.first_chunk()?)))
}

fn is_management(token: &Value) -> bool {
    let policies = field(token, "Policies").and_then(Value::as_array);
    field(token, "ExpirationTime").is_none_or(Value::is_nil)
        && policies.is_some_and(|all| all.iter().any(|policy| bytes(policy, "ID") == MANAGEMENT))
}
