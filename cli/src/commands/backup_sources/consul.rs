//! `strongroom consul`: verifies and reads a Consul snapshot, without contacting Consul.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use backup::text::escape::plain;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::{Args, Subcommand};
use client::backup::formats::archive::{self, flaw_to_error, is_within, list_command};
use client::backup::formats::backed_up_snapshot::{BackedUpSnapshot, SnapshotReading};
use client::{Error, Result};
use proto_types::{ByteCount, Code};
use serde::Serialize;
use vault_format::consul::{ConsulSnapshotKvEntry, type_name};
use vault_format::{Product, Snapshot};

use super::snapshot_args::SnapshotArgs;
use super::snapshot_summary::{ArchiveView, labeled_rows};
use crate::context::Context;
use crate::output::TextTable;

/// Commands for Consul snapshots.
#[derive(Debug, Subcommand)]
pub enum ConsulCommand {
    /// List the KV keys in a snapshot, without their values
    #[command(after_help = "Examples:
  # List all keys in a cluster's newest backup
  strongroom consul list harbour

  # List the keys under a prefix in a file
  strongroom consul list consul.snap app/db")]
    #[command(alias = "ls")]
    List(ListArgs),
    /// Print the raw value of a KV key
    ///
    /// If the snapshot is in a backup, the coordinators record this in the audit log.
    #[command(after_help = "Examples:
  # Print a value as it was in backup 12
  strongroom consul get harbour@12 app/db/url

  # Print a value from a file
  strongroom consul get consul.snap app/db/url")]
    Get(GetArgs),
    /// Check a snapshot's integrity and summarize its contents
    #[command(after_help = "Examples:
  # Check a snapshot before you restore it
  strongroom consul verify consul.snap")]
    Verify(VerifyArgs),
}

/// Arguments of `consul list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    snapshot: SnapshotArgs,
    /// List only this key or prefix [default: all]
    path: Option<String>,
}

/// Arguments of `consul get`.
#[derive(Debug, Args)]
pub struct GetArgs {
    #[command(flatten)]
    snapshot: SnapshotArgs,
    /// Key to print, such as app/db/url
    key: String,
}

/// Arguments of `consul verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// Consul snapshot file
    file: PathBuf,
}

#[derive(Serialize)]
struct KeyView {
    key: String,
    flags: u64,
    bytes: usize,
    modify_index: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// The value, if it is valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
}

impl KeyView {
    fn of(key: &ConsulSnapshotKvEntry) -> Self {
        Self {
            key: String::from_utf8_lossy(&key.name).into_owned(),
            flags: key.flags,
            bytes: key.value.len(),
            modify_index: key.modify_index,
            value_base64: None,
            value: None,
        }
    }
}

#[derive(Serialize)]
struct ListView<'a> {
    #[serde(flatten)]
    reading: Option<&'a SnapshotReading>,
    keys: Vec<KeyView>,
}

#[derive(Serialize)]
struct VerifyView<'a> {
    #[serde(flatten)]
    archive: ArchiveView<'a>,
    /// Number of records of each type.
    types: &'a BTreeMap<u8, u64>,
    /// Whether the snapshot contains a management token.
    has_management_token: bool,
    /// Key prefixes under which a Vault stores its data.
    vaults: Vec<&'a str>,
}

pub(crate) async fn run(verb: ConsulCommand, context: &Context) -> Result<()> {
    match verb {
        ConsulCommand::List(ListArgs { snapshot, path }) => {
            list(&snapshot, path.as_deref().unwrap_or_default(), context).await
        }
        ConsulCommand::Get(GetArgs { snapshot, key }) => {
            get(&snapshot, key.trim_start_matches('/'), context).await
        }
        ConsulCommand::Verify(VerifyArgs { file }) => {
            verify(&file, &archive::open(&file)?, context)
        }
    }
}

fn key_not_found(selected: &SnapshotArgs, name: &str) -> Error {
    let list = list_command(Product::Consul, &selected.file);
    let hint = if name.starts_with("kv/") { "omit the prefix kv/, or " } else { "" };
    Error::new(Code::NothingMatches, format!("key {name} not found in the snapshot"))
        .with_remedy(format!("{hint}run `{list}` to list the keys"))
}

/// Calls `see` with each key of the selected file or backup, and returns the snapshot and the backup.
async fn for_each_key(
    selected: &SnapshotArgs,
    see: &mut dyn FnMut(ConsulSnapshotKvEntry),
    context: &Context,
) -> Result<(Snapshot, Option<BackedUpSnapshot>)> {
    let backup = selected.read_backup(Product::Consul, context).await?;
    let snapshot = match &backup {
        Some(backup) => backup.snapshot.clone(),
        None => archive::open(&selected.file)?,
    };
    snapshot.consul(see).map_err(flaw_to_error(&selected.file))?;
    Ok((snapshot, backup))
}

async fn list(selected: &SnapshotArgs, folder: &str, context: &Context) -> Result<()> {
    let mut keys = Vec::new();
    let mut see = |key: ConsulSnapshotKvEntry| {
        keys.extend(is_within(&key.name, folder).then(|| KeyView::of(&key)))
    };
    let (_, backup) = for_each_key(selected, &mut see, context).await?;
    if keys.is_empty() && !folder.trim_matches('/').is_empty() {
        return Err(key_not_found(selected, folder));
    }
    keys.sort_by(|a, b| a.key.cmp(&b.key));
    let reading = backup.as_ref().map(|backup| &backup.reading);
    context.screen.show(&ListView { reading, keys }, |view| {
        let mut rows = TextTable::new(&["KEY", "SIZE", "FLAGS", "MODIFY INDEX"]);
        for KeyView { key, flags, bytes, modify_index, .. } in &view.keys {
            let size = ByteCount::new(*bytes as u64).to_string();
            rows.push([key.clone(), size, flags.to_string(), modify_index.to_string()]);
        }
        if rows.is_empty() { "the snapshot has no keys\n".to_owned() } else { rows.render() }
    })
}

async fn get(selected: &SnapshotArgs, name: &str, context: &Context) -> Result<()> {
    let mut found = None;
    let mut see = |key: ConsulSnapshotKvEntry| {
        found = Some(key).filter(|key| key.name == name.as_bytes()).or(found.take())
    };
    let (snapshot, backup) = for_each_key(selected, &mut see, context).await?;
    if found.is_none() && snapshot.consul_objects().is_ok_and(|it| it.contains_key(name)) {
        let message = format!("{name} is in the snapshot, but only KV keys can be printed");
        let remedy = "restore into a spare Consul; see docs/consul.md#restore-the-full-state";
        return Err(Error::new(Code::NothingMatches, plain(&message)).with_remedy(remedy));
    }
    let key = found.ok_or_else(|| key_not_found(selected, name))?;
    if let Some(backup) = &backup {
        backup.record_reveal().await?;
    }
    if !context.screen.is_json() {
        return context.screen.value(&key.value);
    }
    let (value_base64, value) =
        (BASE64_STANDARD.encode(&key.value), std::str::from_utf8(&key.value).ok());
    let value = value.map(str::to_owned);
    context.screen.json(&KeyView { value_base64: Some(value_base64), value, ..KeyView::of(&key) })
}

fn verify(file: &Path, snapshot: &Snapshot, context: &Context) -> Result<()> {
    snapshot.require_exact(Product::Consul).map_err(flaw_to_error(file))?;
    let view = VerifyView {
        archive: ArchiveView::of(file, snapshot),
        types: &snapshot.types,
        has_management_token: snapshot.consul(&mut drop).map_err(flaw_to_error(file))?.is_some(),
        vaults: snapshot.vault_folders(),
    };
    context.screen.show(&view, |view| {
        let of_type = |(kind, number): (&u8, &u64)| {
            let name = type_name(*kind).map_or_else(|| format!("type {kind}").into(), Cow::from);
            format!("{name}: {number}")
        };
        let mut rows = view.archive.rows(context);
        rows.push(("contents", view.types.iter().map(of_type).collect::<Vec<_>>().join("; ")));
        if view.has_management_token {
            rows.push((
                "warning",
                "the snapshot contains a management token in plaintext; protect the file like \
                 that token"
                    .to_owned(),
            ));
        }
        let vault = |folder: &&str| {
            ("vault", format!("stored under {}; use `strongroom vault` to read it", plain(folder)))
        };
        rows.extend(view.vaults.iter().map(vault));
        labeled_rows(&rows)
    })
}
