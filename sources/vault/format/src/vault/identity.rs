//! Decodes Vault's identity store, which packs entities and groups into Snappy-compressed buckets.
//! References are resolved to names, because a recreated entity, group or auth method gets a new ID.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use prost::{Message, encoding};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::config_item::{ConfigItem, ConfigItemKind, IdentityRelative};
use super::mounts::VaultMount;

const BUCKET_BYTES_MAX: u64 = 256 << 20;
/// The highest known field number of an alias.
const ALIAS_FIELDS: u32 = 14;
const UNKNOWN_FIELD: &str = "it has a field that this version of strongroom does not know";

/// An alias of an entity or group.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IdentityAlias {
    /// Path of the auth method within its namespace, such as `auth/oidc/`.
    pub mount: String,
    pub name: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub custom_metadata: BTreeMap<String, String>,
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

    fn relatives(&self, item: &ConfigItem) -> BTreeMap<String, IdentityRelative> {
        let has_members = item.fields.get("type").is_some_and(|it| it == "internal");
        let members = item.member_ids.iter().filter(|_| has_members).flatten();
        let relative = |id: &String| {
            let entity = self.entities.get(id).map(|it| (ConfigItemKind::Entity, &it.name));
            let (kind, name) =
                entity.or_else(|| Some((ConfigItemKind::Group, &self.groups.get(id)?.name)))?;
            let is_parent = item.group_ids.contains(id);
            Some((id.clone(), IdentityRelative { kind, name: name.clone(), is_parent }))
        };
        item.group_ids.iter().chain(members).filter_map(relative).collect()
    }

    pub(super) fn add_items(
        &self,
        mount: &VaultMount,
        mounts: &[VaultMount],
        items: &mut BTreeMap<String, ConfigItem>,
    ) {
        // An alias of a disabled auth method has no effect and is omitted.
        let alias = |alias: &StoredAlias| {
            let method = mounts.iter().find(|of| of.accessor == alias.accessor)?;
            Some(IdentityAlias {
                mount: method.path.strip_prefix(&mount.namespace)?.to_owned(),
                name: alias.name.clone(),
                custom_metadata: alias.custom_metadata.clone(),
            })
        };
        let accessor = |alias: &serde_json::Value| {
            let path = alias["mount"].as_str()?;
            let method =
                mounts.iter().find(|of| of.path.strip_prefix(&mount.namespace) == Some(path))?;
            Some((path.to_owned(), method.accessor.clone()))
        };
        let mut member_of: BTreeMap<&str, BTreeMap<String, String>> = BTreeMap::new();
        let mut subgroups: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        let mut member_ids: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for (id, group) in &self.groups {
            for entity in &group.entities {
                if group.kind != "external" {
                    member_of.entry(entity).or_default().insert(id.clone(), group.name.clone());
                }
                member_ids.entry(id).or_default().insert(entity.clone());
            }
            for (parent_id, parent) in
                group.parents.iter().filter_map(|of| self.groups.get_key_value(of))
            {
                member_of.entry(id).or_default().insert(parent_id.clone(), parent.name.clone());
                subgroups.entry(parent_id).or_default().insert(&group.name);
                member_ids.entry(parent_id).or_default().insert(id.clone());
            }
        }
        let mut add =
            |kind: ConfigItemKind, id: &str, name: &str, fields, unsupported: Option<&str>| {
                let fields = serde_json::from_value(fields).unwrap_or_default();
                let (group_ids, member_of) = member_of.remove(id).into_iter().flatten().unzip();
                let mut item = ConfigItem {
                    id: id.to_owned(),
                    member_of,
                    group_ids,
                    member_ids: member_ids.remove(id),
                    unsupported: unsupported
                        .or(self.unknown.contains(id).then_some(UNKNOWN_FIELD))
                        .map(str::to_owned),
                    ..ConfigItem::new(kind, mount, fields)
                };
                item.relatives = self.relatives(&item);
                let aliases = item.fields.get("aliases").and_then(|all| all.as_array());
                item.accessors = aliases.into_iter().flatten().filter_map(accessor).collect();
                let mut path = format!("{}{}/name/{name}", mount.path, kind.as_str());
                if items.contains_key(&path) {
                    path = format!("{}{}/id/{id}", mount.path, kind.as_str());
                    item.unsupported = Some(format!("its name, {name}, is not unique"));
                }
                items.insert(path, item);
            };
        for (id, entity) in &self.entities {
            let local = self.local_aliases.get(id).into_iter().flat_map(|of| &of.aliases);
            let fields = json!({
                "policies": entity.policies.iter().collect::<BTreeSet<_>>(),
                "metadata": entity.metadata,
                "disabled": entity.disabled,
                "aliases": entity.aliases.iter().chain(local).filter_map(alias).collect::<BTreeSet<_>>(),
            });
            let unsupported = (!entity.mfa_secrets.is_empty())
                .then_some("the entity has MFA secrets, which Vault's API cannot write");
            add(ConfigItemKind::Entity, id, &entity.name, fields, unsupported);
        }
        for (id, group) in &self.groups {
            // Vault updates the members of an external group at each login.
            let is_external = group.kind == "external";
            let members = group.entities.iter().filter(|_| !is_external);
            let members = members.filter_map(|id| Some(&self.entities.get(id)?.name));
            let fields = json!({
                "type": if is_external { "external" } else { "internal" },
                "policies": group.policies.iter().collect::<BTreeSet<_>>(),
                "metadata": group.metadata,
                "aliases": group.alias.iter().filter_map(alias).collect::<Vec<_>>(),
                "member_entities": members.collect::<BTreeSet<_>>(),
                "member_groups": subgroups.get(id.as_str()),
            });
            add(ConfigItemKind::Group, id, &group.name, fields, None);
        }
    }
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
