//! Records that describe Vault mounts, secrets and configuration items in a backup. They hold
//! names, versions and timestamps, but never values. Performs no I/O.

pub(crate) mod diff;
pub(crate) mod document;

use backup::items::records::needs_full_restore;
use backup::source::loss::{
    Comparison, FILE_RULES, GroupScope, LossRules, ServerRules, top_folder,
};
use bundle::{Item, ItemKind};
use proto_types::count;
use source_http::{SnapshotEntryRecord, SnapshotOrigin};
use vault_format::Product;
use vault_format::vault::{
    ConfigItem, DamagedEntry, KvSecret, KvVersionState, VaultCatalog, VaultMount, VaultOutline,
};

/// Secrets count toward a mass loss, grouped by mount. A secret whose newest version is deleted counts as deleted.
/// For other engines and auth methods, only the loss of the entire mount, a transit key or a CA counts.
pub(super) const LOSS_RULES: LossRules = LossRules {
    comparison: |item| {
        let has_value = is_secret(item) && version_to_restore(item) == RestorableVersion::Whole;
        let mount = || mount_entries(item).map(|_| Comparison::Presence);
        has_value.then_some(Comparison::Value).or_else(mount)
    },
    is_irreplaceable: |item| {
        needs_full_restore(item) && item.record_value().is_some()
            || mount_entries(item).is_some_and(|entries| entries > 0)
    },
    server: Some(ServerRules {
        id: |root| SnapshotOrigin::of(root)?.cluster_id,
        remedy: "if Vault lost its data and was initialized again, follow docs/vault.md#restore-a-lost-vault \
                 to restore the full state from BACKUP_ID, but only once: the next backup of the restored Vault \
                 resolves this finding. If agent.toml names the wrong Vault, correct it. \
                 If you replaced Vault on purpose, run `strongroom finding clear`",
    }),
    hides_items: |root| {
        backup::items::records::record_summary(root).is_some_and(|it| it.ends_with(NOT_DECRYPTED))
    },
    groups: |path| top_folder(path, "", GroupScope::Broad),
    target_flag: Some("--to-vault"),
    ..FILE_RULES
};

/// Custom metadata key that marks a secret while its versions are replayed.
pub(crate) const REPLAY_MARKER: &str = "strongroom-restore-incomplete";

/// Prefixes of the record of a secret, and of a versioned secret.
const SECRET: &str = "secret";
const VERSIONS: &str = "secret, versions ";
/// Prefix of the record of a KV engine.
const KV_MOUNT: &str = "mount of kv version ";
/// Suffix of the root record of an auto-unsealed Vault whose seal the agent cannot use.
pub(super) const NOT_DECRYPTED: &str = "; decryption was not checked";

/// Prefix of the root record.
const ROOT: &str = "Vault, opened by ";

/// Returns the description of the whole Vault.
pub(super) fn about(outline: &VaultOutline) -> String {
    format!("{ROOT}{} of generation {}", outline.seal, outline.short_generation())
}

/// Returns whether the items of a source, in key order, are those of a Vault that the agent could not
/// decrypt. Such a backup has the snapshot, but lists nothing inside it.
pub fn is_undecrypted<'i>(mut items: impl Iterator<Item = &'i Item>) -> bool {
    let root = items.next().and_then(backup::items::records::record_summary);
    root.is_some_and(|about| about.starts_with(ROOT))
        && !items.any(|item| item.kind == ItemKind::Record)
}

pub(super) fn secret_record(secret: &KvSecret) -> SnapshotEntryRecord {
    let about = match secret.versions_text() {
        _ if secret.kv_version == 1 => SECRET.to_owned(),
        versions if versions.is_empty() => format!("{SECRET} without versions"),
        versions => format!("{VERSIONS}{versions}"),
    };
    SnapshotEntryRecord {
        of: Some(Product::Vault),
        about,
        mark: secret.mark,
        // A secret whose restore was interrupted does not count as being back.
        value_mark: secret
            .value_mark
            .filter(|_| !secret.custom_metadata.contains_key(REPLAY_MARKER)),
        modified_ms: secret.updated_ms,
    }
}

/// Returns whether an item is the record of a secret.
pub(super) fn is_secret(item: &Item) -> bool {
    source_http::is_record_of(item, Product::Vault)
        && backup::items::records::record_summary(item)
            .is_some_and(|about| about.starts_with(SECRET))
}

/// Returns whether an item is the record of an entity or group.
pub fn is_identity(item: &Item) -> bool {
    source_http::is_record_of(item, Product::Vault)
        && backup::items::records::record_summary(item)
            .is_some_and(|about| about.starts_with("identity "))
}

/// Returns whether an item is the record of a mount that is not a KV engine.
pub(super) fn is_other_engine(item: &Item) -> bool {
    source_http::is_record_of(item, Product::Vault)
        && item.key.path.ends_with(b"/")
        && backup::items::records::record_summary(item)
            .is_some_and(|about| !about.starts_with(KV_MOUNT))
}

/// Returns the number of storage entries of a mount that a user enabled, unless it is a KV engine.
/// It excludes those that an unused mount has: PKI's migration and tidy logs, and AppRole's salt.
fn mount_entries(item: &Item) -> Option<u64> {
    let about = backup::items::records::record_summary(item).filter(|_| is_other_engine(item))?;
    let (engine, entries) = about.strip_prefix("mount of ")?.split_once(", ")?;
    let own = match engine.trim_start_matches("ns_") {
        "system" => return None,
        "pki" => 2,
        "approle" => 1,
        _ => 0,
    };
    Some(entries.split(' ').next()?.parse::<u64>().ok()?.saturating_sub(own))
}

pub(super) fn config_item_record(item: &ConfigItem) -> SnapshotEntryRecord {
    let (about, mark) = (item.description(), item.mark());
    SnapshotEntryRecord {
        of: Some(Product::Vault),
        about,
        mark,
        value_mark: None,
        modified_ms: None,
    }
}

/// Returns whether an item is the record of a secret, policy, role, entity or group.
pub(super) fn has_fields(item: &Item) -> bool {
    source_http::is_record_of(item, Product::Vault)
        && !item.key.path.ends_with(b"/")
        && !needs_full_restore(item)
}

/// Which version of a secret can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestorableVersion {
    /// The secret can be restored as it is.
    Whole,
    /// The newest version is deleted or destroyed. This is the newest version with a value, and it
    /// must be requested explicitly.
    Version(u64),
    /// All versions are destroyed.
    Nothing,
}

/// Returns the version that a restore must request. This is [`RestorableVersion::Whole`] except for
/// secrets whose newest version is deleted or destroyed.
pub fn version_to_restore(item: &Item) -> RestorableVersion {
    let about = backup::items::records::record_summary(item)
        .filter(|_| is_secret(item))
        .unwrap_or_default();
    about.strip_prefix(VERSIONS).map_or(RestorableVersion::Whole, restorable)
}

/// Returns the newest version of a KV v2 secret that still has its data, even if it is soft-deleted, and
/// whether it is the newest of all.
pub fn last_version(item: &Item) -> Option<(u64, bool)> {
    let about = backup::items::records::record_summary(item).filter(|_| is_secret(item))?;
    last_with_data(about.strip_prefix(VERSIONS)?)
}

fn last_with_data(versions: &str) -> Option<(u64, bool)> {
    let mut runs = versions.rsplit(", ").enumerate();
    let (later, run) = runs.find(|it| !it.1.ends_with(KvVersionState::Destroyed.as_str()))?;
    Some((run.split(' ').next()?.rsplit('-').next()?.parse().ok()?, later == 0))
}

/// Parses the output of [`KvSecret::versions_text`].
fn restorable(versions: &str) -> RestorableVersion {
    if versions.ends_with(|last: char| last.is_ascii_digit()) {
        return RestorableVersion::Whole;
    }
    last_with_data(versions)
        .map_or(RestorableVersion::Nothing, |it| RestorableVersion::Version(it.0))
}

fn mount_record(mount: &VaultMount) -> SnapshotEntryRecord {
    let (about, mark) = match mount.kv_version {
        // The secrets of a KV mount have their own records.
        Some(version) => (format!("{KV_MOUNT}{version}"), mount.mark),
        None if mount.is_volatile() => (format!("mount of {}", mount.engine), Default::default()),
        None => {
            (format!("mount of {}, {}", mount.engine, count(mount.entries, "item")), mount.mark)
        }
    };
    SnapshotEntryRecord {
        of: Some(Product::Vault),
        about,
        mark,
        value_mark: mount.kv_version.is_none().then(|| mount.identity()),
        modified_ms: None,
    }
}

/// Returns the record of a damaged entry. A secret with a damaged version has a record of its own.
fn damage_record(entry: &DamagedEntry) -> (&str, SnapshotEntryRecord) {
    let path = entry.path.as_deref().filter(|_| entry.version.is_none()).unwrap_or(&entry.key);
    let (about, mark) = (format!("damaged entry: {entry}"), Default::default());
    (
        path,
        SnapshotEntryRecord {
            of: Some(Product::Vault),
            about,
            mark,
            value_mark: None,
            modified_ms: None,
        },
    )
}

/// Returns the records of all mounts, secrets, configuration items and damaged entries, with their
/// Vault paths.
pub(super) fn all(catalog: &VaultCatalog) -> impl Iterator<Item = (&str, SnapshotEntryRecord)> {
    let mounts = catalog.mounts.iter().map(|mount| (mount.path.as_str(), mount_record(mount)));
    let items = catalog.config_items.iter();
    mounts
        .chain(items.map(|(path, item)| (path.as_str(), config_item_record(item))))
        .chain(catalog.secrets.iter().map(|(path, secret)| {
            let mut record = secret_record(secret);
            if catalog.damage_of(path, None).is_some() {
                "secret, newest version damaged".clone_into(&mut record.about);
            }
            (path.as_str(), record)
        }))
        .chain(catalog.damaged.iter().map(damage_record))
}

/// Returns the manual's procedure for the record of an entry that needs a full restore.
pub fn full_restore_guide(item: &Item) -> Option<&'static str> {
    let is_consul = source_http::is_record_of(item, Product::Consul);
    needs_full_restore(item).then(|| match backup::items::records::record_summary(item) {
        _ if is_consul => "docs/consul.md#restore-the-full-state",
        Some(about) if about.ends_with("transit entry") => "docs/vault.md#recover-one-transit-key",
        _ => "docs/vault.md#items-that-need-a-full-restore",
    })
}

/// Returns the records of the entries that only a full restore can write. A key's value is its ID.
pub(super) fn configured(
    catalog: &VaultCatalog,
) -> impl Iterator<Item = (&str, SnapshotEntryRecord)> {
    catalog.configured.entries().map(|(path, item)| {
        let record =
            SnapshotEntryRecord::full_restore_only(Product::Vault, &item.description, item.mark);
        let modified_ms = item.created.map(|seconds| seconds.saturating_mul(1000));
        (path, SnapshotEntryRecord { value_mark: item.key_id, modified_ms, ..record })
    })
}

#[cfg(test)]
mod tests {
    use vault_format::vault::KvSecretVersion;

    use super::*;

    #[test]
    fn vault_an_interrupted_replay_does_not_count_as_the_value() {
        let mut secret = KvSecret::default();
        secret.value_mark = Some(secret.mark);
        assert!(secret_record(&secret).value_mark.is_some());
        secret.custom_metadata.insert(REPLAY_MARKER.to_owned(), String::new());
        assert!(secret_record(&secret).value_mark.is_none());
    }

    #[test]
    fn vault_a_deleted_secret_restores_its_newest_readable_version() {
        use KvVersionState::{Deleted, Destroyed, There};
        for (states, expected) in [
            (&[Deleted, There][..], RestorableVersion::Whole),
            (&[There, Deleted, Deleted], RestorableVersion::Version(3)),
            (&[There, There, Destroyed], RestorableVersion::Version(2)),
            (&[There, Deleted, Destroyed, Destroyed], RestorableVersion::Version(2)),
            (&[Destroyed], RestorableVersion::Nothing),
        ] {
            let version = |(number, state): (u64, &KvVersionState)| KvSecretVersion {
                number,
                created_ms: None,
                state: *state,
                is_expiring: false,
                data: None,
            };
            let versions = (1..).zip(states).map(version).collect();
            let secret = KvSecret { kv_version: 2, versions, ..KvSecret::default() };
            assert_eq!(restorable(&secret.versions_text()), expected, "{states:?}");
        }
    }
}
