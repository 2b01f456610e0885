//! `strongroom backup diff`: what differs between two points, of one cluster or of two, line by line.

use agent::OpenedPoint;
use agent::history::Told;
use agent::inspect::{self, ChangedItem, PointDiff, ShownItem};
use agent::point_store::PointSelector;
use agent::shown::plain;
use clap::Args;
use proto_types::PointName;
use serde::Serialize;

use super::inspect::{about, shown_path};
use crate::context::Context;
use crate::error::Result;
use crate::verbs::opening::{SeveralKeyArgs, TrustView, point_name};
use crate::verbs::past::{Fleet, ItemArgs, LineArgs, beneath};
use crate::verbs::restore::not_proved;

/// Arguments of `backup diff`.
#[derive(Debug, Args)]
pub struct DiffArgs {
    /// The older point
    #[arg(value_name = "OLD", value_parser = point_name)]
    pub old: PointName,
    /// The newer point, or one of another cluster
    #[arg(value_name = "NEW", value_parser = point_name)]
    pub new: PointName,
    #[command(flatten)]
    items: ItemArgs,
    #[command(flatten)]
    lines: LineArgs,
    #[command(flatten)]
    keys: SeveralKeyArgs,
}

#[derive(Serialize)]
struct DiffView {
    old: String,
    new: String,
    /// Of the newer.
    trust: TrustView,
    old_trust: TrustView,
    /// Sources that one of the two may not have as they were.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
    #[serde(flatten)]
    diff: PointDiff,
}

pub(super) async fn run(arguments: &DiffArgs, context: &Context) -> Result<()> {
    let keys = arguments.keys.read()?;
    let fleet = Fleet::connect(context)?;
    let open = async |name: &PointName| {
        let which = (name.cluster.as_str(), PointSelector::Sequence(name.sequence));
        let opened = fleet.open(which, &keys, context).await;
        match arguments.old.cluster == arguments.new.cluster {
            true => opened,
            false => opened.map_err(|error| error.during(&format!("opening {name}"))),
        }
    };
    let old = open(&arguments.old).await?;
    let compared = async {
        let new = open(&arguments.new).await?;
        let view = compare(arguments, [&old, &new], context).await;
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
    points: [&OpenedPoint; 2],
    context: &Context,
) -> Result<DiffView> {
    let wanted = arguments.items.all();
    let [old, new] = [&arguments.old, &arguments.new].map(PointName::to_string);
    if let Some(error) = arguments.items.unmet(&format!("{old} and {new}"))
        && !points.iter().flat_map(|point| &point.manifest().items).any(|item| wanted(item))
    {
        return Err(error);
    }
    let items = points.iter().flat_map(|point| &point.manifest().items);
    arguments.items.warn_unmatched(&arguments.items.matched_namespaces(items), context);
    let mut diff = inspect::diff(points, &wanted, arguments.lines.full).await?;
    if arguments.lines.brief {
        diff.changed.iter_mut().for_each(|change| change.told = Told::default());
    }
    let mut notes = Vec::new();
    for (name, point) in [&old, &new].into_iter().zip(points) {
        notes.extend(not_proved(point).into_iter().map(|proof| {
            format!("in {name} the source {} is {}: {}", proof.source, proof.state, proof.reason)
        }));
    }
    let [old_trust, trust] = points.map(TrustView::of);
    Ok(DiffView { old, new, trust, old_trust, notes, diff })
}

impl DiffView {
    fn describe(&self) -> String {
        let PointDiff { added, removed, changed } = &self.diff;
        let mut items: Vec<(&ShownItem, char, String)> = Vec::new();
        items.extend(added.iter().map(|item| (item, '+', about(item) + "\n")));
        items.extend(removed.iter().map(|item| (item, '-', about(item) + "\n")));
        items.extend(changed.iter().map(|change| {
            let sign = if change.compared { '~' } else { '?' };
            (&change.new, sign, format!(" ({})\n{}", what(change), beneath(&change.told, 4)))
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

fn what(change: &ChangedItem) -> String {
    match (&change.old.about, &change.new.about, change.content, change.metadata) {
        (Some(old), Some(new), ..) if old != new && change.told.lines.is_empty() => {
            plain(&format!("was: {old}; is: {new}"))
        }
        _ if !change.compared => "may differ".to_owned(),
        (.., true, true) => "content and attributes".to_owned(),
        (.., true, false) => "content".to_owned(),
        (.., false, _) => "attributes".to_owned(),
    }
}
