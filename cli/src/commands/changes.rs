//! `strongroom changes`: shows which backed-up files and objects changed in one or more clusters
//! since a point in time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use backup::history::ItemChangeKind;
use backup::text::escape::plain;
use clap::Args;
use client::backup::{
    BurstView, ChangeView, ChangesRequest, ChangesView, ClusterChangesView, ErrorView, GroupView,
    NameFilter, NamespaceDeletionView, UnreadView,
};
use client::datetime::TimeArgumentUsage;
use client::shell::restore_command;
use client::{Error, Result};

use super::backup_sources::vault::SealArgs;
use super::flags::bucket_args::BucketArgs;
use super::flags::item_args::{DiffOutputArgs, ItemArgs};
use super::flags::key_args::SeveralKeyArgs;
use crate::commands::flags::selector::ClusterSelectorArgs;
use crate::context::Context;
use crate::output::count;
use crate::views::diff::indented_diff;

/// Maximum number of changes or clusters listed per group, and of names per sentence, without
/// `--no-truncate`.
const LISTED_MAX: usize = 20;
pub(super) const ORIGIN_UNVERIFIED: &str =
    "origin unverified (the signing key is not pinned on this machine)";

/// Arguments of `changes`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Show what changed in one cluster in the last hour
  strongroom changes harbour --kek kek.key
  # Show what changed in production since 14:00
  strongroom changes --since 14:00 --cluster-selector env=prod --shares
  # List the changed objects in one namespace, without diffs
  strongroom changes harbour -n shop --since yesterday --brief --kek kek.key")]
pub struct ChangesArgs {
    /// The clusters to read [default: all]
    #[arg(value_name = "CLUSTER", value_delimiter = ',', conflicts_with_all = ["cluster", "selector"])]
    cluster_name: Vec<String>,
    /// Start of the time range, such as 14:00, "yesterday 22:00" or "2h ago"
    #[arg(long, value_name = "TIME", default_value = "1h ago")]
    pub since: String,
    /// End of the time range [default: now]
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    #[command(flatten)]
    selector: ClusterSelectorArgs,
    /// The same as the CLUSTER argument; separate several with commas, or repeat the flag
    #[arg(long, value_name = "NAME", value_delimiter = ',', conflicts_with = "selector")]
    pub cluster: Vec<String>,
    #[command(flatten)]
    bucket: BucketArgs,
    #[command(flatten)]
    items: ItemArgs,
    /// Show only items whose name matches: part of a name, a glob or KIND/NAME
    #[arg(long, value_name = "PATTERN")]
    name: Option<String>,
    /// Show only objects of this kind, such as secret or deploy; separate several with commas
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    kind: Vec<String>,
    /// Show only deletions
    #[arg(long)]
    deleted: bool,
    /// Include routine changes: file timestamps, NeuVector counters, and the raw bytes of Vault
    /// and Consul snapshots
    #[arg(long = "include-routine")]
    pub all: bool,
    #[command(flatten)]
    lines: DiffOutputArgs,
    #[command(flatten)]
    keys: SeveralKeyArgs,
    #[command(flatten, next_help_heading = "Vault auto-unseal")]
    seal: SealArgs,
}

pub(crate) async fn run(arguments: &ChangesArgs, context: &Context) -> Result<()> {
    let context = &arguments.seal.apply_to(context, true)?;
    let since = context.parse_time("--since", &arguments.since, TimeArgumentUsage::Since)?;
    let until = arguments.until.as_ref();
    let until = until
        .map(|text| context.parse_time("--until", text, TimeArgumentUsage::Until(Some(&since))));
    let (since, until) = (since.time, until.transpose()?.map(|until| until.time));
    if until.is_some_and(|until| until < since) {
        return Err(Error::usage("--until is before --since"));
    }
    let labels = arguments.selector.parse()?;
    let context = &context.reading(arguments.bucket.url()).await?;
    let keys = arguments.keys.read(context)?;
    let request = ChangesRequest {
        clusters: [&arguments.cluster[..], &arguments.cluster_name].concat(),
        selector: labels,
        since,
        until,
        items: arguments.items.filter(),
        all: arguments.all,
        lines: arguments.lines.options(),
    };
    let names = NameFilter {
        pattern: arguments.name.clone().unwrap_or_default(),
        kinds: arguments.kind.clone(),
        only_deleted: arguments.deleted,
    };
    // Programs, and users who ask for everything, get each change separately.
    let is_feed = !context.screen.is_json() && !arguments.lines.full;
    let (repository, go_on) =
        (context.session.repository()?, |_: &dyn Fn() -> ChangesView| ControlFlow::Continue(()));
    let view = repository.filtered_changes(&request, &names, is_feed, &keys, go_on).await?;
    let bucket = context.session.bucket().map(|it| client::shell::bucket_args(it.url(), it.time()));
    let key_args =
        Some(arguments.keys.to_args()).filter(|it| it.len() == 1).unwrap_or_default().concat();
    let key_args = [bucket.unwrap_or_default(), key_args].concat();
    context.screen.show(&view, |view| describe(view, &arguments.lines, &key_args))?;
    view.incomplete.map_or(Ok(()), Err)?;
    let clusters: Vec<&str> = request.clusters.iter().map(String::as_str).collect();
    context.require_complete_catalog(&clusters)
}

/// `flags` are added to the restore commands.
fn describe(view: &ChangesView, lines: &DiffOutputArgs, flags: &[String]) -> String {
    let most = if lines.full { usize::MAX } else { LISTED_MAX };
    let deletions = view.deleted_namespaces.iter().map(|it| describe_deletion(it, flags));
    let groups = view.groups.iter().map(|group| describe_group(group, most));
    let mut text: String = deletions.chain(groups).map(|it| it + "\n").collect();
    let changes = view.groups.iter().map(|of| of.changes.len() * of.clusters.len());
    let changes = changes.sum::<usize>() + view.deleted_namespaces.len();
    let read = view.clusters.iter().filter(|cluster| cluster.error.is_none()).count();
    let of = if read < view.clusters.len() { format!("{read} of ") } else { String::new() };
    text.push_str(&format!(
        "{} in {}; {of}{} read\n",
        count(changes as u64, "change"),
        count((view.groups.len() + view.deleted_namespaces.len()) as u64, "group"),
        count(view.clusters.len() as u64, "cluster"),
    ));
    if view.left_out > 0 {
        let number = view.left_out;
        text.push_str(&format!(
            "{} hidden (timestamps, counters or snapshot bytes); use --include-routine to show them\n",
            count(number as u64, "routine change")
        ));
    }
    let mut name = |what: &str, predicate: fn(&ClusterChangesView) -> bool| {
        let names = view.clusters.iter().filter(|of| predicate(of)).map(|of| of.cluster.as_str());
        text.push_str(&cluster_names(what, &names.collect::<Vec<_>>(), most));
    };
    name("no backups in this time range (nothing changed, or no backup ran)", |of| of.is_quiet);
    name(ORIGIN_UNVERIFIED, |of| of.origin == Some("unproven"));
    let late = view.clusters.iter().flat_map(|of| &of.late_sources).map(String::as_str);
    let late = Vec::from_iter(late.collect::<BTreeSet<_>>()).join(", ");
    if !late.is_empty() {
        let message =
            "these sources are not watched, so a change appears once the agent next reads them";
        text.push_str(&format!("{message}: {}\n", plain(&late)));
    }
    let gaps =
        view.clusters.iter().map(|of| (&*of.cluster, &*of.notes, &*of.unread, of.error.as_ref()));
    text + &cluster_notes(gaps, most)
}

fn describe_deletion(deletion: &NamespaceDeletionView, flags: &[String]) -> String {
    let NamespaceDeletionView { cluster, name, at_local, objects, .. } = deletion;
    let command = restore_command(&deletion.restore_args, flags);
    let (objects, command) = (count(*objects as u64, "object"), plain(&command));
    let title =
        plain(&format!("{at_local}  {cluster}  namespace {name} was deleted with {objects}"));
    format!("{title}\n  To restore it: {command}\n")
}

/// Returns a line with the label and up to `most` of the names, or nothing if there are none.
pub(super) fn cluster_names(label: &str, names: &[&str], most: usize) -> String {
    if names.is_empty() {
        return String::new();
    }
    let more = names.len().saturating_sub(most);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    format!("{label}: {}{more}\n", plain(&names[..names.len().min(most)].join(", ")))
}

/// Returns the lines that report the missing information of clusters. Clusters with the same line
/// share it, and up to `most` of them are named.
pub(super) fn cluster_notes<'a>(
    clusters: impl Iterator<Item = (&'a str, &'a [String], &'a [UnreadView], Option<&'a ErrorView>)>,
    most: usize,
) -> String {
    let mut lines: BTreeMap<String, (usize, Vec<&str>)> = BTreeMap::new();
    for (cluster, notes, unread, error) in clusters {
        let unread = unread.chunk_by(|one, other| one.reason == other.reason).map(|run| {
            let more = (run.len() > 1).then(|| format!(" and {} older", run.len() - 1));
            format!("NOT READ: {}{}: {}", run[0].point, more.unwrap_or_default(), run[0].reason)
        });
        let error = error.map(|of| format!("NOT READ: {}: {}", of.code, of.message));
        for line in notes.iter().cloned().chain(unread).chain(error) {
            let place = lines.len();
            lines.entry(line).or_insert((place, Vec::new())).1.push(cluster);
        }
    }
    let mut lines = Vec::from_iter(lines);
    lines.sort_by_key(|(_, (place, _))| *place);
    let text = lines.iter().map(|(line, (_, names))| match names[..] {
        [cluster] => plain(&format!("{cluster}: {line}")) + "\n",
        _ => cluster_names(&plain(line), names, most),
    });
    text.collect()
}

fn describe_group(view: &GroupView, most: usize) -> String {
    let names = [Some(&view.source), view.home.within.as_ref(), view.home.app.as_ref()];
    let names: Vec<&str> = names.into_iter().flatten().map(String::as_str).collect();
    let (name, newest) = (plain(&names.join(" / ")), &view.clusters[0]);
    let backups = |of: &BurstView| plain(&format!("{} -> {}", of.old_point, of.new_point));
    let mut text = match view.clusters.len() {
        1 => format!("{}  {name}  {}\n", newest.said, backups(newest)),
        number => {
            let each = view.clusters.iter().take(most);
            let each: String = each.map(|of| format!("  {}  {}\n", of.said, backups(of))).collect();
            let more = (number > most)
                .then(|| format!("  ({} more; use --no-truncate to show all)\n", number - most));
            format!(
                "{}  {name}  in {number} clusters\n{each}{}",
                newest.said,
                more.unwrap_or_default()
            )
        }
    };
    let has_several = view.changes.iter().any(|of| of.point != view.changes[0].point);
    for ChangeView {
        path,
        change,
        said: time_range,
        attribution,
        told: rendered,
        helm_summary,
        ..
    } in view.changes.iter().take(most)
    {
        let path = helm_summary.as_ref().unwrap_or(path);
        let sign = match change {
            ItemChangeKind::Added => '+',
            ItemChangeKind::Deleted => '-',
            ItemChangeKind::Changed | ItemChangeKind::Attributes => '~',
            ItemChangeKind::Sealed => '?',
        };
        let at = if has_several { format!("  ({time_range})") } else { String::new() };
        let by = match attribution.is_empty() {
            true => String::new(),
            false => format!("  by {}", plain(&attribution.to_string())),
        };
        text.push_str(&format!("  {sign} {}{by}{at}\n{}", plain(path), indented_diff(rendered, 6)));
    }
    if let Some(rest) = view.changes.get(most..).filter(|rest| !rest.is_empty()) {
        let number = |change| rest.iter().filter(|of| of.change == change).count();
        let [added, deleted] = [ItemChangeKind::Added, ItemChangeKind::Deleted].map(number);
        let changed = rest.len() - added - deleted;
        let rest = format!("{added} added, {deleted} deleted, {changed} changed");
        text.push_str(&format!("  (more: {rest}; use --no-truncate to show all)\n"));
    }
    text
}
