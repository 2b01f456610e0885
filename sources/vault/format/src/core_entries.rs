//! Collects Vault's `core/` storage entries while a snapshot is validated.

use std::collections::BTreeMap;

use crate::{ContentFingerprint, fingerprint_parts};

pub(crate) const SEAL_CONFIG: &str = "core/seal-config";
pub(crate) const KEYRING: &str = "core/keyring";
pub(crate) const ROOT_KEY: &str = "core/hsm/barrier-unseal-keys";
pub(crate) const CLUSTER: &str = "core/cluster/local/info";
pub(crate) const CLUSTER_NAME: &str = "core/cluster/local/name";
pub(crate) const NAMESPACES: &str = "core/namespaces";
pub(crate) const TABLES: [&str; 4] =
    ["core/mounts", "core/local-mounts", "core/auth", "core/local-auth"];

/// The `core/` entries that are needed to interpret all other entries. Their keys are prefixed in
/// Consul storage and in OpenBao namespaces.
#[derive(Clone, Default)]
pub(crate) struct VaultCoreEntries {
    pub(crate) entries: BTreeMap<String, Vec<u8>>,
    pub(crate) versioned: ContentFingerprint,
    data: ContentFingerprint,
}

impl crate::Snapshot {
    /// Returns a fingerprint of the ciphertext of a Vault's engines, auth methods and policies.
    /// It does not cover tokens and leases, which change constantly.
    pub const fn data_fingerprint(&self) -> ContentFingerprint {
        self.core.data
    }
}

impl VaultCoreEntries {
    pub(crate) fn add(&mut self, key: &str, value: &[u8]) {
        let name = key.rfind("core/").map_or("", |at| &key[at..]);
        let is_table = || TABLES.iter().chain([&NAMESPACES]).any(|table| name.starts_with(table));
        if [SEAL_CONFIG, KEYRING, ROOT_KEY, CLUSTER, CLUSTER_NAME].contains(&name) || is_table() {
            self.entries.insert(key.to_owned(), value.to_vec());
        }
        // The value ends with its GCM tag, which covers the whole value.
        let tag = &value[value.len().saturating_sub(16)..];
        let is_data = |folder: &&str| key.starts_with(*folder);
        if ["logical/", "auth/", "sys/policy/", "namespaces/"].iter().any(is_data) {
            self.data = fingerprint_parts(&[&self.data, key.as_bytes(), tag]);
        }
        let mut parts = key.split('/');
        if parts.next() == Some("logical") && matches!(parts.nth(2), Some("metadata" | "versions"))
        {
            self.versioned = fingerprint_parts(&[&self.versioned, key.as_bytes(), tag]);
        }
    }
}
