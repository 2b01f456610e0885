//! `strongroom neuvector diff`: compares two NeuVector exports by key and field.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use client::Result;
use neuvector_format::{
    Export, NeuVectorFieldChange, changes, endpoint, ordered_keys, summarize_key,
};
use point::escape::plain;
use serde::Serialize;
use serde_json::Value;

use super::{KeyArgs, key_filter, warn_if_incomplete};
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

#[derive(Serialize)]
struct DiffView {
    keys: Vec<KeyView>,
    /// Sections that are not compared because only one export has them.
    sections_left_out: Vec<&'static str>,
}

#[derive(Serialize)]
struct KeyView {
    key: String,
    /// `added`, `removed` or `changed`.
    change: &'static str,
    about: String,
    fields: Vec<FieldView>,
}

#[derive(Serialize)]
struct FieldView {
    field: String,
    /// Whether the field is encrypted and could not be decrypted, so that it may be unchanged.
    unopened: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    old: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    new: Option<Value>,
}

pub(super) fn run(arguments: &DiffArgs, context: &Context) -> Result<()> {
    let ([old, new], mut opener) = arguments.keys.open([&arguments.old, &arguments.new])?;
    warn_if_incomplete(&old, &arguments.old, context);
    warn_if_incomplete(&new, &arguments.new, context);
    let is_chosen = key_filter(arguments.path.as_deref(), &[&old, &new])?;
    let has =
        |export: &Export, section| export.header.has(section) || export.header.sections.is_empty();
    let left_out: Vec<&str> =
        endpoint::SECTIONS.into_iter().filter(|of| has(&old, of) != has(&new, of)).collect();
    let is_compared =
        |key: &str| endpoint::of_key(key).is_none_or(|of| !left_out.contains(&of.section));
    let all = [&new, &old]
        .into_iter()
        .flat_map(|of| ordered_keys(of).into_iter().map(move |(key, at)| (of, key, at)));
    let (mut keys, mut seen) = (Vec::new(), BTreeSet::new());
    for (export, key, place) in
        all.filter(|(_, key, _)| is_chosen(key) && is_compared(key) && seen.insert(*key))
    {
        let field =
            |NeuVectorFieldChange { field, old, new, is_unopened }: NeuVectorFieldChange| {
                let [old, new] = [old, new].map(|value| arguments.show_values.then_some(value));
                FieldView { field, unopened: is_unopened, old, new }
            };
        let (change, fields): (_, Vec<FieldView>) =
            match [&old, &new].map(|of| of.pairs.get(key).filter(|value| !value.is_empty())) {
                [Some(was), Some(is)] => {
                    ("changed", changes(key, was, is, &mut opener).into_iter().map(field).collect())
                }
                [None, Some(_)] => ("added", Vec::new()),
                [Some(_), None] => ("removed", Vec::new()),
                [None, None] => continue,
            };
        if change != "changed" || !fields.is_empty() {
            keys.push(KeyView {
                key: format!("{}{key}", endpoint::PREFIX),
                change,
                about: summarize_key(export, key, place),
                fields,
            });
        }
    }
    context.screen.show(&DiffView { keys, sections_left_out: left_out }, describe)
}

fn describe(view: &DiffView) -> String {
    let mut lines = Vec::new();
    for KeyView { key, change, about, fields } in &view.keys {
        let sign = match *change {
            "added" => '+',
            "removed" => '-',
            _ => '~',
        };
        let about = if about.is_empty() { String::new() } else { format!(" ({about})") };
        lines.push(format!("{sign} {}{about}", &key[endpoint::PREFIX.len()..]));
        lines.extend(fields.iter().map(|FieldView { field, unopened, old, new }| {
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
