//! Compares two NeuVector exports by key and field.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use neuvector_format::{
    Export, NeuVectorFieldChange, changes, endpoint, is_volatile_key, ordered_keys, summarize_key,
};
use serde::Serialize;
use serde_json::Value;

use super::{key_filter, open, warn_if_incomplete};
use crate::{Observer, Result};

/// The differences between two exports.
#[derive(Serialize)]
pub struct ExportDiffView {
    pub keys: Vec<KeyChangeView>,
    /// Sections that are not compared because only one export has them.
    pub sections_left_out: Vec<&'static str>,
}

/// A key that differs.
#[derive(Serialize)]
pub struct KeyChangeView {
    pub key: String,
    /// `added`, `removed` or `changed`.
    pub change: &'static str,
    pub about: String,
    pub fields: Vec<FieldChangeView>,
}

/// A field that differs.
#[derive(Serialize)]
pub struct FieldChangeView {
    pub field: String,
    /// Whether the field is encrypted and could not be decrypted, so that it may be unchanged.
    pub unopened: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new: Option<Value>,
}

/// Compares an older and a newer export at and below `path`, using the store Secrets in `secrets`.
pub fn diff_exports(
    files: [&Path; 2],
    secrets: &[PathBuf],
    path: Option<&str>,
    show_values: bool,
    observer: &dyn Observer,
) -> Result<ExportDiffView> {
    let ([old, new], mut opener) = open(files, secrets)?;
    warn_if_incomplete(&old, files[0], observer);
    warn_if_incomplete(&new, files[1], observer);
    let is_chosen = key_filter(path, &[&old, &new])?;
    let has =
        |export: &Export, section| export.header.has(section) || export.header.sections.is_empty();
    let left_out: Vec<&str> =
        endpoint::SECTIONS.into_iter().filter(|of| has(&old, of) != has(&new, of)).collect();
    let is_compared = |key: &str| {
        !is_volatile_key(key)
            && endpoint::of_key(key).is_none_or(|of| !left_out.contains(&of.section))
    };
    let all = [&new, &old]
        .into_iter()
        .flat_map(|of| ordered_keys(of).into_iter().map(move |(key, at)| (of, key, at)));
    let (mut keys, mut seen) = (Vec::new(), BTreeSet::new());
    for (export, key, place) in
        all.filter(|(_, key, _)| is_chosen(key) && is_compared(key) && seen.insert(*key))
    {
        let field =
            |NeuVectorFieldChange { field, old, new, is_unopened }: NeuVectorFieldChange| {
                let [old, new] = [old, new].map(|value| show_values.then_some(value));
                FieldChangeView { field, unopened: is_unopened, old, new }
            };
        let (change, fields): (_, Vec<FieldChangeView>) =
            match [&old, &new].map(|of| of.pairs.get(key).filter(|value| !value.is_empty())) {
                [Some(was), Some(is)] => {
                    ("changed", changes(key, was, is, &mut opener).into_iter().map(field).collect())
                }
                [None, Some(_)] => ("added", Vec::new()),
                [Some(_), None] => ("removed", Vec::new()),
                [None, None] => continue,
            };
        if change != "changed" || !fields.is_empty() {
            keys.push(KeyChangeView {
                key: format!("{}{key}", endpoint::PREFIX),
                change,
                about: summarize_key(export, key, place),
                fields,
            });
        }
    }
    Ok(ExportDiffView { keys, sections_left_out: left_out })
}
