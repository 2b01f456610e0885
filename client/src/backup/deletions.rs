//! Describes deletions, and builds the one command that reverses each.

use backup::inspect::item_kind_name;
use backup::text::escape::plain;
use backup::timeline::{Event, Timeline, namespace_name};
use bundle::Item;
use jiff::tz::TimeZone;
use proto_types::{LogTime, count};

use crate::backup::items::filter::path_of;
use crate::backup::items::targets::{item_title, pattern, target_args};
use crate::command_line::CommandLine;
use crate::datetime;
use crate::name_list::first_names;

/// The period whose deletions a restore reverses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeletionWindow {
    /// Without a start, the user must choose one of the recent deletions, unless the items are named.
    pub since: Option<LogTime>,
    pub until: Option<LogTime>,
    /// Whether to restore several groups of deletions together, instead of requiring a choice.
    pub takes_all_groups: bool,
}

impl DeletionWindow {
    pub(crate) const fn of(event: &Event<'_>) -> Self {
        Self { since: Some(event.since), until: Some(event.until), takes_all_groups: false }
    }

    /// Removes the flags that select a window or a loss from a `restore` command.
    pub fn remove_from(line: CommandLine) -> CommandLine {
        let line = ["--loss", "--since", "--until"].into_iter().fold(line, CommandLine::without);
        line.without_switch("--deleted").without_switch("--all-groups")
    }

    /// Returns the arguments of `strongroom restore` that select this window in a cluster.
    pub fn to_args(self, cluster: &str) -> Vec<String> {
        let mut args = vec![cluster.to_owned(), "--deleted".to_owned()];
        for (flag, time) in [("--since", self.since), ("--until", self.until)] {
            args.extend(time.into_iter().flat_map(|it| [flag.to_owned(), datetime::rfc3339(it)]));
        }
        args.extend(self.takes_all_groups.then(|| "--all-groups".to_owned()));
        args
    }
}

/// Returns the arguments of `strongroom restore` that reverse an event: its window, items and target. Every
/// command and page that recommends how to restore a deleted item uses them.
pub(crate) fn event_args(timeline: &Timeline, event: &Event<'_>) -> Vec<String> {
    let info = &timeline.backups[event.versions[0].shown].info;
    let window = DeletionWindow::of(event).to_args(&info.cluster_name);
    [window, item_flags(timeline, event), target_args(event.versions[0].item, info, false)].concat()
}

/// Returns the flags that narrow an event's window to its namespace, or to its only item.
pub(crate) fn item_flags(timeline: &Timeline, event: &Event<'_>) -> Vec<String> {
    let info = &timeline.backups[event.versions[0].shown].info;
    match (event.namespace.and_then(namespace_name), &event.items()[..]) {
        (Some(name), _) => vec!["--namespace".to_owned(), name.to_owned()],
        (None, [item]) => vec!["--include".to_owned(), pattern(item, info)],
        _ => Vec::new(),
    }
}

/// Describes an event, as in `namespace payments, 8 objects, deleted at 2027-01-04 13:23:10`.
pub(crate) fn describe_event(timeline: &Timeline, event: &Event<'_>, zone: &TimeZone) -> String {
    let items = event.items();
    let number = count(
        items.len() as u64,
        if sources::kind_of_object(items[0]).is_some() { "object" } else { "item" },
    );
    let what = match event.namespace.and_then(namespace_name) {
        Some(name) => format!("namespace {}, {number}", plain(name)),
        None if items.len() == 1 => titles(items),
        None => format!("{number} ({})", titles(items)),
    };
    let (shown, source) = (event.versions[0].shown, &event.versions[0].item.key.source);
    let is_late =
        timeline.follows_gap(shown) || !timeline.backups[shown].reading(source).is_watched;
    format!(
        "{what}, deleted {} {}",
        if is_late { "by" } else { "at" },
        datetime::local(event.until, zone)
    )
}

/// Names the first few items.
pub(crate) fn titles<'a>(items: impl IntoIterator<Item = &'a Item>) -> String {
    let titles = items.into_iter().map(|it| item_title(item_kind_name(it.kind), &path_of(it)));
    plain(&first_names(&Vec::from_iter(titles)))
}
