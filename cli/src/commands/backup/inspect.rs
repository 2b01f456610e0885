//! `strongroom backup show`: the details of one backup. Listing its items needs a key.

use std::path::PathBuf;

use backup::inspect::ItemListing;
use backup::text::escape::plain;
use backup::text::stored_text;
use clap::Args;
use client::backup::{BackupLocation, BackupRef, ShowOptions};
use client::{Error, Result};
use proto_types::ByteCount;

use super::super::flags::key_args::{OptionalKeyArgs, personal_key};
use crate::commands::flags::bucket_args::{
    BucketTimeArgs, bucket_url, conflicts_with_file, no_backup_selected,
};
use crate::commands::flags::item_args::{ItemArgs, ObjectSelectorArgs};
use crate::context::Context;
use crate::output::TextTable;

// One backup: on the coordinators, in a bucket, or in an export file.
#[derive(Debug, Args)]
#[group(skip)]
pub struct BackupSelectionArgs {
    /// A backup ID such as harbour@12, or a cluster name for its newest backup
    #[arg(id = "point", value_name = "CLUSTER[@NUMBER]", value_parser = BackupRef::parse, group = "which")]
    backup: Option<BackupRef>,
    /// The same as the CLUSTER argument
    #[arg(long, value_name = "NAME", value_parser = BackupRef::parse, group = "which")]
    cluster: Option<BackupRef>,
    /// Read a bucket (s3://BUCKET/PREFIX) or an export file instead of contacting the coordinators
    #[arg(long, value_name = "URL|FILE")]
    pub from: Option<PathBuf>,
    #[command(flatten)]
    _bucket_time: BucketTimeArgs,
}

/// Arguments of `backup show`.
#[derive(Debug, Args)]
#[command(group(clap::ArgGroup::new("which")))]
#[command(after_help = "Examples:
  # Show the newest backup of a cluster
  strongroom backup show harbour
  # List the objects that a backup has in one namespace
  strongroom backup show harbour@12 -n shop --kek kek.key
  # Include hashes and the coordinators that store each bundle
  strongroom backup show harbour@12 -o wide")]
pub struct ShowArgs {
    #[command(flatten)]
    which: BackupSelectionArgs,
    #[command(flatten)]
    items: ItemArgs,
    #[command(flatten)]
    labels: ObjectSelectorArgs,
    #[command(flatten)]
    key: OptionalKeyArgs,
}

impl BackupSelectionArgs {
    pub(super) fn backup(&self) -> Option<&BackupRef> {
        self.backup.as_ref().or(self.cluster.as_ref())
    }

    /// Returns the value of `--from` if it is a bucket.
    pub(super) fn bucket(&self) -> Option<&str> {
        self.from.as_deref().and_then(bucket_url)
    }

    /// Returns the value of `--from`, unless it is a bucket.
    pub(super) fn export_file(&self) -> Option<&PathBuf> {
        self.from.as_ref().filter(|_| self.bucket().is_none())
    }

    /// Returns the location of the selected backup. Call it before prompting for a key.
    pub(super) fn location(&self) -> Result<BackupLocation> {
        match (self.export_file(), self.backup()) {
            (Some(_), Some(_)) => Err(conflicts_with_file("a cluster name or backup ID")),
            (Some(path), None) => Ok(BackupLocation::File { path: path.clone(), partial: false }),
            (None, Some(backup)) => Ok(backup.clone().into()),
            (None, None) => Err(no_backup_selected(self.from.is_some())),
        }
    }
}

pub(super) async fn show(arguments: &ShowArgs, context: &Context) -> Result<()> {
    let location = arguments.which.location()?;
    let labels = arguments.labels.parse()?;
    let context = &context.reading(arguments.which.bucket()).await?;
    let (mut key, items) = (arguments.key.read(context)?, arguments.items.filter());
    let is_key_optional = key.is_none() && items.is_empty() && labels.is_empty();
    if is_key_optional {
        // Without a usable personal key, the backup is shown without its items.
        key = personal_key(context).ok();
    } else if key.is_none() && context.session.personal_key_file()?.is_some() {
        key = Some(personal_key(context)?);
    } else if key.is_none() {
        return Err(Error::usage(
            "-n, -l and --source need the cluster key or the recovery key, because the backup's \
             list of items is encrypted",
        )
        .with_remedy("pass --kek, --share, --shares or --recovery-key, or set up a personal key"));
    }
    let mut options = ShowOptions { key: key.as_ref(), items, labels };
    let view = match client::backup::show(&context.session, &location, &options).await {
        Err(error) if is_key_optional && key.is_some() => {
            options.key = None;
            let view = client::backup::show(&context.session, &location, &options).await?;
            context.screen.note(&format!("the items are not listed: {}", error.cli_message()));
            view
        }
        view => view?,
    };
    if let Some(trust) = &view.trust {
        trust.warn(&context.screen);
    }
    context.screen.show(&view, |view| {
        let mut text = crate::views::describe_backup(&view.point, context.now.time_zone());
        text.extend(view.readings.iter().map(|it| it.summary(&context.session) + "\n"));
        if let Some(items) = &view.contents {
            text.push('\n');
            text.push_str(&item_rows(items));
        }
        text
    })?;
    view.damage.map_or(Ok(()), Err)
}

fn item_rows(items: &[ItemListing]) -> String {
    // Paths are relative to their source.
    let has_several = items.iter().any(|item| item.source != items[0].source);
    let heads = ["SOURCE", "KIND", "MODE", "SIZE", "BUNDLE", "PATH"];
    let first = usize::from(!has_several);
    let mut rows = TextTable::new(&heads[first..]);
    for item in items {
        let path = match &item.link_target {
            Some(target) => format!("{} -> {}", shown_path(item), plain(target)),
            None => shown_path(item) + &description_suffix(item),
        };
        let cells = [
            item.source.clone(),
            item.kind.to_owned(),
            format!("{:04o}", item.mode),
            ByteCount::new(item.size).to_string(),
            if item.secret { "key" } else { "config" }.to_owned(),
            path,
        ];
        rows.push(&cells[first..]);
    }
    rows.render()
}

/// Returns a record's description, formatted as a suffix for its path.
pub(super) fn description_suffix(item: &ItemListing) -> String {
    let about = item.about.as_deref().map(stored_text::description);
    about.map(|about| format!(" ({})", plain(&about))).unwrap_or_default()
}

pub(super) fn shown_path(item: &ItemListing) -> String {
    if item.path.is_empty() { ".".to_owned() } else { plain(&item.path) }
}
