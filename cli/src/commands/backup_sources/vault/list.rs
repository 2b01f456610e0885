//! `strongroom vault list`: lists the mounts, secrets and configuration items in a Vault snapshot.

use std::collections::BTreeMap;

use clap::Args;
use client::backup::formats::archive::is_within;
use client::backup::formats::backed_up_snapshot::SnapshotReading;
use client::backup::formats::vault::not_found_error;
use client::{Result, datetime};
use proto_types::{LogTime, count};
use serde::Serialize;
use vault_format::vault::{ConfigItemKind, KvSecret, KvVersionState, VaultCatalog, VaultMount};

use super::keys::KeyArgs;
use crate::commands::backup_sources::snapshot_args::SnapshotArgs;
use crate::context::Context;
use crate::output::TextTable;

/// Arguments of `vault list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    snapshot: SnapshotArgs,
    /// List only this mount, folder or item, such as secret/shop or sys/policies [default:
    /// everything]
    path: Option<String>,
    #[command(flatten)]
    keys: KeyArgs,
}

#[derive(Serialize)]
struct ListView<'a> {
    #[serde(flatten)]
    reading: Option<&'a SnapshotReading>,
    mounts: Vec<&'a VaultMount>,
    secrets: Vec<SecretView<'a>>,
    config_items: Vec<ConfigItemView<'a>>,
}

#[derive(Serialize)]
struct ConfigItemView<'a> {
    path: &'a str,
    kind: ConfigItemKind,
    description: String,
}

#[derive(Serialize)]
struct SecretView<'a> {
    path: &'a str,
    mount: &'a str,
    kv_version: u8,
    /// `None` if the secrets engine is not versioned.
    current_version: Option<u64>,
    updated: Option<String>,
    custom_metadata: &'a BTreeMap<String, String>,
    versions: Vec<VersionView>,
    #[serde(skip)]
    secret: &'a KvSecret,
}

#[derive(Serialize)]
struct VersionView {
    version: u64,
    created: Option<String>,
    state: KvVersionState,
}

impl<'a> SecretView<'a> {
    fn of((path, secret): (&'a String, &'a KvSecret)) -> Self {
        let time = |millis: Option<u64>| millis.map(LogTime::from_millis).map(datetime::rfc3339);
        let is_versioned = secret.kv_version == 2;
        let versions = secret.versions.iter().filter(|_| is_versioned);
        Self {
            path,
            mount: &secret.mount,
            kv_version: secret.kv_version,
            current_version: is_versioned.then_some(secret.current),
            updated: time(secret.updated_ms),
            custom_metadata: &secret.custom_metadata,
            versions: versions
                .map(|of| VersionView {
                    version: of.number,
                    created: time(of.created_ms),
                    state: of.state,
                })
                .collect(),
            secret,
        }
    }
}

/// Converts a user-supplied path to the path in the snapshot. KV version 2 paths in policies and
/// `vault read` have an extra `data/` or `metadata/` segment after the mount.
pub(super) fn resolve_path(catalog: &VaultCatalog, typed: &str) -> String {
    let typed = typed.trim_start_matches('/');
    if catalog.secrets.keys().any(|path| is_within(path.as_bytes(), typed)) {
        return typed.to_owned();
    }
    let mut versioned = catalog.mounts.iter().filter(|mount| mount.kv_version == Some(2));
    let without = versioned.find_map(|mount| {
        let rest = typed.strip_prefix(&mount.path)?;
        Some(mount.path.clone() + rest.strip_prefix("data/").or(rest.strip_prefix("metadata/"))?)
    });
    without.unwrap_or_else(|| typed.to_owned())
}

pub(super) async fn run(arguments: &ListArgs, context: &Context) -> Result<()> {
    let (opened, backup) = arguments.keys.open_selected(&arguments.snapshot, context).await?;
    let catalog = &opened.catalog;
    let path = resolve_path(catalog, arguments.path.as_deref().unwrap_or_default());
    let secrets = catalog.secrets.iter().filter(|(name, _)| is_within(name.as_bytes(), &path));
    let view = ListView {
        reading: backup.as_ref().map(|backup| &backup.reading),
        mounts: catalog
            .mounts
            .iter()
            .filter(|mount| is_within(mount.path.as_bytes(), &path))
            .collect(),
        secrets: secrets.map(SecretView::of).collect(),
        config_items: catalog
            .config_items
            .iter()
            .filter(|(name, _)| is_within(name.as_bytes(), &path))
            .map(|(path, item)| ConfigItemView {
                path,
                kind: item.kind,
                description: item.description(),
            })
            .collect(),
    };
    if view.mounts.is_empty() && view.secrets.is_empty() && view.config_items.is_empty() {
        return Err(not_found_error(catalog, &arguments.snapshot.file, &path));
    }
    if catalog.unopened > 0 {
        context.screen.warn("sealed namespaces are not listed: pass their unseal keys with --keys");
    }
    context.screen.show(&view, |view| {
        let is_one_of_kv = matches!(view.mounts[..], [mount] if mount.kv_version.is_some());
        let tables = [
            (!view.mounts.is_empty() && (!is_one_of_kv || view.secrets.is_empty()))
                .then(|| mounts(view)),
            (!view.config_items.is_empty()).then(|| config_items_table(view)),
            (!view.secrets.is_empty()).then(|| secrets_table(view, context)),
        ];
        tables.into_iter().flatten().collect::<Vec<_>>().join("\n")
    })
}

fn mounts(view: &ListView<'_>) -> String {
    let mut secrets: BTreeMap<&str, u64> = BTreeMap::new();
    view.secrets.iter().for_each(|secret| *secrets.entry(secret.mount).or_default() += 1);
    let mut rows = TextTable::new(&["MOUNT", "ENGINE", "CONTENTS"]);
    for mount in &view.mounts {
        rows.push(match mount.kv_version {
            Some(version) => {
                let number = secrets.get(mount.path.as_str()).copied().unwrap_or(0);
                [mount.path.clone(), format!("kv {version}"), count(number, "secret")]
            }
            None => [mount.path.clone(), mount.engine.clone(), count(mount.entries, "item")],
        });
    }
    rows.render()
}

fn config_items_table(view: &ListView<'_>) -> String {
    let mut rows = TextTable::new(&["PATH", "KIND"]);
    view.config_items.iter().for_each(|item| rows.push([item.path, &item.description]));
    rows.render()
}

fn secrets_table(view: &ListView<'_>, context: &Context) -> String {
    let mut rows = TextTable::new(&["PATH", "STATE", "UPDATED", "VERSIONS"]);
    for SecretView { path, secret, .. } in &view.secrets {
        let updated = secret
            .updated_ms
            .map(|at| datetime::local(LogTime::from_millis(at), context.now.time_zone()));
        let versions = Some(secret.versions_text()).filter(|text| !text.is_empty());
        let state = secret.version(None).map_or("empty", |version| match version.state {
            KvVersionState::There => "active",
            state => state.as_str(),
        });
        rows.push([
            *path,
            state,
            updated.as_deref().unwrap_or("-"),
            versions.as_deref().unwrap_or("-"),
        ]);
    }
    rows.render()
}
