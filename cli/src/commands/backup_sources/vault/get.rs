//! `strongroom vault get`: prints a KV secret or a configuration item from a Vault snapshot.

use std::collections::BTreeMap;

use backup::text::escape::plain;
use clap::Args;
use client::backup::formats::archive::{flaw_to_error, is_within, list_command};
use client::backup::formats::vault::not_found_error;
use client::{Error, Result, datetime};
use proto_types::shell::quoted;
use proto_types::{Code, LogTime};
use serde_json::value::RawValue;
use vault_format::Product;
use vault_format::vault::{ConfigItem, KvSecret, KvSecretVersion, KvVersionState};

use super::keys::KeyArgs;
use super::list::resolve_path;
use crate::commands::backup_sources::snapshot_args::SnapshotArgs;
use crate::commands::backup_sources::snapshot_summary::labeled_rows;
use crate::context::Context;
use crate::output::TextTable;

/// Arguments of `vault get`.
#[derive(Debug, Args)]
pub struct GetArgs {
    #[command(flatten)]
    snapshot: SnapshotArgs,
    /// Path of the secret, policy, role, entity or group, such as secret/shop/db or
    /// sys/policies/acl/shop
    path: String,
    /// Version to print, which may be a deleted version [default: latest]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    version: Option<u64>,
    /// Print only the raw value of this field
    #[arg(long, value_name = "NAME")]
    field: Option<String>,
    #[command(flatten)]
    keys: KeyArgs,
}

/// Formats a string without its quotes, and any other value as JSON.
pub(super) fn format_value(value: &RawValue) -> String {
    serde_json::from_str(value.get()).unwrap_or_else(|_| value.get().to_owned())
}

pub(super) async fn run(arguments: &GetArgs, context: &Context) -> Result<()> {
    let (opened, backup) = arguments.keys.open_selected(&arguments.snapshot, context).await?;
    let (catalog, screen) = (&opened.catalog, &context.screen);
    let path = resolve_path(catalog, &arguments.path);
    if let Some(entry) = catalog.damage_of(&path, arguments.version) {
        return Err(Error::new(
            Code::Damaged,
            plain(&format!("{entry} is damaged in this snapshot")),
        )
        .with_remedy("read it from an earlier snapshot"));
    }
    if let Some(item) = catalog.config_items.get(&path) {
        return show_config_item(&path, item, arguments, context);
    }
    let file = &arguments.snapshot.file;
    let secrets = opened.secrets([path.as_str()]).map_err(flaw_to_error(file))?;
    let Some(secret) = secrets.get(&path) else {
        let is_folder = catalog
            .secrets
            .keys()
            .chain(catalog.config_items.keys())
            .any(|name| is_within(name.as_bytes(), &path));
        let folder = Error::new(Code::NothingMatches, format!("{path} is a folder, not a secret"));
        let list = format!("{} {}", list_command(Product::Vault, file), plain(&quoted(&path)));
        let folder = folder.with_remedy(format!("run `{list}` to list its secrets"));
        return Err(if is_folder { folder } else { not_found_error(catalog, file, &path) });
    };
    let (version, data) = select_version(&path, secret, arguments.version)?;
    if version.state == KvVersionState::Deleted {
        screen.warn(&format!(
            "version {} was deleted before the snapshot was taken, but not destroyed",
            version.number
        ));
    }
    if let Some(backup) = &backup {
        backup.record_reveal().await?;
    }
    show_fields(&path, data, arguments, context, |fields| {
        describe(&path, secret, version, fields, context)
    })
}

fn show_config_item(
    path: &str,
    item: &ConfigItem,
    arguments: &GetArgs,
    context: &Context,
) -> Result<()> {
    if arguments.version.is_some() {
        let error = Error::usage(format!("--version: {path} does not have versions"));
        return Err(
            error.with_remedy("omit --version; to get an earlier state, use an older snapshot")
        );
    }
    let mut fields = item.fields.clone();
    if !item.id.is_empty() {
        fields.insert("id".to_owned(), item.id.clone().into());
        fields.insert("member_of".to_owned(), item.member_of.iter().cloned().collect());
    }
    let data = serde_json::value::to_raw_value(&fields).unwrap_or_default();
    show_fields(path, &data, arguments, context, |fields| {
        let about = labeled_rows(&[("path", plain(path)), ("kind", item.description())]);
        let body = match item.fields.get("policy").and_then(|text| text.as_str()) {
            Some(text) => {
                text.lines().map(|line| plain(&line.replace('\t', "  ")) + "\n").collect()
            }
            None => fields_table(fields),
        };
        format!("{about}\n{body}")
    })
}

/// Prints the field that `--field` names, or else all fields.
fn show_fields(
    path: &str,
    data: &RawValue,
    arguments: &GetArgs,
    context: &Context,
    describe: impl Fn(&BTreeMap<String, &RawValue>) -> String,
) -> Result<()> {
    let screen = &context.screen;
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(data.get()).unwrap_or_default();
    let Some(name) = &arguments.field else {
        return screen.show_data(&data, |_| describe(&fields));
    };
    let Some(value) = fields.get(name) else {
        let has = fields.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        let error = Error::new(Code::NothingMatches, format!("{path} has no field {name}"));
        return Err(error.with_remedy(format!("available fields: {}", plain(&has))));
    };
    match screen.is_json() {
        true => screen.show_data(value, |_| String::new()),
        false => screen.value(format_value(value).as_bytes()),
    }
}

fn select_version<'s>(
    path: &str,
    secret: &'s KvSecret,
    number: Option<u64>,
) -> Result<(&'s KvSecretVersion, &'s RawValue)> {
    if secret.kv_version == 1 && number.is_some() {
        let error = Error::usage(format!(
            "--version: {} is a KV version 1 mount, which does not keep versions",
            secret.mount
        ));
        return Err(
            error.with_remedy("omit --version; to get an earlier value, use an older snapshot")
        );
    }
    let version = secret.version(number);
    if let Some(found) = version.and_then(|version| Some((version, version.data.as_deref()?))) {
        return Ok(found);
    }
    let message = match (version, number) {
        (Some(version), _) => {
            format!("version {} of {path} was destroyed before the snapshot", version.number)
        }
        (None, Some(number)) => format!("the snapshot has no version {number} of {path}"),
        (None, None) => format!("{path} has metadata but no versions"),
    };
    let has =
        Some(secret.versions_text()).filter(|has| !has.is_empty()).unwrap_or("none".to_owned());
    let remedy = format!(
        "versions in this snapshot: {has}. Choose one with --version, or use another snapshot"
    );
    Err(Error::new(Code::NothingMatches, message).with_remedy(remedy))
}

fn describe(
    path: &str,
    secret: &KvSecret,
    version: &KvSecretVersion,
    fields: &BTreeMap<String, &RawValue>,
    context: &Context,
) -> String {
    let mut about = vec![("path", plain(path))];
    if let Some(created) = version.created_ms {
        let created = datetime::local(LogTime::from_millis(created), context.now.time_zone());
        about.push((
            "version",
            format!("{} of {}, written {created}", version.number, secret.current),
        ));
    }
    about.extend(
        secret
            .custom_metadata
            .iter()
            .map(|(key, value)| ("metadata", plain(&format!("{key}={value}")))),
    );
    format!("{}\n{}", labeled_rows(&about), fields_table(fields))
}

fn fields_table(fields: &BTreeMap<String, &RawValue>) -> String {
    let mut rows = TextTable::new(&["FIELD", "VALUE"]);
    fields.iter().for_each(|(name, value)| rows.push([name.clone(), format_value(value)]));
    rows.render_unbroken()
}
