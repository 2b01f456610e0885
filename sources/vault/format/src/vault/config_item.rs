//! Vault's access configuration as individual items: ACL policies, auth method roles, and identity
//! entities and groups. Their fields have the form that Vault's API accepts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::damage::DamagedEntry;
use super::identity::{self, IdentityGraph, IdentityStore, VaultIdentity};
use super::mounts::VaultMount;
use super::{policy, roles, tokens};
use crate::{ContentFingerprint, fingerprint_parts};

/// The first version of Vault that compares denied values with each element of a list. OpenBao does not.
pub const LIST_MATCHING_RELEASE: (u32, u32) = (1, 21);

/// The fields of a configuration item, by name.
pub type ConfigFields = BTreeMap<String, Value>;

/// The kind of a configuration item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ConfigItemKind {
    Policy,
    Role,
    Entity,
    Group,
}

impl ConfigItemKind {
    pub const ALL: [Self; 4] = [Self::Policy, Self::Role, Self::Entity, Self::Group];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Policy => "policy",
            Self::Role => "role",
            Self::Entity => "entity",
            Self::Group => "group",
        }
    }

    /// Returns whether a pattern spells out the folder of this kind. Only such a pattern selects
    /// the kind for a restore, so `**` or `db` never changes who has access.
    pub fn is_named_by(self, pattern: &str) -> bool {
        match self {
            Self::Policy => pattern.contains("sys/policies"),
            Self::Role => pattern.contains("auth/") && pattern.contains("/role"),
            Self::Entity | Self::Group
                if pattern.contains("identity/") && pattern.contains("/name/") =>
            {
                true
            }
            Self::Entity => pattern.contains("identity/entity"),
            Self::Group => pattern.contains("identity/group"),
        }
    }
}

/// An ACL policy, auth method role, identity entity or identity group.
#[derive(Clone, Serialize, Deserialize)]
pub struct ConfigItem {
    pub kind: ConfigItemKind,
    /// Path of the mount that stores the item, including the namespace.
    pub mount: String,
    /// Type of that mount, such as `approle`.
    pub engine: String,
    pub namespace: String,
    /// ID of an entity or group. Vault assigns a new one to a recreated item.
    pub id: String,
    pub fields: ConfigFields,
    /// Names of the internal groups that have this entity or group as a direct member.
    pub member_of: BTreeSet<String>,
    /// In a snapshot whose references are all readable, the entities and groups of its namespace.
    #[serde(skip)]
    pub graph: Option<Arc<IdentityGraph>>,
    /// In a safety file, this entity or group. Older safety files have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<VaultIdentity>,
    /// The policies, login MFA enforcements and OIDC assignments that contain its ID.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub referrers: BTreeSet<String>,
    /// The reason that the item cannot be restored individually.
    pub unsupported: Option<String>,
    /// Whether this is an immutable policy, which the server rewrites when it starts.
    #[serde(default)]
    pub is_built_in: bool,
    /// Whether this policy denies specific values, and its server compared them with each element of
    /// a list. Never set in a safety file, which returns to the server that it came from.
    #[serde(skip)]
    pub denies_list_elements: bool,
}

impl ConfigItem {
    pub(super) fn new(kind: ConfigItemKind, mount: &VaultMount, fields: ConfigFields) -> Self {
        Self {
            kind,
            mount: mount.path.clone(),
            engine: mount.engine.trim_start_matches("ns_").to_owned(),
            namespace: mount.namespace.clone(),
            id: String::new(),
            fields,
            member_of: BTreeSet::new(),
            graph: None,
            identity: None,
            referrers: BTreeSet::new(),
            unsupported: None,
            is_built_in: false,
            denies_list_elements: false,
        }
    }

    /// Returns a placeholder for a storage entry that cannot be decoded. Diffs still show changes
    /// to it.
    pub(super) fn unreadable(kind: ConfigItemKind, mount: &VaultMount, plain: &[u8]) -> Self {
        let checksum = ("checksum".to_owned(), hex::encode(fingerprint_parts(&[plain])).into());
        let unsupported = Some("its storage format is not supported".to_owned());
        Self { unsupported, ..Self::new(kind, mount, [checksum].into()) }
    }

    /// Describes the kind, as in `ACL policy` or `approle role`.
    pub fn description(&self) -> String {
        match self.kind {
            ConfigItemKind::Policy => "ACL policy".to_owned(),
            ConfigItemKind::Role => format!("{} role", self.engine),
            kind => format!("identity {}", kind.as_str()),
        }
    }

    /// Returns the Unix time at which OpenBao deletes a policy.
    pub fn expires(&self) -> Option<u64> {
        let time = self.fields.get("expiration").filter(|_| self.kind == ConfigItemKind::Policy);
        tokens::expiry(time?.as_str()?)
    }

    /// Returns a fingerprint of the ID and the fields that are set.
    pub fn mark(&self) -> ContentFingerprint {
        let set: Vec<_> = self.fields.iter().filter(|(_, value)| !is_unset(value)).collect();
        fingerprint_parts(&[self.id.as_bytes(), &serde_json::to_vec(&set).unwrap_or_default()])
    }
}

/// Returns whether a value is null, false, zero or empty. Vault uses these interchangeably.
pub fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(all) => all.is_empty(),
        Value::Object(all) => all.is_empty(),
    }
}

/// Returns the value that is equivalent to omitting a field. Only OpenBao has `callback_mode`.
pub fn omitted_value(name: &str) -> Value {
    if name == "callback_mode" { "client".into() } else { Value::Null }
}

/// Describes the differences as lines that start with `-` (old), `+` (new), `~` (hidden) or `@`
/// (location). An AppRole's role ID is a credential and is never shown.
pub fn config_changes(old: &ConfigFields, new: &ConfigFields) -> Vec<String> {
    let mut lines = Vec::new();
    for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
        let is_set = |value: &&Value| !is_unset(value) && **value != omitted_value(name);
        let values = [old, new].map(|fields| fields.get(name).filter(is_set));
        match name.as_str() {
            _ if values[0] == values[1] => {}
            "role_id" => lines.push("~ role_id: differs (hidden)".to_owned()),
            "policy" => lines.extend(policy_changes(
                values.map(|value| value.and_then(Value::as_str).unwrap_or_default()),
            )),
            _ => lines.extend(
                ['-', '+']
                    .into_iter()
                    .zip(values)
                    .filter_map(|(sign, value)| Some(format!("{sign} {name}: {}", value?))),
            ),
        }
    }
    lines
}

/// Returns the lines from the first to the last difference, after the rule in which they start.
fn policy_changes(texts: [&str; 2]) -> Vec<String> {
    let [old, new] = texts.map(|text| text.lines().collect::<Vec<_>>());
    let start = old.iter().zip(&new).take_while(|(a, b)| a == b).count();
    let tails = old[start..].iter().rev().zip(new[start..].iter().rev());
    let end = tails.take_while(|(a, b)| a == b).count();
    let rule = old[..start].iter().rev().find(|line| line.contains("path") || line.contains('}'));
    let rule = rule.filter(|line| !line.contains('}')).map(|line| format!("@ {line}"));
    let changed = [('-', &old), ('+', &new)].into_iter().flat_map(|(sign, all)| {
        all[start..all.len() - end].iter().map(move |line| format!("{sign} {line}"))
    });
    match old == new {
        true => vec!["~ policy: line endings differ".to_owned()],
        false => rule.into_iter().chain(changed).collect(),
    }
}

/// Collects the configuration items from the entries of a snapshot.
#[derive(Default)]
pub(super) struct ConfigItemReader {
    items: BTreeMap<String, ConfigItem>,
    /// Identity stores by mount path.
    identities: BTreeMap<String, IdentityStore>,
    /// The entries that contain each ID.
    referrers: BTreeMap<String, BTreeSet<String>>,
}

impl ConfigItemReader {
    /// Reads the entry `name` of a mount. An unknown format never fails the snapshot.
    pub(super) fn add(&mut self, mount: &VaultMount, name: &str, plain: &[u8]) {
        let (path, kind, item) = match mount.engine.trim_start_matches("ns_") {
            "system" => {
                let path = format!("{}policies/acl/{name}", mount.path);
                (path, ConfigItemKind::Policy, policy::decode(mount, name, plain))
            }
            "identity" => {
                let store = self.identities.entry(mount.path.clone()).or_default();
                if store.add(name, plain).is_some() {
                    return;
                }
                (format!("{}entity/{name}", mount.path), ConfigItemKind::Entity, None)
            }
            _ if roles::is_role(mount, name) => {
                (format!("{}{name}", mount.path), ConfigItemKind::Role, roles::decode(mount, plain))
            }
            _ => return,
        };
        let item = item.unwrap_or_else(|| ConfigItem::unreadable(kind, mount, plain));
        self.items.insert(path, item);
    }

    /// Notes the entities and groups that the storage entry at `key` refers to.
    pub(super) fn add_referrer(&mut self, key: &str, plain: &[u8]) {
        let Some(referrer) = identity::referrer(key) else { return };
        for id in identity::ids_in(plain) {
            self.referrers.entry(id).or_default().insert(referrer.clone());
        }
    }

    pub(super) fn finish(
        mut self,
        mounts: &[VaultMount],
        damaged: &[DamagedEntry],
    ) -> BTreeMap<String, ConfigItem> {
        let may_refer = |key: &str| key.contains("/packer/") || identity::referrer(key).is_some();
        // The only entities so far are the placeholders of unreadable buckets.
        let is_complete = self.items.values().all(|item| item.kind != ConfigItemKind::Entity)
            && !damaged.iter().any(|entry| may_refer(&entry.key));
        let referrers = is_complete.then_some(&self.referrers);
        for mount in mounts {
            if let Some(store) = self.identities.remove(&mount.path) {
                store.add_items((mount, mounts), referrers, &mut self.items);
            }
        }
        self.items
    }
}
