//! Predicts the mounts, policies and settings that fail after a full restore.
//!
//! An empty server cannot list its plugins,
//! so the prediction uses its product and version. Performs no I/O.

use backup::restore::RestoreError;
use proto_types::Code;
use source_http::refusal;
use vault_format::vault::{ConfigItemKind, DecryptedVault, VaultCatalog, VaultOutline};

use crate::api::product::ServerProduct;
use crate::restore::list;

/// The secrets engines and auth methods that every OpenBao has.
const BUILT_IN: [&str; 18] = [
    "approle",
    "cert",
    "cubbyhole",
    "database",
    "generic",
    "identity",
    "jwt",
    "kubernetes",
    "kv",
    "oidc",
    "pki",
    "rabbitmq",
    "ssh",
    "system",
    "token",
    "totp",
    "transit",
    "userpass",
];
/// Those that are external plugins from OpenBao 2.7.
const BUILT_IN_BEFORE_2_7: [&str; 4] = ["kerberos", "ldap", "openldap", "radius"];
/// OpenBao's database plugins, without the suffix `-database-plugin`.
const DATABASES: [&str; 9] = [
    "cassandra",
    "influxdb",
    "mysql",
    "mysql-aurora",
    "mysql-legacy",
    "mysql-rds",
    "postgresql",
    "redis",
    "valkey",
];
/// The policy syntax that only Vault parses.
const VAULT_SYNTAX: [&str; 3] = ["subscribe_event_types", "\"subscribe\"", "\"recover\""];
/// The engine that Vault 2 always mounts. Only Vault Enterprise stores data in it.
pub(super) const UNUSED_ENGINE: &str = "agent_registry";

/// Refuses a snapshot whose mounts the target would not find.
pub(super) fn require_readable(
    backup: &VaultOutline,
    target: &ServerProduct,
) -> Result<(), RestoreError> {
    if target.is_openbao || !backup.is_from_openbao() {
        return Ok(());
    }
    let message = "the snapshot is from OpenBao, and Vault cannot read its mount table; nothing was \
                   changed";
    let remedy = "restore it into OpenBao, or restore individual items into Vault with --include";
    Err(refusal(Code::InvalidArgument, message, remedy).unchanged())
}

/// Refuses an older server than the one that wrote the snapshot. `live` is the target's current data,
/// if it is the backed-up Vault.
pub(super) fn require_version(
    backup: &VaultOutline,
    live: Option<&VaultOutline>,
    target: &ServerProduct,
) -> Result<(), RestoreError> {
    let Some(needed @ (major, minor)) = backup.newest_release() else { return Ok(()) };
    // A server that was downgraded already runs with data from the newer version.
    let known = live.and_then(VaultOutline::newest_release).unwrap_or_default();
    if backup.is_from_openbao() != target.is_openbao || needed <= known.max(target.release()) {
        return Ok(());
    }
    let message = format!(
        "the snapshot has data from version {major}.{minor}, but a node runs the older version {}, and \
         would ignore newer settings, including access restrictions; nothing was changed",
        backup::text::escape::plain(&target.version)
    );
    let remedy = "upgrade every node, or restore individual items with --include";
    Err(refusal(Code::InvalidArgument, message, remedy).unchanged())
}

/// Returns the paths of the items that OpenBao loads from a Vault snapshot, with the settings it ignores.
pub(super) fn ignored_settings(backup: &DecryptedVault) -> Vec<(&String, String)> {
    let settings = backup.inventory.vault_only.iter().map(|(path, all)| (path, all.join(", ")));
    let policies = backup.catalog.config_items.iter().filter(|it| it.1.denies_list_elements);
    let policies = policies.map(|it| (it.0, "denied_parameters for list elements".to_owned()));
    settings.chain(policies).collect()
}

/// Returns the warnings for loading a snapshot into OpenBao. `catalog` is `None` if the snapshot
/// cannot be decrypted.
pub(super) fn warnings(
    is_from_vault: bool,
    catalog: Option<&VaultCatalog>,
    target: &ServerProduct,
) -> Vec<String> {
    let name = format!("OpenBao {}", backup::text::escape::plain(&target.version));
    let mut warnings = Vec::from_iter(is_from_vault.then(|| {
        format!("this restore migrates a Vault backup to {name}; see docs/vault.md#migrate-from-vault-to-openbao")
    }));
    let Some(catalog) = catalog else {
        warnings.extend(is_from_vault.then(|| {
            "the plan cannot list the mounts, policies and settings that will not work there, because the \
             snapshot cannot be decrypted without a seal flag"
                .to_owned()
        }));
        return warnings;
    };
    let is_built_in = |engine: &str| {
        BUILT_IN.contains(&engine.trim_start_matches("ns_"))
            || engine == UNUSED_ENGINE
            || target.release() < (2, 7) && BUILT_IN_BEFORE_2_7.contains(&engine)
    };
    let mounts = catalog.mounts.iter().filter(|mount| !is_built_in(&mount.engine));
    let databases = catalog.database_plugins.iter();
    let databases = databases
        .filter(|(_, plugin)| !DATABASES.contains(&plugin.trim_end_matches("-database-plugin")));
    let users = mounts.map(|mount| (&mount.path, &mount.engine)).chain(databases);
    warnings.extend(list(users.map(|(path, plugin)| format!("{path} ({plugin})"))).map(|all| {
        format!(
            "these mounts and database connections will not work unless you install their plugins, \
             which {name} does not include: {all}"
        )
    }));
    let policies_with = |parts: &[&str]| {
        let items = catalog.config_items.iter().filter(|(path, item)| {
            let text = item.fields.get("policy").and_then(|text| text.as_str());
            let mut rules = text.unwrap_or_default().lines().map(str::trim_start);
            is_from_vault
                && item.kind == ConfigItemKind::Policy
                && !path.ends_with("/default")
                && !path.ends_with("/default-ceiling")
                && rules
                    .any(|line| !line.starts_with('#') && parts.iter().any(|it| line.contains(it)))
        });
        list(items.map(|(path, _)| path))
    };
    warnings.extend(policies_with(&VAULT_SYNTAX).map(|all| {
        format!(
            "{name} cannot parse `subscribe`, `subscribe_event_types` or `recover`, so tokens with \
             these policies will not work: {all}"
        )
    }));
    warnings.extend(policies_with(&["{{identity."]).map(|all| {
        format!(
            "by default, OpenBao grants nothing through an identity template whose value contains \
             `/`, `*` or `+`. Check these policies: {all}"
        )
    }));
    warnings
}
