//! Compares the mounts and secrets of decrypted Vault snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use point::escape::plain;
use proto_types::Code;
use serde::Serialize;
use serde_json::value::RawValue;
use vault_format::vault::{
    DecryptedVault, FieldChange, KvSecret, VaultCatalog, VaultMount, changes, field_changes,
};

use crate::archive::{flaw_to_error, is_within};
use crate::{Error, Result};

/// The differences between two Vault snapshots.
#[derive(Serialize)]
pub struct VaultDiffView {
    /// Whether the newer snapshot requires different unseal keys.
    pub rekeyed: bool,
    pub mounts: Vec<VaultPathChange>,
    pub secrets: Vec<VaultPathChange>,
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
    let is_selected = |path: &&str| is_within(path.as_bytes(), folder);
    let catalogs = [&old.catalog, &new.catalog];
    let all: BTreeSet<&str> = catalogs
        .iter()
        .flat_map(|of| of.secrets.keys())
        .map(String::as_str)
        .filter(is_selected)
        .collect();
    let mut mounts = catalogs.iter().flat_map(|of| &of.mounts);
    if all.is_empty() && !mounts.any(|mount| is_selected(&mount.path.as_str())) {
        return Err(not_found_error(&new.catalog, folder));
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
        rekeyed: old.outline().generation != new.outline().generation,
        mounts: diff_mounts(catalogs).filter(|change| is_selected(&change.path.as_str())).collect(),
        secrets: paths.iter().map(change).collect(),
    })
}

/// Returns a not-found error for `path`, with a hint about the contents of the snapshot.
pub fn not_found_error(catalog: &VaultCatalog, path: &str) -> Error {
    let mount = catalog.mounts.iter().find(|mount| format!("{path}/").starts_with(&mount.path));
    let readable = catalog.mounts.iter().filter(|mount| mount.kv_version.is_some());
    let readable: Vec<&str> = readable.map(|mount| mount.path.as_str()).collect();
    let remedy = match mount {
        Some(mount) if mount.kv_version.is_none() => format!(
            "{} is a mount of type {}, and only KV secrets can be read from a snapshot. To read \
             other data, restore the snapshot into a spare Vault",
            mount.path, mount.engine
        ),
        Some(mount) => format!(
            "run `strongroom vault list FILE {}` to list the secrets in this mount",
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
