//! `strongroom backup diff`: shows line-by-line differences between two backups of the same or
//! different clusters.

use agent::OpenedPoint;
use agent::escape::plain;
use agent::history::RenderedChange;
use agent::inspect::{self, ChangedItem, ItemListing, PointDiff};
use agent::stored_text;
use clap::Args;
use client::Result;
use client::backup::TrustView;
use client::backup::status_word;
use serde::Serialize;

use super::inspect::{description_suffix, shown_path};
use crate::commands::backup_history::{
    BackupRef, DiffOutputArgs, FleetBackupReader, ItemArgs, ObjectSelection, ObjectSelectorArgs,
    backup_id, indented_diff,
};
use crate::commands::key_args::SeveralKeyArgs;
use crate::commands::restore::incomplete_sources;
use crate::context::Context;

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
    items: ItemArgs,
    #[command(flatten)]
    labels: ObjectSelectorArgs,
    #[command(flatten)]
    lines: DiffOutputArgs,
    #[command(flatten)]
    keys: SeveralKeyArgs,
}

#[derive(Serialize)]
struct DiffView {
    old: String,
    new: String,
    /// Verification status of the new backup.
    trust: TrustView,
    old_trust: TrustView,
    /// Notes about sources that are not complete in one of the backups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
    #[serde(flatten)]
    diff: PointDiff,
}

pub(super) async fn run(arguments: &DiffArgs, context: &Context) -> Result<()> {
    let labels = arguments.labels.parse()?;
    let keys = arguments.keys.read()?;
    let fleet = FleetBackupReader::connect(context)?;
    let open = async |name: &BackupRef| {
        let which = (name.cluster.as_str(), name.selector());
        let opened = fleet.open(which, &keys, context).await;
        match arguments.old.cluster == arguments.new.cluster {
            true => opened,
            false => opened.map_err(|error| {
                let number = name.sequence.map(|number| format!("@{number}")).unwrap_or_default();
                error.during(&format!("reading {}{number}", name.cluster))
            }),
        }
    };
    let old = open(&arguments.old).await?;
    let compared = async {
        let new = open(&arguments.new).await?;
        let view = compare(arguments, labels, [&old, &new], context).await;
        new.store().end().await;
        view
    };
    let view = compared.await;
    old.store().end().await;
    let view = view?;
    if arguments.old.cluster != arguments.new.cluster {
        view.old_trust.warn(&context.screen);
    }
    view.trust.warn(&context.screen);
    context.screen.show(&view, DiffView::describe)
}

async fn compare(
    arguments: &DiffArgs,
    labels: ObjectSelection,
    points: [&OpenedPoint; 2],
    context: &Context,
) -> Result<DiffView> {
    let wanted = arguments.items.choose(labels, &points, context).await?;
    let [old, new] = points.map(|point| backup_id(point.info()));
    let mut diff = inspect::diff(points, &wanted, arguments.lines.full).await?;
    if arguments.lines.brief {
        diff.changed.iter_mut().for_each(|change| change.told = RenderedChange::default());
    }
    let mut notes = Vec::new();
    for (name, point) in [&old, &new].into_iter().zip(points) {
        notes.extend(incomplete_sources(point).into_iter().map(|proof| {
            format!(
                "source {} has the status {} in {name}: {}",
                proof.source,
                status_word(&proof.state),
                proof.reason
            )
        }));
    }
    let [old_trust, trust] = points.map(TrustView::of);
    Ok(DiffView { old, new, trust, old_trust, notes, diff })
}

impl DiffView {
    fn describe(&self) -> String {
        let PointDiff { added, removed, changed } = &self.diff;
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
        let doubted = changed.iter().filter(|change| !change.compared).count();
        let [added, removed, changed] = [added.len(), removed.len(), changed.len() - doubted];
        text.push_str(&format!("{added} added, {removed} removed, {changed} changed"));
        text.extend((doubted > 0).then(|| format!(", {doubted} not compared")));
        text.push('\n');
        text.extend(self.notes.iter().map(|note| plain(note) + "\n"));
        text
    }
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
