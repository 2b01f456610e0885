//! `strongroom vault diff`: compares the mounts and secrets of two Vault snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use agent::shown::plain;
use agent_archive::vault::{Catalog, FieldChange, Mount, Secret, changes, field_changes};
use clap::Args;
use serde::Serialize;
use serde_json::value::RawValue;

use super::get::text;
use super::keys::KeyArgs;
use crate::context::Context;
use crate::error::Result;
use crate::verbs::archive::{flawed, is_within};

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
struct DiffView {
    /// Whether the newer snapshot requires different unseal keys.
    rekeyed: bool,
    mounts: Vec<Change>,
    secrets: Vec<Change>,
}

#[derive(Serialize)]
struct Change {
    path: String,
    /// `added`, `removed` or `changed`.
    change: &'static str,
    /// Differences other than field changes.
    what: Vec<String>,
    /// Field changes between the latest versions in the two snapshots.
    fields: Vec<FieldChange>,
}

const fn word(was: bool, is: bool) -> &'static str {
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
        return Err(super::list::missing(&new.catalog, folder));
    }
    let differs = |path: &&str| {
        let [was, is] =
            catalogs.map(|catalog| catalog.secrets.get(*path).map(|secret| secret.mark));
        was != is
    };
    let paths: Vec<&str> = all.into_iter().filter(differs).collect();
    let before = old.secrets(paths.iter().copied()).map_err(flawed(&arguments.old))?;
    let after = new.secrets(paths.iter().copied()).map_err(flawed(&arguments.new))?;
    let change =
        |path: &&str| of_secret(path, before.get(*path), after.get(*path), arguments.show_values);
    let view = DiffView {
        rekeyed: old.outline().generation != new.outline().generation,
        mounts: of_mounts(catalogs).filter(|change| is_meant(&change.path.as_str())).collect(),
        secrets: paths.iter().map(change).collect(),
    };
    context.screen.show(&view, describe)
}

fn newest(secret: Option<&Secret>) -> Option<&RawValue> {
    secret?.version(None)?.data.as_deref()
}

fn of_secret(path: &str, was: Option<&Secret>, is: Option<&Secret>, with_values: bool) -> Change {
    let mut fields = field_changes(newest(was), newest(is), with_values);
    let what = match (was, is) {
        (Some(was), Some(is)) => {
            Some(changes(was, is)).filter(|what| !what.is_empty() || !fields.is_empty())
        }
        (one, other) => {
            // All fields of an added or removed secret differ, so list them only when values are
            // shown.
            fields.retain(|_| with_values);
            let versions = one.or(other).map(Secret::versions_text).filter(|text| !text.is_empty());
            Some(versions.map(|versions| format!("versions {versions}")).into_iter().collect())
        }
    };
    let what = what.unwrap_or_else(|| vec!["timestamps or older versions".to_owned()]);
    Change { path: path.to_owned(), change: word(was.is_some(), is.is_some()), what, fields }
}

/// Compares mounts. For engines other than KV, only the fact that their data changed is visible.
fn of_mounts(catalogs: [&Catalog; 2]) -> impl Iterator<Item = Change> {
    let mut both: BTreeMap<&str, [Option<&Mount>; 2]> = BTreeMap::new();
    for (side, catalog) in catalogs.into_iter().enumerate() {
        catalog
            .mounts
            .iter()
            .for_each(|mount| both.entry(&mount.path).or_default()[side] = Some(mount));
    }
    both.into_iter().filter_map(|(path, [was, is])| {
        let engine =
            |of: &Mount| of.kv_version.map_or(of.engine.clone(), |version| format!("kv {version}"));
        let what = match (was, is) {
            (Some(was), Some(is)) if engine(was) != engine(is) => {
                format!("{} -> {}", engine(was), engine(is))
            }
            (Some(was), Some(is)) if was.mark == is.mark || is.is_restless() => return None,
            (Some(_), Some(is)) if is.kv_version.is_some() => "settings".to_owned(),
            (Some(was), Some(is)) => {
                format!("{} data: {} -> {} items", is.engine, was.entries, is.entries)
            }
            (one, other) => engine(one.or(other)?),
        };
        let change = word(was.is_some(), is.is_some());
        Some(Change { path: path.to_owned(), change, what: vec![what], fields: Vec::new() })
    })
}

fn describe(view: &DiffView) -> String {
    let sign = |change: &str| match change {
        "added" => '+',
        "removed" => '-',
        _ => '~',
    };
    let mut lines = Vec::new();
    for Change { path, change, what, fields } in view.mounts.iter().chain(&view.secrets) {
        let what = if what.is_empty() { String::new() } else { format!(" ({})", what.join("; ")) };
        lines.push(format!("{} {path}{what}", sign(change)));
        for FieldChange { field, change, old, new } in fields {
            let values: Vec<String> = old.iter().chain(new).map(|value| text(value)).collect();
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
