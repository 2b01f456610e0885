//! `strongroom vault diff`: compares the mounts and secrets of two Vault snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::Args;
use client::Result;
use point::escape::plain;
use serde::Serialize;
use serde_json::value::RawValue;
use vault_format::vault::{
    FieldChange, KvSecret, VaultCatalog, VaultMount, changes, field_changes,
};

use super::get::format_value;
use super::keys::KeyArgs;
use crate::commands::archive::{flaw_to_error, is_within};
use crate::context::Context;

/// Arguments of `vault diff`.
#[derive(Debug, Args)]
pub struct DiffArgs {
    /// Older snapshot file
    old: PathBuf,
    /// Newer snapshot file
    new: PathBuf,
    /// Compare only this mount, folder or secret
    path: Option<String>,
    /// Also print the values of changed fields
    #[arg(long)]
    show_values: bool,
    #[command(flatten)]
    keys: KeyArgs,
}

#[derive(Serialize)]
struct VaultDiffView {
    /// Whether the newer snapshot requires different unseal keys.
    rekeyed: bool,
    mounts: Vec<VaultPathChange>,
    secrets: Vec<VaultPathChange>,
}

#[derive(Serialize)]
struct VaultPathChange {
    path: String,
    /// `added`, `removed` or `changed`.
    change: &'static str,
    /// Differences other than field changes.
    what: Vec<String>,
    /// Field changes between the latest versions in the two snapshots.
    fields: Vec<FieldChange>,
}

const fn change_label(was: bool, is: bool) -> &'static str {
    match (was, is) {
        (true, true) => "changed",
        (true, false) => "removed",
        (false, _) => "added",
    }
}

pub(super) fn run(arguments: &DiffArgs, context: &Context) -> Result<()> {
    let [old, new] = arguments.keys.open([&arguments.old, &arguments.new])?;
    let folder = arguments.path.as_deref().unwrap_or_default();
    let is_meant = |path: &&str| is_within(path.as_bytes(), folder);
    let catalogs = [&old.catalog, &new.catalog];
    let all: BTreeSet<&str> = catalogs
        .iter()
        .flat_map(|of| of.secrets.keys())
        .map(String::as_str)
        .filter(is_meant)
        .collect();
    let mut mounts = catalogs.iter().flat_map(|of| &of.mounts);
    if all.is_empty() && !mounts.any(|mount| is_meant(&mount.path.as_str())) {
        return Err(super::list::not_found_error(&new.catalog, folder));
    }
    let differs = |path: &&str| {
        let [was, is] =
            catalogs.map(|catalog| catalog.secrets.get(*path).map(|secret| secret.mark));
        was != is
    };
    let paths: Vec<&str> = all.into_iter().filter(differs).collect();
    let before = old.secrets(paths.iter().copied()).map_err(flaw_to_error(&arguments.old))?;
    let after = new.secrets(paths.iter().copied()).map_err(flaw_to_error(&arguments.new))?;
    let change =
        |path: &&str| diff_secret(path, before.get(*path), after.get(*path), arguments.show_values);
    let view = VaultDiffView {
        rekeyed: old.outline().generation != new.outline().generation,
        mounts: diff_mounts(catalogs).filter(|change| is_meant(&change.path.as_str())).collect(),
        secrets: paths.iter().map(change).collect(),
    };
    context.screen.show(&view, describe)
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

fn describe(view: &VaultDiffView) -> String {
    let sign = |change: &str| match change {
        "added" => '+',
        "removed" => '-',
        _ => '~',
    };
    let mut lines = Vec::new();
    for VaultPathChange { path, change, what, fields } in view.mounts.iter().chain(&view.secrets) {
        let what = if what.is_empty() { String::new() } else { format!(" ({})", what.join("; ")) };
        lines.push(format!("{} {path}{what}", sign(change)));
        for FieldChange { field, change, old, new } in fields {
            let values: Vec<String> =
                old.iter().chain(new).map(|value| format_value(value)).collect();
            let values = if values.is_empty() {
                String::new()
            } else {
                format!(": {}", values.join(" -> "))
            };
            lines.push(format!("    {} {field}{values}", sign(change)));
        }
    }
    let number = |word: &str| view.secrets.iter().filter(|secret| secret.change == word).count();
    let [added, removed, changed] = ["added", "removed", "changed"].map(number);
    lines.push(format!("secrets: {added} added, {removed} removed, {changed} changed"));
    lines.extend(view.rekeyed.then(|| {
        "Vault was rekeyed: the newer snapshot requires different unseal keys".to_owned()
    }));
    lines.iter().map(|line| plain(line) + "\n").collect()
}
