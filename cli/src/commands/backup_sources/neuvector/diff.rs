//! `strongroom neuvector diff`: compares two NeuVector exports by key and field.

use std::path::PathBuf;

use backup::text::escape::plain;
use clap::Args;
use client::Result;
use client::backup::formats::neuvector::diff::{
    ExportDiffView, FieldChangeView, KeyChangeView, diff_exports,
};
use neuvector_format::endpoint;

use super::KeyArgs;
use crate::context::Context;

/// Arguments of `neuvector diff`.
#[derive(Debug, Args)]
pub struct DiffArgs {
    /// Older export
    old: PathBuf,
    /// Newer export
    new: PathBuf,
    /// Compare only this key or prefix
    path: Option<String>,
    /// Also print the values of changed fields, including decrypted secrets
    #[arg(long)]
    show_values: bool,
    #[command(flatten)]
    keys: KeyArgs,
}

pub(super) fn run(arguments: &DiffArgs, context: &Context) -> Result<()> {
    let DiffArgs { old, new, path, show_values, keys } = arguments;
    let view =
        diff_exports([old, new], &keys.keys, path.as_deref(), *show_values, &context.screen)?;
    context.screen.show(&view, describe)
}

fn describe(view: &ExportDiffView) -> String {
    let mut lines = Vec::new();
    for KeyChangeView { key, change, about, fields } in &view.keys {
        let sign = match *change {
            "added" => '+',
            "removed" => '-',
            _ => '~',
        };
        let about = if about.is_empty() { String::new() } else { format!(" ({about})") };
        lines.push(format!("{sign} {}{about}", &key[endpoint::PREFIX.len()..]));
        lines.extend(fields.iter().map(|FieldChangeView { field, unopened, old, new }| {
            match (old, new) {
                _ if *unopened => {
                    format!("    ? {field}: re-encrypted; cannot decrypt it to compare")
                }
                (Some(old), Some(new)) => format!("    ~ {field}: {old} -> {new}"),
                _ => format!("    ~ {field}"),
            }
        }));
    }
    let number = |word: &str| view.keys.iter().filter(|key| key.change == word).count();
    let [added, removed, changed] = ["added", "removed", "changed"].map(number);
    lines.push(format!("keys: {added} added, {removed} removed, {changed} changed (ignoring counters and login times)"));
    if !view.sections_left_out.is_empty() {
        lines.push(format!(
            "sections not compared, because only one export has them: {}",
            view.sections_left_out.join(", ")
        ));
    }
    lines.iter().map(|line| plain(line) + "\n").collect()
}
