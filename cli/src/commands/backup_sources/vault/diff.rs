//! `strongroom vault diff`: compares the contents of two Vault snapshots.

use std::path::PathBuf;

use backup::text::escape::plain;
use clap::Args;
use client::Result;
use client::backup::formats::vault::{self, VaultDiffView, VaultPathChange};
use vault_format::vault::FieldChange;

use super::get::format_value;
use super::keys::KeyArgs;
use crate::context::Context;

/// Arguments of `vault diff`.
#[derive(Debug, Args)]
pub struct DiffArgs {
    /// Older snapshot file
    old: PathBuf,
    /// Newer snapshot file
    new: PathBuf,
    /// Compare only this mount, folder or item
    path: Option<String>,
    /// Also print the values of changed fields
    #[arg(long)]
    show_values: bool,
    #[command(flatten)]
    keys: KeyArgs,
}

pub(super) fn run(arguments: &DiffArgs, context: &Context) -> Result<()> {
    let [old, new] = arguments.keys.open([&arguments.old, &arguments.new], context)?;
    let folder = arguments.path.as_deref().unwrap_or_default();
    let view =
        vault::diff((&arguments.old, &old), (&arguments.new, &new), folder, arguments.show_values)?;
    if old.catalog.unopened + new.catalog.unopened > 0 {
        context
            .screen
            .warn("sealed namespaces are not compared: pass their unseal keys with --keys");
    }
    context.screen.show(&view, describe)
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
    for item in &view.config_items {
        lines.push(format!("{} {} ({})", sign(item.change), item.path, item.description));
        lines.extend(item.lines.iter().map(|line| format!("    {}", line.replace('\t', "  "))));
    }
    let number = |word: &str| view.secrets.iter().filter(|secret| secret.change == word).count();
    let [added, removed, changed] = ["added", "removed", "changed"].map(number);
    lines.push(format!("secrets: {added} added, {removed} removed, {changed} changed"));
    if !view.config_items.is_empty() {
        let number = |word| view.config_items.iter().filter(|item| item.change == word).count();
        let [added, removed, changed] = ["added", "removed", "changed"].map(number);
        lines.push(format!(
            "policies, roles and identities: {added} added, {removed} removed, {changed} changed"
        ));
    }
    lines.extend(view.rekeyed.then(|| {
        "Vault was rekeyed: the newer snapshot requires different unseal keys".to_owned()
    }));
    lines.iter().map(|line| plain(line) + "\n").collect()
}
