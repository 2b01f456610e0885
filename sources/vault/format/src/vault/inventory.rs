//! Lists everything that a full restore replaces, by API path and without values, and compares two
//! such lists. Tokens, leases and the data that Vault derives from other entries are left out.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};

use super::barrier::VaultPlaintext;
use super::catalog::{DecryptedVault, VaultCatalog};
use super::config_item::{ConfigItemKind, is_unset};
use super::mounts::{self, VaultMount, split_namespace};
use super::namespaces::Namespace;
use super::{roles, tokens};
use crate::core_entries::{AUDIT_TABLES, is_canary, is_setting};
use crate::{ContentFingerprint, fingerprint_parts};

/// Storage folders whose API path differs: engine, storage folder, API folder.
const API_FOLDERS: [(&str, &str, &str); 18] = [
    ("transit", "policy/", "keys/"),
    ("transit", "archive/", "keys/"),
    ("pki", "role/", "roles/"),
    ("pki", "config/issuer/", "issuer/"),
    ("pki", "config/key/", "key/"),
    ("pki", "certs/", "cert/"),
    ("database", "role/", "roles/"),
    ("database", "static-role/", "static-roles/"),
    ("totp", "key/", "keys/"),
    ("userpass", "user/", "users/"),
    ("ldap", "user/", "users/"),
    ("ldap", "group/", "groups/"),
    ("cert", "cert/", "certs/"),
    ("identity", "oidc_tokens/named_keys/", "oidc/key/"),
    ("identity", "oidc_tokens/roles/", "oidc/role/"),
    ("identity", "oidc_provider/", "oidc/"),
    ("system", "sys/password_policy/", "sys/policies/password/"),
    ("system", "core/plugin-catalog/", "sys/plugins/catalog/"),
];

/// Prefixes of the indexes, caches and timestamps that an engine maintains.
const DERIVED: [(&str, &str); 11] = [
    ("approle", "role_id/"),
    ("approle", "accessor"),
    ("identity", "packer/"),
    ("identity", "casesensitivity"),
    ("identity", "oidc_tokens/public_keys/"),
    ("pki", "crl"),
    ("pki", "unified-crls/"),
    ("pki", "delta-wal/"),
    ("pki", "unified-delta-wal/"),
    ("pki", "config/auto-tidy-last-run"),
    ("pki", "config/legacyMigrationBundleLog"),
];

/// Prefixes of the entries that clients add in normal operation.
const ROUTINE: [(&str, &str); 6] = [
    ("approle", "secret_id"),
    ("cubbyhole", ""),
    ("pki", "certs/"),
    ("pki", "revoked/"),
    ("pki", "acme/"),
    ("ssh", "otp/"),
];

/// The storage folders in which engines conventionally keep the items that people name.
const CONFIG_FOLDERS: [&str; 7] =
    ["config", "group", "role", "roles", "roleset", "static-role", "user"];

/// Paths that Vault creates at startup if they are missing, as in a snapshot from an older version.
const BUILT_IN: [&str; 5] = [
    "agent-registry/",
    "identity/oidc/assignment/allow_all",
    "identity/oidc/key/default",
    "identity/oidc/provider/default",
    "sys/policies/acl/default-ceiling",
];

/// The stored settings that Vault 2.0 has in its API and OpenBao 2.7 lacks, and that are unset by default.
const VAULT_ONLY: [&str; 9] = [
    "/AllowedOrganizations",
    "/OcspThisUpdateMaxAge",
    "/alias_metadata",
    "/challenge_excluded_ip_ranges",
    "/challenge_permitted_ip_ranges",
    "/jwks_pairs",
    "/static_account/rotation_schedule",
    "/unsupported_critical_cert_extensions",
    "/use_annotations_as_alias_metadata",
];

/// A mount, secret, policy or other entry of a Vault.
#[derive(Debug, Clone, Default)]
pub struct InventoryItem {
    /// The kind of the item, such as `pki mount` or `ACL policy`.
    pub description: String,
    pub mark: ContentFingerprint,
    /// Whether clients add such items in normal operation, as with issued certificates.
    pub is_routine: bool,
    /// Identifies a transit key or a CA. It survives a rotation, and a move of the mount.
    pub key_id: Option<ContentFingerprint>,
    /// Unix time at which the oldest version of a transit key was created.
    pub created: Option<u64>,
    /// Unix time from which Vault may remove the item.
    expires: Option<u64>,
    /// The credential that becomes valid again if a restore has this effect on the item.
    revives: Option<(RestoreEffect, RevivedCredential)>,
}

/// A credential that was revoked or used up after a snapshot, and that restoring it makes valid again.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub struct RevivedCredential {
    /// `certificate`, `secret ID` or `token`.
    pub kind: &'static str,
    /// The serial number or accessor with which it can be revoked again.
    pub name: String,
    /// Path of the mount that issued it.
    pub mount: String,
}

/// The effect of a full restore on one item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreEffect {
    Delete,
    Overwrite,
    Create,
}

/// An item that differs between a backup and the live Vault.
pub struct InventoryChange<'i> {
    pub path: &'i str,
    pub effect: RestoreEffect,
    /// The live item, or the backed-up one if the restore creates it.
    pub item: &'i InventoryItem,
}

/// The items of a Vault by path.
#[derive(Default)]
pub struct VaultInventory {
    items: BTreeMap<String, InventoryItem>,
    /// Paths of the namespaces, by storage prefix.
    namespaces: BTreeMap<String, String>,
    /// The settings that OpenBao ignores, by the path of their item.
    pub vault_only: BTreeMap<String, Vec<&'static str>>,
    /// Unix time of the snapshot.
    taken: u64,
}

pub(super) fn api_name(engine: &str, name: &str) -> String {
    let mut folders = API_FOLDERS.iter().filter(|(of, ..)| *of == engine);
    let renamed =
        folders.find_map(|(_, from, to)| Some(format!("{to}{}", name.strip_prefix(from)?)));
    renamed.unwrap_or_else(|| name.to_owned())
}

/// The versions of a transit key, without their key material.
#[derive(Deserialize)]
struct TransitArchive {
    keys: Vec<TransitVersion>,
}

#[derive(Deserialize)]
struct TransitVersion {
    /// 0 in the placeholder before the first version.
    creation_time: u64,
}

/// Returns whether part of a storage path looks like a hash, a token, an ID or a counter.
fn is_generated(part: &str) -> bool {
    let digits = part.bytes().filter(u8::is_ascii_digit).count();
    let has_both_cases = part.contains(char::is_uppercase) && part.contains(char::is_lowercase);
    digits == part.len() || part.len() >= 16 && (digits > 0 || has_both_cases)
}

/// Parses a JSON object, and returns it without the given fields.
fn json_without(plain: &[u8], fields: &[&str]) -> Option<Vec<u8>> {
    let mut object: BTreeMap<String, Value> = serde_json::from_slice(plain).ok()?;
    object.retain(|name, _| !fields.contains(&name.as_str()));
    serde_json::to_vec(&object).ok()
}

impl VaultInventory {
    pub(super) fn new(namespaces: &[Namespace], taken: u64) -> Self {
        let mut inventory = Self { taken, ..Self::default() };
        for Namespace { uuid, path, .. } in namespaces {
            inventory.namespaces.insert(format!("namespaces/{uuid}/"), path.clone());
            inventory.add(path.clone(), "namespace", &[]);
        }
        inventory
    }

    /// Adds content to the item at `path`, which may consist of several storage entries.
    pub(super) fn add(
        &mut self,
        path: String,
        description: &str,
        content: &[u8],
    ) -> &mut InventoryItem {
        let item = self.items.entry(path).or_default();
        description.clone_into(&mut item.description);
        item.mark = fingerprint_parts(&[&item.mark, content]);
        item
    }

    /// Adds the audit devices or the server-wide setting in a storage entry, if it has any.
    pub(super) fn add_setting(&mut self, key: &str, plain: &VaultPlaintext) {
        let (prefix, name) = split_namespace(key);
        let namespace = self.namespaces.get(prefix).map_or(prefix, String::as_str).to_owned();
        if AUDIT_TABLES.contains(&name) {
            let table: Value = mounts::json(plain).unwrap_or_default();
            for entry in table["entries"].as_array().into_iter().flatten() {
                let path = entry["path"].as_str().unwrap_or_default();
                let settings = ["type", "description", "options", "local"].map(|of| &entry[of]);
                let settings = json!(settings).to_string();
                let path = format!("{namespace}sys/audit/{path}");
                self.add(path, "audit device", settings.as_bytes());
            }
        } else if is_setting(name) {
            self.add(format!("{namespace}{}", api_name("system", name)), "setting", plain);
        }
    }

    /// Adds a storage entry of a mount that is not a KV engine.
    pub(super) fn add_entry(&mut self, mount: &VaultMount, name: &str, plain: &[u8]) {
        let engine = mount.engine.trim_start_matches("ns_");
        let is_in = |list: &[(&str, &str)]| {
            list.iter().any(|(of, prefix)| *of == engine && name.starts_with(prefix))
        };
        let path = format!("{}{}", mount.path, api_name(engine, name));
        if mount.is_auth_method() || engine == "database" || name == "config/acme" {
            let entry: Value = serde_json::from_slice(plain).unwrap_or_default();
            let is_set = |field: &&str| entry.pointer(field).is_some_and(|it| !is_unset(it));
            for field in VAULT_ONLY.into_iter().filter(is_set) {
                self.vault_only.entry(path.clone()).or_default().extend(field.rsplit('/').next());
            }
        }
        // Policies and roles are added from the catalog.
        let is_skipped = ["system", "token"].contains(&engine)
            || roles::is_role(mount, name)
            || is_in(&DERIVED)
            || name == "salt"
            || name.starts_with("wal/")
            || is_canary(name);
        if is_skipped {
            return;
        }
        let mut revives = None;
        let credential = |kind, name| RevivedCredential { kind, name, mount: mount.path.clone() };
        let (stable, expires) = match engine {
            "approle" if name.starts_with("secret_id") => {
                let entry: Value = serde_json::from_slice(plain).unwrap_or_default();
                let accessor = entry["secret_id_accessor"].as_str().unwrap_or_default();
                let credential = credential("secret ID", format!("accessor {accessor}"));
                revives = Some((RestoreEffect::Create, credential));
                (
                    // A login counts down the remaining uses.
                    json_without(plain, &["secret_id_num_uses", "last_updated_time"]),
                    entry["expiration_time"].as_str().and_then(tokens::expiry),
                )
            }
            "pki" if let Some(serial) = name.strip_prefix("revoked/") => {
                let name = format!("serial {}", serial.replace('-', ":"));
                revives = Some((RestoreEffect::Delete, credential("certificate", name)));
                (None, None)
            }
            "identity" if name.starts_with("oidc_tokens/named_keys/") => {
                let rotated = ["key_ring", "signing_key", "next_signing_key", "next_rotation"];
                (json_without(plain, &rotated), None)
            }
            // A cubbyhole is removed with its token.
            "cubbyhole" => (None, Some(0)),
            _ => (None, None),
        };
        let item = self.add(path, &format!("{engine} entry"), stable.as_deref().unwrap_or(plain));
        (item.is_routine, item.expires, item.revives) = (is_in(&ROUTINE), expires, revives);
    }

    /// Adds a storage entry unless clients or the engine create it in normal operation. An engine names
    /// the credentials that it issues itself, so a generated name counts only in a folder of configuration.
    pub(super) fn add_configured(&mut self, mount: &VaultMount, name: &str, plain: &[u8]) {
        let engine = mount.engine.trim_start_matches("ns_");
        let path = api_name(engine, name);
        let is_configuration =
            path != name || name.rsplit_once('/').is_some_and(|it| CONFIG_FOLDERS.contains(&it.0));
        if ROUTINE.iter().any(|(of, prefix)| *of == engine && name.starts_with(prefix))
            || !is_configuration && name.split('/').any(is_generated)
        {
            return;
        }
        self.add_entry(mount, name, plain);
        let Some(item) = self.items.get_mut(&format!("{}{path}", mount.path)) else { return };
        // PKI's tidy operation renames the CA of Vault 1.10 and earlier.
        let name = if engine == "pki" { name.trim_end_matches(".bak") } else { name };
        let own = match (engine, name.rsplit_once('/').map_or("", |it| it.0), name) {
            ("transit", ..) if name.starts_with("archive/") => {
                let versions = serde_json::from_slice::<TransitArchive>(plain).into_iter();
                let mut times = versions.flat_map(|it| it.keys).map(|it| it.creation_time);
                item.created = times.find(|time| *time > 0);
                fingerprint_parts(&[&item.created.unwrap_or(0).to_be_bytes()])
            }
            ("pki", "config/issuer" | "config/key", _) | ("pki", _, "config/ca_bundle") => {
                ContentFingerprint::default()
            }
            ("ssh", _, "config/ca_private_key") => item.mark,
            _ => return,
        };
        item.key_id = Some(fingerprint_parts(&[&mount.identity(), name.as_bytes(), &own]));
    }

    /// Returns the items other than namespaces. No path ends with a `/`.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &InventoryItem)> {
        let entries = self.items.iter().filter(|(_, item)| item.description != "namespace");
        entries.map(|(path, item)| (path.trim_end_matches('/'), item))
    }

    /// Adds the mounts and the configuration items.
    pub(super) fn add_catalog(&mut self, catalog: &VaultCatalog) {
        for mount in &catalog.mounts {
            let kind = if mount.is_auth_method() { "auth method" } else { "mount" };
            let mut settings = VaultMount { entries: 0, ..mount.clone() };
            if mount.engine.trim_start_matches("ns_") == "identity" {
                // Vault sets these at startup, depending on its version.
                settings.tuning.retain(|name, _| !name.ends_with("_headers"));
            }
            let settings = serde_json::to_vec(&settings).unwrap_or_default();
            self.add(mount.path.clone(), &format!("{} {kind}", mount.engine), &settings);
        }
        for (path, item) in catalog.config_items.iter().filter(|(_, item)| !item.is_built_in) {
            let content = [&item.mark()[..], &[u8::from(item.unsupported.is_some())]].concat();
            let added = self.add(path.clone(), &item.description(), &content);
            added.expires = item.expires();
            // The first login of a client creates an entity with a generated name.
            added.is_routine =
                item.kind == ConfigItemKind::Entity && path.contains("/name/entity_");
        }
    }

    /// Returns the path of the namespace with this storage prefix.
    pub fn namespace_path(&self, prefix: &str) -> Option<&str> {
        self.namespaces.get(prefix).map(String::as_str)
    }

    /// Returns the fingerprint of the item at `path`.
    pub fn mark(&self, path: &str) -> Option<ContentFingerprint> {
        self.items.get(path).map(|item| item.mark)
    }

    /// Returns the changes that restoring this inventory makes to `live`, sorted by path.
    pub fn changes_to<'i>(&'i self, live: &'i Self) -> Vec<InventoryChange<'i>> {
        let is_built_in = |path: &str| {
            let namespaces = live.namespaces.values().map(String::as_str).chain([""]);
            namespaces.filter_map(|of| path.strip_prefix(of)).any(|path| BUILT_IN.contains(&path))
        };
        let paths: BTreeSet<&String> = self.items.keys().chain(live.items.keys()).collect();
        let mut changes = Vec::new();
        for path in paths {
            let (effect, item) = match (self.items.get(path), live.items.get(path)) {
                (Some(backup), Some(now)) if backup.mark != now.mark => {
                    (RestoreEffect::Overwrite, now)
                }
                (None, Some(now)) if !is_built_in(path) => (RestoreEffect::Delete, now),
                (Some(backup), None) if backup.expires.is_none_or(|time| time > live.taken) => {
                    (RestoreEffect::Create, backup)
                }
                _ => continue,
            };
            changes.push(InventoryChange { path, effect, item });
        }
        changes
    }
}

impl DecryptedVault {
    /// Returns the credentials that restoring this snapshot makes valid again in `live`, a later state
    /// of the same Vault. Both must have their inventory.
    pub fn revived_credentials(&self, live: &Self) -> Vec<RevivedCredential> {
        let changes = self.inventory.changes_to(&live.inventory).into_iter();
        let of_engines = changes.filter_map(|change| {
            let (effect, credential) = change.item.revives.as_ref()?;
            // A CA that was created after the snapshot disappears with its revocations.
            let is_restored = self.inventory.items.contains_key(&credential.mount);
            (*effect == change.effect && is_restored).then(|| credential.clone())
        });
        let tokens = self.catalog.tokens.revoked_in(&live.catalog.tokens, live.inventory.taken);
        let tokens = tokens.into_iter().map(|name| RevivedCredential {
            kind: "token",
            name: name.to_owned(),
            mount: "auth/token/".to_owned(),
        });
        let mut all: Vec<RevivedCredential> = of_engines.chain(tokens).collect();
        all.sort();
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds an inventory from engine types, entry names and values.
    fn inventory(entries: &[(&str, &str, &str)]) -> VaultInventory {
        build(entries, VaultInventory::add_entry)
    }

    fn build(
        entries: &[(&str, &str, &str)],
        add: fn(&mut VaultInventory, &VaultMount, &str, &[u8]),
    ) -> VaultInventory {
        let mut inventory = VaultInventory::new(&[], 1_800_000_000);
        for (engine, name, value) in entries {
            let mount = json!({
                "path": format!("{engine}/"), "type": engine, "description": "", "namespace": "",
                "local": false, "keeping": crate::vault::KvSettings::default(), "entries": 0,
            });
            add(&mut inventory, &serde_json::from_value(mount).unwrap(), name, value.as_bytes());
        }
        inventory
    }

    #[test]
    fn vault_configuration_is_listed_without_issued_credentials() {
        let entries = [
            ("approle", "secret_id/a/b"),
            ("pki", "certs/01"),
            ("pki", "config/issuer/1e6e18b8-9c1b-758c-4a58-8b6a36264159"),
            ("pki", "crls/config"),
            ("plugin", "accounts/billing-production"),
            ("plugin", "events/17"),
            ("plugin", "role/tenant-758c4a588b6a3626"),
            ("plugin", "role/web/sessions/758c4a588b6a3626"),
            ("plugin", "tokens/QwErTyUiOpAsDfGhJk"),
            ("userpass", "user/mara"),
        ];
        let entries = entries.map(|(engine, name)| (engine, name, "{}"));
        let listed = build(&entries, VaultInventory::add_configured);
        assert_eq!(
            Vec::from_iter(listed.entries().map(|(path, item)| (path, item.key_id.is_some()))),
            [
                ("pki/issuer/1e6e18b8-9c1b-758c-4a58-8b6a36264159", true),
                ("plugin/accounts/billing-production", false),
                ("plugin/role/tenant-758c4a588b6a3626", false),
                ("userpass/users/mara", false),
            ]
        );
    }

    #[test]
    fn vault_transit_key_keeps_its_id_until_recreated() {
        let key = |times: &[u64]| {
            let keys = Vec::from_iter(times.iter().map(|time| json!({"creation_time": time})));
            let archive = json!({"keys": keys}).to_string();
            let entries = [("transit", "archive/pay", &*archive), ("transit", "policy/pay", "{}")];
            build(&entries, VaultInventory::add_configured).items["transit/keys/pay"].clone()
        };
        let (first, rotated, recreated) = (key(&[0, 5]), key(&[0, 5, 9]), key(&[0, 9]));
        assert_eq!((rotated.key_id, rotated.created), (first.key_id, Some(5)));
        assert!(rotated.mark != first.mark && recreated.key_id != first.key_id);
    }

    #[test]
    fn vault_only_settings_are_listed_only_if_set() {
        let all = inventory(&[
            ("database", "static-role/period", r#"{"static_account":{"rotation_schedule":""}}"#),
            ("database", "static-role/weekly", r#"{"static_account":{"rotation_schedule":"0"}}"#),
            ("pki", "certs/1", "not JSON"),
        ]);
        let expected = json!({"database/static-roles/weekly": ["rotation_schedule"]});
        assert_eq!(json!(all.vault_only), expected);
    }

    #[test]
    fn vault_inventory_ignores_only_automatic_changes() {
        let backup = inventory(&[
            (
                "approle",
                "secret_id/expired",
                r#"{"expiration_time":"2020-01-01T00:00:00.5+01:00"}"#,
            ),
            ("approle", "secret_id/revoked", r#"{"expiration_time":"0001-01-01T00:00:00Z"}"#),
            ("approle", "secret_id/used", r#"{"secret_id_num_uses":9}"#),
            ("cubbyhole", "expired/note", "1"),
            ("identity", "oidc_tokens/named_keys/app", r#"{"next_rotation":1}"#),
            ("pki", "crls/config", "1"),
            ("transit", "archive/pay", "1"),
            ("transit", "policy/pay", "1"),
        ]);
        let live = inventory(&[
            ("approle", "secret_id/used", r#"{"secret_id_num_uses":8}"#),
            ("cubbyhole", "agent/strongroom-0123456789abcdef0123456789abcdef", "1"),
            ("cubbyhole", "user/note", "1"),
            ("identity", "oidc_provider/provider/default", "1"),
            ("identity", "oidc_tokens/named_keys/app", r#"{"next_rotation":2}"#),
            ("pki", "crls/config", "2"),
            ("plugin", "crls/config", "1"),
            ("transit", "archive/pay", "2"),
            ("transit", "policy/pay", "1"),
        ]);
        let changes = backup.changes_to(&live);
        assert_eq!(
            changes.iter().map(|change| (change.path, change.effect)).collect::<Vec<_>>(),
            [
                ("approle/secret_id/revoked", RestoreEffect::Create),
                ("cubbyhole/user/note", RestoreEffect::Delete),
                ("plugin/crls/config", RestoreEffect::Delete),
                ("transit/keys/pay", RestoreEffect::Overwrite),
            ]
        );
    }
}
