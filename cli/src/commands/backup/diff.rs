//! `strongroom backup diff`: shows line-by-line differences between two backups of the same or
//! different clusters.

use backup::inspect::ItemListing;
use backup::text::escape::plain;
use backup::text::stored_text;
use clap::Args;
use client::Result;
use client::backup::{BackupRef, DiffRequest, DiffView};
use sources::history::{BackupDiff, ChangedItem};

use super::inspect::{description_suffix, shown_path};
use crate::commands::backup_sources::vault::SealArgs;
use crate::commands::flags::bucket_args::BucketArgs;
use crate::commands::flags::item_args::{DiffOutputArgs, ItemArgs, ObjectSelectorArgs};
use crate::commands::flags::key_args::SeveralKeyArgs;
use crate::context::Context;
use crate::views::diff::indented_diff;

/// Arguments of `backup diff`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Show what changed between backup 12 and the newest backup
  strongroom backup diff harbour@12 harbour --kek kek.key
  # Compare one application in two clusters
  strongroom backup diff harbour quay -n shop -l app=web --kek harbour.key --kek quay.key")]
pub struct DiffArgs {
    /// The older backup's ID, or a cluster name for its newest backup
    #[arg(value_name = "OLD", value_parser = BackupRef::parse)]
    pub old: BackupRef,
    /// The newer backup's ID, or a cluster name; it can belong to another cluster
    #[arg(value_name = "NEW", value_parser = BackupRef::parse)]
    pub new: BackupRef,
    #[command(flatten)]
    bucket: BucketArgs,
    #[command(flatten)]
    items: ItemArgs,
    #[command(flatten)]
    labels: ObjectSelectorArgs,
    #[command(flatten)]
    lines: DiffOutputArgs,
    #[command(flatten)]
    keys: SeveralKeyArgs,
    #[command(flatten, next_help_heading = "Vault auto-unseal")]
    seal: SealArgs,
}

pub(super) async fn run(arguments: &DiffArgs, context: &Context) -> Result<()> {
    let context = &arguments.seal.apply_to(context, true)?;
    let labels = arguments.labels.parse()?;
    let context = &context.reading(arguments.bucket.url()).await?;
    let keys = arguments.keys.read(context)?;
    let request = DiffRequest {
        old: arguments.old.clone(),
        new: arguments.new.clone(),
        items: arguments.items.filter(),
        labels,
        lines: arguments.lines.options(),
    };
    let view = context.session.repository()?.diff_backups(&request, &keys).await?;
    if arguments.old.cluster != arguments.new.cluster {
        view.old_trust.warn(&context.screen);
    }
    view.trust.warn(&context.screen);
    context.screen.show(&view, describe)
}

fn describe(view: &DiffView) -> String {
    let BackupDiff { added, removed, changed } = &view.diff;
    let mut items: Vec<(&ItemListing, char, String)> = Vec::new();
    items.extend(added.iter().map(|item| (item, '+', description_suffix(item) + "\n")));
    items.extend(removed.iter().map(|item| (item, '-', description_suffix(item) + "\n")));
    items.extend(changed.iter().map(|change| {
        let sign = if change.compared { '~' } else { '?' };
        (
            &change.new,
            sign,
            format!(" ({})\n{}", describe_change(change), indented_diff(&change.told, 4)),
        )
    }));
    items.sort_by_key(|(item, ..)| (&item.source, &item.path));
    let has_several = items.iter().any(|(item, ..)| item.source != items[0].0.source);
    let mut text = String::new();
    for (place, (item, sign, rest)) in items.iter().enumerate() {
        if has_several && items[..place].last().is_none_or(|of| of.0.source != item.source) {
            text.push_str(&format!("source {}\n", plain(&item.source)));
        }
        text.push_str(&format!("{sign} {} {}{rest}", item.kind, shown_path(item)));
    }
    let uncompared = changed.iter().filter(|change| !change.compared).count();
    let [added, removed, changed] = [added.len(), removed.len(), changed.len() - uncompared];
    text.push_str(&format!("{added} added, {removed} removed, {changed} changed"));
    text.extend((uncompared > 0).then(|| format!(", {uncompared} not compared")));
    text.push('\n');
    text.extend(view.notes.iter().map(|note| plain(note) + "\n"));
    text
}

fn describe_change(change: &ChangedItem) -> String {
    match (&change.old.about, &change.new.about, change.content, change.metadata) {
        (Some(old), Some(new), ..) if old != new && change.told.lines.is_empty() => plain(
            &format!("{} -> {}", stored_text::description(old), stored_text::description(new)),
        ),
        _ if !change.compared => "may differ".to_owned(),
        (.., true, true) => "content and attributes".to_owned(),
        (.., true, false) => "content".to_owned(),
        (.., false, _) => "attributes".to_owned(),
    }
}
