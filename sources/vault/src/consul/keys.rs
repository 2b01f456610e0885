//! Backup records for Consul KV entries, and the `keys.json` file with the secrets that Consul
//! servers need in addition to a snapshot.

use backup::items::records::needs_full_restore;
use backup::source::loss::{Comparison, FILE_RULES, GroupScope, LossRules, top_folder};
use backup::source::loss_scope::ItemPlace;
use bundle::Item;
use proto_types::count;
use serde::{Deserialize, Serialize};
use source_http::{SnapshotEntryRecord, is_record_of};
use vault_format::Product;
use vault_format::consul::ConsulSnapshotKvEntry;
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

/// Path prefix of KV entries in a backup, as in Consul's API. It avoids collisions with other
/// items, because a key can have any name.
pub(super) const FOLDER: &str = "kv/";

/// Keys count toward a mass loss, grouped by their top-level folder.
pub(super) const LOSS_RULES: LossRules = LossRules {
    comparison: |item| is_kv_entry(item).then_some(Comparison::Value),
    groups: |path| top_folder(path, FOLDER, GroupScope::Folder),
    place: |path| ItemPlace::in_top_folder(path, FOLDER),
    target_flag: Some("--to-consul"),
    ..FILE_RULES
};

/// Path prefixes of the objects that people configure, with their descriptions. Every Consul has
/// Autopilot settings, which distinguishes an empty list from a missing one.
const CONFIGURED: [(&str, &str); 8] = [
    ("acl/auth-method/", "ACL auth method"),
    ("acl/binding-rule/", "ACL binding rule"),
    ("acl/policy/", "ACL policy"),
    ("acl/role/", "ACL role"),
    ("autopilot", "Autopilot settings"),
    ("config/", "config entry"),
    ("intention/", "intention"),
    ("prepared-query/", "prepared query"),
];

/// Describes an object other than a KV entry, if it is configuration.
pub(super) fn describe_object(path: &str) -> Option<&'static str> {
    CONFIGURED.iter().find(|(prefix, _)| path.starts_with(prefix)).map(|it| it.1)
}

pub(super) fn is_kv_entry(item: &Item) -> bool {
    is_record_of(item, Product::Consul) && !needs_full_restore(item)
}

pub(super) fn path_of(key: &ConsulSnapshotKvEntry) -> Vec<u8> {
    [FOLDER.as_bytes(), &key.name].concat()
}

pub(super) fn record_of(key: &ConsulSnapshotKvEntry) -> SnapshotEntryRecord {
    let flags = if key.flags == 0 { String::new() } else { format!(", flags {}", key.flags) };
    let about = format!("key of {}{flags}", count(key.value.len() as u64, "byte"));
    SnapshotEntryRecord {
        of: Some(Product::Consul),
        about,
        mark: key.fingerprint(),
        value_mark: None,
        modified_ms: None,
    }
}

/// The contents of `keys.json` for a Consul source.
#[derive(Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub(super) struct ConsulKeyFile {
    /// `None` if ACLs are not in use.
    pub(super) acl_bootstrap_token: Option<String>,
    /// Base64-encoded, as Consul's `encrypt` option expects. The primary key is first if Consul
    /// reports it.
    pub(super) gossip_keys: Vec<String>,
}

impl ConsulKeyFile {
    pub(super) fn bytes(&self) -> Zeroizing<Vec<u8>> {
        let mut bytes = Zeroizing::new(serde_json::to_vec_pretty(self).unwrap_or_default());
        bytes.push(b'\n');
        bytes
    }
}
