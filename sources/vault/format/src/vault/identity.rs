//! Decodes Vault's identity store, which packs entities and groups into Snappy-compressed buckets.
//! An item's fields show its references by name. A restore uses only the IDs in [`IdentityGraph`].

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::sync::Arc;

use prost::{Message, encoding};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::config_item::{ConfigItem, ConfigItemKind};
use super::mounts::{VaultMount, split_namespace};

const BUCKET_BYTES_MAX: u64 = 256 << 20;
/// The highest known field number of an alias.
const ALIAS_FIELDS: u32 = 14;
const UNKNOWN_FIELD: &str = "it has a field that this version of strongroom does not know";

/// An entity or group, which refers to others by ID.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VaultIdentity {
    pub name: String,
    pub is_group: bool,
    pub is_external: bool,
    pub is_disabled: bool,
    pub policies: BTreeSet<String>,
    pub metadata: BTreeMap<String, String>,
    /// The custom metadata of each alias, by `ACCESSOR/NAME`.
    pub aliases: BTreeMap<String, BTreeMap<String, String>>,
    /// The memberships of internal groups in which it is the group or the member.
    pub memberships: BTreeSet<GroupMembership>,
}

impl VaultIdentity {
    pub const fn kind(&self) -> &'static str {
        if self.is_group { "group" } else { "entity" }
    }
}

/// The IDs of a group and of one direct member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GroupMembership {
    pub group: String,
    /// Whether the member is a group.
    pub is_nested: bool,
    pub member: String,
}

/// The entities and groups of a namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IdentityGraph {
    /// Entities and groups by ID.
    pub identities: BTreeMap<String, VaultIdentity>,
    /// The memberships of external groups, which only logins change.
    pub admitted: BTreeSet<GroupMembership>,
}

impl IdentityGraph {
    /// Records a membership at each of its ends that the graph has.
    pub fn connect(&mut self, membership: GroupMembership) {
        if self.identities.get(&membership.group).is_some_and(|group| group.is_external) {
            self.admitted.insert(membership);
            return;
        }
        for id in [&membership.group, &membership.member] {
            if let Some(end) = self.identities.get_mut(id) {
                end.memberships.insert(membership.clone());
            }
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct ShownAlias {
    /// Path of the auth method within its namespace, such as `auth/oidc/`.
    mount: String,
    name: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    custom_metadata: BTreeMap<String, String>,
}

#[derive(Message)]
struct Bucket {
    #[prost(message, repeated, tag = "2")]
    items: Vec<BucketItem>,
}

#[derive(Message)]
struct BucketItem {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(message, optional, tag = "2")]
    message: Option<prost_types::Any>,
}

/// Returns whether a message has a field number above `last`, or an alias in the field `aliases` that
/// has an unknown field. Unset fields are not encoded.
fn has_unknown_field(mut message: &[u8], last: u32, aliases: u32) -> Option<bool> {
    while !message.is_empty() {
        let (number, wire_type) = encoding::decode_key(&mut message).ok()?;
        let mut value = message;
        encoding::skip_field(wire_type, number, &mut message, Default::default()).ok()?;
        if number == aliases {
            let length = usize::try_from(encoding::decode_varint(&mut value).ok()?).ok()?;
            if has_unknown_field(value.get(..length)?, ALIAS_FIELDS, 0)? {
                return Some(true);
            }
        } else if number > last {
            return Some(true);
        }
    }
    Some(false)
}

#[derive(Message)]
struct StoredAlias {
    #[prost(string, tag = "4")]
    accessor: String,
    #[prost(string, tag = "7")]
    name: String,
    #[prost(btree_map = "string, string", tag = "12")]
    custom_metadata: BTreeMap<String, String>,
}

#[derive(Message)]
struct LocalAliases {
    #[prost(message, repeated, tag = "1")]
    aliases: Vec<StoredAlias>,
}

#[derive(Message)]
struct StoredEntity {
    #[prost(message, repeated, tag = "1")]
    aliases: Vec<StoredAlias>,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(btree_map = "string, string", tag = "4")]
    metadata: BTreeMap<String, String>,
    #[prost(string, repeated, tag = "8")]
    policies: Vec<String>,
    #[prost(bytes = "vec", repeated, tag = "10")]
    mfa_secrets: Vec<Vec<u8>>,
    #[prost(bool, tag = "11")]
    disabled: bool,
}

#[derive(Message)]
struct StoredGroup {
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, repeated, tag = "3")]
    policies: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    parents: Vec<String>,
    #[prost(string, repeated, tag = "5")]
    entities: Vec<String>,
    #[prost(btree_map = "string, string", tag = "6")]
    metadata: BTreeMap<String, String>,
    #[prost(message, optional, tag = "11")]
    alias: Option<StoredAlias>,
    #[prost(string, tag = "12")]
    kind: String,
}

/// The entities, groups and local aliases of one namespace, by entity or group ID.
#[derive(Default)]
pub(super) struct IdentityStore {
    entities: BTreeMap<String, StoredEntity>,
    groups: BTreeMap<String, StoredGroup>,
    local_aliases: BTreeMap<String, LocalAliases>,
    /// The IDs of the entities and groups that have an unknown field.
    unknown: BTreeSet<String>,
}

/// Adds the items of a bucket. Returns the IDs of those for which [`has_unknown_field`] holds.
fn unpack<T: Message + Default>(
    plain: &[u8],
    into: &mut BTreeMap<String, T>,
    (last, aliases): (u32, u32),
) -> Option<Vec<String>> {
    let mut unknown = Vec::new();
    let mut bytes = Vec::new();
    let bytes = match plain.strip_prefix(b"S") {
        Some(packed) => {
            let mut from = snap::read::FrameDecoder::new(packed).take(BUCKET_BYTES_MAX);
            from.read_to_end(&mut bytes).ok()?;
            &bytes
        }
        None => plain,
    };
    // A `.tmp` item is a cached copy of an entity from another cluster.
    for item in Bucket::decode(bytes).ok()?.items.into_iter().filter(|of| !of.id.ends_with(".tmp"))
    {
        let message = item.message?.value;
        unknown.extend(has_unknown_field(&message, last, aliases)?.then(|| item.id.clone()));
        into.insert(item.id, T::decode(&message[..]).ok()?);
    }
    Some(unknown)
}

impl IdentityStore {
    /// Reads a storage entry. Returns `None` for a bucket that cannot be decoded.
    pub(super) fn add(&mut self, name: &str, plain: &[u8]) -> Option<()> {
        let unknown = match name.rsplit_once('/').map(|(folder, _)| folder) {
            Some("packer/buckets") => unpack(plain, &mut self.entities, (12, 1)),
            Some("packer/group/buckets") => unpack(plain, &mut self.groups, (13, 11)),
            Some("packer/local-aliases/buckets") => unpack(plain, &mut self.local_aliases, (1, 1)),
            _ => Some(Vec::new()),
        };
        unknown.map(|ids| self.unknown.extend(ids))
    }

    /// Returns the entities and groups, and the aliases of each as its fields show them.
    fn into_graph(
        mut self,
        mount: &VaultMount,
        mounts: &[VaultMount],
    ) -> (IdentityGraph, BTreeMap<String, BTreeSet<ShownAlias>>) {
        let (mut graph, mut memberships) = (IdentityGraph::default(), Vec::new());
        let mut shown = BTreeMap::<String, BTreeSet<ShownAlias>>::new();
        let mut add = |id: String, mut identity: VaultIdentity, aliases: Vec<StoredAlias>| {
            for StoredAlias { accessor, name, custom_metadata } in aliases {
                let method = mounts.iter().find(|of| of.accessor == accessor);
                // An alias of a disabled auth method has no effect and is omitted.
                if let Some(path) = method.and_then(|of| of.path.strip_prefix(&mount.namespace)) {
                    identity.aliases.insert(format!("{accessor}/{name}"), custom_metadata.clone());
                    let alias = ShownAlias { mount: path.to_owned(), name, custom_metadata };
                    shown.entry(id.clone()).or_default().insert(alias);
                }
            }
            graph.identities.insert(id, identity);
        };
        for (id, mut entity) in self.entities {
            entity.aliases.extend(self.local_aliases.remove(&id).unwrap_or_default().aliases);
            let identity = VaultIdentity {
                name: entity.name,
                is_disabled: entity.disabled,
                policies: entity.policies.into_iter().collect(),
                metadata: entity.metadata,
                ..VaultIdentity::default()
            };
            add(id, identity, entity.aliases);
        }
        for (id, group) in self.groups {
            memberships.extend(group.entities.into_iter().map(|it| (id.clone(), false, it)));
            memberships.extend(group.parents.into_iter().map(|it| (it, true, id.clone())));
            let identity = VaultIdentity {
                name: group.name,
                is_group: true,
                is_external: group.kind == "external",
                policies: group.policies.into_iter().collect(),
                metadata: group.metadata,
                ..VaultIdentity::default()
            };
            add(id, identity, Vec::from_iter(group.alias));
        }
        for (group, is_nested, member) in memberships {
            // A group keeps the IDs of its deleted parents.
            if graph.identities.contains_key(&group) && graph.identities.contains_key(&member) {
                graph.connect(GroupMembership { group, is_nested, member });
            }
        }
        (graph, shown)
    }

    /// Adds an item for each entity and group. `referrers` is `None` if an entry that may refer to
    /// them is unreadable.
    pub(super) fn add_items(
        mut self,
        (mount, mounts): (&VaultMount, &[VaultMount]),
        referrers: Option<&BTreeMap<String, BTreeSet<String>>>,
        items: &mut BTreeMap<String, ConfigItem>,
    ) {
        let unknown = std::mem::take(&mut self.unknown);
        let with_mfa = self.entities.iter().filter(|it| !it.1.mfa_secrets.is_empty());
        let with_mfa: BTreeSet<String> = with_mfa.map(|it| it.0.clone()).collect();
        let (graph, mut aliases) = self.into_graph(mount, mounts);
        let graph = Arc::new(graph);
        for (id, own) in &graph.identities {
            let name_of = |id: &String| graph.identities[id].name.clone();
            let members = |is_nested: bool| -> BTreeSet<String> {
                let all = own.memberships.iter().filter(|it| it.group == *id);
                all.filter(|it| it.is_nested == is_nested).map(|it| name_of(&it.member)).collect()
            };
            let aliases = aliases.remove(id).unwrap_or_default();
            let (kind, fields) = match own.is_group {
                false => (
                    ConfigItemKind::Entity,
                    json!({"policies": own.policies, "metadata": own.metadata,
                        "disabled": own.is_disabled, "aliases": aliases}),
                ),
                true => (
                    ConfigItemKind::Group,
                    json!({"type": if own.is_external { "external" } else { "internal" },
                        "policies": own.policies, "metadata": own.metadata, "aliases": aliases,
                        "member_entities": members(false),
                        "member_groups": Some(members(true)).filter(|it| !it.is_empty())}),
                ),
            };
            let unsupported = match with_mfa.contains(id) {
                true => Some("the entity has MFA secrets, which Vault's API cannot write"),
                false => unknown.contains(id).then_some(UNKNOWN_FIELD),
            };
            let groups = own.memberships.iter().filter(|it| it.member == *id);
            let mut item = ConfigItem {
                id: id.clone(),
                member_of: groups.map(|it| name_of(&it.group)).collect(),
                graph: referrers.map(|_| graph.clone()),
                referrers: referrers.and_then(|all| all.get(id)).cloned().unwrap_or_default(),
                unsupported: unsupported.map(str::to_owned),
                ..ConfigItem::new(kind, mount, serde_json::from_value(fields).unwrap_or_default())
            };
            let mut path = format!("{}{}/name/{}", mount.path, own.kind(), own.name);
            if items.contains_key(&path) {
                path = format!("{}{}/id/{id}", mount.path, own.kind());
                item.unsupported = Some(format!("its name, {}, is not unique", own.name));
            }
            items.insert(path, item);
        }
    }
}

/// Describes the storage entry at `key`, if it is of a kind that can name an entity or group by ID.
pub(super) fn referrer(key: &str) -> Option<String> {
    let key = split_namespace(key).1;
    let assignment = key.split_once("/oidc_provider/assignment/").map(|it| it.1);
    let kinds = [
        ("policy", key.strip_prefix("sys/policy/")),
        ("login MFA enforcement", key.strip_prefix("sys/login-mfa/enforcement/")),
        ("OIDC assignment", assignment),
    ];
    kinds.into_iter().find_map(|(kind, name)| Some(format!("the {kind} {}", name?)))
}

/// Returns everything in a storage entry that has the form of an ID.
pub(super) fn ids_in(plain: &[u8]) -> impl Iterator<Item = String> {
    let is_id = |text: &&[u8]| {
        text.iter().enumerate().all(|(at, byte)| match at {
            8 | 13 | 18 | 23 => *byte == b'-',
            _ => byte.is_ascii_hexdigit(),
        })
    };
    plain.windows(36).filter(is_id).map(|id| String::from_utf8_lossy(id).into_owned())
}

#[cfg(test)]
mod tests {
    use super::has_unknown_field;

    #[test]
    fn vault_identity_fields_above_the_known_ones_are_detected() {
        // An alias with the name "a", and the entity's field 11.
        let known = b"\x0a\x03\x3a\x01a\x58\x01";
        assert_eq!(has_unknown_field(known, 12, 1), Some(false));
        assert_eq!(has_unknown_field(&[&known[..], b"\x68\x01"].concat(), 12, 1), Some(true));
        assert_eq!(has_unknown_field(b"\x0a\x02\x78\x01", 12, 1), Some(true));
        assert_eq!(has_unknown_field(&known[..3], 12, 1), None);
    }
}
