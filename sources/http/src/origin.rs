//! Records in a backup which Vault or Consul server a snapshot came from. A restore without an
//! explicit address targets that server.

use backup::items::records::attribute;
use bundle::{Item, ItemKind};
use serde::{Deserialize, Serialize};

use super::ServerEndpoint;
use super::snapshot_source::ORIGIN;

/// The origin of a snapshot, stored in the source's root item.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct SnapshotOrigin {
    /// Vault endpoints, if the source is a Vault.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub vault: Vec<ServerEndpoint>,
    /// Consul endpoints, if the snapshot is from Consul.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub consul: Vec<ServerEndpoint>,
    /// The AppBinding, as `NAMESPACE/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app_binding: Option<String>,
    /// The Consul KV prefix that holds Vault's storage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<String>,
    /// Generation of the Vault's unseal keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<String>,
    /// The Vault's `cluster_id` from `sys/seal-status`. Older backups do not have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// When the ACL system of a secondary Consul datacenter was created, in Unix nanoseconds. Other
    /// snapshots contain this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acl_created: Option<i64>,
    /// Whether the agent could not list the secrets of an OpenBao namespace.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_sealed_namespaces: bool,
    /// The namespaces whose records come from an earlier backup, and may not match the snapshot.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub carried_over: Vec<String>,
}

impl SnapshotOrigin {
    /// Reads the origin from a source's root item. Returns `None` for all other items.
    pub fn of(item: &Item) -> Option<Self> {
        let is_root = item.kind == ItemKind::Record && item.key.path.is_empty();
        serde_json::from_slice(attribute(item, ORIGIN).filter(|_| is_root)?).ok()
    }
}
