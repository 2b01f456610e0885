//! `strongroom neuvector list` and `get`: print the keys and values of a NeuVector export.

use std::path::PathBuf;

use backup::text::escape::plain;
use clap::Args;
use client::backup::formats::neuvector::{key_filter, warn_if_incomplete};
use client::{Error, Result};
use neuvector_format::{
    EncryptedField, Export, FieldDecryptError, FieldDecryptor, endpoint, ordered_keys,
    summarize_key,
};
use proto_types::Code;
use serde::Serialize;
use serde_json::Value;

use super::KeyArgs;
use crate::context::Context;
use crate::output::TextTable;

/// Arguments of `neuvector list` and `get`.
#[derive(Debug, Args)]
pub struct ReadArgs {
    /// NeuVector export file, restored backup directory, or copy of the files on NeuVector's
    /// persistent volume
    file: PathBuf,
    /// Key or prefix, such as object/config/server/ldap1, group/web, rules, rules/3, admission,
    /// registry or user [default: all]
    path: Option<String>,
    #[command(flatten)]
    keys: KeyArgs,
}

#[derive(Serialize)]
struct ListView {
    keys: Vec<KeyView>,
}

#[derive(Serialize)]
struct KeyView {
    key: String,
    /// For an active rule, its one-based position in the rule list.
    #[serde(skip_serializing_if = "Option::is_none")]
    place: Option<usize>,
    about: String,
    sealed_fields: Vec<String>,
    /// The fields that the store Secret cannot decrypt. `None` if there is no store Secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    unopened_fields: Option<Vec<String>>,
}

fn prepare(opener: &mut FieldDecryptor, export: &Export, is_chosen: &impl Fn(&str) -> bool) {
    let fields = EncryptedField::all(export).into_iter().filter(|field| is_chosen(&field.key));
    opener.prepare(&fields.collect::<Vec<_>>());
}

pub(super) fn list(arguments: &ReadArgs, context: &Context) -> Result<()> {
    let ([export], mut opener) = arguments.keys.open([&arguments.file])?;
    warn_if_incomplete(&export, &arguments.file, &context.screen);
    let is_chosen = key_filter(arguments.path.as_deref(), &[&export])?;
    let has_secret = !opener.is_empty();
    prepare(&mut opener, &export, &is_chosen);
    let view = |(key, place): (&str, Option<usize>)| {
        let fields = EncryptedField::within(key, &export.pairs[key]);
        let undecrypted = fields.iter().filter(|field| has_secret && opener.open(field).is_err());
        KeyView {
            key: format!("{}{key}", endpoint::PREFIX),
            place,
            about: summarize_key(&export, key, place),
            unopened_fields: has_secret
                .then_some(undecrypted.map(|field| field.pointer.clone()).collect()),
            sealed_fields: fields.into_iter().map(|field| field.pointer).collect(),
        }
    };
    let keys =
        ordered_keys(&export).into_iter().filter(|(key, _)| is_chosen(key)).map(view).collect();
    context.screen.show(&ListView { keys }, |view| {
        let mut rows = TextTable::new(&["KEY", "POSITION", "SUMMARY", "ENCRYPTED"]);
        for KeyView { key, place, about, sealed_fields, unopened_fields } in &view.keys {
            let name = |field: &String| {
                let is_undecrypted =
                    unopened_fields.as_ref().is_some_and(|all| all.contains(field));
                let name = field.rsplit('/').next().unwrap_or_default();
                if is_undecrypted { format!("{name} (cannot decrypt)") } else { name.to_owned() }
            };
            let names: Vec<String> = sealed_fields.iter().map(name).collect();
            let place = place.map(|place| place.to_string()).unwrap_or_default();
            rows.push([&key[endpoint::PREFIX.len()..], &place, about, &names.join(", ")]);
        }
        if rows.is_empty() { "the export has no keys\n".to_owned() } else { rows.render() }
    })
}

/// The values of several keys, in order.
#[derive(Serialize)]
struct ValuesView {
    keys: Vec<ValueView>,
}

#[derive(Serialize)]
struct ValueView {
    key: String,
    value: Value,
}

pub(super) fn get(arguments: &ReadArgs, context: &Context) -> Result<()> {
    let ([export], mut opener) = arguments.keys.open([&arguments.file])?;
    warn_if_incomplete(&export, &arguments.file, &context.screen);
    let is_chosen = key_filter(arguments.path.as_deref(), &[&export])?;
    prepare(&mut opener, &export, &is_chosen);
    let (mut keys, mut undecrypted) = (Vec::new(), Vec::new());
    for (key, _) in ordered_keys(&export).into_iter().filter(|(key, _)| is_chosen(key)) {
        let (value, closed) = opener.decrypt_value(key, &export.pairs[key]);
        undecrypted.extend(closed);
        keys.push(ValueView { key: format!("{}{key}", endpoint::PREFIX), value });
    }
    let meant = arguments.path.as_deref().map(endpoint::resolve_name).unwrap_or_default();
    let lines = |value: &Value| {
        format!("{value:#}").lines().map(|line| escaped(line) + "\n").collect::<String>()
    };
    match &keys[..] {
        [one] if meant.iter().any(|key| one.key[endpoint::PREFIX.len()..] == *key) => {
            context.screen.show_data(&one.value, lines)?;
        }
        _ => context.screen.show(&ValuesView { keys }, |view| {
            view.keys
                .iter()
                .map(|one| format!("{}\n{}", plain(&one.key), lines(&one.value)))
                .collect()
        })?,
    }
    // Report a failure, because the printed ciphertext looks like a real value.
    let Some((field, reason)) = undecrypted.first() else { return Ok(()) };
    let code = match reason {
        FieldDecryptError::KeyMissing(_) | FieldDecryptError::OtherBuild => Code::KeyMissing,
        FieldDecryptError::WrongKey(_) => Code::WrongKey,
        FieldDecryptError::Wrapped | FieldDecryptError::Malformed => Code::Damaged,
    };
    let fields = proto_types::count(undecrypted.len() as u64, "field");
    let message = format!(
        "could not decrypt {fields}, so the output contains ciphertext; first failure: {} {}: \
         {reason}",
        field.key, field.pointer
    );
    Err(Error::new(code, plain(&message))
        .with_remedy("pass the store Secret of the same installation with --keys"))
}

/// Escapes terminal control characters while keeping the line valid JSON.
fn escaped(line: &str) -> String {
    let one =
        |c: char| if c.is_control() { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
    line.chars().map(one).collect()
}
