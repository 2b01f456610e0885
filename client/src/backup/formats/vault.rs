//! Compares the mounts, secrets and configuration items of decrypted Vault snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use backup::text::escape::plain;
use proto_types::Code;
use serde::Serialize;
use serde_json::value::RawValue;
use vault_format::Product;
use vault_format::vault::{
    DecryptedVault, FieldChange, KvSecret, VaultCatalog, VaultMount, changes, config_changes,
    field_changes,
};

use crate::backup::formats::archive::{flaw_to_error, is_within, list_command};
use crate::{Error, Result};

/// The differences between two Vault snapshots.
#[derive(Serialize)]
pub struct VaultDiffView {
    /// Whether the newer snapshot requires different unseal keys.
    pub rekeyed: bool,
    pub mounts: Vec<VaultPathChange>,
    pub secrets: Vec<VaultPathChange>,
    pub config_items: Vec<ConfigItemChange>,
}

/// A policy, role, entity or group that differs.
#[derive(Serialize)]
pub struct ConfigItemChange {
    pub path: String,
    /// `added`, `removed` or `changed`.
    pub change: &'static str,
    /// The kind of item, such as `ACL policy`.
    pub description: String,
    /// Old (`-`) and new (`+`) fields, or lines of a policy.
    pub lines: Vec<String>,
}

/// A mount or secret that differs.
#[derive(Serialize)]
pub struct VaultPathChange {
    pub path: String,
    /// `added`, `removed` or `changed`.
    pub change: &'static str,
    /// Differences other than field changes.
    pub what: Vec<String>,
    /// Field changes between the latest versions in the two snapshots.
    pub fields: Vec<FieldChange>,
}

/// Compares two snapshots at and below `folder`. Each comes with its file name, for errors.
pub fn diff(
    (old_file, old): (&Path, &DecryptedVault),
    (new_file, new): (&Path, &DecryptedVault),
    folder: &str,
    show_values: bool,
) -> Result<VaultDiffView> {
    let catalogs = [&old.catalog, &new.catalog];
    // A namespace that is sealed in one snapshot would otherwise appear as added or removed.
    let sealed_in =
        |path: &str| catalogs.into_iter().find(|of| of.sealed_namespace_of(path).is_some());
    if let Some(catalog) = sealed_in(folder) {
        return Err(not_found_error(catalog, new_file, folder));
    }
    let is_selected = |path: &&str| is_within(path.as_bytes(), folder) && sealed_in(path).is_none();
    let all: BTreeSet<&str> = catalogs
        .iter()
        .flat_map(|of| of.secrets.keys())
        .map(String::as_str)
        .filter(is_selected)
        .collect();
    let mut mounts = catalogs.iter().flat_map(|of| &of.mounts);
    let items = catalogs.iter().flat_map(|of| of.config_items.keys());
    let items: BTreeSet<&str> = items.map(String::as_str).filter(is_selected).collect();
    if all.is_empty() && items.is_empty() && !mounts.any(|mount| is_selected(&mount.path.as_str()))
    {
        return Err(not_found_error(&new.catalog, new_file, folder));
    }
    let differs = |path: &&str| {
        let [was, is] =
            catalogs.map(|catalog| catalog.secrets.get(*path).map(|secret| secret.mark));
        was != is
    };
    let paths: Vec<&str> = all.into_iter().filter(differs).collect();
    let before = old.secrets(paths.iter().copied()).map_err(flaw_to_error(old_file))?;
    let after = new.secrets(paths.iter().copied()).map_err(flaw_to_error(new_file))?;
    let change = |path: &&str| diff_secret(path, before.get(*path), after.get(*path), show_values);
    Ok(VaultDiffView {
        rekeyed: !old.requires_same_keys(new),
        mounts: diff_mounts(catalogs).filter(|change| is_selected(&change.path.as_str())).collect(),
        secrets: paths.iter().map(change).collect(),
        config_items: items
            .into_iter()
            .filter_map(|path| diff_config_item(path, catalogs))
            .collect(),
    })
}

fn diff_config_item(path: &str, catalogs: [&VaultCatalog; 2]) -> Option<ConfigItemChange> {
    let [was, is] = catalogs.map(|catalog| catalog.config_items.get(path));
    let none = BTreeMap::new();
    let [old, new] = [was, is].map(|item| item.map_or(&none, |item| &item.fields));
    let mut lines = config_changes(old, new);
    if let Some((was, is)) = was.zip(is) {
        lines.extend((was.id != is.id).then(|| "~ id: recreated".to_owned()));
        lines.first()?;
    }
    Some(ConfigItemChange {
        path: path.to_owned(),
        change: change_label(was.is_some(), is.is_some()),
        description: is.or(was)?.description(),
        lines,
    })
}

/// Returns a not-found error for `path`, with a hint about the contents of the snapshot.
pub fn not_found_error(catalog: &VaultCatalog, snapshot: &Path, path: &str) -> Error {
    if let Some(namespace) = catalog.sealed_namespace_of(path) {
        let message = format!("cannot read {path}: the namespace {namespace} is sealed");
        return Error::new(Code::KeyMissing, plain(&message))
            .with_remedy("pass the namespace's unseal keys with another --keys");
    }
    let mount = catalog.mounts.iter().find(|mount| format!("{path}/").starts_with(&mount.path));
    let readable = catalog.mounts.iter().filter(|mount| mount.kv_version.is_some());
    let readable: Vec<&str> = readable.map(|mount| mount.path.as_str()).collect();
    let list = list_command(Product::Vault, snapshot);
    let remedy = match mount {
        Some(mount) if mount.kv_version.is_none() => format!(
            "{} is a mount of type {}, and only KV secrets, ACL policies, auth method roles, \
             entities and groups can be read from a snapshot; `{list}` lists \
             them. To read other data, restore the snapshot into a spare Vault that cannot reach your databases or clouds",
            mount.path, mount.engine
        ),
        Some(mount) => format!(
            "run `{list} {}` to list the secrets in this mount. `strongroom history` shows the backups that have a deleted one",
            mount.path
        ),
        None if readable.is_empty() => "the snapshot has no KV mounts".to_owned(),
        None => format!("start the path with a KV mount: {}", readable.join(", ")),
    };
    Error::new(Code::NothingMatches, format!("secret {path} not found in the snapshot"))
        .with_remedy(plain(&remedy))
}

const fn change_label(was: bool, is: bool) -> &'static str {
    match (was, is) {
        (true, true) => "changed",
        (true, false) => "removed",
        (false, _) => "added",
    }
}

fn newest(secret: Option<&KvSecret>) -> Option<&RawValue> {
    secret?.version(None)?.data.as_deref()
}

fn diff_secret(
    path: &str,
    was: Option<&KvSecret>,
    is: Option<&KvSecret>,
    with_values: bool,
) -> VaultPathChange {
    let mut fields = field_changes(newest(was), newest(is), with_values);
    let what = match (was, is) {
        (Some(was), Some(is)) => {
            Some(changes(was, is)).filter(|what| !what.is_empty() || !fields.is_empty())
        }
        (one, other) => {
            // All fields of an added or removed secret differ, so list them only when values are
            // shown.
            fields.retain(|_| with_values);
            let versions =
                one.or(other).map(KvSecret::versions_text).filter(|text| !text.is_empty());
            Some(versions.map(|versions| format!("versions {versions}")).into_iter().collect())
        }
    };
    let what = what.unwrap_or_else(|| vec!["timestamps or older versions".to_owned()]);
    VaultPathChange {
        path: path.to_owned(),
        change: change_label(was.is_some(), is.is_some()),
        what,
        fields,
    }
}

/// Compares mounts. For engines other than KV, only the fact that their data changed is visible.
fn diff_mounts(catalogs: [&VaultCatalog; 2]) -> impl Iterator<Item = VaultPathChange> {
    let mut both: BTreeMap<&str, [Option<&VaultMount>; 2]> = BTreeMap::new();
    for (side, catalog) in catalogs.into_iter().enumerate() {
        catalog
            .mounts
            .iter()
            .for_each(|mount| both.entry(&mount.path).or_default()[side] = Some(mount));
    }
    both.into_iter().filter_map(|(path, [was, is])| {
        let engine = |of: &VaultMount| {
            of.kv_version.map_or(of.engine.clone(), |version| format!("kv {version}"))
        };
        let what = match (was, is) {
            (Some(was), Some(is)) if engine(was) != engine(is) => {
                format!("{} -> {}", engine(was), engine(is))
            }
            (Some(was), Some(is)) if was.tuning != is.tuning => {
                let data = if was.mark == is.mark || is.is_volatile() { "" } else { " and data" };
                format!("tuning{data}: {}", config_changes(&was.tuning, &is.tuning).join(", "))
            }
            (Some(was), Some(is)) if was.mark == is.mark || is.is_volatile() => return None,
            (Some(_), Some(is)) if is.kv_version.is_some() => "settings".to_owned(),
            (Some(was), Some(is)) => {
                format!("{} data: {} -> {} items", is.engine, was.entries, is.entries)
            }
            (one, other) => engine(one.or(other)?),
        };
        let change = change_label(was.is_some(), is.is_some());
        Some(VaultPathChange {
            path: path.to_owned(),
            change,
            what: vec![what],
            fields: Vec::new(),
        })
    })
}
