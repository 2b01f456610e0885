//! Names the storage entries that fail authentication, so that the rest of a snapshot stays usable.

use super::inventory::api_name;
use super::mounts::{VaultMount, split_namespace};

/// The copy of the combined unseal key, which a server with Shamir keys reads when it becomes active.
pub(super) const UNSEAL_KEY_COPY: &str = "core/shamir-kek";

/// Prefixes of the entries without which Vault does not unseal, or accepts no token.
const NEEDED_AT_STARTUP: [&str; 15] = [
    UNSEAL_KEY_COPY,
    "core/audit",
    "core/auth",
    "core/index-header-hmac-key",
    "core/local-",
    "core/master",
    "core/mounts",
    "core/namespaces",
    "core/root-key",
    "core/versions/",
    "core/wrapping/",
    "sys/config/cors",
    "sys/policy/control-group",
    "sys/policy/response-wrapping",
    "sys/token/salt",
];
/// Maximum number of entries that a message names.
const NAMED_MAX: usize = 10;

/// A storage entry that the snapshot's keyring does not decrypt.
#[derive(Debug, Clone)]
pub struct DamagedEntry {
    /// The storage key.
    pub key: String,
    /// Path of the entry's mount, if it has one.
    pub mount: Option<String>,
    /// API path of the item, if it is known. KV version 2 encrypts the paths of its secrets.
    pub path: Option<String>,
    /// The version, if the entry holds one version of a secret.
    pub version: Option<u64>,
    /// Whether a Vault with this entry cannot start.
    pub prevents_startup: bool,
}

impl DamagedEntry {
    /// Describes the entry at `key`. `place` is its mount and its name within that mount.
    pub(super) fn new(key: &str, place: Option<(&VaultMount, &str)>) -> Self {
        let stored = split_namespace(key).1;
        let mut prevents_startup = NEEDED_AT_STARTUP.iter().any(|it| stored.starts_with(it))
            || ["sys/policy/default", "sys/policy/default-ceiling"].contains(&stored);
        let path = place.and_then(|(mount, name)| {
            let name = match mount.engine.trim_start_matches("ns_") {
                "system" => format!("policies/acl/{name}"),
                "token" => return None,
                "identity" if name.starts_with("packer/") => {
                    prevents_startup = true;
                    return None;
                }
                _ if mount.kv_version == Some(2) => {
                    prevents_startup = name.strip_prefix(&mount.inner) == Some("upgrading");
                    return None;
                }
                engine => api_name(engine, name),
            };
            Some(format!("{}{name}", mount.path))
        });
        let mount = place.map(|(mount, _)| mount.path.clone());
        Self { key: key.to_owned(), mount, path, version: None, prevents_startup }
    }

    /// Returns whether this is the entry that OpenBao damages when the unseal keys of a namespace
    /// are rotated. It holds no user data, and rotating the root's unseal keys rewrites it.
    pub fn is_unseal_key_copy(&self) -> bool {
        self.key == UNSEAL_KEY_COPY
    }

    /// Returns the advice for a snapshot with which a server cannot start, or `None` if it can.
    pub fn startup_advice(entries: &[Self]) -> Option<&'static str> {
        let mut fatal = entries.iter().filter(|entry| entry.prevents_startup).peekable();
        fatal.peek()?;
        Some(match fatal.all(Self::is_unseal_key_copy) {
            true => {
                "the server that wrote this snapshot has the same damage, and stays sealed after its \
                 next restart or leader change. If it still runs, repair it now by rotating the \
                 root's unseal keys: run `bao operator rotate-keys -init -key-shares=N -key-threshold=T` \
                 with the numbers in `bao status`, and then `bao operator rotate-keys` once per key. \
                 Save the new keys, and take a new backup. Otherwise, \
                 restore the full state from an earlier backup, and then this backup's secrets with \
                 --include '**' --on-conflict overwrite"
            }
            false => {
                "the server that wrote this snapshot has the same damage, so do not restart it. \
                 Restore the full state from an earlier backup, and then this backup's secrets with \
                 --include '**' --on-conflict overwrite"
            }
        })
    }

    /// Lists the first entries, and counts the others.
    pub fn list<'e>(entries: impl IntoIterator<Item = &'e Self>) -> String {
        let mut entries = entries.into_iter();
        let names: Vec<String> = entries.by_ref().take(NAMED_MAX).map(Self::to_string).collect();
        match entries.count() {
            0 => names.join(", "),
            more => format!("{} and {more} more", names.join(", ")),
        }
    }
}

impl std::fmt::Display for DamagedEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (&self.path, self.version, &self.mount) {
            (Some(path), Some(version), _) => write!(f, "{path} (version {version})"),
            (Some(path), None, _) => f.write_str(path),
            (None, _, Some(mount)) => write!(f, "{} (in the mount {mount})", self.key),
            (None, _, None) => f.write_str(&self.key),
        }
    }
}
